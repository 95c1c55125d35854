//! End-to-end tests of output streams, from a child's descriptor to memory and the sinks.

mod log_files;

use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;
use woodward_model::plan::RateLimit;

use super::*;

/// Returns a minimal worker plan with this output.
pub(super) fn worker(output: Output) -> WorkerPlan {
    WorkerPlan {
        path: "t/a".to_owned(),
        command: vec!["true".to_owned()],
        output,
        ..WorkerPlan::default()
    }
}

/// A record in a temporary directory, with the stream of one child.
struct Fixture {
    dir: TempDir,
    record: Record,
    stream: Stream,
}

impl Fixture {
    fn new(worker: &WorkerPlan) -> Fixture {
        Fixture::with_journal(worker, |_| {})
    }

    fn with_journal(worker: &WorkerPlan, listen: impl FnOnce(&Path)) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = dir.path().join("journal");
        listen(&journal);
        let places = Places {
            journal,
            ..Places::new(dir.path().join("run"), Some(dir.path().join("history")))
        };
        let record = Record::open(places, None).expect("a record");
        let stream = record.stream(worker, "t/a").expect("a stream");
        Fixture { dir, record, stream }
    }

    /// Creates a fixture whose child writes to the log file `a.log`.
    fn with_file(max_size: Option<u64>, keep: u32, rate: Option<RateLimit>) -> Fixture {
        let dir = tempfile::tempdir().expect("a directory").keep();
        let file = dir.join("a.log");
        let worker = worker(Output::File { file, max_size, keep });
        let bed = Fixture::new(&WorkerPlan { log_rate_limit: rate, ..worker });
        // Link the log directory into the fixture's directory, where the tests look for it.
        std::os::unix::fs::symlink(&dir, bed.dir.path().join("logs")).expect("a link");
        bed
    }

    fn child(&self) -> File {
        let writer = self.stream.writer().expect("captured");
        File::from(writer.try_clone().expect("a descriptor"))
    }

    fn write(&self, bytes: impl AsRef<[u8]>) {
        self.child().write_all(bytes.as_ref()).expect("written");
    }

    /// Returns the lines in memory, each with its generation.
    async fn lines(&self) -> Vec<(u64, String)> {
        settled(&self.record).await;
        let lines = self.record.lines(&["t".to_owned()], usize::MAX);
        lines.iter().map(|line| (line.generation, line.text.clone())).collect()
    }

    async fn file(&self) -> String {
        closed(&self.record).await;
        let files = files::rotated_files::files(&self.dir.path().join("logs/a.log"));
        files.iter().map(|file| std::fs::read_to_string(file).expect("a file")).collect()
    }

    fn kinds(&self) -> Vec<String> {
        self.record.facts("").iter().map(|fact| fact.kind.clone()).collect()
    }
}

/// Like [`Record::settled`], but with a longer timeout, because the usual one may expire on a busy
/// machine.
async fn settled(record: &Record) {
    let settled = tokio::time::timeout(crate::wait::timeout(), record.0.logger.settled()).await;
    assert!(settled.is_ok(), "the logger should have read all output");
}

/// Like [`Record::close`], but with a longer timeout.
async fn closed(record: &Record) {
    record.flush_events();
    settled(record).await;
    assert!(
        tokio::time::timeout(crate::wait::timeout(), record.0.sinks.flushed()).await.is_ok(),
        "the sinks should have written everything"
    );
}

/// Waits for a condition that another thread is about to make true.
async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(tokio::time::timeout(crate::wait::timeout(), wait).await.is_ok(), "{what}");
}

fn line(generation: u64, text: &str) -> (u64, String) {
    (generation, text.to_owned())
}

#[tokio::test]
async fn lines_belong_to_the_generation_that_wrote_them() {
    let bed = Fixture::new(&worker(Output::Auto));
    bed.stream.begin(2, 7);
    bed.write("one\ntwo\n");
    bed.stream.end();
    bed.write("of a grandchild\n");
    bed.stream.begin(5, 8);
    bed.write("three\n");
    let lines = [line(2, "one"), line(2, "two"), line(2, "of a grandchild"), line(5, "three")];
    assert_eq!(bed.lines().await, lines);
    assert_eq!(bed.record.lines(&["t/a".to_owned()], 1)[0].seq, 4);
    assert_eq!(bed.record.lines(&["t/b".to_owned()], 1), []);
}

