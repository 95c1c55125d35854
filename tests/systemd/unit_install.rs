//! Tests of `units install` and `units remove` on a real systemd.

use crate::systemd::Systemd;

const TREE: &str = r#"
id       = "t"
strategy = "rest_for_one"

[[child]]
id      = "first"
command = ["/bin/sleep", "1001"]

[[child]]
id      = "second"
command = ["/bin/sleep", "1002"]

[[child]]
id      = "third"
command = ["/bin/sleep", "1003"]
"#;

/// Boots a host that enables units by default, as Debian does.
fn up() -> Systemd {
    let bed = Systemd::up(TREE, |_, text| text);
    bed.sh("rm -r /etc/systemd/system-preset");
    bed
}

const INSTALL: &str = "woodward units install /etc/woodward/trees/t.toml --mode native";

#[test]
fn an_installed_tree_runs_and_its_removal_leaves_nothing() {
    let bed = up();
    let everything = "find /etc/systemd /run/systemd/system /run/woodward-units/* | sort";
    let before = bed.sh(&format!("{everything}; true"));
    let output = bed.sh(&format!("{INSTALL} --now"));
    assert!(output.ends_with("t.service: enabled; running"), "{output}");
    bed.wait("pgrep -fx '/bin/sleep 1003'");
    assert!(bed.succeeds("test -L /etc/systemd/system/multi-user.target.wants/t.service"));
    assert!(bed.succeeds("systemctl cat t-first.service | grep -q Generated"));
    // A second install changes no file and restarts nothing.
    let pid = bed.sh("pgrep -fx '/bin/sleep 1001'");
    bed.sh(&format!("{INSTALL} 2>&1 | grep ' 0 new, 0 changed, 0 removed'"));
    assert_eq!(bed.sh("pgrep -fx '/bin/sleep 1001'"), pid);

    bed.sh("mkdir /etc/systemd/system/t-second.service.d /etc/systemd/system/t-third.service.d");
    bed.sh("echo '[Service]' > /etc/systemd/system/t-third.service.d/mine.conf");
    let output = bed.sh("woodward units remove /etc/woodward/trees/t.toml");
    assert!(output.contains("t-third.service.d was kept"), "{output}");
    bed.sh("rm -r /etc/systemd/system/t-third.service.d");
    assert!(!bed.succeeds("pgrep -x sleep"), "{}", bed.sh("ps ax"));
    bed.wait("! systemctl list-units --all --plain --no-legend 't.*' 't-*' | grep .");
    assert_eq!(bed.sh(&format!("{everything}; true")), before);
}

#[test]
fn removing_a_child_stops_and_deletes_only_its_unit() {
    let bed = up();
    bed.sh(&format!("{INSTALL} --now"));
    bed.wait("pgrep -fx '/bin/sleep 1003'");
    let third = bed.sh("pgrep -fx '/bin/sleep 1003'");
    bed.sh("sed -i 's/\"second\"/\"other\"/' /etc/woodward/trees/t.toml");
    let output = bed.sh(&format!("{INSTALL} 2>&1"));
    assert!(!output.contains(" 0 removed"), "{output}");
    assert!(
        !bed.succeeds("pgrep -fx '/bin/sleep 1002'")
            && !bed.succeeds("systemctl cat t-second.service")
    );
    assert_eq!(
        bed.sh("pgrep -fx '/bin/sleep 1003'"),
        third,
        "rest_for_one says nothing of a removal"
    );
}

#[test]
fn host_presets_decide_whether_a_tree_starts_at_boot() {
    let bed = up();
    bed.sh("mkdir -p /etc/systemd/system-preset; echo 'disable t.service' > /etc/systemd/system-preset/10-t.preset");
    let output = bed.sh(INSTALL);
    assert!(output.contains("t.service: not enabled"), "{output}");
    assert!(!bed.succeeds("test -e /etc/systemd/system/multi-user.target.wants/t.service"));
    // A unit that was enabled manually stays enabled.
    bed.sh("systemctl enable t.service");
    assert!(bed.sh(INSTALL).contains("t.service: enabled"));
    // With a manually edited unit, nothing is stopped or removed.
    bed.sh("systemctl start t.service; echo '# mine' >> /etc/systemd/system/t-first.service");
    let output = bed.sh("! woodward units remove t 2>&1");
    assert!(output.contains("t-first.service: it was edited manually"), "{output}");
    assert!(
        bed.succeeds("systemctl -q is-active t.service")
            && bed.succeeds("test -e /etc/systemd/system/t.service")
    );
    bed.sh("woodward units remove t --force");
    assert!(!bed.succeeds("test -e /etc/systemd/system/t-first.service"));
}

