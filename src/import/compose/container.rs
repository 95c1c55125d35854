//! Converts the container settings of a Compose service. A setting becomes a key of the tree's `container`
//! table where such a key exists, and otherwise an option for the container runtime.

use std::collections::BTreeSet;

use super::Project;
use super::service::{links, volumes_from};
use super::yaml::{Node as Yaml, Value};
use crate::tree::write::{Node, list, string, table};

/// The keys that have a single value, each with its `docker run` flag.
const SCALAR_FLAGS: &[(&str, &str)] = &[
    ("cgroup_parent", "--cgroup-parent"),
    ("cpu_shares", "--cpu-shares"),
    ("cpus", "--cpus"),
    ("cpuset", "--cpuset-cpus"),
    ("domainname", "--domainname"),
    ("hostname", "--hostname"),
    ("ipc", "--ipc"),
    ("mac_address", "--mac-address"),
    ("mem_limit", "--memory"),
    ("mem_reservation", "--memory-reservation"),
    ("mem_swappiness", "--memory-swappiness"),
    ("memswap_limit", "--memory-swap"),
    ("oom_score_adj", "--oom-score-adj"),
    ("pid", "--pid"),
    ("pids_limit", "--pids-limit"),
    ("platform", "--platform"),
    ("runtime", "--runtime"),
    ("shm_size", "--shm-size"),
    ("user", "--user"),
    ("userns_mode", "--userns"),
    ("uts", "--uts"),
    ("working_dir", "--workdir"),
];

/// The keys that have a list of values, each with its `docker run` flag.
const LIST_FLAGS: &[(&str, &str)] = &[
    ("cap_add", "--cap-add"),
    ("cap_drop", "--cap-drop"),
    ("devices", "--device"),
    ("dns", "--dns"),
    ("dns_opt", "--dns-option"),
    ("dns_search", "--dns-search"),
    ("group_add", "--group-add"),
    ("security_opt", "--security-opt"),
    ("tmpfs", "--tmpfs"),
];

/// The boolean keys, each with its `docker run` flag.
const BOOLEAN_FLAGS: &[(&str, &str)] =
    &[("init", "--init"), ("privileged", "--privileged"), ("read_only", "--read-only"), ("tty", "--tty")];

/// The hint for devices that are requested by capability, such as GPUs.
const GPU_HINT: &str = "device requests are not converted; add `--gpus all` or `--device` to the container's `options` in the tree";

/// The keys that other code converts, or that have no meaning in a tree.
const HANDLED_ELSEWHERE: &[&str] = &[
    "command",
    "container_name",
    "depends_on",
    "entrypoint",
    "env_file",
    "environment",
    "expose",
    "extra_hosts",
    "healthcheck",
    "image",
    "labels",
    "links",
    "network_mode",
    "networks",
    "ports",
    "profiles",
    "pull_policy",
    "restart",
    "scale",
    "secrets",
    "configs",
    "stdin_open",
    "stop_grace_period",
    "stop_signal",
    "sysctls",
    "ulimits",
    "volumes",
    "volumes_from",
];

/// Returns whether the service has an `image` or a `build` key.
pub fn is_container(service: &Yaml) -> bool {
    service.get("image").or_else(|| service.get("build")).is_some()
}

/// Returns the names of the networks that the service joins.
pub fn networks(service: &Yaml) -> Vec<&str> {
    if non_empty_text(service, "network_mode").is_some() {
        return Vec::new();
    }
    let names: Vec<&str> = service
        .get("networks")
        .map(Yaml::assignments)
        .unwrap_or_default()
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    if names.is_empty() { vec!["default"] } else { names }
}

