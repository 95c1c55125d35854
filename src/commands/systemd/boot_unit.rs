//! Enables and disables the unit that runs a woodward at boot.
//!
//! The links are made directly, because `systemctl --user` needs a running manager, and a user who
//! has come through `su` or cron has none.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command runs loginctl and waits for it"
)]

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::geteuid;
use woodward_formats::units::{Scope, escape};
use woodward_host::settings::boot;
use woodward_model::plan::{Plan, accounts};
use woodward_model::util::atomic_file;
use woodward_model::util::report::{Code, Failure};
use woodward_runtime::systemd::user_timeout;

use super::search_path::unit_directories;
use super::systemctl::Manager;

const SHARED: &str = "woodward.service";
const TEMPLATE: &str = "woodward@.service";
const DROP_IN: &str = "woodward-enable.conf";

/// The variables that choose woodward's directories. A shell's profile may set them, but a boot
/// does not read it.
const DIRECTORY_VARIABLES: [&str; 4] =
    ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "WOODWARD_STATE_DIRECTORY", "WOODWARD_RUNTIME_DIRECTORY"];

/// The unit that starts one entry of the `trees` directory.
pub(crate) struct BootUnit {
    pub name: String,
    scope: Scope,
    /// The directory for the administrator's units, or for the user's.
    directory: PathBuf,
    /// Whether systemd is known to look for units where this process's `XDG_*` variables say.
    follows_xdg: bool,
}

pub(crate) fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    let code =
        if error.kind() == ErrorKind::PermissionDenied { Code::NotPermitted } else { Code::Failed };
    Failure::new(code, format!("cannot change {}: {error}", path.display()))
}

/// Writes a file, and creates its directory if necessary.
pub(crate) fn write(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let failed = |error| cannot_write(file, &error);
    if let Some(directory) = file.parent() {
        atomic_file::create_directory(directory, 0o755).map_err(failed)?;
    }
    atomic_file::replace(file, text, mode).map_err(failed)
}

/// Removes a file, and returns whether it existed.
pub(crate) fn remove(file: &Path) -> Result<bool, Failure> {
    let existed = file.symlink_metadata().is_ok();
    if existed {
        atomic_file::remove(file).map_err(|error| cannot_write(file, &error))?;
    }
    Ok(existed)
}

impl BootUnit {
    /// Returns the unit for `entry`, or `None` if systemd would not start this woodward.
    ///
    /// A tree gets a woodward of its own, unless `woodward.service` is enabled and would start it
    /// too. Only that unit reads another `trees` directory from the settings.
    pub(crate) fn of(entry: &Path) -> Option<BootUnit> {
        if boot::has_own_settings() || !Path::new("/run/systemd/system").is_dir() {
            return None;
        }
        let scope = if geteuid().is_root() { Scope::System } else { Scope::User };
        let manager = Manager::new(scope, None);
        let mut directory = manager.unit_directory().ok()?;

        let usual = woodward_host::settings::home().map(|home| home.join(".config/systemd/user"));
        let is_searched = || {
            let unit_path = manager
                .systemctl(&["show", "--property=UnitPath", "--value"], [])
                .unwrap_or_default();
            unit_path.split(' ').any(|searched| Path::new(searched) == directory)
        };
        let follows_xdg =
            scope == Scope::User && usual.as_ref() != Some(&directory) && is_searched();
        if scope == Scope::User && !follows_xdg {
            directory = usual?;
        }

        let shared = BootUnit { name: SHARED.to_owned(), scope, directory, follows_xdg };
        let is_elsewhere =
            scope == Scope::System && entry.parent() != Some(Path::new(boot::SYSTEM_DIRECTORY));
        if is_elsewhere || shared.is_enabled() {
            return Some(shared);
        }

        let instance = entry.file_stem()?.to_str()?;
        Some(BootUnit { name: format!("woodward@{instance}.service"), ..shared })
    }

