//! Serves the log view: a search of stored output as in `woodward logs`, optionally followed by new
//! lines.
//!
//! New lines are sent in a few batches per second, and a batch has a maximum size. However fast a
//! service prints, the browser therefore has a bounded amount of work. Skipped lines are counted in
//! the stream.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use axum::response::Response;
use http_body_util::channel::{Channel, SendError, Sender};
use woodward_host::record::Line;
use woodward_host::record::format::is_within;
use woodward_host::record::log_search::filter::{Filter, parse_pattern};
use woodward_host::record::log_search::search::StreamKey;
use woodward_host::record::output::stores::Store;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::{boxed, spawn, spawn_blocking};
use woodward_server::control::api::{Dropped, requests};
use woodward_server::control::client::{self, Answers, Endpoint};
use woodward_server::control::log_search::{self, LastLines, Sources};
use woodward_server::control::stored_output::History;
use woodward_server::control::{comes_after, target};

use hyper::body::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::history::Stored;
use super::live::{event_stream, sse_frame};
use super::relay::runs_path;

const DEFAULT_LINES: usize = 1000;
/// The most lines that one search returns.
const MAX_LINES: usize = 100_000;
/// A line count that exceeds what any daemon has in memory.
const ALL_LINES: usize = 1_000_000_000;
/// New lines are collected for this long before they are sent.
const BATCH_TIME: Duration = Duration::from_millis(200);
/// The most lines in one batch, which allows 10,000 lines per second.
const MAX_BATCH_LINES: usize = 2000;
/// An idle stream sends a comment at this interval, because a closed page is only noticed when
/// sending.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Limits how many searches read files at the same time.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// The query of `GET /logs`. The times are in milliseconds since 1970.
#[derive(Deserialize)]
pub(super) struct LogQuery {
    /// Full paths, separated by commas. The default is all services.
    #[serde(default)]
    path: String,
    since: Option<u64>,
    until: Option<u64>,
    grep: Option<String>,
    n: Option<usize>,
    #[serde(default)]
    pub(super) follow: bool,
}

/// The result of a search.
#[derive(Serialize)]
pub(super) struct Found {
    /// The last matching lines, oldest first.
    lines: Vec<Line>,
    /// Whether earlier lines match too.
    more: bool,
    /// Why the result may be incomplete.
    warnings: Vec<String>,
    /// The paths whose lines come from a history, because their daemon is not running.
    stored: Vec<String>,
    /// Whether a daemon runs any of the paths, so that new lines can follow.
    live: bool,
    /// The requested paths that their daemon no longer has.
    #[serde(skip)]
    removed: Vec<String>,
    /// The newest line of each stream at the time of the search.
    #[serde(skip)]
    newest: HashMap<StreamKey, Line>,
}

/// New lines, and the number of lines that were skipped before them.
#[derive(Default, Serialize)]
struct Batch {
    lines: VecDeque<Line>,
    dropped: u64,
}

/// A daemon, and the requested paths that are in its trees. No paths means everything.
type Source<'a> = (&'a Endpoint, Vec<String>);

/// What the daemons have reported for a search.
#[derive(Default)]
struct Reported {
    memory: Vec<Line>,
    stores: Vec<Store>,
    /// The directories of their histories.
    histories: Vec<String>,
    /// The requested paths that they no longer have.
    removed: Vec<String>,
    warnings: Vec<String>,
}

