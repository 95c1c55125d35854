//! Login sessions. Each has a cookie for the browser, and a token that only the page itself can
//! read. A request needs both, because browsers send a cookie to every port of a host.
//!
//! A session ends when the user logs out, or after twelve hours without a request or an open
//! stream. Sessions can be stored in a file, so that they survive a restart of the console. The
//! file has only hashes of the cookies, which cannot be used to log in.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Mutex;

use blake2::{Blake2s256, Digest};
use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_model::util::atomic_file::{self, PRIVATE};
use woodward_model::util::report::print_stderr;
use woodward_model::util::sync::Locked;

/// A session expires when it has not been used for this many milliseconds.
const SESSION_LIFETIME: u64 = 12 * 3_600_000;
/// The time of a session's last use is only updated when it is this many milliseconds old, which
/// limits the writes.
const USE_PRECISION: u64 = 60_000;
/// The maximum number of sessions. Beyond it, the least recently used one is dropped.
const MAX_SESSIONS: usize = 1000;

/// The session of a logged-in user.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Session {
    /// The user name.
    pub name: String,
    /// The hash of the cookie.
    id: String,
    /// The token that the page sends with every request.
    pub token: String,
    /// Identifies the password that was valid at login. The session ends when the password
    /// changes.
    pub mark: Option<String>,
    /// The time of the last request, in milliseconds since 1970.
    last_used: u64,
}

impl Session {
    fn is_valid(&self, now: u64) -> bool {
        now.saturating_sub(self.last_used) < SESSION_LIFETIME
    }
}

/// The contents of the file.
#[derive(Deserialize)]
struct Stored {
    #[serde(default)]
    sessions: Vec<Session>,
}

/// All sessions.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    /// The sessions by the hash of their cookie.
    all: Mutex<HashMap<String, Session>>,
    file: Option<PathBuf>,
}

impl Sessions {
    /// Reads the sessions from `file`, where changes are stored too. If it is unreadable, users
    /// have to log in again.
    pub fn stored_in(file: PathBuf) -> Sessions {
        let read = std::fs::read(&file)
            .and_then(|text| Ok(serde_json::from_slice::<Stored>(&text)?.sessions));
        let sessions = read.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                print_stderr(format_args!(
                    "warning: cannot resume the logins in {}: {error}",
                    file.display()
                ));
            }
            Vec::new()
        });
        let all = sessions.into_iter().map(|session| (session.id.clone(), session)).collect();
        Sessions { all: Mutex::new(all), file: Some(file) }
    }

    /// Starts a session, and returns it with the value of its cookie.
    pub fn begin(&self, name: &str, mark: Option<String>) -> (String, Session) {
        let cookie = random_secret();
        let now = clock::wall();
        let session = Session {
            name: name.to_owned(),
            id: hash(&cookie),
            token: random_secret(),
            mark,
            last_used: now,
        };
        let mut all = self.all.locked();
        all.retain(|_, session| session.is_valid(now));
        if all.len() >= MAX_SESSIONS
            && let Some(oldest) =
                all.iter().min_by_key(|(_, session)| session.last_used).map(|(key, _)| key.clone())
        {
            all.remove(&oldest);
        }
        all.insert(session.id.clone(), session.clone());
        self.store(&all);
        (cookie, session)
    }

    /// Returns the session for this cookie unless it has expired, and marks it as used.
    pub fn find(&self, cookie: &str) -> Option<Session> {
        self.touch(&hash(cookie))
    }

    /// Returns whether a session has not ended yet, and marks it as used.
    pub fn is_open(&self, session: &Session) -> bool {
        self.touch(&session.id).is_some()
    }

    fn touch(&self, id: &str) -> Option<Session> {
        let now = clock::wall();
        let mut all = self.all.locked();
        let session = all.get(id).filter(|session| session.is_valid(now))?.clone();
        if now.abs_diff(session.last_used) >= USE_PRECISION {
            all.insert(id.to_owned(), Session { last_used: now, ..session.clone() });
            self.store(&all);
        }
        Some(session)
    }

    /// Ends the session for this cookie.
    pub fn end(&self, cookie: &str) {
        let mut all = self.all.locked();
        if all.remove(&hash(cookie)).is_some() {
            self.store(&all);
        }
    }

    fn store(&self, all: &HashMap<String, Session>) {
        let Some(file) = &self.file else { return };
        let sessions: Vec<&Session> = all.values().collect();
        let text = serde_json::json!({ "sessions": sessions }).to_string();
        let temporary = atomic_file::hidden_temporary(file);
        if let Err(error) =
            atomic_file::replace_unsynced_via(&temporary, file, text.as_bytes(), PRIVATE)
        {
            print_stderr(format_args!(
                "warning: cannot store the logins in {}: {error}",
                file.display()
            ));
            // An outdated file would revive sessions that have ended. It may not exist.
            let _ = std::fs::remove_file(file);
        }
    }
}

fn hash(cookie: &str) -> String {
    hexadecimal(&Blake2s256::digest(cookie.as_bytes()))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns 32 random bytes in hexadecimal.
pub(crate) fn random_secret() -> String {
    let mut bytes = [0u8; 32];
    // Without randomness, no login may succeed. The panic fails only this request.
    assert!(getrandom::fill(&mut bytes).is_ok(), "cannot get random numbers from the kernel");
    hexadecimal(&bytes)
}

/// Compares two secrets in a time that does not depend on where they differ.
pub(crate) fn constant_time_eq(one: &str, other: &str) -> bool {
    let differ = one.bytes().zip(other.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b));
    one.len() == other.len() && std::hint::black_box(differ) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_found_by_its_cookie_until_it_ends() {
        let sessions = Sessions::default();
        let (cookie, session) = sessions.begin("ana", None);
        assert_eq!(sessions.find(&cookie).map(|found| found.token), Some(session.token.clone()));
        assert!(sessions.is_open(&session));
        assert!(sessions.find("").is_none() && sessions.find(&random_secret()).is_none());
        sessions.end(&cookie);
        assert!(sessions.find(&cookie).is_none() && !sessions.is_open(&session));
    }

    #[test]
    fn secrets_match_only_if_they_are_identical() {
        assert!(
            constant_time_eq("abc", "abc")
                && !constant_time_eq("abc", "abd")
                && !constant_time_eq("abc", "ab")
                && !constant_time_eq("", "a")
        );
    }
}
