//! `woodward plan`: shows a tree's start order, what each crash restarts, and how long a stop may take. With
//! a path, it shows every key of that child and the line that sets it.

mod json;

use std::path::PathBuf;
use std::process::ExitCode;

use super::check::read_tree_with_format;
use crate::control::resolve;
use crate::daemon::trees::variable;
use crate::tree::{Options, Reading, WrittenKey};
use crate::ui;
use crate::ui::style::wrap_indented;
use crate::ui::style::{Style, WIDTH, blanks, width};
use crate::ui::svg;
use crate::util::report::{self, Code, Failure};
use crate::util::secrets::{hide_key, hide_value};

/// Show a tree's start order and what each crash restarts
#[derive(clap::Args)]
pub struct Args {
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
pub fn run(args: Args) -> ExitCode {
    report::end(show(args))
}

fn show(args: Args) -> Result<Code, Failure> {
    let options = Options { vars: args.set, ..Options::of_this_process() };
    let (reading, plan) = read_tree_with_format(&args.file, &options, args.json)?;
    if args.json {
        let value = match &args.path {
            Some(asked) => json::keys(&reading, resolve_path(&reading, asked)?),
            None if args.vars => json::variables(&reading),
            None => json::tree(&plan),
        };
        report::print(&format!("{value}\n"));
        return Ok(Code::Done);
    }
    let style = Style::for_stdout();
    let text = match args.path {
        Some(asked) => format_child_keys(&reading, &asked)?,
        None if args.vars => format_variables(&reading),
        None if args.svg => {
            report::print(&svg::plan(&plan));
            return Ok(Code::Done);
        }
        None => ui::plan::tree(&plan, &reading.variables, style),
    };
    report::print(&style.for_locale(&text));
    Ok(Code::Done)
}

/// Returns the full path of the child that `asked` names.
fn resolve_path<'r>(reading: &'r Reading, asked: &str) -> Result<&'r str, Failure> {
    let mut paths: Vec<&str> = reading.said.iter().map(|written| written.path.as_str()).collect();
    paths.dedup();
    let found = resolve::candidates(asked, paths.iter().copied());
    match found[..] {
        [path] => Ok(path),
        [] => {
            let failure = Failure::usage(format!("cannot show {asked}: the tree has no such path"));
            let near = resolve::nearest(asked, paths.iter().copied());
            Err(near.map(|near| failure.clone().hint(format!("did you mean {near}?"))).unwrap_or(failure))
        }
        _ => {
            let message = format!("cannot show {asked}: it matches several paths: {}", found.join(", "));
            Err(Failure::usage(message).hint("use a longer path"))
        }
    }
}

/// Formats every key of one child.
fn format_child_keys(reading: &Reading, asked: &str) -> Result<String, Failure> {
    let path = resolve_path(reading, asked)?;
    let all: Vec<&WrittenKey> = reading.said.iter().filter(|written| written.path == path).collect();
    let origin =
        |written: &WrittenKey| written.place.as_ref().map(|place| format!("{}:{}", place.file, place.line));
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
    Ok(text)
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

/// Formats three columns: name, value and origin. After a long value, the origin goes on the next line.
fn table(rows: Vec<[String; 3]>) -> String {
    let name = rows.iter().map(|[name, ..]| width(name)).max().unwrap_or(0);
    let origin = rows.iter().map(|[.., origin]| width(origin)).max().unwrap_or(0);
    let room = WIDTH.saturating_sub(name + origin + 6);
    let mut text = String::new();
    for [key, value, from] in rows {
        text += &format!("  {key}{}  {value}", blanks(name - width(&key)));
        if width(&value) <= room {
            text += &format!("{}  {from}\n", blanks(room - width(&value)));
        } else {
            text += &format!("\n{}{from}\n", blanks(WIDTH.saturating_sub(origin)));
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
