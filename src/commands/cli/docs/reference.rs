//! The Markdown reference of commands, settings and metrics, generated from the help texts and the
//! tables of settings and metrics.

use clap::{Arg, Command};
use woodward_host::settings::keys::KEYS;
use woodward_model::util::sort::StableSort;

use super::{guarantees, help};
use crate::web::metrics::families;

/// How the settings are found and combined. The manual page has the same text.
pub(in crate::cli) const ABOUT_SETTINGS: &str = "\
woodward reads its settings from `/etc/woodward/woodward.toml`, and then from `woodward.toml.d/*.toml` in the same directory.
For users other than root, it also reads `~/.config/woodward/woodward.toml`. If `WOODWARD_SETTINGS` names a file, that file
replaces both.

An environment variable such as `WOODWARD_HISTORY_KEEP=3` overrides the files, and `woodward run --set history_keep=3` overrides
the environment. `woodward settings` shows the value of each setting and where it comes from.

Besides these keys, a file may end with a `[hosts]` table. Each of its keys names a list of hosts for the `-H` option, as in
`antennas = [\"dv01\", \"dv02\"]`.
";

pub(super) const GENERATED: &str = "<!-- Generated from the program. To update: WOODWARD_UPDATE=1 cargo test --test main cli::help:: -->";

/// Returns `docs/reference/commands.md`.
pub(in crate::cli) fn commands(program: &Command) -> String {
    let mut page = format!(
        "# Commands\n\n{GENERATED}\n\n\
         {}\n\
         Every command accepts `--help`, and `--socket` may also come before the command. See also [Exit codes](exit-codes.md) and\n\
         [Settings](settings.md).\n",
        help::ABOUT_CORE
    );
    let common = Shared::among(help::visible(program), "Common options", "common-options", &[]);
    let mut sections = String::new();
    page += "\n| Group | Commands |\n|---|---|\n";
    for (heading, mut commands) in help::groups(program) {
        commands.retain(|command| command.get_name() != "help");
        let link = |command: &&Command| format!("[`{0}`](#woodward-{0})", command.get_name());
        page += &format!(
            "| {heading} | {} |\n",
            commands.iter().map(link).collect::<Vec<_>>().join(", ")
        );
        sections += &format!("\n## {heading}\n");
        sections.extend(
            commands.iter().map(|command| section(command, command.get_name(), &[&common])),
        );
    }
    page += &format!(
        "\n## Common options\n\nEach command names the common options that it accepts.\n{}",
        table(&common.rows)
    );
    page += &sections;
    for (heading, column, rows) in
        [("Environment", "Variable", help::ENVIRONMENT), ("Files", "Path", help::FILES)]
    {
        page += &format!("\n## {heading}\n\n| {column} | Description |\n|---|---|\n");
        page.extend(rows.iter().map(|(name, about)| format!("| `{name}` | {} |\n", cell(about))));
    }
    page
}

/// An option is described only once if at least this many commands have it with the same
/// description.
const MIN_SHARING: usize = 4;

/// Options that several commands have, and that are described in one place.
struct Shared {
    /// The Markdown link to that place.
    link: String,
    /// The table row of each option.
    rows: Vec<String>,
}

impl Shared {
    /// Finds the options that `commands` share, apart from those that are described in `above`. If
    /// a name has several descriptions, only the most frequent one is shared, so that the name
    /// identifies it.
    fn among<'c>(
        commands: impl Iterator<Item = &'c Command>,
        title: &str,
        anchor: &str,
        above: &[&Shared],
    ) -> Shared {
        let options = commands.flat_map(arguments).filter(|arg| !arg.is_positional());
        let mut options: Vec<(String, String)> =
            options.map(|arg| (option_name(arg), argument(arg))).collect();
        options.retain(|(_, row)| !above.iter().any(|shared| shared.rows.contains(row)));
        let uses = |row: &String| options.iter().filter(|(_, other)| other == row).count();

        let mut rows = Vec::new();
        for (name, _) in &options {
            let variants = options.iter().filter(|(other, _)| other == name).map(|(_, row)| row);
            let usual = variants.max_by_key(|row| uses(row)).filter(|row| uses(row) >= MIN_SHARING);
            if let Some(row) = usual
                && !rows.contains(row)
            {
                rows.push(row.clone());
            }
        }
        Shared { link: format!("[{title}](#{anchor})"), rows }
    }
}

/// Returns the arguments that the reference lists, with the positional ones first.
fn arguments(command: &Command) -> Vec<&Arg> {
    let mut arguments: Vec<&Arg> = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
        .collect();
    arguments.stable_sort_by_key(|arg| !arg.is_positional());
    arguments
}

/// Returns the name of an option without its value, such as `--socket`.
fn option_name(arg: &Arg) -> String {
    arg.get_long().map_or_else(|| arg.to_string(), |long| format!("--{long}"))
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n| Argument | Description |\n|---|---|\n{}", rows.concat())
    }
}

