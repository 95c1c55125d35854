//! Tests of tree files. Every rule has an invalid sample with its expected messages next to it, and
//! every form of syntax has a valid sample with its expected plan. `WOODWARD_UPDATE=1` regenerates
//! the expected files.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use woodward::internal::tree::container::Engine;
use woodward::internal::tree::{self, Diagnostic, Options, Plan, Severity};

/// Returns options with a fixed host name and environment, so that the results are the same on
/// every machine.
fn options() -> Options {
    let environment = [
        ("PATH", "/usr/bin:/bin"),
        ("HOME", "/home/ana"),
        ("NOTIFY_SOCKET", "/run/x"),
        ("LISTEN_FDS", "1"),
    ];
    Options {
        vars: Vec::new(),
        environment: environment
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        host: "gas01".to_owned(),
        strict: true,
        ..Options::default()
    }
}

pub(super) fn samples(dir: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the directory of samples can be listed");
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.expect("a sample can be listed").path()).collect();
    // Hidden files are temporary files of the hints test, and may disappear at any moment.
    let hidden = |path: &PathBuf| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    };
    files.retain(|path| path.extension().is_some_and(|end| end == "toml") && !hidden(path));
    files.sort();
    assert!(!files.is_empty(), "no samples in {dir}");
    files
}

/// Compares `actual` with an expected file, or rewrites that file if `WOODWARD_UPDATE` is set.
fn compare(beside: &Path, actual: &str, wrong: &mut Vec<String>) {
    let actual = &actual.replace(env!("CARGO_MANIFEST_DIR"), "<here>");
    if std::env::var_os("WOODWARD_UPDATE").is_some() {
        fs::write(beside, actual).expect("what is expected can be written");
        return;
    }
    let expected = fs::read_to_string(beside).unwrap_or_default();
    if expected != *actual {
        wrong.push(format!("{}:\n--- expected\n{expected}--- actual\n{actual}", beside.display()));
    }
}

/// Returns false for warnings that depend on the cgroup controllers, the container runtimes or the
/// user of this host.
fn is_host_independent(diagnostic: &Diagnostic) -> bool {
    let engine = Engine::ALL.map(|engine| format!("program {} was not found", engine.name()));
    let host = ["controller", "without root", "only root", "CAP_SYS_ADMIN"];
    !host.iter().any(|text| diagnostic.message.contains(text))
        && !engine.iter().any(|text| diagnostic.message.contains(text))
}

fn format_diagnostics(diagnostics: &[Diagnostic]) -> String {
    diagnostics.iter().map(|diagnostic| format!("{diagnostic}\n")).collect()
}

