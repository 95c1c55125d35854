//! Copies the credentials of services into private directories, and removes the copies.
//!
//! The run state directory is not suitable for them: other users cannot enter it, a private `/tmp`
//! may hide it, and with `--state` it is on a disk. The copies are therefore in
//! `credentials+ID/SERVICE` below one of [`base_directories`]. `ID` identifies the run state
//! directory, so a new daemon finds the copies that the previous one made.

use std::collections::HashSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::unistd::geteuid;
use woodward_model::plan::Identity;
use woodward_model::safe_path;
use woodward_model::util::input::hang;
use woodward_model::util::input::limits::CREDENTIALS_SIZE;
use woodward_model::util::secrets::collection::remember;

use super::program;
use crate::os::SpawnError;

/// The base directory that is used if no other will do.
const LAST_BASE: &str = "/dev/shm";
/// How many files of an installed directory are read. Its service could add any number.
const MAX_INSTALLED: usize = 256;

/// The names and contents of a service's credentials. It has no `Debug`, so that it cannot be
/// logged.
#[derive(PartialEq)]
pub struct Secrets(Vec<(String, Vec<u8>)>);

impl Secrets {
    /// Has the contents masked in excerpts of output. `sources` are the files that they were read
    /// from.
    pub fn remember(&self, service: &str, sources: &[(String, PathBuf)]) {
        for ((_, contents), (_, file)) in self.0.iter().zip(sources) {
            let source = format!("credential {} of {service}", file.display());
            remember(&source, &[String::from_utf8_lossy(contents).into_owned()]);
        }
    }
}

/// Reads the source files without blocking the event loop.
pub async fn read(sources: Vec<(String, PathBuf)>) -> Result<Secrets, SpawnError> {
    let paths: Vec<&Path> = sources.iter().map(|(_, path)| path.as_path()).collect();
    let sources = sources.clone();
    hang::in_background("credentials", &paths, move || read_all(&sources)).await
}

fn read_all(sources: &[(String, PathBuf)]) -> Result<Secrets, SpawnError> {
    let mut secrets = Vec::new();
    let mut total = 0;
    for (name, path) in sources {
        let step = |source| SpawnError::Step {
            step: format!("credential {name} from {}", path.display()),
            source,
        };
        let contents = read_file(path).map_err(step)?;
        total += contents.len();
        CREDENTIALS_SIZE.check(total).map_err(|exceeded| step(exceeded.into()))?;
        secrets.push((name.clone(), contents));
    }
    Ok(Secrets(secrets))
}

/// Reads a regular file, up to one byte more than the limit.
fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let file = safe_path::open_regular(path)?;
    let mut contents = Vec::new();
    file.take(CREDENTIALS_SIZE.max as u64 + 1).read_to_end(&mut contents)?;
    Ok(contents)
}

/// Returns the directories that may contain the copies, the preferred one first. On a host, all of
/// them are in memory.
fn base_directories() -> impl Iterator<Item = PathBuf> {
    let own = if geteuid().is_root() {
        Some(PathBuf::from("/run/woodward"))
    } else {
        std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from)
    };
    let is_visible = |dir: &PathBuf| {
        dir.is_absolute() && !dir.starts_with("/tmp") && !dir.starts_with("/var/tmp")
    };
    own.filter(is_visible).into_iter().chain([PathBuf::from(LAST_BASE)])
}

/// Creates a base directory. Fails if root's services with other users could not enter it, which is
/// the case if an image has created it under a strict umask.
fn prepare_base(base: &Path) -> io::Result<()> {
    program::create_public_dirs(base)?;
    if geteuid().is_root() && base != Path::new(LAST_BASE) && base.metadata()?.mode() & 0o001 == 0 {
        return Err(ErrorKind::PermissionDenied.into());
    }
    Ok(())
}

/// The credential directories of one daemon's services. Only the daemon's main thread changes them.
pub struct CredentialStore {
    /// The possible locations of the directory that contains one directory for each service.
    roots: Vec<PathBuf>,
}

impl CredentialStore {
    /// Creates the store for a run state directory. Nothing is written until a service has
    /// credentials.
    pub fn new(run: Option<&Path>) -> CredentialStore {
        let id = match run.and_then(|run| run.metadata().ok()) {
            Some(run) => format!("{:x}-{:x}", run.dev(), run.ino()),
            None => std::process::id().to_string(),
        };
        CredentialStore {
            roots: base_directories().map(|base| base.join(format!("credentials+{id}"))).collect(),
        }
    }

