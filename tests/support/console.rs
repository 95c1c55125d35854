//! A service with a console, and clients that stay attached to it.

use std::fs::File;
use std::process::{Child, Output, Stdio};

use super::bed::Bed;

/// A tree whose service `t/ioc` answers each line, and has a few commands. `extra` adds keys to the
/// service.
pub fn tree(extra: &str) -> String {
    let script = r#"
printf '\033[1mrun %s\033[0m is ready\n' $WOODWARD_GENERATION
while printf 'ioc> '; read -r line; do
    case $line in
        exit) echo goodbye; exit 0;;
        crash) exit 3;;
        login) stty -echo; echo password:; read -r secret; stty echo; echo "it has $${#secret} letters";;
        flood) head -c 6000000 /dev/zero | tr '\0' x | fold -w 200; touch over;;
        size) echo "size $(stty size </dev/tty) $TERM" >/dev/stdout;;
        *) echo "got [$line]";;
    esac
done"#;
    format!(
        "id = \"t\"\n[[child]]\nid = \"ioc\"\ncommand = [\"sh\", \"-c\", {script:?}]\nconsole = true\n\
         ready.log = \"is ready\"\n{extra}\n[[child]]\nid = \"plain\"\ncommand = \"sleep 1000\"\n"
    )
}

/// Types a line into `t/ioc`.
pub fn send(bed: &Bed, line: &str) {
    bed.client_ok(&["attach", "ioc", "--send", line]);
}

/// Waits until the output of a client command contains `text`.
pub fn wait_for(bed: &Bed, args: &[&str], text: &str) {
    bed.wait(text, |bed| String::from_utf8_lossy(&bed.client(args).stdout).contains(text));
}

/// Returns the exit code and the standard error of a command.
pub fn failure(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// A client that runs in the background. Dropping it kills the client.
pub struct Background(pub Child);

impl Background {
    /// Runs a client command. Its standard input is a pipe, and all its output goes to the file
    /// `name`.
    pub fn start(bed: &Bed, args: &[&str], name: &str) -> Background {
        let file = File::create(bed.path().join(name)).expect("a file can be created");
        let errors = file.try_clone().expect("a descriptor can be duplicated");
        let mut command = bed.command();
        command.args(args).stdin(Stdio::piped()).stdout(file).stderr(errors);
        Background(command.spawn().expect("the program can be started"))
    }

    /// Waits until the client exits, and returns its exit code.
    pub fn exit_code(&mut self) -> Option<i32> {
        super::wait::until_some("the client to exit", || {
            self.0.try_wait().expect("it is our child")
        })
        .code()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The client may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