#[tokio::test]
async fn lines_stay_in_order_after_the_clock_is_set_back() {
    let dir = tempfile::tempdir().expect("a directory");
    let record = open_record(dir.path(), false);
    for (path, now, at, text) in
        [("t/a", 1000, 7_200_000, "before"), ("t/b", 2000, 3_600_000, "after")]
    {
        let stream = record.stream(&worker(Output::Auto), path).expect("a stream");
        let mut ring = stream.source.as_ref().expect("captured").ring.locked();
        ring.set_read_time(woodward_engine::Time(now));
        ring.push(1, at, 1, text.as_bytes());
    }
    let texts = |n| record.lines(&[], n).iter().map(|line| line.text.clone()).collect::<Vec<_>>();
    assert_eq!(
        (texts(2), texts(1)),
        (vec!["before".to_owned(), "after".to_owned()], vec!["after".to_owned()])
    );
}

#[tokio::test]
async fn the_last_lines_are_selected_across_many_services() {
    let dir = tempfile::tempdir().expect("a directory");
    let record = open_record(dir.path(), false);
    for service in 0..20u64 {
        let stream =
            record.stream(&worker(Output::Auto), &format!("t/{service}")).expect("a stream");
        let mut ring = stream.source.as_ref().expect("captured").ring.locked();
        for line in 0..10 {
            let at = service * 7 % 20 + line * 3;
            ring.set_read_time(woodward_engine::Time(at * 64));
            ring.push(line, at, 1, b"x");
        }
    }
    let all = record.lines(&[], usize::MAX);
    assert_eq!(all.len(), 200);
    for n in [0, 1, 5, 50, 199, 500] {
        assert_eq!(record.lines(&[], n), all[all.len().saturating_sub(n)..], "{n}");
    }
}

#[tokio::test]
async fn an_unfinished_line_is_kept_and_terminated_on_exit() {
    let bed = Fixture::with_file(None, 0, None);
    bed.stream.begin(1, 0);
    bed.write("name: ");
    assert_eq!(bed.lines().await, [line(1, "name: ")]);
    bed.write("ana\nlast");
    bed.stream.end();
    bed.stream.begin(2, 0);
    bed.write("next\n");
    assert_eq!(bed.lines().await, [line(1, "name: ana"), line(1, "last"), line(2, "next")]);
    assert_eq!(bed.file().await, "name: ana\nlast\nnext\n");
}

#[tokio::test]
async fn an_endless_line_is_split_and_marked() {
    let bed = Fixture::with_file(None, 0, None);
    bed.stream.begin(1, 0);
    let mut child = bed.child();
    let writer = std::thread::spawn(move || child.write_all(&[b'x'; 1 << 20]));
    wait_until("the writer is never blocked", || writer.is_finished()).await;
    bed.stream.end();
    let lines = bed.lines().await;
    assert!(
        lines.iter().rev().skip(1).all(|(_, text)| text.ends_with(" [woodward: line continues]"))
    );
    let kept: usize = lines.iter().map(|(_, text)| text.len()).sum();
    assert!((32 << 10..=64 << 10).contains(&kept), "{kept}");
    assert_eq!(bed.file().await, "x".repeat(1 << 20) + "\n", "a file has it whole");
}

#[tokio::test]
async fn invalid_utf8_is_replaced_in_memory_and_kept_in_files() {
    let bed = Fixture::with_file(None, 0, None);
    bed.write(b"\xff\0ok\n");
    assert_eq!(bed.lines().await, [line(0, "\u{fffd}\0ok")]);
    closed(&bed.record).await;
    assert_eq!(std::fs::read(bed.dir.path().join("logs/a.log")).expect("a file"), b"\xff\0ok\n");
}

