//! `woodward plan`: shows a tree's start order, what each crash restarts, and how long a stop may
//! take. With a path, it shows every key of that child and the line that sets it.

mod json;

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_model::tree::{Options, Reading, TreeKeys, WrittenKey};
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::secrets::{hide_key, hide_value};
use woodward_server::control::resolve;
use woodward_server::daemon::trees::variable;

use super::check::{read_keys, read_tree_with_format};
use crate::ui;
use crate::ui::style::wrap_indented;
use crate::ui::style::{Style, WIDTH, blanks, width};
use crate::ui::svg;

/// Show a tree's start order and what each crash restarts
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Show every key of this child and the line that sets it
    #[arg(value_name = "PATH")]
    path: Option<String>,
    /// Show every variable with its value and origin
    #[arg(long, conflicts_with = "path")]
    vars: bool,
    /// Draw the plan as an SVG image
    #[arg(long, conflicts_with_all = ["path", "vars"])]
    svg: bool,
    /// Set a variable of the tree, including `host`
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    set: Vec<(String, String)>,
    /// Print the result as one JSON object
    #[arg(long, conflicts_with = "svg")]
    json: bool,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(show(args))
}

fn show(args: Args) -> Result<Code, Failure> {
    let options = Options { vars: args.set, ..woodward_host::settings::boot::tree_options() };
    let style = Style::for_stdout();

    if let Some(asked) = &args.path {
        let keys = read_keys(&args.file, &options, args.json)?;
        let path = resolve_path(&keys, asked)?;
        let written = keys.written(keys.by_path()[path]);
        report::print(&if args.json {
            format!("{}\n", json::keys(path, &written))
        } else {
            style.for_locale(&format_child_keys(path, &written))
        });
        return Ok(Code::Done);
    }

    let (reading, plan) = read_tree_with_format(&args.file, &options, args.json)?;
    match (args.json, args.vars) {
        (true, true) => report::print(&format!("{}\n", json::variables(&reading))),
        (true, false) => json::print_tree(&plan)?,
        (false, true) => report::print(&style.for_locale(&format_variables(&reading))),
        (false, false) if args.svg => report::print(&svg::plan(&plan)),
        (false, false) => {
            report::print(&style.for_locale(&ui::plan::tree(&plan, &reading.variables, style)))
        }
    }
    Ok(Code::Done)
}

/// Returns the full path of the child that `asked` names.
fn resolve_path<'k>(keys: &'k TreeKeys, asked: &str) -> Result<&'k str, Failure> {
    let found = resolve::candidates(asked, keys.paths());
    match found[..] {
        [path] => Ok(path),
        [] => {
            let failure = Failure::usage(format!("cannot show {asked}: the tree has no such path"));
            Err(match resolve::nearest(asked, keys.paths()) {
                Some(near) => failure.hint(format!("did you mean {near}?")),
                None => failure,
            })
        }
        _ => {
            let message = format!(
                "cannot show {asked}: it matches several paths:{}",
                resolve::listed(&found)
            );
            Err(Failure::usage(message).hint("use a longer path"))
        }
    }
}

/// Formats every key of one child.
fn format_child_keys(path: &str, all: &[WrittenKey]) -> String {
    let origin = |written: &WrittenKey| {
        written.place.as_ref().map(|place| format!("{}:{}", place.file, place.line))
    };
    let rows = all.iter().filter_map(|written| {
        Some([written.key.clone(), hide_key(&written.key, &written.value), origin(written)?])
    });
    let mut text = format!("{path}\n{}", table(rows.collect()));
    let defaults = all.iter().filter(|written| written.place.is_none());
    let defaults: Vec<String> =
        defaults.map(|written| format!("{} = {}", written.key, written.value)).collect();
    if !defaults.is_empty() {
        text += &wrap_indented(&format!("  defaults: {}", defaults.join(", ")), 4);
    }
    text
}

/// Formats every variable with its value and origin.
fn format_variables(reading: &Reading) -> String {
    table(
        reading
            .variables
            .iter()
            .map(|v| [v.name.clone(), hide_value(&v.name, &v.value), v.origin.clone()])
            .collect(),
    )
}

/// Formats three columns: name, value and origin. After a long value, the origin goes on the next
/// line.
fn table(rows: Vec<[String; 3]>) -> String {
    let name = rows.iter().map(|[name, ..]| width(name)).max().unwrap_or(0);
    let origin = rows.iter().map(|[.., origin]| width(origin)).max().unwrap_or(0);
    let room = WIDTH.saturating_sub(name + origin + 6);
    let columns = [Column::Fixed(name), Column::Fixed(room), Column::Left];

    let mut text = String::new();
    for [key, value, from] in rows {
        if width(&value) <= room {
            text.extend(layout::table(2, columns, &[[key, value, from]]));
        } else {
            text.extend(layout::table(2, columns, &[[key, value, String::new()]]));
            text += &format!("{}{from}\n", blanks(WIDTH.saturating_sub(origin)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_may_be_wider_than_the_page() {
        let origin = format!("/srv/{}/site.toml:12", "long".repeat(20));
        let text = table(vec![["command".to_owned(), "true".to_owned(), origin.clone()]]);
        assert_eq!(text, format!("  command  true\n{origin}\n"));
    }
}
