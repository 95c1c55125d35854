//! Tests of plans that are read from tree files: subtrees, predictions of crashes, unusual paths,
//! and what services share.

mod cut {
    use woodward_engine::spec::{self, AutoShutdown, Children, Kind, Restart, Supervisor};

    use crate::plan::cut::*;
    use crate::plan::{Plan, WorkerPlan};
    use crate::tree::{Options, load};

    const TREE: &str = r#"
        id = "t"
        strategy = "one_for_all"
        shutdown = "9s"
        environment = { FROM = "above" }
        [[child]]
        id = "a"
        command = "true"
        [[child]]
        id = "s"
        shutdown = "3s"
        [[child.child]]
        id = "b"
        command = "true"
        [[child.child]]
        id = "inner"
        auto_shutdown = "any_significant"
        [[child.child.child]]
        id = "c"
        command = "true"
        restart = "transient"
        significant = true
        [[child]]
        id = "z"
        command = "true"
    "#;

    fn plan() -> Plan {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        std::fs::write(&file, TREE).unwrap();
        load(&file, &Options::default()).map_err(|errors| format!("{errors:?}")).unwrap().0
    }

    fn workers(plan: &Plan) -> Vec<&str> {
        plan.workers.iter().map(|worker| worker.path.as_str()).collect()
    }

    /// Asserts that each service's key refers to the plan with that service's path.
    fn assert_keys_match_paths(plan: &Plan) {
        fn go(plan: &Plan, supervisor: &Supervisor, path: &str) {
            for child in crate::plan::outline::children(supervisor) {
                let path = format!("{path}/{}", child.id);
                match &child.kind {
                    Kind::Worker(worker) => {
                        assert_eq!(plan.workers[worker.key.0 as usize].path, path)
                    }
                    Kind::Supervisor(inner) => go(plan, inner, &path),
                }
            }
        }
        go(plan, &plan.tree.root, &plan.tree.id);
    }

    #[test]
    fn a_subtree_keeps_its_paths_and_inherited_values() {
        let cut = at(&plan(), "t/s").unwrap();
        assert_eq!(workers(&cut), ["t/s/b", "t/s/inner/c"]);
        assert_keys_match_paths(&cut);
        assert!(cut.workers[0].environment.contains(&("FROM".to_owned(), "above".to_owned())));
        let paths: Vec<&str> =
            cut.supervisors.iter().map(|supervisor| supervisor.path.as_str()).collect();
        assert_eq!(paths, ["t", "t/s", "t/s/inner"]);
        let inner = at(&plan(), "t/s/inner").unwrap();
        assert_eq!(workers(&inner), ["t/s/inner/c"]);
        assert_keys_match_paths(&inner);
    }

    #[test]
    fn the_ancestors_of_a_subtree_only_escalate() {
        let cut = at(&plan(), "t/s").unwrap();
        let Children::List(children) = &cut.tree.root.children else { panic!("a list") };
        assert_eq!((children.len(), cut.tree.root.intensity), (1, 0));
        assert_eq!(children[0].restart, Restart::Permanent);
        // The subtree keeps its own stop timeout, and that of the whole tree is dropped.
        assert_eq!(children[0].shutdown, spec::Shutdown::Time(std::time::Duration::from_secs(3)));
        assert_eq!(cut.tree.shutdown, None);
        let inner = at(&plan(), "t/s/inner").unwrap();
        let Children::List(children) = &inner.tree.root.children else { panic!("a list") };
        let Kind::Supervisor(s) = &children[0].kind else { panic!("a supervisor") };
        assert_eq!((inner.tree.root.intensity, s.intensity), (0, 0));
        assert_eq!(s.auto_shutdown, AutoShutdown::AnySignificant);
    }

    #[test]
    fn selecting_the_root_returns_the_whole_tree() {
        let plan = plan();
        assert_eq!(at(&plan, "t").unwrap().tree, plan.tree);
    }

