//! What can be set: each key with its default, its meaning and what it takes.

use std::time::Duration;

use serde::Deserialize;

use crate::diagnostic::durations;
use crate::diagnostic::quantities;

/// One setting.
#[derive(Debug)]
pub struct Key {
    /// Its name in files; in the environment `WOODWARD_` and this in capitals.
    pub name: &'static str,
    /// Its default as it would be written.
    pub default: &'static str,
    /// What it takes.
    pub takes: Takes,
    /// What it does, in a clause.
    pub about: &'static str,
}

/// What a value may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// An absolute path of a directory, or nothing.
    Directory,
    /// An absolute path of a file, or nothing.
    File,
    /// A name, or nothing.
    Name,
    /// A name that is part of a key in the store, or nothing.
    Id,
    /// Any text, such as this.
    Text(&'static str),
    /// Any of these, separated by commas.
    Texts(&'static str),
    /// An address of this host and a port.
    Listen,
    /// Addresses of the web, or nothing; so many at most.
    Urls(usize),
    /// One of these.
    Word(&'static [&'static str]),
    /// Bytes, from so many to so many.
    Size(u64, u64),
    /// A number, from this to that.
    Count(u32, u32),
    /// A time, up to this one.
    Time(Duration),
}

const fn key(name: &'static str, default: &'static str, takes: Takes, about: &'static str) -> Key {
    Key { name, default, takes, about }
}

const M: u64 = 1 << 20;
const G: u64 = 1 << 30;

/// All keys, in the order they are shown.
pub const KEYS: &[Key] = &[
    key("trees", "/etc/woodward/trees", Takes::Directory, "tree files that run when none is named"),
    key("runtime_directory", "", Takes::Directory, "sockets and run state; empty: by user"),
    key("state_directory", "", Takes::Directory, "histories; empty: by user"),
    key("socket_group", "", Takes::Name, "group whose members may talk to the daemon; empty: none"),
    key("format", "text", Takes::Word(&["text", "json"]), "facts and lines on the console"),
    key(
        "journal",
        "auto",
        Takes::Word(&["auto", "on", "off"]),
        "write to the journal; auto: if there is one",
    ),
    key(
        "log_level",
        "warn",
        Takes::Word(&["off", "error", "warn", "info", "debug", "trace"]),
        "woodward's own diagnostics, from this weight on",
    ),
    key("history_max_size", "4M", Takes::Size(64 << 10, G), "size of one file of the history"),
    key("history_keep", "7", Takes::Count(0, 1000), "old files of the history kept"),
    key("memory_facts", "2M", Takes::Size(64 << 10, G), "facts in memory, all children together"),
    key("memory_facts_per_child", "256", Takes::Count(16, 100_000), "facts in memory for each child"),
    key("memory_lines", "64K", Takes::Size(1 << 10, 64 * M), "lines of output in memory for each child"),
    key("memory_queue", "8M", Takes::Size(64 << 10, G), "what may wait for each slow disk, journal, console"),
    key(
        "evict_within",
        "10s",
        Takes::Time(Duration::from_secs(3600)),
        "what runs and is in no tree any more has so long to stop",
    ),
    key("chaos", "off", Takes::Word(&["off", "on"]), "let `woodward chaos` do harm here"),
    key(
        "flush_within",
        "2s",
        Takes::Time(Duration::from_secs(60)),
        "how long the daemon's end waits for disk, journal and console",
    ),
    key("node", "", Takes::Id, "name of this node in its cluster; empty: the host's"),
    key("cluster", "woodward", Takes::Id, "name of the cluster: the first part of its keys in etcd"),
    key("etcd", "", Takes::Urls(9), "members of etcd; empty: no cluster"),
    key("etcd_user", "", Takes::Text("a user of etcd"), "who logs in; empty: nobody"),
    key("etcd_password_file", "", Takes::File, "with the password in its first line"),
    key("etcd_ca", "", Takes::File, "certificates that etcd's must be signed by; empty: the system's"),
    key("etcd_certificate", "", Takes::File, "certificate shown to etcd"),
    key("etcd_key", "", Takes::File, "its key"),
    key("mail_to", "", Takes::Texts("addresses"), "who is told what a person must know; empty: nobody"),
    key("mail_from", "", Takes::Text("an address"), "whose mail that is; empty: woodward at this host"),
    key("sendmail", "/usr/sbin/sendmail", Takes::File, "program that sends mail"),
    key(
        "smtp",
        "",
        Takes::Text("smtp://HOST:PORT or smtp://USER@HOST:PORT?password_file=FILE; also smtps://"),
        "mail server in place of that program",
    ),
    key("webhook", "", Takes::Urls(1), "where the same is posted to, as JSON; empty: nowhere"),
    key("watchdog_device", "", Takes::File, "device that resets this host past the deadline; empty: none"),
    key("web_listen", "127.0.0.1:8470", Takes::Listen, "where `woodward web` listens"),
    key(
        "web_names",
        "",
        Takes::Texts("names of hosts"),
        "what browsers call its host, besides localhost, the host's own name and addresses",
    ),
    key(
        "web_accounts",
        "",
        Takes::File,
        "who may log in; empty: web-accounts in root's or the user's settings",
    ),
    key("web_certificate", "", Takes::File, "certificate for https; empty: http, on loopback only"),
    key("web_key", "", Takes::File, "its key"),
    key("web_proxy_header", "", Takes::Name, "header in which a proxy says who it is; empty: there is none"),
    key("web_proxy_secret", "", Takes::File, "what the proxy sends as X-Woodward-Secret is its first line"),
];

