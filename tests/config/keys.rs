//! Checks the row of each service key against what woodward does with the key's sample, so that a
//! new key cannot be left half done. [`super::apply_keys`] checks the column for an apply, and a
//! unit test in `src/formats/units/service` checks the unit lines.

use woodward::internal::tree::{self, Options, Plan, Probe};

use super::key_table::samples::{self, Change};
use super::key_table::{self, Container, Role, Unit};
use crate::support::bed::Bed;

/// Reads a tree as if it were in the directory of `bed`. The error has all messages.
fn load(bed: &Bed, text: &str) -> Result<Plan, String> {
    let environment = [("PATH".to_owned(), "/usr/bin:/bin".to_owned())].into();
    let options = Options { environment, ..Options::default() };
    bed.write("env", "A=1\n");
    let loaded = tree::load(&bed.write("tree.toml", text), &options);
    loaded
        .map(|(plan, _)| plan)
        .map_err(|errors| errors.iter().map(|error| format!("{error}\n")).collect())
}

/// Returns everything that is planned for a service with these lines, as text.
fn planned(bed: &Bed, lines: &str) -> Result<String, String> {
    load(bed, &samples::tree(lines)).map(|plan| format!("{:?}", (plan.tree, plan.workers)))
}

/// Fails with every key for which `check` returns a complaint.
fn check_each_key(check: impl Fn(&Bed, &Change) -> Result<(), String>) {
    let bed = Bed::new();
    let complaint =
        |change: Change| check(&bed, &change).err().map(|why| format!("{}: {why}", change.key));
    let wrong: Vec<String> = samples::changes().into_iter().filter_map(complaint).collect();
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

fn require(condition: bool, complaint: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(complaint.to_owned()) }
}

#[test]
fn every_key_of_a_service_has_a_meaning_and_changes_the_plan() {
    for key in key_table::AT_WORKER.iter().copied().flatten() {
        assert!(key.meaning.is_some(), "the row of `{}` needs `means`", key.name);
    }
    check_each_key(|bed, Change { before, after, .. }| {
        require(planned(bed, before)? != planned(bed, after)?, "nothing reads it")
    });
}

#[test]
fn every_key_means_with_unit_what_its_row_says() {
    check_each_key(|bed, Change { key, before, after }| {
        // `ready.notify` is the default for a unit.
        if ["unit", "ready.notify"].contains(&key.to_string().as_str()) {
            return Ok(());
        }
        let with_unit = |lines: &str| planned(bed, &format!("{lines}unit = 'x.service'\n"));
        match key.meaning.unit {
            Unit::Allowed => {
                require(with_unit(before)? != with_unit(after)?, "it is silently ignored")
            }
            _ => require(with_unit(after).is_err(), "it is not refused"),
        }
    });
}

/// Returns the commands in a plan that run woodward's container wrapper.
fn wrapper_commands(planned: &str) -> Vec<&str> {
    planned
        .split("[\"/proc/self/exe\"")
        .skip(1)
        .filter_map(|rest| rest.split("\"]").next())
        .collect()
}

#[test]
fn every_key_means_with_container_what_its_row_says() {
    check_each_key(|bed, Change { key, before, after }| {
        let with = |engine: &str, lines: &str| {
            planned(
                bed,
                &format!("{lines}container = {{ image = 'absent', engine = '{engine}' }}\n"),
            )
        };
        match key.meaning.container {
            Container::Configures => Ok(()),
            Container::Refused(_) | Container::Conflicts => {
                require(with("podman", after).is_err(), "it is not refused")
            }
            meaning @ (Container::OnHost | Container::Inside | Container::NotDocker) => {
                let is_refused = with("docker", after).is_err();
                require(
                    is_refused == (meaning == Container::NotDocker),
                    "its row is wrong about docker",
                )?;
                let (before, after) = (with("podman", before)?, with("podman", after)?);
                require(before != after, "it is silently ignored")?;
                let is_passed_on = wrapper_commands(&before) != wrapper_commands(&after);
                match meaning {
                    Container::Inside => {
                        require(is_passed_on, "plan/container.rs does not pass it on")
                    }
                    _ => require(
                        !(is_passed_on && key.key.kind.is_command()),
                        "it runs in the container",
                    ),
                }
            }
        }
    });
}

#[test]
fn every_text_in_a_template_gets_the_arguments_of_its_instance() {
    /// The keys that all instances share, and in which `${arg.NAME}` stays as it is written.
    const SHARED: [&str; 4] = ["description", "runbook", "listen.name", "pass_environment"];
    check_each_key(|bed, Change { key, .. }| {
        let Some((start, end)) = samples::value(*key).rsplit_once('\'') else { return Ok(()) };
        let service = samples::service(&samples::lines(*key, &format!("{start}${{arg.x}}'{end}")));
        // A key that refuses arguments cannot be left with a placeholder.
        let Ok(plan) =
            load(bed, &format!("id = 't'\nstrategy = 'simple_one_for_one'\n[template]\n{service}"))
        else {
            return require(!key.key.kind.is_command(), "a command must accept arguments");
        };
        if SHARED.contains(&key.to_string().as_str()) {
            return Ok(());
        }
        let mut instance = tree::instantiate(&plan.workers[0], &[("x".to_owned(), "1".to_owned())])
            .map_err(|why| format!("add it to plan/instance.rs ({why})"))?;
        // The wrapper's command has the values that run.
        instance.container = None;
        require(!format!("{instance:?}").contains("${arg."), "add it to plan/instance.rs")
    });
}

#[test]
fn every_probe_has_the_role_that_it_plays() {
    check_each_key(|bed, Change { key, before, after }| {
        let probe = |lines: &str| -> Result<Option<Probe>, String> {
            Ok(load(bed, &samples::tree(lines))?.workers.pop().and_then(|worker| worker.ready))
        };
        let is_probe = key_table::is_probe(key.key.name);
        match key.table.map(|table| table.name) {
            Some("ready") if !["service", "device"].contains(&key.key.name) => {
                let added = probe(after)?.filter(|_| probe(before) == Ok(None));
                require(
                    added.is_some() == is_probe,
                    "its role is wrong about whether it is a probe",
                )?;
                let repeats = added.is_some_and(|probe| probe.repeats());
                require(
                    repeats == (key.key.role == Role::Repeatable),
                    "its role contradicts Probe::repeats",
                )
            }
            Some("health") => require(
                key.key.role == key_table::role(key.key.name),
                "it has another role in `ready`",
            ),
            _ => Ok(()),
        }
    });
}
