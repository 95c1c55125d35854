//! Tests the queries about a tree whose daemon has exited.

use super::Console;
use crate::support::bed::Bed;

/// A tree that gives up once the file `broken` exists.
pub const FRAGILE: &str = r#"
id        = "t"
intensity = 1

[[child]]
id      = "db"
command = ["sh", "-c", "until [ -e ${dir}/broken ]; do sleep 0.2; done; echo cannot open the data file; exit 37"]
output  = { file = "${dir}/db.log", stamp = "time" }
"#;

#[test]
fn a_tree_that_gave_up_is_explained_alone_and_beside_a_running_tree() {
    let mut bed = Bed::up(FRAGILE);
    bed.write("broken", "");
    bed.wait_for_exit();
    let state = bed.path().join("state").display().to_string();
    let other = Bed::up(&super::TREE.replace("\"t\"", "\"other\""));
    for (console, is_beside) in [
        (Console::start(&bed, &["--state", &state]), false),
        (Console::start(&other, &["--state", &state]), true),
    ] {
        let get = |address: &str| {
            console.request(&format!("GET {address}"), &[&console.auth_header()], "")
        };
        for (address, text) in [
            ("/v1/why?path=t/db", "exit 37"),
            ("/v1/incidents", "exit 37"),
            ("/v1/incidents?path=t/db", "exit 37"),
            ("/v1/events?path=t&n=1", "tree_ended"),
            ("/v1/stretches?path=t/db", "\"down\""),
            ("/v1/availability", "t/db"),
            ("/v1/strips", "t/db"),
            ("/logs", "cannot open the data file"),
            ("/logs?path=t/db&follow=true", "cannot open the data file"),
        ] {
            let response = get(address);
            assert!(
                response.status == 200 && response.body.contains(text),
                "{address}: {}",
                response.body
            );
        }
        assert_eq!(get("/v1/strips").body.contains("other/a"), is_beside);
        assert_eq!(get("/v1/incidents?since=yesterday").status, 400);
        assert_ne!(get("/v1/why?path=t/unknown").status, 200);
    }
    other.stop();
}

#[test]
fn a_removed_service_is_found_in_its_own_file_wherever_the_others_write() {
    for output in ["'auto'", "'null'", "{ file = '${dir}/kept.log' }"] {
        let mut bed = Bed::new();
        bed.settings("journal = 'off'");
        let kept =
            format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\noutput = {output}\n");
        let removed = "[[child]]\nid = 'b'\nready.log = 'finished'\n\
                       command = ['sh', '-c', 'echo payment failed; echo finished; exec sleep 1000']";
        bed.write("tree.toml", &format!("{kept}{removed}"));
        bed.client_ok(&["run", "-d", "tree.toml", "--state", "state"]);
        bed.write("tree.toml", &kept);
        bed.client_ok(&["apply", "tree.toml"]);

        for scope in [&[][..], &["t"], &["t/b", "--state", "state"]] {
            let found = bed.client_ok(&[&["logs", "--grep", "payment"], scope].concat());
            assert_eq!(found.matches("payment failed").count(), 1, "{output} {scope:?}: {found}");
        }
        let console = Console::start(&bed, &[]);
        for query in ["grep=payment", "path=t&grep=payment", "path=t/b"] {
            let request = format!("GET /logs?{query}");
            let found = console.request(&request, &[&console.auth_header()], "").body;
            assert_eq!(found.matches("payment failed").count(), 1, "{output} {query}: {found}");
        }
        bed.client_ok(&["shutdown"]);
    }
}
