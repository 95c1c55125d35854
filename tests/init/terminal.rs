//! Tests `run -- COMMAND` on a terminal, which util-linux's `script` provides.

use std::io::Write;

use super::*;

/// A pseudo-terminal that runs one command line.
struct Terminal {
    dir: tempfile::TempDir,
    script: Child,
}

impl Terminal {
    fn new(line: &str) -> Terminal {
        let dir = directory();
        let out = fs::File::create(dir.path().join("screen")).expect("a file can be made");
        let line = line.replace("WOODWARD", &bed::program().display().to_string());
        let mut command = Command::new("script");
        command
            .args(["-q", "-e", "-f", "-c", &line, "/dev/null"])
            .current_dir(dir.path())
            .env("PS1", "$ ");
        command.stdin(Stdio::piped()).stdout(out).stderr(Stdio::null());
        Terminal { script: command.spawn().expect("script is there"), dir }
    }

    fn type_text(&mut self, text: &str) {
        let keyboard = self.script.stdin.as_mut().expect("it is piped");
        keyboard.write_all(text.as_bytes()).expect("the terminal is there");
    }

    fn screen(&self) -> String {
        fs::read(self.dir.path().join("screen"))
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .unwrap_or_default()
    }

    fn wait_for_text(&self, word: &str) {
        until_described(
            || format!("{word:?} on {:?}", self.screen()),
            || self.screen().contains(word).then_some(()),
        );
    }

    fn exit_code(&mut self) -> Option<i32> {
        let ended = until("the command to end", || {
            self.script.try_wait().expect("a child can be waited for")
        });
        ended.code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        for pid in descendants(self.script.id() as i32).into_iter() {
            send_signal(pid, libc::SIGKILL);
        }
        self.script.kill().ok();
        self.script.wait().ok();
    }
}

/// Command prefixes that run woodward as an ordinary process, as PID 1 on an inherited terminal,
/// and as PID 1 with its own controlling terminal.
const LAUNCHERS: [&str; 3] = [
    "exec WOODWARD run -- ",
    "exec unshare --pid --fork --mount-proc WOODWARD run -- ",
    "exec unshare --pid --fork --mount-proc setsid -c WOODWARD run -- ",
];

#[test]
fn an_exit_typed_at_the_terminal_sets_the_exit_code() {
    for place in LAUNCHERS {
        let mut terminal = Terminal::new(&format!("{place} sh -c 'echo ready; exec sh'"));
        terminal.wait_for_text("ready");
        terminal.type_text("exit 7\n");
        assert_eq!(terminal.exit_code(), Some(7), "{place}");
    }
}

#[test]
fn control_c_goes_to_the_command() {
    for place in LAUNCHERS {
        let mut terminal = Terminal::new(&format!("{place} sh -c 'echo ready; exec sleep 1000'"));
        terminal.wait_for_text("ready");
        terminal.type_text("\x03");
        assert_eq!(terminal.exit_code(), Some(130), "{place}");
    }
}

#[test]
fn the_command_has_the_terminal_and_is_in_its_foreground() {
    for place in LAUNCHERS {
        let mut terminal = Terminal::new(&format!(
            "{place} python3 -S -c 'import os; t = os.open(\"/dev/tty\", 2); \
             print(os.tcgetpgrp(t) == os.getpgrp() == os.getpid())'"
        ));
        assert_eq!(terminal.exit_code(), Some(0), "{place}: {}", terminal.screen());
        terminal.wait_for_text("True");
    }
}

#[test]
fn handing_the_terminal_over_sends_no_signal() {
    for place in LAUNCHERS {
        let mut terminal = Terminal::new(&format!(
            "{place} python3 -S -c 'import os, signal, time; got = []; \
             [signal.signal(n, lambda n, f: got.append(n)) for n in (1, 18)]; time.sleep(0.3); print(got, \"got\")'"
        ));
        assert_eq!(terminal.exit_code(), Some(0));
        terminal.wait_for_text("[] got");
    }
}

#[test]
fn a_shell_can_suspend_and_resume_the_init() {
    let mut terminal = Terminal::new("exec bash --norc -i");
    let program = bed::program();
    terminal.type_text(&format!(
        "{} run -- sh -c 'echo rea''dy; exec sleep 1000'\n",
        program.display()
    ));
    terminal.wait_for_text("ready");
    terminal.type_text("\x1a");
    terminal.wait_for_text("Stopped");
    terminal.type_text("fg\n");
    terminal.wait_for_text("fg");
    // If Ctrl-C terminates the command, the command has the terminal again.
    until("the command to go on", || {
        let all = descendants(terminal.script.id() as i32);
        all.iter().all(|pid| state(*pid) != Some('T')).then_some(())
    });
    terminal.type_text("\x03");
    terminal.type_text("echo code $?; exit\n");
    terminal.wait_for_text("code 130");
}

#[test]
fn a_background_init_leaves_the_terminal_alone() {
    let mut terminal = Terminal::new("exec bash --norc -i");
    let program = bed::program();
    terminal.type_text(&format!(
        "{} run -- sh -c 'echo rea''dy; exec sleep 1000' &\n",
        program.display()
    ));
    terminal.wait_for_text("ready");
    // The shell still reads what is typed.
    terminal.type_text("echo st''ill here; kill %1; wait %1; echo code $?; exit\n");
    terminal.wait_for_text("still here");
    terminal.wait_for_text("code 143");
}

#[test]
fn a_command_beside_a_tree_gets_the_terminal_and_its_interrupt() {
    let tree = "printf 'id = \"t\"\\nshutdown = \"9s\"\\n[[child]]\\nid = \"side\"\\ncommand = \"sleep 1000\"' > tree.toml";
    let script = "trap \"WOODWARD is-up --socket sock && exit 7\" INT; echo asking; read line; echo got-$line; while :; do sleep 0.01; done";
    let mut terminal = Terminal::new(&format!(
        "{tree}; exec WOODWARD run tree.toml --socket sock --state state -- sh -c '{script}'"
    ));

    terminal.wait_for_text("asking");
    terminal.type_text("text\n");
    terminal.wait_for_text("got-text");
    terminal.type_text("\x03");
    assert_eq!(terminal.exit_code(), Some(7), "{}", terminal.screen());
}
