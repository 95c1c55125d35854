//! Stores the cluster state in etcd 3.4, 3.5 or 3.6, through its JSON gateway. This needs plain
//! HTTP and no generated gRPC code. The main requests are transaction, range, watch, login and
//! status.
//!
//! | operation | how it is sent |
//! |---|---|
//! | a heartbeat | [`beats`]: hedged across the members; the result is unknown after two intervals |
//! | any other transaction | to the member that worked last; to the next only if it was certainly not sent |
//! | reading the state | to one member after another |
//! | a watch | [`watch`]: a stream from one member; from another if it ends or misses changes |
//!
//! [`member`] manages the addresses, connections and login of one member. [`credentials`] handles
//! rotated certificates and passwords.
//!
//! Only the members in the settings are used, because etcd may advertise addresses that this host
//! cannot reach. The **cluster ID** is fixed once more than half of the members report the same
//! one. From then on, responses with another ID are rejected, so that a reinstalled member cannot
//! give a node a separate cluster state.
//!
//! An etcd that was restored from a backup or replaced has lower revisions than the nodes have
//! seen. It is used again once an operator confirms it on one node ([`Store::raise`]). The
//! confirmation is stored in etcd with the cluster ID ([`gateway::StoredOffset`]), where the other
//! nodes read it. It adds an offset to all revisions, so that fencing tokens never decrease.
//! [`restore`] keeps the evidence of a restore intact.

mod beats;
mod credentials;
mod decisions;
mod fault;
mod gateway;
pub(crate) mod inventory;
mod jobs;
pub(crate) mod keys;
mod member;
mod notes;
mod restore;
#[cfg(test)]
mod tests;
mod watch;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::Instant;
use woodward_engine::cluster::{Answer, Condition, Key, Name, Transaction};
use woodward_host::net::http::Place;
use woodward_host::net::tls::{self, TlsError};
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

use self::credentials::Credentials;
pub use self::gateway::is_separate;
use self::gateway::{
    Header, RangeResponse, RevisionOffset, Status, StoredOffset, TxnResponse, Unchecked,
};
pub use self::gateway::{is_full, is_locked};
use self::member::{Member, Pool};
use super::codec::Prefix;
use super::{Later, Seat, Snapshot, Store, StoreError, Watched};

/// After a confirmed restore, revisions continue this far above the highest one that the confirming
/// node has seen. No other node can be that far ahead.
const REVISION_GAP: u64 = 1_000_000_000;

/// The shortest silence after which a member is probed for being dead. A busy member is not probed
/// sooner.
const MIN_SILENCE: Duration = Duration::from_millis(250);

/// etcd's default client port.
const DEFAULT_PORT: u16 = 2379;

/// The settings for connecting to etcd.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The addresses of all members, like `http://h1:2379`, `https://...` or `h1`.
    pub members: Vec<String>,
    /// The name of the cluster. Its keys are below `/woodward/CLUSTER/`.
    pub cluster: Name,
    /// This node's heartbeat interval, from which the timeouts are derived.
    pub beat: Duration,
    /// The etcd user, or `None` to connect without logging in.
    pub user: Option<User>,
    /// The certificates for https. With `None`, the system's CAs are trusted and no client
    /// certificate is sent.
    pub tls: Option<tls::Files>,
}

