//! Compares the whole output of a command with a snapshot, so that a new line is a decision.

/// A stack whose services start one after the other, which fixes the order of their lines. The
/// release `bad` cannot start `web`.
pub fn web_stack(release: &str) -> String {
    let service = |id: &str| {
        format!(
            "[[child]]\nid = '{id}'\nready.fd = 3\ncommand = ['sh', 'serve.sh']\nfiles = ['serve.sh']\n\
             limit = {{ exhausted = 'park', retry_after = '1h' }}\nshutdown = '1m'\n"
        )
    };
    let release = format!("environment.RELEASE = '{release}'\n");
    let migrate =
        "[[child]]\nid = 'migrate'\nkind = 'oneshot'\napply_first = true\ncommand = 'true'\n";
    let [db, web, worker] = ["db", "web", "worker"].map(service);

    format!(
        "id = 'shop'\nstrategy = 'rest_for_one'\n[defaults]\nworking_directory = '${{dir}}'\n\
         {db}{migrate}{release}{web}{release}{worker}{release}"
    )
}

/// The file `serve.sh` of [`web_stack`].
pub const SERVE: &str = "if [ \"$RELEASE\" = bad ]; then echo 'no module named shop'; exit 1; fi\necho >&3\nexec sleep 1000\n";

/// Asserts that `output` has exactly the lines of `expected`, apart from their indentation.
///
/// Durations and PIDs are written as `N`. Lines about waits are left out, because only a slow
/// machine has them.
#[track_caller]
pub fn assert_transcript(output: &str, expected: &str) {
    let lines = output.lines().filter(|line| !line.contains("waiting for ")).map(without_numbers);
    let actual: Vec<String> = lines.collect();
    let expected: Vec<&str> = expected.trim().lines().map(str::trim).collect();

    assert!(
        actual == expected,
        "expected:\n{}\n\nactual:\n{}",
        expected.join("\n"),
        actual.join("\n")
    );
}

fn without_numbers(line: &str) -> String {
    let mut words = Vec::new();
    let mut previous = "";

    for word in line.trim().split(' ') {
        let varies =
            ["after", "pid"].contains(&previous) && word.starts_with(|c: char| c.is_ascii_digit());
        let punctuation = word.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '.');
        words.push(if varies { format!("N{punctuation}") } else { word.to_owned() });
        previous = word;
    }
    words.join(" ")
}