impl Reported {
    /// Asks a daemon for its lines, and where it stores older ones.
    async fn add(&mut self, socket: &Path, paths: &[String]) -> Result<(), Failure> {
        let mut current = paths.to_vec();
        match lines_in_memory(socket, paths).await {
            Ok(lines) => self.memory.extend(lines),
            Err(problem) if problem.code == Code::Usage && !paths.is_empty() => {
                current.clear();
                for path in paths {
                    let none = requests::Logs { n: Some(0), ..requests::Logs::of(path) };
                    match client::call(socket, none).await {
                        Ok(_) => current.push(path.clone()),
                        Err(problem) if problem.code == Code::Usage => {
                            self.removed.push(path.clone())
                        }
                        Err(problem) => return Err(problem),
                    }
                }
                if !current.is_empty() {
                    self.memory.extend(lines_in_memory(socket, &current).await?);
                }
            }
            Err(problem) => return Err(problem),
        }

        // The file names that a remote daemon reports must not be opened on this host.
        if target::redirection().is_some() {
            return Ok(());
        }
        // The stores of the other services tell where the output of a removed service is.
        let paths = if current.len() < paths.len() { Vec::new() } else { paths.to_vec() };
        match client::call(socket, requests::LogStores { paths }).await {
            Ok(stores) => self.stores.extend(stores),
            Err(problem) => {
                self.warnings.push(format!("only recent lines are searched: {}", problem.message));
            }
        }

        let settings = client::if_supported(client::call(socket, requests::Settings).await)?;
        let history = settings.into_iter().flatten().find(|setting| setting.key == "history");
        if let Some(history) = history
            && !history.value.is_empty()
        {
            self.histories.push(history.value);
        }
        Ok(())
    }

    /// Returns the last `count` matching lines. It blocks on files and the journal.
    fn search(
        self,
        paths: &[String],
        stored: Option<Stored>,
        filter: &Filter,
        count: usize,
    ) -> Result<Found, Failure> {
        let Reported { mut memory, stores, histories, removed, mut warnings } = self;
        let (mut stores, neighbours): (Vec<Store>, Vec<Store>) =
            stores.into_iter().partition(|store| log_search::contains(paths, &store.path));
        let stored_paths = stored.as_ref().map(|stored| stored.paths.clone()).unwrap_or_default();
        let (files, lines, events) = stored.map(|stored| stored.output()).unwrap_or_default();
        stores.extend(files);
        memory.extend(lines);

        let mut known: Vec<History> =
            events.into_iter().map(|events| History { directory: None, events }).collect();
        let read = |directory: &String| History::read(directory.into());
        let mut unread = &histories[..];
        if !removed.is_empty() {
            known.extend(histories.iter().map(read));
            unread = &[];
        }
        let is_recorded = |path: &str| {
            let mut events = known.iter().flat_map(|history| &history.events);
            events.any(|event| is_within(&event.path, path))
        };
        let unknown: Vec<&String> = removed.iter().filter(|path| !is_recorded(path)).collect();
        let describe = |path: &str| {
            format!("cannot find {path}: it is neither in its tree nor in a readable history")
        };
        if let Some(path) = unknown.first()
            && unknown.len() == paths.len()
        {
            return Err(Failure::usage(describe(path)));
        }
        warnings.extend(unknown.iter().map(|path| describe(path)));

        let newest: HashMap<StreamKey, &Line> =
            memory.iter().map(|line| (stream_key(line), line)).collect();
        let newest = newest.into_iter().map(|(key, line)| (key, line.clone())).collect();

        let read_histories = || {
            known.extend(unread.iter().map(read));
            known
        };
        let search = Sources { paths, stores, neighbours, memory }.search(filter, read_histories);
        let LastLines { lines, omitted, warnings: gaps, from } =
            log_search::last_lines(search, filter, count);
        Ok(Found {
            lines: lines.into_iter().map(|entry| entry.line).collect(),
            more: omitted > 0,
            warnings: [gaps.texts(from), warnings].concat(),
            stored: stored_paths,
            live: false,
            removed,
            newest,
        })
    }
}

async fn lines_in_memory(socket: &Path, paths: &[String]) -> Result<Vec<Line>, Failure> {
    client::call(socket, all_lines(paths)).await
}

fn all_lines(paths: &[String]) -> requests::Logs {
    requests::Logs { paths: paths.to_vec(), n: Some(ALL_LINES), ..requests::Logs::default() }
}

