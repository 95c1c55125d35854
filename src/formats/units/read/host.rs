//! Expands the specifiers that do not come from a unit's name: the manager's directories and user,
//! the host, and the unit file's path.

use std::collections::BTreeMap;

use woodward_model::tree::syntax::write::HOST;
use woodward_model::util::sort::CollectMap;

use super::Loaded;
use super::specifiers::Percent;

/// The host and manager that load the units. Specifiers with an unknown value are absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The path of `woodward`, for imported commands that need `woodward units exec`.
    pub program: String,
    /// The value of each specifier, keyed by its letter (`t` for `%t`).
    pub specifiers: BTreeMap<char, String>,
    /// The locale variables, such as `LANG`, that the manager passes to every service.
    pub locale: Vec<(String, String)>,
}

/// The specifier values that are the same for every system manager.
const SYSTEM_SPECIFIERS: &[(char, &str)] = &[
    ('t', "/run"),
    ('S', "/var/lib"),
    ('C', "/var/cache"),
    ('L', "/var/log"),
    ('E', "/etc"),
    ('T', "/tmp"),
    ('V', "/var/tmp"),
    ('u', "root"),
    ('U', "0"),
    ('g', "root"),
    ('G', "0"),
    ('h', "/root"),
    // Both map to `${host}`, which in a tree is the short host name.
    ('H', HOST),
    ('l', HOST),
];

/// The specifiers whose values differ from host to host.
pub(crate) const OF_ONE_HOST: &str = "aABmMoqvwW";

impl Default for Host {
    fn default() -> Host {
        let specifiers =
            SYSTEM_SPECIFIERS.iter().map(|(c, value)| (*c, (*value).to_owned())).collect_map();
        // This is systemd's default locale.
        let locale = vec![("LANG".to_owned(), "C.UTF-8".to_owned())];
        Host { program: "/usr/bin/woodward".to_owned(), specifiers, locale }
    }
}

impl Host {
    /// Expands all specifiers in a value. Fails with the reason if one has no known value.
    pub fn fill(&self, loaded: &Loaded, text: &str) -> Result<String, String> {
        let mut out = String::new();
        let mut at = 0;
        for (range, what) in loaded.name.expand(text).1 {
            out.push_str(&text[at..range.start]);
            let written = &text[range.clone()];
            match what {
                Percent::Known => out.push_str(&loaded.name.expand(written).0),
                Percent::Escaped => out.push('%'),
                Percent::Unknown(_) => out.push_str(written),
                Percent::Host(c) => out.push_str(&self.specifier_value(loaded, c)?),
            }
            at = range.end;
        }
        out.push_str(&text[at..]);
        Ok(out)
    }

    fn specifier_value(&self, loaded: &Loaded, specifier: char) -> Result<String, String> {
        let file = loaded.files.first().filter(|file| file.starts_with('/'));
        let found = match specifier {
            'y' => file.cloned(),
            'Y' => file.and_then(|file| Some(file.rsplit_once('/')?.0.to_owned())),
            c => self.specifiers.get(&c).cloned(),
        };
        found.ok_or_else(|| match specifier {
            'b' => "%b changes at each boot".to_owned(),
            'd' => {
                "%d is known only when the service starts; use $CREDENTIALS_DIRECTORY in a shell"
                    .to_owned()
            }
            c => format!("the value of %{c} is known only on the target host"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::specifiers::Name;
    use super::*;

    #[test]
    fn host_specifiers_are_expanded_without_recursion() {
        let files = vec!["/etc/systemd/system/a@.service".to_owned()];
        let loaded = Loaded { name: Name::of("a@x.service"), files, ..Loaded::default() };
        let mut host = Host::default();
        host.specifiers.insert('m', "%i".to_owned());
        let check = |text: &str, expected: Result<&str, &str>| {
            let got = host.fill(&loaded, text);
            assert_eq!(got.as_deref().map_err(String::as_str), expected, "{text}");
        };
        check("%t/%i-%u %%t 100%%", Ok("/run/x-root %t 100%"));
        check("%m %z %", Ok("%i %z %"));
        check("%Y %y", Ok("/etc/systemd/system /etc/systemd/system/a@.service"));
        check("a%b", Err("%b changes at each boot"));
        check("%v", Err("the value of %v is known only on the target host"));
    }
}