/// The credentials of an etcd user.
#[derive(Clone)]
pub struct User {
    /// The user name.
    pub name: String,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for User {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An error in the settings that prevents any connection attempt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// No member is configured.
    #[error("cannot use etcd: no member is configured")]
    Nobody,
    /// A member's address is invalid.
    #[error("cannot use {member} as a member of etcd: {why}")]
    Member {
        /// The address as it was given.
        member: String,
        /// What is wrong with the address.
        why: String,
    },
    /// The certificates cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A store in etcd. Cheap to clone; dropping the last clone closes all connections.
#[derive(Clone, Debug)]
pub struct Etcd(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    members: Vec<Arc<Member>>,
    common: Arc<Common>,
    prefix: Prefix,
    beat: arc_swap::ArcSwap<Duration>,
    /// The index of the member that last answered a request other than a heartbeat.
    preferred_member: AtomicUsize,
    /// A counter that rotates heartbeats among the members.
    heartbeat_rotation: AtomicUsize,
    /// Whether a query for etcd's leader is in progress.
    finding_leader: AtomicBool,
    /// The Raft term for which the leader is known.
    leader_term: AtomicU64,
    notes: notes::Notes,
    last_beat: restore::LastBeat,
    decisions: decisions::Known,
    /// The keys and values that the next confirmation of a restore writes.
    carried: Mutex<Vec<(String, String)>>,
}

/// The state that all members share.
#[derive(Debug)]
struct Common {
    credentials: Credentials,
    /// The prefix of the plain keys, if this client is used only for those.
    key_root: OnceLock<String>,
    /// The etcd cluster ID, or 0 until it has been determined.
    cluster: AtomicU64,
    /// The revision offset, once it has been read.
    base: Mutex<Option<RevisionOffset>>,
    /// The body of a range request whose response shows a member's cluster ID.
    identify_request: hyper::body::Bytes,
    /// The highest revision that a transaction of this client has returned.
    last_written: AtomicU64,
    /// The Raft term in the latest response. A new term may have a new leader.
    raft_term: AtomicU64,
}

impl Common {
    fn cluster(&self) -> Option<u64> {
        Some(self.cluster.load(Ordering::Acquire)).filter(|cluster| *cluster != 0)
    }

    fn base(&self) -> Option<RevisionOffset> {
        *self.base.locked()
    }

    fn set_base(&self, base: RevisionOffset) {
        *self.base.locked() = Some(base);
    }

    /// Checks that a response comes from the expected etcd cluster, and records its Raft term.
    fn check_header(&self, header: &Header) -> Result<(), String> {
        self.raft_term.fetch_max(header.raft_term, Ordering::Relaxed);
        match self.cluster() {
            _ if header.cluster_id == 0 => Err("invalid response: no cluster ID".to_owned()),
            Some(cluster) if cluster != header.cluster_id => Err(format!(
                "it belongs to another etcd cluster ({:x}, not {cluster:x})",
                header.cluster_id
            )),
            _ => Ok(()),
        }
    }
}

impl Etcd {
    /// Creates the client without sending a request, so an unreachable etcd is not an error here.
    /// Must be called within a tokio runtime.
    pub fn open(settings: Settings) -> Result<Etcd, OpenError> {
        Etcd::open_with_password_file(settings, None)
    }

    /// Like [`Etcd::open`], but rereads the user's password from the first line of `password_file`
    /// when that file changes.
    pub fn open_with_password_file(
        settings: Settings,
        password_file: Option<PathBuf>,
    ) -> Result<Etcd, OpenError> {
        let Settings { members, cluster, beat, user, tls } = settings;
        let mut places = Vec::new();
        for member in members {
            match Place::read(&member, Some(DEFAULT_PORT)) {
                Ok(place) if place.path == "/" => places.push((member, place)),
                Ok(place) => {
                    let why = format!("unexpected {} after the port", place.path);
                    return Err(OpenError::Member { member, why });
                }
                Err(why) if why == Place::HAS_LOGIN => {
                    let why = format!("{why}; set etcd_user and etcd_password_file instead");
                    return Err(OpenError::Member {
                        member: woodward_model::util::secrets::hide_login(&member),
                        why,
                    });
                }
                Err(why) => return Err(OpenError::Member { member, why }),
            }
        }

        if places.is_empty() {
            return Err(OpenError::Nobody);
        }
        // This is only a warning, because clusters that were set up this way must keep working
        // after an upgrade.
        if let Some((member, _)) =
            places.iter().find(|(_, place)| user.is_some() && place.is_exposed())
        {
            tracing::warn!(
                target: "woodward::cluster::store::etcd",
                "the etcd password is sent unencrypted to {member}; use https:// in the `etcd` setting"
            );
        }

        let secure = places.iter().any(|(_, place)| place.secure);
        let certificates = secure.then(|| tls.unwrap_or_default());
        let common = Arc::new(Common {
            credentials: Credentials::open(user, password_file, certificates)?,
            key_root: OnceLock::new(),
            cluster: AtomicU64::new(0),
            base: Mutex::new(None),
            identify_request: gateway::identify(&Prefix::of(&cluster)),
            last_written: AtomicU64::new(0),
            raft_term: AtomicU64::new(0),
        });

        let members = places
            .into_iter()
            .map(|(name, place)| Arc::new(Member::new(name, place, common.clone())));
        Ok(Etcd(Arc::new(Shared {
            members: members.collect(),
            common,
            prefix: Prefix::of(&cluster),
            beat: arc_swap::ArcSwap::from_pointee(beat),
            preferred_member: AtomicUsize::new(0),
            heartbeat_rotation: AtomicUsize::new(0),
            finding_leader: AtomicBool::new(false),
            leader_term: AtomicU64::new(0),
            notes: notes::Notes::default(),
            last_beat: restore::LastBeat::default(),
            decisions: decisions::Known::default(),
            carried: Mutex::default(),
        })))
    }
}

impl Shared {
    /// Returns the current heartbeat interval.
    fn beat(&self) -> Duration {
        **self.beat.load()
    }

    /// Returns the timeout for requests other than heartbeats. It is four heartbeat intervals, but
    /// never so short that a slow disk looks like a dead member, or so long that a takeover has
    /// to wait for one.
    fn request_timeout(&self) -> Duration {
        (self.beat() * 4).clamp(Duration::from_secs(1), Duration::from_secs(10))
    }

    /// Returns all members with their indices: the healthy ones first, and among those the one that
    /// answered last.
    fn members_by_preference(&self) -> Vec<(usize, Arc<Member>)> {
        let last = self.preferred_member.load(Ordering::Relaxed);
        let mut all: Vec<_> = self.members.iter().cloned().enumerate().collect();
        all.stable_sort_by_key(|(at, member)| (!member.is_healthy(), *at != last, *at));
        all
    }

    /// Determines the etcd cluster ID and the revision offset, unless they are already known.
    async fn ensure_identified(self: &Arc<Self>) -> Result<(), StoreError> {
        credentials::check_if_due(self);
        if self.common.cluster().is_none() {
            let (cluster, _) = self.majority().await?;
            // If another task has set the ID in the meantime, it has queried the same members.
            let settled = &self.common.cluster;
            if settled.compare_exchange(0, cluster, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                tracing::info!(target: "woodward::cluster::store::etcd", "using the etcd cluster {cluster:x}");
            }
        }
        if self.common.base().is_none() {
            let answer = self.range_from_any(gateway::get_offset(&self.prefix)).await?;
            self.common.set_base(self.offset_from_response(&answer).0);
        }
        Ok(())
    }

    /// Extracts the revision offset from a response, with the ID of the etcd cluster for which it
    /// was confirmed.
    fn offset_from_response(&self, answer: &RangeResponse) -> (RevisionOffset, Option<u64>) {
        let key = self.prefix.base();
        let Some(entry) = answer.kvs.iter().find(|entry| entry.key == key.as_bytes()) else {
            return (RevisionOffset::default(), None);
        };
        match serde_json::from_slice::<StoredOffset>(&entry.value) {
            Ok(StoredOffset { add, cluster }) => {
                (RevisionOffset { add, at: entry.mod_revision }, Some(cluster))
            }
            Err(error) => {
                tracing::warn!(target: "woodward::cluster::store::etcd", "cannot read {key} in etcd: {error}");
                (RevisionOffset { add: 0, at: entry.mod_revision }, None)
            }
        }
    }

    /// Returns the cluster ID that more than half of the members report, and those members.
    async fn majority(self: &Arc<Self>) -> Result<(u64, Vec<Arc<Member>>), StoreError> {
        let until = Instant::now() + self.request_timeout();
        let mut asked = JoinSet::new();
        for member in self.members.iter().cloned() {
            asked.spawn(boxed(async move { (member.identify(until).await, member) }));
        }

        let mut answers: Vec<(u64, Arc<Member>)> = Vec::new();
        let mut faults = Vec::new();
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((Ok(header), member)) => answers.push((header.cluster_id, member)),
                Ok((Err(fault), member)) => faults.push(fault.into_store_error(&member)),
                Err(_) => {}
            }

            let Some(last) = answers.last().map(|(cluster, _)| *cluster) else { continue };
            let alike = answers.iter().filter(|(cluster, _)| *cluster == last);
            let members: Vec<Arc<Member>> = alike.map(|(_, member)| member.clone()).collect();
            if members.len() * 2 > self.members.len() {
                asked.detach_all();
                let is_one =
                    self.require_one_etcd(&members, Instant::now() + self.request_timeout()).await;
                is_one.map_err(|fault| fault.into_store_error(&members[0]))?;
                return Ok((last, members));
            }
        }

        let mut clusters: Vec<u64> = answers.iter().map(|(cluster, _)| *cluster).collect();
        clusters.stable_sort();
        clusters.dedup();
        let of = self.members.len();
        Err(match faults.into_iter().next() {
            _ if clusters.len() > 1 => StoreError::Refused {
                member: "all its members".to_owned(),
                why:
                    "they belong to different etcd clusters, and no cluster has a majority of them"
                        .to_owned(),
            },
            Some(StoreError::Away { member, why }) if !answers.is_empty() => StoreError::Away {
                member,
                why: format!("{why}; more than half of the {of} members must respond at startup"),
            },
            Some(error) => error,
            None => StoreError::Away {
                member: "any member".to_owned(),
                why: "no member responds".to_owned(),
            },
        })
    }

