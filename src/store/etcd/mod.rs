//! The register in etcd 3.4, 3.5 or 3.6, by its JSON gateway: no code made from its protocol's description, one connection
//! like that of any browser. Five questions are all that is asked: transaction, range, watch, login, state.
//!
//! | what | how |
//! |---|---|
//! | a beat | [`beats`]: hedged over the members, unknown after two beats |
//! | any other transaction | one member, the one that was last good; the next one only if it was certainly not sent. If it falls silent, unknown |
//! | reading everything | one member after the other |
//! | a watch | [`watch`]: a stream from one member; another when it ends, or is silent though the store has changed |
//! | one member | [`member`]: addresses, connections, login |
//! | certificates and passwords that are renewed | [`credentials`] |
//!
//! Members are those of the settings, and no others: an etcd that tells of members at addresses nobody here can reach would
//! be worse than none. **Which cluster it is** is settled by more than half of them saying the same number; from then on
//! whoever says another is not believed, so that a member that was set up anew can give no node a register of its own.
//!
//! An etcd that was restored from a backup, or stands in place of another one, is older than what was seen. It counts again by one
//! word of a person on one node ([`Store::raise`]): that is written into it ([`gateway::Counts`]), names the cluster, and is read by
//! all others. Revisions are counted on from there, so that no fencing token is ever less than one before.

mod beats;
mod credentials;
mod gateway;
mod member;
mod notes;
#[cfg(test)]
mod tests;
mod watch;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::Instant;
use woodward_engine::cluster::{Answer, Key, Name, Transaction};

use self::credentials::Credentials;
use self::gateway::{Anybody, Base, Counts, Header, Led, Ranged, Status, Transacted};
pub use self::gateway::{is_full, is_locked};
use self::member::{Lane, Member};
use super::codec::Prefix;
use super::http::Place;
use super::tls::{self, TlsError};
use super::{Later, Seat, Snapshot, Store, StoreError, Watched};

/// What a person lets count again goes on by so much beyond what was seen on one node: more than others can have seen meanwhile.
const REVISION_GAP: u64 = 1_000_000_000;

/// A member that says nothing for so long may be gone; a busy one is not asked sooner.
const MIN_SILENCE: Duration = Duration::from_millis(250);

/// Where etcd listens unless it is told otherwise.
const DEFAULT_PORT: u16 = 2379;

/// What the settings say of a store.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Addresses of all members: `http://h1:2379`, `https://...`, `h1`.
    pub members: Vec<String>,
    /// Name of the cluster: its keys are below `/woodward/CLUSTER/`.
    pub cluster: Name,
    /// The rhythm of this node; also the measure of patience.
    pub beat: Duration,
    /// Who logs in; `None`: nobody.
    pub user: Option<User>,
    /// For https; `None`: whom this system trusts, and no certificate is shown.
    pub tls: Option<tls::Files>,
}

/// A login.
#[derive(Clone)]
pub struct User {
    /// Name.
    pub name: String,
    /// Password.
    pub password: String,
}

impl std::fmt::Debug for User {
    /// Without the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Why a store cannot even be tried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Nobody is named.
    #[error("cannot use etcd: no member is configured")]
    Nobody,
    /// A member is no address.
    #[error("cannot use {member} as a member of etcd: {why}")]
    Member {
        /// As it was written.
        member: String,
        /// What is wrong.
        why: String,
    },
    /// Certificates.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// How much was asked since this handle was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// Beats, each time one was sent to a member.
    pub beats: u64,
    /// Other transactions.
    pub transactions: u64,
    /// All else: reading, watching, logins, questions for the state.
    pub others: u64,
}

/// A store in etcd. Cheap to clone; the last clone closes all connections.
#[derive(Clone, Debug)]
pub struct Etcd(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    members: Vec<Arc<Member>>,
    common: Arc<Common>,
    prefix: Prefix,
    beat: arc_swap::ArcSwap<Duration>,
    /// Which member was last good for something that is no beat.
    last: AtomicUsize,
    /// Whose turn it is to be asked first for a beat.
    turn: AtomicUsize,
    /// Where the store's leader is is being asked.
    asking: AtomicBool,
    /// Of which of the store's terms the leader is known.
    led: AtomicU64,
    notes: notes::Notes,
}

