//! Turns the messages of etcd, the keeper, the dispatcher and clients into the engine's input
//! events.

use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::{Config, Event, Fencing, Key, Name, Request};
use woodward_host::os::clock;
use woodward_host::os::failover::lease::{LeaseEvent, Refusal};
use woodward_host::record::events::kinds::EventKind;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;
use woodward_runtime::hosts::groups::{GroupEvent, GroupUpdate, failed_hooks};

use super::Task;
use super::parts::Requester;
use crate::cluster::handle::RequestMessage;
use crate::cluster::runner::RunnerMessage;
use crate::cluster::shutdown::stop_times;
use crate::cluster::store::Snapshot;

impl Task {
    /// Handles the result of a job or a runner.
    pub(super) fn handle_outcome(&mut self, event: Event) {
        if let Event::Down { group, .. } = &event
            && self.read_cleanup(group).is_some()
        {
            let plans = self.dispatcher.plan_headers();
            let plan = plans.iter().find(|plan| *plan.tree.id == **group);
            let failover = plan.and_then(|plan| plan.failover.as_ref());
            let consequence = match failover.map_or(Fencing::None, |it| it.group.fencing) {
                Fencing::None => None,
                Fencing::Manual => Some("the takeover will wait for `woodward cluster confirm`"),
                Fencing::BestEffort | Fencing::Required => {
                    Some("the node that takes over will power off this host")
                }
            };
            if self.requests.is_leaving()
                && let Some(consequence) = consequence
            {
                let text = format!("warning: its cleanup has failed, so {consequence}");
                self.record.note(group, 0, EventKind::HookFailed, text);
            }
        }

        self.handle_event(event);
    }

    /// Passes on to the engine what a group has left on this host, and returns the hook that has
    /// failed.
    pub(super) fn read_cleanup(&mut self, group: &Name) -> Option<String> {
        let current = std::cell::LazyCell::new(|| self.dispatcher.plan_of(group));
        let is_obsolete = |path: &str, hook: usize| {
            let Some(plan) = &*current else { return false };
            let planned = ChildPath::new(path).planned();
            let exists = plan
                .workers
                .iter()
                .any(|worker| worker.path == planned && hook < worker.after_stop.len());
            !exists
        };
        let failure =
            failed_hooks::failure(&self.runners.context.run, group, is_obsolete).map(|why| {
                let plans = self.dispatcher.plan_headers();
                let plan = plans.iter().find(|plan| *plan.tree.id == **group);
                woodward_model::util::secrets::hide(
                    plan.map_or(&[][..], |plan| &plan.secrets[..]),
                    &why,
                )
            });

        let is_pending = self.runners.context.unfinished.locked().contains(group);
        self.cluster.set_cleanup(group, is_pending, failure.clone());
        failure
    }

    pub(super) fn read_cleanups(&mut self) {
        for group in &self.view.load_full().groups {
            self.read_cleanup(&group.name);
        }
    }

    pub(super) fn handle_snapshot(&mut self, Snapshot { revision, entries }: Snapshot) {
        self.reads.is_in_progress = false;
        self.handle_watch(Event::Read { revision, entries });
    }

    pub(super) fn handle_watch(&mut self, event: Event) {
        let read_at = if let Event::Read { revision, .. } = event { Some(revision) } else { None };
        let changes_state = match &event {
            Event::Changed { changes, .. } => {
                changes.iter().any(|(key, _)| matches!(key, Key::State(_)))
            }
            _ => true,
        };
        let is_heartbeat = match &event {
            Event::Changed { changes, .. } => {
                changes.iter().all(|(key, _)| matches!(key, Key::Beat(_)))
            }
            _ => false,
        };
        let changes_owner = match &event {
            Event::Changed { changes, .. } => {
                changes.iter().any(|(key, _)| matches!(key, Key::Owner(_)))
            }
            _ => true,
        };
        self.handle_event(event);
        if changes_owner {
            self.checks.disks_outdated.notify_one();
        }
        if changes_state {
            self.note_troubled_groups();
        }
        if !is_heartbeat {
            self.checks.inspector.check_again();
        }

        // The engine may have asked for another read at once, and the watch then starts from that
        // one.
        if let Some(revision) = read_at
            && !self.reads.is_in_progress
        {
            self.reads.watch.continue_from(revision, &mut self.cluster);
        }
    }

