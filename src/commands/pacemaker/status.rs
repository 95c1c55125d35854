//! Converts the output of `crm_mon` and `crm_simulate` into the same cluster status that an
//! etcd-based cluster provides.
//!
//! A *group* is a resource of the agent `ocf:woodward:tree`, together with the resource group that
//! contains it. The group is up when all those resources are started.

use std::collections::{BTreeMap, HashMap};

use roxmltree::{Document, Node as Element};
use woodward_host::os::clock;
use woodward_model::util::sort::CollectMap;
use woodward_server::control::cluster::condition::is_stopped;
use woodward_server::control::cluster::status::{
    Candidate, ClusterStatus, Foretold, Node, Part, Seen, Term, Word,
};

use super::AGENT;
use super::tools::{self, run_tool};

/// Returns the status of this host's Pacemaker cluster, or `None` if Pacemaker is missing or does
/// not respond.
pub(crate) fn query() -> Option<ClusterStatus> {
    let text = run_tool("crm_mon", &["--output-as=xml", "--show-node-attributes"]).ok()?;
    let here = run_tool("crm_node", &["--name"]).unwrap_or_default();
    let mut status =
        parse_status(&text, here.trim(), clock::wall(), &|tree| tools::token(tree).unwrap_or(0))?;
    if let Ok(constraints) = run_tool("cibadmin", &["--query", "--scope", "constraints"]) {
        add_bans(&mut status.groups, &constraints);
    }
    for part in status.groups.iter_mut().filter(|part| is_stopped(part)) {
        if let Some(note) = tools::stop_note(&part.group, part.epoch) {
            part.why = note;
        }
    }
    Some(status)
}

/// Returns a node that Pacemaker has lost and not fenced yet.
pub(crate) fn unfenced_node(nodes: &[Node]) -> Option<&str> {
    nodes.iter().find(|node| node.state == Seen::Silent).map(|node| node.name.as_str())
}

/// Returns what to do about a node that Pacemaker has lost. Without quorum, the reporting node may
/// be the one that is cut off, and the other may be healthy.
pub(crate) fn advice_on_lost_node(lost: &str, has_quorum: bool) -> String {
    if has_quorum {
        format!(
            "wait for its fencing, or power off {lost} and run `woodward cluster confirm {lost}`"
        )
    } else {
        format!("this node has no quorum, so run crm_mon -1 on {lost} to see whether it is down")
    }
}

/// Notes on each candidate without a known obstacle whether Pacemaker's scheduler rules it out, as
/// for failures, colocations and rules on node attributes. That takes a run of the scheduler, so
/// [`query`] leaves it out.
pub(crate) fn add_scores(groups: &mut [Part]) {
    let Ok(text) = run_tool("crm_simulate", &["--live-check", "--show-scores", "--output-as=xml"])
    else {
        return;
    };
    let Ok(document) = Document::parse(&text) else { return };

    // The last score of a resource is the one by which it is placed.
    let weights = document.descendants().filter(|element| element.has_tag_name("node_weight"));
    let mut scores = HashMap::new();
    for weight in weights {
        scores
            .insert((weight.attribute("id"), weight.attribute("node")), weight.attribute("score"));
    }

    for tree in trees(document.root_element()) {
        let parts = groups.iter_mut().filter(|part| part.group == tree.group);
        for candidate in
            parts.flat_map(|part| &mut part.candidates).filter(|one| one.why_not.is_empty())
        {
            let key = (Some(tree.first_member.as_str()), Some(candidate.node.as_str()));
            if let Some(Some(score)) = scores.get(&key)
                && score.starts_with('-')
            {
                candidate.why_not.push(format!("Pacemaker gives this node the score {score}"));
            }
        }
    }
}

/// Notes on each candidate the location constraints that bar the group from it.
fn add_bans(groups: &mut [Part], constraints: &str) {
    let Ok(document) = Document::parse(constraints) else { return };
    for location in document.descendants().filter(|element| element.has_tag_name("rsc_location")) {
        let id = location.attribute("id").unwrap_or_default();
        let group = location.attribute("rsc");
        let parts = groups.iter_mut().filter(|part| Some(part.group.as_str()) == group);
        for candidate in parts.flat_map(|part| &mut part.candidates) {
            if bars(location, &candidate.node) {
                candidate
                    .why_not
                    .push(format!("the location constraint {id} bans the group from this node"));
            }
        }
    }
}

