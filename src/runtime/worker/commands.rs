//! Builds the programs that a worker executes, and the environment variables of its hooks.

use std::sync::Arc;

use woodward_engine::Exit;
use woodward_host::os::Program;
use woodward_host::record::format;
use woodward_model::plan::{Bound, Stdin, WorkerPlan};

/// Returns a program that runs `command` with the child's environment, user, limits and sandbox.
pub(crate) fn program(path: &Arc<str>, plan: &WorkerPlan, command: Vec<String>) -> Arc<Program> {
    Arc::new(Program {
        path: path.clone(),
        command,
        environment: plan.environment.clone(),
        identity: plan.identity.clone(),
        working_directory: plan.working_directory.clone(),
        enters_directory_first: plan.has_default_directory,
        directories: plan.directories.clone(),
        directory_mode: plan.directory_mode(),
        stdin: plan.stdin,
        resources: plan.cgroup_limits(),
        sandbox: plan.sandbox.clone(),
        bound: plan.bound,
    })
}

/// Returns the program for a hook, a stop command or a probe. It runs like the child, but without
/// standard input.
pub(super) fn helper(path: &Arc<str>, plan: &WorkerPlan, command: &[String]) -> Arc<Program> {
    let mut program = program(path, plan, command.to_vec());
    let own = Arc::make_mut(&mut program);
    own.stdin = Stdin::Null;
    if own.bound == Bound::Namespace {
        // In its own PID namespace, the helper could not see the process that it must stop or
        // probe.
        own.bound = Bound::Keeper;
    }
    program
}

/// Returns the variables that tell `after_stop` hooks how the generation exited. They are systemd's
/// `SERVICE_RESULT`, `EXIT_CODE` and `EXIT_STATUS`.
pub(super) fn exit_variables(
    plan: &WorkerPlan,
    end: &super::state::Outcome,
    asked: bool,
    killed: bool,
) -> ExtraVariables {
    use super::state::Outcome;
    let (result, code, status) = match end {
        Outcome::Failed(_) => return vec![("SERVICE_RESULT", "resources".to_owned())],
        Outcome::Ended(Exit::Code(0)) => ("success", "exited", "0".to_owned()),
        Outcome::Ended(Exit::Code(code)) => ("exit-code", "exited", code.to_string()),
        Outcome::Ended(Exit::Signal(number)) => {
            let name = format::signal(*number);
            let result = if killed {
                "timeout"
            } else if asked && *number == plan.stop.signal {
                "success"
            } else {
                "signal"
            };
            (result, "killed", name.strip_prefix("SIG").unwrap_or(&name).to_owned())
        }
        Outcome::Ended(Exit::Reason(_) | Exit::Unknown) => ("exit-code", "exited", String::new()),
    };
    vec![
        ("SERVICE_RESULT", result.to_owned()),
        ("EXIT_CODE", code.to_owned()),
        ("EXIT_STATUS", status),
    ]
}

/// Variables that are added to a process's environment.
pub(super) type ExtraVariables = Vec<(&'static str, String)>;
