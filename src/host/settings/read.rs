//! Reads files, the environment and flags into layers of validated values, and collects every
//! problem.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "config")]
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::sort::CollectMap;
#[cfg(feature = "config")]
use woodward_model::util::sort::StableSort;
#[cfg(feature = "config")]
use woodward_model::util::values::encoding;
use woodward_model::util::values::nearest;

#[cfg(feature = "config")]
use super::hosts::Groups;
use super::layers::Layer;
use super::{Refused, Setting, keys};

/// The key and value of a `--set KEY=VALUE` flag.
pub type Flag = (String, String);

/// The `WOODWARD_*` variables that are not settings, without their prefix.
const NON_SETTING_VARIABLES: [&str; 9] =
    ["SETTINGS", "SOCKET", "PATH", "CHILD", "GENERATION", "INCIDENT", "EPOCH", "SEQ", "GROUP"];

/// Starts the warning about an alert setting that is invalid.
pub(super) const IGNORED: &str = "ignoring an invalid alert setting: ";

/// The problems that were found in the settings.
#[derive(Default)]
struct Problems {
    fatal: Vec<String>,
    /// Invalid alert settings. They are reported, but they do not keep services from starting.
    ignored: Vec<String>,
}

impl Problems {
    fn push(&mut self, error: String) {
        self.fatal.push(error);
    }

    fn invalid(&mut self, key: &str, place: &str, why: &str) {
        if keys::find(key).is_some_and(keys::Key::is_for_alerts) {
            self.ignored.push(format!("{IGNORED}{place}: {why}"));
        } else {
            self.push(format!("{place}: error: {why}"));
        }
    }
}

/// The sources from which settings are read.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The files, in order of increasing precedence. Each is followed by its drop-ins in `FILE.d`.
    /// Missing files are skipped.
    pub files: Vec<PathBuf>,
    /// An explicitly named file, which must exist. If it is set, `files` is ignored.
    pub named: Option<PathBuf>,
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
}

/// Returns the home directory of this process's user. `su -p` and `sudo -E` keep the `HOME` of the
/// previous user, so the user database decides if `HOME` is unset, or is a directory of another
/// user that this one cannot write to.
pub fn home() -> Option<PathBuf> {
    use nix::unistd::{AccessFlags, access, geteuid};
    use std::os::unix::fs::MetadataExt;
    let uid = geteuid().as_raw();
    let owner = |dir: &PathBuf| std::fs::metadata(dir).ok().map(|meta| meta.uid());
    let is_foreign = |dir: &PathBuf| {
        owner(dir).is_some_and(|owner| owner != uid) && access(dir, AccessFlags::W_OK).is_err()
    };
    let given = std::env::var_os("HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    if given.as_ref().is_some_and(|dir| !is_foreign(dir)) {
        return given;
    }
    let listed = woodward_model::plan::accounts::login(uid)
        .ok()
        .flatten()
        .map(|login| PathBuf::from(login.home));
    listed.filter(|dir| owner(dir) == Some(uid)).or(given)
}

static IGNORES_PERSONAL_FILE: AtomicBool = AtomicBool::new(false);

/// Keeps this process from reading the settings in the user's home directory. `supervisord` has no
/// such file, and after `user=` its `HOME` is still that of root.
pub fn ignore_personal_file() {
    IGNORES_PERSONAL_FILE.store(true, Ordering::Relaxed);
}

/// Returns the settings file that a hint should name to this user.
pub fn file_to_edit() -> String {
    let Sources { mut files, named, .. } = Sources::here();
    let file = named.filter(|file| file.as_os_str() != "/dev/null").or(files.pop());
    file.unwrap_or_default().display().to_string()
}

impl Sources {
    /// Returns the sources for the current process and its user.
    pub fn here() -> Sources {
        let from = |name: &str| {
            std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
        };
        let mut files = vec![PathBuf::from("/etc/woodward/woodward.toml")];
        if !nix::unistd::geteuid().is_root() && !IGNORES_PERSONAL_FILE.load(Ordering::Relaxed) {
            let usual = || home().map(|home| home.join(".config"));
            let own = from("XDG_CONFIG_HOME").filter(|dir| dir.is_absolute()).or_else(usual);
            if let Some(dir) = own {
                files.push(dir.join("woodward/woodward.toml"));
            }
        }
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let environment =
            environment.filter(|(name, _)| name.starts_with("WOODWARD_")).collect_map();
        Sources { files, named: from("WOODWARD_SETTINGS"), environment }
    }

