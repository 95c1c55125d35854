//! `woodward init`: writes a first tree file.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use woodward_host::settings::boot;
use woodward_model::tree::syntax::write;
use woodward_model::tree::{self, Files, Foreign, Severity};
use woodward_model::util::input;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::daemon::trees::is_id;

/// The usual names of the files that `woodward import` converts.
const IMPORTABLE: [&str; 6] = [
    "Procfile",
    "compose.yaml",
    "compose.yml",
    "docker-compose.yaml",
    "docker-compose.yml",
    "supervisord.conf",
];

/// Write a short, commented tree file to start from
///
/// In this tree, a service that keeps crashing is parked and retried later, and
/// the other services keep running. An existing file is never overwritten.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Write the tree to this file [default: ID.toml]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Id of the tree [default: the name of the current directory]
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    /// The command of the first service, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    report::end(init(args))
}

fn init(args: &Args) -> Result<Code, Failure> {
    let here = std::env::current_dir().map_err(|error| {
        let why = tree::describe_io_error(&error);
        Failure::new(Code::Failed, format!("cannot find the current directory: {why}"))
    })?;
    let id = args.id.clone().unwrap_or_else(|| id_of_directory(&here));
    if !is_id(&id) {
        return Err(Failure::usage(format!("cannot use {id:?} as the id of a tree"))
            .hint("use only letters, digits and _ . : @ -, and do not start with a dot"));
    }

    let file = args.output.clone().unwrap_or_else(|| format!("{id}.toml").into());
    let directory = directory_line(&here, &file);
    let name = file.to_string_lossy();
    let name = shlex::try_quote(&name).unwrap_or_default();

    let is_python = |word: &str| word.contains("python") || word.ends_with(".py");
    let environment = if args.command.iter().flat_map(|line| line.split(' ')).any(is_python) {
        "\nenvironment = { PYTHONUNBUFFERED = \"1\" }   # otherwise Python holds back its output"
    } else {
        ""
    };
    let text = |command: &str| text(&id, &directory, &format!("{command}{environment}"));
    let text = match &args.command[..] {
        [] => text("\"sleep infinity\"   # your program; it must stay in the foreground"),
        // A whole command line in quotes is split when the tree is read, unless it needs a shell.
        [line] if line.contains(' ') && !Path::new(line).is_file() => {
            let split = text(&write::string(line));
            if check(&split).is_ok() { split } else { text(&write::list(["sh", "-c", line])) }
        }
        // Only a shell understands a leading `NAME=value`, and `env` does the same without one.
        [first, _, ..] if first.contains('=') && !Path::new(first).is_file() => {
            let arguments: Vec<String> =
                ["env".to_owned()].into_iter().chain(args.command.clone()).collect();
            text(&write::list(&arguments[..]))
        }
        arguments => text(&write::list(arguments)),
    };

    check(&text)?;
    let written = create(&file, &text);
    if written.is_ok() {
        let edit = if args.command.is_empty() { "put your command in it, and " } else { "" };
        report::print(&format!(
            "wrote {}\n{edit}start it with: woodward run -d {name}\n",
            file.display()
        ));
    }

    for path in IMPORTABLE.map(Path::new).into_iter().filter(|path| path.is_file()) {
        let text = woodward_model::import::text::read(path).unwrap_or_default();
        if let Some(foreign) = Foreign::of(path, &text) {
            let command = foreign.import_command(path);
            report::print(&format!(
                "hint: this directory has {}; convert it with: {command}\n",
                foreign.what
            ));
        }
    }

    written.map(|()| Code::Done)
}

/// Returns the line that makes the services run in `here`, for which the command was typed. It is
/// empty if that is the default.
fn directory_line(here: &Path, file: &Path) -> String {
    let is_beside = here.join(file).parent() == Some(here);
    let is_installed = boot::tree_options().trees.iter().any(|it| input::is_same_file(it, here));
    if is_beside && !is_installed {
        return String::new();
    }
    format!("working_directory = {}\n", write::string(&here.to_string_lossy()))
}

fn id_of_directory(directory: &Path) -> String {
    let name = write::id(&directory.file_name().unwrap_or_default().to_string_lossy());
    // A leading dash would make the name of the file an option.
    match name.trim_start_matches(['.', '-', '_']) {
        "" => "site".to_owned(),
        name => name.to_owned(),
    }
}

/// Checks the text of a tree, so that an invalid one is never written.
fn check(text: &str) -> Result<(), Failure> {
    let place = Path::new("tree.toml");
    let options =
        tree::Options { files: Files::of(place, text), ..tree::Options::of_this_process() };
    let diagnostics = tree::load(place, &options).err().unwrap_or_default();
    match diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error) {
        Some(error) => Err(Failure::usage(format!("cannot write a tree: {}", error.message))),
        None => Ok(()),
    }
}

/// Returns the tree file. `directory` is a whole line or empty, and `command` is a TOML value.
fn text(id: &str, directory: &str, command: &str) -> String {
    let id = write::string(id);
    format!(
        r#"# A woodward tree. After an edit, run `woodward apply` to restart only what has changed.
id    = {id}
order = "dependencies"   # services start in parallel, except as `after` requires

# These keys apply to every service.
[defaults]
{directory}# A service that keeps crashing is parked while the others keep running. It is started
# again after this time, or after a minute without this line.
limit = {{ retry_after = "5m" }}

[[child]]
id      = "app"
command = {command}
# ready = {{ tcp = "127.0.0.1:8000" }}   # when it is up, and its dependents may start
# files = ["app"]   # its code, so that `woodward apply` restarts it after a checkout

# [[child]]
# id      = "worker"
# command = "./worker"
# after   = ["app"]
"#
    )
}

/// Writes a new file. It fails if anything exists at that path, even a dangling symbolic link.
fn create(path: &Path, text: &str) -> Result<(), Failure> {
    let cannot =
        |why: &str| Failure::new(Code::Failed, format!("cannot write {}: {why}", path.display()));
    let mut file = File::create_new(path).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            cannot("it already exists").hint("choose another name with --output FILE")
        }
        _ => cannot(&tree::describe_io_error(&error)),
    })?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        // Half a file would make the next attempt fail too.
        let _ = fs::remove_file(path);
        cannot(&tree::describe_io_error(&error))
    })
}
