//! Produces the warnings of `check`: about trees that can run but probably do not do what their
//! author intends.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::FileStat;
use woodward_engine::spec::{self, Exhausted, Kind, Order, Shutdown, Strategy};

use crate::plan::accounts;
use crate::plan::background;
use crate::plan::command_line;
use crate::plan::mounts::first_bare;
use crate::plan::patience;
use crate::plan::programs::{self, DEFAULT_PATH, Executor};
use crate::plan::{KillMode, WorkerPlan};
use crate::safe_path;
use crate::tree::expansion::expand::{Level, PlannedChild};
use crate::tree::expansion::variables::Mode;
use crate::tree::service::sandbox;
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::{Table, Value};
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;
use crate::util::fstab;
use crate::util::input::hang;
use crate::util::secrets::names_a_secret;
use crate::util::values::durations;

/// A restart limit of this size is the usual way to write "retry for ever".
const ENDLESS_INTENSITY: u32 = 100;

/// Warns if the root's `before_apply` commands have privileges that its `defaults` take from the
/// services.
pub(crate) fn before_apply(report: &mut Report, root: &Table, settings: &DecodedTable) {
    let chooses_user = |command: &Vec<String>| {
        let program = command.first().and_then(|program| program.rsplit('/').next());
        matches!(program, Some("runuser" | "setpriv" | "su" | "sudo"))
    };
    let defaults = root.get("defaults").and_then(Value::table);
    let has_user = defaults.is_some_and(|defaults| {
        defaults.has("user") && !matches!(defaults.text("user"), Some("root" | "0"))
    });

    if has_user && !settings.commands("before_apply").iter().all(chooses_user) {
        let message = "`before_apply` runs as woodward's own user, which is usually root, and not as `defaults.user`";
        report.warning(settings.span("before_apply").unwrap_or(root.span), message).hint(
            "begin each command with `runuser -u USER --`, or with `runuser -u root --` if it needs root",
        );
    }
}

/// Warns about a supervisor and its children.
pub(crate) fn supervisor(
    report: &mut Report,
    written: &Table,
    settings: &DecodedTable,
    spec: &spec::Supervisor,
    made: &[PlannedChild],
    level: &Level,
) {
    let path = &level.path;
    let mut alike: BTreeMap<String, (&PlannedChild, usize)> = BTreeMap::new();
    for made in made.iter().filter(|made| matches!(made.child.kind, Kind::Worker(_))) {
        if let Some(what) = restart_limit_warning(spec, made) {
            alike.entry(what).and_modify(|(_, more)| *more += 1).or_insert((made, 0));
        }
    }
    for (what, (made, more)) in alike {
        let subject =
            if more == 0 { made.path.clone() } else { format!("{} (and {more} more)", made.path) };
        report.warning(made.span, what).about(&subject);
    }

    if spec.strategy == Strategy::RestForOne
        && spec.order == Order::Dependencies
        && made.iter().all(|made| made.child.after.is_empty())
    {
        let span = settings.span("strategy").unwrap_or(written.span);
        report.warning(
            span,
            format!("rest_for_one in {path} restarts no siblings, because no child depends on another through `after`"),
        );
    }

    let own = match settings.get("shutdown") {
        Some(TypedValue::Duration(own)) => Some(*own),
        _ => None,
    };
    // Most services stop at once, so the sum of their timeouts says nothing.
    let timeouts = made
        .iter()
        .filter_map(|made| Some((shutdown_timeout(made.child.counted_shutdown())?, &made.path)));
    if let (Some(own), Some(span)) = (own, settings.span("shutdown"))
        && let Some((longest, child)) = timeouts.max().filter(|(longest, _)| *longest > own)
        && spec.order == Order::Listed
    {
        let message = format!(
            "{child} may take {} to stop, but the stop timeout (`shutdown`) of {path} is only {}",
            durations::show(longest),
            durations::show(own)
        );
        report.warning(span, message);
    }

    warn_about_inline_secrets(report, written);
}

fn shutdown_timeout(shutdown: Shutdown) -> Option<Duration> {
    if let Shutdown::Time(time) = shutdown { Some(time) } else { None }
}

/// Returns a warning if the child's restart limit can never be exceeded.
fn restart_limit_warning(spec: &spec::Supervisor, made: &PlannedChild) -> Option<String> {
    let patience = patience::of(spec, &made.child)?;
    if !patience.never() || patience.intensity >= ENDLESS_INTENSITY {
        return None;
    }

    let parks = match &made.child.kind {
        Kind::Worker(spec::Worker { limit: Some(limit), .. }) => limit.exhausted == Exhausted::Park,
        _ => false,
    };
    let end = if parks { "be parked" } else { "give up" };
    let crashes = patience.intensity + 1;
    let after = durations::about(patience.gives_up_after);
    let period = durations::show(patience.period);
    Some(format!(
        "would never {end}: with backoff, {crashes} crashes take {after}, but the restart limit only counts those within {period}"
    ))
}

