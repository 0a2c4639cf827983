//! Tests of the command-line definition.

use super::*;
use clap::CommandFactory;

#[test]
fn the_command_definition_is_valid() {
    Cli::command().debug_assert();
}

/// clap stores both values under one name and panics if their types differ.
#[test]
fn no_argument_has_the_name_of_a_global_option() {
    fn look(command: &clap::Command, of_all: &[&str], doubled: &mut Vec<String>) {
        let own = command.get_arguments().filter(|argument| !argument.is_global_set());
        let named = own.map(|argument| argument.get_id().as_str()).filter(|id| of_all.contains(id));
        doubled.extend(named.map(|id| format!("{}: {id}", command.get_name())));
        command.get_subcommands().for_each(|below| look(below, of_all, doubled));
    }
    let cli = Cli::command();
    let of_all = cli.get_arguments().filter(|argument| argument.is_global_set());
    let of_all: Vec<_> = of_all.map(|argument| argument.get_id().as_str()).collect();
    let mut doubled = Vec::new();
    look(&cli, &of_all, &mut doubled);
    assert!(of_all.len() > 5 && doubled.is_empty(), "{doubled:?}");
}

fn words(line: &str) -> Vec<String> {
    let cli = Cli::try_parse_from(line.split_whitespace()).expect(line);
    match cli.command {
        Command::Run(run) => run.words,
        Command::Service(ServiceCommand::Create { words, .. }) => words,
        other => panic!("{other:?}"),
    }
}

#[test]
fn words_after_the_image_are_its_arguments() {
    assert_eq!(words("goatctl run --replicas 2 echo:1 sh -c true"), ["echo:1", "sh", "-c", "true"]);
    assert_eq!(words("goatctl service create echo:1 --replicas 2 -- -c true"), ["echo:1", "-c", "true"]);
    assert_eq!(words("goatctl service create echo:1 sleep 60 --name x"), ["echo:1", "sleep", "60"]);
}

fn accepts(line: &str, value: &str) -> bool {
    Cli::try_parse_from(line.split_whitespace().chain([value])).is_ok()
}

#[test]
fn an_empty_value_does_not_select_the_default_target() {
    for line in [
        "goatctl volume restore data --force --as",
        "goatctl volume restore data --force --backup",
        "goatctl volume restore data --force --to",
        "goatctl volume move data --force --to",
        "goatctl volume import data dir --force --to",
        "goatctl import swarm --to",
        "goatctl import swarm --to goat --from",
    ] {
        assert!(accepts(line, "x") && !accepts(line, ""), "{line}");
    }
}

#[test]
fn a_dump_or_a_load_has_shell_operators_only_in_quotes() {
    for line in
        ["goatctl volume backup data --dump", "goatctl volume backup data --load", "goatctl volume restore data --load"]
    {
        for command in ["a && b", "a&&b", "a || b", "a |b", "a; b", "a >f", "a <f", "sh -c 'a' 2>&1", r"a '\' | b"] {
            assert!(!accepts(line, command), "{line} {command}");
        }
        for command in [
            "sh -c 'a && b'",
            "psql -F '|'",
            r#"a "\" | b""#,
            r"find -exec cat {} \;",
            "a --where=id>5",
            "a db?b&c",
            "a # b | c",
        ] {
            assert!(accepts(line, command), "{line} {command}");
        }
    }
}
