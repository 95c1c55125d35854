//! `woodward logs` for trees that are installed as systemd units. Their output is in the journal or
//! in log files. That of a supervised unit comes from its daemon.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use woodward_formats::units;
use woodward_formats::units::read::Loaded;
use woodward_host::os::clock;
use woodward_host::record::Line;
use woodward_host::record::log_search::filter::Filter;
use woodward_host::record::log_search::journal;
use woodward_host::record::log_search::search::Search;
use woodward_host::record::log_search::unit_journal::UnitJournal;
use woodward_host::record::output::stores::{Store, StoredFile};
use woodward_model::util::report::{self, Code, Failure};

use super::growing_file::GrowingFile;
use super::paths::{ResolvedScope, Scope};
use super::printer::Printer;
use super::{Args, OtherSources, from_daemons, print};
use crate::cli::installed::{Division, Selected};

/// How many followed lines may wait for the terminal.
const QUEUE: usize = 1024;

/// Where the selected native units write.
#[derive(Default)]
pub(super) struct Sources {
    journals: Vec<UnitJournal>,
    /// The services that write to each file.
    files: BTreeMap<PathBuf, Vec<String>>,
}

impl Sources {
    /// Returns `None` if no native unit is selected.
    pub(super) fn of(division: &Division) -> Result<Option<Sources>, Failure> {
        let mut sources = Sources::default();
        for tree in &division.trees {
            sources.add(tree);
        }

        // journalctl silently leaves out what the caller may not read.
        if sources.journals.iter().any(|journal| journal.user.is_none())
            && !nix::unistd::geteuid().is_root()
            && let Err(error) = journal::oldest(0)
        {
            return Err(Failure::new(
                Code::NotPermitted,
                format!("cannot read the output of units: {error}"),
            )
            .hint("run the command as root, or as a member of the group systemd-journal"));
        }
        Ok(Some(sources).filter(|sources| !sources.journals.is_empty()))
    }

    fn add(&mut self, tree: &Selected) {
        let mut paths = HashMap::new();
        for node in tree
            .units
            .nodes
            .iter()
            .filter(|node| !node.is_supervisor() && tree.contains(&node.path))
        {
            paths.insert(node.unit.clone(), node.path.clone());
            for file in tree.units.model.unit(&node.unit).map(log_files).unwrap_or_default() {
                self.files.entry(file).or_default().push(node.path.clone());
            }
        }

        if !paths.is_empty() {
            let user =
                (tree.units.scope == units::Scope::User).then(|| nix::unistd::geteuid().as_raw());
            self.journals.push(UnitJournal { paths, user });
        }
    }

    fn stores(&self) -> Vec<Store> {
        let mut stores = Vec::new();
        for (name, paths) in &self.files {
            let stamp = "none".to_owned();
            let file = StoredFile {
                name: name.clone(),
                stamp,
                writers: paths.len(),
                ..StoredFile::default()
            };
            let store = Store { file: Some(file), opened: u64::MAX, ..Store::default() };
            stores.extend(paths.iter().map(|path| Store { path: path.clone(), ..store.clone() }));
        }
        stores
    }

    /// Starts reading the lines from the millisecond `begin` on.
    fn follow(&self, begin: u64) -> io::Result<mpsc::Receiver<io::Result<Line>>> {
        let (sender, lines) = mpsc::sync_channel(QUEUE);
        for journal in &self.journals {
            forward(journal.follow(begin)?, sender.clone())?;
        }
        for (file, paths) in &self.files {
            let label =
                if let [only] = &paths[..] { only.clone() } else { file.display().to_string() };
            forward(follow_file(file, label)?, sender.clone())?;
        }
        Ok(lines)
    }
}

/// Returns the files that a unit's output is appended to.
fn log_files(unit: &Loaded) -> BTreeSet<PathBuf> {
    let targets = ["StandardOutput", "StandardError"].map(|key| unit.text("Service", key, ""));
    let mut files: BTreeSet<PathBuf> = targets
        .iter()
        .filter_map(|target| target.strip_prefix("append:"))
        .map(PathBuf::from)
        .collect();

    // A file in one of the service's own directories is opened by a script, which first creates it.
    for argument in
        unit.commands("Service", "ExecStart").into_iter().flat_map(|(_, command)| command.argv)
    {
        let script = shlex::split(&unit.name.expand(&argument.text).0).unwrap_or_default();
        let is_creation =
            |words: &&[String]| words[0] == "-e" && words[2..] == ["]", "||", "(umask"];
        files.extend(script.windows(5).filter(is_creation).map(|words| PathBuf::from(&words[1])));
    }
    files
}

