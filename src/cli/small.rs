//! The command line of the small build (`--no-default-features`), which has only what a container's
//! init needs. It parses arguments without clap, and then runs the same code as the full build.
//! Other commands are refused by name.

mod command_line;
mod control {
    pub(super) mod act;
    pub(super) mod attach;
    pub(super) mod exec;
    pub(super) mod selection;
    mod sequence;
    pub(super) mod waits;
}
mod deploy {
    #[path = "without_cluster.rs"]
    pub(super) mod cluster;
}
mod inspect {
    pub(super) mod events;
    pub(super) mod is_up;
    pub(super) mod logs;
    pub(super) mod revisions;
    pub(super) mod status;
    mod successor;
    pub(super) mod why;
}
mod running {
    pub(super) mod command;
    mod follow;
    pub(super) mod rollback;
    pub(super) mod run;
}
mod supervisor;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use crate::control::target::Target;
use crate::daemon::trees::{Trees, admit, options, variable};
use crate::daemon::{self, trial};
use crate::os::stage;
use crate::record::log_search::filter;
use crate::tools::operations::wait::Timeout;
pub use crate::util::report;
use crate::util::report::{Code, Failure};
use command_line::{Arguments, CommandLine};
use control::act::{ChildRequest, RequestArgs};
use control::selection::Selection;

const HELP: &str = "\
A process supervisor with supervision trees (small build: a container init)

Usage: woodward run [OPTIONS] FILE...
       woodward run [OPTIONS] [FILE]... -- COMMAND [ARGS]...
       woodward check [--init] FILE...
       woodward status [--all] [--watch] [PATH]...
       woodward is-up [--wait TIME] [PATH]...
       woodward why [PATH]...
       woodward logs|events [-f] [-n N] [--since TIME] [--until TIME] [PATH]...
       woodward start|stop|restart|reload [OPTIONS] PATH...|--all
       woodward waits [--cancel ID | --now ID] [-m TEXT]
       woodward revisions [TREE [NUMBER]]
       woodward rollback [--to NUMBER] [OPTIONS] [TREE]
       woodward attach [--read-only] [--send TEXT] [--control-keys] PATH
       woodward exec [--no-tty] PATH -- COMMAND [ARGS]...

run FILE:       --socket PATH, --state DIR, --var NAME=VALUE, --set KEY=VALUE,
                --at PATH (run only this subtree),
                --init (act as an init even if woodward is not PID 1)
run -- COMMAND: --signals tree|group|process, --rewrite FROM:TO,
                --success CODE, --grace TIME, --parent-death SIGNAL, --verbose
start, stop, restart, reload:
                -m TEXT (the reason), --no-wait, --timeout TIME,
                --arg NAME=VALUE (start), --only (restart),
                --dry-run, --now (stop, restart), --save (stop)
rollback:       -m TEXT, --dry-run, --now, --no-wait, --timeout TIME,
                --environment stored|current, --exact=false
attach, exec:   --timeout TIME
All commands that talk to the daemon take --socket PATH. All but attach and
exec take --json.

Under the names supervisord and supervisorctl, it replaces these programs.
This build has no other commands (apply, hold, plan, simulate, ...) and does
not read settings files.
";

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    let mut args: Arguments = std::env::args_os().skip(1).collect();
    if args.front().is_some_and(|name| name == stage::VERB) {
        woodward_keeper::first::unblock();
        return stage::enter(args.into_iter().skip(1));
    }
    crate::os::own_process::memory::frugal();
    if let Some(code) = woodward_keeper::resume(crate::os::members) {
        return ExitCode::from(code);
    }
    crate::import::direct::enable();
    if let Some(code) = supervisor::main() {
        return code;
    }
    let name = args.pop_front().map(|arg| arg.to_string_lossy().into_owned()).unwrap_or_default();
    if name != "run" {
        woodward_keeper::first::unblock();
    }
    dispatch(&name, args).unwrap_or_else(|failure| failure.report())
}

