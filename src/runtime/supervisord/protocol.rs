//! Parses what an event listener writes to its standard output, and tracks whether it may be sent
//! an event.

const READY: &[u8] = b"READY\n";
const RESULT: &[u8] = b"RESULT ";
/// The longest line that can announce a result.
const MAX_LINE: usize = 32;
/// The size of the largest result. A listener may return the whole payload of a log event.
const MAX_RESULT: usize = 4 << 20;

/// The state of a listener, as supervisord's documentation names it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ListenerState {
    Acknowledged,
    Ready,
    Busy,
    /// The listener has violated the protocol, and gets no more events.
    Unknown,
}

pub(super) struct Protocol {
    pub state: ListenerState,
    /// Whether an earlier daemon has talked to the listener. Its real state is then not known, so
    /// it is assumed to be ready, and messages that are out of turn are skipped.
    is_adopted: bool,
    unparsed: Vec<u8>,
}

enum Message {
    Ready,
    Result(Vec<u8>),
    Invalid,
}

impl Protocol {
    pub fn new(is_adopted: bool) -> Protocol {
        let state = if is_adopted { ListenerState::Ready } else { ListenerState::Acknowledged };
        Protocol { state, is_adopted, unparsed: Vec::new() }
    }

    /// Handles output of the listener, and returns the results that it completes.
    pub fn receive(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        let mut results = Vec::new();
        if self.state != ListenerState::Unknown {
            self.unparsed.extend_from_slice(bytes);
        }

        while self.state != ListenerState::Unknown
            && let Some(message) = self.next_message()
        {
            self.state = match (message, self.state) {
                (Message::Ready, ListenerState::Acknowledged) => ListenerState::Ready,
                (Message::Ready, state) if self.is_adopted => state,
                (Message::Result(result), state)
                    if state == ListenerState::Busy || self.is_adopted =>
                {
                    results.push(result);
                    ListenerState::Acknowledged
                }
                _ => ListenerState::Unknown,
            };
        }
        results
    }

    /// Removes the first message from the input, unless it is incomplete.
    fn next_message(&mut self) -> Option<Message> {
        let Some(newline) = self.unparsed.iter().take(MAX_LINE).position(|byte| *byte == b'\n')
        else {
            let may_become =
                |word: &[u8]| word.iter().zip(&self.unparsed).all(|(wanted, byte)| wanted == byte);
            let is_incomplete =
                self.unparsed.len() < MAX_LINE && (may_become(READY) || may_become(RESULT));
            return (!is_incomplete).then_some(Message::Invalid);
        };

        let (line, rest) = self.unparsed.split_at(newline + 1);
        if line == READY {
            self.unparsed.drain(..READY.len());
            return Some(Message::Ready);
        }

        let digits = line.strip_prefix(RESULT).and_then(|digits| std::str::from_utf8(digits).ok());
        let length = digits.and_then(|digits| digits.trim().parse::<usize>().ok());
        let Some(length) = length.filter(|length| *length <= MAX_RESULT) else {
            return Some(Message::Invalid);
        };

        let result = rest.get(..length)?.to_vec();
        self.unparsed.drain(..newline + 1 + length);
        Some(Message::Result(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_does_not_depend_on_how_the_output_is_split() {
        use ListenerState::*;

        for (from, output, result, to) in [
            (Acknowledged, "READY\n", "", Ready),
            (Acknowledged, "READ", "", Acknowledged),
            (Acknowledged, "hello\nREADY\n", "", Unknown),
            (Ready, "READY\n", "", Unknown),
            (Ready, "RESULT 2\nOK", "", Unknown),
            (Busy, "RESULT 2\nOKREADY\n", "OK", Ready),
            (Busy, "RESULT 3\na\nb", "a\nb", Acknowledged),
            (Busy, "RESULT 2\nOK\n", "OK", Unknown),
            (Busy, "RESULT 4\nFA", "", Busy),
            (Busy, "RESULT -1\n", "", Unknown),
            (Busy, "RESULT 99999999999\n", "", Unknown),
            (Busy, "RESULT 000000000000000000000000000000", "", Unknown),
        ] {
            for size in 1..=output.len() {
                let mut protocol = Protocol { state: from, ..Protocol::new(false) };
                let results: Vec<_> =
                    output.as_bytes().chunks(size).flat_map(|it| protocol.receive(it)).collect();
                assert_eq!(
                    (&*results.concat(), protocol.state),
                    (result.as_bytes(), to),
                    "{output:?} by {size}"
                );
            }
        }
    }
}
