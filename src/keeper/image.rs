//! The *image* of a process: its program, arguments, environment and settings in one buffer. The
//! daemon encodes it, so the keeper only checks bounds and turns offsets into pointers.
//!
//! ```text
//! header   u64 offsets of the argv and environment strings   limits   groups   NUL-terminated strings
//! ```
//!
//! All offsets are relative to the start of the image. The last byte is zero, so every offset
//! within the image points to a NUL-terminated string.

/// The maximum size of an image in bytes, including the extra environment variables of a start and
/// the pointer arrays.
pub const MAX_IMAGE: usize = 1 << 20;

/// A description of the process to start, before it is encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The path of the program. `PATH` is not searched.
    pub program: Vec<u8>,
    /// The arguments, starting with `argv[0]`.
    pub arguments: Vec<Vec<u8>>,
    /// The environment, as `NAME=value` strings.
    pub environment: Vec<Vec<u8>>,
    /// The working directory.
    pub directory: Option<Vec<u8>>,
    /// Whether the directory is entered before the change of user, instead of after it.
    pub enters_directory_first: bool,
    /// The source of standard input.
    pub stdin: Stdin,
    /// The user and groups to run as, or `None` to keep the keeper's.
    pub ids: Option<Ids>,
    /// The file mode creation mask.
    pub umask: Option<u32>,
    /// The nice value.
    pub nice: Option<i32>,
    /// The `oom_score_adj` value, which is written after the exec.
    pub oom_score_adjust: Option<i32>,
    /// The resource limits, each as its `RLIMIT_*` number, soft limit and hard limit.
    pub limits: Vec<(u32, u64, u64)>,
    /// Whether the process belongs to a failover group. It may then run only while the lease is
    /// valid, and it is killed if the keeper dies.
    pub bound: bool,
}

/// The source of a process's standard input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stdin {
    /// `/dev/null`.
    #[default]
    Null,
    /// A pipe that never delivers data and never reaches end of file.
    Open,
    /// The keeper's own standard input. If no output is given, as for the daemon, stdout and stderr
    /// are inherited too.
    Inherit,
}

/// The user and groups that a process runs as.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ids {
    /// The user ID.
    pub uid: u32,
    /// The primary group ID.
    pub gid: u32,
    /// The supplementary group IDs.
    pub groups: Vec<u32>,
}

/// A step in starting a process. A failed start reports the step that failed.
///
/// Add a new step at the end, and to `ALL`. The numbers are stored in the saved process table,
/// which the next version reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Step {
    /// Loading the image and reserving a starter slot, in the keeper.
    Prepare = 1,
    /// Creating the process.
    Clone,
    /// Entering the cgroup.
    Cgroup,
    /// Creating a new session.
    Session,
    /// Setting up the file descriptors.
    Descriptors,
    /// Setting the resource limits.
    Limits,
    /// Setting the nice value.
    Nice,
    /// Setting the supplementary groups.
    Groups,
    /// Setting the group ID.
    Group,
    /// Setting the user ID.
    User,
    /// Changing to the working directory.
    Directory,
    /// Executing the program.
    Execute,
    /// Checking the lease. Fails if the failover group's term has ended, the group is not bound to
    /// a term, or the keeper has died.
    Lease,
}

impl Step {
    const ALL: [Step; 13] = [
        Step::Prepare,
        Step::Clone,
        Step::Cgroup,
        Step::Session,
        Step::Descriptors,
        Step::Limits,
        Step::Nice,
        Step::Groups,
        Step::Group,
        Step::User,
        Step::Directory,
        Step::Execute,
        Step::Lease,
    ];

    /// Returns the step with this number, as it appears in a report.
    pub fn from_number(number: u8) -> Option<Step> {
        Step::ALL.into_iter().find(|&s| s as u8 == number)
    }
}

/// The header of an image. Its size must be a multiple of eight bytes to keep the limits aligned,
/// so add fields in pairs.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    pub version: u32,
    pub flags: u32,
    pub program: u32,
    pub directory: u32,
    pub arguments: u32,
    pub environment: u32,
    pub limits: u32,
    pub groups: u32,
    pub uid: u32,
    pub gid: u32,
    pub umask: u32,
    pub nice: i32,
    pub oom_score_adjust: i32,
    pub stdin: u32,
}

pub(crate) const HEADER_SIZE: usize = size_of::<Header>();
const _: () = assert!(HEADER_SIZE.is_multiple_of(8));

