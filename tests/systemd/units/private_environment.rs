//! Tests the private environment file, which has the values from `--env` and `${env.NAME}`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::bed::Bed;
use crate::support::bed::Bed as Directory;

const TREE: &str = r#"
environment_file = "/run/site.env"
[[child]]
id = "web-app"
command = "/bin/sleep infinity"
user = "games"
environment = { URL = "amqp://mq/${env.KEY}", SITE = "${env.LICENCE}", COLOUR = "red" }
pass_environment = ["KEY"]
"#;

const WRITE_FILE: &str =
    "printf 'LICENCE=hush-file\\nURL=other\\n' >/run/site.env; chmod 600 /run/site.env";
const AS_NOBODY: &str = "setpriv --reuid 65534 --regid 65534 --clear-groups";
const VARIABLES: &str = r"tr '\0' '\n' </proc/$(pgrep -u games -x sleep)/environ | grep -E '^(KEY|URL|SITE|COLOUR)=' | sort";

fn expected(key: &str) -> String {
    format!("COLOUR=red\nKEY={key}\nSITE=hush-file\nURL=amqp://mq/{key}")
}

/// Returns the lines with a secret in everything that another user can read about the units.
fn leaked(bed: &mut Bed) -> String {
    bed.sh(&format!("{AS_NOBODY} systemctl show -P LoadState t.service | grep -qx loaded"));
    bed.sh_unchecked(&format!(
        "{AS_NOBODY} sh -c \"systemctl show 't*'; grep -rs . /etc/systemd/system /usr/lib/systemd/system/t[.-]* /run/woodward-units\" | grep hush"
    ))
}

fn check_life_cycle(mode: &str) {
    let key = r#"hush 100% "a\b" $c"#;
    let mut bed =
        Bed::with_tree(WRITE_FILE, TREE, &format!("--mode {mode} --now --env 'KEY={key}'"));
    bed.wait("pgrep -u games -x sleep");
    assert_eq!(bed.sh(VARIABLES), expected(key));
    assert_eq!(leaked(&mut bed), "");
    assert_eq!(bed.sh("stat -c %a /etc/systemd/system/t*.service | sort -u"), "644");

    let pid = bed.sh("pgrep -u games -x sleep");
    bed.sh("touch /etc/systemd/system/*.woodward.env; woodward units apply /proof/t.toml");
    assert_eq!(bed.sh("pgrep -u games -x sleep"), pid, "nothing has changed");

    let diff = bed
        .sh_unchecked("woodward units diff /proof/t.toml -o /etc/systemd/system --env KEY=hush-2");
    assert!(diff.contains("the private variables differ") && !diff.contains("hush"), "{diff}");
    bed.sh("woodward units apply /proof/t.toml --env KEY=hush-2");
    bed.wait("pgrep -u games -x sleep");
    assert_eq!(bed.sh(VARIABLES), expected("hush-2"));
    assert_eq!(leaked(&mut bed), "");

    bed.sh("woodward units remove t");
    assert_eq!(bed.sh_unchecked("grep -rl hush /etc/systemd/system"), "");
}

#[test]
fn a_native_unit_gets_values_that_no_other_user_can_read() {
    check_life_cycle("native");
}

#[test]
fn a_supervised_unit_gets_values_that_no_other_user_can_read() {
    check_life_cycle("supervised");
}

