//! Follows the guides from the installation to a new password, with a reboot after each step.
//!
//! The commands come from the pages themselves. A reboot powers systemd off and boots a new one in
//! new namespaces. Only the directories in [`DISK`] survive it.

use std::ffi::OsStr;
use std::fs;

use super::{Systemd, text};
use crate::support::bed::{program, repository};

const DISK: [&str; 3] = ["/home", "/usr/local", "/var/lib/systemd/linger"];

/// Gives the database's user a new password, restarts its clients with it, and makes PostgreSQL
/// require it.
const NEW_PASSWORD: &str = r#"password=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
echo "ALTER ROLE CURRENT_USER PASSWORD '$password'" | woodward exec app0 -- psql
(umask 077; echo "PGPASSWORD=$password" > shop.env)
woodward apply shop.toml
sed -i s/peer/scram-sha-256/ data/db/pg_hba.conf
woodward signal db HUP"#;

/// Returns the commands in the first shell block of a guide that contains `words`.
fn block(guide: &str, words: &str) -> Vec<String> {
    let page = fs::read_to_string(repository(&format!("docs/guides/{guide}.md")))
        .expect("the guide exists");
    let mut blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let block = blocks
        .find(|block| block.contains(words))
        .unwrap_or_else(|| panic!("{guide} lacks {words}"));
    block.lines().map(|line| line.split(" # ").next().unwrap_or(line).trim().to_owned()).collect()
}

/// Returns the first command of the deploying guide that contains `words`.
fn deploying(words: &str) -> String {
    block("deploying", words).into_iter().find(|line| line.contains(words)).expect("a command")
}

struct Host(Systemd);

impl Host {
    fn new(name: &str) -> Host {
        let disk = tempfile::tempdir().expect("a temporary directory");
        let host =
            Host(Systemd { name: format!("woodward-{}-{name}", std::process::id()), _dir: disk });
        host.boot();
        host
    }

    fn boot(&self) {
        let mut args = Vec::new();
        for (from, to) in [(repository(""), "/mnt/checkout"), (program(), "/mnt/woodward")] {
            args.extend(["--bind-ro".to_owned(), format!("{}:{to}", from.display())]);
        }
        for directory in DISK {
            let stored = format!("{}{directory}", self.0._dir.path().display());
            fs::create_dir_all(&stored).expect("a directory");
            args.extend(["--bind".to_owned(), format!("{stored}:{directory}")]);
        }
        let output = self.0.bed("up", args.iter().map(OsStr::new));
        assert!(output.status.success(), "{}", text(&output));

        // The harness boots without logind, which starts the service manager of each user who
        // lingers.
        self.0.sh("chmod 755 /home /usr/local && useradd -m -u 4711 ana");
        self.0.sh("systemctl start systemd-logind systemd-user-sessions");
    }

    /// Runs commands in a login of the user, in the project's directory.
    fn run(&self, commands: &str) -> String {
        self.0.sh(&format!(
            "cat >/run/script <<'END'\ncd shop\n{commands}\nEND\nchmod 644 /run/script; su - ana -c 'sh -e /run/script' 2>&1"
        ))
    }

    fn assert_serves(&self, answer: &str) {
        let response = self.0.sh("curl -sS http://127.0.0.1:8080/");
        assert!(response.starts_with(answer), "expected {answer}: {response}");
    }

    /// Asserts that the shop gives this answer, both now and after a reboot without a login.
    fn assert_serves_across_a_reboot(&self, answer: &str) {
        self.assert_serves(answer);
        let status = self.run("woodward status");
        // After a rollback, a note names the skipped migration. That of the shop accepts every
        // schema.
        let others = status.replace("note: the next start, such as after a reboot, will run", "");
        assert!(!others.contains("note:"), "{status}");
        self.assert_serves_after_a_reboot(answer);
    }

