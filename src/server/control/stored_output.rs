//! Finds the output of services whose daemon is not running. The `started` events name the log
//! files, and crash events have their last lines.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use woodward_host::record::destinations::console::LOG;
use woodward_host::record::destinations::detached_log::service_log;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::history;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::is_within;
use woodward_host::record::output::stores::{Store, StoredFile};
use woodward_host::record::{JOURNAL, Line};
use woodward_model::plan::ChildPath;
use woodward_model::util::sort::{CollectMap, StableSort};

use super::offline::LastKnown;
use super::places::Host;

/// The events that a daemon has recorded.
pub struct History {
    /// The directory of the history, which also has the log files of `run -d`.
    pub directory: Option<PathBuf>,
    pub events: Vec<FactLine>,
}

impl History {
    /// Reads the history in `directory`. It has no events if the caller may not read it.
    pub fn read(directory: PathBuf) -> History {
        let events = history::read(&directory).unwrap_or_default();
        History { directory: Some(directory), events }
    }

    /// Returns the log of `run -d`, if the service `path` has a file of its own beside it.
    fn detached_log_of(&self, path: &str) -> Option<PathBuf> {
        let log = self.directory.as_ref()?.join(LOG);
        if service_log(&log, path)?.exists() { Some(log) } else { None }
    }
}

/// Returns where the output at and below `paths` is stored, and the lines in the history, oldest
/// first. No paths means everything.
pub fn find(
    host: &Host,
    state: Option<&Path>,
    known: &[LastKnown],
    paths: &[String],
) -> (Vec<Store>, Vec<Line>) {
    let is_selected = |path: &str| paths.is_empty() || paths.iter().any(|top| is_within(path, top));
    let owner = state.and_then(|state| state.metadata().ok()).map(|state| state.uid());
    let journal_uid = Path::new(JOURNAL)
        .exists()
        .then(|| owner.unwrap_or_else(|| nix::unistd::geteuid().as_raw()));

    let facts = || known.iter().flat_map(|last| &last.all_events);
    let starts = facts().filter(|fact| fact.started_pid().is_some());
    let last_starts: BTreeMap<_, _> = starts.map(|fact| (&fact.path, fact)).collect_map();
    let mut writers: HashMap<&str, usize> = HashMap::new();
    for name in last_starts.values().filter_map(|fact| Some(log_of(fact)?.0)) {
        *writers.entry(name).or_default() += 1;
    }

    let selected = last_starts.values().filter(|fact| is_selected(&fact.path));
    let histories = host.kept(state);
    let stores = selected.map(|fact| {
        let history =
            histories.get(ChildPath::new(&fact.path).tree()).and_then(|it| it.history.as_ref());
        // The files are from an earlier run if the last one was in the foreground.
        let is_current = |file: &Path| {
            file.metadata()
                .is_ok_and(|meta| meta.mtime().saturating_add(1).unsigned_abs() * 1000 >= fact.at)
        };
        let detached_log = history.map(|dir| dir.join(LOG)).filter(|log| {
            is_current(log) || service_log(log, &fact.path).is_some_and(|own| is_current(&own))
        });
        let file = log_of(fact).map(|(name, stamp)| StoredFile {
            name: name.into(),
            stamp: stamp.to_owned(),
            writers: writers[name],
            ..StoredFile::default()
        });
        Store {
            path: fact.path.clone(),
            file,
            journal_uid,
            detached_log,
            opened: u64::MAX,
            ..Store::default()
        }
    });
    let stores: Vec<Store> = stores.collect();

    (stores, recorded_lines(facts().filter(|fact| is_selected(&fact.path))))
}

/// Returns the last lines that crash events have recorded, oldest first.
pub(super) fn recorded_lines<'f>(crashes: impl Iterator<Item = &'f FactLine>) -> Vec<Line> {
    // A failed start stores the same lines in two events, so only one event per generation counts.
    let by_generation = crashes.map(|fact| fact.last_lines());
    let by_generation: BTreeMap<_, _> = by_generation
        .filter_map(|lines| Some(((lines.first()?.path.clone(), lines[0].generation), lines)))
        .collect_map();
    let mut lines: Vec<Line> = by_generation.into_values().flatten().collect();
    lines.stable_sort_by_key(|line| line.at);
    lines
}

/// Returns where the output is stored of the services that a daemon's `history` names, and that are
/// not among its `current` ones.
pub(crate) fn of_former_services(history: &History, current: &[Store]) -> Vec<Store> {
    let paths: HashSet<&str> = current.iter().map(|store| store.path.as_str()).collect();
    let trees: HashSet<&str> = paths.iter().map(|path| ChildPath::new(path).tree()).collect();
    let starts = history.events.iter().filter(|fact| fact.started_pid().is_some());
    let starts = starts.filter(|fact| !paths.contains(fact.path.as_str()));
    let last_starts = starts.map(|fact| (&fact.path, fact)).collect_map();

    let journal_uid = current.iter().find_map(|store| store.journal_uid);
    let detached_log = current.iter().find_map(|store| store.detached_log.clone());
    let mut files: HashSet<&Path> =
        current.iter().filter_map(|it| Some(it.file.as_ref()?.name.as_path())).collect();

    let store_of = |start: &'_ FactLine| Store {
        path: start.path.clone(),
        opened: u64::MAX,
        ..Store::default()
    };
    let mut stores = Vec::new();
    for start in last_starts.into_values() {
        // The service's own file counts even if no remaining service stores any output.
        let own_log = history.detached_log_of(&start.path);
        if own_log.is_none() && !trees.contains(ChildPath::new(&start.path).tree()) {
            continue;
        }
        match log_of(start) {
            // A file that another service has taken over is searched already.
            Some((name, _)) if !files.insert(Path::new(name)) => {}
            Some((name, stamp)) => {
                let file = StoredFile {
                    name: name.into(),
                    stamp: stamp.to_owned(),
                    writers: 1,
                    ..StoredFile::default()
                };
                stores.push(Store { file: Some(file), ..store_of(start) });
            }
            None => stores.push(Store {
                journal_uid,
                detached_log: own_log.or_else(|| detached_log.clone()),
                ..store_of(start)
            }),
        }
    }
    stores
}

/// Returns the log file of a `started` event, and the format of its timestamps.
fn log_of(start: &FactLine) -> Option<(&str, &str)> {
    match start.event() {
        EventData::Started { log_file: Some(Cow::Borrowed(file)), log_stamp, .. } => {
            Some((file, log_stamp.unwrap_or_default()))
        }
        _ => None,
    }
}
