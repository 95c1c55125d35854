//! `woodward chaos`.

use woodward_model::util::report;
use woodward_model::util::values::quantities;
use woodward_runtime::faults::Kind;
use woodward_server::control::target::Target;

use crate::chaos::{Options, chaos};
use std::process::ExitCode;
use std::time::Duration;

/// Inject faults into a running tree and verify recovery
#[derive(clap::Args)]
#[command(after_help = "Faults: kill, kill-one, kill-all, hang, slow-start, exec-failure, flood.")]
pub(crate) struct Args {
    /// The tree, or a subtree of it
    tree: String,
    /// Random seed; the same seed gives the same faults
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// How long to inject faults
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = quantities::duration)]
    time: Duration,
    /// Inject faults only into this child or subtree [repeatable]
    #[arg(long, value_name = "PATH")]
    on: Vec<String>,
    /// Fault rate, such as 6/m, 1/s or 100/h
    #[arg(long, value_name = "N/TIME", default_value = "6/m", value_parser = parse_rate)]
    rate: Duration,
    /// Inject only these kinds of fault
    #[arg(long, value_name = "KIND,KIND", value_delimiter = ',', value_parser = parse_fault_kind)]
    faults: Vec<Kind>,
    /// Kill the daemon too
    #[arg(long)]
    daemon: bool,
    /// Timeout for each recovery
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = quantities::duration)]
    patience: Duration,
    /// Print the schedule without injecting faults
    #[arg(long)]
    dry_run: bool,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Parses a rate such as `6/m` into the mean time between two faults.
fn parse_rate(text: &str) -> Result<Duration, String> {
    let (count, unit) = text.split_once('/').ok_or("expected a rate such as 6/m")?;
    let seconds = match unit {
        "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3600.0,
        _ => return Err("expected a number per s, m or h".to_owned()),
    };
    let count: f64 = count.parse().map_err(|_| "expected a number per s, m or h".to_owned())?;
    if !(count > 0.0 && count / seconds <= 100.0) {
        return Err("the rate must be above 0 and at most 100/s".to_owned());
    }
    Duration::try_from_secs_f64(seconds / count).map_err(|error| error.to_string())
}

fn parse_fault_kind(text: &str) -> Result<Kind, String> {
    Kind::named(text).filter(|kind| *kind != Kind::Daemon).ok_or_else(|| "no such fault".to_owned())
}

/// Runs the command. The exit code is 0 only if no invariant was violated.
pub(crate) fn run(args: Args) -> ExitCode {
    let Args { tree, seed, time, on, rate, faults, daemon, patience, dry_run, json, target } = args;
    let options = Options {
        tree,
        seed,
        time,
        on,
        interval: rate,
        faults,
        daemon,
        timeout: patience,
        dry_run,
        json,
    };
    report::end(target.client().and_then(|client| chaos(&client, &options)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_parsed_as_faults_per_time_unit() {
        assert_eq!(parse_rate("6/m"), Ok(Duration::from_secs(10)));
        assert_eq!(parse_rate("2/s"), Ok(Duration::from_millis(500)));
        assert!(
            parse_rate("6").is_err()
                && parse_rate("0/s").is_err()
                && parse_rate("1000/s").is_err()
                && parse_rate("1/d").is_err()
        );
    }
}
