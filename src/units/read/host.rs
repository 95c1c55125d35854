//! What the specifiers mean that no name of a unit tells: the directories and the user of the manager that loads it, its
//! host, the file it is read from.

use std::collections::BTreeMap;

use super::Loaded;
use super::import::text::HOST;
use super::specifiers::Percent;

/// Whoever loads the units. What is not known of it is not in the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// Where woodward is: a command that only systemd can read is read by `woodward units exec`.
    pub program: String,
    /// `t` is what stands for `%t`.
    pub specifiers: BTreeMap<char, String>,
    /// `LANG` and its like, as the manager gives them to every service.
    pub locale: Vec<(String, String)>,
}

/// The same for every system manager.
const SYSTEM: &[(char, &str)] = &[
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
    // A tree knows its host by its short name.
    ('H', HOST),
    ('l', HOST),
];

/// They are another one on each host.
pub const OF_ONE_HOST: &str = "aABmMoqvwW";

impl Default for Host {
    fn default() -> Host {
        let specifiers = SYSTEM.iter().map(|(c, value)| (*c, (*value).to_owned())).collect();
        // Where nobody has said anything else.
        let locale = vec![("LANG".to_owned(), "C.UTF-8".to_owned())];
        Host { program: "/usr/bin/woodward".to_owned(), specifiers, locale }
    }
}

impl Host {
    /// A value of a unit with all its specifiers filled in; why not, if one is not known here.
    pub fn fill(&self, loaded: &Loaded, text: &str) -> Result<String, String> {
        let (mut out, mut at) = (String::new(), 0);
        for (range, what) in loaded.name.expand(text).1 {
            out.push_str(&text[at..range.start]);
            let written = &text[range.clone()];
            match what {
                Percent::Known => out.push_str(&loaded.name.expand(written).0),
                Percent::Escaped => out.push('%'),
                Percent::Unknown(_) => out.push_str(written),
                Percent::Host(c) => out.push_str(&self.of(loaded, c)?),
            }
            at = range.end;
        }
        out.push_str(&text[at..]);
        Ok(out)
    }

    fn of(&self, loaded: &Loaded, specifier: char) -> Result<String, String> {
        let file = loaded.files.first().filter(|file| file.starts_with('/'));
        let found = match specifier {
            'y' => file.cloned(),
            'Y' => file.and_then(|file| Some(file.rsplit_once('/')?.0.to_owned())),
            c => self.specifiers.get(&c).cloned(),
        };
        found.ok_or_else(|| match specifier {
            'b' => "%b changes at each boot".to_owned(),
            'd' => "%d: trees do not support credentials".to_owned(),
            c => format!("%{c} is known only on the host"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::specifiers::Name;
    use super::*;

    #[test]
    fn specifiers_of_the_host_are_filled_in_once_and_one_by_one() {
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
        check("%v", Err("%v is known only on the host"));
    }
}
