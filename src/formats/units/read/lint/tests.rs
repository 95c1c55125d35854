//! Tests that each pitfall is found, and that its remedy removes it.

use std::collections::BTreeSet;

use super::super::load::Entry;
use super::super::{SearchPath, UnitGraph};
use super::lint;
use crate::units::Release;

/// Lints units given as text, in which `# NAME` begins each unit. Returns the findings as
/// `NAME:LINE:COLUMN PITFALL`.
fn lint_text(release: u32, text: &str) -> Vec<String> {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory("");
    let mut names = Vec::new();
    for unit in text.split("# ").skip(1) {
        let (name, text) = unit.split_once('\n').expect("a name and a text");
        search_path.put(directory, name, Entry::Text(text.as_bytes().into()));
        names.push(name.to_owned());
    }
    let place = |finding: &super::Finding| {
        let place = finding.said.place.as_ref().expect("a place");
        let file = place.file.trim_start_matches('/');
        format!("{file}:{}:{} {}", place.line, place.column, finding.pitfall.name)
    };
    lint(&UnitGraph::new(&search_path, &names, Release(release))).iter().map(place).collect()
}

/// Returns a service without pitfalls, plus the given lines for `[Unit]` and `[Service]`.
fn unit(name: &str, unit: &str, service: &str) -> String {
    format!("# {name}\n[Unit]\n{unit}\n[Service]\n{service}\nType=exec\nExecStart=/bin/program\n")
}

/// Returns a service for others to depend on, which is restarted five seconds after a crash.
fn provider(more: &str) -> String {
    unit("p.service", "StartLimitIntervalSec=0", &format!("Restart=always\nRestartSec=5\n{more}"))
}

