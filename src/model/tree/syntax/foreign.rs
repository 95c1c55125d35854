//! Recognizes the files of other tools that `woodward import` can convert. Some are also converted
//! while they are read.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::OnceLock;

use crate::util::diagnostic::Origin;

/// The format of another tool's file.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Format {
    Procfile,
    Compose,
    Supervisord,
}

/// A file to convert, and what its conversion can depend on.
pub(crate) struct Request<'a> {
    pub format: Format,
    pub path: &'a Path,
    pub environment: &'a BTreeMap<String, String>,
    pub host: &'a str,
    pub vars: &'a [(String, String)],
}

/// The text of a tree, and the ways in which it behaves differently from the file that it was
/// converted from.
pub(crate) struct Converted {
    pub text: String,
    pub warnings: Vec<String>,
    /// The origin of each line of the text, if the converter knows it.
    pub origins: Vec<Origin>,
}

/// Returns the tree or all errors, or `None` for a format that has to be imported.
type Converter = fn(&Request<'_>) -> Option<Result<Converted, Vec<String>>>;

/// The importers depend on this module, so the program registers them.
static CONVERTER: OnceLock<Converter> = OnceLock::new();

pub(crate) fn convert_with(converter: Converter) {
    CONVERTER.get_or_init(|| converter);
}

pub(super) fn convert(request: &Request<'_>) -> Option<Result<Converted, Vec<String>>> {
    CONVERTER.get()?(request)
}

/// The file of another tool.
#[derive(Clone, Copy, Debug)]
pub struct Foreign {
    /// What the file is, such as `a Procfile`.
    pub what: &'static str,
    pub(super) format: Format,
}

fn is_supervisord_section(line: &str) -> bool {
    let headers =
        ["[supervisord]", "[program:", "[include]", "[eventlistener:", "[unix_http_server]"];
    headers.iter().any(|header| line.trim_start().starts_with(header))
}

impl Foreign {
    /// Returns the tool that a file belongs to, unless the file may be a tree.
    pub fn of(path: &Path, text: &str) -> Option<Foreign> {
        let has_line = |start: &str| text.lines().any(|line| line.starts_with(start));
        let (what, format) = match path.extension().and_then(|ending| ending.to_str()) {
            Some("toml") => return None,
            _ if path.file_stem().is_some_and(|stem| stem == "Procfile") => {
                ("a Procfile", Format::Procfile)
            }
            Some("yaml" | "yml") if has_line("services:") => ("a Compose file", Format::Compose),
            _ if text.lines().any(is_supervisord_section) => {
                ("a supervisord configuration", Format::Supervisord)
            }
            _ => return None,
        };
        // A short supervisord.conf can be valid TOML.
        let is_foreign = has_line("[supervisord]") || toml::de::DeTable::parse(text).is_err();
        is_foreign.then_some(Foreign { what, format })
    }

    /// Returns the command that converts the file at `path`.
    pub fn import_command(self, path: &Path) -> String {
        let path = path.to_string_lossy();
        let command = match self.format {
            Format::Procfile => "procfile",
            Format::Compose => "compose",
            Format::Supervisord => "supervisord",
        };
        format!(
            "woodward import {command} {} -o imported.toml",
            shlex::try_quote(&path).unwrap_or_default()
        )
    }
}
