//! Tests the stop timeout of services that set none. Its arithmetic is tested with a virtual clock in
//! `src/engine/tests/rules/stop_time.rs`.

use crate::support::bed::Bed;

const LONG: &str = "asked to stop: SIGTERM, timeout 1m 30s";
const SHORT: &str = "asked to stop: SIGTERM, timeout 5s";

fn sleeper(id: &str, keys: &str) -> String {
    format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n{keys}\n")
}

fn assert_event(bed: &Bed, path: &str, text: &str) {
    let events = bed.client_ok(&["events", path]);
    assert!(events.contains(text), "{path} has no event `{text}`:\n{events}");
}

#[test]
fn a_restart_lets_a_store_finish_a_long_save() {
    let bed = Bed::up(
        r#"id = "t"
        [[child]]
        id = "store"
        command = ["sh", "-c", "trap 'sleep 6; echo saved >log; exit' TERM; echo up; while :; do sleep 0.1; done"]
        ready.log = "up"
        "#,
    );

    let output = bed.client_ok(&["restart", "store"]);

    assert_eq!(bed.read("log"), "saved\n", "{output}");
    assert_event(&bed, "store", LONG);
}

#[test]
fn an_unhealthy_service_gets_five_seconds_unless_it_sets_a_timeout() {
    let health = "health = { exec = 'test ! -e sick', every = '50ms', misses = 1 }";
    let services =
        sleeper("plain", health) + &sleeper("slow", &format!("{health}\nshutdown = '2m'"));
    let bed = Bed::up(&format!("id = 't'\nintensity = 1000\n{services}"));
    let before = ["t/plain", "t/slow"].map(|path| (path, bed.generation(path)));

    bed.write("sick", "");
    bed.wait("both restarts", |bed| before.iter().all(|(path, old)| bed.generation(path) > *old));

    assert_event(&bed, "plain", SHORT);
    assert_event(&bed, "slow", "timeout 2m");
}

#[test]
fn an_init_gives_the_long_timeout_only_to_the_service_that_stops_last() {
    let mut bed = Bed::new();
    bed.write("tree.toml", &format!("id = 't'\n{}{}", sleeper("db", ""), sleeper("web", "")));
    bed.run(&["tree.toml", "--init"]);
    bed.wait_until_up();
    bed.client_ok(&["restart", "web"]);
    assert_event(&bed, "web", LONG);

    let events = bed.client_ok(&["shutdown", "--json"]);

    for (path, text) in [("t/web", SHORT), ("t/db", LONG)] {
        assert!(events.lines().any(|it| it.contains(path) && it.contains(text)), "{events}");
    }
}

#[test]
fn the_signal_after_stop_input_comes_within_a_shortened_timeout() {
    let bed = Bed::up(
        r#"id = "t"
        shutdown = "6s"
        [[child]]
        id = "ioc"
        command = ["sh", "-c", "trap 'echo signal >log; exit' TERM; echo up; while :; do sleep 0.1; done"]
        ready.log = "up"
        console = true
        stop.input = "exit\n"
        "#,
    );

    bed.client_ok(&["stop", "t"]);

    assert_eq!(bed.read("log"), "signal\n");
}

#[test]
fn commands_report_a_kill_and_still_succeed() {
    let bed = Bed::up(
        r#"id = "t"
        vars.n = "1"
        [[child]]
        id = "deaf"
        command = ["sh", "-c", "trap '' TERM; echo up; exec sleep 100${n}"]
        ready.log = "up"
        shutdown = "100ms"
        "#,
    );

    for args in [&["restart", "deaf"][..], &["apply", "--var", "n=2"], &["shutdown"]] {
        let output = bed.client_ok(args);
        assert!(output.contains("killed: SIGKILL") && output.contains("`shutdown`"), "{output}");
    }
}

#[test]
fn otp_semantics_and_tasks_keep_five_seconds() {
    let bed = Bed::new();
    for (tree, time) in [
        (sleeper("a", ""), "1m30s"),
        (format!("semantics = 'otp'\n{}", sleeper("a", "")), "5s"),
        ("[[child]]\nid = 'a'\nkind = 'task'\n".to_owned(), "5s"),
    ] {
        bed.write("t.toml", &format!("id = 't'\n{tree}"));
        let plan = bed.client_ok(&["plan", "t.toml"]);
        assert!(plan.contains(&format!("at most {time} (a {time})")), "{plan}");
    }
}

#[test]
fn the_default_causes_no_warning_about_a_deadline() {
    let bed = Bed::new();
    let services = sleeper("db", "") + &sleeper("web", "");

    bed.write("t.toml", &format!("id = 't'\nshutdown = '8s'\n{services}"));
    bed.client_ok(&["check", "--strict", "t.toml"]);

    bed.write("t.toml", &format!("id = 't'\n{services}"));
    bed.client_ok(&["check", "--strict", "--init", "t.toml"]);
}
