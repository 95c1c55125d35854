//! Resolves the arguments of `-H` to host names.

use std::collections::HashSet;

use woodward_host::settings::hosts::{ALL, Groups, check_host_name};
use woodward_model::util::report::Failure;

/// Returns the hosts that `selectors` name, each once and in the order given.
///
/// A selector is `all`, a group, a pattern over the hosts of all groups, or a host name. With `!`
/// in front, its hosts are left out.
pub fn resolve(selectors: &[String], groups: &Groups) -> Result<Vec<String>, Failure> {
    let mut hosts = Vec::new();
    let mut seen = HashSet::new();
    let mut excluded = Vec::new();
    for selector in selectors.iter().map(|selector| selector.trim()) {
        match selector.strip_prefix('!') {
            Some(selector) => excluded.push((selector, expand(selector, groups)?)),
            None => hosts.extend(
                expand(selector, groups)?.into_iter().filter(|host| seen.insert(host.clone())),
            ),
        }
    }
    for (selector, names) in excluded {
        // A misspelled exclusion would change the very host that it was meant to protect.
        let is_known = names
            .iter()
            .any(|name| seen.contains(name) || groups.hosts().any(|known| known == name));
        if !is_known {
            return Err(Failure::usage(format!(
                "cannot leave out {selector}: it is not among the hosts"
            ))
            .hint("write the name as it is in the [hosts] table"));
        }
        hosts.retain(|host| !names.contains(host));
    }
    if hosts.is_empty() {
        return Err(Failure::usage(format!(
            "cannot use -H {}: it selects no host",
            selectors.join(",")
        ))
        .hint(
            "list the hosts in the [hosts] table of the settings, or name them as in -H dv01,dv02",
        ));
    }
    Ok(hosts)
}

/// Returns the hosts that the selectors with `!` leave out.
pub fn excluded(selectors: &[String], groups: &Groups) -> Vec<String> {
    let negated = selectors.iter().filter_map(|selector| selector.trim().strip_prefix('!'));
    negated.flat_map(|selector| expand(selector, groups).unwrap_or_default()).collect()
}

fn expand(selector: &str, groups: &Groups) -> Result<Vec<String>, Failure> {
    if selector == ALL {
        return Ok(groups.hosts().cloned().collect());
    }
    if let Some(members) = groups.get(selector) {
        return Ok(members.to_vec());
    }
    let invalid = |why: &str| Failure::usage(format!("cannot use the host {selector:?}: {why}"));
    if !selector.contains(['*', '?', '[']) {
        check_host_name(selector).map_err(invalid)?;
        return Ok(vec![selector.to_owned()]);
    }
    let pattern = glob::Pattern::new(selector).map_err(|error| invalid(error.msg))?;
    let fits = |host: &&String| pattern.matches(host) || pattern.matches(without_user(host));
    let found: Vec<String> = groups.hosts().filter(fits).cloned().collect();
    if found.is_empty() {
        return Err(invalid("no host matches this pattern")
            .hint("patterns match the hosts in the [hosts] table of the settings"));
    }
    Ok(found)
}

fn without_user(host: &str) -> &str {
    host.rsplit('@').next().unwrap_or(host)
}

/// Returns whether `host`, which may have a user and a domain, is the cluster node `node`.
pub fn is_node(host: &str, node: &str) -> bool {
    without_user(host)
        .strip_prefix(node)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_name_groups_patterns_and_hosts() {
        let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let mut groups = Groups::default();
        groups.set("central", list("ops@gas01,gas02"));
        groups.set("antennas", list("dv01,dv02,gas02"));
        let hosts =
            |selectors: &str| resolve(&list(selectors), &groups).map(|hosts| hosts.join(","));
        assert_eq!(hosts("all").unwrap(), "ops@gas01,gas02,dv01,dv02");
        assert_eq!(hosts("dv02,antennas,other").unwrap(), "dv02,dv01,gas02,other");
        assert_eq!(hosts("gas*").unwrap(), "ops@gas01,gas02");
        assert_eq!(hosts("!central,all").unwrap(), "dv01,dv02");
        for wrong in
            ["-oProxyCommand=x", "a@-b", "a;b", "a b", "$(x)", "", "x*", "!dv01", "all,!dv9"]
        {
            assert!(hosts(wrong).is_err(), "{wrong}");
        }
        assert!(is_node("ops@gas01.example.org", "gas01") && !is_node("gas011", "gas01"));
    }
}
