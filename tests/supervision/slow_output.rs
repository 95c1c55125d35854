//! Tests output whose destination is slow or stalls. The destination is a FIFO that the test reads.

use std::cell::RefCell;
use std::collections::HashSet;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;

use nix::sys::stat::Mode;

use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

/// The lines of one burst, which have 100 bytes each.
const BURST: u64 = 30_000;

/// Prints the next burst whenever the file `go-N` appears, and then creates `done-N`.
const SCRIPT: &str = r#"n=0
while :; do
    until [ -e go-$n ]; do sleep 0.02; done
    seq -f L%098.0f $((n * $1 + 1)) $((n * $1 + $1))
    touch done-$n
    n=$((n + 1))
done"#;

/// A tree whose service `t/a` logs to a FIFO, and whose service `t/b` logs to a file beside it.
struct Run {
    // The FIFO is closed first, so that a failed test does not wait for it.
    reader: RefCell<Reader>,
    bed: Bed,
}

struct Reader {
    fifo: File,
    unfinished: Vec<u8>,
    numbers: HashSet<u64>,
    notices: String,
}

impl Run {
    fn start(settings: &str, overflow: &str) -> Run {
        let mut bed = Bed::new();
        let path = bed.path().join("a.fifo");
        nix::unistd::mkfifo(&path, Mode::S_IRWXU).expect("a FIFO can be made");
        let fifo = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path);

        bed.write("bursts", SCRIPT);
        bed.settings(&format!("journal = 'off'\n{settings}"));
        let tree = format!(
            "id = 't'\n\
             [[child]]\nid = 'a'\ncommand = 'sh bursts {BURST}'\noutput.file = '${{dir}}/a.fifo'\n{overflow}\n\
             [[child]]\nid = 'b'\ncommand = ['sh', '-c', 'echo hello; exec sleep 1000']\n\
             output.file = '${{dir}}/b.log'\n"
        );
        bed.write("tree.toml", &tree);
        bed.run(&["tree.toml"]);
        bed.wait_until_up();

        let reader = Reader {
            fifo: fifo.expect("the FIFO can be opened"),
            unfinished: Vec::new(),
            numbers: HashSet::new(),
            notices: String::new(),
        };
        Run { reader: RefCell::new(reader), bed }
    }

    fn begin_burst(&self, n: u64) {
        self.bed.write(&format!("go-{n}"), "");
    }

    fn has_printed(&self, n: u64) -> bool {
        self.bed.path().join(format!("done-{n}")).exists()
    }

    /// Reads up to `most` bytes without waiting, and returns the number of distinct lines so far.
    fn read(&self, most: u64) -> u64 {
        let Reader { fifo, unfinished, numbers, notices } = &mut *self.reader.borrow_mut();
        // An empty FIFO ends the read with an error, and the bytes before it are kept.
        let _ = fifo.take(most).read_to_end(unfinished);

        let whole = unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for line in String::from_utf8_lossy(&unfinished[..whole]).lines() {
            // A daemon that is killed leaves a cut line, to which the next daemon appends.
            match line.rsplit_once('L') {
                _ if line.contains("woodward: ") => *notices += line,
                Some((_, digits)) if digits.len() == 98 => {
                    numbers.insert(digits.parse().expect("a line has a number"));
                }
                _ => {}
            }
        }
        unfinished.drain(..whole);
        numbers.len() as u64
    }

    /// Reads for as long as lines keep coming, but no more than about `most` lines.
    fn read_lines(&self, most: u64) -> u64 {
        let first = self.read(0);
        let mut count = first;
        let mut misses = 0;
        while count < first + most && misses < 1000 {
            let before = std::mem::replace(&mut count, self.read(64 << 10));
            misses = if count == before { misses + 1 } else { 0 };
            std::thread::yield_now();
        }
        count
    }

    fn dropped(&self) -> u64 {
        self.bed.row("t/a")["dropped_lines"].as_u64().unwrap_or(0)
    }

    /// Reads until the written and the dropped lines cover `lines`, and returns both counts.
    fn cover(&self, lines: u64) -> (u64, u64) {
        self.bed.wait("every line to be written or counted", |_| {
            let written = self.read_lines(lines);
            written >= lines || written + self.dropped() >= lines
        });
        (self.read(0), self.dropped())
    }

    fn upgrade(&self) {
        self.bed.client_ok(&["upgrade"]);
        self.bed.wait_until_up();
    }
}

