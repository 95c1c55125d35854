//! Who is logged in: a cookie for the browser, and a token that only the page itself can read.
//!
//! Sessions live in memory and end with the console, by logging out, or when nothing was asked for half a day.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use woodward_engine::Time;

use crate::os::clock;

/// A session that was not used for longer is over.
const SESSION_LIFETIME: std::time::Duration = std::time::Duration::from_secs(12 * 3600);
/// More are not kept: the one that was not used for longest goes.
const MAX_SESSIONS: usize = 1000;

/// A person who has logged in.
#[derive(Clone, Debug)]
pub struct Session {
    /// Name of the user.
    pub name: String,
    /// What the page sends with whatever changes something.
    pub token: String,
    /// Of the password that it began with.
    pub mark: Option<String>,
    used: Time,
}

/// All of them, by the values of their cookies.
#[derive(Debug, Default)]
pub struct Sessions(Mutex<HashMap<String, Session>>);

impl Sessions {
    /// Begins one; gives the value of its cookie.
    pub fn begin(&self, name: &str, mark: Option<String>) -> (String, Session) {
        let (cookie, now) = (secret(), clock::lasting());
        let session = Session { name: name.to_owned(), token: secret(), mark, used: now };
        let mut all = self.lock();
        all.retain(|_, session| now.since(session.used) < SESSION_LIFETIME);
        if all.len() >= MAX_SESSIONS
            && let Some(oldest) =
                all.iter().min_by_key(|(_, session)| session.used).map(|(key, _)| key.clone())
        {
            all.remove(&oldest);
        }
        all.insert(cookie.clone(), session.clone());
        (cookie, session)
    }

    /// The one of this cookie, if it goes on.
    pub fn find(&self, cookie: &str) -> Option<Session> {
        let now = clock::lasting();
        let mut all = self.lock();
        let session = all.get_mut(cookie).filter(|session| now.since(session.used) < SESSION_LIFETIME)?;
        session.used = now;
        Some(session.clone())
    }

    /// Logs out.
    pub fn end(&self, cookie: &str) {
        self.lock().remove(cookie);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// 32 bytes that nobody can guess, in letters and digits.
pub fn secret() -> String {
    let mut bytes = [0u8; 32];
    // Without randomness nobody may be let in: a panic here is an answer, and the end of nothing else.
    assert!(getrandom::fill(&mut bytes).is_ok(), "cannot get random numbers from the kernel");
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether two secrets are the same, in the same time wherever they differ.
pub fn same(one: &str, other: &str) -> bool {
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
        assert!(sessions.find("").is_none() && sessions.find(&secret()).is_none());
        sessions.end(&cookie);
        assert!(sessions.find(&cookie).is_none());
    }

    #[test]
    fn secrets_are_the_same_only_in_full() {
        assert!(same("abc", "abc") && !same("abc", "abd") && !same("abc", "ab") && !same("", "a"));
    }
}
