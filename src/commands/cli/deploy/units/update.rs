//! What `units install` and `units apply` have in common before they change anything.

use std::path::Path;

use woodward_formats::units::forecast::pools;
use woodward_formats::units::manifest::{self, File, Step, What};
use woodward_formats::units::private_environment;
use woodward_model::plan::{Identity, WorkerPlan};
use woodward_model::tree::moved;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::pluralize;
use woodward_server::daemon::trees::literal_tree_id;

use super::change::{Extent, Request};
use super::options::Dropped;
use super::render_args::RenderArgs;
use crate::systemd::installed::{Installed, UnitTexts, instances};
use crate::systemd::search_path::overridden_units;
use crate::systemd::systemctl::Manager;
use crate::systemd::unit_dir::UnitDir;
use crate::systemd::{Rendered, enablement};

/// The new units of a tree, beside those that are installed.
pub(super) struct Update {
    /// The arguments, together with the options of the installation.
    pub asked: RenderArgs,
    pub rendered: Rendered,
    pub files: Vec<File>,
    pub steps: Vec<Step>,
    old: UnitTexts,
    /// The names of the variables on the command line.
    variables: Vec<String>,
}

impl Update {
    /// Renders the tree for `place`. See [`RenderArgs::with_kept_options`] for `may_be_new`.
    pub(super) fn prepare(
        given: &RenderArgs,
        dropped: &Dropped,
        place: &mut UnitDir,
        may_be_new: bool,
    ) -> Result<Update, Failure> {
        let asked = given.with_kept_options(place, dropped, may_be_new)?;
        let rendered = asked.render_as_installed(place).map_err(|failure| {
            if failure.hint.is_some() || asked.vars.len() == given.vars.len() {
                return failure;
            }
            failure
                .hint("if the tree no longer has a variable of the installation, add --unset NAME")
        })?;
        place.keep_options(asked.to_keep());

        let files = manifest::files(&rendered.plan, &rendered.options, &rendered.rendering);
        let steps = place.steps(&rendered.plan.tree.id, &files)?;
        let existing = steps.iter().filter(|step| step.what != What::New);
        let texts = existing.map(|step| (step.name.clone(), place.read_text(&step.name)));
        let mut old = private_environment::join(texts.collect_map());

        // Without files in this directory, the services may run from the units of a package or the
        // generator.
        let tree = &rendered.plan.tree.id;
        if old.is_empty()
            && let Some(root) = files.first()
            && let Some((directory, texts)) =
                overridden_units(asked.scope(), place.dir(), tree, &root.name)
        {
            print_stderr(format_args!(
                "warning: these units override the units in {} until you run woodward units remove {tree}",
                directory.display()
            ));
            old = texts;
        }

        admit(&rendered, &asked.tree, &old)?;

        let variables = given.vars.iter().map(|(name, _)| name.clone()).collect();
        Ok(Update { asked, rendered, files, steps, old, variables })
    }

    /// Fails if this user cannot write the units.
    pub(super) fn check_permitted(&self, place: &UnitDir) -> Result<(), Failure> {
        if self.steps.iter().all(|step| step.what == What::Same) {
            return Ok(());
        }

        place.check_writable().map_err(|failure| match failure.code {
            Code::NotPermitted if !self.asked.user_scope => {
                failure.hint("run the command as root, or add --user-scope for units of your own")
            }
            _ => failure,
        })
    }

    /// Fails if the tree file is installed under another id, whose services would keep running
    /// beside the new ones.
    pub(super) fn check_id(&self, place: &UnitDir) -> Result<(), Failure> {
        let trees = &place.manifest().trees;
        let tree = &*self.rendered.plan.tree.id;
        if trees.contains_key(tree) || literal_tree_id(&self.asked.tree).is_none() {
            return Ok(());
        }

        let source = &self.rendered.options.source;
        let Some((old, _)) = trees.iter().find(|(_, owned)| Path::new(&owned.source) == source)
        else {
            return Ok(());
        };
        let scope = if self.asked.user_scope { " --user-scope" } else { "" };
        let error = format!("cannot apply {tree}: {} is installed as {old}", source.display());
        Err(Failure::new(Code::Failed, error).hint(format!(
            "nothing was written; to rename the tree, run woodward units remove{scope} {old}, which stops it, and then units install"
        )))
    }