    /// Returns the layers in order of increasing precedence, and warnings about misspelled
    /// variables and ignored alert settings.
    pub(super) fn layers(&self, flags: &[Flag]) -> Result<(Vec<Layer>, Vec<String>), Refused> {
        let mut problems = Problems::default();
        let mut layers = vec![defaults()];
        layers.extend(self.read_files(&mut problems));
        let (environment, mut doubtful) = self.environment(&mut problems);
        layers.extend([environment, read_flags(flags, &mut problems)]);
        doubtful.extend(problems.ignored);
        if problems.fatal.is_empty() {
            Ok((layers, doubtful))
        } else {
            Err(Refused(problems.fatal))
        }
    }

    #[cfg(not(feature = "config"))]
    fn read_files(&self, problems: &mut Problems) -> Vec<Layer> {
        let drop_ins = |file: &PathBuf| file.with_extension("toml.d").is_dir();
        let there = |file: &&PathBuf| self.named.is_some() || file.exists() || drop_ins(file);
        let files = self.named.as_ref().map_or(self.files.as_slice(), std::slice::from_ref);
        // Naming /dev/null is the usual way to ask for no settings file at all.
        let has_settings = |file: &&PathBuf| file.as_os_str() != "/dev/null";
        problems.fatal.extend(files.iter().filter(there).filter(has_settings).map(|file| {
            format!(
                "{}: this build of woodward does not read settings files; use WOODWARD_* variables or --set",
                file.display()
            )
        }));
        Vec::new()
    }

    #[cfg(feature = "config")]
    fn read_files(&self, problems: &mut Problems) -> Vec<Layer> {
        self.read_files_and_groups(problems, &mut Groups::default())
    }

    #[cfg(feature = "config")]
    fn read_files_and_groups(&self, problems: &mut Problems, groups: &mut Groups) -> Vec<Layer> {
        let mut layers = Vec::new();
        for file in self.named.as_ref().map_or(self.files.as_slice(), std::slice::from_ref) {
            layers.extend(read_file(file, self.named.is_some(), problems, groups));
            let mut drop_ins = file.as_os_str().to_owned();
            drop_ins.push(".d");
            let mut files =
                woodward_model::util::input::list(drop_ins.as_ref()).unwrap_or_else(|error| {
                    if error.kind() == std::io::ErrorKind::TimedOut {
                        problems.push(format!(
                            "{}: error: cannot read it: {error}",
                            drop_ins.display()
                        ));
                    }
                    Vec::new()
                });
            files.retain(|file| is_toml(file));
            files.stable_sort();
            layers.extend(files.iter().filter_map(|file| read_file(file, true, problems, groups)));
        }
        layers
    }

    /// Returns the groups in the `[hosts]` tables of the files. [`Sources::layers`] reports their
    /// errors.
    #[cfg(feature = "full")]
    pub fn host_groups(&self) -> Groups {
        let mut groups = Groups::default();
        self.read_files_and_groups(&mut Problems::default(), &mut groups);
        groups
    }

    fn environment(&self, problems: &mut Problems) -> (Layer, Vec<String>) {
        let mut layer = Layer::default();
        let mut doubtful = Vec::new();
        for (name, value) in &self.environment {
            let Some(rest) = name.strip_prefix("WOODWARD_") else { continue };
            let Some(key) = keys::KEYS.iter().find(|key| key.variable() == *name) else {
                let lower = rest.to_lowercase();
                if !NON_SETTING_VARIABLES.contains(&rest)
                    && let Some(near) = nearest(&lower, keys::names())
                {
                    doubtful.push(format!(
                        "{name} is not a setting; did you mean WOODWARD_{}?",
                        near.to_uppercase()
                    ));
                }
                continue;
            };
            match key.check(value) {
                Ok(()) => layer.0.push(setting(key.name, value, name)),
                Err(why) => problems.invalid(key.name, name, &why),
            }
        }
        (layer, doubtful)
    }
}

/// Returns the built-in default of every setting.
pub(super) fn defaults() -> Layer {
    Layer(keys::KEYS.iter().map(|key| setting(key.name, key.default, "default")).collect())
}

fn setting(key: &str, value: &str, origin: &str) -> Setting {
    Setting { key: key.to_owned(), value: value.to_owned(), origin: origin.to_owned() }
}

fn read_flags(flags: &[Flag], problems: &mut Problems) -> Layer {
    let mut layer = Layer::default();
    for (name, value) in flags {
        let flag = || format!("--set {name}={}", setting(name, value, "").masked().value);
        match keys::find(name).map(|key| key.check(value)) {
            Some(Ok(())) => layer.0.push(setting(name, value, "--set")),
            Some(Err(why)) => problems.invalid(name, &flag(), &why),
            None => problems.invalid(name, &flag(), &unknown_key_message(name)),
        }
    }
    layer
}

