//! Tests that native units retry, count and announce the failures that systemd alone would pass
//! over.

use super::bed::{AT_REST, Bed};

/// Configures an alert channel that appends a line for each alert to /run/alerts.
const CHANNEL: &str = r#"mkdir -p /etc/woodward
echo 'echo "$ALERT_KIND $ALERT_PATH" >>/run/alerts' >/run/alert
echo 'alert_command = "/bin/sh /run/alert"' >/etc/woodward/woodward.toml"#;

fn service(id: &str, keys: &str) -> String {
    format!("[[child]]\nid = {id:?}\ncommand = \"sleep infinity\"\n{keys}\n")
}

#[test]
fn a_service_comes_back_when_its_directory_or_user_does() {
    let tree = [
        "order = \"dependencies\"\nintensity = 10000\ndefaults.backoff = { first = \"1s\", max = \"1s\" }\n",
        &service("dir", "working_directory = \"/run/release\""),
        &service("user", "user = \"late\""),
        &service("log", "user = \"late\"\noutput = { file = \"/run/logs/a\", user = \"late\" }"),
        &service("next", "after = [\"user\"]"),
    ];
    let mut bed = Bed::with_tree("mkdir /run/release", &tree.concat(), "--mode native");

    // The start of the target fails without waiting for `dir`.
    bed.sh_unchecked("systemctl start t.target");
    bed.wait("systemctl -q is-active t-dir");
    bed.sh("rmdir /run/release; systemctl kill -s KILL t-dir");
    for unit in ["dir", "user", "log"] {
        bed.wait(&format!(
            "[ $(journalctl -o cat | grep -c '^cannot start t-{unit}.service') -ge 2 ]"
        ));
    }
    assert_eq!(bed.sh("systemctl show -P MainPID t-next"), "0");

    bed.sh("mkdir /run/release; echo late:x:4321:1::/:/bin/sh >>/etc/passwd");
    bed.wait("[ \"$(systemctl is-active t-dir t-user t-log t-next | sort -u)\" = active ]");
    bed.wait("[ -z \"$(systemctl list-units --no-legend 't.retry@*')\" ]");
}

#[test]
fn a_missing_directory_parks_its_service_or_makes_the_tree_give_up() {
    let keys = "working_directory = \"/run/release\"\nbackoff = false";
    let parked = service("a", &format!("{keys}\nlimit = {{ intensity = 1, period = \"1h\" }}"));
    let tree = format!(
        "intensity = 1\nperiod = \"1h\"\n{parked}{}",
        service("b", &format!("{keys}\nautostart = false"))
    );
    let mut bed = Bed::with_tree(CHANNEL, &tree, "");

    bed.sh_unchecked("systemctl start t");
    bed.wait("systemctl -q is-failed t-a && grep -qx 'parked t/a' /run/alerts");
    assert_eq!(
        bed.sh_unchecked(
            "journalctl --sync; journalctl -o cat | grep -c '^cannot start t-a.service'"
        ),
        "2"
    );

    bed.wait("mkdir -p /run/release; systemctl start t-a");
    assert_eq!(bed.sh("systemctl is-active t-a"), "active");
    bed.wait("[ $(systemctl is-active t.retry@t-a) = inactive ]");

    // A manual start counts toward no supervisor.
    assert_eq!(bed.sh("rmdir /run/release; systemctl start t-b 2>/dev/null; echo $?"), "1");
    bed.wait("systemctl -q is-failed t-b && grep -qx 'parked t/b' /run/alerts");
    assert_eq!(bed.sh("systemctl is-active t"), "active");

    // systemd 257 keeps the start limit across a reload.
    bed.sh("systemctl reset-failed t-b");
    bed.sh_unchecked("sed -i /autostart/d /proof/t.toml; systemctl stop t; woodward units install /proof/t.toml; systemctl start t");
    bed.wait("systemctl -q is-failed t && grep -qx 'tree_ended t' /run/alerts");
}