    /// Returns whether the unit starts all trees of the directory.
    pub(crate) fn is_shared(&self) -> bool {
        self.name == SHARED
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.search_path().iter().any(|directory| self.link_in(directory).is_symlink())
    }

    pub(crate) fn is_active(&self) -> bool {
        // systemd keeps this link while a unit runs, and reading it needs no session.
        let run = match self.scope {
            Scope::System => "/run".to_owned(),
            Scope::User => format!("/run/user/{}", geteuid()),
        };
        if Path::new(&format!("{run}/systemd/units/invocation:{}", self.name)).is_symlink() {
            return true;
        }

        // The user managers of older releases, such as 239, have no such links.
        let manager = self.manager();
        let state = || manager.properties("ActiveState", [self.name.as_str()]).unwrap_or_default();
        manager.is_running() && state().iter().any(|unit| unit.is_active())
    }

    /// Returns a `systemctl` command for this unit, as an operator would type it.
    pub(crate) fn command(&self, verb: &str) -> String {
        format!("systemctl{} {verb} {}", self.manager().scope_flag(), self.name)
    }

    /// Returns a warning if this is a user's unit, and a shutdown of the host may not wait for its
    /// tree.
    pub(crate) fn stop_timeout_warning(&self, plan: &Plan) -> Option<String> {
        if self.scope == Scope::System {
            return None;
        }
        let unit = user_timeout::manager_unit();
        let shown =
            Manager::new(Scope::System, None).properties(user_timeout::PROPERTY, [&*unit]).ok()?;
        user_timeout::warning(plan, shown.first()?)
    }

    /// Returns the variables of this process that the unit needs in order to find the same
    /// directories.
    pub(crate) fn directory_variables(&self) -> Vec<(&'static str, String)> {
        let home = woodward_host::settings::home().unwrap_or_default();
        let is_needed = |(name, value): &(&str, String)| match *name {
            "XDG_CONFIG_HOME" => {
                self.scope == Scope::User
                    && !self.follows_xdg
                    && Path::new(value) != home.join(".config")
            }
            "XDG_STATE_HOME" => {
                self.scope == Scope::User && Path::new(value) != home.join(".local/state")
            }
            _ => true,
        };

        let set = DIRECTORY_VARIABLES
            .into_iter()
            .filter_map(|name| Some((name, std::env::var(name).ok()?)));
        set.filter(|(_, value)| !value.is_empty()).filter(is_needed).collect()
    }

    /// Enables the unit without starting it. A woodward of its own gets `working_directory`, and
    /// the variables with which it finds `entry` and its state.
    pub(crate) fn enable(
        &self,
        entry: &Path,
        working_directory: Option<&Path>,
    ) -> Result<(), Failure> {
        let file = self.install()?;

        let mut variables = self.directory_variables();
        if variables.iter().any(|(name, _)| *name == "XDG_CONFIG_HOME") {
            variables.push(("TREE_FILE", entry.to_string_lossy().into_owned()));
        }
        let assign = |(name, value): &(&str, String)| {
            let value = escape::specifiers(value)
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            format!("Environment=\"{name}={value}\"\n")
        };
        let mut lines: String = variables.iter().map(assign).collect();
        if let Some(directory) = working_directory {
            lines += &format!("WorkingDirectory=-{}\n", escape::text(&directory.to_string_lossy()));
        }

        if lines.is_empty() || self.is_shared() {
            remove(&self.drop_in())?;
        } else {
            write(
                &self.drop_in(),
                &format!("# Written by woodward enable.\n[Service]\n{lines}"),
                0o644,
            )?;
        }

        if !self.is_enabled() {
            let link = self.link_in(&self.directory);
            let wants = link.parent().unwrap_or(&self.directory);
            let linked = atomic_file::create_directory(wants, 0o755)
                .and_then(|()| std::os::unix::fs::symlink(file, &link))
                .and_then(|()| atomic_file::sync_parent(&link));
            linked.map_err(|error| cannot_write(&link, &error))?;
        }
        self.manager().daemon_reload()
    }

