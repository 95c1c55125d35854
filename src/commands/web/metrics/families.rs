//! The one description of every metric. The output and `docs/reference/metrics.md` show these rows.

/// A family of metrics.
#[derive(Debug)]
pub(crate) struct Family {
    /// The name without the suffix of its type.
    pub name: &'static str,
    pub kind: MetricType,
    /// The labels of each sample, in order.
    pub labels: &'static [&'static str],
    /// The help text.
    pub about: &'static str,
}

/// The types of metric families that woodward uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetricType {
    Gauge,
    Counter,
    Info,
}

impl MetricType {
    /// Returns the name of the type in OpenMetrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            MetricType::Gauge => "gauge",
            MetricType::Counter => "counter",
            MetricType::Info => "info",
        }
    }

    /// Returns the suffix of the sample names for this type.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            MetricType::Gauge => "",
            MetricType::Counter => "_total",
            MetricType::Info => "_info",
        }
    }
}

macro_rules! families {
    ($($constant:ident = $name:literal, $kind:ident, $labels:expr, $about:literal;)*) => {
        $(pub(super) const $constant: Family =
            Family { name: $name, kind: MetricType::$kind, labels: &$labels, about: $about };)*

        /// All families.
        pub(crate) const ALL: &[Family] = &[$($constant,)*];
    };
}

