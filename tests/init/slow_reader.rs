//! Tests `log_overflow = "wait"` behind a reader of standard output that stalls, as a log driver
//! can.

use std::fs::{self, File};
use std::io::Read;
use std::process::{Child, Stdio};

use crate::support::bed::{Bed, kill};
use crate::support::wait;

/// More lines of 100 bytes than a pipe, its segment and a small queue can hold together.
const FLOOD: usize = 60_000;

/// A woodward whose standard output is a pipe that is not read yet.
struct Run {
    bed: Bed,
    keeper: Child,
}

impl Run {
    /// Starts a tree that ends when its service has printed `lines` lines.
    fn start(lines: usize, output: &str, flush_within: &str) -> Run {
        let bed = Bed::new();
        let tree = format!(
            r#"id = "t"
            [[child]]
            id = "other"
            command = "sleep 1000"
            [[child]]
            id = "flood"
            command = ["sh", "-c", "seq -f %099g {lines}; touch printed"]
            restart = "temporary"
            essential = true
            log_overflow = "wait"
            output = {output}
            "#
        );
        bed.write("tree.toml", &tree);

        let errors = File::create(bed.path().join("err")).expect("a file can be made");
        let mut command = bed.command();
        command.args([
            "run",
            "tree.toml",
            "--socket",
            "sock",
            "--state",
            "state",
            "--set",
            "journal=off",
        ]);
        command.args([
            "--set",
            "memory_queue=64K",
            "--set",
            &format!("flush_within={flush_within}"),
        ]);
        let keeper = command
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .expect("the program can be started");
        Run { bed, keeper }
    }

    fn has_printed(&self) -> bool {
        self.bed.path().join("printed").exists()
    }

    fn wait_for_first_lines(&self) {
        wait::until("the first lines", || self.bed.client(&["logs", "flood"]).stdout.len() > 1000);
    }

    fn assert_all_arrive(&mut self, lines: usize) {
        let mut output = String::new();
        self.keeper
            .stdout
            .take()
            .expect("a pipe")
            .read_to_string(&mut output)
            .expect("the output is text");

        let numbers =
            output.lines().map(|line| line.trim_start_matches("t/flood: ").parse().unwrap_or(0));
        assert!(
            numbers.eq(1..=lines),
            "{} lines: {}",
            output.lines().count(),
            self.bed.read("err")
        );
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.keeper.stdout = None;
        if self.keeper.try_wait().is_ok_and(|status| status.is_none()) {
            kill(self.keeper.id() as i32, libc::SIGTERM);
            let _ = self.keeper.wait();
        }
    }
}

#[test]
fn a_stalled_reader_holds_up_only_the_writer_and_loses_no_line() {
    for output in ["'raw'", "'inherit'", "{ file = '/dev/fd/1' }"] {
        let mut run = Run::start(FLOOD, output, "60s");
        run.wait_for_first_lines();
        run.bed.client_ok(&["stop", "other"]);

        assert!(!run.has_printed(), "{output}");
        run.assert_all_arrive(FLOOD);
    }
}

#[test]
fn waiting_output_is_delivered_after_its_tree_has_ended() {
    let mut run = Run::start(2000, "'raw'", "60s");
    wait::until("the end of the tree", || run.bed.read("err").contains("tree ended"));
    run.assert_all_arrive(2000);
}

#[test]
fn a_stalled_reader_does_not_prevent_the_exit_and_the_loss_is_reported() {
    let mut run = Run::start(FLOOD, "'raw'", "1s");
    wait::until("more lines than the pipe takes", || {
        let last = String::from_utf8(run.bed.client(&["logs", "-n", "2", "flood"]).stdout)
            .unwrap_or_default();
        last.split_whitespace().any(|word| word.parse().is_ok_and(|number: usize| number > 1000))
    });

    kill(run.keeper.id() as i32, libc::SIGTERM);
    wait::until("the exit", || run.keeper.try_wait().is_ok_and(|status| status.is_some()));
    let events = fs::read(run.bed.path().join("state/t/run/facts")).unwrap_or_default();
    let reports = run.bed.read("err") + &*String::from_utf8_lossy(&events);
    assert!(reports.contains("lines of output are lost"), "{reports}");
}
