//! `woodward web`: serves the web console and manages its accounts.

mod users;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use axum::http::HeaderName;
use sd_notify::NotifyState;
use woodward_host::net::renewed::Reloadable;
use woodward_host::settings::{self, Flag, Settings};
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_server::control::places::Host;
use woodward_server::control::target::{self, Target};
use woodward_server::daemon::trees::{cannot_read_settings, variable};

use crate::systemd::installed::server::UnitServer;
use crate::web::access::{Access, Entry, Proxy, new_key};
use crate::web::accounts::{self, Accounts, Role};
use crate::web::history::Histories;
use crate::web::listen::{Certificate, Connections};
use crate::web::live::Live;
use crate::web::server::{self, is_loopback};

/// Serve the web console, or manage its accounts
///
/// The console connects to the daemons on this host as the user who starts it.
/// If accounts exist, users log in. Otherwise anyone who has the printed link
/// has access.
#[derive(clap::Args)]
#[command(after_help = "Run `woodward settings` to list the web_* settings that --set accepts.")]
pub(crate) struct Args {
    /// Listen on this address, such as 127.0.0.1:8470 [setting web_listen]
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<String>,
    /// Change a setting, such as web_names=acs.example
    #[arg(long, value_name = "KEY=VALUE", value_parser = variable)]
    set: Vec<Flag>,
    /// Add or change an account; reads the password from standard input
    #[arg(long, value_name = "NAME", requires = "role", conflicts_with = "remove_user")]
    add_user: Option<String>,
    /// With --add-user: viewer, operator or admin
    #[arg(long, value_name = "ROLE", value_parser = Role::read, requires = "add_user")]
    role: Option<Role>,
    /// With --add-user: allow login only through a proxy
    #[arg(long, requires = "add_user")]
    no_password: bool,
    /// Remove an account
    #[arg(long, value_name = "NAME")]
    remove_user: Option<String>,
    /// List the accounts and their roles
    #[arg(long, conflicts_with_all = ["add_user", "remove_user"])]
    list_users: bool,
    /// The directory that was given to `run --state`
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(web(args))
}

fn web(mut args: Args) -> Result<Code, Failure> {
    if let Some(listen) = args.listen.take() {
        args.set.push(("web_listen".to_owned(), listen));
    }
    let loaded = settings::load(&args.set).map_err(cannot_read_settings)?;
    for doubt in &loaded.doubtful {
        report::print_stderr(format_args!("warning: {doubt}"));
    }
    let settings = loaded.settings;
    let named = !settings.web_accounts.as_os_str().is_empty();
    let file = if named { settings.web_accounts.clone() } else { accounts::usual() };
    if args.list_users || args.add_user.is_some() || args.remove_user.is_some() {
        return users::manage(&args, &file);
    }
    let entry = if named || file.exists() {
        Entry::Accounts(Arc::new(Accounts::open(&file).map_err(|error| {
            users::failure(error).hint("woodward web --add-user NAME --role admin")
        })?))
    } else {
        Entry::Link { key: new_key(), name: current_user_name() }
    };
    serve(&settings, entry, &file, args.target.socket(), args.state)
}

