//! From a [`Program`] to what the keeper executes: the file is searched, names of users and groups become
//! numbers, directories are made. And back: from the step that failed to an error a person understands.

use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Uid};
use woodward_keeper::image::{self, Ids, Image, Step};
use woodward_keeper::wire::KILLED_ON_ENTRY;

use super::{Program, SpawnError};
use crate::diagnostic::encoding;
use crate::input;
use crate::plan::accounts::{self, User};
use crate::plan::programs::{self, DEFAULT_PATH, Executor, Missing, Stat};
use crate::plan::{Bound, Identity, Resource, Stdin};

/// Returns the directories in which the program is searched.
pub(super) fn search_path(program: &Program) -> &str {
    program.environment.iter().find(|(name, _)| name == "PATH").map_or(DEFAULT_PATH, |(_, value)| value)
}

/// Returns the file to execute, as its user finds it. A name with a slash is returned as written. `None`: `stat` got no
/// answer from a file system.
pub(super) fn search(program: &Program, stat: Stat) -> Result<Option<PathBuf>, SpawnError> {
    let name = program.command.first().map_or("", String::as_str);
    if name.contains('/') {
        return Ok(Some(encoding::to_path(name)));
    }
    let path = search_path(program);
    let base = program.working_directory.as_deref().unwrap_or(Path::new(""));
    let ids = if program.identity.user.is_some() { ids(&program.identity)? } else { None };
    let by = ids.map(|ids| Executor { uid: ids.uid, groups: ids.groups });
    let found = programs::search_with(name, path, base, by.as_ref(), stat).ok();
    found.transpose().map_err(|missing| match missing {
        Missing::Refused => SpawnError::NotExecutable { program: name.to_owned() },
        Missing::Unknown => {
            SpawnError::NotFound { program: name.to_owned(), searched: format!("PATH ({path})") }
        }
    })
}

/// Variables by name and value, as bytes.
pub(super) type Variables<'a> = Vec<(&'a [u8], &'a [u8])>;

/// Everything but the descriptors. Variables whose texts are the bytes that the program is given are beside the image: most of
/// them, and there may be many.
pub(super) fn image<'a>(program: &'a Program, file: &Path) -> Result<(Image, Variables<'a>), SpawnError> {
    let identity = &program.identity;
    let variable = |(name, value): &(String, String)| encoding::into_bytes([name, "=", value].concat());
    let login = login(identity, &program.environment)?;
    let is_plain =
        |(name, value): &&(String, String)| !encoding::has_raw_bytes(name) && !encoding::has_raw_bytes(value);
    let (plain, others): (Vec<_>, Vec<_>) = program.environment.iter().partition(is_plain);
    let plain = plain.into_iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let image = Image {
        program: file.as_os_str().as_bytes().to_vec(),
        arguments: program.command.iter().map(|word| encoding::to_bytes(word)).collect(),
        environment: others.into_iter().chain(&login).map(variable).collect(),
        directory: program.working_directory.as_ref().map(|d| d.as_os_str().as_bytes().to_vec()),
        stdin: match program.stdin {
            Stdin::Null => image::Stdin::Null,
            Stdin::Open => image::Stdin::Open,
            Stdin::Inherit => image::Stdin::Inherit,
        },
        ids: ids(identity)?,
        umask: identity.umask,
        nice: identity.nice,
        oom_score_adjust: identity.oom_score_adjust,
        limits: identity.limits.iter().map(|limit| attainable(&program.path, *limit)).collect(),
        bound: program.bound != Bound::No,
    };
    Ok((image, plain.collect()))
}

