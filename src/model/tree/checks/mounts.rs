//! Warns about the mounts of a tree. That has to wait until all children are known, because any of
//! them may be a `mount` child.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use woodward_engine::cluster::Fencing;
use woodward_engine::spec::{Kind, Order, Supervisor};

use crate::plan::mounts::{MountCheck, is_for_one_host};
use crate::plan::{ChildPath, Failover, WorkerPlan};
use crate::tree::syntax::decoded::DecodedTable;
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;
use crate::util::fstab;

/// The keys that can name a path on a mount.
const KEYS: [&str; 5] = ["mount", "directories", "working_directory", "output", "stderr"];

/// The positions of those keys, by the index of their service.
#[derive(Default)]
pub(crate) struct MountKeys(HashMap<(usize, &'static str), Span>);

impl MountKeys {
    pub fn add(&mut self, service: usize, settings: &DecodedTable) {
        for key in KEYS {
            if let Some(span) = settings.span(key) {
                self.0.insert((service, key), span);
            }
        }
    }

    pub(super) fn span(&self, service: usize, key: &'static str) -> Option<Span> {
        std::iter::once(key).chain(KEYS).find_map(|key| self.0.get(&(service, key)).copied())
    }

    /// Reports the bare mount points that nothing mounts, and the `mount` children that are unsafe.
    pub fn check(
        &self,
        report: &mut Report,
        root: &Supervisor,
        workers: &[WorkerPlan],
        failover: Option<&Failover>,
    ) {
        let check = MountCheck::new(workers);
        let mut declared = HashMap::new();

        for (at, worker) in workers.iter().enumerate() {
            for (key, message) in check.obstacles(worker) {
                if let Some(span) = self.span(at, key) {
                    report
                        .host_problem(span, message)
                        .hint("mount it, add a child with `mount` for it, or remove that line if it is unused");
                }
            }

            let (Some(point), Some(span)) = (&worker.mount, self.span(at, "mount")) else {
                continue;
            };
            if let Some(first) = declared.insert(point, &worker.path) {
                report
                    .error(
                        span,
                        format!("{first} and {} both mount {}", worker.path, point.display()),
                    )
                    .hint("keep one of them, and start all services that use the disk after it");
            }
            if let Some(failover) = failover {
                check_failover(report, span, point, failover);
            }

            let later = later_children(root, &worker.path);
            for (at, user) in workers.iter().enumerate() {
                let mut branch =
                    std::iter::successors(Some(&*user.path), |path| ChildPath::new(path).parent());
                if user.awaited_directories().any(|directory| directory.starts_with(point))
                    && !branch.any(|path| later.contains(path))
                {
                    let message = format!(
                        "{} uses {}, but does not start after {}",
                        user.path,
                        point.display(),
                        worker.path
                    );
                    report.warning(self.span(at, "directories").unwrap_or(span), message).hint(
                        "list the disk first, or name it in `after` under order = \"dependencies\"",
                    );
                }
            }
        }
    }
}

fn check_failover(report: &mut Report, span: Span, point: &Path, failover: &Failover) {
    if failover.group.nodes.len() < 2 || !is_for_one_host(point) {
        return;
    }

    if failover.group.fencing == Fencing::Manual {
        let message = format!(
            "without `fencing`, a failover needs an operator, because a lost node may still have {} mounted",
            point.display()
        );
        report.warning(span, message).hint(
            "add `fencing` to [failover]; otherwise each takeover waits for `woodward cluster confirm`",
        );
    }
    if let Some(line) = fstab::line_of(point)
        && !line.is_noauto
    {
        report.warning(span, format!("a standby would mount {} by itself", point.display())).hint(
            format!("give {} the option `noauto` and no automount, on every node", line.place()),
        );
    }
}

/// Returns the paths of the children that start after the one at `path`, without their descendants.
fn later_children(root: &Supervisor, path: &str) -> HashSet<String> {
    let mut later = HashSet::new();
    let mut parent = ChildPath::new(path).tree().to_owned();
    let mut supervisor = root;

    for id in path.split('/').skip(1) {
        let children = supervisor.list();
        let mut followers: HashMap<&str, Vec<&str>> = HashMap::new();
        for (at, child) in children.iter().enumerate() {
            let previous =
                if supervisor.order == Order::Listed { children[..at].last() } else { None };
            for earlier in child.after.iter().chain(previous.map(|it| &it.id)) {
                followers.entry(earlier).or_default().push(&child.id);
            }
        }

        let mut pending = followers.remove(id).unwrap_or_default();
        while let Some(next) = pending.pop() {
            later.insert(format!("{parent}/{next}"));
            pending.extend(followers.remove(next).unwrap_or_default());
        }

        let own = children.iter().find(|child| *child.id == *id);
        let Some(Kind::Supervisor(below)) = own.map(|child| &child.kind) else { break };
        supervisor = below;
        parent = format!("{parent}/{id}");
    }
    later
}
