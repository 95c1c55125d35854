//! The requests and responses of the JSON gateway of etcd 3.4, 3.5 and 3.6. Keys and values are
//! base64, 64-bit numbers are strings, and fields with default values are omitted.

use base64ct::{Base64, Encoding};
use hyper::body::Bytes;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;
use woodward_engine::cluster::{Condition, Transaction, Value, Write};

use super::restore::Witness;
use crate::cluster::store::codec::Prefix;

/// The offset that is added to etcd's own revisions.
///
/// A restored etcd continues from the revision of its backup. Once an operator has confirmed the
/// restore, this offset lifts its revisions above all that were seen before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevisionOffset {
    /// The number that is added to each of etcd's revisions.
    pub add: u64,
    /// etcd's own revision at which the offset was written, or 0 if it never was.
    pub at: u64,
}

impl RevisionOffset {
    /// Converts one of etcd's revisions to the revision that the cluster uses.
    pub fn to_cluster(self, own: u64) -> u64 {
        own.saturating_add(self.add)
    }

    /// Converts a cluster revision to etcd's own. 0, which stands for a missing key, stays 0.
    /// Returns `None` for a revision from before the offset.
    pub fn to_etcd(self, revision: u64) -> Option<u64> {
        if revision == 0 { Some(0) } else { revision.checked_sub(self.add).filter(|own| *own > 0) }
    }
}

/// The revision offset as it is stored in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredOffset {
    /// The number that is added to each of etcd's revisions.
    pub add: u64,
    /// The ID of the etcd cluster that the operator confirmed.
    pub cluster: u64,
}

/// Builds a transaction request, which etcd refuses if the revision offset has changed. Returns
/// `None` if a condition names an impossible revision. It also requires `witness`, and `encode`
/// turns values into text.
///
/// A transaction without writes gets a read, because etcd would otherwise answer it without
/// consulting the other members.
pub(super) fn transaction(
    prefix: &Prefix,
    base: RevisionOffset,
    witness: Option<&Witness>,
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
        compare.push(is_at(prefix.key(key), base.to_etcd(*revision)?));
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

    let (condition, failure) = witness.map(Witness::condition).unzip();
    compare.extend(condition);
    let failure = failure.unwrap_or(looked);

    Some(json!({ "compare": compare, "success": success, "failure": [failure] }).to_string().into())
}

/// Builds a request that stores a new revision offset, unless the offset has been changed since
/// revision `at`. It also writes the keys and values in `carried`.
pub(crate) fn put_offset(
    prefix: &Prefix,
    counts: StoredOffset,
    at: u64,
    carried: &[(String, String)],
) -> Bytes {
    let key = base64(prefix.base().as_bytes());
    let offset = (prefix.base(), serde_json::to_string(&counts).unwrap_or_default());
    let put = |(key, value): &(String, String)| json!({ "request_put": { "key": base64(key.as_bytes()), "value": base64(value.as_bytes()) } });

    json!({
        "compare": [{ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": at.to_string() }],
        "success": carried.iter().chain([&offset]).map(put).collect::<Vec<_>>(),
    })
    .to_string()
    .into()
}

/// Builds a request that reads the revision offset.
pub(crate) fn get_offset(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.base().as_bytes()) }).to_string().into()
}

/// Builds a request that a member answers by itself, to learn its IDs. Any user with access to the
/// cluster state may send it.
pub(crate) fn identify(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.base().as_bytes()), "count_only": true, "serializable": true })
        .to_string()
        .into()
}

/// Builds a request that reads all keys of a cluster.
pub(crate) fn range(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.first().as_bytes()), "range_end": base64(prefix.behind().as_bytes()) })
        .to_string()
        .into()
}

/// Builds a request that returns only the current revision.
pub(crate) fn revision(prefix: &Prefix) -> Bytes {
    json!({ "key": base64(prefix.first().as_bytes()), "count_only": true }).to_string().into()
}

/// Builds a request that watches all changes from the revision `from` on.
pub(crate) fn watch(prefix: &Prefix, from: u64) -> Bytes {
    watch_range(prefix.first(), &prefix.behind(), from)
}

/// Like [`watch`], for the keys from `first` up to but not including `end`.
pub(crate) fn watch_range(first: &str, end: &str, from: u64) -> Bytes {
    json!({ "create_request": {
        "key": base64(first.as_bytes()),
        "range_end": base64(end.as_bytes()),
        "start_revision": from.to_string(),
        "progress_notify": true,
    } })
    .to_string()
    .into()
}

/// Builds a login request.
pub(crate) fn login(name: &str, password: &str) -> Bytes {
    json!({ "name": name, "password": password }).to_string().into()
}

/// The response header, which identifies the member and its current revision.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Header {
    #[serde(deserialize_with = "number")]
    pub cluster_id: u64,
    #[serde(deserialize_with = "number")]
    pub member_id: u64,
    #[serde(deserialize_with = "number")]
    pub revision: u64,
    #[serde(deserialize_with = "number")]
    pub raft_term: u64,
}

