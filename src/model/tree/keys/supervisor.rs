//! The keys of a supervisor.

use super::failover::FAILOVER;
use super::tables::BACKOFF;
use super::{Key, Kind, PathUse, Plain, Proof, key};

const STRATEGY: &[&str] = &["one_for_one", "one_for_all", "rest_for_one", "simple_one_for_one"];

/// The keys of every supervisor, including the root.
pub(crate) const SUPERVISOR: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name in paths such as `shop/backend/api`. It is required.",
    )
    .exported()
    .proof(Proof::Unneeded),
    key("description", Kind::Text, "", "A description in free text.").exported().proof(Proof::Unneeded),
    key(
        "strategy",
        Kind::Choice(STRATEGY),
        "one_for_one",
        "Which siblings also restart when a child exits.",
    )
    .guide("concepts/supervision.md")
    .exported()
    .proof(Proof::EqualFor(&["one_for_one", "one_for_all", "rest_for_one"])),
    key(
        "intensity",
        Kind::Integer(0, 1_000_000),
        "5",
        "Restart limit: the supervisor gives up after more than this many restarts within \
         `period`. Once it is set, the crash loops of the services below escalate, unless they \
         have a `limit`.",
    )
    .exported()
    .proved(),
    key(
        "period",
        Kind::Seconds,
        "10m",
        "The time window in which restarts are counted.",
    )
    .exported()
    .proved(),
    key(
        "semantics",
        Kind::Choice(&["services", "otp"]),
        "services",
        "Which defaults apply: those for `services`, or those of Erlang/OTP.",
    )
    .details(&[
        "With `otp`, the limit is 1 restart in 5 s, the stop timeout is 5 s, there is no \
         backoff, a failed first start is not retried, and failures count even if a dependency \
         caused them.",
        "A service that an operator starts is then parked for a failure only until it is ready, \
         because OTP excuses only a failed start. With `limit.min_uptime`, that key's own rule \
         applies instead.",
    ])
    .guide("concepts/supervision.md")
    .exported()
    .proved(),
    key(
        "order",
        Kind::Choice(&["listed", "dependencies"]),
        "listed",
        "Start the children one by one as `listed`, or in parallel as far as their \
         `dependencies` in `after` allow.",
    )
    .details(&[
        "In listed order, these rules apply to first starts and to the starts of an apply. A \
         running sibling is still restarted after a crash.",
        "* Under `rest_for_one` and `one_for_all`, the children listed after a service whose \
         start has failed wait for its retry.",
        "* Under `one_for_one`, a one-shot waits while a service that is listed before it is \
         starting, in backoff or parked. That includes the services below an earlier supervisor. \
         It does not wait for a job, or for a service that is stopped, manual, finished or \
         `temporary`.",
        "* A one-shot that waits or has failed holds back the children listed after it in its \
         own supervisor. Under `one_for_one`, one with `restart = \"temporary\"` is optional and \
         holds back nothing.",
        "* An apply that meets such a one-shot fails at once. The services that it would start \
         stay down until the one-shot succeeds, or a later apply or rollback replaces it. Worker \
         pools keep their processes.",
        "* An apply is refused if it would stop a running service for a one-shot that cannot \
         run, because that one-shot or a service before it is parked or in backoff. Repair or \
         stop that service, or list the one-shot before it.",
        "A child that hangs in its start or stop delays unrelated commands, applies and restarts \
         for about a second. Under `one_for_one`, all siblings are unrelated, although their \
         first starts keep the listed order. Under `rest_for_one` and `one_for_all`, they wait \
         for the child that hangs. An apply never waits longer than that second for a supervisor \
         in which it stops and starts nothing.",
    ])
    .guide("concepts/supervision.md")
    .exported()
    .proved(),
    key(
        "initial_start",
        Kind::Choice(&["retry", "fail"]),
        "retry",
        "What happens when a child's first start fails: `retry` restarts the child as after a \
         crash, and `fail` makes the supervisor fail.",
    )
    .plain(Plain::Differs("no-supervisor"))
    .proved(),
    key(
        "auto_shutdown",
        Kind::Choice(&["never", "any_significant", "all_significant"]),
        "never",
        "Whether the supervisor shuts down when any or all of its `significant` children have \
         exited normally.",
    )
    .plain(Plain::Differs("no-supervisor"))
    .proved(),
    key(
        "retry_after",
        Kind::Duration,
        "",
        "How long to wait before starting this supervisor again once it is parked. Default: \
         never.",
    )
    .plain(Plain::Differs("no-parking"))
    .proved(),
    key(
        "environment",
        Kind::Environment,
        "",
        "Environment variables for every service below this supervisor.",
    ).exported().proved(),
    key(
        "environment_file",
        Kind::Paths,
        "",
        "Files of environment variables for every service below this supervisor. A leading - marks a file as optional.",
    ).plain(Plain::Differs("follows-links")).proved().path(PathUse::Guarded),
    key(
        "defaults",
        Kind::Defaults,
        "",
        "Default keys for every service below this supervisor.",
    )
    .details(&[
        "Tables are merged key by key. Set a table to `false` on a service to remove the \
         inherited table.",
    ])
    .exported()
    .proof(Proof::Unneeded),
    key("child", Kind::Children, "", "The children, in start order.").exported().proof(Proof::Unneeded),
    key(
        "template",
        Kind::Template,
        "",
        "The service definition from which a simple_one_for_one supervisor creates its instances.",
    )
    .details(&[
        "`${arg.NAME}` is filled in when an instance is started, as by `woodward start jobs \
         --arg source=crab`. An instance that fails to start is not added. A finished instance \
         disappears from `status`. The daemon keeps the last 100 for `why`, `events` and `logs`, \
         with up to 200 lines each.",
    ])
    .example(&[
        "[[child]]",
        r#"id       = "jobs""#,
        r#"strategy = "simple_one_for_one""#,
        "",
        "  [child.template]",
        r#"  id      = "job""#,
        r#"  kind    = "oneshot""#,
        r#"  command = ["analyze", "${arg.source}"]"#,
    ])
    .exported(),
];

