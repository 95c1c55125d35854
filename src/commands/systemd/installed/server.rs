//! Serves the records of native units on a private socket, as a daemon would.
//!
//! The web console, the metrics and the bridge of `-H` are clients of daemons. Each of them runs
//! this server in a thread of its own, and so shows native units without knowing about systemd. It
//! only answers queries.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::task::JoinHandle;
use woodward_formats::units::Scope;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::format::is_within;
use woodward_host::record::state::Moment;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_runtime::verdict::{Proof, Uptimes, is_up};
use woodward_server::control::api::{Daemon, Found, Up};
use woodward_server::control::client::Client;
use woodward_server::control::hosts::gateway::create_directory;
use woodward_server::control::places::Host;
use woodward_server::control::problem_response;
use woodward_server::control::resolve;

use super::{Installed, Role};
use crate::web::router::serve_client;

/// The time between two searches for installed trees.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// The requests of one scrape or one refresh share the records that were read within this time.
const RECORD_LIFETIME: Duration = Duration::from_millis(500);

/// The running server. Its directory is removed when this value is dropped.
pub(crate) struct UnitServer(PathBuf);

/// The native trees of the host, and their latest records.
struct Trees {
    host: Host,
    installed: Vec<Installed>,
    latest: Mutex<Option<(Duration, Arc<Snapshot>)>>,
}

#[derive(Default)]
struct Snapshot {
    report: Report,
    problems: ProblemList,
}

impl UnitServer {
    /// Starts the server if the host has native units. With `awaits_trees`, it is enough that it
    /// has systemd.
    pub(crate) fn start(host: &Host, awaits_trees: bool) -> Result<Option<UnitServer>, Failure> {
        let trees = Trees::find(host);
        if trees.installed.is_empty()
            && !(awaits_trees && Path::new("/run/systemd/system").is_dir())
        {
            return Ok(None);
        }

        UnitServer::open(trees).map(Some).map_err(|error| {
            Failure::new(
                Code::Failed,
                format!("cannot open a socket for the systemd units: {error}"),
            )
            .hint("set TMPDIR to a writable directory with a short path")
        })
    }

    /// Returns `host` with the server's directory first, so that supervisors precede their
    /// supervised units.
    pub(crate) fn add_to(&self, host: &Host) -> Host {
        let mut host = host.clone();
        host.runtime.insert(0, self.0.clone());
        host
    }

    fn open(trees: Trees) -> io::Result<UnitServer> {
        let server = UnitServer(create_directory()?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;

        let mut listening =
            Listening { directory: server.0.clone(), count: 0, task: None, trees: Arc::new(trees) };
        {
            let _entered = runtime.enter();
            listening.listen()?;
        }

        std::thread::Builder::new()
            .spawn(move || runtime.block_on(listening.follow_installations()))?;
        Ok(server)
    }
}

impl Drop for UnitServer {
    fn drop(&mut self) {
        // A directory that remains is removed by the next client.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The socket, which exists only while there are native trees.
struct Listening {
    directory: PathBuf,
    /// The number in the socket's name. A new name makes the clients ask again which trees there
    /// are.
    count: u64,
    task: Option<JoinHandle<()>>,
    trees: Arc<Trees>,
}

impl Listening {
    fn socket(&self) -> PathBuf {
        self.directory.join(format!("units-{}.sock", self.count))
    }

    /// Replaces the socket by one for the current trees.
    fn listen(&mut self) -> io::Result<()> {
        let earlier = self.task.take().map(|task| (task, self.socket()));
        self.count += 1;

        if !self.trees.installed.is_empty() {
            // A cleaner of old temporary files may have removed the directory.
            if !self.directory.exists() {
                std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700)
                    .create(&self.directory)?;
            }
            woodward_model::safe_path::check_own_directory(&self.directory)?;
        }
        if let Some((task, socket)) = earlier {
            task.abort();
            let _ = fs::remove_file(socket);
        }
        if self.trees.installed.is_empty() {
            return Ok(());
        }

        let mut listener = UnixListener::bind(self.socket())?;
        let router = Router::new().fallback(answer).with_state(self.trees.clone());
        self.task = Some(spawn(async move {
            loop {
                let (stream, _) = axum::serve::Listener::accept(&mut listener).await;
                serve_client(stream, (), &router);
            }
        }));
        Ok(())
    }

    async fn follow_installations(mut self) {
        loop {
            tokio::time::sleep(SEARCH_INTERVAL).await;
            let host = self.trees.host.clone();
            let Ok(trees) = spawn_blocking(move || Trees::find(&host)).await else { continue };

            let is_open = trees.installed.is_empty() || self.socket().exists();
            if !is_open || !trees.hashes().eq(self.trees.hashes()) {
                self.trees = Arc::new(trees);
                // The next search tries again.
                let _ = self.listen();
            }
        }
    }
}

impl Trees {
    /// Returns the native trees that `woodward status` shows to this user.
    fn find(host: &Host) -> Trees {
        let mut installed = Installed::all(Scope::User);
        if host.uid == 0 || installed.is_empty() && host.own_sockets().is_empty() {
            installed.extend(Installed::all(Scope::System));
        }
        installed.retain(|units| units.nodes.iter().any(|node| node.role == Role::Anchor));

        // A daemon may run a tree while its units are stopped. A daemon that hangs would delay this
        // query, so it is made only for such trees.
        installed.retain(|units| units.is_running() || !is_run_by_daemon(&units.tree, host));
        Trees { host: host.clone(), installed, latest: Mutex::default() }
    }