#[test]
fn each_pitfall_is_found_and_its_remedy_helps() {
    let p = provider("");
    let d = |lines: &str| unit("d.service", lines, "");
    let s = |lines: &str| unit("s.service", "", lines);
    let plain = |text: &str| format!("# s.service\n{text}\n");
    let all = |key: &str| format!("# all.target\n[Unit]\n{key}=p.service d.service\n");
    let timer = "# s.timer\n[Timer]\nOnCalendar=daily\n";
    let restarts = "StartLimitIntervalSec=99\nStartLimitBurst=9";

    // Each case has a release, units with the pitfall, the expected finding, and units without the
    // pitfall.
    let cases: &[(u32, String, &str, String)] = &[
        (
            252,
            s("Restart=no\nExecStop=/bin/a 'b"),
            "s.service:5:17 unreadable",
            s("ExecStop=/bin/a 'b'"),
        ),
        (252, s("Wants-to=x"), "s.service:4:1 unknown-key", s("X-Wants-to=x")),
        (252, s("After=x.service"), "s.service:4:1 wrong-section", d("After=x.service")),
        (252, s("RestartMode=direct"), "s.service:4:1 younger-key", s("OOMPolicy=stop")),
        (
            252,
            plain("[Service]\nType=notify-reload\nExecStart=/bin/a"),
            "s.service:2:6 bad-value",
            s("KillMode=mixed"),
        ),
        (
            252,
            s("ExecStart=/bin/a\nExecStart=/bin/b"),
            "s.service:5:11 refused",
            s("ExecStartPre=/bin/b"),
        ),
        (
            252,
            plain("[Service]\nType=oneshot\nRestart=always\nExecStart=/bin/a"),
            "s.service:3:9 refused",
            plain("[Service]\nType=oneshot\nRestart=on-failure\nRestartSec=5\nExecStart=/bin/a"),
        ),
        (
            252,
            format!("{}{}", d("Wants=t@.service\nAfter=t@.service"), unit("t@.service", "", "")),
            "d.service:2:7 template-without-instance",
            format!("{}{}", d("Wants=t@1.service\nAfter=t@1.service"), unit("t@.service", "", "")),
        ),
        (252, d("Requires=no.service"), "d.service:2:10 nobody", d("Wants=no.service")),
        (
            252,
            p.clone() + &d("BindsTo=p.service\nAfter=p.service\nStartLimitIntervalSec=0"),
            "d.service:2:9 binds-to-loses",
            p.clone() + &d("PartOf=p.service\nAfter=p.service\nStartLimitIntervalSec=0"),
        ),
        (
            252,
            p.clone()
                + &unit(
                    "d.service",
                    "StopPropagatedFrom=p.service",
                    "Restart=always\nRestartSec=9",
                ),
            "d.service:2:20 stop-propagated-loses",
            p.clone() + &d("StopPropagatedFrom=p.service"),
        ),
        (
            252,
            p.clone() + &d("Requires=p.service\nAfter=p.service\nStartLimitIntervalSec=0"),
            "d.service:2:10 requires-first-failure",
            p.clone() + &d("Wants=p.service\nAfter=p.service"),
        ),
        (
            252,
            unit("p.service", "StartLimitIntervalSec=0", "Restart=always\nRestartSec=1")
                + &d("PartOf=p.service\nAfter=p.service"),
            "d.service:2:8 limit-eaten",
            p.clone() + &d("PartOf=p.service\nAfter=p.service\nStartLimitIntervalSec=0"),
        ),
        (
            252,
            d("StartLimitIntervalSec=60"),
            "d.service:2:23 limit-unpinned",
            d("StartLimitIntervalSec=60") + &unit("p.service", "After=d.service", ""),
        ),
        (
            254,
            provider("RestartMode=direct") + &d("PartOf=p.service\nAfter=p.service"),
            "d.service:2:8 direct-keeps-dependents",
            provider("RestartMode=normal")
                + &d("PartOf=p.service\nAfter=p.service\nStartLimitIntervalSec=0"),
        ),
        (
            252,
            p.clone() + &d("Upholds=p.service\nAfter=p.service"),
            "d.service:2:9 upholds-undoes-stop",
            p.clone() + &d("Wants=p.service\nAfter=p.service"),
        ),
        (
            252,
            d("StopWhenUnneeded=yes"),
            "d.service:2:18 stops-unneeded",
            d("StopWhenUnneeded=yes") + &unit("p.service", "Wants=d.service\nAfter=d.service", ""),
        ),
        (
            252,
            unit("p.service", "", "") + &d("Requires=p.service"),
            "d.service:2:10 order-missing",
            unit("p.service", "", "") + &d("Requires=p.service\nAfter=p.service"),
        ),
        (
            252,
            unit("p.service", "", "") + &d("Wants=p.service"),
            "d.service:2:7 wants-unordered",
            unit("p.service", "", "") + &d("Wants=p.service\nBefore=p.service"),
        ),
        (
            252,
            p.clone()
                + &unit("m.service", "After=p.service", "")
                + &d("PartOf=p.service\nAfter=m.service\nStartLimitIntervalSec=0"),
            "d.service:2:8 after-hole",
            p.clone()
                + &unit("m.service", "After=p.service", "")
                + &d("PartOf=p.service\nAfter=m.service p.service\nStartLimitIntervalSec=0"),
        ),
        (
            252,
            unit("p.service", "", "")
                + &unit("m.service", "PartOf=p.service", "")
                + &d("PartOf=m.service"),
            "d.service:2:8 part-of-hole",
            unit("p.service", "", "")
                + &unit("m.service", "PartOf=p.service", "")
                + &d("PartOf=m.service p.service"),
        ),
        (
            252,
            d("After=p.service")
                + &unit("p.service", "Before=s.service", "")
                + &unit("s.service", "Before=d.service\nAfter=d.service", ""),
            "d.service:2:1 order-circle",
            d("After=p.service") + &unit("p.service", "Before=s.service", ""),
        ),
        (
            252,
            s("Restart=always"),
            "s.service:4:9 limit-at-once",
            s("Restart=always\nRestartSec=1"),
        ),
        (
            252,
            unit("s.service", "StartLimitIntervalSec=0", "Restart=always\nRestartSec=0"),
            "s.service:5:12 restart-storm",
            unit("s.service", "StartLimitIntervalSec=0", "Restart=always\nRestartSec=1"),
        ),
        (
            252,
            unit("s.service", "StartLimitBurst=3", "Restart=always\nRestartSec=5"),
            "s.service:2:17 limit-never",
            unit(
                "s.service",
                "StartLimitBurst=3\nStartLimitIntervalSec=60",
                "Restart=always\nRestartSec=5",
            ),
        ),
        (
            252,
            unit("s.service", "OnFailure=h.service", "Restart=always\nRestartSec=5"),
            "s.service:2:11 on-failure-never",
            unit(
                "s.service",
                &format!("OnFailure=h.service\n{restarts}"),
                "Restart=always\nRestartSec=5",
            ),
        ),
        (
            254,
            unit("s.service", "OnFailure=h.service", "Restart=always\nRestartSec=5"),
            "s.service:2:11 on-failure-each-crash",
            unit(
                "s.service",
                "OnFailure=h.service",
                "Restart=always\nRestartSec=5\nRestartMode=direct",
            ),
        ),
        (
            252,
            unit("s.service", "OnSuccess=h.service", "Restart=always\nRestartSec=5"),
            "s.service:2:11 on-success-each-restart",
            unit("s.service", "OnSuccess=h.service", ""),
        ),
        (
            252,
            s("RemainAfterExit=yes\nRestart=always\nRestartSec=5"),
            "s.service:4:17 remains-instead-of-restart",
            s("Restart=always\nRestartSec=5"),
        ),
        (
            252,
            s("KillSignal=SIGKILL"),
            "s.service:4:12 kill-signal-incomplete",
            s("KillSignal=9\nSuccessExitStatus=SIGKILL\nRestartForceExitStatus=KILL"),
        ),
        (
            254,
            s("RestartSteps=5"),
            "s.service:4:14 steps-alone",
            s("RestartSteps=5\nRestartMaxDelaySec=9"),
        ),
        (252, s("StartLimitBurst=3"), "s.service:4:17 limit-in-service", unit("s.service", "", "")),
        (252, s("TimeoutStopSec=0"), "s.service:4:16 stop-timeout-zero", s("TimeoutStopSec=9")),
        (
            252,
            s("TimeoutStopSec=infinity"),
            "s.service:4:16 stop-timeout-infinity",
            s("TimeoutStopSec=9"),
        ),
        (252, s("KillMode=process"), "s.service:4:10 kill-mode-process", s("KillMode=mixed")),
        (252, s("KillMode=none"), "s.service:4:10 kill-mode-none", s("KillMode=mixed")),
        (
            252,
            plain("[Service]\nType=forking\nRestart=always\nRestartSec=5\nExecStart=/bin/a"),
            "s.service:2:6 forking-without-pid-file",
            plain(
                "[Service]\nType=forking\nPIDFile=/run/a\nRestart=always\nRestartSec=5\nExecStart=/bin/a",
            ),
        ),
        (
            252,
            plain("[Service]\nType=notify\nExecStart=sh -c 'cd /tmp; program'"),
            "s.service:3:17 shell-in-front",
            plain("[Service]\nType=notify\nExecStart=sh -c 'cd /tmp; exec program'"),
        ),
        (
            252,
            plain("[Service]\nExecStart=/bin/a") + &d("Wants=s.service\nAfter=s.service"),
            "s.service:2:1 simple-missing-binary",
            plain("[Service]\nType=exec\nExecStart=/bin/a")
                + &d("Wants=s.service\nAfter=s.service"),
        ),
        (
            252,
            s("WatchdogSec=5"),
            "s.service:4:13 watchdog-without-notify",
            plain("[Service]\nType=notify\nWatchdogSec=5\nExecStart=/bin/a"),
        ),
        (252, s("PIDFile=/var/run/a"), "s.service:4:9 var-run", s("PIDFile=/run/a")),
        (
            252,
            plain("[Service]\nEnvironment=PATH=/opt/bin\nExecStart=a"),
            "s.service:3:11 program-not-in-path",
            plain("[Service]\nEnvironment=PATH=/opt/bin\nExecStart=/usr/bin/env a"),
        ),
        (
            252,
            s("ExecStop=/bin/a $HOME/b"),
            "s.service:4:17 dollar-lost",
            s("ExecStop=/bin/a ${HOME}/b"),
        ),
        (
            252,
            s("ExecStop=/bin/a --b=$HOME"),
            "s.service:4:17 dollar-literal",
            s("ExecStop=/bin/a --b=${HOME}"),
        ),
        (
            252,
            s("Environment=PATH=$PATH:/b"),
            "s.service:4:13 dollar-literal",
            s("Environment=PATH=/b"),
        ),
        (
            252,
            s("ExecStop=sh -c 'for f in *; do rm ${f}; done'"),
            "s.service:4:16 dollar-taken-from-shell",
            s("ExecStop=sh -c 'for f in *; do rm $${f}; done'"),
        ),
        (
            252,
            plain(
                "[Service]\nType=notify\nExecStart=/bin/woodward ready --log=up -- a\nExecStart=\nExecStart=/bin/b",
            ),
            "s.service:5:11 wrapper-replaced",
            plain("[Service]\nType=notify\nExecStart=/bin/woodward ready --log=up -- /bin/b"),
        ),
        (252, s("ExecStop=date +%%Y%M"), "s.service:4:15 percent", s("ExecStop=date +%%Y%%M")),
        (
            252,
            s("ExecStop=/bin/a >/b"),
            "s.service:4:17 shell-syntax",
            s("ExecStop=/bin/sh -c '/bin/a >/b'"),
        ),
        (
            252,
            plain("[Service]\nType=oneshot\nExecStart=/bin/a\nExecStop=/bin/b"),
            "s.service:4:10 stop-runs-at-once",
            plain(
                "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/a\nExecStop=/bin/b",
            ),
        ),
        (
            252,
            d("After=network-online.target"),
            "d.service:2:7 network-not-pulled",
            d("Wants=network-online.target\nAfter=network-online.target"),
        ),
        (
            252,
            plain("[Service]\nType=oneshot\nExecStart=/bin/a")
                + &d("BindsTo=s.service\nAfter=s.service"),
            "d.service:2:9 binds-to-ended",
            plain("[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/a")
                + &d("BindsTo=s.service\nAfter=s.service"),
        ),
        (
            252,
            s("RuntimeDirectory=x") + &unit("t.service", "", "RuntimeDirectory=x"),
            "s.service:4:18 runtime-directory-shared",
            s("RuntimeDirectory=x") + &unit("t.service", "", "RuntimeDirectory=y"),
        ),
        (
            252,
            all("Requires")
                + &provider("").replace("[Unit]", "[Unit]\nPartOf=all.target")
                + &d("PartOf=all.target"),
            "all.target:2:10 target-restarts-all",
            all("Wants")
                + &provider("").replace("[Unit]", "[Unit]\nPartOf=all.target")
                + &d("PartOf=all.target"),
        ),
        (
            252,
            plain("[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/a") + timer,
            "s.timer:2:12 triggered-once",
            plain("[Service]\nType=oneshot\nExecStart=/bin/a") + timer,
        ),
    ];

    let mut named = BTreeSet::new();
    let mut wrong = Vec::new();
    for (release, with, expected, without) in cases {
        let got = lint_text(*release, with);
        if !got.contains(&(*expected).to_owned()) {
            wrong.push(format!("{with}\nexpected {expected}, found {got:#?}"));
        }

        let name = expected.split(' ').next_back().expect("a name");
        let got = lint_text(*release, without);
        if got.iter().any(|finding| finding.ends_with(&format!(" {name}"))) {
            wrong.push(format!("{without}\nfound {got:#?}"));
        }
        named.insert(name);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    // The verifier's pitfalls have their own test.
    named.extend(super::verifier::ALL.iter().map(|pitfall| pitfall.name));
    let all: BTreeSet<&str> = super::all().map(|pitfall| pitfall.name).collect();
    assert_eq!(named, all, "pitfalls without a case, or the other way round");
}

#[test]
fn shell_syntax_outside_a_shell_is_found() {
    let finds = |line: &str| {
        let found = lint_text(252, &unit("s.service", "", &format!("ExecStop={line}")));
        found.iter().any(|finding| finding.ends_with(" shell-syntax"))
    };

    for line in [
        "/bin/a > /var/log/a.log 2>&1",
        "/bin/a 2>/dev/null",
        "/bin/a && /bin/b",
        "/bin/a || /bin/b",
        "/bin/a | /bin/b",
        "/bin/a -p 80 &",
        "/bin/a -p 80 #the web server",
        "/bin/a -p ${PORT:-80}",
        "/bin/a \"--port=${PORT:-80}\"",
        "/bin/a $(hostname)",
        "/bin/rm -f /run/a/*",
        "/bin/a ~/x",
        "PORT=80 /bin/a",
        "cd /srv",
    ] {
        assert!(finds(line), "{line}");
    }

    for line in [
        "/bin/sh -c 'a > b && c | d &'",
        "/bin/a '>' \"&&\" '|'",
        "/bin/a --colour #fff0aa -x",
        "/bin/a http://x/?a=1&b=2",
        "/bin/find /tmp -name *.log",
        "/bin/a ${PORT} <name> a->b",
        "/bin/su -c 'a ${B:-c} > d'",
    ] {
        assert!(!finds(line), "{line}");
    }
}

#[test]
fn dollar_signs_in_other_languages_are_not_reported() {
    let found = |line: &str| lint_text(252, &unit("s.service", "", line));
    for line in [
        "ExecStop=/bin/jq -e '.boot == $id' --arg id 7 /run/state.json",
        "ExecStop=/usr/bin/awk '{ total += 1 } END { print NR, $NF, $total }' /etc/passwd",
        "ExecStop=/bin/a --filter='$each of them'",
        "Environment='FILTER=.a == $id' 'PASSWORD=a$B3'",
    ] {
        assert_eq!(found(line), Vec::<String>::new(), "{line}");
    }
    let port = found("Environment=port=80\nExecStop=/bin/a --port=$port");
    assert_eq!(port, ["s.service:5:17 dollar-literal"]);
}

#[test]
fn units_that_systemd_refuses_are_errors() {
    let run = "[Service]\nExecStart=/bin/a\n";
    for (name, text) in [
        ("a.service", format!("{run}WorkingDirectory=\"/srv/app\"")),
        ("a.service", format!("{run}WorkingDirectory=app")),
        ("a.service", format!("{run}SupplementaryGroups=a:b")),
        ("a.service", format!("{run}User=a/b")),
        ("a.service", "[Service]\nType=oneshot\nExecStop=/bin/true".to_owned()),
        ("a.service", "[Service]\nExecStartPre=/bin/true".to_owned()),
        ("data.mount", "[Mount]\nWhat=/dev/vdb\nWhere=/mnt/data".to_owned()),
        ("nightly.timer", "[Timer]\nOnCalendar=every day".to_owned()),
        ("inbox.path", "[Path]\nPathExists=srv/inbox".to_owned()),
        ("web.socket", "[Socket]\nListenStream=8080".to_owned()),
    ] {
        let found = lint_text(252, &format!("# {name}\n{text}\n"));
        assert!(
            found.iter().any(|finding| finding.ends_with(" refused")),
            "{name} {text}: {found:?}"
        );
    }
    for (name, text) in [
        ("mnt-data.mount", "[Mount]\nWhat=LABEL=x\nWhere=/mnt/data/".to_owned()),
        ("-.mount", "[Mount]\nWhat=/dev/vdb\nWhere=/".to_owned()),
        ("a.timer", "[Timer]\nOnBootSec=5min".to_owned()),
        (
            "a.service",
            format!("{run}WorkingDirectory=-/srv/app\nUser=www-data\nSupplementaryGroups=a b"),
        ),
        ("a.service", format!("{run}WorkingDirectory=~\nUMask=0027\nNice=5\nTTYPath=/dev/tty1")),
    ] {
        assert_eq!(
            lint_text(252, &format!("# {name}\n{text}\n")),
            Vec::<String>::new(),
            "{name} {text}"
        );
    }
}

#[test]
fn values_are_checked_against_their_documented_type() {
    for line in [
        "[Unit]\nAfter=postgresql",
        "[Unit]\nWants=a.target, b.target",
        "PrivateTmp=maybe",
        "RuntimeMaxSec=soon",
        "UMask=9",
        "RootDirectory=srv",
        "LogRateLimitBurst=many",
    ] {
        let found = lint_text(252, &unit("s.service", "", line));
        assert!(found.iter().any(|finding| finding.ends_with(" bad-value")), "{line}: {found:?}");
    }
    // The additional values that newer releases accept are not known, so they are not reported.
    assert_eq!(
        lint_text(257, &unit("s.service", "", "PrivateTmp=disconnected")),
        Vec::<String>::new()
    );
}

#[test]
fn mutually_exclusive_units_do_not_form_a_cycle() {
    let pair = |more: &str| {
        let one = |name: &str, other: &str| {
            unit(
                &format!("{name}.service"),
                &format!("After={other}.service\n{}", more.replace("OTHER", other)),
                "",
            )
        };
        one("day", "night") + &one("night", "day")
    };
    let circle =
        |text: &str| lint_text(252, text).iter().any(|finding| finding.ends_with(" order-circle"));
    assert!(circle(&pair("")));
    assert!(!circle(&pair("Conflicts=OTHER.service")));
    // Nor do units that are pulled in by conflicting targets.
    let targets = "# day.target\n[Unit]\nWants=day.service\nConflicts=night.target\n\
                   # night.target\n[Unit]\nWants=night.service\n";
    assert!(!circle(&(pair("") + targets)));
}

#[test]
fn a_command_with_thousands_of_lines_is_checked_to_its_end() {
    let command = format!("ExecStop=date \\\n{}+%%Y%M", "-u \\\n".repeat(5000));

    assert!(
        lint_text(252, &unit("s.service", "", &command))
            .contains(&"s.service:5005:1 percent".to_owned())
    );
}
