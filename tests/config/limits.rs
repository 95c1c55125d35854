//! Every reader refuses input that is over a limit, names the limit, and stays within a bounded
//! amount of memory.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Command;

use crate::support::bed::{Bed, program};

/// Runs a shell command in the test's directory with 1 GB of address space. `$W` is woodward.
pub(super) fn shell(bed: &Bed, script: &str) -> (Option<i32>, String) {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("ulimit -v 1000000; exec 2>&1; {script}"));
    let output = command.env("W", program()).current_dir(bed.path()).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[track_caller]
fn refuses(bed: &Bed, script: &str, limit: &str) {
    let (code, text) = shell(bed, script);
    let start: String = text.chars().take(2000).collect();
    assert!(text.contains(&format!("the limit on {limit} (")), "{script}: {start}");
    assert_eq!(code, Some(78), "{script}: {start}");
}

#[track_caller]
fn refuses_text(command: &str, text: &str, limit: &str) {
    let bed = Bed::new();
    bed.write("input.toml", text);
    refuses(&bed, &format!("$W {command} input.toml"), limit);
}

pub(super) fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (1..=count).map(|n| line(n) + "\n").collect()
}

const SERVICE: &str = "[[child]]\nid = \"w\"\ncommand = \"true\"\n";

#[test]
fn every_reader_refuses_an_endless_file() {
    let bed = Bed::new();
    bed.write("include.toml", "id = \"t\"\n[[child]]\nid = \"i\"\ninclude = \"/dev/zero\"\n");
    bed.write(
        "environment.toml",
        &format!("id = \"t\"\n{SERVICE}environment_file = \"/dev/zero\"\n"),
    );
    bed.write("layered.toml", &format!("id = \"t\"\n{SERVICE}"));
    let links = "mkdir -p layered.d cdb/MACI && for f in layered.d/a.toml cdb/MACI/a.xml a.service; do ln -s /dev/zero $f; done";
    assert_eq!(shell(&bed, links).0, Some(0));
    for script in [
        "$W check /dev/zero",
        "yes '# comment' | $W check /dev/stdin",
        "$W plan include.toml",
        "$W check environment.toml",
        "$W check layered.toml",
        "$W run /dev/zero --socket socket --state state",
        "WOODWARD_SETTINGS=/dev/zero $W settings",
        "$W import supervisord /dev/zero",
        "$W import procfile /dev/zero",
        "$W import compose /dev/zero",
        "$W import acs-cdb cdb --output out",
        "$W units lint ./a.service",
    ] {
        refuses(&bed, script, "file size");
    }
    refuses(&bed, "$W replay /dev/zero", "recording size");
}

#[test]
fn pipes_are_read_to_their_end() {
    let bed = Bed::new();
    bed.write("t.toml", &format!("id = \"t\"\n{SERVICE}"));
    bed.write("outer.toml", "id = \"o\"\n[[child]]\nid = \"i\"\ninclude = \"fifo\"\n");
    for script in [
        "cat t.toml | $W check /dev/stdin",
        "$W check /dev/stdin <t.toml",
        "mkfifo fifo; cat t.toml >fifo & $W check fifo",
        "cat t.toml >fifo & $W check outer.toml",
    ] {
        let (code, text) = shell(&bed, script);
        assert!(code == Some(0) && text.contains("1 service, no errors"), "{script}: {text}");
    }
}

#[test]
fn children_are_counted_across_all_levels() {
    let nested = "id = \"t\"\n[[child]]\nid = \"s${n}\"\neach.n = 50000\n\
                  [[child.child]]\nid = \"w${m}\"\neach.m = 60000\ncommand = \"true\"\n";
    refuses_text("check", nested, "children");
    refuses_text("import supervisord", "[program:a]\ncommand=true\nnumprocs=1000000\n", "children");
    refuses_text("import compose", "services:\n  a: {image: a, scale: 99999999999}\n", "children");
    refuses_text("import procfile", &lines(100_001, |n| format!("p{n}: true")), "children");
}

#[test]
fn values_that_double_are_refused() {
    let tree = |variables: String| format!("id = \"t\"\n[vars]\n{variables}{SERVICE}");
    let strings = lines(40, |n| format!("v{n} = \"${{v{0}}}${{v{0}}}\"", n - 1));
    refuses_text("check", &tree(format!("v0 = \"x\"\n{strings}")), "value size");
    let lists = lines(40, |n| format!("v{n} = [\"${{v{0}}}\", \"${{v{0}}}\"]", n - 1));
    refuses_text("check", &tree(format!("v0 = [\"xxxxxxxxxx\"]\n{lists}")), "value size");
    refuses_text(
        "import supervisord",
        "[program:a]\ncommand=%(program_name)9999999999s\n",
        "value size",
    );

    let bed = Bed::new();
    bed.write(".env", &format!("V0=x\n{}", lines(40, |n| format!("V{n}=$V{0}$V{0}", n - 1))));
    bed.write("compose.yaml", "services:\n  a: {image: a}\n");
    refuses(&bed, "$W import compose compose.yaml", "value size");
}

