//! Recognizes commands that are known to daemonize. When a service's main process exits, woodward
//! kills its other processes, so such a daemon would be killed right after it starts.

use std::path::Path;

use super::command_line;
use crate::util::input::{self, limits};

/// A program that daemonizes, and how to keep it in the foreground.
struct Daemon {
    program: &'static str,
    /// The program daemonizes if it has any of these arguments. An empty list means always.
    with: &'static [&'static str],
    /// The program stays in the foreground if it has any of these arguments. A one-letter flag
    /// also matches within a group of flags, such as `-D` in `-eD`.
    unless: &'static [&'static str],
    foreground_command: &'static str,
}

const fn daemon(
    program: &'static str,
    with: &'static [&'static str],
    unless: &'static [&'static str],
    foreground_command: &'static str,
) -> Daemon {
    Daemon { program, with, unless, foreground_command }
}

const APACHE: &[&str] =
    &["-DFOREGROUND", "FOREGROUND", "-X", "-DNO_DETACH", "NO_DETACH", "-t", "-v", "-V"];

const DAEMONS: &[Daemon] = &[
    daemon("apache2", &[], APACHE, "apache2 -DFOREGROUND"),
    daemon("apache2ctl", &["start", "restart"], APACHE, "apache2ctl -DFOREGROUND"),
    daemon("apachectl", &["start", "restart"], APACHE, "apachectl -DFOREGROUND"),
    daemon("cassandra", &[], &["-f"], "cassandra -f"),
    daemon("catalina.sh", &["start"], &[], "catalina.sh run"),
    daemon("chronyd", &[], &["-n", "-d", "-q", "-Q", "-p"], "chronyd -n"),
    daemon("cron", &[], &["-f"], "cron -f"),
    daemon("crond", &[], &["-n", "-f"], "crond -n, or crond -f with busybox"),
    daemon(
        "dnsmasq",
        &[],
        &["-k", "--keep-in-foreground", "-d", "--no-daemon", "--test"],
        "dnsmasq -k",
    ),
    daemon("exim", &["-bd"], &[], "exim -bdf"),
    daemon("exim4", &["-bd"], &[], "exim4 -bdf"),
    daemon("gunicorn", &["-D", "--daemon"], &[], "gunicorn without --daemon"),
    daemon("haproxy", &["-D"], &[], "haproxy -W without -D"),
    daemon("httpd", &[], APACHE, "httpd -DFOREGROUND, or httpd -f with busybox"),
    daemon("keepalived", &[], &["-n", "--dont-fork"], "keepalived -n"),
    daemon("lighttpd", &[], &["-D", "-t"], "lighttpd -D"),
    daemon("memcached", &["-d", "--daemon"], &[], "memcached without -d"),
    daemon("mongod", &["--fork"], &[], "mongod without --fork"),
    daemon("mysqld", &["--daemonize", "-D"], &[], "mysqld without --daemonize"),
    daemon("named", &[], &["-f", "-g"], "named -f"),
    daemon("pg_ctl", &["start", "restart"], &[], "postgres -D DIRECTORY"),
    daemon(
        "pg_ctlcluster",
        &["start"],
        &["--foreground"],
        "pg_ctlcluster VERSION NAME start --foreground",
    ),
    daemon("postfix", &["start"], &[], "postfix start-fg"),
    daemon("rabbitmq-server", &["-detached"], &[], "rabbitmq-server without -detached"),
    daemon("rsyslogd", &[], &["-n", "-N"], "rsyslogd -n"),
    daemon("squid", &[], &["--foreground", "-N", "-z", "-k"], "squid --foreground"),
    daemon("sshd", &[], &["-D", "-d", "-i", "-t", "-T"], "sshd -D"),
    daemon("varnishd", &[], &["-F", "-C"], "varnishd -F"),
    daemon("zkServer.sh", &["start"], &[], "zkServer.sh start-foreground"),
];

/// Returns a foreground alternative if `command` is known to daemonize, and otherwise `None`.
pub fn instead(command: &[String]) -> Option<&'static str> {
    let (program, arguments) = command.split_first()?;
    let name = Path::new(program).file_name()?.to_str()?;
    if command_line::is_shell(program) {
        let script = arguments
            .iter()
            .skip_while(|word| !(word.starts_with('-') && word.ends_with('c')))
            .nth(1)?;
        let last = script.trim_end();
        return (last.ends_with('&') && !last.ends_with("&&"))
            .then_some("the same command without the final &");
    }
    match name {
        "nginx" => return nginx_daemonizes(arguments).then_some("nginx -g 'daemon off;'"),
        "httpd" if has_busybox_foreground_flag(arguments) => return None,
        "redis-server" | "valkey-server" => {
            return redis_daemonizes(arguments).then_some("the same command with --daemonize no");
        }
        _ => {}
    }
    let known = DAEMONS.iter().find(|daemon| daemon.program == name)?;
    let has = |words: &[&str]| {
        arguments.iter().any(|given| words.iter().any(|word| matches_argument(given, word)))
    };
    let daemonizes = (known.with.is_empty() || has(known.with)) && !has(known.unless);
    daemonizes.then_some(known.foreground_command)
}

