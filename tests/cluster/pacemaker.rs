//! Tests the generated Pacemaker configuration and the resource agent. Tests with a real Pacemaker
//! cluster are in `cluster::engines`, and the script `formats` loads the configuration with the
//! real `pcs`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use crate::support::bed::{program, repository, write_program};
use crate::support::wait;

/// A fixed installation path, so that the output does not depend on the machine that generates it.
const INSTALLED: &str = "/usr/share/woodward/supervisors";

fn generate(tree: &str, format: &str) -> Output {
    let mut command = Command::new(program());
    command.args(["pacemaker", "generate", "--format", format]).arg(repository(tree));
    let name = tree.rsplit('/').next().expect("a name");
    command.args(["--installed", &format!("{INSTALLED}/{name}")]);
    command.env_clear().env("PATH", "/usr/bin:/bin").output().expect("it starts")
}

fn text(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

/// Returns the command with which Pacemaker would call the agent for the tree in `directory`.
fn agent(directory: &Path, action: &str) -> Command {
    let place = |name: &str| directory.join(name);
    let mut command = Command::new(program());
    command.args(["ocf", action]).env("OCF_RESKEY_tree", place("t.toml"));
    command.env("OCF_RESKEY_crm_feature_set", "3.16.1").env("CIB_file", place("cib.xml"));
    command.env("OCF_RESOURCE_INSTANCE", "t-tree").env("OCF_RESKEY_CRM_meta_on_node", "n0");
    command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/bin", directory.display()));
    command.env("WOODWARD_RUNTIME_DIRECTORY", place("run"));
    command.env("WOODWARD_STATE_DIRECTORY", place("state"));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
fn the_generated_configuration_matches_the_committed_one_and_passes_crm_verify() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    for tree in
        ["supervisors/acs.toml", "supervisors/minimal.toml", "examples/failover/observatory.toml"]
    {
        let name = PathBuf::from(tree);
        let name = name.file_stem().expect("a name").to_string_lossy().into_owned();
        let committed = repository("units/generated/pacemaker").join(format!("{name}.crm"));
        let out = generate(tree, "crm");
        assert!(out.status.success(), "{}", text(&out));
        if std::env::var_os("WOODWARD_UPDATE").is_some() {
            fs::create_dir_all(committed.parent().expect("it is in one")).expect("made");
            fs::write(&committed, &out.stdout).expect("written");
        }
        let wanted = fs::read_to_string(&committed).expect("it is committed: make units");
        assert_eq!(wanted, String::from_utf8_lossy(&out.stdout), "{tree}: make units");
        let cib = generate(tree, "cib");
        let file = directory.path().join(format!("{name}.xml"));
        // The site must configure fencing, but `crm_verify` insists on a setting for it.
        let site = r#"<crm_config><cluster_property_set id="site">
            <nvpair id="site-fencing" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>"#;
        fs::write(&file, String::from_utf8_lossy(&cib.stdout).replace("<crm_config/>", site))
            .expect("written");
        let verified = Command::new("crm_verify").args(["--xml-file"]).arg(&file).output();
        let verified =
            verified.expect("crm_verify is installed: tests/beds/cluster/install pacemaker");
        assert!(verified.status.success(), "{tree}: {}", text(&verified));
    }
}

#[test]
fn no_cluster_property_is_set_and_no_fence_device_is_added_unasked() {
    for format in ["crm", "pcs", "cib"] {
        let all = text(&generate("examples/failover/observatory.toml", format));
        assert!(all.contains("observatory-tree"), "{all}");
        for unwanted in ["no-quorum-policy", "stonith-enabled", "property", "fence-h1"] {
            assert!(!all.contains(unwanted), "{format} has {unwanted}: {all}");
        }
    }
}

/// An empty Pacemaker configuration.
const EMPTY: &str = r#"<cib crm_feature_set="3.0.0" validate-with="pacemaker-3.0" epoch="1" num_updates="0" admin_epoch="0">
<configuration><crm_config/><nodes/><resources/><constraints/></configuration><status/></cib>"#;

/// A mock `pcs` that keeps the configuration in a file and logs its arguments.
const PCS: &str = r#"#!/bin/sh
[ "$1 $2" != "cluster cib" ] || exec cat "$CIB"
echo "$@" | sed 's/^-f [^ ]* //' >>"$CIB.told"
"#;

#[test]
fn the_pcs_script_creates_missing_resources_and_updates_existing_ones() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    write_program(&place("pcs"), PCS);
    let tree = "id = \"t\"\n[vars]\na = \"\"\n[failover]\nengine = \"pacemaker\"\nnodes = [\"n0\"]\n\
                fencing = { command = [\"fence_ipmilan\"] }\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    fs::write(place("t.toml"), tree).expect("written");
    let generated = |words: &[&str]| {
        let mut generate = Command::new(program());
        let out =
            generate.args(["pacemaker", "generate"]).args(words).arg(place("t.toml")).output();
        let out = out.expect("it starts");
        assert!(out.status.success(), "{}", text(&out));
        String::from_utf8_lossy(&out.stdout).into_owned()
    };
    let told = |cib: &str| {
        fs::write(place("cib"), cib).expect("written");
        let path = format!("{}:/usr/bin:/bin", directory.path().display());
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &generated(&["--format", "pcs"])])
            .env("CIB", place("cib"))
            .env("PATH", path);
        let out = shell.output().expect("it starts");
        assert!(out.status.success(), "{}", text(&out));
        let told = fs::read_to_string(place("cib.told")).expect("a command was recorded");
        fs::remove_file(place("cib.told")).expect("it is there");
        told
    };
    let says = |told: &str, lines: &[&str]| {
        assert!(lines.iter().all(|line| told.contains(line)), "{lines:?}\n{told}");
    };
    let new = format!("\n{}", told(EMPTY));
    says(
        &new,
        &[
            "\nstonith create fence-n0 ",
            "\nresource create t-tree ocf:woodward:tree ",
            " --group t\n",
        ],
    );
    assert!(!new.contains("delete") && !new.contains("update"), "{new}");
    let again = format!("\n{}", told(&generated(&["--format", "cib", "--var", "a=b"])));
    says(
        &again,
        &[
            "\nstonith update fence-n0 ",
            "\nresource update t-tree vars=\n",
            "\nresource update t-tree tree=",
        ],
    );
    says(
        &again,
        &["\nconstraint delete t-only\n", "rule constraint-id=t-only", "\ncluster cib-push "],
    );
    assert!(!again.contains("create"), "{again}");
}

