//! Generates random trees. They vary in how their children start, stop and restart together, and
//! optionally in what their processes do.

use std::fmt::Write as _;

use crate::support::random::Random;

/// The placeholder for the tree's working directory in a service's command. Each side has its own
/// directory.
pub const RUN: &str = "@RUN@";

/// Returns the `command` line of a test service. `how` selects a special behaviour.
pub fn command(how: &str) -> String {
    let how = if how.is_empty() { String::new() } else { format!(", {how:?}") };
    format!("command = [\"/opt/proof/worker\", \"{RUN}\", \"${{path}}\"{how}]\n")
}

/// Returns a random tree of one to three levels with two to seven services.
pub fn tree(id: &str, random: &mut Random) -> String {
    tree_with(id, random, &mut Extras::default())
}

/// Like [`tree`], but the tree also has a one-shot that fails, scheduled jobs, users, log files in
/// new directories, services that open `/dev/stdout` or `/dev/stderr`, and error statuses after a
/// stop.
pub fn realistic_tree(id: &str, random: &mut Random) -> String {
    tree_with(id, random, &mut Extras { is_realistic: true, may_fail: true, ..Extras::default() })
}

/// Like [`tree`], but the root starts its children in dependency order, and some of them have
/// `restart_with`.
pub fn tree_with_followers(id: &str, random: &mut Random) -> String {
    tree_with(id, random, &mut Extras { has_followers: true, ..Extras::default() })
}

/// The state of the additions that [`realistic_tree`] makes.
#[derive(Default)]
struct Extras {
    is_realistic: bool,
    has_followers: bool,
    /// Whether a failing one-shot may still be added. Two of them would race for the restart
    /// limit.
    may_fail: bool,
    log_files: usize,
}

fn tree_with(id: &str, random: &mut Random, extras: &mut Extras) -> String {
    let mut text = format!("id = {id:?}\nsemantics = \"otp\"\n");
    let services = 2 + random.below(6);
    supervisor(&mut text, "", services, random, extras);
    text
}

/// Writes the keys of a supervisor and its children. `table` is the name of its TOML table, which
/// is empty for the root.
fn supervisor(
    text: &mut String,
    table: &str,
    services: usize,
    random: &mut Random,
    extras: &mut Extras,
) {
    let levels = table.matches("child").count();
    let word = |random: &mut Random, likely: &str, others: &[&str], percent: u64| {
        if random.chance(percent) { random.pick(others).to_owned() } else { likely.to_owned() }
    };
    let strategy = random.pick(&["one_for_one", "one_for_all", "rest_for_one"]);
    let order =
        word(random, "listed", &["dependencies"], if extras.is_realistic { 50 } else { 20 });
    let (strategy, order) = match table {
        "" if extras.has_followers => ("one_for_one", "dependencies".to_owned()),
        _ => (strategy, order),
    };
    let auto_shutdown = word(random, "never", &["any_significant", "all_significant"], 25);
    let initial_start = word(random, "retry", &["fail"], if extras.is_realistic { 15 } else { 50 });
    writeln!(
        text,
        "strategy = {strategy:?}\norder = {order:?}\nintensity = {}\nperiod = \"1h\"",
        random.below(4)
    )
    .expect("a string takes everything");
    writeln!(text, "auto_shutdown = {auto_shutdown:?}\ninitial_start = {initial_start:?}")
        .expect("a string takes everything");
    let below = if table.is_empty() { "child".to_owned() } else { format!("{table}.child") };
    let mut left = services;
    let mut elders: Vec<String> = Vec::new();
    let mut temporary: Vec<String> = Vec::new();
    while left > 0 {
        if extras.is_realistic && random.chance(10) {
            let job = format!("[[{below}]]\nid = \"j{}\"\nkind = \"oneshot\"\n", elders.len());
            text.push_str(&format!("{job}schedule = \"2099-01-01 00:00\"\n{}", command("once")));
        }
        if extras.may_fail && random.chance(35) {
            extras.may_fail = false;
            let after =
                (order == "dependencies").then(|| elders.last().into_iter().collect::<Vec<_>>());
            text.push_str(&format!("[[{below}]]\nid = \"f\"\n"));
            text.extend(after.map(|after| format!("after = {after:?}\n")));
            failing_oneshot(text, random);
            elders.push("f".to_owned());
        }
        let part = if levels < 2 && random.chance(35) { 1 + random.below(left) } else { 1 };
        let nested = part > 1 || (levels < 2 && random.chance(10));
        left -= part;
        let id = format!("{}{}", if nested { "s" } else { "w" }, elders.len());
        writeln!(text, "[[{below}]]\nid = {id:?}").expect("a string takes everything");
        let mut after: Vec<&String> = Vec::new();
        if order == "dependencies" {
            after.extend(elders.iter().filter(|_| random.chance(50)));
            writeln!(text, "after = {after:?}").expect("a string takes everything");
        }
        let restart = match random.below(100) {
            n if n < (if nested { 85 } else { 60 }) => "permanent",
            n if n < (if nested { 93 } else { 85 }) => "transient",
            _ => "temporary",
        };
        if restart == "temporary" {
            temporary.push(id.clone());
        } else if extras.has_followers && !after.is_empty() {
            after.retain(|elder| !temporary.contains(*elder) && random.chance(70));
            writeln!(text, "restart_with = {after:?}").expect("a string takes everything");
        }
        let oneshot = !nested && restart != "permanent" && random.chance(20);
        writeln!(text, "restart = {restart:?}").expect("a string takes everything");
        if auto_shutdown != "never" && restart != "permanent" && !oneshot && random.chance(60) {
            text.push_str("significant = true\n");
        }
        if nested {
            supervisor(text, &below, part, random, extras);
        } else {
            worker(text, oneshot, random, extras);
        }
        elders.push(id);
    }
}

