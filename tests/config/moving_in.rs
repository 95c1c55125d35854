//! Tests that `woodward import supervisord`, `procfile` and `compose` produce trees that run.

use std::fs;
use std::process::Command;

use crate::support::bed::{Bed, program, write_program};

/// Runs `woodward import ARGS`. Returns its exit code, and its standard output followed by its
/// standard error.
fn import(bed: &Bed, args: &[&str]) -> (i32, String) {
    run_command(bed, &[&["import"], args].concat())
}

/// Runs any woodward command. Returns its exit code, and its standard output followed by its
/// standard error.
fn run_command(bed: &Bed, args: &[&str]) -> (i32, String) {
    let output = bed.command().args(args).output().expect("the program can be started");
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    (output.status.code().expect("it exits"), text)
}

fn assert_contains_all(text: &str, parts: &[&str]) {
    for part in parts.iter() {
        assert!(text.contains(part), "no {part:?} in\n{text}");
    }
}

#[test]
fn a_supervisord_conf_becomes_a_tree_that_runs() {
    let mut bed = Bed::new();
    bed.write(
        "site.conf",
        "\u{feff}[unix_http_server]\r\nfile=/run/s.sock ; its own\r\n\
         [supervisord]\r\nenvironment=SITE=\"north, 1\"\r\n\
         [include]\r\nfiles = more/*.conf\r\n\
         [program:web]\r\ncommand=sh -c \"echo $SITE $PORT %(ENV_HOME)s 100%% > %(here)s/web; exec sleep 1000\"\r\n\
         environment=PORT=80\r\nautorestart=true\r\npriority=20\r\nstartretries=5\r\nstopsignal=INT\r\nstopwaitsecs=3\r\n\
         stopasgroup=true\r\nstdout_logfile=%(here)s/web.log\r\nstdout_logfile_maxbytes=1MB\r\nstdout_logfile_backups=2\r\n\
         redirect_stderr=true\r\n\
         [eventlistener:mail]\r\ncommand=crashmail\r\nevents=PROCESS_STATE\r\n",
    );
    fs::create_dir(bed.path().join("more")).expect("a folder can be made");
    bed.write(
        "more/jobs.conf",
        "[program:job]\ncommand=sleep 10%(process_num)02d\nprocess_name=%(program_name)s_%(process_num)02d\nnumprocs=2\n\
         exitcodes=0,3\n[program:db]\ncommand=sleep 1000\npriority=1\n[group:back]\nprograms=db\npriority=5\n\
         [program:later]\ncommand=sleep 1000\nautostart=false\n",
    );
    let (code, output) = import(&bed, &["supervisord", "site.conf", "-o", "site.toml"]);
    assert_contains_all(
        &output,
        &["[eventlistener:mail]", "1 item was not imported", "woodward has its own control socket"],
    );
    assert_eq!(code, 1, "{output}");
    let tree = bed.read("site.toml");
    assert_contains_all(
        &tree,
        &[
            "environment = { SITE = \"north, 1\", SUPERVISOR_ENABLED = \"1\" }",
            "stop = { signal = \"SIGINT\", kill = \"group\" }",
            "shutdown = \"3s\"",
            "output = { file = \"${dir}/web.log\", max_size = \"1M\", keep = 2, mode = \"0644\", preserve = true }",
            "success_exit_status = [3]",
            "left: [eventlistener:mail] (site.conf:",
        ],
    );
    bed.run(&["site.toml"]);
    bed.wait_until_up();
    let rows = bed.status();
    let paths: Vec<&str> = rows
        .iter()
        .filter_map(|row| row["path"].as_str())
        .filter(|path| !path.ends_with("later"))
        .collect();
    let expected = [
        "site",
        "site/priority-5",
        "site/priority-5/back",
        "site/priority-5/back/db",
        "site/priority-20",
        "site/priority-20/web",
        "site/priority-999",
        "site/priority-999/job",
        "site/priority-999/job/job_00",
        "site/priority-999/job/job_01",
    ];
    assert_eq!(paths, expected, "by priority");
    let home = std::env::var("HOME").unwrap_or_default();
    bed.wait("the words of web", |bed| bed.read("web") == format!("north, 1 80 {home} 100%\n"));
    bed.stop();
}

