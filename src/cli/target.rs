//! Which daemon a verb talks to.

use std::path::PathBuf;

use crate::control::client::{self, Client};
use crate::control::message::Problem;
use crate::control::places::Host;
use crate::report::{Code, Failure, say};
use crate::settings::{self, Settings};

/// The choice every verb has that talks to a daemon.
#[derive(clap::Args)]
pub struct Target {
    /// The daemon's socket [default: $WOODWARD_SOCKET, or all daemons]
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

impl Target {
    /// All there are.
    pub fn any() -> Target {
        Target { socket: None }
    }

    /// The daemon at this socket.
    pub fn at(socket: PathBuf) -> Target {
        Target { socket: Some(socket) }
    }

    /// The daemons there are; at least one.
    pub fn client(&self) -> Result<Client, Failure> {
        Ok(Client::find(self.socket().as_deref(), &host())?)
    }

    /// Whether one daemon was named, by its socket.
    pub fn is_settled(&self) -> bool {
        self.socket().is_some()
    }

    /// The one socket that was named.
    pub fn socket(&self) -> Option<PathBuf> {
        let given = || std::env::var_os("WOODWARD_SOCKET").filter(|value| !value.is_empty());
        self.socket.clone().or_else(|| given().map(PathBuf::from))
    }
}

/// Where this user's daemons are. Settings that cannot be read keep nobody from looking: then the defaults hold.
pub fn host() -> Host {
    let settings = settings::load(&[]).map_or_else(
        |refused| {
            say(format_args!(
                "{refused}\nwarning: cannot read the settings; looking for daemons in the default directories"
            ));
            Settings::default()
        },
        |loaded| loaded.settings,
    );
    Host::here(&settings)
}

/// For what is about all daemons: which of them say nothing.
pub fn warn_if_silent(client: &Client, what: &str) {
    warn_of(client.silent(), what);
}

/// The same for who has heard so by itself.
pub fn warn_of(silent: Option<&Problem>, what: &str) {
    let Some(silent) = silent else { return };
    silent.error.lines().for_each(|error| say(format_args!("warning: {error}; {what}")));
    if let Some(hint) = &silent.hint {
        say(format_args!("hint: {hint}"));
    }
}

/// What each of several daemons answers. One that has gone away since it was found is named, and keeps nobody from hearing of the
/// others.
pub fn hear_each<Q, T>(
    questions: impl IntoIterator<Item = Q>,
    what: &str,
    ask: impl Fn(Q) -> Result<T, Problem>,
) -> Result<Vec<T>, Problem> {
    let (mut all, mut away) = (Vec::new(), Vec::new());
    for question in questions {
        match ask(question) {
            Ok(answer) => all.push(answer),
            Err(problem)
                if [Code::NoDaemon, Code::TryAgain].iter().any(|code| code.number() == problem.code) =>
            {
                away.push(problem);
            }
            Err(problem) => return Err(problem),
        }
    }
    match client::together(away) {
        Some(away) if all.is_empty() => Err(away),
        away => {
            warn_of(away.as_ref(), what);
            Ok(all)
        }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        let code = match problem.code {
            64 => Code::Usage,
            69 => Code::NoDaemon,
            75 => Code::TryAgain,
            77 => Code::NotPermitted,
            78 => Code::Config,
            _ => Code::Failed,
        };
        Failure { code, message: problem.error, hint: problem.hint }
    }
}

/// JSON from a daemon that cannot be read: another version, or no woodward at all.
pub fn misread(error: &serde_json::Error) -> Problem {
    Problem::new(75, format!("cannot parse the daemon's response: {error}"))
}
