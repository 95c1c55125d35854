//! The proxy process of a `mount` child, and its unmount. `plan/mounts/proxy.rs` describes their roles.
//!
//! Only the mount table decides whether something is mounted. mount(8) exits with 0 for a missing `nofail` disk,
//! and mountpoint(1) takes a file system that fails every access for unmounted.
#![allow(clippy::disallowed_methods, reason = "runs mount and umount, and waits for them")]

use std::fs::{File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::io::Interest;
use tokio::time::sleep;

use crate::os::own_process::run_state::watch_mount_table;
use crate::os::sidecar::Manager;
use crate::plan::mounts::mountable_line;
use crate::plan::mounts::proxy::UnmountError;
use crate::plan::programs::DEFAULT_PATH;
use crate::safe_path::{self, NewDirectories};
use crate::util::block_devices;
use crate::util::fstab::{self, MountPoint};
use crate::util::mounts::{self, Mount};
use crate::util::report::print_stderr;

/// How often a busy disk is tried. A probe may be passing through it, and Linux takes a moment to dissolve the
/// mount namespace of a sandbox.
const ATTEMPTS: u32 = 8;
const RETRY_DELAY: Duration = Duration::from_millis(250);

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
    if let Some(manager) = Manager::find() {
        // The log has the reason too.
        let _ = manager.tell(&format!("BUSERROR={why}")).and_then(|()| manager.understood());
    }
    ExitCode::FAILURE
}

/// Unmounts a file system, and proves that it is gone.
async fn end(point: &Path) -> ExitCode {
    match unmount(point).await {
        Ok(()) => ExitCode::SUCCESS,
        Err((error, details)) => {
            print_stderr(details);
            ExitCode::from(error as u8)
        }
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

/// Runs a program of util-linux, and returns the start of its output on one line. That is the error if it fails.
fn run(program: &str, operand: &Path) -> Result<String, String> {
    let attempt = || -> std::io::Result<_> {
        // The daemon of a FUSE file system could keep a pipe open.
        let output = File::from(memfd_create(c"output", MFdFlags::MFD_CLOEXEC)?);
        let search_path =
            std::env::var("PATH").map_or(DEFAULT_PATH.to_owned(), |own| format!("{own}:{DEFAULT_PATH}"));
        let mut command = Command::new(program);
        command.arg(operand).env("PATH", search_path).env("LC_ALL", "C").env_remove("NOTIFY_SOCKET");
        let status = command.stdout(output.try_clone()?).stderr(output.try_clone()?).status()?;

        let mut start = [0; 1024];
        let length = output.read_at(&mut start, 0)?;
        Ok((
            status,
            String::from_utf8_lossy(&start[..length]).split_whitespace().collect::<Vec<_>>().join(" "),
        ))
    };

    match attempt() {
        Ok((status, text)) if status.success() => Ok(text),
        Ok((status, text)) if text.is_empty() => Err(format!("{program}: {status}")),
        Ok((_, text)) => Err(text),
        Err(error) => Err(format!("cannot run {program}: {error}")),
    }
}

async fn mount_and_watch(written: &Path) -> Result<(), String> {
    let changes = watch_mount_table().map_err(|error| format!("cannot watch the mount table: {error}"))?;
    let point = resolve(written)?;
    let line = mountable_line(written).map_err(|error| error.to_string())?;

    // An operator has had a look at the disk, or Linux has found an error on it.
    let is_read_only = mounts::at(&mount_table()?, &point).is_some_and(|mount| !mount.is_writable());
    if is_read_only
        && !line.has_option("ro")
        && let Err(why) = run("umount", &point)
    {
        print_stderr(format_args!("warning: {} stays read-only: {why}", point.display()));
    }

    if !is_mounted(&point)? {
        mount(&line)?;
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

    run("mount", &line.path)?;
    if is_mounted(&line.path)? {
        Ok(())
    } else {
        Err(format!("`mount` has mounted nothing; check the device in {}", line.place()))
    }
}

async fn unmount(written: &Path) -> Result<(), (UnmountError, String)> {
    let unproved = |why: String| (UnmountError::Unproved, why);
    let point = resolve(written).map_err(unproved)?;
    let before = mount_table().map_err(unproved)?;

    for attempt in 1.. {
        if !is_mounted(&point).map_err(unproved)? {
            break;
        }
        // Several file systems can be mounted on top of each other.
        match run("umount", &point) {
            Ok(_) if attempt <= ATTEMPTS => {}
            Ok(_) => return Err((UnmountError::StillMounted, "`umount` has had no effect".to_owned())),
            Err(_) if attempt < ATTEMPTS => sleep(RETRY_DELAY).await,
            Err(why) if why.contains(" busy") => return Err((UnmountError::Busy, why)),
            Err(why) => return Err((UnmountError::StillMounted, why)),
        }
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

/// Returns the devices that an unmount must have released. `before` is the mount table from before it.
fn devices(point: &Path, before: &[Mount]) -> Vec<PathBuf> {
    let Some(line) = fstab::line_of(point) else {
        let whole = mounts::at(before, point).filter(|mount| mount.root == Path::new("/"));
        return Vec::from_iter(whole.and_then(|mount| block_devices::resolve(&mount.source)));
    };
    if block_devices::serves_another_line(&line, before) {
        return Vec::new();
    }

    let mut devices = block_devices::of_line(&line, before);
    // Without udev, only a search of the disks finds a label.
    if devices.is_empty()
        && line.tag().is_some()
        && let Ok(found) = run("findfs", &line.source)
    {
        devices.extend(block_devices::resolve(Path::new(&found)));
    }
    devices
}

async fn await_release(device: &Path) -> Result<(), (UnmountError, String)> {
    for _ in 0..ATTEMPTS {
        match block_devices::is_in_use(device) {
            Ok(false) => return Ok(()),
            Ok(true) => sleep(RETRY_DELAY).await,
            Err(error) => {
                return Err((UnmountError::Unproved, format!("cannot open {}: {error}", device.display())));
            }
        }
    }
    Err((UnmountError::DeviceInUse, format!("{} is still in use", device.display())))
}
