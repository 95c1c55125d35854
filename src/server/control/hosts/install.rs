//! Checks and stores a [`Bundle`] on the host that receives it.
//!
//! The tree file replaces the file that the running tree was read from. `${dir}` therefore keeps
//! its value, and the host starts with the new tree after a reboot. The check reads the new files
//! as if they were in place, and writes nothing.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64ct::{Base64, Encoding};
use nix::unistd::{AccessFlags, access};
use serde::{Deserialize, Serialize};
use woodward_model::plan::{Plan, diff};
use woodward_model::tree::named_files::{self, Hashing};
use woodward_model::tree::syntax::files::list_of_copied_layers;
use woodward_model::tree::{self, Options, describe_io_error};
use woodward_model::util::atomic_file::{self, Access, Staged};
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input;
use woodward_model::util::report::Code;
use woodward_model::util::sort::StableSort;
use woodward_runtime::recovery::applied::Applied;

use super::bundle::{Bundle, normalize};
use super::copy::{Exchanged, Replacements};
use super::staged;
use crate::control::api::{ApiError, requests};
use crate::control::client::{Client, Endpoint};
use crate::control::target;

/// The contents and the permissions of files, by their real paths. `None` stands for a file that
/// does not exist.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct FileSet(pub BTreeMap<PathBuf, Option<(Vec<u8>, u32)>>);

/// A bundle that has passed the check.
pub struct Installation {
    /// The socket of the daemon that takes the tree.
    pub socket: PathBuf,
    /// Where the tree file is stored.
    pub file: PathBuf,
    /// What will change, as lines of text.
    pub summary: Vec<String>,
    pub(super) run: PathBuf,
    pub tree: String,
    /// The hash of the tree's files.
    pub(super) version: u64,
    /// All files of the bundle, the ones that differ from the disk, and the contents that these
    /// replace.
    pub(super) staged: FileSet,
    pub(super) new: FileSet,
    pub(super) old: FileSet,
    /// The changes to the files that the services name.
    pub(super) named: Replacements,
}

/// The files that an installation has stored.
pub struct Stored {
    old: FileSet,
    pub(super) named: Exchanged,
}

impl Installation {
    /// Finds the place for `bundle` and checks the tree there, with the daemon's variables and
    /// environment.
    pub fn prepare(bundle: &Bundle) -> Result<Installation, ApiError> {
        Installation::with_plan(bundle).map(|(installation, _)| installation)
    }

    pub(super) fn with_plan(bundle: &Bundle) -> Result<(Installation, Plan), ApiError> {
        Installation::at(Destination::find(bundle)?, bundle)
    }

    /// Checks `bundle` as the first tree of a daemon that has yet to start from the directory
    /// `trees`.
    pub fn first(bundle: &Bundle, trees: &Path) -> Result<(Installation, Plan), ApiError> {
        let destination = Destination {
            socket: PathBuf::new(),
            run: PathBuf::new(),
            trees: trees.to_owned(),
            applied: Applied::new(None, &Options::of_this_process(), Vec::new()),
            file: trees.join(&bundle.name),
        };
        Installation::at(destination, bundle)
    }

