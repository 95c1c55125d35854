//! Converts the output of `systemd-analyze verify` to findings.

use std::collections::HashSet;

use woodward_model::util::diagnostic::{Diagnostic, Place, Severity};

use super::super::UnitGraph;
use super::{Finding, Level, Pitfall};

const REFUSES: Pitfall = Pitfall {
    name: "verifier",
    level: Level::Error,
    means: "systemd-analyze verify, if it is installed, reports that systemd rejects the unit or ignores a \
            line.",
    remedy: "",
};
const WARNS: Pitfall = Pitfall {
    name: "verifier-warns",
    level: Level::Note,
    means: "systemd-analyze verify prints a warning about the unit.",
    remedy: "",
};
const NO_PROGRAM: Pitfall = Pitfall {
    name: "program-missing",
    level: Level::Warning,
    means: "An installed unit runs a program that is missing on this host. Every start fails with \
            203/EXEC.",
    remedy: "",
};
const NO_PROGRAM_HERE: Pitfall = Pitfall {
    name: "program-elsewhere",
    level: Level::Note,
    means: "A unit file outside systemd's directories runs a program that is missing on this host.",
    remedy: "install the program before the unit",
};

/// The pitfalls that come from `systemd-analyze verify`.
pub(crate) const ALL: &[&Pitfall] = &[&REFUSES, &WARNS, &NO_PROGRAM, &NO_PROGRAM_HERE];

/// A line of the verifier's output, in the format of `SYSTEMD_LOG_TARGET=console-prefixed`.
struct Line<'t> {
    /// The syslog priority: 3 is an error, 4 a warning and 5 a notice.
    priority: u8,
    /// The file or unit name that the line is about.
    subject: &'t str,
    line: Option<u32>,
    message: &'t str,
}

/// Returns the findings in the verifier's output that concern requested units and are not already
/// in `found`.
///
/// `place` maps a file's path to its name in the graph, and to whether it is installed in one of
/// systemd's directories.
pub fn heard(
    graph: &UnitGraph,
    found: &[Finding],
    diagnostic: &str,
    place: impl Fn(&str) -> Option<(String, bool)>,
) -> Vec<Finding> {
    let mut known: HashSet<Subject> = found.iter().flat_map(subjects).collect();
    let mut added: Vec<Finding> = Vec::new();
    for line in diagnostic.lines().filter_map(parse) {
        let of_file =
            line.line.and_then(|number| place(line.subject).map(|(file, _)| (file, number)));
        let unit = graph.units.iter().find(|unit| {
            let file = of_file.as_ref().is_some_and(|(file, _)| unit.loaded.files.contains(file));
            unit.asked && (file || refers_to_unit(&unit.loaded.name.full, line.subject))
        });
        let Some(unit) = unit else { continue };

        let name = &unit.loaded.name.full;
        let installed =
            unit.loaded.files.first().and_then(|file| place(file)).is_some_and(|(_, read)| read);
        let missing =
            line.message.starts_with("Command ") && line.message.contains("is not executable");
        let pitfall = match line.priority {
            _ if missing && installed => &NO_PROGRAM,
            _ if missing => &NO_PROGRAM_HERE,
            0..=3 => &REFUSES,
            4 if line.message.contains("gnoring") => &REFUSES,
            _ => &WARNS,
        };

        // An existing error already explains why the whole unit is rejected.
        if (of_file.is_some() || !missing) && known.contains(&(name.clone(), of_file.clone())) {
            continue;
        }

        let of_unit = unit.loaded.files.first().map(|file| (file.clone(), 1));
        let place = of_file.or(of_unit).map(|(file, line)| Place::new(file, line, 1));
        let text = place.as_ref().and_then(|place| {
            let lines = unit.loaded.assignments.iter().filter(|a| a.file.name == place.file);
            lines
                .into_iter()
                .find(|a| a.key_at.0 == place.line)
                .map(|a| format!("{}={}", a.key, a.value))
        });
        let excerpt = text.filter(|_| line.line.is_some()).map(|text| {
            let width = u32::try_from(text.chars().count()).unwrap_or(u32::MAX);
            (text, width)
        });

        let message = line.message.trim_end_matches('.').to_owned();
        let mut diagnostic = Diagnostic::new(Severity::Warning, message).with_place(place, excerpt);
        if !pitfall.remedy.is_empty() {
            diagnostic.hint(pitfall.remedy);
        }
        let finding = Finding { pitfall, unit: name.clone(), said: diagnostic };
        known.extend(subjects(&finding));
        added.push(finding);
    }
    added
}

