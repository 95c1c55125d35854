//! The netlink messages that the keeper sends for a group at each renewal and at the end of its
//! lease.

use woodward_keeper::wire::lease as renewals;

/// The netlink messages with which the keeper renews and removes a virtual address or a gate entry.
/// See [`crate::os::failover::net`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// `NETLINK_ROUTE` or `NETLINK_NETFILTER`.
    pub(crate) protocol: i32,
    /// The message to send for each new deadline, with the remaining time written into its
    /// `places`.
    pub(crate) renew: Vec<u8>,
    /// The lifetime fields in `renew`.
    pub places: Vec<Place>,
    /// The message to send when the lease expires, even if some lifetime is left. Its result is
    /// ignored.
    pub end: Vec<u8>,
}

/// A lifetime field in a netlink message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The offset from the start of the message, in bytes.
    pub at: u32,
    /// The field's unit and encoding.
    pub unit: Unit,
}

/// The unit and encoding of a lifetime field.
///
/// Lifetimes are rounded down, and a message whose lifetime would be zero is not sent. With a lease
/// time (`hold`) under two seconds, a lifetime in seconds is always at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds, as four bytes in native byte order.
    Seconds,
    /// Milliseconds, as eight bytes in network byte order.
    Milliseconds,
}

/// Encodes renewals for the keeper. Returns `None` if they do not fit the format, for example
/// because an offset is out of range.
pub(super) fn encode_renewals(renewals: &[Renewal]) -> Option<Vec<u8>> {
    let mut list = Vec::new();
    for renewal in renewals {
        let patch = |place: &Place| {
            let (form, unit) = match place.unit {
                Unit::Seconds => (renewals::Form::Native32, renewals::Unit::Seconds),
                Unit::Milliseconds => (renewals::Form::Big64, renewals::Unit::Milliseconds),
            };
            let offset = u16::try_from(place.at).ok()?;
            (offset as usize + form.width() <= renewal.renew.len()).then_some(renewals::Patch {
                offset,
                form,
                unit,
            })
        };

        let patches: Vec<_> = renewal.places.iter().map(patch).collect::<Option<_>>()?;
        let protocol = u8::try_from(renewal.protocol).ok()?;
        if patches.len() > usize::from(u8::MAX) {
            return None;
        }

        if !renewal.renew.is_empty() {
            renewals::write(&mut list, renewals::When::Arm, protocol, &renewal.renew, &patches);
        }
        if !renewal.end.is_empty() {
            renewals::write(&mut list, renewals::When::End, protocol, &renewal.end, &[]);
        }
    }
    Some(list)
}
