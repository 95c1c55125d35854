//! The accounts of the web console: a file with a name, a role and a password hash on each line.
//!
//! ```text
//! # NAME ROLE PASSWORD
//! ana  operator $argon2id$v=19$m=19456,t=2,p=1$...
//! carl admin    -
//! ```
//!
//! `-` means no password, so that user can only log in through a proxy. The file is reread when it
//! changes. If it is invalid then, the previous accounts remain in effect.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};
use serde::Serialize;
use woodward_host::settings::file;
use woodward_model::util::atomic_file::{self, Access, Staged};
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;
use woodward_model::util::values::encoding;

/// What a user may do. Each role includes the permissions of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// May view everything.
    Viewer,
    /// May also start, stop, restart, hold and release services, move failover groups and drain
    /// nodes.
    Operator,
    /// May also apply tree files and switch cluster maintenance mode.
    Admin,
}

impl Role {
    /// All roles with their names.
    pub const ALL: [(&'static str, Role); 3] =
        [("viewer", Role::Viewer), ("operator", Role::Operator), ("admin", Role::Admin)];

    /// Parses the name of a role.
    pub fn read(text: &str) -> Result<Role, String> {
        let found = Role::ALL.into_iter().find(|(name, _)| *name == text);
        found.map(|(_, role)| role).ok_or_else(|| {
            let near = woodward_model::util::values::nearest(
                text,
                Role::ALL.into_iter().map(|(name, _)| name),
            );
            let near = near.map(|name| format!(", did you mean \"{name}\"?")).unwrap_or_default();
            format!("unknown role \"{text}\"{near}; allowed: viewer, operator, admin")
        })
    }

    /// Returns the name of the role.
    pub fn name(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

/// An error in reading or changing the accounts. It has one line for each error in the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct AccountsError(String);

/// One line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Account {
    name: String,
    role: Role,
    /// The password hash, or `None` if the user can only log in through a proxy.
    hash: Option<String>,
}

/// The accounts file, with a cache of its contents.
#[derive(Debug)]
pub(crate) struct Accounts {
    file: PathBuf,
    /// The version of the file that was read last, and the accounts in effect. The version is
    /// `None` if the file was missing or inaccessible.
    cache: Mutex<(Option<FileVersion>, Arc<Vec<Account>>)>,
}

/// Identifies a version of a file by inode, size and ctime. Unlike mtime, ctime also changes when a
/// file is restored with its old time or becomes readable.
type FileVersion = (u64, u64, i64, i64);

fn file_version(file: &Path) -> io::Result<FileVersion> {
    let meta = fs::metadata(file)?;
    Ok((meta.ino(), meta.size(), meta.ctime(), meta.ctime_nsec()))
}

impl Accounts {
    /// Reads the accounts file.
    pub fn open(file: &Path) -> Result<Accounts, AccountsError> {
        let stamp = file_version(file).map_err(|error| read_error(file, &error))?;
        let accounts = Arc::new(load(file)?);
        warn_if_empty(file, &accounts);
        Ok(Accounts { file: file.to_owned(), cache: Mutex::new((Some(stamp), accounts)) })
    }

    /// Returns the current accounts, after rereading the file if it has changed.
    fn current(&self) -> Arc<Vec<Account>> {
        let mut known = self.cache.locked();
        let stamp = file_version(&self.file).ok();
        if stamp != known.0 {
            known.0 = stamp;
            match load(&self.file) {
                Ok(accounts) => {
                    warn_if_empty(&self.file, &accounts);
                    known.1 = Arc::new(accounts);
                }
                Err(error) => print_stderr(format_args!(
                    "{error}\nwarning: the previous accounts remain in effect"
                )),
            }
        }
        known.1.clone()
    }

    /// Returns the user's role, or `None` if there is no such account.
    pub fn role(&self, name: &str) -> Option<Role> {
        self.current().iter().find(|account| account.name == name).map(|account| account.role)
    }

    /// Returns a value that changes whenever the account's password does, or `None` if it has no
    /// password.
    pub fn mark(&self, name: &str) -> Option<String> {
        self.current()
            .iter()
            .find(|account| account.name == name)
            .and_then(|account| account.hash.clone())
    }

    /// Returns whether the password is correct. This is slow, and takes equally long if the account
    /// does not exist.
    pub fn verify(&self, name: &str, password: &str) -> bool {
        let accounts = self.current();
        let hash =
            accounts.iter().find(|account| account.name == name).and_then(|a| a.hash.as_deref());
        let parsed = hash.and_then(|hash| PasswordHash::new(hash).ok());
        match parsed {
            Some(parsed) => Argon2::default().verify_password(password.as_bytes(), &parsed).is_ok(),
            None => {
                // This takes as long as a verification, so the time does not reveal the account.
                let _ = hash_password(password);
                false
            }
        }
    }
}

/// Returns the default path of the accounts file: under `/etc` for root, and in the user's
/// configuration directory otherwise.
pub(crate) fn usual() -> PathBuf {
    let own =
        |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let home = || own("HOME").map(|home| home.join(".config"));
    let of_user =
        if nix::unistd::geteuid().is_root() { None } else { own("XDG_CONFIG_HOME").or_else(home) };
    of_user.unwrap_or_else(|| PathBuf::from("/etc")).join("woodward/web-accounts")
}

/// Adds an account, or replaces the one with this name. Without a password, the user can only log
/// in through a proxy.
pub(crate) fn add(
    file: &Path,
    name: &str,
    role: Role,
    password: Option<&str>,
) -> Result<(), AccountsError> {
    if let Some(why) = name_error(name) {
        return Err(AccountsError(format!("cannot add an account: {why}")));
    }
    let hash = match password {
        Some("") => return Err(AccountsError(format!("cannot add {name}: the password is empty"))),
        Some(password) => hash_password(password).ok_or_else(|| {
            AccountsError(format!("cannot add {name}: the password cannot be hashed"))
        })?,
        None => "-".to_owned(),
    };
    update_line(file, name, Some(&format!("{name} {} {hash}", role.name()))).map(drop)
}

/// Returns the name and role of every account in the file, and whether it has a password.
pub(crate) fn list(file: &Path) -> Result<Vec<(String, Role, bool)>, AccountsError> {
    Ok(load(file)?
        .into_iter()
        .map(|account| (account.name, account.role, account.hash.is_some()))
        .collect())
}

/// Removes an account. Returns `false` if it did not exist.
pub(crate) fn remove(file: &Path, name: &str) -> Result<bool, AccountsError> {
    update_line(file, name, None)
}

/// Replaces, adds or removes the line for `name`, and leaves the other lines unchanged. Returns
/// whether the account existed.
fn update_line(file: &Path, name: &str, line: Option<&str>) -> Result<bool, AccountsError> {
    // Rewrite the target of a symbolic link, so that the link is preserved.
    let file = &fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
    let directory =
        file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    if line.is_some() {
        fs::create_dir_all(directory).map_err(|error| write_error(file, &error))?;
    }

    // Lock the directory to serialize concurrent changes. Errors are ignored, because a network
    // file system may not support locks.
    let _turn = File::open(directory).and_then(|turn| turn.lock().map(|()| turn));
    let text = match file::text(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            "# NAME ROLE PASSWORD\n".to_owned()
        }
        Err(error) => return Err(read_error(file, &error)),
    };
    parse_accounts(&text).map_err(|faults| syntax_error(file, &faults))?;

    let is_of = |line: &str| line.split_whitespace().next() == Some(name);
    let mut lines: Vec<&str> = text.lines().collect();
    let at = lines.iter().position(|line| is_of(line));
    match (at, line) {
        (Some(at), Some(line)) => lines[at] = line,
        (Some(at), None) => {
            lines.remove(at);
        }
        (None, Some(line)) => lines.push(line),
        (None, None) => return Ok(false),
    }

    write_atomically(file, &encoding::to_bytes(&(lines.join("\n") + "\n")))
        .map_err(|error| write_error(file, &error))?;
    Ok(at.is_some())
}

/// Replaces the file atomically. A new file is readable only by its owner. An existing file keeps
/// its permissions, because the console may run as another user.
fn write_atomically(file: &Path, text: &[u8]) -> io::Result<()> {
    let access = Access::Masked(atomic_file::PRIVATE).unless_existing(file);
    Staged::write(&atomic_file::hidden_temporary(file), file, text, &access)?.commit()
}

fn hash_password(password: &str) -> Option<String> {
    Argon2::default().hash_password(password.as_bytes()).ok().map(|hash| hash.to_string())
}

fn load(file: &Path) -> Result<Vec<Account>, AccountsError> {
    let text = file::text(file).map_err(|error| read_error(file, &error))?;
    parse_accounts(&text).map_err(|faults| syntax_error(file, &faults))
}

/// Warns if there are no accounts, as after an editor emptied the file on a full disk. Users would
/// otherwise only see "wrong name or password".
fn warn_if_empty(file: &Path, accounts: &[Account]) {
    if accounts.is_empty() {
        let hint = "woodward web --add-user NAME --role admin";
        print_stderr(format_args!(
            "warning: nobody can log in: {} has no accounts\nhint: {hint}",
            file.display()
        ));
    }
}

fn read_error(file: &Path, error: &io::Error) -> AccountsError {
    AccountsError(format!("cannot read {}: {error}", file.display()))
}

fn write_error(file: &Path, error: &io::Error) -> AccountsError {
    AccountsError(format!("cannot write {}: {error}", file.display()))
}

fn syntax_error(file: &Path, faults: &[(usize, String)]) -> AccountsError {
    let place = |(line, why): &(usize, String)| format!("{}:{line}: error: {why}", file.display());
    let s = if faults.len() == 1 { "" } else { "s" };
    let lines: Vec<String> = faults.iter().map(place).collect();
    let text =
        format!("{}\ncannot use {}: {} error{s}", lines.join("\n"), file.display(), faults.len());
    AccountsError(text)
}

/// Parses the file. Returns all accounts, or all errors with their line numbers.
fn parse_accounts(text: &str) -> Result<Vec<Account>, Vec<(usize, String)>> {
    let mut accounts = Vec::<Account>::new();
    let mut faults = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        match parse_account(&words) {
            Ok(account) if accounts.iter().any(|other| other.name == account.name) => {
                faults.push((at + 1, format!("{} is already defined", account.name)));
            }
            Ok(account) => accounts.push(account),
            Err(why) => faults.push((at + 1, why)),
        }
    }
    if faults.is_empty() { Ok(accounts) } else { Err(faults) }
}

fn parse_account(words: &[&str]) -> Result<Account, String> {
    let [name, role, hash] = words else {
        return Err(
            "this line is not an account; allowed: NAME ROLE PASSWORD, as --add-user writes them"
                .to_owned(),
        );
    };
    if let Some(why) = name_error(name) {
        return Err(why);
    }
    let role = Role::read(role)?;
    let hash = Some(*hash).filter(|hash| *hash != "-");
    if hash.is_some_and(|hash| PasswordHash::new(hash).is_err()) {
        return Err(format!(
            "{name} has no hashed password; allowed: what --add-user writes, or -"
        ));
    }
    Ok(Account { name: (*name).to_owned(), role, hash: hash.map(str::to_owned) })
}

/// Returns why a user name is invalid, if it is. Names are restricted because they appear in events
/// and HTTP headers.
fn name_error(name: &str) -> Option<String> {
    let allowed = |c: char| c.is_alphanumeric() || "._@-".contains(c);
    let good = !name.is_empty() && name.len() <= 64 && name.chars().all(allowed);
    (!good).then(|| format!("\"{name}\" is not a valid name; allowed: letters, digits and . _ @ -"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn an_added_account_accepts_only_its_password() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("below/web-accounts");
        add(&file, "ana", Role::Operator, Some("secret word")).unwrap();
        add(&file, "carl", Role::Admin, None).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
        assert!(!fs::read_to_string(&file).unwrap().contains("secret"));
        let accounts = Accounts::open(&file).unwrap();
        assert!(accounts.verify("ana", "secret word"));
        assert!(!accounts.verify("ana", "secret"));
        assert!(!accounts.verify("carl", "-") && !accounts.verify("nobody", ""));
        assert_eq!((accounts.role("ana"), accounts.role("nobody")), (Some(Role::Operator), None));
        // Changes to the file take effect immediately.
        add(&file, "ana", Role::Viewer, Some("another")).unwrap();
        assert_eq!(
            (accounts.role("ana"), accounts.verify("ana", "secret word")),
            (Some(Role::Viewer), false)
        );
        assert!(remove(&file, "ana").unwrap() && !remove(&file, "ana").unwrap());
        assert_eq!(accounts.role("ana"), None);
    }

    #[test]
    fn a_file_from_a_windows_editor_can_be_read_and_changed() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        fs::write(&file, b"\xef\xbb\xbfana viewer -\r\n# for Mr. M\xfcller\r\nben viewer -\r\n")
            .unwrap();
        assert_eq!(Accounts::open(&file).unwrap().role("ana"), Some(Role::Viewer));
        add(&file, "ana", Role::Admin, None).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"ana admin -\n# for Mr. M\xfcller\nben viewer -\n");
    }

