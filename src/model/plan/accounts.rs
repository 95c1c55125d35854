//! Looks up the users and groups of this host by name or ID.
//!
//! The full build uses the name service (files, LDAP, systemd or whatever else the host has). The
//! small build is statically linked, so its C library has no name service. It reads `/etc/passwd`
//! and `/etc/group` itself.

use std::io;
use std::sync::LazyLock;

use nix::unistd::geteuid;

/// A user account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The login name.
    pub name: String,
    /// The user ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
}

/// The home directory and login shell of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The home directory.
    pub home: String,
    /// The login shell. An empty string means the host's default.
    pub shell: String,
}

#[cfg(not(feature = "full"))]
pub use etc_files::{group, groups_of, login, user, user_numbered};
#[cfg(feature = "full")]
pub use name_service::{group, groups_of, login, user, user_numbered};

/// Returns the user with this UID if `text` is a number, and otherwise the user with this name.
pub fn user_by_name_or_id(text: &str) -> io::Result<Option<User>> {
    text.parse().map_or_else(|_| user(text), user_numbered)
}

/// Returns whether `user` is the name or the UID of the user that this process runs as.
pub fn is_own(user: &str) -> bool {
    // A tree may have thousands of services, and the name service may be slow.
    static OWN_NAME: LazyLock<String> = LazyLock::new(|| name_or_id(geteuid().as_raw()));

    user.parse().map_or_else(|_| user == *OWN_NAME, |uid: u32| uid == geteuid().as_raw())
}

/// Returns the name of a user, or the UID as text if the lookup fails.
pub fn name_or_id(uid: u32) -> String {
    user_numbered(uid).ok().flatten().map_or_else(|| uid.to_string(), |user| user.name)
}

#[cfg(feature = "full")]
mod name_service {
    use nix::errno::Errno;

    use super::{Login, User, io};

    /// Returns the home directory and shell of the user with this UID, if there is one.
    pub fn login(uid: u32) -> io::Result<Option<Login>> {
        let text = |path: std::path::PathBuf| path.to_string_lossy().into_owned();
        let user = ignore_not_found(nix::unistd::User::from_uid(uid.into()))?;
        Ok(user.map(|user| Login { home: text(user.dir), shell: text(user.shell) }))
    }

    /// Maps "not found" errors to `None`. getpwnam(3) has several of them, for a missing user and
    /// for a missing user database, as in a minimal container image.
    fn ignore_not_found<T>(answer: nix::Result<Option<T>>) -> io::Result<Option<T>> {
        match answer {
            Err(Errno::ENOENT | Errno::ESRCH | Errno::EBADF | Errno::EPERM) => Ok(None),
            answer => Ok(answer?),
        }
    }

    fn convert_user(user: nix::unistd::User) -> User {
        User { name: user.name, uid: user.uid.as_raw(), gid: user.gid.as_raw() }
    }

    /// Returns the user with this name, if there is one.
    pub fn user(name: &str) -> io::Result<Option<User>> {
        Ok(ignore_not_found(nix::unistd::User::from_name(name))?.map(convert_user))
    }

    /// Returns the user with this UID, if there is one.
    pub fn user_numbered(uid: u32) -> io::Result<Option<User>> {
        Ok(ignore_not_found(nix::unistd::User::from_uid(uid.into()))?.map(convert_user))
    }

    /// Returns the GID of the group with this name, if there is one.
    pub fn group(name: &str) -> io::Result<Option<u32>> {
        Ok(ignore_not_found(nix::unistd::Group::from_name(name))?.map(|group| group.gid.as_raw()))
    }

    /// Returns all groups of the named user, including `gid`.
    pub fn groups_of(name: &str, gid: u32) -> io::Result<Vec<u32>> {
        let name = std::ffi::CString::new(name)?;
        let groups = nix::unistd::getgrouplist(&name, gid.into())?;
        Ok(groups.into_iter().map(nix::unistd::Gid::as_raw).collect())
    }
}

#[cfg(any(not(feature = "full"), test))]
mod etc_files {
    #[cfg(not(feature = "full"))]
    use super::io;
    use super::{Login, User};

    /// Reads a file. A missing file counts as empty, since a container image may have no user
    /// database.
    #[cfg(not(feature = "full"))]
    fn read(path: &str) -> io::Result<String> {
        match std::fs::read(path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            Err(e) => Err(e),
        }
    }

