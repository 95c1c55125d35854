//! `check` warns only about what is probably a mistake, and its hints work.

use crate::support::bed::{Bed, repository};

/// Returns what `check` prints for a tree with these `keys` and a service that has the keys
/// `service`.
fn check(bed: &Bed, keys: &str, service: &str) -> String {
    let root = "id = 't'\ndefaults.limit.exhausted = 'park'";
    bed.write(
        "t.toml",
        &format!("{root}\n{keys}\n[[child]]\nid = 'a${{n}}'\neach.n = 6\n{service}\n"),
    );
    String::from_utf8_lossy(&bed.client(&["check", "t.toml"]).stdout).into_owned()
}

const CLEAN: &str = "t.toml: 6 services, no errors\n";

#[test]
fn a_correct_tree_gets_no_warning() {
    let bed = Bed::new();
    bed.write("app.env", "SALT=x$yZ1$2b\nGREETING=\"a\\nb\"\nPATTERN=\\d+\nMAX_TOKENS=4096\n");
    let sleep = "command = 'sleep 1'";

    for (keys, service) in [
        ("environment_file = 'app.env'", sleep),
        ("shutdown = '8s'", sleep),
        (
            "environment = { MAX_TOKENS = '9', DB_PASSWORD = '${env.PW:-}', PASSWORD_FILE = '/p' }",
            sleep,
        ),
        ("", "command = 'sleep 1'\nlimit.intensity = 1"),
        ("", "command = 'sleep 1'\nlimit.intensity = 1000000"),
        ("", "command = ['sh', '-c', 'date && date']\nkind = 'init'"),
        ("", "command = ['sh', '-c', 'date && date']\nkind = 'oneshot'"),
        ("", "command = ['sh', '-c', 'while true; do date; sleep 1; done']"),
        ("", "command = ['sh', '-c', 'A=x exec sleep 1']"),
        ("", "command = ['env', 'A=x', 'sh', '-c', 'exec echo $PATH']"),
        ("", "command = ['echo', '{ print $NF }']"),
    ] {
        assert_eq!(check(&bed, keys, service), CLEAN, "{keys}\n{service}");
    }
}

#[test]
fn a_variable_in_an_environment_file_gets_a_warning() {
    let bed = Bed::new();
    let check_with = |text: &str| {
        bed.write("app.env", text);
        check(&bed, "environment_file = 'app.env'", "command = 'sleep 1'")
    };

    let text = check_with("HOST=db\nURL=http://$HOST/");
    assert!(text.contains("app.env, line 2: variables are not substituted"), "{text}");
    assert_eq!(check_with("HOST=db\nURL='http://$HOST/'"), CLEAN);
}

#[test]
fn a_wildcard_in_a_value_only_needs_quotes() {
    let bed = Bed::new();
    for argument in ["listen_addresses=*", "http://db/?a=1"] {
        let text = check(&bed, "", &format!("command = \"echo -c {argument} -x\""));
        assert!(
            text.contains(&format!("put quotes around {argument}\n")) && !text.contains("shell"),
            "{text}"
        );
        assert_eq!(check(&bed, "", &format!("command = \"echo -c '{argument}' -x\"")), CLEAN);
    }
}

#[test]
fn a_supervisord_program_that_retries_for_ever_gets_no_warning() {
    let bed = Bed::new();
    bed.write(
        "supervisord.conf",
        "[program:a]\ncommand=sh -c 'date; sleep 1'\nstartretries=99999999\n",
    );
    assert_eq!(
        bed.client_ok(&["check", "supervisord.conf"]),
        "supervisord.conf: 1 service, no errors\n"
    );
}

#[test]
fn a_layer_for_a_one_shot_still_loads_when_that_has_become_a_service() {
    let bed = Bed::new();
    std::fs::copy(repository("supervisors/acs-real.toml"), bed.path().join("acs.toml"))
        .expect("a copy");
    std::fs::create_dir(bed.path().join("acs.d")).expect("a directory for layers");
    bed.write("acs.d/site.toml", "[[child]]\nid = 'idl-loader'\nruntime_max = '20m'\n");

    let output = bed.client(&["plan", "acs.toml"]);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let checked = bed.client(&["check", "acs.toml"]);
    let report = String::from_utf8([checked.stdout, checked.stderr].concat()).expect("text");
    assert!(
        report.contains("warning: acs/idl-loader: `runtime_max` is for one-shots only"),
        "{report}"
    );
}
