//! `woodward daemon`: the keeper's child, in which everything but the processes lives. Hidden: `woodward run` starts it.
//!
//! One thread. In order: the keeper's channel, the trees, record, socket, kernel; then it waits for signals and for
//! the end of all trees. A failure before the trees run ends `woodward run` with its code; after a restart by the
//! keeper nothing that runs may suffer from it, so the daemon then only ends, and the keeper tries again.

#[cfg(feature = "full")]
pub(crate) mod alerts;
pub(crate) mod capacity;
#[cfg_attr(not(feature = "full"), path = "without_cluster.rs")]
mod member;
mod signals;
pub(crate) mod trees;
pub(crate) mod trial;

use std::cell::{Cell, OnceCell};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Gid;
use sd_notify::NotifyState;
use tokio::net::UnixListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use woodward_engine::Exit;
use woodward_engine::effect::TreeEnd;

use crate::control::{BindError, ServerConfig, Upgrade, bind, serve};
use crate::diagnostic::Diagnostic;
use crate::os::notify::{NotifyServer, UnauthorizedSender};
use crate::os::{self, Os, clock};
use crate::plan::{Plan, accounts};
use crate::record::fact::FactLine;
use crate::record::{Places, Record};
use crate::report::{Code, Failure, say};
use crate::runtime::applied::{Applied, Source};
use crate::runtime::faults::Faults;
use crate::runtime::groups::{GIVEN_TOKEN, Groups, Token, token};
#[cfg(feature = "full")]
use crate::runtime::own_unit::OwnUnit;
use crate::runtime::task::Tasks;
use crate::runtime::view::State;
use crate::runtime::{self, Ends, Handle, KernelConfig, Who};
use crate::settings::{self, Chaos, Flag, Loaded, Setting, Settings};
use crate::tree::Options;
use member::{Joined, Member};
use trees::{Trees, refused};
use trial::Successor;

/// Who is waited for is said after this time.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Whoever started woodward is told of a new state this often at most.
const PAUSE: Duration = Duration::from_secs(1);
/// While it starts or stops, whoever started woodward is asked for more time this often, for three times as long.
const EXTEND: Duration = Duration::from_secs(10);
/// A daemon that fails takes so long at most for its records: the next one waits.
const LAST_WORDS: Duration = Duration::from_millis(200);

/// The daemon itself, started by its keeper.
#[cfg_attr(feature = "full", derive(clap::Args))]
pub struct Args {
    #[cfg_attr(feature = "full", command(flatten))]
    pub(crate) trees: Trees,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) socket: PathBuf,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) run: PathBuf,
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) history: Option<PathBuf>,
    #[cfg_attr(feature = "full", arg(long, value_parser = trees::variable))]
    pub(crate) set: Vec<Flag>,
    /// Whoever started woodward wants to be told (sd_notify)
    #[cfg_attr(feature = "full", arg(long))]
    pub(crate) notified: bool,
}

/// Does it.
pub fn run(args: Args) -> ExitCode {
    // The keeper passes on what is meant for woodward. A unit without `KillMode=` has systemd send it to every process. And a
    // file that may grow no more (`ulimit -f`) is a full disk for who writes it, not the end of every daemon that does.
    let others: SigSet =
        [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGXFSZ].into_iter().collect();
    let _ = others.thread_block();
    let runtime = match os::runtime::lasting() {
        Ok(runtime) => runtime,
        Err(e) => return Failure::new(Code::TryAgain, format!("cannot run: {e}")).report(),
    };
    let code = runtime.block_on(daemon(args));
    // Threads that wait for a name server or a disk are not waited for.
    runtime.shutdown_background();
    code
}

