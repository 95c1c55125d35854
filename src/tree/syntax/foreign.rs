//! Recognizes the files of other tools that `woodward import` can convert.

use std::path::Path;

/// The file of another tool.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Foreign {
    /// What the file is, such as `a Procfile`.
    pub(crate) what: &'static str,
    /// The subcommand of `woodward import` that converts it.
    format: &'static str,
}

impl Foreign {
    /// Returns the tool that a file belongs to, unless the file may be a tree.
    pub(crate) fn of(path: &Path, text: &str) -> Option<Foreign> {
        let has_line = |start: &str| text.lines().any(|line| line.starts_with(start));
        let (what, format) = match path.extension().and_then(|ending| ending.to_str()) {
            Some("toml") => return None,
            _ if path.file_stem().is_some_and(|stem| stem == "Procfile") => ("a Procfile", "procfile"),
            Some("yaml" | "yml") if has_line("services:") => ("a Compose file", "compose"),
            _ if has_line("[supervisord]") || has_line("[program:") => {
                ("a supervisord configuration", "supervisord")
            }
            _ => return None,
        };
        toml::de::DeTable::parse(text).is_err().then_some(Foreign { what, format })
    }

    /// Returns the command that converts the file at `path`.
    pub(crate) fn import_command(self, path: &Path) -> String {
        let path = path.to_string_lossy();
        format!(
            "woodward import {} {} -o imported.toml",
            self.format,
            shlex::try_quote(&path).unwrap_or_default()
        )
    }
}
