//! The files and variables of one revision, and the secrets among them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use woodward_host::record::format::leaf;
use woodward_model::import::supervisord::direct::{
    LOG_SUFFIX_VARIABLE, Programs, without_log_suffix,
};
use woodward_model::tree;
use woodward_model::tree::named_files::Recorded;
use woodward_model::tree::service::environment_file;
use woodward_model::tree::syntax::files::{Files, Seen, mark_stored};
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::secrets::hide_value;
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_model::util::values::encoding::{from_bytes, from_path, to_path};
use woodward_model::util::values::fnv1a;

use crate::plans::set;
use crate::recovery::applied::{Applied, Source};

/// The files and variables of a revision.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub source: Source,
    pub seen: Seen,
    /// The files that were left out because they may contain secrets.
    #[serde(default)]
    pub(super) withheld_files: Vec<String>,
    /// The variables that were left out because they are secrets.
    #[serde(default)]
    pub(super) withheld_vars: Vec<String>,
}

/// Returns the part of an identity that is the same on every host.
pub(crate) fn digest_of(identity: &str) -> &str {
    identity.split('-').next().unwrap_or_default()
}

/// Formats variables as `a=1 b=2`, with secrets masked.
pub(crate) fn format_vars<'v>(vars: impl Iterator<Item = (&'v String, &'v String)>) -> String {
    vars.map(|(name, value)| format!("{name}={}", hide_value(name, value)))
        .collect::<Vec<_>>()
        .join(" ")
}

fn is_secret((name, value): &(String, String)) -> bool {
    hide_value(name, value) != *value
}

impl Snapshot {
    pub(crate) fn new(source: Source, seen: Seen) -> Snapshot {
        Snapshot { source, seen, withheld_files: Vec::new(), withheld_vars: Vec::new() }
    }

    /// Returns the variables by name. The last of several values applies.
    pub(crate) fn vars(&self) -> BTreeMap<&String, &String> {
        self.source.vars.iter().map(|(name, value)| (name, value)).collect_map()
    }

    /// Returns the contents by path, without the limits of `woodward set`, which belong to no
    /// revision.
    pub(crate) fn files(&self) -> BTreeMap<&str, &[u8]> {
        let overrides = from_path(&set::layer_of(&self.source.file));
        self.seen.contents().filter(|(path, _)| *path != overrides).collect_map()
    }

    /// Returns the converted text of a `supervisord.conf` without the part that is new at each
    /// start.
    fn stable_converted_text(&self) -> Option<String> {
        let (_, suffix) = self.source.vars.iter().rfind(|(name, _)| name == LOG_SUFFIX_VARIABLE)?;
        let main_file = from_path(&self.source.file);
        let (_, text) = self.seen.contents().find(|(path, _)| *path == main_file)?;

        Programs::from_text(text)
            .map(|_| without_log_suffix(&String::from_utf8_lossy(text), suffix))
    }

    /// Returns a hash for each path in the key `files` that `counts` accepts. `counts` gets the
    /// path relative to the tree file if it is beside that, because the tree may be elsewhere
    /// on another host.
    fn named_digests(&self, counts: &dyn Fn(&Path) -> bool) -> BTreeSet<u64> {
        let directory = self.source.file.parent().unwrap_or(&self.source.file);
        let hash = |(path, digest): (&str, Option<u64>)| {
            let path = to_path(path);
            let name = path.strip_prefix(directory).unwrap_or(&path);
            let digest = digest.into_iter().flat_map(u64::to_le_bytes);
            counts(name).then(|| fnv1a(from_path(name).bytes().chain(digest)))
        };
        self.seen.named(&self.source.file).digests().into_iter().filter_map(hash).collect()
    }

