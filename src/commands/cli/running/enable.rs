//! `woodward enable`: makes a tree start at boot, with the variables and the environment that it
//! needs.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_host::os::procfs;
use woodward_host::record::format::printable;
use woodward_host::record::is_journal_unreadable;
use woodward_host::settings::boot::{self, Environment};
use woodward_model::plan::programs::{self, DEFAULT_PATH};
use woodward_model::plan::{Output, Passes, Plan};
use woodward_model::safe_path;
use woodward_model::tree::syntax::head;
use woodward_model::tree::{self, Options};
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input;
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::{encoding, shell_quote};
use woodward_runtime::saved;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::{self, Target};
use woodward_server::daemon::trees::{
    absolute, cannot_read_settings, linked_directory, through_links, variable,
};

use crate::systemd::boot_unit::{self, BootUnit};

/// Start a tree at boot, without starting or stopping anything now
///
/// It puts a pointer to the file into the `trees` directory, and enables a
/// systemd unit: a system unit for root, and a user unit for other users. It
/// keeps the --var values of the running tree, PATH, and the environment
/// variables that the tree refers to. Repeat the command if they change.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Save a variable for a tree that is not running
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    report::end(enable(args).map(|()| Code::Done))
}

pub(super) fn boot_directory() -> Result<PathBuf, Failure> {
    woodward_host::settings::load(&[]).map_err(cannot_read_settings)?;
    boot::directory()
        .ok_or_else(|| Failure::new(Code::Failed, "cannot find your trees: HOME is not set"))
}

fn enable(args: &Args) -> Result<(), Failure> {
    let file = absolute(&head::follow_pointer(&through_links(&args.file)));
    let mut options = Options { vars: args.vars.clone(), ..boot::tree_options() };
    let id = match head::tree_id(&file, &options) {
        Some(id) => id,
        None => load(&file, &file, &options)?.tree.id.to_string(),
    };
    crate::systemd::claim::Claims::read().take(&id, false)?;
    let entry = choose_entry(&file, &id)?;
    let unit = BootUnit::of(&entry);
    if let Some(unit) = &unit
        && unit.is_shared()
        && let Some((name, _)) = unit.directory_variables().into_iter().next()
    {
        let message =
            format!("cannot enable {id}: woodward.service does not get your {name} at boot");
        return Err(Failure::new(Code::Failed, message)
            .hint(format!("unset {name}, and repeat the command")));
    }

    let client = match args.target.client() {
        Err(failure) if failure.code == Code::NoDaemon => None,
        client => Some(client?),
    };
    let runs_tree = |endpoint: &&Endpoint| endpoint.daemon.trees.contains(&id);
    let running = client
        .as_ref()
        .and_then(|client| Some((client, client.endpoints().iter().find(runs_tree)?)));

    let mut working_directory = linked_directory().or_else(|| std::env::current_dir().ok());
    if let Some((environment, directory)) = running.and_then(|(_, endpoint)| manual_start(endpoint))
    {
        working_directory = Some(as_entered(directory, &environment, &file));
        options.environment.extend(environment);
    }
    for (name, value) in boot::kept_environment(&entry) {
        options.environment.entry(name).or_insert(value);
    }

    let plan = keep_variables(args, &file, &entry, &id, &mut options, running)?;
    let environment = needed_environment(&plan, &options);
    let json = format!("{:#}\n", serde_json::json!(environment));
    boot_unit::write(&boot::environment_file(&entry), &json, 0o600)?;
    if entry.symlink_metadata().is_err() {
        let include = toml::Value::from(file.to_string_lossy().as_ref());
        boot_unit::write(&entry, &format!("include = {include}\n"), 0o644)?;
        report::print(&format!("wrote {}\n", entry.display()));
    }
    super::disable::mark_disabled(&entry, false)?;
    let names: Vec<&str> = environment.keys().map(String::as_str).collect();
    report::print(&format!(
        "kept {} in {}\n",
        names.join(", "),
        boot::environment_file(&entry).display()
    ));

    let inherits_directory =
        plan.workers.iter().any(|it| it.working_directory.is_none() && !it.task);
    if !inherits_directory {
        working_directory = None;
    }

    if let Some((client, endpoint)) = running {
        print_revision_notes(client, endpoint, &id);
    }

    if nix::unistd::geteuid().is_root() {
        warn_about_other_accounts(&options, &environment);
    }

    match unit {
        Some(unit) => {
            enable_unit(&unit, &entry, &plan, working_directory.as_deref(), running.is_some())
        }
        None => {
            explain_missing_unit(&entry, &id, working_directory.as_deref());
            Ok(())
        }
    }
}

