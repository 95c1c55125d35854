//! The selected hosts: surveys them, finds the hosts that have a path, and runs commands on them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::ArgMatches;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::io::{BufReader, DuplexStream};
use tokio::sync::Semaphore;
use woodward_host::record::format::printable;
use woodward_host::settings::hosts::{Groups, check_host_name};
use woodward_host::settings::{self, Sources};
use woodward_model::tree::Options;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::task::spawn;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::link::{Link, Transport};
use woodward_server::control::hosts::names::{self, is_node};
use woodward_server::control::hosts::protocol::{
    self, Command, Group, Match, Output, Query, Request, Survey,
};
use woodward_server::daemon::trees::cannot_read_settings;

use super::invocation::Invocation;
use crate::cli::control::selection::is_pattern;
use crate::ui::style::Style;

/// A command and the hosts that it was given.
pub(super) struct Site {
    pub invocation: Invocation,
    pub hosts: Vec<String>,
    /// The value of `-H`, quoted for a shell.
    pub selection: String,
    /// Whether `-H` is the name of one host, rather than a group or a pattern that happens to
    /// select one.
    pub is_single: bool,
    pub transport: Transport,
    pub parallel: Option<usize>,
    pub keep_going: bool,
    pub json: bool,
    /// The revision that `rollback --digest` names.
    pub digest: Option<String>,
    /// The name under which requests are recorded on the hosts.
    pub operator: String,
    groups: Groups,
    /// The hosts that `!` leaves out.
    excluded: Vec<String>,
}

/// A host and its answer to the survey.
pub(super) struct Surveyed {
    pub name: String,
    pub answer: Result<(Link, Survey), ApiError>,
}