async fn daemon(args: Args) -> ExitCode {
    // Refused, it goes on with what there is.
    let _ = woodward_keeper::raise_descriptors();
    let connected = match os::channel() {
        Ok(channel) => {
            // It may have been removed while the last daemon ran. Without it none could begin, and nobody would look after
            // the services. Whether it can be had shows below.
            let _ = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&args.run);
            Os::connect(channel, &args.run).await
        }
        Err(e) => Err(e),
    };
    let os = match connected {
        Ok(os) => os,
        Err(e) => {
            let failure = Failure::new(Code::Usage, format!("cannot reach the keeper: {e}"));
            return failure.hint("start the daemon with woodward run").report();
        }
    };
    // From the moment the trees run, a failure of this daemon is not theirs.
    let running = Cell::new(!os.found().is_empty());
    let record = OnceCell::new();
    match live(args, &os, &running, &record).await {
        Ok(code) => {
            os.exit(code);
            // At once: whoever stops woodward waits for it, and the kernel takes back the memory of thousands of services
            // faster than they could be dropped one by one.
            std::process::exit(i32::from(code))
        }
        Err(failure) => {
            if let Some(record) = record.get() {
                // Why it fails may be among the last words.
                let _ = tokio::time::timeout(LAST_WORDS, record.flush()).await;
            }
            if !running.get() {
                os.exit(failure.code.number());
            }
            failure.report()
        }
    }
}

/// How a daemon ends that has lived.
enum End {
    /// Everything has ended: woodward does, with this code.
    Code(u8),
    /// This file takes over.
    Replaced(Successor),
}

/// Reads trees and settings as the next daemon of this run will.
pub(crate) fn could_run(args: &Args) -> Result<(), Failure> {
    match Applied::kept(&args.run) {
        Some(applied) => as_applied(&applied)?,
        None => trees::plans(&args.trees)?,
    };
    let loaded = settings::load(&args.set).map_err(refused)?;
    group(&loaded.settings).map(drop)
}

