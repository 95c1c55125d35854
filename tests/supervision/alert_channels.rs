//! Tests of `woodward test-alert`, `alert_command` and the settings of the webhook.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use super::alerts::{server, smtp_with_replies};
use crate::support::bed::{Bed, write_program};

const TREE: &str = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";

/// Starts a daemon with these settings, in which `DIR` stands for its directory.
fn daemon(settings: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&settings.replace("DIR", &bed.path().display().to_string()));
    bed.write("tree.toml", tree);
    write_program(
        &bed.path().join("alarm"),
        "#!/bin/sh\n{ echo \"$1|$ALERT_KIND|$ALERT_SEVERITY|$ALERT_PATH\"; cat; } >>\"$0.log\"\n",
    );
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| {
        bed.client(&["status", "--json"]).stdout.starts_with(b"[")
    });
    bed
}

/// Returns the exit code and the output of `woodward test-alert`.
fn test_alert(bed: &Bed) -> (i32, String) {
    let out = bed.client(&["test-alert"]);
    (
        out.status.code().expect("an exit code"),
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned(),
    )
}

/// Answers one HTTP request with `status` and a body that quotes the request line. Returns the
/// whole request.
fn http(mut stream: TcpStream, status: &str) -> String {
    let mut reader = BufReader::new(stream.try_clone().expect("a copy"));
    let mut request = String::new();
    while reader.read_line(&mut request).is_ok_and(|length| length > 2) {}
    let length =
        request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request).expect("a body");
    let body = format!("about {}", request.lines().next().unwrap_or_default());
    write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .expect("it is sent");
    request
}

#[test]
fn a_test_alert_shows_the_answer_of_every_channel_and_fails_if_one_refuses() {
    let (hook, _requests) = server(|stream| http(stream, "400 Bad Request"));
    let (mail, sessions) = server(|stream| {
        smtp_with_replies(stream, |line| {
            (line == "RCPT TO:<gone@site.test>").then_some("550 no such user")
        })
    });
    let bed = daemon(
        &format!(
            "node = \"gas01.site.test\"\nmail_to = \"ops@site.test, gone@site.test\"\nsmtp = \"smtp://127.0.0.1:{mail}\"\n\
             webhook = \"http://127.0.0.1:{hook}/\"\nalert_command = \"DIR/alarm 'two words'\"\n"
        ),
        TREE,
    );
    let (code, text) = test_alert(&bed);
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!((code, lines.len()), (1, 3), "{text}");
    assert!(
        lines[0]
            .starts_with("smtp           FAILED    accepted for ops@site.test, but not for gone@"),
        "{text}"
    );
    assert_eq!(
        lines[1],
        "webhook        FAILED    the server responded with 400 Bad Request: about POST / HTTP/1.1"
    );
    assert_eq!(lines[2], "alert_command  accepted  exit 0");
    assert!(
        bed.read("alarm.log").starts_with("two words|test|info|\n{"),
        "{}",
        bed.read("alarm.log")
    );
    assert!(sessions.recv().expect("a session").contains("EHLO gas01.site.test"));
    bed.stop();
}

#[test]
fn a_test_alert_fails_without_a_channel_or_with_an_invalid_setting() {
    let bed = daemon("", TREE);
    let (code, text) = test_alert(&bed);
    assert!(code == 78 && text.contains("no alert channel is configured"), "{code}: {text}");
    let bed =
        daemon("alert_command = \"DIR/alarm\"\nwebhook = \"http://127.0.0.1:1/{secret}\"\n", TREE);
    let (code, text) = test_alert(&bed);
    assert!(
        code == 1 && text.contains("webhook_secret_file is not set") && text.contains("accepted"),
        "{text}"
    );
}

#[test]
fn the_secret_is_read_for_each_delivery_and_never_shown() {
    let (port, requests) = server(|stream| http(stream, "200 OK"));
    let bed = daemon(
        &format!(
            "webhook = \"http://127.0.0.1:{port}/{{secret}}\"\nwebhook_format = \"ntfy\"\nwebhook_secret_file = \"DIR/key\"\n\
             webhook_headers = [\"Authorization: Bearer {{secret}}\", \"Tags: a,b\"]\n"
        ),
        TREE,
    );
    let (code, text) = test_alert(&bed);
    assert!(code == 1 && text.contains("cannot read the secret in"), "{text}");
    for secret in ["hush1", "hush2"] {
        bed.write("key", &format!("\u{feff}{secret}\r\n"));
        let (code, text) = test_alert(&bed);
        assert!(code == 0 && text.contains("200 OK") && !text.contains("hush"), "{text}");
        let request = requests.recv().expect("a request");
        for part in [
            &format!("POST /{secret} "),
            &format!("authorization: Bearer {secret}\r"),
            "user-agent: woodward/",
        ] {
            assert!(request.contains(part), "{part}: {request}");
        }
        assert!(
            request.contains("tags: a,b\r") && request.matches("tags:").count() == 1,
            "{request}"
        );
        assert!(
            request.contains("content-type: text/plain") && !request.contains("json"),
            "{request}"
        );
    }
    bed.stop();
}

