//! Kills the daemon many times, each time just after it has written a decision to its state log.
//! The trees are random in their strategies, order, readiness, backoff, pools, crashing services
//! and operator commands.
//!
//! After each kill, stable services must have the same PID and generation, operator commands must
//! still be in effect, and no counter may have decreased. At the end, no generation may have been
//! used twice and no service may have run twice at once. Every crash must have been counted once,
//! unless a dependency was to blame, and no process may be left.
//!
//! `WOODWARD_SEED` sets the first seed, and `WOODWARD_KILLS` the number of kills. The keeper waits
//! a second before it restarts a daemon that dies often, so several trees run in parallel.

use std::collections::HashMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::daemon_pid;
use crate::support::random::Random;

/// The number of trees that run in parallel.
const TREES: u64 = 12;
/// The total number of kills across all trees.
const KILLS: u64 = 180;

/// The paths of a random tree, grouped by their expected behaviour.
#[derive(Default)]
struct TreeRoles {
    /// Services that are never stopped or restarted.
    steady: Vec<String>,
    /// Services that crash and restart without their siblings, as pairs of supervisor and service.
    crashing_alone: Vec<(String, String)>,
    /// Supervisors with a crashing child that has a dependency. Its crash may be charged to that
    /// dependency, and is then not counted.
    with_dependents: Vec<String>,
    held: Option<String>,
    stopped: Option<String>,
    done: Vec<String>,
    pools: Vec<String>,
}

/// Returns a service command that logs its start, checks whether its previous process is still
/// alive, and then runs `then`.
///
/// It avoids extra processes, because hundreds of services start each second and PIDs are soon
/// reused. Each line of `starts` ends with a dot, because a process that is killed while it writes
/// across a page boundary leaves half a line.
fn command(then: &str) -> String {
    let text = format!(
        "IFS=/; set -- $WOODWARD_PATH; IFS=.; f=\"pid.$*\"; unset IFS; p=; {{ read -r p < $f; }} 2>/dev/null; \
         [ -n \"$p\" ] && [ /proc/$p/cwd -ef . ] && grep -qzx WOODWARD_PATH=$WOODWARD_PATH /proc/$p/environ && \
         echo $WOODWARD_PATH $p $$ >> doubled; echo $$ > $f; \
         printf '\\n%s %s.' $WOODWARD_PATH $WOODWARD_GENERATION >> starts; {then}"
    );
    format!("[\"sh\", \"-c\", {text:?}]")
}

const FOREVER: &str = "exec sleep 1000";

/// Returns a script that crashes after this many milliseconds, once the file `begun` exists and
/// until the file `calm` does.
///
/// It must not crash earlier. On a busy machine, a group whose first child crashes before its last
/// one has started never comes up, and the children after it never start.
fn crash(after: usize) -> String {
    format!(
        "until [ -e begun ]; do sleep 0.05; done; [ -e calm ] && {FOREVER}; sleep 0.{after:03}; exit 1"
    )
}

