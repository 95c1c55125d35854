//! Checks rules about the source text that the compiler and clippy cannot check. Each test is named
//! after the invariant in tests/INVARIANTS.md that it guards.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    /// Returns the lines without their comments, numbered from 1.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text
            .lines()
            .enumerate()
            .map(|(n, line)| (n + 1, line.split("//").next().unwrap_or_default()))
    }

    /// Like [`Source::code`], but each import, attribute and chain of calls is on its first line,
    /// however it is wrapped.
    fn unwrapped_code(&self) -> Vec<(usize, String)> {
        let mut lines: Vec<(usize, String)> = Vec::new();
        for (n, line) in self.code() {
            match lines.last_mut() {
                Some((_, last)) if is_unfinished(last) || line.trim_start().starts_with('.') => {
                    last.push_str(line.trim());
                }
                _ => lines.push((n, line.to_owned())),
            }
        }
        lines
    }

    /// Returns the path below `src`.
    fn name(&self) -> &str {
        self.path
            .strip_prefix(root().join("src"))
            .ok()
            .and_then(Path::to_str)
            .expect("it is a file of src")
    }

    /// Returns whether the file is in one of these folders of `src`.
    fn is_in(&self, folders: &[&str]) -> bool {
        folders.iter().any(|folder| Path::new(self.name()).starts_with(folder))
    }

    /// Like [`Source::code`], but without tests and fuzz targets, and without the files and folders
    /// in `except`.
    fn product_code(&self, except: &[&str]) -> impl Iterator<Item = (usize, &str)> {
        let name = self.name();
        let is_test = ["tests", "testing", "fuzz", "benches/", "examples/"]
            .iter()
            .any(|part| name.contains(part));
        let is_checked = !is_test && !except.iter().any(|start| name.starts_with(start));

        self.code().take_while(move |(_, line)| is_checked && *line != "mod tests {")
    }
}

