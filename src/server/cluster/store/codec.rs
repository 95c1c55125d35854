//! The encoding of the cluster state in the store: keys like `/woodward/CLUSTER/node/h1/beat`, and
//! JSON values.
//!
//! Decoding ignores fields that a newer woodward adds. A value that cannot be decoded yields an
//! error for the caller to report. It is never fatal, because any client with write access can put
//! invalid data into the store.
//!
//! Release 0.10 warns about unknown keys, and cannot decode a new kind of reason. So some types are
//! stored as a special form of an older key or value. Those forms are known only here, and never
//! change.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use woodward_engine::cluster::register::{
    Avoid, Destination, Member, MoveRequest, Off, Order, Owner, Pause, Phase, Probe, State, Stop,
    Why,
};
use woodward_engine::cluster::{Epoch, Key, Name, Term, Timing, Value};

/// Follows the node's name in the key of a failed cleanup. No name of a node has a space.
const CLEANUP: &str = " cleanup";
/// The target of a move that stands for a stop.
const NO_NODE: &str = "no node";
/// Separates the reason of a stop from the failure of its cleanup.
const CLEANUP_FAILED: &str = "; its cleanup failed: ";

/// The common prefix of one cluster's keys. It lets several clusters share a store without seeing
/// each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prefix(String);

/// The error for a key or value in the store that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read {key} in etcd: {why}")]
pub struct MalformedValue {
    /// The key, escaped and shortened for display.
    pub key: String,
    /// What is wrong with the key or its value.
    pub why: String,
}

impl Prefix {
    /// Returns the prefix for the cluster with this name.
    pub fn of(cluster: &str) -> Prefix {
        Prefix(format!("/woodward/{cluster}/"))
    }

    /// Returns the prefix itself, which is the start of the cluster's key range.
    pub fn first(&self) -> &str {
        &self.0
    }

    /// Returns the exclusive end of the cluster's key range.
    pub fn behind(&self) -> String {
        format!("{}0", &self.0[..self.0.len() - 1])
    }

    /// Returns key ranges, each with an exclusive end, that cover all keys except those of nodes
    /// other than `nodes`. The keys of nodes sort last.
    pub(super) fn ranges<'n>(
        &self,
        nodes: impl Iterator<Item = &'n Name>,
    ) -> Vec<(String, String)> {
        let prefix = &self.0;
        let of_nodes =
            nodes.map(|node| (format!("{prefix}node/{node}/"), format!("{prefix}node/{node}0")));
        of_nodes.chain([(prefix.clone(), format!("{prefix}node/"))]).collect()
    }

    /// Returns the key that holds the revision offset. It belongs to the store and is not part of
    /// the cluster state.
    pub fn base(&self) -> String {
        format!("{}base", self.0)
    }

    /// Encodes a key, including the prefix. Names of nodes and groups contain no slash.
    pub fn key(&self, key: &Key) -> String {
        let prefix = &self.0;
        match key {
            Key::Epoch(node) => format!("{prefix}node/{node}/epoch"),
            Key::Beat(node) => format!("{prefix}node/{node}/beat"),
            Key::Drained(node) => format!("{prefix}node/{node}/drained"),
            Key::Off(node) => format!("{prefix}node/{node}/off"),
            Key::Owner(group) => format!("{prefix}group/{group}/owner"),
            Key::State(group) => format!("{prefix}group/{group}/state"),
            Key::Avoid(group, node) => format!("{prefix}group/{group}/avoid/{node}"),
            Key::Cleanup(group, node) => format!("{prefix}group/{group}/avoid/{node}{CLEANUP}"),
            Key::Move(group) => format!("{prefix}group/{group}/move"),
            Key::Probe(group) => format!("{prefix}group/{group}/probe"),
            Key::Maintenance => format!("{prefix}maintenance"),
        }
    }

    /// Decodes a key. Returns `None` if it is not a known key of this cluster.
    pub(crate) fn read_key(&self, key: &str) -> Option<Key> {
        let words: Vec<&str> = key.strip_prefix(&self.0)?.split('/').collect();
        if words.iter().any(|word| word.is_empty()) {
            return None;
        }
        Some(match words[..] {
            ["node", node, "epoch"] => Key::Epoch(node.into()),
            ["node", node, "beat"] => Key::Beat(node.into()),
            ["node", node, "drained"] => Key::Drained(node.into()),
            ["node", node, "off"] => Key::Off(node.into()),
            ["group", group, "owner"] => Key::Owner(group.into()),
            ["group", group, "state"] => Key::State(group.into()),
            ["group", group, "avoid", node] => match node.strip_suffix(CLEANUP) {
                Some(node) => Key::Cleanup(group.into(), node.into()),
                None => Key::Avoid(group.into(), node.into()),
            },
            ["group", group, "move"] => Key::Move(group.into()),
            ["group", group, "probe"] => Key::Probe(group.into()),
            ["maintenance"] => Key::Maintenance,
            _ => return None,
        })
    }

    /// Decodes a key and its value as they are stored.
    pub fn read(&self, key: &[u8], value: &[u8]) -> Result<(Key, Value), MalformedValue> {
        let text = String::from_utf8_lossy(key);
        let malformed = |why: String| MalformedValue { key: shortened(&text), why };
        let key = self.read_key(&text).ok_or_else(|| malformed("unknown key".to_owned()))?;
        let value = read_value(&key, value).map_err(malformed)?;
        Ok((key, value))
    }
}

