//! Services that run in a container.
//!
//! The service's command is replaced by woodward's own wrapper process, `contain`. The wrapper has
//! the container runtime start the container, becomes ready once it has started, forwards signals,
//! and exits as the container does. The engine and the keeper therefore see an ordinary service.
//!
//! The wrapper takes the arguments of `podman run`. Docker accepts the same arguments. For an OCI
//! runtime, `contain` converts the supported ones into a bundle.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::resources::{Controller, Home};
use super::sandbox::CAPABILITIES;
use super::{Check, Identity, Probe, Reload, Resources, Sandbox, Stdin, WorkerPlan};
use crate::util::values::encoding;

/// The path that runs woodward's own executable, which is that of the keeper. It is the program of
/// every wrapper process.
pub const OWN: &str = "/proc/self/exe";
/// The subcommand of the wrapper.
pub const VERB: &str = "contain";
/// The prefix of an argument that passes a resource limit to the wrapper. It is needed on hosts
/// where the container runs outside the service's cgroup.
pub const LIMIT: &str = "--limit=";
/// The wrapper argument for a service that reports its own readiness.
pub const SPEAKS: &str = "--speaks";
/// The exit code of podman, docker and the wrapper when they could not start the container.
pub const EXIT_NOT_STARTED: u8 = 125;
/// The exit code of `contain --image` if the start would pull the image first.
pub const IMAGE_NEEDS_PULL: u8 = 110;
/// The exit code of `contain --image` if the start would fail.
pub const IMAGE_UNAVAILABLE: u8 = 111;
/// The minimum time allowed for removing a container from its runtime, however short `shutdown` is.
/// An interrupted removal would leave a dead container behind.
pub const TIDYING: Duration = Duration::from_secs(10);
/// The highest limit on processes that Linux accepts. It stands for "unlimited": runc 1.4 reads 0
/// as one process, and podman 4 turns -1 into 0.
pub const MAX_PIDS: u32 = if cfg!(target_pointer_width = "64") { 1 << 22 } else { 1 << 15 };
/// The beginning of the status that the wrapper sends while it pulls an image.
pub const PULLING: &str = "pulling the image ";
/// The beginning of the status that the wrapper sends while it waits for the Docker Engine before a
/// start.
pub const WAITING: &str = "the container waits for ";
/// The time between two such messages.
pub const PULL_NOTICE_INTERVAL: Duration = Duration::from_millis(500);
/// The `BUSERROR` with which the wrapper reports that the OOM killer has killed a process of the
/// container.
pub const OUT_OF_MEMORY: &str = "woodward.OutOfMemory";
/// The `BUSERROR` with which the wrapper attributes the exit of its container to the Docker Engine.
pub const ENGINE_LOST: &str = "woodward.EngineLost";
/// The variable that gives the wrapper of a Docker container the time for a stop, in milliseconds
/// or as `infinity`. It is not an argument, because a change of `shutdown` must not restart the
/// service.
pub const STOP_TIME_VARIABLE: &str = "WOODWARD_CONTAINER_STOP_TIME";
/// The variable that is set for the wrapper of a Docker container until the daemon has seen such a
/// container run.
pub const ENGINE_UNSEEN_VARIABLE: &str = "WOODWARD_CONTAINER_ENGINE_UNSEEN";
/// The variable that gives the cleanup of a Docker container the number of a stop signal other than
/// SIGTERM.
pub const STOP_SIGNAL_VARIABLE: &str = "WOODWARD_CONTAINER_STOP_SIGNAL";
/// The beginning of the runtime's option for `stop.signal`, which is the first of a container's
/// `options`.
pub const STOP_SIGNAL_OPTION: &str = "--stop-signal=";
/// The label of a kept podman container that holds the ID of its image. The container itself is
/// created from a copy that also has its files.
pub const IMAGE_LABEL: &str = "woodward.image";
/// The label of a kept container that holds the [`contents_digest`] of its image. It outlasts that
/// image, which a later build may delete.
pub const CONTENTS_LABEL: &str = "woodward.contents";
/// The Go template that prints what a container gets from an image. The image's ID covers more,
/// such as the attestation of the build, and so may change with a build that has changed nothing.
pub const IMAGE_CONTENTS: &str = "{{json .RootFS.Layers}} {{json .Config}}";
/// The beginning of the wrapper's flag for `container.keep`.
const KEEP_FLAG: &str = "--keep=";
/// The processes and threads that a service may have in addition to `tasks_max`, for the wrapper
/// and the container runtime.
const RUNTIME_TASKS: u64 = 512;

