//! Connects the dispatcher to the service directory in etcd. See
//! [`woodward_runtime::hosts::directory`].
//!
//! A task holds each watch open ([`following`]), and one task writes. While nothing changes, the
//! only requests are the renewal of a provider's offers, and one every few minutes that keeps a
//! dependent's login.

mod following;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep_until, timeout};
use woodward_engine::cluster::register::Why;
use woodward_host::settings::Settings;
use woodward_model::plan::{ChildPath, Plan, external};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;
use woodward_runtime::hosts::directory::{Offer, Update, Wanted, claim_key, offer_key};

use super::member;
use crate::cluster::store::StoreError;
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::etcd::keys::{Expiry, KeyWrite};
use crate::cluster::{self, messages};
use following::{Watch, follow};

/// The offers of a host disappear this long after it has lost power or its link to etcd.
const OFFER_LIFETIME: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// The delay before a failed request is repeated. It doubles with each failure.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest delay while etcd is unreachable.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest delay while etcd refuses the requests, which only an operator can change.
const MAX_REFUSED_DELAY: Duration = Duration::from_secs(30);
/// etcd ends an unused login after five minutes. A login costs it a tenth of a second, and all
/// dependents of a provider would need one within the few seconds that they have to report busy
/// work.
const LOGIN_INTERVAL: Duration = Duration::from_secs(200);
/// How long an exiting daemon waits for its last writes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the directory, before the dispatcher has started.
pub(super) struct Directory {
    etcd: Etcd,
    /// The start of all keys. It is outside the cluster state, where earlier releases warn about
    /// unknown keys.
    root: String,
    pub(super) node: String,
    /// Whether it has been logged that etcd denies access, as a notice and as a warning.
    has_logged_denial: [AtomicBool; 2],
}

impl Directory {
    /// Logs once that etcd denies access to the directory. It is a warning only if a dependency
    /// `is_affected`, because every daemon looks for dependents, even in an installation that has
    /// none.
    fn log_denial(&self, error: &StoreError, is_affected: bool) {
        let root = &self.root;
        let is_denied =
            matches!(error, StoreError::Refused { why, .. } if why.contains(root.as_str()));
        if !is_denied
            || self.has_logged_denial[usize::from(is_affected)].swap(true, Ordering::Relaxed)
        {
            return;
        }
        if is_affected {
            tracing::warn!(
                target: "woodward::daemon::directory",
                "dependencies between hosts do not work: the etcd user needs read and write access below {root}; \
                 nothing else is affected"
            );
        } else {
            tracing::info!(
                target: "woodward::daemon::directory",
                "the etcd user has no access below {root}, which only dependencies between hosts need"
            );
        }
    }
}

