//! The encoding of failsafe messages: one datagram with a keyed BLAKE2s tag, followed by a JSON
//! object.

use std::time::Duration;

use blake2::digest::{Digest, KeyInit, Mac};
use blake2::{Blake2s256, Blake2sMac256};
use serde::{Deserialize, Serialize};
use woodward_engine::Time;
use woodward_engine::cluster::failsafe::Message;
use woodward_engine::cluster::register::Phase;
use woodward_engine::cluster::{Epoch, Term};

/// The size limit of a datagram. It fits into one packet on every IPv6 network.
pub(super) const MAX_SIZE: usize = 1200;
const TAG_SIZE: usize = 32;
const PHASES: [(Phase, &str); 4] = [
    (Phase::Starting, "starting"),
    (Phase::Active, "active"),
    (Phase::Stopping, "stopping"),
    (Phase::Stopped, "stopped"),
];

/// The key that authenticates the messages of one cluster.
#[derive(Clone)]
pub(super) struct Key([u8; 32]);

#[derive(Serialize, Deserialize)]
struct MessageJson {
    promise: bool,
    owner: String,
    address: String,
    standby: String,
    group: String,
    epoch: u64,
    term: u64,
    /// `sent`, `hold` and `wait` are in milliseconds.
    sent: u64,
    hold: u64,
    wait: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    phase: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    leaving: bool,
}

impl Key {
    /// Derives the key from the shared secret. Clusters with different names get different keys.
    pub(super) fn new(cluster: &str, secret: &[u8]) -> Key {
        let context = format!("woodward failsafe 1/{cluster}/");
        Key(Blake2s256::digest([context.as_bytes(), secret].concat()).into())
    }

    fn mac(&self, body: &[u8]) -> Blake2sMac256 {
        Mac::chain_update(<Blake2sMac256 as KeyInit>::new(&self.0.into()), body)
    }

    fn sign(&self, body: &[u8]) -> Vec<u8> {
        let tag = Mac::finalize(self.mac(body)).into_bytes();
        [&tag[..], body].concat()
    }

    pub(super) fn encode(&self, message: &Message) -> Vec<u8> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let json = MessageJson {
            promise: message.is_promise,
            leaving: message.is_leaving,
            owner: message.owner.to_string(),
            address: message.address.to_string(),
            standby: message.standby.to_string(),
            group: message.group.to_string(),
            epoch: message.epoch.0,
            term: message.term.0,
            sent: message.sent.0,
            hold: millis(message.hold),
            wait: millis(message.wait),
            phase: PHASES
                .iter()
                .find(|(phase, _)| Some(*phase) == message.phase)
                .map(|(_, name)| (*name).to_owned()),
        };
        // Serializing numbers and strings cannot fail.
        self.sign(&serde_json::to_vec(&json).unwrap_or_default())
    }

    /// Returns the message in a datagram, or `None` if it is not authentic. Nothing is parsed
    /// before that is known.
    pub(super) fn decode(&self, datagram: &[u8]) -> Option<Message> {
        if datagram.len() > MAX_SIZE {
            return None;
        }

        let (tag, body) = datagram.split_at_checked(TAG_SIZE)?;
        self.mac(body).verify_slice(tag).ok()?;
        let json: MessageJson = serde_json::from_slice(body).ok()?;
        let mut message = Message::default();
        message.is_promise = json.promise;
        message.is_leaving = json.leaving;
        message.owner = json.owner.into();
        message.address = json.address.into();
        message.standby = json.standby.into();
        message.group = json.group.into();
        message.epoch = Epoch(json.epoch);
        message.term = Term(json.term);
        message.sent = Time(json.sent);
        message.hold = Duration::from_millis(json.hold);
        message.wait = Duration::from_millis(json.wait);
        message.phase = PHASES
            .iter()
            .find(|(_, name)| Some(*name) == json.phase.as_deref())
            .map(|(phase, _)| *phase);
        Some(message)
    }
}

/// Checks that only a datagram with the right tag is accepted, and that its message survives a
/// round trip.
///
/// The fuzzer cannot guess a tag, so the input is also signed.
#[cfg(any(test, feature = "testing"))]
pub fn fuzz(data: &[u8]) {
    let key = Key::new("c", b"secret");
    assert_eq!(key.decode(data), None);
    let signed = key.sign(data);
    let Some(message) = key.decode(&signed) else { return };
    assert!(signed.len() <= MAX_SIZE);
    for other in [Key::new("c", b"another secret"), Key::new("d", b"secret")] {
        assert_eq!(other.decode(&signed), None);
    }
    for at in [0, TAG_SIZE - 1, TAG_SIZE, signed.len() / 2, signed.len() - 1] {
        let mut changed = signed.clone();
        changed[at] ^= 1;
        assert_eq!((key.decode(&changed), key.decode(&signed[..at])), (None, None));
    }
    let again = key.encode(&message);
    assert_eq!(key.decode(&again), Some(message).filter(|_| again.len() <= MAX_SIZE));
}
