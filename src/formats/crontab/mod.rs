//! Converts a crontab into a tree of scheduled jobs, following crontab(5):
//!
//! * A variable applies to the lines below it, and its value is not expanded.
//! * A command is run by `SHELL` in the user's home directory.
//! * An unescaped `%` begins the command's standard input, in which further ones are newlines.
//! * A job also gets the variables of cron's PAM session.

mod format;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod names;
mod session;

use std::collections::BTreeMap;
use std::path::Path;

use woodward_model::import::size::Totals;
use woodward_model::import::{Asked, Imported, Remark};
use woodward_model::plan::schedule::{Calendar, Expression, Zone};
use woodward_model::tree::syntax::write::{Node, id, list, string, table};

use crate::units::service::stop_process_group;
use session::Session;

/// The `PATH` of a job, unless the crontab sets one.
const DEFAULT_PATH: &str = "/usr/bin:/bin";
/// The script that feeds `$2` to the command `$1`, which the shell `$0` runs.
const WITH_INPUT: &str = "printf %s \"$2\" | \"$0\" -c \"$1\"";
/// The script that has the shell `$0` run the command `$1`.
const WITHOUT_INPUT: &str = "\"$0\" -c \"$1\"";
/// The lowest and highest value of each of the five time fields, for cronie's `~`.
const RANGES: [(u32, u32); 5] = [(0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];

/// Whose crontab is imported.
pub enum Owner {
    /// The owner is derived from the location and the contents of the file.
    Unknown,
    /// Each line names its user, as in `/etc/crontab`.
    System,
    User(String),
}

/// One job of a crontab.
struct Entry<'t> {
    place: String,
    /// The time fields, or a name such as `@daily`.
    times: String,
    /// The rest of the line: the command, after the user in the system format.
    rest: &'t str,
}

enum Line<'t> {
    Variable { place: String, name: &'t str, value: &'t str },
    Job(Entry<'t>),
}

/// Converts a crontab into a tree, or returns all errors.
pub fn import(asked: &Asked, owner: Owner) -> Result<Imported, Vec<String>> {
    import_text(
        asked,
        owner,
        Session::of_this_host(),
        &woodward_model::import::text::read(&asked.file).map_err(|why| vec![why])?,
    )
}

fn import_text(
    asked: &Asked,
    owner: Owner,
    session: Session,
    text: &str,
) -> Result<Imported, Vec<String>> {
    let shown = asked.file.display().to_string();
    let too_much = |exceeded| vec![format!("{shown}: {exceeded}")];
    let numbered = text.lines().map(str::trim_start).enumerate();
    let numbered = numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let mut totals = Totals::default();
    totals.add_children(numbered.clone().count()).map_err(too_much)?;
    let lines: Vec<Line> =
        numbered.map(|(n, line)| split_line(format!("{shown}:{}", n + 1), line)).collect();

    let mut out = Imported::default();
    let mut errors = Vec::new();
    let (owner, assumption) =
        if let Owner::Unknown = owner { format::detect(asked, &lines) } else { (owner, None) };
    if let Some(assumption) = assumption {
        out.notes.push(assumption);
    }

    let mut root = new_root(asked, &owner);
    session.apply_to(&mut root, &mut out);

    let mut variables = BTreeMap::from([("PATH", DEFAULT_PATH), ("SHELL", "/bin/sh")]);
    let mut commands = Vec::new();
    // The assignments that no job has used yet, by name.
    let mut unused = BTreeMap::new();
    let note_unused = |out: &mut Imported, name: &str, place: &String| {
        let why = "no job uses this value, because a variable applies only to the jobs below it"
            .to_owned();
        out.notes.push(Remark {
            place: place.clone(),
            what: woodward_model::import::abbreviate(name),
            why,
        });
    };

    for line in &lines {
        match line {
            Line::Variable { name: "LOGNAME", value, .. } => {
                root.comments.push(format!(
                    "note: LOGNAME={}: cron ignores this line",
                    woodward_model::import::abbreviate(value)
                ));
            }
            Line::Variable { place, name, value } => {
                if matches!(*name, "MAILTO" | "MAILFROM") && !value.is_empty() {
                    let why = "output goes to the log; to be alerted of failed runs, set `mail_to` in /etc/woodward/woodward.toml";
                    let what = woodward_model::import::abbreviate(&format!("{name}={value}"));
                    root.comments.push(woodward_model::import::skipped_comment(place, &what, why));
                    out.left.push(Remark { place: place.clone(), what, why: why.to_owned() });
                }
                variables.insert(*name, *value);
                if let Some(earlier) = unused.insert(*name, place) {
                    note_unused(&mut out, name, earlier);
                }
            }
            Line::Job(entry) => {
                match convert(asked, entry, &owner, &variables, &mut commands, &mut out) {
                    Ok(node) => {
                        unused.clear();
                        totals.add_service(&node).map_err(too_much)?;
                        root.children.push(node);
                    }
                    Err(why) => errors.push(format!("{}: {why}", entry.place)),
                }
            }
        }
    }
    for (name, place) in unused {
        note_unused(&mut out, name, place);
    }

    if root.children.is_empty() && errors.is_empty() {
        errors.push(format!("{shown}: the file has no jobs"));
    }
    if !errors.is_empty() {
        return Err(errors);
    }

    for (job, name) in root.children.iter_mut().zip(names::of_jobs(&commands)) {
        job.id = name;
    }
    for why in differences_from_cron(&lines, &variables) {
        out.notes.push(Remark { place: shown.clone(), what: String::new(), why: why.to_owned() });
    }

    out.text = woodward_model::import::render_tree(&root);
    Ok(out)
}

