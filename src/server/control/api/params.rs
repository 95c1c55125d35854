//! Reads and writes the parameters of a request. Reading is strict: unknown names and invalid
//! values are errors.

use std::str::FromStr;
use std::time::Duration;

use woodward_model::util::report::Failure;
use woodward_model::util::values::quantities::duration;

/// The parameters of one request, on their way from a URL into its fields or from its fields into a
/// URL. Each method does that for one field. A parameter that has its default is not written.
#[derive(Debug)]
pub struct Params {
    is_writing: bool,
    /// The variable end of the address.
    argument: String,
    /// The query parameters that have not been read yet, or have been written, in their order.
    pairs: Vec<(String, String)>,
}

fn usage(message: String) -> Failure {
    Failure::usage(message)
}

fn invalid(name: &str, value: &str, expected: &str) -> Failure {
    usage(format!("cannot read {name}={value}: expected {expected}"))
}

impl Params {
    /// Decodes a query string, for reading.
    pub(crate) fn parse(argument: &str, query: &str) -> Params {
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Params { is_writing: false, argument: argument.to_owned(), pairs }
    }

    pub(super) fn for_writing() -> Params {
        Params { is_writing: true, argument: String::new(), pairs: Vec::new() }
    }

    /// Returns the names and values that have not been read.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    fn take(&mut self, name: &str) -> Option<String> {
        let at = self.pairs.iter().position(|(own, _)| own == name)?;
        Some(self.pairs.remove(at).1)
    }

    fn put(&mut self, name: &str, value: Option<String>) {
        if let Some(value) = value {
            self.pairs.push((name.to_owned(), value));
        }
    }

    /// Declares the variable end of the address.
    pub(super) fn argument(&mut self, field: &mut String) {
        if self.is_writing {
            self.argument.clone_from(field);
        } else {
            field.clone_from(&self.argument);
        }
    }

    /// Declares a text that may be missing. An empty value counts as missing.
    pub(super) fn optional(&mut self, name: &str, field: &mut Option<String>) {
        if self.is_writing {
            self.put(name, field.clone());
        } else {
            *field = self.take(name).filter(|value| !value.is_empty());
        }
    }

    /// Declares a text that is empty if it is missing.
    pub(super) fn text(&mut self, name: &str, field: &mut String) {
        if !self.is_writing {
            *field = self.take(name).unwrap_or_default();
        } else if !field.is_empty() {
            self.put(name, Some(field.clone()));
        }
    }

    /// Declares a text that must not be missing or empty.
    pub(super) fn required(&mut self, name: &str, field: &mut String) -> Result<(), Failure> {
        self.text(name, field);
        if field.is_empty() && !self.is_writing {
            return Err(usage(format!("invalid request: `{name}=` is missing in the query")));
        }
        Ok(())
    }

    /// Declares a comma-separated list of paths. Empty items are left out.
    pub(super) fn paths(&mut self, name: &str, field: &mut Vec<String>) {
        let mut list = field.join(",");
        self.text(name, &mut list);
        *field = list.split(',').filter(|path| !path.is_empty()).map(str::to_owned).collect();
    }

    /// Declares a value that `parse` reads and `show` writes. `expected` describes a valid one in
    /// the error message.
    pub(super) fn value<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
        show: fn(&T) -> String,
        field: &mut Option<T>,
    ) -> Result<(), Failure> {
        let mut text = field.as_ref().map(show);
        self.optional(name, &mut text);
        if let Some(text) = text
            && !self.is_writing
        {
            *field = Some(parse(&text).ok_or_else(|| invalid(name, &text, expected))?);
        }
        Ok(())
    }

    pub(super) fn number<T: FromStr + ToString>(
        &mut self,
        name: &str,
        expected: &str,
        field: &mut Option<T>,
    ) -> Result<(), Failure> {
        self.value(name, expected, |text| text.parse().ok(), T::to_string, field)
    }

    /// Declares a time in milliseconds since the Unix epoch.
    pub(super) fn timestamp(&mut self, name: &str, field: &mut Option<u64>) -> Result<(), Failure> {
        self.number(name, "milliseconds since 1970", field)
    }

    pub(super) fn duration(
        &mut self,
        name: &str,
        expected: &str,
        field: &mut Option<Duration>,
    ) -> Result<(), Failure> {
        let show = |time: &Duration| format!("{}ms", time.as_millis());
        self.value(name, expected, |text| duration(text).ok(), show, field)
    }

    /// Declares a text that has a certain form.
    pub(super) fn checked(
        &mut self,
        name: &str,
        expected: &str,
        is_valid: fn(&str) -> bool,
        field: &mut Option<String>,
    ) -> Result<(), Failure> {
        let parse = |text: &str| is_valid(text).then(|| text.to_owned());
        self.value(name, expected, parse, String::clone, field)
    }

    /// Declares a comma-separated list, each of whose items must be valid. Unlike in
    /// [`Params::value`], an empty value is an error, so that a precondition is not dropped because
    /// a script's variable was empty.
    pub(super) fn list(
        &mut self,
        name: &str,
        expected: &str,
        is_valid: fn(&str) -> bool,
        field: &mut Vec<String>,
    ) -> Result<(), Failure> {
        if self.is_writing {
            self.put(name, (!field.is_empty()).then(|| field.join(",")));
        } else if let Some(value) = self.take(name) {
            if !value.split(',').all(is_valid) {
                return Err(invalid(name, &value, expected));
            }
            *field = value.split(',').map(str::to_owned).collect();
        }
        Ok(())
    }

    /// Declares a boolean. It is true if given without a value, and false if missing.
    pub(super) fn flag(&mut self, name: &str, field: &mut bool) -> Result<(), Failure> {
        let mut given = field.then_some(true);
        self.optional_flag(name, &mut given)?;
        *field = given.unwrap_or(false);
        Ok(())
    }

    /// Like [`Params::flag`], for a boolean that is `None` if it is missing.
    pub(super) fn optional_flag(
        &mut self,
        name: &str,
        field: &mut Option<bool>,
    ) -> Result<(), Failure> {
        if self.is_writing {
            self.put(name, field.map(|value| value.to_string()));
            return Ok(());
        }

        *field = match self.take(name).as_deref() {
            None => None,
            Some("" | "1" | "true") => Some(true),
            Some("0" | "false") => Some(false),
            Some(other) => return Err(invalid(name, other, "true or false")),
        };
        Ok(())
    }

    /// Declares any number of parameters of the form `PREFIX.name=value`.
    pub(super) fn prefixed(&mut self, prefix: &str, field: &mut Vec<(String, String)>) {
        if self.is_writing {
            for (name, value) in field {
                self.pairs.push((format!("{prefix}.{name}"), value.clone()));
            }
            return;
        }

        for (name, value) in std::mem::take(&mut self.pairs) {
            match name.strip_prefix(prefix).and_then(|rest| rest.strip_prefix('.')) {
                Some(name) => field.push((name.to_owned(), value)),
                None => self.pairs.push((name, value)),
            }
        }
    }

    /// Fails if any parameter has not been read. `by` is exempt, because a client that acts for an
    /// operator adds it to every request that changes something.
    pub(super) fn finish(self) -> Result<(), Failure> {
        match self.pairs.iter().find(|(name, _)| name != "by") {
            None => Ok(()),
            Some((name, _)) => {
                Err(usage(format!("invalid request: unknown `{name}=` in the query")))
            }
        }
    }

    /// Returns what has been written, behind the fixed part of an address.
    pub(super) fn into_uri(self, address: &str) -> String {
        let mut uri = if self.argument.is_empty() {
            address.trim_end_matches('/').to_owned()
        } else {
            format!("{address}{}", encode(&self.argument))
        };

        for (at, (name, value)) in self.pairs.iter().enumerate() {
            uri.push(if at == 0 { '?' } else { '&' });
            uri.extend([&encode(name), "=", &encode(value)]);
        }
        uri
    }
}

/// Percent-encodes `text` for use in a URL. The characters that are common in paths stay as they
/// are.
pub fn encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_./:@,".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}
