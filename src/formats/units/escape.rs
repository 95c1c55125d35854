//! Escapes text so that systemd reads it back unchanged. See `systemd.syntax(7)`,
//! `systemd.service(5)` and `systemd-escape(1)`.
//!
//! | kind of value | function |
//! |---|---|
//! | text up to the end of the line (`Description=`, a path) | [`text`], [`specifiers`] |
//! | space-separated words (`Environment=`, `ReadOnlyPaths=`) | [`word`] |
//! | a command line | [`command`] |
//! | a URL (`Documentation=`) | [`address`] |
//! | colon-separated directories (`ExecSearchPath=`) | [`colons`] |
//! | a word in an `sh -c` script | [`shell`] |
//!
//! Text that cannot be escaped (a NUL, a path with a newline, a line over 1 MiB) is passed through.
//! [`super::refuse()`] later checks all lines and rejects it.

use std::fmt::Write as _;
use std::time::Duration;

use woodward_model::util::values::{encoding, is_variable_name};

/// Escapes `%` as `%%`, for a value in which systemd expands specifiers.
pub fn specifiers(text: &str) -> String {
    text.replace('%', "%%")
}

/// Escapes free text for a single line, replacing control characters with spaces. A trailing
/// backslash would continue the line, so it gets a trailing space, which systemd strips.
pub fn text(text: &str) -> String {
    let line: String =
        text.chars().map(|c| if c.is_control() || is_noncharacter(c) { ' ' } else { c }).collect();
    let line = specifiers(line.trim());
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    if backslashes % 2 == 1 { line + " " } else { line }
}

/// Escapes one word of a space-separated value, quoting it if necessary. Specifiers are escaped,
/// but `$` is not.
pub fn word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@,+%^~$#&*?!<>{}()[]|".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return specifiers(text);
    }
    let mut out = String::from("\"");
    for c in specifiers(text).chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            // NUL has no escape sequence. Keep it, so that the line is rejected later.
            '\0' => out.push(c),
            c if c.is_control() || is_noncharacter(c) => {
                let mut bytes = [0; 4];
                for byte in c.encode_utf8(&mut bytes).bytes() {
                    write!(out, "\\x{byte:02x}").expect("a string takes everything");
                }
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Escapes words and joins them with spaces.
pub(crate) fn words<'t>(words: impl IntoIterator<Item = &'t str>) -> String {
    words.into_iter().map(word).collect::<Vec<_>>().join(" ")
}

/// Formats a command line for `Exec…=` in which systemd expands no variables. `prefix` is a systemd
/// prefix such as `-` or `+`, or empty. The first word must satisfy [`is_program`].
pub fn command(prefix: &str, command: &[impl AsRef<str>]) -> String {
    let literal =
        if command.iter().any(|argument| argument.as_ref().contains('$')) { ":" } else { "" };
    format!("{prefix}{literal}{}", words(command.iter().map(AsRef::as_ref)))
}

/// Returns whether systemd accepts `text` as the program of a command. It must be an absolute path
/// or a file name, without a prefix character, quotes, backslashes or control characters.
pub(crate) fn is_program(text: &str) -> bool {
    let safe = !text.chars().any(|c| c.is_control() || is_noncharacter(c) || "\"'\\".contains(c));
    let name = !text.contains('/')
        && !text.starts_with(['-', '@', ':', '+', '!', '|'])
        && !matches!(text, "" | "." | "..");
    safe && (name || (text.starts_with('/') && !text.ends_with('/'))) && text.len() < 4096
}

/// Returns whether systemd accepts this environment variable. It drops invalid ones with a warning.
pub fn is_variable(name: &str, value: &str) -> bool {
    is_variable_name(name) && !value.chars().any(is_noncharacter) && !encoding::has_raw_bytes(value)
}

/// Returns the line that sets a variable in a file for `EnvironmentFile=`.
pub fn assignment(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Escapes a colon-separated search path. Relative directories are not allowed there and are left
/// out.
pub(crate) fn colons(path: &str) -> String {
    let directories = path.split(':').filter(|directory| directory.starts_with('/'));
    directories
        .map(|directory| specifiers(&directory.replace('\\', "\\\\")))
        .collect::<Vec<_>>()
        .join(":")
}

/// Escapes a directory name for `RuntimeDirectory=`, where a colon would introduce the name of a
/// symbolic link.
pub(crate) fn directory(name: &str) -> String {
    specifiers(&name.replace('\\', "\\\\").replace(':', "\\:"))
}

/// Returns the `file:` URL of a path, for `Documentation=`.
pub(crate) fn address(path: &str) -> String {
    let mut out = String::from("file:");
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"/._-~+:@".contains(&byte) {
            out.push(char::from(byte));
        } else {
            write!(out, "%%{byte:02X}").expect("a string takes everything");
        }
    }
    out
}

