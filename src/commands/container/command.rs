//! Builds the command that starts a container with the service's limits, labels and sockets.

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use woodward_host::os::{procfs, sidecar};
use woodward_model::plan::container::{Engine, LIMIT, MAX_PIDS, SPEAKS, own_words};
use woodward_model::plan::resources::{Controller, Home};

use super::volumes::RunArguments;
use super::{Container, OWNER_LABEL, START_ID, START_LABEL, bundle, networks, owner_id};

impl Container {
    /// Returns the command that starts the container.
    pub(super) fn start_command(
        &self,
        words: &[String],
        group: Option<&str>,
    ) -> Result<Vec<String>, String> {
        let notifies = notifies_readiness(words);
        let (own, words) = words.split_at(own_words(words));
        // The runtime would refuse to start the container. The daemon reports a limit that is not
        // enforced.
        let is_blocked = |controller| {
            self.engine != Engine::Docker
                && group.is_some_and(|group| sidecar::is_controller_blocked(group, controller))
        };
        let limits = own.iter().filter_map(|word| word.strip_prefix(LIMIT));
        let limits = limits.filter(|limit| {
            let controller = controller_of(limit);
            self.engine.enforces(controller) && !is_blocked(controller)
        });
        let mut own: Vec<String> = limits.map(|limit| format!("--{limit}")).collect();

        if notifies || std::env::var_os("WATCHDOG_USEC").is_some() {
            own.extend(notify_socket_options());
        }
        // A container that is reused outlasts the cgroup.
        let owner = if self.is_reused() { owner_id(None) } else { owner_id(group) };
        own.push(format!("--label={OWNER_LABEL}={owner}"));

        let given = RunArguments::parse(words);
        let words = words.iter().cloned();
        if self.engine.is_runtime() {
            return bundle::create(self.engine, &self.name, group, own.into_iter().chain(words));
        }

        own.push(format!("--label={START_LABEL}={}", *START_ID));
        // The Docker Engine has the exit status only for as long as it has the container.
        if self.keep.is_none() && self.engine != Engine::Docker {
            own.push("--rm".to_owned());
        }
        own.push(format!("--name={}", self.name));
        let is_given = |option: &String| {
            given
                .values("--ulimit")
                .any(|limit| limit.split('=').next() == option.split('=').nth(1))
        };
        own.extend(ulimit_options(self.engine).into_iter().filter(|option| !is_given(option)));

        if self.engine == Engine::Podman {
            let output = if self.has_tty {
                ["--sig-proxy=true", "--log-driver=none"]
            } else {
                ["--detach", "--log-driver=passthrough"]
            };
            own.extend(output.map(str::to_owned));
            own.extend(["--sdnotify=ignore", "--cgroups=no-conmon"].map(str::to_owned));
            if let Some(group) = group {
                own.push(format!("--cgroup-parent={group}"));
            }
            if !own.iter().any(|word| word.starts_with("--pids-limit=")) {
                // podman's default is 2048. Where it cannot use the pids controller, asking for any
                // limit would fail.
                let can_limit = !is_blocked(Controller::Pids)
                    && (nix::unistd::geteuid().is_root()
                        || !matches!(Controller::Pids.home(), Home::Nowhere));
                own.push(format!("--pids-limit={}", if can_limit { MAX_PIDS } else { 0 }));
            }
        }

        own.extend(words);
        if self.engine == Engine::Docker
            && let Some(command) = networks::connect_then_start(&self.name, &own)
        {
            return Ok(command);
        }
        Ok(self.runtime_program().into_iter().chain(["run".to_owned()]).chain(own).collect())
    }
}

/// Wraps `command` so that it inherits this process's listening sockets. `LISTEN_PID` must be the
/// PID of the process that uses them.
pub(super) fn with_sockets(command: Vec<String>) -> Vec<String> {
    if std::env::var_os("LISTEN_FDS").is_none() {
        return command;
    }
    let shell = ["/bin/sh", "-c", "LISTEN_PID=$$ exec \"$@\"", "sh"].map(str::to_owned);
    shell.into_iter().chain(command).collect()
}

/// Returns whether the service in the container reports readiness itself.
pub(super) fn notifies_readiness(words: &[String]) -> bool {
    words[..own_words(words)].iter().any(|word| word == SPEAKS)
}

/// Returns the cgroup controller that enforces a limit, given as the runtime's option.
fn controller_of(limit: &str) -> Controller {
    match limit.split(['-', '=']).next() {
        Some("memory") => Controller::Memory,
        Some("cpu") => Controller::Cpu,
        _ => Controller::Pids,
    }
}

/// Returns the runtime options that make the notify socket and the watchdog interval available
/// inside the container.
fn notify_socket_options() -> Vec<String> {
    let variable = |name: &str| std::env::var(name).ok().map(|value| (name.to_owned(), value));
    let Some((_, socket)) = variable("NOTIFY_SOCKET").filter(|(_, socket)| socket.starts_with('/'))
    else {
        return Vec::new();
    };
    let variables = ["NOTIFY_SOCKET", "WATCHDOG_USEC"].into_iter().filter_map(variable);
    let variables = variables.map(|(name, value)| format!("--env={name}={value}"));
    [format!("--volume={socket}:{socket}")].into_iter().chain(variables).collect()
}

/// Returns the `--ulimit` options that give the container the service's resource limits. podman
/// passes on all except `nofile` and `nproc` by itself.
fn ulimit_options(engine: Engine) -> Vec<String> {
    const PASSED: &[(&str, Resource)] = &[
        ("core", Resource::RLIMIT_CORE),
        ("cpu", Resource::RLIMIT_CPU),
        ("data", Resource::RLIMIT_DATA),
        ("fsize", Resource::RLIMIT_FSIZE),
        ("memlock", Resource::RLIMIT_MEMLOCK),
        ("stack", Resource::RLIMIT_STACK),
    ];
    let mut resources =
        vec![("nofile", Resource::RLIMIT_NOFILE), ("nproc", Resource::RLIMIT_NPROC)];
    if engine == Engine::Docker {
        resources.extend(PASSED);
    }
    let written =
        |limit: u64| if limit == RLIM_INFINITY { "-1".to_owned() } else { limit.to_string() };
    // podman lowers its own `nproc` limit to `pid_max`, and a container cannot exceed that.
    let pid_max = procfs::text("sys/kernel/pid_max").and_then(|text| text.parse().ok());
    let options = resources.into_iter().filter_map(|(name, resource)| {
        let (soft, hard) = getrlimit(resource).ok()?;
        let most = if name == "nproc" { pid_max.unwrap_or(RLIM_INFINITY) } else { RLIM_INFINITY };
        Some(format!("--ulimit={name}={}:{}", written(soft.min(most)), written(hard.min(most))))
    });
    options.collect()
}
