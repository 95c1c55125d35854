//! Builds the plan of a service, and its specification for the engine, from its merged table.

use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_engine::event::Key;
use woodward_engine::spec::{self, Restart, Shutdown, Status};

use super::console;
use super::contained;
use super::credentials;
use super::environment::{self, EnvSource, Environment, EnvironmentKeys};
use super::external;
use super::health;
use super::resources::{self, Resources};
use super::sandbox::Sandbox;
use super::schedule;
use super::scheduling;
use super::sockets;
use crate::plan::programs::{self, DEFAULT_PATH, Executor};
use crate::plan::{
    Bound, ErrorOutput, Identity, KillMode, LogFile, Output, Passes, Probe, RateLimit, Resource, Stamp,
    Stdin, Stop, WorkerPlan,
};
use crate::tree::checks::advice;
use crate::tree::checks::paths;
use crate::tree::checks::rules;
use crate::tree::expansion::expand::{Level, Reader};
use crate::tree::expansion::variables::{Context, Mode, Variables};
use crate::tree::keys;
use crate::tree::supervisor;
use crate::tree::syntax::decode::{self, Section};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::layers;
use crate::tree::syntax::value::Table;
use crate::tree::syntax::written_keys;
use crate::util::diagnostic::source::Span;
use crate::util::input::hang;
use crate::util::values::{encoding, quantities};

/// Plans a service. Returns its specification, and the names in its `after` with their positions.
pub fn worker(
    reader: &mut Reader,
    own: &Table,
    id: &str,
    level: &Level,
    mode: Mode,
) -> (spec::Child, Vec<(String, Span)>) {
    let path = format!("{}/{id}", level.path);
    let context = Context { items: &level.items, id_and_path: Some((id, &path)), mode };
    let mut merged = level.defaults.clone();
    merged.span = own.span;
    if own.text("kind") == Some("external") {
        // The default probes describe services on this host.
        merged.entries.retain(|entry| !matches!(&*entry.key, "ready" | "health" | "busy"));
    }
    contained::drop_unused_default(&mut merged, own);
    let own = &rules::without_supervisor_keys(own);
    layers::merge(&mut merged, own.clone());

    let at = Section {
        keys: if mode == Mode::Template { keys::AT_TEMPLATE } else { keys::AT_WORKER },
        name: &path,
        parent_keys: None,
    };
    let settings = decode::table(&mut reader.vars, &merged, at, &context);
    // Workers share equal environments, so an environment counts only where a copy of it is kept.
    let expanded = reader.vars.expanded;
    let mut environment = build_environment(reader, own, &settings, level, &context);
    console::set_term(&settings, &mut environment);
    credentials::check(&mut reader.vars, &settings, &mut environment, &path);
    reader.vars.expanded = expanded;
    written_keys::record_keys(reader, &path, &settings, at.keys, level.otp);
    written_keys::record_environment(reader, &path, &environment);
    let oneshot = settings.keyword("kind") == Some("oneshot");
    let task = settings.keyword("kind") == Some("task");
    let is_external = settings.keyword("kind") == Some("external");
    match (task, is_external) {
        (true, _) => rules::check_task(&mut reader.vars, own, &path),
        (_, true) => external::check(&mut reader.vars, own, &settings, &path, mode),
        _ => rules::worker(&mut reader.vars, own, &settings, oneshot, &path),
    }
    if !is_external {
        external::check_absent(&mut reader.vars, own, &settings, &path);
        super::busy::check(&mut reader.vars, own, &settings, &path);
    }

    let contained = contained::read(&settings, &reader.own_environment, &environment);
    let engines = contained.as_ref().map_or(&environment, |(_, engines)| engines);
    let mut plan = build_plan(reader, &settings, path.clone(), oneshot, engines, own.span);
    if let Some((container, _)) = &contained {
        container.enclose(&mut plan);
        if settings.table("container").is_some_and(|table| table.boolean("keep")) {
            crate::plan::container::keep_files(&mut plan);
        }
        if mode != Mode::Template {
            contained::advise(reader.report(), &settings, &plan);
        }
    }
    if task {
        plan = WorkerPlan {
            path: plan.path,
            description: plan.description,
            task,
            output: Output::Null,
            ready: plan.ready,
            health: plan.health,
            busy: plan.busy,
            probe_options: plan.probe_options,
            ..WorkerPlan::default()
        };
    }
    plan.schedule = schedule::read(&mut reader.vars, own, &settings, &path, mode);
    let own_says = EnvironmentKeys::from_table(own);
    let says = level.environments.iter().chain([&own_says]);
    plan.environment_files =
        reader.environments.describe_files(&mut reader.vars, says, &context, &environment);
    if is_external {
        plan = external::plan(plan, &settings);
    } else {
        sockets::worker(reader, own, &settings, &plan, mode);
        plan.identity.limits.extend(resources::substitutes(&plan));
        advice::worker(&mut reader.vars.report, own, &settings, &plan, mode);
        scheduling::check(&mut reader.vars.report, own, &settings, &plan);
        paths::advise(&mut reader.vars, own, &settings, &plan);
    }
    plan.runbook = read_runbook(&mut reader.vars, own, &settings, &path);
    let after = read_after(&mut reader.vars, own, &context);
    let key = reader.add_worker(plan);

    let child = specification(id, own, &settings, level.otp, key, &reader.workers[key.0 as usize]);
    (if is_external { external::specification(child) } else { child }, after)
}

