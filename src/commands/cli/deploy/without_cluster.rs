//! Replaces the cluster lookups of the shared commands in the small build, where every tree runs on
//! this host.

use woodward_model::util::report::{Code, Failure};
use woodward_server::control::client::{Client, Endpoint};

use crate::cli::control::act::RequestArgs;

pub(crate) fn remote_group_lines(_: &Client, _: &Endpoint) -> Vec<String> {
    Vec::new()
}

pub(crate) fn refuse_on_standby(
    _: &Client,
    _: &[&str],
    _: impl Fn(&str) -> String,
) -> Result<(), Failure> {
    Ok(())
}

pub(crate) fn check_group_stop(_: &Client, _: &Endpoint, _: &str) -> Result<(), Failure> {
    Ok(())
}

pub(crate) fn locate_remote(_: &Client, _: &Endpoint, _: &str) -> Option<(String, String)> {
    None
}

pub(crate) fn locate_remote_in_any(_: &Client, _: &str) -> Option<(String, String)> {
    None
}

pub(crate) fn explain_not_found(_: &Client, _: &str, problem: Failure) -> Failure {
    problem
}

pub(crate) fn start_unplaced_group(_: &str, _: RequestArgs) -> Option<Result<Code, Failure>> {
    None
}
