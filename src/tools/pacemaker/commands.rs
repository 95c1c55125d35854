//! Translates `woodward cluster` commands into calls of Pacemaker's tools.

use std::time::Duration;

use super::tools::{self, run_tool};
use crate::os::clock;
use crate::record::format::about;
use crate::util::report::{Code, Failure};

/// The lifetime of a move constraint, after which Pacemaker drops it if this command could not.
const MOVE_LIFETIME: Duration = Duration::from_secs(300);

/// Runs the cluster command `verb`. `get` looks up its parameters by name. `move`, `drain` and
/// `start` wait up to `timeout` until Pacemaker has no actions left.
pub fn run_command(
    verb: &str,
    get: &dyn Fn(&str) -> Option<String>,
    timeout: Option<Duration>,
) -> Result<(), Failure> {
    let text = |name: &str| get(name).unwrap_or_default();
    let group = text("group");
    let node = get("node");
    let settled = || match timeout {
        Some(timeout) => wait_until_idle(timeout),
        None => Ok(()),
    };
    let attribute = |words: &[&str]| run("crm_attribute", words);
    let resource = |action: &str, more: &[&str]| {
        run("crm_resource", &[&[action, "--resource", group.as_str()][..], more].concat())
    };
    let role =
        |role| resource("--meta", &["--set-parameter", "target-role", "--parameter-value", role]);
    let on_node: Vec<&str> = node.iter().flat_map(|node| ["--node", node.as_str()]).collect();

    match verb {
        "move" => {
            // The constraint has to be cleared after the move, so even `--no-wait` waits.
            let timeout = timeout.unwrap_or(MOVE_LIFETIME);
            let lifetime = format!("PT{}S", timeout.max(MOVE_LIFETIME).as_secs());
            resource("--move", &[&["--lifetime", lifetime.as_str()][..], &on_node].concat())?;
            let moved = wait_until_idle(timeout);
            // `resource-stickiness` keeps the group where it is now. A leftover move constraint
            // would pin it there.
            moved.and(resource("--clear", &[]))
        }
        "drain" => {
            attribute(&["--node", &text("node"), "--name", "standby", "--update", "on"])?;
            settled()
        }
        "undrain" => attribute(&["--node", &text("node"), "--name", "standby", "--delete"]),
        "maintenance" => attribute(&[
            "--type",
            "crm_config",
            "--name",
            "maintenance-mode",
            "--update",
            &text("on"),
        ]),
        "forgive" => resource("--cleanup", &on_node),
        "stop" => {
            let by =
                ["SUDO_USER", "USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok());
            let by = by.unwrap_or_else(|| format!("uid {}", nix::unistd::getuid()));
            let reason = get("text").map(|text| format!(": \"{text}\"")).unwrap_or_default();
            tools::set_stop_note(&group, &format!("stopped by {by}{reason}")).map_err(failed)?;
            role("Stopped")
        }
        "start" => {
            role("Started")?;
            resource("--cleanup", &[])?;
            settled()
        }
        "confirm" => run("stonith_admin", &["--confirm", &text("node")]),
        verb => Err(failed(format!("cannot {verb}: this command is not available with Pacemaker"))
            .hint("see docs/guides/pacemaker.md for the equivalent command")),
    }
}

/// Waits until Pacemaker has no actions left.
fn wait_until_idle(timeout: Duration) -> Result<(), Failure> {
    // The tool counts in whole seconds, and takes 0 for its default of an hour.
    let began = clock::now();
    let seconds = timeout.as_secs().max(1);
    match run("crm_resource", &["--wait", &format!("--timeout={seconds}s")]) {
        // The tool's clock has a resolution of one second, so it may give up that much earlier.
        Err(_) if clock::now().since(began).as_secs() + 1 >= seconds => {
            let message = format!("timed out waiting for Pacemaker after {}", about(timeout));
            Err(Failure::new(Code::TryAgain, message)
                .hint("check its progress with `woodward cluster status`"))
        }
        result => result,
    }
}

fn run(program: &str, words: &[&str]) -> Result<(), Failure> {
    run_tool(program, words).map(drop).map_err(failed)
}

fn failed(why: String) -> Failure {
    Failure::new(Code::Failed, why)
}
