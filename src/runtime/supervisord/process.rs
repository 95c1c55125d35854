//! Follows one process through supervisord's states. It only reports what the engine has decided.

use std::sync::Arc;

use woodward_engine::Exit;
use woodward_host::record::format;
use woodward_model::plan::supervisord::{Level, Program};

/// A state of a process under supervisord.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ProcessState {
    Stopped,
    Starting,
    Running,
    Backoff,
    Stopping,
    Exited,
    Fatal,
}

impl ProcessState {
    fn name(self) -> &'static str {
        match self {
            ProcessState::Stopped => "STOPPED",
            ProcessState::Starting => "STARTING",
            ProcessState::Running => "RUNNING",
            ProcessState::Backoff => "BACKOFF",
            ProcessState::Stopping => "STOPPING",
            ProcessState::Exited => "EXITED",
            ProcessState::Fatal => "FATAL",
        }
    }
}

/// Something that has happened to a process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Input<'a> {
    Starting,
    Spawned,
    SpawnFailed(&'a str),
    /// An earlier daemon has started the process.
    Adopted,
    /// The process has run for its `startsecs`.
    StayedUp,
    ExitedEarly(Exit),
    Exited(Exit),
    StopRequested,
    Killed,
    /// An operator has stopped the program, which cancels a pending retry.
    Cancelled,
    GaveUp,
}

/// A report about a process.
#[derive(Debug, PartialEq)]
pub(super) enum Report {
    Log(Level, String),
    Event { name: String, payload: String },
}

#[derive(Clone)]
pub(super) struct Process {
    pub program: Arc<Program>,
    pub state: ProcessState,
    /// The PID of the latest run.
    pub pid: i32,
    /// The number of failed starts in a row.
    tries: u32,
    /// An exit in the state `STARTING`. The engine reports next if that was a failed start.
    /// Otherwise the run was long enough, and [`Input::StayedUp`] is about to arrive.
    unjudged_exit: Option<Exit>,
}

impl Process {
    pub fn new(program: Arc<Program>) -> Process {
        Process { program, state: ProcessState::Stopped, pid: 0, tries: 0, unjudged_exit: None }
    }

    pub fn is_alive(&self) -> bool {
        matches!(
            self.state,
            ProcessState::Starting | ProcessState::Running | ProcessState::Stopping
        )
    }

    /// Returns the tokens with which each event about this process begins.
    pub fn names(&self) -> String {
        format!("processname:{} groupname:{}", self.program.name, self.program.group)
    }

    pub fn handle(&mut self, input: Input<'_>) -> Vec<Report> {
        let mut reports = Vec::new();
        if let Some(exit) = self.unjudged_exit.take()
            && !matches!(input, Input::ExitedEarly(_) | Input::SpawnFailed(_))
        {
            reports.extend(self.step(Input::StayedUp));
            reports.extend(self.exit(exit));
        }

        reports.extend(self.step(input));
        reports
    }

