//! Checks the interfaces of each release: commands and flags, settings, tree file keys, API
//! endpoints and their response fields, and exit codes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use woodward::internal::record::kinds;
use woodward::internal::tree;

use super::{assert_lines_kept, assert_none_broken, name, read, recording, releases_with, write};
use crate::support::bed::{Bed, kill, program, repository};

// Commands and flags.

/// Commands that the help does not list, but that scripts, units and keepers call.
const HIDDEN_COMMANDS: [&str; 4] = ["daemon", "attend", "trial", "generator"];

#[test]
fn released_commands_and_flags_are_still_accepted() {
    if let Some(release) = recording() {
        let mut lines = BTreeSet::new();
        collect_command_lines(&mut Vec::new(), &mut lines);
        for verb in HIDDEN_COMMANDS.iter() {
            collect_command_lines(&mut vec![(*verb).to_owned()], &mut lines);
        }
        return write(
            &release.join("verbs"),
            &lines.into_iter().map(|line| line + "\n").collect::<String>(),
        );
    }
    // Each line starts a process, and most lines are in every release.
    let (mut broken, mut checked) = (Vec::new(), BTreeSet::new());
    for release in releases_with("verbs") {
        for line in
            read(&release.join("verbs")).lines().filter(|line| checked.insert(line.to_string()))
        {
            if let Err(output) = check_accepted(line) {
                broken.push(format!("{}: woodward {line}: {output}", name(&release)));
            }
        }
    }
    assert_none_broken(&broken);
}

#[test]
fn the_help_yields_the_commands_and_flags_for_the_next_release() {
    let mut lines = BTreeSet::new();
    collect_command_lines(&mut Vec::new(), &mut lines);
    for line in ["--socket=…", "run --detach", "status x", "cluster what-if kill", "completions"]
    {
        assert!(lines.contains(line), "{line} is not in {lines:#?}");
    }
    let mut commands = lines.iter().filter(|line| !line.contains(' '));
    assert_eq!(commands.find(|line| check_accepted(line).is_err()), None);
}

/// Checks that a command line is accepted, without running it. `--help` prevents the run, but an
/// unknown flag is still reported first.
fn check_accepted(line: &str) -> Result<(), String> {
    let words = line
        .split(' ')
        .map(|word| word.strip_suffix("=…").map_or(word.into(), |flag| format!("{flag}=x")));
    // The `help` command takes no `--help`.
    let help = (line.rsplit(' ').next() != Some("help")).then_some("--help");
    let output = Command::new(program())
        .args(words)
        .args(help)
        .output()
        .expect("the program can be started");
    let text = String::from_utf8_lossy(&output.stderr);
    // The placeholder `x` is not a valid value for many flags and arguments.
    if output.status.success() || line.ends_with(['…', 'x']) && text.contains("invalid value") {
        return Ok(());
    }
    Err(text.lines().next().unwrap_or_default().to_owned())
}

/// Adds lines for the command `verb`, for each of its flags (once per value if the values are
/// fixed), and for its subcommands.
fn collect_command_lines(verb: &mut Vec<String>, lines: &mut BTreeSet<String>) {
    let output = Command::new(program())
        .args(&*verb)
        .arg("-h")
        .output()
        .expect("the program can be started");
    let text = String::from_utf8(output.stdout).expect("help is text");
    let verbs = verb.iter().map(|word| format!("{word} ")).collect::<String>();
    if !verb.is_empty() {
        lines.insert(verbs.trim_end().to_owned());
    }
    // What follows `--` is the command to execute.
    let usage = text.lines().find(|line| line.starts_with("Usage:")).unwrap_or_default();
    let usage = usage.split("-- ").next().unwrap_or_default();
    // The program's own help lists its commands under several headings.
    let is_grouped = verb.is_empty();
    let lists_commands = |section: &str| {
        section == "Commands:"
            || is_grouped && !["Options:", "Environment:", "Examples:"].contains(&section)
    };
    let mut section = "";
    for line in text.lines() {
        let word = line.split_whitespace().next().unwrap_or_default();
        match line.strip_prefix("  ") {
            None if !line.is_empty() => section = line,
            Some(item) if lists_commands(section) && !item.starts_with(' ') => {
                verb.push(word.to_owned());
                collect_command_lines(verb, lines);
                verb.pop();
            }
            Some(item)
                if section == "Arguments:"
                    && !item.starts_with(' ')
                    && usage.contains(word.trim_matches(['<', '>', '[', ']', '.'])) =>
            {
                lines.insert(format!("{verbs}x"));
            }
            Some(item) if item.trim_start().starts_with('-') => {
                let (flags, about) = item.trim().split_once("  ").unwrap_or((item.trim(), ""));
                let takes = flags.contains('<');
                let some = about
                    .split_once("[possible values: ")
                    .and_then(|(_, rest)| rest.split_once(']'));
                for flag in flags.split([' ', ',']).filter(|word| word.starts_with('-')) {
                    let flag = flag.trim_end_matches('.');
                    match some {
                        Some((values, _)) => values.split(", ").for_each(|value| {
                            lines.insert(format!("{verbs}{flag}={value}"));
                        }),
                        None if takes => drop(lines.insert(format!("{verbs}{flag}=…"))),
                        None => drop(lines.insert(format!("{verbs}{flag}"))),
                    }
                }
            }
            _ => {}
        }
    }
}

