//! The texts and fields of cluster events.
//!
//! An event about a group has the group's name as its path, and an event about a node has an empty
//! path. `woodward cluster why` and `audit` read the fields; the text is for people.

use std::time::Duration;

use woodward_engine::cluster::register::{Order, Why};
use woodward_engine::cluster::{Fact, Name};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{EventData, Marks, OrNull};
use woodward_host::record::format::span;

/// Returns a clause that explains why a group is where it is.
pub(crate) fn why(why: &Why) -> String {
    why_it_left(why, "its node")
}

/// Like [`why`], and calls the group's previous node `node`.
pub(crate) fn why_it_left(why: &Why, node: &str) -> String {
    match why {
        Why::First => "it had no owner".to_owned(),
        Why::Dead { silent, fenced } => {
            let fenced = match fenced {
                Some(true) => ", and it was fenced",
                Some(false) => ", and it could not be fenced",
                None => "",
            };
            format!("{node} was dead: no heartbeat for {}{fenced}", format_millis(*silent))
        }
        Why::Rejoined => format!("{node} rejoined the cluster"),
        Why::GaveUp(detail) => with_detail("it gave up", detail),
        Why::Late => "it was not ready in time".to_owned(),
        Why::NoLink(device) => format!("{device} lost its link on its previous node"),
        Why::Moved(order) => format!("moved by {}", person(order)),
        Why::Drained(order) => format!("{node} is being drained by {}", person(order)),
        Why::Left => format!("{node} was shut down cleanly"),
        Why::Failback => "failback to a preferred node".to_owned(),
        Why::Rollback(detail) => with_detail("its move has failed", detail),
        Why::Follows(other) => format!("moved because of its `with` or `apart` rule for {other}"),
        Why::Stopped(stop) => super::store::codec::stop_text(stop),
        Why::Broken(detail) => with_detail("no node is able to run it", detail),
    }
}

/// Returns the machine-readable name of a reason.
pub(crate) fn reason(why: &Why) -> &'static str {
    match why {
        Why::First => "first",
        Why::Dead { .. } => "dead",
        Why::Rejoined => "rejoined",
        Why::GaveUp(_) => "gave_up",
        Why::Late => "late",
        Why::NoLink(_) => "no_link",
        Why::Moved(_) => "moved",
        Why::Drained(_) => "drained",
        Why::Left => "left",
        Why::Failback => "failback",
        Why::Rollback(_) => "rollback",
        Why::Follows(_) => "follows",
        Why::Stopped(_) => "stopped",
        Why::Broken(_) => "broken",
    }
}

/// Formats who made a request and why, like `ana: "mirror is being moved"`.
pub(crate) fn person(order: &Order) -> String {
    match &order.text {
        Some(text) => format!("{}: \"{text}\"", order.by),
        None => order.by.clone(),
    }
}

/// Returns the text of an event.
pub(crate) fn text(fact: &Fact) -> String {
    match fact {
        Fact::Joined { term } => format!("joined the cluster with lease number {}", term.0),
        Fact::TermOver { term, groups, why } => {
            let killed =
                if groups.is_empty() { String::new() } else { format!("; killed: {}", names(groups)) };
            format!("the lease ended (term {}): {why}{killed}", term.0)
        }
        Fact::StoreAway { left } => {
            format!("etcd does not respond; the lease expires in {}", format_millis(*left))
        }
        Fact::StoreBack => "etcd responds again".to_owned(),
        Fact::StoreOlder { revision, seen } => {
            let what = match revision {
                0 => "etcd was replaced by a different etcd cluster".to_owned(),
                _ if revision >= seen => "etcd has lost writes that this node has seen, so it was restored from a backup".to_owned(),
                _ => format!("etcd went back to revision {revision} from revision {seen}, so it was restored from a backup or emptied"),
            };
            format!("{what}; no group runs until an operator runs `woodward cluster confirm --etcd`")
        }
        Fact::NameTaken => {
            "this node cannot join the cluster while another running machine has its name".to_owned()
        }
        Fact::NodeDead { node, silent } => {
            format!("{node} is dead: no heartbeat for {}", format_millis(*silent))
        }
        Fact::NodeBack { node } => format!("{node} is back"),
        Fact::Fenced { node, result: Ok(()) } => format!("{node} was fenced"),
        Fact::Fenced { node, result: Err(why) } => format!("cannot fence {node}: {why}"),
        Fact::Given { epoch, from, to, why: reason, .. } => {
            let route = match (from, to) {
                (Some(from), Some(to)) if from != to => format!("from {from} to {to}"),
                (_, Some(to)) => format!("to {to}"),
                (Some(from), None) => format!("from {from} to no node"),
                (None, None) => "to no node".to_owned(),
            };
            format!("assigned {route}, epoch {}: {}", epoch.0, why(reason))
        }
        Fact::Starting { epoch, .. } => format!("is starting here, epoch {}", epoch.0),
        Fact::Active { took, .. } => format!("is up here, after {}", format_millis(*took)),
        Fact::Stopping { .. } => "is stopping here".to_owned(),
        Fact::Down { took, .. } => format!("is down on this node; stopping took {}", format_millis(*took)),
        Fact::Stuck { .. } => "was killed on this node, but some processes have not exited; other nodes cannot start it until they do".to_owned(),
        Fact::Broken { why, .. } => with_detail("no node is able to run it", why),
        Fact::FailbackWaits { to, why, .. } => {
            format!("not moving back to the preferred node {to} yet: {why}")
        }
        Fact::NotMoved { why, .. } => with_detail("the move was refused", why),
        Fact::Paused { lasts } => {
            format!(
                "failover paused for {}: services keep running even if etcd is unreachable, and automatic starts, moves and takeovers are suspended",
                format_millis(*lasts)
            )
        }
        Fact::Maintenance { on: true } => "maintenance mode is on: automatic starts, moves and takeovers are suspended".to_owned(),
        Fact::Maintenance { on: false } => "maintenance mode is off".to_owned(),
    }
}

