//! The actions of `supervisorctl` that show or clear logs.

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::Value;
use woodward_host::record::Line;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, IntoRoute};
use woodward_server::control::rpc::RpcFault;

use super::connection::Connection;
use super::print_line;
use super::processes::{or_all, select, usage_error};

/// The number of bytes that `tail` and `maintail` print by default.
const TAIL_BYTES: usize = 1600;
/// The time between two reads of `maintail -f`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns the offset of the last `bytes` of a log.
fn from_end(bytes: usize) -> Value {
    (-i64::try_from(bytes).unwrap_or(i64::MAX)).into()
}

pub(super) fn clear(connection: &Connection, names: &[&str]) -> Result<u8, Failure> {
    if names.is_empty() {
        return usage_error("clear requires a process name", 1);
    }

    let all = connection.processes()?;
    let mut code = 0;
    for name in or_all(names) {
        let Some(selection) =
            select(&all, name).ok().filter(|found| !found.is_many || *name == "all")
        else {
            print_line(format_args!("{name}: ERROR (no such process)"));
            code = 1;
            continue;
        };

        for name in selection.processes.iter().map(|info| info.full_name()) {
            let is_cleared =
                connection.call("supervisor.clearProcessLogs", &[name.as_str().into()])?.is_ok();
            print_line(format_args!(
                "{name}: {}",
                if is_cleared { "cleared" } else { "ERROR (failed)" }
            ));
            if !is_cleared {
                code = 1;
            }
        }
    }
    Ok(code)
}

pub(super) fn maintail(connection: &Connection, arguments: &[&str]) -> Result<u8, Failure> {
    let bytes = match arguments {
        [] | ["-f"] => Some(TAIL_BYTES),
        [option] => option.strip_prefix('-').and_then(|bytes| bytes.parse().ok()),
        _ => return usage_error("too many arguments", 1),
    };
    let Some(bytes) = bytes else {
        return usage_error(&format!("bad argument {}", arguments.concat()), 1);
    };

    let read = |offset: Value| connection.call("supervisor.readLog", &[offset, 0.into()]);
    print_file("supervisord", &read, bytes, arguments == ["-f"])
}

/// Returns the text of a log file from an offset on.
type Read<'r> = &'r dyn Fn(Value) -> Result<Result<Value, RpcFault>, Failure>;

/// Prints the last `bytes` of a log file and, if it `follows`, everything that is added.
fn print_file(name: &str, read: Read<'_>, bytes: usize, follows: bool) -> Result<u8, Failure> {
    let Ok(Value::String(text)) = read(if follows { 0.into() } else { from_end(bytes) })? else {
        print_line(format_args!("{name}: ERROR (no log file)"));
        return Ok(1);
    };
    if !follows {
        print_output(&(text + "\n"));
        return Ok(0);
    }

    print_line("==> Press Ctrl-C to exit <==");
    print_output(&String::from_utf8_lossy(&text.as_bytes()[text.len().saturating_sub(bytes)..]));
    let mut offset = text.len();
    loop {
        Client::pause(POLL_INTERVAL);
        // The last known byte is read again. If it is gone, the file has been rotated or cleared.
        let known = offset.min(1);
        let text = read((offset - known).into())?.unwrap_or_default();
        match text.as_str().and_then(|text| text.get(known..)) {
            Some(new) => {
                print_output(new);
                offset += new.len();
            }
            None => offset = 0,
        }
        report::exit_if_output_closed();
    }
}

pub(super) fn tail(connection: &Connection, arguments: &[&str]) -> Result<u8, Failure> {
    let (option, rest) = match arguments {
        [option, rest @ ..] if option.starts_with('-') => (Some(&option[1..]), rest),
        rest => (None, rest),
    };
    let (name, stream) = match rest {
        [name] => (name, "stdout".to_owned()),
        [name, stream] => (name, stream.to_lowercase()),
        _ => {
            return usage_error(
                if rest.is_empty() { "too few arguments" } else { "too many arguments" },
                1,
            );
        }
    };
    if stream != "stdout" && stream != "stderr" {
        return usage_error(&format!("bad channel '{stream}'"), 1);
    }
    let Ok(bytes) =
        option.filter(|option| *option != "f").map_or(Ok(TAIL_BYTES), str::parse::<usize>)
    else {
        return usage_error(&format!("bad argument -{}", option.unwrap_or_default()), 1);
    };

    let all = connection.processes()?;
    let found = select(&all, name)
        .ok()
        .filter(|found| !found.is_many)
        .and_then(|found| found.processes.first().copied());
    let Some(process) = found else {
        print_line(format_args!("{name}: ERROR (no such process name)"));
        return Ok(1);
    };

    let method = if stream == "stdout" {
        "supervisor.readProcessStdoutLog"
    } else {
        "supervisor.readProcessStderrLog"
    };
    let read = |offset: Value| connection.call(method, &[(*name).into(), offset, 0.into()]);
    let Connection::Local(local) = connection else {
        return print_file(name, &read, bytes, option == Some("f"));
    };
    let Some((path, _)) = local.service_of(process).filter(|(_, logs)| logs.contains(&stream))
    else {
        print_line(format_args!("{name}: ERROR (no log file)"));
        return Ok(1);
    };

    let follows = option == Some("f");
    if follows {
        print_line("==> Press Ctrl-C to exit <==");
    }

    let bytes = if bytes == 0 { usize::MAX } else { bytes };
    let file = requests::OutputStream::named(&stream);
    let request =
        requests::Logs { file, n: Some(bytes), follow: follows, ..requests::Logs::of(path) };
    let from_file = local.client.follow(&local.endpoint, request.read_as(), |json| {
        print_output(&serde_json::from_str::<String>(json).unwrap_or_default());
        report::exit_if_output_closed();
        Ok(())
    });
    match from_file {
        Ok(()) => {
            print_line("");
            return Ok(0);
        }
        // Output such as that to `/dev/stdout` is only in memory, and a file may appear only with
        // the first start.
        Err(problem) if problem.code == Code::Usage || follows && problem.code == Code::Failed => {}
        Err(problem) => {
            print_line(format_args!("{name}: ERROR ({})", problem.message));
            return Ok(1);
        }
    }

    // Lines have no stream if both streams go to the same place.
    let text_of =
        |line: Line| line.stream.is_none_or(|own| own == stream).then(|| line.text + "\n");
    if follows {
        local.client.follow(&local.endpoint, requests::Logs::of(path).following(), |json| {
            print_output(&serde_json::from_str(json).ok().and_then(text_of).unwrap_or_default());
            report::exit_if_output_closed();
            Ok(())
        })?;
        return Ok(0);
    }

    let lines = local.client.call(
        &local.endpoint,
        requests::Logs { n: Some(u32::MAX as usize), ..requests::Logs::of(path) },
    )?;
    let text: String = lines.into_iter().filter_map(text_of).collect();
    print_output(
        &(String::from_utf8_lossy(&text.as_bytes()[text.len().saturating_sub(bytes)..]) + "\n"),
    );
    Ok(0)
}

/// Prints a program's output. A script gets it unchanged, as from the real `supervisorctl`.
fn print_output(text: &str) {
    if std::io::stdout().is_terminal() {
        report::print(text)
    } else {
        report::print_unfiltered(text)
    }
}
