//! Tests the hints for what users of pm2, supervisord, systemd and Compose type. The unit tests of
//! the hint tables check every row.

use super::{TREE, check};
use crate::support::bed::Bed;

/// Runs a command line that must be refused, and returns its hint.
fn hint_for(bed: &Bed, line: &str, code: i32) -> String {
    let output = check(bed, &line.split(' ').collect::<Vec<_>>(), code, &["\nhint: "]);
    output.rsplit("\nhint: ").next().unwrap_or_default().trim_end().to_owned()
}

#[test]
fn the_commands_and_options_of_other_tools_get_our_form() {
    let bed = Bed::new();
    for (line, ours) in [
        ("startup", "woodward enable FILE"),
        ("scale web 3", "woodward help each"),
        ("cron", "woodward help schedule"),
        ("delete web", "woodward apply FILE"),
        ("is-active web", "woodward is-up"),
        ("memory_max", "woodward help memory_max"),
        ("restart", "woodward restart --all"),
        ("restart web --update-env", "woodward apply"),
        ("start app.js --name=web", "woodward init -- COMMAND"),
        ("enable --now t.toml", "woodward run -d FILE"),
        ("logs -fu web", "woodward logs PATH"),
        ("exec -it web sh", "woodward exec PATH -- COMMAND"),
        ("exec web sh", "woodward exec PATH -- COMMAND"),
        ("-f compose.yaml up", "woodward run FILE"),
        ("up -d", "woodward run -d FILE"),
        ("status --frobnicate", "woodward status --help"),
    ] {
        let hint = hint_for(&bed, line, 64);
        assert!(hint.contains(ours), "{line}: {hint}");
    }
    assert!(hint_for(&bed, "enable web", 78).contains("woodward enable FILE"));
    check(
        &bed,
        &["run", "npm", "start"],
        78,
        &["woodward run -- npm start", "woodward init -- npm start"],
    );
    assert!(!check(&bed, &["run", "missing.toml"], 78, &[]).contains("hint: "));
}

#[test]
fn the_hints_for_all_work_when_followed() {
    let bed = Bed::up(TREE);
    for (command, state) in [("restart", "up"), ("stop", "stopped"), ("start", "up")] {
        assert_eq!(
            hint_for(&bed, &format!("{command} all"), 64),
            format!("woodward {command} --all")
        );
        check(&bed, &[command, "--all"], 0, &[]);
        assert_eq!(bed.state("t/web"), state);
    }
    assert!(hint_for(&bed, "logs all", 64).contains("without a path"));
    assert_eq!(hint_for(&bed, "shutdown all", 64), "woodward shutdown --all");
    bed.stop();
}

#[test]
fn a_service_may_be_named_all() {
    let bed = Bed::up(&TREE.replace("\"web\"", "\"all\""));
    let (own, other) = (bed.pid("t/all"), bed.pid("t/pair/first"));
    check(&bed, &["restart", "all"], 0, &["t/all is up"]);
    assert_ne!(bed.pid("t/all"), own);
    assert_eq!(bed.pid("t/pair/first"), other);
    bed.stop();
}

#[test]
fn the_service_names_of_other_tools_get_our_path() {
    let bed = Bed::up(TREE);
    for (name, path) in
        [("web.service", "t/web"), ("pair:first", "t/pair/first"), ("pair:*", "t/pair")]
    {
        assert_eq!(hint_for(&bed, &format!("restart {name}"), 64), format!("did you mean {path}?"));
    }
    assert_eq!(hint_for(&bed, "restart 0", 64), "list all paths with woodward status");
    bed.stop();
}

#[test]
fn the_common_name_of_replicas_gets_their_pattern() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'worker${n}'\neach.n = 3\ncommand = 'sleep 1000'");
    for command in ["restart", "logs"] {
        assert_eq!(hint_for(&bed, &format!("{command} worker"), 64), "did you mean 'worker*'?");
    }
    assert_eq!(hint_for(&bed, "restart wo", 64), "list all paths with woodward status");
    bed.stop();
}

#[test]
fn the_start_of_a_file_gets_the_command_that_takes_it() {
    let bed = Bed::new();
    bed.write("t.toml", TREE);
    bed.write("app.js", "");
    bed.write("u.toml", &TREE.replacen("\"t\"", "\"u\"", 1));
    assert!(hint_for(&bed, "start app.js", 69).ends_with("woodward init -- COMMAND"));
    assert_eq!(hint_for(&bed, "start t.toml", 69), "woodward run -d t.toml");

    check(&bed, &["run", "-d", "t.toml", "--state", "state"], 0, &[]);
    assert_eq!(hint_for(&bed, "start u.toml", 64), "woodward apply u.toml");
    check(&bed, &["apply", "u.toml"], 0, &["u is up"]);
    check(&bed, &["shutdown", "--all"], 0, &[]);
}

#[test]
fn the_keys_of_other_tools_get_our_form() {
    let bed = Bed::new();
    for (line, ours) in [
        ("cron = '0 3 * * *'", "`kind = \"oneshot\"` and `schedule = "),
        ("OnCalendar = 'daily'", "`schedule = "),
        ("env_file = '.env'", "`environment_file`"),
        ("max_memory_restart = '300M'", "`health.memory = "),
        ("kill_timeout = 3000", "`shutdown = \"10s\"`"),
        (
            "timeout = '1h'",
            "`runtime_max` for the run of a one-shot, `shutdown` for the stop, or `ready.within`",
        ),
        ("stop.timeout = '1m'", "`shutdown = \"10s\"`"),
        ("replicas = 3", "`each.n = 3` and put the number into the ID, as in `id = \"web${n}\"`"),
        ("health.test = ['CMD', 'true']", "`health.exec = "),
        ("ready.port = 80", "`tcp`"),
        ("WantedBy = 'multi-user.target'", "woodward enable FILE"),
        ("kind = 'forking'", "in the foreground"),
        ("[services.db]", "[[child]] table"),
    ] {
        bed.write("t.toml", &format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\n{line}\n"));
        check(&bed, &["check", "t.toml"], 78, &[ours]);
    }
}
