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
    ("wants", "after"),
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
    ("interval", "beat"),
    ("interval", "every"),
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
];

/// The keys of other tools that woodward does not need, each with the reason.
const NEEDLESS: &[(&str, &str)] = &[
    ("redirect_stderr", "stdout and stderr both go to `output` by default"),
    ("remain_after_exit", "a one-shot that exited successfully counts as done"),
    ("remainafterexit", "a one-shot that exited successfully counts as done"),
    ("nodaemon", "woodward stays in the foreground"),
    ("init", "woodward reaps orphaned processes"),
    ("pidfile", "woodward runs services in the foreground and tracks their processes"),
    ("startlimitaction", "set the supervisor's `exhausted` key to choose what happens at the restart limit"),
];

/// The values of other tools, each with woodward's equivalent for `restart`, `kind`, `output`, `stop.kill` or
/// `harden`.
const VALUE_ALIASES: &[(&str, &str)] = &[
    ("always", "permanent"),
    ("unless-stopped", "permanent"),
    ("unless_stopped", "permanent"),
    ("true", "permanent"),
    ("on-failure", "transient"),
    ("on_failure", "transient"),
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

/// Suggests one of `keys` for an unknown key. It tries a different spelling (such as `-` for `_`), then
/// another tool's name, then a typo. Another tool's name is used only if its equivalent is in `keys`.
pub fn suggest_key<'k>(written: &str, keys: impl Iterator<Item = &'k str> + Clone) -> Option<String> {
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
    let other =
        KEY_ALIASES.iter().find(|(theirs, ours)| (*theirs == plain || *theirs == joined) && known(ours));
    other.map(|(_, ours)| (*ours).to_owned()).or_else(|| nearest(&plain, keys).map(str::to_owned))
}

/// Returns why another tool's key is not needed in woodward.
pub fn why_unnecessary(written: &str) -> Option<&'static str> {
    let plain = written.replace('-', "_").to_lowercase();
    NEEDLESS.iter().find(|(theirs, _)| *theirs == plain).map(|(_, why)| *why)
}

/// Suggests one of the `allowed` values for an unknown value.
pub fn suggest_value(written: &str, allowed: &[&'static str]) -> Option<&'static str> {
    let plain = written.replace('-', "_").to_lowercase();
    let lower = written.to_lowercase();
    let other = VALUE_ALIASES.iter().find(|(theirs, ours)| *theirs == lower && allowed.contains(ours));
    other
        .map(|(_, ours)| *ours)
        .or_else(|| allowed.iter().copied().find(|word| *word == plain))
        .or_else(|| nearest(&plain, allowed.iter().copied()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggestions_cover_typos_and_the_terms_of_other_tools() {
        let check = |written, expected| {
            assert_eq!(suggest_key(written, ["command", "after", "id"].into_iter()).as_deref(), expected)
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
