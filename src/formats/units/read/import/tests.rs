//! Tests that every line of a unit is either imported or reported as not carried over.

use std::path::Path;

use woodward_model::tree::{self, Files};

use super::super::load::Entry;
use super::super::{SearchPath, UnitGraph};
use super::{Imported, import};
use crate::units::Release;

/// Imports units from text in which `# NAME` begins each unit. All units except templates are
/// requested.
fn import_units(text: &str) -> Imported {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory("/etc/systemd/system");
    let mut names = Vec::new();
    for unit in text.split("# ").skip(1) {
        let (name, text) = unit.split_once('\n').expect("a name and a text");
        search_path.put(directory, name, Entry::Text(text.as_bytes().into()));
        names.extend((!name.contains("@.")).then(|| name.to_owned()));
    }
    import(&UnitGraph::new(&search_path, &names, Release(252)), None).expect("there is a service")
}

/// Checks that the imported tree contains each expected line.
fn check(text: &str, expected: &[&str]) {
    let imported = import_units(text);
    let lines: Vec<&str> = imported.text.lines().map(str::trim).collect();
    let missing: Vec<&&str> = expected.iter().filter(|line| !lines.contains(line)).collect();
    assert!(missing.is_empty(), "lacks {missing:#?}\n{}", imported.text);
}

/// Checks the import of a service with a fixed command and these extra lines.
fn check_service(lines: &str, expected: &[&str]) {
    check(&format!("# a.service\n[Service]\nExecStart=/bin/a\n{lines}"), expected);
}

/// Checks the import of a service whose lines include its command.
fn check_command(lines: &str, expected: &[&str]) {
    check(&format!("# a.service\n[Service]\n{lines}"), expected);
}

