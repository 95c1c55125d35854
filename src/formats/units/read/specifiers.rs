//! Expands the specifiers that come from a unit's name, such as `%i`. Host specifiers such as `%H`
//! are only recognized here.

use std::ops::Range;

/// The parts of a unit's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Name {
    /// The full name, such as `acs-naming@2.service`.
    pub full: String,
    /// The part before `@` or the type suffix, such as `acs-naming`.
    pub prefix: String,
    /// The instance, such as `2`. It is empty for a template, and `None` for a name without `@`.
    pub instance: Option<String>,
    /// The unit type, such as `service`.
    pub kind: String,
}

/// The meaning of a `%` in a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Percent {
    /// A specifier that was expanded from the unit's name.
    Known,
    /// `%%`, which is a literal `%`.
    Escaped,
    /// A specifier such as `%H`, whose value is known only on the host that loads the unit.
    Host(char),
    /// Not a specifier. It is left unchanged.
    Unknown(char),
}

/// The other specifiers that systemd 252 knows, which depend on the host.
const HOST_SPECIFIERS: &str = "abBACdDEfgGhHIJkKlLmMoqrRsSTtuUvVwWyYc";

impl Name {
    /// Splits a unit name into its parts.
    pub fn of(full: &str) -> Name {
        let (stem, kind) = full.rsplit_once('.').unwrap_or((full, ""));
        let (prefix, instance) = match stem.split_once('@') {
            Some((prefix, instance)) => (prefix, Some(instance.to_owned())),
            None => (stem, None),
        };
        Name { full: full.to_owned(), prefix: prefix.to_owned(), instance, kind: kind.to_owned() }
    }

    /// Returns whether this is a template, which has an `@` but no instance and cannot be started.
    pub(crate) fn is_template(&self) -> bool {
        self.instance.as_deref() == Some("")
    }

    /// Returns the name of an instance's template, such as `acs-naming@.service`.
    pub fn template(&self) -> Option<String> {
        self.instance
            .as_deref()
            .filter(|i| !i.is_empty())
            .map(|_| format!("{}@.{}", self.prefix, self.kind))
    }

    /// Expands the name specifiers in `text`. Also returns the byte range and meaning of every `%`.
    pub fn expand(&self, text: &str) -> (String, Vec<(Range<usize>, Percent)>) {
        let mut out = String::new();
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(percent) = text[at..].find('%').map(|offset| at + offset) {
            out.push_str(&text[at..percent]);
            let Some(c) = text[percent + 1..].chars().next() else {
                found.push((percent..percent + 1, Percent::Unknown('%')));
                out.push('%');
                at = percent + 1;
                continue;
            };

            at = percent + 1 + c.len_utf8();
            let known = match c {
                '%' => Some("%".to_owned()),
                'n' => Some(self.full.clone()),
                'N' => Some(
                    self.full.rsplit_once('.').map_or(&*self.full, |(stem, _)| stem).to_owned(),
                ),
                'p' => Some(self.prefix.clone()),
                'P' => Some(unescape(&self.prefix)),
                'i' => Some(self.instance.clone().unwrap_or_default()),
                'I' => Some(unescape(self.instance.as_deref().unwrap_or_default())),
                'j' => self.prefix.rsplit('-').next().map(str::to_owned),
                'J' => self.prefix.rsplit('-').next().map(unescape),
                'f' => {
                    let name =
                        self.instance.as_deref().filter(|i| !i.is_empty()).unwrap_or(&self.prefix);
                    Some(format!("/{}", unescape(name).trim_start_matches('/')))
                }
                _ => None,
            };

            let what = match (&known, c) {
                (_, '%') => Percent::Escaped,
                (Some(_), _) => Percent::Known,
                (None, c) if HOST_SPECIFIERS.contains(c) => Percent::Host(c),
                (None, c) => Percent::Unknown(c),
            };
            found.push((percent..at, what));
            match known {
                Some(known) => out.push_str(&known),
                None => out.push_str(&text[percent..at]),
            }
        }

        out.push_str(&text[at..]);
        (out, found)
    }
}

/// Reverses `systemd-escape`: `-` becomes `/`, and `\x2d` becomes `-`.
pub(crate) fn unescape(text: &str) -> String {
    let mut out = Vec::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let byte = rest
            .strip_prefix("\\x")
            .and_then(|hex| hex.get(..2))
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        if let Some(byte) = byte {
            out.push(byte);
            rest = &rest[4..];
            continue;
        }
        match c {
            '-' => out.push(b'/'),
            c => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        rest = &rest[c.len_utf8()..];
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_split_and_its_specifiers_are_expanded() {
        let check = |name: &str, text: &str, expected: &str| {
            assert_eq!(Name::of(name).expand(text).0, expected, "{name} {text}");
        };
        check(
            "acs-naming@2.service",
            "%n %N %p %i %j",
            "acs-naming@2.service acs-naming@2 acs-naming 2 naming",
        );
        check(r"mount@dev-sd\x2da.service", "%i %I %f", r"dev-sd\x2da dev/sd-a /dev/sd-a");
        check("a.service", "100%% %i. %H %", "100% . %H %");
        assert_eq!(Name::of("a@b.service").template().as_deref(), Some("a@.service"));
        assert!(Name::of("a@.service").is_template());
        let (_, found) = Name::of("a.service").expand("%% %H %z %p");
        let found: Vec<Percent> = found.into_iter().map(|(_, what)| what).collect();
        assert_eq!(
            found,
            [Percent::Escaped, Percent::Host('H'), Percent::Unknown('z'), Percent::Known]
        );
    }
}
