//! What a tree without options keeps from other users: its own files, woodward's environment, new
//! directories, sockets and the ports of containers.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

const NOBODY: u32 = 65534;
/// An account that runs no service.
const ADMINISTRATOR: u32 = 4711;

/// Returns a service that starts with these keys.
fn service(id: &str, keys: &str) -> String {
    format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\nworking_directory = '/'\n{keys}\n")
}

fn tree(keys: &str) -> String {
    format!("id = 't'\n{}", service("a", keys))
}

fn give(path: &Path, owner: u32) {
    lchown(path, Some(owner), Some(owner)).expect("root can give a file away");
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("root can set a mode");
}

/// Runs a client command, and returns its exit code and all that it has printed.
fn client(bed: &Bed, args: &[&str]) -> (Option<i32>, String) {
    let output = bed.client(args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code(), text)
}

#[track_caller]
fn assert_refused(bed: &Bed, args: &[&str], reason: &str) {
    let (code, text) = client(bed, args);
    assert!(code == Some(78) && text.contains(reason), "{args:?}: {code:?} {text}");
}

/// Writes a tree of root that has every kind of file. `pointer/t.toml` stands for it.
fn tree_of_many_files() -> Bed {
    let bed = Bed::new();
    let script = "mkdir -p pointer site/t.d parts lists links; ln -s ../parts links/current
        echo \"include = '$PWD/site/t.toml'\" >pointer/t.toml; : >site/t.d/layer.toml
        printf '[[n]]\\nname = \"x\"\\n' >lists/n.toml; ln -s /dev/null site/t.d/off.toml";
    let status = Command::new("sh").args(["-ec", script]).current_dir(bed.path()).status();
    assert!(status.expect("sh runs").success());

    let main = tree("user = 'nobody'\nsupplementary_groups = ['4712']")
        + &service("b${n.name}", "each.n = '../lists/n.toml'")
        + "[[child]]\nid = 'part'\ninclude = '../links/current/part.toml'\n";
    bed.write("site/t.toml", &main);
    bed.write("parts/part.toml", &tree(""));
    bed
}

#[test]
fn root_refuses_every_file_that_a_service_can_change() {
    let bed = tree_of_many_files();
    let check = ["check", "pointer/t.toml"];
    let files = ["pointer/t.toml", "site/t.toml", "site/t.d/layer.toml", "parts/part.toml"];
    let others = ["lists/n.toml", "", "pointer", "site", "site/t.d", "parts", "lists", "links"];

    for name in files.into_iter().chain(others) {
        let path: std::path::PathBuf = bed.path().join(name).components().collect();
        give(&path, NOBODY);
        let reason = format!("t/a runs as user nobody, which can change {}\n", path.display());
        assert_refused(&bed, &check, &reason);

        give(&path, ADMINISTRATOR);
        bed.client_ok(&check);
    }

    let site = bed.path().join("site");
    lchown(&site, None, Some(4712)).expect("root can change the group");
    set_mode(&site, 0o775);
    assert_refused(&bed, &check, "which can change");

    // As in `/tmp`, the service cannot replace a file, but it can add a directory of layers.
    set_mode(&site, 0o1777);
    bed.client_ok(&check);
    fs::remove_dir_all(site.join("t.d")).expect("it exists");
    assert_refused(&bed, &check, &format!("which can create {}/t.d", site.display()));
}

#[test]
fn every_command_that_puts_a_tree_into_effect_refuses_it() {
    let mut bed = Bed::new();
    let trees = bed.path().join("trees");
    bed.settings(&format!("trees = {trees:?}\nstate_directory = {:?}", bed.path().join("kept")));
    let file = bed.write("tree.toml", &tree("user = 'nobody'"));
    give(&file, NOBODY);
    let root = bed.path().join("root");
    fs::create_dir(&root).expect("a directory");

    let reason = "cannot trust t as root";
    assert_refused(&bed, &["enable", "tree.toml"], reason);
    assert_refused(&bed, &["units", "install", "tree.toml", "--root", "root"], reason);
    assert!(!trees.join("t.toml").exists() && !root.join("etc/systemd/system/t.service").exists());

    bed.run(&[file]);
    assert_eq!(bed.wait_for_exit().code(), Some(78));
    assert!(bed.output().contains(reason), "{}", bed.output());
}