impl Site {
    pub(super) fn new(invocation: Invocation, matches: &ArgMatches) -> Result<Site, Failure> {
        let loaded = settings::load(&[]).map_err(cannot_read_settings)?;
        let groups = Sources::here().host_groups();
        let selectors: Vec<String> =
            matches.get_many("host").into_iter().flatten().cloned().collect();
        let hosts = names::resolve(&selectors, &groups)?;

        // Each host takes a few descriptors.
        let _ = getrlimit(Resource::RLIMIT_NOFILE)
            .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));

        let flag = |id: &str| matches!(matches.try_get_one::<bool>(id), Ok(Some(true)));
        let uid = nix::unistd::getuid();
        let user = nix::unistd::User::from_uid(uid)
            .ok()
            .flatten()
            .map_or_else(|| format!("uid {uid}"), |user| user.name);

        Ok(Site {
            invocation,
            selection: woodward_model::util::values::shell_quote(&[selectors.join(",")]),
            is_single: hosts.len() == 1 && hosts == selectors,
            hosts,
            transport: Transport::new(
                &loaded.settings,
                matches.get_one::<Duration>("host-timeout").copied(),
            )?,
            parallel: matches
                .try_get_one::<u16>("parallel")
                .ok()
                .flatten()
                .map(|count| usize::from(*count)),
            keep_going: flag("keep-going"),
            json: flag("json"),
            digest: matches.try_get_one::<String>("digest").ok().flatten().cloned(),
            operator: format!("{user}@{}", Options::of_this_process().host),
            excluded: names::excluded(&selectors, &groups),
            groups,
        })
    }

    pub(super) fn query(&self, paths: &[String]) -> Query {
        let socket = self.invocation.values("socket").next().map(PathBuf::from);
        let with_units =
            ["status", "is-up", "logs", "top", "web"].contains(&self.invocation.command.as_str());
        Query { socket, paths: paths.to_vec(), with_units, ..Query::default() }
    }

    pub(super) fn command(&self, args: Vec<String>) -> Command {
        Command { args, by: self.operator.clone(), unicode: Style::for_stdout().unicode }
    }

    /// Returns the one host that has the service, for a command that connects to a single service.
    pub(super) async fn only_host(&self) -> Result<(String, Option<Link>), Failure> {
        let Invocation { command, arguments, .. } = &self.invocation;
        let hosts = self.survey(&self.query(&arguments[..arguments.len().min(1)])).await?;
        // A host that does not answer may have the service too.
        if let Some((host, problem)) = hosts.iter().find_map(|host| Some((host, host.problem()?))) {
            return Err(failure_of(&host.name, problem));
        }
        let found: Vec<&Surveyed> = hosts.iter().filter(|host| !host.paths().is_empty()).collect();
        match found[..] {
            [host] => {
                Ok((host.name.clone(), host.answer.as_ref().ok().map(|(link, _)| link.clone())))
            }
            [] => Err(Failure::usage(format!(
                "cannot {command}: none of the hosts runs this service"
            ))),
            [first, ..] => {
                Err(Failure::usage(format!("cannot {command} on several hosts at once"))
                    .hint(format!("name one host, as in -H {}", first.name)))
            }
        }
    }

    /// Surveys the selected hosts, and also the nodes that run a failover group in which one of the
    /// paths is. Fails if all hosts answer and none has one of the paths.
    pub(super) async fn survey(&self, query: &Query) -> Result<Vec<Surveyed>, Failure> {
        let mut hosts = self.survey_each(&self.hosts, query).await;

        let owners = self.unselected_owners(&hosts, query)?;

        let added = self.survey_each(&owners, &Query { only_groups: true, ..query.clone() }).await;
        hosts.extend(
            added.into_iter().filter(|host| host.answer.is_err() || !host.paths().is_empty()),
        );
        if !self.is_query() {
            self.prefer_providers(&mut hosts, &query.paths);
        }
        if hosts.iter().all(|host| host.problem().is_none()) {
            self.check_paths_found(&hosts, query)?;
        }
        Ok(hosts)
    }

    /// Returns whether the command asks all hosts at once, instead of changing them one by one.
    fn is_query(&self) -> bool {
        super::QUERIES.contains(&self.invocation.command.as_str())
    }

    /// Returns the nodes that are not among `hosts`, but run a failover group that may have one of
    /// the paths. Fails if such a path is known to be on an excluded host.
    fn unselected_owners(&self, hosts: &[Surveyed], query: &Query) -> Result<Vec<String>, Failure> {
        let mut owners = Vec::new();
        let is_query = self.is_query();
        for number in 0..query.paths.len() {
            let is_found = surveys(hosts)
                .any(|survey| survey.matches.get(number).is_some_and(|one| !one.paths.is_empty()));
            for survey in surveys(hosts) {
                let elsewhere = survey.matches.get(number).map_or(&[][..], |one| &one.elsewhere);
                // A standby node may not know the paths in a group, so an unknown path is looked
                // for on every owner.
                let groups = survey
                    .groups
                    .iter()
                    .filter(|group| !is_found || elsewhere.contains(&group.name));
                for node in groups.filter_map(|group| group.owner.as_deref()) {
                    let name = self
                        .groups
                        .hosts()
                        .find(|host| is_node(host, node))
                        .map_or(node, String::as_str)
                        .to_owned();
                    if includes_node(hosts, node)
                        || owners.contains(&name)
                        || check_host_name(&name).is_err()
                    {
                        continue;
                    }

                    // An excluded host may be known here by another name than its node's, so no
                    // change takes that risk.
                    if !self.excluded.iter().any(|host| !is_query || is_node(host, node)) {
                        owners.push(name);
                    } else if !elsewhere.is_empty() && !self.reads_history() {
                        let asked = &query.paths[number];
                        let error = format!(
                            "cannot reach {asked}: it runs on {node}, which is not among the hosts"
                        );
                        let hint = format!(
                            "name that host with -H {name}, or move the failover group to another node"
                        );
                        return Err(Failure::new(Code::Failed, error).hint(hint));
                    }
                }
            }
        }
        Ok(owners)
    }

    /// Fails unless the command can use each path on one of the hosts.
    fn check_paths_found(&self, hosts: &[Surveyed], query: &Query) -> Result<(), Failure> {
        for (number, asked) in query.paths.iter().enumerate() {
            let matches = || surveys(hosts).filter_map(|survey| survey.matches.get(number));
            let is_group = matches()
                .any(|one| one.elsewhere.iter().any(|group| group == asked.trim_matches('/')));
            let command = self.invocation.command.as_str();
            let is_here = |one: &Match| {
                !one.paths.is_empty() || self.reads_history() && !one.earlier.is_empty()
            };
            let is_on_standby =
                command == "silence" && matches().any(|one| !one.elsewhere.is_empty());
            if matches().any(is_here)
                || is_on_standby
                || is_group && self.invocation.is_start_or_stop()
            {
                continue;
            }

            match surveys(hosts)
                .find_map(|survey| survey.stopped_group(survey.matches.get(number)?))
            {
                // The group's nodes still have its history.
                Some(_) if self.is_query() => {}
                Some(Group { name, .. }) => {
                    let message = format!(
                        "cannot {command} {asked}: the failover group {name} runs on no node"
                    );
                    return Err(Failure::new(Code::Failed, message)
                        .hint(format!("woodward start {name} -H {}", self.hosts.join(","))));
                }
                None => {
                    // The error of a standby node only names the owner, which has been asked
                    // already.
                    let missing = matches()
                        .filter(|one| one.elsewhere.is_empty())
                        .find_map(|one| one.missing.clone());
                    let unknown = || {
                        Failure::usage(format!(
                            "cannot find {asked}: none of the hosts has this path"
                        ))
                    };
                    return Err(missing.map_or_else(unknown, Failure::from));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the command shows the past, which a node also has of a failover group that
    /// it no longer runs.
    pub(super) fn reads_history(&self) -> bool {
        matches!(self.invocation.command.as_str(), "logs" | "events" | "incidents" | "why")
            && !self.invocation.has("svg")
    }

    /// Drops the external children from the matches of a path that also names a real service. They
    /// follow it by themselves.
    fn prefer_providers(&self, hosts: &mut [Surveyed], paths: &[String]) {
        for (number, asked) in paths.iter().enumerate() {
            let is_real = surveys(hosts)
                .filter_map(|survey| survey.matches.get(number))
                .any(|one| one.paths.len() > one.external.len());
            // A pattern that starts services must also start the external children that they wait
            // for.
            if !is_real || is_pattern(asked) && self.invocation.is_start_or_stop() {
                continue;
            }
            for (_, survey) in hosts.iter_mut().filter_map(|host| host.answer.as_mut().ok()) {
                if let Some(Match { paths, external, .. }) = survey.matches.get_mut(number) {
                    paths.retain(|path| !external.contains(path));
                }
            }
        }
    }

    async fn survey_each(&self, names: &[String], query: &Query) -> Vec<Surveyed> {
        self.ask(names.iter().map(|name| (name.clone(), None, query.clone())).collect()).await
    }

    /// Surveys the hosts once more, each with the query for its index. Hosts that did not answer
    /// keep their problem.
    pub(super) async fn survey_again(
        &self,
        hosts: &[Surveyed],
        query: impl Fn(usize) -> Query,
    ) -> Vec<Surveyed> {
        let requests = hosts.iter().enumerate().filter_map(|(number, host)| {
            let (link, _) = host.answer.as_ref().ok()?;
            Some((host.name.clone(), Some(link.clone()), query(number)))
        });
        let mut answers = self.ask(requests.collect()).await.into_iter();
        let renew = |host: &Surveyed| match &host.answer {
            Ok(_) => answers.next(),
            Err(problem) => {
                Some(Surveyed { name: host.name.clone(), answer: Err(problem.clone()) })
            }
        };
        hosts.iter().filter_map(renew).collect()
    }

    async fn ask(&self, requests: Vec<(String, Option<Link>, Query)>) -> Vec<Surveyed> {
        let slots = Arc::new(Semaphore::new(self.parallel.unwrap_or(requests.len())));
        let survey = |(name, link, query): (String, Option<Link>, Query)| {
            let transport = self.transport.clone();
            let slots = slots.clone();
            async move {
                let _slot = slots.acquire().await;
                Surveyed { answer: transport.survey(&name, link, &query).await, name }
            }
        };
        concurrently(requests.into_iter().map(survey)).await
    }
}

/// Runs the futures at the same time, and returns their results in order.
pub(super) async fn concurrently<T: Send + 'static>(
    futures: impl Iterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let mut results = Vec::new();
    for task in futures.map(spawn).collect::<Vec<_>>() {
        results
            .push(task.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())));
    }
    results
}