/// Returns the JSON object of a group's state, to which the caller can add a field.
pub(super) fn state_json(state: &State) -> serde_json::Value {
    serde_json::json!(StateJson::from(state))
}

/// Encodes a value as JSON.
pub fn value(value: &Value) -> String {
    let written = match value {
        Value::Epoch(member) => serde_json::to_string(&MemberJson::from(member)),
        Value::Beat(beat) => serde_json::to_string(beat),
        Value::Owner(owner) => serde_json::to_string(&OwnerJson::from(owner)),
        Value::State(state) => serde_json::to_string(&StateJson::from(state)),
        Value::Avoid(avoid) => {
            serde_json::to_string(&AvoidJson { why: avoid.why.clone(), since: avoid.since })
        }
        Value::Probe(probe) => serde_json::to_string(&ProbeJson::from(probe)),
        Value::Move(request) => serde_json::to_string(&MoveRequestJson::from(request)),
        Value::Order(order) => serde_json::to_string(&RequesterJson::from(order)),
        Value::Pause(Pause { order, lasts }) => serde_json::to_string(&MaintenanceJson {
            order: order.into(),
            pause: Some(millis(*lasts)),
        }),
        Value::Off(Off { order, term }) => {
            serde_json::to_string(&OffJson { term: term.0, order: order.into() })
        }
    };
    // Serializing numbers, strings and lists of them cannot fail.
    written.unwrap_or_default()
}

/// Decodes the value that is stored under `key`.
fn read_value(key: &Key, value: &[u8]) -> Result<Value, String> {
    fn from_json<T: DeserializeOwned>(value: &[u8]) -> Result<T, String> {
        serde_json::from_slice(value).map_err(|error| error.to_string())
    }

    Ok(match key {
        Key::Epoch(_) => Value::Epoch(from_json::<MemberJson>(value)?.into()),
        Key::Beat(_) => Value::Beat(from_json(value)?),
        Key::Owner(_) => Value::Owner(from_json::<OwnerJson>(value)?.into()),
        Key::State(_) => Value::State(from_json::<StateJson>(value)?.into()),
        Key::Avoid(..) | Key::Cleanup(..) => {
            let AvoidJson { why, since } = from_json(value)?;
            Value::Avoid(Avoid { why, since })
        }
        Key::Probe(_) => Value::Probe(from_json::<ProbeJson>(value)?.into()),
        Key::Move(_) => Value::Move(from_json::<MoveRequestJson>(value)?.into()),
        Key::Drained(_) => Value::Order(from_json::<RequesterJson>(value)?.into()),
        Key::Maintenance => {
            let MaintenanceJson { order, pause } = from_json(value)?;
            let order = order.into();
            match pause {
                Some(lasts) => Value::Pause(Pause { order, lasts: Duration::from_millis(lasts) }),
                None => Value::Order(order),
            }
        }
        Key::Off(_) => {
            let OffJson { term, order } = from_json(value)?;
            Value::Off(Off { order: order.into(), term: Term(term) })
        }
    })
}

