//! Converts one Compose service. This module handles the keys that apply with and without a container.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::super::dotenv;
use super::Project;
use super::container::{is_container, non_empty_text};
use super::yaml::{Node as Yaml, Value};
use crate::tree::write::{Node, list, string, table};
use crate::values::durations;
use crate::values::quantities;

/// The keys that are converted for a service without a container.
const HOST_SERVICE_KEYS: &[&str] = &[
    "command",
    "depends_on",
    "entrypoint",
    "env_file",
    "environment",
    "healthcheck",
    "profiles",
    "restart",
    "scale",
    "stop_grace_period",
    "stop_signal",
    "user",
    "working_dir",
];

/// The health check of a service.
struct HealthCheck {
    probe: Vec<String>,
    every: Duration,
    timeout: Duration,
    misses: u64,
    start_after: Duration,
}

/// Returns the services that `service` waits for, each with its condition. This includes the services in
/// `links` and `volumes_from`.
pub fn dependencies(service: &Yaml) -> Vec<(&str, &str)> {
    let given = service.get("depends_on");
    let mut all: Vec<(&str, &str)> = match given.map(|given| &given.value) {
        Some(Value::Map(pairs)) => pairs
            .iter()
            .map(|(name, given)| {
                (&**name, given.get("condition").and_then(Yaml::text).unwrap_or("service_started"))
            })
            .collect(),
        _ => given.into_iter().flat_map(Yaml::texts).map(|name| (name, "service_started")).collect(),
    };
    let mounted = volumes_from(service).into_iter().filter(|from| !from.starts_with("container:"));
    let mounted = mounted.map(|from| from.split_once(':').map_or(from, |(name, _)| name));
    for name in links(service).into_iter().map(|(name, _)| name).chain(mounted) {
        if all.iter().all(|(known, _)| *known != name) {
            all.push((name, "service_started"));
        }
    }
    all
}

/// Returns the linked services, each with its alias.
pub fn links(service: &Yaml) -> Vec<(&str, &str)> {
    let all = service.get("links").map(Yaml::texts).unwrap_or_default();
    all.into_iter().map(|link| link.split_once(':').unwrap_or((link, link))).collect()
}

/// Returns the entries of `volumes_from`, each of the form `SERVICE[:MODE]` or `container:NAME[:MODE]`.
pub fn volumes_from(service: &Yaml) -> Vec<&str> {
    service.get("volumes_from").map(Yaml::texts).unwrap_or_default()
}

/// Returns how many containers a service has.
pub fn replicas(service: &Yaml) -> u32 {
    let replicas = service.get("scale").or_else(|| service.get("deploy")?.get("replicas"));
    let count = replicas.and_then(Yaml::text).and_then(|text| text.parse::<u128>().ok());
    count.map_or(1, |count| u32::try_from(count).unwrap_or(u32::MAX))
}

