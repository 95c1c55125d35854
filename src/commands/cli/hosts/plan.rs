//! Decides which host gets which command, and in which order, for the commands that change services
//! or daemons.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;
use woodward_host::record::analysis::condition::Condition;
use woodward_host::record::format::{is_within, parent};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_server::control::api::{ApiError, Command};
use woodward_server::control::hosts::order::{Levels, Unit};
use woodward_server::control::hosts::protocol::{Group, Query, Request, Survey, tree_of};

use super::change::{Change, Step};
use super::invocation::Invocation;
use super::site::{Site, Surveyed, includes_node};
use crate::cli::deploy::cluster::confirm_shutdown;

/// The plan names at most this many paths of a step.
const MAX_NAMED: usize = 4;

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let Invocation { command, arguments, .. } = &site.invocation;
    let child_command = site.invocation.child_command();
    let is_shutdown = command == "shutdown";
    let is_upgrade = command == "upgrade";
    let paths = match child_command {
        None if is_upgrade || is_shutdown => &[][..],
        Some(Command::Signal) => &arguments[..1],
        Some(Command::Start | Command::Stop) => &arguments[..],
        _ if arguments.is_empty() && !site.invocation.has("all") => {
            return Err(Failure::usage(format!("cannot {command}: no PATH was given"))
                .hint("name a service, or add --all"));
        }
        _ => &arguments[..],
    };

    let is_ordered = is_shutdown
        || matches!(child_command, Some(Command::Start | Command::Stop | Command::Restart));
    let hosts = site.survey(&Query { with_rows: is_ordered, ..site.query(paths) }).await?;

    let mut change = Change::new(site, &hosts);
    let mut running = Vec::new();
    for (number, survey) in
        hosts.iter().enumerate().filter_map(|(number, host)| Some((number, host.survey()?)))
    {
        match &survey.problem {
            Some(problem)
                if problem.code == Code::NoDaemon.number()
                    && (is_shutdown || child_command == Some(Command::Stop)) =>
            {
                change.skip(number, "woodward is not running");
            }
            Some(problem) => change.fail(number, problem.clone()),
            None => change.skip(number, why_idle(survey, !paths.is_empty())),
        }

        // If one daemon is silent, the trees of the others are still changed. An ambiguous path
        // changes nothing.
        if !survey.sockets.is_empty()
            && survey.problem.as_ref().is_none_or(|problem| problem.code == Code::TryAgain.number())
        {
            running.push((number, survey));
        }
    }

    if child_command == Some(Command::Start)
        && fail_without_lease(site, &mut running, &mut change)
        && !site.keep_going
    {
        return Ok(change.finish("nothing was started, because a failover group cannot run"));
    }

    match child_command {
        Some(Command::Start | Command::Stop) => start_or_stop(site, &hosts, &running, &mut change),
        Some(Command::Restart) => restart(site, &running, &mut change),
        None if is_shutdown => {
            confirm_loss_of_standbys(site, &hosts, &running)?;
            shut_down(site, &running, &mut change);
        }
        _ => {
            for (number, survey) in &running {
                let found = survey.paths();
                let arguments = match child_command {
                    None if is_upgrade => vec![arguments.clone()],
                    Some(Command::Signal) => {
                        found.into_iter().map(|path| vec![path, arguments[1].clone()]).collect()
                    }
                    None if command == "silence" && paths.is_empty() => vec![Vec::new()],
                    None if command == "silence" => paths_to_silence(&paths[0], survey, &running)
                        .into_iter()
                        .map(|path| vec![path])
                        .collect(),
                    _ if paths.is_empty() && has_trees(survey) || !found.is_empty() => vec![found],
                    _ => Vec::new(),
                };
                for arguments in &arguments {
                    change.add(0, *number, step(site, &site.invocation, arguments));
                }
            }
        }
    }

    let is_whole = paths.is_empty() && site.invocation.is_start_or_stop();
    Ok(change.run(site.parallel.unwrap_or(if is_whole { usize::MAX } else { 1 })).await)
}

