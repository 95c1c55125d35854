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
        "A running process was adopted"
        "The process was already running when a new daemon started. It keeps running.";
    Applied "applied" Notice
        "A tree file was applied"
        "Only the children that changed are restarted, started or stopped. The following events name them and give the reasons.";
    ApplyRefused "apply_refused" Warning
        "A tree file was not applied"
        "Nothing was changed. Run `woodward check FILE` to see the errors.";
    Asked "asked" Info
        "A child was asked to stop"
        "The child is killed if it does not stop within the time given in the message.";
    AutoShutdown "auto_shutdown" Notice
        "A significant child exited"
        "Its supervisor shuts down too, because `auto_shutdown` is set in the tree file.";
    Backoff "backoff" Info
        "A restart is delayed by backoff"
        "The delay before a restart grows with each consecutive crash. To start the child now, run: woodward start @WOODWARD_PATH@.";
    BackgroundKilled "background_killed" Warning
        "A daemon that went into the background was killed"
        "The command exited successfully but left processes behind, and woodward killed them. A service must stay in the foreground. Add the program's option for that, such as `nginx -g 'daemon off;'` or `redis-server --daemonize no`.";
    Blocked "blocked" Error
        "A task blocks its thread"
        "The task did not stop when it was cancelled, and it cannot be killed. Its thread is unavailable until the task yields. Use await for waiting and spawn_blocking for long computations.";
    Chaos "chaos" Warning
        "A fault was injected"
        "`woodward chaos` is testing how this tree recovers. The failures that follow are intentional.";
    ClockSet "clock_set" Notice
        "The clock of this host was set"
        "Timestamps recorded before this event are off by the same amount. `availability`, `why` and `status` use the time that has really elapsed.";
    ClusterJoined "cluster_joined" Notice
        "This node has joined its cluster"
        "Everything that the node ran for the cluster before has stopped, and it can now be assigned failover groups. See: woodward cluster status.";
    DaemonStarted "daemon_started" Notice
        "A woodward daemon has started"
        "If this start was not requested, the previous daemon has died. Services keep running when that happens, and their output is kept.";
    Declined "declined" Info
        "A child declined to start"
        "Its start condition was not met, so it counts as done.";
    Done "done" Info
        "A task has completed"
        "It finished successfully and is not restarted.";
    DraggedAlong "dragged_along" Notice
        "A child is restarted with a sibling"
        "The strategy of its supervisor restarts it together with @WOODWARD_WITH@. This does not count toward any restart limit.";
    Ended "ended" Info
        "A process exited"
        "The message gives the exit status. A signal that woodward did not send came from an operator, from the kernel (for out-of-memory kills, see `journalctl -k`), or from a bug in the program.\nFor the whole incident, run: woodward why @WOODWARD_PATH@. For its last output, run: woodward logs @WOODWARD_PATH@.";
    Evicted "evicted" Warning
        "A process that is in no tree was stopped"
        "The process was still running, but its service is no longer in the tree file.";
    MoveRefused "move_refused" Warning
        "A failover group could not be moved"
        "The target node can no longer run the group, or a `before_move` command failed. The message says which. For details, run: woodward cluster why @WOODWARD_PATH@.";
    FailbackWaits "failback_waits" Info
        "A failover group is waiting to fail back"
        "The group moves back when its preferred node has been stable for long enough; see `failback` in the tree file. To move it now, run: woodward cluster move @WOODWARD_PATH@.";
    GroupActive "group_active" Notice
        "A failover group is up on this node"
        "All its services are ready, and its virtual IP addresses are on this node.";
    GroupBroken "group_broken" Error
        "No node can run a failover group"
        "The message gives the reason for each node. After fixing the cause, run: woodward cluster forgive @WOODWARD_PATH@. For details, run: woodward cluster why @WOODWARD_PATH@.";
    GroupDown "group_down" Notice
        "A failover group has stopped on this node"
        "None of its services run on this node, and its virtual IP addresses have been removed.";
    GroupGiven "group_given" Notice
        "A failover group has a new owner"
        "The message names the old node, the new node and the reason. For details, run: woodward cluster why @WOODWARD_PATH@.";
    GroupStarting "group_starting" Notice
        "A failover group is starting on this node"
        "Its virtual IP addresses are added last, when all its services are ready.";
    GroupStopping "group_stopping" Notice
        "A failover group is stopping on this node"
        "Its virtual IP addresses were removed first.";
    GroupStuck "group_stuck" Error
        "A failover group was killed but has not exited"
        "One of its processes is stuck in the kernel, usually on an unresponsive disk or file server. No other node starts the group until the process has exited or this node is dead. Fix the cause, or power off this node.";
    Held "held" Notice
        "Restarts are suspended"
        "An operator has put the child on hold. It is not restarted until the hold expires or you run: woodward release @WOODWARD_PATH@.";
    HistoryBack "history_back" Notice
        "The history can be written again"
        "The events from the outage have been added to the history. Events that the message reports as missing are not stored anywhere on disk.";
    HistoryLost "history_lost" Error
        "The history cannot be written"
        "Services are not affected. Events are kept in memory only, so check the disk before the daemon exits.";
    HookFailed "hook_failed" Warning
        "A hook has failed"
        "A hook such as `before_start` or `after_stop` failed. The message names the command.";
    JournalBack "journal_back" Notice
        "The journal accepts records again"
        "The message gives the number of records that were dropped. Dropped events are still in the history.";
    JournalLost "journal_lost" Warning
        "The journal did not accept a record"
        "Services are not affected. Records are dropped and counted until the journal accepts them again. Check: systemctl status systemd-journald.";
    KeptAgain "kept_again" Notice
        "The run state can be written again"
        "The data that a new daemon needs to take over the services is up to date again.";
    KernelFailed "kernel_failed" Error
        "Internal error in woodward"
        "The decision logic failed and was rebuilt from the run state. Services are not affected. Please report this bug and include this record.";
    Killed "killed" Warning
        "A child was killed"
        "The child did not stop in time, so all its processes were sent SIGKILL. If this happens every time, increase `shutdown` in the tree file.";
    KillsLate "kills_late" Warning
        "The lease may be enforced late on this node"
        "The keeper lacks the resource named in the message. For real-time priority, grant CAP_SYS_NICE or set LimitRTPRIO=1 in woodward's systemd unit.";
    LeftoversKilled "leftovers_killed" Info
        "Leftover processes of a child were killed"
        "The main process exited, so woodward killed the remaining processes to give the next start a clean state. To leave them running, set `stop = { kill = \"process\" }` in the tree file.";
    LimitsMissing "limits_missing" Warning
        "A resource limit is not enforced"
        "This host lacks the cgroup controller or control file for the limit. The service runs without it. To see which limits apply, run: woodward check.";
    LimitExceeded "limit_exceeded" Error
        "A restart limit was exceeded"
        "There were more crashes than the restart limit allows, so the supervisor stops restarting. The message says what happens next. To find the cause, run: woodward why @WOODWARD_PATH@.";
    MainProcess "main_process" Info
        "The main process of a service has changed"
        "The service sent `MAINPID=` through sd_notify. Signals now go to that process, and the service is down when that process exits.";
    Maintenance "maintenance" Warning
        "Cluster maintenance mode"
        "In maintenance mode, no failover group is started, moved or taken over automatically. To leave it, run: woodward cluster maintenance off.";
    NameTaken "name_taken" Error
        "Two nodes have the same name"
        "The node that joined first keeps running, and this node runs no failover groups. Give this node a unique name (the setting `node`, or its host name) and restart woodward.";
    NoStream "no_stream" Error
        "The output of a child is not captured"
        "The output pipe could not be created, so the output is lost. Check whether the run directory is full.";
    NetworkMended "network_mended" Warning
        "The addresses or the gate of a failover group were removed"
        "Another program removed addresses or nftables rules that woodward had added. woodward restores them. Configure that program to leave woodward's nftables table and addresses alone.";
    NodeBack "node_back" Notice
        "A cluster node is back"
        "The node is sending heartbeats again, or it has rejoined the cluster.";
    FenceAgent "fence_agent" Warning
        "A fence agent failed its check"
        "No node has failed yet, but fencing may not work when one does. To see the agent's response, run: woodward cluster fence --test NODE.";
    NodeStaysOff "node_stays_off" Warning
        "A fenced node is still powered off"
        "The node was fenced, and its fence agent has not powered it on again. Inspect the node and power it on manually.";
    NodeDead "node_dead" Warning
        "A cluster node is dead"
        "The node sent no heartbeat for the `wait` time: it lost power, froze, or was cut off from the network. Other nodes take over its failover groups. See: woodward cluster status.";
    NodeFenced "node_fenced" Warning
        "A cluster node was fenced"
        "A fence agent from `fencing` powered the node off. If that failed, the message gives the reason.";
    NotKept "not_kept" Error
        "The run state cannot be written"
        "Services keep running, but if the daemon dies, the next daemon may have outdated information about them. Check whether the run directory is full.";
    OutputBack "output_back" Notice
        "A log file can be written again"
        "The message gives the number of lines that are missing from the file.";
    OutOfMemory "out_of_memory" Warning
        "A service exceeded its memory limit and was killed"
        "The service used more than its `memory_max`. If it needs more, run: woodward set @WOODWARD_PATH@ memory_max=SIZE. If it has a memory leak, it will be killed again.";
    OutputLost "output_lost" Error
        "A log file cannot be written"
        "The child is not affected. Its lines are dropped and counted until the file can be written.";
    Parked "parked" Error
        "A child is parked"
        "The child crashed too often. It stays down until the time given in the message, or until you run: woodward start @WOODWARD_PATH@. To find the cause, run: woodward why @WOODWARD_PATH@.";
    Ready "ready" Info
        "A child is ready"
        "Children that were waiting for it can now start.";
    Released "released" Notice
        "Automatic restarts are enabled again"
        "The hold has expired or was released.";
    Reloaded "reloaded" Notice
        "A service was asked to reload"
        "woodward used the service's `reload` action from the tree file.";
    ReportChildTerminated "report_child_terminated" Info
        "OTP report: a child terminated"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    ReportShutdownError "report_shutdown_error" Info
        "OTP report: shutdown error"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    ReportStartError "report_start_error" Info
        "OTP report: start error"
        "This record repeats other events in the format of an Erlang/OTP supervisor report.";
    Restart "restart" Notice
        "A supervisor restarts a child"
        "The supervisor uses the strategy @WOODWARD_STRATEGY@. The message says how many siblings also restart and how much of the restart limit is used.";
    RestartedByApply "restarted_by_apply" Notice
        "An apply restarts a child"
        "`woodward apply` found changes in the child's configuration. The message lists the changed keys.";
    Rests "rests" Info
        "A service waits for a connection"
        "It exited normally; its sockets stay open, and the next connection starts it.";
    Resumed "resumed" Info
        "Health checks have resumed"
        "The services that it depends on are up again.";
    SettingsRefused "settings_refused" Error
        "A setting cannot be used"
        "Services keep running, but alerts may not be delivered, or the daemon uses its previous settings. Find the mistake with woodward settings, fix it, and run woodward upgrade.";
    Sick "sick" Warning
        "A health check has failed"
        "Too many consecutive checks failed, so the child is stopped and handled as if it had crashed.";
    Signal "signal" Notice
        "A signal was forwarded"
        "woodward received the signal and forwarded it to the services, as an init process does.";
    Signalled "signalled" Notice
        "A signal was sent on request"
        "An operator requested the signal. The message names it.";
    StartFailed "start_failed" Warning
        "A start has failed"
        "The child never became ready. The message gives the reason. For its last output, run: woodward logs @WOODWARD_PATH@.";
    Started "started" Info
        "A process was started"
        "The process is running. A separate event reports when it is ready.";
    StartedByApply "started_by_apply" Notice
        "An apply added a child"
        "`woodward apply` started a child that is new in the tree file.";
    StartedByHand "started_by_hand" Notice
        "An operator started a child"
        "A child that was stopped manually or parked is running again.";
    Starting "starting" Info
        "A child is starting"
        "Hooks run first, then the process.";
    Starved "starved" Warning
        "A health check failed on an overloaded host"
        "The service got too little CPU, memory or I/O to respond in time, so it gets one grace period before the failure counts. Find out what is overloading the host.";
    StoppedByApply "stopped_by_apply" Notice
        "An apply removed a child"
        "`woodward apply` stopped a child that is no longer in the tree file.";
    StoppedByHand "stopped_by_hand" Notice
        "An operator stopped a child"
        "The child stays stopped until you run: woodward start @WOODWARD_PATH@.";
    Stopping "stopping" Info
        "A supervisor is stopping"
        "Its children are stopped in reverse order.";
    StoreAway "store_away" Warning
        "etcd is not responding"
        "If etcd does not respond within the time given in the message, all failover groups on this node are killed. To check etcd, run: woodward cluster status.";
    StoreBack "store_back" Notice
        "etcd is responding again"
        "Failover groups that were killed during the outage are restarted, on this node or another.";
    StoreOlder "store_older" Error
        "The cluster state in etcd is older than before"
        "etcd was restored from a backup or emptied. No failover group runs until an operator confirms this. If it was intended, run on one node: woodward cluster confirm --etcd. Otherwise, check etcd first.";
    StoreRefused "store_refused" Error
        "etcd cannot be used"
        "etcd rejects requests, for example because of authentication, permissions, its storage quota or its version. The message contains the error. This node runs no failover groups until the problem is fixed.";
    Stranger "stranger" Warning
        "A notification from an unknown process was ignored"
        "A process that does not belong to a service sent a message that only services may send.";
    Stuck "stuck" Error
        "A killed process has not exited"
        "The process is stuck in the kernel, usually on an unresponsive disk or file server. The service is not restarted until the process has exited.";
    Suspended "suspended" Info
        "Health checks are suspended"
        "A service that it depends on is down, so a failed check would not show whether this service is healthy.";
    TermOver "term_over" Error
        "The lease of this node has expired"
        "All failover groups on this node were killed. The message gives the reason. The node rejoins automatically as soon as etcd responds.";
    TreeEnded "tree_ended" Notice
        "A tree has stopped"
        "The message says why. If the tree gave up, the preceding events show the cause.";
    Unguarded "unguarded" Error
        "The lease cannot be enforced on this node"
        "The keeper cannot enforce the lease, so failover groups do not run on this node. The message gives the reason.";
    WorkerFailed "worker_failed" Error
        "Internal error in woodward"
        "A part of the daemon failed and was restarted. Services are not affected. Please report this bug and include this record.";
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
