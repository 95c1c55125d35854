//! The source of the files that a tree is read from: the disk, or a snapshot from an earlier read.
//!
//! Every read records the file contents, the names of the layers and the targets of links. An
//! applied tree can therefore be planned again, even if the files on disk have changed since.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};

use crate::safe_path;
use crate::tree::named_files::{Hashing, LeftOut, Recorded};
use crate::util::diagnostic::source::is_toml;
use crate::util::fstab::BareMounts;
use crate::util::input::{self, hang};
use crate::util::sort::StableSort;
use crate::util::sync::Locked;
use crate::util::values::encoding::{from_path, to_path};

/// A source of tree files that records what is read from it. Clones share the record.
#[derive(Clone, Debug, Default)]
pub struct Files {
    snapshot: Arc<Mutex<Seen>>,
    /// The paths that were asked for. A snapshot may have more.
    used: Arc<Mutex<BTreeSet<String>>>,
    /// The names of the environment variables that the files refer to.
    variables: Arc<Mutex<BTreeSet<String>>>,
    /// Whether to read only from the snapshot, never from the disk.
    snapshot_only: bool,
    /// In-memory layers, by tree file. Each has a path and its text, and is applied last.
    memory_layers: Arc<BTreeMap<PathBuf, (PathBuf, String)>>,
    overlay: Option<Arc<dyn Overlay>>,
    hashing: Hashing,
}

/// Overlays the file system, so that a tree can be read as it would be in another place. Paths are
/// absolute.
pub trait Overlay: std::fmt::Debug + Send + Sync + std::panic::RefUnwindSafe {
    /// Returns the contents of a file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Returns the entries of a directory.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Returns the path of an included file without symbolic links.
    fn resolve(&self, path: &Path) -> PathBuf;
    /// Returns the digest of a path in the key `files`, or `None` if the files on the disk apply.
    fn digest(&self, _path: &Path, _left_out: &Arc<LeftOut>) -> Option<io::Result<u64>> {
        None
    }
}

/// A snapshot of the files that were read, by absolute path. The paths are encoded as strings,
/// because a path need not be UTF-8 but the stored form must be.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Seen {
    files: BTreeMap<String, Content>,
    layers: BTreeMap<String, Vec<String>>,
    links: BTreeMap<String, String>,
    /// The reason why `safe_path` has refused a file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    refusals: BTreeMap<String, String>,
    /// The environment files that were missing because of a bare mount point, with its
    /// description.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unmounted: BTreeMap<String, String>,
    /// The files that the services name, by tree file. Two trees may have seen one path at
    /// different times.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    named: BTreeMap<String, Recorded>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Content {
    Text(String),
    Bytes(Vec<u8>),
}

/// Adds a byte order mark to a stored file that 0.10 has read as UTF-16 although it had none. The
/// snapshot keeps the original bytes, because they are compared with the file on the disk.
pub fn mark_stored(bytes: &[u8]) -> Cow<'_, [u8]> {
    match bytes {
        [1..=255, 0, 1..=255, 0, ..] => Cow::Owned([&[0xff, 0xfe], bytes].concat()),
        [0, 1..=255, 0, 1..=255, ..] => Cow::Owned([&[0xfe, 0xff], bytes].concat()),
        _ => Cow::Borrowed(bytes),
    }
}

impl Files {
    /// Returns a source that reads only from a snapshot. Any file that is not in it does not exist.
    pub fn as_seen(seen: Seen) -> Files {
        Files { snapshot: Arc::new(Mutex::new(seen)), snapshot_only: true, ..Files::default() }
    }

    /// Returns a source that has only one file, with this text.
    pub fn of(path: &Path, text: &str) -> Files {
        let mut seen = Seen::default();
        seen.files.insert(from_path(&absolute(path)), Content::Text(text.to_owned()));
        Files::as_seen(seen)
    }

    /// Adds in-memory layers. `over` maps the path of a tree file to the path and text of its
    /// layer.
    pub fn with(self, over: BTreeMap<PathBuf, (PathBuf, String)>) -> Files {
        Files { memory_layers: Arc::new(over), ..self }
    }

    /// Puts an overlay in front of the disk.
    pub fn overlaid(self, overlay: Arc<dyn Overlay>) -> Files {
        Files { overlay: Some(overlay), ..self }
    }

    /// Chooses whether the files that services name are read too.
    pub fn hashing(self, hashing: Hashing) -> Files {
        Files { hashing, ..self }
    }

    pub(crate) fn hashing_mode(&self) -> Hashing {
        self.hashing
    }

    /// Returns the digest that the overlay has for a path in the key `files`, if it has one.
    pub(crate) fn overlaid_digest(
        &self,
        path: &Path,
        left_out: &Arc<LeftOut>,
    ) -> Option<io::Result<u64>> {
        self.overlay.as_ref()?.digest(path, left_out)
    }

