//! The daemon's settings: host-wide configuration that applies to all trees.
//!
//! Each key takes its value from the last of these sources that sets it:
//!
//! 1. The defaults in [`keys::KEYS`].
//! 2. `/etc/woodward/woodward.toml`, then `/etc/woodward/woodward.toml.d/*.toml` in name order.
//! 3. For users other than root: `woodward.toml` and its drop-ins in `$XDG_CONFIG_HOME/woodward/`
//!    (by default under `~/.config`). Root runs the system's daemon, so it has no personal file.
//! 4. The environment: `WOODWARD_HISTORY_KEEP=3` sets `history_keep = 3`.
//! 5. Flags: `woodward run --set history_keep=3`.
//!
//! `WOODWARD_SETTINGS=FILE` replaces sources 2 and 3 with that file and `FILE.d/*.toml`.
//!
//! All sources are read and checked before anything starts, and every unknown key and invalid value
//! is reported with its position. The keeper, which is the parent of all other processes, reads no
//! settings.

pub mod boot;
pub mod file;
pub mod headers;
#[cfg(feature = "config")]
pub mod hosts;
pub mod keys;
mod layers;
mod read;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_model::util::secrets;

pub use read::{Flag, Sources};
pub use read::{file_to_edit, home, ignore_personal_file};

/// The typed values of all settings. Sizes are in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    // Directories and the socket.
    /// The directory of the tree files that run when no file is named.
    pub trees: PathBuf,
    /// The directory for sockets and run state. If empty, the default depends on the user.
    pub runtime_directory: PathBuf,
    /// The directory for the history. If empty, the default depends on the user.
    pub state_directory: PathBuf,
    /// The Unix group that may use the socket, in addition to root and the daemon's user. Empty
    /// for none.
    pub socket_group: String,

    // Output and history.
    /// The format of events and service output on the console.
    pub format: Format,
    /// Whether to write to the systemd journal.
    pub journal: Journal,
    /// The lowest severity of woodward's own diagnostics that is logged.
    pub log_level: Level,
    /// The size at which a history file is rotated.
    pub history_max_size: keys::Size,
    /// The number of rotated history files to keep.
    pub history_keep: keys::Count,
    /// The memory for recent events, for all paths together.
    pub memory_facts: keys::Size,
    /// The number of recent events kept in memory for each path.
    pub memory_facts_per_child: keys::Count,
    /// The memory for the recent output of each service.
    pub memory_lines: keys::Size,
    /// The size of the write queue for each of the disk, the journal and the console.
    pub memory_queue: keys::Size,

    // The daemon.
    /// How long a running service that is in no tree gets to stop before it is killed.
    pub evict_within: keys::Span,
    /// Whether `woodward chaos` may inject faults.
    pub chaos: Chaos,
    /// How long an exiting daemon waits for pending writes to the disk, the journal and the
    /// console.
    pub flush_within: keys::Span,

    // The cluster and etcd.
    /// The name of this node in its cluster. If empty, the host name is used; see
    /// [`Settings::node`].
    pub node: String,
    /// The prefix of the cluster's keys in etcd.
    pub cluster: String,
    /// The URLs of the etcd members. If empty, this node is not in an etcd cluster.
    pub etcd: keys::Urls,
    /// The user name for etcd. If empty, woodward does not log in.
    pub etcd_user: String,
    /// The file whose first line is the password of `etcd_user`.
    pub etcd_password_file: PathBuf,
    /// The CA certificates for verifying etcd. If empty, the system's are used.
    pub etcd_ca: PathBuf,
    /// The client certificate for etcd. Empty for none.
    pub etcd_certificate: PathBuf,
    /// The private key for `etcd_certificate`.
    pub etcd_key: PathBuf,
    /// The address at which other nodes reach this node in failsafe mode. Empty for none.
    pub failsafe_address: String,
    /// The file with the secret that authenticates failsafe messages.
    pub failsafe_key_file: PathBuf,

    // Alerts and watchdogs.
    /// The email addresses that receive alerts, separated by commas. Empty for none.
    pub mail_to: String,
    /// The sender of alert emails. If empty, it is woodward at this host.
    pub mail_from: String,
    /// The program that sends email.
    pub sendmail: PathBuf,
    /// An SMTP server to use instead of `sendmail`. Empty for none.
    pub smtp: String,
    /// The URL to which alerts are posted. Empty for none.
    pub webhook: keys::Urls,
    /// The kind of receiver that `webhook` is.
    pub webhook_format: WebhookFormat,
    /// Additional headers for `webhook`, as `NAME: VALUE` separated by commas.
    pub webhook_headers: String,
    /// The file whose first line replaces `{secret}` in `webhook` and `webhook_headers`. Empty for
    /// none.
    pub webhook_secret_file: PathBuf,
    /// The HTTP proxy for `webhook`, or `off`. If empty, the environment names the proxy.
    pub webhook_proxy: String,
    /// The command that is run for each alert. Empty for none.
    pub alert_command: String,
    /// How long an exiting daemon retries an alert about a new critical problem, and then waits
    /// for sendmail's deliveries.
    pub alert_flush_within: keys::Span,
    /// The interval at which a critical problem that stays open is announced again. Zero for
    /// never.
    pub alert_repeat_every: keys::Span,
    /// The URL of the dead man's switch. Empty for none.
    pub dead_man_url: keys::Urls,
    /// The interval between the calls of `dead_man_url`.
    pub dead_man_every: keys::Span,
    /// The watchdog device that resets this host if services outlive its lease. Empty for none.
    pub watchdog_device: PathBuf,

    // The web console.
    /// The address on which the web console listens.
    pub web_listen: std::net::SocketAddr,
    /// The host names under which browsers may reach the web console, separated by commas.
    pub web_names: String,
    /// The file of web console accounts. If empty, the default depends on the user.
    pub web_accounts: PathBuf,
    /// The TLS certificate of the web console. If empty, it uses plain HTTP.
    pub web_certificate: PathBuf,
    /// The private key for `web_certificate`.
    pub web_key: PathBuf,
    /// The header in which a reverse proxy passes the user's name. If empty, no proxy is trusted.
    pub web_proxy_header: String,
    /// The file whose first line is the secret that authenticates the reverse proxy.
    pub web_proxy_secret: PathBuf,

    // Other hosts.
    /// The command with which `-H` reaches a host.
    pub ssh_command: String,
    /// The command that runs woodward on other hosts.
    pub remote_program: String,
    /// How long `-H` waits for a silent host.
    pub host_timeout: keys::Span,
}

