//! Reads the sections of a `supervisord.conf` that configure its socket and its port, at the start
//! and at each reload.

use std::collections::BTreeMap;
use std::path::Path;

use woodward_host::os::{group_number, user_numbers};
use woodward_model::import::supervisord::own::{OwnSettings, expand_home};
use woodward_model::plan::supervisord::{Login, Port, Socket};

use crate::daemon::trees::absolute;

const SOCKET: &str = "unix_http_server";
const PORT: &str = "inet_http_server";

/// The keys of `[supervisord]` that a reload does not apply.
const START_KEYS: &str = "childlogdir directory identifier logfile logfile_backups logfile_maxbytes loglevel \
    nocleanup nodaemon pidfile silent umask user";

/// The servers that a file asks for.
pub struct Sections {
    pub socket: Option<Socket>,
    pub port: Option<Port>,
    /// The parts of the sections that have no effect.
    pub warnings: Vec<String>,
}

impl Sections {
    /// Reads the sections. A relative path refers to `directory`. The daemon's `own_socket` keeps
    /// its rights even if the file names it.
    pub fn read(
        file: &OwnSettings,
        directory: &Path,
        own_socket: &Path,
    ) -> Result<Sections, String> {
        let mut socket = socket(file, directory)?;
        let mut warnings = warnings(file);
        if socket.take_if(|socket| socket.file == absolute(own_socket)).is_some() {
            warnings.push(format!(
                "[{SOCKET}] has no effect, because its file is woodward's own control socket"
            ));
        }

        Ok(Sections { socket, port: port(file)?, warnings })
    }
}

/// Returns the values of the keys that a reload does not apply.
pub fn start_keys(file: &OwnSettings) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for key in START_KEYS.split(' ') {
        values.insert(
            key.to_owned(),
            file.get("supervisord", key).ok().flatten().unwrap_or_default(),
        );
    }
    values
}

fn login(file: &OwnSettings, section: &str) -> Result<Option<Login>, String> {
    match (file.get(section, "username")?, file.get(section, "password")?) {
        (Some(username), Some(password)) if !username.is_empty() => {
            Ok(Some(Login::new(username, &password)))
        }
        (Some(_), Some(_)) | (None, None) => Ok(None),
        _ => Err(format!("[{section}] needs both username and password, or neither")),
    }
}

pub fn port(file: &OwnSettings) -> Result<Option<Port>, String> {
    let Some(text) = file.get(PORT, "port")? else { return Ok(None) };
    let port = Port::parse(&text).map_err(|why| format!("[{PORT}]: {why}"))?;
    Ok(Some(Port { login: login(file, PORT)?, ..port }))
}

pub fn socket(file: &OwnSettings, directory: &Path) -> Result<Option<Socket>, String> {
    let get = |key: &str| file.get(SOCKET, key);
    let Some(path) = get("file")? else { return Ok(None) };
    let login = login(file, SOCKET)?;
    let mut socket = Socket {
        file: absolute(&directory.join(expand_home(&path))),
        mode: get("chmod")?.map_or(Ok(0o700), |text| OwnSettings::mode(&text))?,
        has_password: login.is_some(),
        login,
        ..Socket::default()
    };

    if let Some(owner) = get("chown")? {
        let invalid = |error| format!("chown={owner}: {error}");
        let mut names = owner.splitn(2, ':');
        socket.uid =
            names.next().map(user_numbers).transpose().map_err(invalid)?.map(|(uid, _)| uid);
        socket.gid = names.next().map(group_number).transpose().map_err(invalid)?;
    }
    Ok(Some(socket))
}

fn warnings(file: &OwnSettings) -> Vec<String> {
    let mut warnings = Vec::new();
    for (section, keys) in file.sections() {
        let get = |key: &str| file.get(section, key).ok().flatten();
        let mut warn = |what: &str, why: &str| {
            warnings.push(format!("{what}[{section}] has no effect, because {why}"))
        };

        let known: &[&str] = match section {
            SOCKET => &["file", "username", "password", "chmod", "chown"],
            PORT => &["port", "username", "password"],
            "rpcinterface:supervisor" => {
                let factory = get("supervisor.rpcinterface_factory");
                if factory.is_some_and(|it| it != "supervisor.rpcinterface:make_main_rpcinterface")
                {
                    warn("", "woodward cannot load plugins of supervisord");
                }
                continue;
            }
            _ if section.starts_with(SOCKET) || section.starts_with(PORT) => {
                warn("", &format!("woodward serves only [{SOCKET}] and [{PORT}]"));
                continue;
            }
            _ => continue,
        };

        if get(known[0]).is_none() {
            warn("", &format!("it has no {}", known[0]));
        }
        for key in keys.iter().filter(|key| !known.contains(key)) {
            warn(&format!("{key} in "), "supervisord has no such key");
        }
        if get("username").is_some_and(|it| it.is_empty())
            && get("password").is_some_and(|it| !it.is_empty())
        {
            warn("password in ", "username is empty");
        }
    }
    warnings
}
