//! Reads and validates the tree files of a change. The result is one [`Proposal`] for each affected
//! tree.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use woodward_engine::Gen;
use woodward_model::plan::{ChildPath, Plan, diff, sockets};
use woodward_model::tree::named_files::{ChangedPath, Hashing};
use woodward_model::tree::syntax::head;
use woodward_model::tree::{self, Files, Options, TreeKeys};
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};

use super::Refused;
use super::dropped_limits::{self, DroppedLimits};
use crate::changes::machine::Revision;
use crate::changes::store::Snapshot;
use crate::plans::set::{self, LimitChange, Set};
use crate::recovery::applied::{Applied, Source};
use crate::recovery::boot;
use crate::saved::Saved;
use crate::supervisord::programs::{GroupChange, not_supervisord};

/// A tree that has been read and validated, and is ready to be applied.
#[derive(Clone)]
pub(crate) struct Proposal {
    pub(crate) plan: Arc<Plan>,
    pub(crate) source: Source,
    pub(crate) options: Options,
    /// The keys that its files set for each path.
    pub(super) keys: Arc<TreeKeys>,
    /// The keys that the files of the running tree set. It is `None` for a new tree.
    pub(super) keys_before: Option<Arc<TreeKeys>>,
    /// Whether the files were read from disk. The locations in a saved copy are not shown, since
    /// the files may differ.
    pub(super) is_from_disk: bool,
    /// `Some` if the runtime overrides change. The inner `None` reverts to the file on disk.
    pub(crate) overrides: Option<Option<String>>,
    /// The overrides that do not fit its files.
    pub(super) dropped_limits: Option<DroppedLimits>,
    /// `Some` if it changes only limits. They are then recorded instead of an apply.
    pub(crate) limit_changes: Option<Vec<LimitChange>>,
    pub(crate) purpose: Purpose,
    /// See [`Terms::skips_trials`](crate::changes::Terms::skips_trials).
    pub(crate) skips_trials: bool,
    /// The new warnings about files that were read from disk, one line each.
    pub(super) warnings: Vec<String>,
    /// One-shots with `apply_first` that the engine is not to run.
    pub(crate) already_run: Vec<String>,
    /// One-shots that have run for an earlier change, and that the engine has to run for this one.
    pub(crate) not_run: Vec<String>,
    /// For going back, the named paths that do not have the files of its target.
    pub(super) unrestored: Vec<ChangedPath>,
    /// Whether going back has found the files of its target, or an operator has accepted others.
    pub(super) accepts_disk: bool,
    /// The one-shots with `apply_first` whose last run has failed or had another input.
    pub(super) stale_steps: Vec<String>,
    /// The ones that going back skips.
    pub(super) skipped_steps: Vec<String>,
    /// The version of the plan before any of them has run.
    pub(super) submitted_version: u64,
    /// The revision that this proposal creates or joins.
    pub(crate) revision: Option<Revision>,
    /// Whether that revision is already in effect.
    pub(super) is_joined: bool,
    /// The digest that this tree must have when it is applied.
    pub(crate) expected: Option<String>,
    /// Whether its preview also finds out what the services would wait for.
    pub(crate) explains_waits: bool,
    /// The running services whose credentials differ from their sources.
    pub(crate) outdated_credentials: Vec<(String, Gen)>,
}

/// Why a tree was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    Files,
    Undo,
    Set,
}

impl Proposal {
    fn new(
        plan: Plan,
        source: Source,
        options: Options,
        keys: TreeKeys,
        purpose: Purpose,
    ) -> Proposal {
        let plan = Arc::new(plan);
        let keys = Arc::new(keys);
        Proposal {
            submitted_version: plan.version,
            plan,
            source,
            options,
            keys,
            keys_before: None,
            is_from_disk: false,
            overrides: None,
            dropped_limits: None,
            limit_changes: None,
            purpose,
            skips_trials: false,
            warnings: Vec::new(),
            already_run: Vec::new(),
            not_run: Vec::new(),
            unrestored: Vec::new(),
            accepts_disk: false,
            stale_steps: Vec::new(),
            skipped_steps: Vec::new(),
            revision: None,
            is_joined: false,
            expected: None,
            explains_waits: false,
            outdated_credentials: Vec::new(),
        }
    }

