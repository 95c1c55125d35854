//! `woodward upgrade`: switches running daemons and keepers to a new binary.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use woodward_host::os::{clock, procfs};
use woodward_host::record::events::typed::Notice;
use woodward_host::record::format::printable;
use woodward_model::plan::accounts;
use woodward_model::util::report::{Code, Failure, end, print, print_stderr};
use woodward_model::util::values::shell_quote;
use woodward_model::util::version::describe;
use woodward_server::control::api::{Daemon, requests};
use woodward_server::control::client::{Client, Endpoint, IntoRoute, replaceable_daemon_pid};
use woodward_server::control::target::Target;

use crate::cli::deploy::cluster::Membership;
use crate::operations::wait::{Timeout, WaitMonitor, attempts};
use crate::systemd::generator::kept_modes;

/// The time between two checks of whether the new daemon responds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long the new daemon may take to answer, unless `--timeout` is given.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Switch to a new woodward binary without stopping services
///
/// The new daemon rereads the settings. So this command also loads an edited
/// woodward.toml, even if the binary is the same. A cluster node first tries the
/// settings against etcd, and afterwards waits for a confirmed heartbeat.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The new binary [default: the binary that runs this command]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    target: Target,
}

/// Runs the command. The selected daemons are upgraded one after the other.
pub(crate) fn run(args: Args) -> ExitCode {
    end(upgrade(&args))
}

fn upgrade(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::start("upgrade", &args.timeout);
    let cannot = |why: String| Failure::new(Code::Failed, format!("cannot upgrade: {why}"));

    let file = match &args.file {
        Some(file) => std::path::absolute(file),
        None => std::env::current_exe(),
    };
    let file = file.map_err(|e| cannot(e.to_string()))?;
    let inode = |path: &Path| std::fs::metadata(path).map(|meta| (meta.dev(), meta.ino()));
    let wanted = inode(&file).map_err(|e| cannot(format!("{}: {e}", file.display())))?;

    if !args.target.has_explicit_socket() {
        name_other_users(&file);
        kept_modes::record_missing();
    }

    let client = args.target.client()?;
    let mut code = Code::Done;
    let mut left_out = |failure: Failure| {
        code = failure.code;
        print_stderr(failure.render());
    };

    for endpoint in client.endpoints() {
        let membership = Membership::of(&client, endpoint);
        let began = clock::wall();
        wait.waiting_for(format!("the daemon to test {}", file.display()));
        let request = requests::Upgrade { file: file.display().to_string() };
        let asked = client.follow(endpoint, request.read_as(), |_| Ok(()));
        let lives =
            || client.call(endpoint, requests::About).is_ok_and(|d| d.pid == endpoint.daemon.pid);
        if let Err(mut problem) = asked
            && lives()
        {
            // The daemon refused and keeps running unchanged. The other daemons are still upgraded,
            // so the error must say which one it is about.
            if client.endpoints().len() > 1 {
                let trees = endpoint.daemon.trees.join(", ");
                problem.message = format!("{trees}: {}", problem.message);
            }
            left_out(problem);
            continue;
        }

        wait.waiting_for("the new daemon to respond");
        let timeout = args.timeout.timeout.unwrap_or(TIMEOUT);
        let Some(daemon) = wait_for_new_daemon(&client, endpoint, timeout) else {
            let why =
                format!("{}: the new daemon is not responding", endpoint.daemon.trees.join(", "));
            left_out(cannot(why).hint("see the standard error of woodward run"));
            continue;
        };

        let trees = daemon.trees.join(", ");

        // The PID that the daemon reports is that of another process if it runs in another PID
        // namespace.
        let pid = client.wait(replaceable_daemon_pid(&endpoint.socket));
        let running = pid.and_then(|pid| inode(&procfs::of(pid).path("exe")).ok());
        if running.is_some_and(|running| running != wanted) {
            let why = format!("{trees}: the keeper could not execute {}", file.display());
            left_out(
                cannot(why)
                    .hint("see the standard error of woodward run; the services are unaffected"),
            );
            continue;
        }

        if let Some(membership) = membership {
            wait.waiting_for("etcd to confirm a heartbeat of the new daemon");
            if let Err(failure) = membership.await_heartbeat(&client, endpoint, timeout) {
                left_out(failure);
                continue;
            }
        }

        let [before, after] =
            [&endpoint.daemon, &daemon].map(|d| describe(&d.woodward, d.commit.as_deref()));
        print(&format!(
            "{trees}: woodward {before} replaced by {after}, daemon pid {}\n",
            daemon.pid
        ));
        print_takeover_warnings(&client, endpoint, began);
    }

    // A daemon that does not respond was not upgraded.
    if let Some(silent) = client.silent() {
        left_out(silent.clone());
    }
    Ok(code)
}

/// Repeats what the new daemon has logged about variables that services no longer get, and about
/// one-shots that are no longer retried.
fn print_takeover_warnings(client: &Client, endpoint: &Endpoint, since: u64) {
    let events = client
        .call_or_warn(endpoint, requests::Events::default(), "the warnings of the new daemon")
        .unwrap_or_default();
    for event in events.iter().filter(|it| it.at >= since && it.part::<Notice<'_>>().environment) {
        print_stderr(format_args!("warning: {}", printable(&event.text)));
    }
}

/// Tells root which users have daemons of their own. Root does not search their directories for
/// daemons.
fn name_other_users(file: &Path) {
    for uid in woodward_server::control::target::host().other_users() {
        let user = accounts::user_numbered(uid)
            .ok()
            .flatten()
            .map_or_else(|| format!("#{uid}"), |user| user.name);
        let command =
            ["sudo", "-i", "-u", &user, &file.display().to_string(), "upgrade"].map(str::to_owned);
        print_stderr(format_args!(
            "note: the daemons of {user} are not upgraded; run {}",
            shell_quote(&command)
        ));
    }
}

/// Waits for the daemon that replaces this one. Returns `None` after `timeout`.
fn wait_for_new_daemon(client: &Client, endpoint: &Endpoint, timeout: Duration) -> Option<Daemon> {
    let answers = attempts(POLL_INTERVAL, timeout).map(|()| client.call(endpoint, requests::About));
    answers.flatten().find(|daemon| daemon.pid != endpoint.daemon.pid)
}
