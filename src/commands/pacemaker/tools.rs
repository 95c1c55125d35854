//! Runs Pacemaker's command-line tools.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command waits for these tools; they are not services"
)]

use std::process::{Command, Stdio};

/// Runs a tool and returns its standard output. The error names the tool and quotes its last line
/// of output.
pub(crate) fn run_tool(program: &str, words: &[&str]) -> Result<String, String> {
    let finished = Command::new(program).args(words).stdin(Stdio::null()).output();
    let finished = finished.map_err(|error| format!("{program}: {error}"))?;
    if finished.status.success() {
        Ok(String::from_utf8_lossy(&finished.stdout).into_owned())
    } else {
        let output = [finished.stderr, finished.stdout].concat();
        let output = String::from_utf8_lossy(&output);
        let why = output
            .lines()
            .map(str::trim)
            .rfind(|line| !line.is_empty())
            .unwrap_or("it failed")
            .to_owned();
        Err(format!("{program}: {why}"))
    }
}

/// Returns a tree's fencing token: a cluster property that each start increases, or 0 before the
/// first start.
///
/// A failed query is an error, because starting again from 0 would make the token decrease.
pub(crate) fn token(tree: &str) -> Result<u64, String> {
    let name = token_name(tree);
    let asked = ["--type", "crm_config", "--name", &name, "--query", "--quiet", "--default", "0"];
    let known = run_tool("crm_attribute", &asked)?;
    known.trim().parse().map_err(|_| format!("{name} is not a number: {:?}", known.trim()))
}

/// Stores a tree's new fencing token.
pub(crate) fn set_token(tree: &str, token: u64) -> Result<(), String> {
    let name = token_name(tree);
    let token = token.to_string();
    run_tool("crm_attribute", &["--type", "crm_config", "--name", &name, "--update", &token])
        .map(drop)
}

/// Records who stopped a tree and why. The note carries the current fencing token, so it is void
/// once the tree has been started again by any means.
pub(crate) fn set_stop_note(tree: &str, note: &str) -> Result<(), String> {
    let name = stop_note_name(tree);
    let value = format!("{} {note}", token(tree)?);
    run_tool("crm_attribute", &["--type", "crm_config", "--name", &name, "--update", &value])
        .map(drop)
}

/// Returns the note that was recorded when the tree was stopped under this fencing token.
pub(crate) fn stop_note(tree: &str, token: u64) -> Option<String> {
    let name = stop_note_name(tree);
    let value =
        run_tool("crm_attribute", &["--type", "crm_config", "--name", &name, "--query", "--quiet"]);
    value.ok()?.trim().strip_prefix(&format!("{token} ")).map(str::to_owned)
}

fn stop_note_name(tree: &str) -> String {
    format!("woodward-stopped-{}", super::config::resource_id(tree))
}

fn token_name(tree: &str) -> String {
    format!("woodward-token-{}", super::config::resource_id(tree))
}

/// Returns the name of the node attribute that records why a tree gave up on that node.
pub(crate) fn gave_up_attribute(tree: &str) -> String {
    format!("woodward-gave-up-{}", super::config::resource_id(tree))
}
