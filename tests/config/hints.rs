//! Tests that hints work. Each test follows a hint as a user would, by replacing the underlined
//! text with the suggestion, and checks the file again.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use woodward::internal::tree::{self, Diagnostic, Options, Severity};

fn options() -> Options {
    let environment = [("PATH", "/usr/bin:/bin"), ("HOME", "/home/ana")];
    Options {
        environment: environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        host: "gas01".to_owned(),
        strict: true,
        ..Options::default()
    }
}

/// Returns the errors in `text`, read as if it were in the same directory as `file`.
fn errors(file: &Path, text: &str) -> Vec<Diagnostic> {
    let dir = file.parent().expect("a sample is in a directory");
    let beside = tempfile::Builder::new()
        .prefix(".followed")
        .suffix(".toml")
        .tempfile_in(dir)
        .expect("a file");
    fs::write(beside.path(), text).expect("a file can be written");
    let diagnostics = tree::load(beside.path(), &options())
        .map_or_else(|diagnostic| diagnostic, |(_, warnings)| warnings);
    let name = beside.path().display().to_string();
    let here =
        |diagnostic: &Diagnostic| diagnostic.place.as_ref().is_none_or(|place| place.file == name);
    diagnostics
        .into_iter()
        .filter(|diagnostic| diagnostic.severity == Severity::Error && here(diagnostic))
        .collect()
}

/// Returns the replacement text that a hint suggests, or `None` if the hint only explains what to
/// do.
fn suggested_text(hint: &str) -> Option<String> {
    if let Some(rest) = hint.strip_prefix("did you mean ") {
        let word = rest.strip_suffix('?')?;
        return Some(word.trim_matches('`').to_owned());
    }
    if hint.starts_with("leave it out: ") {
        return Some(String::new());
    }
    let rest = hint.strip_prefix("write ")?;
    let end = [", or $${", " for a shell"]
        .iter()
        .filter_map(|end| rest.find(end))
        .min()
        .unwrap_or(rest.len());
    Some(rest[..end].to_owned())
}

/// Returns `text` with the suggestion `instead` applied at the diagnostic's position.
fn apply_hint(text: &str, diagnostic: &Diagnostic, instead: &str) -> String {
    let place = diagnostic.place.as_ref().expect("a hint is about a place");
    let (_, width) = diagnostic.excerpt.as_ref().expect("an error shows its line");
    let mut lines: Vec<String> = text.split('\n').map(str::to_owned).collect();
    let line = &mut lines[place.line as usize - 1];
    let byte = |column: usize| line.char_indices().nth(column).map_or(line.len(), |(at, _)| at);
    let (start, end) = (byte(place.column as usize - 1), byte((place.column + width) as usize - 1));
    let key = line[..start].trim_end().strip_suffix('=').map(str::trim_end);
    let key = key.map(|before| before.rfind([' ', '{', ',', '.']).map_or(0, |at| at + 1));
    let is_entry = instead
        .split_once(" = ")
        .is_some_and(|(key, _)| key.chars().all(|c| c.is_ascii_lowercase()));
    let range = match key {
        // The suggestion is a different key with its value.
        Some(key) if is_entry => key..end,
        // The underlined text is part of a string, and the suggested list replaces the whole
        // string.
        None if instead.starts_with('[') => line.find('=').map_or(start, |at| at + 2)..line.len(),
        _ if instead.is_empty() => 0..line.len(),
        _ => start..end,
    };
    line.replace_range(range, instead);
    lines.join("\n")
}

/// Applies hints until no remaining hint suggests a replacement. Returns the final text and its
/// errors.
fn apply_all_hints(file: &Path, text: &str) -> (String, Vec<Diagnostic>) {
    let mut text = text.to_owned();
    for _ in 0..40 {
        let diagnostics = errors(file, &text);
        let next = diagnostics
            .iter()
            .rev()
            .find_map(|diagnostic| Some((diagnostic, suggested_text(diagnostic.hint.as_ref()?)?)));
        match next {
            Some((diagnostic, instead)) => text = apply_hint(&text, diagnostic, &instead),
            None => return (text, diagnostics),
        }
    }
    panic!("{}: the hints lead in a circle\n{text}", file.display());
}

