//! Tests that `woodward units apply` does exactly what it predicts, on a real systemd.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::systemd::Systemd;

const FLAGS: &str = "--mode native --dir /etc/woodward/trees --program /usr/bin/woodward";

fn child(id: &str, more: &str) -> String {
    format!("[[child]]\nid = {id:?}\ncommand = [\"sleep\", \"1000\"]\nbackoff = false\n{more}\n")
}

fn tree(children: &[String]) -> String {
    format!("id = \"t\"\nstrategy = \"rest_for_one\"\n{}", children.concat())
}

/// One booted systemd on which the tree is changed repeatedly.
struct ApplyFixture {
    bed: Systemd,
}

impl ApplyFixture {
    fn write(&self, text: &str) {
        self.bed.sh(&format!("cat > /etc/woodward/trees/t.toml <<'END'\n{text}\nEND"));
    }

    fn apply(&self, flags: &str) -> BTreeMap<String, String> {
        let output = self
            .bed
            .sh(&format!("woodward units apply /etc/woodward/trees/t.toml {FLAGS} {flags} --json"));
        let output: Vec<Value> = serde_json::from_str(&output).expect("an array");
        let text = |value: &Value| value.as_str().expect("text").to_owned();
        output.iter().map(|row| (text(&row["unit"]), text(&row["what"]))).collect()
    }

    /// Returns the main PID of each running unit of the tree, once all jobs are done. systemctl
    /// does not wait for propagated restarts.
    fn main_pids(&self) -> BTreeMap<String, String> {
        self.bed.wait("! systemctl list-jobs --no-legend | grep -q '[.]service'");
        let shown = self.bed.sh("systemctl show -p Id -p MainPID 't*.service'");
        let value = |line: &str| line.split_once('=').map(|(_, value)| value.to_owned());
        let blocks =
            shown.split("\n\n").map(|block| block.lines().filter_map(value).collect::<Vec<_>>());
        let pairs = blocks.filter_map(|pair| {
            let id = pair.iter().find(|word| word.ends_with(".service"))?;
            Some((id.clone(), pair.iter().find(|word| *word != id)?.clone()))
        });
        pairs.filter(|(_, pid)| pid != "0").collect()
    }

    /// Changes the tree, and checks that the dry run, the real apply and the actual PIDs all agree
    /// on which units restart, start and stop.
    fn check(&self, children: &[String], restarts: &str, starts: &str, stops: &str) {
        self.write(&tree(children));
        let before = self.main_pids();
        let dry = self.apply("--dry-run");
        assert_eq!(self.main_pids(), before, "a dry run does nothing");
        assert_eq!(self.apply(""), dry);
        let after = self.main_pids();
        let of = |what: &str| {
            let names =
                dry.iter().filter(|(name, output)| *output == what && name.ends_with(".service"));
            names.map(|(name, _)| name.trim_end_matches(".service")).collect::<Vec<_>>().join(" ")
        };
        let foretold = [of("restarts"), of("starts"), of("stops")];
        let done = |happened: &dyn Fn(Option<&String>, Option<&String>) -> bool| {
            let names: std::collections::BTreeSet<&String> =
                before.keys().chain(after.keys()).collect();
            let names =
                names.into_iter().filter(|name| happened(before.get(*name), after.get(*name)));
            names.map(|name| name.trim_end_matches(".service")).collect::<Vec<_>>().join(" ")
        };
        let done = [
            done(&|old, new| old.is_some() && new.is_some() && old != new),
            done(&|old, new| old.is_none() && new.is_some()),
            done(&|old, new| old.is_some() && new.is_none()),
        ];
        assert_eq!(foretold, [restarts, starts, stops], "{dry:?}");
        assert_eq!(done, foretold, "{before:?}\n{after:?}");
        assert!(self.apply("").is_empty(), "once more changes nothing");
    }
}

