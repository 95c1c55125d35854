//! Fault injection for `woodward chaos`. A fault targets a specific generation through the keeper,
//! so nothing outside the tree is affected. Every fault ends on its own.
//!
//! | Fault | Action | Ends |
//! |---|---|---|
//! | `kill`, `kill-one`, `kill-all` | SIGKILL to the main process, to one other process, or to all | at once |
//! | `hang` | SIGSTOP to the main process | with SIGCONT after its duration |
//! | `slow-start` | SIGKILL, and the next process is paused as it starts | with SIGCONT after its duration |
//! | `exec-failure` | SIGKILL, and the next start fails | with that start, or after a minute |
//! | `flood` | writes many lines to the service's output | after its duration |
//! | `daemon` | SIGKILL to the daemon itself | at once |
//!
//! A process is recorded in the run state *before* it is paused, so that the next daemon resumes it
//! if this one dies. Unless a fault is waiting for a start, this module costs each start only an
//! atomic load.

use std::collections::{BTreeMap, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_host::os::{Members, Os, Role, Scope, SpawnError, clock};
use woodward_host::record::Record;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed;
use woodward_host::record::format::span;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_model::util::atomic_file;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

/// The maximum duration of a fault.
pub(crate) const LONGEST: Duration = Duration::from_secs(60);
/// A fault that waits for the next start is dropped if there is none within this time.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// The pause between two bursts of a flood.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
/// The number of writes in one burst of a flood. The total is about 30,000 lines a second.
const WRITES_PER_INTERVAL: usize = 4;
/// The number of lines in one write. They take less than 4096 bytes, so the write to the pipe is
/// atomic.
const LINES_PER_WRITE: usize = 40;
/// The delay before the daemon kills itself, which lets it send its reply first.
const REPLY_DELAY: Duration = Duration::from_millis(50);

/// The kinds of faults. The module documentation describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "see the table above")]
pub enum Kind {
    Kill,
    KillOne,
    KillAll,
    Hang,
    SlowStart,
    ExecFailure,
    Flood,
    Daemon,
}

impl Kind {
    /// All kinds of faults.
    pub const ALL: [Kind; 8] = [
        Kind::Kill,
        Kind::KillOne,
        Kind::KillAll,
        Kind::Hang,
        Kind::SlowStart,
        Kind::ExecFailure,
        Kind::Flood,
        Kind::Daemon,
    ];

    /// Returns the name that is used on the command line and in events.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::KillOne => "kill-one",
            Kind::KillAll => "kill-all",
            Kind::Hang => "hang",
            Kind::SlowStart => "slow-start",
            Kind::ExecFailure => "exec-failure",
            Kind::Flood => "flood",
            Kind::Daemon => "daemon",
        }
    }

    /// Returns the kind with this name.
    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A request to inject one fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The path of the target service. For a `daemon` fault, it is the ID of the tree.
    pub path: String,
    /// The kind of fault.
    pub kind: Kind,
    /// The duration, for the kinds that have one.
    pub time: Duration,
    /// Selects the process that `kill-one` kills, modulo the number of candidates.
    pub pick: u64,
    /// The seed of the fault schedule and this fault's index in it. Both are recorded in the
    /// event.
    pub origin: (u64, u64),
}

/// The result of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The affected generation, or 0 for the daemon.
    pub generation: u64,
    /// A description of the action, as recorded in the event.
    pub text: String,
}

