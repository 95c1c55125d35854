//! Reads the `listen` key, and checks it against the other keys of its service.

use std::path::PathBuf;

use super::sharing::Taken;
pub(crate) use crate::plan::sockets::*;
use crate::plan::{Probe, WorkerPlan};
use crate::tree::expansion::expand::Reader;
use crate::tree::expansion::variables::Mode;
use crate::tree::syntax::decoded::{DecodedTable, TypedValue};
use crate::tree::syntax::value::Table;
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;

/// Returns whether any of the service's sockets is lazy, which makes the whole service lazy.
pub(crate) fn is_lazy(settings: &DecodedTable) -> bool {
    settings.tables("listen").iter().any(|table| table.boolean("lazy"))
}

/// Returns the sockets of the service `id`. `at` resolves a path.
pub(crate) fn listen(
    settings: &DecodedTable,
    id: &str,
    at: impl Fn(&str) -> PathBuf,
) -> Vec<Listen> {
    let one = |table: &DecodedTable| {
        let address = table
            .text("stream")
            .map(Address::Stream)
            .or(table.text("datagram").map(Address::Datagram))
            .or(table.text("unix").map(|file| Address::Unix(at(&file))))?;
        Some(Listen {
            name: table.text("name").unwrap_or_else(|| id.to_owned()),
            address,
            // Only a revision that 0.10 has stored can lack the mode of a Unix socket.
            mode: if let Some(TypedValue::Mask(mode)) = table.get("mode") { *mode } else { 0o666 },
            user: table.text("user"),
            group: table.text("group"),
            backlog: table.integer("backlog").unwrap_or(4096),
        })
    };
    settings.tables("listen").iter().filter_map(one).collect()
}

/// Checks the keys of one element of `listen`.
pub(crate) fn shape(report: &mut Report, written: &Table) {
    let kinds = ["stream", "datagram", "unix"];
    let mut found = written.entries.iter().filter(|entry| kinds.contains(&entry.key.as_str()));
    match (found.next(), found.next()) {
        (None, _) => {
            let message = "`listen` needs one of `stream`, `datagram`, `unix`";
            report.error(written.span, message);
        }
        (Some(first), Some(second)) => {
            let message =
                format!("a socket can have only one address, and `{}` is already set", first.key);
            report
                .error(second.key_span, message)
                .hint("write each socket as its own { } table in the `listen` list");
        }
        _ => {}
    }
    for key in ["mode", "user", "group"] {
        if let Some(entry) = written.entry(key)
            && !written.has("unix")
        {
            report.error(entry.key_span, format!("`{key}` has no effect without `unix`"));
        }
    }
    if let Some(entry) = written.entry("backlog")
        && written.has("datagram")
    {
        report.error(entry.key_span, "`backlog` has no effect with `datagram`");
    }
}

/// Checks `listen` against the other keys of a service, and records its addresses. `own` is the
/// service's table without inherited keys.
pub(crate) fn worker(
    reader: &mut Reader,
    own: &Table,
    settings: &DecodedTable,
    plan: &WorkerPlan,
    mode: Mode,
) {
    let Some(span) = settings.span("listen") else { return };
    let path = &plan.path;
    let tables = settings.tables("listen");
    let report = reader.report();

    if plan.listen.len() > MAX_SOCKETS {
        report.error(
            span,
            format!("{path} has {} sockets; the maximum is {MAX_SOCKETS}", plan.listen.len()),
        );
        return;
    }
    for (n, listen) in plan.listen.iter().enumerate() {
        let span = tables.get(n).and_then(|table| table.span("name")).unwrap_or(span);
        if listen.name.is_empty() || listen.name.contains([':', '\0', '\n']) {
            let message = format!("{path}: \"{}\" cannot be the name of a socket", listen.name);
            report.error(span, message).hint(
                "use a name without colons, because they separate the names in LISTEN_FDNAMES",
            );
        }
        let is_private = listen.mode & 0o066 == 0 && listen.user.is_none();
        if let Some(user) = &plan.identity.user
            && is_private
            && !["root", "0"].contains(&user.as_str())
        {
            let at = tables.get(n).and_then(|table| table.span("mode")).unwrap_or(span);
            let message = format!(
                "{path}: only woodward's own user can connect to this socket, and {user} cannot"
            );
            report
                .warning(at, message)
                .hint("add `user` to the socket, with the user of its clients");
        }
        if plan.listen[..n].iter().any(|other| other.name == listen.name) {
            let message = format!("{path}: two sockets are called \"{}\"", listen.name);
            report.error(span, message).hint("give each socket its own `name`");
        }
    }

    let last = FIRST + plan.listen.len() as i32 - 1;
    if let Some(Probe::Fd(fd)) = plan.ready
        && (FIRST..=last).contains(&fd)
    {
        let at = settings.table("ready").and_then(|ready| ready.span("fd")).unwrap_or(span);
        let message = format!(
            "{path}: descriptor {fd} is in use: the sockets have descriptors {FIRST} to {last}"
        );
        report.error(at, message).hint(format!("write fd = {}", last + 1));
    }

    if plan.lazy {
        for key in ["ready", "after_ready"] {
            if let Some(entry) = own.entry(key) {
                let message = format!(
                    "{path}: `{key}` does not apply to a lazy service: it is ready as soon as its socket is open"
                );
                report.error(entry.key_span, message);
            }
        }
        if plan.oneshot {
            report.error(
                span,
                format!(
                    "{path}: a one-shot cannot be lazy: it runs in start order, not on the first connection"
                ),
            );
        }
    }

    if mode != Mode::Template {
        record_addresses(reader, settings, plan, span);
    }
}

/// Checks the address of each socket, and records it for [`super::sharing::check`]. `span` is the
/// position of `listen`.
fn record_addresses(reader: &mut Reader, settings: &DecodedTable, plan: &WorkerPlan, span: Span) {
    let path = &plan.path;
    for (listen, table) in plan.listen.iter().zip(settings.tables("listen")) {
        let key = match &listen.address {
            Address::Stream(_) => "stream",
            Address::Datagram(_) => "datagram",
            Address::Unix(_) => "unix",
        };
        let span = table.span(key).unwrap_or(span);

        match &listen.address {
            Address::Unix(file) if file.as_os_str().len() > 107 => {
                let message =
                    format!("{path}: the path of a unix socket can be at most 107 bytes long");
                reader.report().error(span, message);
            }
            Address::Unix(_) => {}
            Address::Stream(text) | Address::Datagram(text) => {
                if let Err(why) = Address::parse(text) {
                    let allowed = "127.0.0.1:80, [::1]:80, localhost:80, *:80";
                    reader.report().error(span, format!("`{key}`: {why}")).allowed(allowed);
                    continue;
                }
            }
        }
        reader.sockets.push(Taken::new(listen, table, span, settings, plan));
    }
}
