//! The walk among files of one user. `tests/privileged/links.rs` has the cases with other accounts.

use std::fs;
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;

use super::*;

const PLAIN: NewDirectories = NewDirectories { device: None, set_up: &|_, _| Ok(()) };

#[test]
fn a_file_is_read_with_and_without_links_on_the_way() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("real")).unwrap();
    fs::write(dir.path().join("real/file"), "text").unwrap();
    symlink("real", dir.path().join("link")).unwrap();
    symlink("../link/file", dir.path().join("real/alias")).unwrap();

    // The shortcut must leave every link to the walk, which checks its owner.
    assert!(Directory::without_links(&dir.path().join("link")).unwrap().is_none());
    assert!(Directory::without_links(&dir.path().join("link/gone")).unwrap().is_none());
    // A bare file name has an empty parent, which is not a missing directory.
    assert!(Directory::without_links(Path::new("")).unwrap().is_none());
    assert_eq!(read(&dir.path().join("gone/file")).unwrap_err().kind(), ErrorKind::NotFound);

    for path in ["real/file", "link/file", "real/alias"] {
        assert_eq!(read(&dir.path().join(path)).unwrap(), b"text", "{path}");
    }
}

#[test]
fn a_walk_ends_where_the_kernel_does() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name);
    fs::create_dir_all(at("a/b")).and_then(|()| fs::write(at("a/file"), "")).expect("made");
    let absolute = at("a/b");
    for (link, target) in
        [("deep", absolute.as_path()), ("a/b/up", "../file".as_ref()), ("loop", "loop".as_ref())]
    {
        symlink(target, at(link)).expect("a link");
    }

    for name in [
        "a",
        "a/./file",
        "deep/..",
        "deep/../file",
        "deep/up",
        "deep/up/x",
        "gone",
        "gone/x",
        "loop",
    ] {
        let walked = resolve(&at(name)).and_then(|entry| entry.metadata().cloned());
        let identify = |found: io::Result<Metadata>| {
            found
                .map(|file| std::os::unix::fs::MetadataExt::ino(&file))
                .map_err(|error| error.raw_os_error())
        };
        assert_eq!(identify(walked), identify(fs::metadata(at(name))), "{name}");
    }
}

#[test]
fn a_directory_that_is_swapped_after_the_walk_redirects_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name);
    fs::create_dir(at("logs")).and_then(|()| fs::create_dir(at("other"))).expect("made");

    let entry = resolve(&at("logs/x.log")).expect("a place");
    fs::rename(at("logs"), at("moved"))
        .and_then(|()| symlink("other", at("logs")))
        .expect("swapped");
    entry.create(0o600).expect("created");
    assert!(at("moved/x.log").exists() && !at("other/x.log").exists());
}

#[test]
fn a_file_that_is_swapped_after_the_walk_is_not_opened() {
    let dir = tempfile::tempdir().expect("a directory");
    let [file, marker] = ["file", "marker"].map(|name| dir.path().join(name));
    fs::write(&file, "").and_then(|()| fs::write(&marker, "")).expect("written");
    let entry = resolve(&file).expect("a place");

    fs::remove_file(&file).and_then(|()| symlink(&marker, &file)).expect("a link");
    entry.open_to_append(Accept::Streams).expect_err("the link is not followed");
    fs::remove_file(&file).expect("removed");
    nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");
    assert!(is_refusal(
        &entry.open_to_read(Accept::Regular).expect_err("it is not a regular file")
    ));
}

#[test]
fn the_missing_target_of_a_link_to_a_directory_is_not_created() {
    let dir = tempfile::tempdir().expect("a directory");
    let at = |name: &str| dir.path().join(name);
    symlink("disk/log", at("log")).expect("a link");

    let error = resolve_creating(&at("log/app/x.log"), PLAIN).expect_err("the disk is not mounted");
    assert!(error.kind() == ErrorKind::NotFound && !at("disk").exists(), "{error}");
}

#[test]
fn a_pipe_is_read_through_dev_fd() {
    let (reader, mut writer) = io::pipe().expect("a pipe");
    writer.write_all(b"A=1\n").expect("written");
    drop(writer);
    assert_eq!(read(format!("/dev/fd/{}", reader.as_raw_fd()).as_ref()).expect("read"), b"A=1\n");
}
