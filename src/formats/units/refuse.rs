//! Rejects renderings that unit files cannot express. All lines are checked here, in one place.

use std::collections::HashMap;

use woodward_model::util::values::encoding;

use super::{Error, Rendering, escape};

/// The longest line that systemd reads (`LONG_LINE_MAX`).
const MAX_LINE: usize = 1 << 20;
/// The longest unit name (`UNIT_NAME_MAX`).
const MAX_NAME: usize = 255;

/// Fails if a rendering cannot be written: a NUL, an unescaped line break, leading or trailing
/// whitespace, a line of 1 MiB, a name over 255 bytes, or two units with the same name.
pub fn refuse(rendering: &Rendering) -> Result<(), Error> {
    let mut names: HashMap<&str, &str> = HashMap::new();
    for unit in &rendering.units {
        // For example, the socket `admin` of `web` collides with the socket of `web-admin`.
        if let Some(other) = names.insert(&unit.name, &unit.path) {
            let text = format!("the unit name {} is already used for {other}", unit.name);
            return Err(Error::Impossible { path: unit.path.clone(), text });
        }
        if unit.name.len() > MAX_NAME {
            let text = format!(
                "{} is {} bytes long, but a unit name is limited to 255",
                unit.name,
                unit.name.len()
            );
            return Err(Error::Impossible { path: unit.path.clone(), text });
        }
        for line in &unit.lines {
            if let Some(what) = unwritable_reason(line.key, &line.value) {
                let text = format!("`{}` ({}= in {}) {what}", line.why.key, line.key, unit.name);
                return Err(Error::Impossible { path: line.why.path.clone(), text });
            }
        }
    }
    Ok(())
}

fn unwritable_reason(key: &str, value: &str) -> Option<&'static str> {
    // A trailing space is allowed if it protects a backslash.
    let padded = value.ends_with([' ', '\t']) && !value.ends_with("\\ ");
    if value.contains('\0') {
        Some("contains a NUL character")
    } else if value.contains(['\n', '\r']) {
        Some("contains a line break, which this setting cannot express")
    } else if value.chars().any(escape::is_noncharacter) {
        Some("contains a Unicode noncharacter, which systemd rejects as invalid UTF-8")
    } else if encoding::has_raw_bytes(value) {
        Some("contains invalid UTF-8, which a unit file does not allow")
    } else if value.starts_with([' ', '\t']) || padded {
        Some("begins or ends with whitespace, which this setting cannot express")
    } else if value.len() + key.len() + 1 >= MAX_LINE {
        Some("is longer than 1 MiB, the longest line systemd reads")
    } else if value.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1 {
        Some("ends with a backslash, which this setting cannot express")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Section, Unit};
    use super::*;

    fn check_value(value: &str) -> Result<(), Error> {
        let mut unit = Unit::new("t-a.service", "t/a");
        unit.set(Section::Service, "WorkingDirectory", value, "working_directory", "");
        refuse(&Rendering { units: vec![unit], ..Rendering::default() })
    }

    #[test]
    fn an_unwritable_value_is_refused_with_the_path_of_its_child() {
        for value in ["a\0b", "/a\nb", "/a ", " /a", "/a\\", "/\u{fffe}", &"x".repeat(1 << 20)] {
            let message = check_value(value).unwrap_err().to_string();
            assert!(
                message.starts_with("cannot generate a unit for t/a: `working_directory`"),
                "{message}"
            );
        }
        assert_eq!(check_value("/a b\\\\"), Ok(()));
        assert_eq!(check_value("/a\\ "), Ok(()));
    }

    #[test]
    fn a_name_beyond_255_bytes_is_refused() {
        let unit = Unit::new(format!("{}.service", "x".repeat(248)), "t/x");
        let units = Rendering { units: vec![unit], ..Rendering::default() };
        assert!(refuse(&units).unwrap_err().to_string().contains("255"));
    }
}
