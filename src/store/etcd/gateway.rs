//! What is said to the JSON gateway of etcd 3.4, 3.5 and 3.6, and what it answers: keys and values in base64, numbers of
//! 64 bits as texts, fields with their default left out.

use hyper::body::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use woodward_engine::cluster::{Condition, Transaction, Value, Write};

use crate::store::codec::{self, Prefix};

/// From where revisions are counted. etcd that was restored counts anew from where its backup was; what a person has let count
/// again goes on from beyond all that was seen before, by so much that is added to each of etcd's own revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// What is added.
    pub add: u64,
    /// etcd's own revision at which that was written; 0: never.
    pub at: u64,
}

impl Base {
    /// A revision as it is known here.
    pub fn count(self, own: u64) -> u64 {
        own.saturating_add(self.add)
    }

    /// The same as etcd has it; 0 (there is none) stays so. `None`: etcd cannot have it.
    pub fn own(self, revision: u64) -> Option<u64> {
        if revision == 0 { Some(0) } else { revision.checked_sub(self.add).filter(|own| *own > 0) }
    }
}

/// What stands in etcd of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// What is added to its revisions.
    pub add: u64,
    /// Of which etcd cluster a person has said that it counts.
    pub cluster: u64,
}

/// A transaction. One without writes reads something, or it would not be asked of all members. It is refused if the store
/// counts from elsewhere by now. `None`: it names a revision that cannot be.
pub fn transaction(prefix: &Prefix, base: Base, transaction: &Transaction) -> Option<Bytes> {
    encoded_transaction(prefix, base, transaction, codec::value)
}

/// Like [`transaction`], with `encode` turning the values into text.
pub fn encoded_transaction(
    prefix: &Prefix,
    base: Base,
    transaction: &Transaction,
    encode: impl Fn(&Value) -> String,
) -> Option<Bytes> {
    let is_at = |key: String, revision: u64| {
        json!({
            "key": base64(key.as_bytes()),
            "target": "MOD",
            "result": "EQUAL",
            "mod_revision": revision.to_string(),
        })
    };
    let mut compare = vec![is_at(prefix.base(), base.at)];
    for Condition::At(key, revision) in &transaction.conditions {
        compare.push(is_at(prefix.key(key), base.own(*revision)?));
    }
    let looked = json!({ "request_range": { "key": base64(prefix.first().as_bytes()) } });
    let mut success: Vec<_> = transaction
        .writes
        .iter()
        .map(|write| match write {
            Write::Put(key, value) => json!({ "request_put": {
                "key": base64(prefix.key(key).as_bytes()),
                "value": base64(encode(value).as_bytes()),
            } }),
            Write::Delete(key) => {
                json!({ "request_delete_range": { "key": base64(prefix.key(key).as_bytes()) } })
            }
        })
        .collect();
    if success.is_empty() {
        success.push(looked.clone());
    }
    Some(json!({ "compare": compare, "success": success, "failure": [looked] }).to_string().into())
}

/// Lets it count from there, if nobody else has said so since revision `at`.
pub fn count(prefix: &Prefix, counts: Counts, at: u64) -> Bytes {
    let key = base64(prefix.base().as_bytes());
    let value = serde_json::to_string(&counts).unwrap_or_default();
    json!({
        "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": at.to_string() }],
        "success": [{ "request_put": { "key": key, "value": base64(value.as_bytes()) } }],
    })
    .to_string()
    .into()
}

/// From where it counts.
pub fn counts(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.base().as_bytes()) }).to_string().into()
}

/// Who it is, asked of a member alone: a question that whoever may use the register may ask.
pub fn who(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.base().as_bytes()), "count_only": true, "serializable": true })
        .to_string()
        .into()
}

/// All keys of a cluster.
pub fn range(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.first().as_bytes()), "range_end": base64(prefix.behind().as_bytes()) })
        .to_string()
        .into()
}

/// No key, only where the store is.
pub fn revision(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.first().as_bytes()), "count_only": true }).to_string().into()
}

/// All changes from a revision on.
pub fn watch(prefix: &Prefix, from: u64) -> Bytes {
    json!({ "create_request": {
        "key": base64(prefix.first().as_bytes()),
        "range_end": base64(prefix.behind().as_bytes()),
        "start_revision": from.to_string(),
        "progress_notify": true,
    } })
    .to_string()
    .into()
}

/// A login.
pub fn login(name: &str, password: &str) -> Bytes {
    json!({ "name": name, "password": password }).to_string().into()
}

/// Let that member lead.
pub fn lead(member: u64) -> Bytes {
    json!({ "targetID": member.to_string() }).to_string().into()
}

/// Who answers, and when.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Header {
    #[serde(deserialize_with = "number")]
    pub cluster_id: u64,
    #[serde(deserialize_with = "number")]
    pub member_id: u64,
    #[serde(deserialize_with = "number")]
    pub revision: u64,
    #[serde(deserialize_with = "number")]
    pub raft_term: u64,
}

