//! Presents the services of a `supervisord.conf` as supervisord's processes, for `supervisorctl`
//! and for the XML-RPC interface.

use std::collections::HashMap;

use woodward_host::os::clock;
use woodward_host::record::events::typed::ProgramError;
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::State;
use woodward_model::import::supervisord::direct::{Group, Process};
use woodward_model::plan::supervisord::with_program_names;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::quantities;

/// The release of supervisor whose interface woodward has.
pub const VERSION: &str = "4.3.0";

/// A process and its present state.
pub struct Info<'c> {
    pub group: &'c str,
    pub process: &'c Process,
    /// A service that is never restarted has no row after it has exited.
    pub(crate) row: Option<ChildState>,
    /// supervisord's name for the state.
    pub state: &'static str,
}

impl Info<'_> {
    pub(crate) fn name(&self) -> String {
        full_name(self.group, &self.process.name)
    }

    pub(crate) fn is_running(&self) -> bool {
        is_running(self.state)
    }

    /// Returns whether the process keeps its group from being removed.
    pub(crate) fn is_active(&self) -> bool {
        self.is_running() || self.state == "STOPPING"
    }

    pub fn pid(&self) -> i32 {
        self.row.as_ref().and_then(|row| row.pid).unwrap_or(0)
    }
}

/// Returns whether a process in this state can be stopped, and cannot be started.
pub fn is_running(state: &str) -> bool {
    matches!(state, "RUNNING" | "STARTING" | "BACKOFF")
}

pub fn can_be_signalled(state: &str) -> bool {
    matches!(state, "RUNNING" | "STARTING" | "STOPPING")
}

/// Parses the name or the number of a signal. Signal 0 only tests whether a process is running.
pub fn signal_number(name: &str) -> Option<i32> {
    if name == "0" { Some(0) } else { quantities::signal(&name.to_uppercase()).ok() }
}

pub fn full_name(group: &str, process: &str) -> String {
    if group == process { process.to_owned() } else { format!("{group}:{process}") }
}

/// Returns the milliseconds since a service entered its state.
pub(crate) fn age(row: &ChildState) -> u64 {
    row.since.map_or(0, |since| clock::wall().saturating_sub(since.0))
}

fn state_of(process: &Process, row: Option<&ChildState>) -> &'static str {
    let Some(row) = row else { return "EXITED" };
    let has_given_up = matches!(
        row.cause(),
        Some(
            Cause::LimitExceeded { .. }
                | Cause::StartFailed { .. }
                | Cause::ExitedBeforeReady { .. }
        )
    );

    match row.state {
        State::Up if age(row) >= process.startsecs.saturating_mul(1000) => "RUNNING",
        State::Up | State::Starting | State::Waiting => "STARTING",
        State::Backoff => "BACKOFF",
        State::Stopping => "STOPPING",
        _ if row.manual
            || row.generation == 0
            || matches!(row.cause(), Some(Cause::Stopped { .. } | Cause::Removed)) =>
        {
            "STOPPED"
        }
        // A service that is never restarted is also parked after a crash, but then no limit was
        // exceeded.
        State::Parked if row.limit.is_some_and(|limit| limit.used > limit.intensity) => "FATAL",
        // A program that cannot be executed has no exit status.
        State::Parked if row.exit.is_none() || has_given_up => "FATAL",
        State::Parked | State::Stopped | State::Done => "EXITED",
    }
}

/// Why a command has failed for one process.
pub enum CommandError {
    Program(ProgramError),
    /// The daemon's message.
    Other(String),
}

pub fn description(info: &Info<'_>) -> String {
    let Some(row) = &info.row else { return String::new() };

    match info.state {
        "RUNNING" => {
            let seconds = age(row) / 1000;
            let days = match seconds / 86_400 {
                0 => String::new(),
                1 => "1 day, ".to_owned(),
                days => format!("{days} days, "),
            };
            let (hours, minutes, seconds) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
            format!("pid {}, uptime {days}{hours}:{minutes:02}:{seconds:02}", info.pid())
        }
        "STOPPED" if row.generation == 0 => "Not started".to_owned(),
        "STOPPED" | "EXITED" => local_time(row.since.unwrap_or_default().0),
        "BACKOFF" | "FATAL" => match row.cause().map(Cause::innermost) {
            Some(Cause::ExitedBeforeReady { .. }) => {
                "Exited too quickly (process log may have details)".to_owned()
            }
            _ => with_program_names(row.reason.as_deref().unwrap_or_default()).into_owned(),
        },
        _ => String::new(),
    }
}

pub(crate) fn has(groups: &[Group], name: &str) -> bool {
    groups.iter().any(|group| group.name == name)
}

/// Returns the groups that the file has removed, changed and added, in this order, each with the
/// word that `reread` prints.
pub fn differences<'g>(running: &'g [Group], in_file: &'g [Group]) -> Vec<(&'g str, &'static str)> {
    let removed = running.iter().filter(|group| !has(in_file, &group.name));
    let different = in_file.iter().filter(|group| !running.contains(group));
    let (changed, added): (Vec<&Group>, Vec<&Group>) =
        different.partition(|group| has(running, &group.name));
    let lists = [(removed.collect(), "disappeared"), (changed, "changed"), (added, "available")];
    lists
        .into_iter()
        .flat_map(|(list, label)| list.into_iter().map(move |group| (group.name.as_str(), label)))
        .collect()
}

/// Returns the processes of these groups, sorted by group and name.
pub fn list(groups: &[Group], rows: Vec<ChildState>) -> Vec<Info<'_>> {
    let mut rows: HashMap<String, ChildState> =
        rows.into_iter().map(|row| (row.path.clone(), row)).collect();
    let mut all = Vec::new();
    for group in groups {
        for process in &group.processes {
            let row = rows.remove(&process.path);
            all.push(Info {
                group: &group.name,
                process,
                state: state_of(process, row.as_ref()),
                row,
            });
        }
    }

    all.stable_sort_by_key(|info| (info.group, info.process.name.clone()));
    all
}

/// Formats the milliseconds since 1970 as supervisord shows the time of an exit.
pub(crate) fn local_time(at: u64) -> String {
    let local = i64::try_from(at / 1000).unwrap_or(0) + i64::from(clock::zone(at));
    let time = jiff::Timestamp::from_second(local);
    time.map(|time| time.strftime("%b %d %I:%M %p").to_string()).unwrap_or_default()
}
