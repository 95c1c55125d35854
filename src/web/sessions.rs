//! Login sessions. Each has a cookie for the browser, and a CSRF token that only the page itself can read.
//!
//! Sessions are kept in memory. They end when the console exits, when the user logs out, or after twelve
//! hours without a request.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard};

use woodward_engine::Time;

use crate::os::clock;
use crate::util::sync::Locked;

/// A session expires when it has not been used for this long.
const SESSION_LIFETIME: std::time::Duration = std::time::Duration::from_secs(12 * 3600);
/// The maximum number of sessions. Beyond it, the least recently used one is dropped.
const MAX_SESSIONS: usize = 1000;

/// The session of a logged-in user.
#[derive(Clone, Debug)]
pub struct Session {
    /// The user name.
    pub name: String,
    /// The CSRF token that the page sends with every change.
    pub token: String,
    /// Identifies the password that was valid at login. The session ends when the password changes.
    pub mark: Option<String>,
    last_used: Time,
}

/// All sessions, by the value of their cookie.
#[derive(Debug, Default)]
pub struct Sessions(Mutex<HashMap<String, Session>>);

impl Sessions {
    /// Starts a session, and returns it with the value of its cookie.
    pub fn begin(&self, name: &str, mark: Option<String>) -> (String, Session) {
        let (cookie, now) = (random_secret(), clock::lasting());
        let session = Session { name: name.to_owned(), token: random_secret(), mark, last_used: now };
        let mut all = self.lock();
        all.retain(|_, session| now.since(session.last_used) < SESSION_LIFETIME);
        if all.len() >= MAX_SESSIONS
            && let Some(oldest) =
                all.iter().min_by_key(|(_, session)| session.last_used).map(|(key, _)| key.clone())
        {
            all.remove(&oldest);
        }
        all.insert(cookie.clone(), session.clone());
        (cookie, session)
    }

    /// Returns the session for this cookie unless it has expired, and marks it as used.
    pub fn find(&self, cookie: &str) -> Option<Session> {
        let now = clock::lasting();
        let mut all = self.lock();
        let session =
            all.get_mut(cookie).filter(|session| now.since(session.last_used) < SESSION_LIFETIME)?;
        session.last_used = now;
        Some(session.clone())
    }

    /// Ends the session for this cookie.
    pub fn end(&self, cookie: &str) {
        self.lock().remove(cookie);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Session>> {
        self.0.locked()
    }
}

/// Returns 32 random bytes in hexadecimal.
pub fn random_secret() -> String {
    let mut bytes = [0u8; 32];
    // Without randomness, no login may succeed. The panic fails only this request.
    assert!(getrandom::fill(&mut bytes).is_ok(), "cannot get random numbers from the kernel");
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares two secrets in a time that does not depend on where they differ.
pub fn constant_time_eq(one: &str, other: &str) -> bool {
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
        assert_eq!(sessions.find(&cookie).map(|found| found.token), Some(session.token));
        assert!(sessions.find("").is_none() && sessions.find(&random_secret()).is_none());
        sessions.end(&cookie);
        assert!(sessions.find(&cookie).is_none());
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
