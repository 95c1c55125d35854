//! The models of the store and the keeper, which the model checker and the simulation share.
#![allow(unused)] // Each of the two test programs uses only part of this module.

pub mod keeper;
pub mod store;

use std::time::Duration;
use woodward_engine::cluster::group::{Failback, Fencing};
use woodward_engine::cluster::{Group, Name};

/// Converts a string to a `Name`.
pub fn name(text: &str) -> Name {
    Name::from(text)
}

/// Returns a group with no special rules.
pub fn group(name: &Name, nodes: &[Name]) -> Group {
    Group {
        name: name.clone(),
        nodes: nodes.to_vec(),
        failback: Failback::Manual,
        fencing: Fencing::None,
        with: Vec::new(),
        apart: Vec::new(),
        failure_timeout: Duration::from_secs(60),
        start_within: None,
        prepares: false,
        priority: 0,
    }
}
