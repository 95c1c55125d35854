//! Serves the socket of `[unix_http_server]` and the port of `[inet_http_server]`, and replaces
//! them when a reload changes these sections.

use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use tokio::net::UnixListener;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use woodward_model::import::direct::asked_here;
use woodward_model::import::supervisord::own::OwnSettings;
use woodward_model::plan::supervisord::{DropIn, Level, Port, Socket};
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::task::{spawn, spawn_blocking};
use woodward_runtime::Handle;
use woodward_runtime::supervisord::ServerReload;

use super::sections::{Sections, start_keys};
use super::{options, tree_id};
use crate::control::bind::bind_for_supervisorctl;
use crate::control::{ServerConfig, rpc, serve};
use crate::daemon::Args;

/// The time between two attempts to bind a port that is in use.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The bound socket and the bound port.
#[derive(Default)]
pub(in crate::daemon) struct Listeners {
    socket: Option<(Socket, UnixListener)>,
    port: Option<(Port, TcpListener)>,
}

impl Listeners {
    /// Binds what the file asks for. Programs that are already running need supervision even if
    /// that fails.
    pub(in crate::daemon) fn bind(args: &Args, is_successor: bool) -> Result<Listeners, Failure> {
        let DropIn { socket, port, .. } = options(args).unwrap_or_default();
        let (listeners, errors) = Listeners::bind_each(socket, port);

        if !is_successor && !errors.is_empty() {
            return Err(Failure::new(Code::NotPermitted, errors.join("\n")));
        }
        for error in &errors {
            print_stderr(format_args!("warning: {error}"));
        }
        Ok(listeners)
    }

    /// Returns the listeners that could be bound, and the errors of the others.
    fn bind_each(socket: Option<Socket>, port: Option<Port>) -> (Listeners, Vec<String>) {
        let mut listeners = Listeners::default();
        let mut errors = Vec::new();

        if let Some(socket) = socket {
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
        (listeners, errors)
    }

    /// Serves the listeners until the returned future is awaited, which also removes the socket
    /// file.
    pub(in crate::daemon) fn serve(
        self,
        args: &Args,
        handle: &Handle,
        config: &ServerConfig,
    ) -> impl Future<Output = ()> + use<> {
        let (stop, stopped) = oneshot::channel::<()>();
        let task = handle.record().drop_in().cloned().map(|options| {
            handle.program_groups().create_automatic_logs();
            for line in &options.warnings {
                handle.record().log_activity(Level::Critical, line);
            }

            let mut servers = Servers {
                handle: handle.clone(),
                config: config.clone(),
                tree: tree_id(args).cloned().unwrap_or_default(),
                own_socket: args.socket.clone(),
                run: args.run.clone(),
                awaited_port: if self.port.is_none() { options.port.clone() } else { None },
                options,
                socket: None,
                port: None,
            };
            servers.start(self);
            spawn(servers.run(handle.receive_server_reloads(), stopped))
        });

        async move {
            drop(stop);
            if let Some(task) = task {
                let _ = task.await;
            }
        }
    }
}

/// The section that a server was started with, and its task.
type Running<T> = Option<(T, JoinHandle<io::Result<()>>)>;

/// Stops a server, and returns its section once its address is free.
async fn close<T>(server: Running<T>) -> Option<T> {
    let (section, task) = server?;
    task.abort();
    let _ = task.await;
    Some(section)
}

struct Servers {
    handle: Handle,
    config: ServerConfig,
    tree: String,
    own_socket: PathBuf,
    run: PathBuf,
    /// The options as they are stored for the next daemon.
    options: DropIn,
    socket: Running<Socket>,
    port: Running<Port>,
    /// The port that this daemon could not bind at its start. A killed daemon keeps it while one
    /// of its threads hangs on a file server.
    awaited_port: Option<Port>,
}

impl Servers {
    async fn run(
        mut self,
        mut reloads: UnboundedReceiver<ServerReload>,
        mut stopped: oneshot::Receiver<()>,
    ) {
        loop {
            let (file, answer) = tokio::select! {
                Some(reload) = reloads.recv() => reload,
                () = tokio::time::sleep(RETRY_DELAY), if self.awaited_port.is_some() => {
                    let (listeners, _) = Listeners::bind_each(None, self.awaited_port.clone());
                    self.start(listeners);
                    continue;
                }
                _ = &mut stopped => break,
            };
            // The client may have disconnected.
            let _ = answer.send(self.reload(file).await);
        }

        close(self.socket).await;
        close(self.port).await;
    }