/// Returns a digest of what [`IMAGE_CONTENTS`] has printed.
pub fn contents_digest(printed: &str) -> String {
    format!("{:016x}", crate::util::values::fnv1a(printed.trim().bytes()))
}

/// Returns whether a hook was added by woodward itself, to remove a container or stop a unit. The
/// unmount of a `mount` child does not count, because it has the timeout and the consequences of a
/// user's hook.
pub fn is_internal_hook(command: &[String]) -> bool {
    command.first().is_some_and(|program| program == OWN)
        && super::mounts::proxy::unmount_target(command).is_none()
}

/// Returns whether a hook is the one that stops and removes a container.
pub fn is_cleanup(command: &[String]) -> bool {
    matches!(command, [own, verb, ..] if own == OWN && verb == VERB)
}

/// A container runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the programs")]
pub enum Engine {
    Podman,
    Docker,
    Crun,
    Runc,
}

impl Engine {
    /// All runtimes in order of preference. The default is the first one that is installed.
    pub const ALL: [Engine; 4] = [Engine::Podman, Engine::Docker, Engine::Crun, Engine::Runc];

    /// Returns the name of the runtime's program.
    pub fn name(self) -> &'static str {
        match self {
            Engine::Podman => "podman",
            Engine::Docker => "docker",
            Engine::Crun => "crun",
            Engine::Runc => "runc",
        }
    }

    /// Returns the runtime whose program has this name.
    pub fn of(name: &str) -> Option<Engine> {
        Engine::ALL.into_iter().find(|engine| engine.name() == name)
    }

    /// Returns whether this is a low-level OCI runtime, which runs a root directory and supports
    /// neither images nor networks.
    pub fn is_runtime(self) -> bool {
        matches!(self, Engine::Crun | Engine::Runc)
    }
}

/// The source of a container's root file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Root {
    /// The name of an image.
    Image(String),
    /// A directory that contains the root file system.
    Directory(String),
}

/// The `container` table of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// The container runtime.
    pub engine: Engine,
    /// The container's name. By default it is derived from the service's path.
    pub name: Option<String>,
    /// The source of the root file system.
    pub root: Root,
    /// The mounts, each of the form `HOST:INSIDE[:OPTIONS]`.
    pub mounts: Vec<String>,
    /// The published ports, each of the form `HOST:INSIDE`.
    pub ports: Vec<String>,
    /// The network. With published ports, the default is the runtime's. A revision that 0.10 has
    /// stored may have neither, and then gets the host's network.
    pub network: Option<String>,
    /// Whether the root file system is read-only.
    pub(crate) read_only: bool,
    /// Extra arguments for the runtime.
    pub options: Vec<String>,
    /// The container's variables. Each is `NAME=value`, or `NAME` to take the value from the
    /// runtime's environment.
    pub environment: Vec<String>,
    /// Whether the service reports its own readiness.
    pub(crate) speaks: bool,
}

/// Returns whether a variable affects the container runtime itself. Such a variable cannot be
/// passed to the container through the runtime's environment.
pub fn is_engines(name: &str) -> bool {
    const NAMES: &[&str] = &[
        "BASH_ENV",
        "CONTAINER_CONNECTION",
        "CONTAINER_SSHKEY",
        "GCONV_PATH",
        "GODEBUG",
        "GOGC",
        "GOMAXPROCS",
        "GOMEMLIMIT",
        "HOME",
        "LOGNAME",
        "NOTIFY_SOCKET",
        "PATH",
        "REGISTRIES_CONFIG_PATH",
        "REGISTRY_AUTH_FILE",
        "SHELL",
        "STORAGE_DRIVER",
        "STORAGE_OPTS",
        "TMPDIR",
        "USER",
    ];
    const PREFIXES: &[&str] = &[
        "BASH_FUNC_",
        "CONTAINERS_",
        "CONTAINER_HOST",
        "DBUS_",
        "DOCKER_",
        "LD_",
        "LISTEN_",
        "NETAVARK_",
        "OCICRYPT_",
        "PODMAN_",
        "WATCHDOG_",
        "WOODWARD_",
        "XDG_",
        "XTABLES_",
        "_CONTAINERS_",
        "_LIBCONTAINER_",
        "_OCI_",
        "_PODMAN_",
    ];

    NAMES.contains(&name) || PREFIXES.iter().any(|beginning| name.starts_with(beginning))
}

