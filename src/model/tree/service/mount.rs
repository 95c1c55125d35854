//! The `mount` key: a child that is a file system instead of a command.

use std::path::Path;
use std::rc::Rc;

use crate::plan::mounts::{mountable_line, proxy};
use crate::plan::{Probe, WorkerPlan};
use crate::tree::expansion::expand::{Level, Reader};
use crate::tree::expansion::variables::Mode;
use crate::tree::keys;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::{Data, Table, TableEntry, Value};
use crate::util::diagnostic::source::Span;
use crate::util::values::encoding;

/// The default of `ready.within` and `shutdown`. A mount may replay a journal, and an unmount
/// writes the cache.
const TIMEOUT: &str = "2m";

/// The keys that such a child takes from `[defaults]`. The others describe the services on the
/// disk.
const INHERITED_KEYS: &[&str] = &["restart", "backoff", "limit", "runbook"];

/// The other keys that it may have.
const OWN_KEYS: &[&str] = &[
    "id",
    "mount",
    "description",
    "after",
    "optional_after",
    "restart_with",
    "each",
    "only",
    "enabled",
    "autostart",
    "significant",
    "essential",
    "shutdown",
    "ready",
    "health",
    "before_start",
    "after_ready",
    "after_stop",
    "environment",
    "environment_file",
    "pass_environment",
    "credentials",
    "output",
    "stderr",
];

/// Returns what a `mount` child inherits. The environment is left out, because its files may be on
/// the disk. The default timeouts get the position `span`, which is that of the key.
pub(crate) fn level(parent: &Level, span: Span) -> Level {
    let mut defaults = Table::clone(&parent.defaults);
    defaults.entries.retain(|entry| INHERITED_KEYS.contains(&&*entry.key));

    let entry = |key: &str, data: Data| TableEntry {
        key: key.to_owned(),
        key_span: span,
        value: Value { span, data },
    };
    let timeout = |key: &str| entry(key, Data::Text(TIMEOUT.to_owned()));
    let ready = Table { entries: vec![timeout("within")], ..Table::empty(span) };
    defaults.entries.extend([timeout("shutdown"), entry("ready", Data::Table(ready))]);

    Level { defaults: Rc::new(defaults), environments: Rc::default(), ..parent.clone() }
}

/// Checks a child that has `mount`, and gives its plan the proxy and the unmount. `own` is its
/// table without inherited keys.
pub(crate) fn read(
    reader: &mut Reader,
    own: &Table,
    settings: &DecodedTable,
    plan: &mut WorkerPlan,
    mode: Mode,
) {
    let (Some(text), Some(span)) = (settings.text("mount"), settings.span("mount")) else { return };
    let point = encoding::to_path(&text);
    let path = &plan.path;
    let report = &mut reader.vars.report;

    for entry in
        own.entries.iter().filter(|entry| keys::find(keys::AT_WORKER, &entry.key).is_some())
    {
        if !OWN_KEYS.contains(&&*entry.key) && !INHERITED_KEYS.contains(&&*entry.key) {
            report
                .error(
                    entry.key_span,
                    format!("{path}: `{}` does not apply to a child that sets `mount`", entry.key),
                )
                .hint("give the disk a child of its own, and start the services after it");
        }
    }
    let ready = own.get("ready").and_then(Value::table).map_or(&[][..], |table| &table.entries);
    for entry in ready.iter().filter(|entry| keys::is_probe(&entry.key)) {
        report
            .error(
                entry.key_span,
                format!(
                    "{path}: `ready.{}` does not apply to a child that sets `mount`",
                    entry.key
                ),
            )
            .hint("remove it: the child is ready when the file system is mounted");
    }

    if !cfg!(feature = "full") {
        report
            .error(span, "`mount` is not supported by the small build")
            .hint("use the full build of woodward");
    } else if mode == Mode::Template {
        report
            .error(span, format!("{path}: a template cannot have `mount`"))
            .hint("use `each` for several disks");
    } else if !point.is_absolute() || point.parent().is_none() {
        report
            .error(span, format!("{path}: `mount` must be an absolute path other than /"))
            .hint("write the mount point as in /etc/fstab, such as \"/srv/data\"");
    } else if !reader.is_for_units {
        match mountable_line(&point) {
            Ok(line) if line.has_option("x-systemd.automount") => {
                let message = format!(
                    "{path}: systemd also mounts and unmounts {text}, because {} has `x-systemd.automount`",
                    line.place()
                );
                report.warning(span, message).hint(
                    "replace that option by `noauto`, or remove this child: each unmount by systemd counts as a crash",
                );
            }
            Ok(_) => {}
            Err(error) => {
                report
                    .error_if_strict(span, format!("cannot mount {text}: {error}"))
                    .hint(error.hint(&text));
            }
        }
    }

    plan.command = proxy::mount_command(&text);
    plan.after_stop.insert(0, proxy::unmount_command(&text));
    plan.ready = Some(Probe::Notify);
    plan.working_directory = Some(Path::new("/").to_owned());
    plan.mount = Some(point);
}
