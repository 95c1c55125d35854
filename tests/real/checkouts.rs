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
fn a_plain_rollback_only_names_output_that_was_not_rebuilt_and_an_exact_one_refuses_it() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'lock']"));
    site.sh("echo page >dist/cache");
    site.deploy("v2", 0);
    site.deploy("v3", 0);

    site.sh("git checkout -q v1");
    let text = site.expect("rollback --to 1", 1);
    assert!(text.contains("run `woodward apply ") && !text.contains("git -C"), "{text}");

    site.sh("git checkout -q v2");
    let generation = site.0.generation("t/web");
    let text = site.expect("rollback --exact", 1);
    for part in [
        "dist/server.js differs",
        "dist/client-v2.js is missing",
        "dist/client-v3.js is new",
        "revision 2",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert_eq!(site.0.generation("t/web"), generation);

    // This is a known limit of the plain rollback. Beside one unchanged file, the later output
    // looks like a rotating cache, so the wrong release starts.
    let text = site.serves_after("rollback", "v3");
    for part in ["server.js differs", "has not checked", "run woodward rollback t --to 2"] {
        assert!(text.contains(part), "{text}");
    }

    site.sh("sh build");
    assert!(!site.serves_after("rollback t --to 2 --exact", "v2").contains("has not checked"));
    site.sh("git checkout -q v1; sh build");
    site.serves_after("apply", "v1");
}

#[test]
fn a_rotating_cache_does_not_block_a_rollback() {
    let init = "git init -q; echo static >>.git/info/exclude
        for it in dist static; do mkdir $it; touch $it/cache $it/page-1; done";

    // The release changes a named file, or only a file that no service names.
    for code in ["src/other", "lock"] {
        let site = Site::start(init, &format!("{WEB}files = ['dist', 'src', 'static']"));
        site.sh("for it in dist static; do echo page >$it/cache; mv $it/page-1 $it/page-2; done");
        site.sh(&format!("echo new >{code}; git commit -qam backend"));
        site.expect("apply", 0);

        site.sh("touch static/page-3; git checkout -q v1");
        let text = site.serves_after("rollback", "v1");
        for part in ["going back to revision 1", "page-1 is missing", "has not checked"] {
            assert!(text.contains(part), "{code}: {text}");
        }
    }
}

#[test]
fn a_rollback_after_a_failed_fix_goes_to_the_release_on_disk() {
    let site = Site::with_build_in_the_tree();
    for name in ["v2", "v3"] {
        site.commit(name);
        let text = site.serves_after("apply", name);
        assert!(
            text.contains("t/build counts as a build") && !text.contains("t/install counts"),
            "{text}"
        );
    }

    site.commit("typo");
    let text = site.expect("apply", 1);
    assert!(
        text.contains("server.js is missing") && !text.contains("nothing was changed"),
        "{text}"
    );
    site.serves_after("rollback", "v3");
    site.commit("unknown");
    site.expect("rollback", 1);

    site.sh("git checkout -q v2");
    let installed = site.0.read("installed");
    for command in ["rollback", "apply"] {
        let text = site.serves_after(command, "v2");
        assert!(
            text.contains("woodward restart t/install") && !text.contains("skips t/build"),
            "{text}"
        );
    }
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
    let text = site.serves_after("rollback", "v2");
    assert!(text.contains("stays at revision 2") && text.contains("still on disk"), "{text}");
    assert!(text.contains("server.js is missing") && text.contains("has not checked"), "{text}");

    // This time the hook also changes the commit.
    site.sh("git checkout -q v2; sh build");
    site.expect("apply --var n=2", 1);
    assert!(site.serves_after("rollback", "v2").contains("app differs"));
}

#[test]
fn going_back_builds_again_after_a_restart_has_deployed() {
    let site = Site::with_build_in_the_tree();
    let restart_and_reset = |name: &str| {
        site.commit(name);
        site.serves_after("restart --all", name);
        // A dry run waits for the comparison that the restart has begun.
        site.expect("apply --dry-run", 0);
        site.sh("git reset -q --keep v1");
    };

    // No apply has seen the build run yet.
    restart_and_reset("v2");
    site.expect("rollback", 1);
    site.serves_after("apply", "v1");

    restart_and_reset("v3");
    site.serves_after("rollback", "v1");
    restart_and_reset("v4");
    site.serves_after("apply", "v1");
}