#[test]
fn a_start_increases_the_fencing_token_and_fails_without_one() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\nready = { file = \"OUT\" }\n\
                command = [\"sh\", \"-c\", \"echo $FENCING_TOKEN >> OUT; exec sleep 1000\"]\n"
        .replace("OUT", &place("out").display().to_string());
    fs::write(place("t.toml"), tree).expect("written");
    let act = |action: &str, node: &str| {
        let mut command = Command::new(program());
        command.args(["ocf", action]).env("OCF_RESKEY_tree", place("t.toml"));
        command.env("OCF_RESKEY_crm_feature_set", "3.16.1").env("CIB_file", place("cib.xml"));
        command
            .env("WOODWARD_RUNTIME_DIRECTORY", place(node).join("run"))
            .env("WOODWARD_STATE_DIRECTORY", place(node).join("state"));
        let out = command.output().expect("it starts");
        (out.status.code(), text(&out))
    };
    let (code, said) = act("start", "n0");
    assert!(
        code == Some(1) && said.contains("cannot start t: no fencing token: crm_attribute: "),
        "{said}"
    );
    assert!(!place("out").exists());
    // Create the file first. Otherwise its creation would make the service ready before it has
    // written the token.
    fs::write(place("out"), "").expect("written");
    fs::write(place("cib.xml"), EMPTY).expect("written");
    for node in ["n0", "n1"] {
        assert_eq!(act("start", node), (Some(0), String::new()));
        assert_eq!(act("stop", node).0, Some(0));
    }
    assert_eq!(fs::read_to_string(place("out")).expect("it ran"), "1\n2\n");
}

#[test]
fn a_failed_start_reports_its_own_reason() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\ncommand = \"sh -c 'exit 3'\"\nready = { notify = true }\n";
    fs::write(place("t.toml"), tree).expect("written");
    fs::write(place("cib.xml"), EMPTY).expect("written");
    // A failure reported through `crm_resource` would replace the start's own reason in `crm_mon`.
    write_program(
        &place("crm_resource"),
        &format!("#!/bin/sh\necho $* >>{}\n", place("told").display()),
    );
    let mut command = Command::new(program());
    command.args(["ocf", "start"]).env("OCF_RESKEY_tree", place("t.toml"));
    command.env("OCF_RESKEY_crm_feature_set", "3.16.1").env("CIB_file", place("cib.xml"));
    command.env("OCF_RESOURCE_INSTANCE", "t-tree").env("OCF_RESKEY_CRM_meta_on_node", "n0");
    command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/bin", directory.path().display()));
    command
        .env("WOODWARD_RUNTIME_DIRECTORY", place("run"))
        .env("WOODWARD_STATE_DIRECTORY", place("state"));
    let out = command.output().expect("it starts");
    assert!(out.status.code() == Some(1), "{}", text(&out));
    assert!(
        text(&out).contains("ocf-exit-reason:t gave up: t/a start failed: exit 3"),
        "{}",
        text(&out)
    );
    assert!(!place("told").exists());
}

