//! The Markdown reference of the keys of a tree file. It has what `woodward help KEY` prints.

use woodward_model::util::sort::StableSort;

use super::keys::{Entry, entries};
use super::reference::{GENERATED, cell, escape};

/// Returns `docs/reference/keys.md`.
pub(super) fn page() -> String {
    let all = entries();
    let mut names: Vec<&str> =
        all.iter().filter(|entry| !entry.is_inner()).map(|entry| entry.key.name).collect();
    names.stable_sort_by_key(|name| *name);
    names.dedup();

    let links: Vec<String> = names.iter().map(|name| format!("[`{name}`](#{name})")).collect();
    let mut page = format!(
        "# Keys of a tree file\n\n{GENERATED}\n\n\
         `woodward help KEY` prints each entry of this page. [Tree files](tree-files.md) describes the syntax.\n\n\
         {}\n",
        links.join(", ")
    );
    for name in names {
        page += &format!("\n## `{name}`\n");
        for entry in all.iter().filter(|entry| entry.name == name) {
            page += &describe(entry);
        }
        page += &inner_keys(name, &all);
    }
    page
}

/// Describes one meaning of a key in full.
fn describe(entry: &Entry) -> String {
    let help = entry.key.help;
    let mut text = format!("\n{}\n\n", escape(entry.key.about));
    for (label, fact) in entry.facts() {
        text += &format!("* **{label}:** {}\n", escape(&fact));
    }
    if let Some(guide) = help.guide {
        text += &format!("* **Manual:** [{guide}](../{guide})\n");
    }

    let mut is_in_list = false;
    for paragraph in help.details {
        match paragraph.strip_prefix("* ") {
            Some(item) if is_in_list => text += &format!("- {}\n", escape(item)),
            // Another marker than that of the facts makes Markdown begin a new list.
            Some(item) => text += &format!("\n- {}\n", escape(item)),
            None => text += &format!("\n{}\n", escape(paragraph)),
        }
        is_in_list = paragraph.starts_with("* ");
    }
    if !help.example.is_empty() {
        text += &format!("\n```toml\n{}\n```\n", help.example.join("\n"));
    }
    text
}

/// Describes the keys inside the table `name`. A key with further rules gets a section, and the
/// others share a table.
fn inner_keys(name: &str, all: &[Entry]) -> String {
    let prefix = format!("{name}.");
    let (mut rows, mut sections) = (String::new(), String::new());
    for entry in all.iter().filter(|entry| entry.name.starts_with(&prefix)) {
        let Entry { name, key, .. } = entry;
        if !key.help.details.is_empty() || key.help.guide.is_some() {
            sections += &format!("\n### `{name}`\n{}", describe(entry));
            continue;
        }

        let mut about = key.about.to_owned();
        let facts = entry.facts();
        let fact = |label: &str| {
            facts.iter().find(|(other, _)| *other == label).map_or("", |(_, text)| text.as_str())
        };
        if entry.applies_unlike_its_table() {
            about += &format!(" In an apply, {}.", fact("Apply"));
        }
        rows += &format!(
            "| `{name}` | {} | {} | {} |\n",
            cell(fact("Value")),
            cell(fact("Default")),
            cell(&about)
        );
    }

    if rows.is_empty() {
        return sections;
    }
    format!("\n| Key | Value | Default | Description |\n|---|---|---|---|\n{rows}{sections}")
}
