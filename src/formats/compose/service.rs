//! Converts one Compose service. This module handles the keys that apply with and without a
//! container.

use std::time::Duration;

use woodward_model::import::{NO_AUTOSTART_NOTE, disable_autostart};
use woodward_model::tree::syntax::write::{Node, list, string, table};
use woodward_model::util::values::{durations, quantities};

use super::yaml::Node as Yaml;
use super::{ImageCheck, Project, words};

/// The keys of `deploy` that only Docker Swarm uses.
const SWARM_KEYS: [&str; 6] =
    ["mode", "placement", "update_config", "rollback_config", "endpoint_mode", "labels"];
/// The note for a key that only Docker Swarm uses.
pub(crate) const SWARM_ONLY: &str =
    "this key is ignored, as in Compose, because only Docker Swarm uses it";
/// The note for a service without `healthcheck` whose image cannot be read.
const UNKNOWN_IMAGE: &str = "the image cannot be read on this host, so a HEALTHCHECK in it is not imported; pull or build the image, and import again";

/// What a service waits for in another one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    Started,
    Healthy,
    Completed,
}

/// When Compose restarts a container.
#[derive(Clone, Copy, PartialEq)]
enum Restart {
    No,
    /// After a failure, at most this many times.
    OnFailure(Option<u32>),
    Always,
}

/// The definition of a service.
pub(crate) struct Service<'a> {
    pub name: &'a str,
    pub yaml: &'a Yaml,
    /// The path of the definition, for messages.
    pub path: String,
}

impl<'a> Service<'a> {
    pub fn new(name: &'a str, yaml: &'a Yaml) -> Service<'a> {
        Service { name, yaml, path: format!("services.{name}") }
    }

    /// Returns the services that this one waits for, including those whose namespaces or volumes it
    /// shares.
    pub fn dependencies(&self) -> Vec<(&'a str, Condition)> {
        let yaml = self.yaml;
        let condition = |text: &str| match text {
            "service_started" => Some(Condition::Started),
            "service_healthy" => Some(Condition::Healthy),
            "service_completed_successfully" => Some(Condition::Completed),
            _ => None,
        };
        let written = yaml.get("depends_on").into_iter().flat_map(Yaml::pairs);
        let mut all: Vec<(&str, Condition)> = written
            .map(|(name, given)| {
                (name, given.parse_of("condition", condition).unwrap_or(Condition::Started))
            })
            .collect();
        if !self.is_container() {
            return all;
        }
        let linked = self.links().into_iter().map(|(name, _)| name);
        for name in linked.chain(self.shares_with()) {
            if all.iter().all(|(known, _)| *known != name) {
                all.push((name, Condition::Started));
            }
        }
        all
    }

    /// Returns the services whose volumes or namespaces this one uses.
    fn shares_with(&self) -> Vec<&'a str> {
        let mounted = self
            .yaml
            .texts_of("volumes_from")
            .into_iter()
            .filter(|from| !from.starts_with("container:"))
            .filter_map(|from| from.trim_start_matches("service:").split(':').next());
        let joined = ["network_mode", "pid", "ipc"]
            .map(|key| self.yaml.text_of(key)?.strip_prefix("service:"));

        mounted.chain(joined.into_iter().flatten()).collect()
    }

    /// Returns the linked services, each with its alias.
    pub fn links(&self) -> Vec<(&'a str, &'a str)> {
        let all = if self.is_container() { self.yaml.texts_of("links") } else { Vec::new() };
        all.into_iter().map(|link| link.split_once(':').unwrap_or((link, link))).collect()
    }

    /// Returns how many containers the service has. If `scale` contradicts `deploy.replicas`, it is
    /// left to be reported.
    pub fn replicas(&self) -> u32 {
        let count =
            |text: &str| Some(u32::try_from(text.parse::<u128>().ok()?).unwrap_or(u32::MAX));
        let replicas =
            self.yaml.get("deploy").and_then(|deploy| deploy.parse_of("replicas", count));
        let agrees = |scale: &u32| replicas.is_none_or(|replicas| replicas == *scale);
        self.yaml.parse_of("scale", |text| count(text).filter(agrees)).or(replicas).unwrap_or(1)
    }

    pub fn is_container(&self) -> bool {
        self.yaml.get("image").or_else(|| self.yaml.get("build")).is_some()
    }
}

