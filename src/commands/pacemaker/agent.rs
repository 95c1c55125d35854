//! The OCF resource agent that runs a tree under Pacemaker. The script `units/ocf/tree` only calls
//! `woodward ocf ACTION`.
//!
//! | Action | What it does | Meaning of exit code 0 |
//! |---|---|---|
//! | `start` | Runs the tree and waits for it. | Everything is up. |
//! | `stop` | Stops the tree in order before Pacemaker's timeout, and terminates processes left by a killed woodward. | No process, Docker container or mount is left. |
//! | `monitor` | Queries the daemon. | The tree is healthy. Otherwise 190: recovering; 1: gave up; 7: not running. |
//! | `reload`, `reload-agent` | Applies the tree file. | All changes were applied. |
//!
//! `start` leaves a *host process* behind: `woodward ocf host`, the parent of `woodward run`. When
//! the tree gives up, the host process writes the reason to a marker file. The action that is
//! running then reports it at once. That is either `start` or the recurring `monitor`, which
//! watches for [`MONITOR_WATCH_TIME`]. Only an action can set the reason that `crm_mon` shows. If
//! no action reports the failure, the host process fails the resource with `crm_resource`.
//!
//! The fencing token is a counter in Pacemaker's cluster state that only increases. The node that
//! is about to start the tree increments it before anything starts. No other node runs the tree at
//! that time, so there is only one writer.
#![allow(
    clippy::disallowed_methods,
    reason = "the resource agent is not the daemon, and it runs Pacemaker's tools"
)]

use std::fs::{self, File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use woodward_host::os::process::started_containers::{StartedContainer, StartedContainers};
use woodward_host::os::{clock, pacemaker, sidecar};
use woodward_host::record::analysis::condition::{Condition, Report, Status};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::Plan;
use woodward_model::util::atomic_file;
use woodward_model::util::report::{Code, Failure, print, print_stderr};
use woodward_runtime::hosts::groups::GIVEN_TOKEN;
use woodward_runtime::verdict::Proof;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline;
use woodward_server::control::places::Host;
use woodward_server::control::target::{self, Target};
use woodward_server::daemon::trees::literal_tree_id;
use woodward_server::daemon::trees::{self, Trees};

use crate::operations::detach::wait_until_up;
use crate::operations::wait::attempts;
use crate::operations::{detach, shutdown, sweep};
use crate::pacemaker::config::timeouts;
use crate::pacemaker::tools::{self, run_tool};
use crate::ui::page;

/// The time within which the keeper replaces a daemon that has died.
const MAX_DAEMON_ABSENCE: Duration = Duration::from_secs(5);
/// The time between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a recurring `monitor` keeps watching for the tree to give up.
const MONITOR_WATCH_TIME: Duration = Duration::from_secs(10);
/// The time within which the next recurring `monitor` starts, if one is configured.
const MAX_MONITOR_ABSENCE: Duration = Duration::from_secs(3);
/// The time within which the host process records why woodward exited, even on a busy machine.
const HOST_REPORT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the Docker Engine may take to kill a container that has outlived woodward.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long before Pacemaker's timeout a `stop` kills the services that are left. Removing their
/// containers and the exit of woodward take time too.
const STOP_KILL_MARGIN: Duration = Duration::from_secs(15);
/// How long before Pacemaker's timeout a `stop` gives up and reports which service does not stop.
const STOP_REPORT_MARGIN: Duration = Duration::from_secs(3);

/// Run an action of the resource agent `ocf:woodward:tree`
#[derive(clap::Args)]
pub(crate) struct Args {
    #[arg(value_parser = ["start", "stop", "monitor", "status", "validate-all", "meta-data", "reload", "reload-agent", "host"])]
    action: String,
}

/// The exit codes that OCF defines for an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OcfCode {
    Success = 0,
    Generic = 1,
    Args = 2,
    Installed = 5,
    Configured = 6,
    NotRunning = 7,
    Degraded = 190,
}

/// The result of an action. An error has the exit code and the reason that `crm_mon` shows.
type Outcome = Result<(), (OcfCode, String)>;

