use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use super::Hashing;
use crate::tree::{self, Files, Options};

const TREE: &str = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'\nfiles = ['.']\n\
    environment_file = 'env'\ndirectories = ['${dir}/uploads']\noutput.file = '${dir}/out'\n";

fn write(dir: &Path, name: &str, text: &str) {
    fs::create_dir_all(dir.join(name).parent().expect("a parent")).expect("a directory");
    fs::write(dir.join(name), text).expect("a file");
}

fn project() -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (name, text) in [("t.toml", TREE), ("env", "A=1"), ("app/main.py", "one")] {
        write(dir.path(), name, text);
    }
    dir
}

fn digest_with(dir: &Path, files: &Files) -> Option<u64> {
    let options = Options { files: files.clone(), ..Options::default() };
    tree::load(&dir.join("t.toml"), &options).expect("a tree").0.workers[0].files[0].digest
}

fn digest(dir: &Path) -> u64 {
    digest_with(dir, &Files::default().hashing(Hashing::Strict)).expect("a digest")
}

#[test]
fn the_digest_covers_names_contents_and_the_right_to_execute() {
    let (project, elsewhere) = (project(), project());
    let dir = project.path();
    assert_eq!(digest(dir), digest(elsewhere.path()));

    let mut digests = vec![digest(dir)];
    let mut assert_is_new = || {
        assert!(!digests.contains(&digest(dir)), "change {}", digests.len());
        digests.push(digest(dir));
    };
    write(dir, "app/main.py", "two");
    assert_is_new();
    fs::rename(dir.join("app/main.py"), dir.join("app/other.py")).expect("a rename");
    assert_is_new();
    fs::set_permissions(dir.join("app/other.py"), fs::Permissions::from_mode(0o755))
        .expect("a mode");
    assert_is_new();
    write(dir, "app/camera.db", "record(ai, \"temperature\") {}");
    assert_is_new();
    symlink(elsewhere.path().join("app"), dir.join("lib")).expect("a link");
    assert_is_new();
    write(elsewhere.path(), "app/main.py", "three");
    assert_is_new();
}

#[test]
fn data_caches_version_control_and_configuration_are_left_out() {
    let project = project();
    let dir = project.path();
    let before = digest(dir);

    let names = [
        "uploads/a",
        "out",
        "out.1",
        "app/a.db.1",
        "app/b.log.2",
        ".git/HEAD",
        "app/__pycache__/a.pyc",
    ];
    for name in names.iter() {
        write(dir, name, "data");
    }
    let archives = [".out.rotated", "out.2.gz", "app/b.log-20260101.gz", "app/b.log.2026-01-01"];
    for name in archives.iter() {
        write(dir, name, "data");
    }
    let side_files = ["app/a.db-wal", "app/b.sqlite3-shm", "app/c.sqlite-journal"];
    for name in side_files.iter() {
        write(dir, name, "data");
    }
    write(dir, "app/a.db", "SQLite format 3\0");
    write(dir, "app/empty.db", "");
    write(dir, "env", "A=2");
    write(dir, "t.d/layer.toml", "intensity = 9");
    for (target, link) in
        [("../uploads", "app/shared"), ("..", "app/loop"), ("nowhere", "app/.#lock")]
    {
        symlink(target, dir.join(link)).expect("a link");
    }
    nix::unistd::mkfifo(&dir.join("app/pipe"), nix::sys::stat::Mode::S_IRWXU).expect("a FIFO");

    assert_eq!(digest(dir), before);
}

#[test]
fn a_snapshot_keeps_its_digests_and_finds_what_has_changed() {
    let project = project();
    let dir = project.path();
    let disk = Files::default().hashing(Hashing::Strict);
    let before = digest_with(dir, &disk);
    let recorded = disk.named(&dir.join("t.toml"));
    assert!(recorded.changed(&dir.join("t.toml"), &[]).is_empty());

    write(dir, "app/main.py", "two");
    let json = serde_json::to_string(&disk.used()).expect("JSON");
    assert_eq!(
        digest_with(dir, &Files::as_seen(serde_json::from_str(&json).expect("the same"))),
        before
    );
    write(dir, "media/é 1.jpg", "");
    let changed = recorded.changed(&dir.join("t.toml"), &[]);
    assert_eq!(changed[0].details(), " (app/main.py differs, media/é 1.jpg is new)");

    write(dir, "app/main.py", "one");
    assert!(recorded.changed(&dir.join("t.toml"), &[])[0].has_only_new_files());
    assert!(recorded.changed(&dir.join("t.toml"), &[dir.join("media")]).is_empty());
}

#[test]
fn a_digest_without_an_index_still_matches_although_it_covers_an_archived_log() {
    let project = project();
    let dir = project.path();
    write(dir, "app/a.log.2.gz", "old lines");
    let disk = Files::default().hashing(Hashing::Strict);
    digest_with(dir, &disk);
    let mut recorded = disk.named(&dir.join("t.toml"));

    let mut digest = super::Digest::EMPTY;
    for (name, contents) in [("app/a.log.2.gz", "old lines"), ("app/main.py", "one")] {
        digest.add(name.as_ref(), 0o644, crate::util::values::fnv1a(contents.bytes()));
    }
    let json = format!(r#"{{"digest": {}}}"#, digest.0);
    recorded
        .paths
        .values_mut()
        .for_each(|state| *state = serde_json::from_str(&json).expect("a state"));

    assert!(recorded.changed(&dir.join("t.toml"), &[]).is_empty());
    write(dir, "app/main.py", "two");
    assert!(!recorded.changed(&dir.join("t.toml"), &[])[0].has_only_new_files());
}
