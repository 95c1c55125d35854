//! Selects the trees to run, and reads and validates them completely before anything is bound or
//! started.

use std::path::{Component, Path, PathBuf};

use woodward_host::settings::{Refused, Settings};
use woodward_model::plan::failover::{self, Site};
use woodward_model::plan::{Plan, WorkerPlan, sockets, together};
use woodward_model::tree::syntax::head::follow_pointer;
pub use woodward_model::tree::syntax::head::{is_id, literal_tree_id};
use woodward_model::tree::{self, Options, Reading};
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::values::pluralize;

/// The options that select the trees to run.
#[derive(clap::Args)]
pub struct Trees {
    /// Tree files [default: all files in the `trees` directory]
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Set a variable of the trees
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    pub vars: Vec<(String, String)>,
    /// Run only the subtree at this path, as a separate tree
    #[arg(long, value_name = "PATH")]
    pub at: Option<String>,
    /// Act as an init process even when not running as PID 1
    #[arg(long)]
    pub init: bool,
}

pub fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Reads the files, and returns their plans and warnings. All errors are printed, and `Err` carries
/// the exit code.
pub fn plans(trees: &Trees) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let files = trees.files.iter().map(|file| (file.as_path(), trees.vars.as_slice()));
    read(files, &options(trees))
}

/// Returns the options for reading the files, apart from the variables.
pub fn options(trees: &Trees) -> Options {
    let mut options = woodward_host::settings::boot::tree_options();
    options.environment.extend(woodward_host::settings::boot::environment(&trees.files));
    Options { init: options.init || trees.init, at: trees.at.clone(), ..options }
}

/// Like [`plans`], but each file has its own variables.
pub(crate) fn read<'t>(
    files: impl Iterator<Item = (&'t Path, &'t [(String, String)])>,
    options: &Options,
) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    read_with(files, options, &|_, reading| reading)
}

/// Like [`read`], for files on the disk that are about to take effect. `given` are the paths by
/// which they were named, and `earlier` returns the services of the last revision of a file and ID.
pub fn admit<'t>(
    files: impl Iterator<Item = (&'t Path, &'t [(String, String)])>,
    options: &Options,
    given: &[PathBuf],
    earlier: &dyn Fn(&Path, &str) -> Vec<WorkerPlan>,
) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    read_with(files, options, &|file, reading| {
        let reading = reading.beside(|| tree::mount_points_in(given, options));
        reading.admit(pointer_to(file, given), |id| earlier(file, id))
    })
}

/// Returns the pointer file among `given` that stands for `file`, or else `file` itself.
pub(super) fn pointer_to<'p>(file: &'p Path, given: &'p [PathBuf]) -> &'p Path {
    let pointer = given.iter().find(|given| *given != file && follow_pointer(given) == file);
    pointer.map_or(file, PathBuf::as_path)
}

fn read_with<'t>(
    files: impl Iterator<Item = (&'t Path, &'t [(String, String)])>,
    options: &Options,
    judge: &dyn Fn(&Path, Reading) -> Reading,
) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let mut plans: Vec<Plan> = Vec::new();
    let mut all = Vec::new();
    for (file, vars) in files {
        let options = Options { vars: vars.to_vec(), ..options.clone() };
        let Reading { plan, diagnostics, .. } =
            judge(file, tree::read_without_keys(file, &options));
        all.extend(diagnostics);
        plans.extend(plan);
    }

    let errors = all.iter().filter(|d| d.severity == Severity::Error).count();
    let config = |message| Failure::new(Code::Config, message);
    if errors > 0 {
        for diagnostic in &all {
            print_stderr(diagnostic);
        }
        let errors = pluralize(errors, "error");
        // systemd does not restart woodward after a configuration error.
        let code = if options.files.lacks_mount() { Code::TryAgain } else { Code::Config };
        return Err(Failure::new(code, format!("cannot run: {errors}; nothing was started")));
    }

    for (n, plan) in plans.iter().enumerate() {
        if plans[..n].iter().any(|other| other.tree.id == plan.tree.id) {
            let message =
                format!("cannot run: two trees are called {}; nothing was started", plan.tree.id);
            return Err(config(message).hint("give each tree its own id"));
        }
    }
    for (n, plan) in plans.iter().enumerate() {
        if let Some((address, first, second)) =
            plans[..n].iter().find_map(|other| sockets::shared(other, plan))
        {
            let message = format!("cannot run: {second} and {first} both listen on {address}");
            return Err(config(format!("{message}; nothing was started")));
        }
    }

    if let Some(wrong) = together::contradictions(&plans).first() {
        return Err(config(format!("cannot run: {wrong}; nothing was started")));
    }
    Ok((plans, all))
}

