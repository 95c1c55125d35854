//! Tests of the alerts of a single host, sent through sendmail, SMTP and webhooks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use serde_json::Value;

use crate::support::bed::{Bed, write_program};
use crate::support::daemon::kill_the_daemon;

/// A tree that gives up at its second crash. Its service crashes once the file `bad` exists.
const TREE: &str = "id = \"t\"\nintensity = 1\n[[child]]\nid = \"a\"\nbackoff = false\n\
                    command = [\"sh\", \"-c\", \"while [ ! -e bad ]; do sleep 0.05; done; exit 7\"]\n";

/// Starts a mock server and returns its port and a channel of the received texts. `talk` handles
/// one connection.
pub(super) fn server(
    talk: impl Fn(TcpStream) -> String + Send + 'static,
) -> (u16, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The test may have ended.
            let _ = sender.send(talk(stream));
        }
    });
    (port, receiver)
}

/// Handles one connection as a minimal SMTP server (RFC 5321), and returns what the client sent.
fn smtp(stream: TcpStream) -> String {
    smtp_with_replies(stream, |_| None)
}

/// Like [`smtp`], but `answer` can override the reply to a line.
pub(super) fn smtp_with_replies(
    mut stream: TcpStream,
    answer: impl Fn(&str) -> Option<&'static str>,
) -> String {
    let mut reader = BufReader::new(stream.try_clone().expect("a copy"));
    let mut say = |text: &str| drop(stream.write_all(format!("{text}\r\n").as_bytes()));
    say("220 mail.test");
    let (mut heard, mut line) = (String::new(), String::new());
    while reader.read_line(&mut line).is_ok_and(|n| n > 0) {
        let other = answer(line.trim_end());
        match line.trim_end() {
            _ if other.is_some() => say(other.unwrap_or_default()),
            "DATA" => {
                say("354 go on");
                line.clear();
                while reader.read_line(&mut line).is_ok_and(|n| n > 0) && line != ".\r\n" {
                    heard += &std::mem::take(&mut line);
                }
                say("250 taken");
            }
            "QUIT" => {
                say("221 bye");
                break;
            }
            _ => say("250 well"),
        }
        heard += &std::mem::take(&mut line);
    }
    heard
}

fn http(stream: TcpStream) -> String {
    http_with_status(stream, "200 OK")
}

fn http_with_status(mut stream: TcpStream, status: &str) -> String {
    let mut reader = BufReader::new(stream.try_clone().expect("a copy"));
    let (mut length, mut line) = (0, String::new());
    while reader.read_line(&mut line).is_ok_and(|n| n > 2) {
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap_or(0);
        }
        line.clear();
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).expect("the body comes");
    // The daemon may have been killed.
    let _ = write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
    String::from_utf8(body).expect("JSON is UTF-8")
}

fn receive(receiver: &Receiver<String>, what: &str) -> String {
    receiver
        .recv_timeout(Duration::from_secs(60))
        .unwrap_or_else(|_| panic!("{what} received nothing"))
}

