use std::path::Path;

use super::*;

fn flags(all: &[(&str, &str)]) -> Vec<Flag> {
    all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
    std::fs::write(&path, text).expect("written");
    path
}

fn origin<'a>(loaded: &'a Loaded, key: &str) -> (&'a str, &'a str) {
    let setting =
        loaded.said.iter().find(|setting| setting.key == key).expect("every key is there");
    (&setting.value, &setting.origin)
}

#[test]
fn every_default_is_allowed_and_typed() {
    for key in keys::KEYS {
        assert_eq!(key.check(key.default), Ok(()), "{}", key.name);
    }
    let settings = Settings::default();
    assert_eq!(
        (settings.history_keep, settings.memory_facts),
        (keys::Count(7), keys::Size(2 << 20))
    );
    assert_eq!(load_from(&Sources::default(), &[]).expect("defaults").settings, settings);
}

#[cfg(feature = "config")]
#[test]
fn later_sources_win_and_every_value_records_its_origin() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = "# for all\nhistory_keep = 1\nhistory_max_size = \"1M\"\nmemory_facts = \"1M\"\n\
                memory_lines = \"1M\"\nmemory_queue = \"1M\"\n";
    let system = write(dir.path(), "etc/woodward.toml", text);
    write(dir.path(), "etc/woodward.toml.d/20-b.toml", "memory_facts = \"3M\"\n");
    let first = write(
        dir.path(),
        "etc/woodward.toml.d/10-a.toml",
        "memory_facts = \"2M\"\nhistory_keep = 2\n",
    );
    write(dir.path(), "etc/woodward.toml.d/notes", "nonsense");
    write(dir.path(), "etc/woodward.toml.d/.#10-a.toml", "nonsense");
    let own =
        write(dir.path(), "home/woodward.toml", "memory_lines = \"2M\"\nmemory_queue = \"2M\"\n");
    let environment = [("WOODWARD_MEMORY_QUEUE", "3M"), ("WOODWARD_FORMAT", "json")];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let sources = Sources { files: vec![system.clone(), own.clone()], named: None, environment };
    let loaded = load_from(&sources, &flags(&[("format", "text")])).expect("all is right");
    let place = |file: &Path, line: u32| format!("{}:{line}", file.display());
    assert_eq!(origin(&loaded, "trees"), ("/etc/woodward/trees", "default"));
    assert_eq!(origin(&loaded, "history_max_size"), ("1M", place(&system, 3).as_str()));
    assert_eq!(origin(&loaded, "history_keep"), ("2", place(&first, 2).as_str()));
    assert_eq!(origin(&loaded, "memory_facts").0, "3M");
    assert_eq!(origin(&loaded, "memory_lines"), ("2M", place(&own, 1).as_str()));
    assert_eq!(origin(&loaded, "memory_queue"), ("3M", "WOODWARD_MEMORY_QUEUE"));
    assert_eq!(origin(&loaded, "format"), ("text", "--set"));
    assert_eq!(loaded.settings.memory_queue.bytes(), 3 << 20);
    assert_eq!(loaded.said.len(), keys::KEYS.len());

    // An explicitly named file replaces all other files.
    let sources = Sources { named: Some(own.clone()), ..sources };
    let loaded = load_from(&sources, &[]).expect("all is right");
    assert_eq!(origin(&loaded, "history_keep"), ("7", "default"));
    let sources = Sources { named: Some(dir.path().join("none")), ..sources };
    assert!(
        load_from(&sources, &[])
            .expect_err("it is not there")
            .to_string()
            .contains("cannot read it")
    );
}

#[cfg(feature = "config")]
#[test]
fn every_error_has_its_position_and_the_allowed_values() {
    let dir = tempfile::tempdir().expect("a directory");
    let text = "histroy_keep = 1\njournal = \"always\"\nhistory_keep = [1]\nmemory_facts = \"1K\"\nformat = \"jsn\"\n";
    let file = write(dir.path(), "woodward.toml", text);
    let broken = write(dir.path(), "broken.toml", "format = \n");
    let environment = [("WOODWARD_EVICT_WITHIN".to_owned(), "soon".to_owned())].into();
    let sources = Sources { files: vec![file.clone(), broken.clone()], named: None, environment };
    let refused =
        load_from(&sources, &flags(&[("colour", "red")])).expect_err("nothing of it is right");
    let expected = [
        (
            format!("{}:1:1: error: unknown key `histroy_keep`", file.display()),
            "did you mean `history_keep`?",
        ),
        (
            format!("{}:2:1: error: journal: unknown value \"always\"", file.display()),
            "auto, on, off",
        ),
        (format!("{}:3:1: error: history_keep: wrong type of value", file.display()), "0 to 1000"),
        (
            format!("{}:4:1: error: memory_facts: \"1K\" is out of range", file.display()),
            "64K to 1G",
        ),
        (format!("{}:5:1: error: format: unknown value", file.display()), "did you mean \"json\"?"),
        (format!("{}:1:", broken.display()), "error"),
        ("WOODWARD_EVICT_WITHIN: error: ".to_owned(), "not a duration"),
        ("--set colour=red: error: unknown key `colour`".to_owned(), "allowed: trees, "),
    ];
    assert_eq!(refused.0.len(), expected.len(), "{refused}");
    for (line, (start, middle)) in refused.0.iter().zip(expected) {
        assert!(line.starts_with(&start) && line.contains(middle), "{line}\n{start} … {middle}");
    }
}

