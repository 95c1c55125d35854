//! Selects the daemons that a command talks to.

use std::path::PathBuf;
use std::sync::{Mutex, OnceLock};

use woodward_host::settings::{self, Settings};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sync::Locked;

use crate::control::client::{self, Client};
use crate::control::places::Host;

/// The directory of the sockets that `-H` forwards from other hosts.
static REDIRECTION: OnceLock<Host> = OnceLock::new();

/// The latest result of [`host`].
static LAST_HOST: Mutex<Option<Host>> = Mutex::new(None);

/// Makes this process find its daemons in `places` only.
#[cfg(feature = "full")]
pub fn redirect(places: Host) {
    let _ = REDIRECTION.set(places);
}

/// Returns the places that were given to [`redirect`].
pub fn redirection() -> Option<Host> {
    REDIRECTION.get().cloned()
}

/// The `--socket` option of every command that talks to a daemon.
#[derive(Clone)]
#[cfg_attr(feature = "program", derive(clap::Args))]
pub struct Target {
    /// The daemon's socket [default: $WOODWARD_SOCKET, or all daemons]
    #[cfg_attr(feature = "program", arg(long, value_name = "PATH"))]
    socket: Option<PathBuf>,
}

impl Target {
    /// Selects all daemons, unless `WOODWARD_SOCKET` is set.
    pub fn any() -> Target {
        Target { socket: None }
    }

    /// Selects the daemon at this socket.
    pub fn at(socket: PathBuf) -> Target {
        Target { socket: Some(socket) }
    }

    /// Returns a client for the selected daemons. Fails if there is none.
    pub fn client(&self) -> Result<Client, Failure> {
        // The settings only specify where to look for sockets, and reading them takes a large part
        // of a short command.
        let client = match self.socket() {
            Some(socket) => Client::at(&socket)?,
            None => Client::find(None, &host())?,
        };
        Ok(client)
    }

    /// Returns whether a socket was given, by `--socket` or `WOODWARD_SOCKET`.
    pub fn has_explicit_socket(&self) -> bool {
        self.socket().is_some()
    }

    /// Returns whether the default histories may be those of another daemon than the selected one.
    /// A session keeps `WOODWARD_SOCKET` after its daemon has exited, so that rules them out
    /// only while a woodward runs.
    pub fn is_elsewhere(&self) -> bool {
        let is_any_running = || {
            last_host()
                .kept(None)
                .into_values()
                .any(|kept| kept.run.as_deref().is_some_and(super::container::has_keeper))
        };

        self.has_explicit_socket() && (self.socket.is_some() || is_any_running())
    }

    /// Returns the socket given by `--socket` or `WOODWARD_SOCKET`.
    pub fn socket(&self) -> Option<PathBuf> {
        if REDIRECTION.get().is_some() {
            return None;
        }
        let given = || std::env::var_os("WOODWARD_SOCKET").filter(|value| !value.is_empty());
        self.socket.clone().or_else(|| given().map(PathBuf::from))
    }
}

/// Returns the directories in which this user's daemons are found. If the settings cannot be read,
/// prints a warning and uses the defaults.
pub fn host() -> Host {
    if let Some(places) = redirection() {
        return places;
    }
    let settings = match settings::load(&[]) {
        Ok(loaded) => loaded.settings,
        Err(refused) => {
            print_stderr(format_args!(
                "{refused}\nwarning: cannot read the settings; looking for daemons in the default directories"
            ));
            Settings::default()
        }
    };
    let host = Host::here(&settings);
    *LAST_HOST.locked() = Some(host.clone());
    host
}

/// Like [`host`], but does not read the settings again. A command that has looked for daemons uses
/// this to look for histories in the same places.
pub fn last_host() -> Host {
    let last = LAST_HOST.locked().clone();
    redirection().or(last).unwrap_or_else(host)
}

/// Warns about daemons that do not respond, for a command that covers all daemons. `what` states
/// the consequence.
pub fn warn_if_silent(client: &Client, what: &str) {
    warn_about_silent(client.silent(), what);
}

/// Like [`warn_if_silent`], for a caller that already has the error.
pub fn warn_about_silent(silent: Option<&Failure>, what: &str) {
    let Some(silent) = silent else { return };
    for error in silent.message.lines() {
        print_stderr(format_args!("warning: {error}; {what}"));
    }
    if let Some(hint) = &silent.hint {
        print_stderr(format_args!("hint: {hint}"));
    }
}

/// Queries several daemons and collects their responses. A daemon that has become unreachable only
/// causes a warning, unless no daemon responds.
pub fn query_each<Q, T>(
    questions: impl IntoIterator<Item = Q>,
    what: &str,
    ask: impl Fn(Q) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    let mut away = Vec::new();
    for question in questions {
        match ask(question) {
            Ok(answer) => all.push(answer),
            Err(problem) if matches!(problem.code, Code::NoDaemon | Code::TryAgain) => {
                away.push(problem);
            }
            Err(problem) => return Err(problem),
        }
    }
    match client::together(away) {
        Some(away) if all.is_empty() => Err(away),
        away => {
            warn_about_silent(away.as_ref(), what);
            Ok(all)
        }
    }
}

/// Returns the error for a response that cannot be parsed. It comes from another version of
/// woodward, or from another program.
pub fn invalid_response(error: &serde_json::Error) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot parse the daemon's response: {error}"))
}
