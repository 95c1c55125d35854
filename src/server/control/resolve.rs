//! Resolves a PATH argument. It is either a full path, or a unique suffix of one in whole
//! components.

use woodward_model::plan::ChildPath;

/// Returns all paths that `asked` matches. An exact match wins over paths that merely end with it.
pub fn candidates<'a>(asked: &str, paths: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
    let asked = asked.trim_matches('/');
    let mut found = Vec::new();
    for path in paths {
        if path == asked {
            return vec![path];
        }
        if ends_with(path, asked) {
            found.push(path);
        }
    }
    found
}

/// Returns whether the last components of `path` are `end`.
pub fn ends_with(path: &str, end: &str) -> bool {
    path.strip_suffix(end).is_some_and(|front| front.is_empty() || front.ends_with('/'))
        && !end.is_empty()
}

/// Formats paths for an error message, one per line. Only the first ten are listed.
pub fn listed<T: AsRef<str>>(paths: &[T]) -> String {
    const MAX_SHOWN: usize = 10;
    let mut text: String =
        paths.iter().take(MAX_SHOWN).map(|path| format!("\n  {}", path.as_ref())).collect();
    if paths.len() > MAX_SHOWN {
        text.push_str(&format!("\n  and {} more", paths.len() - MAX_SHOWN));
    }
    text
}

/// Returns our form of a name as systemd or supervisord write it, such as `web.service` or
/// `group:web`.
pub(crate) fn from_foreign(asked: &str) -> Option<String> {
    let name = [".service", ".target", ":*", ":"].iter().find_map(|end| asked.strip_suffix(end));
    Some(name.unwrap_or(asked).replace(':', "/")).filter(|path| path != asked && !path.is_empty())
}

/// Returns the path whose last component is most similar to that of `asked`, for a hint. Returns
/// `None` if none is close.
pub fn nearest<'a>(asked: &str, paths: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let last = |path: &'a str| ChildPath::new(path).id();
    let wanted = ChildPath::new(asked).id();
    let (distance, path) = paths
        .into_iter()
        .map(|path| (strsim::osa_distance(wanted, last(path)), path))
        .min_by_key(|(distance, _)| *distance)?;
    (distance <= 1 + wanted.chars().count() / 4).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATHS: &[&str] = &[
        "acs",
        "acs/logging",
        "acs/logging/channel",
        "acs/logging/logger",
        "acs/x/logger",
        "acs/web/acs",
    ];

    fn check(asked: &str, expected: &[&str]) {
        assert_eq!(candidates(asked, PATHS.iter().copied()), expected, "{asked}");
    }

    #[test]
    fn a_path_matches_in_full_or_by_suffix() {
        check("acs/logging/channel", &["acs/logging/channel"]);
        check("channel", &["acs/logging/channel"]);
        check("x/logger", &["acs/x/logger"]);
        check("logger", &["acs/logging/logger", "acs/x/logger"]);
        check("acs", &["acs"]);
        check("acs/", &["acs"]);
    }

    #[test]
    fn only_whole_components_match() {
        check("hannel", &[]);
        check("ging/channel", &[]);
        check("", &[]);
        check("acs/logging/chann", &[]);
    }

    #[test]
    fn a_long_list_is_truncated() {
        assert_eq!(listed(&["a", "b"]), "\n  a\n  b");
        assert!(listed(&["a"; 25]).ends_with("\n  a\n  and 15 more"));
    }

    #[test]
    fn a_similar_path_is_suggested() {
        assert_eq!(nearest("chanel", PATHS.iter().copied()), Some("acs/logging/channel"));
        assert_eq!(nearest("acs/wbe", ["acs/web"].into_iter()), Some("acs/web"));
        assert_eq!(nearest("completely", PATHS.iter().copied()), None);
    }
}
