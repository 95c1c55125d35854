//! Writes the configuration in three formats: crmsh, a `pcs` script, and CIB XML. The output is
//! always complete, so that two versions can be compared line by line.

use std::borrow::Cow;
use std::fmt::Write;

use super::AGENT;
use super::config::{Config, Constraint, Operation, Primitive};

/// Returns input for `crm configure load update FILE`.
pub(crate) fn crm(trees: &[Config]) -> String {
    let mut out = header_comment(trees, "crm configure load update FILE");
    let pair = |(name, value): &(String, String)| format!(" {name}={}", quoted(value));

    let members = trees.iter().flat_map(|tree| &tree.members);
    for primitive in fences(trees).into_iter().chain(members) {
        let params: String = primitive.params.iter().map(pair).collect();
        let _ =
            write!(out, "primitive {} {} \\\n    params{params}", primitive.id, primitive.agent);
        for Operation { name, interval, timeout } in &primitive.operations {
            let _ = write!(out, " \\\n    op {name} interval={interval}s timeout={timeout}s");
        }
        out.push('\n');
    }

    for tree in trees {
        let group = &tree.group;
        let members: Vec<&str> = tree.members.iter().map(|member| member.id.as_str()).collect();
        let meta: String =
            tree.meta.iter().map(|(name, value)| format!(" {name}={}", quoted(value))).collect();
        let _ = writeln!(out, "group {group} {} \\\n    meta{meta}", members.join(" "));
    }

    for (group, constraint) in constraints(trees) {
        let _ = match constraint {
            Constraint::Prefers { node, score } => {
                writeln!(out, "location {group}-on-{node} {group} {score}: {node}")
            }
            Constraint::Only(nodes) => {
                writeln!(
                    out,
                    "location {group}-only {group} rule -inf: {}",
                    other_nodes_rule(nodes)
                )
            }
            Constraint::Colocation { other, apart } => {
                let (word, score) = colocation_name_and_score(*apart);
                writeln!(out, "colocation {group}-{word}-{other} {score}: {group} {other}")
            }
        };
    }
    out
}

/// The start of the `pcs` script. The script edits a copy of the configuration and pushes the
/// changes in one step, so that no resource starts before its constraints exist.
const PCS_PROLOGUE: &str = r#"set -e
before=$(mktemp) after=$(mktemp)
trap 'rm -f "$before" "$after"' EXIT
pcs cluster cib >"$before"
cat "$before" >"$after"
has() { grep -q " id=\"$1\"" "$after"; }
new() { pcs -f "$after" "$@"; }
stonith() { # ID AGENT OPTIONS
    if has "$1"; then id=$1; shift 2; new stonith update "$id" "$@"; else new stonith create "$@"; fi
}
resource() { # GROUP ID AGENT OPTIONS
    if has "$2"; then id=$2; shift 3; new resource update "$id" "$@"
    else group=$1; shift; new resource create "$@" --group "$group"; fi
}
"#;

/// Returns an idempotent shell script of `pcs` commands.
pub(crate) fn pcs(trees: &[Config]) -> String {
    let mut out = format!("#!/bin/sh\n{}{PCS_PROLOGUE}\n", header_comment(trees, "sh FILE"));
    let word = |text: &str| shlex::try_quote(text).map(Cow::into_owned).unwrap_or_default();
    let operations = |primitive: &Primitive| -> String {
        let one =
            |o: &Operation| format!(" {} interval={}s timeout={}s", o.name, o.interval, o.timeout);
        format!(" op{}", primitive.operations.iter().map(one).collect::<Vec<_>>().join(" op"))
    };
    let params = |primitive: &Primitive| -> String {
        primitive.params.iter().map(|(name, value)| format!(" {name}={}", word(value))).collect()
    };

    for fence in fences(trees) {
        let agent = fence.agent.trim_start_matches("stonith:");
        let _ = writeln!(out, "stonith {} {agent}{}{}", fence.id, params(fence), operations(fence));
    }

    for tree in trees {
        let group = &tree.group;
        for member in &tree.members {
            let id = &member.id;
            let agent = &member.agent;
            // An update keeps the parameters that it does not name, so `vars` has to be cleared
            // explicitly.
            if member.agent == AGENT && !member.params.iter().any(|(name, _)| name == "vars") {
                let _ = writeln!(
                    out,
                    "has {id}-instance_attributes-vars && new resource update {id} vars="
                );
            }
            let params = params(member);
            let operations = operations(member);
            let _ = writeln!(out, "resource {group} {id} {agent}{params}{operations}");
        }

        let meta: String =
            tree.meta.iter().map(|(name, value)| format!(" {name}={}", word(value))).collect();
        let _ = writeln!(out, "new resource meta {group}{meta}");
    }

    for (group, constraint) in constraints(trees) {
        let _ = match constraint {
            Constraint::Prefers { node, score } => {
                writeln!(
                    out,
                    "new constraint location add {group}-on-{node} {group} {node} {score}"
                )
            }
            Constraint::Only(nodes) => {
                let barred = other_nodes_rule(nodes).replace("#uname", "'#uname'");
                let _ = writeln!(out, "has {group}-only && new constraint delete {group}-only");
                writeln!(
                    out,
                    "new constraint location {group} rule constraint-id={group}-only score=-INFINITY {barred}"
                )
            }
            Constraint::Colocation { other, apart } => {
                let (word, score) =
                    if *apart { ("apart", "-INFINITY") } else { ("with", "INFINITY") };
                let id = format!("{group}-{word}-{other}");
                writeln!(
                    out,
                    "has {id} || new -- constraint colocation add {group} with {other} {score} id={id}"
                )
            }
        };
    }

    out.push_str("\npcs cluster cib-push \"$after\" diff-against=\"$before\"\n");
    out
}

