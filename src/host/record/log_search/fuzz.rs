//! The properties that the fuzz target checks for the readers of stored output.

use serde_json::json;

use super::unit_journal::UnitJournal;
use super::{detached, journal};
use crate::record::Line;
use crate::record::destinations::supervisord::strip_ansi;

/// Reads the input as a record of the journal. Then checks that it is preserved as the message of a
/// record, whichever identifier the service has chosen.
pub fn journal_record(data: &[u8]) {
    for line in read_with_both(data).into_iter().flatten() {
        assert_survives_as_json(line);
    }

    let text = String::from_utf8_lossy(data);
    for field in [json!(text), json!(data), json!([data, "repeated"])] {
        let record = json!({
            "__REALTIME_TIMESTAMP": "7000",
            "_SYSTEMD_UNIT": "t-a.service",
            "MESSAGE": field,
            "SYSLOG_IDENTIFIER": field,
            "WOODWARD_GENERATION": "1",
            "WOODWARD_PATH": "t/a",
            "WOODWARD_SEQ": "1"
        });

        for line in read_with_both(record.to_string().as_bytes()) {
            let line = line.expect("the record is a line of output");
            assert_eq!((line.at, &*line.path, &*line.text), (7, "t/a", &*text));
        }
    }
}

/// Reads a record as the output of a daemon's service, and as that of a native unit.
fn read_with_both(json: &[u8]) -> [Option<Line>; 2] {
    let units =
        UnitJournal { paths: [("t-a.service".to_owned(), "t/a".to_owned())].into(), user: None };

    [serde_json::from_slice(json).ok().and_then(journal::Record::into_line), units.parse(json)]
}

/// Reads the input as a line in the log of a detached daemon, and as the text of such a line.
pub fn detached_line(text: &str) {
    if let Some(line) = detached::parse(text) {
        assert_survives_as_json(line);
    }

    let line = detached::parse(&format!("1970-01-01T00:00:00.007Z t/a: {text}"))
        .expect("a line of output");
    assert_eq!((line.at, &*line.path, &*line.text), (7, "t/a", text));
}

fn assert_survives_as_json(line: Line) {
    assert_eq!(detached::parse(&json!(line).to_string()), Some(line));
}

/// Checks that a control sequence never extends into the next line, or into a character of several
/// bytes.
pub fn control_sequences(text: &str) {
    let plain = strip_ansi(text.as_bytes());
    let lines: Vec<Vec<u8>> = text.split('\n').map(|line| strip_ansi(line.as_bytes())).collect();

    assert_eq!(plain, lines.join(&b'\n'));
    assert!(std::str::from_utf8(&plain).is_ok());
}