/// Runs the action.
pub(crate) fn run(args: &Args) -> ExitCode {
    let outcome = match args.action.as_str() {
        "meta-data" => {
            print(&meta_data());
            Ok(())
        }
        action => Agent::from_environment().and_then(|agent| match action {
            "start" => agent.start(),
            "stop" => agent.stop(),
            "validate-all" => agent.plan().map(drop),
            "reload" | "reload-agent" => agent.reload(),
            "host" => agent.run_host_process(),
            _ => {
                agent.watch_for_failure();
                agent.monitor()
            }
        }),
    };

    let rc = match outcome {
        Ok(()) => OcfCode::Success,
        Err((rc, reason)) => {
            // Pacemaker recognizes the reason by its prefix, and reads only one line.
            print_stderr(format_args!("ocf-exit-reason:{}", reason.replace('\n', "; ")));
            rc
        }
    };
    ExitCode::from(rc as u8)
}

/// The resource's parameters, which Pacemaker passes in environment variables.
#[derive(Clone)]
struct Agent {
    tree: PathBuf,
    vars: Vec<(String, String)>,
    id: String,
    resource: String,
}

fn non_empty_env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns Pacemaker's timeout for this action.
fn action_timeout() -> Option<Duration> {
    non_empty_env("OCF_RESKEY_CRM_meta_timeout")?.parse().ok().map(Duration::from_millis)
}

/// Returns the directory for the agent's marker files. It is cleared by a reboot.
fn marker_directory(host: &Host) -> &Path {
    let directory =
        host.runtime.iter().find(|directory| directory.is_dir()).or(host.runtime.first());
    directory.map_or(Path::new("/run"), PathBuf::as_path)
}

impl Agent {
    fn from_environment() -> Result<Agent, (OcfCode, String)> {
        let Some(tree) = non_empty_env("OCF_RESKEY_tree").map(PathBuf::from) else {
            return Err((
                OcfCode::Configured,
                "the parameter `tree` is missing: set it to the path of a tree file".to_owned(),
            ));
        };
        let words = non_empty_env("OCF_RESKEY_vars").unwrap_or_default();
        let wrong = |why: &str| {
            (OcfCode::Configured, format!("the parameter `vars` cannot be read: {why}"))
        };
        let words = shlex::split(&words).ok_or_else(|| wrong("a quote is never closed"))?;
        let vars = words
            .iter()
            .map(|word| trees::variable(word).map_err(|why| wrong(&format!("{word}: {why}"))));
        let vars = vars.collect::<Result<Vec<_>, _>>()?;
        let resource = non_empty_env("OCF_RESOURCE_INSTANCE").unwrap_or_default();
        let mut agent = Agent { id: String::new(), tree, vars, resource };
        // Prefer the ID recorded at the start, so that the right tree is stopped even if its file
        // has changed.
        let started = fs::read_to_string(agent.started_id_file(&target::host())).ok();
        agent.id = started.or_else(|| literal_tree_id(&agent.tree)).unwrap_or_default();
        // The ID contains variables, so the file has to be loaded. Without the file nothing can be
        // started, and the only question is whether something is running.
        if agent.id.is_empty() && agent.tree.exists() {
            agent.id = agent.plan()?.tree.id.to_string();
        }
        Ok(agent)
    }

    fn trees(&self) -> Trees {
        Trees { files: vec![self.tree.clone()], vars: self.vars.clone(), at: None, init: false }
    }

    fn plan(&self) -> Result<Plan, (OcfCode, String)> {
        if !self.tree.exists() {
            return Err((
                OcfCode::Installed,
                format!("{} does not exist on this node", self.tree.display()),
            ));
        }
        // The errors have already been printed to standard error, with their positions.
        let (plans, _) =
            trees::plans(&self.trees()).map_err(|failure| (OcfCode::Args, failure.message))?;
        plans
            .into_iter()
            .next()
            .ok_or_else(|| (OcfCode::Args, "the tree file contains no tree".to_owned()))
    }