    fn assert_serves_after_a_reboot(&self, answer: &str) {
        self.0.bed("down", ["--timeout", "120"].map(OsStr::new));
        self.boot();
        self.0.wait("cd /; runuser -u ana -- woodward is-up --wait 60s");
        self.assert_serves(answer);
    }
}

/// Makes the running shop start at boot, as the guide to systemd says.
fn start_at_boot(host: &Host) {
    host.0.sh("loginctl enable-linger ana");
    host.run(&block("systemd", "woodward enable")[0]);
}

#[test]
fn the_guides_lead_from_the_installation_to_a_new_password() {
    let host = Host::new("journey");
    host.0.sh("make -C /mnt/checkout install PROGRAM=/mnt/woodward");
    host.0
        .sh("cp -r /mnt/checkout/examples/web-stack /home/ana/shop && chown -R ana /home/ana/shop");
    host.run(r#"sed -i "s|/usr/lib/postgresql/15|$(ls -d /usr/lib/postgresql/* | tail -n 1)|" shop.toml"#);

    // The packages are installed already.
    let start = block("web-stack", "woodward run");
    assert!(start[0].starts_with("sudo apt-get install"));
    assert!(host.run(&start[1..].join("\n")).contains("order 1"));

    start_at_boot(&host);
    host.assert_serves_across_a_reboot("order");

    let release = |name: &str, edit: &str| {
        host.run(&format!(
            "mkdir -p releases/{name}; cp releases/v1/nginx.conf releases/{name}
            sed '{edit}' releases/v1/app.py >releases/{name}/app.py"
        ));
    };
    let database = || host.run("head -n 1 data/db/postmaster.pid");
    let before = database();
    release("v2", r#"s/f"order/f"v2/"#);
    host.run(&[deploying("--dry-run"), deploying("new checkout")].join("\n"));
    assert_eq!(database(), before);
    host.assert_serves_across_a_reboot("v2");

    release("v3", "s/def application/def misspelled/");
    assert!(host.run(&format!("! {}", deploying("--rollback"))).contains("; rolled back"));
    host.assert_serves_across_a_reboot("v2");

    // This release starts, and is found to be wrong only after a reboot.
    release("v3", r#"s/f"order/f"wrong/"#);
    host.run(&deploying("--rollback"));
    host.assert_serves_across_a_reboot("wrong");
    host.run(&[deploying("woodward revisions"), deploying("woodward rollback")].join("\n"));
    host.assert_serves_across_a_reboot("v2");

    let new_password = NEW_PASSWORD.to_owned();
    host.run(&new_password);
    host.assert_serves_across_a_reboot("v2");
    host.run("! psql -w -h $PWD/data -c '' postgres");

    host.run(&[new_password, deploying("--rollback")].join("\n"));
    assert!(
        host.run("! woodward rollback --to 2 --dry-run").contains("older values of PGPASSWORD")
    );
    host.run(&deploying("--environment current"));
    host.assert_serves_across_a_reboot("v2");
}

/// Returns the command that a refused rollback gives for getting the files back.
fn advice(output: &str) -> &str {
    let (_, rest) =
        output.split_once("restore the files with `").unwrap_or_else(|| panic!("{output}"));
    rest.split('`').next().unwrap_or(rest)
}

#[test]
fn the_guide_deploys_code_with_git_pull_and_with_a_switched_link() {
    let host = Host::new("code");
    host.0.sh(
        "make -C /mnt/checkout install PROGRAM=/mnt/woodward && install -d -o ana /home/ana/shop",
    );
    let app = |page: &str| {
        // Each start leaves an upload and a rotated log among the code.
        let data = "d=$(dirname $0); mkdir -p $d/media; mktemp $d/media/XXXXXX; date | gzip >$d/web.log.2.gz; exec 2>>$d/web.log";
        let server = format!(
            "{data}; mkdir -p $HOME/pages; echo {page} >$HOME/pages/index.html; cd $HOME/pages"
        );
        let start =
            if page == "bad" { "exit 1" } else { "exec python3 -m http.server -b 127.0.0.1 8080" };
        format!("'{server}; {start}'")
    };
    let tree = |directory: &str| {
        format!(
            "printf '%s\\n' 'id = \"shop\"' '[[child]]' 'id = \"web\"' 'files = [\"{directory}\"]' \
             'command = [\"sh\", \"${{dir}}/{directory}/serve\"]' 'ready.tcp = \"127.0.0.1:8080\"' >shop.toml"
        )
    };
    let good_bad_and_repaired = |deploy: &dyn Fn(&str) -> String, pages: [&str; 2]| {
        host.run(&deploy(pages[0]));
        host.assert_serves(pages[0]);

        let failed = host.run(&format!("! {{ {}; }}\n! woodward rollback", deploy("bad")));
        host.run(&format!("{}\nwoodward rollback --exact=false", advice(&failed)));
        host.assert_serves(pages[0]);
        let status = host.run("woodward status");
        assert!(status.contains("media/") && !status.contains("boot"), "{status}");
        host.assert_serves_after_a_reboot(pages[0]);

        host.run(&deploy(pages[1]));
        host.assert_serves(pages[1]);
    };

    let git = "git -C ../origin -c user.name=ana -c user.email=ana@example.org";
    let commit = |page: &str| {
        format!("echo {} >../origin/app/serve; {git} add .; {git} commit -qm {page}", app(page))
    };
    host.run(&format!("git init -q ../origin; mkdir ../origin/app; {}", commit("v1")));
    host.run(&format!("git clone -q ../origin .; {}; woodward run -d shop.toml", tree("app")));
    start_at_boot(&host);

    let pull = "git pull && woodward apply shop.toml";
    good_bad_and_repaired(&|page| format!("{}; {pull}", commit(page)), ["v2", "v3"]);

    let uploads = host.run("ls app/media");
    assert!(uploads.lines().count() >= 6, "an upload was lost: {uploads}");

    host.run(&tree("current"));
    let switch = |page: &str| {
        let command = deploying("ln -sfn").replace("v2", page);
        format!("mkdir -p releases/{page}; echo {} >releases/{page}/serve; {command}", app(page))
    };
    good_bad_and_repaired(&switch, ["v4", "v5"]);
}

/// Returns the commands that commit a release of the application with a build step.
fn commit_page(page: &str) -> String {
    let git = "git -C ../origin -c user.name=ana -c user.email=ana@example.org";
    format!("echo {page} >../origin/src/page; {git} add .; {git} commit -qm {page}")
}

/// Turns the guide's tree into one that has the build as a step.
const BUILD_IN_THE_TREE: &str = r#"sed -i 's/"dist"/"-dist"/' notes.toml
printf '%s\n' 'after = ["build"]' '[[child]]' 'id = "build"' 'kind = "oneshot"' 'command = "./build"' \
    'files = ["src"]' 'apply_first = true' >>notes.toml"#;

/// Returns a host whose repository `origin` has the guide's application with a build step, after
/// `edit`.
fn host_with_notes(name: &str, edit: &str) -> Host {
    let host = Host::new(name);
    host.0.sh(
        "make -C /mnt/checkout install PROGRAM=/mnt/woodward && install -d -o ana /home/ana/shop",
    );
    // Without `directories`, woodward cannot know that the cache and the uploads are data.
    host.run(
        r#"git init -q ../origin; cd ../origin; mkdir app src
sed -n '/^id *= "notes"/,/^ready/p' /mnt/checkout/docs/guides/web-stack.md | grep -v ^directories >notes.toml
cp /mnt/checkout/tests/systemd/notes_server.py app/server.py
printf '%s\n' '#!/bin/sh' 'rm -rf dist; cp -r src dist; date +%N >dist/build-id; ! grep unbuildable src/page' >build
chmod +x build
echo '{"name": "notes", "scripts": {"build": "./build"}}' >package.json
echo '{"name": "notes", "lockfileVersion": 3, "packages": {"": {"name": "notes"}}}' >package-lock.json
printf '%s\n' offline=true audit=false update-notifier=false >.npmrc"#,
    );
    host.run(&format!("cd ../origin\n{edit}"));
    host.run(&commit_page("v1"));
    host
}

/// Takes the running release `v1` through good and bad deploys. `deploy` and `back` are shell
/// commands.
fn deploy_notes(host: &Host, file: &str, deploy: &str, back: &str) {
    host.0.sh("loginctl enable-linger ana");
    host.run(&block("systemd", "woodward enable")[0].replace("shop.toml", file));
    host.assert_serves("v1");
    let release = |page: &str, prefix: &str| {
        host.run(&format!("{}\n{prefix} {{ {deploy}; }}", commit_page(page)))
    };
    let go_back_to = |page: &str| {
        host.run(back);
        host.assert_serves(page);
        let revisions = host.run("woodward revisions --json");
        assert!(!revisions.contains("still on disk"), "{revisions}");
        host.run("woodward restart web");
        host.assert_serves(page);
    };

    release("v2", "");
    host.assert_serves("v2");

    release("unbuildable", "!");
    host.run("! woodward rollback");
    host.assert_serves("v2");
    go_back_to("v2");

    release("bad", "!");
    host.run("! woodward rollback");
    go_back_to("v2");

    release("v3", "");
    host.assert_serves("v3");
    release("wrong", "");
    host.assert_serves("wrong");
    host.assert_serves_after_a_reboot("wrong");
    go_back_to("v3");
    host.assert_serves_after_a_reboot("v3");
}

#[test]
fn one_command_deploys_a_commit_and_goes_back() {
    let host = host_with_notes("checkout", "");
    host.run("git clone -q ../origin .; ./build; woodward run -d notes.toml");
    host.0.sh("loginctl enable-linger ana");
    host.run(&block("systemd", "woodward enable")[0].replace("shop.toml", "notes.toml"));
    for page in ["v2", "unbuildable", "bad", "wrong"] {
        host.run(&format!("{}; git -C ../origin tag {page}", commit_page(page)));
    }

    let commands = format!("git fetch && {}", deploying("git checkout"));
    let deploy = |tag: &str| format!("{{ {}; }}", commands.replace("COMMIT", tag));

    host.run(&deploy("wrong"));
    host.assert_serves("wrong");
    for failing in ["unbuildable", "bad"] {
        host.run(&format!("! {}", deploy(failing)));
        host.run(&deploy("v2"));
        host.assert_serves("v2");
    }
    host.assert_serves_after_a_reboot("v2");
}

#[test]
fn an_application_with_a_build_step_is_deployed_with_git_pull() {
    let host = host_with_notes("pull", BUILD_IN_THE_TREE);
    host.run("git clone -q ../origin .; woodward run -d notes.toml");
    let back = "git reset --keep ORIG_HEAD && woodward restart notes/build && woodward rollback --exact=false";
    deploy_notes(&host, "notes.toml", "git pull && woodward apply notes.toml", back);
}

#[test]
fn an_application_with_a_build_step_is_deployed_with_a_link_and_pruning() {
    let host = host_with_notes("link", BUILD_IN_THE_TREE);
    let unpack = "new=$(mktemp -d releases/XXXXXX); git -C ../origin archive HEAD | tar -xC $new; ln -sfn $new current";
    host.run(&format!("mkdir releases; {unpack}; woodward run -d current/notes.toml"));

    let prune = "ls -d releases/* | grep -vxFf previous | xargs rm -rf";
    let deploy =
        format!("readlink current >previous; {prune}; {unpack}; woodward apply current/notes.toml");
    deploy_notes(
        &host,
        "current/notes.toml",
        &deploy,
        "ln -sfn $(cat previous) current && woodward rollback --exact=false",
    );

    // This release has the same files, and the one that runs is deleted afterwards.
    host.run("cp -a current/. releases/copy; old=$(readlink current); ln -sfn releases/copy current; woodward apply; rm -r $old");
    host.assert_serves("v3");
}
