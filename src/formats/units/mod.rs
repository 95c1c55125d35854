//! Renders trees as systemd units.
//!
//! ```text
//! Plan ─┬─ auto: a mode ─┬─ native      a service per worker, an anchor per supervisor ─┐
//!       │  per subtree   └─ supervised  one service that runs `woodward run`           ─┴─ Units ─ text
//!       └─ deviation: named differences between the units and the tree
//! ```
//!
//! Rendering is a pure function of the plan and the [`Options`]. It reads no clock, disk or
//! environment, so the same input always gives the same bytes.
//!
//! Every line of a unit records the tree key and the rule that produced it (`Why`). Anything that
//! the target systemd release cannot express is reported as a [`Deviates`].

pub mod auto;
mod boot_order;
pub mod deviation;
pub mod escape;
pub mod explain;
pub mod forecast;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod hardening;
pub mod manifest;
pub mod model;
pub mod modes;
pub mod names;
pub mod native;
pub mod occurrences;
pub mod private_environment;
mod probe_options;
pub mod proof;
pub mod read;
pub mod readiness;
pub mod refuse;
pub(crate) mod release;
pub mod service;
pub(crate) mod slices;
pub(crate) mod sockets;
pub mod supervised;
pub mod surroundings;
pub mod template;
pub(crate) mod wrapping;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::PathBuf;

use woodward_model::plan::container::OWN;
use woodward_model::plan::{Plan, WorkerPlan, for_each_string};

pub use deviation::{Deviates, Deviation, Weight};
pub(crate) use model::Line;
pub use model::{Section, Unit};
pub use refuse::refuse;
pub use release::Release;

/// The kind of units to generate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Units that need no woodward daemon. They may call helpers such as `woodward ready`.
    Native,
    /// One unit whose main process is `woodward run`.
    Supervised,
    /// Native for each subtree whose behaviour native units are proved to preserve, and supervised
    /// for the others.
    #[default]
    Auto,
}

/// The systemd instance that the units are for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scope {
    /// The system manager, PID 1.
    #[default]
    System,
    /// A user manager, `systemd --user`.
    User,
}

/// The options for rendering a tree as units.
#[derive(Clone, Debug)]
pub struct Options {
    /// The kind of units to generate.
    pub mode: Mode,
    /// The systemd release that will read the units.
    pub release: Release,
    /// The systemd instance that will run the units.
    pub scope: Scope,
    /// The prefix of every unit name.
    pub prefix: String,
    /// The path of the tree file on the target host, for `SourcePath=` and `woodward run`.
    pub source: PathBuf,
    /// The path of the `woodward` binary on the target host.
    pub program: PathBuf,
    /// The tree variables that were set. They are passed on to `woodward run`.
    pub vars: Vec<(String, String)>,
    /// The environment that the tree was read with. It is passed on to `woodward run`.
    pub environment: Vec<(String, String)>,
    /// The accepted deviations. They neither make `auto` choose supervised mode nor fail
    /// `--strict`.
    pub accepted: Vec<Deviation>,
}

/// The result of rendering a tree.
#[derive(Clone, Debug, Default)]
pub struct Rendering {
    /// The units, in start order. Auxiliary units follow the supervisor that they belong to.
    pub units: Vec<Unit>,
    /// The differences in behaviour between the units and the tree, in tree order.
    pub deviations: Vec<Deviates>,
    /// The mode chosen for each subtree and the reason, in tree order.
    pub choices: Vec<Choice>,
}

/// An error that prevents a tree from being rendered.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// No unit can express this child's configuration.
    #[error("cannot generate a unit for {path}: {text}")]
    Impossible {
        /// The path of the child.
        path: String,
        /// The reason.
        text: String,
    },
}

/// Renders a tree as units in the requested mode. A plan does not say which keys its file has set,
/// so `auto` only avoids the major deviations here.
pub fn generate(plan: &Plan, options: &Options) -> Result<Rendering, Error> {
    generate_keeping(plan, options, BTreeMap::new(), &BTreeMap::new())
}

/// Like [`generate`], but in auto mode the subtrees in `supervised` stay supervised, and those in
/// `unproved` become so. Each is given by its path, with the reason.
fn generate_keeping(
    plan: &Plan,
    options: &Options,
    supervised: BTreeMap<String, String>,
    unproved: &BTreeMap<String, String>,
) -> Result<Rendering, Error> {
    let plan = &*with_program_path(plan, options);
    let impossible = |text| Err(Error::Impossible { path: plan.tree.id.to_string(), text });
    if options.release < Release::OLDEST_SUPERVISED {
        let oldest = Release::OLDEST_SUPERVISED;
        return impossible(format!(
            "systemd {} is too old; units need {oldest} or later",
            options.release
        ));
    }

    let rendering = match (options.mode, options.release.too_old_for_native()) {
        (Mode::Native, None) => native::render(plan, options),
        (Mode::Native, Some(why)) => {
            impossible(format!("{why}; use --mode auto or --mode supervised"))
        }
        (Mode::Supervised, _) => supervised::render(plan, options),
        (Mode::Auto, None) => auto::render_keeping(plan, options, supervised, unproved),
        (Mode::Auto, Some(why)) => Ok(supervised::render_whole_tree(plan, options, &why)),
    }?;
    refuse::refuse(&rendering)?;
    Ok(rendering)
}

/// Replaces the [`OWN`] placeholder with the path of `woodward` in the services that wrap a unit or
/// a container.
fn with_program_path<'p>(plan: &'p Plan, options: &Options) -> Cow<'p, Plan> {
    let has_own = |worker: &WorkerPlan| worker.unit.is_some() || worker.container.is_some();
    if !plan.workers.iter().any(has_own) {
        return Cow::Borrowed(plan);
    }
    let mut plan = plan.clone();
    for worker in plan.workers.iter_mut().filter(|worker| has_own(worker)) {
        for_each_string(worker, &mut |word| {
            if *word == OWN {
                *word = options.program.to_string_lossy().into_owned();
            }
        });
    }
    Cow::Owned(plan)
}

impl Rendering {
    /// Returns the deviations that must be accepted and were not. `--strict` fails if there are
    /// any.
    pub fn unaccepted<'r>(&'r self, options: &'r Options) -> impl Iterator<Item = &'r Deviates> {
        let counts = |deviation: Deviation| {
            !options.accepted.contains(&deviation) && !deviation.depends_on_program()
        };
        self.deviations.iter().filter(move |deviates| counts(deviates.deviation))
    }
}

impl Mode {
    /// All modes.
    pub const ALL: &[Mode] = &[Mode::Native, Mode::Supervised, Mode::Auto];

    /// Returns the name used on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Native => "native",
            Mode::Supervised => "supervised",
            Mode::Auto => "auto",
        }
    }
}

/// The mode chosen for a subtree.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice {
    /// The path of the supervisor or worker.
    pub path: String,
    /// `Native` or `Supervised`.
    pub mode: Mode,
    /// The reason for the choice, in one sentence.
    pub reason: String,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns options for the system manager of the oldest supported release.
    pub(crate) fn options() -> Options {
        Options {
            mode: Mode::Auto,
            release: Release::OLDEST,
            scope: Scope::System,
            prefix: String::new(),
            source: PathBuf::from("/etc/woodward/trees/t.toml"),
            program: PathBuf::from("/usr/bin/woodward"),
            vars: Vec::new(),
            environment: Vec::new(),
            accepted: Vec::new(),
        }
    }
}
