//! Watches the cluster state through a stream from one member, and switches to another member when
//! that one fails.
//!
//! A member that is cut off from the others keeps the stream open but sends nothing, so silence is
//! investigated. The watch resumes on the next member in two cases:
//!
//! * A write of this client is not reported within two heartbeat intervals.
//! * The store's revision, queried through any member, has advanced.
//!
//! If the revision has gone *backward* (a restore from a backup), the watch reports a gap. So it
//! does if the [`RevisionOffset`] has changed, because all earlier revisions then have different
//! numbers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http_body_util::BodyExt;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::{Instant, sleep, sleep_until};
use woodward_engine::cluster::{Key, Value};
use woodward_model::util::sort::StableSort;

use super::Shared;
use super::fault::MemberFault;
use super::gateway::{self, Batch, ChangeKind, RevisionOffset, WatchLine};
use super::member::Member;
use crate::cluster::store::Watched;

/// The first delay before another member is tried. It doubles up to [`MAX_RETRY_DELAY`] as long as
/// no change arrives.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest delay between two attempts.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum length of a line in bytes. No valid line is longer.
const MAX_LINE: usize = 64 << 20;

/// A key and its new value, or `None` if it was deleted.
type Changed = (Key, Option<Value>);

/// The reason why a stream has ended.
enum StreamEnd {
    /// The receiver was dropped.
    ReceiverClosed,
    /// Changes were missed.
    Lost,
    /// This member has failed.
    Fault(MemberFault),
}

/// Sends all changes after the revision `after` to `sender`, until the receiver is dropped or
/// changes are missed. With `part`, only that range of keys is watched, and silence is normal.
pub(super) async fn run(
    shared: Arc<Shared>,
    after: u64,
    part: Option<(String, String)>,
    sender: UnboundedSender<Watched>,
) {
    // A watch always follows a read, which has determined the offset.
    let base = shared.common.base().unwrap_or_default();
    let Some(mut last_forwarded) = base.to_etcd(after) else {
        // The receiver may have been dropped.
        let _ = sender.send(Watched::Lost);
        return;
    };

    let mut pause = MIN_RETRY_DELAY;
    let mut failed = None;
    let mut last_reason = String::new();
    loop {
        // The member that has just failed is tried last.
        let mut members = shared.members_by_preference();
        members.stable_sort_by_key(|(at, _)| failed == Some(*at));
        let Some((at, member)) = members.into_iter().next() else { return };

        let before = last_forwarded;
        let end = if shared.ensure_identified().await.is_ok() {
            follow(&shared, &member, base, part.as_ref(), &mut last_forwarded, &sender).await
        } else {
            StreamEnd::Fault(MemberFault::unreachable(false, "its cluster ID is unknown"))
        };
        match end {
            StreamEnd::ReceiverClosed => return,
            StreamEnd::Lost => {
                // The receiver may have been dropped.
                let _ = sender.send(Watched::Lost);
                return;
            }
            StreamEnd::Fault(fault) => {
                failed = Some(at);
                if last_reason != fault.why {
                    tracing::warn!(target: "woodward::cluster::store::etcd::watch", member = %member.name, why = %fault.why, "an etcd watch failed and is moving to another member");
                    last_reason = fault.why;
                }
            }
        }

        pause = if last_forwarded > before {
            MIN_RETRY_DELAY
        } else {
            (pause * 2).min(MAX_RETRY_DELAY)
        };
        tokio::select! {
            () = sleep(pause) => {}
            () = sender.closed() => return,
        }
    }
}

