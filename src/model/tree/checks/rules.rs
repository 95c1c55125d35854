//! Checks the rules that relate several keys of a child, or several siblings.

use crate::plan::ChildPath;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::rc::Rc;

use woodward_engine::spec::{self, AutoShutdown, Kind, Order};

use super::{hints, optional_after, restart_with};
use crate::tree::expansion::expand::{PlannedChild, Reader};
use crate::tree::expansion::variables::{Context, Mode, Variables};
use crate::tree::keys::{self, Keys};
use crate::tree::service::health;
use crate::tree::service::{contained, unit};
use crate::tree::syntax::decode::{self, Section};
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::{Data, Table, Value};
use crate::util::diagnostic::source::Span;

/// A name in `after` that is not a sibling.
pub(crate) struct UnknownSibling {
    /// The path of the child that has the name in `key`.
    pub path: String,
    pub key: &'static str,
    /// The unknown name.
    pub name: String,
    /// The position of the name.
    pub span: Span,
    /// The IDs of the child's siblings.
    pub siblings: Rc<BTreeSet<String>>,
}

/// Returns whether a child table defines a service. It does if it has one of the [`PROGRAM_KEYS`].
/// Otherwise it is a supervisor if it has any supervisor-only key, and a service with a missing
/// command if it does not.
pub(crate) fn is_worker(table: &Table) -> bool {
    has_program_key(table) || !has_supervisor_key(table)
}

/// The keys that define what a service runs. A service needs at least one of them.
pub(crate) const PROGRAM_KEYS: [&str; 4] = ["command", "unit", "container", "mount"];

fn has_program_key(table: &Table) -> bool {
    PROGRAM_KEYS.iter().any(|key| table.has(key))
}

/// Checks a supervisor and everything below it as written, before expansion. This includes the
/// children that will be left out.
pub(crate) fn check_as_written(vars: &mut Variables, table: &Table, keys: Keys, path: &str) {
    let context = Context { mode: Mode::Literal, ..Context::default() };
    decode::table(vars, table, Section { keys, name: path, parent_keys: None }, &context);

    if let Some(defaults) = table.get("defaults") {
        let name = format!("[defaults] of {path}");
        match defaults.table() {
            Some(defaults) => {
                decode::table(
                    vars,
                    defaults,
                    Section { keys: keys::AT_DEFAULTS, name: &name, parent_keys: Some(keys) },
                    &context,
                );
            }
            None => report_not_a_table(vars, defaults, "defaults"),
        }
    }

    for key in ["vars", "template", "each", "only"] {
        if let Some(value) = table.get(key).filter(|value| value.table().is_none()) {
            report_not_a_table(vars, value, key);
        }
    }
    if let Some(template) = table.get("template").and_then(Value::table) {
        let path = format!("the template of {path}");
        decode::table(
            vars,
            template,
            Section { keys: keys::AT_TEMPLATE, name: &path, parent_keys: Some(keys) },
            &context,
        );
    }

    let is_list_of_tables =
        |value: &Value| value.list().is_some_and(|list| list.iter().all(|it| it.table().is_some()));
    if let Some(value) = table.get("child")
        && !is_list_of_tables(value)
    {
        vars.report.error(value.span, "`child` expects a list of tables").hint("write [[child]]");
    }

    for child in table.tables("child").chain(&table.overlays) {
        let path = format!("{path}/{}", child.text("id").unwrap_or("?"));
        if !is_worker(child) {
            check_as_written(vars, child, keys::AT_INNER, &path);
            continue;
        }

        report_supervisor_keys(vars, child, &path);
        decode::table(
            vars,
            &without_supervisor_keys(child),
            Section { keys: keys::AT_WORKER, name: &path, parent_keys: None },
            &context,
        );
        for key in ["each", "only"] {
            if let Some(value) = child.get(key).filter(|value| value.table().is_none()) {
                report_not_a_table(vars, value, key);
            }
        }
    }
}

fn report_not_a_table(vars: &mut Variables, value: &Value, key: &str) {
    let kind = value.type_name();
    vars.report.error(value.span, format!("`{key}` expects a table, not {kind}"));
}

/// Reports supervisor keys in a child that has a command.
fn report_supervisor_keys(vars: &mut Variables, child: &Table, path: &str) {
    let Some(command) = PROGRAM_KEYS.iter().find_map(|key| child.entry(key)) else { return };
    for entry in child.entries.iter().filter(|entry| is_supervisor_only(&entry.key)) {
        let span = match &entry.value.data {
            Data::List(list) if entry.key == "child" => {
                list.first().map_or(entry.key_span, |first| first.span)
            }
            _ => entry.key_span,
        };
        let what =
            if entry.key == "child" { "children".to_owned() } else { format!("`{}`", entry.key) };
        vars.report.error(span, format!("{path} has both `{}` and {what}", command.key)).hint(
            "a child is either a service with a command or a supervisor with children; remove one of the two",
        );
    }
}

