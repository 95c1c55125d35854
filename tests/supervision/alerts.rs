//! Tests of the alerts of a single host, sent through sendmail, SMTP and webhooks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use crate::support::bed::{Bed, write_program};
use crate::support::daemon::kill_the_daemon;

/// A tree that gives up at its second crash. Its service crashes once the file `bad` exists.
const TREE: &str = "id = \"t\"\nintensity = 1\n[[child]]\nid = \"a\"\nbackoff = false\n\
                    command = [\"sh\", \"-c\", \"while [ ! -e bad ]; do sleep 0.05; done; exit 7\"]\n";

/// Starts a mock server and returns its port and a channel of the received texts. `talk` handles one
/// connection.
pub(super) fn server(talk: impl Fn(TcpStream) -> String + Send + 'static) -> (u16, Receiver<String>) {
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

fn http(mut stream: TcpStream) -> String {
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
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").expect("it listens");
    String::from_utf8(body).expect("JSON is UTF-8")
}

fn receive(receiver: &Receiver<String>, what: &str) -> String {
    receiver.recv_timeout(Duration::from_secs(60)).unwrap_or_else(|_| panic!("{what} received nothing"))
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
        text.contains("RCPT TO:<ops@site.test>") && text.contains("Subject: [woodward gas01] t gave up"),
        "{text}"
    );
    assert!(text.contains("\r\nDo:   "), "{text}");
    // woodward must supply these headers itself, because an SMTP server need not add them as `sendmail` does.
    let head =
        ["MAIL FROM:<w@site.test>", "\nDate: ", "\nMessage-ID: <", "\nTo: Operators <ops@site.test>\r\n"];
    head.iter().for_each(|words| assert!(text.contains(words), "{words:?} in {text}"));
    let json: serde_json::Value = serde_json::from_str(&receive(&hooks, "the webhook")).expect("it is JSON");
    assert_eq!((json["kind"].as_str(), json["path"].as_str()), (Some("tree_ended"), Some("t")), "{json}");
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
            (word == "RCPT TO:<grey@site.test>" && is_early()).then_some("450 greylisted, try again later")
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
    assert_eq!(taken.iter().filter(|text| text.contains("<ops@site.test>\r\n")).count(), 1, "{taken:?}");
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
        ("mail_to = \"o@s\"\nsmtp = \"smtp://o@127.0.0.1:1?password_file=/missing\"", "password in /missing"),
        ("mail_to = \"o@s\"\nsendmail = \"/missing\"", "cannot use sendmail: /missing does not exist"),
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
        bed.wait(report, |bed| bed.output().contains(report) && bed.client_ok(&["events"]).contains(report));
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
