//! The options of `woodward web` that manage its accounts.

use std::io::{BufRead, IsTerminal};
use std::path::Path;

use nix::sys::termios::{LocalFlags, SetArg, tcgetattr, tcsetattr};
use woodward_model::util::layout::{self, Column};
use woodward_model::util::report::{self, Code, Failure, print_stderr, print_stderr_raw};

use super::Args;
use crate::web::accounts;

/// Lists, adds or removes accounts in `file`.
pub(super) fn manage(args: &Args, file: &Path) -> Result<Code, Failure> {
    if args.list_users {
        let all = if file.try_exists().unwrap_or(true) {
            accounts::list(file).map_err(failure)?
        } else {
            Vec::new()
        };
        if all.is_empty() {
            print_stderr(format_args!("no accounts in {}", file.display()));
        }
        let mut rows = Vec::new();
        for (name, role, has_password) in all {
            let login = if has_password { "password" } else { "proxy only" };
            rows.push([name, role.name().to_owned(), login.to_owned()]);
        }
        let columns = [Column::Left, Column::Fixed(8), Column::Left];
        report::print(&layout::table(0, columns, &rows).concat());
    } else if let (Some(name), Some(role)) = (&args.add_user, args.role) {
        let password = if args.no_password { None } else { Some(read_password(name)?) };
        accounts::add(file, name, role, password.as_deref()).map_err(failure)?;
        report::print(&format!(
            "saved account {name} with role {} in {}\n",
            role.name(),
            file.display()
        ));
    } else if let Some(name) = &args.remove_user
        && !accounts::remove(file, name).map_err(failure)?
    {
        return Err(Failure::usage(format!(
            "cannot remove {name}: no such account in {}",
            file.display()
        )));
    }
    Ok(Code::Done)
}

pub(super) fn failure(error: accounts::AccountsError) -> Failure {
    Failure::new(Code::Config, error.to_string())
}

/// Reads a password from the first line of standard input. On a terminal, prompts for it and turns
/// off the echo.
fn read_password(name: &str) -> Result<String, Failure> {
    let input = std::io::stdin();
    let cannot = |why: &dyn std::fmt::Display| {
        Failure::new(Code::Failed, format!("cannot read the password of {name}: {why}"))
    };
    let shown = input
        .is_terminal()
        .then(|| tcgetattr(&input))
        .transpose()
        .map_err(|error| cannot(&error))?;
    if let Some(shown) = &shown {
        print_stderr_raw(format_args!("password for {name}: "));
        let mut hidden = shown.clone();
        hidden.local_flags.remove(LocalFlags::ECHO);
        tcsetattr(&input, SetArg::TCSANOW, &hidden).map_err(|error| cannot(&error))?;
    }
    let mut line = String::new();
    let read = input.lock().read_line(&mut line);
    if let Some(shown) = &shown {
        report::print_stderr("");
        tcsetattr(&input, SetArg::TCSANOW, shown).map_err(|error| cannot(&error))?;
    }
    read.map_err(|error| cannot(&error))?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
