//! Plain keys outside the cluster state: writing them, with or without an expiry, and following a
//! prefix.
//!
//! No decision about where a group runs depends on these keys, so revisions and their offset play
//! no part.

use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::Etcd;
use super::fault::MemberFault;
use super::gateway::{
    self, ChangeKind, HasHeader, KeyValue, RangeResponse, TxnResponse, Unchecked, WatchLine, base64,
};
use super::member::Pool;
use crate::cluster::store::StoreError;

/// The most writes in one transaction. etcd's default limit is 128.
const MAX_WRITES: usize = 100;
/// etcd reports progress on an idle watch every ten minutes, so a longer silence means that it
/// hangs.
const MAX_SILENCE: Duration = Duration::from_secs(25 * 60);
/// The maximum length of a line of a watch in bytes.
const MAX_LINE: usize = 64 << 20;

/// The ID of an etcd lease, with which keys expire unless it is renewed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Expiry(String);

/// How much is left of an [`Expiry`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLeft {
    seconds: i64,
    raft_term: u64,
}

impl TimeLeft {
    /// Returns whether the holder has renewed the expiry since `earlier`. A new leader of etcd also
    /// gives every lease its full time, which says nothing about the holder.
    pub(crate) fn is_renewed_since(self, earlier: TimeLeft) -> bool {
        self.raft_term == earlier.raft_term && earlier.seconds > 0 && self.seconds > earlier.seconds
    }
}

/// A key as etcd has stored it.
#[derive(Clone)]
pub(crate) struct StoredKey {
    pub key: String,
    pub value: Vec<u8>,
    pub expiry: Option<Expiry>,
}

/// A change to one key.
pub(crate) enum KeyWrite {
    Put { key: String, value: String, expiry: Option<Expiry> },
    Delete { key: String },
}

/// What [`Etcd::follow_prefix`] reports. The keys do not include the prefix.
pub(crate) enum KeyEvent {
    /// All keys with their values. This is the first event.
    Listed(Vec<StoredKey>),
    Written(StoredKey),
    Deleted(String),
}

impl Etcd {
    /// Declares that this client is used only for plain keys below `root`. If etcd denies access to
    /// them, the error names `root`, and the caller has to log it.
    pub(crate) fn use_for_keys_below(&self, root: &str) {
        self.0.common.key_root.get_or_init(|| root.to_owned());
    }

    /// Writes keys unconditionally.
    pub(crate) async fn write_keys(&self, writes: &[KeyWrite]) -> Result<(), StoreError> {
        let operation = |write: &KeyWrite| match write {
            KeyWrite::Put { key, value, expiry } => json!({ "request_put": {
                "key": base64(key.as_bytes()),
                "value": base64(value.as_bytes()),
                "lease": expiry.as_ref().map_or("0", |expiry| &expiry.0),
            } }),
            KeyWrite::Delete { key } => {
                json!({ "request_delete_range": { "key": base64(key.as_bytes()) } })
            }
        };
        for part in writes.chunks(MAX_WRITES) {
            let body = json!({ "success": part.iter().map(operation).collect::<Vec<_>>() });
            self.request_from_any::<TxnResponse>(gateway::TXN, &body).await?;
        }
        Ok(())
    }

    /// Keeps the login valid at the member that the next write goes to. It does nothing without a
    /// user.
    pub(crate) async fn keep_logged_in(&self) {
        let common = &self.0.common;
        let Some(root) = common.key_root.get() else { return };
        if common.credentials.login.is_none() {
            return;
        }

        for member in &self.0.members {
            member.forget_expiring_login();
        }
        let body =
            json!({ "key": base64(root.as_bytes()), "count_only": true, "serializable": true });
        // After a failure, the next write logs in.
        let _ = self.request_in_turn::<RangeResponse>(gateway::RANGE, &body).await;
    }

    /// Creates an expiry that lasts for `time` from now and from each renewal.
    pub(crate) async fn grant_expiry(&self, time: Duration) -> Result<Expiry, StoreError> {
        let body = json!({ "TTL": time.as_secs().to_string() });
        let Unchecked::<Value>(response) = self.request_from_any("/v3/lease/grant", &body).await?;
        let id = response["ID"].as_str().ok_or_else(|| StoreError::Refused {
            member: "any member".to_owned(),
            why: "invalid response: no lease ID".to_owned(),
        })?;
        Ok(Expiry(id.to_owned()))
    }

    /// Renews an expiry. Returns `false` if it has passed, so that its keys are gone.
    pub(crate) async fn renew_expiry(&self, expiry: &Expiry) -> Result<bool, StoreError> {
        let body = json!({ "ID": expiry.0 });
        let Unchecked::<Value>(response) =
            self.request_from_any("/v3/lease/keepalive", &body).await?;
        Ok(response["result"]["TTL"]
            .as_str()
            .and_then(|left| left.parse::<i64>().ok())
            .is_some_and(|left| left > 0))
    }

