//! The keys of `[failover]`.

use super::{Key, Kind, PathUse, key};

/// Keys of `[failover]`.
pub(crate) const FAILOVER: &[Key] = &[
    key(
        "engine",
        Kind::Choice(&["etcd", "pacemaker"]),
        "etcd",
        "The cluster backend. Its address is configured in the daemon's settings.",
    )
    .details(&[
        "An apply cannot change it, so restart woodward instead. With `pacemaker`, a change of \
         any key of the table takes effect after you generate and load the configuration again.",
    ]),
    key(
        "nodes",
        Kind::Strings,
        "",
        "The nodes that may run the tree, in order of preference. If an apply removes the active \
         node from the list, the tree moves.",
    ),
    key(
        "timing",
        Kind::ChoiceOrTable(&["fast", "normal", "calm"], &[TIMING]),
        "normal",
        "The timing profile: how soon a node without heartbeats counts as dead.",
    )
    .details(&[
        "A standby cannot tell a dead node from a slow one, so it has to wait before it takes \
         over. A short wait shortens an outage, and a long wait tolerates a slow network or an \
         overloaded host.",
        "A node may run failover groups only while it has a lease, which it renews with a \
         heartbeat to etcd every `beat`. The lease lasts `hold` from the sending of the last \
         confirmed heartbeat. If it expires, the node kills its groups and releases their \
         addresses. Other nodes take over only after `wait`, which is longer than `hold`.",
        "* `fast` has a `beat` of 0.2 s, a `hold` of 1.2 s and a `wait` of 1.5 s. etcd needs \
         `--heartbeat-interval 50 --election-timeout 500`.",
        "* `normal` has the defaults of the three keys, and works with etcd's defaults of 100 ms \
         and 1000 ms.",
        "* `calm` has a `beat` of 2 s, a `hold` of 20 s and a `wait` of 25 s, and works with any \
         options of etcd.",
        "After a power failure, the outage lasts `wait`, plus any power fencing, plus the start \
         time of the services. `hold` must outlast an etcd leader election, which takes one to \
         two election timeouts. Otherwise every election stops all groups. `woodward check` \
         rejects risky values. If overload costs a node its lease more than once a month, \
         choose a slower profile.",
        "Clocks need not be synchronized, but their rates must agree within 5 %. woodward uses \
         neither etcd's clock nor etcd's own leases. Stepping the clock forward past the end of \
         the lease kills the node's groups, because it looks like a resumed virtual machine. To \
         step it only before woodward starts, add `After=time-sync.target` to \
         `woodward.service`, and enable `chrony-wait` or `systemd-time-wait-sync`.",
        "All groups on a node must have the same timing, so change them together with `woodward \
         apply` and no file. The change takes effect within two heartbeats, and stays pending \
         while etcd is unreachable. It is refused during a cluster pause. It is also refused if \
         it shortens the margin between `hold` and `wait` while woodward uses the node's \
         watchdog device, so drain the node first.",
    ]),
    key(
        "address",
        Kind::Strings,
        "",
        "Virtual IP addresses that move with the tree, such as \"10.0.0.50/24 dev eth0\".",
    )
    .details(&[
        "An address moves only within one network segment. Between networks, use DNS or routing. \
         An apply is refused if the interface is missing or down, or if the address is already \
         in use.",
        "Every node checks once a second that the interfaces have a carrier, but does not notice \
         faults further along the network. After 3 seconds without a link, the group moves, \
         without `before_move`. It stays and is `degraded` if no eligible node has its links, or \
         if maintenance mode or a pause is on. A standby without a link is the last choice for a \
         takeover, and is never the target of a move.",
    ]),
    key(
        "failback",
        Kind::ChoiceOrTable(FAILBACK_MODES, &[FAILBACK]),
        "earned",
        "When the tree moves back to a preferred node.",
    )
    .details(&[
        "A move interrupts the clients, so with `earned` a group returns to a node that comes \
         earlier in `nodes` only when all these conditions are met:",
        "* The node has the same release of the group, and its checks have found no obstacle.",
        "* `steady`, `quiet` and `flap` have passed, and the node's last heartbeat is less than \
         two `beat` intervals old.",
        "* No node has a failed cleanup of the group, and no standby has mounted its disk.",
        "* The `probe` command, if any, succeeds on that node.",
        "If the group does not come up there, it goes back at once. With `manual`, or after \
         `cluster move`, it returns only when you move it. `woodward cluster why` on the group's \
         node shows how long a failback still has to wait.",
    ]),
    key(
        "fencing",
        Kind::TableOrTables(&[FENCING]),
        "",
        "Fence agents that power off a dead node before another takes over. Without one, the \
         takeover of a shared disk waits for an operator.",
    )
    .guide("concepts/fencing.md"),
    key("with", Kind::Strings, "", "Failover groups that must run on the same node as this tree.")
        .details(&[
            "A change of `with` or `apart` applies the next time that woodward chooses a node for \
         the group. Use `woodward cluster move` to move a running group now.",
        ]),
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
        "Run each service in its own PID namespace, so that even forked processes die with the \
         keeper. It needs root, and a change restarts the services.",
    )
    .details(&[
        "A process named `woodward-warden` is then the parent of each service, and `status` and \
         `MAINPID` show its PID. It forwards signals, except SIGSTOP, and passes on the exit \
         status.",
        "The service sees only its own namespace in /proc, and hooks and probes run outside it. \
         No process outlives the main process, even with `stop.kill = \"process\"`, so an \
         application dies with its launcher.",
    ]),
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
        "Keep the tree running without etcd while all its other nodes promise not to take over. \
         A change takes effect when the node has published it in etcd.",
    )
    .guide("guides/etcd.md"),
    key(
        "policy",
        Kind::Choice(&["best_effort", "strict"]),
        "best_effort",
        "With `strict`, the tree is refused unless it has full split-brain protection, so that \
         no single failure can make it run on two nodes.",
    )
    .guide("concepts/fencing.md"),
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
        "How long the tree must have run without any restart or deploy before a failback.",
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
        "The fencing level of this agent. Levels are tried from the lowest. If any agent of a \
         level fails, the next level is tried.",
    ),
    key(
        "action",
        Kind::Choice(&["off", "reboot"]),
        "off",
        "With reboot, the fenced node is powered on again after it has been powered off.",
    ),
];