impl Project<'_> {
    /// Returns the name that Compose gives to replica `number` of a service.
    pub(super) fn container_name(&self, name: &str, service: &Yaml, number: u32) -> String {
        non_empty_text(service, "container_name")
            .map(str::to_owned)
            .unwrap_or_else(|| format!("{}-{name}-{number}", self.name))
    }

    pub(super) fn convert_container(&mut self, name: &str, service: &Yaml, container: &str, node: &mut Node) {
        let mut run: Vec<String> = Vec::new();
        self.add_network_flags(name, service, &mut run, node);
        self.add_run_flags(service, &mut run, node);
        self.add_mount_flags(service, &mut run, node);
        let image = service.get("image").and_then(Yaml::text).map(str::to_owned);
        let image = image.unwrap_or_else(|| format!("{}-{name}", self.name));
        if let Some(build) = service.get("build") {
            self.report_build(build, &image, node);
        }
        let entry = self.arguments(service, "entrypoint");
        if let Some((first, _)) = entry.split_first() {
            run.extend(["--entrypoint".to_owned(), first.clone()]);
        }
        let words: Vec<String> =
            entry.into_iter().skip(1).chain(self.arguments(service, "command")).collect();
        if !words.is_empty() {
            node.set("command", list(words));
        }
        node.set("container", container_table(self.runtime, container, &image, run));
        let environment = self.variables(service);
        let here: Vec<&str> =
            environment.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name).collect();
        if !here.is_empty() {
            node.set("pass_environment", list(here));
        }
        self.convert_environment(service, node);
    }

    fn add_network_flags(&mut self, name: &str, service: &Yaml, run: &mut Vec<String>, node: &mut Node) {
        if let Some(text) = non_empty_text(service, "network_mode") {
            let text = match text.strip_prefix("service:") {
                Some(other) => {
                    let found =
                        self.document.get("services").and_then(|services| services.get(other)).cloned();
                    node.after.extend(self.child_ids.get(other).cloned());
                    format!("container:{}", self.container_name(other, &found.unwrap_or_default(), 1))
                }
                None => text.to_owned(),
            };
            return run.extend(["--network".to_owned(), text]);
        }
        for network in networks(service) {
            let (real, _) = self.runtime_name("networks", network);
            run.extend(["--network".to_owned(), real]);
            let given = service
                .get("networks")
                .and_then(|networks| networks.get(network))
                .cloned()
                .unwrap_or_default();
            for (key, value) in given.pairs() {
                match &**key {
                    "aliases" => {
                        value.texts().iter().for_each(|alias| add_flag(run, "--network-alias", alias));
                    }
                    "ipv4_address" => add_flag(run, "--ip", value.text().unwrap_or_default()),
                    "ipv6_address" => add_flag(run, "--ip6", value.text().unwrap_or_default()),
                    _ => self.skip(
                        node,
                        value.line,
                        &format!("networks.{network}.{key}"),
                        "`docker run` has no equivalent option",
                    ),
                }
            }
        }
        run.extend(["--network-alias".to_owned(), name.to_owned()]);
        let services = self.document.get("services").map(Yaml::pairs).unwrap_or_default();
        let links = services.iter().flat_map(|(_, other)| links(other));
        let others: BTreeSet<&str> = links
            .filter(|(linked, alias)| *linked == name && alias != linked)
            .map(|(_, alias)| alias)
            .collect();
        others.into_iter().for_each(|alias| add_flag(run, "--network-alias", alias));
    }

    /// Converts the keys that correspond to flags of `docker run`.
    fn add_run_flags(&mut self, service: &Yaml, run: &mut Vec<String>, node: &mut Node) {
        for (key, value) in service.pairs() {
            let flag = |all: &[(&str, &'static str)]| {
                all.iter().find(|(name, _)| name == key).map(|(_, flag)| *flag)
            };
            if let (Some(flag), Some(text)) = (flag(SCALAR_FLAGS), value.text()) {
                add_flag(run, flag, text);
            } else if let Some(flag) = flag(LIST_FLAGS) {
                value.texts().iter().for_each(|text| add_flag(run, flag, text));
            } else if let Some(flag) = flag(BOOLEAN_FLAGS) {
                let said = value.text().filter(|text| !text.is_empty());
                run.extend(said.map(|on| format!("{flag}={on}")));
            } else {
                match &**key {
                    "ports" => port_mappings(value).iter().for_each(|port| add_flag(run, "--publish", port)),
                    "labels" | "sysctls" => {
                        let flag = if key == "labels" { "--label" } else { "--sysctl" };
                        for (name, value) in value.assignments() {
                            add_flag(run, flag, &format!("{name}={}", value.unwrap_or_default()));
                        }
                    }
                    "extra_hosts" => match &value.value {
                        Value::Map(pairs) => pairs.iter().for_each(|(host, ip)| {
                            add_flag(run, "--add-host", &format!("{host}:{}", ip.text().unwrap_or_default()));
                        }),
                        _ => value
                            .texts()
                            .iter()
                            .for_each(|host| add_flag(run, "--add-host", &host.replacen('=', ":", 1))),
                    },
                    "ulimits" => {
                        for (name, limit) in value.pairs() {
                            let one = |key: &str| limit.get(key).and_then(Yaml::text).unwrap_or_default();
                            let text = limit
                                .text()
                                .map_or_else(|| format!("{}:{}", one("soft"), one("hard")), str::to_owned);
                            add_flag(run, "--ulimit", &format!("{name}={text}"));
                        }
                    }
                    "pull_policy" => {
                        let policy = value.text().unwrap_or_default();
                        add_flag(run, "--pull", if policy == "if_not_present" { "missing" } else { policy });
                    }
                    "stdin_open" if value.text() == Some("true") => {
                        run.push("--interactive".to_owned());
                        node.set("stdin", string("open"));
                    }
                    _ => {}
                }
            }
        }
        let resources = service.get("deploy").and_then(|deploy| deploy.get("resources"));
        for (part, key, flag) in [
            ("limits", "cpus", "--cpus"),
            ("limits", "memory", "--memory"),
            ("limits", "pids", "--pids-limit"),
            ("reservations", "memory", "--memory-reservation"),
        ] {
            if let Some(value) = resources.and_then(|all| all.get(part)?.get(key)?.text()) {
                add_flag(run, flag, value);
            }
        }
        self.report_unsupported_keys(service, node);
    }

    fn report_unsupported_keys(&mut self, service: &Yaml, node: &mut Node) {
        for (key, value) in service.pairs() {
            let known = [SCALAR_FLAGS, LIST_FLAGS, BOOLEAN_FLAGS]
                .iter()
                .any(|all| all.iter().any(|(name, _)| name == key));
            match &**key {
                "build" => {}
                "logging" => self.note(
                    value.line,
                    "logging",
                    "this key is ignored because woodward collects the output; configure logging with `output` in the tree",
                ),
                "gpus" => self.skip(node, value.line, key, GPU_HINT),
                "develop" => self.note(value.line, key, "this key is ignored because only `docker compose watch` uses it"),
                "deploy" => {
                    for (key, value) in value.pairs() {
                        let devices = value.get("reservations").and_then(|all| all.get("devices"));
                        match &**key {
                            "replicas" | "restart_policy" | "mode" => {}
                            "resources" => devices.into_iter().for_each(|devices| {
                                self.skip(node, devices.line, "deploy.resources.reservations.devices", GPU_HINT);
                            }),
                            _ => self.skip(
                                node,
                                value.line,
                                &format!("deploy.{key}"),
                                "this key applies only to Docker Swarm",
                            ),
                        }
                    }
                }
                key if known || HANDLED_ELSEWHERE.contains(&key) || key.starts_with("x-") => {}
                _ => self.skip(node, value.line, key, "`docker run` has no equivalent option"),
            }
        }
    }

    fn add_mount_flags(&mut self, service: &Yaml, run: &mut Vec<String>, node: &mut Node) {
        let volumes = service.get("volumes").map(|volumes| volumes.value.clone());
        let Some(Value::List(volumes)) = volumes.or(Some(Value::List(Vec::new()))) else { return };
        for volume in &volumes {
            let one = |key: &str| volume.get(key).and_then(Yaml::text);
            match volume.text() {
                Some(text) => run.extend(["--volume".to_owned(), self.resolve_volume(text)]),
                None if one("type") == Some("tmpfs") => {
                    run.extend(["--tmpfs".to_owned(), one("target").unwrap_or_default().to_owned()]);
                }
                None => {
                    let only = if one("read_only") == Some("true") { ":ro" } else { "" };
                    let target = one("target").unwrap_or_default();
                    let text =
                        one("source").map_or(target.to_owned(), |source| format!("{source}:{target}{only}"));
                    run.extend(["--volume".to_owned(), self.resolve_volume(&text)]);
                }
            }
        }
        for from in volumes_from(service) {
            let container = from.strip_prefix("container:").map(str::to_owned).unwrap_or_else(|| {
                let (name, mode) = from.split_at(from.find(':').unwrap_or(from.len()));
                let other = self.document.get("services").and_then(|services| services.get(name));
                self.container_name(name, other.unwrap_or(&Yaml::default()), 1) + mode
            });
            run.extend(["--volumes-from".to_owned(), container]);
        }
        for (kind, place) in [("secrets", "/run/secrets/"), ("configs", "/")] {
            let Some(Value::List(entries)) = service.get(kind).map(|entries| entries.value.clone()) else {
                continue;
            };
            for entry in entries {
                let name = entry
                    .text()
                    .or_else(|| entry.get("source").and_then(Yaml::text))
                    .unwrap_or_default()
                    .to_owned();
                let target = entry.get("target").and_then(Yaml::text).unwrap_or(&name);
                let target =
                    if target.starts_with('/') { target.to_owned() } else { format!("{place}{target}") };
                let file = self
                    .document
                    .get(kind)
                    .and_then(|all| all.get(&name)?.get("file")?.text())
                    .map(str::to_owned);
                match file {
                    Some(file) => {
                        run.extend(["--volume".to_owned(), format!("{}:{target}:ro", self.host_path(&file))])
                    }
                    None => self.skip(
                        node,
                        entry.line,
                        &format!("{kind}: {name}"),
                        "only secrets and configs that are defined with `file:` can be mounted",
                    ),
                }
            }
        }
    }

    /// Resolves the source of `SOURCE:TARGET[:MODE]` to a host path or to the volume's name in the container
    /// runtime.
    fn resolve_volume(&self, text: &str) -> String {
        let Some((source, rest)) = text.split_once(':') else { return text.to_owned() };
        if source.starts_with(['.', '/', '~']) {
            return format!("{}:{rest}", self.host_path(source));
        }
        format!("{}:{rest}", self.runtime_name("volumes", source).0)
    }

    /// Reports that `build` is not imported, and gives the command that builds the image.
    fn report_build(&mut self, build: &Yaml, image: &str, node: &mut Node) {
        let context = build.text().or_else(|| build.get("context").and_then(Yaml::text)).unwrap_or(".");
        let directory = super::super::normalize(&self.directory.join(context));
        let mut command = format!("{} build -t {image}", self.runtime);
        let mut add = |text: String| command.push_str(&text);
        if let Some(file) = build.get("dockerfile").and_then(Yaml::text) {
            add(format!(" -f {}", directory.join(file).display()));
        }
        if let Some(target) = build.get("target").and_then(Yaml::text) {
            add(format!(" --target {target}"));
        }
        for (name, value) in build.get("args").map(Yaml::assignments).unwrap_or_default() {
            add(value.map_or_else(
                || format!(" --build-arg {name}"),
                |value| format!(" --build-arg {name}={value}"),
            ));
        }
        add(format!(" {}", directory.display()));
        let place = self.location(build.line);
        let why = format!("woodward does not build images; before the first start, run: {command}");
        node.comments.push(super::super::skipped_comment(&place, "build", &why));
        self.out.left.push(super::Remark { place, what: "build".to_owned(), why });
    }
}