fn is_supervisor_only(key: &str) -> bool {
    keys::find(keys::AT_WORKER, key).is_none() && keys::find(keys::AT_INNER, key).is_some()
}

fn has_supervisor_key(table: &Table) -> bool {
    table.entries.iter().any(|entry| is_supervisor_only(&entry.key))
}

/// Returns a service's table without the keys that [`report_supervisor_keys`] has reported.
pub(crate) fn without_supervisor_keys(table: &Table) -> Cow<'_, Table> {
    let mut table = Cow::Borrowed(table);
    if has_program_key(&table) && has_supervisor_key(&table) {
        table.to_mut().entries.retain(|entry| !is_supervisor_only(&entry.key));
    }
    table
}

/// Checks the rules that relate the keys of a service. `own` is the service's table without
/// inherited keys.
pub(crate) fn worker(
    vars: &mut Variables,
    own: &Table,
    settings: &DecodedTable,
    oneshot: bool,
    path: &str,
) {
    let explained = |entry: &str| {
        hints::suggest_key(entry, keys::names(keys::AT_WORKER)).is_some_and(|key| key == "command")
            && keys::find(keys::AT_WORKER, entry).is_none()
    };
    if !has_program_key(own) && !own.entries.iter().any(|entry| explained(&entry.key)) {
        let message = format!("{path} has neither `command` nor children");
        vars.report
            .error(own.span, message)
            .hint("add a `command` for a service, or [[child.child]] for a supervisor");
    }

    if let Some(entry) = own.entry("runtime_max")
        && !oneshot
    {
        let message = format!("{path}: `runtime_max` is for one-shots only");
        // A layer outlives the version of the file below it, whose one-shot may have become a
        // service.
        if own.entry("command").is_some_and(|command| command.key_span.file != entry.key_span.file)
        {
            vars.report
                .warning(entry.key_span, message)
                .hint("remove the key, because it has no effect");
        } else {
            vars.report.error(entry.key_span, message);
        }
    }

    let mut refuse = |key: &str, message: &str| {
        if let Some(entry) = own.entry(key) {
            vars.report.error(entry.key_span, format!("{path}: {message}"));
        }
    };
    if oneshot {
        refuse(
            "ready",
            "`ready` does not apply to a one-shot: it is ready when it exits successfully",
        );
        if settings.keyword("restart") == Some("permanent") {
            refuse("restart", "a one-shot cannot be permanent: it is meant to exit");
        }
    } else {
        refuse("apply_first", "`apply_first` is for one-shots only");
    }

    if settings.keyword("kind") == Some("init") {
        for key in
            ["restart", "limit", "backoff", "restart_force_exit_status", "essential", "autostart"]
        {
            let why =
                "it runs once at each start of its supervisor, and its failure stops the tree";
            refuse(key, &format!("`{key}` does not apply to an init step: {why}"));
        }
    }

    if settings.boolean("significant")
        && !oneshot
        && settings.keyword("restart").is_none_or(|word| word == "permanent")
    {
        refuse("significant", "a permanent child cannot be significant: it is always restarted");
    }
    if settings.keyword("restart") == Some("temporary") {
        refuse(
            "restart_force_exit_status",
            "`restart_force_exit_status` does not apply to a temporary child: it is never restarted",
        );
    }

    health::worker(vars, own, settings, oneshot, path);
    unit::check(vars, own, settings, path);
    contained::check(vars, own, settings, path);
    crate::tree::service::console::check(vars, own, settings, path);
    crate::tree::service::before_kill::check(vars, own, settings, path);
}

/// The keys that a task may have. All other keys concern processes.
const TASK_KEYS: &[&str] = &[
    "id",
    "description",
    "runbook",
    "kind",
    "restart",
    "significant",
    "after",
    "optional_after",
    "restart_with",
    "each",
    "only",
    "enabled",
    "autostart",
    "shutdown",
    "backoff",
    "limit",
    "essential",
    "ready",
    "health",
    "busy",
];

/// Checks the keys of a task, which runs inside a program that embeds the tree.
pub(crate) fn check_task(vars: &mut Variables, own: &Table, path: &str) {
    if !vars.has_tasks {
        let span = own.entry("kind").map_or(own.span, |entry| entry.value.span);
        vars.report
            .error(span, format!("{path} is a task: only a program that embeds this tree can run it"))
            .hint("load the file with woodward::embed::Builder::read, or use kind = \"service\" or \"oneshot\" for a separate process");
    }
    for entry in
        own.entries.iter().filter(|entry| keys::find(keys::AT_WORKER, &entry.key).is_some())
    {
        if !TASK_KEYS.contains(&&*entry.key) {
            vars.report
                .error(entry.key_span, format!("{path}: `{}` does not apply to a task", entry.key));
        }
    }
    if let Some(entry) = own.get("health").and_then(|health| health.table()?.entry("memory")) {
        vars.report
            .error(entry.key_span, format!("{path}: `health.memory` does not apply to a task"));
    }
}

