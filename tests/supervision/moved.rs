//! An apply from another directory than the one that the tree runs from.

use std::fs;
use std::os::unix::fs::symlink;

use crate::support::bed::Bed;

/// Returns a tree whose one service has these keys.
fn tree(keys: &str) -> String {
    format!("id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\ncommand = 'sleep 100${{n}}'\n{keys}\n")
}

/// Runs a tree from the directory `live`, beside a second checkout whose name has a space.
fn start(keys: &str) -> Bed {
    let mut bed = Bed::new();
    for checkout in ["live", "new copy"] {
        fs::create_dir_all(bed.path().join(checkout).join("data")).expect("a directory");
        bed.write(&format!("{checkout}/env"), "A=1");
        bed.write(&format!("{checkout}/t.toml"), &tree(keys));
    }
    bed.run(&["live/t.toml"]);
    bed.wait_until_up();
    bed
}

#[track_caller]
fn refusal(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(78), "{text}");
    assert!(text.contains("another directory would change"), "{text}");
    text
}

#[test]
fn an_apply_from_a_second_checkout_is_refused_if_it_would_move_a_service() {
    let bed = start("working_directory = '/'");
    bed.client_ok(&["apply", "--var", "n=2"]);
    let pid = bed.pid("t/a");

    for (keys, key) in [
        ("", "working_directory"),
        ("working_directory = 'data'", "working_directory"),
        ("working_directory = '${dir}/data'", "working_directory"),
        ("working_directory = '/'\ndirectories = ['${dir}/data']", "directories"),
        ("working_directory = '/'\nenvironment.URL = 'sqlite://${dir}/a.db'", "environment.URL"),
        ("working_directory = '/'\nenvironment_file = 'env'", "environment_file"),
        ("working_directory = '/'\nfiles = ['data']", "files"),
    ] {
        bed.write("new copy/t.toml", &tree(keys));
        let text = refusal(&bed, &["apply", "new copy/t.toml"]);
        assert!(text.contains(&format!("t/a ({key})")) && text.contains("live/t.toml"), "{text}");
    }
    refusal(&bed, &["apply", "new copy/t.toml", "--dry-run"]);
    bed.write("live/pointer.toml", "include = '../new copy/t.toml'");
    refusal(&bed, &["apply", "live/pointer.toml"]);

    // A script that rolls back after every failure must not undo the previous deploy.
    bed.client_ok(&["rollback"]);
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn a_file_whose_paths_lead_to_the_same_files_may_come_from_anywhere() {
    let bed = start("working_directory = '${dir}/data'");
    let (pid, live) = (bed.pid("t/a"), bed.path().join("live").display().to_string());

    let absolute = format!("working_directory = '{live}/data'\nenvironment_file = '-{live}/none'");
    bed.write("new copy/t.toml", &tree(&absolute));
    bed.client_ok(&["apply", "new copy/t.toml"]);
    assert_eq!(bed.pid("t/a"), pid);

    for checkout in ["live", "new copy"] {
        symlink("../live/data", bed.path().join(checkout).join("shared")).expect("a link");
    }
    let shared = "working_directory = '${dir}/shared'\nenvironment.PID_FILE = '${dir}/../a.pid'";
    bed.write("live/t.toml", &tree(shared));
    bed.client_ok(&["apply", "live/t.toml"]);

    symlink("live", bed.path().join("current")).expect("a link");
    bed.write("live/t.toml", &tree("working_directory = '${dir}'"));
    bed.client_ok(&["apply", "current/t.toml"]);
    bed.stop();
}

#[test]
fn a_relative_include_outside_the_directory_moves_with_the_checkout() {
    let mut bed = Bed::new();
    for checkout in ["one", "two"] {
        fs::create_dir_all(bed.path().join(checkout).join("deploy")).expect("a directory");
        bed.write(&format!("{checkout}/app.toml"), &tree("working_directory = '${dir}'"));
        let root = "id = 'site'\n[[child]]\nid = 't'\ninclude = '../app.toml'\n";
        bed.write(&format!("{checkout}/deploy/site.toml"), root);
    }
    bed.run(&["one/deploy/site.toml"]);
    bed.wait_until_up();

    assert!(refusal(&bed, &["apply", "two/deploy/site.toml"]).contains("site/t/a"));
    bed.stop();
}

#[test]
fn a_rollback_may_move_a_service_and_says_so() {
    let bed = start("working_directory = '${dir}/data'");
    bed.write("new copy/t.toml", &tree("working_directory = '/'"));
    bed.client_ok(&["apply", "new copy/t.toml"]);

    let note = format!("t/a moves from / to {}/live/data", bed.path().display());
    for args in [&["rollback", "--dry-run"][..], &["rollback"]] {
        let text = bed.client_ok(args);
        assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(&note), "{text}");
    }
    bed.stop();
}
