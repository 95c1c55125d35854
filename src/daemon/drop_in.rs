//! The additional parts of a daemon that was started as `supervisord`.

use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use super::Args;
use crate::control::bind::bind_for_supervisorctl;
use crate::control::{ServerConfig, serve};
use crate::import::supervisord::direct::TREE_VARIABLE;
use crate::plan::supervisord::{DropIn, Socket};
use crate::runtime::Handle;
use crate::util::report::{Code, Failure, print_stderr};
use crate::util::task::spawn;

/// Returns the options that the `supervisord` command has left for the daemon.
pub(super) fn options(args: &Args) -> Option<DropIn> {
    tree_id(args).and_then(|_| DropIn::load(&args.run))
}

fn tree_id(args: &Args) -> Option<&String> {
    args.trees.vars.iter().find(|(name, _)| name == TREE_VARIABLE).map(|(_, id)| id)
}

/// The bound socket of `[unix_http_server]`.
pub(super) struct SecondSocket {
    socket: Socket,
    listener: UnixListener,
}

impl SecondSocket {
    /// Binds the socket, if there is one. Programs that are already running need supervision even without it.
    pub(super) fn bind(args: &Args, is_successor: bool) -> Result<Option<SecondSocket>, Failure> {
        let Some(socket) = options(args).and_then(|options| options.socket) else { return Ok(None) };
        let socket = Socket { tree: tree_id(args).cloned().unwrap_or_default(), ..socket };
        match bind_for_supervisorctl(&socket) {
            Ok(listener) => Ok(Some(SecondSocket { socket, listener })),
            Err(error) if is_successor => {
                print_stderr(format_args!("warning: {error}"));
                Ok(None)
            }
            Err(error) => Err(Failure::new(Code::NotPermitted, error.to_string())),
        }
    }

    pub(super) fn serve(self, handle: &Handle, config: &ServerConfig) -> JoinHandle<std::io::Result<()>> {
        let config = ServerConfig { supervisorctl: Some(self.socket), ..config.clone() };
        spawn(serve(handle.clone(), self.listener, config))
    }
}