#[tokio::test]
async fn lines_beyond_the_rate_limit_are_counted_and_shown() {
    let limit = RateLimit { lines: 10, per: Duration::from_secs(3600) };
    let bed = Fixture::with_file(None, 0, Some(limit));
    bed.stream.begin(1, 0);
    bed.write("x\n".repeat(322));
    bed.stream.end();
    let lines = bed.lines().await;
    assert_eq!(lines.len(), 11);
    assert_eq!(lines[10].1, "woodward: 312 lines dropped by log_rate_limit");
    assert_eq!(bed.stream.dropped(), 312);
    assert!(bed.file().await.ends_with("x\nwoodward: 312 lines dropped by log_rate_limit\n"));
}

#[tokio::test]
async fn dropped_lines_are_reported_while_the_child_is_running() {
    let limit = RateLimit { lines: 1, per: Duration::from_secs(3600) };
    let bed = Fixture::with_file(None, 0, Some(limit));
    bed.write("x\n".repeat(3));
    let shown = || {
        bed.record.lines(&[], 1).first().is_some_and(|line| line.text.contains("2 lines dropped"))
    };
    wait_until("the drops are shown within a second or so", shown).await;
}

#[tokio::test]
async fn every_line_of_a_flood_is_written_or_counted_as_dropped() {
    const LINES: usize = 300_000;
    let bed = Fixture::with_file(Some(1 << 20), 100, None);
    bed.stream.begin(1, 0);
    let mut child = bed.child();
    let text = [[b'x'; 99].as_slice(), b"\n"].concat();
    let writer = std::thread::spawn(move || (0..LINES).try_for_each(|_| child.write_all(&text)));
    wait_until("the writer is never blocked", || writer.is_finished()).await;
    bed.stream.end();
    let file = bed.file().await;
    let whole =
        file.lines().filter(|line| line.len() == 99 && !line.starts_with("woodward")).count();
    assert_eq!(whole as u64 + bed.stream.dropped(), LINES as u64);
    assert!(file.lines().all(|line| line.len() == 99 || line.starts_with("woodward: ")));
    let segment = bed.dir.path().join("run/log/t/a.segment");
    assert!(segment.metadata().expect("a segment").len() <= 64 + 8192, "all is consumed");
}

// On some hosts, only root may open /dev/full.
#[cfg(feature = "all-tests")]
#[tokio::test]
async fn the_readiness_line_is_detected_even_if_it_is_discarded() {
    let dir = tempfile::tempdir().expect("a directory");
    let run = dir.path().join("run");
    std::fs::create_dir_all(run.join("log/t")).expect("a directory");
    std::os::unix::fs::symlink("/dev/full", run.join("log/t/a.segment")).expect("a link");
    let record = Record::open(Places::new(run, None), None).expect("a record");
    let ready = Some(Probe::Log("is ready".to_owned()));
    let worker = WorkerPlan { ready, ..worker(Output::Auto) };
    let stream = record.stream(&worker, "t/a").expect("a stream");
    let bed = Fixture { dir, record, stream };
    bed.stream.begin(1, 0);
    bed.write("it is ready\n");
    // The line is discarded before anything waits for it.
    settled(&bed.record).await;
    let waiting = bed.stream.wait_for(1, "is ready".to_owned());
    tokio::time::timeout(Duration::from_secs(30), waiting).await.expect("it is told");
}

// On some hosts, only root may open /dev/full.
#[cfg(feature = "all-tests")]
#[tokio::test]
async fn a_full_disk_drops_lines_and_is_reported_once() {
    let file = PathBuf::from("/dev/full");
    let bed = Fixture::new(&worker(Output::File { file, max_size: None, keep: 0 }));
    for n in 0..3 {
        bed.write(format!("line {n}\n"));
        closed(&bed.record).await;
    }
    assert_eq!(bed.stream.dropped(), 3);
    assert_eq!(bed.kinds(), ["daemon_started", "output_lost"]);
    let text = "cannot write /dev/full: No space left on device; its lines are dropped and counted";
    assert_eq!(bed.record.facts("t/a")[0].text, text);
    assert_eq!(bed.lines().await.len(), 3, "memory goes on");
}

#[tokio::test]
async fn a_log_file_notes_lost_lines_once_it_is_writable() {
    let bed = Fixture::with_file(None, 0, None);
    let file = bed.dir.path().join("logs/a.log");
    std::fs::create_dir(&file).expect("in the way");
    bed.write("one\ntwo\n");
    closed(&bed.record).await;
    std::fs::remove_dir(&file).expect("away");
    bed.write("three\n");
    let missed = "woodward: 2 lines dropped: Is a directory\nthree\n";
    assert_eq!(bed.file().await, missed);
    assert_eq!(bed.kinds(), ["daemon_started", "output_lost", "output_back"]);
}

