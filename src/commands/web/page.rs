//! The static files of the web page. They are built into the program, and nothing is loaded from
//! disk or from other hosts.
//!
//! `page/vendor` has unchanged files of the npm package `uplot`, in the version that
//! `tests/beds/web/package.json` names.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

/// Lists files of `page/`, each with its contents.
macro_rules! assets {
    ($($name:literal,)*) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

/// All static files, by their URL below `/page/`.
const ASSETS: &[(&str, &str)] = assets![
    "index.html",
    "actions.js",
    "ansi.js",
    "api.js",
    "changes.js",
    "charts.js",
    "cluster.js",
    "dialog.js",
    "dom.js",
    "escalation.js",
    "format.js",
    "icon-degraded.svg",
    "icon-failed.svg",
    "icon.svg",
    "incidents.js",
    "log-panel.js",
    "logs.js",
    "main.js",
    "overview-row.js",
    "overview.js",
    "problems.js",
    "service.js",
    "status.js",
    "stream.js",
    "style.css",
    "usage.js",
    "waits.js",
    "why.js",
    "widgets.js",
    "vendor/uPlot.LICENSE",
    "vendor/uPlot.iife.min.js",
    "vendor/uPlot.min.css",
];

/// Returns the response for a static file, or 304 if the browser's copy is current.
pub(crate) fn asset(name: &str, headers: &HeaderMap) -> Option<Response> {
    let (_, text) = ASSETS.iter().find(|(own, _)| *own == name)?;
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let tag = format!("\"{:08x}\"", content_hash(text));
    let head =
        [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "no-cache"), (header::ETAG, &*tag)];
    if headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes()) {
        return Some((StatusCode::NOT_MODIFIED, head).into_response());
    }
    Some((head, *text).into_response())
}

/// Returns the FNV-1a hash of a file, for use as its ETag.
fn content_hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
