//! Tests that an import keeps or reports what the old tool did implicitly, and reports nothing
//! else.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::bed::Bed;

const ENABLED: &str = "[Install]\nWantedBy=multi-user.target\n";
const ONE_SHOT: &str = "[Service]\nType=oneshot\nExecStart=/bin/true\n";

/// Returns the exit code, the standard output and the standard error of a command.
fn run(bed: &Bed, command: &str) -> (i32, String, String) {
    let output =
        bed.command().args(command.split(' ')).output().expect("the program can be started");
    let [out, err] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    (output.status.code().expect("it exits"), out, err)
}

fn write(bed: &Bed, name: &str, text: &str) {
    fs::create_dir_all(bed.path().join(name).parent().expect("a directory"))
        .expect("it can be made");
    bed.write(name, text);
}

/// Imports units to `t.toml`, and returns the exit code, the tree and the report.
fn import_units(bed: &Bed, units: &[(&str, &str)]) -> (i32, String, String) {
    let mut command = "units import -o t.toml".to_owned();
    for (name, text) in units {
        bed.write(name, text);
        command += &format!(" ./{name}");
    }
    let (code, _, report) = run(bed, &command);
    (code, bed.read("t.toml"), report)
}

/// Debian's NUT units have this shape.
#[test]
fn a_lost_trigger_keeps_no_enabled_service_from_starting() {
    for install in [ENABLED, ""] {
        let mut bed = Bed::new();
        let (_, tree, report) = import_units(
            &bed,
            &[
                ("scan.service", &format!("{ONE_SHOT}{install}")),
                ("scan.path", &format!("[Path]\nPathModified=/etc/ups.conf\n{ENABLED}")),
                (
                    "server.service",
                    &format!(
                        "[Unit]\nAfter=scan.service\n[Service]\nExecStart=/bin/sleep 1000\n{ENABLED}"
                    ),
                ),
            ],
        );
        assert_eq!(tree.contains("\nautostart = false"), install.is_empty(), "{tree}");
        assert!(!report.contains("problem"), "{report}");

        bed.run(&["t.toml"]);
        bed.wait_until_up();
        bed.stop();
    }
}

#[test]
fn an_import_names_the_services_that_would_never_start() {
    let (code, _, report) = import_units(
        &Bed::new(),
        &[
            ("a.service", "[Service]\nExecStart=/bin/true\n"),
            (
                "b.service",
                &format!("[Unit]\nRequisite=a.service\nAfter=a.service\n{ONE_SHOT}{ENABLED}"),
            ),
            (
                "c.service",
                &format!("[Unit]\nRequires=b.service\nAfter=b.service\n{ONE_SHOT}{ENABLED}"),
            ),
        ],
    );
    assert_eq!(
        (code, report.matches("would never start, because it waits for a,").count()),
        (1, 2),
        "{report}"
    );
}

#[test]
fn an_order_without_a_requirement_does_not_become_a_need() {
    let unit = |relations: &str, command: &str| {
        format!("[Unit]\n{relations}\n[Service]\nType=exec\nExecStart={command}\n{ENABLED}")
    };
    let mut bed = Bed::new();
    let started = bed.path().join("started");
    let weather = unit(
        "Wants=camera.service\nRequires=db.service\nAfter=camera.service db.service setup.service",
        &format!("/bin/sh -c 'touch {}; exec sleep 1000'", started.display()),
    );
    let (_, tree, report) = import_units(
        &bed,
        &[
            ("camera.service", &unit("", "/bin/sleep 1000\nExecStartPre=/bin/false")),
            ("db.service", &unit("", "/bin/sleep 1000")),
            ("setup.service", &format!("{ONE_SHOT}RemainAfterExit=yes\n{ENABLED}")),
            ("weather.service", &weather),
        ],
    );
    assert!(
        tree.contains("\nafter = [\"db\", \"setup\"]\noptional_after = [\"camera\"]\n"),
        "{tree}"
    );
    assert!(!report.contains("in any case"), "{report}");

    bed.run(&["t.toml"]);
    crate::support::wait::Deadline::long().until("the start of weather", || started.exists());
}

