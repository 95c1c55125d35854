//! Converts the services of a Compose file into a tree that starts in dependency order. A service with an
//! image runs as a foreground container under `docker` or `podman`. A service without an image runs its
//! command on the host.
//!
//! | in Compose | in the tree |
//! |---|---|
//! | Service names are host names on the project's network. | The same. A one-shot creates the networks first. |
//! | `depends_on` has `service_healthy`. | The dependency's health check is also its readiness probe. |
//! | An unhealthy container keeps running. | It is restarted. |
//! | `restart` retries forever, up to a minute apart. | Parked after ten restarts in ten minutes, retried after a minute. |

mod container;
mod merge;
mod service;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::size::Totals;
use super::{Asked, Imported, Remark, UniqueIds, abbreviate, dotenv, interpolation};
use crate::input::limits::{ERRORS, NESTING};
use crate::tree::write::{Node, id, list, string};
use yaml::{Node as Yaml, Value};

/// The file names that Compose finds by default, each with the override file that it merges automatically.
const OVERRIDES: &[(&str, &str)] = &[
    ("compose.yaml", "compose.override.yaml"),
    ("compose.yml", "compose.override.yml"),
    ("docker-compose.yml", "docker-compose.override.yml"),
    ("docker-compose.yaml", "docker-compose.override.yaml"),
];

/// The state of the import of one Compose project.
struct Project<'a> {
    request: &'a Asked,
    /// The container runtime: `docker` or `podman`.
    runtime: &'a str,
    /// The file name to show in messages.
    file_name: String,
    name: String,
    directory: PathBuf,
    /// The variables from `.env`.
    dotenv: BTreeMap<String, String>,
    document: Yaml,
    /// The child ID of each service.
    child_ids: BTreeMap<String, String>,
    /// The services that others wait for with `service_healthy`.
    awaited_healthy: BTreeSet<String>,
    /// The services that others wait for with `service_completed_successfully`.
    awaited_completed: BTreeSet<String>,
    out: Imported,
    errors: Vec<String>,
    totals: Totals,
}

/// Converts a Compose file into a tree, or returns all errors. `engine` is the container runtime to use.
pub fn import(request: &Asked, runtime: &str) -> Result<Imported, Vec<String>> {
    let directory = request.directory();
    let mut project = Project {
        request,
        runtime,
        file_name: request.file.display().to_string(),
        name: String::new(),
        directory,
        dotenv: BTreeMap::new(),
        document: Yaml::default(),
        child_ids: BTreeMap::new(),
        awaited_healthy: BTreeSet::new(),
        awaited_completed: BTreeSet::new(),
        out: Imported::default(),
        errors: Vec::new(),
        totals: Totals::default(),
    };
    project.load();
    if !project.errors.is_empty() {
        return Err(project.errors);
    }
    let root = project.build_root();
    match project.errors.is_empty() {
        true => Ok(Imported { text: super::render_tree(&root), ..project.out }),
        false => Err(project.errors),
    }
}

