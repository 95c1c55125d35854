//! The keys of a supervisor.

use super::failover::FAILOVER;
use super::tables::BACKOFF;
use super::{Key, Kind, PathUse, Plain, Proof, key};

const STRATEGY: &[&str] = &["one_for_one", "one_for_all", "rest_for_one", "simple_one_for_one"];

/// The keys of every supervisor, including the root.
pub const SUPERVISOR: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name used in paths such as shop/backend/api. May contain letters, digits and _ . : @ -",
    ).exported().proof(Proof::Unneeded),
    key("description", Kind::Text, "", "A description in free text.").exported().proof(Proof::Unneeded),
    key("strategy", Kind::Choice(STRATEGY), "one_for_one", "Which siblings also restart when a child exits.").exported().proof(Proof::EqualFor(&["one_for_one", "one_for_all", "rest_for_one"])),
    key(
        "intensity",
        Kind::Integer(0, 1_000_000),
        "5",
        "Restart limit: the supervisor gives up after more than this many restarts within period. If it is set, the services below it without `limit` count toward their supervisor's limit.",
    ).exported().proved(),
    key("period", Kind::Seconds, "10m", "The time window in which restarts are counted, in whole seconds.").exported().proved(),
    key(
        "semantics",
        Kind::Choice(&["services", "otp"]),
        "services",
        "Which set of defaults applies. With otp, the limit is 1 restart in 5s, the stop timeout is 5s, there is no backoff, a failed first start is not retried, and failures count even if a dependency caused them.",
    ).exported().proved(),
    key(
        "order",
        Kind::Choice(&["listed", "dependencies"]),
        "listed",
        "Start the children one by one as listed, or in parallel as far as `after` allows.",
    ).exported().proved(),
    key(
        "initial_start",
        Kind::Choice(&["retry", "fail"]),
        "retry",
        "What happens when a child's first start fails: retry restarts the child as after a crash, and fail makes the supervisor fail.",
    ).plain(Plain::Differs("no-supervisor")).proved(),
    key(
        "auto_shutdown",
        Kind::Choice(&["never", "any_significant", "all_significant"]),
        "never",
        "Whether the supervisor shuts down when any or all of its children with significant = true have exited normally.",
    ).plain(Plain::Differs("no-supervisor")).proved(),
    key(
        "retry_after",
        Kind::Duration,
        "",
        "How long to wait before starting this supervisor again once it is parked (down and no longer restarted).",
    ).plain(Plain::Differs("no-parking")).proved(),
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
    key("defaults", Kind::Defaults, "", "Default keys for every service below this supervisor.").exported().proof(Proof::Unneeded),
    key("child", Kind::Children, "", "The children, in start order.").exported().proof(Proof::Unneeded),
    key(
        "template",
        Kind::Template,
        "",
        "The service definition from which a simple_one_for_one supervisor creates its instances.",
    ).exported(),
];

/// The keys that only the root has.
pub const ROOT: &[Key] = &[
    key(
        "exhausted",
        Kind::Choice(&["exit", "park", "failover", "reboot"]),
        "exit",
        "What happens when the tree exceeds its restart limit. With [failover], the default is failover.",
    )
    .exported()
    .proof(Proof::EqualFor(&["exit", "park"])),
    key("shutdown", Kind::DurationOrInfinity, "infinity", "Timeout for stopping the whole tree.")
        .plain(Plain::Differs("no-deadline"))
        .proof(Proof::Differs("no-deadline")),
    key("vars", Kind::Vars, "", "Variables that can be used as ${name} in every string below.")
        .exported()
        .proof(Proof::Unneeded),
    key(
        "before_apply",
        Kind::Commands,
        "",
        "Commands to run before an apply changes the running tree. A failure cancels the apply.",
    )
    .plain(Plain::Differs("no-apply")),
    key(
        "before_move",
        Kind::Commands,
        "",
        "Commands to run on the current node before the tree moves to another. A failure cancels the move.",
    )
    .plain(Plain::Refused)
    .proof(Proof::Differs("no-failover")),
    key(
        "failover",
        Kind::Table(&[FAILOVER]),
        "",
        "Which nodes may run the tree, and the rules for failover.",
    )
    .plain(Plain::Refused)
    .proof(Proof::Differs("no-failover")),
];

/// The keys that only a nested supervisor has.
pub const INNER: &[Key] = &[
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
