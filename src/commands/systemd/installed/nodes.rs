//! Recovers the structure of a tree from its units.

use std::collections::{BTreeMap, HashMap};

use woodward_formats::units::Mode;
use woodward_formats::units::forecast::{Model, is_job};
use woodward_formats::units::native::reserved_variables;
use woodward_formats::units::read::Loaded;
use woodward_host::record::format::parent;
use woodward_model::util::sort::StableSort;

/// A supervisor or service of an installed tree.
pub(crate) struct Node {
    /// An instance in a pool has the path `TEMPLATE#NAME`, and an instance of a whole tree is
    /// `TREE@NAME`.
    pub path: String,
    /// Its service unit.
    pub unit: String,
    pub role: Role,
    /// Its sockets, its timer and the unit that creates its log files.
    pub auxiliaries: Vec<String>,
    /// The unit through which its supervisor starts it: its own, its timer or a socket.
    pub started_through: Option<String>,
    /// The units of the siblings in its `after` list.
    pub needs: Vec<String>,
    /// The name of its supervisor's state directory.
    pub(super) state_directory: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Anchor,
    /// A supervisor whose unit runs `woodward run`.
    Supervised,
    Service,
    Oneshot,
    Job,
    External,
}

impl Node {
    pub(crate) fn is_root(&self) -> bool {
        !self.path.contains('/')
    }

    pub(crate) fn is_supervisor(&self) -> bool {
        matches!(self.role, Role::Anchor | Role::Supervised)
    }
}

/// Returns the nodes in tree order.
pub(super) fn of(model: &Model) -> Vec<Node> {
    let mut wanted = HashMap::new();
    let mut supervisors: HashMap<String, (Vec<usize>, String)> = HashMap::new();
    let mut nodes = Vec::new();

    for (index, (path, mut names)) in units_by_path(model).into_iter().enumerate() {
        // The names of the auxiliary services extend the name of the child's own service.
        names.stable_sort_by_key(|name| (!name.ends_with(".service"), name.len()));
        let Some(unit) = model.unit(&names[0]) else { continue };
        let above = match parent(&path) {
            Some(above) => supervisors.get(above).cloned(),
            None => Some((Vec::new(), String::new())),
        };
        let Some((mut position, state_directory)) = above else { continue };

        let started_through = names.iter().find(|name| wanted.contains_key(*name)).cloned();
        position.extend([started_through.as_ref().map_or(usize::MAX, |name| wanted[name]), index]);

        let role = role(unit);
        if role == Role::Anchor {
            wanted.extend(model.pulls(&names[0]).into_iter().zip(0_usize..));
            let directory = unit.text("Service", "RuntimeDirectory", "");
            let name = directory.rsplit('/').next().unwrap_or_default();
            supervisors.insert(path.clone(), (position.clone(), name.to_owned()));
        }

        let needs = needs(unit);
        let unit = names.remove(0);
        let node =
            Node { path, unit, role, auxiliaries: names, started_through, needs, state_directory };
        nodes.push((position, node));
    }

    nodes.stable_sort_by(|(one, _), (other, _)| one.cmp(other));
    nodes.into_iter().map(|(_, node)| node).collect()
}

fn units_by_path(model: &Model) -> BTreeMap<String, Vec<String>> {
    // A unit with a role of its own is a helper for the whole tree.
    let is_of_child = |unit: &&Loaded| unit.last("X-Woodward", "Role").is_none();
    let path_of = |name: &str| {
        model.unit(name).filter(is_of_child).map(|unit| unit.text("X-Woodward", "Path", ""))
    };
    let is_root = |name: &str| path_of(name).is_some_and(|path| !path.contains('/'));
    let has_tree_instances = model.names().any(|name| name.contains('@') && is_root(name));

    let mut units: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for name in model.names() {
        let Some((stem, "service" | "socket" | "timer")) = name.rsplit_once('.') else { continue };
        let Some(mut path) = path_of(name).filter(|path| !path.is_empty()) else { continue };

        match stem.split_once('@') {
            Some((_, "")) => continue,
            Some((_, instance)) if has_tree_instances => {
                path.insert_str(path.find('/').unwrap_or(path.len()), &format!("@{instance}"));
            }
            Some((_, instance)) => path.extend(["#", instance]),
            None => {}
        }
        units.entry(path).or_default().push(name.to_owned());
    }
    units
}

fn role(unit: &Loaded) -> Role {
    let mut command = arguments(unit, "ExecStart");
    if command.get(2..4).is_some_and(|words| words == [reserved_variables::WRAPPER, "--"]) {
        command.drain(..4);
    }
    let is_external = command.get(1).is_some_and(|word| word == "ready")
        && command
            .iter()
            .take_while(|word| *word != "--")
            .any(|word| word == "--external" || word.starts_with("--device"));

    if unit.text("X-Woodward", "Mode", "") == Mode::Supervised.name() {
        Role::Supervised
    } else if unit.text("Service", "RuntimeDirectory", "").starts_with("woodward-units/")
        && unit.only_sleeps()
    {
        Role::Anchor
    } else if is_job(unit) {
        Role::Job
    } else if unit.text("Service", "Type", "") == "oneshot" {
        Role::Oneshot
    } else if is_external {
        Role::External
    } else {
        Role::Service
    }
}

fn needs(unit: &Loaded) -> Vec<String> {
    let words = [arguments(unit, "ExecCondition"), arguments(unit, "ExecStartPre")].concat();
    let needed =
        words.iter().filter_map(|word| word.trim_start_matches('-').strip_prefix("after="));
    needed.map(str::to_owned).collect()
}

/// Returns the words of all commands of a key.
pub(super) fn arguments(unit: &Loaded, key: &str) -> Vec<String> {
    let words = unit.commands("Service", key).into_iter().flat_map(|(_, command)| command.argv);
    words.map(|word| unit.name.expand(&word.text).0).collect()
}
