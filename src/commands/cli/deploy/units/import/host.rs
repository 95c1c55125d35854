//! Reads the values of systemd's `%` specifiers, and the settings of its manager, on this host.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use woodward_formats::units::read::Host;
use woodward_formats::units::read::import::Manager;
use woodward_formats::units::{Release, Scope};
use woodward_host::os::procfs;
use woodward_model::safe_path;
use woodward_model::util::sort::CollectMap;

/// Returns the specifier values and the locale of this host, for the system manager or the caller's
/// user manager.
pub(crate) fn read(scope: Scope, release: Release) -> Host {
    let mut host = Host::default();
    if let Some(program) =
        std::env::current_exe().ok().and_then(|path| path.to_str().map(str::to_owned))
    {
        host.program = program;
    }

    let file = |path: &str| fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let full = procfs::text("sys/kernel/hostname").filter(|name| name.contains('.'));
    let os = read_assignments("/etc/os-release", "/usr/lib/os-release");
    let machine = read_assignments("/etc/machine-info", "");
    let known = [
        ('H', full),
        ('m', file("/etc/machine-id").filter(|id| id.len() == 32)),
        ('v', procfs::text("sys/kernel/osrelease")),
        ('q', machine.get("PRETTY_HOSTNAME").cloned()),
        ('a', Some(architecture().to_owned())),
        ('s', shell()),
    ];
    host.specifiers.extend(known.into_iter().filter_map(|(c, value)| Some((c, value?))));

    let fields = [
        ('o', "ID"),
        ('w', "VERSION_ID"),
        ('W', "VARIANT_ID"),
        ('B', "BUILD_ID"),
        ('M', "IMAGE_ID"),
        ('A', "IMAGE_VERSION"),
    ];
    let fields = fields.into_iter().map(|(c, name)| (c, os.get(name).cloned().unwrap_or_default()));
    host.specifiers.extend(fields);

    let locale = read_assignments("/etc/locale.conf", "/etc/default/locale").into_iter();
    let locale: Vec<_> =
        locale.filter(|(name, _)| name.starts_with("LC_") || name.starts_with("LANG")).collect();
    if !locale.is_empty() {
        host.locale = locale;
    }

    if scope == Scope::User {
        host.specifiers.extend(user_specifiers(release));
    }
    host
}

/// Returns the system manager or the caller's user manager, as systemd-system.conf(5) configures
/// it.
pub(crate) fn manager(scope: Scope, host: &Host) -> Manager {
    let is_user = scope == Scope::User;
    let name = if is_user { "user" } else { "system" };
    let mut roots = vec!["/usr/lib", "/usr/local/lib", "/run", "/etc"];
    if is_user {
        roots.extend(host.specifiers.get(&'E').map(String::as_str));
    }

    // A file replaces those with the same name in earlier directories.
    let mut main = String::new();
    let mut drop_ins = BTreeMap::new();
    for root in roots {
        main = fs::read_to_string(format!("{root}/systemd/{name}.conf")).unwrap_or(main);
        for entry in
            fs::read_dir(format!("{root}/systemd/{name}.conf.d")).into_iter().flatten().flatten()
        {
            if entry.path().extension().is_some_and(|it| it == "conf") {
                drop_ins.insert(
                    entry.file_name(),
                    fs::read_to_string(entry.path()).unwrap_or_default(),
                );
            }
        }
    }

    let mut defaults = Vec::new();
    for text in [main].into_iter().chain(drop_ins.into_values()) {
        for line in text.replace("\\\n", " ").lines().map(str::trim) {
            if let Some((key, value)) = line.split_once('=')
                && key.starts_with("Default")
            {
                defaults.push((key.trim().to_owned(), value.trim().to_owned()));
            }
        }
    }
    Manager { is_user, defaults, read_file: Some(|path| safe_path::read(Path::new(path))) }
}

/// Returns the specifiers that differ for a user manager: the user, the group and their
/// directories.
fn user_specifiers(release: Release) -> Vec<(char, String)> {
    let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let id = |id: u32| id.to_string();
    let (uid, gid) = (nix::unistd::getuid(), nix::unistd::getgid());
    let user = nix::unistd::User::from_uid(uid).ok().flatten();
    let group = nix::unistd::Group::from_gid(gid).ok().flatten();
    let home = set("HOME").or_else(|| user.as_ref().map(|user| user.dir.display().to_string()));
    let home = home.unwrap_or_else(|| "/".to_owned());
    let below =
        |name: &str, default: &str| set(name).unwrap_or_else(|| format!("{home}/{default}"));
    let config = below("XDG_CONFIG_HOME", ".config");
    let state = if release >= Release(254) {
        below("XDG_STATE_HOME", ".local/state")
    } else {
        config.clone()
    };

    vec![
        ('u', user.map_or_else(|| id(uid.as_raw()), |user| user.name)),
        ('U', id(uid.as_raw())),
        ('g', group.map_or_else(|| id(gid.as_raw()), |group| group.name)),
        ('G', id(gid.as_raw())),
        ('t', set("XDG_RUNTIME_DIR").unwrap_or_else(|| format!("/run/user/{uid}"))),
        ('C', below("XDG_CACHE_HOME", ".cache")),
        ('L', format!("{state}/log")),
        ('S', state),
        ('E', config),
        ('h', home.clone()),
    ]
}

/// Returns the value of `%s`: the caller's shell. For the system manager, the caller is root.
fn shell() -> Option<String> {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten()?;
    Some(user.shell.display().to_string())
}

/// Returns systemd's name for this CPU architecture.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "x86-64",
        "aarch64" => "arm64",
        "powerpc64" if cfg!(target_endian = "little") => "ppc64-le",
        "powerpc64" => "ppc64",
        other => other,
    }
}

/// Parses the `NAME=value` lines of the first of two files that can be read.
fn read_assignments(first: &str, second: &str) -> BTreeMap<String, String> {
    let text =
        [first, second].into_iter().map(Path::new).find_map(|path| fs::read_to_string(path).ok());
    let text = text.unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.trim_matches(['"', '\'']).to_owned()))
        .collect_map()
}
