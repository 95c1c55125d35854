//! Builds the environment of each service, and reads environment files.
//!
//! Later sources override earlier ones:
//!
//! 1. The environment of woodward.
//! 2. For each supervisor from the root down, its `environment_file` and then its `environment`.
//! 3. The service's `environment_file`, which may come from `[defaults]`, and its `environment`.
//!
//! Files are read together with the tree, not at each start, so `plan` shows exactly what will run.
//! The exception is a file that a one-shot writes or whose disk is mounted later: see
//! [`crate::plan::step_environment`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use super::environment_file;
use super::environment_layers::{Contents, Layer};
pub(crate) use super::environment_layers::{EnvSource, Environment};
use crate::plan::step_environment::StepEnvironment;
use crate::plan::{EnvironmentFile, Passes, WorkerPlan};
use crate::tree::expansion::variables::{Context, Mode, Variables};
use crate::tree::keys;
use crate::tree::syntax::decode::{self, Section};
use crate::tree::syntax::decoded::TypedValue;
use crate::tree::syntax::layers;
use crate::tree::syntax::value::{Table, Value};
use crate::util::diagnostic::source::Span;
use crate::util::input::{self, hang};
use crate::util::secrets::{
    in_value, is_address, is_ordinary_word, is_path, is_quantity, is_setting, names_a_secret,
};
use crate::util::sort::CollectMap;
use crate::util::values::{encoding, is_variable_name};

/// Which of woodward's variables a service inherits.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Selection {
    /// The value of `pass_environment`.
    pub passes: Passes,
    /// Whether the variables that describe the user of woodward are left out.
    pub drops_login: bool,
    /// Whether the variables that belong to the session of woodward are left out.
    pub drops_session: bool,
}

impl Selection {
    fn contains(&self, name: &str) -> bool {
        let is_passed = match &self.passes {
            Passes::All => true,
            Passes::Basic => is_basic_variable(name),
            Passes::None => false,
            Passes::Names(names) => names.iter().any(|passed| passed == name),
        };
        let is_dropped = (self.drops_login && is_login_variable(name))
            || (self.drops_session && is_session_variable(name));
        is_passed && !is_dropped && !is_private(name)
    }
}

/// The `environment_file` and `environment` keys of one supervisor or service.
#[derive(Clone, Debug, Default)]
pub(crate) struct EnvironmentKeys {
    file: Option<Rc<Value>>,
    table: Option<Rc<Value>>,
    /// The result of `table`, if it is the same for all services that are read in this mode.
    /// Clones share it.
    decoded: Rc<RefCell<Option<(Mode, Layer)>>>,
}

impl EnvironmentKeys {
    /// Extracts the two keys from the table of a root, supervisor or service.
    pub fn from_table(table: &Table) -> EnvironmentKeys {
        let value = |key| table.get(key).cloned().map(Rc::new);
        EnvironmentKeys {
            file: value("environment_file"),
            table: value("environment"),
            decoded: Rc::default(),
        }
    }

    /// Like [`EnvironmentKeys::from_table`], for a service. Its own `environment_file` replaces
    /// that of the `defaults`.
    pub(super) fn of_service(own: &Table, defaults: &Table) -> EnvironmentKeys {
        let keys = EnvironmentKeys::from_table(own);
        let file = keys.file.or_else(|| defaults.get("environment_file").cloned().map(Rc::new));
        EnvironmentKeys { file, ..keys }
    }

    /// Returns the variables in `environment`, as one service gets them.
    fn decode(&self, vars: &mut Variables, context: &Context<'_>) -> Option<Layer> {
        let value = self.table.as_deref()?;
        if let Some((mode, layer)) = self.decoded.borrow().as_ref()
            && *mode == context.mode
        {
            return Some(layer.clone());
        }

        // A table sees only the `each` items of its own child, which are the same for all services
        // below it.
        vars.has_used_path = false;
        let at = Section { keys: &[], name: "", parent_keys: None };
        let key = keys::find(keys::AT_WORKER, "environment")?;
        let TypedValue::Pairs(pairs) = decode::value(vars, key, value, at, context)? else {
            return None;
        };

        // The pairs are in the order of the entries, and lack only the invalid ones.
        let mut entries = value.table()?.entries.iter();
        let with_span = |(name, text): (String, String)| {
            let span = entries
                .find(|entry| entry.key == name)
                .map_or(value.span, |entry| entry.value.span);
            (name, (text, span))
        };
        let layer = Layer::Table(Arc::new(pairs.into_iter().map(with_span).collect_map()));

        if vars.has_used_path {
            vars.count_inherited(value.span, value.table()?.entries.len());
        } else {
            self.decoded.replace(Some((context.mode, layer.clone())));
        }
        Some(layer)
    }
}