impl<'a> Project<'a> {
    /// Converts a service into one child per replica, and reports the keys that remain.
    pub(super) fn convert_service(&mut self, service: &Service<'a>) -> Vec<Node> {
        let Service { name, yaml, path } = service;
        let count = service.replicas();
        if count == 0 {
            yaml.consume();
            self.report.note(
                yaml.place,
                path,
                "the service has 0 replicas, so it is not in the tree",
            );
        }
        if count > 1 && yaml.text_of("container_name").is_some() {
            // Each replica would remove the container of the previous one.
            self.report.error(
                yaml.place,
                format!("{name}: {count} containers cannot share one container_name"),
            );
        }
        let mut nodes = Vec::new();
        for (number, id) in (1..).zip(self.replica_ids(service)) {
            let mut node = Node { id, ..Node::default() };
            self.convert_replica(service, number, &mut node);
            self.report.leave_unconsumed(yaml, path);
            node.comments = self.report.comments();
            if let Err(exceeded) = self.report.totals.add_service(&node) {
                self.report.error(yaml.place, exceeded);
                break;
            }
            nodes.push(node);
        }
        nodes
    }

    fn convert_replica(&mut self, service: &Service<'a>, number: u32, node: &mut Node) {
        let Service { yaml, path, .. } = service;
        if service.is_container() {
            self.convert_container(service, number, node);
        } else {
            self.convert_host_command(service, node);
        }
        self.convert_environment(service, node);
        self.convert_dependencies(service, node);

        if let Some(profiles) = yaml.get("profiles")
            && !yaml.texts_of("profiles").is_empty()
        {
            let what =
                format!("{}: profiles {}", service.name, yaml.texts_of("profiles").join(", "));
            if self.is_enabled(service) {
                self.report.note(profiles.place, &what, "COMPOSE_PROFILES enables this service");
            } else {
                disable_autostart(node);
                self.report.note(profiles.place, &what, NO_AUTOSTART_NOTE);
            }
        }

        self.convert_restart(service, node);
        self.convert_stop(service, node);
        self.convert_health(service, node);

        if let Some(deploy) = yaml.get("deploy") {
            for key in &SWARM_KEYS {
                self.report.ignore_unused(deploy, &format!("{path}.deploy"), key, SWARM_ONLY);
            }
        }
        let collected = "this key is ignored because woodward collects the output; configure logging with `output` in the tree";
        self.report.ignore(yaml, path, "logging", collected);
        self.report.ignore(yaml, path, "attach", collected);
        self.report.ignore(
            yaml,
            path,
            "develop",
            "this key is ignored because only `docker compose watch` uses it",
        );
    }

    /// Returns whether `docker compose up` would start the service.
    fn is_enabled(&self, service: &Service<'_>) -> bool {
        let profiles = service.yaml.texts_of("profiles");
        let active = self.loaded.variables.get("COMPOSE_PROFILES").map_or("", String::as_str);
        profiles.is_empty()
            || active.split(',').map(str::trim).any(|name| name == "*" || profiles.contains(&name))
    }