async fn live(args: Args, os: &Os, runs: &Cell<bool>, kept: &OnceCell<Record>) -> Result<u8, Failure> {
    let running = runs.get();
    let cannot = |what: &str, e: std::io::Error| Failure::new(Code::TryAgain, format!("cannot {what}: {e}"));
    let signals = os.signals();
    let Begun { plans, warnings, applied, follows } = begin(&args, running)?;
    if !running {
        warnings.iter().for_each(say);
        capacity::exceeded(&plans).inspect(|warning| say(warning));
        trees::pinned_directory(&plans).inspect(|warning| say(warning));
    }
    let (loaded, spoilt) = settings(&args, follows)?;
    let settings = loaded.settings.clone();
    let mut refused = Vec::from_iter(spoilt.into_iter().chain(loaded.ignored().cloned()));
    let group = match group(&settings) {
        Err(failure) if follows => {
            refused.push(failure.message);
            None
        }
        group => group?,
    };
    #[cfg(feature = "full")]
    let settings = {
        let mut settings = settings;
        refused.extend(alerts::disable_invalid(&mut settings));
        settings
    };
    if !running {
        trees::strict(&plans, &settings)?;
    }
    let member = member::of(&plans, &settings, args.trees.at.as_deref(), os, &args.run).await?;
    let evict_within = settings.evict_within();
    let places = Places { settings: settings.clone(), ..Places::new(args.run.clone(), args.history.clone()) };
    let record = Record::open(places, Some(os.clone()));
    let record = record.map_err(|e| cannot("keep records", e))?;
    let _ = kept.set(record.clone());
    // There is one already only where this runs twice in a program, as in a test.
    let _ = tracing::dispatcher::set_global_default(record.diagnostics());
    for why in refused {
        record.fact(FactLine::note(clock::wall(), 0, "", 0, "settings_refused", why));
    }
    record.keep();
    let listener = bind(&args.socket, group).map_err(|e| {
        let code = if matches!(e, BindError::Running { .. }) { Code::TryAgain } else { Code::NotPermitted };
        Failure::new(code, e.to_string())
    })?;
    let listener = UnixListener::from_std(listener).map_err(|e| cannot("listen", e))?;
    let notify = NotifyServer::open(os, &args.run.join("notify"), report_unauthorized(record.clone()));
    let notify = notify.map_err(|e| cannot("listen for sd_notify", e))?;

    let faults = Faults::new(settings.chaos == Chaos::On, os.clone(), record.clone(), Some(args.run.clone()));
    let kernel_config = KernelConfig {
        faults,
        os: os.clone(),
        notify: Some(notify.clone()),
        record,
        run: Some(args.run.clone()),
        evict_within,
        applied,
        groups: member.as_ref().map_or_else(|| given_token(&plans, &args.run), Member::groups),
        tasks: Tasks::default(),
    };
    #[cfg(feature = "full")]
    let watch = alerts::watch(&settings, os, &kernel_config.record, member.is_some())?;
    let (upgrades, wishes) = unbounded_channel();
    tracing::info!(found = os.found().len(), socket = %args.socket.display(), "the daemon has its records and its socket");
    runs.set(true);
    let (handle, ended) = runtime::start(kernel_config, plans).await;
    #[cfg(feature = "full")]
    watch.iter().for_each(|watch| watch.observe(&handle));
    let mut joined = member.map(|member| member.join(handle.clone(), handle.record().clone()));
    let cluster = joined.as_ref().map(|joined| joined.handle.clone());
    #[cfg(feature = "full")]
    let own_unit = OwnUnit::new(os.clone());
    let known = Arc::new((args.set.clone(), loaded.said.clone()));
    let server_config = ServerConfig {
        group,
        settings: used(&args, loaded.said),
        upgrades: Some(upgrades),
        #[cfg(feature = "full")]
        cluster: cluster.clone(),
        #[cfg(feature = "full")]
        own_unit: Some(own_unit.clone()),
    };
    let server = tokio::spawn(serve(handle.clone(), listener, server_config));
    let leave = cluster.map(|cluster| Box::pin(Joined::leave(cluster)));
    let obey = obey(handle.clone(), signals, os.clone(), args.trees.init, leave, known);
    tokio::spawn(trim(handle.clone()));
    let tell = args.notified.then(|| tokio::spawn(tell(handle.clone(), os.clone())));

    let end = tokio::select! {
        // How the trees ended counts, whatever else has ended by then.
        biased;
        ends = ended => {
            let ends = ends.map_err(|_| Failure::new(Code::TryAgain, "cannot continue: the daemon's dispatcher failed"))?;
            End::Code(code(&ends))
        }
        file = upgraded(wishes, os) => End::Replaced(file),
        _ = obey => return Err(Failure::new(Code::TryAgain, "cannot continue: the keeper has exited")),
        () = failed(&mut joined) => {
            return Err(Failure::new(Code::TryAgain, "cannot continue: this node's cluster task failed"));
        }
    };
    if let End::Code(_) = end {
        os.notify(&[NotifyState::Stopping]);
        notify.close();
    }
    server.abort();
    tell.inspect(|tell| tell.abort());
    // Dropping the server removes its socket.
    let _ = server.await;
    #[cfg(feature = "full")]
    if let (Some(watch), End::Code(_)) = (watch, &end) {
        watch.finish().await;
    }
    handle.record().close().await;
    match end {
        End::Code(code) => {
            #[cfg(feature = "full")]
            own_unit.stop().await;
            Ok(code)
        }
        End::Replaced(successor) => {
            handle.record().save_line_times();
            if successor.is_first_release {
                os.move_back();
            }
            os.replace(successor.file);
            // At once, as if killed: services go on writing, and what is read of it now and not yet written must stay
            // unread for the next daemon.
            std::process::exit(0)
        }
    }
}

