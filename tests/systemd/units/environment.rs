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
    bed.sh_unchecked("rm /run/a.env; systemctl start t");

    bed.wait("journalctl -o cat | grep -q 't-a.service stays down' && systemctl -q is-failed t-a");
    bed.wait("[ $(journalctl -o cat | grep -c 'cannot read the environment file') -ge 3 ]");
    assert_eq!(
        bed.sh_unchecked(
            "journalctl -o cat | grep -c 'cannot read the environment file /run/a.env'"
        ),
        "3"
    );
    assert_eq!(bed.sh("test -e /tmp/stopped || echo none"), "none");
}

#[test]
fn the_hooks_of_a_running_service_get_a_file_that_an_apply_adds() {
    let mut bed =
        Bed::with_tree(WRITE_FILE, &TREE.replace("environment_file", "#environment_file"), "--now");
    let output = bed.sh("sed -i 's/^#//' /proof/t.toml; woodward units apply /proof/t.toml");

    assert_eq!(bed.sh("cat /tmp/stopped"), "two words", "{output}");
}

/// The loader of every process that gets these variables writes a file to `/run/loader`, as that
/// process's user.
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
    let as_before = r"s/WOODWARD_SERVICE_//; s/--rename-reserved//; s,/usr/bin/woodward units service-environment --,,";
    bed.sh(&format!("sed -i '{as_before}' /etc/systemd/system/t-[ab].service"));
    bed.sh("systemctl daemon-reload; systemctl start t.target");
    assert!(bed.sh(LOADER_FILES).contains("/run/loader/b root"), "the old units have the fault");

    let output = bed.sh("rm /run/loader/*; woodward units apply --force /proof/t.toml");
    assert_eq!(bed.sh(LOADER_FILES), "/run/loader/a games\n/run/loader/b games", "{output}");
}

#[test]
fn only_a_value_that_other_users_cannot_read_makes_a_unit_private() {
    let tree = "environment_file = '/run/site/env'\n[[child]]\nid = 'a'\ncommand = ['/bin/echo', '${env.SITE}']";
    let write = r"mkdir /run/site; printf 'GNU_ROOT=/usr\nSITE=x7Kq\n' >/run/site/env";
    let mut bed = Bed::with_tree(write, tree, "--mode native");

    for (directory, file, modes) in
        [(755, 644, "644 644"), (755, 640, "644 600"), (750, 644, "644 600")]
    {
        let script = format!(
            "chmod {directory} /run/site; chmod {file} /run/site/env
            woodward units generate /proof/t.toml --mode native -o /run/out >/dev/null 2>&1
            stat -c %a /run/out/t.service /run/out/t-a.service | xargs"
        );
        assert_eq!(bed.sh(&script), modes, "{directory} {file}");
    }
}

#[test]
fn another_user_sees_why_and_since_when_a_check_fails_but_no_secret() {
    let tree = "environment_file = ['/run/login.env', '/run/private.env']\n[[child]]\nid = 'a'\ncommand = '/bin/sleep infinity'\n\
                health = { exec = ['sh', '/run/check1'], action = 'report', every = '500ms', timeout = '1m' }";
    let write = r#"printf 'GNU_ROOT=/usr\nSHLVL=1\nSITE=woodward\n' >/run/login.env; echo LICENCE=hush7Kq2x >/run/private.env
        chmod 644 /run/login.env; chmod 600 /run/private.env
        echo '[ ! -e /run/broken ] || { echo details >&2; echo "CAMERA1 rejects $LICENCE"; false; }' >/run/check1"#;
    let mut bed = Bed::with_tree(write, tree, "--mode native --now");
    let as_nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=/nonexistent";

    let broken_at = bed.sh("date +%s%3N; touch /run/broken");
    bed.wait(&format!(
        "{as_nobody} woodward status t | grep -q 'cause: .*CAMERA1 rejects (not shown)'"
    ));
    bed.wait("journalctl -u t-a -o cat | grep -qx details");

    let since = "date +%s%3N -d $(systemctl show -P StatusText t-a | sed 's/.*failing since //')";
    let first = bed.sh(since);
    assert!(first.parse::<u64>().is_ok() && first >= broken_at, "{first} {broken_at}");
    bed.wait("[ $(journalctl -u t-a -o cat | grep -cx details) -ge 4 ]");
    assert_eq!(bed.sh(since), first);
}

#[test]
fn an_apply_notices_the_removal_of_a_variable_that_systemd_could_have_set() {
    let mut bed =
        Bed::with_tree(&format!("{WRITE_FILE}; echo LC_ALL=C >>/run/a.env"), TREE, "--now");
    let output = bed.sh("sed -i /LC_ALL/d /run/a.env; woodward units apply /proof/t.toml");

    let variables = bed.sh("tr '\\0' '\\n' </proc/$(systemctl show -P MainPID t-a)/environ");
    assert!(variables.contains("WORDS=") && !variables.contains("LC_ALL"), "{output}\n{variables}");
}
