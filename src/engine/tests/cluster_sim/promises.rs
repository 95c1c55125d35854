//! The simulated network for failsafe messages, and the nodes that know nothing about them.

use super::{MS, SimEvent, World};
use crate::failsafe::Mutation;
use crate::plan::FaultKind;
use std::time::Duration;
use woodward_engine::cluster::failsafe::{Config, Message};
use woodward_engine::cluster::{Effect, Event, Group, Name, Value, Write};

impl World {
    /// Returns all groups as the tree files of a node describe them.
    pub(super) fn groups_on(&self, n: usize) -> impl Iterator<Item = Group> {
        self.plan.groups.iter().cloned().enumerate().map(move |(g, mut group)| {
            for (other, name) in self.plan.nodes.iter().enumerate() {
                if self.failsafe_faults.contains(&FaultKind::Unlisted(n, g, other)) {
                    group.nodes.retain(|node| node != name);
                }
            }
            group
        })
    }

    /// Gives a daemon its failsafe configuration. The address of a node is its name.
    pub(super) fn configure_failsafe(&mut self, n: usize) {
        let setup = &self.plan.failsafe;
        if setup.groups.is_empty() || setup.earlier_release == Some(n) {
            return;
        }
        let mut config = Config::default();
        config.address = Some(self.name(n));
        let groups = setup
            .groups
            .iter()
            .filter(|g| !self.failsafe_faults.contains(&FaultKind::FailsafeOff(n, **g)));
        config.groups = groups.map(|g| self.plan.groups[*g].name.clone()).collect();
        config.started = Some(self.hosts[n].started)
            .filter(|_| setup.mutation != Some(Mutation::NoWaitAfterStart));
        if let Some(cluster) = &mut self.hosts[n].daemon {
            cluster.configure_failsafe(config);
        }
    }

    pub(super) fn toggle_failsafe_fault(&mut self, what: FaultKind, begins: bool) {
        if begins {
            self.failsafe_faults.push(what.clone());
        } else if let Some(at) = self.failsafe_faults.iter().position(|active| *active == what) {
            self.failsafe_faults.remove(at);
        }
        if let FaultKind::Unlisted(n, ..) | FaultKind::FailsafeOff(n, _) = what {
            let config = self.config(n);
            let now = self.clock(n);
            let life = self.hosts[n].daemon_incarnation;
            if let Some(cluster) = &mut self.hosts[n].daemon {
                cluster.configure(now, config);
            }
            self.configure_failsafe(n);
            self.schedule_within(MS, SimEvent::DaemonTimer(n, life));
        }
    }

    pub(super) fn send_datagram(&mut self, n: usize, address: &Name, mut message: Message) {
        let to = self.plan.nodes.iter().position(|node| node == address).expect("known");
        let mutation = self.plan.failsafe.mutation;
        if mutation == Some(Mutation::PromiseNotKept) {
            message.wait = Duration::ZERO;
        }
        if mutation == Some(Mutation::AnyPromiseCounts) && !message.is_promise {
            self.questions.retain(|question| question.sent == message.sent);
            self.questions.push(message.clone());
        }
        if self.failsafe_faults.contains(&FaultKind::Cut(n, to)) || self.lost(n) {
            return;
        }
        let lag = self.failsafe_faults.iter().map(|fault| match fault {
            FaultKind::Lag(of, lag) if *of == to => lag * MS,
            _ => 0,
        });
        let at = self.now + lag.sum::<u64>() + self.delay(n);
        if self.random.chance(self.plan.failsafe.replays) {
            self.schedule_within(20_000 * MS, SimEvent::Datagram(to, message.clone()));
        }
        self.schedule_at(at, SimEvent::Datagram(to, message));
    }

    pub(super) fn receive_datagram(&mut self, n: usize, mut message: Message) {
        let mut messages = Vec::new();
        match self.plan.failsafe.mutation.filter(|_| message.is_promise) {
            Some(Mutation::FromTheAnswer) => message.sent = self.clock(n),
            Some(Mutation::AnyPromiseCounts) => {
                messages.clone_from(&self.questions);
                for question in messages.iter_mut() {
                    question.is_promise = true;
                }
            }
            _ => {}
        }
        messages.push(message);
        if let Some(cluster) = &mut self.hosts[n].daemon {
            for message in messages {
                cluster.receive_failsafe(message);
            }
            self.deliver(n, Event::Tick);
        }
    }

    /// Renames the failsafe entries that a node reads, if it must not understand them.
    pub(super) fn hide_lists(&self, n: usize, event: &mut Event) {
        let hide = |value: &mut Value| self.rename_entries(n, value, "failsafe/", "unknown/");
        match event {
            Event::Read { entries, .. } => entries.iter_mut().for_each(|(_, _, value)| hide(value)),
            Event::Changed { changes, .. } => {
                changes.iter_mut().filter_map(|(_, value)| value.as_mut()).for_each(hide)
            }
            _ => {}
        }
    }

    /// Undoes [`World::hide_lists`] in what a node writes, because an earlier release preserves the
    /// entries.
    pub(super) fn reveal_lists(&self, n: usize, effect: &mut Effect) {
        let Effect::Commit { transaction, .. } = effect else { return };
        for write in &mut transaction.writes {
            if let Write::Put(_, value) = write {
                self.rename_entries(n, value, "unknown/", "failsafe/");
            }
        }
    }

    fn rename_entries(&self, n: usize, value: &mut Value, from: &str, to: &str) {
        if let (Value::Epoch(member), true) = (value, self.plan.failsafe.earlier_release == Some(n))
        {
            member.versions.iter_mut().for_each(|(name, _)| *name = name.replace(from, to).into());
        }
    }
}
