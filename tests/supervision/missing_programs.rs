//! An apply does not stop a running service for a replacement that cannot start.

use std::fs;

use super::deploy::apply;
use crate::support::bed::{Bed, free_port, write_program};

const SERVER: &str = "#!/bin/sh\nexec sleep 1000\n";
const HEAD: &str = "id = 't'\nvars.program = 'bin/one'\n";
const WEB: &str = "[[child]]\nid = 'web'\ncommand = ['${program}', '1000']\n";
/// The command that makes the program of the release.
const INSTALL: &str = "['sh', '-c', 'test -e ${program} || cp bin/one ${program}']";

fn start(tree: &str) -> Bed {
    let bed = Bed::new();
    fs::create_dir(bed.path().join("bin")).expect("a directory can be made");
    write_program(&bed.path().join("bin/one"), SERVER);
    let bed = bed.start(&format!("{HEAD}{tree}"));
    bed.wait_until_up();
    bed
}

#[test]
fn a_service_keeps_running_if_its_replacement_cannot_start() {
    // Neither a step that stays, nor a running service that restarts, can bring the program.
    let earlier = "[[child]]\nid = 'setup'\nkind = 'oneshot'\ncommand = 'true'
        [[child]]\nid = 'db'\ncommand = 'sleep 1000'\nenvironment.PROGRAM = '${program}'\n";
    let bed = start(&format!("{earlier}{WEB}"));
    let pids = [bed.pid("t/db"), bed.pid("t/web")];
    bed.write("bin/text", SERVER);
    write_program(&bed.path().join("bin/script"), "#!/no/such/python\n");

    for (program, reason) in [
        ("bin/two", "the program bin/two of t/web was not found"),
        ("no-such-program", "the program no-such-program of t/web was not found"),
        ("bin/text", "t/web would not start: bin/text: not executable"),
        ("bin/script", "its interpreter /no/such/python was not found"),
    ] {
        let variable = format!("program={program}");
        for args in [&["--var", &variable, "--dry-run"][..], &["--var", &variable]] {
            let text = apply(&bed, args, 1);
            assert!(text.contains(reason) && text.contains("no service was stopped"), "{text}");
        }
    }

    assert!(bed.client_ok(&["revisions", "t", "5"]).contains("refused"));
    assert!(bed.client_ok(&["rollback"]).contains("stays at revision 1"));
    assert_eq!([bed.pid("t/db"), bed.pid("t/web")], pids);

    write_program(&bed.path().join("bin/two"), SERVER);
    apply(&bed, &["--var", "program=bin/two"], 0);
    bed.stop();
}

#[test]
fn a_missing_working_directory_is_refused_unless_the_start_creates_it() {
    let web = "vars.place = 'bin'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\nworking_directory = '${dir}/${place}'\n";
    let bed = start(web);
    let pid = bed.pid("t/web");
    assert!(apply(&bed, &["--var", "place=new"], 1).contains("would not start: working directory"));
    assert_eq!(bed.pid("t/web"), pid);

    bed.write("tree.toml", &format!("{HEAD}{web}directories = ['${{dir}}/new/cache']"));
    apply(&bed, &["--var", "place=new"], 0);
    bed.stop();
}

#[test]
fn a_hook_or_an_earlier_child_may_provide_the_program() {
    let step = format!("id = 'install'\nkind = 'oneshot'\ncommand = {INSTALL}\n");
    let builder = "[[child]]\nid = 'builder'\nready.log = 'built'
        command = ['sh', '-c', 'cp -n bin/one ${program}; echo built; exec sleep 1000']\n";
    let between = "[[child]]\nid = 'between'\nkind = 'oneshot'\ncommand = 'true'\nafter = ['install']\nenvironment.P = '${program}'\n";

    for tree in [
        format!("{WEB}before_start = {INSTALL}"),
        format!("{WEB}after_stop = 'cp bin/one bin/two'"),
        format!("order = 'dependencies'\n{WEB}optional_after = ['install']\n[[child]]\n{step}"),
        format!("before_apply = 'cp bin/one bin/two'\n{WEB}"),
        format!("{WEB}[[child]]\n{step}apply_first = true"),
        format!("[[child]]\n{step}{WEB}"),
        format!("{builder}{WEB}"),
        format!("{}{WEB}", builder.replace("ready.log = 'built'", "ready.settle = '3s'")),
        format!("order = 'dependencies'\n{WEB}after = ['between']\n{between}[[child]]\n{step}"),
    ] {
        let bed = start(&tree);
        let text = apply(&bed, &["--var", "program=bin/two", "--dry-run"], 0);
        assert!(
            text.contains("note: the program bin/two of t/web was not found"),
            "{tree}: {text}"
        );
        apply(&bed, &["--var", "program=bin/two"], 0);
        bed.stop();
    }
}