    fn convert_dependencies(&mut self, service: &Service<'a>, node: &mut Node) {
        for (name, condition) in service.dependencies() {
            let given = service.yaml.get("depends_on").and_then(|all| all.get(name));
            let path = format!("{}.depends_on.{name}", service.path);
            let is_optional = given.and_then(|given| given.boolean_of("required")) == Some(false);
            if let Some(given) = given.filter(|given| given.boolean_of("restart") == Some(true)) {
                let why = "restarting the dependency does not restart this service; name both in `woodward restart`";
                self.report.ignore(given, &path, "restart", why);
            }

            // `optional_after` would wait for a one-shot for only a minute.
            let is_oneshot = self.awaited.contains(&(name, Condition::Completed));
            // A container cannot start without the one whose volumes or namespaces it uses.
            let is_shared = service.shares_with().contains(&name);
            let other = self.service(name).filter(|other| !is_optional || self.is_enabled(other));
            let optional = if is_optional { given } else { None };
            match (&other, optional) {
                (None, None) => {
                    let why = format!("{} depends on {name}: no such service", service.name);
                    self.report.error(service.yaml.place, why);
                }
                (None, Some(given)) => {
                    self.report.note(
                        given.place,
                        &path,
                        "this optional dependency is not enabled, so it was dropped",
                    );
                }
                (Some(_), Some(given)) if is_oneshot => {
                    let why = "the dependency is a one-shot, so this service waits for it even if it fails";
                    self.report.ignore(given, &path, "required", why);
                }
                (Some(_), Some(given)) if is_shared => {
                    let why = "this service uses the dependency's volumes or namespaces, so it waits for it even if it fails";
                    self.report.ignore(given, &path, "required", why);
                }
                (Some(_), Some(given)) if condition == Condition::Healthy => {
                    let why = "this service waits for the dependency to become healthy for at most a minute";
                    self.report.ignore(given, &path, "required", why);
                }
                (Some(_), _) => {}
            }

            let is_needed = !is_optional || is_oneshot || is_shared;
            let key = if is_needed { &mut node.after } else { &mut node.optional_after };
            if let Some(other) = &other {
                key.extend(self.replica_ids(other));
            }
        }
    }

    /// Returns the child IDs of all replicas of a service.
    fn replica_ids(&self, service: &Service<'a>) -> Vec<String> {
        let child = &self.child_ids[service.name];
        match service.replicas() {
            1 => vec![child.clone()],
            count => (1..=count).map(|number| format!("{child}-{number}")).collect(),
        }
    }

    /// Converts a service without an image into a command that runs on the host.
    fn convert_host_command(&mut self, service: &Service<'a>, node: &mut Node) {
        let Service { name, yaml, .. } = service;
        let mut words = self.arguments(service, "entrypoint").unwrap_or_default();
        words.extend(self.arguments(service, "command").unwrap_or_default());
        if words.is_empty() {
            self.report.error(yaml.place, format!("{name} has neither an image nor a command"));
        }
        node.set("command", list(words));
        node.set(
            "working_directory",
            string(&self.host_path(yaml.text_of("working_dir").unwrap_or("."))),
        );
        if let Some(user) = yaml.text_of("user") {
            let (user, group) =
                user.split_once(':').map_or((user, None), |(user, group)| (user, Some(group)));
            node.set("user", string(user));
            if let Some(group) = group {
                node.set("group", string(group));
            }
        }
    }

    /// Returns the arguments in `command` or `entrypoint`, or `None` if the key is not set.
    pub(super) fn arguments(&mut self, service: &Service<'a>, key: &str) -> Option<Vec<String>> {
        let given = service.yaml.get(key)?;
        let Some(text) = given.text() else {
            return Some(service.yaml.texts_of(key).into_iter().map(str::to_owned).collect());
        };
        let Some((words, dropped)) = words::split(text) else {
            self.report.error(given.place, format!("{key}: a quote is never closed"));
            return None;
        };
        if let Some(operator) = dropped.chars().next() {
            let why = format!(
                "the command ends before `{operator}`, as in Compose, which runs no shell; use `sh -c` to run the rest"
            );
            self.report.note(given.place, &format!("{}.{key}", service.path), &why);
        }
        Some(words)
    }

