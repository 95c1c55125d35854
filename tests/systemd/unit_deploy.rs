//! Tests that `units apply`, `install --now` and package upgrades make a real systemd run what is
//! wanted.

use crate::systemd::Systemd;

/// A release works unless `/run/bad-RELEASE` exists. A working process shows as
/// `sleep NUMBER RELEASE`.
const TREE: &str = r#"id = "t"
order = "dependencies"
vars = { release = "1", size = "100" }
[[child]]
id = "db"
command = "sleep 1000 ${size}"
[[child]]
id = "w${n}"
each.n = 2
after = ["db"]
command = ["sh", "-c", "[ ! -e /run/bad-${release} ] || exit 1; echo ready; exec sleep 200${n} ${release}"]
ready.log = "ready"
"#;

struct Host(Systemd);

impl Host {
    fn with(tree: &str) -> Host {
        Host(Systemd::with(tree, |_, _| {}))
    }

    /// Runs a script in the tree's directory, checks its exit status, and returns all its output.
    #[track_caller]
    fn exits(&self, status: u8, script: &str) -> String {
        let output = self.0.sh(&format!("cd /etc/woodward/trees; ({script}) 2>&1; echo exit $?"));
        assert!(output.ends_with(&format!("exit {status}")), "{script}\n{output}");
        output
    }

    #[track_caller]
    fn units(&self, status: u8, arguments: &str) -> String {
        self.exits(status, &format!("woodward units {arguments}"))
    }

    /// Runs a `units` command, and checks its exit status and a part of its output.
    #[track_caller]
    fn prints(&self, status: u8, arguments: &str, text: &str) {
        let output = self.units(status, arguments);
        assert!(output.contains(text), "{arguments} does not print {text}\n{output}");
    }

    /// Returns the PID of the service that sleeps with these arguments.
    fn pid(&self, arguments: &str) -> String {
        let find = format!("pgrep -fx 'sleep {arguments}'");
        self.0.wait(&find);
        self.0.sh(&find)
    }

    /// Builds the next version of the package, and installs it.
    #[track_caller]
    fn upgrade(&self, status: u8, flags: &str) -> String {
        let version = "$(echo >>/run/versions; wc -l </run/versions)";
        self.exits(0, "rm -rf /tmp/out /usr/sbin/policy-rc.d");
        self.units(
            0,
            &format!("package t.toml --deb -o /tmp/out --package-version {version} {flags}"),
        );

        // An empty database is much faster to read than the host's.
        self.exits(
            status,
            "mkdir -p /run/dpkg; dpkg --admindir=/run/dpkg -i --force-depends /tmp/out/*.deb",
        )
    }
}

#[test]
fn a_bad_release_fails_until_the_previous_file_is_applied() {
    for mode in ["native", "supervised"] {
        let host = Host::with(TREE);
        host.units(0, &format!("install t.toml --now --mode {mode}"));
        let untouched = || [host.pid("1000 100"), host.pid("2001 1")];
        let before = untouched();

        host.exits(
            0,
            "touch /run/bad-2; cp t.toml previous.toml; sed -i 's/release = \"1\"/release = \"2\"/' t.toml",
        );
        for _ in 0..2 {
            host.prints(1, "apply t.toml", "t/w0");
        }

        host.units(0, "apply previous.toml");
        host.pid("2000 1");
        assert_eq!(untouched(), before, "{mode}");
    }
}

#[test]
fn an_apply_that_follows_an_interrupted_one_waits_for_the_member_on_trial() {
    let slow = "until [ -e /run/go ]; do sleep 0.1; done";
    let tree = TREE.replace("|| exit 1;", &format!("|| {{ {slow}; exit 1; }};"));
    let host = Host::with(&format!("{tree}ready.within = '1h'\nshutdown = '5m'"));
    host.exits(
        0,
        r"mkdir /etc/systemd/system/t-w0.service.d; touch /run/bad-2
                    printf '[Service]\nExecStopPost=sleep 1\n' >/etc/systemd/system/t-w0.service.d/slow.conf",
    );
    host.units(0, "install t.toml --now --mode native");
    let untouched = host.pid("2001 1");

    // Starts the bad release, and kills the apply when its first member runs.
    let interrupt = || {
        host.exits(
            0,
            "rm -f /run/go; woodward units apply t.toml --var release=2 &
                       until pgrep -f '^sh -c . . -e /run/bad-2'; do sleep 0.1; done; kill -KILL $!; wait",
        )
    };

    // The member is still starting.
    interrupt();
    let output = host.exits(1, "{ sleep 3; touch /run/go; } & woodward units apply t.toml");
    assert!(output.contains("cannot start t-w0.service"), "{output}");
    // Until the member is parked, an apply of the same release only awaits that attempt.
    host.0.wait("systemctl is-failed t-w0");

    // The member has exited, and is about to be parked.
    interrupt();
    host.exits(
        0,
        "touch /run/go; while systemctl show -P MainPID t-w0 | grep -qv '^0$'; do sleep 0.05; done",
    );
    host.units(0, "apply t.toml --var release=1");
    host.pid("2000 1");
    assert_eq!(host.pid("2001 1"), untouched);
}

