//! Reads the output of a program such as `journalctl` or `gzip`.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command waits for the program; it is not a service"
)]

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// A running program. Reading fails at the end of its output if the program failed, and dropping it
/// kills the program.
pub(crate) struct Program {
    name: &'static str,
    child: Child,
}

impl Program {
    /// Starts the program.
    pub fn start(name: &'static str, args: &[String], input: Stdio) -> io::Result<Program> {
        Program::spawn(name, Command::new(name).args(args).stdin(input))
    }

    /// Starts a program that reads `input` as the file's owner. That may be a service, which must
    /// not be able to feed a parser that runs as root.
    pub fn start_as_owner(name: &'static str, args: &[&str], input: File) -> io::Result<Program> {
        let metadata = input.metadata()?;
        let mut command = Command::new(name);
        if nix::unistd::geteuid().is_root() && metadata.uid() != 0 {
            command.uid(metadata.uid()).gid(metadata.gid());
        }

        Program::spawn(name, command.args(args).stdin(input))
    }

    fn spawn(name: &'static str, command: &mut Command) -> io::Result<Program> {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let child = child
            .map_err(|error| io::Error::other(format!("cannot run {name}: {}", error.kind())))?;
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
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_another_account_is_not_parsed_as_root() {
        let file = tempfile::tempfile().unwrap();
        if nix::unistd::geteuid().is_root() {
            std::os::unix::fs::fchown(&file, Some(65534), Some(65534)).unwrap();
        }
        let owner = file.metadata().unwrap().uid();

        let output =
            io::read_to_string(Program::start_as_owner("id", &["-u"], file).unwrap()).unwrap();
        assert_eq!(output.trim(), owner.to_string());
    }
}