#[test]
fn a_stop_command_that_may_fail_does_not_fail_the_stop() {
    check_service("ExecStop=/bin/b", &[r#"stop.command = ["/bin/b"]"#]);
    check_service("ExecStop=-/bin/b", &[r#"stop.command = ["/bin/sh", "-c", "{ /bin/b || :; }"]"#]);
}

#[test]
fn numbers_are_rewritten_for_toml_or_left_out() {
    let lines = "Nice=-05\nOOMScoreAdjust=+100\nTasksMax=008";
    check_service(lines, &["nice = -5", "oom_score_adjust = 100", "tasks_max = 8"]);
    let text = import_units("# a.service\n[Service]\nExecStart=/bin/a\nNice=low").text;
    assert!(text.contains("Nice=low") && !text.contains("nice ="), "{text}");
}

#[test]
fn a_value_that_a_tree_rejects_is_reported_and_the_rest_is_imported() {
    for line in [
        "Nice=99",
        "OOMScoreAdjust=2000",
        "UMask=999",
        "CPUWeight=0",
        "MemoryMax=0",
        "CPUQuota=half",
        "LimitNOFILE=9:1",
    ] {
        let imported = import_units(&format!(
            "# a.service\n[Service]\nExecStart=/bin/a\n{line}\nLimitCORE=0\nIOWeight=7"
        ));
        let left: Vec<String> =
            imported.left.iter().map(|left| format!("{}={}", left.key, left.value)).collect();
        assert_eq!(left, [line]);
        let text = imported.text;
        assert!(
            text.contains("limits = { core = \"0\" }") && text.contains("io_weight = 7"),
            "{text}"
        );
    }
}

#[test]
fn no_number_makes_the_imported_tree_invalid() {
    let service = "Nice OOMScoreAdjust UMask CPUAffinity CPUWeight IOWeight CPUQuota MemoryMax MemoryHigh TasksMax \
        LimitNOFILE LimitCPU LimitNICE RestartSec StartLimitBurst StartLimitInterval TimeoutSec TimeoutStartSec \
        TimeoutStopSec WatchdogSec KillSignal SuccessExitStatus RestartPreventExitStatus RestartForceExitStatus";
    let sections = [
        ("Restart=always", service),
        ("Type=oneshot", service),
        (
            "# a.socket\n[Socket]\nListenStream=/run/a",
            "ListenStream ListenDatagram Backlog SocketMode",
        ),
        ("# a.timer\n[Timer]\nOnCalendar=daily", "RandomizedDelaySec"),
        ("# a.timer\n[Timer]", "OnUnitActiveSec"),
    ];
    let mut invalid = Vec::new();
    for (start, keys) in sections {
        for key in keys.split_whitespace() {
            for value in
                ["0", "-1", "19", "999", "4000000000", "1us", "500y", "infinity", "0%", "9:1"]
            {
                let unit =
                    format!("# a.service\n[Service]\nExecStart=/bin/a\n{start}\n{key}={value}");
                let file = Path::new("tree.toml");
                let files = Files::of(file, &import_units(&unit).text);
                if let Err(errors) =
                    tree::load(file, &tree::Options { files, ..tree::Options::default() })
                {
                    invalid.push(format!("{key}={value}: {}", errors[0].message));
                }
            }
        }
    }
    assert!(invalid.is_empty(), "{invalid:#?}");
}

#[test]
fn a_socket_activated_service_that_cannot_be_lazy_starts_with_the_tree() {
    for (line, left) in [
        ("Type=notify", 0),
        ("TimeoutStartSec=5", 0),
        ("ExecStartPost=/bin/b", 0),
        ("Type=oneshot", 1),
    ] {
        let socket = "# a.socket\n[Socket]\nListenStream=/run/a";
        let imported =
            import_units(&format!("# a.service\n[Service]\nExecStart=/bin/a\n{line}\n{socket}"));
        let text = imported.text;
        assert!(
            text.contains("listen = [{ name = \"a.socket\", unix = \"/run/a\", mode = \"0666\" }]"),
            "{text}"
        );
        assert_eq!(imported.left.len(), left, "{text}");
        assert_eq!(text.contains("note: the service starts with the tree"), left == 0, "{text}");
        assert_eq!(
            text.contains("note: a connection does not start the service again"),
            left == 0,
            "{text}"
        );
    }
}

#[test]
fn an_environment_file_overrides_the_variables_of_the_unit() {
    check_command(
        "Environment=LEVEL=1\nEnvironmentFile=-/etc/default/a\nExecStart=/bin/a",
        &[
            "environment_file = [\"-/etc/default/a\"]",
            "command = [\"/usr/bin/woodward\", \"units\", \"exec\", \"--default\", \"LEVEL=1\", \"--\", \"/bin/a\"]",
        ],
    );
    check_command(
        "Environment=LEVEL=1 B='x y'\nExecStart=/bin/a -l $LEVEL $B ${B}",
        &[
            "environment = { LEVEL = \"1\", B = \"x y\" }",
            "command = [\"/bin/a\", \"-l\", \"1\", \"x\", \"y\", \"x y\"]",
        ],
    );
}

#[test]
fn the_lines_of_cpu_affinity_add_up() {
    check_service(
        "CPUAffinity=9\nCPUAffinity=\nCPUAffinity=0 1\nCPUAffinity=2,6-7",
        &["cpu_affinity = \"0-2,6-7\""],
    );
}

#[test]
fn host_specifiers_are_expanded() {
    check_command(
        "ExecStart=/bin/a --name %H --as %u",
        &["command = [\"/bin/a\", \"--name\", \"${host}\", \"--as\", \"root\"]"],
    );
    check_command(
        "ExecStart=/bin/a $${host} 5%%",
        &["command = [\"/bin/a\", \"$${host}\", \"5%\"]"],
    );
}

#[test]
fn a_command_that_cannot_be_imported_is_left_empty() {
    check_command(
        "ExecStart=/bin/a %b",
        &["command = []", "# left: ExecStart=/bin/a %b (a.service:2): %b changes at each boot"],
    );
    check_command(
        "Type=oneshot\nRemainAfterExit=yes\nExecStop=/bin/a",
        &["command = [\"/bin/true\"]"],
    );
}

#[test]
fn every_line_of_a_cumulative_key_counts() {
    check_service(
        "ReadWritePaths=/a\nReadWritePaths=/b\nProtectHome=yes\nProtectHome=no\nReadOnlyPaths=/c\nReadOnlyPaths=/d",
        &[
            "# note: ReadWritePaths=/a: these paths are writable in the tree",
            "# note: ReadWritePaths=/b: these paths are writable in the tree",
            "read_only_paths = [\"/c\", \"/d\"]",
        ],
    );
    let taken_back =
        import_units("# a.service\n[Service]\nExecStart=/a\nReadWritePaths=/a\nReadWritePaths=\n")
            .text;
    assert!(!taken_back.contains("# left:"), "{taken_back}");
    check_service(
        "CapabilityBoundingSet=CAP_CHOWN\nCapabilityBoundingSet=CAP_KILL",
        &["capabilities = [\"CAP_CHOWN\", \"CAP_KILL\"]"],
    );
    check_service(
        "CapabilityBoundingSet=CAP_CHOWN CAP_KILL\nCapabilityBoundingSet=~CAP_KILL",
        &["capabilities = [\"CAP_CHOWN\"]"],
    );
}

#[test]
fn a_service_with_a_user_gets_no_capability_that_systemd_does_not_give_it() {
    check_service(
        "User=u\nCapabilityBoundingSet=CAP_CHOWN\nAmbientCapabilities=CAP_CHOWN",
        &["capabilities = [\"CAP_CHOWN\"]"],
    );
    let text = import_units(
        "# a.service\n[Service]\nExecStart=/a\nUser=u\nCapabilityBoundingSet=CAP_CHOWN",
    )
    .text;
    assert!(
        !text.contains("\ncapabilities") && text.contains("# left: CapabilityBoundingSet"),
        "{text}"
    );
    check_service("DynamicUser=yes", &["user = \"a\""]);
}

#[test]
fn all_reload_commands_are_imported() {
    check_service("ExecReload=/bin/kill -HUP $MAINPID", &["reload.signal = \"SIGHUP\""]);
    check_service(
        "ExecReload=/bin/a -t\nExecReload=/bin/kill -USR1 $MAINPID",
        &["reload.command = [\"/bin/sh\", \"-c\", \"/bin/a -t && kill -USR1 $MAINPID\"]"],
    );
}

#[test]
fn socket_addresses_keep_their_order_and_descriptor_names() {
    check(
        "# a.socket\n[Socket]\nListenDatagram=53\nListenStream=/run/a\nListenStream=127.0.0.1:53\nSocketMode=0600\n\
         # a.service\n[Service]\nExecStart=/bin/a",
        &[
            "listen = [{ name = \"a.socket\", datagram = \"*:53\", lazy = true }, \
             { name = \"a.socket-2\", unix = \"/run/a\", mode = \"0600\", lazy = true }, \
             { name = \"a.socket-3\", stream = \"127.0.0.1:53\", lazy = true }]",
            "command = [\"/usr/bin/woodward\", \"units\", \"exec\", \"--set\", \
             \"LISTEN_FDNAMES=a.socket:a.socket:a.socket\", \"--\", \"/bin/a\"]",
        ],
    );
}

#[test]
fn a_dependency_on_an_alias_resolves_to_the_unit() {
    check(
        "# a.service\n[Service]\nExecStart=/bin/a\n[Install]\nAlias=db.service\n\
         # b.service\n[Unit]\nWants=db.service\nAfter=db.service\n[Service]\nExecStart=/bin/b",
        &["optional_after = [\"a\"]"],
    );
}

#[test]
fn a_dependent_without_restart_is_restarted_only_with_its_group() {
    check(
        "# a.service\n[Service]\nExecStart=/bin/a\nRestart=always\n\
         # b.service\n[Unit]\nRequires=a.service\nAfter=a.service\n[Service]\nExecStart=/bin/b",
        &["restart = \"transient\"", "limit = { intensity = 0, period = \"1s\" }"],
    );
}

#[test]
fn runtime_and_state_directories_are_created_and_exported() {
    check_service(
        "RuntimeDirectory=a b\nStateDirectory=c",
        &[
            "environment = { RUNTIME_DIRECTORY = \"/run/a:/run/b\", STATE_DIRECTORY = \"/var/lib/c\" }",
            "directories = [\"/run/a\", \"/run/b\", \"/var/lib/c\"]",
        ],
    );
}

#[test]
fn a_start_limit_parks_only_what_systemd_stops_retrying() {
    // With the default of 5 starts in 10 s, the sixth start is refused only if a cycle is shorter
    // than 2 s.
    for (lines, limit) in [
        ("", "intensity = 4, period = \"7s\""),
        ("RestartSec=2", "intensity = 1000000, period = \"1s\""),
        (
            "RestartSec=10\nStartLimitBurst=3\nStartLimitInterval=60",
            "intensity = 2, period = \"39s\"",
        ),
        (
            "RestartSec=20\nStartLimitBurst=3\nStartLimitInterval=60",
            "intensity = 1000000, period = \"1s\"",
        ),
        ("StartLimitBurst=1", "intensity = 1, period = \"9s\""),
    ] {
        check_service(&format!("Restart=always\n{lines}"), &[&format!("limit = {{ {limit} }}")]);
    }
}

#[test]
fn a_readiness_wrapper_with_a_malformed_option_stays_in_the_command() {
    let lines = |option: &str| format!("ExecStart=/bin/woodward ready {option} -- /bin/a");
    check_command(&lines("--fd=03"), &[r#"command = ["/bin/a"]"#, "ready.fd = 3"]);

    for option in ["--log?up=1", "--health-=1", "--=1", "--fd=x", "--misses=1.", "--status=ok"] {
        let command =
            format!(r#"command = ["/bin/woodward", "ready", "{option}", "--", "/bin/a"]"#);
        check_command(&lines(option), &[&command]);
    }
}

#[test]
fn common_lines_of_upstream_units_are_not_left() {
    let lines = "SyslogIdentifier=a\nPrivateDevices=false\nRuntimeDirectory=a b\nRuntimeDirectoryMode=2750\n\
                 [Unit]\nRequires=network-online.target";
    let unit = format!("# a.service\n[Service]\nExecStart=/bin/a\n{lines}");

    assert_eq!(import_units(&unit).left, []);
    check(&unit, &[r#"before_start = ["/bin/chmod", "2750", "/run/a", "/run/b"]"#]);
    assert_eq!(import_units(&unit.replace("=false", "=true")).left.len(), 1);
}
