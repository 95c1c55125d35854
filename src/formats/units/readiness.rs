//! Expresses a worker's readiness probe and health check in its unit.
//!
//! | in the tree | in the unit |
//! |---|---|
//! | no probe | `Type=exec`, followed by a `sleep` for `settle` |
//! | `notify` | `Type=notify`, followed by a `sleep` for `settle` |
//! | `tcp`, `unix`, `http`, `exec`, `corbaloc` | `Type=exec` and `ExecStartPost=woodward ready --tcp ...` |
//! | `log`, `fd`, `file` | `Type=notify` and `ExecStart=woodward ready --log ... -- COMMAND` |
//! | a one-shot | `Type=oneshot` |
//! | `health.watchdog` | `WatchdogSec=`, or `woodward ready` if it must begin later than the main process |
//! | other health checks | `woodward ready` keeps running the check, and reports through systemd's watchdog |
//!
//! `log`, `fd` and `file` wrap the command because they need its descriptors, or the state of a
//! file before it starts.
//!
//! `within` becomes `TimeoutStartSec=`. When `woodward ready` polls, it enforces `within` itself so
//! that it can report why the probe failed, and systemd's timeout is one second longer. A hung
//! process gets its stop command and the stop signal, and is killed after `health.shutdown`.
//!
//! The `ExecStartPost=` lines run in this order: readiness probe, `after_ready`, health check.

use std::time::Duration;

use woodward_engine::spec::{self, Kind, Shutdown};
use woodward_model::plan::probe_options::{ConfiguredProbe, ProbeOptions};
use woodward_model::plan::{Check, Health, KillMode, Probe, WorkerPlan};
use woodward_model::tree;
use woodward_model::util::values::{durations, quantities};

use super::{Deviates, Deviation, Options, Section, Unit, escape, probe_options, service};

/// The margin added to `within`, so that `woodward ready` can report a failed probe before systemd
/// times out.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);

/// Adds `Type=`, the readiness probe, its timeouts and the health check to a worker's unit.
///
/// Existing `after_ready` lines stay after the probe and before the health check.
pub fn lines(
    unit: &mut Unit,
    plan: &WorkerPlan,
    child: &spec::Child,
    options: &Options,
    deviates: &mut Vec<Deviates>,
) {
    let Kind::Worker(worker) = &child.kind else { return };
    if worker.oneshot {
        unit.set(
            Section::Service,
            "Type",
            "oneshot",
            "kind",
            "the service is ready when it has exited successfully",
        );
        let limit = [worker.runtime_max, worker.ready.within].into_iter().flatten().min();
        set_timeout(
            unit,
            "TimeoutStartSec",
            limit,
            "runtime_max",
            "the start fails if it takes longer than this",
        );
        return;
    }

    let watchdog = matches!(&plan.health, Some(Health { check: Check::Watchdog(_), .. }));
    let detection = Detection::of(plan, worker);
    match (detection, &plan.ready) {
        (Detection::Wrapped, _) => {
            let rule =
                "the `woodward ready` helper notifies systemd when the readiness probe succeeds";
            unit.set(Section::Service, "Type", "notify", "ready", rule);
        }
        (Detection::BySystemd, Some(_)) => {
            unit.set(
                Section::Service,
                "Type",
                "notify",
                "ready.notify",
                "ready when the service notifies systemd",
            );
        }
        (Detection::BySystemd, None) => {
            let rule = "without a readiness probe, the service is ready once it has been executed";
            unit.set(Section::Service, "Type", "exec", "ready", rule);
        }
        (Detection::Polled, _) => {
            let rule = "the readiness probe runs afterwards, in ExecStartPost=";
            unit.set(Section::Service, "Type", "exec", "ready", rule);
        }
    }

    let helped =
        detection != Detection::BySystemd || helper_health_check(plan, detection).is_some();
    if helped || watchdog || plan.ready == Some(Probe::Notify) {
        let rule = if helped {
            "the `woodward ready` helper also sends notifications, and it is not the main process"
        } else {
            "any process of the service may send notifications"
        };
        unit.set(Section::Service, "NotifyAccess", "all", "ready", rule);
    }

    let within = worker.ready.within.map(|within| match detection {
        Detection::Polled => within + TIMEOUT_MARGIN,
        Detection::BySystemd if plan.ready.is_none() => {
            within + worker.ready.settle + TIMEOUT_MARGIN
        }
        Detection::BySystemd | Detection::Wrapped => within,
    });
    set_timeout(
        unit,
        "TimeoutStartSec",
        within,
        "ready.within",
        "the start fails if it takes longer than this",
    );
    if !plan.before_start.is_empty() || !plan.after_ready.is_empty() {
        deviates.push(Deviates {
            deviation: Deviation::TimePerCommand,
            path: plan.path.clone(),
            text: format!(
                "the start timeout ({}) applies to the command and to each start hook separately, not to their total",
                worker.ready.within.map_or("no limit".to_owned(), durations::show)
            ),
        });
    }

    probe_options::add_headers(unit, plan, deviates);
    add_readiness_probe(unit, plan, worker, detection, options);
    add_health_check(unit, plan, child, detection, options, deviates);
}