#[test]
fn giving_up_is_reported_by_the_monitor_or_else_by_crm_resource() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let (up, bad) = (place("up").display().to_string(), place("bad").display().to_string());
    let tree = format!(
        "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\nready = {{ file = \"{up}\" }}\n\
         command = [\"sh\", \"-c\", \"touch {up}; while [ ! -e {bad} ]; do sleep 0.05; done; exit 3\"]\n"
    );
    fs::write(place("t.toml"), tree).expect("written");
    fs::write(place("cib.xml"), EMPTY).expect("written");
    write_program(
        &place("crm_resource"),
        &format!("#!/bin/sh\necho $* >>{}\n", place("told").display()),
    );
    let act = |action: &str| {
        let mut command = agent(directory.path(), action);
        command.env("OCF_RESKEY_CRM_meta_interval", if action == "monitor" { "1000" } else { "0" });
        command
    };
    let does = |action: &str| {
        let out = act(action).output().expect("it starts");
        assert!(out.status.success(), "{action}: {}", text(&out));
    };
    does("start");
    let begun = Instant::now();
    let mut watching = act("monitor").spawn().expect("it starts");
    fs::write(&bad, "").expect("written");
    // Like Pacemaker, repeat the monitor until it fails.
    let out = loop {
        let out = watching.wait_with_output().expect("it ends");
        if !out.status.success() {
            break out;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "it does not give up");
        watching = act("monitor").spawn().expect("it starts");
    };
    // If no monitor runs for three seconds, the failure is also reported through `crm_resource`.
    let late = usize::from(begun.elapsed() >= Duration::from_secs(3));
    assert!(out.status.code() == Some(1), "{}", text(&out));
    assert!(text(&out).contains("ocf-exit-reason:t gave up: t/a ended: exit 3"), "{}", text(&out));
    does("stop");
    fs::remove_file(&bad).expect("it is there");
    does("start");
    let told = || fs::read_to_string(place("told")).unwrap_or_default().matches('\n').count();
    let before = told();
    fs::write(&bad, "").expect("written");
    let deadline = wait::Deadline::normal();
    while told() == before {
        deadline.pause(|| "it is not told from outside".into());
    }
    does("stop");
    let all = fs::read_to_string(place("told")).expect("it was told");
    assert!(all.lines().all(|line| line == "--fail --resource t-tree --node n0"), "{all}");
    assert!((1..=1 + late).contains(&told()), "once: {all}");
}