    /// Returns the daemon that runs the tree.
    fn daemon<'c>(&self, client: &'c Client) -> Option<&'c Endpoint> {
        client.endpoints().iter().find(|endpoint| endpoint.daemon.trees.contains(&self.id))
    }

    /// Returns the PID of the keeper that owns this tree's run state.
    fn keeper_pid(&self, host: &Host) -> Option<i32> {
        host.kept(None).remove(&self.id)?.run.as_deref().and_then(woodward_keeper::served)
    }

    fn marker_file(&self, host: &Host, end: &str) -> PathBuf {
        marker_directory(host).join(format!("{}.{end}", self.id))
    }

    /// Returns the path of the file that stores the ID of the tree that this resource started.
    fn started_id_file(&self, host: &Host) -> PathBuf {
        let name = if self.resource.is_empty() {
            self.tree.display().to_string()
        } else {
            self.resource.clone()
        };
        marker_directory(host).join(format!("{}.ocf", name.replace('/', "+")))
    }

    /// Returns whether woodward has exited and its host process has not yet recorded why. The host
    /// process holds a lock on the ID file while it runs.
    fn is_exit_reason_pending(&self, host: &Host) -> bool {
        let hosted = || {
            let started = File::open(self.started_id_file(host));
            started.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
        };
        self.keeper_pid(host).is_none() && !self.marker_file(host, "gave-up").exists() && hosted()
    }

    /// If woodward has exited, waits until the host process has recorded why.
    fn wait_for_exit_reason(&self, host: &Host) {
        attempts(POLL_INTERVAL, HOST_REPORT_TIMEOUT).find(|()| !self.is_exit_reason_pending(host));
    }

    /// In a recurring `monitor` of a running tree, waits a while for the tree to give up. Pacemaker
    /// cancels the wait if it needs another action.
    fn watch_for_failure(&self) {
        let host = target::host();
        let recurs = non_empty_env("OCF_RESKEY_CRM_meta_interval").is_some_and(|ms| ms != "0");
        if !recurs || self.id.is_empty() || self.keeper_pid(&host).is_none() {
            return;
        }
        let gave_up = self.marker_file(&host, "gave-up");
        let time = action_timeout()
            .map_or(MONITOR_WATCH_TIME, |allowed| MONITOR_WATCH_TIME.min(allowed / 2));
        attempts(POLL_INTERVAL, time).find(|()| gave_up.exists());
    }

    fn monitor(&self) -> Outcome {
        let host = target::host();
        let not_running = || (OcfCode::NotRunning, format!("{} is not running", self.id));
        if self.id.is_empty() {
            return Err(not_running());
        }

        let begun = clock::now();
        loop {
            if let Ok(client) = Target::any().client()
                && let Some(daemon) = self.daemon(&client)
                && let Ok(report) = client.call(daemon, requests::Status::of(&self.id))
            {
                // A tree that is stopping may have given up. Wait for woodward to exit, which gives
                // a better reason.
                if report.rows.first().is_some_and(|root| root.state == State::Stopping)
                    && clock::now() < begun + MAX_DAEMON_ABSENCE
                {
                    Client::pause(POLL_INTERVAL);
                    continue;
                }
                return monitor_outcome(&report);
            }

            // The keeper replaces a daemon that has just died, so wait for the new one.
            let timeout = match self.keeper_pid(&host) {
                Some(_) => MAX_DAEMON_ABSENCE,
                None if self.is_exit_reason_pending(&host) => HOST_REPORT_TIMEOUT,
                None => Duration::ZERO,
            };
            if clock::now() >= begun + timeout {
                break;
            }
            Client::pause(POLL_INTERVAL);
        }

        if let Ok(why) = fs::read_to_string(self.marker_file(&host, "gave-up")) {
            if is_called_by_pacemaker() {
                let _ = fs::write(self.marker_file(&host, "told"), "");
            }
            return Err((OcfCode::Generic, why.trim().to_owned()));
        }
        if self.keeper_pid(&host).is_some() {
            return Err((OcfCode::Generic, format!("the daemon of {} does not respond", self.id)));
        }

        let kept = host.kept(None).remove(&self.id).unwrap_or_default();
        match kept.run.as_deref().map(woodward_keeper::noted).unwrap_or_default().len() {
            0 => Err(not_running()),
            left => Err((
                OcfCode::Generic,
                format!(
                    "the woodward process of {} was killed; {left} of its services are still running",
                    self.id
                ),
            )),
        }
    }

    fn start(&self) -> Outcome {
        let plan = self.plan()?;
        let host = target::host();
        let failed = |what: &str, error: &std::io::Error| {
            (OcfCode::Generic, format!("cannot start {}: {what}: {error}", self.id))
        };
        let gave_up = self.marker_file(&host, "gave-up");
        let stopping = self.marker_file(&host, "stopping");
        let starting = self.marker_file(&host, "starting");

        let running = Target::any().client().is_ok_and(|client| self.daemon(&client).is_some());
        let mut child = None;
        if !running {
            let _ = fs::remove_file(&gave_up);
            let _ = fs::remove_file(&stopping);
            self.set_stop_deadline(None);
            let _ = fs::remove_file(self.marker_file(&host, "told"));
            let places = host
                .places(&plan.tree.id, None, None)
                .map_err(|error| (OcfCode::Generic, error.to_string()))?;
            fs::write(self.started_id_file(&host), &self.id)
                .map_err(|e| failed("cannot save the tree's id", &e))?;
            fs::write(&starting, "")
                .map_err(|e| failed("cannot record that the tree is starting", &e))?;

            let history = places.history.as_deref().filter(|history| history.is_dir());
            let token = self.next_token(history.unwrap_or(&places.run))?;
            let (_, log) = detach::open_log(&places)
                .map_err(|(_, error)| failed("cannot open the daemon's log", &error))?;
            let errors = log.try_clone().map_err(|e| failed("cannot open the daemon's log", &e))?;

            let program = std::env::current_exe().map_err(|e| failed("cannot run woodward", &e))?;
            let mut command = Command::new(program);
            command.args(["ocf", "host"]).env(GIVEN_TOKEN, token.to_string());
            // Pacemaker kills the process group of an action that times out, and waits for its
            // output to be closed. So the host process needs its own group and output.
            command.process_group(0).stdin(Stdio::null()).stdout(log).stderr(errors);
            child = Some(command.spawn().map_err(|e| failed("woodward", &e))?);
        }

        let target = Target::any();
        let found = loop {
            let found = wait_until_up(&[&self.id], &target, Proof::Readiness, None, || {
                let status = child.as_mut()?.try_wait().ok().flatten()?;
                Some(status.code().unwrap_or(1))
            });
            if !matches!(&found, Ok(Ok(found)) if found.up.up) {
                self.wait_for_exit_reason(&host);
            }
            let lives = child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
            match &found {
                // The new daemon is still starting, and the error describes an earlier run.
                Ok(Err(failure))
                    if failure.code == Code::NoDaemon && lives && !gave_up.exists() => {}
                _ => break found,
            }
        };

        // If the tree gave up during the start, the host process leaves it to this action to report
        // that.
        let why = if running { None } else { fs::read_to_string(&gave_up).ok() };
        if why.is_some() {
            let _ = fs::write(self.marker_file(&host, "told"), "");
        }
        let _ = fs::remove_file(&starting);
        if let Some(why) = why {
            return Err((OcfCode::Generic, why.trim().to_owned()));
        }

        if is_called_by_pacemaker() && matches!(&found, Ok(Ok(found)) if found.up.up) {
            self.publish_failure_reason("");
        }
        match found {
            // All services completed, and woodward exited.
            Err(0) => Ok(()),
            Err(_) => Err((OcfCode::Generic, format!("{} did not start", self.id))),
            Ok(found) => match found.map(|found| found.failure()) {
                Ok(None) => Ok(()),
                Ok(Some(failure)) | Err(failure) => Err((OcfCode::Generic, failure.message)),
            },
        }
    }

    /// Stops the tree within Pacemaker's timeout, which may be shorter than the tree's own. If a
    /// process survives its kill, fails just before that timeout and names the service. The node is
    /// fenced either way.
    fn stop(&self) -> Outcome {
        if self.id.is_empty() {
            return Ok(());
        }
        let Some(within) = action_timeout() else { return self.shut_down_and_sweep() };
        let time = within.saturating_sub(STOP_KILL_MARGIN).max(within / 3);
        self.set_stop_deadline(Some(clock::now() + time));

        let (sender, receiver) = mpsc::channel();
        let agent = self.clone();
        std::thread::spawn(move || {
            // The receiver is gone after a timeout, so a send error is ignored.
            let _ = sender.send(agent.shut_down_and_sweep());
        });
        let timeout = within.saturating_sub(STOP_REPORT_MARGIN).max(within / 2);
        let outcome = receiver
            .recv_timeout(timeout)
            .unwrap_or_else(|_| Err((OcfCode::Generic, self.describe_stuck_stop())));
        self.set_stop_deadline(None);
        outcome
    }

    /// Sets or removes the time at which the daemon kills what is left of the tree.
    fn set_stop_deadline(&self, end: Option<woodward_engine::Time>) {
        let kept = target::host().kept(None).remove(&self.id).unwrap_or_default();
        // Most stops finish in time without the deadline, so a failure is no reason to fence.
        if let Some(run) = &kept.run
            && let Err(error) = pacemaker::set_stop_deadline(run, end)
            && end.is_some()
        {
            print_stderr(format_args!("warning: cannot limit the stop of {}: {error}", self.id));
        }
    }

    fn describe_stuck_stop(&self) -> String {
        let rows = Target::any().client().ok().and_then(|client| {
            let daemon = self.daemon(&client)?;
            client.call(daemon, requests::Status::of(&self.id)).ok()
        });
        let now = clock::wall();
        let zone = clock::zone(clock::wall());
        let is_left = |status: &Status<'_>| {
            status.row.kind != Kind::Supervisor && status.row.state == State::Stopping
        };
        let Some(status) = rows.iter().flat_map(Report::iter).find(is_left) else {
            return format!("{} does not stop", self.id);
        };
        format!("{} does not stop: {}", status.row.path, page::describe_state(status, now, zone))
    }

    fn shut_down_and_sweep(&self) -> Outcome {
        let host = target::host();
        let failed = |failure: Failure| (OcfCode::Generic, failure.message);
        let gave_up = self.marker_file(&host, "gave-up");
        let stopping = self.marker_file(&host, "stopping");

        // Tell the host process that the exit is requested and must not be reported as a failure.
        let _ = fs::write(&stopping, "");

        let request = shutdown::Request::default();
        let end = clock::now() + MAX_DAEMON_ABSENCE;
        loop {
            // A daemon that is exiting on its own may close the connection in the middle of its
            // response.
            let asked = match Target::any().client() {
                Ok(client) => self.daemon(&client).map(|daemon| {
                    shutdown::shut_down_with_progress(&client, daemon, &request, None)
                }),
                Err(_) => None,
            };
            match asked {
                Some(Ok(())) => break,
                Some(Err(failure)) if clock::now() > end => return Err(failed(failure)),
                None if self.keeper_pid(&host).is_none() || clock::now() > end => {
                    // woodward has exited on its own. Wait for the reason now, or the next start
                    // would take it for its own.
                    self.wait_for_exit_reason(&host);
                    break;
                }
                _ => Client::pause(POLL_INTERVAL),
            }
        }

        let kept = host.kept(None).remove(&self.id).unwrap_or_default();
        if let Some(state) = &kept.run {
            sweep::terminate_leftovers(state, Duration::from_secs(10)).map_err(failed)?;
            kill_containers(&StartedContainers::in_run_state(state))?;
        }
        if let Some(why) = request.failed_unmount.get() {
            // Another node must not mount a disk that this one may still have.
            return Err((OcfCode::Generic, why.clone()));
        }
        let _ = fs::remove_file(&gave_up);
        let _ = fs::remove_file(self.started_id_file(&host));
        Ok(())
    }

    fn reload(&self) -> Outcome {
        let program = std::env::current_exe()
            .map_err(|e| (OcfCode::Generic, format!("cannot find the woodward executable: {e}")))?;
        let mut command = Command::new(program);
        command.arg("apply").arg(&self.tree);
        for (name, value) in &self.vars {
            command.arg("--var").arg(format!("{name}={value}"));
        }
        let output = command.output().map_err(|e| {
            (OcfCode::Generic, format!("cannot apply {}: {e}", self.tree.display()))
        })?;
        let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if output.status.success() { Ok(()) } else { Err((OcfCode::Generic, why)) }
    }

    /// Runs `woodward run` as a child and, if it fails, reports the reason. This is the `host`
    /// action.
    fn run_host_process(&self) -> Outcome {
        let program = std::env::current_exe().map_err(|e| (OcfCode::Generic, e.to_string()))?;
        let mut command = Command::new(program);
        command.arg("run").arg(&self.tree);
        for (name, value) in &self.vars {
            command.arg("--var").arg(format!("{name}={value}"));
        }

        let begun = clock::wall();
        let host = target::host();
        // See [`Agent::is_exit_reason_pending`]. The lock is shared, because the host process of
        // the previous start may still be running.
        let _alive = File::open(self.started_id_file(&host))
            .and_then(|file| file.lock_shared().map(|()| file));
        let status = command.status().map_err(|e| (OcfCode::Generic, e.to_string()))?;
        if status.success() || self.marker_file(&host, "stopping").exists() {
            return Ok(());
        }

        let why =
            self.failure_reason(begun).unwrap_or_else(|| format!("{} exited: {status}", self.id));
        // Write the file atomically, because a waiting action reads it as soon as it exists.
        let gave_up = self.marker_file(&host, "gave-up");
        let new = self.marker_file(&host, "gives-up");
        let kept = atomic_file::replace_unsynced_via(
            &new,
            &gave_up,
            format!("{why}\n").as_bytes(),
            atomic_file::ORDINARY,
        )
        .map(drop);

        if !self.resource.is_empty() && is_called_by_pacemaker() {
            self.publish_failure_reason(&why);
            // If the file is gone, a stop or a new start has already handled the failure.
            let is_reported = || {
                let marks = ["starting", "told", "stopping"];
                (kept.is_ok() && !gave_up.exists())
                    || marks.iter().any(|end| self.marker_file(&host, end).exists())
            };
            if attempts(POLL_INTERVAL, MAX_MONITOR_ABSENCE).any(|()| is_reported()) {
                return Ok(());
            }

            let node = node_name();
            let mut words = vec!["--fail", "--resource", &self.resource];
            if let Some(node) = &node {
                words.extend(["--node", node]);
            }
            run_tool("crm_resource", &words).map_err(|why| (OcfCode::Generic, why))?;
        }
        Ok(())
    }

    /// Stores the failure reason in a node attribute, where `crm_mon -A` and `woodward cluster why`
    /// find it. An empty reason clears it.
    ///
    /// This is needed because Pacemaker records no reason for a failure reported with
    /// `crm_resource`.
    fn publish_failure_reason(&self, why: &str) {
        let name = tools::gave_up_attribute(&self.id);
        let mut words = vec!["--name", &name, "--update", why];
        let node = node_name();
        if let Some(node) = &node {
            words.extend(["--node", node]);
        }
        // The attribute is only informational, so an error is ignored.
        let _ = run_tool("attrd_updater", &words);
    }

    /// Returns why the tree gave up, according to its history since `begun`. An example is
    /// `acs gave up: acs/web ended: exit 1`.
    fn failure_reason(&self, begun: u64) -> Option<String> {
        let mut known = offline::last_runs(None, false).into_iter();
        let last = known.find(|last| last.rows.iter().any(|row| row.path == self.id))?;
        let end = last.end_event().filter(|end| end.at >= begun)?;

        let cause = last.culprit_event();
        let why = cause.map_or(end.text.clone(), |cause| format!("{} {}", cause.path, cause.text));
        Some(format!("{} gave up: {why}", self.id))
    }

    /// Allocates a fencing token that is higher than that of any earlier start of this tree on any
    /// node.
    fn next_token(&self, directory: &Path) -> Result<u64, (OcfCode, String)> {
        let own = directory.join("fencing-token");
        let last =
            fs::read_to_string(&own).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let none =
            |why| (OcfCode::Generic, format!("cannot start {}: no fencing token: {why}", self.id));
        let known =
            if is_called_by_pacemaker() { tools::token(&self.id).map_err(none)? } else { 0 };
        let next = last.max(known) + 1;
        if is_called_by_pacemaker() {
            tools::set_token(&self.id, next).map_err(none)?;
        }
        let kept = fs::write(&own, format!("{next}\n"));
        kept.map_err(|e| {
            (OcfCode::Generic, format!("cannot start {}: {}: {e}", self.id, own.display()))
        })?;
        Ok(next)
    }
}