/// Returns whether `line` begins an import or an attribute that continues on the next line.
fn is_unfinished(line: &str) -> bool {
    let line = line.trim();
    let is_import = line.starts_with("use ") || line.starts_with("pub") && line.contains(" use ");
    let is_attribute = line.starts_with("#[") || line.starts_with("#![");
    is_import && !line.ends_with(';') || is_attribute && !line.contains(']')
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<Source> {
    fn collect(dir: &Path, into: &mut Vec<Source>) {
        for entry in fs::read_dir(dir).expect("src can be listed") {
            let path = entry.expect("src can be listed").path();
            if path.is_dir() {
                collect(&path, into);
            } else if path.extension().is_some_and(|e| e == "rs") {
                let text = fs::read_to_string(&path).expect("a source file can be read");
                into.push(Source { path, text });
            }
        }
    }
    let mut found = Vec::new();
    collect(&root().join("src"), &mut found);
    assert!(found.len() > 20, "only {} source files: is this the right directory?", found.len());
    found
}

/// Runs `wrong` on every file in `src`, and fails with all the violations that it returns.
fn check(wrong: impl Fn(&Source) -> Vec<(usize, String)>) {
    let places: Vec<String> = sources()
        .iter()
        .flat_map(|s| {
            wrong(s)
                .into_iter()
                .map(|(n, what)| format!("{}:{n}: {what}", s.path.display()))
                .collect::<Vec<_>>()
        })
        .collect();
    assert!(places.is_empty(), "\n{}", places.join("\n"));
}

fn manifest(path: &str) -> toml::Table {
    fs::read_to_string(root().join(path))
        .expect("a manifest can be read")
        .parse()
        .expect("a manifest is TOML")
}

fn dependencies(manifest: &toml::Table) -> Vec<&str> {
    manifest
        .get("dependencies")
        .and_then(|d| d.as_table())
        .map(|d| d.keys().map(String::as_str).collect())
        .unwrap_or_default()
}

#[test]
fn the_engine_has_no_dependency() {
    assert_eq!(dependencies(&manifest("src/engine/Cargo.toml")), [] as [&str; 0]);
}

#[test]
fn the_engine_has_no_clock_and_no_unsafe() {
    let lib = fs::read_to_string(root().join("src/engine/lib.rs")).expect("the engine is there");
    assert!(lib.contains("#![forbid(unsafe_code)]"));
    check(|s| {
        let aside = |c: std::path::Component| {
            ["tests", "examples", "benches"].iter().any(|d| c.as_os_str() == *d)
        };
        if !s.is_in(&["engine"]) || s.path.components().any(aside) {
            return Vec::new();
        }
        let outside = [
            "std::time::Instant",
            "SystemTime",
            "std::thread",
            "std::fs",
            "std::net",
            "std::process",
            "std::env",
            "println!",
        ];
        s.code()
            .filter_map(|(n, line)| {
                Some((
                    n,
                    format!(
                        "the engine must not use {}",
                        outside.iter().find(|o| line.contains(**o))?
                    ),
                ))
            })
            .collect()
    });
}

#[test]
fn only_child_path_splits_the_path_of_a_child() {
    check(|s| {
        // The other crates cannot use the type.
        if s.is_in(&["engine", "keeper"]) || s.path.ends_with("model/plan/child_path.rs") {
            return Vec::new();
        }
        let splits = [
            "path.split('/').next()",
            "path.split('#')",
            "successors(parent(",
            "successors(Some(path), |path| parent",
        ];
        let wrong = s.code().filter(|(_, line)| splits.iter().any(|split| line.contains(split)));
        wrong.map(|(n, _)| (n, "use ChildPath".into())).collect()
    });
}

#[test]
fn the_keeper_depends_only_on_libc() {
    assert_eq!(dependencies(&manifest("src/keeper/Cargo.toml")), ["libc"]);
}

#[test]
fn unsafe_code_is_only_in_keeper_os_and_capi() {
    check(|s| {
        if s.is_in(&["keeper", "host/os", "capi"]) {
            return Vec::new();
        }
        s.code()
            .filter(|(_, line)| line.contains("unsafe "))
            .map(|(n, _)| (n, "unsafe code outside keeper, os and capi".into()))
            .collect()
    });
}

#[test]
fn every_unsafe_block_has_a_safety_comment() {
    check(|s| {
        let lines: Vec<&str> = s.text.lines().collect();
        let explained = |n: usize| {
            lines[n.saturating_sub(6)..=n]
                .iter()
                .any(|l| l.contains("SAFETY:") || l.contains("# Safety"))
        };
        s.code()
            .filter(|(n, line)| {
                (line.contains("unsafe {") || line.contains("unsafe impl")) && !explained(n - 1)
            })
            .map(|(n, _)| (n, "an unsafe block without a SAFETY line".into()))
            .collect()
    });
}

#[test]
fn only_the_commands_depend_on_the_formats() {
    for folder in [".", "src/model", "src/host", "src/runtime", "src/server", "src/capi"] {
        let manifest = manifest(&format!("{folder}/Cargo.toml"));
        assert!(!dependencies(&manifest).contains(&"woodward-formats"), "{folder}");
    }
}

#[test]
fn only_the_program_depends_on_the_commands() {
    let manifest = manifest("Cargo.toml");
    let features = manifest["features"].as_table().expect("there are features");
    let enables_commands = |list: &toml::Value| {
        let list = list.to_string();
        list.contains("dep:woodward-commands") || list.contains("woodward-commands/")
    };

    let enabling: Vec<&String> =
        features.iter().filter(|(_, list)| enables_commands(list)).map(|(name, _)| name).collect();
    assert_eq!(enabling, ["program"]);
}

/// The default target would begin with the name of an inner crate, and so change what the journal
/// and users' filters see.
#[test]
fn calls_of_tracing_name_their_target() {
    check(|s| {
        if s.is_in(&["embed"]) {
            return Vec::new();
        }
        let levels = ["error", "warn", "info", "debug", "trace"];
        let calls = levels.map(|level| format!("tracing::{level}!("));
        let starts = calls.iter().flat_map(|call| s.text.match_indices(call.as_str()));
        starts
            .filter(|(at, call)| {
                !s.text[at + call.len()..].trim_start().starts_with("target: \"woodward::")
            })
            .map(|(at, _)| (s.text[..=at].lines().count(), "the call has no target".into()))
            .collect()
    });
}

#[test]
fn the_sources_have_no_todo_or_debug_markers() {
    let marks = ["TODO", "FIXME", "XXX", "todo!(", "unimplemented!(", "dbg!("];
    check(|s| {
        let marked = s.text.lines().enumerate().filter_map(|(n, line)| {
            Some((n + 1, format!("{} is left", marks.iter().find(|m| line.contains(**m))?)))
        });
        // Code that only a build with more features uses is not dead.
        let dead = s.unwrapped_code().into_iter().filter(|(_, line)| {
            let is_conditional = line.contains("cfg_attr(") && line.contains("feature = \"full\"");
            line.contains("allow(dead_code") && !is_conditional
        });
        marked.chain(dead.map(|(n, _)| (n, "allow(dead_code is left".into()))).collect()
    });
}

/// The calls that follow every link in a path, and then read, create or change a file.
const DIRECT_CALLS: &[&str] = &[
    "File::open(",
    "File::create",
    "File::options(",
    "OpenOptions::new(",
    "DirBuilder::new(",
    "fs::read(",
    "fs::read_to_string",
    "fs::write(",
    "fs::copy(",
    "fs::rename(",
    "fs::remove_",
    "fs::create_dir",
    "fs::hard_link(",
    "fs::set_permissions(",
    "chown(",
    "input::read(",
    "input::read_with(",
    "UnixListener::bind(",
];

/// Returns whether `line` has `call`, and not only a longer name that ends with it.
fn has_call(line: &str, call: &str) -> bool {
    line.match_indices(call).any(|(at, _)| !line[..at].ends_with(|c: char| c.is_alphanumeric()))
}

#[test]
fn only_listed_files_open_paths_directly() {
    let list =
        fs::read_to_string(root().join("tests/lint/direct-paths.txt")).expect("the list is there");
    let allowed: Vec<PathBuf> = list
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| root().join("src").join(line))
        .collect();

    check(|s| {
        let below = s.path.strip_prefix(root().join("src")).expect("only files of src are read");
        let is_test = below
            .with_extension("")
            .iter()
            .any(|part| ["tests", "testing", "fuzz"].iter().any(|it| part == *it));
        if is_test || allowed.iter().any(|allowed| s.path.starts_with(allowed)) {
            return Vec::new();
        }

        let is_system = |line: &str| {
            ["\"/proc/", "\"/sys/", "\"/dev/", "\"/etc/"].iter().any(|it| line.contains(it))
        };
        s.unwrapped_code()
            .into_iter()
            .take_while(|(_, line)| line != "mod tests {")
            .filter(|(_, line)| {
                DIRECT_CALLS.iter().any(|call| has_call(line, call)) && !is_system(line)
            })
            .map(|(n, _)| (n, "use `safe_path`, or see tests/lint/direct-paths.txt".into()))
            .collect()
    });
}

