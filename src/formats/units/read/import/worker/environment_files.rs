//! Imports `EnvironmentFile=`. systemd reads such a file before each command and with its own
//! syntax, whereas a tree reads it together with the tree file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use woodward_model::tree::describe_io_error;
use woodward_model::tree::service::environment_file::values_of;

use super::super::environment_file;
use super::{Assignment, ServiceImporter};
use crate::units::native::reserved_variables::PREFIX;
use crate::units::private_environment;

/// The environment files of one service.
#[derive(Default)]
pub(crate) struct EnvironmentFiles {
    /// The entries of `environment_file`.
    pub entries: Vec<String>,
    /// The variables that systemd reads from the files now.
    pub under_systemd: BTreeMap<String, String>,
    /// The variables that a tree reads from the `entries` now.
    in_tree: BTreeMap<String, String>,
    /// The variables that the service gets from other sources.
    set_elsewhere: BTreeSet<String>,
}

impl EnvironmentFiles {
    /// Returns systemd's value of each variable that a tree would miss or read differently.
    pub fn differing(&self) -> Vec<(String, String)> {
        let all = self.under_systemd.clone().into_iter();
        all.filter(|(name, value)| self.in_tree.get(name) != Some(value)).collect()
    }

    /// Returns the variables that a tree would read and systemd ignores, such as those after
    /// `export`.
    pub fn surplus(&self) -> impl Iterator<Item = String> {
        self.in_tree.keys().filter(|name| !self.under_systemd.contains_key(*name)).cloned()
    }
}

impl ServiceImporter<'_> {
    pub(super) fn take_environment_files(
        &mut self,
        set_elsewhere: BTreeSet<String>,
    ) -> EnvironmentFiles {
        let mut files = EnvironmentFiles { set_elsewhere, ..EnvironmentFiles::default() };
        for line in self.ledger.take_all("Service", "EnvironmentFile") {
            match self.expand_specifiers(line.value.strip_prefix('-').unwrap_or(&line.value)) {
                Ok(path) if path.contains(['*', '?', '[']) => {
                    self.skip_line(line, "wildcards are not supported; list each file");
                }
                Ok(path) if private_environment::is_file(&path) => {
                    self.copy_private_file(line, &path, &mut files);
                }
                Ok(path) if self.generated => self.add_optional_file(line, &path, &mut files),
                Ok(path) => self.add_environment_file(line, &path, &mut files),
                Err(why) => self.skip_line(line, why),
            }
        }

        let copied: Vec<String> = files.differing().into_iter().map(|(name, _)| name).collect();
        if !copied.is_empty() {
            self.has_copied_values = true;
            self.ledger.notes.push(format!(
                "woodward would not read {} from the environment files as systemd does, so the values were copied \
                 to `environment`; change them there, and keep the tree file private if they are secret",
                copied.join(", ")
            ));
        }
        for name in files.surplus() {
            self.ledger.notes.push(format!(
                "systemd ignores the line of an environment file that sets {name}, so the commands unset it"
            ));
        }
        files
    }

    /// Takes the values of a generated unit's private file, which is removed with the unit.
    fn copy_private_file(&mut self, line: &Assignment, path: &str, files: &mut EnvironmentFiles) {
        let Some(Ok(bytes)) = self.manager.read_file.map(|read| read(path)) else {
            self.skip_line(line, "cannot read this file, which has the values of the unit");
            return;
        };
        for (name, value) in private_environment::variables(&String::from_utf8_lossy(&bytes)) {
            files.under_systemd.insert(name.trim_start_matches(PREFIX).to_owned(), value);
        }
    }

    fn add_environment_file(
        &mut self,
        line: &Assignment,
        path: &str,
        files: &mut EnvironmentFiles,
    ) {
        self.report_writers(line);

        match self.manager.read_file.map(|read| read(path)) {
            Some(Ok(bytes)) => {
                let is_usable = self.compare_parsers(line, &bytes, files);
                if !is_usable {
                    return;
                }
            }
            Some(Err(error)) if error.kind() == ErrorKind::NotFound => {}
            Some(Err(error)) => {
                let why = describe_io_error(&error);
                self.ledger.note_line(
                    line,
                    &format!("cannot check whether woodward accepts the file: {why}"),
                );
            }
            None => {}
        }

        self.add_optional_file(line, path, files);
        let text = "after you edit an environment file, run `woodward apply`; a restart does not read the file again";
        self.ledger.notes.push(text.to_owned());
    }

    /// Adds an entry with the prefix `-`. A required file that is missing would keep the whole tree
    /// from starting, where systemd fails only one service.
    fn add_optional_file(&mut self, line: &Assignment, path: &str, files: &mut EnvironmentFiles) {
        files.entries.push(format!("-{path}"));

        if !line.value.starts_with('-') {
            self.ledger.notes.push(format!(
                "{path} is now optional, so the service starts even if it is missing; to require it, remove the `-` in \
                 `environment_file`, and the whole tree will not start without it"
            ));
        }
    }

    /// Adds the variables of a file. Returns false if the tree cannot use the file, because it
    /// would refuse it or let a line that systemd ignores override a variable.
    fn compare_parsers(
        &mut self,
        line: &Assignment,
        bytes: &[u8],
        files: &mut EnvironmentFiles,
    ) -> bool {
        let under_systemd =
            environment_file::parse(&String::from_utf8_lossy(bytes), self.graph.release);
        files.under_systemd.extend(under_systemd);
        let overrides = |name: &String| {
            files.set_elsewhere.contains(name) && !files.under_systemd.contains_key(name)
        };

        match values_of(bytes) {
            Some(in_tree) if !in_tree.keys().any(overrides) => {
                files.in_tree.extend(in_tree);
                true
            }
            _ => {
                let text = "the tree does not read this file, because it has lines that systemd ignores, such as shell \
                            commands or `export`; to keep using the file, remove them and import again";
                self.ledger.note_line(line, text);
                false
            }
        }
    }

    /// Notes that the service does not get what its own earlier commands write to a file. No unit
    /// declares that they do, so the line does not count as lost.
    fn report_writers(&mut self, line: &Assignment) {
        let count = |key| self.unit().loaded.many("Service", key).len();
        if count("ExecStartPre") + count("ExecStart") > 1 {
            let text = "systemd reads this file again before each command, and a tree does not; if an earlier command \
                        such as ExecStartPre= writes it, move that command to a one-shot and name the one-shot in `after`";
            self.ledger.note_line(line, text);
        }
    }
}