/// Quotes one word of an `sh` script.
pub fn shell(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-./:,+%@^".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    let mut out = String::from("'");
    for c in text.chars() {
        match (c, encoding::raw_byte(c)) {
            ('\'', _) => out.push_str("'\\''"),
            // A unit file must be UTF-8, so let the shell produce the raw byte.
            (_, Some(byte)) => {
                write!(out, "'\"$(printf '\\{byte:03o}')\"'").expect("a string takes everything")
            }
            (c, None) => out.push(c),
        }
    }
    out + "'"
}

/// Quotes a command for an `sh` script.
pub(crate) fn shell_words(command: &[impl AsRef<str>]) -> String {
    command.iter().map(|argument| shell(argument.as_ref())).collect::<Vec<_>>().join(" ")
}

/// Formats a timeout. Zero would mean "never" to systemd, so the minimum is one microsecond.
pub(crate) fn time(time: Duration) -> String {
    let micros = time.as_micros().max(1);
    match (micros % 1_000_000, micros % 1000) {
        (0, _) => format!("{}s", micros / 1_000_000),
        (_, 0) => format!("{}ms", micros / 1000),
        _ => format!("{micros}us"),
    }
}

/// Returns whether `c` is a Unicode noncharacter. systemd treats a line that contains one as
/// invalid UTF-8.
pub(super) fn is_noncharacter(c: char) -> bool {
    let number = u32::from(c);
    (0xfdd0..=0xfdef).contains(&number) || number & 0xfffe == 0xfffe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_when_necessary() {
        let check = |text: &str, written: &str| assert_eq!(word(text), written);
        check("a=b", "a=b");
        check("", "\"\"");
        check("a b", "\"a b\"");
        check(";", "\";\"");
        check("100%", "100%%");
        check("\\", "\"\\\\\"");
        check("a\n\r\u{85}'", "\"a\\n\\x0d\\xc2\\x85'\"");
        check("\u{fffe}é", "\"\\xef\\xbf\\xbeé\"");
    }

    #[test]
    fn a_command_with_a_dollar_is_taken_literally() {
        assert_eq!(command("-", &["/bin/echo", "$HOME", "%n"]), "-:/bin/echo $HOME %%n");
        assert_eq!(command("", &["echo", "x"]), "echo x");
    }

    #[test]
    fn programs_that_systemd_would_misread_are_rejected() {
        for program in ["/bin/a", "a", "a$b", "/a:b", "/-x", "a=b", "é"] {
            assert!(is_program(program), "{program}");
        }
        for program in [
            "", "-a", "@a", ":a", "+a", "!a", "|a", "./a", "a/b", "/a/", ".", "/a'", "/a\\b",
            "/a\n",
        ] {
            assert!(!is_program(program), "{program}");
        }
    }

    #[test]
    fn free_text_is_kept_on_one_line() {
        assert_eq!(text(" a\nb% "), "a b%%");
        assert_eq!(text("a\\"), "a\\ ");
        assert_eq!(text("a\\\\"), "a\\\\");
    }

    #[test]
    fn a_zero_duration_becomes_one_microsecond() {
        let check =
            |millis, written: &str| assert_eq!(time(Duration::from_millis(millis)), written);
        check(0, "1us");
        check(1500, "1500ms");
        check(60_000, "60s");
    }

    #[test]
    fn file_urls_are_percent_encoded() {
        assert_eq!(address("/a b/é.toml"), "file:/a%%20b/%%C3%%A9.toml");
    }

    #[test]
    fn shell_quoting_preserves_every_word() {
        assert_eq!(shell_words(&["exec", "a'b", "", "$x"]), "exec 'a'\\''b' '' '$x'");
        let latin1 = encoding::from_bytes(b"gr\xfcn");
        assert_eq!(shell(&latin1), "'gr'\"$(printf '\\374')\"'n'");
        assert!(!is_variable("PASSWORD", &latin1));
    }
}
