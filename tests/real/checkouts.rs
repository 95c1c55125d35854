//! Deploys from Git checkouts, and the ways back. The tests judge by what the service has loaded.

use std::process::Command;

use crate::support::bed::Bed;

/// Like a bundler, it gives one file a hashed name and leaves a cache alone. It fails halfway on a
/// typo.
const BUILD: &str = "mkdir -p dist; rm -f dist/*.js; ! grep -r typo src || exit 1
cp src/app dist/server.js; cp src/app dist/client-$(cat src/app).js";
const HEAD: &str =
    "id = 't'\norder = 'dependencies'\nvars.n = 1\ndefaults.working_directory = '${dir}'\n";
const WEB: &str = "[[child]]\nid = 'web'\nready.log = 'listening'\nenvironment.N = '${n}'
command = ['sh', '-c', 'cp dist/server.js ../served; ! grep bad ../served && echo listening && exec sleep 1000']\n";
const INIT: &str = "git init -q";

fn step(id: &str, script: &str) -> String {
    format!(
        "[[child]]\nid = '{id}'\nkind = 'oneshot'\napply_first = true\ncommand = ['sh', '-c', '{script}']\nfiles = ['src']\n"
    )
}

struct Site(Bed);

impl Site {
    /// Runs the release `v1` from a checkout that `init` creates.
    fn start(init: &str, children: &str) -> Site {
        let mut site = Site(Bed::new());
        std::fs::create_dir(site.0.path().join("site")).expect("a directory");
        site.sh(&format!("{init}; mkdir src; echo dist >.gitignore; touch lock src/other"));
        site.0.write("site/build", BUILD);
        let file = site.0.write("site/t.toml", &format!("{HEAD}{children}"));

        site.commit("v1");
        site.sh("sh build");
        site.0.run(&[file]);
        site.expect("is-up --wait 1m", 0);
        site
    }

    fn with_build_in_the_tree() -> Site {
        let steps = step("install", "cat src/app >>../installed") + &step("build", "sh build");
        Site::start(INIT, &format!("{steps}{WEB}files = ['-dist']\nafter = ['build']"))
    }

    #[track_caller]
    fn sh(&self, script: &str) {
        let config = self.0.write("gitconfig", "[user]\nname = ana\nemail = ana@example.org\n");
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(self.0.path().join("site"))
            .env("GIT_CONFIG_GLOBAL", config);
        let output = shell.output().expect("sh starts");
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn commit(&self, name: &str) {
        self.sh(&format!(
            "echo {name} >src/app; git add -A; git commit --allow-empty -qm {name}; git tag {name}"
        ));
    }

    /// Commits a release, builds it in the shell and applies it.
    #[track_caller]
    fn deploy(&self, name: &str, code: i32) {
        self.commit(name);
        self.sh("sh build");
        self.expect("apply", code);
    }

    #[track_caller]
    fn expect(&self, command: &str, code: i32) -> String {
        let output = self.0.client(&Vec::from_iter(command.split(' ')));
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{command}: {text}");
        text
    }

    #[track_caller]
    fn serves_after(&self, command: &str, name: &str) -> String {
        let text = self.expect(command, 0);
        assert_eq!(self.0.read("served").trim(), name, "{command}: {text}");
        text
    }
}

#[test]
fn revisions_show_their_commit_and_the_status_shows_the_tree_file() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'lock']"));
    site.deploy("v2", 0);
    site.sh("git checkout -q v1; sh build");
    site.expect("rollback", 0);
    site.sh("git rev-parse v1 v2 v1 | cut -c -12 >../commits");
    let commits = site.0.read("commits");

    let listed: Vec<serde_json::Value> =
        serde_json::from_str(&site.expect("revisions --json", 0)).expect("it is JSON");
    let table = site.expect("revisions", 0);
    assert_eq!(listed.len(), 3);
    for ((revision, row), commit) in listed.iter().zip(table.lines().skip(1)).zip(commits.lines()) {
        assert_eq!(revision["commit"], commit);
        assert_eq!(row.find(commit), table.find("checkout"), "{table}");
    }
    assert!(site.expect("revisions t 1", 0).contains(&format!("checkout  {}", &commits[..12])));

    let file = site.0.path().join("site/t.toml").display().to_string();
    assert_eq!(site.0.row("t")["tree_file"], file);
    for command in ["status", "status t"] {
        let text = site.expect(command, 0);
        assert!(text.contains(&format!("tree file of t: {file}\n")), "{text}");
    }
}

