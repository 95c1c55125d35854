//! Puts the paths of one `start`, `stop` or `restart` into the order that `optional_after` gives
//! them. The command sends one request after the other, so the daemon cannot order them. All other
//! paths keep the given order.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use woodward_model::plan::ChildPath;
use woodward_model::util::report::Failure;
use woodward_server::control::api::{Command, requests};
use woodward_server::control::client::{Client, Endpoint};

type Located<'c> = (&'c Endpoint, String);

/// Returns the paths in the order in which `command` has to act on them.
pub(super) fn in_optional_order<'c>(
    client: &Client,
    command: Command,
    paths: Vec<Located<'c>>,
) -> Result<Vec<Located<'c>>, Failure> {
    if paths.len() < 2 || !matches!(command, Command::Start | Command::Stop | Command::Restart) {
        return Ok(paths);
    }

    let mut within: HashMap<&str, Vec<usize>> = HashMap::new();
    for (at, (_, path)) in paths.iter().enumerate() {
        for above in ChildPath::new(path).with_ancestors() {
            within.entry(above).or_default().push(at);
        }
    }

    // For each path, those that the command has to act on before it.
    let mut first: Vec<Vec<usize>> = vec![Vec::new(); paths.len()];
    let mut ordered_supervisors: HashMap<&str, HashSet<String>> = HashMap::new();
    let mut asked = HashSet::new();
    for (endpoint, path) in &paths {
        let tree = ChildPath::new(path).tree();
        let ordered = match ordered_supervisors.entry(tree) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(by_dependencies(client, endpoint, tree)?),
        };

        for child in ChildPath::new(path).with_ancestors().filter(|&child| asked.insert(child)) {
            let Some(parent) = ChildPath::new(child).parent().filter(|&it| ordered.contains(it))
            else {
                continue;
            };
            for id in optional_after(client, endpoint, child)? {
                let Some(earlier) = within.get(&*format!("{parent}/{id}")) else { continue };
                let (before, behind) = if command == Command::Stop {
                    (&within[child], earlier)
                } else {
                    (earlier, &within[child])
                };
                for &at in behind {
                    first[at].extend(before);
                }
            }
        }
    }

    Ok(sequence(&first).into_iter().map(|at| paths[at].clone()).collect())
}

/// Returns the supervisors of a tree that have `order = "dependencies"`.
fn by_dependencies(
    client: &Client,
    endpoint: &Endpoint,
    tree: &str,
) -> Result<HashSet<String>, Failure> {
    let rows = client.call_if_supported(endpoint, requests::Status::rows(tree))?;
    Ok(rows.into_iter().flatten().filter(|row| row.order.is_some()).map(|row| row.path).collect())
}

/// Returns the IDs in the `optional_after` of a child.
fn optional_after(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> Result<Vec<String>, Failure> {
    let child = client.call_if_supported(endpoint, requests::Show::of(path))?;
    Ok(child.and_then(|child| child.optional_after).unwrap_or_default())
}

/// Returns all indexes in ascending order, except that each comes after those that `first` lists
/// for it.
fn sequence(first: &[Vec<usize>]) -> Vec<usize> {
    let mut sequence = Vec::with_capacity(first.len());
    let mut is_seen = vec![false; first.len()];
    // The flag is set once the indexes that come first have been queued.
    let mut open: Vec<(usize, bool)> = (0..first.len()).rev().map(|at| (at, false)).collect();
    while let Some((at, is_due)) = open.pop() {
        if is_due {
            sequence.push(at);
        } else if !std::mem::replace(&mut is_seen[at], true) {
            open.push((at, true));
            open.extend(first[at].iter().rev().map(|&earlier| (earlier, false)));
        }
    }
    sequence
}