/// Returns why a unit cannot carry out the health check of a service, if it cannot.
pub(super) fn needs_daemon(plan: &WorkerPlan) -> Option<&'static str> {
    let has_watchdog = matches!(&plan.health, Some(Health { check: Check::Watchdog(_), .. }));
    if plan.probing().memory.is_some() {
        Some(
            "it has `health.memory`, and systemd cannot restart a service in an orderly way at a memory mark",
        )
    } else if plan.mount.is_some() {
        Some("it has `mount`, and a mount unit can neither run hooks nor prove an unmount")
    } else if has_watchdog && plan.probing().reports_only {
        Some(
            "its watchdog has `action = \"report\"`, and systemd cannot report a missed deadline without a kill",
        )
    } else {
        None
    }
}

/// The environment variable that tells the health check which units the worker relies on.
pub const RELIES_ON: &str = "WOODWARD_RELIES_ON";

/// The environment variable with the shell script that stops an unhealthy service: its stop
/// command, and then its stop signal.
pub const STOP_SCRIPT: &str = "WOODWARD_STOP_SCRIPT";

/// The option of `woodward ready` that marks the unit of an external child.
pub(super) const EXTERNAL: &str = "--external";
/// The option of `woodward ready` that is followed by the path of a device.
pub(super) const DEVICE: &str = "--device=";

/// Adds the space-separated `units` that a worker relies on, if it has a polling health check. One
/// of them that is down can excuse a failed check.
pub(crate) fn relies(unit: &mut Unit, plan: &WorkerPlan, units: &str) {
    if polled_health_check(plan).is_some() && !units.is_empty() {
        let value = escape::word(&format!("{RELIES_ON}={units}"));
        let rule = "one of these units that is down, or failing its own checks, can excuse a failed health check";
        unit.set(Section::Service, "Environment", value, "health", rule);
    }
}

/// Returns the command that the unit executes. It is wrapped in `woodward ready ... --` if the
/// probe needs the process's descriptors, or the state before it starts.
pub(crate) fn wrap(
    plan: &WorkerPlan,
    child: &spec::Child,
    options: &Options,
    command: &[String],
) -> Vec<String> {
    let Kind::Worker(worker) = &child.kind else { return command.to_vec() };
    let detection = Detection::of(plan, worker);
    if worker.oneshot || detection != Detection::Wrapped {
        return command.to_vec();
    }
    let mut words = ready_command(options);
    if worker.is_external() {
        words.push(EXTERNAL.to_owned());
    }
    if let Some(probe) = plan.ready_probe() {
        words.extend(probe_args("", probe));
    }
    words.extend(settle_args(worker));
    if plan.after_ready.is_empty()
        && let Some(health) = helper_health_check(plan, detection)
    {
        words.extend(health_check_args(health, plan.probing()));
    }
    add_secret_flags(plan, &mut words);
    words.push("--".to_owned());
    words.extend(command.iter().cloned());
    words
}

