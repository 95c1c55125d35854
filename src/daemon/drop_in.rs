//! The additional parts of a daemon that was started as `supervisord`.

use std::net::TcpListener;

use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use super::Args;
use crate::control::bind::bind_for_supervisorctl;
use crate::control::{ServerConfig, rpc, serve};
use crate::import::supervisord::direct::TREE_VARIABLE;
use crate::plan::supervisord::{DropIn, Level, Port, Socket};
use crate::runtime::Handle;
use crate::util::report::{Code, Failure, print_stderr};
use crate::util::task::spawn;

/// Returns the options that the `supervisord` command has left for the daemon.
pub(super) fn options(args: &Args) -> Option<DropIn> {
    tree_id(args).and_then(|_| DropIn::load(&args.run))
}

/// Makes this process read the same settings as the `supervisord` command that has started it.
pub(super) fn choose_settings_files(args: &Args) {
    if tree_id(args).is_some() {
        crate::settings::ignore_personal_file();
    }
}

fn tree_id(args: &Args) -> Option<&String> {
    args.trees.vars.iter().find(|(name, _)| name == TREE_VARIABLE).map(|(_, id)| id)
}

/// The bound socket of `[unix_http_server]` and the bound port of `[inet_http_server]`.
#[derive(Default)]
pub(super) struct Listeners {
    socket: Option<(Socket, UnixListener)>,
    port: Option<(Port, TcpListener)>,
}

impl Listeners {
    /// Binds what the file asks for. Programs that are already running need supervision even if that fails.
    pub(super) fn bind(args: &Args, is_successor: bool) -> Result<Listeners, Failure> {
        let DropIn { socket, port, .. } = options(args).unwrap_or_default();
        let mut listeners = Listeners::default();
        let mut errors = Vec::new();

        if let Some(socket) = socket {
            let socket = Socket { tree: tree_id(args).cloned().unwrap_or_default(), ..socket };
            match bind_for_supervisorctl(&socket) {
                Ok(listener) => listeners.socket = Some((socket, listener)),
                Err(error) => errors.push(error.to_string()),
            }
        }
        if let Some(port) = port {
            match rpc::bind(&port) {
                Ok(listener) => listeners.port = Some((port, listener)),
                Err(error) => errors.push(error),
            }
        }

        if !is_successor && !errors.is_empty() {
            return Err(Failure::new(Code::NotPermitted, errors.join("\n")));
        }
        errors.iter().for_each(|error| print_stderr(format_args!("warning: {error}")));
        Ok(listeners)
    }

    pub(super) fn serve(
        self,
        handle: &Handle,
        config: &ServerConfig,
    ) -> Vec<JoinHandle<std::io::Result<()>>> {
        let mut servers = Vec::new();
        if handle.record().drop_in().is_some() {
            handle.program_groups().create_automatic_logs();
        }

        if let Some((socket, listener)) = self.socket {
            let config = ServerConfig { supervisorctl: Some(socket), ..config.clone() };
            servers.push(spawn(serve(handle.clone(), listener, config)));
        }
        if let Some((port, listener)) = self.port {
            if port.login.is_none() {
                let line = format!(
                    "[inet_http_server] has no password, so any client that reaches port {} controls all programs",
                    port.number
                );
                handle.record().log_activity(Level::Critical, &line);
            }
            servers.push(spawn(rpc::serve_port(handle.clone(), listener, port)));
        }
        servers
    }
}
