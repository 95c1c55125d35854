//! Converts `environment` and `env_file`. The tree refers to the files, and copies only the values
//! that woodward would parse differently from Compose.

use woodward_model::import::dotenv;
use woodward_model::tree::syntax::write::{Node, list, string, table};
use woodward_model::util::sort::CollectMap;

use super::Project;
use super::load::Variables;
use super::service::Service;
use super::yaml::Node as Yaml;

impl<'a> Project<'a> {
    /// Sets `environment`, `environment_file` and `pass_environment`.
    pub(super) fn convert_environment(&mut self, service: &Service<'a>, node: &mut Node) {
        // A name without a value passes that variable through. Compose can also take it from
        // `.env`, which woodward will not read.
        let loaded = self.loaded;
        let from_dotenv = |name: &str| {
            let value = loaded.dotenv.get(name)?;
            (loaded.variables.get(name) == Some(value)).then_some(value.as_str())
        };

        let written = service.yaml.assignments_of("environment").into_iter();
        let written: Vec<(&str, Option<&str>)> =
            written.map(|(name, value)| (name, value.or_else(|| from_dotenv(name)))).collect();
        let passed: Vec<&str> =
            written.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name).collect();
        if !passed.is_empty() && service.is_container() {
            node.set("pass_environment", list(passed));
        }

        let values = || written.iter().filter_map(|(name, value)| Some((*name, (*value)?)));
        let mut differing = Variables::new();
        if let Some(entries) = service.yaml.get("env_file") {
            let mut known: Variables =
                values().map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map();
            known.extend(loaded.variables.clone());
            let mut earlier = Variables::new();
            let files = entries
                .items()
                .filter_map(|entry| self.env_file(entry, &known, &mut earlier, &mut differing));
            node.set("environment_file", list(files));
        }

        for (name, _) in &written {
            differing.remove(*name);
        }
        let pairs = values().map(|(name, value)| (name, string(value)));
        let pairs: Vec<_> = pairs
            .chain(differing.iter().map(|(name, value)| (name.as_str(), string(value))))
            .collect();
        if !pairs.is_empty() {
            node.set("environment", table(pairs));
        }
    }

    /// Returns an entry of `environment_file`, with `-` before a file that may be missing. Adds the
    /// file's variables to `earlier`, and updates `differing`, the variables that must be
    /// copied into the tree.
    fn env_file(
        &mut self,
        entry: &Yaml,
        known: &Variables,
        earlier: &mut Variables,
        differing: &mut Variables,
    ) -> Option<String> {
        let name = entry.text().or_else(|| entry.text_of("path"))?;
        let is_optional = entry.boolean_of("required") == Some(false);
        let is_raw = entry.parse_of("format", |format| (format == "raw").then_some(())).is_some();

        let file = self.host_file(name);
        let path = self.request.path_in_tree(&file);
        self.report.out.reads.push(file.clone());
        if !file.is_file() {
            if !is_optional {
                let why = "this file does not exist; until it is created, the service starts without these variables";
                self.report.note(entry.place, name, why);
            }
            return Some(format!("-{path}"));
        }

        let read =
            woodward_model::import::text::read_with_bytes(&file).and_then(|(text, bytes)| {
                let variables = if is_raw {
                    dotenv::read_raw(&text)
                } else {
                    dotenv::read_after(&text, known, earlier)?
                };
                Ok(dotenv::mark_differences(variables, &bytes))
            });
        let variables = read.unwrap_or_else(|why| {
            self.report.note(
                entry.place,
                name,
                &format!("Compose could not read this file either: {why}"),
            );
            Vec::new()
        });

        let mut names = Vec::new();
        for one in variables {
            differing.remove(&one.name);
            if !one.same_in_woodward {
                names.push(one.name.clone());
                differing.insert(one.name.clone(), one.value.clone());
            }
            earlier.insert(one.name, one.value);
        }

        if !names.is_empty() {
            let why = format!(
                "woodward would parse {} differently from Compose, so its values were copied into the tree file; if they are secret, restrict the tree file's permissions",
                names.join(", ")
            );
            self.report.note(entry.place, name, &why);
        }
        Some(if is_optional { format!("-{path}") } else { path })
    }
}
