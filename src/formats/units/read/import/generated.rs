//! Reconstructs the original tree from units that woodward generated.
//!
//! * `[X-Woodward] Path=` gives each unit's position in the tree. Of the units with the same path,
//!   the one with the shortest name is the child and the others are its helpers.
//! * An anchor is recognized by `RuntimeDirectory=woodward-units/...`.
//! * The *meter* helper holds the intensity and period, *delay* the backoff, and *retry* the retry
//!   time.
//! * Among siblings, `PartOf=` gives the strategy and `After=` the order.
//! * The `After=` line that names the supervisor has the siblings in `after`, for which the
//!   admission command waits. A sibling that only another line names is in `optional_after`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_model::plan::ChildPath;
use woodward_model::tree::syntax::write::{Node, string, table};
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_model::util::values::durations::show;

use super::super::graph::UnitGraph;
use super::group;
use super::worker::ServiceImporter;
use super::{Found, Imported};
use crate::units::native::followers::RESTART_WITH;
use crate::units::native::{UP, optional};
use crate::units::readiness::{DEVICE, EXTERNAL};

/// Returns a unit's path in its tree, or `None` if woodward did not generate it.
pub(crate) fn path(graph: &UnitGraph, at: usize) -> Option<String> {
    graph.units[at].loaded.last("X-Woodward", "Path").map(|a| a.value.clone())
}

/// Returns whether the unit represents a supervisor.
pub(crate) fn is_anchor(graph: &UnitGraph, at: usize) -> bool {
    graph.units[at].loaded.text("Service", "RuntimeDirectory", "").starts_with("woodward-units/")
}

/// Reconstructs the tree from these units, all of which woodward generated. Also returns the units
/// that became workers.
pub(crate) fn import(
    graph: &UnitGraph,
    manager: &super::Manager,
    members: &[usize],
    imported: &mut Imported,
) -> Option<(Node, Vec<usize>)> {
    let mut by_path: BTreeMap<String, usize> = BTreeMap::new();
    for at in members {
        let Some(path) = path(graph, *at) else { continue };
        let shorter = |other: &usize| graph.name(*at).len() < graph.name(*other).len();
        if by_path.get(&path).is_none_or(shorter) {
            by_path.insert(path, *at);
        }
    }
    let (anchors, workers): (BTreeMap<String, usize>, BTreeMap<String, usize>) =
        by_path.into_iter().partition(|(_, at)| is_anchor(graph, *at));
    let workers: Vec<(String, usize)> = workers.into_iter().collect();
    let root = anchors.keys().find(|path| !path.contains('/'))?.clone();
    // A generated unit relies on none of the manager's defaults.
    let manager = super::Manager { read_file: manager.read_file, ..super::Manager::default() };
    let tree = Tree { graph, manager, members, anchors, workers };
    let mut node = tree.node(&root, imported);
    node.comments.push(
        "Converted by `woodward units import` from units that woodward generated.".to_owned(),
    );
    node.set("defaults.pass_environment", "false");
    Some((node, tree.workers.iter().map(|(_, at)| *at).collect()))
}

struct Tree<'s> {
    graph: &'s UnitGraph,
    manager: super::Manager,
    members: &'s [usize],
    anchors: BTreeMap<String, usize>,
    workers: Vec<(String, usize)>,
}