impl Engine {
    /// Returns whether this runtime is given the limits of a controller. The service's cgroup
    /// enforces the others.
    pub fn enforces(self, controller: Controller) -> bool {
        match controller.home() {
            _ if self == Engine::Docker => true,
            Home::V1(_) => true,
            // The threads of the runtime must not count toward the limit.
            Home::V2 => controller == Controller::Pids,
            Home::Nowhere => false,
        }
    }
}

impl WorkerPlan {
    /// Returns whether the service is a Docker container.
    #[doc(hidden)]
    pub fn is_docker_container(&self) -> bool {
        self.container.as_ref().is_some_and(|container| container.engine == Engine::Docker)
    }

    /// Returns whether the service is a container with `keep`.
    #[doc(hidden)]
    pub fn keeps_container_files(&self) -> bool {
        let cleanup = self.container.as_ref().and(self.after_stop.first());
        cleanup.and_then(|command| command.get(2)).is_some_and(|flag| flag.starts_with(KEEP_FLAG))
    }

    /// Returns the plan without the option that gives `stop.signal` to a new Docker container. A
    /// running container gets its signal from woodward, so a change of that option needs no
    /// restart.
    pub(super) fn without_stop_signal_option(&self) -> Cow<'_, WorkerPlan> {
        let Some(container) = self.container.as_ref().filter(|it| it.engine == Engine::Docker)
        else {
            return Cow::Borrowed(self);
        };
        let option = format!("{STOP_SIGNAL_OPTION}{}", self.stop.signal);
        if container.options.first() != Some(&option) {
            return Cow::Borrowed(self);
        }

        let mut plan = self.clone();
        let options = container.options[1..].to_vec();
        plan.container = Some(Arc::new(Container { options, ..Container::clone(container) }));
        for command in std::iter::once(&mut plan.command).chain(&mut plan.command_on_restart) {
            if let Some(at) = command.iter().position(|word| *word == option) {
                command.remove(at);
            }
        }
        Cow::Owned(plan)
    }

    /// Returns the limits for the service's own cgroup. With docker, it contains only the client
    /// and needs none.
    #[doc(hidden)]
    pub fn cgroup_limits(&self) -> Resources {
        match &self.container {
            None => self.resources.clone(),
            Some(container) if container.engine == Engine::Docker => Resources::default(),
            Some(_) => {
                let with_runtime =
                    |max: u64| max.saturating_add(RUNTIME_TASKS).min(u64::from(MAX_PIDS));
                Resources {
                    tasks_max: self.resources.tasks_max.map(with_runtime),
                    ..self.resources.clone()
                }
            }
        }
    }
}

impl Container {
    /// Returns the name that the container has if it belongs to the service at `path`.
    pub fn name_at(&self, path: &str) -> String {
        self.name.clone().unwrap_or_else(|| name_of(path))
    }

    /// Returns the TCP port in the container to which `ports` forwards the port of `address`, which
    /// has the form `host:port`.
    pub fn port_behind(&self, address: &str) -> Option<u16> {
        let port: u16 = address.rsplit(':').next()?.parse().ok()?;
        let range = |text: &str| {
            let (first, last) = text.split_once('-').unwrap_or((text, text));
            Some((first.parse::<u16>().ok()?, last.parse::<u16>().ok()?))
        };
        self.ports.iter().find_map(|mapping| {
            let mut parts = mapping.trim_end_matches("/tcp").rsplit(':');
            let (inside_first, inside_last) = range(parts.next()?)?;
            let (outside_first, outside_last) = range(parts.next()?)?;
            if !(outside_first..=outside_last).contains(&port) {
                return None;
            }
            Some(inside_first.saturating_add(port - outside_first).min(inside_last))
        })
    }

