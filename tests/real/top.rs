//! Tests `woodward top` by sending keys to it in tmux.

use std::process::Command;

use crate::support::bed::{Bed, is_alive, kill, program};
use crate::support::daemon::daemon_pid;

/// A private tmux server. Dropping it kills everything that runs there.
pub(super) struct Terminal(pub(super) String);

impl Terminal {
    pub(super) fn run(&self, args: &[&str]) -> String {
        let out = Command::new("tmux").args(["-L", &self.0]).args(args).output();
        let out = out.expect("tmux is installed: make needs");
        assert!(out.status.success(), "{args:?}: {}", String::from_utf8_lossy(&out.stderr));
        String::from_utf8_lossy(&out.stdout).into_owned()
    }

    pub(super) fn shows(&self, text: &str) -> bool {
        self.run(&["capture-pane", "-p"]).contains(text)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The server may have exited with its last window.
        let _ = Command::new("tmux").args(["-L", &self.0, "kill-server"]).output();
    }
}

#[test]
fn top_shows_the_tree_and_restarts_a_service_by_key() {
    let text = "id = \"t\"\n[[child]]\nid = \"g\"\n[[child.child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    let bed = Bed::up(text);
    let before = bed.pid("t/g/a");
    let terminal = Terminal(format!("woodward-{}", std::process::id()));
    let line =
        format!("LC_ALL=C.UTF-8 {} top --socket {}", program().display(), bed.socket().display());
    terminal.run(&["-f", "/dev/null", "new-session", "-d", "-x", "110", "-y", "20", &line]);
    bed.wait("the tree on the screen", |_| terminal.shows(&before.to_string()));
    terminal.run(&["send-keys", "End", "r"]);
    bed.wait("the question", |_| terminal.shows("restart t/g/a? y/n"));
    terminal.run(&["send-keys", "y"]);
    bed.wait("the restart", |bed| {
        let row = bed.row("t/g/a");
        row["state"] == "up" && row["pid"] != before
    });
    terminal.run(&["send-keys", "Enter"]);
    bed.wait("the reason", |_| terminal.shows("t/g/a was restarted"));
    terminal.run(&["send-keys", "q", "q"]);
    bed.wait("its end", |_| {
        !Command::new("tmux").args(["-L", &terminal.0, "ls"]).status().is_ok_and(|s| s.success())
    });
    bed.stop();
}