    #[test]
    fn concurrent_additions_are_all_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        std::thread::scope(|scope| {
            for name in 0..8 {
                let file = &file;
                scope.spawn(move || add(file, &format!("n{name}"), Role::Viewer, None).unwrap());
            }
        });
        assert_eq!(load(&file).unwrap().len(), 8);
    }

    #[test]
    fn a_change_preserves_permissions_and_symbolic_links() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("accounts");
        let link = dir.path().join("link");
        add(&file, "ana", Role::Viewer, None).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        add(&link, "ben", Role::Viewer, None).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o640);
        assert_eq!(load(&file).unwrap().len(), 2);
    }

    #[test]
    fn a_failed_write_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        // A directory cannot be replaced by a file.
        let full = dir.path().join("accounts");
        fs::create_dir(&full).unwrap();
        assert!(write_atomically(&full, b"ana viewer -\n").is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_restored_with_its_old_mtime_is_reread() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        fs::write(&file, "ana viewer -\n").unwrap();
        let time = fs::metadata(&file).unwrap().modified().unwrap();
        let accounts = Accounts::open(&file).unwrap();
        // Wait until the file system's clock has advanced.
        while fs::write(dir.path().join("other"), "").is_ok()
            && fs::metadata(dir.path().join("other")).unwrap().modified().unwrap() == time
        {}
        fs::write(&file, "ben viewer -\n").unwrap();
        File::options().write(true).open(&file).unwrap().set_modified(time).unwrap();
        assert_eq!((accounts.role("ana"), accounts.role("ben")), (None, Some(Role::Viewer)));
    }

    #[test]
    fn every_invalid_line_is_reported_with_its_number() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        fs::write(
            &file,
            "# mine\nana opertor -\nana viewer -\nben\n\nc/d admin -\nana admin -\neve admin x\n",
        )
        .unwrap();
        let error = Accounts::open(&file)
            .unwrap_err()
            .to_string()
            .replace(&format!("{}", file.display()), "F");
        insta::assert_snapshot!(error, @r#"
        F:2: error: unknown role "opertor", did you mean "operator"?; allowed: viewer, operator, admin
        F:4: error: this line is not an account; allowed: NAME ROLE PASSWORD, as --add-user writes them
        F:6: error: "c/d" is not a valid name; allowed: letters, digits and . _ @ -
        F:7: error: ana is already defined
        F:8: error: eve has no hashed password; allowed: what --add-user writes, or -
        cannot use F: 5 errors
        "#);
    }
}