/// How a worker's readiness is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detection {
    /// By systemd itself: the service notifies it, or there is no probe.
    BySystemd,
    /// By `woodward ready`, which polls in `ExecStartPost=`.
    Polled,
    /// By `woodward ready`, which wraps the command.
    Wrapped,
}

impl Detection {
    fn of(plan: &WorkerPlan, worker: &spec::Worker) -> Detection {
        match plan.ready {
            // An external child may wait for ever, and stopping a unit during `ExecStartPost=`
            // would mark it as failed.
            _ if worker.is_external() && plan.ready != Some(Probe::Notify) => Detection::Wrapped,
            None | Some(Probe::Notify) => Detection::BySystemd,
            Some(Probe::Fd(_) | Probe::Log(_) | Probe::File { .. }) => Detection::Wrapped,
            Some(
                Probe::Tcp(_)
                | Probe::Unix(_)
                | Probe::Http { .. }
                | Probe::Exec(_)
                | Probe::Corbaloc(_),
            ) => Detection::Polled,
        }
    }
}

/// Returns the health check if it has to be polled, which is any check but a watchdog.
fn polled_health_check(plan: &WorkerPlan) -> Option<&Health> {
    plan.health.as_ref().filter(|health| !matches!(health.check, Check::Watchdog(_)))
}

/// Returns the health check if `woodward ready` has to run it: a polled check, or a watchdog that
/// begins later than the main process.
fn helper_health_check(plan: &WorkerPlan, detection: Detection) -> Option<&Health> {
    let at_once = detection == Detection::BySystemd && plan.after_ready.is_empty();
    let by_systemd = |health: &Health| {
        matches!(health.check, Check::Watchdog(_)) && at_once && health.start_after.is_zero()
    };
    plan.health.as_ref().filter(|health| !by_systemd(health))
}

/// Adds the `ExecStartPost=` lines for the readiness probe and for `settle`, before those of
/// `after_ready`.
fn add_readiness_probe(
    unit: &mut Unit,
    plan: &WorkerPlan,
    worker: &spec::Worker,
    detection: Detection,
    options: &Options,
) {
    let mut posts = Vec::new();
    match detection {
        Detection::Polled => {
            let mut words = ready_command(options);
            if let Some(probe) = plan.ready_probe() {
                words.extend(probe_args("", probe));
            }
            if let Some(time) = worker.ready.within {
                words.extend(["--within".to_owned(), durations::show(time)]);
            }
            words.extend(settle_args(worker));
            if plan.after_ready.is_empty()
                && let Some(health) = helper_health_check(plan, detection)
            {
                words.extend(health_check_args(health, plan.probing()));
            }
            add_secret_flags(plan, &mut words);
            posts.push((
                words,
                "ready",
                "repeats the readiness probe until it succeeds; fails if the main process exits",
            ));
        }
        Detection::BySystemd if !worker.ready.settle.is_zero() => {
            let seconds = format!("{}", worker.ready.settle.as_secs_f64());
            posts.push((
                vec!["sleep".to_owned(), seconds],
                "ready.settle",
                "the service must run this long to be ready",
            ));
        }
        Detection::BySystemd | Detection::Wrapped => {}
    }

    for (words, key, rule) in posts.into_iter().rev() {
        unit.set_first(Section::Service, "ExecStartPost", escape::command("", &words), key, rule);
    }

    if detection == Detection::Wrapped && matches!(plan.ready, Some(Probe::Log(_))) {
        let mut words = ready_command(options);
        words.push("--drain".to_owned());
        let rule = "forwards the last output before systemd kills the remaining processes";
        unit.set_first(
            Section::Service,
            "ExecStopPost",
            escape::command("-", &words),
            "ready.log",
            rule,
        );
    }
}