families! {
    UP = "woodward_up", Gauge, [],
        "1 if at least one daemon responds, or the host has native units.";
    SILENT = "woodward_silent", Gauge, [],
        "Number of daemons that do not respond. Their trees are not reported.";
    DAEMON = "woodward_daemon", Info, ["tree", "version"],
        "Information about the daemon that runs a tree.";
    DAEMON_START_TIME_SECONDS = "woodward_daemon_start_time_seconds", Gauge, ["tree"],
        "Start time of the daemon that runs a tree.";
    FOLLOWERS_DROPPED = "woodward_followers_dropped", Counter, ["tree"],
        "Events and log lines dropped because a client read too slowly.";
    PROBLEM = "woodward_problem", Gauge, ["tree", "path", "kind", "severity", "silenced"],
        "1 for each open problem. Its severity is warning or critical, and silenced is true or \
         false. A problem of the host has no path, and the first tree of its daemon.";
    PROBLEM_DETAILS = "woodward_problem_details", Gauge, ["tree", "path", "kind", "root", "summary", "next_step"],
        "1, with the root cause and next step of a problem.";
    PROBLEM_START_TIME_SECONDS = "woodward_problem_start_time_seconds", Gauge, ["tree", "path", "kind"],
        "When an open problem began.";
    SILENCE_END_TIME_SECONDS = "woodward_silence_end_time_seconds", Gauge, ["tree", "path"],
        "When the silence of a path expires.";
    JOB_LAST_SUCCESS_TIME_SECONDS = "woodward_job_last_success_time_seconds", Gauge, ["tree", "path"],
        "When a run of a scheduled job last succeeded on this host, or 0 if none is known. A \
         stopped job has no series. Under native units, a reboot resets it.";
    ALERT_CHANNEL_UP = "woodward_alert_channel_up", Gauge, ["tree", "channel"],
        "0 if the last delivery through an alert channel has failed.";
    REVISION = "woodward_revision", Gauge, ["tree"],
        "Number of the revision that is in effect.";
    REVISION_STATE = "woodward_revision_state", Gauge, ["tree", "state", "digest"],
        "1 for the state (switching, live or failed) and digest of the revision in effect. \
         Compare hosts by the digest.";
    CONDITION = "woodward_condition", Gauge, ["tree", "path", "condition"],
        "1 for the condition (health summary) that a service or supervisor is currently in.";
    SERVICES = "woodward_services", Gauge, ["tree", "path"],
        "Services below a supervisor that are supposed to run.";
    SERVICES_UP = "woodward_services_up", Gauge, ["tree", "path"],
        "Services below a supervisor that are up or have completed.";
    CHILD_UP = "woodward_child_up", Gauge, ["tree", "path"],
        "1 if a service is up or has completed.";
    SUPERVISOR_UP = "woodward_supervisor_up", Gauge, ["tree", "path"],
        "1 if a supervisor is up.";
    HELD = "woodward_held", Gauge, ["tree", "path"],
        "1 if automatic restarts are suspended by woodward hold.";
    RESTART_INTENSITY = "woodward_restart_intensity", Gauge, ["tree", "path"],
        "Restart limit: the most restarts allowed within the limit's time window.";
    RESTARTS_IN_PERIOD = "woodward_restarts_in_period", Gauge, ["tree", "path"],
        "Restarts that currently count toward the restart limit.";
    STATE = "woodward_state", Gauge, ["tree", "path", "state"],
        "1 for the state that a service or supervisor is in.";
    CHILD_HEALTH_CHECKS = "woodward_child_health_checks", Counter, ["tree", "path", "result"],
        "Health checks of a running service, by result. The result is good or missed, and a \
         check that a dependency excuses is missed too.";
    CHILD_DROPPED_LINES = "woodward_child_dropped_lines", Counter, ["tree", "path"],
        "Lines of output that were dropped.";
    RESTARTS = "woodward_restarts", Counter, ["tree", "path", "reason"],
        "Restarts since the daemon started, by reason. The reason is exit, signal, \
         out_of_memory, unhealthy, start_failed, sibling (also with a supervisor), apply or \
         manual.";
    CHILD_READINESS_SECONDS = "woodward_child_readiness_seconds", Gauge, ["tree", "path"],
        "Time from the last start of a service until it was ready.";
    CHILD_CPU_SECONDS = "woodward_child_cpu_seconds", Counter, ["tree", "path"],
        "CPU time used by a running service.";
    CHILD_CPU_LIMIT = "woodward_child_cpu_limit", Gauge, ["tree", "path"],
        "CPU limit of a service that has one, in CPUs.";
    CHILD_MEMORY_BYTES = "woodward_child_memory_bytes", Gauge, ["tree", "path"],
        "Memory used by a running service. It is memory.current of its cgroup, which includes \
         the page cache, or without that controller the sum of the proportional set sizes (PSS) \
         of its processes.";
    CHILD_MEMORY_LIMIT_BYTES = "woodward_child_memory_limit_bytes", Gauge, ["tree", "path"],
        "Memory limit of a service that has one.";
    CHILD_TASKS = "woodward_child_tasks", Gauge, ["tree", "path"],
        "Number of processes and threads.";
    CHILD_TASKS_LIMIT = "woodward_child_tasks_limit", Gauge, ["tree", "path"],
        "Limit on the number of processes and threads of a service that has one.";
    CHILD_PRESSURE_SECONDS = "woodward_child_pressure_seconds", Counter, ["tree", "path", "resource"],
        "Time during which at least one task was stalled (PSI), by resource. The resource is \
         cpu, io or memory.";
    CLUSTER_TERM = "woodward_cluster_term", Gauge, ["cluster", "node"],
        "Sequence number of a node's current lease.";
    CLUSTER_TERM_LEFT_SECONDS = "woodward_cluster_term_left_seconds", Gauge, ["cluster", "node"],
        "Time left on the lease of this node. At 0 it may not run failover groups.";
    CLUSTER_NODE_UP = "woodward_cluster_node_up", Gauge, ["cluster", "node"],
        "1 if heartbeats from a node are arriving.";
    CLUSTER_GROUP_UP = "woodward_cluster_group_up", Gauge, ["cluster", "group"],
        "1 if a failover group is up on some node.";
    CLUSTER_GROUP_CONDITION = "woodward_cluster_group_condition", Gauge, ["cluster", "group", "condition"],
        "1 for the condition (health summary) that a failover group is currently in. It includes \
         the services inside the group.";
    CLUSTER_GROUP_SURVIVES = "woodward_cluster_group_survives", Gauge, ["cluster", "group"],
        "1 if a running failover group is known to survive the loss of its host. Only the nodes \
         that have its tree report it.";
    CLUSTER_GROUP_EPOCH = "woodward_cluster_group_epoch", Gauge, ["cluster", "group", "node"],
        "Fencing token of a failover group, on the node that runs it.";
    CLUSTER_STORE_UP = "woodward_cluster_store_up", Gauge, ["cluster", "member"],
        "1 if an etcd member is usable.";
    CLUSTER_MAINTENANCE = "woodward_cluster_maintenance", Gauge, ["cluster"],
        "1 if the cluster is in maintenance mode.";
}