/// The format of events and service output on woodward's own standard output and standard error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    /// Plain text, with the child's path before each line.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The kind of receiver that a webhook is, which determines the body of its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names are the documentation")]
pub enum WebhookFormat {
    /// woodward's own JSON object.
    #[default]
    Json,
    Slack,
    Mattermost,
    Discord,
    Teams,
    GoogleChat,
    Ntfy,
    Alertmanager,
}

/// Whether to write to the systemd journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Journal {
    /// Write to it if it is available when the daemon starts.
    #[default]
    Auto,
    /// Write to it, even if it is not available yet.
    On,
    /// Never write to it.
    Off,
}

/// Whether `woodward chaos` may inject faults into this daemon's services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Chaos {
    /// Fault injection is refused.
    #[default]
    Off,
    /// Fault injection is allowed.
    On,
}

/// The lowest severity of woodward's own diagnostics that is logged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names are the documentation")]
pub enum Level {
    Off,
    Error,
    #[default]
    Warn,
    Info,
    Debug,
    Trace,
}

impl Default for Settings {
    /// Returns the built-in defaults, ignoring this host's files and environment.
    fn default() -> Settings {
        match layers::merge(vec![read::defaults()]) {
            Ok((settings, _)) => settings,
            Err(why) => unreachable!("a test reads all defaults: {why}"),
        }
    }
}

impl Settings {
    /// Returns the `evict_within` setting as a duration.
    pub fn evict_within(&self) -> Duration {
        self.evict_within.0
    }

    /// Returns this node's name in its cluster: the `node` setting, or `host` if that is empty.
    pub fn node<'s>(&'s self, host: &'s str) -> &'s str {
        if self.node.is_empty() { host } else { &self.node }
    }
}

/// The value of one setting and its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The name of the setting.
    pub key: String,
    /// The value as it was written. It is empty if the setting is not set.
    pub value: String,
    /// The source of the value, such as `default`, `/etc/woodward/woodward.toml:3`,
    /// `WOODWARD_HISTORY_KEEP` or `--set`.
    pub origin: String,
}

impl Setting {
    /// Returns the setting as it may be shown, without passwords and keys.
    pub fn masked(self) -> Setting {
        let value = match self.key.as_str() {
            "webhook" => secrets::hide_webhook(&self.value),
            // The token in the path may be too short to be recognized.
            "dead_man_url" => match self.value.match_indices('/').nth(2) {
                Some((at, _)) if !self.value[at..].contains('@') => {
                    format!("{}/{}", secrets::hide_login(&self.value[..at]), secrets::HIDDEN)
                }
                _ => secrets::hide_webhook(&secrets::hide_login(&self.value)),
            },
            "webhook_headers" => headers::hide(&self.value),
            "smtp" | "webhook_proxy" => secrets::hide_login(&self.value),
            // Other settings name the file that holds a secret.
            key if keys::find(key).is_some() => secrets::hide(&[], &self.value),
            unknown => secrets::hide_value(unknown, &self.value),
        };
        Setting { value, ..self }
    }
}

/// The result of loading the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded {
    /// The typed values.
    pub settings: Settings,
    /// The values as they were written, with their origins, in the order of [`keys::KEYS`].
    pub said: Vec<Setting>,
    /// Warnings about environment variables that only look like settings, and about invalid alert
    /// settings.
    pub doubtful: Vec<String>,
}

impl Loaded {
    /// Returns the warnings about invalid alert settings.
    pub fn ignored(&self) -> impl Iterator<Item = &String> {
        self.doubtful.iter().filter(|warning| warning.starts_with(read::IGNORED))
    }
}

/// The error for invalid settings. It has one message for each problem, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct Refused(pub Vec<String>);

/// Loads the settings of this process from its user's files, its environment and `flags`.
pub fn load(flags: &[Flag]) -> Result<Loaded, Refused> {
    load_from(&Sources::here(), flags)
}

/// Rebuilds the settings from a saved [`Loaded::said`], skipping keys and values that this version
/// rejects. Returns `None` if the rest cannot be used.
pub fn again(all: &[Setting]) -> Option<Loaded> {
    let known = all.iter().filter(|setting| {
        keys::find(&setting.key).is_some_and(|key| key.check(&setting.value).is_ok())
    });
    let layer = layers::Layer(known.cloned().collect());
    let (settings, all) = layers::merge(vec![read::defaults(), layer]).ok()?;
    Some(Loaded { settings, said: all, doubtful: Vec::new() })
}

/// Loads the settings from `sources` and `flags`.
pub fn load_from(sources: &Sources, flags: &[Flag]) -> Result<Loaded, Refused> {
    let (layers, doubtful) = sources.layers(flags)?;
    let (settings, all) = layers::merge(layers).map_err(|why| Refused(vec![why]))?;
    Ok(Loaded { settings, said: all, doubtful })
}
