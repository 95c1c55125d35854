//! Tests that a tree which waits for absent hardware holds up only the units that are ordered after
//! it, and still stops in order at a shutdown. `tests/beds/vm` does the same on a whole machine.

use super::bed::Bed;
use crate::support::bed::repository;

/// `top` takes longer to stop than `base`, so only the order makes it the first to be recorded.
const TREE: &str = r#"id = "t"
order = "dependencies"
[[child]]
id = "controller"
kind = "external"
ready.file = "/run/controller"
[[child]]
id = "motor"
command = "sleep infinity"
after = ["controller"]
[[child]]
id = "base"
command = "sh /srv/recorder base 0"
[[child]]
id = "top"
command = "sh /srv/recorder top 0.5"
after = ["base"]
"#;

const RECORDER: &str = "trap 'sleep $2; echo $1 >>/run/stopped; exit' TERM
    touch /run/$1.up; while :; do sleep 0.1; done";

/// Boots while the controller is absent, after `install` has written the unit `top` of the tree.
fn check(install: &str, top: &str) {
    let units = repository("units");
    let mut bed = Bed::with_options(&[&units], &["-t", "basic.target"]);
    let files = [("t.toml", TREE), ("recorder", RECORDER)];
    bed.write(&files.map(|(name, text)| (name.to_owned(), text.to_owned())), "/srv");

    let after = |other: &str| {
        format!(
            "[Unit]\nAfter={other}\n[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=graphical.target"
        )
    };
    let down = "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target";
    bed.load(&[
        ("roof.service".to_owned(), after("multi-user.target")),
        ("later.service".to_owned(), after(top)),
        ("down.target".to_owned(), down.to_owned()),
    ]);
    bed.sh(&format!("units={}; {install} && systemctl enable {top}", units.display()));

    let boot = "systemctl start --no-block multi-user.target roof later";
    bed.sh(boot);
    bed.wait("systemctl -q is-active roof && [ -e /run/base.up -a -e /run/top.up ]");
    assert_eq!(bed.sh("systemctl is-active multi-user.target"), "active");
    bed.sh(&format!("! systemctl -q is-active {top} later"));

    bed.sh(&format!("touch /run/controller; systemctl start {top}"));
    bed.wait("systemctl -q is-active later && [ $(pgrep -cfx 'sleep infinity') -ge 3 ]");

    assert_eq!(bed.sh("systemctl start down.target; xargs </run/stopped"), "top base");
}

#[test]
fn a_plain_target_lets_the_boot_finish() {
    check("woodward units generate --plain /srv/t.toml -o /etc/systemd/system", "t.target");
}

#[test]
fn a_supervised_unit_lets_the_boot_finish() {
    check("woodward units install --mode supervised /srv/t.toml", "t.service");
}

#[test]
fn the_shipped_units_let_the_boot_finish() {
    // The boot waits for the web console, so the console must not wait for a tree.
    let install = "cp $units/*.service /etc/systemd/system
        install -D -m 644 /srv/t.toml /etc/woodward/trees/t.toml && systemctl enable woodward-web";

    check(install, "woodward.service");
    check(install, "woodward@t.service");
}
