//! The ways in which a request to an etcd member fails, and whether it may have been applied
//! anyway.

use hyper::StatusCode;

use super::gateway::ErrorResponse;
use super::member::Member;
use crate::cluster::store::StoreError;

/// The reason why a request to a member failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberFault {
    /// Whether the member may have applied the request. If false, it certainly did not.
    pub maybe_applied: bool,
    /// Whether the member responded with a refusal, as opposed to being unreachable.
    pub refused: bool,
    /// A description of the failure.
    pub why: String,
}

impl MemberFault {
    pub(super) fn unreachable(maybe_applied: bool, why: impl Into<String>) -> MemberFault {
        MemberFault { maybe_applied, refused: false, why: why.into() }
    }

    pub(super) fn refused(maybe_applied: bool, why: impl Into<String>) -> MemberFault {
        MemberFault { maybe_applied, refused: true, why: why.into() }
    }

    /// Returns whether this fault is worth logging after `before`. An unreachable member alternates
    /// between several errors, which count as one.
    pub(super) fn differs_from(&self, before: Option<&MemberFault>) -> bool {
        before.is_none_or(|before| {
            before.refused != self.refused || (self.refused && before.why != self.why)
        })
    }

    /// Converts the fault into the error that the caller sees.
    pub(super) fn into_store_error(self, member: &Member) -> StoreError {
        let member = member.name.clone();
        let why = self.why;
        if self.refused {
            StoreError::Refused { member, why }
        } else {
            StoreError::Away { member, why }
        }
    }
}

/// A failed request: either an error response from etcd, or any other fault.
pub(super) enum RequestError {
    Etcd(ErrorResponse),
    Fault(MemberFault),
}

impl RequestError {
    pub(super) fn into_fault(self) -> MemberFault {
        match self {
            RequestError::Etcd(problem) => MemberFault {
                maybe_applied: !problem.is_definite(),
                refused: !problem.is_transient(),
                why: problem.describe(),
            },
            RequestError::Fault(fault) => fault,
        }
    }
}

pub(super) fn invalid_response(maybe_applied: bool, error: &serde_json::Error) -> MemberFault {
    MemberFault::refused(maybe_applied, format!("invalid response: {error}"))
}

pub(super) fn classify_error(status: StatusCode, body: &[u8]) -> RequestError {
    match ErrorResponse::parse(body) {
        Some(problem) if !problem.message.is_empty() => RequestError::Etcd(problem),
        _ if status == StatusCode::NOT_FOUND => RequestError::Fault(MemberFault::refused(
            false,
            "it has no /v3 gateway: etcd 3.4 or newer is needed, with --enable-grpc-gateway",
        )),
        _ => RequestError::Fault(MemberFault::refused(
            true,
            format!("it responds with {status}{}", describe_plain_body(body)),
        )),
    }
}

/// Formats the first line of a response that is not JSON, with advice if a remedy is known. Such
/// responses come from etcd's HTTP server or from a proxy in front of it.
fn describe_plain_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let Some(line) =
        text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('<'))
    else {
        return String::new();
    };
    let line: String = line.chars().take(200).flat_map(char::escape_debug).collect();
    let help = if line.contains("CommonName") {
        " (when etcd_user is set, the client certificate must have no common name; create one with openssl req -subj /O=woodward)"
    } else {
        ""
    };
    format!(": {line}{help}")
}