#[test]
fn a_plain_http_webhook_is_requested_from_the_proxy_by_its_full_url() {
    let (port, requests) = server(|stream| http(stream, "200 OK"));
    let bed = daemon(
        &format!(
            "webhook = \"http://127.0.0.1:1/hook\"\nwebhook_proxy = \"http://ops:word@127.0.0.1:{port}\"\n"
        ),
        TREE,
    );
    assert_eq!(test_alert(&bed).0, 0);
    let request = requests.recv().expect("a request");
    assert!(request.starts_with("POST http://127.0.0.1:1/hook HTTP/1.1"), "{request}");
    assert!(request.contains("proxy-authorization: Basic b3BzOndvcmQ="), "{request}");
    assert!(!bed.client_ok(&["settings"]).contains("word@"));
    bed.stop();
}

#[test]
fn the_alert_command_gets_a_real_alert_as_json_and_as_variables() {
    let fails = "[[child]]\nid = \"b\"\ncommand = \"false\"\nlimit = { intensity = 0, period = \"1m\", exhausted = \"park\" }\n";
    let bed = daemon("alert_command = \"DIR/alarm $HOME\"\n", &format!("{TREE}{fails}"));
    bed.wait("the alert", |bed| bed.read("alarm.log").ends_with("}\n"));
    let log = bed.read("alarm.log");
    let (variables, json) = log.split_once('\n').expect("two lines");
    assert_eq!(variables, "$HOME|parked|critical|t/b");
    let alert: Value = serde_json::from_str(json).expect("JSON");
    assert!(alert["do"].to_string().contains("woodward start t/b"), "{alert}");
}

#[test]
fn a_temporary_service_that_fails_its_health_check_raises_an_alert() {
    let unhealthy =
        "restart = \"temporary\"\nhealth = { exec = \"false\", every = \"200ms\", misses = 1 }\n";
    let bed = daemon("alert_command = \"DIR/alarm\"\n", &format!("{TREE}{unhealthy}"));
    bed.wait("the alert", |bed| bed.read("alarm.log").ends_with("}\n"));
    let log = bed.read("alarm.log");
    assert!(log.starts_with("|ended|critical|t/a\n") && log.contains("health"), "{log}");
}

#[test]
fn a_new_daemon_renews_the_alert_of_a_temporary_service_that_failed_earlier() {
    let (port, requests) = server(|stream| http(stream, "200 OK"));
    let bed = daemon("", &format!("{TREE}restart = \"temporary\"\n"));
    bed.wait_until_up();
    bed.client_ok(&["signal", "t/a", "KILL"]);
    bed.wait("the failure", |bed| {
        String::from_utf8_lossy(&bed.client(&["status"]).stdout).contains("parked")
    });
    bed.write(
        "woodward.toml",
        &format!("webhook = \"http://127.0.0.1:{port}\"\nwebhook_format = \"alertmanager\"\n"),
    );
    bed.client_ok(&["upgrade"]);
    let request = requests.recv_timeout(Duration::from_secs(60)).expect("a reminder");
    assert!(request.contains("woodward_ended") && request.contains("t/a has failed"), "{request}");
}

#[test]
fn settings_fails_on_an_unusable_webhook_and_shows_no_header_value() {
    let bed = daemon("", TREE);
    for (headers, code, expected) in [
        (r#"["X-Key: hush", "Tags: a,b"]"#, 0, "X-Key: (not shown), Tags: (not shown)"),
        (r#"["Tags: a", "Authorization Bearer hush"]"#, 78, "entry 2 does not have the form"),
        (r#"["Title: hush, node: a"]"#, 78, "entry 1 would be sent as two headers"),
        (r#""Authorization Bearer hush""#, 78, "webhook alerts are disabled"),
    ] {
        bed.write(
            "woodward.toml",
            &format!("webhook = \"http://127.0.0.1:1\"\nwebhook_headers = {headers}\n"),
        );
        let out = bed.client(&["settings"]);
        assert_eq!(out.status.code(), Some(code), "{headers}");
        let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
        assert!(text.contains(expected) && !text.contains("hush"), "{text}");
    }
    bed.stop();
}