/// Returns the engine's specification of a service, without its `after`. `own` is its table without inherited keys.
fn specification(
    id: &str,
    own: &Table,
    settings: &DecodedTable,
    otp: bool,
    key: Key,
    plan: &WorkerPlan,
) -> spec::Child {
    let (oneshot, job) = (plan.oneshot, plan.schedule.is_some());
    // The `after_ready` hooks are part of readiness, so the engine must wait until the worker reports that
    // they are done.
    let probe = plan.ready.is_some() || !plan.after_ready.is_empty();
    let restart = match (oneshot, own.has("restart")) {
        _ if job => Restart::Transient,
        (true, false) => Restart::Transient,
        _ => supervisor::restart(settings.keyword("restart"), Restart::Permanent),
    };
    spec::Child {
        id: id.into(),
        restart,
        significant: settings.boolean("significant") && !job,
        shutdown: supervisor::shutdown(settings.get("shutdown"), Shutdown::Time(Duration::from_secs(5))),
        after: Vec::new(),
        backoff: match settings.get("backoff") {
            Some(TypedValue::Table(table)) => Some(supervisor::backoff(table)),
            Some(_) => None,
            None => (!otp).then(|| supervisor::backoff(&DecodedTable::default())),
        },
        kind: spec::Kind::Worker(spec::Worker {
            key,
            oneshot,
            job,
            ready: if oneshot { spec::Ready::default() } else { ready(settings, probe) },
            limit: settings.table("limit").filter(|_| !job).map(|table| limit(table, otp)),
            ends: spec::Ends {
                success: statuses(settings, "success_exit_status"),
                prevent: statuses(settings, "restart_prevent_exit_status"),
                force: statuses(settings, "restart_force_exit_status"),
                stop_signal: plan.stop.signal,
            },
            essential: settings.boolean("essential") && !job,
            runtime_max: settings.duration("runtime_max").filter(|_| oneshot),
            shutdown_if_sick: health::shutdown(settings),
            manual: settings.get("autostart") == Some(&TypedValue::Boolean(false)),
            pool: 0,
        }),
    }
}

/// Returns the `runbook` of a service. Pages link to it, so it must be a web address.
fn read_runbook(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) -> Option<String> {
    let link = settings.text("runbook").filter(|link| !link.is_empty())?;
    let rest = link.strip_prefix("https://").or_else(|| link.strip_prefix("http://"));
    if rest.is_none_or(|rest| rest.is_empty() || rest.contains(|c: char| c.is_whitespace() || c.is_control()))
    {
        let span = own.entry("runbook").map_or(own.span, |entry| entry.value.span);
        vars.report
            .error(span, format!("{path}: `runbook` is not an http or https URL"))
            .hint("write it like runbook = \"https://wiki.example.org/web\", with %20 for a space");
    }
    Some(link)
}