    /// Returns whether the named files on disk are those that its services are to run.
    pub(crate) fn has_checked_files(&self) -> bool {
        self.is_from_disk || self.accepts_disk
    }

    /// Returns whether the proposal changes anything. Rereading an unchanged tree, as on a SIGHUP
    /// for log rotation, must not create a revision.
    pub(super) fn changes_anything(&self, applied: &Applied, running: &[Arc<Plan>]) -> bool {
        let Some(old) = running.iter().find(|old| old.tree.id == self.plan.tree.id) else {
            return true;
        };
        let (before, after) = (&old.workers, &self.plan.workers);
        !self.has_same_input(applied, old)
            || self.is_from_disk && !self.stale_steps.is_empty()
            || before.len() != after.len()
            || before.iter().zip(after).any(|(old, new)| !diff::worker(old, new).is_empty())
    }

    /// Reads the keys of the running tree from the saved files, so that the result can show the old
    /// values. Unchanged files are not parsed a second time, which is slow for a large tree.
    pub(super) fn with_old_keys(self, applied: &Applied, running: &[Arc<Plan>]) -> Proposal {
        let old = running.iter().find(|old| old.tree.id == self.plan.tree.id);
        let keys_before = if old.is_some_and(|old| self.has_same_input(applied, old)) {
            Some(self.keys.clone())
        } else {
            source_of(applied, &self.plan.tree.id).map(|source| {
                let options = Options { vars: source.vars.clone(), ..applied.options_as_seen() };
                Arc::new(tree::read_for_apply(&source.file, &options).1)
            })
        };
        Proposal { keys_before, ..self }
    }

    /// Returns whether its tree is among the `running` ones, with the same files and variables.
    pub(super) fn has_running_input(&self, applied: &Applied, running: &[Arc<Plan>]) -> bool {
        running
            .iter()
            .any(|old| old.tree.id == self.plan.tree.id && self.has_same_input(applied, old))
    }

    /// Returns whether the files and variables are identical to those of the running plan.
    fn has_same_input(&self, applied: &Applied, running: &Plan) -> bool {
        let source = applied.sources().iter().find(|source| source.id == self.source.id);
        running.version == self.plan.version
            && source.is_some_and(|source| source.vars == self.source.vars)
    }
}

/// Reads the applied files of trees with the variables in `sources`.
pub(super) fn rebind(
    sources: Vec<Source>,
    purpose: Purpose,
    applied: &Applied,
    running: &[Arc<Plan>],
) -> Result<Vec<Proposal>, Refused> {
    let read = |source: Source| {
        // The new values may select other paths in `files`.
        let with = |options: Options| {
            let files = options.files.hashing(Hashing::Lenient);
            Options { vars: source.vars.clone(), files, ..options }
        };
        let mut options = with(applied.options_as_seen());
        let (mut reading, mut keys) = tree::read_for_apply(&source.file, &options);
        if reading.plan.is_none() {
            // The new values may select a file that has not been read before.
            options = with(applied.options());
            (reading, keys) = tree::read_for_apply(&source.file, &options);
            reading = reading.beside(|| applied.mount_points_beside(&source.file));
            reading = reading.admit(&source.file, |id| {
                tree::running_users(running.iter().map(Arc::as_ref), id).unwrap_or_default()
            });
        }
        let errors: String =
            reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
        let plan = reading.plan.filter(|plan| *plan.tree.id == *source.id).ok_or_else(|| {
            Refused::Broken(format!(
                "{errors}cannot apply {} with these variables; nothing was changed",
                source.id
            ))
        })?;
        let proposal = Proposal::new(plan, source, options, keys, purpose);
        Ok(proposal.with_old_keys(applied, running))
    };
    sources.into_iter().map(read).collect()
}

/// Returns the source of the tree that contains `path`.
pub(super) fn source_of<'a>(applied: &'a Applied, path: &str) -> Option<&'a Source> {
    let root = ChildPath::new(path).tree();
    applied.sources().iter().find(|source| source.id == root)
}