// Settings.

#[test]
fn released_settings_are_still_read() {
    let ask = |file: &Path| -> BTreeMap<String, Value> {
        let mut command = Command::new(program());
        command.env_clear().env("WOODWARD_SETTINGS", file).args(["settings", "--json"]);
        let output = command.output().expect("the program can be started");
        let errors = String::from_utf8_lossy(&output.stderr);
        let output: Value = serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|_| panic!("{}: {errors}", file.display()));
        let rows = output[0]["settings"].as_array().cloned().unwrap_or_default();
        assert!(!rows.is_empty(), "no settings: {output}");
        let text = |row: &Value, key| row[key].as_str().unwrap_or_default().to_owned();
        rows.iter().map(|row| (text(row, "key"), row["value"].clone())).collect()
    };
    if let Some(release) = recording() {
        let lines = ask(Path::new("/dev/null"))
            .into_iter()
            .map(|(key, value)| format!("{key} = {value}\n"));
        return write(&release.join("settings.toml"), &lines.collect::<String>());
    }
    let mut broken = Vec::new();
    for release in releases_with("settings.toml") {
        let file = release.join("settings.toml");
        let today = ask(&file);
        for line in read(&file).lines() {
            let (key, value) = line.split_once(" = ").expect("a key and a value");
            if today.get(key).map(Value::to_string).as_deref() != Some(value) {
                broken.push(format!("{}: {line}: today {:?}", name(&release), today.get(key)));
            }
        }
    }
    assert_none_broken(&broken);
}

// Tree file keys.

#[test]
fn released_tree_keys_are_still_known() {
    let words = |schema: &str| {
        let schema: Value = serde_json::from_str(schema).expect("a schema is JSON");
        let mut words = BTreeSet::new();
        collect_keys(&schema, &schema, "", &mut Vec::new(), &mut words);
        words
    };
    assert_lines_kept("tree-keys", &words(&tree::schema::schema()));
}

/// Adds a line like `child[].stop.signal string` or `restart = "permanent"` for everything that the
/// schema allows. A recursive definition is expanded only once.
fn collect_keys(
    schema: &Value,
    root: &Value,
    at: &str,
    within: &mut Vec<String>,
    words: &mut BTreeSet<String>,
) {
    if let Some(reference) = schema["$ref"].as_str() {
        if !within.iter().any(|open| open == reference) {
            within.push(reference.to_owned());
            let definition = root
                .pointer(reference.trim_start_matches('#'))
                .expect("a reference leads somewhere");
            collect_keys(definition, root, at, within, words);
            within.pop();
        }
        return;
    }
    if let Some(kind) = schema["type"].as_str() {
        words.insert(format!("{at} {kind}"));
    }
    let values = schema["enum"].as_array().into_iter().flatten().chain(schema.get("const"));
    words.extend(values.map(|value| format!("{at} = {value}")));
    for (key, value) in schema["properties"].as_object().into_iter().flatten() {
        collect_keys(value, root, &format!("{at}.{key}"), within, words);
    }
    for key in ["anyOf", "oneOf", "allOf"] {
        schema[key]
            .as_array()
            .into_iter()
            .flatten()
            .for_each(|part| collect_keys(part, root, at, within, words));
    }
    for key in ["then", "else"] {
        schema.get(key).into_iter().for_each(|part| collect_keys(part, root, at, within, words));
    }
    for (key, below) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[key].is_object() {
            collect_keys(&schema[key], root, &format!("{at}{below}"), within, words);
        }
    }
}

