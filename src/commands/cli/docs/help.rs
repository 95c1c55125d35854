//! The parts of the help that belong to no single command: the groups, the examples, and the
//! sections that the manual pages share. Summaries and option help are the doc comments of each
//! command's `Args`.

use clap::Command;
use woodward_model::util::layout;
use woodward_model::util::report::Code;

use super::guarantees;
use crate::ui::style::{WIDTH, wrap_indented};

/// The headings of `woodward --help`, each with its commands. The first group is all that one host
/// needs.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Core",
        &[
            "init", "check", "run", "enable", "status", "why", "logs", "start", "stop", "restart",
            "apply", "rollback", "shutdown",
        ],
    ),
    (
        "Inspect",
        &["incidents", "events", "revisions", "top", "web", "availability", "metrics", "is-up"],
    ),
    (
        "Control",
        &["reload", "signal", "hold", "release", "waits", "silence", "set", "attach", "exec"],
    ),
    ("Write and test trees", &["plan", "simulate", "import", "chaos", "replay"]),
    ("Deploy", &["upgrade", "disable", "units", "cluster", "pacemaker", "test-alert"]),
    (
        "Advanced",
        &["settings", "trees", "sweep", "forget", "ready", "guard", "completions", "help"],
    ),
];

/// The text that follows the first group.
pub(in crate::cli) const ABOUT_CORE: &str = "\
The core commands are enough to run services on one host. Use the others when
you need them. `woodward help NAME` explains a command or a key of a tree file.
";