    /// Turns the plan of the service inside the container into the plan of its wrapper process.
    ///
    /// Probes, the reload command and the stop command run inside the container. The hooks
    /// (`before_start`, `after_ready` and `after_stop`) run on the host.
    pub(crate) fn enclose(&self, plan: &mut WorkerPlan) {
        let words = self.run_arguments(plan);
        for command in std::iter::once(&mut plan.command).chain(&mut plan.command_on_restart) {
            *command =
                self.wrapper_command(&[], words.iter().cloned().chain(std::mem::take(command)));
        }

        let inside = |command: &mut Vec<String>| {
            *command = self.wrapper_command(&["--exec"], std::mem::take(command))
        };
        if let Some(Probe::Exec(command)) = &mut plan.ready {
            *command = self.wrapper_command(&["--exec", "--early"], std::mem::take(command));
        }
        if let Some(Probe::Exec(command)) = plan.busy.as_mut().map(|busy| &mut busy.probe) {
            inside(command);
        }
        for command in plan.busy.iter_mut().flat_map(|busy| busy.commands_mut()) {
            inside(command);
        }

        if let Some(health) = &mut plan.health
            && let Check::Probe(Probe::Exec(command)) = &mut health.check
        {
            inside(command);
        }
        if let Some(Reload::Command(command)) = &mut plan.reload {
            inside(command);
        }
        if let Some(hook) = &mut plan.before_kill {
            inside(&mut hook.command);
        }
        if let Some(command) = &mut plan.stop.command {
            inside(command);
        }

        plan.after_stop.insert(0, self.wrapper_command(&["--end"], []));

        // The wrapper keeps woodward's own user. The runtime sets the user inside the container.
        plan.identity = Identity {
            nice: plan.identity.nice,
            limits: std::mem::take(&mut plan.identity.limits),
            user: None,
            group: None,
            supplementary_groups: Vec::new(),
            skips_login: false,
            ignored_signals: 0,
            umask: None,
            oom_score_adjust: None,
            cpu_affinity: Vec::new(),
            scheduling: Default::default(),
        };
        plan.sandbox = Sandbox::default();
        plan.working_directory = None;
        plan.container = Some(Arc::new(self.clone()));
    }

    /// Returns the command that runs an operator's `command` inside the container, connected to
    /// standard input.
    pub fn exec_command(&self, has_terminal: bool, command: Vec<String>) -> Vec<String> {
        self.wrapper_command(
            &["--exec", if has_terminal { "--tty" } else { "--interactive" }],
            command,
        )
    }

    fn wrapper_command(
        &self,
        flags: &[&str],
        words: impl IntoIterator<Item = String>,
    ) -> Vec<String> {
        let name = self.name.iter().map(|name| format!("--name={name}"));
        let own = [OWN, VERB].iter().chain(flags).map(|word| (*word).to_owned()).chain(name);
        // The wrapper does not parse the arguments after `--` as its own flags.
        own.chain([self.engine.name(), "--"].map(str::to_owned)).chain(words).collect()
    }

    /// Returns the arguments that precede the container's command. Those for `contain` itself come
    /// first; see [`own_words`].
    fn run_arguments(&self, plan: &WorkerPlan) -> Vec<String> {
        let mut words = Vec::new();
        for_each_limit_option(&plan.resources, |name, value| {
            words.push(format!("{LIMIT}{name}={value}"))
        });
        if self.speaks {
            words.push(SPEAKS.to_owned());
        }

        let mut flag = |name: &str, value: &str| words.push(format!("--{name}={value}"));
        match &self.network {
            Some(network) => flag("network", network),
            None if self.ports.is_empty() => flag("network", "host"),
            None => {}
        }
        for port in &self.ports {
            flag("publish", port);
        }
        for mount in &self.mounts {
            flag("volume", mount);
        }
        for variable in &self.environment {
            flag("env", variable);
        }

        let Identity {
            user,
            group,
            supplementary_groups,
            umask,
            oom_score_adjust,
            nice: _,
            limits: _,
            cpu_affinity: _,
            scheduling: _,
            skips_login: _,
            ignored_signals: _,
        } = &plan.identity;
        match (user, group) {
            (Some(user), Some(group)) => flag("user", &format!("{user}:{group}")),
            (Some(user), None) => flag("user", user),
            (None, Some(group)) => flag("user", &format!("0:{group}")),
            (None, None) => {}
        }
        for group in supplementary_groups {
            flag("group-add", group);
        }
        if let Some(mask) = umask {
            flag("umask", &format!("{mask:04o}"));
        }
        if let Some(score) = oom_score_adjust {
            flag("oom-score-adj", &score.to_string());
        }
        if let Some(directory) = &plan.working_directory {
            flag("workdir", &encoding::from_path(directory));
        }

        let sandbox = &plan.sandbox;
        if sandbox.no_new_privileges {
            flag("security-opt", "no-new-privileges");
        }
        if let Some(capabilities) = &sandbox.capabilities {
            flag("cap-drop", "all");
            let names =
                capabilities.iter().filter_map(|&number| CAPABILITIES.get(usize::from(number)));
            for name in names {
                flag("cap-add", name);
            }
        }
        if sandbox.private_tmp {
            for directory in &["/tmp", "/var/tmp"] {
                flag("tmpfs", directory);
            }
        }
        if self.read_only || sandbox.strict.is_some() {
            words.push("--read-only".to_owned());
        }

        if plan.stdin != Stdin::Null {
            words.push("--interactive".to_owned());
        }
        words.extend(self.options.iter().cloned());
        match &self.root {
            Root::Image(name) => words.push(name.clone()),
            Root::Directory(directory) => words.extend(["--rootfs".to_owned(), directory.clone()]),
        }
        words
    }
}

