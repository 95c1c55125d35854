//! The command line of the small build (`--no-default-features`), which has only what a container's init
//! needs. Its commands have the same syntax as in the full build. Other commands are refused by name.

mod command;
mod run;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::control::message::{Problem, Up};
use crate::control::places::Host;
use crate::control::small::get;
use crate::daemon::trees::{Trees, plans, variable};
use crate::daemon::{self, trial};
use crate::os::{clock, stage};
pub use crate::report;
use crate::runtime::view::Row;
use report::{Code, Failure, end};

/// The time between two queries while waiting, in milliseconds.
const RETRY_DELAY: u16 = 100;

const HELP: &str = "\
A process supervisor with supervision trees (small build: a container init)

Usage: woodward run [OPTIONS] FILE...
       woodward run [OPTIONS] -- COMMAND [ARGS]...
       woodward check [--init] FILE...
       woodward status [--json] [--socket PATH] [PATH]
       woodward is-up [--wait TIME] [--socket PATH] [PATH]

run FILE:       --socket PATH, --state DIR, --var NAME=VALUE, --set KEY=VALUE,
                --at PATH (run only this subtree),
                --init (act as an init even if woodward is not PID 1)
run -- COMMAND: --signals tree|group|process, --rewrite FROM:TO,
                --success CODE, --grace TIME, --parent-death SIGNAL, --verbose

This build has no other commands (why, logs, events, start, stop, restart,
hold, release, plan, simulate, ...) and does not read settings files.
";

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    let mut words: VecDeque<OsString> = std::env::args_os().skip(1).collect();
    if words.front().is_some_and(|verb| verb == stage::VERB) {
        woodward_keeper::first::unblock();
        return stage::enter(words.into_iter().skip(1));
    }
    crate::os::memory::frugal();
    if let Some(code) = woodward_keeper::resume(crate::os::members) {
        return ExitCode::from(code);
    }
    let verb = words.pop_front().map(|word| word.to_string_lossy().into_owned()).unwrap_or_default();
    if verb != "run" {
        woodward_keeper::first::unblock();
    }
    let done =
        match verb.as_str() {
            "run" => return read_run(words).map_or_else(|failure| failure.report(), run::run),
            "trial" => return read_daemon(words).map_or_else(|failure| failure.report(), trial::run),
            "daemon" => return read_daemon(words).map_or_else(|failure| failure.report(), daemon::run),
            "check" => check(words),
            "status" => status(words),
            "is-up" => is_up(words),
            "--help" | "-h" => {
                report::print(HELP);
                Ok(Code::Done)
            }
            "--version" | "-V" => {
                report::print(concat!("woodward ", env!("CARGO_PKG_VERSION"), " (small build)\n"));
                Ok(Code::Done)
            }
            "" => {
                report::print_stderr(HELP.trim_end());
                Ok(Code::Usage)
            }
            _ => Err(Failure::usage(format!("unknown command {verb:?} in the small build"))
                .hint("woodward --help")),
        };
    end(done)
}

// ---- Parsing

/// A parsed command line.
#[derive(Default)]
struct Line {
    /// The options and their values. A flag has an empty value.
    options: Vec<(String, String)>,
    operands: Vec<OsString>,
    /// The arguments after `--`.
    command: Vec<OsString>,
}

