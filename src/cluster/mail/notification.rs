//! The text of a cluster alert. It is written for someone who has just been woken up: what happened, where,
//! why, when, and what to do.

use serde_json::json;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fact, Name};

use crate::alert::notification::{Notification, one_line};
use crate::alert::problems::{Course, Problem, Severity};
use crate::cluster::messages;
use crate::record::format as time;

/// Returns the alert for an event on the node `me`, or `None` if the event needs no alert. `at` is in
/// milliseconds since 1970.
pub(super) fn for_event(fact: &Fact, me: &Name, cluster: &str, at: u64) -> Option<Notification> {
    let (kind, clause) = messages::fact(fact);
    let (what, rows, repeats) = describe(fact, me)?;
    let group = match fact {
        Fact::Given { group, .. } | Fact::Broken { group, .. } | Fact::Stuck { group, .. } => {
            Some(group.to_string())
        }
        _ => None,
    };
    let mut all = vec![("What", format!("{what}: {clause}"))];
    all.extend(rows);
    all.push(("When", format!("{} (reported by {me}, cluster {cluster})", time::rfc3339(at))));
    // The caller limits the rate of outage alerts itself.
    let repeats = repeats && !matches!(fact, Fact::StoreAway { .. } | Fact::StoreBack);
    let subject = format!("[woodward {cluster}] {what}");
    let (severity, course) = match fact {
        Fact::StoreBack => (Severity::Warning, Course::Over),
        Fact::StoreAway { .. } => (Severity::Warning, Course::Unattended),
        Fact::Given { to: Some(_), .. } | Fact::TermOver { .. } => (Severity::Warning, Course::Once),
        _ => (Severity::Critical, Course::Unattended),
    };
    let started_by = match fact {
        Fact::StoreBack => messages::fact(&Fact::StoreAway { left: 0 }).0,
        _ => kind,
    };
    let path = group.clone().unwrap_or_default();
    let problem = Problem { kind: started_by.to_owned(), path, summary: what, since: at, severity, course };
    let fields = json!({ "cluster": cluster, "node": &**me, "group": group, "at": at });
    Some(Notification {
        subject: one_line(&subject),
        kind: kind.to_owned(),
        rows: all,
        repeats,
        lost: 0,
        fields,
        problems: vec![problem],
    })
}

/// Changes the alert for an etcd outage to report that the groups keep running.
pub(super) fn report_failsafe(notification: &mut Notification, me: &Name) {
    for (label, text) in &mut notification.rows {
        match *label {
            "What" => *text = format!("{me} cannot reach etcd: its groups keep running in failsafe mode"),
            "Do" => {
                *text = "repair etcd (etcdctl endpoint status) or the network to it. Until then keep all nodes of these groups running, because a group stops if one of them does not answer".to_owned();
            }
            _ => {}
        }
    }
}