/// The names of all keys.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    KEYS.iter().map(|key| key.name)
}

/// A key by its name.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

impl Key {
    /// Its name in the environment.
    pub fn variable(&self) -> String {
        format!("WOODWARD_{}", self.name.to_uppercase())
    }

    /// Returns whether only alerts depend on this setting, so that services can run without it.
    pub(super) fn is_for_alerts(&self) -> bool {
        matches!(self.name, "mail_to" | "mail_from" | "sendmail" | "smtp" | "webhook")
    }

    /// Whether it takes this; else why not, the part behind `KEY: `.
    pub fn check(&self, text: &str) -> Result<(), String> {
        let allowed = |why: String| Err(format!("{why}; allowed: {}", self.takes.allowed()));
        match self.takes {
            Takes::Directory if text.is_empty() || text.starts_with('/') => Ok(()),
            Takes::Directory => allowed(format!("\"{text}\" is no absolute path")),
            Takes::File if text.is_empty() || text.starts_with('/') && !text.ends_with('/') => Ok(()),
            Takes::File => allowed(format!("\"{text}\" is no absolute path of a file")),
            Takes::Id if is_id(text) && (!text.is_empty() || self.default.is_empty()) => Ok(()),
            Takes::Id => allowed(format!("\"{text}\" is no name")),
            Takes::Text(_) | Takes::Texts(_) if text.contains(char::is_control) => {
                allowed("it is more than a line".to_owned())
            }
            Takes::Text(_) | Takes::Texts(_) => Ok(()),
            Takes::Listen if text.parse::<std::net::SocketAddr>().is_ok() => Ok(()),
            Takes::Listen => allowed(format!("\"{text}\" is no address with a port")),
            Takes::Urls(most) => {
                let urls = urls(text);
                match urls.iter().find_map(|url| wrong_url(url, self.is_for_alerts())) {
                    Some(why) => allowed(why),
                    None if urls.len() > most => allowed(format!("{} are too many", urls.len())),
                    None => Ok(()),
                }
            }
            Takes::Name if text.contains(char::is_whitespace) => allowed(format!("\"{text}\" is no name")),
            Takes::Name => Ok(()),
            Takes::Word(words) if words.contains(&text) => Ok(()),
            Takes::Word(words) => {
                let near = crate::diagnostic::nearest(text, words.iter().copied());
                let near = near.map(|word| format!(", did you mean \"{word}\"?")).unwrap_or_default();
                allowed(format!("unknown word \"{text}\"{near}"))
            }
            Takes::Size(least, most) => match quantities::size(text) {
                Ok(size) if (least..=most).contains(&size) => Ok(()),
                Ok(_) => allowed(format!("\"{text}\" is out of range")),
                Err(why) => allowed(why.to_string()),
            },
            Takes::Count(least, most) => match text.parse::<u32>() {
                Ok(count) if (least..=most).contains(&count) => Ok(()),
                Ok(_) => allowed(format!("{text} is out of range")),
                Err(_) => allowed(format!("\"{text}\" is no number")),
            },
            Takes::Time(most) => match quantities::duration(text) {
                Ok(time) if time <= most => Ok(()),
                Ok(_) => allowed(format!("\"{text}\" is too long")),
                Err(why) => allowed(why.to_string()),
            },
        }
    }
}

impl Takes {
    /// Whether a file may have a list for it, too.
    pub fn is_list(self) -> bool {
        matches!(self, Takes::Texts(_) | Takes::Urls(_))
    }

