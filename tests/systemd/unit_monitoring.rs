//! Tests that native units appear in the metrics, the web console and `-H`, and that their alerts
//! are complete.

use serde_json::Value;

use super::Systemd;

const TREE: &str = r#"
id = "t"

[[child]]
id = "web"
command = "sleep 1000"

[[child]]
id = "broken"
command = ["sh", "-c", "echo no license for $DB_PASSWORD; sleep 1; exit 3"]
environment = { DB_PASSWORD = "hunter22" }
limit = { intensity = 0, period = "1h" }
runbook = "https://wiki.example/a%20b"
"#;

const INSTALL: &str = "woodward units install /etc/woodward/trees/t.toml --mode native";

/// Boots with a channel that appends each alert to /run/alerts, and starts the tree.
fn started(tree: &str, flags: &str) -> Systemd {
    let bed = Systemd::with(tree, |_, _| {});
    bed.sh(r#"echo '{ echo "$ALERT_KIND $ALERT_PATH"; cat; } >>/run/alerts' >/run/alert
        echo 'alert_command = "/bin/sh /run/alert"' >/etc/woodward/woodward.toml"#);
    bed.sh(&format!("{} && systemctl start t", INSTALL.replace("--mode native", flags)));
    bed
}

fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts.iter() {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn the_metrics_the_console_and_other_hosts_show_native_units() {
    let bed = started(TREE, "--mode native");
    bed.wait("systemctl -q is-failed t-broken && woodward status | grep -q 'broken.*exit 3'");

    let series = [
        "woodward_up 1",
        r#"woodward_child_up{tree="t",path="t/web"} 1"#,
        r#"woodward_state{tree="t",path="t/broken",state="parked"} 1"#,
        r#"woodward_problem{tree="t",path="t/broken",kind="parked",severity="critical""#,
        "journalctl -u t-broken.service",
    ];
    let metrics = bed.sh("woodward metrics");
    assert_contains(&metrics, &series);
    assert!(!metrics.contains("woodward_daemon_info{"), "{metrics}");

    // The bridge runs on this host, in the place of ssh.
    bed.sh(r#"echo 'shift $(($# - 2)); exec "$@"' >/run/ssh
        echo 'ssh_command = "/bin/sh /run/ssh"' >>/etc/woodward/woodward.toml"#);
    let hosts: Value =
        serde_json::from_str(&bed.sh("woodward status -H here --json")).expect("JSON");
    assert_eq!(hosts[0]["rows"].as_array().map(Vec::len), Some(3), "{hosts}");
    assert_eq!(
        hosts[0]["open_problems"][0]["next_step"], "journalctl -u t-broken.service",
        "{hosts}"
    );
    bed.sh("woodward is-up -H here web && ! woodward is-up -H here");
    assert_contains(&bed.sh("woodward logs -H here broken"), &["no license"]);

    for (unit, options, prefix) in [("local", "", ""), ("remote", "-H here", "here:")] {
        bed.sh(&format!(
            "systemd-run -u {unit} -p Type=notify -p ProtectSystem=strict -p PrivateTmp=yes -p CapabilityBoundingSet= \
             -p StandardOutput=file:/run/{unit} woodward web --listen 127.0.0.1:0 {options}"
        ));
        let get = |address: &str| {
            format!(
                "link=$(grep '#key=' /run/{unit}); curl -sNm 10 -H \"Authorization: Bearer ${{link#*=}}\" ${{link%/*}}{address}"
            )
        };

        bed.wait(&format!("{} | grep -q 'child_up.*\"{prefix}t/web\"}} 1'", get("/metrics")));
        bed.wait(&format!(
            "{} | grep -qm 1 '\"rows\".*{prefix}t/broken.*wiki.example/a%20b'",
            get("/live")
        ));
        let why = get(&format!("/v1/why?path={prefix}t/web"));
        bed.wait(&format!("{why} | grep -q 'journalctl -u t-web.service'"));
    }
}

#[test]
fn a_supervised_unit_among_native_ones_is_reported_once() {
    let tree = "id = \"t\"\n[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\n\
                [[child]]\nid = \"sub\"\n[[child.child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nconsole = true\n";
    let bed = started(tree, "--mode auto");
    bed.sh("woodward is-up --wait 5m && systemctl is-active t-web");

    let paths =
        r#"woodward metrics | sed -n 's/^woodward_condition.*path="\([^"]*\)".*/\1/p' | xargs"#;
    assert_eq!(bed.sh(paths), "t t/web t/sub t/sub/a");
}

#[test]
fn an_alert_has_the_exit_status_the_last_lines_and_the_runbook_and_ends_with_its_unit() {
    let bed = started(TREE, "--mode native");
    bed.wait("grep -q wiki.example /run/alerts");

    let alert = bed.sh("cat /run/alerts");
    assert_contains(
        &alert,
        &["parked t/broken", "exit 3", "no license for", "https://wiki.example/a%20b"],
    );
    assert!(!alert.contains("hunter22"), "{alert}");

    bed.sh(
        "sed -i 's/\"broken\"/\"fixed\"/; s/exit 3/exec sleep 1000/' /etc/woodward/trees/t.toml",
    );
    bed.sh("woodward units apply /etc/woodward/trees/t.toml");
    bed.wait(
        "! systemctl -q is-active woodward-alert-t-broken && grep -q 't/broken was removed' /run/alerts",
    );
    assert_eq!(bed.sh("systemctl list-units --failed --no-legend 't*'"), "");
}

#[test]
fn a_failed_job_stays_failed_until_it_succeeds_and_sends_alerts() {
    let tree = r#"
        id = "t"
        order = "dependencies"
        [[child]]
        id = "db"
        command = "sleep 1000"
        [[child]]
        id = "backup"
        kind = "oneshot"
        after = ["db"]
        command = ["sh", "-c", "test -e /run/fixed || exit 4"]
        schedule = "2099-01-01 00:00"
    "#;
    let bed = started(tree, "--mode native");
    bed.wait("woodward status | grep -q 'backup.*has not run yet.*next run in'");

    bed.sh("systemctl start t.target; ! systemctl start t-backup");
    bed.wait("grep -qx 'job_failed t/backup' /run/alerts && grep -q 'exit 4' /run/alerts");

    // A skipped run does not hide the failure.
    bed.sh("systemctl stop t-db; systemctl start t-backup; systemctl start t-db");
    assert_contains(&bed.sh("woodward status backup"), &["failed", "exit 4"]);

    bed.sh("touch /run/fixed; systemctl start t-backup");
    bed.wait("grep -q 't/backup has succeeded again' /run/alerts");
    bed.sh("woodward metrics | grep 'job_last_success.*backup\"} [1-9]'");
}

#[test]
fn an_alert_unit_waits_for_a_delivery_that_sendmail_has_left_running() {
    let bed = Systemd::with(TREE, |_, _| {});
    // Like Exim with a slow relay, it delivers from a process that has its own session.
    bed.sh(r#"cat >/opt/sendmail <<'END'
#!/bin/sh
cat >/run/queued-$$
env -i setsid /bin/sh -c "/bin/sleep 2; /bin/cat /run/queued-$$ >>/run/delivered" &
END
        chmod +x /opt/sendmail
        printf 'mail_to = "o@s"\nsendmail = "/opt/sendmail"\nalert_flush_within = "5m"\n' \
            >/etc/woodward/woodward.toml"#);
    bed.sh(&format!("{INSTALL} && systemctl start t"));
    bed.wait("grep -q 't/broken is parked' /run/delivered");

    // The unit exits after this second message.
    bed.sh("woodward units remove t");
    bed.wait("! systemctl -q is-active woodward-alert-t-broken");
    assert_eq!(bed.sh("grep -c ^Subject: /run/delivered"), "2");
}

#[test]
fn test_alert_needs_no_daemon() {
    let bed = Systemd::with(TREE, |_, _| {});
    bed.sh("woodward test-alert; [ $? = 78 ]");

    bed.sh(r#"echo 'alert_command = "touch /run/alerted"' >/etc/woodward/woodward.toml"#);
    assert_contains(&bed.sh("woodward test-alert && test -e /run/alerted"), &["accepted"]);
    bed.sh("woodward test-alert --socket /run/none.sock; [ $? = 69 ]");

    bed.sh(r#"echo 'alert_command = "false"' >/etc/woodward/woodward.toml; woodward test-alert; [ $? = 1 ]"#);

    // A working channel does not hide a setting that cannot be read.
    bed.sh(r#"printf 'alert_command = "true"\nwebhook = 5\n' >/etc/woodward/woodward.toml"#);
    assert_contains(
        &bed.sh("woodward test-alert; [ $? = 1 ]"),
        &["invalid alert setting", "accepted"],
    );
}