#[test]
fn a_service_waits_for_a_start_without_a_timeout_even_through_another_service() {
    let unit = |after: &str, lines: &str| {
        format!("[Unit]\nAfter={after}\n[Service]\nExecStart=/bin/sleep 1000\n{lines}\n{ENABLED}")
    };
    let (_, tree, report) = import_units(
        &Bed::new(),
        &[
            ("db.service", &unit("", "Type=notify\nTimeoutSec=0")),
            ("api.service", &unit("db.service", "Type=notify")),
            ("proxy.service", &unit("api.service", "")),
            ("setup.service", &unit("", "Type=oneshot")),
            ("worker.service", &unit("setup.service", "")),
            ("monitor.service", &unit("worker.service", "")),
            ("viewer.service", &unit("setup.service worker.service", "")),
            ("prepare.service", "[Service]\nType=oneshot\nExecStart=/bin/true\n"),
            ("cache.service", &unit("prepare.service\nWants=prepare.service", "Restart=always")),
            ("shop.service", &unit("cache.service", "")),
        ],
    );

    for expected in [
        "id = \"api\"\nafter = [\"db\"]\ncommand",
        // With `db` in its own `after`, the proxy could not restart while the database is stopped.
        "id = \"proxy\"\nafter = [\"api\"]\ncommand",
        "id = \"monitor\"\nafter = [\"worker\"]\ncommand",
        "id = \"viewer\"\nafter = [\"setup\"]\noptional_after = [\"worker\"]\n",
        // `prepare` becomes a hook, so the start timeout of `cache` covers it.
        "id = \"shop\"\noptional_after = [\"cache\"]\n",
    ] {
        assert!(tree.contains(expected), "{tree}");
    }
    assert!(report.contains("only after a successful start of db.service;"), "{report}");
}

#[test]
fn an_import_names_what_this_host_lacks() {
    let bed = Bed::new();
    let (code, _, report) =
        import_units(&bed, &[("a.service", "[Service]\nUser=no-such\nExecStart=/no/such $HOME\n")]);
    assert!(
        code == 0
            && report.contains("problem: program /no/such ")
            && report.contains("problem: user no-such "),
        "{report}"
    );

    bed.write("Procfile", "web: no-such-program\n");
    let (code, _, report) = run(&bed, "import procfile");
    assert!(code == 0 && report.contains("fix 1 problem before"), "{report}");
}

#[test]
fn lines_that_change_nothing_are_not_reported() {
    let unit = "[Unit]\nDocumentation=man:a(8)\nAfter=network.target\n[Service]\nExecStart=/bin/true\nIgnoreSIGPIPE=no\n\
                StandardOutput=syslog\nStandardError=syslog\nSyslogIdentifier=a\nKillMode=process\n\
                Restart=on-abnormal\nSuccessExitStatus=3\n";
    let (code, tree, report) = import_units(&Bed::new(), &[("a.service", unit)]);

    assert!(code == 0 && !report.contains("a.service"), "{report}");
    assert!(
        tree.contains("restart_prevent_exit_status = [1, 2, 4, 5, ") && tree.contains(", 255]"),
        "{tree}"
    );
}

#[test]
fn a_private_tmp_is_reported_only_for_the_units_own_hooks() {
    for (lines, is_reported) in
        [("ExecStartPre=/bin/true", true), ("RuntimeDirectory=a\nRuntimeDirectoryMode=2755", false)]
    {
        let unit = format!("{ONE_SHOT}PrivateTmp=yes\n{lines}\n");
        let (_, _, report) = import_units(&Bed::new(), &[("a.service", &unit)]);
        assert_eq!(report.contains("an empty /tmp"), is_reported, "{report}");
    }
}

#[test]
fn a_first_run_that_moves_by_days_is_reported() {
    let timer = "[Timer]\nOnBootSec=15min\nOnUnitActiveSec=1w\n";
    let (code, tree, report) =
        import_units(&Bed::new(), &[("a.service", ONE_SHOT), ("a.timer", timer)]);

    assert!(code == 0 && report.contains("note: OnBootSec=15min: the first run"), "{report}");
    assert!(tree.contains("late = \"infinity\""), "{tree}");
}