impl Tree<'_> {
    fn node(&self, path: &str, imported: &mut Imported) -> Node {
        let graph = self.graph;
        let at = self.anchors[path];
        let id = ChildPath::new(path).id();
        let mut node = Node { id: id.to_owned(), ..Node::default() };

        let children = self.children(path, at);
        let members: Vec<usize> = children.iter().map(|(_, at)| *at).collect();

        let description = graph.units[at].loaded.text("Unit", "Description", "");
        if description != path && !description.is_empty() {
            node.set("description", string(&description));
        }

        let after = group::after(graph, &members);
        // A job takes no part in the order or the strategy.
        let services: Vec<usize> =
            members.iter().copied().filter(|at| !super::timer::is_job(graph, *at)).collect();
        let has_needs = |at: &usize| {
            !services.contains(at) && services.iter().any(|to| self.job_needs(*at, *to))
        };
        let follows = |at: &usize| !graph.units[*at].loaded.units(RESTART_WITH).is_empty();
        let optional: BTreeMap<usize, BTreeSet<usize>> = members
            .iter()
            .map(|child| (*child, self.optional_elders(*child, at, &members)))
            .collect_map();
        let has_listed_order = is_listed(&services, &after)
            && !members.iter().any(|at| has_needs(at) || follows(at) || !optional[at].is_empty());

        let strategy = self.strategy(&services);
        node.set("strategy", string(strategy));
        node.set("order", if has_listed_order { "\"listed\"" } else { "\"dependencies\"" });
        if let Some((intensity, period)) = self.intensity_and_period(at) {
            node.set("intensity", intensity.to_string());
            node.set("period", string(&show(Duration::from_secs(period))));
        }
        self.set_restart_keys(path, at, &mut node);

        let names: Vec<String> = members.iter().map(|at| graph.name(*at).to_owned()).collect();
        imported.found.push(Found {
            units: names,
            strategy: strategy.to_owned(),
            exact: true,
            text: format!("supervisor {path}"),
        });

        let mut shutdown = None;
        for (child, child_at) in &children {
            let mut below = if self.anchors.contains_key(child) {
                self.node(child, imported)
            } else {
                self.worker(child, *child_at, imported)
            };
            if !has_listed_order {
                for (path, other) in &children {
                    let id = ChildPath::new(path).id().to_owned();
                    if optional[child_at].contains(other) {
                        below.optional_after.push(id);
                    } else if after[child_at].contains(other) {
                        below.after.push(id);
                    }
                }
            }

            let followed = graph.units[*child_at].loaded.units(RESTART_WITH);
            let is_followed = |at: usize| followed.iter().any(|(name, ..)| name == graph.name(at));
            let followed = children.iter().filter(|(_, other)| is_followed(*other));
            let ids: Vec<String> =
                followed.map(|(path, _)| string(ChildPath::new(path).id())).collect();
            if !ids.is_empty() {
                below.set("restart_with", format!("[{}]", ids.join(", ")));
            }

            if let Some(all) = self.exit_stops_supervisor(*child_at, at) {
                below.set("significant", "true");
                shutdown = Some(if all { "\"all_significant\"" } else { "\"any_significant\"" });
            } else if self.exit_stops_supervisor(*child_at, self.root()).is_some() {
                below.set("essential", "true");
            }
            node.children.push(below);
        }

        if let Some(shutdown) = shutdown {
            node.set("auto_shutdown", shutdown);
        }
        if members.iter().any(|at| self.first_start_fails_supervisor(*at)) {
            node.set("initial_start", "\"fail\"");
        }
        node
    }

    /// Returns the path and the unit of each child of a supervisor, in start order.
    fn children(&self, path: &str, at: usize) -> Vec<(String, usize)> {
        let parent = |child: &str| child.rsplit_once('/').map(|(parent, _)| parent.to_owned());
        let mut children: Vec<(String, usize)> = self
            .anchors
            .iter()
            .map(|(path, at)| (path.clone(), *at))
            .chain(self.workers.iter().cloned())
            .filter(|(child, _)| parent(child).as_deref() == Some(path))
            .collect();
        // Use the order of the anchor's `Wants=`. Other children, such as socket-activated ones, go
        // last.
        let wanted: Vec<usize> =
            self.graph.edges_from(at, &["Wants"]).filter_map(|edge| edge.to).collect();
        children.stable_sort_by_key(|(path, at)| {
            (wanted.iter().position(|w| w == at).unwrap_or(usize::MAX), path.clone())
        });
        children
    }

    /// Returns the siblings that a child is ordered after without needing them.
    fn optional_elders(
        &self,
        child: usize,
        supervisor: usize,
        siblings: &[usize],
    ) -> BTreeSet<usize> {
        let unit = &self.graph.units[child].loaded;
        let after = unit.units("After");
        let Some((_, main_line, _)) =
            after.iter().find(|(name, ..)| name == self.graph.name(supervisor))
        else {
            return BTreeSet::new();
        };

        let left_out = unit.units(optional::LEFT_OUT);
        let mut names: BTreeSet<&str> =
            after.iter().chain(&left_out).map(|(name, ..)| &**name).collect();
        for (name, line, _) in &after {
            if std::ptr::eq(*line, *main_line) {
                names.remove(&**name);
            }
        }
        siblings.iter().copied().filter(|at| names.contains(self.graph.name(*at))).collect()
    }

    /// Sets the keys that control how the supervisor itself is restarted.
    fn set_restart_keys(&self, path: &str, at: usize, node: &mut Node) {
        let service = self.graph.units[at].service.as_ref();
        let is_child = path.contains('/');
        let parks =
            self.graph.units[at].loaded.last("Service", "RestartPreventExitStatus").is_some();
        if is_child && parks {
            node.set("exhausted", "\"park\"");
        }
        if let Some(after) = self.retry_after(at) {
            node.set("retry_after", after);
        }
        if is_child {
            node.set("backoff", self.backoff(at).unwrap_or_else(|| "false".to_owned()));
        }
        match service.map(|service| &*service.restart) {
            Some("on-failure") if is_child => node.set("restart", "\"transient\""),
            Some("no") if is_child => node.set("restart", "\"temporary\""),
            _ => {}
        }
    }

    fn worker(&self, path: &str, at: usize, imported: &mut Imported) -> Node {
        let reader = ServiceImporter::new(self.graph, &self.manager, at, self.members, true, false);
        imported.has_copied_values |= reader.has_copied_values;
        let mut node = Node { id: ChildPath::new(path).id().to_owned(), ..Node::default() };
        node.comments = reader.ledger.left.iter().map(super::Left::comment).collect();
        node.comments.extend(reader.ledger.comments.iter().map(|text| format!("note: {text}")));
        node.lines = reader.lines;
        node.set("backoff", self.backoff(at).unwrap_or_else(|| "false".to_owned()));
        let service = self.graph.units[at].service.as_ref();
        let is_oneshot = service.is_some_and(|it| it.kind == "oneshot" && it.restart != "no");
        // This limit stands for a one-shot whose failed run is not repeated, which is the default.
        let runs_once = is_oneshot && self.intensity_and_period(at) == Some((0, 1));
        if runs_once {
            node.lines.retain(|(key, _)| key != "restart" && key != "backoff");
        } else if let Some(limit) = self.limit(at) {
            node.set("limit", limit);
        }
        let argv = self.argv(at);
        if let [_, ready, option, ..] = &argv[..]
            && ready == "ready"
            && (option == EXTERNAL || option.starts_with(DEVICE))
        {
            node.lines.retain(|(key, _)| applies_to_external_child(key));
            if let Some(device) = option.strip_prefix(DEVICE) {
                node.set("ready.device", string(&device.replace("%%", "%")));
            }
            node.set("kind", "\"external\"");
        }
        imported.add(self.graph.name(at), reader.ledger);
        node
    }

    /// Returns whether a job runs only while another unit is up. Units from earlier versions use
    /// `Requisite=` for that.
    fn job_needs(&self, job: usize, other: usize) -> bool {
        let conditions = self.graph.units[job].loaded.commands("Service", "ExecCondition");
        conditions.iter().any(|(_, command)| {
            command.argv.last().is_some_and(|word| word.text == self.graph.name(other))
        }) || self.graph.edges_from(job, &["Requisite"]).any(|edge| edge.to == Some(other))
    }

    /// Finds a unit's helper of the given kind, such as `meter` or `retry`.
    fn helper(&self, at: usize, what: &str) -> Option<usize> {
        let stem = self.graph.name(at).strip_suffix(".service")?.trim_end_matches('@');
        self.graph.find(&format!("{stem}-{what}.service"))
    }

    fn argv(&self, at: usize) -> Vec<String> {
        let commands = self.graph.units[at].loaded.commands("Service", "ExecStart");
        commands.into_iter().flat_map(|(_, command)| command.argv).map(|word| word.text).collect()
    }

    /// Returns the intensity and the period in seconds, from the meter's command.
    fn intensity_and_period(&self, at: usize) -> Option<(u32, u64)> {
        let argv = self.argv(self.helper(at, "meter")?);
        let state = argv.iter().position(|word| word.starts_with("%t/woodward-units/"))?;
        Some((argv.get(state + 1)?.parse().ok()?, argv.get(state + 2)?.parse().ok()?))
    }

    /// Returns the `retry_after` value, after which a parked child is started again.
    fn retry_after(&self, at: usize) -> Option<String> {
        let seconds: f64 = self.argv(self.helper(at, "retry")?).get(1)?.parse().ok()?;
        Some(string(&show(Duration::from_secs_f64(seconds))))
    }

    /// Returns the `limit` table of a worker that has its own restart limit.
    fn limit(&self, at: usize) -> Option<String> {
        let (intensity, period) = self.intensity_and_period(at)?;
        let mut pairs = vec![
            ("intensity", intensity.to_string()),
            ("period", string(&show(Duration::from_secs(period)))),
        ];
        let meter = self.helper(at, "meter")?;
        if self
            .graph
            .edges_from(meter, &["OnFailure"])
            .any(|edge| edge.name.ends_with("-abort.service"))
        {
            pairs.push(("exhausted", "\"escalate\"".to_owned()));
        }
        if let Some(after) = self.retry_after(at) {
            pairs.push(("retry_after", after));
        }
        Some(table(pairs))
    }

    /// Returns a child's `backoff` table, from the arguments that follow its name in a delay
    /// helper.
    fn backoff(&self, at: usize) -> Option<String> {
        let name = self.graph.name(at);
        let delays = (0..self.graph.units.len())
            .filter(|at| self.graph.name(*at).ends_with("-delay.service"));
        // The helper is named after its child, except in units from earlier versions.
        let delays = self.helper(at, "delay").into_iter().chain(delays);
        let argv = delays
            .map(|delay| self.argv(delay))
            .find(|argv| argv.iter().any(|word| word == name))?;
        let from = argv.iter().position(|word| word == name)?;
        let number = |n: usize| argv.get(from + n).and_then(|word| word.parse::<u64>().ok());
        let time = |n: usize| number(n).map(|ms| string(&show(Duration::from_millis(ms))));
        Some(table([
            ("immediate", number(1)?.to_string()),
            ("first", time(2)?),
            ("factor", format!("{:.2}", number(3)? as f64 / 100.0)),
            ("max", time(4)?),
            ("jitter", string(&format!("{}%", number(6)?))),
            ("reset_after", time(5)?),
        ]))
    }

    fn root(&self) -> usize {
        self.anchors.values().next().copied().unwrap_or_default()
    }

    /// Returns `Some` if the unit's exit stops this supervisor. The value is `true` if the other
    /// significant children must also have exited.
    fn exit_stops_supervisor(&self, at: usize, supervisor: usize) -> Option<bool> {
        let abort = format!("start {}", self.graph.name(self.helper(supervisor, "abort")?));
        let mut scripts = self.graph.units[at].loaded.all("Service", "ExecStopPost");
        scripts.find(|a| a.value.contains(&abort)).map(|a| a.value.contains("for s in "))
    }

    /// Returns whether a failed first start of this unit also fails its supervisor.
    fn first_start_fails_supervisor(&self, at: usize) -> bool {
        let commands = self.graph.units[at].loaded.commands("Service", "ExecStartPost");
        commands.iter().any(|(_, command)| command.argv.iter().any(|word| word.text == UP))
    }

    fn strategy(&self, members: &[usize]) -> &'static str {
        let graph = self.graph;
        let temporary =
            |at: usize| graph.units[at].service.as_ref().is_some_and(|s| s.restart == "no");
        let part = |at: usize| -> BTreeSet<usize> {
            graph
                .edges_from(at, &["PartOf", "StopPropagatedFrom"])
                .filter_map(|e| e.to)
                .filter(|to| members.contains(to))
                .collect()
        };
        let restartable: BTreeSet<usize> =
            members.iter().copied().filter(|at| !temporary(*at)).collect();
        let parts: Vec<(usize, BTreeSet<usize>)> =
            members.iter().map(|at| (*at, part(*at))).collect();
        if parts.iter().all(|(_, part)| part.is_empty()) {
            return "one_for_one";
        }
        let others = |at: usize| {
            restartable.iter().copied().filter(|other| *other != at).collect::<BTreeSet<_>>()
        };
        if parts.iter().all(|(at, part)| *part == others(*at)) {
            "one_for_all"
        } else {
            "rest_for_one"
        }
    }
}

/// Returns whether an imported key describes the external child, and not the placeholder process of
/// its unit.
fn applies_to_external_child(key: &str) -> bool {
    let table = key.split('.').next().unwrap_or(key);
    [
        "description",
        "ready",
        "health",
        "user",
        "group",
        "supplementary_groups",
        "working_directory",
        "environment",
    ]
    .contains(&table)
        && !["ready.within", "ready.notify", "health.shutdown"].contains(&key)
}

/// Returns whether each child starts after all earlier ones, as with `order = "listed"`.
fn is_listed(members: &[usize], after: &BTreeMap<usize, BTreeSet<usize>>) -> bool {
    members
        .iter()
        .enumerate()
        .all(|(n, late)| members[..n].iter().all(|early| after[late].contains(early)))
}
