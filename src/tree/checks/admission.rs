//! Refuses a valid tree that would expose the host or a service: a container without a network, a
//! Unix socket without a mode, and root's tree that one of its services can change.
//!
//! These are not errors of the loader, because a stored revision must always load. The loader only
//! collects the facts. A command that is about to put files from the disk into effect calls
//! [`Reading::admit`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::plan::{Plan, WorkerPlan};
use crate::safe_path::{Opening, ServiceUser};
use crate::tree::Reading;
use crate::tree::syntax::decoded::DecodedTable;
use crate::util::diagnostic::source::Span;
use crate::util::diagnostic::{Diagnostic, Report, Severity};

/// What a reading has collected for the decision whether its files may take effect.
#[derive(Clone, Debug, Default)]
pub struct Admission {
    /// An error for each table that lacks a required key. Many services may share one table.
    missing_keys: BTreeMap<Span, Diagnostic>,
    /// The tree files, layers, includes and files of `each`, and the directories of layers.
    paths: BTreeSet<PathBuf>,
    /// Whether the tree is that of a container's init. An image often gives all its files to the
    /// service's user, including the script that starts woodward.
    pub(in crate::tree) is_init: bool,
}

impl Admission {
    /// Notes a path whose contents decide what the tree runs. It need not exist.
    pub(in crate::tree) fn add_path(&mut self, path: &Path) {
        self.paths.insert(path.to_owned());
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
                    "add mode = \"0660\" and the `group` of its clients, or mode = \"0666\" to let every user connect",
                );
            }
        }
    }

    /// Returns the reasons why the files of `plan` must not take effect.
    ///
    /// `given` is the path by which the tree was named, which may be a pointer file. `earlier` has
    /// the services of the revision in effect. They count too, because a service that has changed
    /// the files can also have removed its own `user` from them.
    pub(crate) fn refusals(
        &self,
        plan: &Plan,
        given: &Path,
        earlier: &[WorkerPlan],
    ) -> Vec<Diagnostic> {
        let mut refusals: Vec<Diagnostic> = self.missing_keys.values().cloned().collect();
        if nix::unistd::geteuid().is_root() && !self.is_init {
            refusals.extend(self.refuse_changeable(plan, given, earlier));
        }
        refusals
    }

    /// Returns an error for the first service whose user can change what the tree runs.
    fn refuse_changeable(
        &self,
        plan: &Plan,
        given: &Path,
        earlier: &[WorkerPlan],
    ) -> Option<Diagnostic> {
        let paths = || self.paths.iter().map(PathBuf::as_path).chain([given]);
        let mut judged = BTreeSet::new();

        // A supervisord.conf keeps the rules of supervisord. The `user` of a container is not in
        // its `identity`, because it is an account of the image.
        for worker in plan.workers.iter().chain(earlier).filter(|it| it.supervisord.is_none()) {
            let identity = &worker.identity;
            let Some(name) = &identity.user else { continue };
            if !judged.insert((name, &identity.group, &identity.supplementary_groups)) {
                continue;
            }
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

impl Reading {
    /// Turns the [refusals](Admission::refusals) of a valid tree into errors, and then drops its
    /// plan. `running` are the plans in effect. Never call this for a stored revision.
    pub(crate) fn admit<'p>(
        mut self,
        given: &Path,
        running: impl IntoIterator<Item = &'p Plan>,
    ) -> Reading {
        let Some(plan) = &self.plan else { return self };
        let earlier = running.into_iter().find(|earlier| earlier.tree.id == plan.tree.id);
        let earlier = earlier.map_or(&[][..], |earlier| &earlier.workers);

        let refusals = self.admission.refusals(plan, given, earlier);
        if !refusals.is_empty() {
            self.plan = None;
            self.diagnostics.extend(refusals);
        }
        self
    }
}
