//! Loads the trees and settings that a daemon starts with. A daemon that follows another one falls
//! back to saved copies, because running services need supervision even if the files have become
//! invalid.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::unistd::Gid;
use woodward_host::os::Found;
use woodward_host::record::Record;
use woodward_host::record::events::typed::Notice;
use woodward_host::settings::{self, Loaded, Refused, Setting, Settings};
use woodward_model::import::supervisord::direct::LOG_SUFFIX_VARIABLE;
use woodward_model::plan::{Plan, accounts, external};
use woodward_model::tree::named_files::{self, Hashing};
use woodward_model::tree::syntax::head;
use woodward_model::tree::{self, Files, Options};
use woodward_model::util::atomic_file;
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::changes::{notice, stored_users};
use woodward_runtime::hosts::groups::{GIVEN_TOKEN, Groups, Token, token};
use woodward_runtime::recovery::applied::{Applied, SETTINGS_FILE, Source, StartCommand};
use woodward_runtime::recovery::boot::NextStart;
use woodward_runtime::saved::Saved;

use super::Args;
use super::trees::{self, cannot_run_with_settings};

/// The trees that this daemon starts with.
pub(super) struct InitialTrees {
    pub(super) plans: Vec<Plan>,
    pub(super) warnings: Vec<Diagnostic>,
    pub(super) applied: Applied,
    /// Whether this daemon continues an earlier daemon's run. That can be so with no service
    /// running, as on a standby node or during a backoff.
    pub(super) is_successor: bool,
    pub(super) saved: Saved,
}

/// Checks that the trees and settings can be loaded the way the next daemon of this run would load
/// them.
pub(super) fn check_startup(args: &Args) -> Result<(), Failure> {
    let loaded = settings::load(&args.set).map_err(cannot_run_with_settings)?;
    #[cfg_attr(
        not(feature = "full"),
        allow(unused_variables, reason = "the small build does not use etcd")
    )]
    let (plans, _) = match Applied::kept(&args.run) {
        Some(applied) => load_for_trial(applied, &loaded.settings)?,
        None => trees::plans(&args.trees)?,
    };
    socket_group(&loaded.settings)?;

    #[cfg(feature = "full")]
    super::etcd_trial::check(args, &plans, &loaded.settings)?;
    Ok(())
}

/// Loads the applied trees, and fails if taking them over would move a service, or if their
/// files are refused.
fn load_for_trial(
    applied: Applied,
    settings: &Settings,
) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let may_move = applied.has_earlier_defaults();
    let applied = applied.with_trees(settings::boot::all_directories(Some(settings)));
    let (plans, warnings) = load_applied_trees(&applied)?;

    let refused = check_files_on_disk(&applied, &plans);
    let moved = if may_move { super::moved_services::check(&applied, &plans) } else { Ok(()) };
    match (refused, moved) {
        (Ok(()), Ok(())) => Ok((plans, warnings)),
        (Err(failure), Ok(())) | (Ok(()), Err(failure)) => Err(failure),
        // A package has already replaced the program, so the operator must learn of both before the
        // next boot.
        (Err(refused), Err(moved)) => {
            Err(Failure { message: format!("{}\n{}", refused.message, moved.message), ..moved })
        }
    }
}

/// Fails if this binary would refuse the files of the `running` trees at their next start. Files
/// with errors are not judged, because no release would start them.
fn check_files_on_disk(applied: &Applied, running: &[Plan]) -> Result<(), Failure> {
    let given = applied.start_command().map(StartCommand::files_now).unwrap_or_default();
    let mut errors = Vec::new();
    for Source { file, vars, .. } in applied.sources() {
        let options = Options { vars: vars.clone(), ..applied.options() };
        let reading = tree::read_without_keys(file, &options);
        if reading.plan.is_some() {
            let reading = reading.beside(|| applied.mount_points_beside(file));
            let earlier = |id: &str| tree::running_users(running, id).unwrap_or_default();
            let diagnostics = reading.admit(trees::pointer_to(file, &given), earlier).diagnostics;
            let refusals = diagnostics.iter().filter(|it| it.severity == Severity::Error);
            errors.extend(refusals.map(Diagnostic::to_string));
        }
    }

    if errors.is_empty() {
        return Ok(());
    }
    let errors = errors.join("\n");
    let message = format!("the next start would refuse these tree files:\n{errors}");
    Err(Failure::new(Code::Config, message)
        .hint("correct the files, run woodward apply FILE, and repeat the upgrade"))
}

