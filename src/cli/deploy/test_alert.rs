//! `woodward test-alert`: has the daemon send a test alert, and prints the answer of each channel.

use std::process::ExitCode;
use std::time::Duration;

use hyper::Method;
use tokio::time::timeout;

use crate::alert::TestResult;
use crate::control::client::{self, Endpoint};
use crate::control::message::Problem;
use crate::control::target::{Target, invalid_response};
use crate::net::http;
use crate::util::report::{self, Code, Failure};

/// How long to wait for a daemon, which gives each channel 30 seconds.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Send a test alert through every channel and show the answers
///
/// The daemon sends the alert, with its own settings, user and environment.
/// Each channel gets one attempt of at most 30 seconds. The exit code is 0 only
/// if every channel has accepted the alert.
#[derive(clap::Args)]
pub struct Args {
    /// Print a JSON array with one object per channel
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    report::end(send(&args))
}

fn send(args: &Args) -> Result<Code, Failure> {
    let client = args.target.client()?;

    let mut all = Vec::new();
    let mut text = String::new();
    let mut is_unconfigured = false;

    for endpoint in client.endpoints() {
        let results = client.wait(ask(endpoint))?;
        if client.endpoints().len() > 1 {
            let note = if results.is_empty() { " no alert channel is configured" } else { "" };
            text += &format!("{}:{note}\n", endpoint.daemon.trees.join(", "));
        }
        for result in &results {
            let verdict = if result.accepted { "accepted" } else { "FAILED" };
            text += &format!("{:<13}  {verdict:<8}  {}\n", result.channel, result.answer);
        }

        is_unconfigured |= results.is_empty();
        all.extend(results);
    }

    if all.is_empty() {
        return Err(Failure::new(Code::Config, "cannot send a test alert: no alert channel is configured")
            .hint("set mail_to, webhook or alert_command in woodward.toml, then run woodward upgrade"));
    }

    if args.json {
        text = serde_json::to_string_pretty(&all).map_err(|error| invalid_response(&error))? + "\n";
    }
    report::print(&text);

    if let Some(silent) = client.silent() {
        return Err(silent.clone().into());
    }
    Ok(if !is_unconfigured && all.iter().all(|result| result.accepted) { Code::Done } else { Code::Failed })
}

async fn ask(endpoint: &Endpoint) -> Result<Vec<TestResult>, Problem> {
    let answer = async {
        let response = client::open(Method::POST, &endpoint.socket, "/v1/test-alert").await?;
        let body = http::whole(response.into_body()).await.map_err(|why| {
            Problem::with_code(Code::TryAgain, format!("cannot read the daemon's response: {why}"))
        })?;
        serde_json::from_slice(&body).map_err(|error| invalid_response(&error))
    };
    match timeout(TIMEOUT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(client::silent(&endpoint.socket, TIMEOUT).await),
    }
}
