//! Raw output, floods of output, and standard error with a destination of its own.

use std::fs::{self, File};
use std::process::Child;

use crate::support::bed::{Bed, kill};
use crate::support::wait;

/// A woodward whose standard output and standard error are in the files `out` and `err`.
struct Run {
    bed: Bed,
    keeper: Child,
}

impl Run {
    fn start(bed: Bed) -> Run {
        let file = |name: &str| File::create(bed.path().join(name)).expect("a file can be made");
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
        let keeper = command
            .stdout(file("out"))
            .stderr(file("err"))
            .spawn()
            .expect("the program can be started");
        let run = Run { bed, keeper };
        run.bed.client_ok(&["is-up", "--wait", "60s"]);
        run
    }

    /// Stops woodward, which writes all remaining output.
    fn stop(&mut self) {
        if self.keeper.try_wait().is_ok_and(|status| status.is_none()) {
            kill(self.keeper.id() as i32, libc::SIGTERM);
            self.keeper.wait().expect("a child can be waited for");
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn raw_lines_are_unchanged_and_never_interleaved() {
    let bed = Bed::new();
    // Service `a` leaves a long line open until `b` has written, and until the daemon has been
    // replaced.
    bed.write(
        "tree.toml",
        r#"id = "t"
        defaults = { output = "raw", stderr = "raw" }
        [[child]]
        id = "a"
        command = ["sh", "-c", "head -c 300000 /dev/zero | tr '\\0' a; echo begun >&2; until [ -e go ]; do sleep 0.02; done; echo end; exec sleep 1000"]
        ready.log = "begun"
        [[child]]
        id = "b"
        command = ["sh", "-c", "printf '{\"b\": \"\\033[1m\\377\"}\\r\\n'; exec sleep 1000"]
        "#,
    );
    let mut run = Run::start(bed);
    let out = |bed: &Bed| fs::read(bed.path().join("out")).expect("the file exists");
    let short = b"{\"b\": \"\x1b[1m\xff\"}\r\n";
    wait::until("the short line", || out(&run.bed) == short);
    run.bed.client_ok(&["upgrade"]);
    run.bed.write("go", "");
    wait::until("the long line", || out(&run.bed).ends_with(b"end\n"));
    run.stop();
    // The line of `b` is repeated if the upgrade came before its delivery was recorded.
    let all = out(&run.bed);
    let mut lines: Vec<&[u8]> = all.split_inclusive(|byte| *byte == b'\n').collect();
    lines.dedup();
    let long = "a".repeat(300_000) + "end\n";
    assert!(
        lines == [&short[..], long.as_bytes()],
        "{:?}",
        lines.iter().map(|line| line.len()).collect::<Vec<_>>()
    );
    assert!(run.bed.read("err").lines().any(|line| line == "begun"), "{}", run.bed.read("err"));
}

#[test]
fn an_unfinished_line_reaches_each_destination_and_leaves_other_lines_whole() {
    let bed = Bed::new();
    let step = |name: &str| format!("until [ -e {name} ]; do sleep 0.1; done");
    let prompt =
        format!("printf wait; {}; printf ing; {}; echo ' done'", step("more"), step("end"));
    let line = format!("{}; echo whole", step("other"));

    let mut tree = "id = 't'\n".to_owned();
    for (id, output, script) in [
        ("file", "{ file = 'own.log' }", &prompt),
        ("prefixed", "'auto'", &prompt),
        ("raw", "'raw'", &prompt),
        ("raw-line", "'raw'", &line),
        ("shared", "{ file = 'shared.log' }", &prompt),
        ("shared-line", "{ file = 'shared.log' }", &line),
    ] {
        tree += &format!("[[child]]\nid = '{id}'\noutput = {output}\n");
        tree += &format!("command = ['sh', '-c', \"{script}; exec sleep 1000\"]\n");
    }
    bed.write("tree.toml", &tree);
    let run = Run::start(bed);

    for (step, own, shared) in [
        ("begin", "wait", "wait"),
        ("more", "waiting", "waiting"),
        ("other", "waiting", "waiting\nwhole\n"),
        ("end", "waiting done\n", "waiting\nwhole\n done\n"),
    ] {
        run.bed.write(step, "");
        let texts = || ["own.log", "shared.log", "out"].map(|name| run.bed.read(name));
        wait::until(step, || texts() == [own, shared, shared]);
        wait::until(step, || {
            run.bed.read("err").contains("t/prefixed: wait [woodward: line continues]\n")
        });
    }
    assert!(run.bed.client_ok(&["logs", "raw"]).contains("waiting done\n"));
}

#[test]
fn a_line_that_is_interrupted_before_its_newline_adds_no_empty_line() {
    let bed = Bed::new();
    bed.write("both", "printf \"$1\"; printf \"$1\" >&2");
    bed.write(
        "a",
        "sh both one; until [ -e end ]; do sleep 0.1; done; sh both '\\nthree\\n'; exec sleep 1000",
    );
    bed.write("b", "until [ -e other ]; do sleep 0.1; done; sh both 'two\\n'; exec sleep 1000");
    bed.write(
        "tree.toml",
        "id = 't'\ndefaults = { output = 'raw', stderr = { file = 'shared.log' } }
         child = [{ id = 'a', command = 'sh a' }, { id = 'b', command = 'sh b' }]",
    );
    let run = Run::start(bed);

    for (step, text) in [("begin", "one"), ("other", "one\ntwo\n"), ("end", "one\ntwo\nthree\n")] {
        run.bed.write(step, "");
        wait::until(step, || {
            ["out", "shared.log"]
                .iter()
                .all(|name| run.bed.read(name).trim_end() == text.trim_end())
        });
    }
}

#[test]
fn a_line_of_json_stays_whole_while_its_service_pauses() {
    let bed = Bed::new();
    let wait_for = "await() { until [ -e $1 ]; do sleep 0.1; done; }";
    bed.write(
        "json",
        &format!(
            r#"{wait_for}; printf '{{"n":%*s' $1 1; touch $1; await end; echo }}; await never"#
        ),
    );
    bed.write(
        "progress",
        &format!(
            "{wait_for}; await 1; await 20000; printf '[1/2]'; await more; printf .; await never"
        ),
    );
    bed.write(
        "tree.toml",
        "id = 't'\nchild = [
            { id = 'short', command = 'sh json 1' },
            { id = 'long', command = 'sh json 20000', output = 'raw' },
            { id = 'progress', command = 'sh progress', output = 'raw' },
        ]",
    );
    let run = Run::start(bed);

    wait::until("the progress is shown", || run.bed.read("out") == "[1/2]");
    run.bed.write("more", "");
    wait::until("more progress is shown", || run.bed.read("out") == "[1/2].");

    run.bed.write("end", "");
    wait::until("the short line is whole", || run.bed.read("err").contains("t/short: {\"n\":1}\n"));
    wait::until("the long line is whole", || {
        run.bed.read("out") == format!("[1/2].\n{{\"n\":{:20000}}}\n", 1)
    });
}

#[test]
fn reports_of_lost_lines_stay_out_of_raw_output() {
    let bed = Bed::new();
    bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\noutput = \"raw\"\nlog_rate_limit = { lines = 1, per = \"1h\" }\n\
         ready.log = \"two\"\ncommand = [\"sh\", \"-c\", \"echo one; echo two; exec sleep 1000\"]\n",
    );
    let mut run = Run::start(bed);
    run.stop();
    assert_eq!(run.bed.read("out"), "one\n");
    assert!(
        run.bed.read("err").contains("t/a: woodward: 1 line dropped"),
        "{}",
        run.bed.read("err")
    );
}

#[test]
fn standard_error_goes_to_its_own_destination() {
    let service = |id: &str, keys: &str| {
        format!(
            "[[child]]\nid = \"{id}\"\nkind = \"oneshot\"\n{keys}\ncommand = [\"sh\", \"-c\", \"echo {id}-out; echo {id}-err >&2\"]\n"
        )
    };
    let tree = [
        "id = \"t\"\n[[child]]\nid = \"stays\"\ncommand = \"sleep 1000\"\n".to_owned(),
        service(
            "a",
            "output.file = \"a.out\"\nstderr.file = \"a.err\"\nbefore_start = [\"sh\", \"-c\", \"echo hook >&2\"]",
        ),
        service("b", "output = \"null\"\nstderr = \"inherit\""),
        service("c", "output = \"inherit\"\nstderr = \"null\""),
    ];
    let bed = Bed::new();
    bed.write("tree.toml", &tree.concat());
    let mut run = Run::start(bed);
    let found = run.bed.client_ok(&["logs", "--grep", "a-", "a"]);
    assert!(
        found.contains("stderr: a-err") && found.contains("a-out") && found.lines().count() == 2,
        "{found}"
    );
    run.stop();
    let read = |name: &str| run.bed.read(name);
    assert_eq!(
        [read("a.out"), read("a.err"), read("out")],
        ["a-out\n", "hook\na-err\n", "t/c: c-out\n"]
    );
    let errors = read("err");
    assert!(
        errors.contains("t/b: b-err\n") && !errors.contains("b-out") && !errors.contains("c-err"),
        "{errors}"
    );
}

#[test]
fn an_imported_supervisord_program_keeps_its_two_logs() {
    let bed = Bed::new();
    let program = |name: &str, output: &str, errors: &str| {
        format!(
            "[program:{name}]\ncommand=sh -c \"echo {name}-out; echo {name}-err >&2; touch {name}; exec sleep 1000\"\n\
             startsecs=0\nstdout_logfile={output}\nstderr_logfile={errors}\n"
        )
    };
    let programs = [
        program("a", "%(here)s/a.out", "%(here)s/a.err"),
        program("b", "/dev/stdout", "/dev/stderr"),
    ];
    bed.write("s.conf", &programs.concat());
    bed.client_ok(&["import", "supervisord", "s.conf", "-o", "tree.toml"]);
    let mut run = Run::start(bed);
    wait::until("both programs", || {
        ["a", "b"].iter().all(|name| run.bed.path().join(name).exists())
    });
    run.stop();
    let read = |name: &str| run.bed.read(name);
    assert_eq!([read("a.out"), read("a.err")], ["a-out\n", "a-err\n"]);
    assert!(
        read("out") == "b-out\n" && read("err").lines().any(|line| line == "b-err"),
        "{}{}",
        read("out"),
        read("err")
    );
}

#[test]
fn credentials_and_error_logs_survive_the_round_trip_through_a_unit() {
    let bed = Bed::new();
    bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"/bin/sleep 1000\"\noutput = \"null\"\nstderr.file = \"/var/log/a.err\"\n\
         credentials = { \"tls.key\" = \"/etc/100% secret\", token = \"/etc/token\" }\n",
    );
    bed.client_ok(&["units", "generate", "tree.toml", "--mode", "native", "-o", "units"]);
    let unit = bed.read("units/t-a.service");
    let lines = [
        "LoadCredential=tls.key:/etc/100%% secret",
        "LoadCredential=token:/etc/token",
        "StandardOutput=null",
        "StandardError=append:/var/log/a.err",
    ];
    assert!(lines.iter().all(|expected| unit.lines().any(|line| line == *expected)), "{unit}");
    // The exit code is 1, because the lines that tie the unit to its supervisor are not carried
    // over.
    let imported = bed.client(&["units", "import", "units/t-a.service"]).stdout;
    let imported = String::from_utf8_lossy(&imported);
    let parts = [
        "\"tls.key\" = \"/etc/100% secret\"",
        "token = \"/etc/token\"",
        "{ file = \"/var/log/a.err\" }",
        "\"null\"",
    ];
    assert!(parts.iter().all(|part| imported.contains(part)), "{imported}");
}

