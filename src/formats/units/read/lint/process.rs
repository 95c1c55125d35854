//! Pitfalls in process handling: when a service counts as started, which processes are killed, and
//! how command lines are expanded.

use woodward_model::util::diagnostic::Severity;
use woodward_model::util::values::is_variable_name;

use super::super::graph::Service;
use super::super::quoting::{self, Command, Dollar, Word};
use super::super::text::Assignment;
use super::super::values::{self, INFINITY};
use super::{Findings, Level, Pitfall};

const STOP_ZERO: Pitfall = Pitfall {
    name: "stop-timeout-zero",
    level: Level::Warning,
    means: "TimeoutStopSec=0 disables the timeout. A process that ignores SIGTERM blocks every restart and \
            the host's shutdown.",
    remedy: "set a timeout; to kill at once, use KillSignal=SIGKILL with SuccessExitStatus=SIGKILL and RestartForceExitStatus=SIGKILL",
};
const STOP_INFINITY: Pitfall = Pitfall {
    name: "stop-timeout-infinity",
    level: Level::Note,
    means: "The unit has no stop timeout. A hung process blocks every restart that waits for it, and the \
            host's shutdown.",
    remedy: "set a timeout after which the process may be killed",
};
const KILL_PROCESS: Pitfall = Pitfall {
    name: "kill-mode-process",
    level: Level::Note,
    means: "KillMode=process leaves the unit's other processes running after a stop or crash. They still \
            hold their ports, locks and files at the next start.",
    remedy: "use KillMode=mixed, unless the processes should keep running",
};
const KILL_NONE: Pitfall = Pitfall {
    name: "kill-mode-none",
    level: Level::Warning,
    means: "KillMode=none kills nothing. Processes keep running unsupervised after a stop or a failed \
            start, and conflict with the next start.",
    remedy: "use KillMode=mixed",
};
const FORKING_GUESS: Pitfall = Pitfall {
    name: "forking-without-pid-file",
    level: Level::Warning,
    means: "Type=forking is used without PIDFile=, so systemd has to guess the main process. With several \
            processes it cannot, and a crash goes unnoticed.",
    remedy: "run the program in the foreground with Type=notify or exec, or set PIDFile=",
};
const SHELL: Pitfall = Pitfall {
    name: "shell-in-front",
    level: Level::Warning,
    means: "The main process is a shell that waits for the program. READY=1 from the program is rejected \
            (NotifyAccess=main), and with KillMode=mixed or process, only the shell receives SIGTERM.",
    remedy: "put exec before the last command",
};
const SIMPLE: Pitfall = Pitfall {
    name: "simple-missing-binary",
    level: Level::Note,
    means: "With Type=simple, the unit counts as started once it is forked. Later units start even if the \
            program is missing or exits at once.",
    remedy: "use Type=exec, or Type=notify if \"started\" should mean ready",
};
const WATCHDOG: Pitfall = Pitfall {
    name: "watchdog-without-notify",
    level: Level::Warning,
    means: "WatchdogSec= is set on a service whose type is neither notify nor dbus. Unless the program \
            sends WATCHDOG=1, it is killed after every interval.",
    remedy: "use Type=notify if the program supports sd_notify; otherwise remove WatchdogSec=",
};
const WRAPPER_REPLACED: Pitfall = Pitfall {
    name: "wrapper-replaced",
    level: Level::Warning,
    means: "A drop-in replaces an ExecStart= that runs woodward ready. The service loses its probes, and with \
            Type=notify its start hangs.",
    remedy: "change `command` in the tree file, or repeat the original line up to its `--`",
};
const STOPS_AT_ONCE: Pitfall = Pitfall {
    name: "stop-runs-at-once",
    level: Level::Warning,
    means: "A one-shot has ExecStop= but no RemainAfterExit=. ExecStop= runs as soon as the one-shot \
            finishes and undoes its work.",
    remedy: "add RemainAfterExit=yes",
};
const VAR_RUN: Pitfall = Pitfall {
    name: "var-run",
    level: Level::Note,
    means: "A path is below /var/run. systemd changes it to /run and logs a warning on every load.",
    remedy: "replace /var/run with /run",
};
const BARE_PROGRAM: Pitfall = Pitfall {
    name: "program-not-in-path",
    level: Level::Warning,
    means: "A program without a slash is searched for only in systemd's built-in directories. PATH= in \
            Environment= has no effect on the search.",
    remedy: "use an absolute path, set ExecSearchPath=, or run the program through /usr/bin/env",
};
const DOLLAR_LOST: Pitfall = Pitfall {
    name: "dollar-lost",
    level: Level::Warning,
    means: "An argument that starts with $ is read as one variable name. $HOME/bin refers to the unset \
            variable \"HOME/bin\", so the whole argument is dropped.",
    remedy: "use ${NAME} inside an argument",
};
const DOLLAR_LITERAL: Pitfall = Pitfall {
    name: "dollar-literal",
    level: Level::Warning,
    means: "$NAME is not expanded in the middle of an argument; only ${NAME} is. Environment= expands \
            neither form.",
    remedy: "use ${NAME} in a command line; in Environment=, write the literal value instead of a variable",
};
const DOLLAR_TAKEN: Pitfall = Pitfall {
    name: "dollar-taken-from-shell",
    level: Level::Warning,
    means: "systemd expands ${NAME} in ExecStart= before the shell sees it. The result is empty unless the \
            unit sets the variable.",
    remedy: "write $${NAME} to leave the expansion to the shell",
};
const PERCENT: Pitfall = Pitfall {
    name: "percent",
    level: Level::Warning,
    means: "A % starts a specifier. For example, date +%Y receives the unit file's directory. An unknown \
            specifier may gain a meaning in a later release.",
    remedy: "write %% for a literal percent sign",
};

