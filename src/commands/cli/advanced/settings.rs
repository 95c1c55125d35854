//! `woodward settings`: shows each setting and where its value comes from.

use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;
use woodward_host::settings::{self, Flag, Loaded, Setting, keys};
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::{Target, invalid_response, query_each, warn_if_silent};
use woodward_server::daemon::alerts;
use woodward_server::daemon::trees::{cannot_read_settings, variable};

use crate::ui::style::width;

/// Show the daemon's settings and where each value comes from
///
/// For a running daemon, these are the values in effect. If a file or the
/// environment has changed since the daemon started, a line marked `now` shows
/// the value that a new daemon would use.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Print a JSON array with one object per daemon
    #[arg(long)]
    json: bool,
    /// Override a setting, as `run --set` would
    #[arg(long, value_name = "KEY=VALUE", value_parser = variable)]
    set: Vec<Flag>,
    #[command(flatten)]
    target: Target,
}

/// The settings of a running daemon, or those that a new daemon would use.
#[derive(Debug, Serialize)]
struct DaemonSettings {
    /// The trees of the daemon, or empty if no daemon is running.
    trees: Vec<String>,
    /// The socket of the daemon, or `None` if no daemon is running.
    socket: Option<PathBuf>,
    settings: Vec<SettingRow>,
}

/// One setting of a daemon.
#[derive(Debug, Serialize)]
struct SettingRow {
    #[serde(flatten)]
    setting: Setting,
    /// The value that a new daemon would use, if it differs.
    now: Option<Setting>,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(print(&args))
}

/// Ends the warning about a daemon that does not respond.
const NO_RESPONSE_NOTE: &str = "its settings are not shown";

fn print(args: &Args) -> Result<Code, Failure> {
    let mut here = settings::load(&args.set).map_err(cannot_read_settings)?;
    here.said = here.said.into_iter().map(Setting::masked).collect();

    let alerts = alerts::disable_invalid(&mut here.settings);
    for why in &alerts {
        report::print_stderr(format_args!("warning: {why}"));
    }
    let code = if alerts.is_empty() && here.ignored().next().is_none() {
        Code::Done
    } else {
        Code::Config
    };
    for doubt in here.doubtful.iter().chain(&alerts::missing_sendmail(&here.settings)) {
        report::print_stderr(format_args!("warning: {doubt}"));
    }

    let daemons = match args.target.client() {
        Ok(client) => {
            warn_if_silent(&client, NO_RESPONSE_NOTE);
            query_each(client.endpoints(), NO_RESPONSE_NOTE, |endpoint| {
                settings_of_daemon(&client, endpoint, &here)
            })?
        }
        Err(failure) if failure.code == Code::NoDaemon && !args.target.has_explicit_socket() => {
            vec![settings_without_daemon(here)]
        }
        Err(failure) => return Err(failure),
    };

    if args.json {
        let text =
            serde_json::to_string_pretty(&daemons).map_err(|error| invalid_response(&error))?;
        report::print(&(text + "\n"));
        return Ok(code);
    }

    let texts: Vec<String> = daemons.iter().map(format_settings).collect();
    report::print(&texts.join("\n"));
    Ok(code)
}

fn settings_without_daemon(here: Loaded) -> DaemonSettings {
    let settings = here.said.into_iter().map(|setting| SettingRow { setting, now: None }).collect();
    DaemonSettings { trees: Vec::new(), socket: None, settings }
}

fn settings_of_daemon(
    client: &Client,
    endpoint: &Endpoint,
    here: &Loaded,
) -> Result<DaemonSettings, Failure> {
    let all = client.call(endpoint, requests::Settings)?;
    let line = |setting: Setting| {
        // A value from `--set` overrides the files and the environment, so it is not compared with
        // them.
        let now = here.said.iter().find(|now| now.key == setting.key);
        let now =
            now.filter(|now| now.value != setting.value && setting.origin != "--set").cloned();
        SettingRow { setting, now }
    };
    let settings = all.into_iter().map(line).collect();
    Ok(DaemonSettings {
        trees: endpoint.daemon.trees.clone(),
        socket: Some(endpoint.socket.clone()),
        settings,
    })
}

fn format_settings(status: &DaemonSettings) -> String {
    let mut out = match &status.socket {
        Some(socket) => format!("{} at {}\n", status.trees.join(", "), socket.display()),
        None => "woodward is not running; a new daemon would use these settings:\n".to_owned(),
    };
    let key = keys::names().map(str::len).max().unwrap_or_default();
    let value = status.settings.iter().map(|line| width(value_or_dash(&line.setting.value)));
    let value = value.max().unwrap_or_default().min(24);

    let row = |label: String, setting: &Setting| {
        [label, value_or_dash(&setting.value).to_owned(), setting.origin.clone()]
    };
    let mut rows = Vec::new();
    for SettingRow { setting, now } in &status.settings {
        rows.push(row(setting.key.clone(), setting));
        if let Some(now) = now {
            rows.push(row(format!("{:>key$}", "now"), now));
        }
    }
    out.extend(layout::table(2, [Column::Fixed(key), Column::Fixed(value), Column::Left], &rows));
    out
}

fn value_or_dash(value: &str) -> &str {
    if value.is_empty() { "-" } else { value }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_shown_with_its_origin_and_pending_change() {
        let setting = |value: &str, origin: &str| Setting {
            key: "history_keep".to_owned(),
            value: value.to_owned(),
            origin: origin.to_owned(),
        };
        let line = SettingRow {
            setting: setting("7", "default"),
            now: Some(setting("3", "/etc/woodward/woodward.toml:4")),
        };
        let status = DaemonSettings {
            trees: vec!["acs".to_owned()],
            socket: Some(PathBuf::from("/run/woodward/acs.sock")),
            settings: vec![line],
        };
        insta::assert_snapshot!(format_settings(&status), @r"
        acs at /run/woodward/acs.sock
          history_keep            7  default
                             now  3  /etc/woodward/woodward.toml:4
        ");
    }
}
