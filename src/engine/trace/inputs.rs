//! The lines of a replay file for the inputs other than events.

use super::read::parse_number;
use super::{line_of, name_of, value_of};
use crate::changes::trial::Trial;
use crate::{Gen, Input, ReqId, Time};
use std::fmt::{self, Display};
use std::time::Duration;

const SWITCH: &[(&str, bool)] = &[("on", true), ("off", false)];
const KILLED: &[(&str, bool)] = &[("killed", true), ("asked", false)];
const RESULTS: &[(&str, bool)] = &[("passed", true), ("failed", false)];
const TRIALS: &[(&str, Trial)] = &[
    ("none", Trial::None),
    ("next", Trial::Next),
    ("starting", Trial::Starting),
    ("probation", Trial::Probation),
    ("already_run", Trial::AlreadyRun),
];

/// Formats an input as in a replay file, without its time.
impl Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Input::Event(event) => f.write_str(&line_of(event)),
            Input::RunJob(path) => write!(f, "run_job {path}"),
            Input::CancelJobRun(path) => write!(f, "cancel_job_run {path}"),
            Input::ContinueRoll(generation) => write!(f, "continue_roll {}", generation.0),
            Input::CancelRoll(generation) => write!(f, "cancel_roll {}", generation.0),
            Input::ReleaseRoll(generation) => write!(f, "release_roll {}", generation.0),
            Input::StopFollowers(generation) => write!(f, "stop_followers {}", generation.0),
            Input::Checked { generation, has_passed } => {
                write!(f, "checked {} {}", generation.0, name_of(RESULTS, *has_passed))
            }
            Input::Checking(generation) => write!(f, "checking {}", generation.0),
            Input::ExcuseExit(generation) => write!(f, "excuse_exit {}", generation.0),
            Input::ForgetTree(id) => write!(f, "forget_tree {id}"),
            Input::RemoveChild { id, supervisor, child } => {
                write!(f, "remove_child {} {supervisor} {child}", id.0)
            }
            Input::LimitStop { tree, end } => write!(f, "limit_stop {tree} {}", end.0),
            Input::UseJointStops(enabled) => {
                write!(f, "use_joint_stops {}", name_of(SWITCH, *enabled))
            }
            Input::GuardRoll { generation, is_guarded } => {
                write!(f, "guard_roll {} {}", generation.0, name_of(SWITCH, *is_guarded))
            }
            Input::HoldRoll { generation, is_holding } => {
                write!(f, "hold_roll {} {}", generation.0, name_of(SWITCH, *is_holding))
            }
            Input::EnterQueue { generation, since } => {
                write!(f, "enter_queue {} {}", generation.0, since.0)
            }
            Input::LeaveQueue(generation) => write!(f, "leave_queue {}", generation.0),
            Input::ExcuseQueue(time) => write!(f, "excuse_queue {}", time.as_millis()),
            Input::RefundLaunchTime { generation, waited } => {
                write!(f, "refund_launch_time {} {}", generation.0, waited.as_millis())
            }
            Input::MoveStopDeadline { generation, to, killed } => {
                write!(
                    f,
                    "move_stop_deadline {} {} {}",
                    generation.0,
                    to.0,
                    name_of(KILLED, *killed)
                )
            }
            Input::RenewStopDeadlines { generation, from } => {
                write!(f, "renew_stop_deadlines {} {}", generation.0, from.0)
            }
            Input::ExpectTrials(trials) => {
                f.write_str("expect_trials")?;
                trials
                    .iter()
                    .try_for_each(|(path, trial)| write!(f, " {path}={}", name_of(TRIALS, *trial)))
            }
            Input::UseTrials { tree, enabled } => {
                write!(f, "use_trials {tree} {}", name_of(SWITCH, *enabled))
            }
            Input::SetSavedStops(paths) => {
                f.write_str("set_saved_stops")?;
                paths.iter().try_for_each(|path| write!(f, " {path}"))
            }
        }
    }
}

/// Reads an input, or returns `None` if the words can only be an event.
pub(super) fn read(words: &[&str]) -> Result<Option<Input>, String> {
    let generation = |text: &str| parse_number(text).map(Gen);
    let time = |text: &str| parse_number(text).map(Time);
    let duration = |text: &str| parse_number(text).map(Duration::from_millis);

    Ok(Some(match *words {
        ["run_job", path] => Input::RunJob(path.into()),
        ["cancel_job_run", path] => Input::CancelJobRun(path.into()),
        ["continue_roll", number] => Input::ContinueRoll(generation(number)?),
        ["cancel_roll", number] => Input::CancelRoll(generation(number)?),
        ["release_roll", number] => Input::ReleaseRoll(generation(number)?),
        ["stop_followers", number] => Input::StopFollowers(generation(number)?),
        ["checked", number, result] => Input::Checked {
            generation: generation(number)?,
            has_passed: value_of(RESULTS, result)?,
        },
        ["checking", number] => Input::Checking(generation(number)?),
        ["excuse_exit", number] => Input::ExcuseExit(generation(number)?),
        ["forget_tree", id] => Input::ForgetTree(id.into()),
        ["remove_child", id, supervisor, child] => Input::RemoveChild {
            id: ReqId(parse_number(id)?),
            supervisor: supervisor.into(),
            child: child.into(),
        },
        ["limit_stop", tree, end] => Input::LimitStop { tree: tree.into(), end: time(end)? },
        ["use_joint_stops", switch] => Input::UseJointStops(value_of(SWITCH, switch)?),
        ["guard_roll", number, switch] => Input::GuardRoll {
            generation: generation(number)?,
            is_guarded: value_of(SWITCH, switch)?,
        },
        ["hold_roll", number, switch] => Input::HoldRoll {
            generation: generation(number)?,
            is_holding: value_of(SWITCH, switch)?,
        },
        ["enter_queue", number, since] => {
            Input::EnterQueue { generation: generation(number)?, since: time(since)? }
        }
        ["leave_queue", number] => Input::LeaveQueue(generation(number)?),
        ["excuse_queue", ms] => Input::ExcuseQueue(duration(ms)?),
        ["refund_launch_time", number, ms] => {
            Input::RefundLaunchTime { generation: generation(number)?, waited: duration(ms)? }
        }
        ["move_stop_deadline", number, to, stage] => Input::MoveStopDeadline {
            generation: generation(number)?,
            to: time(to)?,
            killed: value_of(KILLED, stage)?,
        },
        ["renew_stop_deadlines", number, from] => {
            Input::RenewStopDeadlines { generation: generation(number)?, from: time(from)? }
        }
        ["expect_trials", ref pairs @ ..] => {
            Input::ExpectTrials(pairs.iter().copied().map(read_trial).collect::<Result<_, _>>()?)
        }
        ["use_trials", tree, switch] => {
            Input::UseTrials { tree: tree.into(), enabled: value_of(SWITCH, switch)? }
        }
        ["set_saved_stops", ref paths @ ..] => {
            Input::SetSavedStops(paths.iter().copied().map(str::to_owned).collect())
        }
        _ => return Ok(None),
    }))
}

fn read_trial(pair: &str) -> Result<(String, Trial), String> {
    let (path, trial) = pair
        .rsplit_once('=')
        .ok_or_else(|| format!("`{pair}` does not have the form PATH=TRIAL"))?;
    Ok((path.to_owned(), value_of(TRIALS, trial)?))
}
