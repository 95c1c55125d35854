//! The table of settings, with the default, description and value type of each.

use std::time::Duration;

use serde::Deserialize;
use woodward_model::util::values::durations;
use woodward_model::util::values::quantities;

/// The definition of one setting.
#[derive(Debug)]
pub struct Key {
    /// The name in files. The environment variable is `WOODWARD_` followed by this name in
    /// capitals.
    pub name: &'static str,
    /// The default value, as it would be written.
    pub default: &'static str,
    /// The type of the value.
    pub takes: Takes,
    /// The description for users, in whole sentences.
    pub about: &'static str,
}

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// The absolute path of a directory, or an empty string.
    Directory,
    /// The absolute path of a file, or an empty string.
    File,
    /// A name without whitespace, or an empty string.
    Name,
    /// A name that can be part of an etcd key. It may be empty only if its default is.
    Id,
    /// Any text. The argument describes it in error messages.
    Text(&'static str),
    /// A comma-separated list of strings. The argument describes them in error messages.
    Texts(&'static str),
    /// An IP address and port to listen on.
    Listen,
    /// A list of at most this many HTTP or HTTPS URLs, which may be empty.
    Urls(usize),
    /// One of these keywords.
    Word(&'static [&'static str]),
    /// A size in bytes, within this inclusive range.
    Size(u64, u64),
    /// An integer within this inclusive range.
    Count(u32, u32),
    /// A duration up to this maximum.
    Time(Duration),
}

const fn key(name: &'static str, default: &'static str, takes: Takes, about: &'static str) -> Key {
    Key { name, default, takes, about }
}

const M: u64 = 1 << 20;
const G: u64 = 1 << 30;