impl Project<'_> {
    fn location(&self, line: u64) -> String {
        if line == 0 { self.file_name.clone() } else { format!("{}:{line}", self.file_name) }
    }

    fn note(&mut self, line: u64, what: &str, why: &str) {
        let given = Remark { place: self.location(line), what: abbreviate(what), why: why.to_owned() };
        if !self.out.notes.contains(&given) {
            self.out.notes.push(given);
        }
    }

    /// Records an item that is not imported, both in the result and as a comment on `node`.
    fn skip(&mut self, node: &mut Node, line: u64, what: &str, why: &str) {
        let (what, place) = (abbreviate(what), self.location(line));
        node.comments.push(super::skipped_comment(&place, &what, why));
        self.out.left.push(Remark { place, what, why: why.to_owned() });
    }

    fn error(&mut self, line: u64, why: impl std::fmt::Display) {
        self.errors.push(format!("{}: {why}", self.location(line)));
    }

    fn load(&mut self) {
        let file = self.request.file.clone();
        let Some(mut top) = self.read_yaml(&file) else { return };
        let beside = |name: &str| {
            OVERRIDES.iter().find(|(own, _)| *own == name).map(|(_, other)| self.directory.join(other))
        };
        let over =
            file.file_name().and_then(|name| beside(&name.to_string_lossy())).filter(|over| over.is_file());
        if let Some(over) = over
            && let Some(more) = self.read_yaml(&over)
        {
            merge::overlay_onto(&mut top, more);
            self.note(
                0,
                &over.display().to_string(),
                "this override file was merged into the main file, as Compose does",
            );
        }
        self.resolve_all_extends(&mut top);
        let known = self.interpolation_variables();
        let (mut missing, mut wrong) = (Vec::new(), Vec::new());
        top.for_each_text(&mut |line, text| {
            if self.totals.add_text(0).is_err() || ERRORS.check(wrong.len()).is_err() {
                return;
            }
            let mut names = Vec::new();
            match interpolation::interpolate(text, &known, &mut names) {
                Ok(filled) => *text = filled,
                Err(why) => wrong.push((line, why)),
            }
            wrong.extend(self.totals.add_text(text.len()).err().map(|exceeded| (line, exceeded.into())));
            missing.extend(names.into_iter().map(|name| (line, name)));
        });
        wrong.into_iter().for_each(|(line, why)| self.error(line, why));
        missing.into_iter().for_each(|(line, name)| {
            self.note(
                line,
                &format!("${name}"),
                "this variable is not set, so it was replaced by an empty string",
            )
        });
        let folder =
            self.directory.file_name().map(|name| name.to_string_lossy().to_lowercase()).unwrap_or_default();
        let name =
            top.get("name").and_then(Yaml::text).or(known.get("COMPOSE_PROJECT_NAME").map(String::as_str));
        self.name = name.map_or(folder, str::to_owned);
        self.name.retain(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        self.document = top;
    }

    fn read_yaml(&mut self, path: &Path) -> Option<Yaml> {
        let text = self.totals.read(path).and_then(|text| {
            yaml::read(&text).map_err(|why| format!("cannot read {}: {why}", path.display()))
        });
        text.map_err(|why| self.errors.push(why)).ok()
    }

    /// Returns the variables that `${NAME}` can refer to. The environment takes precedence over `.env`.
    fn interpolation_variables(&mut self) -> BTreeMap<String, String> {
        let file = self.directory.join(".env");
        if file.is_file() {
            let read = super::text::read(&file).and_then(|text| {
                dotenv::read(&text, &self.request.environment)
                    .map_err(|why| format!("cannot read {}: {why}", file.display()))
            });
            match read {
                Ok(all) => self.dotenv.extend(all.into_iter().map(|one| (one.name, one.value))),
                Err(why) => self.errors.push(why),
            }
        }
        let mut known = self.dotenv.clone();
        known.extend(self.request.environment.clone());
        known
    }

    /// Resolves the `extends` key of every service.
    fn resolve_all_extends(&mut self, top: &mut Yaml) {
        let before = top.clone();
        let Value::Map(pairs) = &mut top.value else { return };
        let Some((_, services)) = pairs.iter_mut().find(|(name, _)| name == "services") else { return };
        let Value::Map(services) = &mut services.value else { return };
        let directory = self.directory.clone();
        services.iter_mut().for_each(|(_, service)| self.resolve_extends(service, &before, &directory, 1));
    }

    /// Merges `service` over the service that it extends, recursively. The service is defined in `file`,
    /// which is in `directory`.
    fn resolve_extends(&mut self, service: &mut Yaml, file: &Yaml, directory: &Path, depth: usize) {
        let Some(extends) = merge::take(service, "extends").filter(|_| self.errors.is_empty()) else {
            return;
        };
        if let Err(exceeded) = NESTING.check(depth) {
            return self.error(extends.line, format!("extends: {exceeded}; does the service extend itself?"));
        }
        let name = extends.text().or_else(|| extends.get("service").and_then(Yaml::text)).unwrap_or_default();
        let path = extends.get("file").and_then(Yaml::text).map(|path| directory.join(path));
        let other = path.as_ref().map(|path| self.read_yaml(path).unwrap_or_default());
        let file = other.as_ref().unwrap_or(file);
        let directory = path.as_ref().and_then(|path| path.parent()).unwrap_or(directory);
        let Some(mut base) = file.get("services").and_then(|services| services.get(name)).cloned() else {
            return self.error(extends.line, format!("extends {name}: no such service"));
        };
        if let Err(exceeded) = self.totals.add_text(base.size()) {
            return self.error(extends.line, exceeded);
        }
        self.resolve_extends(&mut base, file, directory, depth + 1);
        if directory != self.directory {
            merge::rebase_paths(directory, &mut base);
        }
        merge::overlay_onto(&mut base, std::mem::take(service));
        *service = base;
    }

    fn build_root(&mut self) -> Node {
        let name = self.request.id.clone().unwrap_or_else(|| self.name.clone());
        let mut root = Node { id: id(&name), ..Node::default() };
        root.comments = vec![
            "Generated from a compose file by `woodward import compose`. Lines that begin with \"left:\" were not imported.".to_owned(),
        ];
        root.set("order", string("dependencies"));
        root.set("defaults.shutdown", string("10s"));
        root.set("defaults.limit", "{ intensity = 10, period = \"10m\", retry_after = \"1m\" }");
        self.report_top_level_keys(&mut root);
        let services = self.document.get("services").cloned().unwrap_or_default();
        if services.pairs().is_empty() {
            self.error(services.line, "the file has no services");
            return root;
        }
        let containers = services.pairs().iter().map(|(_, service)| service::replicas(service) as usize);
        if let Err(exceeded) = self.totals.add_children(containers.sum()) {
            self.error(services.line, exceeded);
            return root;
        }
        let networks = self.networks_oneshot(&services);
        let mut ids = UniqueIds::default();
        if let Some(node) = &networks {
            ids.allocate(&node.id);
        }
        for (name, service) in services.pairs() {
            self.child_ids.insert(name.clone(), ids.allocate(name));
            for (other, condition) in service::dependencies(service) {
                match condition {
                    "service_healthy" => drop(self.awaited_healthy.insert(other.to_owned())),
                    "service_completed_successfully" => drop(self.awaited_completed.insert(other.to_owned())),
                    _ => {}
                }
            }
        }
        let makes_networks = networks.is_some();
        root.children.extend(networks);
        for (name, service) in services.pairs() {
            let children = self.convert_service(name, service, makes_networks);
            root.children.extend(children);
            if self.totals.add_text(0).is_err() {
                break;
            }
        }
        root
    }

    /// Reports the top-level keys that are not imported.
    fn report_top_level_keys(&mut self, root: &mut Node) {
        for (key, value) in self.document.pairs().to_vec() {
            match &*key {
                "version" | "name" | "services" | "networks" | "volumes" | "secrets" | "configs" => {}
                key if key.starts_with("x-") => {}
                "include" => self.skip(
                    root,
                    value.line,
                    "include",
                    "included files are not followed; import each one as a separate tree",
                ),
                _ => self.skip(root, value.line, &key, "this is not a known top-level key of a Compose file"),
            }
        }
    }

    /// Returns the name that the container runtime uses for a network or volume, and whether it is external.
    fn runtime_name(&self, kind: &str, name: &str) -> (String, bool) {
        let given = self.document.get(kind).and_then(|all| all.get(name));
        let external = given.and_then(|given| given.get("external"));
        let is_external = external.is_some_and(|external| external.text() != Some("false"));
        let own = given
            .and_then(|given| given.get("name"))
            .or_else(|| external.and_then(|external| external.get("name")));
        let own = own.and_then(Yaml::text).map(str::to_owned);
        (
            own.unwrap_or_else(
                || if is_external { name.to_owned() } else { format!("{}_{name}", self.name) },
            ),
            is_external,
        )
    }

    /// Returns a one-shot that creates the containers' networks, or `None` if there are none to create.
    fn networks_oneshot(&mut self, services: &Yaml) -> Option<Node> {
        let mut made: Vec<(String, String)> = Vec::new();
        let mut node = Node { id: "networks".to_owned(), ..Node::default() };
        for (_, service) in services.pairs().iter().filter(|(_, service)| container::is_container(service)) {
            for name in container::networks(service) {
                let (real, is_external) = self.runtime_name("networks", name);
                if !is_external && !made.iter().any(|(known, _)| *known == real) {
                    let flags = self.network_flags(name, &mut node);
                    made.push((real, flags));
                }
            }
        }
        if made.is_empty() {
            return None;
        }
        let engine = self.runtime;
        let lines = made.iter().map(|(name, flags)| {
            let name = shell_word(name);
            format!(
                "{engine} network inspect {name} >/dev/null 2>&1 || {engine} network create{flags} {name}"
            )
        });
        node.set("kind", string("oneshot"));
        node.set("command", list(["sh", "-ec", &lines.collect::<Vec<_>>().join("\n")]));
        node.set("stop", "{ kill = \"group\" }");
        Some(node)
    }

    /// Converts the definition of a network into flags for `network create`.
    fn network_flags(&mut self, name: &str, node: &mut Node) -> String {
        let given = self
            .document
            .get("networks")
            .and_then(|networks| networks.get(name))
            .cloned()
            .unwrap_or_default();
        let mut flags = String::new();
        for (key, value) in given.pairs() {
            match (&**key, value.text()) {
                ("name" | "external", _) | ("attachable", _) => {}
                ("driver", Some(driver)) => flags += &format!(" --driver {}", shell_word(driver)),
                ("internal", Some("true")) => flags += " --internal",
                ("internal" | "enable_ipv6", Some("false")) => {}
                ("enable_ipv6", Some("true")) => flags += " --ipv6",
                ("ipam", None) => {
                    let Some(Value::List(all)) = value.get("config").map(|config| config.value.clone())
                    else {
                        continue;
                    };
                    for (flag, key) in
                        [("subnet", "subnet"), ("gateway", "gateway"), ("ip-range", "ip_range")]
                    {
                        let texts = all.iter().filter_map(|one| one.get(key)?.text());
                        texts.for_each(|text| flags += &format!(" --{flag} {}", shell_word(text)));
                    }
                }
                _ => {
                    let why =
                        "this option is not supported; create the network manually and set `external: true`";
                    self.skip(node, value.line, &format!("networks.{name}.{key}"), why);
                }
            }
        }
        flags
    }
}