#[test]
fn many_copies_of_a_large_value_are_refused() {
    let large = "x".repeat(500_000);
    let pool = "[[child]]\nid = \"w${n}\"\neach.n = 9000\ncommand = \"true\"\n";
    refuses_text(
        "check",
        &format!("id = \"t\"\n{pool}description = \"{large}\"\n"),
        "expanded size",
    );
    let shared =
        format!("id = \"t\"\nenvironment.LARGE = \"{large}\"\n{pool}environment.N = \"${{n}}\"\n");
    refuses_text("check", &shared, "expanded size");
    let aliases = format!("x-a: &a {large}\nx-b: [{}]\n", "*a,".repeat(9000));
    refuses_text("import compose", &aliases, "total file size");
    let entity = format!("<!DOCTYPE a [<!ENTITY e \"{large}\">]><a>{}</a>", "&e;".repeat(9000));
    refuses_record(&entity, "expanded size");

    let bed = Bed::new();
    bed.write("part.toml", &format!("id = \"p\"\n{SERVICE}# {}\n", large.repeat(30)));
    bed.write("main.conf", &format!("[include]\nfiles = {}\n", "part.toml ".repeat(9)));
    refuses(&bed, "$W import supervisord main.conf", "total file size");
}

#[track_caller]
fn refuses_record(xml: &str, limit: &str) {
    let bed = Bed::new();
    std::fs::create_dir_all(bed.path().join("MACI/Containers/a")).unwrap();
    bed.write("MACI/Containers/a/a.xml", xml);
    refuses(&bed, "$W import acs-cdb . --output out", limit);
}

#[test]
fn deep_nesting_is_refused() {
    let nest =
        |open: &str, close: &str| format!("{}1{}", open.repeat(20_000), close.repeat(20_000));
    let described = |text: String| format!("id = \"t\"\n{SERVICE}description = \"{text}\"\n");
    refuses_text("check", &described(nest("${env.UNSET:-", "}")), "nesting");
    refuses_text("check", &described(format!("${{{}}}", nest("1+", ""))), "nesting");
    refuses_text("check", &format!("id = \"t\"\nvars.v = {}\n", nest("[", "]")), "TOML nesting");
    refuses_text(
        "import compose",
        &format!("services:\n  a:\n    image: {}\n", nest("${UNSET:-", "}")),
        "nesting",
    );
    refuses_text("import compose", "services:\n  a: {image: a, extends: a}\n", "nesting");
    refuses_text("import compose", &lines(70, |n| format!("{}a:", " ".repeat(n))), "YAML nesting");
    refuses_text("import compose", &format!("a: {}", nest("[", "]")), "YAML nesting");
    refuses_record(&nest("<a>", "</a>"), "nesting");

    let bed = Bed::new();
    for n in 0..110 {
        let tree = format!("id = \"t\"\n[[child]]\nid = \"i\"\ninclude = \"{}.toml\"\n", n + 1);
        bed.write(&format!("{n}.toml"), &tree);
    }
    refuses(&bed, "$W check 0.toml", "nesting");
}

#[test]
fn the_toml_parser_nests_as_deep_as_the_manual_says() {
    let is_refused = |depth: usize| {
        let text = format!("a = {}{}", "[".repeat(depth), "]".repeat(depth));
        text.parse::<toml::Table>().is_err()
    };
    assert!(!is_refused(80) && is_refused(81));
}

#[test]
fn reading_stops_after_too_many_errors() {
    let log = lines(20_000, |n| format!("this is line {n} of a log"));
    refuses_text("check", &log, "errors");
    refuses_text("import supervisord", &format!("[program:a]\n{log}"), "errors");
    let bed = Bed::new();
    bed.write("log", &log);
    bed.write("t.toml", &format!("id = \"t\"\n{SERVICE}environment_file = \"log\"\n"));
    refuses(&bed, "$W check t.toml", "errors");
    refuses(&bed, "WOODWARD_SETTINGS=log $W settings", "errors");
}