/// Kills the Docker containers that have outlived woodward, which may have given up or been killed
/// before this action. Fails if one of them may still be running.
fn kill_containers(containers: &StartedContainers) -> Outcome {
    for container in containers.all() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| (OcfCode::Generic, format!("cannot run docker: {error}")))?;

        let is_gone = runtime.block_on(async {
            tokio::time::timeout(DOCKER_TIMEOUT, kill_container(&container)).await.unwrap_or(false)
        });
        if is_gone {
            // A record that remains only makes the next stop repeat the command.
            let _ = containers.remove(&container.name);
        } else if containers.find(&container.name).is_some() {
            return Err((OcfCode::Generic, container.describe()));
        }
    }
    Ok(())
}

/// Kills a container, and returns whether the engine has confirmed that it does not run.
async fn kill_container(container: &StartedContainer) -> bool {
    let command = ["docker", "stop", "-t", "0", container.name.as_str()].map(str::to_owned);
    if sidecar::asked(&command).await.is_ok() {
        return true;
    }

    // The stop also fails for a container that has been removed.
    match sidecar::asked(&container.listing_command()).await {
        Ok(output) => !container.is_listed_in(&output),
        Err(_) => false,
    }
}

/// Maps the conditions of a running tree to the result of `monitor`. The result is at worst
/// "degraded", because Pacemaker must not recover a tree while woodward is still within its restart
/// limits.
fn monitor_outcome(report: &Report) -> Outcome {
    let now = clock::wall();
    let zone = clock::zone(clock::wall());
    let troubled = |Status { row, verdict }: &Status<'_>| {
        row.kind != Kind::Supervisor
            && verdict.condition != Condition::Healthy
            && !row.manual
            && row.held.is_none()
    };
    let describe = |status: Status<'_>| {
        format!("{}: {}", status.row.path, page::describe_state(status, now, zone))
    };
    let mut descriptions = report.iter().filter(troubled).map(describe);
    let root = report.iter().next().filter(|root| root.verdict.condition.stays_down());
    let first = descriptions.next().or_else(|| root.map(describe));
    match (first, descriptions.count()) {
        (None, _) => Ok(()),
        (Some(one), 0) => Err((OcfCode::Degraded, one)),
        (Some(one), more) => Err((OcfCode::Degraded, format!("{one}; and {more} more"))),
    }
}

