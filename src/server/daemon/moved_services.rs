//! Keeps an upgrade from 0.10 from moving a service to another working directory.
//!
//! 0.10 ran a service without `working_directory` in woodward's own directory. An upgrade restarts
//! nothing, so the service would move only at its next crash, and would then miss its data.

use std::path::{Path, PathBuf};

use woodward_model::plan::Plan;
use woodward_model::tree::{self, Options};
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::{encoding, shell_quote};
use woodward_runtime::recovery::applied::Applied;

/// Fails if one of the `plans` of a run of 0.10 gives a service another directory than it has, or
/// a path that a deploy can redirect. The calling process must have the working directory of the
/// keeper.
pub(super) fn check(applied: &Applied, plans: &[Plan]) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut commands = Vec::new();

    for (source, plan) in applied.sources().iter().zip(plans) {
        // The services of an init still inherit their directory, as all services did in 0.10.
        let options =
            Options { vars: source.vars.clone(), init: true, ..applied.options_as_seen() };
        let Ok((earlier, _)) = tree::load(&source.file, &options) else { continue };

        let known = lines.len();
        for (old, new) in earlier.workers.iter().zip(&plan.workers) {
            let from = old.working_directory.as_deref().unwrap_or(Path::new("."));
            let (Some(to), Some(base)) = (&new.working_directory, &new.tree_directory) else {
                continue;
            };
            if from == to {
                continue;
            }

            if !input::is_same_file(Path::new("."), base) {
                lines.push(describe(&new.path, from, to));
            } else if base.ancestors().any(Path::is_symlink) {
                lines.push(describe_link(&new.path, from, to));
            }
        }
        if lines.len() > known {
            let file = shell_quote(&[source.file.display().to_string()]);
            commands.push(format!("woodward apply {file}"));
        }
    }

    if lines.is_empty() {
        return Ok(());
    }
    let message = format!(
        "cannot take over: services now run in the directory of their tree file by default, so these would move at their next start:\n{}",
        lines.join("\n")
    );
    Err(Failure::new(Code::Config, message).hint(format!(
        "write that line in the table of each service; if its `user` cannot enter that directory, grant access, or write \"/\" if the service uses no relative path; \
         apply it with {}, which restarts them once; if a socket is then already in use, apply again, and do not roll back; then repeat the upgrade",
        commands.join(" and ")
    )))
}

/// Describes a service that is in its new directory now, and leaves it when a link is switched.
fn describe_link(service: &str, from: &Path, to: &Path) -> String {
    let from = std::path::absolute(from).unwrap_or_else(|_| to.to_owned());
    let from: PathBuf = from.components().collect();
    format!(
        "  {service}, as soon as a symbolic link in {} is switched; write {} to stay, or {} to follow the link",
        to.display(),
        line_for(&from),
        line_for(to)
    )
}

fn describe(service: &str, from: &Path, to: &Path) -> String {
    let Ok(from) = std::path::absolute(from) else {
        return format!(
            "  {service}, from a deleted directory to {}; write {}",
            to.display(),
            line_for(to)
        );
    };
    let from: PathBuf = from.components().collect();
    format!("  {service}, from {} to {}; write {}", from.display(), to.display(), line_for(&from))
}

fn line_for(directory: &Path) -> String {
    let text = encoding::from_path(directory).replace("${", "$${");
    format!("working_directory = {}", toml::Value::from(text))
}