    /// Returns a digest of the contents and variables, followed by one of the paths.
    pub(crate) fn identity(&self) -> String {
        let mut vars = self.vars();
        let main_file = from_path(&self.source.file);
        let stable_text = self.stable_converted_text();
        let mut files = self.files();
        if let Some(text) = &stable_text {
            files.insert(&main_file, text.as_bytes());
            vars.retain(|name, _| *name != LOG_SUFFIX_VARIABLE);
        }

        let mut parts: Vec<u64> =
            files.values().map(|content| fnv1a(content.iter().copied())).collect();
        parts.stable_sort();
        parts.extend(vars.iter().map(|(name, value)| fnv1a(format!("{name}={value}").bytes())));
        parts.extend(self.named_digests(&|_| true));
        let places =
            files.iter().flat_map(|(path, content)| path.bytes().chain(content.iter().copied()));
        format!(
            "{:016x}-{:016x}",
            fnv1a(parts.iter().flat_map(|part| part.to_le_bytes())),
            fnv1a(places)
        )
    }

    /// Returns a digest of the files that all nodes of a failover group should share. It leaves out
    /// files that are named after `host`, and environment files outside the directory of the
    /// tree file.
    #[cfg(feature = "full")]
    pub(crate) fn shared_files_digest(&self, host: &str) -> u64 {
        let directory = self.source.file.parent().unwrap_or(&self.source.file);
        let is_of_host = |name: &Path| {
            name.iter().any(|part| Path::new(part).file_stem().is_some_and(|stem| stem == host))
        };
        let is_shared = |path: &Path| {
            let name = path.strip_prefix(directory).unwrap_or(path);
            path == self.source.file || !is_of_host(name) && (is_toml(path) || name.is_relative())
        };

        let shared = self.files().into_iter().filter(|(path, _)| is_shared(&to_path(path)));
        let mut parts: Vec<u64> =
            shared.map(|(_, content)| fnv1a(content.iter().copied())).collect();
        parts.stable_sort();
        parts.extend(self.named_digests(&|name| !is_of_host(name)));

        fnv1a(parts.iter().flat_map(|part| part.to_le_bytes()))
    }

    /// Returns the variables and the names of the files that differ from `earlier`.
    pub(crate) fn summary(&self, earlier: Option<&Snapshot>) -> String {
        let vars = self.vars();
        let old_vars = earlier.map(Snapshot::vars).unwrap_or_default();
        let changed = vars.iter().filter(|(name, value)| old_vars.get(*name) != Some(*value));
        let mut parts = vec![format_vars(changed.map(|(name, value)| (*name, *value)))];
        parts.extend(
            old_vars
                .keys()
                .filter(|name| !vars.contains_key(*name))
                .map(|name| format!("unset {name}")),
        );
        match earlier {
            Some(earlier) => {
                parts.extend(self.differing_files(earlier).iter().map(|path| leaf(path).to_owned()))
            }
            None => parts.push(leaf(&from_path(&self.source.file)).to_owned()),
        }
        parts.retain(|part| !part.is_empty());
        if parts.is_empty() { "another attempt".to_owned() } else { parts.join(", ") }
    }

    /// Returns the paths of the files that were edited, added or removed since `earlier`.
    pub(crate) fn differing_files(&self, earlier: &Snapshot) -> Vec<String> {
        let (new, old) = (self.files(), earlier.files());
        let edited = new
            .iter()
            .filter(|(path, content)| old.get(*path) != Some(*content))
            .map(|(path, _)| path);
        let removed = old.keys().filter(|path| !new.contains_key(*path));
        let mut paths: Vec<&str> = edited.chain(removed).copied().collect();

        let [named, named_earlier] = [self, earlier].map(|it| it.seen.named(&it.source.file));
        let before = named_earlier.digests();
        let changed =
            named.digests().into_iter().filter(|(path, digest)| before.get(path) != Some(digest));
        paths.extend(changed.map(|(path, _)| path));

        paths.dedup_by_key(|path| leaf(path));
        paths.into_iter().map(str::to_owned).collect()
    }

    /// Returns the paths and contents of the files that are not tree files.
    fn environment_files(&self) -> impl Iterator<Item = (&str, &[u8])> {
        let is_tree_file = |path: &Path| is_toml(path) || path == self.source.file;
        self.seen.contents().filter(move |(path, _)| !is_tree_file(&to_path(path)))
    }

