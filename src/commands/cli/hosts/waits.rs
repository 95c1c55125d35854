//! `waits -H`: lists the waiting operations of several hosts, or ends one of them.

use serde_json::{Value, json};
use woodward_host::record::format::printable;
use woodward_host::record::waits::OpenWait;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::hosts::protocol::Request;

use super::site::{self, Running, Site, Surveyed, exit_code, failure_of, prefixed};
use crate::ui::waits::describe;

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let hosts = site.survey(&site.query(&[])).await?;
    let code = exit_code(hosts.iter().filter_map(Surveyed::problem));

    if let Some(id) = site.invocation.values("cancel").chain(site.invocation.values("now")).next() {
        return end(site, &hosts, id).await;
    }
    if site.json {
        let object = |host: &Surveyed| json!({"host": host.name, "waits": waits_of(host), "problem": host.problem()});
        report::print(&format!("{:#}\n", hosts.iter().map(object).collect::<Value>()));
        return Ok(code);
    }

    let text = lines(&hosts);
    report::print(if text.is_empty() && code == Code::Done {
        "no operation is waiting\n"
    } else {
        &text
    });
    for host in &hosts {
        if let Some(problem) = host.problem() {
            site::report(site, &host.name, problem);
        }
    }
    Ok(code)
}

/// Describes the waits of all hosts. An operation that spans hosts appears once, where it was
/// requested.
pub(super) fn lines(hosts: &[Surveyed]) -> String {
    let mut text = String::new();

    for host in hosts {
        for wait in waits_of(host) {
            if origin(hosts, &wait.id).is_none_or(|origin| origin.name == host.name) {
                text += &prefixed(&host.name, &describe(wait, &format!(" -H {}", host.name)));
            }
        }
    }
    text
}

fn waits_of(host: &Surveyed) -> &[OpenWait] {
    host.survey().map_or(&[], |survey| &survey.waits)
}

/// Returns the host on which an operation was requested. The hosts of its dependents list it under
/// the same ID.
fn origin<'h>(hosts: &'h [Surveyed], id: &str) -> Option<&'h Surveyed> {
    hosts.iter().find(|host| waits_of(host).iter().any(|wait| wait.id == id && wait.can_cancel))
}

async fn end(site: &Site, hosts: &[Surveyed], id: &str) -> Result<Code, Failure> {
    let listing = || hosts.iter().find(|host| waits_of(host).iter().any(|wait| wait.id == id));
    let silent = || hosts.iter().find(|host| host.answer.is_err());
    let Some(host) = origin(hosts, id).or_else(listing).or_else(silent) else {
        return Err(Failure::usage(format!(
            "cannot find the wait {id}: none of these hosts lists it"
        ))
        .hint(format!("woodward waits -H {}", site.selection)));
    };

    let (link, _) = host.answer.as_ref().map_err(|problem| failure_of(&host.name, problem))?;
    let request = Request::Run(site.command(site.invocation.words(&[])));
    let (text, problem) = Running::start(&host.name, link, &request).await.finish().await;

    for line in text.lines() {
        report::print(&format!("{}\n", printable(line)));
    }
    problem.map_or(Ok(Code::Done), |problem| Err(failure_of(&host.name, &problem)))
}
