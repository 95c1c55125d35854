//! Template units: one unit text for many instances of a tree or of a worker.
//!
//! **Tree instances.** The tree is rendered once for each value of a variable, and each unit gets
//! its instance name (`acs-naming@3.service`). The texts are then compared: wherever they differ by
//! exactly the value, the template has `%i` (ports 3001, 3101 and 3201 give `3%i01`). Every value
//! must reproduce its own text exactly. One that does not is reported and keeps its own unit, which
//! overrides the template (`acs-container@0.service`, whose ports begin at 4000).
//!
//! **Worker arguments.** The worker of a `simple_one_for_one` supervisor is a template in which
//! `${arg.x}` becomes `%I`, the unescaped instance name:
//! `systemctl start pool-w@$(systemd-escape VALUE)`. An instance has only one name, so several
//! arguments are a deviation.
//!
//! All instances share their slices, because systemd has no slice templates.

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::plan::{WorkerPlan, argument_names, instantiate};
use woodward_model::tree::keys::{self, Kind};
use woodward_model::util::sort::CollectMap;

use super::native::{followers, optional};
use super::{Deviates, Deviation, Line, Rendering, Unit};

/// The placeholder for a template's argument while its unit is written. It is a private-use
/// character, which normal text does not contain.
const ARGUMENT_PLACEHOLDER: char = '\u{f8ff}';
/// The parent of the anchors' state directories, relative to the runtime directory.
const STATE_DIR_PREFIX: &str = "woodward-units/";
/// The systemd keys in which `%i` is expanded.
const KEYS_WITH_SPECIFIERS: &[&str] = &[
    "After",
    "Before",
    "BindsTo",
    "ConditionPathExists",
    "Description",
    "Documentation",
    "Environment",
    "EnvironmentFile",
    "ExecCondition",
    "ExecReload",
    "ExecSearchPath",
    "ExecStart",
    "ExecStartPost",
    "ExecStartPre",
    "ExecStop",
    "ExecStopPost",
    "FileDescriptorName",
    "Group",
    "ListenDatagram",
    "ListenStream",
    "LogExtraFields",
    "OnFailure",
    "OnSuccess",
    "PartOf",
    "ReadOnlyPaths",
    "ReadWritePaths",
    "Requires",
    "RequiresMountsFor",
    "Requisite",
    "RuntimeDirectory",
    "Service",
    "Slice",
    "Sockets",
    "SourcePath",
    "StandardOutput",
    "StopPropagatedFrom",
    "SupplementaryGroups",
    "SyslogIdentifier",
    "Unit",
    "Upholds",
    "User",
    "Wants",
    "WorkingDirectory",
    followers::RESTART_WITH,
    optional::LEFT_OUT,
];

/// The result of merging a tree's renderings for all values of a variable.
#[derive(Clone, Debug, Default)]
pub struct Instances {
    /// The templates, the units of values that do not fit a template, and the slices.
    pub rendering: Rendering,
    /// The units that do not fit their template, in unit order.
    pub misfits: Vec<Misfit>,
}

/// A unit that its template cannot reproduce for one value.
#[derive(Clone, Debug, PartialEq)]
pub struct Misfit {
    /// The name of the unit that was written instead.
    pub unit: String,
    /// The path of the child.
    pub path: String,
    /// The systemd key of the first line that differs, or empty if the difference is not in a
    /// single line.
    pub key: &'static str,
    /// That line's value, or a description of the difference.
    pub value: String,
}

/// Parses the values of `--template NAME=VALUES`: an inclusive range such as `0..9`, or a list such
/// as `a,b,c`.
pub fn values(text: &str) -> Result<Vec<String>, String> {
    let values: Vec<String> = match text.split_once("..") {
        Some((first, last)) => {
            match (first.parse::<u32>(), last.trim_start_matches('=').parse::<u32>()) {
                (Ok(first), Ok(last)) if first <= last && last - first < 1000 => {
                    (first..=last).map(|number| number.to_string()).collect()
                }
                _ => {
                    return Err(format!(
                        "\"{text}\" is not a range of at most 1000 numbers, such as 0..9"
                    ));
                }
            }
        }
        None => text.split(',').map(str::to_owned).collect(),
    };
    let fits = |value: &String| {
        !value.is_empty() && value.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.:".contains(&b))
    };
    let different = values.iter().collect::<BTreeSet<_>>().len() == values.len();
    if values.len() < 2 || !different || !values.iter().all(fits) {
        return Err(format!(
            "\"{text}\": give at least two different values, made of letters, digits and _ . :"
        ));
    }
    Ok(values)
}

