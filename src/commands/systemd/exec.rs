//! Executes a command line for `woodward units exec`, expanding it at each start as systemd would.
//!
//! Imported trees use it for systemd features that have no tree key: variables in arguments,
//! defaults that an environment file overrides, and a different `argv[0]`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use woodward_formats::units::read::quoting;
use woodward_host::os::sidecar::CANNOT_EXECUTE;
use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_model::util::sort::CollectMap;

/// Execute a command, expanding variables as systemd does
///
/// An argument $NAME is split into words, respecting quotes. ${NAME} is replaced in
/// place, and $$ is a dollar sign. Trees from `woodward units import` use this command.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Set NAME unless it is already set
    #[arg(long, value_name = "NAME=VALUE")]
    default: Vec<OsString>,
    /// Set NAME
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<OsString>,
    /// Unset NAME; with a value, only if it has that value
    #[arg(long, value_name = "NAME[=VALUE]")]
    unset: Vec<OsString>,
    /// Set the program's `argv[0]`, like `@` in a unit
    #[arg(long, value_name = "NAME")]
    name: Option<OsString>,
    /// Program and arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Replaces this process with the command. Returns only on an error.
pub(crate) fn run(args: &Args) -> Result<Code, Failure> {
    let environment = environment(args)?;
    let value = |name: &str| Ok::<_, Infallible>(environment.get(name).cloned());
    let (program, rest) =
        args.command.split_first().ok_or_else(|| Failure::usage("no command was given"))?;
    let name = args.name.as_ref().unwrap_or(program);
    let mut argv = vec![c_string(&bytes_as_chars(name))?];
    for word in rest {
        let Ok(words) = quoting::filled(&bytes_as_chars(word), value);
        argv.extend(words.iter().map(|word| c_string(word)).collect::<Result<Vec<_>, _>>()?);
    }
    let variables: Result<Vec<CString>, Failure> =
        environment.iter().map(|(name, value)| c_string(&format!("{name}={value}"))).collect();
    let variables = variables?;
    let file = c_string(&bytes_as_chars(program))?;
    woodward_keeper::first::give_back();
    let Err(error) = nix::unistd::execvpe(&file, &argv, &variables);
    // Exit with the status that systemd uses for a service that it cannot execute.
    print_stderr(format_args!("cannot execute {}: {}", program.display(), error.desc()));
    std::process::exit(CANNOT_EXECUTE.into())
}

/// Builds the command's environment from this process's environment and the flags.
fn environment(args: &Args) -> Result<BTreeMap<String, String>, Failure> {
    let own =
        std::env::vars_os().map(|(name, value)| (bytes_as_chars(&name), bytes_as_chars(&value)));
    let mut variables: BTreeMap<String, String> = own.collect_map();
    for (pairs, overrides) in [(&args.default, false), (&args.set, true)] {
        for pair in pairs {
            let pair = bytes_as_chars(pair);
            let (name, value) = pair.split_once('=').ok_or_else(|| {
                Failure::usage(format!("cannot set {pair}: it has no `=`")).hint("write NAME=VALUE")
            })?;
            if overrides || !variables.contains_key(name) {
                variables.insert(name.to_owned(), value.to_owned());
            }
        }
    }
    let unset: Vec<String> = args.unset.iter().map(bytes_as_chars).collect();
    variables.retain(|name, value| {
        !unset.iter().any(|of| of == name || *of == format!("{name}={value}"))
    });
    Ok(variables)
}

/// Maps each byte to one character, so that invalid UTF-8 passes through unchanged. All characters
/// with a special meaning are ASCII.
fn bytes_as_chars(bytes: &(impl AsRef<std::ffi::OsStr> + ?Sized)) -> String {
    bytes.as_ref().as_bytes().iter().map(|byte| char::from(*byte)).collect()
}

fn c_string(text: &str) -> Result<CString, Failure> {
    let bytes: Vec<u8> = text.chars().filter_map(|c| u8::try_from(u32::from(c)).ok()).collect();
    let shown = OsString::from_vec(bytes.clone());
    CString::new(bytes).map_err(|_| {
        Failure::usage(format!("cannot pass {}: it contains a NUL character", shown.display()))
    })
}