/// Returns whether a location constraint bars `node`. A rule counts only as far as it compares node
/// names.
fn bars(location: Element<'_, '_>, node: &str) -> bool {
    let is_ban = |element: &Element<'_, '_>| element.attribute("score") == Some("-INFINITY");
    let is_met = |test: Element<'_, '_>| {
        let is_node = test.attribute("value") == Some(node);
        test.attribute("attribute") == Some("#uname")
            && test.attribute("operation") == Some(if is_node { "eq" } else { "ne" })
    };
    let applies = |rule: Element<'_, '_>| {
        let mut tests = rule.children().filter(Element::is_element);
        if rule.attribute("boolean-op") == Some("or") {
            tests.any(is_met)
        } else {
            tests.all(is_met)
        }
    };
    (is_ban(&location) && location.attribute("node") == Some(node))
        || location.children().filter(is_ban).any(applies)
}

/// Parses the output of `crm_mon`. `tokens` returns the fencing token of a tree.
pub(crate) fn parse_status(
    text: &str,
    here: &str,
    now: u64,
    tokens: &dyn Fn(&str) -> u64,
) -> Option<ClusterStatus> {
    let document = Document::parse(text).ok()?;
    let root = document.root_element();
    let find = |name: &str| root.descendants().find(|element| element.has_tag_name(name));
    let someone = || Word { by: "an operator".to_owned(), text: None };
    let maintenance =
        find("cluster_options").filter(|options| is_true(*options, "maintenance-mode"));

    let trees = trees(root);
    let mut nodes: Vec<Node> = find("nodes")?
        .children()
        .filter(Element::is_element)
        .map(|node| parse_node(node))
        .collect();
    for node in &mut nodes {
        let on = |tree: &&TreeResource| tree.node.as_deref() == Some(&node.name);
        node.groups = trees.iter().filter(on).map(|tree| tree.group.clone()).collect();
        node.trees = trees.iter().map(|tree| tree.group.clone()).collect();
    }

    let words = attributes(root);
    let groups =
        trees.iter().map(|tree| parse_group(tree, root, &nodes, &words, now, tokens)).collect();
    Some(ClusterStatus {
        engine: Some("pacemaker".to_owned()),
        cluster: "of Pacemaker".to_owned(),
        node: here.to_owned(),
        at: now,
        term: has_quorum(root).then_some(Term { number: 0, left: 0 }),
        maintenance: maintenance.map(|_| someone()),
        nodes,
        groups,
        ..ClusterStatus::default()
    })
}

/// Predicts what would happen to the groups of the `dead` nodes, using Pacemaker's own scheduler.
pub(crate) fn preview(status: &ClusterStatus, dead: &[String]) -> Result<Vec<Foretold>, String> {
    let mut words = vec!["--live-check", "--simulate", "--output-as=xml"];
    for node in dead {
        words.extend(["--node-fail", node.as_str()]);
    }
    let text = run_tool("crm_simulate", &words)?;
    parse_preview(&text, status, dead)
        .ok_or_else(|| "cannot parse the output of crm_simulate".to_owned())
}

/// Parses the output of `crm_simulate` into a prediction for each group of the `dead` nodes.
pub(crate) fn parse_preview(
    text: &str,
    status: &ClusterStatus,
    dead: &[String],
) -> Option<Vec<Foretold>> {
    let document = Document::parse(text).ok()?;
    let after =
        document.descendants().find(|element| element.has_tag_name("revised_cluster_status"))?;
    let after = trees(after);
    let concerned = status
        .groups
        .iter()
        .filter(|part| part.node.as_ref().is_some_and(|node| dead.contains(node)));
    let mut order: BTreeMap<String, usize> = BTreeMap::new();
    let descriptions = concerned.map(|part| {
        let to =
            after.iter().find(|tree| tree.group == part.group).and_then(|tree| tree.node.clone());
        let place = to.as_ref().map_or(0, |to| {
            let place = order.entry(to.clone()).or_default();
            *place += 1;
            *place
        });
        Foretold {
            group: part.group.clone(),
            from: part.node.clone().unwrap_or_default(),
            why: to.is_none().then(|| "Pacemaker finds no node that can run the group".to_owned()),
            to,
            order: place,
            predicted: None,
            start_took: part.start_took,
        }
    });
    Some(descriptions.collect())
}