/// Encodes the reason of a stop. The cluster status has the same text.
pub(crate) fn stop_text(stop: &Stop) -> String {
    match &stop.failed_cleanup {
        Some(failure) => format!("{}{CLEANUP_FAILED}{failure}", stop.clause),
        None => stop.clause.clone(),
    }
}

/// The reverse of [`stop_text`].
pub(crate) fn read_stop(text: &str) -> Stop {
    let (clause, failed_cleanup) = match text.rsplit_once(CLEANUP_FAILED) {
        Some((clause, failure)) => (clause, Some(failure.to_owned())),
        None => (text, None),
    };
    // For a group that had finished, releases before 0.5 stored only the part after "stopped".
    let clause = match clause {
        "" => "stopped".to_owned(),
        _ if clause.starts_with("stopped") => clause.to_owned(),
        _ => format!("stopped: {clause}"),
    };
    Stop { clause, failed_cleanup }
}

/// Encodes the target of a move. The cluster status has the same text.
pub(crate) fn destination_text(to: &Destination) -> Option<String> {
    match to {
        Destination::Node(node) => Some(node.to_string()),
        Destination::AnyNode => None,
        Destination::Nowhere => Some(NO_NODE.to_owned()),
    }
}

/// The reverse of [`destination_text`].
pub(crate) fn read_destination(text: Option<&str>) -> Destination {
    match text {
        Some(NO_NODE) => Destination::Nowhere,
        Some(node) => Destination::Node(node.into()),
        None => Destination::AnyNode,
    }
}

/// Escapes text from an untrusted writer and limits its length, for display.
fn shortened(text: &str) -> String {
    text.chars().take(200).flat_map(char::escape_debug).collect()
}

#[derive(Serialize, Deserialize)]
struct MemberJson {
    term: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fenced: Option<String>,
    /// `beat`, `hold` and `wait` are in milliseconds.
    beat: u64,
    hold: u64,
    wait: u64,
    #[serde(default)]
    groups: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    apart: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    versions: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_links: Option<Vec<(String, String)>>,
    #[serde(default)]
    since: u64,
}

