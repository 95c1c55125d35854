//! Tests of sd_notify(3) from services that run as another user or in a sandbox.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use crate::supervision::notify::child;
use crate::support::bed::Bed;

#[test]
fn sd_notify_works_for_any_user_and_sandbox() {
    let ready = "ready = { notify = true }";
    let mut tree = "id = \"t\"\n".to_owned();
    tree += &child("plain", "say('READY=1')\ntime.sleep(1000)", ready);
    tree += &child(
        "private",
        "say('READY=1')\ntime.sleep(1000)",
        &format!("private_tmp = true\n{ready}"),
    );
    let other = format!("user = \"nobody\"\nworking_directory = \"/\"\n{ready}");
    tree += &child("other", "say('READY=1')\ntime.sleep(1000)", &other);
    tree += &child(
        "strict",
        "say('READY=1')\ntime.sleep(1000)",
        &format!("harden = \"strict\"\n{other}"),
    );
    // This service drops root before it connects, like a daemon that needs root only to open its
    // port.
    let became = "os.setgid(65534); os.setuid(65534)\nt = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
                      t.sendto(b'READY=1', '\\0' + a[1:] if a[0] == '@' else a)\ntime.sleep(1000)";
    tree += &child("becomes", became, ready);
    Bed::up(&tree).stop();
}

#[test]
fn the_notify_socket_is_restored_after_it_is_deleted() {
    let text = "def again(text):\n    t = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n    \
                try: t.sendto(text.encode(), '\\0' + a[1:] if a[0] == '@' else a)\n    except OSError: pass\n    \
                t.close()\nsay('READY=1')\n\
                while True: again('STATUS=' + open(sys.argv[1]).read()); time.sleep(0.05)";
    let mut bed = Bed::new();
    let word = bed.write("word", "one");
    let service = |id: &str, keys: &str| {
        let child = child(id, text, &format!("ready = {{ notify = true }}\n{keys}"));
        child.replacen("\"]\n", &format!("\", {word:?}]\n"), 1)
    };
    let mut tree = format!("id = \"t\"\n{}", service("plain", ""));
    let paths = ["t/plain", "t/other"];
    tree += &service("other", "user = \"nobody\"\nworking_directory = \"/\"");
    // With world-accessible directories, the services get a socket path next to the run state.
    fs::create_dir(bed.path().join("state")).expect("a directory");
    for open in [bed.path().join("state"), bed.path().to_owned()] {
        fs::set_permissions(open, Permissions::from_mode(0o755)).expect("it is ours");
    }
    let file = bed.write("tree.toml", &tree);
    bed.run(&[file.as_os_str()]);
    bed.wait_until_up();
    let before: Vec<_> = paths.iter().map(|path| bed.pid(path)).collect();
    for removed in ["state/t/run", "state", "state/t/run/notify", "state"] {
        let path = bed.path().join(removed);
        let remove =
            || if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        bed.wait("it to be removed", |_| remove().is_ok());
        bed.write("word", removed);
        for path in &paths {
            bed.wait("the new status text", |bed| bed.row(path)["status_text"] == removed);
        }
    }
    assert_eq!(paths.iter().map(|path| bed.pid(path)).collect::<Vec<_>>(), before);
    bed.stop();
}

#[test]
fn no_notify_socket_is_created_outside_a_configured_runtime_directory() {
    let mut bed = Bed::new();
    bed.settings(&format!("runtime_directory = {:?}\n", bed.path().join("run")));
    let script = "say('STATUS=' + a)\nsay('READY=1')\ntime.sleep(1000)";
    let service = child("a", script, "private_tmp = true\nready = { notify = true }");
    let file = bed.write("tree.toml", &format!("id = 't'\n{service}"));
    bed.run(&[file]);
    bed.wait_until_up();
    let address = bed.row("t/a")["status_text"].to_string();
    assert!(address.contains("notify") && !address.contains("/run/woodward"), "{address}");
    bed.stop();
}