/// Returns the value of a key. Like Compose, it treats an empty value, such as that of an unset variable, as
/// missing.
pub fn non_empty_text<'a>(service: &'a Yaml, key: &str) -> Option<&'a str> {
    service.get(key).and_then(Yaml::text).filter(|text| !text.is_empty())
}

/// Appends a flag and its value, unless the value is empty.
fn add_flag(run: &mut Vec<String>, flag: &str, value: &str) {
    if !value.is_empty() {
        run.extend([flag.to_owned(), value.to_owned()]);
    }
}

/// Builds the `container` table from `docker run` arguments. Arguments that have no key of their own go into
/// `options`.
fn container_table(engine: &str, name: &str, image: &str, run: Vec<String>) -> String {
    let (mut mounts, mut ports, mut network, mut options) = (Vec::new(), Vec::new(), None, Vec::new());
    let mut words = run.into_iter();
    while let Some(word) = words.next() {
        match &*word {
            // A volume without a source is an anonymous volume of the container runtime.
            "--volume" => match words.next() {
                Some(mount) if mount.contains(':') => mounts.push(mount),
                mount => options.extend(mount.map(|mount| format!("--volume={mount}"))),
            },
            "--publish" => ports.extend(words.next()),
            "--network" if network.is_none() => network = words.next(),
            // The `stdin` key already implies this flag.
            "--interactive" => {}
            _ => options.push(word),
        }
    }
    if matches!(network.as_deref(), Some("host" | "none")) {
        ports.clear();
    }
    let mut pairs = vec![("image", string(image)), ("engine", string(engine)), ("name", string(name))];
    pairs.extend(network.map(|network| ("network", string(&network))));
    for (key, texts) in [("mounts", mounts), ("ports", ports), ("options", options)] {
        if !texts.is_empty() {
            pairs.push((key, list(texts)));
        }
    }
    table(pairs)
}

/// Returns each entry of `ports` in the form `[HOST:][PUBLISHED:]TARGET[/PROTOCOL]`.
fn port_mappings(value: &Yaml) -> Vec<String> {
    let Value::List(entries) = &value.value else { return Vec::new() };
    let port = |entry: &Yaml| {
        if let Some(text) = entry.text() {
            return text.to_owned();
        }
        let one = |key: &str| entry.get(key).and_then(Yaml::text);
        let mut text = one("target").unwrap_or_default().to_owned();
        match (one("host_ip"), one("published")) {
            (Some(host), published) => text = format!("{host}:{}:{text}", published.unwrap_or_default()),
            (None, Some(published)) => text = format!("{published}:{text}"),
            (None, None) => {}
        }
        one("protocol").map_or(text.clone(), |protocol| format!("{text}/{protocol}"))
    };
    entries.iter().map(port).collect()
}