/// Warns about a service.
pub(crate) fn worker(
    report: &mut Report,
    programs: &mut Programs,
    own: &Table,
    settings: &DecodedTable,
    plan: &WorkerPlan,
    mode: Mode,
) {
    // A supervisord.conf has no other place for a secret.
    if plan.supervisord.is_none() {
        warn_about_inline_secrets(report, own);
    }

    let span = settings.span("command").unwrap_or(own.span);
    let program = plan.command.first().map_or("", String::as_str);
    if is_shielded_by_shell(plan) {
        let message =
            format!("the shell of {} does not forward signals to the command it runs", plan.path);
        report
            .warning(span, message)
            .hint("put `exec` in front of the last command, or set stop.kill = \"group\"");
    }
    warn_about_literal_variables(report, own, plan);

    let kills_leftovers = plan.kill_mode() != KillMode::Process;
    if let Some(instead) = background::instead(&plan.command)
        && kills_leftovers
        && plan.unit.is_none()
    {
        let when = if plan.awaits_process_group() { "some time after" } else { "as soon as" };
        let message = format!(
            "{program} goes into the background, where it is killed {when} the main process of {} exits; without cgroups, it may instead keep running unsupervised",
            plan.path
        );
        report.warning(span, message).hint(format!("run it in the foreground: {instead}"));
    }

    sandbox::advise(report, settings, plan, mode == Mode::Template);
    if mode != Mode::Template {
        if let Some(point) = &plan.mount {
            programs.disks.push(fstab::resolve(point));
        }
        check_host(report, programs, settings, plan);
        check_busy(report, programs, settings, plan);
    }
    warn_about_lasting_drain(report, settings, plan);
}

/// Returns whether the stop signal would reach only a shell, which waits for the service's program.
/// A script with a loop or a trap is the service itself.
fn is_shielded_by_shell(plan: &WorkerPlan) -> bool {
    let [program, flag, script, ..] = &plan.command[..] else { return false };
    let runs_script =
        command_line::is_shell(program) && flag.starts_with('-') && flag.ends_with('c');
    let mut words = script.split(|c: char| c.is_whitespace() || ";&|(){}".contains(c));

    runs_script
        && !plan.oneshot
        && plan.stop.command.is_none()
        && plan.kill_mode() == KillMode::Mixed
        && !words.any(|word| matches!(word, "exec" | "trap" | "do"))
}

/// Warns about an argument that names a variable of the service's environment, if no shell expands
/// it.
fn warn_about_literal_variables(report: &mut Report, own: &Table, plan: &WorkerPlan) {
    let listed = own.get("command").and_then(Value::list).unwrap_or_default();
    let is_set = |name: &str| plan.environment.iter().any(|(set, _)| set == name);
    let names_variable =
        |value: &&Value| value.text().is_some_and(|text| command_line::variables(text).any(is_set));
    let Some(element) = listed.iter().find(names_variable) else { return };

    let written = listed.iter().filter_map(Value::text);
    let has_shell =
        written.chain(plan.command.iter().map(String::as_str)).any(command_line::is_shell);
    // An imported command is wrapped in `woodward units exec`, which expands the variables.
    let is_wrapped = plan.command.get(1..3).is_some_and(|words| words == ["units", "exec"]);
    if !has_shell && !is_wrapped {
        let text = element.text().unwrap_or_default();
        report
            .warning(
                element.span,
                format!("{text} is passed literally: the command does not run in a shell"),
            )
            .hint("use ${env.NAME} for a variable from woodward's environment");
    }
}

fn warn_about_inline_secrets(report: &mut Report, table: &Table) {
    let Some(environment) = table.get("environment").and_then(Value::table) else { return };
    let is_elsewhere =
        |value: &Value| value.text().is_some_and(|text| text.is_empty() || text.contains("${"));
    for entry in
        environment.entries.iter().filter(|it| names_a_secret(&it.key) && !is_elsewhere(&it.value))
    {
        report
            .warning(
                entry.key_span,
                format!("{} is visible to anyone who can read the tree file", entry.key),
            )
            .hint("move it to an environment_file, whose values are never printed");
    }
}

