//! `woodward units generate --plain`: exports a tree as units that belong to the user. No manifest lists them, so
//! no file is ever removed, and none is replaced without `--force`.

use super::generate::Args;
use super::summary::{Deviation, Report};
use crate::cli::develop::check::read_tree_with_keys;
use crate::tools::systemd::Rendered;
use crate::tools::systemd::unit_dir::{UnitDir, check_ownership};
use crate::units::manifest::{self, HandsOff};
use crate::units::native::plain::{self, losses};
use crate::units::{Unit, escape};
use crate::util::diagnostic::Severity;
use crate::util::report::{self, Code, Failure, print_stderr};

pub(super) fn run(args: &Args) -> Result<Code, Failure> {
    let rendered = render(args)?;
    let Rendered { plan, options, rendering, .. } = &rendered;

    let mut report = Report::new(&rendered);
    report.mode = "plain";
    report.lists_common = args.all_deviations || args.asked.strict;
    let mut is_exact = rendering.unaccepted(options).next().is_none();
    for losses::Loss { path, name, text } in losses::find(plan, options) {
        let accepted = args.asked.accept.iter().any(|accepted| accepted == name);
        is_exact &= accepted;
        report.deviations.push(Deviation { path, name, text, accepted, common: false });
    }
    if args.asked.strict && !is_exact {
        report.print(&rendered, args.json)?;
        let error =
            format!("cannot export {}: plain units would not behave exactly like the tree", plan.tree.id);
        return Err(Failure::new(Code::Config, error).hint("nothing was written; leave out --strict"));
    }

    let mut files = manifest::files(plan, options, rendering);
    for (file, unit) in files.iter_mut().zip(&rendering.units) {
        file.text = unit.to_string();
    }

    if let Some(dir) = args.output.as_ref().filter(|_| !args.dry_run) {
        // Without the id of a tree, the files of its native units are protected like those of any other tree.
        let mut place = UnitDir::open(dir)?;
        let mut steps = place.steps("", &files)?;
        for conflict in steps.iter_mut().filter_map(|step| step.hands_off.as_mut()).filter(|it| it.yields()) {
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

    let probe = format!("{} ready ", escape::word(&options.program.to_string_lossy()));
    let has_probe = |unit: &&Unit| unit.lines.iter().any(|line| line.value.contains(&probe));
    let probed: Vec<&str> = rendering.units.iter().filter(has_probe).map(|unit| &*unit.path).collect();
    if !probed.is_empty() {
        print_stderr(format_args!(
            "note: the probes of {} need {}",
            probed.join(", "),
            options.program.display()
        ));
    }
    Ok(Code::Done)
}

fn render(Args { asked, .. }: &Args) -> Result<Rendered, Failure> {
    let how = asked.tree_options(&asked.vars);
    let (reading, plan, keys) = read_tree_with_keys(&asked.tree, &how)?;
    let options = asked.render_options(how);

    let rendering = plain::render(&plan, &keys, &options).map_err(|error| {
        Failure::new(Code::Config, error.to_string()).hint("nothing was written; leave out --plain")
    })?;

    let is_for_this_host = asked.host.is_none() && asked.dir.is_none();
    let mut warnings = reading.diagnostics;
    warnings.retain(|warning| is_for_this_host || warning.severity != Severity::Host);
    Ok(Rendered { plan, options, rendering, misfits: Vec::new(), warnings })
}