/// Prints the output of the units, merged with that of the daemons that are selected too.
pub(super) fn logs(
    args: &Args,
    filter: &Filter,
    scope: Scope<'_>,
    division: &Division,
    sources: &Sources,
) -> Result<(), Failure> {
    let follows = args.follow && !filter.has_ended();
    let end = if follows { clock::wall() } else { u64::MAX };
    let new_lines = follows.then(|| sources.follow(end)).transpose().map_err(cannot_follow)?;

    let mut for_daemons = division.rest.clone();
    let subtrees = division.endpoints().iter().flat_map(|endpoint| &endpoint.daemon.trees);
    let is_selected = |path: &&String| division.trees.iter().any(|tree| tree.contains(path));
    for_daemons.extend(subtrees.filter(|path| args.paths.is_empty() || is_selected(path)).cloned());

    let tops: Vec<String> = division.trees.iter().flat_map(|tree| tree.tops.clone()).collect();
    let cursors = sources.journals.iter().map(|journal| journal.before(end)).collect();
    if for_daemons.is_empty() {
        let mut printer = Printer::new(args.json, &tops);
        let search =
            Search::new(filter, &sources.stores(), Vec::new(), Vec::new).with_cursors(cursors);
        print(args, filter, search, &mut printer, true);
        return new_lines.map_or(Ok(()), |lines| print_new(&lines, filter, printer));
    }

    let own_filter = Filter::new(&args.filter)?;
    let printer = Printer::new(args.json, &[]);
    let follow = move || {
        if let Some(Err(failure)) = new_lines.map(|lines| print_new(&lines, &own_filter, printer)) {
            failure.report();
        }
    };
    let others = OtherSources { stores: sources.stores(), cursors, follow: Some(Box::new(follow)) };

    let scope = Scope { paths: &for_daemons, ..scope };
    match scope.select(division.client.as_ref().map_err(Failure::clone))? {
        ResolvedScope::Running(client, queries) => {
            from_daemons(args, filter, client, &queries, others)
        }
        ResolvedScope::Stored { failure, .. } => Err(failure),
    }
}

fn print_new(
    lines: &mpsc::Receiver<io::Result<Line>>,
    filter: &Filter,
    mut printer: Printer,
) -> Result<(), Failure> {
    while let Ok(line) = lines.recv_timeout(filter.time_to_follow()) {
        let line = line.map_err(cannot_follow)?;
        if line.at > filter.until {
            break;
        }
        if filter.accepts(line.at, &line.text) {
            printer.line(&line);
            printer.flush();
        }
        report::exit_if_output_closed();
    }
    Ok(())
}

fn forward(
    lines: impl Iterator<Item = io::Result<Line>> + Send + 'static,
    sender: mpsc::SyncSender<io::Result<Line>>,
) -> io::Result<()> {
    let end = Err(io::Error::other("the program that reads them has exited"));
    std::thread::Builder::new()
        .spawn(move || lines.chain([end]).all(|line| sender.send(line).is_ok()))
        .map(drop)
}

/// Returns the lines that are appended to a file from now on.
fn follow_file(
    file: &Path,
    label: String,
) -> io::Result<impl Iterator<Item = io::Result<Line>> + use<>> {
    let output = BufReader::new(GrowingFile::from_end(file)?);

    Ok(output.split(b'\n').map(move |bytes| {
        let text = String::from_utf8_lossy(&bytes?).into_owned();
        Ok(Line {
            seq: 0,
            at: clock::wall(),
            path: label.clone(),
            generation: 0,
            text,
            stream: None,
        })
    }))
}

fn cannot_follow(error: io::Error) -> Failure {
    Failure::new(Code::TryAgain, format!("cannot keep following the logs: {error}"))
}
