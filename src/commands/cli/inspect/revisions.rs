//! `woodward revisions`: lists the configurations that a tree has had, and shows how one differs
//! from the one before it.

use std::path::PathBuf;
use std::process::ExitCode;

use woodward_host::os::clock;
use woodward_host::record::format::{self, printable};
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::changes::machine::Stage;
use woodward_runtime::changes::stored_revisions;
use woodward_server::control::api::{ChangedCode, RevisionEntry, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::{self, Target, warn_if_silent};

use crate::ui::page::columns;
use crate::ui::style::{Style, wrap};

/// A longer result is shortened in the table.
const RESULT_WIDTH: usize = 32;

/// List the revisions of a tree: what changed, who changed it, and the result
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The tree [default: all running trees]
    #[arg(value_name = "TREE")]
    pub(in crate::cli) tree: Option<String>,
    /// Show this revision, and how it differs from the one before it
    #[arg(value_name = "NUMBER")]
    pub(in crate::cli) number: Option<u64>,
    /// Print a JSON array with one object per revision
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
    report::end(show(&args))
}

fn ask_daemons(args: &Args) -> Result<Vec<RevisionEntry>, Failure> {
    let client = args.target.client()?;
    let mut all: Vec<RevisionEntry> = Vec::new();
    if args.tree.is_some() {
        let (endpoint, tree) = daemon_of(&client, args.tree.as_deref())?;
        all = client.call(
            endpoint,
            requests::Revisions { number: args.number, ..requests::Revisions::of(&tree) },
        )?;
    } else {
        warn_if_silent(&client, "its revisions are missing");
        for endpoint in client.endpoints() {
            all.extend(client.call(endpoint, requests::Revisions::default())?);
        }
    }
    Ok(all)
}

/// Reads the revisions of trees that no daemon runs. Fails with the daemons' `failure` if there are
/// none.
fn read_stored(args: &Args, failure: Failure) -> Result<Vec<RevisionEntry>, Failure> {
    // The default directory may belong to another daemon than that of an explicit socket.
    let has_default =
        !args.target.has_explicit_socket() || args.tree.is_some() && failure.code == Code::NoDaemon;
    let state = match &args.state {
        None if has_default => target::host().state,
        given => given.clone(),
    };
    let is_not_running = matches!(failure.code, Code::NoDaemon | Code::Usage);
    let state = match state {
        Some(state) if is_not_running => state,
        _ => return Err(failure),
    };

    let all = stored_revisions(&state, args.tree.as_deref(), args.number);
    if all.is_empty() {
        return Err(failure);
    }
    report::print_stderr(format_args!(
        "note: not running; these revisions are stored in {}",
        state.display()
    ));
    Ok(all)
}

fn show(args: &Args) -> Result<Code, Failure> {
    let all = ask_daemons(args).or_else(|failure| read_stored(args, failure))?;
    let trees: Vec<&[RevisionEntry]> = all.chunk_by(|one, next| one.tree == next.tree).collect();
    let text = match (all.first(), args.number) {
        _ if args.json => format!("{:#}\n", serde_json::json!(all)),
        (None, _) => "no revisions: the program that embeds woodward defines the tree\n".to_owned(),
        (Some(revision), Some(_)) => details(revision),
        _ if trees.len() == 1 => table(&all),
        _ => trees
            .iter()
            .map(|tree| format!("{}:\n{}", tree[0].tree, table(tree)))
            .collect::<Vec<_>>()
            .join("\n"),
    };
    report::print(&if args.json { text } else { Style::for_stdout().for_locale(&text) });
    Ok(Code::Done)
}

/// Returns the daemon that runs a tree, and the tree's name. Without a name, only one tree may be
/// running.
pub(in crate::cli) fn daemon_of<'c>(
    client: &'c Client,
    name: Option<&str>,
) -> Result<(&'c Endpoint, String), Failure> {
    let all: Vec<(&Endpoint, &str)> = client
        .endpoints()
        .iter()
        .flat_map(|it| it.daemon.trees.iter().map(move |tree| (it, tree.as_str())))
        .collect();
    let found = match (name, all.as_slice(), client.endpoints()) {
        (None, [only], _) if client.silent().is_none() => Some(*only),
        (None, ..) => None,
        (Some(name), _, [only]) if client.silent().is_none() => Some((only, name)),
        (Some(name), ..) => all.iter().find(|(_, tree)| *tree == name).copied(),
    };
    found.map(|(endpoint, tree)| (endpoint, tree.to_owned())).ok_or_else(|| match client.silent() {
        Some(silent) => silent.clone(),
        None => {
            let error = name.map_or("cannot tell which tree is meant".to_owned(), |name| {
                format!("cannot find the tree {name}")
            });
            let names: Vec<&str> = all.iter().map(|(_, tree)| *tree).collect();
            Failure::usage(error).hint(format!("name one of these trees: {}", names.join(", ")))
        }
    })
}

/// Returns the time of day, with the date unless it is today's.
fn when(revision: &RevisionEntry) -> String {
    let at = format::from_rfc3339(&revision.at).unwrap_or_default();
    let now = clock::wall();
    let zone = clock::zone(at);
    let today = format::day(now, clock::zone(now));
    match format::day(at, zone) {
        day if day == today => format::clock(at, zone),
        day => format!("{day} {}", format::clock(at, zone)),
    }
}

