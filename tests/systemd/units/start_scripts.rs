//! Tests of the units of an imported one-shot that leaves a daemon.

use super::bed::Bed;
use crate::support::bed::Bed as Directory;

/// The keys that the imports of 0.8 have written.
const IMPORTED: &str = r#"stop.kill = "process"
stop.command = ["/bin/sh", "-c", "kill -15 -$MAINPID; while kill -0 -$MAINPID 2>&-; do /bin/sleep 0.1; done"]"#;

#[test]
fn an_imported_daemon_runs_until_its_unit_stops() {
    let mut bed = Bed::up();
    bed.sh(r#"mkdir /srv/t; cd /srv/t
        printf 'trap "echo $1 >>/run/stopped; exit" TERM\necho $1 >>/run/started\nwhile :; do sleep 0.1; done\n' >daemon
        echo '@reboot root setsid sh /srv/t/daemon cron &' >jobs
        printf '[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=setsid -f sh /srv/t/daemon unit\n' >a.service
        woodward import crontab --system jobs --id cron-plain -o plain.toml
        woodward units import ./a.service --id unit-native -o native.toml
        woodward units generate --plain plain.toml -o /etc/systemd/system
        woodward units install native.toml --mode native"#);
    let daemons = "pgrep -P 1 -cf '^sh /srv/t/daemon'";

    bed.sh("systemctl start cron-plain.target unit-native.target");
    bed.wait("[ $(wc -l </run/started) = 2 ]");
    assert_eq!(bed.sh(daemons), "2");

    bed.sh("systemctl restart cron-plain.target unit-native-a");
    bed.wait("[ $(wc -l </run/started) = 4 ]");
    assert_eq!(bed.sh(&format!("{daemons}; sort /run/stopped | xargs")), "2\ncron unit");

    bed.sh("systemctl stop 'cron-plain*' unit-native");
    assert_eq!(bed.sh_unchecked(daemons), "0");

    let tree = bed.sh(
        "woodward units import unit-native.service -o back.toml >/dev/null 2>&1; cat back.toml",
    );
    assert!(tree.contains(IMPORTED), "{tree}");
}

#[test]
fn only_the_keys_of_an_import_change_the_kill_mode() {
    let directory = Directory::new();

    for (keys, mode) in [
        (format!("kind = 'oneshot'\n{IMPORTED}"), "control-group"),
        (format!("kind = 'oneshot'\nautostart = false\n{IMPORTED}"), "control-group"),
        (format!("kind = 'oneshot'\nschedule = '03:00'\n{IMPORTED}"), "process"),
        ("kind = 'oneshot'\nstop = { kill = 'process', command = 'true' }".to_owned(), "process"),
        ("kind = 'oneshot'\nstop.kill = 'process'".to_owned(), "process"),
        (IMPORTED.to_owned(), "process"),
    ] {
        directory
            .write("t.toml", &format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\n{keys}"));
        for flag in ["--plain", "--mode=native"] {
            let units =
                directory.client_ok(&["units", "generate", "--systemd=252", flag, "t.toml"]);
            let unit = units.split("# t-a.service\n").nth(1).expect("the unit is there");

            assert!(unit.contains(&format!("\nKillMode={mode}\n")), "{keys}: {unit}");
            assert!(
                mode == "process" || unit.contains("\nRemainAfterExit=yes\n"),
                "{keys}: {unit}"
            );
        }
    }
}