#[test]
fn under_one_for_all_each_crash_counts_once_and_a_manual_restart_does_not() {
    let crashes = ["kill -s KILL t-a", "kill -s KILL t-b"];
    // After a manual restart, the last crash only parks the service.
    for (order, restart, failed) in
        [("", Some("restart t-a"), "t-a"), ("order = 'dependencies'", None, "t")]
    {
        let children = ["a", "b"].map(|id| service(id, "backoff = false")).concat();
        let tree =
            format!("strategy = 'one_for_all'\n{order}\nintensity = 2\nperiod = '1h'\n{children}");
        let mut bed = Bed::with_tree(CHANNEL, &tree, "--mode native");
        bed.sh("systemctl start t.target");

        for command in crashes.into_iter().chain(restart) {
            let before =
                bed.sh(&format!("systemctl show -P InvocationID t-a; systemctl {command}"));
            bed.wait(&format!(
                "[ $(systemctl show -P InvocationID t-a) != {before} ] && systemctl -q is-active t-a \
                 && systemctl -q is-active t-b && [ -z \"$(systemctl list-jobs --no-legend)\" ]"
            ));
        }

        bed.sh("systemctl kill -s KILL t-a");
        bed.wait(&format!("systemctl -q is-failed {failed}"));
    }
}

#[test]
fn a_parked_service_sends_one_alert_and_another_when_it_recovers() {
    let tree = r#"
        [[child]]
        id = "config"
        command = ["sh", "-c", "exit 78"]
        restart_prevent_exit_status = [78]
        shutdown = "5m"
        [[child]]
        id = "loop"
        kind = "oneshot"
        command = "test -e /run/fixed"
        limit = { intensity = 0, period = "1h", retry_after = "1s" }
    "#;
    let mut bed = Bed::with_tree(CHANNEL, &format!("order = 'dependencies'\n{tree}"), "");

    bed.sh_unchecked("systemctl start t");
    bed.wait("[ $(journalctl -o cat | grep -c '^t-loop.service stays down') -ge 2 ]");
    bed.wait("[ $(grep -c parked /run/alerts) -ge 2 ]");

    bed.sh(
        "touch /run/fixed; while systemctl -q is-active woodward-alert-t-loop; do sleep 1; done",
    );
    assert_eq!(bed.sh("sort /run/alerts"), "parked t/config\nparked t/loop\nready t/loop");
}

#[test]
fn a_job_does_not_run_while_its_dependency_is_down_whatever_its_success_statuses() {
    let job = "[[child]]\nid = \"job\"\nkind = \"oneshot\"\ncommand = \"touch /run/ran\"\nafter = [\"db\"]\n\
               schedule = \"2099-01-01 00:00\"\nsuccess_exit_status = [1, 3]\nafter_stop = 'touch /run/ran'";
    let mut bed =
        Bed::with_tree("", &format!("order = \"dependencies\"\n{}{job}", service("db", "")), "");
    let run_job = "systemctl start t-job 2>/dev/null; echo $?; test -e /run/ran && echo ran";

    assert_eq!(
        bed.sh_unchecked(&format!("systemctl start t.target; systemctl stop t-db; {run_job}")),
        "1"
    );
    bed.wait("woodward status | grep -q 'missed a run: t-db.service was down'");
    bed.wait("[ $(systemctl is-active t-job) = failed ]");

    assert_eq!(bed.sh(&format!("systemctl start t-db; {run_job}")), "0\nran");
    bed.wait("woodward status t/job | grep -q 'last run succeeded'");
}

