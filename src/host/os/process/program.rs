//! Turns a [`Program`] into the image that the keeper executes: finds the file, resolves user and
//! group names, and creates directories. Also turns a failed start step into a readable error.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use nix::unistd::{Gid, Uid};
use woodward_keeper::image::{self, Ids, Image, Step};
use woodward_keeper::wire::KILLED_ON_ENTRY;
use woodward_model::plan::accounts::{self, User};
use woodward_model::plan::programs::{self, DEFAULT_PATH, Executor, Missing, Stat};
use woodward_model::plan::{Bound, Identity, Resource, Stdin};
use woodward_model::safe_path::{self, Directory, NewDirectories};
use woodward_model::util::fstab::BareMounts;
use woodward_model::util::input;
use woodward_model::util::values::encoding;

use crate::os::{Program, SpawnError, procfs};

/// Returns the directories in which the program is searched.
pub(in crate::os) fn search_path(program: &Program) -> &str {
    program
        .environment
        .iter()
        .find(|(name, _)| name == "PATH")
        .map_or(DEFAULT_PATH, |(_, value)| value)
}

/// Returns the file to execute, searching with the permissions of the service's user. A name with a
/// slash is returned as written. Returns `None` if `stat` got no answer from a file system.
pub(in crate::os) fn search(program: &Program, stat: Stat) -> Result<Option<PathBuf>, SpawnError> {
    let name = program.command.first().map_or("", String::as_str);
    if name.contains('/') {
        return Ok(Some(encoding::to_path(name)));
    }
    let path = search_path(program);
    let base = program.working_directory.as_deref().unwrap_or(Path::new(""));
    let ids = if program.identity.user.is_some() { resolve_ids(&program.identity)? } else { None };
    let by = ids.map(|ids| Executor { uid: ids.uid, groups: ids.groups });
    let found = programs::search_with(name, path, base, by.as_ref(), stat).ok();
    found.transpose().map_err(|missing| match missing {
        Missing::Refused => SpawnError::NotExecutable { program: name.to_owned() },
        Missing::Unknown => {
            SpawnError::NotFound { program: name.to_owned(), searched: format!("PATH ({path})") }
        }
    })
}

/// Environment variables, as the bytes of each name and value.
pub(in crate::os) type Variables<'a> = Vec<(&'a [u8], &'a [u8])>;

/// Builds the image of a program, which has everything but the descriptors. Variables that need no
/// decoding are returned separately to avoid copying them. That is most of them, and there may be
/// many.
pub(in crate::os) fn image<'a>(
    program: &'a Program,
    file: &Path,
) -> Result<(Image, Variables<'a>), SpawnError> {
    let identity = &program.identity;
    let variable =
        |(name, value): &(String, String)| encoding::into_bytes([name, "=", value].concat());
    let login = login_environment(identity, &program.environment)?;

    let mut plain = Vec::with_capacity(program.environment.len());
    let mut others = Vec::new();
    for pair @ (name, value) in program.environment.iter() {
        if encoding::has_raw_bytes(name) || encoding::has_raw_bytes(value) {
            others.push(pair)
        } else {
            plain.push((name.as_bytes(), value.as_bytes()))
        }
    }

    let image = Image {
        program: file.as_os_str().as_bytes().to_vec(),
        arguments: program.command.iter().map(|word| encoding::to_bytes(word)).collect(),
        environment: others.into_iter().chain(&login).map(variable).collect(),
        directory: program.working_directory.as_ref().map(|d| d.as_os_str().as_bytes().to_vec()),
        enters_directory_first: program.enters_directory_first,
        stdin: match program.stdin {
            Stdin::Null => image::Stdin::Null,
            Stdin::Open => image::Stdin::Open,
            Stdin::Inherit => image::Stdin::Inherit,
        },
        ids: resolve_ids(identity)?,
        umask: identity.umask,
        nice: identity.nice,
        oom_score_adjust: identity.oom_score_adjust,
        limits: identity.limits.iter().map(|limit| clamp_limit(&program.path, *limit)).collect(),
        bound: program.bound != Bound::No,
    };
    Ok((image, plain))
}