/// Names the files and directories through which another account could choose what root runs at
/// boot.
fn warn_about_other_accounts(options: &Options, environment: &Environment) {
    let seen = options.files.seen();
    let tree_files =
        seen.contents().map(|(path, _)| encoding::to_path(path)).filter(|path| is_toml(path));
    for file in tree_files.filter(|file| safe_path::is_open_to_others(file)) {
        print_stderr(format_args!(
            "warning: another account can change {}, and so run commands as root at boot\n\
             hint: give the file and the directories above it to root, or run woodward enable as that account",
            file.display()
        ));
    }

    let search_path = environment.get("PATH").into_iter().flat_map(|path| path.split(':'));
    for directory in
        search_path.filter(|directory| safe_path::is_open_to_others(Path::new(directory)))
    {
        print_stderr(format_args!(
            "warning: the kept PATH has {directory}, where another account can put programs that root runs at boot\n\
             hint: start woodward without that directory in PATH, and repeat the command"
        ));
    }
}

/// Prints the notes that `status` has about a running tree. They say how a boot would differ from
/// what runs.
fn print_revision_notes(client: &Client, endpoint: &Endpoint, id: &str) {
    let revisions = client
        .call_or_warn(endpoint, requests::Revisions::default(), "the revisions")
        .unwrap_or_default();
    for notice in
        revisions.iter().filter(|it| it.in_effect && it.tree == id).flat_map(|it| &it.notices)
    {
        print_stderr(format_args!("note: {}", printable(notice)));
    }
}

/// Loads the tree in `file` as a boot would that finds `entry` in the `trees` directory.
fn load(file: &Path, entry: &Path, options: &Options) -> Result<Plan, Failure> {
    let reading = tree::read_without_keys(file, options)
        .beside(|| tree::mount_points_in(&boot::installed(), options))
        .admit(entry, |_| Vec::new());
    let loaded = reading.into_result().map_err(|diagnostics| {
        for diagnostic in &diagnostics {
            print_stderr(diagnostic);
        }
        let hint = if file.exists() {
            "fix the errors, or add the missing variables with --var"
        } else {
            "name the tree file, which starts all its services at boot: woodward enable FILE"
        };
        Failure::new(Code::Config, format!("cannot enable {}: it would not start", file.display()))
            .hint(hint)
    });
    Ok(loaded?.0)
}

/// Returns the file in the `trees` directory that starts the tree, or is going to.
fn choose_entry(file: &Path, id: &str) -> Result<PathBuf, Failure> {
    let directory = boot_directory()?;
    if let Some(entry) = boot::entry_of_file(file) {
        return Ok(entry);
    }

    let entry = directory.join(format!("{id}.toml"));
    match boot::entries(&directory)
        .into_iter()
        .find(|other| *other == entry || boot::tree_of(other) == id)
    {
        Some(other) => {
            let other = head::follow_pointer(&other);
            let message = format!(
                "cannot enable {}: {id} already starts from {}",
                file.display(),
                other.display()
            );
            Err(Failure::new(Code::Failed, message)
                .hint(format!("remove {} first", entry.display())))
        }
        None => Ok(entry),
    }
}

/// Returns the environment and the working directory of a daemon that an operator has started.
/// Those of a unit are what this command is meant to correct.
fn manual_start(endpoint: &Endpoint) -> Option<(Environment, PathBuf)> {
    let pid = endpoint.daemon.pid.cast_signed();
    let arguments = procfs::of(pid).arguments();
    if arguments.is_empty() || arguments.iter().any(|argument| argument == "--notified") {
        return None;
    }
    Some((woodward_host::os::environment_of(pid), procfs::of(pid).link("cwd")?))
}

