//! Builds the plan of a service, and its specification for the engine, from its merged table.

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::Duration;

use woodward_engine::event::Key;
use woodward_engine::spec::{self, Restart, Shutdown, ShutdownOrigin, Status};

use super::console;
use super::contained;
use super::credentials;
use super::directory::ServiceDirectory;
use super::environment::{Environment, EnvironmentKeys, Selection};
use super::external;
use super::failures;
use super::health;
use super::mount;
use super::resources::{self, Resources};
use super::sandbox::Sandbox;
use super::schedule;
use super::scheduling;
use super::sockets;
use crate::plan::container::Container;
use crate::plan::{
    Bound, ChildPath, ErrorOutput, Identity, KillMode, LogFile, Output, Passes, Probe, RateLimit,
    Resource, Stamp, Stdin, Stop, WorkerPlan, accounts,
};
use crate::tree::checks::advice;
use crate::tree::checks::paths;
use crate::tree::checks::rules;
use crate::tree::expansion::expand::{Level, NamedSiblings, Reader};
use crate::tree::expansion::variables::{Context, Mode, Variables};
use crate::tree::keys;
use crate::tree::named_files;
use crate::tree::supervisor;
use crate::tree::syntax::decode::{self, Section};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::layers;
use crate::tree::syntax::value::{Table, TableEntry};
use crate::tree::syntax::written_keys::ChildKeys;
use crate::util::diagnostic::source::Span;
use crate::util::values::quantities;

