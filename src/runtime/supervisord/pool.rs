//! The bounded buffer of events that the listeners of one `[eventlistener:x]` share.

use std::collections::VecDeque;
use std::sync::Arc;

use woodward_model::plan::supervisord::Subscription;

/// The most bytes that a pool buffers, however large its `buffer_size` is.
const MAX_BYTES: usize = 16 << 20;

/// An event as one pool receives it.
#[derive(Clone)]
pub(super) struct Notification {
    pub serial: u64,
    pub is_output: bool,
    /// The header line and the payload.
    pub bytes: Arc<[u8]>,
}

#[derive(Default)]
pub(super) struct Pool {
    pub subscription: Subscription,
    buffer: VecDeque<Notification>,
    bytes: usize,
    next_serial: u64,
}

impl Pool {
    /// Buffers an event for the pool called `name`. Returns the serial numbers of the events that
    /// it displaces.
    pub fn push(&mut self, name: &str, serial: u64, event: &str, payload: &[u8]) -> Vec<u64> {
        let header = format!(
            "ver:3.0 server:{} serial:{serial} pool:{name} poolserial:{} eventname:{event} len:{}\n",
            self.subscription.server,
            self.next_serial,
            payload.len()
        );
        self.next_serial += 1;

        let bytes: Arc<[u8]> = [header.as_bytes(), payload].concat().into();
        self.bytes += bytes.len();
        self.buffer.push_back(Notification {
            serial,
            is_output: event.starts_with("PROCESS_LOG"),
            bytes,
        });

        let mut discarded = Vec::new();
        while self.buffer.len() > self.subscription.buffer_size || self.bytes > MAX_BYTES {
            discarded.extend(self.take(u64::MAX).map(|oldest| oldest.serial));
        }
        discarded
    }

    /// Returns an event that a listener has not processed to the front of the buffer.
    pub fn put_back(&mut self, notification: Notification) {
        self.bytes += notification.bytes.len();
        self.buffer.push_front(notification);
    }

    /// Finds the oldest event whose serial number is below `limit`. Output can be read after its
    /// program has exited, so the limit does not apply to it.
    pub fn find(&self, limit: u64) -> Option<usize> {
        self.buffer.iter().position(|event| event.serial < limit || event.is_output)
    }

    /// Removes the event that [`Pool::find`] finds.
    pub fn take(&mut self, limit: u64) -> Option<Notification> {
        let notification = self.buffer.remove(self.find(limit)?)?;
        self.bytes -= notification.bytes.len();
        Some(notification)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_events_give_way_at_either_limit() {
        let mut pool = Pool::default();
        pool.subscription.buffer_size = 2;
        let discarded: Vec<u64> =
            (0..4).flat_map(|serial| pool.push("p", serial, "TICK_5", b"")).collect();
        assert_eq!(discarded, [0, 1]);

        pool.subscription.buffer_size = 1000;
        let half = vec![0; MAX_BYTES / 2];
        assert!(pool.push("p", 4, "PROCESS_LOG_STDOUT", &half).is_empty());
        assert_eq!(pool.push("p", 5, "PROCESS_LOG_STDOUT", &half), [2, 3, 4]);
    }
}
