//! The kinds of facts: how grave each is, its name of 128 bits in the journal, and what the journal's catalog says of it.
//!
//! A kind's `MESSAGE_ID` is made of its name, so it is the same for ever, on every machine and in every version. The
//! catalog `units/woodward.catalog` is made of this table; after `journalctl --update-catalog` every record is explained
//! by `journalctl -x`.

/// How grave, in syslog's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// Somebody has to do something.
    Error = 3,
    /// Nobody asked for it.
    Warning = 4,
    /// It changes what runs, and was asked for or follows from something else.
    Notice = 5,
    /// Everything else.
    Info = 6,
}

use Weight::{Error, Info, Notice, Warning};

/// A kind of facts.
#[derive(Debug)]
pub struct Kind {
    /// Its name.
    pub name: &'static str,
    /// How grave.
    pub weight: Weight,
    /// What happened, in a few words.
    pub subject: &'static str,
    /// What it means and what to do: for somebody who was woken up by it.
    pub text: &'static str,
}

/// Makes of each line a variant of [`FactKind`] and a row of [`KINDS`].
macro_rules! kinds {
    ($($variant:ident $name:literal $weight:ident $subject:literal $text:literal;)*) => {
        /// What kind of fact it is.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum FactKind {
            $(#[doc = $subject] $variant,)*
            /// One that this version does not know: a history is read by later and by earlier ones.
            Other(String),
        }

        impl FactKind {
            /// Its name in records.
            pub fn name(&self) -> &str {
                match self {
                    $(FactKind::$variant => $name,)*
                    FactKind::Other(name) => name,
                }
            }
        }

        impl From<&str> for FactKind {
            fn from(name: &str) -> FactKind {
                match name {
                    $($name => FactKind::$variant,)*
                    other => FactKind::Other(other.to_owned()),
                }
            }
        }

        /// All kinds.
        pub const KINDS: &[Kind] = &[$(Kind { name: $name, weight: $weight, subject: $subject, text: $text }),*];
    };
}