/// Describes a command and its subcommands. Options that are in `above` are only named.
fn section(command: &Command, path: &str, above: &[&Shared]) -> String {
    let about = command
        .get_long_about()
        .or(command.get_about())
        .map(ToString::to_string)
        .unwrap_or_default();
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let mut text = format!(
        "\n### woodward {path}\n\n{}\n\n```text\n{}\n```\n",
        escape(&about),
        usage.join("\n")
    );

    let mut own = arguments(command);
    let mut references = String::new();
    for shared in above {
        let is_shared = |arg: &&Arg| shared.rows.contains(&argument(arg));
        let names: Vec<String> = own
            .iter()
            .copied()
            .filter(is_shared)
            .map(|arg| format!("`{}`", option_name(arg)))
            .collect();
        if !names.is_empty() {
            references += &format!("\n{}: {}\n", shared.link, names.join(", "));
        }
        own.retain(|arg| !is_shared(arg));
    }
    text += &table(&own.into_iter().map(argument).collect::<Vec<_>>());
    text += &references;

    if let Some(note) = command.get_after_long_help().or(command.get_after_help()) {
        text += &format!("\n{}\n", escape(&note.to_string()));
    }
    if let Some(guarantee) = guarantees::of(path) {
        text += &format!("\n**{}:** {}\n", guarantees::HEADING, escape(guarantee));
    }
    if !command.has_subcommands() {
        // The purpose of each example is left out, because it repeats the description of the
        // command or an option.
        let mut lines: Vec<String> = Vec::new();
        for example in help::examples(path) {
            if !lines.contains(&example.line) {
                lines.push(example.line);
            }
        }
        text += &format!("\n```sh\n{}\n```\n", lines.join("\n"));
    }

    let anchor = format!("woodward-{}", path.replace(' ', "-"));
    let shared =
        Shared::among(help::visible(command), &format!("Options of `{path}`"), &anchor, above);
    if !shared.rows.is_empty() {
        text += &format!("\nSeveral subcommands accept these options:\n{}", table(&shared.rows));
    }
    let above = [above, &[&shared]].concat();
    text.extend(
        help::visible(command)
            .map(|below| section(below, &help::join(path, below.get_name()), &above)),
    );
    text
}

/// Returns the table row of an option or a positional argument.
fn argument(arg: &Arg) -> String {
    let short = match arg.get_short() {
        Some(short) if arg.get_long().is_some() => format!("-{short}, "),
        _ => String::new(),
    };
    let name = format!("{short}{arg}").replace('|', "\\|");
    let mut about =
        arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    if arg.get_action().takes_values() {
        let possible = arg.get_possible_values();
        let values: Vec<&str> =
            possible.iter().filter(|one| !one.is_hide_set()).map(|one| one.get_name()).collect();
        if !values.is_empty() && !arg.is_hide_possible_values_set() {
            about += &format!(" [possible values: {}]", values.join(", "));
        }
        if let Some(default) = arg.get_default_values().first()
            && !arg.is_hide_default_value_set()
        {
            about += &format!(" [default: {}]", default.to_string_lossy());
        }
    }
    about.extend(
        arg.get_visible_aliases().into_iter().flatten().map(|alias| format!(" [alias: --{alias}]")),
    );
    format!("| `{name}` | {} |\n", cell(&about))
}

/// Returns `docs/reference/settings.md`.
pub(in crate::cli) fn settings() -> String {
    let mut page = format!(
        "# Settings\n\n{GENERATED}\n\n{ABOUT_SETTINGS}\n\
         [`examples/woodward.toml`](../../examples/woodward.toml) is a settings file with every key commented out. The keys of a\n\
         tree are described in [Keys](keys.md).\n\n\
         | Key | Default | Description | Allowed values |\n|---|---|---|---|\n"
    );
    for key in KEYS {
        let default =
            if key.default.is_empty() { "empty".to_owned() } else { format!("`{}`", key.default) };
        page += &format!(
            "| `{}` | {default} | {} | {} |\n",
            key.name,
            cell(key.about),
            cell(&key.takes.allowed())
        );
    }
    page
}

/// Returns `docs/reference/metrics.md`.
pub(in crate::cli) fn metrics() -> String {
    let mut page = format!(
        "# Metrics\n\n{GENERATED}\n\n\
         [`woodward metrics`](commands.md#woodward-metrics) prints these metrics, and the [web console](../guides/web.md) serves them at `/metrics`.\n\
         See also the [alerting rules](alerts.md#prometheus).\n\n\
         | Metric | Type | Labels | Description |\n|---|---|---|---|\n"
    );
    for family in families::ALL {
        let labels: Vec<String> = family.labels.iter().map(|label| format!("`{label}`")).collect();
        page += &format!(
            "| `{}{}` | {} | {} | {} |\n",
            family.name,
            family.kind.suffix(),
            family.kind.name(),
            labels.join(", "),
            cell(family.about)
        );
    }
    page
}

pub(super) fn cell(text: &str) -> String {
    escape(text).replace('|', "\\|").replace("\n\n", "<br>").replace('\n', " ")
}

/// Escapes the characters that Markdown would interpret, except inside code spans.
pub(super) fn escape(text: &str) -> String {
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`")
}