/// What all members share.
#[derive(Debug)]
struct Common {
    credentials: Credentials,
    /// Which cluster it is, once that is settled; else 0.
    cluster: AtomicU64,
    /// From where its revisions are counted, once that was read.
    base: Mutex<Option<Base>>,
    /// A question to a member which cluster it is of.
    who: hyper::body::Bytes,
    /// The greatest revision that was answered to a transaction of this side.
    written: AtomicU64,
    /// The store's own term as of the last answer; a new one may have a new leader.
    raft: AtomicU64,
    beats: AtomicU64,
    transactions: AtomicU64,
    others: AtomicU64,
}

impl Common {
    fn cluster(&self) -> Option<u64> {
        Some(self.cluster.load(Ordering::Acquire)).filter(|cluster| *cluster != 0)
    }

    fn base(&self) -> Option<Base> {
        *self.base.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_from(&self, base: Base) {
        *self.base.lock().unwrap_or_else(PoisonError::into_inner) = Some(base);
    }

    /// Whether an answer may be believed; else why not.
    fn check(&self, header: &Header) -> Result<(), String> {
        self.raft.fetch_max(header.raft_term, Ordering::Relaxed);
        match self.cluster() {
            _ if header.cluster_id == 0 => Err("invalid response: no cluster ID".to_owned()),
            Some(cluster) if cluster != header.cluster_id => {
                Err(format!("it belongs to another etcd cluster ({:x}, not {cluster:x})", header.cluster_id))
            }
            _ => Ok(()),
        }
    }

    fn count(&self, lane: Lane, path: &str) {
        let counter = match (lane, path) {
            (Lane::Beat, _) => &self.beats,
            (Lane::Call, gateway::TXN) => &self.transactions,
            _ => &self.others,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Etcd {
    /// Gets everything ready; nothing is asked yet, so that a store that is away is no error here. To be called within a
    /// runtime of tokio.
    pub fn open(settings: Settings) -> Result<Etcd, OpenError> {
        Etcd::open_with_password_file(settings, None)
    }

    /// The same where the user's password is renewed in the first line of a file.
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
                Err(why) => return Err(OpenError::Member { member, why }),
            }
        }
        if places.is_empty() {
            return Err(OpenError::Nobody);
        }
        // This is only a warning, because clusters that were set up this way must keep working after an upgrade.
        if let Some((member, _)) = places.iter().find(|(_, place)| user.is_some() && place.is_exposed()) {
            tracing::warn!(
                "the etcd password is sent unencrypted to {member}; use https:// in the `etcd` setting"
            );
        }
        let secure = places.iter().any(|(_, place)| place.secure);
        let certificates = secure.then(|| tls.unwrap_or_default());
        let common = Arc::new(Common {
            credentials: Credentials::open(user, password_file, certificates)?,
            cluster: AtomicU64::new(0),
            base: Mutex::new(None),
            who: gateway::who(&Prefix::of(&cluster)),
            written: AtomicU64::new(0),
            raft: AtomicU64::new(0),
            beats: AtomicU64::new(0),
            transactions: AtomicU64::new(0),
            others: AtomicU64::new(0),
        });
        let members =
            places.into_iter().map(|(name, place)| Arc::new(Member::new(name, place, common.clone())));
        Ok(Etcd(Arc::new(Shared {
            members: members.collect(),
            common,
            prefix: Prefix::of(&cluster),
            beat: arc_swap::ArcSwap::from_pointee(beat),
            last: AtomicUsize::new(0),
            turn: AtomicUsize::new(0),
            asking: AtomicBool::new(false),
            led: AtomicU64::new(0),
            notes: notes::Notes::default(),
        })))
    }

    /// How much was asked so far.
    pub fn asked(&self) -> Asked {
        let Common { beats, transactions, others, .. } = &*self.0.common;
        let now = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Asked { beats: now(beats), transactions: now(transactions), others: now(others) }
    }
}

impl Shared {
    /// Returns the current heartbeat interval.
    fn beat(&self) -> Duration {
        **self.beat.load()
    }

    /// Anything but a beat that has no answer by then has none. Four beats, but never so short that a slow disk is taken for a dead
    /// member, nor so long that a takeover waits for one.
    fn patience(&self) -> Duration {
        (self.beat() * 4).clamp(Duration::from_secs(1), Duration::from_secs(10))
    }