    fn at(destination: Destination, bundle: &Bundle) -> Result<(Installation, Plan), ApiError> {
        let Destination { socket, run, trees, applied, file } = destination;
        let staged = stage(bundle, &file, &trees)?;

        let source = applied.sources().iter().find(|source| source.file == file);
        let mut vars = source.map(|source| source.vars.clone()).unwrap_or_default();
        vars.retain(|(name, _)| !bundle.vars.iter().any(|(given, _)| given == name));
        vars.extend(bundle.vars.iter().cloned());
        let dir = file.parent().unwrap_or(&file);
        let listings =
            bundle.named.iter().map(|(name, it)| (normalize(&dir.join(name)), it.clone()));
        let overlay = Arc::new(staged::Staged::new(&file, staged.clone(), listings.collect()));
        let options = overlay.options(applied.options(), Hashing::Strict);
        let reading = tree::read_without_keys(&file, &Options { vars, ..options })
            .beside(|| applied.mount_points_beside(&file))
            .admit(&file, |_| Vec::new());
        let plan = reading.into_result().map(|(plan, _)| plan).map_err(|all| {
            let errors = all.iter().filter(|one| one.severity == Severity::Error);
            let details: String = errors.map(|error| format!("\n{error}")).collect();
            ApiError::with_code(
                Code::Config,
                format!("cannot apply {}: it is invalid{details}", bundle.name.display()),
            )
        })?;

        let cannot = |why: String| {
            ApiError::with_code(
                Code::Usage,
                format!("cannot apply {}: {why}", bundle.name.display()),
            )
        };
        match source {
            Some(source) if *source.id != *plan.tree.id => {
                return Err(cannot(format!(
                    "{} holds the running tree {}",
                    file.display(),
                    source.id
                ))
                .hint("give the new tree's file another name"));
            }
            None if plan.pacemaker.is_some()
                || plan.failover.is_some() && !accepts_failover_group(&applied) =>
            {
                let what = if plan.pacemaker.is_some() {
                    "a Pacemaker tree"
                } else {
                    "the first failover group"
                };
                return Err(cannot(format!("{what} cannot be added to a running daemon"))
                    .hint("copy the file to that host, and restart woodward there"));
            }
            _ => {}
        }

        let mut new = FileSet::default();
        let mut old = FileSet::default();
        let mut summary = Vec::new();
        for (path, content) in staged.0.clone() {
            let before = read_if_exists(&path).map_err(|error| cannot_write(&path, &error))?;
            let action = match (&before, &content) {
                (Some((before, _)), Some((after, _))) if before == after => continue,
                (None, None) => continue,
                (Some(_), Some(_)) => "replace",
                (None, Some(_)) => "create",
                (Some(_), None) => "remove",
            };

            check_writable(&path)?;
            if path != real_path(&list_of_copied_layers(&file)) {
                summary.push(format!("{action} {}", path.display()));
            }
            old.0.insert(path.clone(), before);
            new.0.insert(path, content);
        }

        let running = running_plan(&applied, &file);
        let named = overlay.replacements()?;
        for path in named.targets() {
            check_no_new_tree(&path, &trees)?;
            check_writable(&path)?;
        }

        summary.extend(named.describe());
        summary.extend(describe_services(running.as_ref(), &plan));
        if summary.is_empty() {
            summary.push(format!("{} is up to date", file.display()));
        }

        let tree = plan.tree.id.to_string();
        let version = plan.version;
        Ok((
            Installation { socket, file, summary, run, tree, version, staged, new, old, named },
            plan,
        ))
    }

    /// Stores the files. The tree file comes last, because it makes a reboot start the new release.
    /// After a failure, nothing has changed.
    pub fn store(&self) -> Result<Stored, ApiError> {
        let stored = Stored { named: self.named.carry_out()?, old: self.old.clone() };
        match self.new.write() {
            Ok(()) => Ok(stored),
            Err(problem) => {
                drop(stored.undo());
                Err(problem)
            }
        }
    }

    /// Returns whether the daemon's configuration was read from these files.
    pub(super) fn is_in_effect(&self) -> bool {
        let Some(applied) = Applied::kept(&self.run) else { return false };
        let submitted =
            applied.named_files(&self.tree).and_then(|(_, named)| named.submitted_version);
        submitted == Some(self.version)
            || running_plan(&applied, &self.file).is_some_and(|plan| plan.version == self.version)
    }
}

impl Stored {
    /// Brings back the files from before the installation.
    pub fn undo(self) -> Result<(), ApiError> {
        self.old.write().and(self.named.undo())
    }
}

fn check_writable(path: &Path) -> Result<(), ApiError> {
    let dir = path.ancestors().skip(1).find(|dir| dir.exists()).unwrap_or(path);
    access(dir, AccessFlags::W_OK).map_err(|error| cannot_write(path, &error.into()))
}

/// Fails if a new file at `path` would start as a tree at the next boot.
fn check_no_new_tree(path: &Path, trees: &Path) -> Result<(), ApiError> {
    if is_toml(path) && path.parent() == Some(&real_path(trees)) && !path.exists() {
        let error = format!(
            "cannot store {}: woodward would start it as a tree of its own",
            path.display()
        );
        return Err(
            ApiError::with_code(Code::Config, error).hint("move that file into a subdirectory")
        );
    }
    Ok(())
}

/// A daemon, and the place of a tree's file.
pub(super) struct Destination {
    pub socket: PathBuf,
    pub run: PathBuf,
    /// The daemon's `trees` setting.
    trees: PathBuf,
    pub applied: Applied,
    pub file: PathBuf,
}

