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
use hyper::Method;
use hyper::body::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;

use super::history::Stored;
use super::live::{event_stream, sse_frame};
use super::relay::runs_path;
use crate::control::client::{self, Answers, Endpoint, MISSING, encode};
use crate::control::message::{ApiError, Dropped};
use crate::control::{comes_after, target};
use crate::record::Line;
use crate::record::events::fact::FactLine;
use crate::record::events::history;
use crate::record::format::is_within;
use crate::record::log_search::filter::{Filter, Options};
use crate::record::log_search::search::{FoundLine, Search, StreamKey};
use crate::record::output::stores::Store;
use crate::settings::Setting;
use crate::util::report::Code;
use crate::util::sort::StableSort;
use crate::util::task::{boxed, spawn, spawn_blocking};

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

/// A daemon, and the encoded list of the requested paths that it runs.
type Source<'a> = (&'a Endpoint, String);

impl LogQuery {
    fn filter(&self) -> Result<Filter, ApiError> {
        let options = Options { since: None, until: None, grep: self.grep.clone() };
        let filter = Filter::new(&options).map_err(|failure| ApiError {
            hint: failure.hint,
            ..ApiError::with_code(
                failure.code,
                failure.message.replacen("--grep", "the pattern", 1),
            )
        })?;
        let since = self.since.unwrap_or(0);
        let until = self.until.unwrap_or(u64::MAX);
        if since > until {
            return Err(ApiError::with_code(
                Code::Usage,
                "cannot use this time range: it ends before it begins",
            ));
        }
        Ok(Filter { since, until, ..filter })
    }

    pub(super) fn paths(&self) -> Vec<&str> {
        self.path.split(',').filter(|path| !path.is_empty()).collect()
    }

