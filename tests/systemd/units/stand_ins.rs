//! Rewrites a tree with test services in place of its own, keeping only its supervision settings.

use std::fmt::Write as _;

use woodward_engine::spec::{
    AutoShutdown, Child, Children, Exhausted, InitialStart, Kind, Order, Restart, Shutdown,
    Strategy, Supervisor, Tree,
};

use super::random_tree::command;

/// Returns the text of the rewritten tree.
pub fn text(tree: &Tree, id: &str) -> String {
    // The trees in `ordinary` cover the default semantics, whose outcomes depend on the time
    // between incidents.
    let mut text = format!("id = {id:?}\nsemantics = \"otp\"\n");
    supervisor(&mut text, &tree.root, "child");
    text
}

fn key(text: &mut String, name: &str, value: impl std::fmt::Display) {
    writeln!(text, "{name} = {value}").expect("a string takes everything");
}

fn supervisor(text: &mut String, of: &Supervisor, table: &str) {
    let strategy = match of.strategy {
        Strategy::OneForAll => "one_for_all",
        Strategy::RestForOne => "rest_for_one",
        Strategy::OneForOne | Strategy::SimpleOneForOne => "one_for_one",
    };
    key(text, "strategy", format!("{strategy:?}"));
    key(text, "order", if of.order == Order::Listed { "\"listed\"" } else { "\"dependencies\"" });
    key(text, "intensity", of.intensity);
    // On a slow machine, a shorter period could expire between two incidents on only one side.
    key(text, "period", "\"1h\"");
    key(
        text,
        "initial_start",
        if of.initial_start == InitialStart::Fail { "\"fail\"" } else { "\"retry\"" },
    );
    let auto_shutdown = match of.auto_shutdown {
        AutoShutdown::Never => "never",
        AutoShutdown::AnySignificant => "any_significant",
        AutoShutdown::AllSignificant => "all_significant",
    };
    key(text, "auto_shutdown", format!("{auto_shutdown:?}"));
    if of.exhausted == Exhausted::Park {
        key(text, "exhausted", "\"park\"");
    }
    if let Children::List(children) = &of.children {
        // Skip pools, in which nothing runs until an instance is requested.
        let runs = |of: &&Child| !matches!(&of.kind, Kind::Supervisor(below) if matches!(below.children, Children::Template(_)));
        children.iter().filter(runs).for_each(|of| child(text, of, table));
    }
}

fn child(text: &mut String, of: &Child, table: &str) {
    writeln!(text, "[[{table}]]").expect("a string takes everything");
    key(text, "id", format!("{:?}", of.id));
    let restart = match of.restart {
        Restart::Permanent => "permanent",
        Restart::Transient => "transient",
        Restart::Temporary => "temporary",
    };
    key(text, "restart", format!("{restart:?}"));
    if !of.after.is_empty() {
        key(text, "after", format!("{:?}", of.after));
    }
    if !of.restart_with().is_empty() {
        key(text, "restart_with", format!("{:?}", of.restart_with()));
    }
    if of.significant {
        key(text, "significant", "true");
    }
    let shutdown = match of.shutdown {
        Shutdown::BrutalKill => "\"brutal_kill\"",
        Shutdown::Infinity => "\"infinity\"",
        // No test service hangs, so the timeout can be long.
        Shutdown::Time(_) => "\"5m\"",
    };
    key(text, "shutdown", shutdown);
    match &of.kind {
        Kind::Supervisor(below) => supervisor(text, below, &format!("{table}.child")),
        Kind::Worker(worker) => {
            if worker.oneshot {
                key(text, "kind", "\"oneshot\"");
                text.push_str(&command("once"));
            } else {
                text.push_str(&command(""));
                key(text, "ready", "{ notify = true }");
            }
            // A backoff would only slow the test down, and does not affect ordering.
            key(text, "backoff", "false");
            if let Some(limit) = &worker.limit {
                let exhausted =
                    if limit.exhausted == Exhausted::Park { "park" } else { "escalate" };
                let intensity = limit.intensity;
                let limit = format!(
                    "{{ intensity = {intensity}, period = \"1h\", exhausted = {exhausted:?} }}"
                );
                key(text, "limit", limit);
            }
        }
    }
}
