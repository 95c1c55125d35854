//! The operator's own terminal, while `attach` or `exec` uses it.

use std::io::{self, IsTerminal};

use nix::sys::signal::Signal;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use woodward_host::os::own_process::signal_pipe::SignalPipe;

/// The signals that the client handles itself, because it must restore the terminal before it
/// exits.
const SIGNALS: [Signal; 5] =
    [Signal::SIGWINCH, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];

/// Returns whether an operator both types and reads on a terminal.
pub(super) fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Standard input in raw mode. Dropping it restores the terminal's settings.
pub(super) struct RawMode {
    saved: Termios,
    /// Readable when one of [`SIGNALS`] has arrived.
    pub signals: SignalPipe,
}

impl RawMode {
    /// Switches standard input to raw mode.
    pub fn enter() -> io::Result<RawMode> {
        let saved = tcgetattr(io::stdin())?;
        let mut raw = saved.clone();
        cfmakeraw(&mut raw);
        let signals = SignalPipe::new(&SIGNALS)?;
        tcsetattr(io::stdin(), SetArg::TCSADRAIN, &raw)?;
        Ok(RawMode { saved, signals })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // This fails if the terminal has been hung up.
        let _ = tcsetattr(io::stdin(), SetArg::TCSADRAIN, &self.saved);
    }
}