/// The running connection.
pub(super) struct Connected {
    finish: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// Prepares the connection if the settings name an etcd. It fails only if a tree needs etcd and
/// `is_first_start`, because services that are already running must be supervised in any case.
pub(super) fn prepare(
    plans: &[Plan],
    settings: &Settings,
    is_first_start: bool,
) -> Result<Option<Directory>, Failure> {
    let mut workers = plans.iter().flat_map(|plan| &plan.workers);
    let dependent = workers.find(|worker| external::provider(worker).is_some());
    let opened = if settings.etcd.0.is_empty() {
        Err(Failure::new(Code::Config, "the `etcd` setting is empty").hint(format!(
            "set etcd = [\"http://10.0.0.1:2379\", ...] in {}",
            woodward_host::settings::file_to_edit()
        )))
    } else {
        member::open_directory(settings, plans)
    };
    match (opened, dependent) {
        (Ok((etcd, node)), _) => {
            let root = format!("/woodward/.services/{}/", settings.cluster);
            etcd.use_for_keys_below(&root);
            Ok(Some(Directory { etcd, root, node, has_logged_denial: Default::default() }))
        }
        (Err(mut failure), Some(worker)) if is_first_start => {
            failure.message = format!(
                "cannot run {}: it has `ready.service`, but {}",
                worker.path, failure.message
            );
            Err(failure)
        }
        (Err(_), _) => Ok(None),
    }
}

/// Starts to watch and to write for the dispatcher, or notifies it that there is no directory.
pub(super) fn connect(
    directory: Option<Directory>,
    dispatcher: &Handle,
    cluster: Option<cluster::Handle>,
) -> Option<Connected> {
    let Some(directory) = directory else {
        dispatcher.update_directory(Update::Unavailable);
        return None;
    };
    let wanted = dispatcher.wanted_from_directory();
    let writer = Writer {
        directory: Arc::new(directory),
        dispatcher: dispatcher.clone(),
        cluster,
        watches: BTreeMap::new(),
        written: BTreeMap::new(),
        expiry: None,
        rewrite: Arc::default(),
    };
    let (finish, finished) = oneshot::channel();
    Some(Connected { finish, task: spawn(writer.run(wanted, finished)) })
}

impl Connected {
    /// Writes the last changes of a daemon whose trees have terminated.
    pub(super) async fn finish(self) {
        drop(self.finish);
        // If etcd is unreachable, the offers expire, and the claims refer to lives that will end.
        let _ = timeout(FLUSH_TIMEOUT, self.task).await;
    }
}

struct Writer {
    directory: Arc<Directory>,
    dispatcher: Handle,
    cluster: Option<cluster::Handle>,
    watches: BTreeMap<Watch, AbortHandle>,
    /// The keys of this host, each with its value as the dispatcher wanted it, or `None` if etcd
    /// may have another value.
    written: BTreeMap<String, Option<String>>,
    /// The expiry of the offers, and when to renew it.
    expiry: Option<(Expiry, Instant)>,
    /// Notified when etcd may have lost the keys of this host.
    rewrite: Arc<Notify>,
}

impl Writer {
    async fn run(
        mut self,
        mut changes: watch::Receiver<Wanted>,
        mut finished: oneshot::Receiver<()>,
    ) {
        let mut delay = FIRST_RETRY_DELAY;
        let mut has_failed = false;
        let mut is_last = false;
        let mut rewrite_at = None;
        let mut login_at = Instant::now() + LOGIN_INTERVAL;

        loop {
            let wanted = changes.borrow_and_update().clone();
            self.update_watches(&wanted);
            let next = match self.write(&wanted).await {
                Ok(()) => {
                    delay = FIRST_RETRY_DELAY;
                    // A write that timed out may still be applied, after the newer one.
                    if has_failed {
                        has_failed = false;
                        rewrite_at = Some(Instant::now() + OFFER_LIFETIME);
                    }
                    self.expiry.as_ref().map(|(_, at)| *at)
                }
                Err(error) => {
                    self.directory.log_denial(&error, true);
                    self.expiry = None;
                    has_failed = true;
                    self.distrust_written();
                    Some(Instant::now() + next_delay(&mut delay, &error))
                }
            };

            if is_last {
                return;
            }
            tokio::select! {
                biased;
                _ = &mut finished => is_last = true,
                changed = changes.changed() => is_last = changed.is_err(),
                () = self.rewrite.notified() => self.distrust_written(),
                () = wait_until(next) => {}
                () = sleep_until(login_at), if !wanted.claims.is_empty() => {
                    login_at = Instant::now() + LOGIN_INTERVAL;
                    let etcd = self.directory.etcd.clone();
                    spawn(async move { etcd.keep_logged_in().await });
                }
                () = wait_until(rewrite_at) => {
                    rewrite_at = None;
                    self.distrust_written();
                }
            }
        }
    }

    fn distrust_written(&mut self) {
        for value in self.written.values_mut() {
            *value = None;
        }
    }

    fn update_watches(&mut self, wanted: &Wanted) {
        let watches = Watch::for_topics(&wanted.topics);
        self.watches.retain(|watch, task| {
            let stays = watches.contains(watch);
            if !stays {
                task.abort();
            }
            stays
        });

        for watch in watches {
            self.watches.entry(watch).or_insert_with_key(|watch| {
                let directory = self.directory.clone();
                let dispatcher = self.dispatcher.clone();
                spawn(follow(directory, watch.clone(), dispatcher, self.rewrite.clone()))
                    .abort_handle()
            });
        }
    }

