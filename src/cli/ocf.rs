//! `woodward ocf ACTION`: a tree as a resource of Pacemaker. `units/ocf/tree` is the agent, which only calls this.
//!
//! | action | does | 0 means |
//! |---|---|---|
//! | `start` | runs the tree, and waits for all of it | everything is up |
//! | `stop` | stops it in order, and ends what a killed woodward left | nothing is left |
//! | `monitor` | asks the daemon | it runs, and nothing is wrong; 190: woodward is at it; 1: it gave up; 7: it does not run |
//! | `reload`, `reload-agent` | applies the file anew | what had to change has |
//!
//! `start` leaves a process behind, `woodward ocf host`, the parent of `woodward run`. When the tree gives up, that one leaves a
//! note, and whichever action of Pacemaker's is at work tells it at once: `start`, or the recurring `monitor`, which watches for
//! [`WATCH`]. Only such an action can give the reason that `crm_mon` shows. If none comes, `host` fails the resource from outside.
//!
//! The fencing token is a number in Pacemaker's own register that only rises: one node writes it, which may start the tree
//! since no other one runs it. It is written before anything starts.
#![allow(
    clippy::disallowed_methods,
    reason = "a verb of Pacemaker's, which is no daemon, runs Pacemaker's tools"
)]

use std::fs::{self, File, TryLockError};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use super::detach::until_up;
use super::run::id_of;
use super::target::{self, Target};
use super::{detach, last, page, shutdown, sweep};
use crate::control::client::{Client, Endpoint, encode};
use crate::control::places::Host;
use crate::daemon::trees::{self, Trees};
use crate::os::clock;
use crate::pacemaker::config::times;
use crate::pacemaker::tools::{self, tool};
use crate::plan::Plan;
use crate::record::condition::{Condition, Report, Status};
use crate::record::fact::FactLine;
use crate::record::kinds::FactKind;
use crate::report::{Code, Failure, print, say};
use crate::runtime::groups::GIVEN_TOKEN;
use crate::runtime::view::{Kind, State};

/// A keeper whose daemon has just died has another one within this time.
const MAX_DAEMON_ABSENCE: Duration = Duration::from_secs(5);
/// Between two looks.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// So long a recurring monitor stays to see whether the tree gives up.
const WATCH: Duration = Duration::from_secs(10);
/// The next one begins within this time, if there is any.
const MAX_MONITOR_ABSENCE: Duration = Duration::from_secs(3);
/// When woodward has ended, its host says why within this time, on a busy machine too.
const MAX_HOST_SILENCE: Duration = Duration::from_secs(20);
/// A stop that Pacemaker is about to cut off says so long before what does not end.
const LAST_WORDS: Duration = Duration::from_secs(3);

/// Run an action of the resource agent `ocf:woodward:tree`
#[derive(clap::Args)]
pub struct Args {
    #[arg(value_parser = ["start", "stop", "monitor", "status", "validate-all", "meta-data", "reload", "reload-agent", "host"])]
    action: String,
}

/// How an action ends: the numbers are OCF's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rc {
    Success = 0,
    Generic = 1,
    Args = 2,
    Installed = 5,
    Configured = 6,
    NotRunning = 7,
    Degraded = 190,
}

/// An ending and, unless all is well, its reason: `crm_mon` shows it.
type Outcome = Result<(), (Rc, String)>;

/// Does it.
pub fn run(args: &Args) -> ExitCode {
    let outcome = match args.action.as_str() {
        "meta-data" => {
            print(&meta_data());
            Ok(())
        }
        action => Agent::here().and_then(|agent| match action {
            "start" => agent.start(),
            "stop" => agent.stop(),
            "validate-all" => agent.plan().map(drop),
            "reload" | "reload-agent" => agent.reload(),
            "host" => agent.host(),
            _ => {
                agent.watch();
                agent.monitor()
            }
        }),
    };
    let rc = match outcome {
        Ok(()) => Rc::Success,
        Err((rc, reason)) => {
            // One line: Pacemaker looks for it by its beginning.
            say(format_args!("ocf-exit-reason:{}", reason.replace('\n', "; ")));
            rc
        }
    };
    ExitCode::from(rc as u8)
}

