//! `woodward units generate --plain`: exports a tree as units that belong to the user. No manifest
//! lists them, so no file is ever removed, and none is replaced without `--force`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use woodward_formats::units::manifest::{self, HandsOff};
use woodward_formats::units::native::plain;
use woodward_formats::units::native::plain::losses::Loss;
use woodward_formats::units::read::text::parse;
use woodward_formats::units::{Rendering, Unit, escape};
use woodward_model::safe_path;
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::{self, Code, Failure, print_stderr};

use super::generate::Args;
use super::summary::{Deviation, PLAIN, Report};
use crate::cli::develop::check::read_tree_with_keys;
use crate::systemd::Rendered;
use crate::systemd::search_path::shadowed_units;
use crate::systemd::systemctl::Manager;
use crate::systemd::unit_dir::{UnitDir, check_ownership};

pub(super) fn run(args: &Args) -> Result<Code, Failure> {
    let (rendered, losses) = render(args)?;
    let Rendered { plan, options, rendering, .. } = &rendered;

    let mut report = Report::new(&rendered);
    report.mode = PLAIN;
    report.lists_common = args.all_deviations || args.asked.strict;
    let mut refused = BTreeSet::new();
    refused.extend(rendering.unaccepted(options).map(|found| found.deviation.name()));
    for loss in losses {
        let weight = loss.weight();
        let Loss { path, name, text, fails_strict, is_common } = loss;
        if fails_strict && !args.asked.accept.iter().any(|accepted| accepted == name) {
            refused.insert(name);
        }
        report.deviations.push(Deviation {
            path,
            name,
            text,
            accepted: false,
            common: is_common,
            weight,
        });
    }
    report.mark_accepted(&args.asked.accept);

    if args.asked.strict && !refused.is_empty() {
        report.print(&rendered, args.json)?;
        let error = format!(
            "cannot export {}: plain units would not behave exactly like the tree",
            plan.tree.id
        );
        let hint =
            format!("nothing was written; use --accept {}", Vec::from_iter(refused).join(","));
        return Err(Failure::new(Code::Config, error).hint(hint));
    }

    let files = manifest::plain_files(plan, options, rendering);
    args.check_destination(&files)?;

    if let Some(dir) = &args.output
        && !args.dry_run
    {
        if let Some(hidden) = hidden_units(&rendered, dir).first()
            && !args.force
        {
            let error = format!(
                "cannot export {}: its units would hide {}",
                plan.tree.id,
                hidden.display()
            );
            let hint = "nothing was written; use --prefix NAME- to rename the units, or --force";
            return Err(Failure::new(Code::Failed, error).hint(hint));
        }

        // Without the id of a tree, the files of its native units are protected like those of any
        // other tree.
        let mut place = UnitDir::open(dir)?;
        let mut steps = place.steps("", &files)?;
        for conflict in
            steps.iter_mut().filter_map(|step| step.hands_off.as_mut()).filter(|it| it.yields())
        {
            *conflict = HandsOff::Stranger("it has other contents".to_owned());
        }

        check_ownership(dir, &steps, args.force)?;
        place.apply_steps("", place.manifest().clone(), &files, &steps, || Ok(()))?;
        report.add_file_changes(dir, &steps);
        report.mark_written();
    } else if args.json {
        report.add_texts(&files);
    } else {
        report::print(&manifest::together(&files));
    }
    report.print(&rendered, args.json)?;
    warn_about_other_units(args, &rendered);

    let probe = format!("{} ready ", escape::word(&options.program.to_string_lossy()));
    let has_probe = |unit: &&Unit| unit.lines.iter().any(|line| line.value.contains(&probe));
    let probed: Vec<&str> =
        rendering.units.iter().filter(has_probe).map(|unit| &*unit.path).collect();
    if !probed.is_empty() {
        print_stderr(format_args!(
            "note: the probes of {} need {}",
            probed.join(", "),
            options.program.display()
        ));
    }
    Ok(Code::Done)
}

/// Names the units that conflict with the export, in its directory and in the one to which it will
/// be copied.
fn warn_about_other_units(args: &Args, rendered: &Rendered) {
    let mut directories = BTreeSet::new();
    directories.extend(args.output.iter().filter_map(|dir| dir.canonicalize().ok()));
    if args.asked.host.is_none() {
        directories.extend(Manager::new(rendered.options.scope, None).unit_directory().ok());
    }

    for dir in directories {
        for file in hidden_units(rendered, &dir) {
            print_stderr(format_args!(
                "warning: in {}, the export would hide {}; use --prefix NAME-",
                dir.display(),
                file.display()
            ));
        }
        for file in leftovers(&rendered.rendering, &dir) {
            print_stderr(format_args!(
                "warning: {} is not in this export; if it is from an earlier one, stop it and remove it",
                file.display()
            ));
        }
    }
}

/// Returns the files that systemd would no longer read once the new units are in `dir`.
fn hidden_units(Rendered { options, rendering, .. }: &Rendered, dir: &Path) -> Vec<PathBuf> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let new = rendering
        .units
        .iter()
        .map(|unit| unit.name.as_str())
        .filter(|name| !dir.join(name).exists());

    shadowed_units(options.scope, Path::new("/"), &dir, "", new)
}

/// Returns the units in `dir` that stop with the tree's target, but are not in the rendering.
fn leftovers(rendering: &Rendering, dir: &Path) -> BTreeSet<PathBuf> {
    let target = &rendering.units[0].name;
    let mut exported = BTreeSet::new();
    exported.extend(rendering.units.iter().map(|unit| unit.name.as_str()));

    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_candidate =
            name.starts_with(target.trim_end_matches(".target")) && !exported.contains(&*name);
        if !is_candidate || !entry.file_type().is_ok_and(|kind| kind.is_file()) {
            continue;
        }

        let lines = parse(&name, &safe_path::read(&entry.path()).unwrap_or_default()).assignments;
        let mut relations =
            lines.iter().filter(|line| ["PartOf", "StopPropagatedFrom"].contains(&&*line.key));
        if relations.any(|line| line.value.split_whitespace().any(|unit| unit == target)) {
            found.insert(entry.path());
        }
    }
    found
}

fn render(Args { asked, .. }: &Args) -> Result<(Rendered, Vec<Loss>), Failure> {
    let how = asked.tree_options(&asked.vars);
    let (reading, plan, keys) = read_tree_with_keys(&asked.tree, &how)?;
    let options = asked.render_options(how);

    let (rendering, losses) = plain::render(&plan, &keys, &options).map_err(|error| {
        Failure::new(Code::Config, error.to_string()).hint("nothing was written; leave out --plain")
    })?;

    let is_for_this_host = asked.host.is_none() && asked.dir.is_none();
    let mut warnings = reading.diagnostics;
    warnings.retain(|warning| is_for_this_host || warning.severity != Severity::Host);
    Ok((
        Rendered {
            plan,
            options,
            rendering,
            misfits: Vec::new(),
            warnings,
            admission: reading.admission,
        },
        losses,
    ))
}
