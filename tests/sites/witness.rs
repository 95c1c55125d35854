//! The witness of the example sites. The script `send` keeps sending work and records each
//! acknowledgement, and the witness checks that every acknowledged item has its result.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use tempfile::TempDir;

use crate::support::bed::repository;
use crate::support::wait::Deadline;

/// A fault, and the items that were acknowledged from the previous recovery until the recovery from
/// it.
struct Fault {
    name: String,
    items: Range<usize>,
    /// The seconds from the injection until work was acknowledged again.
    duration: f64,
}

pub struct Witness<'a> {
    site: &'static str,
    directory: TempDir,
    faults: Vec<Fault>,
    /// The number of faults whose verdict has been printed.
    printed: usize,
    /// Returns the site's logs, for the message of a timeout.
    logs: Box<dyn Fn() -> String + 'a>,
}

impl<'a> Witness<'a> {
    pub fn new(site: &'static str, logs: impl Fn() -> String + 'a) -> Witness<'a> {
        Witness {
            site,
            directory: shared_directory(site),
            faults: Vec::new(),
            printed: 0,
            logs: Box::new(logs),
        }
    }

    /// Returns the directory of the sender.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the command line of the sender, with the arguments that `send` documents.
    pub fn sender(&self, args: &[&str]) -> Vec<String> {
        let mut command = vec![repository("tests/sites/send").display().to_string()];
        command.push(self.directory().display().to_string());
        command.extend(args.iter().map(|arg| (*arg).to_owned()));
        command
    }

    /// Returns the number of acknowledged items.
    pub fn count(&self) -> usize {
        self.items().len()
    }

    /// Waits until five more items have been acknowledged.
    pub fn wait_for_work(&self) {
        let target = self.count() + 5;
        self.wait("work to be acknowledged", || self.count() >= target);
    }

    /// Injects a fault while work arrives, and waits until work is acknowledged again.
    pub fn fault(&mut self, name: &str, inject: impl FnOnce(&Witness)) {
        self.wait_for_work();
        let began = Instant::now();
        inject(self);
        self.record(name, began);
    }

    /// Returns the names of the items that [`Witness::judge`] checks.
    pub fn judged_names(&self) -> BTreeSet<String> {
        self.items().into_iter().take(self.first_new_item()).collect()
    }

    /// Waits until `results` has every item that was acknowledged up to the last recovery.
    /// Prints the verdict for each new fault.
    pub fn judge(&mut self, results: impl Fn() -> BTreeSet<String>) {
        let items = self.items();
        let deadline = Deadline::long();
        loop {
            let results = results();
            let mut verdicts = Vec::new();
            let mut lost = Vec::new();
            for fault in &self.faults {
                let acknowledged = &items[fault.items.clone()];
                let missing: Vec<&String> =
                    acknowledged.iter().filter(|item| !results.contains(*item)).collect();
                verdicts.push(format!(
                    "{}: {}: over after {:.1} s, {} acknowledged, {} lost",
                    self.site,
                    fault.name,
                    fault.duration,
                    acknowledged.len(),
                    missing.len()
                ));
                lost.extend(missing);
            }
            if lost.is_empty() {
                println!("{}", verdicts[self.printed..].join("\n"));
                self.printed = verdicts.len();
                return;
            }
            deadline.pause(|| {
                format!("no result for {lost:?}\n{}\n{}", verdicts.join("\n"), (self.logs)())
            });
        }
    }

    fn record(&mut self, name: &str, began: Instant) {
        let before = self.count();
        self.wait(&format!("work to be acknowledged after: {name}"), || self.count() > before);
        let duration = began.elapsed().as_secs_f64();
        self.wait_for_work();
        let items = self.first_new_item()..self.count();
        self.faults.push(Fault { name: name.to_owned(), items, duration });
    }

    /// Returns the position of the first item that belongs to no fault yet.
    fn first_new_item(&self) -> usize {
        self.faults.last().map_or(0, |fault| fault.items.end)
    }

    /// Returns the names of the acknowledged alerts, jobs or files.
    fn items(&self) -> Vec<String> {
        let log = fs::read_to_string(self.directory().join("acknowledged")).unwrap_or_default();
        let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.map(str::to_owned).collect()
    }

    fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Deadline::long();
        while !condition() {
            deadline.pause(|| format!("waiting for {what}\n{}", (self.logs)()));
        }
    }
}

/// Returns a temporary directory that the hosts of a test cluster can see too.
pub fn shared_directory(prefix: &str) -> TempDir {
    let parent = repository("target/tmp");
    fs::create_dir_all(&parent).expect("a directory");
    tempfile::Builder::new().prefix(prefix).tempdir_in(parent).expect("a directory")
}

/// Returns the names of the files in a directory, without the hidden ones.
pub fn file_names(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| !name.starts_with('.')).collect()
}

/// Returns the names of the alerts that have a result in the monitor's directory.
pub fn analysed_alerts(state: &Path) -> BTreeSet<String> {
    let results = file_names(&state.join("results"));
    results.iter().filter_map(|name| name.rsplit('_').next()).map(str::to_owned).collect()
}
