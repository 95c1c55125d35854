//! Help, completions, the generated reference, and the options that all commands share.

use std::fs;
use std::process::Command;

use serde_json::Value;

use super::{TREE, check};
use crate::support::bed::{Bed, program, repository};

fn running_tree() -> Bed {
    let mut bed = Bed::new();
    let file = bed.write("t.toml", TREE);
    bed.run(&[file.as_os_str()]);
    bed.wait_until_up();
    bed
}

#[test]
fn the_reference_pages_match_the_program() {
    let bed = Bed::new();
    let generated = bed.path().join("reference");
    check(&bed, &["manual", "--markdown", &generated.to_string_lossy()], 0, &[]);
    for name in ["commands.md", "keys.md", "metrics.md", "settings.md", "unit-deviations.md"] {
        let page = repository("docs/reference").join(name);
        let text = fs::read_to_string(generated.join(name)).expect("the page was generated");
        if std::env::var_os("WOODWARD_UPDATE").is_some() {
            fs::write(&page, &text).expect("the page can be written");
        }
        let is_current = fs::read_to_string(&page).is_ok_and(|stored| stored == text);
        assert!(is_current, "{name} is out of date; run this test with WOODWARD_UPDATE=1");
    }
}

#[test]
fn help_has_groups_and_examples() {
    let bed = Bed::new();
    check(
        &bed,
        &["--help"],
        0,
        &[
            "<COMMAND>\n\nCore:\n  init ",
            "enough to run services on one host",
            "\nControl:\n",
            "WOODWARD_SOCKET",
            "\nExamples:\n",
        ],
    );
    check(&bed, &["help", "restart"], 0, &["\nExamples:\n", "\n  woodward restart db --only\n"]);
    check(&bed, &["units", "lint", "-h"], 0, &["\n  woodward units lint nginx.service"]);
}

#[test]
fn unknown_commands_get_hints() {
    let bed = Bed::new();
    check(&bed, &["frobnicate"], 64, &["unknown command \"frobnicate\"\nhint: woodward --help"]);
    check(&bed, &["version"], 64, &["hint: woodward --version"]);
    check(&bed, &["list"], 64, &["hint: woodward status"]);
    assert!(!check(&bed, &["daemno"], 64, &[]).contains("hint: woodward daemon"));
}

#[test]
fn help_explains_keys_and_settings() {
    let bed = Bed::new();
    let within =
        ["ready.within\n", "Where:   a service, [defaults]\n", "a duration", "Default: 1m\n"];
    check(&bed, &["help", "ready.within"], 0, &within);
    check(&bed, &["help", "ready", "within"], 0, &within);
    check(&bed, &["help", "within"], 0, &["ready.within\n", "before_kill.within\n"]);
    check(&bed, &["help", "health"], 0, &["a table", "\n  health.misses\n"]);
    check(&bed, &["help", "command"], 0, &["a change restarts the service"]);
    check(
        &bed,
        &["help", "strategy"],
        0,
        &["the top level, a nested supervisor", "\"rest_for_one\""],
    );
    check(&bed, &["help", "failover.timing.hold"], 0, &["Where:   the top level\n"]);
    check(&bed, &["help", "history_keep"], 0, &["woodward.toml"]);
}

#[test]
fn help_has_the_rules_of_a_key_a_deviation_and_a_command() {
    let bed = Bed::new();
    let files = ["Manual:  docs/guides/deploying.md\n", "\n  * `.git`, ", "\n    files = ["];
    check(&bed, &["help", "files"], 0, &files);
    check(&bed, &["help", "container"], 0, &["container.keep\n"]);
    check(&bed, &["help", "container.keep"], 0, &["localhost/woodward-kept:TAG"]);
    check(&bed, &["help", "log-file"], 0, &["Native:  Lines in log files", "Plain:   Create"]);
    check(&bed, &["help", "no-escalation"], 0, &["Plain:   No failure escalates"]);

    let guarantee = "Exit code 0 guarantees:\n  The failover group is down";
    check(&bed, &["help", "cluster", "stop"], 0, &[guarantee, "\nExamples:\n"]);
    check(&bed, &["help", "schedule.at"], 0, &["Value:   a string or a list of strings\n"]);
}

#[test]
fn the_help_of_a_command_points_to_the_key_of_the_same_name() {
    let bed = Bed::new();
    for name in ["ready", "shutdown", "restart", "reload"] {
        let help = check(&bed, &["help", name], 0, &[&format!("Usage: woodward {name}")]);
        let first = help.lines().next().unwrap_or_default();
        assert!(first.ends_with(&format!("see: woodward help child.{name}")), "{help}");
    }
    check(&bed, &["help", "child.restart"], 0, &["Default: permanent"]);
    check(
        &bed,
        &["help", "trees"],
        0,
        &["Usage: woodward trees", "see: woodward help settings.trees\n"],
    );
    check(&bed, &["help", "settings.trees"], 0, &["woodward.toml"]);
    assert!(!check(&bed, &["help", "status"], 0, &[]).contains("woodward help child."));
}