/// Returns the proposal that restores a revision. The layer `limits` of `woodward set` applies,
/// unless it does not fit the revision.
pub(super) fn restore(
    snapshot: &Snapshot,
    limits: Option<String>,
    applied: &Applied,
    running: &[Arc<Plan>],
) -> Result<Proposal, Refused> {
    let Snapshot { source, .. } = snapshot;
    let mut options = applied.options_for(snapshot, limits);
    let mut overrides = None;
    let (mut reading, mut keys) = tree::read_for_apply(&source.file, &options);
    if reading.plan.is_none() {
        options = applied.options_for(snapshot, None);
        overrides = Some(None);
        (reading, keys) = tree::read_for_apply(&source.file, &options);
    }
    let errors: String =
        reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    let plan = reading.plan.ok_or_else(|| {
        Refused::Broken(format!(
            "{errors}cannot roll back {}: the revision is invalid now; nothing was changed",
            source.id
        ))
    })?;
    let proposal =
        Proposal::new(applied.with_step_files(plan), source.clone(), options, keys, Purpose::Undo);
    Ok(Proposal { overrides, ..proposal }.with_old_keys(applied, running))
}

/// Returns the proposal that adds or removes groups of a `supervisord.conf`.
pub(super) fn change_groups(
    tree: &str,
    change: &GroupChange,
    applied: &Applied,
    running: &[Arc<Plan>],
) -> Result<Proposal, Refused> {
    let mut snapshot = applied.snapshot(tree).ok_or_else(|| not_supervisord(tree))?;
    let source = snapshot.source.clone();
    snapshot.seen.go_on(Files::of(&source.file, &change.new_text(applied, &source)?).seen());
    let options = applied.options_for(&snapshot, Some(applied.override_layer(&source.file)));
    let (reading, keys) = tree::read_for_apply(&source.file, &options);
    let errors: String =
        reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
    let plan = reading.plan.ok_or_else(|| {
        Refused::Broken(format!("{errors}cannot apply {tree}; nothing was changed"))
    })?;
    let proposal = Proposal::new(plan, source, options, keys, Purpose::Files);
    Ok(proposal.with_old_keys(applied, running))
}

/// Returns a proposal that changes the limits of one service and nothing else.
pub(super) fn override_proposal(
    applied: &Applied,
    set: &Set,
    running: &[Arc<Plan>],
) -> Result<Proposal, Refused> {
    let wrong = |why: String| Refused::NotSet { path: set.path.clone(), why };
    let source = source_of(applied, &set.path)
        .ok_or_else(|| wrong("no such tree is running on this host".to_owned()))?;
    let layer = set::put(&applied.override_layer(&source.file), set).map_err(wrong)?;

    let options = Options {
        vars: source.vars.clone(),
        ..applied.options_with_overrides(&source.file, &layer)
    };
    let (reading, keys) = tree::read_for_apply(&source.file, &options);
    let error = || {
        let error =
            reading.diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error);
        error.map_or_else(String::new, |diagnostic| match &diagnostic.allowed {
            Some(allowed) => format!("{}; allowed: {allowed}", diagnostic.message),
            None => diagnostic.message.clone(),
        })
    };
    let plan = reading.plan.ok_or_else(|| wrong(error()))?;

    if set.save && (plan.failover.is_some() || plan.pacemaker.is_some()) {
        let current = applied.override_layer(&source.file);
        let saved = applied.unsaved_overrides(&source.file).map_or(&*current, |(_, saved)| saved);
        set::check_save_in_group(saved, &layer, set).map_err(wrong)?;
    }

    let old = running.iter().find(|old| old.tree.id == plan.tree.id);
    // A layer's limits for a child that the files do not have are ignored.
    let is_ignored = set.values.iter().any(|(_, value)| !value.is_empty())
        && plan.workers.iter().all(|worker| worker.path != set.path);
    if is_ignored || old.is_some_and(|old| !set::reaches(old, &plan, &set.path)) {
        return Err(wrong(
            "it is generated by `each`, `include` or a template: set its limits in the tree file"
                .to_owned(),
        ));
    }
    if old.is_some_and(|old| set::restarts(old, &plan, &set.path)) {
        return Err(wrong(
            "the cgroup controller for this limit is not available to woodward here, so the limit cannot change while the service runs: set it in the tree file".to_owned(),
        ));
    }

    let proposal = Proposal::new(plan, source.clone(), options, keys, Purpose::Set);
    Ok(Proposal { overrides: Some(Some(layer)), ..proposal })
}

