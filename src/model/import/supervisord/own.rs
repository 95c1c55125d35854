//! Reads the keys of a `supervisord.conf` that configure `supervisord` and `supervisorctl`
//! themselves.

use std::path::PathBuf;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit};

use super::source::Source;
use super::values::{home_of, parse_bool, parse_size, parse_umask};
use crate::import::size::Totals;
use crate::import::{Asked, expansion};
use crate::util::process_status::ProcessStatus;

/// The attributes that programs inherit from the keeper, and that the daemon changes for itself.
struct Inherited {
    umask: u32,
    open_files: Option<(u64, u64)>,
}

static INHERITED: OnceLock<Inherited> = OnceLock::new();

/// Notes what the daemon was started with. Call this before it raises its limit on open files.
pub fn note_inherited(umask: u32) {
    INHERITED
        .get_or_init(|| Inherited { umask, open_files: getrlimit(Resource::RLIMIT_NOFILE).ok() });
}

/// Returns the umask that programs inherit.
pub fn umask() -> Option<u32> {
    match INHERITED.get() {
        Some(inherited) => Some(inherited.umask),
        // umask(2) would have to change it, which affects the other threads.
        None => parse_umask(ProcessStatus::read("/proc/self/status").field("Umask")?),
    }
}

/// Returns the soft and the hard limit on open files that programs inherit. Only the daemon knows
/// them.
pub(super) fn open_files() -> Option<(u64, u64)> {
    INHERITED.get()?.open_files
}

/// Expands a leading `~` or `~user`. As in Python, the path stays unchanged if that home is
/// unknown.
pub fn expand_home(path: &str) -> PathBuf {
    let (first, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    let home = match first.strip_prefix('~') {
        Some("") => std::env::home_dir().map(|home| home.display().to_string()),
        user => user.and_then(home_of),
    };
    PathBuf::from(home.unwrap_or_else(|| first.to_owned()) + rest)
}

/// A configuration file. Errors in other keys are reported when it is converted.
pub struct OwnSettings {
    request: Asked,
    source: Source,
}

impl OwnSettings {
    pub fn read(request: Asked) -> OwnSettings {
        OwnSettings {
            source: Source::read(&request, &mut Totals::default(), &mut Vec::new()),
            request,
        }
    }

    /// Returns the expanded value of a key, if the file has it.
    pub fn get(&self, section: &str, key: &str) -> Result<Option<String>, String> {
        let entry =
            self.source.section(section).and_then(|section| self.source.value(section, key));
        let Some(entry) = entry else { return Ok(None) };
        let value = expansion::expand_percent(&entry.value, &mut |name| match name {
            "here" => Some(self.source.directory_of(entry).display().to_string()),
            "host_node_name" => Some(self.request.host.clone()),
            name => self.request.environment.get(name.strip_prefix("ENV_")?).cloned(),
        });
        value.map(Some).map_err(|why| format!("{}: {why}", entry.location))
    }

    /// Returns the name of each section with the names of its keys.
    pub fn sections(&self) -> impl Iterator<Item = (&str, Vec<&str>)> {
        let sections = self.source.sections.iter();
        sections
            .map(|section| (section.name.as_str(), section.keys.keys().map(|key| &**key).collect()))
    }

    /// Returns whether a switch of `[supervisord]` is on.
    pub fn is_on(&self, key: &str) -> Result<bool, String> {
        let parse =
            |text: String| parse_bool(&text).ok_or_else(|| format!("{key}={text}: invalid value"));
        self.get("supervisord", key)?.map_or(Ok(false), parse)
    }

    /// Parses a size such as `50MB`.
    pub fn size(text: &str) -> Result<u64, String> {
        parse_size(text).ok_or_else(|| format!("{text} is not a size"))
    }

    /// Parses a umask or a file mode.
    pub fn mode(text: &str) -> Result<u32, String> {
        parse_umask(text).ok_or_else(|| format!("{text} is not an octal number"))
    }
}
