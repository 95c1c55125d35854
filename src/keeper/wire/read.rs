//! Decodes messages. Any input yields a request, a report or [`Malformed`], and never a panic.

use super::lease::{self, Standing};
use super::{
    EXTRAS, HEADER_SIZE, LOGS, Malformed, NAME, Order, Report, SLOTS, State, Status, Targets,
    VERSION,
};

/// A reader for the records of one message.
pub struct Records<'a> {
    rest: &'a [u8],
}

struct Record<'a> {
    kind: u8,
    descriptors: usize,
    slot: u32,
    generation: u64,
    payload: &'a [u8],
}

impl<'a> Records<'a> {
    /// Checks the message header and returns a reader for the records.
    pub fn of(message: &'a [u8]) -> Result<Records<'a>, Malformed> {
        match message {
            [VERSION, _, _, _, _, _, _, _, rest @ ..] => Ok(Records { rest }),
            _ => Err(Malformed),
        }
    }

    /// Returns the next request and the number of descriptors that belong to it, or `None` at the
    /// end of the message.
    pub fn order(&mut self) -> Result<Option<(Order<'a>, usize)>, Malformed> {
        let Some(r) = self.next_record()? else { return Ok(None) };

        let order = match r.kind {
            1 => {
                let (image, rest) = split_u32(r.payload)?;
                let &[length, output @ (0 | 1), _, _, ref name @ ..] = rest else {
                    return Err(Malformed);
                };
                let name =
                    name.get(..usize::from(length)).filter(|n| !n.is_empty()).ok_or(Malformed)?;
                Order::Define {
                    slot: check_bound(r.slot, SLOTS)?,
                    name,
                    image,
                    output: output == 1,
                }
            }
            24 => {
                let (length, rest) = split_u32(r.payload)?;
                let &[named, output @ (0 | 1), _, _, ref rest @ ..] = rest else {
                    return Err(Malformed);
                };
                let (name, rest) = rest.split_at_checked(usize::from(named)).ok_or(Malformed)?;
                if name.is_empty() {
                    return Err(Malformed);
                }
                let image = rest.get(..length as usize).ok_or(Malformed)?;
                Order::DefineOnce {
                    slot: check_bound(r.slot, SLOTS)?,
                    name,
                    image,
                    output: output == 1,
                }
            }
            2 => {
                let &[cgroup @ (0 | 1), count, _, _, ref rest @ ..] = r.payload else {
                    return Err(Malformed);
                };
                let (length, mut rest) = split_u32(rest)?;
                let mut numbers = [0; EXTRAS];
                let numbers = numbers.get_mut(..usize::from(count)).ok_or(Malformed)?;
                for n in numbers.iter_mut() {
                    (*n, rest) = split_u32(rest)?;
                }
                let targets = Targets::new(numbers).ok_or(Malformed)?;
                let additions = rest.get(..length as usize).ok_or(Malformed)?;
                if additions.last().is_some_and(|&last| last != 0) {
                    return Err(Malformed);
                }
                let (slot, generation) = (check_bound(r.slot, SLOTS)?, r.generation);
                Order::Spawn { slot, generation, cgroup: cgroup == 1, targets, additions }
            }
            3 => {
                let &[signal @ 1..=64, group @ (0 | 1), ..] = r.payload else {
                    return Err(Malformed);
                };
                let (slot, generation) = (check_bound(r.slot, SLOTS)?, r.generation);
                Order::Signal { slot, generation, signal, group: group == 1 }
            }
            4 => Order::Ack { slot: check_bound(r.slot, SLOTS)?, generation: r.generation },
            5 => Order::Forget { slot: check_bound(r.slot, SLOTS)? },
            6 => Order::Cgroup,
            7 => Order::Log { slot: check_bound(r.slot, LOGS)? },
            8 => Order::DropLog { slot: check_bound(r.slot, LOGS)? },
            9 => Order::Logs,
            10 => Order::Pong,
            11 => Order::Notify { text: r.payload.get(..r.slot as usize).ok_or(Malformed)? },
            12 => Order::Exit { code: u8::try_from(r.slot).map_err(|_| Malformed)? },
            13 => Order::Put { name: read_name(&r)? },
            14 => Order::Drop { name: read_name(&r)? },
            15 => Order::Replace,
            16 => Order::Begin { term: r.generation, hold: nth_u64(r.payload, 0)? },
            17 => {
                let &[length, cgroup @ (0 | 1), _, _, ref rest @ ..] = r.payload else {
                    return Err(Malformed);
                };
                let (group, rest) = rest.split_at_checked(usize::from(length)).ok_or(Malformed)?;
                let messages = rest.get(..r.slot as usize).ok_or(Malformed)?;
                if group.is_empty() || lease::read(messages).any(|message| message.is_err()) {
                    return Err(Malformed);
                }
                Order::Bind { group, term: r.generation, cgroup: cgroup == 1, messages }
            }
            18 => {
                let number = nth_u64(r.payload, 0)?;
                let deadline = nth_u64(r.payload, 1)?;
                Order::Arm { term: r.generation, number, deadline }
            }
            19 => Order::Unbind { group: read_name(&r)? },
            20 => Order::EndTerm { term: r.generation },
            21 => Order::Watchdog { timeout: r.slot },
            22 => {
                let pid = split_u32(r.payload)?.0 as i32;
                if pid <= 0 {
                    return Err(Malformed);
                }
                Order::Follow { slot: check_bound(r.slot, SLOTS)?, generation: r.generation, pid }
            }
            23 => Order::Undefine { slot: check_bound(r.slot, SLOTS)? },
            25 => Order::Deadline { milliseconds: r.generation },
            26 => Order::SpareLeftovers,
            27 => Order::TakenOver,
            28 => Order::Finishing,
            _ => return Err(Malformed),
        };

        let expected = descriptor_count(&order);
        if r.descriptors == expected { Ok(Some((order, expected))) } else { Err(Malformed) }
    }

    /// Returns the next report, or `None` at the end of the message.
    pub fn report(&mut self) -> Result<Option<Report<'a>>, Malformed> {
        let Some(r) = self.next_record()? else { return Ok(None) };

        Ok(Some(match r.kind {
            1 => Report::Hello { pid: r.slot },
            2 => {
                let &[kind, detail, length, _, ref rest @ ..] = r.payload else {
                    return Err(Malformed);
                };
                let (value, rest) = split_u32(rest)?;
                let (pid, name) = split_u32(rest)?;
                let value = value as i32;
                let state = match (kind, detail) {
                    (0, _) => State::Idle,
                    (1, _) => State::Starting,
                    (2, _) => State::Running,
                    (3, 0) => State::Ended(Status::Code(value)),
                    (3, 1) => State::Ended(Status::Signal(value)),
                    (3, 2) => State::Ended(Status::Unknown),
                    (4, step) => State::Failed { step, errno: value },
                    _ => return Err(Malformed),
                };
                let name = name.get(..usize::from(length)).ok_or(Malformed)?;
                Report::Entry {
                    slot: r.slot,
                    generation: r.generation,
                    state,
                    pid: pid as i32,
                    name,
                }
            }
            3 => Report::End,
            4 => Report::Refused { slot: r.slot, generation: r.generation },
            5 => Report::Orphans { count: r.generation },
            6 => Report::Signalled { signal: r.slot as u8 },
            7 => Report::Ping,
            8 => Report::Logs,
            9 => Report::HeldDescriptors { name: read_name(&r)? },
            10 => Report::Lease(Standing::decode(r.generation, r.slot, r.payload)?),
            11 => Report::Bound { group: read_name(&r)?, term: r.generation },
            _ => return Err(Malformed),
        }))
    }