/// Merges the renderings of a tree, one for each value, into templates.
pub fn instances(renderings: &[(String, Rendering)]) -> Instances {
    let mut all = Instances::default();
    let Some((_, first)) = renderings.first() else { return all };

    let instanced: Vec<(&str, BTreeMap<String, Unit>)> = renderings
        .iter()
        .map(|(value, rendering)| (value.as_str(), instance_units(value, rendering)))
        .collect();
    let mut names: Vec<(String, &Unit)> = Vec::new();
    for unit in renderings.iter().flat_map(|(_, rendering)| &rendering.units) {
        if !names.iter().any(|(name, _)| *name == unit.name) {
            names.push((unit.name.clone(), unit));
        }
    }

    for (name, example) in names {
        if name.ends_with(".slice") || name.ends_with(super::native::retry::SUFFIX) {
            all.rendering.units.push(shared_unit(&name, example, renderings));
            continue;
        }
        let of_values: Vec<(&str, &Unit)> = instanced
            .iter()
            .filter_map(|(value, units)| Some((*value, units.get(&name)?)))
            .collect();
        merge_unit(&name, &of_values, &mut all);
    }

    all.rendering.choices.clone_from(&first.choices);
    for deviates in renderings.iter().flat_map(|(_, rendering)| &rendering.deviations) {
        let same =
            |known: &Deviates| known.path == deviates.path && known.deviation == deviates.deviation;
        if !all.rendering.deviations.iter().any(same) {
            all.rendering.deviations.push(deviates.clone());
        }
    }
    all
}

/// Adds the template for one unit, and a separate unit for each value that it cannot reproduce.
fn merge_unit(name: &str, of_values: &[(&str, &Unit)], all: &mut Instances) {
    if let Some((_, unit)) = of_values.first()
        && name.contains('@')
    {
        let value =
            "it is omitted, because it is already a template for its own arguments".to_owned();
        all.misfits.push(Misfit { unit: name.to_owned(), path: unit.path.clone(), key: "", value });
        return;
    }

    let shape =
        |unit: &Unit| unit.lines.iter().map(|line| (line.section, line.key)).collect::<Vec<_>>();
    let mut shapes: Vec<(Vec<_>, usize)> = Vec::new();
    for (_, unit) in of_values {
        let shape = shape(unit);
        match shapes.iter_mut().find(|(known, _)| *known == shape) {
            Some((_, count)) => *count += 1,
            None => shapes.push((shape, 1)),
        }
    }
    let Some((usual_shape, _)) = shapes.iter().rev().max_by_key(|(_, count)| *count) else {
        return;
    };
    let alike: Vec<(&str, &Unit)> =
        of_values.iter().filter(|(_, unit)| shape(unit) == *usual_shape).copied().collect();

    let mut lines: Vec<Line> = Vec::new();
    let mut misfit: BTreeMap<&str, &'static str> = BTreeMap::new();
    for at in 0..usual_shape.len() {
        let texts: Vec<(&str, &str)> =
            alike.iter().map(|(value, unit)| (*value, unit.lines[at].value.as_str())).collect();
        let mut line = alike[0].1.lines[at].clone();
        line.value = best_template_text(&texts, KEYS_WITH_SPECIFIERS.contains(&line.key));
        for (value, text) in &texts {
            if expand_instance(&line.value, value) != *text {
                misfit.entry(value).or_insert(line.key);
            }
        }
        lines.push(line);
    }

    let by_template =
        |value: &str| alike.iter().any(|(known, _)| *known == value) && !misfit.contains_key(value);
    if of_values.iter().any(|(value, _)| by_template(value)) {
        let mut template = Unit::new(instance_name(name, ""), of_values[0].1.path.clone());
        template.lines = lines;
        all.rendering.units.push(template);
    }

    for (value, unit) in of_values.iter().filter(|(value, _)| !by_template(value)) {
        all.rendering.units.push((*unit).clone());
        let key = misfit.get(value).copied().unwrap_or_default();
        let line = unit.lines.iter().find(|line| line.key == key).map(|line| line.value.clone());
        let path = unit.path.clone();
        let unit = unit.name.clone();
        let value = line.unwrap_or_else(|| "it has different lines".to_owned());
        all.misfits.push(Misfit { unit, path, key, value });
    }
}

