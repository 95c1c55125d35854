//! Converts the container settings of a Compose service. A setting becomes a key of the tree's
//! `container` table where such a key exists, and otherwise an option for the container runtime.

use woodward_model::tree::syntax::write::{Node, list, string, table};

use super::service::{SWARM_ONLY, Service, is_disabled};
use super::yaml::Node as Yaml;
use super::{Project, add_assignments, add_flag, merge, shell_word};

/// The keys that have a single value, each with its `docker run` flag.
const SCALAR_FLAGS: &[(&str, &str)] = &[
    ("cgroup", "--cgroupns"),
    ("cgroup_parent", "--cgroup-parent"),
    ("cpu_period", "--cpu-period"),
    ("cpu_quota", "--cpu-quota"),
    ("cpu_shares", "--cpu-shares"),
    ("cpus", "--cpus"),
    ("cpuset", "--cpuset-cpus"),
    ("domainname", "--domainname"),
    ("hostname", "--hostname"),
    ("mac_address", "--mac-address"),
    ("mem_limit", "--memory"),
    ("mem_reservation", "--memory-reservation"),
    ("mem_swappiness", "--memory-swappiness"),
    ("memswap_limit", "--memory-swap"),
    ("oom_score_adj", "--oom-score-adj"),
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
    ("device_cgroup_rules", "--device-cgroup-rule"),
    ("dns", "--dns"),
    ("dns_opt", "--dns-option"),
    ("dns_search", "--dns-search"),
    ("expose", "--expose"),
    ("group_add", "--group-add"),
    ("tmpfs", "--tmpfs"),
];

/// The keys that map names to values, each with its `docker run` flag.
const MAPPING_FLAGS: &[(&str, &str)] = &[
    ("annotations", "--annotation"),
    ("labels", "--label"),
    ("storage_opt", "--storage-opt"),
    ("sysctls", "--sysctl"),
];

/// The boolean keys, each with its `docker run` flag.
const BOOLEAN_FLAGS: &[(&str, &str)] = &[
    ("init", "--init"),
    ("oom_kill_disable", "--oom-kill-disable"),
    ("privileged", "--privileged"),
    ("read_only", "--read-only"),
    ("tty", "--tty"),
];

/// The parts of a `container` table that several keys contribute to.
#[derive(Default)]
pub(crate) struct Run {
    pub network: Option<String>,
    pub mounts: Vec<String>,
    pub ports: Vec<String>,
    pub options: Vec<String>,
}

impl<'a> Project<'a> {
    /// Returns the name that Compose gives to replica `number` of a service.
    fn container_name(&self, service: &Service<'_>, number: u32) -> String {
        let own = service.yaml.text_of("container_name").map(str::to_owned);
        own.unwrap_or_else(|| format!("{}-{}-{number}", self.loaded.name, service.name))
    }

    /// Returns the image of a service, which has a default name if Compose builds it.
    pub(super) fn image_of(&self, service: &Service<'_>) -> String {
        let named = service.yaml.text_of("image").map(str::to_owned);
        named.unwrap_or_else(|| format!("{}-{}", self.loaded.name, service.name))
    }

    /// Returns the name of the first container of another service. A missing service is reported as
    /// a dependency.
    pub(super) fn container_of(&self, name: &'a str) -> String {
        self.service(name).map(|service| self.container_name(&service, 1)).unwrap_or_default()
    }

    /// Translates `service:NAME` in the mode of a namespace to the `container:NAME` that runtimes
    /// understand.
    pub(super) fn namespace_mode(&self, mode: &'a str) -> String {
        let other = mode.strip_prefix("service:");
        match other {
            Some(other) => format!("container:{}", self.container_of(other)),
            None => mode.to_owned(),
        }
    }

    pub(super) fn convert_container(
        &mut self,
        service: &Service<'a>,
        number: u32,
        node: &mut Node,
    ) {
        let yaml = service.yaml;
        let mut run = Run::default();
        self.convert_networks(service, &mut run, node);
        self.convert_ports(service, &mut run);
        self.add_options(service, &mut run.options);
        self.add_resources(service, &mut run.options);
        self.convert_mounts(service, &mut run, node);
        if yaml.boolean_of("stdin_open") == Some(true) {
            node.set("stdin", string("open"));
        }

        let image = self.image_of(service);
        if let Some(build) = yaml.get("build") {
            self.report_build(service, build, &image);
        }

        let entrypoint = self.arguments(service, "entrypoint");
        match entrypoint.as_deref() {
            Some([]) => run.options.push("--entrypoint=".to_owned()),
            Some([program, ..]) => run.options.extend(["--entrypoint".to_owned(), program.clone()]),
            None => {}
        }
        let command = self.arguments(service, "command").unwrap_or_default();
        let words: Vec<String> = entrypoint.into_iter().flatten().skip(1).chain(command).collect();
        if !words.is_empty() {
            node.set("command", list(words));
        }

        let name = self.container_name(service, number);
        let mut pairs = vec![
            ("image", string(&image)),
            ("engine", string(self.runtime)),
            ("name", string(&name)),
            ("keep", "true".to_owned()),
        ];
        if let Some(network) = &run.network {
            pairs.push(("network", string(network)));
        }
        for (key, texts) in [("mounts", run.mounts), ("ports", run.ports), ("options", run.options)]
        {
            if !texts.is_empty() {
                pairs.push((key, list(texts)));
            }
        }
        node.set("container", table(pairs));
    }

