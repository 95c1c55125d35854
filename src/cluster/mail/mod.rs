//! Sends alerts for cluster events: moves, a group that no node can run, an etcd outage, failed fencing, and
//! processes that cannot be killed. Delivery is in [`crate::alert`].

mod notification;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::spawn;
use tokio::time::{Instant, sleep};
use woodward_engine::cluster::{Fact, Name};

pub use crate::alert::Settings;
use crate::alert::{Alerter, REPEAT_AFTER};
use crate::os::{Os, clock};
use crate::util::sync::Locked;

/// An etcd outage that is shorter than this, such as a leader election, causes no alert.
const MIN_OUTAGE: Duration = Duration::from_secs(5);

/// Sends the alerts for cluster events. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Mail {
    post: Alerter,
    /// The state of the etcd outage, and when the last outage alert was sent.
    outage: Arc<Mutex<(Outage, Option<Instant>)>>,
    /// Whether a group of this node is running in failsafe mode.
    is_failsafe: Arc<AtomicBool>,
}

/// Whether etcd is unreachable, and whether that has been reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// etcd responds.
    No,
    /// etcd does not respond, and no alert has been sent yet. The number identifies the outage.
    Unreported(u64),
    /// An alert has been sent.
    Reported,
}

impl Mail {
    /// Starts the delivery of alerts with these settings.
    pub fn start(settings: Settings, os: Os) -> Result<Mail, String> {
        Alerter::start(settings, os).map(Mail::with_post)
    }

    /// Sends alerts through an existing delivery queue.
    pub(crate) fn with_post(post: Alerter) -> Mail {
        Mail { post, outage: Arc::new(Mutex::new((Outage::No, None))), is_failsafe: Arc::default() }
    }

    /// Sets whether the alert for an outage reports that groups keep running.
    pub(super) fn set_failsafe(&self, is_active: bool) {
        self.is_failsafe.store(is_active, Ordering::Relaxed);
    }

    /// Returns the channels, for the alerts about this host.
    pub(crate) fn shared(&self) -> Alerter {
        let mut post = self.post.clone();
        post.is_in_cluster = true;
        post
    }

    /// Queues an alert if the event calls for one. Does not block.
    pub fn tell(&self, fact: &Fact) {
        match fact {
            Fact::StoreAway { left } => self.schedule_outage_alert(*left),
            // After an outage that outlasted its lease, a node rejoins instead of reporting `StoreBack`.
            Fact::StoreBack | Fact::Joined { .. } => {
                let before = std::mem::replace(&mut self.outage.locked().0, Outage::No);
                if before == Outage::Reported {
                    self.send(&Fact::StoreBack);
                }
            }
            _ => self.send(fact),
        }
    }

    /// Returns the number of alerts that could not be delivered so far, on all channels.
    pub fn lost(&self) -> u64 {
        self.post.lost()
    }

    /// Sends an alert unless etcd comes back soon. If an outage was reported recently, the alert is delayed
    /// until it may be repeated.
    fn schedule_outage_alert(&self, left: u64) {
        static ABSENCES: AtomicU64 = AtomicU64::new(0);
        let absence = ABSENCES.fetch_add(1, Ordering::Relaxed);
        let patience = {
            let (away, told) = &mut *self.outage.locked();
            if *away != Outage::No {
                return;
            }
            *away = Outage::Unreported(absence);
            told.map_or(MIN_OUTAGE, |told| REPEAT_AFTER.saturating_sub(told.elapsed()).max(MIN_OUTAGE))
        };
        let mail = self.clone();
        spawn(async move {
            sleep(patience).await;
            let mut away = mail.outage.locked();
            if away.0 == Outage::Unreported(absence) {
                *away = (Outage::Reported, Some(Instant::now()));
                drop(away);
                let left = left.saturating_sub(patience.as_millis() as u64);
                mail.send(&Fact::StoreAway { left });
            }
        });
    }

    fn send(&self, fact: &Fact) {
        let (node, cluster): (Name, &str) =
            (self.post.settings.node.as_str().into(), &self.post.settings.cluster);
        if let Some(mut notification) = notification::for_event(fact, &node, cluster, clock::wall()) {
            if matches!(fact, Fact::StoreAway { .. }) && self.is_failsafe.load(Ordering::Relaxed) {
                notification::report_failsafe(&mut notification, &node);
            }
            self.post.send(&notification);
        }
    }
}
