//! The witness of the example sites. The script `send` keeps sending work and records each
//! acknowledgement, and the witness checks that every acknowledged item has its result.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tempfile::TempDir;

use crate::support::bed::repository;
use crate::support::wait::{self, Deadline};

/// Slurm saves its jobs every five seconds. The rest allows for a slow disk and for injecting the
/// fault.
const LONGEST_WINDOW: Duration = Duration::from_secs(15);

/// An acknowledged alert, job or file.
struct Item {
    name: String,
    /// The time of sending, in seconds since 1970.
    sent_at: f64,
}

/// The time before a crash in which Slurm may have acknowledged jobs without saving them.
struct Window {
    /// The position of the first acknowledged job that was not in the saved state.
    first_unsaved: usize,
    crashed_at: f64,
}

impl Window {
    fn contains(&self, position: usize, job: &Item) -> bool {
        let ages = 0.0..wait::scaled(LONGEST_WINDOW).as_secs_f64();
        position >= self.first_unsaved && ages.contains(&(self.crashed_at - job.sent_at))
    }
}

/// A fault, and the items that were acknowledged from the previous recovery until the recovery from
/// it.
struct Fault {
    name: String,
    items: Range<usize>,
    window: Option<Window>,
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
        let began = now();
        inject(self);
        self.record(name, began, None);
    }

    /// Like [`Witness::fault`], for a fault that keeps the Slurm controller from saving its state.
    /// `crash` must return at once, because the window ends then. `recover` waits for the site.
    pub fn slurm_fault(
        &mut self,
        name: &str,
        state: &Path,
        crash: impl FnOnce(),
        recover: impl FnOnce(),
    ) {
        let last_saved = || {
            let saved = fs::read(state.join("slurm/state/job_state")).ok()?;
            let saved = String::from_utf8_lossy(&saved);
            self.items().iter().rposition(|job| saved.contains(&job.name))
        };
        // Without a saved job, the window would excuse everything.
        self.wait("Slurm to save a new job", || last_saved() >= Some(self.first_new_item()));
        self.wait_for_work();
        let first_unsaved = wait::until_some("Slurm's saved state", last_saved) + 1;
        crash();
        let crashed_at = now();
        recover();
        self.record(name, crashed_at, Some(Window { first_unsaved, crashed_at }));
    }

    /// Returns the names of the items that [`Witness::judge`] checks.
    pub fn judged_names(&self) -> BTreeSet<String> {
        self.items().into_iter().take(self.first_new_item()).map(|item| item.name).collect()
    }

    /// Waits until `results` has every item that was acknowledged up to the last recovery, except
    /// for the jobs in a window. Prints the verdict for each new fault.
    pub fn judge(&mut self, results: impl Fn() -> BTreeSet<String>) {
        let items = self.items();
        let deadline = Deadline::long();
        loop {
            let results = results();
            let mut verdicts = Vec::new();
            let mut lost = Vec::new();
            for fault in &self.faults {
                let missing = fault.items.clone().filter(|at| !results.contains(&items[*at].name));
                let (unsaved, others): (Vec<usize>, Vec<usize>) = missing.partition(|at| {
                    fault.window.as_ref().is_some_and(|w| w.contains(*at, &items[*at]))
                });
                let mut verdict = format!(
                    "{}: {}: over after {:.1} s, {} acknowledged, {} lost",
                    self.site,
                    fault.name,
                    fault.duration,
                    fault.items.len(),
                    others.len()
                );
                if let Some(window) = &fault.window {
                    let age =
                        unsaved.first().map_or(0.0, |at| window.crashed_at - items[*at].sent_at);
                    verdict += &format!(
                        ", and {} lost in the last {age:.1} s before the fault",
                        unsaved.len()
                    );
                }
                verdicts.push(verdict);
                lost.extend(others.into_iter().map(|at| &items[at].name));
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

    fn record(&mut self, name: &str, began: f64, window: Option<Window>) {
        let before = self.count();
        self.wait(&format!("work to be acknowledged after: {name}"), || self.count() > before);
        let duration = now() - began;
        self.wait_for_work();
        let items = self.first_new_item()..self.count();
        self.faults.push(Fault { name: name.to_owned(), items, window, duration });
    }

    /// Returns the position of the first item that belongs to no fault yet.
    fn first_new_item(&self) -> usize {
        self.faults.last().map_or(0, |fault| fault.items.end)
    }

    fn items(&self) -> Vec<Item> {
        let log = fs::read_to_string(self.directory().join("acknowledged")).unwrap_or_default();
        let item = |line: &str| {
            let (sent_at, name) = line.strip_suffix('\n')?.split_once(' ')?;
            Some(Item { name: name.to_owned(), sent_at: sent_at.parse().expect("a time") })
        };
        log.split_inclusive('\n').filter_map(item).collect()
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

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is later than 1970").as_secs_f64()
}
