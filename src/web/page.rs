//! The static files of the web page. They are built into the program, and nothing is loaded from disk or from
//! other hosts.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

/// A static file: its name, content type and contents.
type Asset = (&'static str, &'static str, &'static str);

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// All static files, by the last component of their URL.
const ASSETS: &[Asset] = &[
    ("", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("server.js", SCRIPT, include_str!("page/server.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    ("words.js", SCRIPT, include_str!("page/words.js")),
    ("tree.js", SCRIPT, include_str!("page/tree.js")),
    ("child.js", SCRIPT, include_str!("page/child.js")),
    ("curves.js", SCRIPT, include_str!("page/curves.js")),
    ("ask.js", SCRIPT, include_str!("page/ask.js")),
    ("changes.js", SCRIPT, include_str!("page/changes.js")),
    ("use.js", SCRIPT, include_str!("page/use.js")),
    ("cluster.js", SCRIPT, include_str!("page/cluster.js")),
];

/// Returns the response for a static file, or 304 if the browser's copy is current.
pub fn asset(name: &str, headers: &HeaderMap) -> Option<Response> {
    let (_, kind, text) = ASSETS.iter().find(|(own, ..)| *own == name)?;
    let tag = format!("\"{:08x}\"", content_hash(text));
    let head = [(header::CONTENT_TYPE, *kind), (header::CACHE_CONTROL, "no-cache"), (header::ETAG, &*tag)];
    if headers.get(header::IF_NONE_MATCH).is_some_and(|known| known.as_bytes() == tag.as_bytes()) {
        return Some((StatusCode::NOT_MODIFIED, head).into_response());
    }
    Some((head, *text).into_response())
}

/// Returns the FNV-1a hash of a file, for use as its ETag.
fn content_hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |sum, byte| (sum ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}
