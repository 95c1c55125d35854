//! Collects the secrets in a readiness or health check, because `systemctl status` shows its text
//! to every user.
//!
//! They are the values of variables with a secret name, and whatever [`woodward_model::util::secrets`]
//! recognises in the check's arguments. The output of a failed check may repeat them in any form.

use woodward_model::plan::{Health, Probe};
use woodward_model::tree::{is_secret_name, secrets_among};

/// Returns the secrets in the arguments of a readiness probe and a health check. `named` lists
/// additional secret variables.
pub(super) fn collect(
    probe: Option<&Probe>,
    health: Option<&Health>,
    named: &[String],
) -> Vec<String> {
    let checked = health.and_then(Health::probe);
    let words: Vec<&str> =
        [probe, checked].into_iter().flatten().flat_map(probe_arguments).collect();
    // A shorter value, such as that of `SHLVL`, would match unrelated text.
    let variables = variables()
        .filter(|(name, value)| is_secret_name(name) || named.contains(name) && value.len() >= 4);
    let mut secrets: Vec<String> = variables.map(|(_, value)| value).collect();
    secrets.retain(|secret| !secret.is_empty() && words.iter().any(|word| word.contains(secret)));
    secrets.extend(woodward_model::util::secrets::in_arguments(&words));
    secrets
}

/// Masks a line that a check has printed. Any variable may come from an environment file, so all
/// are treated so.
pub(super) fn hide_in_output(line: &str) -> String {
    woodward_model::util::secrets::hide(&secrets_among(&variables().collect::<Vec<_>>()), line)
}

fn variables() -> impl Iterator<Item = (String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

fn probe_arguments(probe: &Probe) -> Vec<&str> {
    match probe {
        Probe::Exec(command) => command.iter().map(String::as_str).collect(),
        Probe::Http { url: word, .. }
        | Probe::Tcp(word)
        | Probe::Log(word)
        | Probe::Corbaloc(word) => {
            vec![word]
        }
        Probe::Notify | Probe::Fd(_) | Probe::Unix(_) | Probe::File { .. } => Vec::new(),
    }
}
