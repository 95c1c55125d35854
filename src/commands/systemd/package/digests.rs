//! Decides which packaged files each service uses, so that an upgrade restarts it when one of them
//! changes.
//!
//! A service uses the files and directories that it names, and the files that those mention. A file
//! that no service names may be loaded by any service that refers to the package. In doubt, a
//! needless restart is better than old code that keeps running.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use woodward_model::util::report::Failure;
use woodward_model::util::values::fnv1a;

use super::contents::Contents;
use crate::systemd::unit_dir::file_error;

/// A larger file is not a script, so it is not searched for the names of other files.
const MAX_SCRIPT_SIZE: u64 = 1 << 20;

/// Files that are used together: those at and below one named path, or all the others.
#[derive(Default)]
struct Part<'c> {
    digest: u64,
    /// The named paths that its files mention.
    mentions: BTreeSet<&'c Path>,
}

impl Contents {
    /// Returns the digest of each service that uses packaged files, by path.
    pub(crate) fn digests(&self) -> Result<BTreeMap<String, String>, Failure> {
        let rest = Path::new("");
        let named = self.services.iter().flat_map(|service| &service.named).map(PathBuf::as_path);
        let named: BTreeSet<&Path> = named.filter(|path| *path != rest).collect();
        let index = NameIndex::new(&named);

        let mut parts: BTreeMap<&Path, Part<'_>> = BTreeMap::new();
        for file in self.files.iter().filter(|file| self.here.join(file).is_file()) {
            // Changes of the tree and of environment files are found by comparing their values.
            if self.tree_files.contains(file) && !named.contains(file.as_path()) {
                continue;
            }

            let full = self.here.join(file);
            let (digest, text) =
                read(&full, file).map_err(|error| file_error("read", &full, &error))?;
            let mentions = index.in_script(&text);
            let mut owners: Vec<&Path> =
                file.ancestors().filter(|path| named.contains(path)).collect();
            if owners.is_empty() {
                owners.push(rest);
            }

            for owner in owners {
                let part = parts.entry(owner).or_default();
                part.digest = combine([part.digest, digest]);
                part.mentions.extend(&mentions);
            }
        }

        let mut digests = BTreeMap::new();
        for service in self.services.iter().filter(|service| !service.named.is_empty()) {
            let mut open: Vec<&Path> =
                service.named.iter().map(PathBuf::as_path).chain([rest]).collect();
            open.extend(service.arguments.iter().flat_map(|argument| index.modules_in(argument)));

            let mut used = BTreeMap::new();
            while let Some(path) = open.pop() {
                if let Some(part) = parts.get(path)
                    && used.insert(path, part.digest).is_none()
                {
                    open.extend(&part.mentions);
                }
            }
            if !used.is_empty() {
                digests
                    .insert(service.path.clone(), format!("{:016x}", combine(used.into_values())));
            }
        }
        Ok(digests)
    }
}

/// Finds paths by their file names, and by the names under which they are imported as modules.
#[derive(Default)]
struct NameIndex<'c> {
    by_name: HashMap<&'c str, Vec<&'c Path>>,
    by_module: HashMap<&'c str, Vec<&'c Path>>,
}

impl<'c> NameIndex<'c> {
    fn new(paths: &BTreeSet<&'c Path>) -> NameIndex<'c> {
        let mut index = NameIndex::default();
        for &path in paths {
            let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
            let module = name.split('.').find(|part| !part.is_empty()).unwrap_or(name);

            index.by_name.entry(name).or_default().push(path);
            index.by_module.entry(module).or_default().push(path);
        }
        index
    }

    fn in_script(&self, text: &str) -> BTreeSet<&'c Path> {
        let words = text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c));
        let files = words.filter_map(|word| self.by_name.get(word)).flatten().copied();

        let imports = text
            .lines()
            .filter(|line| ["import", "require", "from "].iter().any(|word| line.contains(word)));
        files.chain(imports.flat_map(|line| self.modules_in(line))).collect()
    }

    fn modules_in(&self, text: &str) -> Vec<&'c Path> {
        let words = text.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
        words.filter_map(|word| self.by_module.get(word)).flatten().copied().collect()
    }
}

/// Returns the digest of a file's `name`, content and right to be executed, and its text if it may
/// be a script.
fn read(file: &Path, name: &Path) -> io::Result<(u64, String)> {
    let about = file.metadata()?;
    let mut result = Ok(());
    let bytes = BufReader::new(File::open(file)?).bytes();
    let content = fnv1a(bytes.map_while(|byte| byte.map_err(|error| result = Err(error)).ok()));
    result?;

    let name = fnv1a(name.as_os_str().as_encoded_bytes().iter().copied());
    let text = if about.len() <= MAX_SCRIPT_SIZE {
        fs::read_to_string(file).unwrap_or_default()
    } else {
        String::new()
    };
    Ok((combine([name, content, (about.mode() & 0o100).into()]), text))
}

fn combine(digests: impl IntoIterator<Item = u64>) -> u64 {
    fnv1a(digests.into_iter().flat_map(u64::to_le_bytes))
}
