//! Checks the paths of the host that a container uses. The runtime follows all links with
//! woodward's rights, so a link in a service's directory could otherwise put any part of the host
//! into the container.

use std::path::Path;

use woodward_model::safe_path;

use super::volumes::RunArguments;

/// Fails if a mount, an environment file or the root directory leads through a link that
/// `safe_path` refuses.
pub(super) fn check(run: &RunArguments) -> Result<(), String> {
    let volumes = run.values("--volume").filter_map(volume_source);
    let mounts = run.values("--mount").filter_map(mount_source);
    // The other sources are the names of volumes.
    let mounts = volumes.chain(mounts).filter(|(source, _)| source.starts_with(['/', '.']));
    let files = run.values("--env-file").map(|file| (file, true));
    // podman accepts options after the directory, such as `:O`.
    let root = run
        .values("--rootfs")
        .flat_map(|_| [run.image()].into_iter().chain(run.image().split(':').next()));

    for (path, is_read_only) in mounts.chain(files).chain(root.map(|root| (root, false))) {
        safe_path::check_for_other_program(Path::new(path), is_read_only)
            .map_err(|error| format!("cannot use {path}: {error}"))?;
    }
    Ok(())
}

/// Returns the source in a value of `--volume`, and whether the mount is read-only.
fn volume_source(value: &str) -> Option<(&str, bool)> {
    let (source, rest) = value.split_once(':')?;
    Some((source, rest.split([':', ',']).any(|option| option == "ro")))
}

/// Returns the source in a value of `--mount`, and whether the mount is read-only.
fn mount_source(value: &str) -> Option<(&str, bool)> {
    let mut fields = value.split(',');
    let source = fields
        .find_map(|field| field.strip_prefix("source=").or_else(|| field.strip_prefix("src=")))?;
    let is_read_only = |field: &str| matches!(field.trim_end_matches("=true"), "ro" | "readonly");
    Some((source, value.split(',').any(is_read_only)))
}