/// The resource, as Pacemaker hands it over in the environment.
#[derive(Clone)]
struct Agent {
    tree: PathBuf,
    vars: Vec<(String, String)>,
    id: String,
    resource: String,
}

fn given(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// How long Pacemaker lets this action take.
fn allowed() -> Option<Duration> {
    given("OCF_RESKEY_CRM_meta_timeout")?.parse().ok().map(Duration::from_millis)
}

/// Where what the agent has to remember lies: it is gone with the boot.
fn directory(host: &Host) -> &Path {
    let directory = host.runtime.iter().find(|directory| directory.is_dir()).or(host.runtime.first());
    directory.map_or(Path::new("/run"), PathBuf::as_path)
}

impl Agent {
    fn here() -> Result<Agent, (Rc, String)> {
        let Some(tree) = given("OCF_RESKEY_tree").map(PathBuf::from) else {
            return Err((
                Rc::Configured,
                "the parameter `tree` is missing: set it to the path of a tree file".to_owned(),
            ));
        };
        let words = given("OCF_RESKEY_vars").unwrap_or_default();
        let wrong = |why: &str| (Rc::Configured, format!("the parameter `vars` cannot be read: {why}"));
        let words = shlex::split(&words).ok_or_else(|| wrong("a quote is never closed"))?;
        let vars =
            words.iter().map(|word| trees::variable(word).map_err(|why| wrong(&format!("{word}: {why}"))));
        let vars = vars.collect::<Result<Vec<_>, _>>()?;
        let resource = given("OCF_RESOURCE_INSTANCE").unwrap_or_default();
        let mut agent = Agent { id: String::new(), tree, vars, resource };
        // What was started is what has to be stopped, whatever has become of the file.
        let started = fs::read_to_string(agent.started(&target::host())).ok();
        agent.id = started.or_else(|| id_of(&agent.tree)).unwrap_or_default();
        // A name made of variables; without its file nothing can run, and the question is only whether something does.
        if agent.id.is_empty() && agent.tree.exists() {
            agent.id = agent.plan()?.tree.id.to_string();
        }
        Ok(agent)
    }

    fn trees(&self) -> Trees {
        Trees { files: vec![self.tree.clone()], vars: self.vars.clone(), at: None, init: false }
    }

    fn plan(&self) -> Result<Plan, (Rc, String)> {
        if !self.tree.exists() {
            return Err((Rc::Installed, format!("{} does not exist on this node", self.tree.display())));
        }
        // What is wrong has been said on standard error, with its places.
        let (plans, _) = trees::plans(&self.trees()).map_err(|failure| (Rc::Args, failure.message))?;
        plans.into_iter().next().ok_or_else(|| (Rc::Args, "it contains no tree".to_owned()))
    }

    /// The daemon that runs the tree.
    fn daemon<'c>(&self, client: &'c Client) -> Option<&'c Endpoint> {
        client.endpoints().iter().find(|endpoint| endpoint.daemon.trees.contains(&self.id))
    }

    /// The keeper that has the run state of this tree.
    fn keeper(&self, host: &Host) -> Option<i32> {
        host.kept(None).remove(&self.id)?.run.as_deref().and_then(woodward_keeper::served)
    }

    fn file(&self, host: &Host, end: &str) -> PathBuf {
        directory(host).join(format!("{}.{end}", self.id))
    }

    /// The file with the name of the tree that this resource has started.
    fn started(&self, host: &Host) -> PathBuf {
        let name =
            if self.resource.is_empty() { self.tree.display().to_string() } else { self.resource.clone() };
        directory(host).join(format!("{}.ocf", name.replace('/', "+")))
    }

    /// Woodward has ended, and its host, which holds this lock as long as it lives, has yet to say why.
    fn is_ending(&self, host: &Host) -> bool {
        let hosted = || {
            let started = File::open(self.started(host));
            started.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
        };
        self.keeper(host).is_none() && !self.file(host, "gave-up").exists() && hosted()
    }

    /// Waits until the host of a woodward that has ended has said why.
    fn hear_host(&self, host: &Host) {
        let end = clock::now() + MAX_HOST_SILENCE;
        while self.is_ending(host) && clock::now() < end {
            Client::pause(RETRY_DELAY);
        }
    }

    /// A recurring monitor of a tree that runs waits for it to give up: Pacemaker ends the wait itself when it wants something else.
    fn watch(&self) {
        let host = target::host();
        let recurs = given("OCF_RESKEY_CRM_meta_interval").is_some_and(|ms| ms != "0");
        if !recurs || self.id.is_empty() || self.keeper(&host).is_none() {
            return;
        }
        let gave_up = self.file(&host, "gave-up");
        let end = clock::now() + allowed().map_or(WATCH, |allowed| WATCH.min(allowed / 2));
        while clock::now() < end && !gave_up.exists() {
            Client::pause(RETRY_DELAY);
        }
    }

    fn monitor(&self) -> Outcome {
        let host = target::host();
        let not_running = || (Rc::NotRunning, format!("{} is not running", self.id));
        if self.id.is_empty() {
            return Err(not_running());
        }
        let begun = clock::now();
        loop {
            if let Ok(client) = Target::any().client()
                && let Some(daemon) = self.daemon(&client)
                && let Ok(report) = client.get::<Report>(daemon, &format!("/v1/status/{}", encode(&self.id)))
            {
                // One that has given up is about to be gone: its last words say more.
                if report.rows.first().is_some_and(|root| root.state == State::Stopping)
                    && clock::now() < begun + MAX_DAEMON_ABSENCE
                {
                    Client::pause(RETRY_DELAY);
                    continue;
                }
                return judge(&report);
            }
            // A daemon that has just died is followed by another one.
            let patience = match self.keeper(&host) {
                Some(_) => MAX_DAEMON_ABSENCE,
                None if self.is_ending(&host) => MAX_HOST_SILENCE,
                None => Duration::ZERO,
            };
            if clock::now() >= begun + patience {
                break;
            }
            Client::pause(RETRY_DELAY);
        }
        if let Ok(why) = fs::read_to_string(self.file(&host, "gave-up")) {
            if is_asked_by_pacemaker() {
                let _ = fs::write(self.file(&host, "told"), "");
            }
            return Err((Rc::Generic, why.trim().to_owned()));
        }
        if self.keeper(&host).is_some() {
            return Err((Rc::Generic, format!("the daemon of {} does not respond", self.id)));
        }
        let kept = host.kept(None).remove(&self.id).unwrap_or_default();
        match kept.run.as_deref().map(woodward_keeper::noted).unwrap_or_default().len() {
            0 => Err(not_running()),
            left => Err((
                Rc::Generic,
                format!(
                    "the woodward process of {} was killed; {left} of its services are still running",
                    self.id
                ),
            )),
        }
    }

    fn start(&self) -> Outcome {
        let plan = self.plan()?;
        let host = target::host();
        let failed = |what: &str, error: &std::io::Error| {
            (Rc::Generic, format!("cannot start {}: {what}: {error}", self.id))
        };
        let (gave_up, stopping) = (self.file(&host, "gave-up"), self.file(&host, "stopping"));
        let starting = self.file(&host, "starting");
        let running = Target::any().client().is_ok_and(|client| self.daemon(&client).is_some());
        let mut child = None;
        if !running {
            let _ = (fs::remove_file(&gave_up), fs::remove_file(&stopping));
            let _ = fs::remove_file(self.file(&host, "told"));
            let places =
                host.places(&plan.tree.id, None, None).map_err(|error| (Rc::Generic, error.to_string()))?;
            fs::write(self.started(&host), &self.id).map_err(|e| failed("cannot save its name", &e))?;
            fs::write(&starting, "").map_err(|e| failed("cannot record its start", &e))?;
            let history = places.history.as_deref().filter(|history| history.is_dir());
            let token = self.next_token(history.unwrap_or(&places.run))?;
            let (_, log) =
                detach::log(&places).map_err(|(_, error)| failed("cannot open its log", &error))?;
            let errors = log.try_clone().map_err(|e| failed("cannot open its log", &e))?;
            let program = std::env::current_exe().map_err(|e| failed("cannot run woodward", &e))?;
            let mut command = Command::new(program);
            command.args(["ocf", "host"]).env(GIVEN_TOKEN, token.to_string());
            // Pacemaker kills the process group of an action that takes too long, and waits for its output to be closed.
            command.process_group(0).stdin(Stdio::null()).stdout(log).stderr(errors);
            child = Some(command.spawn().map_err(|e| failed("woodward", &e))?);
        }
        let target = Target::any();
        let found = loop {
            let found = until_up(Some(&self.id), &target, Duration::ZERO, || {
                let status = child.as_mut()?.try_wait().ok().flatten()?;
                Some(status.code().unwrap_or(1))
            });
            if !matches!(&found, Ok(Ok(found)) if found.up.up) {
                self.hear_host(&host);
            }
            let lives = child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
            match &found {
                // Its daemon takes its time, and what an earlier one has said is not about this start.
                Ok(Err(failure)) if failure.code == Code::NoDaemon && lives && !gave_up.exists() => {}
                _ => break found,
            }
        };
        // What has given up before that has left it to this start to tell.
        let why = fs::read_to_string(&gave_up).ok().filter(|_| !running);
        if why.is_some() {
            let _ = fs::write(self.file(&host, "told"), "");
        }
        let _ = fs::remove_file(&starting);
        if let Some(why) = why {
            return Err((Rc::Generic, why.trim().to_owned()));
        }
        if is_asked_by_pacemaker() && matches!(&found, Ok(Ok(found)) if found.up.up) {
            self.leave_word("");
        }
        match found {
            // Everything in it was done, and nothing stays.
            Err(0) => Ok(()),
            Err(_) => Err((Rc::Generic, format!("{} did not start", self.id))),
            Ok(found) => match found.map(|found| found.failure()) {
                Ok(None) => Ok(()),
                Ok(Some(failure)) | Err(failure) => Err((Rc::Generic, failure.message)),
            },
        }
    }

    /// What cannot be ended is a failure, with its name, just before Pacemaker cuts the stop off: the node is fenced either way.
    fn stop(&self) -> Outcome {
        if self.id.is_empty() {
            return Ok(());
        }
        let Some(within) = allowed() else { return self.end() };
        let (tell, told) = mpsc::channel();
        let agent = self.clone();
        // Nobody listens any more when the time is over.
        std::thread::spawn(move || drop(tell.send(agent.end())));
        let patience = within.saturating_sub(LAST_WORDS).max(within / 2);
        told.recv_timeout(patience).unwrap_or_else(|_| Err((Rc::Generic, self.what_does_not_end())))
    }

    fn what_does_not_end(&self) -> String {
        let rows = Target::any().client().ok().and_then(|client| {
            let daemon = self.daemon(&client)?;
            client.get::<Report>(daemon, &format!("/v1/status/{}", encode(&self.id))).ok()
        });
        let (now, zone) = (clock::wall(), clock::zone(clock::wall()));
        let is_left =
            |status: &Status<'_>| status.row.kind != Kind::Supervisor && status.row.state == State::Stopping;
        rows.iter()
            .flat_map(Report::iter)
            .find(is_left)
            .map_or(format!("{} does not stop", self.id), |status| {
                format!("{} does not stop: {}", status.row.path, page::how(status, now, zone))
            })
    }

    fn end(&self) -> Outcome {
        let host = target::host();
        let failed = |failure: Failure| (Rc::Generic, failure.message);
        let (gave_up, stopping) = (self.file(&host, "gave-up"), self.file(&host, "stopping"));
        // Its end is asked for: no failure to be told.
        let _ = fs::write(&stopping, "");
        let end = clock::now() + MAX_DAEMON_ABSENCE;
        loop {
            // One that ends by itself just now breaks off in the middle of its answer.
            let asked = match Target::any().client() {
                Ok(client) => self.daemon(&client).map(|daemon| shutdown::end(&client, daemon, false)),
                Err(_) => None,
            };
            match asked {
                Some(Ok(())) => break,
                Some(Err(failure)) if clock::now() > end => return Err(failed(failure)),
                None if self.keeper(&host).is_none() || clock::now() > end => {
                    // It has ended by itself: what is said of that later would be taken for the next start's.
                    self.hear_host(&host);
                    break;
                }
                _ => Client::pause(RETRY_DELAY),
            }
        }
        let kept = host.kept(None).remove(&self.id).unwrap_or_default();
        if let Some(state) = &kept.run {
            sweep::ended(state, Duration::from_secs(10)).map_err(failed)?;
        }
        let _ = (fs::remove_file(&gave_up), fs::remove_file(self.started(&host)));
        Ok(())
    }

    fn reload(&self) -> Outcome {
        let program =
            std::env::current_exe().map_err(|e| (Rc::Generic, format!("cannot find this program: {e}")))?;
        let mut command = Command::new(program);
        command.arg("apply").arg(&self.tree);
        self.vars.iter().for_each(|(name, value)| {
            command.arg("--var").arg(format!("{name}={value}"));
        });
        let told = command
            .output()
            .map_err(|e| (Rc::Generic, format!("cannot apply {}: {e}", self.tree.display())))?;
        let why = String::from_utf8_lossy(&told.stderr).trim().to_owned();
        if told.status.success() { Ok(()) } else { Err((Rc::Generic, why)) }
    }

    /// The parent of `woodward run`, until that ends.
    fn host(&self) -> Outcome {
        let program = std::env::current_exe().map_err(|e| (Rc::Generic, e.to_string()))?;
        let mut command = Command::new(program);
        command.arg("run").arg(&self.tree);
        self.vars.iter().for_each(|(name, value)| {
            command.arg("--var").arg(format!("{name}={value}"));
        });
        let (begun, host) = (clock::wall(), target::host());
        // See `is_ending`. Shared: the host of the start before this one may not have ended yet.
        let _alive = File::open(self.started(&host)).and_then(|file| file.lock_shared().map(|()| file));
        let status = command.status().map_err(|e| (Rc::Generic, e.to_string()))?;
        if status.success() || self.file(&host, "stopping").exists() {
            return Ok(());
        }
        let why = self.last_words(begun).unwrap_or_else(|| format!("{} ended: {status}", self.id));
        // It is there with all of its words or not at all: whoever waits for it reads it at once.
        let (gave_up, new) = (self.file(&host, "gave-up"), self.file(&host, "gives-up"));
        let kept = fs::write(&new, format!("{why}\n")).and_then(|()| fs::rename(&new, &gave_up));
        if !self.resource.is_empty() && is_asked_by_pacemaker() {
            self.leave_word(&why);
            // Without the file a stop or another start has settled it.
            let is_told = || {
                let marks = ["starting", "told", "stopping"];
                (kept.is_ok() && !gave_up.exists()) || marks.iter().any(|end| self.file(&host, end).exists())
            };
            let end = clock::now() + MAX_MONITOR_ABSENCE;
            while !is_told() && clock::now() < end {
                Client::pause(RETRY_DELAY);
            }
            if is_told() {
                return Ok(());
            }
            let node = node();
            let mut words = vec!["--fail", "--resource", &self.resource];
            if let Some(node) = &node {
                words.extend(["--node", node]);
            }
            tool("crm_resource", &words).map_err(|why| (Rc::Generic, why))?;
        }
        Ok(())
    }

    /// Beside the node, where `crm_mon -A` and `woodward cluster why` find it; empty: it is forgotten. A failure that was told
    /// from outside has no reason of its own in Pacemaker.
    fn leave_word(&self, why: &str) {
        let name = tools::last_words(&self.id);
        let mut words = vec!["--name", &name, "--update", why];
        let node = node();
        if let Some(node) = &node {
            words.extend(["--node", node]);
        }
        // It is only told.
        let _ = tool("attrd_updater", &words);
    }

    /// Why the tree gave up, from what it has recorded: `acs gave up: acs/web ended: exit 1`.
    fn last_words(&self, begun: u64) -> Option<String> {
        let mut known = last::known(None, false).into_iter();
        let all = known.find(|last| last.rows.iter().any(|row| row.path == self.id))?.all;
        let mut facts = all.iter().rev().take_while(|fact| fact.at >= begun);
        let end = facts.find(|fact| fact.is(FactKind::TreeEnded) && fact.path == self.id)?;
        let is_cause = |fact: &&FactLine| {
            matches!(fact.kind(), FactKind::Ended | FactKind::StartFailed | FactKind::Sick)
                && !fact.flag("asked")
        };
        let cause = facts.filter(is_cause).find(|fact| fact.path != self.id);
        let why = cause.map_or(end.text.clone(), |cause| format!("{} {}", cause.path, cause.text));
        Some(format!("{} gave up: {why}", self.id))
    }

    /// A number that no earlier start of this tree has had, on any node.
    fn next_token(&self, directory: &Path) -> Result<u64, (Rc, String)> {
        let own = directory.join("fencing-token");
        let last = fs::read_to_string(&own).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let none = |why| (Rc::Generic, format!("cannot start {}: no fencing token: {why}", self.id));
        let known = if is_asked_by_pacemaker() { tools::token(&self.id).map_err(none)? } else { 0 };
        let next = last.max(known) + 1;
        if is_asked_by_pacemaker() {
            tools::set_token(&self.id, next).map_err(none)?;
        }
        let kept = fs::write(&own, format!("{next}\n"));
        kept.map_err(|e| (Rc::Generic, format!("cannot start {}: {}: {e}", self.id, own.display())))?;
        Ok(next)
    }
}