/// Fails the nodes of each selected failover group for which no selected node has a lease, and
/// removes them from `running`. Returns whether there are any.
fn fail_without_lease(
    site: &Site,
    running: &mut Vec<(usize, &Survey)>,
    change: &mut Change<'_>,
) -> bool {
    let groups = running.iter().flat_map(|&(_, survey)| &survey.groups);
    let able: HashSet<(String, String)> = groups
        .filter(|group| group.outage.is_none())
        .map(|group| (group.cluster.clone(), group.name.clone()))
        .collect();
    let before = running.len();
    running.retain(|&(number, survey)| {
        let is_selected = |group: &Group| {
            site.invocation.arguments.is_empty()
                || survey.paths().iter().any(|path| tree_of(path) == group.name)
                || survey.matches.iter().any(|one| one.elsewhere.contains(&group.name))
        };
        for group in survey.groups.iter().filter(|group| is_selected(group)) {
            if let Some(outage) = &group.outage
                && !able.contains(&(group.cluster.clone(), group.name.clone()))
            {
                let error = format!("cannot start {}: {}", group.name, outage.error);
                change.fail(number, ApiError { error, ..outage.clone() });
                return false;
            }
        }
        true
    });
    running.len() < before
}

/// Returns the full paths that `asked` stands for on one host. A standby gets the silence of a
/// failover group too, so that it still applies after a move.
fn paths_to_silence(asked: &str, survey: &Survey, running: &[(usize, &Survey)]) -> Vec<String> {
    let is_in_own_group =
        |path: &String| survey.groups.iter().any(|group| group.name == tree_of(path));
    let matches = running.iter().flat_map(|(_, other)| &other.matches);
    let found = matches.flat_map(|one| one.paths.iter().chain(&one.earlier)).cloned();

    let mut paths: Vec<String> = found.filter(is_in_own_group).chain(survey.paths()).collect();
    if paths.is_empty() {
        let asked = asked.trim_matches('/').to_owned();
        if is_in_own_group(&asked) {
            paths.push(asked);
        }
    }
    paths.stable_sort();
    paths.dedup();

    paths
}

fn has_trees(survey: &Survey) -> bool {
    !survey.trees.is_empty() || survey.groups.iter().any(|group| survey.owns(group))
}

fn why_idle(survey: &Survey, has_paths: bool) -> String {
    let is_meant = |group: &&Group| {
        !has_paths || survey.matches.iter().any(|one| one.elsewhere.contains(&group.name))
    };
    match survey.groups.iter().filter(|group| !survey.owns(group)).find(is_meant) {
        Some(Group { name, owner: Some(owner), .. }) => {
            format!("standby for {name}, whose node is {owner}")
        }
        Some(Group { name, .. }) => format!("standby for {name}"),
        None if has_paths => "no such path on this host".to_owned(),
        None => "no tree runs on this host".to_owned(),
    }
}

fn step(site: &Site, invocation: &Invocation, arguments: &[String]) -> Step {
    let mut words = vec![invocation.command.clone()];
    if invocation.has("all") {
        words.push("--all".to_owned());
    }
    if invocation.has("end") {
        words.push("--end".to_owned());
    }
    words.extend(arguments.iter().take(MAX_NAMED).cloned());
    if arguments.len() > MAX_NAMED {
        words.push(format!("and {} more", arguments.len() - MAX_NAMED));
    }
    Step {
        description: words.join(" "),
        request: Request::Run(site.command(invocation.words(arguments))),
    }
}

