//! The properties that the fuzz target checks for systemd's environment files.

use super::environment_file::parse;
use crate::units::Release;

/// Checks that each variable is read back unchanged from double quotes.
pub fn environment_file(text: &str) {
    for release in [Release(252), Release(254)] {
        for (name, value) in parse(text, release) {
            let line = format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""));
            assert_eq!(parse(&line, release), [(name, value)].into());
        }
    }
}
