//! Generates inputs from seeds, and compares their values with those of the real Compose, which `tests/tools/conda` installs.
//! `$GOAT_COMPOSE_ROUNDS` sets the number of seeds.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use rand::prelude::*;
use serde_json::{Value as Json, json};

use super::write;
use crate::{Invocation, Node, Project, Value, Variables, dotenv, template, words};

const NAMES: [&str; 5] = ["SET", "EMPTY", "UNSET", "A", "a_1"];

fn environment() -> Variables {
    [("SET".into(), "x $y".into()), ("EMPTY".into(), String::new())].into()
}

/// Returns `None` if Compose is missing.
fn program() -> Option<&'static str> {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let output = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/tools/conda"))
            .arg("docker-compose")
            .output();
        String::from_utf8_lossy(&output.expect("the script starts").stdout).trim().into()
    });
    Some(PATH.as_str()).filter(|path| !path.is_empty())
}

fn seeds() -> impl Iterator<Item = (u64, StdRng)> {
    let mut rounds = std::env::var("GOAT_COMPOSE_ROUNDS").map_or(20, |text| text.parse().expect("a number"));
    if program().is_none() {
        eprintln!("not run: requires `tests/tools/conda docker-compose install`");
        rounds = 0;
    }
    (0..rounds).map(|seed| (seed, StdRng::seed_from_u64(seed)))
}

/// Returns the services that Compose reads in a directory; `None` if it refuses them.
fn compose(dir: &Path) -> Option<Json> {
    let output = Command::new(program().expect("there are no seeds without it"))
        .args(["-p", "oracle", "config", "--format", "json", "--no-consistency"])
        .current_dir(dir)
        .env_clear()
        .envs(environment())
        .output()
        .expect("Compose starts");
    let text = String::from_utf8_lossy(&output.stdout).replace("$$", "$");
    output.status.success().then(|| serde_json::from_str::<Json>(&text).expect("it is JSON")["services"].take())
}

fn pick(random: &mut StdRng, parts: &[&str]) -> String {
    (*parts.choose(random).expect("there are parts")).to_owned()
}

fn some(random: &mut StdRng, most: usize, mut part: impl FnMut(&mut StdRng) -> String) -> String {
    (0..random.random_range(0..=most)).map(|_| part(random)).collect()
}

fn any_template(random: &mut StdRng, literals: &[&str], depth: usize) -> String {
    some(random, 4, |random| match (random.random_range(0..8), pick(random, &NAMES)) {
        (0, name) => format!("${name}"),
        (1, name) => format!("${{{name}}}"),
        (2, name) if depth > 0 => {
            let operator = pick(random, &[":-", "-", ":-", "-", ":+", "+", ":?", "?"]);
            format!("${{{name}{operator}{}}}", any_template(random, literals, depth - 1))
        }
        _ => pick(random, literals),
    })
}

/// Compose reads all inputs that we accept in one run, and the first one that we refuse in another.
fn compare(seed: u64, inputs: &[(String, Option<Json>)], theirs: impl Fn(&Path, &[&str]) -> Option<Vec<Json>>) {
    let dir = tempfile::tempdir().expect("a directory");
    let (accepted, ours): (Vec<&str>, Vec<&Json>) =
        inputs.iter().filter_map(|(input, ours)| Some((input.as_str(), ours.as_ref()?))).unzip();
    assert!(accepted.len() > inputs.len() / 3, "seed {seed}: most inputs are invalid");
    let Some(values) = theirs(dir.path(), &accepted) else {
        panic!(
            "seed {seed}: only Compose refuses {:?}",
            accepted.iter().find(|one| theirs(dir.path(), &[one]).is_none())
        );
    };
    for ((input, ours), value) in accepted.iter().zip(ours).zip(values) {
        assert_eq!(*ours, value, "seed {seed}: {input:?}");
    }
    if let Some((input, _)) = inputs.iter().find(|(_, ours)| ours.is_none()) {
        assert_eq!(theirs(dir.path(), &[input]), None, "seed {seed}: only we refuse {input:?}");
    }
}

/// Lets Compose read one service for each input, and returns a key of each.
fn of_services(dir: &Path, inputs: &[&str], key: &str, service: impl Fn(usize, &str) -> Json) -> Option<Vec<Json>> {
    let services: serde_json::Map<_, _> =
        inputs.iter().enumerate().map(|(at, input)| (format!("s{at}"), service(at, input))).collect();
    write(dir, &[("compose.yaml", &json!({ "services": services }).to_string())]);
    let mut read = compose(dir)?;
    Some((0..inputs.len()).map(|at| read[format!("s{at}")][key].take()).collect())
}

#[test]
fn templates_are_read_as_by_compose() {
    let literals = ["a", "b c", "é", "$$", "$", "$1", "$(", "}", "{", "{a}", ":-", "?", "\\", "'", "\n", "_"];
    let variables = environment();
    let lookup = |name: &str| variables.get(name).map(String::as_str);
    for (seed, mut random) in seeds() {
        let read = |text: String| {
            let value = template::substitute(&text, &lookup, &mut BTreeSet::new()).ok();
            (text, value.map(|value| json!({ "V": value })))
        };
        let inputs: Vec<_> = (0..50).map(|_| read(any_template(&mut random, &literals, 2))).collect();
        compare(seed, &inputs, |dir, inputs| {
            of_services(dir, inputs, "labels", |_, text| json!({ "labels": { "V": text } }))
        });
    }
}