#[test]
fn a_failed_apply_prints_the_end_of_the_journal() {
    let script = "seq 30; echo release ${release}; [ ${release} = 1 ] || exec sleep 1; touch /run/up; exec sleep 1000";
    let child =
        format!("id = 'a'\ncommand = ['sh', '-c', '{script}']\nready.exec = 'test -e /run/up'\n");
    let host = Host::with(&format!("id = 't'\nvars.release = '1'\n[[child]]\n{child}"));
    host.units(0, "install t.toml --now --mode native");

    host.exits(0, "rm /run/up");
    let output = host.units(1, "apply t.toml --var release=2");
    assert!(output.contains("Failed with result") && !output.contains("\n  2\n"), "{output}");
}

#[test]
fn a_first_start_fails_until_its_cause_is_removed() {
    let parks = "limit = { intensity = 0, period = '1h', exhausted = 'park' }";
    let gives_up = "backoff = false\nlimit.exhausted = 'escalate'";

    for (mode, keys) in [("supervised", parks), ("native", parks), ("native", gives_up)] {
        let host = Host::with(&format!("{TREE}{keys}"));
        host.exits(0, "touch /run/bad-1");
        host.units(1, &format!("install t.toml --now --mode {mode}"));
        if keys == gives_up {
            host.0.wait("systemctl is-failed t");
        }
        host.units(1, "apply t.toml");
        host.0.wait(super::units::bed::AT_REST);

        host.exits(0, "rm /run/bad-1");
        host.units(0, "apply t.toml");
        host.pid("2001 1");
    }
}

#[test]
fn a_tree_that_its_essential_service_has_ended_is_started_again() {
    let tree = TREE.replace("id = \"db\"", "id = 'db'\nessential = true\nrestart = 'temporary'");
    let host = Host::with(&format!("{tree}restart = 'temporary'"));
    host.exits(0, "touch /run/bad-1");
    host.units(1, "install t.toml --now --mode native");
    host.exits(0, "kill -KILL $(systemctl show -P MainPID t-db)");
    host.0.wait("[ $(systemctl is-active t) = inactive ] || systemctl is-failed t");

    host.units(0, "apply t.toml --var release=2");
    host.pid("2000 2");
}

#[test]
fn a_service_whose_dependency_is_stopped_keeps_running() {
    let host = Host::with(TREE);
    host.units(0, "install t.toml --now");
    let worker = host.pid("2000 1");

    host.exits(0, "systemctl stop t-db");
    host.prints(0, "apply t.toml", "warning: t/db is stopped");
    host.prints(1, "apply t.toml --var release=2", "systemctl start t-db.service");
    assert_eq!(host.pid("2000 1"), worker);

    host.units(0, "install t.toml --now --var release=2");
    host.pid("2001 2");
}

#[test]
fn a_corrected_environment_file_reaches_a_parked_service() {
    let app = "[[child]]\nid = 'app'\ncommand = ['sh', '-c', '[ $TIME != never ] && echo ready && exec sleep 3000 $TIME']\n\
               ready.log = 'ready'\nenvironment_file = '/etc/app.env'\n\
               limit = { intensity = 0, period = '1h', exhausted = 'park' }";
    let host = Host::with(&format!("{TREE}{app}"));
    host.exits(
        0,
        "echo TIME=never >/etc/app.env; woodward units install t.toml && systemctl start t.target",
    );
    host.0.wait("systemctl is-failed t-app");

    // The parked service fails an apply that has nothing else to do, but not the release of another
    // service.
    host.units(1, "apply t.toml");
    host.prints(0, "apply t.toml --var size=6", "warning: t/app");

    host.exits(0, "sleep 0.1; echo TIME=5 >/etc/app.env; echo TIME=6 >/etc/other.env");
    host.units(0, "apply t.toml --var size=7");
    host.pid("3000 5");

    host.exits(0, "sed -i s/app.env/other.env/ t.toml");
    host.units(0, "apply t.toml");
    host.pid("3000 6");
}

