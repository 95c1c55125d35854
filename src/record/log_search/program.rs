//! Reads the output of a program such as `journalctl` or `gzip`.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command waits for the program; it is not a service"
)]

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};

/// A running program. Reading fails at the end of its output if the program failed, and dropping it kills the
/// program.
pub struct Program {
    name: &'static str,
    child: Child,
}

impl Program {
    /// Starts the program.
    pub fn start(name: &'static str, args: &[String], input: Stdio) -> io::Result<Program> {
        let child =
            Command::new(name).args(args).stdin(input).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let child =
            child.map_err(|error| io::Error::other(format!("cannot run {name}: {}", error.kind())))?;
        Ok(Program { name, child })
    }
}

impl Read for Program {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.child.stdout.as_mut().map_or(Ok(0), |output| output.read(buffer))?;
        if length == 0 && !buffer.is_empty() {
            let status = self.child.wait()?;
            if !status.success() {
                return Err(io::Error::other(format!("{} failed ({status})", self.name)));
            }
        }
        Ok(length)
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // These fail only if the program has already exited.
        let _ = (self.child.kill(), self.child.wait());
    }
}
