//! Converts the command lines of units to tree commands.
//!
//! Variables are expanded here if their values are known. Otherwise the command is wrapped in
//! `woodward units exec`, which expands them at each start.

use std::collections::BTreeMap;
use std::path::Path;

use woodward_model::plan::programs;
use woodward_model::util::values::shell_quote;

use super::super::Loaded;
use super::super::host::Host;
use super::super::quoting::{self, Command};
use super::manager::SEARCH_PATH;

/// A unit's command line, converted for a tree.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ImportedCommand {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// The program and arguments as in the unit, with variables unexpanded.
    pub line: Vec<String>,
    /// Whether a failure is ignored (the `-` prefix).
    pub may_fail: bool,
    /// The reason to report if a prefix such as `+` or `!` asks for more privileges than the
    /// service has.
    pub privileges: Option<String>,
}

/// The parts of a unit's environment that affect its command lines.
#[derive(Clone, Debug, Default)]
pub(crate) struct Variables {
    /// The variables whose values are known at import time.
    pub known: BTreeMap<String, String>,
    /// Whether a file or the manager may set further variables.
    pub may_have_others: bool,
    /// The variables that have these values unless an environment file overrides them.
    pub defaults: Vec<(String, String)>,
    /// The variables that must have these values, but that a tree cannot set.
    pub forced: Vec<(String, String)>,
    /// The variables to remove, wherever they come from.
    pub unset: Vec<String>,
    /// Whether `PATH` differs from the directories in which systemd looks for a program.
    pub has_own_path: bool,
}

/// The variables that are set only when a service or hook starts.
const SET_AT_START: &[&str] = &[
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "PATH",
    "CREDENTIALS_DIRECTORY",
    "MAINPID",
    "NOTIFY_SOCKET",
    "WATCHDOG_USEC",
    "LISTEN_PID",
    "LISTEN_FDS",
    "LISTEN_FDNAMES",
    "SERVICE_RESULT",
    "EXIT_CODE",
    "EXIT_STATUS",
];

/// The error for a variable whose value is known only at start.
struct KnownOnlyAtStart;

impl Variables {
    fn value(&self, name: &str) -> Result<Option<String>, KnownOnlyAtStart> {
        match self.known.get(name) {
            Some(value) => Ok(Some(value.clone())),
            None if self.may_have_others || SET_AT_START.contains(&name) => Err(KnownOnlyAtStart),
            None => Ok(None),
        }
    }

    /// Returns the `woodward units exec` options that every command of the service needs.
    fn exec_options(&self) -> Vec<String> {
        let pairs = |option: &str, pairs: &[(String, String)]| -> Vec<String> {
            pairs
                .iter()
                .flat_map(|(name, value)| [option.to_owned(), format!("{name}={value}")])
                .collect()
        };
        let unset = self.unset.iter().flat_map(|name| ["--unset".to_owned(), name.clone()]);
        [pairs("--default", &self.defaults), pairs("--set", &self.forced), unset.collect()].concat()
    }
}

impl ImportedCommand {
    /// Wraps a script in `/bin/sh -c`.
    pub fn script(script: String) -> ImportedCommand {
        let argv = vec!["/bin/sh".to_owned(), "-c".to_owned(), script];
        ImportedCommand { line: argv.clone(), argv, ..ImportedCommand::default() }
    }

    /// Combines commands into one that runs them in order and stops at the first failure.
    pub fn sequence(all: &[ImportedCommand]) -> Option<ImportedCommand> {
        match all {
            [] => None,
            [one] => Some(one.clone()),
            all => Some(ImportedCommand::script(
                all.iter().map(ImportedCommand::to_shell).collect::<Vec<_>>().join(" && "),
            )),
        }
    }

    /// Formats the command as part of a shell script.
    fn to_shell(&self) -> String {
        let words = match kill_signal(&self.line) {
            Some(signal) => format!("kill -{} $MAINPID", signal.trim_start_matches("SIG")),
            None => shell_quote(&self.argv),
        };
        if self.may_fail { format!("{{ {words} || :; }}") } else { words }
    }

    /// Wraps the command in a shell that ignores its failure, if it has the `-` prefix.
    pub fn with_failure_ignored(&self) -> ImportedCommand {
        if self.may_fail { ImportedCommand::script(self.to_shell()) } else { self.clone() }
    }
}

