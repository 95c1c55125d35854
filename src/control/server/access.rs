//! Decides which clients may use the control socket.

use nix::unistd::{Gid, geteuid};
use tokio::net::UnixStream;

use super::{ServerConfig, run_blocking};
use crate::control::message::Problem;
use crate::control::params::Params;
use crate::plan::accounts;
use crate::record::Who;
use crate::record::format::printable;
use crate::util::report::Code;

/// Which clients a server admits besides the daemon's user and root.
#[derive(Clone, Copy)]
pub(in crate::control) struct Access {
    group: Option<Gid>,
    /// Whether every client that can open the socket may use `supervisorctl`.
    admits_supervisorctl: bool,
}

impl Access {
    pub(in crate::control) fn of(config: &ServerConfig) -> Access {
        let admits_supervisorctl = config.supervisorctl.as_ref().is_some_and(|socket| !socket.has_password);
        Access { group: config.group, admits_supervisorctl }
    }
}

/// Returns whether `supervisorctl` uses this endpoint. Others, such as `exec`, would give a client more power
/// than it has under supervisord.
fn is_for_supervisorctl(path: &str) -> bool {
    matches!(path, "/v1" | "/v1/programs" | "/v1/logs" | "/v1/start" | "/v1/stop" | "/v1/signal")
        || path.starts_with("/v1/status/")
}

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub(in crate::control) struct Peer {
    /// The user ID, or `None` if the kernel does not report it.
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    /// The login name, if it has been looked up.
    pub(super) name: Option<String>,
}

impl Peer {
    /// Identifies the client of a connection.
    pub(in crate::control) fn of(stream: &UnixStream) -> Peer {
        let peer = stream.peer_cred().ok();
        Peer { uid: peer.map(|peer| peer.uid()), gid: peer.map(|peer| peer.gid()), name: None }
    }

    /// Fails unless the peer has access. For a request that `changes` something, the returned peer has its
    /// name resolved.
    pub(in crate::control) async fn authorize(
        self,
        access: Access,
        path: &str,
        changes: bool,
    ) -> Result<Peer, Problem> {
        let own = geteuid().as_raw();
        let is_open = access.admits_supervisorctl && is_for_supervisorctl(path);
        if !changes && (is_open || self.is_allowed(own, None)) {
            return Ok(self);
        }
        // Users and groups may come from a directory server that hangs. Look them up on a thread, so that
        // only this request waits.
        let look_up = move || {
            let may = is_open || self.is_allowed(own, access.group);
            (may, Peer { name: (changes || !may).then(|| self.name()), ..self.clone() })
        };
        let (may, peer) = run_blocking(look_up).await;
        if !may {
            let error = format!("access denied for {}: this daemon belongs to another user", peer.name());
            let hint = "run the command as that user, as root, or as a member of the group in the `socket_group` setting";
            return Err(Problem::with_code(Code::NotPermitted, error).hint(hint));
        }
        Ok(peer)
    }

    /// Returns whether the peer is the daemon's own user or root.
    pub(in crate::control) fn is_owner_or_root(&self) -> bool {
        self.is_allowed(geteuid().as_raw(), None)
    }

    /// Returns whether the peer is the daemon's own user, root, or a member of `group`.
    pub(super) fn is_allowed(&self, own: u32, group: Option<Gid>) -> bool {
        let Some(uid) = self.uid else { return false };
        uid == own || uid == 0 || group.is_some_and(|group| self.is_member(uid, group))
    }

    /// Returns whether `group` is the peer's primary group or one of its user's groups.
    fn is_member(&self, uid: u32, group: Gid) -> bool {
        let own = self.gid.map(Gid::from_raw);
        let of_user = || {
            let user = accounts::user_numbered(uid).ok()??;
            accounts::groups_of(&user.name, user.gid).ok()
        };
        own == Some(group) || of_user().is_some_and(|groups| groups.contains(&group.as_raw()))
    }

    /// Returns the requester and the reason for a request. A client such as the web console names the user
    /// that it acts for in `by=`.
    pub(in crate::control) fn requester(&self, params: &mut Params) -> Who {
        let own = self.name();
        let by = match params.take("by").filter(|by| *by != own) {
            Some(by) => format!("{} through {own}", printable(&by)),
            None => own,
        };
        Who { by, text: params.take("text") }
    }

    /// Returns the login name, or the user ID if there is no name.
    pub(in crate::control) fn name(&self) -> String {
        if let Some(name) = &self.name {
            return name.clone();
        }
        let Some(uid) = self.uid else { return "?".to_owned() };
        match accounts::user_numbered(uid) {
            Ok(Some(user)) => user.name,
            _ => format!("uid {uid}"),
        }
    }
}
