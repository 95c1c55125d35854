//! Installs an example site on the hosts as its page describes, and injects the faults that all
//! sites share.

use std::process::{Command, Output};

use serde_json::Value;

use super::bed::{Bed, HOSTS, timing};
use crate::sites::disk::Disk;
use crate::sites::witness::Witness;
use crate::support::bed::{program, repository};

/// The copy of the repository on each host.
pub const CHECKOUT: &str = "/usr/local/src/woodward";

/// An example site on the hosts of a test cluster.
pub struct Example {
    pub bed: Bed,
    group: &'static str,
    address: &'static str,
}

impl Example {
    /// Starts the hosts and etcd, and connects the client to the network of the virtual address.
    pub fn new(group: &'static str, address: &'static str) -> Example {
        let bed = Bed::up(group);
        bed.etcd();
        let example = Example { bed, group, address };
        example.shell("c1", "ip address add 10.0.0.9/24 dev eth0");
        example
    }

    /// Runs `examples/NAME/site.toml` on all hosts, with `share` mounted on `/srv/NAME`. `layer`
    /// has further keys for the tree.
    pub fn install_with_share(&self, name: &str, share: &Disk, layer: &str) {
        let source = repository("").display().to_string();
        let directory = format!("{CHECKOUT}/examples/{name}");
        for host in HOSTS {
            self.add_mount(host, share, &format!("/srv/{name}"));
            // The Python environment is too large to copy.
            self.shell(
                host,
                &format!(
                    "mkdir -p {directory}; cp -R '{source}/supervisors' {CHECKOUT}; cd '{source}/examples/{name}'
                     for file in *; do
                       if [ -d $file ]; then ln -s \"$PWD/$file\" {directory}; else cp $file {directory}; fi
                     done"
                ),
            );
            let layer =
                format!("[failover]\ntiming = {}\nfailback = \"manual\"\n{layer}", timing());
            self.bed.write(host, &format!("{directory}/site.d/test.toml"), &layer);
            self.bed
                .woodward(host, &[(self.group, format!("include = \"{directory}/site.toml\"\n"))]);
        }
    }

    /// Adds a line to `/etc/fstab`, and mounts it now and at each boot, unless `/etc/mount-fails`
    /// exists.
    pub fn add_mount(&self, host: &str, disk: &Disk, target: &str) {
        let source = disk.path().display().to_string();
        self.bed.write(host, "/etc/fstab", &format!("{source} {target} none bind 0 0\n"));
        // The hosts share `/srv` with the machine, so each covers it first.
        let script = format!(
            "mount -t tmpfs tmpfs /srv && mkdir -p {target} && touch /run/mount-point-exists \
             && test ! -e /etc/mount-fails && mount {target}"
        );
        self.bed.spawn(host, "mount", &[], &["sh", "-c", &script]);
        self.bed.wait("the mount", |bed| bed.exec(host, &["mountpoint", target]).status.success());
    }

    /// Reboots a standby, whose mount then fails.
    pub fn reboot_without_mount(&self, host: &str) {
        self.shell(host, "touch /etc/mount-fails");
        self.bed.run(&["kill", host]);
        self.boot(host);
        self.bed.wait("the mount point", |bed| {
            bed.shell(host, "test -e /run/mount-point-exists").status.success()
        });
    }

    /// Reboots both standbys without the share, and waits until the active host has a problem that
    /// names it.
    pub fn reboot_standbys_without_share(&self, active: &str, target: &str) {
        for host in others(active) {
            self.reboot_without_mount(host);
        }
        self.wait_for_problem(active, &format!("{target} is not mounted"));
    }

    /// Returns whether a host has an open problem that contains `text`.
    pub fn has_problem(&self, host: &str, text: &str) -> bool {
        let status = self.client(host, &["status", "--json"]).stdout;
        let rows: Vec<Value> = serde_json::from_slice(&status).unwrap_or_default();
        rows.iter().any(|row| row["problems"].to_string().contains(text))
    }

    pub fn wait_for_problem(&self, host: &str, text: &str) {
        self.bed.wait(&format!("a problem with {text:?}"), |_| self.has_problem(host, text));
    }

    /// Keeps a disk full until a host has a problem that contains `text`.
    pub fn fill_disk(&self, host: &str, disk: &Disk, text: &str) {
        self.bed.wait("a problem that names the full disk", |_| {
            disk.fill();
            self.has_problem(host, text)
        });
        disk.make_room();
    }

    /// Disconnects the active host until another host has taken over and `meanwhile` has returned.
    pub fn pull_cable(&self, meanwhile: impl Fn()) {
        let host = self.active();
        self.bed.run(&["partition", &format!("{host}|{},c1", others(host).join(","))]);
        self.wait_for_takeover(host);
        meanwhile();
        self.bed.run(&["heal"]);
        self.wait_until_joined(host);
    }

    /// Freezes the active host until another host has taken over and `meanwhile` has returned.
    pub fn freeze(&self, meanwhile: impl Fn()) {
        let host = self.active();
        self.bed.run(&["pause", host]);
        self.wait_for_takeover(host);
        meanwhile();
        self.bed.run(&["resume", host]);
        self.bed.wait("one host to give up the address", |_| {
            HOSTS.into_iter().filter(|host| self.has_address(host)).count() == 1
        });
        self.wait_until_joined(host);
    }

