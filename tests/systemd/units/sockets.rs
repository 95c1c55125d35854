//! Tests that the clients of a socket do not defeat the restart rules of native units.

use super::bed::Bed;

/// Leaves a connection in the queue of `/run/app/socket`, and prints whether that was possible.
const CONNECT: &str = "python3 -c 'import socket; print(socket.socket(socket.AF_UNIX).connect_ex(\"/run/app/socket\") == 0)'";

/// Returns a service with that socket, which runs a script after it has logged its start.
fn app(table: &str, script: &str, socket: &str, keys: &str) -> String {
    format!(
        "[[{table}]]\nid = 'app'\ncommand = ['sh', '-c', 'echo >>/run/starts; {script}']\nbackoff = false\n\
         shutdown = '5m'\nlisten = [{{ unix = '/run/app/socket', mode = '0666'{socket} }}]\n{keys}\n"
    )
}

#[test]
fn a_waiting_client_does_not_start_a_service_that_stays_down() {
    const FAILS_LATER: &str = "until [ -e /run/broken ]; do sleep 0.1; done; exit 78";
    let supervisor = "[[child]]\nid = 'app'\nintensity = 0\nexhausted = 'park'\n";

    for (tree, starts) in [
        (app("child", FAILS_LATER, "", "limit.intensity = 2"), "3"),
        (app("child", FAILS_LATER, "", "restart_prevent_exit_status = [78]"), "1"),
        (supervisor.to_owned() + &app("child.child", FAILS_LATER, "", ""), "1"),
    ] {
        let mut bed = Bed::with_tree("", &tree, "");
        assert_eq!(
            bed.sh(&format!("systemctl start t.target; {CONNECT}; touch /run/broken")),
            "True"
        );

        bed.wait("systemctl -q is-failed t-app.service && [ ! -e /run/app/socket ]");
        assert_eq!(bed.sh("wc -l </run/starts"), starts, "{tree}");

        bed.sh("rm /run/broken; systemctl start t-app.service");
        bed.wait("[ -S /run/app/socket ]");
    }
}

#[test]
fn a_lazy_service_that_leaves_its_client_waiting_is_parked() {
    let mut bed =
        Bed::with_tree("", &app("child", "exit 0", ", lazy = true", "limit.intensity = 2"), "");

    assert_eq!(
        bed.sh_unchecked(&format!("systemctl start t.target t-app.socket; {CONNECT}")),
        "True"
    );
    bed.wait("systemctl -q is-failed t-app.service && [ ! -e /run/app/socket ]");
}

#[test]
fn a_client_waits_behind_a_failed_migration_without_repeated_starts() {
    let migration = "order = 'dependencies'\n[[child]]\nid = 'migrate'\nkind = 'oneshot'\n\
                     command = 'test -e /run/fixed'\nlimit.intensity = 0\n";
    let tree =
        migration.to_owned() + &app("child", "exec sleep infinity", "", "after = ['migrate']");
    let mut bed = Bed::with_tree("", &tree, "");
    bed.sh_unchecked("systemctl start t.target");
    bed.wait(
        "systemctl -q is-failed t-migrate && [ $(systemctl is-active t-app.service) = activating ]",
    );

    assert_eq!(bed.sh(CONNECT), "True");
    bed.wait(
        "[ -e /run/woodward-units/t/t-app.service.lingering -a -z \"$(systemctl list-jobs --no-legend)\" ]",
    );
    assert_eq!(
        bed.sh(&format!("systemctl is-active t-app.service; {CONNECT}")),
        "activating\nTrue"
    );

    bed.sh("touch /run/fixed; systemctl start t-migrate");
    bed.wait("systemctl -q is-active t-app.service && [ -s /run/starts ]");
}

#[test]
fn a_client_does_not_start_a_crashed_service_while_an_indirect_dependency_is_parked() {
    let head = "order = 'dependencies'\n[[child]]\nid = 'db'\ncommand = 'sleep infinity'\nlimit.intensity = 0\n\
                [[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = 'true'\nafter = ['db']\n";
    let tree = head.to_owned()
        + &app("child", "exec sleep infinity", ", lazy = true", "after = ['migrate']");
    let mut bed = Bed::with_tree("", &tree, "");
    assert_eq!(bed.sh(&format!("systemctl start t.target t-app.socket; {CONNECT}")), "True");
    bed.wait("systemctl -q is-active t-app.service && [ -s /run/starts ]");

    // The service has not accepted its client, so systemd keeps starting it.
    bed.sh("systemctl kill -s KILL t-db");
    bed.wait("systemctl -q is-failed t-db");
    bed.sh("systemctl kill -s KILL t-app.service");
    bed.wait("[ -e /run/woodward-units/t/t-app.service.lingering ]");
    assert_eq!(bed.sh("wc -l </run/starts"), "1");

    bed.sh("systemctl start t-db");
    bed.wait("systemctl -q is-active t-app.service && [ $(wc -l </run/starts) = 2 ]");
}

#[test]
fn the_sockets_below_a_supervisor_are_closed_while_it_waits_or_is_stopped() {
    let head = "order = 'dependencies'\n[[child]]\nid = 'migrate'\nkind = 'oneshot'\n\
                command = 'test -e /run/fixed'\nlimit.intensity = 0\n[[child]]\nid = 's'\nafter = ['migrate']\n";
    let mut bed = Bed::with_tree(
        "",
        &(head.to_owned() + &app("child.child", "exec sleep infinity", "", "")),
        "",
    );

    bed.sh_unchecked("systemctl start t.target");
    bed.wait("systemctl -q is-failed t-migrate && [ ! -e /run/app/socket ]");

    bed.sh("touch /run/fixed; systemctl start t-migrate");
    bed.wait("systemctl -q is-active t-s-app.service && [ -S /run/app/socket ]");

    bed.sh("systemctl stop t-s");
    bed.wait("[ ! -e /run/app/socket ]");
}

#[test]
fn a_socket_that_cannot_be_opened_is_retried() {
    let tree = format!("intensity = 10000\n{}", app("child", "exec sleep infinity", "", ""));
    let mut bed = Bed::with_tree("touch /run/app", &tree, "");

    bed.sh_unchecked("systemctl start t");
    bed.wait(
        "[ $(journalctl -o cat | grep -c '^cannot start t-app.service: .* t-app.socket') -ge 2 ]",
    );
    bed.sh("rm /run/app");
    bed.wait("systemctl -q is-active t-app.service && [ -S /run/app/socket ]");
}

#[test]
fn the_directory_of_a_socket_belongs_to_the_user_of_its_service() {
    let keys = "user = 'nobody'\ndirectories = ['/run/app']";
    let mut bed = Bed::with_tree("", &app("child", "exec sleep infinity", "", keys), "");

    assert_eq!(bed.sh("systemctl start t.target; stat -c %U /run/app"), "nobody");
}