fn dispatch(name: &str, args: Arguments) -> Result<ExitCode, Failure> {
    let wants_help = args.front().is_some_and(|arg| arg == "--help" || arg == "-h");
    Ok(match if wants_help { "--help" } else { name } {
        "run" => running::run::run(parse_run(args)?),
        "trial" => trial::run(parse_daemon(args)?),
        "daemon" => daemon::run(parse_daemon(args)?),
        "check" => report::end(check(args)),
        "status" => inspect::status::run(parse_status(args)?),
        "is-up" => inspect::is_up::run(parse_is_up(args)?),
        "why" => inspect::why::run(parse_why(args)?),
        "logs" => inspect::logs::run(parse_logs(args)?),
        "events" => inspect::events::run(parse_events(args)?),
        "start" => control("start", args, &["arg"], &[])?,
        "stop" => control("stop", args, &[], &["dry-run", "save", "now"])?,
        "restart" => control("restart", args, &[], &["dry-run", "only", "now"])?,
        "reload" => control("reload", args, &[], &[])?,
        "waits" => control::waits::run(&parse_waits(args)?),
        "revisions" => inspect::revisions::run(parse_revisions(args)?),
        "rollback" => running::rollback::run(parse_rollback(args)?),
        "attach" => control::attach::run(parse_attach(args)?),
        "exec" => control::exec::run(parse_exec(args)?),
        "--help" | "-h" | "help" => {
            report::print(HELP);
            Code::Done.into()
        }
        "--version" | "-V" => {
            report::print(&format!("woodward {} (small build)\n", crate::util::version::own()));
            Code::Done.into()
        }
        "" => {
            report::print_stderr(HELP.trim_end());
            Code::Usage.into()
        }
        _ => {
            let failure = Failure::usage(format!("unknown command {name:?} in the small build"));
            return Err(failure.hint("woodward --help lists the commands"));
        }
    })
}

fn duration(text: &str) -> Result<Duration, String> {
    Ok(crate::util::values::quantities::duration(text)?)
}

fn trees(line: &mut CommandLine) -> Result<Trees, Failure> {
    let files = std::mem::take(&mut line.operands).into_iter().map(PathBuf::from).collect();
    Ok(Trees {
        files,
        vars: line.all("var", variable)?,
        at: line.text("at"),
        init: line.has("init"),
    })
}

fn parse_run(args: Arguments) -> Result<running::run::Args, Failure> {
    const TREE_OPTIONS: [&str; 5] = ["socket", "state", "var", "at", "set"];
    const COMMAND_OPTIONS: [&str; 5] = ["signals", "rewrite", "success", "grace", "parent-death"];

    let mut line = CommandLine::parse(
        args,
        &[&TREE_OPTIONS[..], &COMMAND_OPTIONS].concat(),
        &["init", "verbose"],
    )?;

    Ok(running::run::Args {
        trees: trees(&mut line)?,
        socket: line.path("socket"),
        state: line.path("state"),
        set: line.all("set", variable)?,
        command: running::command::Args {
            signals: line.last("signals", running::command::reach)?,
            rewrite: line.all("rewrite", running::command::rewrite)?,
            success: line.all("success", |code| {
                code.parse().map_err(|_| "expected a number from 0 to 255".to_owned())
            })?,
            grace: line.last("grace", duration)?,
            parent_death: line.last("parent-death", running::command::signal)?,
            verbose: line.has("verbose"),
            command: line.command,
        },
    })
}

fn parse_daemon(args: Arguments) -> Result<daemon::Args, Failure> {
    let mut line = CommandLine::parse(
        args,
        &["socket", "run", "history", "var", "at", "set"],
        &["notified", "init"],
    )?;
    line.operands = std::mem::take(&mut line.command);
    Ok(daemon::Args {
        trees: trees(&mut line)?,
        socket: line.path("socket").unwrap_or_default(),
        run: line.path("run").unwrap_or_default(),
        history: line.path("history"),
        set: line.all("set", variable)?,
        notified: line.has("notified"),
    })
}

fn check(args: Arguments) -> Result<Code, Failure> {
    let mut line = CommandLine::parse(args, &["var"], &["init"])?;
    let trees = trees(&mut line)?;
    let files = trees.files.iter().map(|file| (file.as_path(), trees.vars.as_slice()));
    let (plans, warnings) = admit(files, &options(&trees), &[], &|_, _| Vec::new())?;
    let services: usize = plans.iter().map(|plan| plan.workers.len()).sum();
    let output: String = warnings.iter().map(|warning| format!("{warning}\n")).collect();
    report::print(&format!("{output}{services} services, no errors\n"));
    Ok(Code::Done)
}