/// Returns the message for an unknown key, with a suggestion and the list of valid keys.
fn unknown_key_message(name: &str) -> String {
    let near = nearest(name, keys::names()).map(|near| format!(", did you mean `{near}`?"));
    let all: Vec<&str> = keys::names().collect();
    format!("unknown key `{name}`{}; allowed: {}", near.unwrap_or_default(), all.join(", "))
}

/// Reads the settings in one file. Returns `None` if the file is missing or cannot be parsed.
#[cfg(feature = "config")]
fn read_file(
    file: &std::path::Path,
    must_be_there: bool,
    problems: &mut Problems,
    groups: &mut Groups,
) -> Option<Layer> {
    use toml::de::DeTable;

    use woodward_model::util::input::limits::ERRORS;

    let name = file.display();
    let bytes = match super::file::read(file) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && !must_be_there => {
            return None;
        }
        Err(error) => {
            let why = error.to_string();
            problems.push(format!(
                "{name}: error: cannot read it: {}",
                why.split(" (os").next().unwrap_or(&why)
            ));
            return None;
        }
    };

    let text = match encoding::decode(&bytes) {
        Ok(text) => text,
        Err(why) => {
            problems.push(format!("{name}: error: cannot read it: {why}"));
            return None;
        }
    };

    if let Err(exceeded) = woodward_model::util::input::check_toml(&text) {
        problems.push(format!("{name}: error: cannot read it: {exceeded}"));
        return None;
    }

    let (table, errors) = DeTable::parse_recoverable(&text);
    let place = |at: usize| {
        let before = &text[..at.min(text.len())];
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().map_or(0, |last| last.chars().count()) + 1;
        (line, column)
    };

    if let Err(exceeded) = ERRORS.check(errors.len().max(table.get_ref().len())) {
        problems.push(format!("{name}: error: cannot read it: {exceeded}"));
        return None;
    }
    for error in &errors {
        let (line, column) = place(error.span().map_or(0, |span| span.start));
        problems.push(format!(
            "{name}:{line}:{column}: error: {}",
            woodward_model::util::diagnostic::toml_message(error).replace('\n', ", ")
        ));
    }
    if !errors.is_empty() {
        // After a syntax error, the other values in the file cannot be trusted.
        return None;
    }

    let mut entries: Vec<_> = table.get_ref().iter().collect();
    entries.stable_sort_by_key(|(key, _)| key.span().start);
    let mut layer = Layer::default();
    for (key, value) in entries {
        let (line, column) = place(key.span().start);
        let key = key.get_ref().as_ref();
        if key == "hosts" {
            for (at, why) in groups.read(value) {
                let (line, column) = place(at);
                problems.push(format!("{name}:{line}:{column}: error: {why}"));
            }
            continue;
        }

        match read_value(key, value.get_ref()) {
            Ok(value) => layer.0.push(setting(key, &value, &format!("{name}:{line}"))),
            Err(why) => problems.invalid(key, &format!("{name}:{line}:{column}"), &why),
        }
    }
    Some(layer)
}

/// Checks the value of a key in a file, and returns it as the text that a flag would have.
#[cfg(feature = "config")]
fn read_value(key: &str, value: &toml::de::DeValue<'_>) -> Result<String, String> {
    use toml::de::DeValue;

    let known = keys::find(key).ok_or_else(|| unknown_key_message(key))?;
    let text = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        DeValue::Boolean(word) => {
            let own = if *word { "on" } else { "off" };
            let is_known = matches!(known.takes, keys::Takes::Word(words) if words.contains(&own));
            if is_known { own.to_owned() } else { word.to_string() }
        }
        DeValue::Array(list) if known.takes.is_list() => {
            let text =
                |value: &toml::Spanned<DeValue<'_>>| value.get_ref().as_str().map(str::to_owned);
            let texts: Option<Vec<String>> = list.iter().map(text).collect();
            let texts = texts.ok_or_else(|| format!("{key}: expected a list of strings"))?;
            if key == "webhook_headers" {
                super::headers::check_list(&texts).map_err(|why| format!("{key}: {why}"))?;
            }
            texts.join(", ")
        }
        _ => {
            return Err(format!("{key}: wrong type of value; allowed: {}", known.takes.allowed()));
        }
    };

    if encoding::has_raw_bytes(&text) {
        return Err(format!("{key}: the value is not valid UTF-8; save the file as UTF-8"));
    }
    known.check(&text).map(|()| text).map_err(|why| format!("{key}: {why}"))
}