/// A woodward tree among Pacemaker's resources.
struct TreeResource {
    group: String,
    resource: String,
    /// The resource that the rest of the group follows to a node.
    first_member: String,
    node: Option<String>,
    phase: Option<&'static str>,
    /// Its `target-role` is `Stopped`.
    is_disabled: bool,
}

fn trees(root: Element<'_, '_>) -> Vec<TreeResource> {
    let all = root.descendants().filter(|element| element.has_tag_name("resource"));
    // Pacemaker 2.0, and 2.1 as RHEL 8 and SLES 15 build it, write two colons after the class.
    let is_tree = |agent: &str| agent.replacen("::", ":", 1) == AGENT;
    let all = all.filter(|resource| resource.attribute("resource_agent").is_some_and(is_tree));

    all.map(|resource| {
        let above = resource.parent().filter(|above| above.has_tag_name("group"));
        let members: Vec<Element<'_, '_>> = above
            .unwrap_or(resource)
            .descendants()
            .filter(|element| element.has_tag_name("resource"))
            .collect();
        let role = |element: &Element<'_, '_>| {
            element.attribute("pending").or(element.attribute("role")).unwrap_or("").to_owned()
        };
        let roles: Vec<String> = members.iter().map(role).collect();

        let node = members.iter().find_map(|member| {
            member
                .children()
                .find(|element| element.has_tag_name("node"))?
                .attribute("name")
                .map(str::to_owned)
        });
        let phase = if node.is_none() {
            None
        } else if roles.iter().all(|role| role == "Started" || role == "Monitoring") {
            Some("active")
        } else if roles.iter().any(|role| role == "Stopping") {
            Some("stopping")
        } else {
            Some("starting")
        };

        let is_disabled = resource
            .attribute("target_role")
            .is_some_and(|role| role.eq_ignore_ascii_case("stopped"));
        let name =
            |element: Element<'_, '_>| element.attribute("id").unwrap_or_default().to_owned();
        TreeResource {
            group: name(above.unwrap_or(resource)),
            resource: name(resource),
            first_member: name(members.first().copied().unwrap_or(resource)),
            node,
            phase,
            is_disabled,
        }
    })
    .collect()
}

fn parse_node(node: Element<'_, '_>) -> Node {
    let state = if is_true(node, "unclean") {
        Seen::Silent
    } else if is_true(node, "online") {
        Seen::Alive
    } else {
        Seen::Absent
    };
    let drained =
        is_true(node, "standby").then(|| Word { by: "an operator".to_owned(), text: None });
    Node {
        name: node.attribute("name").unwrap_or_default().to_owned(),
        state,
        silent: None,
        drained,
        term: None,
        joined: None,
        fenced_by: None,
        power: None,
        timing: None,
        groups: Vec::new(),
        trees: Vec::new(),
    }
}

/// Returns the node attributes, keyed by node and attribute name.
fn attributes(root: Element<'_, '_>) -> BTreeMap<(String, String), String> {
    let all = root.descendants().filter(|element| element.has_tag_name("node_attributes"));
    let nodes = all.flat_map(|all| all.children()).filter(|element| element.has_tag_name("node"));
    let of = |node: Element<'_, '_>| {
        let name = node.attribute("name").unwrap_or_default().to_owned();
        let pairs = node.children().filter(|element| element.has_tag_name("attribute"));
        let pair = move |pair: Element<'_, '_>| {
            let text = |key| pair.attribute(key).unwrap_or_default().to_owned();
            ((name.clone(), text("name")), text("value"))
        };
        pairs.map(pair).collect::<Vec<_>>()
    };
    nodes.flat_map(of).collect_map()
}

