//! Reads and checks the `container` table, which names an image or a root directory in which a
//! service's command runs.
//!
//! The ordinary keys of a service keep their meaning in a container and are passed to the container
//! runtime. This module rejects the keys that the chosen runtime does not support.

use std::collections::BTreeMap;
use std::path::Path;

use super::environment::{EnvSource, Environment, Environments, Selection};
use crate::plan::WorkerPlan;
use crate::plan::container::{Container, Engine, Root, STOP_SIGNAL_OPTION, is_engines};
use crate::plan::programs::{self, DEFAULT_PATH};
use crate::tree::checks::advice::{Programs, lacks};
use crate::tree::expansion::expand::Reader;
use crate::tree::expansion::variables::Variables;
use crate::tree::keys::{self, ServiceKey};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::{Table, Value};
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;
use crate::util::input::hang;

/// The `container` keys that crun and runc do not support.
const NOT_FOR_OCI_RUNTIMES: &[&str] = &["ports", "options"];

/// Returns whether a service inherits the `container` of the defaults. A default without `image` or
/// `rootfs` only completes the table of a service that has one. `own` is the service's table
/// without inherited keys.
pub(crate) fn inherits(default: &Value, own: &Table) -> bool {
    let Some(default) = default.table() else { return true };
    let is_command = !own.has("unit") && !matches!(own.text("kind"), Some("task" | "external"));
    own.has("container") || (is_command && (default.has("image") || default.has("rootfs")))
}

/// Returns the service's container and the environment of its runtime, or `None` if there is no
/// complete `container` table. `own` is woodward's environment.
pub(crate) fn read(
    settings: &DecodedTable,
    own: &BTreeMap<String, String>,
    environments: &mut Environments,
    environment: &Environment,
) -> Option<(Container, Environment)> {
    let table = settings.table("container")?;
    let text = |key| table.text(key);
    let root = text("image").map(Root::Image).or(text("rootfs").map(Root::Directory))?;
    let list = |key| table.strings(key).unwrap_or_default();

    let named = matches!(settings.get("pass_environment"), Some(TypedValue::Strings(_)));
    let mut engines = environments.inherit(own, Selection::default());
    let mut variables = Vec::new();
    for (name, (value, from)) in environment.all() {
        if from == EnvSource::Inherited && !named {
            continue;
        }
        // Where possible, the runtime reads a value from its own environment, because its arguments
        // are visible in `ps`.
        if is_engines(name) {
            variables.push(format!("{name}={value}"));
        } else {
            variables.push(name.to_owned());
            engines.set(name.to_owned(), value.to_owned(), from);
        }
    }

    let engine = choose_runtime(settings, table, own);
    let mut options = list("options");
    let signal = settings.table("stop").and_then(|stop| stop.get("signal"));
    if let Some(TypedValue::Signal(signal)) = signal
        && !engine.is_runtime()
    {
        // Without this option, the runtime would use the image's stop signal.
        options.insert(0, format!("{STOP_SIGNAL_OPTION}{signal}"));
    }

    let container = Container {
        engine,
        name: text("name"),
        root,
        mounts: list("mounts"),
        ports: list("ports"),
        network: text("network"),
        read_only: table.boolean("read_only"),
        options,
        environment: variables,
        speaks: settings.table("ready").is_some_and(|ready| ready.boolean("notify")),
    };
    Some((container, engines))
}

/// Returns the configured runtime, or else the first installed one that supports the service's
/// keys.
fn choose_runtime(
    settings: &DecodedTable,
    table: &DecodedTable,
    own: &BTreeMap<String, String>,
) -> Engine {
    let path = own.get("PATH").map_or(DEFAULT_PATH, String::as_str);
    let here = |engine: &Engine| programs::search(engine.name(), path, Path::new(""), None).is_ok();
    let fits = |engine: &Engine| match engine {
        Engine::Podman => true,
        Engine::Docker => fits_docker(settings, table),
        Engine::Crun | Engine::Runc => {
            table.get("image").is_none()
                && NOT_FOR_OCI_RUNTIMES.iter().all(|key| table.get(key).is_none())
        }
    };
    let written = table.keyword("engine").and_then(Engine::of);
    written.or_else(|| Engine::ALL.into_iter().filter(fits).find(here)).unwrap_or(Engine::Podman)
}

fn fits_docker(settings: &DecodedTable, table: &DecodedTable) -> bool {
    table.get("rootfs").is_none() && not_for_docker(settings).next().is_none()
}

