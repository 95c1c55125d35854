//! The proxy process of a `mount` child, and its unmount. `plan/mounts/proxy.rs` describes their
//! roles.
//!
//! Only the mount table decides whether something is mounted. mount(8) exits with 0 for a missing
//! `nofail` disk, and mountpoint(1) takes a file system that fails every access for unmounted.
#![allow(clippy::disallowed_methods, reason = "runs mount and umount, and waits for them")]

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::io::Interest;
use tokio::time::{Instant, sleep};
use woodward_host::os::own_process::run_state::watch_mount_table;
use woodward_host::os::process::busy_disks;
use woodward_host::os::sidecar::Manager;
use woodward_model::plan::mounts::mountable_line;
use woodward_model::plan::mounts::proxy::{BUSY_TIMEOUT_VARIABLE, UnmountError};
use woodward_model::plan::programs::DEFAULT_PATH;
use woodward_model::safe_path::{self, NewDirectories};
use woodward_model::util::block_devices;
use woodward_model::util::fstab::{self, MountPoint};
use woodward_model::util::mounts::{self, Mount};
use woodward_model::util::report::print_stderr;

/// How often an unmount is tried after any error. Linux takes a moment to dissolve the mount
/// namespace of a sandbox.
const ATTEMPTS: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The most processes and mounts that a message names.
const MAX_NAMED: usize = 5;

/// Why a disk has not been released.
struct UnmountFailure {
    error: UnmountError,
    /// The message for the log.
    details: String,
    /// A clause about what uses the disk, if that is known.
    users: Option<String>,
}

impl UnmountFailure {
    fn new(error: UnmountError, details: String) -> UnmountFailure {
        UnmountFailure { error, details, users: None }
    }
}

/// Runs `attend --mount`, with or without `--end`.
pub(super) async fn main(point: &Path, is_end: bool) -> ExitCode {
    if is_end { end(point).await } else { attend(point).await }
}

/// Mounts a file system, and returns when it is no longer mounted.
async fn attend(point: &Path) -> ExitCode {
    let why = match mount_and_watch(point).await {
        Ok(()) => format!("{} is no longer mounted", point.display()),
        Err(why) => format!("cannot mount {}: {why}", point.display()),
    };

    print_stderr(&why);
    report_failure(&why);
    ExitCode::FAILURE
}

/// Unmounts a file system, and proves that it is gone.
async fn end(point: &Path) -> ExitCode {
    match unmount(point).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(UnmountFailure { error, details, users }) => {
            match users {
                Some(users) => {
                    print_stderr(format_args!("{}; {users}", details.trim_end_matches('.')));
                    report_failure(&users);
                }
                None => print_stderr(details),
            }
            ExitCode::from(error as u8)
        }
    }
}

/// Gives the daemon a clause for its message about the coming exit.
fn report_failure(clause: &str) {
    if let Some(manager) = Manager::find() {
        // The log has the reason too.
        let _ = manager.tell(&format!("BUSERROR={clause}")).and_then(|()| manager.understood());
    }
}

/// Sets the child's status text.
fn report_status(text: &str) {
    if let Some(manager) = Manager::find() {
        // The text is only for display.
        let _ = manager.tell(&format!("STATUS={text}"));
    }
}

fn mount_table() -> Result<Vec<Mount>, String> {
    mounts::read().map_err(|error| format!("cannot read the mount table: {error}"))
}

fn is_mounted(point: &Path) -> Result<bool, String> {
    Ok(mounts::at(&mount_table()?, point).is_some())
}

/// Returns a mount point as the mount table has it, unless a link of another account leads there.
fn resolve(point: &Path) -> Result<PathBuf, String> {
    let resolved = fstab::resolve(point);
    if resolved != point {
        safe_path::check_for_other_program(point, false).map_err(|error| error.to_string())?;
    }
    Ok(resolved)
}

/// Runs a program of util-linux, and returns the start of its output on one line. That is the error
/// if it fails.
fn run(program: &str, operand: &Path) -> Result<String, String> {
    let attempt = || -> std::io::Result<_> {
        // The daemon of a FUSE file system could keep a pipe open.
        let output = File::from(memfd_create(c"output", MFdFlags::MFD_CLOEXEC)?);
        let search_path = std::env::var("PATH")
            .map_or(DEFAULT_PATH.to_owned(), |own| format!("{own}:{DEFAULT_PATH}"));
        let mut command = Command::new(program);
        command
            .arg(operand)
            .env("PATH", search_path)
            .env("LC_ALL", "C")
            .env_remove("NOTIFY_SOCKET");
        let status = command.stdout(output.try_clone()?).stderr(output.try_clone()?).status()?;

        let mut start = [0; 1024];
        let length = output.read_at(&mut start, 0)?;
        let text = String::from_utf8_lossy(&start[..length]);
        Ok((status, text.split_whitespace().collect::<Vec<_>>().join(" ")))
    };

    match attempt() {
        Ok((status, text)) if status.success() => Ok(text),
        Ok((status, text)) if text.is_empty() => Err(format!("{program}: {status}")),
        Ok((_, text)) => Err(text),
        Err(error) => Err(format!("cannot run {program}: {error}")),
    }
}

