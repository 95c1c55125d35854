//! Tests log files that operators, logrotate and other services also touch.

use std::os::unix::fs::{MetadataExt, PermissionsExt};

use woodward_model::plan::{LogFile, Stamp};

use super::*;

const LONG: usize = 40_000;

/// A record whose services all write to the same file, `a.log`.
struct SharedLog {
    dir: TempDir,
    record: Record,
}

impl SharedLog {
    fn new() -> SharedLog {
        let dir = tempfile::tempdir().expect("a directory");
        let record = open_record(dir.path(), false);
        SharedLog { dir, record }
    }

    fn service(&self, name: &str, max_size: Option<u64>, log_file: LogFile) -> File {
        let stream = self.stream(name, max_size, log_file);
        stream.begin(1, 0);
        File::from(stream.writer().expect("captured").try_clone().expect("a descriptor"))
    }

    /// Returns the stream of a new service, or of one that an earlier daemon started.
    fn stream(&self, name: &str, max_size: Option<u64>, log_file: LogFile) -> Stream {
        let output = Output::File { file: self.dir.path().join("logs/a.log"), max_size, keep: 100 };
        let worker = WorkerPlan { log_file, ..worker(output) };
        self.record.stream(&worker, &format!("t/{name}")).expect("a stream")
    }

    fn log(&self) -> PathBuf {
        self.dir.path().join("logs/a.log")
    }

    async fn text(&self) -> String {
        closed(&self.record).await;
        std::fs::read_to_string(self.log()).unwrap_or_default()
    }
}

#[tokio::test]
async fn a_moved_truncated_or_deleted_log_is_reopened_without_loss() {
    let bed = SharedLog::new();
    let mut service = bed.service("a", None, LogFile::default());
    let mut write = |text: &str| service.write_all(text.as_bytes()).expect("written");

    write("one\n");
    assert_eq!(bed.text().await, "one\n");

    // Simulate logrotate's `create` option, with a different mode.
    std::fs::rename(bed.log(), bed.log().with_extension("old")).expect("moved");
    File::create(bed.log())
        .expect("made")
        .set_permissions(PermissionsExt::from_mode(0o604))
        .expect("its own");
    write("two\n");
    assert_eq!(bed.text().await, "two\n");
    assert_eq!(std::fs::read_to_string(bed.log().with_extension("old")).expect("a file"), "one\n");
    assert_eq!(bed.log().metadata().expect("a file").mode() & 0o777, 0o604);

    // Simulate logrotate's `copytruncate` option.
    File::options().write(true).open(bed.log()).expect("a file").set_len(0).expect("emptied");
    write("three\n");
    assert_eq!(bed.text().await, "three\n");

    std::fs::remove_dir_all(bed.dir.path().join("logs")).expect("deleted");
    write("four\n");
    assert_eq!(bed.text().await, "four\n");

    // An explicit reopen recreates the file even without new output.
    std::fs::remove_file(bed.log()).expect("deleted");
    bed.record.look_at_files();
    closed(&bed.record).await;
    assert!(bed.log().exists());
}

#[tokio::test]
async fn a_long_line_is_not_interleaved_with_other_services() {
    let bed = SharedLog::new();
    let mut long = bed.service("long", None, LogFile::default());
    let mut short = bed.service("short", None, LogFile::default());
    long.write_all(&[b'x'; LONG]).expect("written");
    settled(&bed.record).await;
    short.write_all(b"short\n").expect("written");
    settled(&bed.record).await;
    long.write_all(b"end\n").expect("written");
    wait_until("the other line", || {
        std::fs::read_to_string(bed.log()).is_ok_and(|text| text.ends_with("short\n"))
    })
    .await;
    assert_eq!(bed.text().await, "x".repeat(LONG) + "end\nshort\n");
}

#[tokio::test]
async fn a_long_line_stays_whole_across_a_daemon_crash() {
    for stamp in [Stamp::None, Stamp::Time] {
        let mut bed = SharedLog::new();
        let log_file = LogFile { stamp, ..LogFile::default() };
        let mut service = bed.service("a", None, log_file.clone());
        service.write_all(b"first\n").expect("written");
        service.write_all(&[b'x'; LONG]).expect("written");
        let there =
            || std::fs::read(bed.log()).is_ok_and(|text| text.len() > 2 * output::stream::MAX_LINE);
        wait_until("some of it is in the file", there).await;
        bed.record = open_record(bed.dir.path(), false);
        let _stream = bed.stream("a", None, log_file);
        service.write_all(b"end\nnext\n").expect("written");
        let text = bed.text().await;
        let text: Vec<&str> =
            text.lines().map(|line| line.rsplit(' ').next().unwrap_or_default()).collect();
        // Later lines may be repeated, because delivery is at least once and the first record may
        // still be writing.
        assert_eq!(text[..3], ["first", &("x".repeat(LONG) + "end"), "next"]);
    }
}

