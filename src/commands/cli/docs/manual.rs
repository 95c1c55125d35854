//! `woodward manual DIR`: writes the manual pages, for packagers. They are generated from the
//! command-line definition and the tables of keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap_mangen::Man;
use woodward_host::settings::keys::KEYS;
use woodward_model::util::report::{self, Code, Failure};

use super::{deviations, guarantees, help, key_reference, keys, reference};

/// Write the manual pages into a directory
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The directory to write to
    directory: PathBuf,
    /// Write the generated pages of the Markdown reference instead
    #[arg(long)]
    markdown: bool,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    let cannot = |error: std::io::Error| {
        Failure::new(Code::Failed, format!("cannot write to {}: {error}", args.directory.display()))
    };
    let written =
        if args.markdown { write_markdown(&args.directory) } else { write(&args.directory) };
    report::end(written.map(|()| Code::Done).map_err(cannot))
}

fn write_markdown(directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join("commands.md"), reference::commands(&crate::cli::definition()))?;
    fs::write(directory.join("keys.md"), key_reference::page())?;
    fs::write(directory.join("metrics.md"), reference::metrics())?;
    fs::write(directory.join("settings.md"), reference::settings())?;
    fs::write(directory.join("unit-deviations.md"), deviations::page())
}

fn write(directory: &Path) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    write_pages(&crate::cli::definition(), "", directory)?;
    fs::write(directory.join("woodward.toml.5"), settings_page())?;
    fs::write(directory.join("woodward-tree.5"), tree_file_page())
}

/// Writes the page of the command at `path`, such as `units lint`, and those of its subcommands.
fn write_pages(command: &clap::Command, path: &str, directory: &Path) -> std::io::Result<()> {
    for below in help::visible(command) {
        write_pages(below, &help::join(path, below.get_name()), directory)?;
    }
    let name = page_name(path);
    // `Command` needs a `'static` name. Leaking it is harmless, because the program is about to
    // exit.
    let title: &'static str = name.clone().leak();
    let man = Man::new(command.clone().name(title))
        .source(format!("woodward {}", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    if let Some(note) = command.get_after_long_help().or(command.get_after_help()) {
        page.extend(format!(".PP\n{}\n", escape_troff(&note.to_string())).bytes());
    }
    man.render_options_section(&mut page)?;
    page.extend((subcommands(command, path) + &closing_sections(path)).bytes());
    fs::write(directory.join(format!("{name}.1")), page)
}

fn page_name(path: &str) -> String {
    help::join("woodward", path).replace(' ', "-")
}

/// Formats one entry of a list.
fn item(term: &str, text: &str) -> String {
    format!(".TP\n.B {}\n{}\n", escape_troff(term), escape_troff(text))
}

/// Returns the section COMMANDS, which has the groups of `woodward --help` on the main page.
fn subcommands(command: &clap::Command, path: &str) -> String {
    let entry = |below: &clap::Command| {
        item(
            &format!("{}(1)", page_name(&help::join(path, below.get_name()))),
            &help::summary(below),
        )
    };
    let mut list = String::new();
    if path.is_empty() {
        for (heading, commands) in help::groups(command) {
            list += &format!(".SS {heading}\n");
            list.extend(commands.into_iter().filter(|below| below.get_name() != "help").map(entry));
        }
    } else {
        list.extend(help::visible(command).map(entry));
    }
    if list.is_empty() { list } else { format!(".SH COMMANDS\n{list}") }
}

/// Returns the sections from EXIT STATUS to SEE ALSO.
fn closing_sections(path: &str) -> String {
    let mut text = ".SH EXIT STATUS\n".to_owned();
    text.extend(
        help::EXIT_STATUS.iter().map(|(code, about)| item(&code.number().to_string(), about)),
    );
    if let Some(guarantee) = guarantees::of(path) {
        text += &format!(".PP\n{}: {}\n", guarantees::HEADING, escape_troff(guarantee));
    }
    if path.is_empty() || path == "run" {
        text += ".PP\n";
        text += &escape_troff(
            "run exits with the status of the essential service if that service stopped the tree. \
             run -- COMMAND exits with the status of the command.",
        );
        text.push('\n');
    }
    for (title, entries) in [("ENVIRONMENT", help::ENVIRONMENT), ("FILES", help::FILES)] {
        text += &format!(".SH {title}\n");
        text.extend(entries.iter().map(|(name, about)| item(name, about)));
    }
    text += ".SH EXAMPLES\n";
    for example in help::examples(path) {
        let line = escape_troff(&example.line).replace('\'', "\\(aq").replace('~', "\\(ti");
        text += &format!(
            ".PP\n{}:\n.PP\n.RS 4\n.nf\n{line}\n.fi\n.RE\n",
            escape_troff(example.purpose)
        );
    }
    text += ".SH SEE ALSO\n";
    if !path.is_empty() {
        text += ".BR woodward (1),\n";
    }
    text + ".BR woodward\\-tree (5),\n.BR woodward.toml (5)\n"
}

/// Escapes text so that troff does not interpret any of it as a request.
fn escape_troff(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    let first = text.lines().map(|line| {
        if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line.to_owned() }
    });
    first.collect::<Vec<_>>().join("\n")
}

fn page_header(name: &str, about: &str) -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        ".TH {} 5 \"\" \"woodward {version}\"\n.SH NAME\n{} \\- {}\n",
        name.to_uppercase(),
        escape_troff(name),
        escape_troff(about)
    )
}