/// Converts a command line. Fails with the reason if a specifier has no known value.
pub(crate) fn import(
    host: &Host,
    loaded: &Loaded,
    line: &Command,
    variables: &Variables,
) -> Result<ImportedCommand, String> {
    let mut program = host.fill(loaded, &line.program)?;
    if variables.has_own_path
        && !program.contains('/')
        && let Ok(file) = programs::search(&program, SEARCH_PATH, Path::new("/"), None)
    {
        program = file.display().to_string();
    }

    let mut words = line.argv.iter();
    // The first word repeats the program, unless `@` makes it the name under which the program
    // runs.
    let called = match words.next() {
        Some(word) if line.prefix.contains('@') => Some(host.fill(loaded, &word.text)?),
        _ => None,
    };

    let mut written = vec![program.clone()];
    let mut filled = Some(vec![program]);
    for word in words {
        let text = host.fill(loaded, &word.text)?;
        if line.expands() {
            let values = quoting::filled(&text, |name| variables.value(name));
            filled = filled.and_then(|filled| Some([filled, values.ok()?].concat()));
            written.push(text);
        } else {
            written.push(text.replace('$', "$$"));
            if let Some(filled) = &mut filled {
                filled.push(text.clone());
            }
        }
    }

    let mut options = variables.exec_options();
    if let Some(name) = called {
        options.extend(["--name".to_owned(), name]);
    }
    let argv = match filled {
        Some(filled) if options.is_empty() => filled,
        _ => {
            let exec = [host.program.clone(), "units".to_owned(), "exec".to_owned()];
            [exec.to_vec(), options, vec!["--".to_owned()], written.clone()].concat()
        }
    };

    let privileges = ['+', '!', '|'].into_iter().find(|c| line.prefix.contains(*c));
    let privileges = privileges.map(|c| {
        format!(
            "the `{c}` prefix is ignored: in a tree, every command runs with the privileges of its service"
        )
    });
    Ok(ImportedCommand { argv, line: written, may_fail: line.may_fail(), privileges })
}

/// Returns the signal if the command is some form of `kill -SIGNAL $MAINPID`.
pub(crate) fn kill_signal(argv: &[String]) -> Option<String> {
    let text = match argv {
        [_, flag, script] if flag == "-c" => script.replace("$$", "$"),
        _ => argv.join(" "),
    };
    let words: Vec<&str> = text.split_whitespace().filter(|word| *word != "exec").collect();
    let program = words.first()?;
    let pid = words.last()?;
    let main = matches!(pid.trim_matches('"'), "$MAINPID" | "${MAINPID}");
    if !main || program.rsplit('/').next() != Some("kill") {
        return None;
    }
    let name = match words[1..words.len() - 1] {
        [] => "TERM",
        [signal] => signal.strip_prefix('-')?.trim_start_matches('s'),
        ["-s" | "--signal", signal] => signal,
        _ => return None,
    };
    let number = super::super::values::signal(name)?;
    Some(woodward_model::util::values::quantities::signal_name(number))
}

/// Splits `woodward ready ... -- COMMAND` into the command and the tree's readiness and health
/// keys.
pub(crate) fn strip_ready_wrapper(argv: &[String]) -> (&[String], Vec<(String, String)>) {
    let keys = ready_keys(argv).unwrap_or_default();
    match argv.iter().position(|word| word == "--") {
        Some(at) if !keys.is_empty() => (&argv[at + 1..], keys),
        _ => (argv, Vec::new()),
    }
}

/// Parses `[ -e MARK ] && exec AGAIN; exec FIRST`, the form of `command_on_restart` in generated
/// units. Returns the first command and the restart command.
pub(crate) fn split_command_on_restart(argv: &[String]) -> Option<(Vec<String>, Vec<String>)> {
    let [shell, flag, script, ..] = argv else { return None };
    if shell != "/bin/sh" || flag != "-c" {
        return None;
    }
    let (_, both) = script.strip_prefix("[ -e ")?.split_once(" ] && exec ")?;
    let (again, rest) = shell_words(both)?;
    let (first, _) = shell_words(rest.strip_prefix(" exec ")?)?;
    Some((without_variables(first), without_variables(again)))
}

/// Removes the shell with which the units of earlier releases set variables. `Environment=` has
/// them too.
pub(crate) fn strip_variables(argv: &[String]) -> Vec<String> {
    if let [shell, flag, script] = argv
        && shell == "/bin/sh"
        && flag == "-c"
        && let Some(statement) = script.strip_prefix("exec ")
        && let Some((words, "")) = shell_words(statement)
    {
        let length = words.len();
        let command = without_variables(words);
        if command.len() < length {
            return command;
        }
    }
    argv.to_vec()
}