#[test]
fn a_rollback_refuses_output_that_was_not_rebuilt() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'lock']"));
    site.sh("echo page >dist/cache");
    site.deploy("v2", 0);
    site.deploy("v3", 0);

    site.sh("git checkout -q v2");
    let generation = site.0.generation("t/web");
    for command in ["rollback", "rollback --exact", "rollback --to 2", "apply --undo"] {
        let text = site.expect(command, 1);
        for part in [
            "dist/server.js differs",
            "dist/client-v2.js is missing",
            "dist/client-v3.js is new",
            "not those of revision 2",
        ] {
            assert!(text.contains(part), "{command}: {text}");
        }
    }
    assert_eq!(site.0.generation("t/web"), generation);

    site.sh("sh build");
    site.serves_after("rollback", "v2");
    site.sh("git checkout -q v1; sh build");
    site.serves_after("apply", "v1");
}

#[test]
fn the_hint_of_a_refused_way_back_starts_the_files_on_disk() {
    for command in ["rollback t", "rollback t --to 1 -m broken", "apply --undo"] {
        let site = Site::start(INIT, &format!("{WEB}files = ['src']"));
        site.sh("echo 'src/a-*' >>.git/info/exclude; for n in $(seq 120); do touch src/a-$n; done");
        site.deploy("v2", 0);
        let text = site.expect(command, 1);
        assert!(text.contains("src/app differs") && text.contains("more\n"), "{text}");

        site.sh("git checkout -q v1; sh build");
        let way_out = format!("{command} --exact=false");
        let text = site.expect(command, 1);
        assert!(text.contains(&format!("run woodward {way_out}\n")), "{text}");
        let text = site.serves_after(&way_out, "v1");
        assert!(text.contains("a-1 is new") && !text.contains("removed file"), "{text}");
        site.sh("test -e src/a-120");
    }
}

#[test]
fn a_rollback_after_a_refused_release_stays_whatever_is_on_disk() {
    let site = Site::with_build_in_the_tree();
    for name in ["v2", "v3"] {
        site.commit(name);
        site.serves_after("apply", name);
    }

    site.commit("typo");
    let text = site.expect("apply", 1);
    assert!(
        text.contains("server.js is missing") && !text.contains("nothing was changed"),
        "{text}"
    );
    let generation = site.0.generation("t/web");
    assert!(site.expect("rollback", 1).contains("not those of revision 3"));
    assert!(site.expect("rollback --exact=false", 0).contains("stays at revision 3"));
    assert_eq!(site.0.generation("t/web"), generation);

    site.sh("git checkout -q v2; sh build");
    let installed = site.0.read("installed");
    assert!(site.expect("rollback", 1).contains("run woodward rollback t --to 2"));
    let text = site.serves_after("rollback t --to 2", "v2");
    assert!(text.contains("skips t/build") && text.contains("skips t/install"), "{text}");
    site.serves_after("apply --var n=2", "v2");
    assert_eq!(site.0.read("installed"), installed);
}

