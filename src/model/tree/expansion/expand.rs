//! Expands merged tables into planned children. It handles `include`, `each`, `only`, `enabled`,
//! inheritance and the order of siblings.

use crate::util::values::encoding;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use woodward_engine::event::Key;
use woodward_engine::spec::{self, Children, Kind};

use super::each;
use super::variables::{Context, Datum, Item, Mode, Origin, Variable, Variables};
use crate::plan::resources::LIMITS;
use crate::plan::{LeftOut, SupervisorPlan, WorkerPlan};
use crate::tree::checks::advice::Programs;
use crate::tree::checks::{advice, rules};
use crate::tree::named_files::Mention;
use crate::tree::service::environment::{EnvironmentKeys, Environments};
use crate::tree::service::failures::{self, Role};
use crate::tree::service::{sharing, worker};
use crate::tree::syntax::decode::{self, Section};
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::layers;
use crate::tree::syntax::value::{Data, Table, Value};
use crate::tree::syntax::written_keys::{ChildKeys, WrittenKey};
use crate::tree::{OVERRIDE_LAYER, keys, supervisor};
use crate::util::diagnostic::source::Span;
use crate::util::diagnostic::{Report, Severity};
use crate::util::input::limits::{CHILDREN, NESTING};

/// The state of reading one tree.
pub(crate) struct Reader {
    /// The variables and the diagnostics.
    pub vars: Variables,
    /// The cache of environment files.
    pub environments: Environments,
    /// The services that have been planned so far.
    pub workers: Vec<WorkerPlan>,
    /// The supervisors that have been planned so far.
    pub supervisors: Vec<SupervisorPlan>,
    /// The children that are left out of the tree.
    pub left_out: Vec<LeftOut>,
    /// The value and position of every key, for `plan PATH`. It is `None` if the caller does not
    /// need them.
    pub written: Option<Vec<WrittenKey>>,
    /// The listening sockets of all services, for detecting conflicts.
    pub(in crate::tree) sockets: Vec<sharing::Taken>,
    /// Whether one of the services so far is an init step.
    pub has_init_step: bool,
    /// The names in `after` that are not siblings. They are looked up in the rest of the tree at
    /// the end.
    pub unknown_siblings: Vec<rules::UnknownSibling>,
    /// See [`crate::tree::Options::is_for_units`].
    pub is_for_units: bool,
    /// The directory of the root file, if it is the default working directory.
    pub default_directory: Option<std::sync::Arc<std::path::Path>>,
    /// See [`crate::tree::Options::init`].
    pub is_init: bool,
    /// The environment of woodward.
    pub own_environment: BTreeMap<String, String>,
    /// The keys of every child, for an apply. It is `None` if the caller does not need them.
    pub(in crate::tree) child_keys: Option<Vec<ChildKeys>>,
    /// The programs that have been looked up on this host.
    pub(in crate::tree) programs: Programs,
    pub(in crate::tree) mount_keys: crate::tree::checks::mounts::MountKeys,
    /// The paths in the `files` keys of all services.
    pub(in crate::tree) named_paths: BTreeMap<PathBuf, Mention>,
    including: Vec<PathBuf>,
    children: usize,
    pools: u32,
}

/// What the children of a supervisor inherit from it and its ancestors.
#[derive(Clone)]
pub(crate) struct Level {
    /// The path of the supervisor.
    pub path: String,
    /// The current items of the enclosing `each` keys.
    pub items: Vec<Item>,
    /// The merged `[defaults]` for services.
    pub defaults: Rc<Table>,
    /// The environment keys of each supervisor, from the root down.
    pub environments: Rc<Vec<EnvironmentKeys>>,
    /// Whether `semantics = "otp"` is in effect.
    pub otp: bool,
    /// Whether a service without `limit` counts toward its supervisor's restart limit, because the
    /// tree or a supervisor above it relies on escalation.
    pub escalates: bool,
    /// The role of the tree, on which the effect of a failed one-shot depends.
    pub role: Role,
}

impl Level {
    /// Returns this level with the `[defaults]` of a supervisor merged into it.
    fn with_defaults_of(&self, supervisor: &Table) -> Level {
        let mut inner = self.clone();
        if let Some(defaults) = supervisor.get("defaults").and_then(Value::table) {
            let merged = Rc::make_mut(&mut inner.defaults);
            layers::merge(merged, defaults.clone());
            // Other keys have been reported already, and each service would only report them again.
            merged.entries.retain(|entry| keys::find(keys::AT_DEFAULTS, &entry.key).is_some());
        }
        inner
    }
}

