//! Reports nodes whose release of a group differs, and moves that change the release.

use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::release::Comparison;
use woodward_engine::cluster::{Fact, Group, Name, Register, View};
use woodward_host::record::analysis::condition::{Condition, ProblemKind};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::EventData;
use woodward_model::util::secrets::hide_value;
use woodward_runtime::recovery::applied::Source;

use super::{GENERAL, after, is_alive, texts};
use crate::alert::monitor::finding::{Finding, Survey, key_of};
use crate::cluster::survival::obstacle::Obstacle;
use crate::cluster::survival::{last_owner, release_obstacle};

/// The time for an operator who deploys on one node after another to reach the standby.
const NEXT_NODE: u64 = 15_000;

/// A move to a node that has another release of the group.
pub(in crate::cluster) struct ReleaseChange {
    group: Name,
    from: Name,
    to: Name,
    why: Why,
    comparison: Comparison,
    /// Whether the new node should get the release of the previous one.
    needs_update: bool,
}

impl ReleaseChange {
    pub(in crate::cluster) fn of(fact: &Fact, register: &Register) -> Option<ReleaseChange> {
        let Fact::Given { group, from: Some(from), to: Some(to), why, .. } = fact.clone() else {
            return None;
        };
        let comparison = register.compare_release(&group, &to, &from);
        // The previous node may not have published yet that its release has failed.
        let has_failed = matches!(why, Why::GaveUp(_) | Why::Late | Why::Rollback(_));
        let obstacle = release_obstacle(register, &group, &to, &from)?;
        let needs_update = !has_failed
            && matches!(obstacle, Obstacle::OtherRelease { outdated, .. } if outdated == to);

        Some(ReleaseChange { group, from, to, why, comparison, needs_update })
    }

    fn release(&self) -> &'static str {
        match self.comparison {
            Comparison::Older => "an older release",
            Comparison::Newer => "a newer release",
            _ => "a different release",
        }
    }

    pub(in crate::cluster) fn event(&self, at: u64) -> FactLine {
        let ReleaseChange { group, from, to, .. } = self;
        let text = format!("changes its release: {to} has {} than {from}", self.release());

        FactLine::new(
            at,
            0,
            group,
            0,
            EventData::ReleaseChanged { from: Some(from), to: Some(to) },
            text,
        )
    }

    /// Adds the change to the alert about a failover. Other moves get one too, unless an operator
    /// chose the node.
    pub(in crate::cluster) fn alert(
        &self,
        failover: Option<Finding>,
        sources: &[Source],
    ) -> Option<Finding> {
        if matches!(self.why, Why::Moved(_)) {
            return None;
        }

        let ReleaseChange { group, from, to, why, .. } = self;
        let mut alert = failover.unwrap_or_else(|| texts::failover(group, Some(from), to, why));
        alert.headline = Some(format!("{}, which has {}", alert.summary(), self.release()));
        if self.needs_update
            && let Some(advice) = &mut alert.advice
        {
            let source = sources.iter().find(|source| source.id == **group);
            advice.text = format!(
                "{} {}",
                texts::how_to_update(&update_command(source, false, to)),
                advice.text
            );
        }

        Some(alert)
    }
}

/// Adds the fault of a group whose nodes have different releases. Its owner announces it.
pub(super) fn survey(view: &View, group: &Group, source: Option<&Source>, survey: &mut Survey) {
    let name = &group.name;
    let key = key_of(&ProblemKind::NodeOutdated, name);
    let owner = match last_owner(&view.register, name) {
        Some(owner) if view.register.revision > 0 => owner,
        _ => {
            survey.conditions.insert(key, Condition::Unknown);
            return;
        }
    };

    let compare = |node: &Name| view.register.compare_release(name, node, owner);
    let differing: Vec<&Name> =
        group.nodes.iter().filter(|node| compare(node) != Comparison::Same).collect();
    survey
        .conditions
        .insert(key, if differing.is_empty() { Condition::Healthy } else { Condition::Unknown });

    // A node that is down can be updated only when it is back.
    let standbys: Vec<&str> =
        differing.iter().filter(|node| is_alive(view, node)).map(|node| &***node).collect();
    let obstacles: Vec<Obstacle> = differing
        .iter()
        .filter_map(|node| release_obstacle(&view.register, name, node, owner))
        .collect();
    let is_deploying = obstacles
        .iter()
        .any(|obstacle| matches!(obstacle, Obstacle::Deploying(node) if is_alive(view, node)));
    if is_deploying {
        return;
    }

    let failed = obstacles.iter().find_map(texts::failed_release);
    let mut finding =
        match (failed, differing.iter().find(|node| compare(node) == Comparison::Newer)) {
            (Some(failed), _) => after(NEXT_NODE, failed),
            // A rollout reaches the owner last, and may have to wait there.
            (None, Some(newer)) => {
                let command = update_command(source, **newer == view.me, owner);
                after(GENERAL, texts::outdated_owner(name, owner, newer, command))
            }
            (None, None) if standbys.is_empty() => return,
            (None, None) => {
                let standbys = standbys.join(",");
                let command =
                    update_command(source, compare(&view.me) == Comparison::Same, &standbys);
                after(NEXT_NODE, texts::outdated_standbys(name, &standbys, owner, command))
            }
        };

    if let Some(details) = &mut finding.cluster {
        details.is_delegated = *owner != view.me && is_alive(view, owner);
    }
    survey.faults.push(finding);
}

/// Returns the command that updates `nodes`. Only a node that `is_current` knows the right
/// variables.
fn update_command(source: Option<&Source>, is_current: bool, nodes: &str) -> String {
    let file = source.and_then(|source| source.file.file_name()?.to_str()).unwrap_or("FILE");

    let mut command = format!("woodward apply {}", quote(file));
    if is_current && let Some(source) = source {
        for (name, value) in &source.vars {
            command += &variable_option(name, value).unwrap_or_default();
        }
    }

    format!("{command} -H {nodes}")
}

/// Returns `None` for a secret, because a pasted command would replace the secret with its mask.
fn variable_option(name: &str, value: &str) -> Option<String> {
    (hide_value(name, value) == value).then(|| format!(" --var {name}={}", quote(value)))
}

fn quote(word: &str) -> String {
    shlex::try_quote(word).unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::variable_option;

    #[test]
    fn the_update_command_sets_no_secret_to_its_mask() {
        assert_eq!(variable_option("release", "2").as_deref(), Some(" --var release=2"));
        assert_eq!(variable_option("password", "hunter2"), None);
    }
}
