//! Pacemaker's own programs: asked, and told.
#![allow(
    clippy::disallowed_methods,
    reason = "a verb in the foreground waits for them; they are no services"
)]

use std::process::{Command, Stdio};

/// What one of them answers; the error is a clause with its name.
pub fn tool(program: &str, words: &[&str]) -> Result<String, String> {
    let told = Command::new(program).args(words).stdin(Stdio::null()).output();
    let told = told.map_err(|error| format!("{program}: {error}"))?;
    match told.status.success() {
        true => Ok(String::from_utf8_lossy(&told.stdout).into_owned()),
        false => {
            let output = [told.stderr, told.stdout].concat();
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
}

/// The number in the register that every start of a tree has raised: its fencing token; 0 before the first. A register that
/// does not answer is an error, for from 0 on the number would fall.
pub fn token(tree: &str) -> Result<u64, String> {
    let name = token_name(tree);
    let asked = ["--type", "crm_config", "--name", &name, "--query", "--quiet", "--default", "0"];
    let known = tool("crm_attribute", &asked)?;
    known.trim().parse().map_err(|_| format!("{name} is not a number: {:?}", known.trim()))
}

/// Raises it.
pub fn set_token(tree: &str, token: u64) -> Result<(), String> {
    let name = token_name(tree);
    let token = token.to_string();
    tool("crm_attribute", &["--type", "crm_config", "--name", &name, "--update", &token]).map(drop)
}

fn token_name(tree: &str) -> String {
    format!("woodward-token-{}", super::config::name(tree))
}

/// The attribute of a node in which a tree leaves its last words there.
pub fn last_words(tree: &str) -> String {
    format!("woodward-gave-up-{}", super::config::name(tree))
}