pub(super) fn surveys(hosts: &[Surveyed]) -> impl Iterator<Item = &Survey> {
    hosts.iter().filter_map(Surveyed::survey)
}

/// Returns whether one of the hosts is this cluster node.
pub(super) fn includes_node(hosts: &[Surveyed], node: &str) -> bool {
    hosts.iter().any(|host| match host.survey().and_then(|survey| survey.node.as_deref()) {
        Some(own) => own == node,
        None => is_node(&host.name, node),
    })
}

impl Surveyed {
    pub(super) fn survey(&self) -> Option<&Survey> {
        self.answer.as_ref().ok().map(|(_, survey)| survey)
    }

    /// Returns why the host's state is not completely known.
    pub(super) fn problem(&self) -> Option<&ApiError> {
        self.answer.as_ref().map_or_else(Some, |(_, survey)| survey.problem.as_ref())
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.survey().map(Survey::paths).unwrap_or_default()
    }

    /// Returns the connection and the arguments for a command that reads about `asked`. Returns
    /// `None` if the host has none of those paths. With `with_earlier`, the paths of failover
    /// groups that run elsewhere count too.
    pub(super) fn for_query(
        &self,
        asked: &[String],
        with_earlier: bool,
    ) -> Option<Result<(Link, Vec<String>), ApiError>> {
        match &self.answer {
            Err(problem) => Some(Err(problem.clone())),
            // Without a daemon, the command on the host still finds the paths in the history.
            Ok((link, survey)) if asked.is_empty() || survey.problem.is_some() => {
                Some(Ok((link.clone(), asked.to_vec())))
            }
            Ok((link, survey)) => {
                let stopped = asked
                    .iter()
                    .zip(&survey.matches)
                    .filter(|(_, one)| survey.stopped_group(one).is_some());
                let mut paths: Vec<String> = survey
                    .paths()
                    .into_iter()
                    .chain(stopped.map(|(path, _)| path.clone()))
                    .collect();
                let moved = survey
                    .matches
                    .iter()
                    .filter(|one| with_earlier && survey.stopped_group(one).is_none());
                paths.extend(moved.flat_map(|one| one.earlier.clone()));
                (!paths.is_empty()).then(|| Ok((link.clone(), paths)))
            }
        }
    }
}

