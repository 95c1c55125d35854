//! The events of external children, and how they link an incident on this host to one on the
//! provider's host.

use woodward_engine::What;

use super::fact::FactLine;
use super::kinds::EventKind;
use super::typed::External;

/// Starts the `status_text` of an external child whose provider cannot be observed. The reason
/// follows it.
pub const STATE_UNKNOWN: &str = "external, state unknown: ";

/// What an external child has learned about its provider. It is stored in the fields of `ready` and
/// `ended` events.
#[derive(Clone, Debug, Default)]
pub struct Link {
    /// The path of the provider.
    pub provider: String,
    /// The node that has reported the provider's state.
    pub node: String,
    /// The incident on that node, or 0.
    pub incident: u64,
    /// The cause on that node, as a clause such as `because it was killed`.
    pub cause: Option<String>,
    /// For an `ended` event: why the provider no longer counts as up, and the node on which it
    /// last ran.
    pub change: Option<(Change, String)>,
    /// For an `ended` event: whether an operator has stopped the provider.
    pub planned: bool,
}

/// The reason why an external child no longer counts as up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Stopped,
    Down,
    Restarted,
    Moved,
    Lost,
}

impl Link {
    /// Adds the link to the fields of an event.
    fn add_to(&self, line: &mut FactLine) {
        line.add_part(External {
            provider: Some(&self.provider),
            provider_node: Some(&self.node),
            provider_incident: Some(self.incident).filter(|incident| *incident != 0),
            provider_cause: self.cause.as_deref(),
            provider_change: self.change.as_ref().map(|(change, _)| *change),
            previous_node: self.change.as_ref().map(|(_, previous)| previous.as_str()),
            planned: self.planned,
            ..External::default()
        });
    }

    fn read(line: &FactLine) -> Option<Link> {
        let data: External<'_> = line.part();

        Some(Link {
            provider: data.provider?.to_owned(),
            node: data.provider_node?.to_owned(),
            incident: data.provider_incident.unwrap_or(0),
            cause: data.provider_cause.map(str::to_owned),
            change: data.provider_change.zip(data.previous_node.map(str::to_owned)),
            planned: data.planned,
        })
    }

    /// Describes the change without its cause, such as `acs/manager moved from gas01 to gas02`.
    pub fn summary(&self) -> String {
        let Link { provider, node, .. } = self;
        match &self.change {
            None => format!("{provider} on {node}"),
            Some((Change::Stopped, _)) => format!("{provider} was stopped on {node}"),
            Some((Change::Down, _)) => format!("{provider} went down on {node}"),
            Some((Change::Restarted, _)) => format!("{provider} was restarted on {node}"),
            Some((Change::Moved, previous)) => {
                format!("{provider} moved from {previous} to {node}")
            }
            Some((Change::Lost, _)) => format!("the state of {provider} was unknown"),
        }
    }

    /// Describes the change with its cause and with the incident on the provider's node.
    fn description(&self) -> String {
        let mut text = self.summary();
        if let Some(cause) = &self.cause
            && self.change.is_some()
        {
            text.push_str(&format!(" {cause}"));
        }
        if self.incident != 0 {
            text.push_str(&format!(" (incident {} on {})", self.incident, self.node));
        }
        text
    }
}

/// Rewords an event of an external child, which has no process. `link` is what made it ready or
/// made it exit.
pub fn reword(line: &mut FactLine, what: What, link: Option<&Link>) {
    line.add_part(External { external: true, ..External::default() });
    line.text = match (what, link) {
        (What::Started, _) => "waiting for the external service".to_owned(),
        (What::Adopted, _) => "the new daemon continues to watch the external service".to_owned(),
        (What::Asked { .. }, _) => "asked to stop watching".to_owned(),
        (What::Ended { asked: true, .. }, _) => {
            "ended: the external service is no longer watched".to_owned()
        }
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

/// Rewords an event of an external child that stands for a device. `change` says why the device no
/// longer counts as present.
pub fn reword_for_device(line: &mut FactLine, what: What, device: &str, change: Option<&str>) {
    line.add_part(External { device: Some(device), ..External::default() });
    line.text = match (what, change) {
        (What::Started, _) => format!("waiting for the device {device}"),
        (What::Ready, _) => format!("ready: the device {device} exists"),
        (What::Adopted, _) => format!("the new daemon continues to watch the device {device}"),
        (What::Ended { asked: true, .. }, _) => "ended: the device is no longer watched".to_owned(),
        (What::Ended { .. }, Some(change)) => {
            line.add_part(External { device_change: Some(change), ..External::default() });
            format!("ended: {change}")
        }
        _ => return,
    };
}

/// Explains an incident that began because of a provider or a device. Returns `None` if `cause` is
/// any other event.
///
/// A provider that is stopped for a move is only known to have moved when it is ready again, so the
/// later events of the incident are taken into account.
pub(in crate::record) fn explain(cause: &FactLine, events: &[&FactLine]) -> Option<String> {
    if let Some(change) = cause.part::<External<'_>>().device_change {
        return Some(change.to_owned());
    }
    let ended = Link::read(cause)?;
    let (_, previous) = ended.change.clone()?;
    let ready =
        events.iter().rfind(|event| event.path == cause.path && event.has_kind(EventKind::Ready));
    let link = match ready.and_then(|ready| Link::read(ready)) {
        Some(ready) if ready.node != previous => {
            Link { change: Some((Change::Moved, previous)), ..ready }
        }
        Some(ready) if ready.incident == ended.incident && ready.incident != 0 => {
            Link { change: Some((Change::Restarted, previous)), ..ended }
        }
        _ => ended,
    };
    Some(link.description())
}
