//! The byte stream of `attach` and `exec`.
//!
//! A client sends `POST /v1/attach?path=` or `POST /v1/exec?path=` with the header
//! `Upgrade: woodward-stream`. After the response 101, both sides exchange [frames](frame). No
//! descriptors are passed, so the stream works through anything that relays bytes.

pub mod client;
mod frame;
mod local_terminal;
pub(super) mod routes;
mod server;

use serde::{Deserialize, Serialize};
use woodward_host::os::channels::terminal::WindowSize;
use woodward_runtime::{AttachMode, ClientTerminal};

/// The value of the `Upgrade` header.
const PROTOCOL: &str = "woodward-stream";

/// The number of `Input` frames that a client may send before the first of them is acknowledged.
/// This keeps the daemon reading, so that it notices a disconnect even if the process does not read
/// its input.
const INPUT_WINDOW: usize = 8;

/// The first frame of `attach`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct AttachRequest {
    mode: AttachMode,
    /// The client's window size, if it has a terminal.
    size: Option<WindowSize>,
    /// Whether keys such as Ctrl-C reach the service.
    control_keys: bool,
    /// Whether input that cannot be typed ends the stream with an error, instead of causing a
    /// notice.
    strict: bool,
    /// Whether to leave out the last screenful, because the client has it already or does not show
    /// it.
    no_screen: bool,
}

/// The first frame of `exec`.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ExecRequest {
    command: Vec<String>,
    /// The client's terminal, if the command is to run on a pseudo-terminal.
    #[serde(default)]
    terminal: Option<ClientTerminal>,
}
