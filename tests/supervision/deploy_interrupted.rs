//! Deploys that are interrupted by a timeout or a daemon crash, and what an operator can do after a
//! rollback.

use super::deploy::apply;
use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

/// Release 9 waits for the file `fail` and then exits before it is ready. Release 2 is ready once
/// the file `go` exists.
const SCRIPT: &str = r#"
    echo "release $1" | tee -a began
    case $1 in
        9) until test -e fail; do sleep 0.05; done; exit 1 ;;
        2) until test -e go; do sleep 0.05; done ;;
    esac
    test "$2" = once && exit 0
    echo serving
    exec sleep 1000
"#;

/// Starts a tree with a pool of `size` workers. `more` is inserted before the pool.
fn pool(size: u32, more: &str) -> Bed {
    let mut bed = Bed::new();
    bed.write("run.sh", SCRIPT);
    let tree = format!(
        r#"
        id = "t"
        vars.r = "1"
        {more}
        [[child]]
        id = "w${{n}}"
        each.n = {size}
        command = "sh run.sh ${{r}}"
        ready = {{ log = "serving", within = "1h" }}
        "#
    );
    bed.write("tree.toml", &tree);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed
}

const MIGRATION: &str =
    "[[child]]\nid = \"migrate\"\nkind = \"oneshot\"\ncommand = \"sh run.sh ${r} once\"";

/// Returns the state and process id of the workers after the first.
fn others(bed: &Bed) -> [(String, String); 2] {
    ["t/w1", "t/w2"].map(|path| (bed.state(path), bed.row(path)["pid"].to_string()))
}

/// Starts an apply of release `r` and returns when its first process runs.
fn begin(bed: &Bed, r: u32) {
    apply(bed, &["--no-wait", "--var", &format!("r={r}")], 0);
    bed.wait("the new release to start", |bed| bed.read("began").contains(&format!("release {r}")));
}

#[test]
fn a_failed_rollout_stays_halted_when_the_daemon_is_replaced() {
    for more in ["", "order = \"dependencies\"", MIGRATION] {
        let bed = pool(3, more);
        let before = others(&bed);
        bed.write("fail", "");
        apply(&bed, &["--var", "r=9"], 1);
        kill_the_daemon(&bed);
        bed.client_ok(&["upgrade"]);
        assert_eq!(others(&bed), before, "{more}");
        assert_eq!(bed.read("began").matches("release 9").count(), 1, "{more}");
        apply(&bed, &[], 1);
        assert_eq!(others(&bed), before, "{more}");
        bed.stop();
    }
}

#[test]
fn a_migration_still_runs_if_the_daemon_dies_while_the_old_release_stops() {
    for order in ["strategy = \"rest_for_one\"", "order = \"dependencies\""] {
        let after = if order.starts_with("order") { "after = [\"migrate\"]" } else { "" };
        let bed = Bed::up(&format!(
            r#"
            id = "t"
            vars.r = "1"
            {order}
            [[child]]
            id = "migrate"
            kind = "oneshot"
            command = ["sh", "-c", "echo migrate ${{r}} >>began"]
            [[child]]
            id = "web"
            {after}
            command = ["sh", "-c", "trap '' TERM; echo web ${{r}} >>began; echo serving; until test -e go${{r}}; do sleep 0.05; done"]
            ready.log = "serving"
            shutdown = "1h"
            "#
        ));
        apply(&bed, &["--no-wait", "--var", "r=2"], 0);
        bed.wait("the old release to stop", |bed| bed.state("t/web") == "stopping");
        kill_the_daemon(&bed);
        bed.write("go1", "");
        bed.wait("the new release", |bed| bed.read("began").contains("web 2"));
        bed.wait_until_up();
        bed.client_ok(&["upgrade"]);
        bed.wait_until_up();
        assert_eq!(bed.read("began"), "migrate 1\nweb 1\nmigrate 2\nweb 2\n", "{order}");
    }
}

#[test]
fn a_worker_that_starts_during_a_rollback_is_not_outdated() {
    let stubborn = |name: &str| {
        format!(
            "[\"sh\", \"-c\", \"trap '' TERM; echo serving; until rm {name}.go; do sleep 0.05; done 2>/dev/null\"]"
        )
    };
    let (web, worker) = (stubborn("web${r}"), stubborn("w${n}-${r}"));
    let bed = Bed::up(&format!(
        "id = \"t\"\norder = \"dependencies\"\nvars.r = \"1\"\n\
         [[child]]\nid = \"web\"\ncommand = {web}\nready.log = \"serving\"\nshutdown = \"1h\"\n\
         [[child]]\nid = \"w${{n}}\"\neach.n = 2\ncommand = {worker}\nready.log = \"serving\"\nshutdown = \"1h\"\n"
    ));
    let wait_for = |path: &str, state: &str| bed.wait(state, |bed| bed.state(path) == state);
    apply(&bed, &["--no-wait", "--var", "r=2"], 0);
    wait_for("t/web", "stopping");
    bed.write("web1.go", "");
    wait_for("t/w0", "stopping");
    wait_for("t/web", "up");
    bed.client_ok(&["rollback", "--no-wait"]);
    wait_for("t/web", "stopping");
    bed.write("w0-1.go", "");
    wait_for("t/w0", "up");
    bed.write("web2.go", "");
    bed.wait_until_up();
    let status = bed.client_ok(&["status"]);
    assert!(!status.contains("restart pending"), "{status}");
}

