//! Tests `woodward init`, and the hints for people who come from other tools.

use super::check;
use crate::support::bed::Bed;

#[test]
fn the_first_tree_is_valid_and_parks_a_crash_loop_until_later() {
    let bed = Bed::new();
    check(&bed, &["init", "--id", "shop"], 0, &["wrote shop.toml", "woodward run -d shop.toml"]);
    // The commented keys are valid too.
    let text = bed.read("shop.toml").replace("./worker", "sleep 1000");
    let keys = ["[[child]]", "id ", "command ", "after ", "ready "];
    bed.write(
        "more.toml",
        &keys
            .iter()
            .fold(text, |text, key| text.replace(&format!("\n# {key}"), &format!("\n{key}"))),
    );
    check(&bed, &["check", "--strict", "shop.toml"], 0, &[]);
    check(&bed, &["check", "--strict", "more.toml"], 0, &[]);
    check(
        &bed,
        &["simulate", "more.toml", "--fault", "app*always"],
        0,
        &["parked, next retry in 5m", "1 of 2 up"],
    );
}

#[test]
fn the_command_runs_with_exactly_the_given_arguments() {
    let mut bed = Bed::new();
    let argument = "a \"b\" ${dir} $HOME \\ é\nc";
    let script = "printf %s \"$1\" >new; mv new argument; exec sleep 1000";
    check(&bed, &["init", "-o", "tree.toml", "--", "sh", "-c", script, "sh", argument], 0, &[]);
    bed.run(&["tree.toml"]);
    bed.wait("the service to run", |bed| !bed.read("argument").is_empty());
    assert_eq!(bed.read("argument"), argument);
    bed.stop();
}

#[test]
fn python_gets_its_variables_and_its_output_reaches_the_log() {
    let mut bed = Bed::new();
    let script = "import os, time; print(os.environ['WORD']); time.sleep(1000)";
    check(&bed, &["init", "-o", "tree.toml", "--", "WORD=hello", "python3", "-c", script], 0, &[]);
    bed.run_with(&["tree.toml"], |command| command.env_remove("PYTHONUNBUFFERED"));
    bed.wait("the line", |bed| {
        String::from_utf8_lossy(&bed.client(&["logs", "app"]).stdout).contains(" hello\n")
    });
    bed.stop();
}

#[test]
fn a_quoted_command_line_gets_a_shell_only_if_it_needs_one() {
    let bed = Bed::new();
    for (id, line, written) in
        [("a", "sleep 9", r#""sleep 9""#), ("b", "yes | cat", r#"["sh", "-c", "yes | cat"]"#)]
    {
        check(&bed, &["init", "--id", id, "--", line], 0, &[]);
        assert!(
            bed.read(&format!("{id}.toml")).contains(&format!("\ncommand = {written}\n")),
            "{line}"
        );
    }
    check(&bed, &["init", "--id", "c", "--", ""], 64, &["does not name a program"]);
    assert!(!bed.path().join("c.toml").exists());
}

#[test]
fn init_never_overwrites_a_file() {
    let bed = Bed::new();
    bed.write("shop.toml", "mine");
    std::os::unix::fs::symlink("elsewhere", bed.path().join("link.toml"))
        .expect("a link can be made");
    for id in ["shop", "link"] {
        check(&bed, &["init", "--id", id], 1, &["it already exists", "--output"]);
    }
    check(&bed, &["init", "--id", "../up"], 64, &["cannot use \"../up\""]);
    assert_eq!(bed.read("shop.toml"), "mine");
    assert!(!bed.path().join("elsewhere").exists());
}

#[test]
fn the_files_of_other_tools_get_an_import_command_that_works() {
    for (name, format, text) in [
        ("Procfile", "procfile", "web: sleep 1000\n"),
        ("compose.yaml", "compose", "services:\n  web:\n    image: nginx\n"),
        ("supervisord.conf", "supervisord", "[program:web]\ncommand=sleep 1000\n"),
    ] {
        let bed = Bed::new();
        bed.write(name, text);
        let import = ["import", format, name, "-o", "imported.toml"];
        let hint = format!("convert it with: woodward {}", import.join(" "));
        check(&bed, &["init"], 0, &[&hint]);
        // The other two formats are run without an import.
        for command in ["run", "check"].into_iter().filter(|_| format == "compose") {
            let output = check(&bed, &[command, name], 78, &["not a tree file", &hint]);
            assert!(!output.contains("expected"), "{output}");
        }
        check(&bed, &import, 0, &[]);
    }
}

#[test]
fn commands_that_people_guess_get_a_useful_hint() {
    let bed = Bed::new();
    for (word, hint) in [("deploy", "woodward apply"), ("jobs", "scheduled jobs")] {
        check(&bed, &[word], 64, &[hint]);
    }
}