/// Returns the log entries for an event on `node`. `at` is in milliseconds since 1970. The end of a
/// lease is also logged once for each group that it killed.
pub(crate) fn lines(event: &Fact, node: &str, at: u64, incident: u64) -> Vec<FactLine> {
    let text = text(event);
    let line = |path: &str, event: EventData<'_>, text: &str| {
        let marks = Marks { node: Some(node), ..Marks::default() };
        FactLine::new(at, incident, path, 0, event, text.to_owned()).with_part(marks)
    };

    let (path, typed): (&str, EventData<'_>) = match event {
        Fact::TermOver { term, groups, why } => {
            let killed =
                format!("killed on this node because the lease ended (term {}): {why}", term.0);
            let over = |why| EventData::TermOver { term: Some(term.0), why };
            let groups = groups.iter().map(|group| line(group, over(Some(why.as_str())), &killed));
            return std::iter::once(line("", over(None), &text)).chain(groups).collect();
        }
        Fact::Joined { term } => ("", EventData::ClusterJoined { term: Some(term.0) }),
        Fact::StoreAway { left } => ("", EventData::StoreAway { left: Some(*left) }),
        Fact::StoreBack => ("", EventData::Plain(EventKind::StoreBack)),
        Fact::NameTaken => ("", EventData::Plain(EventKind::NameTaken)),
        Fact::Paused { lasts } => {
            ("", EventData::Maintenance { on: Some(true), lasts: Some(*lasts) })
        }
        Fact::Maintenance { on } => ("", EventData::Maintenance { on: Some(*on), lasts: None }),
        Fact::StoreOlder { revision, seen } => {
            ("", EventData::StoreOlder { revision: Some(*revision), seen: Some(*seen) })
        }
        Fact::NodeDead { node, silent } => {
            ("", EventData::NodeDead { about: Some(node), silent: Some(*silent) })
        }
        Fact::NodeBack { node } => ("", EventData::NodeBack { about: Some(node) }),
        Fact::Fenced { node, result } => {
            ("", EventData::NodeFenced { about: Some(node), done: Some(result.is_ok()) })
        }
        Fact::Given { group, epoch, from, to, why } => {
            let (from, to) = (OrNull(from.as_deref()), OrNull(to.as_deref()));
            (
                group,
                EventData::GroupGiven { epoch: Some(epoch.0), from, to, why: Some(reason(why)) },
            )
        }
        Fact::Starting { group, epoch } => {
            (group, EventData::GroupStarting { epoch: Some(epoch.0) })
        }
        Fact::Stopping { group, epoch } => {
            (group, EventData::GroupStopping { epoch: Some(epoch.0) })
        }
        Fact::Stuck { group, epoch } => (group, EventData::GroupStuck { epoch: Some(epoch.0) }),
        Fact::Active { group, epoch, took } => {
            (group, EventData::GroupActive { epoch: Some(epoch.0), took: Some(*took) })
        }
        Fact::Down { group, epoch, took } => {
            (group, EventData::GroupDown { epoch: Some(epoch.0), took: Some(*took) })
        }
        Fact::Broken { group, .. } => (group, EventData::Plain(EventKind::GroupBroken)),
        Fact::NotMoved { group, .. } => (group, EventData::Plain(EventKind::MoveRefused)),
        Fact::FailbackWaits { group, to, left, .. } => {
            (group, EventData::FailbackWaits { to: Some(to), left: *left })
        }
    };

    vec![line(path, typed, &text)]
}

fn names(names: &[Name]) -> String {
    names.iter().map(|name| &**name).collect::<Vec<_>>().join(", ")
}

fn with_detail(text: &str, detail: &str) -> String {
    if detail.is_empty() { text.to_owned() } else { format!("{text}: {detail}") }
}

fn format_millis(milliseconds: u64) -> String {
    span(Duration::from_millis(milliseconds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use woodward_engine::cluster::{Epoch, Term};

    #[test]
    fn an_event_is_logged_with_its_text_and_fields() {
        let given = Fact::Given {
            group: "acs".into(),
            epoch: Epoch(512),
            from: Some("h1".into()),
            to: Some("h2".into()),
            why: Why::Dead { silent: 3000, fenced: Some(true) },
        };
        let line = lines(&given, "h2", 7, 1).remove(0);
        assert_eq!(line.path, "acs");
        assert_eq!(
            line.text,
            "assigned from h1 to h2, epoch 512: its node was dead: no heartbeat for 3s, and it was fenced"
        );
        assert_eq!(
            (line.number("epoch"), line.word("to"), line.word("node")),
            (Some(512), Some("h2"), Some("h2"))
        );

        let over = Fact::TermOver {
            term: Term(4),
            groups: vec!["acs".into(), "grid".into()],
            why: "no heartbeat was confirmed in time".to_owned(),
        };
        let recorded = lines(&over, "h1", 7, 1);
        let paths: Vec<&str> = recorded.iter().map(|line| line.path.as_str()).collect();
        assert_eq!(paths, ["", "acs", "grid"]);
        assert_eq!(
            recorded[0].text,
            "the lease ended (term 4): no heartbeat was confirmed in time; killed: acs, grid"
        );
    }
}
