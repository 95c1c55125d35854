//! Hedged heartbeats. A proposal that a member has forwarded to a dead leader hangs for seconds,
//! which is longer than a lease. So a heartbeat never waits for an earlier one, and never relies on
//! a single member.
//!
//! * Normally each heartbeat goes to one member, in rotation, so that every connection stays in use
//!   and is known to work. That costs one small write per heartbeat.
//! * A member that fails, or does not respond within a quarter of the interval, is marked
//!   unhealthy. The heartbeat then goes to all other members at once.
//! * Until that member responds again, every heartbeat goes to it *and* to a healthy member. If no
//!   member is healthy, it goes to all of them.
//! * The first definite response is the result.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, timeout_at};
use woodward_engine::cluster::{Answer, Transaction};
use woodward_model::util::task::spawn;

use super::gateway::{self, TxnResponse};
use super::member::{Member, Pool};
use super::{Shared, credentials};
use crate::cluster::store::codec;

/// Sends a heartbeat and returns the result within two heartbeat intervals.
pub(super) async fn send_hedged(shared: &Arc<Shared>, transaction: &Transaction) -> Answer {
    credentials::check_if_due(shared);
    let now = Instant::now();
    let timeout = now + shared.beat() / 4;
    let until = now + shared.beat() * 2;

    let (Some(_), Some(base)) = (shared.common.cluster(), shared.common.base()) else {
        // A node reads the cluster state before its first heartbeat, and that read determines both
        // values.
        return Answer::Unknown;
    };
    let witness = shared.last_beat.witness(&shared.prefix, base, transaction);
    let Some(body) =
        gateway::transaction(&shared.prefix, base, witness.as_ref(), transaction, codec::value)
    else {
        return Answer::Refused;
    };

    let (answers, mut heard) = unbounded_channel();
    let send = |member: &Arc<Member>| {
        let member = member.clone();
        let body = body.clone();
        let answers = answers.clone();
        // Each request has its own task, so that the first response does not cancel the others and
        // close connections that the next heartbeat needs.
        spawn(async move {
            let answer =
                member.request::<TxnResponse>(Pool::Heartbeat, gateway::TXN, body, until).await;
            // The receiver is gone if another member has responded first.
            let _ = answers.send(answer);
        });
    };

    let (good, doubtful): (Vec<_>, Vec<_>) =
        shared.members.iter().partition(|member| member.is_healthy());
    let turn = shared.heartbeat_rotation.fetch_add(1, Ordering::Relaxed);
    let first = if good.is_empty() { None } else { Some(turn % good.len()) };
    let mut pending = 0;
    for member in doubtful.iter().copied().chain(first.map(|at| good[at])) {
        send(member);
        pending += 1;
    }

    let mut rest: Vec<_> =
        good.iter().enumerate().filter(|(at, _)| Some(*at) != first).map(|(_, m)| *m).collect();
    while pending > 0 {
        let bound = if rest.is_empty() { until } else { timeout };
        match timeout_at(bound, heard.recv()).await {
            Ok(Some(Ok(answer))) => {
                if answer.succeeded {
                    shared.last_beat.note(
                        &shared.prefix,
                        base,
                        transaction,
                        answer.header.revision,
                    );
                }
                return shared.interpret_txn_response(&answer, base, witness.as_ref());
            }
            Ok(Some(Err(_))) => pending -= 1,
            Ok(None) => break,
            Err(_) if rest.is_empty() => break,
            Err(_) => {
                if let Some(at) = first {
                    good[at].mark_slow();
                }
            }
        }

        for member in rest.drain(..) {
            send(member);
            pending += 1;
        }
    }

    Answer::Unknown
}