/// Flattens `only = { a = 1, x.field = 2 }` into the name, position and wanted value of each
/// condition.
pub(crate) fn conditions<'t>(table: &'t Table, prefix: &str) -> Vec<(String, Span, &'t Value)> {
    let mut all = Vec::new();
    for entry in &table.entries {
        let name = format!("{prefix}{}", entry.key);
        match entry.value.table() {
            Some(inner) => all.extend(conditions(inner, &format!("{name}."))),
            None => all.push((name, entry.key_span, &entry.value)),
        }
    }
    all
}

/// Checks the rules between siblings (`significant`, `after`, `optional_after`, `restart_with` and
/// cycles), and fills in the dependencies of each child. The first `before` entries of
/// `reader.left_out` belong to other supervisors.
pub(crate) fn check_siblings(
    reader: &mut Reader,
    spec: &spec::Supervisor,
    parent: &str,
    children: &mut [PlannedChild],
    before: usize,
) {
    if spec.order == Order::Dependencies {
        wait_for_init_steps(children);
    }
    if children.iter().all(|planned| planned.named.is_empty() && !planned.child.significant) {
        return;
    }

    let ids: Rc<BTreeSet<String>> =
        Rc::new(children.iter().map(|planned| planned.child.id.to_string()).collect());
    let left_out: BTreeSet<String> = reader.left_out[before..]
        .iter()
        .filter_map(|left| left.path.strip_prefix(parent)?.strip_prefix('/').map(str::to_owned))
        .collect();
    let jobs: BTreeSet<Box<str>> = children
        .iter()
        .filter(|planned| planned.child.is_job())
        .map(|planned| planned.child.id.clone())
        .collect();

    for planned in children.iter_mut() {
        if planned.child.significant && spec.auto_shutdown == AutoShutdown::Never {
            let message = format!(
                "{} is significant, but {parent} has auto_shutdown = \"never\"",
                planned.path
            );
            reader
                .report()
                .error(planned.span, message)
                .hint("set auto_shutdown = \"any_significant\" on the supervisor");
        }
        if planned.child.significant
            && matches!(planned.child.kind, Kind::Supervisor(_))
            && planned.child.restart == spec::Restart::Permanent
        {
            let message = format!("{} is permanent and cannot be significant", planned.path);
            reader.report().error(planned.span, message);
        }

        if let Some((_, span)) = planned.named.after.first()
            && spec.order == Order::Listed
        {
            reader
                .report()
                .error(*span, format!("`after` has no effect under order = \"listed\" in {parent}"))
                .hint("set order = \"dependencies\" on the supervisor, or remove `after` to start in the listed order");
            continue;
        }

        let mut listed: HashSet<Box<str>> = planned.child.after.iter().cloned().collect();
        for (name, span) in planned.named.after.clone() {
            if *name == *planned.child.id {
                reader.report().error(span, format!("{} lists itself in `after`", planned.path));
            } else if jobs.contains(&*name) {
                reader
                    .report()
                    .error(span, format!("{} cannot wait for \"{name}\", which is a scheduled job", planned.path))
                    .hint("remove the job from `after`; to run steps in sequence, use `before_start` or put them in one script");
            } else if ids.contains(&name) {
                if listed.insert(name.as_str().into()) {
                    planned.child.after.push(name.into());
                }
            } else if !left_out.contains(&name) {
                reader.unknown_siblings.push(UnknownSibling {
                    path: planned.path.clone(),
                    key: "after",
                    name,
                    span,
                    siblings: Rc::clone(&ids),
                });
            }
        }
    }

    let siblings = optional_after::Siblings {
        parent,
        order: spec.order,
        ids: &ids,
        left_out: &left_out,
        jobs: &jobs,
    };
    for planned in children.iter_mut() {
        optional_after::check(reader, planned, &siblings);
    }

    report_cycles(reader, children);
    restart_with::check(reader, children, &left_out);
    restart_with::follow_disks(&reader.workers, parent, children);
}

/// Makes each child depend on the last init step that is listed before it.
fn wait_for_init_steps(children: &mut [PlannedChild]) {
    let mut step: Option<Box<str>> = None;
    for planned in children {
        if let Some(step) = &step {
            planned.child.after.push(step.clone());
        }
        if matches!(&planned.child.kind, Kind::Worker(worker) if worker.init) {
            step = Some(planned.child.id.clone());
        }
    }
}

/// The maximum number of children that the error about a cycle names.
const MAX_CYCLE_SHOWN: usize = 20;