    /// All members, the one that was last good first, then others that are.
    fn by_merit(&self) -> Vec<(usize, Arc<Member>)> {
        let last = self.last.load(Ordering::Relaxed);
        let mut all: Vec<_> = self.members.iter().cloned().enumerate().collect();
        all.sort_by_key(|(at, member)| (!member.is_good(), *at != last, *at));
        all
    }

    /// Settles which cluster this is and from where it counts, unless that is settled.
    async fn settled(self: &Arc<Self>) -> Result<(), StoreError> {
        credentials::look(self);
        if self.common.cluster().is_none() {
            let (cluster, _) = self.majority().await?;
            // Whoever else has settled it meanwhile has asked the same members.
            let settled = &self.common.cluster;
            if settled.compare_exchange(0, cluster, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                tracing::info!("using the etcd cluster {cluster:x}");
            }
        }
        if self.common.base().is_none() {
            let answer = self.asked(gateway::counts(&self.prefix)).await?;
            self.common.count_from(self.base_in(&answer).0);
        }
        Ok(())
    }

    /// From where revisions are counted, as an answer has it, and of which cluster that was said.
    fn base_in(&self, answer: &Ranged) -> (Base, Option<u64>) {
        let key = self.prefix.base();
        let Some(entry) = answer.kvs.iter().find(|entry| entry.key == key.as_bytes()) else {
            return (Base::default(), None);
        };
        match serde_json::from_slice::<Counts>(&entry.value) {
            Ok(Counts { add, cluster }) => (Base { add, at: entry.mod_revision }, Some(cluster)),
            Err(error) => {
                tracing::warn!("cannot read {key} in etcd: {error}");
                (Base { add: 0, at: entry.mod_revision }, None)
            }
        }
    }

    /// The cluster that more than half of the members say they are of, and these.
    async fn majority(self: &Arc<Self>) -> Result<(u64, Vec<Arc<Member>>), StoreError> {
        let until = Instant::now() + self.patience();
        let mut asked = JoinSet::new();
        for member in self.members.iter().cloned() {
            asked.spawn(async move { (member.who(until).await, member) });
        }
        let mut answers: Vec<(u64, Arc<Member>)> = Vec::new();
        let mut faults = Vec::new();
        while let Some(answer) = asked.join_next().await {
            match answer {
                Ok((Ok(header), member)) => answers.push((header.cluster_id, member)),
                Ok((Err(fault), member)) => faults.push(fault.error(&member)),
                Err(_) => {}
            }
            let Some(last) = answers.last().map(|(cluster, _)| *cluster) else { continue };
            let alike = answers.iter().filter(|(cluster, _)| *cluster == last);
            let members: Vec<Arc<Member>> = alike.map(|(_, member)| member.clone()).collect();
            if members.len() * 2 > self.members.len() {
                asked.detach_all();
                return Ok((last, members));
            }
        }
        let mut clusters: Vec<u64> = answers.iter().map(|(cluster, _)| *cluster).collect();
        clusters.sort_unstable();
        clusters.dedup();
        let (of, members) = (self.members.len(), "members");
        Err(match faults.into_iter().next() {
            _ if clusters.len() > 1 => StoreError::Refused {
                member: "all its members".to_owned(),
                why: "they belong to different etcd clusters, and no cluster has a majority of them"
                    .to_owned(),
            },
            Some(StoreError::Away { member, why }) if !answers.is_empty() => StoreError::Away {
                member,
                why: format!("{why}; more than half of {of} {members} must respond at startup"),
            },
            Some(error) => error,
            None => {
                StoreError::Away { member: "any member".to_owned(), why: "no member responds".to_owned() }
            }
        })
    }

    /// Asks who leads if the store's term is another one than when it was last known, behind everybody's back.
    fn look_for_leader(self: &Arc<Self>) {
        let term = self.common.raft.load(Ordering::Relaxed);
        if term <= self.led.load(Ordering::Relaxed) || self.asking.swap(true, Ordering::AcqRel) {
            return;
        }
        let this = self.clone();
        tokio::spawn(async move {
            let until = Instant::now() + this.patience();
            let mut asked = JoinSet::new();
            for member in &this.members {
                let member = member.clone();
                asked.spawn(async move { member.state(until).await });
            }
            let mut newest = Status::default();
            let mut secret = true;
            while let Some(answer) = asked.join_next().await {
                secret &= matches!(&answer, Ok(Err(fault)) if fault.refused);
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
                this.led.fetch_max(newest.header.raft_term, Ordering::Relaxed);
            } else if secret {
                // Asked again it would tell no more.
                this.led.fetch_max(term, Ordering::Relaxed);
            }
            this.asking.store(false, Ordering::Release);
        });
    }