/// Refuses a `strict` group on a host that does not offer what it asks for, and reports which
/// failure would split it.
pub(crate) fn check_strict_groups(plans: &[Plan], settings: &Settings) -> Result<(), Failure> {
    let splits: Vec<String> =
        plans.iter().flat_map(|plan| split_brain_risks(plan, settings)).collect();
    if splits.is_empty() {
        Ok(())
    } else {
        let message = format!("cannot run: {}; nothing was started", splits.join("\ncannot run: "));
        Err(Failure::new(Code::Config, message)
                .hint("fix the settings (run woodward settings to see them), or remove policy = \"strict\" from the tree file"))
    }
}

/// Returns the reasons why a `strict` group cannot run on this host.
pub fn split_brain_risks(plan: &Plan, settings: &Settings) -> Vec<String> {
    let Some(failover) = &plan.failover else { return Vec::new() };
    let watchdog = !settings.watchdog_device.as_os_str().is_empty();
    let site = Site { members: settings.etcd.0.len(), watchdog };
    let splits = failover.splits(failover::guarded(plan), site).into_iter();
    splits.map(|split| format!("{} is strict, and {split}", plan.tree.id)).collect()
}

/// Returns the failure of a command that would start services with invalid settings.
pub fn cannot_run_with_settings(refused: Refused) -> Failure {
    settings_failure(&refused, |errors| {
        format!("cannot run: {errors} in the settings; nothing was started")
    })
}

/// Returns the failure of a command that only reads invalid settings.
#[cfg(feature = "full")]
pub fn cannot_read_settings(refused: Refused) -> Failure {
    settings_failure(&refused, |errors| format!("cannot read the settings: {errors}"))
}

fn settings_failure(refused: &Refused, summary: impl Fn(&str) -> String) -> Failure {
    let errors = pluralize(refused.0.len(), "error");
    let message = format!("{refused}\n{}", summary(&errors));
    Failure::new(Code::Config, message)
        .hint("fix the settings, then check them with woodward settings")
}

pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns the path of a tree file with the symbolic links kept through which the shell entered the
/// current directory.
///
/// After `cd current`, `site.toml` means `current/site.toml`, also when the link later points to
/// another release.
pub fn through_links(file: &Path) -> PathBuf {
    match linked_directory() {
        Some(directory) if !has_parent_component(file) => absolute(&directory.join(file)),
        _ => file.to_owned(),
    }
}

/// Returns `$PWD` if it names the current directory through a symbolic link.
pub fn linked_directory() -> Option<PathBuf> {
    let logical = PathBuf::from(std::env::var_os("PWD")?);
    let physical = std::env::current_dir().ok()?;
    let is_link = logical.is_absolute() && !has_parent_component(&logical) && logical != physical;
    (is_link && logical.canonicalize().ok()? == physical).then_some(logical)
}

fn has_parent_component(path: &Path) -> bool {
    path.components().any(|part| part == Component::ParentDir)
}

/// Warns of a tree that is Pacemaker's to start, unless its resource agent is starting it.
pub fn outside_pacemaker(plans: &[Plan]) -> Option<String> {
    if woodward_host::os::pacemaker::is_under_agent() {
        return None;
    }
    let id = &plans.iter().find(|plan| plan.pacemaker.is_some())?.tree.id;
    let all = plans.iter().map(|plan| &*plan.tree.id).collect::<Vec<_>>().join(" ");
    Some(format!(
        "warning: {id} has engine = \"pacemaker\", so this is a second copy if Pacemaker runs it on another node\n\
         hint: unless this is a test, run woodward shutdown {all}, and then woodward cluster start {id}"
    ))
}

/// Returns the tree files in the directory `trees`, sorted by name. Fails if there are none.
pub fn installed_tree_files(trees: &Path) -> Result<Vec<PathBuf>, Failure> {
    let files = match woodward_runtime::recovery::boot::tree_files_in(trees) {
        Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {
            return Err(Failure::new(
                Code::Config,
                format!("cannot read {}: {error}", trees.display()),
            ));
        }
        files => files.unwrap_or_default(),
    };
    if files.is_empty() {
        let message = format!("cannot run: no tree file given, and none in {}", trees.display());
        Err(Failure::usage(message).hint("name a tree file: woodward run FILE"))
    } else {
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editor_lock_files_are_not_tree_files() {
        let trees = tempfile::tempdir().expect("a directory");
        std::fs::write(trees.path().join("site.toml"), "").expect("written");
        std::os::unix::fs::symlink("user@host.4711", trees.path().join(".#site.toml"))
            .expect("a link");
        let found = installed_tree_files(trees.path()).ok();
        assert_eq!(found, Some(vec![trees.path().join("site.toml")]));
    }
}
