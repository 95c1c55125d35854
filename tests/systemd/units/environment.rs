//! Tests of the environment and the environment files of native units.

use super::bed::Bed;

const TREE: &str = r#"
[[child]]
id = "a"
command = "/bin/sleep infinity"
user = "games"
umask = "0077"
environment_file = ["/run/a.env", "-/run/late.env"]
environment = { COLOUR = "red", SHAPE = "round" }
after_stop = ["/bin/sh", "-c", "echo \"$WORDS\" >>/tmp/stopped"]
limit = { intensity = 2, period = "1h" }
backoff = false
shutdown = "5m"
"#;

const WRITE_FILE: &str =
    r#"printf '%s\n' 'export WORDS="two words"' 'ODD=a\b"c$d`e' >/run/a.env; chmod 600 /run/a.env"#;

#[test]
fn files_are_read_as_by_woodward_and_lose_to_the_tree_and_to_drop_ins() {
    let mut bed = Bed::with_tree(WRITE_FILE, TREE, "");
    assert_eq!(
        bed.sh("systemctl cat t-a | grep -e ^ExecStart= -e words"),
        "ExecStart=/usr/bin/woodward units service-environment -- /bin/sleep infinity"
    );

    let drop_in = ("local.conf".to_owned(), "[Service]\nEnvironment=SHAPE=square\n".to_owned());
    bed.write(&[drop_in], "/etc/systemd/system/t-a.service.d");
    bed.sh("printf 'COLOUR=blue\\nSHAPE=flat\\nLATE=1\\n' >/run/late.env");
    bed.sh("systemctl daemon-reload; systemctl start t.target");
    bed.wait("grep -q ^/bin/sleep /proc/$(systemctl show -P MainPID t-a)/cmdline");

    let variables = "tr '\\0' '\\n' </proc/$(systemctl show -P MainPID t-a)/environ";
    assert_eq!(
        bed.sh(&format!("{variables} | grep -E '^(WORDS|ODD|COLOUR|SHAPE|LATE)=' | sort")),
        "COLOUR=red\nLATE=1\nODD=a\\b\"c$d`e\nSHAPE=square\nWORDS=two words"
    );
    assert_eq!(bed.sh("stat -c '%U %a' /run/woodward-units/environment.t/*"), "root 600");
    assert_eq!(bed.sh("systemctl stop t; cat /tmp/stopped"), "two words");
    assert_eq!(bed.sh("ls /run/woodward-units"), "t.claim", "only the lock file remains");
}

#[test]
fn a_missing_file_counts_toward_the_restart_limit_and_runs_no_hook() {
    let mut bed = Bed::with_tree(WRITE_FILE, TREE, "");
    bed.sh("rm /run/a.env; systemctl start t");

    bed.wait("journalctl -o cat | grep -q 't-a.service stays down' && systemctl -q is-failed t-a");
    assert_eq!(bed.sh("journalctl -o cat | grep -c 'cannot read the environment file /run/a.env'"), "3");
    assert_eq!(bed.sh("test -e /tmp/stopped || echo none"), "none");
}

#[test]
fn the_hooks_of_a_running_service_get_a_file_that_an_apply_adds() {
    let mut bed = Bed::with_tree(WRITE_FILE, &TREE.replace("environment_file", "#environment_file"), "--now");
    let output = bed.sh("sed -i 's/^#//' /proof/t.toml; woodward units apply /proof/t.toml");

    assert_eq!(bed.sh("cat /tmp/stopped"), "two words", "{output}");
}

/// The loader of every process that gets these variables writes a file to `/run/loader`, as that process's user.
const LOADER_TREE: &str = r#"
[defaults]
user = "games"
directories = ["/run/own"]
after_stop = ["/bin/sh", "-c", "echo $LD_DEBUG >>/run/own/stopped"]
[[child]]
id = "a"
command = "/bin/sleep infinity"
command_on_restart = "/bin/sleep 1000"
environment = { LD_DEBUG = "libs", LD_DEBUG_OUTPUT = "/run/loader/a" }
[[child]]
id = "b"
command = "/bin/sleep infinity"
command_on_restart = "/bin/sleep 1000"
environment_file = "/run/b.env"
"#;

const PREPARE_LOADER: &str = "mkdir -m 1777 /run/loader; : >/run/b.env";
const FILL_FILE: &str = r"printf 'LD_DEBUG=libs\nLD_DEBUG_OUTPUT=/run/loader/b\n' >/run/b.env";
const LOADER_FILES: &str = r"stat -c '%n %U' /run/loader/* | sed 's/\.[0-9]*//' | sort -u";

#[test]
fn the_loader_variables_reach_the_service_and_its_hooks_but_no_command_of_root() {
    let mut bed = Bed::with_tree(PREPARE_LOADER, LOADER_TREE, "");
    bed.sh(&format!("{FILL_FILE}; systemctl start t.target; systemctl restart t-a t-b"));

    for unit in ["t-a", "t-b"] {
        let process = format!("/proc/$(systemctl show -P MainPID {unit})");
        bed.wait(&format!("tr '\\0' ' ' <{process}/cmdline | grep -qx '/bin/sleep 1000 '"));
        let variables = format!("tr '\\0' '\\n' <{process}/environ | grep LD_DEBUG=");
        assert_eq!(bed.sh(&variables), "LD_DEBUG=libs");
    }
    let imported = bed.sh("woodward units import /etc/systemd/system/t*.service");
    assert!(imported.contains("LD_DEBUG") && !imported.contains("SERVICE_LD"), "{imported}");
    assert!(!imported.contains("service-environment"), "{imported}");

    assert_eq!(bed.sh("systemctl stop t; uniq -c /run/own/stopped"), "4 libs");
    assert_eq!(bed.sh(LOADER_FILES), "/run/loader/a games\n/run/loader/b games");
}

#[test]
fn an_apply_corrects_the_units_of_an_earlier_release() {
    let mut bed = Bed::with_tree(&format!("{PREPARE_LOADER}; {FILL_FILE}"), LOADER_TREE, "");
    let as_before =
        r"s/WOODWARD_SERVICE_//; s/--rename-reserved//; s,/usr/bin/woodward units service-environment --,,";
    bed.sh(&format!("sed -i '{as_before}' /etc/systemd/system/t-[ab].service"));
    bed.sh("systemctl daemon-reload; systemctl start t.target");
    assert!(bed.sh(LOADER_FILES).contains("/run/loader/b root"), "the old units have the fault");

    let output = bed.sh("rm /run/loader/*; woodward units apply --force /proof/t.toml");
    assert_eq!(bed.sh(LOADER_FILES), "/run/loader/a games\n/run/loader/b games", "{output}");
}
