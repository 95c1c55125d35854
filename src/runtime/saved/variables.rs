//! Saves and removes variables, and brings a failover group up to date before it starts.

use std::path::Path;
use std::time::Duration;

use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::atomic_file;
use woodward_model::util::report::{Code, Failure};

use super::saver::Storage;
use super::{Changes, Decision, Decisions, Saver, SharedStore, files, overlay, variables};
use crate::Who;
use crate::apply::{Operation, Purpose, Refused};
use crate::changes::release::BY_THE_CLUSTER;
use crate::changes::{self, Following, Terms};
use crate::dispatcher::inbox::Input;
use crate::recovery::applied::Source;

/// The pause between two attempts to read a group's decisions.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

fn cannot_save(failure: Failure) -> Failure {
    Failure { message: format!("cannot save the variables: {}", failure.message), ..failure }
}

fn assignments(vars: &[(String, String)], who: &Who) -> Changes {
    let assign = |(name, value): &(String, String)| {
        (format!("var/{name}"), Some(Decision::new(Some(value.clone()), who)))
    };
    vars.iter().map(assign).collect()
}

fn parse(entries: Vec<(String, Vec<u8>)>) -> Result<Decisions, String> {
    let parse = |(key, json): (String, Vec<u8>)| match serde_json::from_slice::<Decision>(&json) {
        Ok(decision) => Ok((key, decision)),
        Err(error) => Err(format!("the saved stop or variable {key} in etcd is invalid: {error}")),
    };
    entries.into_iter().map(parse).collect()
}

/// Returns the saved variables of a tree from the `state` directory.
pub fn stored_variables(state: &Path, tree: &str) -> Vec<(String, String)> {
    variables(files::read(state, tree).unwrap_or_default().iter()).into_iter().collect()
}

/// Saves variables of a tree that is not running.
pub fn store_variables(
    state: Option<&Path>,
    tree: &str,
    vars: &[(String, String)],
) -> Result<(), Failure> {
    let store = || {
        let state = state.ok_or_else(|| std::io::Error::other("there is no state directory"))?;
        files::require_disk(state)?;

        let who = Who { by: "woodward enable".to_owned(), text: None };
        let mut decisions = files::read(state, tree)?;
        decisions.extend(vars.iter().map(|(name, value)| {
            (format!("var/{name}"), Decision::new(Some(value.clone()), &who))
        }));
        atomic_file::replace(
            &files::file(state, tree),
            files::encode(&decisions).unwrap_or_default(),
            atomic_file::PRIVATE,
        )
    };

    store().map_err(|error| {
        cannot_save(Failure::new(Code::Failed, error.to_string()).hint(files::HINT))
    })
}

impl Saver {
    /// Saves the variables with which a tree runs, and returns the names of those that were not
    /// saved yet.
    pub async fn save_running_variables(
        &self,
        tree: &str,
        who: &Who,
    ) -> Result<Vec<String>, Failure> {
        let Some(mut source) = self.sources_of(None).into_iter().find(|source| source.id == tree)
        else {
            return Ok(Vec::new());
        };
        let saved = self.variables_as_saved(tree);
        source.vars.retain(|(name, _)| !saved.contains(name));
        let names: Vec<String> = source.vars.iter().map(|(name, _)| name.clone()).collect();
        if names.is_empty() {
            return Ok(names);
        }

        // A value that is meant for this node must not reach the others.
        if let Ok(Storage::Cluster(_)) = self.storage(tree) {
            let why = format!(
                "all nodes of the failover group {tree} would get this node's {}",
                names.join(", ")
            );
            return Err(cannot_save(Failure::new(Code::Failed, why)).hint(
                "save them with woodward apply --var --save, or set WOODWARD_VAR_NAME instead of --var",
            ));
        }
        self.check_saving_variables(Some(&source.file), &source.vars, who).await?;
        self.save_variables(tree, &source.vars, who).await?;
        Ok(names)
    }

    /// Sets the store for the decisions of failover groups.
    pub fn save_groups_in(&self, store: Box<dyn SharedStore>) {
        self.saved.store.get_or_init(|| store);
    }

    /// Reads the decisions of a group that is about to start here, and applies its variables. It
    /// retries until the store responds, because the group must not start without them.
    pub async fn load_group(&self, changes: changes::Changes, group: &str) -> Result<(), String> {
        let Some(store) = self.saved.store.get() else { return Ok(()) };

        let mut is_reported = false;
        let (_turn, entries) = loop {
            let turn = self.turn.lock().await;
            match store.list(group).await {
                Ok(entries) => break (turn, entries),
                Err(why) if !is_reported => {
                    is_reported = true;
                    let text = format!(
                        "its start waits until the saved stops and variables can be read: {why}"
                    );
                    self.record.note(group, 0, EventKind::Saved, text);
                }
                Err(_) => {}
            }
            drop(turn);
            tokio::time::sleep(RETRY_INTERVAL).await;
        };

        let decisions = parse(entries)?;
        let earlier = self.saved.known.load().shared.get(group).cloned().unwrap_or_default();
        if decisions.is_empty() && earlier.is_empty() {
            return Ok(());
        }

        if let Some(source) = self.sources_of(None).into_iter().find(|source| source.id == group) {
            let mut kept = source.vars.clone();
            kept.retain(|(name, _)| {
                let key = format!("var/{name}");
                decisions.contains_key(&key) || !earlier.contains_key(&key)
            });
            let vars = overlay(&kept, variables(decisions.iter()));
            if vars != source.vars {
                let who =
                    Who { by: BY_THE_CLUSTER.to_owned(), text: Some("saved variables".to_owned()) };
                let operation = Operation::Variables(vec![Source { vars, ..source }], Purpose::Set);
                let applied =
                    changes.submit(operation, Terms { who, ..Terms::default() }).switched().await;
                applied.map_err(|it| format!("cannot use its saved variables: {}", it.message))?;
            }
        }

        self.saved.update(|known| {
            known.shared.insert(group.to_owned(), decisions);
        });
        self.guard();
        self.inbox.post(Input::SavedChanged);
        Ok(())
    }

