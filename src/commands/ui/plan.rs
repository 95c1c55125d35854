//! Formats a plan as a table with one line per child, ordered by start wave.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::forecast::{CrashEffect, crash_effects};
use woodward_engine::spec::{Child, Exhausted, Kind, Order, Restart, Strategy, Supervisor};
use woodward_host::record::format;
use woodward_model::plan::failing;
use woodward_model::plan::outline;
use woodward_model::plan::patience::{self, Patience};
use woodward_model::plan::{ChildPath, LeftOut, Plan, Probe, WorkerPlan};
use woodward_model::tree::Known;
use woodward_model::util::secrets::{hide, hide_arguments, hide_value};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::show;
use woodward_model::util::values::list_first;

use super::style::wrap_indented;
use super::style::{Style, WIDTH, blanks, width};

/// The width of the `wave` column, which precedes the IDs.
const WAVE_WIDTH: usize = 6;
/// The width of the `ready when` column.
const READY_WIDTH: usize = 21;
/// The width of the `within` column.
const WITHIN: usize = 6;
/// The maximum number of supervisors for which the plan finds out what happens if all their
/// services fail.
const MAX_BUDGETS_PLAYED: usize = 16;
/// The summary of the stop names at most this many children.
const MAX_STOPS_SHOWN: usize = 8;
/// The other notes below the table name at most this many children.
const MAX_NAMED: usize = 4;
/// If the services have more different restart limits than this, only the extremes are described.
const MAX_LIMITS_SHOWN: usize = 2;

struct PlanFormatter<'a> {
    plan: &'a Plan,
    style: Style,
    /// The width of the `child` column.
    child_width: usize,
    text: String,
    /// The paths of the services, grouped by how long their crashes are tolerated.
    by_crash_tolerance: BTreeMap<Patience, Vec<String>>,
    /// The IDs of the children whose failures can be charged to a dependency.
    dependents: Vec<String>,
    /// The IDs of the children with `optional_after`, by the siblings that they name there.
    by_optional_after: BTreeMap<String, Vec<String>>,
    /// The children that are left out, by the path of their supervisor.
    left_out: BTreeMap<&'a str, Vec<&'a LeftOut>>,
}

/// The restart group of one child.
enum Group {
    Small(CrashEffect),
    /// Its members are too many to name. The flag is set if any sibling is temporary.
    Large {
        has_temporary: bool,
    },
}

/// Formats the plan of a whole tree.
pub(crate) fn tree(plan: &Plan, variables: &[Known], style: Style) -> String {
    let child_width = id_column_width(&plan.tree.root, 0).clamp(20, 30);
    let mut formatter = PlanFormatter {
        plan,
        style,
        child_width,
        text: String::new(),
        by_crash_tolerance: BTreeMap::new(),
        dependents: Vec::new(),
        by_optional_after: BTreeMap::new(),
        left_out: BTreeMap::new(),
    };
    for left in &plan.left_out {
        formatter
            .left_out
            .entry(ChildPath::new(&left.path).parent().unwrap_or_default())
            .or_default()
            .push(left);
    }

    formatter.write_heading(variables);
    formatter.write_row(["wave", "child", "ready when", "within", "a crash restarts"], 0);
    formatter.write_children(&plan.tree.root, &plan.tree.id, 0);
    formatter.write_schedules();
    formatter.write_restart_limits();
    formatter.write_uncounted();
    formatter.write_optional_order();
    formatter.write_shared_failures();
    formatter.write_consoles();
    formatter.write_before_kill();

    formatter.write_each("if unhealthy", |worker| worker.probing().describe_action());
    formatter.write_each("CORBA calls", |worker| {
        worker
            .probing()
            .health_operation
            .clone()
            .or_else(|| worker.probing().ready_operation.clone())
    });
    formatter.write_each("scheduling", |worker| worker.identity.describe_scheduling());
    formatter.write_each("planned stops wait while busy", |worker| {
        Some(format!("up to {}", format::span(worker.busy.as_ref()?.max)))
    });
    formatter.write_stop_time();
    formatter.text
}