/// A planned child, with the positions that diagnostics about siblings need.
pub(crate) struct PlannedChild {
    /// The engine's specification of the child.
    pub child: spec::Child,
    /// The full path.
    pub path: String,
    /// The position of the child's `id`.
    pub span: Span,
    pub named: NamedSiblings,
}

/// The siblings that a child names, with their positions.
pub(crate) struct NamedSiblings {
    pub after: Vec<(String, Span)>,
    pub optional_after: Vec<(String, Span)>,
    pub restart_with: Vec<(String, Span)>,
}

impl NamedSiblings {
    pub fn is_empty(&self) -> bool {
        self.after.is_empty() && self.optional_after.is_empty() && self.restart_with.is_empty()
    }
}

/// One child that a table produces, with the `each` items that it is created for.
struct Occurrence<'t> {
    /// The child's table, which is copied only if a layer changes it.
    table: Cow<'t, Table>,
    items: Vec<Item>,
    id: String,
    id_span: Span,
    /// The number of the `each` that produces this child and its copies, or 0 if there is only
    /// one.
    pool: u32,
}

impl Reader {
    /// Returns a reader that has read nothing yet.
    pub fn new(vars: Variables, own_environment: BTreeMap<String, String>) -> Reader {
        Reader {
            vars,
            own_environment,
            environments: Environments::default(),
            workers: Vec::new(),
            supervisors: Vec::new(),
            left_out: Vec::new(),
            written: None,
            sockets: Vec::new(),
            has_init_step: false,
            is_for_units: false,
            default_directory: None,
            is_init: false,
            unknown_siblings: Vec::new(),
            child_keys: None,
            programs: Programs::default(),
            mount_keys: Default::default(),
            named_paths: BTreeMap::new(),
            including: Vec::new(),
            children: 0,
            pools: 0,
        }
    }

    /// Returns the diagnostics so far.
    pub fn report(&mut self) -> &mut Report {
        &mut self.vars.report
    }

    /// Checks the size of a tree in a quick pass that plans no service, so that an oversized tree
    /// is refused before it has used much time or memory. If a limit is exceeded, the report is
    /// stopped.
    pub fn check_size(&mut self, root: &Table, level: &Level) {
        if self.vars.report.is_stopped() {
            return;
        }
        let mut trial = Reader::new(self.vars.clone(), BTreeMap::new());
        trial.count_children(root, level);
        if trial.vars.report.is_stopped() {
            self.vars = trial.vars;
        }
    }

    fn count_children(&mut self, written: &Table, level: &Level) {
        let level = &level.with_defaults_of(written);
        for occurrence in self.all_occurrences(written, level) {
            if self.vars.report.is_stopped() {
                return;
            }
            let path = format!("{}/{}", level.path, occurrence.id);
            if self.exclusion_reason(&occurrence, &path).is_some() {
                continue;
            }
            if rules::is_worker(&occurrence.table) {
                // A mount inherits only a few keys.
                if !occurrence.table.has("mount") {
                    self.vars.count_inherited(occurrence.table.span, level.defaults.count_values());
                }
                continue;
            }

            let level = Level { path, items: occurrence.items, ..level.clone() };
            let Some(table) = self.resolve_include(occurrence.table, &level) else { continue };
            self.count_children(&table, &level);
            if table.has("include") {
                self.including.pop();
            }
        }
    }

    /// Plans a supervisor and everything below it. Any `include` must already be merged into
    /// `written`.
    pub fn supervisor(
        &mut self,
        written: &Table,
        settings: &DecodedTable,
        level: &Level,
    ) -> spec::Supervisor {
        let mut inner = level.with_defaults_of(written);
        Rc::make_mut(&mut inner.environments).push(EnvironmentKeys::from_table(written));
        inner.otp = settings.keyword("semantics").map_or(level.otp, |word| word == "otp");
        inner.escalates |= failures::declares_escalation(settings);
        let path = level.path.clone();
        self.supervisors
            .push(SupervisorPlan { path: path.clone(), description: settings.text("description") });

        let template = written.get("template").and_then(Value::table);
        let mut spec = supervisor::spec(&mut self.vars, written, settings, inner.otp, &path);
        if let Some(template) = template {
            if let Some(child) = self.template(template, &inner) {
                spec.children = Children::Template(Box::new(child));
            }
            return spec;
        }
        let before = self.left_out.len();
        let mut planned = self.plan_children(written, &inner);
        rules::check_siblings(self, &spec, &path, &mut planned, before);
        advice::supervisor(&mut self.vars.report, written, settings, &spec, &planned, &inner);
        let mut children: Vec<_> = planned.into_iter().map(|planned| planned.child).collect();
        children.shrink_to_fit();
        spec.children = Children::List(children);
        spec
    }