impl Destination {
    /// Returns the place of each running tree whose daemon's run state is readable, by the tree's
    /// ID.
    pub(super) fn of_running(
        socket: Option<PathBuf>,
    ) -> Result<BTreeMap<String, Destination>, ApiError> {
        let socket = socket.or_else(|| target::Target::any().socket());
        let client = Client::find(socket.as_deref(), &target::host())?;
        let mut all = BTreeMap::new();
        for endpoint in client.endpoints() {
            let (run, trees) = directories(&client, endpoint)?;
            let Some(applied) = Applied::kept(&run) else { continue };
            for source in applied.sources() {
                let destination = Destination {
                    socket: endpoint.socket.clone(),
                    run: run.clone(),
                    trees: trees.clone(),
                    applied: applied.clone(),
                    file: source.file.clone(),
                };
                all.insert(source.id.clone(), destination);
            }
        }
        Ok(all)
    }

    pub(super) fn find(bundle: &Bundle) -> Result<Destination, ApiError> {
        let socket = bundle.socket.clone().or_else(|| target::Target::any().socket());
        let client = Client::find(socket.as_deref(), &target::host())?;
        let name = bundle.name.display();

        let mut all = Vec::new();
        for endpoint in client.endpoints() {
            let (run, trees) = directories(&client, endpoint)?;
            let Some(applied) = Applied::kept(&run) else {
                if bundle.id.as_ref().is_some_and(|id| !endpoint.daemon.trees.contains(id))
                    && client.endpoints().len() > 1
                {
                    continue;
                }
                let error = format!(
                    "cannot apply {name}: the daemon's run state in {} is not readable",
                    run.display()
                );
                return Err(ApiError::with_code(Code::NotPermitted, error)
                    .hint("log in as the daemon's user or as root"));
            };

            let source = applied.sources().iter().find(|source| match &bundle.id {
                Some(id) => source.id == *id,
                None => source.file.ends_with(&bundle.name),
            });
            let file = source.map(|source| source.file.clone());
            let is_running = file.is_some();
            let file = file.unwrap_or_else(|| trees.join(&bundle.name));
            let destination =
                Destination { socket: endpoint.socket.clone(), run, trees, applied, file };

            if is_running {
                return Ok(destination);
            }
            all.push(destination);
        }

        if let Some(silent) = client.silent() {
            return Err(silent.clone().into());
        }
        // A file without a readable id is invalid, and any daemon can report that.
        let is_unambiguous = client.endpoints().len() == 1 || bundle.id.is_none();
        if is_unambiguous && let Some(destination) = all.pop() {
            return Ok(destination);
        }

        let error = format!(
            "cannot apply {name}: its tree is not running, and several daemons could take it"
        );
        Err(ApiError::with_code(Code::Usage, error).hint("choose a daemon with --socket"))
    }
}

/// Returns a daemon's run state and its `trees` setting.
fn directories(client: &Client, endpoint: &Endpoint) -> Result<(PathBuf, PathBuf), ApiError> {
    let settings = client.call(endpoint, requests::Settings)?;
    let path =
        |key: &str| settings.iter().find(|one| one.key == key).map(|one| PathBuf::from(&one.value));
    let run = path("run state").unwrap_or_default();
    named_files::leave_out_own(&run, path("history").as_deref());
    Ok((run, path("trees").unwrap_or_default()))
}

/// Returns the files as they should be when the bundle's tree file is stored as `file`.
fn stage(bundle: &Bundle, file: &Path, trees: &Path) -> Result<FileSet, ApiError> {
    let dir = file.parent().unwrap_or(file);
    let mut staged = FileSet::default();
    let mut layers = Vec::new();
    for (name, content) in &bundle.files {
        let path = match name.strip_prefix(bundle.name.with_extension("d")) {
            _ if *name == bundle.name => file.to_owned(),
            Ok(layer) => file.with_extension("d").join(layer),
            Err(_) => dir.join(name),
        };
        let path = real_path(&path);

        if *name != bundle.name {
            check_no_new_tree(&path, trees)?;
        }
        if is_layer(&path) {
            layers.push(path.clone());
        }
        let bytes = Base64::decode_vec(&content.base64).map_err(|error| {
            ApiError::with_code(Code::Failed, format!("cannot decode {}: {error}", name.display()))
        })?;
        staged.0.insert(path, Some((bytes, content.mode)));
    }

    // A layer takes effect by existing. So layers that were copied earlier must go when their
    // originals have gone, while the host's own layers stay.
    for layer in copied_layers(file) {
        staged.0.entry(layer).or_insert(None);
    }
    staged.list_layers(file, &layers);
    Ok(staged)
}