/// Returns the width of the longest ID, including its indentation.
fn id_column_width(supervisor: &Supervisor, depth: usize) -> usize {
    let front =
        |wave: usize| if depth == 0 { 0 } else { 2 * (depth - 1) + wave.to_string().len() + 1 };
    let children = outline::children(supervisor).iter().zip(outline::waves(supervisor));
    let one = |(child, wave): (&Child, usize)| {
        let below = match &child.kind {
            Kind::Supervisor(inner) => id_column_width(inner, depth + 1),
            Kind::Worker(_) => 0,
        };
        (front(wave) + width(&child.id)).max(below)
    };
    children.map(one).max().unwrap_or(0)
}

impl PlanFormatter<'_> {
    fn write_heading(&mut self, variables: &[Known]) {
        let root = &self.plan.tree.root;
        let limit = strategy_and_limit(root).replacen(", ", ", restart limit ", 1);
        let left =
            format!("{}: {limit}, then {}", self.plan.tree.id, exhausted_label(root.exhausted));
        let shown = |known: &&Known| {
            !known.in_file || (known.literal && known.value.parse::<i64>().is_ok())
        };
        let origin =
            |known: &Known| if known.in_file { "file".to_owned() } else { known.origin.clone() };
        let right = variables.iter().filter(shown).map(|known| {
            format!(
                "{} = {} ({})",
                known.name,
                hide_value(&known.name, &known.value),
                origin(known)
            )
        });
        let right = right.collect::<Vec<_>>().join(", ");
        let gap = WIDTH.saturating_sub(width(&left) + width(&right));
        if right.is_empty() {
            self.text = format!("{left}\n");
        } else if gap >= 2 {
            self.text = format!("{left}{}{right}\n", blanks(gap));
        } else {
            self.text = format!("{left}\n") + &wrap_indented(&format!("  {right}"), 2);
        }
    }

    /// Writes one row of the table. `depth` determines the indentation of the ID.
    fn write_row(&mut self, [wave, child, ready, within, restarts]: [&str; 5], depth: usize) {
        let room = if within.is_empty() { READY_WIDTH + 2 + WITHIN } else { READY_WIDTH };
        self.write_cells([wave, child, &shorten(ready, room, self.style), within, restarts], depth);
    }

    /// Like [`Self::write_row`], but lets the third cell overflow.
    fn write_cells(&mut self, [wave, child, ready, within, restarts]: [&str; 5], depth: usize) {
        let label = match depth {
            0 => format!("{wave:>4}  {child}"),
            _ => format!("{}{wave} {child}", blanks(WAVE_WIDTH + 2 * (depth - 1))),
        };
        let pad = |text: &str, columns: usize| {
            format!("{text}{}  ", blanks(columns.saturating_sub(width(text))))
        };
        let mut line = pad(&label, WAVE_WIDTH + self.child_width);
        if within.is_empty() {
            line += &pad(ready, READY_WIDTH + 2 + WITHIN);
        } else {
            line += &pad(ready, READY_WIDTH);
            line += &pad(&format!("{within:>WITHIN$}"), WITHIN);
        }
        let room = WIDTH.saturating_sub(width(&line)).max(10);
        let mut rest = super::style::wrap(restarts, room).into_iter();
        self.text += format!("{line}{}", rest.next().unwrap_or_default()).trim_end();
        self.text.push('\n');
        for more in rest {
            self.text += &format!("{}{more}\n", blanks(width(&line)));
        }
    }

    fn write_children(&mut self, supervisor: &Supervisor, path: &str, depth: usize) {
        let children = outline::children(supervisor);
        let waves = outline::waves(supervisor);
        let sizes = outline::group_sizes(supervisor);
        let effect_of = crash_effects(supervisor);
        let has_temporary = children.iter().any(outline::is_temporary);
        let mut order: Vec<usize> = (0..children.len()).collect();
        order.stable_sort_by_key(|at| waves[*at]);

        for at in order {
            let child = &children[at];
            let child_path = format!("{path}/{}", child.id);
            let wave = if supervisor.strategy == Strategy::SimpleOneForOne {
                "*".to_owned()
            } else {
                waves[at].to_string()
            };
            if supervisor.contains_failures
                && !outline::is_temporary(child)
                && !child.after.is_empty()
            {
                self.dependents.push(child.id.to_string());
            }
            if !child.optional_after().is_empty() {
                let earlier: Vec<&str> = child.optional_after().iter().map(|id| &**id).collect();
                let later =
                    self.by_optional_after.entry(list_first(&earlier, MAX_NAMED)).or_default();
                later.push(child.id.to_string());
            }

            let is_small = sizes[at] <= outline::SMALL_GROUP;
            let group =
                if is_small { Group::Small(effect_of(at)) } else { Group::Large { has_temporary } };
            match &child.kind {
                Kind::Worker(_) => {
                    let worker = self.worker(child);
                    let ready = ready_when(worker, child, &self.plan.secrets);
                    let within = ready_timeout_label(child);
                    let effect = describe_crash_effect(supervisor, &group, at, path);
                    self.write_row([&wave, &child.id, &ready, &within, &effect], depth);
                    if let Some(patience) = patience::of(supervisor, child)
                        && !child.is_job()
                    {
                        self.by_crash_tolerance.entry(patience).or_default().push(child_path);
                    }
                }
                Kind::Supervisor(inner) => {
                    let then = match inner.exhausted {
                        Exhausted::Park => "then parks".to_owned(),
                        _ if child.restart != Restart::Permanent => "then stays down".to_owned(),
                        _ if supervisor.intensity == 0 => format!("then {path} gives up"),
                        _ => format!(
                            "then {path} restarts {}",
                            restarted_with_supervisor(supervisor, &group, at)
                        ),
                    };
                    self.write_row(
                        [&wave, &child.id, &strategy_and_limit(inner), "", &then],
                        depth,
                    );
                    self.write_children(inner, &child_path, depth + 1);
                }
            }
        }

        for left in self.left_out.remove(path).unwrap_or_default() {
            let reason = format!("left out: {}", left.reason);
            self.write_cells(["-", format::leaf(&left.path), &reason, "", ""], depth);
        }
    }

    fn worker(&self, child: &Child) -> Option<&WorkerPlan> {
        match &child.kind {
            Kind::Worker(worker) => self.plan.workers.get(worker.key.0 as usize),
            Kind::Supervisor(_) => None,
        }
    }

    /// Writes the next due times of each scheduled job.
    fn write_schedules(&mut self) {
        for worker in &self.plan.workers {
            let Some(schedule) = &worker.schedule else { continue };
            self.text += &wrap_indented(&format!("next runs of {} ({schedule}):", worker.path), 2);
            let lines: String =
                next_runs(schedule).map(|due| format!("  {}\n", schedule.show(due))).collect();
            self.text += if lines.is_empty() { "  none\n" } else { &lines };
        }
    }

    /// Writes how long crashes are tolerated, with one line for each group of services that have
    /// the same tolerance.
    fn write_restart_limits(&mut self) {
        let all = self.by_crash_tolerance.len() == 1;
        let mut groups = Vec::from_iter(std::mem::take(&mut self.by_crash_tolerance));
        groups.stable_sort_by_key(|(it, _)| (it.never(), it.gives_up_after, it.intensity));
        let mut labels = ["restart limit"; MAX_LIMITS_SHOWN];
        if groups.len() > MAX_LIMITS_SHOWN {
            groups.drain(1..groups.len() - 1);
            labels = ["tightest restart limit,", "loosest restart limit,"];
        }

        for (label, (patience, paths)) in labels.into_iter().zip(groups) {
            let names: Vec<&str> = paths.iter().map(|path| format::leaf(path)).collect();
            let subject = if all { "any child".to_owned() } else { list_first(&names, MAX_NAMED) };
            let limit = if patience.never() {
                "never exceeded, because the backoff delays spread the restarts over more than `period`"
                    .to_owned()
            } else if patience.gives_up_after.is_zero() {
                format!("exceeded immediately by {} crashes in a row", patience.intensity + 1)
            } else {
                format!(
                    "exceeded after {} of repeated crashes",
                    format::about(patience.gives_up_after)
                )
            };
            let slow = match patience.intensity {
                _ if patience.never() => String::new(),
                0 => String::new(),
                _ => format!(
                    "; never exceeded if crashes are more than {} apart",
                    format::span(patience.slowest)
                ),
            };
            self.text += &wrap_indented(&format!("{label} for {subject}: {limit}{slow}"), 2);
        }
    }

    /// Names the children whose exits are not counted while one of their dependencies is down.
    fn write_uncounted(&mut self) {
        if !self.dependents.is_empty() {
            let text = format!(
                "not counted while a dependency is down: exits of {}",
                list_first(&self.dependents, MAX_NAMED)
            );
            self.text += &wrap_indented(&text, 2);
        }
    }

    /// Names the children that start after a sibling without needing it.
    fn write_optional_order(&mut self) {
        for (earlier, later) in std::mem::take(&mut self.by_optional_after) {
            let text = format!(
                "ordered without a dependency: {} after {earlier}",
                list_first(&later, MAX_NAMED)
            );
            self.text += &wrap_indented(&text, 2);
        }
    }

    /// Writes what happens if all services of a supervisor crash at the same time, as they would
    /// from a common cause. It describes the supervisor that stops the tree soonest, or else
    /// gives up soonest.
    fn write_shared_failures(&mut self) {
        let accounts = failing::accounts(&self.plan.tree);
        let shared = accounts.iter().filter(|(_, paths)| paths.len() > 1).take(MAX_BUDGETS_PLAYED);
        let outcomes: Vec<_> = shared
            .filter_map(|(above, paths)| {
                let outcome = failing::outcome(&self.plan.tree, paths)?;
                Some((outcome.tree_ended, *outcome.gave_up.get(above)?, above))
            })
            .collect();
        let worst =
            outcomes.iter().min_by_key(|(end, first, _)| (end.unwrap_or(Duration::MAX), *first));
        let Some(&(tree_ended, first, above)) = worst else { return };

        let when = |time: Duration| match time {
            Duration::ZERO => "immediately".to_owned(),
            time => format!("after {}", format::about(time)),
        };
        let name = format::leaf(above);
        let mut text = format!(
            "if all services of {name} keep crashing: its restart limit is exceeded {}",
            when(first)
        );
        match tree_ended {
            Some(end) if **above != *self.plan.tree.id => {
                text += &format!(", and the tree stops {}", when(end))
            }
            Some(_) => text += ", and the tree stops",
            None => {}
        }

        let fatal = outcomes.iter().filter(|(end, _, other)| end.is_some() && *other != above);
        let others: Vec<&str> = fatal.map(|(.., other)| format::leaf(other)).collect();
        if !others.is_empty() {
            text +=
                &format!("; the services of {} can stop it too", list_first(&others, MAX_NAMED));
        }
        self.text += &wrap_indented(&text, 2);
    }

    /// Lists the services that have a `before_kill` hook, each with the time that it can add to a
    /// stop.
    fn write_before_kill(&mut self) {
        let workers = self.plan.workers.iter();
        let hooks =
            workers.filter_map(|worker| Some((&worker.path, worker.before_kill.as_ref()?.within)));
        let hooks: Vec<String> = hooks
            .map(|(path, within)| {
                format!("{path} (up to {})", woodward_host::record::format::span(within))
            })
            .collect();
        if !hooks.is_empty() {
            self.text += &wrap_indented(&format!("before_kill: {}", hooks.join(", ")), 2);
        }
    }

    /// Writes one line for each text that `describe` returns, with the services that it applies to.
    fn write_each(&mut self, label: &str, describe: impl Fn(&WorkerPlan) -> Option<String>) {
        let mut by_text: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for worker in &self.plan.workers {
            if let Some(text) = describe(worker) {
                by_text.entry(text).or_default().push(format::leaf(&worker.path));
            }
        }
        for (text, names) in by_text {
            self.text += &wrap_indented(&format!("{label} ({text}): {}", names.join(", ")), 2);
        }
    }

    /// Lists the services that have a console.
    fn write_consoles(&mut self) {
        let with_console = self.plan.workers.iter().filter(|worker| worker.console.is_some());
        let paths: Vec<&str> = with_console.map(|worker| worker.path.as_str()).collect();
        if !paths.is_empty() {
            self.text += &wrap_indented(&format!("consoles: {}", paths.join(", ")), 2);
        }
    }

    fn write_stop_time(&mut self) {
        let root = &self.plan.tree.root;
        let chain = outline::slowest_stop_with_hooks(root, &self.plan.workers);
        let most = longest_stop(self.plan);
        let most = most
            .map_or_else(|| "no time limit".to_owned(), |most| format!("at most {}", show(most)));
        let one = |(at, time): &(usize, Option<Duration>)| {
            let time = time.map_or_else(|| "no limit".to_owned(), show);
            format!("{} {time}", outline::children(root)[*at].id)
        };
        let named: Vec<String> = chain.iter().take(MAX_STOPS_SHOWN).map(one).collect();
        let more = match chain.len() - named.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        self.text += &wrap_indented(
            &format!("stop: in reverse order, {most} ({}{more})", named.join(", ")),
            6,
        );
    }
}