/// A cache of the environment files that were read, and of the last environment that was built.
/// Consecutive services with equal environments share it.
#[derive(Debug, Default)]
pub(crate) struct Environments {
    /// Whether the service that is being read comes after an init step, which may create its
    /// files.
    pub(super) awaits_init_step: bool,
    files: BTreeMap<PathBuf, Arc<Contents>>,
    /// The files whose disk has yet to be mounted, each with its position and a message.
    unmounted: Vec<(PathBuf, Span, String)>,
    /// Whether a file of the root is among them.
    lacks_root_file: bool,
    inherited: Option<(Selection, Environment)>,
    last: Environment,
    last_list: Arc<Vec<(String, String)>>,
    /// The names in `last` that come from files.
    last_secret_names: Vec<String>,
    /// The last environment whose sources were requested, with these sources.
    last_sources: (Environment, Option<Arc<StepEnvironment>>),
}

/// Returns whether a variable applies only to the woodward process itself and must not be passed
/// on. This covers its readiness, watchdog, output, memory pressure and invocation. See
/// systemd.exec(5).
pub fn is_private(name: &str) -> bool {
    matches!(
        name,
        "NOTIFY_SOCKET"
            | "FDSTORE"
            | "INVOCATION_ID"
            | "JOURNAL_STREAM"
            | "SYSTEMD_EXEC_PID"
            | "WOODWARD_FENCING_TOKEN"
            | "LISTEN_FDS"
            | "LISTEN_FDNAMES"
            | "LISTEN_PID"
            | "LISTEN_PIDFDID"
            | "MEMORY_PRESSURE_WATCH"
            | "MEMORY_PRESSURE_WRITE"
            | "WATCHDOG_PID"
            | "WATCHDOG_USEC"
    )
}

/// Returns whether a service with another user inherits a variable by default.
pub fn is_basic_variable(name: &str) -> bool {
    matches!(name, "PATH" | "LANG" | "LANGUAGE" | "TZ") || name.starts_with("LC_")
}

/// Returns whether a variable describes the user who started woodward. A service with a `user` gets
/// that user's values instead, at each start.
pub fn is_login_variable(name: &str) -> bool {
    matches!(name, "HOME" | "USER" | "LOGNAME" | "SHELL")
}

/// Returns whether a variable names a resource of the session in which woodward was started. Other
/// users must not use these.
pub fn is_session_variable(name: &str) -> bool {
    matches!(name, "MAIL" | "DBUS_SESSION_BUS_ADDRESS" | "XDG_RUNTIME_DIR")
        || name.starts_with("XDG_SESSION_")
}

impl Environments {
    /// Returns an environment with a selection of the variables in `own`, which is the environment
    /// of woodward.
    pub(super) fn inherit(
        &mut self,
        own: &BTreeMap<String, String>,
        selection: Selection,
    ) -> Environment {
        self.inherited.take_if(|(last, _)| *last != selection);
        let (_, environment) = self.inherited.get_or_insert_with(|| {
            let selected = own.iter().filter(|(name, _)| selection.contains(name));
            let inherited =
                selected.map(|(name, value)| (name.clone(), value.clone())).collect_map();
            (selection, Environment::inheriting(inherited))
        });
        environment.clone()
    }

    /// Adds the variables that the keys of one supervisor or service define.
    pub(super) fn add(
        &mut self,
        to: &mut Environment,
        vars: &mut Variables,
        env_keys: &EnvironmentKeys,
        context: &Context<'_>,
    ) {
        // Another account can cause a refusal, so it must not affect the services that do not use
        // the file.
        let on_refusal = |vars: &mut Variables, span: Span, why: &str| {
            vars.report.error_if_strict(
                span,
                format!("{why}; the services that use this file will not start"),
            );
            to.refusal = Some(why.to_owned());
        };
        let files = self.read_files(vars, env_keys, context, on_refusal);

        to.extend(files);
        to.extend(env_keys.decode(vars, context));
    }

