//! Streams the live status to every open page, as server-sent events.
//!
//! ```text
//!                   found                      a daemon exits, or a socket appears or disappears
//! discovering ───────────────► following their events ─────────────────────────────────────► discovering
//! daemons                      │            ▲
//!    └─ none: `away`           └─ an event ─┘ sends `fact`, and a moment later the changed `rows`
//! ```
//!
//! One task queries the daemons for all pages, and only while a page is open. A page gets the full
//! status when it opens (`state`), and then only changes. It also gets the open `problems`, and the
//! daemons' `warnings`, such as a failing alert channel.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use http_body_util::channel::{Channel, Sender};
use hyper::body::Bytes;
use serde::Serialize;
use serde_json::json;
use tokio::sync::{Notify, broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Report, Status};
use woodward_host::record::format::is_within;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::{Health, Row};
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};
use woodward_server::control::api::{ChildUsage, Daemon, Dropped, requests};
use woodward_server::control::client::{self, Answers, Endpoint};
use woodward_server::control::places::Host;

use super::absent::AbsentTrees;
use super::history::{Histories, Stored};
use super::is_unsupported;
use super::past::{self, Sample, UsageHistory};
use super::problems::AllProblems;

/// Events come in bursts, so the status is refreshed only after collecting them for this long.
const EVENT_BATCH_TIME: Duration = Duration::from_millis(80);
/// Changes that cause no event, such as a status text or a new daemon, are noticed within this
/// time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The delay between searches for a daemon while none is running.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The interval between resource samples for the child that a page shows.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// Tracks the daemons of this host and broadcasts their status to the open pages.
#[derive(Debug)]
pub(crate) struct Live {
    socket: Option<PathBuf>,
    host: Host,
    frames: broadcast::Sender<Bytes>,
    /// Requests a full status update, because a page has opened or has missed messages.
    refresh: Notify,
    daemons: Mutex<Result<Answers, Failure>>,
    usage_history: UsageHistory,
    absent: AbsentTrees,
}

impl Live {
    /// Creates the tracker. If `socket` is given, only that daemon is followed. `history` looks up
    /// trees whose daemon has exited.
    pub(crate) fn new(
        socket: Option<PathBuf>,
        host: Host,
        history: Option<Arc<Histories>>,
    ) -> Arc<Live> {
        let daemons = Mutex::new(Err(Failure::new(
            Code::TryAgain,
            "cannot show the status yet: the web console has just started",
        )));
        Arc::new(Live {
            socket,
            host,
            frames: broadcast::Sender::new(256),
            refresh: Notify::new(),
            daemons,
            usage_history: UsageHistory::default(),
            absent: AbsentTrees::new(history),
        })
    }

    /// Returns the rows of trees that failed and that none of the `endpoints` runs. If
    /// `is_in_doubt`, trees whose condition is unknown or that were stopped are included.
    pub(super) async fn absent_trees(&self, endpoints: &[Endpoint], is_in_doubt: bool) -> Report {
        let running = tree_ids(endpoints);
        let mut absent = self.absent.report(&running, is_in_doubt).await;

        // A supervised unit that has failed is reported by the tree that contains it.
        absent.rows.retain(|row| !running.iter().any(|tree| is_within(&row.path, tree)));
        absent
    }

    /// Returns those of the full `paths` that only a history knows, or `None` if there are none.
    /// Without paths, it returns the trees that the overview shows although they are not
    /// running.
    pub(super) async fn stored(
        &self,
        answers: &Result<Answers, Failure>,
        paths: &[&str],
    ) -> Option<Stored> {
        let histories = self.absent.history.clone()?;
        let (running, may_be_running) = match answers {
            Ok(answers) => (tree_ids(&answers.endpoints), answers.silent.is_some()),
            Err(problem) => (Vec::new(), problem.code != Code::NoDaemon),
        };
        let mut reports = self.absent.read_history(&running).await;
        // A tree without a recorded end may belong to a daemon that hangs.
        reports.retain(|tree| !may_be_running || tree.report.condition() != Condition::Unknown);
        let chosen: Vec<String> = if paths.is_empty() {
            let shown = reports.iter().filter(|tree| running.is_empty() || tree.is_lost);
            shown
                .filter_map(|tree| tree.report.rows.first())
                .map(|root| root.path.clone())
                .collect()
        } else {
            let known = reports.iter().flat_map(|tree| &tree.report.rows).map(|row| &row.path);
            known.filter(|path| paths.contains(&path.as_str())).cloned().collect()
        };
        if chosen.is_empty() {
            return None;
        }
        Some(Stored { histories, running, paths: chosen })
    }