    /// Disables the unit without stopping it, and returns whether it was enabled.
    pub(crate) fn disable(&self) -> Result<bool, Failure> {
        let was_enabled = remove(&self.link_in(&self.directory))?;
        if !self.is_active() {
            remove(&self.drop_in())?;
        }

        self.manager().daemon_reload()?;
        if self.is_enabled() {
            let message = format!(
                "cannot disable {}: it is enabled outside {}",
                self.name,
                self.directory.display()
            );
            return Err(Failure::new(Code::Failed, message).hint(self.command("mask")));
        }
        Ok(was_enabled)
    }

    /// Makes systemd start the units of an ordinary user at boot, and not only at the first login.
    pub(crate) fn linger(&self) -> Result<(), Failure> {
        let uid = geteuid().as_raw();
        let user = accounts::name_or_id(uid);
        if self.scope == Scope::System || Path::new("/var/lib/systemd/linger").join(&user).exists()
        {
            return Ok(());
        }

        let why = match Command::new("loginctl")
            .args(["--no-ask-password", "enable-linger", &user])
            .output()
        {
            Ok(out) if out.status.success() => return Ok(()),
            Ok(out) => String::from_utf8_lossy(&out.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        let message = format!(
            "cannot make {} start at boot instead of at your first login: loginctl: {why}",
            self.name
        );
        Err(Failure::new(Code::NotPermitted, message)
            .hint(format!("run sudo loginctl enable-linger {user}; everything else is done")))
    }

    /// Returns the unit's file. After an installation with pip or cargo there is none, so it is
    /// written.
    fn install(&self) -> Result<PathBuf, Failure> {
        let name = if self.is_shared() { SHARED } else { TEMPLATE };
        let search_path = self.search_path();
        let find = |name: &str| {
            search_path.iter().map(|directory| directory.join(name)).find(|it| it.exists())
        };

        if let Some(file) = find(&self.name).or_else(|| find(name)) {
            if file.is_file() {
                return Ok(file);
            }
            let message = format!("cannot enable {}: it is masked", self.name);
            return Err(Failure::new(Code::Failed, message).hint(self.command("unmask")));
        }

        let text = match (self.scope, self.is_shared()) {
            (Scope::System, true) => include_str!("../included/units/woodward.service"),
            (Scope::System, false) => include_str!("../included/units/woodward@.service"),
            (Scope::User, true) => include_str!("../included/units/user/woodward.service"),
            (Scope::User, false) => include_str!("../included/units/user/woodward@.service"),
        };
        let program = std::env::current_exe().map_err(|error| {
            Failure::new(Code::Failed, format!("cannot find the woodward executable: {error}"))
        })?;

        let file = self.directory.join(name);
        write(
            &file,
            &text.replace("/usr/bin/woodward", &escape::word(&program.to_string_lossy())),
            0o644,
        )?;
        Ok(file)
    }

    fn manager(&self) -> Manager {
        Manager::new(self.scope, None)
    }

    fn search_path(&self) -> Vec<PathBuf> {
        unit_directories(self.scope, |name| {
            let is_ignored =
                !self.follows_xdg && ["XDG_CONFIG_HOME", "XDG_DATA_HOME"].contains(&name);
            std::env::var_os(name).filter(|it| !it.is_empty() && !is_ignored).map(PathBuf::from)
        })
    }

    fn link_in(&self, directory: &Path) -> PathBuf {
        let target = if self.scope == Scope::User { "default.target" } else { "multi-user.target" };
        directory.join(format!("{target}.wants")).join(&self.name)
    }

    fn drop_in(&self) -> PathBuf {
        self.directory.join(format!("{}.d", self.name)).join(DROP_IN)
    }
}