#[test]
fn options_stay_in_effect_until_they_are_changed() {
    let host = Host::with(TREE);
    host.units(0, "install t.toml --now --prefix prod- --var size=7");
    let database = host.pid("1000 7");

    // The apply finds the files up to date, and the processes not.
    host.units(0, "install t.toml --var release=2");
    host.pid("2001 1");
    host.units(0, "apply t.toml");
    host.pid("2001 2");
    host.units(0, "check t.toml -o /etc/systemd/system");

    host.prints(1, "install t.toml --prefix test-", "running as prod-t.service");
    assert_eq!(host.pid("1000 7"), database);
    host.units(0, "apply t.toml --unset size");
    host.pid("1000 100");
}

#[test]
fn the_mode_of_a_running_tree_changes_only_on_request() {
    let host = Host::with(TREE);
    host.units(0, "install t.toml --now --var release=1");
    host.exits(0, "echo 'console = true' >>t.toml");
    host.prints(78, "apply t.toml", "--mode auto");
    host.units(0, "apply t.toml --mode auto");

    host.exits(0, "woodward apply t.toml --var release=5");
    let worker = host.pid("2001 5");
    host.units(0, "apply t.toml --var size=7");
    assert_eq!(host.pid("2001 5"), worker, "the operator's variable stays");

    host.exits(0, "sed -i /console/d t.toml");
    host.units(0, "apply t.toml --mode native");
    assert_eq!(host.pid("1000 7"), host.0.sh("systemctl show -P MainPID t-db"));
}

#[test]
fn an_upgrade_restarts_the_users_of_a_changed_file() {
    let child =
        |id: &str| format!("[[child]]\nid = '{id}'\ncommand = 'sh {id}.sh'\nready.log = 'ready'\n");
    let tree =
        format!("id = 't'\ndefaults.working_directory = '${{dir}}'\n{}{}", child("a"), child("b"));

    for mode in ["--mode native", "--mode supervised"] {
        let host = Host::with(&tree);
        let release = |id: &str, time: u32| {
            host.exits(0, &format!("echo 'echo ready; exec sleep {time}' >{id}.sh"))
        };
        release("a", 1001);
        release("b", 2001);
        host.upgrade(0, mode);
        let unchanged = host.pid("1001");

        host.exits(0, "echo 'exit 1' >b.sh");
        host.upgrade(1, mode);
        host.exits(1, "dpkg --admindir=/run/dpkg --force-depends --configure -a");

        release("b", 2002);
        host.upgrade(0, mode);
        host.pid("2002");
        assert_eq!(host.pid("1001"), unchanged, "{mode}");
    }
}

#[test]
fn an_apply_overrides_a_package_until_its_units_are_removed() {
    let host = Host::with(TREE);
    host.upgrade(0, "--mode native");

    let output = host.units(0, "apply t.toml --mode native --var release=2");
    assert!(output.contains("override the units in /usr/lib/systemd/system"), "{output}");
    let worker = host.pid("2000 2");

    let output = host.upgrade(1, "--mode native --var release=3");
    assert!(output.contains("woodward units remove t"), "{output}");
    assert_eq!(host.pid("2000 2"), worker);

    host.units(0, "remove t");
    host.upgrade(0, "--mode native --var release=3");
    host.exits(0, "systemctl enable --now t.service");
    host.pid("2000 3");
}

#[test]
fn an_upgrade_stops_nothing_while_an_external_child_is_down() {
    let external = "kind = 'external'\nready.exec = 'test ! -e /run/away'";
    let tree = TREE.replace("command = \"sleep 1000 ${size}\"", external);
    let host = Host::with(&tree);
    host.upgrade(0, "--mode native");
    let worker = host.pid("2000 1");

    host.exits(0, "touch /run/away; systemctl stop t-db; systemctl start --no-block t-db");
    let output = host.upgrade(1, "--mode native --var release=2");
    assert!(output.contains("timed out waiting for t/db"), "{output}");
    assert_eq!(host.pid("2000 1"), worker);

    // The units of the next version equal those that never ran.
    host.exits(0, "rm /run/away; systemctl start t-db");
    host.upgrade(0, "--mode native --var release=2");
    host.pid("2001 2");
}