#[test]
fn long_lists_are_refused() {
    let list = |count: usize| format!("[{}]", "\"a\",".repeat(count));
    refuses_text(
        "check",
        &format!("id = \"t\"\n{SERVICE}files = {}\n", list(500_001)),
        "paths per key",
    );

    let bed = Bed::new();
    bed.write("long.toml", &format!("id = \"t\"\nvars.v = {}\n", list(4_000_001)));
    refuses(&bed, "$W check long.toml", "TOML commas");
    refuses(&bed, "WOODWARD_SETTINGS=long.toml $W settings", "TOML commas");

    bed.write("a.service", &lines(100_001, |n| format!("K{n}=1")));
    refuses(&bed, "$W units lint ./a.service", "unit file lines");

    bed.write("a", &lines(5000, |n| format!("V{n}=x")));
    bed.write("t.toml", &format!("id = \"t\"\n{SERVICE}environment_file = {}\n", list(2001)));
    refuses(&bed, "$W check t.toml", "inherited values");
}

#[test]
fn oversized_files_are_refused_before_they_use_much_memory() {
    let paths = |count: usize| format!("directories = [{}]\n", "'d',".repeat(count));
    let pool = "[[child]]\nid = 'w${n}'\neach.n = 2000\ncommand = 'true'\n";
    let programs = lines(100_001, |n| format!("[program:p{n}]\ncommand=true"));

    let bed = Bed::new();
    for (command, text, limit) in [
        ("check", SERVICE.repeat(100_001), "children"),
        ("check", "k=1\n".repeat(1_000_000), "errors"),
        ("check", format!("{SERVICE}{}", paths(2_000_000)), "paths per key"),
        ("check", format!("id = 't'\n[defaults]\n{}{pool}", paths(10_000)), "inherited values"),
        ("import supervisord", programs, "children"),
    ] {
        bed.write("input.toml", &text);
        refuses(&bed, &format!("ulimit -d 100000; $W {command} input.toml"), limit);
    }
}

#[test]
fn disabled_services_inherit_nothing() {
    let bed = Bed::new();
    let defaults = format!("[defaults]\ndirectories = [{}]\n", "'d',".repeat(10_000));
    let pool = "[[child]]\nid = 'w${n}'\neach.n = 2000\ncommand = 'true'\nenabled = false\n";
    bed.write("t.toml", &format!("id = 't'\n{defaults}{SERVICE}{pool}"));

    let (code, text) = shell(&bed, "$W check t.toml");
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn large_pools_are_within_the_limits_and_complete() {
    let bed = Bed::new();
    bed.write(
        "t.toml",
        "id = \"t\"\n[[child]]\nid = \"w${n}\"\neach.n = 10000\ncommand = \"true\"\n",
    );
    assert!(shell(&bed, "$W check t.toml").1.contains("10000 services, no errors"));
    bed.write(
        "s.conf",
        "[program:a]\ncommand=true\nprocess_name=p%(process_num)d\nnumprocs=1001\n",
    );
    assert!(shell(&bed, "$W import supervisord s.conf").1.contains("id = \"p1000\""));
    let services = lines(120, |n| format!("  s{n}: {{<<: *common}}"));
    bed.write(
        "c.yaml",
        &format!(
            "x-common: &common {{image: a}}\nservices:\n  a: {{image: a, scale: 101}}\n{services}"
        ),
    );
    let (_, text) = shell(&bed, "$W import compose c.yaml");
    assert!(text.contains("id = \"a-101\"") && text.contains("id = \"s120\""), "{text}");
}

#[test]
fn the_daemon_refuses_oversized_requests_and_trees_and_keeps_running() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"w\"\ncommand = \"sleep 1000\"\n");
    let pid = bed.pid("t/w");
    let response = |request: String| {
        let mut stream = UnixStream::connect(bed.socket()).unwrap();
        // The daemon may answer and close the connection before it has read everything.
        let _ = stream.write_all(request.as_bytes());
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        String::from_utf8(response).unwrap()
    };
    let post = "POST /v1/restart?path=t/w HTTP/1.1\r\nhost: w\r\nconnection: close\r\n";
    let chunk = "x".repeat(0x10_0001);
    for (request, status, limit) in [
        (format!("{post}content-length: 9999999999\r\n\r\n"), 413, "request body size"),
        (
            format!("{post}transfer-encoding: chunked\r\n\r\n100001\r\n{chunk}\r\n"),
            413,
            "request body size",
        ),
        (format!("{post}x-large: {}\r\n\r\n", "x".repeat(70_000)), 431, "request header size"),
        (format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(65_534)), 414, ""),
    ] {
        let response = response(request);
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(limit),
            "{response}"
        );
    }
    for (args, limit) in [
        (["apply", "/dev/zero"], "file size"),
        (["restart", &"x".repeat(70_000)], "request URL size"),
    ] {
        let output = bed.client(&args);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            !output.status.success() && text.contains(&format!("the limit on {limit}")),
            "{text}"
        );
    }
    assert_eq!(bed.pid("t/w"), pid);
    bed.stop();
}
