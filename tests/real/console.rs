//! Tests `woodward attach` and `woodward exec` on a real terminal, by sending keys to them in tmux.

use super::top::Terminal;
use crate::support::bed::{Bed, program};
use crate::support::console::{tree, wait_for};

/// Opens a terminal of this size and runs `woodward ARGS` there. Afterwards it shows the exit code,
/// and whether the terminal's settings were restored.
fn open(bed: &Bed, name: &str, (columns, rows): (&str, &str), args: &str) -> Terminal {
    let terminal = Terminal(format!("woodward-{name}-{}", std::process::id()));
    let line = format!(
        "before=$(stty -g); WOODWARD_SOCKET={} {} {args}; code=$?; \
         [ $before = $(stty -g) ] && echo restored after $code; exec sleep 1000",
        bed.socket().display(),
        program().display()
    );
    terminal.run(&[
        "-f",
        "/dev/null",
        "new-session",
        "-d",
        "-x",
        columns,
        "-y",
        rows,
        "sh",
        "-c",
        &line,
    ]);
    terminal
}

fn expect(terminal: &Terminal, text: &str) {
    let deadline = crate::support::wait::Deadline::normal();
    while !terminal.shows(text) {
        deadline.pause(|| {
            format!("{text:?} on this screen:\n{}", terminal.run(&["capture-pane", "-p"]))
        });
    }
}

#[test]
fn one_client_types_with_its_window_size_and_a_takeover_is_announced() {
    let bed = Bed::up(&tree(""));
    let pid = bed.pid("t/ioc");
    let first = open(&bed, "first", ("100", "30"), "attach ioc");
    expect(&first, "is ready");
    first.run(&["send-keys", "C-c"]);
    expect(&first, "Ctrl-C was not sent");
    first.run(&["send-keys", "C-d"]);
    expect(&first, "Ctrl-D was not sent");
    first.run(&["send-keys", "size", "Enter"]);
    expect(&first, "size 30 100");

    let second = open(&bed, "second", ("120", "40"), "attach ioc");
    expect(&second, "size 30 100");
    expect(&first, "took over the console");
    first.run(&["send-keys", "x"]);
    expect(&first, "is typing; attach again to take over");
    second.run(&["send-keys", "size", "Enter"]);
    expect(&first, "size 40 120");
    second.run(&["resize-window", "-x", "110", "-y", "35"]);
    bed.wait("the new size", |_| {
        second.run(&["send-keys", "size", "Enter"]);
        first.shows("size 35 110")
    });
    second.run(&["send-keys", "C-]"]);
    expect(&second, "restored after 0");
    expect(&first, "detached from the console");
    first.run(&["send-keys", "mine again", "Enter"]);
    expect(&first, "got [mine again]");
    assert_eq!(bed.pid("t/ioc"), pid);
    drop((first, second));
    bed.stop();
}

#[test]
fn a_full_screen_program_is_shown_and_the_terminal_is_restored() {
    let script = r#"
import curses
def main(screen):
    screen.addstr(2, 4, "the title")
    while True:
        if screen.getch() == curses.KEY_UP:
            screen.addstr(4, 4, "went up")
curses.wrapper(main)"#;
    let command = format!("[\"python3\", \"-c\", {script:?}]");
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"ui\"\ncommand = {command}\nconsole = true\n"
    ));
    wait_for(&bed, &["logs", "ui"], "the title");
    let terminal = open(&bed, "curses", ("80", "24"), "attach ui");
    expect(&terminal, "\n\n    the title");
    terminal.run(&["send-keys", "Up"]);
    expect(&terminal, "went up");
    terminal.run(&["send-keys", "C-]"]);
    expect(&terminal, "restored after 0");
    assert_eq!(
        terminal.run(&["display-message", "-p", "#{alternate_on} #{keypad_cursor_flag}"]),
        "0 0\n"
    );
    drop(terminal);
    bed.stop();
}

#[test]
fn exec_gives_a_shell_a_terminal_with_job_control() {
    let bed = Bed::up(&tree(""));
    let terminal = open(&bed, "exec", ("90", "25"), "exec plain -- env PS1=prompt: sh -i");
    expect(&terminal, "prompt:");
    terminal.run(&[
        "send-keys",
        "sh -c 'echo $WOODWARD_PATH $(stty size); exec sleep 1000'",
        "Enter",
    ]);
    expect(&terminal, "t/plain 25 90");
    terminal.run(&["send-keys", "C-c"]);
    bed.wait("the next prompt", |_| {
        terminal.run(&["capture-pane", "-p"]).matches("prompt:").count() > 1
    });
    terminal.run(&["send-keys", "exit 5", "Enter"]);
    expect(&terminal, "restored after 5");
    drop(terminal);
    bed.stop();
}

#[test]
fn a_long_paste_waits_for_the_service_and_arrives_whole() {
    let command = r#"["sh", "-c", "echo is ready; until [ -e go ]; do sleep 0.05; done; exec cat >received"]"#;
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"ioc\"\ncommand = {command}\nconsole = true\n"
    ));
    let text: String =
        (0..400).map(|number| format!("dbpf channel{number} {}\n", "0".repeat(500))).collect();
    let file = bed.write("pasted", &text);
    let terminal = open(&bed, "paste", ("80", "24"), "attach ioc");
    expect(&terminal, "is ready");
    terminal.run(&["load-buffer", &file.to_string_lossy()]);
    terminal.run(&["paste-buffer"]);
    wait_for(&bed, &["events", "ioc"], "typed: dbpf channel1 ");
    bed.write("go", "");
    bed.wait("the whole paste", |bed| bed.read("received").len() >= text.len());
    assert!(bed.read("received") == text, "the paste was changed");
    drop(terminal);
    bed.stop();
}
