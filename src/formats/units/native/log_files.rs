//! Renders the unit that creates a service's log files and checks its credentials before each
//! start.
//!
//! systemd opens `StandardOutput=append:` before every command of a service, so the service's own
//! unit cannot create a missing directory. systemd would also create the file readable by all
//! users. It reads `LoadCredential=` just as early, and follows all links.

use woodward_model::plan::WorkerPlan;

use super::common;
use crate::units::{Options, Scope, Section, Unit, escape, service, slices, template};

/// Returns the unit that prepares the files of `service`, if it has any, and makes `service`
/// require it.
pub(crate) fn unit(service: &mut Unit, plan: &WorkerPlan, options: &Options) -> Option<Unit> {
    let files = service::files_opened_by_systemd(plan);
    let checks_credentials = options.scope == Scope::System && !plan.credentials.is_empty();
    if files.is_empty() && !checks_credentials {
        return None;
    }
    let stem = service.name.strip_suffix(".service")?;
    let (name, instance) = match stem.strip_suffix('@') {
        Some(stem) => (format!("{stem}.log@.service"), format!("{stem}.log@%i.service")),
        None => (format!("{stem}.log.service"), format!("{stem}.log.service")),
    };
    let (key, subject, rule) = if files.is_empty() {
        (
            "credentials",
            "credentials",
            "the sources of the credentials are checked before each start",
        )
    } else {
        (
            "output.file",
            "log files",
            "the log files and their directories are created before each start",
        )
    };
    service.set(Section::Unit, "Requires", &instance, key, rule);
    service.set(Section::Unit, "After", instance, key, rule);

    let mut unit = Unit::new(name, plan.path.clone());
    common::add_description(&mut unit, &format!("{}: {subject}", plan.path), options);
    unit.set(
        Section::Unit,
        "StartLimitIntervalSec",
        "0",
        "",
        "the unit runs as often as its service starts",
    );
    unit.set(Section::Service, "Type", "oneshot", "", "the service starts when the files exist");
    for (file, access) in files {
        let mut words =
            vec![options.program.display().to_string(), "units".into(), "log-file".into()];
        let identity = (options.scope == Scope::System).then_some(&plan.identity);
        let flags = [
            ("user", access.user.clone()),
            ("group", access.group.clone()),
            ("mode", access.mode.map(|mode| format!("{mode:04o}"))),
            ("service-user", identity.and_then(|identity| identity.user.clone())),
            ("service-group", identity.and_then(|identity| identity.group.clone())),
        ];
        for (flag, value) in flags {
            if let Some(value) = value {
                words.push(format!("--{flag}={value}"));
            }
        }
        if access.preserve {
            words.push("--preserve".to_owned());
        }
        words.extend(["--".to_owned(), file.display().to_string()]);
        let rule = "creates the file with the owner and mode that `woodward run` would give it";
        unit.set(Section::Service, "ExecStart", escape::command("", &words), "output.file", rule);
    }
    if checks_credentials {
        let mut words = vec![
            options.program.display().to_string(),
            "units".into(),
            "credentials".into(),
            "--".into(),
        ];
        words.extend(plan.credentials.iter().map(|(_, source)| source.display().to_string()));
        let rule = "refuses another account's link to a file that the account cannot read";
        unit.set(Section::Service, "ExecStart", escape::command("", &words), "credentials", rule);
    }
    let slice = escape::specifiers(&slices::of_worker(&plan.path, options));
    unit.set(Section::Service, "Slice", slice, "", "the cgroup of the service's supervisor");
    template::fill(&mut unit);
    Some(unit)
}
