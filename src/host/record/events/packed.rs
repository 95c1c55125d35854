//! Stores the events of one child back to back in a single buffer. This saves memory, because there
//! may be thousands of children, and most have only three events.
//!
//! ```text
//! length  seq  incident  at  generation  kind  text  fields
//! ```
//!
//! * Numbers are LEB128 varints: seven bits per byte, lowest first, with the top bit clear in the
//!   last byte.
//! * `kind` is the index in [`KINDS`] plus one. A 0 is followed by the length and the name of an
//!   unknown kind.
//! * `text` is preceded by its length plus one. A 0 means that the text equals the kind.
//! * `fields` is JSON, or empty.

use super::fact::FactLine;
use super::kinds::{self, KINDS};

/// The encoded events of one child, oldest first.
#[derive(Debug, Default)]
pub(in crate::record) struct PackedEvents {
    bytes: Vec<u8>,
    /// The offset of the oldest event. The bytes before it belong to removed events.
    start: usize,
    count: u32,
    /// The highest sequence number that was ever added.
    max_seq: u64,
    /// Whether the store lists the child as one whose events can explain those of others.
    pub(super) is_notable: bool,
}

/// An encoded event of which only the header has been decoded.
#[derive(Clone, Copy, Debug)]
pub(in crate::record) struct PackedEvent<'p> {
    pub(in crate::record) path: &'p str,
    pub(in crate::record) seq: u64,
    pub(in crate::record) incident: u64,
    rest: &'p [u8],
}

impl PackedEvents {
    /// Appends an event. `fields` must equal [`FactLine::fields_as_json`].
    pub(in crate::record) fn push(&mut self, fact: &FactLine, fields: &[u8]) {
        let mut entry = Vec::with_capacity(64 + fact.text.len() + fields.len());
        let kind = kinds::position(&fact.kind).map_or(0, |at| at as u64 + 1);
        for number in [fact.seq, fact.incident, fact.at, fact.generation, kind] {
            write_varint(&mut entry, number);
        }
        if kind == 0 {
            write_varint(&mut entry, fact.kind.len() as u64);
            entry.extend_from_slice(fact.kind.as_bytes());
        }
        if fact.text == fact.kind {
            write_varint(&mut entry, 0);
        } else {
            write_varint(&mut entry, fact.text.len() as u64 + 1);
            entry.extend_from_slice(fact.text.as_bytes());
        }
        entry.extend_from_slice(fields);
        if self.count < EXACT_FIT_COUNT {
            self.bytes.reserve_exact(varint_len(entry.len()) + entry.len());
        }
        write_varint(&mut self.bytes, entry.len() as u64);
        self.bytes.extend_from_slice(&entry);
        self.count += 1;
        self.max_seq = self.max_seq.max(fact.seq);
    }

    /// Removes the oldest event.
    pub(in crate::record) fn pop_front(&mut self) {
        let mut rest = &self.bytes[self.start..];
        if read_bytes(&mut rest).is_none() {
            return;
        }
        self.start = self.bytes.len() - rest.len();
        self.count -= 1;
        // Compact only when half of the buffer is unused, so that the copying is amortized.
        if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
        }
    }

    /// Returns the number of events.
    pub(in crate::record) fn len(&self) -> usize {
        self.count as usize
    }

    /// Returns the size of the events in bytes.
    pub(in crate::record) fn size(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Returns whether an event with this sequence number is stored.
    pub(in crate::record) fn contains(&self, seq: u64) -> bool {
        // Most lookups come in ascending order, so the comparison usually avoids the scan.
        seq <= self.max_seq && self.iter("").any(|entry| entry.seq == seq)
    }

    /// Iterates over the events. `path` is the child that they belong to.
    pub(in crate::record) fn iter<'p>(
        &'p self,
        path: &'p str,
    ) -> impl Iterator<Item = PackedEvent<'p>> {
        let mut rest = &self.bytes[self.start..];
        std::iter::from_fn(move || {
            let mut rest = read_bytes(&mut rest)?;
            Some(PackedEvent {
                path,
                seq: read_varint(&mut rest)?,
                incident: read_varint(&mut rest)?,
                rest,
            })
        })
    }
}