pub(crate) const ALL: &[&Pitfall] = &[
    &STOP_ZERO,
    &STOP_INFINITY,
    &KILL_PROCESS,
    &KILL_NONE,
    &FORKING_GUESS,
    &SHELL,
    &SIMPLE,
    &WATCHDOG,
    &WRAPPER_REPLACED,
    &STOPS_AT_ONCE,
    &VAR_RUN,
    &BARE_PROGRAM,
    &DOLLAR_LOST,
    &DOLLAR_LITERAL,
    &DOLLAR_TAKEN,
    &PERCENT,
];

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    for assignment in &loaded.assignments {
        if matches!(&*assignment.key, "PIDFile" | "ListenStream" | "ListenDatagram" | "ListenFIFO")
            && assignment.value.starts_with("/var/run/")
        {
            findings.report_at_value(&VAR_RUN, at, assignment, "/var/run is an old name for /run");
        }
    }

    let Some(service) = &graph.units[at].service else { return };
    check_stop(findings, at, service);
    check_start(findings, at, service);
    for key in EXEC_KEYS {
        for (assignment, command) in loaded.commands("Service", key) {
            check_command(findings, at, service, assignment, &command);
        }
    }

    for assignment in loaded.many("Service", "Environment") {
        for word in quoting::split(&assignment.value, quoting::Escapes::C).0 {
            let Ok((variable, value)) = quoting::variable(&word) else { continue };
            // A shell expands the variables in this script of a generated unit.
            let is_script = variable == crate::units::readiness::STOP_SCRIPT;
            if let Some(name) =
                first_variable_name(value).filter(|name| !is_script && is_set(findings, at, name))
            {
                let message = format!(
                    "${name} is not expanded here, so the value contains a literal dollar sign"
                );
                findings.report(&DOLLAR_LITERAL, at, warning_at_word(assignment, &word, message));
            }
        }
    }
}

/// The keys whose values are command lines.
const EXEC_KEYS: &[&str] = &[
    "ExecCondition",
    "ExecStartPre",
    "ExecStart",
    "ExecStartPost",
    "ExecReload",
    "ExecStop",
    "ExecStopPost",
];

