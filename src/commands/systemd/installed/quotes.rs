//! What an alert adds about a native service: its last lines of output, and its runbook.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use woodward_formats::units::read::Loaded;
use woodward_formats::units::{Scope, private_environment};
use woodward_host::record::format::printable;
use woodward_model::safe_path;
use woodward_model::tree::secrets_in_variable;
use woodward_model::tree::service::environment_file;
use woodward_model::util::secrets::{hide, names_a_secret};

use super::nodes::arguments;
use super::{Installed, Node};

/// The number of lines that are read, of which the messages of woodward's own helpers are left out.
const READ_LINES: usize = 50;
const QUOTED_LINES: usize = 5;

impl Installed {
    /// Returns the URL of the instructions for a service.
    pub(crate) fn runbook(&self, node: &Node) -> Option<String> {
        let unit = self.model.unit(&node.unit)?;
        Some(unit.name.expand(&unit.last("X-Woodward", "Runbook")?.value).0)
    }

    /// Returns the last lines that a service has written to the journal, without secrets and
    /// control characters.
    #[allow(clippy::disallowed_methods, reason = "a client runs journalctl and waits for it")]
    pub(crate) fn last_lines(&self, node: &Node) -> Vec<String> {
        let Some(unit) = self.model.unit(&node.unit) else { return Vec::new() };
        let field = if self.scope == Scope::User { "_SYSTEMD_USER_UNIT" } else { "_SYSTEMD_UNIT" };

        let mut command = std::process::Command::new("journalctl");
        command.args(["--quiet", "--boot", "--output=cat", &format!("--lines={READ_LINES}")]);
        let output = command.arg(format!("{field}={}", node.unit)).output();
        let output =
            String::from_utf8_lossy(&output.map(|it| it.stdout).unwrap_or_default()).into_owned();

        let is_of_helper = |line: &&str| self.nodes.iter().any(|node| line.starts_with(&node.unit));
        let lines: Vec<&str> = output.lines().filter(|line| !is_of_helper(line)).collect();

        let secrets = self.secrets(unit);
        let last = &lines[lines.len().saturating_sub(QUOTED_LINES)..];
        last.iter().map(|line| printable(&hide(&secrets, line)).into_owned()).collect()
    }

    /// Returns the values that may be secrets of a service. A unit does not say which of its values
    /// came from a secret, but its file is private if any did.
    fn secrets(&self, unit: &Loaded) -> Vec<String> {
        let shown = self
            .manager()
            .properties("FragmentPath", [unit.name.full.as_str()])
            .unwrap_or_default();
        let path = Path::new(shown.first().map_or("", |state| state.get("FragmentPath")));
        let file = std::fs::metadata(path).ok();
        let is_private = file.is_none_or(|file| file.permissions().mode() & 0o004 == 0);

        let mut secrets = if is_private { arguments(unit, "ExecStart") } else { Vec::new() };
        for (_, word) in unit.words("Service", "Environment") {
            let text = unit.name.expand(&word.text).0;
            let Some((name, value)) = text.split_once('=') else { continue };
            if is_private || names_a_secret(name) {
                secrets.push(value.to_owned());
            }
            secrets.extend(secrets_in_variable(name, value));
        }

        let own_name = path.file_name().unwrap_or_default().to_string_lossy();
        let private_file = path.with_file_name(private_environment::file_name(&own_name));
        let bytes = safe_path::read(&private_file).unwrap_or_default();
        for (name, value) in private_environment::variables(&String::from_utf8_lossy(&bytes)) {
            secrets.extend(secrets_in_variable(&name, &value));
        }

        for line in unit.all("X-Woodward", "EnvironmentFile") {
            let path = unit.name.expand(line.value.trim_start_matches('-')).0;
            let bytes = safe_path::read(path.as_ref()).unwrap_or_default();
            for (name, value) in environment_file::values_of(&bytes).into_iter().flatten() {
                if names_a_secret(&name) || value.len() >= 8 {
                    secrets.push(value);
                }
            }
        }

        for line in unit.all("Service", "LoadCredential") {
            if let Some((_, path)) = unit.name.expand(&line.value).0.split_once(':') {
                let bytes = safe_path::read(path.as_ref()).unwrap_or_default();
                secrets.push(String::from_utf8_lossy(&bytes).into_owned());
            }
        }

        // A shorter value would match unrelated text.
        secrets.retain(|secret| secret.len() >= 4);
        secrets
    }
}