/// Removes `/usr/bin/env -- NAME=VALUE...` from a command, unless it sets a variable that
/// `Environment=` cannot.
fn without_variables(mut words: Vec<String>) -> Vec<String> {
    let [env, dashes, rest @ ..] = &words[..] else { return words };
    let pairs: Vec<(&str, &str)> = rest.iter().map_while(|word| word.split_once('=')).collect();
    if env == "/usr/bin/env"
        && dashes == "--"
        && pairs.iter().all(|(name, value)| crate::units::escape::is_variable(name, value))
    {
        let count = 2 + pairs.len();
        words.drain(..count);
    }
    words
}

/// Parses a simple `sh` command with single quotes. Returns its words and the text after its `;`.
fn shell_words(text: &str) -> Option<(Vec<String>, &str)> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut at = 0;
    while let Some(c) = text[at..].chars().next() {
        at += c.len_utf8();
        match c {
            '\'' => {
                let end = at + text[at..].find('\'')?;
                word.get_or_insert_default().push_str(&text[at..end]);
                at = end + 1;
            }
            '\\' => {
                let escaped = text[at..].chars().next()?;
                word.get_or_insert_default().push(escaped);
                at += escaped.len_utf8();
            }
            ';' => break,
            ' ' => words.extend(word.take()),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Some((words, &text[at..]))
}

/// Removes the `/usr/bin/env` that generated units use to look up a program in the service's
/// `PATH`.
pub(crate) fn strip_env_lookup(argv: &[String]) -> &[String] {
    match argv {
        [env, program, ..] if env == "/usr/bin/env" && !program.contains(['/', '=']) => &argv[1..],
        _ => argv,
    }
}

/// Converts the options of `woodward ready` to tree keys. Returns `None` for any other program, and
/// for options that cannot be written as keys. Such a command is imported as it is.
pub(crate) fn ready_keys(argv: &[String]) -> Option<Vec<(String, String)>> {
    let ours = argv.first()?.rsplit('/').next() == Some("woodward") && argv.get(1)? == "ready";
    if !ours {
        return None;
    }

    let mut keys = Vec::new();
    let mut at = 2;
    let string = woodward_model::tree::syntax::write::string;
    let number = |value: &str| value.parse::<u32>().ok().map(|number| number.to_string());
    let health = |keys: &[(String, String)]| keys.iter().any(|(key, _)| key.starts_with("health."));
    while let Some(word) = argv.get(at).filter(|word| *word != "--") {
        at += 1;
        let Some(option) = word.strip_prefix("--") else { continue };
        if word == crate::units::readiness::EXTERNAL {
            continue;
        }
        if option.ends_with("insecure-skip-verify") && !option.contains('=') {
            let table = if option.starts_with("health-") { "health" } else { "ready" };
            keys.push((format!("{table}.insecure_skip_verify"), "true".to_owned()));
            continue;
        }

        let (name, value) = match option.split_once('=') {
            Some((name, value)) => (name, value.to_owned()),
            None => {
                let value = argv.get(at).cloned().unwrap_or_default();
                at += 1;
                (option, value)
            }
        };

        let key = match name {
            // A tree already knows which variables come from an `environment_file`.
            "secret" => continue,
            // The headers are imported from their variables.
            "header-from" | "health-header-from" => continue,
            "ca-file" => "ready.ca_file".to_owned(),
            "health-ca-file" => "health.ca_file".to_owned(),
            "retry-every" => "health.retry_every".to_owned(),
            "within" | "settle" => format!("ready.{name}"),
            "every" | "timeout" => format!("health.{name}"),
            "misses" => {
                keys.push(("health.misses".to_owned(), number(&value)?));
                continue;
            }
            "start-after" => "health.start_after".to_owned(),
            "max-age" => "health.max_age".to_owned(),
            "status" | "contains" => {
                format!("{}.{name}", if health(&keys) { "health" } else { "ready" })
            }
            "fd" => {
                keys.push(("ready.fd".to_owned(), number(&value)?));
                continue;
            }
            _ if !name.split('-').all(is_word) => return None,
            _ => match name.strip_prefix("health-") {
                Some(probe) => format!("health.{probe}"),
                None => format!("ready.{name}"),
            },
        };

        if key.ends_with(".exec") {
            // The probe command extends to a lone `;`.
            let rest: Vec<String> =
                argv[at - 1..].iter().take_while(|word| *word != ";").cloned().collect();
            at += rest.len();
            keys.push((key, woodward_model::tree::syntax::write::list(strip_variables(&rest))));
            continue;
        }

        let value = if key == "ready.status" || key == "health.status" {
            number(&value)?
        } else {
            string(&value)
        };
        keys.push((key, value));
    }
    Some(keys)
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Returns the directories that a generated hook creates, or `None` for any other command.
pub(crate) fn created_directories(command: &ImportedCommand) -> Option<Vec<String>> {
    if let [_, units, directories, words @ ..] = &command.argv[..]
        && units == "units"
        && directories == "directories"
    {
        return Some(words.iter().skip_while(|word| word.starts_with("--")).cloned().collect());
    }
    // Older versions generated a shell script instead of `units directories`.
    let [shell, flag, script, name, made @ ..] = &command.argv[..] else { return None };
    let ours = shell == "/bin/sh" && flag == "-c" && name == "sh" && script.contains("for d; do");
    ours.then(|| made.to_vec())
}

#[cfg(test)]
mod tests {
    use super::super::super::specifiers::Name;
    use super::*;

    fn check(line: &str, variables: &Variables, expected: &[&str]) {
        let (commands, problems) = quoting::commands(line);
        assert_eq!(problems, [], "{line}");
        let loaded = Loaded { name: Name::of("a@x.service"), ..Loaded::default() };
        let command =
            import(&Host::default(), &loaded, &commands[0], variables).expect("it can be said");
        assert_eq!(command.argv, expected, "{line}");
    }

    #[test]
    fn variables_are_expanded_at_import_or_deferred_to_start() {
        let known = BTreeMap::from([("A".to_owned(), "1 '2 3'".to_owned())]);
        let variables = Variables { known, ..Variables::default() };
        check("/bin/a b%i ${A} $A $$B", &variables, &["/bin/a", "bx", "1 '2 3'", "1", "2 3", "$B"]);
        check("/bin/a $B x${B}", &variables, &["/bin/a", "x"]);
        check(":/bin/a $A ${B}", &variables, &["/bin/a", "$A", "${B}"]);
        check(
            "/bin/a ${HOME}/c 'd e'",
            &variables,
            &["/usr/bin/woodward", "units", "exec", "--", "/bin/a", "${HOME}/c", "d e"],
        );
        let open = Variables { may_have_others: true, ..variables };
        check("/bin/a $A $$", &open, &["/bin/a", "1", "2 3", "$"]);
        check("/bin/a $B", &open, &["/usr/bin/woodward", "units", "exec", "--", "/bin/a", "$B"]);
    }

    #[test]
    fn features_without_a_tree_key_use_units_exec() {
        let exec = ["/usr/bin/woodward", "units", "exec"];
        let check = |line: &str, variables: &Variables, expected: &[&str]| {
            check(line, variables, &[&exec[..], expected].concat());
        };
        check(
            "@/bin/a other -x",
            &Variables::default(),
            &["--name", "other", "--", "/bin/a", "-x"],
        );
        let variables = Variables {
            defaults: vec![("LEVEL".to_owned(), "1".to_owned())],
            unset: vec!["B".to_owned()],
            ..Variables::default()
        };
        let options = ["--default", "LEVEL=1", "--unset", "B", "--", "/bin/a"];
        check("/bin/a", &variables, &options);
        check(":/bin/a $C", &variables, &[&options[..], &["$$C"]].concat());
    }

    #[test]
    fn consecutive_commands_become_one_script() {
        let loaded = Loaded { name: Name::of("a.service"), ..Loaded::default() };
        let all: Vec<ImportedCommand> =
            quoting::commands("-/bin/a 'b c' ; /bin/kill -HUP $MAINPID")
                .0
                .iter()
                .map(|line| {
                    import(&Host::default(), &loaded, line, &Variables::default())
                        .expect("it can be said")
                })
                .collect();
        let script = ImportedCommand::sequence(&all).expect("there are some");
        assert_eq!(script.argv, ["/bin/sh", "-c", "{ /bin/a 'b c' || :; } && kill -HUP $MAINPID"]);
    }

    #[test]
    fn a_kill_of_the_main_process_becomes_a_signal() {
        let check = |text: &str, expected: Option<&str>| {
            let argv: Vec<String> = text.split(' ').map(str::to_owned).collect();
            assert_eq!(kill_signal(&argv).as_deref(), expected, "{text}");
        };
        check("/bin/kill -HUP $MAINPID", Some("SIGHUP"));
        check("/bin/kill -s USR1 ${MAINPID}", Some("SIGUSR1"));
        check("kill $MAINPID", Some("SIGTERM"));
        check("kill -TERM 1", None);
        check("/bin/reload", None);
    }
}
