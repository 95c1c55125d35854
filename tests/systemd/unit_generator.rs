//! Tests of woodward as a systemd generator, which turns the trees in /etc into units at boot and
//! at each `daemon-reload`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::support::bed::program;
use crate::systemd::Systemd;

fn tree(id: &str, seconds: u32) -> String {
    format!("id = {id:?}\n[[child]]\nid = \"x\"\ncommand = [\"/bin/sleep\", \"{seconds}\"]\n")
}

#[test]
fn daemon_reload_picks_up_added_changed_and_removed_trees() {
    let bed = Systemd::up(&tree("t", 1001), |_, text| text);
    bed.sh(
        "ln -s /usr/bin/woodward /etc/systemd/system-generators/woodward-generator; systemctl daemon-reload",
    );
    bed.sh("systemctl start t.service");
    bed.wait("pgrep -fx '/bin/sleep 1001'");
    assert_eq!(
        bed.sh("systemctl show t-x.service -P FragmentPath"),
        "/run/systemd/generator/t-x.service"
    );
    assert_eq!(
        bed.sh("systemctl show multi-user.target -P Wants | tr ' ' '\\n' | grep -x t.service"),
        "t.service"
    );
    assert_eq!(bed.sh("systemctl show t.service -P SourcePath"), "/etc/woodward/trees/t.toml");
    bed.sh("sed -i s/1001/1002/ /etc/woodward/trees/t.toml");
    // A broken tree is reported and does not affect the others.
    bed.sh("echo 'id = \"b\" nonsense' > /etc/woodward/trees/b.toml");
    bed.sh("systemctl daemon-reload && systemctl restart t.service");
    bed.wait("pgrep -fx '/bin/sleep 1002'");

    // A typo leaves the previous units in place, however often systemd reloads, so a crash is still
    // restarted.
    bed.sh("echo nonsense >>/etc/woodward/trees/t.toml; systemctl daemon-reload; systemctl daemon-reload");
    // Within a second after the manual restart, the crash would park the service.
    bed.sh("sleep 1; systemctl kill -s KILL t-x");
    bed.wait("[ $(systemctl show -P NRestarts t-x) = 1 ] && pgrep -fx '/bin/sleep 1002'");

    // A removed tree loses its units. Stopping it first is up to the operator.
    bed.sh("systemctl stop t.service; rm /etc/woodward/trees/*.toml; systemctl daemon-reload");
    assert!(!bed.succeeds("systemctl cat t.service") && !bed.succeeds("pgrep -x sleep"));
    // No units are generated if `woodward.service` runs the trees.
    bed.sh("echo 'id = \"w\"' > /etc/woodward/trees/w.toml; systemctl enable woodward.service");
    bed.sh("systemctl daemon-reload");
    assert!(!bed.succeeds("systemctl cat w.service"));
}

/// Runs the generator as systemd does, through a link with the generator's name.
fn generator(trees: &Path, out: &Path) -> Output {
    let name = out.with_file_name("woodward-generator");
    if !name.exists() {
        std::os::unix::fs::symlink(program(), &name).expect("a link can be made");
    }
    let mut command = Command::new(name);
    command.args([out, &out.with_extension("early"), &out.with_extension("late")]);
    command.env("WOODWARD_TREES", trees).output().expect("it starts")
}

#[test]
fn the_generator_is_repeatable_and_reports_broken_trees() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let (trees, out) = (dir.path().join("trees"), dir.path().join("normal"));
    fs::create_dir(&trees).and_then(|()| fs::create_dir(&out)).expect("made");
    fs::write(trees.join("a.toml"), tree("a", 1)).expect("written");
    fs::write(trees.join("c.toml"), tree("c", 1)).expect("written");
    let first = generator(&trees, &out);
    assert!(first.status.success() && first.stderr.is_empty(), "{first:?}");
    let text = |name: &str| fs::read_to_string(out.join(name)).expect("a unit");
    let before = text("a-x.service");
    assert_eq!(
        fs::read_link(out.join("multi-user.target.wants/a.service")).ok(),
        Some("../a.service".into())
    );
    fs::write(trees.join("b.toml"), "id = 1\n").expect("written");
    fs::write(trees.join("d.toml"), tree("a", 2)).expect("written");
    let second = generator(&trees, &out);
    let output = String::from_utf8_lossy(&second.stderr);
    assert_eq!(second.status.code(), Some(1), "{output}");
    assert!(
        output.contains("b.toml:1:")
            && output.contains("another tree already has the unit a.service"),
        "{output}"
    );
    assert_eq!(text("a-x.service"), before);
    assert!(out.join("c.service").exists());
    assert!(!out.with_extension("early").exists() && !out.with_extension("late").exists());
}

