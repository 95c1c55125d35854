//! Passes the options of a probe to `woodward ready` in a unit.
//!
//! Every user can read a command line, so each header is in an environment variable, as
//! `NAME: VALUE`. The name of the variable ends in `_SECRET` unless the header is known to be
//! public. That makes the unit file private and masks the value wherever woodward shows the unit.

use woodward_model::plan::WorkerPlan;
use woodward_model::plan::probe_options::HttpOptions;
use woodward_model::util::secrets::is_secret_header;
use woodward_model::util::sort::StableSort;

use super::{Deviates, Deviation, Section, Unit, escape};

/// The start of the names of the variables, for the readiness probe and for the health check.
const READY_PREFIX: &str = "WOODWARD_READY_HEADER_";
const HEALTH_PREFIX: &str = "WOODWARD_HEALTH_HEADER_";

/// Returns the name of the variable for each header.
fn variables(prefix: &str, options: &HttpOptions) -> Vec<String> {
    let ending = |name: &str| if is_secret_header(name) { "_SECRET" } else { "" };
    (1..)
        .zip(&options.headers)
        .map(|(n, (name, _))| format!("{prefix}{n}{}", ending(name)))
        .collect()
}

/// Returns the `woodward ready` arguments. `of` is the prefix of each option name: empty or
/// `health-`.
pub(super) fn arguments(of: &str, options: &HttpOptions) -> Vec<String> {
    let variables = variables(if of.is_empty() { READY_PREFIX } else { HEALTH_PREFIX }, options);
    let mut words: Vec<String> =
        variables.iter().map(|name| format!("--{of}header-from={name}")).collect();
    if let Some(file) = &options.ca_file {
        words.push(format!("--{of}ca-file={}", file.display()));
    }
    if options.skip_verify {
        words.push(format!("--{of}insecure-skip-verify"));
    }
    words
}

/// Adds the variables with the headers of a worker's probes.
pub(super) fn add_headers(unit: &mut Unit, plan: &WorkerPlan, deviates: &mut Vec<Deviates>) {
    let probing = plan.probing();
    for (key, prefix, options) in [
        ("ready.headers", READY_PREFIX, &probing.ready),
        ("health.headers", HEALTH_PREFIX, &probing.health),
    ] {
        for (variable, (name, value)) in variables(prefix, options).iter().zip(&options.headers) {
            let rule = "a request header of the probe, which must not appear on a command line";
            unit.set(
                Section::Service,
                "Environment",
                escape::word(&format!("{variable}={name}: {value}")),
                key,
                rule,
            );
        }
    }

    let headers = probing.ready.headers.iter().chain(&probing.health.headers);
    let mut secret: Vec<&str> =
        headers.map(|(name, _)| name.as_str()).filter(|name| is_secret_header(name)).collect();
    secret.stable_sort();
    secret.dedup();
    if !secret.is_empty() {
        let text = format!(
            "the probe headers {} are copied into the unit's environment, which every user can read with `systemctl show`",
            secret.join(", ")
        );
        deviates.push(Deviates {
            deviation: Deviation::SecretInUnit,
            path: plan.path.clone(),
            text,
        });
    }
}

/// Removes the variables with headers from a unit's environment, and returns the tree keys that
/// they stand for.
pub(super) fn take_headers(environment: &mut Vec<(String, String)>) -> Vec<(&'static str, String)> {
    let mut keys = Vec::new();
    for (key, prefix) in [("ready.headers", READY_PREFIX), ("health.headers", HEALTH_PREFIX)] {
        let taken: Vec<_> =
            environment.extract_if(.., |(name, _)| name.starts_with(prefix)).collect();
        if !taken.is_empty() {
            let headers = taken.iter().filter_map(|(_, header)| header.split_once(':'));
            let headers = headers.map(|(name, value)| {
                (name, woodward_model::tree::syntax::write::string(value.trim()))
            });
            keys.push((key, woodward_model::tree::syntax::write::table(headers)));
        }
    }
    keys
}
