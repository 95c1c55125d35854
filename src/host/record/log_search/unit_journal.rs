//! Reads the output of native systemd units from the journal, through `journalctl`.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader};
use std::process::Stdio;

use serde::Deserialize;

use super::filter::Filter;
use super::journal::Message;
use super::program::Program;
use super::search::{Cursor, FoundLine};
use super::warnings::Warnings;
use crate::record::Line;

#[derive(Deserialize)]
struct Record {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    microseconds: String,
    #[serde(rename = "MESSAGE")]
    message: Message,
    #[serde(rename = "_SYSTEMD_UNIT")]
    unit: Option<String>,
    #[serde(rename = "_SYSTEMD_USER_UNIT")]
    user_unit: Option<String>,
    #[serde(rename = "SYSLOG_IDENTIFIER")]
    identifier: Option<Message>,
}

/// Some units of one service manager.
#[derive(Clone)]
pub struct UnitJournal {
    /// The path of each unit's service.
    pub paths: HashMap<String, String>,
    /// The user whose manager runs the units, or `None` for the system's.
    pub user: Option<u32>,
}

impl UnitJournal {
    /// Returns a cursor over the lines before the millisecond `end`.
    pub fn before(&self, end: u64) -> Box<dyn Cursor> {
        Box::new(UnitCursor { journal: self.clone(), end, last: None, lines: None })
    }

    /// Returns the lines from the millisecond `begin` on, and waits for new ones.
    pub fn follow(&self, begin: u64) -> io::Result<impl Iterator<Item = io::Result<Line>> + use<>> {
        let options = vec![
            "--follow".to_owned(),
            "--no-tail".to_owned(),
            format!("--since=@{}", begin / 1000),
        ];
        Ok(self.read(options)?.filter(move |line| !line.as_ref().is_ok_and(|line| line.at < begin)))
    }

    fn read(&self, mut args: Vec<String>) -> io::Result<Lines> {
        let fields = "--output-fields=MESSAGE,_SYSTEMD_UNIT,_SYSTEMD_USER_UNIT,SYSLOG_IDENTIFIER";
        args.extend(["--no-pager", "--quiet", "--all", "--output=json", fields].map(str::to_owned));

        if let Some(uid) = self.user {
            args.extend(self.paths.keys().map(|unit| format!("_SYSTEMD_USER_UNIT={unit}")));
            // journald cannot find the user unit of a process that has exited before its line is
            // read.
            args.extend([format!("_UID={uid}"), "+".to_owned(), format!("_UID={uid}")]);
            args.extend(self.paths.values().map(|path| format!("SYSLOG_IDENTIFIER={path}")));
            args.push("_TRANSPORT=stdout".to_owned());
        } else {
            args.extend(self.paths.keys().map(|unit| format!("_SYSTEMD_UNIT={unit}")));
        }

        let output = BufReader::new(Program::start("journalctl", &args, Stdio::null())?);
        let journal = self.clone();
        let parse =
            move |json: io::Result<Vec<u8>>| json.map(|json| journal.parse(&json)).transpose();
        Ok(Box::new(output.split(b'\n').filter_map(parse)))
    }

    pub(super) fn parse(&self, json: &[u8]) -> Option<Line> {
        let record: Record = serde_json::from_slice(json).ok()?;
        let unit = record.user_unit.or(record.unit);
        let identifier = record.identifier.map(Message::into_text);
        let path = unit.and_then(|unit| self.paths.get(&unit).cloned()).or(identifier)?;
        let at = record.microseconds.parse::<u64>().ok()? / 1000;

        Some(Line {
            seq: 0,
            at,
            path,
            generation: 0,
            text: record.message.into_text(),
            stream: None,
        })
    }
}

type Lines = Box<dyn Iterator<Item = io::Result<Line>> + Send>;

struct UnitCursor {
    journal: UnitJournal,
    end: u64,
    /// How many lines from the end are needed, if not all.
    last: Option<usize>,
    lines: Option<Lines>,
}

impl UnitCursor {
    fn next_line(&mut self, filter: &Filter) -> io::Result<Option<Line>> {
        if self.lines.is_none() {
            // journalctl refuses a count that does not fit into an int.
            let last = self.last.and_then(|count| i32::try_from(count).ok());
            let mut options = Vec::from_iter(last.map(|count| format!("--lines={count}")));
            if filter.since >= 1000 {
                options.push(format!("--since=@{}", filter.since / 1000));
            }
            if filter.until < u64::MAX {
                options.push(format!("--until=@{}", filter.until / 1000 + 1));
            }
            self.lines = Some(self.journal.read(options)?);
        }

        for line in self.lines.iter_mut().flatten() {
            let line = line?;
            if line.at < self.end && filter.accepts(line.at, &line.text) {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }
}

impl Cursor for UnitCursor {
    fn next(&mut self, filter: &Filter, entry: &mut FoundLine, warnings: &mut Warnings) -> bool {
        match self.next_line(filter) {
            Ok(Some(line)) => {
                *entry = FoundLine { sort_time: line.at, line };
                true
            }
            Ok(None) => false,
            Err(error) => {
                warnings.unreadable("the journal", &error);
                false
            }
        }
    }

    fn skip_to_last(&mut self, count: usize) {
        self.last = Some(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_kept_if_its_identifier_is_repeated_or_not_text() {
        let journal =
            UnitJournal { paths: [("a.service".to_owned(), "t/a".to_owned())].into(), user: None };
        let fields = r#""__REALTIME_TIMESTAMP":"1","_SYSTEMD_UNIT":"a.service","MESSAGE":"up""#;

        for identifier in [r#"["a","b"]"#, "[97,255]"] {
            let json = format!(r#"{{{fields},"SYSLOG_IDENTIFIER":{identifier}}}"#);
            let line = journal.parse(json.as_bytes()).expect(identifier);
            assert_eq!((&*line.path, &*line.text), ("t/a", "up"));
        }
    }
}
