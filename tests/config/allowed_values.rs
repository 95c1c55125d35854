//! A variable that lists its allowed values refuses every other value, wherever that comes from.

use crate::support::bed::Bed;

const TREE: &str = r#"id = "t"
[vars]
mode = { default = "${env.MODE:-day}", allowed = ["day", "night"] }
gain = { default = 1, allowed = [1, 2, 4] }
bands = { default = ["r"], allowed = ["r", "g"] }
[[child]]
id = "camera"
command = "sleep 1000"
environment = { SETUP = "${mode}/${gain * 10}" }
"#;

const TYPO: &str = "`mode` cannot be \"nigth\": it allows only \"day\", \"night\"";

/// Returns the output of `plan`, as an error if it fails.
fn plan(bed: &Bed, args: &[&str], environment: &[(&str, &str)]) -> Result<String, String> {
    let output = bed.command().arg("plan").args(args).envs(environment.iter().copied()).output();
    let output = output.expect("the program runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

#[track_caller]
fn assert_typo(result: Result<String, String>, source: &str) {
    let text = result.expect_err("the value is refused");
    assert!(
        text.contains(source) && text.contains(TYPO) && text.contains("did you mean \"night\"?"),
        "{text}"
    );
}

#[test]
fn a_value_from_a_flag_or_the_environment_must_be_allowed() {
    let bed = Bed::new();
    bed.write("t.toml", TREE);
    let with = |flag: &str, environment: &[(&str, &str)]| {
        plan(&bed, &["t.toml", "camera", "--var", flag], environment)
    };
    assert!(with("gain=4", &[]).expect("a plan").contains("\"day/40\""));
    assert!(
        with("mode=night", &[("WOODWARD_VAR_MODE", "nigth")])
            .expect("a plan")
            .contains("\"night/10\"")
    );
    assert!(with("bands=g r", &[]).is_ok());

    assert_typo(with("mode=nigth", &[]), "--var mode: ");
    assert_typo(with("gain=1", &[("WOODWARD_VAR_MODE", "nigth")]), "WOODWARD_VAR_MODE: ");
    assert_typo(with("gain=1", &[("MODE", "nigth")]), "t.toml:3:");
    for (flag, expected) in [
        ("gain=3", "it allows only 1, 2, 4"),
        ("gain=x", "`gain` is an integer"),
        ("bands=g b", "`bands` cannot be \"b\""),
        ("mode=NIGHT", "did you mean \"night\"?"),
    ] {
        let text = with(flag, &[]).expect_err(flag);
        assert!(text.contains(expected), "{flag}: {text}");
    }
}

#[test]
fn a_value_from_a_layer_or_an_including_file_must_be_allowed() {
    let bed = Bed::new();
    bed.write("t.toml", TREE);
    bed.write(
        "outer.toml",
        "id = 'o'\n[[child]]\nid = 't'\ninclude = 't.toml'\nvars.mode = 'nigth'\n",
    );
    assert_typo(plan(&bed, &["outer.toml"], &[]), "outer.toml:5:");

    std::fs::create_dir(bed.path().join("t.d")).expect("a directory for layers");
    bed.write("t.d/local.toml", "vars.mode = 'nigth'\n");
    assert_typo(plan(&bed, &["t.toml"], &[]), "local.toml:1:");
    bed.write("t.d/local.toml", "vars.mode = 'night'\n");
    assert!(plan(&bed, &["t.toml", "camera"], &[]).expect("a plan").contains("\"night/10\""));
    assert_typo(plan(&bed, &["t.toml", "--var", "mode=nigth"], &[]), "--var mode: ");

    bed.write("t.toml", "id = 't'\nvars.mode = 'nigth'\n[[child]]\nid = 'a'\ncommand = 'true'\n");
    bed.write("t.d/local.toml", "vars.mode.allowed = ['day', 'night']\n");
    assert_typo(plan(&bed, &["t.toml"], &[]), "t.toml:2:");
}

#[test]
fn a_running_tree_refuses_a_value_that_is_not_allowed_even_if_it_was_saved() {
    let bed = Bed::up(TREE);
    let refused = |args: &[&str]| {
        let output = bed.client(args);
        assert!(!output.status.success(), "{args:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let pid = bed.pid("t/camera");
    assert_typo(Err(refused(&["apply", "--var", "mode=nigth"])), "--var mode: ");
    assert_typo(Err(refused(&["apply", "--var", "mode=nigth", "--save"])), "--var mode: ");
    bed.client_ok(&["apply"]);
    assert_eq!(bed.pid("t/camera"), pid);

    bed.client_ok(&["apply", "--var", "mode=night", "--save"]);
    let pid = bed.pid("t/camera");
    bed.write("tree.toml", &TREE.replace("\"night\"", "\"dark\""));
    let text = refused(&["apply"]);
    assert!(text.contains("`mode` cannot be \"night\""), "{text}");
    assert_eq!(bed.pid("t/camera"), pid);
    bed.stop();
}