#[test]
fn a_rollback_keeps_the_running_release_after_a_hook_has_emptied_the_output() {
    let hook = "before_apply = ['sh', '-c', 'cd ${dir} && xargs git checkout -q <../wanted && sh build']\n";
    let site = Site::start(INIT, &format!("{hook}{WEB}files = ['dist', 'src']"));
    site.commit("v2");
    site.0.write("wanted", "v2");
    site.serves_after("apply", "v2");

    site.commit("typo");
    site.0.write("wanted", "typo");
    site.expect("apply", 1);
    assert!(site.expect("rollback", 1).contains("server.js is missing"));
    assert!(site.serves_after("rollback --exact=false", "v2").contains("stays at revision 2"));
}

#[test]
fn an_apply_builds_again_after_a_restart_has_deployed() {
    let site = Site::with_build_in_the_tree();
    site.commit("v2");
    site.serves_after("restart --all", "v2");
    // A dry run waits for the comparison that the restart has begun.
    site.expect("apply --dry-run", 0);

    site.sh("git reset -q --keep v1");
    assert!(site.expect("rollback --to 1", 1).contains("server.js differs"));
    site.serves_after("apply", "v1");
}

#[test]
fn an_apply_repeats_the_steps_that_have_failed_or_have_run_for_a_refused_release() {
    let steps = step("build", "cat src/app >>../built; sh build")
        + &step("migrate", "cat src/app >>../migrated; test ! -e ../locked");
    let children = format!("{steps}after = ['build']\n{WEB}files = ['dist']\nafter = ['migrate']");
    let site = Site::start(INIT, &children);
    let runs = || ["built", "migrated"].map(|name| site.0.read(name).replace('\n', " "));

    let lock = site.0.write("locked", "");
    site.commit("v2");
    site.expect("apply", 1);
    crate::support::daemon::kill_the_daemon(&site.0);

    site.sh("git checkout -q v1");
    assert!(site.expect("apply --dry-run", 0).contains("t/build runs again"));
    site.expect("apply", 1);
    std::fs::remove_file(lock).expect("it is there");
    for _ in 0..2 {
        site.serves_after("apply", "v1");
        assert_eq!(runs(), ["v1 v2 v1 ", "v1 v2 v1 v1 "]);
    }
    assert_eq!(site.0.read("site/dist/server.js"), "v1\n");
}

#[test]
fn a_restarted_build_lets_a_rollback_pass() {
    let site = Site::with_build_in_the_tree();
    for name in ["v2", "v3"] {
        site.commit(name);
        site.serves_after("apply", name);
    }

    site.sh("git checkout -q v2");
    site.expect("rollback", 1);
    site.expect("restart t/build", 0);
    site.serves_after("rollback", "v2");
}

#[test]
fn a_rollback_skips_a_migration_that_has_left_its_tracked_dump_as_it_was() {
    let migrate = step("migrate", "cat src/app >>../migrated; echo schema >lock");
    let children = format!("{migrate}{WEB}files = ['dist', 'lock']\nafter = ['migrate']");
    let site = Site::start("git init -q; echo schema >lock", &children);
    site.deploy("v2", 0);

    site.sh("git checkout -q v1; sh build");
    assert!(site.serves_after("rollback", "v1").contains("skips t/migrate"));
    assert_eq!(site.0.read("migrated"), "v1\nv2\n");
}

#[test]
fn an_apply_replaces_the_dependencies_that_a_refused_release_has_installed() {
    let steps = step("build", "cp src/other ../installed; sh build")
        + &step("migrate", "test ! -s src/other");
    let site = Site::start(
        INIT,
        &format!("{steps}after = ['build']\n{WEB}files = ['dist']\nafter = ['migrate']"),
    );
    site.sh("echo dependency >src/other; git commit -qam update");
    site.expect("apply", 1);
    assert_eq!(site.0.read("installed"), "dependency\n");

    site.sh("git checkout -q v1");
    site.serves_after("apply", "v1");
    assert_eq!(site.0.read("installed"), "");
}