    /// Fails if the tree was installed from another directory, and the move would change a service.
    /// `--dir` declares where the tree runs, wherever its file is read.
    pub(super) fn check_directory(&self, place: &UnitDir) -> Result<(), Failure> {
        let tree = &*self.rendered.plan.tree.id;
        let Some(owned) = place.manifest().trees.get(tree) else { return Ok(()) };
        if self.asked.dir.is_some() {
            return Ok(());
        }

        let scope = if self.asked.user_scope { " --user-scope" } else { "" };
        let remedy = format!(
            "run woodward units remove{scope} {tree}, move its data, and install the new file"
        );
        let options = self.asked.tree_options(&self.rendered.options.vars);
        moved::check(Path::new(&owned.source), &self.asked.tree, &options, &remedy)
    }

    /// Warns about the drop-ins of the units that are no longer in the tree.
    pub(super) fn warn_about_drop_ins(&self, place: &UnitDir) {
        let removed = self.steps.iter().filter(|step| step.what == What::Removed);
        let directories = removed.map(|step| place.dir().join(format!("{}.d", step.name)));

        for directory in directories.filter(|directory| directory.is_dir()) {
            print_stderr(format_args!(
                "warning: {} no longer applies to any unit; if its service was renamed, rename it too",
                directory.display()
            ));
        }
    }

    /// Enables the new children, and removes the links of those that are gone.
    pub(super) fn link_children(&self, manager: &Manager) {
        enablement::update(manager, &self.old, &self.new_texts(), Path::new(".."));
    }

    fn new_texts(&self) -> UnitTexts {
        let texts = self.files.iter().map(|file| (file.name.clone(), file.text.clone()));
        private_environment::join(texts.collect_map())
    }

    /// Returns the name of the unit that starts the tree.
    pub(super) fn root(&self) -> &str {
        self.files.first().map_or("", |file| &file.name)
    }

    /// Fails if the tree cannot be started although the command `starts` it, or if the update would
    /// stop running services as a side effect of new names.
    pub(super) fn check(&self, manager: &Manager, starts: bool) -> Result<(), Failure> {
        let tree = &self.rendered.plan.tree.id;
        let root = self.root();
        if starts && !manager.is_running() {
            return Err(Failure::new(
                Code::Failed,
                format!("cannot start {tree}: systemd is not running"),
            )
            .hint("nothing was written; omit --now to only install the units"));
        }
        if starts && root.contains("@.") {
            let instance = root.replace("@.", "@INSTANCE.");
            return Err(Failure::usage(format!("cannot start {root}: it is a template")).hint(
                format!("nothing was written; omit --now, then run systemctl start {instance}"),
            ));
        }

        let installed =
            Installed::new(self.asked.scope(), &self.old, &instances(manager, self.old.keys())?);
        if !manager.is_running() || !installed.is_running() {
            return Ok(());
        }

        let running = installed.root_unit();
        if running.split('@').next() != root.split('@').next() {
            let scope = manager.scope_flag();
            let error = format!("cannot install {tree} as {root}: it is running as {running}");
            return Err(Failure::new(Code::Failed, error).hint(format!(
                "nothing was written; a second copy needs another `id`; to rename the units, first run systemctl{scope} stop {running}"
            )));
        }
        Ok(())
    }

    pub(super) fn request(&self, extent: Extent) -> Request<'_> {
        Request {
            scope: self.asked.scope(),
            old: self.old.clone(),
            new: self.new_texts(),
            extent,
            pools: pools(&self.rendered.plan.tree),
            variables: self.variables.clone(),
            tree: Some(&self.rendered.plan.tree),
            dependency_timeout: None,
        }
    }
}

/// Fails if `woodward run` would refuse the tree in `file`. The `old` units are its revision in
/// effect.
fn admit(rendered: &Rendered, file: &Path, old: &UnitTexts) -> Result<(), Failure> {
    let service_of = |(name, text): (&String, &String)| {
        let user = text.lines().find_map(|line| line.strip_prefix("User="))?;
        let identity = Identity { user: Some(user.to_owned()), ..Identity::default() };
        Some(WorkerPlan { path: name.clone(), identity, ..WorkerPlan::default() })
    };
    let earlier: Vec<WorkerPlan> = old.iter().filter_map(service_of).collect();

    // Native units leave their mounts to systemd.
    let is_supervised = |path: &str| {
        let mut choices = rendered.rendering.choices.iter();
        choices.any(|it| {
            it.mode == woodward_formats::units::Mode::Supervised
                && Path::new(path).starts_with(&it.path)
        })
    };
    let mut admission = rendered.admission.clone();
    admission.keep_disks_of(is_supervised);

    let refusals = admission.refusals(&rendered.plan, file, &earlier);
    if refusals.is_empty() {
        return Ok(());
    }
    for refusal in &refusals {
        print_stderr(refusal);
    }
    let errors = pluralize(refusals.len(), "error");
    let message = format!("cannot install {}: {errors}; nothing was written", file.display());
    Err(Failure::new(Code::Config, message))
}