fn check_stop(findings: &mut Findings<'_>, at: usize, service: &Service) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let own = graph.name(at);

    let timeout = loaded
        .assignments
        .iter()
        .rfind(|a| a.section == "Service" && matches!(&*a.key, "TimeoutStopSec" | "TimeoutSec"));
    let time = timeout.and_then(|a| values::span(&a.value));
    let runs = service.kind != "oneshot";
    match (timeout, time) {
        (Some(a), Some(time)) if time.is_zero() && runs => {
            findings.report_at_value(
                &STOP_ZERO,
                at,
                a,
                format!("0 disables the timeout: {own} may take forever to stop"),
            );
        }
        (Some(a), Some(time)) if time == INFINITY && runs => {
            findings.report_at_value(
                &STOP_INFINITY,
                at,
                a,
                format!("{own} may take forever to stop"),
            );
        }
        _ => {}
    }

    match &*loaded.text("Service", "KillMode", "control-group") {
        "process" if runs => {
            let message =
                format!("the other processes of {own} keep running after its main process exits");
            findings.report_at_key(&KILL_PROCESS, at, ("Service", "KillMode"), message);
        }
        "none" => {
            let message = format!("no process of {own} is killed when it is stopped");
            findings.report_at_key(&KILL_NONE, at, ("Service", "KillMode"), message);
        }
        _ => {}
    }
}

fn check_start(findings: &mut Findings<'_>, at: usize, service: &Service) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let own = graph.name(at);

    let guesses = values::boolean(&loaded.text("Service", "GuessMainPID", "yes")) != Some(false);
    if service.kind == "forking"
        && loaded.last("Service", "PIDFile").is_none()
        && service.restart != "no"
    {
        let message = if guesses {
            format!(
                "systemd guesses the main process of {own}; after a wrong guess, a crash goes unnoticed"
            )
        } else {
            format!("{own} has no main process: it is restarted only when its last process exits")
        };
        findings.report_at_key(&FORKING_GUESS, at, ("Service", "Type"), message);
    }

    let needing =
        graph.naming(at, &["Requires", "Requisite", "BindsTo", "Wants"]).map(|edge| edge.from);
    let dependent = needing
        .into_iter()
        .find(|other| graph.is_after(*other, at) && graph.units[*other].service.is_some());
    if let Some(other) = dependent
        && service.kind == "simple"
    {
        let message = format!(
            "{} is started even if the program of {own} cannot be executed",
            graph.name(other)
        );
        findings.report_at_key(&SIMPLE, at, ("Service", "Type"), message);
    }

    let starts = loaded.last("Service", "ExecStart").is_some();
    if service.kind == "oneshot"
        && !service.remains
        && starts
        && loaded.last("Service", "ExecStop").is_some()
    {
        let message = format!("{own} runs ExecStop= as soon as ExecStart= has finished");
        findings.report_at_key(&STOPS_AT_ONCE, at, ("Service", "ExecStop"), message);
    }

    let is_wrapped = |line: &Assignment| line.value.contains("woodward ready ");
    if loaded.all("Service", "ExecStart").any(is_wrapped)
        && !loaded.many("Service", "ExecStart").into_iter().any(is_wrapped)
    {
        let message = format!("{own} no longer runs its readiness probe or its health check");
        findings.report_at_key(&WRAPPER_REPLACED, at, ("Service", "ExecStart"), message);
    }

    let watchdog = loaded.last("Service", "WatchdogSec").and_then(|a| values::span(&a.value));
    if watchdog.is_some_and(|time| !time.is_zero() && time != INFINITY)
        && !service.kind.starts_with("notify")
        && service.kind != "dbus"
        && loaded.last("Service", "NotifyAccess").is_none()
    {
        let message = format!("{own} is killed whenever this interval passes without WATCHDOG=1");
        findings.report_at_key(&WATCHDOG, at, ("Service", "WatchdogSec"), message);
    }
}