/// Starts providers before their dependents, and stops them after. A whole failover group is
/// started or stopped through the cluster, so that no other node takes it over.
fn start_or_stop(
    site: &Site,
    hosts: &[Surveyed],
    running: &[(usize, &Survey)],
    change: &mut Change<'_>,
) {
    let levels = Levels::new(running);
    let is_start = site.invocation.child_command() == Some(Command::Start);
    let stage = |unit: &Unit| if is_start { levels.of(unit) } else { usize::MAX - levels.of(unit) };
    let asked = &site.invocation.arguments;
    let on_paths = site.invocation.clone().keeping(|option| option != "all");

    for &(number, survey) in running {
        let mut by_stage: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for path in if asked.is_empty() { survey.trees.clone() } else { survey.paths() } {
            if survey.groups.iter().all(|group| group.name != path) {
                by_stage.entry(stage(&Unit::of(number, survey, &path))).or_default().push(path);
            }
        }
        for (stage, paths) in &by_stage {
            change.add(*stage, number, step(site, &on_paths, paths));
        }
    }

    let mut on_group = site.invocation.clone().keeping(|option| {
        matches!(option, "socket" | "timeout" | "no-wait") || option == "message" && !is_start
    });
    on_group.command = format!("cluster {}", on_group.command);
    let mut groups: Vec<_> = running
        .iter()
        .flat_map(|&(number, survey)| {
            survey.groups.iter().map(move |group| (number, survey, group))
        })
        .collect();
    // Any of a group's nodes can pass the request on, and its owner is preferred.
    groups.stable_sort_by_key(|(_, survey, group)| (!survey.owns(group), group.outage.is_some()));

    let mut handled = HashSet::new();
    for (number, survey, group) in groups {
        let is_selected = if asked.is_empty() {
            // Stopping a standby node must not stop the group on a host that was not selected.
            group.owner.as_ref().is_none_or(|owner| includes_node(hosts, owner))
        } else {
            survey.paths().contains(&group.name)
                || asked.iter().any(|path| path.trim_matches('/') == group.name)
        };
        let unit = Unit::of(number, survey, &group.name);
        if !is_selected || !handled.insert(unit.clone()) {
            continue;
        }

        let name = std::slice::from_ref(&group.name);
        if site.invocation.has("dry-run") {
            // `cluster stop` has no dry run, so the owner shows the services that would stop.
            if survey.owns(group) {
                change.add(
                    stage(&unit),
                    number,
                    Step {
                        description: format!("cluster stop {}", group.name),
                        ..step(site, &on_paths, name)
                    },
                );
            }
            continue;
        }

        if !is_start || group.owner.is_none() {
            change.add(stage(&unit), number, step(site, &on_group, name));
        } else if survey.owns(group) {
            // The group has a node already, but services in it may have been stopped.
            change.add(stage(&unit), number, step(site, &on_paths, name));
        }
    }

    if is_start && asked.is_empty() && site.parallel.is_none() {
        // A probe may wait for any of these trees, so none of them may hold up another.
        change.merge_stages_from(levels.first_probing);
    }
}

/// Restarts providers before their dependents. A service that could not start again is left
/// running.
fn restart(site: &Site, running: &[(usize, &Survey)], change: &mut Change<'_>) {
    let levels = Levels::new(running);
    let selected = |survey: &Survey| {
        if site.invocation.arguments.is_empty() {
            let owned =
                survey.groups.iter().filter(|group| survey.owns(group)).map(|group| &group.name);
            survey.trees.iter().chain(owned).cloned().collect()
        } else {
            survey.paths()
        }
    };
    let all: Vec<Vec<String>> = running.iter().map(|(_, survey)| selected(survey)).collect();

    for (&(number, survey), paths) in running.iter().zip(&all) {
        let is_restarted = |provider: &str| {
            running.iter().zip(&all).any(|((_, other), paths)| {
                paths.iter().any(|path| is_within(provider, path))
                    && other
                        .rows
                        .iter()
                        .any(|row| row["path"] == provider && row["external"] != true)
            })
        };
        let blocked = paths.iter().find_map(|path| {
            let mut down = unready_externals(&survey.rows, path).into_iter();
            Some((path, down.find(|row| !row["provider"].as_str().is_some_and(is_restarted))?))
        });

        if let Some((path, row)) = blocked
            && !site.invocation.has("no-wait")
        {
            let external = row["path"].as_str().unwrap_or_default();
            let error = format!(
                "cannot restart {path}: it could not start again, because {external} is not ready"
            );
            let hint = "start the provider first, or add --no-wait to stop the service now and start it when that is back";
            change.fail(number, ApiError::with_code(Code::Failed, error).hint(hint));
        } else if let Some(level) =
            paths.iter().map(|path| levels.of(&Unit::of(number, survey, path))).max()
        {
            change.add(level, number, step(site, &site.invocation, &survey.paths()));
        }
    }
}