/// Returns the variables that a login of the user would set, as systemd and Docker do. Variables in
/// `given` take precedence.
///
/// A user without a passwd entry gets `HOME=/`. A shell such as `nologin` does not set `SHELL`.
fn login_environment(
    identity: &Identity,
    given: &[(String, String)],
) -> Result<Vec<(String, String)>, SpawnError> {
    let Some(written) = &identity.user else { return Ok(Vec::new()) };
    if identity.skips_login {
        return Ok(Vec::new());
    }
    let user = find_user(written)?;
    let login = accounts::login(user.uid)
        .map_err(|source| SpawnError::Step { step: format!("user {written}"), source })?;
    let (home, shell) = login.map_or_else(Default::default, |login| (login.home, login.shell));
    let home = if home.is_empty() { "/".to_owned() } else { home };
    let name = if user.name.is_empty() { written.clone() } else { user.name };
    let has_login_shell =
        !shell.is_empty() && !shell.ends_with("/nologin") && !shell.ends_with("/false");
    let all = [
        ("HOME", Some(home)),
        ("LOGNAME", Some(name.clone())),
        ("PATH", Some(DEFAULT_PATH.to_owned())),
        ("SHELL", has_login_shell.then_some(shell)),
        ("USER", Some(name)),
    ];
    let missing = all.into_iter().filter(|(name, _)| !given.iter().any(|(given, _)| given == name));
    Ok(missing.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
}

/// Resolves the user and groups to run as. Returns `None` to keep those of the keeper.
pub(in crate::os) fn resolve_ids(identity: &Identity) -> Result<Option<Ids>, SpawnError> {
    let Identity { user, group, supplementary_groups, .. } = identity;
    if user.is_none() && group.is_none() && supplementary_groups.is_empty() {
        return Ok(None);
    }
    let user = user.as_deref().map(find_user).transpose()?;
    let own_uid = Uid::effective().as_raw();
    let own_gid = Gid::effective().as_raw();
    let uid = user.as_ref().map_or(own_uid, |u| u.uid);
    let gid = match (group.as_deref(), &user) {
        (Some(name), _) => find_group(name)?,
        (None, Some(user)) => user.gid,
        (None, None) => own_gid,
    };
    // A container's runtime chooses the groups, and often takes away the right to change them.
    let asks_for_no_change =
        uid == own_uid && (group.is_none() || gid == own_gid) && supplementary_groups.is_empty();
    let is_own_unprivileged_group = own_uid != 0 && gid == own_gid;
    if asks_for_no_change
        && (identity.skips_login || is_own_unprivileged_group || !can_set_groups())
    {
        return Ok(None);
    }

    let mut groups = match &user {
        Some(user) if !user.name.is_empty() => {
            accounts::groups_of(&user.name, gid).map_err(|source| SpawnError::Step {
                step: format!("groups of user {}", user.name),
                source,
            })?
        }
        _ => vec![gid],
    };
    for name in supplementary_groups {
        groups.push(find_group(name)?);
    }
    Ok(Some(Ids { uid, gid, groups }))
}

/// Returns whether this process has CAP_SETGID. Without `/proc`, root is assumed to have it.
fn can_set_groups() -> bool {
    const CAP_SETGID: u64 = 1 << 6;

    let effective = procfs::OWN.status().mask("CapEff");
    effective.map_or(Uid::effective().is_root(), |set| set & CAP_SETGID != 0)
}

/// Returns the user ID and the primary group ID of a user, given by name or number.
pub fn user_numbers(text: &str) -> Result<(u32, u32), SpawnError> {
    find_user(text).map(|user| (user.uid, user.gid))
}

/// Returns the ID of a group, given by name or number.
pub fn group_number(text: &str) -> Result<u32, SpawnError> {
    find_group(text)
}

/// Looks up a user by name or number. A number without a passwd entry yields a nameless user whose
/// group ID is the same number.
fn find_user(text: &str) -> Result<User, SpawnError> {
    match (accounts::user_by_name_or_id(text), text.parse().ok()) {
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

/// Creates the missing directories, owned by the user of `identity`. Below a bare mount point
/// nothing is created, but the mount point itself is, because a hook may be about to mount it.
///
/// The directories get `mode`, but their parents do not.
pub fn make_directories(
    directories: &[PathBuf],
    identity: &Identity,
    mode: Option<u32>,
) -> Result<(), SpawnError> {
    for directory in directories.iter().filter(|d| !d.is_dir()) {
        let step = |source| directory_error(directory, source);
        // Resolve the user first. Existing directories are never changed, so one that was created
        // for an unknown user would stay owned by root.
        let ids = resolve_ids(identity)?;
        let bare = BareMounts::read();
        let target = bare.above(directory).map_or(directory, |point| &point.path);
        let set_up = |made: &File, is_last: bool| {
            let is_named = is_last && target == directory;
            if is_named && let Some(mode) = mode {
                set_mode_on_disk(made, mode)?;
            }
            match &ids {
                Some(ids) if is_named => fchown(made, Some(ids.uid), Some(ids.gid)),
                Some(_) => make_public(made),
                None => Ok(()),
            }
        };
        safe_path::directory(target, Some(NewDirectories { device: None, set_up: &set_up }))
            .map_err(step)?;
    }
    Ok(())
}

/// Sets the mode of a new directory, unless it is on a tmpfs. Such a directory is new at every boot,
/// and usually has a socket that other users must reach.
fn set_mode_on_disk(directory: &File, mode: u32) -> io::Result<()> {
    if fstatfs(directory)?.filesystem_type() == TMPFS_MAGIC {
        return Ok(());
    }

    let inherited = directory.metadata()?.permissions().mode() & libc::S_ISGID;
    match directory.set_permissions(fs::Permissions::from_mode(mode | inherited)) {
        // On a file system such as FAT, the mount options decide the modes.
        Err(error) if matches!(error.raw_os_error(), Some(libc::EPERM | libc::EOPNOTSUPP)) => {
            Ok(())
        }
        result => result,
    }
}

/// Creates a directory and its parents with mode 755 regardless of the umask, so that other users
/// can reach what is inside. Existing directories are not changed.
pub(in crate::os) fn create_public_dirs(directory: &Path) -> io::Result<Directory> {
    safe_path::directory(
        directory,
        Some(NewDirectories { device: None, set_up: &|made, _| make_public(made) }),
    )
}

fn directory_error(directory: &Path, mut source: io::Error) -> SpawnError {
    // Root gets this error from chown, whereas a directory that may not be created gives EACCES.
    if source.raw_os_error() == Some(libc::EPERM) {
        let text = "woodward is not permitted to give it to the service's user, as on NFS with root_squash; \
                    create it with that owner on the file server";
        source = io::Error::new(source.kind(), text);
    }
    SpawnError::Step { step: format!("directory {}", directory.display()), source }
}

fn make_public(directory: &File) -> io::Result<()> {
    directory.set_permissions(fs::Permissions::from_mode(0o755))
}

/// Lowers a resource limit to the highest value that can be set here. Only root can exceed the hard
/// limit, and often not in a container. No process can exceed `fs.nr_open` open files.
fn clamp_limit(path: &str, (what, soft, hard): (Resource, u64, u64)) -> (u32, u64, u64) {
    let resource = rlimit_number(what);
    let Some(own) = exchange_limit(resource, None) else { return (resource, soft, hard) };
    // If this process can raise the limit, so can the child. Lowering it again is always allowed.
    let is_allowed = |hard: u64| {
        hard <= own.rlim_max || {
            let raised =
                exchange_limit(resource, Some(libc::rlimit { rlim_max: hard, ..own })).is_some();
            exchange_limit(resource, Some(own));
            raised
        }
    };
    if is_allowed(hard) {
        return (resource, soft, hard);
    }
    let files = match what {
        Resource::Nofile => procfs::text("sys/fs/nr_open"),
        _ => None,
    };
    let files = files
        .and_then(|text| text.trim().parse().ok())
        .filter(|most| *most < hard && is_allowed(*most));
    let most = files.unwrap_or(own.rlim_max);
    tracing::warn!(target: "woodward::os::process::program", child = path, limit = ?what, wanted = hard, most, "a resource limit (rlimit) is higher than woodward is allowed to set; using the highest allowed value");
    (resource, soft.min(most), most)
}

/// Returns this process's limit, and sets it to `new` if that is given. Returns `None` if the call
/// fails.
fn exchange_limit(resource: u32, new: Option<libc::rlimit>) -> Option<libc::rlimit> {
    let mut old = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    let new = new.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    // SAFETY: `new` is null or valid, `old` is writable, and both outlive the call.
    let done = unsafe { libc::prlimit(0, resource as _, new, &raw mut old) };
    (done == 0).then_some(old)
}

/// Returns the `RLIMIT_*` number of a resource. The cast is needed because musl's constants are
/// signed.
#[allow(clippy::unnecessary_cast, reason = "not with every C library")]
fn rlimit_number(resource: Resource) -> u32 {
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

/// The details of a start in progress that its error message may need.
///
/// Keeping the whole [`Program`] instead would fragment the heap when thousands of services start
/// at once, because it is larger than any long-lived allocation.
pub(in crate::os) struct StartDetails {
    name: Box<str>,
    file: Box<Path>,
    directory: Option<Box<Path>>,
    /// The configured user, group and nice value, or `None` if none of them is set.
    identity: Option<Box<IdentityNames>>,
}

struct IdentityNames {
    user: Option<String>,
    group: Option<String>,
    nice: Option<i32>,
}

impl StartDetails {
    pub fn new(program: &Program, file: PathBuf) -> StartDetails {
        let Identity { user, group, nice, .. } = &program.identity;
        let is_set = user.is_some() || group.is_some() || nice.is_some();
        let names =
            || Box::new(IdentityNames { user: user.clone(), group: group.clone(), nice: *nice });
        StartDetails {
            name: program.command.first().map_or("", String::as_str).into(),
            file: file.into(),
            directory: program.working_directory.as_deref().map(Into::into),
            identity: is_set.then(names),
        }
    }
}

/// Builds the error for a start that failed at `step` with `errno`.
pub(in crate::os) fn start_error(attempt: &StartDetails, step: u8, errno: i32) -> SpawnError {
    let source = io::Error::from_raw_os_error(errno);
    let name = attempt.name.to_string();
    let identity = attempt.identity.as_deref().unwrap_or(&IdentityNames {
        user: None,
        group: None,
        nice: None,
    });
    let directory = attempt.directory.as_deref().unwrap_or(Path::new("."));
    let at = |what: &str, value: &Option<String>| {
        format!("{what} {}", value.as_deref().unwrap_or("(inherited from woodward)"))
    };

    let step = match Step::from_number(step) {
        Some(Step::Lease) => {
            return SpawnError::NoRight;
        }
        Some(Step::Execute) => {
            let whole = directory.join(&attempt.file);
            // Linux also reports ENOENT for a file whose interpreter is missing.
            let missing_interpreter =
                if errno == libc::ENOENT { interpreter(&whole) } else { None };
            match (errno, missing_interpreter) {
                // The daemon sees both files, so the service has another view of the file system.
                (_, Some(interpreter))
                    if ["/tmp", "/var/tmp"].iter().any(|tmp| whole.starts_with(tmp))
                        && input::hang::stat(Path::new(&interpreter)).is_ok() =>
                {
                    let why = "the private /tmp of `harden` or `private_tmp` hides it; move it out of /tmp and /var/tmp";
                    return SpawnError::Step { step: name, source: io::Error::other(why) };
                }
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
        Some(Step::Prepare | Step::Clone) if errno == libc::EMFILE => {
            return crate::os::own_process::descriptors::limit_reached();
        }
        Some(Step::Clone) => "new process".to_owned(),
        Some(Step::Prepare) | None => "preparing the process".to_owned(),
    };

    SpawnError::Step { step, source }
}

/// Returns the interpreter from a script's first line, or the loader that an ELF file names.
pub(super) fn interpreter(file: &Path) -> Option<String> {
    let start = input::peek(file, 4096)?;
    match start.strip_prefix(b"#!") {
        Some(rest) => {
            let line = std::str::from_utf8(rest.split(|&byte| byte == b'\n').next()?).ok()?;
            let name = line.split([' ', '\t']).find(|word| !word.is_empty())?;
            // The kernel treats a carriage return as part of the name.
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
    fn an_unattainable_limit_is_lowered_to_the_maximum() {
        // No kernel allows this many open files.
        let (resource, soft, hard) = clamp_limit("t/a", (Resource::Nofile, 1 << 40, 1 << 40));
        let own = exchange_limit(resource, None).expect("its own");
        assert!(soft == hard && hard >= own.rlim_max && hard < 1 << 40, "{soft}:{hard}");
        let lower = (Resource::Nofile, own.rlim_cur / 2, own.rlim_max);
        assert_eq!(clamp_limit("t/a", lower), (resource, lower.1, lower.2));
        assert_eq!(exchange_limit(resource, None).expect("its own").rlim_max, own.rlim_max);
    }

    #[test]
    fn no_directory_is_created_for_an_unknown_user() {
        let bed = tempfile::tempdir().expect("a directory");
        let data = [bed.path().join("data")];
        let identity =
            Identity { user: Some("nobody-of-this-name".to_owned()), ..Identity::default() };
        let made = make_directories(&data, &identity, None);
        assert!(matches!(made, Err(SpawnError::NoUser(_))), "{made:?}");
        assert!(!data[0].exists(), "it would be there, and root's, when the user is known");
    }

    #[test]
    fn parent_directories_are_public_regardless_of_the_umask() {
        let bed = tempfile::tempdir().expect("a directory");
        let way = bed.path().join("srv/app");
        let made = std::thread::scope(|scope| {
            let masked = scope.spawn(|| {
                // SAFETY: the calls take no pointers. The umask is changed only if this thread has
                // its own.
                unsafe {
                    if libc::unshare(libc::CLONE_FS) == 0 {
                        libc::umask(0o077);
                    }
                }
                create_public_dirs(&way)
            });
            masked.join().expect("no panic")
        });
        made.expect("made");
        let mode =
            |dir: &Path| fs::metadata(dir).expect("it is there").permissions().mode() & 0o777;
        assert_eq!([mode(&way), mode(&bed.path().join("srv"))], [0o755; 2]);
    }

    #[test]
    fn the_interpreter_is_reported_as_the_kernel_reads_it() {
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
