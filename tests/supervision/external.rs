//! External children that are watched with an ordinary probe, and the commands that read trees with
//! external children.

use std::net::TcpListener;

use serde_json::Value;

use crate::support::bed::{Bed, free_port};
use crate::support::daemon::kill_the_daemon;

/// Returns a tree in which `app` restarts with an external child that has these keys.
fn tree(id: &str, keys: &str) -> String {
    format!(
        "id = \"{id}\"\nstrategy = \"rest_for_one\"\nintensity = 0\n\
         [[child]]\nid = \"db\"\nkind = \"external\"\n{keys}\n\
         [[child]]\nid = \"app\"\ncommand = \"sleep 1000\"\n"
    )
}

/// Runs `check` on files with these texts, and returns its exit code and output.
fn check(texts: &[&str]) -> (Option<i32>, String) {
    let bed = Bed::new();
    let file =
        |(n, text): (usize, &&str)| bed.write(&format!("{n}.toml"), text).display().to_string();
    let files: Vec<String> = texts.iter().enumerate().map(file).collect();
    let output =
        bed.command().arg("check").args(files).output().expect("the program can be started");
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn dependents_wait_for_a_probe_and_restart_with_it_beyond_the_limit() {
    let keys = "ready = { exec = \"test -e up\" }\nhealth = { every = \"100ms\", timeout = \"1m\", misses = 1 }";
    let bed = Bed::started(&tree("t", keys));
    for _ in 0..2 {
        let waits = |bed: &Bed| {
            bed.row("t/db")["waits_for"].as_str().is_some_and(|text| text.contains("exit 1"))
        };
        bed.wait("the probe to fail", waits);
        assert_eq!(bed.state("t/app"), "waiting");
        let up = bed.write("up", "");
        bed.wait("the dependent to start", |bed| bed.state("t/app") == "up");
        std::fs::remove_file(up).expect("it exists");
    }
    bed.wait("the dependent to stop", |bed| bed.state("t/app") == "waiting");
    assert_eq!(bed.row("t")["limit"]["used"], 0);
    bed.stop();
}

#[test]
fn a_new_daemon_and_an_apply_restart_no_dependent() {
    let port = free_port();
    let keys = format!("ready = {{ tcp = \"127.0.0.1:{port}\" }}");
    let bed = Bed::started(&tree("t", &keys));
    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/app"), "waiting");
    let _database = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    bed.wait_until_up();
    let (app, row) = (bed.pid("t/app"), bed.row("t/db"));
    assert_eq!(
        (&row["external"], &row["pid"], row.get("provider")),
        (&true.into(), &Value::Null, None)
    );
    assert!(row["health"].is_object(), "it is watched by default: {row}");
    assert!(bed.client_ok(&["status"]).contains("external"));

    kill_the_daemon(&bed);
    bed.write("tree.toml", &tree("t", &format!("{keys}\nhealth = false")));
    bed.client_ok(&["apply", "tree.toml"]);
    bed.wait("the health check to end", |bed| bed.row("t/db")["health"].is_null());
    assert_eq!((bed.pid("t/app"), &bed.row("t/db")["generation"]), (app, &row["generation"]));

    bed.client_ok(&["restart", "t/db"]);
    bed.wait("the dependent to restart", |bed| {
        bed.row("t/app")["pid"].as_i64().is_some_and(|pid| pid != i64::from(app))
    });
    bed.stop();
}

#[test]
fn keys_that_do_not_fit_are_refused() {
    let service = "ready = { service = \"acs/manager\" }";
    let ordinary = format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n{service}\n");
    for (text, message) in [
        (tree("t", ""), "has no probe in `ready`"),
        (tree("t", "ready = { notify = true }"), "`ready.notify` does not apply"),
        (tree("t", "ready = { tcp = \"h:1\", within = \"1s\" }"), "`ready.within` does not apply"),
        (
            tree("t", "ready = { tcp = \"h:1\" }\nlost_timeout = \"1s\""),
            "no effect without `ready.service`",
        ),
        (tree("t", "ready = { service = \"acs//manager\" }"), "is not the path of a service"),
        (tree("t", "ready = { service = \"t/db\" }"), "waits for itself"),
        (tree("t", &format!("{service}\ncommand = \"true\"")), "`command` does not apply"),
        (
            tree("t", &format!("{service}\nhealth = {{ tcp = \"h:1\" }}")),
            "no effect with `ready.service`",
        ),
        (ordinary, "`ready.service` is for external children only"),
    ] {
        let (code, output) = check(&[&text]);
        assert!(code == Some(78) && output.contains(message), "{message}: {output}");
    }
}

#[test]
fn a_tree_that_needs_etcd_does_not_run_without_it() {
    let mut bed = Bed::new();
    bed.write("t.toml", &tree("t", "ready = { service = \"acs/manager\" }"));
    bed.run(&["t.toml"]);
    assert_eq!(bed.wait_for_exit().code(), Some(78));
    assert!(
        bed.output().contains("ready.service") && bed.output().contains("etcd"),
        "{}",
        bed.output()
    );
}

#[test]
fn checking_a_site_finds_cycles_and_missing_providers() {
    let needs =
        |id: &str, provider: &str| tree(id, &format!("ready = {{ service = \"{provider}\" }}"));
    let central = "id = \"acs\"\n[[child]]\nid = \"manager\"\ncommand = \"sleep 1\"\n";
    let antenna = needs("dv", "acs/manager");
    // A host may both provide and depend, as long as the provider does not come after the external
    // child.
    let mutual = format!(
        "{central}[[child]]\nid = \"far\"\nkind = \"external\"\nready = {{ service = \"dv/app\" }}\n"
    );
    for site in [&[&*antenna][..], &[central, &antenna, &antenna], &[&mutual, &antenna]] {
        let (code, output) = check(site);
        assert_eq!(code, Some(0), "{output}");
    }
    let with_address = mutual.replacen(
        "[[child]]",
        "[failover]\nnodes = [\"a\", \"b\"]\naddress = [\"10.9.0.9/24 dev v0\"]\n[[child]]",
        1,
    );
    for (site, message) in [
        ([central.to_owned(), needs("dv", "acs/manger")], "did you mean \"acs/manager\"?"),
        (
            [central.to_owned(), needs("dv", "weather/station")],
            "dv/db waits for weather/station, which none",
        ),
        ([needs("a", "b/app"), needs("b", "a")], "a/db waits for b/app, which needs b/db"),
        ([with_address, antenna.clone()], "dv/db waits for acs/manager, which needs acs/far"),
    ] {
        let (code, output) = check(&[&site[0], &site[1]]);
        assert!(code == Some(78) && output.contains(message), "{message}: {output}");
    }
}

#[test]
fn plan_simulate_and_units_know_external_children() {
    let bed = Bed::new();
    bed.write("t.toml", &tree("t", "ready = { service = \"acs/manager\" }"));
    let plan = bed.client_ok(&["plan", "t.toml"]);
    assert!(
        plan.contains("external: service acs/manager") && plan.contains("db, app; not counted"),
        "{plan}"
    );
    let simulated = bed.client_ok(&["simulate", "t.toml", "--fault", "db*20"]);
    assert!(simulated.matches("the external service went down").count() == 20, "{simulated}");

    let native = bed.client(&["units", "generate", "t.toml", "--mode", "native"]);
    assert!(
        !native.status.success()
            && String::from_utf8_lossy(&native.stderr).contains("t/db: it has `ready.service`")
    );
    let auto = bed.client_ok(&["units", "generate", "t.toml"]);
    assert!(
        auto.lines().any(|line| line.starts_with("ExecStart=") && line.contains(" run ")),
        "{auto}"
    );
}