#[test]
fn top_shows_output_problems_help_and_what_a_restart_takes_along() {
    let bed = Bed::up(
        r#"
        id       = "t"
        strategy = "rest_for_one"
        child    = [
            { id = "talker", command = ["sh", "-c", "echo good evening; exec sleep 1000"] },
            { id = "listener", command = "sleep 1000" },
            { id = "frail", command = "sleep 1000", restart = "temporary" },
        ]
        "#,
    );
    let terminal = Terminal(format!("woodward-panes-{}", std::process::id()));
    let line = format!("{} top --socket {}", program().display(), bed.socket().display());
    terminal.run(&["-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "24", &line]);
    let press = |keys: &[&str], expected: &str| {
        terminal.run(&[&["send-keys"][..], keys].concat());
        bed.wait(expected, |_| terminal.shows(expected));
    };
    bed.wait("the tree on the screen", |_| terminal.shows("listener"));
    press(&["j", "l"], "good evening");
    press(&["r"], "also restarts listener; stops and does not restart frail");
    press(&["n", "?"], "show only problems");
    press(&["n", "p"], "no problems");
    kill(bed.pid("t/frail"), libc::SIGKILL);
    bed.wait("the problem", |_| terminal.shows("! t/frail"));
    assert!(!terminal.shows("listener"));
    press(&["i"], "t/frail: killed by SIGKILL");
    drop(terminal);
    bed.stop();
}

#[test]
fn top_responds_to_keys_while_the_daemon_hangs() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let terminal = Terminal(format!("woodward-hangs-{}", std::process::id()));
    let line = format!("{} top --socket {}", program().display(), bed.socket().display());
    terminal.run(&["-f", "/dev/null", "new-session", "-d", "-x", "110", "-y", "20", &line]);
    let pid = bed.pid("t/a").to_string();
    bed.wait("the tree on the screen", |_| terminal.shows(&pid));
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    terminal.run(&["send-keys", "End", "Enter"]);
    bed.wait("the question", |_| terminal.shows("why t/a: waiting for the daemon"));
    terminal.run(&["send-keys", "/"]);
    bed.wait("a search", |_| terminal.shows("search:"));
    // The response to `why` is not shown until the search is closed.
    bed.wait("what is wrong", |_| terminal.shows("showing its last known state"));
    assert!(terminal.shows("search:") && terminal.shows(&pid));
    terminal.run(&["send-keys", "Escape"]);
    bed.wait("the answer", |_| terminal.shows("silent for 10s"));
    terminal.run(&["send-keys", "q"]);
    bed.wait("its end", |_| {
        !Command::new("tmux").args(["-L", &terminal.0, "ls"]).status().is_ok_and(|s| s.success())
    });
    kill(daemon, libc::SIGCONT);
    bed.stop();
}

#[test]
fn top_exits_with_its_terminal_even_without_sighup() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let terminal = Terminal(format!("woodward-gone-{}", std::process::id()));
    let (top, pid) = (program().display().to_string(), bed.path().join("pid"));
    let line = format!(
        "trap '' HUP; echo $$ >{}; exec {top} top --socket {}",
        pid.display(),
        bed.socket().display()
    );
    terminal.run(&["-f", "/dev/null", "new-session", "-d", "-x", "80", "-y", "20", &line]);
    bed.wait("the tree on the screen", |_| terminal.shows("q quit"));
    let pid = bed.read("pid").trim().parse().expect("a number");
    assert!(is_alive(pid));
    drop(terminal);
    bed.wait("its end", |_| !is_alive(pid));
    bed.stop();
}

#[test]
fn an_operator_comment_cannot_inject_terminal_escapes() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.client_ok(&["restart", "t/a", "-m", "for a\x1b]0;new title\x07\nreason"]);
    for verb in ["status", "why", "events"] {
        let said = bed.client_ok(&[verb, "t/a"]);
        assert!(
            said.contains("new title?") && !said.contains(['\x1b', '\x07']),
            "{verb}: {said:?}"
        );
    }
    bed.stop();
}

#[test]
fn the_pictures_show_strategies_dependencies_and_phases() {
    let bed = Bed::up(
        r#"
        id       = "t"
        strategy = "rest_for_one"
        order    = "dependencies"
        child    = [{ id = "a", command = "sleep 1000" }, { id = "b", command = "sleep 1000", after = ["a"] }]
        "#,
    );
    let tree =
        bed.client_ok(&["plan", &bed.path().join("tree.toml").display().to_string(), "--svg"]);
    assert!(tree.contains(">rest_for_one") && tree.contains(">starts after<"), "{tree}");
    let before = bed.generation("t/b");
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.generation("t/b") > before && bed.state("t/b") == "up");
    let timeline = bed.client_ok(&["why", "t/b", "--svg"]);
    for phase in ["up", "down", "stopping", "starting"] {
        assert!(timeline.contains(&format!(">{phase}<")), "{phase}: {timeline}");
    }
    bed.stop();
}

#[test]
fn svg_output_is_well_formed_despite_markup_in_texts() {
    let bed = Bed::up(
        "id = \"t\"\ndescription = \"<x> & y\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n",
    );
    let file = bed.path().join("tree.toml").display().to_string();
    bed.client_ok(&["restart", "t/a", "-m", "<script>alert(1)</script> & more"]);
    for picture in
        [bed.client_ok(&["plan", &file, "--svg"]), bed.client_ok(&["why", "t/a", "--svg"])]
    {
        let file = bed.write("picture.svg", &picture);
        let read = Command::new("xmllint")
            .arg("--noout")
            .arg(file)
            .output()
            .expect("xmllint is installed");
        assert!(read.status.success(), "{}\n{picture}", String::from_utf8_lossy(&read.stderr));
        assert!(picture.starts_with("<svg ") && !picture.contains("<script>"), "{picture}");
    }
    bed.stop();
}
