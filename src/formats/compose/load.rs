//! Finds, reads and merges the files of a project as `docker compose` does.
//!
//! In each file, variables are substituted first. `extends` and `include` are resolved next, and
//! the result is merged over the earlier files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use woodward_model::import::{Asked, dotenv, interpolation, normalize};
use woodward_model::util::input::limits::{ERRORS, NESTING};
use woodward_model::util::sort::CollectMap;

use super::merge;
use super::report::Report;
use super::yaml::{self, Node as Yaml, Place, Value};

/// The file names that Compose finds by default.
const DEFAULT_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The names of the override file. Compose merges the first one that exists.
const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

pub(crate) type Variables = BTreeMap<String, String>;

/// A project after its files have been merged.
pub(crate) struct Loaded {
    pub document: Yaml,
    pub name: String,
    /// The variables that `${NAME}` can refer to: those of the environment, and the others from
    /// `.env`.
    pub variables: Variables,
    /// The variables from `.env`.
    pub dotenv: Variables,
}

/// Loads the project of the requested file. The result is incomplete if `report` has errors.
pub(crate) fn load(request: &Asked, report: &mut Report) -> Loaded {
    let directory = request.directory();
    let dotenv = read_variables(report, &default_env_file(&directory), &request.environment);
    let mut variables = dotenv.clone();
    variables.extend(request.environment.clone());
    let (files, note) = project_files(request, &variables);
    let documents: Vec<Yaml> = files.iter().flat_map(|file| parse(report, file)).collect();
    if let Some((what, why)) = note {
        report.note(Place::default(), &what, why);
    }
    let name = project_name(report, &documents, &directory, &variables);
    variables.insert(PROJECT_NAME.to_owned(), name.clone());
    let document =
        Loader { report, directory: &directory, variables: &variables, depth: 0 }.merge(documents);
    Loaded { document, name, variables, dotenv }
}

fn default_env_file(directory: &Path) -> Vec<PathBuf> {
    let file = directory.join(".env");
    if file.is_file() { vec![file] } else { Vec::new() }
}

/// Returns the variables that `files` define.
fn read_variables(report: &mut Report, files: &[PathBuf], environment: &Variables) -> Variables {
    let mut all = Variables::new();
    for file in files {
        let read = report.totals.read(file).and_then(|text| {
            dotenv::read_after(&text, environment, &all)
                .map_err(|why| format!("cannot read {}: {why}", file.display()))
        });
        match read {
            Ok(more) => all.extend(more.into_iter().map(|one| (one.name, one.value))),
            Err(why) => report.errors.push(why),
        }
    }
    all
}