    /// Scripts search the log for these lines, so they have supervisord's wording.
    fn step(&mut self, input: Input<'_>) -> Vec<Report> {
        let program = self.program.clone();
        let name = &program.name;
        let pid = self.pid;

        match (input, self.state) {
            (Input::Adopted, _) => {
                self.state = ProcessState::Running;
                Vec::new()
            }
            (Input::Starting, from) => {
                self.tries = if from == ProcessState::Backoff { self.tries } else { 0 };
                vec![self.enter(ProcessState::Starting, &format!(" tries:{}", self.tries))]
            }
            (Input::Spawned, _) => {
                vec![Report::Log(Level::Info, format!("spawned: '{name}' with pid {pid}"))]
            }
            (Input::StayedUp, ProcessState::Starting) => {
                let uptime = format!(
                    "process has stayed up for > than {} seconds (startsecs)",
                    program.startsecs
                );
                let line = format!("success: {name} entered RUNNING state, {uptime}");
                vec![
                    Report::Log(Level::Info, line),
                    self.enter(ProcessState::Running, &format!(" pid:{pid}")),
                ]
            }
            (Input::StopRequested, ProcessState::Starting | ProcessState::Running) => {
                vec![self.enter(ProcessState::Stopping, &format!(" pid:{pid}"))]
            }
            (Input::Killed, _) => {
                let mut reports = self.handle(Input::StopRequested);
                reports.push(Report::Log(
                    Level::Warn,
                    format!("killing '{name}' ({pid}) with SIGKILL"),
                ));
                reports
            }
            (Input::Cancelled, ProcessState::Backoff)
            | (Input::SpawnFailed(_), ProcessState::Stopping) => {
                vec![self.enter(ProcessState::Stopped, " pid:0")]
            }
            (Input::SpawnFailed(error), _) => {
                self.back_off(Level::Info, format!("spawnerr: {error}"))
            }
            (Input::Exited(exit) | Input::ExitedEarly(exit), ProcessState::Stopping) => {
                let line = Report::Log(
                    self.level_of(exit),
                    format!("stopped: {name} ({})", describe(exit)),
                );
                vec![line, self.enter(ProcessState::Stopped, &format!(" pid:{pid}"))]
            }
            (Input::ExitedEarly(_), ProcessState::Stopped) => Vec::new(),
            (Input::ExitedEarly(exit), _) => self.back_off(
                Level::Warn,
                format!("exited: {name} ({}; not expected)", describe(exit)),
            ),
            (Input::Exited(exit), ProcessState::Starting) => {
                self.unjudged_exit = Some(exit);
                Vec::new()
            }
            (Input::Exited(exit), _) => self.exit(exit),
            (Input::GaveUp, ProcessState::Backoff) => {
                let line = format!(
                    "gave up: {name} entered FATAL state, too many start retries too quickly"
                );
                vec![Report::Log(Level::Info, line), self.enter(ProcessState::Fatal, "")]
            }
            (Input::StayedUp | Input::StopRequested | Input::Cancelled | Input::GaveUp, _) => {
                Vec::new()
            }
        }
    }

    fn exit(&mut self, exit: Exit) -> Vec<Report> {
        let is_expected = self.is_expected(exit);
        let verdict = if is_expected { "expected" } else { "not expected" };
        let line = format!("exited: {} ({}; {verdict})", self.program.name, describe(exit));
        let tokens = format!(" expected:{} pid:{}", u8::from(is_expected), self.pid);
        vec![Report::Log(self.level_of(exit), line), self.enter(ProcessState::Exited, &tokens)]
    }

    fn back_off(&mut self, level: Level, line: String) -> Vec<Report> {
        self.tries += 1;
        vec![
            Report::Log(level, line),
            self.enter(ProcessState::Backoff, &format!(" tries:{}", self.tries)),
        ]
    }

    fn enter(&mut self, state: ProcessState, tokens: &str) -> Report {
        let from = std::mem::replace(&mut self.state, state);
        Report::Event {
            name: format!("PROCESS_STATE_{}", state.name()),
            payload: format!("{} from_state:{}{tokens}", self.names(), from.name()),
        }
    }

    pub fn is_expected(&self, exit: Exit) -> bool {
        self.program.exitcodes.iter().any(|code| exit == Exit::Code((*code).into()))
    }

    fn level_of(&self, exit: Exit) -> Level {
        if self.is_expected(exit) { Level::Info } else { Level::Warn }
    }
}

fn describe(exit: Exit) -> String {
    match exit {
        Exit::Code(code) => format!("exit status {code}"),
        Exit::Signal(signal) => format!("terminated by {}", format::signal(signal)),
        Exit::Reason(_) | Exit::Unknown => "unknown status".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_any_order_of_inputs_each_event_continues_from_the_previous_one() {
        fn explore(process: &Process, depth: u32) {
            use Input::*;
            let exit = Exit::Code(1);
            for input in [
                Starting,
                SpawnFailed(""),
                StayedUp,
                ExitedEarly(exit),
                Exited(exit),
                StopRequested,
                Killed,
                Cancelled,
                GaveUp,
            ] {
                let mut next = process.clone();
                let mut announced = process.state.name().to_owned();
                for report in next.handle(input) {
                    let Report::Event { name, payload } = report else { continue };
                    assert!(
                        payload.contains(&format!("from_state:{announced}")),
                        "{input:?}: {payload}"
                    );
                    announced = name.replace("PROCESS_STATE_", "");
                }

                assert_eq!(announced, next.state.name(), "{input:?}");
                assert!(!(matches!(input, SpawnFailed(_) | ExitedEarly(_)) && next.is_alive()));
                if depth > 0 {
                    explore(&next, depth - 1);
                }
            }
        }

        explore(&Process::new(Arc::default()), 3);
    }
}