#[test]
fn only_procfs_reads_proc() {
    // The modules before `os` cannot use it, and the constructor of a host must not allocate.
    let except = [
        "host/os/procfs.rs",
        "host/os/keeper/hosted.rs",
        "keeper/",
        "model/util/",
        "model/plan/",
        "model/safe_path/",
        "model/tree/",
        "model/import/",
        "formats/acs/",
        "formats/compose/",
        "formats/crontab/",
    ];
    let reads = |line: &str| {
        let calls = ["fs::read", "File::open(", "metadata(", "read_link("];
        line.contains("\"/proc") && calls.iter().any(|call| line.contains(call))
    };

    check(|s| {
        // These paths reach a file that is already open, and read nothing about a process.
        let lines = s.product_code(&except).filter(|(_, line)| !line.contains("/proc/self/fd/{"));
        lines.filter(|(_, line)| reads(line)).map(|(n, _)| (n, "use `os::procfs`".into())).collect()
    });
}

/// Returns the name that precedes each occurrence of `call` in `line`. It is empty if an expression
/// does.
fn receivers<'a>(line: &'a str, call: &'a str) -> impl Iterator<Item = &'a str> {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(call).filter_map(move |(at, _)| line[..at].rsplit(|c| !is_in_name(c)).next())
}

#[test]
fn only_the_codec_knows_the_fields_of_events() {
    // The journal gets every field under its name.
    let except = [
        "host/record/events/codec.rs",
        "host/record/events/codec/sentences.rs",
        "host/record/events/fact.rs",
        "host/record/destinations/journal.rs",
    ];
    // These are not events, but have methods of the same names.
    let others = ["params", "invocation", "unit", "state"];

    check(|s| {
        let has_events =
            ["FactLine", "EventKind", "Step::Fact", "typed::"].iter().any(|it| s.text.contains(it));
        let reads = |line: &str| {
            let line = &line.replace(".clone()", "");
            let mut calls =
                [".word(", ".flag(", ".number(\"", ".with(\"", ".fields.get(", ".fields.insert("]
                    .into_iter();
            calls.any(|call| receivers(line, call).any(|receiver| !others.contains(&receiver)))
        };

        let lines = s.product_code(&except).filter(|(_, line)| has_events && reads(line));
        lines
            .map(|(n, _)| {
                (n, "a field is used by name; declare it in record/events/typed.rs".into())
            })
            .collect()
    });
}

#[test]
fn commands_take_their_routes_from_the_client() {
    check(|s| {
        let servers = ["server/control/", "commands/web/", "commands/systemd/installed/server.rs"];
        let lines = s.product_code(&servers).filter(|(_, line)| line.contains("\"/v1"));
        lines.map(|(n, _)| (n, "use a type of control/api/requests".into())).collect()
    });
}

