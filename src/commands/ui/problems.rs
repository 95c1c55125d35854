//! Formats the list of open problems and the silences for `status` and `top`.

use woodward_host::record::analysis::problems::{
    OpenProblem, ProblemList, Severity, Silence, name_first,
};
use woodward_host::record::format::printable;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::{compact, remaining};

use super::page::clause;
use super::style::{Colour, Style, wrap};

/// The most problems that a page lists, unless all are requested.
const MAX_PROBLEMS: usize = 10;
/// The most affected services that a problem names.
const MAX_AFFECTED: usize = 5;

/// The time and the properties of the output.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    /// In milliseconds since 1970, on the clock of the host that has the problems.
    pub now: u64,
    pub columns: usize,
    pub style: Style,
    pub show_all: bool,
}

pub(crate) fn colour(problem: &OpenProblem) -> Colour {
    match problem.severity {
        _ if problem.silence.is_some() || problem.recovering => Colour::Dim,
        Severity::Critical => Colour::BoldRed,
        Severity::Warning | Severity::Info => Colour::Yellow,
    }
}

/// Returns a line such as `shop/db is parked (critical, 3m old, silenced)`.
pub(crate) fn headline(problem: &OpenProblem, now: u64) -> String {
    let age = compact(now.saturating_sub(problem.since));
    let tense = if problem.recovering { "was " } else { "" };
    let silenced = if problem.silence.is_some() { ", silenced" } else { "" };

    format!("{} ({tense}{}, {age} old{silenced})", problem.summary, problem.severity.name())
}

/// Describes the way of an escalation, such as
/// `axes used up 2 restarts in 10m, then mount gave up`.
pub(crate) fn escalation(problem: &OpenProblem) -> Option<String> {
    let levels: Vec<String> = problem.escalation.iter().map(ToString::to_string).collect();

    (!levels.is_empty()).then(|| levels.join(", then "))
}

/// Returns the number of problems for a title, which leaves out those that are recovering.
pub(crate) fn count_current(problems: &[OpenProblem]) -> usize {
    problems.iter().filter(|problem| !problem.recovering).count()
}

/// Formats a list, or returns `None` if it is empty. `host` names the host among several.
pub(crate) fn format(list: &ProblemList, host: Option<&str>, layout: Layout) -> Option<String> {
    let place = host.map(|host| format!(" on {host}")).unwrap_or_default();
    let count = list.problems.len();
    let shown = if layout.show_all { count } else { count.min(MAX_PROBLEMS) };

    let mut ranked: Vec<&OpenProblem> = list.problems.iter().collect();
    ranked.stable_sort_by_key(|problem| problem.rank());
    let current = count_current(&list.problems);

    let mut text = match current {
        0 => String::new(),
        1 => format!("1 problem{place}:\n"),
        _ => format!("{current} problems{place}:\n"),
    };
    for (at, problem) in ranked[..shown].iter().enumerate() {
        if at == current {
            text += &format!("recently{place}:\n");
        }
        text += &entry(problem, layout);
    }
    if shown < count {
        text += &format!("  and {} more; --all lists them\n", count - shown);
    }

    for silence in &list.silences {
        text += &layout.paragraph("", &describe_silence(silence, &place, layout.now));
        text.push('\n');
    }

    if text.is_empty() { None } else { Some(text) }
}

fn entry(problem: &OpenProblem, layout: Layout) -> String {
    let headline = layout.paragraph("  ", &headline(problem, layout.now));
    if problem.recovering {
        // Its cause and its consequences no longer apply.
        return format!("{}\n", layout.style.paint(colour(problem), &headline));
    }

    let mut lines = vec![
        layout.style.paint(colour(problem), &headline),
        layout.paragraph("    cause: ", &clause(&problem.cause)),
    ];

    for line in &problem.last_lines {
        lines.push(layout.paragraph("      > ", line));
    }
    if let Some(levels) = escalation(problem) {
        lines.push(layout.paragraph("    escalation: ", &levels));
    }
    if let Some(paths) = name_first(&problem.also_down(), MAX_AFFECTED) {
        lines.push(layout.paragraph("    also down: ", &paths));
    }
    if let Some(paths) = name_first(&problem.still_running, MAX_AFFECTED) {
        lines.push(layout.paragraph("    running, but not working: ", &paths));
    }
    // A command is not wrapped, so that it can be copied.
    lines.push(format!("    next: {}", printable(&problem.next_step)));

    lines.join("\n") + "\n"
}

fn describe_silence(silence: &Silence, place: &str, now: u64) -> String {
    let subject = if silence.path.is_empty() { "everything" } else { &silence.path };
    let left = remaining(silence.until.saturating_sub(now));
    let comment = silence.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
    let end = if silence.acknowledgement { " or until it recovers" } else { "" };

    format!("{subject}{place} is silenced by {} for another {left}{end}{comment}", silence.by)
}

impl Layout {
    /// Wraps `text` behind a label, without a final newline.
    fn paragraph(self, label: &str, text: &str) -> String {
        let lines = wrap(&self.style.for_locale(&printable(text)), self.columns - label.len() - 1);

        label.to_owned() + &lines.join(&format!("\n{}", " ".repeat(label.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovering_problems_neither_hide_a_current_one_nor_count() {
        let problem = |summary: &str, severity, recovering| OpenProblem {
            summary: summary.to_owned(),
            severity,
            recovering,
            ..OpenProblem::default()
        };
        let mut problems = vec![problem("old", Severity::Critical, true); MAX_PROBLEMS];
        problems.push(problem("live", Severity::Warning, false));
        let list = ProblemList::merge([ProblemList { problems, silences: Vec::new() }]);
        assert_eq!(list.problems[0].summary, "live");

        let layout = Layout {
            now: 0,
            columns: 80,
            style: Style { unicode: false, colour: false },
            show_all: false,
        };
        let text = format(&list, None, layout).expect("a list");
        assert!(
            text.starts_with("1 problem:\n  live") && text.contains("\nrecently:\n  old"),
            "{text}"
        );
    }
    use woodward_host::record::analysis::condition::{ProblemKind, RowFault};

    #[test]
    fn a_problem_shows_its_cause_age_consequences_next_step_and_silence() {
        let text = Some("new disk".to_owned());
        let silence = Silence {
            path: "t/db".to_owned(),
            by: "ana".to_owned(),
            text,
            until: 75_000,
            ..Silence::default()
        };
        let problem = OpenProblem {
            affected: (1..=7).map(|n| format!("t/w{n}")).collect(),
            silence: Some(silence.clone()),
            ..OpenProblem::of(
                &RowFault::new(
                    "t/db",
                    ProblemKind::Parked,
                    true,
                    "It is parked: exit 1.".to_owned(),
                ),
                0,
            )
        };
        let list = ProblemList { problems: vec![problem], silences: vec![silence] };
        let layout =
            Layout { now: 45_000, columns: 80, style: Style::plain(true), show_all: false };

        assert_eq!(format(&ProblemList::default(), None, layout), None);
        insta::assert_snapshot!(format(&list, None, layout).unwrap(), @r#"
        1 problem:
          t/db is parked (critical, 45s old, silenced)
            cause: it is parked: exit 1
            also down: t/w1, t/w2, t/w3, t/w4, t/w5 and 2 more
            next: woodward why t/db
        t/db is silenced by ana for another 30s: "new disk"
        "#);
    }
}
