//! Tests `GET /v1/changed-code` for services without the key `files`.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;

use serde_json::Value;

use crate::support::bed::{Bed, write_program};

fn listed_services(bed: &Bed) -> Vec<String> {
    let mut stream = UnixStream::connect(bed.socket()).expect("the daemon listens");
    stream.write_all(b"GET /v1/changed-code HTTP/1.0\r\n\r\n").expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("the daemon responds");

    let (_, body) = response.split_once("\r\n\r\n").expect("the response has a body");
    let changes: Vec<Value> = serde_json::from_str(body).expect("the body is a list");
    changes.iter().map(|change| change["paths"].to_string()).collect()
}

#[test]
fn the_api_lists_a_changed_program_script_or_directory_and_no_changed_data() {
    const SCRIPT: &str = "#!/bin/sh\nexec sleep 1000\n";
    let mut bed = Bed::new();
    let deploy = |bed: &Bed, release: &str| {
        let at = |name: &str| bed.path().join(name);
        write_program(&at("next"), SCRIPT);
        fs::rename(at("next"), at("app")).expect("the program is replaced");
        fs::rename(bed.write("next", SCRIPT), at("app.sh")).expect("the script is replaced");
        bed.write("data", release);
        fs::create_dir_all(at(release)).expect("the release is created");
        symlink(release, at("next"))
            .and_then(|()| fs::rename(at("next"), at("current")))
            .expect("a link");
    };
    deploy(&bed, "v1");
    bed.write(
        "tree.toml",
        "id = 't'\nchild = [
            { id = 'program', command = '${dir}/app' },
            { id = 'script', command = ['sh', '-c', 'exec sh app.sh'] },
            { id = 'directory', command = 'sleep 1000', working_directory = '${dir}/current' },
            { id = 'reader', command = 'tail -f data', working_directory = '${dir}' },
        ]",
    );
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert_eq!(listed_services(&bed), [""; 0]);

    // A change within a clock tick of the start does not count.
    bed.wait("the three services are listed", |bed| {
        deploy(bed, "v2");
        listed_services(bed) == [r#"["t/program"]"#, r#"["t/script"]"#, r#"["t/directory"]"#]
    });

    bed.client_ok(&["restart", "t"]);
    assert_eq!(listed_services(&bed), [""; 0]);
}
