//! A tree that runs for this program.
//!
//! ```text
//! program ── tasks and checks, in the runtime that `start` was called in
//!    ├── thread `woodward`: kernel, records, socket; nothing that a task does can hold it up
//!    └── keeper, a process of its own (`os::hosted`) ─► services
//! ```
//!
//! The thread ends when the tree has ended and nobody holds its [`Running`] any more; it takes the keeper, its control groups
//! and the run state along.

use std::cell::Cell;
use std::fs::{self, DirBuilder};
use std::io;
use std::ops::Deref;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use tokio::io::AsyncReadExt;
use tokio::net::UnixListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use woodward_engine::effect::TreeEnd;

use super::control::{Control, failure};
use super::kept::{self, Kept};
use super::{BuildError, Builder, Prepared};
use crate::control::{BindError, ServerConfig, bind, serve};
use crate::os::asked;
use crate::os::hosted::{self, NoKeeper, Ways};
use crate::os::notify::NotifyServer;
use crate::os::{self, Os};
use crate::record::view::{Kind, Row, State, View};
use crate::record::{Places, Record, Who};
use crate::runtime::faults::Faults;
use crate::runtime::groups::Groups;
use crate::runtime::{self, Ends, Handle, KernelConfig};

/// How long the end of the tree waits for services that are in no plan.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a keeper that has nothing left to do may take to end.
const KEEPER_ENDS: Duration = Duration::from_secs(10);

/// Why a tree was not started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// It makes no sense.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// Its socket.
    #[error(transparent)]
    Socket(#[from] BindError),
    /// A child could not be started, and with it the tree: see [`InitialStart`](super::InitialStart). Nothing runs.
    #[error("cannot start {path}: {why}")]
    First {
        /// The child.
        path: String,
        /// Why not, in one clause.
        why: String,
    },
    /// Another program has the directory of the run state.
    #[error("cannot use {}: another program is using it and supervises its services", .0.display())]
    Taken(PathBuf),
    /// Everything else.
    #[error("cannot {what}: {source}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// Why not.
        source: io::Error,
    },
}

/// The kernel is gone: how the tree ended is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot determine how the tree stopped: its dispatcher failed")]
pub struct Lost;

/// A tree that runs; [`Control`] has what can be asked of it. Dropped, it is told to stop, but nobody waits for that: better
/// [`Running::stop`]. One that [outlives the program](Builder::outlive) is left alone then.
pub struct Running {
    control: Control,
    /// Heard of once, told as often as somebody asks.
    end: Option<Result<TreeEnd, Lost>>,
    ended: oneshot::Receiver<TreeEnd>,
    /// Dropped when nobody needs the tree any more.
    needed: Option<oneshot::Sender<()>>,
    /// Dropped by the thread when everything is gone.
    gone: oneshot::Receiver<()>,
}

pub(super) async fn start(mut builder: Builder) -> Result<Running, StartError> {
    let steers = builder.steers.take();
    let prepared = builder.prepare()?;
    prepared.tasks.run_on(tokio::runtime::Handle::current());
    let root = prepared.plan.tree.id.to_string();
    let (begun, begins) = oneshot::channel();
    let (supervised, life) = watch::channel(());
    let (needed, unneeded) = oneshot::channel();
    let (end, ended) = oneshot::channel();
    let (going, gone) = oneshot::channel::<()>();
    let thread = std::thread::Builder::new().name("woodward".to_owned()).spawn(move || {
        let _going = going;
        // A program in C does not ignore SIGPIPE, so a write to a client that has disconnected would kill it. The threads that
        // this one starts inherit the mask, and the program's own threads keep theirs.
        let _ = SigSet::from(Signal::SIGPIPE).thread_block();
        host(prepared, begun, unneeded, Ending { end, supervised });
    });
    thread.map_err(failed("start a thread"))?;
    let Begun { handle, known, kept } =
        begins.await.map_err(|_| failed("start the dispatcher")(io::Error::other("it has failed")))??;
    let control = Control { handle, life };
    if let Some(steers) = steers {
        steers(control.clone());
    }
    let running = Running { control, end: None, ended, needed: Some(needed), gone };
    match running.first_start(&root, known).await {
        Ok(()) => {
            kept.iter().try_for_each(Kept::write).map_err(failed("save the run state"))?;
            Ok(running)
        }
        Err(error) => {
            // How it ended is what the error says.
            let _ = running.stop().await;
            Err(error)
        }
    }
}

