//! Runs `examples/failover/observatory.toml` on three hosts with the example's fencing layer.

use super::bed::{HOSTS, timing};
use super::example::{CHECKOUT, Example};
use crate::support::bed::repository;

const ADDRESS: &str = "10.77.0.50";

fn install(site: &Example, host: &str) {
    let source = repository("").display().to_string();
    let directory = format!("{CHECKOUT}/examples/failover");
    site.shell(
        host,
        &format!(
            "mkdir -p {CHECKOUT}/examples; cd '{source}'; cp -R supervisors {CHECKOUT}
             cp -R examples/failover examples/mini-acs {CHECKOUT}/examples"
        ),
    );
    let layer = format!("[failover]\ntiming = {}\nfailback = \"manual\"\n", timing());
    site.bed.write(host, &format!("{directory}/observatory.d/test.toml"), &layer);
    let tree = format!("include = \"{directory}/observatory.toml\"\n");
    site.bed.woodward(host, &[("observatory", tree)]);
}

/// Adds the fencing layer. Both of its agents operate the harness's power controller.
fn add_fencing(site: &Example, host: &str) {
    let agent = repository("tests/beds/cluster/fence_bed");
    site.shell(
        host,
        &format!(
            "install {agent:?} /usr/local/bin/fence_ipmilan; install {agent:?} /usr/local/bin/fence_apc_snmp
             umask 077; echo socket=/run/bed/power.sock | tee /etc/woodward/ipmi.secret >/etc/woodward/apc.secret
             cd {CHECKOUT}/examples/failover; cp fencing.toml observatory.d/"
        ),
    );
    site.client_ok(host, &["apply"]);
}

/// Waits until the desk responds at the virtual address, and returns its host.
fn wait_for_desk(site: &Example) -> &'static str {
    let request = format!("timeout 5 bash -c 'cat </dev/tcp/{ADDRESS}/7000'");
    site.bed.wait("the desk to respond", |bed| {
        let response = bed.lines("c1", &request).concat();
        HOSTS.into_iter().find(|host| response.starts_with(host) && response.ends_with("logged in"))
    })
}

/// Injects a host fault, and waits until the host has been fenced, replaced and booted again.
fn fence_after(site: &Example, fault: &str) {
    let host = wait_for_desk(site);
    let fenced = || site.bed.events().matches("\"fenced\"").count();
    let before = fenced();

    site.bed.run(&[fault, host]);
    site.wait_for_takeover(host);
    assert!(fenced() > before, "another host took over before {host} was fenced");

    assert_ne!(wait_for_desk(site), host);
    site.bed.wait("the host to boot", |bed| bed.etcd_is_healthy());
}

#[test]
fn the_fencing_layer_switches_a_lost_host_off_before_the_takeover() {
    let site = Example::new("observatory", ADDRESS);
    for host in HOSTS {
        install(&site, host);
    }
    wait_for_desk(&site);
    for host in HOSTS {
        add_fencing(&site, host);
    }

    fence_after(&site, "pause");

    // A management controller loses power together with its host, so the second level must act.
    for host in HOSTS {
        site.shell(host, "echo socket=/run/no-power > /etc/woodward/ipmi.secret");
    }
    fence_after(&site, "kill");
}
