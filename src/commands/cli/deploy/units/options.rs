//! The options of an installation, which stay in effect until they are changed.

use std::path::Path;

use woodward_formats::units::manifest::KeptOptions;
use woodward_formats::units::supervised::RunCommand;
use woodward_formats::units::{Release, names};
use woodward_model::tree::syntax::head;
use woodward_model::util::report::{Failure, print_stderr};
use woodward_model::util::sort::StableSort;

use super::render_args::RenderArgs;
use crate::systemd::installed::{Installed, Role};
use crate::systemd::unit_dir::UnitDir;

// The flags that drop options. A doc comment here would replace the help text of the commands.
#[derive(clap::Args, Default)]
pub(super) struct Dropped {
    /// Drop a --var or --env of the installation
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    /// Drop all options of the installation but its mode
    #[arg(long)]
    reset_options: bool,
}

impl RenderArgs {
    /// Adds the options that the tree was installed with. If `may_be_new` is false, the tree is
    /// also recognized by its file, because its id may depend on one of those options.
    pub(super) fn with_kept_options(
        &self,
        place: &UnitDir,
        dropped: &Dropped,
        may_be_new: bool,
    ) -> Result<RenderArgs, Failure> {
        let tree = self.tree_id().filter(|id| place.manifest().trees.contains_key(id));
        let tree = if tree.is_some() || may_be_new { tree } else { self.find_by_file(place)? };
        let tree = match tree {
            Some(tree) if !dropped.reset_options => tree,
            _ => return Ok(self.clone()),
        };

        let mut kept = place.options(&tree).cloned().unwrap_or_else(|| self.recover(place, &tree));
        kept.vars.retain(|(name, _)| !dropped.unset.contains(name));
        kept.env.retain(|name, _| !dropped.unset.contains(name));

        let merged = self.merged_with(&kept);
        let inherited = merged.flags_beyond(self);
        if !inherited.is_empty() {
            print_stderr(format_args!(
                "{tree}: keeping the options of the installation: {}",
                inherited.join(", ")
            ));
        }
        Ok(merged)
    }

    fn tree_id(&self) -> Option<String> {
        head::tree_id(&self.tree, &self.tree_options(&self.vars))
    }

    fn find_by_file(&self, place: &UnitDir) -> Result<Option<String>, Failure> {
        let mut found = Vec::new();
        for (id, owned) in &place.manifest().trees {
            let is_same_file = Path::new(&owned.source).file_name() == self.tree.file_name();
            if let Some(kept) = place.options(id)
                && is_same_file
                && self.merged_with(kept).tree_id().as_ref() == Some(id)
            {
                found.push(id.clone());
            }
        }

        if found.len() > 1 {
            let error = format!(
                "cannot choose a tree: {} is installed as {}",
                self.tree.display(),
                found.join(" and ")
            );
            return Err(Failure::usage(error).hint("give the --var that sets the tree's id"));
        }
        Ok(found.pop())
    }

    /// Returns what the units show of options that were not recorded, as those of earlier releases
    /// are not.
    fn recover(&self, place: &UnitDir, tree: &str) -> KeptOptions {
        let texts = place.texts(tree);
        let header =
            texts.values().flat_map(|text| text.lines().take_while(|line| line.starts_with('#')));
        let prefix = header
            .filter_map(|line| line.split_once(" --prefix "))
            .map(|(_, prefix)| prefix)
            .next();

        let installed = Installed::new(self.scope(), &texts, &Default::default());
        let by_name =
            installed.root_unit().strip_suffix(&format!("{}.service", names::stem("", tree)));
        let supervised = installed.nodes.iter().find(|node| node.role == Role::Supervised);
        let command = supervised.and_then(|node| RunCommand::of(installed.model.unit(&node.unit)?));
        let variables = command.into_iter().flat_map(|command| command.variables);

        let mut kept = KeptOptions {
            prefix: by_name.or(prefix).filter(|prefix| !prefix.is_empty()).map(str::to_owned),
            ..KeptOptions::default()
        };
        for (name, value) in variables {
            let value = value.replace("%%", "%").replace("$$", "$");
            if name == "host" {
                kept.host = Some(value);
            } else {
                kept.vars.push((name, value));
            }
        }

        if supervised.is_none() {
            print_stderr(format_args!(
                "warning: the options that {tree} was installed with were not recorded, so no earlier --var or --env applies"
            ));
        }
        kept
    }

    /// Returns these arguments, with the `kept` options where they specify none.
    pub(super) fn merged_with(&self, kept: &KeptOptions) -> RenderArgs {
        // The order stays the same, because it is also the order in a supervised unit's command.
        let mut vars = kept.vars.clone();
        for (name, value) in &self.vars {
            match vars.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) => known.clone_from(value),
                None => vars.push((name.clone(), value.clone())),
            }
        }

        let mut accept = [&kept.accept[..], &self.accept[..]].concat();
        accept.stable_sort();
        accept.dedup();

        let env = kept.env.iter().map(|(name, value)| format!("{name}={value}"));
        RenderArgs {
            vars,
            accept,
            env: env.chain(self.env.iter().cloned()).collect(),
            strict: self.strict || kept.strict,
            systemd: self.systemd.or(kept.systemd.map(Release)),
            prefix: self.prefix.clone().or_else(|| kept.prefix.clone()),
            host: self.host.clone().or_else(|| kept.host.clone()),
            dir: self.dir.clone().or_else(|| kept.dir.as_ref().map(Into::into)),
            template: self.template.clone().or_else(|| kept.template.clone()),
            program: self.program.clone().or_else(|| kept.program.as_ref().map(Into::into)),
            ..self.clone()
        }
    }

    /// Returns the options to record in the manifest.
    pub(super) fn to_keep(&self) -> KeptOptions {
        KeptOptions {
            vars: self.vars.clone(),
            env: self.tree_options(&[]).environment,
            accept: self.accept.clone(),
            strict: self.strict,
            systemd: self.systemd.map(|release| release.0),
            prefix: self.prefix.clone().filter(|prefix| !prefix.is_empty()),
            host: self.host.clone(),
            dir: self.dir.as_ref().map(|dir| dir.display().to_string()),
            template: self.template.clone(),
            program: self.program.as_ref().map(|program| program.display().to_string()),
        }
    }

    /// Names the options that `given` lacks. Values are left out, because they may be secret.
    fn flags_beyond(&self, given: &RenderArgs) -> Vec<String> {
        let all = self.to_keep();
        let given = given.to_keep();

        let vars = all.vars.iter().filter(|pair| !given.vars.contains(pair));
        let env = all.env.keys().filter(|name| !given.env.contains_key(*name));
        let accept = all.accept.iter().filter(|name| !given.accept.contains(name));
        let others = [
            ("--prefix", all.prefix != given.prefix),
            ("--strict", all.strict != given.strict),
            ("--systemd", all.systemd != given.systemd),
            ("--host", all.host != given.host),
            ("--dir", all.dir != given.dir),
            ("--template", all.template != given.template),
            ("--program", all.program != given.program),
        ];

        vars.map(|(name, _)| format!("--var {name}"))
            .chain(env.map(|name| format!("--env {name}")))
            .chain(accept.map(|name| format!("--accept {name}")))
            .chain(
                others.into_iter().filter(|(_, is_kept)| *is_kept).map(|(flag, _)| flag.to_owned()),
            )
            .collect()
    }
}
