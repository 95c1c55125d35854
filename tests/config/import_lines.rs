//! Tests that no line of a supervisord file, a Procfile or a crontab is dropped silently.

use crate::support::bed::Bed;

/// Returns the exit code of an import, and the tree followed by the report.
fn import(bed: &Bed, kind: &str, text: &str) -> (i32, String) {
    bed.write("input", text);
    let output = bed
        .command()
        .args(["import", kind, "input"])
        .env("SWITCH", "yes")
        .output()
        .expect("the program can be started");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&text).into_owned())
}

/// Each key has two values, separated by `|`. The sample uses the first.
const SUPERVISORD: &str = "\
[DEFAULT]
stopwaitsecs=7|8
[supervisord]
childlogdir=/a|/b
directory=/a|/b
environment=A=1|A=2
identifier=a|b
logfile=/a|/b
logfile_backups=1|2
logfile_maxbytes=1|2
loglevel=info|debug
minfds=100|200
minprocs=1|2
nocleanup=true|false
nodaemon=false|true
pidfile=/a|/b
silent=true|false
strip_ansi=false|true
umask=022|027
user=root|nobody
[include]
files=a|b
[unix_http_server]
file=/a|/b
[inet_http_server]
port=1|2
[supervisorctl]
serverurl=a|b
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=a|b
[eventlistener:exit]
events=PROCESS_STATE_FATAL|TICK_5
[fcgi-program:f]
socket=a|b
[unheard-of]
key=a|b
[group:empty]
priority=1|2
[group:g]
programs=a|a,b
priority=1|2
[program:a]
autorestart=true|false
autostart=true|%(ENV_SWITCH)s
command=replaced|superseded
command=sleep 1|sleep 2
directory=/a|/b
environment=A=1|A=2
exitcodes=0|0,2
killasgroup=false|true
numprocs=2|3
numprocs_start=0|1
process_name=a%(process_num)d|b%(process_num)d
redirect_stderr=false|true
serverurl=a|b
startretries=1|2
startsecs=1|2
stderr_capture_maxbytes=0|1
stderr_events_enabled=false|true
stderr_logfile=/e|/f
stderr_logfile_backups=1|2
stderr_logfile_maxbytes=1|2
stderr_syslog=false|true
stdout_capture_maxbytes=0|1
stdout_events_enabled=false|true
stdout_logfile=/a|/b
stdout_logfile_backups=1|2
stdout_logfile_maxbytes=1|2
stdout_syslog=false|true
stopsignal=INT|HUP
stopwaitsecs=1|2
umask=022|027
user=root|nobody
[program:b]
command=sleep 1|sleep 2
priority=5|6
stopasgroup=false|true
redirect_stderr=true|false
stderr_logfile=/e|/f
stdout_logfile=/dev/stdout|NONE
stdout_logfile_backups=1|2
stdout_logfile_maxbytes=0|1";

/// Returns the lines of a sample, with the second value in line `changed`.
fn lines(sample: &str, changed: Option<usize>) -> Vec<String> {
    let line = |(at, line): (usize, &str)| match (line.split_once('|'), line.find(['=', ':'])) {
        (Some((_, second)), Some(end)) if changed == Some(at) => {
            format!("{}{second}", &line[..=end])
        }
        _ => line.split('|').next().unwrap_or_default().to_owned(),
    };
    sample.lines().enumerate().map(line).collect()
}

fn assert_every_value_matters(kind: &str, sample: &str) {
    let bed = Bed::new();
    let (code, before) = import(&bed, kind, &lines(sample, None).join("\n"));
    assert!(code <= 1, "{before}");
    for (at, line) in sample.lines().enumerate().filter(|(_, line)| line.contains('|')) {
        let (code, after) = import(&bed, kind, &lines(sample, Some(at)).join("\n"));
        assert!(code <= 1 && after != before, "{line}:\n{after}");
    }
}

/// Inserts `unknown(N)` after every line at once, and expects the result to contain
/// `trace(N, its line number)`.
fn assert_every_insertion_shows(
    kind: &str,
    sample: &str,
    unknown: fn(usize) -> String,
    trace: fn(usize, usize) -> String,
) {
    let lines = lines(sample, None);
    let text: Vec<String> =
        lines.iter().enumerate().flat_map(|(at, line)| [line.clone(), unknown(at)]).collect();
    let (code, output) = import(&Bed::new(), kind, &text.join("\n"));
    assert!(code <= 1, "{output}");
    for (at, line) in lines.iter().enumerate() {
        assert!(output.contains(&trace(at, 2 * at + 2)), "after {line}:\n{output}");
    }
}

#[test]
fn every_line_of_a_supervisord_file_changes_the_tree_or_the_report() {
    assert_every_value_matters("supervisord", SUPERVISORD);
    assert_every_insertion_shows(
        "supervisord",
        SUPERVISORD,
        |n| format!("odd{n}=x"),
        |n, _| format!("odd{n}=x"),
    );
}