/// Returns the UUID of the file system on a device, an image or a tag, if it can be read.
fn uuid_of(source: &Path) -> Option<String> {
    let scratch = File::from(memfd_create(c"superblock", MFdFlags::MFD_CLOEXEC).ok()?);
    let arguments = block_devices::uuid_command(source, DEFAULT_PATH)?;

    // A command can be given only the standard descriptors, so a shell moves the file to its place.
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "exec \"$@\" 3<&0 </dev/null", "sh"]).args(arguments);
    let output = command.stdin(scratch).stderr(Stdio::null()).output().ok()?;
    if !output.status.success() {
        return None;
    }
    block_devices::uuid_in(&String::from_utf8_lossy(&output.stdout))
}

/// Describes the file system on the mount point of a line, if its UUID is known to differ from the
/// line's.
fn foreign_mount(line: &MountPoint, table: &[Mount]) -> Option<String> {
    let device = block_devices::unnamed_on(line, table)?;
    let found = uuid_of(&device)?;
    let named = line.uuid().map(str::to_owned).or_else(|| uuid_of(&line.disk()?))?;

    if found.eq_ignore_ascii_case(&named) {
        return None;
    }
    Some(format!(
        "another file system is mounted there: {} has the UUID {found}, but the disk in {} has {named}",
        device.display(),
        line.place()
    ))
}

async fn mount_and_watch(written: &Path) -> Result<(), String> {
    let changes =
        watch_mount_table().map_err(|error| format!("cannot watch the mount table: {error}"))?;
    let point = resolve(written)?;
    let line = mountable_line(written).map_err(|error| error.to_string())?;
    if let Some(why) = foreign_mount(&line, &mount_table()?) {
        return Err(why);
    }

    let lacks_write_access = || -> Result<bool, String> {
        let is_read_only =
            mounts::at(&mount_table()?, &point).is_some_and(|mount| !mount.is_writable());
        Ok(is_read_only && !line.has_option("ro"))
    };
    // An operator has had a look at the disk, or Linux has found an error on it.
    if lacks_write_access()?
        && let Err(why) = run("umount", &point)
    {
        print_stderr(format_args!("warning: {} stays read-only: {why}", point.display()));
    }
    if !is_mounted(&point)? {
        mount(&line)?;
    }

    // mount(8) falls back to that for a disk that is write-protected. A service that only reads
    // still works.
    if lacks_write_access()? {
        let text =
            format!("{} is read-only, although {} lacks `ro`", point.display(), line.place());
        print_stderr(format_args!("warning: {text}"));
        report_status(&text);
    }
    if let Some(manager) = Manager::find() {
        manager.tell("READY=1").map_err(|error| format!("cannot report readiness: {error}"))?;
    }

    // A reading during a change of the table can miss a line, so a second one must agree.
    while is_mounted(&point)? || is_mounted(&point)? {
        changes.ready(Interest::PRIORITY).await.map_err(|error| error.to_string())?.clear_ready();
    }
    Ok(())
}

fn mount(line: &MountPoint) -> Result<(), String> {
    if !line.path.exists() {
        let set_up = |made: &File, _: bool| made.set_permissions(Permissions::from_mode(0o755));
        safe_path::directory(&line.path, Some(NewDirectories { device: None, set_up: &set_up }))
            .map_err(|error| format!("cannot create the mount point: {error}"))?;
    }

    let warnings = run("mount", &line.path)?;
    if !warnings.is_empty() {
        print_stderr(warnings);
    }
    if is_mounted(&line.path)? {
        Ok(())
    } else {
        Err(format!("`mount` has mounted nothing; check the device in {}", line.place()))
    }
}

async fn unmount(written: &Path) -> Result<(), UnmountFailure> {
    let point = resolve(written).map_err(unproved)?;
    let mut before = mount_table().map_err(unproved)?;

    // A start that has failed leaves another file system alone. What a start has adopted is
    // unmounted whatever fstab says by now.
    let has_failed_to_start =
        std::env::var("SERVICE_RESULT").is_ok_and(|result| result == "resources");
    if has_failed_to_start
        && fstab::line_of(&point).is_some_and(|line| foreign_mount(&line, &before).is_some())
    {
        before.retain(|mount| mount.point != point);
    } else {
        remove_mounts(&point).await?;
    }

    // Other users cannot open a disk.
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    for device in devices(&point, &before) {
        await_release(&device).await?;
    }
    Ok(())
}

