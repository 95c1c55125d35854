//! Finds the files that are left out of a named directory only because of their names, so that an
//! apply can say which changes it has not deployed.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Found, LeftOut, Recorded, walk};
use crate::plan::files::{has_data_name, normalize, rotated_from};
use crate::safe_path;
use crate::util::input::{self, hang};
use crate::util::values::encoding::{from_path, to_path};

impl Recorded {
    /// Returns such files that were written `since` a time in milliseconds. A path that differs
    /// from the `running` one is passed over, because its services restart anyway. It blocks on
    /// the file system.
    pub(crate) fn presumed_data(&self, running: &Recorded, since: u64) -> Vec<PathBuf> {
        let left_out = Arc::new(LeftOut::new(self.left_out()));
        let mut files = Vec::new();

        for (path, state) in &self.paths {
            let root = to_path(path);
            let is_unchanged = running.paths.get(path).is_some_and(|it| it.digest == state.digest);
            if is_unchanged && !left_out.paths.contains(&normalize(&root)) {
                files.extend(written_since(&root, left_out.clone(), since));
            }
        }
        files.retain(|file| !self.paths.contains_key(&from_path(file)));
        files
    }
}

fn written_since(root: &Path, left_out: Arc<LeftOut>, since: u64) -> Vec<PathBuf> {
    let resolved = input::resolved(root);
    let found = hang::while_advancing(root, move |root, steps| {
        let mut files = Vec::new();
        walk(root, &left_out, &mut |name, found| {
            steps.fetch_add(1, Ordering::Relaxed);
            if matches!(found, Found::Other)
                && has_data_name(name)
                && rotated_from(name).is_none()
                && !left_out.paths.contains(&resolved.join(name))
                && let Ok(about) = safe_path::metadata(&root.join(name))
                && about.ctime() * 1000 + about.ctime_nsec() / 1_000_000 > since.cast_signed()
            {
                files.push(root.join(name));
            }
            Ok(())
        })?;
        Ok(files)
    });
    found.unwrap_or_default()
}
