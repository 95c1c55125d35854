//! Masks secrets in text that is about to be shown.
//!
//! A secret is either *known*, because it came from an environment file, a credential or a
//! variable, or it is recognised by its form:
//!
//! | form | example |
//! |---|---|
//! | the password of a URL or DSN | `postgres://app:SECRET@db/shop`, `app:SECRET@tcp(db)/shop` |
//! | a login | `https://SECRET@host`, `-u app:SECRET`, `--user app:SECRET` |
//! | an assignment to a secret name | `PGPASSWORD=SECRET`, `?api_key=SECRET`, `password = "SECRET"` |
//! | the value of an option with a secret name | `--password SECRET`, `--token=SECRET` |
//! | a header | `Authorization: SECRET`, `X-Api-Key: SECRET` |
//!
//! Secrets of a recognised form are masked where they are, not wherever the same letters occur.
//! Otherwise the mask of `postgres://postgres:postgres@db` would give the password away.
//!
//! Text from a tree file is masked with the secrets of its plan. Text that a service has printed
//! can contain any secret, so it also passes through the [`collection`].

pub mod collection;

use std::ffi::OsString;
use std::ops::Range;
use std::sync::LazyLock;

use serde_json::Value;

use crate::util::sort::StableSort;

/// The text that is shown in place of a secret.
pub const HIDDEN: &str = "(not shown)";

/// A shorter secret would match unrelated text.
const MIN_LENGTH: usize = 4;

/// The character that delimits a command's arguments while they are searched as one text. No
/// argument can contain it.
const ARGUMENT_QUOTE: char = '\0';
const QUOTES: [char; 3] = ['"', '\'', ARGUMENT_QUOTE];
/// The characters that may be between a name and its `=` or `:`.
const AFTER_NAME: [char; 5] = [' ', '"', '\'', '\\', ARGUMENT_QUOTE];

/// Returns `text` with the `known` secrets and all secrets of a recognised form masked.
pub fn hide(known: &[String], text: &str) -> String {
    replace(text, [occurrences(known, text), find(text)].concat(), |_| HIDDEN.to_owned())
}

/// Masks only the `known` secrets, for values that are still to be compared. They pass through
/// [`hide`] before they are shown.
pub(crate) fn hide_known(known: &[String], text: &str) -> String {
    replace(text, occurrences(known, text), |_| HIDDEN.to_owned())
}

/// Masks a command, in which one argument can mark the next one as a secret.
pub fn hide_arguments(known: &[String], arguments: &[String]) -> Vec<String> {
    let hidden = hide(known, &quote_arguments(arguments));
    hidden.split(ARGUMENT_QUOTE).skip(1).step_by(2).map(str::to_owned).collect()
}

/// Masks the value of a variable or key: all of it if the name is that of a secret.
pub fn hide_value(name: &str, value: &str) -> String {
    if names_a_secret(name) { HIDDEN.to_owned() } else { hide(&[], value) }
}

/// Masks the value of a key in a tree file. `credentials` has only names and paths, whatever the
/// names are.
pub fn hide_key(key: &str, value: &str) -> String {
    match key.strip_prefix("ready.headers.").or_else(|| key.strip_prefix("health.headers.")) {
        Some(name) if is_secret_header(name) => HIDDEN.to_owned(),
        _ if key == "credentials" => value.to_owned(),
        _ => hide_value(key, value),
    }
}

/// Returns whether the value of a request header is a secret. A server can expect its key in a
/// header of any name, so only a few common headers are public.
pub fn is_secret_header(name: &str) -> bool {
    const PUBLIC: &[&str] = &[
        "accept",
        "accept-encoding",
        "accept-language",
        "cache-control",
        "content-type",
        "host",
        "origin",
        "user-agent",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-proto",
    ];
    !PUBLIC.iter().any(|public| name.eq_ignore_ascii_case(public))
}

