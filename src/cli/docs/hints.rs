//! Hints for unknown commands: the woodward equivalents of other tools' commands, and corrections of typos.

use crate::control::resolve;

/// Commands of tools such as `systemctl`, `supervisorctl`, `docker compose` and `svc`, each with its woodward
/// equivalent.
const FOREIGN_COMMANDS: &[(&str, &str)] = &[
    ("cat", "woodward plan FILE PATH"),
    ("crm_mon", "woodward cluster status"),
    ("crm_resource", "woodward cluster move GROUP NODE"),
    ("crm_simulate", "woodward cluster what-if kill NODE"),
    ("crm_standby", "woodward cluster drain NODE"),
    ("clean", "woodward forget TREE"),
    ("daemon-reload", "woodward apply FILE"),
    ("deploy", "woodward apply FILE"),
    ("down", "woodward stop PATH, or woodward shutdown to stop everything"),
    ("drain", "woodward cluster drain NODE"),
    ("exit", "woodward shutdown"),
    ("failover", "woodward cluster move GROUP"),
    ("jobs", "woodward status shows scheduled jobs, and woodward start PATH runs one now"),
    ("journalctl", "woodward logs [PATH]"),
    ("kill", "woodward stop PATH, or woodward signal PATH SIGNAL to send a signal"),
    ("list", "woodward status --all"),
    ("list-units", "woodward status --json"),
    ("kill-server", "woodward shutdown"),
    ("log", "woodward logs [PATH]"),
    ("ls", "woodward status"),
    ("maintenance", "woodward cluster maintenance on"),
    ("mask", "woodward hold PATH"),
    ("migrate", "woodward cluster move GROUP NODE"),
    ("move", "woodward cluster move GROUP NODE"),
    ("pcs", "woodward cluster status"),
    ("ps", "woodward status"),
    ("quit", "woodward shutdown"),
    ("reread", "woodward apply FILE"),
    ("reset-failed", "woodward release PATH, or woodward start PATH"),
    ("show", "woodward status --json"),
    ("standby", "woodward cluster drain NODE"),
    ("switchover", "woodward cluster move GROUP NODE"),
    ("tail", "woodward logs -f [PATH]"),
    ("tree", "woodward status, or woodward plan FILE"),
    ("term", "woodward shutdown"),
    ("undrain", "woodward cluster undrain NODE"),
    ("unmask", "woodward release PATH"),
    ("unstandby", "woodward cluster undrain NODE"),
    ("up", "woodward run FILE"),
    ("update", "woodward apply FILE"),
    ("validate", "woodward check FILE"),
    ("version", "woodward --version"),
    ("what-if", "woodward cluster what-if kill NODE"),
];

/// Suggests what to type instead of the unknown command `word`. `ours` lists the valid commands.
pub fn suggest_command(word: &str, ours: &[&str]) -> Option<String> {
    if let Some((_, hint)) = FOREIGN_COMMANDS.iter().find(|(theirs, _)| *theirs == word) {
        return Some((*hint).to_owned());
    }
    resolve::nearest(word, ours.iter().copied()).map(|near| format!("woodward {near}"))
}
