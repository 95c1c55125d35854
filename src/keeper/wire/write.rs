//! Encodes messages.

use super::{EXTRAS, HEADER_SIZE, MESSAGE, NAME, Order, Report, State, Status, VERSION};

/// A message under construction.
#[derive(Debug)]
pub struct Message {
    bytes: Vec<u8>,
}

impl Default for Message {
    fn default() -> Self {
        let mut bytes = Vec::with_capacity(MESSAGE);
        bytes.extend_from_slice(&[VERSION, 0, 0, 0, 0, 0, 0, 0]);
        Message { bytes }
    }
}

impl Message {
    /// Returns whether the message has no records.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() == 8
    }

    /// Returns the encoded message.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Removes all records.
    pub fn clear(&mut self) {
        self.bytes.truncate(8);
    }

    /// Returns whether another record with the longest possible name fits, with some margin.
    pub fn has_room(&self) -> bool {
        self.bytes.len() + HEADER_SIZE + 64 + NAME <= MESSAGE
    }

    /// Returns whether a definition and a start fit, given `more` bytes of image and extra
    /// environment variables.
    pub fn has_room_for(&self, more: usize) -> bool {
        self.bytes.len() + 2 * (HEADER_SIZE + 128) + NAME + more <= MESSAGE
    }

    fn push_record(
        &mut self,
        kind: u8,
        descriptors: usize,
        slot: u32,
        generation: u64,
        payload: &[&[u8]],
    ) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0, 0, kind, descriptors as u8]);
        self.bytes.extend_from_slice(&slot.to_ne_bytes());
        self.bytes.extend_from_slice(&generation.to_ne_bytes());
        for piece in payload {
            self.bytes.extend_from_slice(piece);
        }
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        let length = (self.bytes.len() - start) as u16;
        self.bytes[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    }

    /// Appends a request. The caller must attach its descriptors and keep the message within
    /// [`MESSAGE`] bytes.
    pub fn order(&mut self, order: &Order) {
        match order {
            Order::Define { slot, name, image, output } => {
                let lengths = [name.len() as u8, u8::from(*output), 0, 0];
                let descriptors = 1 + usize::from(*output);
                self.push_record(1, descriptors, *slot, 0, &[&image.to_ne_bytes(), &lengths, name]);
            }
            Order::DefineOnce { slot, name, image, output } => {
                let lengths = [name.len() as u8, u8::from(*output), 0, 0];
                let length = (image.len() as u32).to_ne_bytes();
                self.push_record(
                    24,
                    usize::from(*output),
                    *slot,
                    0,
                    &[&length, &lengths, name, image],
                );
            }
            Order::Spawn { slot, generation, cgroup, targets, additions } => {
                let mut numbers = [0u8; 4 * EXTRAS];
                for (i, n) in targets.as_slice().iter().enumerate() {
                    numbers[4 * i..4 * i + 4].copy_from_slice(&n.to_ne_bytes());
                }
                let head = [u8::from(*cgroup), targets.count as u8, 0, 0];
                let length = (additions.len() as u32).to_ne_bytes();
                let descriptors = targets.count + usize::from(*cgroup);
                let numbers = &numbers[..4 * targets.count];
                self.push_record(
                    2,
                    descriptors,
                    *slot,
                    *generation,
                    &[&head, &length, numbers, additions],
                );
            }
            Order::Signal { slot, generation, signal, group } => {
                self.push_record(3, 0, *slot, *generation, &[&[*signal, u8::from(*group)]]);
            }
            Order::Follow { slot, generation, pid } => {
                self.push_record(22, 0, *slot, *generation, &[&pid.to_ne_bytes()]);
            }
            Order::Undefine { slot } => self.push_record(23, 0, *slot, 0, &[]),
            Order::Deadline { milliseconds } => self.push_record(25, 0, 0, *milliseconds, &[]),
            Order::SpareLeftovers => self.push_record(26, 0, 0, 0, &[]),
            Order::TakenOver => self.push_record(27, 0, 0, 0, &[]),
            Order::Finishing => self.push_record(28, 0, 0, 0, &[]),
            Order::Ack { slot, generation } => self.push_record(4, 0, *slot, *generation, &[]),
            Order::Forget { slot } => self.push_record(5, 0, *slot, 0, &[]),
            Order::Cgroup => self.push_record(6, 1, 0, 0, &[]),
            Order::Log { slot } => self.push_record(7, 2, *slot, 0, &[]),
            Order::DropLog { slot } => self.push_record(8, 0, *slot, 0, &[]),
            Order::Logs => self.push_record(9, 0, 0, 0, &[]),
            Order::Pong => self.push_record(10, 0, 0, 0, &[]),
            Order::Notify { text } => self.push_record(11, 0, text.len() as u32, 0, &[text]),
            Order::Replace => self.push_record(15, 1, 0, 0, &[]),
            Order::Exit { code } => self.push_record(12, 0, u32::from(*code), 0, &[]),
            Order::Begin { term, hold } => {
                self.push_record(16, 0, 0, *term, &[&hold.to_ne_bytes()])
            }
            Order::Bind { group, term, cgroup, messages } => {
                let head = [group.len() as u8, u8::from(*cgroup), 0, 0];
                let descriptors = if *cgroup { 2 } else { 0 };
                self.push_record(
                    17,
                    descriptors,
                    messages.len() as u32,
                    *term,
                    &[&head, group, messages],
                );
            }
            Order::Arm { term, number, deadline } => {
                self.push_record(
                    18,
                    0,
                    0,
                    *term,
                    &[&number.to_ne_bytes(), &deadline.to_ne_bytes()],
                );
            }
            Order::Unbind { group } => self.push_record(19, 0, group.len() as u32, 0, &[group]),
            Order::EndTerm { term } => self.push_record(20, 0, 0, *term, &[]),
            Order::Watchdog { timeout } => self.push_record(21, 1, *timeout, 0, &[]),
            Order::Put { name } => self.push_record(13, 1, name.len() as u32, 0, &[name]),
            Order::Drop { name } => self.push_record(14, 0, name.len() as u32, 0, &[name]),
        }
    }

    /// Appends a report.
    pub fn report(&mut self, report: &Report) {
        match report {
            Report::Hello { pid } => self.push_record(1, 1, *pid, 0, &[]),
            Report::Entry { slot, generation, state, pid, name } => {
                let (kind, detail, value) = match *state {
                    State::Idle => (0, 0, 0),
                    State::Starting => (1, 0, 0),
                    State::Running => (2, 0, 0),
                    State::Ended(Status::Code(code)) => (3, 0, code),
                    State::Ended(Status::Signal(signal)) => (3, 1, signal),
                    State::Ended(Status::Unknown) => (3, 2, 0),
                    State::Failed { step, errno } => (4, step, errno),
                };
                let head = [kind, detail, name.len() as u8, 0];
                self.push_record(
                    2,
                    0,
                    *slot,
                    *generation,
                    &[&head, &value.to_ne_bytes(), &pid.to_ne_bytes(), name],
                );
            }
            Report::End => self.push_record(3, 0, 0, 0, &[]),
            Report::Refused { slot, generation } => self.push_record(4, 0, *slot, *generation, &[]),
            Report::Orphans { count } => self.push_record(5, 0, 0, *count, &[]),
            Report::Signalled { signal } => self.push_record(6, 0, u32::from(*signal), 0, &[]),
            Report::Ping => self.push_record(7, 0, 0, 0, &[]),
            Report::Logs => self.push_record(8, 0, 0, 0, &[]),
            Report::Lease(standing) => {
                let words = standing.payload();
                self.push_record(
                    10,
                    0,
                    standing.header_field(),
                    standing.term,
                    &[words.as_flattened()],
                );
            }
            Report::Bound { group, term } => {
                self.push_record(11, 0, group.len() as u32, *term, &[group])
            }
            Report::HeldDescriptors { name } => {
                self.push_record(9, 1, name.len() as u32, 0, &[name])
            }
        }
    }
}