    /// Returns the name and the hash of each unit, which tell whether an installation has changed.
    fn hashes(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.installed.iter().flat_map(|units| {
            let hash =
                |name| Some(units.model.unit(name)?.last("X-Woodward", "Hash")?.value.as_str());
            units.model.names().map(move |name| (name, hash(name)))
        })
    }

    fn roots(&self) -> Vec<String> {
        let nodes = self.installed.iter().flat_map(|units| &units.nodes);
        nodes.filter(|node| node.is_root()).map(|node| node.path.clone()).collect()
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, Failure> {
        let mut latest = self.latest.locked();
        if let Some((at, snapshot)) = &*latest
            && clock::precise().saturating_sub(*at) < RECORD_LIFETIME
        {
            return Ok(snapshot.clone());
        }

        let mut snapshot = Snapshot::default();
        for units in &self.installed {
            snapshot.add(units)?;
        }

        let snapshot = Arc::new(snapshot);
        *latest = Some((clock::precise(), snapshot.clone()));
        Ok(snapshot)
    }

    fn about(&self) -> Value {
        json!(Daemon {
            woodward: env!("CARGO_PKG_VERSION").to_owned(),
            commit: None,
            pid: std::process::id(),
            host: woodward_model::tree::Options::of_this_process().host,
            started: String::new(),
            trees: self.roots(),
            dropped: 0,
            warnings: Vec::new(),
            notes: Vec::new(),
            in_cluster: None,
            // A client would otherwise derive the problems itself, with commands that need a daemon.
            has_problems: Some(true),
        })
    }

    fn answer(&self, address: &str, asked: &str) -> Result<Value, Failure> {
        let snapshot =
            || self.snapshot().map_err(|failure| Failure::new(Code::TryAgain, failure.message));

        Ok(match address {
            "/v1" => self.about(),
            "/v1/status" => json!(snapshot()?.report),
            "/v1/problems" => json!(snapshot()?.problems),
            "/v1/actions" | "/v1/revisions" => json!([]),
            "/v1/find" => json!(snapshot()?.find(asked)),
            "/v1/up" => json!(snapshot()?.up(asked).ok_or_else(|| self.refusal(asked))?),
            _ => match address.strip_prefix("/v1/status/") {
                Some(top) => {
                    let report = snapshot()?.report.subtree(top);
                    if report.rows.is_empty() {
                        return Err(self.refusal(top));
                    }
                    json!(report)
                }
                None => return Err(self.refusal(asked)),
            },
        })
    }

    /// Returns the error for a request that needs a daemon. Its code lets a client try the next
    /// daemon.
    fn refusal(&self, path: &str) -> Failure {
        let Some((units, unit)) =
            self.installed.iter().find_map(|units| Some((units, units.unit_of(path)?)))
        else {
            let error = "cannot handle the request: native systemd units report only their status";
            return Failure::usage(error).hint("use systemctl, journalctl or woodward logs");
        };

        let flag = units.manager().scope_flag();
        let unit = woodward_formats::units::escape::shell(unit);
        let error = format!(
            "cannot handle the request: {path} is a systemd unit, and reports only its status"
        );
        Failure::usage(error)
            .hint(format!("run systemctl{flag} status {unit} or journalctl{flag} -u {unit}"))
    }
}

impl Snapshot {
    fn add(&mut self, units: &Installed) -> Result<(), Failure> {
        // If a daemon is silent or a unit file is unreadable, the known rows must not pass for a
        // healthy tree.
        let mut report = match units.records() {
            Ok(records) => units.report(records),
            Err(_) => units.report(units.known_records()?).into_unknown(),
        };
        let mut problems = units.problems(&report);

        // The daemon of a supervised unit answers for its own rows.
        let has_daemon = |top: &&str| {
            report.rows.iter().any(|row| row.path != *top && is_within(&row.path, top))
        };
        let supervised = units.nodes.iter().filter(|node| node.role == Role::Supervised);
        let tops: Vec<&str> =
            supervised.map(|node| node.path.as_str()).filter(has_daemon).collect();
        let is_native = |path: &str| !tops.iter().any(|top| is_within(path, top));
        report.rows.retain(|row| is_native(&row.path));
        problems.problems.retain(|problem| is_native(&problem.path));

        self.report.extend(report);
        self.problems = ProblemList::merge([std::mem::take(&mut self.problems), problems]);
        Ok(())
    }

