//! Converts a `supervisord.conf` or a Procfile while it is read as a tree file, so that no import
//! is needed.

use std::path::Path;

use super::{Asked, procfile, supervisord};
use crate::tree::syntax::foreign::{self, Converted, Format, Request};

/// Makes this process accept both formats wherever it reads a tree file.
pub fn enable() {
    foreign::convert_with(convert);
}

fn convert(request: &Request<'_>) -> Option<Result<Converted, Vec<String>>> {
    let asked = Asked {
        file: request.path.to_owned(),
        id: None,
        tree: None,
        environment: request.environment.clone(),
        host: request.host.to_owned(),
    };
    match request.format {
        Format::Supervisord => Some(supervisord::direct::convert(asked, request.vars)),
        Format::Procfile => {
            Some(procfile::import(&asked, &procfile::Foreman::default()).and_then(|imported| {
                if imported.left.is_empty() {
                    Ok(Converted { text: imported.text, warnings: Vec::new(), origins: Vec::new() })
                } else {
                    Err(imported.left.iter().map(ToString::to_string).collect())
                }
            }))
        }
        Format::Compose => None,
    }
}

/// Returns the request for reading `file` with the environment of this process.
pub fn asked_here(file: &Path) -> Asked {
    let crate::tree::Options { environment, host, .. } = crate::tree::Options::of_this_process();
    Asked { file: file.to_owned(), id: None, tree: None, environment, host }
}
