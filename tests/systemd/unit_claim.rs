//! Tests that a tree runs only once, whoever starts it first, and that the refused start blocks
//! nothing else.

use super::{Systemd, unchanged};

const FILE: &str = "/etc/woodward/trees/t.toml";

fn tree(id: &str, seconds: u32) -> String {
    format!("id = {id:?}\n[[child]]\nid = \"a\"\ncommand = \"sleep {seconds}\"\n")
}

/// Boots with the trees `t` and `u` in the `trees` directory.
fn with_two_trees() -> Systemd {
    let bed = Systemd::up(&tree("t", 1001), unchanged);
    bed.sh(&format!("echo '{}' >/etc/woodward/trees/u.toml", tree("u", 1002)));
    bed
}

/// Returns the unit of each copy of the service that sleeps for so long, after waiting for the
/// first copy.
fn units_of(bed: &Systemd, seconds: u32) -> String {
    let find = format!("pgrep -fx 'sleep {seconds}'");
    bed.wait(&find);
    bed.sh(&format!("for pid in $({find}); do ps -o unit= $pid; done"))
}

fn refused(bed: &Systemd, command: &str, code: u8) -> String {
    bed.sh(&format!("{command} 2>&1; [ $? = {code} ]"))
}

#[test]
fn units_do_not_start_a_tree_that_woodward_runs() {
    for mode in ["native", "supervised"] {
        let bed = with_two_trees();
        bed.sh(
            "mv /etc/woodward/trees/u.toml /etc/woodward/trees/a.toml; systemctl start woodward",
        );
        let install = format!("woodward units install {FILE} --mode {mode}");

        let output = refused(&bed, &format!("{install} --now"), 75);
        assert!(
            output.contains("in woodward.service") && output.contains("woodward apply --remove t"),
            "{output}"
        );
        assert!(!bed.succeeds("systemctl cat t.service"), "nothing was written");

        bed.sh(&install);
        refused(&bed, "systemctl start t", 1);
        bed.wait("systemctl -q is-failed t && [ -z \"$(systemctl list-jobs --no-legend)\" ]");
        assert_eq!(bed.sh("systemctl show -P NRestarts t"), "0");
        assert_eq!(units_of(&bed, 1001), "woodward.service");

        bed.sh(&format!("woodward apply --remove t && {install} --now"));
        assert!(units_of(&bed, 1001).lines().eq([if mode == "native" {
            "t-a.service"
        } else {
            "t.service"
        }]));

        // The daemon refuses too, if the command line does not.
        let output = bed.sh(&format!("! woodward apply --socket /run/woodward/u.sock {FILE} 2>&1"));
        assert!(output.contains("systemd already runs it as t.service"), "{output}");
    }
}

#[test]
fn refused_units_leave_the_socket_of_the_running_copy_alone() {
    let bed = Systemd::up(
        &(tree("t", 1001) + "listen = [{ unix = \"/run/a.sock\", mode = \"0666\" }]\n"),
        unchanged,
    );
    bed.sh(&format!("systemctl start woodward && woodward units install {FILE} --mode native"));
    assert_eq!(units_of(&bed, 1001), "woodward.service");
    let inode = bed.sh("stat -c %i /run/a.sock");

    for unit in ["t.service", "t-a.service", "t-a.socket"] {
        refused(&bed, &format!("systemctl start {unit}"), 1);
        bed.wait("[ -z \"$(systemctl list-jobs --no-legend)\" ]");
        assert_eq!(bed.sh("stat -c %i /run/a.sock"), inode, "{unit}");
    }
}

#[test]
fn the_boot_unit_leaves_out_a_tree_that_has_units_and_starts_the_others() {
    for (mode, unit) in [("native", "t-a.service"), ("supervised", "t.service")] {
        let bed = with_two_trees();
        bed.sh(&format!("woodward units install {FILE} --mode {mode}"));

        // One transaction starts both, as at boot.
        bed.sh("printf '[Unit]\\nWants=woodward.service t.service\\n' >/etc/systemd/system/both.target");
        bed.sh("systemctl daemon-reload; systemctl start both.target");
        assert_eq!([units_of(&bed, 1001), units_of(&bed, 1002)], [unit, "woodward.service"]);
        assert!(
            bed.journal().contains("leaving out /etc/woodward/trees/t.toml"),
            "{}",
            bed.journal()
        );
        assert_eq!(bed.sh("systemctl show -P NRestarts woodward t | xargs"), "0 0");

        bed.sh("systemctl reload woodward && systemctl restart woodward");
        assert_eq!([units_of(&bed, 1001), units_of(&bed, 1002)], [unit, "woodward.service"]);

        // A unit that has no other tree fails once.
        for other in ["woodward@t", "woodward@u"] {
            refused(&bed, &format!("systemctl start {other}"), 1);
            let shown = format!(
                "systemctl show -p ActiveState,NRestarts,ExecMainStatus {other} | sort | xargs"
            );
            assert_eq!(bed.sh(&shown), "ActiveState=failed ExecMainStatus=78 NRestarts=0");
        }
    }
}

#[test]
fn two_sets_of_units_do_not_run_the_same_tree() {
    let bed = Systemd::with(&tree("t", 1001), |_, _| {});
    bed.sh(&format!("woodward units install {FILE} --mode native --now"));
    bed.sh(&format!(
        "woodward units generate {FILE} --mode native --prefix p- -o /run/systemd/system"
    ));

    refused(&bed, "systemctl daemon-reload; systemctl start p-t", 1);
    bed.wait("systemctl -q is-failed p-t");
    assert_eq!(units_of(&bed, 1001), "t-a.service");
}
