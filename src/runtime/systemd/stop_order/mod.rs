//! Makes systemd stop a system tree before its file systems and before Docker, without making its
//! start wait for them.
//!
//! `After=` in the tree's own unit would delay the boot. So the daemon creates a transient unit
//! once those units are active. systemd stops units in the reverse of this order:
//!
//! ```text
//! data.mount, docker.service ─► woodward-stop-order-shop-….service ─► woodward@shop.service
//! ```
//!
//! * Only active units are named. A restart of the tree may restart the transient unit too, and
//!   would then wait for a unit that is still starting.
//! * No unit is named that is itself ordered after the tree. systemd would break the cycle by
//!   dropping the order.
//! * No unit is named that is ordered after a child's unit. The tree would wait for that child, and
//!   the child for the tree.
//! * If the tree has stop hooks, the transient unit stops only at a shutdown. Its stop job would
//!   make a hook's `systemctl stop` of a named unit wait for the tree. At a shutdown,
//!   [`stop_requests`] ends that wait.
//! * The dependencies of a transient unit cannot be changed. A new one is started before the old
//!   one is stopped.

mod needs;
mod stop_requests;

use std::collections::BTreeSet;
use std::future::pending;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::inotify::AddWatchFlags;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use woodward_host::os::own_process::run_state::watch_mount_table;
use woodward_host::os::own_process::watches::Watches;
use woodward_host::os::{Os, Stat, clock};
use woodward_model::util::report::print_stderr;
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_model::util::{fstab, mounts};

use super::own_unit::Unit;
use super::properties::{ActiveState, UnitProperties};
use super::queries::{self, PlanVersion};
use crate::Handle;
use needs::{DOCKER, Needs};

/// The beginning of the names of all daemons' transient units.
const UNIT_PREFIX: &str = "woodward-stop-order-";
/// The longest time for which woodward's unit is kept from becoming ready until the order is set.
const READINESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that systemd is given to notice a change. It doubles for each further look, up to
/// [`MAX_DELAY`].
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(4);
/// How often a failure is retried. systemd never has a unit for some mounts, such as those of
/// another namespace.
const MAX_RETRIES: u32 = 6;
/// The time between two looks at Docker if inotify is not available.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The most bytes of the daemon's name that become part of a unit name. Escaping can make them four
/// times as long.
const MAX_NAME: usize = 48;

/// The result of an update.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Settled,
    /// systemd has not reported a mount, or a call has failed.
    Incomplete,
    /// A unit is starting or stopping.
    Changing,
    /// The unit runs another program, such as cron, which has started woodward.
    NotOwnUnit,
}

/// The transient unit of one daemon.
pub struct StopOrder {
    os: Os,
    /// The unit that runs woodward.
    unit: String,
    /// The beginning of the names of this daemon's transient units.
    prefix: String,
    history: Option<PathBuf>,
    /// The current transient unit, and the units that it names.
    current: Option<(String, BTreeSet<String>)>,
    /// Whether the trees had stop hooks at the last update.
    has_stop_hooks: bool,
}

impl StopOrder {
    /// Returns `None` unless woodward runs as root in a system service. Otherwise the readiness of
    /// that service is deferred, so that the order is in place when `systemctl start` returns.
    /// The services do not wait.
    pub fn prepare(os: &Os, socket: &Path, history: Option<PathBuf>) -> Option<StopOrder> {
        if !nix::unistd::geteuid().is_root() || !Path::new("/run/systemd/system").is_dir() {
            return None;
        }
        let unit = system_service_of(os.keeper())?;
        let name = socket.file_stem()?.as_bytes();
        let prefix = format!("{UNIT_PREFIX}{}-", needs::escape(&name[..name.len().min(MAX_NAME)]));

        os.defer_readiness();
        let deferring = os.clone();
        spawn(async move {
            tokio::time::sleep(READINESS_TIMEOUT).await;
            deferring.release_readiness();
        });
        Some(StopOrder {
            os: os.clone(),
            unit,
            prefix,
            history,
            current: None,
            has_stop_hooks: false,
        })
    }

