//! The options of a [`Service`].

use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::spec::{self, Shutdown};
use woodward_model::plan::probe_options::MemoryMark;
use woodward_model::plan::{Resources, Sandbox, WorkerPlan, accounts};
use woodward_model::tree::{is_basic_variable, is_login_variable, is_private_variable};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::encoding;

use super::{Child, Process, Service, Work};

impl Child<Process> {
    /// Creates a service from a program and its arguments. The program runs without a shell and
    /// inherits this program's environment, except for the variables that a service manager has
    /// addressed to this program, such as `NOTIFY_SOCKET` and `LISTEN_FDS`. A name without a
    /// slash is looked up in `PATH`.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Builder, Service, Supervisor};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mount = Service::new("mount", ["sleep", "1000"]);
    /// let running = Builder::new(Supervisor::new("site").child(mount)).start().await?;
    /// assert!(running.status().row("site/mount").is_some_and(|row| row.pid.is_some()));
    /// # running.stop().await?;
    /// # Ok(()) }
    /// ```
    pub fn new<I: Into<String>>(
        id: impl Into<String>,
        command: impl IntoIterator<Item = I>,
    ) -> Service {
        let inherited =
            woodward_host::os::own_environment().filter(|(name, _)| !is_private_variable(name));
        let mut environment: Vec<_> = inherited.collect();
        environment.stable_sort();
        let plan = WorkerPlan {
            command: command.into_iter().map(Into::into).collect(),
            environment: Arc::new(environment),
            ..WorkerPlan::default()
        };
        let worker = spec::Worker {
            ends: spec::Ends { stop_signal: plan.stop.signal, ..spec::Ends::default() },
            ..spec::Worker::default()
        };
        let shutdown = Shutdown::Time(spec::DEFAULT_SHUTDOWN);
        let process = Process(Work { plan, worker, ..Work::default() });
        Child {
            shutdown_origin: spec::ShutdownOrigin::Default,
            ..Child::with_kind(id, process, shutdown)
        }
    }

    /// Creates a service from a program alone, like [`std::process::Command::new`]. The program can
    /// be a [`Path`](std::path::Path), and need not be UTF-8. Add its arguments with
    /// [`arg`](Child::arg) and [`args`](Child::args).
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let prefix = std::path::Path::new("/opt/site");
    /// let mount = Service::program("mount", prefix.join("bin/mountd"));
    /// ```
    pub fn program(id: impl Into<String>, program: impl AsRef<OsStr>) -> Service {
        Service::new(id, [plan_text(program)])
    }

    /// Appends an argument to the command. It can be a [`Path`](std::path::Path), and need not be
    /// UTF-8.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let device = std::path::PathBuf::from("/dev/ttyUSB0");
    /// let mount = Service::program("mount", "mountd").arg("--device").arg(device);
    /// ```
    pub fn arg(self, argument: impl AsRef<OsStr>) -> Service {
        self.args([argument])
    }

