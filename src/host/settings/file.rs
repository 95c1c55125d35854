//! Reads settings files and the files that settings name. No such file can block the caller
//! forever, and text may be in UTF-8, or in UTF-16 with a byte order mark.

use std::io;
use std::path::Path;
use std::time::Duration;

use woodward_model::safe_path;
use woodward_model::util::input::{self, READ_TIMEOUT, Silence, limits};
use woodward_model::util::values::encoding;

/// Reads a file and decodes it as text.
pub fn text(file: &Path) -> io::Result<String> {
    encoding::decode(&read(file)?).map_err(io::Error::other)
}

/// Reads the bytes of a file, subject to the size limit and the read timeout.
pub fn read(file: &Path) -> io::Result<Vec<u8>> {
    read_within(file, READ_TIMEOUT)
}

fn read_within(file: &Path, timeout: Duration) -> io::Result<Vec<u8>> {
    input::read_through(safe_path::open_input, file, limits::FILE_SIZE, timeout, Silence::Fail)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::ErrorKind;

    use nix::sys::stat::Mode;

    use super::*;

    #[test]
    fn a_pipe_is_read_completely_and_times_out_without_a_writer() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).expect("a pipe can be made");
        let error =
            read_within(&pipe, Duration::from_millis(200)).expect_err("the pipe has no writer");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        let writes = std::thread::spawn({
            let pipe = pipe.clone();
            move || fs::write(pipe, "ana admin -\n".repeat(10_000))
        });
        let text = read_within(&pipe, Duration::from_secs(600)).expect("it is written");
        assert_eq!(text.len(), 120_000);
        writes.join().expect("it ends").expect("it can write");
    }

    #[test]
    fn a_huge_or_endless_file_is_rejected() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        file.as_file().set_len(1 << 40).expect("it takes no room");
        for endless in [file.path(), Path::new("/dev/zero")] {
            assert_eq!(read(endless).expect_err("it is too much").kind(), ErrorKind::FileTooLarge);
        }
    }
}