/// Maps the conditions of a running tree to the result of `monitor`. The result is at worst "degraded", because Pacemaker
/// must not recover a tree while woodward is still within its restart limits.
fn judge(report: &Report) -> Outcome {
    let (now, zone) = (clock::wall(), clock::zone(clock::wall()));
    let troubled = |Status { row, verdict }: &Status<'_>| {
        row.kind != Kind::Supervisor
            && verdict.condition != Condition::Healthy
            && !row.manual
            && row.held.is_none()
    };
    let describe = |status: Status<'_>| format!("{}: {}", status.row.path, page::how(status, now, zone));
    let mut told = report.iter().filter(troubled).map(describe);
    let root = report.iter().next().filter(|root| root.verdict.condition.stays_down());
    let first = told.next().or_else(|| root.map(describe));
    match (first, told.count()) {
        (None, _) => Ok(()),
        (Some(one), 0) => Err((Rc::Degraded, one)),
        (Some(one), more) => Err((Rc::Degraded, format!("{one}; and {more} more"))),
    }
}

/// This node, as Pacemaker calls it.
fn node() -> Option<String> {
    let asked = || tool("crm_node", &["--name"]).ok().map(|name| name.trim().to_owned());
    given("OCF_RESKEY_CRM_meta_on_node").or_else(asked)
}