/// The status endpoint. Some releases restrict it to administrators (3.4.42 to 3.4.45, 3.5.28 to
/// 3.5.31, 3.6.0 to 3.6.11).
pub(crate) const STATUS: &str = "/v3/maintenance/status";
/// The endpoint that lists the members.
pub(crate) const MEMBERS: &str = "/v3/cluster/member/list";
/// The endpoint for reading keys.
pub(crate) const RANGE: &str = "/v3/kv/range";
/// The endpoint for transactions.
pub(crate) const TXN: &str = "/v3/kv/txn";

/// Returns whether this error message means that etcd has reached its quota.
pub fn is_full(message: &str) -> bool {
    message.contains("database space exceeded")
}

/// The start of the fault of members that do not form one cluster.
pub(crate) const SEPARATE: &str = "the members are separate etcd clusters";

/// Returns whether this error message means that the members do not form one cluster.
pub fn is_separate(message: &str) -> bool {
    message.contains(SEPARATE)
}

/// Returns whether this error message means that etcd rejects the login or denies access to the
/// cluster state.
pub fn is_locked(message: &str) -> bool {
    let refusals = ["cannot log in", "permission denied"];
    refusals.iter().chain(&STALE_LOGIN_MESSAGES).any(|refusal| message.contains(refusal))
}

/// The advice that follows etcd's "permission denied".
pub(crate) const ACCESS_ADVICE: &str = " (its user needs read and write below /woodward/)";

/// Gives access to a response's header. A response that returns `None` is exempt from the check of
/// the cluster ID.
pub(crate) trait HasHeader {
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
        impl HasHeader for $name {
            fn header(&self) -> Option<&Header> {
                Some(&self.header)
            }
        }
    )* };
}

answers! {
    /// The response to a transaction.
    TxnResponse { succeeded: bool, responses: Vec<serde_json::Value> }
    /// The response to a range request.
    RangeResponse { kvs: Vec<KeyValue> }
    /// The response to a login.
    LoginResponse { token: String }
    /// The response to a status query.
    Status { #[serde(deserialize_with = "number")] leader: u64 }
    /// One of the responses in a watch stream.
    Batch {
        events: Vec<Change>,
        canceled: bool,
        #[serde(deserialize_with = "number")] compact_revision: u64,
        cancel_reason: String,
        fragment: bool
    }
}

/// A response whose cluster ID is not checked.
#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
pub(crate) struct Unchecked<T>(pub T);

impl<T> HasHeader for Unchecked<T> {
    fn header(&self) -> Option<&Header> {
        None
    }
}

/// A key with its value and the revision of its last write.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyValue {
    #[serde(deserialize_with = "bytes")]
    pub key: Vec<u8>,
    #[serde(deserialize_with = "bytes")]
    pub value: Vec<u8>,
    #[serde(deserialize_with = "number")]
    pub mod_revision: u64,
    /// The ID of the key's lease, if it has one.
    pub lease: Option<String>,
}

/// One change of a key. etcd omits the type if it is `PUT`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    #[serde(rename = "type")]
    pub kind: ChangeKind,
    pub kv: KeyValue,
}

/// The type of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) enum ChangeKind {
    #[default]
    Put,
    Delete,
}

/// One line of a watch stream.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct WatchLine {
    pub result: Option<Batch>,
    pub error: Option<ErrorResponse>,
}

/// An error response from etcd. `code` is a gRPC status code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ErrorResponse {
    #[serde(alias = "grpc_code")]
    pub code: u32,
    pub message: String,
}

/// The messages with which etcd releases reject an auth token that has expired or predates a change
/// of users or roles. The last one is for a client without a token after authentication was
/// enabled.
const STALE_LOGIN_MESSAGES: [&str; 4] = [
    "invalid auth token",
    "revision in header is old",
    "revision of auth store is old",
    "user name is empty",
];

impl ErrorResponse {
    /// Parses the body of a response whose HTTP status is not success.
    pub fn parse(body: &[u8]) -> Option<ErrorResponse> {
        // etcd 3.4 sends the same text as both `error` and `message`.
        #[derive(Deserialize)]
        struct ErrorBody {
            #[serde(default)]
            code: u32,
            message: Option<String>,
            error: Option<String>,
        }
        let answer: ErrorBody = serde_json::from_slice(body).ok()?;
        Some(ErrorResponse { code: answer.code, message: answer.message.or(answer.error)? })
    }

    /// Returns whether the auth token is stale. The request was not applied, and a new login may
    /// help.
    pub fn needs_login(&self) -> bool {
        self.code == 16 || STALE_LOGIN_MESSAGES.iter().any(|message| self.message.contains(message))
    }

    /// Returns whether etcd has authentication disabled.
    pub fn is_auth_disabled(&self) -> bool {
        self.message.contains("authentication is not enabled")
    }

    /// Returns whether the request was certainly not applied: invalid argument (3), permission
    /// denied (7), quota exceeded (8) or unauthenticated (16).
    pub fn is_definite(&self) -> bool {
        matches!(self.code, 3 | 7 | 8 | 16) || self.needs_login()
    }

