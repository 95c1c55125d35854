//! `woodward units package`.

use woodward_formats::units::forecast::pools;
use woodward_model::tree::packaged::{self, PACKAGES, Packaged};
use woodward_model::util::report::{self, Code, Failure, print_stderr, print_stderr_raw};
use woodward_model::util::values::quantities;

use crate::cli::deploy::units::render_args::RenderArgs;
use crate::cli::deploy::units::render_args::strict_failure;
use crate::cli::deploy::units::summary::Report;
use crate::systemd::package::{
    Contents, PROGRAM, Package, Selection, UNIT_DIR, build, default_name, parse_package_name,
    parse_package_version,
};
use std::path::PathBuf;
use std::time::Duration;

/// Build a .deb or .rpm package of a tree and its units
///
/// Installing the package starts the services, and removing it stops them. An
/// upgrade restarts the services whose settings or packaged files have changed. The
/// package has the files that the tree names, except for data, and those given with
/// the key files or --include. They are listed on standard error. It depends on the packages that
/// provide the tree's other programs.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("kind").required(true)))]
pub(crate) struct Args {
    #[command(flatten)]
    asked: RenderArgs,
    /// Build a Debian package (requires dpkg)
    #[arg(long, group = "kind")]
    deb: bool,
    /// Build an RPM package (requires rpmbuild)
    #[arg(long, group = "kind")]
    rpm: bool,
    /// Directory for the package
    #[arg(short, long, value_name = "DIR", default_value = ".")]
    output: PathBuf,
    /// Package name [default: woodward-tree-ID]
    #[arg(long, value_name = "NAME", value_parser = parse_package_name)]
    name: Option<String>,
    /// Package version [default: time of the build]
    #[arg(long, value_name = "VERSION", value_parser = parse_package_version)]
    package_version: Option<String>,
    /// Package maintainer
    #[arg(long, value_name = "NAME <ADDRESS>", default_value = "Unknown <unknown@host.invalid>")]
    maintainer: String,
    /// Additional package dependencies
    #[arg(long, value_name = "PACKAGE", value_delimiter = ',')]
    needs: Vec<String>,
    /// Add a file or directory from the tree's directory
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    include: Vec<PathBuf>,
    /// Leave out a file or directory
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    exclude: Vec<PathBuf>,
    /// How long an upgrade waits for the services [default: 5m]
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    upgrade_timeout: Option<Duration>,
}

/// Runs `woodward units package`.
pub(crate) fn run(mut args: Args) -> Result<Code, Failure> {
    if args.asked.user_scope {
        return Err(Failure::usage(
            "cannot package units for systemctl --user: a package starts system services",
        ));
    }
    let source = args.asked.tree.clone();
    let name = match args.name.take() {
        Some(name) => name,
        None => match woodward_server::daemon::trees::literal_tree_id(&source) {
            Some(id) => default_name(&id)?,
            None => default_name(&args.asked.render()?.plan.tree.id)?,
        },
    };
    let there = PathBuf::from(PACKAGES).join(&name);
    if args.asked.dir.replace(there.clone()).is_some() {
        let message =
            format!("cannot use --dir: the package installs its files in {}", there.display());
        return Err(Failure::usage(message).hint("use --name NAME to change the directory"));
    }
    args.asked.program.get_or_insert_with(|| PROGRAM.into());

    let selection = Selection { include: args.include, exclude: args.exclude };
    let plan = args.asked.render()?.plan;
    let contents = Contents::choose(&source, &there, &plan, &selection)?;
    let packaged = Packaged { digests: contents.digests()?, pools: pools(&plan.tree) };

    let rendered = args.asked.render_for_package(&packaged)?;
    let report = Report::new(&rendered);
    report.print(&rendered, false)?;
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        return Err(refused);
    }

    print_stderr(format_args!("{name} contains:"));
    for unit in &rendered.rendering.units {
        print_stderr(format_args!("  /{UNIT_DIR}/{}", unit.name));
    }
    print_stderr(format_args!("  {}", there.join(packaged::FILE).display()));
    print_stderr_raw(contents.describe(&there));

    let package = Package {
        kind: if args.deb { "deb" } else { "rpm" },
        name,
        version: args.package_version,
        maintainer: args.maintainer,
        dependencies: args.needs,
        contents,
        packaged,
        timeout: args.upgrade_timeout.unwrap_or(super::switch::DEFAULT_TIMEOUT),
        install_directory: there,
        may_change_mode: args.asked.mode.is_some(),
    };
    let (code, files) = build(package, &rendered, &args.output)?;
    report::print(&files);
    Ok(code)
}