kinds! {
    Adopted "adopted" Info
        "A process was taken over"
        "It was running when a new daemon began and goes on undisturbed.";
    Applied "applied" Notice
        "A tree file was applied"
        "What differs from what ran restarts, starts or stops; the facts after this one say which and why.";
    ApplyRefused "apply_refused" Warning
        "A tree file was not applied"
        "Nothing was changed. `woodward check FILE` says what is wrong with it.";
    Asked "asked" Info
        "A child was asked to stop"
        "It has the time named in the message; then it is killed.";
    AutoShutdown "auto_shutdown" Notice
        "A significant child has ended"
        "Its supervisor was told to shut down with it: `auto_shutdown` in the tree file.";
    Backoff "backoff" Info
        "A restart waits"
        "The pause before a restart grows with each crash in a row. To start at once: woodward start @WOODWARD_PATH@.";
    BackgroundKilled "background_killed" Warning
        "A daemon that went into the background was killed"
        "Its command ended well and left processes behind. woodward runs what stays in the foreground, and ends with a child what belongs to it: give the command its option for that (`nginx -g 'daemon off;'`, `redis-server --daemonize no`).";
    Blocked "blocked" Error
        "A task blocks its thread"
        "It did not end when it was dropped, and nobody can end it; its thread is lost until it comes back. It has to wait with await, or do its long work in spawn_blocking.";
    Chaos "chaos" Warning
        "A fault was made on purpose"
        "`woodward chaos` is trying what this tree endures; what follows from it is no accident.";
    ClockSet "clock_set" Notice
        "The clock of this host was set"
        "Times recorded before this one are off by as much; `availability`, `why` and `status` reckon with what has really gone by.";
    ClusterJoined "cluster_joined" Notice
        "This node has joined its cluster"
        "Whatever it had to run before has ended; from now on it may be given groups. woodward cluster status.";
    DaemonStarted "daemon_started" Notice
        "A woodward daemon has started"
        "If nobody started it, the one before has died. Services do not notice that; what they wrote meanwhile is kept.";
    Declined "declined" Info
        "A child declined to start"
        "Its condition did not hold, so it counts as done.";
    Done "done" Info
        "A task is done"
        "It ended as it should and is not started again.";
    DraggedAlong "dragged_along" Notice
        "A child is restarted with another one"
        "The strategy of its supervisor says that it goes along with @WOODWARD_WITH@. It is not counted against any limit.";
    Ended "ended" Info
        "A process has ended"
        "How it ended stands in the message. A signal that woodward did not send came from a person, from the kernel (out of memory: look at `journalctl -k`), or was a fault of the program.\nThe whole story: woodward why @WOODWARD_PATH@. Its last words: woodward logs @WOODWARD_PATH@.";
    Evicted "evicted" Warning
        "A process in no tree was stopped"
        "It was found running, and the tree file does not name it any more.";
    MoveRefused "move_refused" Warning
        "A group could not be moved where it was wanted"
        "The node is not able any more, or a command of `before_move` has failed: it stands in the message. More: woodward cluster why @WOODWARD_PATH@.";
    FailbackWaits "failback_waits" Info
        "A group would go back to a better node"
        "It does when that node has proved itself: `failback` in the tree file. At once: woodward cluster move @WOODWARD_PATH@.";
    GroupActive "group_active" Notice
        "A group is up on this node"
        "All of it is ready, and its addresses are here.";
    GroupBroken "group_broken" Error
        "No node is able to run a group"
        "Of each node the message says why not. When the reason is mended: woodward cluster forgive @WOODWARD_PATH@. The whole story: woodward cluster why @WOODWARD_PATH@.";
    GroupDown "group_down" Notice
        "A group has ended on this node"
        "Nothing of it runs here any more, and it has no address here.";
    GroupGiven "group_given" Notice
        "A group has another owner"
        "The message says from whom, to whom and why. The whole story: woodward cluster why @WOODWARD_PATH@.";
    GroupStarting "group_starting" Notice
        "A group is brought up on this node"
        "Its addresses come last, when all of it is ready.";
    GroupStopping "group_stopping" Notice
        "A group is brought down on this node"
        "Its addresses have gone first.";
    GroupStuck "group_stuck" Error
        "A group was killed and does not end"
        "A process of it hangs in the kernel, most often on a disk or a file server that does not answer. No other node starts the group before this one is dead or the process gone: mend that, or cut this node's power.";
    Held "held" Notice
        "Restarts are suspended"
        "A person holds it: it is not restarted until the end of the hold, or until woodward release @WOODWARD_PATH@.";
    HistoryBack "history_back" Notice
        "The history is written again"
        "What happened meanwhile has been added to it. Facts that it says are missing stand nowhere else on disk.";
    HistoryLost "history_lost" Error
        "The history cannot be written"
        "Services are not affected. Facts are kept in memory only, so look at the disk before the daemon ends.";
    HookFailed "hook_failed" Warning
        "A command beside a child has failed"
        "A command of `before_start`, `after_stop` or the like ended badly; the message says which.";
    JournalBack "journal_back" Notice
        "The journal takes records again"
        "So many records did not reach it; facts among them are in the history.";
    JournalLost "journal_lost" Warning
        "The journal did not take a record"
        "Services are not affected. Records are counted and dropped until it takes them again: systemctl status systemd-journald.";
    KeptAgain "kept_again" Notice
        "The run state is written again"
        "What a new daemon needs to know stands there again.";
    KernelFailed "kernel_failed" Error
        "A mistake in woodward itself"
        "The part that decides failed and was built anew from what was written down; services are not affected. Please report it with this record.";
    Killed "killed" Warning
        "A child was killed"
        "It did not stop in time, so all processes of it got SIGKILL. If that happens each time, give it more: `shutdown` in the tree file.";
    KillsLate "kills_late" Warning
        "A deadline may be missed here"
        "The keeper lacks what the message names. A real-time priority: CAP_SYS_NICE, or LimitRTPRIO=1 in the unit of woodward.";
    LeftoversKilled "leftovers_killed" Info
        "What a child left behind was killed"
        "Its main process had ended by itself. What belongs to a child ends with it, so that the next start finds nothing in its way; `stop = { kill = \"process\" }` in the tree file leaves it alone.";
    LimitsMissing "limits_missing" Warning
        "A limit of a service does not hold"
        "This host lacks the control group controller, or the file of it, that would hold it; the service runs all the same. What holds instead: woodward check.";
    LimitExceeded "limit_exceeded" Error
        "A restart limit was exceeded"
        "More crashes in a row than its limit allows, so the supervisor stops trying; the message says who decides now. Look for the cause of the first crash: woodward why @WOODWARD_PATH@.";
    MainProcess "main_process" Info
        "Another process is the main one"
        "The service has said so (`MAINPID=` of sd_notify): signals go there, and its end is the end of the service.";
    Maintenance "maintenance" Warning
        "Maintenance of the cluster"
        "While it is on, nothing is started, moved or taken over by itself. woodward cluster maintenance off.";
    NameTaken "name_taken" Error
        "Two machines have one name"
        "The one that was there first goes on, and this one runs nothing of the cluster. Give it a name of its own (the setting `node`, or its host name) and start woodward anew.";
    NoStream "no_stream" Error
        "The output of a child is not captured"
        "The pipe for it could not be made, so its output is lost. Is the run directory full?";
    NetworkMended "network_mended" Warning
        "Addresses or the gate of a group were gone"
        "Somebody has taken away what woodward had put up: another program that writes nftables rules or addresses. It is put up again; have that program leave the table of woodward alone.";
    NodeBack "node_back" Notice
        "A node of the cluster is back"
        "Its beats come again, or it has joined anew.";
    FenceAgent "fence_agent" Warning
        "A fence agent would not do"
        "Nobody is dead yet. woodward cluster fence --test NODE says what it answers; mend it before it is needed.";
    NodeStaysOff "node_stays_off" Warning
        "A fenced node stays off"
        "It was fenced, and its agent has not switched it on again. Look at it, and switch it on by hand.";
    NodeDead "node_dead" Warning
        "A node of the cluster is dead"
        "It was not seen for the `wait` of its timing: it lost its power, froze, or was cut off. What it ran goes to others. woodward cluster status.";
    NodeFenced "node_fenced" Warning
        "A node of the cluster was fenced"
        "Its power was cut by an agent of `fencing`, or the message says why not.";
    NotKept "not_kept" Error
        "The run state cannot be written"
        "Services run, but after the death of the daemon the next one may know less of them. Is the run directory full?";
    OutputBack "output_back" Notice
        "A log file is written again"
        "So many lines are missing in it.";
    OutOfMemory "out_of_memory" Warning
        "A service was killed for memory"
        "It used more than its `memory_max`. If it needs more: woodward set @WOODWARD_PATH@ memory_max=SIZE; else it leaks, and will do it again.";
    OutputLost "output_lost" Error
        "A log file cannot be written"
        "The child is not affected. Its lines are dropped and counted until the file can be written.";
    Parked "parked" Error
        "A child is parked"
        "It crashed too often and is left alone, until the time in the message or until somebody starts it: woodward start @WOODWARD_PATH@. Why: woodward why @WOODWARD_PATH@.";
    Ready "ready" Info
        "A child is ready"
        "What waited for it may start now.";
    Released "released" Notice
        "Restarts are on again"
        "The hold has ended.";
    Reloaded "reloaded" Notice
        "A service was asked to reload"
        "By its own `reload` in the tree file.";
    ReportChildTerminated "report_child_terminated" Info
        "OTP's report of an end"
        "Says again, in the words of Erlang/OTP, what other records say.";
    ReportShutdownError "report_shutdown_error" Info
        "OTP's report of a bad shutdown"
        "Says again, in the words of Erlang/OTP, what other records say.";
    ReportStartError "report_start_error" Info
        "OTP's report of a failed start"
        "Says again, in the words of Erlang/OTP, what other records say.";
    Restart "restart" Notice
        "A supervisor restarts a child"
        "By its strategy @WOODWARD_STRATEGY@; who goes along and how much of the limit is used stand in the message.";
    RestartedByApply "restarted_by_apply" Notice
        "A new tree restarts a child"
        "`woodward apply` found keys of it changed; the message says which.";
    Rests "rests" Info
        "A service waits for a connection"
        "It exited normally; its sockets stay open, and the next connection starts it.";
    Resumed "resumed" Info
        "Health is checked again"
        "What it depends on is up.";
    SettingsRefused "settings_refused" Error
        "A setting cannot be used"
        "Services keep running, but alerts may not be delivered, or the daemon uses its previous settings. Find the mistake with woodward settings, fix it, and run woodward upgrade.";
    Sick "sick" Warning
        "A health check has failed"
        "Too many checks in a row, so the child is stopped and treated as after a crash.";
    Signal "signal" Notice
        "A signal was passed on"
        "woodward got it and passed it to the services, as an init does.";
    Signalled "signalled" Notice
        "A signal was sent on demand"
        "A person asked for it; the message says which.";
    StartFailed "start_failed" Warning
        "A start has failed"
        "It never was ready. The message says why; its last words: woodward logs @WOODWARD_PATH@.";
    Started "started" Info
        "A process was started"
        "It is not ready yet, unless the next record says so.";
    StartedByApply "started_by_apply" Notice
        "A new tree brought a child"
        "`woodward apply` started what is new in the tree file.";
    StartedByHand "started_by_hand" Notice
        "A person started a child"
        "What was stopped by hand or parked runs again.";
    Starting "starting" Info
        "A start begins"
        "Hooks run first, then the process.";
    Starved "starved" Warning
        "A check failed for want of the machine"
        "The service got too little processor, memory or disk to answer in time, so it gets one grace period before the check counts: look for what takes the machine.";
    StoppedByApply "stopped_by_apply" Notice
        "A new tree does without a child"
        "`woodward apply` stopped what is no longer in the tree file.";
    StoppedByHand "stopped_by_hand" Notice
        "A person stopped a child"
        "It stays so until somebody starts it: woodward start @WOODWARD_PATH@.";
    Stopping "stopping" Info
        "A supervisor stops"
        "Its children are stopped in reverse order.";
    StoreAway "store_away" Warning
        "The store of the cluster does not answer"
        "If it does not before the time in the message is over, everything that fails over is killed on this node. Look at etcd: woodward cluster status.";
    StoreBack "store_back" Notice
        "The store of the cluster answers again"
        "Groups that were killed meanwhile are started again, here or elsewhere.";
    StoreOlder "store_older" Error
        "The store of the cluster is older than it was"
        "It was restored from a backup or emptied. Nothing is run by it before a person says that this was on purpose: woodward cluster confirm --etcd, on one node. If it was not, look at etcd first.";
    StoreRefused "store_refused" Error
        "The store of the cluster cannot be used"
        "It answers and refuses: a login, a permission, no room, a version. Its words are in the message; this node runs nothing of the cluster until it is mended.";
    Stranger "stranger" Warning
        "A message of a stranger was not obeyed"
        "A process that belongs to no service sent what only services may send.";
    Stuck "stuck" Error
        "A killed process is not gone"
        "It hangs in the kernel, most often on a disk or a file server that does not answer. It is not started again before it is gone.";
    Suspended "suspended" Info
        "Health is not checked for now"
        "Something it depends on is down; that it cannot answer then says nothing about it.";
    TermOver "term_over" Error
        "The right of this node to run groups is over"
        "Everything that fails over was killed here; the message says why. The node joins anew by itself as soon as the store answers.";
    TreeEnded "tree_ended" Notice
        "A tree has ended"
        "How stands in the message; after giving up, the reasons stand before it.";
    Unguarded "unguarded" Error
        "No deadline can be held here"
        "The keeper cannot hold the deadline of this node: what fails over does not run here. The reason is in the message.";
    WorkerFailed "worker_failed" Error
        "A mistake in woodward itself"
        "A part of the daemon failed and was started again; services are not affected. Please report it with this record.";
}

