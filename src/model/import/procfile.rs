//! Converts a Procfile and its `.env` into a tree, following foreman's rules:
//!
//! * Each process type has one process, unless the formation specifies another number.
//! * The ports of successive types are 100 apart.
//! * Commands use shell syntax.
//! * A process has five seconds to stop.
//!
//! One behaviour differs: when a process exits, foreman stops all the others, but the tree restarts
//! it. Only a crash loop stops the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::size::Totals;
use super::{Asked, Imported, Remark, dotenv};
use crate::tree::syntax::write::{Node, id, list, string, table};
use crate::util::input::limits::CHILDREN;
use crate::util::sort::CollectMap;

/// The keywords and built-in commands of shells, which do not name a program.
const SHELL_WORDS: &str = "! # . : [[ { alias builtin case cd command eval exec exit export for hash if read readonly set shift source \
                           time times trap type ulimit umask unset until wait while";

/// foreman's first port if none is specified.
const DEFAULT_PORT: u32 = 5000;

/// The options that correspond to foreman's flags.
#[derive(Clone, Debug, Default)]
pub struct Foreman {
    /// The number of processes per type, such as `all=1,web=2`. An empty string means one of each.
    pub formation: String,
    /// The first port. The default is `PORT` from `.env` or from the environment, and otherwise
    /// 5000.
    pub port: Option<u32>,
    /// The environment files. The default is the `.env` next to the Procfile, if it exists.
    pub env: Vec<PathBuf>,
}

/// Converts a Procfile into a tree, or returns all errors.
pub fn import(asked: &Asked, foreman: &Foreman) -> Result<Imported, Vec<String>> {
    let shown = asked.file.display().to_string();
    let text = super::text::read(&asked.file).map_err(|why| vec![why])?;
    let mut out = Imported::default();
    let mut errors = Vec::new();
    let too_much = |exceeded| vec![format!("{shown}: {exceeded}")];

    let types = parse_types(&text, &shown, &mut out)?;
    if types.is_empty() {
        errors.push(format!("{shown}: the file has no NAME: COMMAND line"));
    }

    let directory = asked.directory();
    let mut root = new_root(asked, &directory, &out.left);
    let variables = import_env_files(asked, foreman, &mut root, &mut out, &mut errors);
    root.set("order", string("dependencies"));
    root.set("intensity", "5");
    root.set("defaults.working_directory", string(&asked.path_in_tree(&directory)));
    root.set("defaults.shutdown", string("5s"));
    root.set("defaults.stop", "{ kill = \"group\" }");

    let formation = parse_formation(&foreman.formation, &types).unwrap_or_else(|why| {
        errors.push(why);
        BTreeMap::new()
    });
    let mut totals = Totals::default();
    totals.add_children(formation.values().map(|count| *count as usize).sum()).map_err(too_much)?;

    let first = first_port(asked, foreman, &variables).unwrap_or_else(|why| {
        errors.push(format!("{shown}: {why}"));
        DEFAULT_PORT
    });
    if u16::try_from(first).is_err() {
        errors.push(format!(
            "{shown}: the first port, {first}, is above 65535; choose another with --port"
        ));
        return Err(errors);
    }

    let instance = |name: &str, number: u32| {
        id(&if formation.get(name) == Some(&1) {
            name.to_owned()
        } else {
            format!("{name}.{number}")
        })
    };
    let releases: Vec<String> = (1..=formation.get("release").copied().unwrap_or(0))
        .map(|number| instance("release", number))
        .collect();

    for (at, (name, command)) in types.iter().enumerate() {
        let count = formation.get(name).copied().unwrap_or(0);
        if count == 0 {
            out.notes.push(Remark {
                place: shown.clone(),
                what: name.clone(),
                why: "--formation gives this process type 0 instances, so it is not in the tree"
                    .into(),
            });
        }
        for number in 1..=count {
            let mut node = Node { id: instance(name, number), ..Node::default() };
            node.set("command", list(command_arguments(command)));
            if name == "release" {
                node.set("kind", string("oneshot"));
                let why = "imported as a one-shot, because Heroku runs this command once per release, before the other processes";
                out.notes.push(Remark {
                    place: shown.clone(),
                    what: name.clone(),
                    why: why.into(),
                });
            } else {
                node.after.clone_from(&releases);
            }

            let port = first + 100 * at as u32 + number - 1;
            node.set(
                "environment",
                table([
                    ("PORT", string(&port.to_string())),
                    ("PS", string(&format!("{name}.{number}"))),
                ]),
            );
            totals.add_service(&node).map_err(too_much)?;
            root.children.push(node);
        }
    }

    if root.children.is_empty() && errors.is_empty() {
        errors.push(format!("{shown}: --formation gives every process type 0 instances"));
    }
    let why = "foreman stops all processes when one exits; the tree restarts that process".into();
    out.notes.push(Remark { place: shown, what: String::new(), why });
    if errors.is_empty() {
        Ok(Imported { text: super::render_tree(&root), ..out })
    } else {
        Err(errors)
    }
}

