//! Decides which trees a cold start can run. The daemon asks when it starts, and a change asks in
//! advance.
//!
//! `status` asks in advance too, so that the three answers agree. `tree/syntax/head.rs` follows
//! pointer files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed::{EventData, TreeOutcome};
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::{Kind, State};
use woodward_model::plan::{Plan, sockets, together};
use woodward_model::tree::syntax::head;
use woodward_model::tree::{self, Files, Options};
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::diagnostic::{Diagnostic, Severity};
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::secrets::hide;
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_model::util::values::shell_quote;
use woodward_model::util::values::timestamps::Timestamp;

use super::applied::{Applied, StartCommand};
use crate::Handle;
use crate::apply::Applier;
use crate::changes::stored_users;
use crate::plans::set;
use crate::saved::{Saved, overlay};
use crate::status::compact_view::CompactRow;

/// A tree that is configured to start, and cannot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InvalidTree {
    /// The ID of the tree, or a name made from that of the file if the ID is unreadable or taken.
    pub(crate) id: String,
    /// The file that `woodward run` was given, which may point to `file`.
    pub installed: PathBuf,
    pub(crate) file: PathBuf,
    /// The first error, in one line.
    pub(crate) error: String,
    pub(crate) hint: String,
    /// When it was found, in milliseconds since the Unix epoch.
    pub(crate) since: u64,
    /// Whether a file of this tree or an earlier one is on a disk that has yet to be mounted.
    #[serde(skip)]
    pub lacks_mount: bool,
}

impl InvalidTree {
    fn cause(&self) -> Cause {
        Cause::InvalidConfiguration { detail: self.error.clone() }
    }

    /// Returns the root that stands for the tree in the view, and so in the list of problems.
    pub(crate) fn row(&self) -> CompactRow {
        let mut root = ChildState::new(self.id.as_str(), Kind::Supervisor, State::Stopped);
        root.since = Some(Timestamp(self.since));
        root.set_cause(Some(self.cause()));
        CompactRow::Full(Arc::new(root))
    }
}

/// Returns the position and the message of a diagnostic.
pub(crate) fn one_line(diagnostic: &Diagnostic) -> String {
    let place = diagnostic.place.as_ref().map(|place| format!("{}:{}: ", place.file, place.line));
    place.unwrap_or_default() + &hide(&[], &diagnostic.message)
}

/// Returns the tree files in a directory, sorted by name.
pub fn tree_files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = input::list(directory)?;
    files.retain(|file| is_toml(file) && !head::is_disabled(file));
    files.stable_sort();
    Ok(files)
}

impl StartCommand {
    /// Returns the files that this command would be given if it ran again. It blocks on the file
    /// system.
    pub fn files_now(&self) -> Vec<PathBuf> {
        let installed =
            self.directory.as_deref().and_then(|directory| tree_files_in(directory).ok());
        installed.unwrap_or_else(|| self.files.clone())
    }

    /// Returns whether this command would start the tree in `file` if it ran again. It blocks on
    /// the file system.
    pub(crate) fn reads(&self, file: &Path) -> bool {
        let given = self.files_now();
        given.iter().any(|given| given == file)
            || given.iter().any(|it| head::follow_pointer(it) == file)
    }
}

/// The inputs of a cold start.
pub struct NextStart<'a> {
    files: Vec<PathBuf>,
    /// These have the variables of the command line.
    options: Options,
    saved: &'a Saved,
    /// The changes to assume in the saved variables, by tree. `None` removes a variable.
    pub(crate) variables: BTreeMap<String, Vec<(String, Option<String>)>>,
    /// The layers of `woodward set` to assume as saved, by tree file.
    pub(crate) limits: BTreeMap<PathBuf, String>,
}