/// The name of a unit with a file and a line, or with `None` for the whole unit.
type Subject = (String, Option<(String, u32)>);

/// Returns the line that a finding is about, and the whole unit if the finding is an error.
fn subjects(finding: &Finding) -> Vec<Subject> {
    let mut subjects = Vec::new();
    if let Some(place) = &finding.said.place {
        subjects.push((finding.unit.clone(), Some((place.file.clone(), place.line))));
    }
    if finding.pitfall.level == Level::Error {
        subjects.push((finding.unit.clone(), None));
    }
    subjects
}

/// Parses a line such as `<28>/etc/systemd/system/a.service:3: Unknown key ...` or
/// `<27>a.service: Command ...`.
fn parse(line: &str) -> Option<Line<'_>> {
    let (priority, rest) = line.strip_prefix('<')?.split_once('>')?;
    let priority = priority.parse::<u8>().ok()? % 8;
    let (about, message) = rest.split_once(": ")?;
    let (file, number) = match about.rsplit_once(':') {
        Some((file, number)) => (file, number.parse().ok()),
        None => (about, None),
    };
    // The final "fatal error" line only repeats the earlier ones.
    let is_summary = message.contains("fatal error, unit will not be started");
    if priority > 5 || is_summary {
        return None;
    }
    Some(Line { priority, subject: file, line: number, message })
}

/// Returns whether `about` refers to the unit `name`. For a template, the verifier invents an
/// instance name.
fn refers_to_unit(name: &str, about: &str) -> bool {
    let template = name.split_once('@').filter(|(_, rest)| rest.starts_with('.'));
    name == about
        || template.is_some_and(|(prefix, ending)| {
            about
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.starts_with('@') && rest.ends_with(ending))
        })
}

#[cfg(test)]
mod tests {
    use super::super::super::{Entry, SearchPath};
    use super::super::lint;
    use super::*;
    use crate::units::Release;

    fn check(unit: &str, installed: bool, diagnostic: &str, expected: &[&str]) {
        let mut search_path = SearchPath::default();
        let directory = search_path.directory("units");
        search_path.put(directory, "a.service", Entry::Text(unit.as_bytes().into()));
        let graph = UnitGraph::new(&search_path, &["a.service".to_owned()], Release(252));
        let place = |file: &str| {
            let name = file.rsplit('/').next()?;
            (name == "a.service").then(|| (format!("units/{name}"), installed))
        };
        let heard = heard(&graph, &lint(&graph), diagnostic, place);
        let shown: Vec<String> = heard
            .iter()
            .map(|finding| {
                let line = finding.said.place.as_ref().map_or(0, |place| place.line);
                format!("{line} {} {}", finding.pitfall.name, finding.said.message)
            })
            .collect();
        assert_eq!(shown, expected, "{diagnostic}");
    }

    #[test]
    fn verifier_output_becomes_findings_without_duplicates() {
        let unit = "[Service]\nExecStart=/bin/a\nCPUWeight=x\nFoo=1\n";
        let diagnostic = "<28>/srv/units/a.service:3: Invalid CPU weight 'x', ignoring.\n\
                    <28>/srv/units/a.service:4: Unknown key 'Foo' in section [Service], ignoring.\n\
                    <29>a.service: Unit configuration has fatal error, unit will not be started.\n\
                    <28>/srv/units/other.service:4: Unknown key 'Foo' in section [Service], ignoring.\n\
                    <30>a.service: it is fine\n\
                    <27>a.service: Command /bin/a is not executable: No such file or directory";
        let ignored = "3 verifier Invalid CPU weight 'x', ignoring";
        let missing = "Command /bin/a is not executable: No such file or directory";
        check(unit, false, diagnostic, &[ignored, &format!("1 program-elsewhere {missing}")]);
        check(unit, true, diagnostic, &[ignored, &format!("1 program-missing {missing}")]);
        let diagnostic = "<29>/a.service:2: Special user nobody configured, this is not safe!";
        check(
            "[Service]\nUser=nobody\nExecStart=/bin/a",
            true,
            diagnostic,
            &["2 verifier-warns Special user nobody configured, this is not safe!"],
        );
    }

    #[test]
    fn an_invented_instance_refers_to_its_template() {
        assert!(
            refers_to_unit("a@.service", "a@i.service") && refers_to_unit("a.service", "a.service")
        );
        assert!(
            !refers_to_unit("a@.service", "b@i.service")
                && !refers_to_unit("a@x.service", "a@i.service")
        );
    }
}