#[test]
fn no_rollback_runs_a_migration() {
    let with_dump = step("migrate", "cat src/app >>../migrated; cp src/app lock");
    let plain = step("prepare", "true").replace("apply_first = true\n", "");
    let after_plain =
        plain + &step("migrate", "cat src/app >>../migrated") + "after = ['prepare']\n";

    for steps in [with_dump, after_plain] {
        let children = format!("{steps}{WEB}files = ['dist', 'lock']\nafter = ['migrate']");
        let site = Site::start("git init -q; echo v1 >lock", &children);
        site.sh("echo v2 >lock");
        site.deploy("v2", 0);

        site.sh("git checkout -q v1; sh build");
        let preview = site.expect("rollback --dry-run", 0);
        assert!(
            !preview.lines().any(|it| it.starts_with("restart") && it.contains("migrate")),
            "{preview}"
        );
        assert!(site.serves_after("rollback", "v1").contains("skips t/migrate"));
        site.serves_after("apply", "v1");
        site.sh("echo edited >lock");
        site.serves_after("apply", "v1");
        assert_eq!(site.0.read("migrated"), "v1\nv2\n");
    }
}

#[test]
fn the_code_on_disk_does_not_choose_the_target_of_a_rollback() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'src']"));
    site.deploy("v2", 0);
    site.expect("apply --var n=2", 0);

    site.sh("git checkout -q v1; sh build");
    let text = site.expect("rollback", 1);
    assert!(text.contains("not those of revision 2") && text.contains("t --to 1"), "{text}");
    site.serves_after("rollback t --to 1", "v1");
}

#[test]
fn no_kind_of_repository_lets_a_rollback_start_a_commit_that_was_never_deployed() {
    for init in [
        "git init -q ../main; git -C ../main commit -qm first --allow-empty; git -C ../main worktree add ../site",
        "GIT_DEFAULT_REF_FORMAT=reftable git init -q",
        "GIT_DEFAULT_REF_FORMAT=reftable git init -q --object-format=sha256; git config index.version 4",
    ] {
        let site = Site::start(init, &format!("{WEB}files = ['src']"));
        site.expect("apply --var n=2", 0);
        site.commit("v2");
        assert!(site.expect("rollback", 1).contains("app differs"));

        site.sh("git checkout -q v1");
        site.serves_after("rollback", "v1");
    }
}

#[test]
fn no_hint_resets_a_repository_above_the_project() {
    for (init, is_tracked) in [("git init -q ..; echo site >../.gitignore", false), (INIT, true)] {
        let site = Site::start(init, &format!("{WEB}files = ['src']"));
        site.deploy("bad", 1);
        let text = site.expect("rollback", 1);
        assert_eq!(text.contains("reset --keep"), is_tracked, "{text}");
    }
}

#[test]
fn only_the_failed_release_is_a_problem_and_its_advice_ends_with_it() {
    let check = step("check", "! grep v2 src/app");
    let site = Site::start(INIT, &format!("{check}{WEB}files = ['dist']"));
    let advises_reset = |bed: &Bed| bed.client_ok(&["status", "--json"]).contains("reset --keep");
    site.deploy("v2", 1);
    site.0
        .wait("the problem", |bed| bed.client_ok(&["status", "--json"]).contains("failed_release"));
    assert!(advises_reset(&site.0));

    site.commit("v3");
    site.sh("sh build");
    site.0.wait("the end of the note", |bed| {
        !bed.client_ok(&["revisions", "--json"]).contains("still on disk")
    });
    site.serves_after("apply", "v3");
    site.0.wait("the end of the advice", |bed| !advises_reset(bed));
}