#[tokio::test]
async fn events_stay_in_memory_if_the_history_is_unwritable() {
    let dir = tempfile::tempdir().expect("a directory");
    let nowhere = dir.path().join("file");
    std::fs::write(&nowhere, "in the way").expect("written");
    let places = Places {
        journal: dir.path().join("none"),
        ..Places::new(dir.path().into(), Some(nowhere))
    };
    let record = Record::open(places, None).expect("a record");
    record.fact(FactLine::note(0, 1, "t/a", 1, "ended", "ended: exit 1".to_owned()));
    record.flush_events();
    closed(&record).await;
    let mut kinds: Vec<_> = record.facts("").iter().map(|fact| fact.kind.clone()).collect();
    // The failure may be reported before or after the other event, depending on when the disk is
    // first accessed.
    kinds.sort();
    assert_eq!(kinds, ["daemon_started", "ended", "history_lost"]);
}

#[tokio::test]
async fn the_history_query_includes_events_that_could_not_be_written() {
    let dir = tempfile::tempdir().expect("a directory");
    let ended = |n: u64| FactLine::note(n, n, "t/a", n, "ended", format!("ended: exit {n}"));
    let first = open_record(dir.path(), true);
    first.fact(ended(1));
    closed(&first).await;
    drop(first);
    // Replace the history with a file that is readable but not writable.
    let file = dir.path().join("history/history.jsonl");
    std::fs::rename(&file, file.with_extension("jsonl.1")).expect("moved");
    std::os::unix::fs::symlink("/proc/version", &file).expect("a link");
    let next = open_record(dir.path(), true);
    next.fact(ended(2));
    closed(&next).await;
    assert!(next.facts("").iter().any(|fact| fact.kind == "history_lost"));
    let facts = next.history().await;
    let ends: Vec<&str> =
        facts.iter().filter(|fact| fact.kind == "ended").map(FactLine::outcome).collect();
    assert_eq!(ends, ["exit 1", "exit 2"]);
}

#[tokio::test]
async fn events_are_numbered_broadcast_and_written_to_the_history() {
    let bed = Fixture::new(&worker(Output::Null));
    let mut followed = bed.record.follow_facts();
    for n in 0..3 {
        bed.record.fact(FactLine::note(n, n, "t/a", n, "test", format!("fact {n}")));
        bed.record.flush_events();
    }
    let seqs: Vec<u64> = bed.record.facts("").iter().map(|fact| fact.seq).collect();
    assert_eq!(seqs, [1, 2, 3, 4]);
    assert_eq!(followed.recv().await.expect("a fact").text, "fact 0");
    closed(&bed.record).await;
    let read = history::read(&bed.dir.path().join("history")).expect("readable");
    let kept: Vec<FactLine> = bed.record.facts("").iter().map(|fact| (**fact).clone()).collect();
    assert_eq!(read, kept);
}

#[tokio::test]
async fn waiting_for_a_line_ignores_earlier_generations() {
    let bed = Fixture::new(&worker(Output::Auto));
    bed.stream.begin(1, 0);
    bed.write("it is ready\n");
    bed.stream.wait_for(1, "is ready".to_owned()).await;
    bed.stream.end();
    bed.stream.begin(2, 0);
    let waiting = bed.stream.wait_for(2, "is ready".to_owned());
    tokio::pin!(waiting);
    bed.write("not yet\n");
    bed.lines().await;
    assert!(tokio::time::timeout(Duration::ZERO, &mut waiting).await.is_err());
    bed.write("it is re");
    bed.write("ady");
    waiting.await;
}