fn load_applied_trees(applied: &Applied) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let files =
        applied.sources().iter().map(|source| (source.file.as_path(), source.vars.as_slice()));
    trees::read(files, &applied.options_as_seen())
}

/// Loads the trees. A daemon that follows another uses the saved copy of the applied files, and so
/// does one whose command line is that of the services that it finds running. Any other daemon
/// reads the files on disk.
///
/// Services that are found running are then compared with the files as in an apply. The files are
/// then read with the environment and host name that the run started with, so that a different
/// login or systemd invocation restarts nothing.
pub(super) async fn load_initial_trees(
    args: &Args,
    settings: Option<&Settings>,
    found: &[Found],
    takeover_warnings: &mut Vec<String>,
) -> Result<InitialTrees, Failure> {
    named_files::leave_out_own(&args.run, args.history.as_deref());

    let running = !found.is_empty();
    let kept = Applied::kept(&args.run);
    let had_earlier_defaults = kept.as_ref().is_some_and(Applied::has_earlier_defaults);
    let mut earlier =
        kept.map(|applied| applied.with_trees(settings::boot::all_directories(settings)));
    if let Some(earlier) = &mut earlier {
        earlier.note_inheriting(found, had_earlier_defaults);
    }
    if let Some(earlier) = &mut earlier
        && (running || earlier.is_ours())
    {
        *takeover_warnings = resume_environment(earlier, args, found, had_earlier_defaults);
    }
    if let Some(applied) = &earlier
        && applied.is_ours()
    {
        let (plans, _) = load_applied_trees(applied)?;
        if had_earlier_defaults {
            takeover_warnings.extend(warn_about_oneshots(&plans));
        }
        let mut applied = applied.clone();
        if applied.start_command().is_none() {
            applied = applied.started_by(start_command(args, settings));
        }
        // If saving fails, the next daemon finds out again.
        let _ = applied.keep();
        return Ok(InitialTrees {
            plans,
            warnings: Vec::new(),
            applied,
            is_successor: true,
            saved: Saved::resume(args.history.as_deref(), &args.run),
        });
    }

    let command = start_command(args, settings);
    if let Some(earlier) = &earlier
        && running
        && earlier.was_started_by(&command, args.trees.at.as_deref())
        && let Ok((plans, _)) = load_applied_trees(earlier)
    {
        if had_earlier_defaults {
            takeover_warnings.extend(warn_about_oneshots(&plans));
        }
        let applied = earlier.clone().taken_over().started_by(command);
        if applied.differs_from_disk() {
            print_stderr(
                "the files have changed, but the last applied configuration stays in effect; to change that, run woodward apply",
            );
        }
        // If saving fails, the next daemon takes over in the same way.
        let _ = applied.keep();
        let saved = Saved::open(args.history.as_deref(), &args.run, earlier.sources());
        return Ok(InitialTrees {
            plans,
            warnings: Vec::new(),
            applied,
            is_successor: true,
            saved,
        });
    }

    load_from_disk(args, settings, command, earlier, running).await
}

