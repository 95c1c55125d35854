//! Records which lines of the input were converted, and reports all the others.
//!
//! | a line that was not converted | is reported as |
//! |---|---|
//! | was excused with a reason | a note with that reason |
//! | has a key that supervisord does not know, or was replaced by a later line | a note |
//! | any other | not imported |

use std::collections::{BTreeMap, BTreeSet};

use super::Importer;
use crate::import::ini::{IniValue, Section};
use crate::import::{Remark, abbreviate};
use crate::util::input::limits::ERRORS;

/// The keys that supervisord 4.3 reads, for the kinds of section that are converted.
const SUPERVISORD_KEYS: &[(&str, &str)] = &[
    (
        "supervisord",
        "childlogdir directory environment identifier logfile logfile_backups logfile_maxbytes loglevel minfds minprocs nocleanup \
         nodaemon pidfile silent strip_ansi umask user",
    ),
    (
        "program",
        "autorestart autostart command directory environment exitcodes killasgroup numprocs numprocs_start priority process_name \
         redirect_stderr serverurl startretries startsecs stderr_capture_maxbytes stderr_events_enabled stderr_logfile \
         stderr_logfile_backups stderr_logfile_maxbytes stderr_syslog stdout_capture_maxbytes stdout_events_enabled stdout_logfile \
         stdout_logfile_backups stdout_logfile_maxbytes stdout_syslog stopasgroup stopsignal stopwaitsecs umask user",
    ),
    ("group", "priority programs"),
    ("include", "files"),
];

/// What has happened to the lines of the input. A line is identified by its location.
#[derive(Default)]
pub(super) struct LineLedger<'a> {
    converted: BTreeSet<&'a str>,
    excused: BTreeMap<&'a str, &'static str>,
    /// The names of the sections that were reported as a whole.
    whole: BTreeSet<&'a str>,
    /// The remarks so far. A program with several processes would otherwise repeat each of its
    /// remarks.
    reported: BTreeSet<String>,
    /// The variables that were reported as not set.
    pub unset: BTreeSet<String>,
}