#[tokio::test]
async fn the_readiness_line_is_detected_after_it_has_left_the_ring() {
    let dir = tempfile::tempdir().expect("a directory");
    let ready = |text: &str| {
        let output = Output::File { file: dir.path().join("a.log"), max_size: None, keep: 0 };
        WorkerPlan { ready: Some(Probe::Log(text.to_owned())), ..worker(output) }
    };
    let bed = Fixture::new(&ready("is up"));
    let much = "x\n".repeat(100_000);
    bed.stream.begin(1, 0);
    bed.write(format!("it is up\n{much}"));
    settled(&bed.record).await;
    let found = async |generation, text: &str| {
        let waiting = bed.stream.wait_for(generation, text.to_owned());
        tokio::time::timeout(Duration::ZERO, waiting).await.is_ok()
    };
    assert!(found(1, "is up").await && !found(2, "is up").await && !found(1, "is ready").await);
    // Simulate an apply, which restarts the service but keeps its stream.
    bed.record.stream(&ready("is ready"), "t/a").expect("the stream again");
    assert!(!found(1, "is ready").await);
    bed.stream.begin(2, 0);
    bed.write(format!("it is ready\n{much}"));
    settled(&bed.record).await;
    assert!(found(2, "is ready").await);
}

#[tokio::test]
async fn followers_get_every_line() {
    let bed = Fixture::new(&worker(Output::Auto));
    let mut follower = bed.record.follow_lines();
    bed.write("one\ntwo\n");
    for (seq, text) in [(1, "one"), (2, "two")] {
        let line = follower.recv().await.expect("a line");
        assert_eq!((line.seq, line.path.as_str(), line.text.as_str()), (seq, "t/a", text));
    }
}

#[tokio::test]
async fn null_is_not_captured_unless_readiness_needs_it() {
    assert!(Fixture::new(&worker(Output::Null)).stream.writer().is_none());
    let ready = Some(Probe::Log("up".to_owned()));
    let bed = Fixture::new(&WorkerPlan { ready, ..worker(Output::Null) });
    bed.stream.begin(1, 0);
    bed.write("up\n");
    bed.stream.wait_for(1, "up".to_owned()).await;
}

#[tokio::test]
async fn closing_the_output_does_not_affect_the_next_generation() {
    let bed = Fixture::new(&worker(Output::Auto));
    bed.stream.begin(1, 0);
    let child = bed.child();
    drop(child);
    bed.stream.begin(2, 0);
    bed.write("here\n");
    assert_eq!(bed.lines().await, [line(2, "here")]);
}

#[tokio::test]
async fn a_stream_that_is_forgotten_leaves_no_files() {
    let bed = Fixture::new(&worker(Output::Auto));
    let fifo = bed.dir.path().join("run/log/t/a.fifo");
    assert!(fifo.exists());
    bed.record.forget("t/a");
    assert!(!fifo.exists());
    assert_eq!(bed.lines().await, []);
}

#[tokio::test]
async fn the_next_daemon_reads_unconsumed_output() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut pipe = LogPipe::open(&dir.path().join("run"), "t/a", None).expect("a pipe");
    let mut child = File::from(pipe.writer().try_clone().expect("a descriptor"));
    child.write_all(b"left\n").expect("written");
    pipe.pump().expect("pumped");
    pipe.read(&mut Vec::new()).expect("read, but not consumed");
    pipe.set_writer([7, 1]).expect("written");
    drop((pipe, child));
    let places =
        Places { journal: dir.path().join("none"), ..Places::new(dir.path().join("run"), None) };
    let record = Record::open(places, None).expect("a record");
    record.stream(&worker(Output::Auto), "t/a").expect("a stream");
    settled(&record).await;
    let line = &record.lines(&[], 1)[0];
    assert_eq!((line.text.as_str(), line.generation), ("left", 7));
}

#[tokio::test]
async fn lines_and_their_numbers_survive_daemon_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut seen = Vec::new();
    for n in 0..3 {
        let record = open_record(dir.path(), false);
        let stream = record.stream(&worker(Output::Auto), "t/a").expect("a stream");
        stream.begin(n + 1, 0);
        let mut child =
            File::from(stream.writer().expect("captured").try_clone().expect("a descriptor"));
        for line in 0..2 {
            child.write_all(format!("{n}.{line}\n").as_bytes()).expect("written");
        }
        closed(&record).await;
        seen = record.lines(&[], 100).iter().map(|line| (line.seq, line.text.clone())).collect();
    }
    let expected = [(1, "0.0"), (2, "0.1"), (3, "1.0"), (4, "1.1"), (5, "2.0"), (6, "2.1")];
    assert_eq!(seen, expected.map(|(seq, text)| (seq, text.to_owned())));
}