/// Returns the next five due times of a schedule.
pub(crate) fn next_runs(
    schedule: &woodward_model::plan::schedule::Schedule,
) -> impl Iterator<Item = i64> + '_ {
    schedule.upcoming((woodward_host::os::clock::wall() / 1000).cast_signed()).take(5)
}

/// Returns the longest time that stopping the tree can take, or `None` if it has no limit.
pub(crate) fn longest_stop(plan: &Plan) -> Option<Duration> {
    let chain = outline::slowest_stop_with_hooks(&plan.tree.root, &plan.workers);
    match (plan.tree.shutdown, outline::total(&chain)) {
        (Some(deadline), Some(sum)) => Some(deadline.min(sum)),
        (deadline, sum) => deadline.or(sum),
    }
}

/// Formats a supervisor's strategy and restart limit, such as `rest_for_one, 5 in 1m`.
fn strategy_and_limit(supervisor: &Supervisor) -> String {
    let period = format::span(Duration::from_secs(supervisor.period.into()));
    format!(
        "{}, {} in {}",
        supervisor.strategy.name(),
        supervisor.intensity,
        period.replace(' ', "")
    )
}

fn exhausted_label(exhausted: Exhausted) -> &'static str {
    match exhausted {
        Exhausted::Escalate | Exhausted::Exit => "exit",
        Exhausted::Park => "park",
        Exhausted::Failover => "failover",
        Exhausted::Reboot => "exit (generated systemd units reboot the host instead)",
    }
}