    /// Finds etcd's leader in the background, if the Raft term has changed since the leader was
    /// last known.
    fn refresh_leader(self: &Arc<Self>) {
        let term = self.common.raft_term.load(Ordering::Relaxed);
        if term <= self.leader_term.load(Ordering::Relaxed)
            || self.finding_leader.swap(true, Ordering::AcqRel)
        {
            return;
        }

        let this = self.clone();
        spawn(async move {
            let until = Instant::now() + this.request_timeout();
            let mut asked = JoinSet::new();
            for member in &this.members {
                let member = member.clone();
                asked.spawn(boxed(async move { member.status(until).await }));
            }

            let mut newest = Status::default();
            let mut is_refused_by_all = true;
            while let Some(answer) = asked.join_next().await {
                is_refused_by_all &= matches!(&answer, Ok(Err(fault)) if fault.refused);
                if let Ok(Ok(status)) = answer
                    && status.leader != 0
                    && status.header.raft_term >= newest.header.raft_term
                {
                    newest = status;
                }
            }

            if newest.leader != 0 {
                for member in &this.members {
                    member.note_leader(newest.leader);
                }
                this.leader_term.fetch_max(newest.header.raft_term, Ordering::Relaxed);
            } else if is_refused_by_all {
                // All members refuse the status query, so repeating it in this term is pointless.
                this.leader_term.fetch_max(term, Ordering::Relaxed);
            }
            this.finding_leader.store(false, Ordering::Release);
        });
    }

