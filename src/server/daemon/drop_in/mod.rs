//! The additional parts of a daemon that was started as `supervisord`.

pub mod sections;
mod servers;

use woodward_model::import::supervisord::direct::TREE_VARIABLE;
use woodward_model::plan::supervisord::DropIn;

use super::Args;
pub(super) use servers::Listeners;

/// Returns the options that the `supervisord` command has left for the daemon.
pub(super) fn options(args: &Args) -> Option<DropIn> {
    tree_id(args).and_then(|_| DropIn::load(&args.run))
}

/// Makes this process read the same settings as the `supervisord` command that has started it.
pub(super) fn choose_settings_files(args: &Args) {
    if tree_id(args).is_some() {
        woodward_host::settings::ignore_personal_file();
    }
}

fn tree_id(args: &Args) -> Option<&String> {
    args.trees.vars.iter().find(|(name, _)| name == TREE_VARIABLE).map(|(_, id)| id)
}