/// Adds the health check, and the lines that stop an unhealthy service.
fn add_health_check(
    unit: &mut Unit,
    plan: &WorkerPlan,
    child: &spec::Child,
    detection: Detection,
    options: &Options,
    deviates: &mut Vec<Deviates>,
) {
    let (Some(health), Kind::Worker(worker)) = (&plan.health, &child.kind) else { return };
    let mut deviate = |deviation, text: &str| {
        deviates.push(Deviates { deviation, path: plan.path.clone(), text: text.to_owned() });
    };

    match health.check {
        Check::Watchdog(every) => {
            if helper_health_check(plan, detection).is_none() {
                set_timeout(
                    unit,
                    "WatchdogSec",
                    Some(every),
                    "health.watchdog",
                    "the service is unhealthy if it sends no heartbeat for this long",
                );
            } else {
                let value = format!("WATCHDOG_USEC={}", every.as_micros());
                let rule = "used instead of WatchdogSec=, whose timer would not wait for readiness and start_after";
                unit.set(Section::Service, "Environment", value, "health.watchdog", rule);
            }
            if detection == Detection::Wrapped {
                deviate(
                    Deviation::ReadyByItsOwnWord,
                    "the service counts as ready as soon as it sends READY=1, even if its `ready` probe has not succeeded",
                );
            }
        }
        Check::Probe(_) | Check::Fresh { .. } => {}
    }

    // The command of a readiness probe runs the health check too, unless hooks must come between.
    let needs_own_command = detection == Detection::BySystemd || !plan.after_ready.is_empty();
    if let Some(health) = helper_health_check(plan, detection)
        && needs_own_command
    {
        let mut words = ready_command(options);
        words.extend(health_check_args(health, plan.probing()));
        add_secret_flags(plan, &mut words);
        let rule = "runs the health checks, and reports a failure through systemd's watchdog";
        unit.set(Section::Service, "ExecStartPost", escape::command("", &words), "health", rule);
    }

    let when_unhealthy = worker.unhealthy_shutdown(child.shutdown);
    let (signal, shutdown) = match when_unhealthy {
        Shutdown::BrutalKill => (libc::SIGKILL, Some(Duration::from_secs(1))),
        Shutdown::Time(time) => (plan.stop.signal, Some(time)),
        Shutdown::Infinity => (plan.stop.signal, None),
    };

    let stop_command =
        service::waiting_stop_command(plan).filter(|_| when_unhealthy != Shutdown::BrutalKill);
    // The helper does not notice when systemd's own watchdog fires, and it can signal only the main
    // process.
    let helper_can_stop = polled_health_check(plan).is_some() && plan.stop.kill != KillMode::Group;
    if let Some(command) = &stop_command
        && helper_can_stop
    {
        let script =
            format!("({}); kill -{signal} $MAINPID", service::exec_statement(plan, command));
        let rule = "the `woodward ready` helper stops an unhealthy service, because systemd skips ExecStop= then";
        unit.set(
            Section::Service,
            "Environment",
            escape::word(&format!("{STOP_SCRIPT}={script}")),
            "stop.command",
            rule,
        );
        let rule = "a harmless signal, so that the service is still running for its stop command";
        unit.set(Section::Service, "WatchdogSignal", "SIGCONT", "stop.command", rule);
    } else {
        let rule = "an unhealthy service receives the normal stop signal";
        let name =
            quantities::signal_names().find(|name| quantities::signal(name).ok() == Some(signal));
        let name = name.map_or(signal.to_string(), str::to_owned);
        unit.set(Section::Service, "WatchdogSignal", name, "stop.signal", rule);
        if stop_command.is_some() {
            deviate(
                Deviation::NoStopCommandWhenSick,
                "an unhealthy service receives the stop signal at once",
            );
        }
    }

    set_timeout(
        unit,
        "TimeoutAbortSec",
        shutdown,
        "health.shutdown",
        "an unhealthy service is killed after this timeout",
    );
}

