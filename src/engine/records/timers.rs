//! The engine's timers, kept in a binary heap. Each child has at most one valid timer, and stores
//! its ID.
//!
//! Cancelling a timer only clears that ID. The heap is purged when more than half of its entries
//! are cancelled.

use super::child::ChildIndex;
use super::node::NodeIndex;
use crate::interface::event::PathId;
use crate::interface::time::Time;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// What to do when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Alarm {
    /// The child was not ready in time.
    ReadyTimeout(ChildIndex),
    /// The child has been up long enough to count as ready.
    Settled(ChildIndex),
    /// The child has not stopped in time and is to be killed.
    StopTimeout(ChildIndex),
    /// The child was killed and has still not exited.
    RepeatKill(ChildIndex),
    /// The child's backoff has elapsed.
    BackoffElapsed(ChildIndex),
    /// A parked child is tried again.
    Unpark(ChildIndex),
    /// The deadline for stopping this supervisor's subtree has passed.
    SubtreeTimeout(ChildIndex),
    /// A hold on this path expires.
    Release(PathId),
    /// An operation of this supervisor may have stalled.
    Stalled(NodeIndex),
}

/// Identifies a child's valid timer. 0 means that it has none. The lowest two bits are the kind of
/// timeout, so that finding it needs no search of the heap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerId(u64);

#[derive(Clone, Debug, Default)]
pub(crate) struct Timers {
    heap: BinaryHeap<Reverse<(Time, TimerId, Alarm)>>,
    last: u64,
    cancelled: usize,
}

impl Alarm {
    pub fn child(self) -> Option<ChildIndex> {
        match self {
            Alarm::ReadyTimeout(child_index)
            | Alarm::Settled(child_index)
            | Alarm::StopTimeout(child_index)
            | Alarm::RepeatKill(child_index)
            | Alarm::BackoffElapsed(child_index)
            | Alarm::Unpark(child_index)
            | Alarm::SubtreeTimeout(child_index) => Some(child_index),
            Alarm::Release(_) | Alarm::Stalled(_) => None,
        }
    }
}

impl TimerId {
    /// Returns the alarm of this timer of `child_index`, if it is the timeout of a worker.
    pub fn timeout_of(self, child_index: ChildIndex) -> Option<Alarm> {
        match self.0 & 3 {
            1 => Some(Alarm::ReadyTimeout(child_index)),
            2 => Some(Alarm::StopTimeout(child_index)),
            3 => Some(Alarm::RepeatKill(child_index)),
            _ => None,
        }
    }
}

impl Timers {
    pub fn set(&mut self, at: Time, alarm: Alarm) -> TimerId {
        self.last += 1;
        let kind = match alarm {
            Alarm::ReadyTimeout(_) => 1,
            Alarm::StopTimeout(_) => 2,
            Alarm::RepeatKill(_) => 3,
            _ => 0,
        };
        let timer = TimerId((self.last << 2) | kind);
        self.heap.push(Reverse((at, timer, alarm)));
        timer
    }

    /// Notes that a timer has been cancelled. Its entry stays in the heap for now.
    pub fn forget(&mut self) {
        self.cancelled += 1;
    }

    pub fn first(&self) -> Option<(Time, TimerId, Alarm)> {
        self.heap.peek().map(|Reverse(entry)| *entry)
    }

    /// Returns all entries in no particular order, including the cancelled ones.
    pub fn iter(&self) -> impl Iterator<Item = (Time, TimerId, Alarm)> + '_ {
        self.heap.iter().map(|Reverse(entry)| *entry)
    }

    pub fn pop(&mut self) {
        self.heap.pop();
    }

    /// Removes cancelled timers from the top of the heap, and from the whole heap once they are the
    /// majority.
    pub fn tidy(&mut self, is_valid: impl Fn(Time, TimerId, Alarm) -> bool) {
        while let Some((at, timer, alarm)) = self.first() {
            if is_valid(at, timer, alarm) {
                break;
            }
            self.pop();
            self.cancelled = self.cancelled.saturating_sub(1);
        }
        if self.cancelled > 64 && self.cancelled > self.heap.len() / 2 {
            self.heap.retain(|Reverse((at, timer, alarm))| is_valid(*at, *timer, *alarm));
            self.cancelled = 0;
        }
    }
}
