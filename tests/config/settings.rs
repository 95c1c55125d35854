//! Tests of the daemon's settings through the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

const TREE: &str = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n";

/// Starts `woodward run` with these settings and waits until the tree is up.
fn start_with_settings(settings: &str) -> Bed {
    let mut bed = Bed::new();
    let file = bed.write("tree.toml", TREE);
    bed.settings(settings);
    bed.run(&[file.as_os_str()]);
    bed.wait_until_up();
    bed
}

fn setting(bed: &Bed, key: &str) -> (String, String) {
    let sheets: Value =
        serde_json::from_str(&bed.client_ok(&["settings", "--json"])).expect("it is JSON");
    let lines = sheets[0]["settings"].as_array().expect("an array");
    let line = lines
        .iter()
        .find(|line| line["key"] == key)
        .unwrap_or_else(|| panic!("no {key} in {sheets}"));
    let text = |name: &str| line[name].as_str().expect("a text").to_owned();
    (text("value"), text("origin"))
}

#[test]
fn settings_shows_the_running_values_and_later_changes_to_the_file() {
    let mut bed = start_with_settings("history_keep = 3\n");
    let place = |line: u32| format!("{}:{line}", bed.path().join("woodward.toml").display());
    assert_eq!(setting(&bed, "history_keep"), ("3".to_owned(), place(1)));
    assert_eq!(setting(&bed, "memory_facts"), ("2M".to_owned(), "default".to_owned()));
    assert_eq!(setting(&bed, "socket").0, bed.socket().display().to_string());
    let now = place(2);
    bed.settings("\nhistory_keep = 4\n");
    assert_eq!(setting(&bed, "history_keep").0, "3");
    assert!(bed.client_ok(&["settings"]).contains(&now));
    bed.stop();
}

#[test]
fn an_invalid_setting_prevents_the_start_and_is_reported_with_its_position() {
    let mut bed = Bed::new();
    let file = bed.write("tree.toml", TREE);
    bed.settings("histry_keep = 3\n");
    bed.run(&[file.as_os_str()]);
    assert_eq!(bed.wait_for_exit().code(), Some(78));
    let output = bed.output();
    assert!(output.contains(
        "woodward.toml:1:1: error: unknown key `histry_keep`, did you mean `history_keep`?"
    ));
    assert!(output.contains("1 error in the settings; nothing was started"), "{output}");
}

#[test]
fn read_only_commands_report_invalid_settings_without_mentioning_a_start() {
    let mut bed = Bed::new();
    bed.settings("histry_keep = 3\n");
    for verb in ["settings", "trees", "web"] {
        let out = bed.client(&[verb]);
        let said = String::from_utf8_lossy(&out.stderr);
        assert_eq!(out.status.code(), Some(78), "{verb}: {said}");
        assert!(
            said.contains("woodward.toml:1:1: error: ")
                && said.contains("cannot read the settings: 1 error"),
            "{verb}: {said}"
        );
        assert!(!said.contains("started"), "{verb}: {said}");
    }
}

#[test]
fn settings_that_become_invalid_do_not_stop_running_services() {
    let mut bed = start_with_settings("history_keep = 3\n");
    let pid = bed.pid("t/a");
    bed.settings("history_keep = \n");
    kill_the_daemon(&bed);
    bed.settings("history_keep = 5\n");
    assert_eq!((bed.pid("t/a"), setting(&bed, "history_keep").0), (pid, "3".to_owned()));
    assert!(bed.client_ok(&["events", "--json"]).contains("keeping the previous settings"));
    kill(daemon_pid(&bed).expect("a daemon runs"), libc::SIGKILL);
    bed.wait("the corrected setting", |bed| {
        bed.client(&["settings"]).status.success() && setting(bed, "history_keep").0 == "5"
    });
    bed.stop();
}