    /// Returns what is recorded about the files that the services of a tree file name.
    pub fn named(&self, tree: &Path) -> Recorded {
        self.lock().named(tree)
    }

    pub fn record_named(&self, tree: &Path, recorded: Recorded) {
        self.lock().set_named(tree, recorded);
    }

    /// Returns the text of the in-memory layer at `path`, if there is one.
    fn memory_layer(&self, path: &Path) -> Option<&str> {
        self.memory_layers.values().find(|(layer, _)| layer == path).map(|(_, text)| text.as_str())
    }

    /// Returns a snapshot of everything that has been read so far.
    pub fn seen(&self) -> Seen {
        self.lock().clone()
    }

    /// Like [`Files::seen`], but without the parts of an earlier snapshot that have not been read
    /// again.
    pub fn used(&self) -> Seen {
        let mut seen = self.seen();
        let used = self.used.locked();
        seen.retain(&|path| used.contains(path));
        seen
    }

    /// Notes that a file refers to a variable of woodward's environment, whether or not it is set.
    pub(in crate::tree) fn note_variable(&self, name: &str) {
        self.variables.locked().insert(name.to_owned());
    }

    /// Returns the names of the environment variables that the files have referred to so far.
    pub fn variables(&self) -> BTreeSet<String> {
        self.variables.locked().clone()
    }

    /// Returns the absolute path under which a file is recorded, and notes that it is used.
    fn key(&self, path: &Path) -> PathBuf {
        let key = absolute(path);
        self.used.locked().insert(from_path(&key));
        key
    }

    /// Returns the contents of a file.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read_with(path, input::read)
    }

    /// Like [`Files::read`], for a file that may be in a directory of a service.
    pub fn read_untrusted(&self, path: &Path) -> io::Result<Vec<u8>> {
        if self.snapshot_only {
            return self
                .read(path)
                .map_err(|error| self.refusal(path).map_or(error, io::Error::other));
        }

        let checked = if self.overlay.is_some() { safe_path::check_input(path) } else { Ok(()) };
        let result = checked.and_then(|()| self.read_with(path, safe_path::read));

        let key = from_path(&self.key(path));
        if let Err(error) = &result
            && safe_path::is_refusal(error)
        {
            self.lock().refusals.insert(key, error.to_string());
        } else {
            self.lock().refusals.remove(&key);
        }
        result
    }

    /// Returns why [`Files::read_untrusted`] has refused a path, if it has.
    pub(crate) fn refusal(&self, path: &Path) -> Option<String> {
        self.lock().refusals.get(&from_path(&absolute(path))).cloned()
    }

    /// Describes the bare mount point above a file that is missing, if there is one.
    pub(crate) fn missing_mount(&self, path: &Path) -> Option<String> {
        let key = absolute(path);
        if self.is_disk()
            && let Some(point) = BareMounts::read().above(&key)
        {
            self.lock().unmounted.insert(from_path(&key), point.to_string());
        }
        self.lock().unmounted.get(&from_path(&key)).cloned()
    }

    /// Returns whether [`Files::missing_mount`] has found one, so that a later reading may succeed.
    pub fn lacks_mount(&self) -> bool {
        !self.lock().unmounted.is_empty()
    }

    fn read_with(
        &self,
        path: &Path,
        from_disk: fn(&Path) -> io::Result<Vec<u8>>,
    ) -> io::Result<Vec<u8>> {
        let key = self.key(path);
        if let Some(text) = self.memory_layer(&key) {
            self.lock().files.insert(from_path(&key), Content::Text(text.to_owned()));
            return Ok(text.to_owned().into_bytes());
        }
        if self.snapshot_only {
            return match self.lock().files.get(&from_path(&key)) {
                Some(Content::Text(text)) => Ok(text.clone().into_bytes()),
                Some(Content::Bytes(bytes)) => Ok(bytes.clone()),
                None => Err(io::ErrorKind::NotFound.into()),
            };
        }
        let bytes = match &self.overlay {
            Some(overlay) => overlay.read(&key)?,
            None => from_disk(path)?,
        };
        let content = match String::from_utf8(bytes.clone()) {
            Ok(text) => Content::Text(text),
            Err(_) => Content::Bytes(bytes.clone()),
        };
        self.lock().files.insert(from_path(&key), content);
        Ok(bytes)
    }

    /// Prepares contents from this source for decoding. See [`mark_stored`].
    pub(in crate::tree) fn with_implied_mark<'b>(&self, bytes: &'b [u8]) -> Cow<'b, [u8]> {
        if self.snapshot_only { mark_stored(bytes) } else { Cow::Borrowed(bytes) }
    }

    /// Returns whether files are read from this host's disk, where a conversion reads them too.
    pub(crate) fn is_disk(&self) -> bool {
        !self.snapshot_only && self.overlay.is_none()
    }

    /// Records `text` in place of the file that it was converted from. The snapshot then needs no
    /// conversion, and none of the files that the conversion has read.
    pub(crate) fn record_converted(&self, path: &Path, text: &str) {
        let key = from_path(&self.key(path));
        self.lock().files.insert(key, Content::Text(text.to_owned()));
    }

    /// Returns the layers of `NAME.toml`, which are `NAME.d/*.toml` in name order.
    pub fn layers(&self, path: &Path) -> Vec<PathBuf> {
        let key = self.key(path);
        let own = self.memory_layers.get(&key).map(|(layer, _)| layer.clone());
        let whole = |mut layers: Vec<PathBuf>| {
            if let Some(own) = own
                && !layers.contains(&own)
            {
                layers.push(own);
            }
            let texts = layers.iter().map(|layer| from_path(layer)).collect();
            self.lock().layers.insert(from_path(&key), texts);
            layers
        };

        if self.snapshot_only {
            let seen = self.lock().layers.get(&from_path(&key)).cloned().unwrap_or_default();
            // A relative path was recorded in the daemon's working directory, which another reader
            // may not have.
            let beside = |layer: PathBuf| match layer.file_name() {
                Some(name) if layer.is_relative() && is_toml(&layer) => {
                    path.with_extension("d").join(name)
                }
                _ => layer,
            };
            return whole(seen.iter().map(|layer| beside(to_path(layer))).collect());
        }

        let dir = path.with_extension("d");
        let entries = match &self.overlay {
            Some(overlay) => overlay.list(&absolute(&dir)),
            None => input::list(&dir),
        };
        let mut layers = match entries {
            Ok(entries) => entries,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Vec::new()
            }
            // Return the unreadable directory itself as a layer. Reading it then reports the error,
            // so no tree is planned without its layers.
            Err(_) => return whole(vec![dir]),
        };

        layers.retain(|path| is_toml(path));
        layers.stable_sort();
        whole(layers)
    }

    /// Returns `path` with its symbolic links resolved, or unchanged if the file does not exist.
    pub(crate) fn itself(&self, path: &Path) -> PathBuf {
        let key = self.key(path);
        if self.snapshot_only {
            return self.lock().links.get(&from_path(&key)).map_or(key, |itself| to_path(itself));
        }
        let itself = match &self.overlay {
            Some(overlay) => overlay.resolve(&key),
            None => input::resolved(path),
        };
        self.lock().links.insert(from_path(&key), from_path(&itself));
        itself
    }

    /// Returns whether the file is readable by every user on this host.
    pub(crate) fn is_open_to_all(&self, path: &Path) -> bool {
        !self.snapshot_only && hang::stat(path).is_ok_and(|file| file.st_mode & 0o004 != 0)
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.snapshot.locked()
    }
}

