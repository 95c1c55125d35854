//! Tests the recipe of `docs/guides/web-stack.md` with PostgreSQL, gunicorn and nginx, as an
//! ordinary user.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;

use crate::support::bed::{Bed, free_port, repository};
use crate::support::wait;

const NOBODY: u32 = 65534;

fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).expect("the file exists")
}

#[test]
fn the_guide_shows_the_tested_tree() {
    assert!(read("docs/guides/web-stack.md").contains(&read("examples/web-stack/shop.toml")));
}

#[test]
fn the_stack_serves_survives_a_restart_of_its_database_and_stops_cleanly() {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let postgres =
        versions.flatten().map(|version| version.path().join("bin")).max().expect("a version");
    let (mut bed, port) = (Bed::new(), free_port());
    chown(bed.path(), Some(NOBODY), Some(NOBODY)).expect("the tests run as root");
    fs::create_dir_all(bed.path().join("releases/v1")).expect("a directory");
    for name in ["shop.toml", "releases/v1/app.py", "releases/v1/nginx.conf"] {
        bed.write(name, &read(&format!("examples/web-stack/{name}")));
    }
    let variables =
        [format!("--var=port={port}"), format!("--var=postgres={}", postgres.display())];
    bed.run_as(NOBODY, &["shop.toml", &variables[0], &variables[1]]);
    let wait_until_up = |bed: &Bed| {
        bed.wait_within(wait::long_timeout(), "the stack", |bed| {
            bed.client(&["is-up"]).status.success()
        });
    };
    let get = |page: &str| {
        let response = Command::new("curl")
            .args(["-sf", "--noproxy", "*", &format!("http://127.0.0.1:{port}/{page}")])
            .output();
        String::from_utf8(response.expect("curl starts").stdout).expect("the response is text")
    };
    let order = |number: u32| {
        assert_eq!(get(""), format!("order {number}\n"), "{}", bed.output());
        bed.wait("a worker", |bed| bed.output().contains(&format!("shipped order {number}")));
    };
    wait_until_up(&bed);
    order(1);

    let (app, proxy) = (bed.pid("shop/app0"), bed.pid("shop/proxy"));
    bed.client_ok(&["restart", "db"]);
    wait_until_up(&bed);
    order(2);
    assert_eq!((bed.pid("shop/app0"), bed.pid("shop/proxy")), (app, proxy));

    let deploy = |release: &str, file: &str, from: &str, to: &str| {
        fs::create_dir(bed.path().join("releases").join(release)).expect("a directory");
        for name in ["app.py", "nginx.conf"] {
            let text = bed.read(&format!("releases/v1/{name}"));
            let text = if name == file { text.replace(from, to) } else { text };
            bed.write(&format!("releases/{release}/{name}"), &text);
        }
        bed.client(&["apply", &format!("--var=release={release}"), "--rollback"]).status.code()
    };
    let edit = "location = /edition { return 200 second; } location /";
    assert_eq!(deploy("v2", "nginx.conf", "location /", edit), Some(0));
    bed.wait("the reload", |_| get("edition") == "second");
    assert_eq!(deploy("typo", "nginx.conf", "location /", "locaton /"), Some(1));
    let survivor = bed.pid("shop/app1");
    assert_eq!(deploy("broken", "app.py", "def application", "def misspelled"), Some(1));
    assert_eq!((bed.pid("shop/app1"), bed.pid("shop/proxy")), (survivor, proxy));
    assert_eq!(get("edition"), "second");

    let other_port = free_port();
    bed.client_ok(&["apply", &format!("--var=port={other_port}")]);
    std::net::TcpStream::connect(("127.0.0.1", other_port)).expect("nginx has moved");

    bed.client_ok(&["start", "backup"]);
    bed.wait("the backup", |bed| bed.read("data/backup.sql").contains("database dump complete"));

    bed.client_ok(&["shutdown"]);
    assert!(bed.wait_for_exit().success());
    let control =
        Command::new(postgres.join("pg_controldata")).arg(bed.path().join("data/db")).output();
    let control =
        String::from_utf8(control.expect("pg_controldata starts").stdout).expect("it prints text");
    assert!(
        control.lines().any(|line| line.contains("cluster state") && line.ends_with("shut down")),
        "{control}"
    );
}