/// Where a member is asked for its state. Some releases tell it to administrators only (3.4.42 to 3.4.45, 3.5.28 to 3.5.31, 3.6.0
/// to 3.6.11).
pub const STATUS: &str = "/v3/maintenance/status";
/// Where keys are read.
pub const RANGE: &str = "/v3/kv/range";
/// Where transactions go.
pub const TXN: &str = "/v3/kv/txn";

/// Whether etcd says by these words that it has no room left.
pub fn is_full(words: &str) -> bool {
    words.contains("database space exceeded")
}

/// Whether etcd says by these words that it does not let this side in, or not to its register.
pub fn is_locked(words: &str) -> bool {
    let refusals = ["cannot log in", "permission denied"];
    refusals.iter().chain(&LOGIN).any(|refusal| words.contains(refusal))
}

/// What every answer has, but that to a change of the leader.
pub trait Headed {
    fn header(&self) -> Option<&Header>;
}

macro_rules! answers {
    ($($(#[$about:meta])* $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* })*) => { $(
        $(#[$about])*
        #[derive(Debug, Default, Deserialize)]
        #[serde(default)]
        pub struct $name {
            pub header: Header,
            $($(#[$attribute])* pub $field: $type,)*
        }
        impl Headed for $name {
            fn header(&self) -> Option<&Header> {
                Some(&self.header)
            }
        }
    )* };
}

answers! {
    /// To a transaction.
    Transacted { succeeded: bool }
    /// To a range.
    Ranged { kvs: Vec<Entry> }
    /// To a login.
    LoggedIn { token: String }
    /// To a question for its state.
    Status { #[serde(deserialize_with = "number")] leader: u64 }
    /// To a watch, one of many.
    Batch {
        events: Vec<Change>,
        canceled: bool,
        #[serde(deserialize_with = "number")] compact_revision: u64,
        cancel_reason: String,
        fragment: bool
    }
}

/// An answer that is read whoever gives it.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub struct Anybody<T>(pub T);

impl<T> Headed for Anybody<T> {
    fn header(&self) -> Option<&Header> {
        None
    }
}

/// To a change of the leader.
#[derive(Debug, Deserialize)]
pub struct Led {}

impl Headed for Led {
    fn header(&self) -> Option<&Header> {
        None
    }
}

/// A key with its value.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Entry {
    #[serde(deserialize_with = "bytes")]
    pub key: Vec<u8>,
    #[serde(deserialize_with = "bytes")]
    pub value: Vec<u8>,
    #[serde(deserialize_with = "number")]
    pub mod_revision: u64,
}

/// One change of a key; `PUT` is left out.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Change {
    #[serde(rename = "type")]
    pub kind: Kind,
    pub kv: Entry,
}

/// What a change is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Kind {
    #[default]
    Put,
    Delete,
}

/// One line of a watch.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Line {
    pub result: Option<Batch>,
    pub error: Option<Problem>,
}

/// Its words when it refuses; `code` is that of gRPC.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Problem {
    #[serde(alias = "grpc_code")]
    pub code: u32,
    pub message: String,
}

/// What releases say to a login that they do not take any more: its time is over, or somebody has changed users or roles. The
/// last one is said to whoever shows none, since logins were switched on.
const LOGIN: [&str; 4] = [
    "invalid auth token",
    "revision in header is old",
    "revision of auth store is old",
    "user name is empty",
];

impl Problem {
    /// Reads what came with another status than success.
    pub fn read(body: &[u8]) -> Option<Problem> {
        // 3.4 says the same under `error` and `message`.
        #[derive(Deserialize)]
        struct ErrorBody {
            #[serde(default)]
            code: u32,
            message: Option<String>,
            error: Option<String>,
        }
        let answer: ErrorBody = serde_json::from_slice(body).ok()?;
        Some(Problem { code: answer.code, message: answer.message.or(answer.error)? })
    }

    /// The login is over, or permissions have changed since: another login may help, and nothing was done.
    pub fn is_login(&self) -> bool {
        self.code == 16 || LOGIN.iter().any(|words| self.message.contains(words))
    }

    /// The store has no logins at all.
    pub fn is_open(&self) -> bool {
        self.message.contains("authentication is not enabled")
    }

    /// Nothing was done, for certain: wrong question (3), permission (7), no room (8), login (16).
    pub fn is_definite(&self) -> bool {
        matches!(self.code, 3 | 7 | 8 | 16) || self.is_login()
    }

    /// It cannot answer just now (4: too late, 14: no leader, it is being stopped), rather than will not.
    pub fn is_passing(&self) -> bool {
        matches!(self.code, 4 | 14)
    }