/// Plans a service. Returns its specification, and the names in its `after` with their positions.
pub(crate) fn worker(
    reader: &mut Reader,
    own: &Table,
    id: &str,
    level: &Level,
    mode: Mode,
) -> (spec::Child, NamedSiblings) {
    let mount_level = own.entry("mount").map(|entry| mount::level(level, entry.key_span));
    let level = mount_level.as_ref().unwrap_or(level);
    let path = format!("{}/{id}", level.path);
    let context = Context { items: &level.items, id_and_path: Some((id, &path)), mode };
    let own = &*rules::without_supervisor_keys(own);
    let merged = with_defaults(own, level);
    reader.vars.count_inherited(own.span, level.defaults.count_values());

    let at = Section {
        keys: if mode == Mode::Template { keys::AT_TEMPLATE } else { keys::AT_WORKER },
        name: &path,
        parent_keys: None,
    };
    let settings = decode::entries(
        &mut reader.vars,
        own.span,
        merged.iter().map(|entry| &**entry),
        at,
        &context,
    );

    // Workers share equal environments, so an environment counts only where a copy of it is kept.
    let expanded = reader.vars.expanded;
    let program = reader.vars.programs.remove(&path);
    let gets_step_files = ["container", "unit"].iter().all(|key| settings.get(key).is_none());
    reader.environments.awaits_init_step = gets_step_files && reader.has_init_step;
    let passes = passes(reader, &settings, program.is_some());
    let mut environment =
        build_environment(reader, own, &settings, level, &context, &passes, program.is_none());
    console::set_term(&settings, &mut environment);
    credentials::check(&mut reader.vars, &settings, &mut environment, &path);
    reader.vars.expanded = expanded;

    let oneshot = matches!(settings.keyword("kind"), Some("oneshot" | "init"));
    reader.has_init_step |= settings.keyword("kind") == Some("init");
    let task = settings.keyword("kind") == Some("task");
    let is_external = settings.keyword("kind") == Some("external");
    if task {
        rules::check_task(&mut reader.vars, own, &path);
    } else if is_external {
        external::check(&mut reader.vars, own, &settings, &path, mode);
    } else {
        rules::worker(&mut reader.vars, own, &settings, oneshot, &path);
    }
    if !is_external {
        external::check_absent(&mut reader.vars, own, &settings, &path);
        super::busy::check(&mut reader.vars, own, &settings, &path);
    }

    let contained =
        contained::read(&settings, &reader.own_environment, &mut reader.environments, &environment);
    let engines = contained.as_ref().map_or(&environment, |(_, engines)| engines);
    // The programs of a supervisord.conf inherit their directory, as they do from supervisord.
    let of_tree = reader.default_directory.clone().filter(|_| program.is_none() && !task);
    let directory = ServiceDirectory::read(&settings, of_tree);
    let mut plan =
        build_plan(reader, &settings, path.clone(), oneshot, engines, &directory, own.span);
    plan.passes = passes;
    mount::read(reader, own, &settings, &mut plan, mode);
    if let Some(program) = program {
        program.apply_to(&mut plan);
    }
    if let Some((container, _)) = &contained {
        // The command of the runtime names each variable.
        reader.vars.count_inherited(own.span, environment.count_added());
        enclose(reader, &settings, container, &mut plan, mode);
    }
    if task {
        plan = task_plan(plan);
    }

    plan.schedule = schedule::read(&mut reader.vars, own, &settings, &path, mode);
    let own_keys = EnvironmentKeys::of_service(own, &level.defaults);
    let env_keys = level.environments.iter().chain([&own_keys]);
    plan.environment_files =
        reader.environments.describe_files(&mut reader.vars, env_keys, &context, &environment);
    plan.environment_refusal = if task { None } else { environment.refusal.clone() };
    let sources = reader.environments.shared_sources(&environment);
    plan.step_environment = if gets_step_files && !task { sources } else { None };
    reader.environments.awaits_init_step = false;

    if is_external {
        let is_hardened = plan.sandbox.strict.is_some();
        plan = external::plan(plan, &settings);
        if is_hardened {
            external::warn_about_sandbox(&mut reader.vars, own, &plan);
        }
    } else {
        check_local(reader, own, &settings, &mut plan, mode);
    }
    if !task && !is_external {
        plan.files = named_files::read(reader, &settings, &path);
    }
    plan.runbook = read_runbook(&mut reader.vars, own, &settings, &path);
    let named = read_siblings(&mut reader.vars, own, &context);
    let key = reader.add_worker(plan);

    let plan = &reader.workers[key.0 as usize];
    let mut child = specification(id, own, &settings, level.otp, key, plan);
    failures::complete(&mut child, own, &settings, level, plan);
    failures::advise(&mut reader.vars.report, &child, own, &path);
    if settings.get("shutdown").is_none() && !level.otp && !task {
        use_default_shutdown(&mut child, reader.is_init);
    }
    if !task && !is_external {
        super::stop_wait::check(&mut reader.vars, own, &settings, child.shutdown, &path);
    }
    if mode != Mode::Template {
        reader.mount_keys.add(key.0 as usize, &settings);
    }
    reader.record_keys(|| {
        ChildKeys::new(&path, settings, at.keys, level.otp).with_environment(environment)
    });
    (if is_external { external::specification(child) } else { child }, named)
}

/// Returns the entries of a service's table, merged into the defaults that apply to it.
fn with_defaults<'t>(own: &'t Table, level: &'t Level) -> Vec<Cow<'t, TableEntry>> {
    let defaults = level.defaults.entries.iter().filter(|default| match &*default.key {
        // The default probes describe services on this host.
        "ready" | "health" | "busy" => own.text("kind") != Some("external"),
        "container" => contained::inherits(&default.value, own),
        _ => true,
    });
    layers::inherit(defaults, own)
}

/// Turns the plan of a service into that of its container's wrapper, and checks it against this
/// host.
fn enclose(
    reader: &mut Reader,
    settings: &DecodedTable,
    container: &Container,
    plan: &mut WorkerPlan,
    mode: Mode,
) {
    container.enclose(plan);
    plan.is_engine_ambiguous = contained::is_engine_ambiguous(settings);
    if settings.table("container").is_some_and(|table| table.boolean("keep")) {
        crate::plan::container::keep_files(plan);
    }
    if mode != Mode::Template {
        contained::advise(&mut reader.vars.report, &mut reader.programs, settings, plan);
    }
}