/// Describes the siblings in a [`Group::Large`].
fn describe_many_siblings(supervisor: &Supervisor) -> &'static str {
    match (supervisor.strategy, supervisor.order) {
        (Strategy::OneForAll, _) => "all siblings",
        (Strategy::RestForOne, Order::Listed) => "all later siblings",
        (Strategy::RestForOne, Order::Dependencies) => "all its dependents",
        _ => "its dependents by restart_with",
    }
}

/// Names the children that restart when the supervisor at index `at` gives up: `it`, followed by
/// any siblings.
fn restarted_with_supervisor(supervisor: &Supervisor, group: &Group, at: usize) -> String {
    let Group::Small(group) = group else {
        return format!("it and {}", describe_many_siblings(supervisor));
    };

    let children = supervisor.list();
    let others =
        group.restarts.iter().filter(|other| **other != at).map(|other| &*children[*other].id);
    std::iter::once("it").chain(others).collect::<Vec<_>>().join(", ")
        + &name_exceptions(children, group)
}

fn join_ids(children: &[Child], members: &[usize]) -> String {
    members.iter().map(|at| &*children[*at].id).collect::<Vec<_>>().join(", ")
}

/// Names the members of a restart group.
fn name_members(children: &[Child], group: &CrashEffect) -> String {
    let restarted = match group.restarts.len() {
        1 => "itself".to_owned(),
        n if n == children.len() && n > 3 => "all".to_owned(),
        _ => join_ids(children, &group.restarts),
    };
    restarted + &name_exceptions(children, group)
}

