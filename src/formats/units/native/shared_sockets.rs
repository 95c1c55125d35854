//! Refuses instances of `each` that share a `listen` socket. A socket unit belongs to one service,
//! and is closed when that service stops.

use std::collections::HashSet;

use woodward_model::plan::Plan;

use super::layout::{Layout, NodeKind};
use crate::units::Error;

/// Fails if a service shares a socket with another instance.
pub(super) fn refuse(plan: &Plan, layout: &Layout<'_>) -> Result<(), Error> {
    let mut taken = HashSet::new();
    for node in &layout.nodes {
        let NodeKind::Worker(worker) = &node.kind else { continue };
        let Some(service) = plan.workers.get(worker.key.0 as usize) else { continue };
        for listen in &service.listen {
            if !taken.insert(listen.key()) {
                let text = format!(
                    "it shares the socket {} with other instances, and a socket unit cannot serve several services; the modes auto and supervised can",
                    listen.key()
                );
                return Err(Error::Impossible { path: node.path.clone(), text });
            }
        }
    }
    Ok(())
}
