//! `woodward status`: shows the condition of services, from the daemons, from systemd or from the
//! history.

#[cfg(feature = "full")]
mod units;

use std::collections::HashSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Report};
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::format::{is_within, printable};
use woodward_host::record::waits::OpenWait;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::durations::compact;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline::{self, LastKnown, MAX_TREE_AGE};
use woodward_server::control::target::{self, Target};

use super::logs::paths::{ResolvedScope, Scope};
use crate::cli::control::selection::is_pattern;
use crate::cli::deploy::cluster;
use crate::ui::page::{Page, clause, columns, page};
use crate::ui::problems::{self, Layout};
use crate::ui::style::{Style, redraw, wrap};
use crate::ui::{detail, waits};

/// Show the condition of all services, or the named ones in detail
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Services or supervisors: paths, unique endings of paths, or patterns such as 'site/web*'
    /// [default: all]
    #[arg(value_name = "PATH")]
    pub(in crate::cli) paths: Vec<String>,
    /// List every service, even in large groups, and the trees that have stopped
    #[arg(long)]
    pub(in crate::cli) all: bool,
    /// Refresh every second until Ctrl-C
    #[arg(long, conflicts_with = "json")]
    pub(in crate::cli) watch: bool,
    /// Print a JSON array with one object per supervisor and service
    #[arg(long)]
    pub(in crate::cli) json: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    pub(in crate::cli) state: Option<PathBuf>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    if !args.watch {
        return report::end(show(&args).and_then(|shown| {
            report::print(&shown.content.into_text()?);
            shown.failure.map_or(Ok(Code::Done), Err)
        }));
    }
    watch(|| {
        let StatusOutput { content, failure } = show(&args)?;
        let text = content.into_text()?;
        Ok(match failure {
            Some(failure) => format!("{text}\n{failure}\n"),
            None => text,
        })
    })
}

/// Prints the result of `show` every second, until the program is interrupted.
pub(in crate::cli) fn watch(show: impl Fn() -> Result<String, Failure>) -> ! {
    loop {
        redraw(&show().unwrap_or_else(|failure| format!("{failure}\n")));
        Client::pause(Duration::from_secs(1));
    }
}

/// The result of one status query.
struct StatusOutput {
    content: Content,
    /// Why the content is incomplete, or is only the last known state.
    failure: Option<Failure>,
}

enum Content {
    Text(String),
    /// The rows for `--json`.
    Rows(Report),
}

impl Content {
    fn into_text(self) -> Result<String, Failure> {
        match self {
            Content::Text(text) => Ok(text),
            Content::Rows(report) => json(&report),
        }
    }
}

fn show(args: &Args) -> Result<StatusOutput, Failure> {
    #[cfg(feature = "full")]
    if let Some(division) =
        crate::cli::installed::Division::of(&args.paths, &args.target, args.state.as_deref())?
    {
        return units::show(args, &division);
    }

    match args.paths.as_slice() {
        [] => show_path(args, None),
        [path] if !is_pattern(path) => show_path(args, Some(path)),
        _ => show_selection(args, &args.paths),
    }
}

/// Shows everything that the paths and patterns select, each once and in the order of the
/// arguments.
fn show_selection(args: &Args, arguments: &[String]) -> Result<StatusOutput, Failure> {
    let client = args.target.client();
    let mut parts = Vec::new();
    let mut seen = HashSet::new();
    let mut failure = None;

    // Each argument is resolved separately, because one may name a running tree and the next a tree
    // that has exited.
    for asked in arguments {
        let scope = Scope {
            paths: std::slice::from_ref(asked),
            state: args.state.as_deref(),
            target: &args.target,
            follow: false,
            no_response_note: "its services are missing",
        };

        match scope.select(client.as_ref().map_err(Failure::clone))? {
            ResolvedScope::Running(client, queries) => {
                for (endpoint, paths) in queries {
                    // A pattern can match thousands of paths, and one request for everything is
                    // then cheaper.
                    let whole =
                        client.status(endpoint, if let [only] = &paths[..] { only } else { "" })?;
                    for path in paths.into_iter().filter(|path| seen.insert(path.clone())) {
                        let report = whole.subtree(&path);
                        let (report, text) = if args.json {
                            (with_problems(client, endpoint, &path, report), String::new())
                        } else {
                            let text = details(args, client, endpoint, &path, &report)?;
                            (report, text)
                        };
                        parts.push((path, report, text));
                    }
                }
            }
            ResolvedScope::Stored { known, paths, failure: absent } => {
                for path in paths.into_iter().filter(|path| seen.insert(path.clone())) {
                    let (last, path) = offline::locate(&known, &path)?;
                    let report = last.report().subtree(&path).with_problems(last.problems());
                    let text = draw_last_known(args, last, &report, true);
                    parts.push((path, report, text));
                }
                failure.get_or_insert(absent);
            }
        }
    }

    let content = if args.json {
        let is_top =
            |path: &str| !ChildPath::new(path).ancestors().any(|above| seen.contains(above));
        Content::Rows(merged(
            parts.into_iter().filter(|(path, ..)| is_top(path)).map(|(_, report, _)| report),
        ))
    } else {
        Content::Text(parts.into_iter().map(|(.., text)| text).collect::<Vec<_>>().join("\n"))
    };
    Ok(StatusOutput { content, failure })
}

