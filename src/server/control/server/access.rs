//! Decides which clients may use the control socket, and for which requests.

use std::os::fd::AsFd;
use std::sync::Arc;

use nix::unistd::{Gid, geteuid};
use tokio::net::unix::UCred;
use woodward_host::os::channels::peer_groups;
use woodward_host::record::Who;
use woodward_host::record::format::{is_within, printable};
use woodward_model::plan::accounts;
use woodward_model::plan::supervisord::Socket;
use woodward_model::util::report::{Code, Failure};

use super::{ServerConfig, run_blocking};
use crate::control::api::Params;
use crate::control::api::requests::Requester;
use crate::control::rpc::WRONG_PASSWORD;

/// Which clients a server admits besides the daemon's user and root.
#[derive(Clone)]
pub(in crate::control) struct Access {
    /// The group whose members have all rights on the daemon's own socket.
    group: Option<Gid>,
    /// Whether the client's process has `group`. A container gets groups that `/etc/group` does
    /// not list.
    has_group: bool,
    supervisorctl: Option<Arc<Socket>>,
}

impl Access {
    pub(in crate::control) fn of(config: &ServerConfig) -> Access {
        Access {
            group: config.group,
            has_group: false,
            supervisorctl: config.supervisorctl.clone().map(Arc::new),
        }
    }

    pub(super) fn for_connection(&self, stream: &impl AsFd) -> Access {
        let has_group = self
            .group
            .is_some_and(|group| peer_groups::of(stream.as_fd()).contains(&group.as_raw()));
        Access { has_group, ..self.clone() }
    }

    /// Returns the rights that a client other than root and the daemon's user has without a
    /// password. This may look up its groups.
    fn rights_of(&self, peer: &Peer) -> Option<Rights> {
        match &self.supervisorctl {
            // As under supervisord, the socket's mode has decided who can connect.
            Some(socket) => {
                (!socket.has_password).then(|| Rights::Supervisorctl { tree: socket.tree.clone() })
            }
            None if self.has_group => Some(Rights::All),
            None => peer.is_allowed(geteuid().as_raw(), self.group).then_some(Rights::All),
        }
    }
}

/// What a client may do. This is decided once, when it connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rights {
    All,
    /// Only the actions of `supervisorctl`, on the tree of the configuration file.
    Supervisorctl {
        tree: String,
    },
}

/// Which clients may use a route.
#[derive(Clone, Copy)]
pub(super) enum Rule {
    /// Only those with [`Rights::All`].
    Operators,
    /// Also those of `supervisorctl`, with no other parameters than these. Another one, such as
    /// `save`, would give a client more power than it has under supervisord.
    Supervisorctl(&'static [&'static str]),
    /// Like [`Rule::Supervisorctl`], if the route's argument is a path in the client's tree.
    SupervisorctlInOwnTree(&'static [&'static str]),
}

/// Returns whether `rule` lets the `supervisorctl` of `tree` send a request.
fn is_for_supervisorctl(tree: &str, rule: Rule, argument: &str, params: &Params) -> bool {
    let allowed = match rule {
        Rule::Supervisorctl(allowed) => allowed,
        Rule::SupervisorctlInOwnTree(allowed) if is_within(argument, tree) => allowed,
        Rule::SupervisorctlInOwnTree(_) | Rule::Operators => return false,
    };
    let is_allowed = |(name, value): (&str, &str)| match name {
        _ if !allowed.contains(&name) => false,
        "path" => value.split(',').all(|path| is_within(path, tree)),
        "tree" => value == tree,
        _ => true,
    };

    // Without a path, a request is about all trees.
    let lacks_path = allowed.contains(&"path") && params.pairs().all(|(name, _)| name != "path");
    !lacks_path && params.pairs().all(is_allowed)
}

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub(in crate::control) struct Peer {
    /// The user ID, or `None` if the kernel does not report it.
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    /// The login name, if it has been looked up.
    pub(super) name: Option<String>,
    /// `None` until the client is admitted.
    pub(super) rights: Option<Rights>,
}

impl Peer {
    /// Decides the rights of a connection's client. Fails if it has none.
    pub(super) async fn admit(client: Option<UCred>, access: Access) -> Result<Peer, Failure> {
        let (uid, gid) = client.map(|client| (client.uid(), client.gid())).unzip();
        let peer = Peer { uid, gid, name: None, rights: None };
        if peer.is_owner_or_root() {
            return Ok(Peer { rights: Some(Rights::All), ..peer });
        }

        // Users and groups may come from a directory server that hangs. Look them up on a thread,
        // so that only this client waits.
        let needs_password = access.supervisorctl.is_some();
        let look_up = move || Peer {
            name: Some(peer.name()),
            rights: access.rights_of(&peer),
            ..peer.clone()
        };
        let peer = run_blocking(look_up).await;
        match peer.rights {
            Some(_) => Ok(peer),
            None if needs_password => Err(Failure::new(Code::NotPermitted, WRONG_PASSWORD)
                .hint("give supervisorctl the username and the password of [unix_http_server]")),
            None => Err(peer.denial("this daemon belongs to another user")),
        }
    }

    /// Returns the peer for a client that has given the password of supervisorctl's socket.
    pub(super) fn with_password(client: Option<UCred>, access: &Access) -> Option<Peer> {
        let (uid, gid) = client.map(|client| (client.uid(), client.gid())).unzip();
        let tree = access.supervisorctl.as_ref()?.tree.clone();
        Some(Peer { uid, gid, name: None, rights: Some(Rights::Supervisorctl { tree }) })
    }

    /// Fails unless the peer's rights cover a request to a route with this `rule`.
    pub(super) fn authorize(
        &self,
        rule: Rule,
        argument: &str,
        params: &Params,
    ) -> Result<(), Failure> {
        match &self.rights {
            Some(Rights::All) => Ok(()),
            Some(Rights::Supervisorctl { tree })
                if is_for_supervisorctl(tree, rule, argument, params) =>
            {
                Ok(())
            }
            _ => {
                Err(self.denial("this socket gives other users only the actions of supervisorctl"))
            }
        }
    }

    /// Looks up the peer's name on a thread, for a request that records who has made it.
    pub(super) async fn with_name(self) -> Peer {
        if self.name.is_some() {
            return self;
        }
        run_blocking(move || Peer { name: Some(self.name()), ..self.clone() }).await
    }

    /// Returns the only tree that the peer may see and control, if it has such a limit.
    pub(in crate::control) fn only_tree(&self) -> Option<String> {
        match &self.rights {
            Some(Rights::Supervisorctl { tree }) => Some(tree.clone()),
            Some(Rights::All) | None => None,
        }
    }

    fn denial(&self, why: &str) -> Failure {
        let hint = "run the command as the daemon's user, as root, or as a member of the group in the `socket_group` setting";

        Failure::new(Code::NotPermitted, format!("access denied for {}: {why}", self.name()))
            .hint(hint)
    }

    /// Returns whether the peer is the daemon's own user or root.
    pub(in crate::control) fn is_owner_or_root(&self) -> bool {
        self.uid.is_some_and(|uid| uid == 0 || uid == geteuid().as_raw())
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

    /// Returns the requester and the reason for a request. A client such as the web console names
    /// the user that it acts for in `by=`.
    pub(in crate::control) fn requester(&self, Requester { by, text }: Requester) -> Who {
        let own = self.name();
        let by = match by.filter(|by| *by != own) {
            Some(by) => format!("{} through {own}", printable(&by)),
            None => own,
        };
        Who { by, text }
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
