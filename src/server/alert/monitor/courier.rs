//! Makes the delivery attempts that the ledgers call for, one at a time on each channel.

use std::time::Duration;

use tokio::task::JoinSet;
use woodward_host::os::clock;
use woodward_host::record::format::{is_within, printable};
use woodward_host::record::{EXCERPT_WINDOW, excerpt};
use woodward_model::util::secrets::hide;
use woodward_model::util::task::boxed;
use woodward_runtime::Handle;

use super::full_disk::full_mount_points;
use super::ledger::Item;
use super::message;
use super::state::MonitorState;
use super::tracker::Label;
use super::{Attachment, Options};
use crate::alert::Alerter;
use crate::alert::transport::DeliveryError;

/// The number of output lines that a message quotes for a problem.
pub(super) const QUOTED_LINES: usize = 5;
/// The longest pause that a receiver can ask for.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The delivery of a message through the channel with this index.
pub(super) struct Attempt {
    channel: usize,
    items: Vec<Item>,
    /// The number of lost events that the message mentions.
    lost: u64,
    result: Result<(), DeliveryError>,
    reached: Vec<String>,
}

/// The deliveries of one channel.
#[derive(Clone, Default)]
struct Progress {
    is_busy: bool,
    /// The news of each failed message that some email recipients have nevertheless, and those
    /// recipients.
    partial: Vec<(News, Vec<String>)>,
}

type News = Vec<(String, Option<Label>)>;

fn news_of(items: &[Item]) -> News {
    items
        .iter()
        .filter(|item| item.is_news())
        .map(|item| (item.key.clone(), item.after.clone()))
        .collect()
}

pub(super) struct Courier {
    alerter: Alerter,
    progress: Vec<Progress>,
    attachment: Attachment,
    pub attempts: JoinSet<Attempt>,
}

impl Courier {
    /// Gives `state` a ledger for each channel, and drops those of channels that are no longer
    /// configured.
    pub(super) fn new(alerter: Alerter, state: &mut MonitorState, options: &Options) -> Courier {
        let mut earlier = std::mem::take(&mut state.ledgers);
        for transport in alerter.channels.iter().map(|channel| &channel.transport) {
            let mut ledger = earlier.remove(transport.name()).unwrap_or_default();
            ledger.renews = transport.needs_reminders();
            ledger.is_text = transport.is_text();
            ledger.repeat_every =
                Some(options.repeat_every.as_millis() as u64).filter(|every| *every > 0);
            state.ledgers.insert(transport.name().to_owned(), ledger);
        }

        let progress = vec![Progress::default(); alerter.channels.len()];
        Courier {
            alerter,
            progress,
            attachment: options.attachment.clone(),
            attempts: JoinSet::new(),
        }
    }

    /// Counts one lost alert for each mention of a channel.
    pub(super) fn count_lost(&self, names: &[String]) {
        for channel in self.alerter.channels.iter() {
            let count = names.iter().filter(|name| *name == channel.transport.name()).count();
            channel.health.count_lost(count as u64);
        }
    }

    /// Starts an attempt on each idle channel whose message is due. Returns whether one of them has
    /// news.
    pub(super) fn send(
        &mut self,
        now: u64,
        state: &mut MonitorState,
        runtime: Option<&Handle>,
        is_last: bool,
    ) -> bool {
        let wall = clock::wall();
        let mut has_news = false;

        for (index, (channel, progress)) in
            self.alerter.channels.iter().zip(&mut self.progress).enumerate()
        {
            let Some(ledger) = state.ledgers.get_mut(channel.transport.name()) else { continue };
            if progress.is_busy {
                continue;
            }
            progress
                .partial
                .retain(|(news, _)| news.iter().all(|(key, _)| ledger.has_announced(key)));
            let Some(items) = ledger.begin(now, &state.tracker, &state.silences, is_last) else {
                continue;
            };

            let runbooks = runtime.map(Handle::runbooks).unwrap_or_default();
            let lacks_space = items.iter().any(|item| item.problem.fault.lacks_space);
            let full_disks = if lacks_space { full_mount_points() } else { Vec::new() };
            let context = message::Context {
                node: &self.alerter.settings.node,
                cluster: &self.alerter.settings.cluster,
                wall: &|at| wall.saturating_sub(now.saturating_sub(at)),
                lines: &|path| match runtime {
                    Some(runtime) => last_lines(runtime, path),
                    None => self.attachment.lines.clone(),
                },
                runbook: &|path| runbooks.get(path).or(self.attachment.runbook.as_ref()).cloned(),
                full_disks: &full_disks,
            };
            let mut notification = message::write(&items, now, &context);
            let lost = ledger.lost;
            notification.lost += lost;

            let news = news_of(&items);
            let earlier = progress.partial.iter().position(|(earlier, _)| *earlier == news);
            let mut reached = earlier.map(|at| progress.partial.remove(at).1).unwrap_or_default();
            has_news |= !news.is_empty();
            progress.is_busy = true;

            let channel = channel.clone();
            self.attempts.spawn(boxed(async move {
                let result = channel.transport.send(&notification, &mut reached).await.map(drop);
                channel.health.note(result.as_ref().err());
                match &result {
                    Ok(()) => channel.health.count_lost(notification.lost - lost),
                    Err(why) => {
                        let name = channel.transport.name();
                        tracing::warn!(
                            target: "woodward::alert::monitor::courier",
                            way = name,
                            subject = notification.subject,
                            %why,
                            "cannot deliver a message"
                        );
                    }
                }
                Attempt { channel: index, items, lost, result, reached }
            }));
        }

        has_news
    }

    /// Enters the result of an attempt in its ledger, and returns whether it has succeeded.
    pub(super) fn complete(
        &mut self,
        now: u64,
        state: &mut MonitorState,
        attempt: Attempt,
    ) -> bool {
        let progress = &mut self.progress[attempt.channel];
        progress.is_busy = false;
        let name = self.alerter.channels[attempt.channel].transport.name();
        let Some(ledger) = state.ledgers.get_mut(name) else { return false };

        let Err(error) = attempt.result else {
            ledger.lost = ledger.lost.saturating_sub(attempt.lost);
            ledger.accept(now, attempt.items);
            return true;
        };

        if !attempt.reached.is_empty() {
            progress.partial.push((news_of(&attempt.items), attempt.reached));
        }
        let why = error.to_string();
        let pause = if let DeliveryError::Busy(_, pause) = error { pause } else { Duration::ZERO };
        ledger.refuse(now, pause.min(MAX_PAUSE).as_millis() as u64, why);

        false
    }
}

/// Returns the last lines of output at or below `path`, without secrets and control characters.
fn last_lines(runtime: &Handle, path: &str) -> Vec<String> {
    let plans = runtime.plan_headers();
    let secrets = plans
        .iter()
        .find(|plan| is_within(path, &plan.tree.id))
        .map_or(&[][..], |plan| &plan.secrets);
    let lines = excerpt(&runtime.record().lines(&[path.to_owned()], EXCERPT_WINDOW), QUOTED_LINES);
    lines.iter().map(|line| printable(&hide(secrets, &line.text)).into_owned()).collect()
}