    /// Its words, and what helps where that is known.
    pub fn describe(&self) -> String {
        let words = self.message.strip_prefix("etcdserver: ").unwrap_or(&self.message);
        let words: String = words.chars().take(300).flat_map(char::escape_debug).collect();
        let help = if is_full(&self.message) {
            " (compact and defragment it, then etcdctl alarm disarm)"
        } else if self.message.contains("too many operations") {
            " (its --max-txn-ops is too small)"
        } else if self.message.contains("permission denied") {
            " (its user needs read and write below /woodward/)"
        } else if self.message.contains("user name is empty") {
            " (etcd requires a login: set etcd_user and etcd_password_file)"
        } else {
            ""
        };
        format!("etcd reports: {words}{help}")
    }
}

/// A number that may stand as a text.
fn number<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        Number(u64),
        Text(String),
    }
    match Either::deserialize(deserializer)? {
        Either::Number(number) => Ok(number),
        Either::Text(text) => text.parse().map_err(serde::de::Error::custom),
    }
}

fn bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(deserializer)?;
    from_base64(&text).ok_or_else(|| serde::de::Error::custom("invalid base64"))
}

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

/// RFC 4648, section 4.
pub fn base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for three in bytes.chunks(3) {
        let bits =
            three.iter().fold(0u32, |bits, byte| bits << 8 | u32::from(*byte)) << (8 * (3 - three.len()));
        for place in 0..4 {
            let letter = LETTERS[(bits >> (18 - 6 * place) & 63) as usize];
            text.push(if place <= three.len() { char::from(letter) } else { '=' });
        }
    }
    text
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=');
    let mut bytes = Vec::with_capacity(text.len() * 3 / 4);
    let (mut bits, mut held) = (0u32, 0);
    for letter in text.bytes() {
        let six = LETTERS.iter().position(|l| *l == letter)?;
        bits = bits << 6 | u32::try_from(six).ok()?;
        held += 6;
        if held >= 8 {
            held -= 8;
            bytes.push((bits >> held & 255) as u8);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_that_of_the_rfc() {
        for (plain, text) in [
            ("", ""),
            ("f", "Zg=="),
            ("fo", "Zm8="),
            ("foo", "Zm9v"),
            ("foob", "Zm9vYg=="),
            ("fooba", "Zm9vYmE="),
        ] {
            assert_eq!(base64(plain.as_bytes()), text);
            assert_eq!(from_base64(text).as_deref(), Some(plain.as_bytes()));
        }
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(from_base64(&base64(&all)), Some(all));
        assert_eq!(from_base64("Zm9v!"), None);
    }

    #[test]
    fn a_login_that_is_not_taken_any_more_is_known_by_the_words_of_every_release() {
        for body in [
            r#"{"error":"etcdserver: invalid auth token","code":16}"#,
            r#"{"code":3,"message":"etcdserver: revision of auth store is old"}"#,
            r#"{"code":3,"message":"etcdserver: user name is empty"}"#,
        ] {
            assert!(Problem::read(body.as_bytes()).expect("it is read").is_login(), "{body}");
        }
        let wrong = br#"{"code":3,"message":"etcdserver: duplicate key given in txn request"}"#;
        assert!(!Problem::read(wrong).expect("it is read").is_login());
    }

    #[test]
    fn revisions_count_on_from_where_they_were_let_count() {
        let base = Base { add: 1000, at: 7 };
        assert_eq!((base.count(9), base.own(1009), base.own(0)), (1009, Some(9), Some(0)));
        assert_eq!((base.own(900), base.own(1000)), (None, None), "of before");
        let prefix = Prefix::of("c");
        let at = |revision| Transaction {
            conditions: vec![Condition::At(woodward_engine::cluster::Key::Maintenance, revision)],
            writes: Vec::new(),
        };
        assert!(transaction(&prefix, base, &at(900)).is_none());
        let body = transaction(&prefix, base, &at(1009)).expect("it can be");
        let body = String::from_utf8_lossy(&body).into_owned();
        assert!(body.contains("\"mod_revision\":\"7\"") && body.contains("\"mod_revision\":\"9\""), "{body}");
    }

    #[test]
    fn answers_are_read_with_numbers_as_texts_and_defaults_left_out() {
        let line = r#"{"result":{"header":{"cluster_id":"1","member_id":18446744073709551615,"revision":"7"},
            "events":[{"kv":{"key":"YQ==","mod_revision":"7","value":"MQ=="}},{"type":"DELETE","kv":{"key":"Yg=="}}]}}"#;
        let batch = serde_json::from_str::<Line>(line).expect("it is read").result.expect("a result");
        assert_eq!((batch.header.member_id, batch.header.revision), (u64::MAX, 7));
        assert_eq!((batch.events[0].kind, &batch.events[0].kv.key[..]), (Kind::Put, &b"a"[..]));
        assert_eq!(batch.events[1].kind, Kind::Delete);
        let full = br#"{"error":"etcdserver: mvcc: database space exceeded","code":8}"#;
        let problem = Problem::read(full).expect("it is read");
        assert!(
            problem.is_definite() && problem.describe().contains("alarm disarm"),
            "{}",
            problem.describe()
        );
        for odd in [&b"[]"[..], b"<html>", b"", b"{}"] {
            assert_eq!(Problem::read(odd), None);
        }
    }
}