/// Reports each cycle of `after` and `optional_after` among siblings, and removes one edge to break
/// it.
fn report_cycles(reader: &mut Reader, children: &mut [PlannedChild]) {
    let place: HashMap<&str, usize> =
        children.iter().enumerate().map(|(at, planned)| (&*planned.child.id, at)).collect();
    let next = |at: usize| {
        let ids = children[at].child.after.iter().chain(children[at].child.optional_after());
        ids.filter_map(|id| place.get(&**id).copied()).collect::<Vec<usize>>()
    };

    let mut done = vec![false; children.len()];
    // The position of each child in the trail, while it is in it.
    let mut open: Vec<Option<usize>> = vec![None; children.len()];
    let mut broken = Vec::new();
    for start in 0..children.len() {
        let mut trail: Vec<(usize, Vec<usize>)> = Vec::new();
        if !done[start] {
            trail.push((start, next(start)));
            open[start] = Some(0);
        }

        while let Some((at, left)) = trail.last_mut() {
            let at = *at;
            match left.pop() {
                None => {
                    done[at] = true;
                    open[at] = None;
                    trail.pop();
                }
                Some(to) if open[to].is_some() => {
                    let cycle = &trail[open[to].unwrap_or(0)..];
                    let id = |(on, _): &(usize, Vec<usize>)| &*children[*on].child.id;
                    let mut ids: Vec<&str> = cycle.iter().take(MAX_CYCLE_SHOWN).map(id).collect();
                    if cycle.len() > MAX_CYCLE_SHOWN {
                        ids.splice(MAX_CYCLE_SHOWN - 2.., ["...", &*children[at].child.id]);
                    }
                    broken.push((at, to, ids.join(" is after ")));
                }
                Some(to) if !done[to] => {
                    open[to] = Some(trail.len());
                    trail.push((to, next(to)));
                }
                Some(_) => {}
            }
        }
    }

    for (at, to, chain) in broken {
        if reader.report().is_stopped() {
            return;
        }

        let to = children[to].child.id.clone();
        let span = children[at]
            .named
            .after
            .iter()
            .chain(&children[at].named.optional_after)
            .find(|(name, _)| **name == *to)
            .map_or(children[at].span, |(_, span)| *span);
        reader.report().error(span, format!("dependency cycle: {chain} is after {to}"));
        children[at].child.after.retain(|id| *id != to);
        let optional =
            children[at].child.optional_after().iter().filter(|id| **id != to).cloned().collect();
        children[at].child.set_optional_after(optional);
    }
}

/// Reports each name in `after` or `optional_after` that is not a sibling. The hint gives its real
/// path or a similar sibling.
pub(crate) fn report_unknown_siblings(reader: &mut Reader) {
    let unknown = std::mem::take(&mut reader.unknown_siblings);
    if unknown.is_empty() {
        return;
    }

    let leaf = |path: &str| ChildPath::new(path).id().to_owned();
    let mut paths: HashMap<String, Vec<String>> = HashMap::new();
    let workers = reader.workers.iter().map(|worker| &worker.path);
    for path in workers.chain(reader.supervisors.iter().map(|supervisor| &supervisor.path)) {
        paths.entry(leaf(path)).or_default().push(path.clone());
    }

    for UnknownSibling { path, key, name, span, siblings } in unknown {
        let parent = ChildPath::new(&path).parent().unwrap_or_default();
        let message = format!("\"{name}\" is not a child of {parent}");
        if !reader.report().would_keep(span, &message) {
            continue;
        }

        let below = format!("/{name}");
        let mut others = paths.get(&leaf(&name)).into_iter().flatten();
        let hint = match others.find(|other| **other == name || other.ends_with(&below)) {
            Some(other) => other_branch_hint(key, &path, other),
            None => {
                let near = reader.report().suggest(&name, siblings.iter().map(String::as_str));
                near.map(|name| format!("did you mean \"{name}\"?"))
            }
        };
        reader.report().error(span, message).maybe_hint(hint);
    }
}

/// Returns a hint for a dependency on `other` in another branch. It names the two ancestors that
/// are siblings, if there are any.
fn other_branch_hint(key: &str, path: &str, other: &str) -> Option<String> {
    let mine: Vec<&str> = path.split('/').collect();
    let theirs: Vec<&str> = other.split('/').collect();
    let same = mine.iter().zip(&theirs).take_while(|(a, b)| a == b).count();
    let (a, b) = (mine.get(same), theirs.get(same));
    match (a, b) {
        (Some(_), Some(b)) => Some(format!(
            "`{key}` can only name siblings; to wait for {other}, set {key} = [\"{b}\"] on {}",
            mine[..=same].join("/")
        )),
        _ => Some(format!(
            "`{key}` can only name siblings, and {other} is an ancestor or descendant of {path}"
        )),
    }
}
