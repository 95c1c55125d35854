//! Tests `woodward enable` and `woodward disable`, for root and for an ordinary user.

use super::sessions::{BOOT, CRON, with_a_user};
use super::{Systemd, two_service_tree, unchanged};

/// Writes a project that needs a variable, an environment variable, its directory and a program on
/// its own `PATH`. Returns the start of a script that has all of these.
fn project(bed: &Systemd, owner: &str) -> &'static str {
    bed.sh(&format!(
        r#"mkdir -p /srv/shop/bin && cd /srv/shop
        printf '#!/bin/sh\necho "$@" >served; echo serving; exec sleep 2000\n' >bin/serve && chmod +x bin/serve
        printf 'id = "shop"\nvars.release = "v1"\n[[child]]\nid = "web"\ncommand = "serve ${{release}} ${{env.SITE}}"\n' >shop.toml
        chown -R {owner} ."#
    ));
    "cd /srv/shop && export PATH=/srv/shop/bin:$PATH SITE=north &&"
}

#[test]
fn root_enables_a_running_tree_and_the_boot_starts_it_as_it_ran() {
    let bed = Systemd::up(&two_service_tree(), unchanged);
    let shell = project(&bed, "root");
    bed.sh(&format!("{shell} woodward run -d shop.toml --var release=v2"));
    let pid = bed.pid("shop/web");

    // Another shell, which has neither the PATH nor the variable.
    for _ in 0..2 {
        let output = bed.sh("woodward enable /srv/shop/shop.toml");
        assert!(output.contains("shop will start at boot"), "{output}");
    }
    assert_eq!(bed.sh("systemctl is-enabled woodward@shop"), "enabled");
    assert_eq!(bed.pid("shop/web"), pid);
    assert!(!bed.sh("woodward shutdown").contains("hint:"));

    let boot = "rm -f /srv/shop/served; systemctl start multi-user.target";
    bed.sh(boot);
    bed.wait("woodward is-up shop && grep -x 'v2 north' /srv/shop/served");
    let pid = bed.pid("shop/web");

    bed.sh("woodward disable shop && ! systemctl is-enabled woodward@shop");
    assert_eq!(bed.pid("shop/web"), pid);
    bed.sh(&format!("systemctl stop woodward@shop multi-user.target; {boot}"));
    assert!(!bed.succeeds("systemctl is-active woodward@shop"));
}

#[test]
fn enable_keeps_a_link_and_a_tree_that_is_disabled_while_it_runs_stays_disabled() {
    let bed = Systemd::up(&two_service_tree(), unchanged);
    let shell = project(&bed, "root");
    let enable = format!(
        "{shell} ln -sfn shop /srv/current; cd /srv/current; woodward enable shop.toml 2>&1"
    );
    assert!(!bed.sh(&enable).contains("working_directory"));
    assert!(bed.sh("cat /etc/woodward/trees/shop.toml").contains("/srv/current/shop.toml"));

    bed.sh(
        "systemctl start woodward@shop && woodward disable shop && systemctl restart woodward@shop",
    );
    bed.sh("systemctl stop woodward@shop && systemctl enable --now woodward");
    bed.sh("woodward is-up t && ! woodward is-up shop");

    bed.sh(&format!("{enable} && systemctl restart woodward"));
    bed.wait("woodward is-up shop t");
}

#[test]
fn a_tree_joins_the_shared_unit_if_that_is_enabled() {
    let bed = Systemd::up(&two_service_tree(), unchanged);
    let shell = project(&bed, "root");
    bed.sh("systemctl enable --now woodward");

    let output = bed.sh(&format!("{shell} woodward enable shop.toml --var release=v3 2>&1"));
    assert!(output.contains("enabled woodward.service") && !output.contains("warning"), "{output}");
    bed.sh("systemctl restart woodward");
    bed.wait("woodward is-up shop t && grep -x 'v3 north' /srv/shop/served");

    assert!(
        bed.sh("woodward disable t 2>&1; echo $?").ends_with("\n1"),
        "a tree file is never deleted"
    );
    bed.sh("woodward disable /srv/shop/shop.toml && woodward is-up shop");
    bed.sh("systemctl restart woodward && woodward is-up t && ! woodward is-up shop");
}

#[test]
fn a_user_enables_a_tree_without_installed_units_or_a_session() {
    let bed = with_a_user();
    let shell = project(&bed, "ana");
    bed.sh(&format!("{CRON} sh -c '{shell} woodward run -d shop.toml --var release=v2'"));
    let services = bed.sh("pgrep -x sleep");

    // The journal of this host is volatile, so its records would be unreadable.
    let found = bed.sh(&format!("{CRON} woodward logs --since 1h --grep serving 2>&1"));
    assert!(found.ends_with("serving") && !found.contains("warning"), "{found}");
    bed.sh("grep -q serving /home/ana/.local/state/woodward/shop/shop+*.log");

    // Without polkit, only root may turn lingering on.
    let enable = format!("{CRON} woodward enable /srv/shop/shop.toml 2>&1");
    let output = bed.sh(&format!("{enable}; echo $?"));
    assert!(
        output.ends_with("\n0") || output.contains("sudo loginctl enable-linger ana"),
        "{output}"
    );
    bed.sh("loginctl enable-linger ana");
    assert!(bed.sh(&enable).contains("the journal of this host is volatile"));
    assert_eq!(bed.sh("pgrep -x sleep"), services);

    let boot = format!("{CRON} woodward shutdown; rm -f /srv/shop/served; {BOOT}");
    bed.sh(&boot);
    bed.wait(&format!("{CRON} woodward is-up && grep -x 'v2 north' /srv/shop/served"));

    bed.sh(&format!("{CRON} woodward disable shop && pgrep -x sleep"));
    bed.sh(&boot);
    bed.wait("su - ana -c 'systemctl --user is-active default.target'");
    assert!(!bed.succeeds("pgrep -x sleep"));
}
