//! Prepares a planned handover: waits for the group's busy services, and runs its `before_move`
//! commands.

use std::collections::BTreeSet;

use tokio::sync::oneshot;
use woodward_engine::cluster::View;
use woodward_engine::cluster::register::{Order, Why};
use woodward_host::os::Os;
use woodward_runtime::apply::HOOK_TIMEOUT;
use woodward_runtime::probes::busy::{Cancellation, Deferral, Interruption, Operation, Update};
use woodward_runtime::{Handle, Who, command};

/// Marks a request with `--now`. It is part of the reason, which every release stores and shows
/// unchanged.
const NOW: &str = "without waiting for busy services";

/// Marks an operator's request as one that does not wait for busy services.
pub(crate) fn hurried(order: Order) -> Order {
    let text = match order.text {
        Some(text) => format!("{text} ({NOW})"),
        None => NOW.to_owned(),
    };
    Order { text: Some(text), ..order }
}

/// Returns the groups that are stopped on all nodes, or whose stop an operator has requested.
pub(super) fn stopped_groups(view: &View) -> BTreeSet<String> {
    let stopped = view.groups.iter().map(|group| &group.name).filter(|name| {
        let owner = view.register.owner(name);
        view.register.wish(name).is_some_and(|request| request.is_stop())
            || owner.is_some_and(|(_, owner)| {
                owner.node.is_none() && matches!(owner.why, Why::Stopped(_))
            })
    });
    stopped.map(|name| name.to_string()).collect()
}

/// Prepares the handover of a group. It fails if `wanted` is closed while a service is busy. `stop`
/// is an operator's request to stop the group, and `on_cancel` is called if an operator cancels the
/// wait.
pub(super) async fn prepare(
    (dispatcher, os): (Handle, Os),
    group: String,
    why: Why,
    stop: Option<Order>,
    before_move: Vec<Vec<String>>,
    mut wanted: oneshot::Receiver<()>,
    on_cancel: impl Fn(),
) -> Result<(), String> {
    let (who, now) = match &why {
        Why::Moved(Order { by, text }) | Why::Drained(Order { by, text }) => (
            Who { by: by.clone(), text: text.clone() },
            text.as_ref().is_some_and(|text| text.contains(NOW)),
        ),
        Why::Stopped(reason) => (
            stop.map_or_else(Who::default, |Order { by, text }| Who { by, text }),
            reason.clause.contains(NOW),
        ),
        _ => (Who::default(), false),
    };

    let name = format!("+before_move-{group}");
    let interruption = Interruption { operation: Operation::Handover, path: group, who };
    let mut first = dispatcher.defer(interruption.clone(), now);
    wait(&mut first, &mut wanted, &on_cancel).await?;
    if before_move.is_empty() || matches!(why, Why::Stopped(_)) {
        return Ok(());
    }

    let done = command::run_all(&os, &name, &before_move, HOOK_TIMEOUT).await;
    done.map_err(|(command, why)| format!("before_move: {command}: {why}"))?;
    // A snapshot may have taken long enough for the next exposure to begin.
    wait(&mut dispatcher.defer_again(interruption, now, Some(first)), &mut wanted, &on_cancel).await
}

async fn wait(
    deferral: &mut Deferral,
    wanted: &mut oneshot::Receiver<()>,
    on_cancel: impl Fn(),
) -> Result<(), String> {
    let result = match deferral.next().await {
        Update::Over(result) => result,
        Update::Event(_) => tokio::select! {
            biased;
            _ = wanted => return Err("it was cancelled or superseded while it was waiting for a busy service".to_owned()),
            result = deferral.over() => result,
        },
    };

    if matches!(result, Err(Cancellation::Because(_))) {
        on_cancel();
    }
    result.map_err(|why| why.to_string())
}