    /// Returns the event which tells a page that no daemon answers.
    async fn away_frame(&self, problem: &Failure) -> Bytes {
        let mut event = json!(problem);
        let absent = self.absent_trees(&[], true).await;
        event["open"] = json!(AllProblems::of_status(&absent));
        event["rows"] = json!(absent);
        sse_frame("away", &event.to_string())
    }

    async fn broadcast_away(&self, problem: &Failure) {
        if self.frames.receiver_count() > 0 {
            // The last page may have been closed meanwhile.
            let _ = self.frames.send(self.away_frame(problem).await);
        }
    }

    /// Returns the daemons that were found most recently, or searches again if there were none.
    pub async fn endpoints(&self) -> Result<Vec<Endpoint>, Failure> {
        self.answers().await.map(|answers| answers.endpoints)
    }

    /// Like [`Live::endpoints`], but also says why other daemons did not answer.
    pub async fn answers(&self) -> Result<Answers, Failure> {
        let known = self.daemons.locked().clone();
        // An additional socket may belong to a daemon that was being replaced during the last
        // search.
        let is_all = |known: &Answers| {
            self.socket.is_some()
                || known.silent.is_some()
                || self.host.sockets().len() <= known.endpoints.len()
        };
        match known {
            Ok(answers) if is_all(&answers) => Ok(answers),
            _ => client::look(self.socket.as_deref(), &self.host).await,
        }
    }