#[test]
fn a_flood_of_single_lines_arrives_complete_and_in_order_at_every_destination() {
    // All lines fit into one queue, so none may be dropped however slow the machine is.
    const LINES: usize = 20_000;
    let service = |id: &str, keys: &str| {
        format!("[[child]]\nid = \"{id}\"\ncommand = [\"sh\", \"flood\"]\n{keys}\n")
    };
    let tree = [
        "id = \"t\"\n".to_owned(),
        service("plain", "output.file = \"plain\""),
        service("stamped", "output = { file = \"stamped\", stamp = \"stream\" }"),
        service("raw", "output = \"raw\""),
        service("named", "output = \"auto\""),
    ];
    let bed = Bed::new();
    bed.write(
        "flood",
        &format!("i=0; while [ $i -lt {LINES} ]; do echo $i; i=$((i + 1)); done; exec sleep 1000"),
    );
    bed.write("tree.toml", &tree.concat());
    let run = Run::start(bed);
    for (file, prefix) in [("plain", ""), ("stamped", "stdout "), ("out", ""), ("err", "t/named: ")]
    {
        let text = || fs::read_to_string(run.bed.path().join(file)).unwrap_or_default();
        // The services keep running, so neither an exit nor later output pushes the last line out.
        wait::until(file, || text().contains(&format!("{prefix}{}\n", LINES - 1)));
        let text = text();
        let lines = text.lines().filter(|line| !line.starts_with("woodward:"));
        let numbers = lines.filter_map(|line| line.strip_prefix(prefix)?.parse::<usize>().ok());
        assert!(numbers.eq(0..LINES), "{file}");
    }
}

