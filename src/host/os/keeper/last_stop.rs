//! Stops the services of a host program that has exited without stopping them.
//!
//! The keeper knows nothing about stop signals, hooks and trees. So the program saves
//! [`StopInstructions`] for each service, and the [`StopOrder`] that its engine has decided. When
//! the program is gone, a thread of the keeper's process connects in its place and carries them out.
//! When that thread ends for any reason, the keeper terminates what is left.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use woodward_model::plan::outline::after_stop_timeout;
use woodward_model::plan::{Bound, Identity, KillMode, Resources, Sandbox, Stdin, WorkerPlan};
use woodward_model::util::atomic_file;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::fnv1a;

use crate::os::{ExitStatus, Launch, Os, ProcessEvent, Program, Role, Scope, Sink};

/// The keeper's own stop timeout, for a service whose instructions are missing.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a service that has none, because no operator can cut this stop short.
const UNLIMITED_TIMEOUT: Duration = Duration::from_secs(600);

type Variables = Vec<(&'static str, String)>;

/// The stage in which each service stops, by its path or that of its pool. The stages run one after
/// the other, beginning with 0.
pub type StopOrder = HashMap<String, u32>;

/// How to stop one generation of a service.
#[derive(Debug, Serialize, Deserialize)]
pub struct StopInstructions {
    path: String,
    generation: u64,
    command: Option<Vec<String>>,
    wait: Option<Duration>,
    signal: i32,
    kill: KillMode,
    signals_leftovers: bool,
    /// The time for the stop itself. The hooks get their time afterwards.
    timeout: Duration,
    /// The `after_stop` hooks that have yet to run.
    pub hooks: Vec<Vec<String>>,
    pub environment: Vec<(String, String)>,
    /// The names of further variables, whose values are not stored because the keeper has them.
    #[serde(default)]
    inherited: Vec<String>,
    identity: Identity,
    working_directory: Option<OsString>,
    resources: Resources,
    sandbox: Sandbox,
}

impl StopInstructions {
    pub fn new(path: &str, generation: u64, plan: &WorkerPlan, shutdown: Option<Duration>) -> Self {
        StopInstructions {
            path: path.to_owned(),
            generation,
            command: plan.stop.command.clone(),
            wait: plan.stop_wait,
            signal: plan.stop.signal,
            kill: plan.stop.kill,
            signals_leftovers: plan.signals_leftovers(),
            timeout: shutdown.unwrap_or(UNLIMITED_TIMEOUT),
            hooks: plan.after_stop.clone(),
            environment: plan.environment.to_vec(),
            inherited: Vec::new(),
            identity: plan.identity.clone(),
            working_directory: plan.working_directory.clone().map(PathBuf::into_os_string),
            resources: plan.cgroup_limits(),
            sandbox: plan.sandbox.clone(),
        }
    }

    /// Keeps only the names of the variables that the process `keeper` has too.
    pub fn inherit_from(&mut self, keeper: i32) {
        let available = crate::os::environment_of(keeper);
        let same =
            self.environment.extract_if(.., |(name, value)| available.get(name) == Some(value));
        self.inherited.extend(same.map(|(name, _)| name));
    }

    pub fn save(&self, state: &Path) -> io::Result<()> {
        fs::create_dir_all(directory(state))?;
        // The environment may contain secrets.
        atomic_file::replace_unsynced(
            &file(state, &self.path),
            serde_json::to_vec(self)?,
            atomic_file::PRIVATE,
        )
    }

    /// Returns how long the stop and the hooks may take together.
    fn longest_time(&self) -> Duration {
        self.timeout.saturating_add(after_stop_timeout(self.timeout))
    }

    /// Follows the main process. Until its turn, an exit is a crash, and kills what it leaves.
    fn adopt(&self, os: &Os) -> Process {
        let (sink, process) = Process::new();
        Process { pid: os.adopt(&self.path, self.generation, self.kill, sink), ..process }
    }

    async fn carry_out(self, os: Os, process: Process) {
        let variables = self.stop(&os, process).await;

        let deadline = deadline_after(after_stop_timeout(self.timeout));
        for (index, hook) in self.hooks.iter().enumerate() {
            if Instant::now() >= deadline {
                return warn(&self.path, "its after_stop hooks did not finish in time");
            }
            self.run(&os, &format!("after-stop-{index}"), hook, variables.clone(), deadline).await;
        }
    }

    /// Stops the main process, and returns the variables that describe its exit to the hooks.
    async fn stop(&self, os: &Os, mut process: Process) -> Variables {
        let deadline = deadline_after(self.timeout);
        let is_brutal_kill = self.timeout.is_zero();
        if !is_brutal_kill {
            if self.signals_leftovers {
                os.stop_leftovers_with(&self.path, self.generation, self.signal, || ());
            }
            if let Some(pid) = process.running_pid() {
                self.request_exit(os, pid, &mut process, deadline).await;
            }
        }

        let is_late = timeout_at(deadline, process.wait()).await.is_err();
        if is_late {
            if !is_brutal_kill {
                warn(&self.path, "it did not exit in time and was killed");
            }
            os.kill(&self.path, self.generation);
            process.wait().await;
        }

        let (result, code, status) = match process.result {
            Ok(ExitStatus::Code(0)) => ("success", "exited", "0".to_owned()),
            Ok(ExitStatus::Code(code)) => ("exit-code", "exited", code.to_string()),
            Ok(ExitStatus::Signal(number)) if is_late => ("timeout", "killed", signal_name(number)),
            Ok(ExitStatus::Signal(number)) if number == self.signal => {
                ("success", "killed", signal_name(number))
            }
            Ok(ExitStatus::Signal(number)) => ("signal", "killed", signal_name(number)),
            Ok(ExitStatus::Unknown) | Err(_) => ("exit-code", "exited", String::new()),
        };
        vec![
            ("SERVICE_RESULT", result.to_owned()),
            ("EXIT_CODE", code.to_owned()),
            ("EXIT_STATUS", status),
        ]
    }

    async fn request_exit(&self, os: &Os, pid: i32, process: &mut Process, deadline: Instant) {
        let scope = if self.kill == KillMode::Group { Scope::All } else { Scope::Main };
        // A paused service could not react.
        os.signal(&self.path, self.generation, Role::Main, libc::SIGCONT, scope);

        if let Some(command) = &self.command
            && self.run(os, "stop", command, vec![("MAINPID", pid.to_string())], deadline).await
            && let Some(wait) = self.wait
        {
            let _ = timeout_at(deadline.min(deadline_after(wait)), process.wait()).await;
        }
        os.signal(&self.path, self.generation, Role::Main, self.signal, scope);
    }

    /// Runs a command with the service's user, environment and sandbox. Returns whether it has
    /// succeeded. It is killed at the deadline, so that it does not run on beside the next stage.
    async fn run(
        &self,
        os: &Os,
        step: &str,
        command: &[String],
        additions: Variables,
        deadline: Instant,
    ) -> bool {
        let path = format!("+{step}-{}", self.generation);
        let inherited =
            crate::os::own_environment().filter(|(name, _)| self.inherited.contains(name));
        let program = Program {
            path: path.as_str().into(),
            command: command.to_vec(),
            environment: Arc::new(inherited.chain(self.environment.clone()).collect()),
            identity: self.identity.clone(),
            working_directory: self.working_directory.clone().map(PathBuf::from),
            // Only trees inside programs have a last stop, and they have no default directory.
            enters_directory_first: false,
            directories: Vec::new(),
            directory_mode: None,
            stdin: Stdin::Null,
            resources: self.resources.clone(),
            sandbox: self.sandbox.clone(),
            bound: Bound::No,
        };
        let (sink, mut process) = Process::new();
        os.launch(Launch {
            program: Arc::new(program),
            generation: self.generation,
            role: Role::Main,
            additions,
            output: None,
            descriptors: Vec::new(),
            kill: KillMode::Group,
            sink,
        });
        if timeout_at(deadline, process.wait()).await.is_err() {
            os.kill(&path, self.generation);
            process.wait().await;
        }

        let name = command.first().map_or("", String::as_str);
        let why = match process.result {
            Ok(ExitStatus::Code(0)) => return true,
            Ok(ExitStatus::Code(code)) => format!("{name}: exit {code}"),
            Ok(_) => format!("{name} was killed"),
            Err(why) => why,
        };
        warn(&self.path, &why);
        false
    }
}

/// A process that is being waited for.
struct Process {
    events: mpsc::UnboundedReceiver<ProcessEvent>,
    /// The PID of an adopted process, until its exit is known.
    pid: Option<i32>,
    result: Result<ExitStatus, String>,
}

impl Process {
    fn new() -> (Sink, Process) {
        let (sender, events) = mpsc::unbounded_channel();
        let sink: Sink = Box::new(move |event| {
            let _ = sender.send(event);
        });
        (sink, Process { events, pid: None, result: Ok(ExitStatus::Unknown) })
    }

    fn running_pid(&mut self) -> Option<i32> {
        while let Ok(event) = self.events.try_recv() {
            self.handle(event);
        }
        self.pid
    }

    /// Waits until no process of the generation is left. It is safe to cancel and to repeat.
    async fn wait(&mut self) {
        while let Some(event) = self.events.recv().await {
            self.handle(event);
        }
    }

    fn handle(&mut self, event: ProcessEvent) {
        match event {
            ProcessEvent::Started { .. } => {}
            ProcessEvent::Exited(status) => {
                self.pid = None;
                self.result = Ok(status);
            }
            ProcessEvent::Emptied => self.events.close(),
            ProcessEvent::Failed(error) => {
                self.pid = None;
                self.result = Err(error.to_string());
                self.events.close();
            }
        }
    }
}

/// Returns the end of a timeout. One that is too long for the clock never ends in practice.
fn deadline_after(time: Duration) -> Instant {
    Instant::now() + time.min(Duration::from_secs(u32::MAX.into()))
}

fn signal_name(number: i32) -> String {
    match Signal::try_from(number) {
        Ok(signal) => signal.as_str().trim_start_matches("SIG").to_owned(),
        Err(_) => number.to_string(),
    }
}

/// Writes to the standard error that the program had, because its history has ended with it.
fn warn(what: &str, why: &str) {
    let _ = writeln!(io::stderr(), "woodward: cannot stop {what} cleanly: {why}");
}

fn directory(state: &Path) -> PathBuf {
    state.join("last-stop")
}

/// The name is a hash, because a service's path can be longer than a file name.
fn file(state: &Path, path: &str) -> PathBuf {
    directory(state).join(format!("{:016x}", fnv1a(path.bytes())))
}

fn order_file(state: &Path) -> PathBuf {
    directory(state).join("order")
}

pub fn save_order(state: &Path, order: &StopOrder) -> io::Result<()> {
    fs::create_dir_all(directory(state))?;
    let bytes = serde_json::to_vec(order)?;
    atomic_file::replace_unsynced(&order_file(state), bytes, atomic_file::PRIVATE)
}

/// Sorts services into the stages of the saved order. Those that it lacks stop first.
fn in_stages(
    state: &Path,
    services: impl Iterator<Item = StopInstructions>,
) -> Vec<Vec<StopInstructions>> {
    let bytes = fs::read(order_file(state)).unwrap_or_default();
    let order: StopOrder = serde_json::from_slice(&bytes).unwrap_or_default();

    let mut stages: BTreeMap<Option<u32>, Vec<StopInstructions>> = BTreeMap::new();
    for service in services {
        let of_pool = || order.get(service.path.rsplit_once('/')?.0);
        let stage = order.get(&service.path).or_else(of_pool).copied();
        stages.entry(stage).or_default().push(service);
    }
    stages.into_values().collect()
}

/// Reads the instructions of all services. The file with the order does not parse as such.
fn read_all(state: &Path) -> Vec<StopInstructions> {
    let files = fs::read_dir(directory(state)).into_iter().flatten().flatten();
    files.filter_map(|file| serde_json::from_slice(&fs::read(file.path()).ok()?).ok()).collect()
}

/// Removes the instructions for a service that has stopped, if it has any.
pub fn forget(state: &Path, path: &str) {
    let _ = fs::remove_file(file(state, path));
}

/// Removes the instructions that an earlier run has left in the directory.
pub fn forget_all(state: &Path) {
    let _ = fs::remove_dir_all(directory(state));
}

/// Returns how long the services of this state directory may take to stop without their program.
pub fn longest_stop(state: &Path) -> Duration {
    let stages = in_stages(state, read_all(state).into_iter());
    let times =
        stages.iter().filter_map(|stage| stage.iter().map(StopInstructions::longest_time).max());
    times.fold(DEFAULT_TIMEOUT, Duration::saturating_add)
}

/// Starts the thread that stops the services, and returns the keeper's end of its channel. Returns
/// `None` if the keeper is to stop them itself.
pub(super) fn begin(state: PathBuf) -> Option<OwnedFd> {
    let saved = read_all(&state);
    if saved.is_empty() {
        return None;
    }

    let (ours, keepers) = woodward_keeper::channel().ok()?;
    let stop = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Err(error) =
            runtime.and_then(|runtime| runtime.block_on(stop_all(ours, &state, saved)))
        {
            warn("the services", &error.to_string());
        }
    };
    std::thread::Builder::new().name("woodward-stop".to_owned()).spawn(stop).ok()?;
    Some(keepers)
}

async fn stop_all(channel: OwnedFd, state: &Path, saved: Vec<StopInstructions>) -> io::Result<()> {
    let os = Os::connect(channel, state).await?;
    for hook in os.found_hooks() {
        os.discard_hook(&hook.path);
    }

    let mut services: BTreeMap<u64, StopInstructions> =
        saved.into_iter().map(|service| (service.generation, service)).collect_map();
    for found in os.found().iter().filter(|found| found.ended.is_none()) {
        services.entry(found.generation).or_insert_with(|| {
            StopInstructions::new(
                &found.path,
                found.generation,
                &WorkerPlan::default(),
                Some(DEFAULT_TIMEOUT),
            )
        });
    }

    let mut stages = Vec::new();
    for services in in_stages(state, services.into_values().rev()) {
        let adopted = services.into_iter().map(|service| (service.adopt(&os), service));
        stages.push(adopted.collect::<Vec<_>>());
    }
    for stage in stages {
        let mut stops = JoinSet::new();
        for (process, service) in stage {
            stops.spawn(service.carry_out(os.clone(), process));
        }
        while stops.join_next().await.is_some() {}
    }

    forget_all(state);
    os.disconnect(false);
    Ok(())
}
