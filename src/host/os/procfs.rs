//! Reads `/proc`.
//!
//! A process can exit at any moment, and `hidepid` hides those of other users, so most functions
//! return nothing instead of an error. Names and arguments need not be UTF-8.
//!
//! The keeper has its own reader, because it depends only on libc.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use woodward_model::util::process_status::ProcessStatus;
use woodward_model::util::values::encoding;

/// Opens a file below `/proc`, such as `net/unix`.
pub(crate) fn open(file: impl AsRef<Path>) -> io::Result<File> {
    File::open(Path::new("/proc").join(file))
}

/// Reads a file below `/proc`.
pub fn read(file: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    // These files report no size, so `fs::read` would need six reads. That matters because every
    // TCP health check comes here.
    let mut bytes = Vec::with_capacity(1024);
    open(file)?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the text of a file below `/proc`, such as `sys/kernel/pid_max`, without its final
/// newline. Invalid UTF-8 is replaced.
pub fn text(file: impl AsRef<Path>) -> Option<String> {
    let bytes = read(file).ok()?;
    Some(String::from_utf8_lossy(bytes.strip_suffix(b"\n").unwrap_or(&bytes)).into_owned())
}

/// Lists all processes.
pub fn pids() -> io::Result<impl Iterator<Item = i32>> {
    numbered_entries(PathBuf::from("/proc"))
}

fn numbered_entries(directory: PathBuf) -> io::Result<impl Iterator<Item = i32>> {
    let entries = fs::read_dir(directory)?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()))
}

/// Removes the suffix that Linux appends to the link of a file that was deleted or replaced.
pub(crate) fn without_deleted_suffix(link: &Path) -> &Path {
    let bytes = link.as_os_str().as_bytes();
    Path::new(OsStr::from_bytes(bytes.strip_suffix(b" (deleted)").unwrap_or(bytes)))
}

/// The directory of a process in `/proc`. `None` stands for `self`.
#[derive(Clone, Copy)]
pub struct Process(Option<i32>);

/// This process.
pub const OWN: Process = Process(None);

/// Returns the process with this PID.
pub fn of(pid: i32) -> Process {
    Process(Some(pid))
}

impl Process {
    /// Returns the absolute path of one of its files.
    pub fn path(self, file: &str) -> PathBuf {
        match self.0 {
            Some(pid) => format!("/proc/{pid}/{file}").into(),
            None => format!("/proc/self/{file}").into(),
        }
    }

    pub(crate) fn open(self, file: &str) -> io::Result<File> {
        open(self.path(file))
    }

    pub fn read(self, file: &str) -> io::Result<Vec<u8>> {
        read(self.path(file))
    }