    fn next_record(&mut self) -> Result<Option<Record<'a>>, Malformed> {
        let &[a, b, kind, descriptors, ref rest @ ..] = self.rest else {
            return if self.rest.is_empty() { Ok(None) } else { Err(Malformed) };
        };
        let length = usize::from(u16::from_ne_bytes([a, b]));
        if length < HEADER_SIZE || !length.is_multiple_of(8) || length > self.rest.len() {
            return Err(Malformed);
        }
        let (slot, _) = split_u32(rest)?;
        let generation =
            u64::from_ne_bytes(self.rest[8..HEADER_SIZE].try_into().map_err(|_| Malformed)?);
        let payload = &self.rest[HEADER_SIZE..length];
        self.rest = &self.rest[length..];
        Ok(Some(Record { kind, descriptors: usize::from(descriptors), slot, generation, payload }))
    }
}

/// Returns the number of descriptors that belong to a request.
fn descriptor_count(order: &Order) -> usize {
    match order {
        Order::Define { output, .. } => 1 + usize::from(*output),
        Order::DefineOnce { output, .. } => usize::from(*output),
        Order::Spawn { cgroup, targets, .. } => targets.count + usize::from(*cgroup),
        Order::Cgroup | Order::Put { .. } | Order::Replace | Order::Watchdog { .. } => 1,
        Order::Bind { cgroup, .. } => 2 * usize::from(*cgroup),
        Order::Log { .. } => 2,
        _ => 0,
    }
}

/// Reads the name from a record whose slot field holds the name's length.
fn read_name<'a>(r: &Record<'a>) -> Result<&'a [u8], Malformed> {
    let length = check_bound(r.slot, NAME + 1)? as usize;
    r.payload.get(..length).filter(|name| !name.is_empty()).ok_or(Malformed)
}

fn split_u32(bytes: &[u8]) -> Result<(u32, &[u8]), Malformed> {
    let (four, rest) = bytes.split_first_chunk::<4>().ok_or(Malformed)?;
    Ok((u32::from_ne_bytes(*four), rest))
}

/// Reads the `u64` at index `n`.
pub(super) fn nth_u64(bytes: &[u8], n: usize) -> Result<u64, Malformed> {
    let bytes = bytes.get(8 * n..8 * n + 8).ok_or(Malformed)?;
    Ok(u64::from_ne_bytes(bytes.try_into().map_err(|_| Malformed)?))
}

fn check_bound(slot: u32, bound: usize) -> Result<u32, Malformed> {
    if (slot as usize) < bound { Ok(slot) } else { Err(Malformed) }
}
