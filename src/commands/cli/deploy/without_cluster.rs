//! Replaces the cluster lookups of the shared commands in the small build, where every tree runs on
//! this host.

use crate::cli::control::act::RequestArgs;
use crate::control::client::{Client, Endpoint};
use crate::util::report::{Code, Failure};

pub fn remote_group_lines(_: &Client, _: &Endpoint) -> Vec<String> {
    Vec::new()
}

pub fn refuse_on_standby(
    _: &Client,
    _: &[&str],
    _: impl Fn(&str) -> String,
) -> Result<(), Failure> {
    Ok(())
}

pub fn check_group_stop(_: &Client, _: &Endpoint, _: &str) -> Result<(), Failure> {
    Ok(())
}

pub fn locate_remote(_: &Client, _: &Endpoint, _: &str) -> Option<(String, String)> {
    None
}

pub fn locate_remote_in_any(_: &Client, _: &str) -> Option<(String, String)> {
    None
}

pub fn explain_not_found(_: &Client, _: &str, problem: Failure) -> Failure {
    problem
}

pub fn start_unplaced_group(_: &str, _: RequestArgs) -> Option<Result<Code, Failure>> {
    None
}