fn serve(
    settings: &Settings,
    entry: Entry,
    accounts_file: &Path,
    socket: Option<PathBuf>,
    state: Option<PathBuf>,
) -> Result<Code, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| {
        Failure::new(Code::Failed, format!("cannot start the web console: {error}"))
    })?;

    let listen = settings.web_listen;
    let certificate = certificate(settings)?;
    if !is_loopback(listen) && certificate.is_none() {
        let message =
            format!("cannot listen on {listen} without HTTPS: passwords would be sent unencrypted");
        return Err(Failure::new(Code::Config, message).hint(
            "set web_certificate and web_key, or listen on loopback behind a proxy on this host",
        ));
    }

    let proxy = proxy(settings)?;
    let host = target::redirection().unwrap_or_else(|| Host::here(settings));
    // An explicit socket may belong to any daemon, so its history can only be found through
    // `--state`.
    let has_history = socket.is_none() || state.is_some();
    let history = has_history
        .then(|| Arc::new(Histories { host: host.clone(), state, socket: socket.clone() }));

    let is_local = socket.is_none() && target::redirection().is_none();
    let units = if is_local { UnitServer::start(&host, true) } else { Ok(None) };
    // The trees of the daemons can be shown even so.
    let units = units.unwrap_or_else(|failure| {
        print_stderr(format_args!("warning: {}; native units are not shown", failure.message));
        None
    });
    let host = units.as_ref().map(|units| units.add_to(&host)).unwrap_or(host);

    runtime.block_on(async {
        // The limits on connections are fractions of this limit. If it cannot be raised, they are
        // lower.
        let _ = woodward_keeper::raise_descriptors();
        let connections = Connections::open(listen, certificate.as_ref()).await?;
        let own = connections.address();
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let link = match &entry {
            Entry::Link { key, .. } => format!("{scheme}://{own}/#key={key}\n"),
            Entry::Accounts(_) => format!("{scheme}://{own}/\n"),
        };

        let mut access = Access::new(entry, proxy, &settings.web_names, certificate.is_some(), own);
        // The printed link is only valid for this run, and so are the sessions that it has opened.
        if access.has_accounts() {
            access.keep_sessions_in(sessions_file(accounts_file, own.port()));
        }

        report::print(&link);
        // There may be no service manager to notify.
        let _ = sd_notify::notify(&[NotifyState::Ready]);

        let served = server::serve(connections, access, Live::new(socket, host, history)).await;
        served.map_err(|error| {
            Failure::new(Code::Failed, format!("cannot continue serving: {error}"))
        })?;
        Ok(Code::Done)
    })
}

/// Returns the file for the sessions. Under systemd, only the unit's state directory is writable.
fn sessions_file(accounts_file: &Path, port: u16) -> PathBuf {
    let name = format!("web-sessions-{port}");
    let directories = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    let own = std::env::split_paths(&directories).find(|directory| directory.is_absolute());
    own.map_or_else(|| accounts_file.with_file_name(&name), |directory| directory.join(&name))
}

fn certificate(settings: &Settings) -> Result<Option<Certificate>, Failure> {
    let set = |file: &Path| Some(file.to_owned()).filter(|file| !file.as_os_str().is_empty());
    match (set(&settings.web_certificate), set(&settings.web_key)) {
        (None, None) => Ok(None),
        (Some(certificate), Some(key)) => Ok(Some(Certificate { certificate, key })),
        _ => Err(Failure::new(
            Code::Config,
            "cannot use HTTPS: only one of web_certificate and web_key is set",
        )),
    }
}

fn proxy(settings: &Settings) -> Result<Option<Proxy>, Failure> {
    let config = |message: String| Failure::new(Code::Config, message);
    if settings.web_proxy_header.is_empty() {
        return Ok(None);
    }
    let header = HeaderName::from_bytes(settings.web_proxy_header.as_bytes());
    let header = header.map_err(|_| {
        config(format!(
            "cannot use the header {:?}: it is not a valid header name",
            settings.web_proxy_header
        ))
    })?;
    let file = settings.web_proxy_secret.clone();
    let warn = |why: &str| print_stderr(format_args!("warning: {why}"));
    let secret = Reloadable::open(vec![file.clone()], warn, move || read_proxy_secret(&file))?;
    Ok(Some(Proxy { header, secret }))
}

fn read_proxy_secret(file: &Path) -> Result<String, Failure> {
    let config = |message: String| Failure::new(Code::Config, message);
    let text = settings::file::text(file).map_err(|error| {
        config(format!("cannot read the proxy secret {}: {error}", file.display()))
            .hint("set web_proxy_secret to a file containing a secret shared with the proxy; without one, any client could claim to be any user")
    })?;
    let secret = text.lines().next().unwrap_or_default().trim().to_owned();
    if secret.len() < 16 {
        let message = format!(
            "cannot use the secret in {}: it is shorter than 16 characters",
            file.display()
        );
        return Err(config(message).hint("generate one with `openssl rand -hex 32`"));
    }
    Ok(secret)
}

fn current_user_name() -> String {
    let own = nix::unistd::User::from_uid(nix::unistd::geteuid()).ok().flatten();
    own.map_or_else(|| "you".to_owned(), |user| user.name)
}