/// Checks a service that runs on this host, and adds the substitutes for the limits that the host
/// cannot enforce.
fn check_local(
    reader: &mut Reader,
    own: &Table,
    settings: &DecodedTable,
    plan: &mut WorkerPlan,
    mode: Mode,
) {
    sockets::worker(reader, own, settings, plan, mode);
    reader.vars.admission.add_service(&reader.vars.report, settings, &plan.path);
    if !reader.is_for_units {
        plan.identity.limits.extend(resources::substitutes(plan));
        resources::advise(&mut reader.vars.report, settings, plan);
    }
    advice::worker(&mut reader.vars.report, &mut reader.programs, own, settings, plan, mode);
    scheduling::check(&mut reader.vars.report, own, settings, plan);
    paths::advise(&mut reader.vars, own, settings, plan);
    if reader.vars.report.strict {
        crate::tree::checks::access::report(&mut reader.vars.report, own.span, settings, plan);
    }
}

/// Reduces the plan of a service to what a task uses.
fn task_plan(whole: WorkerPlan) -> WorkerPlan {
    WorkerPlan {
        path: whole.path,
        description: whole.description,
        task: true,
        output: Output::Null,
        ready: whole.ready,
        health: whole.health,
        busy: whole.busy,
        probe_options: whole.probe_options,
        ..WorkerPlan::default()
    }
}

/// Returns the engine's specification of a service, without its `after`. `own` is its table without
/// inherited keys.
fn specification(
    id: &str,
    own: &Table,
    settings: &DecodedTable,
    otp: bool,
    key: Key,
    plan: &WorkerPlan,
) -> spec::Child {
    let oneshot = plan.oneshot;
    let job = plan.schedule.is_some();
    let init = settings.keyword("kind") == Some("init");
    // The `after_ready` hooks are part of readiness, so the engine must wait until the worker
    // reports that they are done.
    let probe = plan.ready.is_some() || !plan.after_ready.is_empty();
    let restart = if job || (oneshot && !own.has("restart")) {
        Restart::Transient
    } else {
        supervisor::restart(settings.keyword("restart"), Restart::Permanent)
    };

    spec::Child {
        id: id.into(),
        restart,
        significant: settings.boolean("significant") && !job,
        shutdown: supervisor::shutdown(
            settings.get("shutdown"),
            Shutdown::Time(spec::SHORT_SHUTDOWN),
        ),
        after: Vec::new(),
        backoff: match settings.get("backoff") {
            Some(TypedValue::Table(table)) => Some(supervisor::backoff(table)),
            Some(_) => None,
            None => (!otp).then(|| supervisor::backoff(&DecodedTable::default())),
        },
        kind: spec::Kind::Worker(spec::Worker {
            restart_with: Vec::new(),
            optional_after: Vec::new(),
            key,
            oneshot,
            job,
            init,
            // Under supervisord, a priority only orders the first attempts.
            retries_aside: plan.supervisord.is_some(),
            has_cleanup: !plan.after_stop.is_empty(),
            ready: if oneshot { spec::Ready::default() } else { ready(settings, probe) },
            limit: None,
            failed_run: spec::FailedRun::Retry,
            ends: spec::Ends {
                success: statuses(settings, "success_exit_status"),
                prevent: statuses(settings, "restart_prevent_exit_status"),
                force: statuses(settings, "restart_force_exit_status"),
                stop_signal: plan.stop.signal,
            },
            essential: settings.boolean("essential") && !job && !init,
            runtime_max: settings.duration("runtime_max").filter(|_| oneshot),
            shutdown_origin: ShutdownOrigin::Configured,
            shutdown_if_sick: health::shutdown(settings),
            manual: settings.get("autostart") == Some(&TypedValue::Boolean(false)),
            pool: 0,
        }),
    }
}

/// Returns the `runbook` of a service. Pages link to it, so it must be a web address.
fn read_runbook(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    path: &str,
) -> Option<String> {
    let link = settings.text("runbook").filter(|link| !link.is_empty())?;
    let rest = link.strip_prefix("https://").or_else(|| link.strip_prefix("http://"));
    if rest.is_none_or(|rest| {
        rest.is_empty() || rest.contains(|c: char| c.is_whitespace() || c.is_control())
    }) {
        let span = own.entry("runbook").map_or(own.span, |entry| entry.value.span);
        vars.report
            .error(span, format!("{path}: `runbook` is not an http or https URL"))
            .hint("write it like runbook = \"https://wiki.example.org/web\", with %20 for a space");
    }
    Some(link)
}