#[tokio::test]
async fn a_hung_disk_does_not_delay_other_disks() {
    let dir = tempfile::tempdir().expect("a directory");
    let shm = tempfile::tempdir_in("/dev/shm").expect("a directory of another file system");
    let record = open_record(dir.path(), true);
    let stream = |name: &str, dir: &Path| {
        let output = Output::File { file: dir.join(name), max_size: None, keep: 0 };
        record.stream(&worker(output), &format!("t/{name}")).expect("a stream")
    };
    let hangs = stream("hangs", shm.path());
    let lives = stream("lives", dir.path());
    let write = |stream: &Stream, text: &str| {
        stream.begin(1, 0);
        let mut child =
            File::from(stream.writer().expect("captured").try_clone().expect("a descriptor"));
        child.write_all(text.as_bytes()).expect("written");
    };

    let source = hangs.source.as_ref().expect("captured");
    let [output::stream::Sink::File(share, _)] = source.sinks.as_slice() else {
        panic!("it goes to a file")
    };
    let disk = share.log.hang();
    write(&hangs, "one\n");
    write(&lives, "two\n");
    record.fact(FactLine::note(1, 1, "t/lives", 1, "ended", "ended: exit 1".to_owned()));
    record.flush_events();

    let there =
        |path: &Path, text: &str| std::fs::read_to_string(path).is_ok_and(|all| all.contains(text));
    wait_until("the other file", || there(&dir.path().join("lives"), "two")).await;
    wait_until("the history", || there(&dir.path().join("history/history.jsonl"), "exit 1")).await;
    assert!(!there(&shm.path().join("hangs"), "one"));

    drop(disk);
    wait_until("the file that was held up", || there(&shm.path().join("hangs"), "one")).await;
}

#[tokio::test]
async fn a_destination_that_takes_none_of_its_waiting_lines_is_a_problem() {
    let bed = Fixture::with_file(None, 0, None);
    let mut stalled = std::collections::BTreeSet::new();
    let mut check = || bed.record.0.sinks.check_for_stalls(&mut stalled, Duration::from_millis(20));
    let source = bed.stream.source.as_ref().expect("captured");
    let [output::stream::Sink::File(file, _)] = source.sinks.as_slice() else {
        panic!("it goes to a file")
    };

    let disk = file.log.hang();
    assert_eq!(check(), None, "no line is waiting");
    bed.write("one\n");
    wait_until("the problem", || check().is_some() && bed.kinds().len() > 1).await;
    check();
    assert_eq!(bed.kinds(), ["daemon_started", "output_lost"]);

    drop(disk);
    assert_eq!(bed.file().await, "one\n");
    assert_eq!(check(), None);
    assert_eq!(bed.kinds(), ["daemon_started", "output_lost", "output_back"]);
}

#[tokio::test]
async fn the_next_daemon_notes_the_lines_that_a_log_file_could_not_take() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("a.log");
    let worker = worker(Output::File { file: file.clone(), max_size: None, keep: 0 });
    std::fs::create_dir(&file).expect("in the way");

    let first = open_record(dir.path(), false);
    let writer = first.stream(&worker, "t/a").expect("a stream").writer().expect("captured");
    File::from(writer.try_clone().expect("a descriptor")).write_all(b"1\n2\n").expect("written");
    closed(&first).await;
    drop((first, writer));

    std::fs::remove_dir(&file).expect("away");
    let next = open_record(dir.path(), false);
    let stream = next.stream(&worker, "t/a").expect("a stream");
    closed(&next).await;
    assert_eq!(stream.dropped(), 2);
    let text = std::fs::read_to_string(&file).expect("a file");
    assert!(text.contains("woodward: 2 lines dropped by the previous daemon\n"), "{text}");
}

/// Opens a record in `dir`, as a new daemon would.
fn open_record(dir: &Path, history: bool) -> Record {
    let history = history.then(|| dir.join("history"));
    let places = Places { journal: dir.join("none"), ..Places::new(dir.join("run"), history) };
    Record::open(places, None).expect("a record")
}