fn with_generator(tree: &str) -> Systemd {
    let bed = Systemd::up(tree, |_, text| text);
    bed.sh(
        "ln -s /usr/bin/woodward /etc/systemd/system-generators/woodward-generator; systemctl daemon-reload",
    );
    bed
}

#[test]
fn a_renamed_service_runs_once_and_stops_with_its_tree() {
    let bed = with_generator(&tree("t", 1001));
    let rename = |from: &str, to: &str| {
        bed.sh(&format!("sed -i 's/\"{from}\"/\"{to}\"/' /etc/woodward/trees/t.toml"));
        bed.sh("systemctl daemon-reload; systemctl daemon-reload");
    };
    let runs_only_as = |id: &str| {
        bed.wait(&format!(
            "systemctl -q is-active t-{id} && [ -z \"$(systemctl list-jobs --no-legend)\" ]"
        ));
        assert_eq!(bed.sh("pgrep -cfx '/bin/sleep 1001'"), "1");
    };
    bed.sh("systemctl start t.target");

    // Until the tree is told to change, the old unit is supervised as before.
    rename("x", "y");
    bed.sh("systemctl kill -s KILL t-x");
    bed.wait("[ $(systemctl show -P NRestarts t-x) = 1 ]");
    runs_only_as("x");
    bed.sh("systemctl restart t");
    runs_only_as("y");

    rename("y", "z");
    bed.sh("systemctl start t");
    runs_only_as("z");

    rename("z", "x");
    bed.sh("systemctl stop t");
    assert!(!bed.succeeds("pgrep -x sleep"));
}

#[test]
fn a_running_tree_keeps_its_units_when_woodward_service_takes_over_the_directory() {
    let bed = with_generator(&tree("t", 1001));
    bed.sh("systemctl start t.target; systemctl enable woodward; systemctl daemon-reload; ! systemctl start woodward");
    assert_eq!(bed.sh("pgrep -cfx '/bin/sleep 1001'"), "1");

    bed.sh("systemctl stop t; ! pgrep -x sleep && systemctl daemon-reload && ! systemctl cat t.service");
}

#[test]
fn a_tree_on_a_disk_that_is_mounted_later_starts() {
    let bed = with_generator("include = '/srv/late/t.toml'");
    let mount = "[Mount]\nWhat=/run/disk\nWhere=/srv/late\nOptions=bind";
    bed.sh(&format!("mkdir /run/disk; echo '{}' >/run/disk/t.toml", tree("t", 1001)));
    bed.sh(&format!("echo '{mount}' >/etc/systemd/system/srv-late.mount; systemctl daemon-reload"));
    assert!(!bed.succeeds("systemctl cat t.service"));

    bed.sh("systemctl start multi-user.target");
    bed.wait("pgrep -fx '/bin/sleep 1001'");
    bed.sh("systemctl show -P After t | grep -q srv-late.mount && ! systemctl is-failed woodward-late-t");
}

#[test]
fn a_tree_keeps_its_mode_across_boots() {
    let bed = with_generator(&tree("t", 1001));
    let boot_after = |edit: &str| {
        bed.sh(&format!("cd /etc/woodward/trees; systemctl stop t.service s.service; {edit}"));
        bed.sh("rm /run/systemd/woodward-generator.json; systemctl daemon-reload");
    };
    // `auto` gives a new tree with this key a supervised unit.
    let key = "echo 'stdin = \"open\"'";
    bed.sh(&format!(
        "cd /etc/woodward/trees; (sed '1s/t/s/' t.toml; {key}) >s.toml; systemctl daemon-reload"
    ));
    bed.sh("systemctl start t.service s.service");
    bed.wait("test -s /etc/woodward/trees/.t.mode -a -s /etc/woodward/trees/.s.mode");

    boot_after(&format!("{key} >>t.toml; sed -i /stdin/d s.toml"));
    assert!(
        bed.succeeds("systemctl cat t-x.service") && !bed.succeeds("systemctl cat s-x.service")
    );

    boot_after("echo 'limit.min_uptime = \"1s\"' >>t.toml");
    assert!(bed.succeeds("systemctl cat s.service") && !bed.succeeds("systemctl cat t.service"));
}

#[test]
fn an_upgrade_records_the_mode_of_a_tree_that_an_earlier_release_has_started() {
    let bed = with_generator(&format!("{}\nstdin = \"open\"", tree("t", 1001)));
    bed.sh("systemctl start t.service");
    bed.wait("test -s /etc/woodward/trees/.t.mode");
    bed.sh("rm /etc/woodward/trees/.t.mode; woodward upgrade");

    // Without the key, `auto` would choose native units at the next boot.
    bed.sh("systemctl stop t.service; sed -i /stdin/d /etc/woodward/trees/t.toml");
    bed.sh("rm /run/systemd/woodward-generator.json; systemctl daemon-reload");
    assert!(bed.succeeds("systemctl cat t.service") && !bed.succeeds("systemctl cat t-x.service"));
}