#[test]
fn a_daemon_crash_after_a_rollback_restarts_nothing() {
    let bed = pool(3, "");
    let before = others(&bed);
    bed.write("fail", "");
    apply(&bed, &["--var", "r=9", "--rollback"], 1);
    kill_the_daemon(&bed);
    assert!(apply(&bed, &[], 0).contains("no service has changed"));
    assert_eq!(others(&bed), before);
    bed.stop();
}

#[test]
fn a_repeated_apply_waits_for_the_first_and_rolls_it_back() {
    for (size, more, failing) in [(1, "", "t/w0"), (3, "", "t/w0"), (1, MIGRATION, "t/migrate")] {
        let bed = pool(size, more);
        let before = (size > 1).then(|| others(&bed));
        begin(&bed, 9);
        std::thread::scope(|scope| {
            let repeated = scope.spawn(|| apply(&bed, &["--var", "r=9", "--rollback"], 1));
            bed.wait("the second apply", |bed| {
                bed.client_ok(&["events"]).matches("applied: ").count() >= 2
            });
            bed.write("fail", "");
            let text = repeated.join().expect("the apply fails");
            assert!(text.contains(&format!("{failing} failed (exit 1")), "{text}");
            assert!(text.contains("; rolled back"), "{text}");
        });
        assert_eq!((size > 1).then(|| others(&bed)), before);
        assert_eq!(bed.state("t/w0"), "up");
        bed.stop();
    }
}

#[test]
fn a_repeated_apply_succeeds_only_when_the_service_is_up() {
    let bed = pool(1, "");
    begin(&bed, 2);
    kill_the_daemon(&bed);
    apply(&bed, &["--var", "r=2", "--timeout", "500ms"], 75);
    bed.write("go", "");
    apply(&bed, &["--var", "r=2"], 0);
    assert_eq!(
        (bed.state("t/w0").as_str(), bed.read("began").as_str()),
        ("up", "release 1\nrelease 2\n")
    );
    bed.stop();
}

#[test]
fn a_rollback_order_survives_a_daemon_crash() {
    let bed = pool(1, "");
    std::thread::scope(|scope| {
        let first = scope.spawn(|| apply(&bed, &["--var", "r=9", "--rollback"], 1));
        bed.wait("the new release to start", |bed| bed.read("began").contains("release 9"));
        // The client can follow only a revision whose number it has received.
        bed.wait("the switch", |bed| bed.client_ok(&["revisions"]).contains("switching"));
        bed.client_ok(&["upgrade"]);
        kill_the_daemon(&bed);
        bed.write("fail", "");
        let text = first.join().expect("the apply fails");
        assert!(
            text.contains("revision 2 of t: t/w0 failed") && text.contains("; rolled back"),
            "{text}"
        );
    });
    assert_eq!(bed.read("began"), "release 1\nrelease 9\nrelease 1\n");
    bed.stop();
}

#[test]
fn the_hints_after_a_rollback_lead_to_the_failure() {
    let bed = pool(1, "");
    bed.write("fail", "");
    let text = apply(&bed, &["--var", "r=9", "--rollback"], 1);
    assert!(!text.contains("is parked"), "{text}");
    assert!(text.contains("for more output, run woodward logs t/w0"), "{text}");
    assert!(bed.client_ok(&["events", "t/w0"]).contains("exit 1"));
    assert!(bed.client_ok(&["logs", "t/w0"]).contains("release 9"));

    bed.write("u.toml", "id = \"u\"\n[[child]]\nid = \"a\"\ncommand = \"false\"\n");
    let text = apply(&bed, &["u.toml", "--rollback"], 1);
    assert!(text.contains("apply again without --rollback and run woodward why u/a"), "{text}");
    apply(&bed, &["u.toml"], 1);
    assert!(bed.client_ok(&["why", "u/a"]).contains("exit 1"));
    bed.stop();
}

#[test]
fn undo_reverts_a_rollback_and_reports_when_nothing_is_left() {
    let bed = pool(1, "");
    let tree =
        |command: &str| format!("id = \"u\"\n[[child]]\nid = \"a\"\ncommand = \"{command}\"\n");
    bed.write("u.toml", &tree("sleep 1000"));
    apply(&bed, &["u.toml"], 0);
    bed.write("u.toml", &tree("false"));
    apply(&bed, &["u.toml", "--rollback"], 1);
    assert!(apply(&bed, &["--undo"], 1).contains("u/a is parked"));
    apply(&bed, &["--undo"], 0);

    apply(&bed, &["u.toml"], 1);
    bed.write("u.toml", &tree("sleep 1000"));
    apply(&bed, &["u.toml"], 0);
    assert!(apply(&bed, &["--undo"], 64).contains("nothing was applied that could be undone"));
    bed.stop();
}