fn failing_oneshot(text: &mut String, random: &mut Random) {
    let (how, keys) = random.pick(&[
        ("flaky", "limit = { intensity = 100, period = \"1h\" }\n"),
        ("flaky", "limit = { intensity = 100, period = \"1h\" }\n"),
        ("fail", "limit = { intensity = 0, period = \"1h\", exhausted = \"park\" }\n"),
        ("fail", "limit = { intensity = 2, period = \"1h\", exhausted = \"park\" }\n"),
        ("fail", "restart = \"temporary\"\n"),
        ("fail", ""),
    ]);
    text.push_str(&format!("kind = \"oneshot\"\n{}{keys}", command(how)));
}

/// Returns the lines for the command, the user and the output of a service that writes its user id.
fn realistic_process(how: &str, random: &mut Random, extras: &mut Extras) -> String {
    let how = if how.is_empty() { random.pick(&["0", "1", "143"]) } else { how };
    let output = random.pick(&["-", "-", "/dev/stdout", "/dev/stderr"]);
    let mut lines = command(how).replace("]\n", &format!(", {output:?}]\n"));
    lines.push_str(random.pick(&[
        "",
        "user = \"games\"\n",
        "user = \"nobody\"\ngroup = \"daemon\"\n",
    ]));
    if random.chance(40) {
        extras.log_files += 1;
        lines += &format!("output = {{ file = \"{RUN}/logs/{}/out.log\" }}\n", extras.log_files);
    }
    if random.chance(15) {
        lines.push_str("success_exit_status = [1, 3]\n");
    }
    lines
}

fn worker(text: &mut String, oneshot: bool, random: &mut Random, extras: &mut Extras) {
    if oneshot {
        text.push_str("kind = \"oneshot\"\n");
        text.push_str(&command("once"));
        return;
    }
    // A service that receives the stop signal needs enough time to log it.
    let (how, shutdown) = match random.below(100) {
        n if n < 10 => ("", "shutdown = \"brutal_kill\"\n"),
        n if n < 20 => ("hang", "shutdown = \"2s\"\n"),
        n if n < 25 => ("", "shutdown = \"infinity\"\n"),
        _ => ("", "shutdown = \"1m\"\n"),
    };
    text.push_str(&if extras.is_realistic {
        realistic_process(how, random, extras)
    } else {
        command(how)
    });
    text.push_str(shutdown);
    text.push_str("ready = { notify = true }\n");
    if random.chance(8) {
        let exhausted = random.pick(&["park", "escalate"]);
        writeln!(
            text,
            "limit = {{ intensity = {}, period = \"1h\", exhausted = {exhausted:?} }}",
            random.below(3)
        )
        .expect("a string takes everything");
    }
}
