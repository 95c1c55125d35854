//! The command-line arguments shared by all commands that render a tree as units.

use std::path::{Path, PathBuf};

use woodward_formats::units::modes::Modes;
use woodward_formats::units::occurrences;
use woodward_formats::units::template::{self, Instances};
use woodward_formats::units::{self, Deviation, Mode, Options, Release, Scope, names};
use woodward_model::plan::files::add_digest_variable;
use woodward_model::tree;
use woodward_model::tree::named_files::Hashing;
use woodward_model::tree::packaged::Packaged;
use woodward_model::util::diagnostic::Severity;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_server::daemon::trees::variable;

use super::options::Dropped;
use crate::cli::develop::check::read_tree_with_keys;
use crate::systemd::search_path::overridden_units;
use crate::systemd::systemctl::{self, Manager};
use crate::systemd::unit_dir::UnitDir;
use crate::systemd::{Rendered, program, this_program};

/// The tree to render and the options for rendering it.
#[derive(clap::Args, Clone)]
pub(crate) struct RenderArgs {
    /// Tree file
    #[arg(value_name = "TREE")]
    pub tree: PathBuf,
    /// Kind of units: native, supervised or auto
    ///
    /// native generates a unit for each service, and needs no woodward daemon. supervised
    /// generates one unit that runs `woodward run`. auto uses native for each subtree whose
    /// keys are all proved to work in native units, and supervised for the others.
    ///
    /// The default is auto. Existing units keep their mode unless this option is given.
    #[arg(long, value_name = "MODE", value_parser = mode)]
    pub mode: Option<Mode>,
    /// Target systemd release [default: this host's]
    #[arg(long, value_name = "RELEASE")]
    pub systemd: Option<Release>,
    /// Generate units for systemctl --user
    #[arg(long)]
    pub user_scope: bool,
    /// Prefix for every unit name
    #[arg(long, value_name = "PREFIX", value_parser = prefix)]
    pub prefix: Option<String>,
    /// Fail if the units would behave differently from the tree
    #[arg(long)]
    pub strict: bool,
    /// Accept these deviations, by name
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = deviation)]
    pub accept: Vec<String>,
    /// Pass an environment variable to the tree
    ///
    /// Give NAME to pass its current value, or NAME=VALUE. By default the tree is read with an
    /// empty environment, so the units do not depend on who generates them.
    #[arg(long, value_name = "NAME")]
    pub env: Vec<String>,
    /// Short name of the target host [default: this host's]
    #[arg(long, value_name = "HOST")]
    pub host: Option<String>,
    /// Tree's directory on the target [default: as here]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Set a variable of the tree
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    pub vars: Vec<(String, String)>,
    /// Generate templates over a variable: instance=0..9
    ///
    /// Give NAME=FIRST..LAST or NAME=A,B,C. Each unit becomes NAME@.service, in which
    /// %i is the value. A value that the template cannot express gets its own
    /// unit, and the summary reports it.
    #[arg(long, value_name = "NAME=VALUES", value_parser = parse_template_values)]
    pub template: Option<(String, Vec<String>)>,
    /// Path of woodward on the target [default: as here]
    #[arg(long, value_name = "PATH")]
    pub program: Option<PathBuf>,
}

impl RenderArgs {
    /// Reads the tree and renders it.
    pub fn render(&self) -> Result<Rendered, Failure> {
        self.render_all(None, &Packaged::default())
    }

    /// Like [`RenderArgs::render`], with the digests of the packaged files.
    pub(super) fn render_for_package(&self, packaged: &Packaged) -> Result<Rendered, Failure> {
        self.render_all(None, packaged)
    }

    /// Like [`RenderArgs::render`], but without `--mode` the tree keeps the mode of its units in
    /// `place`.
    pub fn render_as_installed(&self, place: &UnitDir) -> Result<Rendered, Failure> {
        self.render_all(self.mode.is_none().then_some(place), &Packaged::default())
    }