/// What the thread says when the tree has begun.
struct Begun {
    handle: Handle,
    /// The last fact of an earlier program.
    known: u64,
    /// What outlives this one.
    kept: Option<Kept>,
}

/// Who is told of the end.
struct Ending {
    end: oneshot::Sender<TreeEnd>,
    /// Dropped with the end, or with the keeper's.
    supervised: watch::Sender<()>,
}

fn failed(what: &'static str) -> impl Fn(io::Error) -> StartError {
    move |source| StartError::Io { what, source }
}

/// The thread: lives as long as anything of the tree does.
fn host(
    prepared: Prepared,
    begun: oneshot::Sender<Result<Begun, StartError>>,
    unneeded: oneshot::Receiver<()>,
    ending: Ending,
) {
    let outlives = prepared.places.outlives;
    let directory = Directory::open(prepared.places.directory.as_deref())
        .map_err(failed("create the directory of the run state"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (directory, runtime) = match (directory, runtime.map_err(failed("start a runtime"))) {
        (Ok(directory), Ok(runtime)) => (directory, runtime),
        (Err(error), _) | (_, Err(error)) => return drop(begun.send(Err(error))),
    };
    let keeper = runtime.block_on(async {
        let (tree, started) = match Hosted::begin(prepared, &directory).await {
            Ok(begun) => begun,
            Err(error) => {
                // Whoever asked may have gone away.
                let _ = begun.send(Err(error));
                return None;
            }
        };
        // A receiver that is gone means that `unneeded` resolves at once.
        let _ = begun.send(Ok(started));
        let keeper = tree.os.keeper();
        tree.serve(outlives, unneeded, ending, &directory.path).await.then_some(keeper)
    });
    // Threads that wait for a name server or a disk are not waited for.
    runtime.shutdown_background();
    match keeper {
        Some(keeper) if keeper == std::process::id() as i32 => os::sweep(&directory.path),
        Some(keeper) => hosted::gone(keeper, KEEPER_ENDS),
        None => {}
    }
}

/// What lives in the thread.
struct Hosted {
    os: Os,
    handle: Handle,
    ended: oneshot::Receiver<Ends>,
    /// Answers on the socket, if there is one.
    server: Option<JoinHandle<io::Result<()>>>,
}

impl Hosted {
    async fn begin(prepared: Prepared, directory: &Directory) -> Result<(Hosted, Begun), StartError> {
        let Prepared { plan, tasks, places } = prepared;
        let state = &directory.path;
        let ways = Ways { keeps: places.outlives, removes: directory.ours };
        let keeper = match hosted::start(state, ways) {
            Ok(keeper) => keeper,
            Err(NoKeeper::Taken) => return Err(StartError::Taken(state.clone())),
            Err(NoKeeper::Impossible(error)) if places.outlives => {
                return Err(failed("start a keeper that outlives this program")(error));
            }
            // Then it is a thread, and services end with an ordinary end of the program only.
            Err(NoKeeper::Impossible(_)) => os::library().map_err(failed("start the keeper's thread"))?,
        };
        let os = Os::connect(keeper, state).await.map_err(|error| match places.outlives {
            // It serves one program at a time.
            true => StartError::Taken(state.clone()),
            false => failed("reach the keeper")(error),
        })?;
        let record_places = Places { console: places.console, ..Places::new(state.clone(), places.history) };
        let record =
            Record::open(record_places, Some(os.clone())).map_err(failed("open the history and logs"))?;
        let known = record.facts("").last().map_or(0, |fact| fact.seq);
        let notify = NotifyServer::open(&os, &state.join("notify"), |_| ());
        let notify = notify.map_err(failed("listen for sd_notify"))?;
        let listener = match &places.socket {
            Some(socket) => {
                Some(UnixListener::from_std(bind(socket, None)?).map_err(failed("listen on the socket"))?)
            }
            None => None,
        };
        let (applied, kept) = match places.outlives {
            true => {
                let (applied, kept) = kept::compare(state, &plan).map_err(failed("save the run state"))?;
                (applied, Some(kept))
            }
            false => Default::default(),
        };
        let kernel_config = KernelConfig {
            faults: Faults::new(false, os.clone(), record.clone(), None),
            os: os.clone(),
            notify: Some(notify),
            record,
            run: places.outlives.then(|| state.clone()),
            evict_within: EVICTION_TIMEOUT,
            applied,
            groups: Groups::default(),
            tasks,
        };
        let (handle, ended) = runtime::start(kernel_config, vec![plan]).await;
        if ended.is_empty() {
            // Its first turn publishes the tree.
            handle.changed(0).await;
        }
        let serve = |listener| tokio::spawn(serve(handle.clone(), listener, ServerConfig::default()));
        let server = listener.map(serve);
        let begun = Begun { handle: handle.clone(), known, kept };
        Ok((Hosted { os, handle, ended, server }, begun))
    }

    /// Until the tree has ended and nobody needs it any more. False: services go on without this program.
    async fn serve(
        self,
        outlives: bool,
        mut unneeded: oneshot::Receiver<()>,
        ending: Ending,
        state: &Path,
    ) -> bool {
        let Hosted { os, handle, ended, server } = self;
        let mut signals = os.signals();
        let is_lost = Cell::new(false);
        let mut ended = pin!(async {
            tokio::select! {
                biased;
                ends = ended => ends.ok().and_then(|ends| ends.into_iter().next()),
                // The keeper was killed, and nobody will hear of any service again.
                () = async { while signals.recv().await.is_some() {} } => {
                    is_lost.set(true);
                    None
                }
            }
        });
        let first = tokio::select! {
            biased;
            first = &mut ended => Some(first),
            _ = &mut unneeded => None,
        };
        let is_needed = first.is_some();
        let over = first.is_some() || !outlives;
        if over {
            let last = match first {
                Some(last) => last,
                None => {
                    handle.shut_down(Who::default());
                    ended.await
                }
            };
            if is_lost.get() {
                let state = state.to_owned();
                // Services that nobody supervises end too. It only fails while this program ends.
                let _ = tokio::task::spawn_blocking(move || os::sweep(&state)).await;
            }
            // Who hears of the end may leave at once.
            handle.record().flush().await;
            // Without an end it is lost; nobody may be there to hear of it.
            let _ = last.map(|(_, how)| ending.end.send(how));
        }
        drop(ending.supervised);
        if is_needed {
            let _ = unneeded.await;
        }
        if let Some(server) = server {
            server.abort();
            // Dropping the server removes its socket.
            let _ = server.await;
        }
        handle.record().close().await;
        os.leave(over);
        // Who hears of a service keeps threads and descriptors of this tree; the program may start many.
        handle.view().rows().for_each(|row| os.forget(&row.path));
        over
    }
}

impl Running {
    /// The whole of the kernel's own interface: requests, the published view, facts and lines.
    pub fn handle(&self) -> &Handle {
        &self.control.handle
    }

    /// To steer and show the tree from elsewhere in the program.
    pub fn control(&self) -> Control {
        self.control.clone()
    }

    /// Resolves when every child is up, or has done its work: true; or when the tree is over before that: false.
    pub async fn ready(&self) -> bool {
        self.control.ready().await
    }

    /// Returns when the tree has come as far as it can without waiting for anybody's readiness. `known`: the last fact of an
    /// earlier program, whose starts are not this one's.
    async fn first_start(&self, root: &str, known: u64) -> Result<(), StartError> {
        let mut statuses = self.control.statuses();
        loop {
            let view = statuses.next().await;
            let mut facts = self.handle().record().facts(root);
            facts.retain(|fact| fact.seq > known);
            if facts.iter().any(|fact| fact.kind == "start_failed" && fact.path == root) {
                let first = facts.iter().rev().find_map(|fact| failure(fact));
                let (path, why) = first.unwrap_or_else(|| (root.to_owned(), "its start failed".to_owned()));
                return Err(StartError::First { path, why });
            }
            if has_begun(&view) {
                return Ok(());
            }
        }
    }

    /// Resolves when the tree has ended by itself: it gave up, or shut down as its significant children had ended.
    ///
    /// # Errors
    /// The kernel failed, or the keeper was killed.
    pub async fn ended(&mut self) -> Result<TreeEnd, Lost> {
        if self.end.is_none() {
            self.end = Some((&mut self.ended).await.map_err(|_| Lost));
        }
        self.end.unwrap_or(Err(Lost))
    }

    /// Stops everything in order and waits until nothing of it is left; how it ended, by itself or now.
    ///
    /// # Errors
    /// The kernel failed, or the keeper was killed.
    pub async fn stop(mut self) -> Result<TreeEnd, Lost> {
        self.handle().shut_down(Who::default());
        let end = self.ended().await;
        self.needed = None;
        // An error is what says that it is gone.
        let _ = (&mut self.gone).await;
        end
    }

    /// Lives until the tree has ended by itself or this program gets SIGTERM or SIGINT, then [stops](Running::stop); another
    /// signal kills what is still there. From the call on these two signals do not end the program any more.
    ///
    /// # Errors
    /// The kernel failed, or the keeper was killed.
    pub async fn stop_on_signals(mut self) -> Result<TreeEnd, Lost> {
        let Ok(mut signals) = asked::stops() else {
            // No descriptor is left: a signal ends the program as before, and with it the services.
            let _ = self.ended().await;
            return self.stop().await;
        };
        tokio::select! {
            _ = self.ended() => return self.stop().await,
            _ = signals.read_u8() => {}
        }
        let control = self.control();
        let mut stop = pin!(self.stop());
        tokio::select! {
            end = &mut stop => return end,
            _ = signals.read_u8() => {}
        }
        control.handle.kill_all();
        stop.await
    }
}

impl Deref for Running {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.control
    }
}

/// Every child that need not wait for the readiness of another one was executed, and none of them could not be.
fn has_begun(view: &View) -> bool {
    let workers = || view.rows().filter(|row| row.kind != Kind::Supervisor);
    let is_on_its_way = |row: &Row| match row.state {
        State::Starting => row.pid.is_none() && row.kind != Kind::Task,
        // With a start that has failed: of what, is heard when that is over.
        State::Stopping => true,
        _ => false,
    };
    let holds_up = |row: &Row| !matches!(row.state, State::Waiting | State::Up | State::Done);
    let waits = workers().any(|row| row.state == State::Waiting);
    match view.rows().next().map(|root| root.state) {
        Some(State::Stopped | State::Parked) => true,
        Some(State::Stopping) | None => false,
        Some(_) => !workers().any(is_on_its_way) && (!waits || workers().any(holds_up)),
    }
}

/// Where the run state is.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    /// Made here, so removed here.
    ours: bool,
}

impl Directory {
    fn open(wanted: Option<&Path>) -> io::Result<Directory> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        if let Some(path) = wanted {
            make(path, true)?;
            // The keeper may be in another directory one day.
            return Ok(Directory { path: fs::canonicalize(path)?, ours: false });
        }
        loop {
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let name = format!("woodward-{}-{count}", std::process::id());
            let path = std::env::temp_dir().join(name);
            match make(&path, false) {
                Ok(()) => return Ok(Directory { path, ours: true }),
                // Left behind by a program that had our number.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// For the owner only: whoever may write there could pretend to be a service.
fn make(path: &Path, recursive: bool) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(recursive).create(path)
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.ours {
            // What is left of it is left in a directory for temporary files.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
