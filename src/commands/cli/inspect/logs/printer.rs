//! Formats lines of output as text or JSON.

use woodward_host::os::clock;
use woodward_host::record::log_search::filter::displayed;
use woodward_host::record::{Line, format};
use woodward_model::util::report;

/// The buffer is written when it has this many bytes.
const FLUSH_THRESHOLD: usize = 64 << 10;

/// Writes lines to standard output through a buffer.
pub(crate) struct Printer {
    json: bool,
    /// The only selected path, whose lines need no prefix.
    single: Option<String>,
    /// Returns the current time. The date can change while `--follow` runs.
    now: fn() -> u64,
    /// Returns the offset from UTC at a given time, in seconds.
    zone: fn(u64) -> i32,
    /// The second of the last line and its formatted time.
    time: Option<(u64, String)>,
    buffer: String,
}

impl Printer {
    /// Creates a printer for the selected paths.
    pub fn new(json: bool, paths: &[String]) -> Printer {
        let single = if let [path] = paths { Some(path.clone()) } else { None };
        Printer {
            json,
            single,
            now: clock::wall,
            zone: clock::zone,
            time: None,
            buffer: String::new(),
        }
    }

    /// Prints a line.
    pub fn line(&mut self, line: &Line) {
        if self.json {
            // A line consists of text and numbers, which always serialize.
            self.buffer.push_str(&serde_json::to_string(line).unwrap_or_default());
        } else {
            self.append_text(line);
        }
        self.buffer.push('\n');
        if self.buffer.len() >= FLUSH_THRESHOLD {
            self.flush();
        }
    }

    /// Writes the buffer.
    pub fn flush(&mut self) {
        report::print(&self.buffer);
        self.buffer.clear();
    }

    fn append_text(&mut self, line: &Line) {
        let second = line.at / 1000;
        if self.time.as_ref().is_none_or(|(known, _)| *known != second) {
            self.time = Some((second, self.format_time(line.at)));
        }
        let out = &mut self.buffer;
        out.push_str(self.time.as_ref().map_or("", |(_, time)| time));
        let has_path = self.single.as_ref() != Some(&line.path);
        let is_error = line.stream.as_deref() == Some("stderr");
        if has_path {
            out.push(' ');
            out.push_str(&line.path);
        }
        if is_error {
            out.push_str(" stderr");
        }
        out.push_str(if has_path || is_error { ": " } else { " " });
        out.push_str(&displayed(&line.text));
    }

    fn format_time(&self, at: u64) -> String {
        let now = (self.now)();
        let zone = (self.zone)(at);
        let clock = format::line_clock(at, zone);
        let day = format::day(at, zone);
        if at == 0 || day == format::day(now, (self.zone)(now)) {
            clock
        } else {
            format!("{day} {clock}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_shown_for_several_services_and_the_date_for_other_days() {
        let line = Line {
            seq: 1,
            at: 11_560_118,
            path: "t/a".into(),
            generation: 1,
            text: "hello\x07".into(),
            stream: None,
        };
        let printer = |path: &str| Printer {
            zone: |_| 0,
            now: || 11_560_200,
            ..Printer::new(false, &[path.to_owned()])
        };
        let shown = |mut printer: Printer, line: &Line| {
            printer.line(line);
            printer.buffer
        };

        assert_eq!(shown(printer("t/a"), &line), "03:12:40 hello?\n");
        assert_eq!(shown(printer("t"), &line), "03:12:40 t/a: hello?\n");
        assert_eq!(
            shown(Printer { now: || 90_000_000, ..printer("t/a") }, &line),
            "1970-01-01 03:12:40 hello?\n"
        );

        let summer =
            Printer { zone: |at| if at < 11_560_200 { 3600 } else { 0 }, ..printer("t/a") };
        assert_eq!(shown(summer, &line), "04:12:40 hello?\n");

        let errors = Line { stream: Some("stderr".to_owned()), ..line.clone() };
        assert_eq!(shown(printer("t/a"), &errors), "03:12:40 stderr: hello?\n");
        assert_eq!(shown(printer("t"), &errors), "03:12:40 t/a stderr: hello?\n");
        assert_eq!(shown(printer("t/a"), &Line { at: 0, ..line }), "--:--:-- hello?\n");
    }
}
