//! `woodward cluster audit`: proves from the nodes' event logs that no two epochs of a group
//! overlapped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::steady::steady;
use woodward_host::record::format;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::{pluralize, quantities};
use woodward_server::cluster::audit::{Audit, NodeLog, audit, nodes};
use woodward_server::control::api::requests;
use woodward_server::control::client::Client;
use woodward_server::control::offline;
use woodward_server::control::target;

use super::as_json;
use crate::ui::story;
use crate::ui::style::{Style, WIDTH, blanks, paragraph};

/// The current file of a history directory.
const HISTORY_FILE: &str = "history.jsonl";

/// Check the nodes' event logs for a group that ran twice
///
/// Each FILE is the event log of one node: a history directory, or the output of
/// `woodward events --since 30d --json`. Several logs of the same node are merged.
/// By default, the logs of this host are read. The exit status is 0 if everything
/// is proved, 1 if a group ran twice, and 2 if something is unproved.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// History directories, or files of events in JSON
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also query the daemon at this socket [repeatable]
    #[arg(long = "node", value_name = "SOCKET")]
    sockets: Vec<PathBuf>,
    /// Audit only this group
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// The largest assumed difference between the nodes' clocks
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = quantities::duration)]
    clock_error: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs `cluster audit`.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let records = load_logs(args)?;
    let nodes: Vec<&str> = records.iter().map(|record| record.node.as_str()).collect();
    let error = u64::try_from(args.clock_error.as_millis()).unwrap_or(u64::MAX);
    let mut found = audit(&records, error);
    if let Some(group) = &args.group {
        found.retain(|audit| audit.group == *group);
    }
    if found.is_empty() {
        let message = format!(
            "cannot audit: the event logs of {} mention no failover group",
            nodes.join(", ")
        );
        return Err(Failure::new(Code::Failed, message));
    }
    if args.json {
        report::print(&as_json(&found)?);
    } else {
        let pages: Vec<String> =
            found.iter().map(|audit| render(audit, error, clock::zone)).collect();
        report::print(&Style::for_stdout().for_locale(&pages.join("\n")));
    }
    if found.iter().any(|audit| !audit.overlaps.is_empty()) {
        Ok(Code::Failed)
    } else if found.iter().any(|audit| !audit.unproved.is_empty()) {
        Ok(Code::Unproved)
    } else {
        Ok(Code::Done)
    }
}

/// Reads the event logs that `args` names and merges them into one log per node.
fn load_logs(args: &Args) -> Result<Vec<NodeLog>, Failure> {
    let mut all: Vec<Vec<FactLine>> = Vec::new();
    for file in &args.files {
        all.push(read_events(file)?);
    }
    for socket in &args.sockets {
        let client = Client::find(Some(socket), &target::host())?;
        for endpoint in client.endpoints() {
            all.push(client.call(endpoint, requests::ClusterRecord)?);
        }
    }
    if args.files.is_empty() && args.sockets.is_empty() {
        let kept = target::host().kept(None);
        all.extend(kept.values().filter_map(offline::read_events));
    }
    let records = nodes::merge_by_node(all);
    if records.is_empty() {
        let hint = "run `woodward events --since 30d --json > FILE` on each node, then `woodward cluster audit FILE...`";
        let message = "cannot audit: none of these event logs contains cluster events";
        Err(Failure::new(Code::Failed, message).hint(hint))
    } else {
        Ok(records)
    }
}