// The API and the commands with JSON output.

/// A tree that produces every kind of status field.
const TREE: &str = r#"
id = "t"
intensity = 100

[[child]]
id        = "web"
command   = ["sh", "-c", "echo listening; exec sleep 1000"]
ready.log = "listening"
health    = { exec = "true", every = "100ms" }
reload    = { signal = "SIGCONT" }

[[child]]
id       = "pair"
strategy = "rest_for_one"

  [[child.child]]
  id      = "first"
  command = ["sleep", "1000"]

  [[child.child]]
  id      = "second"
  command = ["sleep", "1000"]

[[child]]
id      = "once"
restart = "temporary"
command = "true"

[[child]]
id      = "held"
command = ["sleep", "1000"]
"#;

/// The requests and commands to record, in this order.
const REQUESTS: &[&str] = &[
    "POST /v1/hold?path=held&text=measuring&for=1h",
    "POST /v1/stop?path=second&text=maintenance",
    "POST /v1/signal?path=held&signal=SIGCONT",
    "POST /v1/reload?path=web",
    "POST /v1/restart?path=first&only=true",
    "GET /v1",
    "GET /v1/status",
    "GET /v1/status/t/web",
    "GET /v1/show/t/web",
    "GET /v1/find?path=web",
    "GET /v1/why?path=web",
    "GET /v1/up",
    "GET /v1/settings",
    "GET /v1/availability",
    "GET /v1/incidents",
    "GET /v1/impact?path=first",
    "GET /v1/stretches?path=web",
    "GET /v1/strips",
    "GET /v1/revisions",
    "GET /v1/usage",
    "GET /v1/logs/stores",
    "GET /v1/events",
    "GET /v1/logs",
    "GET /v1/chaos",
    "GET /v1/nonsense",
    "woodward status --json",
    "woodward why web --json",
    "woodward events --json",
    "woodward logs --json",
    "woodward availability --json",
    "woodward incidents --json",
    "woodward revisions t --json",
    "woodward settings --json",
    "POST /v1/release?path=held",
    "POST /v1/start?path=second",
    "POST /v1/apply?dry_run=true",
    "POST /v1/apply",
];

/// Another test checks that the server has everything that `docs/openapi.json` describes.
#[test]
fn released_endpoints_keep_their_parameters() {
    let api: Value =
        serde_json::from_str(&read(&repository("docs/openapi.json"))).expect("it is JSON");
    let mut today = BTreeSet::new();
    for (path, operations) in api["paths"].as_object().expect("it has paths") {
        for (method, operation) in operations.as_object().expect("a path has operations") {
            let endpoint = format!("{} {path}", method.to_uppercase());
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let name = parameter["name"].as_str().expect("a parameter has a name");
                today.insert(format!("{endpoint} {name}"));
            }
            today.insert(endpoint);
        }
    }
    assert_lines_kept("endpoints", &today);
}

#[test]
fn released_event_kinds_keep_their_names_and_message_ids() {
    let line = |kind: &kinds::Kind| format!("{} {}", kind.name, kinds::message_id(kind.name));
    assert_lines_kept("event-kinds", &kinds::KINDS.iter().map(line).collect());
}