    fn find(&self, asked: &str) -> Found {
        let paths = || self.report.rows.iter().map(|row| row.path.as_str());

        Found {
            paths: resolve::candidates(asked, paths()).into_iter().map(str::to_owned).collect(),
            nearest: resolve::nearest(asked, paths()).map(str::to_owned),
        }
    }

    /// Returns what is not up at and below `asked`, or `None` if there is no such path.
    fn up(&self, asked: &str) -> Option<Up> {
        let top = if asked.is_empty() { String::new() } else { self.find(asked).paths.pop()? };
        let uptimes = Uptimes::new(Proof::Readiness, []);
        let now = Moment::at_wall(clock::wall());

        let rows = self.report.rows.iter().filter(|row| is_within(&row.path, &top));
        let missing: Vec<String> =
            rows.filter(|row| !is_up(row, &uptimes, now)).map(|row| row.path.clone()).collect();
        Some(Up { up: missing.is_empty(), missing })
    }
}

fn is_run_by_daemon(tree: &str, host: &Host) -> bool {
    let runs_it = |client: Client| {
        client.endpoints().iter().any(|it| it.daemon.trees.iter().any(|id| id == tree))
    };
    Client::find(None, host).is_ok_and(runs_it)
}

async fn answer(
    State(trees): State<Arc<Trees>>,
    Query(query): Query<Vec<(String, String)>>,
    request: Request,
) -> Response {
    let address = request.uri().path().to_owned();
    let asked = query
        .into_iter()
        .find(|(name, _)| name == "path")
        .map(|(_, path)| path)
        .unwrap_or_default();

    match spawn_blocking(move || trees.answer(&address, &asked)).await {
        Ok(Ok(answer)) => Json(answer).into_response(),
        Ok(Err(failure)) => problem_response(&failure).into_response(),
        Err(error) => {
            let failure = Failure::new(Code::Failed, format!("cannot read the units: {error}"));
            problem_response(&failure).into_response()
        }
    }
}