    /// Appends several arguments to the command.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::program("mount", "mountd").args(["--port", "4000"]);
    /// ```
    pub fn args(self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Service {
        self.plan(|plan| plan.command.extend(arguments.into_iter().map(plan_text)))
    }

    /// Like [`environment`](Child::environment), for a value that is a [`Path`](std::path::Path) or
    /// not UTF-8.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).env("FRAMES", std::env::temp_dir());
    /// ```
    pub fn env(self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Service {
        self.environment(plan_text(name), plan_text(value))
    }

    /// Sets the working directory of the service. Its start fails if the directory does not exist.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).working_directory("/var/lib/frames");
    /// ```
    pub fn working_directory(self, directory: impl Into<PathBuf>) -> Service {
        self.plan(|plan| plan.working_directory = Some(directory.into()))
    }

    /// Sets an environment variable of the service, in addition to those that it inherits.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::new("mount", ["mountd"]).environment("TZ", "UTC");
    /// ```
    pub fn environment(mut self, name: impl Into<String>, value: impl Into<String>) -> Service {
        let name = name.into();
        let value = value.into();
        self.kind.0.set_variables.push(name.clone());
        let environment = Arc::make_mut(&mut self.kind.0.plan.environment);
        environment.retain(|(known, _)| *known != name);
        environment.push((name, value));
        environment.stable_sort();
        self
    }

    /// Runs the service as this user, given by name or number, with that user's groups. Unless it
    /// is the program's own user, the program must run as root.
    ///
    /// The service gets that user's `HOME`, `USER`, `LOGNAME` and `SHELL`. As another user than the
    /// program's, it inherits only `PATH`, the locale and `TZ`. Pass other variables with
    /// [`Service::env`].
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).user("observer");
    /// ```
    pub fn user(mut self, user: impl Into<String>) -> Service {
        let user = user.into();
        let is_own = accounts::is_own(&user);
        let is_inherited =
            |name: &str| if is_own { !is_login_variable(name) } else { is_basic_variable(name) };

        let Work { plan, set_variables, .. } = &mut self.kind.0;
        Arc::make_mut(&mut plan.environment)
            .retain(|(name, _)| is_inherited(name) || set_variables.contains(name));
        plan.identity.user = Some(user);
        self
    }

    /// Sets a command that runs before the stop signal, for example to park hardware. It is a
    /// program and its arguments, runs with the service's user, directory and environment, and
    /// finds the service's PID in `MAINPID`.
    ///
    /// The command runs at every stop and restart, and after the death of this program, but not
    /// after a crash of the service. Its time counts toward the [`shutdown`](Child::shutdown)
    /// timeout.
    ///
    /// If it fails or is killed, the service is still stopped, and then
    /// [`stop_child`](crate::embed::Control::stop_child) and
    /// [`finish`](crate::embed::Running::finish) fail with its last output. A restart goes on. The
    /// failure does not count if the service was not ready or was unhealthy.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let mount = Service::new("mount", ["mountd"]).stop_command(["mountctl", "park"]);
    /// ```
    pub fn stop_command(self, command: impl IntoIterator<Item: AsRef<OsStr>>) -> Service {
        self.plan(|plan| plan.stop.command = Some(command.into_iter().map(plan_text).collect()))
    }

    /// Sets the signal that asks the service to stop. The default is SIGTERM.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).stop_signal(libc::SIGINT);
    /// ```
    pub fn stop_signal(self, signal: i32) -> Service {
        self.plan(|plan| plan.stop.signal = signal)
    }

    /// Restarts the service in an orderly way when it uses more than `bytes` of memory in three
    /// consecutive readings, which are taken at the interval `every`.
    ///
    /// # Examples
    /// ```
    /// use std::time::Duration;
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).memory_mark(2 << 30, Duration::from_secs(10));
    /// ```
    pub fn memory_mark(self, bytes: u64, every: Duration) -> Service {
        let every = every.max(Duration::from_millis(1));
        let mark = MemoryMark { bytes, every, misses: 3, start_after: Duration::ZERO };
        self.plan(|plan| plan.probe_options.get_or_insert_default().memory = Some(mark))
    }

    /// Restricts the service, for example with no new privileges, a private `/tmp` or a read-only
    /// system.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Sandbox, Service};
    ///
    /// let sandbox = Sandbox { no_new_privileges: true, ..Sandbox::default() };
    /// let mount = Service::new("mount", ["mountd"]).sandbox(sandbox);
    /// ```
    pub fn sandbox(self, sandbox: Sandbox) -> Service {
        self.plan(|plan| plan.sandbox = sandbox)
    }

    /// Limits the service's memory (in bytes), CPU and number of processes. This needs cgroups that
    /// the current user can write to.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::{Resources, Service};
    ///
    /// let limits = Resources { memory_max: Some(512 << 20), ..Resources::default() };
    /// let camera = Service::new("camera", ["camerad"]).resources(limits);
    /// ```
    pub fn resources(self, resources: Resources) -> Service {
        self.plan(|plan| plan.resources = resources)
    }

    /// Changes the service's [`WorkerPlan`] directly, for options that have no method of their own.
    ///
    /// # Examples
    /// ```
    /// use woodward::embed::Service;
    ///
    /// let camera = Service::new("camera", ["camerad"]).plan(|plan| plan.identity.nice = Some(10));
    /// ```
    pub fn plan(mut self, change: impl FnOnce(&mut WorkerPlan)) -> Service {
        let Work { plan, worker, .. } = &mut self.kind.0;
        change(plan);
        worker.ends.stop_signal = plan.stop.signal;
        self
    }
}

/// Encodes a string for a plan, from which the service gets the same bytes.
fn plan_text(text: impl AsRef<OsStr>) -> String {
    encoding::from_bytes(text.as_ref().as_encoded_bytes())
}