#[test]
fn exactly_the_predicted_units_restart_start_and_stop() {
    let bed = Systemd::with(&tree(&[child("a", ""), child("b", ""), child("c", "")]), |_, _| {});
    let applied = ApplyFixture { bed };
    // For a stopped tree, only the files are written.
    applied.apply("");
    assert!(applied.main_pids().is_empty());
    applied.apply("--now");
    assert_eq!(
        applied.main_pids().keys().map(String::as_str).collect::<Vec<_>>(),
        ["t-a.service", "t-b.service", "t-c.service", "t.service"]
    );
    let [a, c] = ["a", "c"].map(|id| child(id, ""));
    let with = |id: &str, more: &str| child(id, more);
    let b2 = with("b", "environment = { X = \"1\" }");
    applied.check(&[a.clone(), b2.clone(), c.clone()], "t-b t-c", "", "");
    // These changes take effect without a restart.
    let b3 = with("b", "environment = { X = \"1\" }\nshutdown = \"2s\"\ndescription = \"second\"");
    applied.check(&[a.clone(), b3.clone(), c.clone()], "", "", "");
    // Insert a child in the middle, then remove another.
    let n = with("n", "");
    applied.check(&[a.clone(), b3.clone(), n.clone(), c.clone()], "", "t-n", "");
    applied.check(&[b3.clone(), n.clone(), c.clone()], "", "", "t-a");
    // Add one child and change another in the same apply.
    let n2 = with("n", "environment = { X = \"1\" }");
    applied.check(&[a.clone(), b3, n2, c], "t-c t-n", "t-a", "");
    applied.bed.sh("systemctl stop t");
    assert!(applied.main_pids().is_empty());
}

#[test]
fn the_next_apply_finishes_the_restarts_of_an_interrupted_one() {
    let [a, b] = ["a", "b"].map(|id| child(id, ""));
    let applied = ApplyFixture { bed: Systemd::with(&tree(&[a.clone(), b]), |_, _| {}) };
    applied.apply("--now");
    let before = applied.main_pids();
    applied.write(&tree(&[a, child("b", "environment = { X = \"1\" }")]));
    let refuses = "#!/bin/sh\n[ $1 != daemon-reload ] || exit 1\nexec /usr/bin/systemctl \"$@\"";
    applied.bed.sh(&format!(
        "mkdir /tmp/bin; printf '%s' '{refuses}' > /tmp/bin/systemctl; chmod +x /tmp/bin/systemctl
         ! PATH=/tmp/bin:$PATH woodward units apply /etc/woodward/trees/t.toml {FLAGS}"
    ));
    assert_eq!(applied.main_pids(), before);
    assert_eq!(
        applied.apply(""),
        BTreeMap::from([("t-b.service".to_owned(), "restarts".to_owned())])
    );
    let after = applied.main_pids();
    assert_eq!(after["t-a.service"], before["t-a.service"]);
    assert_ne!(after["t-b.service"], before["t-b.service"]);
    assert!(applied.apply("").is_empty());
}

#[test]
fn install_and_apply_finish_even_if_standard_output_is_closed() {
    let applied = ApplyFixture { bed: Systemd::with(&tree(&[child("a", "")]), |_, _| {}) };
    // The pipe's reader is already closed when the command starts.
    let unread = |verb: &str, flags: &str| {
        let command = format!("woodward units {verb} /etc/woodward/trees/t.toml {FLAGS} {flags}");
        applied.bed.sh(&format!(
            "rm -f /tmp/gone; mkfifo /tmp/gone; exec 3<>/tmp/gone 4>/tmp/gone 3<&-; {command} >&4"
        ));
    };
    unread("install", "--now --json");
    let before = applied.main_pids();
    assert!(before.contains_key("t-a.service"), "{before:?}");
    applied.write(&tree(&[child("a", "environment = { X = \"1\" }")]));
    unread("apply", "");
    assert_ne!(applied.main_pids()["t-a.service"], before["t-a.service"]);
}

#[test]
fn the_services_of_a_supervised_unit_are_deployed_as_a_revision() {
    let a = child("a", "");
    let applied =
        ApplyFixture { bed: Systemd::with(&tree(&[a.clone(), child("b", "")]), |_, _| {}) };
    let (bed, command) =
        (&applied.bed, "woodward units apply /etc/woodward/trees/t.toml --mode supervised");
    bed.sh(&format!("{command} --now"));
    let pids = || ["t/a", "t/b"].map(|path| bed.pid(path));
    let before = pids();
    applied.write(&tree(&[a.clone(), child("b", "environment = { X = \"1\" }")]));
    let plan = bed.sh(&format!("{command} --dry-run"));
    assert!(plan.contains("deploys   t.service  its services change: stay 1, restart 1"), "{plan}");
    assert_eq!(pids(), before);
    assert_eq!(bed.sh(command), plan);
    assert_eq!(bed.pid("t/a"), before[0]);
    bed.sh(&format!("grep -qz X=1 /proc/{}/environ", bed.pid("t/b")));
    assert!(bed.sh(command).contains("nothing changes"));
    bed.sh("woodward rollback t");
    bed.sh(&format!("! grep -qz X=1 /proc/{}/environ", bed.pid("t/b")));

    applied.write(&tree(&[
        a,
        "[[child]]\nid = \"b\"\ncommand = \"sh -c 'echo no license; exit 3'\"".to_owned(),
    ]));
    let output = bed.sh(&format!("{command} 2>&1; echo exit $?"));
    assert!(output.contains("no license") && output.ends_with("exit 1"), "{output}");
}

