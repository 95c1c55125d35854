//! The requests that change a configuration, and those for its revisions.

use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use woodward_model::util::report::Failure;
use woodward_runtime::changes::Environment;

use super::{Requester, declare_wait_id};
use crate::control::api::{self, Lines, Params, Request, encode};

/// The options that all changes of a configuration have.
#[derive(Clone, Default)]
pub struct ChangeTerms {
    pub dry_run: bool,
    /// Whether the response ends as soon as the change has taken effect.
    pub no_wait: bool,
    pub timeout: Option<Duration>,
    /// The digests from a dry run, which the change must match.
    pub expect: Vec<String>,
    /// Whether to interrupt busy services instead of waiting for them.
    pub now: bool,
    pub wait_id: Option<String>,
    pub requester: Requester,
}

impl ChangeTerms {
    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        const DIGEST: &str = "a digest of 16 hexadecimal digits from a dry run";
        let is_digest = |text: &str| {
            text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };

        params.flag("dry_run", &mut self.dry_run)?;
        params.flag("no_wait", &mut self.no_wait)?;
        params.duration("timeout", "a duration such as 30s", &mut self.timeout)?;
        params.list("expect", DIGEST, is_digest, &mut self.expect)?;
        params.flag("now", &mut self.now)?;
        self.requester.declare(params);
        declare_wait_id(params, &mut self.wait_id)
    }
}

/// Declares the ID of the rollout across hosts that a change is part of.
fn declare_rollout(params: &mut Params, field: &mut Option<String>) -> Result<(), Failure> {
    let is_id = |text: &str| {
        text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    params.checked("rollout", "up to 64 letters, digits and hyphens", is_id, field)
}

/// Applies the tree files, undoes the last apply, or removes a tree.
#[derive(Clone, Default)]
pub struct Apply {
    pub file: Option<PathBuf>,
    pub variables: Vec<(String, String)>,
    /// Whether to go back if the apply fails.
    pub rollback: bool,
    /// Whether the variables survive a reboot and a failover.
    pub save: bool,
    pub undo: bool,
    /// Whether an undo is refused unless the named files are those from before.
    pub exact: Option<bool>,
    /// The variables to remove.
    pub unset: Vec<String>,
    /// The tree of an undo.
    pub tree: Option<String>,
    /// The tree to remove.
    pub remove: Option<String>,
    pub rollout: Option<String>,
    pub terms: ChangeTerms,
}

impl Request for Apply {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/apply";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let parse = |text: &str| Some(PathBuf::from(text)).filter(|file| file.is_absolute());
        let show = |file: &PathBuf| file.display().to_string();
        params.value("file", "an absolute path", parse, show, &mut self.file)?;
        params.prefixed("var", &mut self.variables);
        params.flag("rollback", &mut self.rollback)?;
        params.flag("save", &mut self.save)?;
        params.flag("undo", &mut self.undo)?;
        params.optional_flag("exact", &mut self.exact)?;

        let mut unset = self.unset.drain(..).map(|name| (name, String::new())).collect();
        params.prefixed("unset", &mut unset);
        self.unset = unset.into_iter().map(|(name, _)| name).collect();

        params.optional("tree", &mut self.tree);
        params.optional("remove", &mut self.remove);
        declare_rollout(params, &mut self.rollout)?;
        self.terms.declare(params)
    }
}

impl Apply {
    /// Returns the request for what an apply of the daemon's own files would change now.
    pub fn preview() -> Apply {
        Apply { terms: ChangeTerms { dry_run: true, ..ChangeTerms::default() }, ..Apply::default() }
    }
}

/// Returns a tree to an earlier revision.
#[derive(Clone, Default)]
pub struct Rollback {
    pub tree: Option<String>,
    pub to: Option<u64>,
    pub rollout: Option<String>,
    pub environment: Option<Environment>,
    /// Whether it is refused unless the named files are those of the revision.
    pub exact: Option<bool>,
    pub terms: ChangeTerms,
}

impl Request for Rollback {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/rollback";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.optional("tree", &mut self.tree);
        params.number("to", "the number of a revision", &mut self.to)?;
        declare_rollout(params, &mut self.rollout)?;

        let show = |environment: &Environment| name_of(*environment).to_owned();
        let parse = |text: &str| {
            [Environment::Current, Environment::Stored].into_iter().find(|it| name_of(*it) == text)
        };
        params.value("environment", "current or stored", parse, show, &mut self.environment)?;
        params.optional_flag("exact", &mut self.exact)?;
        self.terms.declare(params)
    }
}