    /// Returns the values from all files that are to be masked.
    pub fn secrets(&self) -> BTreeSet<String> {
        self.files.values().flat_map(|contents| secrets_among(&contents.pairs)).collect()
    }

    /// Adjusts `secrets` to the values that make a unit private. Such a unit hides its tree from
    /// other users, which is of no use for a value that they can read in its file. A line
    /// without a value takes it from `given`.
    pub(in crate::tree) fn select_secrets_for_units(
        &self,
        secrets: &mut Vec<String>,
        given: &BTreeMap<String, String>,
    ) {
        let mut public = BTreeSet::new();
        let mut private = Vec::new();
        for contents in self.files.values() {
            let is_public = is_readable_by_all(&contents.path);
            for (name, value) in &contents.pairs {
                if is_public && given.get(name) != Some(value) {
                    public.insert(value.as_str());
                } else if may_be_secret(name, value) {
                    private.push(value.clone());
                }
            }
        }

        secrets.retain(|secret| !public.contains(secret.as_str()));
        secrets.extend(private.iter().flat_map(|value| in_value(value)));
        secrets.extend(private);
    }

    /// Returns the variables from the root's `environment_file`. The whole tree depends on them, so
    /// a refused file is an error.
    pub fn variables_from_files(
        &mut self,
        vars: &mut Variables,
        env_keys: &EnvironmentKeys,
        context: &Context<'_>,
    ) -> Vec<(String, String, Span)> {
        let on_refusal = |vars: &mut Variables, span: Span, why: &str| {
            vars.report.error(span, why.to_owned());
        };

        let mut all = Vec::new();
        for layer in self.read_files(vars, env_keys, context, on_refusal) {
            let Layer::File { contents, span, .. } = layer else { continue };
            self.lacks_root_file = !self.unmounted.is_empty();
            if !vars.count_expanded(span, size(&contents.pairs)) {
                break;
            }
            all.extend(
                contents.pairs.iter().map(|(name, text)| (name.clone(), text.clone(), span)),
            );
        }
        all
    }

    /// Returns the files in `environment_file`, in order.
    fn read_files(
        &mut self,
        vars: &mut Variables,
        env_keys: &EnvironmentKeys,
        context: &Context<'_>,
        mut on_refusal: impl FnMut(&mut Variables, Span, &str),
    ) -> Vec<Layer> {
        let Some(value) = env_keys.file.as_deref() else { return Vec::new() };
        let elements = value.list().unwrap_or(std::slice::from_ref(value));
        let mut all = Vec::new();
        for element in elements {
            for file in vars.expand_list(std::slice::from_ref(element), context).unwrap_or_default()
            {
                let contents = self.load_file(vars, &file, element.span);
                if let Some(why) = &contents.refusal {
                    on_refusal(vars, element.span, why);
                }

                // The plan of each service lists its files and the names of their variables.
                if !vars.count_inherited(element.span, 1 + contents.pairs.len()) {
                    return Vec::new();
                }
                all.push(Layer::File {
                    contents,
                    span: element.span,
                    is_optional: split_optional(&file).1,
                });
            }
        }
        all
    }

