//! Runs one probe under `woodward run` and in each kind of units. What it sees must be equal, or be
//! reported.

use std::collections::BTreeMap;

use super::bed::Bed;
use crate::support::bed::Bed as Directory;

const TREE: &str = r#"
id = "t"
defaults.shutdown = "1m"

[[child]]
id = "bare"
command = "sh /srv/t/probe /srv/seen/bare --stay"

[[child]]
id = "set"
command = "sh /srv/t/probe /srv/seen/set --stay"
user = "games"
supplementary_groups = ["adm"]
umask = "0027"
working_directory = "${dir}"
environment = { OWN = "100% $x", PATH = "/usr/bin:/bin" }
environment_file = "env"
limits = { nofile = 777, stack = "4M" }
stop = { signal = "SIGUSR1", kill = "group" }
"#;

/// What the service `set` specifies, and would otherwise inherit.
const SPECIFIED: [&str; 9] = [
    "Umask",
    "Groups",
    "env.OWN",
    "env.FILED",
    "env.PATH",
    "env.HOME",
    "env.USER",
    "limit.open_files",
    "limit.stack_size",
];

/// Starts and stops the tree, and returns what each service has seen, by names such as
/// `bare:directory`.
fn observe(bed: &mut Bed, start: &str, stop: &str) -> BTreeMap<String, String> {
    bed.sh(&format!("rm -rf /srv/seen; mkdir -m 777 /srv/seen; {start}"));
    bed.wait("[ -e /srv/seen/bare ] && [ -e /srv/seen/set ]");
    bed.sh(stop);
    // The test's own posix_spawn leaves one or both signals of the C library ignored, which systemd
    // cannot reset.
    bed.sh("sed -i 's/^SigIgn=0000000[01]8/SigIgn=000000000/' /srv/seen/bare /srv/seen/set");

    let lines = bed.sh(
        "(cd /srv/seen; grep . bare set; for id in bare set; do echo $id:signals=$(sort $id.signals); done)",
    );
    lines
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the deviation that allows this observation to differ, if there is one.
fn excuse(observation: &str) -> Option<&'static str> {
    match observation.split_once(':')? {
        ("set", name) if SPECIFIED.contains(&name) => None,
        (_, "env.WOODWARD_PATH") => None,
        (_, "env.WOODWARD_GENERATION") => Some("no-generation"),
        (_, "SigIgn") => Some("systemd-defaults"),
        ("bare", "signals") => Some("leftovers-killed"),
        (_, "Umask" | "Groups") => Some("not-inherited"),
        (_, name) if name.starts_with("env.") || name.starts_with("limit.") => {
            Some("not-inherited")
        }
        _ => None,
    }
}

#[test]
fn a_service_sees_the_same_in_every_mode_or_the_difference_is_reported() {
    let mut bed = Bed::up();
    let files = [
        ("t.toml", TREE),
        ("env", "FILED=two\n"),
        ("probe", include_str!("../../support/process-probe")),
    ];
    bed.write(&files.map(|(name, text)| (name.to_owned(), text.to_owned())), "/srv/t");

    let expected = observe(&mut bed, "cd /srv/t; woodward run -d t.toml", "woodward shutdown");
    assert_eq!(expected["set:signals"], "child USR1 main USR1");
    assert!(
        SPECIFIED.iter().all(|name| expected.contains_key(&format!("set:{name}"))),
        "{expected:#?}"
    );

    for (flag, top) in [("--mode=supervised", "t"), ("--mode=native", "t"), ("--plain", "t.target")]
    {
        let report = bed.sh(&format!(
            "rm -rf /run/systemd/system/t[.-]* /run/out; woodward units generate {flag} --all-deviations t.toml -o /run/out"
        ));
        let start = format!(
            "cp /run/out/* /run/systemd/system; systemctl daemon-reload; systemctl start {top}"
        );
        let seen = observe(&mut bed, &start, &format!("systemctl stop {top} 't-*.service'"));

        for name in expected.keys().chain(seen.keys()) {
            let is_reported =
                excuse(name).is_some_and(|excuse| report.contains(&format!("  {excuse}: ")));
            // The numbers of two runs need not be the same.
            let is_numbered = name.ends_with("GENERATION") && seen.contains_key(name);
            if !is_reported && !is_numbered {
                assert_eq!(seen.get(name), expected.get(name), "{flag}: {name}\n{report}");
            }
        }
        assert_eq!(seen["bare:directory"], "/srv/t");
        if flag == "--mode=native" {
            assert_eq!(
                seen["bare:signals"], "main TERM",
                "{flag}: a worker's job must not be interrupted"
            );
        }
    }
}

