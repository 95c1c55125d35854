//! Tests of the units for an older systemd. `UNITS_ROOT` runs them on such a release.

use super::bed::Bed;

const TREE: &str = r#"
[vars]
word = ""
[[child]]
id = "a"
command = ["sh", "-c", "echo \"$0\" >>/run/starts; exec sleep infinity", "${word}"]
"#;

/// Makes `systemctl --version` report the release in /run/release.
const OLD_SYSTEMCTL: &str = r#"echo 239 >/run/release; mkdir -p /opt/old; PATH=/opt/old:$PATH
printf '#!/bin/sh\n[ "$1" != --version ] || exec echo systemd $(cat /run/release)\nexec /bin/systemctl "$@"\n' >/opt/old/systemctl
chmod +x /opt/old/systemctl"#;

#[test]
fn an_older_systemd_gets_a_supervised_unit_without_newer_syntax() {
    let mut bed = Bed::with_tree(OLD_SYSTEMCTL, TREE, "--var 'word=5$$'");
    let unit = bed.sh("systemctl cat t");
    assert!(unit.contains("Mode=supervised"), "{unit}");
    for newer in ["=:", "OOMPolicy", "WatchdogSignal", "LogRateLimit", "DelegateSubgroup"] {
        assert!(!unit.contains(newer), "{newer} in {unit}");
    }

    bed.sh_unchecked("systemctl start t");
    bed.wait("pgrep -x sleep");
    bed.sh("kill -KILL $(pgrep -x sleep)");
    bed.wait("[ $(wc -l </run/starts) = 2 ]");
    assert_eq!(bed.sh("systemctl stop t; pgrep -x sleep; cat /run/starts"), "5$$\n5$$");

    for (release, mode, reason) in
        [(247, "native", "need systemd 252"), (219, "auto", "219 is too old")]
    {
        let generate = format!("woodward units generate /proof/t.toml --mode {mode}");
        let output = bed.sh(&format!("echo {release} >/run/release; {generate}; echo $?"));
        assert!(output.contains(reason) && output.ends_with("78"), "{output}");
    }
}