#[tokio::test]
async fn the_next_daemon_inherits_events_and_continues_their_numbers() {
    let dir = tempfile::tempdir().expect("a directory");
    for history in [true, false] {
        let first = open_record(dir.path(), history);
        first.fact(FactLine::note(5, 0x7f3a, "t/a", 1, "ended", "ended: exit 1".to_owned()));
        first.flush_events();
        let last = first.last_incident();
        let seq = first.facts("").last().expect("a fact").seq;
        // Skip `close`, as if the daemon had been killed.
        drop(first);
        let second = open_record(dir.path(), history);
        assert_eq!((second.last_incident(), last), (0x7f3a, 0x7f3a));
        let facts = second.facts("");
        let numbers: Vec<u64> = facts.iter().map(|fact| fact.seq).collect();
        assert_eq!(numbers, (1..=seq + 1).collect::<Vec<_>>());
        assert_eq!(facts[facts.len() - 2].text, "ended: exit 1");
        closed(&second).await;
    }
}

#[tokio::test]
async fn the_next_daemon_adds_missing_events_to_the_history_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = open_record(dir.path(), false);
    first.fact(FactLine::note(5, 1, "t/a", 1, "ended", "ended: exit 1".to_owned()));
    first.flush_events();
    drop(first);
    for _ in 0..2 {
        let next = open_record(dir.path(), true);
        closed(&next).await;
    }
    let facts = history::read(&dir.path().join("history")).expect("a history");
    let numbers: Vec<u64> = facts.iter().map(|fact| fact.seq).collect();
    assert_eq!(numbers, [1, 2, 3, 4]);
    assert_eq!(facts[1].text, "ended: exit 1");
    // Without a daemon, reading also returns the events that are only in the run state.
    let last = open_record(dir.path(), false);
    drop(last);
    let all = history::read_with(Some(&dir.path().join("history")), Some(&dir.path().join("run")))
        .expect("read");
    assert_eq!(all.iter().map(|fact| fact.seq).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn the_run_state_of_another_boot_is_ignored() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(open_record(dir.path(), false));
    std::fs::write(dir.path().join("run/facts.boot"), "another").expect("written");
    let next = open_record(dir.path(), false);
    assert_eq!(next.facts("").len(), 1);
}

/// Returns the next journal record that is a child's output rather than an event.
fn next_output_record(socket: &UnixDatagram) -> String {
    let mut buffer = vec![0; 1 << 16];
    loop {
        let n = socket.recv(&mut buffer).expect("a record");
        let text = String::from_utf8_lossy(&buffer[..n]).into_owned();
        if !text.contains("SYSLOG_IDENTIFIER=woodward\n") {
            return text;
        }
    }
}

#[tokio::test]
async fn the_journal_gets_lines_and_events_with_woodward_fields() {
    let mut journal = None;
    let bed = Fixture::with_journal(&worker(Output::Auto), |path| {
        journal = UnixDatagram::bind(path).ok()
    });
    let journal = journal.expect("a socket");
    bed.stream.begin(3, 0x7f3a);
    bed.write("hello\n");
    let fields = "MESSAGE=hello\nPRIORITY=6\nSYSLOG_IDENTIFIER=t/a\nWOODWARD_PATH=t/a\nWOODWARD_CHILD=a\n\
                  WOODWARD_GENERATION=3\nWOODWARD_INCIDENT=32570\nWOODWARD_SEQ=1\n";
    assert_eq!(next_output_record(&journal), fields);

    let text = "ended: SIGKILL, not sent by woodward".to_owned();
    bed.record.fact(FactLine::note(0, 0x7f3a, "t/a", 3, "ended", text).with("exit", "SIGKILL"));
    bed.record.flush_events();
    let mut buffer = [0; 4096];
    let n = journal.recv(&mut buffer).expect("a record");
    let fact = String::from_utf8_lossy(&buffer[..n]);
    for field in [
        "MESSAGE=t/a: ended: SIGKILL, not sent by woodward",
        "MESSAGE_ID=a00ee72ac0de8314b98d566db8101924",
        "WOODWARD_CHILD=a",
        "PRIORITY=4",
        "WOODWARD_KIND=ended",
        "WOODWARD_EXIT=SIGKILL",
    ] {
        assert!(fact.lines().any(|line| line == field), "{field} in {fact}");
    }
}