impl Seen {
    /// Merges a later snapshot into this one.
    pub fn go_on(&mut self, later: Seen) {
        self.files.retain(|path, _| !later.refusals.contains_key(path));
        self.unmounted.retain(|path, _| !later.files.contains_key(path));
        self.unmounted.extend(later.unmounted);
        self.refusals.retain(|path, _| !later.files.contains_key(path));
        self.refusals.extend(later.refusals);
        self.files.extend(later.files);
        self.layers.extend(later.layers);
        self.links.extend(later.links);
        self.named.extend(later.named);
    }

    /// Returns what is recorded about the files that the services of a tree file name.
    pub fn named(&self, tree: &Path) -> Recorded {
        self.named.get(&from_path(&absolute(tree))).cloned().unwrap_or_default()
    }

    pub fn set_named(&mut self, tree: &Path, recorded: Recorded) {
        let key = from_path(&absolute(tree));
        if recorded.is_empty() {
            self.named.remove(&key);
        } else {
            self.named.insert(key, recorded);
        }
    }

    /// Returns every path about which the snapshot has an entry.
    pub fn paths(&self) -> BTreeSet<String> {
        let files = self.files.keys().chain(self.refusals.keys()).chain(self.unmounted.keys());
        files.chain(self.layers.keys()).chain(self.links.keys()).cloned().collect()
    }

    /// Returns the path and contents of each file.
    pub fn contents(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.files.iter().map(|(path, content)| match content {
            Content::Text(text) => (path.as_str(), text.as_bytes()),
            Content::Bytes(bytes) => (path.as_str(), bytes.as_slice()),
        })
    }