/// The groups of a daemon in no cluster of woodward's own. Whoever places its trees may have given it a fencing token.
fn given_token(plans: &[Plan], run: &Path) -> Groups {
    let Some(epoch) = std::env::var(GIVEN_TOKEN).ok().and_then(|text| text.parse().ok()) else {
        return Groups::default();
    };
    let node = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let tokens = plans.iter().filter_map(|plan| {
        let file = token::place(run, &plan.tree.id);
        token::write(&file, epoch).ok()?;
        Some((Arc::from(&*plan.tree.id), Token { epoch, file }))
    });
    Groups::given(&node, tokens)
}

/// Resolves when a file has shown that it can take over; whoever asked has been told.
async fn upgraded(mut wishes: UnboundedReceiver<Upgrade>, os: &Os) -> Successor {
    loop {
        let Some(Upgrade { file, answer }) = wishes.recv().await else { std::future::pending().await };
        let tried = trial::of(&file, os).await;
        // Who asked may have gone away: the wish stands.
        match tried {
            Ok(file) => {
                let _ = answer.send(Ok(()));
                return file;
            }
            Err(problem) => {
                let _ = answer.send(Err(problem));
            }
        }
    }
}

/// What this daemon runs.
struct Begun {
    plans: Vec<Plan>,
    warnings: Vec<Diagnostic>,
    applied: Applied,
    /// It goes on where another daemon was, though nothing may run just now: on a node that stands by, in a back-off.
    follows: bool,
}

fn as_applied(applied: &Applied) -> Result<(Vec<Plan>, Vec<Diagnostic>), Failure> {
    let files = applied.sources().iter().map(|source| (source.file.as_path(), source.vars.as_slice()));
    trees::read(files, &applied.options_as_seen())
}

/// The trees: after an earlier daemon of the same keeper what that one had applied; else what lies on the disk. Services
/// that are found running are compared as if by an apply, so with the environment and the host their run began with:
/// another login, or another invocation by systemd, is no reason to restart them.
fn begin(args: &Args, running: bool) -> Result<Begun, Failure> {
    let earlier = Applied::kept(&args.run);
    if let Some(applied) = earlier.as_ref().filter(|earlier| earlier.is_ours()) {
        let (plans, _) = as_applied(applied)?;
        return Ok(Begun { plans, warnings: Vec::new(), applied: applied.clone(), follows: true });
    }
    let options = match earlier.as_ref().filter(|_| running) {
        Some(earlier) => Options { init: args.trees.init, at: args.trees.at.clone(), ..earlier.options() },
        None => trees::options(&args.trees),
    };
    let files = args.trees.files.iter().map(|file| (file.as_path(), args.trees.vars.as_slice()));
    let (plans, warnings) = match trees::read(files, &options) {
        Ok(read) => read,
        Err(failure) => return as_before(earlier.filter(|_| running), failure),
    };
    let of = |(file, plan): (&PathBuf, &Plan)| Source {
        id: plan.tree.id.to_string(),
        file: trees::absolute(file),
        vars: args.trees.vars.clone(),
    };
    let sources = args.trees.files.iter().zip(&plans).map(of).collect();
    let applied = Applied::new(Some(args.run.clone()), &options, sources);
    let applied = match &earlier {
        Some(earlier) => applied.after(earlier, &plans),
        None => applied,
    };
    if let Err(e) = applied.keep() {
        let message = format!("cannot save the loaded configuration in {}: {e}", args.run.display());
        if !running {
            return Err(Failure::new(Code::TryAgain, message));
        }
        // What runs needs somebody who looks after it, on a full disk too. The next daemon reads anew.
        say(message);
    }
    Ok(Begun { plans, warnings, applied, follows: running })
}

/// A tree file was spoilt before the keeper died: what runs needs somebody who looks after it all the same.
fn as_before(earlier: Option<Applied>, failure: Failure) -> Result<Begun, Failure> {
    let Some((applied, (plans, _))) = earlier.and_then(|earlier| {
        let plans = as_applied(&earlier).ok()?;
        Some((earlier.taken_over(), plans))
    }) else {
        return Err(failure);
    };
    say("the last applied configuration stays in effect; fix the file, then run woodward apply");
    // Without it the next daemon comes here again.
    let _ = applied.keep();
    Ok(Begun { plans, warnings: Vec::new(), applied, follows: true })
}