    /// Renders the tree for a comparison with `dir`: as `units apply` would if that is systemd's
    /// directory, and otherwise as `units generate` would.
    pub fn render_for_comparison(&self, dir: &Path) -> Result<Rendered, Failure> {
        let place = UnitDir::open_read_only(dir)?;
        if !self.is_systemds(dir) {
            return self.render_as_installed(&place);
        }

        self.with_kept_options(&place, &Dropped::default(), false)?.render_as_installed(&place)
    }

    fn is_systemds(&self, dir: &Path) -> bool {
        Manager::new(self.scope(), None).unit_directory().is_ok_and(|own| own == absolute(dir))
    }

    /// Returns the systemd instance that the units are for.
    pub fn scope(&self) -> Scope {
        if self.user_scope { Scope::User } else { Scope::System }
    }

    fn render_all(
        &self,
        installed: Option<&UnitDir>,
        packaged: &Packaged,
    ) -> Result<Rendered, Failure> {
        let Some((name, values)) = &self.template else {
            return self.render_with_vars(&self.vars, installed, packaged);
        };
        let mut first = None;
        let mut renderings = Vec::new();
        for value in values {
            let given = [(name.clone(), value.clone())];
            let vars: Vec<_> = self
                .vars
                .iter()
                .filter(|(other, _)| other != name)
                .chain(&given)
                .cloned()
                .collect();
            let mut rendered = self.render_with_vars(&vars, installed, packaged)?;
            renderings.push((value.clone(), std::mem::take(&mut rendered.rendering)));
            first.get_or_insert(rendered);
        }
        let Instances { rendering, misfits } = template::instances(&renderings);
        let mut first = first.ok_or_else(|| {
            Failure::new(Code::Usage, "no instance values were given for the template")
        })?;
        first.rendering = rendering;
        first.misfits = misfits;
        Ok(first)
    }

    /// Reads and renders the tree for one set of variables.
    fn render_with_vars(
        &self,
        vars: &[(String, String)],
        installed: Option<&UnitDir>,
        packaged: &Packaged,
    ) -> Result<Rendered, Failure> {
        let mut how = self.tree_options(vars);
        // The files here say nothing about those on another host or in another directory.
        if self.host.is_none() && self.dir.is_none() {
            how.files = how.files.hashing(Hashing::Lenient);
        }
        let (reading, mut plan, keys) = read_tree_with_keys(&self.tree, &how)?;
        for worker in &mut plan.workers {
            add_digest_variable(worker);
        }
        packaged.mark(&mut plan.workers);

        let mut options = self.render_options(how);
        let mut modes = Modes::default();
        if let Some(place) = installed {
            let tree = &*plan.tree.id;
            let mut texts = place.texts(tree);
            if texts.is_empty() && self.is_systemds(place.dir()) {
                let root = format!("{}.service", names::stem(&options.prefix, tree));
                texts =
                    overridden_units(self.scope(), place.dir(), tree, &root).unwrap_or_default().1;
            }

            modes = Modes::of(texts.values().map(String::as_str));
            let owned = place.manifest().trees.get(tree);
            options.mode = owned.and_then(|owned| mode(&owned.mode).ok()).unwrap_or_default();
        }

        let rendering = modes
            .render(&plan, &options, units::proof::missing(&plan, &keys, &self.accept))
            .map_err(|error| {
                let failure = Failure::new(Code::Config, error.to_string());
                if options.mode != Mode::Native {
                    return failure;
                }
                failure.hint("nothing was written; use --mode auto or --mode supervised, which restarts running services")
            })?;
        modes.check_kept(&rendering).map_err(|error| {
            Failure::new(Code::Config, error).hint(
                "nothing was written; use --mode auto to change the mode, which restarts the services, or keep native units with --accept or --mode native",
            )
        })?;

        let mut warnings = reading.diagnostics;
        if self.host.is_some() || self.dir.is_some() {
            warnings.retain(|warning| warning.severity != Severity::Host);
        }
        if self.host.is_none() {
            warnings.extend(program::warning(&rendering, &options));
        }
        Ok(Rendered {
            plan,
            options,
            rendering,
            misfits: Vec::new(),
            warnings,
            admission: reading.admission,
        })
    }

