//! Tells the process group of a main process that has exited from the processes that have left it.

use super::lifecycle::{own_processes, running_helpers};
use crate::os::Os;
use crate::os::process::process_tree;

/// What is left of a generation after its main process has exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remaining {
    Nothing,
    /// Only processes that have left the process group, such as an agent or a mail delivery.
    Detached,
    /// The process group still has a member. The PID names one, if it is known.
    Group(Option<i32>),
}

impl Os {
    /// Returns what is left of a generation, apart from its probes, hooks and `exec` commands.
    pub fn remaining(&self, path: &std::sync::Arc<str>, generation: u64) -> Remaining {
        let table = self.client.lock();
        let Some(child) = table.children.get(path).filter(|it| it.generation == generation) else {
            return Remaining::Nothing;
        };
        let leader = child.leader;
        let processes = self.client.process_set(path, child);
        let helpers = running_helpers(&table, path, generation);
        drop(table);

        if processes.is_empty() {
            return Remaining::Nothing;
        }
        let pids = own_processes(&processes, &helpers);
        let member =
            pids.iter().copied().find(|&pid| process_tree::process_group(pid) == Some(leader));

        // The list misses a process that was forked while it was read.
        if member.is_some() || leader > 1 && process_tree::process_group_is_alive(leader) {
            Remaining::Group(member)
        } else if pids.is_empty() {
            Remaining::Nothing
        } else {
            Remaining::Detached
        }
    }
}

impl Remaining {
    /// Describes a member of the process group, as in `gzip, pid 4711`.
    pub fn describe(self) -> Option<String> {
        let Remaining::Group(member) = self else { return None };
        process_tree::describe(vec![member?])
    }
}