impl PackedEvent<'_> {
    /// Decodes the whole event.
    pub(in crate::record) fn decode(self) -> Option<FactLine> {
        let mut rest = self.rest;
        let at = read_varint(&mut rest)?;
        let generation = read_varint(&mut rest)?;
        let kind = match read_varint(&mut rest)?.checked_sub(1) {
            None => utf8_string(read_bytes(&mut rest)?)?,
            Some(at) => KINDS.get(usize::try_from(at).ok()?)?.name.to_owned(),
        };
        let text = match read_varint(&mut rest)?.checked_sub(1) {
            None => kind.clone(),
            Some(length) => {
                let (found, fields) = rest.split_at_checked(usize::try_from(length).ok()?)?;
                rest = fields;
                utf8_string(found)?
            }
        };
        let fields =
            if rest.is_empty() { Default::default() } else { serde_json::from_slice(rest).ok()? };
        let seq = self.seq;
        let incident = self.incident;
        let path = self.path.to_owned();
        Some(FactLine { seq, at, incident, path, generation, kind, text, fields })
    }
}

/// Up to this many events, the buffer has no spare capacity, because most children start once and
/// then keep running.
const EXACT_FIT_COUNT: u32 = 4;

/// Returns the number of bytes in the varint encoding of `number`.
fn varint_len(number: usize) -> usize {
    number.checked_ilog2().unwrap_or(0) as usize / 7 + 1
}

fn write_varint(bytes: &mut Vec<u8>, mut number: u64) {
    while number > 0x7f {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut found = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        found |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(found);
        }
    }
    None
}

/// Reads a byte string that is preceded by its length.
fn read_bytes<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(read_varint(bytes)?).ok()?;
    let (found, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(found)
}

fn utf8_string(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> Vec<FactLine> {
        let numbers = [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX];
        let texts = ["ready", "", "started, pid 7", "Grüße ☎", &"long ".repeat(100)];
        let all = numbers.iter().flat_map(|&number| texts.iter().map(move |text| (number, text)));
        all.enumerate()
            .map(|(at, (number, text))| {
                let kind = if at % 3 == 0 { "of_another_release" } else { "ready" };
                let line =
                    FactLine::note(number, number / 2, "a/b", number, kind, (*text).to_owned());
                let line =
                    if at % 2 == 0 { line.with("pid", number).with("error", *text) } else { line };
                FactLine { seq: at as u64, ..line }
            })
            .collect()
    }

    fn read(packed: &PackedEvents) -> Vec<FactLine> {
        packed.iter("a/b").map(|entry| entry.decode().expect("as it was written")).collect()
    }

    #[test]
    fn a_buffer_with_few_events_has_no_spare_capacity() {
        let mut packed = PackedEvents::default();
        for fact in facts().iter().take(EXACT_FIT_COUNT as usize) {
            packed.push(fact, &fact.fields_as_json());
            assert_eq!(packed.bytes.capacity(), packed.size());
        }
    }

    #[test]
    fn events_survive_a_round_trip() {
        let mut packed = PackedEvents::default();
        for fact in facts().iter() {
            packed.push(fact, &fact.fields_as_json());
        }
        assert_eq!(read(&packed), facts());
        assert!(packed.contains(3) && !packed.contains(1000));
    }

    #[test]
    fn the_oldest_events_are_removed_first_and_their_space_reclaimed() {
        let mut packed = PackedEvents::default();
        for round in 0..100 {
            for fact in facts().iter() {
                packed.push(fact, &fact.fields_as_json());
            }
            (0..facts().len()).filter(|_| round > 0).for_each(|_| packed.pop_front());
        }
        assert_eq!((packed.len(), read(&packed)), (facts().len(), facts()));
        assert!(packed.bytes.len() <= 2 * packed.size() + 1);
        (0..=facts().len()).for_each(|_| packed.pop_front());
        assert_eq!((packed.len(), packed.size()), (0, 0));
    }
}
