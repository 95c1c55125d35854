//! The requests about a failover cluster.

use std::fmt;
use std::time::Duration;

use http::Method;
use woodward_host::record::events::fact::FactLine;
use woodward_model::util::report::Failure;

use super::Requester;
use crate::cluster::fence_checks::FenceCheck;
use crate::control::api::{Params, Request};
use crate::control::cluster::condition::ClusterReport;
use crate::control::cluster::status::Foretold;

/// The cluster status as this node sees it.
#[derive(Clone, Default)]
pub struct Cluster;

impl Request for Cluster {
    type Response = ClusterReport;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/cluster";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// The cluster events and service starts in this node's whole history, for an audit.
#[derive(Clone, Default)]
pub struct ClusterRecord;

impl Request for ClusterRecord {
    type Response = Vec<FactLine>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/cluster/record";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// Where the failover groups would go if some nodes failed.
#[derive(Clone, Default)]
pub struct Foresee {
    pub dead: Vec<String>,
}

impl Request for Foresee {
    type Response = Vec<Foretold>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/cluster/foresee";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let mut list = self.dead.join(",");
        params.required("dead", &mut list)?;
        self.dead = list.split(',').map(str::to_owned).collect();
        Ok(())
    }
}

/// Tests the fence agents of a node without changing its power state.
#[derive(Clone, Default)]
pub struct TestFenceAgents {
    pub node: String,
}

impl Request for TestFenceAgents {
    type Response = Vec<FenceCheck>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/cluster/fence";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("node", &mut self.node)
    }
}

/// What an operator can ask of a cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum ClusterVerb {
    #[default]
    Move,
    Drain,
    Undrain,
    Maintenance,
    Pause,
    Forgive,
    Stop,
    Start,
    Confirm,
    Remove,
    Restored,
}

impl ClusterVerb {
    const ALL: [ClusterVerb; 11] = [
        ClusterVerb::Move,
        ClusterVerb::Drain,
        ClusterVerb::Undrain,
        ClusterVerb::Maintenance,
        ClusterVerb::Pause,
        ClusterVerb::Forgive,
        ClusterVerb::Stop,
        ClusterVerb::Start,
        ClusterVerb::Confirm,
        ClusterVerb::Remove,
        ClusterVerb::Restored,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            ClusterVerb::Move => "move",
            ClusterVerb::Drain => "drain",
            ClusterVerb::Undrain => "undrain",
            ClusterVerb::Maintenance => "maintenance",
            ClusterVerb::Pause => "pause",
            ClusterVerb::Forgive => "forgive",
            ClusterVerb::Stop => "stop",
            ClusterVerb::Start => "start",
            ClusterVerb::Confirm => "confirm",
            ClusterVerb::Remove => "remove",
            ClusterVerb::Restored => "restored",
        }
    }
}

impl fmt::Display for ClusterVerb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An operator's command. The response comes once it is stored in the cluster state.
#[derive(Clone, Default)]
pub struct ClusterCommand {
    pub verb: ClusterVerb,
    pub group: Option<String>,
    pub node: Option<String>,
    /// Whether `maintenance` begins or ends.
    pub on: bool,
    /// How long a `pause` lasts, or `None` if that is missing or invalid.
    pub lasts: Option<Duration>,
    /// Whether to interrupt busy services instead of waiting for them.
    pub now: bool,
    pub requester: Requester,
}

impl Request for ClusterCommand {
    type Response = ();
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/cluster/{verb}";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let mut name = self.verb.to_string();
        params.argument(&mut name);
        self.verb =
            ClusterVerb::ALL.into_iter().find(|verb| verb.name() == name).ok_or_else(|| {
                Failure::usage(format!("cannot {name}: unknown cluster command"))
                    .hint(ClusterVerb::ALL.map(ClusterVerb::name).join(", "))
            })?;

        let mut millis = self.lasts.map(|lasts| lasts.as_millis().to_string());
        params.optional("lasts", &mut millis);
        self.lasts = millis.and_then(|text| text.parse().ok()).map(Duration::from_millis);

        params.optional("group", &mut self.group);
        params.optional("node", &mut self.node);
        params.flag("on", &mut self.on)?;
        self.requester.declare(params);
        params.flag("now", &mut self.now)
    }
}

impl ClusterCommand {
    pub fn new(verb: ClusterVerb) -> ClusterCommand {
        ClusterCommand { verb, ..ClusterCommand::default() }
    }

    pub fn for_group(verb: ClusterVerb, group: &str) -> ClusterCommand {
        ClusterCommand { group: Some(group.to_owned()), ..ClusterCommand::new(verb) }
    }

    pub fn for_node(verb: ClusterVerb, node: &str) -> ClusterCommand {
        ClusterCommand { node: Some(node.to_owned()), ..ClusterCommand::new(verb) }
    }
}