const APPLY: &str = "woodward units apply /etc/woodward/trees/t.toml";

#[test]
fn a_failed_migration_leaves_the_old_release_of_a_supervised_unit_running() {
    let text = r#"id = "t"
order = "dependencies"
vars.release = "1"
[[child]]
id          = "migrate"
kind        = "oneshot"
apply_first = true
command     = ["test", "${release}", "!=", "2"]
[[child]]
id      = "web"
after   = ["migrate"]
command = ["sleep", "100${release}"]
"#;
    let bed = Systemd::with(text, |_, _| {});
    bed.sh(&format!("{APPLY} --now"));
    let (keeper, web) = (|| bed.sh("systemctl show -P MainPID t"), || bed.pid("t/web"));
    let before = (keeper(), web());
    bed.sh(&format!("! {APPLY} --var release=2 && ! grep release=2 /etc/systemd/system/t.service"));
    assert_eq!((keeper(), web()), before);
    bed.sh(&format!("{APPLY} --var release=3 && grep release=3 /etc/systemd/system/t.service"));
    assert_eq!((keeper(), bed.sh("pgrep -fx 'sleep 1003'")), (before.0, web().to_string()));
}

#[test]
fn native_services_follow_their_environment_files_and_a_bad_release_fails() {
    let b = |command: &str| {
        let keys =
            "backoff = false\nlimit = { intensity = 1, period = \"1h\", exhausted = \"park\" }";
        format!(
            "[[child]]\nid = \"b\"\ncommand = {command:?}\nenvironment_file = \"/etc/b.env\"\n{keys}\n"
        )
    };
    let applied = ApplyFixture { bed: Systemd::with(&tree(&[child("a", "")]), |_, _| {}) };
    let (bed, good) = (&applied.bed, [child("a", ""), b("sleep 1000")]);
    bed.sh("printf 'X=1\\nY=1\\n' >/etc/b.env");
    applied.write(&tree(&good));
    applied.apply("--now");
    for (edit, restarts) in [("s/none//", ""), ("s/X=1/X=2/", "t-b"), ("/Y=/d", "t-b")] {
        bed.sh(&format!("sed -i {edit} /etc/b.env"));
        applied.check(&good, restarts, "", "");
    }

    // The probe keeps the service from counting as up, however late it exits.
    applied.write(&tree(&[child("a", ""), b("false") + "ready.file = \"/run/never\""]));
    let output = bed.sh(&format!("{APPLY} 2>&1; echo exit $?"));
    assert!(output.contains("cannot start t-b.service") && output.ends_with("exit 1"), "{output}");
    bed.wait(
        "[ $(systemctl is-active t-b) = failed ] && [ -z \"$(systemctl list-jobs --no-legend)\" ]",
    );
    applied.check(&good, "", "t-b", "");
}

#[test]
fn an_installation_keeps_its_mode_until_another_is_requested() {
    let bed = crate::support::bed::Bed::new();
    let install = |keys: &str, flags: &[&str]| {
        bed.write("t.toml", &tree(&[child("a", keys)]));
        bed.client_ok(
            &[&["units", "install", "t.toml", "--root", &*bed.path().to_string_lossy()], flags]
                .concat(),
        );
        if bed.path().join("etc/systemd/system/t-a.service").exists() {
            "native"
        } else {
            "supervised"
        }
    };
    assert_eq!(install("", &["--mode", "supervised"]), "supervised");
    assert_eq!(install("", &[]), "supervised");
    assert_eq!(install("console = true", &["--mode", "auto"]), "supervised");
    assert_eq!(install("", &[]), "supervised");
    assert_eq!(install("", &["--mode", "auto"]), "native");
}

#[test]
fn an_apply_leaves_the_marked_units_of_others_alone() {
    let release = |number: u32| {
        let keys = format!("environment = {{ X = \"{number}\" }}");
        [child("a", ""), child("b", &keys), child("c", &keys)]
    };
    let applied = ApplyFixture { bed: Systemd::with(&tree(&release(1)), |_, _| {}) };
    applied.apply("--now");

    applied
        .bed
        .sh("systemd-run -u other sleep 1000; systemctl set-property --runtime other Markers=+needs-restart");
    let other = || applied.bed.sh("systemctl show -p InvocationID,Markers other");
    let before = other();

    applied.check(&release(2), "t-b t-c", "", "");
    assert_eq!(other(), before);
}