    /// A transaction, through one member, or, if it was certainly not sent, through another.
    async fn commit(self: &Arc<Self>, transaction: &Transaction, note: &serde_json::Value) -> Answer {
        if self.settled().await.is_err() {
            return Answer::Unknown;
        }
        let base = self.common.base().unwrap_or_default();
        let encode = |value: &_| notes::encode(value, note);
        let Some(body) = gateway::encoded_transaction(&self.prefix, base, transaction, encode) else {
            return Answer::Refused;
        };
        let until = Instant::now() + self.patience();
        for (at, member) in self.by_merit() {
            let answer = tokio::select! {
                biased;
                answer = member.ask::<Transacted>(Lane::Call, gateway::TXN, body.clone(), until) => answer,
                // Its host has just lost its power: a takeover must not wait for that.
                () = member.gone((self.beat() / 2).max(MIN_SILENCE)) => return Answer::Unknown,
            };
            match answer {
                Ok(answer) => {
                    self.last.store(at, Ordering::Relaxed);
                    return self.answered(&answer, base);
                }
                Err(fault) if fault.perhaps => return Answer::Unknown,
                Err(_) => {}
            }
        }
        Answer::Unknown
    }

    fn answered(self: &Arc<Self>, answer: &Transacted, base: Base) -> Answer {
        self.look_for_leader();
        if !answer.succeeded {
            return Answer::Refused;
        }
        let revision = answer.header.revision;
        self.common.written.fetch_max(revision, Ordering::Relaxed);
        Answer::Done(base.count(revision))
    }

    /// A range, which may be asked again and again: of one member after the other.
    async fn range(self: &Arc<Self>, body: hyper::body::Bytes) -> Result<Ranged, StoreError> {
        self.settled().await?;
        self.asked(body).await
    }

    async fn asked(self: &Arc<Self>, body: hyper::body::Bytes) -> Result<Ranged, StoreError> {
        let mut last = None;
        for (at, member) in self.by_merit() {
            let until = Instant::now() + self.patience();
            match member.ask::<Ranged>(Lane::Call, gateway::RANGE, body.clone(), until).await {
                Ok(answer) => {
                    self.last.store(at, Ordering::Relaxed);
                    self.look_for_leader();
                    return Ok(answer);
                }
                Err(fault) => last = Some(fault.error(&member)),
            }
        }
        Err(last
            .unwrap_or(StoreError::Away { member: "any member".to_owned(), why: "none is left".to_owned() }))
    }

    async fn read(self: &Arc<Self>) -> Result<Snapshot, StoreError> {
        let answer = match self.range(gateway::range(&self.prefix)).await {
            Ok(answer) => answer,
            Err(error @ StoreError::Refused { .. }) => match self.replaced().await {
                // Nothing of it counts yet.
                Some(false) => return Ok(Snapshot::default()),
                Some(true) => self.range(gateway::range(&self.prefix)).await?,
                None => return Err(error),
            },
            Err(error) => return Err(error),
        };
        let (base, _) = self.base_in(&answer);
        self.common.count_from(base);
        let mut entries = Vec::new();
        for entry in answer.kvs.iter().filter(|entry| entry.key != self.prefix.base().as_bytes()) {
            match self.prefix.read(&entry.key, &entry.value) {
                Ok((key, value)) => {
                    self.notes.see(&key, &entry.value);
                    entries.push((key, base.count(entry.mod_revision), value));
                }
                Err(nonsense) => tracing::warn!("{nonsense}"),
            }
        }
        entries.sort_by(|one: &(Key, _, _), other| one.0.cmp(&other.0));
        Ok(Snapshot { revision: base.count(answer.header.revision), entries })
    }

    /// Whether the members are of another cluster than the one that was settled, and, if so, whether a person has said that it
    /// counts. If that is so it is believed from now on.
    async fn replaced(self: &Arc<Self>) -> Option<bool> {
        let (cluster, members) = self.majority().await.ok()?;
        if Some(cluster) == self.common.cluster() {
            return None;
        }
        let answer = self.look::<Ranged>(&members, gateway::RANGE, gateway::counts(&self.prefix)).await?;
        let (base, of) = self.base_in(&answer);
        if of != Some(cluster) {
            return Some(false);
        }
        self.believe(cluster, base);
        Some(true)
    }