#[test]
fn a_one_shot_is_examined_if_a_running_service_would_wait_for_it() {
    let migrate = "[[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = ['${step}']\n";
    let web = format!("{WEB}environment.STEP = '${{step}}'\n");
    let bed = start(&format!("vars.step = 'true'\n{migrate}{web}"));
    let pid = bed.pid("t/web");
    for args in [&["--var", "step=bin/two", "--dry-run"][..], &["--var", "step=bin/two"]] {
        let text = apply(&bed, args, 1);
        assert!(
            text.contains("bin/two of t/migrate") && text.contains("no service was stopped"),
            "{text}"
        );
    }
    assert_eq!(bed.pid("t/web"), pid);

    let text = apply(&bed, &["--var", "step=sync", "--var", "program=bin/two", "--dry-run"], 0);
    assert!(text.contains("stop services anyway, because t/migrate may provide"), "{text}");
    bed.stop();

    let bed = start(&format!("vars.step = 'true'\n{web}{migrate}"));
    apply(&bed, &["--var", "step=bin/two", "--dry-run"], 0);
    bed.stop();
}

#[test]
fn a_one_shot_that_is_failing_already_blocks_no_apply() {
    let warm =
        "[[child]]\nid = 'warm'\nkind = 'oneshot'\nrestart = 'temporary'\ncommand = ['${step}']\n";
    let web = format!("{WEB}optional_after = ['warm']\nenvironment.STEP = '${{step}}'\n");
    let bed = start(&format!("order = 'dependencies'\nvars.step = 'true'\n{warm}{web}"));
    apply(&bed, &["--var", "step=false"], 1);
    bed.wait("the failure", |bed| bed.state("t/warm") == "parked" && bed.state("t/web") == "up");
    let pid = bed.pid("t/web");

    let text = apply(&bed, &["--var", "step=bin/two"], 1);
    assert!(!text.contains("no service was stopped"), "{text}");
    bed.wait("the restart", |bed| bed.state("t/web") == "up" && bed.pid("t/web") != pid);
    bed.stop();
}

#[test]
fn an_unchanged_builder_that_restarts_with_the_service_may_provide_the_program() {
    let builder = "[[child]]\nid = 'builder'\nready.log = 'built'
        command = ['sh', '-c', 'cp source bin/two; echo built; exec sleep 1000']\n";
    let bed = start(&format!("strategy = 'one_for_all'\n{builder}{WEB}"));
    let pid = bed.pid("t/web");

    write_program(&bed.path().join("source"), SERVER);
    apply(&bed, &["--var", "program=bin/two"], 0);
    assert_ne!(bed.pid("t/web"), pid);
    bed.stop();
}

#[test]
fn the_check_follows_the_first_steps_and_ignores_later_children() {
    let step = "kind = 'oneshot'\ncommand = ['sh', '-c', 'echo ${program} | tee -a ran']\n";
    let bed = start(&format!(
        "[[child]]\nid = 'migrate'\napply_first = true\n{step}{WEB}[[child]]\nid = 'warm'\n{step}"
    ));
    let pid = bed.pid("t/web");

    let text = apply(&bed, &["--var", "program=bin/two"], 1);
    assert!(text.contains("no service was stopped") && !text.contains("last output"), "{text}");
    assert_eq!((bed.pid("t/web"), bed.read("ran").as_str()), (pid, "bin/one\nbin/one\nbin/two\n"));
    bed.stop();
}

#[test]
fn a_new_service_and_a_rollback_are_not_refused() {
    let bed = start(WEB);
    apply(&bed, &["--var", "program=sleep"], 0);
    fs::remove_file(bed.path().join("bin/one")).expect("it is there");
    assert_eq!(bed.client(&["rollback"]).status.code(), Some(1));
    assert_eq!(bed.state("t/web"), "parked");

    bed.write("tree.toml", &format!("{HEAD}{WEB}[[child]]\nid = 'new'\ncommand = 'bin/new'"));
    apply(&bed, &["--var", "program=sleep"], 1);
    assert_eq!([bed.state("t/web"), bed.state("t/new")], ["up", "parked"]);
    bed.stop();
}

#[test]
fn an_idle_lazy_service_is_checked_only_if_its_command_changes() {
    let bed = start(&format!(
        "vars.mode = 'a'\n{WEB}environment.MODE = '${{mode}}'\nlisten = [{{ stream = '127.0.0.1:{}', lazy = true }}]\n",
        free_port()
    ));

    assert!(apply(&bed, &["--var", "program=bin/two"], 1).contains("no service was stopped"));
    fs::remove_file(bed.path().join("bin/one")).expect("it is there");
    apply(&bed, &["--var", "mode=b"], 0);
    bed.stop();
}