    /// Converts the keys that correspond to flags of `docker run`.
    fn add_options(&self, service: &Service<'a>, options: &mut Vec<String>) {
        let yaml = service.yaml;
        for (key, flag) in SCALAR_FLAGS {
            add_flag(options, flag, yaml.text_of(key).unwrap_or_default());
        }
        for (key, flag) in LIST_FLAGS {
            for text in &yaml.texts_of(key) {
                add_flag(options, flag, text);
            }
        }
        for (key, flag) in MAPPING_FLAGS {
            add_assignments(options, flag, yaml, key);
        }
        for (key, flag) in BOOLEAN_FLAGS {
            if let Some(on) = yaml.boolean_of(key) {
                options.push(format!("{flag}={on}"));
            }
        }

        for (key, flag) in [("pid", "--pid"), ("ipc", "--ipc")] {
            add_flag(options, flag, &self.namespace_mode(yaml.text_of(key).unwrap_or_default()));
        }
        for file in yaml.texts_of("label_file") {
            add_flag(options, "--label-file", &self.host_path(file));
        }
        for option in yaml.texts_of("security_opt") {
            let option = match option.split_once(['=', ':']) {
                Some(("seccomp", file)) if !matches!(file, "unconfined" | "builtin") => {
                    format!("seccomp={}", self.host_path(file))
                }
                _ => option.to_owned(),
            };
            add_flag(options, "--security-opt", &option);
        }

        for entry in yaml.texts_of("extra_hosts") {
            let (host, address) =
                entry.split_once('=').or_else(|| entry.split_once(':')).unwrap_or((entry, ""));
            add_flag(
                options,
                "--add-host",
                &format!("{host}:{}", address.trim_matches(['[', ']'])),
            );
        }
        for device in yaml.get("devices").into_iter().flat_map(Yaml::items) {
            let long = || {
                let source = device.text_of("source")?;
                let target = device.text_of("target").unwrap_or(source);
                Some(format!(
                    "{source}:{target}:{}",
                    device.text_of("permissions").unwrap_or("rwm")
                ))
            };
            add_flag(
                options,
                "--device",
                &device.text().map(str::to_owned).or_else(long).unwrap_or_default(),
            );
        }

        let policy = yaml.parse_of("pull_policy", |policy| match policy {
            "always" | "never" | "missing" => Some(policy),
            "if_not_present" => Some("missing"),
            "build" => Some("never"),
            _ => None,
        });
        add_flag(options, "--pull", policy.unwrap_or_default());
        if yaml.get("healthcheck").is_some_and(is_disabled) {
            options.push("--no-healthcheck".to_owned());
        }
    }

    fn add_resources(&mut self, service: &Service<'a>, options: &mut Vec<String>) {
        let yaml = service.yaml;
        for (name, limit) in yaml.get("ulimits").into_iter().flat_map(Yaml::pairs) {
            let both = || {
                format!(
                    "{}:{}",
                    limit.text_of("soft").unwrap_or("0"),
                    limit.text_of("hard").unwrap_or("0")
                )
            };
            add_flag(
                options,
                "--ulimit",
                &format!("{name}={}", limit.text().map_or_else(both, str::to_owned)),
            );
        }

        let Some(resources) = yaml.get("deploy").and_then(|deploy| deploy.get("resources")) else {
            return;
        };
        for (part, key, flag) in [
            ("limits", "cpus", "--cpus"),
            ("limits", "memory", "--memory"),
            ("limits", "pids", "--pids-limit"),
            ("reservations", "memory", "--memory-reservation"),
        ] {
            add_flag(
                options,
                flag,
                resources.get(part).and_then(|part| part.text_of(key)).unwrap_or_default(),
            );
        }

        if let Some(reservations) = resources.get("reservations") {
            let path = format!("{}.deploy.resources.reservations", service.path);
            self.report.ignore_unused(reservations, &path, "cpus", SWARM_ONLY);
        }
    }

    /// Reports that `build` is not imported, and gives the command that builds the image.
    fn report_build(&mut self, service: &Service<'a>, build: &Yaml, image: &str) {
        let context = build.text_of("context").unwrap_or(".");
        let directory = woodward_model::import::normalize(&self.host_file(context));
        let mut words = vec!["-t".to_owned(), image.to_owned()];
        if let Some(file) = build.text_of("dockerfile") {
            let local = directory.join(file).display().to_string();
            add_flag(&mut words, "-f", if merge::is_url(context) { file } else { &local });
        }
        add_flag(&mut words, "--target", build.text_of("target").unwrap_or_default());
        for (name, value) in build.assignments_of("args") {
            add_flag(
                &mut words,
                "--build-arg",
                &value.map_or(name.to_owned(), |value| format!("{name}={value}")),
            );
        }
        words.push(if merge::is_url(context) {
            context.to_owned()
        } else {
            directory.display().to_string()
        });

        let words: Vec<String> = words.iter().map(|word| shell_word(word)).collect();
        let mut why = format!(
            "woodward does not build images; before the first start, run: {} build {}",
            self.runtime,
            words.join(" ")
        );
        let missing: Vec<String> =
            build.unconsumed("build").into_iter().map(|(path, _)| path).collect();
        if !missing.is_empty() {
            why = format!("{why} (add the options for {})", missing.join(", "));
        }
        self.report.leave(build.place, &format!("{}.build", service.path), &why);
    }
}