    /// Returns the values of each variable in the environment files. A file that is not a list of
    /// assignments counts as one variable, which is named after it.
    fn environment(&self) -> BTreeMap<String, Vec<String>> {
        let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (path, content) in self.environment_files() {
            let values = environment_file::values_of(&mark_stored(content))
                .filter(|it| !it.values().any(|it| it.contains('\0')));
            let whole = || [(path.to_owned(), from_bytes(content))].into();
            for (name, value) in values.unwrap_or_else(whole) {
                all.entry(name).or_default().push(value);
            }
        }
        all
    }

    /// Returns the names of the variables that differ in the environment files.
    pub(crate) fn differing_environment(&self, other: &Snapshot) -> Vec<String> {
        let [own, other] = [self, other].map(Snapshot::environment);
        let names: BTreeSet<&String> = own.keys().chain(other.keys()).collect();
        names.into_iter().filter(|name| own.get(*name) != other.get(*name)).cloned().collect()
    }

    /// Returns a copy with the environment files as they are on disk, and with the secret variables
    /// that are in effect. It blocks on the file system.
    pub(crate) fn with_current_secrets(&self, applied: &Applied) -> Snapshot {
        let running = applied.snapshot(&self.source.id).unwrap_or_else(|| self.clone());
        let mut copy = self.clone();

        // An optional file may have been created since. A file that no longer exists keeps its
        // stored contents.
        let disk = Files::default();
        for (path, _) in self.environment_files().chain(running.environment_files()) {
            drop(disk.read_untrusted(&to_path(path)));
        }
        copy.seen.go_on(disk.seen());

        // The running tree may have files that this revision does not read.
        if copy.seen.paths() != self.seen.paths() {
            let options = applied.options_for(&copy, None);
            drop(tree::load(&copy.source.file, &options));
            let needed = &options.files.used().paths() | &self.seen.paths();
            copy.seen.retain(&|path| needed.contains(path));
        }

        for variable in copy.source.vars.iter_mut().filter(|variable| is_secret(variable)) {
            if let Some(now) = running.source.vars.iter().rfind(|(name, _)| *name == variable.0) {
                variable.clone_from(now);
            }
        }
        copy
    }

    /// Returns a copy without environment files and secret variables.
    pub(super) fn without_secrets(&self) -> Snapshot {
        let mut copy = self.clone();

        copy.withheld_files.extend(self.environment_files().map(|(path, _)| path.to_owned()));
        copy.seen.retain(&|path| self.environment_files().all(|(withheld, _)| withheld != path));

        let secrets = copy.source.vars.extract_if(.., |variable| is_secret(variable));
        copy.withheld_vars.extend(secrets.map(|(name, _)| name));
        copy
    }

    pub(crate) fn named(&self) -> Recorded {
        self.seen.named(&self.source.file)
    }

    /// Returns whether both are the same apart from what a rollback does not restore, such as an
    /// environment file that an init step writes at each start, or a cache among the named
    /// files.
    pub(crate) fn is_same_release(&self, other: &Snapshot) -> bool {
        let [own, theirs] = [self, other].map(|snapshot| {
            let mut copy = snapshot.without_secrets();
            copy.seen.set_named(&snapshot.source.file, Recorded::default());
            copy.identity()
        });
        own == theirs && !self.named().has_other_origin(&other.named())
    }

    /// Fills in what was withheld, from the disk and from the `running` variables. Returns the
    /// names of those files and variables.
    pub(crate) fn restore_secrets(&mut self, running: &[(String, String)]) -> Vec<String> {
        let disk = Files::default();
        // Reading the tree reports a file that is missing and needed.
        for path in &self.withheld_files {
            let _ = disk.read_untrusted(&to_path(path));
        }
        self.seen.go_on(disk.seen());
        self.source
            .vars
            .extend(running.iter().filter(|(name, _)| self.withheld_vars.contains(name)).cloned());
        [std::mem::take(&mut self.withheld_files), std::mem::take(&mut self.withheld_vars)].concat()
    }
}