    /// Returns the root if it exists. Anyone can create a directory in `/dev/shm`, so one of
    /// another user does not count.
    fn existing_root(&self) -> Option<&PathBuf> {
        let is_own = |meta: fs::Metadata| {
            meta.is_dir() && meta.uid() == geteuid().as_raw() && meta.mode() & 0o022 == 0
        };
        self.roots.iter().find(|root| root.symlink_metadata().is_ok_and(is_own))
    }

    fn create_root(&self) -> io::Result<&PathBuf> {
        let mut result = self.existing_root().ok_or_else(|| io::Error::from(ErrorKind::NotFound));
        for root in &self.roots {
            result = result.or_else(|_| {
                if let Some(base) = root.parent() {
                    prepare_base(base)?;
                }
                DirBuilder::new().mode(0o700).create(root)?;
                fs::set_permissions(root, Permissions::from_mode(0o711))?;
                Ok(root)
            });
        }
        result
    }

    /// Returns the directory of a service whose credentials are installed.
    pub fn directory(&self, path: &str) -> Option<PathBuf> {
        Some(self.existing_root()?.join(directory_name(path)))
            .filter(|directory| directory.is_dir())
    }

    /// Replaces the directory of a service with one that has these credentials, readable only by
    /// the service's user.
    pub fn install(
        &self,
        path: &str,
        identity: &Identity,
        secrets: &Secrets,
    ) -> Result<(), SpawnError> {
        let owner = program::resolve_ids(identity)?.map(|ids| ids.uid);
        let step = |directory: Option<&PathBuf>, source| {
            let place =
                directory.map(|directory| format!(" {}", directory.display())).unwrap_or_default();
            SpawnError::Step { step: format!("credentials directory{place}"), source }
        };
        let directory = self
            .create_root()
            .map_err(|error| step(self.roots.last(), error))?
            .join(directory_name(path));
        remove_directory(&directory);
        write_directory(&directory, owner, secrets).map_err(|error| step(Some(&directory), error))
    }

    /// Has the credentials masked that an earlier run has installed. Their sources may have changed
    /// since.
    pub fn remember_installed(&self) {
        let Some(root) = self.existing_root() else { return };
        let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();

        for service in entries(root) {
            let files = entries(&service.path()).take(MAX_INSTALLED);
            let copies: Vec<_> = files.map(|file| (String::new(), file.path())).collect();
            if let Ok(secrets) = read_all(&copies) {
                secrets.remember("an earlier run", &copies);
            }
        }
    }

    /// Removes the credentials of a service.
    pub fn remove(&self, path: &str) {
        let Some(root) = self.existing_root() else { return };
        remove_directory(&root.join(directory_name(path)));
        // This fails while other services have credentials.
        let _ = fs::remove_dir(root);
    }

    /// Removes the credentials of all services except those that `paths` returns.
    pub fn retain(&self, paths: impl FnOnce() -> Vec<Arc<str>>) {
        let Some(root) = self.existing_root() else { return };
        let kept: HashSet<PathBuf> =
            paths().iter().map(|path| root.join(directory_name(path))).collect();
        let entries = fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path());
        for directory in entries.filter(|directory| !kept.contains(directory)) {
            remove_directory(&directory);
        }
        let _ = fs::remove_dir(root);
    }
}

/// A `+` cannot occur in a path, so different paths have different names.
fn directory_name(path: &str) -> String {
    path.replace('/', "+")
}

/// Creates a directory of credentials. It is handed over last, so that its user cannot interfere
/// while it is written.
fn write_directory(directory: &Path, owner: Option<u32>, secrets: &Secrets) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(directory)?;
    for (name, contents) in &secrets.0 {
        let mut file =
            File::options().write(true).create_new(true).mode(0o400).open(directory.join(name))?;
        file.write_all(contents)?;
        fchown(&file, owner, None)?;
    }
    fs::set_permissions(directory, Permissions::from_mode(0o500))?;
    chown(directory, owner, None)
}

fn remove_directory(directory: &Path) {
    // Without CAP_DAC_OVERRIDE, removing the files requires write permission. A failure shows in
    // the removal.
    let _ = chown(directory, Some(geteuid().as_raw()), None);
    let _ = fs::set_permissions(directory, Permissions::from_mode(0o700));
    if let Err(error) = fs::remove_dir_all(directory)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(target: "woodward::os::process::credentials", %error, directory = %directory.display(), "cannot remove a service's credentials");
    }
}
