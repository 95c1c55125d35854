//! Finds out how a service has failed. systemd forgets that as soon as it begins a restart, but has
//! written it to the journal.
#![allow(clippy::disallowed_methods, reason = "a client runs journalctl and waits for it")]

use std::io;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use woodward_formats::units::Scope;
use woodward_host::record::JOURNAL;
use woodward_host::record::state::Cause;

use crate::systemd::admission::verification::REFUSED;

/// The IDs of systemd's messages about the exit of a unit's process, and about the end of a unit's
/// run.
const PROCESS_EXITED: &str = "98e322203f7a4ed290d09fe03c09fe15";
const UNIT_FAILED: &str = "d9b373ed55a64feb8242e02dbe79a49c";
const UNIT_SUCCEEDED: &str = "7ad2d189f7e94e70a38c781354912448";
/// The ID of woodward's message that a run has only served to park its unit.
const START_REFUSED: &str = "5c1f0e7ab3d2469c8e47a90d6b21f3c8";

/// The longest wait for a journald that does not read its socket.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the cause that stands in for an exit which only the journal knows.
pub(super) fn unknown() -> Cause {
    Cause::Ended { detail: "it has failed; its journal has the cause".to_owned() }
}

/// Translates the `Result=` of a unit, and the `si_code` and the status of its main process.
pub(crate) fn cause_of(result: &str, code: i32, status: i32) -> Option<Cause> {
    Some(match (result, code) {
        ("timeout", _) => Cause::NotReady { detail: None },
        ("watchdog", _) => Cause::Unhealthy { detail: None },
        ("oom-kill", _) => Cause::OutOfMemory { detail: "out of memory".to_owned() },
        ("resources", _) => {
            Cause::StartFailed { detail: "systemd cannot create its process".to_owned() }
        }
        (_, libc::CLD_EXITED) => Cause::Exited { code: status },
        (_, libc::CLD_KILLED | libc::CLD_DUMPED) => Cause::Killed { signal: status },
        _ => return None,
    })
}

/// Returns how the last run of a unit has ended, if this user can read that in the journal.
pub(crate) fn last_exit(scope: Scope, unit: &str) -> Option<Cause> {
    let output = Command::new("journalctl").args(journal_query(scope, unit)).output().ok()?;
    last_exit_in(&output.stdout)
}

/// Returns the arguments with which journalctl prints the input of [`last_exit_in`].
pub(crate) fn journal_query(scope: Scope, unit: &str) -> Vec<String> {
    let (manager, helper) = match scope {
        Scope::System => ("_PID=1".to_owned(), "_UID=0".to_owned()),
        Scope::User => {
            let user = format!("_UID={}", nix::unistd::geteuid());
            (user.clone(), user)
        }
    };
    let about_unit = format!("{}UNIT={unit}", field_prefix(scope));

    let options = ["--quiet", "--boot", "--reverse", "--lines=12", "--output=json"];
    let mut words = Vec::from(options.map(str::to_owned));
    words.extend([manager, about_unit.clone()]);
    words
        .extend([PROCESS_EXITED, UNIT_FAILED, UNIT_SUCCEEDED].map(|id| format!("MESSAGE_ID={id}")));
    words.extend(["+".to_owned(), helper, about_unit, format!("MESSAGE_ID={START_REFUSED}")]);
    words
}

/// Returns how the last run of a unit has ended, from the output of a [`journal_query`].
pub(crate) fn last_exit_in(output: &[u8]) -> Option<Cause> {
    let output = String::from_utf8_lossy(output);
    let messages: Vec<Value> =
        output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    explain(&messages)
}

/// Records in the journal that the exit status of a unit's current run is that of an earlier one.
pub(crate) fn record_refusal(scope: Scope, unit: &str, invocation: &str) -> io::Result<()> {
    let prefix = field_prefix(scope);
    // journald limits the rate of warnings separately from that of the service's output.
    let message = format!(
        "MESSAGE={unit} is not started, and fails with the last exit status of its service\n\
         MESSAGE_ID={START_REFUSED}\nPRIORITY=4\nSYSLOG_IDENTIFIER=woodward\n\
         {prefix}UNIT={unit}\n{prefix}INVOCATION_ID={invocation}\n"
    );

    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.send_to(message.as_bytes(), JOURNAL)?;
    Ok(())
}

