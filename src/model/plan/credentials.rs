//! Credentials: files that a service receives in a private directory, as with systemd's
//! `LoadCredential=`.

/// The environment variable that names the directory.
pub const VARIABLE: &str = "CREDENTIALS_DIRECTORY";

/// Returns whether `name` is valid for a credential: it is a plain file name that needs no quoting
/// in a unit.
pub fn is_valid_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.@-".contains(c);
    (1..=255).contains(&name.len()) && name.chars().all(is_allowed) && !matches!(name, "." | "..")
}