#[test]
fn an_imported_program_leaves_its_private_log_private() {
    use std::os::unix::fs::PermissionsExt;

    let bed = Bed::new();
    let log = bed.write("paid.log", "");
    fs::set_permissions(&log, fs::Permissions::from_mode(0o600)).expect("the mode can be set");
    bed.write(
        "s.conf",
        "[program:a]\ncommand=sh -c 'seq 400; exec sleep 1000'\nstdout_logfile=%(here)s/paid.log\nstdout_logfile_maxbytes=1KB\n",
    );
    bed.client_ok(&["import", "supervisord", "s.conf", "-o", "tree.toml"]);

    let run = Run::start(bed);
    wait::until("the last line", || run.bed.read("paid.log").ends_with("400\n"));
    for file in [log.with_extension("log.1"), log] {
        assert_eq!(
            fs::metadata(file).expect("the file exists").permissions().mode() & 0o777,
            0o600
        );
    }
}

#[test]
fn the_first_signal_after_a_shutdown_command_lets_a_service_finish() {
    let bed = Bed::new();
    bed.write(
        "tree.toml",
        r#"id = "t"
        [[child]]
        id = "a"
        command = ["sh", "-c", "trap 'echo draining' TERM; echo up; until [ -e go ]; do sleep 0.05; done; echo finished"]
        ready.log = "up"
        shutdown = "10m"
        "#,
    );
    let run = Run::start(bed);
    let mut hook = run.bed.command();
    hook.args(["shutdown", "--socket", "sock"]).stdout(std::process::Stdio::null());
    let mut hook = hook.spawn().expect("the program can be started");
    wait::until("the stop signal", || run.bed.read("err").contains("t/a: draining"));

    kill(run.keeper.id() as i32, libc::SIGTERM);
    wait::until("the notice of a slow shutdown", || {
        run.bed.read("err").contains("waiting for t/a")
    });
    run.bed.write("go", "");
    wait::until("the end of the job", || run.bed.read("err").contains("t/a: finished"));
    hook.wait().expect("a child can be waited for");
}
