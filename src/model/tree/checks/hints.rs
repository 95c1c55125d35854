//! Suggests woodward's keys and values for misspellings and for the terms of other tools.

use crate::util::values::nearest;

/// The keys of other tools, each with woodward's equivalent.
const KEY_ALIASES: &[(&str, &str)] = &[
    ("name", "id"),
    ("cmd", "command"),
    ("exec", "command"),
    ("program", "command"),
    ("execstart", "command"),
    ("depends_on", "after"),
    ("requires", "after"),
    ("needs", "after"),
    ("env", "environment"),
    ("env_file", "environment_file"),
    ("environmentfile", "environment_file"),
    ("cwd", "working_directory"),
    ("directory", "working_directory"),
    ("working_dir", "working_directory"),
    ("workingdirectory", "working_directory"),
    ("replicas", "each"),
    ("numprocs", "each"),
    ("count", "each"),
    ("healthcheck", "health"),
    ("livenessprobe", "health"),
    ("readinessprobe", "ready"),
    ("startsecs", "ready.settle"),
    ("stopsignal", "stop.signal"),
    ("kill_signal", "stop.signal"),
    ("killsignal", "stop.signal"),
    ("stopwaitsecs", "shutdown"),
    ("kill_timeout", "shutdown"),
    ("stop_grace_period", "shutdown"),
    ("timeoutstopsec", "shutdown"),
    ("stop_within", "shutdown"),
    ("restartsec", "backoff.first"),
    ("max_restarts", "intensity"),
    ("startlimitburst", "intensity"),
    ("window", "period"),
    ("startlimitinterval", "period"),
    ("disabled", "enabled"),
    ("profiles", "only"),
    ("listenstream", "listen"),
    ("listendatagram", "listen"),
    ("sockets", "listen"),
    ("memorymax", "memory_max"),
    ("memory", "memory_max"),
    ("memory_limit", "memory_max"),
    ("mem_limit", "memory_max"),
    ("memoryhigh", "memory_high"),
    ("mem_reservation", "memory_high"),
    ("cpuweight", "cpu_weight"),
    ("cpu_shares", "cpu_weight"),
    ("cpuquota", "cpu_quota"),
    ("cpus", "cpu_quota"),
    ("tasksmax", "tasks_max"),
    ("pids_limit", "tasks_max"),
    ("ioweight", "io_weight"),
    ("nonewprivileges", "no_new_privileges"),
    ("capabilityboundingset", "capabilities"),
    ("ambientcapabilities", "capabilities"),
    ("cap_add", "capabilities"),
    ("cap_drop", "capabilities"),
    ("privatetmp", "private_tmp"),
    ("readonlypaths", "read_only_paths"),
    ("read_only", "read_only_paths"),
    ("protectsystem", "harden"),
    ("process_name", "id"),
    ("container_name", "id"),
    ("execstartpre", "before_start"),
    ("execstartpost", "after_ready"),
    ("execstop", "stop.command"),
    ("execstoppost", "after_stop"),
    ("execreload", "reload.command"),
    ("entrypoint", "command"),
    ("autorestart", "restart"),
    ("restart_policy", "restart"),
    ("startretries", "limit.intensity"),
    ("startlimitintervalsec", "period"),
    ("exitcodes", "success_exit_status"),
    ("stopasgroup", "stop.kill"),
    ("killasgroup", "stop.kill"),
    ("killmode", "stop.kill"),
    ("stop_signal", "stop.signal"),
    ("stdout_logfile", "output.file"),
    ("stderr_logfile", "stderr.file"),
    ("logfile", "output.file"),
    ("log_file", "output.file"),
    ("standardoutput", "output"),
    ("standarderror", "stderr"),
    ("loadcredential", "credentials"),
    ("secrets", "credentials"),
    ("stdout_logfile_maxbytes", "output.max_size"),
    ("stdout_logfile_backups", "output.keep"),
    ("standardinput", "stdin"),
    ("logging", "output"),
    ("loglevel", "output"),
    ("log", "output"),
    ("stdout", "output"),
    ("watchdogsec", "health.watchdog"),
    ("timeoutstartsec", "ready.within"),
    ("runtimemaxsec", "runtime_max"),
    ("type", "kind"),
    ("bindsto", "restart_with"),
    ("partof", "restart_with"),
    ("wants", "optional_after"),
    ("statedirectory", "directories"),
    ("runtimedirectory", "directories"),
    ("readwritepaths", "directories"),
    ("logsdirectory", "directories"),
    ("cachedirectory", "directories"),
    ("protecthome", "harden"),
    ("limitnofile", "limits.nofile"),
    ("limitnproc", "limits.nproc"),
    ("limitcore", "limits.core"),
    ("limitmemlock", "limits.memlock"),
    ("ulimits", "limits"),
    ("minfds", "limits.nofile"),
    ("ports", "listen"),
    ("expose", "listen"),
    ("groups", "supplementary_groups"),
    ("group_add", "supplementary_groups"),
    ("uid", "user"),
    ("gid", "group"),
    ("chdir", "working_directory"),
    ("conditionhost", "only"),
    ("children", "child"),
    ("variables", "vars"),
    ("hosts", "nodes"),
    ("node_list", "nodes"),
    ("members", "nodes"),
    ("vip", "address"),
    ("virtual_ipaddress", "address"),
    ("addresses", "address"),
    ("ip", "address"),
    ("stonith", "fencing"),
    ("fence", "fencing"),
    ("colocation", "with"),
    ("affinity", "with"),
    ("anti_affinity", "apart"),
    ("antiaffinity", "apart"),
    ("resource_stickiness", "failback"),
    ("stickiness", "failback"),
    ("nopreempt", "failback"),
    ("preempt_delay", "failback.steady"),
    ("migration_threshold", "intensity"),
    ("ttl", "timing"),
    ("lease", "timing"),
    ("token", "timing"),
    ("advert_int", "timing"),
    ("dead_interval", "timing.wait"),
    ("interval", "every"),
    ("interval", "beat"),
    ("fastinter", "retry_every"),
    ("retry_interval", "retry_every"),
    ("http_headers", "headers"),
    ("cacert", "ca_file"),
    ("insecure", "insecure_skip_verify"),
    ("tls_skip_verify", "insecure_skip_verify"),
    ("retries", "misses"),
    ("start_period", "start_after"),
    ("port", "tcp"),
    ("path", "file"),
    ("cluster", "failover"),
    ("ha", "failover"),
    ("script", "command"),
    ("run", "command"),
    ("instances", "each"),
    ("scale", "each"),
    ("dotenv", "environment_file"),
    ("env_files", "environment_file"),
    ("workdir", "working_directory"),
    ("out_file", "output.file"),
    ("error_file", "stderr.file"),
    ("err_file", "stderr.file"),
    ("max_restarts", "limit.intensity"),
    ("startlimitburst", "limit.intensity"),
    ("startlimitinterval", "limit.period"),
    ("startlimitintervalsec", "limit.period"),
    ("stop_exit_codes", "restart_prevent_exit_status"),
    ("wait_ready", "ready.notify"),
    ("health_check", "health"),
    ("stop_timeout", "shutdown"),
    ("image", "container.image"),
    ("volumes", "mounts"),
    ("network_mode", "network"),
    ("tty", "console"),
    ("cpuset", "cpu_affinity"),
    ("oom_score_adj", "oom_score_adjust"),
    ("documentation", "runbook"),
    ("execcondition", "before_start"),
    ("pre_start", "before_start"),
    ("post_start", "after_ready"),
    ("post_stop", "after_stop"),
    ("stderr_logfile_maxbytes", "stderr.max_size"),
    ("stderr_logfile_backups", "stderr.keep"),
    ("timezone", "zone"),
    ("cron", "at"),
];