#[test]
fn every_invalid_file_is_refused_with_its_message() {
    let mut wrong = Vec::new();
    for file in samples("tests/config/invalid") {
        match tree::load(&file, &options()) {
            Err(mut diagnostics) => {
                diagnostics.retain(is_host_independent);
                compare(
                    &file.with_extension("expected"),
                    &format_diagnostics(&diagnostics),
                    &mut wrong,
                );
            }
            Ok(_) => wrong.push(format!("{} was taken", file.display())),
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn conflicting_failover_groups_on_one_node_are_rejected() {
    let told = |parts: [&str; 2]| {
        let plans: Vec<Plan> = parts
            .iter()
            .enumerate()
            .map(|(n, part)| failover_plan(&format!("g{n}"), part))
            .collect();
        tree::together::contradictions(&plans)
    };
    let check = |parts, expected: &[&str]| assert_eq!(told(parts), expected, "{parts:?}");
    check(["nodes = [\"a\", \"b\"]", "nodes = [\"c\"]"], &[]);
    check(["nodes = [\"a\", \"b\"]\nwith = [\"g1\"]", "nodes = [\"b\"]"], &[]);
    check(
        ["nodes = [\"a\"]\ntiming = \"fast\"", "nodes = [\"a\"]"],
        &[
            "g0 has the timing 200ms/1s200ms/1s500ms and g1 has 500ms/2s500ms/3s: all groups on a node must use the same timing",
        ],
    );
    let address = "nodes = [\"a\"]\naddress = [\"10.0.0.5/24 dev eth0\"]";
    check([address, address], &["g0 and g1 both have the address 10.0.0.5"]);
    check(
        ["nodes = [\"a\"]\nwith = [\"g1\"]", "nodes = [\"a\"]\napart = [\"g0\"]"],
        &["g1 must be apart from g0, but `with` requires both on one node"],
    );
    check(
        ["nodes = [\"a\"]\nwith = [\"g1\"]", "nodes = [\"b\"]"],
        &["g0, g1 must run together, but their `nodes` have no node in common"],
    );
}

/// Returns the plan of a tree that has one service and these keys in `[failover]`.
fn failover_plan(id: &str, failover: &str) -> Plan {
    let path = Path::new("tests/grouped.toml");
    let text = format!(
        "id = \"{id}\"\n[failover]\n{failover}\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n"
    );
    let options = Options { files: tree::Files::of(path, &text), ..options() };
    tree::load(path, &options).unwrap_or_else(|given| panic!("{}", format_diagnostics(&given))).0
}

#[test]
fn every_valid_file_produces_its_expected_plan() {
    let mut wrong = Vec::new();
    for file in samples("tests/config/valid") {
        match tree::load(&file, &options()) {
            Ok((plan, mut warnings)) => {
                warnings.retain(is_host_independent);
                let text = format!("{}{}", describe_plan(&plan), format_diagnostics(&warnings));
                compare(&file.with_extension("expected"), &text, &mut wrong);
            }
            Err(diagnostics) => wrong.push(format!(
                "{} was refused:\n{}",
                file.display(),
                format_diagnostics(&diagnostics)
            )),
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// Formats a plan as text: the engine's tree, followed by the settings of each service.
fn describe_plan(plan: &Plan) -> String {
    let mut text = format!("{:#?}\n", plan.tree);
    for worker in &plan.workers {
        let environment: BTreeMap<&String, &String> =
            worker.environment.iter().map(|(n, v)| (n, v)).collect();
        let _ = writeln!(text, "{}: {:?}", worker.path, worker.command);
        let _ =
            writeln!(text, "  environment {environment:?}, not shown {:?}", worker.secret_names);
        let _ = writeln!(text, "  ready {:?}, {:?}", worker.ready, worker.stop);
        let _ = writeln!(
            text,
            "  in {:?}, makes {:?}, {:?}",
            worker.working_directory, worker.directories, worker.output
        );
        let _ = writeln!(
            text,
            "  hooks {:?} {:?} {:?}",
            worker.before_start, worker.after_ready, worker.after_stop
        );
        if let Some(health) = &worker.health {
            let _ = writeln!(text, "  {health:?}");
        }
        if let Some(reload) = &worker.reload {
            let _ = writeln!(text, "  reload {reload:?}");
        }
        if !worker.resources.is_none() {
            let _ = writeln!(text, "  {:?}", worker.resources);
        }
        if !worker.sandbox.is_none() {
            let _ = writeln!(text, "  {:?}", worker.sandbox);
        }
        for listen in &worker.listen {
            let _ =
                writeln!(text, "  listens {listen:?}, lazy {} {:?}", worker.lazy, worker.calm_ends);
        }
    }
    if let Some(failover) = &plan.failover {
        let _ = writeln!(text, "{failover:#?}");
    }
    for left in &plan.left_out {
        let _ = writeln!(text, "left out: {} ({})", left.path, left.reason);
    }
    text
}

#[test]
fn the_trees_that_come_with_woodward_are_valid() {
    for file in samples("supervisors") {
        let result = tree::load(&file, &Options::of_this_process());
        let diagnostics = result.map_or_else(|diagnostics| diagnostics, |(_, warnings)| warnings);
        let errors: Vec<_> =
            diagnostics.iter().filter(|d| d.severity == Severity::Error).cloned().collect();
        assert!(errors.is_empty(), "\n{}", format_diagnostics(&errors));
    }
}

#[test]
fn the_schema_for_editors_is_up_to_date() {
    let mut wrong = Vec::new();
    compare(Path::new("supervisors/schema.json"), &tree::schema::schema(), &mut wrong);
    assert!(wrong.is_empty(), "WOODWARD_UPDATE=1 regenerates it:\n{}", wrong.join("\n"));
}

#[test]
fn a_flag_overrides_the_environment_which_overrides_the_file() {
    let file = Path::new("tests/config/valid/variables.toml");
    let origin = |options: &Options| {
        let reading = tree::read(file, options);
        assert!(reading.plan.is_some(), "{}", format_diagnostics(&reading.diagnostics));
        let known = reading.variables.into_iter().find(|known| known.name == "instance");
        known.map(|known| (known.value, known.origin)).expect("the variable is there")
    };
    let mut options = options();
    assert_eq!(
        origin(&options),
        ("2".to_owned(), "tests/config/valid/variables.toml:5".to_owned())
    );
    options.environment.insert("WOODWARD_VAR_INSTANCE".to_owned(), "3".to_owned());
    assert_eq!(origin(&options), ("3".to_owned(), "WOODWARD_VAR_INSTANCE".to_owned()));
    options.vars.push(("instance".to_owned(), "4".to_owned()));
    assert_eq!(origin(&options), ("4".to_owned(), "--var".to_owned()));

    let refused = |name: &str, value: &str, message: &str| {
        let mut options = options.clone();
        options.vars.push((name.to_owned(), value.to_owned()));
        let mut diagnostics = tree::load(file, &options).expect_err("it is refused");
        diagnostics.retain(|diagnostic| diagnostic.severity == Severity::Error);
        assert_eq!(format_diagnostics(&diagnostics).trim_end(), message);
    };
    refused(
        "instanse",
        "1",
        "error: --var instanse: the tree has no variable `instanse`\nhint: did you mean `instance`?",
    );
    refused("instance", "x", "error: --var instance: `instance` is an integer, not \"x\"");
}

#[test]
fn values_of_environment_files_are_never_shown() {
    let reading = tree::read(Path::new("tests/config/valid/variables.toml"), &options());
    let given: Vec<&str> = reading.said.iter().map(|given| given.value.as_str()).collect();
    let known = reading.variables.iter().map(|known| known.value.as_str());
    let shown = given
        .iter()
        .copied()
        .chain(known)
        .chain([format_diagnostics(&reading.diagnostics).as_str()])
        .collect::<String>();
    assert!(!shown.contains("hidden") && !shown.contains("Paranal"), "{shown}");
    assert!(given.contains(&"(not shown)"), "{given:?}");
    let plan = reading.plan.expect("the sample is valid");
    assert!(
        plan.workers[0].command.contains(&"Paranal".to_owned()),
        "{:?}",
        plan.workers[0].command
    );
}

#[test]
fn an_instance_needs_exactly_the_arguments_of_its_template() {
    let (plan, _) = tree::load(Path::new("tests/config/valid/template.toml"), &options())
        .expect("the sample is valid");
    let template = &plan.workers[0];
    let args = |names: &[&str]| {
        names.iter().map(|name| ((*name).to_owned(), format!("<{name}>"))).collect::<Vec<_>>()
    };
    let instance =
        tree::instantiate(template, &args(&["job", "size"])).expect("all arguments are there");
    assert_eq!(instance.command, ["convert", "--size=<size>", "<job>", "${HOME}"]);
    assert_eq!(
        tree::instantiate(template, &args(&["job"])).unwrap_err(),
        "t/pool/convert needs an argument `size`"
    );
    let error = tree::instantiate(template, &args(&["job", "size", "sise"])).unwrap_err();
    assert_eq!(error, "t/pool/convert takes no argument `sise`; did you mean `size`?");
}

#[test]
fn tree_files_are_read_in_common_encodings_and_line_endings() {
    let text = "id = \"t\"\n\n# gr\u{fc}n\n[[child]]\nid\t= \"a\"\ncommand = \"sleep 1000\"\ndescription = \"x\"\n";
    let dir = tempfile::tempdir().expect("a directory for the files");
    let file = dir.path().join("t.toml");
    let read = |bytes: &[u8]| {
        fs::write(&file, bytes).expect("a file can be written");
        tree::load(&file, &options())
            .map(|(plan, _)| describe_plan(&plan))
            .map_err(|given| format_diagnostics(&given))
    };
    let plain = read(text.as_bytes()).expect("it is valid");
    let wide =
        |number: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(number).collect::<Vec<u8>>();
    let latin1 = |text: &str| {
        text.chars().map(|c| u8::try_from(c as u32).expect("Latin-1")).collect::<Vec<u8>>()
    };
    for (what, bytes) in [
        ("a byte order mark", ["\u{feff}", text].concat().into_bytes()),
        ("CRLF", text.replace('\n', "\r\n").into_bytes()),
        ("CR", text.replace('\n', "\r").into_bytes()),
        ("UTF-16 of Windows", [&[0xff, 0xfe], &wide(u16::to_le_bytes)[..]].concat()),
        ("UTF-16, the other way", [&[0xfe, 0xff], &wide(u16::to_be_bytes)[..]].concat()),
        ("a comment in Latin-1", latin1(text)),
    ] {
        assert_eq!(read(&bytes).as_deref(), Ok(plain.as_str()), "{what}");
    }
    let given = read(&latin1(&text.replace("\"x\"", "\"gr\u{fc}n\"")))
        .expect_err("it would be another word");
    assert!(
        given.contains("t.toml:7:15") && given.contains("0xFC") && given.contains("UTF-8"),
        "{given}"
    );
    let given = read(text.replace("\"x\"", "\u{201c}x\u{201d}").as_bytes())
        .expect_err("these are not valid quotes");
    assert!(given.contains("write \"x\""), "{given}");
}

/// Mutates every sample with a seeded random generator. Each result must be accepted or rejected
/// without a panic.
#[test]
fn no_input_panics() {
    let dir = tempfile::tempdir().expect("a directory for the changed files");
    let pieces = [
        "${",
        "}",
        "$${",
        "[",
        "]",
        "[[child]]",
        "\"",
        "'",
        "=",
        "\n",
        "\\",
        "\u{e4}",
        "-",
        "9",
        ".",
        ",",
        "{",
        "${x.index}",
        "${9223372036854775807}",
        "each.x = ",
        "include = \"x.toml\"",
        "\0",
    ];
    let mut state = 0x5eed_u64;
    let mut random = |below: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(state >> 33).unwrap_or(0) % below.max(1)
    };
    let mut files = samples("tests/config/valid");
    files.extend(samples("tests/config/invalid"));
    files.extend(samples("supervisors"));
    let changed = dir.path().join("x.toml");
    for file in files {
        let original = fs::read(&file).expect("a sample can be read");
        for _ in 0..20 {
            let mut bytes = original.clone();
            for _ in 0..=random(4) {
                let at = random(bytes.len());
                match random(4) {
                    0 => drop(bytes.drain(at..(at + 1 + random(8)).min(bytes.len()))),
                    1 => bytes[at] = u8::try_from(random(256)).unwrap_or(0),
                    _ => drop(bytes.splice(at..at, pieces[random(pieces.len())].bytes())),
                }
                bytes.push(b'\n');
            }
            fs::write(&changed, &bytes).expect("a changed sample can be written");
            let _ = tree::load(&changed, &options())
                .map_err(|diagnostics| format_diagnostics(&diagnostics));
        }
    }
}

/// A container with `keep` loses its files if the arguments of its runtime change.
#[test]
fn writing_the_network_of_a_stored_revision_leaves_the_arguments_of_a_container_unchanged() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("t.toml");
    let command = |network: &str| {
        let container = format!("{{ image = 'x', engine = 'podman', keep = true{network} }}");
        fs::write(&file, format!("id = 't'\n[[child]]\nid = 'a'\ncontainer = {container}\n"))
            .expect("a file");
        tree::load(&file, &options()).expect("a stored revision loads").0.workers.remove(0).command
    };

    assert_eq!(command(""), command(", network = 'host'"));
    assert_ne!(command(""), command(", network = 'none'"));
}