impl LogQuery {
    fn filter(&self) -> Result<Filter, Failure> {
        let grep = self.grep.as_ref().map(|text| parse_pattern("the pattern", text)).transpose()?;
        let since = self.since.unwrap_or(0);
        let until = self.until.unwrap_or(u64::MAX);
        if since > until {
            return Err(Failure::usage("cannot use this time range: it ends before it begins"));
        }
        Ok(Filter { since, until, grep })
    }

    pub(super) fn paths(&self) -> Vec<&str> {
        self.path.split(',').filter(|path| !path.is_empty()).collect()
    }

    /// Returns the daemons that have any of the paths, except for those that are `left_out`.
    fn sources<'a>(
        &self,
        answers: &'a Answers,
        left_out: &[String],
    ) -> Result<Vec<Source<'a>>, Failure> {
        let mut paths = self.paths();
        let is_all = paths.is_empty();
        paths.retain(|path| !left_out.iter().any(|other| other == path));
        let is_unknown =
            |path: &&&str| !answers.endpoints.iter().any(|endpoint| runs_path(endpoint, path));
        if let Some(path) = paths.iter().find(is_unknown) {
            let unknown = || Failure::usage(format!("cannot find {path}: no daemon runs it"));
            return Err(answers.silent.clone().unwrap_or_else(unknown));
        }
        let source = |endpoint: &'a Endpoint| {
            let own = paths.iter().copied().filter(|path| runs_path(endpoint, path));
            let own: Vec<String> = own.map(str::to_owned).collect();
            if is_all || !own.is_empty() { Some((endpoint, own)) } else { None }
        };
        Ok(answers.endpoints.iter().filter_map(source).collect())
    }

    /// Returns the last matching lines from the daemons' memory, the log files and the journal.
    pub(super) async fn search(
        &self,
        answers: &Answers,
        stored: Option<Stored>,
    ) -> Result<Found, Failure> {
        let filter = self.filter()?;
        let count = self.n.unwrap_or(DEFAULT_LINES);
        if count > MAX_LINES {
            let error = format!("cannot return {count} lines: the limit is {MAX_LINES}");
            return Err(Failure::usage(error).hint("use `woodward logs` for more"));
        }

        let stored_paths = stored.as_ref().map(|stored| stored.paths.clone()).unwrap_or_default();
        let sources = self.sources(answers, &stored_paths)?;

        let mut reported = Reported::default();
        if let Some(silent) = &answers.silent
            && self.path.is_empty()
        {
            reported.warnings.push(silent.message.clone());
        }
        for (endpoint, paths) in &sources {
            match reported.add(&endpoint.socket, paths).await {
                Ok(()) => {}
                Err(problem) if sources.len() == 1 => return Err(problem),
                Err(problem) => reported.warnings.push(problem.message),
            }
        }
        if target::redirection().is_some() {
            reported.warnings.push("only recent lines of other hosts are searched; `woodward logs -H` also reads their log files".to_owned());
        }

        let left_out = [&stored_paths[..], &reported.removed].concat();
        let live = !self.sources(answers, &left_out)?.is_empty();
        let paths: Vec<String> = self.paths().into_iter().map(str::to_owned).collect();
        let permit = SEARCHES.acquire().await;
        let run = move || {
            let _permit = permit;
            reported.search(&paths, stored, &filter, count)
        };

        let found = spawn_blocking(run).await.map_err(|error| {
            Failure::new(Code::Failed, format!("cannot search the logs: {error}"))
        })??;
        Ok(Found { live, ..found })
    }

    /// Returns an event stream. It begins with the result of a search (`found`) or an error
    /// (`problem`), and continues with batches of new lines (`lines`). It ends with a daemon,
    /// or when the user loses access.
    pub(super) fn stream(
        self,
        answers: Result<Answers, Failure>,
        stored: Option<Stored>,
        is_let_in: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Response {
        let (page, body) = Channel::<Bytes, Infallible>::new(2);
        spawn(async move {
            // An error means that the page was closed.
            let _ = self.serve(page, answers, stored, &is_let_in).await;
        });
        event_stream(body)
    }

    async fn serve(
        &self,
        mut page: Sender<Bytes, Infallible>,
        answers: Result<Answers, Failure>,
        stored: Option<Stored>,
        is_let_in: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<(), SendError> {
        page.send_data(Bytes::from_static(b"retry: 1000\n\n")).await?;
        let begun = async {
            let answers = answers.as_ref().map_err(Failure::clone)?;
            let found = self.search(answers, stored).await?;
            let sources = self.sources(answers, &[&found.stored[..], &found.removed].concat())?;
            Ok::<_, Failure>((found, self.filter()?, sources))
        };
        let (found, filter, sources) = match begun.await {
            Ok(begun) => begun,
            Err(problem) => return page.send_data(json_frame("problem", &problem)).await,
        };

        page.send_data(json_frame("found", &found)).await?;
        let newest = found.newest;
        drop(found.lines);

        let (sender, mut received) = mpsc::channel(1024);
        let mut followers = JoinSet::new();
        for (endpoint, paths) in
            sources.into_iter().filter(|(endpoint, _)| !endpoint.daemon.is_for_units())
        {
            // The stream begins with the lines in memory, so nothing that arrived during the search
            // is missed.
            let request = all_lines(&paths).following();
            let socket = endpoint.socket.clone();
            let sender = sender.clone();
            followers.spawn(boxed(async move { client::forward(&socket, request, &sender).await }));
        }

        let is_wanted = |line: &Line| {
            newest.get(&stream_key(line)).is_none_or(|last| comes_after(line, last))
                && (self.path.is_empty()
                    || self.path.split(',').any(|top| is_within(&line.path, top)))
                && filter.accepts(line.at, &line.text)
        };

        let mut batch = Batch::default();
        let mut has_ended = followers.is_empty();
        let mut idle = Duration::ZERO;
        while !has_ended {
            let mut due = std::pin::pin!(tokio::time::sleep(BATCH_TIME));
            loop {
                tokio::select! {
                    biased;
                    () = &mut due => break,
                    Some(Ok(text)) = received.recv() => batch.add(&text, is_wanted),
                    _ = followers.join_next(), if !has_ended => has_ended = true,
                }
            }
            if !is_let_in() {
                break;
            }

            idle += BATCH_TIME;
            if !batch.lines.is_empty() || batch.dropped > 0 {
                idle = Duration::ZERO;
                page.send_data(json_frame("lines", &std::mem::take(&mut batch))).await?;
            } else if idle >= KEEP_ALIVE {
                idle = Duration::ZERO;
                page.send_data(Bytes::from_static(b":\n\n")).await?;
            }
        }
        Ok(())
    }
}

impl Batch {
    /// Adds one item of a daemon's stream. A full batch keeps its newest lines.
    fn add(&mut self, text: &str, is_wanted: impl Fn(&Line) -> bool) {
        match serde_json::from_str::<Line>(text) {
            Ok(line) if is_wanted(&line) => self.lines.push_back(line),
            Ok(_) => {}
            Err(_) => {
                self.dropped += serde_json::from_str::<Dropped>(text).map_or(0, |note| note.dropped)
            }
        }
        if self.lines.len() > MAX_BATCH_LINES {
            self.lines.pop_front();
            self.dropped += 1;
        }
    }
}

fn stream_key(line: &Line) -> StreamKey {
    (line.path.clone(), line.stream.clone())
}

fn json_frame(event: &str, data: &impl Serialize) -> Bytes {
    sse_frame(event, &serde_json::to_string(data).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_batch_keeps_the_newest_lines_and_counts_the_rest() {
        let mut batch = Batch::default();
        for seq in 0..MAX_BATCH_LINES + 5 {
            batch.add(
                &format!(r#"{{"seq":{seq},"at":1,"path":"t/a","generation":1,"text":""}}"#),
                |_| true,
            );
        }
        batch.add(r#"{"dropped":7}"#, |_| true);
        assert_eq!(
            (batch.lines.len(), batch.lines[0].seq, batch.dropped),
            (MAX_BATCH_LINES, 5, 12)
        );
    }
}
