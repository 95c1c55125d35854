//! An operator's direct access to one service, through its console or by running a command in its
//! environment. The engine is not involved. Everything that the operator does is recorded as an
//! event.

use std::sync::Arc;

use tokio::sync::{broadcast, oneshot};
use woodward_host::os::channels::terminal::WindowSize;
use woodward_host::os::clock;
use woodward_host::record::Record;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::{is_within, printable};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets;
use woodward_model::util::values::encoding;

use super::console::{AttachMode, Attachment, ConsoleEvent};
use crate::dispatcher::inbox::Input;
use crate::plans::running_plan::WorkerRef;
use crate::worker::{Execution, WorkerContext, WorkerState};
use crate::{Closed, Handle, Who};

/// The dispatcher's description of a service.
pub(crate) struct FoundService {
    pub plan: WorkerRef,
    /// The current generation, if there is one.
    pub worker: Option<Arc<WorkerState>>,
    pub context: Arc<WorkerContext>,
}

/// Records the actions of one operator on one service.
pub(crate) struct Operator {
    record: Record,
    path: Arc<str>,
    who: Who,
    /// The values that must not appear in events.
    secrets: Vec<String>,
}

impl Operator {
    /// Returns the operator's login name.
    pub fn name(&self) -> &str {
        &self.who.by
    }

    /// Records an event in the operator's name.
    pub fn record(&self, generation: u64, kind: EventKind, text: &str) {
        let text = printable(&secrets::hide(&self.secrets, text)).into_owned();
        self.record.fact(
            FactLine::plain(clock::wall(), 0, &self.path, generation, kind, text)
                .wanted_by(&self.who),
        );
    }

    /// Records a typed line, which has no text if it was not visible.
    pub fn record_typed(&self, generation: u64, line: Option<&[u8]>) {
        let text = match line {
            Some(line) => format!("{} typed: {}", self.name(), String::from_utf8_lossy(line)),
            None => format!("{} typed a line without echo", self.name()),
        };
        self.record(generation, EventKind::ConsoleInput, &text);
    }

    /// Returns a command line as text, without its secrets.
    pub fn describe_command(&self, command: &[String]) -> String {
        let words = secrets::hide_arguments(&self.secrets, command);
        String::from_utf8_lossy(&encoding::into_bytes(words.join(" "))).into_owned()
    }
}

/// The terminal of a client that runs a command.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct ClientTerminal {
    /// The window size.
    pub size: WindowSize,
    /// The value of `TERM`.
    pub term: Option<String>,
}

impl Handle {
    /// Attaches a client to the console of a service. Also returns the last screenful, and the
    /// queue of everything that follows it.
    pub async fn attach(
        &self,
        path: &str,
        mode: AttachMode,
        size: Option<WindowSize>,
        who: Who,
    ) -> Result<(Attachment, Vec<u8>, broadcast::Receiver<ConsoleEvent>), Failure> {
        self.record.read_out(&[path.to_owned()]).await;
        let console = self.find_console(path).await?;
        let (attachment, mut screen, events) = console.attach(self.operator(path, who), mode, size);
        if screen.is_empty() {
            // The service has exited, or an earlier daemon has read its output.
            let lines =
                self.record.lines(&[path.to_owned()], usize::from(size.unwrap_or_default().rows));
            screen = lines
                .iter()
                .flat_map(|line| format!("{}\r\n", printable(&line.text)).into_bytes())
                .collect();
        }
        Ok((attachment, screen, events))
    }

    /// Fails if a service no longer has a console.
    pub async fn check_console(&self, path: &str) -> Result<(), Failure> {
        self.find_console(path).await.map(drop)
    }

    /// Describes the console of a service for `status`.
    pub async fn describe_console(&self, path: &str) -> String {
        match self.find_console(path).await {
            Ok(console) => console.describe_clients(),
            Err(failure) => failure.message,
        }
    }

    /// Runs a command in the environment of a running service.
    pub async fn execute(
        &self,
        path: &str,
        command: Vec<String>,
        terminal: Option<ClientTerminal>,
        who: Who,
    ) -> Result<Execution, Failure> {
        let cannot =
            |code, why: &str| Failure::new(code, format!("cannot run a command in {path}: {why}"));
        if command.is_empty() || command.iter().any(|word| word.contains('\0')) {
            return Err(cannot(Code::Usage, "the command is empty or contains a NUL byte"));
        }

        let service = self
            .find_service(path)
            .await?
            .ok_or_else(|| cannot(Code::Usage, "it is not a service"))?;
        if service.plan.task {
            return Err(cannot(Code::Failed, "it is a task, which has no process"));
        }
        if service.plan.external().is_some() {
            return Err(cannot(Code::Failed, "it is external, and has no process on this host"));
        }
        if let Some(unit) = &service.plan.unit {
            return Err(cannot(Code::Failed, &format!("it is run by systemd as the unit {unit}")));
        }
        let Some(worker) = service.worker.filter(|worker| worker.pid().is_some()) else {
            return Err(
                cannot(Code::Failed, "it is not running").hint(format!("woodward status {path}"))
            );
        };

        Execution::start(worker, command, terminal, self.operator(path, who))
            .map_err(|error| cannot(Code::TryAgain, &error.to_string()))
    }

    async fn find_console(&self, path: &str) -> Result<Arc<super::console::Console>, Failure> {
        let cannot =
            |code, why: &str| Failure::new(code, format!("cannot attach to {path}: {why}"));
        let service = self
            .find_service(path)
            .await?
            .ok_or_else(|| cannot(Code::Usage, "it is not a service"))?;
        if service.plan.console.is_none() {
            let hint = format!(
                "set console = true for it in the tree file, or run: woodward logs -f {path}"
            );
            return Err(cannot(Code::Failed, "it has no console").hint(hint));
        }
        let console = service.context.consoles.open(&path.into());
        if !console.has_terminal() && service.worker.is_some_and(|worker| worker.pid().is_some()) {
            let failure = cannot(Code::Failed, "its process is not connected to a terminal");
            return Err(failure.hint(format!("woodward restart {path}")));
        }
        Ok(console)
    }

    pub(crate) async fn find_service(&self, path: &str) -> Result<Option<FoundService>, Failure> {
        let (answer, answered) = oneshot::channel();
        self.inbox.post(Input::FindService { path: path.into(), answer });
        answered.await.map_err(|_| Failure::new(Code::TryAgain, Closed.to_string()))
    }

    fn operator(&self, path: &str, who: Who) -> Operator {
        let plans = self.plans.load();
        let plan = plans.iter().find(|plan| is_within(path, plan.id()));
        let secrets = plan.map(|plan| plan.secrets().to_vec()).unwrap_or_default();
        Operator { record: self.record.clone(), path: path.into(), who, secrets }
    }
}