impl<'a> NextStart<'a> {
    /// Returns the start that follows the run of `applied`. It blocks on the file system.
    pub(crate) fn new(applied: &Applied, saved: &'a Saved) -> NextStart<'a> {
        let command = applied.start_command();
        let vars = command.map(|command| command.vars.clone()).unwrap_or_default();
        let files = command.map(StartCommand::files_now).unwrap_or_default();
        NextStart::of(files, Options { vars, ..applied.options() }, saved)
    }

    pub fn of(files: Vec<PathBuf>, options: Options, saved: &'a Saved) -> NextStart<'a> {
        NextStart { files, options, saved, variables: BTreeMap::new(), limits: BTreeMap::new() }
    }

    /// Returns the variables of the command line, overridden by the saved ones.
    pub(crate) fn variables_of(&self, tree: &str) -> Vec<(String, String)> {
        let mut saved = self.saved.with_variables(tree, &[]);
        for (name, value) in self.variables.get(tree).into_iter().flatten() {
            saved.retain(|(other, _)| other != name);
            if let Some(value) = value {
                saved.push((name.clone(), value.clone()));
            }
        }
        overlay(&self.options.vars, saved)
    }

    /// Returns the trees that would not start. It blocks on the file system.
    pub(crate) fn invalid_trees(&self) -> Vec<InvalidTree> {
        self.rejected_trees(|_| Ok(()))
    }

    /// Like [`NextStart::invalid_trees`], with a further `check` of each tree.
    pub fn rejected_trees(&self, check: impl Fn(&Plan) -> Result<(), Failure>) -> Vec<InvalidTree> {
        let layers = self
            .limits
            .iter()
            .map(|(file, text)| (file.clone(), (set::layer_of(file), text.clone())));
        let options =
            Options { files: Files::default().with(layers.collect_map()), ..self.options.clone() };
        let id_of =
            |file: &PathBuf| head::tree_id(file, &options).unwrap_or_else(|| head::name_of(file));
        let ids: Vec<String> = self.files.iter().map(id_of).collect();

        let mut valid = Vec::new();
        let mut invalid = Vec::new();
        for (installed, id) in self.files.iter().zip(&ids) {
            let file = head::follow_pointer(installed);
            // Of a file and its backup copy, only the one that is named after the tree may start.
            let name = head::name_of(installed);
            let is_copy = name != *id && ids.iter().filter(|other| *other == id).count() > 1;

            let result = if is_copy {
                Err(Failure::new(
                    Code::Config,
                    format!("{}: two trees are called {id}", installed.display()),
                )
                .hint("remove the file, or give each tree its own id"))
            } else {
                self.load(installed, &file, id, &options)
                    .and_then(|plan| check(&plan).and_then(|()| add(&mut valid, plan)))
            };
            let Err(failure) = result else { continue };

            let quoted = shell_quote(&[file.display().to_string()]);
            invalid.push(InvalidTree {
                id: if is_copy { name } else { id.clone() },
                installed: installed.clone(),
                file,
                error: failure.message,
                hint: failure
                    .hint
                    .unwrap_or(format!("fix the errors that woodward check {quoted} shows")),
                since: clock::wall(),
                lacks_mount: options.files.lacks_mount(),
            });
        }
        invalid
    }

    /// Loads the tree in `file`, for which `installed` stands.
    fn load(
        &self,
        installed: &Path,
        file: &Path,
        id: &str,
        options: &Options,
    ) -> Result<Plan, Failure> {
        let mut vars = self.variables_of(id);
        let obsolete = self.saved.obsolete_variables(id, file, options);
        let is_saved_now =
            |name: &String| self.variables.get(id).into_iter().flatten().any(|(it, _)| it == name);
        vars.retain(|(name, _)| !obsolete.contains(name) || is_saved_now(name));

        let reading = tree::read_without_keys(file, &Options { vars, ..options.clone() });
        let reading = reading.beside(|| tree::mount_points_in(&self.files, options));
        let loaded =
            reading.admit(installed, |id| stored_users(self.saved, file, id)).into_result();
        loaded.map(|(plan, _)| plan).map_err(|diagnostics| {
            let first =
                diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error);
            let failure = Failure::new(Code::Config, first.map(one_line).unwrap_or_default());
            Failure { hint: self.saved.repair_hint(file, options), ..failure }
        })
    }
}

/// Adds a plan to the `valid` ones, unless it conflicts with them.
fn add(valid: &mut Vec<Plan>, plan: Plan) -> Result<(), Failure> {
    let shared = valid.iter().find_map(|other| sockets::shared(other, &plan));
    let shared = shared
        .map(|(address, first, second)| format!("{second} and {first} both listen on {address}"));
    valid.push(plan);

    let Some(conflict) = shared.or_else(|| together::contradictions(valid).pop()) else {
        return Ok(());
    };
    valid.pop();
    Err(Failure::new(Code::Config, conflict).hint("change one of the two trees"))
}

impl Handle {
    /// Logs each tree that this daemon was meant to start and could not, and records it as a failed
    /// run.
    pub async fn report_invalid_trees(&self) {
        let applied = self.applied.load_full();
        if applied.invalid.is_empty() {
            return;
        }

        // A history counts a start as a new run of the daemon if all earlier trees have ended, so
        // the ends come after all starts.
        self.inbox.request_turn();
        self.wait_for_new_view(0).await;
        let event = |tree: &InvalidTree, event: EventData<'_>, text| {
            FactLine::new(clock::wall(), 0, &tree.id, 0, event, text)
        };
        for tree in &applied.invalid {
            self.record.fact(event(
                tree,
                EventData::Starting { supervisor: false },
                "starting".to_owned(),
            ));
        }

        let then = if applied.sources().is_empty() {
            "start woodward again"
        } else {
            "run woodward apply"
        };
        for tree in &applied.invalid {
            let hint = format!("{}; then {then}", tree.hint);
            print_stderr(format_args!("cannot run {}: {}\nhint: {hint}", tree.id, tree.error));

            let cause = tree.cause();
            let text = cause.to_string();
            let end = EventData::TreeEnded {
                how: Some(TreeOutcome::GaveUp),
                exit: None,
                cause: Some(&text),
                failure: Some(cause),
                hint: Some(&hint),
            };
            self.record.fact(event(tree, end, format!("not started: {text}")));
        }
        self.record.flush_events();
    }
}

impl Applier<'_> {
    /// Stops reporting the trees whose `installed` files have been fixed or removed.
    pub(crate) fn forget_invalid_trees(&self, installed: &[PathBuf]) -> io::Result<()> {
        if installed.is_empty() {
            return Ok(());
        }

        let mut applied = Applied::clone(&self.runtime.applied.load());
        applied.invalid.retain(|invalid| !installed.contains(&invalid.installed));
        applied.keep()?;
        self.runtime.applied.store(Arc::new(applied));
        self.runtime.inbox.request_turn();
        Ok(())
    }
}