/// The table's row of a kind; `None`: it is not in this version.
pub fn find(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

/// A kind's `MESSAGE_ID`: 128 bits of FNV-1a of `woodward:KIND`, marked as RFC 9562 wants it of a UUID made in a way of
/// one's own (version 8).
pub fn message_id(name: &str) -> String {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let bytes = b"woodward:".iter().chain(name.as_bytes());
    let id = bytes.fold(BASIS, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(PRIME));
    let id = id & !(0xf << 76) | (8 << 76);
    let id = id & !(0b11 << 62) | (0b10 << 62);
    format!("{id:032x}")
}

/// The catalog of the journal, as it is installed.
pub fn catalog() -> String {
    let mut text =
        "# What `journalctl -x` says of woodward's records. Installed in /usr/lib/systemd/catalog/;\n\
                    # journalctl --update-catalog reads it. Made of src/record/kinds.rs.\n"
            .to_owned();
    for kind in KINDS {
        text.push_str(&format!(
            "\n-- {}\nSubject: {}\nDefined-By: woodward\n\n{}\n",
            message_id(kind.name),
            kind.subject,
            kind.text
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_catalog_is_made_of_the_table() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("units/woodward.catalog");
        if std::env::var_os("WOODWARD_UPDATE").is_some() {
            std::fs::write(&path, catalog()).expect("written");
        }
        let written = std::fs::read_to_string(path).unwrap_or_default();
        assert_eq!(written, catalog(), "WOODWARD_UPDATE=1 writes it");
    }

    #[test]
    fn every_kind_has_a_name_of_its_own_that_never_changes() {
        let mut ids: Vec<String> = KINDS.iter().map(|kind| message_id(kind.name)).collect();
        assert_eq!(message_id("ended"), "a00ee72ac0de8314b98d566db8101924");
        assert!(ids.iter().all(|id| id.len() == 32 && id[12..].starts_with('8')));
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), KINDS.len());
    }

    /// Kinds of notes are words of the sources, wherever they are made.
    #[test]
    fn every_kind_of_the_sources_is_in_the_table() {
        fn collect(dir: &Path, into: &mut Vec<String>) {
            for entry in std::fs::read_dir(dir).expect("src can be listed").flatten() {
                let path = entry.path();
                let name = entry.file_name();
                match path.is_dir() {
                    true if name != "engine" && name != "keeper" && name != "tree" => collect(&path, into),
                    false if path.extension().is_some_and(|end| end == "rs") && name != "tests.rs" => {
                        let text = std::fs::read_to_string(&path).expect("a source can be read");
                        into.push(text.split("#[cfg(test)]").next().unwrap_or_default().to_owned());
                    }
                    _ => {}
                }
            }
        }
        let mut sources = Vec::new();
        collect(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut sources);
        let is_kind =
            |word: &&str| word.len() > 3 && word.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        let mut missing = Vec::new();
        for text in &sources {
            for start in ["back.note(", "::note(", "WorkerEvent::Note(", "Outcome::Fact("] {
                for (at, _) in text.match_indices(start) {
                    let call = text[at..].split(");").next().unwrap_or_default();
                    let first = call.split('"').skip(1).step_by(2).find(is_kind);
                    missing.extend(first.filter(|word| find(word).is_none()).map(str::to_owned));
                }
            }
        }
        // What a cluster has to tell has its kinds in one table.
        let told = sources.iter().find_map(|text| text.split_once("pub fn fact(fact: &Fact) -> "));
        let (_, told) = told.expect("it is in cluster/messages.rs");
        let told = told.split("\n}\n").next().unwrap_or_default().split('"').skip(1).step_by(2);
        missing.extend(told.filter(is_kind).filter(|word| find(word).is_none()).map(str::to_owned));
        assert_eq!(missing, [] as [&str; 0], "kinds without a row in the table");
    }
}
