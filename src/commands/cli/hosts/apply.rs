//! `apply -H`: sends each host its files, checks them on all hosts, and only then applies them host
//! by host.

use std::path::{Path, PathBuf};

use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_server::control::hosts::bundle::Bundle;
use woodward_server::control::hosts::protocol::{Preview, Query, Request, Revert, Survey};
use woodward_server::daemon::trees::{literal_tree_id, variable};

use super::change::{Change, Step};
use super::rollout::{self, PlannedStep};
use super::site::{Site, Surveyed};
use super::{groups, identity, providers, revisions, rollback};

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let is_undo = site.invocation.has("undo");
    let source = if is_undo { None } else { site.invocation.arguments.first().map(Path::new) };
    if let Some(source) = source
        && let Err(error) = source.metadata()
    {
        let why = woodward_model::tree::describe_io_error(&error);
        return Err(Failure::new(Code::Config, format!("cannot read {}: {why}", source.display()))
            .hint("with -H, FILE is a file or a directory on this machine"));
    }
    if source.is_some() && site.invocation.has("expect") {
        return Err(Failure::usage(
            "cannot use --expect with both -H and FILE: a dry run that copies files has no digest",
        )
        .hint(
            "install the files on the hosts first, and then run both the dry run and the apply without FILE",
        ));
    }

    let hosts = revisions::survey(site).await?;
    // Each host has another last apply, so undoing that one would leave the site mixed.
    if is_undo
        && !site.is_single
        && !site.invocation.has("expect")
        && rollout::last(site, &hosts).is_some()
    {
        return rollback::of_surveyed(site, &hosts).await;
    }

    let mut planned = Vec::new();
    for (number, host) in
        hosts.iter().enumerate().filter(|(_, host)| !revisions::lacks_tree(site, host))
    {
        if let Some(survey) = host.survey() {
            planned.extend(steps(site, source, number, &host.name, survey)?);
        }
    }
    let hosts = rollout::preview(site, &hosts, &planned).await;

    let mut change = Change::new(site, &hosts);
    if let Some(source) = source
        && planned.is_empty()
        && !change.has_problem()
    {
        return Err(Failure::usage(format!(
            "cannot apply {}: it has no file for any of the hosts",
            source.display()
        ))
        .hint("put each host's tree files into a subdirectory that has the host's name"));
    }
    let why_idle = if is_undo {
        "no such tree runs on this host"
    } else {
        "the directory has no file for this host"
    };
    for number in 0..hosts.len() {
        change.skip(number, why_idle);
    }

    let id = (!is_undo && !site.invocation.has("remove"))
        .then(|| identity::identify(site, &hosts, source, &planned));
    for one in &mut planned {
        let has_revisions =
            hosts[one.host].survey().is_some_and(|survey| survey.revisions.is_some());
        if let Some(id) = &id
            && has_revisions
            && let Request::Run(command) | Request::Apply(_, command) = &mut one.step.request
        {
            command.args.insert(1, format!("--rollout={id}"));
        }
    }

    if id.is_some() {
        let refused = providers::refuse_removals(&hosts, &mut change);
        planned.retain(|one| !refused.contains(&one.host));
    }
    let changed: Vec<_> = planned.iter().map(|one| (one.host, one.tree.clone())).collect();

    // Without files, the check has the same forecast as the apply.
    let prints_checks = source.is_some() && site.json || site.invocation.has("dry-run");
    rollout::schedule(site, &hosts, planned, &mut change, false, prints_checks).await;
    if site.invocation.has("dry-run") || change.has_problem() && !site.keep_going {
        return Ok(change.finish(rollout::CHECK_FAILED));
    }

    let mut outcome = change.execute(site.parallel.unwrap_or(1), site.keep_going).await;
    if outcome.is_ok() && !change.has_problem() && !site.invocation.has("no-wait") {
        groups::judge_rollout(site, &hosts, &changed, &mut change).await;
    }

    let rolls_back = site.invocation.has("rollback") && !site.keep_going && change.has_problem();
    if let Some(id) = id
        && rolls_back
        && outcome.is_ok()
    {
        let query = Query { with_rows: true, with_revisions: true, ..site.query(&[]) };
        let now = site.survey_again(&hosts, |_| query.clone()).await;
        // A lost connection or a later deploy says nothing against the release.
        let is_definite = change.problems().any(|problem| problem.code != Code::TryAgain.number());
        if is_definite || failures(&now, &id) > failures(&hosts, &id) {
            outcome = rollback::after_failure(site, &now, &id, &mut change).await.and(outcome);
        }
    }

    Ok(change.conclude(outcome))
}