fn unproved(why: String) -> UnmountFailure {
    UnmountFailure::new(UnmountError::Unproved, why)
}

/// Returns how long a busy disk is tried. A hook that runs after a lost lease is not given that
/// time, because another node may soon have the disk, and a late unmount would write to it.
fn busy_timeout() -> Duration {
    let millis = std::env::var(BUSY_TIMEOUT_VARIABLE).ok().and_then(|text| text.parse().ok());
    millis.map_or(RETRY_DELAY * ATTEMPTS, Duration::from_millis)
}

/// Unmounts everything from a mount point. Several file systems can be mounted on top of each
/// other.
async fn remove_mounts(point: &Path) -> Result<(), UnmountFailure> {
    let deadline = Instant::now() + busy_timeout();
    let mut attempts = 0;
    let mut is_announced = false;

    while is_mounted(point).map_err(unproved)? {
        let result = run("umount", point);
        if let Err(why) = &result
            && why.contains(" busy")
        {
            if Instant::now() + RETRY_DELAY > deadline {
                return Err(UnmountFailure {
                    error: UnmountError::Busy,
                    details: why.clone(),
                    users: users_of(point),
                });
            }
            if !is_announced {
                is_announced = true;
                announce_wait(point);
            }
            sleep(RETRY_DELAY).await;
            continue;
        }

        attempts += 1;
        let why = match result {
            Ok(_) if attempts <= ATTEMPTS => continue,
            Ok(_) => "`umount` has had no effect".to_owned(),
            Err(_) if attempts < ATTEMPTS => {
                sleep(RETRY_DELAY).await;
                continue;
            }
            Err(why) => why,
        };
        return Err(UnmountFailure::new(UnmountError::StillMounted, why));
    }
    Ok(())
}

/// Reports what the unmount waits for. The search for the processes must not delay the next
/// attempt.
fn announce_wait(point: &Path) {
    let wait = format!("the unmount of {}, which is busy", point.display());
    report_status(&wait);

    let point = point.to_owned();
    let search = move || {
        if let Some(users) = users_of(&point) {
            report_status(&format!("{wait}: {users}"));
        }
    };
    // Without a thread, the status only lacks the names.
    let _ = std::thread::Builder::new().spawn(search);
}

/// Returns a clause about the processes and the other mounts that keep a mount point busy.
fn users_of(point: &Path) -> Option<String> {
    let table = mounts::read().unwrap_or_default();
    let below = table.iter().filter(|mount| mount.point != point && mount.point.starts_with(point));

    let mut users = busy_disks::users_below(point);
    users.extend(below.map(|mount| format!("the mount on {}", mount.point.display())));
    describe_users(&users)
}

fn describe_users(users: &[String]) -> Option<String> {
    if users.is_empty() {
        return None;
    }
    let (named, others) = users.split_at(users.len().min(MAX_NAMED));
    let more =
        if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };

    Some(format!("it is used by {}{more}", named.join(", ").replace(char::is_control, "")))
}

/// Returns the devices that an unmount must have released. `before` is the mount table from before
/// it.
fn devices(point: &Path, before: &[Mount]) -> Vec<PathBuf> {
    let Some(line) = fstab::line_of(point) else {
        let whole = mounts::at(before, point).filter(|mount| mount.root == Path::new("/"));
        return Vec::from_iter(whole.and_then(|mount| block_devices::resolve(&mount.source)));
    };

    let mut devices = block_devices::of_line(&line, before);
    // Without udev, only a search of the disks finds a label.
    if devices.is_empty()
        && line.tag().is_some()
        && let Ok(found) = run("findfs", &line.source)
    {
        devices.extend(block_devices::resolve(Path::new(&found)));
    }
    if block_devices::serves_another_line(&line, &devices, before) {
        devices.clear();
    }
    devices
}

async fn await_release(device: &Path) -> Result<(), UnmountFailure> {
    for _ in 0..ATTEMPTS {
        match block_devices::is_in_use(device) {
            Ok(false) => return Ok(()),
            Ok(true) => sleep(RETRY_DELAY).await,
            Err(error) => {
                return Err(unproved(format!("cannot open {}: {error}", device.display())));
            }
        }
    }

    Err(UnmountFailure {
        error: UnmountError::DeviceInUse,
        details: format!("{} is still in use", device.display()),
        users: describe_users(&busy_disks::users_of_device(device)),
    })
}
