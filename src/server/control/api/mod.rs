//! The requests and responses of the control API, which the client and the server share.
//!
//! Each route has one type in [`requests`]. It declares the route's address, its parameters and its
//! response once, so that the two sides cannot disagree. `server/table.rs` gives each route its
//! handler and its access rule. `docs/openapi.json` describes the same routes for users.

mod command;
mod impact;
mod params;
pub mod requests;
mod responses;
#[cfg(feature = "full")]
mod usage;

use http::Method;
#[cfg(feature = "full")]
pub use woodward_model::util::report::ApiError;
use woodward_model::util::report::Failure;
pub use woodward_runtime::apply::Forecast;
pub use woodward_runtime::changes::RevisionEntry;
pub use woodward_runtime::changes::changed_code::ChangedCode;
pub use woodward_runtime::supervisord::programs::Listing;

#[cfg(feature = "full")]
pub use crate::alert::ChannelStatus;
pub use command::Command;
pub use impact::{CrashImpact, Impact};
pub(crate) use impact::{RestartImpact, StopImpact};
pub(crate) use params::Params;
pub use params::encode;
pub use responses::*;
#[cfg(feature = "full")]
pub use usage::ChildUsage;

/// The header with which a client asks that its disconnect should not cancel a wait for busy
/// services.
pub(crate) const KEEP_WAITING: &str = "woodward-keep-waiting";

/// The request of one route.
pub trait Request: Clone + Default + Send + 'static {
    /// The body of a successful response.
    type Response;

    const METHOD: Method;
    /// The path of the URL. It may end in an argument: `{name}` stands for one segment, and
    /// `{*name}` for one or more.
    const ADDRESS: &'static str;

    /// Declares the argument and the query parameters. `params` either fills the fields in or
    /// writes them down. Only the former can fail.
    fn declare(&mut self, params: &mut Params) -> Result<(), Failure>;

    /// Reads a request that has arrived. Unknown names and invalid values are errors.
    fn read(mut params: Params) -> Result<Self, Failure> {
        let mut request = Self::default();
        request.declare(&mut params)?;
        params.finish()?;
        Ok(request)
    }

    /// Returns the path and the query that a client sends.
    fn uri(mut self) -> String {
        let mut params = Params::for_writing();
        // Values are checked only where they are read.
        let _ = self.declare(&mut params);
        params.into_uri(before_argument(Self::ADDRESS))
    }
}

/// Returns the fixed part of an address.
pub(crate) fn before_argument(address: &str) -> &str {
    address.split_once('{').map_or(address, |(fixed, _)| fixed)
}

/// A response of JSON lines, which is read as it arrives and without a timeout.
#[derive(Clone)]
pub struct Lines;