#[test]
fn the_alert_for_giving_up_is_sent_before_woodward_exits() {
    let (mail, mails) = server(smtp);
    let (hook, hooks) = server(http);
    let mut bed = Bed::new();
    bed.settings(&format!(
        "mail_to = \"Operators <ops@site.test>\"\nmail_from = \"Woodward <w@site.test>\"\nsmtp = \"smtp://127.0.0.1:{mail}\"\nwebhook = \"http://127.0.0.1:{hook}/x\"\nnode = \"gas01\"\n"
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.write("bad", "");
    let text = receive(&mails, "the mail server");
    assert!(
        text.contains("RCPT TO:<ops@site.test>")
            && text.contains("Subject: [woodward gas01] t gave up"),
        "{text}"
    );
    assert!(text.contains("\r\nDo:   "), "{text}");
    // woodward must supply these headers itself, because an SMTP server need not add them as
    // `sendmail` does.
    let head = [
        "MAIL FROM:<w@site.test>",
        "\nDate: ",
        "\nMessage-ID: <",
        "\nTo: Operators <ops@site.test>\r\n",
    ];
    for words in head.iter() {
        assert!(text.contains(words), "{words:?} in {text}");
    }
    let json: serde_json::Value =
        serde_json::from_str(&receive(&hooks, "the webhook")).expect("it is JSON");
    assert_eq!(
        (json["kind"].as_str(), json["path"].as_str()),
        (Some("tree_ended"), Some("t")),
        "{json}"
    );
    assert_eq!(bed.wait_for_exit().code(), Some(1));
}

#[test]
fn a_rejected_recipient_does_not_block_the_others() {
    let (mail, mails) = server(|stream| {
        smtp_with_replies(stream, |word| {
            word.contains("<gone@site.test>").then_some("550 nobody of that name")
        })
    });
    let mut bed = Bed::new();
    bed.settings(&format!(
        "mail_to = \"gone@site.test, ops@site.test\"\nsmtp = \"smtp://127.0.0.1:{mail}\"\nnode = \"gas01\"\n"
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.write("bad", "");
    while !receive(&mails, "the mail server").contains("t gave up") {}
    assert_eq!(bed.wait_for_exit().code(), Some(1));
}

#[test]
fn a_retry_goes_only_to_the_deferred_recipients() {
    // The server greylists one recipient for the first two attempts.
    let tries = AtomicUsize::new(0);
    let (mail, mails) = server(move |stream| {
        smtp_with_replies(stream, |word| {
            let is_early = || tries.fetch_add(1, Ordering::Relaxed) < 2;
            (word == "RCPT TO:<grey@site.test>" && is_early())
                .then_some("450 greylisted, try again later")
        })
    });
    let mut bed = Bed::new();
    bed.settings(&format!(
        "mail_to = [\"ops@site.test\", \"Grey <grey@site.test>\"]\nsmtp = \"smtp://127.0.0.1:{mail}\"\nnode = \"gas01\"\n"
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.write("bad", "");
    let mut taken = Vec::new();
    while !taken.iter().any(|text: &String| text.contains("<grey@")) {
        let text = receive(&mails, "the mail server");
        taken.extend(text.contains("Subject: ").then_some(text));
    }
    assert_eq!(
        taken.iter().filter(|text| text.contains("<ops@site.test>\r\n")).count(),
        1,
        "{taken:?}"
    );
    assert_eq!(bed.wait_for_exit().code(), Some(1));
}

#[test]
fn the_next_daemon_sends_an_undelivered_alert() {
    let is_open = Arc::new(AtomicBool::new(false));
    let (mail, mails) = server({
        let is_open = is_open.clone();
        move |stream| {
            smtp_with_replies(stream, |word| {
                let is_refused = word.starts_with("RCPT ") && !is_open.load(Ordering::Relaxed);
                is_refused.then_some("450 greylisted, try again later")
            })
        }
    });
    let mut bed = Bed::new();
    bed.settings(&format!(
        "mail_to = \"ops@site.test\"\nsmtp = \"smtp://127.0.0.1:{mail}\"\nnode = \"gas01\"\n"
    ));
    bed.write(
        "tree.toml",
        &TREE.replace(
            "backoff = false",
            "backoff = false\nlimit = { intensity = 1, period = \"1m\", exhausted = \"park\" }",
        ),
    );
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.write("bad", "");
    while !receive(&mails, "the mail server").contains("RCPT ") {}
    kill_the_daemon(&bed);
    is_open.store(true, Ordering::Relaxed);
    while !receive(&mails, "the mail server").contains("t/a is parked") {}
    bed.stop();
}

#[test]
fn a_broken_alert_setting_is_reported_and_services_start() {
    for (settings, report) in [
        (
            "mail_to = \"ops\"\nsmtp = \"smtp://127.0.0.1:1\"",
            "email alerts are disabled: cannot use smtp: ops: ",
        ),
        (
            "mail_to = \"o@s\"\nsmtp = \"smtp://o@127.0.0.1:1?password_file=/missing\"",
            "password in /missing",
        ),
        (
            "mail_to = \"o@s\"\nsendmail = \"/missing\"",
            "cannot use sendmail: /missing does not exist",
        ),
        ("webhook = \"localhost/hook\"", "ignoring an invalid alert setting: "),
        ("webhook = \"http://localhost:port/\"", "webhook alerts are disabled: "),
        ("webhook = \"https://127.0.0.1:1/\"", "cannot find any CA certificates"),
    ] {
        let mut bed = Bed::new();
        bed.settings(settings);
        bed.write("tree.toml", TREE);
        bed.run_with(&["tree.toml"], |command| {
            command.env("SSL_CERT_FILE", "/missing").env_remove("SSL_CERT_DIR")
        });
        bed.wait_until_up();
        bed.wait(report, |bed| {
            bed.output().contains(report) && bed.client_ok(&["events"]).contains(report)
        });
        bed.stop();
    }
}

#[test]
fn the_webhook_works_when_the_mail_settings_are_broken() {
    let (hook, hooks) = server(http);
    let mut bed = Bed::new();
    bed.settings(&format!(
        "mail_to = \"o@s\"\nsmtp = \"localhost:25\"\nwebhook = \"http://127.0.0.1:{hook}\""
    ));
    bed.write("tree.toml", TREE);
    bed.write("bad", "");
    bed.run(&["tree.toml"]);
    assert!(receive(&hooks, "the webhook").contains("t gave up"));
    assert_eq!(bed.wait_for_exit().code(), Some(1));
}

#[test]
fn a_manual_stop_raises_no_alert() {
    let mut bed = Bed::new();
    let sendmail = bed.path().join("sendmail");
    write_program(&sendmail, &format!("#!/bin/sh\ncat > {}/mail\n", bed.path().display()));
    bed.settings(&format!("mail_to = \"ops@site.test\"\nsendmail = \"{}\"\n", sendmail.display()));
    bed.write("tree.toml", "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "t/a"]);
    let told = bed.path().join("mail");
    bed.client_ok(&["shutdown"]);
    assert!(!told.exists(), "{}", bed.read("mail"));
}

#[test]
fn a_temporary_service_that_fails_raises_an_alert() {
    let (hook, hooks) = server(http);
    let mut bed = Bed::new();
    bed.settings(&format!("webhook = \"http://127.0.0.1:{hook}/x\"\n"));
    bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\nrestart = \"temporary\"\ncommand = \"sleep 1000\"\n",
    );
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    crate::support::bed::kill(bed.pid("t/a"), libc::SIGKILL);
    let text = receive(&hooks, "the webhook");
    assert!(text.contains("t/a has failed") && text.contains("SIGKILL"), "{text}");
    bed.stop();
}

/// A webhook that answers 502 while `is_down` is set. It passes on the bodies that it accepts, and
/// `null` for the others.
struct Hook {
    port: u16,
    is_down: Arc<AtomicBool>,
    bodies: Receiver<String>,
}

impl Hook {
    fn start() -> Hook {
        let is_down = Arc::new(AtomicBool::new(false));
        let flag = is_down.clone();
        let (port, bodies) = server(move |stream| match flag.load(Ordering::Relaxed) {
            true => {
                http_with_status(stream, "502 Bad Gateway");
                "null".to_owned()
            }
            false => http(stream),
        });
        Hook { port, is_down, bodies }
    }

    /// Returns a bed that sends its alerts here, with further `settings`.
    fn bed(&self, settings: &str, tree: &str) -> Bed {
        let mut bed = Bed::new();
        bed.settings(&format!(
            "node = \"h\"\nwebhook = \"http://127.0.0.1:{}\"\n{settings}",
            self.port
        ));
        bed.write("tree.toml", tree);
        bed
    }

    fn attempt(&self) -> Value {
        serde_json::from_str(&receive(&self.bodies, "the webhook")).expect("it is JSON")
    }

    /// Waits for an accepted message whose subject contains `text`.
    fn message(&self, text: &str) -> Value {
        let matches =
            |body: &Value| body["subject"].as_str().is_some_and(|subject| subject.contains(text));
        crate::support::wait::until_some(text, || Some(self.attempt()).filter(matches))
    }
}

const DATABASE: &str = r#"id = "t"
[[child]]
id = "db"
command = ["sh", "-c", "echo opening the data file; exec sleep 1000"]
limit = { intensity = 0 }
runbook = "https://wiki.test/db"
"#;

#[test]
fn a_parked_service_is_announced_once_with_its_cause_and_then_resolved() {
    let hook = Hook::start();
    let mut bed = hook.bed("", DATABASE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.wait("the output", |bed| bed.client_ok(&["logs", "t/db"]).contains("opening"));
    bed.client_ok(&["signal", "t/db", "KILL"]);
    let alert = hook.attempt();
    assert_eq!(
        [&alert["subject"], &alert["severity"]],
        ["[woodward h] t/db is parked", "critical"]
    );
    let text = alert["text"].as_str().expect("a text");
    for part in [
        "SIGKILL",
        "1 failure since",
        "woodward why t/db",
        "https://wiki.test/db",
        "opening the data file",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(bed.row("t/db")["runbook"], "https://wiki.test/db");
    let status = String::from_utf8_lossy(&bed.client(&["status"]).stdout).into_owned();
    assert!(status.contains("runbook of t/db: https://wiki.test/db\n"), "{status}");

    bed.wait("the delivery to be stored", |bed| {
        bed.read("state/t/run/alerts.json").contains("\"t/db\":{\"kind\"")
    });
    kill_the_daemon(&bed);
    bed.wait("the next daemon", |bed| bed.client(&["start", "t/db"]).status.success());
    let recovery = hook.attempt();
    assert_eq!(
        [&recovery["subject"], &recovery["severity"]],
        ["[woodward h] t/db is up again", "info"]
    );
    bed.stop();
}

#[test]
fn a_tree_that_keeps_giving_up_is_announced_once_even_after_an_outage_of_the_channel() {
    let hook = Hook::start();
    let mut bed = hook.bed("alert_flush_within = \"5m\"\n", TREE);
    bed.write("bad", "");
    hook.is_down.store(true, Ordering::Relaxed);
    bed.run(&["tree.toml"]);
    assert_eq!([hook.attempt(), hook.attempt()], [Value::Null, Value::Null]);
    hook.is_down.store(false, Ordering::Relaxed);
    hook.message("t gave up");
    assert_eq!(bed.wait_for_exit().code(), Some(1));
    // A reboot loses the run state.
    std::fs::remove_dir_all(bed.path().join("state/t/run")).expect("the run state is there");
    for _ in 0..3 {
        bed.run(&["tree.toml"]);
        assert_eq!(bed.wait_for_exit().code(), Some(1));
    }
    assert_eq!(hook.bodies.try_iter().collect::<Vec<_>>(), [""; 0]);
}

/// Runs a tree in which `t/mount/axis` depends on `t/timing`, and crashes while the file `fault`
/// exists. Returns during a backoff after the alert.
fn crash_loop_with_a_dependency(hook: &Hook) -> Bed {
    let tree = r#"id = "t"
order = "dependencies"
[[child]]
id = "timing"
command = "sleep 1000"
[[child]]
id = "mount"
after = ["timing"]
intensity = 1000
[[child.child]]
id = "axis"
backoff = { immediate = 0, first = "2s", max = "2s" }
command = ["sh", "-c", "[ ! -e fault ] && exec sleep 1000; sleep 0.2; exit 1"]
"#;
    let mut bed = hook.bed("", tree);
    bed.write("fault", "");
    bed.run(&["tree.toml"]);
    hook.message("t/mount/axis keeps crashing");
    bed.wait("a backoff", |bed| bed.state("t/mount/axis") == "backoff");
    bed
}

#[test]
fn the_start_of_a_running_dependency_is_not_a_repair() {
    let hook = Hook::start();
    let bed = crash_loop_with_a_dependency(&hook);
    std::fs::remove_file(bed.path().join("fault")).expect("the file exists");
    bed.client_ok(&["start", "timing"]);

    bed.wait("the restart", |bed| bed.state("t/mount/axis") == "up");
    assert_eq!(bed.row("t/mount/axis")["condition"], "degraded");
    bed.stop();
}

#[test]
fn the_stop_of_a_dependency_ends_a_crash_loop_and_the_repair_sends_no_alert() {
    let hook = Hook::start();
    let bed = crash_loop_with_a_dependency(&hook);
    bed.client_ok(&["stop", "timing"]);

    let end = hook.message("t/mount/axis stays down because t/timing was stopped");
    assert!(end["kind"] == "stopped_by_hand" && end["problems"][0]["resolved"] == true, "{end}");

    std::fs::remove_file(bed.path().join("fault")).expect("the file exists");
    bed.client_ok(&["start", "timing"]);
    bed.wait("the start", |bed| bed.state("t/mount/axis") == "up");
    assert_eq!(bed.row("t/mount/axis")["condition"], "healthy");
    assert!(!bed.client_ok(&["status"]).contains("problem"));
    bed.stop();
    assert_eq!(hook.bodies.try_iter().collect::<Vec<_>>(), [""; 0]);
}

/// Like Exim, it delivers from a process that has its own session and environment. That process
/// waits for the file `relay`, and then prints a line.
const BACKGROUND_SENDMAIL: &str = r#"#!/bin/sh
cd "$(dirname "$0")" && cat >queued
env -i setsid /bin/sh -c 'while [ -e queued ] && [ ! -e relay ]; do /bin/sleep 0.05; done; echo sent; /bin/mv queued delivered' &
"#;

#[test]
fn the_exit_waits_for_a_delivery_that_sendmail_has_left_running() {
    let mut bed = Bed::new();
    let sendmail = bed.path().join("sendmail");
    write_program(&sendmail, BACKGROUND_SENDMAIL);
    bed.settings(&format!(
        "mail_to = 'o@s'\nsendmail = '{}'\nalert_flush_within = '5m'",
        sendmail.display()
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert!(bed.client_ok(&["test-alert"]).contains("accepted"));

    let daemon = format!("/proc/{}", crate::support::daemon::daemon_pid(&bed).expect("a daemon"));
    let mut shutdown = super::busy::in_background(&bed, &["shutdown"]);
    bed.wait("the tree to stop", |bed| !bed.client(&["is-up"]).status.success());
    assert!(std::path::Path::new(&daemon).exists() && !bed.path().join("delivered").exists());

    bed.write("relay", "");
    assert!(bed.wait_for_exit().success());
    assert!(bed.read("delivered").contains("test alert"));
    shutdown.wait().expect("the client exits");
}

/// It leaves a process that stays, and that creates the file `old` after two seconds.
const LINGERING_SENDMAIL: &str = r#"#!/bin/sh
cd "$(dirname "$0")" && cat >queued
(sleep 2; touch old; while [ -e queued ]; do sleep 0.05; done) >/dev/null 2>&1 &
"#;

#[test]
fn the_exit_does_not_wait_for_a_leftover_of_an_old_alert() {
    let mut bed = Bed::new();
    let sendmail = bed.path().join("sendmail");
    write_program(&sendmail, LINGERING_SENDMAIL);
    bed.settings(&format!(
        "mail_to = 'o@s'\nsendmail = '{}'\nalert_flush_within = '1s'",
        sendmail.display()
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert!(bed.client_ok(&["test-alert"]).contains("accepted"));
    bed.wait("the leftover to be old", |bed| bed.path().join("old").exists());

    bed.client_ok(&["shutdown"]);
    assert!(bed.wait_for_exit().success());
    assert!(!bed.output().contains("still delivering"), "{}", bed.output());
}

#[test]
fn a_crash_loop_is_critical_while_its_restart_waits_for_a_slow_sibling() {
    let hook = Hook::start();
    let tree = "id = 't'\nintensity = 1000\nstrategy = 'one_for_all'\n\
                [[child]]\nid = 'b'\ncommand = ['sh', '-c', 'trap \"sleep 2; exit\" TERM; sleep 1000 & wait']\n\
                [[child]]\nid = 'a'\nbackoff = false\ncommand = ['sh', '-c', 'sleep 0.3; exit 9']\n";
    let mut bed = hook.bed("", tree);
    bed.run(&["tree.toml"]);

    let alert = hook.message("t/a");
    assert_eq!(
        [&alert["subject"], &alert["severity"]],
        ["[woodward h] t/a keeps crashing", "critical"]
    );
    bed.stop();
}

#[test]
fn a_crash_loop_below_its_limit_is_critical_and_a_failing_channel_is_shown() {
    let hook = Hook::start();
    let tree = "id = \"t\"\nintensity = 1000\nperiod = \"1s\"\nstrategy = \"one_for_all\"\n\
                [[child]]\nid = \"a\"\nbackoff = false\ncommand = [\"sh\", \"-c\", \"sleep 0.5; exit 9\"]\n\
                [[child]]\nid = \"b\"\ncommand = \"sleep 1000\"\n";
    let mut bed = hook.bed("", tree);
    hook.is_down.store(true, Ordering::Relaxed);
    bed.run(&["tree.toml"]);
    let shows = |bed: &Bed, command: &str, text: &str| {
        String::from_utf8_lossy(&bed.client(&[command]).stdout).contains(text)
    };
    let warning =
        "warning: alerts cannot be delivered through webhook: the server responded with 502";
    bed.wait("the warning", |bed| shows(bed, "status", warning));
    assert!(shows(&bed, "metrics", "woodward_alert_channel_up{tree=\"t\",channel=\"webhook\"} 0"));
    hook.is_down.store(false, Ordering::Relaxed);
    let alert = hook.message("t/a");
    assert_eq!(
        [&alert["subject"], &alert["severity"]],
        ["[woodward h] t/a keeps crashing", "critical"]
    );
    assert!(alert["problems"][0]["failures"].as_u64() >= Some(3), "{alert}");
    bed.wait("the channel to work", |bed| shows(bed, "metrics", "channel=\"webhook\"} 1"));
    bed.stop();
}

#[test]
fn the_dead_mans_switch_is_called_repeatedly_and_an_ignored_call_is_a_failure() {
    let is_known = Arc::new(AtomicBool::new(true));
    let flag = is_known.clone();
    let (port, requests) = server(move |mut stream| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let body = if flag.load(Ordering::Relaxed) { "OK" } else { "OK (not found)" };
        // The daemon may have exited.
        let _ = write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        head.join("\n")
    });
    let mut bed = Bed::new();
    bed.settings(&format!(
        "dead_man_url = \"http://127.0.0.1:{port}/api/push/t0ken?status=up&ping=\"\ndead_man_every = \"1s\"\n"
    ));
    bed.write("tree.toml", DATABASE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    for _ in 0..2 {
        let request = receive(&requests, "the switch");
        assert!(request.starts_with("GET /api/push/t0ken?status=up&ping= HTTP/1.1\n"), "{request}");
    }
    assert!(
        !bed.client_ok(&["status"]).contains("warning")
            && !bed.client_ok(&["settings"]).contains("t0ken")
    );
    is_known.store(false, Ordering::Relaxed);
    bed.wait("the warning", |bed| {
        bed.client_ok(&["status"]).contains("cannot call dead_man_url: the server ignored")
    });
    bed.stop();
}

#[test]
fn a_runbook_must_be_a_web_address() {
    let bed = Bed::new();
    let file = bed.write("tree.toml", &DATABASE.replace("https://wiki.test/db", "wiki/db"));
    let output = bed.command().arg("check").arg(file).output().expect("woodward runs");
    assert!(
        String::from_utf8_lossy(&output.stdout).contains("`runbook` is not an http or https URL"),
        "{output:?}"
    );
}

#[test]
fn a_webhook_redirect_is_reported_with_the_new_url() {
    let (port, _bodies) = server(|stream| {
        http_with_status(stream, "308 Permanent Redirect\r\nlocation: https://chat.test/hook")
    });
    let mut bed = Bed::new();
    bed.settings(&format!("webhook = \"http://127.0.0.1:{port}\"\n"));
    bed.write("tree.toml", DATABASE);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();

    let answer = String::from_utf8_lossy(&bed.client(&["test-alert"]).stdout).into_owned();
    assert!(
        answer.contains("308") && answer.contains("set webhook to \"https://chat.test/hook\""),
        "{answer}"
    );
    bed.stop();
}
