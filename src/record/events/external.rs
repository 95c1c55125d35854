//! The events of external children, and how they link an incident on this host to one on the provider's host.

use woodward_engine::What;

use super::fact::FactLine;
use super::kinds::EventKind;

/// Starts the `status_text` of an external child whose provider cannot be observed. The reason follows it.
pub(crate) const STATE_UNKNOWN: &str = "external, state unknown: ";

/// What an external child has learned about its provider. It is stored in the fields of `ready` and `ended`
/// events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link {
    /// The path of the provider.
    pub provider: String,
    /// The node that has reported the provider's state.
    pub node: String,
    /// The incident on that node, or 0.
    pub incident: u64,
    /// The cause on that node, as a clause such as `because it was killed`.
    pub cause: Option<String>,
    /// For an `ended` event: why the provider no longer counts as up, and the node on which it last ran.
    pub change: Option<(Change, String)>,
    /// For an `ended` event: whether an operator has stopped the provider.
    pub planned: bool,
}

/// The reason why an external child no longer counts as up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Stopped,
    Down,
    Restarted,
    Moved,
    Lost,
}

impl Change {
    const ALL: [Change; 5] = [Change::Stopped, Change::Down, Change::Restarted, Change::Moved, Change::Lost];

    fn name(self) -> &'static str {
        match self {
            Change::Stopped => "stopped",
            Change::Down => "down",
            Change::Restarted => "restarted",
            Change::Moved => "moved",
            Change::Lost => "lost",
        }
    }
}

impl Link {
    /// Adds the link to the fields of an event.
    fn add_to(&self, line: &mut FactLine) {
        let mut put = |name: &str, value: serde_json::Value| drop(line.fields.insert(name.to_owned(), value));
        put("provider", self.provider.as_str().into());
        put("provider_node", self.node.as_str().into());
        if self.incident != 0 {
            put("provider_incident", self.incident.into());
        }
        if let Some(cause) = &self.cause {
            put("provider_cause", cause.as_str().into());
        }
        if self.planned {
            put("planned", true.into());
        }
        if let Some((change, previous)) = &self.change {
            put("provider_change", change.name().into());
            put("previous_node", previous.as_str().into());
        }
    }

    fn read(line: &FactLine) -> Option<Link> {
        let change =
            Change::ALL.into_iter().find(|change| Some(change.name()) == line.word("provider_change"));
        Some(Link {
            provider: line.word("provider")?.to_owned(),
            node: line.word("provider_node")?.to_owned(),
            incident: line.number("provider_incident").unwrap_or(0),
            cause: line.word("provider_cause").map(str::to_owned),
            change: change.zip(line.word("previous_node").map(str::to_owned)),
            planned: line.flag("planned"),
        })
    }

    /// Describes the change without its cause, such as `acs/manager moved from gas01 to gas02`.
    pub(crate) fn summary(&self) -> String {
        let Link { provider, node, .. } = self;
        match &self.change {
            None => format!("{provider} on {node}"),
            Some((Change::Stopped, _)) => format!("{provider} was stopped on {node}"),
            Some((Change::Down, _)) => format!("{provider} went down on {node}"),
            Some((Change::Restarted, _)) => format!("{provider} was restarted on {node}"),
            Some((Change::Moved, previous)) => format!("{provider} moved from {previous} to {node}"),
            Some((Change::Lost, _)) => format!("the state of {provider} was unknown"),
        }
    }

    /// Describes the change with its cause and with the incident on the provider's node.
    fn description(&self) -> String {
        let mut text = self.summary();
        if let Some(cause) = self.cause.as_ref().filter(|_| self.change.is_some()) {
            text.push_str(&format!(" {cause}"));
        }
        if self.incident != 0 {
            text.push_str(&format!(" (incident {:04x} on {})", self.incident, self.node));
        }
        text
    }
}

/// Rewords an event of an external child, which has no process. `link` is what made it ready or made it exit.
pub(crate) fn reword(line: &mut FactLine, what: What, link: Option<&Link>) {
    line.fields.insert("external".to_owned(), true.into());
    line.text = match (what, link) {
        (What::Started, _) => "waiting for the external service".to_owned(),
        (What::Adopted, _) => "the new daemon continues to watch the external service".to_owned(),
        (What::Asked { .. }, _) => {
            line.fields.remove("signal");
            "asked to stop watching".to_owned()
        }
        (What::Ended { asked: true, .. }, _) => "ended: the external service is no longer watched".to_owned(),
        (What::Ended { .. }, Some(link)) if link.change.is_some() => {
            link.add_to(line);
            format!("ended: {}", link.description())
        }
        (What::Ended { .. }, _) => "ended: the external service went down".to_owned(),
        (What::Ready, Some(link)) => {
            link.add_to(line);
            format!("ready: {}", link.description())
        }
        _ => return,
    };
}

/// Rewords an event of an external child that stands for a device. `change` says why the device no longer
/// counts as present.
pub(crate) fn reword_for_device(line: &mut FactLine, what: What, device: &str, change: Option<&str>) {
    line.fields.insert("device".to_owned(), device.into());
    line.text = match (what, change) {
        (What::Started, _) => format!("waiting for the device {device}"),
        (What::Ready, _) => format!("ready: the device {device} exists"),
        (What::Adopted, _) => format!("the new daemon continues to watch the device {device}"),
        (What::Ended { asked: true, .. }, _) => "ended: the device is no longer watched".to_owned(),
        (What::Ended { .. }, Some(change)) => {
            line.fields.insert("device_change".to_owned(), change.into());
            format!("ended: {change}")
        }
        _ => return,
    };
}

/// Explains an incident that began because of a provider or a device. Returns `None` if `cause` is any other
/// event.
///
/// A provider that is stopped for a move is only known to have moved when it is ready again, so the later
/// events of the incident are taken into account.
pub(in crate::record) fn explain(cause: &FactLine, events: &[&FactLine]) -> Option<String> {
    if let Some(change) = cause.word("device_change") {
        return Some(change.to_owned());
    }
    let ended = Link::read(cause)?;
    let (_, previous) = ended.change.clone()?;
    let ready = events.iter().rfind(|event| event.path == cause.path && event.has_kind(EventKind::Ready));
    let link = match ready.and_then(|ready| Link::read(ready)) {
        Some(ready) if ready.node != previous => Link { change: Some((Change::Moved, previous)), ..ready },
        Some(ready) if ready.incident == ended.incident && ready.incident != 0 => {
            Link { change: Some((Change::Restarted, previous)), ..ended }
        }
        _ => ended,
    };
    Some(link.description())
}
