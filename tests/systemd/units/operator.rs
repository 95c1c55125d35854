//! Tests that `systemctl start`, `stop` and `restart` have the effect of woodward's commands when
//! something is wrong.

use super::bed::{AT_REST, Bed};

/// Returns a service that cannot start while `/run/ID.typo` exists.
fn service(table: &str, id: &str, keys: &str) -> String {
    format!(
        "[[{table}]]\nid = '{id}'\nbefore_start = 'test ! -e /run/{id}.typo'\ncommand = 'sleep infinity'\n{keys}\n"
    )
}

fn status_of(bed: &mut Bed, command: &str) -> String {
    bed.sh(&format!("systemctl {command} 2>/dev/null; echo $?"))
}

fn wait_for_rest(bed: &mut Bed) {
    bed.wait(&format!("[ -z \"$(systemctl list-jobs --no-legend)\" ] && {AT_REST}"));
}

#[test]
fn a_failed_manual_start_parks_the_service_and_counts_toward_no_supervisor() {
    let tree = [
        "intensity = 0\n",
        &service("child", "db", ""),
        &service("child", "proxy", ""),
        &service("child", "tool", "autostart = false"),
        "[[child]]\nid = 's'\nintensity = 0\n",
        &service("child.child", "inner", ""),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    let database = bed.sh("systemctl start t.target; systemctl show -P MainPID t-db");

    bed.sh("touch /run/proxy.typo /run/tool.typo /run/inner.typo");
    assert_eq!(status_of(&mut bed, "restart t-proxy"), "1");
    assert_eq!(status_of(&mut bed, "start t-tool"), "1");
    bed.sh_unchecked("systemctl restart t-s");
    wait_for_rest(&mut bed);
    assert_eq!(
        bed.sh("systemctl is-active t-proxy t-tool t-s t-s-inner | xargs"),
        "failed failed active failed"
    );
    assert_eq!(bed.sh("systemctl show -P MainPID t-db"), database);

    bed.sh_unchecked("systemctl restart t");
    wait_for_rest(&mut bed);
    assert_eq!(bed.sh("systemctl is-active t t-db t-proxy | xargs"), "active active failed");
}

#[test]
fn a_start_without_its_dependency_fails_and_a_stop_ends_the_wait() {
    let tree = [
        "order = 'dependencies'\n",
        &service("child", "db", "limit.intensity = 0"),
        &service("child", "web", "after = ['db']"),
        &service("child", "mail", "after = ['db']"),
    ];
    let mut bed = Bed::with_tree("touch /run/db.typo", &tree.concat(), "");

    assert_eq!(status_of(&mut bed, "start t.target"), "1");
    wait_for_rest(&mut bed);
    assert_eq!(status_of(&mut bed, "start t-web"), "1");
    wait_for_rest(&mut bed);
    // Ansible stops only a unit that is active or activating.
    assert_eq!(
        bed.sh("systemctl is-active t-web t-mail t.target | xargs"),
        "activating activating inactive"
    );
    bed.wait("woodward status | grep -q 'web .*because t/db has failed'");

    assert_eq!(status_of(&mut bed, "stop t-mail; rm /run/db.typo; systemctl start t-db"), "0");
    bed.wait("systemctl -q is-active t-web && systemctl -q is-active t.target");
    wait_for_rest(&mut bed);
    assert_eq!(bed.sh_unchecked("systemctl is-active t-mail"), "inactive");
    assert_eq!(status_of(&mut bed, "start t.target"), "0");
}

#[test]
fn a_stopped_service_has_no_retry_and_no_socket() {
    let parks = "limit = { intensity = 0, retry_after = '1h' }";
    let tree = [
        service("child", "a", parks),
        service("child", "b", parks),
        service("child", "c", "listen = [{ unix = '/run/c', mode = '0666' }]"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "");
    let timers = "$(systemctl list-units --no-legend 'woodward-retry-*.timer' | wc -l)";

    bed.sh("systemctl start t.target; systemctl kill -s KILL t-a t-b");
    bed.wait(&format!("[ {timers} = 2 ]"));
    wait_for_rest(&mut bed);
    bed.sh("systemctl stop t-a t-c; systemctl start t-b");
    bed.wait(&format!("[ {timers} = 0 ] && [ ! -e /run/c ]"));

    bed.sh("woodward units apply /proof/t.toml");
    assert_eq!(bed.sh("systemctl is-active t-a t-b t-c | xargs"), "failed active inactive");
}

#[test]
fn a_stop_while_the_service_is_being_parked_cancels_its_retry() {
    let keys = "after = ['db']\nlimit = { intensity = 0, retry_after = '1h' }\nshutdown = '5m'";
    let tree =
        ["order = 'dependencies'\n", &service("child", "db", ""), &service("child", "web", keys)];
    let mut bed = Bed::with_tree("", &tree.concat(), "");

    // The admission waits a second for an exit of the dependency before it parks the service.
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-web");
    bed.wait("[ $(systemctl show -P SubState t-web) = condition ] || systemctl -q is-failed t-web");
    bed.sh("systemctl stop t-web");
    bed.wait("[ -z \"$(systemctl list-units --no-legend 'woodward-retry-*.timer')\" ]");
    bed.wait("woodward status | grep -q 'web .*stopped by an operator'");
}

#[test]
fn a_retry_that_is_due_before_the_service_is_parked_starts_it() {
    let keys = "limit = { intensity = 0, retry_after = '1s' }\nlisten = [{ unix = '/run/a', mode = '0666' }]";
    let mut bed = Bed::with_tree("", &service("child", "a", keys), "");
    bed.sh("cd /etc/systemd/system; mkdir t-a.service.d");
    bed.sh("printf '[Service]\\nExecStopPost=sleep 2\\n' >t-a.service.d/slow.conf; systemctl daemon-reload");

    let first = bed
        .sh("systemctl start t.target; systemctl show -P MainPID t-a; systemctl kill -s KILL t-a");
    bed.wait(&format!(
        "systemctl -q is-active t-a && [ $(systemctl show -P MainPID t-a) != {first} ]"
    ));
}

#[test]
fn a_retry_survives_a_daemon_reload() {
    let keys = "limit = { intensity = 0, retry_after = '1h' }";
    let mut bed = Bed::with_tree("", &service("child", "a", keys), "");

    bed.sh("systemctl start t.target; systemctl kill -s KILL t-a");
    bed.wait("systemctl -q is-failed t-a");
    let retry = bed.sh("systemctl daemon-reload; systemctl show -P Unit 'woodward-retry-*.timer'");
    bed.sh(&format!("systemctl start {retry}"));
    bed.wait("systemctl -q is-active t-a");
}

#[test]
fn an_apply_runs_a_one_shot_again_only_if_its_environment_file_has_other_values() {
    let tree = "[[child]]\nid = 'a'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'printenv X >>/run/runs']\n\
                environment_file = '/run/a.env'";
    let mut bed = Bed::with_tree("echo X=1 >/run/a.env", tree, "--now");

    for (value, runs) in [(1, "1"), (2, "1 2"), (2, "1 2")] {
        let output =
            bed.sh(&format!("echo X={value} >/run/a.env; woodward units apply /proof/t.toml"));
        assert_eq!(bed.sh("echo $(cat /run/runs)"), runs, "{output}");
    }
}

#[test]
fn a_disabled_child_stays_down_until_it_is_enabled() {
    let tree = [
        &service("child", "a", "listen = [{ unix = '/run/a', mode = '0666' }]"),
        &service("child", "job", "kind = 'oneshot'\nschedule.at = '03:00'"),
        "[[child]]\nid = 's'\n",
        &service("child.child", "inner", ""),
        &service("child.child", "other", ""),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "--now");
    let states_after = |bed: &mut Bed, command: &str| {
        assert_eq!(bed.sh(&format!("({command}) >/run/output 2>&1 || cat /run/output")), "");
        wait_for_rest(bed);
        bed.sh("systemctl is-active t-a t-a.socket t-job.timer t-s-inner t-s-other | xargs")
    };
    let boot = "systemctl stop t && systemctl start t.target";
    let disabled = "inactive inactive inactive inactive active";
    let import = bed.sh("woodward units import t.service");
    assert!(import.contains("id = \"inner\"") && !import.contains("left:"), "{import}");

    assert_eq!(
        states_after(&mut bed, "systemctl disable --now t-a t-job.timer t-s-inner"),
        disabled
    );
    assert_eq!(states_after(&mut bed, boot), disabled);
    bed.wait("woodward is-up t");
    assert_eq!(
        states_after(&mut bed, "systemctl stop t; woodward units apply /proof/t.toml --now"),
        disabled
    );

    let swap =
        format!("systemctl enable t-a t-job.timer t-s-inner && systemctl disable t-s && {boot}");
    assert_eq!(states_after(&mut bed, &swap), "active active active inactive inactive");
}

#[test]
fn a_start_ends_a_backoff() {
    let backoff = "backoff = { immediate = 0, first = '1h', max = '1h' }";
    let mut bed = Bed::with_tree("", &service("child", "a", backoff), "");
    bed.sh("systemctl start t.target; systemctl kill -s KILL t-a");
    bed.wait("systemctl show -P StatusText t-a | grep -q '^restart '");

    assert_eq!(bed.sh("systemctl start t-a && systemctl is-active t-a"), "active");
}

#[test]
fn a_service_whose_check_only_reports_a_failure_is_degraded() {
    let health = "health = { exec = 'test ! -e /run/away', every = '200ms', timeout = '1m', action = 'report' }";
    let mut bed = Bed::with_tree("", &service("child", "a", health), "");
    let is = |condition| {
        format!("woodward metrics | grep -q 'path=\"t/a\".*condition=\"{condition}\"}} 1'")
    };

    bed.sh("systemctl start t.target; touch /run/away");
    bed.wait(&is("degraded"));
    bed.sh("rm /run/away");
    bed.wait(&is("healthy"));
}

#[test]
fn a_preset_that_disables_everything_leaves_the_children_enabled() {
    let preset = "mkdir -p /etc/systemd/system-preset; cd /etc/systemd/system-preset; rm -f *; echo 'disable *' >60-all.preset";
    let mut bed = Bed::with_tree(preset, &service("child", "a", ""), "");

    bed.sh("systemctl preset-all; systemctl start t.target");
    assert_eq!(bed.sh("systemctl is-active t-a"), "active");
}

#[test]
fn a_stray_signal_restarts_the_tree() {
    let mut bed = Bed::with_tree("", &service("child", "a", ""), "--now");

    let before = bed.sh("systemctl show -P MainPID t-a; systemctl kill --kill-whom=main -s USR1 t");
    bed.wait(&format!("[ $(systemctl show -P MainPID t-a) != {before} ] && woodward is-up t"));
}

#[test]
fn an_installation_warns_of_log_rotation() {
    let tree = service("child", "a", "output.file = '/run/a.log'") + &service("child", "b", "");
    let report = Bed::with_tree("", &tree, "").sh("woodward units install /proof/t.toml");

    assert!(report.contains("copytruncate"), "{report}");
}