#[test]
fn a_one_shot_that_remains_is_not_undone_when_it_has_finished() {
    let unit = format!("{ONE_SHOT}RemainAfterExit=yes\nExecStopPost=/bin/undo\n");
    let (_, tree, report) = import_units(&Bed::new(), &[("a.service", &unit)]);
    assert!(
        report.contains("left: ExecStopPost=") && !tree.contains("\nafter_stop"),
        "{report}{tree}"
    );
}

#[test]
fn a_stop_reaches_the_program_that_a_running_start_script_waits_for() {
    for import in ["units import ./a.service", "import crontab jobs"] {
        let mut bed = Bed::new();
        let server = "trap 'sleep 0.3; echo saved >seen; exit' TERM\necho up >seen\nwhile :; do sleep 0.1; done\n";
        bed.write("server", server);
        let script =
            bed.write("start", &format!("cd {}\nsh server\necho over\n", bed.path().display()));
        let command = format!("/bin/sh {}\n", script.display());
        bed.write(
            "a.service",
            &format!("[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart={command}"),
        );
        bed.write("jobs", &format!("@reboot {command}"));
        assert_eq!(run(&bed, &format!("{import} -o t.toml")).0, 0);

        bed.run(&["t.toml"]);
        bed.wait("the server", |bed| bed.read("seen") == "up\n");
        bed.client_ok(&["shutdown"]);
        bed.wait_for_exit();
        assert_eq!(bed.read("seen"), "saved\n", "{import}");
    }
}

#[test]
fn an_environment_file_that_a_hook_may_write_is_reported() {
    let unit =
        format!("{ONE_SHOT}ExecStartPre=/bin/test -r /no/such.env\nEnvironmentFile=/no/such.env\n");
    let (code, _, report) = import_units(&Bed::new(), &[("a.service", &unit)]);
    assert!(
        code == 0 && report.contains("note: EnvironmentFile=/no/such.env: systemd reads"),
        "{report}"
    );
}

#[test]
fn values_that_are_copied_from_an_environment_file_stay_private() {
    let bed = Bed::new();
    let file = bed.write("a.env", "ulimit -n 100\nKEY=hidden\n");
    let unit = format!("[Service]\nExecStart=/bin/true $KEY\nEnvironmentFile={}\n", file.display());
    let (_, tree, report) = import_units(&bed, &[("a.service", &unit)]);

    assert!(report.contains("KEY") && !report.contains("hidden"), "{report}");
    assert_eq!(tree.matches("hidden").count(), 1, "{tree}");
    let mode =
        fs::metadata(bed.path().join("t.toml")).expect("it was written").permissions().mode();
    assert_eq!((mode & 0o777, run(&bed, "check t.toml").0), (0o600, 0));

    // An earlier import has left a world-readable file, or an operator has given a group access.
    let output = bed.path().join("t.toml");
    for (before, after) in [(0o644, 0o600), (0o640, 0o640)] {
        fs::set_permissions(&output, fs::Permissions::from_mode(before)).expect("the test owns it");
        import_units(&bed, &[("a.service", &unit)]);
        assert_eq!(
            fs::metadata(&output).expect("it was written").permissions().mode() & 0o777,
            after
        );
    }
}

#[test]
fn only_the_owner_can_read_an_imported_tree() {
    let bed = Bed::new();
    bed.write("Procfile", "web: sleep 1000\n");
    bed.write("supervisord.conf", "[supervisord]\n[program:web]\ncommand=sleep 1000\n");
    bed.write("compose.yaml", "services:\n  web:\n    image: web\n");
    bed.write("jobs", "0 * * * * true\n");
    bed.write("a.service", "[Service]\nExecStart=/bin/sleep 1000\n");
    let output = bed.path().join("t.toml");
    let mode = || fs::metadata(&output).expect("it was written").permissions().mode() & 0o777;

    for import in [
        "import procfile Procfile",
        "import supervisord supervisord.conf",
        "import compose compose.yaml --engine podman",
        "import crontab jobs",
        "units import ./a.service",
    ] {
        let command = format!("{import} --id t -o t.toml");
        let (_, _, report) = run(&bed, &command);
        assert_eq!(mode(), 0o600, "{import}: {report}");

        fs::set_permissions(&output, fs::Permissions::from_mode(0o644)).expect("the test owns it");
        let (_, _, report) = run(&bed, &command);
        assert!(mode() == 0o600 && report.contains("only the owner"), "{import}: {report}");
        fs::remove_file(&output).expect("it exists");
    }
}

