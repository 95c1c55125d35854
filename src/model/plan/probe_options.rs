//! The settings of probes and health checks that are not part of [`Probe`] and
//! [`Health`](super::Health). Programs construct those two types, so they cannot gain fields.

use std::path::PathBuf;
use std::time::Duration;

use super::{Probe, WorkerPlan};
use crate::util::secrets::is_secret_header;

/// Further settings of a service's readiness probe and health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeOptions {
    /// The HTTP options of the readiness probe.
    pub ready: HttpOptions,
    /// The HTTP options of the health check.
    pub health: HttpOptions,
    /// The interval from the start of a failed health check to the start of the next one.
    pub retry_every: Option<Duration>,
    /// Whether an unhealthy service is only reported, and not restarted.
    pub reports_only: bool,
    pub memory: Option<MemoryMark>,
    /// The CORBA operation that the readiness probe calls.
    pub ready_operation: Option<String>,
    /// The CORBA operation that the health check calls.
    pub health_operation: Option<String>,
}

/// A probe together with the settings that the released [`Probe`] cannot hold. Probes are run,
/// described and rendered in this form.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ConfiguredProbe<'a> {
    pub kind: &'a Probe,
    pub http: &'a HttpOptions,
    /// The operation that a `corbaloc` probe calls, or `None` if it only locates the object.
    pub operation: Option<&'a str>,
}

/// The memory use above which a service is unhealthy. It is checked independently of the probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryMark {
    pub bytes: u64,
    /// The interval between readings.
    pub every: Duration,
    /// The number of consecutive readings above the mark that make the service unhealthy.
    pub misses: u32,
    /// The delay between readiness and the first interval.
    pub start_after: Duration,
}

/// The request headers and the TLS settings of an `http` probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpOptions {
    /// The request headers, as names and values.
    pub headers: Vec<(String, String)>,
    /// The CA certificates to trust, or `None` for those of the system.
    pub ca_file: Option<PathBuf>,
    /// Whether any server certificate is accepted.
    pub skip_verify: bool,
}

impl ProbeOptions {
    /// Adds its settings to the readiness probe.
    pub fn for_ready<'a>(&'a self, kind: &'a Probe) -> ConfiguredProbe<'a> {
        ConfiguredProbe { kind, http: &self.ready, operation: self.ready_operation.as_deref() }
    }

    /// Adds its settings to the probe of the health check.
    pub fn for_health<'a>(&'a self, kind: &'a Probe) -> ConfiguredProbe<'a> {
        ConfiguredProbe { kind, http: &self.health, operation: self.health_operation.as_deref() }
    }

    /// Gives the health check the settings of the readiness probe, which it repeats.
    pub(crate) fn repeat_ready_as_health(&mut self) {
        self.health = self.ready.clone();
        self.health_operation = self.ready_operation.clone();
    }

    /// Returns the value for [`WorkerPlan::probe_options`], which takes no memory if no option is
    /// set.
    pub(crate) fn boxed(self) -> Option<Box<ProbeOptions>> {
        (self != ProbeOptions::default()).then(|| Box::new(self))
    }

    /// Describes the memory mark and what a failed check leads to. Returns `None` if both are at
    /// their defaults.
    pub fn describe_action(&self) -> Option<String> {
        let mark = self.memory.map(|mark| crate::util::values::quantities::show_size(mark.bytes));
        match (mark, self.reports_only) {
            (None, false) => None,
            (None, true) => Some("only reported".to_owned()),
            (Some(mark), true) => Some(format!("only reported, also above {mark} of memory")),
            (Some(mark), false) => Some(format!("orderly restart above {mark} of memory")),
        }
    }

    /// Returns whether the health checks that run with both options are the same.
    pub fn has_same_health(&self, other: &ProbeOptions) -> bool {
        self.health == other.health
            && self.health_operation == other.health_operation
            && self.retry_every == other.retry_every
    }
}

impl WorkerPlan {
    /// Returns the readiness probe with its settings.
    #[doc(hidden)]
    pub fn ready_probe(&self) -> Option<ConfiguredProbe<'_>> {
        self.ready.as_ref().map(|kind| self.probing().for_ready(kind))
    }

    /// Returns the options of the probes, or the defaults if the service has none.
    #[doc(hidden)]
    pub fn probing(&self) -> &ProbeOptions {
        const PLAIN: HttpOptions =
            HttpOptions { headers: Vec::new(), ca_file: None, skip_verify: false };
        static DEFAULTS: ProbeOptions = ProbeOptions {
            ready: PLAIN,
            health: PLAIN,
            retry_every: None,
            reports_only: false,
            memory: None,
            ready_operation: None,
            health_operation: None,
        };
        self.probe_options.as_deref().unwrap_or(&DEFAULTS)
    }
}

impl HttpOptions {
    /// Returns the value of a request header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// Checks every header with [`check_header`].
    pub fn check_headers(&self) -> Result<(), String> {
        self.headers.iter().try_for_each(|(name, value)| check_header(name, value))
    }
}

impl ConfiguredProbe<'_> {
    /// Describes the options for `status`, as in ` (header Authorization; CA file /ca.pem)`. The
    /// values of secret headers are left out.
    pub fn describe_options(&self) -> String {
        let headers = self.http.headers.iter().map(|(name, value)| {
            if is_secret_header(name) {
                format!("header {name}")
            } else {
                format!("header {name}: {value}")
            }
        });
        let ca_file = self.http.ca_file.iter().map(|file| format!("CA file {}", file.display()));
        let unverified = self.http.skip_verify.then(|| "certificate not verified".to_owned());
        let operation = self.operation.iter().map(|name| format!("calls {name}"));
        let parts: Vec<String> =
            headers.chain(ca_file).chain(unverified).chain(operation).collect();
        if parts.is_empty() { String::new() } else { format!(" ({})", parts.join("; ")) }
    }
}

/// Checks that a probe can send a header as it is. The error quotes neither the value nor an
/// invalid name, because either may contain a secret.
pub fn check_header(name: &str, value: &str) -> Result<(), String> {
    let is = |other: &str| name.eq_ignore_ascii_case(other);
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    if name.is_empty() || !name.chars().all(is_in_name) {
        return Err(
            "a header name can contain only letters, digits and punctuation such as - and _"
                .to_owned(),
        );
    }
    let why = if value.contains(|c: char| c.is_control() && c != '\t') {
        "its value contains a line break or another control character"
    } else if is("connection") || is("content-length") || is("transfer-encoding") {
        "a probe has no body and closes its connection"
    } else if is("host") && (value.is_empty() || value.contains([' ', '\t', '/', '@'])) {
        "its value must be a host name with an optional port"
    } else {
        return Ok(());
    };
    Err(format!("cannot send the header {name}: {why}"))
}
