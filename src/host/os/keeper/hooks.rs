//! Hooks and stop commands that outlive the daemon that started them.
//!
//! The number of such a helper identifies its hook, and the keeper keeps its exit status until the
//! next step of the generation has begun. The keeper's table therefore tells the next daemon where
//! to continue, without any other record. Older releases kill these helpers like any other.

use std::sync::Arc;

use woodward_keeper::wire::{self, Order};
use woodward_model::plan::KillMode;

use super::client::Client;
use super::slots::{Slot, SlotState, StopCommand, Table};
use crate::os::{ExitStatus, Found, Role, Sink};

/// A hook, with its position in the list. The variants are in the order in which a generation runs
/// them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    BeforeStart(usize),
    AfterReady(usize),
    StopCommand,
    AfterStop(usize),
}

impl Hook {
    /// The lowest helper number of a hook. Below this bit are two bits for the kind, nine for the
    /// position and twenty for a serial number.
    pub const FIRST_NUMBER: u32 = wire::FIRST_HOOK;

    /// Returns the helper number of this hook. Returns `None` if the position or the resulting name
    /// does not fit.
    pub fn number(self, path: &str, serial: u32) -> Option<u32> {
        let (kind, position) = match self {
            Hook::BeforeStart(position) => (0, position),
            Hook::AfterReady(position) => (1, position),
            Hook::StopCommand => (2, 0),
            Hook::AfterStop(position) => (3, position),
        };
        // The keeper's name for a helper adds a separator and ten digits to the path.
        let fits = position < 1 << 9 && path.len() + 11 <= wire::NAME;
        fits.then_some(
            Hook::FIRST_NUMBER | (kind << 29) | ((position as u32) << 20) | (serial % (1 << 20)),
        )
    }

    /// Returns the hook that a process with this role runs, if it runs one.
    pub fn of(role: Role) -> Option<Hook> {
        let Role::Helper(number @ Hook::FIRST_NUMBER..) = role else { return None };
        let position = (number >> 20) as usize % (1 << 9);
        Some(match (number >> 29) % 4 {
            0 => Hook::BeforeStart(position),
            1 => Hook::AfterReady(position),
            2 => Hook::StopCommand,
            _ => Hook::AfterStop(position),
        })
    }
}

impl Table {
    /// Picks the latest hook of each service from the keeper's snapshot, and returns these hooks.
    pub(in crate::os) fn find_hooks(&mut self) -> Vec<Found> {
        let order = |place: &Slot| match place.role {
            Role::Helper(number) => (place.generation, number),
            Role::Main => (place.generation, 0),
        };
        for (slot, place) in self.slots.iter().enumerate() {
            let main = self.mains.get(&place.path).map(|&main| &self.slots[main as usize]);
            let is_foreign = main.is_some_and(|main| {
                main.stage != SlotState::Idle && main.generation != place.generation
            });
            if Hook::of(place.role).is_some() && place.stage != SlotState::Idle && !is_foreign {
                let latest = self.hooks.entry(place.path.clone()).or_insert(slot as u32);
                if order(&self.slots[*latest as usize]) < order(place) {
                    *latest = slot as u32;
                }
            }
        }
        let found = |&slot: &u32| {
            let Slot { ref path, role, generation, pid, exit, .. } = self.slots[slot as usize];
            Found { path: path.clone(), generation, role, pid, ended: exit }
        };
        self.hooks.values().map(found).collect()
    }

    /// Returns whether the keeper must keep the exit status in this slot for the next daemon.
    pub(in crate::os) fn is_latest_hook(&self, slot: u32) -> bool {
        self.hooks.get(&self.slots[slot as usize].path) == Some(&slot)
    }
}

impl Client {
    /// Lets the keeper forget the latest hook of a service, now or when it has exited.
    pub(in crate::os) fn release_latest_hook(&self, table: &mut Table, path: &str) {
        let Some(slot) = table.hooks.remove(path) else { return };
        let generation = table.slots[slot as usize].generation;
        self.mark_exit_delivered(table, slot, generation);
        if table.slots[slot as usize].stage == SlotState::Idle {
            self.release_slot(table, slot);
        }
    }

    /// See [`crate::os::Os::release_hook`].
    pub(in crate::os) fn release_hook(&self, path: &str, generation: u64) {
        let mut table = self.lock();
        if table
            .hooks
            .get(path)
            .is_some_and(|&slot| table.slots[slot as usize].generation <= generation)
        {
            self.release_latest_hook(&mut table, path);
        }
    }

    /// See [`crate::os::Os::adopt_hook`].
    pub(in crate::os) fn adopt_hook(
        &self,
        hook: &Found,
        kill: KillMode,
        sink: Sink,
    ) -> Option<ExitStatus> {
        let mut table = self.lock();
        self.track_found_generation(&mut table, &hook.path, hook.generation);
        if let Some(child) =
            table.children.get_mut(&hook.path).filter(|child| child.kill != KillMode::Process)
        {
            child.kill = kill;
        }
        let Some(slot) = table.find(&hook.path, hook.role) else {
            return Some(ExitStatus::Unknown);
        };
        table.set_sink(slot, Some(sink));
        table.slots[slot as usize].exit
    }

    /// See [`crate::os::Os::discard_hook`].
    pub(in crate::os) fn discard_hook(&self, path: &str) {
        let Some(hook) = self.found_hooks.get(path) else { return };
        let generation = hook.generation;
        let mut table = self.lock();
        let slot = table.hooks.get(path).copied();
        let Some(slot) = slot.filter(|&slot| table.find(path, hook.role) == Some(slot)) else {
            return;
        };
        table.set_sink(slot, None);
        let signal = libc::SIGKILL as u8;
        self.send_request(
            &mut table,
            &Order::Signal { slot, generation, signal, group: true },
            Vec::new(),
        );
        self.release_latest_hook(&mut table, path);
        if let Some(child) = table.children.get_mut(path) {
            child.stop_command = StopCommand::NotRunning;
        }
        drop(table);
        if self.found_process(path).is_none() {
            // No exit of a main process will clear what the hook has left behind.
            self.kill(path, generation);
        }
    }

    /// Notes that the process in `slot` has been requested. A hook or main process shows that the
    /// previous hook is over.
    pub(in crate::os) fn supersede_hook(&self, table: &mut Table, path: &Arc<str>, slot: u32) {
        let role = table.slots[slot as usize].role;
        let is_hook = Hook::of(role).is_some();
        if is_hook || role == Role::Main {
            self.release_latest_hook(table, path);
        }
        if is_hook {
            table.hooks.insert(path.clone(), slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_names_its_hook_and_later_hooks_have_higher_numbers() {
        use Hook::{AfterReady, AfterStop, BeforeStart};
        let hooks = [
            BeforeStart(0),
            BeforeStart(511),
            AfterReady(0),
            Hook::StopCommand,
            AfterStop(0),
            AfterStop(511),
        ];
        let numbers = hooks.map(|hook| hook.number("t/a", u32::MAX).expect("it fits"));
        assert!(numbers.is_sorted());
        assert_eq!(numbers.map(|number| Hook::of(Role::Helper(number))), hooks.map(Some));
        assert_eq!(Hook::of(Role::Helper(Hook::FIRST_NUMBER - 1)), None);
        assert_eq!(AfterStop(512).number("t/a", 1), None);
        assert_eq!(AfterStop(0).number(&"a".repeat(250), 1), None);
    }
}
