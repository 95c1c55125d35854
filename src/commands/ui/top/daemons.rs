//! Polls the daemons for `top`. Each is queried independently, so a hung daemon does not delay the
//! others.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::PathBuf;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Report, RowFault, Status};
use woodward_host::record::analysis::problems::{OpenProblem, ProblemList};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;
use woodward_server::control::api::{ChildUsage, requests};
use woodward_server::control::client;
use woodward_server::control::offline::{self, LastKnown};

use super::board::ChildRow;
use super::{DaemonLocator, REFRESH_INTERVAL};

/// A daemon's status and usage, the time of the response in microseconds, and its open problems.
type PollResult = Result<((Report, Vec<ChildUsage>, u64), ProblemList), Failure>;

pub(crate) struct DaemonPoller<'p> {
    locator: &'p DaemonLocator,
    runtime: Runtime,
    /// The state of each daemon, by socket.
    by_socket: BTreeMap<PathBuf, DaemonState>,
    /// The previous CPU time of each path and generation, and when it was sampled. Both are in
    /// microseconds.
    cpu_samples: HashMap<(String, u64), (u64, u64)>,
    /// The trees that gave up and whose daemon has exited, with the trees that were running when
    /// the history was read.
    failed: Option<(Vec<String>, Vec<ChildRow>)>,
    /// The problems of the trees without a daemon, from the same reading of the history.
    absent_problems: ProblemList,
}

#[derive(Default)]
struct DaemonState {
    /// The query that the daemon has not answered yet.
    pending_query: Option<JoinHandle<PollResult>>,
    /// The children from its last response.
    children: Vec<ChildRow>,
    /// Its open problems. While it does not answer, that is the problem of each of its trees.
    open_problems: ProblemList,
    /// The error of its last query, if that failed.
    problem: Option<Failure>,
}

impl DaemonState {
    /// Notes that a query has failed. The problems of a daemon that has exited come from its
    /// history.
    fn fail(&mut self, problem: Failure) {
        if problem.code != Code::TryAgain {
            self.open_problems = ProblemList::default();
        } else if self.problem.is_none() {
            let trees = self
                .children
                .iter()
                .map(|child| &child.row.path)
                .filter(|path| !path.contains('/'));
            self.open_problems.problems = trees
                .map(|tree| OpenProblem::of(&RowFault::unsupervised(tree), clock::wall()))
                .collect();
        }

        self.problem = Some(problem);
    }
}

impl<'p> DaemonPoller<'p> {
    pub fn new(locator: &'p DaemonLocator) -> io::Result<DaemonPoller<'p>> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(DaemonPoller {
            locator,
            runtime,
            by_socket: BTreeMap::new(),
            cpu_samples: HashMap::new(),
            failed: None,
            absent_problems: ProblemList::default(),
        })
    }

    /// Polls the daemons. Returns all known children with their usage, and the error of a daemon
    /// that does not respond.
    pub fn poll(&mut self) -> (Vec<ChildRow>, Option<String>) {
        let sockets = self.locator.sockets();
        self.by_socket.retain(|socket, _| sockets.contains(socket));

        let DaemonPoller { runtime, by_socket, cpu_samples, .. } = self;
        runtime.block_on(async {
            let now = Instant::now();
            let until = Instant::now() + REFRESH_INTERVAL;
            let mut asked = Vec::new();
            for socket in &sockets {
                let daemon = by_socket.entry(socket.clone()).or_default();
                // Do not wait again for a daemon that has still not answered the previous query.
                asked.push((socket, if daemon.pending_query.is_some() { now } else { until }));
                daemon.pending_query.get_or_insert_with(|| spawn(query_daemon(socket.clone())));
            }

            for (socket, until) in asked {
                let Some(daemon) = by_socket.get_mut(socket) else { continue };
                let Some(task) = &mut daemon.pending_query else { continue };
                let Ok(answer) = timeout_at(until, task).await else { continue };
                daemon.pending_query = None;
                match answer {
                    Ok(Ok((answer, open_problems))) => {
                        daemon.open_problems = open_problems;
                        daemon.children = child_rows(answer, cpu_samples);
                        daemon.problem = None;
                    }
                    Ok(Err(problem)) => daemon.fail(problem),
                    Err(_) => {}
                }
            }
        });

        self.merge_results(&sockets)
    }

    /// Returns the open problems as of the last poll.
    pub fn problems(&self) -> Vec<OpenProblem> {
        let lists = self
            .by_socket
            .values()
            .map(|daemon| &daemon.open_problems)
            .chain([&self.absent_problems]);

        ProblemList::merge(lists.cloned()).problems
    }