    /// Keeps the order up to date after each mount, each apply and each start or stop of Docker.
    /// While the trees stop, it keeps the order from blocking their hooks.
    pub async fn follow(mut self, handle: Handle) {
        let mount_table = watch_mount_table().ok();
        let mut version = PlanVersion::current(&handle);
        let mut needs = self.read_needs(&handle).await;
        let mut docker = needs.uses_docker.then(watch_units);
        // The units of the last update, unless something has happened that calls for another one.
        let mut updated_for = None;
        let mut progress = Progress::Settled;
        let mut retries = 0;

        while !handle.is_shutting_down() {
            let mounts = mounts::read().unwrap_or_default();
            let units = needs.units(&mounts, &fstab::mount_points(), system_service_of);
            if updated_for.as_ref() != Some(&units) {
                progress = self.update(&units, &needs).await.unwrap_or_else(|why| {
                    if retries == MAX_RETRIES {
                        print_stderr(format_args!(
                            "warning: cannot make systemd stop {} before its file systems and Docker: {why}",
                            self.unit
                        ));
                    }
                    Progress::Incomplete
                });
                updated_for = Some(units);
            }
            self.os.release_readiness();

            let should_retry = match progress {
                Progress::NotOwnUnit => return,
                Progress::Settled => false,
                Progress::Incomplete => retries < MAX_RETRIES,
                Progress::Changing => true,
            };
            if !should_retry {
                progress = Progress::Settled;
                retries = 0;
            }

            let delay = (FIRST_DELAY * (1 << retries)).min(MAX_DELAY);
            tokio::select! {
                // The table changes with every container, so most changes need no update.
                () = mount_change(mount_table.as_ref()), if !should_retry => {
                    tokio::time::sleep(FIRST_DELAY).await;
                }
                () = version.wait_for_change(&handle) => {
                    needs = self.read_needs(&handle).await;
                    docker = needs.uses_docker.then(watch_units);
                    updated_for = None;
                }
                () = wait_for_shutdown(&handle) => {}
                () = docker_change(docker.as_ref()) => updated_for = None,
                () = tokio::time::sleep(delay), if should_retry => {
                    retries = MAX_RETRIES.min(retries + 1);
                    updated_for = None;
                }
            }
        }
        self.os.release_readiness();
        stop_requests::follow(&self.os, &self.unit, needs.has_stop_hooks).await;
    }

    async fn read_needs(&self, handle: &Handle) -> Needs {
        let plans = handle.plans.load_full();
        let history = self.history.clone();
        let read = move || {
            let mut needs = Needs::default();
            if let Some(history) = &history {
                needs.add_directory(history);
            }
            for worker in plans.iter().flat_map(|plan| &plan.workers) {
                needs.add(&worker.to_plan());
            }
            needs
        };
        spawn_blocking(read).await.unwrap_or_default()
    }

    /// Orders the tree after those of `units` that are active.
    async fn update(
        &mut self,
        units: &BTreeSet<String>,
        needs: &Needs,
    ) -> Result<Progress, String> {
        let names: Vec<&str> = [&self.unit].into_iter().chain(units).map(String::as_str).collect();
        let shown = queries::show(&self.os, "ActiveState,Job,MainPID,Before,After", &names).await?;
        let Some((own, others)) = shown.split_first() else { return Ok(Progress::Incomplete) };

        // A forking or one-shot unit has no main process yet, and that of another may be a wrapper
        // script.
        let keeper = self.os.keeper();
        let main = own.get("MainPID").parse().unwrap_or(0);
        if ![0, keeper].contains(&main) && Stat::of(keeper).parent() != Some(main) {
            return Ok(Progress::NotOwnUnit);
        }
        // systemd is about to stop the tree, and relies on the order that it has now.
        let state = own.active_state();
        if state == ActiveState::Deactivating || state == ActiveState::Active && own.has_job() {
            return Ok(Progress::Changing);
        }

        let mut progress = Progress::Settled;
        let mut active = BTreeSet::new();
        for (name, unit) in units.iter().zip(others) {
            if unit.is_active() {
                active.insert(name.clone());
            } else if unit.has_job() || unit.active_state().is_changing() {
                progress = Progress::Changing;
            } else if name.ends_with(".mount") {
                progress = progress.max(Progress::Incomplete);
            }
        }
        if !active.is_empty() {
            let later = self.later_units(own, needs).await?;
            active.retain(|name| !later.contains(name));
        }

        let mut existing = own.units("After");
        existing.retain(|name| self.is_own_transient_unit(name));
        let hooks_differ = self.has_stop_hooks != needs.has_stop_hooks;
        self.has_stop_hooks = needs.has_stop_hooks;
        if let Some((name, named)) = &self.current
            && (hooks_differ || *named != active || !existing.contains(name))
        {
            self.current = None;
        }
        if self.current.is_none() && !active.is_empty() {
            self.current = Some((self.start(&active).await?, active));
        }

        existing.retain(|name| self.current.as_ref().is_none_or(|(current, _)| current != name));
        if !existing.is_empty() {
            let stop =
                ["systemctl", "--no-ask-password", "stop", "--no-block", "--"].map(str::to_owned);
            // This fails if systemd has removed one of them meanwhile.
            let _ = queries::run(&self.os, &Vec::from_iter(stop.into_iter().chain(existing))).await;
        }
        Ok(progress)
    }