/// Shows one path in detail, or everything if there is none.
fn show_path(args: &Args, path: Option<&str>) -> Result<StatusOutput, Failure> {
    let client = match args.target.client() {
        Ok(client) => client,
        Err(failure) if failure.code == Code::NoDaemon => {
            return show_last_known(args, path, &[], failure.clone(), failure);
        }
        Err(failure) if failure.code == Code::TryAgain && path.is_none() => {
            let absent = absent_trees(args, &[], true);
            if absent.is_empty() {
                return Err(failure);
            }

            let content = if args.json {
                Content::Rows(merged(absent.iter().map(last_known_json)))
            } else {
                Content::Text(
                    absent.iter().filter_map(|last| absent_tree_note(args, last, true)).collect(),
                )
            };
            return Ok(StatusOutput { content, failure: Some(failure) });
        }
        Err(failure) => return Err(failure),
    };

    let content = match path {
        Some(path) => show_one(args, &client, path),
        None => show_all(args, &client, |_| false),
    };
    match content {
        Ok(content) => {
            let silent = if path.is_none() { client.silent() } else { None };
            Ok(StatusOutput { content, failure: silent.cloned() })
        }
        // The path may belong to a tree whose own daemon is not running. If another node runs it,
        // an old history on this node is irrelevant.
        Err(failure)
            if failure.code == Code::Usage
                && path
                    .is_some_and(|path| cluster::locate_remote_in_any(&client, path).is_none()) =>
        {
            show_last_known(
                args,
                path,
                &running_trees(&client),
                offline::daemon_not_running(),
                failure,
            )
        }
        Err(failure) => Err(failure),
    }
}

/// Shows all trees, except for those that are part of an installed tree.
fn show_all(
    args: &Args,
    client: &Client,
    is_installed: impl Fn(&str) -> bool,
) -> Result<Content, Failure> {
    let mut pages = Vec::new();
    let mut everything = Report::default();
    let mut lists = Vec::new();

    for endpoint in client.endpoints() {
        if endpoint.daemon.trees.iter().any(|tree| is_installed(tree)) {
            continue;
        }
        let report = client.status(endpoint, "")?;
        if args.json {
            everything.extend(with_problems(client, endpoint, "", report));
        } else {
            let list = client.problems_beside(endpoint, "", &report).with_storage_joined();
            let away = cluster::remote_group_lines(client, endpoint);
            if away.is_empty() || !report.rows.is_empty() {
                let page = draw(args, endpoint, &report, &list, client.endpoints().len() > 1);
                let revisions = super::revisions::in_effect(client, endpoint, None);
                pages.push(page + &tree_files(&report) + &revisions);
            }
            if !away.is_empty() {
                let lines =
                    away.iter().flat_map(|line| wrap_hanging(line)).collect::<Vec<_>>().join("\n");
                pages.push(lines + "\n\nwoodward cluster status shows all nodes\n");
            }

            pages.extend(report.waits().into_iter().map(|wait| waits::describe(wait, "")));
            pages.extend(changed_code(client, endpoint, ""));
            pages.extend(daemon_notes(endpoint));
            pages.extend(runbooks(&report));
            pages.extend(storage_warnings(endpoint, &list));
            lists.push(list);
        }
    }

    let silent = client.silent().is_some();
    let mut absent = absent_trees(args, &running_trees(client), silent);
    absent.retain(|last| !last.rows.first().is_some_and(|root| is_installed(&root.path)));
    if args.json {
        let is_reported =
            |last: &&LastKnown| last.is_lost() || silent && last.end_event().is_none();
        everything.extend(merged(absent.iter().filter(is_reported).map(last_known_json)));
        return Ok(Content::Rows(everything));
    }
    for last in &mut absent {
        add_time_in_running_daemon(client, last);
    }
    pages.extend(absent.iter().filter_map(|last| absent_tree_note(args, last, silent)));

    lists.extend(absent.iter().map(LastKnown::problems));
    pages.extend(draw_problems(args, &ProblemList::merge(lists)));
    Ok(Content::Text(pages.join("\n")))
}