    /// Returns whether the error is temporary: deadline exceeded (4), or unavailable (14) because
    /// there is no leader or etcd is stopping.
    pub fn is_transient(&self) -> bool {
        matches!(self.code, 4 | 14)
    }

    /// Returns whether the JSON gateway could not reach its own member. Over TLS it presents the
    /// server's certificate as a client, and the member hangs up if that certificate is only
    /// for servers.
    fn is_gateway_cut_off(&self) -> bool {
        let signs = [
            "broken pipe",
            "connection closed",
            "connection reset",
            "bad certificate",
            "transport is closing",
        ];
        self.code == 14 && signs.iter().any(|sign| self.message.contains(sign))
    }

    /// Returns etcd's message, with advice if a remedy is known.
    pub fn describe(&self) -> String {
        let message = self.message.strip_prefix("etcdserver: ").unwrap_or(&self.message);
        let message: String = message.chars().take(300).flat_map(char::escape_debug).collect();
        let help = if is_full(&self.message) {
            " (compact and defragment the etcd database, then run etcdctl alarm disarm)"
        } else if self.message.contains("too many operations") {
            " (increase etcd's --max-txn-ops)"
        } else if self.message.contains("permission denied") {
            ACCESS_ADVICE
        } else if self.message.contains("user name is empty") {
            " (etcd requires a login: set etcd_user and etcd_password_file)"
        } else if self.is_gateway_cut_off() {
            " (if this persists and etcd runs with --client-cert-auth, give etcd's own certificate the extended key usage clientAuth as well as serverAuth)"
        } else {
            ""
        };
        format!("etcd reports: {message}{help}")
    }
}

/// Deserializes a number that may be written as a string.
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

/// Encodes `bytes` as base64 (RFC 4648, section 4).
pub(crate) fn base64(bytes: &[u8]) -> String {
    Base64::encode_string(bytes)
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    Base64::decode_vec(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::store::codec;

    #[test]
    fn base64_matches_the_rfc_examples() {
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
    fn a_stale_login_is_recognized_in_every_etcd_release() {
        for body in [
            r#"{"error":"etcdserver: invalid auth token","code":16}"#,
            r#"{"code":3,"message":"etcdserver: revision of auth store is old"}"#,
            r#"{"code":3,"message":"etcdserver: user name is empty"}"#,
        ] {
            assert!(
                ErrorResponse::parse(body.as_bytes()).expect("it is read").needs_login(),
                "{body}"
            );
        }
        let wrong = br#"{"code":3,"message":"etcdserver: duplicate key given in txn request"}"#;
        assert!(!ErrorResponse::parse(wrong).expect("it is read").needs_login());
    }

    #[test]
    fn revisions_are_converted_with_the_offset() {
        let base = RevisionOffset { add: 1000, at: 7 };
        assert_eq!(
            (base.to_cluster(9), base.to_etcd(1009), base.to_etcd(0)),
            (1009, Some(9), Some(0))
        );
        assert_eq!((base.to_etcd(900), base.to_etcd(1000)), (None, None), "of before");
        let prefix = Prefix::of("c");
        let at = |revision| Transaction {
            conditions: vec![Condition::At(woodward_engine::cluster::Key::Maintenance, revision)],
            writes: Vec::new(),
        };
        assert!(transaction(&prefix, base, None, &at(900), codec::value).is_none());
        let body = transaction(&prefix, base, None, &at(1009), codec::value).expect("it can be");
        let body = String::from_utf8_lossy(&body).into_owned();
        assert!(
            body.contains("\"mod_revision\":\"7\"") && body.contains("\"mod_revision\":\"9\""),
            "{body}"
        );
    }

    #[test]
    fn responses_with_string_numbers_and_omitted_defaults_are_parsed() {
        let line = r#"{"result":{"header":{"cluster_id":"1","member_id":18446744073709551615,"revision":"7"},
            "events":[{"kv":{"key":"YQ==","mod_revision":"7","value":"MQ=="}},{"type":"DELETE","kv":{"key":"Yg=="}}]}}"#;
        let batch =
            serde_json::from_str::<WatchLine>(line).expect("it is read").result.expect("a result");
        assert_eq!((batch.header.member_id, batch.header.revision), (u64::MAX, 7));
        assert_eq!(
            (batch.events[0].kind, &batch.events[0].kv.key[..]),
            (ChangeKind::Put, &b"a"[..])
        );
        assert_eq!(batch.events[1].kind, ChangeKind::Delete);
        let full = br#"{"error":"etcdserver: mvcc: database space exceeded","code":8}"#;
        let problem = ErrorResponse::parse(full).expect("it is read");
        assert!(
            problem.is_definite() && problem.describe().contains("alarm disarm"),
            "{}",
            problem.describe()
        );
        for odd in [&b"[]"[..], b"<html>", b"", b"{}"] {
            assert_eq!(ErrorResponse::parse(odd), None);
        }
    }
}