#[tokio::test]
async fn services_that_share_a_file_share_its_rotation() {
    let bed = SharedLog::new();
    let mut services = ["a", "b"]
        .map(|name| (name, bed.service(name, (name == "a").then_some(1000), LogFile::default())));
    for n in 0..500 {
        for (name, service) in &mut services {
            writeln!(service, "{name} {n}").expect("written");
        }
    }
    closed(&bed.record).await;
    let files = files::rotated_files::files(&bed.log());
    assert!(
        files.len() > 5 && files.iter().all(|file| file.metadata().expect("a file").len() <= 1000)
    );
    let text: String =
        files.iter().map(|file| std::fs::read_to_string(file).expect("a file")).collect();
    for (name, _) in &services {
        let theirs: Vec<&str> = text.lines().filter(|line| line.starts_with(name)).collect();
        assert_eq!(theirs, (0..500).map(|n| format!("{name} {n}")).collect::<Vec<_>>());
    }
    assert_eq!(text.lines().count(), 1000);
}

#[tokio::test]
async fn configured_permissions_also_apply_to_rotated_files_and_directories() {
    let bed = SharedLog::new();
    let group = nix::unistd::getegid().as_raw().to_string();
    let log_file = LogFile { group: Some(group), mode: Some(0o604), ..LogFile::default() };
    let mut service = bed.service("a", Some(4), log_file);
    service.write_all(b"one\ntwo\n").expect("written");
    closed(&bed.record).await;
    let mode = |path: &Path| path.metadata().expect("there").mode() & 0o777;
    assert_eq!([mode(&bed.log()), mode(&bed.log().with_extension("log.1"))], [0o604; 2]);
    assert_eq!(mode(&bed.dir.path().join("logs")), 0o705);
    // Simulate an apply that changes the mode.
    let log_file = LogFile { mode: Some(0o600), ..LogFile::default() };
    bed.record.forget("t/a");
    let mut service = bed.service("a", None, log_file);
    service.write_all(b"three\n").expect("written");
    closed(&bed.record).await;
    assert_eq!(mode(&bed.log()), 0o600);
}

#[tokio::test]
async fn a_timestamp_includes_the_utc_offset() {
    let bed = SharedLog::new();
    let mut service = bed.service("a", None, LogFile { stamp: Stamp::Time, ..LogFile::default() });
    service.write_all(b"one\ntwo\n").expect("written");
    let text = bed.text().await;
    let lines = bed.record.lines(&[], 2);
    let expected = lines
        .iter()
        .map(|line| format!("{} {}\n", format::stamp(line.at, clock::zone(line.at)), line.text));
    assert_eq!(text, expected.collect::<String>());
    assert_eq!(format::stamp(1_795_224_000_123, -5400), "2026-11-20T23:50:00.123-01:30");
}

#[tokio::test]
async fn separate_stdout_and_stderr_are_labelled_in_memory_and_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = Output::File { file: dir.path().join("a.log"), max_size: None, keep: 0 };
    let log_file = LogFile { stamp: Stamp::Stream, ..LogFile::default() };
    let worker = WorkerPlan { separate_errors: true, log_file, ..worker(output) };
    for (n, record) in
        [open_record(dir.path(), false), open_record(dir.path(), false)].into_iter().enumerate()
    {
        let stream = record.stream(&worker, "t/a").expect("a stream");
        stream.begin(n as u64 + 1, 0);
        for (writer, text) in [(stream.writer(), "out\n"), (stream.errors(), "err\n")] {
            let mut child =
                File::from(writer.expect("captured").try_clone().expect("a descriptor"));
            child.write_all(text.as_bytes()).expect("written");
            settled(&record).await;
        }
        stream.wait_for(n as u64 + 1, "err".to_owned()).await;
        closed(&record).await;
        // The lines of the previous daemon are included.
        let lines = record.lines(&["t/a".to_owned()], 10);
        let lines = lines.iter().map(|line| (line.stream.as_deref(), line.text.as_str()));
        for expected in [(Some("stderr"), "err"), (Some("stdout"), "out")] {
            assert_eq!(
                lines.clone().filter(|line| *line == expected).count(),
                n + 1,
                "{expected:?}"
            );
        }
    }
    let text = std::fs::read_to_string(dir.path().join("a.log")).expect("a file");
    assert_eq!(text, "stdout out\nstderr err\n".repeat(2));
}
