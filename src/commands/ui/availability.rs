//! Renders the report of `woodward availability`.

use std::time::Duration;

use woodward_host::record::analysis::availability::{Availability, Figures, Share};
use woodward_host::record::format::{about, clock as time_of_day, day, is_within, leaf};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::compact;

use super::style::{Style, WIDTH, wrap};

/// The maximum number of causes listed.
const MAX_CAUSES: usize = 8;
/// The maximum number of instances listed for one template.
const MAX_INSTANCES: usize = 10;

/// Formats one page for each tree, or for the requested child.
///
/// `zone` is the UTC offset in seconds at the start of the period.
pub(crate) fn pages(found: &Availability, zone: i32, style: Style) -> Vec<String> {
    let mut pages = Vec::new();
    let mut rest = found.rows.as_slice();
    while let Some(top) = rest.first() {
        let length = rest.iter().take_while(|row| is_within(&row.path, &top.path)).count();
        let (rows, others) = rest.split_at(length);
        pages.push(page(found, rows, zone, style));
        rest = others;
    }
    pages
}

fn page(found: &Availability, rows: &[Figures], zone: i32, style: Style) -> String {
    let Some(top) = rows.first() else { return String::new() };
    let mut out = format_heading(found, top, zone);
    out.push_str(&format!(
        "\n{:<29}{:>9}{:>7}{:>9}{:>9}{:>9}\n",
        "", "up", "times", "repair", "between", "planned"
    ));
    for alike in
        rows.chunk_by(|a, b| ChildPath::new(&a.path).planned() == ChildPath::new(&b.path).planned())
    {
        out.push_str(&format_instances(alike, &top.path, style));
    }
    out.push_str(&format_downtime_shares("down because of", &top.causes, style));
    out.push_str(&format_downtime_shares("planned", &top.planned, style));
    out
}

/// Formats the heading, such as `acs: 99.988% up since 2026-11-21 03:12:40, 2d 4h ago`.
fn format_heading(found: &Availability, top: &Figures, zone: i32) -> String {
    let begin = if found.since == found.records_since { "since records begin, " } else { "since " };
    let from = format!("{} {}", day(found.since, zone), time_of_day(found.since, zone));
    let time = compact(found.until.saturating_sub(found.since));
    let mut out = format!("{}: {} up {begin}{from}, {time} ago\n", top.path, percent(top.ratio));
    if top.unknown_ms > 0 {
        let unknown = about(Duration::from_millis(top.unknown_ms));
        out.push_str(&format!(
            "the state is unknown for {unknown}, which counts as neither up nor down\n"
        ));
    }
    out
}

/// Formats the row of one child, or the rows of the instances of one template. Of many instances,
/// it shows those with the most downtime, and then the newest. The row of their supervisor covers
/// them all.
fn format_instances(rows: &[Figures], top: &str, style: Style) -> String {
    let mut shown: Vec<usize> = (0..rows.len()).collect();
    shown.stable_sort_by_key(|at| {
        std::cmp::Reverse((rows[*at].down_ms, rows[*at].interruptions, *at))
    });
    shown.truncate(MAX_INSTANCES);
    shown.stable_sort();

    let mut out: String = shown.iter().map(|at| format_row(&rows[*at], top, style)).collect();
    if rows.len() > MAX_INSTANCES {
        let indentation = "  ".repeat(depth_below(top, &rows[0]).min(6));
        out.push_str(&format!(
            "{indentation}and {} more; --json lists all\n",
            rows.len() - MAX_INSTANCES
        ));
    }
    out
}

fn depth_below(top: &str, row: &Figures) -> usize {
    row.path[top.len().min(row.path.len())..].matches('/').count()
}