    fn merge_results(&mut self, sockets: &[PathBuf]) -> (Vec<ChildRow>, Option<String>) {
        let daemons = || sockets.iter().filter_map(|socket| self.by_socket.get(socket));
        let is_silent = |problem: &&Failure| problem.code == Code::TryAgain;
        let problems = || daemons().filter_map(|daemon| daemon.problem.as_ref());

        // Hide the children of a daemon that has exited, but keep those of one that is only
        // unresponsive.
        let present = daemons()
            .filter(|daemon| daemon.problem.as_ref().is_none_or(|problem| is_silent(&problem)));
        let shown = |daemon: &DaemonState| -> Vec<ChildRow> {
            let children = daemon.children.iter().cloned();
            if daemon.problem.is_some() {
                children.map(ChildRow::into_unknown).collect()
            } else {
                children.collect()
            }
        };
        let mut found: Vec<ChildRow> = present.flat_map(shown).collect();

        let mut daemon_error = problems().find(is_silent).map(|problem| problem.message.clone());
        if found.is_empty() && daemon_error.is_none() {
            daemon_error = problems().next().map(|problem| problem.message.clone());
            if sockets.is_empty() {
                daemon_error = self.locator.client().err().map(|problem| problem.message);
            }
        }

        let known: HashSet<(&str, u64)> =
            found.iter().map(|child| (&*child.row.path, child.row.generation)).collect();
        self.cpu_samples.retain(|(path, generation), _| known.contains(&(&**path, *generation)));
        found.extend(self.failed_trees(&found));
        (found, daemon_error)
    }

    /// Returns the rows of the trees that gave up. The history is only read again when a tree comes
    /// or goes.
    fn failed_trees(&mut self, found: &[ChildRow]) -> Vec<ChildRow> {
        let roots = found.iter().filter(|child| !child.row.path.contains('/'));
        let running: Vec<String> = roots.map(|root| root.row.path.clone()).collect();
        self.failed.take_if(|(before, _)| *before != running);
        let DaemonLocator { socket, host } = self.locator;
        let (_, failed) = self.failed.get_or_insert_with(|| {
            let absent = offline::not_running(host, None, socket.is_some(), &running);
            self.absent_problems = ProblemList::merge(absent.iter().map(LastKnown::problems));

            let report = offline::failed(&absent);
            (running, child_rows((report, Vec::new(), 0), &mut HashMap::new()))
        });
        failed.clone()
    }
}

async fn query_daemon(socket: PathBuf) -> PollResult {
    let rows = client::call(&socket, requests::Status::default()).await?;
    let usage = client::call(&socket, requests::Usage::default()).await;
    let usage = client::if_supported(usage)?.unwrap_or_default();
    let sampled = clock::now().0 * 1000;

    let response = client::if_supported(client::call(&socket, requests::Problems).await)?;
    let problems = response.unwrap_or_else(|| ProblemList::derive(&rows, clock::wall()));
    Ok(((rows, usage, sampled), problems))
}

fn child_rows(
    (report, usage, now): (Report, Vec<ChildUsage>, u64),
    before: &mut HashMap<(String, u64), (u64, u64)>,
) -> Vec<ChildRow> {
    let mut usage: HashMap<String, ChildUsage> =
        usage.into_iter().map(|usage| (usage.path.clone(), usage)).collect();
    let child = |Status { row, verdict }: Status<'_>| {
        let used = usage.remove(&row.path).and_then(|usage| usage.used).unwrap_or_default();
        let cpu = used.cpu_us.and_then(|time| {
            let (last, at) = before.insert((row.path.clone(), row.generation), (time, now))?;
            Some(time.saturating_sub(last) as f64 * 100.0 / now.saturating_sub(at).max(1) as f64)
        });
        ChildRow { row: row.clone(), verdict: verdict.clone(), cpu, memory: used.memory }
    };
    report.iter().map(child).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixListener;

    use woodward_host::record::view::blank;
    use woodward_server::control::places::Host;

    use super::*;

    #[test]
    fn a_hung_daemon_does_not_delay_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let _hangs = UnixListener::bind(dir.path().join("a.sock")).unwrap();
        let answers = UnixListener::bind(dir.path().join("b.sock")).unwrap();
        std::thread::spawn(move || {
            for (n, mut stream) in answers.incoming().flatten().enumerate() {
                let mut request = [0; 4096];
                let _ = stream.read(&mut request);
                // Every request for the status gets a different row, and there is no other route.
                let mut row = serde_json::to_value(blank(&format!("b/{n}"))).unwrap();
                row["condition"] = "stopped".into();
                let (status, body) = if request.starts_with(b"GET /v1/status") {
                    ("200 OK", serde_json::to_string(&[row]).unwrap())
                } else {
                    (
                        "400 Bad Request",
                        r#"{"error":"no such endpoint","hint":null,"code":64,"paths":[]}"#
                            .to_owned(),
                    )
                };
                let length = body.len();
                let _ =
                    write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
            }
        });
        let runtime = vec![dir.path().to_owned()];
        let host = Host { uid: 0, runtime, named: true, others: Vec::new(), state: None };
        let place = DaemonLocator { socket: None, host };
        let mut daemons = DaemonPoller::new(&place).unwrap();
        let mut seen = HashSet::new();
        while seen.len() < 3 {
            let (found, daemon_error) = daemons.poll();
            assert_eq!(daemon_error, None, "the other one was waited for");
            seen.extend(found.into_iter().map(|child| child.row.path.clone()));
        }
    }
}
