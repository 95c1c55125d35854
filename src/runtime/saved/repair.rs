//! Finds saved decisions that are damaged or outdated, and removes them or names the command that
//! does.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use woodward_host::record::events::history_tail;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::from_rfc3339;
use woodward_model::plan::ChildPath;
use woodward_model::tree::{self, Options};
#[cfg(feature = "full")]
use woodward_model::util::atomic_file;
use woodward_model::util::input::hang;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::task::spawn;
use woodward_model::util::values::shell_quote;

use super::{Saved, Saver, files, overlay};
use crate::Who;

/// How long a daemon that is starting may search the history. It is short because services are
/// waiting for it.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts to remove an ended stop from its file or from etcd.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

fn quoted(path: &Path) -> String {
    shell_quote(&[path.display().to_string()])
}

fn discard_hint(file: &Path) -> String {
    format!("restore the file from a backup, or discard its contents with: rm {}", quoted(file))
}

impl Saved {
    /// Fails if a tree's decisions cannot be read, because it might start a service that must stay
    /// stopped.
    pub fn check_readable(&self, tree: &str) -> Result<(), Failure> {
        let known = self.known.load();
        let Some((why, directory)) = known.unreadable.get(tree).zip(self.directory.as_deref())
        else {
            return Ok(());
        };
        let file = files::file(directory, tree);
        let message = format!(
            "cannot read the stops and variables saved with --save for {tree}: {}: {why}",
            file.display()
        );
        Err(Failure::new(Code::Config, message).hint(discard_hint(&file)))
    }

    /// Returns the saved variables of a tree that its file no longer declares. A cold start ignores
    /// them, because they cannot affect any service. `options` has the other variables.
    pub fn obsolete_variables(&self, tree: &str, file: &Path, options: &Options) -> Vec<String> {
        let mut names: Vec<String> =
            self.with_variables(tree, &[]).into_iter().map(|(name, _)| name).collect();
        if !names.is_empty() {
            let vars = self.with_variables(tree, &options.vars);
            let declared =
                tree::read_without_keys(file, &Options { vars, ..options.clone() }).variables;
            names.retain(|name| name != "host" && declared.iter().all(|known| known.name != *name));
        }
        names
    }

    /// Returns the command that removes the saved variables with which a tree file cannot be
    /// loaded. `options` has the other variables. Returns `None` if the saved variables are not
    /// at fault.
    pub fn repair_hint(&self, file: &Path, options: &Options) -> Option<String> {
        let directory = self.directory.as_deref()?;
        if !self.is_used() {
            return None;
        }
        let tree = tree::load(file, options).ok()?.0.tree.id;
        let fails = |saved: &[(String, String)]| {
            let vars = overlay(&options.vars, saved.to_vec());
            tree::load(file, &Options { vars, ..options.clone() }).is_err()
        };
        let saved = self.with_variables(&tree, &[]);
        if !fails(&saved) {
            return None;
        }
        // These values come from the copy in the run state, and `forget` cannot edit the damaged
        // file.
        if let Err(failure) = self.check_readable(&tree) {
            return Some(format!("{}; {}", failure.message, failure.hint.unwrap_or_default()));
        }
        let wrong: Vec<_> =
            saved.iter().filter(|one| fails(std::slice::from_ref(one))).cloned().collect();
        // Values that are valid one by one can still be invalid together.
        let culprits = if wrong.is_empty() { saved } else { wrong };
        let names: Vec<String> = culprits.into_iter().map(|(name, _)| name).collect();
        let command = if cfg!(feature = "full") {
            format!(
                "woodward forget {tree} --var {} --state {}",
                names.join(" --var "),
                quoted(directory)
            )
        } else {
            format!("rm {}", quoted(&files::file(directory, &tree)))
        };
        Some(format!(
            "the tree file does not accept the value of {} that was saved with --save; discard it with: {command}",
            names.join(", ")
        ))
    }