/// The keys of other tools whose value must change too, as (their keys, a key of the section that
/// the hint is for, hint). Their keys are in lower case, without `_`. The tests load the
/// assignments of each hint.
#[rustfmt::skip]
const FORMS: &[(&[&str], &str, &str)] = &[
    (&["cron", "crontab", "oncalendar", "timer"], "schedule",
        r#"for a scheduled job, set `kind = "oneshot"` and `schedule = "0 3 * * *"`"#),
    (&["onunitactivesec", "onunitinactivesec", "interval", "every"], "schedule",
        r#"for a repeated job, set `kind = "oneshot"` and `schedule.every = "1h"`"#),
    (&["cronrestart"], "schedule",
        r#"add another child with `kind = "oneshot"`, `schedule = "0 3 * * *"` and `command = "woodward restart web"`"#),
    (&["args", "arguments", "interpreter", "interpreterargs", "nodeargs"], "command",
        r#"put the whole command line into one key: `command = "node app.js --port 80"`"#),
    (&["shell"], "command", r#"name the shell in the command: `command = ["sh", "-c", "exec app > log"]`"#),
    (&["execmode", "numprocsstart"], "each", r#"for several copies, set `id = "web${n}"` and `each.n = 4`"#),
    (&["replicas", "numprocs", "instances", "scale"], "each",
        r#"for three copies, set `each.n = 3` and put the number into the ID, as in `id = "web${n}"`"#),
    (&["timeout"], "runtime_max",
        "use `runtime_max` for the run of a one-shot, `shutdown` for the stop, or `ready.within` for the start"),
    (&["timeout", "stop.timeout"], "kill", r#"set the stop timeout on the service itself: `shutdown = "10s"`"#),
    (&["watch", "ignorewatch"], "files",
        r#"files are not watched; with `files = "-src"`, woodward apply restarts the service if they have changed"#),
    (&["maxmemoryrestart"], "health", r#"set `health.memory = "300M"`"#),
    (&["restartdelay", "expbackoffrestartdelay"], "backoff", r#"set `backoff = { immediate = 0, first = "4s" }`"#),
    (&["minuptime"], "limit", r#"set `limit.min_uptime = "5s"`"#),
    (&["listentimeout"], "ready", r#"set `ready = { tcp = "127.0.0.1:8080", within = "10s" }`"#),
    (&["killtimeout"], "shutdown", r#"set the stop timeout with its unit: `shutdown = "10s"`"#),
    (&["time", "logdateformat"], "output",
        r#"woodward logs shows times; for a log file, set `output = { file = "/var/log/web.log", stamp = "time" }`"#),
    (&["test"], "misses", r#"give the command without CMD: `health.exec = "pg_isready -q"`"#),
    (&["port", "ports", "expose"], "container",
        r#"a process opens its port itself, and `ready.tcp = 8080` waits for it; a container needs `container = { image = "nginx", ports = ["8080:80"] }`"#),
    (&["volumes", "mounts"], "container", r#"set `container = { image = "nginx", ports = ["8080:80"], mounts = ["/srv/www:/www"] }`"#),
    (&["networks", "networkmode"], "container", r#"set `container = { image = "nginx", network = "host" }`"#),
    (&["build"], "container", r#"build the image first, and set `container.image = "localhost/web"`"#),
    (&["deploy", "resources"], "memory_max", r#"set limits on the service, such as `memory_max = "512M"` and `cpu_quota = "50%"`"#),
    (&["stdinopen"], "stdin", r#"set `stdin = "open"`"#),
    (&["dynamicuser"], "user", r#"name an existing user, and sandbox it: `user = "nobody"` and `harden = "strict"`"#),
    (&["priority", "before"], "after", "children start in the order listed, so move the [[child]] table"),
    (&["onfailure"], "after_stop", r#"for alerts, see woodward help mail_to; to run a command after each exit, set `after_stop = "logger stopped"`"#),
    (&["service", "services", "app", "apps", "program", "programs", "process", "processes"], "child",
        "describe each service in a [[child]] table with an `id` and a `command`"),
];

/// The keys of other tools that woodward does not need, each with the reason.
const NEEDLESS: &[(&str, &str)] = &[
    ("redirect_stderr", "stdout and stderr both go to `output` by default"),
    ("remain_after_exit", "a one-shot that exited successfully counts as done"),
    ("remainafterexit", "a one-shot that exited successfully counts as done"),
    ("nodaemon", "woodward stays in the foreground"),
    ("init", "woodward reaps orphaned processes"),
    ("pidfile", "woodward runs services in the foreground and tracks their processes"),
    ("pid_file", "woodward runs services in the foreground and tracks their processes"),
    (
        "forking",
        "woodward runs services in the foreground, so give the program its option for that",
    ),
    ("merge_logs", "services that name the same log file share it"),
    ("combine_logs", "services that name the same log file share it"),
    ("version", "tree files have no version"),
    ("wantedby", "woodward enable FILE starts the whole tree at boot"),
    (
        "startlimitaction",
        "set the supervisor's `exhausted` key to choose what happens at the restart limit",
    ),
];

/// The values of other tools, each with woodward's equivalent for `restart`, `kind`, `output`,
/// `stop.kill` or `harden`.
const VALUE_ALIASES: &[(&str, &str)] = &[
    ("always", "permanent"),
    ("unless-stopped", "permanent"),
    ("unless_stopped", "permanent"),
    ("true", "permanent"),
    ("on-failure", "transient"),
    ("on_failure", "transient"),
    ("on-abnormal", "transient"),
    ("no", "temporary"),
    ("never", "temporary"),
    ("false", "temporary"),
    ("unexpected", "transient"),
    ("simple", "service"),
    ("exec", "service"),
    ("notify", "service"),
    ("daemon", "service"),
    ("job", "oneshot"),
    ("stdout", "inherit"),
    ("/dev/stdout", "inherit"),
    ("/dev/stderr", "inherit"),
    ("console", "inherit"),
    ("true", "inherit"),
    ("syslog", "journal"),
    ("journald", "journal"),
    ("none", "null"),
    ("off", "null"),
    ("/dev/null", "null"),
    ("true", "group"),
    ("control_group", "group"),
    ("control-group", "group"),
    ("true", "strict"),
    ("yes", "strict"),
    ("full", "strict"),
];

/// Suggests one of `keys` for an unknown key. It tries a different spelling (such as `-` for `_`),
/// then another tool's name, then a typo. Another tool's name is used only if its equivalent is in
/// `keys`.
pub fn suggest_key<'k>(
    written: &str,
    keys: impl Iterator<Item = &'k str> + Clone,
) -> Option<String> {
    let plain = written.replace('-', "_").to_lowercase();
    let known = |name: &str| keys.clone().any(|key| key == name.split('.').next().unwrap_or(name));
    if known(&plain) {
        return Some(plain);
    }
    // systemd writes `SuccessExitStatus`.
    let joined = plain.replace('_', "");
    if let Some(name) = keys.clone().find(|name| name.replace('_', "") == joined) {
        return Some(name.to_owned());
    }
    let other = KEY_ALIASES
        .iter()
        .find(|(theirs, ours)| (*theirs == plain || *theirs == joined) && known(ours));
    other.map(|(_, ours)| (*ours).to_owned()).or_else(|| nearest(&plain, keys).map(str::to_owned))
}

/// Returns how to write what another tool's key means, if that takes more than another name. `keys`
/// are those of the section. The small build leaves these hints out, to save their space.
pub fn describe_foreign_key<'k>(
    written: &str,
    keys: impl Iterator<Item = &'k str> + Clone,
) -> Option<&'static str> {
    if !cfg!(feature = "full") {
        return None;
    }

    let joined = written.replace(['-', '_'], "").to_lowercase();
    let mut rows = FORMS.iter().filter(|(theirs, ..)| theirs.contains(&joined.as_str()));
    rows.find(|(_, ours, _)| keys.clone().any(|key| key == *ours)).map(|(.., hint)| *hint)
}

/// Returns why another tool's key is not needed in woodward.
pub fn why_unnecessary(written: &str) -> Option<&'static str> {
    let plain = written.replace('-', "_").to_lowercase();
    NEEDLESS.iter().find(|(theirs, _)| *theirs == plain).map(|(_, why)| *why)
}

/// Suggests one of the `allowed` values for an unknown value.
pub(crate) fn suggest_value(written: &str, allowed: &[&'static str]) -> Option<&'static str> {
    let plain = written.replace('-', "_").to_lowercase();
    let lower = written.to_lowercase();
    let other =
        VALUE_ALIASES.iter().find(|(theirs, ours)| *theirs == lower && allowed.contains(ours));
    other
        .map(|(_, ours)| *ours)
        .or_else(|| allowed.iter().copied().find(|word| *word == plain))
        .or_else(|| nearest(&plain, allowed.iter().copied()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::tree::keys::{self, Keys};
    use crate::tree::{Files, Options, load};

    /// Returns the names of `keys` and of the keys inside them, both alone and after that of their
    /// table.
    fn all_names(keys: Keys) -> Vec<String> {
        let mut names = Vec::new();
        for key in keys.iter().copied().flatten() {
            let inner = all_names(key.kind.inner_keys());
            names.extend(inner.iter().map(|name| format!("{}.{name}", key.name)));
            names.extend(inner);
            names.push(key.name.to_owned());
        }
        names
    }

    #[test]
    fn every_hinted_key_exists() {
        let names = [keys::AT_WORKER, keys::AT_ROOT, keys::AT_INNER].map(all_names).concat();
        let hinted =
            KEY_ALIASES.iter().map(|(_, ours)| ours).chain(FORMS.iter().map(|(_, ours, _)| ours));
        for ours in hinted {
            assert!(names.iter().any(|name| name == ours), "{ours}");
        }
    }

    #[test]
    fn every_hinted_form_loads() {
        for (theirs, ours, hint) in FORMS {
            for written in *theirs {
                assert_eq!(
                    describe_foreign_key(written, [*ours].into_iter()),
                    Some(*hint),
                    "{written}"
                );
            }

            let mut lines: Vec<&str> =
                hint.split('`').skip(1).step_by(2).filter(|code| code.contains(" = ")).collect();
            for (key, line) in [("id ", "id = 'a'"), ("command ", "command = 'true'")] {
                if !lines.iter().any(|line| line.starts_with(key)) {
                    lines.push(line);
                }
            }

            let text = format!("id = 't'\n[[child]]\n{}\n", lines.join("\n"));
            let file = Path::new("tree.toml");
            let options = Options { files: Files::of(file, &text), ..Options::of_this_process() };
            assert_eq!(load(file, &options).err(), None, "{text}");
        }
    }

    #[test]
    fn suggestions_cover_typos_and_the_terms_of_other_tools() {
        let check = |written, expected| {
            assert_eq!(
                suggest_key(written, ["command", "after", "id"].into_iter()).as_deref(),
                expected
            )
        };
        check("comand", Some("command"));
        check("commnad", Some("command"));
        check("ExecStart", Some("command"));
        check("depends-on", Some("after"));
        check("name", Some("id"));
        check("colour", None);
        let of_worker =
            |written| suggest_key(written, crate::tree::keys::names(crate::tree::keys::AT_WORKER));
        for (written, expected) in [
            ("autorestart", "restart"),
            ("SuccessExitStatus", "success_exit_status"),
            ("LimitNOFILE", "limits.nofile"),
            ("stdout_logfile", "output.file"),
            ("stopasgroup", "stop.kill"),
        ] {
            assert_eq!(of_worker(written).as_deref(), Some(expected));
        }
        assert_eq!(suggest_value("unless-stopped", &["permanent", "transient"]), Some("permanent"));
        assert_eq!(suggest_value("one-for-one", &["one_for_one"]), Some("one_for_one"));
    }
}
