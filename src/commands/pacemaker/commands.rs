//! Translates `woodward cluster` commands into calls of Pacemaker's tools.

use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::format::about;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::api::requests::{ClusterCommand, ClusterVerb};

use super::tools::{self, run_tool};

/// The lifetime of a move constraint, after which Pacemaker drops it if this command could not.
const MOVE_LIFETIME: Duration = Duration::from_secs(300);

/// Runs a cluster command. `move`, `drain` and `start` wait up to `timeout` until Pacemaker has no
/// actions left.
pub(crate) fn run_command(
    command: &ClusterCommand,
    timeout: Option<Duration>,
) -> Result<(), Failure> {
    let ClusterCommand { verb, group, node, on, requester, .. } = command.clone();
    let group = group.unwrap_or_default();
    let named = node.as_deref().unwrap_or_default();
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
        ClusterVerb::Move => {
            // The constraint has to be cleared after the move, so even `--no-wait` waits.
            let timeout = timeout.unwrap_or(MOVE_LIFETIME);
            let lifetime = format!("PT{}S", timeout.max(MOVE_LIFETIME).as_secs());
            resource("--move", &[&["--lifetime", lifetime.as_str()][..], &on_node].concat())?;
            let moved = wait_until_idle(timeout);
            // `resource-stickiness` keeps the group where it is now. A leftover move constraint
            // would pin it there.
            moved.and(resource("--clear", &[]))
        }
        ClusterVerb::Drain => {
            attribute(&["--node", named, "--name", "standby", "--update", "on"])?;
            settled()
        }
        ClusterVerb::Undrain => attribute(&["--node", named, "--name", "standby", "--delete"]),
        ClusterVerb::Maintenance => attribute(&[
            "--type",
            "crm_config",
            "--name",
            "maintenance-mode",
            "--update",
            &on.to_string(),
        ]),
        ClusterVerb::Forgive => resource("--cleanup", &on_node),
        ClusterVerb::Stop => {
            let by =
                ["SUDO_USER", "USER", "LOGNAME"].iter().find_map(|name| std::env::var(name).ok());
            let by = by.unwrap_or_else(|| format!("uid {}", nix::unistd::getuid()));
            let reason = requester.text.map(|text| format!(": \"{text}\"")).unwrap_or_default();
            tools::set_stop_note(&group, &format!("stopped by {by}{reason}")).map_err(failed)?;
            role("Stopped")
        }
        ClusterVerb::Start => {
            role("Started")?;
            resource("--cleanup", &[])?;
            settled()
        }
        ClusterVerb::Confirm => run("stonith_admin", &["--confirm", named]),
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
