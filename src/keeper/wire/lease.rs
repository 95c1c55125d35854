//! The lease part of the protocol: netlink messages that the keeper sends on its own, and the lease
//! status.
//!
//! The daemon builds each netlink message. The keeper sends it unchanged, except for the lifetime
//! fields. Into those it writes the time left until the deadline, rounded down. A message whose
//! lifetime would be zero is not sent, because the lifetime that was sent earlier lasts just as
//! long.

use super::Malformed;
use super::read::nth_u64;

/// A prepared netlink datagram, with one message or a batch, that the keeper sends on its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready<'a> {
    /// When the datagram is sent.
    pub when: When,
    /// The netlink protocol, such as `NETLINK_ROUTE` or `NETLINK_NETFILTER`.
    pub protocol: u8,
    /// The datagram.
    pub bytes: &'a [u8],
    /// The lifetime fields in the datagram.
    pub patches: Patches<'a>,
}

/// The occasion on which the keeper sends a netlink message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Each time the lease is renewed.
    Arm,
    /// When the term has ended and its processes have been killed. Such messages have no patches.
    End,
}

/// A field in a netlink message into which the keeper writes the remaining lease time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The field's offset from the start of the datagram, in bytes.
    pub offset: u16,
    /// The field's size and byte order.
    pub form: Form,
    /// The field's time unit.
    pub unit: Unit,
}

/// The size and byte order of a number in a netlink message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Four bytes in native byte order, as rtnetlink uses.
    Native32,
    /// Eight bytes in native byte order.
    Native64,
    /// Four bytes, big-endian.
    Big32,
    /// Eight bytes, big-endian, as nf_tables uses.
    Big64,
}

/// The time unit of a lifetime field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds (rtnetlink).
    Seconds,
    /// Milliseconds (nf_tables).
    Milliseconds,
}

impl Form {
    /// Returns the size of the number in bytes.
    pub fn width(self) -> usize {
        match self {
            Form::Native32 | Form::Big32 => 4,
            Form::Native64 | Form::Big64 => 8,
        }
    }

    /// Writes `number` into `place`, which must be [`Form::width`] bytes long. A number that does
    /// not fit is clamped.
    pub fn put(self, number: u64, place: &mut [u8]) {
        let short = u32::try_from(number).unwrap_or(u32::MAX);
        match self {
            Form::Native32 => place.copy_from_slice(&short.to_ne_bytes()),
            Form::Native64 => place.copy_from_slice(&number.to_ne_bytes()),
            Form::Big32 => place.copy_from_slice(&short.to_be_bytes()),
            Form::Big64 => place.copy_from_slice(&number.to_be_bytes()),
        }
    }
}

/// The encoded lifetime fields of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patches<'a>(&'a [[u8; 4]]);

impl Patches<'_> {
    /// Decodes the patches in order.
    pub fn iter(&self) -> impl Iterator<Item = Patch> {
        self.0.iter().filter_map(|bytes| Patch::decode(*bytes))
    }
}

impl Patch {
    fn decode([low, high, form, unit]: [u8; 4]) -> Option<Patch> {
        let form = match form {
            0 => Form::Native32,
            1 => Form::Native64,
            2 => Form::Big32,
            3 => Form::Big64,
            _ => return None,
        };
        let unit = match unit {
            0 => Unit::Seconds,
            1 => Unit::Milliseconds,
            _ => return None,
        };
        Some(Patch { offset: u16::from_ne_bytes([low, high]), form, unit })
    }
}

// The encoding of a message: when, protocol, number of patches, 0, and the length as a u32; then
// the patches; then the datagram.
const HEADER_SIZE: usize = 8;

/// Appends a netlink message to the list for an [`super::Order::Bind`] request. There may be at
/// most 255 patches, and each must lie within `bytes`.
pub fn write(list: &mut Vec<u8>, when: When, protocol: u8, bytes: &[u8], patches: &[Patch]) {
    list.extend_from_slice(&[when as u8, protocol, patches.len() as u8, 0]);
    list.extend_from_slice(&(bytes.len() as u32).to_ne_bytes());
    for patch in patches {
        list.extend_from_slice(&patch.offset.to_ne_bytes());
        list.extend_from_slice(&[patch.form as u8, patch.unit as u8]);
    }
    list.extend_from_slice(bytes);
}