/// Names the members of a restart group that do not simply restart.
fn name_exceptions(children: &[Child], group: &CrashEffect) -> String {
    let mut text = String::new();
    if !group.stops.is_empty() {
        text += &format!("; stops {}", join_ids(children, &group.stops));
    }
    if !group.manual.is_empty() {
        text += &format!("; affects {} only if started", join_ids(children, &group.manual));
    }
    text
}

/// Describes what a crash of a service restarts, and what happens when it exceeds its own restart
/// limit.
fn describe_crash_effect(supervisor: &Supervisor, group: &Group, at: usize, path: &str) -> String {
    let children = outline::children(supervisor);
    let child = &children[at];
    let many = describe_many_siblings(supervisor);
    let Kind::Worker(worker) = &child.kind else { return String::new() };
    let own_limit = worker.limit.as_ref();

    let mut text = match group {
        _ if outline::is_temporary(child) => return "nothing".to_owned(),
        _ if worker.runs_once() => return "nothing; it parks".to_owned(),
        _ if own_limit.is_none() && supervisor.intensity == 0 => {
            return format!("nothing; {path} gives up");
        }
        _ if own_limit.is_some_and(|it| it.intensity == 0 && it.min_uptime.is_none()) => {
            "nothing".to_owned()
        }
        Group::Small(group) => name_members(children, group),
        Group::Large { has_temporary: true } => {
            format!("itself and {many}; only stops the temporary ones")
        }
        Group::Large { .. } if supervisor.strategy == Strategy::OneForAll => "all".to_owned(),
        Group::Large { .. } => format!("itself and {many}"),
    };

    if let Some(limit) = own_limit {
        text += &match limit.exhausted {
            _ if worker.is_external() => "; not counted".to_owned(),
            Exhausted::Park => "; then parks".to_owned(),
            _ => format!("; then {path} gives up"),
        };
    }
    text
}