#[test]
fn the_repair_of_a_failed_release_leaves_no_restart_pending() {
    // The start of the one-shot restarts the services that wait for it, while the apply is marking
    // them.
    let release = |keys: &str| {
        let migration =
            format!("[[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = 'sleep 1'\n{keys}\n");
        tree(&[migration, child("a", ""), child("b", ""), child("c", ""), child("d", "")])
    };
    let applied = ApplyFixture { bed: Systemd::with(&release(""), |_, _| {}) };
    applied.apply("--now");

    applied.write(&release("user = 'missing'"));
    applied.bed.sh(&format!("! woodward units apply /etc/woodward/trees/t.toml {FLAGS}"));
    applied.bed.wait(
        "[ $(systemctl list-units --no-legend --state=activating 't-?.service' | wc -l) = 4 ]",
    );

    applied.write(&release(""));
    applied.apply("");
    assert_eq!(applied.apply("--dry-run"), BTreeMap::new());
}

#[test]
fn a_new_schedule_does_not_run_a_job_for_a_time_that_has_passed() {
    for late in ["", "schedule.late = \"1d\""] {
        let job = "[[child]]\nid = \"job\"\nkind = \"oneshot\"\ncommand = \"touch /run/ran\"\nschedule.at = \"${at}\"";
        let bed = Systemd::with(
            &format!("id = \"t\"\nvars.at = \"2099-01-01 00:00\"\n{job}\n{late}"),
            |_, _| {},
        );
        bed.sh(&format!("{APPLY} --mode native --now"));

        bed.sh(&format!("sleep 1; at=$(date +%T); sleep 1; {APPLY} --var at=$at"));
        bed.wait("woodward status | grep -q 'next run in'");
        assert_eq!(
            bed.sh("systemctl show -P InactiveExitTimestampMonotonic t-job.service"),
            "0",
            "{late}"
        );
    }
}

#[test]
fn needrestart_is_told_to_skip_the_placeholders_and_not_the_services() {
    let external =
        "[[child]]\nid = \"db\"\nkind = \"external\"\nready.file = \"/etc/passwd\"\n".to_owned();
    let bed = Systemd::with(&tree(&[external, child("a", "")]), |_, _| {});
    bed.sh(&format!("mkdir -p /etc/needrestart/conf.d; {APPLY} --mode native"));

    // needrestart evaluates the file in the same way.
    let skipped = r#"perl -e 'use strict; our %nrconf; eval do { local (@ARGV, $/) = "/etc/needrestart/conf.d/woodward.conf"; <> };
        die $@ if $@; for my $unit (qw(t.service t-db.service t-a.service)) { print "$unit " if grep { $unit =~ $_ } @{ $nrconf{blacklist_rc} } }'"#;
    assert_eq!(bed.sh(skipped), "t.service t-db.service");
}

#[test]
fn a_program_that_a_services_user_cannot_execute_causes_a_warning() {
    let bed = Systemd::with(
        &tree(&[child("a", "user = \"nobody\"\nready.file = \"/run/up\"")]),
        |_, _| {},
    );
    let apply = |flags: &str| bed.sh(&format!("{APPLY} --mode native --dry-run {flags} 2>&1"));
    assert!(!apply("").contains("203"));

    bed.sh("mkdir -m 700 /run/private; install /bin/true /run/private/woodward");
    let output = apply("--program /run/private/woodward");
    assert!(output.contains("as nobody, who has no access to /run/private"), "{output}");
}

#[test]
fn a_package_that_is_rebuilt_with_another_variable_is_newer() {
    let bed = Systemd::with(
        "id = \"t\"\nvars.n = \"1\"\n[[child]]\nid = \"a\"\ncommand = \"sleep ${n}\"",
        |_, _| {},
    );
    let build = |value: u32| {
        let file = format!(
            "woodward units package /etc/woodward/trees/t.toml --deb -o /run/out --var n={value}"
        );
        bed.sh(&format!("dpkg-deb --field $({file} | tail -n 1) Version"))
    };

    let [first, second] = [2, 1].map(build);
    bed.sh(&format!("dpkg --compare-versions {second} gt {first}"));
}

#[test]
fn unrelated_imports_get_different_ids() {
    let bed = crate::support::bed::Bed::new();
    for name in ["mail", "wiki"] {
        bed.write(&format!("{name}.service"), "[Service]\nExecStart=/bin/sleep 1000\n");
        let tree = bed.client_ok(&["units", "import", &format!("./{name}.service")]);
        assert!(tree.contains(&format!("\"{name}-units\"")), "{tree}");
    }
}