#[test]
fn released_responses_still_have_their_fields() {
    let mut bed = Bed::new();
    let file = bed.write("t.toml", TREE);
    bed.run(&[file.as_os_str(), "--set".as_ref(), "chaos=on".as_ref()]);
    bed.wait("everything to be up", |bed| bed.client(&["is-up"]).status.success());
    kill(bed.pid("t/web"), libc::SIGKILL);
    bed.wait("the restart", |bed| {
        bed.row("t/web")["restarts"] == 1 && bed.client(&["is-up"]).status.success()
    });
    bed.wait("a look at its health", |bed| !bed.row("t/web")["health"].is_null());
    bed.wait("the end of what is done once", |bed| {
        bed.status().iter().all(|row| row["path"] != "t/once" || row["pid"].is_null())
    });
    if let Some(release) = recording() {
        let answers: BTreeMap<String, _> = REQUESTS
            .iter()
            .enumerate()
            .map(|(n, asked)| (format!("{n:02} {asked}"), shape(&fetch_json(&bed, asked))))
            .collect();
        return write(
            &release.join("answers.json"),
            &(serde_json::to_string_pretty(&answers).expect("texts") + "\n"),
        );
    }
    let mut broken = Vec::new();
    for release in releases_with("answers.json") {
        let kept: BTreeMap<String, BTreeMap<String, BTreeSet<String>>> =
            serde_json::from_str(&read(&release.join("answers.json"))).expect("answers are JSON");
        for (asked, fields) in kept {
            let asked = asked.split_once(' ').expect("a number before it").1;
            let today = shape(&fetch_json(&bed, asked));
            for (field, kinds) in fields {
                let missing = match today.get(&field) {
                    None => "is lost".to_owned(),
                    Some(today) if !kinds.is_subset(today) => {
                        format!("was {kinds:?} and is {today:?}")
                    }
                    Some(_) => continue,
                };
                broken.push(format!("{}: {asked}: {field} {missing}", name(&release)));
            }
        }
    }
    assert_none_broken(&broken);
    bed.stop();
}

/// Sends a request or runs a command, and returns all JSON values in the response.
fn fetch_json(bed: &Bed, asked: &str) -> Vec<Value> {
    let words: Vec<&str> = asked.split(' ').collect();
    let text = match words[..] {
        ["woodward", ref verb @ ..] => bed.client_ok(verb),
        [method, address] => {
            let mut stream = UnixStream::connect(bed.socket()).expect("woodward listens");
            // With HTTP/1.0, the response ends when the connection closes.
            write!(
                stream,
                "{method} {address} HTTP/1.0\r\nhost: woodward\r\ncontent-length: 0\r\n\r\n"
            )
            .expect("it reads");
            let mut text = String::new();
            stream.read_to_string(&mut text).expect("it answers in text");
            text.split_once("\r\n\r\n").map_or(text.clone(), |(_, body)| body.to_owned())
        }
        _ => panic!("{asked} is neither asked of the socket nor of the program"),
    };
    let values = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
    let values: Result<Vec<Value>, _> = values.collect();
    values.unwrap_or_else(|error| panic!("{asked}: {error}: {text}"))
}

/// Returns the path of each field in the response, with the JSON types that occur there.
fn shape(values: &[Value]) -> BTreeMap<String, BTreeSet<String>> {
    fn visit(value: &Value, at: &str, shape: &mut BTreeMap<String, BTreeSet<String>>) {
        let kind = match value {
            // Null has no type here, because whether a field is null varies between runs.
            Value::Null => None,
            Value::Bool(_) => Some("boolean"),
            Value::Number(_) => Some("number"),
            Value::String(_) => Some("string"),
            Value::Array(_) => Some("array"),
            Value::Object(_) => Some("object"),
        };
        shape.entry(at.to_owned()).or_default().extend(kind.map(str::to_owned));
        value
            .as_array()
            .into_iter()
            .flatten()
            .for_each(|item| visit(item, &format!("{at}[]"), shape));
        value
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(key, item)| visit(item, &format!("{at}.{key}"), shape));
    }
    let mut found = BTreeMap::new();
    for value in values.iter() {
        visit(value, "", &mut found);
    }
    found
}

// Exit codes.

