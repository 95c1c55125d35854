//! Deploys the same random releases with `woodward apply` and with `units apply`. The services
//! record what they run, and both sides are judged by the first three rules of
//! `tests/operator/witness`:
//!
//! * **result**: After exit 0, the services run the requested release.
//! * **isolation**: A good release succeeds, whatever is wrong elsewhere in the tree.
//! * **forecast**: An apply restarts nothing that its dry run did not name.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::Value;

use super::bed::Bed;
use super::env_number;
use crate::support::random::Random;

/// The program of every child. Its arguments are its path, its release and its kind.
const PROGRAM: &str = r#"file=/run/seen/$(echo $1 | tr / -)
[ ! -e /run/broken-${1%%/*}-$2 ] || exit 1
echo $$ $2 > $file.$$; mv $file.$$ $file.txt
echo ready
[ $3 = oneshot ] || exec sleep 1000
"#;

/// What is wrong with a release.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Exits,
    NoDirectory,
    NoUser,
    NoEnvironmentFile,
}

const FAULTS: [Fault; 4] =
    [Fault::Exits, Fault::NoDirectory, Fault::NoUser, Fault::NoEnvironmentFile];

impl Fault {
    /// Returns the keys of a release with this fault, and the script that repairs it. `name` is
    /// unique.
    fn keys_and_repair(self, name: &str) -> (String, String) {
        match self {
            Fault::Exits => (String::new(), format!("rm /run/broken-{name}")),
            Fault::NoDirectory => {
                (format!("working_directory = '/srv/{name}'"), format!("mkdir -p /srv/{name}"))
            }
            Fault::NoUser => (format!("user = '{name}'"), format!("useradd --no-log-init {name}")),
            Fault::NoEnvironmentFile => {
                (format!("environment_file = '/etc/{name}'"), format!("echo A=1 > /etc/{name}"))
            }
        }
    }
}

#[derive(Clone)]
struct Child {
    /// The text that precedes its command, including the table of its supervisor if it is the
    /// first child.
    head: String,
    /// The names of its instances below the root, such as `g0-c1`.
    names: Vec<String>,
    kind: &'static str,
    release: u64,
    /// The keys that belong to its release.
    keys: String,
}

fn random_children(random: &mut Random) -> Vec<Child> {
    let mut children = Vec::new();
    for group in 0..2 {
        let strategy = random.pick(&["one_for_one", "one_for_one", "rest_for_one", "one_for_all"]);
        let order = random.pick(&["listed", "dependencies"]);
        let mut head =
            format!("[[child]]\nid = 'g{group}'\nstrategy = '{strategy}'\norder = '{order}'\n");

        let count = 1 + random.below(3);
        for n in 0..count {
            let is_last = n + 1 == count;
            let kind = if !is_last && random.chance(40) { "oneshot" } else { "service" };
            let mut names = vec![format!("g{group}-c{n}")];
            if is_last && random.chance(50) {
                head += "[[child.child]]\nid = 'p${n}'\neach.n = 2\n";
                names = vec![format!("g{group}-p0"), format!("g{group}-p1")];
            } else {
                head += &format!("[[child.child]]\nid = 'c{n}'\n");
            }

            head += if kind == "oneshot" { "kind = 'oneshot'\n" } else { "ready.log = 'ready'\n" };
            if n > 0 && order == "dependencies" {
                head += &format!("after = ['c{}']\n", random.below(n));
            }
            children.push(Child {
                head: std::mem::take(&mut head),
                names,
                kind,
                release: 0,
                keys: String::new(),
            });
        }
    }
    children
}

/// One tree, under `woodward run` or as native units.
struct Side<'b> {
    bed: &'b mut Bed,
    id: String,
    is_native: bool,
    children: Vec<Child>,
    /// The release of the scheduled job.
    job: u64,
    story: String,
}

impl Side<'_> {
    fn write_tree(&mut self) {
        let command = |release: u64, kind: &str| {
            format!("command = 'sh /opt/program ${{path}} r{release} {kind}'\n")
        };
        let mut text = format!("id = '{}'\norder = 'dependencies'\n", self.id);

        text += "[[child]]\nid = 'bystander'\nready.log = 'ready'\nlimit = { intensity = 0, period = '1h', exhausted = 'park' }\n";
        text += &command(1000, "service");
        text += "[[child]]\nid = 'job'\nkind = 'oneshot'\nschedule = '2099-01-01 00:00'\n";
        text += &command(self.job, "job");
        for child in &self.children {
            text +=
                &format!("{}{}{}\n", child.head, command(child.release, child.kind), child.keys);
        }

        fs::write(self.bed.path().join(format!("{}.toml", self.id)), &text)
            .expect("the tree can be written");
        self.story += &text;
    }

    /// Runs this side's variant of a command, in which `ID` is the tree. Returns its success and
    /// its output.
    fn run(&mut self, native: &str, supervised: &str) -> (bool, String) {
        let command = if self.is_native { native } else { supervised }.replace("ID", &self.id);
        let output = self.bed.sh(&format!("{command} </dev/null; status=$?; echo; echo $status"));

        self.story += &format!("$ {command}\n{output}\n");
        let (output, status) = output.rsplit_once('\n').unwrap_or(("", &output));
        (status == "0", output.to_owned())
    }

    /// Returns the last process of each child as `PID RELEASE runs` or `PID RELEASE gone`, by name.
    fn processes(&mut self) -> BTreeMap<String, String> {
        let listed = self.bed.sh(&format!(
            "for f in /run/seen/{id}-*.txt; do read pid release < $f; [ -e /proc/$pid ] && is=runs || is=gone; \
             echo ${{f#*/{id}-}} $pid $release $is; done",
            id = self.id
        ));
        let lines = listed.lines().filter_map(|line| line.split_once(".txt "));
        lines.map(|(name, process)| (name.to_owned(), process.to_owned())).collect()
    }

    /// Applies the tree and checks the three rules. Returns the names of the children with a new
    /// process.
    fn apply(&mut self, is_good: bool) -> BTreeSet<String> {
        self.write_tree();
        let before = self.processes();
        let (_, plan) = self.run(
            "woodward units apply /proof/ID.toml --dry-run --json 2>/dev/null",
            "woodward apply /proof/ID.toml --dry-run --json 2>/dev/null",
        );
        let mut named = BTreeSet::new();
        for value in serde_json::Deserializer::from_str(&plan).into_iter::<Value>().flatten() {
            collect_launched(&value, &mut named);
        }

        let (succeeded, _) =
            self.run("woodward units apply /proof/ID.toml", "woodward apply /proof/ID.toml");
        assert_eq!(succeeded, is_good, "result or isolation\n{}", self.story);
        if !succeeded {
            self.wait_until_settled();
        }

        let after = self.processes();
        for child in self.children.iter().filter(|_| succeeded) {
            let wanted = format!(
                " r{} {}",
                child.release,
                if child.kind == "oneshot" { "gone" } else { "runs" }
            );
            for name in &child.names {
                assert!(
                    after[name].ends_with(&wanted),
                    "result: {name} is {}\n{}",
                    after[name],
                    self.story
                );
            }
        }

        let touched: BTreeSet<String> =
            after.keys().filter(|name| before.get(*name) != after.get(*name)).cloned().collect();
        for name in &touched {
            let is_named = name != "job" && named.contains(&format!("{}-{name}", self.id));
            // This is the deviation `parking-restarts-the-group`.
            let follows_failure =
                self.is_native && !succeeded && self.restarts_with_any(name, &named);
            assert!(
                is_named || follows_failure,
                "forecast: {name} was {:?}, is {}\n{}",
                before.get(name),
                after[name],
                self.story
            );
        }
        touched
    }

    /// Returns whether a child's supervisor has one of the `named` children, and restarts its
    /// children together.
    fn restarts_with_any(&self, name: &str, named: &BTreeSet<String>) -> bool {
        let Some((group, _)) = name.split_once('-') else { return false };
        let table = self.children.iter().map(|child| &child.head).find(|head| head.contains(group));

        table.is_some_and(|table| !table.contains("one_for_one"))
            && named.iter().any(|other| other.starts_with(&format!("{}-{group}-", self.id)))
    }

    /// A failed apply returns while other services may still be starting.
    fn wait_until_settled(&mut self) {
        let id = &self.id;
        self.bed.wait(&if self.is_native {
            format!("! {{ systemctl list-jobs --no-legend '{id}-g*'; systemctl list-units --no-legend --plain --state=activating,deactivating '{id}-g*' | while read -r unit _ state _; do [ $state = activating ] && ls /run/woodward-units/*/$unit.lingering >/dev/null 2>&1 || echo $unit; done; systemctl list-jobs --no-legend '{id}-g*'; }} | grep -q service")
        } else {
            format!("! for g in g0 g1; do woodward status {id}/$g --json; done | grep -Eq '\"state\": *\"(starting|stopping)'")
        });
    }

    /// Ends the job's run, and starts one of the current release that outlasts the following
    /// applies.
    fn run_job(&mut self) {
        if let Some((pid, _)) =
            self.processes().get("job").and_then(|process| process.split_once(' '))
        {
            self.bed.sh(&format!("rm /run/seen/{}-job.txt; kill {pid}", self.id));
        }

        let id = &self.id;
        let start = if self.is_native {
            format!("systemctl start --no-block {id}-job")
        } else {
            format!("woodward start --no-wait {id}/job")
        };
        self.bed
            .wait(&format!("[ -e /run/seen/{id}-job.txt ] || {{ {start}; sleep 0.5; false; }}"));
        assert!(
            self.processes()["job"].ends_with(&format!(" r{} runs", self.job)),
            "{}",
            self.story
        );
    }

    /// Plays the story of a seed. Returns what each good release has restarted.
    fn play(&mut self, seed: u64, random: &mut Random) -> Vec<BTreeSet<String>> {
        self.write_tree();
        let (is_up, _) = self.run(
            "woodward units install /proof/ID.toml --mode native --now",
            "woodward run -d /proof/ID.toml",
        );
        assert!(is_up, "{}", self.story);
        assert!(self.apply(true).is_empty(), "{}", self.story);

        let id = self.id.clone();
        self.bed.sh(&format!(
            "touch /run/broken-{id}-r1000; read pid _ < /run/seen/{id}-bystander.txt; kill -9 $pid"
        ));
        self.bed.wait("[ ! -e /proc/$pid ]");

        let mut restarted = Vec::new();
        for round in 1..=2 {
            self.run_job();
            let at = random.below(self.children.len());
            let previous = self.children[at].clone();
            let fault = FAULTS[(2 * seed + round) as usize % FAULTS.len()];

            let name = format!("{id}-r{round}");
            let (keys, repair) = fault.keys_and_repair(&name);
            self.children[at] = Child { release: round, keys, ..previous.clone() };
            if matches!(fault, Fault::Exits) {
                self.bed.sh(&format!("touch /run/broken-{name}"));
            }
            self.apply(false);
            self.apply(false);

            if random.chance(50) {
                assert_eq!(self.bed.sh(&repair), "");
            } else {
                self.children[at] = previous;
            }
            self.job = 10 + round;
            self.apply(true);

            let at = random.below(self.children.len());
            self.children[at].release = 20 + round;
            restarted.push(self.apply(true));
        }

        self.run("woodward units remove ID", "woodward shutdown");
        restarted
    }
}