fn check_command(
    findings: &mut Findings<'_>,
    at: usize,
    service: &Service,
    a: &Assignment,
    command: &Command,
) {
    let loaded = &findings.unit(at).loaded;
    let words = loaded.words("Service", "Environment");
    let sets_path = words.iter().any(|(_, word)| word.text.starts_with("PATH="));
    if !command.program.contains(['/', '%'])
        && sets_path
        && loaded.last("Service", "ExecSearchPath").is_none()
    {
        let message = format!("{} is not searched for in this unit's PATH", command.program);
        let diagnostic =
            a.at_value(Severity::Warning, command.range.start..command.range.start + 1, message);
        findings.report(&BARE_PROGRAM, at, diagnostic);
    }

    let script = shell_script(command);
    if script.is_none() {
        super::shell::check_command(findings, at, a, command);
    }
    if a.key == "ExecStart" && service.kind != "oneshot" && service.kind != "forking" {
        check_wrapping_shell(findings, at, service, a, script);
    }

    let program = command.program.rsplit('/').next().unwrap_or_default();
    let is_interpreter = INTERPRETERS.iter().any(|language| program.starts_with(language));
    let runs_date = command.argv.iter().any(|word| word.text.contains("date"));
    for word in &command.argv {
        check_specifiers(findings, at, a, word, runs_date);
        if command.expands() {
            let script = script.is_some_and(|script| script.range == word.range);
            check_dollars(findings, at, a, word, script, is_interpreter);
        }
    }
}

/// Programs with their own language, in which `$` has a meaning.
const INTERPRETERS: &[&str] =
    &["awk", "gawk", "mawk", "jq", "sed", "perl", "php", "ruby", "grep", "egrep", "psql", "node"];

/// Returns the script of a command of the form `sh -c SCRIPT`.
fn shell_script(command: &Command) -> Option<&Word> {
    let program = command.program.rsplit('/').next().unwrap_or_default();
    if !matches!(program, "sh" | "bash" | "dash" | "ksh" | "zsh") {
        return None;
    }
    let flag = command
        .argv
        .iter()
        .skip(1)
        .position(|w| w.text.starts_with('-') && w.text.ends_with('c'))?;
    command.argv.get(flag + 2)
}

/// Checks for a shell that remains the main process instead of executing the program.
fn check_wrapping_shell(
    findings: &mut Findings<'_>,
    at: usize,
    service: &Service,
    a: &Assignment,
    script: Option<&Word>,
) {
    let Some(script) = script else { return };
    let loaded = &findings.unit(at).loaded;
    let text = script.text.trim();
    let last = text.rsplit([';', '|', '&', '\n']).next().unwrap_or_default().trim();
    let several = text.contains([';', '|', '&', '\n']) || text.starts_with("trap ");
    if !several || last.starts_with("exec ") || last.is_empty() || !is_command(last) {
        return;
    }
    let access = loaded.text("Service", "NotifyAccess", "main");
    let mixed =
        matches!(&*loaded.text("Service", "KillMode", "control-group"), "mixed" | "process");
    let message = if service.kind.starts_with("notify") && access == "main" {
        "READY=1 from the program that this shell runs is rejected, so the start times out"
    } else if mixed {
        "only this shell receives SIGTERM; the program that it runs is killed or left running"
    } else {
        return;
    };
    findings.report(&SHELL, at, warning_at_word(a, script, message.to_owned()));
}

/// Returns whether the last part of a script runs a program, as opposed to a shell keyword or
/// builtin.
fn is_command(piece: &str) -> bool {
    let first = piece.split_whitespace().next().unwrap_or_default();
    !matches!(
        first,
        "done" | "fi" | "esac" | "}" | ")" | "wait" | "true" | "false" | "exit" | ":" | "echo"
    )
}