/// The edits that a user would make for hints that only explain: the sample, the old text and the
/// new text.
const MANUAL_EDITS: &[(&str, &str, &str)] = &[
    ("after_elsewhere", "after = [\"db\"]\n", ""),
    ("after_elsewhere", "id = \"s\"\n", "id = \"s\"\nafter = [\"db\"]\n"),
    ("after_under_listed", "id = \"t\"\n", "id = \"t\"\norder = \"dependencies\"\n"),
    ("command_and_children", "command = \"sleep 1\"\nstrategy", "strategy"),
    ("command_missing", "restart = \"permanent\"", "command = \"true\""),
    (
        "console_conflicts",
        "stop = { input = \"exit\\n\" }",
        "console = true\nstop.input = \"exit\\n\"",
    ),
    ("console_conflicts", "stdin = \"open\"\n", ""),
    ("console_conflicts", ", command = \"true\", kill = \"process\"", ""),
    ("console_conflicts", "unit = \"c.service\"\nconsole = true", "unit = \"c.service\""),
    ("container", "{ engine = \"podman\" }", "{ engine = \"podman\", image = \"x\" }"),
    ("container", "image = \"x\", rootfs = \"/r\"", "image = \"x\""),
    (
        "container",
        "container = { rootfs = \"/r\" }",
        "command = \"x\"\ncontainer = { rootfs = \"/r\" }",
    ),
    ("container", "engine = \"runc\", ports", "engine = \"podman\", ports"),
    ("container", "engine = \"docker\"", "engine = \"podman\""),
    ("container", "read_only_paths = [\"/srv\"]\nready = { fd = 3 }\n", ""),
    ("container", "network = \"host\", ports", "ports"),
    ("container", "mounts = [\"/srv\"]", "mounts = [\"/srv/data:/data\"]"),
    ("container", "unit = \"x.service\"\n", ""),
    ("container", "image = \"x\", engine = \"lxc\"", "engine = \"podman\""),
    ("each_field_unknown", "\"${x}\"", "\"${x.id}\""),
    ("each_two_names", "{ x = 2, y = 2 }", "{ x = 2 }"),
    ("each_two_names", "${y}", ""),
    ("environment_file", "parts/no.env", "-parts/no.env"),
    ("failover_address", "\"10.0.0.50\", ", "\"10.0.0.50/24 dev eth0\", "),
    (
        "failover_address",
        "\"127.0.0.1/8 dev lo\", \"fd00::1/129 dev eth0\"",
        "\"fd00::50/64 dev eth0\"",
    ),
    ("failover_container_of_docker", "engine = \"docker\"", "engine = \"podman\""),
    ("failover_failback", "\"manual\"", "\"earned\""),
    (
        "failover_fencing",
        "options_file = \"x\", policy = \"best_effort\"",
        "options_file = \"x\", command = [\"fence_ipmilan\"]",
    ),
    (
        "failover_fencing_forgets_a_node",
        "nodes = [\"a\"] }",
        "nodes = [\"a\"], policy = \"best_effort\" }",
    ),
    ("failover_keys_of_others", "\"10.0.0.50/24\"", "\"10.0.0.50/24 dev eth0\""),
    ("failover_keys_of_others", "fencing = {}", "fencing = { command = [\"fence_ipmilan\"] }"),
    ("failover_keys_of_others", "failback = 100", "failback = \"manual\""),
    ("failover_timing", "hold = \"3s\"", "hold = \"2500ms\""),
    ("failover_without_nodes", "engine = \"etcd\"", "nodes = [\"gas01\", \"gas02\"]"),
    ("health_file_without_age", "{ file = \"beat\" }", "{ file = \"beat\", max_age = \"1m\" }"),
    ("health_without_a_probe", "{ every", "{ tcp = \"localhost:80\", every"),
    ("id_missing", "order", "id = \"t\"\norder"),
    ("id_twice_after_each", "[\"1\", \"1\"]", "[\"1\", \"2\"]"),
    (
        "key_below_a_table",
        "[vars]\nx = 1\nstrategy = \"one_for_all\"\n",
        "strategy = \"one_for_all\"\nintensity = 3\n[vars]\nx = 1\n",
    ),
    ("key_below_a_table", "intensity = \"3\"\n", ""),
    (
        "key_never_inherited",
        "[defaults]\nstrategy = \"one_for_all\"\ncommand = \"sleep 1\"\n",
        "strategy = \"one_for_all\"\n",
    ),
    (
        "key_of_child_below_a_table",
        "[child.ready]\nlog = \"up\"\nshutdown = \"1s\"",
        "shutdown = \"1s\"\n[child.ready]\nlog = \"up\"",
    ),
    ("key_of_others", "id = \"t\"\nname = \"x\"", "name = \"x\""),
    ("key_of_others", "after = [\"b\"]\n", ""),
    ("listen_address", "\"b:c\"", "\"b-c\""),
    ("listen_shape", ", unix = \"/run/a\" }", " }, { name = \"ctl\", unix = \"/run/a\" }"),
    ("listen_shape", "{ stream = \"*:7\" }", "{ name = \"web\", stream = \"*:7\" }"),
    ("listen_shared", "ready.within = \"5s\"", "ready.settle = \"5s\""),
    ("listen_shared", ", lazy = true }]", " }]\nready.log = \"up\""),
    (
        "listen_shared",
        " }]\nready.tcp = \"localhost:82\"",
        " }, { name = \"own\", stream = \"*:900${n}\" }]\nready.tcp = \"localhost:900${n}\"",
    ),
    ("listen_shared", "health.http = \"http://127.0.0.1:82/\"", "health.watchdog = \"10s\""),
    ("listen_shared", "http${n}", "http"),
    (
        "listen_twice",
        "{ stream = \"127.0.0.1:80\" }",
        "{ name = \"web\", stream = \"127.0.0.1:80\" }",
    ),
    ("listen_twice", "{ unix = \"b\" }", "{ name = \"ctl\", unix = \"b\" }"),
    ("many_at_once", "after = [\"c\"]\n", ""),
    (
        "no_children",
        "strategy = \"one_for_one\"",
        "[[child.child]]\nid = \"a\"\ncommand = \"true\"",
    ),
    (
        "significant_under_never",
        "id = \"t\"\n",
        "id = \"t\"\nauto_shutdown = \"any_significant\"\n",
    ),
    ("template_missing", "[[child.child]]", "[child.template]"),
    ("toml_inline_table_over_lines", "{\n  log = \"up\",\n}", "{ log = \"up\" }"),
    ("unit", "command = \"sleep 1\"\n", ""),
    ("unit", "user = \"nobody\"\nstop = { signal = \"SIGINT\" }\nready = { log = \"up\" }\n", ""),
    ("unit", "x.target", "x.service"),
    ("unit", "x@.service", "x@1.service"),
    ("variable_allowed", "bare = { ", "bare = { default = \"day\", "),
    ("variable_environment", "${env.NOT_SET}", "${env.NOT_SET:-/}"),
];