    /// Sends a transaction to one member. It tries another member only if the transaction was
    /// certainly not applied.
    async fn commit(
        self: &Arc<Self>,
        transaction: &Transaction,
        note: &serde_json::Value,
    ) -> Answer {
        if self.ensure_identified().await.is_err() {
            return Answer::Unknown;
        }

        let base = self.common.base().unwrap_or_default();
        let encode = |value: &_| notes::encode(value, note);
        let witness = self.last_beat.witness(&self.prefix, base, transaction);
        let Some(body) =
            gateway::transaction(&self.prefix, base, witness.as_ref(), transaction, encode)
        else {
            return Answer::Refused;
        };

        // The engine repeats its own transactions, which all depend on a term. An operator's
        // request is sent only once, so it waits for a member that is slow.
        let is_repeated =
            transaction.conditions.iter().any(|Condition::At(key, _)| matches!(key, Key::Epoch(_)));

        let until = Instant::now() + self.request_timeout();
        for (at, member) in self.members_by_preference() {
            let answer = tokio::select! {
                biased;
                answer = member.request::<TxnResponse>(Pool::General, gateway::TXN, body.clone(), until) => answer,
                // The member's host may have just lost power, and a takeover must not wait for the
                // full timeout.
                () = member.wait_until_unresponsive((self.beat() / 2).max(MIN_SILENCE)), if is_repeated => return Answer::Unknown,
            };
            match answer {
                Ok(answer) => {
                    self.preferred_member.store(at, Ordering::Relaxed);
                    return self.interpret_txn_response(&answer, base, witness.as_ref());
                }
                Err(fault) if fault.maybe_applied => return Answer::Unknown,
                Err(_) => {}
            }
        }

        Answer::Unknown
    }