    /// Returns the daemons to ask. The `stored` paths need none.
    fn sources<'a>(
        &self,
        answers: &'a Answers,
        stored: &[String],
    ) -> Result<Vec<Source<'a>>, ApiError> {
        let mut paths = self.paths();
        let is_all = paths.is_empty();
        paths.retain(|path| !stored.iter().any(|other| other == path));
        let is_unknown =
            |path: &&&str| !answers.endpoints.iter().any(|endpoint| runs_path(endpoint, path));
        if let Some(path) = paths.iter().find(is_unknown) {
            let unknown =
                || ApiError::new(MISSING, format!("cannot find {path}: no daemon runs it"));
            return Err(answers.silent.clone().unwrap_or_else(unknown));
        }
        let source = |endpoint: &'a Endpoint| {
            let own: Vec<&str> =
                paths.iter().copied().filter(|path| runs_path(endpoint, path)).collect();
            (is_all || !own.is_empty()).then(|| (endpoint, encode(&own.join(","))))
        };
        Ok(answers.endpoints.iter().filter_map(source).collect())
    }

    /// Returns the last matching lines from the daemons' memory, the log files and the journal.
    pub(super) async fn search(
        &self,
        answers: &Answers,
        stored: Option<Stored>,
    ) -> Result<Found, ApiError> {
        let filter = self.filter()?;
        let count = self.n.unwrap_or(DEFAULT_LINES);
        if count > MAX_LINES {
            let error = format!("cannot return {count} lines: the limit is {MAX_LINES}");
            return Err(
                ApiError::with_code(Code::Usage, error).hint("use `woodward logs` for more")
            );
        }

        let stored_paths = stored.as_ref().map(|stored| stored.paths.clone()).unwrap_or_default();
        let sources = self.sources(answers, &stored_paths)?;

        let mut memory = Vec::new();
        let mut stores = Vec::new();
        let mut histories = Vec::new();
        let mut warnings = Vec::new();
        if let Some(silent) = &answers.silent
            && self.path.is_empty()
        {
            warnings.push(silent.error.clone());
        }
        for (Endpoint { socket, .. }, paths) in &sources {
            let uri = format!("/v1/logs?path={paths}&n={ALL_LINES}");
            match client::ask::<Vec<Line>>(Method::GET, socket, &uri).await {
                Ok(lines) => memory.extend(lines),
                Err(problem) if sources.len() == 1 => return Err(problem),
                Err(problem) => {
                    warnings.push(problem.error);
                    continue;
                }
            }

            // The file names that a remote daemon reports must not be opened on this host.
            if target::redirection().is_some() {
                continue;
            }
            let uri = format!("/v1/logs/stores?path={paths}");
            match client::ask::<Vec<Store>>(Method::GET, socket, &uri).await {
                Ok(more) => stores.extend(more),
                Err(problem) => {
                    warnings.push(format!("only recent lines are searched: {}", problem.error))
                }
            }

            let settings = client::ask::<Vec<Setting>>(Method::GET, socket, "/v1/settings").await;
            let history = settings.into_iter().flatten().find(|setting| setting.key == "history");
            if let Some(history) = history
                && !history.value.is_empty()
            {
                histories.push(history.value);
            }
        }

        if target::redirection().is_some() {
            warnings.push("only recent lines of other hosts are searched; `woodward logs -H` also reads their log files".to_owned());
        }

        let permit = SEARCHES.acquire().await;
        let run = move || {
            let _permit = permit;
            let (files, lines, mut events) =
                stored.map(|stored| stored.output()).unwrap_or_default();
            stores.extend(files);
            memory.extend(lines);
            let read_events = move || {
                let read =
                    |directory: &String| history::read(Path::new(directory)).unwrap_or_default();
                events.extend(histories.iter().map(read));
                events
            };
            last_matches(&filter, &stores, memory, read_events, count)
        };

        let mut found = spawn_blocking(run).await.map_err(|error| {
            ApiError::with_code(Code::Failed, format!("cannot search the logs: {error}"))
        })?;
        found.warnings.extend(warnings);
        Ok(Found { stored: stored_paths, live: !sources.is_empty(), ..found })
    }

    /// Returns an event stream. It begins with the result of a search (`found`) or an error
    /// (`problem`), and continues with batches of new lines (`lines`). It ends with a daemon,
    /// or when the user loses access.
    pub(super) fn stream(
        self,
        answers: Result<Answers, ApiError>,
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
        answers: Result<Answers, ApiError>,
        stored: Option<Stored>,
        is_let_in: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<(), SendError> {
        page.send_data(Bytes::from_static(b"retry: 1000\n\n")).await?;
        let begun = async {
            let answers = answers.as_ref().map_err(ApiError::clone)?;
            let found = self.search(answers, stored).await?;
            let sources = self.sources(answers, &found.stored)?;
            Ok::<_, ApiError>((found, self.filter()?, sources))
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
            let uri = format!("/v1/logs?path={paths}&n={ALL_LINES}&follow=true");
            let socket = endpoint.socket.clone();
            let sender = sender.clone();
            followers.spawn(boxed(async move {
                client::follow(Method::GET, &socket, &uri, &sender).await
            }));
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

/// Runs a search, which may block on files and the journal, and keeps its last `count` lines.
fn last_matches(
    filter: &Filter,
    stores: &[Store],
    mut memory: Vec<Line>,
    events: impl FnOnce() -> Vec<Vec<FactLine>>,
    count: usize,
) -> Found {
    let newest: HashMap<StreamKey, &Line> =
        memory.iter().map(|line| (stream_key(line), line)).collect();
    let newest = newest.into_iter().map(|(key, line)| (key, line.clone())).collect();

    memory.stable_sort_by_key(|line| line.at);
    let mut search = Search::new(filter, stores, memory, events);
    if !filter.is_set() {
        search.skip_to_last(count + 1);
    }

    let mut last = VecDeque::<FoundLine>::new();
    let mut more = false;
    let warnings = search.run(|entry| {
        if last.len() < count {
            return last.push_back(entry.clone());
        }
        more = true;
        // Swapping reuses the buffers of the oldest entry.
        if let Some(mut oldest) = last.pop_front() {
            std::mem::swap(&mut oldest, entry);
            last.push_back(oldest);
        }
    });

    let from = if more {
        last.front().map_or(u64::MAX, |first| first.sort_time + 1)
    } else {
        filter.since
    };
    let lines = last.into_iter().map(|entry| entry.line).collect();
    Found { lines, more, warnings: warnings.texts(from), stored: Vec::new(), live: true, newest }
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
