//! Refuses a valid tree that would expose the host or a service: a container without a network, a
//! Unix socket without a mode, root's tree that one of its services can change, and a tree that
//! relies on a [disk that nothing mounts](super::undeclared_disks).
//!
//! These are not errors of the loader, because a stored revision must always load. The loader only
//! collects the facts. A command that is about to put files from the disk into effect calls
//! [`Reading::admit`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::undeclared_disks::{Reliance, UndeclaredDisk};
use crate::plan::{Identity, Plan, WorkerPlan};
use crate::safe_path::{Opening, ServiceUser};
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::head::follow_pointer;
use crate::tree::{Options, Reading, read_without_keys};
use crate::util::diagnostic::source::Span;
use crate::util::diagnostic::{Diagnostic, Report, Severity};
use crate::util::fstab;

/// What a reading has collected for the decision whether its files may take effect.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// An error for each table that lacks a required key. Many services may share one table.
    missing_keys: BTreeMap<Span, Diagnostic>,
    /// The tree files, layers, includes and files of `each`, and the directories of layers.
    paths: BTreeSet<PathBuf>,
    /// One service for each identity, with only its path and that identity. Unlike a plan, this
    /// list exists even if the tree has errors.
    pub users: Vec<WorkerPlan>,
    /// Whether the tree is that of a container's init. An image often gives all its files to the
    /// service's user, including the script that starts woodward.
    pub(in crate::tree) is_init: bool,
    pub(in crate::tree) undeclared_disks: Vec<UndeclaredDisk>,
    /// The mount points of the tree's `mount` children, as they are written.
    mount_points: Vec<PathBuf>,
}

impl Admission {
    /// Notes a path whose contents decide what the tree runs. It need not exist.
    pub(in crate::tree) fn add_path(&mut self, path: &Path) {
        self.paths.insert(path.to_owned());
    }

    /// Notes the users that the services run as.
    pub(in crate::tree) fn add_users(&mut self, workers: &[WorkerPlan]) {
        let note = |worker: &WorkerPlan| WorkerPlan {
            path: worker.path.clone(),
            identity: worker.identity.clone(),
            ..WorkerPlan::default()
        };
        self.users.extend(one_for_each_user(workers.iter()).map(note));
    }

    pub(in crate::tree) fn add_mount_points(&mut self, workers: &[WorkerPlan]) {
        self.mount_points.extend(workers.iter().filter_map(|worker| worker.mount.clone()));
    }

    /// Judges only the disks of the services whose paths `select` accepts.
    pub fn keep_disks_of(&mut self, select: impl Fn(&str) -> bool) {
        self.undeclared_disks.retain(|disk| select(&disk.service));
    }

    /// Notes the keys that a service must set, because no default would be both safe and useful.
    pub(in crate::tree) fn add_service(
        &mut self,
        report: &Report,
        settings: &DecodedTable,
        path: &str,
    ) {
        let mut refuse = |span: Span, what: &str, hint: &str| {
            self.missing_keys.entry(span).or_insert_with(|| {
                let mut error = report.describe(Severity::Error, span, format!("{path}: {what}"));
                error.hint(hint);
                error
            });
        };

        if let Some(container) = settings.table("container")
            && container.get("network").is_none()
            && container.strings("ports").is_none_or(|ports| ports.is_empty())
            && let Some(span) = container.span("image").or(container.span("rootfs"))
        {
            refuse(
                span,
                "a `container` needs `ports` or `network`",
                "add network = \"none\", or network = \"host\" to share the host's network and expose every port",
            );
        }

        for socket in settings.tables("listen") {
            if let Some(span) = socket.span("unix")
                && socket.get("mode").is_none()
            {
                refuse(
                    span,
                    "a Unix socket in `listen` needs `mode`",
                    "add mode = \"0660\" and the `group` of its clients, or mode = \"0666\" to let every user connect; in a new one of the `directories`, other users also need umask = \"022\"",
                );
            }
        }
    }

    /// Returns the reasons why the files of `plan` must not take effect.
    ///
    /// `given` is the path by which the tree was named, which may be a pointer file. `earlier` has
    /// the services of the last revision. They count too, because a service that has changed
    /// the files can also have removed its own `user` from them.
    pub fn refusals(&self, plan: &Plan, given: &Path, earlier: &[WorkerPlan]) -> Vec<Diagnostic> {
        let mut refusals: Vec<Diagnostic> = self.missing_keys.values().cloned().collect();

        // One child cures the errors of all services on a disk.
        let mut points = BTreeSet::new();
        for disk in &self.undeclared_disks {
            if points.insert(&disk.point) {
                refusals.push(disk.error.clone());
            }
        }

        if self.guards_files() {
            refusals.extend(self.refuse_changeable(plan, given, earlier));
        }
        refusals
    }