/// Returns the external children that are not ready, and that the running child `path` would wait
/// for after a stop.
fn unready_externals<'r>(rows: &'r [Value], path: &str) -> Vec<&'r Value> {
    let path_of = |row: &Value| row["path"].as_str().unwrap_or_default().to_owned();
    let index = |path: &str| rows.iter().position(|row| row["path"] == path);
    let Some(at) =
        index(path).filter(|at| rows[*at]["state"] == "up" && rows[*at]["external"] != true)
    else {
        return Vec::new();
    };

    let above = parent(path);
    let mut needed = vec![at];
    if above.and_then(index).is_some_and(|above| rows[above]["order"] == "dependencies") {
        let mut next = 0;
        while let Some(&row) = needed.get(next) {
            for id in rows[row]["after"].as_array().into_iter().flatten().filter_map(Value::as_str)
            {
                let sibling = index(&format!("{}/{id}", above.unwrap_or_default()));
                if let Some(sibling) = sibling
                    && !needed.contains(&sibling)
                {
                    needed.push(sibling);
                }
            }
            next += 1;
        }
    } else {
        needed.extend(
            (0..at).filter(|earlier| above.is_some() && parent(&path_of(&rows[*earlier])) == above),
        );
    }

    let unready = rows
        .iter()
        .enumerate()
        .filter(|(_, row)| row["external"] == true && row["state"] == "starting");
    unready
        .filter(|(at, row)| needed.contains(at) || is_within(&path_of(row), path))
        .map(|(_, row)| row)
        .collect()
}

/// Shuts down dependents before providers, and standby nodes before the nodes that would hand their
/// groups to them.
fn shut_down(site: &Site, running: &[(usize, &Survey)], change: &mut Change<'_>) {
    let levels = Levels::new(running);
    for &(number, survey) in running {
        let own = || survey.trees.iter().chain(survey.groups.iter().map(|group| &group.name));
        let asked = &site.invocation.arguments;
        let trees: Vec<String> = own().filter(|tree| asked.contains(tree)).cloned().collect();
        if !asked.is_empty() && trees.is_empty() {
            change.skip(number, "no such tree runs on this host");
            continue;
        }
        let level = own().map(|tree| levels.of(&Unit::of(number, survey, tree))).min().unwrap_or(0);
        let is_standby = survey.groups.iter().all(|group| !survey.owns(group));
        // In failsafe mode the owner goes first, because it needs its standbys to stop in order.
        let is_failsafe =
            survey.groups.iter().any(|group| group.is_in_failsafe_mode && group.is_cut_off);
        let goes_first = if is_failsafe { !is_standby } else { is_standby };
        change.add(
            usize::MAX - 2 * level - usize::from(goes_first),
            number,
            step(site, &site.invocation, &trees),
        );
    }
}

/// Warns, before any host is shut down, if that stops a group on a host that was not selected.
fn confirm_loss_of_standbys(
    site: &Site,
    hosts: &[Surveyed],
    running: &[(usize, &Survey)],
) -> Result<(), Failure> {
    let groups = running.iter().flat_map(|(_, survey)| &survey.groups);
    let at_risk: BTreeMap<&String, &String> = groups
        .filter(|group| group.is_in_failsafe_mode && group.verdict.condition != Condition::Stopped)
        .filter_map(|group| Some((&group.name, group.owner.as_ref()?)))
        .filter(|(_, owner)| !includes_node(hosts, owner))
        .collect_map();

    for (group, owner) in &at_risk {
        print_stderr(format_args!(
            "warning: {group} runs on {owner} in failsafe mode, and stops without its standby"
        ));
    }
    if at_risk.is_empty() || site.json { Ok(()) } else { confirm_shutdown() }
}
