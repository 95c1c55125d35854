//! Deploys of applications that have a build step, a link, or data among their code.

use std::process::Command;

use super::deploy::apply;
use crate::support::bed::Bed;

/// The release `bad` does not start, and the migration of `unmigratable` fails. No two builds are
/// the same.
const TREE: &str = r#"id = "t"
order = "dependencies"
defaults.working_directory = "${dir}/current"
[[child]]
id = "build"
kind = "oneshot"
apply_first = true
command = ["sh", "-c", "rm -rf dist; cp -r src dist; date +%N >dist/build-id"]
files = ["current/src"]
[[child]]
id = "migrate"
kind = "oneshot"
apply_first = true
command = ["sh", "-c", "cat src/name >>../migrated; ! grep unmigratable src/name"]
files = ["current/src"]
after = ["build"]
[[child]]
id = "web"
command = ["sh", "-c", "cp dist/name ../served; ! grep bad dist/name && echo listening && exec sleep 1000"]
ready.log = "listening"
files = ["-current/dist"]
after = ["migrate"]
[[child]]
id = "api"
command = "sleep 1000"
files = ["current/api"]
[[child]]
id = "db"
command = "sleep 1000"
"#;

#[track_caller]
fn sh(bed: &Bed, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(bed.path()).status();
    assert!(status.expect("sh starts").success(), "{script}");
}

fn start(tree: &str) -> Bed {
    let mut bed = Bed::new();
    sh(
        &bed,
        "mkdir -p 1/src 1/api; ln -s 1 current; echo v1 >1/src/name; cd 1/api; touch code cache upload",
    );
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    bed.client_ok(&["is-up", "--wait", "1m"]);
    bed
}

#[track_caller]
fn deploy(bed: &Bed, name: &str, code: i32) -> String {
    sh(bed, &format!("echo {name} >current/src/name"));
    apply(bed, &[], code)
}

#[track_caller]
fn assert_serves(bed: &Bed, name: &str) {
    assert_eq!((bed.read("served").trim(), bed.state("t/web").as_str()), (name, "up"));
}

#[test]
fn an_apply_serves_what_its_build_has_made_and_a_rollback_runs_no_step() {
    let bed = start(TREE);
    sh(&bed, "echo v2 >1/src/name");
    let preview = apply(&bed, &["--dry-run"], 0);
    assert!(preview.contains("changed file: ") && preview.contains("src/name"), "{preview}");
    apply(&bed, &["--expect", preview.split_whitespace().last().expect("a digest")], 0);
    assert_serves(&bed, "v2");
    assert!(apply(&bed, &[], 0).contains("no service has changed"));

    sh(&bed, "echo page >1/api/cache; rm 1/api/upload");
    assert!(deploy(&bed, "bad", 1).contains("api/cache"));
    assert_eq!(bed.client(&["rollback"]).status.code(), Some(1));

    sh(&bed, "echo v2 >1/src/name");
    bed.client_ok(&["restart", "t/build"]);
    let text = bed.client_ok(&["rollback", "--exact=false"]);
    assert!(text.contains("cache differs, upload is missing"), "{text}");
    assert_serves(&bed, "v2");
    apply(&bed, &[], 0);
    assert_eq!(bed.read("migrated"), "v1\nv2\nbad\n");
    bed.stop();
}

#[test]
fn a_rollback_after_a_refused_apply_keeps_the_good_release() {
    let bed = start(TREE);
    deploy(&bed, "v2", 0);
    let web = bed.pid("t/web");
    let assert_stays = || {
        let text = bed.client_ok(&["rollback"]);
        assert!(text.contains("stays at revision 2") && text.contains("--to 1"), "{text}");
        assert_eq!(bed.pid("t/web"), web);
    };

    for (args, code) in [(&["--expect", "0123456789abcdef"][..], 1), (&["missing.toml"], 78)] {
        apply(&bed, &[], 0);
        apply(&bed, args, code);
        assert_stays();
    }
    deploy(&bed, "unmigratable", 1);
    assert_eq!(bed.client(&["rollback"]).status.code(), Some(1));
    assert_eq!(bed.pid("t/web"), web);

    // The build of the refused release has replaced `dist`.
    deploy(&bed, "v2", 0);
    assert_serves(&bed, "v2");
    assert_eq!(bed.read("1/dist/name"), "v2\n");
    bed.stop();
}

#[test]
fn a_cache_among_restored_code_is_not_the_failed_release() {
    let bed = start(TREE);
    sh(&bed, "echo page >1/api/cache; echo v2 >1/src/name");
    apply(&bed, &[], 0);

    sh(&bed, "echo v1 >1/src/name");
    bed.client_ok(&["rollback", "--exact=false"]);
    let revisions = bed.client_ok(&["revisions", "--json"]);
    assert!(!revisions.contains("still on disk"), "{revisions}");
    bed.stop();
}

#[test]
fn a_rollback_is_refused_if_the_release_has_only_added_a_file() {
    let bed = start(&TREE.replace("; date +%N >dist/build-id", ""));
    deploy(&bed, "v2", 0);
    sh(&bed, "touch 1/src/page");
    apply(&bed, &[], 0);

    sh(&bed, "rm 1/src/page");
    let refusal = bed.client(&["rollback"]).stderr;
    assert!(String::from_utf8_lossy(&refusal).contains("dist/page is new"));
    bed.stop();
}

