//! Tests of reading a change and of applying it to several trees.

use woodward_host::os::{self, Os};
use woodward_host::record::{Places, Record};
use woodward_model::plan::Plan;
use woodward_model::tree::{self, Options};

use super::proposal::read_proposals;
use super::*;
use crate::changes::Terms;
use crate::embedding::task::Tasks;
use crate::faults::Faults;
use crate::hosts::groups::Groups;
use crate::recovery::applied::{Applied, Source};
use crate::{KernelConfig, start};

fn tree(id: &str, seconds: u32, more: &str) -> String {
    let child = |id| format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep {seconds}\"\n");
    format!("id = \"{id}\"\n{more}\n{}{}", child("a"), child("b"))
}

/// Returns the applied configuration and the plans of a daemon that runs these files.
fn running(files: &[PathBuf]) -> (Applied, Vec<Arc<Plan>>) {
    let options = Options::of_this_process();
    let plan = |file: &PathBuf| Arc::new(tree::load(file, &options).expect("it is a tree").0);
    let plans: Vec<Arc<Plan>> = files.iter().map(plan).collect();
    let source = |(file, plan): (&PathBuf, &Arc<Plan>)| Source {
        id: plan.tree.id.to_string(),
        file: file.clone(),
        vars: Vec::new(),
    };
    let sources = files.iter().zip(&plans).map(source).collect();
    (Applied::new(None, &options, sources), plans)
}

#[test]
fn rereading_an_unchanged_tree_is_not_a_change() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("t.toml");
    let write =
        |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("a file");
    write("env", "COLOUR=red\n");
    write("t.toml", &(tree("t", 1000, "") + "environment_file = \"env\"\n"));
    let files = [file];
    let (applied, plans) = running(&files);
    let is_news = |vars: &[(String, String)]| {
        let proposals = read_proposals(&applied, &files, vars, &plans, &Default::default())
            .expect("it is a tree");
        proposals[0].changes_anything(&applied, &plans)
    };
    assert!(!is_news(&[]), "a SIGHUP for the log files");
    write("env", "COLOUR=blue\n");
    assert!(is_news(&[]));
    write("env", "COLOUR=red\n");
    write("t.toml", &(tree("t", 1000, "intensity = 9") + "environment_file = \"env\"\n"));
    assert!(is_news(&[]));
}

// This test needs the CPU controller of cgroups.
#[cfg(feature = "all-tests")]
#[test]
fn saved_overrides_stay_in_effect_when_another_limit_is_set() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("t.toml");
    let request = |path: &str, key: &str, value: &str| Set {
        path: path.to_owned(),
        values: vec![(key.to_owned(), value.to_owned())],
        save: false,
    };

    std::fs::write(&file, tree("t", 1000, "")).expect("a file");
    std::fs::create_dir(dir.path().join("t.d")).expect("a directory");
    let saved = set::put("", &request("t/a", "cpu_weight", "200")).expect("a layer");
    std::fs::write(set::layer_of(&file), &saved).expect("a file");
    let (mut applied, mut plans) = running(std::slice::from_ref(&file));

    let weight = |plans: &[Arc<Plan>], n: usize| plans[0].workers[n].resources.text("cpu_weight");
    for (path, value, weights) in [
        ("t/b", "300", ["200", "300"]),
        ("t/a", "400", ["400", "300"]),
        ("t/a", "200", ["200", "300"]),
    ] {
        let set = request(path, "cpu_weight", value);
        let proposal = proposal::override_proposal(&applied, &set, &plans)
            .unwrap_or_else(|why| panic!("{path}: {why}"));
        applied.set_overrides(&file, proposal.overrides.expect("a layer"));
        applied.store_tree(proposal.source, &proposal.options);
        plans = vec![proposal.plan];
        assert_eq!(
            [0, 1].map(|n| weight(&plans, n)),
            weights.map(|weight| Some(weight.to_owned()))
        );
    }

    let (layer, beneath) = applied.unsaved_overrides(&file).expect("what was set and not saved");
    assert_eq!(beneath, saved);
    assert_eq!(set::differing(layer, beneath, "t/a"), [""; 0]);
    assert_eq!(set::differing(layer, beneath, "t/b"), ["cpu_weight"]);

    let proposal = proposal::override_proposal(&applied, &request("t/b", "cpu_weight", ""), &plans)
        .expect("it can be set");
    applied.set_overrides(&file, proposal.overrides.expect("a layer"));
    assert_eq!(applied.unsaved_overrides(&file), None, "all as on the disk");
}

#[tokio::test]
async fn no_tree_changes_if_one_tree_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = |id: &str| dir.path().join(id).with_extension("toml");
    let write =
        |id, seconds, more| std::fs::write(file(id), tree(id, seconds, more)).expect("a file");
    write("s", 1000, "");
    write("t", 1000, "");
    let (applied, plans) = running(&[file("s"), file("t")]);

    let os = Os::connect(os::library().expect("a keeper"), dir.path()).await.expect("a keeper");
    let places = Places::new(dir.path().to_owned(), None);
    let record = Record::open(places, Some(os.clone())).expect("a record");
    let kernel_config = KernelConfig {
        faults: Faults::new(false, os.clone(), record.clone(), None),
        os,
        notify: None,
        record,
        run: None,
        applied,
        groups: Groups::default(),
        tasks: Tasks::default(),
        evict_within: Duration::from_secs(10),
    };
    let plans = plans.iter().map(|plan| Plan::clone(plan)).collect();
    let (handle, ended) = start(kernel_config, plans).await;

    write("s", 1001, "");
    write("t", 1001, "[failover]\nnodes = [\"h1\", \"h2\"]\ngate = false");
    let apply = Operation::Wanted(Wanted::File(None, Vec::new()));
    let refused = handle.changes().submit(apply, Terms::default()).switched().await.err();
    let refused = refused.expect("t cannot get a [failover] while it runs").message;
    assert!(
        refused.starts_with("cannot apply t: ") && refused.ends_with("nothing was changed"),
        "{refused}"
    );
    assert_eq!(handle.plans()[0].workers[0].command, ["sleep", "1000"]);

    // A refused apply also triggers memory trimming, because it has read the files.
    handle.changes().wait_for_next_apply().await;
    handle.shut_down(Who::default());
    ended.await.expect("its end");
}
