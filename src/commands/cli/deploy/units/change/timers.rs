//! Makes a new schedule apply only from now on.
//!
//! systemd counts from a timer's last trigger or earlier start, even after a restart, and would run
//! the job at once for a new due time in the past. Only the stamp file of a timer with
//! `Persistent=` can move that point. So a timer is stopped before the reload, and is started with
//! a fresh stamp and a temporary `Persistent=`.

use std::fs;
use std::path::PathBuf;

use woodward_formats::units::Scope;
use woodward_formats::units::forecast::differing;
use woodward_model::util::report::Failure;

use super::Change;
use crate::systemd::boot_unit;
use crate::systemd::installed::runtime_directory;

impl Change<'_> {
    /// Returns the timers that were armed, and whose schedule changes.
    pub(super) fn rescheduled(&self) -> Vec<String> {
        let has_new_schedule = |name: &&String| {
            let pair = self.old.model.unit(name).zip(self.new.model.unit(name));
            pair.is_some_and(|(old, new)| {
                differing(old, new).iter().any(|(section, _)| section == "Timer")
            })
        };
        self.active.iter().filter(has_new_schedule).cloned().collect()
    }

    /// Starts stopped timers, whose new files are in place.
    pub(super) fn rearm(&self, timers: &[String]) -> Result<(), Failure> {
        if timers.is_empty() {
            return Ok(());
        }
        let started = self.start_with_stamps(timers);

        for timer in timers {
            let drop_in = self.drop_in(timer);
            boot_unit::remove(&drop_in)?;
            // The directory stays if it has other drop-ins.
            if let Some(directory) = drop_in.parent() {
                let _ = fs::remove_dir(directory);
            }

            if self
                .new
                .model
                .unit(timer)
                .is_some_and(|unit| unit.last("Timer", "Persistent").is_none())
            {
                boot_unit::remove(&self.stamp(timer))?;
            }
        }
        started.and(self.manager.daemon_reload())
    }

    fn start_with_stamps(&self, timers: &[String]) -> Result<(), Failure> {
        for timer in timers {
            boot_unit::write(&self.drop_in(timer), "[Timer]\nPersistent=yes\n", 0o644)?;
            boot_unit::write(&self.stamp(timer), "", 0o644)?;
        }

        self.manager.daemon_reload()?;
        self.manager.systemctl(&["start"], timers.iter().map(String::as_str)).map(drop)
    }

    fn drop_in(&self, timer: &str) -> PathBuf {
        let manager = if self.new.scope == Scope::User { "user" } else { "system" };
        let directory = runtime_directory(self.new.scope).with_file_name("systemd").join(manager);

        directory.join(format!("{timer}.d/woodward-apply.conf"))
    }

    fn stamp(&self, timer: &str) -> PathBuf {
        let set = |name: &str| {
            std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
        };
        let of_user = || {
            set("XDG_DATA_HOME")
                .unwrap_or_else(|| set("HOME").unwrap_or_default().join(".local/share"))
        };
        let data =
            if self.new.scope == Scope::User { of_user() } else { PathBuf::from("/var/lib") };

        data.join(format!("systemd/timers/stamp-{timer}"))
    }
}
