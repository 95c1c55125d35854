//! The cgroup of a whole tree, which is a single handle to all of the tree's processes.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use woodward_model::util::atomic_file::create_public_directory;

use super::cgroup::{Cgroups, Group};
use crate::os::Os;
use crate::os::keeper::client::Client;

/// The parent cgroup of all services in a tree. Cheap to clone.
#[derive(Clone, Debug)]
pub struct TreeGroup(Group);

impl Os {
    /// Returns the cgroup of a tree, or `None` if cgroups are unavailable.
    pub fn tree_group(&self, tree: &str) -> Option<TreeGroup> {
        self.client.tree_group(tree)
    }
}

impl Client {
    pub fn tree_group(&self, tree: &str) -> Option<TreeGroup> {
        Some(TreeGroup::new(self.cgroups.as_ref()?, tree))
    }
}

impl TreeGroup {
    pub(in crate::os) fn new(cgroups: &Cgroups, tree: &str) -> TreeGroup {
        TreeGroup(cgroups.tree(tree))
    }

    /// Creates the cgroup if necessary, and opens its `cgroup.kill`. Writing `1` to that file kills
    /// all processes of the tree.
    pub(crate) fn kill_file(&self) -> io::Result<OwnedFd> {
        create_public_directory(self.0.directory())?;
        File::options().write(true).open(self.0.directory().join("cgroup.kill")).map(OwnedFd::from)
    }

    /// Opens the `cgroup.events` file, which shows whether the cgroup contains processes.
    pub(crate) fn events_file(&self) -> io::Result<OwnedFd> {
        File::open(self.0.directory().join("cgroup.events")).map(OwnedFd::from)
    }

    /// Creates the cgroup if it does not exist.
    pub fn make(&self) -> io::Result<()> {
        create_public_directory(self.directory())
    }

    /// Returns the cgroup's directory.
    pub fn directory(&self) -> &Path {
        self.0.directory()
    }

    /// Returns the PIDs in the cgroup and its descendants.
    pub fn processes(&self) -> Vec<i32> {
        self.0.all_processes()
    }

    /// Sends SIGKILL to all processes of the tree.
    pub fn kill(&self) {
        self.0.kill();
    }

    /// Returns whether the tree has no live processes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps killing the tree's processes, and resolves when none is left.
    pub async fn cleared(&self) {
        self.0.wait_until_empty(true).await;
    }
}
