//! The key `files` with systemd: the first deployment to a host, native units and packages.

use super::{Systemd, unchanged};

/// Boots without a tree. `/run/shop` has a tree whose service writes its release to `/run/served`.
fn boot() -> Systemd {
    let bed = Systemd::up("", unchanged);
    bed.sh(r#"rm /etc/woodward/trees/t.toml; mkdir -p /run/shop/app/lib; cd /run/shop
        echo '. "${0%/*}/lib/release"; echo $release >/run/served; exec sleep 1000' >app/serve
        echo release=one >app/lib/release
        printf '%s\n' 'id = "shop"' '[[child]]' 'id = "db"' 'command = "/bin/sleep 1000"' \
            '[[child]]' 'id = "web"' 'command = ["/bin/sh", "${dir}/app/serve"]' 'files = ["app"]' >shop.toml"#);
    bed
}

#[test]
fn apply_makes_the_first_deployment_to_a_host_whose_unit_is_enabled() {
    let bed = boot();
    bed.sh("echo 'exec woodward bridge' >/run/ssh");
    let apply = "cd /run/shop; WOODWARD_SSH_COMMAND='sh /run/ssh' woodward apply shop.toml -H new";
    assert!(bed.sh(&format!("! ({apply}) 2>&1")).contains("no woodward runs here"));

    bed.sh("systemctl enable --now woodward");
    assert!(bed.sh(&format!("{apply} --dry-run")).contains("start woodward.service"));

    // A release that fails leaves the host empty, so that the next one is a first deployment too.
    bed.sh(
        "cd /run/shop; echo 'exit 1' >app/lib/release; sed -i '1a semantics = \"otp\"' shop.toml",
    );
    assert!(bed.sh(&format!("! ({apply}) 2>&1")).contains("its files were removed"));
    assert_eq!(bed.sh("ls /etc/woodward/trees"), "");

    bed.sh(&format!("echo release=one >/run/shop/app/lib/release; {apply}"));
    bed.sh("woodward is-up");
    bed.wait("grep -qx one /run/served");
    bed.sh(&format!("echo release=two >/run/shop/app/lib/release; {apply}"));
    bed.wait("grep -qx two /run/served");
}

#[test]
fn native_units_and_packages_follow_the_named_files() {
    let bed = boot();
    bed.sh("woodward units install /run/shop/shop.toml --mode native --now");
    let db = || bed.sh("systemctl show -P MainPID shop-db.service");
    let before = db();

    let applied = bed.sh(
        "echo release=two >/run/shop/app/lib/release; woodward units apply /run/shop/shop.toml",
    );
    assert!(applied.contains("a named file differs"), "{applied}");
    bed.wait("grep -qx two /run/served");
    assert_eq!(db(), before);

    let refused = bed
        .sh("cp -r /run/shop /run/copy; ! woodward units apply /run/copy/shop.toml 2>&1 &&
         ! woodward units install /run/copy/shop.toml --now 2>&1");
    assert_eq!(refused.matches("another directory would change").count(), 2, "{refused}");

    let listed =
        bed.sh("cd /run/shop; touch app/a.db; echo text >app/b.db; woodward units package shop.toml --deb -o /run 2>&1");
    assert!(listed.contains("woodward-tree-shop/app/lib/release"), "{listed}");
    assert!(listed.contains("woodward-tree-shop/app/b.db"), "{listed}");
    assert!(!listed.contains("woodward-tree-shop/app/a.db"), "{listed}");
}
