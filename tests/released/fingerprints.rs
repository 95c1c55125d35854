//! The fingerprints of embedded services keep their bytes. Otherwise a program that is built with
//! the new library would restart the services that have outlived its predecessor.

use woodward::embed::Builder;

use super::{name, read, recording, releases_with, write};

/// No service is started, so no socket is opened and no path has to exist.
const TREE: &str = r#"
id = "t"

[[child]]
id = "plain"
command = "sleep 1000"
autostart = false

[[child]]
id = "listening"
command = "sleep 1000"
autostart = false
environment.MODE = "fast"
working_directory = "/srv/t"
listen = [
  { name = "http", stream = "127.0.0.1:8080" },
  { datagram = "[::1]:8081" },
  { name = "control", unix = "/srv/t/control.sock", mode = "0660", group = "adm", backlog = 16 },
]

[[child]]
id = "confined"
command = "sleep 1000"
autostart = false
capabilities = ["CAP_NET_BIND_SERVICE"]
no_new_privileges = true
private_tmp = true
read_only_paths = ["/usr"]

[[child]]
id = "strict"
command = "sleep 1000"
autostart = false
directories = ["/srv/t/data"]
harden = "strict"
nice = 5
cpu_affinity = "0"
"#;

#[tokio::test]
async fn embedded_services_keep_their_released_fingerprints() {
    let directory = tempfile::tempdir().expect("a directory");
    let (file, state) = (directory.path().join("t.toml"), directory.path().join("run"));
    write(&file, TREE);
    let builder = Builder::read(&file).expect("the tree is valid").outlive(&state);
    let running = builder.start().await.expect("the tree starts");
    let today = read(&state.join("services.json"));
    running.stop().await.expect("the tree stops");

    if let Some(release) = recording() {
        return write(&release.join("fingerprints.json"), &today);
    }
    for release in releases_with("fingerprints.json") {
        assert_eq!(today, read(&release.join("fingerprints.json")), "{}", name(&release));
    }
}