/// Returns the root without children.
fn new_root(asked: &Asked, owner: &Owner) -> Node {
    let name =
        asked.id.clone().or_else(|| Some(asked.file.file_stem()?.to_string_lossy().into_owned()));
    let mut root = Node { id: id(&name.unwrap_or_else(|| "cron".to_owned())), ..Node::default() };
    root.comments.push("Generated from a crontab by `woodward import crontab`.".to_owned());
    root.set("order", string("dependencies"));
    let own_variables =
        if let Owner::Unknown = owner { list(["HOME", "LOGNAME", "USER"]) } else { "false".into() };
    root.set("defaults.pass_environment", own_variables);
    root.set("defaults.stop", "{ kill = \"group\" }");
    root.set("defaults.umask", string("0022"));
    root
}

/// Returns the ways in which the tree behaves differently from cron for all these jobs.
fn differences_from_cron(
    lines: &[Line<'_>],
    variables: &BTreeMap<&str, &str>,
) -> Vec<&'static str> {
    let mut differences = Vec::new();
    if lines.iter().any(|line| matches!(line, Line::Job(entry) if entry.times != "@reboot")) {
        differences.extend([
            "cron starts a job even while its previous run is going; the tree skips that run (see `overlap`)",
            "the tree kills the background processes of a scheduled job 90 s after the job exits, or 5 s after it if they \
             have detached; to let them run on, as cron does, set `stop.kill = \"process\"`",
        ]);
    }
    if !variables.contains_key("MAILTO") {
        differences.push(
            "cron mails the output of a job; the tree logs it, and a failed run causes an alert",
        );
    }
    differences
}

fn split_line(place: String, line: &str) -> Line<'_> {
    if let Some((name, value)) = line.split_once('=')
        && let name = unquote(name.trim_end())
        && name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && !name.contains(char::is_whitespace)
    {
        return Line::Variable { place, name, value: unquote(value.trim()) };
    }
    // In cronie, a leading `-` only keeps the job out of syslog.
    let mut fields = Vec::new();
    let mut rest = line.strip_prefix('-').unwrap_or(line);
    for _ in 0..count_time_fields(rest) {
        let (field, after) = first_word(rest);
        fields.push(field);
        rest = after;
    }
    Line::Job(Entry { place, times: fields.join(" "), rest })
}

/// Returns how many fields of a line are its schedule. supercronic allows six or seven, and no
/// command looks like such a field.
fn count_time_fields(line: &str) -> usize {
    let is_field = |word: &str| word.chars().all(|c| c.is_ascii_digit() || "*?/,-#L".contains(c));
    let is_weekday = |word: &str| {
        let day = word.split([',', '-', '#']).next().unwrap_or(word);
        Expression::parse(&format!("* * * * {day}")).is_ok()
    };
    let mut words = line.split_whitespace().skip(5);
    match (words.next(), words.next()) {
        _ if line.starts_with('@') => 1,
        (Some(day), Some(year)) if (is_field(day) || is_weekday(day)) && is_field(year) => 7,
        (Some(sixth), _) if is_field(sixth) => 6,
        _ => 5,
    }
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\t']).map_or((text, ""), |(word, rest)| (word, rest.trim_start()))
}

fn unquote(text: &str) -> &str {
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
        .unwrap_or(text)
}

fn home_of(user: &str) -> Option<String> {
    Some(nix::unistd::User::from_name(user).ok()??.dir.to_string_lossy().into_owned())
}