/// Returns the names in a child's `after`, with their positions.
pub fn read_after(vars: &mut Variables, table: &Table, context: &Context<'_>) -> Vec<(String, Span)> {
    let Some(value) = table.get("after") else { return Vec::new() };
    let mut after = Vec::new();
    for element in value.list().unwrap_or_default() {
        let names = vars.expand_list(std::slice::from_ref(element), context).unwrap_or_default();
        after.extend(names.into_iter().map(|name| (name, element.span)));
    }
    if let Some(text) = value.text().filter(|text| decode::is_one_variable(text)) {
        let names = vars.expand(value.span, text, context).map(|datum| datum.elements());
        after.extend(names.unwrap_or_default().into_iter().map(|name| (name, value.span)));
    }
    after
}

fn build_environment(
    reader: &mut Reader,
    own: &Table,
    settings: &DecodedTable,
    level: &Level,
    context: &Context<'_>,
) -> Environment {
    let passes = |name: &str| match settings.get("pass_environment") {
        Some(TypedValue::Boolean(pass)) => *pass,
        Some(TypedValue::Strings(names)) => names.iter().any(|passed| passed == name),
        _ => true,
    };
    let named = matches!(settings.get("pass_environment"), Some(TypedValue::Strings(_)));
    let has_user = settings.get("user").is_some() && !named;
    let oneself = settings.text("user").is_some_and(|user| reader.own_environment.get("USER") == Some(&user));
    let mut environment: Environment = reader
        .own_environment
        .iter()
        .filter(|(name, _)| !environment::is_private(name) && passes(name))
        .filter(|(name, _)| !(has_user && environment::is_login_variable(name)))
        .filter(|(name, _)| !(has_user && !oneself && environment::is_session_variable(name)))
        .map(|(name, value)| (name.clone(), (value.clone(), EnvSource::Inherited)))
        .collect();
    for says in level.environments.iter().chain([&EnvironmentKeys::from_table(own)]) {
        reader.environments.add(&mut environment, &mut reader.vars, says, context);
    }
    environment
}

fn build_plan(
    reader: &mut Reader,
    settings: &DecodedTable,
    path: String,
    oneshot: bool,
    environment: &Environment,
    span: Span,
) -> WorkerPlan {
    let working_directory = settings.text("working_directory").map(|dir| encoding::to_path(&dir));
    let lazy = sockets::is_lazy(settings);
    let id = path.rsplit('/').next().unwrap_or_default().to_owned();
    // A container's working directory is inside it, but the service's own files are on the host.
    let base = working_directory.as_ref().filter(|_| settings.table("container").is_none());
    let at = |path: &str| {
        let path = encoding::to_path(path);
        base.map_or_else(|| path.clone(), |dir| dir.join(&path))
    };
    let secret = |(name, (_, from)): (&String, &(String, EnvSource))| {
        matches!(from, EnvSource::File(_)).then(|| name.clone())
    };
    let ready = settings.table("ready").filter(|_| !oneshot && !lazy).and_then(|table| probe(table, at));
    let health_probe = settings.table("health").and_then(|table| probe(table, at));
    let unit = settings.text("unit");
    // The proxy process of a unit or container reports when that has started.
    let stands = (unit.is_some() || settings.table("container").is_some()) && !oneshot && !lazy;
    let ready = ready.or_else(|| stands.then_some(Probe::Notify));
    let directories: Vec<PathBuf> =
        settings.strings("directories").unwrap_or_default().iter().map(|path| at(path)).collect();
    let health = health::read_health(settings, ready.as_ref(), health_probe, at).filter(|_| !oneshot);
    let error_output = error_output(settings, at);
    let after_stop = after_stop(settings, unit.as_deref());
    WorkerPlan {
        path,
        description: settings.text("description"),
        runbook: None,
        oneshot,
        apply_first: settings.boolean("apply_first"),
        schedule: None,
        task: false,
        command: match &unit {
            Some(unit) => super::unit::command(unit),
            None => settings.strings("command").unwrap_or_default(),
        },
        command_on_restart: settings.strings("command_on_restart"),
        identity: identity(settings),
        sandbox: Sandbox::of(settings, &directories, at),
        directories,
        stdin: match settings.keyword("stdin") {
            Some("open") => Stdin::Open,
            Some("inherit") => Stdin::Inherit,
            _ => Stdin::Null,
        },
        console: console::read(settings),
        before_kill: super::before_kill::read(settings),
        busy: settings.table("busy").and_then(|table| super::busy::read(table, probe(table, at))),
        environment: reader.environments.shared(&mut reader.vars, span, environment),
        before_start: settings.commands("before_start"),
        after_ready: if lazy { Vec::new() } else { settings.commands("after_ready") },
        after_stop,
        unit,
        container: None,
        output: output(settings, "output", at),
        raw_output: settings.keyword("output") == Some("raw"),
        credentials: credentials::read(settings),
        separate_errors: settings.keyword("stderr") == Some("separate")
            || error_output.is_some()
            || settings.table("output").is_some_and(|table| log_file(table).stamp.has_stream()),
        error_output,
        log_file: settings.table("output").map(log_file).unwrap_or_default(),
        log_rate_limit: settings.table("log_rate_limit").map(|table| RateLimit {
            lines: table.integer("lines").unwrap_or(u32::MAX),
            per: table.duration("per").unwrap_or(Duration::from_secs(1)),
        }),
        calm_ends: if lazy { statuses(settings, "success_exit_status") } else { Vec::new() },
        lazy,
        resources: Resources::of(settings),
        listen: sockets::listen(settings, &id, at),
        stop: stop(settings.table("stop")),
        probe_options: health::read_options(settings, ready.as_ref(), health.as_ref(), at),
        health,
        reload: health::reload(settings),
        ready,
        secret_names: environment.iter().filter_map(secret).collect(),
        environment_files: Vec::new(),
        failsafe: false,
        bound: Bound::No,
        passes: match settings.get("pass_environment") {
            Some(TypedValue::Boolean(false)) => Passes::None,
            Some(TypedValue::Strings(names)) => Passes::Names(names.clone()),
            _ => Passes::All,
        },
        working_directory: working_directory.clone(),
    }
}