    fn interpret_txn_response(
        self: &Arc<Self>,
        answer: &TxnResponse,
        base: RevisionOffset,
        witness: Option<&restore::Witness>,
    ) -> Answer {
        self.refresh_leader();
        // A refusal would mean that another node has ended this node's term. The next read shows
        // the cause.
        if self.last_beat.explains(witness, answer) {
            return Answer::Unknown;
        }
        if !answer.succeeded {
            return Answer::Refused;
        }
        let revision = answer.header.revision;
        self.common.last_written.fetch_max(revision, Ordering::Relaxed);
        Answer::Done(base.to_cluster(revision))
    }

    /// Sends a range request once the cluster is identified. Reads are safe to repeat, so each
    /// member is tried in turn.
    async fn range(
        self: &Arc<Self>,
        body: hyper::body::Bytes,
    ) -> Result<RangeResponse, StoreError> {
        self.ensure_identified().await?;
        self.range_from_any(body).await
    }

    async fn range_from_any(
        self: &Arc<Self>,
        body: hyper::body::Bytes,
    ) -> Result<RangeResponse, StoreError> {
        let mut last = None;
        for (at, member) in self.members_by_preference() {
            let until = Instant::now() + self.request_timeout();
            match member
                .request::<RangeResponse>(Pool::General, gateway::RANGE, body.clone(), until)
                .await
            {
                Ok(answer) => {
                    self.preferred_member.store(at, Ordering::Relaxed);
                    self.refresh_leader();
                    return Ok(answer);
                }
                Err(fault) => last = Some(fault.into_store_error(&member)),
            }
        }
        Err(last.unwrap_or(StoreError::Away {
            member: "any member".to_owned(),
            why: "no member responds".to_owned(),
        }))
    }

    async fn read(self: &Arc<Self>) -> Result<Snapshot, StoreError> {
        let answer = match self.range(gateway::range(&self.prefix)).await {
            Ok(answer) => answer,
            Err(error @ StoreError::Refused { .. }) => match self.check_replacement().await {
                // The replacement has not been confirmed, so none of its contents are valid yet.
                Some(false) => return Ok(Snapshot::default()),
                Some(true) => self.range(gateway::range(&self.prefix)).await?,
                None => return Err(error),
            },
            Err(error) => return Err(error),
        };
        let (base, _) = self.offset_from_response(&answer);
        self.common.set_base(base);

        let revision_of =
            |key: &[u8]| answer.kvs.iter().find(|it| it.key == key).map(|it| it.mod_revision);
        if !self.last_beat.end_with_read(revision_of) {
            self.decisions.replace(&self.prefix, &answer.kvs);
        }

        let mut entries = Vec::new();
        for entry in answer.kvs.iter().filter(|entry| entry.key != self.prefix.base().as_bytes()) {
            match self.prefix.read(&entry.key, &entry.value) {
                Ok((key, value)) => {
                    self.notes.update(&key, &entry.value);
                    entries.push((key, base.to_cluster(entry.mod_revision), value));
                }
                Err(_) if self.prefix.is_decision(&entry.key) => {}
                Err(error) => tracing::warn!(target: "woodward::cluster::store::etcd", "{error}"),
            }
        }
        entries.stable_sort_by(|one: &(Key, _, _), other| one.0.cmp(&other.0));
        Ok(Snapshot { revision: base.to_cluster(answer.header.revision), entries })
    }

    /// Returns `None` unless the members now belong to another etcd cluster. Otherwise returns
    /// whether an operator has confirmed the new cluster, and if so switches to it.
    async fn check_replacement(self: &Arc<Self>) -> Option<bool> {
        let (cluster, members) = self.majority().await.ok()?;
        if Some(cluster) == self.common.cluster() {
            return None;
        }
        let answer = self
            .request_unchecked::<RangeResponse>(
                &members,
                gateway::RANGE,
                gateway::get_offset(&self.prefix),
            )
            .await?;
        let (base, of) = self.offset_from_response(&answer);
        if of != Some(cluster) {
            return Some(false);
        }
        self.adopt_cluster(cluster, base);
        Some(true)
    }