/// A labelled line of an alert.
type Row = (&'static str, String);

/// Returns an alert's summary, the rows that follow it, and whether repeats of it are suppressed.
fn describe(fact: &Fact, me: &Name) -> Option<(String, Vec<Row>, bool)> {
    let plain = |what: String, help: &str| (what, vec![("Do", help.to_owned())], true);
    Some(match fact {
        // Both the deciding node and the new owner log a move. The new owner sends the alert, or the deciding
        // node if there is no new owner.
        Fact::Given { group, from, to: Some(to), why, .. } if to == me && from.as_ref() != Some(to) => {
            let from_where = from.as_deref().unwrap_or("no node");
            let what = format!("{group} moves from {from_where} to {to}");
            let rows = vec![
                ("From", from_where.to_owned()),
                ("To", to.to_string()),
                ("Why", messages::why(why)),
                ("Do", advice_after_move(group, from.as_deref(), why)),
            ];
            (what, rows, false)
        }
        Fact::Given { group, from, to: None, why, .. } => {
            let rows = vec![
                ("From", from.as_deref().unwrap_or("no node").to_owned()),
                ("To", "no node".to_owned()),
                ("Why", messages::why(why)),
                ("Do", format!("run `woodward cluster why {group}` to see why each node cannot run it")),
            ];
            (format!("{group} is down on all nodes"), rows, true)
        }
        Fact::Broken { group, why } => {
            let rows = vec![
                ("Why", why.clone()),
                (
                    "Do",
                    format!(
                        "fix the cause, then run `woodward start {group}`; `woodward cluster why {group}` has the details"
                    ),
                ),
            ];
            (format!("{group} is broken: no node is able to run it"), rows, true)
        }
        Fact::StoreAway { .. } => plain(
            format!("{me} cannot reach etcd"),
            "check etcd (etcdctl endpoint status) and the network between etcd and this node. When the lease expires, this node's groups are killed and move to nodes that can reach etcd",
        ),
        Fact::StoreBack => plain(format!("{me} can reach etcd again"), "no action is needed"),
        Fact::StoreOlder { .. } => plain(
            format!("{me} found that etcd has lost data"),
            "if etcd was restored or moved on purpose, run `woodward cluster confirm --etcd` on one node; otherwise investigate etcd",
        ),
        Fact::NameTaken => plain(
            format!("two machines are called {me}"),
            "the first machine keeps the name; give the second a unique name (the setting `node`, or its host name) and restart woodward there",
        ),
        Fact::TermOver { groups, .. } if !groups.is_empty() => plain(
            format!("{me} has lost its lease"),
            "no urgent action is needed, because other nodes take over this node's groups; run `woodward cluster status` to find the cause",
        ),
        Fact::Fenced { node, result: Err(_) } => plain(
            format!("{node} cannot be fenced"),
            &format!(
                "make sure that {node} is off, then run `woodward cluster confirm {node}`. Groups with fencing = \"required\" wait until then, and woodward keeps trying to fence the node"
            ),
        ),
        Fact::Stuck { group, .. } => plain(
            format!("{group} cannot be killed on {me}"),
            "a process is stuck in the kernel, possibly on a failed disk or file server; if the group is needed, power off this node so that another can take over",
        ),
        _ => return None,
    })
}

fn advice_after_move(group: &str, from: Option<&str>, why: &Why) -> String {
    let from = from.unwrap_or("its previous node");
    match why {
        Why::Dead { fenced: Some(false), .. } => {
            format!("make sure that {from} is off, because it could not be fenced; then repair it")
        }
        Why::Dead { .. } => format!("find out what happened to {from}; {group} needs no action"),
        Why::NoLink(device) => format!("check the cable and the switch port of {device} on {from}"),
        Why::GaveUp(_) | Why::Late | Why::Rollback(_) => {
            format!("run `woodward why {group}` on {from} to find the cause; that node is tried again later")
        }
        _ => "no action is needed".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use woodward_engine::cluster::{Epoch, Term};

    fn given(from: &str, to: Option<&str>, why: Why) -> Fact {
        let (from, to) = (Some(from.into()), to.map(Name::from));
        Fact::Given { group: "acs".into(), epoch: Epoch(9), from, to, why }
    }

    #[test]
    fn the_new_owner_sends_a_complete_alert_for_a_move() {
        let fact = given("h1", Some("h2"), Why::Dead { silent: 3000, fenced: Some(false) });
        assert_eq!(for_event(&fact, &"h1".into(), "site", 0), None);
        let notification = for_event(&fact, &"h2".into(), "site", 0).expect("it causes an alert");
        assert_eq!(notification.subject, "[woodward site] acs moves from h1 to h2");
        let mail = notification.to_email(&["ops@site".to_owned(), "x@y\nBcc: z".to_owned()], Some("w@h2"));
        let (head, body) = mail.split_once("\n\n").expect("head and body");
        assert!(
            head.starts_with("To: ops@site, x@y?Bcc: z\nFrom: w@h2\nSubject: [woodward site] acs"),
            "{head}"
        );
        for row in [
            "From: h1\n",
            "To:   h2\n",
            "Why:  its node was dead: no heartbeat for 3s",
            "Do:   make sure that h1 is off",
        ] {
            assert!(body.contains(row), "{row}:\n{body}");
        }
        assert_eq!(notification.to_json()["group"], "acs");
        assert_eq!(notification.to_json()["to"], "h2");
    }

    #[test]
    fn routine_events_send_no_alert() {
        let me: Name = "h2".into();
        let quiet = [
            given("h2", Some("h2"), Why::Rejoined),
            Fact::Joined { term: Term(1) },
            Fact::TermOver { term: Term(1), groups: Vec::new(), why: String::new() },
            Fact::Fenced { node: "h1".into(), result: Ok(()) },
            Fact::Active { group: "acs".into(), epoch: Epoch(9), took: 1 },
        ];
        for fact in quiet {
            assert_eq!(for_event(&fact, &me, "site", 0), None, "{fact:?}");
        }
        let loud = [
            given("h1", None, Why::Broken("h1: gave up\r\nSubject: x".to_owned())),
            Fact::Broken { group: "acs".into(), why: "ä\n\nb".to_owned() },
            Fact::Fenced { node: "h1".into(), result: Err("fence_ipmilan: exit 1".to_owned()) },
            Fact::TermOver { term: Term(1), groups: vec!["acs".into()], why: "no beat".to_owned() },
            Fact::StoreAway { left: 800 },
            Fact::Stuck { group: "acs".into(), epoch: Epoch(9) },
        ];
        for fact in loud {
            let notification = for_event(&fact, &me, "site", 0).expect("it causes an alert");
            let mail = notification.to_email(&["ops@site".to_owned()], None);
            let (head, body) = mail.split_once("\n\n").expect("head and body");
            assert_eq!(head.lines().filter(|line| line.starts_with("Subject: ")).count(), 1, "{mail}");
            assert!(body.contains("\nDo:   ") && body.contains("1970-01-01"), "{body}");
        }
    }
}
