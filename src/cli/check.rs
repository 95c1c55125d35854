//! `woodward check`: all errors of tree files, on standard output, so that editors can jump to them.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use super::contain;
use crate::daemon::capacity;
use crate::daemon::trees::splits;
use crate::diagnostic::{Diagnostic, Severity, encoding};
use crate::input::{self, limits};
use crate::plan::{Plan, failing, together};
use crate::record::format;
use crate::report::{self, Code, Failure};
use crate::settings;
use crate::tree::{self, Options};

/// Read tree files and report every error in them
#[derive(clap::Args)]
pub struct Args {
    /// Tree files
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Warnings count as errors: exit 78
    #[arg(long)]
    strict: bool,
    /// The tree is to run as an init: PID 1, or run --init
    #[arg(long)]
    init: bool,
    /// Give a variable of the tree a value
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
}

/// Does it.
pub fn run(args: Args) -> ExitCode {
    let mut options = Options { vars: args.vars, strict: true, ..Options::of_this_process() };
    options.init |= args.init;
    let mut worst = Code::Done;
    let mut plans = Vec::new();
    for file in &args.files {
        let (text, code, plan) = check(file, &options, args.strict);
        report::print(&text);
        plans.extend(plan);
        if code != Code::Done {
            worst = code;
        }
    }
    // A site is looked at only for those who ask much of it.
    if plans.iter().any(|plan| plan.failover.as_ref().is_some_and(|failover| failover.strict)) {
        let settings = settings::load(&[]).map(|loaded| loaded.settings).unwrap_or_default();
        for split in plans.iter().flat_map(|plan| splits(plan, &settings)) {
            report::print(&format!("warning: {split}\n"));
            worst = if args.strict { Code::Config } else { worst };
        }
    }
    if let Some(warning) = capacity::exceeded(&plans) {
        report::print(&format!("{warning}\n"));
        worst = if args.strict { Code::Config } else { worst };
    }
    for wrong in together::contradictions(&plans) {
        report::print(&format!("error: {wrong}\n"));
        worst = Code::Config;
    }
    worst.into()
}

/// What is printed about one file, and the exit code it deserves.
fn check(file: &Path, options: &Options, strict: bool) -> (String, Code, Option<Plan>) {
    let (plan, diagnostics) = match tree::load(file, options) {
        Ok((plan, warnings)) => (Some(plan), warnings),
        Err(errors) => (None, errors),
    };
    let mut text: String = diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    let missing = plan.as_ref().map(contain::missing_images).unwrap_or_default();
    text.extend(missing.iter().map(|missing| format!("warning: {missing}\n")));
    let summary = summary(&diagnostics);
    match &plan {
        Some(plan) => {
            let services = count(plan.workers.len(), "service");
            let summary =
                if diagnostics.is_empty() { "no errors".to_owned() } else { format!("no errors, {summary}") };
            text += &format!("{}: {services}, {summary}\n", file.display());
            text += &remark(plan, file).unwrap_or_default();
        }
        None => text += &format!("{summary}; nothing was changed\n"),
    }
    let bad = plan.is_none() || (strict && !(diagnostics.is_empty() && missing.is_empty()));
    (text, if bad { Code::Config } else { Code::Done }, plan)
}

/// Services that do not depend on each other, and one could end all: that is the rule, and seldom wanted.
fn remark(plan: &Plan, file: &Path) -> Option<String> {
    let accounts = failing::accounts(&plan.tree);
    let services = plan.workers.len();
    let ends = |(above, paths): &(String, Vec<String>)| {
        let worst = failing::outcome(&plan.tree, &paths[..1])?;
        Some((above.clone(), paths.clone(), worst.tree_ended?))
    };
    let (above, paths, after) = accounts.iter().take(MAX_ACCOUNTS).find_map(ends).filter(|_| services > 1)?;
    let whom = if paths.len() > 1 { format!("one service of {above}") } else { paths[0].clone() };
    let after = format::about(after);
    let text = input::peek(file, limits::FILE_SIZE.max)
        .and_then(|bytes| encoding::decode(&bytes).ok())
        .unwrap_or_default();
    let heads = |line: &str| line.split('#').next().is_some_and(|head| head.trim() == "[defaults]");
    let has_defaults = text.lines().any(heads);
    let place = if has_defaults {
        "this below [defaults]:\n"
    } else {
        "these lines above the first [[child]]:\n[defaults]\n"
    };
    Some(format!(
        "remark: {whom} that keeps crashing ends the whole tree after {after}: {} gives up\n\
         hint: to keep the others running, write {place}limit = {{ exhausted = \"park\", retry_after = \"1m\" }}\n",
        plan.tree.id
    ))
}

/// So many supervisors are looked at.
const MAX_ACCOUNTS: usize = 8;

/// `2 errors, 1 warning`.
pub fn summary(diagnostics: &[Diagnostic]) -> String {
    let errors = diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error).count();
    let parts = [(errors, "error"), (diagnostics.len() - errors, "warning")];
    let parts: Vec<String> = parts.iter().filter(|(n, _)| *n > 0).map(|(n, what)| count(*n, what)).collect();
    parts.join(", ")
}

fn count(n: usize, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

/// `NAME=VALUE` of `--var`.
pub fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("a variable is given as NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Reads a tree for a verb that needs a plan; what is wrong goes to standard output, as `check` prints it.
pub fn reading(file: &Path, options: &Options) -> Result<(tree::Reading, Plan), Failure> {
    let mut reading = tree::read(file, options);
    match reading.plan.take() {
        Some(plan) => Ok((reading, plan)),
        None => {
            report::print(
                &reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect::<String>(),
            );
            let message = format!("cannot read {}: {}", file.display(), summary(&reading.diagnostics));
            Err(Failure::new(Code::Config, message))
        }
    }
}