    /// Returns the user with this name, if there is one.
    #[cfg(not(feature = "full"))]
    pub fn user(name: &str) -> io::Result<Option<User>> {
        Ok(users(&read("/etc/passwd")?).find(|user| user.name == name))
    }

    /// Returns the user with this UID, if there is one.
    #[cfg(not(feature = "full"))]
    pub fn user_numbered(uid: u32) -> io::Result<Option<User>> {
        Ok(users(&read("/etc/passwd")?).find(|user| user.uid == uid))
    }

    /// Returns the GID of the group with this name, if there is one.
    #[cfg(not(feature = "full"))]
    pub fn group(name: &str) -> io::Result<Option<u32>> {
        Ok(groups(&read("/etc/group")?).find(|(group, ..)| *group == name).map(|(_, gid, _)| gid))
    }

    /// Returns all groups of the named user, including `gid`.
    #[cfg(not(feature = "full"))]
    pub fn groups_of(name: &str, gid: u32) -> io::Result<Vec<u32>> {
        Ok(all_groups(&read("/etc/group")?, name, gid))
    }

    /// Returns the home directory and shell of the user with this UID, if there is one.
    #[cfg(not(feature = "full"))]
    pub fn login(uid: u32) -> io::Result<Option<Login>> {
        Ok(logins(&read("/etc/passwd")?).find(|(number, _)| *number == uid).map(|(_, login)| login))
    }

    /// Parses a passwd(5) file into the UID, home directory and shell of each user.
    pub(super) fn logins(text: &str) -> impl Iterator<Item = (u32, Login)> {
        text.lines().filter_map(|line| {
            let mut fields = line.split(':').skip(2);
            let uid = fields.next()?.parse().ok()?;
            let home = fields.nth(2)?.to_owned();
            Some((uid, Login { home, shell: fields.next().unwrap_or_default().to_owned() }))
        })
    }

    /// Parses a passwd(5) file, skipping malformed lines.
    pub(super) fn users(text: &str) -> impl Iterator<Item = User> {
        text.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next().filter(|name| !name.is_empty())?;
            let mut numbers = fields.skip(1).map(str::parse);
            Some(User {
                name: name.to_owned(),
                uid: numbers.next()?.ok()?,
                gid: numbers.next()?.ok()?,
            })
        })
    }

    /// Parses a group(5) file into the name, GID and member list of each group.
    pub(super) fn groups(text: &str) -> impl Iterator<Item = (&str, u32, &str)> {
        text.lines().filter_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            let gid = fields.nth(1)?.parse().ok()?;
            Some((name, gid, fields.next().unwrap_or_default()))
        })
    }

    pub(super) fn all_groups(text: &str, name: &str, gid: u32) -> Vec<u32> {
        let further =
            groups(text).filter(|(_, _, members)| members.split(',').any(|member| member == name));
        let further = further.map(|(_, number, _)| number).filter(|number| *number != gid);
        std::iter::once(gid).chain(further).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::etc_files::{all_groups, groups, logins, users};
    use super::*;

    #[test]
    fn passwd_and_group_files_are_parsed() {
        let text = "root:x:0:0:root:/root:/bin/sh\n# nobody\nbroken:x:one:1::\nweb:x:33:34::/:\n";
        let found: Vec<User> = users(text).collect();
        assert_eq!(found.len(), 2);
        assert_eq!(found[1], User { name: "web".to_owned(), uid: 33, gid: 34 });
        let text = "root:x:0:\nweb:x:34:\nlogs:x:35:ana,web\nweb2:x:36:web\nother:x:37:webb\n";
        assert_eq!(groups(text).nth(2), Some(("logs", 35, "ana,web")));
        assert_eq!(all_groups(text, "web", 34), [34, 35, 36]);
    }

    #[test]
    fn the_file_parser_and_the_name_service_agree_about_root() {
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap();
        assert_eq!(users(&passwd).find(|u| u.name == "root"), user("root").unwrap());
        assert_eq!(user_numbered(0).unwrap(), user("root").unwrap());
        let own = logins(&passwd).find(|(uid, _)| *uid == 0).map(|(_, login)| login);
        assert_eq!(login(0).unwrap(), own);
        assert_eq!(group("root").unwrap(), Some(0));
        assert!(groups_of("root", 0).unwrap().contains(&0));
    }
}