/// All settings, in display order.
pub const KEYS: &[Key] = &[
    key(
        "trees",
        "/etc/woodward/trees",
        Takes::Directory,
        "Directory of the tree files that `woodward run` starts when no file is named.",
    ),
    key(
        "runtime_directory",
        "",
        Takes::Directory,
        "Directory for sockets and run state. If empty, root uses /run/woodward and other users use \
         $XDG_RUNTIME_DIR/woodward and /tmp/woodward-UID.",
    ),
    key(
        "state_directory",
        "",
        Takes::Directory,
        "Directory for the history. If empty, root uses /var/lib/woodward and other users use \
         $XDG_STATE_HOME/woodward.",
    ),
    key(
        "socket_group",
        "",
        Takes::Name,
        "Unix group whose members may use the daemon's socket. If empty, no group has access.",
    ),
    key(
        "format",
        "text",
        Takes::Word(&["text", "json"]),
        "Format of the events and service output that the daemon prints on the console.",
    ),
    key(
        "journal",
        "auto",
        Takes::Word(&["auto", "on", "off"]),
        "Whether to write to the systemd journal. With `auto`, woodward does so if a journal is available.",
    ),
    key(
        "log_level",
        "warn",
        Takes::Word(&["off", "error", "warn", "info", "debug", "trace"]),
        "Lowest severity of woodward's own diagnostic messages that is logged.",
    ),
    key(
        "history_max_size",
        "4M",
        Takes::Size(64 << 10, G),
        "Size at which a history file is rotated.",
    ),
    key("history_keep", "7", Takes::Count(0, 1000), "Number of rotated history files to keep."),
    key(
        "memory_facts",
        "2M",
        Takes::Size(64 << 10, G),
        "Size of the in-memory buffer for recent events, shared by all services.",
    ),
    key(
        "memory_facts_per_child",
        "256",
        Takes::Count(16, 100_000),
        "Number of recent events kept in memory for each service and supervisor.",
    ),
    key(
        "memory_lines",
        "64K",
        Takes::Size(1 << 10, 64 * M),
        "Size of the in-memory buffer for the recent output of each service.",
    ),
    key(
        "memory_queue",
        "8M",
        Takes::Size(64 << 10, G),
        "Size of the queue that buffers writes when a destination (disk, journal or console) is slow. Each destination has its own queue.",
    ),
    key(
        "evict_within",
        "10s",
        Takes::Time(Duration::from_secs(3600)),
        "Stop timeout for a running service that is no longer in any tree.",
    ),
    key(
        "chaos",
        "off",
        Takes::Word(&["off", "on"]),
        "Whether `woodward chaos` may inject faults into this daemon's services.",
    ),
    key(
        "flush_within",
        "5s",
        Takes::Time(Duration::from_secs(60)),
        "How long a disk, the journal or the console may accept nothing before services and an exiting daemon stop waiting for it.",
    ),
    key(
        "node",
        "",
        Takes::Id,
        "Name of this node in its cluster. If empty, the host name is used.",
    ),
    key(
        "cluster",
        "woodward",
        Takes::Id,
        "Name of the cluster, which is the prefix of its keys in etcd.",
    ),
    key(
        "etcd",
        "",
        Takes::Urls(9),
        "URLs of the etcd members. If empty, this node is not part of an etcd cluster.",
    ),
    key(
        "etcd_user",
        "",
        Takes::Text("a user name"),
        "User name for etcd. If empty, woodward does not log in.",
    ),
    key(
        "etcd_password_file",
        "",
        Takes::File,
        "File whose first line is the password of `etcd_user`.",
    ),
    key(
        "etcd_ca",
        "",
        Takes::File,
        "CA certificates for verifying etcd. If empty, the system's CA certificates are used.",
    ),
    key("etcd_certificate", "", Takes::File, "Client certificate that woodward presents to etcd."),
    key("etcd_key", "", Takes::File, "Private key for `etcd_certificate`."),
    key(
        "failsafe_address",
        "",
        Takes::Text("an IP address with a port"),
        "IP address and UDP port at which other nodes reach this node in failsafe mode. If empty, no port is opened.",
    ),
    key(
        "failsafe_key_file",
        "",
        Takes::File,
        "File with the secret that authenticates failsafe messages.",
    ),
    key(
        "mail_to",
        "",
        Takes::Texts("email addresses"),
        "Email addresses that receive alerts. If empty, no email is sent.",
    ),
    key(
        "mail_from",
        "",
        Takes::Text("an email address"),
        "Sender address of alert emails. If empty, it is woodward at this host.",
    ),
    key(
        "sendmail",
        "/usr/sbin/sendmail",
        Takes::File,
        "Program that sends alert emails, unless `smtp` is set.",
    ),
    key(
        "smtp",
        "",
        Takes::Text("smtp://HOST:PORT or smtp://USER@HOST:PORT?password_file=FILE; also smtps://"),
        "SMTP server that sends alert emails instead of `sendmail`.",
    ),
    key(
        "webhook",
        "",
        Takes::Urls(1),
        "URL to which alerts are posted. If empty, no webhook is called.",
    ),
    key(
        "webhook_format",
        "json",
        Takes::Word(&[
            "json",
            "slack",
            "mattermost",
            "discord",
            "teams",
            "google_chat",
            "ntfy",
            "alertmanager",
        ]),
        "Kind of receiver that `webhook` is. `json` is woodward's own format.",
    ),
    key(
        "webhook_headers",
        "",
        Takes::Texts("headers of the form NAME: VALUE"),
        "Additional HTTP headers for `webhook`.",
    ),
    key(
        "webhook_secret_file",
        "",
        Takes::File,
        "File whose first line replaces {secret} in `webhook` and `webhook_headers`.",
    ),
    key(
        "webhook_proxy",
        "",
        Takes::Text("http://HOST:PORT or off"),
        "HTTP proxy for `webhook` and `dead_man_url`, or off. If empty, HTTPS_PROXY, HTTP_PROXY and NO_PROXY apply.",
    ),
    key(
        "alert_command",
        "",
        Takes::Text("a command with its arguments"),
        "Command that is run for each alert, with the alert as JSON on its standard input. If empty, none is run.",
    ),
    key(
        "alert_flush_within",
        "20s",
        Takes::Time(Duration::from_secs(300)),
        "How long an exiting daemon retries an alert about a new critical problem, and then waits for sendmail's deliveries.",
    ),
    key(
        "alert_repeat_every",
        "4h",
        Takes::Time(Duration::from_secs(7 * 86_400)),
        "Interval at which a critical problem that stays open is announced again, or 0s for never.",
    ),
    key(
        "dead_man_url",
        "",
        Takes::Urls(1),
        "URL of a dead man's switch, which is called while woodward is supervising. If empty, none is called.",
    ),
    key(
        "dead_man_every",
        "1m",
        Takes::Time(Duration::from_secs(86_400)),
        "Interval between the calls of `dead_man_url`.",
    ),
    key(
        "watchdog_device",
        "",
        Takes::File,
        "Watchdog device, such as /dev/watchdog, that resets this host if services outlive the node's lease. \
         If empty, none is used.",
    ),
    key(
        "web_listen",
        "127.0.0.1:8470",
        Takes::Listen,
        "Address and port on which `woodward web` listens.",
    ),
    key(
        "web_names",
        "",
        Takes::Texts("host names"),
        "Host names under which browsers may reach the web console, besides localhost and the host's own name \
         and addresses.",
    ),
    key(
        "web_accounts",
        "",
        Takes::File,
        "File with the accounts of the web console. If empty, it is web-accounts in the settings directory of \
         root or the user.",
    ),
    key(
        "web_certificate",
        "",
        Takes::File,
        "TLS certificate of the web console. If empty, the console uses plain HTTP and listens only on \
         loopback.",
    ),
    key("web_key", "", Takes::File, "Private key for `web_certificate`."),
    key(
        "web_proxy_header",
        "",
        Takes::Name,
        "Header in which a reverse proxy passes the user's name, such as X-Remote-User. If empty, no proxy is \
         trusted.",
    ),
    key(
        "web_proxy_secret",
        "",
        Takes::File,
        "File whose first line is the secret that the reverse proxy sends as X-Woodward-Secret.",
    ),
    key(
        "ssh_command",
        "ssh -T -o BatchMode=yes",
        Takes::Text("a command with its options"),
        "Command that `-H` uses to connect to a remote host. The host name and the remote command are appended to it.",
    ),
    key(
        "remote_program",
        "woodward",
        Takes::Text("a command such as /opt/bin/woodward or sudo -n woodward"),
        "Command that runs woodward on a remote host selected with `-H`.",
    ),
    key(
        "host_timeout",
        "10s",
        Takes::Time(Duration::from_secs(3600)),
        "Time after which `-H` gives up on a host that does not answer.",
    ),
];

