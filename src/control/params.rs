//! Parses the query string of a request strictly: unknown names and invalid values are errors.

use super::message::ApiError;
use crate::util::report::Code;

/// The query parameters that have not been consumed yet, in their original order.
#[derive(Debug)]
pub(super) struct Params {
    pairs: Vec<(String, String)>,
    /// Whether the request has the header [`KEEP_WAITING`].
    pub keeps_waiting: bool,
}

/// The header with which a client asks that its disconnect should not cancel a wait for busy
/// services. Unlike a query parameter, it is ignored by earlier daemons.
pub(super) const KEEP_WAITING: &str = "woodward-keep-waiting";

#[cfg(feature = "full")]
impl<S: Send + Sync> axum::extract::FromRequestParts<S> for Params {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(
        parts: &mut http::request::Parts,
        _: &S,
    ) -> Result<Params, Self::Rejection> {
        let keeps_waiting = parts.headers.get(KEEP_WAITING).is_some_and(|value| value == "true");
        Ok(Params { keeps_waiting, ..Params::parse(parts.uri.query().unwrap_or_default()) })
    }
}

impl Params {
    /// Decodes a query string.
    pub(super) fn parse(query: &str) -> Params {
        Params {
            pairs: form_urlencoded::parse(query.as_bytes()).into_owned().collect(),
            keeps_waiting: false,
        }
    }

    /// Returns the names and values that have not been consumed.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Removes the parameter `name` and returns its value, unless it is missing or empty.
    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        let at = self.pairs.iter().position(|(n, _)| n == name)?;
        Some(self.pairs.remove(at).1).filter(|value| !value.is_empty())
    }

    /// Like [`Params::take`], but fails if the parameter is missing or empty.
    pub(super) fn required(&mut self, name: &str) -> Result<String, ApiError> {
        self.take(name).ok_or_else(|| {
            ApiError::with_code(
                Code::Usage,
                format!("invalid request: `{name}=` is missing in the query"),
            )
        })
    }

    /// Removes the parameter `name` and converts it with `parse`. `wanted` describes a valid value
    /// in the error message.
    pub(super) fn parsed<T>(
        &mut self,
        name: &str,
        wanted: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        match parse(&value) {
            Some(parsed) => Ok(Some(parsed)),
            None => Err(ApiError::with_code(
                Code::Usage,
                format!("cannot read {name}={value}: expected {wanted}"),
            )),
        }
    }

    /// Removes the ID that the client has chosen for its wait for busy services.
    pub(super) fn take_wait_id(&mut self) -> Result<Option<String>, ApiError> {
        self.parsed("wait_id", "8 hexadecimal digits", |text| {
            (text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit()))
                .then(|| text.to_owned())
        })
    }

    /// Removes a comma-separated list, each of whose items must be valid. Unlike in
    /// [`Params::parsed`], an empty value is an error, so that a precondition is not dropped
    /// because a script's variable was empty.
    pub(super) fn take_list(
        &mut self,
        name: &str,
        wanted: &str,
        is_valid: fn(&str) -> bool,
    ) -> Result<Vec<String>, ApiError> {
        let Some(at) = self.pairs.iter().position(|(n, _)| n == name) else {
            return Ok(Vec::new());
        };
        let (_, value) = self.pairs.remove(at);
        if value.split(',').all(is_valid) {
            Ok(value.split(',').map(str::to_owned).collect())
        } else {
            Err(ApiError::with_code(
                Code::Usage,
                format!("cannot read {name}={value}: expected {wanted}"),
            ))
        }
    }

    /// Removes a boolean parameter. It is true if given without a value, and false if missing.
    pub(super) fn flag(&mut self, name: &str) -> Result<bool, ApiError> {
        Ok(self.optional_flag(name)?.unwrap_or(false))
    }

    /// Like [`Params::flag`], but returns `None` if the parameter is missing.
    pub(super) fn optional_flag(&mut self, name: &str) -> Result<Option<bool>, ApiError> {
        let Some(at) = self.pairs.iter().position(|(n, _)| n == name) else { return Ok(None) };
        match self.pairs.remove(at).1.as_str() {
            "" | "1" | "true" => Ok(Some(true)),
            "0" | "false" => Ok(Some(false)),
            other => Err(ApiError::with_code(
                Code::Usage,
                format!("cannot read {name}={other}: expected true or false"),
            )),
        }
    }

    /// Removes all parameters of the form `PREFIX.name=value`, and returns their names and values.
    pub(super) fn take_prefixed(&mut self, prefix: &str) -> Vec<(String, String)> {
        let mut found = Vec::new();
        self.pairs.retain(|(name, value)| {
            match name.strip_prefix(prefix).and_then(|n| n.strip_prefix('.')) {
                Some(name) => {
                    found.push((name.to_owned(), value.clone()));
                    false
                }
                None => true,
            }
        });
        found
    }

    /// Fails if any parameter was not consumed. `by` is exempt, because a client that acts for an
    /// operator adds it to every request that changes something.
    pub(super) fn finish(self) -> Result<(), ApiError> {
        match self.pairs.iter().find(|(name, _)| name != "by") {
            None => Ok(()),
            Some((name, _)) => Err(ApiError::with_code(
                Code::Usage,
                format!("invalid request: unknown `{name}=` in the query"),
            )),
        }
    }
}