fn after_stop(settings: &DecodedTable, unit: Option<&str>) -> Vec<Vec<String>> {
    unit.map(super::unit::end).into_iter().chain(settings.commands("after_stop")).collect()
}

fn identity(settings: &DecodedTable) -> Identity {
    let limit = |(name, resource): &(&str, Resource)| match settings.table("limits")?.get(name)? {
        TypedValue::Rlimit(soft, hard) => Some((*resource, *soft, *hard)),
        _ => None,
    };
    // `user` may also name a group, as in `www-data:adm` for Docker and chown.
    let written = settings.text("user");
    let both = written.as_deref().and_then(|user| user.split_once(':'));
    let both = both.filter(|(user, group)| !user.is_empty() && !group.is_empty());
    let own_group = both.map(|(_, group)| group.to_owned());
    Identity {
        user: both.map(|(user, _)| user.to_owned()).or(written.clone()),
        group: settings.text("group").or(own_group),
        supplementary_groups: settings.strings("supplementary_groups").unwrap_or_default(),
        umask: match settings.get("umask") {
            Some(TypedValue::Mask(mask)) => Some(*mask),
            _ => None,
        },
        nice: settings.integer("nice"),
        oom_score_adjust: settings.integer("oom_score_adjust"),
        limits: RESOURCES.iter().filter_map(limit).collect(),
        cpu_affinity: settings
            .text("cpu_affinity")
            .and_then(|text| quantities::cpus(&text).ok())
            .unwrap_or_default(),
        scheduling: scheduling::read(settings),
    }
}

const RESOURCES: &[(&str, Resource)] = &[
    ("as", Resource::As),
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("locks", Resource::Locks),
    ("memlock", Resource::Memlock),
    ("msgqueue", Resource::Msgqueue),
    ("nice", Resource::Nice),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("rtprio", Resource::Rtprio),
    ("rttime", Resource::Rttime),
    ("sigpending", Resource::Sigpending),
    ("stack", Resource::Stack),
];

/// Returns the destination that `stderr` names, if it names one.
fn error_output(settings: &DecodedTable, at: impl Fn(&str) -> PathBuf) -> Option<Box<ErrorOutput>> {
    let (table, keyword) = (settings.table("stderr"), settings.keyword("stderr"));
    let is_destination =
        table.is_some() || keyword.is_some_and(|keyword| !matches!(keyword, "joined" | "separate"));
    is_destination.then(|| {
        let log_file = table.map(log_file).unwrap_or_default();
        Box::new(ErrorOutput {
            output: output(settings, "stderr", at),
            log_file,
            raw: keyword == Some("raw"),
        })
    })
}