/// Corrects when a tree was last seen, if it has been removed from a daemon that is still running.
/// The history of such a daemon is not among those of the absent trees.
fn add_time_in_running_daemon(client: &Client, last: &mut LastKnown) {
    let Some(tree) = last.rows.first().map(|root| root.path.clone()) else { return };

    for endpoint in client.endpoints() {
        if client.call(endpoint, requests::Revisions::of(&tree)).is_err() {
            continue;
        }
        let latest = |events: Vec<FactLine>| {
            events.iter().rfind(|it| is_within(&it.path, &tree)).map(|it| it.at)
        };
        let recent = latest(
            client
                .call_or_warn(endpoint, requests::Events::default(), "the recent events")
                .unwrap_or_default(),
        );
        let seen = recent.or_else(|| latest(super::events::read_history(client, endpoint)));
        last.last_seen = last.last_seen.max(seen.unwrap_or(0));
    }
}

/// Returns the ids of all running trees.
fn running_trees(client: &Client) -> Vec<String> {
    client.endpoints().iter().flat_map(|one| one.daemon.trees.clone()).collect()
}

/// Returns the trees that ran lately and that no daemon reports now. While a daemon is `silent`,
/// trees that were stopped in an orderly way are left out, so that the trees it may be running
/// stand out.
fn absent_trees(args: &Args, running: &[String], silent: bool) -> Vec<LastKnown> {
    // With an explicit socket, only the histories in `--state` count, so the settings need not be
    // read.
    let is_elsewhere = args.target.has_explicit_socket();
    if is_elsewhere && args.state.is_none() {
        return Vec::new();
    }
    let mut trees =
        offline::not_running(&target::last_host(), args.state.as_deref(), is_elsewhere, running);
    trees.retain(|last| !silent || last.report().condition() != Condition::Stopped);
    trees
}

fn merged(reports: impl Iterator<Item = Report>) -> Report {
    let mut all = Report::default();
    for report in reports {
        all.extend(report);
    }
    all
}

/// Returns whether a tree has not stopped in an orderly way.
fn needs_attention(last: &LastKnown) -> bool {
    last.report().condition() != Condition::Stopped
        || LastKnown::count_live_processes(&last.rows) > 0
}

/// Returns a short note about a tree that ran lately and that no daemon reports now.
fn absent_tree_note(args: &Args, last: &LastKnown, silent: bool) -> Option<String> {
    let report = last.report();
    let root = report.iter().next()?;
    let path = &root.row.path;
    let ago = clock::wall().saturating_sub(last.last_seen);
    let what = match root.verdict.condition {
        _ if ago > MAX_TREE_AGE || !args.all && !needs_attention(last) => return None,
        Condition::Failed => format!("failed, not running: {}", clause(&root.verdict.reason)),
        Condition::Unknown if silent => "unknown: its daemon does not answer".to_owned(),
        _ => "not running".to_owned(),
    };
    let text = format!("{path}: {what}, last seen {} ago: woodward status {path}", compact(ago));
    Some(wrap_hanging(&Style::for_stdout().for_locale(&text)).join("\n") + "\n")
}

fn show_one(args: &Args, client: &Client, asked: &str) -> Result<Content, Failure> {
    let (endpoint, path) = client
        .locate(asked)
        .map_err(|problem| cluster::explain_not_found(client, asked, problem))?;
    let report = client.status(endpoint, &path)?;
    if args.json {
        return Ok(Content::Rows(with_problems(client, endpoint, &path, report)));
    }
    details(args, client, endpoint, &path, &report).map(Content::Text)
}

/// Returns the detailed view of `path`, whose subtree is `report`.
fn details(
    args: &Args,
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
    report: &Report,
) -> Result<String, Failure> {
    let shown = client.show_briefly(endpoint, path)?;
    let context = detail::RenderContext {
        now: clock::wall(),
        zone: clock::zone,
        columns: columns(),
        style: Style::for_stdout(),
    };
    let list = client.problems_beside(endpoint, path, report).with_storage_joined();
    let subtree = match report.rows.len() {
        0 | 1 => String::new(),
        _ => draw(args, endpoint, report, &list, client.endpoints().len() > 1),
    };
    let away = cluster::locate_remote(client, endpoint, path);
    let away = away.map_or(String::new(), |(_, line)| wrap_hanging(&line).join("\n") + "\n\n");
    let revision = super::revisions::in_effect(client, endpoint, Some(path));
    let problems = draw_problems(args, &list);
    let sections = waits_around(client, endpoint, report)
        .into_iter()
        .chain(changed_code(client, endpoint, path))
        .chain(daemon_notes(endpoint))
        .chain(storage_warnings(endpoint, &list))
        .chain(problems);
    let warnings = sections.fold(String::new(), |text, section| text + "\n" + &section);

    Ok(away
        + &detail::format_detail(&shown, report.iter().next(), &subtree, context)
        + &tree_files(report)
        + &revision
        + &warnings)
}