/// Examples as (command, purpose, arguments). A command that has subcommands also shows their first
/// examples, unless it has examples of its own.
#[rustfmt::skip]
const EXAMPLES: &[(&str, &str, &str)] = &[
    ("", "Start a tree in the background", "run -d shop.toml"),
    ("", "Find out why a service restarted", "why web"),
    ("", "Show the options and examples of a command", "help restart"),
    ("run", "Run a tree in the foreground; Ctrl-C stops it", "shop.toml"),
    ("run", "Run it in the background, and return when all services are ready", "-d shop.toml"),
    ("run", "Be the init of a container that runs one command", "-- nginx -g 'daemon off;'"),
    ("run", "Start a tree, and run a command beside it", "shop.toml -- bash"),
    ("apply", "Show what an edited file would change", "shop.toml --dry-run"),
    ("apply", "Apply exactly what that dry run showed, or fail", "shop.toml --expect 9c1185a5c5e9fc54"),
    ("apply", "Apply it, and roll back if a service fails to start", "shop.toml --rollback"),
    ("apply", "Copy a file to a group of hosts, check it on all, then apply it", "shop.toml -H shops"),
    ("revisions", "See what was changed, by whom, and with what result", "shop"),
    ("revisions", "Show how one revision differs from the one before it", "shop 13"),
    ("rollback", "Return to the last earlier revision that was live", "shop"),
    ("rollback", "Show what a return to revision 12 would restart", "shop --to 12 --dry-run"),
    ("shutdown", "Stop all services and the daemon", ""),
    ("shutdown", "Let busy services and running jobs finish first", "--when-idle"),
    ("shutdown", "Shut down the daemon that runs the tree shop", "shop"),
    ("upgrade", "Switch to the binary that you have just installed", ""),
    ("upgrade", "Switch to a particular binary", "/opt/woodward/bin/woodward"),
    ("upgrade", "Reread the settings after an edit of woodward.toml", ""),
    ("enable", "Start a tree at every boot", "shop.toml"),
    ("disable", "No longer start it at boot", "shop"),
    ("status", "Show all services", ""),
    ("status", "Show one service in detail", "shop/web"),
    ("status", "Refresh every second", "--watch"),
    ("status", "Show one line for each host in the [hosts] setting", "-H all"),
    ("why", "Explain the most urgent problem, or else the latest incident", ""),
    ("why", "Explain the latest incident of one service", "web"),
    ("logs", "Follow the output of a service", "-f web"),
    ("logs", "Search the last hour of two services", "web db --since 1h --grep error"),
    ("events", "Show the starts, exits and restarts of the last 12 hours", "web --since 12h"),
    ("events", "Follow all events as JSON lines", "-f --json"),
    ("incidents", "Show what happened last night", "--since 22:00 --until 07:00"),
    ("incidents", "Show the incidents that affected a service in the last week", "web --since 7d"),
    ("top", "Watch and control all services in the terminal", ""),
    ("web", "Serve the web console on 127.0.0.1:8470", ""),
    ("web", "Add an account that can start and stop services", "--add-user ana --role operator"),
    ("availability", "Show the uptime of a tree's services in the last 24 hours", "shop --since 24h"),
    ("metrics", "Write a file for the textfile collector of node_exporter", "--format prometheus > woodward.prom"),
    ("is-up", "Exit with 0 if everything is up", ""),
    ("is-up", "Wait up to 30 seconds for a service", "web --wait 30s"),
    ("start", "Start a stopped or parked service", "web"),
    ("start", "Start an instance under a dynamic supervisor", "jobs --arg queue=mail"),
    ("stop", "Stop a service and record the reason", "web -m 'disk replacement'"),
    ("stop", "Stop every service that matches a pattern", "'shop/web*'"),
    ("restart", "Restart a service and the siblings that restart with it", "db"),
    ("restart", "Restart that service only", "db --only"),
    ("restart", "Restart several services, one after the other", "'pool/w*'"),
    ("reload", "Make a service reread its own configuration", "nginx"),
    ("signal", "Send SIGUSR1 to the main process of a service", "nginx USR1"),
    ("hold", "Suspend automatic restarts for an hour", "web --for 1h -m debugging"),
    ("release", "Resume automatic restarts", "web"),
    ("set", "Change two limits without a restart", "web memory_max=2G cpu_quota=150%"),
    ("set", "Return to the value in the tree file", "web memory_max="),
    ("attach", "Type into the console of a service; Ctrl-] detaches", "ioc"),
    ("attach", "Type one line from a script", "ioc --send dbl"),
    ("exec", "Open a shell with the user and environment of a service", "web -- sh"),
    ("exec", "Run a command with a file as its input", "db -- psql < dump.sql"),
    ("init", "Write a tree with one example service", ""),
    ("init", "Write a tree that runs this command", "-- python3 app.py"),
    ("check", "Check a tree file without running it", "shop.toml"),
    ("check", "Treat warnings as errors, for example in CI", "--strict shop.toml"),
    ("plan", "Show the start order and the restart rules", "shop.toml"),
    ("plan", "Show the configuration of one service, with defaults", "shop.toml web"),
    ("simulate", "Show what a crash of db would do, without starting anything", "shop.toml --fault db"),
    ("import acs-cdb", "Write one tree per host from an ACS configuration database", "$ACS_CDB -o trees"),
    ("import supervisord", "Convert a supervisord configuration", "supervisord.conf -o shop.toml"),
    ("import procfile", "Convert a Procfile, with two web processes", "Procfile -m all=1,web=2 -o shop.toml"),
    ("import compose", "Convert a Compose file", "compose.yaml -o shop.toml"),
    ("import crontab", "Convert the system crontab", "/etc/crontab -o jobs.toml"),
    ("chaos", "Inject faults for ten minutes (requires the setting chaos = \"on\")", "shop --seed 7 --for 10m"),
    ("chaos", "List the faults without injecting them", "shop --seed 7 --dry-run"),
    ("replay", "Step through the history of one service", "shop shop/web --step"),
    ("units generate", "Write systemd units into a directory", "shop.toml -o units"),
    ("units apply", "Show what an edited tree would restart, start and stop", "shop.toml --dry-run"),
    ("units apply", "Update the installed units", "shop.toml"),
    ("units explain", "Show which key produced each line of a unit", "shop-web"),
    ("units lint", "Check an installed unit and a directory of units", "nginx.service ./units"),
    ("units import", "Convert a target and its services to a tree", "shop.target -o shop.toml"),
    ("units check", "Exit with 1 if the unit files do not match the tree", "shop.toml -o units"),
    ("units diff", "Show what generating the units again would change", "shop.toml -o units"),
    ("units install", "Install the units and start them", "shop.toml --now"),
    ("units remove", "Stop the units and remove their files", "shop.toml"),
    ("units package", "Build a Debian package of the units", "shop.toml --deb"),
    ("cluster", "Show the nodes and where each failover group runs", "status"),
    ("cluster", "Move a failover group to another node", "move shop node2"),
    ("cluster status", "Show the nodes and where each failover group runs", ""),
    ("cluster why", "Explain where a failover group runs, or why it does not run", "shop"),
    ("cluster what-if kill", "Show where the groups would go if node1 lost power", "node1"),
    ("cluster move", "Stop a failover group and start it on node2", "shop node2"),
    ("cluster drain", "Move all failover groups off a node", "node1 -m 'kernel update'"),
    ("cluster undrain", "Let a drained node run failover groups again", "node1"),
    ("cluster maintenance", "Turn maintenance mode on", "on -m 'network work'"),
    ("cluster maintenance", "Turn it off", "off"),
    ("cluster pause", "Let services run without etcd for up to 30 minutes", "--for 30m -m 'etcd upgrade'"),
    ("cluster pause", "End the pause", "off"),
    ("cluster forgive", "Clear the failures of a group on one node", "shop node1"),
    ("cluster stop", "Stop a failover group on all nodes, and record why", "shop -m 'new disks'"),
    ("cluster start", "Start a stopped or broken failover group again", "shop"),
    ("cluster confirm", "Confirm that a node is off, after you have checked it yourself", "node1"),
    ("cluster remove", "Remove a retired node from the cluster", "node3"),
    ("cluster fence", "Test the fence agents of a node without switching it off", "--test node1"),
    ("cluster audit", "Check the events of two nodes for split brain", "node1.json node2.json"),
    ("pacemaker generate", "Write the Pacemaker configuration for a tree", "shop.toml > shop.crm"),
    ("waits", "Cancel an operation that waits for a busy service", "--cancel 5f0c2a91"),
("waits", "Let it go ahead and interrupt the service", "--now 5f0c2a91"),
("silence", "Send no alerts about the mirror for two hours", "mirror --for 2h -m cleaning"),
    ("silence", "End that silence early", "mirror --end"),
    ("test-alert", "Check that alerts reach their receivers", ""),
    ("settings", "Show every setting and where its value comes from", ""),
    ("settings", "Check a value before you use it", "--set history_keep=3"),
    ("trees", "List the tree files that woodward runs by default", ""),
    ("sweep", "Terminate the processes that a killed woodward left behind", "shop.toml"),
    ("forget", "Delete the stored state of a tree that no longer runs", "shop"),
    ("ready", "In ExecStartPost=: wait until a port accepts connections", "--tcp 127.0.0.1:5432 --within 30s"),
    ("ready", "In ExecStart=: notify systemd when a line appears in the output", "--log listening -- ./server"),
    ("guard proxy", "Protect a database from a node that has lost its lease", "--listen 10.0.0.9:5000 --to 127.0.0.1:5432"),
    ("guard connect", "Reach a guard proxy through a local port", "10.0.0.9:5000 --listen 127.0.0.1:5432"),
    ("guard lock", "Run a command until another node takes over the lock file", "/shared/shop.lock -- ./writer"),
    ("completions", "Install completion for bash", "bash > /etc/bash_completion.d/woodward"),
    ("completions", "Install completion for fish", "fish > ~/.config/fish/completions/woodward.fish"),
];

