//! The requests for the state of a daemon and its children.

use std::time::Duration;

use http::Method;
use woodward_host::record::Line;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::analysis::why;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::output::stores::Store;
use woodward_host::settings::Setting;
use woodward_model::util::report::Failure;

use crate::control::api::{self, Lines, Params, Request};

/// The daemon's version, PID, host and trees.
#[derive(Clone, Default)]
pub struct About;

impl Request for About {
    type Response = api::Daemon;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// The status of a child and of everything below it.
#[derive(Clone, Default)]
pub struct Status {
    pub path: String,
    /// Whether rows leave out the keys that have their default.
    pub compact: bool,
}

impl Status {
    pub fn of(path: &str) -> Status {
        Status { path: path.to_owned(), ..Status::default() }
    }
}

impl Request for Status {
    type Response = Report;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/status/{*path}";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.argument(&mut self.path);
        params.flag("compact", &mut self.compact)
    }
}

/// One child with its command, limits, last runs and last lines.
#[derive(Clone, Default)]
pub struct Show {
    pub(crate) path: String,
    /// Whether to leave out the rows and the siblings, which take long to collect in a large tree.
    pub(crate) brief: bool,
}

impl Show {
    pub fn of(path: &str) -> Show {
        Show { path: path.to_owned(), ..Show::default() }
    }
}

impl Request for Show {
    type Response = api::Shown;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/show/{*path}";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.argument(&mut self.path);
        params.flag("brief", &mut self.brief)
    }
}

/// The full paths that match a PATH argument.
#[derive(Clone, Default)]
pub(crate) struct Find {
    pub path: String,
}

impl Find {
    pub(crate) fn of(path: &str) -> Find {
        Find { path: path.to_owned() }
    }
}

impl Request for Find {
    type Response = api::Found;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/find";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)
    }
}

/// The explanation of a child's state.
#[derive(Clone, Default)]
pub struct Why {
    pub path: String,
    /// The UTC offset of the times in the text, in seconds.
    pub zone: Option<i32>,
}

impl Why {
    pub fn of(path: &str) -> Why {
        Why { path: path.to_owned(), ..Why::default() }
    }
}

impl Request for Why {
    type Response = why::Why;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/why";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)?;
        params.number("zone", "a UTC offset in seconds", &mut self.zone)
    }
}

/// Whether everything is up, and which paths are not.
#[derive(Clone, Default)]
pub struct Up {
    pub(crate) path: String,
}

impl Up {
    pub fn of(path: &str) -> Up {
        Up { path: path.to_owned() }
    }
}

impl Request for Up {
    type Response = api::Up;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/up";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        Ok(())
    }
}

/// Waits until everything is up, or something will not come up.
#[derive(Clone, Default)]
pub struct Wait {
    pub path: String,
    /// How long a failed service may take to be retried.
    pub retries_within: Option<Duration>,
    /// Whether a service counts as up before it has run for its `min_uptime`.
    pub ready_only: bool,
}

impl Request for Wait {
    type Response = Lines;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/wait";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        params.duration("retries_within", "a duration such as 30s", &mut self.retries_within)?;
        params.flag("ready_only", &mut self.ready_only)
    }
}

/// The recent events. With `follow`, the response is JSON lines instead, and continues with new
/// events.
#[derive(Clone, Default)]
pub struct Events {
    pub path: String,
    pub since: Option<u64>,
    /// How many of the last events are wanted.
    pub n: Option<usize>,
    pub follow: bool,
}

impl Events {
    pub fn of(path: &str) -> Events {
        Events { path: path.to_owned(), ..Events::default() }
    }
}

impl Request for Events {
    type Response = Vec<FactLine>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/events";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        params.timestamp("since", &mut self.since)?;
        params.number("n", "a number", &mut self.n)?;
        params.flag("follow", &mut self.follow)
    }
}

/// One of the two output streams of a service.
#[derive(Clone, Copy)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

impl OutputStream {
    pub fn named(name: &str) -> Option<OutputStream> {
        [OutputStream::Stdout, OutputStream::Stderr].into_iter().find(|it| it.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            OutputStream::Stdout => "stdout",
            OutputStream::Stderr => "stderr",
        }
    }
}

/// The last lines of output. With `follow` or `file`, the response is JSON lines instead.
#[derive(Clone, Default)]
pub struct Logs {
    pub paths: Vec<String>,
    /// The number of lines, or with `file` of bytes. The default is 10.
    pub n: Option<usize>,
    pub follow: bool,
    /// The stream whose log file is sent, as JSON strings.
    pub file: Option<OutputStream>,
}

impl Logs {
    pub fn of(path: &str) -> Logs {
        Logs { paths: vec![path.to_owned()], ..Logs::default() }
    }
}

impl Request for Logs {
    type Response = Vec<Line>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/logs";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.paths("path", &mut self.paths);
        params.number("n", "a number", &mut self.n)?;
        params.flag("follow", &mut self.follow)?;
        let show = |stream: &OutputStream| stream.name().to_owned();
        params.value("file", "stdout or stderr", OutputStream::named, show, &mut self.file)
    }
}

/// Where the output of each service is stored.
#[derive(Clone, Default)]
pub struct LogStores {
    pub paths: Vec<String>,
}

impl Request for LogStores {
    type Response = Vec<Store>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/logs/stores";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.paths("path", &mut self.paths);
        Ok(())
    }
}

/// The settings in effect, with their origins.
#[derive(Clone, Default)]
pub struct Settings;

impl Request for Settings {
    type Response = Vec<Setting>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/settings";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// The open problems and the silences.
#[derive(Clone, Default)]
pub struct Problems;

impl Request for Problems {
    type Response = ProblemList;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/problems";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// The services that a stop, a restart or a crash of a child would interrupt.
#[derive(Clone, Default)]
pub struct Impact {
    pub(crate) path: String,
}

impl Impact {
    pub fn of(path: &str) -> Impact {
        Impact { path: path.to_owned() }
    }
}

impl Request for Impact {
    type Response = api::Impact;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/impact";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)
    }
}

/// The commands that apply to each child, and the commands that undo them.
#[derive(Clone, Default)]
pub(crate) struct Actions {
    pub path: String,
}

impl Actions {
    pub(crate) fn of(path: &str) -> Actions {
        Actions { path: path.to_owned() }
    }
}

impl Request for Actions {
    type Response = Vec<api::Offer>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/actions";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        Ok(())
    }
}