/// Reads the trees to apply, and validates each one on its own and against the other trees.
pub(super) fn read_proposals(
    applied: &Applied,
    files: &[PathBuf],
    vars: &[(String, String)],
    running: &[Arc<Plan>],
    saved: &Saved,
) -> Result<Vec<Proposal>, Failure> {
    let mut proposals = Vec::new();
    let mut broken = Vec::new();
    let mut hints = Vec::new();
    for file in files {
        match read_proposal(applied, file, files, vars, running, saved) {
            Ok(proposal) => proposals.push(proposal.with_old_keys(applied, running)),
            Err(Unreadable::Invalid { error, hint }) => {
                broken.push(error);
                hints.extend(hint);
            }
            Err(Unreadable::Refused(refused)) => return Err(refused.into()),
        }
    }

    let proposed_plan =
        |id: &str| proposals.iter().find(|new| *new.plan.tree.id == *id).map(|new| &new.plan);
    let added = proposals
        .iter()
        .map(|new| &new.plan)
        .filter(|new| running.iter().all(|old| old.tree.id != new.tree.id));
    let plans: Vec<&Arc<Plan>> =
        running.iter().map(|old| proposed_plan(&old.tree.id).unwrap_or(old)).chain(added).collect();
    for (n, plan) in plans.iter().enumerate() {
        if let Some((address, one, other)) =
            plans[..n].iter().find_map(|before| sockets::shared(before, plan))
        {
            broken.push(format!(
                "cannot apply: {other} and {one} would both listen on {address}; nothing was changed"
            ));
        }
    }

    if broken.is_empty() {
        return Ok(proposals);
    }
    let hint = (!hints.is_empty()).then(|| hints.join("\nhint: "));
    Err(Failure { hint, ..Failure::new(Code::Config, broken.join("\n")) })
}

/// Why a tree file cannot be applied.
enum Unreadable {
    /// The file or its variables are invalid. The other files are still read, so that all errors
    /// are shown.
    Invalid {
        error: String,
        hint: Option<String>,
    },
    Refused(Refused),
}

/// Returns the path under which a file is applied. If a tree reaches it through a symbolic link, the
/// path of the link stays, because `${dir}` would otherwise differ until the next start.
fn path_to_apply(applied: &Applied, file: &Path) -> PathBuf {
    let file = head::follow_pointer(file);
    let mut running = applied.sources().iter().map(|source| &source.file);
    if running.clone().any(|path| *path == file) {
        return file;
    }

    let target = input::resolved(&file);
    let has_no_links = file == target;
    running
        .find(|path| input::resolved(path) == target && (has_no_links || path.is_symlink()))
        .cloned()
        .unwrap_or(file)
}