#[test]
fn help_suggests_the_nearest_command_or_key() {
    let bed = Bed::new();
    for (name, meant) in [
        ("statsu", "status"),
        ("restrat", "restart"),
        ("memory_mx", "memory_max"),
        ("ready.withn", "ready.within"),
        ("env_file", "environment_file"),
        ("autorestart", "child.restart"),
    ] {
        check(&bed, &["help", name], 64, &[&format!("hint: woodward help {meant}\n")]);
        check(&bed, &["help", meant], 0, &[]);
    }
    check(&bed, &["help", "web.nothing"], 64, &["hint: woodward help lists"]);
    check(&bed, &["help", "cron"], 64, &["schedule = "]);
    check(&bed, &["help", "startup"], 64, &["hint: woodward enable FILE"]);
    check(
        &bed,
        &["help", "frobnicate"],
        64,
        &["unknown command or key \"frobnicate\"", "woodward help child"],
    );
    check(&bed, &["help", "child"], 0, &["working_directory"]);
    check(&bed, &["help", "units", "frob"], 64, &["hint: woodward units --help"]);
}

#[test]
fn help_explains_the_terms_of_the_glossary() {
    let bed = Bed::new();
    check(&bed, &["help", "parked"], 0, &["parked\n  Down after a failure"]);
    check(&bed, &["help", "fencing token"], 0, &["A number that increases"]);
}

#[test]
fn a_hint_about_a_setting_names_the_file_with_its_directory() {
    let bed = Bed::new();
    let file = bed.write("own.toml", "");
    let output =
        bed.command().arg("test-alert").env("WOODWARD_SETTINGS", &file).output().expect("it runs");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains(&format!("in {}", file.display())),
        "{output:?}"
    );
}

#[test]
fn the_socket_may_precede_the_command() {
    let bed = running_tree();
    let socket = bed.socket().to_string_lossy().into_owned();
    let missing = bed.path().join("missing.sock").to_string_lossy().into_owned();
    check(&bed, &["--socket", &socket, "status"], 0, &["web"]);
    check(&bed, &["--socket", &missing, "status"], 69, &["missing.sock"]);
    check(&bed, &[&format!("--socket={missing}"), "cluster", "status"], 69, &["missing.sock"]);
    check(&bed, &["--socket", &socket, "check", "t.toml"], 64, &["--socket"]);
    check(&bed, &["--socket", &socket], 64, &[]);
    bed.stop();
}

#[test]
fn errors_are_json_on_standard_error_with_json() {
    let bed = Bed::new();
    for (args, code) in
        [(&["stop", "web", "--json"][..], 69), (&["status", "--json", "--nonsense"], 64)]
    {
        let output = bed.client(args);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        let error: Value = serde_json::from_slice(&output.stderr).expect("the error is JSON");
        assert_eq!(error["code"], code);
        assert!(error["error"].as_str().is_some_and(|text| text.starts_with("cannot ")), "{error}");
    }
}

#[test]
fn bash_completes_services_and_public_commands() {
    const SCRIPT: &str = r#"
        woodward() { "$PROGRAM" "$@"; }
        source <(woodward completions bash)
        function=$(complete -p woodward | sed -E 's/.*-F ([^ ]+).*/\1/')
        COMP_WORDS=(woodward "$@") COMP_CWORD=$#
        "$function" woodward "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"
        echo "${COMPREPLY[@]}"
    "#;
    let bed = running_tree();
    let complete = |words: &[&str]| {
        let mut bash = Command::new("bash");
        bash.args(["-c", SCRIPT, "bash"])
            .args(words)
            .env("PROGRAM", program())
            .env("WOODWARD_SOCKET", bed.socket());
        String::from_utf8_lossy(&bash.output().expect("bash can be started").stdout)
            .trim()
            .to_owned()
    };
    assert_eq!(complete(&["restart", "t/pair/"]), "t/pair/first t/pair/second");
    assert_eq!(complete(&["logs", "-f", "w"]), "web");
    assert_eq!(complete(&["shutdown", ""]), "t");
    assert_eq!(complete(&["restart", "--on"]), "--only");
    assert_eq!(complete(&["comp"]), "completions");
    assert_eq!(complete(&["a"]), "apply attach availability");
    bed.stop();
}

#[test]
fn make_installs_and_removes_manual_pages_and_completions() {
    let bed = Bed::new();
    let root = bed.path().join("root");
    let make = |target: &str| {
        let mut make = Command::new("make");
        make.arg("-C")
            .arg(repository(""))
            .args([target, "PREFIX=/usr/local"])
            .env_remove("MAKEFLAGS");
        make.arg(format!("DESTDIR={}", root.display())).env("PROGRAM", program());
        let output = make.output().expect("make can be started");
        assert!(output.status.success(), "{output:?}");
    };
    make("install");
    for file in [
        "man/man1/woodward-cluster-move.1",
        "man/man5/woodward-tree.5",
        "bash-completion/completions/woodward",
        "zsh/site-functions/_woodward",
        "fish/vendor_completions.d/woodward.fish",
    ] {
        assert!(root.join("usr/local/share").join(file).is_file(), "{file}");
    }
    make("uninstall");
    let left =
        Command::new("find").arg(&root).args(["-type", "f"]).output().expect("find can be started");
    assert_eq!(String::from_utf8_lossy(&left.stdout), "");
}