    /// Returns the environment files of these levels, each with the variables that another source
    /// overrides in `environment`.
    pub(super) fn describe_files<'s>(
        &mut self,
        vars: &mut Variables,
        levels: impl Iterator<Item = &'s EnvironmentKeys>,
        context: &Context<'_>,
        environment: &Environment,
    ) -> Vec<EnvironmentFile> {
        let mut all = Vec::new();
        for value in levels.filter_map(|env_keys| env_keys.file.as_deref()) {
            for element in value.list().unwrap_or(std::slice::from_ref(value)) {
                for file in
                    vars.expand_list(std::slice::from_ref(element), context).unwrap_or_default()
                {
                    let contents = self.load_file(vars, &file, element.span);
                    let (name, may_miss) = split_optional(&file);
                    let dir = &vars.report.sources.file(element.span.file).dir;
                    let dir = vars
                        .relocation
                        .as_ref()
                        .map_or_else(|| dir.clone(), |moved| moved.destination(dir));

                    let elsewhere = |(name, _): &&(String, String)| {
                        environment
                            .source(name)
                            .is_some_and(|from| !matches!(from, EnvSource::File(_)))
                    };
                    let overridden =
                        contents.pairs.iter().filter(elsewhere).map(|(name, _)| name.clone());
                    all.push(EnvironmentFile {
                        path: dir.join(encoding::to_path(name)),
                        may_miss,
                        there: contents.exists,
                        plain: contents.plain,
                        overridden: overridden.collect(),
                    });
                }
            }
        }
        all
    }

    /// Returns the environment as a sorted list, and the names that come from files. It shares the
    /// previous service's list if they are equal.
    pub(super) fn shared(
        &mut self,
        vars: &mut Variables,
        span: Span,
        environment: &Environment,
    ) -> (Arc<Vec<(String, String)>>, Vec<String>) {
        if !environment.is_built_like(&self.last) {
            let all = environment.all();
            let from_files = all.iter().filter(|(_, (_, from))| matches!(from, EnvSource::File(_)));
            self.last_secret_names = from_files.map(|(name, _)| (*name).to_owned()).collect();

            let list: Vec<_> = all
                .into_iter()
                .map(|(name, (value, _))| (name.to_owned(), value.to_owned()))
                .collect();
            if list == *self.last_list {
                vars.count_inherited(span, environment.count_added());
            } else {
                vars.count_expanded(span, size(&list));
                self.last_list = Arc::new(list);
            }
            self.last = environment.clone();
        }
        (Arc::clone(&self.last_list), self.last_secret_names.clone())
    }

    /// Like [`Environment::for_steps`], but shares the previous service's result if it is the same.
    pub(super) fn shared_sources(
        &mut self,
        environment: &Environment,
    ) -> Option<Arc<StepEnvironment>> {
        if !environment.is_built_like(&self.last_sources.0) {
            self.last_sources = (environment.clone(), environment.for_steps());
        }
        self.last_sources.1.clone()
    }

    /// Reports the files whose disk has yet to be mounted. That is an error unless they can be read
    /// at the start of their services.
    pub(in crate::tree) fn report_unmounted(
        &self,
        vars: &mut Variables,
        workers: &[WorkerPlan],
        is_for_units: bool,
    ) {
        for (path, span, message) in &self.unmounted {
            let needs_it_now = |worker: &WorkerPlan| {
                worker.step_environment.is_none()
                    && worker.environment_files.iter().any(|it| it.path == *path)
            };
            let tree_needs_root_file = self.lacks_root_file && vars.has_used_environment;
            if is_for_units || tree_needs_root_file || workers.iter().any(needs_it_now) {
                vars.report.error(*span, message).hint("mount it and try again");
            } else {
                vars.report.host_problem(*span, format!("{message}, so its services wait for it"));
            }
        }
    }

    fn load_file(&mut self, vars: &mut Variables, written: &str, span: Span) -> Arc<Contents> {
        let (name, may_miss) = split_optional(written);
        let path = vars.report.sources.file(span.file).dir.join(encoding::to_path(name));
        let path =
            vars.relocation.as_ref().map_or_else(|| path.clone(), |moved| moved.origin(&path));
        if let Some(contents) = self.files.get(&path) {
            return Arc::clone(contents);
        }

        let mut exists = true;
        let read = vars.read_untrusted(&path);
        let refusal = vars.files.refusal(&path).map(|why| format!("cannot read {name}: {why}"));
        let bytes = match read {
            Ok(bytes) => bytes,
            Err(_) if refusal.is_some() => Rc::default(),
            Err(error)
                if (may_miss || self.awaits_init_step)
                    && error.kind() == std::io::ErrorKind::NotFound =>
            {
                exists = false;
                Rc::default()
            }
            Err(error) => {
                let is_missing = error.kind() == std::io::ErrorKind::NotFound;
                if is_missing && let Some(why) = vars.files.missing_mount(&path) {
                    exists = false;
                    self.unmounted.push((path.clone(), span, format!("cannot read {name}: {why}")));
                } else {
                    let hint = is_missing.then(|| {
                        "put `-` in front of the path if the file is optional, or if a one-shot writes it"
                            .to_owned()
                    });
                    let message =
                        format!("cannot read {name}: {}", layers::describe_io_error(&error));
                    vars.report.error(span, message).maybe_hint(hint);
                }
                Rc::default()
            }
        };

        let pairs = parse_file(vars, &bytes, name, span);
        warn_if_world_readable(vars, &path, name, &pairs, span);

        let names = pairs.iter().map(|(name, _)| name.clone()).collect();
        let contents = Arc::new(Contents {
            path: path.clone(),
            pairs,
            names,
            exists,
            plain: is_plain(&bytes),
            refusal,
        });
        self.files.insert(path, Arc::clone(&contents));
        contents
    }
}

