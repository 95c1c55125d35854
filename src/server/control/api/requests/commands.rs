//! The requests that act on children, on waiting operations and on the daemon.

use std::time::Duration;

use http::Method;
use woodward_host::record::waits::OpenWait;
use woodward_model::util::report::Failure;
use woodward_model::util::values::quantities::{signal, signal_name};

use super::{Requester, declare_wait_id};
use crate::control::api::{self, Command, Lines, Params, Request};

/// A command for one child. A field that names a command applies only to that one.
#[derive(Clone, Default)]
pub struct ChildCommand {
    pub command: Command,
    pub path: String,
    /// With these, `start` creates an instance of a template.
    pub arguments: Vec<(String, String)>,
    /// Whether a `stop` survives a reboot and a failover.
    pub save: bool,
    /// Whether a `restart` leaves out the siblings that a crash would restart.
    pub only: bool,
    /// How long a `hold` lasts, unless it lasts until its release.
    pub lasts: Option<Duration>,
    /// The number that `signal` sends.
    pub signal: Option<i32>,
    /// Whether a `stop` or a `restart` interrupts busy services instead of waiting for them.
    pub now: bool,
    /// Whether the response ends as soon as the command is accepted.
    pub no_wait: bool,
    pub wait_id: Option<String>,
    pub requester: Requester,
}

impl Request for ChildCommand {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/{verb}";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let mut name = self.command.to_string();
        params.argument(&mut name);
        self.command = Command::named(&name).ok_or_else(|| {
            Failure::usage(format!("unknown command \"{name}\""))
                .hint(Command::ALL.map(Command::name).join(", "))
        })?;

        self.declare_subject(params)?;
        if self.command.interrupts() {
            params.flag("now", &mut self.now)?;
        }
        self.requester.declare(params);
        params.flag("no_wait", &mut self.no_wait)?;
        declare_wait_id(params, &mut self.wait_id)
    }
}

impl ChildCommand {
    /// Returns `command` without a path and without options.
    pub fn new(command: Command) -> ChildCommand {
        ChildCommand { command, ..ChildCommand::default() }
    }

    /// Returns the same command for the child at `path`.
    pub fn for_path(&self, path: &str) -> ChildCommand {
        ChildCommand { path: path.to_owned(), ..self.clone() }
    }

    /// Declares the parameters that say what is to be done to which child.
    fn declare_subject(&mut self, params: &mut Params) -> Result<(), Failure> {
        match self.command {
            Command::Start => params.prefixed("arg", &mut self.arguments),
            Command::Stop => params.flag("save", &mut self.save)?,
            Command::Restart => params.flag("only", &mut self.only)?,
            Command::Hold => params.duration("for", "a time such as 2h", &mut self.lasts)?,
            Command::Signal => {
                let parse = |text: &str| signal(text).ok();
                let show = |number: &i32| signal_name(*number);
                params.value(
                    "signal",
                    "a signal such as SIGUSR1",
                    parse,
                    show,
                    &mut self.signal,
                )?;
                self.signal_number()?;
            }
            Command::Release | Command::Reload => {}
        }
        params.required("path", &mut self.path)
    }

    /// Returns the number that a `signal` command sends.
    pub(crate) fn signal_number(&self) -> Result<i32, Failure> {
        self.signal
            .ok_or_else(|| Failure::usage("cannot signal: `signal=` is missing in the query"))
    }
}

/// Why a stop or a restart would be refused now.
#[derive(Clone, Default)]
pub struct Refusal {
    pub of: ChildCommand,
}

impl Request for Refusal {
    type Response = api::Prediction;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/refusal";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let mut name = self.of.command.to_string();
        params.required("command", &mut name)?;
        let command = Command::named(&name).filter(|command| command.interrupts());
        self.of.command = command.ok_or_else(|| {
            let error = format!("cannot read command={name}: expected stop or restart");
            Failure::usage(error)
        })?;
        self.of.declare_subject(params)
    }
}

/// The operations that wait for busy services, or the one with an ID.
#[derive(Clone, Default)]
pub struct Waits {
    pub id: Option<String>,
}

impl Request for Waits {
    type Response = Vec<OpenWait>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/waits";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.optional("id", &mut self.id);
        Ok(())
    }
}

/// Cancels an operation that waits for busy services.
#[derive(Clone, Default)]
pub struct CancelWait {
    pub id: String,
    pub requester: Requester,
}

impl CancelWait {
    pub fn of(id: &str) -> CancelWait {
        CancelWait { id: id.to_owned(), ..CancelWait::default() }
    }
}

impl Request for CancelWait {
    type Response = OpenWait;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/waits/cancel";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.required("id", &mut self.id)
    }
}

/// Lets an operation that waits for busy services go ahead now.
#[derive(Clone, Default)]
pub struct SkipWait {
    pub id: String,
    pub requester: Requester,
}

impl Request for SkipWait {
    type Response = OpenWait;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/waits/now";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.required("id", &mut self.id)
    }
}

/// Continues the response of an operation whose daemon has been replaced.
#[derive(Clone, Default)]
pub struct FollowWait {
    pub(crate) id: String,
    pub(crate) requester: Requester,
}

impl FollowWait {
    pub fn of(id: &str) -> FollowWait {
        FollowWait { id: id.to_owned(), ..FollowWait::default() }
    }
}

impl Request for FollowWait {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/waits/follow";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.required("id", &mut self.id)
    }
}

/// Switches the connection to the byte stream of a service's console.
#[derive(Clone, Default)]
pub(crate) struct Attach {
    pub path: String,
    pub requester: Requester,
}

impl Attach {
    pub(crate) fn of(path: &str) -> Attach {
        Attach { path: path.to_owned(), ..Attach::default() }
    }
}

impl Request for Attach {
    type Response = ();
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/attach";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.required("path", &mut self.path)
    }
}

/// Switches the connection to the byte stream of a command that runs in a service's environment.
#[derive(Clone, Default)]
pub(crate) struct Exec {
    pub path: String,
    pub requester: Requester,
}

impl Exec {
    pub(crate) fn of(path: &str) -> Exec {
        Exec { path: path.to_owned(), ..Exec::default() }
    }
}

impl Request for Exec {
    type Response = ();
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/exec";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.required("path", &mut self.path)
    }
}

/// Stops all services in order, and then the daemon.
#[derive(Clone, Default)]
pub struct Shutdown {
    /// Whether to wait for busy services first.
    pub when_idle: bool,
    pub wait_id: Option<String>,
    pub requester: Requester,
}

impl Request for Shutdown {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/shutdown";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        params.flag("when_idle", &mut self.when_idle)?;
        declare_wait_id(params, &mut self.wait_id)
    }
}

/// Switches the daemon and the keeper to another binary.
#[derive(Clone, Default)]
pub struct Upgrade {
    pub file: String,
}

impl Request for Upgrade {
    type Response = bool;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/upgrade";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("file", &mut self.file)
    }
}