#[test]
fn the_exit_reason_is_reported_even_if_the_host_process_is_slow() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\nready = { file = \"DIR/up\" }\n\
                command = [\"sh\", \"-c\", \"echo $PPID >DIR/keeper; [ ! -e DIR/quick ] || touch DIR/up; \
                while [ ! -e DIR/bad ]; do sleep 0.05; done; exit 3\"]\n";
    fs::write(place("t.toml"), tree.replace("DIR", &directory.path().display().to_string()))
        .expect("written");
    fs::write(place("cib.xml"), EMPTY).expect("written");
    write_program(
        &place("crm_resource"),
        &format!("#!/bin/sh\necho $* >>{}\n", place("told").display()),
    );
    let act = |action: &str| agent(directory.path(), action);
    let wait = |what: &str, is: &dyn Fn() -> bool| {
        let deadline = wait::Deadline::normal();
        while !is() {
            deadline.pause(|| what.to_owned());
        }
    };
    let signal = |signal: &str, pid: &str| {
        assert!(Command::new("kill").args([signal, pid]).status().expect("it starts").success());
    };
    // Returns the state and the parent of a process.
    let of = |pid: &str| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))
            .expect("its parent has not asked for it");
        let mut fields = stat.rsplit_once(") ").expect("its name").1.split(' ').map(str::to_owned);
        (fields.next().expect("a state"), fields.next().expect("a parent"))
    };
    // Makes the tree exit while its host process is stopped. The host resumes after `asked`, which
    // gives the agent time to respond without it.
    let end = |asked: &dyn Fn()| {
        let keeper = || fs::read_to_string(place("keeper")).unwrap_or_default().trim().to_owned();
        wait("the service does not run", &|| !keeper().is_empty());
        let (keeper, host) = (keeper(), of(&keeper()).1);
        signal("-STOP", &host);
        fs::write(place("bad"), "").expect("written");
        wait("woodward does not end", &|| of(&keeper).0 == "Z");
        asked();
        signal("-CONT", &host);
        fs::remove_file(place("bad"))
            .and_then(|()| fs::remove_file(place("keeper")))
            .expect("they are there");
    };
    let starting = act("start").spawn().expect("it starts");
    // The pause must outlast the time after which the agent gives up on an absent daemon.
    let source = include_str!("../../src/commands/pacemaker/agent.rs");
    let (_, rest) = source
        .split_once("MAX_DAEMON_ABSENCE: Duration = Duration::from_secs(")
        .expect("the limit");
    let seconds: u64 =
        rest.split(')').next().and_then(|number| number.parse().ok()).expect("a number");
    end(&|| std::thread::sleep(Duration::from_secs(seconds + 2)));
    let out = starting.wait_with_output().expect("it ends");
    assert!(out.status.code() == Some(1), "{}", text(&out));
    assert!(
        text(&out).contains("ocf-exit-reason:t gave up: t/a start failed: exit 3"),
        "{}",
        text(&out)
    );
    assert!(act("stop").output().expect("it starts").status.success());

    fs::write(place("quick"), "").expect("written");
    let out = act("start").output().expect("it starts");
    assert!(out.status.success(), "{}", text(&out));
    let watching = std::cell::Cell::new(None);
    end(&|| {
        watching.set(Some(act("monitor").spawn().expect("it starts")));
        std::thread::sleep(Duration::from_secs(1));
    });
    let out = watching.take().expect("it was asked").wait_with_output().expect("it ends");
    assert!(out.status.code() == Some(1), "{}", text(&out));
    assert!(text(&out).contains("ocf-exit-reason:t gave up: t/a ended: exit 3"), "{}", text(&out));
    assert!(act("stop").output().expect("it starts").status.success());
    assert!(!place("told").exists(), "the command was run a second time, from outside");
}

#[test]
fn the_resource_agent_passes_ocf_tester() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let program = program().canonicalize().expect("the program is built");
    let agent = fs::read_to_string(repository("units/ocf/tree")).expect("it is there");
    let agent = agent.replace("/usr/bin/woodward", program.to_str().expect("a path in UTF-8"));
    write_program(&place("tree"), &agent);
    let tree = "id = \"ocf-tested\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    fs::write(place("t.toml"), tree).expect("written");
    let out = Command::new("ocf-tester")
        .args(["-n", "tested", "-o"])
        .arg(format!("tree={}", place("t.toml").display()))
        .arg(place("tree"))
        .env("WOODWARD_RUNTIME_DIRECTORY", place("run"))
        .env("WOODWARD_STATE_DIRECTORY", place("state"))
        .output()
        .expect("ocf-tester is installed: tests/beds/cluster/install pacemaker");
    assert!(out.status.success() && text(&out).contains("passed all tests"), "{}", text(&out));
}

#[test]
fn the_agent_kills_a_service_in_time_to_stop_the_others_before_its_own_timeout() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let tree = r#"id = "t"
        defaults.ready.log = "up"
        [[child]]
        id = "db"
        command = ["sh", "-c", "trap 'echo saved >${dir}/log; exit' TERM; echo up; while :; do sleep 0.1; done"]
        [[child]]
        id = "deaf"
        command = ["sh", "-c", "trap '' TERM; echo up; exec sleep 1000"]
        "#;
    fs::write(directory.path().join("t.toml"), tree).expect("written");
    let act = |action: &str| {
        let mut command = agent(directory.path(), action);
        command.env_remove("OCF_RESKEY_crm_feature_set");
        if action == "stop" {
            command.env("OCF_RESKEY_CRM_meta_timeout", "22000");
        }
        command.output().expect("it starts")
    };
    assert!(act("start").status.success());

    let stop = act("stop");

    assert!(stop.status.success(), "{}", text(&stop));
    assert!(text(&stop).contains("t/deaf  killed"), "{}", text(&stop));
    assert_eq!(fs::read_to_string(directory.path().join("log")).expect("db has saved"), "saved\n");
    assert_eq!(act("monitor").status.code(), Some(7));
}