/// The command lines to record, in order, for three situations: nothing runs, a tree is up, and one
/// of its services is stopped.
const EXIT_CODE_CASES: &[(&str, &[&str])] = &[
    (
        "alone",
        &[
            "--help",
            "--version",
            "",
            "nonsense",
            "status --nonsense",
            "status",
            "is-up",
            "start web",
            "stop web",
            "restart web",
            "hold web",
            "release web",
            "signal web HUP",
            "reload web",
            "why web",
            "events",
            "logs",
            "apply good.toml",
            "upgrade",
            "settings",
            "check good.toml",
            "check bad.toml",
            "check missing.toml",
            "check good.toml bad.toml",
            "plan good.toml",
            "plan bad.toml",
            "plan good.toml nobody",
            "simulate good.toml",
            "run bad.toml",
            "run missing.toml",
            "run --set nonsense=1 good.toml",
            "run ends.toml",
            "run -- true",
            "run -- sh three",
            "units generate good.toml -o units",
            "units check good.toml -o units",
            "units check bad.toml -o units",
            "units diff good.toml -o units",
            "sweep good.toml",
            "completions bash",
            "cluster status",
        ],
    ),
    (
        "up",
        &[
            "is-up",
            "status",
            "status web",
            "status nobody",
            "why web",
            "why nobody",
            "run good.toml",
            "apply good.toml",
            "apply bad.toml",
            "reload web",
            "signal web CONT",
            "signal web NONSENSE",
            "hold web",
            "release web",
            "restart web",
            "cluster status",
            "availability",
            "availability nobody",
            "stop web",
        ],
    ),
    (
        "stopped",
        &[
            "is-up",
            "is-up other",
            "status",
            "why web",
            "restart web",
            "stop web",
            "start web",
            "is-up",
        ],
    ),
];

#[test]
fn released_commands_keep_their_exit_codes() {
    if let Some(release) = recording() {
        let asked = EXIT_CODE_CASES
            .iter()
            .flat_map(|(situation, lines)| lines.iter().map(|line| (*situation, *line)));
        let lines = exit_codes(asked)
            .into_iter()
            .map(|(situation, line, code)| format!("{situation}: woodward {line} = {code}\n"));
        return write(&release.join("exits"), &lines.collect::<String>());
    }
    let (mut broken, mut checked) = (Vec::new(), BTreeSet::new());
    for release in releases_with("exits") {
        let kept = read(&release.join("exits"));
        if !checked.insert(kept.clone()) {
            continue;
        }
        let kept = kept.lines().map(|line| {
            let (asked, code) = line.rsplit_once(" = ").expect("a code at the end");
            let (situation, asked) =
                asked.split_once(": woodward ").expect("a situation before it");
            (situation, asked, code.parse::<i32>().expect("a code is a number"))
        });
        let kept: Vec<_> = kept.collect();
        let today = exit_codes(kept.iter().map(|(situation, line, _)| (*situation, *line)));
        for (was, is) in kept.into_iter().zip(today).filter(|(was, is)| was != is) {
            broken.push(format!(
                "{}: {}: woodward {} = {}, today {}",
                name(&release),
                was.0,
                was.1,
                was.2,
                is.2
            ));
        }
    }
    assert_none_broken(&broken);
}

/// Runs the command lines in order in one directory, and returns the exit code of each.
fn exit_codes<'a>(asked: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<(&'a str, &'a str, i32)> {
    let mut bed = Bed::new();
    let service = |id| format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep 1000\"\n");
    bed.write("good.toml", &format!("id = \"t\"\n{}{}", service("web"), service("other")));
    bed.write("bad.toml", "id = \"t\"\n[[child]]\nid = \"web\"\n");
    bed.write(
        "ends.toml",
        "id = \"t\"\nintensity = 0\n[[child]]\nid = \"web\"\ncommand = \"false\"\n",
    );
    bed.write("three", "exit 3\n");
    let mut ends = Vec::new();
    let mut runs = false;
    for (situation, line) in asked {
        if situation != "alone" && !runs {
            bed.run(&["good.toml"]);
            bed.wait_until_up();
            runs = true;
        }
        let mut command = bed.command();
        // A separate runtime directory keeps other tests from discovering these daemons.
        command.env("WOODWARD_RUNTIME_DIRECTORY", bed.path().join("runtime"));
        command.args(line.split(' ').filter(|word| !word.is_empty()));
        if line.starts_with("run ") && !line.contains(" -- ") {
            command.arg("--state").arg(bed.path().join("state"));
        }
        let code = command.output().expect("the program can be started").status.code();
        ends.push((situation, line, code.expect("it exits")));
    }
    if runs {
        bed.stop();
    }
    ends
}