/// What holds for this daemon. One that follows another must not fail because a file was spoilt meanwhile: it goes on
/// with what the last one had, and says so.
fn settings(args: &Args, follows: bool) -> Result<(Loaded, Option<String>), Failure> {
    let kept = args.run.join("settings.json");
    let why = match settings::load(&args.set) {
        Ok(loaded) => {
            // Without it the next daemon would end on a spoilt file, and the keeper try again until it is mended.
            // In one stroke: a full disk leaves what the last one had.
            let new = kept.with_extension("new");
            let write = |json| std::fs::write(&new, json).and_then(|()| std::fs::rename(&new, &kept));
            let _ = serde_json::to_vec(&loaded.said).map(write);
            return Ok((loaded, None));
        }
        Err(why) => why,
    };
    let last = || settings::again(&serde_json::from_slice::<Vec<Setting>>(&std::fs::read(&kept).ok()?).ok()?);
    match last().filter(|_| follows) {
        Some(loaded) => Ok((loaded, Some(format!("keeping the previous settings: {}", why.0.join("; "))))),
        None => Err(refused(why)),
    }
}

/// Who is let in besides the owner.
fn group(settings: &Settings) -> Result<Option<Gid>, Failure> {
    let name = &settings.socket_group;
    if name.is_empty() {
        return Ok(None);
    }
    match accounts::group(name) {
        Ok(Some(group)) => Ok(Some(Gid::from_raw(group))),
        _ => {
            let message = format!(
                "cannot grant access to group {name} (setting `socket_group`): the group does not exist"
            );
            Err(Failure::new(Code::Config, message))
        }
    }
}

/// What this daemon goes by: the settings, and the places that follow from them and from flags.
fn used(args: &Args, mut all: Vec<Setting>) -> Vec<Setting> {
    let text = |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
    let places =
        [("socket", Some(&args.socket)), ("run state", Some(&args.run)), ("history", args.history.as_ref())];
    let setting_of = |(key, path): (&str, _)| Setting {
        key: key.to_owned(),
        value: text(path),
        origin: "in use".to_owned(),
    };
    all.extend(places.map(setting_of));
    all
}

/// A record of messages that were not obeyed: of the first, the second, the fourth and so on, so that a flood of them
/// floods nothing else.
fn report_unauthorized(record: Record) -> impl FnMut(UnauthorizedSender) + Send {
    let mut count = 0u64;
    move |UnauthorizedSender { pid, uid }| {
        count += 1;
        if count.is_power_of_two() {
            let text = format!(
                "ignored a message from an unauthorized process: pid {pid}, user {uid} ({count} so far)"
            );
            record.fact(FactLine::note(clock::wall(), 0, "", 0, "stranger", text));
            record.keep();
        }
    }
}

/// The exit code: of the first essential child, else 1 if a tree gave up.
fn code(ends: &Ends) -> u8 {
    let essential = ends.iter().find_map(|(_, how)| match how {
        TreeEnd::Essential(exit) => Some(*exit),
        _ => None,
    });
    match essential {
        Some(Exit::Code(code)) => u8::try_from(code).unwrap_or(1),
        Some(Exit::Signal(number)) => u8::try_from(128 + number).unwrap_or(1),
        Some(Exit::Reason(reason)) => u8::from(!reason.is_normal()),
        Some(Exit::Unknown) => 1,
        None => u8::from(
            ends.iter().any(|(_, how)| matches!(how, TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot)),
        ),
    }
}

/// Resolves when this node's part in a cluster has failed: what runs goes on, and the next daemon takes the part up again.
async fn failed(joined: &mut Option<Joined>) {
    match joined {
        Some(joined) => joined.failed().await,
        None => std::future::pending().await,
    }
}