/// Reports the programs, users, groups and directories that the service needs and this host lacks.
fn check_host(
    report: &mut Report,
    programs: &mut Programs,
    settings: &DecodedTable,
    plan: &WorkerPlan,
) {
    let commands = [
        ("command", Some(&plan.command)),
        ("command_on_restart", plan.command_on_restart.as_ref()),
    ];
    for (key, command) in commands {
        let Some(span) = settings.span(key) else { continue };
        let Some(program) = command.and_then(|command| command.first()) else { continue };
        if programs.is_missing(report, span, plan, program) {
            report.host_problem(span, format!("program {program} was not found on this host"));
        }
    }

    if let (Some(user), Some(span)) = (&plan.identity.user, settings.span("user"))
        && user.parse::<u32>().is_err()
        && !matches!(accounts::user(user), Ok(Some(_)))
    {
        report.host_problem(span, format!("user {user} does not exist on this host"));
    }
    if let (Some(group), Some(span)) = (&plan.identity.group, settings.span("group"))
        && group.parse::<u32>().is_err()
        && !matches!(accounts::group(group), Ok(Some(_)))
    {
        report.host_problem(span, format!("group {group} does not exist on this host"));
    }

    if let (Some(dir), Some(span)) = (&plan.working_directory, settings.span("working_directory")) {
        let made = plan.directories.iter().any(|made| Path::new(made).starts_with(dir));
        if !made
            && !programs.is_on_unmounted_disk(dir)
            && lacks(report, span, dir, hang::is_directory)
        {
            report.host_problem(
                span,
                format!("directory {} does not exist on this host", dir.display()),
            );
        }
    }
    if let Some(span) = settings.span("directories") {
        for directory in &plan.directories {
            check_directory_owner(report, span, plan, directory);
        }
    }
}

/// Reports what this host lacks for the probe and the commands of `busy`, which are needed only
/// rarely.
fn check_busy(
    report: &mut Report,
    programs: &mut Programs,
    settings: &DecodedTable,
    plan: &WorkerPlan,
) {
    let (Some(table), Some(busy)) = (settings.table("busy"), &plan.busy) else { return };

    // The commands of a container run inside it, and not on this host.
    let keys: &[&str] = if plan.container.is_none() { &["exec", "drain", "resume"] } else { &[] };
    for &key in keys {
        let (Some(span), Some(command)) = (table.span(key), table.strings(key)) else { continue };
        // A name with `@` is a closure of the embedding program.
        let Some(program) = command.first().filter(|name| !name.starts_with('@')) else { continue };
        if programs.is_missing(report, span, plan, program) {
            let message = format!("program {program} of `busy.{key}` was not found on this host");
            // Earlier releases run a tree whose probe is missing.
            if key == "exec" {
                report.warning(span, message);
            } else {
                report.host_problem(span, message);
            }
        }
    }

    if let (crate::plan::Probe::File { path, .. }, Some(span)) = (&busy.probe, table.span("file"))
        && let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty())
        && !plan.directories.iter().any(|made| Path::new(made).starts_with(directory))
        && lacks(report, span, directory, hang::is_directory)
    {
        report.warning(span, format!("directory {} of `busy.file` does not exist on this host", directory.display()))
  .hint("the service counts as idle while the file is missing; correct the path, or add the directory to `directories`");
    }
}

/// Warns about a `drain` that creates a file which nothing removes for the next process. That
/// process is not resumed, so it would never begin to work.
fn warn_about_lasting_drain(report: &mut Report, settings: &DecodedTable, plan: &WorkerPlan) {
    let (Some(table), Some(busy)) = (settings.table("busy"), &plan.busy) else { return };
    let Some(span) = table.span("drain") else { return };
    let created = busy.drain.as_deref().and_then(|drain| operand_of(drain, &["touch", "mkdir"]));
    let removed =
        busy.resume.as_deref().and_then(|resume| operand_of(resume, &["rm", "rmdir", "unlink"]));
    // A file that is named after the process does not affect the next one.
    let Some(file) = removed.or(created).filter(|file| !file.contains("MAINPID")) else { return };

    let name = file.rsplit('/').next().unwrap_or(file);
    let hooks = plan.before_start.iter().chain(&plan.after_ready).chain(&plan.after_stop);
    if !hooks.flatten().any(|argument| argument.contains(name)) {
        let message = format!(
            "{} may stay drained after a restart, because {file} outlasts its process",
            plan.path
        );
        let flags = if operand_of(busy.drain.as_deref().unwrap_or_default(), &["mkdir"]).is_some() {
            "-fd"
        } else {
            "-f"
        };
        report.warning(span, message).hint(format!("add before_start = \"rm {flags} {file}\""));
    }
}

/// Returns the first operand of one of these programs in a command, which may be a shell script.
fn operand_of<'a>(command: &'a [String], programs: &[&str]) -> Option<&'a str> {
    let words =
        command.iter().flat_map(|argument| argument.split([' ', '\n', ';', '&', '|', '"', '\'']));
    let is_program = |word: &str| programs.contains(&word.rsplit('/').next().unwrap_or(word));

    words
        .skip_while(|word| !is_program(word))
        .skip(1)
        .find(|word| !word.is_empty() && !word.starts_with('-'))
}