    /// Follows the daemons for as long as the console runs.
    pub async fn watch(self: Arc<Live>) {
        let mut known = None;
        loop {
            let found = match known.take() {
                Some(answers) => Ok(answers),
                None => client::look(self.socket.as_deref(), &self.host).await,
            };
            self.daemons.locked().clone_from(&found);

            match found {
                Ok(answers) => match self.follow(&answers).await {
                    Ok(others) => known = others,
                    Err(problem) => {
                        // The next look finds out whether other daemons remain.
                        if answers.endpoints.len() == 1 {
                            self.broadcast_away(&problem).await;
                        }
                        // Pause, so that a daemon whose responses cannot be parsed is not queried
                        // in a busy loop.
                        sleep(EVENT_BATCH_TIME).await;
                    }
                },
                Err(problem) => {
                    self.broadcast_away(&problem).await;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Samples the resource usage of all services, for pages that open later.
    pub async fn remember(self: Arc<Live>) {
        loop {
            let endpoints = self.endpoints().await.unwrap_or_default();
            let responses = client::ask_all(&endpoints, requests::Usage::default()).await;
            // Daemons that are unreachable, or of the small build, are skipped.
            let all: Vec<ChildUsage> = responses.into_iter().flatten().flatten().collect();
            self.usage_history.add(&all, clock::wall());
            sleep(past::SAMPLE_INTERVAL).await;
        }
    }

    /// Broadcasts changes until the set of daemons changes. If some stop responding, returns the
    /// remaining ones.
    async fn follow(&self, answers: &Answers) -> Result<Option<Answers>, Failure> {
        let Answers { endpoints, silent } = answers;
        self.absent.note_running(&tree_ids(endpoints));
        let mut others = pin!(self.wait_for_daemon_change(answers));

        let (sender, mut facts) = mpsc::channel(256);
        let mut followers = JoinSet::new();
        for endpoint in endpoints {
            let socket = endpoint.socket.clone();
            let sender = sender.clone();
            followers.spawn(boxed(async move {
                let new = requests::Events { n: Some(0), ..requests::Events::default() };
                let outcome = client::forward(&socket, new.following(), &sender).await;
                if outcome.as_ref().is_err_and(is_unsupported) {
                    // The small build does not stream events. The periodic refresh still picks up
                    // its changes.
                    return;
                }
                // When one stream ends, all are restarted. A send error means that this has already
                // happened.
                let _ =
                    sender.send(Err(outcome.err().unwrap_or_else(|| daemon_exited(&socket)))).await;
            }));
        }

        let mut known: Option<Report> = None;
        let mut open = AllProblems::default();
        let mut warned: Option<Instant> = None;
        loop {
            if self.frames.receiver_count() == 0 {
                known = None;
            } else {
                let responses = ask_status_and_problems(endpoints).await;
                if responses.iter().any(Result::is_err) {
                    // The events of an exiting daemon say why it exits, and may not have been read
                    // yet.
                    while let Ok(Some(Ok(fact))) =
                        tokio::time::timeout(EVENT_BATCH_TIME, facts.recv()).await
                    {
                        self.absent.note_event(&fact);
                        if endpoints.len() > 1 && facts.is_empty() {
                            break;
                        }
                    }
                    return answers.without_silent(responses).map(Some);
                }

                let (rows, problems) =
                    self.combine(answers, responses.into_iter().flatten().collect()).await;
                if problems != open {
                    open = problems;
                    self.broadcast_json("problems", &open);
                }

                let is_due =
                    known.is_none() || warned.is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
                known = Some(self.broadcast_status(
                    endpoints,
                    silent.as_ref(),
                    known.take(),
                    rows,
                    &open,
                ));
                if is_due {
                    self.broadcast_json("warnings", &warnings(endpoints).await);
                    warned = Some(Instant::now());
                }
            }

            tokio::select! {
                fact = facts.recv() => {
                    let mut next = fact;
                    let batch_end = sleep(EVENT_BATCH_TIME);
                    tokio::pin!(batch_end);
                    loop {
                        match next {
                            // Events were dropped, so send the full status to every page again.
                            Some(Ok(fact)) if serde_json::from_str::<Dropped>(&fact).is_ok() => known = None,
                            Some(Ok(fact)) => {
                                self.absent.note_event(&fact);
                                self.broadcast_frame("fact", &fact);
                            }
                            Some(Err(problem)) => return Err(problem),
                            None => return Ok(None),
                        }
                        next = tokio::select! {
                            fact = facts.recv() => fact,
                            () = &mut batch_end => break,
                        };
                    }
                }
                () = self.refresh.notified() => known = None,
                () = &mut others => return Ok(None),
                () = sleep(REFRESH_INTERVAL) => {}
            }
        }
    }

    /// Joins the responses of the daemons in `answers` with what is known about the trees without a
    /// daemon.
    async fn combine(
        &self,
        answers: &Answers,
        responses: Vec<(Report, AllProblems)>,
    ) -> (Report, AllProblems) {
        let mut rows = Report::default();
        let mut lists = Vec::new();
        for (report, problems) in responses {
            rows.extend_with_new(report);
            lists.push(problems);
        }
        self.absent.note_rows(&rows);

        let absent = self.absent_trees(&answers.endpoints, answers.silent.is_some()).await;
        lists.push(AllProblems::of_status(&absent));
        rows.extend(absent);
        (rows, lists.into_iter().collect())
    }

    /// Resolves when the running daemons differ from `answers`.
    async fn wait_for_daemon_change(&self, answers: &Answers) {
        // Start with a short delay, because a daemon that is being replaced returns quickly.
        let mut delay = RETRY_DELAY;
        loop {
            sleep(delay).await;
            if self.have_daemons_changed(answers).await {
                return;
            }
            delay = REFRESH_INTERVAL.min(delay * 2);
        }
    }

    /// Returns whether the running daemons differ from these. An unknown socket is probed again,
    /// because its daemon may have been restarting or frozen during the last search.
    async fn have_daemons_changed(&self, Answers { endpoints, silent }: &Answers) -> bool {
        if self.socket.is_some() {
            return false;
        }
        let sockets = self.host.sockets();
        let known = endpoints.iter().filter(|endpoint| sockets.contains(&endpoint.socket)).count();
        if known < endpoints.len() {
            return true;
        }
        if sockets.len() == known {
            // If a daemon was unresponsive, its socket has disappeared.
            return silent.is_some();
        }
        let is_other = |found: Answers| {
            found.endpoints.len() != known || found.silent.is_some() != silent.is_some()
        };
        client::look(None, &self.host).await.map_or(true, is_other)
    }

    /// Broadcasts the rows that differ from `known`. Broadcasts all of them if `known` is `None` or
    /// has different paths.
    fn broadcast_status(
        &self,
        endpoints: &[Endpoint],
        silent: Option<&Failure>,
        known: Option<Report>,
        rows: Report,
        open: &AllProblems,
    ) -> Report {
        let same = |known: &Report| {
            known.externals == rows.externals
                && known.rows.iter().map(|row| &row.path).eq(rows.rows.iter().map(|row| &row.path))
        };

        match known.filter(same) {
            Some(known) => {
                let differs = |(before, now): &(Status<'_>, Status<'_>)| {
                    before.verdict != now.verdict
                        || without_check_counts(before.row) != without_check_counts(now.row)
                };
                let changed = known.iter().zip(rows.iter()).filter(differs).map(|(_, now)| now);
                let changed: Vec<Status<'_>> = changed.collect();
                if !changed.is_empty() {
                    self.broadcast_json("rows", &changed);
                }
            }
            None => {
                let daemons: Vec<_> = endpoints.iter().map(|endpoint| &endpoint.daemon).collect();
                let at = clock::wall();
                self.broadcast_json(
                    "state",
                    &json!({ "daemons": daemons, "rows": rows, "open": open, "silent": silent, "at": at }),
                );
            }
        }
        rows
    }

    fn broadcast_json<T: Serialize>(&self, event: &str, what: &T) {
        self.broadcast_frame(event, &serde_json::to_string(what).unwrap_or_default());
    }

    fn broadcast_frame(&self, event: &str, json: &str) {
        // A send error only means that no page is open.
        let _ = self.frames.send(sse_frame(event, json));
    }

    /// Returns the event stream for one page. `path` is the child that the page shows in detail.
    /// The stream ends when the user loses access.
    pub fn page(
        self: &Arc<Live>,
        path: Option<String>,
        is_let_in: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Response {
        let (sender, body) = Channel::<Bytes, Infallible>::new(16);
        let live = self.clone();
        let frames = self.frames.subscribe();
        spawn(async move {
            // An error means that the page was closed.
            let _ = live.serve(sender, frames, path, &is_let_in).await;
        });
        event_stream(body)
    }

    async fn serve(
        &self,
        mut page: Sender<Bytes, Infallible>,
        mut frames: broadcast::Receiver<Bytes>,
        path: Option<String>,
        is_let_in: &(dyn Fn() -> bool + Send + Sync),
    ) -> Result<(), http_body_util::channel::SendError> {
        page.send_data(Bytes::from_static(b"retry: 1000\n\n")).await?;
        let away = self.daemons.locked().as_ref().err().cloned();
        if let Some(problem) = away {
            page.send_data(self.away_frame(&problem).await).await?;
        }
        self.refresh.notify_one();

        let (sender, mut own) = mpsc::channel(16);
        let mut tasks = JoinSet::new();
        if let Some(path) = path {
            let past = json!({ "samples": self.usage_history.samples(&path), "limits": {} });
            page.send_data(sse_frame("samples", &past.to_string())).await?;
            let socket = self.socket_of(&path).await;
            tasks.spawn(boxed(stream_usage(socket, path, sender)));
        }

        loop {
            let frame = tokio::select! {
                frame = frames.recv() => match frame {
                    Ok(frame) => frame,
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        self.refresh.notify_one();
                        continue;
                    }
                    Err(broadcast::error::RecvError::Closed) => return Ok(()),
                },
                Some(frame) = own.recv() => frame,
                // Send a comment, because a disconnected client is only noticed when sending.
                () = sleep(REFRESH_INTERVAL) => Bytes::from_static(b":\n\n"),
            };

            if !is_let_in() {
                return Ok(());
            }
            page.send_data(frame).await?;
        }
    }

    async fn socket_of(&self, path: &str) -> Option<PathBuf> {
        let endpoints = self.endpoints().await.ok()?;
        let root = ChildPath::new(path).tree();
        let has = |endpoint: &&Endpoint| {
            !endpoint.daemon.is_for_units()
                && endpoint.daemon.trees.iter().any(|tree| ChildPath::new(tree).tree() == root)
        };
        endpoints.iter().find(has).or(endpoints.first()).map(|endpoint| endpoint.socket.clone())
    }
}

fn tree_ids(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().flat_map(|endpoint| endpoint.daemon.trees.clone()).collect()
}

/// Asks each daemon for its status and its list of problems.
async fn ask_status_and_problems(
    endpoints: &[Endpoint],
) -> Vec<Result<(Report, AllProblems), Failure>> {
    let (reports, lists) = tokio::join!(
        client::ask_all(endpoints, requests::Status::default()),
        client::ask_all(endpoints, requests::Problems),
    );

    let responses = endpoints.iter().zip(reports).zip(lists).map(|((endpoint, report), list)| {
        let report = report?;
        let problems = AllProblems::of_daemon(endpoint, list, &report)?;
        Ok((report, problems))
    });
    responses.collect()
}

/// Returns the warnings that `woodward status` prints, each with the trees of its daemon.
async fn warnings(endpoints: &[Endpoint]) -> Vec<serde_json::Value> {
    let answers = client::ask_all(endpoints, requests::About).await;
    let own = |Daemon { warnings, trees, .. }| {
        warnings.into_iter().map(move |text| json!({ "trees": trees, "text": text }))
    };
    answers.into_iter().flatten().flat_map(own).collect()
}

fn daemon_exited(socket: &Path) -> Failure {
    Failure::new(
        Code::NoDaemon,
        format!("cannot reach the daemon at {}: it has exited", socket.display()),
    )
    .hint(woodward_host::os::pacemaker::hint_or(
        "start it with `woodward run` or `systemctl start woodward`",
    ))
}

/// Returns the row with its health check counts limited to 1. They change constantly, and only the
/// first check should trigger an update.
fn without_check_counts(row: &ChildState) -> Row {
    let limited = |mut health: Health| {
        health.good = health.good.min(1);
        health.asked = health.asked.min(1);
        health
    };
    let health = row.health.as_ref().map(|health| limited(health.now()).into());
    Row { health, ..row.to_row() }
}

/// Returns the response for a stream of server-sent events.
pub(super) fn event_stream(body: Channel<Bytes, Infallible>) -> Response {
    let head = [(header::CONTENT_TYPE, "text/event-stream"), (header::CACHE_CONTROL, "no-store")];
    (head, Body::new(body)).into_response()
}

pub(super) fn sse_frame(event: &str, json: &str) -> Bytes {
    Bytes::from(format!("event: {event}\ndata: {json}\n\n"))
}

/// Sends the resource usage of a child to a page periodically, until the page is closed.
async fn stream_usage(socket: Option<PathBuf>, path: String, page: mpsc::Sender<Bytes>) {
    let Some(socket) = socket else { return };

    loop {
        if let Ok(all) = client::call(&socket, requests::Usage { path: path.clone() }).await
            && let Some(own) = all.iter().find(|one| one.path == path)
            && let Some(sample) = Sample::from_usage(own, clock::wall())
        {
            let used = own.used.as_ref();
            let limits = json!({
                "cpu_max": used.and_then(|used| used.cpu_max), "memory_max": used.and_then(|used| used.memory_max),
            });
            let frame =
                sse_frame("samples", &json!({ "samples": [sample], "limits": limits }).to_string());
            if page.send(frame).await.is_err() {
                return;
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::web::{metrics, relay};

    fn host(dir: &Path) -> Host {
        Host { uid: 0, runtime: vec![dir.to_owned()], named: true, others: Vec::new(), state: None }
    }

    /// Starts a fake daemon that responds as the small build does.
    fn small_daemon(dir: &Path, tree: &str) {
        let listener = UnixListener::bind(dir.join(format!("{tree}.sock"))).unwrap();
        let daemon = json!({
            "woodward": "0.1.0", "pid": 7, "host": "h", "started": "2026-01-01T00:00:00.000Z", "trees": [tree], "dropped": 0,
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut question = [0; 1024];
                let length = stream.read(&mut question).await.unwrap_or(0);
                let question = String::from_utf8_lossy(&question[..length]).into_owned();
                let (status, body) =
                    match question.split(' ').nth(1).map(|asked| asked.trim_end_matches('?')) {
                        Some("/v1") => (200, daemon.to_string()),
                        Some("/v1/status") => (200, "[]".to_owned()),
                        Some("/v1/up") => (200, r#"{"up":true,"missing":[]}"#.to_owned()),
                        _ => {
                            (422, serde_json::to_string(&Failure::usage("cannot answer")).unwrap())
                        }
                    };
                let head = format!("HTTP/1.1 {status} x\r\ncontent-length: {}\r\n\r\n", body.len());
                // The client may have disconnected.
                let _ = stream.write_all((head + &body).as_bytes()).await;
            }
        });
    }

    #[tokio::test]
    async fn a_daemon_missed_during_discovery_is_found_when_it_returns() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        let killed = dir.path().join("two.sock");
        let live = Live::new(None, host.clone(), None);
        small_daemon(dir.path(), "one");
        drop(UnixListener::bind(&killed).unwrap());
        woodward_host::os::testing::wait_for_pending_execs();
        let found = client::look(None, &host).await.unwrap();
        assert_eq!(found.endpoints.len(), 1);
        assert!(!live.have_daemons_changed(&found).await, "no daemon is back yet");
        std::fs::remove_file(&killed).unwrap();
        *live.daemons.lock().unwrap() = Ok(found.clone());
        small_daemon(dir.path(), "two");
        assert!(live.have_daemons_changed(&found).await);
        assert_eq!(live.endpoints().await.unwrap().len(), 2, "what is asked now is asked of both");
    }

    #[tokio::test]
    async fn a_page_keeps_working_when_one_daemon_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let live = Live::new(None, host(dir.path()), None);
        small_daemon(dir.path(), "one");
        let mut before = client::look(None, &live.host).await.unwrap();
        let hangs = dir.path().join("two.sock");
        let listener = UnixListener::bind(&hangs).unwrap();
        before.endpoints.push(Endpoint { socket: hangs.clone(), ..before.endpoints[0].clone() });
        let _page = live.frames.subscribe();
        let left = live.follow(&before).await.unwrap().expect("one is left");
        assert_eq!(left.endpoints.len(), 1);
        let silent = left.silent.clone().expect("the silent daemon is reported");
        assert!(
            silent.message.ends_with("two.sock: silent for 2s"),
            "the short timeout applies: {}",
            silent.message
        );
        assert!(!live.have_daemons_changed(&left).await, "it still hangs");
        drop(listener);
        std::fs::remove_file(&hangs).unwrap();
        assert!(live.have_daemons_changed(&left).await, "no daemon is missing any more");
    }

    #[tokio::test]
    async fn a_daemon_without_an_event_stream_is_still_followed() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(dir.path());
        let live = Live::new(None, host.clone(), None);
        small_daemon(dir.path(), "one");
        let found = client::look(None, &host).await.unwrap();
        let followed = tokio::time::timeout(Duration::from_millis(300), live.follow(&found)).await;
        assert!(followed.is_err(), "it was given up: {followed:?}");
        assert!(metrics::read(&found.endpoints[0]).await.is_ok());
    }

    #[tokio::test]
    async fn a_hung_daemon_neither_blocks_queries_nor_counts_as_up() {
        let dir = tempfile::tempdir().unwrap();
        small_daemon(dir.path(), "one");
        let mut answers = client::look(None, &host(dir.path())).await.unwrap();

        let ask = async |address: &str, path: &str, answers: &Answers| {
            let route = relay::route(&hyper::Method::GET, address).unwrap();
            let query = (!path.is_empty()).then(|| ("path".to_owned(), path.to_owned()));
            let answer =
                relay::relay(route, address, query.into_iter().collect(), answers, "ana", || true)
                    .await;
            answer.map(|answer| answer.status().as_u16()).map_err(|problem| problem.code)
        };
        assert_eq!(ask("up", "", &answers).await, Ok(200));

        let hangs = dir.path().join("two.sock");
        let _listener = UnixListener::bind(&hangs).unwrap();
        // In `before`, the daemon hung after it was found. In `answers`, it is already known to
        // hang.
        let mut before = answers.clone();
        before.endpoints.insert(0, Endpoint { socket: hangs, ..answers.endpoints[0].clone() });
        answers.silent = Some(Failure::new(Code::TryAgain, "cannot hear from the daemon"));

        for answers in [before, answers] {
            assert_eq!(ask("status", "", &answers).await, Ok(200));
            assert_eq!(ask("up", "", &answers).await, Err(Code::TryAgain));
            assert_eq!(
                ask("why", "two/a", &answers).await,
                Err(Code::TryAgain),
                "a path that it may have is not unknown"
            );
        }
    }

    #[tokio::test]
    async fn apply_is_sent_only_to_the_named_tree() {
        let dir = tempfile::tempdir().unwrap();
        small_daemon(dir.path(), "one");
        small_daemon(dir.path(), "two");
        let both = client::look(None, &host(dir.path())).await.unwrap();
        let apply = async |tree: Option<&str>| {
            let route = relay::route(&hyper::Method::POST, "apply").unwrap();
            let query = tree.map(|tree| ("tree".to_owned(), tree.to_owned())).into_iter().collect();
            relay::relay(route, "apply", query, &both, "ana", || true).await.unwrap_err().message
        };
        assert_eq!(apply(None).await, "cannot tell which tree is meant: one, two");
        assert_eq!(
            apply(Some("three")).await,
            "cannot find the tree three: no daemon on this host runs it"
        );
        assert_eq!(apply(Some("two")).await, "cannot answer", "it was asked");
    }

    #[tokio::test]
    async fn metrics_do_not_wait_for_a_hung_daemon() {
        let dir = tempfile::tempdir().unwrap();
        small_daemon(dir.path(), "one");
        let mut found = client::look(None, &host(dir.path())).await.unwrap();
        let hangs = dir.path().join("two.sock");
        let _listener = UnixListener::bind(&hangs).unwrap();
        found.endpoints.insert(0, Endpoint { socket: hangs, ..found.endpoints[0].clone() });
        // This is the default scrape timeout of Prometheus.
        let read = tokio::time::timeout(Duration::from_secs(10), metrics::read_all(found)).await;
        let responses = read.expect("the other daemons were not delayed");
        let silent = responses.silent.as_ref().expect("the missing daemon is reported");
        assert!(silent.message.ends_with("two.sock: silent for 5s"), "{}", silent.message);
        assert!(
            responses.all.len() == 1
                && metrics::tests::text(&responses).contains("\nwoodward_silent 1\n")
        );
    }
}
