//! Tests of `units generate --plain`.
//!
//! The harness has its own network namespace, so the fixed ports cannot collide with anything.

use std::fs;

use super::bed::{AT_REST, Bed};
use crate::support::bed::{Bed as Directory, repository};

const SITE: &str = r#"
id = "site"
order = "dependencies"
strategy = "rest_for_one"
defaults.backoff = false

[[child]]
id = "cache"
user = "games"
directories = ["/srv/cache", "/srv/cache/data"]
command = "redis-server --dir /srv/cache/data"
ready.exec = "redis-cli ping"
limit = { intensity = 2, period = "1h", exhausted = "park" }

[[child]]
id = "migrate"
kind = "oneshot"
restart = "transient"
after = ["cache"]
environment_file = "/srv/site/env"
command = ["sh", "-c", "test -e /srv/site/fixed && redis-cli set item $ITEM && redis-cli get item >/srv/site/item"]

[[child]]
id = "app"
after = ["migrate"]
user = "www-data"
working_directory = "/srv/site"
command = "/usr/bin/python3 -m http.server -b 127.0.0.1 8081"

[[child]]
id = "web"
after = ["app"]
command = "nginx -e stderr -c /srv/site/nginx.conf"
stop.signal = "SIGQUIT"

[[child]]
id = "backup"
kind = "oneshot"
after = ["cache"]
schedule = "2099-01-01 00:00"
command = "redis-cli save"

[[child]]
id = "admin"
command = "sleep infinity"
listen = [{ unix = "/run/admin", mode = "0666", lazy = true }]
"#;

