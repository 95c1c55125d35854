//! Connects a container to several networks, and keeps the name server that they share alive.

use woodward_host::os::process::container;
use woodward_host::os::procfs;

use super::EXIT_NOT_STARTED;
use super::volumes::RunArguments;

/// The fields of docker's `--network name=...,alias=...` that `docker network connect` has as
/// options.
const FIELDS: [&str; 6] = ["alias", "ip", "ip6", "link-local-ip", "driver-opt", "gw-priority"];

/// Returns a command that does what `docker run` with these arguments should, or `None` if
/// `docker run` can do it. Before Docker 25, a container can be created with only one network, and
/// the others must be connected before it starts.
pub(super) fn connect_then_start(name: &str, arguments: &[String]) -> Option<Vec<String>> {
    let mut run = RunArguments::parse(arguments);
    let others = run.remove_all_but_first(&["--network", "--net"]);
    if others.is_empty() {
        return None;
    }
    let quote = |words: Vec<String>| shlex::try_join(words.iter().map(String::as_str)).ok();
    let or_fail = format!(">/dev/null || exit {EXIT_NOT_STARTED}");
    // The arguments of `create` are those of the script, because the length of a single argument is
    // limited.
    let mut script = format!("docker create \"$@\" {or_fail}\n");
    for network in others {
        let mut words = Vec::new();
        for field in network.split(',') {
            words.push(match field.split_once('=') {
                None => field.to_owned(),
                Some(("name", network)) => network.to_owned(),
                Some((key, _)) if FIELDS.contains(&key) => format!("--{field}"),
                Some(_) => return None,
            });
        }
        words.push(name.to_owned());
        script += &format!("docker network connect {} {or_fail}\n", quote(words)?);
    }
    let input = if run.is_on("--interactive", "-i") { " --interactive" } else { "" };
    script += &format!("exec docker start --attach{input} {}", quote(vec![name.to_owned()])?);
    Some(
        ["/bin/sh", "-c", &script, "sh"]
            .map(str::to_owned)
            .into_iter()
            .chain(run.arguments())
            .collect(),
    )
}

/// Moves podman's name server out of the service. Without systemd, it is started by the first
/// container of any network, and the other containers would lose it when that service stops.
pub(super) fn release_name_server() {
    for pid in procfs::OWN.children() {
        if procfs::of(pid).has_name("aardvark-dns") {
            container::move_to_parent_cgroups(pid);
        }
    }
}
