//! Tests the archive of `make image` and the image of `examples/container` without a container
//! runtime.

use super::*;

#[test]
fn the_image_starts_recovers_and_exits_with_the_essential_code() {
    let tried = Command::new(bed::repository("examples/container/try"))
        .arg(bed::program())
        .output()
        .expect("the script can be started");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(tried.status.success(), "{}{}", text(&tried.stdout), text(&tried.stderr));
    assert!(
        text(&tried.stdout).ends_with("stopped in order, exit code 3 of the essential service\n")
    );
}

#[test]
fn the_tree_of_the_image_has_no_errors() {
    let tree = bed::repository("examples/container/tree.toml");
    let out = Command::new(bed::program())
        .args(["check", "--init"])
        .arg(tree)
        .output()
        .expect("it starts");
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    // The programs exist only in the image, so warnings about this host are expected.
    let other =
        text.lines().filter(|line| line.contains(": warning:") && !line.contains("on this host"));
    assert_eq!(other.count(), 0, "{text}");
    assert!(out.status.success(), "{text}");
}

#[test]
fn the_archive_is_reproducible_and_names_the_architecture_of_its_program() {
    // Only the ELF header of the program is read, so a small one with another machine type stands
    // in for it.
    let script = r#"
        cp /bin/true program
        printf "$1\\000" | dd of=program bs=1 seek=18 conv=notrunc status=none
        echo 'the notices of the crates' >notices
        export NOTICES=notices
        first=$("$0" program first)

        touch -d 2001-01-01 program notices
        chmod 700 program notices
        mkdir -m 2700 scratch
        cmp "$first" "$(umask 077; TMPDIR=$PWD/scratch TZ=Asia/Tokyo "$0" program second)"

        tar -xf "$first"
        for blob in blobs/sha256/*; do echo "${blob##*/}  $blob"; done | sha256sum --check --quiet
        tar -xzf "$(sed 's/.*"Layers":."\([^"]*\)".*/\1/' manifest.json)"
        cmp program supervisord/woodward
        grep -q 'the notices of the crates' supervisord/licences/THIRD-PARTY-NOTICES
        echo "${first##*/}"
    "#;
    let version = env!("CARGO_PKG_VERSION");

    for (machine, arch, platform) in [(r"\076", "x86_64", "amd64"), (r"\267", "aarch64", "arm64")] {
        let dir = directory();
        let mut command = Command::new("sh");
        command.args(["-ec", script]).arg(bed::repository("units/package/image")).arg(machine);
        let out = command.current_dir(dir.path()).output().expect("the shell can be started");
        assert!(out.status.success(), "{out:?}");
        assert_eq!(
            String::from_utf8_lossy(&out.stdout),
            format!("woodward-{version}-{arch}.oci.tar\n")
        );

        let read = |name: &str| -> serde_json::Value {
            serde_json::from_slice(&fs::read(dir.path().join(name)).expect("a file")).expect("JSON")
        };
        let (index, classic) = (read("index.json"), read("manifest.json"));
        let name = format!("woodward:{version}");
        assert_eq!(index["manifests"][0]["annotations"]["org.opencontainers.image.ref.name"], name);
        assert_eq!(classic[0]["RepoTags"][0], name);
        assert_eq!(index["manifests"][0]["platform"]["architecture"], platform);
        assert_eq!(read(classic[0]["Config"].as_str().expect("a path"))["architecture"], platform);
    }
}

#[test]
fn the_install_line_replaces_a_supervisord_that_comes_first() {
    // The installation goes to layers that exist only in this mount namespace.
    let script = r#"
        cp -r "$0" package && cp /bin/true package/woodward
        mkdir layers venv && mount -t tmpfs layers layers && mkdir layers/upper layers/work
        mount -t overlay overlay -o "lowerdir=/usr,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" /usr
        cp /bin/true venv/supervisord && cp /bin/true venv/supervisorctl
        PATH=$PWD/venv:/usr/bin:/bin

        package/install pip >&2
        readlink venv/supervisord venv/supervisorctl
    "#;
    let dir = directory();
    let mut command = Command::new("unshare");
    command
        .args(["--mount", "sh", "-ec", script])
        .arg(bed::repository("examples/supervisord/package"));
    let out = command.current_dir(dir.path()).output().expect("the shell can be started");

    assert!(
        out.status.success() && out.stdout == b"/usr/bin/woodward\n/usr/bin/woodward\n",
        "{out:?}"
    );
    assert!(
        String::from_utf8_lossy(&out.stderr).contains("venv/supervisord, which comes first"),
        "{out:?}"
    );
}
