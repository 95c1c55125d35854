//! No command shows a secret. Every secret in these tests starts with `hush`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::support::bed::Bed;

const TREE: &str = r#"
id = "t"
environment_file = "site.env"

[vars]
db_password = "hush-var"
database    = "postgres://app:hush-url@db/shop"

[[child]]
id          = "a"
command     = ["sh", "-c", "exec sleep 1000", "${database}", "--password", "hush option", "-p", "${db_password}"]
environment = { API_TOKEN = "hush-name", CACHE = "redis://:hush-cache@cache" }
ready       = { exec = ["true", "${env.SITE}", "--token=hush-ready"] }

[[child]]
id           = "b"
restart      = "temporary"
command      = ["sleep", "1000"]
before_start = [["false", "amqp://mq:hush-hook@mq"]]
"#;

/// Returns everything that a command prints, which must not contain a secret.
#[track_caller]
fn output_without_secrets(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!text.contains("hush"), "woodward {args:?}:\n{text}");
    text
}

#[track_caller]
fn assert_masked(bed: &Bed, args: &[&str], expected: &str) {
    let text = output_without_secrets(bed, args);
    assert!(text.contains(expected), "no {expected:?} from woodward {args:?}:\n{text}");
}

fn bed_with_tree() -> Bed {
    let bed = Bed::new();
    bed.write("site.env", "SITE=hush-file\n");
    bed.write("tree.toml", TREE);
    bed
}

#[test]
fn a_running_tree_shows_no_secret() {
    let mut bed = bed_with_tree();
    bed.write("tree.toml", &TREE.replace("\"false\"", "\"test\", \"!\", \"-e\", \"fail\", \"-a\""));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert_masked(&bed, &["status", "t/a"], "postgres://app:(not shown)@db/shop");
    assert_masked(&bed, &["status", "t/a"], "--token=(not shown)");
    output_without_secrets(&bed, &["status", "t/a", "--json"]);
    bed.write("fail", "");
    output_without_secrets(&bed, &["restart", "t/b"]);
    assert_masked(&bed, &["events", "--json"], "start_failed");
    output_without_secrets(&bed, &["why", "t/b"]);
    output_without_secrets(&bed, &["status"]);

    bed.write("tree.toml", &bed.read("tree.toml").replace("hush-url", "hush-new"));
    assert_masked(&bed, &["apply", "--dry-run"], "app:(not shown)@db");
    assert_masked(&bed, &["apply", "--dry-run", "--json"], "app:(not shown)@db");
    assert!(!bed.output().contains("hush"), "{}", bed.output());
    bed.stop();
}

#[test]
fn plan_and_check_show_no_secret() {
    let bed = bed_with_tree();
    assert_masked(
        &bed,
        &["plan", "tree.toml", "--var", "db_password=hush-flag"],
        "exec true (not sho",
    );
    assert_masked(&bed, &["plan", "tree.toml", "t/a"], "redis://:(not shown)@cache");
    assert_masked(&bed, &["plan", "tree.toml", "--vars"], "postgres://app:(not shown)@db/shop");
    assert_masked(&bed, &["plan", "tree.toml", "--svg"], "<svg");
    bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\ncomand = \"tool pg://app:hush@db\"\n",
    );
    assert_masked(&bed, &["check", "tree.toml"], "pg://app:****@db");
}

#[test]
fn a_hint_shows_no_secret() {
    let bed = Bed::new();
    for line in [
        r#"command = "PGPASSWORD=hush sleep 1""#,
        r#"command = "sleep --password hush | cat""#,
        r#"environment = ["DB_PASSWORD=hush"]"#,
        "environment = {DB_PASSWORD=hush}",
    ] {
        let command = if line.starts_with("command") { "" } else { "command = \"sleep 1\"\n" };
        bed.write("tree.toml", &format!("id = \"t\"\n[[child]]\nid = \"a\"\n{command}{line}\n"));
        assert_masked(&bed, &["check", "tree.toml"], "^ write ");
        assert_masked(&bed, &["check", "tree.toml", "--json"], "(not shown)");
    }
}

