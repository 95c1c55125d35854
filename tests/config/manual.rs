//! The manual agrees with the program: the reference names every key, and the example trees are
//! valid.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use crate::support::bed::{Bed, repository};

/// The pages that show complete trees which `woodward run` accepts.
const PAGES_WITH_TREES: [&str; 10] = [
    "README.md",
    "docs/concepts/supervision.md",
    "docs/guides/consoles.md",
    "docs/guides/control-systems.md",
    "docs/guides/dependencies-between-hosts.md",
    "docs/guides/disks.md",
    "docs/guides/failover.md",
    "docs/guides/health-checks.md",
    "docs/guides/scheduled-jobs.md",
    "docs/guides/web-stack.md",
];

fn read(path: &str) -> String {
    fs::read_to_string(repository(path))
        .unwrap_or_else(|error| panic!("cannot read {path}: {error}"))
}

/// Returns the name of every property in a JSON Schema, at any depth.
fn property_names(schema: &Value) -> BTreeSet<&str> {
    match schema {
        Value::Object(fields) => {
            let own = fields.get("properties").and_then(Value::as_object).into_iter().flatten();
            own.map(|(name, _)| name.as_str())
                .chain(fields.values().flat_map(property_names))
                .collect()
        }
        Value::Array(items) => items.iter().flat_map(property_names).collect(),
        _ => BTreeSet::new(),
    }
}

#[test]
fn the_reference_names_every_key_of_a_tree_file() {
    let schema: Value =
        serde_json::from_str(&read("supervisors/schema.json")).expect("the schema is JSON");
    let keys = property_names(&schema);
    assert!(
        keys.contains("strategy") && keys.contains("misses"),
        "no keys were found in the schema"
    );

    // Only code counts, because many keys are also ordinary words.
    let page = read("docs/reference/keys.md") + &read("docs/reference/tree-files.md");
    let code = page.split('`').skip(1).step_by(2);
    let named: BTreeSet<&str> = code
        .flat_map(|code| code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
        .collect();
    let missing: Vec<_> = keys.difference(&named).collect();
    assert!(missing.is_empty(), "the reference does not name these keys: {missing:?}");
}

/// Returns each complete tree with its page.
fn example_trees() -> Vec<(&'static str, String)> {
    let mut trees = Vec::new();
    for page in PAGES_WITH_TREES {
        let text = read(page);
        let blocks = text.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
        let before = trees.len();
        trees.extend(
            blocks.filter(|block| block.starts_with("id ")).map(|tree| (page, tree.to_owned())),
        );
        assert!(trees.len() > before, "{page} shows no complete tree");
    }
    trees
}

#[test]
fn the_example_trees_pass_check() {
    let bed = Bed::new();
    for (page, tree) in example_trees() {
        let file = bed.write("example.toml", &tree);
        // `check` would miss the disk in this host's fstab. `plan` finds all other errors.
        let command = if tree.contains("\nmount ") { "plan" } else { "check" };
        let output = bed.command().arg(command).arg(file).output().expect("woodward starts");
        assert!(
            output.status.success(),
            "{page}:\n{tree}\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

#[test]
fn no_crash_loop_stops_an_example_tree() {
    let bed = Bed::new();
    // A failover group is meant to give up, so that it moves.
    for (page, tree) in example_trees().into_iter().filter(|(_, tree)| !tree.contains("[failover]"))
    {
        bed.write("example.toml", &tree);
        let last_line = |args: &[&str]| -> Value {
            let output = String::from_utf8(bed.client(args).stdout).expect("JSON is text");
            serde_json::from_str(output.lines().last().expect("there is output"))
                .expect("it is JSON")
        };
        let plan = last_line(&["plan", "example.toml", "--json"]);
        let children = plan["children"].as_array().expect("the plan has children");
        let services: Vec<_> = children.iter().filter(|child| child["kind"] == "service").collect();
        assert!(!services.is_empty(), "{page}: {plan}");
        for service in services {
            let fault = format!("{}*8", service["path"].as_str().expect("a path"));
            let outcome = last_line(&["simulate", "example.toml", "--json", "--fault", &fault]);
            assert!(
                outcome["what"] == "outcome" && outcome["ended"].is_null(),
                "{page}, {fault}: {outcome}"
            );
        }
    }
}

#[test]
fn a_crash_in_the_readmes_tree_restarts_only_the_later_service() {
    let bed = Bed::new();
    let (_, tree) = example_trees().into_iter().find(|(page, _)| *page == "README.md").unwrap();
    bed.write("example.toml", &tree);
    let mentions = |fault: &str, service: &str| {
        let events = bed.client_ok(&["simulate", "example.toml", "--json", "--fault", fault]);
        events.matches(service).count()
    };

    assert!(mentions("site/web*3", "site/feed") > mentions("site/web", "site/feed"));
    assert_eq!(mentions("site/feed*3", "site/web"), mentions("site/feed", "site/web"));
}

#[test]
fn an_example_that_serves_files_has_a_directory_of_its_own_and_is_not_root() {
    let ansible = "examples/ansible/trees/central/core.toml";
    for (page, tree) in example_trees().into_iter().chain([(ansible, read(ansible))]) {
        for service in tree.split("[[child]]").filter(|service| service.contains("http.server")) {
            let has_directory = service.contains(" --directory ") || service.contains(" -d ");
            // Only root can run a failover group with an address.
            let is_root = tree.contains("[failover]") && !service.contains("\nuser ");
            assert!(has_directory && !is_root, "{page}:\n{service}");
        }
    }
}

#[test]
fn postgresql_stops_cleanly_in_the_example_trees() {
    for (page, tree) in example_trees() {
        for service in tree.split("[[child]]").filter(|service| service.contains("postgres -D")) {
            assert!(
                service.contains("\"SIGINT\""),
                "{page}: SIGTERM waits for the clients:\n{service}"
            );
        }
    }
}
