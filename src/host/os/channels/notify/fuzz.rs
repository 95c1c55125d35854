//! The properties that the fuzz target checks for sd_notify messages.

use super::{Notice, parse};

/// Checks that each line stands alone, and that no value is out of range.
pub fn message(text: &str) {
    let notices = parse(text);
    assert_eq!(notices, text.split_inclusive('\n').flat_map(parse).collect::<Vec<_>>());
    for notice in notices {
        match notice {
            Notice::MainPid(pid) => assert!(pid > 0),
            Notice::WatchdogEvery(time) | Notice::Extend(time) => assert!(!time.is_zero()),
            Notice::Status(text) => assert!(!text.contains('\n')),
            Notice::Failure(text) => assert!(!text.is_empty() && !text.contains('\n')),
            _ => {}
        }
    }
}