/// Adds a timeout line. `None` becomes `infinity`.
fn set_timeout(
    unit: &mut Unit,
    key: &'static str,
    time: Option<Duration>,
    tree_key: &'static str,
    rule: &'static str,
) {
    let value = time
        .map_or("infinity".to_owned(), |time| durations::show(time.max(Duration::from_millis(1))));
    unit.set(Section::Service, key, value, tree_key, rule);
}

/// Returns the first words of a `woodward ready` command.
fn ready_command(options: &Options) -> Vec<String> {
    vec![options.program.display().to_string(), "ready".to_owned()]
}

/// Adds `--secret=NAME` for each `environment_file` variable whose value appears in these
/// arguments, so that `woodward ready` masks it. Variables with a secret-looking name are masked
/// anyway.
fn add_secret_flags(plan: &WorkerPlan, words: &mut Vec<String>) {
    let is_in = |value: &str| !value.is_empty() && words.iter().any(|word| word.contains(value));
    let secret = plan.environment.iter().filter(|(name, value)| {
        let is_named = tree::is_secret_name(name);
        plan.secret_names.contains(name)
            && !is_named
            && !woodward_model::util::secrets::is_path(name, value)
            && is_in(value)
    });
    let secret: Vec<String> = secret.map(|(name, _)| format!("--secret={name}")).collect();
    words.splice(2..2, secret);
}

fn settle_args(worker: &spec::Worker) -> Vec<String> {
    match worker.ready.settle {
        Duration::ZERO => Vec::new(),
        time => vec!["--settle".to_owned(), durations::show(time)],
    }
}

/// Returns the `woodward ready` arguments for a probe. `of` is the prefix of each option name:
/// empty or `health-`.
fn probe_args(of: &str, probe: ConfiguredProbe<'_>) -> Vec<String> {
    let one = |name: &str, value: String| vec![format!("--{of}{name}={value}")];
    match probe.kind {
        Probe::Notify => Vec::new(),
        Probe::Fd(number) => one("fd", number.to_string()),
        Probe::Tcp(address) => one("tcp", address.clone()),
        Probe::Unix(path) => one("unix", path.display().to_string()),
        Probe::Http { url, status } => {
            let mut words = one("http", url.clone());
            if let Some(status) = status {
                words.extend(one("status", status.to_string()));
            }
            words.extend(probe_options::arguments(of, probe.http));
            words
        }
        Probe::Exec(command) => {
            let mut words = vec![format!("--{of}exec")];
            if command.iter().any(|word| word == ";") {
                words.extend(["sh".to_owned(), "-c".to_owned(), as_shell_script(command)]);
            } else {
                words.extend(command.iter().cloned());
            }
            words.push(";".to_owned());
            words
        }
        Probe::Log(text) => one("log", text.clone()),
        Probe::File { path, contains } => {
            let mut words = one("file", path.display().to_string());
            if let Some(text) = contains {
                words.extend(one("contains", text.clone()));
            }
            words
        }
        Probe::Corbaloc(reference) => {
            let mut words = one("corbaloc", reference.clone());
            if let Some(name) = probe.operation {
                words.extend(one("operation", name.to_owned()));
            }
            words
        }
    }
}

/// Quotes a command as a shell script. This is needed if it contains a lone `;`, which would end
/// `--exec`.
fn as_shell_script(command: &[String]) -> String {
    let quoted = command.iter().map(|word| format!("'{}'", word.replace('\'', "'\\''")));
    quoted.collect::<Vec<_>>().join(" ")
}