/// Returns a paragraph that names the file of each tree whose root is in the report. The lines are
/// not wrapped, so that a path can be copied.
fn tree_files(report: &Report) -> String {
    let mut text = String::new();
    for root in report.rows.iter().filter(|row| !row.path.contains('/')) {
        if let Some(file) = report.externals.get(&root.path).and_then(|it| it.tree_file.as_ref()) {
            text += &format!("tree file of {}: {}\n", root.path, printable(file));
        }
    }
    if text.is_empty() { text } else { format!("\n{text}") }
}

fn changed_code(client: &Client, endpoint: &Endpoint, top: &str) -> Option<String> {
    Some(super::revisions::changed_code_notes(client, endpoint, top, &|_| true))
        .filter(|text| !text.is_empty())
}

fn daemon_notes(endpoint: &Endpoint) -> Option<String> {
    let text: String =
        endpoint.daemon.notes.iter().map(|note| format!("note: {}\n", printable(note))).collect();
    Some(text).filter(|text| !text.is_empty())
}

/// Describes the operations on a subtree that wait, and the other operations that its services
/// delay.
fn waits_around(client: &Client, endpoint: &Endpoint, report: &Report) -> Vec<String> {
    let delaying: HashSet<&str> =
        report.rows.iter().filter(|row| row.delayed.is_some()).map(|row| &*row.path).collect();
    let all: Vec<OpenWait> = if delaying.is_empty() {
        Vec::new()
    } else {
        client
            .call_or_warn(endpoint, requests::Waits::default(), "the waiting operations")
            .unwrap_or_default()
    };

    let own = report.waits();
    let others = all.iter().filter(|wait| {
        own.iter().all(|own| own.id != wait.id)
            && wait.services.iter().any(|it| delaying.contains(&*it.path))
    });
    own.iter().copied().chain(others).map(|wait| waits::describe(wait, "")).collect()
}

/// Returns a line for each runbook of the failed and degraded services. A link that several of them
/// share is shown once.
fn runbooks(report: &Report) -> Option<String> {
    let mut seen = HashSet::new();
    let mut text = String::new();
    for status in report.iter().filter(|status| {
        matches!(status.verdict.condition, Condition::Failed | Condition::Degraded)
    }) {
        let link =
            report.externals.get(&status.row.path).and_then(|fields| fields.runbook.as_ref());
        if let Some(link) = link.filter(|link| seen.insert(*link)) {
            text += &format!("runbook of {}: {}\n", status.row.path, printable(link));
        }
    }
    Some(text).filter(|text| !text.is_empty())
}

/// Returns a line for everything that a daemon cannot read, keep or deliver, unless it is on the
/// `list`. The lines are not wrapped, because they may contain a command.
fn storage_warnings(endpoint: &Endpoint, list: &ProblemList) -> Option<String> {
    let unlisted = endpoint.daemon.warnings.iter().filter(|text| !list.explains(text));
    let text: String = unlisted.map(|text| format!("warning: {}\n", printable(text))).collect();

    Some(text).filter(|text| !text.is_empty())
}

/// Wraps `text` to the page width, and indents all lines except the first.
fn wrap_hanging(text: &str) -> Vec<String> {
    let lines = wrap(text, columns() - 2).into_iter().enumerate();
    lines.map(|(n, line)| if n == 0 { line } else { format!("  {line}") }).collect()
}

fn draw(
    args: &Args,
    endpoint: &Endpoint,
    report: &Report,
    list: &ProblemList,
    has_other_trees: bool,
) -> String {
    let daemon = &endpoint.daemon;
    let version = daemon.woodward.strip_suffix(".0").unwrap_or(&daemon.woodward);
    page(&Page {
        problems: &list.problems,
        host: &daemon.host,
        daemon: &format!("woodward {version}"),
        ..bare_page(args, report, has_other_trees)
    })
}

