//! `woodward status` for trees that are installed as systemd units.

use std::collections::HashSet;

use serde_json::Value;

use super::{
    Args, StatusOutput, absent_tree_note, absent_trees, bare_page, draw_problems, json, show_all,
    show_selection,
};
use crate::cli::installed::{Division, Selected};
use crate::control::target::invalid_response;
use crate::record::analysis::condition::Report;
use crate::ui::page::{Page, tables};
use crate::util::report::{Code, Failure};

/// Shows the installed trees, followed by what the daemons report.
pub(super) fn show(args: &Args, division: &Division) -> Result<StatusOutput, Failure> {
    let has_other_trees = division.trees.len() > 1 || division.has_other_daemons();
    let mut parts = Vec::new();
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
            parts.push(if args.json {
                json(&report)?
            } else {
                draw(args, tree, top, &report, has_other_trees)
            });
        }
        if !args.json {
            parts.extend(draw_problems(args, &tree.units.problems(&whole).about(&tree.tops)));
        }
    }

    match show_daemons(args, division) {
        Ok(shown) => {
            parts.push(shown.text);
            failure = failure.or(shown.failure);
        }
        Err(unreachable) => failure = failure.or(Some(unreachable)),
    }

    parts.retain(|part| !part.is_empty());
    let text = if args.json { join_arrays(&parts)? } else { parts.join("\n") };
    Ok(StatusOutput { text, failure: failure.or_else(|| not_running(args, division)) })
}

fn show_daemons(args: &Args, division: &Division) -> Result<StatusOutput, Failure> {
    if !args.paths.is_empty() {
        return show_selection(args, &division.rest);
    }

    match &division.client {
        Ok(client) => Ok(StatusOutput {
            text: show_all(args, client, |path| division.covers(path))?,
            failure: client.silent().map(|silent| silent.clone().into()),
        }),
        Err(failure) if failure.code == Code::NoDaemon => {
            let mut absent = absent_trees(args, &[], false);
            absent.retain(|last| !last.rows.iter().any(|row| division.covers(&row.path)));

            let text = if args.json {
                json(&super::merged(
                    absent.iter().filter(|last| last.is_lost()).map(|last| last.report()),
                ))?
            } else {
                absent.iter().filter_map(|last| absent_tree_note(args, last, false)).collect()
            };
            Ok(StatusOutput { text, failure: None })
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

/// Joins JSON arrays of rows. A pattern can select a row both through a unit and through its
/// daemon.
fn join_arrays(parts: &[String]) -> Result<String, Failure> {
    let mut seen = HashSet::new();
    let mut rows = Vec::new();
    for part in parts {
        let more: Vec<Value> =
            serde_json::from_str(part).map_err(|error| invalid_response(&error))?;
        rows.extend(more.into_iter().filter(|row| seen.insert(row["path"].to_string())));
    }
    Ok(format!("{:#}\n", Value::Array(rows)))
}
