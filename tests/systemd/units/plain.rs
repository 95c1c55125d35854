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
listen = [{ unix = "/run/admin", lazy = true }]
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
        bed.sh("ls -A /run/units | wc -l; grep -ri -e woodward -e teapot /run/units"),
        "9",
        "{report}"
    );

    let install = "umount /usr/bin/woodward; rm /usr/bin/woodward; cp /run/units/* /etc/systemd/system";
    assert_eq!(bed.sh(&format!("{install}; systemd-analyze verify /etc/systemd/system/site*")), "");
    bed.sh_unchecked("systemctl enable --now site.target");
    assert_eq!(
        bed.sh("systemctl is-active site-cache site-app site-web | xargs"),
        "active inactive inactive"
    );

    bed.sh("touch /srv/site/fixed");
    bed.wait(&format!("systemctl start site.target; {SERVES}"));
    assert_eq!(
        bed.sh("systemctl is-active site-backup.timer site-admin.socket site-admin | xargs"),
        "active active inactive"
    );
    assert_eq!(bed.sh("systemctl start site-backup; stat -c %U /srv/cache/data/dump.rdb"), "games");

    for _ in 0..2 {
        let before = bed.sh("systemctl show -P MainPID site-web; systemctl kill -s KILL site-cache");
        bed.wait(&format!("[ $(systemctl show -P MainPID site-web) != {before} ] && {SERVES}"));
    }
    bed.sh("systemctl kill -s KILL site-cache");
    bed.wait("systemctl -q is-failed site-cache");
    assert_eq!(
        bed.sh_unchecked("systemctl start site-backup 2>/dev/null; systemctl is-active site-backup"),
        "failed"
    );

    bed.sh("systemctl stop site.target");
    bed.wait(&format!("{AT_REST} && ! systemctl -q is-active 'site*'"));
}

#[test]
fn the_guide_shows_a_real_unit() {
    let guide = fs::read_to_string(repository("docs/guides/systemd-units.md")).expect("the guide is there");
    let section = guide.split("\n## Plain units").nth(1).expect("the section is there");
    let block = |kind: &str| section.split("```").find_map(|text| text.strip_prefix(kind)).expect("a block");

    let directory = Directory::new();
    directory.write(
        "site.toml",
        &format!("id = 'site'\n[[child]]\nid = 'cache'\ncommand = 'redis-server'\n{}", block("toml\n")),
    );
    let units =
        |release| directory.client_ok(&["units", "generate", "--plain", "site.toml", "--systemd", release]);

    assert!(units("257").trim_end().ends_with(block("ini\n").trim_end()), "{}", units("257"));
    assert!(!units("252").contains("RestartSteps"));
}

#[test]
fn an_export_refuses_to_lose_behaviour_or_files() {
    let directory = Directory::new();
    let export = |keys: &str, flags: &[&str]| {
        directory.write(
            "t.toml",
            &format!("id = 't'\n{keys}\n[[child]]\neach.n = 2\nid = 'a${{n}}'\ncommand = 'sleep 9'\n"),
        );
        let output = directory.client(
            &[&["units", "generate", "--plain", "--systemd=252", "t.toml", "-o", "out"], flags].concat(),
        );
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let check = |keys, flags: &[&str], code, text: &str| {
        let (status, report) = export(keys, flags);
        assert_eq!((status, report.matches(text).count()), (Some(code), 1), "{report}");
    };

    check("[failover]\nnodes = ['a', 'b']", &[], 78, "it is a failover group");
    check("", &["--strict"], 78, "no-escalation");
    check("defaults.limit.exhausted = 'park'", &["--strict"], 0, "3 new");
    check("defaults.nice = 1", &[], 1, "--force");
    check("defaults.nice = 1", &["--force"], 0, "2 changed");
}
