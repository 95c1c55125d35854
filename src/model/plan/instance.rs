//! Creates instances of a template, replacing each `${arg.name}` with the value from
//! `start PATH --arg name=value`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::sockets::Address;
use super::{Check, Output, Probe, Reload, WorkerPlan};
use crate::util::values::{encoding, nearest};

const ARGUMENT_PREFIX: &str = "${arg.";

/// Returns whether an argument of the instance decides if `path` is absolute.
pub(crate) fn begins_with_argument(path: &std::path::Path) -> bool {
    path.as_os_str().as_encoded_bytes().starts_with(ARGUMENT_PREFIX.as_bytes())
}

/// Returns the plan of one instance of a template. The error names the missing or unknown argument.
pub fn instantiate(template: &WorkerPlan, args: &[(String, String)]) -> Result<WorkerPlan, String> {
    let mut plan = template.clone();
    if plan.task {
        // A task looks its arguments up by name.
        plan.environment = Arc::new(args.to_vec());
        return Ok(plan);
    }
    let mut used = BTreeSet::new();
    let mut missing = BTreeSet::new();
    let mut fill =
        |text: &mut String| *text = substitute_arguments(text, args, &mut used, &mut missing);
    for_each_string(&mut plan, &mut fill);
    if let Some(name) = missing.first() {
        return Err(format!("{} needs an argument `{name}`", template.path));
    }
    if let Some((name, _)) = args.iter().find(|(name, _)| !used.contains(name)) {
        let near = nearest(name, used.iter().map(String::as_str));
        let near = near.map(|near| format!("; did you mean `{near}`?")).unwrap_or_default();
        return Err(format!("{} takes no argument `{name}`{near}", template.path));
    }
    plan.probing().ready.check_headers()?;
    plan.probing().health.check_headers()?;
    Ok(plan)
}

/// Returns the names of the arguments that a template uses.
#[cfg(feature = "full")]
pub fn argument_names(template: &WorkerPlan) -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    let mut missing = BTreeSet::new();
    for_each_string(&mut template.clone(), &mut |text| {
        substitute_arguments(text, &[], &mut used, &mut missing);
    });
    used
}

fn substitute_arguments(
    text: &str,
    args: &[(String, String)],
    used: &mut BTreeSet<String>,
    missing: &mut BTreeSet<String>,
) -> String {
    let mut out = String::new();
    let mut rest = text;

    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(behind) = rest.strip_prefix("$${") {
            out.push_str("${");
            rest = behind;
        } else if let Some((name, behind)) =
            rest.strip_prefix(ARGUMENT_PREFIX).and_then(|inner| inner.split_once('}'))
        {
            match args.iter().rev().find(|(given, _)| given == name) {
                Some((_, value)) => out.push_str(value),
                None => {
                    missing.insert(name.to_owned());
                }
            }
            used.insert(name.to_owned());
            rest = behind;
        } else {
            out.push('$');
            rest = &rest[1..];
        }
    }

    out + rest
}

