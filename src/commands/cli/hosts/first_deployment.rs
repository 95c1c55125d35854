//! The first `apply -H` on a host. woodward's unit is skipped as long as it has no tree, so no
//! daemon can take the files. The bridge stores them, and starts the unit.

use std::path::PathBuf;

use woodward_formats::units::Scope;
use woodward_host::settings;
use woodward_model::util::report::Code;
use woodward_runtime::recovery::boot::tree_files_in;
use woodward_server::control::api::ApiError;
use woodward_server::control::client::Client;
use woodward_server::control::hosts::bundle::Bundle;
use woodward_server::control::hosts::install::Installation;
use woodward_server::control::target::{self, Target};

use crate::systemd::systemctl::Manager;

const UNIT: &str = "woodward.service";

/// A host on which woodward's unit is enabled, and has no tree.
#[derive(Clone)]
pub(super) struct EmptyHost {
    scope: Scope,
    /// The directory from which the unit starts its trees.
    pub trees: PathBuf,
}

impl EmptyHost {
    /// Returns `None` if a daemon runs, if a socket is chosen, or if the unit would start another
    /// tree too.
    pub(super) fn find(socket: Option<&PathBuf>) -> Option<EmptyHost> {
        if socket.is_some() || Target::any().socket().is_some() {
            return None;
        }
        let has_no_daemon = Client::find(None, &target::host())
            .is_err_and(|problem| problem.code == Code::NoDaemon);
        if !has_no_daemon {
            return None;
        }

        let scope = if nix::unistd::geteuid().is_root() { Scope::System } else { Scope::User };
        let unit = Manager::new(scope, None)
            .properties("UnitFileState,Environment", [UNIT])
            .ok()?
            .pop()?;
        let variables = shlex::split(unit.get("Environment")).unwrap_or_default();
        let trees = match variables.iter().rev().find_map(|it| it.strip_prefix("WOODWARD_TREES=")) {
            Some(trees) => trees.into(),
            None => settings::load(&[]).ok()?.settings.trees,
        };

        let is_empty = tree_files_in(&trees).unwrap_or_default().is_empty();
        (is_empty && unit.get("UnitFileState") == "enabled").then_some(EmptyHost { scope, trees })
    }

    /// Checks a bundle, and describes what its deployment does.
    pub(super) fn prepare(&self, bundle: &Bundle) -> Result<Installation, ApiError> {
        if !bundle.vars.is_empty() {
            let error = format!(
                "cannot use --var in the first deployment: {UNIT} starts without variables"
            );
            return Err(ApiError::with_code(Code::Usage, error)
                .hint("put the values into [vars] of the tree file or of a layer"));
        }

        let (mut installation, _) = Installation::first(bundle, &self.trees)?;
        installation.summary.push(format!("start {UNIT}"));
        Ok(installation)
    }

    /// Starts the unit. With `waits`, it returns when the daemon has reported the start of its
    /// trees.
    pub(super) fn start(&self, waits: bool) -> Result<(), ApiError> {
        let words: &[&str] = if waits { &["start"] } else { &["start", "--no-block"] };
        Manager::new(self.scope, None)
            .systemctl(words, [UNIT])
            .map(drop)
            .map_err(|_| self.failure())
    }

    /// Makes systemd forget the earlier failures and restarts of the unit.
    pub(super) fn reset(&self) {
        // It fails for a unit that is not loaded, which has no such history.
        let _ = Manager::new(self.scope, None).systemctl(&["reset-failed"], [UNIT]);
    }

    /// Fails if systemd has restarted the unit since [`EmptyHost::reset`], as it does when a tree
    /// gives up.
    pub(super) fn check_not_restarted(&self) -> Result<(), ApiError> {
        let units =
            Manager::new(self.scope, None).properties("NRestarts", [UNIT]).unwrap_or_default();
        if units.iter().any(|unit| unit.number("NRestarts") > 0) {
            Err(self.failure())
        } else {
            Ok(())
        }
    }

    fn failure(&self) -> ApiError {
        let flag = Manager::new(self.scope, None).scope_flag();
        ApiError::with_code(
            Code::Failed,
            format!("cannot apply: {UNIT} has failed to start the tree"),
        )
        .hint(format!("find the cause on that host with journalctl{flag} -u {UNIT}"))
    }

    pub(super) fn stop(&self) -> Result<(), ApiError> {
        let stopped = Manager::new(self.scope, None).systemctl(&["stop"], [UNIT]);
        stopped.map(drop).map_err(|failure| ApiError::with_code(failure.code, failure.message))
    }
}