#[test]
fn a_package_has_the_code_and_the_listed_files_but_no_data() {
    let host = Host::with(
        "id = 't'\nenvironment = { STORE = '${dir}/data', PAGES = '${dir}/pages', DB = '${dir}/shop.db' }\n\
         [[child]]\nid = 'app'\ncommand = 'python3 app.py'\nworking_directory = '${dir}'\ndirectories = ['data']",
    );
    host.exits(0, "mkdir data pages; touch app.py util.py shop.db data/orders pages/index");
    let files = |flags: &str| {
        let printed = host.units(0, &format!("package t.toml --deb -o /tmp/out {flags}"));
        let listed = host
            .0
            .sh("dpkg -c /tmp/out/*.deb | sed -n 's|^-.*/share/woodward-tree-t/||p' | sort; rm -r /tmp/out");
        assert!(
            listed.lines().all(|file| printed.contains(&format!("woodward-tree-t/{file}\n"))),
            "{printed}"
        );
        listed.replace("\nwoodward-package.json", "").replace('\n', " ")
    };

    host.prints(78, "package t.toml --deb", "--include pages");
    assert_eq!(files("--exclude pages"), "app.py t.toml");
    assert_eq!(files("--include ."), "app.py pages/index t.toml util.py");
    assert_eq!(files("--include pages,shop.db"), "app.py pages/index shop.db t.toml");
    host.units(1, "package t.toml --deb --include missing");
    host.units(64, "package t.toml --deb --include /etc/hosts");
}

#[test]
fn an_essential_service_that_cannot_start_stops_its_tree_unless_it_is_on_trial() {
    let tree = TREE.replace("each.n = 2", "each.n = 1\nessential = true");

    for keys in [
        "restart = 'temporary'",
        "restart = 'temporary'\nworking_directory = '/run/release'",
        "limit = { intensity = 0, period = '1h', exhausted = 'park' }",
    ] {
        let host = Host::with(&format!("{tree}{keys}"));
        host.exits(0, r#"echo 'alert_command = "touch /run/alerted"' >../woodward.toml"#);
        host.exits(0, "touch /run/bad-1 /run/bad-3");
        host.units(1, "install t.toml --now --mode native");
        host.0.wait("[ $(systemctl is-active t) = inactive ] && ! systemctl is-active t-db");
        host.0.wait("[ -e /run/alerted ]");

        host.exits(0, "mkdir /run/release");
        host.units(0, "apply t.toml --var release=2");
        let db = host.pid("1000 100");

        host.units(1, "apply t.toml --var release=3");
        host.0.wait(
            "systemctl is-failed t-w0 && ! systemctl list-jobs --no-legend | grep -q service",
        );
        assert_eq!(host.pid("1000 100"), db, "{keys}");
    }
}

#[test]
fn a_package_changes_the_mode_only_on_request() {
    let host = Host::with(TREE);
    host.upgrade(0, "");
    let database = host.pid("1000 100");

    host.exits(0, "echo 'cpu_weight = 200' >>t.toml");
    host.upgrade(0, "");
    host.exits(0, "echo 'console = true' >>t.toml");
    let output = host.upgrade(1, "");
    assert!(output.contains("--mode native"), "{output}");
    assert_eq!(host.0.sh("systemctl show -P MainPID t-db"), database);

    host.upgrade(0, "--mode auto");
    host.exits(0, "sed -i /console/d t.toml");
    let output = host.upgrade(1, "");
    assert!(output.contains("--mode supervised"), "{output}");
}

#[test]
fn an_apply_explains_a_rename_and_a_lack_of_permission() {
    let host = Host::with(TREE);
    host.exits(0, "chmod a+rx . && chmod a+r t.toml");
    let as_nobody = "setpriv --reuid=nobody --regid=daemon --clear-groups woodward units";
    let output = host.exits(77, &format!("{as_nobody} apply t.toml"));
    assert!(output.contains("--user-scope") && !output.contains("nothing changes"), "{output}");

    host.exits(0, "sed -i 's/^id = \"db\"/&\\nmemory_max = \"1G\"/' t.toml");
    let generate = "generate t.toml --host elsewhere 2>/dev/null";
    assert_eq!(host.exits(0, &format!("{as_nobody} {generate}")), host.units(0, generate));

    host.prints(0, "apply t.toml", "only files change");
    host.exits(0, "mkdir /etc/systemd/system/t-db.service.d; sed -i 's/\"db\"/\"store\"/' t.toml");
    host.prints(0, "apply t.toml", "t-db.service.d no longer applies");

    host.exits(0, "sed -i '1s/t/u/' t.toml");
    host.prints(1, "apply t.toml", "is installed as t");
}
