//! Checks rules about the source text that the compiler and clippy cannot check. Each test is named after the
//! invariant in docs/internals/invariants.md that it guards.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of `src/`. Each may use only those before it. `engine`, `keeper` and `capi` are crates of their own.
const MODULES: [&str; 44] = [
    "commit",
    "version",
    "engine",
    "keeper",
    "sync",
    "sort",
    "spawn",
    "atomic_file",
    "secrets",
    "input",
    "values",
    "schedule",
    "diagnostic",
    "report",
    "plan",
    "tree",
    "units",
    "import",
    "acs",
    "settings",
    "os",
    "net",
    "store",
    "record",
    "log_search",
    "runtime",
    "alert",
    "cluster",
    "control",
    "hosts",
    "ui",
    "embed",
    "web",
    "audit",
    "guard",
    "daemon",
    "operations",
    "pacemaker",
    "systemd",
    "container",
    "chaos",
    "simulate",
    "cli",
    "capi",
];

struct Source {
    path: PathBuf,
    text: String,
}

impl Source {
    fn module(&self) -> Option<&'static str> {
        let below = self.path.strip_prefix(root().join("src")).expect("only files of src are read");
        let first = below.iter().next()?.to_str()?;
        MODULES.into_iter().find(|module| first == *module || first == format!("{module}.rs"))
    }

    /// Returns the lines without their comments, numbered from 1.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(n, line)| (n + 1, line.split("//").next().unwrap_or_default()))
    }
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
        let aside =
            |c: std::path::Component| ["tests", "examples", "benches"].iter().any(|d| c.as_os_str() == *d);
        if s.module() != Some("engine") || s.path.components().any(aside) {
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
                Some((n, format!("the engine must not use {}", outside.iter().find(|o| line.contains(**o))?)))
            })
            .collect()
    });
}

#[test]
fn the_keeper_depends_only_on_libc() {
    assert_eq!(dependencies(&manifest("src/keeper/Cargo.toml")), ["libc"]);
}

#[test]
fn unsafe_code_is_only_in_keeper_os_and_capi() {
    check(|s| match s.module() {
        Some("keeper" | "os" | "capi") => Vec::new(),
        _ => s
            .code()
            .filter(|(_, line)| line.contains("unsafe "))
            .map(|(n, _)| (n, "unsafe code outside keeper, os and capi".into()))
            .collect(),
    });
}

#[test]
fn every_unsafe_block_has_a_safety_comment() {
    check(|s| {
        let lines: Vec<&str> = s.text.lines().collect();
        let explained = |n: usize| {
            lines[n.saturating_sub(6)..=n].iter().any(|l| l.contains("SAFETY:") || l.contains("# Safety"))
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
fn a_module_uses_only_the_modules_before_it() {
    check(|s| {
        // Engine and keeper are crates of their own, in which `crate` is not this house; their manifests are looked at.
        let module = s.module().filter(|module| !matches!(*module, "engine" | "keeper" | "capi"));
        let Some(own) = module.and_then(|module| MODULES.iter().position(|r| *r == module)) else {
            return Vec::new();
        };
        s.code()
            .flat_map(|(n, line)| {
                let later =
                    MODULES[own + 1..].iter().filter(move |module| names(line, &format!("crate::{module}")));
                later.map(move |module| (n, format!("{} must not use {module}", MODULES[own])))
            })
            .collect()
    });
}

/// Returns whether `line` contains `path`, followed by the end of a path segment.
fn names(line: &str, path: &str) -> bool {
    line.match_indices(path).any(|(at, _)| {
        let next = line[at + path.len()..].chars().next();
        !next.is_some_and(|c| c.is_alphanumeric() || c == '_')
    })
}

#[test]
fn the_sources_have_no_todo_or_debug_markers() {
    let marks = ["TODO", "FIXME", "XXX", "todo!(", "unimplemented!(", "dbg!(", "allow(dead_code"];
    check(|s| {
        // Code that only the full build uses is not dead.
        let lines =
            s.text.lines().enumerate().filter(|(_, line)| !line.contains("cfg_attr(not(feature = \"full\")"));
        lines
            .filter_map(|(n, line)| {
                Some((n + 1, format!("{} is left", marks.iter().find(|m| line.contains(**m))?)))
            })
            .collect()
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
        fs::read_to_string(root().join("docs/internals/invariants.md")).expect("the page is there");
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
    let exists =
        |test: &str| functions.contains(test) || root().join("tests/beds/vm/checks").join(test).exists();
    let missing: Vec<&str> = named.into_iter().filter(|test| !exists(test)).collect();
    assert_eq!(missing, [] as [&str; 0], "the page names tests that do not exist");
}