    /// Returns how much is left of an expiry, without renewing it.
    pub(crate) async fn time_left(&self, expiry: &Expiry) -> Result<TimeLeft, StoreError> {
        let body = json!({ "ID": expiry.0 });
        let Unchecked::<Value>(response) =
            self.request_from_any("/v3/lease/timetolive", &body).await?;

        Ok(TimeLeft {
            seconds: response["TTL"].as_str().and_then(|left| left.parse().ok()).unwrap_or(0),
            raft_term: response["header"]["raft_term"]
                .as_str()
                .and_then(|term| term.parse().ok())
                .unwrap_or(0),
        })
    }

    /// Reports the keys below `prefix`, which must end with a slash, and then every change to them.
    /// It sends no further requests, and returns only with the error that ended the watch.
    pub(crate) async fn follow_prefix(
        &self,
        prefix: &str,
        mut report: impl FnMut(KeyEvent),
    ) -> StoreError {
        let first = base64(prefix.as_bytes());
        let end = base64(format!("{}0", prefix.strip_suffix('/').unwrap_or(prefix)).as_bytes());
        let name = |key: &[u8]| {
            String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()).into_owned()
        };
        let stored = |entry: KeyValue| StoredKey {
            key: name(&entry.key),
            value: entry.value,
            expiry: entry.lease.filter(|id| id != "0").map(Expiry),
        };

        let range = json!({ "key": first, "range_end": end });
        let listed: RangeResponse = match self.request_from_any(gateway::RANGE, &range).await {
            Ok(listed) => listed,
            Err(error) => return error,
        };

        let member = self.0.members[self.0.preferred_member.load(Ordering::Relaxed)].clone();
        let watch = json!({ "create_request": {
            "key": first,
            "range_end": end,
            "start_revision": (listed.header.revision + 1).to_string(),
            "progress_notify": true,
        } });
        // Dropping `_connection` would end the stream.
        let (_connection, mut lines) = match member
            .stream("/v3/watch", watch.to_string().into(), self.0.request_timeout())
            .await
        {
            Ok(stream) => stream,
            Err(fault) => return fault.into_store_error(&member),
        };

        report(KeyEvent::Listed(listed.kvs.into_iter().map(stored).collect()));

        let mut rest = Vec::new();
        let why = 'watch: loop {
            match timeout(MAX_SILENCE, lines.frame()).await {
                Ok(Some(Ok(frame))) => {
                    rest.extend_from_slice(&frame.into_data().unwrap_or_default())
                }
                Ok(Some(Err(_)) | None) => break "the connection was lost".to_owned(),
                Err(_) => break "its watch stream timed out without data".to_owned(),
            }

            while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = rest.drain(..=end).collect();
                let batch = match serde_json::from_slice::<WatchLine>(&line) {
                    Ok(WatchLine { error: Some(problem), .. }) => break 'watch problem.describe(),
                    Ok(WatchLine { result, .. }) => result.unwrap_or_default(),
                    Err(error) => break 'watch format!("invalid watch response: {error}"),
                };
                if batch.canceled || batch.compact_revision > 0 {
                    member.forget_login();
                    break 'watch "it cancelled the watch".to_owned();
                }
                for change in batch.events {
                    report(match change.kind {
                        ChangeKind::Put => KeyEvent::Written(stored(change.kv)),
                        ChangeKind::Delete => KeyEvent::Deleted(name(&change.kv.key)),
                    });
                }
            }

            if rest.len() > MAX_LINE {
                break "invalid watch response: unterminated line".to_owned();
            }
        };

        member.mark_slow();
        MemberFault::unreachable(false, why).into_store_error(&member)
    }

    /// Like [`Etcd::request_in_turn`], but accepts an etcd cluster that has been replaced.
    async fn request_from_any<T: DeserializeOwned + HasHeader>(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<T, StoreError> {
        self.0.ensure_identified().await?;
        let mut response = self.request_in_turn(path, body).await;
        if let (Err(StoreError::Refused { why, .. }), Some(root)) =
            (&mut response, self.0.common.key_root.get())
            && let Some(refusal) = why.strip_suffix(gateway::ACCESS_ADVICE)
        {
            *why = format!("{refusal} (its user needs read and write below {root})");
        } else if matches!(response, Err(StoreError::Refused { .. })) {
            // etcd may have been replaced. Their owners write these keys again, so no operator has
            // to confirm it.
            self.0.common.cluster.store(0, Ordering::Release);
        }
        response
    }

    /// Sends a request that is safe to repeat to one member after another.
    pub(super) async fn request_in_turn<T: DeserializeOwned + HasHeader>(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<T, StoreError> {
        let shared = &self.0;
        shared.ensure_identified().await?;
        let mut last = StoreError::Away {
            member: "any member".to_owned(),
            why: "no member responds".to_owned(),
        };
        for (at, member) in shared.members_by_preference() {
            let until = Instant::now() + shared.request_timeout();
            match member.request(Pool::General, path, body.to_string().into(), until).await {
                Ok(response) => {
                    shared.preferred_member.store(at, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(fault) => last = fault.into_store_error(&member),
            }
        }
        Err(last)
    }
}
