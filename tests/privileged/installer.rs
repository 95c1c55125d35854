//! `examples/packages` with the real apt and dpkg, on throw-away overlays of the system
//! directories.

use std::process::Command;

use crate::support::bed::{Bed, repository};

/// Builds a repository of three packages: `ww-service` enables and starts a service, `ww-rival`
/// conflicts with it, and `ww-plain` provides `ww-rival`.
const SETUP: &str = r#"
set -e
mount -t tmpfs layers layers
for d in etc usr var; do
  mkdir layers/$d layers/$d.work
  mount -t overlay overlay -o "lowerdir=/$d,upperdir=$PWD/layers/$d,workdir=$PWD/layers/$d.work" /$d
done
mount -t tmpfs run /run
rm -rf /etc/apt/sources.list.d/* /usr/sbin/policy-rc.d
echo "deb [trusted=yes] file:/run/repo ./" >/etc/apt/sources.list
mkdir /run/repo && cd /run/repo
for name in service rival plain; do
  mkdir -p $name/DEBIAN $name/usr/share/ww-$name
  printf 'Package: ww-%s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: test\n' $name >$name/DEBIAN/control
done
echo 'Conflicts: ww-service' >>rival/DEBIAN/control
echo 'Provides: ww-other (= 1), ww-rival' >>plain/DEBIAN/control
mkdir -p service/lib/systemd/system
printf '[Socket]\nListenStream=/run/ww\n[Install]\nWantedBy=sockets.target\n' >service/lib/systemd/system/ww.socket
printf '#!/bin/sh\ndeb-systemd-helper enable ww.socket\n/usr/sbin/policy-rc.d ww start; echo $? >/run/policy\n' >service/DEBIAN/postinst
chmod 755 service/DEBIAN/postinst
for name in service rival plain; do
  dpkg-deb --build $name $name.deb >/dev/null
  { cat $name/DEBIAN/control; printf 'Filename: %s.deb\nSize: %s\nSHA256: %.64s\n\n' $name "$(stat -c %s $name.deb)" "$(sha256sum $name.deb)"; } >>Packages
done
unset CI
"#;

const CHECKS: &str = r#"
installed() { dpkg-query -W -f='${db:Status-Status}' "$1" | grep -qx installed; }
set -x
"$0" ww-service
grep -q sockets.target.wants/ww.socket /var/lib/systemd/deb-systemd-helper-enabled/ww.socket.dsh-also
[ ! -L /etc/systemd/system/sockets.target.wants/ww.socket ]
[ "$(cat /run/policy)" = 101 ]
[ ! -e /usr/sbin/policy-rc.d ]

"$0" ww-rival 2>&1 | grep 'that would remove ww-service'
"$0" --unpack /run/unpacked ww-rival
[ -d /run/unpacked/usr/share/ww-rival ]
installed ww-service

echo n | script -qc "$0 ww-plain" /dev/null | grep 'nothing was installed'
if installed ww-plain; then exit 1; fi
echo y | script -qc "$0 ww-plain" /dev/null
installed ww-plain

"$0" ww-rival
installed ww-service
"#;

#[test]
fn installing_packages_asks_first_removes_nothing_and_enables_nothing() {
    let bed = Bed::new();
    std::fs::create_dir(bed.path().join("layers")).expect("a directory can be made");
    // An overlay hides the mounts below it, and the checkout may be on one of them.
    let script = bed.path().join("packages");
    assert!(
        Command::new("cp")
            .arg(repository("examples/packages"))
            .arg(&script)
            .status()
            .expect("cp runs")
            .success()
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "--net", "sh", "-c", &format!("{SETUP}{CHECKS}")]).arg(script);
    let output = command.current_dir(bed.path()).output().expect("unshare is installed");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}
