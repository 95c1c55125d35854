//! Runs the commands of `docs/tutorial.md` and compares their output with the page.

use std::fs;
use std::process::Command;

use crate::support::bed::{Bed, program, repository};
use crate::support::wait::Deadline;

/// Returns the contents of the page's code blocks in one language.
fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Removes what differs from run to run: numbers, with the spacing and the units of time around
/// them.
fn normalized(text: &str) -> String {
    let words = text
        .split_whitespace()
        .filter(|word| !word.trim_start_matches('+').starts_with(|c: char| c.is_ascii_digit()));
    words.collect::<Vec<_>>().join(" ")
}

/// Returns whether `actual` has the text of `shown`, in which `...` stands for anything.
fn matches(shown: &str, actual: &str) -> bool {
    // Only on a slow machine is a service down for long enough to get these words.
    let actual = normalized(&actual.replace(" of downtime", ""));
    let mut rest = actual.as_str();
    shown
        .lines()
        .flat_map(|line| line.split("..."))
        .map(normalized)
        .all(|part| rest.split_once(&part).map(|(_, after)| rest = after).is_some())
}

#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    let page = fs::read_to_string(repository("docs/tutorial.md")).expect("the page exists");
    let mut bed = Bed::new();
    bed.settings(&format!(
        "runtime_directory = {:?}\nstate_directory = {:?}\n",
        bed.path().join("run"),
        bed.path().join("history")
    ));
    bed.write("service.sh", blocks(&page, "sh")[0]);
    bed.write("shop.toml", blocks(&page, "toml")[0]);
    let session = format!("\n{}", blocks(&page, "console").concat());
    let steps: Vec<_> = session
        .split("\n$ ")
        .skip(1)
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect();
    assert!(steps.len() > 15, "the page has only {} commands", steps.len());
    for (line, shown) in steps {
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("woodward() {{ \"$0\" \"$@\"; }}; exec 2>&1; {line}")])
            .arg(program());
        command.envs(bed.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.env("LC_ALL", "C.UTF-8").current_dir(bed.path());
        // A reader types more slowly than this test, so commands that only read are repeated until
        // the tree has caught up.
        let only_reads = ["woodward why", "woodward logs", "woodward is-up"]
            .iter()
            .any(|start| line.starts_with(start));
        let deadline = Deadline::normal();
        loop {
            let output = command.output().expect("sh starts");
            let actual = String::from_utf8_lossy(&output.stdout);
            if output.status.success() && matches(shown, &actual) {
                break;
            }
            let message = format!("$ {line}\nthe page shows:\n{shown}\nit printed:\n{actual}");
            assert!(only_reads, "{message}");
            deadline.pause(|| message);
        }
    }
}