/// Returns a daemon's working directory with the symbolic links through which its shell has entered
/// it. If such a link has been switched since, it still counts as long as it leads to the tree
/// file.
fn as_entered(directory: PathBuf, environment: &Environment, file: &Path) -> PathBuf {
    let is_valid = |entered: &PathBuf| {
        let target = input::resolved(entered);
        entered.is_absolute()
            && (target == directory || target != *entered && file.starts_with(entered))
    };
    environment.get("PWD").map(PathBuf::from).filter(is_valid).unwrap_or(directory)
}

/// Saves the variables of the running tree, or those of `--var`. Returns the plan that the next
/// boot gets.
fn keep_variables(
    args: &Args,
    file: &Path,
    entry: &Path,
    id: &str,
    options: &mut Options,
    running: Option<(&Client, &Endpoint)>,
) -> Result<Plan, Failure> {
    let mut names: Vec<String> = args.vars.iter().map(|(name, _)| name.clone()).collect();
    if let Some((client, endpoint)) = running {
        if !names.is_empty() {
            let file = shell_quote(&[file.display().to_string()]);
            return Err(Failure::usage(format!("cannot enable {id} with --var: it is running"))
                .hint(format!(
                    "run woodward apply {file} --var NAME=VALUE, and then woodward enable {file}"
                )));
        }
        let request = requests::SaveVariables { tree: Some(id.to_string()), ..Default::default() };
        names = client.call(endpoint, request)?;
    }

    let places = target::host().places(id, None, None).ok();
    let state = places.and_then(|places| Some(places.history?.parent()?.to_owned()));
    let kept = state.as_deref().map(|state| saved::stored_variables(state, id)).unwrap_or_default();
    if running.is_some()
        && let Some(name) = names.iter().find(|name| kept.iter().all(|(other, _)| other != *name))
    {
        let message = format!(
            "cannot enable {id}: {name} is saved in a state directory that a boot does not use"
        );
        return Err(Failure::new(Code::Failed, message)
            .hint("shut the tree down, and repeat the command with --var NAME=VALUE"));
    }

    options.vars = saved::overlay(&kept, args.vars.clone());
    let plan = load(file, entry, options)?;
    if !args.vars.is_empty() {
        saved::store_variables(state.as_deref(), id, &args.vars)?;
    }
    if !names.is_empty() {
        report::print(&format!("saved the variables {}\n", names.join(", ")));
    }
    Ok(plan)
}

/// Returns `PATH` and the variables that the files of a tree refer to, with their present values.
fn needed_environment(plan: &Plan, options: &Options) -> Environment {
    let seen = options.files.seen();
    let texts: Vec<_> =
        seen.contents().map(|(_, content)| String::from_utf8_lossy(content)).collect();
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let references = texts.iter().flat_map(|text| text.split("env.").skip(1));
    let mut names: Vec<&str> =
        references.filter_map(|rest| rest.split(|c| !is_in_name(c)).next()).collect();

    for worker in &plan.workers {
        if let Passes::Names(passed) = &worker.passes {
            names.extend(passed.iter().map(String::as_str));
        }
    }

    let mut environment = options.environment.clone();
    environment.retain(|name, _| {
        let is_needed = names.contains(&name.as_str()) || name.starts_with("WOODWARD_VAR_");
        is_needed && !tree::is_private_variable(name)
    });

    let search_path = options.environment.get("PATH").map_or(DEFAULT_PATH, String::as_str);
    let directories: Vec<&str> = search_path.split(':').filter(|it| it.starts_with('/')).collect();
    environment.insert("PATH".to_owned(), directories.join(":"));
    environment
}