    /// Returns the text of a file, which is empty if the process does not exist. Any other error,
    /// such as a lack of descriptors, proves nothing about the process.
    fn text_unless_gone(self, file: &str) -> io::Result<String> {
        match self.read(file) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {
                Ok(String::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the target of a link, such as `cwd`.
    pub fn link(self, file: &str) -> Option<PathBuf> {
        fs::read_link(self.path(file)).ok()
    }

    /// Returns the device and the inode that a link leads to, such as `root` or `ns/pid`.
    pub fn inode(self, file: &str) -> Option<(u64, u64)> {
        fs::metadata(self.path(file)).ok().map(|target| (target.dev(), target.ino()))
    }

    /// Returns whether its root directory differs from that of this process. It is `false` if the
    /// process cannot be inspected.
    pub fn has_other_root(self) -> bool {
        let own = fs::metadata("/").ok().map(|root| (root.dev(), root.ino()));
        self.inode("root").is_some_and(|root| Some(root) != own)
    }

    /// Returns its name, which Linux cuts off after 15 bytes. Invalid UTF-8 is replaced.
    pub(crate) fn name(self) -> Option<String> {
        text(self.path("comm"))
    }

    pub fn has_name(self, name: &str) -> bool {
        self.name().is_some_and(|own| own == name)
    }

    /// Returns its arguments, starting with the program. A zombie has none. Bytes that are not
    /// UTF-8 are represented as they are in a plan.
    pub fn arguments(self) -> Vec<String> {
        let line = encoding::from_bytes(&self.read("cmdline").unwrap_or_default());
        line.split_terminator('\0').map(str::to_owned).collect()
    }

    /// Returns the path of its executable, even if an upgrade has replaced that file.
    pub fn program(self) -> Option<PathBuf> {
        Some(without_deleted_suffix(&self.link("exe")?).to_owned())
    }

    pub fn status(self) -> ProcessStatus {
        ProcessStatus::read(self.path("status"))
    }

    pub fn cgroups(self) -> Cgroups {
        Cgroups::read(self.path("cgroup"))
    }

    /// Lists the numbers of its descriptors.
    pub(crate) fn descriptors(self) -> Option<impl Iterator<Item = RawFd>> {
        numbered_entries(self.path("fd")).ok()
    }

    /// Lists its descriptors, each with the name of what it refers to.
    pub(crate) fn open_files(self) -> Option<impl Iterator<Item = (RawFd, PathBuf)>> {
        Some(self.descriptors()?.filter_map(move |fd| Some((fd, self.link(&format!("fd/{fd}"))?))))
    }

    pub(in crate::os) fn threads(self) -> Vec<i32> {
        numbered_entries(self.path("task")).into_iter().flatten().collect()
    }

    /// Returns the children of its main thread.
    pub fn children(self) -> Vec<i32> {
        self.try_children().unwrap_or_default()
    }

    /// Like [`Process::children`], but fails if there may be children that cannot be listed.
    pub(in crate::os) fn try_children(self) -> io::Result<Vec<i32>> {
        let main_thread = self.0.unwrap_or_else(|| std::process::id().cast_signed());
        let children = self.text_unless_gone(&format!("task/{main_thread}/children"))?;
        Ok(children.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect())
    }
}

/// The cgroups of a process, one for each hierarchy. There are none if they cannot be read.
pub struct Cgroups(String);

impl Cgroups {
    /// Reads the `cgroup` file of a process or a thread.
    pub(in crate::os) fn read(file: PathBuf) -> Cgroups {
        // With replaced bytes, a path would name another cgroup.
        Cgroups(String::from_utf8(read(file).unwrap_or_default()).unwrap_or_default())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the controllers of each hierarchy, and the path of the cgroup in it. The hierarchy
    /// of cgroup v2 has no controllers.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
    }

    /// Returns the path of the cgroup in the hierarchy of cgroup v2, even if it has been removed.
    pub(in crate::os) fn unified(&self) -> Option<String> {
        let (_, path) = self.entries().find(|(controllers, _)| controllers.is_empty())?;
        Some(path.trim_end_matches(" (deleted)").to_owned())
    }
}

/// The fields of `/proc/PID/stat` after the name. There are none if the process does not exist.
#[derive(Default)]
pub struct Stat(String);

impl Stat {
    /// Reads the fields. A process that cannot be read is treated as if it did not exist.
    pub fn of(pid: i32) -> Stat {
        Stat::read(pid).unwrap_or_default()
    }

    pub(in crate::os) fn read(pid: i32) -> io::Result<Stat> {
        Stat::from_file(pid, "stat")
    }

    pub(in crate::os) fn of_thread(pid: i32, thread: i32) -> io::Result<Stat> {
        Stat::from_file(pid, &format!("task/{thread}/stat"))
    }

    fn from_file(pid: i32, file: &str) -> io::Result<Stat> {
        let text = of(pid).text_unless_gone(file)?;
        Ok(Stat(text.rsplit_once(") ").map_or("", |(_, rest)| rest).to_owned()))
    }

    /// Returns a field by its number in proc_pid_stat(5), where the first one after the name is 3.
    pub(in crate::os) fn field<T: FromStr>(&self, number: usize) -> Option<T> {
        self.0.split_ascii_whitespace().nth(number - 3)?.parse().ok()
    }

    pub(in crate::os) fn state(&self) -> Option<char> {
        self.field(3)
    }

    pub fn parent(&self) -> Option<i32> {
        self.field(4)
    }

    pub fn has_terminal(&self) -> bool {
        self.field::<i32>(7).is_some_and(|device| device != 0)
    }

    pub(in crate::os) fn threads(&self) -> Option<u64> {
        self.field(20)
    }

    /// Returns whether the process has exited. If `main` has called pthread_exit(3), the process
    /// shows as a zombie while its other threads keep running.
    pub fn has_ended(&self) -> bool {
        matches!(self.state(), None | Some('Z' | 'X'))
            && self.threads().is_none_or(|threads| threads <= 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_a_non_utf8_name_can_be_read() {
        // A thread has its own entry in `/proc`, with its own name.
        // SAFETY: the name is a valid C string.
        let thread = unsafe {
            libc::prctl(libc::PR_SET_NAME, c"Gr\xf6\xdfe".as_ptr());
            libc::syscall(libc::SYS_gettid) as i32
        };
        assert!(matches!(Stat::of(thread).state(), Some('R' | 'S')));
        assert!(crate::os::clock::started(thread) > 0);
        assert_eq!(of(thread).name().as_deref(), Some("Gr\u{fffd}\u{fffd}e"));

        let status = of(thread).status();
        assert_eq!(status.users().map(|ids| ids[1]), Some(nix::unistd::geteuid().as_raw()));
        assert!(status.mask("CapBnd").is_some() && status.field("Umask").is_some());
        assert_eq!(status.field("Cap"), None);
    }

    #[test]
    fn a_process_that_does_not_exist_has_no_properties() {
        let absent = of(0);
        assert_eq!((absent.name(), absent.program(), absent.status().users()), (None, None, None));
        assert!(absent.arguments().is_empty() && absent.open_files().is_none());
        assert_eq!(absent.try_children().ok(), Some(Vec::new()));
    }

    #[test]
    fn a_replaced_executable_counts_as_the_same_program() {
        for link in ["/usr/bin/woodward", "/usr/bin/woodward (deleted)"] {
            assert_eq!(without_deleted_suffix(Path::new(link)), Path::new("/usr/bin/woodward"));
        }
    }

    #[test]
    fn a_process_is_alive_if_only_its_main_thread_exited() {
        let of = |state: &str, threads: u8| {
            Stat(format!("{state} 1 7 7 0 -1 4227084 9 0 0 0 5 3 0 0 20 0 {threads} 0 29659 0 0"))
        };
        let ended =
            [("S", 1), ("Z", 2), ("Z", 1)].map(|(state, threads)| of(state, threads).has_ended());
        assert_eq!(ended, [false, false, true]);
        assert!(Stat::default().has_ended(), "it does not exist");
    }
}
