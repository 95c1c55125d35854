//! Keeps a restart that has to wait from holding up unrelated units.
//!
//! systemd queues a start behind the start *job* of every unit in its `After=`, and that includes
//! all earlier siblings. So a restart that waits cancels its own job. Its unit stays *activating*,
//! and the units that do depend on it [wait](super::waiting) in their own admission.
//!
//! systemd calls a skipped start a success. Cancelling its job makes `systemctl start` fail,
//! without failing the unit.

use woodward_runtime::systemd::properties::ActiveState;

use super::Supervisor;

/// The job of the start that is being admitted.
pub(super) struct StartJob<'a> {
    supervisor: &'a Supervisor,
    unit: &'a str,
    /// Whether systemd has queued the start by itself. Otherwise a `systemctl` command may wait
    /// for the job.
    pub is_automatic: bool,
    pub is_cancelled: bool,
}

impl<'a> StartJob<'a> {
    pub(super) fn new(
        supervisor: &'a Supervisor,
        unit: &'a str,
        is_automatic: bool,
    ) -> StartJob<'a> {
        StartJob { supervisor, unit, is_automatic, is_cancelled: false }
    }

    /// Cancels the job of an automatic start, and those of a supervisor's descendants.
    pub(super) fn cancel(&mut self) {
        if !self.is_automatic || self.is_cancelled {
            return;
        }
        self.is_cancelled = true;
        let supervisor = self.supervisor;

        // A job would fail if that of its supervisor were cancelled first.
        let mut units =
            if self.is_of_anchor() { supervisor.descendants(self.unit) } else { Vec::new() };
        units.reverse();
        units.push(self.unit.to_owned());

        let jobs = supervisor.jobs();
        let id_of =
            |unit: &String| jobs.iter().find(|job| job.unit == *unit && job.kind == "start");
        let ids: Vec<&str> = units.iter().filter_map(id_of).map(|job| &*job.id).collect();
        supervisor.systemctl(&["cancel"], &ids);

        // A restart that has arrived in the meantime keeps the job's number, and must not get lost.
        let own = supervisor.show(&[self.unit], &["ActiveState", "Job"]);
        if own.active_state() == ActiveState::Deactivating && !own.has_job() {
            self.enqueue();
        }
    }

    /// Makes a `systemctl` command that waits for this start fail.
    pub(super) fn fail(supervisor: &Supervisor, unit: &str) {
        StartJob::new(supervisor, unit, true).cancel();
    }

    /// Queues the starts of a supervisor's children again, when the wait is over.
    pub(super) fn resume(&self) {
        if self.is_cancelled && self.is_of_anchor() {
            self.enqueue();
        }
    }

    /// Queues a start of the unit, unless that would replace a stop.
    fn enqueue(&self) {
        self.supervisor.systemctl(&["start", "--no-block", "--job-mode=fail"], &[self.unit]);
    }

    pub(super) fn is_of_anchor(&self) -> bool {
        self.supervisor.of_anchor(self.unit).state_dir.exists()
    }
}

/// A line of `systemctl list-jobs`.
pub(super) struct Job {
    id: String,
    pub unit: String,
    pub kind: String,
}

impl Supervisor {
    pub(super) fn jobs(&self) -> Vec<Job> {
        let text = self.run(self.command().args(["list-jobs", "--full", "--no-legend"]));
        let parse = |line: &str| {
            let mut columns = line.split_whitespace().map(str::to_owned);
            Some(Job { id: columns.next()?, unit: columns.next()?, kind: columns.next()? })
        };

        text.lines().filter_map(parse).collect()
    }

    /// Returns the type of a unit's job, such as `start`.
    pub(super) fn job_kind(&self, unit: &str) -> Option<String> {
        self.jobs().into_iter().find(|job| job.unit == unit).map(|job| job.kind)
    }

    /// Makes a pending start of the tree's target fail, because a part of the tree stays down.
    pub(super) fn fail_start_of_target(&self) {
        let mut jobs = self.jobs();
        jobs.retain(|job| job.kind == "start" && job.unit.ends_with(".target"));
        if jobs.is_empty() {
            return;
        }

        let target = self.target_of_tree();
        if let Some(job) = jobs.iter().find(|job| job.unit == target) {
            self.systemctl(&["cancel"], &[&job.id]);
        }
    }

    /// Starts the tree's target again when the last child of this supervisor has stopped waiting.
    pub(super) fn resume_start_of_target(&self) {
        if !self.has_waiting_children() && !self.is_being_stopped(&self.unit) {
            // With its requirements, the target would also start the children that an operator has
            // stopped.
            self.systemctl(
                &["start", "--no-block", "--job-mode=ignore-requirements"],
                &[self.target_of_tree()],
            );
        }
    }

    fn target_of_tree(&self) -> String {
        let root = std::iter::successors(self.parent(), Supervisor::parent).last();

        format!("{}.target", root.as_ref().unwrap_or(self).unit.trim_end_matches(".service"))
    }

    /// Returns the services and targets below an anchor, each supervisor before its children.
    pub(super) fn descendants(&self, anchor: &str) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        let mut level = vec![anchor.to_owned()];

        while !level.is_empty() {
            let names: Vec<&str> = level.iter().map(String::as_str).collect();
            let shown = self.show(&names, &["RequisiteOf", "Wants"]);
            let targets = shown
                .all("Wants")
                .flat_map(str::split_whitespace)
                .filter(|it| it.ends_with(".target"));
            found.extend(targets.map(str::to_owned));

            level = shown
                .all("RequisiteOf")
                .flat_map(str::split_whitespace)
                .map(str::to_owned)
                .collect();
            level.retain(|name| !found.contains(name));
            found.extend(level.iter().cloned());
        }

        // A drop-in can name any unit in `Requisite=` or `Wants=`.
        let parts = self.property_of(anchor, "ConsistsOf");
        found.retain(|name| parts.split_whitespace().any(|part| part == name));
        found
    }
}