#[test]
fn a_rollback_builds_again_if_a_release_has_changed_only_output_that_no_service_names() {
    let steps = step("build", "cp src/other ../page; sh build; ! grep unbuildable ../page")
        + &step("migrate", "cat src/other >>../migrated; ! grep refused src/other");

    for (page, code) in [("live", 0), ("unbuildable", 1), ("refused", 1)] {
        let children =
            format!("{steps}after = ['build']\n{WEB}files = ['dist']\nafter = ['migrate']");
        let site = Site::start(INIT, &children);
        site.sh("echo good >src/other");
        site.commit("v2");
        site.serves_after("apply", "v2");
        site.sh(&format!("echo {page} >src/other; git commit -qam page"));
        site.expect("apply", code);
        assert_eq!(site.0.read("page").trim(), page);
        let migrated = site.0.read("migrated");

        site.sh("git checkout -q v2");
        site.serves_after("rollback", "v2");
        assert_eq!(site.0.read("page"), "good\n", "{page}");
        assert_eq!(site.0.read("migrated"), migrated, "{page}");
    }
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
fn a_build_that_was_skipped_for_its_restored_output_is_named_by_the_next_apply() {
    let build = step("build", "cp src/other ../installed; sh build");
    let site =
        Site::start(INIT, &format!("{build}{WEB}files = ['dist', 'src']\nafter = ['build']"));
    site.sh("echo dependency >src/other");
    site.commit("v2");
    site.expect("apply", 0);

    site.sh("git checkout -q v1; sh build");
    for command in ["rollback", "apply"] {
        let text = site.expect(command, 0);
        assert!(text.contains("woodward restart t/build"), "{command}: {text}");
    }
    site.expect("restart t/build", 0);
    assert_eq!(site.0.read("installed"), "");
    site.0.wait("the end of the note", |_| !site.expect("apply", 0).contains("skips"));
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
fn a_rollback_passes_over_a_change_of_the_configuration_to_reach_the_commit() {
    let site = Site::start(INIT, &format!("{WEB}files = ['dist', 'src']"));
    site.deploy("v2", 0);
    site.expect("apply --var n=2", 0);

    site.sh("git checkout -q v1; sh build");
    assert!(!site.expect("rollback --to 2", 1).contains("git -C"));
    assert!(site.serves_after("rollback", "v1").contains("going back to revision 1"));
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

        site.sh("git checkout -q v1; touch src/upload");
        site.serves_after("rollback", "v1");
    }
}

#[test]
fn no_hint_resets_a_repository_that_ignores_the_files() {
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
        [("true", "rollback"), ("true", "rollback --exact"), ("date +%N >dist/stamp", "rollback")]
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
    let notes: Vec<&str> =
        text.lines().filter(|it| it.starts_with("note:") && it.contains("t/migrate")).collect();
    assert!(matches!(notes[..], [only] if only.contains("will run t/migrate")), "{text}");
    assert!(!site.expect("rollback", 0).contains("t/migrate"));
    site.expect("apply --var n=2", 0);
    assert!(has_note() && site.expect("status", 0).contains("note: the next start"));

    site.sh("git checkout -q v2; sh build");
    site.serves_after("apply", "v2");
    assert!(!has_note());
}

#[test]
fn an_exact_rollback_runs_no_build_and_stays_after_a_refused_release() {
    let site = Site::with_build_in_the_tree();
    for name in ["v2", "v3"] {
        site.commit(name);
        site.serves_after("apply", name);
    }
    site.commit("typo");
    site.expect("apply", 1);
    assert!(site.expect("rollback --exact", 1).contains("not those of revision 3"));

    // A plain rollback would build here.
    site.sh("git checkout -q v2");
    assert!(site.expect("rollback --exact --dry-run", 1).contains("dist/server.js is missing"));
    site.sh("sh build");
    let text = site.serves_after("rollback --exact", "v2");
    assert!(text.contains("skips t/build") && text.contains("skips t/install"), "{text}");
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