/// Returns XML for `crm_verify --xml-file`, and for `cibadmin` to merge into the existing
/// configuration.
pub(crate) fn cib(trees: &[Config]) -> String {
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    // Two hyphens would end the comment.
    let notes =
        header_comment(trees, "cibadmin -M -c -o configuration -x FILE").replace("--", "- -");
    let _ = writeln!(out, "<!--\n{notes}-->");
    out.push_str("<cib crm_feature_set=\"3.0.0\" validate-with=\"pacemaker-3.0\" epoch=\"1\" num_updates=\"0\" admin_epoch=\"0\">\n");
    out.push_str("  <configuration>\n    <crm_config/>\n    <nodes/>\n    <resources>\n");

    for fence in fences(trees) {
        write_primitive(&mut out, fence, 6);
    }
    for tree in trees {
        let group = &tree.group;
        let _ = writeln!(out, "      <group id=\"{group}\">");
        let _ = writeln!(out, "        <meta_attributes id=\"{group}-meta_attributes\">");
        for (name, value) in &tree.meta {
            let value = escaped(value);
            let _ = writeln!(
                out,
                "          <nvpair id=\"{group}-meta_attributes-{name}\" name=\"{name}\" value=\"{value}\"/>"
            );
        }
        out.push_str("        </meta_attributes>\n");
        for member in &tree.members {
            write_primitive(&mut out, member, 8);
        }
        out.push_str("      </group>\n");
    }

    out.push_str("    </resources>\n    <constraints>\n");
    for (group, constraint) in constraints(trees) {
        let _ = match constraint {
            Constraint::Prefers { node, score } => writeln!(
                out,
                "      <rsc_location id=\"{group}-on-{node}\" rsc=\"{group}\" node=\"{node}\" score=\"{score}\"/>"
            ),
            Constraint::Only(nodes) => {
                let _ = writeln!(out, "      <rsc_location id=\"{group}-only\" rsc=\"{group}\">");
                let _ = writeln!(
                    out,
                    "        <rule id=\"{group}-only-rule\" score=\"-INFINITY\" boolean-op=\"and\">"
                );
                for node in nodes {
                    let id = format!("{group}-only-{node}");
                    let _ = writeln!(
                        out,
                        "          <expression id=\"{id}\" attribute=\"#uname\" operation=\"ne\" value=\"{node}\"/>"
                    );
                }
                writeln!(out, "        </rule>\n      </rsc_location>")
            }
            Constraint::Colocation { other, apart } => {
                let (word, _) = colocation_name_and_score(*apart);
                let score = if *apart { "-INFINITY" } else { "INFINITY" };
                writeln!(
                    out,
                    "      <rsc_colocation id=\"{group}-{word}-{other}\" rsc=\"{group}\" with-rsc=\"{other}\" score=\"{score}\"/>"
                )
            }
        };
    }

    out.push_str("    </constraints>\n  </configuration>\n  <status/>\n</cib>\n");
    out
}