fn parse_group(
    tree: &TreeResource,
    root: Element<'_, '_>,
    nodes: &[Node],
    words: &BTreeMap<(String, String), String>,
    now: u64,
    tokens: &dyn Fn(&str) -> u64,
) -> Part {
    let key = tools::gave_up_attribute(&tree.group);
    let gave_up =
        |node: &str| words.get(&(node.to_owned(), key.clone())).filter(|text| !text.is_empty());
    let started = tree.node.as_deref().and_then(|node| last_start(root, node, &tree.resource));

    let lost = unfenced_node(nodes);
    let why = match (&tree.node, nodes.iter().find_map(|node| gave_up(&node.name))) {
        (None, _) if tree.is_disabled => "stopped by an operator".to_owned(),
        (None, _) if !has_quorum(root) => {
            "this node has no quorum, so run crm_mon -1 on another node to see where it runs"
                .to_owned()
        }
        (None, _) if lost.is_some() => {
            let lost = lost.unwrap_or_default();
            let advice = advice_on_lost_node(lost, true);
            format!("Pacemaker starts nothing until {lost} is known to be powered off; {advice}")
        }
        (_, Some(words)) => words.clone(),
        (Some(_), None) => "Pacemaker chose this node for the group".to_owned(),
        (None, None) => "Pacemaker is not running it on any node".to_owned(),
    };

    let is_down_on_request = tree.is_disabled && tree.node.is_none();
    let phase = if is_down_on_request { Some("stopped") } else { tree.phase };
    let candidate = |node: &Node| {
        let mut why_not = Vec::new();
        match node.state {
            Seen::Alive => {}
            Seen::Absent => why_not.push("it is offline".to_owned()),
            Seen::Silent | Seen::Fenced => {
                why_not.push("Pacemaker reports it as unclean".to_owned())
            }
        }
        if node.drained.is_some() {
            why_not.push("it is drained".to_owned());
        }
        if is_down_on_request {
            why_not.push("the group is stopped".to_owned());
        }
        if let Some(why) = gave_up(&node.name) {
            why_not.push(why.clone());
        }
        Candidate { node: node.name.clone(), why_not, avoided: None }
    };

    Part {
        group: tree.group.clone(),
        node: tree.node.clone(),
        from: None,
        epoch: tokens(&tree.group),
        since: started.map_or(0, |(ago, _)| now.saturating_sub(ago)),
        by: None,
        why,
        phase: phase.map(str::to_owned),
        phase_since: started.map(|(ago, _)| now.saturating_sub(ago)),
        start_took: started.map(|(_, took)| took),
        stop_took: None,
        wish: None,
        probe: None,
        waits: tree
            .node
            .as_ref()
            .filter(|on| nodes.iter().any(|node| node.name == **on && node.state == Seen::Silent))
            .map(|on| format!("cannot be taken over until {on} is known to be powered off")),
        differ: Vec::new(),
        candidates: nodes.iter().map(candidate).collect(),
    }
}

/// Returns how long ago a resource was last started on a node and how long that start took, both in
/// milliseconds.
fn last_start(root: Element<'_, '_>, node: &str, resource: &str) -> Option<(u64, u64)> {
    let history = root.descendants().find(|element| element.has_tag_name("node_history"))?;
    let node = history.children().find(|element| element.attribute("name") == Some(node))?;
    let resource = node.children().find(|element| element.attribute("id") == Some(resource))?;
    let start =
        resource.children().rfind(|operation| operation.attribute("task") == Some("start"))?;
    let took = start.attribute("exec-time")?.trim_end_matches("ms").parse().ok()?;
    // Both timestamps come from the same `crm_mon` output, so they have the same clock and format.
    let now = root
        .descendants()
        .find(|element| element.has_tag_name("last_update"))?
        .attribute("time")?;
    let ago =
        parse_timestamp(now)?.checked_sub(parse_timestamp(start.attribute("last-rc-change")?)?)?;
    Some((ago * 1000, took))
}

/// Parses a timestamp like `Tue Dec 22 23:37:32 2026` into seconds since 1970, treating it as UTC.
fn parse_timestamp(text: &str) -> Option<u64> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let [_, month, day, time, year, ..] = words[..] else { return None };
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    let moment = format!("{year}-{month:02}-{:02}T{time}.000Z", day.parse::<u8>().ok()?);
    woodward_host::record::format::from_rfc3339(&moment).map(|ms| ms / 1000)
}

fn has_quorum(root: Element<'_, '_>) -> bool {
    root.descendants()
        .any(|element| element.has_tag_name("current_dc") && is_true(element, "with_quorum"))
}

fn is_true(element: Element<'_, '_>, name: &str) -> bool {
    element.attribute(name) == Some("true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_agent_is_recognised_in_both_spellings() {
        for (agent, count) in
            [("ocf:woodward:tree", 1), ("ocf::woodward:tree", 1), ("ocf::heartbeat:tree", 0)]
        {
            let xml = format!(
                r#"<resources><resource id="t-tree" resource_agent="{agent}"/></resources>"#
            );
            let document = Document::parse(&xml).expect("it is XML");
            assert_eq!(trees(document.root_element()).len(), count, "{agent}");
        }
    }
}