/// Loads the trees from their files. If services are `running`, they belong to the `earlier` run.
async fn load_from_disk(
    args: &Args,
    settings: Option<&Settings>,
    command: StartCommand,
    earlier: Option<Applied>,
    running: bool,
) -> Result<InitialTrees, Failure> {
    let taken_over = if running { earlier.as_ref() } else { None };
    let mut options = match taken_over {
        Some(earlier) => {
            Options { init: args.trees.init, at: args.trees.at.clone(), ..earlier.options() }
        }
        None => Options {
            trees: settings::boot::all_directories(settings),
            ..trees::options(&args.trees)
        },
    };
    let earlier_sources = taken_over.map(Applied::sources).unwrap_or_default();
    let saved = Saved::open(args.history.as_deref(), &args.run, earlier_sources);

    let mut invalid = Vec::new();
    if let Some(settings) = settings
        && is_boot(args, &command)
        && !running
    {
        let options = Options { vars: args.trees.vars.clone(), ..trees::options(&args.trees) };
        invalid = NextStart::of(command.files.clone(), options, &saved)
            .rejected_trees(|plan| check_on_this_host(plan, settings, &saved));
    }
    let is_valid =
        |file: &&PathBuf| invalid.iter().all(|tree| tree.installed != trees::absolute(file));
    let files: Vec<_> =
        args.trees.files.iter().filter(is_valid).map(|it| head::follow_pointer(it)).collect();

    let mut vars: Vec<_> = files.iter().map(|file| variables_of(file, args, &saved)).collect();
    if let Some(earlier) = taken_over {
        for vars in &mut vars {
            keep_log_suffix(vars, earlier);
        }
    }

    let with_vars = files.iter().zip(&vars).map(|(file, vars)| (file.as_path(), vars.as_slice()));
    let in_effect = taken_over.map(Applied::plans).unwrap_or_default();
    let last_users = |file: &Path, id: &str| {
        tree::running_users(&in_effect, id).unwrap_or_else(|| stored_users(&saved, file, id))
    };
    let admitted = trees::admit(with_vars, &options, &args.trees.files, &last_users);
    let (mut plans, mut warnings) = match admitted {
        Ok(read) => read,
        Err(mut failure) => {
            let options = Options { vars: args.trees.vars.clone(), ..options };
            if let Some(hint) =
                args.trees.files.iter().find_map(|file| saved.repair_hint(file, &options))
            {
                failure = failure.hint(hint);
            }
            return if running {
                fall_back_to_applied(earlier, failure, saved)
            } else {
                Err(failure)
            };
        }
    };

    if !running {
        for plan in &plans {
            saved.check_readable(&plan.tree.id)?;
        }
    }

    let of = |((file, plan), vars): ((&PathBuf, &Plan), Vec<(String, String)>)| Source {
        id: plan.tree.id.to_string(),
        file: trees::absolute(file),
        vars,
    };
    let sources: Vec<Source> = files.iter().zip(&plans).zip(vars).map(of).collect();
    if plans.iter().flat_map(|plan| &plan.workers).any(|worker| !worker.files.is_empty()) {
        options.files = files_to_hash(&options, &sources, taken_over);
        let (with_digests, mut more) = read_in_background(sources.clone(), options.clone()).await?;
        more.retain(|new| warnings.iter().all(|known| known.message != new.message));
        warnings.extend(more);
        plans = with_digests;
    }

    let mut applied = Applied::new(Some(args.run.clone()), &options, sources).started_by(command);
    applied.invalid = invalid;
    let applied = match &earlier {
        Some(earlier) => applied.after(earlier, &plans),
        None => applied,
    };

    if let Err(e) = applied.keep() {
        let message =
            format!("cannot save the loaded configuration in {}: {e}", args.run.display());
        if !running {
            return Err(Failure::new(Code::TryAgain, message));
        }
        // Running services need supervision even if the disk is full. The next daemon will read the
        // tree files again.
        print_stderr(message);
    }

    Ok(InitialTrees { plans, warnings, applied, is_successor: running, saved })
}

/// Gives a run that this daemon continues its environment. Prints and returns the warnings about
/// lost or changed variables. A daemon with the defaults of 0.10 gave all variables to every user.
fn resume_environment(
    applied: &mut Applied,
    args: &Args,
    found: &[Found],
    had_earlier_defaults: bool,
) -> Vec<String> {
    let unrecovered = applied.resume_environment(&trees::options(&args.trees).environment, found);
    let problems = [
        ("lack these variables of the previous woodward", unrecovered.lost),
        ("inherit other values than the running services have", unrecovered.changed),
    ];

    let mut warnings = Vec::new();
    if had_earlier_defaults {
        warnings.extend(applied.describe_withheld_variables());
    }
    for (problem, names) in problems.iter().filter(|(_, names)| !names.is_empty()) {
        warnings.push(format!(
            "services that start from now on {problem}: {}; if a service needs one of them, set it in the tree \
             file and apply that",
            names.join(", ")
        ));
    }
    if unrecovered.has_other_zone {
        warnings.push(
            "TZ differs from that of the previous woodward, so schedules without a time zone now follow another \
             one; to keep their times, set `schedule.zone`"
                .to_owned(),
        );
    }

    for text in &warnings {
        print_stderr(format_args!("warning: {text}"));
    }
    warnings
}