    /// Kills all members of etcd until the site has stopped.
    pub fn lose_etcd(&self) {
        self.bed.run(&["etcd", "kill"]);
        self.bed.wait("the site to stop", |_| !HOSTS.iter().any(|host| self.has_address(host)));
        self.bed.run(&["etcd", "run"]);
        self.active();
    }

    /// Cuts the power of hosts and disks at the same moment. The hosts stay off.
    pub fn cut_power(&self, hosts: &[&str], disks: &[&Disk]) {
        self.bed.run(&[&["pause"], hosts].concat());
        for disk in disks {
            disk.cut_power();
        }
        self.bed.run(&[&["kill"], hosts].concat());
        for disk in disks {
            disk.restore_power();
        }
    }

    /// Cuts the power of all hosts and of these disks, and boots the hosts again.
    pub fn cut_all_power(&self, disks: &[&Disk]) {
        self.cut_power(&HOSTS, disks);
        self.bed.run(&[&["boot"], &HOSTS[..]].concat());
        self.wait_until_joined(self.active());
    }

    /// Waits until a service on one of these hosts waits for `target`, checks that nothing was
    /// written there, and mounts it.
    pub fn mount_late(&self, hosts: &[&str], target: &str) {
        self.bed.wait("a service to wait for its mount", |_| {
            hosts.iter().any(|host| {
                let status =
                    String::from_utf8_lossy(&self.client(host, &["status"]).stdout).into_owned();
                status.contains(&format!("mount point {target} (not mounted)"))
            })
        });
        for host in hosts {
            assert_eq!(
                self.bed.lines(host, &format!("ls -A {target}")),
                [""; 0],
                "{host} wrote below {target}"
            );
            self.shell(host, &format!("rm /etc/mount-fails; mount {target}"));
        }
    }

    /// Starts the witness's sender on the client.
    pub fn start_sender(&self, witness: &Witness, environment: &[&str], args: &[&str]) {
        let sender = witness.sender(args);
        let mut command = [&["env"], environment].concat();
        command.extend(sender.iter().map(String::as_str));
        self.bed.spawn_once("c1", "sender", &command);
    }

    /// Runs a shell script that must succeed.
    pub fn shell(&self, host: &str, script: &str) {
        let out = self.bed.exec(host, &["sh", "-ec", script]);
        assert!(out.status.success(), "{script} on {host}: {out:?}");
    }

    /// Runs a woodward command on a host.
    pub fn client(&self, host: &str, args: &[&str]) -> Output {
        let program = program().canonicalize().expect("the program is built").display().to_string();
        self.bed.exec(host, &[&[program.as_str()], args].concat())
    }

    /// Runs a woodward command that must succeed.
    pub fn client_ok(&self, host: &str, args: &[&str]) {
        let out = self.client(host, args);
        assert!(
            out.status.success(),
            "woodward {args:?} on {host}: {out:?}\n{}",
            self.bed.report()
        );
    }

    /// Returns the status row of a path, if the host has one.
    pub fn row(&self, host: &str, path: &str) -> Option<Value> {
        let rows: Vec<Value> =
            serde_json::from_slice(&self.client(host, &["status", "--json"]).stdout).ok()?;
        rows.into_iter().find(|row| row["path"] == path)
    }

    /// Returns whether a host has the virtual address. It also works for a frozen host.
    pub fn has_address(&self, host: &str) -> bool {
        let namespace = format!("cb-{}-{host}", self.bed.name());
        let args = ["-n", &namespace, "-o", "-4", "address", "show", "to", self.address];
        Command::new("ip").args(args).output().is_ok_and(|out| !out.stdout.is_empty())
    }

    /// Waits until a host has the virtual address, and returns that host.
    pub fn active(&self) -> &'static str {
        self.bed.wait("a host to have the address", |_| {
            HOSTS.into_iter().find(|host| self.has_address(host))
        })
    }

    /// Waits until a host other than `old` has the virtual address.
    pub fn wait_for_takeover(&self, old: &str) {
        self.bed.wait("a takeover", |_| others(old).iter().any(|host| self.has_address(host)));
    }

    /// Switches a host on, and waits until it has joined etcd.
    pub fn boot(&self, host: &str) {
        self.bed.run(&["boot", host]);
        self.wait_until_joined(host);
    }

    fn wait_until_joined(&self, host: &str) {
        self.bed.wait(&format!("{host} to join"), |bed| {
            self.client(host, &["cluster", "status", "--json"]).stdout.starts_with(b"{")
                && bed.etcd_is_healthy()
        });
    }

    /// Waits until a service is running, and returns its PID.
    pub fn pid(&self, host: &str, path: &str) -> i64 {
        self.bed
            .wait(&format!("{path} to run on {host}"), |_| self.row(host, path)?["pid"].as_i64())
    }

    /// Waits until the process `pid` of a service has been replaced, and the group is up.
    pub fn wait_for_restart(&self, host: &str, path: &str, pid: i64) {
        self.bed.wait(&format!("{path} to restart"), |_| {
            self.row(host, path).is_some_and(|row| row["pid"] != pid)
                && self.client(self.active(), &["is-up", self.group]).status.success()
        });
    }

    /// Kills a service, and waits for its restart.
    pub fn crash(&self, host: &str, path: &str) {
        let pid = self.pid(host, path);
        self.shell(host, &format!("kill -KILL {pid}"));
        self.wait_for_restart(host, path, pid);
    }
}

/// Returns the cluster members other than `host`.
pub fn others(host: &str) -> Vec<&'static str> {
    HOSTS.into_iter().filter(|other| *other != host).collect()
}