#[test]
fn a_procfile_becomes_a_tree_that_runs() {
    let mut bed = Bed::new();
    bed.write(
        "Procfile",
        "# all of it\nweb: echo \"$PORT $MODE\" > web.$PS; exec sleep 1000\njob: sleep 1001\nno such line\n",
    );
    bed.write(".env", "MODE=te$t # it\nPORT=7000\n");
    let (code, output) = import(
        &bed,
        &["procfile", "Procfile", "-m", "all=1,web=2", "--id", "app", "-o", "app.toml"],
    );
    assert_eq!(code, 1, "{output}");
    assert_contains_all(&output, &["Procfile:4: no such line: "]);
    bed.run(&["app.toml"]);
    bed.wait_until_up();
    bed.wait("the ports", |bed| {
        bed.read("web.web.1") == "7000 te$t # it\n" && bed.read("web.web.2") == "7001 te$t # it\n"
    });
    assert!(
        bed.read("app.toml").contains("PORT = \"7100\", PS = \"job.1\""),
        "{}",
        bed.read("app.toml")
    );
    bed.stop();
}

/// A fake `docker` that logs its arguments and runs `sleep` in place of a container.
/// It knows a container only while that `sleep` runs, because a readiness probe can ask before.
const DOCKER: &str = r#"#!/bin/sh
cd "$(dirname "$0")" || exit 1
echo "$*" | sed 's/ --\(ulimit\|label\|stop-timeout\)=[^ ]*//g' >> asked
for last; do :; done
case $1 in
    run)
        for word; do case $word in --name=*) name=${word#*=} ;; --label=woodward.start=*) start=${word##*=} ;; esac; done
        echo "$$ $start" >"$name.new" && mv "$name.new" "$name.run"
        exec sleep 1000 ;;
    container)
        read -r pid start <"$last.run" && kill -0 "$pid" || { echo "No such container: $last" >&2; exit 1; }
        case $3 in *'|'*) echo "$pid|true|false|0|0|now||||$start||" ;; *) echo true ;; esac ;;
    kill) kill "-${2#*=}" "$last" ;;
    network) [ "$2" = create ] || [ "$3" = '--format={{.Id}}' ] ;;
esac
"#;

const COMPOSE: &str = r#"
name: shop
x-common: &common
  restart: unless-stopped
  environment: { MODE: "${SHOP_MODE:-live}" }
services:
  web:
    <<: *common
    image: "nginx:${SHOP_NGINX_TAG:-1}"
    ports: ["8080:80"]
    volumes: ["./www:/www:ro", "data:/data"]
    depends_on:
      db: { condition: service_healthy }
      migrate: { condition: service_completed_successfully }
  db:
    image: postgres
    healthcheck: { test: ["CMD", "pg_isready"], interval: 1m30s, retries: 2 }
    stop_grace_period: 1m
  migrate:
    command: sh -c 'echo $$PWD > migrated'
  tool:
    image: tool
    network_mode: host
    ports: ["9000:9000"]
    volumes: ["/app/modules"]
  old:
    build: { context: ., dockerfile: Old }
    profiles: [debug]
volumes: { data: }
"#;