    fn restart_policy(&mut self, service: &Service<'a>) -> Restart {
        let Service { name, yaml, path } = service;
        let (text, attempts) = match yaml
            .get("deploy")
            .and_then(|deploy| deploy.get("restart_policy"))
        {
            Some(policy) => {
                self.report.ignore(
                    yaml,
                    path,
                    "restart",
                    "`deploy.restart_policy` takes precedence, as in Compose",
                );
                let path = format!("{path}.deploy.restart_policy");
                for key in &["delay", "window"] {
                    self.report.ignore_unused(policy, &path, key, SWARM_ONLY);
                }
                let condition = policy.text_of("condition").unwrap_or("any");
                let attempts =
                    if condition == "on-failure" { policy.text_of("max_attempts") } else { None };
                (condition, attempts)
            }
            None => {
                let text = yaml.text_of("restart").unwrap_or("no");
                text.split_once(':').map_or((text, None), |(kind, count)| (kind, Some(count)))
            }
        };

        match (text, attempts.map(str::parse::<u32>).transpose()) {
            ("always" | "unless-stopped" | "any", Ok(None)) => Restart::Always,
            ("on-failure", Ok(count)) => Restart::OnFailure(count.filter(|count| *count > 0)),
            ("no" | "false" | "none", Ok(None)) => Restart::No,
            _ => {
                let why = format!(
                    "{name}: restart: {text}: expected no, always, on-failure[:N] or unless-stopped"
                );
                self.report.error(yaml.place, why);
                Restart::No
            }
        }
    }

    fn convert_restart(&mut self, service: &Service<'a>, node: &mut Node) {
        let policy = self.restart_policy(service);
        let is_oneshot = self.awaited.contains(&(service.name, Condition::Completed));
        if is_oneshot {
            node.set("kind", string("oneshot"));
        }
        match policy {
            // Unlike a temporary one-shot, this one holds back the services that wait for it.
            Restart::No if is_oneshot => {}
            Restart::Always if !is_oneshot => {}
            Restart::Always | Restart::OnFailure(_) => node.set("restart", string("transient")),
            Restart::No => node.set("restart", string("temporary")),
        }
        match policy {
            Restart::OnFailure(Some(count)) => {
                node.set("limit", format!("{{ intensity = {count}, period = \"1h\" }}"))
            }
            Restart::Always if is_oneshot => {
                let why = "other services wait for this one to complete, so it is a one-shot that is retried until it succeeds";
                self.report.note(service.yaml.place, &format!("{}.restart", service.path), why);
            }
            _ => {}
        }
    }

    fn convert_stop(&mut self, service: &Service<'a>, node: &mut Node) {
        if let Some(grace) = self.duration(service.yaml, "", "stop_grace_period") {
            node.set("shutdown", string(&durations::show(grace)));
        }
        if let Some(signal) = service.yaml.text_of("stop_signal") {
            let by_name =
                |_| format!("SIG{}", signal.to_ascii_uppercase().trim_start_matches("SIG"));
            let name = signal.parse().map_or_else(by_name, quantities::signal_name);
            node.set("stop", table([("signal", string(&name))]));
        }
    }

    /// Returns the duration for `key`. `context` begins the message of an error.
    fn duration(&mut self, mapping: &Yaml, context: &str, key: &str) -> Option<Duration> {
        // The bound keeps a deadline from overflowing.
        let time = words::duration(mapping.text_of(key)?)
            .filter(|time| u32::try_from(time.as_secs()).is_ok());
        if time.is_none() {
            self.report.error(
                mapping.get(key)?.place,
                format!("{context}{key}: expected a duration such as 1m30s"),
            );
        }
        time
    }