fn check_dollars(
    findings: &mut Findings<'_>,
    at: usize,
    a: &Assignment,
    word: &Word,
    script: bool,
    is_interpreter: bool,
) {
    let loaded = &findings.unit(at).loaded;
    if a.value.get(word.range.clone()).is_some_and(|written| written == "$") {
        return;
    }

    for (range, dollar) in quoting::dollars(&word.text) {
        match dollar {
            Dollar::Words(name) if !is_variable_name(&name) => {
                let message = format!(
                    "there is no variable named \"{name}\", so the whole argument is dropped"
                );
                let mut diagnostic = warning_at_word(a, word, message);
                diagnostic.hint = is_interpreter
                    .then(|| "write $$ to pass a dollar sign to the program".to_owned());
                findings.report(&DOLLAR_LOST, at, diagnostic);
            }
            Dollar::Literal if !script && !is_interpreter => {
                let name = first_variable_name(&word.text[range.start..]);
                // A word with spaces is probably text in the program's own language.
                let meant = |name: &String| {
                    is_set(findings, at, name) || !word.text.contains(char::is_whitespace)
                };
                if let Some(name) =
                    name.filter(|name| is_variable(findings, at, name) && meant(name))
                {
                    let message = format!("${name} is not expanded in the middle of an argument");
                    findings.report(&DOLLAR_LITERAL, at, warning_at_word(a, word, message));
                }
            }
            Dollar::Value(name) if script && script_assigns(&word.text, &name) => {
                let set = loaded.words("Service", "Environment");
                let set = set.iter().any(|(_, w)| w.text.starts_with(&format!("{name}=")));
                if !set && loaded.last("Service", "EnvironmentFile").is_none() {
                    let message =
                        format!("${{{name}}} expands to an empty string before the shell runs");
                    findings.report(&DOLLAR_TAKEN, at, warning_at_word(a, word, message));
                }
            }
            _ => {}
        }
    }
}

/// Returns whether this unit or systemd sets the variable.
fn is_set(findings: &Findings<'_>, at: usize, name: &str) -> bool {
    const OF_ALL: &[&str] =
        &["HOME", "USER", "LOGNAME", "SHELL", "PATH", "LANG", "MAINPID", "HOSTNAME", "PWD"];
    let words = findings.unit(at).loaded.words("Service", "Environment");
    OF_ALL.contains(&name)
        || words.iter().any(|(_, word)| word.text.starts_with(&format!("{name}=")))
}

/// Returns whether `name` looks like an environment variable or is known to be one.
fn is_variable(findings: &Findings<'_>, at: usize, name: &str) -> bool {
    !name.contains(|c: char| c.is_ascii_lowercase()) || is_set(findings, at, name)
}

/// Returns whether the script assigns the variable itself.
fn script_assigns(script: &str, name: &str) -> bool {
    [format!("{name}="), format!("for {name} "), format!("read {name}")]
        .iter()
        .any(|text| script.contains(text))
}

/// Returns the variable name after the first `$` in `text`, as in `$NAME` or `${NAME}`.
fn first_variable_name(text: &str) -> Option<String> {
    let behind = &text[text.find('$')? + 1..];
    let name: String = behind
        .trim_start_matches('{')
        .chars()
        .take_while(|c| c.is_ascii_alphanumeric() || *c == '_')
        .collect();
    is_variable_name(&name).then_some(name)
}

fn check_specifiers(
    findings: &mut Findings<'_>,
    at: usize,
    a: &Assignment,
    word: &Word,
    runs_date: bool,
) {
    use super::super::specifiers::Percent;
    let loaded = &findings.unit(at).loaded;
    let (_, found) = loaded.name.expand(&word.text);
    let date = runs_date && word.text.contains("+%");
    for (_, what) in found {
        let message = match what {
            Percent::Unknown(c) => {
                format!("%{c} is not a specifier in this release and is left unchanged")
            }
            Percent::Host(c) if date => format!("systemd expands %{c} before the program runs"),
            _ => continue,
        };
        return findings.report(&PERCENT, at, warning_at_word(a, word, message));
    }
}

fn warning_at_word(
    a: &Assignment,
    word: &Word,
    message: String,
) -> woodward_model::util::diagnostic::Diagnostic {
    a.at_value(Severity::Warning, word.range.clone(), message)
}
