//! What this side shows to etcd, renewed while it is at work. Nobody who asks etcd something waits for that.
//!
//! | renewed | counts |
//! |---|---|
//! | certificates | when more members take them than refuse them and still take those from before |
//! | password | at the next login; after it the last one that was taken is tried |
//!
//! So neither a renewal that went wrong nor one that etcd does not know of yet costs anybody the register. Connections that stand are
//! used on: etcd looks at certificates when one is made.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Shared, User};
use crate::settings;
use crate::store::renewed::Renewed;
use crate::store::tls::{Files, Tls, TlsError};

/// Files are looked at so often.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// So soon after a member could not be used: others may have mended just that.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Credentials {
    pub login: Option<Arc<Login>>,
    tls: Option<Arc<Renewed<Tls>>>,
    /// When files are to be looked at again; `None`: it is being done, or there are none.
    look_again: Mutex<Option<Instant>>,
}

/// Who logs in.
pub(super) struct Login {
    pub name: String,
    pub password: Arc<Renewed<String>>,
    logins: Mutex<Logins>,
}

#[derive(Default)]
struct Logins {
    /// The last password that etcd has taken.
    taken: Option<Arc<String>>,
    /// The one of which was said that it was not.
    refused: Option<Arc<String>>,
}

impl fmt::Debug for Login {
    /// Without passwords.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("name", &self.name).finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn warn(text: &str) {
    tracing::warn!("{text}");
}

impl Credentials {
    /// `files`: of certificates, if any are needed. `password_file`: where the user's password is renewed.
    pub(super) fn open(
        user: Option<User>,
        password_file: Option<PathBuf>,
        files: Option<Files>,
    ) -> Result<Credentials, TlsError> {
        let login = user.map(|User { name, password }| {
            let renewed = password_file.iter().cloned().collect();
            let file = password_file.unwrap_or_default();
            let password = Renewed::after(password, renewed, warn, move || first_line(&file));
            Arc::new(Login { name, password, logins: Mutex::default() })
        });
        let tls =
            files.map(|files| Renewed::open(files.all(), warn, move || Tls::open(&files))).transpose()?;
        let renewable = login.is_some() || tls.is_some();
        Ok(Credentials { login, tls, look_again: Mutex::new(renewable.then(Instant::now)) })
    }

    /// What is shown to members that are asked by https.
    pub(super) fn tls(&self) -> Option<Arc<Tls>> {
        self.tls.as_ref().map(|tls| tls.used())
    }

    /// A member cannot be used, and the files may say why.
    pub(super) fn doubt(&self) {
        if let Some(again) = lock(&self.look_again).as_mut() {
            *again = (*again).min(Instant::now() + RETRY_DELAY);
        }
    }

    fn is_due(&self) -> bool {
        lock(&self.look_again).take_if(|again| *again <= Instant::now()).is_some()
    }
}

fn first_line(file: &Path) -> Result<String, String> {
    let text = settings::file::text(file)
        .map_err(|error| format!("cannot log in to etcd: {}: {error}", file.display()))?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

impl Login {
    /// What the file has now; and what was taken last, if that is another one.
    pub(super) async fn passwords(&self) -> (Arc<String>, Option<Arc<String>>) {
        let now = self.password.fresh().await;
        let before = lock(&self.logins).taken.clone().filter(|before| *before != now);
        (now, before)
    }

    /// This one was taken.
    pub(super) fn note(&self, password: Arc<String>) {
        let now = self.password.used();
        let mut logins = lock(&self.logins);
        if password != now && logins.refused.replace(now.clone()) != Some(now) {
            warn("etcd refuses the new password in etcd_password_file; the previous password stays in use");
        }
        logins.taken = Some(password);
    }
}

/// Looks behind everybody's back whether something was renewed, if it is time.
pub(super) fn look(shared: &Arc<Shared>) {
    if shared.common.credentials.is_due() {
        let shared = shared.clone();
        tokio::spawn(async move {
            renew(&shared).await;
            *lock(&shared.common.credentials.look_again) = Some(Instant::now() + LOOK_INTERVAL);
        });
    }
}

/// Takes what was renewed if etcd does.
pub(super) async fn renew(shared: &Arc<Shared>) {
    let Credentials { login, tls, .. } = &shared.common.credentials;
    if let Some(login) = login {
        // A login does it, too; that the file cannot be read is to be known before one is needed.
        login.password.fresh().await;
    }
    let Some(tls) = tls else { return };
    let Some(candidate) = tls.candidate().await else { return };
    let mut asked = JoinSet::new();
    for member in shared.members.iter().filter(|member| member.is_secure()).cloned() {
        let (new, old, patience) = (candidate.made.clone(), tls.used(), shared.patience());
        asked.spawn(async move {
            let Err(why) = member.talks_to(&new, patience).await else { return Ok(()) };
            // One that is away refuses nothing.
            let refuses = member.talks_to(&old, patience).await.is_ok();
            Err((refuses, format!("{}: {why}", member.name)))
        });
    }
    let (mut taken, mut refused, mut reason) = (0, 0, String::new());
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
    match taken > refused {
        true => tls.adopt(candidate),
        false => tls.refuse(&format!("cannot use the renewed certificates for etcd: {reason}")),
    }
}