/// Collects the children that a dry run of either side starts or restarts, by the stems of their
/// units.
fn collect_launched(value: &Value, into: &mut BTreeSet<String>) {
    let name = value["unit"].as_str().or(value["path"].as_str());
    if let Some(name) =
        name.filter(|_| value["what"].as_str().is_some_and(|what| what.contains("start")))
    {
        into.insert(name.trim_end_matches(".service").replace('/', "-"));
    }

    let members = value.as_object().into_iter().flat_map(|object| object.values());
    members
        .chain(value.as_array().into_iter().flatten())
        .for_each(|inner| collect_launched(inner, into));
}

fn compare(seeds: impl Iterator<Item = u64>) {
    let mut bed = Bed::up();
    bed.write(&[("program".to_owned(), PROGRAM.to_owned())], "/opt");
    bed.sh("mkdir -m 777 /run/seen; chmod 644 /opt/program");

    for seed in seeds {
        let [native, supervised] = [true, false].map(|is_native| {
            let mut random = Random::new(seed);
            let id = format!("{}{seed}", if is_native { "u" } else { "w" });
            let children = random_children(&mut random);

            Side { bed: &mut bed, id, is_native, children, job: 0, story: String::new() }
                .play(seed, &mut random)
        });
        assert_eq!(native, supervised, "seed {seed}: the sides restart different services");
    }
}

/// Two consecutive seeds have every kind of fault.
#[test]
fn random_releases_deploy_the_same_as_units() {
    compare(1..3);
}

#[test]
fn many_random_releases_deploy_the_same_as_units() {
    // A seed mostly waits, so several systems share the work.
    const SYSTEMS: usize = 4;
    let first = env_number("UNITS_SEED", 3);
    let seeds = first..first + env_number("UNITS_TREES", 6);

    std::thread::scope(|scope| {
        for system in 0..SYSTEMS {
            let share = seeds.clone().skip(system).step_by(SYSTEMS);
            scope.spawn(move || compare(share));
        }
    });
}
