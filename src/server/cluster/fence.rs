//! Power fencing (STONITH) with standard fence agents: commands that read `name=value` lines and
//! switch a node off.
//!
//! * A tree's agents are tried in turn until one succeeds.
//! * Agents of the same *level* must all succeed, as for a machine with two power supplies.
//! * An agent has succeeded when `action=off` exited with 0 and `action=status`, if the agent
//!   supports it, reports that the node is off (exit code 2).
//! * A failed agent is tried again next time, so that a power controller that was only restarting
//!   needs no operator.
//! * The contents of the options file, such as passwords, never appear in arguments, the
//!   environment or the event log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use woodward_host::os::{ExitStatus, Os};
use woodward_model::plan::failover::Agent;
use woodward_model::safe_path;
use woodward_model::util::secrets;
use woodward_runtime::command::{self, Completed};

/// The exit code of `action=status` for a node that is off.
const OFF: ExitStatus = ExitStatus::Code(2);
/// The interval between two status queries while waiting for the power to go off.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Fence agents have secret options with names of their own, such as `snmp_priv_passwd`,
/// `hexadecimal_kg` or `community`. An option also counts as secret if its name contains one of
/// these strings.
const AGENT_SECRETS: [&str; 7] = ["pass", "secret", "token", "key", "auth", "community", "_kg"];

/// Powers off `node` with the first level of `agents` that succeeds. Returns the agents that must
/// switch the node on again (`reboot`). The error says why each level failed.
pub(super) async fn power_off(os: &Os, node: &str, agents: &[Agent]) -> Result<Vec<Agent>, String> {
    let mut failures = Vec::new();
    for level in levels(node, agents) {
        let mut failed = false;
        for agent in &level {
            if let Err(why) = switch_off_and_verify(os, node, agent).await {
                failures.push(format!("{}: {why}", name(agent)));
                failed = true;
                break;
            }
        }
        if !failed {
            return Ok(level.into_iter().filter(|agent| agent.reboot).cloned().collect());
        }
    }
    Err(if failures.is_empty() {
        format!("no fence agent is configured for {node}")
    } else {
        failures.join("; ")
    })
}

/// Switches `node` on again with each of `agents`.
pub(super) async fn switch_on(os: &Os, node: &str, agents: &[Agent]) -> Result<(), String> {
    for agent in agents {
        let ended = run_action(os, node, agent, "on", agent.within).await;
        match ended {
            Ok((ExitStatus::Code(0), _)) => {}
            Ok((_, why)) | Err(why) => return Err(format!("{}: {why}", name(agent))),
        }
    }
    Ok(())
}

/// Queries one agent for whether `node` has power. This switches nothing.
pub(super) async fn is_on(
    os: &Os,
    node: &str,
    agent: &Agent,
    within: Duration,
) -> Result<bool, String> {
    match run_action(os, node, agent, "status", within.min(agent.within)).await? {
        (ExitStatus::Code(0), _) => Ok(true),
        (status, _) if status == OFF => Ok(false),
        (_, text) => Err(text),
    }
}

/// Runs one action of an agent. Returns its exit status and a description of the result with
/// secrets masked.
async fn run_action(
    os: &Os,
    node: &str,
    agent: &Agent,
    action: &str,
    within: Duration,
) -> Result<(ExitStatus, String), String> {
    let options = Options::read(agent.options_file.as_deref(), node, within).await?;
    static CALLS: AtomicU64 = AtomicU64::new(0);
    // The name is unique because another agent may be fencing the same node at this moment.
    let name = format!("+fence-{node}-{}", CALLS.fetch_add(1, Ordering::Relaxed));
    let ended =
        command::run(os, &name, &agent.command, options.to_input(action).as_bytes(), within).await;
    let ended = ended.map_err(|why| options.mask_secrets(&format!("action={action}: {why}")))?;
    Ok((ended.status, options.mask_secrets(&format!("action={action}: {}", ended.describe()))))
}

/// Returns the agents that can fence `node`, grouped in the order in which they are tried: the
/// numbered levels first, then each agent without a level on its own.
pub(super) fn levels<'a>(node: &str, agents: &'a [Agent]) -> Vec<Vec<&'a Agent>> {
    let mut levels: BTreeMap<(Option<u8>, usize), Vec<&Agent>> = BTreeMap::new();
    for (at, agent) in agents.iter().enumerate().filter(|(_, agent)| agent.fences(node)) {
        let place = match agent.level {
            Some(level) => (Some(level), 0),
            None => (None, at),
        };
        levels.entry(place).or_default().push(agent);
    }
    let (alone, together): (Vec<_>, Vec<_>) =
        levels.into_iter().partition(|((level, _), _)| level.is_none());
    together.into_iter().chain(alone).map(|(_, agents)| agents).collect()
}

/// Returns the file name of the agent's command.
pub(super) fn name(agent: &Agent) -> &str {
    let name = agent.command.first().map_or("", String::as_str);
    name.rsplit('/').next().unwrap_or(name)
}

