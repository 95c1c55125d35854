//! `supervisorctl`: parses the command line, and runs one action or those on standard input.

use std::collections::VecDeque;

use woodward_model::import::direct::asked_here;
use woodward_model::import::supervisord::own::OwnSettings;
use woodward_model::plan::supervisord::with_program_names;
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_server::control::rpc;

use super::connection::{Connection, Server};
use super::{Known, VERSION, find_file, groups, logs, parse_options, print_line, processes};

const HELP: &str = "\
Usage: supervisorctl [-c FILE] [-s unix://SOCKET | -s http://HOST:PORT]
                     [-u USER] [-p PASSWORD] [-i] [ACTION [ARGUMENTS]]

This is woodward. Without an action, or with -i, it reads actions from standard
input. NAME is a process, GROUP:PROCESS, GROUP:* or all.

  status [NAME]...                      Show the state of processes
  start|stop|restart NAME...            Control processes
  signal SIGNAL NAME...                 Send a signal
  pid [NAME]...                         Print the ID of the daemon or of processes
  tail [-f|-BYTES] NAME [stdout|stderr] Show recent output
  maintail [-f|-BYTES]                  Show the end of the activity log
  clear NAME...                         Empty the log files of processes
  reread                                Show how the file differs from the groups
  update [GROUP]...                     Apply these differences
  add|remove GROUP...                   Add a group, or remove a stopped one
  avail                                 List the processes of the file
  reload                                Stop everything and start from the file
  shutdown                              Stop everything and exit
  version                               Print the emulated version of supervisor";

const OPTIONS: [Known; 7] = [
    ('r', "history_file", true),
    ('i', "interactive", false),
    ('c', "configuration", true),
    ('s', "serverurl", true),
    ('u', "username", true),
    ('p', "password", true),
    ('h', "help", false),
];

/// An action, which prints its results and returns the exit code.
type Action = fn(&Connection, &[&str]) -> Result<u8, Failure>;

pub(super) fn run(mut args: VecDeque<String>) -> Result<u8, String> {
    woodward_keeper::first::unblock();
    let options = parse_options(&mut args, &OPTIONS)?;
    let line = Vec::from(args).join(" ");
    if options.contains_key("help") || line.split_whitespace().next() == Some("help") {
        print_line(HELP);
        return Ok(0);
    }

    let given = options.get("configuration");
    let file = if given.is_some() { Some(find_file(given)?) } else { find_file(None).ok() };
    let settings = file.as_deref().map(|file| OwnSettings::read(asked_here(file)));
    let get = |key: &str| {
        options.get(key).cloned().or_else(|| settings.as_ref()?.get("supervisorctl", key).ok()?)
    };
    if let Some(username) = get("username") {
        rpc::log_in(&username, &get("password").unwrap_or_default());
    }

    let server = Server::new(
        options.get("serverurl"),
        file.as_deref().zip(settings.as_ref()),
        given.is_some(),
    )?;
    if line.is_empty() || options.contains_key("interactive") {
        if get("history_file").is_some() {
            print_stderr(
                "warning: history_file has no effect, because this supervisorctl has no line editing",
            );
        }
        for (name, _) in settings.iter().flat_map(OwnSettings::sections) {
            if name.starts_with("ctlplugin:") {
                print_stderr(format_args!(
                    "warning: [{name}] has no effect, because woodward cannot load plugins"
                ));
            }
        }

        act(&server, if line.is_empty() { "status" } else { &line });
        shell(&server, &get("prompt").unwrap_or_else(|| "supervisor".to_owned()));
        return Ok(0);
    }
    Ok(act(&server, &line))
}

/// Runs the actions on standard input.
fn shell(server: &Server, prompt: &str) {
    loop {
        report::print(&format!("{prompt}> "));
        let mut line = String::new();
        let is_end = std::io::stdin().read_line(&mut line).unwrap_or(0) == 0;

        match line.split_whitespace().next() {
            None if !is_end => {}
            None | Some("exit" | "quit") => return print_line(""),
            Some("help") => print_line(HELP),
            Some(_) => {
                act(server, &line);
            }
        }
    }
}

/// Runs an action with its arguments, and returns the exit code.
fn act(server: &Server, line: &str) -> u8 {
    let words: Vec<&str> = line.split_whitespace().collect();
    let Some((&name, arguments)) = words.split_first() else { return 0 };

    // The second value is the exit code if the daemon is not running.
    let (action, unreachable): (Action, u8) = match name {
        "status" => (processes::status, 4),
        "start" => (processes::start, 7),
        "stop" => (processes::stop, 7),
        "restart" => (processes::restart, 7),
        "signal" => (processes::signal, 7),
        "pid" => (processes::pid, 7),
        "tail" => (logs::tail, 7),
        "maintail" => (logs::maintail, 7),
        "clear" => (logs::clear, 7),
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
            return 1;
        }
    };

    if !arguments.is_empty()
        && matches!(name, "version" | "reread" | "avail" | "reload" | "shutdown")
    {
        print_line(format_args!("Error: {name} accepts no arguments"));
        return 1;
    }

    let (code, problem) = match server.connect() {
        Ok(connection) => match action(&connection, arguments) {
            Ok(code) => return code,
            Err(problem) => (1, problem),
        },
        Err(problem) if problem.code == Code::NotPermitted => (1, problem),
        // The real supervisorctl has another code for a refused connection than for a missing
        // socket.
        Err(problem) if server.is_port() && unreachable == 7 => (4, problem),
        Err(problem) => (unreachable, problem),
    };

    print_line(format_args!("ERROR: {}", with_program_names(&problem.message)));
    code
}

fn version(connection: &Connection, _: &[&str]) -> Result<u8, Failure> {
    match connection {
        Connection::Local(_) => print_line(VERSION),
        Connection::Remote(remote) => {
            print_line(remote.ask("getSupervisorVersion", &[])?.as_str().unwrap_or_default())
        }
    }
    Ok(0)
}
