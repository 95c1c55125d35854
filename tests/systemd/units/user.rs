//! Tests of native units under a user manager.

use woodward::internal::units::{Options, Scope};

use super::bed::Bed;

#[test]
fn native_units_restart_and_give_up_under_a_user_manager() {
    let child = |id: &str, script: &str, ready: &str| {
        format!(
            "[[child]]\nid = {id:?}\ncommand = [\"sh\", \"-c\", {script:?}]\nready = {{ {ready} }}\n"
        )
    };
    let tree = format!(
        "id = \"t\"\nstrategy = \"rest_for_one\"\nintensity = 1\nperiod = \"1h\"\n\
         [defaults]\nbackoff = {{ immediate = 1, first = \"100ms\", max = \"1s\" }}\n{}{}",
        child("a", "systemd-notify --ready; exec sleep infinity", "notify = true"),
        child("b", "echo up; exec sleep infinity", "log = \"up\""),
    );
    let options = Options { scope: Scope::User, ..super::options() };
    let rendering = super::render_with(&super::plan("t", &tree), &options);
    let units: Vec<(String, String)> =
        rendering.units.iter().map(|unit| (unit.name.clone(), unit.to_string())).collect();
    let mut bed = Bed::up();
    bed.write(&units, "/etc/systemd/user");
    bed.sh("systemctl start user@0.service; export XDG_RUNTIME_DIR=/run/user/0");
    bed.sh("systemctl --user start --no-block t.service");
    bed.wait("systemctl --user -q is-active t.target && systemctl --user -q is-active t-b");
    let b = bed.sh("systemctl --user show -P InvocationID t-b");
    let crash = "systemctl --user kill --kill-whom=main -s KILL t-a";
    bed.sh(crash);
    // The later sibling restarts too.
    bed.wait(&format!(
        "[ $(systemctl --user show -P InvocationID t-b) != {b} ] && systemctl --user -q is-active t-b"
    ));
    bed.sh(crash);
    bed.wait(
        "[ -z \"$(systemctl --user list-jobs --no-legend)\" ] && ! systemctl --user -q is-active t t-a t-b",
    );
}

/// The sendmail is a setgid copy of `id`, behind a script that records the group that it ran with.
#[test]
fn the_unit_of_a_hardened_tree_lets_sendmail_change_its_group() {
    let mut bed = Bed::up();
    let tree = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep infinity'\nharden = 'strict'";
    let sendmail = "#!/bin/sh\ncat >/dev/null\n/srv/id -gn >/home/ana/group\ncat /proc/self/cgroup >/home/ana/unit\n";
    let files = [("t.toml", tree), ("sendmail", sendmail)];
    bed.write(&files.map(|(name, text)| (name.to_owned(), text.to_owned())), "/srv");
    bed.sh(r#"chmod +x /srv/sendmail && install -g mail -m 2755 /usr/bin/id /srv/id
        useradd -m -u 4711 ana && systemctl start user@4711
        as_ana() { runuser -u ana -- env -C / XDG_RUNTIME_DIR=/run/user/4711 "$@"; }
        as_ana mkdir -p /home/ana/.config/woodward
        printf 'mail_to = ["ops@example.org"]\nsendmail = "/srv/sendmail"\n' >/home/ana/.config/woodward/woodward.toml
        as_ana woodward units install /srv/t.toml --user-scope --mode supervised --now"#);

    assert_eq!(bed.sh("grep NoNewPrivs /proc/$(pgrep -x sleep)/status"), "NoNewPrivs:\t1");
    bed.sh("as_ana woodward test-alert");
    assert_eq!(bed.sh("cat /home/ana/group"), "mail");
    bed.sh("grep /t.service /home/ana/unit");
}