    fn is_own_transient_unit(&self, name: &str) -> bool {
        let number = name.strip_prefix(&self.prefix).and_then(|rest| rest.strip_suffix(".service"));
        number.is_some_and(|number| number.parse::<u64>().is_ok())
    }

    /// Returns woodward's unit, those of its children, and all that are ordered after them,
    /// directly or not.
    async fn later_units(
        &self,
        own: &UnitProperties,
        needs: &Needs,
    ) -> Result<BTreeSet<String>, String> {
        let mut later = BTreeSet::from([self.unit.clone()]);
        let mut next = own.units("Before");
        next.extend(needs.own_units.iter().cloned());
        loop {
            next.retain(|name| later.insert(name.clone()));
            if next.is_empty() {
                return Ok(later);
            }

            let names: Vec<&str> = next.iter().map(String::as_str).collect();
            let shown = queries::show(&self.os, "Before", &names).await?;
            next = shown.iter().flat_map(|unit| unit.units("Before")).collect();
        }
    }

    /// Starts a transient unit between `units` and woodward's unit, and returns its name.
    async fn start(&self, units: &BTreeSet<String>) -> Result<String, String> {
        let name = format!("{}{}.service", self.prefix, clock::wall());
        // systemd-run removes one level of backslashes from a list of units.
        let quoted = |unit: &str| unit.replace('\\', "\\\\");
        let own = quoted(&self.unit);

        let command =
            ["systemd-run", "--no-ask-password", "--quiet", "--collect"].map(str::to_owned);
        let mut command = Vec::from(command);
        command.push(format!("--unit={name}"));
        command.push(format!("--description=Stop order of {}", self.unit));
        let fixed = [
            "Type=oneshot",
            "RemainAfterExit=yes",
            "StandardOutput=null",
            "IgnoreOnIsolate=yes",
            // The default dependencies would form a cycle with a tree that starts early in the
            // boot.
            "DefaultDependencies=no",
            "Conflicts=shutdown.target",
            "Before=shutdown.target",
        ];
        let after = units.iter().map(|unit| format!("After={}", quoted(unit)));
        let properties =
            fixed.map(str::to_owned).into_iter().chain(after).chain([format!("Before={own}")]);
        command.extend(properties.map(|property| format!("--property={property}")));

        let program = "true".to_owned();
        let mut preferred = command.clone();
        if !self.has_stop_hooks {
            preferred.push(format!("--property=StopPropagatedFrom={own}"));
        }
        preferred.push(program.clone());
        if let Err(why) = queries::run(&self.os, &preferred).await {
            // Before release 249, the unit can stop only at a shutdown. The next daemon removes it
            // otherwise.
            command.push(program);
            queries::run(&self.os, &command).await.map_err(|_| why)?;
        }

        let shown = queries::show(&self.os, "After", &[&name]).await?;
        let ordered: Vec<String> = shown.iter().flat_map(|unit| unit.units("After")).collect();
        match units.iter().find(|unit| !ordered.contains(unit)) {
            Some(unit) => Err(format!("systemd has not ordered {name} after {unit}")),
            None => Ok(name),
        }
    }
}

fn system_service_of(pid: i32) -> Option<String> {
    Unit::containing(pid).filter(|unit| !unit.is_user_unit()).map(|unit| unit.to_string())
}

/// Waits until the trees have begun to stop for the daemon's exit. It is safe to cancel.
async fn wait_for_shutdown(handle: &Handle) {
    loop {
        let view = handle.view.load().version;
        // The view can change thousands of times a second.
        tokio::time::sleep(FIRST_DELAY).await;
        if handle.is_shutting_down() {
            return;
        }
        handle.wait_for_new_view(view).await;
    }
}

/// Waits until any mount has changed. It is safe to cancel.
async fn mount_change(table: Option<&AsyncFd<OwnedFd>>) {
    let Some(table) = table else { return pending().await };
    match table.ready(Interest::PRIORITY).await {
        Ok(mut ready) => ready.clear_ready(),
        Err(_) => pending().await,
    }
}

/// Watches the directory in which systemd keeps a link for each running service.
fn watch_units() -> std::io::Result<Watches> {
    let watches = Watches::new()?;
    let events = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE;
    watches.add(Path::new("/run/systemd/units"), events)?;
    Ok(watches)
}

/// Waits until Docker may have started or stopped. It is safe to cancel.
async fn docker_change(units: Option<&std::io::Result<Watches>>) {
    let Some(units) = units else { return pending().await };
    let link = format!("invocation:{DOCKER}");

    while let Ok(units) = units
        && let Ok(events) = units.events().await
    {
        // The event for an overflow of the queue has no name.
        if events.iter().any(|event| event.name.as_ref().is_none_or(|name| *name == *link)) {
            return;
        }
    }
    tokio::time::sleep(POLL_INTERVAL).await;
}