/// Reads one tree file of a `batch`, with the tree's earlier variables and the new `vars`. A tree
/// that is new to this daemon begins with its saved variables.
fn read_proposal(
    applied: &Applied,
    given: &Path,
    batch: &[PathBuf],
    vars: &[(String, String)],
    running: &[Arc<Plan>],
    saved: &Saved,
) -> Result<Proposal, Unreadable> {
    let file = &path_to_apply(applied, given);
    let known =
        applied.sources().iter().find(|source| source.file == *file || source.file == given);
    let without_earlier = || Options { vars: vars.to_vec(), ..applied.options() };

    // The earlier variables belong to the tree, whichever file it was read from.
    let id =
        known.map(|source| source.id.clone()).or_else(|| head::tree_id(file, &without_earlier()));
    let of_tree = id.as_ref().and_then(|id| source_of(applied, id));
    let mut all = match (of_tree, &id) {
        (Some(source), _) => source.vars.clone(),
        (None, Some(id)) => {
            saved.reread(id);
            saved.check_readable(id).map_err(|failure| Unreadable::Invalid {
                error: failure.message,
                hint: failure.hint,
            })?;
            let was_due = applied.invalid.iter().any(|invalid| invalid.file == *file);
            match applied.start_command() {
                Some(command) if was_due => saved.with_variables(id, &command.vars),
                _ => saved.with_variables(id, &[]),
            }
        }
        (None, None) => Vec::new(),
    };
    all.retain(|(name, _)| !vars.iter().any(|(given, _)| given == name));
    all.extend(vars.iter().cloned());

    // Diagnostics show the relative path.
    let shown = tree::relative(file);
    let read = |options: Options| {
        let files = options.files.hashing(Hashing::Strict);
        let options = Options { vars: all.clone(), files, ..options };
        let (reading, keys) = tree::read_for_apply(&shown, &options);
        (reading, keys, options)
    };
    let (mut reading, mut keys, mut options) = read(applied.options());
    let dropped_limits = id.and_then(|id| {
        let source = Source { id, file: file.clone(), vars: all.clone() };
        DroppedLimits::find(applied, &source, reading.plan.as_ref())
    });
    if let Some(dropped) = &dropped_limits {
        (reading, keys, options) =
            read(dropped_limits::options_with(applied, file, &dropped.layer));
    }
    let reading = reading.beside(|| {
        let replaced = of_tree.map_or(file, |source| &source.file);
        [applied.mount_points_beside(replaced), tree::mount_points_in(batch, &options)].concat()
    });
    let reading = reading.admit(given, |id| {
        tree::running_users(running.iter().map(Arc::as_ref), id)
            .unwrap_or_else(|| crate::changes::stored_users(saved, file, id))
    });
    let errors = reading
        .diagnostics
        .iter()
        .filter(|diagnostic| diagnostic.severity == Severity::Error)
        .count();
    let Some(plan) = reading.plan else {
        let s = if errors == 1 { "" } else { "s" };
        let mut text: String =
            reading.diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect();
        text +=
            &format!("cannot apply {}: {errors} error{s}; nothing was changed", shown.display());
        let repair =
            if of_tree.is_none() { saved.repair_hint(file, &without_earlier()) } else { None };
        return Err(Unreadable::Invalid { error: text, hint: repair });
    };

    let id = plan.tree.id.to_string();
    // A known file with a new id is refused, or its services would run twice. A daemon joins a
    // cluster only when it starts.
    let can_be_added = known.is_none()
        && !applied.sources().is_empty()
        && options.at.is_none()
        && (plan.failover.is_none() || running.iter().any(|running| running.failover.is_some()))
        && plan.pacemaker.is_none();
    if !can_be_added && !running.iter().any(|running| running.tree.id == plan.tree.id) {
        let running = running.iter().map(|plan| plan.tree.id.to_string()).collect();
        return Err(Unreadable::Refused(Refused::NotRunning {
            file: shown.display().to_string(),
            id,
            running,
        }));
    }
    if of_tree.is_none() {
        crate::systemd::claim::check_unclaimed(&id).map_err(|failure| Unreadable::Invalid {
            error: failure.message,
            hint: failure.hint,
        })?;
    }

    let source = Source { id, file: file.clone(), vars: options.vars.clone() };
    let mut diagnostics = reading.diagnostics;
    if let Some(of_tree) = of_tree {
        let is_same =
            of_tree.vars == source.vars && running.iter().any(|old| old.version == plan.version);
        drop_known_warnings(&mut diagnostics, applied, of_tree, is_same);
    }
    let mut warnings: Vec<String> = diagnostics.iter().map(boot::one_line).collect();
    if let Some(of_tree) = of_tree
        && running.iter().all(|old| old.version != plan.version)
    {
        warnings.extend(super::hidden_edits::describe(applied, of_tree, &source, &options, vars));
    }
    Ok(Proposal {
        is_from_disk: true,
        overrides: dropped_limits.as_ref().map(|dropped| Some(dropped.layer.clone())),
        dropped_limits,
        warnings,
        ..Proposal::new(applied.with_step_files(plan), source, options, keys, Purpose::Files)
    })
}

/// Drops the warnings that the `running` configuration has too, because they were printed when it
/// was applied. If the new one `is_same`, the saved files need not be parsed. What the host lacks
/// is always reported.
fn drop_known_warnings(
    diagnostics: &mut Vec<Diagnostic>,
    applied: &Applied,
    running: &Source,
    is_same: bool,
) {
    let known = LazyCell::new(|| {
        let options = Options { vars: running.vars.clone(), ..applied.options_as_seen() };
        let reading = tree::read_without_keys(&running.file, &options);
        reading.diagnostics.into_iter().map(|it| it.message).collect::<HashSet<_>>()
    });
    diagnostics
        .retain(|it| it.severity == Severity::Host || !is_same && !known.contains(&it.message));
}