    fn template(&mut self, table: &Table, level: &Level) -> Option<spec::Child> {
        let context = Context { items: &level.items, id_and_path: None, mode: Mode::Replace };
        let (id, _) = self.child_id(table, &context, &level.path)?;
        Some(worker::worker(self, table, &id, level, Mode::Template).0)
    }

    /// Returns the children of a supervisor, with `each` expanded and the layers merged.
    fn all_occurrences<'t>(&mut self, written: &'t Table, level: &Level) -> Vec<Occurrence<'t>> {
        if let Err(exceeded) = NESTING.check(level.path.split('/').count()) {
            self.report().exceeded(Some(written.span), exceeded);
        }
        let mut overlays: Vec<(&Table, bool)> =
            written.overlays.iter().map(|table| (table, false)).collect();
        // The IDs of overlays are unique.
        let places: HashMap<Option<&str>, usize> =
            written.overlays.iter().enumerate().map(|(at, table)| (table.text("id"), at)).collect();
        let mut occurrences = Vec::new();
        for child in written.tables("child") {
            for mut occurrence in self.occurrences(child, level) {
                if let Some(at) = places.get(&Some(occurrence.id.as_str())) {
                    let (overlay, used) = &mut overlays[*at];
                    layers::merge(occurrence.table.to_mut(), overlay.clone());
                    *used = true;
                }
                occurrences.push(occurrence);
            }
        }
        for (overlay, _) in overlays.iter().filter(|(_, used)| !used) {
            if !self.is_from_set(overlay) {
                occurrences.extend(self.occurrences(overlay, level));
            } else if self.report().errors() == 0 {
                // After an error, the child may only be unreadable.
                let path = format!("{}/{}", level.path, overlay.text("id").unwrap_or_default());
                let message = format!(
                    "the limits that `woodward set` gave {path} are ignored, because the tree has no such child"
                );
                self.report().without_span(Severity::Warning, message);
            }
        }
        occurrences
    }

    /// Returns whether an overlay has nothing but limits that `woodward set` has written. Such an
    /// overlay never declares a new child.
    fn is_from_set(&self, overlay: &Table) -> bool {
        let file = &self.vars.report.sources.file(overlay.span.file).name;
        let is_limit = |key: &str| LIMITS.iter().any(|limit| limit.key == key);

        Path::new(file).ends_with(OVERRIDE_LAYER)
            && overlay
                .entries
                .iter()
                .all(|it| matches!(&*it.key, "id" | "child") || is_limit(&it.key))
            && overlay.tables("child").chain(&overlay.overlays).all(|child| self.is_from_set(child))
    }

    /// Plans the children of a supervisor.
    fn plan_children(&mut self, written: &Table, level: &Level) -> Vec<PlannedChild> {
        let mut ids = HashMap::new();
        let mut planned = Vec::new();
        for occurrence in self.all_occurrences(written, level) {
            if self.vars.report.is_stopped() {
                break;
            }

            let path = format!("{}/{}", level.path, occurrence.id);
            if let Some(first) = ids.insert(occurrence.id.clone(), occurrence.id_span) {
                let line = self.report().sources.place(first).line;
                let hint = (first == occurrence.id_span).then(|| {
                    "make the items of `each` distinct, so that each child gets its own id"
                        .to_owned()
                });
                self.report()
                    .error(
                        occurrence.id_span,
                        format!("two children are called {path}; the other one is on line {line}"),
                    )
                    .maybe_hint(hint);
                continue;
            }

            if let Some(reason) = self.exclusion_reason(&occurrence, &path) {
                self.left_out.push(LeftOut { path, reason });
                continue;
            }
            if let Some(child) = self.plan_child(occurrence, path, level) {
                planned.push(child);
            }
        }
        planned
    }

    fn plan_child(
        &mut self,
        occurrence: Occurrence<'_>,
        path: String,
        level: &Level,
    ) -> Option<PlannedChild> {
        let mut level = Level { items: occurrence.items, ..level.clone() };
        let id = occurrence.id;
        let planned = |child, named| PlannedChild {
            child,
            path: path.clone(),
            span: occurrence.id_span,
            named,
        };

        if rules::is_worker(&occurrence.table) {
            let earlier_sockets = self.sockets.len();
            let (mut child, named) =
                worker::worker(self, &occurrence.table, &id, &level, Mode::Replace);
            if let Kind::Worker(worker) = &mut child.kind {
                worker.pool = occurrence.pool;
            }
            for socket in &mut self.sockets[earlier_sockets..] {
                socket.pool = occurrence.pool;
            }
            return Some(planned(child, named));
        }

        level.path = path.clone();
        let table = self.resolve_include(occurrence.table, &level)?;
        let context =
            Context { items: &level.items, id_and_path: Some((&id, &path)), mode: Mode::Replace };
        let at = Section { keys: keys::AT_INNER, name: &path, parent_keys: None };
        let settings = decode::table(&mut self.vars, &table, at, &context);
        self.record_keys(|| ChildKeys::new(&path, settings.clone(), keys::AT_INNER, level.otp));

        let mut child = supervisor::child(&id, &settings);
        let named = worker::read_siblings(&mut self.vars, &table, &context);
        child.kind = Kind::Supervisor(self.supervisor(&table, &settings, &level));
        if table.has("include") {
            self.including.pop();
        }
        Some(planned(child, named))
    }

    /// Loads the file that `include` names, and merges the keys of `written` over it. A table
    /// without `include` is returned unchanged.
    fn resolve_include<'t>(
        &mut self,
        written: Cow<'t, Table>,
        level: &Level,
    ) -> Option<Cow<'t, Table>> {
        let Some(include) = written.get("include").cloned() else { return Some(written) };

        let context = Context { items: &level.items, id_and_path: None, mode: Mode::Replace };
        let Data::Text(name) = &include.data else { return None };
        let name = self.vars.expand_to_string(include.span, name, &context)?;
        let path =
            self.vars.report.sources.file(include.span.file).dir.join(encoding::to_path(&name));
        let path =
            self.vars.relocation.as_ref().map_or_else(|| path.clone(), |moved| moved.origin(&path));
        // A service may be able to replace a link on the way, which the resolved path hides.
        self.vars.admission.add_path(&path);
        let path = self.vars.files.itself(&path);
        if self.including.contains(&path) {
            self.report().error(include.span, format!("{name} includes itself"));
            return None;
        }

        let scope = self.vars.new_scope();
        let shown = relative(&path);
        let mut tree = layers::read_tree(&mut self.vars, &shown, scope, Some(include.span))?;
        self.including.push(path);
        rules::check_as_written(&mut self.vars, &tree, keys::AT_ROOT, &level.path);
        self.declare(scope, &tree);

        let overrides = written.get("vars").and_then(Value::table);
        for entry in overrides.iter().flat_map(|vars| &vars.entries) {
            if !self.vars.is_declared(scope, &entry.key) {
                let hint = self
                    .vars
                    .suggest(scope, &entry.key)
                    .map(|name| format!("did you mean `{name}`?"));
                let message = format!("{name} has no variable `{}`", entry.key);
                self.report().error(entry.key_span, message).maybe_hint(hint);
            }

            if let Some(datum) = self.vars.evaluate_in(&entry.value, &context) {
                let origin = Origin::File(entry.value.span);
                self.vars.set(scope, &entry.key, Variable { datum, origin });
            }
        }
        self.vars.evaluate_scope(scope);

        for gone in ["id", "exhausted", "failover", "vars"] {
            tree.take(gone);
        }
        let mut beside = written.into_owned();
        beside.take("vars");
        layers::merge(&mut tree, beside);
        Some(Cow::Owned(tree))
    }

    /// Declares the `[vars]` of a file in that file's scope.
    pub fn declare(&mut self, scope: usize, tree: &Table) {
        let Some(table) = tree.get("vars").and_then(Value::table) else { return };
        decode::report_misplaced_keys(&mut self.vars, table, keys::AT_ROOT);
        for entry in &table.entries {
            if let Err(message) = each::check_name(&entry.key) {
                self.report()
                    .error(entry.key_span, message)
                    .allowed("a-z, 0-9, _; starting with a letter");
            }
            self.vars.declare(scope, &entry.key, entry.value.clone());
        }
    }

    fn new_pool(&mut self) -> u32 {
        self.pools += 1;
        self.pools
    }

    /// Returns one occurrence for each item of the table's `each`, or a single one if it has no
    /// `each`.
    fn occurrences<'t>(&mut self, table: &'t Table, level: &Level) -> Vec<Occurrence<'t>> {
        if self.vars.report.is_stopped() {
            return Vec::new();
        }
        let items = match table.entry("each") {
            None => vec![level.items.clone()],
            Some(each) => {
                let each = each.value.clone();
                each::items(&mut self.vars, &each, table, level)
            }
        };
        let pool = if items.len() > 1 { self.new_pool() } else { 0 };
        let mut occurrences = Vec::new();
        if let Err(exceeded) = CHILDREN.add(&mut self.children, items.len()) {
            self.report().exceeded(Some(table.span), exceeded);
        }
        if !self.vars.count_expanded(table.span, table.size().saturating_mul(items.len())) {
            return occurrences;
        }
        for items in items {
            let context = Context { items: &items, id_and_path: None, mode: Mode::Replace };
            if let Some((id, id_span)) = self.child_id(table, &context, &level.path) {
                occurrences.push(Occurrence {
                    table: Cow::Borrowed(table),
                    items,
                    id,
                    id_span,
                    pool,
                });
            }
        }
        occurrences
    }

    fn child_id(
        &mut self,
        table: &Table,
        context: &Context<'_>,
        parent: &str,
    ) -> Option<(String, Span)> {
        let Some(value) = table.get("id") else {
            self.report().error(table.span, format!("a child of {parent} has no `id`"));
            return None;
        };
        let key = keys::find(keys::AT_WORKER, "id")?;
        let at = Section { keys: keys::AT_WORKER, name: parent, parent_keys: None };
        match decode::value(&mut self.vars, key, value, at, context)? {
            TypedValue::Text(id) => Some((id, value.span)),
            _ => None,
        }
    }

    /// Returns why `enabled` or `only` excludes a child, or `None` if it is included.
    fn exclusion_reason(&mut self, occurrence: &Occurrence<'_>, path: &str) -> Option<String> {
        let id_and_path = Some((occurrence.id.as_str(), path));
        let context = Context { items: &occurrence.items, id_and_path, mode: Mode::Replace };
        if let Some(value) = occurrence.table.get("enabled") {
            let at = Section { keys: keys::AT_WORKER, name: path, parent_keys: None };
            let key = keys::find(keys::AT_WORKER, "enabled")?;
            if decode::value(&mut self.vars, key, value, at, &context)
                == Some(TypedValue::Boolean(false))
            {
                return Some("enabled = false".to_owned());
            }
        }
        let only = occurrence.table.get("only")?;
        let Some(table) = only.table() else {
            self.report().error(only.span, "`only` expects a table of variables and values");
            return None;
        };
        rules::conditions(table, "")
            .into_iter()
            .find_map(|(name, span, wanted)| self.unmet_condition(&name, span, wanted, &context))
    }

    /// Returns `name = value` if the variable has none of the wanted values.
    fn unmet_condition(
        &mut self,
        name: &str,
        span: Span,
        wanted: &Value,
        context: &Context<'_>,
    ) -> Option<String> {
        let actual = self.vars.expand(span, &format!("${{{name}}}"), context)?;
        let wanted: Vec<Datum> = match &wanted.data {
            Data::List(list) => {
                list.iter().filter_map(|value| self.vars.evaluate_in(value, context)).collect()
            }
            _ => self.vars.evaluate_in(wanted, context).into_iter().collect(),
        };
        let text = actual.to_string();
        let fits = wanted.iter().any(|wanted| wanted.to_string() == text);
        (!fits).then(|| format!("{name} = {actual:#}"))
    }

    /// Records the keys of a child, if the caller needs them.
    pub(in crate::tree) fn record_keys(&mut self, keys: impl FnOnce() -> ChildKeys) {
        if let Some(written) = &mut self.written {
            written.extend(keys().written(&self.vars.report.sources));
        } else if let Some(children) = &mut self.child_keys {
            children.push(keys());
        }
    }

    /// Adds a service to the plan and returns its key.
    pub fn add_worker(&mut self, plan: WorkerPlan) -> Key {
        self.workers.push(plan);
        Key(u32::try_from(self.workers.len() - 1).unwrap_or(u32::MAX))
    }
}

/// Returns a path for display: relative to the working directory if it is below it.
pub fn relative(path: &std::path::Path) -> PathBuf {
    let here = std::env::current_dir().ok();
    here.and_then(|here| path.strip_prefix(here).map(PathBuf::from).ok())
        .unwrap_or_else(|| path.to_path_buf())
}