#[test]
fn a_file_with_an_export_line_stays_the_source_of_its_values() {
    let mut bed = Bed::new();
    let file = bed.write("a.env", "export DEBUG=1\nKEY=first-secret\n");
    let unit = format!(
        "[Service]\nEnvironmentFile={}\nExecStart=/bin/sh -c 'echo \"<$$DEBUG$$KEY>\" >{}/seen; exec sleep 1000'\n",
        file.display(),
        bed.path().display()
    );
    let (code, tree, _) = import_units(&bed, &[("a.service", &unit)]);
    assert!(code == 0 && !tree.contains("first-secret"), "{tree}");

    bed.write("a.env", "export DEBUG=1\nKEY=rotated\n");
    bed.run(&["t.toml"]);
    bed.wait("the new value", |bed| bed.read("seen") == "<rotated>\n");
    bed.stop();
}

#[test]
fn the_format_of_a_crontab_follows_from_its_lines_or_is_named() {
    let bed = Bed::new();
    for (file, job, has_user, is_assumed) in [
        ("etc/crontab", "cd /srv && ./poll", false, false),
        ("etc/crontab", "nice /srv/nightly", false, true),
        ("etc/crontab", "root /srv/nightly", true, false),
        ("etc/crontab", "no-such /srv/nightly", true, true),
        ("etc/crontab", "nice /srv/nightly\n@daily nobody /srv/poll", true, true),
        ("cron.d/app", "no-such /srv/nightly", true, true),
        ("cron.d/app", "/srv/nightly now", false, false),
        ("jobs", "no-such /srv/nightly", false, true),
        ("jobs", "nice /srv/nightly", false, false),
    ] {
        write(&bed, file, &format!("@daily {job}\n"));
        let (code, tree, report) = run(&bed, &format!("import crontab {file}"));
        let found = (code, tree.contains("\nuser = "), report.contains("was assumed"));
        assert_eq!(found, (0, has_user, is_assumed), "{file}: {job}: {report}");
    }
}

#[test]
fn each_difference_from_honcho_is_one_note_without_values() {
    let bed = Bed::new();
    bed.write("Procfile", "web: sleep 1\n");
    bed.write(".env", "A=\"hidden\" # why\nB=\nC=\nD=\"a # b\"\nE=x # why\n");
    let (_, _, report) = run(&bed, "import procfile");

    assert!(report.contains(".env:1: A=, E=: ") && report.contains(".env:2: B=, C=: "), "{report}");
    assert!(!report.contains("hidden"), "{report}");
}

#[test]
fn a_local_acs_project_starts_only_its_own_containers_on_the_managers_host() {
    let bed = Bed::new();
    for name in ["A", "B"] {
        write(
            &bed,
            &format!("CDB/MACI/Containers/{name}/{name}.xml"),
            "<Container ImplLang='py'/>",
        );
    }
    write(&bed, "CDB/MACI/Channels/weather/weather.xml", "<EventChannel/>");
    bed.write(
        "p.xml",
        "<AcsCommandCenterProject><mode>local</mode><remoteHost>unused</remoteHost>\
         <containers><container><name>A</name></container></containers></AcsCommandCenterProject>",
    );

    // Once a tree starts the omitted container, a later import does not take that back.
    for (flag, manual) in [("", 1), ("", 1), (" --host B=main", 0), ("", 0)] {
        let (code, out, err) = run(
            &bed,
            &format!("import acs-cdb . --project p.xml --manager-host main -o trees{flag}"),
        );
        let report = out + &err;
        assert!(code == 0 && !report.contains("unused") && !report.contains("weather"), "{report}");
        assert_eq!(
            bed.read("trees/main/acs.toml").matches("= false    # the project omits it").count(),
            manual
        );
        assert_eq!(report.matches("omits do not start").count(), manual, "{report}");
    }
}

