//! Tracks the symbolic links of other accounts that a walk has followed, and decides where they may
//! lead.
//!
//! The account must be allowed to enter every directory on the way to the target. The link is then
//! harmless if it leads to a directory that the account controls, or to one directly inside such a
//! directory. This is the case of a deploy account's `current` link. For any other link, the
//! account must also be allowed to use the file at the end.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::account::{self, Account, Right};
use super::directory::Handle;
use super::refusal;

const REMEDY: &str = "if the link is intended, write its target instead";

#[derive(Clone, Debug, Default)]
pub(super) struct ForeignLinks(Vec<ForeignLink>);

#[derive(Clone, Debug)]
struct ForeignLink {
    path: PathBuf,
    owner: u32,
    /// The owner of the link or of its directory.
    account: Account,
    /// The number of components that follow the link in the path.
    components_after: usize,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The account could have walked this far itself.
    Undecided,
    Harmless,
    /// The walk has passed a place that the account cannot pass.
    Forbidden,
}

impl ForeignLinks {
    /// Notes that the walk follows the link at `path`.
    pub fn follow(
        &mut self,
        path: &Path,
        link: &Metadata,
        directory: &Metadata,
        components_after: usize,
    ) -> io::Result<()> {
        let owner = Account::owning(link);
        let directory_owner = Account::owning(directory).filter(|account| Some(*account) != owner);

        // The kernel does not apply `fs.protected_symlinks` to a walk by descriptor.
        let is_public = account::is_sticky(directory) && account::is_world_writable(directory);
        if let Some(owner) = owner
            && is_public
            && link.uid() != directory.uid()
        {
            return Err(refusal(format!(
                "the symbolic link {} belongs to {owner}, and every user can write to its directory; {REMEDY}",
                path.display()
            )));
        }

        self.0.extend(owner.into_iter().chain(directory_owner).map(|account| ForeignLink {
            path: path.to_owned(),
            owner: link.uid(),
            account,
            components_after,
            state: State::Undecided,
        }));
        Ok(())
    }

    /// Notes that the walk looks up a name in a directory.
    pub fn search(&mut self, directory: &Handle) {
        self.change(State::Undecided, State::Forbidden, |link| {
            !link.account.may(Right::Search, directory)
        });
    }

    /// Notes that the walk reaches a place where modes do not tell what an account may do, such as
    /// the target of a link in `/proc`.
    pub fn jump(&mut self) {
        self.change(State::Undecided, State::Forbidden, |_| true);
    }

    /// Notes that the configured path continues with `..`, and so may leave the directory of an
    /// account.
    pub fn ascend(&mut self) {
        self.change(State::Harmless, State::Undecided, |_| true);
    }

    /// Notes that the walk has entered a directory, with `parent` if it came from there.
    pub fn enter(&mut self, directory: &Handle, parent: Option<&Handle>, components_left: usize) {
        self.change(State::Undecided, State::Harmless, |link| {
            let is_resolved = components_left <= link.components_after;
            let is_shared = |parent| {
                link.account.controls(parent) && link.account.may(Right::Search, directory)
            };
            is_resolved && (link.account.controls(directory) || parent.is_some_and(is_shared))
        });
    }

    fn change(&mut self, from: State, to: State, applies: impl Fn(&ForeignLink) -> bool) {
        for link in self.0.iter_mut().filter(|link| link.state == from && applies(link)) {
            link.state = to;
        }
    }

    /// Fails for the first link that is forbidden, or undecided and not accepted by `is_allowed`.
    /// `verb` says what its account may not do.
    pub fn require(&self, verb: &str, is_allowed: impl Fn(Account) -> bool) -> io::Result<()> {
        let refused = self.0.iter().find(|link| match link.state {
            State::Undecided => !is_allowed(link.account),
            State::Harmless => false,
            State::Forbidden => true,
        });
        let Some(link) = refused else { return Ok(()) };

        let owner = account::user_name(link.owner);
        let account = link.account.to_string();
        let place = if owner == account {
            String::new()
        } else {
            format!(" but is in a directory of {account}")
        };
        Err(refusal(format!(
            "the symbolic link {} belongs to {owner}{place}, who may not {verb} its target; {REMEDY}",
            link.path.display()
        )))
    }

    pub fn are_harmless(&self) -> bool {
        self.0.iter().all(|link| link.state == State::Harmless)
    }

    /// Fails if a link has led to a place that its account cannot reach.
    pub fn require_reachable(&self) -> io::Result<()> {
        self.require("access", |_| true)
    }
}