/// Calls `fill` on every string in a plan that may contain an argument.
pub fn for_each_string(plan: &mut WorkerPlan, fill: &mut impl FnMut(&mut String)) {
    let base = plan.tree_directory.clone();
    let path = |path: &mut PathBuf, fill: &mut dyn FnMut(&mut String)| {
        let was_open = begins_with_argument(path);
        let mut text = encoding::from_path(path);
        fill(&mut text);
        *path = encoding::to_path(&text);
        if was_open && let Some(base) = &base {
            *path = base.join(&path);
        }
    };

    plan.command
        .iter_mut()
        .chain(plan.command_on_restart.iter_mut().flatten())
        .for_each(&mut *fill);
    let hooks =
        plan.before_start.iter_mut().chain(&mut plan.after_ready).chain(&mut plan.after_stop);
    hooks.flatten().chain(plan.stop.command.iter_mut().flatten()).for_each(&mut *fill);
    plan.before_kill.iter_mut().flat_map(|hook| &mut hook.command).for_each(&mut *fill);
    plan.console.iter_mut().flat_map(|console| &mut console.stop_input).for_each(&mut *fill);

    if plan.environment.iter().any(|(_, value)| value.contains("${")) {
        for (_, value) in Arc::make_mut(&mut plan.environment).iter_mut() {
            fill(value);
        }
    }
    for dir in plan.working_directory.iter_mut().chain(&mut plan.directories) {
        path(dir, fill);
    }

    let identity = &mut plan.identity;
    let log_file = &mut plan.log_file;
    let users = [&mut identity.user, &mut identity.group, &mut log_file.user, &mut log_file.group];
    users.into_iter().flatten().chain(&mut identity.supplementary_groups).for_each(&mut *fill);

    if let Output::File { file, .. } = &mut plan.output {
        path(file, fill);
    }
    if let Some(errors) = &mut plan.error_output {
        errors.log_file.user.iter_mut().chain(&mut errors.log_file.group).for_each(&mut *fill);
        if let Output::File { file, .. } = &mut errors.output {
            path(file, fill);
        }
    }

    for (_, source) in &mut plan.credentials {
        path(source, fill);
    }
    let sandbox = &mut plan.sandbox;
    for dir in sandbox.read_only_paths.iter_mut().chain(sandbox.strict.iter_mut().flatten()) {
        path(dir, fill);
    }

    for listen in &mut plan.listen {
        listen.user.iter_mut().chain(&mut listen.group).for_each(&mut *fill);
        match &mut listen.address {
            Address::Stream(text) | Address::Datagram(text) => fill(text),
            Address::Unix(file) => path(file, fill),
        }
    }

    match plan.health.as_mut().map(|health| &mut health.check) {
        Some(Check::Probe(probe)) => for_each_probe_string(probe, fill, &path),
        Some(Check::Fresh { path: file, .. }) => path(file, fill),
        Some(Check::Watchdog(_)) | None => {}
    }
    for options in
        plan.probe_options.iter_mut().flat_map(|options| [&mut options.ready, &mut options.health])
    {
        for (_, value) in &mut options.headers {
            fill(value);
        }
        if let Some(file) = &mut options.ca_file {
            path(file, fill);
        }
    }

    if let Some(Reload::Command(command)) = &mut plan.reload {
        command.iter_mut().for_each(&mut *fill);
    }
    if let Some(busy) = &mut plan.busy {
        for_each_probe_string(&mut busy.probe, fill, &path);
        busy.commands_mut().flatten().for_each(&mut *fill);
    }
    if let Some(ready) = &mut plan.ready {
        for_each_probe_string(ready, fill, &path);
    }
}

fn for_each_probe_string(
    probe: &mut Probe,
    fill: &mut impl FnMut(&mut String),
    path: &impl Fn(&mut PathBuf, &mut dyn FnMut(&mut String)),
) {
    match probe {
        Probe::Tcp(text)
        | Probe::Log(text)
        | Probe::Corbaloc(text)
        | Probe::Http { url: text, .. } => fill(text),
        Probe::Exec(command) => command.iter_mut().for_each(fill),
        Probe::Unix(file) => path(file, fill),
        Probe::File { path: file, contains } => {
            path(file, fill);
            contains.iter_mut().for_each(fill);
        }
        Probe::Notify | Probe::Fd(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Identity;

    #[test]
    fn an_argument_can_set_the_user_of_an_instance() {
        let identity = Identity { user: Some("${arg.who}".to_owned()), ..Identity::default() };
        let template = WorkerPlan { identity, ..WorkerPlan::default() };
        let plan =
            instantiate(&template, &[("who".to_owned(), "web".to_owned())]).expect("it takes that");
        assert_eq!(plan.identity.user.as_deref(), Some("web"));
        assert!(
            instantiate(&template, &[]).is_err_and(|why| why.ends_with("needs an argument `who`"))
        );
    }
}