#[test]
fn dangers_come_first_and_change_neither_the_mode_nor_the_result_of_strict() {
    let directory = Directory::new();
    let report = |keys: &str, variable: &str, flag: &str| {
        directory
            .write("t.toml", &format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\n{keys}"));
        let accepted = "--accept=stop-does-not-last,start-reaches-below,parking-does-not-last,no-limit,no-parking,time-per-command";
        let flags = ["--strict", accepted, variable, flag];
        let output = directory.client(
            &[&["units", "generate", "t.toml", "--systemd=252", "--dry-run"], &flags[..]].concat(),
        );
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };

    for (flag, mode) in [("--mode=auto", "native mode"), ("--plain", ", plain")] {
        let dangers = ["working-directory:", "secret-in-unit:", "harden-extras:"];
        let text = report(
            "harden = 'strict'\nuser = 'nobody'\nbefore_start = ['true', '${env.DB_PASSWORD}']",
            "--env=DB_PASSWORD=hunter22",
            flag,
        );
        let order = [mode].into_iter().chain(dangers).chain(["failed-after-stop:"]);
        assert!(order.map(|part| text.find(part).expect(&text)).is_sorted(), "{text}");

        let text = report("working_directory = '/usr'", "--env=COLOUR=blue", flag);
        assert!(!dangers.iter().any(|name| text.contains(name)), "{text}");
    }
}

#[test]
fn a_first_apply_reports_the_working_directory() {
    let mut bed = Bed::up();
    bed.write(
        &[(
            "t.toml".to_owned(),
            "id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\nuser = 'nobody'".to_owned(),
        )],
        "/srv",
    );

    for is_first in [true, false] {
        let output = bed.sh("woodward units apply /srv/t.toml");
        assert_eq!(output.contains("working-directory:"), is_first, "{output}");
    }
}

#[test]
fn a_credential_is_not_reported_as_a_secret_in_the_unit() {
    let directory = Directory::new();
    directory.write("key", "hunter22\n");

    for (arguments, is_reported) in [("", false), ("--password hunter23", true)] {
        let service =
            format!("command = 'true {arguments}'\ncredentials.db_password = '${{dir}}/key'");
        directory.write("t.toml", &format!("id = 't'\n[[child]]\nid = 'a'\n{service}"));

        for flag in ["--mode=native", "--plain"] {
            let report = directory.client_ok(&[
                "units",
                "generate",
                "t.toml",
                "--systemd=252",
                "--json",
                flag,
            ]);
            assert!(report.contains("LoadCredential="), "{report}");
            assert_eq!(report.contains("secret-in-unit"), is_reported, "{report}");
        }
    }
}

#[test]
fn a_service_is_only_ordered_after_the_block_devices_and_its_docker() {
    let directory = Directory::new();
    let lines_with = |name: &str, keys: &str, flags: &[&str]| {
        directory
            .write("t.toml", &format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\n{keys}"));
        let units = directory
            .client_ok(&[&["units", "generate", "t.toml", "--systemd=252"], flags].concat());

        units.lines().filter(|line| line.contains(name)).collect::<Vec<_>>().join("\n")
    };
    let container =
        |engine: &str| format!("container = {{ image = 'debian', engine = '{engine}' }}");
    let (devices, docker) = ("blk-availability.service", "docker.service");

    assert_eq!(lines_with(devices, "", &["--mode=native"]), format!("After={devices}"));
    assert_eq!(
        lines_with(devices, "", &["--plain"]),
        format!("After=network-online.target {devices}")
    );
    assert_eq!(lines_with(devices, "", &["--mode=supervised"]), "");
    assert_eq!(lines_with(devices, "", &["--mode=native", "--user-scope"]), "");

    assert_eq!(
        lines_with(docker, &container("docker"), &["--mode=native"]),
        format!("After={docker}")
    );
    assert_eq!(lines_with(docker, &container("docker"), &["--mode=supervised"]), "");
    assert_eq!(lines_with(docker, &container("podman"), &["--mode=native"]), "");
}