#[test]
fn every_line_of_a_procfile_changes_the_tree_or_the_report() {
    let sample = "web: replaced| superseded\nrelease: migrate| seed\nweb: serve| exec serve\njob: work $A| work $B";
    assert_every_value_matters("procfile", sample);
    assert_every_insertion_shows(
        "procfile",
        sample,
        |n| format!("odd {n}"),
        |n, line| format!("input:{line}: odd {n}"),
    );

    let bed = Bed::new();
    bed.write(".env", "A=1\nnot an assignment\n");
    let (_, output) = import(&bed, "procfile", "web: serve\nrelease: migrate\n");
    assert!(output.contains(".env:2: ") && output.contains("after = [\"release\"]"), "{output}");
}

#[test]
fn every_line_of_a_crontab_changes_the_tree_or_the_report() {
    let sample = "MAILTO=a|b\nSHELL=/bin/sh|/bin/bash\nHOME=/a|/b\nRANDOM_DELAY=1|2\nCRON_TZ=UTC|Europe/Berlin\n\
                  0 1 * * * job --day=1|2\n@daily job%input=1|2";
    assert_every_value_matters("crontab", sample);
    assert_every_insertion_shows(
        "crontab",
        sample,
        |n| format!("ODD{n}=x"),
        |n, _| format!("ODD{n}"),
    );
    let (_, output) = import(&Bed::new(), "crontab", "A=1\nA=2\n@daily job\n");
    assert!(output.contains("input:1: A: no job uses") && !output.contains("input:2"), "{output}");
}

#[test]
fn a_note_that_applies_to_several_services_is_printed_once() {
    let service = "{ image: redis, logging: { driver: local } }";
    let (_, output) =
        import(&Bed::new(), "compose", &format!("services:\n  a: {service}\n  b: {service}\n"));
    assert!(output.contains("services.a.logging, services.b.logging: "), "{output}");
}

#[test]
fn what_supervisord_ignores_is_only_a_note() {
    let text = "[group:g]\n[programs:x]\n[program:a]\ncommand=sleep 1\nauto_restart=true\n[DEFAULT]\ncommand=unused\n";
    let (code, output) = import(&Bed::new(), "supervisord", text);
    assert_eq!(code, 0, "{output}");
    for note in [
        "note: input:1: [group:g]",
        "note: input:2: [programs:x]",
        "note: input:5: auto_restart=true",
    ] {
        assert!(output.contains(note), "{output}");
    }
}

#[test]
fn what_has_no_equivalent_is_reported_with_advice() {
    let text = "[eventlistener:exit]\nevents=PROCESS_STATE_FATAL\n[inet_http_server]\npassword=hidden\n\
                [program:a]\ncommand=sleep 1\nstdout_logfile=/a.log\nstdout_syslog=true\nstderr_syslog=true\nstartsecs=%(ENV_NO_SUCH)s\n";
    let (code, output) = import(&Bed::new(), "supervisord", text);
    assert!(code == 1 && !output.contains("hidden"), "{output}");
    for part in [
        "`essential = true`",
        "file = \"/a.log\"",
        "left: input:8: stdout_syslog",
        "stderr = \"journal\"",
        "left: input:10: ",
    ] {
        assert!(output.contains(part), "no {part} in\n{output}");
    }
}

#[test]
fn variables_that_are_not_set_at_the_import_are_required_by_the_tree() {
    let bed = Bed::new();
    bed.write("s.conf", "[program:a]\ncommand=sleep %(ENV_WORDS)s\nautostart=%(ENV_WANTED)s\n");
    bed.client_ok(&["import", "supervisord", "s.conf", "-o", "t.toml"]);
    let check = |variables: &[(&str, &str)]| {
        let output =
            bed.command().args(["check", "t.toml"]).envs(variables.iter().copied()).output();
        output.expect("the program can be started").status.success()
    };
    assert!(check(&[("WORDS", "1 '2 3'"), ("WANTED", "No")]));
    assert!(!check(&[("WANTED", "1")]));
    assert!(!check(&[("WORDS", "'1"), ("WANTED", "1")]));
    assert!(!check(&[("WORDS", "1"), ("WANTED", "perhaps")]));
}

#[test]
fn enabled_accepts_the_usual_spellings_of_a_switch() {
    let bed = Bed::new();
    let child = |id: &str| format!("[[child]]\nid = \"{id}\"\ncommand = \"true\"\n");
    bed.write(
        "t.toml",
        &format!(
            "id = \"t\"\n{}{}{}enabled = \"${{env.SWITCH}}\"\n",
            child("a"),
            child("b"),
            child("c")
        ),
    );
    for (value, services) in [("1", 3), ("yes", 3), ("On", 3), ("0", 2), ("no", 2), ("FALSE", 2)] {
        let output = bed
            .command()
            .args(["check", "t.toml"])
            .env("SWITCH", value)
            .output()
            .expect("the program can be started");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains(&format!("{services} services")), "{value}: {text}");
    }
}

#[test]
fn native_units_refuse_a_minimum_uptime() {
    let bed = Bed::new();
    bed.write(
        "t.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"/bin/true\"\nlimit.min_uptime = \"1s\"\n",
    );
    let generate = |mode: &str| {
        let output = bed
            .command()
            .args(["units", "generate", "t.toml", "--mode", mode, "--output", mode])
            .output();
        output.expect("the program can be started")
    };
    let native = generate("native");
    assert!(
        !native.status.success()
            && String::from_utf8_lossy(&native.stderr).contains("limit.min_uptime"),
        "{native:?}"
    );
    assert!(generate("auto").status.success());
}
