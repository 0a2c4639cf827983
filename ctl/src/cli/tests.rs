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

#[test]
fn an_empty_new_name_does_not_select_the_volume_in_use() {
    let accepts = |name| Cli::try_parse_from(["goatctl", "volume", "restore", "data", "--force", "--as", name]).is_ok();
    assert!(accepts("check") && !accepts(""));
}