/// Returns the names of all settings.
pub fn names() -> impl Iterator<Item = &'static str> + Clone {
    KEYS.iter().map(|key| key.name)
}

/// Returns the setting with this name.
pub(crate) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

impl Key {
    /// Returns the name of the setting's environment variable.
    pub(crate) fn variable(&self) -> String {
        format!("WOODWARD_{}", self.name.to_uppercase())
    }

    /// Returns whether only alerts depend on this setting, so that services can run without it.
    pub(super) fn is_for_alerts(&self) -> bool {
        matches!(self.name, "mail_to" | "mail_from" | "sendmail" | "smtp")
            || ["webhook", "alert_", "dead_man_"].iter().any(|start| self.name.starts_with(start))
    }

    /// Checks that `text` is a valid value. The error is meant to be printed after `KEY: `.
    pub(crate) fn check(&self, text: &str) -> Result<(), String> {
        let allowed = |why: String| Err(format!("{why}; allowed: {}", self.takes.allowed()));

        match self.takes {
            Takes::Directory if text.is_empty() || text.starts_with('/') => Ok(()),
            Takes::Directory => allowed(format!("\"{text}\" is not an absolute path")),
            Takes::File if text.is_empty() || text.starts_with('/') && !text.ends_with('/') => {
                Ok(())
            }
            Takes::File => allowed(format!("\"{text}\" is not an absolute path to a file")),
            Takes::Id if is_id(text) && (!text.is_empty() || self.default.is_empty()) => Ok(()),
            Takes::Id => allowed(format!("\"{text}\" is not a valid name")),
            Takes::Text(_) | Takes::Texts(_) if text.contains(char::is_control) => {
                allowed("the value contains a line break or another control character".to_owned())
            }
            Takes::Text(_) | Takes::Texts(_) => Ok(()),
            Takes::Listen if text.parse::<std::net::SocketAddr>().is_ok() => Ok(()),
            Takes::Listen => allowed(format!("\"{text}\" is not an IP address with a port")),
            Takes::Urls(most) => {
                let urls = split_urls(text);
                match urls.iter().find_map(|url| url_error(url, self.is_for_alerts())) {
                    Some(why) => allowed(why),
                    None if urls.len() > most => {
                        allowed(format!("{} URLs are too many", urls.len()))
                    }
                    None => Ok(()),
                }
            }
            Takes::Name if text.contains(char::is_whitespace) => {
                allowed(format!("\"{text}\" is not a valid name"))
            }
            Takes::Name => Ok(()),
            Takes::Word(words) if words.contains(&text) => Ok(()),
            Takes::Word(words) => {
                let near = woodward_model::util::values::nearest(text, words.iter().copied());
                let near =
                    near.map(|word| format!(", did you mean \"{word}\"?")).unwrap_or_default();
                allowed(format!("unknown value \"{text}\"{near}"))
            }
            Takes::Size(least, most) => match quantities::size(text) {
                Ok(size) if (least..=most).contains(&size) => Ok(()),
                Ok(_) => allowed(format!("\"{text}\" is out of range")),
                Err(why) => allowed(why.to_string()),
            },
            Takes::Count(least, most) => match text.parse::<u32>() {
                Ok(count) if (least..=most).contains(&count) => Ok(()),
                Ok(_) => allowed(format!("{text} is out of range")),
                Err(_) => allowed(format!("\"{text}\" is not a number")),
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
    /// Returns whether a file may also give the value as a TOML list.
    pub(crate) fn is_list(self) -> bool {
        matches!(self, Takes::Texts(_) | Takes::Urls(_))
    }

    /// Returns a description of the allowed values, for error messages.
    pub fn allowed(self) -> String {
        match self {
            Takes::Directory => "an absolute path such as \"/srv/woodward\", or \"\"".to_owned(),
            Takes::File => "the absolute path of a file, or \"\"".to_owned(),
            Takes::Name => "a name without spaces, or \"\"".to_owned(),
            Takes::Id => "letters, digits and _ . : @ -".to_owned(),
            Takes::Text(what) => format!("{what}, or \"\""),
            Takes::Texts(what) => format!("{what}, separated by commas; or a list"),
            Takes::Listen => {
                "\"127.0.0.1:8470\", or \"[::]:8470\" for all addresses of this host".to_owned()
            }
            Takes::Urls(1) => "an http or https URL, or \"\"".to_owned(),
            Takes::Urls(most) => {
                format!(
                    "up to {most} http or https URLs such as \"http://10.0.0.1:2379\", separated by commas; or a list"
                )
            }
            Takes::Word(words) => words.join(", "),
            Takes::Size(least, most) => {
                format!("{} to {}, such as \"512K\"", format_size(least), format_size(most))
            }
            Takes::Count(least, most) => format!("{least} to {most}"),
            Takes::Time(most) => {
                format!("a duration such as \"1m30s\", up to {}", durations::show(most))
            }
        }
    }
}

fn format_size(size: u64) -> String {
    const UNITS: [(u64, char); 3] = [(G, 'G'), (M, 'M'), (1 << 10, 'K')];
    let unit = UNITS.iter().find(|(unit, _)| size >= *unit && size.is_multiple_of(*unit));
    unit.map_or(size.to_string(), |(unit, letter)| format!("{}{letter}", size / unit))
}

fn is_id(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "_.:@-".contains(c)) && !text.starts_with('.')
}

fn split_urls(text: &str) -> Vec<String> {
    // A comma separates URLs, except within the path or query of a single one.
    let is_single = text.matches("://").count() == 1
        && text
            .split(',')
            .next()
            .is_some_and(|first| first.matches('/').count() > 2 && !first.ends_with('/'));
    let parts = text
        .split(|c| c == ' ' || c == ',' && !is_single)
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let normalize = |part: &str| {
        let bare = part.trim_end_matches('/');
        // A trailing slash is kept if it is part of a path, because some servers distinguish the
        // two forms.
        let has_path = bare.split_once("://").is_some_and(|(_, rest)| rest.contains('/'));
        if has_path { part.to_owned() } else { bare.to_owned() }
    };
    parts.map(normalize).collect()
}

/// Returns what is wrong with a URL. A webhook may have a user and password, and its scheme may be
/// in capitals.
fn url_error(url: &str, is_webhook: bool) -> Option<String> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let scheme = if is_webhook { scheme.to_ascii_lowercase() } else { scheme.to_owned() };
    let url = woodward_model::util::secrets::hide_webhook(url);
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

/// A list of URLs, written as `"http://a:2379, http://b:2379"` or as a TOML list. A slash directly
/// after the host is removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub struct Urls(pub Vec<String>);

impl From<String> for Urls {
    fn from(text: String) -> Urls {
        Urls(split_urls(&text))
    }
}

/// A size in bytes, written like `"512K"`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Size(pub(crate) u64);

/// A non-negative integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Count(pub(crate) u32);

/// A duration, written like `"1m30s"`.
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
        text.parse().map(Count).map_err(|_| format!("\"{text}\" is not a number"))
    }
}

impl TryFrom<String> for Span {
    type Error = String;
    fn try_from(text: String) -> Result<Span, String> {
        Ok(Span(quantities::duration(&text)?))
    }
}

impl Size {
    /// Returns the size as a `usize`, saturating if it does not fit.
    pub(crate) fn bytes(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}