/// Returns a unit that all instances share, with only the lines that are the same for all values.
fn shared_unit(name: &str, example: &Unit, renderings: &[(String, Rendering)]) -> Unit {
    let mut unit = example.clone();
    unit.lines.retain(|line| {
        renderings.iter().all(|(_, rendering)| {
            let same = rendering.units.iter().find(|unit| unit.name == name);
            same.is_none_or(|unit| unit.lines.contains(line))
        })
    });
    unit
}

/// Returns the units of one value, keyed by their plain names. All unit names and state directories
/// in them get the instance suffix.
fn instance_units(value: &str, rendering: &Rendering) -> BTreeMap<String, Unit> {
    let names: BTreeMap<String, String> = rendering
        .units
        .iter()
        .filter(|unit| !unit.name.ends_with(".slice"))
        .flat_map(|unit| {
            let old = &unit.name;
            let new = instance_name(old, value);
            let quoted = |name: &str| name.replace('\\', "\\\\");
            [(quoted(old), quoted(&new)), (old.clone(), new)]
        })
        .collect_map();
    let convert = |unit: &Unit| {
        let mut new = unit.clone();
        new.name = instance_name(&unit.name, value);
        // The children of an instance are not installed one by one, so they cannot be disabled.
        new.lines.retain(|line| line.key != "WantedBy" || !names.contains_key(&line.value));
        for line in &mut new.lines {
            let names = (!is_user_text(line)).then_some(&names);
            line.value = add_instance_to_names(&line.value, value, names);
        }
        (unit.name.clone(), new)
    };
    rendering.units.iter().map(convert).collect_map()
}

/// Returns whether a line has the user's own text, in which unit names are not rewritten.
/// `ExecStart=` has the service's command even if another key made it a shell script.
fn is_user_text(line: &Line) -> bool {
    let kind = keys::find_of_service(line.why.key).map(|found| found.key.kind);
    line.key == "ExecStart" && line.why.key != followers::KEY
        || line.why.key == "description"
        || kind.is_some_and(|kind| kind.is_command() || matches!(kind, Kind::Environment))
}

/// Turns `a.service` into `a@VALUE.service`. Slices and names that already contain `@` are
/// unchanged.
fn instance_name(name: &str, value: &str) -> String {
    match name.rsplit_once('.') {
        Some((stem, _)) if stem.contains('@') || name.ends_with(".slice") => name.to_owned(),
        Some((stem, ending)) => format!("{stem}@{value}.{ending}"),
        None => name.to_owned(),
    }
}

/// Adds the instance to the unit names and state directories in a value.
fn add_instance_to_names(
    text: &str,
    value: &str,
    names: Option<&BTreeMap<String, String>>,
) -> String {
    let part = |c: char| c.is_ascii_alphanumeric() || ":_.\\@+-".contains(c);
    let mut out = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        let length = rest.find(|c| !part(c)).unwrap_or(rest.len());
        let (word, behind) = rest.split_at(length);
        if out.ends_with(STATE_DIR_PREFIX) && !word.is_empty() {
            out.push_str(&format!("{word}@{value}"));
        } else {
            out.push_str(names.and_then(|names| names.get(word)).map_or(word, String::as_str));
        }
        let other = behind.find(part).unwrap_or(behind.len());
        out.push_str(&behind[..other]);
        rest = &behind[other..];
    }
    out
}

/// Returns the template text that reproduces the most of these `(value, text)` pairs. It may use
/// `%i` only if `specifiers` is true.
fn best_template_text(texts: &[(&str, &str)], specifiers: bool) -> String {
    let Some((_, first)) = texts.first() else { return String::new() };
    let fitting = |candidate: &str| {
        texts.iter().filter(|(value, text)| expand_instance(candidate, value) == *text).count()
    };

    let mut best = ((*first).to_owned(), fitting(first));
    let mut consider = |candidate: String| {
        let count = fitting(&candidate);
        if count > best.1 {
            best = (candidate, count);
        }
        best.1 == texts.len()
    };

    for (n, (value, text)) in texts.iter().enumerate() {
        if consider((*text).to_owned()) {
            break;
        }
        if !specifiers {
            continue;
        }
        // Comparing neighbours is enough. Try two of them, in case one is an outlier.
        for (other, second) in texts[n + 1..].iter().take(2) {
            if let Some(candidate) = template_of_pair((value, text), (other, second))
                && consider(candidate)
            {
                return best.0;
            }
        }
    }
    best.0
}

