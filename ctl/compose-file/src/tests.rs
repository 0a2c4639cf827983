//! Limits and errors. `oracle` compares the values with those of Docker Compose.

mod oracle;

use std::path::Path;

use super::*;

fn write(dir: &Path, files: &[(&str, &str)]) {
    for (name, text) in files {
        let path = dir.join(name);
        std::fs::create_dir_all(path.parent().expect("it is in a directory")).expect("a directory");
        std::fs::write(path, text).expect("a file");
    }
}

fn load(files: &[(&str, &str)]) -> Result<Project, Error> {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), files);
    Project::load(&Invocation { working_dir: dir.path().into(), ..Invocation::default() })
}

fn error(files: &[(&str, &str)]) -> String {
    load(files).expect_err("the project is invalid").0
}

#[test]
fn cycles_are_refused() {
    for files in [
        &[("compose.yaml", "services: {a: {extends: b}, b: {extends: a}}")][..],
        &[("compose.yaml", "services: {a: {extends: {file: compose.yaml, service: a}}}")],
        &[("compose.yaml", "include: [sub/b.yaml]"), ("sub/b.yaml", "include: [../compose.yaml]")],
    ] {
        assert!(error(files).contains("is circular"), "{}", error(files));
    }
    assert!(error(&[("compose.yaml", "a: &a [*a]")]).starts_with("compose.yaml:1:8: the alias has no complete anchor"));
}

#[test]
fn a_small_file_cannot_take_much_memory_or_stack() {
    let aliases: String = (1..20).map(|n| format!("x-{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9))).collect();
    let nested: String = (1..40).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1)).collect();
    let chain: String = (0..40).map(|n| format!("  s{n}: {{extends: s{}}}\n", n + 1)).collect();
    let twice = |n: usize| (format!("{n}.yaml"), format!("include: [{0}.yaml, {0}.yaml]", n + 1));
    let includes: Vec<_> = (0..20).map(twice).chain([("20.yaml".into(), String::new())]).collect();
    let includes: Vec<_> = includes.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect();
    for (text, other, expected) in [
        (format!("x-0: &a0 text\n{aliases}"), &[][..], "grows beyond 16 MiB"),
        (format!("x-0: &a0 text\n{nested}"), &[], "more than 32 levels"),
        (format!("a: {}", "[".repeat(2_000)), &[], "more than 32 levels"),
        (format!("a: {}{}", "${A:-".repeat(20), "}".repeat(20)), &[], "more than 16 variables"),
        (format!("services:\n{chain}"), &[], "can have 32 steps"),
        ("include: [0.yaml]".into(), &includes, "500 times"),
        ("a: b".into(), &[(".env", &format!("A=12345678\n{}", "A=$A$A\n".repeat(30)))], "longer than 1024 KiB"),
        ("#".repeat(text::MAX_FILE_BYTES + 1), &[], "larger than 1024 KiB"),
    ] {
        let found = error(&[&[("compose.yaml", text.as_str())], other].concat());
        assert!(found.contains(expected), "{expected}: {found}");
    }
}

#[test]
fn errors_have_a_line_and_no_value() {
    for (compose, env, expected) in [
        ("a: b", "A=1\n\nB=\"hunter2\n", ".env:3: B: the closing \" is missing"),
        ("a: b", "A='1\n2'\nhunter2 hunter2\n", ".env:3: expected NAME=VALUE"),
        ("a: b", "A=hunter2${hunter2", ".env:1: A: expected ${NAME}"),
        ("a: b\nc: hunter2${}", "", "compose.yaml:2:1: expected ${NAME}"),
        ("a: ${B:?needs $A}", "A=hunter2", "compose.yaml:1:1: the variable B is required: needs $A"),
        ("a: !hunter2", "", "compose.yaml:1:4: only the tags"),
        ("a: *hunter2", "", "compose.yaml:1:4: the alias"),
    ] {
        let found = error(&[("compose.yaml", compose), (".env", env)]);
        assert!(found.starts_with(expected) && !found.contains("hunter2"), "{found}");
    }
}

#[test]
fn texts_are_decoded_as_editors_save_them() {
    let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff}a: é\n".encode_utf16().flat_map(unit).collect::<Vec<_>>();
    for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), "\u{feff}a: é\n".into(), b"a: \xe9\r".into()] {
        assert_eq!(text::decode(&bytes), "a: é\n");
    }
}

#[test]
fn the_first_rules_read_one_file_and_no_name_from_a_variable() {
    let dir = tempfile::tempdir().expect("a directory");
    let files = [("a/compose.yaml", "a: 1"), ("a/compose.override.yml", "a: 2"), ("a/.env", "COMPOSE_PROJECT_NAME=b")];
    write(dir.path(), &files);
    for (has_first_rules, expected) in [(true, ("a", Some("1"))), (false, ("b", Some("2")))] {
        let invocation = Invocation { working_dir: dir.path().join("a"), has_first_rules, ..Invocation::default() };
        let project = Project::load(&invocation).expect("it is valid");
        assert_eq!((project.name.as_str(), project.root.get("a").and_then(Node::text)), expected);
    }
}

#[test]
fn a_later_file_replaces_the_commands_of_a_backup() {
    for key in ["dump", "load"] {
        let file = |script: &str| format!("volumes: {{db: {{x-goat: {{backup: {{{key}: [sh, -c, {script}]}}}}}}}}");
        let files = [("compose.yaml", &*file("some")), ("compose.override.yaml", &*file("all"))];
        let root = load(&files).expect("it is valid").root;
        let command = ["volumes", "db", "x-goat", "backup", key].into_iter().try_fold(&root, Node::get).expect(key);
        assert_eq!(Vec::from_iter(command.items().iter().filter_map(Node::text)), ["sh", "-c", "all"]);
    }
}

#[test]
fn a_file_may_end_without_a_line_break() {
    for (text, expected) in [
        ("a: |\n  x\n  y", "x\ny"),
        ("a: >\n  x\n  y", "x y"),
        ("a: |+\n  x\n\n  ", "x\n\n"),
        ("a: |\n  x\n ", "x\n"),
        ("a: |-\n  x", "x"),
        ("a: |", ""),
        ("a: x", "x"),
    ] {
        let project = load(&[("compose.yaml", text)]).expect(text);
        assert_eq!(project.root.get("a").and_then(Node::text), Some(expected), "{text}");
    }
    assert!(error(&[("compose.yaml", "a: \"x\\")]).contains("unexpected end of stream"));
    assert!(error(&[("compose.yaml", "a: [!reset, b]\n")]).starts_with("compose.yaml:1:5: a tag after this"));
}