#[test]
fn a_failed_first_start_stops_the_tree_even_if_that_takes_longer_than_a_stop_timeout() {
    let nested = "[[child]]\nid = \"s\"\n[[child.child]]\nid = \"f\"\nkind = \"oneshot\"\ncommand = \"false\"";
    let tree = format!("semantics = \"otp\"\n{}{nested}", service("w", ""));
    let mut bed = Bed::with_tree("", &tree, "--mode native");

    // This stands for a busy host. The one-shot's stop timeout is 5 s.
    bed.sh(r#"mkdir /usr/real; mv /usr/bin/systemctl /usr/real
        printf '#!/bin/sh\n[ "$2" != --property=Restart ] || sleep 7\nexec /usr/real/systemctl "$@"\n' >/usr/bin/systemctl
        chmod +x /usr/bin/systemctl; systemctl start t; sleep 7"#);

    bed.wait("systemctl -q is-failed t");
    assert_eq!(bed.sh_unchecked("systemctl is-active t-w"), "inactive");
}

/// From systemd 254 on, `OnFailure=` of a service also fires at a crash that is restarted.
#[test]
fn on_failure_of_the_tree_fires_only_when_it_gives_up() {
    let alarm = r"cd /etc/systemd/system; mkdir t.service.d
        printf '[Unit]\nOnFailure=alarm.service\n' >t.service.d/alarm.conf
        printf '[Service]\nExecStart=touch /run/alarm\n' >alarm.service";
    let mut bed =
        Bed::with_tree(alarm, &format!("intensity = 1\nperiod = \"1h\"\n{}", service("a", "")), "");

    bed.sh("systemctl start t.target; systemctl kill -s KILL t-a");
    bed.wait("[ $(systemctl show -P NRestarts t-a) = 1 ] && systemctl -q is-active t-a");
    assert_eq!(bed.sh("test -e /run/alarm || echo quiet"), "quiet");

    bed.sh("systemctl kill -s KILL t-a");
    bed.wait("test -e /run/alarm");
}

#[test]
fn a_failed_oneshot_holds_back_the_units_listed_after_it() {
    let service = |id: &str| format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n");
    let step = "[[child]]\nid = 'step'\nkind = 'oneshot'\ncommand = 'test -e /run/fixed'\nlimit.intensity = 0\n";
    let mut bed = Bed::with_tree(CHANNEL, &format!("{step}{}{}", service("a"), service("b")), "");

    bed.sh_unchecked("systemctl start t");
    bed.wait(
        "journalctl -o cat | grep -q '^t-b.service does not start until t-step.service is up'",
    );
    bed.wait("[ \"$(systemctl is-active t-a t-b | xargs)\" = 'activating activating' ]");
    bed.wait(AT_REST);
    assert_eq!(bed.sh_unchecked("pgrep -cfx '.*sleep 1000'"), "0");

    bed.sh("touch /run/fixed; systemctl start t-step");
    bed.wait("systemctl -q is-active t-a && systemctl -q is-active t-b");
}

#[test]
fn a_service_in_backoff_neither_fails_nor_runs_its_hooks_when_the_tree_gives_up() {
    let slow = "backoff = { immediate = 0, first = '1h', max = '1h' }\nshutdown = '5m'\n\
                after_stop = ['sh', '-c', 'echo ran >>/run/hooks']";
    let tree =
        format!("intensity = 1\nperiod = '1h'\n{}{}", service("a", ""), service("slow", slow));
    let mut bed = Bed::with_tree("", &tree, "");

    bed.sh("systemctl start t.target; systemctl kill -s KILL t-slow");
    bed.wait("systemctl show -P StatusText t-slow | grep -q '^restart '");
    bed.sh("systemctl kill -s KILL t-a");
    bed.wait("systemctl -q is-failed t");
    assert_eq!(bed.sh("systemctl is-active t-slow; cat /run/hooks"), "inactive\nran");
    assert_eq!(
        bed.sh_unchecked("systemctl is-active network-online.target"),
        "active",
        "the tree has started it"
    );
}

#[test]
fn systemds_start_limit_ends_only_the_restarts_that_reach_no_admission() {
    let crashes = "[[child]]\nid = 'loop'\nbackoff = false\n\
                   command = ['sh', '-c', 'echo >>/run/starts; [ $(wc -l </run/starts) = 20 ] && exec sleep infinity']";
    let mut bed = Bed::with_tree("", &format!("intensity = 20\n{}{crashes}", service("a", "")), "");
    bed.sh_unchecked("systemctl start t.target");
    bed.wait(
        "[ $(wc -l </run/starts) = 20 ] && grep -qx sleep /proc/$(systemctl show -P MainPID t-loop)/comm",
    );

    for fault in ["EnvironmentFile=/run/missing", "User=missing"] {
        bed.write(
            &[("fault.conf".to_owned(), format!("[Service]\n{fault}\n"))],
            "/run/systemd/system/t-a.service.d",
        );
        let restart = "systemctl daemon-reload; systemctl reset-failed t-a; systemctl restart t-a 2>/dev/null; echo $?";
        assert_eq!(bed.sh(restart), "1", "{fault}");
        bed.wait("systemctl -q is-failed t-a && woodward status t/a | grep -q 'systemd cannot'");
    }

    // These failures must not use up the last restart of the sibling.
    bed.sh("sed -i 1d /run/starts; systemctl kill -s KILL t-loop");
    bed.wait("[ $(wc -l </run/starts) = 20 ]");
}

#[test]
fn a_job_without_its_user_fails() {
    let job = "[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nschedule = '2099-01-01 00:00'\nuser = 'missing'";
    let mut bed = Bed::with_tree(CHANNEL, job, "");

    let run = "systemctl start t.target; systemctl start t-job 2>/dev/null; echo $?; systemctl is-active t-job";
    assert_eq!(bed.sh_unchecked(run), "1\nfailed");
    bed.wait("grep -q t/job /run/alerts");
}

#[test]
fn a_service_whose_mount_has_failed_is_a_problem_and_starts_with_the_mount() {
    let mut bed =
        Bed::with_options(&[], &["-g", "/lib/systemd/system-generators/systemd-fstab-generator"]);
    let tree = [
        "id = 't'\nintensity = 0\n",
        &service(
            "db",
            "directories = ['/srv/my-share/db']\nworking_directory = '/srv/my-share/db'",
        ),
        &service("stopped", "working_directory = '/srv/my-share'"),
        &service("other", ""),
    ];
    bed.write(&[("t.toml".to_owned(), tree.concat())], "/run");
    let requires = (
        "needs.conf".to_owned(),
        "[Unit]\nRequisite=rescue.target\nAfter=rescue.target\n".to_owned(),
    );
    bed.write(&[requires], "/run/systemd/system/t-other.service.d");
    // The supervisor starts only after the mount has failed, as it does behind a slow network.
    let late = "[Service]\nType=oneshot\nRemainAfterExit=yes\n\
                ExecStart=sh -c 'until journalctl -o cat | grep -q \"^cannot start t-db\"; do sleep 0.2; done'\n";
    bed.write(&[("late.service".to_owned(), late.to_owned())], "/run/systemd/system");
    let order =
        ("late.conf".to_owned(), "[Unit]\nWants=late.service\nAfter=late.service\n".to_owned());
    bed.write(&[order], "/run/systemd/system/t.service.d");

    bed.sh_unchecked(&format!(
        r#"{CHANNEL}
        printf '#!/bin/sh\ntest -e /run/server && exec mount -t tmpfs share "$2"\n' >/usr/sbin/mount.share
        chmod +x /usr/sbin/mount.share; echo 'files:/export /srv/my-share share nofail 0 0' >/etc/fstab
        woodward units install /run/t.toml; systemctl start t.target"#
    ));
    bed.wait("grep -qx 'parked t/db' /run/alerts && grep -qx 'parked t/stopped' /run/alerts");
    let status = bed.sh_unchecked("woodward status");
    assert!(
        status.contains("not mounted")
            && status.contains("has not started")
            && !status.contains("operator"),
        "{status}"
    );
    assert_eq!(bed.sh("ls /srv/my-share"), "");

    bed.sh("systemctl stop t-stopped; touch /run/server; systemctl start /srv/my-share");
    bed.wait("woodward is-up t/db && woodward status t/stopped | grep -q operator");
}