#[test]
fn an_environment_file_that_becomes_optional_is_reported() {
    let bed = Bed::new();
    let file = bed.write("a.env", "A=1\n");

    for (prefix, is_reported) in [("", true), ("-", false)] {
        let unit = format!("{ONE_SHOT}EnvironmentFile={prefix}{}\n", file.display());
        let (_, _, report) = import_units(&bed, &[("a.service", &unit)]);
        assert_eq!(report.contains("a.env is now optional"), is_reported, "{report}");
    }
}

#[test]
fn sigpipe_is_reported_once_for_all_services() {
    let unit = "[Service]\nExecStart=/bin/true\n";
    let (_, tree, report) = import_units(&Bed::new(), &[("a.service", unit), ("b.service", unit)]);

    assert_eq!(
        [&tree, &report].map(|text| text.matches("SIGPIPE").count()),
        [1, 1],
        "{tree}{report}"
    );
    assert!(report.contains("systemd: note: systemd ignores SIGPIPE"), "{report}");
}

#[test]
fn an_import_follows_the_release_of_systemd() {
    let bed = Bed::new();
    let home = bed.path().display().to_string();
    bed.write("a.service", "[Service]\nExecStart=/bin/echo %S/a %L/a %E/a\n");
    write(
        &bed,
        ".config/systemd/user.conf",
        "[Manager]\nDefaultEnvironment=TOOLS=%h/tools SHARE=5%%\n",
    );

    let import = |flags: &str| {
        let mut command = bed.command();
        command.env("HOME", &home).env_remove("XDG_CONFIG_HOME").env_remove("XDG_STATE_HOME");
        let output =
            command.args(["units", "import", "./a.service"]).args(flags.split(' ')).output();
        let output = output.expect("the program can be started");

        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace(&home, "~")
    };
    let check = |flags: &str, expected: &[&str]| {
        let text = import(flags);
        assert!(expected.iter().all(|part| text.contains(part)), "{flags}: {text}");
    };

    check("--user-scope --systemd=247", &[r#"SHARE = "5%%", TOOLS = "%h/tools""#]);
    check(
        "--user-scope --systemd=253",
        &[
            r#""~/.config/a", "~/.config/log/a", "~/.config/a""#,
            r#"SHARE = "5%" }"#,
            "TOOLS from DefaultEnvironment=",
        ],
    );
    check(
        "--user-scope --systemd=254",
        &[r#""~/.local/state/a", "~/.local/state/log/a", "~/.config/a""#, r#"TOOLS = "~/tools""#],
    );

    check("--systemd=255", &[r#"USER = "root""#]);
    assert!(!import("--systemd=254").contains("USER"));
}

#[test]
fn the_jobs_of_debians_packages_are_named_after_their_programs() {
    let bed = Bed::new();
    bed.write(
        "jobs",
        r"0 */12 * * * root test -x /usr/bin/certbot && perl -e 'sleep int(rand(43200))' && certbot -q renew
57 0 * * 0 root if [ -x /usr/share/mdadm/checkarray ] && [ $(date +\%d) -le 7 ]; then /usr/share/mdadm/checkarray --all; fi
9 * * * * root [ -x /usr/lib/php/sessionclean ] && if [ ! -d /run/systemd/system ]; then /usr/lib/php/sessionclean; fi
25 6 * * * root test -x /usr/sbin/anacron || { cd / && run-parts --report /etc/cron.daily; }
0 1 * * * root if [ -d /srv/data ]; then backup /srv/data; fi
",
    );

    let (_, tree, _) = run(&bed, "import crontab --system jobs");
    let ids: Vec<&str> =
        tree.lines().filter_map(|line| line.trim().strip_prefix("id = ")).collect();
    assert_eq!(
        ids.join(" ").replace('"', ""),
        "jobs certbot checkarray sessionclean run-parts backup"
    );
}
