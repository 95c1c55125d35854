//! Runs the mini-ACS on a central host and two antennas, each with a real systemd, from the trees
//! that `import acs-cdb` writes. Native units must start the same programs as `woodward run` after
//! each incident and each deploy.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::examples::count_logins_command;
use crate::support::bed::repository;
use crate::systemd::units::bed::Bed;

/// The hosts share a network namespace, and each name stands for a loopback address.
const HOSTS: [&str; 3] = ["central", "dv01", "dv02"];
/// Records each program that a service runs. Release 3 is broken.
const WITNESS: &str = "#!/bin/sh\necho \"$WOODWARD_PATH ${1##*/} $$\" >>/run/ACS_INSTANCE.0/starts\n[ \"$RELEASE\" != 3 ] && exec env \"$@\"\n";
/// A job on the central host whose run outlasts the crash of its dependency.
const JOB: &str = "[[child]]\nid = \"report\"\nkind = \"oneshot\"\nafter = [\"manager\"]\nschedule = \"2099-01-01 00:00\"\n\
                   command = [\"/proof/witness\", \"sleep\", \"1000\"]";
const DEPLOY: &str = "woodward units apply /proof/trees/$HOST/acs.toml >/proof/said 2>&1; echo $?";

struct Site {
    hosts: Vec<Bed>,
    /// The number of recorded programs of each host that have been returned.
    seen: [usize; 3],
}

impl Site {
    fn boot(mode: &str) -> Site {
        let mut hosts: Vec<Bed> = HOSTS.iter().map(|host| install(host, mode)).collect();
        // The antennas come first, so that they have to wait for the manager.
        hosts.iter_mut().rev().for_each(|host| drop(host.sh("systemctl start --no-block acs")));
        Site { hosts, seen: [0; 3] }
    }

    /// Waits until all is up, and returns the programs that have run since the last call.
    fn settle(&mut self) -> Vec<String> {
        self.hosts[0].wait(&format!("[ $({}) = 2 ]", count_logins_command()));
        let mut programs = Vec::new();
        for (host, seen) in self.hosts.iter_mut().zip(&mut self.seen) {
            host.wait("[ -z \"$({ systemctl list-jobs --no-legend; systemctl list-units --no-legend --state=activating; } | grep -v report)\" ] && { [ -e /etc/systemd/system/acs.target ] || woodward is-up; }");
            let lines = host.sh("cut -d' ' -f1,2 /run/ACS_INSTANCE.0/starts");
            programs.extend(lines.lines().skip(*seen).map(str::to_owned));
            *seen = lines.lines().count();
        }
        programs.sort();
        programs
    }

    /// Sends a signal to a program, and waits until it has been started again.
    fn signal(&mut self, host: usize, program: &str, signal: &str) -> Vec<String> {
        let pid = format!(
            "awk '$2 == \"{program}\" {{ pid = $3 }} END {{ print pid }}' /run/ACS_INSTANCE.0/starts"
        );
        let before = self.hosts[host].sh(&pid);
        assert_eq!(self.hosts[host].sh(&format!("kill -{signal} {before}")), "");
        self.hosts[host].wait(&format!("[ $({pid}) != {before} ]"));
        self.settle()
    }

    /// Deploys a release on the first antenna, and returns the exit code.
    fn deploy(&mut self, release: u32) -> String {
        self.hosts[1].sh(&format!("echo RELEASE={release} >>/etc/acs/acs.env; {DEPLOY}"))
    }
}

fn install(host: &str, mode: &str) -> Bed {
    let mut bed = Bed::with_options(&[&repository("")], &["--host-net"]);
    write_database(&bed.path());
    fs::write(bed.path().join("witness"), WITNESS).expect("it can be written");
    // The containers keep running, because a probe sees a quick restart of the manager only by
    // chance.
    let layer = "[vars]\nrestart_with = []\naccount = \"root\"\nm = 4\nstart = [\"/proof/witness\"]\nace = \"/proof/ace\"\ntmp = \"/run\"";
    let script = format!(
        "export HOST={host}; (set -e; cd /proof; chmod +x witness; {as_acs} --install /proof
        printf '127.0.0.1 central\\n127.0.0.2 dv01\\n127.0.0.3 dv02\\n' >>/etc/hosts
        woodward import acs-cdb . --manager-host {central} -o trees
        mkdir -p trees/$HOST/acs.d /etc/acs; echo '{layer}\n{children}' >trees/$HOST/acs.d/site.toml
        woodward units install trees/$HOST/acs.toml --mode {mode}
        printf 'PATH=/proof/bin:/usr/bin:/bin\\nACS_HOST=%s\\nACS_CDB=/proof\\nACSROOT=/proof\\nACS_NAME_SERVICE=corbaloc::central:3001/NameService\\n' $(getent hosts $HOST | cut -d' ' -f1) >/etc/acs/acs.env); echo $?",
        as_acs = repository("examples/mini-acs/as-acs").display(),
        central = HOSTS[0],
        children = if host == HOSTS[0] { JOB } else { "" },
    );
    let output = bed.sh(&script);
    assert!(output.ends_with("\n0"), "{output}");
    let supervised = bed.sh_unchecked("grep -l Mode=supervised /etc/systemd/system/acs*.service");
    assert_eq!(supervised.is_empty(), mode == "auto", "{supervised}");
    bed
}

fn write_database(directory: &Path) {
    let write = |name: &str, text: &str| {
        let file = directory.join("CDB/MACI").join(name);
        fs::create_dir_all(file.parent().expect("a directory"))
            .and_then(|()| fs::write(file, text))
            .expect("it can be written");
    };
    write("Managers/Manager/Manager.xml", "<Manager ContainerPingInterval=\"2.0\"/>");
    write("Components/Components.xml", "<Components/>");
    for (name, host) in ["DV01", "DV02"].iter().zip(&HOSTS[1..]) {
        write(
            &format!("Containers/{name}/{name}.xml"),
            &format!("<Container ImplLang=\"cpp\"><DeployInfo Host=\"{host}\"/></Container>"),
        );
    }
}

/// Returns the programs that the boot, each incident and each deploy has run.
fn story(mode: &str) -> Vec<Vec<String>> {
    let mut site = Site::boot(mode);
    let mut story = vec![site.settle()];
    site.hosts[0].sh(if mode == "auto" {
        "systemctl start --no-block acs-report"
    } else {
        "woodward start --no-wait report"
    });
    site.hosts[0].wait("grep -q report /run/ACS_INSTANCE.0/starts");
    story.extend([
        site.settle(),
        site.signal(0, "maciManagerJ", "KILL"),
        site.signal(2, "maciContainer", "STOP"),
    ]);
    assert_eq!(site.deploy(2), "0", "{}", site.hosts[1].sh("cat /proof/said"));
    story.push(site.settle());
    assert_eq!(site.deploy(3), "1", "{}", site.hosts[1].sh("cat /proof/said"));
    story
}

#[test]
fn a_site_of_native_units_behaves_as_under_woodward_run() {
    unshare(CloneFlags::CLONE_NEWNET).expect("root can create a network namespace");
    assert!(
        Command::new("ip").args(["link", "set", "lo", "up"]).status().expect("ip runs").success()
    );
    let native = story("auto");
    assert_eq!(
        native[1..],
        [
            &["acs/report sleep"][..],
            &["acs/manager acs-notify", "acs/manager maciManagerJ"],
            &["acs/containers/DV02 maciContainer"],
            &["acs/containers/DV01 maciContainer"]
        ]
    );
    assert_eq!(native, story("supervised"));
}
