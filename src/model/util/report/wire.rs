//! The form of a [`Failure`] in JSON.

use serde::{Deserialize, Serialize};

use super::{Code, Failure};

/// An error on the wire. It is the body of every unsuccessful response of the API.
///
/// Only the commands for other hosts keep this form, because a command on another host may exit with
/// any status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ApiError {
    /// The message, in the form `cannot …: …`.
    pub error: String,
    /// What the user can do about it.
    pub hint: Option<String>,
    /// The exit code. A daemon sends 1, 64, 69, 75, 77 or 78.
    pub code: u8,
    /// All matching paths, if the PATH argument was ambiguous.
    pub paths: Vec<String>,
    /// Why the connection to another host has failed, if that is the problem. `error` then names
    /// that host.
    #[serde(skip)]
    pub connection: Option<Box<str>>,
}

impl ApiError {
    /// Creates the error of a command that has exited with the status `code`.
    pub fn new(code: u8, error: impl Into<String>) -> ApiError {
        ApiError { error: error.into(), hint: None, code, paths: Vec::new(), connection: None }
    }

    /// Creates the error of a connection to another host. `what` is a phrase such as
    /// `cannot reach gas01`.
    pub fn of_connection(code: Code, what: &str, why: &str) -> ApiError {
        ApiError {
            connection: Some(why.into()),
            ..ApiError::with_code(code, format!("{what}: {why}"))
        }
    }

    /// Creates an error without a hint.
    pub fn with_code(code: Code, error: impl Into<String>) -> ApiError {
        ApiError::new(code.number(), error)
    }

    /// Adds a hint.
    pub fn hint(self, hint: impl Into<String>) -> ApiError {
        ApiError { hint: Some(hint.into()), ..self }
    }
}

impl From<ApiError> for Failure {
    fn from(ApiError { error, hint, code, paths, .. }: ApiError) -> Failure {
        Failure { code: Code::of_failure(code), message: error, hint, paths }
    }
}

impl From<Failure> for ApiError {
    fn from(Failure { code, message, hint, paths }: Failure) -> ApiError {
        ApiError { hint, paths, ..ApiError::with_code(code, message) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_the_keys_of_release_0_10() {
        let json = r#"{"error":"a is ambiguous","hint":null,"code":64,"paths":["t/a","u/a"]}"#;
        let paths = vec!["t/a".to_owned(), "u/a".to_owned()];
        let failure = Failure { paths, ..Failure::usage("a is ambiguous") };

        assert_eq!(serde_json::to_string(&failure).unwrap(), json);
        assert_eq!(serde_json::from_str::<Failure>(json).unwrap(), failure);
    }
}
