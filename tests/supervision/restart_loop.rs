//! woodward leaves no service down that a plain restart loop would have brought back.
//!
//! The engine's random worlds test this in virtual time. The tests in [`minutes`] repeat a few
//! incidents with real processes, beside a copy of the same client in a shell loop.

use crate::support::bed::Bed;

/// A server that is checked so rarely that no regular check falls into a test.
const SERVER: &str = r#"id = "t"
order = "dependencies"
[[child]]
id = "server"
command = "sleep 1000"
health = { exec = ["sh", "-c", "echo >>checks; test ! -e stalled"], every = "10000h", timeout = "1m", misses = 2 }
"#;

const CLIENT: &str = r#"[[child]]
id = "client"
after = ["server"]
command = ["sh", "-c", "until [ -e stalled ]; do sleep 0.2; done; exit 1"]
"#;

fn remove(bed: &Bed, name: &str) {
    std::fs::remove_file(bed.path().join(name)).expect("the file exists");
}

fn wait_for_checks(bed: &Bed, count: usize) {
    let before = bed.read("checks").len();
    bed.wait("more checks", |bed| bed.read("checks").len() >= before + count);
}

#[test]
fn a_client_returns_after_a_stall_without_a_regular_check() {
    let bed = Bed::up(&format!("{SERVER}{CLIENT}"));
    let server = bed.pid("t/server");

    bed.write("stalled", "");
    bed.wait("the client to wait", |bed| bed.row("t/client")["waits_for"] == "t/server");
    wait_for_checks(&bed, 3);
    remove(&bed, "stalled");

    bed.wait_until_up();
    assert_eq!(bed.pid("t/server"), server);
    bed.stop();
}

#[test]
fn a_job_that_became_due_during_a_stall_runs_after_it() {
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\nafter = ['server']\nschedule.every = '1s'\n\
               command = ['sh', '-c', 'test ! -e stalled && echo >>runs']\n";
    let bed = Bed::up(&format!("{SERVER}{job}"));

    bed.write("stalled", "");
    wait_for_checks(&bed, 3);
    bed.write("runs", "");
    remove(&bed, "stalled");

    bed.wait("a run", |bed| !bed.read("runs").is_empty());
    bed.stop();
}

#[test]
fn the_early_checks_after_a_crash_find_the_recovery_and_restart_nothing() {
    let bed = Bed::up(&SERVER.replace("misses = 2", "misses = 1"));
    bed.write("stalled", "");
    bed.client_ok(&["signal", "server", "KILL"]);
    wait_for_checks(&bed, 2);
    remove(&bed, "stalled");

    bed.wait("a check to pass", |bed| bed.row("t/server")["health"]["good"] == 1);
    assert_eq!(bed.row("t/server")["restarts"], 1);
    bed.stop();
}

mod minutes {
    use super::*;
    use crate::supervision::problems::{list, message, messages, start};
    use crate::support::wait::long_timeout;

    /// Appends to `NAME.work` while the file of its second argument does not exist. The files
    /// `NAME.crash` and `NAME.hang` each affect one run.
    const PROGRAM: &str = r#"echo >>$1.starts; rm -f $1.crash $1.hang
until [ -e $1.crash ] || [ -e $2 ]; do [ -e $1.hang ] || echo >>$1.work; sleep 0.5; done
exit 1"#;

    /// Starts a client that comes after a group of IOCs. `fatal` is the file that makes it exit.
    fn site(fatal: &str, keys: &str) -> Bed {
        let bed = start(
            "",
            &format!(
                r#"id = "t"
                order = "dependencies"
                defaults.limit = {{ intensity = 1, exhausted = "park", retry_after = "20s" }}
                [[child]]
                id = "iocs"
                [[child.child]]
                id = "vacuum"
                command = ["sh", "-c", "test ! -e broken && echo ready && until [ -e broken ]; do sleep 0.5; done; exit 2"]
                ready.log = "ready"
                stop.command = ["sh", "-c", "touch gone; kill $MAINPID"]
                [[child]]
                id = "loop"
                command = ["sh", "-c", '''while :; do ({PROGRAM}); sleep 5; done''', "sh", "loop", "{fatal}"]
                [[child]]
                id = "client"
                after = ["iocs"]
                command = ["sh", "-c", '''{PROGRAM}''', "sh", "client", "{fatal}"]
                {keys}"#
            ),
        );
        bed.wait_until_up();
        for name in ["loop", "client"] {
            wait_for_work(&bed, name);
        }
        bed
    }

    fn wait_for_starts(bed: &Bed, name: &str, count: usize) {
        bed.wait_within(long_timeout(), "more starts", |bed| {
            bed.read(&format!("{name}.starts")).len() >= count
        });
    }

    fn wait_for_work(bed: &Bed, name: &str) {
        let file = format!("{name}.work");
        bed.write(&file, "");
        bed.wait(&file, |bed| !bed.read(&file).is_empty());
    }