#[test]
fn the_agent_distinguishes_giving_up_from_not_running() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\nready = { file = \"up\" }\n\
                command = [\"sh\", \"-c\", \"touch up; while [ ! -e bad ]; do sleep 0.05; done; exit 3\"]\n"
        .replace("\"up\"", &format!("{:?}", place("up")))
        .replace("touch up", &format!("touch {}", place("up").display()))
        .replace("-e bad", &format!("-e {}", place("bad").display()));
    fs::write(place("t.toml"), tree).expect("written");
    let act = |action: &str| {
        let mut command = Command::new(program());
        command.args(["ocf", action]).env("OCF_RESKEY_tree", place("t.toml"));
        command
            .env("WOODWARD_RUNTIME_DIRECTORY", place("run"))
            .env("WOODWARD_STATE_DIRECTORY", place("state"));
        let out = command.output().expect("it starts");
        (out.status.code(), text(&out))
    };
    let is = |action: &str, code: i32, output: &str| {
        let (found, text) = act(action);
        assert!(found == Some(code) && text.contains(output), "{action}: {found:?} {text}");
    };
    is("monitor", 7, "ocf-exit-reason:t is not running");
    is("start", 0, "");
    is("monitor", 0, "");
    fs::write(place("bad"), "").expect("written");
    let deadline = wait::Deadline::normal();
    while !act("monitor").1.contains(" gave up: ") {
        deadline.pause(|| format!("{:?}", act("monitor")));
    }
    is("monitor", 1, "ocf-exit-reason:t gave up: t/a ended: exit 3");
    is("stop", 0, "");
    is("monitor", 7, "");
    fs::remove_file(place("bad")).expect("it was there");
    is("start", 0, "");
    fs::rename(place("t.toml"), place("away")).expect("it is there");
    is("monitor", 0, "");
    is("stop", 0, "");
    is("monitor", 7, "");
    fs::rename(place("away"), place("t.toml")).expect("it is there");
    is("validate-all", 0, "");
    fs::write(place("t.toml"), "id = 7\n").expect("written");
    is("validate-all", 2, "t.toml:1:");
}