/// Parses the arguments of a command that talks to a daemon. They may include `--socket` and
/// `--json`.
fn parse_client(args: Arguments, valued: &[&str], flags: &[&str]) -> Result<CommandLine, Failure> {
    let line =
        CommandLine::parse(args, &[valued, &["socket"]].concat(), &[flags, &["json"]].concat())?;
    report::use_json(line.has("json"));
    Ok(line)
}

fn target(line: &CommandLine) -> Target {
    line.path("socket").map_or_else(Target::any, Target::at)
}

fn parse_status(args: Arguments) -> Result<inspect::status::Args, Failure> {
    let line = parse_client(args, &["state"], &["all", "watch"])?;
    line.refuse_both("watch", "json")?;
    Ok(inspect::status::Args {
        paths: line.paths(),
        all: line.has("all"),
        watch: line.has("watch"),
        json: line.has("json"),
        state: line.path("state"),
        target: target(&line),
    })
}

fn parse_is_up(args: Arguments) -> Result<inspect::is_up::Args, Failure> {
    let line = parse_client(args, &["wait", "state"], &[])?;
    let wait = line.last("wait", duration)?;
    Ok(inspect::is_up::Args {
        paths: line.paths(),
        wait,
        json: line.has("json"),
        state: line.path("state"),
        target: target(&line),
    })
}

fn parse_why(args: Arguments) -> Result<inspect::why::Args, Failure> {
    let line = parse_client(args, &["state"], &["svg"])?;
    line.refuse_both("svg", "json")?;
    Ok(inspect::why::Args {
        paths: line.paths(),
        json: line.has("json"),
        svg: line.has("svg"),
        state: line.path("state"),
        target: target(&line),
    })
}

fn parse_logs(args: Arguments) -> Result<inspect::logs::Args, Failure> {
    let line = parse_client(args, &["lines", "since", "until", "grep", "state"], &["follow"])?;
    if line.has("grep") {
        let failure =
            Failure::usage("cannot use --grep: the small build has no regular expressions");
        return Err(failure.hint("pipe the output through grep"));
    }
    Ok(inspect::logs::Args {
        paths: line.paths(),
        follow: line.has("follow"),
        lines: line
            .last("lines", |text| text.parse().map_err(|_| "expected a number".to_owned()))?,
        filter: filter::Options {
            since: line.text("since"),
            until: line.text("until"),
            grep: None,
        },
        json: line.has("json"),
        state: line.path("state"),
        target: target(&line),
    })
}

fn parse_events(args: Arguments) -> Result<inspect::events::Args, Failure> {
    let inspect::logs::Args { paths, follow, lines, filter, json, state, target } =
        parse_logs(args)?;
    Ok(inspect::events::Args { paths, follow, lines, filter, json, state, target })
}

fn parse_waits(args: Arguments) -> Result<control::waits::Args, Failure> {
    let line = parse_client(args, &["cancel", "now", "message"], &[])?;
    line.refuse_both("cancel", "now")?;
    if !line.operands.is_empty() {
        return Err(Failure::usage("cannot read the command line: waits takes only options")
            .hint("woodward waits [--cancel ID | --now ID]"));
    }

    Ok(control::waits::Args {
        cancel: line.text("cancel"),
        now: line.text("now"),
        message: line.text("message"),
        json: line.has("json"),
        target: target(&line),
    })
}

fn parse_revisions(args: Arguments) -> Result<inspect::revisions::Args, Failure> {
    let line = parse_client(args, &["state"], &[])?;
    let usage = || {
        Failure::usage("cannot read the command line: expected a tree and a number")
            .hint("woodward revisions [TREE [NUMBER]]")
    };
    let mut operands = line.paths().into_iter();
    let tree = operands.next();
    let number = operands.next().map(|text| text.parse().map_err(|_| usage())).transpose()?;
    match operands.next() {
        Some(_) => Err(usage()),
        None => Ok(inspect::revisions::Args {
            tree,
            number,
            state: line.path("state"),
            json: line.has("json"),
            target: target(&line),
        }),
    }
}