fn convert(
    asked: &Asked,
    entry: &Entry<'_>,
    owner: &Owner,
    variables: &BTreeMap<&str, &str>,
    commands: &mut Vec<String>,
    out: &mut Imported,
) -> Result<Node, String> {
    let (user, rest) = match owner {
        Owner::System => {
            let (user, rest) = first_word(entry.rest);
            (Some(user), rest)
        }
        Owner::User(user) => (Some(&**user), entry.rest),
        Owner::Unknown => (None, entry.rest),
    };

    // cronie's `-n` only withholds the mail about a successful run.
    let (command, input) = split_input(rest.strip_prefix("-n ").map_or(rest, str::trim_start));
    if command.trim().is_empty() {
        let user = if let Owner::System = owner { ", a user" } else { "" };
        return Err(format!("expected NAME=VALUE, or five time fields{user} and a command"));
    }

    let mut note = |why: &str| {
        let what = woodward_model::import::abbreviate(&command);
        out.notes.push(Remark { place: entry.place.clone(), what, why: why.to_owned() });
    };
    commands.push(command.clone());

    let mut node = Node::default();
    node.set("kind", string("oneshot"));
    if entry.times == "@reboot" {
        node.set("restart", string("temporary"));
        // cron leaves the daemon of a start script running.
        node.set("stop.kill", string("process"));
        node.set("stop.command", list(stop_process_group(libc::SIGTERM)));
        note(
            "@reboot became a one-shot that runs whenever the tree starts, and the tree is starting until it exits; \
             to supervise a daemon, run it in the foreground and remove `kind`, `restart` and the `stop` keys",
        );
    } else {
        let times = standard_times(&entry.times, &command)?;
        if entry.times.contains('~') {
            note(&format!(
                "cron picks a random time for `~` whenever it starts; the tree always uses {}",
                times.join(", ")
            ));
        }
        node.set("schedule", schedule(&times, variables)?);
    }

    let is_in_word = !rest[..rest.find('%').unwrap_or(0)].ends_with([' ', '\t']);
    let is_open = ['"', '\'', '`'].iter().any(|quote| command.matches(*quote).count() % 2 == 1);
    if input.is_some() && (is_open || (is_in_word && command.contains('+'))) {
        note(
            "the command ends at an unescaped `%`, as in cron; if it belongs to the command, as in `date +%F`, write `\\%`",
        );
    }

    let shell = variables.get("SHELL").copied().unwrap_or("/bin/sh");
    let script = if input.is_some() { WITH_INPUT } else { WITHOUT_INPUT };
    let script = if command.contains(">(") && !starts_background_process(&command) {
        // A shell does not wait for a process substitution, and cron gives it unlimited time. All
        // processes inherit descriptor 9, and `$(...)` waits until it is closed.
        Some(format!("{{ unused=$({{ {script}; }} 9>&1 >&8 8>&-); }} 8>&1"))
    } else {
        input.is_some().then(|| script.to_owned())
    };
    node.set(
        "command",
        match &script {
            Some(script) => {
                list(["/bin/sh", "-c", script, shell, &command].into_iter().chain(input.as_deref()))
            }
            None => list([shell, "-c", &command]),
        },
    );

    if let Some(user) = &user {
        node.set("user", string(user));
    }
    let home = variables.get("HOME").map(|home| (*home).to_owned()).or_else(|| match user {
        Some(user) => home_of(user).filter(|home| Path::new(home).is_dir()),
        None => asked.environment.get("HOME").cloned(),
    });
    if home.is_none() {
        note("its user has no home directory on this host, so it runs in /");
    }
    node.set("working_directory", string(home.as_deref().unwrap_or("/")));
    node.set("environment", table(variables.iter().map(|(name, value)| (name, string(value)))));

    if entry.times != "@reboot" && starts_background_process(&command) {
        let why = "the job was imported, but its background processes are killed after it exits; \
                   a daemon must become a service that runs in the foreground";
        let what = woodward_model::import::abbreviate(&command);
        node.comments.push(woodward_model::import::skipped_comment(&entry.place, &what, why));
        out.left.push(Remark { place: entry.place.clone(), what, why: why.to_owned() });
    }
    Ok(node)
}