    #[test]
    fn an_invalid_subtree_path_is_rejected_with_a_suggestion() {
        let error = at(&plan(), "t/s/b").unwrap_err();
        assert_eq!((error.why, error.instead.as_deref()), ("it is not a supervisor", Some("t/s")));
        let error = at(&plan(), "t/x").unwrap_err();
        assert_eq!(error.why, "no such path");
        assert!(at(&plan(), "tt/s").is_err());
    }

    #[test]
    fn a_service_can_replace_a_supervisor() {
        let plan = plan();
        let mut asked = Vec::new();
        let other = stand_in(&plan, &mut |path| {
            asked.push(path.to_owned());
            let plan = WorkerPlan { path: path.to_owned(), ..WorkerPlan::default() };
            (path == "t/s").then(|| (spec::Worker::default(), plan))
        });
        assert_eq!(asked, ["t/s"]);
        assert_eq!(workers(&other), ["t/a", "t/s", "t/z"]);
        assert_keys_match_paths(&other);
        let paths: Vec<&str> =
            other.supervisors.iter().map(|supervisor| supervisor.path.as_str()).collect();
        assert_eq!(paths, ["t"]);
    }
}

mod failing {
    use std::time::Duration;

    use crate::plan::failing::*;
    use crate::tree::{self, Options};

    fn plan(text: &str) -> tree::Plan {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let file = dir.path().join("tree.toml");
        std::fs::write(&file, text).expect("a file can be written");
        tree::load(&file, &Options::default()).expect("the tree is valid").0
    }

    const SHOP: &str = "id = \"shop\"\nstrategy = \"rest_for_one\"\nintensity = 5\n[[child]]\nid = \"db\"\ncommand = \"db\"\n\
        [[child]]\nid = \"workers\"\n[[child.child]]\nid = \"w${n}\"\neach.n = 4\ncommand = \"w\"\n";

    #[test]
    fn services_that_crash_together_exhaust_their_shared_restart_budget_sooner() {
        let plan = plan(SHOP);
        let accounts = accounts(&plan.tree);
        assert_eq!(accounts.len(), 1, "{accounts:?}");
        let alone = outcome(&plan.tree, &accounts[0].1[..1]).expect("a forecast");
        let together = outcome(&plan.tree, &accounts[0].1).expect("a forecast");
        let first = |outcome: &Outcome| outcome.gave_up["shop/workers"];
        assert!(first(&alone) >= Duration::from_secs(20), "{alone:?}");
        assert!(first(&together) < Duration::from_secs(1), "{together:?}");
        assert!(
            together.tree_ended.is_some_and(|end| end > Duration::from_secs(20)),
            "{together:?}"
        );
        assert_eq!(alone.tree_ended, None, "its back-off keeps the tree within its account");
    }

    #[test]
    fn services_with_their_own_limit_do_not_stop_the_tree() {
        let plan =
            plan(&SHOP.replace(
                "[[child]]\nid = \"db\"",
                "[defaults]\nlimit = {}\n[[child]]\nid = \"db\"",
            ));
        let all: Vec<String> = (0..4).map(|n| format!("shop/workers/w{n}")).collect();
        assert_eq!(outcome(&plan.tree, &all), Some(Outcome::default()));
    }
}

mod paths {
    use std::os::unix::ffi::OsStrExt;
    use std::path::Path;

    use crate::tree::{Options, load};

    #[test]
    fn a_tree_can_be_in_a_directory_whose_name_is_not_utf8() {
        let above = tempfile::tempdir().expect("a temporary directory");
        let dir = above.path().join(std::ffi::OsStr::from_bytes(b"gr\xfcn"));
        std::fs::create_dir(&dir).expect("a directory");
        let tree = "id = \"t\"\nenvironment_file = \"${dir}/env\"\n[[child]]\nid = \"a\"\ncommand = \"true\"\n\
                    working_directory = \"${dir}\"\n";
        std::fs::write(dir.join("t.toml"), tree).expect("a file");
        std::fs::write(dir.join("env"), "WHO=me\n").expect("a file");
        let (plan, _) = load(&dir.join("t.toml"), &Options::default()).expect("a plan");
        let worker = &plan.workers[0];
        assert_eq!(worker.working_directory.as_deref(), Some(&*dir));
        assert!(worker.environment.contains(&("WHO".to_owned(), "me".to_owned())));
        let again = crate::plan::instantiate(worker, &[]).expect("it takes no arguments");
        assert_eq!(again.working_directory.as_deref(), Some(Path::new(&dir)));
    }
}

