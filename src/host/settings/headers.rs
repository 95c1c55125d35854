//! The syntax of `webhook_headers`: headers of the form `NAME: VALUE`, separated by commas.

use woodward_model::util::secrets::HIDDEN;

/// Returns the name and the value if `part`, the text between two commas, starts a header. Any
/// other part continues the value of the previous header.
pub fn split(part: &str) -> Option<(&str, &str)> {
    // `https://` is the start of a URL, not a name.
    let (name, value) = part.split_once(':').filter(|(_, value)| !value.starts_with("//"))?;
    let name = name.trim();
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    (!name.is_empty() && name.chars().all(is_in_name)).then_some((name, value.trim()))
}

/// Checks that each entry of a list is still exactly one header after the entries are joined with
/// commas. An error never quotes an entry, which may contain a secret.
#[cfg(feature = "config")]
pub(super) fn check_list(entries: &[String]) -> Result<(), String> {
    for (number, entry) in (1..).zip(entries) {
        let mut starts = entry.split(',').map(|part| split(part).is_some());
        if starts.next() != Some(true) {
            return Err(format!("entry {number} does not have the form \"NAME: VALUE\""));
        }
        if starts.any(|starts_header| starts_header) {
            return Err(format!(
                "entry {number} would be sent as two headers; a value cannot contain a comma that is followed by NAME:"
            ));
        }
    }
    Ok(())
}

/// Masks every value, because a receiver can expect its key in a header of any name.
pub(super) fn hide(text: &str) -> String {
    let headers: Vec<String> =
        text.split(',').filter_map(split).map(|(name, _)| format!("{name}: {HIDDEN}")).collect();
    if headers.is_empty() && !text.is_empty() { HIDDEN.to_owned() } else { headers.join(", ") }
}