/// Counts the revisions of a rollout that have failed.
fn failures(hosts: &[Surveyed], id: &str) -> usize {
    let all = super::site::surveys(hosts).flat_map(|survey| survey.revisions.iter().flatten());
    all.filter(|it| {
        it.rollout.as_deref() == Some(id) && matches!(it.state.as_str(), "failed" | "refused")
    })
    .count()
}

/// Returns the check and the apply of each tree file for a host.
fn steps(
    site: &Site,
    source: Option<&Path>,
    number: usize,
    host: &str,
    survey: &Survey,
) -> Result<Vec<PlannedStep>, Failure> {
    let invocation = site.invocation.clone().keeping(|option| option != "rollout");
    let vars: Vec<(String, String)> =
        invocation.values("var").filter_map(|text| variable(text).ok()).collect();

    let Some(source) = source else {
        let arguments = &invocation.arguments;
        let removed = invocation.values("remove").next();
        let mut words = vec![invocation.command.clone()];
        let options = ["undo", "remove"].into_iter().filter(|option| invocation.has(option));
        words.extend(options.map(|option| format!("--{option}")));
        let tree = removed.map(str::to_owned).or(arguments.first().cloned());
        words.extend(tree.clone());

        let command = site.command(invocation.words(arguments));
        let request = match removed {
            Some(tree) if survey.revisions.is_some() => {
                Request::Revert(Revert::new(tree, None, site.query(&[]).socket), command)
            }
            _ => Request::Run(command),
        };

        let preview = (words.len() == 1).then_some(Preview::Reread(vars));
        let check =
            Request::Run(site.command(invocation.clone().with("dry-run", None).words(arguments)));
        let step = Step { description: words.join(" "), request };
        return Ok(vec![PlannedStep { host: number, tree, preview, check, step }]);
    };

    let mut bundles = Vec::new();
    for file in files_for(source, host, survey)? {
        let bundle = Bundle::collect(&file, &survey.host, &vars)?;
        let id = literal_tree_id(&file).or(bundle.id.clone());
        bundles.push((file, Bundle { id, socket: site.query(&[]).socket, ..bundle }));
    }

    let is_included = |name: &PathBuf| {
        bundles.iter().any(|(_, other)| other.name != *name && other.files.contains_key(name))
    };
    let command = site.command(invocation.keeping(|option| option != "socket").words(&[]));
    let step = |(file, bundle): &(PathBuf, Bundle)| {
        let request = Request::Apply(bundle.clone(), command.clone());
        PlannedStep {
            host: number,
            tree: bundle.id.clone(),
            preview: Some(Preview::Files(bundle.without_named_contents())),
            check: Request::Check(bundle.without_named_contents()),
            step: Step { description: format!("apply {}", file.display()), request },
        }
    };

    // Files that include each other are all checked, so that the host reports the error.
    let has_root = bundles.iter().any(|(_, bundle)| !is_included(&bundle.name));
    Ok(bundles
        .iter()
        .filter(|(_, bundle)| !has_root || !is_included(&bundle.name))
        .map(step)
        .collect())
}

/// Returns the tree files for a host: `source` itself, or the files in its subdirectory for that
/// host.
fn files_for(source: &Path, host: &str, survey: &Survey) -> Result<Vec<PathBuf>, Failure> {
    if !source.is_dir() {
        return Ok(vec![source.to_owned()]);
    }
    let given = host.rsplit('@').next().unwrap_or(host);
    // The host reports its other names, so they must not lead out of the directory.
    let names = [Some(given), survey.node.as_deref(), Some(&survey.host)].into_iter().flatten();
    let mut dirs = names
        .filter(|name| woodward_server::daemon::trees::is_id(name))
        .map(|name| source.join(name));
    let Some(dir) = dirs.find(|dir| dir.is_dir()) else { return Ok(Vec::new()) };
    let mut files = woodward_model::util::input::list(&dir).map_err(|error| {
        Failure::new(Code::Config, format!("cannot read {}: {error}", dir.display()))
    })?;
    files.retain(|file| is_toml(file));
    files.stable_sort();
    Ok(files)
}