pub(crate) fn ready_when(worker: Option<&WorkerPlan>, child: &Child, secrets: &[String]) -> String {
    let Kind::Worker(spec) = &child.kind else { return String::new() };
    if spec.job {
        return "scheduled".to_owned();
    }
    if spec.oneshot {
        return "completed".to_owned();
    }

    let is_task = worker.is_some_and(|worker| worker.task);
    let mut text = match worker.and_then(|worker| worker.ready.as_ref()) {
        None if is_task => "started".to_owned(),
        None => worker
            .and_then(|worker| worker.external.as_ref()?.condition())
            .unwrap_or("executed".to_owned()),
        // The host is what matters about a service that runs elsewhere.
        Some(Probe::Tcp(address)) if spec.is_external() => format!("tcp {address}"),
        Some(Probe::Log(text)) => format!("log \"{}\"", hide(secrets, text)),
        Some(Probe::Tcp(address)) => format!("tcp {}", port(address)),
        Some(Probe::Corbaloc(address)) => format!("corbaloc {}", port(address)),
        Some(Probe::Http { url, .. }) => {
            format!("http {}", hide(secrets, url).trim_start_matches("http://"))
        }
        Some(Probe::Unix(path)) => format!("unix {}", path.display()),
        Some(Probe::File { path, .. }) => format!("file {}", path.display()),
        Some(Probe::Exec(command)) => {
            format!("exec {}", hide_arguments(secrets, command).join(" "))
        }
        Some(Probe::Notify) => "notify".to_owned(),
        Some(Probe::Fd(number)) => format!("newline on {number}"),
    };

    if spec.is_external() {
        text.insert_str(0, "external: ");
    } else if is_task {
        text.insert_str(0, "task: ");
    }
    if !spec.ready.settle.is_zero() {
        text += &format!(", {}", format::span(spec.ready.settle));
    }
    text
}

/// Shortens an address to its port, such as `…:3201`.
fn port(address: &str) -> String {
    let address = address
        .strip_prefix("corbaloc:")
        .map_or(address, |rest| rest.split('/').next().unwrap_or(rest));
    address.rsplit_once(':').map_or_else(|| address.to_owned(), |(_, port)| format!("…:{port}"))
}

fn ready_timeout_label(child: &Child) -> String {
    match &child.kind {
        Kind::Worker(worker) if worker.oneshot => worker.runtime_max.map(show).unwrap_or_default(),
        Kind::Worker(worker) if worker.ready.probe => {
            worker.ready.within.map(show).unwrap_or_default()
        }
        _ => String::new(),
    }
}

/// Truncates `text` to `columns` characters. A quoted text keeps its closing quote.
fn shorten(text: &str, columns: usize, style: Style) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let tail = format!("{}{}", style.ellipsis(), if text.ends_with('"') { "\"" } else { "" });
    let head: String = text.chars().take(columns - width(&tail)).collect();
    format!("{head}{tail}")
}