/// Returns a template text that gives `x` for the value `a` and `y` for the value `b`, if there is
/// one.
fn template_of_pair((a, x): (&str, &str), (b, y): (&str, &str)) -> Option<String> {
    let (mut i, mut j) = (0, 0);
    let mut out = String::new();
    // Positions where the characters are equal but the value would also match. On a mismatch,
    // backtrack to the last one.
    let mut choices: Vec<(usize, usize, usize)> = Vec::new();
    let mut steps = 0_usize;

    loop {
        steps += 1;
        if steps > 4 * (x.len() + y.len()) + 64 {
            return None;
        }
        if i == x.len() && j == y.len() {
            return Some(out);
        }

        let are_at_values = x[i..].starts_with(a) && y[j..].starts_with(b);
        if let Some(c) = x[i..].chars().next()
            && y[j..].starts_with(c)
        {
            if are_at_values {
                choices.push((i, j, out.len()));
            }
            i += c.len_utf8();
            j += c.len_utf8();
            out.push(c);
        } else if are_at_values {
            i += a.len();
            j += b.len();
            out.push_str("%i");
        } else {
            let (back_i, back_j, length) = choices.pop()?;
            i = back_i + a.len();
            j = back_j + b.len();
            out.truncate(length);
            out.push_str("%i");
        }
    }
}

/// Expands `%i` in a text as systemd would for this instance.
fn expand_instance(text: &str, value: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find('%') {
        out.push_str(&rest[..at]);
        let behind = &rest[at..];
        if let Some(behind) = behind.strip_prefix("%i") {
            out.push_str(value);
            rest = behind;
        } else {
            let length = behind.chars().take(2).map(char::len_utf8).sum();
            out.push_str(&behind[..length]);
            rest = &behind[length..];
        }
    }
    out + rest
}

/// Returns the plan of a `simple_one_for_one` worker with a placeholder for each argument. [`fill`]
/// replaces it later.
pub(crate) fn argument(plan: &WorkerPlan, deviations: &mut Vec<Deviates>) -> WorkerPlan {
    let names: Vec<String> = argument_names(plan).into_iter().collect();
    if names.len() > 1 {
        deviations.push(Deviates {
            deviation: Deviation::OneArgument,
            path: plan.path.clone(),
            text: format!("{} would all be set to the instance name", names.join(", ")),
        });
    }
    let args: Vec<(String, String)> =
        names.into_iter().map(|name| (name, ARGUMENT_PLACEHOLDER.to_string())).collect();
    instantiate(plan, &args).unwrap_or_else(|_| plan.clone())
}