/// Returns the root with its ID and its comments, which list the lines that are `left` out.
fn new_root(asked: &Asked, directory: &Path, left: &[Remark]) -> Node {
    let stem = || {
        directory.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    };
    let mut root = Node { id: id(&asked.id.clone().unwrap_or_else(stem)), ..Node::default() };
    root.comments = vec![format!(
        "Generated from a Procfile by `woodward import procfile`.{}",
        if left.is_empty() { "" } else { " Lines that begin with \"left:\" were not imported." }
    )];
    root.comments
        .extend(left.iter().map(|left| super::skipped_comment(&left.place, &left.what, &left.why)));

    root
}

/// Returns the name and command of each process type, and adds the ignored lines to `out`. `shown`
/// is the name of the file in messages.
fn parse_types<'a>(
    text: &'a str,
    shown: &str,
    out: &mut Imported,
) -> Result<Vec<(String, &'a str)>, Vec<String>> {
    let mut types: Vec<(String, &str)> = Vec::new();
    let mut latest = BTreeMap::new();
    for (number, line) in text.lines().enumerate() {
        let place = format!("{shown}:{}", number + 1);
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        CHILDREN
            .check(types.len() + out.left.len() + 1)
            .map_err(|exceeded| vec![format!("{shown}: {exceeded}")])?;

        let named = |name: &str| {
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        };
        match line.split_once(':').map(|(name, command)| (name, command.trim())) {
            Some((name, command)) if named(name) && !command.is_empty() => {
                types.push((name.to_owned(), command));
                if let Some((place, line)) = latest.insert(name, (place, line)) {
                    let why =
                        "a later line with the same name replaces this one, as in foreman".into();
                    out.notes.push(Remark { place, what: super::abbreviate(line), why });
                }
            }
            _ => out.left.push(Remark {
                place,
                what: super::abbreviate(line),
                why: "this line is not of the form NAME: COMMAND, so foreman ignores it too".into(),
            }),
        }
    }

    // The last line with a given name wins.
    let mut names = BTreeSet::new();
    types.reverse();
    types.retain(|(name, _)| names.insert(name.clone()));
    types.reverse();
    Ok(types)
}

/// Returns the port of the first process. `variables` are those of the environment files.
fn first_port(
    asked: &Asked,
    foreman: &Foreman,
    variables: &BTreeMap<String, String>,
) -> Result<u32, String> {
    if let Some(port) = foreman.port {
        return Ok(port);
    }
    let configured = variables.get("PORT").or_else(|| asked.environment.get("PORT"));
    parse_port(configured.map_or("", String::as_str))
}

/// Parses the value of `PORT`. An empty value means the default.
fn parse_port(text: &str) -> Result<u32, String> {
    match text.trim() {
        "" => Ok(DEFAULT_PORT),
        port => port.parse().map_err(|_| {
            format!("PORT={} is not a port number; choose one with --port", super::abbreviate(port))
        }),
    }
}

/// Reads the environment files and returns their variables. The tree refers to the files if
/// woodward parses all of them as foreman does. Otherwise the values are copied into the tree.
fn import_env_files(
    asked: &Asked,
    foreman: &Foreman,
    root: &mut Node,
    out: &mut Imported,
    errors: &mut Vec<String>,
) -> BTreeMap<String, String> {
    let beside = asked.directory().join(".env");
    let files =
        if foreman.env.is_empty() && beside.is_file() { vec![beside] } else { foreman.env.clone() };

    let mut all = BTreeMap::new();
    let mut plain = true;
    for file in &files {
        match super::text::read_with_bytes(file) {
            Ok((text, bytes)) => {
                plain &= dotenv::is_same_for_foreman(&text, &bytes);
                out.notes.extend(differences_from_honcho(file, &text));
                for (number, line) in text.lines().enumerate() {
                    let pairs = dotenv::read_for_foreman(line);
                    if pairs.is_empty()
                        && !line.trim().is_empty()
                        && !line.trim_start().starts_with('#')
                    {
                        if let Err(exceeded) = CHILDREN.check(out.notes.len()) {
                            errors.push(format!("{}: {exceeded}", file.display()));
                            break;
                        }
                        // The line is not quoted, because it may be part of a secret.
                        let why =
                            "this line is not of the form NAME=VALUE, so foreman ignores it too"
                                .into();
                        let place = format!("{}:{}", file.display(), number + 1);
                        out.notes.push(Remark { place, what: String::new(), why });
                    }
                    all.extend(pairs);
                }
            }
            Err(why) => errors.push(why),
        }
    }

    let absolute = |file: &PathBuf| {
        asked.path_in_tree(&std::path::absolute(file).unwrap_or_else(|_| file.clone()))
    };
    if files.is_empty() {
        return all;
    }
    if plain {
        root.set("environment_file", list(files.iter().map(absolute)));
        out.reads = files;
    } else {
        let pairs = all
            .iter()
            .filter(|(name, _)| *name != "PORT")
            .map(|(name, value)| (name, string(value)));
        root.set("environment", table(pairs));
        let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
        let why = "woodward would parse parts of the file differently, so its values were copied into the tree file; if they are secret, restrict the tree file's permissions";
        out.notes.push(Remark { place: names.join(", "), what: String::new(), why: why.into() });
    }

    all
}