mod sharing {
    use std::path::Path;

    use crate::tree::{Files, Options, Reading, Severity, TreeKeys, read_for_apply};

    /// Reads a tree from its text, with this environment for woodward.
    fn read_text(text: &str, environment: &[(&str, &str)]) -> (Reading, TreeKeys) {
        let file = Path::new("/t.toml");
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let options = Options {
            files: Files::of(file, text),
            environment: environment.collect(),
            ..Options::default()
        };
        read_for_apply(file, &options)
    }

    #[test]
    fn a_service_does_not_get_the_environment_of_its_neighbour() {
        let children = [
            ("", "HOME=/root LANG=C"),
            ("environment = { LANG = 'de' }", "HOME=/root LANG=de"),
            ("environment = { LANG = 'fr' }", "HOME=/root LANG=fr"),
            ("environment = { LANG = 'fr' }\nuser = 'root'", "LANG=fr"),
            ("pass_environment = ['HOME']", "HOME=/root"),
            ("pass_environment = false", ""),
            ("", "HOME=/root LANG=C"),
            ("environment = { LANG = 'C' }", "HOME=/root LANG=C"),
        ];
        let child = |(n, (keys, _)): (usize, &(&str, &str))| {
            format!("[[child]]\nid = 's{n}'\ncommand = 'true'\n{keys}\n")
        };
        let text =
            "id = 't'\n".to_owned() + &children.iter().enumerate().map(child).collect::<String>();
        let (reading, _) =
            read_text(&text, &[("HOME", "/root"), ("LANG", "C"), ("NOTIFY_SOCKET", "/n")]);
        let workers = reading.plan.expect("a plan").workers;
        for (worker, (_, expected)) in workers.iter().zip(children) {
            let pairs: Vec<_> =
                worker.environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
            assert_eq!(pairs.join(" "), expected, "{}", worker.path);
        }
        assert!(std::sync::Arc::ptr_eq(&workers[6].environment, &workers[7].environment));
    }

    #[test]
    fn a_program_is_searched_in_the_path_and_directory_of_each_service() {
        let text = "id = 't'\nchild = [
            { id = 'a', command = 'sh', environment.PATH = '/bin' },
            { id = 'b', command = 'sh', environment.PATH = '/none' },
            { id = 'c', command = './sh', working_directory = '/bin' },
            { id = 'd', command = './sh', working_directory = '/' },
            { id = 'e', command = 'sh', environment.PATH = '/none' },
        ]";
        let (reading, _) = read_text(text, &[]);
        let missing =
            reading.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Host);
        let lines: Vec<_> =
            missing.filter_map(|diagnostic| Some(diagnostic.place.as_ref()?.line)).collect();
        assert_eq!(lines, [4, 6, 7], "{:?}", reading.diagnostics);
    }

    #[test]
    fn the_keys_of_a_child_are_compared_without_their_positions() {
        let keys = |root: &str, child: &str| {
            read_text(
                &format!("id = 't'\n{root}\n[[child]]\nid = 'a'\ncommand = 'true'\n{child}"),
                &[],
            )
            .1
        };
        let child = "ready.settle = '1s'\nlisten = [{ unix = '/a' }]";
        let old = keys("environment.A = '1'", child);
        let is_same = |new: TreeKeys| old.by_path()["t/a"].has_same_values(new.by_path()["t/a"]);
        assert!(is_same(keys("\n\nenvironment.A = '1'", child)));
        assert!(!is_same(keys("environment.A = '2'", child)));
        assert!(!is_same(keys("environment.A = '1'\nsemantics = 'otp'", child)));
        assert!(!is_same(keys("environment.A = '1'", &child.replace("1s", "2s"))));
        assert!(!is_same(keys("environment.A = '1'", &child.replace("/a", "/b"))));
        assert!(!is_same(keys("environment.A = '1'", &format!("{child}\nnice = 1"))));
    }
}
