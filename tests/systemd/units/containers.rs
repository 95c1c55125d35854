//! Tests of containers and existing units as native units. However short the stop timeout is, a
//! stopped container is removed completely, so its name is free for the next start.

use crate::systemd::Systemd;

/// All three services ignore the stop signal. The stop timeout of `own.service` is much longer than
/// the tree's.
const TREE: &str = r#"id = "t"
[[child]]
id        = "short"
shutdown  = "1s"
command   = ["sh", "-c", "busybox sleep 1000"]
container = { rootfs = "/srv/root", network = "host", engine = "runc" }

[[child]]
id        = "brutal"
shutdown  = "brutal_kill"
command   = ["sh", "-c", "busybox sleep 1000"]
container = { rootfs = "/srv/root", network = "host", engine = "runc" }

[[child]]
id       = "unit"
shutdown = "1s"
unit     = "own.service"
"#;

/// Installs a container runtime that takes longer to remove a container than the container has to
/// stop.
const SLOW_RUNTIME_SETUP: &str = r#"
mkdir -p /srv/root/bin && cp /bin/busybox /srv/root/bin && ln -s busybox /srv/root/bin/sh
cat >/usr/local/bin/runc <<END
#!/bin/sh
case " \$* " in *' delete '*) sleep 2 ;; esac
exec $(command -v runc) "\$@"
END
chmod +x /usr/local/bin/runc
cat >/etc/systemd/system/own.service <<'END'
[Service]
Type=exec
ExecStart=sh -c 'trap "" TERM; while :; do sleep 0.1; done'
END
systemctl daemon-reload
"#;

#[test]
fn a_container_with_a_short_stop_timeout_is_removed_completely() {
    let bed = Systemd::with(TREE, |_, _| {});
    bed.sh(SLOW_RUNTIME_SETUP);
    bed.sh(
        "woodward units install /etc/woodward/trees/t.toml --mode native --now && systemctl start t.target",
    );
    for (child, result) in [("short", "signal"), ("brutal", "success")] {
        assert!(
            bed.succeeds(&format!("runc list -q | grep -qx t.{child}")),
            "{}",
            bed.journal_of("t*")
        );
        bed.sh(&format!("systemctl stop t-{child}"));
        assert_eq!(bed.sh(&format!("systemctl show -P Result t-{child}")), result);
        assert!(
            !bed.succeeds(&format!("runc list -q | grep -qx t.{child}")),
            "{}",
            bed.journal_of("t*")
        );
        bed.sh(&format!("systemctl start t-{child}"));
    }
    let journal = bed.journal_of("t*");
    assert!(!journal.contains("left by an earlier start"), "{journal}");
    bed.sh("systemctl stop t-unit");
    assert!(!bed.succeeds("systemctl -q is-active own"));
}