/// Returns the names in a child's `after`, `optional_after` and `restart_with`.
pub(crate) fn read_siblings(
    vars: &mut Variables,
    table: &Table,
    context: &Context<'_>,
) -> NamedSiblings {
    NamedSiblings {
        after: read_names(vars, table, "after", context),
        optional_after: read_names(vars, table, "optional_after", context),
        restart_with: read_names(vars, table, "restart_with", context),
    }
}

fn read_names(
    vars: &mut Variables,
    table: &Table,
    key: &str,
    context: &Context<'_>,
) -> Vec<(String, Span)> {
    let Some(value) = table.get(key) else { return Vec::new() };
    let mut found = Vec::new();
    for element in value.list().unwrap_or_default() {
        let names = vars.expand_list(std::slice::from_ref(element), context).unwrap_or_default();
        found.extend(names.into_iter().map(|name| (name, element.span)));
    }
    if let Some(text) = value.text().filter(|text| decode::is_one_variable(text)) {
        let names = vars.expand(value.span, text, context).map(|datum| datum.elements());
        found.extend(names.unwrap_or_default().into_iter().map(|name| (name, value.span)));
    }
    found
}

fn build_environment(
    reader: &mut Reader,
    own: &Table,
    settings: &DecodedTable,
    level: &Level,
    context: &Context<'_>,
    passes: &Passes,
    user_logs_in: bool,
) -> Environment {
    if let Passes::Names(names) = passes {
        for name in names {
            reader.vars.files.note_variable(name);
        }
    }
    let has_user =
        user_logs_in && settings.get("user").is_some() && !matches!(passes, Passes::Names(_));
    let oneself =
        settings.text("user").is_some_and(|user| reader.own_environment.get("USER") == Some(&user));
    let selection = Selection {
        passes: passes.clone(),
        drops_login: has_user,
        drops_session: has_user && !oneself,
    };
    let mut environment = reader.environments.inherit(&reader.own_environment, selection);
    let own_keys = EnvironmentKeys::of_service(own, &level.defaults);
    for env_keys in level.environments.iter().chain([&own_keys]) {
        reader.environments.add(&mut environment, &mut reader.vars, env_keys, context);
    }
    environment
}

/// Returns which of woodward's variables a service inherits.
fn passes(reader: &Reader, settings: &DecodedTable, is_supervisord_program: bool) -> Passes {
    // The environment of an init is its container's configuration, and units get only the variables
    // of `--env`. Neither is that of an operator's shell.
    let is_meant_for_services = reader.is_init || reader.is_for_units || is_supervisord_program;
    let has_other_user = || {
        let Some(written) = settings.text("user") else { return false };
        let user = written.split_once(':').map_or(&*written, |(user, _)| user);
        settings.table("container").is_none() && !accounts::is_own(user)
    };

    match settings.get("pass_environment") {
        None if !is_meant_for_services && has_other_user() => Passes::Basic,
        Some(TypedValue::Boolean(false)) => Passes::None,
        Some(TypedValue::Strings(names)) => Passes::Names(names.clone()),
        _ => Passes::All,
    }
}

/// Gives a service without `shutdown` the long default instead of OTP's.
fn use_default_shutdown(child: &mut spec::Child, is_init: bool) {
    child.shutdown = Shutdown::Time(spec::DEFAULT_SHUTDOWN);
    if let spec::Kind::Worker(worker) = &mut child.kind {
        worker.shutdown_origin =
            if is_init { ShutdownOrigin::DefaultInInit } else { ShutdownOrigin::Default };
    }
}

