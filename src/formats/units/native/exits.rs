//! Implements `auto_shutdown` and `essential`, by which a child's exit also stops its supervisor or
//! the tree.
//!
//! Both apply only when the child exits on its own and is not restarted. `ExecStopPost=` runs
//! `woodward units ended` after every exit. If the unit has no job at that time, systemd did not
//! stop it. A failed start has a job, and counts only for an essential service.
//!
//! The command's arguments are patterns that say which exits are final; the first match decides.

use woodward_engine::spec::{AutoShutdown, Ends, Restart, Status};

use super::gate;
use super::layout::{Layout, Node, NodeIndex, NodeKind};
use super::worker::{CLEAN_SIGNALS, format_status, stop_status};
use crate::units::{Options, Section, Unit, escape};

/// The argument of `units ended` that marks the line of an essential service.
pub const ESSENTIAL: &str = "essential";

/// Adds the lines that stop the supervisor or the tree after a child's final exit.
pub(crate) fn add_lines(layout: &Layout<'_>, at: NodeIndex, options: &Options, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let Some((parent, supervisor)) = layout.supervisor_of(at) else { return };
    let mut line = |ended: NodeIndex, others: &[NodeIndex], key, rule| {
        let others = others.iter().map(|&other| format!("with={}", layout.nodes[other].unit));
        let mark = (key == ESSENTIAL).then(|| ESSENTIAL.to_owned());
        let words: Vec<String> = others.chain(mark).chain(final_exit_patterns(node)).collect();
        let words = escape::words(words.iter().map(String::as_str));
        let command = gate::verb("ended", &layout.nodes[ended], &format!("%n {words}"), options);
        unit.set(Section::Service, "ExecStopPost", command, key, rule);
    };
    if node.is_significant(supervisor) {
        let mut others = Vec::new();
        if supervisor.auto_shutdown == AutoShutdown::AllSignificant {
            others.clone_from(&layout.nodes[parent].children);
            others.retain(|&other| other != at && layout.nodes[other].is_significant(supervisor));
        }
        let rule = "a significant child that exits and is not restarted stops its supervisor";
        line(parent, &others, "auto_shutdown", rule);
    }
    if let NodeKind::Worker(worker) = node.kind
        && worker.essential
    {
        line(0, &[], ESSENTIAL, "the tree stops when this service exits and is not restarted");
    }
}

/// Adds the line that reports a failure after which systemd does not restart a worker, so that no
/// admission would notice it.
pub(crate) fn add_alert(layout: &Layout<'_>, at: NodeIndex, options: &Options, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let (NodeKind::Worker(worker) | NodeKind::Template(worker)) = node.kind else { return };
    let Some(parent) = node.parent else { return };

    let mut words = "%n".to_owned();
    if !node.has_restart_type(Restart::Temporary) {
        if worker.ends.prevent.is_empty() {
            return;
        }
        let statuses: Vec<String> =
            worker.ends.prevent.iter().copied().map(format_status).collect();
        words += &format!(" --after-status={}", statuses.join(","));
    }

    let command = gate::verb("parked", &layout.nodes[parent], &words, options);
    let rule = "records and announces that the service has failed and is not restarted";
    unit.set(Section::Service, "ExecStopPost", format!("-{command}"), "restart", rule);
}

/// Adds the line that closes a service's sockets after a stop or a final exit, so that no client
/// starts it again.
pub(crate) fn add_socket_closing(
    layout: &Layout<'_>,
    at: NodeIndex,
    options: &Options,
    unit: &mut Unit,
) {
    let node = &layout.nodes[at];
    let Some(parent) = node.parent else { return };
    if unit.values(Section::Service, "Sockets").next().is_none() {
        return;
    }

    let mut patterns = final_exit_patterns(node);
    if node.lazy {
        // After a normal exit, a lazy service waits for its next client.
        patterns.retain(|pattern| pattern != "final=success:*");
        if patterns.is_empty() {
            patterns = vec!["lives=success:*".to_owned(), "final=*".to_owned()];
        }
    }

    let words = format!("%n {}", escape::words(patterns.iter().map(String::as_str)));
    let command = gate::verb("unlisten", &layout.nodes[parent], &words, options);
    let rule = "the sockets close when the service is stopped, or exits and is not restarted";
    unit.set(Section::Service, "ExecStopPost", format!("-{command}"), "listen", rule);
}

/// Returns the patterns that classify a child's exits: `final=` for those without a restart, and
/// `lives=` for the others. A pattern is `SERVICE_RESULT:EXIT_CODE:EXIT_STATUS`. An empty list
/// means that every exit is final.
fn final_exit_patterns(node: &Node<'_>) -> Vec<String> {
    let none = Ends::default();
    let ends = match node.kind {
        NodeKind::Worker(worker) | NodeKind::Template(worker) => &worker.ends,
        NodeKind::Supervisor(_) => &none,
    };
    let pattern = |status: &Status| match *status {
        Status::Code(code) => format!("*:exited:{code}"),
        Status::Signal(_) => {
            format!("*:killed:{}", format_status(*status).trim_start_matches("SIG"))
        }
    };

    let mut words: Vec<String> = Vec::new();
    words.extend(ends.prevent.iter().map(|status| format!("final={}", pattern(status))));
    words.extend(ends.force.iter().map(|status| format!("lives={}", pattern(status))));
    match node.child.map(|child| child.restart) {
        Some(Restart::Temporary) => return Vec::new(),
        Some(Restart::Transient) => {
            // systemd also reports the stop signal as a success, but it is a crash here.
            let ours = [libc::SIGKILL, ends.stop_signal].into_iter().filter(|signal| *signal > 0);
            let crashes =
                (CLEAN_SIGNALS.into_iter().chain(ours).map(Status::Signal)).filter(|status| {
                    !ends.success.contains(status) && !matches!(node.kind, NodeKind::Supervisor(_))
                });
            words.extend(crashes.map(|status| format!("lives={}", pattern(&status))));
            if let Some(child) = node.child
                && let NodeKind::Worker(worker) = node.kind
                && let Some(status) = stop_status(child, worker)
            {
                words.push(format!("lives={}", pattern(&status)));
            }
            words.push("final=success:*".into());
        }
        Some(Restart::Permanent) | None => {}
    }

    words.push("lives=*".into());
    words
}
