//! The properties that the fuzz target checks for the protocol of event listeners.

use super::protocol::{ListenerState, Protocol};

/// Checks that the boundaries of reads do not matter, and that a result may contain any bytes.
pub fn event_listener(output: &[u8]) {
    for is_adopted in [false, true] {
        for state in [ListenerState::Acknowledged, ListenerState::Ready, ListenerState::Busy] {
            let whole = receive(is_adopted, state, output, usize::MAX);
            for size in [1, 7] {
                assert_eq!(receive(is_adopted, state, output, size), whole);
            }

            let (results, _) = whole;
            let events = usize::from(state == ListenerState::Busy);
            assert!(is_adopted || results.len() <= events, "a result has no event");
        }
    }

    let header = format!("RESULT {}\n", output.len());
    let reply = [header.as_bytes(), output, b"READY\n"].concat();
    assert_eq!(
        receive(false, ListenerState::Busy, &reply, 64),
        (vec![output.to_vec()], ListenerState::Ready)
    );
}

/// Returns the results and the last state after reads of `size` bytes.
fn receive(
    is_adopted: bool,
    state: ListenerState,
    output: &[u8],
    size: usize,
) -> (Vec<Vec<u8>>, ListenerState) {
    let mut protocol = Protocol::new(is_adopted);
    protocol.state = state;

    let results = output.chunks(size).flat_map(|bytes| protocol.receive(bytes)).collect();
    (results, protocol.state)
}
