//! What a crash loop and a failed one-shot lead to in a tree that sets no option.

use crate::support::bed::{Bed, kill};

/// Returns the outcome of a simulated crash loop of `fault`.
fn simulate(tree: &str, fault: &str) -> String {
    let bed = Bed::new();
    bed.write("tree.toml", tree);
    bed.client_ok(&["simulate", "tree.toml", "--fault", &format!("{fault}*always")])
}

#[test]
fn a_crash_loop_escalates_only_where_the_tree_asks_for_it() {
    let tree = |root: &str, group: &str, service: &str| {
        format!(
            "id = 't'\n{root}\nchild = [{{ id = 'db', command = 'true' }},
            {{ id = 'g', {group} child = [{{ id = 'mailer', {service} command = 'true' }}] }}]"
        )
    };

    let parked = simulate(&tree("", "", ""), "mailer");
    assert!(parked.contains("parked, next retry in 1m"), "{parked}");
    assert!(!parked.contains("gives up"), "{parked}");

    let for_good = simulate(&tree("", "", "limit.intensity = 5,"), "mailer");
    assert!(for_good.contains("parked until started manually"), "{for_good}");

    for escalating in [
        tree("intensity = 5", "", ""),
        tree("period = '10m'", "", ""),
        tree("exhausted = 'exit'", "", ""),
        tree("semantics = 'otp'", "", ""),
        tree("", "intensity = 5,", ""),
        tree("", "", "essential = true,"),
        tree(
            "",
            "auto_shutdown = 'any_significant',",
            "restart = 'transient', significant = true,",
        ),
    ] {
        let outcome = simulate(&escalating, "mailer");
        assert!(
            outcome.contains("gives up") && !outcome.contains("parked"),
            "{escalating}\n{outcome}"
        );
    }
}

#[test]
fn a_crash_loop_leaves_its_neighbours_running() {
    let bed = Bed::started(
        "id = 't'\nchild = [{ id = 'db', command = 'sleep 1000' },
        { id = 'mailer', command = 'false', backoff = false }]",
    );

    bed.wait("the mailer to be parked", |bed| bed.state("t/mailer") == "parked");
    assert!(bed.row("t/mailer")["next"].is_string());
    assert_eq!(
        (bed.state("t/db"), bed.row("t/db")["restarts"].as_u64().unwrap_or(0)),
        ("up".into(), 0)
    );
    bed.stop();
}

#[test]
fn the_retry_of_a_parked_service_restarts_its_group() {
    let bed = Bed::up(
        "id = 't'\nstrategy = 'rest_for_one'\nchild = [
        { id = 'db', command = 'sleep 1000', limit = { intensity = 0, retry_after = '200ms' } },
        { id = 'web', command = 'sleep 1000' }]",
    );
    let web = bed.generation("t/web");

    kill(bed.pid("t/db"), libc::SIGKILL);
    bed.wait("web to restart", |bed| bed.generation("t/web") > web && bed.state("t/web") == "up");
    assert!(bed.generation("t/web") > bed.generation("t/db"));
    bed.stop();
}

#[test]
fn a_significant_service_that_exceeds_its_own_limit_fails_the_tree() {
    let mut bed = Bed::new();
    let file = bed.write(
        "tree.toml",
        "id = 't'\nauto_shutdown = 'any_significant'\n[[child]]\nid = 'main'\ncommand = 'false'
        restart = 'transient'\nsignificant = true\nlimit.intensity = 1",
    );
    bed.run(&[file]);

    assert_eq!(bed.wait_for_exit().code(), Some(1), "{}", bed.output());
}