    fn convert_health(&mut self, service: &Service<'a>, node: &mut Node) {
        let is_oneshot = self.awaited.contains(&(service.name, Condition::Completed));
        let is_awaited = self.awaited.contains(&(service.name, Condition::Healthy)) && !is_oneshot;
        let path = format!("{}.healthcheck", service.path);
        let check = service.yaml.get("healthcheck");
        let image = self.image_check(service);
        let probe = match check {
            Some(check) => self.probe(check, &path, image.as_ref()),
            None => image.as_ref().and_then(|image| test_command(&image.test)),
        };
        let Some(probe) = probe else {
            if check.is_none() && image.is_none() && !is_oneshot {
                self.report.note(service.yaml.place, &service.path, UNKNOWN_IMAGE);
            }
            if is_awaited {
                let why = "other services wait for this one to be healthy, but the file defines no health check for it, so they wait only until it is running";
                self.report.note(service.yaml.place, &service.path, why);
            }
            return;
        };

        // As in Compose, the file overrides each setting of the image.
        let image = image.unwrap_or_default();
        let mut time = |key: &str, of_image: u64, default: u64| {
            let written = check.and_then(|check| self.duration(check, "healthcheck: ", key));
            let mut times = written.into_iter().chain([Duration::from_nanos(of_image)]);
            times.find(|time| !time.is_zero()).unwrap_or(Duration::from_secs(default))
        };
        let every = time("interval", image.interval, 30);
        let timeout = time("timeout", image.timeout, 30);
        let start_after = time("start_period", image.start_period, 0);
        let retries =
            check.and_then(|check| check.parse_of("retries", |text| text.parse::<u32>().ok()));
        let misses = retries
            .into_iter()
            .chain([image.retries])
            .find(|count| *count > 0)
            .unwrap_or(3)
            .min(1000);
        let show = |time: Duration| string(&durations::show(time));

        if is_awaited {
            // Compose never kills a service for starting slowly.
            node.set("ready", table([("exec", list(&probe)), ("within", string("infinity"))]));
        }
        if is_oneshot {
            let Some(check) = check else { return };
            check.consume();
            return self.report.note(
                check.place,
                &path,
                "the check is not run, because the service is a one-shot",
            );
        }

        let mut health = vec![
            ("exec", list(&probe)),
            ("every", show(every)),
            ("timeout", show(timeout)),
            ("misses", misses.to_string()),
            ("action", string("report")),
        ];
        if !start_after.is_zero() {
            health.push(("start_after", show(start_after)));
        }
        node.set("health", table(health));
        if let Some(check) = check {
            let why = "woodward chooses the interval of its readiness probes";
            self.report.ignore(check, &path, "start_interval", why);
        }
    }

    /// Returns the health check of a service's image, which is empty if it has none. Returns `None`
    /// if the image cannot be read.
    fn image_check(&mut self, service: &Service<'a>) -> Option<ImageCheck> {
        if !service.is_container() {
            return Some(ImageCheck::default());
        }

        let (image, read) = (self.image_of(service), self.read_image);
        self.image_checks.entry(image).or_insert_with_key(|image| read(image)).clone()
    }

    /// Returns the command of a health check, unless it is disabled or has none.
    fn probe(
        &mut self,
        check: &Yaml,
        path: &str,
        image: Option<&ImageCheck>,
    ) -> Option<Vec<String>> {
        let is_script = check.get("test").is_some_and(|test| test.peek_text().is_some());
        let why = match &check.texts_of("test")[..] {
            _ if is_disabled(check) => "the health check is disabled",
            [script] if is_script => return test_command(&["CMD-SHELL", script]),
            test @ (["CMD-SHELL", _, ..] | ["CMD", ..]) => return test_command(test),
            [] => match image.map(|image| test_command(&image.test)) {
                Some(Some(command)) => return Some(command),
                Some(None) => {
                    "the healthcheck has no `test`, and the service has no image with a health check"
                }
                None => {
                    "the healthcheck has no `test`, and the import cannot read the image's own health check; add a `health` key to this service in the tree file"
                }
            },
            _ => {
                self.report
                    .error(check.place, "healthcheck: test must begin with CMD, CMD-SHELL or NONE");
                return None;
            }
        };
        check.consume();
        self.report.note(check.place, path, why);
        None
    }
}

/// Returns the command of the `test` of a health check, unless that is `NONE` or empty.
fn test_command(test: &[impl AsRef<str>]) -> Option<Vec<String>> {
    let (kind, rest) = test.split_first()?;
    let shell: &[&str] = match kind.as_ref() {
        "CMD" => &[],
        "CMD-SHELL" => &["/bin/sh", "-c"],
        _ => return None,
    };
    Some(shell.iter().copied().chain(rest.iter().map(AsRef::as_ref)).map(str::to_owned).collect())
}

/// Returns whether a `healthcheck` turns off the check of the image.
pub(crate) fn is_disabled(check: &Yaml) -> bool {
    check.boolean_of("disable") == Some(true) || check.texts_of("test") == ["NONE"]
}