#[derive(Serialize, Deserialize)]
struct OwnerJson {
    #[serde(default)]
    node: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    why: WhyJson,
    by: String,
    #[serde(default)]
    since: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
enum WhyJson {
    First,
    Dead {
        silent: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fenced: Option<bool>,
    },
    Rejoined,
    GaveUp {
        words: String,
        /// The interface that lost its link. Earlier releases cannot decode a new kind of reason,
        /// so they read this one as a failure.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        link: Option<String>,
    },
    Late,
    Moved(RequesterJson),
    Drained(RequesterJson),
    Left,
    Failback,
    Rollback {
        words: String,
    },
    Follows {
        group: String,
    },
    Stopped {
        words: String,
    },
    Broken {
        words: String,
    },
}

#[derive(Serialize, Deserialize)]
struct StateJson {
    epoch: u64,
    phase: PhaseJson,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    start_took: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stop_took: Option<u64>,
    #[serde(default)]
    since: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum PhaseJson {
    Starting,
    Active,
    Stopping,
    Stopped,
}

#[derive(Serialize, Deserialize)]
struct AvoidJson {
    why: String,
    #[serde(default)]
    since: u64,
}

#[derive(Serialize, Deserialize)]
struct ProbeJson {
    node: String,
    epoch: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    answer: Option<ProbeResultJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum ProbeResultJson {
    Able,
    Unable(String),
}

#[derive(Serialize, Deserialize)]
struct MoveRequestJson {
    #[serde(default)]
    to: Option<String>,
    #[serde(flatten)]
    order: RequesterJson,
}

/// Maintenance mode or a pause. A release that does not know `pause` reads it as maintenance mode,
/// which also suspends automatic actions.
#[derive(Serialize, Deserialize)]
struct MaintenanceJson {
    #[serde(flatten)]
    order: RequesterJson,
    /// The length of the pause in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pause: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct OffJson {
    term: u64,
    #[serde(flatten)]
    order: RequesterJson,
}

#[derive(Serialize, Deserialize)]
struct RequesterJson {
    by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

fn text(name: &Option<Name>) -> Option<String> {
    name.as_ref().map(|name| name.to_string())
}

fn name(text: Option<String>) -> Option<Name> {
    text.map(Name::from)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl From<&Member> for MemberJson {
    fn from(member: &Member) -> Self {
        MemberJson {
            term: member.term.0,
            fenced: text(&member.fenced),
            beat: millis(member.timing.beat),
            hold: millis(member.timing.hold),
            wait: millis(member.timing.wait),
            groups: member.groups.iter().map(|group| group.to_string()).collect(),
            apart: member.apart.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect(),
            versions: member
                .versions
                .iter()
                .map(|(of, is)| (of.to_string(), is.to_string()))
                .collect(),
            lost_links: member.lost_links.as_ref().map(|lost| {
                lost.iter().map(|(group, device)| (group.to_string(), device.to_string())).collect()
            }),
            since: member.since,
        }
    }
}

impl From<MemberJson> for Member {
    fn from(json: MemberJson) -> Self {
        Member {
            term: Term(json.term),
            fenced: name(json.fenced),
            timing: Timing::millis(json.beat, json.hold, json.wait),
            groups: json.groups.into_iter().map(Name::from).collect(),
            apart: json.apart.into_iter().map(|(a, b)| (a.into(), b.into())).collect(),
            versions: json.versions.into_iter().map(|(of, is)| (of.into(), is.into())).collect(),
            lost_links: json.lost_links.map(|lost| {
                lost.into_iter().map(|(group, device)| (group.into(), device.into())).collect()
            }),
            since: json.since,
        }
    }
}

impl From<&Owner> for OwnerJson {
    fn from(owner: &Owner) -> Self {
        OwnerJson {
            node: text(&owner.node),
            from: text(&owner.from),
            why: (&owner.why).into(),
            by: owner.by.to_string(),
            since: owner.since,
        }
    }
}

impl From<OwnerJson> for Owner {
    fn from(json: OwnerJson) -> Self {
        Owner {
            node: name(json.node),
            from: name(json.from),
            why: json.why.into(),
            by: json.by.into(),
            since: json.since,
        }
    }
}

impl From<&Why> for WhyJson {
    fn from(why: &Why) -> Self {
        match why {
            Why::First => WhyJson::First,
            Why::Dead { silent, fenced } => WhyJson::Dead { silent: *silent, fenced: *fenced },
            Why::Rejoined => WhyJson::Rejoined,
            Why::GaveUp(words) => WhyJson::GaveUp { words: words.clone(), link: None },
            Why::NoLink(device) => WhyJson::GaveUp {
                words: format!("{device} lost its link"),
                link: Some(device.to_string()),
            },
            Why::Late => WhyJson::Late,
            Why::Moved(order) => WhyJson::Moved(order.into()),
            Why::Drained(order) => WhyJson::Drained(order.into()),
            Why::Left => WhyJson::Left,
            Why::Failback => WhyJson::Failback,
            Why::Rollback(words) => WhyJson::Rollback { words: words.clone() },
            Why::Follows(group) => WhyJson::Follows { group: group.to_string() },
            Why::Stopped(stop) => WhyJson::Stopped { words: stop_text(stop) },
            Why::Broken(words) => WhyJson::Broken { words: words.clone() },
        }
    }
}

impl From<WhyJson> for Why {
    fn from(json: WhyJson) -> Self {
        match json {
            WhyJson::First => Why::First,
            WhyJson::Dead { silent, fenced } => Why::Dead { silent, fenced },
            WhyJson::Rejoined => Why::Rejoined,
            WhyJson::GaveUp { link: Some(device), .. } => Why::NoLink(device.into()),
            WhyJson::GaveUp { words, link: None } => Why::GaveUp(words),
            WhyJson::Late => Why::Late,
            WhyJson::Moved(order) => Why::Moved(order.into()),
            WhyJson::Drained(order) => Why::Drained(order.into()),
            WhyJson::Left => Why::Left,
            WhyJson::Failback => Why::Failback,
            WhyJson::Rollback { words } => Why::Rollback(words),
            WhyJson::Follows { group } => Why::Follows(group.into()),
            WhyJson::Stopped { words } => Why::Stopped(read_stop(&words)),
            WhyJson::Broken { words } => Why::Broken(words),
        }
    }
}

impl From<&State> for StateJson {
    fn from(state: &State) -> Self {
        StateJson {
            epoch: state.epoch.0,
            phase: match state.phase {
                Phase::Starting => PhaseJson::Starting,
                Phase::Active => PhaseJson::Active,
                Phase::Stopping => PhaseJson::Stopping,
                Phase::Stopped => PhaseJson::Stopped,
            },
            start_took: state.start_took,
            stop_took: state.stop_took,
            since: state.since,
        }
    }
}

impl From<StateJson> for State {
    fn from(json: StateJson) -> Self {
        State {
            epoch: Epoch(json.epoch),
            phase: match json.phase {
                PhaseJson::Starting => Phase::Starting,
                PhaseJson::Active => Phase::Active,
                PhaseJson::Stopping => Phase::Stopping,
                PhaseJson::Stopped => Phase::Stopped,
            },
            start_took: json.start_took,
            stop_took: json.stop_took,
            since: json.since,
        }
    }
}

impl From<&Probe> for ProbeJson {
    fn from(probe: &Probe) -> Self {
        let answer = probe.result.as_ref().map(|result| match result {
            Ok(()) => ProbeResultJson::Able,
            Err(why) => ProbeResultJson::Unable(why.clone()),
        });
        ProbeJson { node: probe.node.to_string(), epoch: probe.epoch.0, answer }
    }
}

impl From<ProbeJson> for Probe {
    fn from(json: ProbeJson) -> Self {
        let result = json.answer.map(|answer| match answer {
            ProbeResultJson::Able => Ok(()),
            ProbeResultJson::Unable(why) => Err(why),
        });
        Probe { node: json.node.into(), epoch: Epoch(json.epoch), result }
    }
}

impl From<&MoveRequest> for MoveRequestJson {
    fn from(request: &MoveRequest) -> Self {
        MoveRequestJson { to: destination_text(&request.to), order: (&request.order).into() }
    }
}

impl From<MoveRequestJson> for MoveRequest {
    fn from(json: MoveRequestJson) -> Self {
        MoveRequest { to: read_destination(json.to.as_deref()), order: json.order.into() }
    }
}

impl From<&Order> for RequesterJson {
    fn from(order: &Order) -> Self {
        RequesterJson { by: order.by.clone(), text: order.text.clone() }
    }
}

impl From<RequesterJson> for Order {
    fn from(json: RequesterJson) -> Self {
        Order { by: json.by, text: json.text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order() -> Order {
        Order { by: "anna".to_owned(), text: Some("disk \"7\" \n fails".to_owned()) }
    }

    /// Returns one entry of each kind, and one for each [`Why`].
    fn sample_entries() -> Vec<(Key, Value)> {
        let (h1, db): (Name, Name) = ("h1".into(), "db".into());
        let member = Member {
            term: Term(u64::MAX),
            fenced: Some("h2".into()),
            timing: Timing::FAST,
            groups: vec![db.clone(), "web:ä".into()],
            apart: vec![(db.clone(), "web:ä".into())],
            versions: vec![(db.clone(), "1f".into()), ("".into(), "".into())],
            lost_links: Some(vec![(db.clone(), "eth1".into())]),
            since: 1,
        };

        let mut all = vec![
            (
                Key::Epoch(h1.clone()),
                Value::Epoch(Member { fenced: None, groups: Vec::new(), ..member.clone() }),
            ),
            (Key::Epoch(h1.clone()), Value::Epoch(member)),
            (Key::Beat(h1.clone()), Value::Beat(7)),
            (Key::Drained(h1.clone()), Value::Order(order())),
            (Key::Maintenance, Value::Order(Order::default())),
            (
                Key::Maintenance,
                Value::Pause(Pause { order: order(), lasts: Duration::from_millis(7_200_000) }),
            ),
            (Key::Off(h1.clone()), Value::Off(Off { order: order(), term: Term(7) })),
            (
                Key::Avoid(db.clone(), h1.clone()),
                Value::Avoid(Avoid { why: "gave up".to_owned(), since: 2 }),
            ),
            (
                Key::Probe(db.clone()),
                Value::Probe(Probe { node: h1.clone(), epoch: Epoch(7), result: None }),
            ),
            (
                Key::Probe(db.clone()),
                Value::Probe(Probe { node: h1.clone(), epoch: Epoch(7), result: Some(Ok(())) }),
            ),
            (
                Key::Probe(db.clone()),
                Value::Probe(Probe {
                    node: h1.clone(),
                    epoch: Epoch(7),
                    result: Some(Err("no disk".to_owned())),
                }),
            ),
            (Key::Move(db.clone()), Value::Move(MoveRequest::new(None, order()))),
            (
                Key::Move(db.clone()),
                Value::Move(MoveRequest::new(Some(h1.clone()), Order::default())),
            ),
        ];

        for phase in [Phase::Starting, Phase::Active, Phase::Stopping, Phase::Stopped] {
            let state = State {
                epoch: Epoch(9),
                phase,
                start_took: Some(1),
                stop_took: None,
                since: u64::MAX,
            };
            all.push((Key::State(db.clone()), Value::State(state)));
        }

        let whys = [
            Why::First,
            Why::Dead { silent: 1500, fenced: None },
            Why::Dead { silent: 1500, fenced: Some(false) },
            Why::Rejoined,
            Why::GaveUp("3 restarts in 5s".to_owned()),
            Why::Late,
            Why::NoLink("eth1".into()),
            Why::Moved(order()),
            Why::Drained(Order::default()),
            Why::Left,
            Why::Failback,
            Why::Rollback("not ready".to_owned()),
            Why::Follows(db.clone()),
            Why::stopped("stopped by anna"),
            Why::Broken("h1: gave up".to_owned()),
        ];
        for why in whys {
            let owner =
                Owner { node: None, from: Some(h1.clone()), why, by: "h2".into(), since: 5 };
            all.push((Key::Owner(db.clone()), Value::Owner(owner.clone())));
            all.push((
                Key::Owner(db.clone()),
                Value::Owner(Owner { node: Some(h1.clone()), from: None, ..owner }),
            ));
        }

        all
    }

    #[test]
    fn every_entry_round_trips() {
        let prefix = Prefix::of("telescope");
        for (key, written) in sample_entries() {
            let stood = prefix.key(&key);
            let text = value(&written);
            assert_eq!(
                prefix.read(stood.as_bytes(), text.as_bytes()),
                Ok((key, written)),
                "{stood} {text}"
            );
            assert!(stood.as_str() > prefix.first() && stood < prefix.behind(), "{stood}");
        }
    }

    fn stopped(words: &str) -> String {
        format!(r#"{{"node":null,"why":{{"is":"stopped","words":"{words}"}},"by":"h1","since":0}}"#)
    }

    fn owner(why: Why) -> Value {
        Value::Owner(Owner { node: None, from: None, why, by: "h1".into(), since: 0 })
    }

    #[test]
    fn cleanups_and_stops_keep_the_forms_that_other_releases_read() {
        let prefix = Prefix::of("c");
        let failed_cleanup = Some("exit 32".to_owned());
        let unclean = Stop { clause: "stopped by ana".to_owned(), failed_cleanup };

        for (key, typed, name, text) in [
            (
                Key::Cleanup("db".into(), "h1".into()),
                Value::Avoid(Avoid { why: "exit 32".to_owned(), since: 2 }),
                "avoid/h1 cleanup",
                r#"{"why":"exit 32","since":2}"#,
            ),
            (
                Key::Move("db".into()),
                Value::Move(MoveRequest::stop(Order { by: "ana".to_owned(), text: None })),
                "move",
                r#"{"to":"no node","by":"ana"}"#,
            ),
            (
                Key::Owner("db".into()),
                owner(Why::Stopped(unclean)),
                "owner",
                stopped("stopped by ana; its cleanup failed: exit 32").as_str(),
            ),
        ] {
            let name = format!("/woodward/c/group/db/{name}");
            assert_eq!((prefix.key(&key), value(&typed)), (name.clone(), text.to_owned()));
            assert_eq!(prefix.read(name.as_bytes(), text.as_bytes()), Ok((key, typed)));
        }
    }

    #[test]
    fn an_incomplete_reason_of_a_stop_is_completed() {
        let read = read_value(&Key::Owner("db".into()), stopped("it has finished").as_bytes());
        assert_eq!(read, Ok(owner(Why::stopped("stopped: it has finished"))));
    }

    #[test]
    fn fields_from_a_newer_release_are_ignored() {
        let prefix = Prefix::of("c");
        let key = "/woodward/c/group/db/owner";
        let text =
            r#"{"node":"h1","weather":[1],"why":{"is":"dead","silent":3,"mood":"sad"},"by":"h2"}"#;
        let (_, read) = prefix.read(key.as_bytes(), text.as_bytes()).expect("it is read");
        let why = Why::Dead { silent: 3, fenced: None };
        assert_eq!(
            read,
            Value::Owner(Owner {
                node: Some("h1".into()),
                from: None,
                why,
                by: "h2".into(),
                since: 0
            })
        );
    }

    #[test]
    fn malformed_entries_give_an_error_and_never_a_panic() {
        let prefix = Prefix::of("c");
        let all = sample_entries();

        for (key, written) in &all {
            let stood = prefix.key(key);
            let text = value(written);
            for cut in 0..text.len() {
                let result = prefix.read(stood.as_bytes(), &text.as_bytes()[..cut]);
                assert!(
                    result.is_err() || matches!(key, Key::Beat(_)),
                    "{stood}: {cut} bytes of {text}"
                );
            }
            for malformed in
                ["null", "-1", "\"x\"", "[[[]]]", "{}", "\u{0}", "{\"why\":{\"is\":\"joy\"}}"]
            {
                assert!(
                    prefix.read(stood.as_bytes(), malformed.as_bytes()).is_err(),
                    "{stood}: {malformed}"
                );
            }
            assert!(prefix.read(stood.as_bytes(), &[0xff, 0xfe]).is_err());
        }

        for key in [
            "",
            "/",
            "/woodward/c/",
            "/woodward/c/node//beat",
            "/woodward/c/node/h1/beat/",
            "/woodward/c/group/db",
            "/woodward/d/maintenance",
            "/woodward/c/group/db/avoid",
        ] {
            assert_eq!(prefix.read_key(key), None, "{key}");
            assert!(prefix.read(key.as_bytes(), b"1").is_err());
        }

        let result =
            prefix.read(b"/woodward/c/node/h1/beat", b"x").expect_err("it is not a number");
        assert!(
            result.to_string().starts_with("cannot read /woodward/c/node/h1/beat in etcd: "),
            "{result}"
        );
    }
}