/// Returns a tree whose migration counts its runs and fails. `keys` are added to the migration.
fn failing_migration(root: &str, keys: &str) -> String {
    format!(
        "id = 't'\n{root}
        [[child]]\nid = 'db'\ncommand = 'sleep 1000'
        [[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'echo run >>runs; exit 3']\n{keys}
        [[child]]\nid = 'web'\ncommand = 'sleep 1000'"
    )
}

#[test]
fn a_failed_oneshot_is_repeated_only_by_its_own_keys() {
    let defaults = "defaults = { backoff = false, restart = 'transient', limit.intensity = 2, restart_force_exit_status = [3] }";
    for (root, keys, runs) in [
        ("", "", 1),
        (defaults, "", 1),
        (defaults, "restart_force_exit_status = [4]", 1),
        (defaults, "restart_force_exit_status = [3]", 3),
        (defaults, "restart = 'transient'", 3),
        (defaults, "limit.intensity = 1", 2),
    ] {
        let bed = Bed::started(&failing_migration(root, keys));

        bed.wait("the migration to be parked", |bed| bed.state("t/migrate") == "parked");
        assert_eq!(bed.read("runs").lines().count(), runs, "{root}\n{keys}");
        assert!(bed.row("t/migrate")["next"].is_null());
        assert_eq!([bed.state("t/db"), bed.state("t/web")], ["up", "waiting"]);
        bed.stop();
    }
}

#[test]
fn the_problem_of_a_failed_oneshot_names_a_predecessor_without_a_probe() {
    let bed = Bed::started(&failing_migration("", ""));

    bed.wait("the problem", |bed| {
        let status = bed.client(&["status"]).stdout;
        let words: Vec<&str> = str::from_utf8(&status).unwrap().split_whitespace().collect();
        words.join(" ").contains("t/db has no `ready` probe")
    });
    bed.stop();
}

#[test]
fn a_failed_oneshot_ends_an_init_at_once() {
    let mut bed = Bed::new();
    bed.write("tree.toml", &failing_migration("", ""));
    bed.run(&["--init", "tree.toml"]);

    assert_eq!(bed.wait_for_exit().code(), Some(1), "{}", bed.output());
    assert_eq!(bed.read("runs"), "run\n");
    assert!(bed.output().contains("t tree ended: it gave up"), "{}", bed.output());
}

#[test]
fn check_warns_that_a_backoff_does_not_repeat_a_oneshot() {
    let bed = Bed::new();
    let warns = |keys: &str| {
        bed.write("tree.toml", &failing_migration("", keys));
        bed.client_ok(&["check", "tree.toml"]).contains("`backoff` does not repeat")
    };

    assert!(warns("backoff.first = '1s'"));
    assert!(!warns("backoff.first = '1s'\nrestart = 'transient'"));
}

/// Returns a tree whose migration and application are those of a release. The migration of the
/// release `bad` fails, and the mailer fails if the file `broken` exists.
fn release(name: &str) -> String {
    format!(
        "id = 't'
        [[child]]\nid = 'mailer'\ncommand = ['sh', '-c', 'test ! -e broken && echo up && exec sleep 1000']\nready.log = 'up'\nbackoff = false
        [[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'echo {name} >>migrated; test {name} != bad']
        [[child]]\nid = 'web'\ncommand = ['sh', '-c', 'echo {name} >>started; echo up; exec sleep 1000']\nready.log = 'up'
        [[child]]\nid = 'group'
        [[child.child]]\nid = 'api'\ncommand = ['sh', '-c', 'echo {name} >>started; echo up; exec sleep 1000']\nready.log = 'up'"
    )
}

#[test]
fn a_oneshot_that_fails_in_an_apply_holds_back_the_new_release_also_after_an_upgrade() {
    let bed = Bed::up(&release("v1"));
    bed.write("tree.toml", &release("bad"));

    assert_eq!(bed.client(&["apply", "tree.toml"]).status.code(), Some(1));
    bed.client_ok(&["upgrade"]);
    for path in ["t/web", "t/group/api"] {
        assert_eq!(bed.row(path)["waits_for"], "t/migrate", "{path}");
    }

    bed.write("tree.toml", &release("v2"));
    bed.client_ok(&["apply", "tree.toml"]);
    assert_eq!(bed.read("migrated"), "v1\nbad\nv2\n");
    assert_eq!(bed.read("started"), "v1\nv1\nv2\nv2\n");
    bed.stop();
}

#[test]
fn a_rollback_releases_the_services_that_a_oneshot_holds_back() {
    let bed = Bed::up(&release("v1"));
    let is_restored = |runs: usize| {
        bed.wait("the old release", |bed| {
            bed.read("started") == "v1\n".repeat(runs) && bed.state("t/web") == "up"
        });
    };

    bed.write("tree.toml", &release("bad"));
    assert!(!bed.client(&["apply", "--rollback", "tree.toml"]).status.success());
    is_restored(4);

    // Now the migration does not even run, because the release breaks the mailer before it.
    let migrated = bed.read("migrated");
    bed.write("tree.toml", &release("v2").replace("test ! -e broken", "false"));
    assert!(!bed.client(&["apply", "--rollback", "tree.toml"]).status.success());
    is_restored(6);
    assert_eq!(bed.read("migrated"), migrated);
    bed.stop();
}

#[test]
fn an_apply_is_refused_if_it_would_stop_a_service_for_a_oneshot_that_cannot_run() {
    let bed = Bed::up(&release("v1"));
    let web = bed.pid("t/web");
    bed.write("broken", "");
    kill(bed.pid("t/mailer"), libc::SIGKILL);
    bed.wait("the mailer to be parked", |bed| bed.state("t/mailer") == "parked");

    bed.write("tree.toml", &release("v2"));
    let refusal = bed.client(&["apply", "tree.toml"]);
    let text = String::from_utf8_lossy(&refusal.stderr);
    assert_eq!(refusal.status.code(), Some(78), "{text}");
    assert!(text.contains("woodward stop t/mailer"), "{text}");
    assert_eq!(bed.pid("t/web"), web);

    bed.client_ok(&["stop", "t/mailer"]);
    bed.client_ok(&["apply", "tree.toml"]);
    assert_eq!(bed.read("started"), "v1\nv1\nv2\nv2\n");
    bed.stop();
}

#[test]
fn a_failed_oneshot_before_an_essential_service_leaves_the_tree_running() {
    let bed = Bed::started(&(failing_migration("", "") + "\nessential = true"));

    bed.wait("the migration to be parked", |bed| bed.state("t/migrate") == "parked");
    bed.wait("the tree to be up", |bed| bed.state("t") == "up");
    assert_eq!([bed.state("t/db"), bed.state("t/web")], ["up", "waiting"]);
    bed.stop();
}