/// Returns roughly how many bytes a copy of these variables takes.
fn size(pairs: &[(String, String)]) -> usize {
    size_of_val(pairs) + pairs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
}

/// Splits an `environment_file` entry into its path and whether the file is optional.
fn split_optional(written: &str) -> (&str, bool) {
    written.strip_prefix('-').map_or((written, false), |name| (name, true))
}

/// Returns whether a file avoids all syntax that shells, systemd, Docker and woodward interpret
/// differently.
fn is_plain(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    if environment_file::first_bare_return(text).is_some() {
        return false;
    }
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with(['#', ';']))
        .all(|line| {
            let Some((name, value)) = line.split_once('=') else { return false };
            let value = value.trim();
            let inner = match value.chars().next() {
                Some(quote @ ('"' | '\'')) if value.len() > 1 => {
                    value[1..].strip_suffix(quote).filter(|inner| !inner.contains(quote))
                }
                _ => Some(value).filter(|value| !value.contains(['"', '\''])),
            };
            is_variable_name(name)
                && inner.is_some_and(|inner| !inner.contains(['\\', '$', '`', '\0']))
        })
}

/// Returns whether a name suggests that its value is a secret.
pub fn is_secret_name(name: &str) -> bool {
    let name = name.to_lowercase();
    ["secret", "password", "passwd", "credential", "token", "api_key", "private_key"]
        .iter()
        .any(|word| name.contains(word))
        || names_a_secret(&name)
}

/// Returns whether a variable from an environment file is to be masked. Errors would be unreadable
/// without their paths, addresses and ordinary words.
pub(crate) fn may_be_secret(name: &str, value: &str) -> bool {
    if is_secret_name(name) {
        return !is_quantity(name, value);
    }
    let is_public =
        [is_path, is_address, is_setting, is_quantity].iter().any(|is_kind| is_kind(name, value));
    // A shorter value would match almost any text.
    value.len() >= 4 && !is_public
}

/// Returns the values of these variables that are to be masked. Short values, such as `true` or a
/// port, would match unrelated text, so they are masked only if they have the name of a secret.
pub fn secrets_among(pairs: &[(String, String)]) -> Vec<String> {
    let parts = pairs.iter().flat_map(|(_, value)| in_value(value));
    let secrets = pairs.iter().filter(|(name, value)| {
        if !may_be_secret(name, value) {
            return false;
        }
        let min_length = if is_secret_name(name) { 4 } else { 8 };
        value.len() >= min_length
    });
    secrets.map(|(_, value)| value.clone()).chain(parts).collect()
}

/// Returns the texts to mask in excerpts of output for a variable that a service gets, from any
/// source.
pub fn secrets_in_variable(name: &str, value: &str) -> Vec<String> {
    // woodward sets these itself, and an excerpt needs the names of services, groups and nodes.
    let is_own = matches!(name, "WOODWARD_PATH" | "WOODWARD_NODE" | "SUPERVISOR_SERVER_URL");
    if is_own || is_secret_name(name) {
        return named_secrets(name, value);
    }

    // Each line is judged alone, or an exported shell function would mask every `else` and `done`.
    let lines = value.lines().map(|line| (name.to_owned(), line.trim().to_owned()));
    secrets_among(&lines.collect::<Vec<_>>())
}

