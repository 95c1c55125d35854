//! Parses the faults on the command line: `PATH[=REASON][*TIMES][@TIME]`.

use std::str::FromStr;
use std::time::Duration;

use woodward_engine::Exit;
use woodward_model::util::values::quantities;

/// A fault to simulate in one service.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SimulatedFault {
    /// The path as the user wrote it, until it is resolved to the full path.
    pub path: String,
    /// The kind of fault.
    pub reason: FaultKind,
    /// How often the fault occurs, or `None` for always.
    pub times: Option<u32>,
    /// The virtual time of the fault, or `None` for 10 s after the tree has settled.
    pub at: Option<Duration>,
}

/// The kinds of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The service exits on its own.
    Exits(Exit),
    /// The service fails to start.
    FailsToStart,
    /// The service starts but never becomes ready.
    HangsInStart,
    /// The service ignores the request to stop.
    HangsInStop,
}

impl FaultKind {
    /// Returns the exit status, if the fault is an exit.
    pub fn exit(self) -> Option<Exit> {
        match self {
            FaultKind::Exits(exit) => Some(exit),
            FaultKind::FailsToStart | FaultKind::HangsInStart | FaultKind::HangsInStop => None,
        }
    }

    /// Returns whether the fault affects starts. A running service is then crashed first, so that
    /// it starts again.
    pub fn affects_start(self) -> bool {
        matches!(self, FaultKind::FailsToStart | FaultKind::HangsInStart)
    }
}

const REASONS: &str =
    "crash, normal, kill, exit:N, signal:NAME, fails_to_start, hangs_in_start or hangs_in_stop";

impl FromStr for SimulatedFault {
    type Err = String;

    fn from_str(text: &str) -> Result<SimulatedFault, String> {
        let (rest, at) = match text.rsplit_once('@') {
            // An ID may end in `@0`, so only a suffix with a unit counts as a time.
            Some((rest, time)) if time.ends_with(char::is_alphabetic) => {
                match quantities::duration(time) {
                    Ok(time) => (rest, Some(time)),
                    Err(_) => (text, None),
                }
            }
            _ => (text, None),
        };
        let (rest, times) = match rest.rsplit_once('*') {
            Some((rest, "always")) => (rest, None),
            Some((rest, times)) => match times.parse() {
                Ok(times @ 1..) => (rest, Some(times)),
                _ => return Err(format!("\"{times}\" is not a number or `always`")),
            },
            None => (rest, Some(1)),
        };
        let (path, reason) = rest.split_once('=').unwrap_or((rest, "crash"));
        Ok(SimulatedFault { path: path.to_owned(), reason: reason.parse()?, times, at })
    }
}

impl FromStr for FaultKind {
    type Err = String;

    fn from_str(text: &str) -> Result<FaultKind, String> {
        let unknown = || format!("\"{text}\" is not one of {REASONS}");
        Ok(match text {
            "crash" => FaultKind::Exits(Exit::Code(1)),
            "normal" => FaultKind::Exits(Exit::Code(0)),
            "kill" => FaultKind::Exits(Exit::Signal(9)),
            "fails_to_start" => FaultKind::FailsToStart,
            "hangs_in_start" => FaultKind::HangsInStart,
            "hangs_in_stop" => FaultKind::HangsInStop,
            _ => match text.split_once(':') {
                Some(("exit", code)) => {
                    FaultKind::Exits(Exit::Code(code.parse::<u8>().map_err(|_| unknown())?.into()))
                }
                Some(("signal", name)) => FaultKind::Exits(Exit::Signal(quantities::signal(name)?)),
                _ => return Err(unknown()),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_is_parsed_into_path_reason_count_and_time() {
        let check = |text: &str, reason, times, at: Option<u64>| {
            let fault: SimulatedFault = text.parse().unwrap();
            let at = at.map(Duration::from_secs);
            assert_eq!(
                fault,
                SimulatedFault { path: "a/b".to_owned(), reason, times, at },
                "{text}"
            );
        };
        check("a/b", FaultKind::Exits(Exit::Code(1)), Some(1), None);
        check("a/b=kill*6@90s", FaultKind::Exits(Exit::Signal(9)), Some(6), Some(90));
        check("a/b=exit:42*always", FaultKind::Exits(Exit::Code(42)), None, None);
        check("a/b=signal:SIGSEGV", FaultKind::Exits(Exit::Signal(11)), Some(1), None);
        check("a/b*2", FaultKind::Exits(Exit::Code(1)), Some(2), None);
        check("a/b=hangs_in_stop@0ms", FaultKind::HangsInStop, Some(1), Some(0));
        for text in ["a=burns", "a=exit:999", "a=crash*0", "a*x", "a=signal:TREM"] {
            assert!(text.parse::<SimulatedFault>().is_err(), "{text}");
        }
    }
}