impl Project<'_> {
    /// Converts a service into one child per replica.
    pub(super) fn convert_service(&mut self, name: &str, service: &Yaml, networks: bool) -> Vec<Node> {
        let count = replicas(service);
        if count == 0 {
            self.note(service.line, name, "the service has 0 replicas, so it is not in the tree");
        }
        if count > 1 && non_empty_text(service, "container_name").is_some() {
            // Each replica would remove the container of the previous one.
            self.error(service.line, format!("{name}: {count} containers cannot share one container_name"));
        }
        let child = self.child_ids[name].clone();
        let mut nodes = Vec::new();
        for number in 1..=count {
            let id = if count == 1 { child.clone() } else { format!("{child}-{number}") };
            let before = (self.out.left.len(), self.out.notes.len());
            let mut node = Node { id, ..Node::default() };
            self.convert_replica(name, service, number, &mut node);
            if networks && is_container(service) {
                node.after.insert(0, "networks".to_owned());
            }
            if number > 1 {
                self.out.left.truncate(before.0);
                self.out.notes.truncate(before.1);
                node.comments.clear();
            }
            if let Err(exceeded) = self.totals.add_service(&node) {
                self.error(service.line, exceeded);
                break;
            }
            nodes.push(node);
        }
        nodes
    }

    fn convert_replica(&mut self, name: &str, service: &Yaml, number: u32, node: &mut Node) {
        for (other, _) in dependencies(service) {
            match self.child_ids.get(other).cloned() {
                Some(child) => node.after.extend(self.replica_ids(other, &child)),
                None => self.error(service.line, format!("{name} depends on {other}: no such service")),
            }
        }
        let container = is_container(service).then(|| self.container_name(name, service, number));
        match &container {
            Some(container) => self.convert_container(name, service, container, node),
            None => self.convert_host_command(name, service, node),
        }
        if let Some(profiles) = service.get("profiles").filter(|profiles| !profiles.texts().is_empty()) {
            super::super::disable_autostart(node);
            let what = format!("{name}: profiles {}", profiles.texts().join(", "));
            self.note(profiles.line, &what, super::super::NO_AUTOSTART_NOTE);
        }
        self.convert_restart(name, service, node);
        self.convert_stop(service, node);
        if let Some(check) = self.health_check(service) {
            let probe = list(&check.probe);
            if self.awaited_healthy.contains(name) {
                let within =
                    (check.start_after + check.every * check.misses as u32).max(Duration::from_secs(60));
                node.set(
                    "ready",
                    table([("exec", probe.clone()), ("within", string(&durations::show(within)))]),
                );
            }
            let time = |time: Duration| string(&durations::show(time));
            let mut health = vec![
                ("exec", probe),
                ("every", time(check.every)),
                ("timeout", time(check.timeout)),
                ("misses", check.misses.to_string()),
            ];
            if !check.start_after.is_zero() {
                health.push(("start_after", time(check.start_after)));
            }
            node.set("health", table(health));
        } else if self.awaited_healthy.contains(name) {
            self.note(
                service.line,
                name,
                "other services wait for this one to be healthy, but the file defines no health check for it, so they wait only until it is running",
            );
        }
    }

    /// Returns the child IDs of all replicas of a service.
    fn replica_ids(&self, name: &str, child: &str) -> Vec<String> {
        let service = self.document.get("services").and_then(|services| services.get(name));
        match service.map_or(1, replicas) {
            1 => vec![child.to_owned()],
            count => (1..=count).map(|number| format!("{child}-{number}")).collect(),
        }
    }

    /// Converts a service without an image into a command that runs on the host.
    fn convert_host_command(&mut self, name: &str, service: &Yaml, node: &mut Node) {
        let mut words = self.arguments(service, "entrypoint");
        words.extend(self.arguments(service, "command"));
        if words.is_empty() {
            self.error(service.line, format!("{name} has neither an image nor a command"));
        }
        node.set("command", list(words));
        let directory = service.get("working_dir").and_then(Yaml::text).unwrap_or(".");
        node.set("working_directory", string(&self.request.path_in_tree(&self.directory.join(directory))));
        self.convert_environment(service, node);
        if let Some(user) = non_empty_text(service, "user") {
            let (user, group) =
                user.split_once(':').map_or((user, None), |(user, group)| (user, Some(group)));
            node.set("user", string(user));
            group.into_iter().for_each(|group| node.set("group", string(group)));
        }
        for (key, value) in service.pairs() {
            if !HOST_SERVICE_KEYS.contains(&&**key) && !key.starts_with("x-") {
                self.skip(
                    node,
                    value.line,
                    key,
                    "this key applies only to containers, and the service has no image",
                );
            }
        }
    }

    /// Returns the arguments in `command` or `entrypoint`. A single string is split as a shell would split
    /// it.
    pub(super) fn arguments(&mut self, service: &Yaml, key: &str) -> Vec<String> {
        let Some(given) = service.get(key) else { return Vec::new() };
        let Some(text) = given.text() else { return given.texts().into_iter().map(str::to_owned).collect() };
        shlex::split(text).unwrap_or_else(|| {
            self.error(given.line, format!("{key}: a quote is never closed"));
            Vec::new()
        })
    }

    /// Sets `environment` and `environment_file`. Variables that are passed through from woodward's
    /// environment are not included.
    pub(super) fn convert_environment(&mut self, service: &Yaml, node: &mut Node) {
        let (files, differing) = self.env_files(service);
        if !files.is_empty() {
            node.set("environment_file", list(files));
        }
        let said = self.variables(service);
        let differing = differing.iter().filter(|(name, _)| said.iter().all(|(known, _)| known != name));
        let pairs = said.iter().filter_map(|(name, value)| Some((*name, string((*value)?))));
        let pairs: Vec<_> = pairs.chain(differing.map(|(name, value)| (&**name, string(value)))).collect();
        if !pairs.is_empty() {
            node.set("environment", table(pairs));
        }
    }

    /// Returns the entries of `environment`. A name without a value passes that variable through. Compose can
    /// also take it from `.env`, which woodward will not read, so such a value is filled in here.
    pub(super) fn variables<'a>(&'a self, service: &'a Yaml) -> Vec<(&'a str, Option<&'a str>)> {
        let known = |name: &str| {
            let value = self.dotenv.get(name)?;
            let own = self.request.environment.get(name);
            own.is_none_or(|own| own == value).then_some(value.as_str())
        };
        let pairs = service.get("environment").map(Yaml::assignments).unwrap_or_default();
        pairs.into_iter().map(|(name, value)| (name, value.or_else(|| known(name)))).collect()
    }

    /// Returns the `environment_file` entries for the tree, with `-` before each file that may be missing.
    /// Also returns the variables that woodward would parse differently than Compose.
    fn env_files(&mut self, service: &Yaml) -> (Vec<String>, BTreeMap<String, String>) {
        let mut differing = BTreeMap::new();
        let Some(given) = service.get("env_file") else { return (Vec::new(), differing) };
        let entries = match &given.value {
            Value::List(entries) => entries.clone(),
            _ => vec![given.clone()],
        };
        let mut files = Vec::new();
        for entry in entries {
            let Some(name) = entry.text().or_else(|| entry.get("path").and_then(Yaml::text)) else {
                continue;
            };
            let optional = entry.get("required").and_then(Yaml::text) == Some("false");
            let file = self.host_file(name);
            if !file.is_file() && !optional {
                self.note(
                    entry.line,
                    name,
                    "this file does not exist; until it is created, the service starts without these variables",
                );
            }
            if file.is_file() {
                self.collect_differing_variables(service, &entry, name, &mut differing);
            }
            let path = self.request.path_in_tree(&file);
            self.out.reads.push(file.clone());
            files.push(if optional || !file.is_file() { format!("-{path}") } else { path });
        }
        (files, differing)
    }

    /// Adds to `differing` the variables of a file that woodward would parse differently. Removes the entries
    /// of earlier files that this file overrides.
    fn collect_differing_variables(
        &mut self,
        service: &Yaml,
        entry: &Yaml,
        name: &str,
        differing: &mut BTreeMap<String, String>,
    ) {
        let said = self.variables(service).into_iter();
        let mut known: BTreeMap<String, String> =
            said.filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned()))).collect();
        known.extend(self.dotenv.clone());
        known.extend(self.request.environment.clone());
        let is_raw = entry.get("format").and_then(Yaml::text) == Some("raw");
        let read = super::super::text::read(&self.host_file(name)).and_then(|text| match is_raw {
            true => Ok(dotenv::read_raw(&text)),
            false => dotenv::read(&text, &known),
        });
        let all = match read {
            Ok(all) => all,
            Err(why) => {
                return self.note(
                    entry.line,
                    name,
                    &format!("Compose could not read this file either: {why}"),
                );
            }
        };
        let mut names = Vec::new();
        for one in all {
            differing.remove(&one.name);
            if !one.same_in_woodward {
                names.push(one.name.clone());
                differing.insert(one.name, one.value);
            }
        }
        if !names.is_empty() {
            let why = format!(
                "woodward would parse {} differently from Compose, so its values were copied into the tree file; if they are secret, restrict the tree file's permissions",
                names.join(", ")
            );
            self.note(entry.line, name, &why);
        }
    }

    fn convert_restart(&mut self, name: &str, service: &Yaml, node: &mut Node) {
        if self.awaited_completed.contains(name) {
            return node.set("kind", string("oneshot"));
        }
        let policy = service.get("deploy").and_then(|deploy| deploy.get("restart_policy"));
        let condition = policy.map(|policy| policy.get("condition").and_then(Yaml::text).unwrap_or("any"));
        let given = service.get("restart").and_then(Yaml::text).or(condition).unwrap_or("no");
        let (kind, count) = given.split_once(':').map_or((given, None), |(kind, count)| (kind, Some(count)));
        match kind {
            "always" | "unless-stopped" | "any" => {}
            "on-failure" => {
                node.set("restart", string("transient"));
                if let Some(count) = count.and_then(|count| count.parse::<u32>().ok()) {
                    node.set("limit", format!("{{ intensity = {count}, period = \"1h\" }}"));
                }
            }
            "no" | "false" | "none" | "" => node.set("restart", string("temporary")),
            _ => self.error(
                service.line,
                format!("{name}: restart: {given}: expected no, always, on-failure or unless-stopped"),
            ),
        }
    }

    fn convert_stop(&mut self, service: &Yaml, node: &mut Node) {
        let given = service.get("stop_grace_period");
        let grace =
            given.map_or(Some(Duration::from_secs(10)), |given| duration(given.text().unwrap_or_default()));
        let Some(grace) = grace else {
            return self.error(
                given.map_or(0, |given| given.line),
                "stop_grace_period: expected a duration such as 1m30s",
            );
        };
        if given.is_some() {
            node.set("shutdown", string(&durations::show(grace)));
        }
        if let Some(signal) = non_empty_text(service, "stop_signal") {
            let name = signal
                .parse()
                .map_or_else(|_| format!("SIG{}", signal.trim_start_matches("SIG")), quantities::signal_name);
            node.set("stop", table([("signal", string(&name))]));
        }
    }

    fn health_check(&mut self, service: &Yaml) -> Option<HealthCheck> {
        let given = service.get("healthcheck")?;
        if given.get("disable").and_then(Yaml::text) == Some("true") {
            return None;
        }
        let Some(test) = given.get("test") else {
            self.note(
                given.line,
                "healthcheck",
                "the healthcheck has no `test`, and the import cannot read the image's own health check; add a `health` key to this service in the tree file",
            );
            return None;
        };
        let words = test.texts();
        let shell = |script: &str| vec!["/bin/sh".to_owned(), "-c".to_owned(), script.to_owned()];
        let probe = match (&test.value, &words[..]) {
            (Value::Text(script), _) => shell(script),
            (_, ["NONE"]) | (_, []) => return None,
            (_, ["CMD-SHELL", rest @ ..]) => shell(&rest.join(" ")),
            (_, ["CMD", rest @ ..]) => rest.iter().map(|word| (*word).to_owned()).collect(),
            _ => {
                self.error(test.line, "healthcheck: test must begin with CMD, CMD-SHELL or NONE");
                return None;
            }
        };
        let mut time = |key: &str, default: u64| {
            let given = given.get(key);
            let text = given.and_then(Yaml::text);
            let time = text.map_or(Some(Duration::from_secs(default)), duration);
            // The bound keeps the interval from overflowing when it is multiplied by the retries.
            time.filter(|time| u32::try_from(time.as_secs()).is_ok()).unwrap_or_else(|| {
                self.error(
                    given.map_or(0, |given| given.line),
                    format!("healthcheck: {key}: expected a duration such as 1m30s"),
                );
                Duration::ZERO
            })
        };
        let (every, timeout, start_after) =
            (time("interval", 30), time("timeout", 30), time("start_period", 0));
        let misses =
            given.get("retries").and_then(Yaml::text).and_then(|text| text.parse().ok()).unwrap_or(3);
        Some(HealthCheck { probe, every, timeout, misses: u64::clamp(misses, 1, 1000), start_after })
    }

    /// Resolves a host path as Compose does, and formats it for the tree file.
    pub(super) fn host_path(&self, path: &str) -> String {
        self.request.path_in_tree(&self.host_file(path))
    }

    fn host_file(&self, path: &str) -> PathBuf {
        let home = self.request.environment.get("HOME").map(String::as_str).unwrap_or("/root");
        match path.strip_prefix('~') {
            Some(rest) => PathBuf::from(format!("{home}{rest}")),
            None => self.directory.join(path),
        }
    }
}

/// Parses a Compose duration such as `1m30s`, `1.5s`, `500ms` or `90`.
fn duration(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Some(Duration::from_secs(seconds));
    }
    let (mut total, mut rest) = (0.0, text);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !(c.is_ascii_digit() || c == '.'))?;
        let number: f64 = rest[..digits].parse().ok()?;
        let end = rest[digits..].find(|c: char| c.is_ascii_digit()).map_or(rest.len(), |end| digits + end);
        total += number
            * match &rest[digits..end] {
                "us" | "µs" => 0.001,
                "ms" => 1.0,
                "s" => 1_000.0,
                "m" => 60_000.0,
                "h" => 3_600_000.0,
                _ => return None,
            };
        rest = &rest[end..];
    }
    (!text.is_empty()).then(|| Duration::from_millis(total.round() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_like_in_go() {
        let check = |text: &str, expected: Option<u64>| {
            assert_eq!(duration(text), expected.map(Duration::from_millis), "{text}");
        };
        check("1m30s", Some(90_000));
        check("1.5s", Some(1500));
        check("500ms", Some(500));
        check("90", Some(90_000));
        check("", None);
        check("1 minute", None);
    }
}