#[test]
fn a_rollback_goes_back_after_the_old_migration_has_refused_the_way_back() {
    let migrate = step(
        "migrate",
        "! grep -x v2 ../schema || grep -x v2 src/app || exit 1; cp src/app ../schema",
    );

    // The output of the second build is the same as that of the first, or has a timestamp.
    for (stamp, command) in
        [("true", "rollback --to 1"), ("date +%N >dist/stamp", "rollback --to 1 --exact=false")]
    {
        let site =
            Site::start(INIT, &format!("{migrate}{WEB}files = ['dist']\nafter = ['migrate']"));
        site.deploy("v2", 0);
        site.sh(&format!("git checkout -q v1; sh build; {stamp}"));
        site.expect("apply", 1);

        let text = site.serves_after(command, "v1");
        assert!(
            text.contains("going back to revision 1") && text.contains("will run t/migrate"),
            "{text}"
        );
    }
}

#[test]
fn a_skipped_migration_has_a_note_until_it_has_run() {
    let migrate = step("migrate", "true");
    let site = Site::start(INIT, &format!("{migrate}{WEB}files = ['dist']\nafter = ['migrate']"));
    let has_note = || site.expect("revisions --json", 0).contains("will run t/migrate");
    site.deploy("v2", 0);
    assert!(!has_note());

    site.sh("git checkout -q v1; sh build");
    let text = site.serves_after("rollback", "v1");
    assert_eq!(text.matches("will run t/migrate").count(), 1, "{text}");
    assert!(!site.expect("rollback", 0).contains("t/migrate"));
    site.expect("apply --var n=2", 0);
    assert!(has_note() && site.expect("status", 0).contains("note: the next start"));

    site.sh("git checkout -q v2; sh build");
    site.serves_after("apply", "v2");
    assert!(!has_note());
}

#[test]
fn status_has_one_note_about_the_disk_after_a_rollback() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'src']"));
    site.sh("sed -i 's/vars.n = 1/vars.n = 2/' t.toml");
    site.deploy("v2", 0);
    site.sh("git checkout -q v1 src; sh build; touch src/upload");
    site.serves_after("rollback --exact=false", "v1");

    let revisions = site.0.client_ok(&["revisions"]);
    assert_eq!(revisions.matches("note:").count(), 1, "{revisions}");
    assert!(revisions.contains("rolled back"), "{revisions}");
}

#[test]
fn an_automatic_rollback_restores_the_configuration_whatever_is_on_disk() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'src']"));
    site.sh("touch src/upload; sed -i 's/! grep bad/false \\&\\& grep bad/' t.toml");
    let text = site.expect("apply --rollback", 1);
    assert!(text.contains("upload is new") && text.contains("; rolled back"), "{text}");
    assert_eq!(site.0.state("t/web"), "up");
}

#[test]
fn the_command_that_restores_a_commit_restores_its_submodules() {
    let init =
        "git init -q ../lib; echo v1 >../lib/code; git -C ../lib add .; git -C ../lib commit -qm v1
        git init -q; git -c protocol.file.allow=always submodule add -q ../lib vendor/lib";
    let site = Site::start(init, &format!("{WEB}files = ['src', 'vendor']"));
    site.sh("echo bad >vendor/lib/code; git -C vendor/lib commit -qam bad");
    site.deploy("bad", 1);

    let text = site.expect("rollback", 1);
    site.sh(text.split('`').nth(1).expect("a command"));
    assert_eq!(site.0.read("site/vendor/lib/code"), "v1\n", "{text}");
}

#[test]
fn a_refused_release_is_described_once_and_as_it_is() {
    let check = step("check", "! grep v2 src/app");
    let site = Site::start(INIT, &format!("{check}{WEB}files = ['dist']"));
    site.deploy("v2", 1);
    site.serves_after("restart web", "v2");
    site.0.wait("the note", |bed| {
        bed.client_ok(&["revisions", "--json"]).contains("t/web has already been started from it")
    });

    site.sh("echo >>t.toml; echo no_such_key = 1 >>t.toml");
    let text = site.expect("apply", 78);
    assert_eq!(text.matches("unknown key").count(), 1, "{text}");
    assert!(
        text.contains("the next start of t would fail too") && !text.contains("git -C"),
        "{text}"
    );
}
