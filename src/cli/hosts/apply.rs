//! `apply -H`: sends each host its files, checks them on all hosts, and only then applies them host by host.
//! `rollback -H` is checked and carried out in the same way.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::change::{Change, Step, print_output};
use super::invocation::Invocation;
use super::revisions;
use super::site::{Running, Site, concurrently};
use crate::control::hosts::bundle::Bundle;
use crate::control::hosts::protocol::{Request, Survey};
use crate::control::message::Problem;
use crate::daemon::trees::{literal_tree_id, variable};
use crate::util::diagnostic::source::is_toml;
use crate::util::report::{Code, Failure};

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let is_rollback = site.invocation.command == "rollback";
    let names_tree = is_rollback || site.invocation.has("undo");
    let source = site.invocation.arguments.first().filter(|_| !names_tree).map(Path::new);
    if let Some((source, Err(error))) = source.map(|source| (source, source.metadata())) {
        let why = crate::tree::describe_io_error(&error);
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
    let hosts =
        if names_tree { revisions::survey(site).await? } else { site.survey(&site.query(&[])).await? };
    let mut targets =
        if is_rollback { revisions::rollback_targets(site, &hosts).await? } else { BTreeMap::new() };
    let mut change = Change::new(site, &hosts);
    let mut checks = Vec::new();
    for (number, host) in hosts.iter().enumerate() {
        let Ok((link, survey)) = &host.answer else { continue };
        if names_tree && revisions::lacks_tree(site, host) {
            change.skip(number, "no such tree runs on this host");
            continue;
        }
        let invocation = match targets.remove(&host.name) {
            None => site.invocation.clone(),
            Some(Ok(revision)) => site.invocation.clone().with("to", Some(revision.to_string())),
            Some(Err(problem)) => {
                change.fail(number, problem);
                continue;
            }
        };
        let steps = steps(site, invocation, source, &host.name, survey)?;
        if steps.is_empty() {
            change.skip(number, "the directory has no file for this host");
            continue;
        }
        let (name, link) = (host.name.clone(), link.clone());
        checks.push(async move {
            let mut text = String::new();
            for (check, _) in &steps {
                let (more, problem) = Running::start(&name, &link, check).await.finish().await;
                text += &more;
                if let Some(problem) = problem {
                    return (number, text, Err(problem));
                }
            }
            (number, text, Ok::<_, Problem>(steps))
        });
    }
    if let Some(source) = source.filter(|_| checks.is_empty() && !change.has_problem()) {
        return Err(Failure::usage(format!(
            "cannot apply {}: it has no file for any of the hosts",
            source.display()
        ))
        .hint("put each host's tree files into a subdirectory that has the host's name"));
    }
    let is_dry = site.invocation.has("dry-run");
    for (number, text, checked) in concurrently(checks.into_iter()).await {
        // Without files, the check prints the same forecast as the apply.
        if is_dry || source.is_some() {
            print_output(&hosts[number].name, &text, site.json);
        }
        match checked {
            Ok(_) if is_dry => change.skip(number, "the check passed; this is a dry run"),
            Ok(steps) => {
                for (_, step) in steps {
                    // A standby node cannot try a file, so it gets only files that worked on the group's node.
                    let is_late = hosts[number].survey().is_some_and(|survey| is_standby(survey, &step));
                    change.add(usize::from(is_late), number, step);
                }
            }
            Err(problem) => change.fail(number, problem),
        }
    }
    if is_dry || change.has_problem() && !site.keep_going {
        return Ok(change.finish("nothing was changed, because the check did not pass on every host"));
    }
    Ok(change.run(site.parallel.unwrap_or(1)).await)
}

/// Returns whether the step is about failover groups, and the host runs none of them.
fn is_standby(survey: &Survey, step: &Step) -> bool {
    let id = match &step.request {
        Request::Apply(bundle, _) => bundle.id.as_deref(),
        _ => None,
    };
    let groups = || survey.groups.iter().filter(|group| id.is_none_or(|id| group.name == id));
    groups().next().is_some() && !groups().any(|group| survey.owns(group))
}

/// Returns the check and the apply of each tree file for a host.
fn steps(
    site: &Site,
    invocation: Invocation,
    source: Option<&Path>,
    host: &str,
    survey: &Survey,
) -> Result<Vec<(Request, Step)>, Failure> {
    let Some(source) = source else {
        let arguments = &site.invocation.arguments;
        let mut words = vec![invocation.command.clone()];
        let options = ["undo", "remove"].into_iter().filter(|option| invocation.has(option));
        words.extend(options.map(|option| format!("--{option}")).chain(arguments.iter().cloned()));
        words.extend(invocation.values("to").map(|number| format!("--to {number}")));
        let description = words.join(" ");
        let request = Request::Run(site.command(invocation.words(arguments)));
        let check = Request::Run(site.command(invocation.with("dry-run", None).words(arguments)));
        return Ok(vec![(check, Step { description, request })]);
    };
    let vars: Vec<(String, String)> =
        invocation.values("var").filter_map(|text| variable(text).ok()).collect();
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
        (Request::Check(bundle.clone()), Step { description: format!("apply {}", file.display()), request })
    };
    // Files that include each other are all checked, so that the host reports the error.
    let has_root = bundles.iter().any(|(_, bundle)| !is_included(&bundle.name));
    Ok(bundles.iter().filter(|(_, bundle)| !has_root || !is_included(&bundle.name)).map(step).collect())
}

/// Returns the tree files for a host: `source` itself, or the files in its subdirectory for that host.
fn files_for(source: &Path, host: &str, survey: &Survey) -> Result<Vec<PathBuf>, Failure> {
    if !source.is_dir() {
        return Ok(vec![source.to_owned()]);
    }
    let given = host.rsplit('@').next().unwrap_or(host);
    // The host reports its other names, so they must not lead out of the directory.
    let names = [Some(given), survey.node.as_deref(), Some(&survey.host)].into_iter().flatten();
    let mut dirs = names.filter(|name| crate::daemon::trees::is_id(name)).map(|name| source.join(name));
    let Some(dir) = dirs.find(|dir| dir.is_dir()) else { return Ok(Vec::new()) };
    let mut files = crate::util::input::list(&dir)
        .map_err(|error| Failure::new(Code::Config, format!("cannot read {}: {error}", dir.display())))?;
    files.retain(|file| is_toml(file));
    files.sort();
    Ok(files)
}