/// Warns about an existing directory that the service cannot write to: a start never changes its
/// owner.
fn check_directory_owner(report: &mut Report, span: Span, plan: &WorkerPlan, directory: &Path) {
    let stat = match hang::stat(directory) {
        Ok(stat) => stat,
        Err(error) if hang::is_unanswered(&error) => {
            return report_unresponsive(report, span, directory);
        }
        Err(_) => return,
    };
    // `access.rs` reports the link, which must not be offered to chown.
    if safe_path::directory(directory, None).is_err_and(|error| safe_path::is_refusal(&error)) {
        return;
    }

    // Without `user`, the service runs as the daemon's user, who need not be the one who checks the
    // file.
    let Some(name) = &plan.identity.user else { return };
    let numbered = || name.parse().ok().map(|uid| Executor { uid, groups: vec![uid] });
    let Some(mut user) = Executor::of(&plan.identity).or_else(numbered) else { return };
    let named = plan.identity.group.iter().chain(&plan.identity.supplementary_groups);
    user.groups
        .extend(named.filter_map(|name| name.parse().ok().or_else(|| accounts::group(name).ok()?)));
    if stat.st_uid != user.uid && !user.may_write(&stat) {
        let owner = accounts::name_or_id(stat.st_uid);
        let user = accounts::name_or_id(user.uid);
        // chown follows links, and the service may have made this one in order to get its target.
        let hint = match std::fs::canonicalize(directory) {
            Ok(target) if target != directory => {
                format!(
                    "the path leads through a link to {}; remove the link, or write that path in the tree file",
                    target.display()
                )
            }
            _ => format!(
                "woodward does not change existing directories; run `chown {user} {}`",
                directory.display()
            ),
        };

        let directory = directory.display();
        report
            .host_problem(
                span,
                format!(
                    "directory {directory} belongs to {owner}, and user {user} cannot write to it"
                ),
            )
            .hint(hint);
    }
}

/// Warns and returns false if the file system does not respond. Otherwise returns whether `path` is
/// missing or does not fit.
pub(crate) fn lacks(
    report: &mut Report,
    span: Span,
    path: &Path,
    fits: fn(&FileStat) -> bool,
) -> bool {
    match hang::stat(path) {
        Err(error) if hang::is_unanswered(&error) => {
            report_unresponsive(report, span, path);
            false
        }
        found => !found.is_ok_and(|stat| fits(&stat)),
    }
}

/// The results of searching for programs during one reading. Most services of a large tree share
/// their program.
#[derive(Default)]
pub(crate) struct Programs {
    searches: HashMap<Search, Result<bool, PathBuf>>,
    /// The mount points of the `mount` children so far.
    disks: Vec<PathBuf>,
}

/// Everything that decides whether a program is found.
#[derive(PartialEq, Eq, Hash)]
struct Search {
    program: String,
    path: String,
    working_directory: Option<PathBuf>,
    user: Option<String>,
}

impl Programs {
    /// Returns whether a path is on the disk of a `mount` child, and cannot be checked before that
    /// has started.
    fn is_on_unmounted_disk(&self, path: &Path) -> bool {
        !self.disks.is_empty()
            && first_bare(std::iter::once(path)).is_some_and(|bare| self.disks.contains(&bare.path))
    }

    /// Like [`lacks`], for a program of a service. A program that only other users may execute is
    /// not missing.
    pub fn is_missing(
        &mut self,
        report: &mut Report,
        span: Span,
        plan: &WorkerPlan,
        program: &str,
    ) -> bool {
        let base = plan.working_directory.as_deref().unwrap_or(Path::new(""));
        if program.contains('/') && self.is_on_unmounted_disk(&base.join(program)) {
            return false;
        }

        let path = if program.contains('/') {
            ""
        } else {
            plan.environment
                .iter()
                .find(|(name, _)| name == "PATH")
                .map_or(DEFAULT_PATH, |(_, path)| path)
        };
        let working_directory = plan.working_directory.clone();
        let user = plan.identity.user.clone();
        let search =
            Search { program: program.to_owned(), path: path.to_owned(), working_directory, user };
        let is_missing = self.searches.entry(search).or_insert_with(|| {
            programs::search_with(
                program,
                path,
                base,
                Executor::of(&plan.identity).as_ref(),
                hang::stat,
            )
            .map(|found| found.is_err())
        });
        match is_missing {
            Ok(is_missing) => *is_missing,
            Err(path) => {
                report_unresponsive(report, span, path);
                false
            }
        }
    }
}

fn report_unresponsive(report: &mut Report, span: Span, path: &Path) {
    report.host_problem(
        span,
        format!("cannot check {}: the file system does not respond", path.display()),
    );
}
