//! Combines the options of `supervisord` with the sections of its file that configure the daemon itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::daemon::trees::absolute;
use crate::import::supervisord::own::{OwnSettings, umask};
use crate::os::{group_number, user_numbers};
use crate::plan::supervisord::{DropIn, Level, Login, Port, Socket};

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
        Ok(self.get(key)?.map(|path| absolute(Path::new(&path))))
    }

    pub fn number(&self, key: &str) -> Result<Option<u32>, String> {
        let parse = |text: String| text.parse().map_err(|_| format!("{key}: {text} is not a number"));
        self.get(key)?.map(parse).transpose()
    }

    /// Returns the level of the activity log, and woodward's own `log_level` if that differs from its
    /// default.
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

    fn socket_mode(&self) -> Result<u32, String> {
        self.file.get("unix_http_server", "chmod")?.map_or(Ok(0o700), |text| OwnSettings::mode(&text))
    }

    /// Returns the settings of woodward that the configuration implies.
    pub fn settings(&self) -> Result<Vec<(String, String)>, String> {
        let (_, level) = self.log_levels()?;
        Ok(Vec::from_iter(level.map(|level| ("log_level".to_owned(), level.to_owned()))))
    }

    fn login(&self, section: &str) -> Result<Option<Login>, String> {
        match (self.file.get(section, "username")?, self.file.get(section, "password")?) {
            (Some(username), Some(password)) if !username.is_empty() => {
                Ok(Some(Login::new(username, &password)))
            }
            (Some(_), Some(_)) | (None, None) => Ok(None),
            _ => Err(format!("[{section}] needs both username and password, or neither")),
        }
    }

    pub fn port(&self) -> Result<Option<Port>, String> {
        let Some(text) = self.file.get("inet_http_server", "port")? else { return Ok(None) };
        let port = Port::parse(&text).map_err(|why| format!("[inet_http_server]: {why}"))?;
        Ok(Some(Port { login: self.login("inet_http_server")?, ..port }))
    }

    pub fn socket(&self) -> Result<Option<Socket>, String> {
        let get = |key: &str| self.file.get("unix_http_server", key);
        let Some(file) = get("file")? else { return Ok(None) };
        let login = self.login("unix_http_server")?;
        let mut socket = Socket {
            file: absolute(Path::new(&file)),
            mode: self.socket_mode()?,
            has_password: login.is_some(),
            login,
            ..Socket::default()
        };

        if let Some(owner) = get("chown")? {
            let invalid = |error| format!("chown={owner}: {error}");
            let mut names = owner.splitn(2, ':');
            socket.uid = names.next().map(user_numbers).transpose().map_err(invalid)?.map(|(uid, _)| uid);
            socket.gid = names.next().map(group_number).transpose().map_err(invalid)?;
        }
        Ok(Some(socket))
    }

    /// Returns the options for the daemon. The umask must already be set.
    pub fn drop_in(&self, log_file: &Path, socket: Option<Socket>) -> Result<DropIn, String> {
        let is_stdout = matches!(log_file.to_str(), Some("/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1"));
        let max_size = self.get("logfile_maxbytes")?.map_or(Ok(50 << 20), |size| OwnSettings::size(&size))?;

        Ok(DropIn {
            log_file: (!is_stdout).then(|| log_file.to_owned()),
            log_max_size: Some(max_size).filter(|size| *size > 0),
            log_backups: self.number("logfile_backups")?.unwrap_or(10).min(1000),
            log_mode: 0o666 & !umask().unwrap_or(0o022),
            log_level: self.log_levels()?.0,
            logs_to_stdout: is_stdout || self.is_on("nodaemon")? && !self.is_on("silent")?,
            socket,
            port: self.port()?,
            identifier: self.get("identifier")?,
        })
    }
}
