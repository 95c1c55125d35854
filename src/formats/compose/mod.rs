//! Converts the services of a Compose file into a tree that starts in dependency order. A service
//! with an image runs as a foreground container under `docker` or `podman`. A service without an
//! image runs its command on the host.
//!
//! [`load`] merges the files into one document. The other modules consume the values that they
//! convert, and whatever remains is reported as not imported; see [`yaml`].

mod container;
mod environment;
mod load;
mod merge;
mod mounts;
mod networks;
mod report;
mod service;
pub mod words;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use woodward_model::import::{Asked, Imported, UniqueIds};
use woodward_model::tree::syntax::write::{Node, id, list, string};

use load::Loaded;
use report::Report;
use service::{Condition, Service};
use yaml::Node as Yaml;

/// The ID of the one-shot that creates the networks.
const NETWORKS: &str = "networks";
/// The ID of the one-shot that creates or checks the volumes that have options.
const VOLUMES: &str = "volumes";

/// The `HEALTHCHECK` of an image, as container runtimes print it. Times are in nanoseconds, and 0
/// means unset.
#[derive(Clone, Default, serde::Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageCheck {
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    retries: u32,
}

/// The state of the import of one Compose project.
struct Project<'a> {
    request: &'a Asked,
    /// The container runtime: `docker` or `podman`.
    runtime: &'a str,
    /// Returns the health check of an image, or `None` if the image cannot be read.
    read_image: &'a dyn Fn(&str) -> Option<ImageCheck>,
    /// The results of `read_image` so far.
    image_checks: BTreeMap<String, Option<ImageCheck>>,
    loaded: &'a Loaded,
    directory: PathBuf,
    /// The definitions at the top level, by section and name.
    definitions: BTreeMap<(&'a str, &'a str), &'a Yaml>,
    /// The networks, volumes, secrets and configs that services refer to.
    referenced: BTreeSet<(&'a str, &'a str)>,
    /// The shell command that prepares each network and volume, by the ID of its one-shot and its
    /// name.
    setup: BTreeMap<(&'static str, String), String>,
    /// The child ID of each service.
    child_ids: BTreeMap<&'a str, String>,
    /// The services that others wait for, each with the condition.
    awaited: BTreeSet<(&'a str, Condition)>,
    /// The additional host names that `links` gives to each service.
    link_aliases: BTreeMap<&'a str, BTreeSet<&'a str>>,
    report: Report,
}

/// Converts a Compose file into a tree, or returns all errors. `runtime` is the container runtime
/// to use.
pub fn import(request: &Asked, runtime: &str) -> Result<Imported, Vec<String>> {
    import_with_images(request, runtime, &|_| None)
}

/// Like [`import`], and also converts the health checks of the images that `read_image` knows.
pub fn import_with_images(
    request: &Asked,
    runtime: &str,
    read_image: &dyn Fn(&str) -> Option<ImageCheck>,
) -> Result<Imported, Vec<String>> {
    let mut report = Report::default();
    let loaded = load::load(request, &mut report);
    if !report.errors.is_empty() {
        return Err(report.errors);
    }

    let mut definitions = BTreeMap::new();
    for section in merge::SECTIONS {
        let all = loaded.document.get(section).into_iter().flat_map(Yaml::pairs);
        definitions.extend(all.map(|(name, definition)| ((section, name), definition)));
    }

    let mut project = Project {
        request,
        runtime,
        read_image,
        image_checks: BTreeMap::new(),
        loaded: &loaded,
        directory: request.directory(),
        definitions,
        referenced: BTreeSet::new(),
        setup: BTreeMap::new(),
        child_ids: BTreeMap::new(),
        awaited: BTreeSet::new(),
        link_aliases: BTreeMap::new(),
        report,
    };

    let root = project.build_root();
    if project.report.errors.is_empty() {
        Ok(Imported { text: woodward_model::import::render_tree(&root), ..project.report.out })
    } else {
        Err(project.report.errors)
    }
}

impl<'a> Project<'a> {
    fn build_root(&mut self) -> Node {
        let Loaded { document, name, .. } = self.loaded;
        let mut root = Node { id: id(self.request.id.as_ref().unwrap_or(name)), ..Node::default() };
        root.comments = vec![
            "Generated from a compose file by `woodward import compose`. Lines that begin with \"left:\" were not imported.".to_owned(),
        ];
        root.comments.extend(self.report.comments());
        root.set("order", string("dependencies"));
        root.set("defaults.shutdown", string("10s"));
        root.set("defaults.limit", "{ intensity = 10, period = \"10m\", retry_after = \"1m\" }");

        // The name was read while loading, and Compose ignores the version.
        document.text_of("name");
        document.text_of("version");

        let services = document.get("services").into_iter().flat_map(Yaml::pairs);
        let services: Vec<Service<'a>> =
            services.map(|(name, yaml)| Service::new(name, yaml)).collect();
        if services.is_empty() {
            self.report.error(yaml::Place::default(), "the file has no services");
            return root;
        }
        let containers = services.iter().map(|service| service.replicas() as usize).sum();
        if let Err(exceeded) = self.report.totals.add_children(containers) {
            self.report.error(services[0].yaml.place, exceeded);
            return root;
        }

        let mut ids = UniqueIds::default();
        ids.allocate(NETWORKS);
        ids.allocate(VOLUMES);
        for service in &services {
            self.child_ids.insert(service.name, ids.allocate(service.name));
            self.awaited.extend(service.dependencies());
            for (other, alias) in
                service.links().into_iter().filter(|(other, alias)| other != alias)
            {
                self.link_aliases.entry(other).or_default().insert(alias);
            }
        }

        if let Some(service) =
            services.iter().find(|service| self.child_ids[service.name] == root.id)
        {
            let name = &root.id;
            let why = format!(
                "the tree has the same name, so `woodward restart {name}` restarts every service; write {name}/{name} for this one"
            );
            self.report.note(service.yaml.place, service.name, &why);
        }

        let mut children = Vec::new();
        for service in &services {
            children.extend(self.convert_service(service));
            if self.report.totals.add_text(0).is_err() {
                break;
            }
        }
        root.children
            .extend([NETWORKS, VOLUMES].into_iter().filter_map(|id| self.setup_oneshot(id)));
        root.children.extend(children);

        for (&(section, name), definition) in &self.definitions {
            if section != "services" && !self.referenced.contains(&(section, name)) {
                definition.consume();
                let why = "no service uses it, so it is not created, as in Compose";
                self.report.note(definition.place, &format!("{section}.{name}"), why);
            }
        }
        self.report.leave_unconsumed(document, "");
        root.comments.extend(self.report.comments());
        root
    }

    fn is_podman(&self) -> bool {
        self.runtime == "podman"
    }

    fn service(&self, name: &'a str) -> Option<Service<'a>> {
        self.definitions.get(&("services", name)).copied().map(|yaml| Service::new(name, yaml))
    }

    /// Returns the definition of a network, volume, secret or config that a service refers to.
    fn refer_to(&mut self, section: &'a str, name: &'a str) -> Option<&'a Yaml> {
        self.referenced.insert((section, name));
        self.definitions.get(&(section, name)).copied()
    }

    /// Returns the name that the container runtime uses for a network or volume, and whether it is
    /// external.
    fn runtime_name(&self, name: &str, definition: Option<&Yaml>) -> (String, bool) {
        let old_name =
            definition.and_then(|definition| definition.get("external")?.text_of("name"));
        let is_external = old_name.is_some()
            || definition.and_then(|definition| definition.boolean_of("external")) == Some(true);
        let name = match definition.and_then(|definition| definition.text_of("name")).or(old_name) {
            Some(own) => own.to_owned(),
            None if is_external => name.to_owned(),
            None => format!("{}_{name}", self.loaded.name),
        };
        (name, is_external)
    }

    /// Adds a command to the one-shot `id` that creates a network or volume unless it exists.
    fn create_unless_exists(&mut self, id: &'static str, name: &str, options: &[String]) {
        let runtime = self.runtime;
        let kind = id.trim_end_matches('s');
        let quoted = shell_word(name);
        let options: String =
            options.iter().map(|option| format!(" {}", shell_word(option))).collect();
        let command = format!(
            "{runtime} {kind} inspect {quoted} >/dev/null 2>&1 || {runtime} {kind} create{options} {quoted}"
        );
        self.setup.insert((id, name.to_owned()), command);
    }

    fn setup_oneshot(&self, id: &str) -> Option<Node> {
        let lines = self.setup.iter().filter(|((owner, _), _)| *owner == id);
        let lines: Vec<&str> = lines.map(|(_, line)| line.as_str()).collect();
        if lines.is_empty() {
            return None;
        }
        let mut node = Node { id: id.to_owned(), ..Node::default() };
        node.set("kind", string("oneshot"));
        // The commands can be repeated, and fail if the engine is late at boot.
        node.set("restart", string("transient"));
        node.set("command", list(["sh", "-ec", &lines.join("\n")]));
        node.set("stop", "{ kill = \"group\" }");
        Some(node)
    }

    /// Resolves a host path as Compose does.
    fn host_file(&self, path: &str) -> PathBuf {
        let home = self.request.environment.get("HOME").map_or("/root", String::as_str);
        match path.strip_prefix('~') {
            Some(rest) => PathBuf::from(format!("{home}{rest}")),
            None => self.directory.join(path),
        }
    }

    /// Resolves a host path as Compose does, and formats it for the tree file.
    fn host_path(&self, path: &str) -> String {
        self.request.path_in_tree(&self.host_file(path))
    }
}

/// Appends a flag and its value, unless the value is empty.
fn add_flag(options: &mut Vec<String>, flag: &str, value: &str) {
    if !value.is_empty() {
        options.extend([flag.to_owned(), value.to_owned()]);
    }
}

/// Appends `flag` with `NAME=value` for each entry of the mapping for `key`.
fn add_assignments(options: &mut Vec<String>, flag: &str, mapping: &Yaml, key: &str) {
    for (name, value) in mapping.assignments_of(key) {
        add_flag(options, flag, &format!("{name}={}", value.unwrap_or_default()));
    }
}

/// Quotes text from the Compose file as one argument in a shell script.
fn shell_word(text: &str) -> String {
    // Quoting fails only for NUL, which no argument can contain. The runtime then refuses the empty
    // argument.
    shlex::try_quote(text).map_or_else(|_| "''".to_owned(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported(services: &str) -> Result<toml::Table, Vec<String>> {
        imported_with(&[], services)
    }

    /// Imports `services` with `files` next to the Compose file. The tree is placed in the same
    /// directory.
    fn imported_with(files: &[(&str, &str)], services: &str) -> Result<toml::Table, Vec<String>> {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let write = |name: &str, text: &str| {
            let file = directory.path().join(name);
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("it can be made");
            std::fs::write(&file, text).expect("it can be written");
            file
        };
        for (name, text) in files.iter() {
            write(name, text);
        }
        let file = write("compose.yaml", &format!("name: shop\nservices:\n{services}"));
        let environment = BTreeMap::from([("HOME".to_owned(), "/home/ana".to_owned())]);
        let tree = Some(directory.path().to_owned());
        let host = "here".to_owned();
        let asked = Asked { file, id: None, tree, environment, host };
        import(&asked, "docker").map(|imported| imported.text.parse().expect("TOML"))
    }

    #[test]
    fn an_unset_variable_drops_its_option_without_affecting_the_next() {
        let web = "  web: {image: nginx, mem_limit: \"${MEM}\", user: \"${WHO}\", network_mode: \"${MODE}\", \
                   privileged: \"${ALL}\", init: true, hostname: www}\n";
        let tree = imported(web).expect("no error");
        let container = &tree["child"][1]["container"];
        assert_eq!(container["network"].as_str(), Some("shop_default"));
        let options: Vec<&str> = container["options"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|word| word.as_str())
            .collect();
        assert_eq!(options, ["--network-alias", "web", "--hostname", "www", "--init=true"]);
    }

    #[test]
    fn paths_of_an_extended_service_are_relative_to_its_own_file() {
        let common = "services:\n  base:\n    image: nginx\n    env_file: base.env\n    \
                      volumes: [./www:/www, data:/data]\n    depends_on: [db]\n  web: {extends: base, hostname: www}\n";
        let files =
            [("common/all.yaml", common), ("common/base.env", "A=1\n"), ("web.env", "A=2\n")];
        let web = "  web:\n    extends: {file: common/all.yaml, service: web}\n    env_file: [web.env, ~/own.env]\n    \
                   volumes: [./data:/data]\n    depends_on: {cache: {condition: service_started}}\n  \
                   db: {image: d}\n  cache: {image: c}\n";
        let tree = imported_with(&files, web).expect("no error");
        let texts = |value: &toml::Value| value.clone().try_into::<Vec<String>>().expect("texts");
        let web = &tree["child"][1];
        let expected = ["${dir}/common/base.env", "${dir}/web.env", "-/home/ana/own.env"];
        assert_eq!(texts(&web["environment_file"]), expected);
        assert_eq!(
            texts(&web["container"]["mounts"]),
            ["${dir}/common/www:/www", "${dir}/data:/data"],
            "one volume at a place"
        );
        assert_eq!(texts(&web["after"]), ["networks", "db", "cache"]);
        assert!(texts(&web["container"]["options"]).contains(&"www".to_owned()));
    }

    #[test]
    fn an_override_file_appends_to_env_file_and_tmpfs() {
        let more = "services: {web: {env_file: more.env, tmpfs: /run}}\n";
        let files = [("compose.override.yaml", more), ("web.env", ""), ("more.env", "")];
        let tree =
            imported_with(&files, "  web: {image: nginx, env_file: web.env, tmpfs: [/tmp]}\n");
        let web = &tree.expect("no error")["child"][1];
        let files = web["environment_file"].as_array().map(Vec::len);
        assert_eq!(
            (files, web["container"]["options"].to_string().matches("--tmpfs").count()),
            (Some(2), 2)
        );
    }

    #[test]
    fn replicas_cannot_share_a_container_name() {
        let wrong = imported("  web: {image: nginx, container_name: www, scale: 2}\n")
            .expect_err("refused");
        assert!(
            wrong[0].contains("web: 2 containers cannot share one container_name"),
            "{wrong:?}"
        );
    }

    #[test]
    fn network_names_are_quoted_for_the_shell() {
        let services = "  a:\n    image: x\n    networks: [back]\nnetworks:\n  back:\n    name: \"a b;c\"\n    driver: \"d e\"\n";
        let tree = imported(services).expect("it is valid");
        let script = tree["child"][0]["command"][2].as_str().expect("a script");
        assert!(script.ends_with("network create --driver 'd e' 'a b;c'"), "{script}");
    }

    #[test]
    fn a_health_interval_that_would_overflow_is_an_error() {
        let services = "  a:\n    image: x\n    healthcheck: {test: [CMD, x], interval: 18446744073709551615}\n  \
            b:\n    image: x\n    depends_on: {a: {condition: service_healthy}}\n";
        let errors = imported(services).expect_err("the interval is too long");
        assert!(errors[0].contains("healthcheck: interval"), "{errors:?}");
    }
}