    fn adopt_cluster(&self, cluster: u64, base: RevisionOffset) {
        if self.common.cluster.swap(cluster, Ordering::AcqRel) != cluster {
            tracing::warn!(
                target: "woodward::cluster::store::etcd",
                "using the etcd cluster {cluster:x} from now on, as confirmed by an operator"
            );
        }
        self.common.set_base(base);
        for member in &self.members {
            member.close_idle_connections();
        }
    }

    /// Sends a request to the first of `members` that responds, without checking its cluster ID.
    async fn request_unchecked<T: DeserializeOwned + Default>(
        self: &Arc<Self>,
        members: &[Arc<Member>],
        path: &str,
        body: hyper::body::Bytes,
    ) -> Option<T> {
        for member in members {
            let until = Instant::now() + self.request_timeout();
            match member.request::<Unchecked<T>>(Pool::OneShot, path, body.clone(), until).await {
                Ok(Unchecked(answer)) => return Some(answer),
                // The member may have applied the request, so it must not be sent again.
                Err(fault) if fault.maybe_applied => return None,
                Err(_) => {}
            }
        }
        None
    }

    /// Makes revisions continue above `beyond`, in whichever etcd cluster the members now belong
    /// to.
    async fn raise(self: &Arc<Self>, beyond: u64) -> Option<Answer> {
        let (cluster, members) = self.majority().await.ok()?;
        let answer = self
            .request_unchecked::<RangeResponse>(
                &members,
                gateway::RANGE,
                gateway::get_offset(&self.prefix),
            )
            .await?;
        let (before, _) = self.offset_from_response(&answer);
        // The offset lifts even the oldest key, because a restore may have raised only etcd's own
        // revision.
        let add = beyond.saturating_add(REVISION_GAP).max(before.add);
        let carried = self.carried.locked().clone();
        let body =
            gateway::put_offset(&self.prefix, StoredOffset { add, cluster }, before.at, &carried);
        let done = self.request_unchecked::<TxnResponse>(&members, gateway::TXN, body).await?;
        if !done.succeeded {
            return Some(Answer::Refused);
        }
        let base = RevisionOffset { add, at: done.header.revision };
        self.adopt_cluster(cluster, base);
        Some(Answer::Done(base.to_cluster(done.header.revision)))
    }
}

impl Store for Etcd {
    fn set_beat(&self, beat: Duration) {
        self.0.beat.store(Arc::new(beat));
    }

    fn commit(&self, transaction: Transaction, beat: bool) -> Later<Answer> {
        let shared = self.0.clone();
        Box::pin(async move {
            if beat {
                beats::send_hedged(&shared, &transaction).await
            } else {
                shared.commit(&transaction, &serde_json::Value::Null).await
            }
        })
    }

    fn commit_with_note(&self, transaction: Transaction, note: serde_json::Value) -> Later<Answer> {
        let shared = self.0.clone();
        Box::pin(async move { shared.commit(&transaction, &note).await })
    }

    fn note(&self, group: &str) -> Option<serde_json::Value> {
        self.0.notes.get(group)
    }

    fn read(&self) -> Later<Result<Snapshot, StoreError>> {
        let shared = self.0.clone();
        Box::pin(async move { shared.read().await })
    }

    fn watch(&self, after: u64) -> UnboundedReceiver<Watched> {
        let (sender, receiver) = unbounded_channel();
        spawn(watch::run(self.0.clone(), after, None, sender));
        receiver
    }

    fn watch_nodes(&self, after: u64, nodes: &BTreeSet<Name>) -> UnboundedReceiver<Watched> {
        let (sender, receiver) = unbounded_channel();
        // Each range has its own stream, because the gateway does not reliably read a second
        // request from one.
        for range in self.0.prefix.ranges(nodes.iter()) {
            spawn(watch::run(self.0.clone(), after, Some(range), sender.clone()));
        }
        receiver
    }

    fn raise(&self, beyond: u64) -> Later<Answer> {
        let shared = self.0.clone();
        Box::pin(async move { shared.raise(beyond).await.unwrap_or(Answer::Unknown) })
    }

    fn members(&self) -> Vec<Seat> {
        self.0.members.iter().map(|member| member.seat()).collect()
    }
}