    /// Fails if `vars` could not be saved now for the tree of `file`, or for any tree.
    pub async fn check_saving_variables(
        &self,
        file: Option<&Path>,
        vars: &[(String, String)],
        who: &Who,
    ) -> Result<(), Failure> {
        for source in self.sources_of(file) {
            self.probe(&source.id, assignments(vars, who)).await.map_err(cannot_save)?;
        }
        Ok(())
    }

    /// Saves variables that have been applied to a tree.
    pub(crate) async fn save_variables(
        &self,
        tree: &str,
        vars: &[(String, String)],
        who: &Who,
    ) -> Result<(), Failure> {
        let _turn = self.turn.lock().await;
        let vars = overlay(&[], vars.to_vec());
        if let Ok(Storage::Cluster(_)) = self.storage(tree) {
            self.saved.check_sharing(&vars)?;
        }
        let names: Vec<&str> = vars.iter().map(|(name, _)| name.as_str()).collect();
        self.store_decisions(tree, assignments(&vars, who)).await.map_err(cannot_save)?;
        self.record_saved(tree, format!("variable {} saved by {who}", names.join(", ")), who);
        Ok(())
    }

    /// Gives variables their values from the tree files again, and removes their saved values.
    pub async fn unset_variables(
        &self,
        changes: changes::Changes,
        file: Option<&Path>,
        names: &[String],
        terms: Terms,
    ) -> Result<Following, Failure> {
        let dry = terms.dry;
        let who = terms.who.clone();
        let cannot = |why: String| {
            Failure::from(Refused::Broken(format!("cannot unset {}: {why}", names.join(", "))))
        };
        let _turn = self.turn.lock().await;

        let mut sources = Vec::new();
        let mut removals = Vec::new();
        let mut unknown: Vec<&String> = names.iter().collect();
        for mut source in self.sources_of(file) {
            let mut keys: Vec<String> =
                self.saved.known.load_full().of(&source.id).map(|(key, _)| key.clone()).collect();
            if let Ok(Storage::Cluster(store)) = self.storage(&source.id) {
                // A standby node does not know what was saved since the group last ran on it.
                keys.extend(
                    store.list(&source.id).await.map_err(cannot)?.into_iter().map(|(key, _)| key),
                );
            }

            let saved: Vec<String> = names
                .iter()
                .map(|name| format!("var/{name}"))
                .filter(|key| keys.contains(key))
                .collect();
            unknown.retain(|name| {
                !saved.contains(&format!("var/{name}"))
                    && source.vars.iter().all(|(set, _)| set != *name)
            });

            let count = source.vars.len();
            source.vars.retain(|(name, _)| !names.contains(name));
            if source.vars.len() < count || !saved.is_empty() {
                removals.push((source.id.clone(), saved));
                sources.push(source);
            }
        }

        if let Some(name) = unknown.first() {
            return Err(cannot(format!("{name} was not set with --var; nothing was changed")));
        }

        for (tree, keys) in removals.iter().filter(|(_, keys)| !keys.is_empty()).collect::<Vec<_>>()
        {
            if let Ok(Storage::Directory(_)) = self.storage(tree) {
                let removal: Changes = keys.iter().map(|key| (key.clone(), None)).collect();
                let probed = self.probe(tree, removal).await;
                probed.map_err(|failure| {
                    cannot(format!("{}; nothing was changed", failure.message))
                })?;
            }
        }

        let terms =
            Terms { saving: names.iter().map(|name| (name.clone(), None)).collect(), ..terms };
        let mut following = changes.submit(Operation::Variables(sources, Purpose::Files), terms);
        following.switched().await?;

        for (tree, keys) in
            removals.into_iter().filter(|(_, keys)| !dry && !keys.is_empty()).collect::<Vec<_>>()
        {
            let removal: Changes = keys.into_iter().map(|key| (key, None)).collect();
            let removed = self.store_decisions(&tree, removal).await;
            removed.map_err(|failure| {
                cannot(format!(
                    "the change was applied, but the saved value could not be removed: {}",
                    failure.message
                ))
            })?;
            self.record_saved(
                &tree,
                format!("saved variable {} removed by {who}", names.join(", ")),
                &who,
            );
        }
        Ok(following)
    }

    /// Returns the source of the tree that was read from `file`, or the sources of all trees.
    fn sources_of(&self, file: Option<&Path>) -> Vec<Source> {
        let applied = self.applied.load();
        applied
            .sources()
            .iter()
            .filter(|source| file.is_none_or(|file| source.file == file))
            .cloned()
            .collect()
    }
}