    pub(super) fn handle_lease_event(&mut self, event: LeaseEvent) {
        match event {
            LeaseEvent::Began { means, .. } if !means.real_time => {
                self.cluster.may_last(means.lengthens);
                let text = "the keeper has no real-time priority: on a busy host it may kill a group too late when the lease expires";
                self.record_note(EventKind::KillsLate, text.to_owned());
            }
            LeaseEvent::Began { means, .. } => self.cluster.may_last(means.lengthens),
            LeaseEvent::NoWatchdog(why) => self.record_note(EventKind::KillsLate, why),
            LeaseEvent::Armed { number, refused, .. } => {
                if let Some(refused) = refused {
                    self.repair_network(refused);
                }
                self.handle_event(Event::Armed { number });
            }
            LeaseEvent::Fired { term, ahead, .. } => {
                self.handle_lease_end();
                if !ahead.is_zero() {
                    let ahead = u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX);
                    self.handle_event(Event::ClockSet { ahead });
                }
                self.handle_event(Event::Fired { term });
            }
            LeaseEvent::Unguarded => self.handle_event(Event::Unguarded),
        }
    }

    /// Restores the addresses and the gate after the kernel has refused a renewal, which means that
    /// another program has removed them.
    fn repair_network(&self, refused: Refusal) {
        let Refusal { messages, errno } = refused;
        let why = std::io::Error::from_raw_os_error(errno);
        self.record_network_events(self.network.restore());
        let text = match self.network.restore_gate() {
            Ok(false) => return,
            Ok(true) => {
                format!(
                    "{messages} parts of the nftables gate were missing ({why}) and have been restored"
                )
            }
            Err(error) => {
                format!(
                    "{messages} parts of the nftables gate were missing ({why}) and cannot be restored: {error}"
                )
            }
        };
        self.record_note(EventKind::NetworkMended, text);
    }

    /// Tells the network and all runners that the lease has ended.
    fn handle_lease_end(&mut self) {
        self.network.expire();
        self.read_cleanups();
        self.runners.notify_lease_ended();
    }

    pub(super) fn handle_group_update(&mut self, update: GroupUpdate) {
        match update.what {
            GroupEvent::Wanted { by } => {
                tracing::info!(target: "woodward::cluster::task::inputs", group = %update.group, by = %by.by, "wanted up");
                self.submit_request(Request::Start { group: update.group }, Requester::Internal);
            }
            GroupEvent::Replanned => {
                self.checks.note_new_plans();
                let config = self.current_config();
                self.add_runners(&config);
                self.cluster.configure(clock::boottime(), config);
                self.failsafe.configure(&mut self.cluster, &self.dispatcher.plans());
                self.cluster.set_stop_times(stop_times(&self.dispatcher.plans()));
                self.check_links();
                self.reads.watch.review(&self.cluster);
                self.handle_event(Event::Tick);
                self.checks.disks_outdated.notify_one();
                self.update_network();
            }
            _ => {
                let group = update.group.clone();
                if update.what == GroupEvent::Stuck {
                    self.cluster.note_unkillable_process(&group, clock::boottime());
                }
                self.runners.send(&group, RunnerMessage::Tree(update));
            }
        }
    }

    /// Launches a runner for each group that an apply has added.
    fn add_runners(&mut self, config: &Config) {
        for group in &config.groups {
            if !self.runners.has(&group.name) {
                self.runners.launch(&group.name, None, &mut self.jobs);
            }
        }
    }

    pub(super) fn handle_request(&mut self, RequestMessage { request, answer }: RequestMessage) {
        panic_if_requested();
        let requester = match request {
            Request::Leave => {
                self.reporter.leave();
                self.warn_of_stopped_groups();
                Requester::Leave(answer)
            }
            _ => Requester::Client(answer),
        };
        self.submit_request(request, requester);
    }

    /// Records which groups stop because this node is leaving. A signal has no client that could be
    /// warned.
    fn warn_of_stopped_groups(&self) {
        for (group, _) in
            self.cluster.failsafe_status().iter().filter(|(_, it)| *it == Status::Active)
        {
            let text = format!(
                "this shutdown stops {group}, which runs in failsafe mode; it stays down until one of its nodes reaches etcd"
            );
            print_stderr(format_args!("warning: {text}"));
            self.record_note(EventKind::FailsafeActive, text);
        }
    }

    fn submit_request(&mut self, request: Request, requester: Requester) {
        if let Request::Start { group } = &request
            && let Some(epoch) = self.cluster.unstored_stops().get(group)
            && self.cluster.is_retained(group)
        {
            self.runners.context.restarts.locked().insert((group.clone(), *epoch));
        }

        let id = self.requests.add(requester);
        self.handle_event(Event::Request { id, request });
    }
}

/// Panics if an end-to-end test asks for it. This does nothing in a release build.
fn panic_if_requested() {
    #[cfg(debug_assertions)]
    if std::env::var("WOODWARD_DEBUG_PANIC").is_ok_and(|at| at == "cluster") {
        panic!("a fault on purpose");
    }
}