#[test]
fn the_generator_writes_the_private_file_beside_its_units() {
    let mut bed = Bed::up();
    let tree = TREE.replace("${env.KEY}", "shop").replace("pass_environment = [\"KEY\"]", "");
    fs::write(bed.path().join("t.toml"), format!("id = \"t\"\n{tree}")).expect("it can be written");
    bed.sh(WRITE_FILE);
    bed.sh("install -D -m 644 -t /etc/woodward/trees /proof/t.toml
        mkdir -p /etc/systemd/system-generators
        ln -s /usr/bin/woodward /etc/systemd/system-generators/woodward-generator
        systemctl daemon-reload; systemctl start t.service");

    bed.wait("pgrep -u games -x sleep");
    assert_eq!(bed.sh(VARIABLES), "COLOUR=red\nSITE=hush-file\nURL=amqp://mq/shop");
    assert_eq!(bed.sh("stat -c %a /run/systemd/generator/t-*.woodward.env"), "600");
    assert_eq!(leaked(&mut bed), "");
}

#[test]
fn exported_and_packaged_units_bring_their_private_file() {
    let mut bed = Bed::up();
    fs::write(bed.path().join("t.toml"), format!("id = \"t\"\n{TREE}")).expect("it can be written");
    bed.sh(WRITE_FILE);

    bed.sh("woodward units generate /proof/t.toml --plain --env KEY=hush-1 -o /run/out
        cp /run/out/* /run/systemd/system; systemctl daemon-reload; systemctl start t.target");
    bed.wait("pgrep -u games -x sleep");
    assert_eq!(bed.sh(VARIABLES), expected("hush-1"));
    assert_eq!(bed.sh_unchecked(&format!("{AS_NOBODY} grep -rs hush /run/out")), "");
    bed.sh("systemctl stop 't.*' 't-*'; cd /run/out; for file in *; do rm \"/run/systemd/system/$file\"; done");

    let install = |bed: &mut Bed, version: u32, key: &str| {
        bed.sh(&format!(
            "rm -f /usr/sbin/policy-rc.d; cd /run
            file=$(woodward units package /proof/t.toml --deb --mode native --env KEY={key} --package-version {version} | tail -n 1)
            dpkg --force-depends -i $file 2>&1"
        ));
        bed.wait("pgrep -u games -x sleep");
        assert_eq!(bed.sh(VARIABLES), expected(key));
        bed.sh("pgrep -u games -x sleep")
    };
    let pid = install(&mut bed, 1, "hush-2");
    assert_eq!(install(&mut bed, 2, "hush-2"), pid, "nothing has changed");
    install(&mut bed, 3, "hush-3");
    assert_eq!(leaked(&mut bed), "");

    let imported = bed.sh_unchecked("woodward units import t.service");
    assert!(
        imported.contains("amqp://mq/hush-3") && !imported.contains(".woodward.env"),
        "{imported}"
    );
}

#[test]
fn the_private_file_needs_a_directory_and_leaves_out_what_systemd_needs_in_the_unit() {
    let directory = Directory::new();
    let tree = "id = 't'\nvars.n = '1'\n[[child]]\nid = 'a'\ncommand = 'true'\n\
                environment = { OWN = '${env.BASE}/${n}', SHORT = 'x7y' }";
    directory.write("t.toml", tree);
    let generate = |flags: &[&str]| {
        let given = ["--env=BASE=/srv/marker", "--env=N=7", "--env=PATH=/opt/bin:/usr/bin"];
        directory.client(&[&["units", "generate", "t.toml"], &given[..], flags].concat())
    };

    for flag in ["--mode=native", "--mode=supervised", "--plain"] {
        let refused = generate(&["--systemd=252", flag]);
        let text = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.stdout.is_empty() && text.contains("add -o DIR"), "{refused:?}");
        assert_eq!(refused.status.code(), Some(64));

        let preview = generate(&["--systemd=252", flag, "--dry-run"]);
        let text = String::from_utf8_lossy(&preview.stdout);
        assert!(text.contains("EnvironmentFile=%Y/t") && !text.contains("marker"), "{preview:?}");
    }

    let output = generate(&["--systemd=252", "--mode=native", "--template=n=1..3", "-o", "new"]);
    assert!(output.status.success(), "{output:?}");
    let unit = directory.read("new/t-a@.service");
    for line in ["OWN=/srv/marker/%i", "PATH=/opt/bin:/usr/bin", "SHORT=x7y"] {
        assert!(unit.contains(&format!("\nEnvironment={line}\n")), "{unit}");
    }
    let file = "new/t-a@.woodward.env";
    assert!(directory.read(file).contains("\n\nBASE=\"/srv/marker\"\nN=\"7\"\n\n"));
    let about = fs::metadata(directory.path().join(file)).expect("it was written");
    assert_eq!(about.permissions().mode() & 0o777, 0o600);

    // This release cannot name the directory of a unit.
    assert!(generate(&["--systemd=239", "--mode=supervised", "-o", "old"]).status.success());
    let unit = directory.read("old/t.service");
    assert!(unit.contains("EnvironmentFile=-/etc/systemd/system/t.woodward.env\n"), "{unit}");
}