    fn crash_both_and_expect_them_back(bed: Bed) {
        bed.write("loop.crash", "");
        bed.write("client.crash", "");

        for name in ["loop", "client"] {
            wait_for_starts(&bed, name, 2);
            wait_for_work(&bed, name);
        }
        assert_eq!(bed.row("t/client")["limit"]["used"], 0);
        bed.stop();
    }

    #[test]
    fn a_client_returns_while_an_unused_ioc_keeps_failing() {
        let bed = site("never", "");
        bed.write("broken", "");
        bed.wait("the IOC to be parked", |bed| bed.state("t/iocs/vacuum") == "parked");
        crash_both_and_expect_them_back(bed);
    }

    #[test]
    fn a_client_returns_while_an_unused_ioc_is_stopped() {
        let bed = site("never", "");
        bed.client_ok(&["stop", "vacuum"]);
        crash_both_and_expect_them_back(bed);
    }

    fn wait_for_a_minute_of_checks(bed: &Bed) {
        let before = bed.read("checks").len();
        bed.wait_within(long_timeout(), "over a minute", |bed| {
            bed.read("checks").len() > before + 35
        });
    }

    fn checked_site(failing: &str) -> Bed {
        let probe = format!("['sh', '-c', 'echo >>checks; test ! -e {failing}']");
        site("never", &format!("health = {{ exec = {probe}, every = '2s', timeout = '1m' }}"))
    }

    /// A hang in the first minute of the outage would last until its end. Only `optional_after`
    /// avoids that.
    fn hang_after_a_minute_and_expect_a_restart(bed: Bed) {
        wait_for_a_minute_of_checks(&bed);
        bed.write("client.hang", "");

        wait_for_starts(&bed, "client", 2);
        wait_for_work(&bed, "client");
        assert_eq!(bed.row("t/client")["limit"]["used"], 0);
        bed.stop();
    }

    #[test]
    fn a_hung_client_is_restarted_if_it_has_worked_for_a_minute_without_a_stopped_ioc() {
        let bed = checked_site("client.hang");
        bed.client_ok(&["stop", "vacuum"]);
        hang_after_a_minute_and_expect_a_restart(bed);
    }

    #[test]
    fn a_hung_client_is_restarted_if_it_has_worked_for_a_minute_beside_an_ioc_in_a_crash_loop() {
        let bed = checked_site("client.hang");
        bed.write(
            "tree.toml",
            &bed.read("tree.toml").replace("test ! -e broken && echo ready", "echo ready; sleep 1"),
        );
        bed.client_ok(&["apply"]);
        bed.write("broken", "");
        hang_after_a_minute_and_expect_a_restart(bed);
    }

    #[test]
    fn a_client_that_exits_without_a_stopped_ioc_is_tried_in_silence() {
        let bed = site("gone", "");
        bed.client_ok(&["stop", "vacuum"]);
        (2..=5).for_each(|count| wait_for_starts(&bed, "client", count));
        assert_eq!(bed.row("t/client")["limit"]["used"], 0);
        assert!(messages(&bed).is_empty(), "{}", bed.read("messages"));

        remove(&bed, "gone");
        bed.client_ok(&["start", "vacuum"]);
        for name in ["loop", "client"] {
            wait_for_work(&bed, name);
        }
        bed.stop();
    }

    #[test]
    fn a_client_that_is_unhealthy_without_a_stopped_ioc_is_restarted_only_when_that_is_back() {
        let bed = checked_site("gone");
        let client = bed.pid("t/client");
        bed.client_ok(&["stop", "vacuum"]);
        wait_for_a_minute_of_checks(&bed);
        assert_eq!(bed.pid("t/client"), client);
        assert!(messages(&bed).is_empty(), "{}", bed.read("messages"));

        bed.client_ok(&["start", "vacuum"]);
        wait_for_starts(&bed, "client", 2);
        bed.stop();
    }

    #[test]
    fn a_hung_client_is_restarted_if_it_has_worked_without_its_unhealthy_server() {
        let server = SERVER.replace("10000h", "2s").replace("misses = 2", "action = 'report'");
        let client = "[[child]]\nid = 'client'\nafter = ['server']\ncommand = ['sh', '-c', 'rm -f hang; exec sleep 1000']\n\
                      health = { exec = 'test ! -e hang', every = '2s', timeout = '1m' }\n";
        let bed = Bed::up(&format!("{server}{client}"));

        bed.write("stalled", "");
        bed.wait_within(long_timeout(), "over a minute", |bed| {
            bed.row("t/server")["health"]["failing"].as_u64() > Some(35)
        });
        bed.write("hang", "");

        bed.wait("the restart", |bed| !bed.path().join("hang").exists());
        bed.stop();
    }

    #[test]
    fn a_stall_that_keeps_a_client_waiting_is_announced_before_the_next_regular_check() {
        let bed = start("", &format!("{SERVER}{CLIENT}"));
        bed.wait_until_up();

        bed.write("stalled", "");
        bed.wait_within(long_timeout(), "the alert", |bed| !messages(bed).is_empty());
        assert_eq!(list(&bed)["problems"][0]["affected"][0], "t/client");

        remove(&bed, "stalled");
        message(&bed, "t/server has recovered");
        bed.stop();
    }
}