/// Whether a cluster calls, and not a person or a test of the agent.
fn is_asked_by_pacemaker() -> bool {
    given("OCF_RESKEY_crm_feature_set").is_some()
}

/// What the agent is and takes, in the words of OCF 1.0, which every Pacemaker and every tester of agents knows: `reload` there
/// is what 1.1 calls `reload-agent`, for parameters that are not unique. With a tree that can be read its time-outs are that tree's.
fn meta_data() -> String {
    let plan = given("OCF_RESKEY_tree").and_then(|_| Agent::here().ok()).and_then(|agent| agent.plan().ok());
    let (start, stop) = plan.map_or((120, 120), |plan| times(&plan, &mut Vec::new()));
    format!(
        r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="tree" version="{version}">
<version>1.0</version>
<longdesc lang="en">
Runs a woodward supervision tree as one resource. woodward handles start order, readiness and restarts inside the tree.
When the tree exceeds its restart limit, the resource fails on this node and Pacemaker moves it.
</longdesc>
<shortdesc lang="en">A woodward supervision tree</shortdesc>
<parameters>
<parameter name="tree" unique="1" required="1">
<longdesc lang="en">The path of the tree file, which must be the same on all nodes.</longdesc>
<shortdesc lang="en">tree file</shortdesc>
<content type="string"/>
</parameter>
<parameter name="vars" unique="0">
<longdesc lang="en">Variables of the tree as NAME=VALUE, separated by spaces and quoted as in a shell.</longdesc>
<shortdesc lang="en">variables</shortdesc>
<content type="string" default=""/>
</parameter>
<parameter name="program">
<longdesc lang="en">The path of the woodward program, if it is not in PATH.</longdesc>
<shortdesc lang="en">program</shortdesc>
<content type="string" default="woodward"/>
</parameter>
</parameters>
<actions>
<action name="start" timeout="{start}s"/>
<action name="stop" timeout="{stop}s"/>
<action name="monitor" timeout="30s" interval="1s" depth="0"/>
<action name="reload" timeout="{start}s"/>
<action name="validate-all" timeout="20s"/>
<action name="meta-data" timeout="5s"/>
</actions>
</resource-agent>
"#,
        version = env!("CARGO_PKG_VERSION"),
    )
}