/// The keys that only the root has.
pub(crate) const ROOT: &[Key] = &[
    key(
        "exhausted",
        Kind::Choice(&["exit", "park", "failover", "reboot"]),
        "exit",
        "What happens when the tree exceeds its restart limit. With `[failover]`, the default is \
         `failover`.",
    )
    .details(&[
        "In a failover group, any other value causes a warning, and the tree then stays on the \
         node where it gave up.",
    ])
    .guide("concepts/supervision.md")
    .exported()
    .proof(Proof::EqualFor(&["exit", "park"])),
    key("shutdown", Kind::DurationOrInfinity, "infinity", "Timeout for stopping the whole tree.")
        .details(&[
            "If the timeouts of the children that stop one after another exceed that of their \
         supervisor, they all shrink in proportion. For example, a root with \"30s\" stops a web \
         server without the key, and then a database with \"20s\". The web server gets 10 s. \
         With \"5s\" on the root, the web server gets 1 s and the database at least 4 s.",
        ])
        .plain(Plain::Differs("no-deadline"))
        .proof(Proof::Differs("no-deadline")),
    key("vars", Kind::Vars, "", "Variables that can be used as `${name}` in every string below.")
        .guide("reference/tree-files.md")
        .exported()
        .proof(Proof::Unneeded),
    key(
        "before_apply",
        Kind::Commands,
        "",
        "Commands to run before an apply starts, stops or restarts anything. A failure cancels \
         the apply, but not a rollback.",
    )
    .details(&[
        "They are taken from the running tree, not from the new file. They run as woodward's own \
         user, and ignore `defaults`. To choose another user, write `runuser -u app -- \
         ./snapshot`.",
    ])
    .example(&[r#"before_apply = "sh -c 'zfs snapshot tank/shop@$(date +%F-%T)'""#])
    .plain(Plain::Differs("no-apply")),
    key(
        "before_move",
        Kind::Commands,
        "",
        "Commands to run on the current node before a planned move of the tree. A failure \
         cancels the move.",
    )
    .details(&[
        "They run before a `cluster move`, a `cluster drain`, a failback, and the move of a \
         group named in `failover.with`. They do not run when the node dies, woodward stops, or \
         the tree gives up. If a command fails or takes longer than ten minutes, an alert gives \
         the reason.",
    ])
    .plain(Plain::Refused)
    .proof(Proof::Differs("no-failover")),
    key(
        "failover",
        Kind::Table(&[FAILOVER]),
        "",
        "Makes the tree a failover group, which is named after the tree's `id` and runs on one \
         of several nodes.",
    )
    .details(&[
        "The table is ignored in an included file, and when you run a subtree with `--at`. To \
         disable failover on one host, set `failover = false` in a layer. Run `check` on all \
         trees of a node together to find duplicate addresses, different timings, and conflicts \
         between `with` and `apart`.",
        "Apply a change on every node. It takes effect at once, unless its key says otherwise. \
         An apply cannot add or remove the table, so restart woodward for that.",
    ])
    .guide("guides/failover.md")
    .plain(Plain::Refused)
    .proof(Proof::Differs("no-failover")),
];

/// The keys that only a nested supervisor has.
pub(crate) const INNER: &[Key] = &[
    key(
        "exhausted",
        Kind::Choice(&["escalate", "park"]),
        "escalate",
        "What happens when the supervisor exceeds its restart limit.",
    )
    .plain(Plain::Differs("no-parking"))
    .proved(),
    key("shutdown", Kind::Shutdown, "infinity", "Timeout for stopping the whole subtree.")
        .plain(Plain::Differs("no-deadline"))
        .proof(Proof::Differs("no-deadline")),
    key("include", Kind::Path, "", "Another tree file that defines this supervisor.")
        .exported()
        .proof(Proof::Unneeded)
        .path(PathUse::TreeFile),
    key(
        "vars",
        Kind::VarValues,
        "",
        "With include: values for the variables of the included file.",
    )
    .exported()
    .proof(Proof::Unneeded),
    key(
        "backoff",
        Kind::Table(&[BACKOFF]),
        "",
        "Backoff between restarts of the whole supervisor.",
    )
    .plain(Plain::Differs("no-supervisor")),
];