#[test]
fn following_the_hints_fixes_every_invalid_sample() {
    let mut wrong = String::new();
    for file in super::trees::samples("tests/config/invalid") {
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut text = fs::read_to_string(&file).expect("a sample can be read");
        let without: BTreeSet<String> = errors(&file, &text)
            .into_iter()
            .filter(|diagnostic| diagnostic.hint.is_none())
            .map(|diagnostic| diagnostic.message)
            .collect();
        let mut thoughts: Vec<_> = MANUAL_EDITS.iter().filter(|(of, ..)| *of == name).collect();
        // Some edits apply only to text that another hint has produced.
        for _ in 0..2 {
            thoughts.retain(|(_, from, to)| {
                let is_new = text.contains(from);
                text = text.replacen(from, to, 1);
                !is_new
            });
            text = apply_all_hints(&file, &text).0;
        }
        let left = errors(&file, &text);
        for diagnostic in left.iter().filter(|diagnostic| !without.contains(&diagnostic.message)) {
            wrong += &format!("{name}: {diagnostic}\nin\n{text}\n");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

/// The hints alone must turn the usual spellings of other tools into a valid tree.
#[test]
fn hints_turn_the_syntax_of_other_tools_into_a_valid_tree() {
    let file = Path::new("tests/config/invalid/x.toml");
    for line in [
        "output = \"/var/log/web.log\"",
        "ready = \"http://127.0.0.1:80/\"",
        "ready.tcp = \"localhost:8080/health\"",
        "health = { tcp = \"127.0.0.1:80\", fastinter = \"2s\" }",
        "health = 8080",
        "reload = \"HUP\"",
        "stop = \"SIGINT\"",
        "stopsignal = \"QUIT\"",
        "stopasgroup = true",
        "environment = [\"A=1\", \"B=x y\"]",
        "autorestart = true",
        "autorestart = \"unexpected\"",
        "stdout_logfile = \"/var/log/web.log\"",
        "redirect_stderr = true",
        "exitcodes = [0, 2]",
        "startretries = 3",
        "LimitNOFILE = 1024",
        "umask = 022",
        "umask = 18",
        "harden = true",
        "before_start = [\"mkdir -p /srv/x\", \"chown root /srv/x\"]",
        "after_stop = [\"rm -f /srv/x\"]",
        "listen = 8080",
        "listen = { stream = \"*:80\" }",
        "limits = 1024",
        "shutdown = 10",
        "cpu_quota = 1.5",
        "description = \u{201c}web\u{201d}",
        "description = web",
        "before_start = \"echo $HOME > /tmp/x\"",
        "before_start = \"echo ${PORT}\"",
        "before_start = [\"sh\", \"-c\", \"echo ${DIR:-/srv} ${f%.txt}\"]",
    ] {
        let text = format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n{line}\n");
        let before = errors(file, &text);
        assert!(!before.is_empty(), "{line} is taken");
        let (text, left) = apply_all_hints(file, &text);
        assert!(left.is_empty(), "{line} led to {text}\n{}", left[0]);
    }
    for taken in [
        "ready.tcp = 80",
        "ready.tcp = \"*:80\"",
        "user = \"www-data:adm\"",
        "stop.signal = \"QUIT\"",
    ] {
        let text =
            format!("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n{taken}\n");
        assert_eq!(errors(file, &text), [], "{taken}");
    }
    let each = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\neach = 3\n";
    assert_eq!(apply_all_hints(file, each).1, []);
}
