//! Finds where `logs -f` has to continue when a new daemon has taken over.

use std::collections::HashMap;

use woodward_host::record::Line;
use woodward_host::record::log_search::search::StreamKey;

pub(super) fn key(line: &Line) -> StreamKey {
    (line.path.clone(), line.stream.clone())
}

/// Returns the `lines` of a new daemon that follow the `latest` ones of its predecessor.
pub(super) fn missed_lines<'l>(
    lines: &'l [Line],
    latest: &HashMap<StreamKey, Line>,
) -> impl Iterator<Item = &'l Line> {
    let mut first_by_number = HashMap::new();
    let mut first_by_time = HashMap::new();
    for (at, line) in lines.iter().enumerate() {
        let Some(last) = latest.get(&key(line)) else { continue };
        if is_same_line(line, last) {
            // A line that was incomplete when it was shown is shown again.
            let first = if line.text == last.text { at + 1 } else { at };
            first_by_number.insert(key(line), first);
        }
        if seems_shown(line, last) {
            first_by_time.insert(key(line), at + 1);
        }
    }

    let is_missed = move |(at, line): &(usize, &Line)| {
        let key = key(line);
        first_by_number
            .get(&key)
            .or_else(|| first_by_time.get(&key))
            .is_none_or(|first| at >= first)
    };
    lines.iter().enumerate().filter(is_missed).map(|(_, line)| line)
}

/// Recognizes a line by its number. Its time says nothing after a crash, because the new daemon
/// reads the lines again that had not reached their destination, and gives them the current time.
fn is_same_line(line: &Line, last: &Line) -> bool {
    line.seq == last.seq && line.generation <= last.generation && line.text.starts_with(&last.text)
}

/// Decides by time and text, in case the new daemon has numbered the lines differently.
fn seems_shown(line: &Line, last: &Line) -> bool {
    match line.at {
        0 => line.text == last.text,
        time => time < last.at || time == last.at && line.text == last.text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(seq: u64, at: u64, text: &str) -> Line {
        Line { seq, at, path: "t/a".to_owned(), generation: 1, text: text.to_owned(), stream: None }
    }

    fn missed(last: Line, lines: &[Line]) -> Vec<u64> {
        missed_lines(lines, &HashMap::from([(key(&last), last)])).map(|line| line.seq).collect()
    }

    #[test]
    fn a_line_that_is_read_again_after_a_crash_is_not_repeated() {
        let lines = [line(1, 0, "one"), line(2, 60, "two"), line(3, 60, "three")];
        assert_eq!(missed(line(2, 50, "two"), &lines), [3]);
        assert_eq!(missed(line(2, 50, "tw"), &lines), [2, 3]);
    }

    #[test]
    fn a_missed_line_is_shown_even_if_it_has_the_text_of_the_last_one() {
        let lines = [line(1, 0, "tick"), line(2, 0, "tick"), line(3, 60, "tick")];
        assert_eq!(missed(line(1, 50, "tick"), &lines), [2, 3]);
    }

    #[test]
    fn lines_with_new_numbers_are_recognized_by_time_and_text() {
        assert_eq!(missed(line(7, 50, "two"), &[line(1, 0, "two"), line(2, 60, "three")]), [2]);
        assert_eq!(missed(line(7, 50, "two"), &[line(1, 40, "one"), line(2, 60, "two")]), [2]);
        assert_eq!(
            missed(line(1, 50, "one"), &[Line { generation: 2, ..line(1, 60, "one") }]),
            [1]
        );
    }
}
