//! Error messages for invalid config files.

use goat_tests::cluster::{program, run};

#[test]
fn an_invalid_config_file_is_reported_with_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["goat-manager", "goat-worker"] {
        let path = dir.path().join(name).with_extension("toml");
        let fails_with = |parts: &[&str]| {
            let text = run(program(name), &format!("run --config '{}'", path.display())).exits(2, "").err;
            assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
        };
        fails_with(&["cannot read the config file", "pass another file with --config"]);
        let wrong = [("listne = 1", "unknown field `listne`"), ("log_level = 1", "invalid type: integer `1`")];
        for (line, problem) in wrong {
            std::fs::write(&path, format!("# first\n{line}\n")).expect("written");
            fails_with(&["line 2", problem, "correct or remove that line"]);
        }
        std::fs::write(&path, "log_level = \"info\"\n").expect("written");
        fails_with(&["data_dir is missing: set it in the config file, with --data-dir or with GOAT_"]);
    }
}
