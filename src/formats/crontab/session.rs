//! Converts what cron gives to its jobs through PAM: the variables of `pam_env`, and the limits of
//! `pam_limits`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use woodward_model::import::{Imported, Remark, text};
use woodward_model::tree::service::environment_file::values_of;
use woodward_model::tree::syntax::write::{Node, list, string, table};
use woodward_model::util::values::is_variable_name;

/// The variables that cron sets itself, whatever PAM has set.
const SET_BY_CRON: [&str; 4] = ["HOME", "LOGNAME", "PATH", "SHELL"];
/// How deep the files of PAM may include each other.
const MAX_DEPTH: usize = 4;

/// The PAM session in which cron runs a job.
#[derive(Default)]
pub(super) struct Session {
    /// The environment files, in the order in which they apply.
    files: Vec<PathBuf>,
    variables: BTreeMap<String, String>,
    /// Whether a tree would get other variables from the files than cron does.
    must_copy: bool,
    /// The notes for the report, by the file that they are about.
    notes: BTreeMap<String, String>,
}

impl Session {
    /// Reads the PAM configuration of Debian's cron, or else that of cronie.
    pub fn of_this_host() -> Session {
        let mut session = Session::default();
        if !session.read_service("cron", 0) && !session.read_service("crond", 0) {
            let why = "cannot read this file, so the jobs get only the crontab's variables; if their cron also passed on \
                       LANG, /etc/environment or its own environment, set `environment_file` or `pass_environment`";
            session.note(Path::new("/etc/pam.d/cron"), why);
        }
        session
    }

    /// Gives the variables to all jobs. Those of the crontab are set on each job, and so take
    /// precedence.
    pub fn apply_to(mut self, root: &mut Node, out: &mut Imported) {
        let files: Vec<String> = self.files.iter().map(|file| file.display().to_string()).collect();
        if self.must_copy {
            self.variables.retain(|name, _| !SET_BY_CRON.contains(&name.as_str()));
            root.set(
                "environment",
                table(self.variables.iter().map(|(name, value)| (name, string(value)))),
            );
            let why = "woodward would read these variables differently from cron, so they were copied to `environment`; \
                       change them there";
            out.notes.push(Remark {
                place: files.join(", "),
                what: String::new(),
                why: why.to_owned(),
            });
        } else if !files.is_empty() {
            root.comments.push(
                "cron reads the environment files for each run. The tree reads them at an apply."
                    .into(),
            );
            root.set("environment_file", list(files.iter().map(|file| format!("-{file}"))));
            out.reads = self.files;
        }

        out.notes.extend(self.notes.into_iter().map(|(place, why)| Remark {
            place,
            what: String::new(),
            why,
        }));
    }

    fn note(&mut self, file: &Path, why: &str) {
        self.notes.insert(file.display().to_string(), why.to_owned());
    }

    /// Reads a file in `/etc/pam.d`, and returns whether that was possible.
    fn read_service(&mut self, name: &str, depth: usize) -> bool {
        let Ok(text) = text::read(&Path::new("/etc/pam.d").join(name)) else { return false };
        for line in active_lines(&text) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let uses = |module: &str| words.iter().any(|word| Path::new(word).ends_with(module));
            match words[..] {
                ["@include", other] | ["auth" | "session", "include" | "substack", other]
                    if depth < MAX_DEPTH =>
                {
                    self.read_service(other, depth + 1);
                }
                _ if uses("pam_env.so") => self.add_pam_env(&words),
                _ if uses("pam_limits.so") => self.note_limits(),
                _ if uses("pam_umask.so") => self.note(
                    &Path::new("/etc/pam.d").join(name),
                    "pam_umask sets the umask of cron's jobs, often to 0002 for users other than root, and the tree \
                     uses 0022; set `umask` on the jobs that need another one",
                ),
                _ => {}
            }
        }
        true
    }

    fn add_pam_env(&mut self, words: &[&str]) {
        let option = |prefix: &str| words.iter().find_map(|word| word.strip_prefix(prefix));
        let rules = Path::new(option("conffile=").unwrap_or("/etc/security/pam_env.conf"));
        if has_settings(rules) {
            self.note(
                rules,
                "cron gives these variables to its jobs, and the tree does not; add them to `environment`",
            );
        }
        if option("readenv=") == Some("0") {
            return;
        }

        let file = Path::new(option("envfile=").unwrap_or("/etc/environment"));
        match text::read_with_bytes(file) {
            Ok((text, bytes)) => {
                let variables = parse_environment(&text);
                if variables.contains_key("PATH") {
                    let why = "as under Debian's cron, the jobs do not get this file's PATH; if your cron runs with -P, \
                               set PATH in the crontab and import again";
                    self.note(file, why);
                }
                // Each job sets its own PATH and SHELL, but a file would override the variables of
                // its user.
                self.must_copy |=
                    variables.contains_key("HOME") || variables.contains_key("LOGNAME");
                self.must_copy |= values_of(&bytes).as_ref() != Some(&variables);
                self.variables.extend(variables);
            }
            Err(why) if file.exists() => {
                return self.note(file, &format!("the jobs do not get these variables: {why}"));
            }
            Err(_) => {}
        }
        self.files.retain(|earlier| earlier != file);
        self.files.push(file.to_owned());
    }

    fn note_limits(&mut self) {
        let entries = std::fs::read_dir("/etc/security/limits.d").into_iter().flatten().flatten();
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        files.push("/etc/security/limits.conf".into());

        for file in files {
            if file.extension().is_some_and(|it| it == "conf") && has_settings(&file) {
                self.note(&file, "cron applies these limits, and the tree does not; set `limits` on the jobs of these users");
            }
        }
    }
}

/// Returns the lines of a PAM file without comments, which begin at any `#`.
fn active_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter_map(|line| line.trim_start().split('#').next())
        .filter(|line| !line.is_empty())
}

fn has_settings(file: &Path) -> bool {
    text::read(file).is_ok_and(|text| active_lines(&text).next().is_some())
}

/// Parses an environment file as `pam_env` does.
pub(super) fn parse_environment(text: &str) -> BTreeMap<String, String> {
    let joined = active_lines(text).collect::<Vec<_>>().join("\n").replace("\\\n", "");
    let mut variables = BTreeMap::new();
    for line in joined.lines() {
        let Some((name, value)) = line.strip_prefix("export ").unwrap_or(line).split_once('=')
        else {
            continue;
        };
        let value = match value.strip_prefix(['"', '\'']) {
            Some(rest) => rest.strip_suffix(['"', '\'']).unwrap_or(rest),
            None => value,
        };
        if is_variable_name(name) {
            variables.insert(name.to_owned(), value.to_owned());
        }
    }
    variables
}