    fn start(&mut self, listeners: Listeners) {
        if let Some((socket, listener)) = listeners.socket {
            let supervisorctl = Some(Socket { tree: self.tree.clone(), ..socket.clone() });
            let config = ServerConfig { supervisorctl, ..self.config.clone() };
            self.socket = Some((socket, spawn(serve(self.handle.clone(), listener, config))));
        }

        if let Some((port, listener)) = listeners.port {
            self.awaited_port = None;
            if port.login.is_none() {
                self.warn(&format!(
                    "[inet_http_server] has no password, so any client that reaches port {} controls all programs",
                    port.number
                ));
            }
            self.port =
                Some((port.clone(), spawn(rpc::serve_port(self.handle.clone(), listener, port))));
        }
    }

    /// Writes a line that no `loglevel` hides.
    fn warn(&self, line: &str) {
        self.handle.record().log_activity(Level::Critical, line);
    }

    /// Applies the server sections of the file. After an error, the earlier servers continue.
    async fn reload(&mut self, file: PathBuf) -> Result<(), String> {
        let directory = self.options.directory.clone();
        let own_socket = self.own_socket.clone();
        let read = spawn_blocking(move || {
            let file = OwnSettings::read(asked_here(&file));
            Sections::read(&file, &directory, &own_socket)
                .map(|sections| (sections, start_keys(&file)))
        });
        let (Sections { socket, port, warnings }, keys) =
            read.await.map_err(|error| error.to_string())??;

        self.replace(&socket, &port).await?;
        for line in &warnings {
            self.warn(line);
        }
        for (key, _) in self
            .options
            .start_keys
            .iter()
            .flatten()
            .filter(|(key, old)| keys.get(*key) != Some(*old))
        {
            self.warn(&format!(
                "the change of {key} in [supervisord] has no effect until supervisord is started again"
            ));
        }

        let options = &self.options;
        if (&socket, &port, &warnings) != (&options.socket, &options.port, &options.warnings) {
            let options = DropIn { socket, port, warnings, ..options.clone() };
            match options.save(&self.run) {
                Ok(()) => self.options = options,
                Err(error) => self.warn(&format!(
                    "cannot store the new server sections, so a crash or an upgrade would restore the old ones: {error}"
                )),
            }
        }
        Ok(())
    }

    /// Replaces the servers whose sections differ. The old ones close first, because they may have
    /// the same address.
    async fn replace(
        &mut self,
        socket: &Option<Socket>,
        port: &Option<Port>,
    ) -> Result<(), String> {
        let old_socket =
            close(self.socket.take_if(|(old, _)| Some(&*old) != socket.as_ref())).await;
        let old_port = close(self.port.take_if(|(old, _)| Some(&*old) != port.as_ref())).await;

        let new_socket = if self.socket.is_none() { socket.clone() } else { None };
        let is_awaited = *port == self.awaited_port;
        let new_port = if self.port.is_none() && !is_awaited { port.clone() } else { None };
        let (listeners, mut errors) = Listeners::bind_each(new_socket, new_port);
        if errors.is_empty() {
            if !is_awaited {
                self.awaited_port = None;
            }
            self.start(listeners);
            return Ok(());
        }

        drop(listeners);
        let (listeners, more) = Listeners::bind_each(old_socket, old_port);
        self.start(listeners);
        errors.extend(more);
        Err(errors.join("; "))
    }
}