fn format_row(row: &Figures, top: &str, style: Style) -> String {
    let depth = depth_below(top, row);
    let name = if depth == 0 { row.path.as_str() } else { leaf(&row.path) };
    let mut name: String = format!("{}{}", "  ".repeat(depth.min(6)), style.for_locale(name));
    if name.chars().count() > 28 {
        name = name.chars().take(28 - style.ellipsis().chars().count()).collect::<String>()
            + style.ellipsis();
    }
    let time = |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| about(Duration::from_millis(ms)));
    let planned = Some(row.planned_ms).filter(|ms| *ms > 0);
    format!(
        "{name:<29}{:>9}{:>7}{:>9}{:>9}{:>9}\n",
        percent(row.ratio),
        row.interruptions,
        time(row.mttr_ms),
        time(row.mtbf_ms),
        time(planned),
    )
}

/// Formats a ratio as a percentage. It rounds down, so that only full availability is shown as
/// 100%.
fn percent(ratio: Option<f64>) -> String {
    match ratio {
        None => "-".to_owned(),
        Some(ratio) if ratio >= 1.0 => "100%".to_owned(),
        Some(ratio) => format!("{:.3}%", (ratio * 100_000.0).floor() / 1000.0),
    }
}

fn format_downtime_shares(title: &str, shares: &[Share], style: Style) -> String {
    if shares.is_empty() {
        return String::new();
    }
    let mut out = format!("\n{:>5}{:>9}  {title}\n", "times", "together");
    for share in shares.iter().take(MAX_CAUSES) {
        let what = match share.path.as_str() {
            "" => share.text.clone(),
            path => format!("{path}: {}", share.text),
        };
        let time = about(Duration::from_millis(share.ms));
        let mut lines = wrap(&style.for_locale(&what), WIDTH - 16).into_iter();
        out.push_str(&format!(
            "{:>5}{time:>9}  {}\n",
            share.times,
            lines.next().unwrap_or_default()
        ));
        for line in lines {
            out.push_str(&format!("{:>16}{line}\n", ""));
        }
    }
    if shares.len() > MAX_CAUSES {
        out.push_str(&format!(
            "{:>16}and {} more; --json lists all\n",
            "",
            shares.len() - MAX_CAUSES
        ));
    }
    out
}

#[cfg(test)]
mod tests {
    use woodward_host::record::analysis::availability::{Replay, availability};
    use woodward_host::record::events::fact::FactLine;

    use super::*;

    #[test]
    fn the_page_fits_the_width_and_shows_the_causes() {
        let fact = |at: u64, path: &str, kind: &str| {
            FactLine::note(at * 1000, at + 1, path, 1, kind, String::new())
        };
        let long = "t/a_rather_long_name_for_a_child_of_a_tree";
        let facts = vec![
            fact(0, "t", "starting").with("supervisor", true),
            fact(0, long, "starting"),
            fact(1, long, "ready"),
            fact(9_000, long, "ended").with("exit", "SIGKILL").with("exit_signal", 9),
            fact(9_010, long, "ready"),
        ];
        let found = availability(&Replay {
            facts: &facts,
            path: "",
            since: None,
            now: 86_401_000,
            live: true,
        });
        let [page] = &pages(&found, 0, Style::plain(true))[..] else {
            panic!("one tree, one page")
        };
        assert!(page.lines().all(|line| line.chars().count() <= WIDTH), "{page}");
        let expected = "\
t: 99.988% up since records begin, 1970-01-01 00:00:00, 1d ago

                                    up  times   repair  between  planned
t                              99.988%      1      10s  23h 59m       1s
  a_rather_long_name_for_a_…   99.988%      1      10s  23h 59m       1s

times together  down because of
    1      10s  t/a_rather_long_name_for_a_child_of_a_tree: killed by SIGKILL

times together  planned
    1       1s  t/a_rather_long_name_for_a_child_of_a_tree: was being started
";
        assert_eq!(page, expected);
    }

    #[test]
    fn partial_availability_is_never_shown_as_100_percent() {
        assert_eq!(
            (percent(Some(0.999_999_9)), percent(Some(1.0)), percent(None)),
            ("99.999%".into(), "100%".into(), "-".into())
        );
    }
}