#[test]
fn env_files_are_read_as_by_compose() {
    let literals = [
        "a", "b c", "é", "$$", "$", " #", "#", "=", "'", "\"", "\\\"", "\\'", "\\\\", "\\n", "\\$", "\\d", "\\0101",
        "\\09",
    ];
    let variables = environment();
    let lookup = |name: &str| variables.get(name).map(String::as_str);
    for (seed, mut random) in seeds() {
        let line = |random: &mut StdRng| {
            let key = pick(random, &["", "", "", "export ", "  ", "# "]) + &pick(random, &["A", "a_1", "SET", "b.c-d"]);
            let (sign, quote) = (pick(random, &["=", "=", "=", " = ", ": ", ""]), pick(random, &["", "", "'", "\""]));
            let value = if sign.is_empty() {
                sign
            } else {
                format!("{sign}{quote}{}{quote}", any_template(random, &literals, 1))
            };
            key + &value + &pick(random, &["\n", "\n", "\r\n", "  # it's a comment\n", " \n\n"])
        };
        let read = |text: String| {
            let mut reader = dotenv::Reader::new(&lookup);
            let value = reader.read(&text, "").ok().map(|()| json!(reader.variables));
            (text, value)
        };
        let inputs: Vec<_> = (0..50).map(|_| read(format!("FIRST=1\n{}", some(&mut random, 3, line)))).collect();
        compare(seed, &inputs, |dir, inputs| {
            let mut values = of_services(dir, inputs, "environment", |at, text| {
                write(dir, &[(&format!("{at}.env"), text)]);
                json!({ "env_file": format!("{at}.env") })
            })?;
            // No program can read a variable without a name.
            values.iter_mut().filter_map(Json::as_object_mut).for_each(|variables| drop(variables.remove("")));
            Some(values)
        });
    }
}

#[test]
fn commands_are_split_as_by_compose() {
    let parts = [
        "a", "bc", " ", " ", "\n", "'a b'", "\"a b\"", "\"", "''", "\\ ", "\\.", "\\t", "#", "&&", "2>", "`a b`",
        "$(a b)",
    ];
    for (seed, mut random) in seeds() {
        let read = |text: String| {
            let value = words::split(&text).ok().map(|found| json!(found.words));
            (text, value)
        };
        let inputs: Vec<_> =
            (0..50).map(|_| read(format!("run {}", some(&mut random, 6, |it| pick(it, &parts))))).collect();
        let service = |_, text: &str| json!({ "command": text.replace('$', "$$") });
        compare(seed, &inputs, |dir, inputs| of_services(dir, inputs, "command", service));
    }
}

fn to_json(node: &Node) -> Json {
    match &node.value {
        Value::Null => Json::Null,
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Mapping(entries) => entries.iter().map(|(key, value)| (key.clone(), to_json(value))).collect(),
    }
}

#[test]
fn files_are_merged_as_by_compose() {
    // In the forms that `config` prints.
    let keys = [
        ("user", &["a", "b"][..]),
        ("command", &["[a, b]", "[c]"]),
        ("labels", &["{a: one, b: two}", "{b: $SET}", "{c: three, a: !reset null}"]),
        ("cap_add", &["[A, B]", "[C, A]"]),
        ("logging", &["{driver: a, options: {x: one}}", "{driver: b}", "{options: {z: two}}"]),
        ("healthcheck", &["{test: [CMD, a], interval: 5s}", "{test: [CMD, b]}", "{timeout: 1s}"]),
    ];
    for (seed, mut random) in seeds() {
        let mut service = |first: &str| {
            let entry = |(key, values): &(&str, &[&str])| {
                let tag = pick(&mut random, &["", "", "", "", "!override ", "!reset "]);
                let value = pick(&mut random, values);
                let is_wanted = random.random_bool(0.6) && (tag.is_empty() || !value.contains('!'));
                is_wanted.then(|| format!(", {key}: {tag}{value}"))
            };
            format!("{{{first}{}}}", keys.iter().filter_map(entry).collect::<String>())
        };
        let extends = "extends: {file: sub/base.yaml, service: base}";
        let files = [
            ("sub/base.yaml", format!("services: {{base: {}}}", service("image: base"))),
            ("sub/more.yaml", format!("services: {{c: {}}}", service("image: '${TAG}'"))),
            ("sub/.env", "TAG=included".into()),
            (
                "compose.yaml",
                format!("include: [sub/more.yaml]\nservices: {{a: {}, b: {}}}", service(extends), service("image: b")),
            ),
            (
                "compose.override.yaml",
                format!(
                    "services: {{a: {}, b: {}, c: {}}}",
                    service("image: a"),
                    service("image: b"),
                    service("hostname: c")
                ),
            ),
        ];
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), &files.iter().map(|(name, text)| (*name, text.as_str())).collect::<Vec<_>>());
        let invocation =
            Invocation { working_dir: dir.path().into(), environment: environment(), ..Invocation::default() };
        let ours = to_json(&Project::load(&invocation).expect("it is valid").root);
        let theirs = compose(dir.path()).expect("it is valid");
        for name in ["a", "b", "c"] {
            for key in keys.iter().map(|(key, _)| *key).chain(["image"]) {
                assert_eq!(ours["services"][name][key], theirs[name][key], "seed {seed}: {name}.{key} of {files:#?}");
            }
        }
    }
}
