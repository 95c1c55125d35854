//! Combines the options of `supervisord` with the sections of its file that configure the daemon
//! itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use woodward_host::os::procfs;
use woodward_model::import::supervisord::own::{OwnSettings, expand_home, umask};
use woodward_model::plan::supervisord::{DropIn, Level};
use woodward_server::daemon::drop_in::sections::{Sections, start_keys};
use woodward_server::daemon::trees::absolute;

/// The most rotated files of the activity log.
const MAX_BACKUPS: u32 = 1000;

/// The options, and the file whose keys they override.
pub(super) struct Configuration {
    pub options: BTreeMap<&'static str, String>,
    pub file: OwnSettings,
}

impl Configuration {
    pub fn get(&self, key: &str) -> Result<Option<String>, String> {
        self.options
            .get(key)
            .map_or_else(|| self.file.get("supervisord", key), |value| Ok(Some(value.clone())))
    }

    pub fn is_on(&self, key: &str) -> Result<bool, String> {
        Ok(self.options.contains_key(key) || self.file.is_on(key)?)
    }

    pub fn path(&self, key: &str) -> Result<Option<PathBuf>, String> {
        Ok(self.get(key)?.map(|path| absolute(&expand_home(&path))))
    }

    pub fn number(&self, key: &str) -> Result<Option<u32>, String> {
        let parse =
            |text: String| text.parse().map_err(|_| format!("{key}: {text} is not a number"));
        self.get(key)?.map(parse).transpose()
    }

    /// Returns the level of the activity log, and woodward's own `log_level` if that differs from
    /// its default.
    fn log_levels(&self) -> Result<(Level, Option<&'static str>), String> {
        Ok(match self.get("loglevel")?.map(|level| level.to_lowercase()).as_deref() {
            Some("critical") => (Level::Critical, Some("error")),
            Some("error") => (Level::Error, Some("error")),
            Some("warn") => (Level::Warn, None),
            None | Some("info") => (Level::Info, None),
            Some("debug") => (Level::Debug, None),
            Some("trace" | "blather") => (Level::Debug, Some("debug")),
            Some(level) => return Err(format!("{level} is not a log level")),
        })
    }

    /// Returns the settings of woodward that the configuration implies.
    pub fn settings(&self) -> Result<Vec<(String, String)>, String> {
        let (_, level) = self.log_levels()?;
        Ok(Vec::from_iter(level.map(|level| ("log_level".to_owned(), level.to_owned()))))
    }

    /// Returns a warning for each option that has no effect.
    fn warnings(&self) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        for option in ["directory", "umask"] {
            if self.options.contains_key(option) && self.is_on("nodaemon")? {
                warnings.push(format!(
                    "--{option} has no effect, because supervisord runs in the foreground"
                ));
            }
        }

        if self.get("logfile")?.is_some_and(|file| file == "syslog") {
            warnings.push(
                "logfile=syslog names a file, because woodward cannot send this log to syslog"
                    .to_owned(),
            );
        }
        if self.number("logfile_backups")?.is_some_and(|count| count > MAX_BACKUPS) {
            warnings.push(format!("logfile_backups has no effect beyond {MAX_BACKUPS}"));
        }
        Ok(warnings)
    }

    /// Returns the options for the daemon. The umask must already be set. `directory` is the one in
    /// which the command was started.
    pub fn drop_in(
        &self,
        log_file: &Path,
        directory: PathBuf,
        own_socket: &Path,
    ) -> Result<DropIn, String> {
        let Sections { socket, port, warnings } =
            Sections::read(&self.file, &directory, own_socket)?;
        let is_stdout =
            matches!(log_file.to_str(), Some("/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1"));
        let max_size =
            self.get("logfile_maxbytes")?.map_or(Ok(50 << 20), |size| OwnSettings::size(&size))?;

        Ok(DropIn {
            log_file: (!is_stdout).then(|| log_file.to_owned()),
            log_max_size: Some(max_size).filter(|size| *size > 0),
            log_backups: self.number("logfile_backups")?.unwrap_or(10).min(MAX_BACKUPS),
            log_mode: 0o666 & !umask().unwrap_or(0o022),
            log_level: self.log_levels()?.0,
            logs_to_stdout: is_stdout || self.is_on("nodaemon")? && !self.is_on("silent")?,
            socket,
            port,
            warnings: [self.warnings()?, warnings].concat(),
            identifier: self.get("identifier")?,
            ignored_signals: inherited_ignored_signals().unwrap_or(0),
            directory,
            start_keys: Some(start_keys(&self.file)),
        })
    }
}

/// Returns the ignored signals of this process, without those for which supervisord installs a
/// handler.
fn inherited_ignored_signals() -> Option<u64> {
    let handled =
        [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT, libc::SIGHUP, libc::SIGCHLD, libc::SIGUSR2];
    let ignored = procfs::OWN.status().mask("SigIgn")?;

    Some(handled.into_iter().fold(ignored, |mask, signal| mask & !(1 << (signal - 1))))
}