    /// Returns the options for reading the tree as on the target host. The caller's environment is
    /// left out, except for the variables named with `--env`.
    pub fn tree_options(&self, vars: &[(String, String)]) -> tree::Options {
        let here = woodward_host::settings::boot::tree_options();
        let given = |given: &String| match given.split_once('=') {
            Some((name, value)) => Some((name.to_owned(), value.to_owned())),
            None => here
                .environment
                .get_key_value(given)
                .map(|(name, value)| (name.clone(), value.clone())),
        };
        tree::Options {
            vars: vars.to_vec(),
            environment: self.env.iter().filter_map(given).collect_map(),
            host: self.host.clone().unwrap_or_else(|| here.host.clone()),
            dir: self.dir.clone(),
            trees: here.trees.clone(),
            is_for_units: true,
            ..tree::Options::default()
        }
    }

    /// Returns the rendering options for a tree that was read with `reading`.
    pub fn render_options(&self, reading: tree::Options) -> Options {
        let file = self.tree.file_name().map(PathBuf::from).unwrap_or_default();
        let host = self.host.clone().map(|host| ("host".to_owned(), host));
        Options {
            mode: self.mode.unwrap_or_default(),
            release: self.systemd.unwrap_or_else(systemctl::host_release),
            scope: self.scope(),
            prefix: self.prefix.clone().unwrap_or_default(),
            source: self.dir.as_ref().map_or_else(|| absolute(&self.tree), |dir| dir.join(file)),
            program: self.program.clone().unwrap_or_else(this_program),
            vars: reading.vars.into_iter().chain(host).collect(),
            environment: reading.environment.into_iter().collect(),
            accepted: self.accept.iter().filter_map(|name| Deviation::named(name)).collect(),
        }
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf())
}

fn parse_template_values(text: &str) -> Result<(String, Vec<String>), String> {
    let (name, values) = text.split_once('=').ok_or("expected NAME=FIRST..LAST or NAME=A,B,C")?;
    Ok((name.to_owned(), template::values(values)?))
}

fn mode(text: &str) -> Result<Mode, String> {
    let names = || one_of(Mode::ALL.iter().map(|mode| mode.name()));
    Mode::ALL.iter().copied().find(|mode| mode.name() == text).ok_or_else(names)
}

fn deviation(text: &str) -> Result<String, String> {
    let names = occurrences::names;
    if names().any(|name| name == text) { Ok(text.to_owned()) } else { Err(one_of(names())) }
}

fn one_of<'a>(names: impl Iterator<Item = &'a str>) -> String {
    format!("expected one of {}", names.collect::<Vec<_>>().join(", "))
}

/// Validates a prefix for unit names.
fn prefix(text: &str) -> Result<String, String> {
    let fits = text.chars().all(|c| c.is_ascii_alphanumeric() || "_.:-".contains(c))
        && !text.starts_with('.');
    if fits {
        Ok(text.to_owned())
    } else {
        Err("use only letters, digits, `_`, `-`, `:` and `.`, and do not start with `.`".to_owned())
    }
}

/// Returns the error for `--strict` if the units have deviations that were not accepted.
pub(crate) fn strict_failure(rendered: &Rendered, strict: bool) -> Option<Failure> {
    let unaccepted = rendered.rendering.unaccepted(&rendered.options);
    let mut names: Vec<&str> = unaccepted.map(|deviates| deviates.deviation.name()).collect();
    names.stable_sort();
    names.dedup();
    if !strict || names.is_empty() {
        return None;
    }
    let names = names.join(",");
    let message = format!(
        "cannot generate units that behave exactly like tree {}; deviations: {names}",
        rendered.plan.tree.id
    );
    Some(
        Failure::new(Code::Config, message)
            .hint(format!("nothing was written; use --mode supervised or --accept {names}")),
    )
}