    /// Drops the stops that an operator has ended with `start` under a release that does not know
    /// saved stops.
    pub(super) fn drop_ended_stops(&mut self, history: Option<&Path>, run: &Path) {
        let known = self.known.load_full();
        let saved_at = |path: String| Some((path.clone(), from_rfc3339(&known.stop(&path)?.at)?));
        let stops: BTreeMap<String, u64> =
            self.stops().into_iter().filter_map(saved_at).collect_map();
        if stops.is_empty() {
            return;
        }
        let directory = history.map(Path::to_owned);
        let own_run = run.to_owned();
        let search = move |_: &Path| {
            let kinds = [EventKind::Saved, EventKind::StoppedByHand, EventKind::StartedByHand];
            history_tail::last_of_paths(directory.as_deref(), &own_run, stops.clone(), &kinds)
        };
        // Without the history, every saved stop stays in effect.
        let last = hang::within(history.unwrap_or(run), SEARCH_TIMEOUT, search).unwrap_or_default();
        let started = last.into_iter().filter(|fact| fact.has_kind(EventKind::StartedByHand));
        self.ended = started.map(|fact| fact.path).collect();
        for path in &self.ended {
            self.update(|known| {
                let of_tree = [
                    known.local.get_mut(ChildPath::new(path).tree()),
                    known.shared.get_mut(ChildPath::new(path).tree()),
                ];
                for all in of_tree.into_iter().flatten() {
                    all.remove(&format!("stop/{path}"));
                }
            });
        }
    }
}

impl Saver {
    /// Hands the decisions that this daemon has started with to the writer, and removes the ended
    /// stops for good.
    pub(crate) async fn tidy(self: Arc<Self>) {
        if let Some((why, copy)) = self.saved.copy_damage.as_ref().zip(self.saved.copy.as_ref()) {
            let text = format!(
                "cannot read the copy of the saved stops and variables in {}: {why}; they apply again once they are read from the state directory or from etcd; the file is set aside as .damaged",
                copy.display()
            );
            self.record.report_loss("the copy of the saved stops and variables", text);
        }
        self.review();
        spawn(self.clone().catch_up_with_files());

        for path in &self.saved.ended {
            let subject = format!("stop/{path}");
            loop {
                let turn = self.turn.lock().await;
                if self.saved.has_stop(path) {
                    // The stop has been saved again.
                    break;
                }
                let removed = self
                    .store_decisions(ChildPath::new(path).tree(), vec![(subject.clone(), None)])
                    .await;
                let Err(failure) = removed else {
                    let who = Who { by: "woodward".to_owned(), text: None };
                    let text = "saved stop removed, because an operator has started it under an older release";
                    self.record_saved(path, text.to_owned(), &who);
                    break;
                };

                drop(turn);
                // A node that has only just started has not joined its cluster yet.
                if failure.code != Code::TryAgain {
                    let text =
                        format!("cannot remove the saved stop of {path}: {}", failure.message);
                    self.record.set_storage_problem(&subject, Some(text));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            self.record.set_storage_problem(&subject, None);
        }
    }
}

/// Removes saved variables from the file of a tree that is not running.
#[cfg(feature = "full")]
pub fn forget_variables(directory: &Path, tree: &str, names: &[String]) -> Result<(), Failure> {
    let file = files::file(directory, tree);
    let cannot = |error: std::io::Error| {
        let message =
            format!("cannot forget the saved variables of {tree}: {}: {error}", file.display());
        Failure::new(Code::Failed, message)
    };
    let mut decisions =
        files::read(directory, tree).map_err(|error| cannot(error).hint(discard_hint(&file)))?;
    if let Some(name) = names.iter().find(|name| !decisions.contains_key(&format!("var/{name}"))) {
        let message = format!("cannot forget {name}: {} has no such variable", file.display());
        return Err(
            Failure::usage(message).hint("if the tree was run with --state DIR, add that option")
        );
    }
    decisions.retain(|key, _| names.iter().all(|name| key.strip_prefix("var/") != Some(name)));

    // The file stays even if it is empty, because a takeover would restore a missing one.
    let json = files::encode(&decisions);
    atomic_file::replace(&file, json.as_deref().unwrap_or(b"{}\n"), atomic_file::PRIVATE)
        .map_err(cannot)
}