fn read_events(file: &Path) -> Result<Vec<FactLine>, Failure> {
    if let Some(facts) = story::read_history(file, None)? {
        return Ok(facts);
    }

    let cannot =
        |why: String| Failure::new(Code::Config, format!("cannot audit {}: {why}", file.display()));
    let text =
        woodward_model::util::input::read_recording(file).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => cannot("no such file".to_owned()),
            _ => cannot(error.to_string()),
        })?;
    if let Ok(facts) = serde_json::from_str::<Vec<FactLine>>(&text) {
        return Ok(facts);
    }

    // A line of a history file wraps the event together with its checksum.
    #[derive(serde::Deserialize)]
    #[serde(untagged)]
    enum Line {
        Kept { fact: FactLine },
        Bare(FactLine),
    }

    let lines = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    let mut lines = lines.map(|(n, line)| (n, serde_json::from_str::<Line>(line))).peekable();
    if matches!(lines.peek(), Some((_, Ok(Line::Kept { .. })))) {
        if file.ends_with(HISTORY_FILE) {
            // Read the whole directory, because this file may correct the timestamps in the older
            // files.
            let directory = file.parent().filter(|above| !above.as_os_str().is_empty());
            if let Some(facts) = story::read_history(directory.unwrap_or(Path::new(".")), None)? {
                return Ok(facts);
            }
        }

        // Lines that a power failure has corrupted are skipped, as they are when a directory is
        // read.
        let facts = lines.filter_map(|(_, line)| match line.ok()? {
            Line::Kept { fact } | Line::Bare(fact) => Some(fact),
        });
        return Ok(steady(facts.collect()));
    }

    lines
        .map(|(n, line)| match line {
            Ok(Line::Kept { fact } | Line::Bare(fact)) => Ok(fact),
            Err(_) => Err(cannot(format!("line {} is not an event", n + 1)).hint(
                "pass a history directory, or the output of `woodward events --since 30d --json`",
            )),
        })
        .collect()
}

/// Renders the result for one group, beginning with the verdict.
fn render(audit: &Audit, error: u64, zone: fn(u64) -> i32) -> String {
    let mut out = String::new();
    let mut say = |text: &str, indent: usize| {
        out += &paragraph(&blanks(indent.saturating_sub(2)), indent, text, WIDTH - indent);
    };

    let nodes: std::collections::BTreeSet<&str> =
        audit.lives.iter().map(|life| life.node.as_str()).collect();
    let epochs = pluralize(audit.lives.len(), "epoch");
    let verdict = match (audit.overlaps.len(), audit.unproved.len()) {
        (0, 0) => "no two overlapped".to_owned(),
        (0, n) => format!("no overlap found, but {n} could not be ruled out"),
        (n, _) => format!("{n} OVERLAPPED"),
    };
    let nodes: Vec<&str> = nodes.into_iter().collect();
    let place = if nodes.is_empty() {
        "in these logs".to_owned()
    } else {
        format!("on {}", nodes.join(", "))
    };
    say(&format!("{}: {epochs} {place}: {verdict}", audit.group), 2);

    if let (Some(first), Some(last)) = (audit.lives.first(), audit.lives.last()) {
        let when =
            |at: u64| format!("{} {}", format::day(at, zone(at)), format::clock(at, zone(at)));
        say(&format!("from {} to {}", when(first.from), when(last.until.unwrap_or(last.from))), 4);
    }

    let count = |by: &str| audit.proofs.iter().filter(|proof| proof.by == by).count();
    let mut how = Vec::new();
    let kinds = [
        ("order", "proved by the order of events on one node"),
        ("cause", "proved by handover: the previous owner stopped the group, then released it"),
    ];
    for (by, text) in kinds {
        let n = count(by);
        if n > 0 {
            how.push(format!("{n} {text}"));
        }
    }

    let gaps = audit.proofs.iter().filter(|proof| proof.by == "clocks").map(|proof| proof.gap);
    if let Some(least) = gaps.min() {
        let n = count("clocks");
        how.push(format!(
            "{n} proved by timestamps: stop and next start were at least {least} ms apart, with a clock error of up to {error} ms"
        ));
    }

    for text in &how {
        say(text, 4);
    }
    for text in &audit.overlaps {
        say(&format!("OVERLAP: {text}"), 4);
    }
    for text in &audit.unproved {
        say(&format!("not proved: {text}"), 4);
    }
    out
}