impl Rollback {
    /// Reads the revision and the environment as an operator has typed them. Either may be empty.
    pub fn parse(to: &str, environment: &str) -> Result<Rollback, Failure> {
        let query = format!("to={}&environment={}", encode(to), encode(environment));
        Rollback::read(Params::parse("", &query))
    }
}

fn name_of(environment: Environment) -> &'static str {
    match environment {
        Environment::Current => "current",
        Environment::Stored => "stored",
    }
}

/// Changes the resource limits of a running service.
#[derive(Clone, Default)]
pub struct Set {
    pub path: String,
    pub values: Vec<(String, String)>,
    pub save: bool,
    pub terms: ChangeTerms,
}

impl Request for Set {
    type Response = Lines;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/set";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.required("path", &mut self.path)?;
        params.prefixed("set", &mut self.values);
        params.flag("save", &mut self.save)?;
        self.terms.declare(params)
    }
}

/// The revisions of a tree, or one with its difference from the one before it.
#[derive(Clone, Default)]
pub struct Revisions {
    pub tree: String,
    pub number: Option<u64>,
    /// Whether all trees include those that have been removed.
    pub removed: bool,
}

impl Revisions {
    pub fn of(tree: &str) -> Revisions {
        Revisions { tree: tree.to_owned(), ..Revisions::default() }
    }
}

impl Request for Revisions {
    type Response = Vec<api::RevisionEntry>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/revisions";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("tree", &mut self.tree);
        params.number("number", "a number", &mut self.number)?;
        params.flag("removed", &mut self.removed)
    }
}

/// The services whose code has changed on disk since they were started.
#[derive(Clone, Default)]
pub struct ChangedCode {
    pub(crate) path: String,
}

impl ChangedCode {
    pub fn of(path: &str) -> ChangedCode {
        ChangedCode { path: path.to_owned() }
    }
}

impl Request for ChangedCode {
    type Response = Vec<api::ChangedCode>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/changed-code";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.text("path", &mut self.path);
        // A daemon of release 0.10 needs this parameter, so clients send it.
        params.flag("recorded", &mut true)
    }
}

/// Saves the variables that a tree runs with, and responds with their names.
#[derive(Clone, Default)]
pub struct SaveVariables {
    pub tree: Option<String>,
    pub requester: Requester,
}

impl Request for SaveVariables {
    type Response = Vec<String>;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/save-variables";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.optional("tree", &mut self.tree);
        self.requester.declare(params);
        Ok(())
    }
}

/// The groups of a `supervisord.conf` that runs without an import.
#[derive(Clone, Default)]
pub struct Programs {
    pub tree: Option<String>,
    /// Whether to list what the file has now, instead of what runs.
    pub from_file: bool,
}

impl Request for Programs {
    type Response = Vec<api::Listing>;
    const METHOD: Method = Method::GET;
    const ADDRESS: &'static str = "/v1/programs";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        params.optional("tree", &mut self.tree);
        params.flag("from_file", &mut self.from_file)
    }
}

/// What `supervisorctl` does to the groups of a `supervisord.conf`, or to its daemon.
#[derive(Clone, Default)]
pub enum ProgramsAction {
    Add(String),
    Remove(String),
    #[default]
    Reload,
    Shutdown,
}

/// Changes the groups of a `supervisord.conf` that runs without an import.
#[derive(Clone, Default)]
pub struct ChangePrograms {
    pub tree: String,
    pub action: ProgramsAction,
    pub requester: Requester,
}

impl Request for ChangePrograms {
    type Response = bool;
    const METHOD: Method = Method::POST;
    const ADDRESS: &'static str = "/v1/programs";

    fn declare(&mut self, params: &mut Params) -> Result<(), Failure> {
        let (action, mut group) = match self.action.clone() {
            ProgramsAction::Add(group) => ("add", Some(group)),
            ProgramsAction::Remove(group) => ("remove", Some(group)),
            ProgramsAction::Reload => ("reload", None),
            ProgramsAction::Shutdown => ("shutdown", None),
        };
        let mut action = action.to_owned();
        params.required("tree", &mut self.tree)?;
        params.required("action", &mut action)?;
        params.optional("group", &mut group);
        self.requester.declare(params);

        self.action = match (action.as_str(), group) {
            ("add", Some(group)) => ProgramsAction::Add(group),
            ("remove", Some(group)) => ProgramsAction::Remove(group),
            ("reload", None) => ProgramsAction::Reload,
            ("shutdown", None) => ProgramsAction::Shutdown,
            _ => {
                let tree = &self.tree;
                let error =
                    format!("cannot change the programs of {tree}: invalid action {action:?}");
                return Err(Failure::usage(error)
                    .hint("use add or remove with a group, or reload or shutdown without one"));
            }
        };
        Ok(())
    }
}