/// Returns what a manager puts before the names of the fields that identify a unit and its run.
fn field_prefix(scope: Scope) -> &'static str {
    match scope {
        Scope::System => "",
        Scope::User => "USER_",
    }
}

/// Reads systemd's messages about one unit, which are newest first.
fn explain(messages: &[Value]) -> Option<Cause> {
    let is_same_run = |one: &Value, other: &Value| {
        ["INVOCATION_ID", "USER_INVOCATION_ID"].iter().all(|field| one[field] == other[field])
    };
    // The admission parks a service by failing a start of its own.
    let is_refusal = |message: &Value| {
        message["MESSAGE_ID"] == START_REFUSED
            || message["COMMAND"] == "ExecCondition"
            || message["COMMAND"] == "ExecStartPre"
                && message["EXIT_STATUS"] == *REFUSED.to_string()
    };
    let has_started = |run: &&[Value]| !run.iter().any(is_refusal);
    let run = messages.chunk_by(is_same_run).find(has_started)?;

    let result = run.iter().find_map(|message| message["UNIT_RESULT"].as_str()).unwrap_or_default();
    // The first process to fail is the cause. systemd then stops the others.
    let exit =
        run.iter().rfind(|message| message["MESSAGE_ID"] == PROCESS_EXITED).unwrap_or(&Value::Null);
    let status =
        exit["EXIT_STATUS"].as_str().and_then(|status| status.parse().ok()).unwrap_or_default();
    let code = match exit["EXIT_CODE"].as_str() {
        Some("exited") => libc::CLD_EXITED,
        Some(_) => libc::CLD_KILLED,
        None => 0,
    };

    match exit["COMMAND"].as_str() {
        Some(key @ ("ExecStartPre" | "ExecStartPost")) if result == "exit-code" => {
            Some(Cause::StartFailed { detail: format!("a command in {key}= exited with {status}") })
        }
        // systemd logs no status for an exit that it considers clean.
        None if result.is_empty() => {
            Some(Cause::Ended { detail: "it exited normally or was terminated".to_owned() })
        }
        _ => cause_of(result, code, status),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(id: &str, command: &str, code: &str, status: &str, result: &str) -> Vec<Value> {
        vec![
            json!({"INVOCATION_ID": id, "MESSAGE_ID": UNIT_FAILED, "UNIT_RESULT": result}),
            json!({"INVOCATION_ID": id, "MESSAGE_ID": PROCESS_EXITED, "COMMAND": command, "EXIT_CODE": code, "EXIT_STATUS": status}),
        ]
    }

    #[test]
    fn the_last_run_that_was_admitted_gives_the_cause() {
        let parked = run("c", "ExecCondition", "exited", "255", "exit-code");
        let crash = run("b", "ExecStart", "exited", "3", "exit-code");
        let earlier = run("a", "ExecStart", "killed", "9", "signal");

        assert_eq!(
            explain(&[&parked[..], &crash, &earlier].concat()),
            Some(Cause::Exited { code: 3 })
        );
        assert_eq!(explain(&earlier), Some(Cause::Killed { signal: 9 }));
        assert_eq!(explain(&parked), None);
        assert_eq!(explain(&run("c", "ExecStartPre", "exited", "254", "exit-code")), None);

        // A refusal with the service's status differs from a failed hook only in its record.
        let hook = run("c", "ExecStartPre", "exited", "3", "exit-code");
        let record = [json!({"INVOCATION_ID": "c", "MESSAGE_ID": START_REFUSED})];
        assert!(matches!(explain(&[&hook[..], &crash].concat()), Some(Cause::StartFailed { .. })));
        assert_eq!(
            explain(&[&hook[..], &record, &crash].concat()),
            Some(Cause::Exited { code: 3 })
        );

        let slow = run("d", "ExecStart", "killed", "9", "timeout");
        assert_eq!(explain(&slow), Some(Cause::NotReady { detail: None }));
    }
}