/// Returns whether the choice between podman and docker depends on what is installed.
pub(super) fn is_engine_ambiguous(settings: &DecodedTable) -> bool {
    settings
        .table("container")
        .is_some_and(|table| table.get("engine").is_none() && fits_docker(settings, table))
}

/// Returns the keys that are set and that docker does not support, with the positions of their
/// values.
fn not_for_docker(settings: &DecodedTable) -> impl Iterator<Item = (ServiceKey, Span)> {
    keys::column(|meaning| meaning.container)
        .filter(|(_, meaning)| *meaning == keys::Container::NotDocker)
        .filter_map(|(key, _)| Some((key, settings.span_of(key)?)))
}

/// Checks the keys of a service that runs in a container. `own` is the service's table without
/// inherited keys.
pub(crate) fn check(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let (Some(table), Some(span)) = (settings.table("container"), settings.span("container"))
    else {
        return;
    };
    let mut refuse = |span: Span, message: &str, hint: &str| {
        vars.report.error(span, format!("{path}: {message}")).hint(hint.to_owned());
    };

    if let Some(entry) = own.entry("unit") {
        refuse(entry.key_span, "both `container` and `unit` are set", "remove one of the two");
    }

    let at = |key: &str| table.span(key).unwrap_or(span);
    match (table.get("image"), table.get("rootfs")) {
        (None, None) => refuse(
            span,
            "`container` has neither `image` nor `rootfs`",
            "set image = \"NAME\", or rootfs = \"DIRECTORY\" for a directory with a root file system",
        ),
        (Some(_), Some(_)) => refuse(
            at("rootfs"),
            "`container` has both `image` and `rootfs`",
            "remove one of the two",
        ),
        (None, Some(_)) if !own.has("command") => {
            refuse(
                span,
                "`rootfs` requires `command`, because a root file system has no default command",
                "set the program to run in it: command = [\"/bin/program\"]",
            );
        }
        _ => {}
    }

    let host_network =
        table.text("network").filter(|network| ["host", "none"].contains(&network.as_str()));
    if let Some(network) = &host_network
        && table.get("ports").is_some()
    {
        let message = format!("`ports` has no effect with network = \"{network}\"");
        refuse(
            at("ports"),
            &message,
            "remove `network`, or name a network of the container runtime",
        );
    }

    check_runtime_support(&mut refuse, settings, table, span, host_network.is_some());
    for (key, meaning) in keys::column(|meaning| meaning.container) {
        if let (keys::Container::Refused(hint), Some(span)) = (meaning, settings.span_of(key)) {
            refuse(span, &format!("`{key}` does not apply to a container"), hint);
        }
    }

    let inner = |outer: &str, key: &str| settings.table(outer).and_then(|table| table.span(key));
    if table.boolean("keep") {
        if table.get("rootfs").is_some() {
            refuse(
                at("keep"),
                "`keep` requires `image`",
                "remove `keep`; changes to a `rootfs` are always kept",
            );
        }
        for span in [inner("ready", "notify"), inner("health", "watchdog")].into_iter().flatten() {
            refuse(
                span,
                "a container with `keep` cannot use the notify socket",
                "use another probe, or remove `keep`",
            );
        }
    }

    let kill = settings.table("stop").and_then(|table| table.keyword("kill"));
    if let (Some(span), Some("group" | "process")) = (inner("stop", "kill"), kill) {
        let hint = "leave it out: the signal goes to the container's first process, and the others are killed when it exits";
        refuse(span, "`stop.kill` of a container must be \"mixed\"", hint);
    }

    for mount in table.strings("mounts").unwrap_or_default() {
        let inside = mount.split(':').nth(1);
        if !mount.contains("${") && !inside.is_some_and(|inside| inside.starts_with('/')) {
            let message = format!("\"{mount}\" has no mount point");
            refuse(
                at("mounts"),
                &message,
                "use \"/srv/data:/data\"; append :ro for a read-only mount",
            );
        }
    }
}