/// Returns Pacemaker's name for this node.
fn node_name() -> Option<String> {
    let asked = || run_tool("crm_node", &["--name"]).ok().map(|name| name.trim().to_owned());
    non_empty_env("OCF_RESKEY_CRM_meta_on_node").or_else(asked)
}

/// Returns whether Pacemaker is the caller, rather than an operator or a test of the agent.
fn is_called_by_pacemaker() -> bool {
    non_empty_env("OCF_RESKEY_crm_feature_set").is_some()
}

/// Returns the agent's metadata. If the tree file can be read, the timeouts are derived from it.
///
/// The format is OCF 1.0, which every version of Pacemaker and every agent tester understands. Its
/// `reload` action, for parameters that are not unique, is called `reload-agent` in OCF 1.1.
fn meta_data() -> String {
    let plan = non_empty_env("OCF_RESKEY_tree")
        .and_then(|_| Agent::from_environment().ok())
        .and_then(|agent| agent.plan().ok());
    let (start, stop) = plan.map_or((120, 120), |plan| timeouts(&plan, &mut Vec::new()));

    format!(
        r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="tree" version="{version}">
<version>1.0</version>
<longdesc lang="en">
Runs a woodward supervision tree as one resource. woodward handles start order, readiness and restarts inside the tree.
When the tree exceeds its restart limit, the resource fails on this node and Pacemaker moves it.
</longdesc>
<shortdesc lang="en">A woodward supervision tree</shortdesc>
<parameters>
<parameter name="tree" unique="1" required="1">
<longdesc lang="en">The path of the tree file, which must be the same on all nodes.</longdesc>
<shortdesc lang="en">tree file</shortdesc>
<content type="string"/>
</parameter>
<parameter name="vars" unique="0">
<longdesc lang="en">Variables of the tree as NAME=VALUE, separated by spaces and quoted as in a shell.</longdesc>
<shortdesc lang="en">variables</shortdesc>
<content type="string" default=""/>
</parameter>
<parameter name="program">
<longdesc lang="en">The path of the woodward program, if it is not in PATH.</longdesc>
<shortdesc lang="en">program</shortdesc>
<content type="string" default="woodward"/>
</parameter>
</parameters>
<actions>
<action name="start" timeout="{start}s"/>
<action name="stop" timeout="{stop}s"/>
<action name="monitor" timeout="30s" interval="1s" depth="0"/>
<action name="reload" timeout="{start}s"/>
<action name="validate-all" timeout="20s"/>
<action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
"#,
        version = env!("CARGO_PKG_VERSION"),
    )
}