fn random_tree(random: &mut Random) -> (String, TreeRoles) {
    let mut known = TreeRoles::default();
    let mut text = "id = \"t\"\nintensity = 1000000\nperiod = \"1h\"\n".to_owned();
    let ready = |random: &mut Random, name: &str| match random.below(5) {
        0 => ("echo >&3; ".to_owned(), "ready = { fd = 3 }\n".to_owned()),
        1 => ("echo it is ready; ".to_owned(), "ready = { log = \"it is ready\" }\n".to_owned()),
        2 => (format!("echo up > up.{name}; "), format!("ready = {{ file = \"up.{name}\" }}\n")),
        3 => (String::new(), "ready = { exec = [\"true\"] }\n".to_owned()),
        _ => (String::new(), String::new()),
    };
    let backoff = |random: &mut Random| match random.below(3) {
        0 => "backoff = { immediate = 1, first = \"20ms\", max = \"50ms\" }\n",
        1 => "backoff = { immediate = 0, first = \"100ms\", max = \"100ms\" }\n",
        _ => "backoff = false\n",
    };
    for s in 0..2 + random.below(2) {
        let strategy = random.pick(&["one_for_one", "rest_for_one", "one_for_all"]);
        let order = random.pick(&["listed", "dependencies"]);
        let _ = write!(
            text,
            "[[child]]\nid = \"s{s}\"\nstrategy = \"{strategy}\"\norder = \"{order}\"\n\
             intensity = 1000000\nperiod = \"1h\"\n"
        );
        for c in 0..2 + random.below(3) {
            let path = format!("t/s{s}/c{c}");
            let (say, condition) = ready(random, &format!("s{s}c{c}"));
            let crashes = random.chance(50);
            let then = if crashes { crash(random.below(200)) } else { FOREVER.to_owned() };
            let after = match order {
                "dependencies" if c > 0 && random.chance(60) => {
                    format!("after = [\"c{}\"]\n", random.below(c))
                }
                _ => String::new(),
            };
            if crashes && !after.is_empty() {
                known.with_dependents.push(format!("t/s{s}"));
            }
            let _ = write!(
                text,
                "[[child.child]]\nid = \"c{c}\"\ncommand = {}\n{condition}{after}{}",
                command(&(say + &then)),
                backoff(random)
            );
            match strategy {
                "one_for_one" if crashes => known.crashing_alone.push((format!("t/s{s}"), path)),
                "one_for_one" => known.steady.push(path),
                _ => {}
            }
        }
    }
    for name in ["steady", "held", "stopped"] {
        let _ = write!(text, "[[child]]\nid = \"{name}\"\ncommand = {}\n", command(FOREVER));
    }
    known.steady.push("t/steady".to_owned());
    known.held = Some("t/held".to_owned());
    known.stopped = Some("t/stopped".to_owned());
    let _ = write!(
        text,
        "[[child]]\nid = \"once\"\nkind = \"oneshot\"\ncommand = {}\n",
        command("exit 0")
    );
    known.done.push("t/once".to_owned());
    text.push_str(
        "[[child]]\nid = \"pool\"\nstrategy = \"simple_one_for_one\"\nintensity = 1000000\nperiod = \"1h\"\n",
    );
    let instance = "echo $0 >> arguments; exec sleep 1000";
    let instance = command(instance);
    let instance = instance.trim_end_matches(']');
    let _ =
        write!(text, "[child.template]\nid = \"w\"\ncommand = {instance}, \"${{arg.name}}\"]\n");
    known.pools.push("t/pool".to_owned());
    (text, known)
}

/// Status rows by path.
type Rows = HashMap<String, Value>;

fn rows(bed: &Bed) -> Rows {
    bed.status()
        .into_iter()
        .map(|row| (row["path"].as_str().expect("a path").to_owned(), row))
        .collect()
}

fn number(rows: &Rows, path: &str, key: &str) -> u64 {
    rows[path][key].as_u64().unwrap_or(0)
}

fn restarts_in_window(rows: &Rows, path: &str) -> u64 {
    rows[path]["limit"]["used"].as_u64().unwrap_or(0)
}

fn identity(rows: &Rows, path: &str) -> (Value, Value) {
    (rows[path]["pid"].clone(), rows[path]["generation"].clone())
}

/// Waits until the state log has grown `n` times, with a timeout because a tree may be idle.
fn wait_for_decisions(journal: &PathBuf, n: usize) {
    let length = || std::fs::metadata(journal).map_or(0, |file| file.len());
    let (mut before, mut seen) = (length(), 0);
    let end = Instant::now() + Duration::from_millis(300);
    while seen < n && Instant::now() < end {
        let now = length();
        if now != before {
            (before, seen) = (now, seen + 1);
        }
        thread::sleep(Duration::from_micros(30));
    }
}

