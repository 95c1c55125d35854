//! `woodward status` for trees that are installed as systemd units.

use std::collections::HashSet;

use woodward_host::record::analysis::condition::Report;
use woodward_model::util::report::{Code, Failure};

use super::{
    Args, Content, StatusOutput, absent_tree_note, absent_trees, bare_page, draw_problems,
    show_all, show_selection,
};
use crate::cli::installed::{Division, Selected};
use crate::ui::page::{Page, tables};

/// Shows the installed trees, followed by what the daemons report.
pub(super) fn show(args: &Args, division: &Division) -> Result<StatusOutput, Failure> {
    let has_other_trees = division.trees.len() > 1 || division.has_other_daemons();
    let mut parts = Vec::new();
    let mut rows = Report::default();
    let mut failure = None;

    for tree in &division.trees {
        let whole = match tree.units.records() {
            Ok(records) => tree.units.report(records),
            Err(unreadable) => {
                failure.get_or_insert(unreadable);
                continue;
            }
        };
        for top in &tree.tops {
            let report = whole.subtree(top);
            if args.json {
                rows.extend_with_new(report);
            } else {
                parts.push(draw(args, tree, top, &report, has_other_trees));
            }
        }
        if !args.json {
            parts.extend(draw_problems(args, &tree.units.problems(&whole).about(&tree.tops)));
        }
    }

    match show_daemons(args, division) {
        Ok(shown) => {
            match shown.content {
                Content::Text(text) => parts.push(text),
                Content::Rows(report) => rows.extend_with_new(report),
            }
            failure = failure.or(shown.failure);
        }
        Err(unreachable) => failure = failure.or(Some(unreachable)),
    }

    parts.retain(|part| !part.is_empty());
    let content = Content::Text(if args.json { json_of(rows) } else { parts.join("\n") });
    Ok(StatusOutput { content, failure: failure.or_else(|| not_running(args, division)) })
}

fn show_daemons(args: &Args, division: &Division) -> Result<StatusOutput, Failure> {
    if !args.paths.is_empty() {
        return show_selection(args, &division.rest);
    }

    match &division.client {
        Ok(client) => Ok(StatusOutput {
            content: show_all(args, client, |path| division.covers(path))?,
            failure: client.silent().cloned(),
        }),
        Err(failure) if failure.code == Code::NoDaemon => {
            let mut absent = absent_trees(args, &[], false);
            absent.retain(|last| !last.rows.iter().any(|row| division.covers(&row.path)));

            let content = if args.json {
                Content::Rows(super::merged(
                    absent.iter().filter(|last| last.is_lost()).map(|last| last.report()),
                ))
            } else {
                Content::Text(
                    absent.iter().filter_map(|last| absent_tree_note(args, last, false)).collect(),
                )
            };
            Ok(StatusOutput { content, failure: None })
        }
        Err(failure) => Err(failure.clone()),
    }
}

/// Returns the failure for a command that has found nothing running, as it does without a daemon.
fn not_running(args: &Args, division: &Division) -> Option<Failure> {
    let shows_daemons = args.paths.is_empty() && division.has_other_daemons();
    if shows_daemons || division.trees.iter().any(|tree| tree.units.is_running()) {
        return None;
    }

    let tree = division.trees.first()?;
    let message = format!("{} is installed as systemd units, and is not running", tree.units.tree);
    Some(Failure::new(Code::NoDaemon, message).hint(format!("run {}", tree.start_command())))
}

fn draw(args: &Args, tree: &Selected, top: &str, report: &Report, has_other_trees: bool) -> String {
    let text = tables(&Page {
        host: &nix::unistd::gethostname().unwrap_or_default().to_string_lossy(),
        daemon: "systemd units",
        ..bare_page(args, report, has_other_trees)
    });

    if args.paths.is_empty() {
        text
    } else {
        format!("{text}details: {}\n", tree.systemctl("status", [top]))
    }
}

/// Formats the rows with their keys in alphabetical order. Each path appears once, although several
/// daemons can have a row for the same supervisor.
fn json_of(mut report: Report) -> String {
    let mut seen = HashSet::new();
    report.rows.retain(|row| seen.insert(row.path.clone()));
    format!("{:#}\n", serde_json::json!(report))
}