/// Refuses the keys that the runtime in `engine` does not support. `table` is the `container`
/// table, and `span` is its position.
fn check_runtime_support(
    refuse: &mut impl FnMut(Span, &str, &str),
    settings: &DecodedTable,
    table: &DecodedTable,
    span: Span,
    is_builtin_network: bool,
) {
    let at = |key: &str| table.span(key).unwrap_or(span);
    match table.keyword("engine").and_then(Engine::of) {
        Some(engine) if engine.is_runtime() => {
            let name = engine.name();
            let hint = "set engine = \"podman\" or \"docker\"";
            if table.get("image").is_some() {
                let hint = "set rootfs = \"DIRECTORY\" for a directory with a root file system, or engine = \"podman\" or \"docker\"";
                refuse(at("image"), &format!("{name} does not support images"), hint);
            }
            for key in NOT_FOR_OCI_RUNTIMES.iter().filter(|key| table.get(key).is_some()) {
                refuse(at(key), &format!("{name} does not support `{key}`"), hint);
            }
            if table.get("network").is_some() && !is_builtin_network {
                refuse(
                    at("network"),
                    &format!("{name} cannot create networks"),
                    "set network = \"host\" or \"none\"",
                );
            }
            for key in ["user", "group"] {
                let is_numeric = settings.text(key).is_none_or(|text| {
                    text.contains("${") || text.split(':').all(|part| part.parse::<u32>().is_ok())
                });
                if let Some(span) = settings.span(key)
                    && !is_numeric
                {
                    refuse(
                        span,
                        &format!("{name} cannot look up a `{key}` by name"),
                        "use the numeric id",
                    );
                }
            }
        }
        Some(Engine::Docker) => {
            if table.get("rootfs").is_some() {
                let hint = "create an image with `tar -C DIRECTORY -c . | docker import - NAME`, or set engine = \"podman\"";
                refuse(at("rootfs"), "docker does not support `rootfs`; it runs only images", hint);
            }
            for (key, span) in not_for_docker(settings) {
                refuse(
                    span,
                    &format!("docker does not support `{key}`"),
                    "set engine = \"podman\"",
                );
            }
        }
        _ => {}
    }
}

/// Rejects Docker containers in a failover group. A node that loses the group kills its processes,
/// but a Docker container's processes belong to the Docker daemon.
pub(crate) fn reject_docker_in_failover(reader: &mut Reader, tree: &Table) {
    let Some(entry) = tree.entry("failover") else { return };
    let paths: Vec<String> = reader
        .workers
        .iter()
        .filter(|it| it.is_docker_container())
        .map(|it| it.path.clone())
        .collect();
    for path in paths {
        let message = format!(
            "{path}: after a failover, a docker container could keep running on the old node while the new node starts another"
        );
        reader
            .report()
            .error(entry.key_span, message)
            .hint("set engine = \"podman\" in its `container`");
    }
}

/// Returns the warning about the source of a mount that does not exist.
pub fn missing_source(source: &str) -> String {
    format!("{source} does not exist on this host")
}

/// Warns about what the container needs and this host lacks, and about a memory limit that is too
/// low for the runtime.
pub(crate) fn advise(
    report: &mut Report,
    programs: &mut Programs,
    settings: &DecodedTable,
    plan: &WorkerPlan,
) {
    /// The lowest `memory_max` without a warning. Podman needs about 40 MB while it starts a
    /// container.
    const RUNTIME_MEMORY: u64 = 64 << 20;

    let (Some(container), Some(table)) = (&plan.container, settings.table("container")) else {
        return;
    };
    let Some(span) = settings.span("container") else { return };
    let at = |key: &str| table.span(key).unwrap_or(span);

    let engine = container.engine.name();
    if programs.is_missing(report, at("engine"), plan, engine) {
        let message = format!("program {engine} was not found on this host");
        report.host_problem(at("engine"), message).hint("install it, or choose another `engine`");
    }
    if let Root::Directory(directory) = &container.root
        && lacks(report, at("rootfs"), Path::new(directory), hang::is_directory)
    {
        report.host_problem(
            at("rootfs"),
            format!("directory {directory} does not exist on this host"),
        );
    }

    let sources = container.mounts.iter().filter_map(|mount| mount.split(':').next());
    for source in sources.filter(|source| source.starts_with('/') && plan.before_start.is_empty()) {
        let made = plan.directories.iter().any(|made| made.starts_with(source));
        if !made && lacks(report, at("mounts"), Path::new(source), |_| true) {
            report.host_problem(at("mounts"), missing_source(source));
        }
    }

    if let (Some(max), Some(span)) = (plan.resources.memory_max, settings.span("memory_max"))
        && max < RUNTIME_MEMORY
        && container.engine == Engine::Podman
    {
        report.warning(
            span,
            format!(
                "{engine} itself may need more memory than `memory_max` to start the container"
            ),
        );
    }
}