#[test]
fn a_paused_destination_slows_only_its_service_and_loses_no_line() {
    let run = Run::start("flush_within = '1m'", "");
    for n in 0..3 {
        run.begin_burst(n);
    }
    run.bed.wait("more lines than the FIFO takes", |bed| {
        let last = bed.client_ok(&["logs", "-n", "2", "a"]);
        last.split(['L', '\n']).any(|word| word.parse().is_ok_and(|number: u64| number > 10_000))
    });

    run.bed.client_ok(&["restart", "b"]);
    run.bed.wait("the other log", |bed| bed.read("b.log") == "hello\nhello\n");
    kill_the_daemon(&run.bed);
    run.bed.wait_until_up();

    assert!(!run.has_printed(2));
    assert_eq!(run.cover(3 * BURST), (3 * BURST, 0));
}

#[test]
fn a_stalled_destination_is_not_waited_for_and_its_losses_survive_an_upgrade() {
    let run = Run::start("flush_within = '200ms'", "");
    run.begin_burst(0);
    run.begin_burst(1);
    run.bed.wait("the service to go on", |_| run.has_printed(1));
    assert_eq!(run.dropped(), 0, "the queue has room for these lines");

    run.upgrade();
    run.bed.wait("the loss to be counted", |_| run.dropped() > 0);
    assert!(run.bed.client_ok(&["events"]).contains("were queued, and the daemon was replaced"));
    let dropped = run.dropped();
    kill_the_daemon(&run.bed);
    run.bed.wait_until_up();
    assert!(run.dropped() >= dropped);

    run.cover(2 * BURST);
    run.bed.wait("the notice", |_| {
        run.read_lines(BURST);
        run.reader.borrow().notices.contains("lines dropped by the previous daemon")
    });
}

#[test]
fn a_shutdown_counts_what_a_log_file_has_not_taken_and_the_next_run_does_not_write_it() {
    let mut run = Run::start("flush_within = '200ms'", "");
    run.begin_burst(0);
    run.bed.wait("the service to go on", |_| run.has_printed(0));

    let shutdown = run.bed.client(&["shutdown"]);
    run.bed.wait_for_exit();
    let warning = String::from_utf8_lossy(&shutdown.stderr);
    let count = warning.split_once("up to ").and_then(|(_, rest)| rest.split(' ').next());
    let lost: u64 = count.and_then(|count| count.parse().ok()).expect(&warning);
    let written = run.read_lines(BURST);
    assert!(lost <= BURST && written + lost >= BURST, "{written} written: {warning}");

    run.bed.write("bursts", "echo woodward: the next run; exec sleep 1000");
    run.bed.run(&["tree.toml"]);
    run.bed.wait("the next run", |_| {
        run.read_lines(BURST);
        run.reader.borrow().notices.contains("the next run")
    });
    assert_eq!(run.read(0), written);
}

/// `WOODWARD_SEED` chooses another sequence.
#[test]
fn written_and_counted_lines_cover_every_line_whenever_the_daemon_is_killed() {
    const BURSTS: u64 = 5;
    let seed: u64 = std::env::var("WOODWARD_SEED").map_or(1, |it| it.parse().expect("a number"));
    let mut state = seed;
    let mut below = |limit: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) % limit
    };

    for overflow in ["auto", "drop", "wait"] {
        let queue = ["256K", "2M", "8M"][below(3) as usize];
        let settings = format!("flush_within = '100ms'\nmemory_queue = '{queue}'");
        let run = Run::start(&settings, &format!("log_overflow = '{overflow}'"));

        for n in 0..BURSTS {
            run.begin_burst(n);
            run.read_lines(below(BURST));
            if overflow != "wait" && below(2) == 0 {
                run.bed.wait("the service to go on", |_| run.has_printed(n));
                run.read_lines(below(BURST));
            }
            match below(5) {
                0 => run.upgrade(),
                1 => {}
                _ => kill_the_daemon(&run.bed),
            }
        }

        run.bed.wait_until_up();
        run.bed.wait("the last burst", |_| {
            run.read_lines(BURST);
            run.has_printed(BURSTS - 1)
        });
        let (written, dropped) = run.cover(BURSTS * BURST);
        let context = format!("seed {seed}, {overflow}: {written} written, {dropped} counted");
        assert!(written > 0 && dropped < BURSTS * BURST, "{context}");
        assert!(overflow != "wait" || dropped == 0, "{context}");
    }
}