#[tokio::test]
async fn a_record_too_big_for_a_datagram_is_sent_as_a_file() {
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
    use std::os::fd::AsRawFd;
    let mut journal = None;
    let bed = Fixture::with_journal(&worker(Output::Auto), |path| {
        journal = UnixDatagram::bind(path).ok()
    });
    let journal = journal.expect("a socket");
    let text = "x".repeat(1 << 20);
    bed.record.fact(FactLine::note(0, 0, "t/a", 0, "big", text));
    bed.record.flush_events();
    let mut space = nix::cmsg_space!([i32; 1]);
    let mut buffer = [0; 4096];
    let file = loop {
        let mut parts = [std::io::IoSliceMut::new(&mut buffer)];
        let message =
            recvmsg::<()>(journal.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty());
        let message = message.expect("a record");
        if let Some(ControlMessageOwned::ScmRights(files)) = message.cmsgs().expect("whole").next()
        {
            break files[0];
        }
    };
    let record = std::fs::read_to_string(format!("/proc/self/fd/{file}")).expect("readable");
    assert!(record.len() > 1 << 20 && record.contains("WOODWARD_KIND=big\n"));
}

#[tokio::test]
async fn a_stalled_journal_blocks_no_child_and_losses_are_counted() {
    let mut journal = None;
    let dropping = WorkerPlan { log_drops: true, ..worker(Output::Auto) };
    let bed = Fixture::with_journal(&dropping, |path| journal = UnixDatagram::bind(path).ok());
    let journal = journal.expect("a socket");
    bed.stream.begin(1, 0);

    let mut child = bed.child();
    let text = [[b'x'; 9999].as_slice(), b"\n"].concat();
    let writer = std::thread::spawn(move || (0..2000).try_for_each(|_| child.write_all(&text)));
    wait_until("the writer is never blocked", || writer.is_finished()).await;
    settled(&bed.record).await;
    assert!(bed.stream.dropped() > 0);
    let dropped = bed.stream.dropped();

    // When the journal resumes, it gets the queued lines and a notice about the dropped ones.
    let reader = std::thread::spawn(move || {
        let mut lines = 0;
        loop {
            let record = next_output_record(&journal);
            if record.contains(" lines dropped: the log destination is too slow") {
                return lines;
            }
            lines += 1;
        }
    });

    wait_until("the loss is said in the journal", || {
        bed.write("more\n");
        reader.is_finished()
    })
    .await;
    let lines: u64 = reader.join().expect("no panic");
    assert!(lines + dropped >= 2000, "{lines} + {dropped}");
}

#[tokio::test]
async fn closing_waits_for_lines_held_back_by_a_full_queue() {
    const LINES: usize = 2000;

    let dir = tempfile::tempdir().expect("a directory");
    let address = dir.path().join("journal");
    let journal = UnixDatagram::bind(&address).expect("a socket");
    let reader = std::thread::spawn(move || {
        let mut record = vec![0; 4096];
        let mut lines = 0;
        loop {
            let len = journal.recv(&mut record).expect("a record");
            match &record[..len] {
                b"end" => return lines,
                record => lines += usize::from(record.starts_with(b"MESSAGE=x")),
            }
        }
    });

    let mut settings = Settings::default();
    settings.memory_queue.0 = 64 << 10;
    let places =
        Places { journal: address.clone(), settings, ..Places::new(dir.path().join("run"), None) };
    let record = Record::open(places, None).expect("a record");
    let stream = record.stream(&worker(Output::Auto), "t/a").expect("a stream");
    let mut child =
        File::from(stream.writer().expect("captured").try_clone().expect("a descriptor"));

    let text = [[b'x'; 999].as_slice(), b"\n"].concat();
    (0..LINES).for_each(|_| child.write_all(&text).expect("written"));
    closed(&record).await;

    // Mark the point at which the program would exit.
    UnixDatagram::unbound()
        .and_then(|end| end.send_to(b"end", address))
        .expect("the journal is there");
    // On a busy machine, some lines wait too long and are dropped.
    assert_eq!(reader.join().expect("no panic") + stream.dropped() as usize, LINES);
}