#[test]
fn an_init_a_container_a_supervisord_conf_and_the_account_itself_are_exempt() {
    let mut bed = Bed::new();
    give(bed.path(), NOBODY);
    bed.write("tree.toml", &tree("user = 'nobody'"));
    bed.write("box.toml", &tree("user = '65534'\ncontainer = { rootfs = '/', network = 'none' }"));
    bed.write("supervisord.conf", "[supervisord]\n[program:a]\ncommand=sleep 1000\nuser=nobody\n");

    assert_refused(&bed, &["check", "tree.toml"], "cannot trust");
    bed.client_ok(&["check", "--init", "tree.toml"]);
    bed.client_ok(&["check", "box.toml"]);
    bed.client_ok(&["check", "supervisord.conf"]);

    bed.run_as(NOBODY, &["tree.toml"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn an_apply_counts_the_users_of_the_running_revision() {
    let bed = Bed::up(&tree("user = 'nobody'"));
    let pid = bed.pid("t/a");
    set_mode(bed.path(), 0o755);
    let layers = bed.path().join("tree.d");
    fs::create_dir(&layers).expect("a directory");
    give(&layers, NOBODY);

    let mut write = Command::new("sh");
    write.args(["-c", "printf '[[child]]\\nid = \"a\"\\nuser = \"0\"\\n' >layer.toml"]);
    assert!(write.current_dir(&layers).uid(NOBODY).status().expect("sh runs").success());

    assert_refused(&bed, &["apply"], "t/a runs as user nobody, which can change");
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn a_run_counts_the_users_of_the_last_stored_revision() {
    let bed = Bed::new();
    // The stored revision lacks this file, so it has an error when it is read again.
    bed.write("env", "A=1\n");
    let mut bed = bed.start(&tree("user = 'nobody'\nenvironment_file = 'env'"));
    bed.wait_until_up();
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();

    let file = bed.path().join("tree.toml");
    give(&file, NOBODY);
    for (earlier_refusals, id) in ["id = 't'", "id = 'renamed'"].into_iter().enumerate() {
        bed.write("tree.toml", &tree("").replace("id = 't'", id));
        bed.run(&[&file]);
        assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
        let refusals = bed.output().matches("t/a runs as user nobody, which can change").count();
        assert_eq!(refusals, earlier_refusals + 1, "{}", bed.output());
    }

    give(&file, 0);
    let bed = bed.start(&tree(""));
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_container_needs_a_network_and_a_unix_socket_a_mode() {
    let bed = Bed::up(&tree(""));
    let container = |keys: &str| format!("container = {{ image = 'x', engine = 'podman'{keys} }}");
    let socket = |keys: &str| format!("listen = [{{ unix = '${{dir}}/a.sock'{keys} }}]");

    for (keys, line) in [
        (container(""), "network = \"host\""),
        (container(", ports = [], options = ['--network=back']"), "network = \"none\""),
        (socket(", group = 'daemon'"), "mode = \"0666\""),
    ] {
        bed.write("tree.toml", &tree(&keys));
        assert_refused(&bed, &["check", "--init", "tree.toml"], line);
        assert_refused(&bed, &["apply"], "tree.toml:6:");
    }

    let inherited = format!("defaults.container.network = 'host'\n{}", tree(&container("")));
    let keys = [container(", ports = ['1:1']"), socket(", mode = '0600'")];
    for text in keys.iter().map(|keys| tree(keys)).chain([inherited]) {
        bed.write("tree.toml", &text);
        bed.client_ok(&["check", "tree.toml"]);
    }
    bed.stop();
}

/// Edits the saved copy of the configuration, so that it is as 0.10 would have stored it.
fn edit_run_state(bed: &Bed, from: &str, to: &str) {
    let file = bed.find("applied.json");
    let text = fs::read_to_string(&file).expect("it exists");
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replace(from, to)).expect("it can be written");
}

#[test]
fn a_stored_revision_loads_although_its_files_are_refused() {
    let keys = "user = 'nobody'\nlisten = [{ unix = '${dir}/a.sock', mode = '0666' }]";
    let bed = Bed::up(&tree(keys));
    let pid = bed.pid("t/a");
    bed.write("tree.toml", &tree(&format!("{keys}\ndescription = 'second'")));
    bed.client_ok(&["apply"]);

    edit_run_state(&bed, ", mode = '0666'", "");
    let file = bed.write("tree.toml", &tree(&keys.replace(", mode = '0666'", "")));
    give(&file, NOBODY);
    kill_the_daemon(&bed);
    bed.wait_until_up();

    let (code, text) = client(&bed, &["upgrade"]);
    assert!(code == Some(1) && text.contains("the next start would refuse"), "{text}");
    assert!(text.contains("needs `mode`") && text.contains("cannot trust t as root"), "{text}");
    bed.client_ok(&["rollback", "t"]);

    // A file that no release can read does not hold up an upgrade.
    bed.write("tree.toml", "broken");
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

/// Returns the names of those variables of a service that the test has given to woodward.
fn inherited(bed: &Bed, path: &str) -> String {
    bed.wait("the exec", |bed| bed.is_sleeping(path));
    let all = String::from_utf8_lossy(&woodward_keeper::environment(bed.pid(path))).into_owned();
    let has = |name: &&str| all.split('\0').any(|it| it.starts_with(&format!("{name}=")));

    VARIABLES.iter().map(|(name, _)| *name).filter(has).collect::<Vec<_>>().join(" ")
}

const VARIABLES: [(&str, &str); 7] = [
    ("PATH", "/usr/bin:/bin"),
    ("LANG", "C"),
    ("LANGUAGE", "en"),
    ("LC_TIME", "C"),
    ("TZ", "UTC"),
    ("X_KEY", "marker-key"),
    ("X_PROXY", "marker-proxy"),
];

fn run_with_variables(tree: &str, flags: &[&str]) -> Bed {
    let mut bed = Bed::new();
    bed.write("tree.toml", tree);
    // `sudo -E` leaves the caller's name in `USER`, which must not make that user woodward's own.
    let args = [&["tree.toml"], flags].concat();
    bed.run_with(&args, |command| command.envs(VARIABLES).env("USER", "nobody"));
    bed.wait_until_up();
    bed
}

#[test]
fn another_user_inherits_only_the_basic_variables() {
    let basic = "PATH LANG LANGUAGE LC_TIME TZ";
    let with_proxy = "PATH LANG LANGUAGE LC_TIME TZ X_PROXY";
    let all = "PATH LANG LANGUAGE LC_TIME TZ X_KEY X_PROXY";
    let cases = [
        ("user = 'nobody'", basic),
        ("user = '65534:daemon'", basic),
        ("user = 'nobody'\nenvironment.X_PROXY = '${env.X_PROXY}'", with_proxy),
        ("user = 'nobody'\npass_environment = true", all),
        ("user = 'nobody'\npass_environment = ['PATH', 'X_KEY']", "PATH X_KEY"),
        ("user = 'root:daemon'", all),
        ("user = 0", all),
        ("", all),
    ];
    let services = cases.iter().enumerate().map(|(n, (keys, _))| service(&format!("s{n}"), keys));
    let bed = run_with_variables(&format!("id = 't'\n{}", services.collect::<String>()), &[]);
    for (n, (keys, expected)) in cases.iter().enumerate() {
        assert_eq!(inherited(&bed, &format!("t/s{n}")), *expected, "{keys}");
    }
    bed.stop();

    let init = run_with_variables(&tree("user = 'nobody'"), &["--init"]);
    assert_eq!(inherited(&init, "t/a"), all);
    init.stop();
}

#[test]
fn an_upgrade_names_the_variables_that_a_service_loses_once() {
    let bed = run_with_variables(&tree("user = 'nobody'\nenvironment.X_PROXY = 'own'"), &[]);
    // A daemon of 0.10 does not store this field.
    edit_run_state(&bed, "\"trees\":", "\"unknown\":");

    let (code, text) = client(&bed, &["upgrade"]);
    assert!(code == Some(0) && text.contains("(t/a) no longer inherit"), "{text}");
    assert!(text.contains("X_KEY"), "{text}");
    for absent in ["X_PROXY", "LC_TIME", "marker-key"] {
        assert!(!text.contains(absent), "{absent}: {text}");
    }

    let (code, text) = client(&bed, &["upgrade"]);
    assert!(code == Some(0) && !text.contains("X_KEY"), "{text}");

    // The helpers of the running process keep the variables, also under this second daemon.
    let helper_gets = || bed.client_ok(&["exec", "a", "--", "sh", "-c", "echo $X_KEY $X_PROXY"]);
    assert_eq!(helper_gets().trim(), "marker-key own");
    bed.client_ok(&["restart", "a"]);
    assert_eq!(helper_gets().trim(), "own");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(helper_gets().trim(), "own");
    bed.stop();
}

#[test]
fn a_new_directory_on_a_disk_is_closed_to_other_users() {
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory on a tmpfs");
    let mut bed = Bed::new();
    bed.set_umask(0o022);
    set_mode(bed.path(), 0o755);
    fs::create_dir(bed.path().join("old")).expect("a directory");
    set_mode(&bed.path().join("old"), 0o755);
    // A link decides where a directory really is.
    symlink(memory.path(), bed.path().join("memory")).expect("a link");

    let cases = [
        ("", "own", 0o750),
        ("user = 'nobody'", "parent/data", 0o750),
        ("umask = '022'", "public", 0o755),
        ("umask = '002'", "shared", 0o755),
        ("umask = '077'", "private", 0o700),
        ("umask = '0117'", "for-sockets", 0o740),
        ("user = 'nobody'", "old", 0o755),
        ("user = 'nobody'\numask = '077'", "memory/sockets", 0o755),
    ];
    let services = cases.iter().enumerate().map(|(n, (keys, path, _))| {
        service(&format!("s{n}"), &format!("{keys}\ndirectories = ['${{dir}}/{path}']"))
    });
    let bed = bed.start(&format!("id = 't'\n{}", services.collect::<String>()));
    bed.wait_until_up();

    let mode = |path: &str| bed.path().join(path).metadata().expect("it exists").mode() & 0o777;
    for (keys, path, expected) in cases {
        assert_eq!(mode(path), expected, "{path}: {keys}");
    }
    assert_eq!(mode("parent"), 0o755);

    let marker = bed.write("parent/data/marker", "private");
    let reads = |user: u32| {
        let output = Command::new("cat").arg(&marker).uid(user).gid(user).output();
        output.expect("cat runs").status.success()
    };
    assert!(reads(NOBODY) && !reads(ADMINISTRATOR));
    bed.stop();
}

#[test]
fn generated_units_give_new_directories_the_same_mode() {
    let bed = Bed::new();
    bed.write("tree.toml", &tree("directories = ['${dir}/data', '/run/a']"));
    // Where a line is wrapped depends on the length of the program's path.
    let generate = |flag: &str| {
        bed.client_ok(&["units", "generate", flag, "tree.toml"]).replace("\\\n    ", "")
    };

    assert!(generate("--mode=native").contains("units directories --mode=0750 --"));
    let plain = generate("--plain");
    assert!(plain.contains("mkdir -p -m 0750 ") && plain.contains("mkdir -p /run/a\n"), "{plain}");

    bed.client_ok(&["units", "directories", "--mode=0750", "--", "data"]);
    assert_eq!(bed.path().join("data").metadata().expect("it exists").mode() & 0o777, 0o750);
}

#[test]
fn importers_write_out_the_defaults_of_their_source() {
    let bed = Bed::new();
    bed.write("supervisord.conf", "[supervisord]\n[program:a]\ncommand=sleep 1000\nuser=nobody\n");
    let (_, text) = client(&bed, &["import", "supervisord", "supervisord.conf"]);
    assert!(text.contains("pass_environment = true"), "{text}");

    bed.write("a.service", "[Service]\nExecStart=/bin/sleep 1000\nUMask=0077\nStateDirectory=a\n");
    bed.write("a.socket", "[Socket]\nListenStream=/run/a.sock\n");
    let (_, text) = client(&bed, &["units", "import", "./a.service", "./a.socket"]);
    assert!(text.contains("unix = \"/run/a.sock\", mode = \"0666\""), "{text}");
    assert!(text.contains("\"/bin/chmod\", \"0755\", \"/var/lib/a\""), "{text}");
}
