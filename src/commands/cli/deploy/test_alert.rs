//! `woodward test-alert`: has the daemon send a test alert, or sends it itself if no daemon runs.
//! It prints the answer of each channel.

use std::process::ExitCode;
use std::time::Duration;

use woodward_host::settings;
use woodward_model::plan::accounts;
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::alert::TestResult;
use woodward_server::control::api::requests;
use woodward_server::control::client::call_within;
use woodward_server::control::target::{Target, invalid_response};
use woodward_server::daemon::alerts::tester_without_daemon;
use woodward_server::daemon::trees::cannot_read_settings;

/// How long to wait for a daemon, which gives each channel 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Send a test alert through every channel and show the answers
///
/// The daemon sends the alert, with its own settings, user and environment.
/// If no daemon runs, as on a host with native units, this command sends it.
/// Each channel gets one attempt of at most 30 seconds. The exit code is 0 only
/// if every channel has accepted the alert.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Print a JSON array with one object per channel
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(send(&args))
}

fn send(args: &Args) -> Result<Code, Failure> {
    // A daemon that was named with `--socket` must answer.
    let may_send_here = args.target.socket() == Target::any().socket();
    let client = match args.target.client() {
        Err(failure) if failure.code == Code::NoDaemon && may_send_here => {
            return print_results(args, vec![(String::new(), send_here()?)], "");
        }
        client => client?,
    };

    let mut senders = Vec::new();
    for endpoint in client.endpoints() {
        let results = client.wait(call_within(TIMEOUT, &endpoint.socket, requests::TestAlert))?;
        senders.push((endpoint.daemon.trees.join(", "), results));
    }

    let code = print_results(args, senders, ", then run woodward upgrade")?;
    client.silent().map_or(Ok(code), |silent| Err(silent.clone()))
}

/// Sends the alert with the settings of this process.
fn send_here() -> Result<Vec<TestResult>, Failure> {
    let cannot =
        |why: String| Failure::new(Code::Failed, format!("cannot send a test alert: {why}"));
    let loaded = settings::load(&[]).map_err(cannot_read_settings)?;
    let tester = tester_without_daemon(loaded).map_err(cannot)?;

    let uid = nix::unistd::geteuid().as_raw();
    let operator = accounts::name_or_id(uid);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();

    Ok(runtime.map_err(|error| cannot(error.to_string()))?.block_on(tester.run(&operator)))
}

/// Prints the results of each sender, which is named by its trees. `then` is what makes new
/// settings apply.
fn print_results(
    args: &Args,
    senders: Vec<(String, Vec<TestResult>)>,
    then: &str,
) -> Result<Code, Failure> {
    let all: Vec<&TestResult> = senders.iter().flat_map(|(_, results)| results).collect();
    if all.is_empty() {
        return Err(Failure::new(
            Code::Config,
            "cannot send a test alert: no alert channel is configured",
        )
        .hint(format!(
            "set mail_to, webhook or alert_command in {}{then}",
            woodward_host::settings::file_to_edit()
        )));
    }

    let mut text = String::new();
    for (trees, results) in &senders {
        if senders.len() > 1 {
            let note = if results.is_empty() { " no alert channel is configured" } else { "" };
            text += &format!("{trees}:{note}\n");
        }
        let mut rows = Vec::new();
        for result in results {
            let verdict = if result.accepted { "accepted" } else { "FAILED" };
            rows.push([result.channel.clone(), verdict.to_owned(), result.answer.clone()]);
        }
        text.extend(layout::table(0, [Column::Fixed(13), Column::Fixed(8), Column::Left], &rows));
    }

    if args.json {
        text = serde_json::to_string_pretty(&all).map_err(|error| invalid_response(&error))? + "\n";
    }
    report::print(&text);

    let is_configured = senders.iter().all(|(_, results)| !results.is_empty());
    Ok(if is_configured && all.iter().all(|result| result.accepted) {
        Code::Done
    } else {
        Code::Failed
    })
}
