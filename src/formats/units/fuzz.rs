//! The properties that the fuzz targets check for the text that generated units contain and store.

use woodward_engine::account::Account;

use super::native::gate::Admission;
use super::native::restart_options;
use super::read::{quoting, text};
use super::{escape, wrapping};

/// Checks that the arguments of a command survive escaping, wrapping and parsing.
pub fn command_line(arguments: &[&str]) {
    let command = [&["/bin/true"], arguments].concat();
    let value = escape::command("", &command);
    let wrapped = wrapping::wrap("ExecStart", &value);
    assert_eq!(wrapping::join(&wrapped), format!("ExecStart={value}"));

    // Without the marker, the lines are joined exactly as systemd joins them.
    for marker in ["", "[X-Woodward]\n"] {
        let parsed = text::parse("a.service", format!("[Service]\n{wrapped}\n{marker}").as_bytes());
        assert!(parsed.diagnostics.is_empty() && parsed.assignments.len() == 1, "{wrapped}");
        assert!(marker.is_empty() || parsed.assignments[0].value == value, "{wrapped}");

        let (commands, problems) = quoting::commands(&parsed.assignments[0].value);
        assert!(problems.is_empty() && commands.len() == 1, "{wrapped}");

        let words: Vec<String> =
            commands[0].argv.iter().map(|word| word.text.replace("%%", "%")).collect();
        assert_eq!(words, command);
    }
}

/// Checks that the options of `units admit` survive a round trip.
pub fn admission_options(line: &str) {
    let format = |admission: &Admission| {
        let mut words = restart_options::format(&admission.terms);
        words.extend(admission.waits.iter().map(ToString::to_string));
        words
    };

    let Ok(admission) = Admission::parse(line.split_whitespace()) else { return };
    let words = format(&admission);

    match Admission::parse(words.iter().map(String::as_str)) {
        Ok(again) => assert_eq!(format(&again), words),
        // The words of earlier releases have no dashes, and no upper limit for a duration.
        Err(why) => assert!(line.split_whitespace().any(|word| !word.starts_with("--")), "{why}"),
    }
}

/// Checks that a stored restart budget survives a round trip.
pub fn restart_budget(stored: &str) {
    let Ok(budget) = stored.parse::<Account>() else { return };
    let written = budget.to_string();

    assert_eq!(written.parse::<Account>().map(|again| again.to_string()), Ok(written));
}
