//! Renders the output of `woodward incidents`.

use woodward_host::os::clock;
use woodward_host::record::analysis::incidents::{Incident, Incidents, Kind, Outcome};
use woodward_host::record::format::{self, printable};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::tenths;

use super::style::{Colour, Style, WIDTH, wrap};

/// The width of the column of times and labels.
const MARGIN: usize = 10;
/// A list names at most this many services.
const MAX_NAMED: usize = 8;

/// Returns the incidents by day, oldest first, and then a summary.
pub(crate) fn page(found: &Incidents, style: Style) -> String {
    let mut out = String::new();
    let mut last_day = String::new();
    for incident in &found.incidents {
        let day = format::day(incident.began, clock::zone(incident.began));
        if day != last_day {
            out += &format!("{}\n", style.paint(Colour::Dim, &day));
            last_day = day;
        }
        write_incident(&mut out, incident, style);
    }
    let open = found.incidents.iter().filter(|incident| incident.ended.is_none()).count();
    let count = match (found.incidents.len() + found.left_out, open) {
        (0, _) => "no incidents".to_owned(),
        (1, 0) => "1 incident".to_owned(),
        (1, _) => "1 open incident".to_owned(),
        (all, 0) => format!("{all} incidents"),
        (all, open) => format!("{all} incidents, {open} open,"),
    };
    out += &summary(found, &count);
    if found.left_out > 0 {
        out += &format!(
            "{} of them are not shown; raise -n or narrow the time range\n",
            found.left_out
        );
    }
    style.for_locale(&out)
}

/// Returns the last line, which claims nothing about a time that the history does not cover.
fn summary(found: &Incidents, count: &str) -> String {
    let until = minute(found.until);
    let Some(begin) = found.records_since else {
        return format!("{count} from {} to {until}\n", minute(found.since));
    };

    // The histories of several daemons begin at different times.
    let first = found.incidents.iter().map(|incident| incident.began.max(found.since)).min();
    match first {
        Some(first) if first < begin => {
            format!(
                "{count} from {} to {until}; a history begins only at {}\n",
                minute(first),
                minute(begin)
            )
        }
        _ if begin > found.until => {
            format!("the history begins at {}, after this time range\n", minute(begin))
        }
        _ => format!("{count} from {} to {until}\n", minute(begin)),
    }
}

fn minute(at: u64) -> String {
    let zone = clock::zone(at);
    format!("{} {}", format::day(at, zone), &format::clock(at, zone)[..5])
}

fn write_incident(out: &mut String, incident: &Incident, style: Style) {
    let time = |at| format::clock(at, clock::zone(at));
    let mut row = |label: &str, text: &str, colour: Option<Colour>| {
        for (n, line) in wrap(&printable(text), WIDTH - MARGIN).iter().enumerate() {
            let line = colour.map_or_else(|| line.clone(), |colour| style.paint(colour, line));
            *out += &format!("{:MARGIN$}{line}\n", if n == 0 { label } else { "" });
        }
    };
    let of = |path: &str, text: &str| {
        if path.is_empty() { text.to_owned() } else { format!("{path}: {text}") }
    };

    let colour = match (incident.kind, incident.ended) {
        (Kind::Operator, _) => Colour::Cyan,
        (_, None) => Colour::BoldRed,
        (_, Some(_)) => Colour::Yellow,
    };
    row(&time(incident.began), &of(&incident.path, &incident.cause), Some(colour));
    if let Some(outcome) = describe_outcome(incident) {
        row("", &outcome, None);
    }
    if incident.affected_count > 0 && incident.affected != incident.down {
        row(
            "",
            &format!("also affected: {}", names(&incident.affected, incident.affected_count)),
            None,
        );
    }

    let escalations = incident.escalations.iter().map(|step| {
        if step.path == incident.path {
            (step.at, step.text.clone())
        } else {
            (step.at, of(&step.path, &step.text))
        }
    });
    // The first command of an operator's incident is its cause.
    let actions = incident.actions.iter().skip(usize::from(incident.kind == Kind::Operator));
    let actions = actions.map(|action| {
        let comment = action.text.as_ref().map(|text| format!(": \"{text}\"")).unwrap_or_default();
        let limit = action.limit.as_ref().map(|limit| format!(" {limit}")).unwrap_or_default();
        (action.at, format!("{} {}{limit} by {}{comment}", action.action, action.path, action.by))
    });

    let mut steps: Vec<(u64, String)> = escalations.chain(actions).collect();
    steps.stable_sort_by_key(|(at, _)| *at);
    for (at, text) in steps {
        row("", &format!("{}  {text}", time(at)), None);
    }

    for line in &incident.lines {
        row("", &format!("{} {}", style.vertical_line(), line.text), Some(Colour::Dim));
    }
    out.push('\n');
}

/// Returns how an incident ended, such as `3 failures; recovered after 4.1s`. A single event has no
/// such line.
fn describe_outcome(incident: &Incident) -> Option<String> {
    let time = match incident.duration_ms {
        short @ 0..1000 => format!("{short}ms"),
        long => tenths(long),
    };
    let outcome = match incident.outcome {
        Outcome::Open if incident.down.is_empty() => format!("open for {time}"),
        Outcome::Open => format!("open for {time}; still down: {}", names(&incident.down, 0)),
        Outcome::Recovered => format!("recovered after {time}"),
        Outcome::Stopped => format!("down for {time}, then stopped on request"),
        Outcome::NotRestarted => format!("over after {time}; not everything was restarted"),
        Outcome::Done if incident.duration_ms == 0 => return None,
        Outcome::Done => format!("over after {time}"),
        Outcome::Unknown => format!("its end was not observed; a new daemon started after {time}"),
    };
    Some(if incident.failures > 1 {
        format!("{} failures; {outcome}", incident.failures)
    } else {
        outcome
    })
}

/// Joins the first paths of a list of `count` paths. A count of 0 means that the full number is not
/// known.
fn names(paths: &[String], count: usize) -> String {
    let named = paths[..paths.len().min(MAX_NAMED)].join(", ");
    match count.saturating_sub(MAX_NAMED) {
        0 if paths.len() > MAX_NAMED => format!("{named} and more"),
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