#[test]
fn cluster_commands_show_bans_record_a_stop_and_obey_their_timeout() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\n[failover]\nengine = \"pacemaker\"\nnodes = [\"n0\", \"n1\"]\n\
                [[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    fs::write(place("t.toml"), tree).expect("written");
    // Pacemaker's tools work on this file instead of a cluster, so no action is ever carried out.
    let run = |words: &[&str]| {
        let mut command = Command::new(program());
        command
            .args(words)
            .current_dir(directory.path())
            .env("CIB_file", place("cib.xml"))
            .env("SUDO_USER", "ana");
        command
            .env("WOODWARD_RUNTIME_DIRECTORY", place("run"))
            .env("WOODWARD_STATE_DIRECTORY", place("state"));
        let out = command.output().expect("it starts");
        (out.status.code(), text(&out))
    };
    let each_node = |xml: &str| ["n0", "n1", "vote"].map(|node| xml.replace("NODE", node)).concat();
    let state = r#"<node_state id="NODE" uname="NODE" in_ccm="true" crmd="online" join="member" expected="member"/>"#;
    let options = r#"<crm_config><cluster_property_set id="site">
        <nvpair id="site-fencing" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>"#;
    let cib = run(&["pacemaker", "generate", "--format", "cib", "t.toml"]).1;
    let cib = cib
        .replace("<cib ", r#"<cib have-quorum="1" dc-uuid="n0" "#)
        .replace("<crm_config/>", options)
        .replace(
            "<nodes/>",
            &format!("<nodes>{}</nodes>", each_node(r#"<node id="NODE" uname="NODE"/>"#)),
        )
        .replace("<status/>", &format!("<status>{}</status>", each_node(state)));
    fs::write(place("cib.xml"), &cib).expect("written");
    let says = |words: &[&str], code: i32, part: &str| {
        let (ended, said) = run(words);
        assert!(ended == Some(code) && said.contains(part), "{words:?}: {ended:?}: {said}");
    };
    says(&["cluster", "why", "t"], 0, "not on vote: the location constraint t-only bans the group");
    says(&["cluster", "why", "t"], 0, "not on n1: eligible");
    says(&["cluster", "stop", "t", "-m", "disks"], 0, "t is stopped on all nodes");
    says(&["cluster", "why", "t"], 0, "stopped by ana: \"disks\"");

    let lost = cib.replace(
        r#""vote" in_ccm="true" crmd="online""#,
        r#""vote" in_ccm="false" crmd="offline""#,
    );
    fs::write(place("cib.xml"), lost.replace(r#"value="false""#, r#"value="true""#))
        .expect("written");
    says(&["cluster", "move", "t", "n1"], 1, "woodward cluster confirm vote");

    // A node without quorum cannot tell whether the other is down.
    let alone = lost
        .replace(r#"value="false""#, r#"value="true""#)
        .replace("have-quorum=\"1\"", "have-quorum=\"0\"");
    fs::write(place("cib.xml"), alone).expect("written");
    for (words, code) in [("move t n1", 1), ("why t", 0), ("status", 0)] {
        let words: Vec<&str> = ["cluster"].into_iter().chain(words.split(' ')).collect();
        says(&words, code, "no quorum");
        let said = run(&words).1;
        assert!(
            ["power off", "lease", "heartbeat"].iter().all(|text| !said.contains(text)),
            "{said}"
        );
    }

    // Only the scheduler knows that a ban of one member bars the whole group.
    let ban =
        r#"<rsc_location id="repair" rsc="t-tree" node="n1" score="-INFINITY"/></constraints>"#;
    fs::write(place("cib.xml"), cib.replace("</constraints>", ban)).expect("written");
    says(&["cluster", "why", "t"], 0, "not on n1: Pacemaker gives this node the score -INFINITY");
    says(&["cluster", "why", "t", "--json"], 0, "the score -INFINITY");

    // This comes last, because a tool that is still running at the timeout writes the file
    // afterwards.
    fs::write(place("cib.xml"), &cib).expect("written");
    says(&["cluster", "drain", "n1", "--timeout", "1s"], 75, "woodward cluster status");
}

#[test]
fn a_node_that_has_lost_its_tree_leaves_it_to_pacemaker_and_a_manual_run_warns() {
    // Pacemaker is recognized by its socket, which other tests must not see.
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET)
        .expect("root can create a network namespace");
    let directory = tempfile::tempdir().expect("a directory can be made");
    let place = |name: &str| directory.path().join(name);
    let tree = "id = \"t\"\n[failover]\nengine = \"pacemaker\"\nnodes = [\"n0\", \"n1\"]\n\
                [[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    fs::write(place("t.toml"), tree).expect("written");
    fs::write(place("cib.xml"), EMPTY).expect("written");
    let run = |words: &[&str]| {
        let mut command = Command::new(program());
        command
            .args(words)
            .current_dir(directory.path())
            .env("WOODWARD_RUNTIME_DIRECTORY", place("run"));
        text(&command.env("WOODWARD_STATE_DIRECTORY", place("state")).output().expect("it starts"))
    };
    let act = |action: &str| {
        let out = agent(directory.path(), action).output().expect("it starts");
        assert!(out.status.success(), "{action}: {}", text(&out));
    };

    act("start");
    fs::write(place("t.toml"), tree.replace("1000", "1001")).expect("written");
    let applied = run(&["apply", "t.toml"]);
    let log = fs::read_to_string(place("state/t/woodward.log")).expect("a log");
    // This copy is what the disk of a node has after a power cut.
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(place("state"))
            .arg(place("cut"))
            .status()
            .expect("cp")
            .success()
    );
    act("stop");
    assert!(applied.contains("copy the new files to the other nodes"), "{applied}");
    assert!(!log.contains("second copy"), "{log}");

    fs::remove_dir_all(place("state"))
        .and_then(|()| fs::rename(place("cut"), place("state")))
        .expect("moved");
    fs::remove_dir_all(place("run")).expect("removed");
    let socket = std::os::unix::net::UnixListener::bind(place("pacemakerd")).expect("a socket");
    for words in [&["status"][..], &["status", "t"], &["apply", "t.toml"], &["stop", "t"]] {
        let said = run(words);
        assert!(!said.contains("woodward run ") && !said.contains("critical"), "{words:?}: {said}");
    }
    assert!(run(&["stop", "t"]).contains("woodward cluster status"));
    drop(socket);

    let started = run(&["run", "-d", "t.toml"]);
    let is_marked = place("state/t/pacemaker").exists();
    run(&["shutdown", "t"]);
    assert_eq!(started.matches("this is a second copy if").count(), 1, "{started}");
    assert!(!is_marked);
}