/// Decodes the netlink messages of an [`super::Order::Bind`] request.
pub fn read(mut list: &[u8]) -> impl Iterator<Item = Result<Ready<'_>, Malformed>> {
    std::iter::from_fn(move || {
        if list.is_empty() {
            return None;
        }
        let read = read_message(list);
        list = read.as_ref().map_or(&[], |(_, rest)| rest);
        Some(read.map(|(message, _)| message))
    })
}

fn read_message(list: &[u8]) -> Result<(Ready<'_>, &[u8]), Malformed> {
    let (head, rest) = list.split_first_chunk::<HEADER_SIZE>().ok_or(Malformed)?;
    let &[when, protocol, count, _, a, b, c, d] = head;
    let (patches, rest) = rest.split_at_checked(4 * usize::from(count)).ok_or(Malformed)?;
    let length = u32::from_ne_bytes([a, b, c, d]) as usize;
    let (bytes, rest) =
        rest.split_at_checked(length).filter(|(bytes, _)| !bytes.is_empty()).ok_or(Malformed)?;
    let (patches, _) = patches.as_chunks::<4>();
    let within = |p: Patch| usize::from(p.offset) + p.form.width() <= length;
    if !patches.iter().all(|p| Patch::decode(*p).is_some_and(within)) {
        return Err(Malformed);
    }
    let when = match when {
        0 => When::Arm,
        1 if patches.is_empty() => When::End,
        _ => return Err(Malformed),
    };
    Ok((Ready { when, protocol, bytes, patches: Patches(patches) }, rest))
}

/// The status of the lease, as the keeper reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The number of the most recent term, or 0 if none has begun.
    pub term: u64,
    /// When the term ended and its processes were killed, in milliseconds of `CLOCK_BOOTTIME`. 0
    /// while the term is active.
    pub fired: u64,
    /// The term's last deadline, in milliseconds of `CLOCK_BOOTTIME`. 0 if the term was never
    /// armed.
    pub deadline: u64,
    /// The sequence number of the last `Arm` request that was accepted, or 0 if there was none.
    pub armed: u64,
    /// The number of netlink messages in the last batch that the kernel rejected.
    pub refused: u32,
    /// The errno of the first rejected message, or 0 if there was none.
    pub errno: i32,
    /// The time from the deadline until all bound processes had been sent SIGKILL, in
    /// microseconds. 0 if the deadline was not missed.
    pub late: u64,
    /// Flags for the features that help the keeper meet the deadline: [`MEMORY`], [`REAL_TIME`],
    /// [`WATCHDOG`] and [`LENGTHENS`].
    pub means: u8,
    /// The size of the forward wall clock jump that caused the deadline to be missed, in
    /// milliseconds and at most [`AHEAD`]. 0 if a jump was not the cause.
    pub ahead: u32,
}

/// The maximum number of groups that a keeper binds.
pub const GROUPS: usize = 256;

/// The maximum of [`Standing::ahead`]. The value is encoded in the 24 bits next to `means`, which
/// older daemons ignore.
pub const AHEAD: u32 = (1 << 24) - 1;

/// A flag in [`Standing::means`]: the keeper's memory is locked.
pub const MEMORY: u8 = 1;
/// A flag in [`Standing::means`]: the keeper has a real-time priority.
pub const REAL_TIME: u8 = 2;
/// A flag in [`Standing::means`]: the keeper feeds a watchdog device.
pub const WATCHDOG: u8 = 4;
/// A flag in [`Standing::means`]: the keeper supports changing the active term's lease time with
/// [`super::Order::Begin`].
pub const LENGTHENS: u8 = 8;

impl Standing {
    /// Packs `means` and `ahead` into one header field.
    pub(super) fn header_field(&self) -> u32 {
        u32::from(self.means) | self.ahead.min(AHEAD) << 8
    }

    pub(super) fn payload(&self) -> [[u8; 8]; 6] {
        [
            self.fired.to_ne_bytes(),
            self.deadline.to_ne_bytes(),
            self.armed.to_ne_bytes(),
            u64::from(self.refused).to_ne_bytes(),
            (self.errno as u64).to_ne_bytes(),
            self.late.to_ne_bytes(),
        ]
    }

    pub(super) fn decode(term: u64, means: u32, payload: &[u8]) -> Result<Standing, Malformed> {
        Ok(Standing {
            term,
            fired: nth_u64(payload, 0)?,
            deadline: nth_u64(payload, 1)?,
            armed: nth_u64(payload, 2)?,
            refused: nth_u64(payload, 3)? as u32,
            errno: nth_u64(payload, 4)? as i32,
            late: nth_u64(payload, 5)?,
            means: means as u8,
            ahead: means >> 8,
        })
    }
}
