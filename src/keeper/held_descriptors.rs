//! Keeps descriptors open across daemon restarts, each under a name that the daemon chose.
//!
//! The daemon opens listening sockets and stores them here, and the next daemon receives them in
//! its snapshot. The keeper only holds them open, so that clients are not refused while it runs.

use std::os::fd::OwnedFd;

use crate::wire::MAX_HELD;

/// The held descriptors, in the order in which they were added.
#[derive(Default)]
pub(crate) struct HeldDescriptors {
    held: Vec<(Box<[u8]>, OwnedFd)>,
}

impl HeldDescriptors {
    /// Stores a descriptor, replacing any with the same name. The descriptor is closed if
    /// [`MAX_HELD`] others are already stored.
    pub fn put(&mut self, name: &[u8], fd: OwnedFd) {
        self.drop(name);
        if self.held.len() < MAX_HELD {
            self.held.push((name.into(), fd));
        }
    }

    /// Closes the descriptor with this name, if there is one.
    pub fn drop(&mut self, name: &[u8]) {
        self.held.retain(|(held, _)| **held != *name);
    }

    /// Returns the name and descriptor at index `n`.
    pub fn get(&self, n: usize) -> Option<(&[u8], &OwnedFd)> {
        self.held.get(n).map(|(name, fd)| (&**name, fd))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_descriptor_replaces_its_namesake_and_is_held_until_dropped() {
        let open =
            || crate::sys::open(c"/dev/null", libc::O_RDONLY).expect("/dev/null can be opened");
        let mut held = HeldDescriptors::default();
        held.put(b"a", open());
        let second = open();
        let number = second.as_raw_fd();
        held.put(b"b", open());
        held.put(b"a", second);
        let nth =
            |all: &HeldDescriptors, n| all.get(n).map(|(name, fd)| (name.to_vec(), fd.as_raw_fd()));
        assert_eq!(nth(&held, 1), Some((b"a".to_vec(), number)));
        held.drop(b"b");
        held.drop(b"nobody");
        assert_eq!(nth(&held, 0), Some((b"a".to_vec(), number)));
        assert_eq!(nth(&held, 1), None);
    }
}