/// Switches `node` off with one agent, and polls its status until the power is off.
async fn switch_off_and_verify(os: &Os, node: &str, agent: &Agent) -> Result<(), String> {
    let until = Instant::now() + agent.within;
    let options = Options::read(agent.options_file.as_deref(), node, agent.within).await?;
    let asked = async |action: &str| {
        let left = until.saturating_duration_since(Instant::now());
        let name = format!("+fence-{node}");
        let asked =
            command::run(os, &name, &agent.command, options.to_input(action).as_bytes(), left)
                .await;
        asked.map_err(|why| options.mask_secrets(&format!("action={action}: {why}")))
    };
    let describe = |action: &str, ended: &Completed| {
        options.mask_secrets(&format!("action={action}: {}", ended.describe()))
    };

    let off = asked("off").await?;
    if off.status != ExitStatus::Code(0) {
        return Err(describe("off", &off));
    }

    let on = "the agent reported that it switched the node off, but the power is still on";
    let mut was_on = false;
    loop {
        match asked("status").await {
            Ok(ended) if ended.status == OFF => return Ok(()),
            // The power is still on: either the agent does not wait for the switch, or it switches
            // another machine.
            Ok(ended) if ended.status == ExitStatus::Code(0) => {
                if Instant::now() + RETRY_DELAY >= until {
                    return Err(on.to_owned());
                }
                was_on = true;
                sleep(RETRY_DELAY).await;
            }
            // The agent cannot report the status, so the success of `off` has to be trusted.
            Ok(_) => return Ok(()),
            // No time was left for another status query.
            Err(_) if was_on => return Err(on.to_owned()),
            Err(why) => {
                return Err(format!(
                    "action=off succeeded, but the status check that followed failed: {why}"
                ));
            }
        }
    }
}

/// The options that an agent receives for one node.
#[derive(Debug, PartialEq, Eq)]
struct Options(Vec<(String, String)>);

impl Options {
    /// Reads the options file on a separate thread, so that a hung disk cannot block this node's
    /// heartbeats.
    ///
    /// It does not use tokio's blocking pool, which other work needs too and which panics if no
    /// thread can be created. Here that is an error, and fencing is retried.
    async fn read(file: Option<&Path>, node: &str, within: Duration) -> Result<Options, String> {
        let Some(file) = file else { return Ok(Options::parse("", node)) };
        let cannot = |why: String| format!("cannot read its options in {}: {why}", file.display());
        let path = file.to_owned();
        let read =
            |path: &Path| String::from_utf8(safe_path::read(path)?).map_err(std::io::Error::other);
        let (sender, receiver) = oneshot::channel();
        let reads = std::thread::Builder::new().spawn(move || drop(sender.send(read(&path))));
        reads.map_err(|error| cannot(error.to_string()))?;
        let read = timeout(within, receiver).await.map_err(|_| cannot("timed out".to_owned()))?;
        let text = read.map_err(|error| cannot(error.to_string()))?;
        Ok(Options::parse(&text.map_err(|error| cannot(error.to_string()))?, node))
    }

    /// Parses `name=value` lines, skipping comments and anything else. The file cannot set the
    /// action.
    fn parse(text: &str, node: &str) -> Options {
        let mut options: Vec<(String, String)> = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.trim().to_owned(), value.trim().replace("{node}", node)))
            .filter(|(name, _)| !name.is_empty() && name != "action" && name != "option")
            .collect();
        // The file may give the name that the power controller uses for the node.
        if !options.iter().any(|(name, _)| name == "plug" || name == "port") {
            options.push(("plug".to_owned(), node.to_owned()));
        }
        // `fence_kdump` needs `nodename`. Other agents accept it because Pacemaker passes it too.
        if !options.iter().any(|(name, _)| name == "nodename") {
            options.push(("nodename".to_owned(), node.to_owned()));
        }
        Options(options)
    }

    /// Returns the agent's standard input for `action`.
    fn to_input(&self, action: &str) -> String {
        let mut text = format!("action={action}\n");
        for (name, value) in &self.0 {
            text += &format!("{name}={value}\n");
        }
        text
    }

    /// Masks the secret option values in an agent's output.
    fn mask_secrets(&self, text: &str) -> String {
        let is_secret = |name: &str| {
            secrets::names_a_secret(name)
                || AGENT_SECRETS.iter().any(|part| name.to_lowercase().contains(part))
        };
        let known =
            self.0.iter().filter(|(name, _)| is_secret(name)).map(|(_, value)| value.clone());
        secrets::hide(&known.collect::<Vec<_>>(), text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_name_the_node_and_never_the_action() {
        let text = "# of the rack\nip = 10.0.0.9\npasswd=s3cret\nplug={node}-ipmi\naction=reboot\nnonsense\n=x\n";
        let options = Options::parse(text, "h2");
        assert_eq!(
            options.to_input("off"),
            "action=off\nip=10.0.0.9\npasswd=s3cret\nplug=h2-ipmi\nnodename=h2\n"
        );
        assert_eq!(
            Options::parse("", "h2").to_input("status"),
            "action=status\nplug=h2\nnodename=h2\n"
        );
        assert_eq!(
            Options::parse("nodename={node}.site", "h2").to_input("off"),
            "action=off\nnodename=h2.site\nplug=h2\n"
        );
        assert_eq!(
            options.mask_secrets("login failed with s3cret at 10.0.0.9"),
            "login failed with (not shown) at 10.0.0.9"
        );
    }
}
