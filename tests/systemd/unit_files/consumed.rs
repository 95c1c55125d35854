//! Tests that `units import` drops no line in silence: an unknown line is reported, and a changed
//! value changes the tree or the report.

use woodward::internal::units::read::Entry;
use woodward::internal::units::read::import::{self, Imported};
use woodward::internal::units::read::{SearchPath, UnitGraph, keys};
use woodward::internal::units::{Release, manifest};

const RELEASE: Release = Release(257);

/// Units in which `# NAME` begins each file. A line `KEY=VALUE | OTHER` also gives a value that
/// means something else.
const SAMPLE: &str = "\
# shop.target
[Unit]
Description=The shop | Another
Documentation=man:shop(8) | man:other(8)
Wants=web.service | gone.service
After=db.service | network.target
[Install]
WantedBy=multi-user.target | graphical.target
# db.service
[Unit]
Description=Database | Another
Documentation=man:db(8) | man:other(8)
DefaultDependencies=no | yes
StartLimitIntervalSec=20 | 30
StartLimitBurst=4 | 7
[Service]
Type=notify | exec
NotifyAccess=all | main
ExecStartPre=/bin/check | /bin/other
ExecStart=/bin/db | /bin/other
ExecStartPost=/bin/announce | /bin/other
ExecReload=/bin/kill -HUP $MAINPID | /bin/kill -USR1 $MAINPID
ExecStop=/bin/stop | /bin/other
ExecStopPost=/bin/clean | /bin/other
Restart=on-failure | always
RestartSec=2 | 3
RestartSteps=3 | 4
RestartMaxDelaySec=60 | 90
RestartMode=normal | direct
RemainAfterExit=no | yes
SuccessExitStatus=3 | 4
RestartPreventExitStatus=5 | 6
RestartForceExitStatus=7 | 8
TimeoutStartSec=10 | 11
TimeoutStopSec=12 | 13
WatchdogSec=14 | 15
KillSignal=SIGINT | SIGQUIT
KillMode=control-group | mixed
User=db | other
Group=db | other
DynamicUser=no | yes
SupplementaryGroups=adm | tty
UMask=0027 | 0077
Nice=1 | 2
OOMScoreAdjust=1 | 2
WorkingDirectory=/srv | -/srv
RuntimeDirectory=db | db:link
StateDirectory=db | other
LimitNOFILE=100:200 | 100:300
LimitRTTIME=1500ms | 1600ms
Environment=A=1 | A=2
EnvironmentFile=-/etc/default/db | /etc/default/db
PassEnvironment=B | C
UnsetEnvironment=D | E
LoadCredential=key:/etc/key | key:/etc/other
StandardInput=null | tty
StandardOutput=append:/var/log/db | truncate:/var/log/db
StandardError=journal | null
MemoryMax=1G | 2G
MemoryHigh=1M | 2M
CPUWeight=10 | 20
IOWeight=10 | 20
CPUQuota=10% | 20%
TasksMax=10 | 20
NoNewPrivileges=no | yes
PrivateTmp=no | disconnected
ReadOnlyPaths=/usr | /etc
AmbientCapabilities=CAP_CHOWN | CAP_CHOWN CAP_UNKNOWN
[Install]
Alias=database.service | other.service
WantedBy=shop.target | multi-user.target
# web.service
[Unit]
Requires=db.service | gone.service
After=db.service | gone.service
StartLimitBurst=4 | 7
[Service]
Type=notify-reload | idle
ReloadSignal=SIGUSR1 | SIGUSR2
ExecStart=/bin/web | -/bin/web
RestartSec=2 | 3
TimeoutSec=5 | 6
Sockets=web.socket | gone.socket
# web.socket
[Unit]
Description=Port | Another
PartOf=web.service | gone.service
[Socket]
ListenStream=/run/web | /run/other
ListenDatagram=53 | 54
FileDescriptorName=web | other
Service=web.service | db.service
Accept=no | yes
Backlog=5 | 6
SocketMode=0600 | 0660
SocketUser=web | other
[Install]
WantedBy=sockets.target | multi-user.target
# backup.service
[Service]
Type=oneshot | forking
ExecStart=/bin/backup | /bin/other
TimeoutStartSec=1h | 2h
# backup.timer
[Unit]
Description=Nightly | Another
[Timer]
OnCalendar=03:00 | 04:00
Unit=backup.service | web.service
Persistent=no | yes
AccuracySec=1s | 1h
RandomizedDelaySec=1m | 2m
FixedRandomDelay=yes | no
DeferReactivation=no | yes
WakeSystem=no | yes
[Install]
WantedBy=timers.target | multi-user.target
";

/// Imports all of these files.
fn import_files(files: impl IntoIterator<Item = (String, String)>) -> Imported {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory("units");
    let mut names = Vec::new();
    for (name, text) in files {
        names.extend((!name.contains('/')).then(|| name.clone()));
        search_path.put(directory, name, Entry::Text(text.into_bytes().into()));
    }
    import::import(&UnitGraph::new(&search_path, &names, RELEASE), None)
        .expect("there are services")
}