/// The exit codes and their meanings.
pub(in crate::cli) const EXIT_STATUS: &[(Code, &str)] = &[
    (Code::Done, "Success."),
    (Code::Failed, "The operation failed, or not everything is up. For run: a tree gave up."),
    (
        Code::Unproved,
        "cluster audit found no sign that a group ran on two nodes at once, but records are missing, so it cannot rule that out.",
    ),
    (Code::Usage, "The command line is wrong, or a path matches no service or several."),
    (Code::NoDaemon, "No daemon could be reached."),
    (
        Code::TryAgain,
        "A timeout expired, the daemon did not answer, or woodward is already running.",
    ),
    (Code::NotPermitted, "Permission was denied."),
    (Code::Config, "A tree file or a setting is invalid."),
];

/// The environment variables that the commands read.
pub(in crate::cli) const ENVIRONMENT: &[(&str, &str)] = &[
    ("WOODWARD_SOCKET", "The daemon's socket, if --socket is not given"),
    ("WOODWARD_SETTINGS", "A settings file to read instead of the default files"),
    ("WOODWARD_<KEY>", "Overrides a setting, as in WOODWARD_HISTORY_KEEP=3"),
    ("NO_COLOR", "Disables colored output"),
];

/// The default files and directories.
pub(in crate::cli) const FILES: &[(&str, &str)] = &[
    ("/etc/woodward/woodward.toml", "Settings. Files in woodward.toml.d/ override it."),
    ("~/.config/woodward/woodward.toml", "Additional settings for a non-root user."),
    ("/etc/woodward/trees/", "The tree files that run when none is named."),
    (
        "/run/woodward/",
        "Sockets and run state. For non-root users, these are in $XDG_RUNTIME_DIR/woodward/ and /tmp/woodward-UID/.",
    ),
    (
        "/var/lib/woodward/",
        "The event history. For non-root users, it is in $XDG_STATE_HOME/woodward/.",
    ),
];

/// One example of a command.
pub(in crate::cli) struct Example {
    pub(in crate::cli) purpose: &'static str,
    pub(in crate::cli) line: String,
}

/// Returns the examples of the command at `path`, such as `units lint`. The path of the program
/// itself is empty.
pub(in crate::cli) fn examples(path: &str) -> Vec<Example> {
    let mut found: Vec<_> = EXAMPLES.iter().filter(|(command, ..)| *command == path).collect();
    if found.is_empty() {
        found.extend(
            EXAMPLES.iter().filter(|(command, ..)| command.starts_with(&format!("{path} "))),
        );
        found.dedup_by_key(|(command, ..)| *command);
    }
    let example = |&(command, purpose, arguments): &(&str, &'static str, &str)| Example {
        purpose,
        line: join(&join("woodward", command), arguments),
    };
    found.into_iter().map(example).collect()
}