    /// What is allowed, for a person.
    pub fn allowed(self) -> String {
        match self {
            Takes::Directory => "an absolute path such as \"/srv/woodward\", or \"\"".to_owned(),
            Takes::File => "an absolute path such as \"/etc/woodward/etcd.pem\", or \"\"".to_owned(),
            Takes::Name => "a name without blanks, or \"\"".to_owned(),
            Takes::Id => "letters, digits and _ . : @ -".to_owned(),
            Takes::Text(what) => format!("{what}, or \"\""),
            Takes::Texts(what) => format!("{what}, separated by commas; or a list"),
            Takes::Listen => "\"127.0.0.1:8470\", or \"[::]:8470\" for all addresses of this host".to_owned(),
            Takes::Urls(1) => "\"http://host:port/path\", or https, or \"\"".to_owned(),
            Takes::Urls(most) => {
                format!(
                    "up to {most} such as \"http://10.0.0.1:2379\" or https, separated by commas; or a list"
                )
            }
            Takes::Word(words) => words.join(", "),
            Takes::Size(least, most) => format!("{} to {}, such as \"512K\"", bytes(least), bytes(most)),
            Takes::Count(least, most) => format!("{least} to {most}"),
            Takes::Time(most) => format!("a time such as \"1m30s\", up to {}", durations::show(most)),
        }
    }
}

fn bytes(size: u64) -> String {
    const UNITS: [(u64, char); 3] = [(G, 'G'), (M, 'M'), (1 << 10, 'K')];
    let unit = UNITS.iter().find(|(unit, _)| size >= *unit && size.is_multiple_of(*unit));
    unit.map_or(size.to_string(), |(unit, letter)| format!("{}{letter}", size / unit))
}

fn is_id(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "_.:@-".contains(c)) && !text.starts_with('.')
}

fn urls(text: &str) -> Vec<String> {
    // A comma separates URLs, except within the path or query of a single one.
    let is_single = text.matches("://").count() == 1
        && text
            .split(',')
            .next()
            .is_some_and(|first| first.matches('/').count() > 2 && !first.ends_with('/'));
    let parts =
        text.split(|c| c == ' ' || c == ',' && !is_single).map(str::trim).filter(|part| !part.is_empty());
    let as_asked = |part: &str| {
        let bare = part.trim_end_matches('/');
        // Behind a path the slash belongs to it: some servers know the one and not the other.
        let has_path = bare.split_once("://").is_some_and(|(_, rest)| rest.contains('/'));
        if has_path { part.to_owned() } else { bare.to_owned() }
    };
    parts.map(as_asked).collect()
}

/// Returns what is wrong with a URL. A webhook may have a user and password, and its scheme may be in capitals.
fn wrong_url(url: &str, is_webhook: bool) -> Option<String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let scheme = if is_webhook { scheme.to_ascii_lowercase() } else { scheme.to_owned() };
    let url = crate::secrets::hide_webhook(url);
    if !matches!(&*scheme, "http" | "https") {
        Some(format!("\"{url}\" does not start with http:// or https://"))
    } else if rest.is_empty() || rest.starts_with([':', '/']) {
        Some(format!("\"{url}\" has no host"))
    } else if rest.contains('@') && !is_webhook {
        Some(format!("\"{url}\" contains a user; set etcd_user and etcd_password_file instead"))
    } else {
        None
    }
}

/// Addresses of the web, written `"http://a:2379, http://b:2379"` or as a list; without a slash behind the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub struct Urls(pub Vec<String>);

impl From<String> for Urls {
    fn from(text: String) -> Urls {
        Urls(urls(&text))
    }
}

/// Bytes, written `"512K"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Size(pub u64);

/// A number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Count(pub u32);

/// A time, written `"1m30s"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Span(pub Duration);

impl TryFrom<String> for Size {
    type Error = String;
    fn try_from(text: String) -> Result<Size, String> {
        Ok(Size(quantities::size(&text)?))
    }
}

impl TryFrom<String> for Count {
    type Error = String;
    fn try_from(text: String) -> Result<Count, String> {
        text.parse().map(Count).map_err(|_| format!("\"{text}\" is no number"))
    }
}

impl TryFrom<String> for Span {
    type Error = String;
    fn try_from(text: String) -> Result<Span, String> {
        Ok(Span(quantities::duration(&text)?))
    }
}

impl Size {
    /// As a number of bytes in memory.
    pub fn bytes(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}