/// Replaces the argument placeholder with `%I`, the instance name.
pub(crate) fn fill(unit: &mut Unit) {
    for line in &mut unit.lines {
        if line.value.contains(ARGUMENT_PLACEHOLDER) {
            line.value = line.value.replace(ARGUMENT_PLACEHOLDER, "%I");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Section;
    use super::*;

    fn rendering(value: u32, base: u32) -> Rendering {
        let mut a = Unit::new("t-a.service", "t/a");
        let port = base + 100 * value + 1;
        a.set(Section::Unit, "After", "t.service t-b\\x2dc.service", "", "");
        a.set(Section::Service, "ExecStart", format!("a -p {port} %%i t.service"), "command", "");
        a.set(Section::Service, "RuntimeDirectory", "woodward-units/t-a", "", "");
        let root = Unit::new("t.service", "t");
        let other = Unit::new("t-b\\x2dc.service", "t/b-c");
        let slice = Unit::new("t.slice", "t");
        Rendering { units: vec![root, a, other, slice], ..Rendering::default() }
    }

    fn unit_text(all: &Instances, name: &str) -> String {
        all.rendering
            .units
            .iter()
            .find(|unit| unit.name == name)
            .map(ToString::to_string)
            .unwrap_or_default()
    }

    #[test]
    fn ports_that_follow_a_pattern_become_a_template() {
        let renderings: Vec<_> = (0..10).map(|n| (n.to_string(), rendering(n, 3000))).collect();
        let all = instances(&renderings);
        assert_eq!(all.misfits, []);
        let names: Vec<&str> = all.rendering.units.iter().map(|unit| unit.name.as_str()).collect();
        assert_eq!(names, ["t@.service", "t-a@.service", "t-b\\x2dc@.service", "t.slice"]);
        assert_eq!(
            unit_text(&all, "t-a@.service"),
            "[Unit]\nAfter=t@%i.service t-b\\x2dc@%i.service\n\n[Service]\nExecStart=a -p 3%i01 %%i t.service\n\
             RuntimeDirectory=woodward-units/t-a@%i\n"
        );
    }

    #[test]
    fn unit_names_in_commands_are_not_rewritten() {
        let mut rendering = rendering(1, 3000);
        let unit = &mut rendering.units[1];
        for key in ["command_on_restart", "stdin", "output.file"] {
            unit.set(Section::Service, "ExecStart", "tell t.service", key, "");
        }
        for key in ["command_on_restart", "after_stop", "stop.command", "environment"] {
            unit.set(Section::Service, "ExecStopPost", "tell t.service", key, "");
        }
        let text = instance_units("1", &rendering)["t-a.service"].to_string();
        assert_eq!(text.matches("=tell t.service\n").count(), 7, "{text}");
        assert!(text.contains("After=t@1.service"), "{text}");
    }

    #[test]
    fn a_value_that_does_not_fit_keeps_a_unit_of_its_own() {
        let base = |n| if n == 0 { 4000 } else { 3000 };
        let renderings: Vec<_> = (0..10).map(|n| (n.to_string(), rendering(n, base(n)))).collect();
        let all = instances(&renderings);
        let misfit = Misfit {
            unit: "t-a@0.service".to_owned(),
            path: "t/a".to_owned(),
            key: "ExecStart",
            value: "a -p 4001 %%i t.service".to_owned(),
        };
        assert_eq!(all.misfits, [misfit]);
        assert!(unit_text(&all, "t-a@0.service").contains("After=t@0.service"));
        assert!(unit_text(&all, "t-a@.service").contains("3%i01"));
    }

    #[test]
    fn two_digit_values_that_break_the_pattern_are_misfits() {
        let renderings: Vec<_> = (8..12).map(|n| (n.to_string(), rendering(n, 3000))).collect();
        let all = instances(&renderings);
        let misfits: Vec<&str> = all.misfits.iter().map(|misfit| misfit.unit.as_str()).collect();
        assert_eq!(misfits, ["t-a@10.service", "t-a@11.service"]);
    }

    #[test]
    fn a_template_reproduces_the_text_of_each_value() {
        for (a, x, b, y) in [
            ("0", "p0 30001 0", "1", "p0 30101 1"),
            ("10", "/run/10/x1", "11", "/run/11/x1"),
            ("1", "x1y", "10", "x10y"),
            ("a", "", "b", ""),
        ] {
            let text = template_of_pair((a, x), (b, y)).unwrap_or_default();
            assert_eq!(
                (expand_instance(&text, a).as_str(), expand_instance(&text, b).as_str()),
                (x, y),
                "{text}"
            );
        }
        assert_eq!(template_of_pair(("0", "x5"), ("1", "x6")), None);
    }

    #[test]
    fn values_are_ranges_or_lists() {
        assert_eq!(values("8..10").unwrap(), ["8", "9", "10"]);
        assert_eq!(values("a,b").unwrap(), ["a", "b"]);
        for text in ["", "1", "1..0", "a,a", "a/b,c", "0..x"] {
            assert!(values(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_argument_of_a_worker_template_becomes_the_instance_name() {
        let plan = WorkerPlan {
            path: "t/w".to_owned(),
            command: vec!["w".to_owned(), "--id=${arg.id}".to_owned()],
            ..WorkerPlan::default()
        };
        let mut deviations = Vec::new();
        let instance = argument(&plan, &mut deviations);
        let mut unit = Unit::new("t-w@.service", "t/w");
        unit.set(
            Section::Service,
            "ExecStart",
            super::super::escape::command("", &instance.command),
            "",
            "",
        );
        fill(&mut unit);
        assert_eq!(
            unit.values(Section::Service, "ExecStart").collect::<Vec<_>>(),
            ["w \"--id=%I\""]
        );
        assert_eq!(deviations, []);
        let two = WorkerPlan { command: vec!["${arg.a}${arg.b}".to_owned()], ..plan };
        argument(&two, &mut deviations);
        assert_eq!(deviations.len(), 1);
    }
}