/// Makes the wrapper of an enclosed service keep the container's files (`container.keep`).
pub(crate) fn keep_files(plan: &mut WorkerPlan) {
    // The wrapper inherits these limits, so its arguments would not show that they have changed.
    let limits = plan
        .identity
        .limits
        .iter()
        .map(|(resource, soft, hard)| format!("{resource:?}={soft}:{hard}"));
    let flag = format!("{KEEP_FLAG}{}", limits.collect::<Vec<_>>().join(","));
    let starts = std::iter::once(&mut plan.command).chain(&mut plan.command_on_restart);
    for command in starts.chain(plan.after_stop.first_mut()) {
        command.insert(2, flag.clone());
    }
}

/// Returns how many of the leading arguments after `--` are for `contain` itself: the limits and
/// [`SPEAKS`].
pub fn own_words(words: &[String]) -> usize {
    words.iter().take_while(|word| word.starts_with(LIMIT) || *word == SPEAKS).count()
}

/// Returns whether two wrapper commands are equal apart from their resource limits.
pub(crate) fn differ_in_limits(one: &[String], other: &[String]) -> bool {
    let bare = |command: &[String]| -> Vec<String> {
        let begin = command.iter().position(|word| word == "--").map_or(0, |at| at + 1);
        let end = begin + own_words(&command[begin..]);
        let is_limit =
            |at: usize, word: &str| (begin..end).contains(&at) && word.starts_with(LIMIT);
        let words = command.iter().enumerate().filter(|(at, word)| !is_limit(*at, word));
        words.map(|(_, word)| word.clone()).collect()
    };
    one.first().is_some_and(|word| word == OWN) && bare(one) == bare(other)
}

/// Calls `emit` with the runtime's option name and value for each resource limit. They are used
/// where the container runs outside the service's cgroup.
fn for_each_limit_option(resources: &Resources, mut emit: impl FnMut(&str, u64)) {
    let Resources { memory_max, memory_high, cpu_weight, cpu_quota, tasks_max, io_weight: _ } =
        resources;
    let mut some = |name: &str, value: Option<u64>| {
        if let Some(value) = value {
            emit(name, value);
        }
    };
    some("memory", *memory_max);
    some("memory-reservation", *memory_high);
    some("cpu-shares", cpu_weight.map(|weight| (weight * 1024 / 100).max(2)));
    some("cpu-quota", cpu_quota.map(|percent| (percent * 1000).max(1000)));
    some("pids-limit", *tasks_max);
}

/// Returns a command without the wrapper's own part, up to and including `--`, for display. Other
/// commands are returned unchanged.
pub fn inside(command: &[String]) -> &[String] {
    let is_ours = command.first().is_some_and(|word| word == OWN);
    match command.iter().position(|word| word == "--") {
        Some(dashes) if is_ours => &command[dashes + 1..],
        _ => command,
    }
}

/// Returns the command that only looks for the image of the wrapper command `start`, or also pulls
/// it.
pub fn image_command(start: &[String], pulls: bool) -> Vec<String> {
    let mut command = start.to_vec();
    command.insert(2, if pulls { "--image=pull" } else { "--image=find" }.to_owned());
    command
}

/// Returns the container name for a service's path: `site/analysis` becomes `site.analysis`.
pub fn name_of(path: &str) -> String {
    let letters = path.replace('.', "..").replace('/', ".");
    let name: String = letters
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '_' })
        .collect();
    // Container runtimes require a name to start with a letter or a digit.
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) { name } else { format!("w{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_differ_only_in_container_limits_are_recognized() {
        let call = |words: &str| -> Vec<String> {
            format!("{OWN} {VERB} podman -- {words}").split(' ').map(str::to_owned).collect()
        };
        let one = call("--limit=memory=1 --speaks x tool --limit=5");
        assert!(differ_in_limits(&one, &call("--speaks x tool --limit=5")));
        assert!(!differ_in_limits(&one, &call("--speaks x tool --limit=6")));
        assert!(!differ_in_limits(&one, &call("x tool --limit=5")));
    }

    #[test]
    fn a_container_is_named_after_its_service_path() {
        let check = |path: &str, name: &str| assert_eq!(name_of(path), name, "{path}");
        check("site/analysis", "site.analysis");
        check("site/a.b", "site.a..b");
        check("_site/job@1", "w_site.job_1");
    }
}
