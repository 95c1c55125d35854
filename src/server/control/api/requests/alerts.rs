//! The requests about alerts and their silences.

use std::time::Duration;

use http::Method;
use woodward_host::record::analysis::problems;
use woodward_model::util::report::Failure;

use super::Requester;
use crate::alert::{ChannelStatus, TestResult};
use crate::control::api::{Params, Request};

/// Declares a path, which is empty for everything. On the wire that takes `all`, so that an empty
/// variable in a script does not select everything.
fn declare_selection(params: &mut Params, path: &mut String) -> Result<(), Failure> {
    params.text("path", path);
    let mut all = path.is_empty();
    params.flag("all", &mut all)?;

    if all == path.is_empty() {
        Ok(())
    } else {
        Err(Failure::usage("invalid request: give either `path=` or `all=true`"))
    }
}

/// Silences the alerts at and below a path.
#[derive(Clone, Default)]
pub struct Silence {
    pub path: String,
    pub lasts: Option<Duration>,
    pub requester: Requester,
}

impl Request for Silence {
    type Response = problems::Silence;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/silence";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        declare_selection(params, &mut self.path)?;
        self.requester.declare(params);
        params.duration("for", "a time such as 2h", &mut self.lasts)
    }
}

/// Ends the silences at and below a path, and responds with them.
#[derive(Clone, Default)]
pub struct Unsilence {
    pub path: String,
    pub requester: Requester,
}

impl Request for Unsilence {
    type Response = Vec<problems::Silence>;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/unsilence";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        self.requester.declare(params);
        declare_selection(params, &mut self.path)
    }
}

/// The result of the last delivery through each alert channel.
#[derive(Clone, Default)]
pub struct Alerts;

impl Request for Alerts {
    type Response = Vec<ChannelStatus>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/alerts";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}

/// Sends a test alert, and responds when every channel has answered or timed out.
#[derive(Clone, Default)]
pub struct TestAlert;

impl Request for TestAlert {
    type Response = Vec<TestResult>;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/test-alert";

    fn declare(&mut self, _: &mut Params) -> Result<(), Failure> {
        Ok(())
    }
}