fn state(revision: &RevisionEntry) -> &'static str {
    match revision.state {
        Stage::Live if revision.crash_loop.is_some() => "live, in a crash loop",
        Stage::Replaced if revision.crash_loop.is_some() => "replaced after a crash loop",
        Stage::Failed if revision.served => "failed, then served",
        state => state.name(),
    }
}

fn result(revision: &RevisionEntry) -> String {
    let state = state(revision);
    match &revision.error {
        Some(error) if revision.state != Stage::Superseded => {
            format!("{state}: {}", printable(error))
        }
        _ => state.to_owned(),
    }
}

fn change(revision: &RevisionEntry) -> String {
    let message =
        revision.message.as_ref().map(|message| format!("  \"{message}\"")).unwrap_or_default();
    printable(format!("{}{message}", revision.change).trim_start()).into_owned()
}

fn commit(revision: &RevisionEntry) -> String {
    printable(revision.commit.as_deref().unwrap_or_default()).into_owned()
}

fn table(revisions: &[RevisionEntry]) -> String {
    let shortened = |text: String| match text.char_indices().nth(RESULT_WIDTH) {
        Some((at, _)) => format!("{}{}", &text[..at], Style::for_stdout().ellipsis()),
        None => text,
    };
    let has_commits = revisions.iter().any(|it| it.commit.is_some());
    let checkout = if has_commits { "checkout" } else { "" };
    let mut rows = vec![["#", "when", "by", checkout, "result", "change"].map(str::to_owned)];
    rows.extend(revisions.iter().map(|it| {
        [
            it.number.to_string(),
            when(it),
            printable(&it.by).into_owned(),
            commit(it),
            shortened(result(it)),
            change(it),
        ]
    }));

    let mut columns = [Column::Left; 6];
    columns[0] = Column::Right;
    layout::table(1, columns, &rows).concat() + &notices(revisions.iter())
}

fn details(revision: &RevisionEntry) -> String {
    let RevisionEntry { tree, number, digest, by, .. } = revision;
    let mut text = format!("revision {number} of {tree}\n");
    let rollback =
        revision.rolled_back_by.map(|number| format!("revision {number}")).unwrap_or_default();
    let fields = [
        ("when", when(revision)),
        ("by", printable(by).into_owned()),
        ("checkout", commit(revision)),
        ("change", change(revision)),
        ("result", result(revision)),
        ("rollback", rollback),
        ("digest", digest.clone()),
        ("rollout", revision.rollout.clone().unwrap_or_default()),
    ];
    text.extend(
        fields
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("  {name:<10}{value}\n")),
    );

    for same_path in revision.difference.chunk_by(|one, next| one.path == next.path) {
        text += &format!("\n{}\n", same_path[0].path);
        for it in same_path {
            let values = match [&it.from, &it.to].map(Option::as_deref) {
                [None, None] => "differs".to_owned(),
                values => values.map(|value| value.unwrap_or("(not set)")).join(" -> "),
            };
            text += &format!("  {}\n", printable(&format!("{}  {values}", it.key)));
        }
    }
    text
}

fn paragraph(text: &str) -> String {
    wrap(&printable(text), columns() - 2).join("\n  ") + "\n"
}

fn notices<'r>(revisions: impl Iterator<Item = &'r RevisionEntry>) -> String {
    revisions
        .flat_map(|revision| &revision.notices)
        .map(|notice| paragraph(&format!("note: {notice}")))
        .collect()
}

/// Returns lines that name the revision in effect of the tree that contains `path`, or of every
/// tree of a daemon. They are empty for a tree that has never been changed, and for a daemon that
/// has no revisions.
pub(in crate::cli) fn in_effect(
    client: &Client,
    endpoint: &Endpoint,
    path: Option<&str>,
) -> String {
    let mut all = client
        .call_or_warn(endpoint, requests::Revisions::default(), "the revisions")
        .unwrap_or_default();
    all.retain(|it| it.in_effect && path.is_none_or(|path| format::is_within(path, &it.tree)));
    let lines = all.iter().filter(|it| it.number > 1 || !it.notices.is_empty()).map(|it| {
        let RevisionEntry { tree, number, by, .. } = it;
        // The rows above this line show whether the service is still crashing.
        let has_looped = it.state == Stage::Live && it.crash_loop.is_some();
        let state =
            if has_looped { "live, not yet steady after repeated crashes" } else { state(it) };
        let line =
            format!("revision {number} of {tree} ({state}, by {by}, {}): {}", when(it), change(it));
        paragraph(&line) + &notices([it].into_iter())
    });
    let text: String = lines.collect();
    if text.is_empty() { text } else { Style::for_stdout().for_locale(&format!("\n{text}")) }
}

/// Returns a note for each change on disk that the `selected` services at and below `top` have not
/// loaded. The notes are not wrapped, because they end with a command.
pub(in crate::cli) fn changed_code_notes(
    client: &Client,
    endpoint: &Endpoint,
    top: &str,
    selected: &dyn Fn(&String) -> bool,
) -> String {
    let mut all = client
        .call_or_warn(endpoint, requests::ChangedCode::of(top), "the list of changed code")
        .unwrap_or_default();
    // The selection leaves out the services that are about to restart, which does not help all of
    // them.
    for changed in all.iter_mut().filter(|it| it.remedy.is_none()) {
        changed.paths.retain(selected);
    }

    let note = |changed: &ChangedCode| format!("note: {}\n", printable(&changed.describe()));
    all.iter().filter(|changed| !changed.paths.is_empty()).map(note).collect()
}