    /// Drops the entries about the paths that `is_needed` rejects.
    pub fn retain(&mut self, is_needed: &dyn Fn(&str) -> bool) {
        self.files.retain(|path, _| is_needed(path));
        self.layers.retain(|path, _| is_needed(path));
        self.links.retain(|path, _| is_needed(path));
        self.refusals.retain(|path, _| is_needed(path));
        self.unmounted.retain(|path, _| is_needed(path));
        self.named.retain(|path, _| is_needed(path));
    }
}

/// Returns the path of the file in which `apply -H` lists the layers that it has copied for a tree
/// file.
pub fn list_of_copied_layers(file: &Path) -> PathBuf {
    file.with_file_name(format!(".{}.copied", file.file_name().unwrap_or_default().display()))
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_without_a_mark_is_refused_on_the_disk_but_loads_from_a_snapshot() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let tree = "id = 't'\nenvironment_file = 'env'\n[[child]]\nid = 'a'\ncommand = ['true']\n";
        let texts = [("t.toml", tree), ("env", "COLOUR=grün\n")];
        let load = |files: Files| {
            let options = crate::tree::Options { files, ..crate::tree::Options::default() };
            crate::tree::load(&dir.path().join("t.toml"), &options)
                .map(|(plan, _)| format!("{:?}", plan.workers[0].environment))
                .map_err(|errors| format!("{errors:?}"))
        };

        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            for (name, text) in texts {
                for (name, text) in texts {
                    std::fs::write(dir.path().join(name), text).expect("a file");
                }
                let disk = Files::default();
                let expected = load(disk.clone()).expect("UTF-8 loads");
                assert!(expected.contains("grün"), "{expected}");

                let file = dir.path().join(name);
                let wide: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
                std::fs::write(&file, wide).expect("a file");
                let errors = load(Files::default()).expect_err("it has no mark");
                assert!(errors.contains("UTF-16 without a byte order mark"), "{errors}");

                disk.read(&file).expect("it is recorded");
                let json = serde_json::to_string(&disk.seen()).expect("JSON");
                let stored = Files::as_seen(serde_json::from_str(&json).expect("a snapshot"));
                assert_eq!(load(stored), Ok(expected), "{name}");
            }
        }
    }

    #[test]
    fn a_snapshot_is_unaffected_by_later_changes_on_disk() {
        let above = tempfile::tempdir().expect("a temporary directory");
        let dir = above.path().join(to_path("gr\u{10fefc}n"));
        let file = dir.join("t.toml");
        std::fs::create_dir_all(dir.join("t.d")).expect("a directory");
        std::fs::write(dir.join("t.d/x.toml"), [0xff]).expect("a file");
        std::os::unix::fs::symlink("somebody@host.4711", dir.join("t.d/.#x.toml")).expect("a link");
        std::fs::write(&file, "first").expect("a file");
        let disk = Files::default();
        let layers = disk.layers(&file);
        assert_eq!(layers, [dir.join("t.d/x.toml")], "nothing that an editor hides");
        assert_eq!(
            (disk.read(&file).ok(), disk.read(&layers[0]).ok()),
            (Some(b"first".into()), Some(vec![0xff]))
        );
        let json = serde_json::to_string(&disk.seen()).expect("JSON");
        std::fs::write(&file, "second").expect("a file");
        std::fs::remove_dir_all(dir.join("t.d")).expect("a directory");
        let again = Files::as_seen(serde_json::from_str(&json).expect("the same"));
        assert_eq!(again.read(&file).ok(), Some(b"first".into()));
        assert_eq!((again.layers(&file), again.read(&layers[0]).ok()), (layers, Some(vec![0xff])));
        assert!(again.read(&dir.join("new.toml")).is_err());
    }

    #[test]
    fn a_snapshot_finds_its_layers_from_any_working_directory() {
        let json = r#"{"files": {}, "links": {}, "layers": {"/etc/t.toml": ["etc/t.d/x.toml"]}}"#;
        let files = Files::as_seen(serde_json::from_str(json).expect("a snapshot"));
        assert_eq!(files.layers(Path::new("/etc/t.toml")), [PathBuf::from("/etc/t.d/x.toml")]);
    }

    #[test]
    fn an_unreadable_layer_directory_is_an_error() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        std::fs::write(&file, "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"true\"\n")
            .expect("a file");
        let options = crate::tree::Options::default();
        assert!(crate::tree::load(&file, &options).is_ok(), "it has none");
        // A link loop stands in for a directory without permissions, because root can read any
        // directory.
        std::os::unix::fs::symlink("t.d", dir.path().join("t.d")).expect("a link");
        let wrong = crate::tree::load(&file, &options).expect_err("what is in them is not known");
        assert!(wrong[0].message.contains("t.d: "), "{wrong:?}");
    }
}