/// Prints and returns a warning about the one-shots that 0.10 would have retried. An operator would
/// otherwise notice the change only at the next boot.
fn warn_about_oneshots(plans: &[Plan]) -> Option<String> {
    let paths: Vec<String> = plans.iter().flat_map(Plan::oneshots_without_retries).collect();
    if paths.is_empty() {
        return None;
    }

    let text = format!(
        "these one-shots are no longer retried after a failure: {}; if one is safe to run again, \
         write restart = \"transient\" in its table and apply that",
        paths.join(", ")
    );
    print_stderr(format_args!("warning: {text}"));
    Some(text)
}

/// Records what has changed for the services that this daemon has taken over, so that `run -d` and
/// `upgrade` can repeat it.
pub(super) fn record_takeover_warnings(record: &Record, warnings: Vec<String>) {
    for text in warnings {
        record.fact(notice("", text).with_part(Notice { environment: true, ..Notice::default() }));
        record.flush_events();
    }
}

/// Returns a source that has the tree files that were read with `options`, and that reads the files
/// which their services name. The services of an `earlier` run keep their digests, so that they
/// need not wait for that.
fn files_to_hash(options: &Options, sources: &[Source], earlier: Option<&Applied>) -> Files {
    let mut seen = options.files.seen();
    for source in sources {
        if let Some((_, recorded)) = earlier.and_then(|earlier| earlier.named_files(&source.id)) {
            seen.set_named(&source.file, recorded);
        }
    }
    Files::as_seen(seen).hashing(Hashing::Lenient)
}

/// Reads trees on another thread, because the keeper kills a daemon that does not respond.
async fn read_in_background(
    sources: Vec<Source>,
    options: Options,
) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let read = move || {
        trees::read(sources.iter().map(|it| (it.file.as_path(), it.vars.as_slice())), &options)
    };
    let result = spawn_blocking(read).await;
    result.unwrap_or_else(|error| {
        Err(Failure::new(Code::Failed, format!("cannot read the trees: {error}")))
    })
}

/// Returns whether this run starts the trees of a host. No operator is there to fix an invalid file
/// and try again, so the other trees must start. A container should rather fail as a whole.
fn is_boot(args: &Args, command: &StartCommand) -> bool {
    (command.directory.is_some() || args.notified) && !args.trees.init && args.trees.at.is_none()
}

/// Fails if a valid tree cannot start with the settings and the saved decisions of this host.
fn check_on_this_host(plan: &Plan, settings: &Settings, saved: &Saved) -> Result<(), Failure> {
    let needs_etcd =
        plan.failover.is_some() || plan.workers.iter().any(|it| external::provider(it).is_some());
    if needs_etcd && settings.etcd.0.is_empty() {
        let why = "it has [failover] or `ready.service`, but the `etcd` setting is empty";
        return Err(Failure::new(Code::Config, why).hint(format!(
            "set `etcd` in {}, which needs a restart of woodward",
            woodward_host::settings::file_to_edit()
        )));
    }

    saved.check_readable(&plan.tree.id)?;
    trees::check_strict_groups(std::slice::from_ref(plan), settings)
}

/// Returns what `woodward run` was told to start.
fn start_command(args: &Args, settings: Option<&Settings>) -> StartCommand {
    let files: Vec<PathBuf> = args.trees.files.iter().map(|file| trees::absolute(file)).collect();
    let directory = settings.map(|settings| trees::absolute(&settings.trees));
    let left_out = super::left_out::load(&args.run);
    let is_all = |directory: &PathBuf| {
        files.iter().all(|file| file.parent() == Some(directory))
            && trees::installed_tree_files(directory).is_ok_and(|installed| {
                installed.iter().filter(|file| !left_out.contains(file)).eq(&files)
            })
    };
    StartCommand { directory: directory.filter(is_all), files, vars: args.trees.vars.clone() }
}

