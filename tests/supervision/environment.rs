//! The environment of a service that root starts.

use super::services::environment;
use crate::support::bed::{Bed, is_alive};

#[test]
fn a_clean_environment_gains_only_path_and_generation_as_root() {
    let text = "id = \"t\"\n[[child]]\nid = \"s\"\npass_environment = false\nenvironment = { A = \"1\" }\n\
                command = [\"/bin/sh\", \"-c\", \"cat /proc/$$/environ | tr '\\\\0' '\\\\n' | sort > env; exec sleep 1000\"]\nready = { file = \"env\", contains = \"WOODWARD_PATH\" }\n";
    let bed = Bed::up(text);
    let environment = bed.read("env");
    let names: Vec<&str> = environment.lines().filter_map(|line| line.split('=').next()).collect();
    assert_eq!(names, ["A", "WOODWARD_GENERATION", "WOODWARD_PATH"], "{environment}");
    assert!(environment.contains("WOODWARD_PATH=t/s\n"));
    let pid = bed.pid("t/s");
    bed.stop();
    assert!(!is_alive(pid));
}

#[test]
fn a_service_gets_the_variables_of_its_user_as_root() {
    let child = |id: &str, more: &str| {
        format!("[[child]]\nid = {id:?}\ncommand = \"sleep 1000\"\n{more}\n")
    };
    let text = [
        "id = \"t\"\n".to_owned(),
        child("named", "user = \"nobody\""),
        child("numbered", "user = 3999999"),
        child("told", "user = \"nobody\"\nenvironment = { HOME = \"/srv\", USER = \"web\" }"),
        child("own", ""),
    ]
    .concat();
    let bed = Bed::up_with(&text, "HOME", "/of/woodward");
    let home = nix::unistd::User::from_name("nobody")
        .expect("users can be read")
        .expect("there is nobody")
        .dir;
    let home = format!("HOME={}", home.display());
    for (path, expected) in [
        ("t/named", [home.as_str(), "USER=nobody", "LOGNAME=nobody"]),
        ("t/numbered", ["HOME=/", "USER=3999999", "LOGNAME=3999999"]),
        ("t/told", ["HOME=/srv", "USER=web", "LOGNAME=nobody"]),
        ("t/own", ["HOME=/of/woodward"; 3]),
    ] {
        let found = environment(&bed, path);
        for variable in expected {
            assert!(found.iter().any(|found| found == variable.as_bytes()), "{path}: {variable}");
        }
        assert_eq!(found.iter().filter(|found| found.starts_with(b"HOME=")).count(), 1, "{path}");
    }
    bed.stop();
}