impl<'a> Importer<'a> {
    /// Returns the value of a key, which the caller must convert or report.
    pub(super) fn take(&mut self, section: &'a Section, key: &str) -> Option<&'a IniValue> {
        let entry = self.source.value(section, key)?;
        self.ledger.converted.insert(&entry.location);
        Some(entry)
    }

    /// Records why the tree does not need these keys, which are separated by spaces.
    pub(super) fn excuse(&mut self, section: &'a Section, keys: &str, why: &'static str) {
        let source = self.source;
        for entry in keys.split(' ').filter_map(|key| source.value(section, key)) {
            self.ledger.excused.insert(&entry.location, why);
        }
    }

    /// Adds a note about a key, if the section has it.
    pub(super) fn note_key(&mut self, section: &'a Section, key: &str, why: &str) {
        if let Some(entry) = self.source.value(section, key) {
            self.note(&entry.location, &format!("{key}={}", entry.value), why);
        }
    }

    pub(super) fn note(&mut self, place: &str, what: &str, why: &str) {
        if let Some(remark) = self.new_remark(place, abbreviate(what), why) {
            self.out.notes.push(remark);
        }
    }

    /// Reports a difference in behaviour, only at the first place to which it applies.
    pub(super) fn note_once(&mut self, place: &str, what: &str, why: &str) {
        if self.ledger.reported.insert(why.to_owned()) {
            self.note(place, what, why);
            self.warnings.push(format!("{place}: {what}: {why}"));
        }
    }

    /// Reports an item that is not imported.
    pub(super) fn skip(&mut self, place: &str, what: &str, why: &str) {
        if let Some(remark) = self.new_remark(place, abbreviate(what), why) {
            self.out.left.push(remark);
        }
    }

    pub(super) fn skip_key(&mut self, section: &'a Section, key: &str, why: &str) {
        if let Some(entry) = self.take(section, key) {
            self.skip(&entry.location, &quote(key, entry), why);
        }
    }

    fn new_remark(&mut self, place: &str, what: String, why: &str) -> Option<Remark> {
        let remark = Remark { place: place.to_owned(), what, why: why.to_owned() };
        self.ledger.reported.insert(remark.to_string()).then_some(remark)
    }

    pub(super) fn error(&mut self, place: &str, why: impl std::fmt::Display) {
        match ERRORS.check(self.errors.len()) {
            Ok(()) => self.errors.push(format!("{place}: {why}")),
            // The message about the limit is the last one.
            Err(exceeded) if ERRORS.check(self.errors.len() - 1).is_ok() => {
                self.errors.push(format!("{place}: {exceeded}"))
            }
            Err(_) => {}
        }
    }

    /// Reports an error that ends the conversion of a section. Its other keys have not been looked
    /// at, so they are not reported.
    pub(super) fn refuse_section(
        &mut self,
        section: &'a Section,
        place: &str,
        why: impl std::fmt::Display,
    ) {
        self.ledger.whole.insert(&section.name);
        self.error(place, why);
    }

    /// Adds a note about a section that the tree does not need.
    pub(super) fn note_section(&mut self, section: &'a Section, why: &str) {
        let why = self.with_keys(section, why);
        self.note(&section.location, &format!("[{}]", section.name), &why);
    }

    fn skip_section(&mut self, section: &'a Section, why: &str) {
        let why = self.with_keys(section, why);
        self.skip(&section.location, &format!("[{}]", section.name), &why);
    }

    /// Appends the keys of a section to a remark about the whole section.
    fn with_keys(&mut self, section: &'a Section, why: &str) -> String {
        self.ledger.whole.insert(&section.name);
        let keys: Vec<String> = section.keys.iter().map(|(key, entry)| quote(key, entry)).collect();
        if keys.is_empty() { why.to_owned() } else { format!("{why} ({})", keys.join(", ")) }
    }

    /// Reports every section and line that has not been converted.
    pub(super) fn report_the_rest(&mut self) {
        let source = self.source;
        if let Some(files) = &source.include {
            self.ledger.converted.insert(&files.location);
            for pattern in &source.unmatched {
                self.note(&files.location, pattern, "no file matches this pattern");
            }
            if files.value.contains("%(ENV_") {
                self.note(
                    &files.location,
                    &files.value,
                    "the files were chosen by the present values of the variables",
                );
            }
        }

        for section in &source.sections {
            self.report_unconverted(section);
            for (key, entry) in &section.replaced {
                if !self.ledger.converted.contains(&*entry.location) {
                    self.note(
                        &entry.location,
                        &quote(key, entry),
                        "a later line sets this key again, so supervisord ignores this one too",
                    );
                }
            }
        }
    }

    /// Reports the keys of a section that were not converted, or the whole section if its kind is
    /// not converted.
    fn report_unconverted(&mut self, section: &'a Section) {
        let is_direct = self.direct.is_some();
        if self.ledger.whole.contains(&*section.name)
            || (is_direct && super::direct::is_remote_interface(&section.name))
        {
            return;
        }
        let (kind, name) = match section.name.split_once(':') {
            Some((kind, name)) => (kind, Some(name)),
            None => (&*section.name, None),
        };
        match (kind, name) {
            ("supervisord" | "include" | "DEFAULT", None) | ("program" | "group", Some(_)) => {
                self.report_keys(section, kind)
            }
            ("eventlistener", Some(_)) if is_direct => self.report_keys(section, "program"),
            _ => self.report_section(section, kind, name),
        }
    }

    fn report_keys(&mut self, section: &'a Section, kind: &str) {
        let is_known = |key: &str| {
            let lists = SUPERVISORD_KEYS.iter().filter(|(of, _)| *of == kind || kind == "DEFAULT");
            lists.flat_map(|(_, keys)| keys.split(' ')).any(|known| known == key)
        };
        let mut excused: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (key, entry) in &section.keys {
            let place = &*entry.location;
            let what = quote(key, entry);
            match self.ledger.excused.get(place).copied() {
                _ if self.ledger.converted.contains(place) => {}
                Some(why) => excused.entry(why).or_default().push(what),
                None if !is_known(key) => self.note(
                    place,
                    &what,
                    "supervisord does not know this key here, so it ignores it too",
                ),
                None if kind == "DEFAULT" => {
                    self.note(place, &what, "no imported section uses this default")
                }
                None if kind == "include" => {
                    self.note(place, &what, "supervisord ignores [include] in an included file too")
                }
                None => self.skip(place, &what, "woodward has no equivalent"),
            }
        }
        for (why, keys) in excused {
            if let Some(remark) = self.new_remark(&section.location, keys.join(", "), why) {
                self.out.notes.push(remark);
            }
        }
    }

    fn report_section(&mut self, section: &'a Section, kind: &str, name: Option<&str>) {
        match (kind, name) {
            ("eventlistener", Some(_)) => self.skip_section(section, listener_advice(section)),
            ("fcgi-program", Some(_)) => self.skip_section(
                section,
                "FastCGI programs expect their socket on standard input, but woodward's `listen` passes sockets as file descriptors 3 and up",
            ),
            ("inet_http_server", _) => {
                self.skip_section(section, "woodward is controlled through a local socket; for a web interface, run `woodward web`");
            }
            ("unix_http_server", _) => self.note_section(
                section,
                "not needed, because woodward has its own control socket; SUPERVISOR_SERVER_URL is not set, and supervisorctl works only if this file is run without an import",
            ),
            ("supervisorctl", None) | ("ctlplugin", Some(_)) => self.note_section(
                section,
                "not needed, because `woodward status`, `start`, `stop` and `logs` find the daemon automatically",
            ),
            _ if section.name == "rpcinterface:supervisor" => {
                self.note_section(section, "not needed, because woodward serves its API on its control socket");
            }
            ("rpcinterface", Some(_)) => self.skip_section(section, "woodward cannot load plugins of supervisord"),
            _ => self.note_section(section, "supervisord does not know this section, so it ignores it too"),
        }
    }
}

/// Returns what to use instead of an event listener, judging by the events that it subscribes to.
fn listener_advice(section: &Section) -> &'static str {
    let events =
        section.keys.get("events").map(|entry| entry.value.to_uppercase()).unwrap_or_default();
    if events.contains("PROCESS_STATE") {
        "event listeners run only without an import; to exit when a program fails for good, set `essential = true` on its service; \
         to be notified, set `mail_to` or `webhook` in /etc/woodward/woodward.toml"
    } else if events.contains("PROCESS_LOG") {
        "event listeners run only without an import; to pass output on to woodward's own, set `output = \"inherit\"` on the services"
    } else {
        "event listeners run only without an import; use `woodward events --follow --json`, or `schedule`, `health` or `memory_max` for periodic work"
    }
}

/// Quotes a line for a remark, without a value that may be secret.
fn quote(key: &str, entry: &IniValue) -> String {
    let is_secret =
        ["environment", "pass", "secret", "token"].iter().any(|part| key.contains(part));
    abbreviate(&format!("{key}={}", if is_secret { "..." } else { &entry.value }))
}