fn write_primitive(out: &mut String, primitive: &Primitive, indent: usize) {
    let Primitive { id, agent, params, operations } = primitive;
    let blanks = " ".repeat(indent);
    let mut parts = agent.split(':');
    let class = parts.next().unwrap_or_default();
    let second = parts.next().unwrap_or_default();
    let third = parts.next();
    let kind = match third {
        Some(kind) => format!("class=\"{class}\" provider=\"{second}\" type=\"{kind}\""),
        None => format!("class=\"{class}\" type=\"{second}\""),
    };

    let _ = writeln!(out, "{blanks}<primitive id=\"{id}\" {kind}>");
    let _ = writeln!(out, "{blanks}  <instance_attributes id=\"{id}-instance_attributes\">");
    for (name, value) in params {
        let value = escaped(value);
        let _ = writeln!(
            out,
            "{blanks}    <nvpair id=\"{id}-instance_attributes-{name}\" name=\"{name}\" value=\"{value}\"/>"
        );
    }

    let _ = writeln!(out, "{blanks}  </instance_attributes>\n{blanks}  <operations>");
    for Operation { name, interval, timeout } in operations {
        let _ = writeln!(
            out,
            "{blanks}    <op id=\"{id}-{name}-{interval}s\" name=\"{name}\" interval=\"{interval}s\" timeout=\"{timeout}s\"/>"
        );
    }
    let _ = writeln!(out, "{blanks}  </operations>\n{blanks}</primitive>");
}

fn header_comment(trees: &[Config], use_by: &str) -> String {
    let names: Vec<&str> = trees.iter().map(|tree| tree.group.as_str()).collect();
    let mut out =
        format!("# {}: made by `woodward pacemaker generate`; {use_by}\n", names.join(", "));
    let mut written: Vec<&String> = Vec::new();
    for note in trees.iter().flat_map(|tree| &tree.notes) {
        if !written.contains(&note) {
            let _ = writeln!(out, "# {note}");
            written.push(note);
        }
    }
    for (group, constraint) in constraints(trees) {
        if let Constraint::Colocation { other, .. } = constraint
            && !names.contains(&other.as_str())
        {
            let _ = writeln!(
                out,
                "# {group} needs {other}, which must be configured first: `woodward pacemaker generate FILE FILE` writes both"
            );
        }
    }
    out
}

/// Returns one stonith resource per node, even if several trees name the node.
fn fences(trees: &[Config]) -> Vec<&Primitive> {
    let mut all: Vec<&Primitive> = Vec::new();
    for fence in trees.iter().flat_map(|tree| &tree.fences) {
        if !all.iter().any(|other| other.id == fence.id) {
            all.push(fence);
        }
    }
    all
}

/// Returns the constraints of all trees. They are written after all groups, because they may refer
/// to any group.
///
/// If two groups name each other, only the first colocation is returned, because Pacemaker does not
/// accept cycles.
fn constraints(trees: &[Config]) -> impl Iterator<Item = (&String, &Constraint)> {
    let all = trees
        .iter()
        .enumerate()
        .flat_map(|(n, tree)| tree.constraints.iter().map(move |one| (n, one)));
    let is_duplicate = move |n: usize, constraint: &Constraint| {
        let Constraint::Colocation { other, apart } = constraint else { return false };
        let back = Constraint::Colocation { other: trees[n].group.clone(), apart: *apart };
        trees[..n].iter().any(|tree| tree.group == *other && tree.constraints.contains(&back))
    };
    all.filter(move |(n, constraint)| !is_duplicate(*n, constraint))
        .map(|(n, constraint)| (&trees[n].group, constraint))
}

/// Returns a rule expression that is true for every node except `nodes`.
fn other_nodes_rule(nodes: &[String]) -> String {
    let all: Vec<String> = nodes.iter().map(|node| format!("#uname ne {node}")).collect();
    all.join(" and ")
}

fn colocation_name_and_score(apart: bool) -> (&'static str, &'static str) {
    if apart { ("apart", "-inf") } else { ("with", "inf") }
}

/// Quotes a value for crmsh, which splits its input like a shell.
fn quoted(value: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,+@%".contains(c);
    if !value.is_empty() && value.chars().all(plain) {
        return value.to_owned();
    }
    format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Escapes a value for a quoted XML attribute.
fn escaped(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for c in value.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\n' => out.push_str("&#10;"),
            c => out.push(c),
        }
    }
    out
}
