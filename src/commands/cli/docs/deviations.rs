//! The deviations of generated units, for `woodward help NAME` and the reference.

use woodward_formats::units::Deviation;
use woodward_formats::units::deviation::Topic;
use woodward_formats::units::native::plain::losses;
use woodward_model::tree::keys::{Kind, Proof};
use woodward_model::util::sort::StableSort;

use super::keys::entries;
use super::reference::{GENERATED, cell};

/// The sections for native units, each with its heading and its introduction.
const TOPICS: [(Topic, &str, &str); 5] = [
    (
        Topic::Major,
        "Major deviations",
        "These deviations lose something that the tree file asks for, so `--mode auto` chooses a supervised unit unless you accept them.",
    ),
    (Topic::Minor, "Minor deviations", "These deviations change how a key takes effect."),
    (
        Topic::Environment,
        "Deviations in the process environment",
        "These deviations neither change the mode nor make `--strict` fail. Except for `harden-extras`, they apply to supervised units too.",
    ),
    (
        Topic::Programs,
        "Deviations that depend on the programs",
        "A tree file does not show whether a program will fail or which files it opens. These deviations are reported wherever they can occur, but they do not make `--strict` fail.",
    ),
    (
        Topic::Operations,
        "Deviations in manual operations",
        "These deviations change what `systemctl` does, but not what the tree does on its own.",
    ),
];

/// Returns the kinds of units that have a deviation of this name, each with its effect there.
pub(super) fn effects(name: &str) -> Vec<(&'static str, String)> {
    let native = Deviation::named(name).map(|deviation| ("Native", describe(deviation)));
    let plain =
        losses::all().find(|loss| loss.name == name).map(|loss| ("Plain", sentence(&loss.text)));
    native.into_iter().chain(plain).collect()
}

fn describe(deviation: Deviation) -> String {
    format!("{} {}", sentence(deviation.effect()), deviation.advice()).trim_end().to_owned()
}

/// Turns a clause of a report into a sentence. The names of programs and commands keep their case.
fn sentence(clause: &str) -> String {
    const NAMES: [&str; 4] = ["systemd ", "systemctl ", "journald ", "units apply "];

    let mut sentence = format!("{clause}.");
    if !NAMES.iter().any(|name| clause.starts_with(name))
        && let Some(first) = sentence.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }
    sentence
}

/// Returns `docs/reference/unit-deviations.md`.
pub(super) fn page() -> String {
    let mut page = format!(
        "# How generated units differ from a tree\n\n{GENERATED}\n\n\
         [Generated systemd units](generated-units.md) behave like their tree under `woodward run`, except for the *deviations* on this page.\n\
         `units generate` and `units install` report those that matter for your tree, and `woodward help NAME` explains one. With `--strict`,\n\
         the command fails unless you allow the deviation with `--accept NAME`.\n\n{}",
        proved_keys()
    );
    for (topic, heading, about) in TOPICS {
        let members = Deviation::ALL.iter().filter(|deviation| deviation.topic() == topic);
        let rows = members.map(|deviation| (deviation.name(), describe(*deviation)));
        page += &format!("\n## {heading}\n\n{about}\n{}", table(rows.collect()));
    }

    let plain = |fails_strict: bool| {
        let members = losses::all().filter(|loss| loss.fails_strict == fails_strict);
        table(members.map(|loss| (loss.name, sentence(&loss.text))).collect())
    };
    page + &format!(
        "\n## Deviations of plain units\n\n\
         [Plain units](plain-units.md) can have the deviations of a service's own settings, and those below. `--strict` refuses these:\n{}\n\
         `--strict` allows the following deviations, which come with systemd or depend on the host and the programs:\n{}",
        plain(true),
        plain(false)
    )
}

fn table(mut rows: Vec<(&str, String)>) -> String {
    rows.stable_sort_by_key(|(name, _)| *name);
    let mut table = "\n| Name | How the units behave |\n|---|---|\n".to_owned();
    table.extend(rows.iter().map(|(name, effect)| format!("| `{name}` | {} |\n", cell(effect))));
    table
}

/// Lists the keys for which `--mode auto` chooses native units, from the column [`Proof`].
fn proved_keys() -> String {
    let (mut compared, mut directives, mut unneeded) = (Vec::new(), Vec::new(), Vec::new());
    let mut unproved_tables: Vec<String> = Vec::new();
    let all = entries();
    for entry in &all {
        let name = &entry.name;
        if unproved_tables.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }

        let has_other_proof_elsewhere =
            all.iter().any(|other| other.name == *name && other.key.proof != entry.key.proof);
        let label = match entry.sections.first() {
            Some(section) if has_other_proof_elsewhere => format!("`{name}` of {section}"),
            _ => format!("`{name}`"),
        };
        match entry.key.proof {
            Proof::Equal => compared.push(label),
            Proof::EqualFor(values) => compared.push(format!("{label} ({})", values.join(", "))),
            Proof::Directive => directives.push(label),
            Proof::Unneeded => unneeded.push(label),
            // Such a table is judged by the keys inside it.
            Proof::None if matches!(entry.key.kind, Kind::Table(_) | Kind::Tables(_)) => {}
            Proof::None | Proof::Differs(_) => unproved_tables.push(format!("{name}.")),
        }
    }

    let list = |mut names: Vec<String>| {
        names.stable_sort_by_key(String::clone);
        names.dedup();
        names.join(", ")
    };
    format!(
        "## Proved keys\n\n\
         `--mode auto` generates native units only for these keys. A key that is set to its default does not count. `--mode native` allows\n\
         the other keys that native units can express, and `--accept NAME` a key for which `auto` names a deviation.\n\
         `restart = \"transient\"` is not proved for a supervisor.\n\n\
         | Proof | Keys |\n|---|---|\n\
         | Random trees have equal outcomes under woodward and systemd. | {} |\n\
         | The key becomes one directive, and has one test under systemd. | {} |\n\
         | The key is resolved when the tree is read, or has no effect on a service. | {} |\n",
        list(compared),
        list(directives),
        list(unneeded)
    )
}