/// Returns the `woodward ready` arguments for a health check.
fn health_check_args(health: &Health, options: &ProbeOptions) -> Vec<String> {
    let mut words = match &health.check {
        Check::Probe(probe) => probe_args("health-", options.for_health(probe)),
        Check::Fresh { path, max_age } => {
            vec![
                format!("--health-file={}", path.display()),
                "--max-age".to_owned(),
                durations::show(*max_age),
            ]
        }
        Check::Watchdog(every) => vec!["--watchdog".to_owned(), durations::show(*every)],
    };

    if !matches!(health.check, Check::Watchdog(_)) {
        words.extend(["--every".to_owned(), durations::show(health.every)]);
        words.extend(["--timeout".to_owned(), durations::show(health.timeout)]);
        words.extend(["--misses".to_owned(), health.misses.to_string()]);
    }

    if let Some(time) = options.retry_every {
        words.extend(["--retry-every".to_owned(), durations::show(time)]);
    }
    if options.reports_only {
        words.push("--health-action=report".to_owned());
    }
    if !health.start_after.is_zero() {
        words.extend(["--start-after".to_owned(), durations::show(health.start_after)]);
    }
    words
}

#[cfg(test)]
mod tests {
    use woodward_model::tree;

    use super::*;

    /// Returns the lines generated for a worker with these keys, and the names of its deviations.
    fn render_worker(keys: &str) -> (Vec<String>, Vec<&'static str>) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        std::fs::write(
            &file,
            format!("id = \"t\"\n[[child]]\nid = \"s\"\ncommand = [\"serve\"]\n{keys}\n"),
        )
        .unwrap();
        let plan =
            tree::load(&file, &tree::Options::default()).map_err(|e| format!("{e:?}")).unwrap().0;
        let options = Options { program: "/w".into(), ..crate::units::tests::options() };
        let spec::Children::List(children) = &plan.tree.root.children else { panic!("a list") };
        let child = &children[0];
        let worker = &plan.workers[0];
        let mut unit = Unit::new("s.service", "t/s");
        let mut deviates = Vec::new();
        let command = wrap(worker, child, &options, &worker.command);
        unit.set(Section::Service, "ExecStart", escape::command("", &command), "command", "");
        for hook in &worker.after_ready {
            unit.set(
                Section::Service,
                "ExecStartPost",
                escape::command("", hook),
                "after_ready",
                "",
            );
        }
        lines(&mut unit, worker, child, &options, &mut deviates);
        relies(&mut unit, worker, "a.service b.service");
        let text = unit.lines.iter().map(|line| format!("{}={}", line.key, line.value)).collect();
        (text, deviates.iter().map(|deviates| deviates.deviation.name()).collect())
    }

    fn check(keys: &str, expected: &[&str]) {
        assert_eq!(render_worker(keys).0, expected, "{keys}");
    }

    #[test]
    fn readiness_uses_systemd_features_where_they_exist() {
        check("", &["ExecStart=serve", "Type=exec", "TimeoutStartSec=1m1s"]);
        check(
            "ready = { settle = \"1500ms\", within = \"20s\" }",
            &[
                "ExecStart=serve",
                "Type=exec",
                "TimeoutStartSec=22s500ms",
                "ExecStartPost=sleep 1.5",
            ],
        );
        check(
            "ready = { notify = true }",
            &["ExecStart=serve", "Type=notify", "NotifyAccess=all", "TimeoutStartSec=1m"],
        );
        check(
            "kind = \"oneshot\"\nruntime_max = \"5s\"",
            &["ExecStart=serve", "Type=oneshot", "TimeoutStartSec=5s"],
        );
    }

    #[test]
    fn other_probes_run_after_the_start_or_wrap_the_command() {
        check(
            "ready = { tcp = \"h:1\", settle = \"1s\", within = \"20s\" }\nafter_ready = [[\"hook\"]]\nhealth = false",
            &[
                "ExecStart=serve",
                "ExecStartPost=/w ready --tcp=h:1 --within 20s --settle 1s",
                "ExecStartPost=hook",
                "Type=exec",
                "NotifyAccess=all",
                "TimeoutStartSec=21s",
            ],
        );

        check(
            "ready = { exec = [\"a\", \";\", \"$b\"] }",
            &[
                "ExecStart=serve",
                "Type=exec",
                "NotifyAccess=all",
                "TimeoutStartSec=1m1s",
                "ExecStartPost=:/w ready --exec sh -c \"'a' ';' '$b'\" \";\" --within 1m",
            ],
        );

        check(
            "ready.log = \"is up\"",
            &[
                "ExecStart=/w ready \"--log=is up\" -- serve",
                "Type=notify",
                "NotifyAccess=all",
                "TimeoutStartSec=1m",
                "ExecStopPost=-/w ready --drain",
            ],
        );

        check(
            "ready = { file = \"/f\", contains = \"x\" }",
            &[
                "ExecStart=/w ready --file=/f --contains=x -- serve",
                "Type=notify",
                "NotifyAccess=all",
                "TimeoutStartSec=1m",
            ],
        );
    }

    #[test]
    fn environment_file_values_in_a_probe_are_flagged_as_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "SITE=hash\nTOKEN=hush\nOTHER=else\n").unwrap();
        let keys = format!(
            "environment_file = {:?}\nready.exec = [\"a\", \"hash\", \"hush\"]",
            file.path()
        );
        let expected = "ExecStartPost=/w ready --secret=SITE --exec a hash hush \";\" --within 1m";
        assert!(
            render_worker(&keys).0.iter().any(|line| line == expected),
            "{:?}",
            render_worker(&keys)
        );
    }

    #[test]
    fn health_checks_use_the_watchdog_directly_or_through_a_helper() {
        check(
            "ready.notify = true\nhealth = { watchdog = \"10s\", shutdown = \"brutal_kill\" }",
            &[
                "ExecStart=serve",
                "Type=notify",
                "NotifyAccess=all",
                "TimeoutStartSec=1m",
                "WatchdogSec=10s",
                "WatchdogSignal=SIGKILL",
                "TimeoutAbortSec=1s",
            ],
        );

        check(
            "ready.notify = true\nhealth = { watchdog = \"10s\", start_after = \"1m\" }\nstop.signal = \"SIGINT\"",
            &[
                "ExecStart=serve",
                "Type=notify",
                "NotifyAccess=all",
                "TimeoutStartSec=1m",
                "Environment=WATCHDOG_USEC=10000000",
                "ExecStartPost=/w ready --watchdog 10s --start-after 1m",
                "WatchdogSignal=SIGINT",
                "TimeoutAbortSec=5s",
            ],
        );

        check(
            "ready.fd = 3\nhealth = { tcp = \"h:1\", misses = 2, shutdown = \"2s\" }",
            &[
                "ExecStart=/w ready --fd=3 --health-tcp=h:1 --every 10s --timeout 3s --misses 2 -- serve",
                "Type=notify",
                "NotifyAccess=all",
                "TimeoutStartSec=1m",
                "WatchdogSignal=SIGTERM",
                "TimeoutAbortSec=2s",
                "Environment=\"WOODWARD_RELIES_ON=a.service b.service\"",
            ],
        );
    }

    #[test]
    fn readiness_and_health_deviations_are_reported() {
        let deviations = |keys: &str| render_worker(keys).1;
        assert_eq!(deviations("before_start = [[\"a\"]]"), ["time-per-command"]);
        assert_eq!(
            deviations("ready.log = \"x\"\nhealth = { watchdog = \"1s\" }"),
            ["ready-by-its-own-word"]
        );
        let asked = "health = { tcp = \"h:1\" }\nstop.command = [\"s\"]";
        assert_eq!(deviations(asked), [""; 0]);
        assert_eq!(
            deviations(&format!("{asked}\nstop.kill = \"group\"")),
            ["no-stop-command-when-sick"]
        );
    }
}