#[test]
fn members_of_the_socket_group_can_connect_as_root() {
    let bed = start_with_settings("socket_group = \"daemon\"\n");
    let mode = fs::metadata(bed.socket()).expect("the socket is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o660);
    // Connect as a user who is neither root nor the daemon's user, with and without the group.
    let ask = |group: &str| {
        let mut command = std::process::Command::new("setpriv");
        command.args(["--reuid", "nobody", "--regid", group, "--clear-groups"]);
        let word = "GET /v1/status HTTP/1.0\r\nHost: w\r\n\r\n";
        let script = "import socket,sys\ns=socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\n\
                      s.sendall(sys.argv[2].encode())\nprint(s.recv(99).decode())";
        let output =
            command.args(["/usr/bin/python3", "-c", script]).arg(bed.socket()).arg(word).output();
        String::from_utf8_lossy(&output.expect("setpriv is there").stdout).into_owned()
    };
    fs::set_permissions(bed.path(), fs::Permissions::from_mode(0o711)).expect("it is ours");
    assert!(ask("daemon").contains("200 OK"), "{}", ask("daemon"));
    assert_eq!(ask("nogroup"), "");
    bed.stop();
}

#[test]
fn a_numeric_socket_group_admits_a_process_with_that_supplementary_group_as_root() {
    let mut bed = crate::support::strict_umask::bed();
    fs::set_permissions(bed.path(), fs::Permissions::from_mode(0o700)).expect("it is ours");
    bed.settings("socket_group = 4711\n");
    let bed = bed.start("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'");
    bed.wait("the warning", |bed| bed.output().contains("`socket_group` has no effect"));

    // The daemon itself must refuse the other group, whatever the mode of the socket is.
    fs::set_permissions(bed.path(), fs::Permissions::from_mode(0o711)).expect("it is ours");
    fs::set_permissions(bed.socket(), fs::Permissions::from_mode(0o666)).expect("it is ours");
    for (groups, status) in [("7,4711", " 200 "), ("7,4712", " 403 ")] {
        let script = "import socket,sys\ns=socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\n\
                      try: s.sendall(b'GET /v1/status HTTP/1.0\\r\\nHost: w\\r\\n\\r\\n')\n\
                      finally: print(s.recv(99))";
        let mut command = std::process::Command::new("setpriv");
        command.args([
            "--reuid=4700",
            "--regid=4700",
            "--groups",
            groups,
            "/usr/bin/python3",
            "-c",
            script,
        ]);
        let output = command.arg(bed.socket()).output().expect("setpriv is there");
        assert!(String::from_utf8_lossy(&output.stdout).contains(status), "{output:?}");
    }
    bed.stop();
}

#[test]
fn log_files_and_saved_layers_follow_the_umask_as_root() {
    for (mask, expected) in [(0o077, [0o600, 0o700, 0o600]), (0o002, [0o640, 0o775, 0o664])] {
        let mut bed = Bed::new();
        bed.set_umask(mask);
        let keys =
            "command = ['sh', '-c', 'echo hello; exec sleep 1000']\noutput.file = '${dir}/a.log'";
        let bed = bed.start(&format!("id = 't'\n[[child]]\nid = 'a'\n{keys}"));
        bed.wait_until_up();
        bed.wait("the log", |bed| bed.read("a.log").contains("hello"));
        bed.client_ok(&["set", "t/a", "memory_max=64M", "--save"]);

        let modes = ["a.log", "tree.d", "tree.d/99-set.toml"].map(|name| {
            bed.path().join(name).metadata().expect("it exists").permissions().mode() & 0o777
        });
        assert_eq!(modes, expected);
        bed.stop();
    }
}

#[test]
fn settings_warns_if_email_alerts_have_no_sendmail() {
    let mut bed = Bed::new();
    for (settings, is_warned) in [("", true), ("smtp = \"smtp://localhost\"", false)] {
        bed.settings(&format!("mail_to = \"o@s\"\nsendmail = \"/missing\"\n{settings}"));
        let output = bed.command().arg("settings").output().expect("it runs");

        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(errors.contains("/missing does not exist"), is_warned, "{output:?}");
    }
}