/// Returns the page of a report for this terminal, without details of the host or the daemon.
fn bare_page<'a>(args: &Args, report: &'a Report, has_other_trees: bool) -> Page<'a> {
    let now = clock::wall();
    Page {
        rows: &report.rows,
        conditions: &report.conditions,
        problems: &[],
        host: "",
        daemon: "",
        leftover_processes: None,
        columns: columns(),
        now,
        zone: clock::zone(now),
        show_all: args.all,
        has_other_trees,
        style: Style::for_stdout(),
    }
}

fn draw_problems(args: &Args, list: &ProblemList) -> Option<String> {
    let layout = Layout {
        now: clock::wall(),
        columns: columns(),
        style: Style::for_stdout(),
        show_all: args.all,
    };

    problems::format(list, None, layout)
}

fn with_problems(client: &Client, endpoint: &Endpoint, top: &str, report: Report) -> Report {
    let list = client.problems_beside(endpoint, top, &report);
    report.with_problems(list)
}

fn last_known_json(last: &LastKnown) -> Report {
    last.report().with_problems(last.problems())
}

/// Formats `value` as JSON with a trailing newline.
pub(super) fn json(value: &impl serde::Serialize) -> Result<String, Failure> {
    match serde_json::to_string_pretty(value) {
        Ok(text) => Ok(text + "\n"),
        Err(error) => Err(Failure::new(Code::Failed, format!("cannot write JSON: {error}"))),
    }
}

/// Shows the last known state of trees that are not `running`, together with the failure `absent`.
/// Fails with `unknown` if the history has nothing to show.
fn show_last_known(
    args: &Args,
    path: Option<&str>,
    running: &[String],
    absent: Failure,
    unknown: Failure,
) -> Result<StatusOutput, Failure> {
    let mut known = offline::last_runs(args.state.as_deref(), args.target.has_explicit_socket());
    known.retain(|last| last.rows.first().is_some_and(|root| !running.contains(&root.path)));
    if known.is_empty() {
        return Err(unknown);
    }

    let content = match path {
        Some(asked) => {
            let Ok((last, path)) = offline::locate(&known, asked) else { return Err(unknown) };
            let report = last.report().subtree(&path).with_problems(last.problems());
            if args.json {
                Content::Rows(report)
            } else {
                let mut pages = vec![draw_last_known(args, last, &report, false)];
                pages.extend(draw_problems(args, &last.problems()));
                Content::Text(pages.join("\n"))
            }
        }
        None if args.json => Content::Rows(merged(known.iter().map(last_known_json))),
        None => Content::Text(summarize_last_known(args, &known, clock::wall())),
    };

    Ok(StatusOutput { content, failure: Some(offline::with_leftovers_hint(absent, &known)) })
}

/// Formats the trees that are not running.
///
/// * The most recently seen tree, and trees that still have processes, are shown in full.
/// * Other trees that have failed recently get one line each.
/// * The rest are only counted.
fn summarize_last_known(args: &Args, known: &[LastKnown], now: u64) -> String {
    let latest = known.iter().map(|last| last.last_seen).max().unwrap_or(0);
    let whole = |last: &&LastKnown| {
        args.all || last.last_seen == latest || LastKnown::count_live_processes(&last.rows) > 0
    };
    let mut pages: Vec<String> = known
        .iter()
        .filter(whole)
        .map(|last| draw_last_known(args, last, &last.report(), known.len() > 1))
        .collect();
    let others = || known.iter().filter(|last| !whole(last));
    let lines: Vec<String> =
        others().filter_map(|last| absent_tree_note(args, last, false)).collect();
    let old = others().count() - lines.len();
    if !lines.is_empty() {
        pages.push(lines.concat());
    }
    let recent = known.iter().filter(|last| now.saturating_sub(last.last_seen) <= MAX_TREE_AGE);
    pages.extend(draw_problems(args, &ProblemList::merge(recent.map(LastKnown::problems))));
    if old > 0 {
        let s = if old == 1 { "" } else { "s" };
        pages.push(format!(
            "{old} older tree{s} not shown; list with woodward status --all, or remove with woodward forget TREE\n"
        ));
    }
    pages.join("\n")
}

fn draw_last_known(
    args: &Args,
    last: &LastKnown,
    report: &Report,
    has_other_trees: bool,
) -> String {
    let bare = bare_page(args, report, has_other_trees);
    page(&Page {
        daemon: &format!("last seen {} ago", compact(bare.now.saturating_sub(last.last_seen))),
        leftover_processes: Some(
            LastKnown::count_live_processes(&report.rows)
                + last.count_surviving_containers(&report.rows),
        ),
        ..bare
    })
}