/// Imports the sample with its line `at` replaced by what `change` makes of it.
fn import_changed(at: usize, change: impl Fn(&str) -> String) -> Imported {
    let lines = SAMPLE.lines().map(|line| line.split(" | ").next().unwrap_or(line)).enumerate();
    let text: String = lines
        .map(|(n, line)| if n == at { change(line) } else { line.to_owned() } + "\n")
        .collect();
    let files =
        text.split("# ").skip(1).map(|file| file.split_once('\n').expect("a name and a text"));
    import_files(files.map(|(name, text)| (name.to_owned(), text.to_owned())))
}

/// Returns the tree and the report.
fn outcome(imported: &Imported) -> String {
    format!("{} {:?} {:?}", imported.text, imported.left, imported.remarks)
}

#[test]
fn an_unknown_line_is_reported_at_every_position() {
    assert_eq!(import_changed(0, str::to_owned).left, []);
    for (at, before) in SAMPLE.lines().enumerate() {
        for added in ["Unknown=no", "a line without a value"] {
            let left = import_changed(at, |line| format!("{line}\n{added}")).left;
            assert!(
                left.iter().any(|left| added.starts_with(&left.key)),
                "{added} after {before}: {left:?}"
            );
        }
    }
}

#[test]
fn every_changed_value_changes_the_tree_or_the_report() {
    let original = outcome(&import_changed(0, str::to_owned));
    let mut silent = Vec::new();
    for (at, line) in SAMPLE.lines().enumerate() {
        let Some((key, values)) = line.split_once('=') else { continue };
        let (_, other) = values.split_once(" | ").expect(line);
        for value in [other, "nonsense"] {
            if outcome(&import_changed(at, |_| format!("{key}={value}"))) == original {
                silent.push(format!("{key}={value}"));
            }
        }
    }
    assert!(silent.is_empty(), "{silent:#?}");
}

#[test]
fn every_key_that_systemd_knows_is_carried_over_or_reported() {
    let mut silent = Vec::new();
    for (name, own, text) in [
        ("a.service", "Service", "[Service]\nExecStart=/bin/a\nRestart=always\n"),
        ("a.socket", "Socket", "[Socket]\nListenStream=80\n"),
        ("a.timer", "Timer", "[Timer]\nOnCalendar=daily\n"),
        ("a.target", "Target", "[Unit]\n"),
    ] {
        let with = |line: &str| {
            let service = ("a.service".to_owned(), "[Service]\nExecStart=/bin/a\n".to_owned());
            outcome(&import_files([service, (name.to_owned(), format!("{text}{line}\n"))]))
        };
        let original = with("");
        for section in ["Unit", own, "Install"] {
            let lines =
                keys::known(section, RELEASE).map(|key| format!("[{section}]\n{key}=nonsense"));
            silent.extend(
                lines.filter(|line| with(line) == original).map(|line| format!("{name}: {line}")),
            );
        }
    }
    assert!(silent.is_empty(), "{silent:#?}");
}

#[test]
fn a_unit_that_a_tree_cannot_represent_is_reported() {
    for (name, text) in [
        ("srv.mount", "[Mount]\nWhat=x\n"),
        ("b.socket", "[Socket]\nListenStream=80\n"),
        ("b.service", ""),
    ] {
        let files = [("a.service", "[Service]\nExecStart=/bin/a\n"), (name, text)];
        let left = import_files(files.map(|(name, text)| (name.to_owned(), text.to_owned()))).left;
        assert!(!left.is_empty() && left.iter().all(|left| left.unit == name), "{name}: {left:?}");
    }
}

#[test]
fn a_drop_in_or_an_edit_of_a_generated_unit_is_reported() {
    let plan = super::back::plan_of(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"/bin/a /dev/stderr\"\noutput = { file = \"/var/log/a\" }\n",
    );
    let options = super::back::options();
    let files = manifest::files(
        &plan,
        &options,
        &woodward::internal::units::generate(&plan, &options).expect("units"),
    );
    let import = |edited: &str, drop_in: Option<(String, String)>| {
        let texts = files.iter().flat_map(|file| {
            let edit = if file.name == edited { "[Unit]\nAfter=other.service" } else { "[Unit]" };
            woodward::internal::units::native::spelled::out(
                &file.name,
                &file.text.replace("[Unit]", edit),
            )
        });
        import_files(texts.chain(drop_in))
    };
    let unchanged = import("", None);
    assert_eq!(unchanged.left, []);
    assert!(
        unchanged.text.contains("command = [\"/bin/a\", \"/dev/stderr\"]"),
        "{}",
        unchanged.text
    );
    for name in files.iter().map(|file| &file.name) {
        assert!(import(name, None).left.iter().any(|left| left.unit == *name), "an edit of {name}");
        for line in ["[Unit]\nRequires=other.service", "[Service]\nSlice=other.slice"] {
            let left = import("", Some((format!("{name}.d/local.conf"), line.to_owned()))).left;
            assert!(
                left.iter().any(|left| left.value.starts_with("other.")),
                "{name}: {line}: {left:?}"
            );
        }
    }
}