/// What a login of the user would set, as systemd and docker have it: a number that nobody has is at home in `/`, and a
/// shell that lets nobody in is none. What the tree says goes before it.
fn login(identity: &Identity, given: &[(String, String)]) -> Result<Vec<(String, String)>, SpawnError> {
    let Some(written) = &identity.user else { return Ok(Vec::new()) };
    let user = find_user(written)?;
    let login = accounts::login(user.uid)
        .map_err(|source| SpawnError::Step { step: format!("user {written}"), source })?;
    let (home, shell) = login.map_or_else(Default::default, |login| (login.home, login.shell));
    let home = if home.is_empty() { "/".to_owned() } else { home };
    let name = if user.name.is_empty() { written.clone() } else { user.name };
    let lets_in = !shell.is_empty() && !shell.ends_with("/nologin") && !shell.ends_with("/false");
    let all = [
        ("HOME", Some(home)),
        ("LOGNAME", Some(name.clone())),
        ("PATH", Some(DEFAULT_PATH.to_owned())),
        ("SHELL", Some(shell).filter(|_| lets_in)),
        ("USER", Some(name)),
    ];
    let missing = all.into_iter().filter(|(name, _)| !given.iter().any(|(given, _)| given == name));
    Ok(missing.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

/// `None`: those of the keeper.
pub(super) fn ids(identity: &Identity) -> Result<Option<Ids>, SpawnError> {
    let Identity { user, group, supplementary_groups, .. } = identity;
    if user.is_none() && group.is_none() && supplementary_groups.is_empty() {
        return Ok(None);
    }
    let user = user.as_deref().map(find_user).transpose()?;
    let own = (Uid::effective().as_raw(), Gid::effective().as_raw());
    let uid = user.as_ref().map_or(own.0, |u| u.uid);
    let gid = match (group.as_deref(), &user) {
        (Some(name), _) => find_group(name)?,
        (None, Some(user)) => user.gid,
        (None, None) => own.1,
    };
    let mut groups = match &user {
        Some(user) if !user.name.is_empty() => accounts::groups_of(&user.name, gid)
            .map_err(|source| SpawnError::Step { step: format!("groups of user {}", user.name), source })?,
        _ => vec![gid],
    };
    for name in supplementary_groups {
        groups.push(find_group(name)?);
    }
    if own.0 != 0 && (uid, gid) == own && supplementary_groups.is_empty() {
        // It is what it shall be, and may not ask for it.
        return Ok(None);
    }
    Ok(Some(Ids { uid, gid, groups }))
}

/// The numbers of a user, by name or number, and of its group.
pub fn user_numbers(text: &str) -> Result<(u32, u32), SpawnError> {
    find_user(text).map(|user| (user.uid, user.gid))
}

/// The number of a group, by name or number.
pub fn group_number(text: &str) -> Result<u32, SpawnError> {
    find_group(text)
}

/// A number nobody has is a user without a name, whose group has the same number.
fn find_user(text: &str) -> Result<User, SpawnError> {
    let number: Option<u32> = text.parse().ok();
    let found = number.map_or_else(|| accounts::user(text), accounts::user_numbered);
    match (found, number) {
        (Ok(Some(user)), _) => Ok(user),
        (Ok(None), Some(number)) => Ok(User { name: String::new(), uid: number, gid: number }),
        (Ok(None), None) => Err(SpawnError::NoUser(text.to_owned())),
        (Err(source), _) => Err(SpawnError::Step { step: format!("user {text}"), source }),
    }
}

fn find_group(text: &str) -> Result<u32, SpawnError> {
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    match accounts::group(text) {
        Ok(Some(group)) => Ok(group),
        Ok(None) => Err(SpawnError::NoGroup(text.to_owned())),
        Err(source) => Err(SpawnError::Step { step: format!("group {text}"), source }),
    }
}

/// Makes the directories that are missing, owned by the user.
pub fn make_directories(directories: &[PathBuf], identity: &Identity) -> Result<(), SpawnError> {
    for directory in directories.iter().filter(|d| !d.is_dir()) {
        let step = |source| SpawnError::Step { step: format!("directory {}", directory.display()), source };
        // Before it is made: one that is there is left as it is, so that it would stay root's when the user is known.
        let ids = ids(identity)?;
        if let (Some(_), Some(above)) = (&ids, directory.parent()) {
            make_way(above).map_err(step)?;
        }
        fs::DirBuilder::new().recursive(true).mode(0o755).create(directory).map_err(step)?;
        if let Some(ids) = ids {
            std::os::unix::fs::chown(directory, Some(ids.uid), Some(ids.gid)).map_err(step)?;
        }
    }
    Ok(())
}

/// Makes a directory, and those above it, that everybody may enter: who has to get there is somebody else, whatever the mask of
/// this process keeps from others. One that is there is left as it is.
pub(super) fn make_way(directory: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    for dir in missing.into_iter().rev() {
        match fs::create_dir(dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists || !dir.is_dir() => return Err(e),
            Err(_) => {}
            Ok(()) => {
                let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
                let made = fs::File::options().read(true).custom_flags(flags).open(dir)?;
                made.set_permissions(fs::Permissions::from_mode(0o755))?;
            }
        }
    }
    Ok(())
}

/// A limit as far as it can be had here. Above the hard one only root may go, in a container often not even root; and nobody
/// has more files than `fs.nr_open`.
fn attainable(path: &str, (what, soft, hard): (Resource, u64, u64)) -> (u32, u64, u64) {
    let resource = number(what);
    let Some(own) = exchange_limit(resource, None) else { return (resource, soft, hard) };
    // What may be raised here may be raised in the child. Back down everybody may go.
    let can_be_had = |hard: u64| {
        hard <= own.rlim_max || {
            let raised = exchange_limit(resource, Some(libc::rlimit { rlim_max: hard, ..own })).is_some();
            exchange_limit(resource, Some(own));
            raised
        }
    };
    if can_be_had(hard) {
        return (resource, soft, hard);
    }
    let files = fs::read_to_string("/proc/sys/fs/nr_open").ok().filter(|_| what == Resource::Nofile);
    let files =
        files.and_then(|text| text.trim().parse().ok()).filter(|most| *most < hard && can_be_had(*most));
    let most = files.unwrap_or(own.rlim_max);
    tracing::warn!(child = path, limit = ?what, wanted = hard, most, "a limit is above the maximum allowed here; using the maximum");
    (resource, soft.min(most), most)
}

/// The limit of this process, which then has another one if that is given; `None`: it may not.
fn exchange_limit(resource: u32, new: Option<libc::rlimit>) -> Option<libc::rlimit> {
    let mut old = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    let new = new.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: one struct is read, if there is one, the other written, and both live until it returns.
    let done = unsafe { libc::prlimit(0, resource as _, new, &raw mut old) };
    (done == 0).then_some(old)
}

/// musl has signed numbers for them.
#[allow(clippy::unnecessary_cast, reason = "not with every C library")]
fn number(resource: Resource) -> u32 {
    let number = match resource {
        Resource::As => libc::RLIMIT_AS,
        Resource::Core => libc::RLIMIT_CORE,
        Resource::Cpu => libc::RLIMIT_CPU,
        Resource::Data => libc::RLIMIT_DATA,
        Resource::Fsize => libc::RLIMIT_FSIZE,
        Resource::Locks => libc::RLIMIT_LOCKS,
        Resource::Memlock => libc::RLIMIT_MEMLOCK,
        Resource::Msgqueue => libc::RLIMIT_MSGQUEUE,
        Resource::Nice => libc::RLIMIT_NICE,
        Resource::Nofile => libc::RLIMIT_NOFILE,
        Resource::Nproc => libc::RLIMIT_NPROC,
        Resource::Rss => libc::RLIMIT_RSS,
        Resource::Rtprio => libc::RLIMIT_RTPRIO,
        Resource::Rttime => libc::RLIMIT_RTTIME,
        Resource::Sigpending => libc::RLIMIT_SIGPENDING,
        Resource::Stack => libc::RLIMIT_STACK,
    };
    number as u32
}

/// What a start under way executes, as far as its error may name it. The whole program is larger than any piece that a service
/// keeps: when thousands start at once, each would leave a hole that nothing fills.
pub(super) struct Attempt {
    name: Box<str>,
    file: Box<Path>,
    directory: Option<Box<Path>>,
    /// What it says of these; `None`: nothing.
    identity: Option<Box<Names>>,
}

struct Names {
    user: Option<String>,
    group: Option<String>,
    nice: Option<i32>,
}

impl Attempt {
    pub fn new(program: &Program, file: PathBuf) -> Attempt {
        let Identity { user, group, nice, .. } = &program.identity;
        let is_said = user.is_some() || group.is_some() || nice.is_some();
        let names = || Box::new(Names { user: user.clone(), group: group.clone(), nice: *nice });
        Attempt {
            name: program.command.first().map_or("", String::as_str).into(),
            file: file.into(),
            directory: program.working_directory.as_deref().map(Into::into),
            identity: is_said.then(names),
        }
    }
}

/// The keeper says at which step it ended, and with which errno.
pub(super) fn explain(attempt: &Attempt, step: u8, errno: i32) -> SpawnError {
    let source = io::Error::from_raw_os_error(errno);
    let name = attempt.name.to_string();
    let identity = attempt.identity.as_deref().unwrap_or(&Names { user: None, group: None, nice: None });
    let directory = attempt.directory.as_deref().unwrap_or(Path::new("."));
    let at =
        |what: &str, value: &Option<String>| format!("{what} {}", value.as_deref().unwrap_or("of woodward"));
    let step = match Step::from_number(step) {
        Some(Step::Lease) => {
            return SpawnError::NoRight;
        }
        Some(Step::Execute) => {
            let whole = directory.join(&attempt.file);
            match (errno, (errno == libc::ENOENT).then(|| interpreter(&whole)).flatten()) {
                (_, Some(interpreter)) => {
                    return SpawnError::NoInterpreter { program: name, interpreter };
                }
                (libc::ENOENT | libc::ENOTDIR, _) => {
                    let searched = whole.parent().unwrap_or(Path::new("/")).display().to_string();
                    return SpawnError::NotFound { program: name, searched };
                }
                (libc::EACCES, _) => return SpawnError::NotExecutable { program: name },
                _ => name,
            }
        }
        Some(Step::Directory) => format!("working directory {}", directory.display()),
        Some(Step::User) => at("user", &identity.user),
        Some(Step::Group) => at("group", &identity.group),
        Some(Step::Groups) => at("groups of user", &identity.user),
        Some(Step::Limits) => "limits".to_owned(),
        Some(Step::Nice) => format!("nice {}", identity.nice.unwrap_or(0)),
        Some(Step::Cgroup) if errno == KILLED_ON_ENTRY => {
            let source = io::Error::other("the new process was killed before it started");
            return SpawnError::Step { step: "cgroup".to_owned(), source };
        }
        Some(Step::Cgroup) => "cgroup".to_owned(),
        Some(Step::Session) => "session".to_owned(),
        Some(Step::Descriptors) => "descriptors".to_owned(),
        Some(Step::Clone) => "new process".to_owned(),
        Some(Step::Prepare) | None => "preparations".to_owned(),
    };
    SpawnError::Step { step, source }
}

/// From the first line of a script, or the loader an ELF file asks for.
fn interpreter(file: &Path) -> Option<String> {
    let start = input::peek(file, 4096)?;
    match start.strip_prefix(b"#!") {
        Some(rest) => {
            let line = std::str::from_utf8(rest.split(|&byte| byte == b'\n').next()?).ok()?;
            let name = line.split([' ', '\t']).find(|word| !word.is_empty())?;
            // The kernel takes it for a part of the name.
            Some(name.replace('\r', "\\r (the file has Windows line endings)"))
        }
        None if start.starts_with(b"\x7fELF") => {
            let text = start
                .split(|&b| b == 0)
                .find(|t| t.starts_with(b"/") && t.windows(3).any(|w| w == b"ld-"))?;
            Some(String::from_utf8_lossy(text).into_owned())
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_above_what_can_be_had_is_the_most_there_is() {
        // No kernel gives anybody so many files.
        let (resource, soft, hard) = attainable("t/a", (Resource::Nofile, 1 << 40, 1 << 40));
        let own = exchange_limit(resource, None).expect("its own");
        assert!(soft == hard && hard >= own.rlim_max && hard < 1 << 40, "{soft}:{hard}");
        let lower = (Resource::Nofile, own.rlim_cur / 2, own.rlim_max);
        assert_eq!(attainable("t/a", lower), (resource, lower.1, lower.2));
        assert_eq!(exchange_limit(resource, None).expect("its own").rlim_max, own.rlim_max);
    }

    #[test]
    fn a_directory_is_not_made_for_a_user_who_is_not_known_yet() {
        let bed = tempfile::tempdir().expect("a directory");
        let data = [bed.path().join("data")];
        let identity = Identity { user: Some("nobody-of-this-name".to_owned()), ..Identity::default() };
        let made = make_directories(&data, &identity);
        assert!(matches!(made, Err(SpawnError::NoUser(_))), "{made:?}");
        assert!(!data[0].exists(), "it would be there, and root's, when the user is known");
    }

    #[test]
    fn the_way_to_a_directory_is_open_whatever_the_mask_is() {
        let bed = tempfile::tempdir().expect("a directory");
        let way = bed.path().join("srv/app");
        let made = std::thread::scope(|scope| {
            let masked = scope.spawn(|| {
                // SAFETY: plain calls; the mask is this thread's alone, or stays as it is.
                unsafe {
                    if libc::unshare(libc::CLONE_FS) == 0 {
                        libc::umask(0o077);
                    }
                }
                make_way(&way)
            });
            masked.join().expect("no panic")
        });
        made.expect("made");
        let mode = |dir: &Path| fs::metadata(dir).expect("it is there").permissions().mode() & 0o777;
        assert_eq!([mode(&way), mode(&bed.path().join("srv"))], [0o755; 2]);
    }

    #[test]
    fn an_interpreter_is_named_as_the_kernel_looks_for_it() {
        let bed = tempfile::tempdir().expect("a directory");
        let script = bed.path().join("script");
        for (text, expected) in [
            ("#!/bin/sh -e\necho", "/bin/sh"),
            ("#! /usr/bin/env python3\r\n", "/usr/bin/env"),
            ("#!/bin/sh\r\necho\r\n", "/bin/sh\\r (the file has Windows line endings)"),
        ] {
            fs::write(&script, text).expect("written");
            assert_eq!(interpreter(&script).as_deref(), Some(expected));
        }
    }
}