/// Returns whether a line of a tree file may contain the value of a request header. `before` is the
/// text of the file up to a position in that line.
pub(crate) fn may_show_headers(before: &str, line: &str) -> bool {
    let has_key = line.match_indices("headers").any(|(at, key)| {
        (at == 0 || line[..at].ends_with([' ', '\t', '.', ',', '{']))
            && line[at + key.len()..].trim_start().starts_with(['=', '.'])
    });
    let opens =
        |line: &str| line.contains(".headers]") || line.ends_with('{') && line.contains("headers");

    // Each error makes this search, so it gives up in a very long table and assumes the worst.
    const MAX_LINES: usize = 2000;
    let mut lines = before.lines().rev().map(str::trim);
    let mut nearby = lines.by_ref().take(MAX_LINES);
    let header = nearby.find(|line| line.starts_with(['[', '}']) || opens(line));
    has_key || header.map_or_else(|| lines.next().is_some(), opens)
}

/// Masks all secrets of a recognised form, and does not allocate if there are none. Every event
/// passes through here.
pub fn hide_string(text: &mut String) {
    let found = find(text);
    if !found.is_empty() {
        *text = replace(text, found, |_| HIDDEN.to_owned());
    }
}

/// Masks every string in a JSON value.
pub fn hide_json(value: &mut Value) {
    match value {
        Value::String(text) => hide_string(text),
        Value::Array(items) => {
            for item in items {
                hide_json(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                hide_json(field);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Masks with one asterisk for each character, for a source line whose columns must stay in place.
pub fn hide_in_place(line: &str) -> String {
    replace(line, find(line), |secret| "*".repeat(secret.chars().count()))
}

/// Masks a URL that is a credential in itself. Chat services put the key into the path or query of
/// a webhook.
pub fn hide_webhook(url: &str) -> String {
    /// Words in a path are shorter than this, and keys are longer.
    const KEY_LENGTH: usize = 16;
    let mut secrets = find(url);
    let authority = url.find("://").map_or(0, |at| at + 3);
    let mut at = authority + url[authority..].find(['/', '?']).unwrap_or(url.len() - authority);
    for part in url[at..].split(['/', '?', '&', '=']) {
        if part.len() >= KEY_LENGTH {
            secrets.push(at..at + part.len());
        }
        at += part.len() + 1;
    }
    replace(url, secrets, |_| HIDDEN.to_owned())
}

/// Masks the password of a text that is meant to be one URL, however malformed it is.
pub fn hide_login(url: &str) -> String {
    let start = url.find("://").map_or(0, |at| at + 3);
    let colon = url[start..].find(':').map(|offset| start + offset + 1);
    let password =
        colon.zip(url.rfind('@')).filter(|(start, end)| start < end).map(|(start, end)| start..end);
    replace(url, password.into_iter().chain(find(url)).collect(), |_| HIDDEN.to_owned())
}

/// Returns the secrets of a recognised form in the arguments of a command.
pub fn in_arguments(arguments: &[impl AsRef<str>]) -> Vec<String> {
    let text = quote_arguments(arguments);
    find(&text).into_iter().map(|range| text[range].to_owned()).collect()
}

/// Like [`in_arguments`], but leaves out a secret that the command also has as ordinary text, as in
/// `postgres://postgres:postgres@db`. Masking such a word everywhere would give it away.
pub fn distinct_in_arguments(arguments: &[String]) -> Vec<String> {
    let mut secrets = in_arguments(arguments);
    if !secrets.is_empty() {
        let shown = hide(&[], &quote_arguments(arguments));
        secrets.retain(|secret| !shown.contains(secret.as_str()));
    }
    secrets
}

/// Returns the secrets inside a value, such as the password of a URL, which a service may print on
/// their own. The mask of a very short one would give it away, and so would that of one which the
/// value repeats.
pub(crate) fn in_value(value: &str) -> Vec<String> {
    let found = find(value).into_iter().map(|range| &value[range]);
    let is_distinct =
        |secret: &&str| secret.len() >= MIN_LENGTH && value.matches(*secret).nth(1).is_none();

    // The limit keeps a huge value from taking quadratic time.
    found.take(100).filter(is_distinct).map(str::to_owned).collect()
}

/// Returns whether `text` contains a secret of a recognised form.
#[cfg(feature = "full")]
pub fn are_in(text: &str) -> bool {
    !find(text).is_empty()
}

/// Returns whether the value of a variable or option of this name is a secret. Only the end of the
/// name counts, so `--password-file` and `--max-tokens` are not secrets.
pub fn names_a_secret(name: &str) -> bool {
    const ENDINGS: &[&str] = &[
        "_pass",
        "_pwd",
        "access_key",
        "api_key",
        "apikey",
        "credential",
        "credentials",
        "masterauth",
        "passphrase",
        "passwd",
        "password",
        "private_key",
        "requirepass",
        "secret",
        "secret_key",
        "secret_key_base",
        "token",
    ];
    ENDINGS.iter().any(|ending| ends_with(name, ending))
}

/// Returns whether the value of a variable is an absolute path, or a list of them as in `PATH`. A
/// random key or the path of a URL can begin with a slash too, so the path must begin with a
/// directory of this host, or the variable must be named like a directory.
pub fn is_path(name: &str, value: &str) -> bool {
    // Unlike a look at the directory itself, the listing cannot hang on a file server.
    static TOP_LEVEL: LazyLock<Vec<OsString>> = LazyLock::new(|| {
        std::fs::read_dir("/")
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name())
            .collect()
    });

    let names_directory =
        ["data", "dir", "home", "prefix", "root"].iter().any(|ending| ends_with(name, ending));
    let is_one_path = |path: &str| {
        let top = path.strip_prefix('/').and_then(|rest| rest.split('/').next());
        top.is_some_and(|top| names_directory || TOP_LEVEL.iter().any(|known| known == top))
    };

    value.starts_with('/')
        && value.chars().all(|c| c.is_alphanumeric() || "/:._-+".contains(c))
        && value.split(':').filter(|path| !["", "."].contains(path)).all(is_one_path)
}

/// Returns whether the value of a variable is an IP address, a host name under a name such as
/// `DB_HOST`, or a URL that has no place for a key. The path of a web address can be one, as in a
/// webhook.
pub(crate) fn is_address(name: &str, value: &str) -> bool {
    let is_host = |text: &str| {
        let host = text
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map_or(text, |it| it.0);
        host.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c))
    };

    if let Some((scheme, rest)) = value.split_once("://") {
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_database =
            ["mongodb", "mysql", "postgres", "postgresql", "redis"].contains(&scheme);
        let is_name = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let is_web = scheme == "http" || scheme == "https";
        return is_host(host) && (is_web && path.is_empty() || has_database && is_name(path));
    }
    value.parse::<std::net::IpAddr>().is_ok()
        || value.parse::<std::net::SocketAddr>().is_ok()
        || (ends_with(name, "host") || ends_with(name, "hostname")) && is_host(value)
}

/// Returns whether a variable is an ordinary setting, such as `APP_ENV=production` or
/// `DB_NAME=shop`. The value of an unknown name may be a weak password, so only these names count.
pub(crate) fn is_setting(name: &str, value: &str) -> bool {
    const ENDINGS: &str = "app backend branch bucket database db domain driver engine env environment format \
        group hosts lang lc_all level locale mode module name port prefix profile queue region release role \
        schema service stage tag timezone type tz user version";

    // A key can have such a name too, as in `PUSHOVER_USER`. A release is often named after its
    // commit.
    let names_release = ["release", "tag", "version"].iter().any(|ending| ends_with(name, ending));
    let is_plain = value.split(['.', '_', '-', '/', ',', ' ']).all(|part| {
        part.chars().all(char::is_alphanumeric) && (names_release || !looks_generated(part))
    });
    is_ordinary_word(value) || is_plain && ENDINGS.split(' ').any(|ending| ends_with(name, ending))
}

/// Returns whether a value is a word that many settings have.
pub(crate) fn is_ordinary_word(value: &str) -> bool {
    ["development", "false", "localhost", "production", "staging", "true"].contains(&value)
}

/// Returns whether letters and digits look like a key or a password, and not like `orders`,
/// `MyShop` or `worker01`.
fn looks_generated(text: &str) -> bool {
    let count = |is_kind: fn(&u8) -> bool| text.bytes().filter(is_kind).count();
    let has_inner_digit = text.trim_end_matches(char::is_numeric).contains(char::is_numeric);
    let has_mixed_case = count(u8::is_ascii_uppercase) > 3 && count(u8::is_ascii_lowercase) > 0;

    match text.chars().count() {
        ..6 => false,
        6..16 => has_inner_digit || has_mixed_case || count(u8::is_ascii_digit) > 2,
        16.. => true,
    }
}

/// Returns whether a variable is a count or a duration, such as `MAX_TOKENS=4096` or
/// `TOKEN_TTL=3600`.
pub(crate) fn is_quantity(name: &str, value: &str) -> bool {
    const ENDINGS: &str =
        "count days hours length limit minutes seconds size threads timeout tokens ttl workers";

    value.parse::<u32>().is_ok() && ENDINGS.split(' ').any(|ending| ends_with(name, ending))
}

/// Compares without regard to case, and takes `-` and `.` for `_`.
fn ends_with(name: &str, ending: &str) -> bool {
    let plain =
        |byte: u8| if matches!(byte, b'-' | b'.') { b'_' } else { byte.to_ascii_lowercase() };
    name.len() >= ending.len()
        && name.bytes().rev().zip(ending.bytes().rev()).all(|(a, b)| plain(a) == b)
}

fn quote_arguments(arguments: &[impl AsRef<str>]) -> String {
    let mut text =
        String::with_capacity(arguments.iter().map(|argument| argument.as_ref().len() + 3).sum());
    for argument in arguments {
        text.push(ARGUMENT_QUOTE);
        text.push_str(argument.as_ref());
        text.extend([ARGUMENT_QUOTE, ' ']);
    }
    text
}

/// Returns the lines of a secret. Output is masked line by line, so a private key never occurs as a
/// whole.
fn lines_of(secret: &str) -> impl Iterator<Item = &str> {
    secret.split(['\n', '\r']).map(str::trim).filter(|line| line.len() >= MIN_LENGTH)
}

fn occurrences(known: &[String], text: &str) -> Vec<Range<usize>> {
    let whole = known.iter().map(String::as_str).filter(|secret| !secret.is_empty());
    let lines =
        known.iter().filter(|secret| secret.contains('\n')).flat_map(|secret| lines_of(secret));
    let matches = whole.chain(lines).flat_map(|secret| text.match_indices(secret));
    matches.map(|(at, secret)| at..at + secret.len()).collect()
}

/// Replaces each run of overlapping `ranges` with its `mask`.
fn replace(text: &str, mut ranges: Vec<Range<usize>>, mask: impl Fn(&str) -> String) -> String {
    ranges.stable_sort_by_key(|range| range.start);
    ranges.dedup_by(|next, run| {
        let overlaps = next.start < run.end;
        if overlaps {
            run.end = run.end.max(next.end);
        }
        overlaps
    });
    let mut shown = String::with_capacity(text.len());
    let mut done = 0;
    for range in ranges {
        shown += &text[done..range.start];
        done = range.end;
        shown += &mask(&text[range]);
    }
    shown + &text[done..]
}

/// Returns where `text` has secrets of a recognised form.
fn find(text: &str) -> Vec<Range<usize>> {
    if may_have_secrets(text) { search(text) } else { Vec::new() }
}

/// Rules out the text of most events, such as `ended: exit 1`, much faster than [`search`] does.
/// Every form needs a quote, `=`, `-` or `@`, except for the header `Authorization`.
fn may_have_secrets(text: &str) -> bool {
    text.bytes().enumerate().any(|(at, byte)| match byte {
        b'"' | b'\'' | b'\0' | b'=' | b'-' | b'@' => true,
        b':' => ends_with(&text[..at], "authorization"),
        _ => false,
    })
}

fn search(text: &str) -> Vec<Range<usize>> {
    let mut found = if text.contains('@') { logins_in_addresses(text) } else { Vec::new() };

    let mut at = 0;
    while let Some(start) = next_name(text, at) {
        at = until(text, start, |c| !is_in_name(c));
        if let Some(value) =
            named_value(text, start..at).or_else(|| login_password(text, start..at))
        {
            at = value.end;
            found.push(value);
        }
    }
    found.retain(|range| {
        let rest = &text[range.start..];
        !range.is_empty() && !rest.starts_with(HIDDEN) && !is_reference(&text[range.clone()])
    });
    found
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.')
}

/// Returns the start of the next word from `at` on. It skips words that are neither options nor
/// have a value.
fn next_name(text: &str, at: usize) -> Option<usize> {
    let marker = at + memchr::memchr3(b':', b'=', b'-', &text.as_bytes()[at..])?;
    let from =
        at + text[at..marker].trim_end_matches(AFTER_NAME).trim_end_matches(is_in_name).len();

    Some(from + text[from..].find(is_in_name)?)
}

/// Returns where the URLs and DSNs in `text` have passwords or tokens. Each of these is followed by
/// an `@`.
fn logins_in_addresses(text: &str) -> Vec<Range<usize>> {
    let authorities = text.match_indices("://").map(|(at, separator)| at + separator.len());
    let urls = authorities
        .filter_map(|start| url_password(text, start).or_else(|| url_token(text, start)));
    let dsns = text.match_indices("@tcp(").filter_map(|(end, _)| dsn_password(text, end));
    let oracle =
        text.match_indices("jdbc:oracle:").filter_map(|(start, _)| oracle_password(text, start));
    urls.chain(dsns).chain(oracle).collect()
}

/// `$TOKEN`, `${env.TOKEN}` and `$(cat file)` say where a secret is and do not contain it.
fn is_reference(value: &str) -> bool {
    let name = value.trim_start_matches('$');
    let is_variable = name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    name.len() < value.len() && (name.starts_with(['{', '(']) || is_variable)
}

/// Returns the position of the first character from `start` on that `ends` accepts, or the end of
/// the text.
fn until(text: &str, start: usize, ends: impl FnMut(char) -> bool) -> usize {
    text[start..].find(ends).map_or(text.len(), |offset| start + offset)
}

/// No user name and password together are longer. The bound keeps a text full of URLs from taking
/// quadratic time.
const MAX_USER_INFO: usize = 4096;

/// Finds the password of a URL. `start` is the position after `://`.
fn url_password(text: &str, start: usize) -> Option<Range<usize>> {
    let mut length = 0;
    let url = &text[start..until(text, start, |c| {
        length += 1;
        c.is_whitespace() || matches!(c, '"' | ARGUMENT_QUOTE) || length > MAX_USER_INFO
    })];
    let authority = &url[..until(url, 0, |c| matches!(c, '/' | '?' | '#'))];
    // The colons of an IPv6 address in brackets begin no password.
    if authority.starts_with('[') {
        return None;
    }
    let colon = authority.find(':')?;
    let end = authority.rfind('@').filter(|at| *at > colon).or_else(|| {
        // People forget to escape `/`, `?` and `#` in a password. A port or a list of hosts would
        // start with a digit.
        let port = authority[colon + 1..].split([',', ';', ':', '\'']).next().unwrap_or_default();
        let is_port = port.starts_with('$') || port.parse::<u16>().is_ok();
        if is_port { None } else { url[colon..].find('@').map(|offset| colon + offset) }
    })?;
    Some(start + colon + 1..start + end)
}

/// Finds the token of `https://TOKEN@host`. `start` is the position after `://`.
fn url_token(text: &str, start: usize) -> Option<Range<usize>> {
    let end = until(text, start, |c| !c.is_ascii_alphanumeric() && !"-_.~%+=".contains(c));
    (text[..start].ends_with("https://") && text[end..].starts_with('@')).then_some(start..end)
}

/// Finds the password of `-u NAME:PASSWORD` or `--user NAME:PASSWORD`, if `option` is one of these
/// options.
fn login_password(text: &str, option: Range<usize>) -> Option<Range<usize>> {
    if !matches!(&text[option.clone()], "-u" | "--user") {
        return None;
    }
    let after = &text[option.end..];
    let rest =
        after.strip_prefix(QUOTES).unwrap_or(after).strip_prefix([',', ' ', '\t'])?.trim_start();
    let start = text.len() - rest.len();
    let login = quoted(text, start).unwrap_or_else(|| bare(text, start, &[]));
    let password = login.start + text[login.clone()].find(':')? + 1..login.end;
    // Other programs take `UID:GID`, `HOST:PORT` or a URL here.
    let value = &text[password.clone()];
    (value.parse::<u16>().is_err() && !value.starts_with("//")).then_some(password)
}

/// Finds the password of `user:password@tcp(host)/database`. `end` is the position of the `@`.
fn dsn_password(text: &str, end: usize) -> Option<Range<usize>> {
    let before = text[..end].char_indices().rev().take(MAX_USER_INFO);
    let word = before.take_while(|(_, c)| !c.is_whitespace() && !QUOTES.contains(c));
    let colon = word.filter(|(at, c)| *c == ':' && !text[*at..].starts_with("://")).last()?.0;
    Some(colon + 1..end)
}

/// Finds the password of `jdbc:oracle:thin:user/password@host`, which begins at `start`.
fn oracle_password(text: &str, start: usize) -> Option<Range<usize>> {
    let mut length = 0;
    let end = until(text, start, |c| {
        length += 1;
        c.is_whitespace() || c == ARGUMENT_QUOTE || length > MAX_USER_INFO
    });
    let url = &text[start..end];
    let slash = url[..url.find('@')?].find('/')?;
    Some(start + slash + 1..start + url.rfind('@')?)
}

/// Returns whether `word` is the `Pwd` of an ODBC connection string, as opposed to the shell's
/// `PWD`.
fn is_odbc_password(before: &str, word: &str, after: &str) -> bool {
    if !word.eq_ignore_ascii_case("pwd") || !after.starts_with('=') {
        return false;
    }
    word == "Pwd" || before.trim_end_matches(' ').ends_with(';') && !after.starts_with("=/")
}

/// Returns the value that follows `name`, if the name marks it as a secret.
fn named_value(text: &str, name: Range<usize>) -> Option<Range<usize>> {
    let before = &text[..name.start];
    let word = &text[name.clone()];
    let after = &text[name.end..];
    let is_option = word.starts_with('-');
    // Most words of a text have no value, and that is cheaper to see than whether they name a
    // secret.
    if !is_option && !after.trim_start_matches(AFTER_NAME).starts_with(['=', ':']) {
        return None;
    }

    let is_authorization = ends_with(word, "authorization");
    let is_secret =
        is_authorization || names_a_secret(word) || is_odbc_password(before, word, after);
    if !is_secret || word.starts_with("--no-") {
        return None;
    }

    let position = |rest: &str| text.len() - rest.len();
    // If a quoted string starts with the name, the value extends to its end, unless the string is a
    // script for a shell.
    let is_script = || {
        before
            .trim_end_matches(|c: char| QUOTES.contains(&c) || c == ',' || c == ' ')
            .ends_with("-c")
    };
    let enclosing = before.chars().next_back().filter(|c| QUOTES.contains(c) && !is_script());
    let to_end_of_string = |start: usize| enclosing.map(|quote| start..closing(text, start, quote));

    if let Some(rest) = after.strip_prefix('=') {
        let start = position(rest);
        if before.ends_with(['?', '&']) {
            return Some(bare(text, start, &['&', '#']));
        }
        return to_end_of_string(start)
            .or_else(|| quoted(text, start))
            .or_else(|| Some(bare(text, start, &[])));
    }

    let may_be_header = is_authorization || (word.contains('-') && !is_option);
    if let Some(rest) = after.strip_prefix(':')
        && may_be_header
    {
        let start = position(rest.trim_start_matches(' '));
        // Without quotes, `acme/renew-token: cannot start` is a message about a service.
        let to_end_of_line = || start..until(text, start, |c| c == '\n' || QUOTES.contains(&c));
        return to_end_of_string(start).or_else(|| is_authorization.then(to_end_of_line));
    }

    let behind = after.strip_prefix(QUOTES).or_else(|| after.strip_prefix("\\\"")).unwrap_or(after);
    if !is_option {
        // This form is an assignment in TOML or JSON.
        let rest = behind.trim_start_matches(' ').strip_prefix(['=', ':'])?;
        return quoted(text, position(rest.trim_start_matches(' ')));
    }

    let rest = behind.trim_start_matches([',', ' ', '\t']);
    let rest = rest.strip_prefix("\\\n").map_or(rest, str::trim_start);
    let start = position(rest);
    let value = quoted(text, start).unwrap_or_else(|| bare(text, start, &[]));
    (rest.len() < behind.len() && !text[value.clone()].starts_with("--")).then_some(value)
}

/// Returns the inside of the quoted string that begins at `start`.
fn quoted(text: &str, start: usize) -> Option<Range<usize>> {
    if let Some(rest) = text[start..].strip_prefix("\\\"") {
        // A string within a string.
        let inside = &rest[..rest.find("\\\"").unwrap_or(rest.len())];
        return Some(start + 2..start + 2 + until(inside, 0, |c| c == ARGUMENT_QUOTE));
    }
    let quote = text[start..].chars().next().filter(|c| QUOTES.contains(c))?;
    // A quote that is followed by a separator closes a string in which the value is empty.
    let opens = !text[start + 1..].starts_with([' ', ',', ']']);
    opens.then(|| start + 1..closing(text, start + 1, quote))
}

/// Returns the position of the `quote` that closes a string. A string also ends with its argument,
/// and with its line.
fn closing(text: &str, start: usize, quote: char) -> usize {
    let mut escaped = false;
    until(text, start, |c| {
        let ends =
            c == ARGUMENT_QUOTE || quote != ARGUMENT_QUOTE && (c == '\n' || c == quote && !escaped);
        escaped = !escaped && c == '\\' && quote == '"';
        ends
    })
}

/// Returns the unquoted value at `start`, without the punctuation that follows it.
fn bare(text: &str, start: usize, separators: &[char]) -> Range<usize> {
    if text[start..].starts_with(HIDDEN) {
        return start..start + HIDDEN.len();
    }
    let end =
        until(text, start, |c| c.is_whitespace() || c == ARGUMENT_QUOTE || separators.contains(&c));
    let value = text[start..end].trim_end_matches(['"', '\'', ',', ';', ':', '|', '&', ')', ']']);
    start..start + value.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// In `marked`, each secret is between `<` and `>`.
    #[track_caller]
    fn check(marked: &str) {
        let parts = marked.split(['<', '>']).enumerate();
        let expected: String =
            parts.map(|(n, part)| if n % 2 == 1 { HIDDEN } else { part }).collect();
        assert_eq!(hide(&[], &marked.replace(['<', '>'], "")), expected);
        assert_eq!(hide(&[], &expected), expected, "masking twice changes nothing");
    }

    #[test]
    fn passwords_in_urls_are_masked() {
        check("postgres://postgres:<postgres>@db:5432/postgres");
        check("redis://:<p@ss:word>@cache and amqp://a:<b>@mq");
        check("smtp://ops@site.test:<pa/ss#w?rd>@mail:587");
        check("http://ana:<hush>@[::1]:80/a@b:c");
        check("git clone https://<hush>@h:443/x; curl -u ana:<hush> --user 'ana:<a b>' h");
        check(r#"["curl", "-u", "ana:<hush>", "h"]"#);
        check("--dsn app:<hush>@tcp(db:3306)/shop");
        check("jdbc:oracle:thin:u/<hush>@h:1521/x jdbc:oracle:thin:@//h:1521/x");
        check("https://h/?page=1&api_key=<hush>&next=2");
        check("http://h/?token=<hush>: connection refused");
    }

    #[test]
    fn values_of_secret_names_are_masked() {
        check("tool --token <hush>; (tool --password=<hash>) || exit 1");
        check("tool --token '<hush now>' && tool --token \"<hash \\\" now>\"");
        check("tool --token \\\n  <hush>");
        check("PGPASSWORD='<hush now>' psql 'host=db password=<hash>'");
        check(r#"["tool", "--api-key", "<hush now>", "--db-pass=<a b>", "x"]"#);
        check(r#"["sh", "-c", "PASSWORD=<hush> tool --token \"<a b>\" x"]"#);
        check(r#"Environment="DB_PASSWORD=<hush now>""#);
        check(r#"environment = { DB_PASSWORD = "<hush>", MODE = "fast" }"#);
        check(r#"{"client_secret": "<hush>"}"#);
        check(r#"["tool", "{\"password\":\"<hush>\"}"]"#);
        check("Server=h;Uid=u;Pwd=<hush>; DSN=d;PWD=<hash>");
        check("curl -H 'X-Api-Key: <hush>' -H 'Authorization: <Bearer hush>' h");
    }

    #[test]
    fn other_text_is_unchanged() {
        check(
            "http://ana@h:80/a@b http://h:8080/@ana http://[::1]:80/a@b docker://image@sha256:ab",
        );
        check(
            "tool --password-file /etc/p --max-tokens=4096 --no-password db --password --verbose",
        );
        check("tool --token $TOKEN --password=${env.PASSWORD} postgres://a:${password}@db");
        check("tool -u ana --user 1000:100 -u http://h/ -u ana:$WORD https://h/@ana");
        check("PWD=/srv tool; PWD=/srv tool; pwd");
        check("cannot read the password: No such file; site/renew-token: exit 1; fencing token 7");
    }

    #[test]
    fn an_argument_can_mark_the_next_one() {
        let arguments =
            ["redis", "--requirepass", "a 'b", "", "--token=c d", "-a", "known"].map(str::to_owned);
        let hidden = hide_arguments(&["known".to_owned()], &arguments);
        assert_eq!(
            hidden,
            ["redis", "--requirepass", HIDDEN, "", "--token=(not shown)", "-a", HIDDEN]
        );
    }

    #[test]
    fn overlapping_secrets_are_masked_completely() {
        let secrets = ["hunter", "hunter2"].map(str::to_owned);
        assert_eq!(hide(&secrets, "-a hunter2 --user hunter"), "-a (not shown) --user (not shown)");
    }

    #[test]
    fn the_key_in_the_path_of_a_webhook_is_masked() {
        let url = "https://hooks.chat.example.org/services/T01/abcdefghijklmnopqrstuvwx?v=2";
        assert_eq!(
            hide_webhook(url),
            "https://hooks.chat.example.org/services/T01/(not shown)?v=2"
        );
    }

    proptest! {
        #![proptest_config(crate::util::property_tests::seeded())]

        #[test]
        fn the_quick_check_rules_out_no_secret(
            text in r#"(password|Authorization|x-secret|--token|https://a)[ :=]{1,2}["'\x00]?[aä]{1,2}[@ ]?"#
        ) {
            prop_assert_eq!(find(&text), search(&text));
        }

        #[test]
        fn masking_keeps_the_arguments_and_columns_of_any_text(
            arguments in prop::collection::vec(
                r#"(--token|-u |https|password|Authorization|x-secret|://|@tcp\(|[=:@/?&'"\\ \n,$äa1]){0,8}"#, 0..4
            )
        ) {
            prop_assert_eq!(hide_arguments(&[], &arguments).len(), arguments.len());
            let line = arguments.concat();
            prop_assert_eq!(hide_in_place(&line).chars().count(), line.chars().count());
            prop_assert_eq!(hide_webhook(&line).is_empty(), line.is_empty());
        }
    }
}