    fn believe(&self, cluster: u64, base: Base) {
        if self.common.cluster.swap(cluster, Ordering::AcqRel) != cluster {
            tracing::warn!("using the etcd cluster {cluster:x} from now on, as confirmed by an operator");
        }
        self.common.count_from(base);
        self.members.iter().for_each(|member| member.begin_anew());
    }

    /// What one of these members says, whichever cluster they are of.
    async fn look<T: DeserializeOwned + Default>(
        self: &Arc<Self>,
        members: &[Arc<Member>],
        path: &str,
        body: hyper::body::Bytes,
    ) -> Option<T> {
        for member in members {
            let until = Instant::now() + self.patience();
            match member.ask::<Anybody<T>>(Lane::Look, path, body.clone(), until).await {
                Ok(Anybody(answer)) => return Some(answer),
                // It may have done what it was asked.
                Err(fault) if fault.perhaps => return None,
                Err(_) => {}
            }
        }
        None
    }

    /// Lets the store count on from beyond a revision, whichever cluster it is by now.
    async fn raise(self: &Arc<Self>, beyond: u64) -> Option<Answer> {
        let (cluster, members) = self.majority().await.ok()?;
        let answer = self.look::<Ranged>(&members, gateway::RANGE, gateway::counts(&self.prefix)).await?;
        let (before, _) = self.base_in(&answer);
        let add = beyond.saturating_add(REVISION_GAP).saturating_sub(answer.header.revision).max(before.add);
        let body = gateway::count(&self.prefix, Counts { add, cluster }, before.at);
        let done = self.look::<Transacted>(&members, gateway::TXN, body).await?;
        if !done.succeeded {
            return Some(Answer::Refused);
        }
        let base = Base { add, at: done.header.revision };
        self.believe(cluster, base);
        Some(Answer::Done(base.count(done.header.revision)))
    }

    async fn lead(self: &Arc<Self>, wanted: &str) -> Result<(), StoreError> {
        let refused = |why: &str| Err(StoreError::Refused { member: wanted.to_owned(), why: why.to_owned() });
        self.settled().await?;
        let until = Instant::now() + self.patience();
        let Some(to) = self.members.iter().find(|member| member.name == wanted) else {
            return refused("no such member is configured");
        };
        let status = to.state(until).await.map_err(|fault| fault.error(to))?;
        let id = status.header.member_id;
        if status.leader == id {
            return Ok(());
        }
        for member in &self.members {
            if member.id().is_none() {
                // One that does not answer does not lead either.
                let _ = member.state(until).await;
            }
        }
        let Some(leader) = self.members.iter().find(|member| member.id() == Some(status.leader)) else {
            return refused("its leader is not among the configured members");
        };
        let body = gateway::lead(id);
        let asked = leader.ask::<Led>(Lane::Call, "/v3/maintenance/transfer-leadership", body, until);
        asked.await.map_err(|fault| fault.error(leader))?;
        self.members.iter().for_each(|member| member.note_leader(id));
        Ok(())
    }
}

impl Store for Etcd {
    fn set_beat(&self, beat: Duration) {
        self.0.beat.store(Arc::new(beat));
    }

    fn commit(&self, transaction: Transaction, beat: bool) -> Later<Answer> {
        let shared = self.0.clone();
        Box::pin(async move {
            match beat {
                true => beats::hedged(&shared, &transaction).await,
                false => shared.commit(&transaction, &serde_json::Value::Null).await,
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
        let (news, receiver) = unbounded_channel();
        tokio::spawn(watch::run(self.0.clone(), after, news));
        receiver
    }

    fn raise(&self, beyond: u64) -> Later<Answer> {
        let shared = self.0.clone();
        Box::pin(async move { shared.raise(beyond).await.unwrap_or(Answer::Unknown) })
    }

    fn members(&self) -> Vec<Seat> {
        self.0.members.iter().map(|member| member.seat()).collect()
    }

    fn lead(&self, member: &str) -> Later<Result<(), StoreError>> {
        let (shared, member) = (self.0.clone(), member.to_owned());
        Box::pin(async move { shared.lead(&member).await })
    }
}