fn matches_argument(given: &str, word: &str) -> bool {
    let letter = word.strip_prefix('-').filter(|letter| letter.len() == 1);
    let letters =
        given.strip_prefix('-').filter(|rest| rest.chars().all(|c| c.is_ascii_alphabetic()));
    given == word
        || letter
            .zip(letters)
            .is_some_and(|(letter, letters)| letters.len() < 5 && letters.contains(letter))
}

/// Returns whether `httpd` has BusyBox's `-f`. Apache's `-f` is followed by a file.
fn has_busybox_foreground_flag(arguments: &[String]) -> bool {
    arguments.iter().enumerate().any(|(at, given)| {
        let names_file =
            given == "-f" && arguments.get(at + 1).is_some_and(|next| !next.starts_with('-'));
        matches_argument(given, "-f") && !names_file
    })
}

/// Returns whether nginx would daemonize, which is its default. Its configuration may have
/// `daemon off`, which must not be given twice, so the answer is `false` if the configuration
/// cannot be read.
fn nginx_daemonizes(arguments: &[String]) -> bool {
    let after = |flag: &str| arguments.iter().skip_while(|word| *word != flag).nth(1);
    let only_asks =
        arguments.iter().any(|word| ["-t", "-T", "-v", "-V", "-s"].contains(&word.as_str()));
    let file = after("-c").map_or("/etc/nginx/nginx.conf", String::as_str);
    let stays = |text: &str| {
        let mut directives =
            text.lines().filter_map(|line| line.split('#').next()).flat_map(|line| line.split(';'));
        directives.any(|directive| directive.split_whitespace().eq(["daemon", "off"]))
    };
    let stated = after("-g").is_some_and(|given| stays(given));
    !only_asks && !stated && read_configuration(file).is_some_and(|text| !stays(&text))
}

fn read_configuration(file: &str) -> Option<String> {
    String::from_utf8(input::peek(Path::new(file), limits::FILE_SIZE.max)?).ok()
}

/// Returns whether Redis would daemonize. It does so only if its arguments or its configuration ask
/// for it.
fn redis_daemonizes(arguments: &[String]) -> bool {
    if let Some(given) = arguments.iter().skip_while(|word| *word != "--daemonize").nth(1) {
        return given == "yes";
    }
    let file = arguments.first().filter(|file| !file.starts_with('-'));
    let text = file.and_then(|file| read_configuration(file)).unwrap_or_default();
    let mut stated = text.lines().filter(|line| line.trim_start().starts_with("daemonize "));
    stated.next_back().is_some_and(|line| line.split_whitespace().nth(1) == Some("yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemonizing_commands_are_recognized_by_their_arguments() {
        let check = |line: &str, expected: Option<&str>| {
            let command: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(instead(&command), expected, "{line}");
        };
        check("pg_ctl -D /data start", Some("postgres -D DIRECTORY"));
        check("/usr/sbin/sshd -e", Some("sshd -D"));
        check("/usr/sbin/sshd -De", None);
        check("postfix start-fg", None);
        for busybox in ["httpd -f", "httpd -f -p 80 -h /www", "httpd -p 80 -f", "httpd -fp 80"] {
            check(busybox, None);
        }
        check("httpd -f site.conf", Some("httpd -DFOREGROUND, or httpd -f with busybox"));
        check("redis-server --daemonize yes", Some("the same command with --daemonize no"));
        check("redis-server --port 6379", None);
        check("nginx -c /no/such/file", None);
        check("python3 -m http.server", None);
        let script = |text: &str| instead(&["sh", "-c", text].map(str::to_owned));
        assert_eq!(script("serve --port 80 &"), Some("the same command without the final &"));
        assert_eq!(script("serve & wait"), None);
    }

    #[test]
    fn the_configuration_file_decides_whether_nginx_and_redis_daemonize() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("conf");
        let text = |text: &str| std::fs::write(&file, text).unwrap();
        let nginx = || super::nginx_daemonizes(&["-c".to_owned(), file.display().to_string()]);
        text("user www-data;\n# daemon off;\n");
        assert!(nginx());
        text("user www-data; daemon  off; # for woodward\n");
        assert!(!nginx());
        text("port 6379\ndaemonize yes\n");
        assert!(redis_daemonizes(&[file.display().to_string()]));
    }
}
