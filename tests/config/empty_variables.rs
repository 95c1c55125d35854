//! `:-` and `:?` treat an empty environment variable as a shell does.

use crate::support::bed::Bed;

/// Returns what `plan` prints for a command with this argument when `PORT` is empty.
fn plan(argument: &str) -> (bool, String) {
    let bed = Bed::new();
    bed.write(
        "t.toml",
        &format!("id = \"t\"\n[[child]]\nid = \"web\"\ncommand = [\"echo\", \"{argument}\"]\n"),
    );
    let output = bed
        .command()
        .args(["plan", "t.toml", "web"])
        .env("PORT", "")
        .output()
        .expect("the program runs");
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

#[test]
fn an_empty_variable_counts_as_unset_only_with_an_operator() {
    for (argument, is_valid, expected) in [
        ("port=${env.PORT:-8080}", true, "port=8080"),
        ("port=${env.PORT}x", true, "port=x"),
        ("${env.PORT:?is needed}", false, "PORT is empty: is needed"),
    ] {
        let (succeeded, text) = plan(argument);
        assert!(succeeded == is_valid && text.contains(expected), "{argument}: {text}");
    }
}
