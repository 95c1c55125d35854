//! `status -H`: one line per host, with problems first.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use woodward_host::record::analysis::condition::{Condition, RowCondition};
use woodward_host::record::format::{is_within, printable};
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;
use woodward_model::util::values::pluralize;
use woodward_server::control::hosts::link::longer_delay;
use woodward_server::control::hosts::protocol::Query;

use super::site::{Site, Surveyed, exit_code, hint_for};
use super::{drift, output, waits};
use crate::ui::page::{colour, columns};
use crate::ui::problems::{self, Layout};
use crate::ui::style::{Colour, Style, redraw};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let query = Query {
        with_rows: site.json,
        with_revisions: true,
        ..site.query(&site.invocation.arguments)
    };
    let hosts = site.survey(&query).await?;
    if site.invocation.has("watch") {
        return watch(site, hosts, query).await;
    }
    if !site.json && (site.is_single || site.invocation.has("all")) {
        return Ok(output::pages(site, &hosts).await);
    }
    report::print(&if site.json {
        format!("{:#}\n", as_json(site, &hosts, &query))
    } else {
        page(site, &hosts)
    });
    Ok(exit_code(hosts.iter().filter_map(Surveyed::problem)))
}

/// Redraws the table until the program is interrupted. Each host is polled on its own, so a silent
/// one delays no other.
async fn watch(site: &Site, hosts: Vec<Surveyed>, query: Query) -> Result<Code, Failure> {
    let count = hosts.len();
    let hosts = Arc::new(Mutex::new(hosts));
    for number in 0..count {
        let hosts = hosts.clone();
        let transport = site.transport.clone();
        let query = query.clone();
        spawn(async move {
            let name = hosts.locked()[number].name.clone();
            let mut delay = WATCH_INTERVAL;
            loop {
                tokio::time::sleep(delay).await;
                let link =
                    hosts.locked()[number].answer.as_ref().ok().map(|(link, _)| link.clone());
                let answer = transport.survey(&name, link, &query).await;
                delay = if answer.is_ok() { WATCH_INTERVAL } else { longer_delay(delay) };
                hosts.locked()[number].answer = answer;
            }
        });
    }
    loop {
        redraw(&page(site, &hosts.locked()));
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Returns the hosts that have something to show, the most urgent first.
fn by_urgency(hosts: &[Surveyed]) -> Vec<(&Surveyed, RowCondition)> {
    let verdict = |host: &Surveyed| match &host.answer {
        Ok((_, survey)) => survey.verdict.clone(),
        Err(problem) => {
            let reason = problem.connection.as_deref().unwrap_or(&problem.error);
            Some(RowCondition::new(Condition::Unknown, reason.to_owned()))
        }
    };
    let mut rows: Vec<_> = hosts.iter().filter_map(|host| Some((host, verdict(host)?))).collect();
    rows.stable_sort_by_key(|(_, verdict)| std::cmp::Reverse(verdict.condition.urgency()));
    rows
}

/// Returns the number and the short digest of a host's revision, or the number for each of several
/// trees.
fn revision(host: &Surveyed) -> String {
    let all: Vec<_> = host.survey().into_iter().flat_map(|survey| survey.in_effect()).collect();
    let text = match all[..] {
        [] => "-".to_owned(),
        [only] => format!("{} {:.8}", only.number, only.digest),
        _ => all
            .iter()
            .map(|one| format!("{}:{}", one.tree, one.number))
            .collect::<Vec<_>>()
            .join(" "),
    };
    printable(&text).into_owned()
}

fn busy_mark(host: &Surveyed) -> String {
    match host.survey().map_or(&[][..], |survey| &survey.busy) {
        [] => String::new(),
        [only] => format!(" (busy: {only})"),
        several => format!(" (busy: {} services)", several.len()),
    }
}

fn page(site: &Site, hosts: &[Surveyed]) -> String {
    let rows = by_urgency(hosts);
    let style = Style::for_stdout();
    let up = |verdict: &RowCondition| {
        let count = verdict.services.filter(|count| count.total > 0);
        count.map_or("-".to_owned(), |count| format!("{}/{}", count.up, count.total))
    };

    let mut cells = vec![["HOST", "CONDITION", "UP", "REVISION", "DETAILS"].map(str::to_owned)];
    for (host, verdict) in &rows {
        let reason = verdict.reason.replace('\n', " ") + &busy_mark(host);
        cells.push([
            host.name.clone(),
            style.paint(colour(verdict.condition), verdict.condition.name()),
            up(verdict),
            revision(host),
            style.for_locale(&printable(&reason)),
        ]);
    }
    let alignment = [Column::Left, Column::Left, Column::Right, Column::Left, Column::Left];
    let lines = layout::table(0, alignment, &cells);
    let mut text = style.paint(Colour::Dim, lines[0].trim_end()) + "\n" + &lines[1..].concat();

    let counts: Vec<String> = rows
        .chunk_by(|(_, a), (_, b)| a.condition == b.condition)
        .map(|same| format!("{} {}", same.len(), same[0].1.condition.name()))
        .collect();
    text += &format!("\n{}: {}\n", pluralize(rows.len(), "host"), counts.join(", "));

    for (host, survey) in rows.iter().filter_map(|(host, _)| Some((host, host.survey()?))) {
        let layout = Layout {
            now: survey.now.unwrap_or_default(),
            columns: columns(),
            style,
            show_all: false,
        };
        text.extend(problems::format(&survey.open_problems, Some(&host.name), layout));
    }
    text += &waits::lines(hosts);
    text += &drift::lines(&drift::all(site, hosts));

    if let Some((host, _)) =
        rows.first().filter(|(_, verdict)| verdict.condition != Condition::Healthy)
    {
        let hint = host.answer.as_ref().err().and_then(|problem| hint_for(&host.name, problem));
        text += &format!(
            "hint: {}\n",
            hint.unwrap_or_else(|| format!("woodward status -H {}", host.name))
        );
    }
    text
}

fn as_json(site: &Site, hosts: &[Surveyed], query: &Query) -> Value {
    let notes = drift::all(site, hosts);
    let object = |(host, verdict): (&Surveyed, RowCondition)| {
        let paths = host.paths();
        let is_selected = |row: &&Value| {
            query.paths.is_empty()
                || paths.iter().any(|top| is_within(row["path"].as_str().unwrap_or_default(), top))
        };
        let rows: Vec<&Value> =
            host.survey().into_iter().flat_map(|survey| &survey.rows).filter(is_selected).collect();
        let revisions: Vec<_> =
            host.survey().into_iter().flat_map(|survey| survey.in_effect()).collect();
        let open = host.survey().map(|survey| survey.open_problems.clone()).unwrap_or_default();
        json!({
            "open_problems": open.problems, "silences": open.silences,
            "waits": host.survey().map(|survey| survey.waits.clone()).unwrap_or_default(),
            "busy": host.survey().map(|survey| survey.busy.clone()).unwrap_or_default(),
            "revisions": revisions, "notes": drift::about(&notes, &host.name),
            "host": host.name, "condition": verdict.condition, "condition_reason": verdict.reason,
            "services": verdict.services, "rows": rows, "problem": host.problem(),
        })
    };
    by_urgency(hosts).into_iter().map(object).collect()
}