fn settings_page() -> String {
    let mut page = page_header("woodward.toml", "settings of the woodward daemon");
    page += ".SH DESCRIPTION\n";
    page += &escape_troff(&reference::ABOUT_SETTINGS.trim_end().replace('`', ""));
    page += "\n.SH KEYS\n";
    for key in KEYS {
        let default = if key.default.is_empty() { "empty" } else { key.default };
        page += &item(
            key.name,
            &format!("{}\nDefault: {default}. Allowed: {}.", key.about, key.takes.allowed()),
        );
    }
    page + ".SH SEE ALSO\n.BR woodward (1),\n.BR woodward\\-tree (5)\n"
}

fn tree_file_page() -> String {
    let mut page = page_header("woodward-tree", "tree files of woodward");
    page += ".SH DESCRIPTION\n";
    page += &escape_troff(
        "A tree file is a TOML file that describes a root supervisor and its children. Each [[child]] table is either a \
         service or a supervisor with children of its own. woodward check FILE reports errors in a tree file, and \
         woodward plan FILE shows how it would run.",
    );
    page.push('\n');
    page += ".SH KEYS\n";
    for entry in keys::entries() {
        page += &item(&entry.name, entry.key.about);
        for (label, fact) in entry.facts() {
            page += &format!(".br\n{label}: {}\n", escape_troff(&fact));
        }
        for paragraph in entry.key.help.details {
            page += &format!(".IP\n{}\n", escape_troff(paragraph));
        }
        if !entry.key.help.example.is_empty() {
            let example = escape_troff(&entry.key.help.example.join("\n"));
            page += &format!(".IP\n.nf\n{example}\n.fi\n");
        }
    }
    page + ".SH SEE ALSO\n.BR woodward (1),\n.BR woodward.toml (5)\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_covers_commands_settings_and_tree_keys() {
        let directory = tempfile::tempdir().expect("a directory can be made");
        write(directory.path()).expect("the pages are written");
        let read = |name: &str| {
            fs::read_to_string(directory.path().join(name)).expect("the page is there")
        };
        for page in ["woodward.1", "woodward-run.1", "woodward-units-generate.1"] {
            for section in ["SYNOPSIS", "EXIT STATUS", "ENVIRONMENT", "FILES", "EXAMPLES"] {
                assert!(read(page).contains(&format!(".SH {section}\n")), "{page}: {section}");
            }
        }
        assert!(read("woodward.toml.5").contains(".B history_keep\n"));
        assert!(read("woodward-tree.5").contains(".B memory_max\n"));
        assert_eq!(escape_troff(".x\\y-z"), "\\&.x\\ey\\-z");
    }
}