/// Returns the variables for a tree file: those of the command line, overridden by the saved ones.
fn variables_of(file: &Path, args: &Args, saved: &Saved) -> Vec<(String, String)> {
    let given = &args.trees.vars;
    if !saved.is_used() {
        return given.clone();
    }
    // These options are separate, so that this reading does not become part of the applied files.
    let options = Options { vars: given.clone(), ..trees::options(&args.trees) };
    let Some(id) = head::tree_id(file, &options) else { return given.clone() };

    let mut vars = saved.with_variables(&id, given);
    for name in saved.obsolete_variables(&id, file, &options) {
        vars.retain(|(other, _)| *other != name);
        print_stderr(format_args!(
            "warning: {id} starts without the saved variable {name}, because its file no longer has it\n\
             hint: discard the value with woodward apply {} --unset {name}",
            woodward_model::util::values::shell_quote(&[file.display().to_string()])
        ));
    }
    vars
}

/// Keeps the names of supervisord's `AUTO` log files. New names would restart the programs that are
/// taken over.
fn keep_log_suffix(vars: &mut [(String, String)], earlier: &Applied) {
    let mut earlier_vars = earlier.sources().iter().flat_map(|source| &source.vars);
    let Some((_, suffix)) = earlier_vars.rfind(|(name, _)| name == LOG_SUFFIX_VARIABLE) else {
        return;
    };

    for (_, value) in vars.iter_mut().filter(|(name, _)| name == LOG_SUFFIX_VARIABLE) {
        value.clone_from(suffix);
    }
}

/// Falls back to the last applied configuration if the tree files have become invalid, because
/// running services still need supervision.
fn fall_back_to_applied(
    earlier: Option<Applied>,
    failure: Failure,
    saved: Saved,
) -> Result<InitialTrees, Failure> {
    let Some(earlier) = earlier else { return Err(failure) };
    let Ok((plans, _)) = load_applied_trees(&earlier) else { return Err(failure) };
    let applied = earlier.taken_over();
    print_stderr(
        "the last applied configuration stays in effect; fix the file, then run woodward apply",
    );
    // If saving fails, the next daemon takes this fallback too.
    let _ = applied.keep();
    Ok(InitialTrees { plans, warnings: Vec::new(), applied, is_successor: true, saved })
}

/// Returns the settings to run with. If those that were `read` are invalid, a daemon that follows
/// another uses the previous daemon's settings, and also returns a warning.
pub(super) fn choose_settings(
    args: &Args,
    read: Result<Loaded, Refused>,
    follows: bool,
) -> Result<(Loaded, Option<String>), Failure> {
    let kept = args.run.join(SETTINGS_FILE);
    let why = match read {
        Ok(loaded) => {
            // Save a copy. Without it, an invalid settings file would make every later daemon exit
            // until the file is fixed. The write is atomic, so a full disk leaves the
            // previous copy intact.
            if let Ok(json) = serde_json::to_vec(&loaded.said) {
                let _ = atomic_file::replace_unsynced(&kept, json, atomic_file::PRIVATE);
            }
            return Ok((loaded, None));
        }
        Err(why) => why,
    };
    match previous_settings(args) {
        Some(loaded) if follows => {
            Ok((loaded, Some(format!("keeping the previous settings: {}", why.0.join("; ")))))
        }
        _ => Err(cannot_run_with_settings(why)),
    }
}

/// Returns the settings that the previous daemon ran with.
pub(super) fn previous_settings(args: &Args) -> Option<Loaded> {
    let json = std::fs::read(args.run.join(SETTINGS_FILE)).ok()?;
    settings::again(&serde_json::from_slice::<Vec<Setting>>(&json).ok()?)
}