/// Quotes text from the Compose file as one argument in a shell script.
fn shell_word(text: &str) -> String {
    // Quoting fails only for NUL, which no argument can contain. The runtime then refuses the empty argument.
    shlex::try_quote(text).map_or_else(|_| "''".to_owned(), Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported(services: &str) -> Result<toml::Table, Vec<String>> {
        imported_with(&[], services)
    }

    /// Imports `services` with `files` next to the Compose file. The tree is placed in the same directory.
    fn imported_with(files: &[(&str, &str)], services: &str) -> Result<toml::Table, Vec<String>> {
        let directory = tempfile::tempdir().expect("a directory can be made");
        let write = |name: &str, text: &str| {
            let file = directory.path().join(name);
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("it can be made");
            std::fs::write(&file, text).expect("it can be written");
            file
        };
        files.iter().for_each(|(name, text)| drop(write(name, text)));
        let file = write("compose.yaml", &format!("name: shop\nservices:\n{services}"));
        let environment = BTreeMap::from([("HOME".to_owned(), "/home/ana".to_owned())]);
        let (tree, host) = (Some(directory.path().to_owned()), "here".to_owned());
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
        assert_eq!(options, ["--network-alias", "web", "--init=true", "--hostname", "www"]);
    }

    #[test]
    fn paths_of_an_extended_service_are_relative_to_its_own_file() {
        let common = "services:\n  base:\n    image: nginx\n    env_file: base.env\n    \
                      volumes: [./www:/www, data:/data]\n    depends_on: [db]\n  web: {extends: base, hostname: www}\n";
        let files = [("common/all.yaml", common), ("common/base.env", "A=1\n"), ("web.env", "A=2\n")];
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
        let tree = imported_with(&files, "  web: {image: nginx, env_file: web.env, tmpfs: [/tmp]}\n");
        let web = &tree.expect("no error")["child"][1];
        let files = web["environment_file"].as_array().map(Vec::len);
        assert_eq!((files, web["container"]["options"].to_string().matches("--tmpfs").count()), (Some(2), 2));
    }

    #[test]
    fn replicas_cannot_share_a_container_name() {
        let wrong = imported("  web: {image: nginx, container_name: www, scale: 2}\n").expect_err("refused");
        assert!(wrong[0].contains("web: 2 containers cannot share one container_name"), "{wrong:?}");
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
