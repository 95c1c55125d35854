//! Converts the networks and published ports of a service.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use woodward_model::tree::syntax::write::Node;
use woodward_model::util::sort::StableSort;

use super::container::Run;
use super::service::{SWARM_ONLY, Service};
use super::yaml::Node as Yaml;
use super::{NETWORKS, Project, add_assignments, add_flag};

impl<'a> Project<'a> {
    pub(super) fn convert_networks(
        &mut self,
        service: &Service<'a>,
        run: &mut Run,
        node: &mut Node,
    ) {
        let yaml = service.yaml;
        if let Some(mode) = yaml.text_of("network_mode") {
            run.network = Some(self.namespace_mode(mode));
            if mode.starts_with("service:") || mode.starts_with("container:") {
                let why = "when that container exits, this service fails and its `restart` applies, whereas Compose leaves it running without a network";
                self.report.note(yaml.place, &format!("{}.network_mode", service.path), why);
            }
            return;
        }

        let listed = yaml.get("networks").into_iter().flat_map(Yaml::pairs);
        let mut networks: Vec<(&str, Option<&Yaml>)> =
            listed.map(|(name, given)| (name, Some(given))).collect();
        if networks.is_empty() {
            networks.push(("default", None));
        }
        // This is the order in which Compose connects them.
        let priority =
            |given: Option<&Yaml>| given?.parse_of("priority", |text| text.parse::<i64>().ok());
        networks.stable_sort_by_key(|&(name, given)| (Reverse(priority(given).unwrap_or(0)), name));

        let is_only = networks.len() == 1;
        for (name, given) in networks {
            let real = self.network(name, node);
            let mut aliases = vec![service.name];
            aliases.extend(self.link_aliases.get(service.name).into_iter().flatten());
            aliases.extend(given.map(|given| given.texts_of("aliases")).unwrap_or_default());
            let mut fields: Vec<(&str, &str)> =
                aliases.into_iter().map(|alias| ("alias", alias)).collect();
            for (key, field) in [("ipv4_address", "ip"), ("ipv6_address", "ip6")] {
                if let Some(address) = given.and_then(|given| given.text_of(key)) {
                    fields.push((field, address));
                }
            }

            // docker applies the separate flags to the first network, and podman to all of them.
            if run.network.is_none() && (is_only || !self.is_podman()) {
                if let Some(mac) = given.and_then(|given| given.text_of("mac_address")) {
                    fields.push(("mac-address", mac));
                }
                for (field, value) in fields {
                    let flag = if field == "alias" { "network-alias" } else { field };
                    add_flag(&mut run.options, &format!("--{flag}"), value);
                }
                run.network = Some(real);
                continue;
            }

            let fields: Vec<String> =
                fields.iter().map(|(field, value)| format!("{field}={value}")).collect();
            let network = if self.is_podman() {
                format!("{real}:{}", fields.join(","))
            } else {
                format!("name={real},{}", fields.join(","))
            };
            match run.network {
                Some(_) => add_flag(&mut run.options, "--network", &network),
                None => run.network = Some(network),
            }
        }
    }

    /// Returns the runtime's name for a network, and has it created before `node` starts.
    fn network(&mut self, name: &'a str, node: &mut Node) -> String {
        let definition = self.refer_to("networks", name);
        let (real, is_external) = self.runtime_name(name, definition);
        if is_external {
            return real;
        }
        let options =
            definition.map(|definition| self.network_options(name, definition)).unwrap_or_default();
        self.create_unless_exists(NETWORKS, &real, &options);
        if node.after.iter().all(|id| id != NETWORKS) {
            node.after.push(NETWORKS.to_owned());
        }
        real
    }

    /// Converts the definition of a network into options for `network create`.
    fn network_options(&mut self, name: &str, definition: &Yaml) -> Vec<String> {
        let mut options = Vec::new();
        add_flag(&mut options, "--driver", definition.text_of("driver").unwrap_or_default());
        add_assignments(&mut options, "--opt", definition, "driver_opts");
        add_assignments(&mut options, "--label", definition, "labels");
        for (key, flag) in [("internal", "--internal"), ("enable_ipv6", "--ipv6")] {
            if definition.boolean_of(key) == Some(true) {
                options.push(flag.to_owned());
            }
        }
        self.report.ignore_unused(
            definition,
            &format!("networks.{name}"),
            "attachable",
            SWARM_ONLY,
        );
        let Some(ipam) = definition.get("ipam") else { return options };
        add_flag(
            &mut options,
            "--ipam-driver",
            ipam.text_of("driver").filter(|name| *name != "default").unwrap_or_default(),
        );
        for pool in ipam.get("config").into_iter().flat_map(Yaml::items) {
            for (key, flag) in
                [("subnet", "--subnet"), ("gateway", "--gateway"), ("ip_range", "--ip-range")]
            {
                add_flag(&mut options, flag, pool.text_of(key).unwrap_or_default());
            }
            if !self.is_podman() {
                add_assignments(&mut options, "--aux-address", pool, "aux_addresses");
            }
        }
        options
    }

    /// Converts each entry of `ports` to the form `[HOST:][PUBLISHED:]TARGET[/PROTOCOL]`.
    pub(super) fn convert_ports(&mut self, service: &Service<'a>, run: &mut Run) {
        let Service { yaml, path, .. } = service;
        if let Some(mode @ ("host" | "none")) = run.network.as_deref() {
            let why =
                format!("this key is ignored, as in Compose, because the network mode is {mode}");
            return self.report.ignore(yaml, path, "ports", &why);
        }
        let mut seen = BTreeSet::new();
        for (index, entry) in yaml.get("ports").into_iter().flat_map(Yaml::items).enumerate() {
            let path = format!("{path}.ports[{index}]");
            self.report.ignore_unused(entry, &path, "mode", SWARM_ONLY);
            for key in ["name", "app_protocol"] {
                self.report.ignore(
                    entry,
                    &path,
                    key,
                    "this key is ignored because it only describes the port",
                );
            }
            let Some(port) = entry.text().map(str::to_owned).or_else(|| long_port(entry)) else {
                continue;
            };
            // Publishing a port twice would fail, and an override file may repeat one in another
            // form.
            if seen.insert(port.trim_start_matches("0.0.0.0:").trim_end_matches("/tcp").to_owned())
            {
                run.ports.push(port);
            }
        }
    }
}

fn long_port(entry: &Yaml) -> Option<String> {
    let target = entry.text_of("target")?;
    let published = entry.text_of("published");
    let port = match (entry.text_of("host_ip"), published) {
        (Some(host), _) if host.contains(':') => {
            format!("[{host}]:{}:{target}", published.unwrap_or_default())
        }
        (Some(host), _) => format!("{host}:{}:{target}", published.unwrap_or_default()),
        (None, Some(published)) => format!("{published}:{target}"),
        (None, None) => target.to_owned(),
    };
    Some(entry.text_of("protocol").map_or(port.clone(), |protocol| format!("{port}/{protocol}")))
}
