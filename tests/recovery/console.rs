//! A console survives an upgrade, but not the death of the keeper.

use crate::support::bed::{Bed, program};
use crate::support::console::{Background, failure, send, tree, wait_for};

#[test]
fn a_console_and_its_viewer_survive_an_upgrade() {
    let bed = Bed::up(&tree(""));
    let pid = bed.pid("t/ioc");
    let viewer = Background::start(&bed, &["attach", "ioc", "--read-only"], "viewer");
    let sees = |text: &str| bed.wait(text, |bed| bed.read("viewer").contains(text));
    sees("is ready");
    bed.client_ok(&["upgrade", &program().display().to_string()]);
    sees("attached again");
    send(&bed, "after the upgrade");
    sees("got [after the upgrade]");
    assert_eq!(bed.pid("t/ioc"), pid);
    drop(viewer);
    bed.stop();
}

#[test]
fn the_death_of_the_keeper_hangs_up_a_terminal_and_a_restart_brings_a_new_one() {
    let stubborn = "[[child]]\nid = \"stubborn\"\nconsole = true\nready.log = \"ignoring\"\n\
                    command = [\"sh\", \"-c\", \"trap '' HUP; echo ignoring; exec sleep 1000\"]\n";
    let mut bed = Bed::up(&format!("{}{stubborn}", tree("")));
    let [hung_up, survivor] = ["t/ioc", "t/stubborn"].map(|path| bed.pid(path));
    bed.kill_keeper();
    let file = bed.path().join("tree.toml");
    bed.run(&[file.as_os_str()]);
    wait_for(&bed, &["events", "stubborn"], "its terminal was closed when the keeper died");
    bed.wait("a new process", |bed| {
        bed.row("t/ioc")["pid"].as_i64().is_some_and(|pid| pid != i64::from(hung_up))
    });
    assert_eq!(bed.pid("t/stubborn"), survivor);
    let (code, errors) = failure(&bed.client(&["attach", "stubborn", "--send", "x"]));
    assert!(
        code == Some(1) && errors.contains("hint: woodward restart t/stubborn"),
        "{code:?} {errors}"
    );
    bed.client_ok(&["restart", "t/stubborn"]);
    bed.client_ok(&["attach", "stubborn", "--send", "x"]);
    bed.stop();
}
