//! The keys of `[failover]`.

use super::{Key, Kind, PathUse, key};

/// Keys of `[failover]`.
pub const FAILOVER: &[Key] = &[
    key(
        "engine",
        Kind::Choice(&["etcd", "pacemaker"]),
        "etcd",
        "The cluster backend. Its address is configured in the daemon's settings.",
    ),
    key("nodes", Kind::Strings, "", "The nodes that may run the tree, in order of preference."),
    key(
        "timing",
        Kind::ChoiceOrTable(&["fast", "normal", "calm"], &[TIMING]),
        "normal",
        "The timing profile: how soon a node without heartbeats counts as dead.",
    ),
    key(
        "address",
        Kind::Strings,
        "",
        "Virtual IP addresses that move with the tree, such as \"10.0.0.50/24 dev eth0\".",
    ),
    key(
        "failback",
        Kind::ChoiceOrTable(FAILBACK_MODES, &[FAILBACK]),
        "earned",
        "When the tree moves back to a preferred node.",
    ),
    key(
        "fencing",
        Kind::TableOrTables(&[FENCING]),
        "",
        "Fence agents that power off a dead node before another takes over.",
    ),
    key("with", Kind::Strings, "", "Failover groups that must run on the same node as this tree."),
    key(
        "apart",
        Kind::Strings,
        "",
        "Failover groups that must not run on the same node as this tree.",
    ),
    key(
        "failure_timeout",
        Kind::Duration,
        "10m",
        "How long to wait before retrying a node on which the tree gave up.",
    ),
    key(
        "start_within",
        Kind::Duration,
        "",
        "If the tree is not ready this long after it was assigned to a node, it counts as failed on that node, as if it had exceeded its restart limit.",
    ),
    key(
        "priority",
        Kind::Integer(-1000, 1000),
        "0",
        "When a node starts several groups, those with a higher priority start first.",
    ),
    key(
        "isolate",
        Kind::Choice(&["pid"]),
        "",
        "Run the services in PID namespaces, so that no process can escape by forking.",
    ),
    key(
        "gate",
        Kind::Boolean,
        "true",
        "Drop the tree's outgoing packets when the node's lease expires.",
    ),
    key(
        "failsafe",
        Kind::Boolean,
        "false",
        "Keep the tree running without etcd while all its other nodes promise not to take over.",
    ),
    key(
        "policy",
        Kind::Choice(&["best_effort", "strict"]),
        "best_effort",
        "With strict, the tree is refused unless it has full split-brain protection, so that no single failure can make it run on two nodes.",
    ),
];

/// The values of `failback`.
const FAILBACK_MODES: &[&str] = &["earned", "manual", "never"];

/// Keys of `timing` as a table.
const TIMING: &[Key] = &[
    key("beat", Kind::Duration, "500ms", "The interval between a node's heartbeats."),
    key(
        "hold",
        Kind::Duration,
        "2500ms",
        "Lease time: how long a node may run its groups after a confirmed heartbeat.",
    ),
    key("wait", Kind::Duration, "3s", "A node counts as dead after this long without a heartbeat."),
];

/// Keys of `failback` as a table.
const FAILBACK: &[Key] = &[
    key(
        "mode",
        Kind::Choice(FAILBACK_MODES),
        "earned",
        "When to fail back: automatically once the other failback conditions are met (earned), on an operator's command (manual), or never.",
    ),
    key(
        "steady",
        Kind::Duration,
        "5m",
        "How long the preferred node must have sent heartbeats without a gap before a failback.",
    ),
    key(
        "quiet",
        Kind::Duration,
        "10m",
        "How long the tree must have run without any restart before a failback.",
    ),
    key("flap", Kind::Duration, "1h", "The minimum time since the previous failback."),
    key(
        "probe",
        Kind::Command,
        "",
        "A command that must succeed on the preferred node before a failback.",
    ),
];

/// Keys of `fencing`.
const FENCING: &[Key] = &[
    key(
        "command",
        Kind::Command,
        "",
        "A fence agent, which reads name=value lines from standard input.",
    ),
    key(
        "options_file",
        Kind::Path,
        "",
        "A file with the agent's name=value lines. {node} stands for the node to fence.",
    )
    .path(PathUse::Guarded),
    key("nodes", Kind::Strings, "", "The nodes that this agent can fence. Default: all."),
    key(
        "policy",
        Kind::Choice(&["required", "best_effort"]),
        "required",
        "Whether another node takes over if fencing fails (best_effort) or not (required).",
    ),
    key("within", Kind::Duration, "30s", "The timeout for the agent."),
    key(
        "level",
        Kind::Integer(1, 9),
        "",
        "The fencing level of this agent. If any agent of a level fails, the next level is tried.",
    ),
    key(
        "action",
        Kind::Choice(&["off", "reboot"]),
        "off",
        "With reboot, the fenced node is powered on again after it has been powered off.",
    ),
];