/// Returns whether a command seems to leave a process running, as cron allows.
fn starts_background_process(command: &str) -> bool {
    const LAUNCHERS: [&str; 6] = ["daemonize", "nohup", "procServ", "screen", "setsid", "tmux"];
    let words = command.split(|c: char| c.is_whitespace() || "&|;()'\"".contains(c));
    let mut names = words.filter_map(|word| word.rsplit('/').next());
    if names.clone().any(|name| LAUNCHERS.contains(&name)) {
        return true;
    }
    let mut quote = None;
    let has_ampersand = command.char_indices().any(|(at, c)| {
        let (before, after) = (&command[..at], &command[at + c.len_utf8()..]);
        match c {
            '"' | '\'' if quote.is_none() => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            '&' if !before.ends_with(['&', '>', '<', '|', '\\'])
                && !after.starts_with(['&', '>']) =>
            {
                // Within quotes, only the end of a script such as `sh -c 'daemon &'` counts.
                return quote.is_none_or(|quote| after.trim_start().starts_with(quote));
            }
            _ => {}
        }
        false
    });
    has_ampersand && !names.any(|name| name == "wait")
}

/// Rewrites the time fields of cronie and supercronic as the expressions of a tree. `seed` decides
/// the value of each `~`.
fn standard_times(times: &str, seed: &str) -> Result<Vec<String>, String> {
    let fields: Vec<&str> = times.split(' ').collect();
    if let Ok(seven) = <[&str; 7]>::try_from(fields.as_slice()) {
        let expression = Expression::with_seconds(seven)
            .map_err(|why| format!("cannot read the schedule \"{times}\": {why}"))?;
        return Ok(expression.to_systemd());
    }
    if fields.len() == 6 {
        return Err(format!(
            "the schedule \"{times}\" may begin with the second or end with the year; write five fields, or seven with both"
        ));
    }
    if fields.len() != 5 {
        return Ok(vec![times.to_owned()]);
    }

    let random = crc32fast::hash(seed.as_bytes());
    let rewritten = fields.iter().zip(RANGES).map(|(field, (least, most))| {
        // cron reads only the first three letters of a name.
        let mut letters = 0;
        let short = field.chars().filter(|c| {
            letters = if c.is_ascii_alphabetic() { letters + 1 } else { 0 };
            letters <= 3
        });
        let short: String = short.collect();

        let pick = |item: &str| {
            let (first, last) = item.split_once('~')?;
            let bound = |text: &str, default: u32| {
                if text.is_empty() { Some(default) } else { text.parse().ok() }
            };
            let (first, last) = (bound(first, least)?, bound(last, most)?);
            Some((first + random % last.checked_sub(first)?.checked_add(1)?).to_string())
        };
        short
            .split(',')
            .map(|item| pick(item).unwrap_or_else(|| item.to_owned()))
            .collect::<Vec<_>>()
            .join(",")
    });

    Ok(vec![rewritten.collect::<Vec<_>>().join(" ")])
}

/// Returns the value of `schedule`. `CRON_TZ` and `RANDOM_DELAY` are variables of cronie.
fn schedule(times: &[String], variables: &BTreeMap<&str, &str>) -> Result<String, String> {
    let set = |name| variables.get(name).copied().filter(|value| !value.is_empty());
    let zone = set("CRON_TZ").map(Zone::named).transpose()?;
    for one in times {
        if Calendar::parse(one, zone.as_ref()).map_err(|why| why.to_string())?.next(0).is_none() {
            return Err(format!("the schedule \"{one}\" matches no date; comment the line out"));
        }
    }
    let mut pairs = vec![("at", if let [one] = times { string(one) } else { list(times) })];
    if let Some(zone) = set("CRON_TZ") {
        pairs.push(("zone", string(zone)));
    }
    if let Some(delay) = set("RANDOM_DELAY") {
        let minutes: u16 =
            delay.parse().map_err(|_| "RANDOM_DELAY is not a number of minutes".to_owned())?;
        pairs.push(("spread", string(&format!("{minutes}m"))));
    }
    Ok(match times {
        [one] if pairs.len() == 1 => string(one),
        _ => table(pairs),
    })
}

/// Splits the rest of a line into the command and its standard input.
fn split_input(text: &str) -> (String, Option<String>) {
    let mut parts = vec![String::new()];
    let mut chars = text.chars();
    while let (Some(c), Some(part)) = (chars.next(), parts.last_mut()) {
        match c {
            '%' => parts.push(String::new()),
            '\\' => match chars.next() {
                Some('%') => part.push('%'),
                other => part.extend(['\\'].into_iter().chain(other)),
            },
            c => part.push(c),
        }
    }
    let command = parts.remove(0).trim_end().to_owned();
    let mut input = parts.join("\n");
    if input.is_empty() {
        return (command, None);
    }
    if !input.ends_with('\n') {
        input.push('\n');
    }
    (command, Some(input))
}
