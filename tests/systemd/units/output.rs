//! Checks where the output of native units goes, and that a start is skipped whatever counts as
//! success.

use super::bed::Bed;

const TREE: &str = r#"
id = "t"
intensity = 1000
order = "dependencies"
defaults = { backoff = false }

[[child]]
id = "file"
user = "games"
before_start = ["sh", "-ec", "echo hook >/dev/stdout"]
command = ["sh", "-ec", "echo out >/dev/stdout; echo error >/dev/stderr; exec sleep infinity"]
output = { file = "/var/log/new/deep/out.log" }
stderr = { file = "/var/log/other/errors.log", user = "games", mode = "0600" }

[[child]]
id = "probed"
user = "games"
command = ["sh", "-c", "echo listening; exec sleep infinity"]
directories = ["/var/log/own"]
output = { file = "/var/log/own/out.log" }
ready = { log = "listening", within = "5m" }

[[child]]
id = "job"
kind = "oneshot"
schedule = { every = "1s" }
command = ["sh", "-ec", "echo ran >/dev/stderr"]
output = { file = "/var/log/jobs/job.log" }

[[child]]
id = "pool"
strategy = "simple_one_for_one"
[child.template]
id = "w"
command = ["sh", "-c", "echo ${arg.n}; exec sleep infinity"]
output = { file = "/var/log/pool/${arg.n}/out.log" }

[[child]]
id = "manual"
command = "sleep infinity"
autostart = false

[[child]]
id = "lenient"
after = ["manual"]
command = "sleep infinity"
success_exit_status = [1, 2]
"#;

#[test]
fn log_files_are_created_and_streams_can_be_opened_again() {
    let mut bed = Bed::up();
    let units = super::render(&super::plan("t", TREE)).units;
    bed.load(&units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect::<Vec<_>>());
    // The target fails, because `lenient` cannot start without `manual`.
    assert_eq!(bed.sh("systemctl start t.target t-pool-w@7 2>/dev/null; echo $?"), "1");
    bed.wait("[ \"$(sort /var/log/new/deep/out.log | xargs)\" = 'hook out' ] && grep -qx error /var/log/other/errors.log");
    assert_eq!(
        bed.sh("stat -c '%a %U %G' /var/log/new/deep /var/log/new/deep/out.log /var/log/other/errors.log"),
        "750 root games\n640 root games\n600 games games"
    );
    bed.wait("systemctl -q is-active t-probed && grep -qx listening /var/log/own/out.log");
    bed.wait("grep -qx ran /var/log/jobs/job.log && grep -qx 7 /var/log/pool/7/out.log");

    bed.sh("rm -r /var/log/new; systemctl kill --kill-whom=main -s KILL t-file");
    bed.wait("grep -qx out /var/log/new/deep/out.log");

    bed.wait("[ $(systemctl is-active t-lenient) = activating ]");
    bed.sh("systemctl start t-manual");
    bed.wait("systemctl -q is-active t-lenient");
}