#[test]
fn a_misspelled_setting_variable_produces_a_warning() {
    let names = [
        "WOODWARD_HISTORY_KEP",
        "WOODWARD_PATH",
        "WOODWARD_SOCKET",
        "WOODWARD_VAR_KEEP",
        "WOODWARD_BED",
    ];
    let environment = names.map(|name| (name.to_owned(), "1".to_owned())).into();
    let loaded = load_from(&Sources { environment, ..Sources::default() }, &[])
        .expect("no setting is wrong");
    assert_eq!(
        loaded.doubtful,
        ["WOODWARD_HISTORY_KEP is not a setting; did you mean WOODWARD_HISTORY_KEEP?"]
    );
}

#[test]
fn the_example_names_every_key_with_its_default() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/woodward.toml");
    let text = std::fs::read_to_string(path).expect("the example is there");
    let written: Vec<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix('#')?.split_once(" = "))
        .map(|(key, value)| {
            let known = keys::find(key).unwrap_or_else(|| panic!("{key} is not a key"));
            assert_eq!(value.trim_matches('"'), known.default, "{key}");
            known.name
        })
        .collect();
    assert_eq!(written, keys::names().collect::<Vec<_>>());
}

#[cfg(feature = "config")]
#[test]
fn etcd_members_can_be_a_list_or_a_string() {
    let dir = tempfile::tempdir().expect("a directory");
    let urls = |line: &str| {
        let file = write(dir.path(), "woodward.toml", line);
        let sources = Sources { named: Some(file), ..Sources::default() };
        load_from(&sources, &[]).map(|loaded| loaded.settings.etcd.0)
    };
    let both = vec!["http://a:2379".to_owned(), "https://b:2379".to_owned()];
    assert_eq!(urls("etcd = [\"http://a:2379/\", \"https://b:2379\"]\n"), Ok(both.clone()));
    assert_eq!(urls("etcd = \"http://a:2379,https://b:2379\"\n"), Ok(both));
    assert_eq!(urls("etcd = \"\"\n"), Ok(Vec::new()));
    for wrong in ["\"a:2379\"", "[1]", "\"http://root:secret@a:2379\"", "\"http://:2379\""] {
        assert!(urls(&format!("etcd = {wrong}\n")).is_err(), "{wrong}");
    }
}

#[cfg(feature = "config")]
#[test]
fn list_settings_accept_both_a_list_and_a_string() {
    let dir = tempfile::tempdir().expect("a directory");
    let value = |key: &str, written: &str| {
        let file = write(dir.path(), "woodward.toml", &format!("{key} = {written}\n"));
        let loaded = load_from(&Sources { named: Some(file), ..Sources::default() }, &[]);
        let loaded = loaded?;
        // An invalid alert setting is reported without being fatal.
        let ignored: Vec<String> = loaded.ignored().cloned().collect();
        if ignored.is_empty() {
            Ok(origin(&loaded, key).0.to_owned())
        } else {
            Err(Refused(ignored))
        }
    };
    for (key, one, other) in [
        ("mail_to", "Ana <a@example.org>", "b@example.org"),
        ("web_names", "acs.example", "acs"),
        ("etcd", "http://a:2379", "http://b:2379"),
    ] {
        let both = format!("{one}, {other}");
        assert_eq!(value(key, &format!("[\"{one}\", \"{other}\"]")), Ok(both.clone()));
        assert_eq!(value(key, &format!("\"{both}\"")), Ok(both));
        assert_eq!(value(key, "[]"), Ok(String::new()));
        assert!(
            value(key, "[1]")
                .is_err_and(|why| why.to_string().contains("expected a list of strings"))
        );
    }
    let several =
        keys::KEYS.iter().filter(|key| key.takes.allowed().contains("separated by commas"));
    assert!(several.clone().count() > 2 && several.clone().all(|key| key.takes.is_list()));
}

#[cfg(feature = "config")]
#[test]
fn on_off_settings_accept_true_and_false() {
    let dir = tempfile::tempdir().expect("a directory");
    let read = |text: &str| {
        let named = Some(write(dir.path(), "woodward.toml", text));
        load_from(&Sources { named, ..Sources::default() }, &[])
    };
    let settings = read("chaos = true\njournal = false\n").expect("it is clear").settings;
    assert_eq!((settings.chaos, settings.journal), (Chaos::On, Journal::Off));
    let refused = read("log_level = true\n").expect_err("how much is not said").to_string();
    assert!(refused.contains("unknown value \"true\""), "{refused}");
}

#[test]
fn a_webhook_url_keeps_the_trailing_slash_of_its_path() {
    let one = |text: &str| keys::Urls::from(text.to_owned()).0;
    assert_eq!(one("https://chat.example.org/hook/"), ["https://chat.example.org/hook/"]);
    assert_eq!(one("https://chat.example.org/"), ["https://chat.example.org"]);
}

#[cfg(feature = "config")]
#[test]
fn settings_files_may_be_utf16_or_have_latin1_comments() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("woodward.toml");
    let read = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("written");
        let sources = Sources { named: Some(file.clone()), ..Sources::default() };
        load_from(&sources, &[]).map(|loaded| loaded.settings.node)
    };
    assert_eq!(read(b"# f\xfcr alle\nnode = \"n1\"\n"), Ok("n1".to_owned()));
    let wide: Vec<u8> =
        "\u{feff}node = \"n2\"\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(read(&wide), Ok("n2".to_owned()));
    let refused = read(b"etcd_user = \"j\xfcrgen\"\n").expect_err("that would be a different user");
    assert!(refused.to_string().contains("save the file as UTF-8"), "{refused}");
}

#[test]
fn the_node_name_defaults_to_the_host_name() {
    let mut settings = Settings::default();
    assert_eq!(settings.node("gas01"), "gas01");
    settings.node = "n1".to_owned();
    assert_eq!(settings.node("gas01"), "n1");
}