/// The reason why a fault was not injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultError {
    /// The setting `chaos` is off.
    #[error("cannot inject faults: chaos testing is disabled in this daemon")]
    NotAllowed,
    /// The child is not up.
    #[error("cannot inject {0} into {1}: it is not up")]
    NotUp(&'static str, String),
    /// An earlier fault is still active on this service.
    #[error("cannot inject {0} into {1}: its previous fault is still active")]
    Busy(&'static str, String),
    /// The action itself failed.
    #[error("cannot inject {0} into {1}: {2}")]
    Failed(&'static str, String, String),
}

/// The fault injector of a daemon. It is cheap to clone.
#[derive(Clone)]
pub struct Faults(Arc<Inner>);

struct Inner {
    allowed: bool,
    os: Os,
    record: Record,
    file: Option<PathBuf>,
    /// The length of [`ActiveFaults::at_start`], which can be read without the lock.
    waiting: AtomicUsize,
    table: Mutex<ActiveFaults>,
}

#[derive(Default)]
struct ActiveFaults {
    /// The faults that wait for the next start of a path, each with its expiry time.
    at_start: HashMap<String, (AtStart, Time)>,
    paused: BTreeMap<String, u64>,
    flooded: Vec<String>,
}

/// What a fault does to the next start.
#[derive(Clone, Copy)]
enum AtStart {
    Fail,
    Pause(Duration),
}

impl Faults {
    /// Creates an injector, which refuses all faults unless `allowed` is set. `run` is the
    /// directory of the run state.
    pub fn new(allowed: bool, os: Os, record: Record, run: Option<PathBuf>) -> Faults {
        Faults(Arc::new(Inner {
            allowed,
            os,
            record,
            file: run.map(|run| run.join("stopped-by-chaos")),
            waiting: AtomicUsize::new(0),
            table: Mutex::default(),
        }))
    }

    /// Resumes the processes that an earlier daemon had paused. Call this after the running
    /// services have been adopted.
    pub(super) fn resume_leftover_paused(&self) {
        let Some(file) = &self.0.file else { return };
        let Ok(text) = fs::read_to_string(file) else { return };
        for (path, generation) in text.lines().filter_map(|line| line.rsplit_once(' ')) {
            if let Ok(generation) = generation.parse() {
                self.0.os.signal(path, generation, Role::Main, libc::SIGCONT, Scope::Main);
                self.note(
                    path,
                    generation,
                    "chaos: resumed with SIGCONT, because the daemon that paused it has exited"
                        .into(),
                );
            }
        }
        // If the file stays, the next daemon only repeats the SIGCONT and the event.
        let _ = fs::remove_file(file);
    }

    /// Returns the processes of every generation, so that a chaos test can look for strays. Returns
    /// `None` without cgroups, and fails if chaos testing is disabled.
    pub fn processes(&self) -> Result<Option<Vec<Members>>, FaultError> {
        self.check_allowed()?;
        Ok(self.0.os.processes())
    }

    /// Injects a fault. `row` is the target's current status. It must be called inside a tokio
    /// runtime.
    pub fn inject(&self, fault: &Fault, row: Option<&ChildState>) -> Result<Done, FaultError> {
        self.check_allowed()?;
        let name = fault.kind.name();
        let path = &fault.path;

        if fault.kind == Kind::Daemon {
            spawn(async {
                tokio::time::sleep(REPLY_DELAY).await;
                // If this succeeds, it does not return.
                let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
            });
            return Ok(self.record_injection(
                fault,
                0,
                format!("SIGKILL to the daemon, pid {}", std::process::id()),
            ));
        }

        let up = row
            .filter(|row| row.state == State::Up)
            .and_then(|row| Some((row.generation, row.pid?)));
        let (generation, pid) = up.ok_or_else(|| FaultError::NotUp(name, path.clone()))?;
        if self.is_busy(path) {
            return Err(FaultError::Busy(name, path.clone()));
        }

        let failed = |error: io::Error| FaultError::Failed(name, path.clone(), error.to_string());
        let kill = || self.0.os.signal(path, generation, Role::Main, libc::SIGKILL, Scope::Main);
        let time = fault.time.min(LONGEST);
        let text = match fault.kind {
            Kind::Kill => {
                kill();
                format!("SIGKILL to its main process, pid {pid}")
            }
            Kind::KillOne => match self.pick_other_process(path, generation, pid, fault.pick) {
                Some(other) => {
                    self.0
                        .os
                        .signal_member(path, generation, other, libc::SIGKILL)
                        .map_err(failed)?;
                    format!("SIGKILL to one of its processes, pid {other}")
                }
                None => {
                    kill();
                    format!("SIGKILL to its only process, pid {pid}")
                }
            },
            Kind::KillAll => {
                self.0.os.kill(path, generation);
                "SIGKILL to all its processes".to_owned()
            }
            Kind::Hang => {
                self.pause(path, generation, time).map_err(failed)?;
                format!("SIGSTOP to its main process, pid {pid}, for {}", span(time))
            }
            Kind::SlowStart => {
                self.wait_for_start(path, AtStart::Pause(time));
                kill();
                format!(
                    "SIGKILL to its main process, pid {pid}, and its next start is delayed by {}",
                    span(time)
                )
            }
            Kind::ExecFailure => {
                self.wait_for_start(path, AtStart::Fail);
                kill();
                format!("SIGKILL to its main process, pid {pid}, and its next start fails")
            }
            Kind::Flood => {
                let output = self.0.record.writer(path);
                let output =
                    output.ok_or_else(|| failed(io::Error::other("its output is not captured")))?;
                self.flood(path, &output, time).map_err(failed)?;
                format!("flooding its output with log lines for {}", span(time))
            }
            Kind::Daemon => {
                unreachable!("a fault of the daemon has no target and is handled above")
            }
        };

        Ok(self.record_injection(fault, generation, text))
    }

    /// Returns the error with which this start must fail, if an `exec-failure` fault is waiting for
    /// it.
    pub(super) fn injected_start_error(&self, path: &str) -> Option<SpawnError> {
        if self.0.waiting.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut table = self.lock();
        if !matches!(table.at_start.get(path)?.0, AtStart::Fail) {
            return None;
        }

        table.at_start.remove(path);
        self.0.waiting.store(table.at_start.len(), Ordering::Relaxed);
        Some(SpawnError::Step {
            step: "exec".to_owned(),
            source: io::Error::other("failure injected by woodward chaos"),
        })
    }

    /// Pauses a process that has just started, if a `slow-start` fault is waiting for it.
    pub(super) fn on_started(&self, path: &str, generation: u64) {
        if self.0.waiting.load(Ordering::Relaxed) == 0 {
            return;
        }
        let stop = {
            let mut table = self.lock();
            let stop = match table.at_start.get(path) {
                Some((AtStart::Pause(time), _)) => Some(*time),
                _ => None,
            };
            if stop.is_some() {
                table.at_start.remove(path);
                self.0.waiting.store(table.at_start.len(), Ordering::Relaxed);
            }
            stop
        };
        if let Some(time) = stop
            && let Err(error) = self.pause(path, generation, time)
        {
            self.note(path, generation, format!("chaos: cannot delay its start: {error}"));
        }
    }

    fn check_allowed(&self) -> Result<(), FaultError> {
        if self.0.allowed { Ok(()) } else { Err(FaultError::NotAllowed) }
    }

    fn is_busy(&self, path: &str) -> bool {
        let table = self.lock();
        table.at_start.contains_key(path)
            || table.paused.contains_key(path)
            || table.flooded.iter().any(|flooded| flooded == path)
    }

    /// Picks one process of a generation other than its main process.
    fn pick_other_process(&self, path: &str, generation: u64, main: i32, pick: u64) -> Option<i32> {
        let members = self.0.os.processes()?;
        let own =
            members.into_iter().find(|one| one.path == path && one.generation == generation)?;
        let others: Vec<i32> = own.pids.into_iter().filter(|pid| *pid != main).collect();
        let pick = pick.checked_rem(others.len() as u64)?;
        others.get(usize::try_from(pick).ok()?).copied()
    }

    /// Pauses the main process, and resumes it after `time`.
    fn pause(&self, path: &str, generation: u64, time: Duration) -> io::Result<()> {
        self.lock().paused.insert(path.to_owned(), generation);
        if let Err(error) = self.save_paused() {
            self.lock().paused.remove(path);
            return Err(error);
        }
        self.0.os.signal(path, generation, Role::Main, libc::SIGSTOP, Scope::Main);
        let faults = self.clone();
        let path = path.to_owned();
        spawn(async move {
            tokio::time::sleep(time).await;
            faults.0.os.signal(&path, generation, Role::Main, libc::SIGCONT, Scope::Main);
            faults.lock().paused.remove(&path);
            // A stale entry only makes the next daemon send a harmless SIGCONT.
            let _ = faults.save_paused();
            faults.note(&path, generation, "chaos: resumed".to_owned());
        });
        Ok(())
    }

    /// Saves the list of paused processes for the next daemon.
    fn save_paused(&self) -> io::Result<()> {
        let Some(file) = &self.0.file else { return Ok(()) };
        let table = self.lock();
        let mut text = String::new();
        for (path, generation) in &table.paused {
            text += &format!("{path} {generation}\n");
        }
        atomic_file::replace_unsynced(file, text, atomic_file::ORDINARY)
    }

    fn wait_for_start(&self, path: &str, what: AtStart) {
        let until = clock::now() + MAX_WAIT;
        let mut table = self.lock();
        table.at_start.insert(path.to_owned(), (what, until));
        self.0.waiting.store(table.at_start.len(), Ordering::Relaxed);
        let faults = self.clone();
        let path = path.to_owned();
        spawn(async move {
            tokio::time::sleep(MAX_WAIT).await;
            let mut table = faults.lock();
            // A newer fault may be waiting for the same path by now.
            table.at_start.retain(|waiting, (_, end)| *waiting != path || *end > until);
            faults.0.waiting.store(table.at_start.len(), Ordering::Relaxed);
        });
    }

    /// Writes lines to a service's output pipe for `time`, without ever blocking.
    fn flood(&self, path: &str, output: &OwnedFd, time: Duration) -> io::Result<()> {
        let mut pipe = reopen_non_blocking(output)?;
        let line = "chaos: one of very many lines that nobody needs, and that everybody has to cope with\n";
        let portion = line.repeat(LINES_PER_WRITE);
        self.lock().flooded.push(path.to_owned());
        let faults = self.clone();
        let path = path.to_owned();
        spawn(async move {
            let end = clock::now() + time;
            while clock::now() < end {
                for _ in 0..WRITES_PER_INTERVAL {
                    // A write fails if the pipe is full, which is flood enough.
                    let _ = pipe.write(portion.as_bytes());
                }
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
            faults.lock().flooded.retain(|flooded| *flooded != path);
        });
        Ok(())
    }

    fn record_injection(&self, fault: &Fault, generation: u64, text: String) -> Done {
        let (seed, n) = fault.origin;
        let event = typed::EventData::Chaos {
            fault: Some(fault.kind.name()),
            seed: Some(seed),
            n: Some(n),
        };
        self.0.record.fact(FactLine::new(
            clock::wall(),
            0,
            &fault.path,
            generation,
            event,
            format!("chaos: {text}"),
        ));
        // Flush now, because no turn of the dispatcher may follow.
        self.0.record.flush_events();
        Done { generation, text }
    }

    fn note(&self, path: &str, generation: u64, text: String) {
        self.0.record.note(path, generation, EventKind::Chaos, text);
        self.0.record.flush_events();
    }

    fn lock(&self) -> MutexGuard<'_, ActiveFaults> {
        self.0.table.locked()
    }
}

/// Reopens a pipe in non-blocking mode, which leaves the service's own descriptor blocking.
fn reopen_non_blocking(output: &OwnedFd) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", output.as_raw_fd());
    OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(path)
}