const NGINX: &str = "daemon off; pid /run/site.pid; events {}
    http { access_log off; server { listen 127.0.0.1:8080; location / { proxy_pass http://127.0.0.1:8081; } } }";

const SERVES: &str = "curl -s --noproxy '*' http://127.0.0.1:8080/item | grep -qx teapot";

#[test]
fn a_web_stack_runs_without_woodward() {
    let mut bed = Bed::up();
    let files = [("site.toml", SITE), ("nginx.conf", NGINX), ("env", "ITEM=teapot\n")];
    bed.write(&files.map(|(name, text)| (name.to_owned(), text.to_owned())), "/srv/site");
    let report = bed.sh("woodward units generate --plain /srv/site/site.toml -o /run/units");
    assert_eq!(
        bed.sh("ls -A /run/units | wc -l; ! grep -r -e woodward -e teapot /run/units"),
        "16",
        "{report}"
    );

    let install =
        "umount /usr/bin/woodward; rm /usr/bin/woodward; cp /run/units/* /etc/systemd/system";
    assert_eq!(bed.sh(&format!("{install}; systemd-analyze verify /etc/systemd/system/site*")), "");
    bed.sh_unchecked("systemctl enable --now site.target");
    assert_eq!(
        bed.sh("systemctl is-active site-cache; systemctl show -P ExecMainPID site-app site-web | xargs"),
        "active\n0 0"
    );

    bed.sh("touch /srv/site/fixed");
    bed.wait(SERVES);
    assert_eq!(
        bed.sh("systemctl is-active site-backup.timer site-admin.socket site-admin | xargs"),
        "active active inactive"
    );
    assert_eq!(bed.sh("systemctl start site-backup; stat -c %U /srv/cache/data/dump.rdb"), "games");

    for _ in 0..2 {
        let before =
            bed.sh("systemctl show -P MainPID site-web; systemctl kill -s KILL site-cache");
        bed.wait(&format!("[ $(systemctl show -P MainPID site-web) != {before} ] && {SERVES}"));
    }
    bed.sh("systemctl kill -s KILL site-cache");
    bed.wait("systemctl -q is-failed site-cache");
    assert_eq!(
        bed.sh_unchecked(
            "systemctl start site-backup 2>/dev/null; systemctl is-active site-backup"
        ),
        "failed"
    );

    bed.sh("systemctl stop site.target");
    bed.wait(&format!("{AT_REST} && ! systemctl -q is-active 'site*'"));
}

#[test]
fn the_guide_shows_a_real_unit() {
    let guide =
        fs::read_to_string(repository("docs/guides/systemd-units.md")).expect("the guide is there");
    let section = guide.split("\n## Plain units").nth(1).expect("the section is there");
    let block = |kind: &str| {
        section.split("```").find_map(|text| text.strip_prefix(kind)).expect("a block")
    };

    let directory = Directory::new();
    directory.write(
        "site.toml",
        &format!(
            "id = 'site'\n[[child]]\nid = 'cache'\ncommand = 'redis-server'\n{}",
            block("toml\n")
        ),
    );
    let units = |release| {
        directory
            .client_ok(&["units", "generate", "--plain", "site.toml", "--systemd", release])
            .replace(&directory.path().display().to_string(), "/srv/site")
    };

    assert!(units("257").trim_end().ends_with(block("ini\n").trim_end()), "{}", units("257"));
    assert!(!units("252").contains("RestartSteps"));
}

#[test]
fn an_export_begins_with_its_major_deviations_and_their_remedy_works() {
    let shell = "[[child]]\nid = 'ioc'\ncommand = ['sh', '-c', 'timeout 1 cat; echo $? >/run/status; exec sleep infinity']";
    let directory = Directory::new();
    directory.write(
        "t.toml",
        &format!("id = 't'\ndefaults.limit.retry_after = '1m'\n{shell}\nconsole = true"),
    );
    let output = directory.client(&["units", "generate", "--plain", "--systemd=252", "t.toml"]);
    let report = String::from_utf8_lossy(&output.stderr);

    assert!(report.contains(", plain\n  no-console: ") && report.contains("`stdin"), "{report}");
    assert!(report.contains("/docs/reference/unit-deviations.md\n"), "{report}");
    let json =
        directory.client_ok(&["units", "generate", "--plain", "--systemd=252", "t.toml", "--json"]);
    for name in ["not-inherited", "systemd-defaults", "backoff-rules"] {
        assert!(!report.contains(name) && json.contains(name), "{name}: {report}");
    }

    // The shell is still reading when its time is up.
    started("", &format!("{shell}\nstdin = 'open'")).wait("grep -q 124 /run/status");
}

#[test]
fn an_export_refuses_to_lose_behaviour_or_files() {
    let directory = Directory::new();
    let export = |keys: &str, flags: &[&str]| {
        directory.write(
            "t.toml",
            &format!(
                "id = 't'\n{keys}\n[[child]]\neach.n = 2\nid = 'a${{n}}'\ncommand = 'sleep 9'\n"
            ),
        );
        let output = directory.client(
            &[&["units", "generate", "--plain", "--systemd=252", "t.toml", "-o", "out"], flags]
                .concat(),
        );
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let check = |keys, flags: &[&str], code, text: &str| {
        let (status, report) = export(keys, flags);
        assert_eq!((status, report.matches(text).count()), (Some(code), 1), "{report}");
    };

    check("[failover]\nnodes = ['a', 'b']", &[], 78, "it is a failover group");
    check("", &["--strict"], 78, "use --accept no-limit\n");
    let keys = "intensity = 5";
    check(keys, &["--strict"], 78, "use --accept no-escalation,no-limit\n");
    let accept = "--accept=no-escalation,no-limit,external-blocks-boot,stop-takes-along";
    check(keys, &["--strict", "--dry-run", accept], 0, "no-escalation, accepted");
    check("defaults.limit.exhausted = 'park'", &["--strict"], 0, "3 new");
    let keys = "defaults.limit.exhausted = 'park'\nshutdown = '1m'\ninitial_start = 'fail'";
    check(keys, &["--strict"], 0, "no-supervisor:");
    check("defaults.nice = 1", &[], 1, "--force");
    check("defaults.nice = 1", &["--force"], 0, "2 changed");
}

const EXPORT: &str = "woodward units generate --plain /proof/t.toml -o /etc/systemd/system";

/// Boots, runs `preparation`, and starts the plain units of the tree `t` with these keys.
pub(super) fn started(preparation: &str, keys: &str) -> Bed {
    let mut bed = Bed::up();
    fs::write(bed.path().join("t.toml"), format!("id = 't'\norder = 'dependencies'\n{keys}"))
        .expect("a tree can be written");

    let output = bed.sh(&format!(
        "{preparation}\n{EXPORT} && systemctl daemon-reload && systemctl start t.target && echo done"
    ));
    assert!(output.ends_with("done"), "{output}");
    bed
}

#[test]
fn a_site_recovers_whenever_its_migration_succeeds() {
    let mut bed = started(
        "",
        "defaults.backoff = false
        [[child]]\nid = 'migrate'\nkind = 'init'\ncommand = ['sh', '-c', 'echo run >>/run/runs; test -e /run/fixed']
        [[child]]\neach.n = 2\nid = 'app${n}'\nlimit.intensity = 0\nuser = 'games'\nharden = 'strict'\ncommand = 'sleep infinity'",
    );
    bed.wait("[ $(journalctl -u t-app0 | grep -c status=255) -gt 4 ]");
    assert_eq!(bed.sh("cat /run/runs; systemctl show -P ExecMainPID t-app0"), "run\n0");

    bed.sh("systemctl stop t-app1; touch /run/fixed; systemctl start t-migrate");
    bed.wait("systemctl -q is-active t-app0");
    let pids = "systemctl show -P MainPID t-app0 t-app1 | xargs";
    let before = bed.sh(pids);
    assert!(before.ends_with(" 0"), "a stopped service was started");

    bed.sh("rm /run/fixed; ! systemctl restart t-migrate");
    assert_eq!(bed.sh(pids), before);
}

#[test]
fn a_service_with_a_user_checks_its_dependencies_without_dbus() {
    let mut bed = started(
        "systemctl mask --now dbus.socket dbus.service; rm -f /run/dbus/system_bus_socket",
        "defaults = { backoff = false, user = 'games', harden = 'strict' }\nintensity = 1
        [[child]]\nid = 'migrate-db'\nkind = 'init'\ncommand = 'test -e /run/fixed'
        [[child]]\nid = 'app'\ncommand = 'sleep infinity'
        [[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nafter = ['app']\nschedule = '2099-01-01'",
    );
    bed.wait("[ $(journalctl -u t-app | grep -c status=255) -gt 2 ]");
    assert_eq!(bed.sh("systemctl show -P ExecMainPID t-app"), "0");

    bed.sh("touch /run/fixed; systemctl start t.target");
    bed.wait("systemctl -q is-active t-app");
    bed.sh("systemctl start t-job");

    bed.sh("systemctl stop t-app");
    bed.sh("! systemctl start t-job");

    bed.sh("rm /run/fixed; ! systemctl restart 't-migrate*'");
    bed.sh("! systemctl start t-app");
}

#[test]
fn root_creates_directories_without_the_environment_umask_or_links_of_the_service() {
    let mut bed = started(
        "mkdir -m 777 /run/loader; mkdir -m 700 /srv/closed /srv/kept; install -d -o games /srv/own; install -d -o man /srv/other
        ln -s /srv/closed /srv/own/link; chown -h games /srv/own/link
        printf 'LD_DEBUG=libs\\nLD_DEBUG_OUTPUT=/run/loader/log\\n' >/run/env",
        "defaults = { user = 'games', umask = '0077', environment_file = '/run/env', restart = 'temporary' }
        [[child]]\nid = 'a'\ncommand = 'sleep infinity'\ndirectories = ['/srv/new/a 1%', '/srv/other/b/c', '/srv/kept']
        [[child]]\nid = 'b'\ncommand = 'sleep infinity'\ndirectories = ['/srv/own/link/x/y']
        [[child]]\nid = 'c'\ncommand = 'sleep infinity'\ndirectories = ['/run/c']\nlisten = [{ unix = '/run/c/socket', mode = '0666' }]
        [[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nafter = ['a']\nschedule = '2099-01-01'",
    );

    assert_eq!(
        bed.sh("systemctl start t-job; systemctl is-active t-a t-b t-c | xargs"),
        "active failed active"
    );
    assert_eq!(bed.sh("ls /srv/closed; stat -c %U /run/loader/* | sort -u"), "games");
    assert_eq!(
        bed.sh("stat -c %U:%G:%a /srv/new /srv/kept '/srv/new/a 1%' /srv/other/b/c /run/c | xargs"),
        "root:root:755 root:root:700 games:games:700 games:games:700 games:games:755"
    );
}

#[test]
fn a_hung_attempt_of_a_probe_is_repeated_with_more_time() {
    let probe = "ready.exec = ['sh', '-c', 'mkdir /run/tried && sleep infinity; sleep 10.5']";
    let mut bed = started("", &format!("[[child]]\nid = 'a'\ncommand = 'sleep infinity'\n{probe}"));

    assert_eq!(bed.sh("systemctl is-active t-a; systemctl show -P NRestarts t-a"), "active\n0");
}

#[test]
fn an_export_names_leftover_units_and_hides_no_others() {
    let mut bed = started(
        "touch /usr/lib/systemd/system/t-taken.service",
        "[[child]]\nid = 'old'\ncommand = 'sleep infinity'",
    );

    let output = bed.sh(&format!("sed -i s/old/new/ /proof/t.toml; {EXPORT} --force"));
    assert!(
        output.contains("/t-old.service is not in this export")
            && !output.contains("t-new.service"),
        "{output}"
    );

    let output = bed.sh(&format!("sed -i s/new/taken/ /proof/t.toml; {EXPORT}; echo $?"));
    assert!(
        output.contains("would hide /usr/lib/systemd/system/t-taken.service")
            && output.ends_with("\n1"),
        "{output}"
    );
}

#[test]
fn values_are_written_as_an_administrator_would() {
    let directory = Directory::new();
    let script = "echo many words; ".repeat(9);
    let keys = "tasks_max = 'infinity'\nmemory_max = '512M'\nrunbook = 'https://example.org/ä'\nschedule = { every = '7m', late = '1h' }";
    directory.write(
        "t.toml",
        &format!(
            "id = 't'\n[[child]]\nid = 'a'\nkind = 'oneshot'\ncommand = ['sh', '-c', '{script}']\n{keys}"
        ),
    );

    let units = directory.client_ok(&["units", "generate", "--plain", "--systemd=252", "t.toml"]);
    for text in [
        "TasksMax=infinity",
        "MemoryMax=512M",
        "Documentation=https://example.org/%%C3%%A4",
        &script,
    ] {
        assert!(units.contains(text), "{text}: {units}");
    }
    assert!(!units.contains("Persistent"), "{units}");
}

#[test]
fn the_exports_of_the_examples_have_no_lint_warning() {
    let directory = Directory::new();
    let mut count = 0;

    for entry in fs::read_dir(repository("supervisors")).expect("the examples are there").flatten()
    {
        let (file, name) =
            (entry.path().display().to_string(), entry.file_name().display().to_string());
        let Some(name) = name.strip_suffix(".toml") else { continue };

        let output = directory.client(&["units", "generate", "--plain", &file, "-o", name]);
        if !String::from_utf8_lossy(&output.stderr).contains("leave out --plain") {
            directory.client_ok(&["units", "lint", "--strict", name]);
            count += 1;
        }
    }
    assert!(count >= 6, "only {count} examples were exported");
}

#[test]
fn a_stop_lets_a_job_finish_and_reaches_a_database_behind_a_launcher() {
    let redis = "redis-server --dir /run/data --save 3600 1";
    let mut bed = started(
        "mkdir -m 777 /run/data",
        &format!(
            "defaults.user = 'games'
            [[child]]\nid = 'wrapped'\ncommand = ['sh', '-c', '{redis} --port 7001 --dbfilename wrapped; true']
            [[child]]\nid = 'forked'\nkind = 'oneshot'\ncommand = '{redis} --port 7002 --dbfilename forked --daemonize yes'
            [[child]]\nid = 'worker'\nworking_directory = '/run/data'\ncommand = ['sh', '-c', '''
                trap 'touch term' TERM
                (touch begun; until [ -e term ]; do sleep 0.1; done; sleep 0.5; touch finished) & wait; wait''']"
        ),
    );
    bed.wait("redis-cli -p 7001 set a b && redis-cli -p 7002 set a b && [ -e /run/data/begun ]");

    bed.sh("systemctl kill --kill-whom=main -s STOP t-wrapped; systemctl stop 't-*.service'");
    assert_eq!(bed.sh("ls /run/data | xargs"), "begun finished forked term wrapped");
}

#[test]
fn a_service_starts_a_one_shot_that_has_not_run_but_not_one_that_was_stopped_meanwhile() {
    let mut bed = started(
        "",
        "[[child]]\nid = 'build'\nkind = 'oneshot'\nbackoff = { first = '1h', max = '1h' }
        command = ['sh', '-c', 'echo run >>/run/runs; ! test -e /run/broken']
        [[child]]\nid = 'web'\nafter = ['build']
        [[child.child]]\nid = 'app'\nuser = 'games'\nbackoff = false\ncommand = 'sleep infinity'",
    );
    let stop = "systemctl stop 't-*'; ! systemctl -q is-active t.start@t-build";

    bed.wait(stop);
    assert_eq!(
        bed.sh("systemctl start t-web-app && systemctl restart t-web-app && wc -l </run/runs"),
        "2"
    );

    bed.wait(stop);
    bed.sh("touch /run/broken; ! systemctl start t-web-app");
    let before =
        bed.sh("systemctl stop t-build; journalctl -u t-web-app | grep status=255 | wc -l");
    bed.wait(&format!("[ $(journalctl -u t-web-app | grep -c status=255) -gt $(({before} + 2)) ]"));
    assert_eq!(bed.sh("wc -l </run/runs"), "3");
}

#[test]
fn a_stop_leaves_the_other_processes_and_a_second_signal_to_systemd() {
    let mut bed = started(
        r#"mkdir /run/up /run/stopped /etc/systemd/system/t-fast.service.d
        printf '[Service]\nKillSignal=SIGINT\n' >/etc/systemd/system/t-fast.service.d/site.conf
        printf 'trap "" TERM\ntrap "touch /run/stopped/$1; exit" $2\ntouch /run/up/$1\nwhile :; do sleep 0.1; done\n' >/run/server"#,
        "[[child]]\nid = 'fast'\nshutdown = '5s'\ncommand = 'sh /run/server fast INT'
        [[child]]\nid = 'timed'\ncommand = ['sh', '-c', 'timeout 1h sh /run/server timed TERM; true']
        [[child]]\nid = 'session'\ncommand = 'setsid -fw sh /run/server session TERM'
        [[child]]\nid = 'worker'\nenvironment.PATH = '/opt/venv/bin'\ncommand = ['/bin/sh', '-c', '''
            PATH=/usr/bin; trap 'touch /run/term' TERM
            (touch /run/up/job; until [ -e /run/term ]; do sleep 0.1; done; sleep 0.5; touch /run/stopped/job) & wait; wait''']",
    );
    bed.wait("[ $(ls /run/up | wc -l) = 4 ]");

    bed.sh("systemctl stop 't-*.service'");
    assert_eq!(bed.sh("ls /run/stopped | xargs"), "fast job session timed");

    let report = bed.sh(&format!("{EXPORT} --all-deviations --accept signals-group"));
    assert!(report.contains("slower-restart") && !report.contains("signals-"), "{report}");
}

#[test]
fn each_start_of_a_manual_one_shot_runs_it() {
    let mut bed = started(
        "",
        "strategy = 'rest_for_one'\n[[child]]\nid = 'db'\ncommand = 'sleep infinity'
        [[child]]\nid = 'dump'\nkind = 'oneshot'\nautostart = false\nafter = ['db']
        command = ['sh', '-c', 'echo run >>/run/runs']\nstop.command = 'rm /run/runs'
        [[child]]\nid = 'unlock'\nkind = 'oneshot'\nautostart = false\ncommand = 'true'
        [[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'true'\nafter = ['unlock']\nschedule = '2099-01-01'",
    );

    assert_eq!(bed.sh("systemctl start t-dump && systemctl start t-dump && wc -l </run/runs"), "2");
    assert!(bed.sh(EXPORT).contains("not-run-again"));

    bed.sh("! systemctl start t-job");
    bed.sh("systemctl start t-unlock && systemctl start t-job");
}

#[test]
fn a_service_waits_for_a_one_shot_without_a_shell() {
    let mut bed = started(
        "mkdir -p /srv/app/bin /run/lib; ln -s /bin/sleep /srv/app/bin/sleep
        for name in $(ldd /bin/systemctl | grep -o 'lib[a-z]*[.]so[.0-9]* =' | grep -v '^libc[.]' | tr -d =); do echo >/run/lib/$name; done",
        "defaults.backoff = false\nintensity = 0
        [[child]]\nid = 'migrate'\nkind = 'init'\ncommand = 'test -e /run/fixed'
        [[child]]\nid = 'app'\nworking_directory = '/srv/app'\ncommand = './bin/sleep infinity'
        environment.LD_LIBRARY_PATH = '/run/lib'
        [[child]]\nid = 'lenient'\ncommand = 'sleep infinity'\nsuccess_exit_status = [3]",
    );
    assert_eq!(
        bed.sh("grep -c '^ExecStart.*/bin/sh' /etc/systemd/system/t-app.service; true"),
        "0"
    );
    bed.sh("! LD_LIBRARY_PATH=/run/lib systemctl --version");

    bed.wait("[ $(journalctl -u t-app | grep -c status=3/) -gt 2 ]");
    assert_eq!(bed.sh("systemctl show -P ExecMainPID t-app t-lenient | xargs"), "0 0");

    bed.sh("touch /run/fixed; systemctl start t-migrate");
    bed.wait("systemctl -q is-active t-app && systemctl -q is-active t-lenient");
}

#[test]
fn services_share_the_unit_that_creates_their_directories_unless_a_one_shot_is_between_them() {
    let mut bed = started(
        "",
        "defaults = { user = 'games', directories = ['/run/t/data'], restart = 'temporary' }
        [[child]]\nid = 'a'\ncommand = 'sleep infinity'
        [[child]]\nid = 'b'\nafter = ['a']\ncommand = 'sleep infinity'
        [[child]]\nid = 'clean'\nafter = ['b']\nkind = 'oneshot'\nuser = 'root'\ncommand = 'rm -r /run/t'
        [[child]]\nid = 'c${n}'\neach.n = 2\nafter = ['clean']\ncommand = 'sleep infinity'",
    );

    assert_eq!(
        bed.sh("cd /etc/systemd/system; echo t-*.directories.service"),
        "t-a.directories.service t-c0.directories.service t-clean.directories.service"
    );
    assert_eq!(bed.sh("systemctl is-active t-a t-b t-c0 t-c1 | sort -u"), "active");
    assert_eq!(
        bed.sh("systemctl stop t-a t-b; rm -r /run/t; systemctl start t-b; stat -c %U /run/t/data"),
        "games"
    );
    assert_eq!(bed.sh_unchecked("systemctl is-active t-a"), "inactive");
}

#[test]
fn only_a_limit_without_retries_is_a_start_limit() {
    let service = |id: &str, keys: &str| {
        format!("[[child]]\nid = '{id}'\ncommand = 'sleep infinity'\n{keys}\n")
    };
    let tree = [
        "intensity = 1\ndefaults.backoff = false\n".to_owned(),
        service("usual", ""),
        service("retried", "limit = { intensity = 1, retry_after = '1m' }"),
        service("supply", "limit.intensity = 1"),
        "[[child]]\nid = 'setup'\nkind = 'oneshot'\ncommand = 'true'\n".to_owned(),
        service("waiter", "limit.intensity = 1\nafter = ['setup']"),
    ];
    let mut bed = started("", &tree.concat());

    bed.sh("for _ in $(seq 7); do systemctl restart t-usual t-retried t-waiter || break; done");
    assert_eq!(bed.sh("systemctl is-active t-usual t-retried t-waiter | uniq"), "active");
    assert_eq!(bed.sh("systemctl show -P RestartUSec t-usual"), "1s");

    bed.sh("systemctl restart t-supply && ! systemctl restart t-supply");
    assert_eq!(bed.sh("systemctl show -P Result t-supply"), "start-limit-hit");
    bed.sh("! ls /etc/systemd/system | grep wait@");
}

#[test]
fn a_one_shot_is_repeated_only_if_it_asks_for_that() {
    let directory = Directory::new();

    for (top, keys, is_repeated, is_reported) in [
        ("", "", false, false),
        ("defaults.restart = 'transient'", "", false, false),
        ("semantics = 'otp'", "", false, false),
        ("", "restart_force_exit_status = [75]", false, true),
        ("", "restart = 'transient'", true, false),
        ("", "limit.intensity = 2", true, false),
    ] {
        let one_shot = "[[child]]\nid = 'a'\nkind = 'oneshot'\ncommand = 'false'";
        directory.write("t.toml", &format!("id = 't'\n{top}\n{one_shot}\n{keys}"));
        let report = directory.client_ok(&[
            "units",
            "generate",
            "--plain",
            "--systemd=252",
            "--json",
            "t.toml",
        ]);

        assert_eq!(report.contains("Restart="), is_repeated, "{top} {keys}: {report}");
        assert_eq!(report.contains("ignored-key"), is_reported, "{top} {keys}: {report}");
    }
}