/// The first signal stops everything in order, the second kills; a node leaves its cluster first. Returns when there is
/// no keeper any more.
async fn obey(
    handle: Handle,
    mut signals: UnboundedReceiver<i32>,
    os: Os,
    init: bool,
    leave: Option<impl Future<Output = ()> + Unpin>,
    known: Arc<(Vec<Flag>, Vec<Setting>)>,
) {
    loop {
        match signals.recv().await {
            Some(signal) if signals::stops(signal) => break,
            Some(libc::SIGHUP) => {
                if init {
                    signals::pass_on(&handle, libc::SIGHUP).await;
                }
                drop(tokio::spawn(reload(handle.clone(), os.clone(), known.clone())));
            }
            Some(signal) if signals::pass_on(&handle, signal).await => break,
            Some(_) => {}
            None => return,
        }
    }
    os.notify(&[NotifyState::Stopping]);
    let mut impatient = false;
    if let Some(mut leave) = leave {
        impatient = loop {
            tokio::select! {
                () = &mut leave => break false,
                signal = signals.recv() => match signal {
                    Some(libc::SIGHUP) => {}
                    Some(signal) if signals::stops(signal) || signals::pass_on(&handle, signal).await => break true,
                    Some(_) => {}
                    None => return,
                },
            }
        };
    }
    handle.shut_down(Who { by: "a signal".to_owned(), text: None });
    if impatient {
        handle.kill_all();
    }
    let patience = tokio::time::sleep(TIMEOUT);
    tokio::pin!(patience);
    let mut told = false;
    loop {
        tokio::select! {
            signal = signals.recv() => match signal {
                Some(libc::SIGHUP) => {}
                Some(signal) if signals::stops(signal) || signals::pass_on(&handle, signal).await => handle.kill_all(),
                Some(_) => {}
                None => return,
            },
            () = &mut patience, if !told => {
                let waited_for = waited_for(&handle);
                told = !waited_for.is_empty();
                if told {
                    say(format_args!("waiting for {waited_for}; send the signal again to kill"));
                }
                // Nobody was just being stopped, or the view does not show it yet.
                patience.as_mut().reset(tokio::time::Instant::now() + TIMEOUT);
            }
        }
    }
}

/// SIGHUP: every tree from where it was read last. What comes of it is said, and whoever started woodward told.
async fn reload(handle: Handle, os: Os, known: Arc<(Vec<Flag>, Vec<Setting>)>) {
    // Whoever sent the signal takes no answer that is older than it.
    let now = NotifyState::monotonic_usec_now();
    os.notify(&[Some(NotifyState::Reloading), now.ok()].into_iter().flatten().collect::<Vec<_>>());
    match handle.apply(None, Vec::new(), false, Who { by: "SIGHUP".to_owned(), text: None }).await {
        Ok(reloads) => {
            for reload in reloads {
                say(format_args!("applied {}: {}", reload.forecast.tree, reload.forecast.count()));
                if let Some(done) = reload.done {
                    // A tree that ends meanwhile says so itself.
                    let _ = done.await;
                }
            }
        }
        Err(refused) => {
            say(&refused);
            let text = refused.to_string();
            let last = text.lines().last().unwrap_or_default().to_owned();
            handle.record().fact(FactLine::note(clock::wall(), 0, "", 0, "apply_refused", last));
            handle.record().keep();
        }
    }
    let told = tokio::task::spawn_blocking(move || tell_of_settings(&known.0, &known.1));
    // It waits for nothing but a disk.
    let _ = told.await;
    os.notify(&[NotifyState::Ready]);
}