#[test]
fn settings_show_no_secret() {
    let mut bed = Bed::new();
    bed.settings(
        "smtp = \"smtps://ops:hush@localhost\"\nwebhook = \"http://localhost:1/T1/hush0123456789abcdef\"\n",
    );
    bed.write("tree.toml", "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    assert_masked(&bed, &["settings"], "smtps://ops:(not shown)@localhost");
    assert_masked(&bed, &["settings", "--json"], "/T1/(not shown)");
    assert_masked(
        &bed,
        &["settings", "--set", "etcd=http://root:hush@localhost:1"],
        "etcd_password_file",
    );
    assert_masked(&bed, &["settings", "--set", "smpt=smtp://ops:hush@localhost"], "unknown key");
    bed.stop();
}

#[test]
fn a_unit_with_a_password_in_a_url_is_readable_only_by_its_owner() {
    let bed = Bed::new();
    let child = |id: &str, url: &str| {
        format!("[[child]]\nid = \"{id}\"\ncommand = [\"true\", \"{url}\"]\n")
    };
    bed.write(
        "tree.toml",
        &format!("id = \"t\"\n{}{}", child("a", "pg://app:hush@db"), child("b", "pg://app@db")),
    );
    bed.client_ok(&["units", "generate", "tree.toml", "--output", "units"]);
    let files = fs::read_dir(bed.path().join("units")).expect("the units are there").flatten();
    let mode =
        |file: &fs::DirEntry| file.metadata().expect("it exists").permissions().mode() & 0o777;
    let mut modes: Vec<(bool, u32)> = files
        .filter_map(|file| Some((fs::read_to_string(file.path()).ok()?, mode(&file))))
        .filter(|(text, _)| text.contains("pg://"))
        .map(|(text, mode)| (text.contains("hush"), mode))
        .collect();
    modes.sort_unstable();
    assert_eq!(modes, [(false, 0o644), (true, 0o600)]);
}

#[test]
fn values_of_an_environment_file_are_masked_in_the_last_lines_of_a_crash() {
    let mut bed = Bed::new();
    // The lines end with a carriage return alone, as some editors save them.
    bed.write("env", "DB_PASSWORD=plum\rUPSTREAM=orchard-4417\rPORT=8080\r");
    let tree = r#"id = "t"
        [[child]]
        id = "app"
        environment_file = "${dir}/env"
        restart = "temporary"
        essential = true
        command = ["sh", "-c", 'echo "tried $DB_PASSWORD at $UPSTREAM on $PORT"; exit 1']"#;
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    assert_eq!(bed.wait_for_exit().code(), Some(1));
    assert!(bed.output().contains("line 1: a carriage return"), "{}", bed.output());
    let history = std::fs::read_to_string(bed.find("history.jsonl")).expect("a history");
    assert!(history.contains("tried (not shown) at (not shown) on 8080"), "{history}");
}

#[test]
fn the_key_of_a_webhook_is_private_and_gone_after_a_shutdown() {
    let mut bed = Bed::new();
    let port = crate::support::bed::free_port();
    bed.settings(&format!("webhook = \"http://127.0.0.1:{port}/hush-key-of-the-chat-channel\"\n"));
    bed.write("tree.toml", "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    let copy = fs::metadata(bed.find("settings.json")).expect("the next daemon may need it");
    assert_eq!(copy.permissions().mode() & 0o777, 0o600);

    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    let mut grep = std::process::Command::new("grep");
    let found =
        grep.args(["-rl", "hush"]).arg(bed.path().join("state")).output().expect("grep runs");
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

#[test]
fn the_excerpt_of_a_failed_apply_masks_the_password_of_a_url() {
    let tree = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";
    let bed = Bed::up(tree);
    bed.write("env", "DATABASE_URL=postgres://app:hush-url@db/shop\n");
    bed.write("app.sh", "echo refused hush-url; exit 1");
    let app = "id = 'app'\ncommand = 'sh ${dir}/app.sh'\nenvironment_file = 'env'\nready.log = 'listening'";
    bed.write("tree.toml", &format!("{tree}[[child]]\n{app}"));

    for command in [&["apply"][..], &["why", "app"], &["status", "app"], &["start", "app"]] {
        assert_masked(&bed, command, "refused (not shown)");
    }
    bed.stop();
}

#[test]
fn the_output_of_a_reload_is_masked() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n");
    bed.write("env", "TOKEN=hush-token\n");
    let keys = "command = 'sleep 1000'\nenvironment_file = 'env'\nreload.command = 'echo refused hush-token'";
    bed.write("tree.toml", &format!("id = 't'\n[[child]]\nid = 'a'\n{keys}"));
    bed.client_ok(&["apply"]);

    assert_masked(&bed, &["reload", "a"], "refused (not shown)");
    bed.stop();
}

#[test]
fn hosts_from_an_environment_file_are_shown() {
    let bed = Bed::new();
    bed.write(
        "env",
        "ADDRESS=192.0.2.17\nDB_HOST=db01.example\nMAIL_HOST=ana:hush@mail\nKEY=hush.example",
    );
    let command =
        r#"["echo", "${env.ADDRESS}", "${env.DB_HOST}", "${env.MAIL_HOST}", "${env.KEY}"]"#;
    bed.write(
        "tree.toml",
        &format!("id = 't'\nenvironment_file = 'env'\n[[child]]\nid = 'a'\ncommand = {command}"),
    );

    assert_masked(&bed, &["plan", "tree.toml", "t/a"], "192.0.2.17");
    assert_masked(&bed, &["plan", "tree.toml", "t/a"], "db01.example");
}

#[test]
fn ordinary_settings_from_an_environment_file_are_not_masked() {
    let mut bed = Bed::new();
    let settings = "N=1\nTARGET=production\nDB_NAME=shop_orders\nDJANGO_SETTINGS_MODULE=shop.settings\n\
        TOKEN_TTL=3600\nCACHE=redis://cache:6379/0\nBIND=127.0.0.1:8000\n";
    let secrets =
        "UNLOCK=hushhush\nPASSWORD_DB=hush\nDB=a:hush@db\nPING=https://h/hush\nPIN=hush1\n";
    bed.write("env", &format!("{settings}{secrets}"));
    let tree = r#"id = "t"
        environment_file = "env"
        [[child]]
        id = "app"
        restart = "temporary"
        essential = true
        environment.OTHER = "${env.TOKEN_TTL}"
        command = ["sh", "-c", """
            echo $N $TARGET $DB_NAME $DJANGO_SETTINGS_MODULE $TOKEN_TTL $CACHE $BIND \
                $UNLOCK $PASSWORD_DB $DB $PING ${env.PIN}; exit ${env.N}"""]"#;
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    assert_eq!(bed.wait_for_exit().code(), Some(1));

    let history = std::fs::read_to_string(bed.find("history.jsonl")).expect("a history");
    let shown = "1 production shop_orders shop.settings 3600 redis://cache:6379/0 127.0.0.1:8000";
    assert!(history.contains(&format!("\"{shown}{}\"", " (not shown)".repeat(5))), "{history}");
}

#[test]
fn a_key_is_masked_under_the_name_of_an_ordinary_setting() {
    let bed = Bed::new();
    let keys = "PUSHOVER_USER=hushQiRzpDXghDmr\nDB_NAME=hush9f3a\nAPP_USER=hush1234\nAPP_ROLE=hushXkQjZW\n";
    bed.write("env", &format!("{keys}APP_NAME=MyShop_worker01\nRELEASE=9f3a27c41b\n"));
    let names = ["APP_NAME", "RELEASE", "PUSHOVER_USER", "DB_NAME", "APP_USER", "APP_ROLE"];
    let values = names.map(|name| format!("${{env.{name}}}")).join(" ");
    bed.write(
        "tree.toml",
        &format!(
            "id = 't'\nenvironment_file = 'env'\n[[child]]\nid = 'a'\ncommand = 'echo {values}'"
        ),
    );

    assert_masked(&bed, &["plan", "tree.toml", "t/a"], r#""MyShop_worker01", "9f3a27c41b""#);
}

#[test]
fn paths_from_an_environment_file_are_shown_and_secrets_that_look_like_paths_are_not() {
    let mut bed = Bed::new();
    let variables = [
        "ACE_ROOT=/not-installed/ACE",
        "SEARCH=/usr/lib/acs:/usr/share/acs:",
        "SIGNING=/hush+Zk3/9aQ",
        "HOOK_PATH=/services/hush",
        "LOGIN=/usr/share/db:hush",
        "DB_PASSWORD=/usr/hush",
    ];
    bed.write("env", &variables.join("\n"));
    let tree = r#"id = "t"
        environment_file = "${dir}/env"
        order = "dependencies"
        defaults.restart = "temporary"
        [[child]]
        id = "app"
        kind = "oneshot"
        command = ["sh", "-c", 'echo "$SEARCH $SIGNING $HOOK_PATH $LOGIN $DB_PASSWORD"; exit 1']
        [[child]]
        id = "repository"
        command = ["${env.ACE_ROOT}/bin/tao_ifr", "${env.SIGNING}"]"#;
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);

    let events = |bed: &Bed| output_without_secrets(bed, &["events", "--json"]);
    bed.wait("the failed start", |bed| events(bed).contains("/not-installed/ACE/bin/tao_ifr"));
    bed.wait("the last line", |bed| {
        events(bed).contains("/usr/lib/acs:/usr/share/acs: (not shown)")
    });
    assert_masked(&bed, &["status", "t/repository"], "/not-installed/ACE/bin/tao_ifr");
    bed.stop();
}

#[test]
fn a_secret_from_any_source_is_masked_in_alerts_and_in_the_history() {
    let mut bed = Bed::new();
    let alarm = bed.path().join("alarm");
    crate::support::bed::write_program(&alarm, "#!/bin/sh\ncat >>\"$0.log\"\n");
    bed.settings(&format!("alert_command = {alarm:?}\n"));
    bed.write("env", "SIGNING=\"hush-first-line\nhush-second-line\"\n");
    bed.write("key", "hush-credential\r\n");
    bed.write("step.sh", "echo SESSION=hush-written >written.env");
    bed.write(
        "app.sh",
        "echo \"$SIGNING\"; cat $CREDENTIALS_DIRECTORY/key; echo $DB_PASSWORD $API_TOKEN $SESSION hush-url hush-arg
         echo see $DB_PASSWORD_FILE $ALLOW_EMPTY_PASSWORD $REGION $TOKEN_URL postgresql; exit 1",
    );
    let tree = r#"id = "t"
        [[child]]
        id = "other"
        command = "sleep 1000"
        [[child]]
        id = "step"
        kind = "init"
        command = "sh step.sh"
        [[child]]
        id = "app"
        command = "sh app.sh postgres://postgres:postgres@db redis://:hush-arg@a redis://:hush-arg@b"
        limit = { intensity = 0, exhausted = "park" }
        environment_file = ["env", "written.env"]
        environment.API_TOKEN = "hush-table"
        credentials.key = "${dir}/key""#;
    let own = [
        ("DB_PASSWORD", "hush-own"),
        ("BROKER", "amqp://app:hush-url@mq"),
        ("DB_PASSWORD_FILE", "/run/secrets/db"),
        ("ALLOW_EMPTY_PASSWORD", "True"),
        ("TOKEN_URL", "http://sso:8080"),
        ("REGION", "eu-north-1"),
    ];
    let file = bed.write("tree.toml", tree);
    bed.run_with(&[file], |command| command.envs(own));

    let public = "see /run/secrets/db True eu-north-1 http://sso:8080 postgresql";
    for file in ["alarm.log", "state/t/history/history.jsonl"] {
        bed.wait(file, |bed| bed.read(file).contains(public));
        assert!(!bed.read(file).contains("hush"), "{}", bed.read(file));
    }
    assert_masked(&bed, &["status", "app"], public);
    assert_masked(&bed, &["why", "app"], public);
    bed.stop();
}

#[test]
fn every_variable_of_a_service_is_masked_in_excerpts_whatever_its_name() {
    let mut bed = Bed::new();
    let alarm = bed.path().join("alarm");
    crate::support::bed::write_program(&alarm, "#!/bin/sh\ncat >>\"$0.log\"\n");
    bed.settings(&format!("alert_command = {alarm:?}\n"));
    bed.write(
        "app.sh",
        "echo $STRIPE_KEY $MAPS $SCRIPT
         echo see $MODE $DATA $UPSTREAM $SHORT $WOODWARD_PATH else; exit 1",
    );
    let tree = r#"id = "t"
        [[child]]
        id = "other"
        command = "sleep 1000"
        [[child]]
        id = "application"
        command = "sh app.sh"
        limit = { intensity = 0, exhausted = "park" }
        environment.STRIPE_KEY = "hush-table-4417"
        environment.SCRIPT = "hush-first-line\nelse\nhush-last-line"
        environment.MODE = "production"
        environment.DATA = "/var/lib/shop"
        environment.UPSTREAM = "127.0.0.1:5432"
        environment.SHORT = "abc1234""#;
    let file = bed.write("tree.toml", tree);
    bed.run_with(&[file], |command| command.env("MAPS", "hush-shell-4417"));

    let public = "see production /var/lib/shop 127.0.0.1:5432 abc1234 t/application else";
    for file in ["alarm.log", "state/t/history/history.jsonl"] {
        bed.wait(file, |bed| bed.read(file).contains(public));
        assert!(!bed.read(file).contains("hush"), "{}", bed.read(file));
    }
    assert_masked(&bed, &["status", "application"], public);
    assert_masked(&bed, &["why", "application"], public);
    assert!(bed.client_ok(&["logs", "application"]).contains("hush-table-4417 hush-shell-4417"));

    // Only excerpts are masked in this way, so the plan still shows the same text in a command.
    bed.write("tree.toml", &tree.replace("sleep 1000", "env hush-table-4417"));
    assert!(bed.client_ok(&["plan", "tree.toml", "other"]).contains("hush-table-4417"));
    bed.stop();
}

#[test]
fn a_rotated_secret_stays_masked_under_the_next_daemon() {
    let bed = Bed::new();
    let rotate = |bed: &Bed, version: u32| {
        bed.write("env", &format!("DB_PASSWORD=hush-file-{version}\nVERSION={version}\n"));
        bed.write("key", &format!("hush-key-{version}"));
    };
    rotate(&bed, 1);
    bed.write(
        "app.sh",
        "echo v$VERSION $DB_PASSWORD $(cat $CREDENTIALS_DIRECTORY/key); exec sleep 1000",
    );
    let keys = "command = 'sh app.sh'\nready.log = 'v'\nenvironment_file = 'env'\ncredentials.key = '${dir}/key'";
    let bed = bed.start(&format!("id = 't'\n[[child]]\nid = 'a'\n{keys}"));
    bed.wait_until_up();

    rotate(&bed, 2);
    bed.client_ok(&["apply"]);
    assert_masked(&bed, &["status", "a"], "v1 (not shown) (not shown)");
    crate::support::daemon::kill_the_daemon(&bed);
    assert_masked(&bed, &["status", "a"], "v1 (not shown) (not shown)");
    bed.client_ok(&["upgrade"]);
    assert_masked(&bed, &["status", "a"], "v1 (not shown) (not shown)");
    bed.stop();
}

#[test]
fn a_variable_of_an_included_file_is_masked_in_the_output_of_its_service() {
    let bed = Bed::new();
    let command =
        "command = ['sh', '-c', 'echo tried ${db_password}; exec sleep 1000']\nready.log = 'tried'";
    bed.write(
        "part.toml",
        &format!("id = 'part'\nvars.db_password = 'hush-part'\n[[child]]\nid = 'a'\n{command}"),
    );
    let bed = bed.start("id = 't'\n[[child]]\nid = 'part'\ninclude = 'part.toml'");
    bed.wait_until_up();

    assert_masked(&bed, &["status", "a"], "tried (not shown)\n");
    bed.stop();
}