#[test]
fn no_code_reads_our_own_messages() {
    let except = [
        // These read what other releases have stored.
        "host/record/events/codec/sentences.rs",
        "host/record/state/cause_text.rs",
        "server/cluster/store/codec.rs",
        "server/cluster/guard/preamble.rs",
        // This reads command lines.
        "formats/units/native/spelled.rs",
        // These read the messages of other programs, or files that others have written.
        "server/alert/smtp.rs",
        "server/alert/webhook/mod.rs",
        "model/util/diagnostic/mod.rs",
        "server/cluster/store/etcd/",
        "commands/container/",
        "commands/mount.rs",
        "commands/operations/diagnosis.rs",
        "model/tree/syntax/layers.rs",
        "model/import/",
        "formats/acs/",
        "formats/compose/",
        "formats/crontab/",
        "formats/units/read/",
    ];
    let messages = ["error", "message", "hint", "reason", "answer", "why", "words"];
    let openings = ["cannot ", "hint: ", "note: ", "warning: "];

    check(|s| {
        let reads = |line: &str| {
            ["contains", "starts_with", "ends_with", "strip_prefix", "strip_suffix"].iter().any(
                |method| {
                    let call = format!(".{method}(\"");
                    receivers(line, &call).any(|receiver| messages.contains(&receiver))
                        || openings.iter().any(|opening| line.contains(&format!("{call}{opening}")))
                },
            )
        };

        let lines = s.product_code(&except).filter(|(_, line)| reads(line));
        lines
            .map(|(n, _)| (n, "a message is read; give the caller a type to match on".into()))
            .collect()
    });
}

/// Each of these calls would compile another copy of several kilobytes of generic code.
#[test]
fn sorts_and_tasks_use_the_shared_copies() {
    let except = ["engine/", "keeper/", "capi/", "model/util/sort.rs", "model/util/task.rs"];
    let calls = [".sort(", ".sort_by", ".sort_unstable", "tokio::spawn(", "tokio::task::spawn"];

    check(|s| {
        let lines = s
            .product_code(&except)
            .filter(|(_, line)| calls.iter().any(|call| line.contains(call)));
        lines.map(|(n, _)| (n, "use util::sort or util::task".into())).collect()
    });
}

#[test]
fn no_build_profile_aborts_on_panic() {
    let profiles = manifest("Cargo.toml");
    assert!(
        !profiles["profile"].to_string().contains("panic"),
        "ractor catches unwinds: never panic = \"abort\""
    );
}

#[test]
fn invariants_name_tests_that_exist() {
    let invariants =
        fs::read_to_string(root().join("tests/INVARIANTS.md")).expect("the page is there");
    let mut all: String = sources().iter().map(|s| s.text.as_str()).collect();
    let mut directories = vec![root().join("tests")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("tests can be listed") {
            let path = entry.expect("tests can be listed").path();
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                all += &fs::read_to_string(path).expect("a test can be read");
            }
        }
    }
    let named: Vec<&str> = invariants
        .split('`')
        .skip(1)
        .step_by(2)
        .filter(|w| w.contains('_') && !w.contains(['/', '.', ':', '(']))
        .collect();
    assert!(named.len() > 10, "the invariants name only {} tests", named.len());
    let functions: HashSet<&str> =
        all.split("fn ").filter_map(|rest| Some(rest.split_once('(')?.0)).collect();
    let exists = |test: &str| {
        functions.contains(test) || root().join("tests/beds/vm/checks").join(test).exists()
    };
    let missing: Vec<&str> = named.into_iter().filter(|test| !exists(test)).collect();
    assert_eq!(missing, [] as [&str; 0], "the page names tests that do not exist");
}

#[test]
fn only_the_feature_program_brings_in_clap() {
    for folder in [".", "src/model", "src/host", "src/runtime", "src/server"] {
        let manifest = manifest(&format!("{folder}/Cargo.toml"));
        for name in dependencies(&manifest).into_iter().filter(|name| name.starts_with("clap")) {
            let optional = manifest["dependencies"][name].get("optional");
            assert_eq!(optional, Some(&true.into()), "{folder}: {name}");
        }

        let features = manifest["features"].as_table().expect("the features are a table");
        for (feature, enables) in features {
            let enables = enables.to_string();
            let has_program = enables.contains("program") || enables.contains("clap");
            assert!(
                !has_program || feature == "default" || feature == "program",
                "{folder}: {feature}"
            );
        }
    }
}