pub(super) fn is_layer(path: &Path) -> bool {
    path.parent().and_then(Path::extension).is_some_and(|extension| extension == "d")
}

/// Returns the layers that were copied for a tree file.
pub(super) fn copied_layers(file: &Path) -> Vec<PathBuf> {
    let list = input::read(&list_of_copied_layers(file)).ok();
    list.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn hidden_sibling(file: &Path, extension: &str) -> PathBuf {
    file.with_file_name(format!(".{}.{extension}", file.file_name().unwrap_or_default().display()))
}

/// Resolves the symbolic links in the part of `path` that exists.
pub(super) fn real_path(path: &Path) -> PathBuf {
    let resolve =
        |above: &Path| Some(above.canonicalize().ok()?.join(path.strip_prefix(above).ok()?));
    normalize(&path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned()))
}

/// A daemon joins a cluster only at its start, so a running one takes a failover group only if it
/// has one.
fn accepts_failover_group(applied: &Applied) -> bool {
    let mut plans =
        applied.sources().iter().filter_map(|source| running_plan(applied, &source.file));
    applied.sources().is_empty() || plans.any(|plan| plan.failover.is_some())
}

pub(super) fn running_plan(applied: &Applied, file: &Path) -> Option<Plan> {
    let source = applied.sources().iter().find(|source| source.file == file)?;
    tree::read_without_keys(
        file,
        &Options { vars: source.vars.clone(), ..applied.options_as_seen() },
    )
    .plan
}

/// Names the services that are added, changed or removed.
fn describe_services(old: Option<&Plan>, new: &Plan) -> Vec<String> {
    let mut old: HashMap<&str, _> =
        old.iter().flat_map(|plan| &plan.workers).map(|one| (&*one.path, one)).collect();
    let mut lines = Vec::new();
    for worker in &new.workers {
        match old.remove(&*worker.path).map(|old| diff::worker(old, worker)) {
            None => lines.push(format!("add {}", worker.path)),
            Some(changes) if changes.is_empty() => {}
            Some(changes) => {
                let keys: Vec<String> = changes.into_iter().map(|change| change.key).collect();
                lines.push(format!("change {}: {}", worker.path, keys.join(", ")));
            }
        }
    }
    let mut removed: Vec<String> = old.keys().map(|path| format!("remove {path}")).collect();
    removed.stable_sort();
    lines.extend(removed);
    lines
}

pub(super) fn read_if_exists(path: &Path) -> io::Result<Option<(Vec<u8>, u32)>> {
    match input::read(path) {
        Ok(bytes) => Ok(Some((bytes, path.metadata()?.mode() & 0o777))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> ApiError {
    let message = format!("cannot write {}: {}", path.display(), describe_io_error(error));
    match error.kind() {
        ErrorKind::PermissionDenied => ApiError::with_code(Code::NotPermitted, message)
            .hint("log in as a user who may write the tree's files"),
        _ => ApiError::with_code(Code::Failed, message),
    }
}

impl FileSet {
    /// Adds the list of the layers that were copied for a tree file.
    pub(super) fn list_layers(&mut self, file: &Path, layers: &[PathBuf]) {
        let list = if layers.is_empty() { None } else { serde_json::to_vec(layers).ok() };
        self.0.insert(real_path(&list_of_copied_layers(file)), list.map(|list| (list, 0o644)));
    }

    /// Makes the disk match this set. It tries every file, and returns the first error.
    pub(super) fn write(&self) -> Result<(), ApiError> {
        let results = self.0.iter().map(|(path, content)| {
            let written = match content {
                Some((bytes, mode)) => replace(path, bytes, *mode),
                None if path.exists() => atomic_file::remove(path),
                None => Ok(()),
            };
            written.map_err(|error| cannot_write(path, &error))
        });
        results.collect::<Vec<_>>().into_iter().collect()
    }
}

/// Replaces a file in one step. An existing file keeps its permissions and, if possible, its owner.
fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    atomic_file::create_directory(path.parent().unwrap_or(path), 0o777)?;
    let temporary = hidden_sibling(path, &format!("{}.new", std::process::id()));
    Staged::write(&temporary, path, bytes, &Access::Exact(mode & 0o644).unless_existing(path))?
        .commit()
}