pub(crate) const HAS_DIRECTORY: u32 = 1;
pub(crate) const HAS_IDS: u32 = 2;
pub(crate) const HAS_UMASK: u32 = 4;
pub(crate) const HAS_NICE: u32 = 8;
pub(crate) const HAS_OOM: u32 = 16;
pub(crate) const BOUND: u32 = 32;
pub(crate) const DIRECTORY_FIRST: u32 = 64;

const VERSION: u32 = 1;

/// A resource limit as it is encoded in an image.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limit {
    pub resource: u64,
    pub soft: u64,
    pub hard: u64,
}

impl Image {
    /// Encodes the image for the keeper. A string that contains a NUL byte is cut off there.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(std::iter::empty())
    }

    /// Like [`Image::encode`], with more environment variables. They are given as names and values,
    /// so that the caller need not allocate a string for each.
    pub fn encode_with<'a>(
        &self,
        more: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) -> Vec<u8> {
        // A generic function is compiled with its caller's optimization level, which is for size in
        // the daemon.
        self.encode_with_slice(&more.collect::<Vec<_>>())
    }

    fn encode_with_slice(&self, more: &[(&[u8], &[u8])]) -> Vec<u8> {
        let more = more.iter().copied();
        let mut head = Header { version: VERSION, ..Header::default() };
        head.arguments = self.arguments.len() as u32;
        let variables = self.environment.len() + more.len();
        head.environment = variables as u32;
        head.limits = self.limits.len() as u32;
        head.stdin = self.stdin as u32;
        let ids = self.ids.clone().unwrap_or_default();
        head.groups = ids.groups.len() as u32;
        head.uid = ids.uid;
        head.gid = ids.gid;
        let tables = HEADER_SIZE
            + 8 * (self.arguments.len() + variables)
            + size_of::<Limit>() * self.limits.len()
            + 4 * ids.groups.len();

        let single = || [&self.program].into_iter().chain(&self.directory);
        let lists = || self.arguments.iter().chain(&self.environment);
        let mut end = tables;
        let mut reserve = |length: usize| {
            let at = end as u32;
            end += length + 1;
            at
        };
        head.program = reserve(self.program.len());
        if let Some(directory) = &self.directory {
            head.flags |= HAS_DIRECTORY;
            head.directory = reserve(directory.len());
        }
        if self.enters_directory_first {
            head.flags |= DIRECTORY_FIRST;
        }
        if self.ids.is_some() {
            head.flags |= HAS_IDS;
        }
        if self.bound {
            head.flags |= BOUND;
        }
        if let Some(umask) = self.umask {
            head.flags |= HAS_UMASK;
            head.umask = umask;
        }
        if let Some(nice) = self.nice {
            head.flags |= HAS_NICE;
            head.nice = nice;
        }
        if let Some(adjust) = self.oom_score_adjust {
            head.flags |= HAS_OOM;
            head.oom_score_adjust = adjust;
        }

        let length = |(name, value): (&[u8], &[u8])| name.len() + 1 + value.len();
        let strings = single().chain(lists()).map(|text| text.len() + 1).sum::<usize>();
        let mut bytes = Vec::with_capacity(
            tables + strings + more.clone().map(|v| length(v) + 1).sum::<usize>(),
        );
        let fields = [head.version, head.flags, head.program, head.directory, head.arguments];
        let rest = [head.environment, head.limits, head.groups, head.uid, head.gid, head.umask];
        for f in fields.iter().chain(&rest) {
            bytes.extend_from_slice(&f.to_ne_bytes());
        }
        bytes.extend_from_slice(&head.nice.to_ne_bytes());
        bytes.extend_from_slice(&head.oom_score_adjust.to_ne_bytes());
        bytes.extend_from_slice(&head.stdin.to_ne_bytes());
        for length in lists().map(Vec::len).chain(more.clone().map(length)) {
            bytes.extend_from_slice(&u64::from(reserve(length)).to_ne_bytes());
        }
        for &(resource, soft, hard) in &self.limits {
            for n in &[u64::from(resource), soft, hard] {
                bytes.extend_from_slice(&n.to_ne_bytes());
            }
        }
        for g in &ids.groups {
            bytes.extend_from_slice(&g.to_ne_bytes());
        }
        for text in single().chain(lists()) {
            bytes.extend_from_slice(text);
            bytes.push(0);
        }
        for (name, value) in more {
            for piece in &[name, b"=", value, &[0]] {
                bytes.extend_from_slice(piece);
            }
        }
        bytes
    }
}

