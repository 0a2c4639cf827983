//! Error messages for invalid config files.

use std::process::Command;

#[test]
fn an_invalid_config_file_is_reported_with_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["goat-manager", "goat-worker"] {
        let path = dir.path().join(name).with_extension("toml");
        let error_text = || {
            let output = Command::new(goat_tests::cluster::program(name)).args(["run", "--config"]).arg(&path).output();
            let output = output.expect("the program starts");
            let text = String::from_utf8(output.stderr).expect("the output is UTF-8");
            assert_eq!(output.status.code(), Some(2), "{text}");
            text
        };
        let text = error_text();
        assert!(
            text.contains("cannot read the config file") && text.contains("pass another file with --config"),
            "{text}"
        );
        let wrong = [("listne = 1", "unknown field `listne`"), ("log_level = 1", "invalid type: integer `1`")];
        for (line, problem) in wrong {
            std::fs::write(&path, format!("# first\n{line}\n")).expect("written");
            let text = error_text();
            assert!(
                text.contains("line 2") && text.contains(problem) && text.contains("correct or remove that line"),
                "{text}"
            );
        }
        std::fs::write(&path, "log_level = \"info\"\n").expect("written");
        let text = error_text();
        let missing = "data_dir is missing: set it in the config file, with --data-dir or with GOAT_";
        assert!(text.contains(missing), "{text}");
    }
}