#[test]
fn a_compose_file_becomes_a_tree_that_runs() {
    let mut bed = Bed::new();
    fs::create_dir(bed.path().join("bin")).expect("a folder can be made");
    write_program(&bed.path().join("bin/docker"), DOCKER);
    bed.write("compose.yaml", COMPOSE);
    let (code, output) =
        import(&bed, &["compose", "compose.yaml", "--engine", "docker", "-o", "shop.toml"]);
    assert_eq!(code, 1, "{output}");
    assert_contains_all(
        &output,
        &[
            "compose.yaml:27: services.old.build: ",
            "docker build -t shop-old -f ",
            "profiles debug",
            "1 item was not imported",
        ],
    );
    let path = format!(
        "{}:{}",
        bed.path().join("bin").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    bed.run_with(&["shop.toml"], |command| command.env("PATH", &path));
    bed.wait_until_up();
    assert_eq!(bed.read("migrated").trim(), bed.path().display().to_string());
    bed.wait("the container of web", |bed| bed.read("bin/asked").contains("--name=shop-web-1"));
    let asked = bed.read("bin/asked");
    let at = |text: &str| {
        asked.find(text).unwrap_or_else(|| panic!("docker was not asked for {text:?}:\n{asked}"))
    };
    let network = at("network create shop_default");
    let db = at(
        "run --name=shop-db-1 --log-driver=none --network=shop_default --network-alias db postgres",
    );
    at("exec shop-db-1 pg_isready");
    let here = bed.path().display();
    let web = at(&format!(
        "run --name=shop-web-1 --log-driver=none --network=shop_default --publish=8080:80 --volume={here}/www:/www:ro \
         --volume=shop_data:/data --env=MODE --network-alias web nginx:1"
    ));
    assert!(network < db && db < web, "{asked}");
    bed.wait("the container of tool", |bed| bed.read("bin/asked").contains("--name=shop-tool-1"));
    let asked = bed.read("bin/asked");
    let tool = asked.lines().find(|line| line.contains("--name=shop-tool-1")).unwrap_or_default();
    assert!(
        tool.contains(
            "--network=host --volume=woodward_shop-tool-1_app-modules_fbb9f41d:/app/modules tool"
        ) && !tool.contains("9000"),
        "{tool}"
    );
    bed.client_ok(&["stop", "web"]);
    bed.stop();
}

#[test]
fn a_compose_import_keeps_links_variables_and_image_options() {
    let bed = Bed::new();
    bed.write(".env", "DB_PASSWORD=secret\n");
    bed.write(
        "compose.yaml",
        "services:\n  web: {image: w, command: ./serve, links: [\"db:sql\"], volumes_from: [\"db:ro\", \"container:old\"]}\n  \
         db: {image: d, command: [\"--init=SET NAMES utf8\"], environment: [DB_PASSWORD, NOWHERE]}\n",
    );
    let (code, output) =
        import(&bed, &["compose", "compose.yaml", "--engine", "docker", "-o", "shop.toml"]);
    assert_eq!(code, 0, "{output}");
    let tree = bed.read("shop.toml");
    assert_contains_all(
        &tree,
        &[
            "after = [\"networks\", \"db\"]",
            "\"--network-alias\", \"db\", \"--network-alias\", \"sql\"",
            "-db-1:ro\", \"--volumes-from\", \"old\"",
            "environment = { DB_PASSWORD = \"secret\" }",
            "pass_environment = [\"NOWHERE\"]",
        ],
    );
    let (code, output) = run_command(&bed, &["check", "shop.toml"]);
    assert!(code == 0 && !output.contains("./serve is relative"), "{output}");
}

#[test]
fn env_files_give_a_service_the_same_values_as_under_compose() {
    let mut bed = Bed::new();
    bed.write(".env", "HOST=db\n");
    bed.write("a.env", "URL=sql://$HOST/x\nKEY='s3c$ret'\nOLD=$HOST\n");
    bed.write("b.env", "OLD=new\nRAW=\"$HOST\"\n");
    bed.write(
        "compose.yaml",
        "services:\n  web:\n    command: sh -c 'echo \"$$URL $$KEY $$OLD $$RAW\" > web; exec sleep 1000'\n    \
         restart: always\n    env_file: [a.env, {path: b.env, format: raw}]\n",
    );
    let (code, output) =
        import(&bed, &["compose", "compose.yaml", "--engine", "docker", "-o", "shop.toml"]);
    assert_eq!(code, 0, "{output}");
    assert_contains_all(
        &output,
        &[
            "a.env: woodward would parse URL, OLD differently",
            "b.env: woodward would parse RAW differently",
        ],
    );
    assert!(!bed.read("shop.toml").contains("s3c"), "the secret is not copied into the tree");
    bed.run(&["shop.toml"]);
    bed.wait("its variables", |bed| bed.read("web") == "sql://db/x s3c$ret new \"$HOST\"\n");
    bed.stop();
}

#[test]
fn limits_that_supervisord_raises_are_never_lowered() {
    let bed = Bed::new();
    let limits = |least: &str| {
        bed.write(
            "site.conf",
            &format!(
                "[supervisord]\nminfds={least}\nminprocs=200\n[program:a]\ncommand=sleep 1000\n"
            ),
        );
        let mut command = Command::new("prlimit");
        command.arg("--nofile=1500:2000").arg(program());
        command.args(["import", "supervisord", "site.conf", "-o", "site.toml", "--force"]);
        command.current_dir(bed.path()).env("WOODWARD_SETTINGS", "/dev/null");
        let output = command.output().expect("the program can be started");
        assert!(output.status.success(), "{output:?}");

        let tree = bed.read("site.toml");
        tree.lines().find(|line| line.starts_with("defaults.limits")).map(str::to_owned)
    };
    assert_eq!(limits("1024"), None, "that is the default limit");
    for (least, limit) in [("1025", "1500:2000"), ("1800", "1800:2000")] {
        assert_eq!(limits(least), Some(format!("defaults.limits = {{ nofile = \"{limit}\" }}")));
    }
}

#[test]
fn an_invalid_file_is_rejected_with_the_position_of_every_error() {
    let bed = Bed::new();
    let check = |verb: &str, text: &[u8], output: &[&str]| {
        fs::write(bed.path().join("file"), text).expect("a file of the bed can be written");
        let (code, text) = import(&bed, &[verb, "file", "-o", "tree.toml"]);
        assert_eq!(code, 78, "{text}");
        assert_contains_all(&text, output);
        assert!(!bed.path().join("tree.toml").exists(), "{text}");
    };
    check(
        "supervisord",
        b"[program:a]\ncommand=caf\xe9\n",
        &["file: line 2: byte 0xe9 is not UTF-8", "iconv -f latin1"],
    );
    let wrong =
        b"[program:a]\ncommand=date +%d\nstopsignal=LOUD\n[program:b]\n[group:c]\nprograms=d\n";
    check(
        "supervisord",
        wrong,
        &["file:2: ", "file:3: stopsignal=LOUD", "file:4: [program:b] has no command", "file:6: "],
    );
    check(
        "compose",
        b"services:\n  a: {image: x, depends_on: [b]}\n",
        &["file:2: a depends on b: no such service"],
    );
    check("compose", b"services: [\n", &["cannot read file: "]);
    check("procfile", b"nothing\n", &["the file has no NAME: COMMAND line"]);
}

#[test]
fn an_edited_tree_is_not_overwritten_without_force() {
    let bed = Bed::new();
    bed.write("Procfile", "a: sleep 1000\n");
    let args = ["procfile", "Procfile", "-o", "a.toml"];
    assert_eq!(import(&bed, &args).0, 0);
    assert_eq!(import(&bed, &args).0, 0, "the same again");
    bed.write("a.toml", "id = \"mine\"\n");
    let (code, output) = import(&bed, &args);
    assert!(
        code == 1 && output.contains("--force") && bed.read("a.toml").contains("mine"),
        "{output}"
    );
    assert_eq!(import(&bed, &[&args[..], &["--force"]].concat()).0, 0);
}

#[test]
fn a_procfile_port_that_is_out_of_range_is_refused() {
    let bed = Bed::new();
    bed.write("Procfile", "web: sleep 1\njob: sleep 1\n");
    bed.write(".env", "PORT=4294967295\n");
    let (code, output) = import(&bed, &["procfile", "Procfile"]);
    assert_eq!(code, 78, "{output}");
    assert_contains_all(&output, &["is above 65535"]);
}