fn build_plan(
    reader: &mut Reader,
    settings: &DecodedTable,
    path: String,
    oneshot: bool,
    environment: &Environment,
    directory: &ServiceDirectory,
    span: Span,
) -> WorkerPlan {
    let lazy = sockets::is_lazy(settings);
    let id = ChildPath::new(&path).id().to_owned();

    let at = |path: &str| directory.resolve(path);
    let (environment, secret_names) =
        reader.environments.shared(&mut reader.vars, span, environment);

    let ready = if oneshot || lazy { None } else { ready_probe(settings, at) };
    let health_probe = settings.table("health").and_then(|table| probe(table, at));
    let unit = settings.text("unit");

    let directories: Vec<PathBuf> =
        settings.strings("directories").unwrap_or_default().iter().map(|path| at(path)).collect();
    let health = if oneshot {
        None
    } else {
        health::read_health(settings, ready.as_ref(), health_probe, at)
    };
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
        external: None,
        command: match &unit {
            Some(unit) => super::unit::command(unit),
            None => settings.strings("command").unwrap_or_default(),
        },
        command_on_restart: settings.strings("command_on_restart"),
        files: Vec::new(),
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
        environment,
        before_start: settings.commands("before_start"),
        after_ready: if lazy { Vec::new() } else { settings.commands("after_ready") },
        after_stop,
        unit,
        mount: None,
        tree_has_mounts: false,
        container: None,
        is_engine_ambiguous: false,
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
        log_waits: settings.keyword("log_overflow") == Some("wait"),
        log_drops: settings.keyword("log_overflow") == Some("drop"),
        supervisord: None,
        calm_ends: if lazy { statuses(settings, "success_exit_status") } else { Vec::new() },
        lazy,
        resources: Resources::of(settings),
        listen: sockets::listen(settings, &id, at),
        stop: stop(settings.table("stop")),
        stop_wait: super::stop_wait::read(settings),
        probe_options: health::read_options(settings, ready.as_ref(), health.as_ref(), at),
        health,
        reload: health::reload(settings),
        ready,
        secret_names,
        environment_files: Vec::new(),
        environment_refusal: None,
        step_environment: None,
        failsafe: false,
        bound: Bound::No,
        passes: Passes::default(),
        working_directory: directory.path.clone(),
        has_default_directory: directory.is_default,
        tree_directory: directory.of_tree.clone(),
    }
}

fn ready_probe(settings: &DecodedTable, at: impl Fn(&str) -> PathBuf) -> Option<Probe> {
    let written = settings.table("ready").and_then(|table| probe(table, at));
    // The proxy process of a unit or container reports when that has started.
    let has_proxy = settings.text("unit").is_some() || settings.table("container").is_some();
    if written.is_none() && has_proxy { Some(Probe::Notify) } else { written }
}

/// Returns whether `ready` has a probe or a settling time, and not only a timeout.
pub(super) fn declares_readiness(settings: &DecodedTable) -> bool {
    settings.table("ready").is_some_and(|table| {
        probe(table, |path| PathBuf::from(path)).is_some()
            || table.duration("settle").is_some_and(|time| !time.is_zero())
    })
}

fn after_stop(settings: &DecodedTable, unit: Option<&str>) -> Vec<Vec<String>> {
    unit.map(super::unit::end).into_iter().chain(settings.commands("after_stop")).collect()
}

fn identity(settings: &DecodedTable) -> Identity {
    let limits = settings.table("limits");
    let limit = |(name, resource): &(&str, Resource)| match limits?.get(name)? {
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
        skips_login: false,
        ignored_signals: 0,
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
    let table = settings.table("stderr");
    let keyword = settings.keyword("stderr");
    let is_destination =
        table.is_some() || keyword.is_some_and(|keyword| !matches!(keyword, "joined" | "separate"));
    if !is_destination {
        return None;
    }
    let log_file = table.map(log_file).unwrap_or_default();
    Some(Box::new(ErrorOutput {
        output: output(settings, "stderr", at),
        log_file,
        raw: keyword == Some("raw"),
    }))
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
        preserve: table.boolean("preserve"),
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
    if table.boolean("notify") {
        return Some(Probe::Notify);
    }
    table
        .integer("fd")
        .map(Probe::Fd)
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

fn statuses(settings: &DecodedTable, key: &str) -> Vec<Status> {
    match settings.get(key) {
        Some(TypedValue::Statuses(statuses)) => statuses.clone(),
        _ => Vec::new(),
    }
}