fn parse_rollback(args: Arguments) -> Result<running::rollback::Args, Failure> {
    let line = parse_client(
        args,
        &["to", "environment", "exact", "message", "timeout"],
        &["exact", "dry-run", "no-wait", "now"],
    )?;
    let mut operands = line.paths();
    if operands.len() > 1 {
        return Err(Failure::usage("cannot read the command line: expected one TREE")
            .hint("woodward rollback [TREE]"));
    }
    Ok(running::rollback::Args {
        tree: operands.pop(),
        to: line.text("to"),
        environment: line.text("environment"),
        exact: line.last("exact", |text| match text {
            "" | "true" => Ok(true),
            "false" => Ok(false),
            _ => Err("expected true or false".to_owned()),
        })?,
        rollout: None,
        dry_run: line.has("dry-run"),
        now: line.has("now"),
        message: line.text("message"),
        no_wait: line.has("no-wait"),
        timeout: Timeout { timeout: line.last("timeout", duration)? },
        json: line.has("json"),
        target: target(&line),
    })
}

/// Returns the only operand, which is the path of a service.
fn only_path(line: &CommandLine, usage: &str) -> Result<String, Failure> {
    let [path] = <[String; 1]>::try_from(line.paths()).map_err(|_| {
        Failure::usage("cannot read the command line: expected one PATH").hint(usage)
    })?;
    Ok(path)
}

fn parse_attach(args: Arguments) -> Result<control::attach::Args, Failure> {
    let line =
        CommandLine::parse(args, &["socket", "send", "timeout"], &["read-only", "control-keys"])?;
    line.refuse_both("read-only", "send")?;
    line.refuse_both("read-only", "control-keys")?;
    Ok(control::attach::Args {
        path: only_path(&line, "woodward attach PATH")?,
        read_only: line.has("read-only"),
        send: line.text("send").map(Into::into),
        control_keys: line.has("control-keys"),
        timeout: line.last("timeout", duration)?,
        target: target(&line),
    })
}

fn parse_exec(args: Arguments) -> Result<control::exec::Args, Failure> {
    const USAGE: &str = "woodward exec PATH -- COMMAND";
    let mut line = CommandLine::parse(args, &["socket", "timeout"], &["no-tty"])?;
    let command = std::mem::take(&mut line.command);
    if command.is_empty() {
        return Err(
            Failure::usage("cannot read the command line: expected a command after --").hint(USAGE)
        );
    }
    Ok(control::exec::Args {
        path: only_path(&line, USAGE)?,
        no_tty: line.has("no-tty"),
        timeout: line.last("timeout", duration)?,
        target: target(&line),
        command,
    })
}

/// Runs a command that acts on children. `valued` and `flags` are the options that only this
/// command has.
fn control(
    command: &'static str,
    args: Arguments,
    valued: &[&str],
    flags: &[&str],
) -> Result<ExitCode, Failure> {
    let line = parse_client(
        args,
        &[valued, &["message", "timeout"]].concat(),
        &[flags, &["all", "no-wait"]].concat(),
    )?;
    let selection = Selection { paths: line.paths(), all: line.has("all") };
    if selection.all != selection.paths.is_empty() {
        let failure = Failure::usage("cannot read the command line: expected either PATH or --all");
        return Err(failure.hint(format!("woodward {command} PATH")));
    }

    let mut query = line.all("arg", control::act::parse_template_argument)?;
    control::act::check_template_selection(&selection, &query)?;
    query.extend(control::act::flags(["only", "save", "now"].map(|flag| (flag, line.has(flag)))));

    let args = RequestArgs {
        message: line.text("message"),
        no_wait: line.has("no-wait"),
        timeout: Timeout { timeout: line.last("timeout", duration)? },
        json: line.has("json"),
        target: target(&line),
    };
    let request = ChildRequest { command, selection: &selection, query };
    Ok(if line.has("dry-run") {
        control::act::preview(&args, &request)
    } else {
        control::act::send_request(&args, &request)
    })
}