fn kill_daemon_repeatedly(seed: u64, kills: u64) {
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let (text, known) = random_tree(&mut random);
    let bed = Bed::started(&text);
    let (held, stopped) =
        (known.held.as_deref().expect("one"), known.stopped.as_deref().expect("one"));
    bed.wait("the first starts", |bed| {
        let rows = rows(bed);
        rows["t/once"]["state"] == "done"
            && [held, stopped].iter().all(|path| rows[*path]["state"] == "up")
    });
    bed.write("begun", "");
    bed.client_ok(&["hold", held, "-m", "measuring"]);
    bed.client_ok(&["stop", stopped]);
    for name in ["ada", "bob"] {
        bed.client_ok(&["start", "t/pool", "--arg", &format!("name={name}")]);
        // The instance is up before its shell has written anything.
        bed.wait("its name", |bed| bed.read("arguments").ends_with(&format!("{name}\n")));
    }
    let instances = ["t/pool/w#1", "t/pool/w#2"];
    let steady: Vec<&str> =
        known.steady.iter().map(String::as_str).chain(instances).chain([held]).collect();
    bed.wait("the steady ones", |bed| {
        let rows = rows(bed);
        steady.iter().all(|path| rows[*path]["state"] == "up")
    });
    let journal = bed.find("journal");
    let first = rows(&bed);
    let mut before = rows(&bed);
    for n in 0..kills {
        let pause = if random.chance(30) { random.below(3000) } else { 0 };
        wait_for_decisions(&journal, random.below(12));
        thread::sleep(Duration::from_micros(pause as u64));
        let old = daemon_pid(&bed).expect("a daemon runs");
        kill(old, libc::SIGKILL);
        bed.wait("another daemon", |bed| {
            daemon_pid(bed).is_some_and(|new| new != old)
                && bed.client(&["status", "--json"]).status.success()
        });
        let after = rows(&bed);
        let place = format!("kill {n} of seed {seed}\n{text}\n{}", bed.output());
        for path in &steady {
            assert_eq!(identity(&after, path), identity(&first, path), "{path} after {place}");
            assert_eq!(after[*path]["state"], "up", "{path} after {place}");
        }
        assert_eq!(after[held]["held"]["text"], "measuring", "{place}");
        assert_eq!(after[stopped]["state"], "stopped", "{place}");
        for path in &known.done {
            assert_eq!(after[path]["state"], "done", "{place}");
        }
        for path in before.keys() {
            for key in ["generation", "restarts"] {
                let (was, is) = (number(&before, path, key), number(&after, path, key));
                assert!(is >= was, "{path}: {key} {was} became {is} after {place}");
            }
            let (was, is) = (restarts_in_window(&before, path), restarts_in_window(&after, path));
            let is_kept = is >= was || known.with_dependents.contains(path);
            assert!(is_kept, "{path}: used {was} became {is} after {place}");
        }
        before = after;
    }
    bed.write("calm", "");
    bed.wait("everything to be calm", |bed| {
        let rows = rows(bed);
        rows.iter()
            .all(|(path, row)| path == stopped || row["state"] == "up" || row["state"] == "done")
            && known.crashing_alone.iter().all(|(_, path)| bed.is_sleeping(path))
    });
    let place = format!("seed {seed}\n{text}\n{}", bed.output());
    let last = rows(&bed);
    let mut starts: HashMap<&str, Vec<u64>> = HashMap::new();
    let all = bed.read("starts");
    for (path, generation) in all.lines().filter_map(|line| line.strip_suffix('.')?.split_once(' '))
    {
        let generation =
            generation.parse().unwrap_or_else(|_| panic!("{path} {generation:?} in starts"));
        starts.entry(path).or_default().push(generation);
    }
    for (path, generations) in &starts {
        assert!(
            generations.windows(2).all(|pair| pair[0] < pair[1]),
            "{path}: {generations:?}\n{place}"
        );
    }
    assert_eq!(bed.read("doubled"), "", "{place}");
    assert_eq!(bed.read("arguments"), "ada\nbob\n", "{place}");
    for (_, path) in &known.crashing_alone {
        let restarts = starts[path.as_str()].len() as u64 - 1;
        assert_eq!(number(&last, path, "restarts"), restarts, "restarts of {path}\n{place}");
    }
    let supervisors: std::collections::BTreeSet<&String> =
        known.crashing_alone.iter().map(|(above, _)| above).collect();
    for above in supervisors {
        let own = known.crashing_alone.iter().filter(|(of, _)| of == above);
        let restarts: u64 = own.map(|(_, path)| number(&last, path, "restarts")).sum();
        let counted = restarts_in_window(&last, above);
        let is_right =
            counted == restarts || (counted < restarts && known.with_dependents.contains(above));
        assert!(is_right, "{above} counted {counted} of {restarts} restarts\n{place}");
    }
    bed.stop();
}

#[test]
fn repeated_daemon_kills_lose_and_duplicate_nothing() {
    let number = |name: &str| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let (first, kills) =
        (number("WOODWARD_SEED").unwrap_or(1), number("WOODWARD_KILLS").unwrap_or(KILLS));
    let tree =
        |n: u64| thread::spawn(move || kill_daemon_repeatedly(first + n, kills.div_ceil(TREES)));
    let trees: Vec<_> = (0..TREES).map(tree).collect();
    let broken = trees.into_iter().filter_map(|tree| tree.join().err()).count();
    assert_eq!(broken, 0, "of {TREES} trees");
}