    /// Returns whether the tree's files must be out of the reach of its services.
    fn guards_files(&self) -> bool {
        nix::unistd::geteuid().is_root() && !self.is_init
    }

    /// Returns an error for the first service whose user can change what the tree runs.
    fn refuse_changeable(
        &self,
        plan: &Plan,
        given: &Path,
        earlier: &[WorkerPlan],
    ) -> Option<Diagnostic> {
        let paths = || [given].into_iter().chain(self.paths.iter().map(PathBuf::as_path));

        for worker in one_for_each_user(self.users.iter().chain(earlier)) {
            let identity = &worker.identity;
            let Some(name) = &identity.user else { continue };
            let Some(user) = ServiceUser::of(identity) else { continue };

            for path in paths() {
                let ability = match user.opening(path) {
                    Ok(None) => continue,
                    Ok(Some(Opening::Change(path))) => format!("can change {}", path.display()),
                    Ok(Some(Opening::Create(path))) => format!("can create {}", path.display()),
                    Err(error) => format!("may be able to change {} ({error})", path.display()),
                };
                let message = format!(
                    "cannot trust {} as root: {} runs as user {name}, which {ability}",
                    plan.tree.id, worker.path
                );
                let mut error = Diagnostic::new(Severity::Error, message);
                error.hint(format!(
                    "run woodward as user {name}, or keep the tree's files in a directory that only root can change, such as /etc/woodward/trees"
                ));
                return Some(error);
            }
        }
        None
    }
}

/// Returns the first service with each combination of user and groups that the rule covers.
///
/// A supervisord.conf keeps the rules of supervisord. The `user` of a container is not in its
/// `identity`, because it is an account of the image.
fn one_for_each_user<'w>(
    workers: impl Iterator<Item = &'w WorkerPlan>,
) -> impl Iterator<Item = &'w WorkerPlan> {
    let mut seen = BTreeSet::new();
    workers.filter(move |&worker| {
        let Identity { user, group, supplementary_groups, .. } = &worker.identity;
        user.is_some()
            && worker.supervisord.is_none()
            && seen.insert((user, group, supplementary_groups))
    })
}

impl Reading {
    /// Accepts the waits for disks that other trees of the same daemon mount. `mounted` returns
    /// their mount points, and is called only if there is such a wait.
    pub fn beside(mut self, mounted: impl FnOnce() -> Vec<PathBuf>) -> Reading {
        let disks = &mut self.admission.undeclared_disks;
        if disks.iter().any(|disk| disk.reliance == Reliance::Waits) {
            let mounted = mounted();
            disks.retain(|disk| disk.reliance == Reliance::Moves || !mounted.contains(&disk.point));
        }
        self
    }

    /// Turns the [refusals](Admission::refusals) of a valid tree into errors, and then drops its
    /// plan. `earlier` returns the services of the last revision of the tree with this ID. Never
    /// call this for a stored revision.
    pub fn admit(mut self, given: &Path, earlier: impl FnOnce(&str) -> Vec<WorkerPlan>) -> Reading {
        let Some(plan) = &self.plan else { return self };
        let earlier =
            if self.admission.guards_files() { earlier(&plan.tree.id) } else { Vec::new() };

        let refusals = self.admission.refusals(plan, given, &earlier);
        if !refusals.is_empty() {
            self.plan = None;
            self.diagnostics.extend(refusals);
        }
        self
    }
}

/// Returns one service for each user of the tree with this ID, or `None` if it is not `running`.
pub fn running_users<'p>(
    running: impl IntoIterator<Item = &'p Plan>,
    id: &str,
) -> Option<Vec<WorkerPlan>> {
    let plan = running.into_iter().find(|plan| *plan.tree.id == *id)?;
    Some(one_for_each_user(plan.workers.iter()).cloned().collect())
}

/// Returns the mount points of the `mount` children in these tree files, without symbolic links.
pub fn mount_points_in(files: &[impl AsRef<Path>], options: &Options) -> Vec<PathBuf> {
    let mut points = Vec::new();
    for file in files {
        let reading = read_without_keys(&follow_pointer(file.as_ref()), options);
        points.extend(reading.admission.mount_points.iter().map(|point| fstab::resolve(point)));
    }
    points
}
