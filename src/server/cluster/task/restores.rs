//! Makes sure that no order of an operator vanishes in silence, in a restore or an outage of etcd.

use std::collections::BTreeMap;

use woodward_engine::cluster::register::{Owner, Why};
use woodward_engine::cluster::{Epoch, Event, Key, Name, Register};
use woodward_host::record::events::kinds::EventKind;

use super::Task;
use crate::cluster::memory::Aftermath;
use crate::cluster::problems::texts;

impl Task {
    /// Returns whether an input event may change what this node remembers of etcd.
    pub(super) fn is_memorable(&self, event: &Event) -> bool {
        match event {
            Event::Read { .. } => true,
            Event::Changed { changes, .. } => {
                changes.iter().any(|(key, _)| !matches!(key, Key::Beat(node) if *node != self.node))
            }
            _ => false,
        }
    }

    /// Updates the memory, and reports the outcome of a restore.
    pub(super) fn memorize(&mut self, register: &Register) {
        let Some(Aftermath { kept, lost }) = self.files.memory.update(register) else { return };

        if !kept.is_empty() {
            self.record_note(
                EventKind::OrderKept,
                format!("still in effect after the restore of etcd: {}", kept.join("; ")),
            );
        }
        if !lost.is_empty() {
            let alert = texts::lost_orders(&self.node, &lost);
            self.record_note(EventKind::OrderLost, alert.cause.clone());
            self.reporter.announce(alert);
        }
    }

    /// Reports the stops among `before` that etcd never got, and that a takeover has now
    /// overridden.
    pub(super) fn report_overridden_stops(
        &self,
        before: &BTreeMap<Name, Epoch>,
        register: &Register,
    ) {
        for (group, stopped) in
            before.iter().filter(|(it, _)| !self.cluster.unstored_stops().contains_key(*it))
        {
            if let Some((epoch, Owner { node: Some(node), why: Why::Dead { .. }, .. })) =
                register.owner(group)
                && epoch > *stopped
            {
                let alert = texts::overridden_stop(group, node);
                self.record.note(group, 0, EventKind::OrderLost, alert.cause.clone());
                self.record.flush_events();
                self.reporter.announce(alert);
            }
        }
    }
}