/// A daemon reads its settings when it begins: whoever has changed some and reloads is told who will go by them.
fn tell_of_settings(flags: &[Flag], known: &[Setting]) {
    match settings::load(flags) {
        Ok(Loaded { said, .. }) => {
            let is_other = |now: &&Setting| {
                known.iter().any(|before| before.key == now.key && before.value != now.value)
            };
            let changed: Vec<&str> = said.iter().filter(is_other).map(|now| now.key.as_str()).collect();
            if !changed.is_empty() {
                let changed = changed.join(", ");
                say(format_args!(
                    "changed settings are not in effect yet: {changed}; run woodward upgrade to apply them"
                ));
            }
        }
        Err(refused) => say(format_args!("warning: {refused}")),
    }
}

/// The children that are being stopped: `acs/a, acs/b and 7 more`.
fn waited_for(handle: &Handle) -> String {
    let view = handle.view();
    let mut rows = view.rows().filter(|row| row.state == State::Stopping && row.strategy.is_none());
    let first: Vec<&str> = rows.by_ref().take(3).map(|row| row.path.as_str()).collect();
    match rows.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Tells whoever started woodward how things are, and asks for time while they are not yet, or no more, up.
async fn tell(handle: Handle, os: Os) {
    let mut facts = handle.record().follow_facts();
    let mut last = String::new();
    loop {
        // The view comes a little after the facts, and there may be no other fact for days.
        handle.caught_up().await;
        let (line, settled) = head(&handle);
        if line != last {
            os.notify(&[NotifyState::Status(&line)]);
            last = line;
        }
        if !settled {
            os.notify(&[NotifyState::ExtendTimeoutUsec(3 * EXTEND.as_micros() as u32)]);
        }
        let fact = facts.recv();
        if settled {
            // An overrun is news as well; a closed channel is the end.
            if matches!(fact.await, Err(tokio::sync::broadcast::error::RecvError::Closed)) {
                return;
            }
        } else {
            // Whether something happened or the time is over, there is something to say.
            let _ = tokio::time::timeout(EXTEND, fact).await;
        }
        tokio::time::sleep(PAUSE).await;
        facts = facts.resubscribe();
    }
}

/// Gives memory back that only the start needed, once everything is up, or a minute later, if something will not come up; and
/// what an apply has needed, after each of them.
async fn trim(handle: Handle) {
    for _ in 0..60 {
        tokio::time::sleep(PAUSE).await;
        if head(&handle).1 {
            break;
        }
    }
    loop {
        woodward_keeper::trim_memory();
        handle.reloaded().await;
        // The answer is still being read.
        tokio::time::sleep(PAUSE).await;
    }
}

/// All trees in one line, and whether nothing of them is on its way up or down.
fn head(handle: &Handle) -> (String, bool) {
    let (up, all, settled) = handle.count();
    (format!("{up} of {all} up"), settled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_spoilt_meanwhile_do_not_end_a_daemon_that_follows_another_without_services() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("t.toml");
        std::fs::write(&file, "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n").expect("a file");
        let args = |set: &str| Args {
            trees: Trees { files: vec![file.clone()], vars: Vec::new(), at: None, init: false },
            socket: dir.path().join("socket"),
            run: dir.path().to_path_buf(),
            history: None,
            set: vec![trees::variable(set).expect("a setting")],
            notified: false,
        };
        let start = |set: &str| {
            let begun = begin(&args(set), false).unwrap_or_else(|failure| panic!("{failure}"));
            settings(&args(set), begun.follows).map(|(_, why)| why.is_some()).map_err(|failure| failure.code)
        };
        assert_eq!(start("chaos=perhaps"), Err(Code::Config), "nobody was there before");
        std::fs::remove_file(dir.path().join("applied.json")).expect("what it kept");
        assert_eq!(start("chaos=on"), Ok(false));
        assert_eq!(start("chaos=perhaps"), Ok(true));
        let full = Args { run: dir.path().join("nowhere"), ..args("chaos=on") };
        assert!(begin(&full, false).is_err());
        assert!(begin(&full, true).is_ok(), "services that were found are looked after");
    }
}