    /// Makes this host's keys in etcd match `wanted`.
    async fn write(&mut self, wanted: &Wanted) -> Result<(), StoreError> {
        let directory = self.directory.clone();
        let Directory { etcd, root, node, .. } = &*directory;
        let expiry = self.current_expiry(wanted).await?;

        let mut writes = Vec::new();
        let mut values = BTreeMap::new();
        let is_written = |key: &String, value: &String| {
            self.written.get(key).is_some_and(|old| old.as_ref() == Some(value))
        };
        for (path, offer) in &wanted.offers {
            let key = format!("{root}{}", offer_key(path, node));
            let value = to_json(offer);
            if !is_written(&key, &value) {
                let value = to_json(&self.explain(path, offer));
                writes.push(KeyWrite::Put { key: key.clone(), value, expiry: expiry.clone() });
            }
            values.insert(key, Some(value));
        }

        for ((provider, child), claim) in &wanted.claims {
            let key = format!("{root}{}", claim_key(provider, node, child));
            let value = to_json(claim);
            if !is_written(&key, &value) {
                writes.push(KeyWrite::Put { key: key.clone(), value: value.clone(), expiry: None });
            }
            values.insert(key, Some(value));
        }

        let unwanted = self.written.keys().filter(|key| !values.contains_key(*key));
        writes.extend(unwanted.map(|key| KeyWrite::Delete { key: key.clone() }));

        // If the request fails, these keys may exist nevertheless.
        self.written.extend(values.keys().map(|key| (key.clone(), None)));
        etcd.write_keys(&writes).await?;
        self.written = values;
        Ok(())
    }

    /// Returns the expiry for the offers after granting or renewing it, or `None` if there are no
    /// offers.
    async fn current_expiry(&mut self, wanted: &Wanted) -> Result<Option<Expiry>, StoreError> {
        let current = self.expiry.take();
        let next = Instant::now() + RENEWAL_INTERVAL;
        self.expiry = match current {
            _ if wanted.offers.is_empty() => None,
            Some((expiry, at)) if Instant::now() < at => Some((expiry, at)),
            Some((expiry, _)) if self.directory.etcd.renew_expiry(&expiry).await? => {
                Some((expiry, next))
            }
            _ => {
                self.distrust_written();
                Some((self.directory.etcd.grant_expiry(OFFER_LIFETIME).await?, next))
            }
        };
        Ok(self.expiry.as_ref().map(|(expiry, _)| expiry.clone()))
    }

    /// Adds the incident and the cause of a provider's last change, which `woodward why` shows on
    /// the other hosts.
    fn explain(&self, path: &str, offer: &Offer) -> Offer {
        if offer.cause.is_some() {
            return offer.clone();
        }
        let Some(cause) = self.dispatcher.record().cause_of(path) else { return offer.clone() };
        let assignment = if cause.is_tree_start { self.assignment(path) } else { None };
        Offer { incident: cause.incident, cause: assignment.or(cause.clause), ..offer.clone() }
    }

    /// Returns a clause that explains why the failover group of `path` was assigned to this node.
    fn assignment(&self, path: &str) -> Option<String> {
        let view = self.cluster.as_ref()?.view();
        let (_, owner) = view.register.owner(&ChildPath::new(path).tree().into())?;
        Some(match &owner.why {
            Why::First => return None,
            Why::Moved(order) => format!("by {}", messages::person(order)),
            Why::Failback => "to return to a preferred node".to_owned(),
            Why::Follows(other) => {
                format!(
                    "because of its failover group's `with` or `apart` placement rule for group {other}"
                )
            }
            why => {
                let from = owner.from.as_deref().unwrap_or("its node");
                format!("because {}", messages::why_it_left(why, from))
            }
        })
    }
}

/// Returns the delay before the next attempt, and doubles `delay` for the one after it.
fn next_delay(delay: &mut Duration, error: &StoreError) -> Duration {
    let now = (*delay).min(match error {
        StoreError::Away { .. } => MAX_RETRY_DELAY,
        StoreError::Refused { .. } => MAX_REFUSED_DELAY,
    });
    *delay = now * 2;
    now
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

fn to_json(value: &impl serde::Serialize) -> String {
    // Plain data can always be serialized.
    serde_json::to_string(value).unwrap_or_default()
}
