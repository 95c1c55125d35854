//! The requests that analyze the history, measure services or inject faults.

use http::Method;
use woodward_host::os::Members;
use woodward_host::record::analysis::availability;
use woodward_host::record::analysis::availability::strips::Strip;
use woodward_host::record::analysis::incidents::{self, MAX_COUNT};
use woodward_model::util::report::Failure;
use woodward_runtime::faults::{Done, Kind};

use crate::control::api::{ChildUsage, Params, Request};

/// The availability figures of each path.
#[derive(Clone, Default)]
pub struct Availability {
    pub path: String,
    pub since: Option<u64>,
}

impl Request for Availability {
    type Response = availability::Availability;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/availability";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        params.timestamp("since", &mut self.since)
    }
}

/// The intervals in which one path was up, down or down on purpose, with reasons.
#[derive(Clone, Default)]
pub(crate) struct Stretches {
    pub path: String,
    pub since: Option<u64>,
}

impl Request for Stretches {
    type Response = Vec<availability::Stretch>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/stretches";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)?;
        params.timestamp("since", &mut self.since)
    }
}

/// A coarse timeline for each path.
#[derive(Clone, Default)]
pub(crate) struct Strips {
    pub path: String,
    pub since: Option<u64>,
}

impl Request for Strips {
    type Response = Vec<Strip>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/strips";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        params.timestamp("since", &mut self.since)
    }
}

/// The failures and commands of a time range, with their consequences.
#[derive(Clone, Default)]
pub struct Incidents {
    pub paths: Vec<String>,
    pub since: Option<u64>,
    pub until: Option<u64>,
    pub n: Option<usize>,
}

impl Incidents {
    pub fn of(path: &str) -> Incidents {
        Incidents { paths: vec![path.to_owned()], ..Incidents::default() }
    }
}

impl Request for Incidents {
    type Response = incidents::Incidents;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/incidents";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.paths("path", &mut self.paths);
        params.timestamp("since", &mut self.since)?;
        params.timestamp("until", &mut self.until)?;

        let expected = format!("a number up to {MAX_COUNT}");
        let parse = |text: &str| text.parse().ok().filter(|count| *count <= MAX_COUNT);
        params.value("n", &expected, parse, usize::to_string, &mut self.n)
    }
}

/// Each child's resource usage, restarts by reason and time to readiness.
#[derive(Clone, Default)]
pub struct Usage {
    pub path: String,
}

impl Request for Usage {
    type Response = Vec<ChildUsage>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/usage";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        Ok(())
    }
}

/// The processes of every generation, or `None` without cgroups. It requires the `chaos` setting.
#[derive(Clone, Default)]
pub struct Processes;

impl Request for Processes {
    type Response = Option<Vec<Members>>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/chaos";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// Injects one fault. It requires the `chaos` setting.
#[derive(Clone, Default)]
pub struct InjectFault {
    pub path: String,
    pub fault: Option<Kind>,
    /// How long the fault lasts, in milliseconds.
    pub time: Option<u64>,
    /// Selects the process, if there are several.
    pub pick: Option<u64>,
    /// The seed of the run, for the event.
    pub seed: Option<u64>,
    /// The number of the fault in that run.
    pub n: Option<u64>,
}

impl Request for InjectFault {
    type Response = Done;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/chaos";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)?;
        let names = Kind::ALL.map(Kind::name).join(", ");
        let show = |kind: &Kind| kind.name().to_owned();
        params.value("fault", &names, Kind::named, show, &mut self.fault)?;
        params.number("time", "a number", &mut self.time)?;
        params.number("pick", "a number", &mut self.pick)?;
        params.number("seed", "a number", &mut self.seed)?;
        params.number("n", "a number", &mut self.n)
    }
}