/// Joins two parts of a command line, either of which may be empty.
pub(in crate::cli) fn join(first: &str, second: &str) -> String {
    format!("{first} {second}").trim().to_owned()
}

/// Returns the subcommands that users are meant to call, without `help`.
pub(in crate::cli) fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|below| !below.is_hide_set() && below.get_name() != "help")
}

/// Returns each heading with the commands that this build has.
pub(in crate::cli) fn groups(
    program: &Command,
) -> impl Iterator<Item = (&'static str, Vec<&Command>)> {
    let find = move |names: &[&str]| {
        names.iter().filter_map(|name| program.find_subcommand(name)).collect()
    };
    GROUPS.iter().map(move |(heading, names)| (*heading, find(names)))
}

/// Returns the one-line description of a command.
pub(in crate::cli) fn summary(command: &Command) -> String {
    match command.get_name() {
        "help" => "Explain a command, a key, a setting or a deviation".to_owned(),
        _ => command.get_about().map(ToString::to_string).unwrap_or_default(),
    }
}

/// Adds groups, examples and environment variables to the help of a command line that is already
/// built.
pub(in crate::cli) fn apply(program: Command) -> Command {
    let mut template = "{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    for (index, (heading, commands)) in groups(&program).enumerate() {
        if index == 1 {
            template += &format!("{ABOUT_CORE}\n");
        }
        template += &format!("{heading}:\n");
        template.extend(
            commands
                .into_iter()
                .map(|command| two_column_row(command.get_name(), 12, &summary(command))),
        );
        template.push('\n');
    }
    template += "Options:\n{options}\n\nEnvironment:\n";
    template.extend(ENVIRONMENT.iter().map(|(name, about)| two_column_row(name, 17, about)));
    let template = template.trim_end().to_owned() + "{after-help}";
    with_examples(program.help_template(template), "")
}

/// Formats a name and its description as two columns, wrapping the description.
fn two_column_row(name: &str, width: usize, text: &str) -> String {
    layout::definition(&format!("  {name}  "), text, width + 4, WIDTH)
}

/// Ends the help of each command with its guarantee and its examples.
fn with_examples(mut command: Command, path: &str) -> Command {
    let examples: Vec<String> = examples(path)
        .iter()
        .map(|example| format!("  # {}\n  {}", example.purpose, example.line))
        .collect();
    if !examples.is_empty() {
        let mut section = format!("Examples:\n{}", examples.join("\n\n"));
        if let Some(guarantee) = guarantees::of(path) {
            let text = wrap_indented(&format!("  {guarantee}"), 2);
            section = format!("{}:\n{text}\n{section}", guarantees::HEADING);
        }

        if let Some(long) = command.get_after_long_help().map(|text| format!("{text}\n\n{section}"))
        {
            command = command.after_long_help(long);
        }
        let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
        command = command.after_help(before + &section);
    }
    command.mut_subcommands(|below| {
        let path = join(path, below.get_name());
        with_examples(below, &path)
    })
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::command;
    use crate::cli::definition;

    fn paths(command: &Command, path: &str) -> Vec<String> {
        let below = visible(command).flat_map(|below| paths(below, &join(path, below.get_name())));
        below.chain([path.to_owned()]).collect()
    }

    #[test]
    fn every_visible_command_is_in_one_group() {
        let program = definition();
        let mut grouped: Vec<&str> =
            groups(&program).flat_map(|(_, commands)| commands).map(Command::get_name).collect();
        let mut expected: Vec<&str> =
            visible(&program).map(Command::get_name).chain(["help"]).collect();
        grouped.sort_unstable();
        expected.sort_unstable();
        assert_eq!(grouped, expected);
    }

    #[test]
    fn every_visible_command_has_examples_that_parse() {
        let program = command();
        let mut wrong = Vec::new();
        for path in paths(&program, "") {
            assert!(!examples(&path).is_empty(), "woodward {path} has no example");
            for Example { purpose, line } in examples(&path) {
                assert!(line.len() + 2 <= WIDTH && purpose.len() + 4 <= WIDTH, "too wide: {line}");
                let words = shlex::split(&line).expect("the quotes are balanced");
                let words = words.into_iter().take_while(|word| word != ">");
                match program.clone().try_get_matches_from(words) {
                    Err(error) if error.kind() != ErrorKind::DisplayHelp => {
                        wrong.push(format!("{line}: {error}"))
                    }
                    _ => {}
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }

    #[test]
    fn a_long_summary_wraps_in_its_column() {
        let text = two_column_row("run", 4, &"word ".repeat(16));
        assert_eq!(text, format!("  run  {}\n        word word\n", " word".repeat(14)));
    }
}