/// Returns the destination in `key`, which is `output` or `stderr`.
fn output(settings: &DecodedTable, key: &str, at: impl Fn(&str) -> PathBuf) -> Output {
    if let Some(table) = settings.table(key) {
        return Output::File {
            file: at(&table.text("file").unwrap_or_default()),
            max_size: match table.get("max_size") {
                Some(TypedValue::Size(bytes)) => Some(*bytes),
                _ => None,
            },
            keep: table.integer("keep").unwrap_or(5),
        };
    }
    match settings.keyword(key) {
        Some("journal") => Output::Journal,
        Some("inherit" | "raw") => Output::Inherit,
        Some("null") => Output::Null,
        _ => Output::Auto,
    }
}

fn log_file(table: &DecodedTable) -> LogFile {
    LogFile {
        user: table.text("user"),
        group: table.text("group"),
        mode: match table.get("mode") {
            Some(TypedValue::Mask(mode)) => Some(*mode),
            _ => None,
        },
        stamp: match table.keyword("stamp") {
            Some("time") => Stamp::Time,
            Some("stream") => Stamp::Stream,
            Some("both") => Stamp::Both,
            _ => Stamp::None,
        },
    }
}

fn probe(table: &DecodedTable, at: impl Fn(&str) -> PathBuf) -> Option<Probe> {
    let text = |key| table.text(key);
    None.or(table.boolean("notify").then_some(Probe::Notify))
        .or(table.integer("fd").map(Probe::Fd))
        .or(text("tcp").map(Probe::Tcp))
        .or(text("unix").map(|path| Probe::Unix(at(&path))))
        .or(text("http").map(|url| Probe::Http { url, status: table.integer("status") }))
        .or(table.strings("exec").map(Probe::Exec))
        .or(text("log").map(Probe::Log))
        .or(text("file").map(|path| Probe::File { path: at(&path), contains: text("contains") }))
        .or(text("corbaloc").map(Probe::Corbaloc))
}

fn stop(table: Option<&DecodedTable>) -> Stop {
    let Some(table) = table else { return Stop::default() };
    Stop {
        command: table.strings("command"),
        signal: match table.get("signal") {
            Some(TypedValue::Signal(number)) => *number,
            _ => Stop::default().signal,
        },
        kill: match table.keyword("kill") {
            Some("group") => KillMode::Group,
            Some("process") => KillMode::Process,
            _ => KillMode::Mixed,
        },
    }
}

fn ready(settings: &DecodedTable, probe: bool) -> spec::Ready {
    let table = settings.table("ready");
    let within = match table.and_then(|table| table.get("within")) {
        Some(TypedValue::Duration(time)) => Some(*time),
        Some(_) => None,
        None => Some(Duration::from_secs(60)),
    };
    let settle = table.and_then(|table| table.duration("settle")).unwrap_or_default();
    spec::Ready { probe, within, settle }
}

fn limit(table: &DecodedTable, otp: bool) -> spec::Limit {
    let (intensity, period) = supervisor::limit_defaults(otp);
    spec::Limit {
        intensity: table.integer("intensity").unwrap_or(intensity),
        period: table.duration("period").map_or(period, supervisor::seconds),
        exhausted: match table.keyword("exhausted") {
            Some("escalate") => spec::Exhausted::Escalate,
            _ => spec::Exhausted::Park,
        },
        retry_after: table.duration("retry_after"),
        min_uptime: table.duration("min_uptime"),
    }
}

fn statuses(settings: &DecodedTable, key: &str) -> Vec<Status> {
    match settings.get(key) {
        Some(TypedValue::Statuses(statuses)) => statuses.clone(),
        _ => Vec::new(),
    }
}

/// Returns the file of a program: as written if it has a slash, else the first in `PATH` that its user may execute.
/// The error is a path whose file system does not respond.
pub fn find_program(plan: &WorkerPlan, program: &str) -> Result<Option<PathBuf>, PathBuf> {
    let base = plan.working_directory.as_deref().unwrap_or(Path::new(""));
    let by = Executor::of(&plan.identity);
    let path = plan.environment.iter().find(|(name, _)| name == "PATH").map(|(_, value)| value.as_str());
    let path = if program.contains('/') { "" } else { path.unwrap_or(DEFAULT_PATH) };
    programs::search_with(program, path, base, by.as_ref(), hang::stat).map(Result::ok)
}