/// Returns the files to merge, and a note if the request alone does not explain them.
fn project_files(
    request: &Asked,
    variables: &Variables,
) -> (Vec<PathBuf>, Option<(String, &'static str)>) {
    let directory = request.directory();
    let own = request.file.clone();
    let name = own.file_name().unwrap_or_default().to_owned();
    let variable =
        |name: &str| variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
    if let Some(list) = variable("COMPOSE_FILE") {
        let separator = variable("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
        let files: Vec<PathBuf> =
            list.split(separator).map(|file| normalize(&directory.join(file))).collect();
        let what = format!("COMPOSE_FILE={list}");
        return if files.first() == Some(&normalize(&directory.join(&name))) {
            (files, Some((what, "these files were merged, as Compose does")))
        } else {
            (vec![own], Some((what, "this list was ignored, because it begins with another file")))
        };
    }
    let beside =
        OVERRIDE_FILES.iter().map(|other| own.with_file_name(other)).find(|other| other.is_file());
    let has_default_name = DEFAULT_FILES.iter().any(|default| name == *default);
    match beside {
        Some(other) if has_default_name => {
            let why = "this override file was merged into the main file, as Compose does";
            let note = (other.display().to_string(), why);
            (vec![own, other], Some(note))
        }
        _ => (vec![own], None),
    }
}

fn project_name(
    report: &mut Report,
    documents: &[Yaml],
    directory: &Path,
    variables: &Variables,
) -> String {
    let written = documents.iter().rev().find_map(|document| document.peek("name"));
    // An error in the name is reported when the variables of the whole file are substituted.
    let name = written.and_then(|name| {
        interpolation::interpolate(name.peek_text()?, variables, &mut Vec::new()).ok()
    });
    let set = variables.get(PROJECT_NAME).filter(|name| !name.is_empty());
    if let (Some(written), Some(set)) = (written, set) {
        report.note(
            written.place,
            "name",
            &format!("{PROJECT_NAME}={set} takes precedence, as in Compose"),
        );
    }
    let folder =
        || normalize(directory).file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut name =
        set.cloned().or(name.filter(|name| !name.is_empty())).unwrap_or_else(folder).to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    name.trim_start_matches(['_', '-']).to_owned()
}

/// Returns the YAML documents of a file.
fn parse(report: &mut Report, path: &Path) -> Vec<Yaml> {
    let file = report.files.len();
    report.files.push(path.display().to_string());
    let documents = report.totals.read(path).and_then(|text| {
        let cannot = |why: String| format!("cannot read {}: {why}", path.display());
        let mut documents = yaml::read(&text, file).map_err(cannot)?;
        documents.retain(|document| document.value != Value::Null);
        if documents.iter().any(|document| !matches!(document.value, Value::Map(_))) {
            return Err(cannot("expected a mapping with the key `services`".to_owned()));
        }
        let size = documents.iter().map(Yaml::size).sum();
        report.totals.add_text(size).map_err(|exceeded| cannot(exceeded.into()))?;
        Ok(documents)
    });
    match documents {
        Ok(documents) => documents,
        Err(why) => {
            report.errors.push(why);
            Vec::new()
        }
    }
}

/// Loads the main project or an included one.
struct Loader<'a> {
    report: &'a mut Report,
    /// The directory against which relative paths are resolved.
    directory: &'a Path,
    variables: &'a Variables,
    /// The number of `include` keys that led here.
    depth: usize,
}

impl Loader<'_> {
    fn merge(&mut self, documents: Vec<Yaml>) -> Yaml {
        let mut merged = Yaml::default();
        for mut document in documents {
            self.prepare(&mut document);
            self.resolve_all_extends(&mut document);
            if let Some(include) = document.take("include") {
                for entry in include.items() {
                    self.include(entry, &mut document);
                }
                self.report.leave_unconsumed(&include, "include");
            }
            merge::overlay_onto(&mut merged, document, &[]);
        }
        merge::finish(&mut merged);
        merged
    }

    /// Substitutes the variables of a document and normalizes it.
    fn prepare(&mut self, document: &mut Yaml) {
        let Loader { report, variables, .. } = self;
        document.for_each_text(&mut |place, text| {
            if !text.contains('$')
                || report.totals.add_text(0).is_err()
                || ERRORS.check(report.errors.len()).is_err()
            {
                return;
            }
            let mut missing = Vec::new();
            match interpolation::interpolate(text, variables, &mut missing) {
                Ok(filled) => *text = filled,
                Err(why) => report.error(place, why),
            }
            if let Err(exceeded) = report.totals.add_text(text.len()) {
                report.error(place, exceeded);
            }
            for name in missing {
                let why = "this variable is not set, so it was replaced by an empty string";
                report.note(place, &format!("${name}"), why);
            }
        });
        merge::normalize(document);
    }

    /// Adds the definitions of the project that an entry of `include` names to `document`.
    fn include(&mut self, entry: &Yaml, document: &mut Yaml) {
        if !self.report.errors.is_empty() {
            return;
        }
        if let Err(exceeded) = NESTING.check(self.depth + 1) {
            return self
                .report
                .error(entry.place, format!("include: {exceeded}; does the file include itself?"));
        }

        let resolve = |path: &str| normalize(&self.directory.join(path));
        let paths = entry.text().map_or_else(|| entry.texts_of("path"), |path| vec![path]);
        if let Some(remote) = paths.iter().find(|path| merge::is_url(path)) {
            let why =
                format!("include: {remote} is not a local file; download it and include the copy");
            return self.report.error(entry.place, why);
        }
        let files: Vec<PathBuf> = paths.into_iter().map(resolve).collect();
        let Some(beside) = files.first().and_then(|file| file.parent()) else {
            return self.report.error(entry.place, "include: `path` is missing");
        };

        let directory =
            entry.text_of("project_directory").map_or_else(|| beside.to_owned(), resolve);
        let named: Vec<PathBuf> = entry.texts_of("env_file").into_iter().map(resolve).collect();
        let env_files = if named.is_empty() { default_env_file(&directory) } else { named };
        let mut variables = read_variables(self.report, &env_files, self.variables);
        variables.extend(self.variables.clone());

        let documents = files.iter().flat_map(|file| parse(self.report, file)).collect();
        let depth = self.depth + 1;
        let mut included = Loader {
            report: &mut *self.report,
            directory: &directory,
            variables: &variables,
            depth,
        }
        .merge(documents);
        merge::rebase_document(&directory, &mut included);
        // The name of the including project applies.
        included.take("name");
        included.take("version");

        let services = included.get_mut("services").map(Yaml::pairs_mut).unwrap_or_default();
        for environment in
            services.iter_mut().filter_map(|(_, service)| service.get_mut("environment"))
        {
            for (name, node) in
                environment.pairs_mut().iter_mut().filter(|(_, node)| node.value == Value::Null)
            {
                if let Some(own) = variables.get(name)
                    && !self.variables.contains_key(name)
                {
                    node.value = Value::Text(own.clone());
                }
            }
        }

        // A definition that the document already has is merged over the included one.
        for section in merge::SECTIONS {
            let (Some(ours), Some(theirs)) = (document.get_mut(section), included.get_mut(section))
            else {
                continue;
            };
            let mut ours: BTreeMap<&str, &mut Yaml> =
                ours.pairs_mut().iter_mut().map(|(name, node)| (name.as_str(), node)).collect_map();
            let Value::Map(theirs) = &mut theirs.value else { continue };
            let shared: Vec<_> =
                theirs.extract_if(.., |(name, _)| ours.contains_key(name.as_str())).collect();
            for (name, mut base) in shared {
                if let Some(own) = ours.remove(name.as_str()).filter(|own| **own != base) {
                    merge::overlay_onto(&mut base, std::mem::take(own), &[section, name.as_str()]);
                    *own = base;
                }
            }
        }

        merge::overlay_onto(document, included, &[]);
    }

    /// Resolves the `extends` key of every service.
    fn resolve_all_extends(&mut self, document: &mut Yaml) {
        let Some(services) = document.get_mut("services") else { return };
        let extended: BTreeSet<String> = (services.peek_pairs().iter())
            .filter(|(_, service)| service.peek("extends").is_some())
            .map(|(name, _)| name.clone())
            .collect();
        if extended.is_empty() {
            return;
        }
        let before = services.clone();
        let directory = self.directory;
        for (name, service) in
            services.pairs_mut().iter_mut().filter(|(name, _)| extended.contains(name))
        {
            self.resolve_extends(name, service, &before, directory, 1);
        }
    }

    /// Merges `service` over the service that it extends, recursively. It is one of `services`,
    /// whose file is in `directory`.
    fn resolve_extends(
        &mut self,
        name: &str,
        service: &mut Yaml,
        services: &Yaml,
        directory: &Path,
        depth: usize,
    ) {
        let Some(extends) = service.take("extends") else { return };
        if !self.report.errors.is_empty() {
            return;
        }
        if let Err(exceeded) = NESTING.check(depth) {
            return self.report.error(
                extends.place,
                format!("extends: {exceeded}; does the service extend itself?"),
            );
        }

        let base_name = extends.text().or_else(|| extends.text_of("service")).unwrap_or_default();
        let path = extends.text_of("file").map(|path| normalize(&directory.join(path)));
        self.report.leave_unconsumed(&extends, &format!("services.{name}.extends"));

        let other = path.as_ref().map(|path| {
            let mut merged = Yaml::default();
            for mut document in parse(self.report, path) {
                self.prepare(&mut document);
                merge::overlay_onto(&mut merged, document, &[]);
            }
            merged.take("services").unwrap_or_default()
        });

        let services = other.as_ref().unwrap_or(services);
        let Some(mut base) = services.peek(base_name).cloned() else {
            return self
                .report
                .error(extends.place, format!("extends {base_name}: no such service"));
        };
        if let Err(exceeded) = self.report.totals.add_text(base.size()) {
            return self.report.error(extends.place, exceeded);
        }

        let base_directory = path.as_ref().and_then(|path| path.parent());
        self.resolve_extends(
            base_name,
            &mut base,
            services,
            base_directory.unwrap_or(directory),
            depth + 1,
        );
        if let Some(directory) = base_directory {
            merge::rebase_service(directory, &mut base);
        }

        base.place = service.place;
        merge::overlay_onto(&mut base, std::mem::take(service), &["services", name]);
        *service = base;
    }
}