/// A command that is running on a host.
pub(super) struct Running {
    host: String,
    link: Link,
    channel: BufReader<DuplexStream>,
    problem: Option<ApiError>,
    has_ended: bool,
}

impl Running {
    pub(super) async fn start(host: &str, link: &Link, request: &Request) -> Running {
        let channel = link.request(request).await;
        Running {
            host: host.to_owned(),
            link: link.clone(),
            channel,
            problem: None,
            has_ended: false,
        }
    }

    /// Returns the next line of standard output, or `None` at the end. Warnings and progress
    /// messages are printed.
    pub(super) async fn line(&mut self) -> Option<String> {
        while !self.has_ended {
            match protocol::read(&mut self.channel).await {
                Ok(Output::Stdout(line)) => return Some(line),
                Ok(Output::Stderr(line)) => print_stderr(prefixed(&self.host, &line).trim_end()),
                Ok(Output::Error(problem)) => {
                    self.problem = Some(match self.problem.take() {
                        Some(first) => {
                            ApiError { error: first.error + "\n" + &problem.error, ..first }
                        }
                        None => problem,
                    });
                }
                Ok(Output::Exit(code)) => {
                    let unexplained =
                        || ApiError::new(code, format!("the command exited with {code}"));
                    let problem = self.problem.take();
                    self.problem = (code != 0)
                        .then(|| ApiError { code, ..problem.unwrap_or_else(unexplained) });
                    self.has_ended = true;
                }
                Err(error) => {
                    self.problem = Some(self.link.problem(&error));
                    self.has_ended = true;
                }
            }
        }
        None
    }

    /// Waits for the end, and returns the rest of the output and why the command failed.
    pub(super) async fn finish(mut self) -> (String, Option<ApiError>) {
        let mut text = String::new();
        while let Some(line) = self.line().await {
            text.extend([&line, "\n"]);
        }
        (text, self.problem)
    }
}

/// Puts the host's name in front of each line, and makes the text safe for a terminal.
pub(super) fn prefixed(host: &str, text: &str) -> String {
    text.lines().map(|line| format!("{host}: {}\n", printable(line))).collect()
}

/// Returns the hint of a host's problem in a form that works here.
pub(super) fn hint_for(host: &str, problem: &ApiError) -> Option<String> {
    let hint = printable(problem.hint.as_ref()?).into_owned();
    Some(match hint.split(' ').collect::<Vec<_>>()[..] {
        ref words if problem.connection.is_some() || words.contains(&"-H") => hint.clone(),
        ["woodward", name, ref arguments @ ..]
            if super::supports(name)
                && arguments.len() <= 1 + usize::from(name == super::CLUSTER) =>
        {
            format!("{hint} -H {host}")
        }
        _ => format!("on {host}: {hint}"),
    })
}

/// Returns a host's problem as a failure that names the host.
pub(super) fn failure_of(host: &str, problem: &ApiError) -> Failure {
    let message = if problem.connection.is_some() {
        problem.error.clone()
    } else {
        prefixed(host, &problem.error).trim_end().to_owned()
    };
    Failure { message, hint: hint_for(host, problem), ..Failure::from(problem.clone()) }
}

/// Prints a host's problem on standard error, and returns its exit code.
pub(super) fn report(site: &Site, host: &str, problem: &ApiError) -> Code {
    let failure = failure_of(host, problem);
    if site.json {
        print_stderr(
            json!({"host": host, "error": problem.error, "hint": failure.hint, "code": problem.code}),
        );
    } else {
        print_stderr(&failure);
    }
    failure.code
}

/// Returns the exit code for several hosts. A definite failure is preferred to a host whose state
/// is unknown.
pub(super) fn exit_code<'a>(problems: impl Iterator<Item = &'a ApiError>) -> Code {
    let codes = problems.map(|problem| Failure::from(problem.clone()).code);
    codes.min_by_key(|code| matches!(code, Code::NoDaemon | Code::TryAgain)).unwrap_or(Code::Done)
}

/// Adds the field `host` to a line of JSON. Any other line becomes the `text` of a new object.
pub(super) fn with_host(host: &str, line: &str) -> Value {
    let parsed = serde_json::from_str::<Value>(line).ok().filter(Value::is_object);
    let mut value = parsed.unwrap_or_else(|| json!({"what": "output", "text": line}));
    value["host"] = host.into();
    value
}