impl Line {
    /// Parses `words`. The options in `valued` take a value, either as the next argument or after `=`.
    fn read(words: VecDeque<OsString>, valued: &[&str], flags: &[&str]) -> Result<Line, Failure> {
        let mut line = Line::default();
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            let text = word.to_string_lossy().into_owned();
            if text == "--" {
                line.command = words.collect();
                break;
            }
            let Some(option) = text.strip_prefix("--") else {
                line.operands.push(word);
                continue;
            };
            let (name, value) = match option.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (option, None),
            };
            let wrong = |what: &str| {
                Failure::usage(format!("cannot read the command line: --{name}: {what}"))
                    .hint("woodward --help")
            };
            let value = match (valued.contains(&name), flags.contains(&name), value) {
                (true, _, Some(value)) => value,
                (true, _, None) => {
                    let next = words.next().ok_or_else(|| wrong("a value is missing"))?;
                    next.into_string().map_err(|_| wrong("not UTF-8"))?
                }
                (_, true, None) => String::new(),
                (_, true, Some(_)) => return Err(wrong("takes no value")),
                _ => return Err(wrong("no such option in the small build")),
            };
            line.options.push((name.to_owned(), value));
        }
        Ok(line)
    }

    fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(option, _)| option == name)
    }

    /// Returns all values of an option, each converted by `parse`.
    fn all<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, Failure> {
        let values = self.options.iter().filter(|(option, _)| option == name);
        values
            .map(|(_, value)| {
                parse(value).map_err(|why| {
                    Failure::usage(format!("cannot read the command line: --{name} {value}: {why}"))
                })
            })
            .collect()
    }

    fn last<T>(&self, name: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, Failure> {
        Ok(self.all(name, parse)?.pop())
    }

    fn path(&self, name: &str) -> Result<Option<PathBuf>, Failure> {
        self.last(name, |value| Ok(PathBuf::from(value)))
    }

    fn trees(&mut self) -> Result<Trees, Failure> {
        let files = std::mem::take(&mut self.operands).into_iter().map(PathBuf::from).collect();
        let vars = self.all("var", variable)?;
        let at = self.last("at", |path| Ok(path.to_owned()))?;
        Ok(Trees { files, vars, at, init: self.has("init") })
    }
}

fn time(text: &str) -> Result<Duration, String> {
    Ok(crate::values::quantities::duration(text)?)
}

fn read_run(words: VecDeque<OsString>) -> Result<run::Args, Failure> {
    const OF_TREES: [&str; 5] = ["socket", "state", "var", "at", "set"];
    const OF_COMMAND: [&str; 5] = ["signals", "rewrite", "success", "grace", "parent-death"];
    let mut line = Line::read(words, &[&OF_TREES[..], &OF_COMMAND].concat(), &["init", "verbose"])?;
    let of_trees = !line.operands.is_empty() || line.has("init") || OF_TREES.iter().any(|o| line.has(o));
    if !line.command.is_empty() && of_trees {
        let message =
            "cannot read the command line: tree files and their options cannot be combined with -- COMMAND";
        return Err(Failure::usage(message).hint("woodward --help"));
    }
    Ok(run::Args {
        trees: line.trees()?,
        socket: line.path("socket")?,
        state: line.path("state")?,
        set: line.all("set", variable)?,
        command: command::Args {
            signals: line.last("signals", command::reach)?,
            rewrite: line.all("rewrite", command::rewrite)?,
            success: line.all("success", |code| {
                code.parse().map_err(|_| "expected a number from 0 to 255".to_owned())
            })?,
            grace: line.last("grace", time)?,
            parent_death: line.last("parent-death", command::signal)?,
            verbose: line.has("verbose"),
            command: line.command,
        },
    })
}

fn read_daemon(words: VecDeque<OsString>) -> Result<daemon::Args, Failure> {
    let mut line =
        Line::read(words, &["socket", "run", "history", "var", "at", "set"], &["notified", "init"])?;
    line.operands = std::mem::take(&mut line.command);
    Ok(daemon::Args {
        trees: line.trees()?,
        socket: line.path("socket")?.unwrap_or_default(),
        run: line.path("run")?.unwrap_or_default(),
        history: line.path("history")?,
        set: line.all("set", variable)?,
        notified: line.has("notified"),
    })
}

// ---- Commands

fn check(words: VecDeque<OsString>) -> Result<Code, Failure> {
    let mut line = Line::read(words, &["var"], &["init"])?;
    let (plans, warnings) = plans(&line.trees()?)?;
    let services: usize = plans.iter().map(|plan| plan.workers.len()).sum();
    let output: String = warnings.iter().map(|warning| format!("{warning}\n")).collect();
    report::print(&format!("{output}{services} services, no errors\n"));
    Ok(Code::Done)
}