/// Returns the secrets in a variable that need not come from a file, so that only its name and its
/// form count. `DB_PASSWORD_FILE=/run/secrets/db` and `ALLOW_EMPTY_PASSWORD=true` have none.
pub fn named_secrets(name: &str, value: &str) -> Vec<String> {
    let mut secrets = in_value(value);
    let is_public = || {
        is_path(name, value)
            || is_address(name, value)
            || is_ordinary_word(&value.to_ascii_lowercase())
    };
    if is_secret_name(name) && may_be_secret(name, value) && !is_public() {
        secrets.push(value.to_owned());
    }
    secrets
}

/// Returns whether every user may read a file, and enter the directories above it.
fn is_readable_by_all(file: &Path) -> bool {
    let allows = |path: &Path, bit: u32| hang::stat(path).is_ok_and(|it| it.st_mode & bit != 0);

    allows(file, 0o004)
        && input::resolved(file).ancestors().skip(1).all(|above| allows(above, 0o001))
}

fn warn_if_world_readable(
    vars: &mut Variables,
    path: &Path,
    name: &str,
    pairs: &[(String, String)],
    span: Span,
) {
    let secret = is_secret_name(name)
        || pairs.iter().any(|(name, value)| names_a_secret(name) && !value.is_empty());
    if secret && vars.files.is_open_to_all(path) {
        vars.report.warning(
            span,
            format!("{name} contains secrets and is readable by every user on this host"),
        );
    }
}

/// Parses an environment file, and reports its errors and ambiguities. Messages never contain a
/// value.
fn parse_file(vars: &mut Variables, bytes: &[u8], name: &str, span: Span) -> Vec<(String, String)> {
    let own = |name: String, value: Option<String>, vars: &Variables| {
        if value.is_none() {
            vars.files.note_variable(&name);
        }
        let value = value.or_else(|| vars.environment.get(&name).cloned())?;
        Some((name, value))
    };

    let wrong = match encoding::decode_with_zero_bytes(&vars.files.with_implied_mark(bytes)) {
        Ok(text) if text.contains('\0') => match nul_separated(&text) {
            Ok(pairs) => return pairs,
            Err(wrong) => vec![wrong],
        },
        Ok(text) => {
            let mut parsed = environment_file::parse(&text);
            parsed.keep_likely_mistakes();
            for warning in parsed.warnings(name) {
                vars.report.warning(span, warning);
            }
            if parsed.errors.is_empty() {
                return parsed
                    .pairs
                    .into_iter()
                    .filter_map(|(name, value)| own(name, value, vars))
                    .collect();
            }
            parsed.errors
        }
        Err(wrong) => vec![wrong.to_owned()],
    };

    for wrong in wrong {
        vars.report.error(span, format!("cannot read {name}: {wrong}"));
    }
    Vec::new()
}

/// Parses the NUL-separated output of `env -0`.
pub(super) fn nul_separated(text: &str) -> Result<Vec<(String, String)>, String> {
    let entries = text.split('\0').filter(|entry| !entry.is_empty());
    entries
        .map(|entry| {
            let (name, value) = entry.split_once('=').ok_or(
                "an entry without `=`: the file has zero bytes, but is not the output of `env -0`; it may be UTF-16 without a byte order mark",
            )?;
            Ok((name.to_owned(), value.to_owned()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(name: &str, value: &str) -> (String, String) {
        (name.to_owned(), value.to_owned())
    }

    #[test]
    fn a_file_without_ambiguous_syntax_is_plain() {
        for text in ["", "A=1\n# c'\n\nB=x y #z\nC='a \"b'\nD=\"e f\"\n"] {
            assert!(is_plain(text.as_bytes()), "{text}");
        }
        for text in
            ["export A=1", "A=a\\b", "A=\"$B\"", "A='b' c", "A=it's", "A", "A=1\0B=2\0", "a.b=1"]
        {
            assert!(!is_plain(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn nul_separated_output_of_env_is_parsed() {
        let expected = vec![pair("A", "1"), pair("B", "x\ny")];
        assert_eq!(nul_separated("A=1\0B=x\ny\0"), Ok(expected));
    }
}