fn enable_unit(
    unit: &BootUnit,
    entry: &Path,
    plan: &Plan,
    working_directory: Option<&Path>,
    is_running: bool,
) -> Result<(), Failure> {
    // Lingering may start the user's systemd, which must not find the unit enabled and start it
    // now.
    let lingers = unit.linger();
    unit.enable(entry, working_directory)?;
    report::print(&format!("enabled {}\n", unit.name));

    if unit.is_shared() {
        // A proxy for a container or a unit does not pass its directory on.
        let is_inherited = plan.workers.iter().any(|it| {
            it.working_directory.is_none()
                && it.external.is_none()
                && it.container.is_none()
                && it.unit.is_none()
        });
        warn_about_sharing(entry, working_directory.filter(|_| is_inherited));
    }
    let uses_journal =
        plan.workers.iter().any(|it| !matches!(it.output, Output::File { .. } | Output::Null));
    if uses_journal && is_journal_unreadable() {
        print_stderr(
            "warning: the journal of this host is volatile, so you cannot read what the unit writes to it, and woodward logs has only recent lines\n\
             hint: set output = { file = \"...\" } in the tree, or run sudo mkdir /var/log/journal && sudo journalctl --flush",
        );
    }
    if let Some(warning) = unit.stop_timeout_warning(plan) {
        print_stderr(warning);
    }
    lingers?;

    let now = if is_running {
        "it keeps running as it is".to_owned()
    } else if unit.is_shared() && unit.is_active() {
        format!(
            "to start it now, run woodward apply {}",
            shell_quote(&[entry.display().to_string()])
        )
    } else {
        format!("to start it now, run {}", unit.command("start"))
    };
    report::print(&format!("{} will start at boot; {now}\n", plan.tree.id));
    Ok(())
}

/// Names what the trees of one woodward cannot each have their own way.
fn warn_about_sharing(entry: &Path, working_directory: Option<&Path>) {
    if let Some(directory) = working_directory {
        print_stderr(format_args!(
            "warning: at boot, the services without a working_directory will not run in {}\n\
             hint: write that directory as their working_directory",
            directory.display()
        ));
    }

    let mut entries = boot::entries(entry.parent().unwrap_or(entry));
    entries.retain(|other| !head::is_disabled(other));
    let shared = boot::environment(&entries);
    for other in &entries {
        let own = boot::kept_environment(other);
        let tree = boot::tree_of(other);
        for name in own.keys().filter(|name| *name != "PATH" && shared.get(*name) != own.get(*name))
        {
            print_stderr(format_args!(
                "warning: at boot, {tree} will get the {name} of another tree, because they share a woodward\n\
                 hint: use a variable of the tree, or an environment_file"
            ));
        }

        let options = Options::of_this_process();
        let workers = tree::read_without_keys(&head::follow_pointer(other), &options)
            .plan
            .map(|it| it.workers);
        let mut names: Vec<String> =
            workers.into_iter().flatten().filter_map(|it| it.command.into_iter().next()).collect();
        names.stable_sort();
        names.dedup();
        for name in names.iter().filter(|name| !name.contains('/')) {
            let find = |environment: &Environment| {
                let search_path = environment.get("PATH").map_or(DEFAULT_PATH, String::as_str);
                programs::search(name, search_path, Path::new("/"), None).ok()
            };
            if let (Some(meant), Some(found)) = (find(&own), find(&shared))
                && input::resolved(meant.parent().unwrap_or(&meant))
                    != input::resolved(found.parent().unwrap_or(&found))
            {
                print_stderr(format_args!(
                    "warning: at boot, {tree} will run {} instead of {}, because the trees share a woodward and its PATH\n\
                     hint: write the full path in the command",
                    found.display(),
                    meant.display()
                ));
            }
        }
    }
}

fn explain_missing_unit(entry: &Path, id: &str, working_directory: Option<&Path>) {
    let quoted = |path: &Path| shell_quote(&[path.display().to_string()]);
    let why = if boot::has_own_settings() {
        "a unit would not get WOODWARD_SETTINGS or WOODWARD_TREES"
    } else {
        "systemd does not run on this host"
    };
    let program = std::env::current_exe().unwrap_or_else(|_| "woodward".into());
    let change_directory =
        working_directory.map(|it| format!("cd {} && ", quoted(it))).unwrap_or_default();

    print_stderr(format_args!(
        "warning: no unit was enabled, because {why}; {id} starts at boot only if something runs woodward then\n\
         hint: if nothing does, add this to your crontab: @reboot {change_directory}{} run -d {}",
        quoted(&program),
        quoted(entry)
    ));
}