/// Forwards the watch stream of one member until it ends. `last_forwarded` is the last etcd
/// revision that was delivered.
async fn follow(
    shared: &Arc<Shared>,
    member: &Arc<Member>,
    base: RevisionOffset,
    part: Option<&(String, String)>,
    last_forwarded: &mut u64,
    sender: &UnboundedSender<Watched>,
) -> StreamEnd {
    let lag = (shared.beat() * 2).max(Duration::from_millis(400));
    let timeout = shared.request_timeout();
    let body = match part {
        Some((first, end)) => gateway::watch_range(first, end, *last_forwarded + 1),
        None => gateway::watch(&shared.prefix, *last_forwarded + 1),
    };
    // Dropping `_connection` would end the stream.
    let (_connection, mut lines) = match member.stream("/v3/watch", body, timeout).await {
        Ok(stream) => stream,
        Err(fault) => return StreamEnd::Fault(fault),
    };

    let mut rest: Vec<u8> = Vec::new();
    let mut split = Vec::new();
    let mut heard = Instant::now();
    let mut next_check = heard + lag;
    let mut asked = heard;
    // The highest revision that this client had written at the previous check. It must have been
    // delivered by the next one.
    let mut owed = 0;

    loop {
        let frame = tokio::select! {
            // Data that has already arrived is handled before the check for silence.
            biased;
            frame = lines.frame() => frame,
            () = sender.closed() => return StreamEnd::ReceiverClosed,
            () = sleep_until(next_check), if part.is_none() => {
                next_check = Instant::now() + lag;
                if owed > *last_forwarded {
                    return StreamEnd::Fault(MemberFault::unreachable(false, "its watch does not report what changed"));
                }
                owed = shared.common.last_written.load(Ordering::Relaxed);
                if heard.max(asked).elapsed() >= timeout {
                    asked = Instant::now();
                    match shared.range(gateway::revision(&shared.prefix)).await {
                        Ok(now) if now.header.revision < *last_forwarded => return StreamEnd::Lost,
                        Ok(now) if now.header.revision > *last_forwarded => {
                            return StreamEnd::Fault(MemberFault::unreachable(false, "its watch is silent although the revision has advanced"));
                        }
                        // There is no change, or no member responds, so switching members would not
                        // help.
                        Ok(_) | Err(_) => {}
                    }
                }
                continue;
            }
        };

        let data = match frame {
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(error)) => {
                return StreamEnd::Fault(MemberFault::unreachable(
                    false,
                    format!("its watch was interrupted: {error}"),
                ));
            }
            None => {
                return StreamEnd::Fault(MemberFault::unreachable(false, "its watch was closed"));
            }
        };
        rest.extend_from_slice(&data);

        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = rest.drain(..=end).collect();
            match parse_line(&line) {
                Ok(Some(batch)) => {
                    let position = (base, &mut *last_forwarded);
                    if let Some(end) =
                        deliver_batch(shared, member, batch, &mut split, position, sender)
                    {
                        return end;
                    }
                }
                Ok(None) => {}
                Err(fault) => return StreamEnd::Fault(fault),
            }
            heard = Instant::now();
            next_check = heard + lag;
        }

        if rest.len() > MAX_LINE {
            return StreamEnd::Fault(MemberFault::refused(
                false,
                "invalid watch response: unterminated line",
            ));
        }
    }
}

/// Returns the batch in one line of a watch stream, if the line has one.
fn parse_line(line: &[u8]) -> Result<Option<Batch>, MemberFault> {
    match serde_json::from_slice::<WatchLine>(line) {
        Ok(WatchLine { error: Some(problem), .. }) => {
            Err(MemberFault::refused(false, problem.describe()))
        }
        Ok(WatchLine { result, .. }) => Ok(result),
        Err(error) => Err(MemberFault::refused(false, format!("invalid watch response: {error}"))),
    }
}

/// Delivers one batch, a complete revision at a time. `split` collects the changes of a revision
/// that the server sent in fragments.
fn deliver_batch(
    shared: &Shared,
    member: &Member,
    batch: Batch,
    split: &mut Vec<gateway::Change>,
    (base, last_forwarded): (RevisionOffset, &mut u64),
    sender: &UnboundedSender<Watched>,
) -> Option<StreamEnd> {
    if let Err(why) = shared.common.check_header(&batch.header) {
        return Some(StreamEnd::Fault(MemberFault::refused(false, why)));
    }
    if batch.compact_revision > 0 {
        return Some(StreamEnd::Lost);
    }
    if batch.canceled {
        member.forget_login();
        let why =
            if batch.cancel_reason.is_empty() { "no reason given" } else { &batch.cancel_reason };
        return Some(StreamEnd::Fault(MemberFault::refused(
            false,
            format!("it cancelled the watch: {why}"),
        )));
    }

    split.extend(batch.events);
    if batch.fragment {
        return None;
    }

    let mut changed: Option<(u64, Vec<Changed>)> = None;
    let mut all = Vec::new();
    for change in split.drain(..) {
        let revision = change.kv.mod_revision;
        if revision <= *last_forwarded {
            continue;
        }
        if change.kv.key == shared.prefix.base().as_bytes() && revision != base.at {
            return Some(StreamEnd::Lost);
        }

        let Some(change) = decode_change(shared, &change) else { continue };
        match &mut changed {
            Some((at, changes)) if *at == revision => changes.push(change),
            _ => all.extend(changed.replace((revision, vec![change]))),
        }
    }
    all.extend(changed);

    for (revision, changes) in all {
        if sender.send(Watched::Changed { revision: base.to_cluster(revision), changes }).is_err() {
            return Some(StreamEnd::ReceiverClosed);
        }
        *last_forwarded = revision;
    }
    None
}

/// Decodes a change. Returns `None` for an unknown key.
fn decode_change(shared: &Shared, change: &gateway::Change) -> Option<Changed> {
    if shared.prefix.is_decision(&change.kv.key) {
        let value = (change.kind == ChangeKind::Put).then_some(&change.kv.value[..]);
        shared.decisions.update(&change.kv.key, value);
        return None;
    }

    let key = shared.prefix.read_key(&String::from_utf8_lossy(&change.kv.key));
    if change.kind == ChangeKind::Delete {
        return Some((key?, None));
    }
    match shared.prefix.read(&change.kv.key, &change.kv.value) {
        Ok((key, value)) => {
            shared.notes.update(&key, &change.kv.value);
            Some((key, Some(value)))
        }
        Err(error) => {
            tracing::warn!(target: "woodward::cluster::store::etcd::watch", "{error}");
            Some((key?, None))
        }
    }
}
