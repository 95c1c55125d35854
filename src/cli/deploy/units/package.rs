//! `woodward units package`.

use crate::cli::deploy::units::render_args::RenderArgs;
use crate::cli::deploy::units::render_args::strict_failure;
use crate::cli::deploy::units::summary::Report;
use crate::tools::systemd::package::{
    PROGRAM, Package, build, default_name, parse_package_name, parse_package_version,
};
use crate::util::report::{self, Code, Failure};
use std::path::PathBuf;

/// Build a .deb or .rpm package of a tree and its units
///
/// Installing the package starts the services, and removing it stops them. An
/// upgrade restarts the changed services and those that restart with them. The
/// package includes the files that the tree refers to with ${dir}, and depends on
/// the packages that provide its other programs.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("kind").required(true)))]
pub struct Args {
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
    /// Package version [default: time of the last change]
    #[arg(long, value_name = "VERSION", value_parser = parse_package_version)]
    package_version: Option<String>,
    /// Package maintainer
    #[arg(long, value_name = "NAME <ADDRESS>", default_value = "root <root@localhost>")]
    maintainer: String,
    /// Additional package dependencies
    #[arg(long, value_name = "PACKAGE", value_delimiter = ',')]
    needs: Vec<String>,
}

/// Runs `woodward units package`.
pub fn run(mut args: Args) -> Result<Code, Failure> {
    if args.asked.user_scope {
        return Err(Failure::usage(
            "cannot package units for systemctl --user: a package starts system services",
        ));
    }
    let source = args.asked.tree.clone();
    let name = match args.name.take() {
        Some(name) => name,
        None => match crate::daemon::trees::literal_tree_id(&source) {
            Some(id) => default_name(&id)?,
            None => default_name(&args.asked.render()?.plan.tree.id)?,
        },
    };
    let there = PathBuf::from("/usr/share").join(&name);
    if args.asked.dir.replace(there.clone()).is_some() {
        let message = format!("cannot use --dir: the package installs its files in {}", there.display());
        return Err(Failure::usage(message).hint("use --name NAME to change the directory"));
    }
    args.asked.program.get_or_insert_with(|| PROGRAM.into());
    let rendered = args.asked.render()?;
    let report = Report::new(&rendered);
    report.print(&rendered, false)?;
    if let Some(refused) = strict_failure(&rendered, args.asked.strict) {
        return Err(refused);
    }
    let package = Package {
        kind: if args.deb { "deb" } else { "rpm" },
        name,
        version: args.package_version,
        maintainer: args.maintainer,
        dependencies: args.needs,
        source,
        install_directory: there,
    };
    let (code, files) = build(package, &rendered, &args.output)?;
    report::print(&files);
    Ok(code)
}