#[test]
fn an_apply_repeats_a_step_that_has_failed_at_the_start() {
    let mut bed = Bed::new();
    let tree = "id = 't'\norder = 'dependencies'\ndefaults.limit = { intensity = 0, exhausted = 'park' }\n\
        [[child]]\nid = 'migrate'\nkind = 'oneshot'\napply_first = true\ncommand = 'test -e ${dir}/unlocked'\n\
        [[child]]\nid = 'web'\ncommand = 'sleep 1000'\nafter = ['migrate']\n";
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    bed.wait("the daemon", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait("the failure", |bed| bed.state("t/migrate") == "parked");

    apply(&bed, &[], 1);
    bed.write("unlocked", "");
    apply(&bed, &[], 0);
    bed.wait("the service", |bed| bed.state("t/web") == "up");
    bed.stop();
}

#[test]
fn a_rollback_names_a_skipped_step_whose_output_is_unknown() {
    let bed = start(&TREE.replace("-current/dist", "current/src"));
    deploy(&bed, "v2", 0);
    sh(&bed, "echo v1 >1/src/name");
    assert!(bed.client_ok(&["rollback"]).contains("run woodward restart t/build"));

    bed.client_ok(&["restart", "t/build"]);
    bed.client_ok(&["restart", "t/web"]);
    assert_serves(&bed, "v1");
    bed.stop();
}

#[test]
fn the_output_of_an_incremental_build_is_never_served_with_an_earlier_source() {
    let bed = start(&TREE.replace(
        "rm -rf dist; cp -r src dist;",
        "mkdir dist && touch dist/a dist/b dist/c; cp src/name dist;",
    ));
    deploy(&bed, "v2", 0);
    for name in ["bad", "unmigratable"] {
        deploy(&bed, name, 1);
        sh(&bed, "echo v2 >1/src/name");
        let refusal = bed.client(&["rollback"]).stderr;
        assert!(String::from_utf8_lossy(&refusal).contains("dist/name differs"));

        apply(&bed, &[], 0);
        assert_serves(&bed, "v2");
    }
    bed.stop();
}

#[test]
fn a_service_follows_its_link_even_if_its_files_are_the_same() {
    let bed = start(TREE);
    let db = bed.pid("t/db");
    let directory =
        || std::fs::read_link(format!("/proc/{}/cwd", bed.pid("t/api"))).expect("it runs");

    sh(&bed, "cp -r 1 2; ln -sfn 2 current");
    deploy(&bed, "v2", 0);
    assert!(directory().ends_with("2"));
    assert_eq!(bed.pid("t/db"), db);

    // A restart deploys a release without a revision.
    sh(&bed, "cp -r 2 3; echo new >3/api/code; ln -sfn 3 current");
    bed.client_ok(&["restart", "t/api"]);
    bed.wait("the note", |bed| bed.client_ok(&["revisions", "--json"]).contains("already run it"));
    let refusal = bed.client(&["rollback", "--to", "2"]).stderr;
    assert!(String::from_utf8_lossy(&refusal).contains("ln -sfn 2"));
    sh(&bed, "ln -sfn 2 current");
    bed.client_ok(&["rollback", "--to", "2"]);
    assert!(directory().ends_with("2"));
    assert_serves(&bed, "v2");
    bed.stop();
}

#[test]
fn an_apply_by_the_real_path_keeps_the_link_that_the_tree_runs_through() {
    let mut bed = Bed::new();
    sh(&bed, "mkdir 1 2; ln -s 1 current");
    for release in ["1", "2"] {
        let tree =
            "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 100N'\nworking_directory = '${dir}'";
        bed.write(&format!("{release}/t.toml"), &tree.replace('N', release));
    }
    let [linked, real] =
        ["current/t.toml", "1/t.toml"].map(|it| bed.path().join(it).display().to_string());
    bed.run(&[&linked]);
    bed.wait_until_up();

    apply(&bed, &[&real], 0);
    sh(&bed, "ln -sfn 2 current");
    apply(&bed, &[&linked], 0);
    let directory = std::fs::read_link(format!("/proc/{}/cwd", bed.pid("t/a"))).expect("it runs");
    assert!(directory.ends_with("2"));
    bed.stop();
}

#[test]
fn any_change_of_a_parked_service_tries_it_again() {
    let mut bed = Bed::new();
    let tree = "id = 't'\norder = 'dependencies'\ndefaults.limit = { intensity = 0, exhausted = 'park' }\n\
        [[child]]\nid = 'a'\ncommand = 'sleep 1000'\nready = { exec = 'false', within = '100ms' }\n\
        [[child]]\nid = 'b'\ncommand = ['sh', '-c', 'test -e ran && exec sleep 1000; touch ran']\n";
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    bed.wait("the daemon", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait("both to be parked", |bed| {
        ["t/a", "t/b"].iter().all(|path| bed.state(path) == "parked")
    });
    assert!(bed.client_ok(&["why", "t/b"]).contains("`limit.min_uptime`"));

    let tree = tree.replace("'false', within = '100ms'", "'true'");
    bed.write("tree.toml", &tree);
    apply(&bed, &[], 0);
    assert_eq!(["t/a", "t/b"].map(|path| bed.state(path)), ["up", "parked"]);

    bed.write("tree.toml", &format!("{tree}limit.min_uptime = '1s'"));
    apply(&bed, &[], 0);
    assert_eq!(bed.state("t/b"), "up");
    bed.stop();
}
