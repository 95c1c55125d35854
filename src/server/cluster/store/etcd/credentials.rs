//! The credentials for etcd, which can be rotated at run time. Requests never wait for the periodic
//! check.
//!
//! | credential | takes effect |
//! |---|---|
//! | certificates | when more members accept them than reject them while still accepting the old ones |
//! | password | at the next login; if it is rejected, the last accepted password is tried |
//!
//! So a botched rotation, or one that etcd does not know about yet, does not cut the node off.
//! Existing connections stay in use, because etcd checks certificates only when a connection is
//! made.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use woodward_host::net::renewed::Reloadable;
use woodward_host::net::tls::{Files, Tls, TlsError};
use woodward_host::settings;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::{boxed, spawn};

use super::{Shared, User};

/// The interval at which the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The files are checked this soon after a member has failed, because new credentials may fix that.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Credentials {
    pub login: Option<Arc<Login>>,
    tls: Option<Arc<Reloadable<Tls>>>,
    /// When the files are checked next. `None` while a check is running, or if there are no files.
    next_check: Mutex<Option<Instant>>,
}

/// The etcd user and its password.
pub(super) struct Login {
    pub name: String,
    pub password: Arc<Reloadable<String>>,
    history: Mutex<LoginHistory>,
}

#[derive(Default)]
struct LoginHistory {
    /// The last password that etcd accepted.
    accepted: Option<Arc<String>>,
    /// The rejected password about which a warning has already been logged.
    refused: Option<Arc<String>>,
}

impl fmt::Debug for Login {
    /// Omits the passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

fn warn(text: &str) {
    tracing::warn!(target: "woodward::cluster::store::etcd::credentials", "{text}");
}

impl Credentials {
    /// Loads the credentials. `files` are the certificates, if any are needed. `password_file` is
    /// checked for a new password.
    pub(super) fn open(
        user: Option<User>,
        password_file: Option<PathBuf>,
        files: Option<Files>,
    ) -> Result<Credentials, TlsError> {
        let login = user.map(|User { name, password }| {
            let renewed = password_file.iter().cloned().collect();
            let file = password_file.unwrap_or_default();
            let password =
                Reloadable::with_initial(password, renewed, warn, move || first_line(&file));
            Arc::new(Login { name, password, history: Mutex::default() })
        });
        let tls = files
            .map(|files| Reloadable::open(files.all(), warn, move || Tls::open(&files)))
            .transpose()?;
        let renewable = login.is_some() || tls.is_some();
        Ok(Credentials { login, tls, next_check: Mutex::new(renewable.then(Instant::now)) })
    }

    /// Returns the TLS configuration for members that use https.
    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        self.tls.as_ref().map(|tls| tls.current())
    }

    /// Brings the next check of the files forward, because a member has failed and the credentials
    /// may be the cause.
    pub(super) fn check_soon(&self) {
        if let Some(again) = self.next_check.locked().as_mut() {
            *again = (*again).min(Instant::now() + RETRY_DELAY);
        }
    }

    fn claim_due_check(&self) -> bool {
        self.next_check.locked().take_if(|again| *again <= Instant::now()).is_some()
    }
}

fn first_line(file: &Path) -> Result<String, String> {
    let text = settings::file::text(file)
        .map_err(|error| format!("cannot log in to etcd: {}: {error}", file.display()))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

impl Login {
    /// Returns the current password from the file, and the last accepted password if it differs.
    pub(super) async fn passwords(&self) -> (Arc<String>, Option<Arc<String>>) {
        let now = self.password.latest().await;
        let before = self.history.locked().accepted.clone().filter(|before| *before != now);
        (now, before)
    }

    /// Records that etcd accepted `password`, and warns once if that is not the password in the
    /// file.
    pub(super) fn record_accepted(&self, password: Arc<String>) {
        let now = self.password.current();
        let mut logins = self.history.locked();
        if password != now && logins.refused.replace(now.clone()) != Some(now) {
            warn(
                "etcd refuses the new password in etcd_password_file; the previous password stays in use",
            );
        }
        logins.accepted = Some(password);
    }
}

/// Checks for rotated credentials in the background, if a check is due.
pub(super) fn check_if_due(shared: &Arc<Shared>) {
    if shared.common.credentials.claim_due_check() {
        let shared = shared.clone();
        spawn(async move {
            renew(&shared).await;
            *shared.common.credentials.next_check.locked() = Some(Instant::now() + CHECK_INTERVAL);
        });
    }
}

/// Rereads the files, and switches to new certificates if etcd accepts them.
pub(super) async fn renew(shared: &Arc<Shared>) {
    let Credentials { login, tls, .. } = &shared.common.credentials;
    if let Some(login) = login {
        // A login rereads the file too, but an unreadable file should be reported before a login is
        // needed.
        login.password.latest().await;
    }

    let Some(tls) = tls else { return };
    let Some(candidate) = tls.candidate().await else { return };

    let mut asked = JoinSet::new();
    for member in shared.members.iter().filter(|member| member.is_secure()).cloned() {
        let new = candidate.value.clone();
        let old = tls.current();
        let timeout = shared.request_timeout();
        asked.spawn(boxed(async move {
            let Err(why) = member.accepts_certificates(&new, timeout).await else { return Ok(()) };
            // A member that also fails with the old certificates is down, which does not count as a
            // rejection.
            let refuses = member.accepts_certificates(&old, timeout).await.is_ok();
            Err((refuses, format!("{}: {why}", member.name)))
        }));
    }

    let mut taken = 0;
    let mut refused = 0;
    let mut reason = String::new();
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok(Ok(())) => taken += 1,
            Ok(Err((refuses, why))) => {
                if refuses || reason.is_empty() {
                    reason = why;
                }
                refused += usize::from(refuses);
            }
            Err(_) => {}
        }
    }

    if taken > refused {
        tls.adopt(candidate)
    } else {
        tls.refuse(&format!("cannot use the renewed certificates for etcd: {reason}"))
    }
}
