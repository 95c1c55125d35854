//! Services and clients that run as another user.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::support::bed::{Bed, program};

#[test]
fn a_service_runs_as_its_user_with_its_groups() {
    let bed = Bed::up(
        r#"
        id = "t"
        [[child]]
        id = "a"
        command = ["sh", "-c", "echo $(id -u) $(id -g) $(id -G) end; exec sleep 1000"]
        user = "nobody"
        group = "daemon"
        supplementary_groups = ["4711"]
        working_directory = "/"
        ready.log = "end"
        "#,
    );
    let log = bed.client_ok(&["logs", "a"]);
    assert!(log.contains("65534 1 1 ") && log.contains(" 4711 "), "{log}");
    bed.stop();
}

#[test]
fn the_control_socket_refuses_other_users() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    let mode = |path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
    assert_eq!(mode(bed.socket()), 0o600);
    let open = |path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the owner may do that");
    };
    open(bed.path(), 0o755);
    // The other user may not have access to the original binary.
    let copy = bed.path().join("woodward");
    // Use `cp`, because a process that another test forks could inherit our open file and make
    // `exec` fail with ETXTBSY.
    assert!(
        Command::new("cp").arg(program()).arg(&copy).status().is_ok_and(|status| status.success())
    );
    let stranger = || {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups"]).arg(&copy);
        let out = command
            .arg("status")
            .arg("--socket")
            .arg(bed.socket())
            .output()
            .expect("setpriv is there");
        (out.status.code(), String::from_utf8_lossy(&out.stderr).into_owned())
    };
    let (code, text) = stranger();
    assert!(code == Some(77) && text.contains("it belongs to another user"), "{code:?} {text}");
    assert!(text.contains("`socket_group`"), "{text}");
    // The daemon also checks the peer's credentials, and does not rely on the file mode alone.
    open(&bed.socket(), 0o666);
    let (code, text) = stranger();
    assert!(code == Some(77) && text.contains("belongs to another user"), "{code:?} {text}");
    bed.stop();
}