fn status(words: VecDeque<OsString>) -> Result<Code, Failure> {
    let line = Line::read(words, &["socket"], &["json"])?;
    report::use_json(line.has("json"));
    let below = asked(&line).map(|path| format!("/{path}")).unwrap_or_default();
    for answer in ask(&line, &format!("/v1/status{below}"))? {
        if line.has("json") {
            report::print(&String::from_utf8_lossy(&answer));
            continue;
        }
        let rows: Vec<Row> = understood(&answer)?;
        for row in rows {
            let pid = row.pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
            let state = format!("{:?}", row.state).to_lowercase();
            let reason = row.reason.unwrap_or_default();
            report::print(&format!("{:30} {state:9} {pid:>7} {:>4}  {reason}\n", row.path, row.restarts));
        }
    }
    Ok(Code::Done)
}

fn is_up(words: VecDeque<OsString>) -> Result<Code, Failure> {
    let line = Line::read(words, &["socket", "wait"], &["json"])?;
    report::use_json(line.has("json"));
    let until = clock::now() + line.last("wait", time)?.unwrap_or_default();
    let address = asked(&line).map_or_else(|| "/v1/up".to_owned(), |path| format!("/v1/up?path={path}"));
    loop {
        let answers = ask(&line, &address).and_then(|all| {
            all.iter().map(|answer| understood::<Up>(answer)).collect::<Result<Vec<Up>, Failure>>()
        });
        let good = answers.as_ref().is_ok_and(|all| all.iter().all(|up| up.up));
        let hopeless = matches!(&answers, Err(failure) if failure.code == Code::NotPermitted);
        if good || hopeless || clock::now() >= until {
            let answers = answers?;
            if line.has("json")
                && let Ok(text) = serde_json::to_string(&Up {
                    up: good,
                    missing: answers.into_iter().flat_map(|up| up.missing).collect(),
                })
            {
                report::print(&(text + "\n"));
            }
            return Ok(if good { Code::Done } else { Code::Failed });
        }
        let _ = nix::poll::poll(&mut [], RETRY_DELAY);
    }
}

// ---- Querying daemons

fn asked(line: &Line) -> Option<String> {
    Some(line.operands.first()?.to_string_lossy().replace('#', "%23"))
}

/// Sends a GET request to the daemon at `--socket`, or else to every daemon, and returns the response bodies.
fn ask(line: &Line, address: &str) -> Result<Vec<Vec<u8>>, Failure> {
    let named = std::env::var_os("WOODWARD_SOCKET").filter(|value| !value.is_empty()).map(PathBuf::from);
    if let Some(socket) = line.path("socket")?.or(named) {
        return Ok(vec![get(&socket, address)?]);
    }
    let loaded = crate::settings::load(&[]).map_err(|wrong| Failure::new(Code::Config, wrong.to_string()))?;
    let host = Host::here(&loaded.settings);
    let mut answers = Vec::new();
    let mut problem = None;
    for socket in host.sockets() {
        match get(&socket, address) {
            Ok(answer) => answers.push(answer),
            // The socket was left behind by a daemon that was killed.
            Err(Problem { code: 69, .. }) => {}
            Err(other) => problem = Some(other),
        }
    }
    match (answers.is_empty(), problem) {
        (false, _) => Ok(answers),
        (true, Some(problem)) => Err(problem.into()),
        (true, None) => Err(Failure::new(Code::NoDaemon, "cannot reach a daemon: no woodward runs here")
            .hint("start one with woodward run FILE, or name its socket with --socket PATH")),
    }
}

fn understood<T: serde::de::DeserializeOwned>(answer: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(answer)
        .map_err(|why| Failure::new(Code::TryAgain, format!("cannot parse the daemon's response: {why}")))
}