/// A validated image: every offset is within the buffer and points to a NUL-terminated string.
#[derive(Clone, Copy)]
pub(crate) struct ValidImage<'a> {
    pub head: Header,
    pub bytes: &'a [u8],
}

impl<'a> ValidImage<'a> {
    /// Validates `bytes`, and returns `None` if they are not a valid image.
    pub fn new(bytes: &'a [u8]) -> Option<ValidImage<'a>> {
        let word =
            |i: usize| Some(u32::from_ne_bytes(bytes.get(4 * i..4 * i + 4)?.try_into().ok()?));
        let head = Header {
            version: word(0)?,
            flags: word(1)?,
            program: word(2)?,
            directory: word(3)?,
            arguments: word(4)?,
            environment: word(5)?,
            limits: word(6)?,
            groups: word(7)?,
            uid: word(8)?,
            gid: word(9)?,
            umask: word(10)?,
            nice: word(11)? as i32,
            oom_score_adjust: word(12)? as i32,
            stdin: word(13)?,
        };

        let checked = ValidImage { head, bytes };
        let within = |offset: u64| offset < bytes.len() as u64;
        let fits = head.version == VERSION
            && bytes.last() == Some(&0)
            && [head.arguments, head.environment, head.limits, head.groups]
                .iter()
                .all(|&n| n < 1 << 16)
            && checked.groups_at() + 4 * head.groups as usize <= bytes.len()
            && head.arguments >= 1
            && head.stdin <= 2
            && within(u64::from(head.program))
            && within(u64::from(head.directory))
            && checked.strings().all(within);
        fits.then_some(checked)
    }

    /// Returns the offsets of the arguments, followed by those of the environment variables.
    pub fn strings(self) -> impl Iterator<Item = u64> + 'a {
        let table = &self.bytes[HEADER_SIZE..self.limits_at()];
        table.as_chunks::<8>().0.iter().map(|bytes| u64::from_ne_bytes(*bytes))
    }

    /// Returns the offset of the resource limits.
    pub fn limits_at(self) -> usize {
        HEADER_SIZE + 8 * (self.head.arguments as usize + self.head.environment as usize)
    }

    /// Returns the offset of the supplementary groups.
    pub fn groups_at(self) -> usize {
        self.limits_at() + size_of::<Limit>() * self.head.limits as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> Image {
        Image {
            program: b"/bin/true".to_vec(),
            arguments: vec![b"true".to_vec(), b"".to_vec()],
            environment: vec![b"A=1".to_vec()],
            directory: Some(b"/".to_vec()),
            ids: Some(Ids { uid: 1, gid: 2, groups: vec![3, 4] }),
            limits: vec![(7, 8, 9)],
            ..Image::default()
        }
    }

    #[test]
    fn encoded_offsets_point_to_the_right_strings() {
        let bytes = image().encode_with([(b"B".as_slice(), b"two".as_slice())].into_iter());
        let checked = ValidImage::new(&bytes).unwrap();
        let text = |offset: u64| {
            let rest = &bytes[offset as usize..];
            rest[..rest.iter().position(|&b| b == 0).unwrap()].to_vec()
        };
        let texts: Vec<_> = checked.strings().map(text).collect();
        assert_eq!(texts, [b"true".to_vec(), b"".to_vec(), b"A=1".to_vec(), b"B=two".to_vec()]);
        assert_eq!(text(u64::from(checked.head.program)), b"/bin/true");
        assert_eq!(text(u64::from(checked.head.directory)), b"/");
        assert_eq!(bytes[checked.limits_at()], 7);
        assert_eq!(bytes[checked.groups_at()], 3);
    }

    #[test]
    fn an_image_that_points_outside_itself_is_refused() {
        let good = image().encode();
        for at in 0..good.len() {
            for value in [0, 0x7f, 0xff] {
                let mut bad = good.clone();
                bad[at] = value;
                if let Some(checked) = ValidImage::new(&bad) {
                    assert!(checked.strings().all(|o| o < bad.len() as u64));
                }
            }
            assert!(
                ValidImage::new(&good[..at]).is_none_or(|c| c.strings().all(|o| o < at as u64))
            );
        }
    }
}