/// Returns the Unix group that may use the control socket in addition to its owner.
pub(super) fn socket_group(settings: &Settings) -> Result<Option<Gid>, Failure> {
    let name = &settings.socket_group;
    if name.is_empty() {
        return Ok(None);
    }
    // A container's groups often have no names. To chown(2), the highest number means "unchanged".
    let number = name.parse().ok().filter(|number| *number != u32::MAX);
    match accounts::group(name).ok().flatten().or(number) {
        Some(group) => Ok(Some(Gid::from_raw(group))),
        None => {
            let message = format!(
                "cannot grant access to group {name} (setting `socket_group`): the group does not exist"
            );
            Err(Failure::new(Code::Config, message))
        }
    }
}

/// Warns if a private directory keeps the members of `socket_group` from reaching the socket.
pub(super) fn warn_if_unreachable(socket: &Path) {
    let is_private =
        |directory: &&Path| directory.metadata().is_ok_and(|it| it.mode() & 0o011 == 0);
    if let Some(directory) = socket.ancestors().skip(1).find(is_private) {
        print_stderr(format_args!(
            "warning: `socket_group` has no effect, because only its owner can enter {}\n\
             hint: put the socket in a directory that the group can enter, by setting WOODWARD_SOCKET for woodward and its clients",
            directory.display()
        ));
    }
}

/// Returns the settings in effect, followed by the paths that are derived from them and from flags.
pub(super) fn effective_settings(args: &Args, mut all: Vec<Setting>) -> Vec<Setting> {
    let text =
        |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    let places = [
        ("socket", Some(&args.socket)),
        ("run state", Some(&args.run)),
        ("history", args.history.as_ref()),
    ];
    let setting_of = |(key, path): (&str, _)| Setting {
        key: key.to_owned(),
        value: text(path),
        origin: "in use".to_owned(),
    };
    all.extend(places.map(setting_of));
    all
}

/// Returns the failover state of a daemon that is not in a woodward cluster. An external cluster
/// manager may have passed it a fencing token.
pub(super) fn groups_from_external_token(plans: &[Plan], run: &Path) -> Groups {
    let Some(epoch) = std::env::var(GIVEN_TOKEN).ok().and_then(|text| text.parse().ok()) else {
        return Groups::default();
    };
    let node = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let tokens = plans.iter().filter_map(|plan| {
        let file = token::place(run, &plan.tree.id);
        token::write(&file, epoch).ok()?;
        Some((Arc::from(&*plan.tree.id), Token { epoch, file }))
    });
    Groups::given(&node, tokens)
}

#[cfg(test)]
mod tests {
    use woodward_host::os::Role;

    use super::trees::Trees;
    use super::*;

    #[test]
    fn a_successor_daemon_survives_invalid_settings_even_without_running_services() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        std::fs::write(&file, "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n")
            .expect("a file");
        let args = |set: &str| Args {
            trees: Trees { files: vec![file.clone()], vars: Vec::new(), at: None, init: false },
            socket: dir.path().join("socket"),
            run: dir.path().to_path_buf(),
            history: None,
            set: vec![trees::variable(set).expect("a setting")],
            notified: false,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let load = |args: &Args, found: &[Found]| {
            runtime.block_on(load_initial_trees(args, None, found, &mut Vec::new()))
        };
        let start = |set: &str| {
            let begun = load(&args(set), &[]).unwrap_or_else(|failure| panic!("{failure}"));
            choose_settings(&args(set), settings::load(&args(set).set), begun.is_successor)
                .map(|(_, why)| why.is_some())
                .map_err(|failure| failure.code)
        };
        assert_eq!(start("chaos=perhaps"), Err(Code::Config), "there is no earlier daemon");
        std::fs::remove_file(dir.path().join("applied.json")).expect("what it kept");
        assert_eq!(start("chaos=on"), Ok(false));
        assert_eq!(start("chaos=perhaps"), Ok(true));
        let full = Args { run: dir.path().join("nowhere"), ..args("chaos=on") };
        assert!(load(&full, &[]).is_err());
        let service =
            Found { path: "t/a".into(), generation: 1, role: Role::Main, pid: 0, ended: None };
        assert!(load(&full, &[service]).is_ok(), "services that were found are looked after");
    }
}