/// Returns one note for each way in which honcho reads an environment file differently from
/// foreman. The notes show no values, which may be secret.
fn differences_from_honcho(file: &Path, text: &str) -> Vec<Remark> {
    const EMPTY: &str = "an empty value is set, as in foreman; honcho leaves the variable unset";
    const LITERAL: &str = "the quotes and the text from `#` are part of the value, as in foreman; honcho removes them, \
                           so move any comment to a line of its own and import again";

    let mut notes: Vec<Remark> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let Some((name, _)) = dotenv::read_for_foreman(line).pop() else { continue };
        let written = line.split_once('=').map_or("", |(_, value)| value);
        let is_quoted = ['"', '\''].into_iter().any(|quote| {
            written.strip_prefix(quote).is_some_and(|rest| {
                dotenv::find_closing_quote(rest, quote).is_some_and(|at| at + 1 == rest.len())
            })
        });
        let why = if written.is_empty() {
            EMPTY
        } else if !is_quoted && written.contains(['#', '"', '\'']) {
            LITERAL
        } else {
            continue;
        };

        let what = format!("{}=", super::abbreviate(&name));
        match notes.iter_mut().find(|note| note.why == why) {
            Some(note) => note.what += &format!(", {what}"),
            None => notes.push(Remark {
                place: format!("{}:{}", file.display(), number + 1),
                what,
                why: why.into(),
            }),
        }
    }
    notes
}

/// Returns whether `word` is a keyword or a built-in command of shells.
pub fn is_shell_word(word: &str) -> bool {
    SHELL_WORDS.split(' ').any(|known| known == word)
}

/// Parses a formation and returns the number of processes of each type.
fn parse_formation(text: &str, types: &[(String, &str)]) -> Result<BTreeMap<String, u32>, String> {
    let text = if text.trim().is_empty() { "all=1" } else { text };
    let mut counts = BTreeMap::new();
    let mut all = 0;
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let count = pair
            .split_once('=')
            .and_then(|(name, count)| Some((name.trim(), count.trim().parse::<u32>().ok()?)));
        match count.filter(|(_, count)| *count <= 100) {
            Some(("all", count)) => all = count,
            Some((name, count)) if types.iter().any(|(known, _)| known == name) => {
                counts.insert(name.to_owned(), count);
            }
            Some((name, _)) => {
                return Err(format!("--formation {pair}: there is no {name} in the Procfile"));
            }
            None => {
                return Err(format!(
                    "--formation {pair}: expected NAME=COUNT, with a count up to 100"
                ));
            }
        }
    }
    Ok(types
        .iter()
        .map(|(name, _)| (name.clone(), counts.get(name).copied().unwrap_or(all)))
        .collect_map())
}

/// Returns the arguments for a command, wrapped in `sh -c` if it needs a shell.
fn command_arguments(command: &str) -> Vec<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || " _./:@,+=-".contains(c);
    let first = command.split_whitespace().next().unwrap_or_default();
    let begins_with_program = !first.contains('=') && !is_shell_word(first);
    if command.chars().all(plain) && begins_with_program {
        return command.split_whitespace().map(str::to_owned).collect();
    }
    // `exec` cannot be used with a compound command.
    let one = begins_with_program && !command.contains(['|', '&', ';', '<', '>', '(', '`', '\n']);
    let script = if one { format!("exec {command}") } else { command.to_owned() };
    vec!["sh".to_owned(), "-c".to_owned(), script]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_goes_through_a_shell_only_if_it_needs_one() {
        assert_eq!(
            command_arguments("bin/rails  server -p 3000"),
            ["bin/rails", "server", "-p", "3000"]
        );
        assert_eq!(command_arguments("puma -p $PORT"), ["sh", "-c", "exec puma -p $PORT"]);
        assert_eq!(command_arguments("exec puma"), ["sh", "-c", "exec puma"]);
        assert_eq!(command_arguments("eval $START"), ["sh", "-c", "eval $START"]);
        assert_eq!(command_arguments("A=1 puma"), ["sh", "-c", "A=1 puma"]);
        assert_eq!(command_arguments("cd x && puma"), ["sh", "-c", "cd x && puma"]);
    }

    #[test]
    fn a_formation_starts_only_the_types_that_it_names() {
        let types = [("web".to_owned(), "a"), ("job".to_owned(), "b")];
        let counts =
            |text: &str| parse_formation(text, &types).map(|counts| (counts["web"], counts["job"]));
        assert_eq!(counts(""), Ok((1, 1)));
        assert_eq!(counts("web=2"), Ok((2, 0)));
        assert_eq!(counts("all=1, web=3"), Ok((3, 1)));
        assert!(counts("mail=1").is_err() && counts("web").is_err());
    }
}
