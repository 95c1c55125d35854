//! `supervisorctl`: parses the command line, and runs one action.

use std::collections::VecDeque;
use std::path::Path;

use super::connection::Connection;
use super::{Known, VERSION, find_file, groups, parse_options, print_line, processes};
use crate::control::message::Problem;

const HELP: &str = "\
Usage: supervisorctl [-c FILE] [-s unix://SOCKET] ACTION [ARGUMENTS]

This is woodward. NAME is a process, GROUP:PROCESS, GROUP:* or all.

  status [NAME]...                      Show the state of processes
  start|stop|restart NAME...            Control processes
  signal SIGNAL NAME...                 Send a signal
  pid [NAME]...                         Print the ID of the daemon or of processes
  tail [-f|-BYTES] NAME [stdout|stderr] Show recent output
  reread                                Show how the file differs from the groups
  update [GROUP]...                     Apply these differences
  add|remove GROUP...                   Add a group, or remove a stopped one
  avail                                 List the processes of the file
  reload                                Stop everything and start from the file
  shutdown                              Stop everything and exit
  version                               Print the emulated version of supervisor";

/// The credentials are ignored, because the daemon checks the user of the connecting process.
const OPTIONS: [Known; 5] = [
    ('c', "configuration", true),
    ('s', "serverurl", true),
    ('u', "username", true),
    ('p', "password", true),
    ('h', "help", false),
];

/// An action, which prints its results and returns the exit code.
type Action = fn(&Connection, &[&str]) -> Result<u8, Problem>;

pub(super) fn run(mut args: VecDeque<String>) -> Result<u8, String> {
    woodward_keeper::first::unblock();
    let options = parse_options(&mut args, &OPTIONS)?;
    // supervisorctl accepts an action and its arguments as one argument too.
    let words: Vec<&str> = args.iter().flat_map(|arg| arg.split_whitespace()).collect();
    if options.contains_key("help") || words.first() == Some(&"help") {
        print_line(HELP);
        return Ok(0);
    }

    let (&name, arguments) =
        words.split_first().ok_or("no action was given, and there is no interactive shell")?;
    // The second value is the exit code if the daemon is not running.
    let (action, unreachable): (Action, u8) = match name {
        "status" => (processes::status, 4),
        "start" => (processes::start, 7),
        "stop" => (processes::stop, 7),
        "restart" => (processes::restart, 7),
        "signal" => (processes::signal, 7),
        "pid" => (processes::pid, 7),
        "tail" => (processes::tail, 7),
        "version" => (version, 7),
        "reread" => (groups::reread, 1),
        "update" => (groups::update, 1),
        "add" => (groups::add, 1),
        "remove" => (groups::remove, 1),
        "avail" => (groups::avail, 1),
        "reload" => (groups::reload, 1),
        "shutdown" => (groups::shutdown, 1),
        _ => {
            print_line(format_args!("*** Unknown syntax: {}", words.join(" ")));
            return Ok(1);
        }
    };

    if !arguments.is_empty() && matches!(name, "version" | "reread" | "avail" | "reload" | "shutdown") {
        print_line(format_args!("Error: {name} accepts no arguments"));
        return Ok(1);
    }

    let given = options.get("configuration");
    let file = if given.is_some() { Some(find_file(given)?) } else { find_file(None).ok() };
    let socket = options.get("serverurl").map_or(Ok(None), |url| socket_of(url))?;
    let (code, problem) = match Connection::open(socket, file.as_deref(), given.is_some()) {
        Ok(connection) => match action(&connection, arguments) {
            Ok(code) => return Ok(code),
            Err(problem) => (1, problem),
        },
        Err(problem) => (unreachable, problem),
    };

    print_line(format_args!("ERROR: {}", problem.error));
    Ok(code)
}

/// Returns the socket of a server URL, or `None` for an HTTP server on this host, which stands for the local
/// daemon.
fn socket_of(url: &str) -> Result<Option<&Path>, String> {
    let host = url.strip_prefix("http://").and_then(|rest| rest.split([':', '/']).next());
    match url.strip_prefix("unix://") {
        Some(socket) => Ok(Some(Path::new(socket))),
        None if matches!(host, Some("localhost" | "127.0.0.1")) => Ok(None),
        None => Err(format!(
            "cannot connect to {url}: woodward does not use XML-RPC; run supervisorctl on that host"
        )),
    }
}

fn version(_: &Connection, _: &[&str]) -> Result<u8, Problem> {
    print_line(VERSION);
    Ok(0)
}