#[test]
fn installing_into_another_root_or_user_scope_leaves_the_system_alone() {
    let bed = up();
    bed.sh("mkdir -p /tmp/root/etc/systemd/system /tmp/root/usr/lib/systemd/system");
    let output = bed.sh(&format!("{INSTALL} --root /tmp/root"));
    assert!(output.contains("t.service: enabled"), "{output}");
    assert!(bed.succeeds("test -L /tmp/root/etc/systemd/system/multi-user.target.wants/t.service"));
    assert!(!bed.succeeds("systemctl cat t.service"));
    bed.sh("woodward units remove t --root /tmp/root");
    assert_eq!(bed.sh("find /tmp/root -type f -o -type l"), "");

    bed.sh("mkdir -p /run/user/0 && systemctl start user@0.service");
    let user = "export XDG_RUNTIME_DIR=/run/user/0 HOME=/root;";
    let output = bed.sh(&format!("{user} {INSTALL} --user-scope --now"));
    assert!(output.contains("t.service: enabled; running"), "{output}");
    assert!(bed.succeeds("test -e /root/.config/systemd/user/t-first.service"));
    bed.sh(&format!("{user} woodward units remove t --user-scope"));
    assert!(!bed.succeeds("pgrep -x sleep"), "{}", bed.sh("ps ax"));
}

#[test]
fn removing_a_template_also_removes_its_instances() {
    let bed = up();
    bed.sh("sed -i 's/^strategy.*/[vars]\\nn = 1/; s/100\\([12]\\)\"/100${n}\"/' /etc/woodward/trees/t.toml");
    let install = format!("{INSTALL} --template n=1..3");
    let output = bed.sh(&format!("! {install} --now 2>&1"));
    assert!(output.contains("cannot start t@.service: it is a template"), "{output}");
    let output = bed.sh(&format!("{install} 2>&1"));
    assert!(output.contains("systemctl enable --now t@INSTANCE.service"), "{output}");
    bed.sh("systemctl enable --now t@2.service t@3.service");
    bed.wait("pgrep -fx '/bin/sleep 1002' && pgrep -fx '/bin/sleep 1003'");
    bed.sh("woodward units remove t");
    assert!(!bed.succeeds("pgrep -x sleep"), "{}", bed.sh("ps ax"));
    assert_eq!(bed.sh("find /etc/systemd/system -name 't[-@.]*'"), "");
}

#[test]
fn changing_the_prefix_leaves_no_links_to_the_old_units() {
    let bed = up();
    bed.sh(INSTALL);
    let links = "ls /etc/systemd/system/multi-user.target.wants";
    bed.sh(&format!("{INSTALL} --prefix x-"));
    assert_eq!(bed.sh(links), "x-t.service");
    bed.sh("woodward units apply /etc/woodward/trees/t.toml --prefix ''");
    assert_eq!(bed.sh(links), "t.service");
}

#[test]
fn remove_stops_nothing_if_the_directory_is_read_only() {
    let bed = up();
    bed.sh(&format!("{INSTALL} --now"));
    bed.wait("pgrep -fx '/bin/sleep 1003'");
    let before = bed.sh("pgrep -x sleep");
    bed.sh("cd /etc/systemd; mount --bind system system; mount -o remount,ro,bind system");
    let output = bed.sh("! woodward units remove t 2>&1");
    assert_eq!(output, "cannot write to /etc/systemd/system: read-only file system");
    assert_eq!(bed.sh("pgrep -x sleep"), before);
}

#[test]
fn following_the_hint_recovers_from_a_lost_manifest() {
    let bed = up();
    bed.sh(INSTALL);
    let manifest = "/etc/systemd/system/.woodward-units.json";
    let remove = "! woodward units remove t 2>&1";
    let advice = "run `woodward units install TREE` for each tree to list its units again";
    bed.sh(&format!(": > {manifest}"));
    let output = bed.sh(remove);
    assert!(output.ends_with(&format!("remove it, then {advice}")), "{output}");
    bed.sh(&format!("rm {manifest}"));
    let output = bed.sh(remove);
    assert!(output.ends_with(&format!("does not list it; {advice}")), "{output}");
    bed.sh(INSTALL);
    bed.sh("woodward units remove t");
    assert_eq!(bed.sh("find /etc/systemd/system -name 't[-.]*'"), "");
}

#[test]
fn a_full_runtime_directory_keeps_the_backoff_and_the_tree_running() {
    let backoff =
        "backoff = { immediate = 0, first = \"1h\", max = \"1h\" }\ninitial_start = \"fail\"";
    let tree = TREE.replace("strategy = \"rest_for_one\"", &format!("defaults.{backoff}"));
    let bed = Systemd::up(&tree, |_, text| text);
    bed.sh("mkdir -p /run/woodward-units; mount -t tmpfs -o size=64k none /run/woodward-units");
    bed.sh("! head -c 100000 /dev/zero > /run/woodward-units/full");
    bed.sh(&format!("{INSTALL} --now && systemctl start t.target"));
    bed.sh("systemctl kill --signal=KILL t-first.service");
    bed.wait("systemctl show -P StatusText t-first.service | grep -q '^restart 1 in '");
    assert!(bed.succeeds("systemctl -q is-active t.service t-second.service"));
}

#[test]
fn presets_that_could_not_be_applied_are_applied_by_the_next_install() {
    let bed = up();
    let wants = "/etc/systemd/system/multi-user.target.wants";
    bed.sh(&format!("rm -rf {wants}; touch {wants}"));
    let output = bed.sh(&format!("! {INSTALL} 2>&1"));
    assert!(output.contains("cannot preset"), "{output}");
    bed.sh(&format!("rm {wants}"));
    assert!(bed.sh(INSTALL).contains("t.service: enabled"));
    // Once the presets are applied, the operator's choice is respected again.
    bed.sh("systemctl disable t.service");
    assert!(bed.sh(INSTALL).contains("t.service: not enabled"));
}
