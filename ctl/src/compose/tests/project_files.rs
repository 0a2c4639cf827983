//! Bind mounts of a project's own files.

use std::fs;

use super::*;

/// Returns the mounts and the files of each service, or the errors.
fn mounted(files: &[(&str, &[u8])], volumes: &[&str], data: &[&str]) -> Vec<String> {
    let data = data.iter().map(|name| (*name).to_owned()).collect();
    mounted_for(files, volumes, Target { data, has_subpaths: true, ..Target::default() })
}

pub(super) fn project_with(files: &[(&str, &[u8])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("it is in a directory"))
            .and_then(|()| fs::write(path, content))
            .expect("a file");
    }
    dir
}

fn mounted_for(files: &[(&str, &[u8])], volumes: &[&str], target: Target) -> Vec<String> {
    let dir = project_with(files);
    let services: String =
        (0..).zip(volumes).map(|(at, list)| format!("  s{at}: {{image: 'a:1', volumes: [{list}]}}\n")).collect();
    let describe = |StackService { spec, .. }: &StackService| {
        let mounts = spec.mounts.iter().map(|it| {
            format!(
                "{}:{}{}",
                format!("{}/{}", it.source, it.subpath).trim_end_matches('/'),
                it.target,
                if it.read_only { ":ro" } else { "" }
            )
        });
        let files =
            spec.files.iter().map(|it| format!("{} {}", if it.is_archive { "archive" } else { "file" }, it.target));
        mounts.chain(files).collect::<Vec<_>>().join(", ")
    };
    let loaded = load_in(dir.path(), &format!("name: s\nservices:\n{services}"), target);
    loaded.map_or_else(|errors| errors, |(stack, _)| stack.services.iter().map(describe).collect())
}

#[test]
fn what_no_service_writes_is_sent_and_the_rest_is_data() {
    let files: [(&str, &[u8]); 3] = [("a.conf", b"a"), ("www/index", b"b"), ("empty/.gitkeep", b"")];
    for (volumes, expected) in [
        (&["./a.conf:/a, ./www:/usr/share/www"][..], &["file /a, archive /usr/share/www"][..]),
        (&["./db:/db", "./db:/db:ro"], &["s__data.db:/db", "s__data.db:/db:ro"]),
        (&["./empty:/etc/app"], &["s__data.empty:/etc/app, archive /etc/app"]),
        (&["./www:/www", "./www:/etc/www:ro"], &["s__copy.www:/www, archive /www", "s__copy.www:/etc/www:ro"]),
        (&["./d:/all:ro", "./d/a/db:/db"], &["s__data.d.a.db:/all/a/db:ro, archive /all", "s__data.d.a.db:/db"]),
        (&["./d:/all:ro, ./a.conf:/all/a"], &["archive /all, file /all/a"]),
        (&["'.:/all:ro'", "./db:/db"], &["s__data.db:/all/db:ro, archive /all", "s__data.db:/db"]),
    ] {
        assert_eq!(mounted(&files, volumes, &[]), expected);
    }
}

#[test]
fn local_files_never_reach_the_data_of_the_cluster() {
    assert_eq!(mounted(&[("db/dump.rdb", b"a")], &["./db:/etc/db"], &["s__data.db"]), ["s__data.db:/etc/db"]);
}

#[test]
fn a_database_and_a_large_file_are_refused_with_a_remedy() {
    let large = vec![0; goat_core::model::file::MAX_UNPACKED_BYTES];
    for (content, volume, expected) in
        [(&b"SQLite format 3\0"[..], "./d:/d", "a database"), (&large, "./d/f:/f", "500 KiB")]
    {
        let errors = mounted(&[("d/f", content)], &[volume], &[]);
        assert!(errors[0].contains(expected) && errors[0].contains("use a named volume"), "{errors:?}");
    }
}

#[test]
fn different_paths_have_different_labels_within_the_limit() {
    let long = "x".repeat(99);
    let paths = ["a/b", "a.b", "a b", ".", "..", "../a", "~/a", "é", &long, &long[1..]];
    let labels: BTreeSet<_> = paths.iter().map(|path| path_label(path, 20)).collect();
    assert!(labels.len() == paths.len() && labels.iter().all(|label| label.len() <= 20), "{labels:?}");
}

#[test]
fn nested_directories_are_one_volume_unless_they_have_files_of_their_own() {
    let files: [(&str, &[u8]); 4] =
        [("d/in/.gitkeep", b""), ("d/out/.gitkeep", b""), ("d/conf/a", b"a"), ("d/code/a", b"a")];
    let outer = "s__copy.d:/d, archive /d";
    for (inner, expected) in [
        ("./d/in:/in", [outer, "s__copy.d/in:/in, archive /in"]),
        ("./d/missing/deep:/in", [outer, "s__copy.d/missing/deep:/in"]),
        ("./d/out:/out:ro", [outer, "s__copy.d/out:/out:ro"]),
        ("./d/conf:/usr/share/www", [outer, "s__copy.d/conf:/usr/share/www"]),
        ("./d/conf:/etc/app", [outer, "archive /etc/app"]),
        (
            "./d/code:/code",
            [
                "s__copy.d:/d, s__copy.d.code:/d/code, archive /d, archive /d/code",
                "s__copy.d.code:/code, archive /code",
            ],
        ),
    ] {
        assert_eq!(mounted(&files, &["./d:/d", inner], &[]), expected);
    }
    assert_eq!(mounted(&files, &["./d:/d", "./d/in:/in"], &["s__data.d.in"])[1], "s__data.d.in:/in", "its data stays");
    let without_subpaths = mounted_for(&files, &["./d:/d", "./d/out:/out:ro"], Target::default());
    assert_eq!(
        without_subpaths,
        ["s__copy.d:/d, s__data.d.out:/d/out, archive /d, archive /d/out", "s__data.d.out:/out:ro"]
    );
}

/// Returns the target of a second `apply`.
pub(super) fn running(stack: &Stack) -> Target {
    let current: Vec<_> = stack.services.iter().map(|service| service.spec.clone()).collect();
    let data = current.iter().flat_map(|spec| &spec.mounts).map(|mount| mount.source.clone()).collect();
    Target { current, data, ..Target::default() }
}

#[test]
fn the_owner_of_a_data_directory_passes_to_a_renamed_service_or_target() {
    let [with_directory, checkout] = [project_with(&[]), project_with(&[])];
    fs::create_dir(with_directory.path().join("db")).expect("a directory");
    let text =
        |key: &str, target: &str| format!("name: s\nservices: {{{key}: {{image: 'a:1', volumes: ['./db:{target}']}}}}");
    let (first, _) = load_in(with_directory.path(), &text("a", "/db"), Target::default()).expect("it is valid");
    let [archive] = &first.services[0].spec.files[..] else { panic!("one archive has the owner") };
    for dir in [&with_directory, &checkout] {
        for (key, target) in [("b", "/db"), ("a", "/data")] {
            let (stack, _) = load_in(dir.path(), &text(key, target), running(&first)).expect("it is valid");
            let expected = goat_core::model::ServiceFile { target: target.into(), ..archive.clone() };
            assert_eq!(stack.services[0].spec.files, [expected], "{key} {target}");
        }
    }
}

#[test]
fn a_writable_directory_gets_what_git_ignores_only_on_request() {
    let rules = b"*.log\n/dist\n/data/tmp/\n";
    let dir = project_with(&[
        (".gitignore", rules),
        ("data/README", b""),
        ("data/a.log", b""),
        ("data/tmp/b", b""),
        ("dist/c", b""),
    ]);
    assert!(std::process::Command::new("git").args(["init", "-q"]).current_dir(&dir).status().expect("git").success());
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./data:/data', './dist:/dist']}}\n";
    let sent = |stack: &Stack| -> Vec<String> {
        stack.sent_directories.iter().flat_map(|it| it.files.keys()).map(|path| path.display().to_string()).collect()
    };
    let (first, warnings) = load_in(dir.path(), text, Target::default()).expect("it is valid");
    assert_eq!(sent(&first), ["README", "c"]);
    assert!(warnings[0].contains("not sent: data/a.log, data/tmp;"), "{warnings:?}");

    let (second, warnings) = load_in(dir.path(), text, running(&first)).expect("it is valid");
    assert_eq!((sent(&second), &second.services), (vec!["README".to_owned()], &first.services));
    assert!(warnings[1].contains("`x-goat: {send_ignored: [\"./dist\"]}`"), "{warnings:?}");

    let asked = format!("{text}x-goat: {{send_ignored: [./dist, ./data/a.log]}}");
    assert_eq!(sent(&load_in(dir.path(), &asked, running(&first)).expect("it is valid").0), ["README", "a.log", "c"]);
}

#[test]
fn the_owner_of_a_checkout_does_not_replace_that_of_the_cluster() {
    let dir = project_with(&[("src/a", b"a"), ("data/.gitkeep", b"")]);
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./src:/src', './data:/data']}}";
    let mut target = running(&load_in(dir.path(), text, Target::default()).expect("it is valid").0);
    target.current[0].files.iter_mut().for_each(|file| file.user_id = 4_711);
    let (stack, warnings) = load_in(dir.path(), text, target.clone()).expect("it is valid");
    assert_eq!(stack.services[0].spec.files, target.current[0].files);
    assert_eq!(stack.sent_directories[0].files[Path::new("a")].access.0, 4_711);
    assert!(warnings[0].contains("src keeps its owner 4711"), "{warnings:?}");
}

#[test]
fn a_step_has_no_route() {
    let text = "services: {web: {image: 'a:1', pre_start: [{command: migrate}], x-goat: {routes: ['http://a.example.org=80']}}}";
    let routes: Vec<_> = loaded(text).0.services.iter().map(|service| service.spec.routing.routes.len()).collect();
    assert_eq!(routes, [1, 0]);
}

#[test]
fn the_steps_of_a_service_whose_profile_is_not_selected_are_not_pruned() {
    let text = "name: s\nservices: {a: {image: 'a:1'}, b: {image: 'a:1', profiles: [x], pre_start: [{command: m}]}}";
    assert_eq!(Vec::from_iter(loaded(text).0.inactive), ["s-b", "s-b-pre-start-1"]);
}

#[test]
fn a_file_in_an_ignored_directory_sends_no_ignored_files_of_a_tracked_one() {
    let dir =
        project_with(&[(".gitignore", b"out/\n.env\n"), ("out/own/a", b""), ("app/code", b""), ("app/.env", b"")]);
    assert!(std::process::Command::new("git").args(["init", "-q"]).current_dir(&dir).status().expect("git").success());
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['../app:/app', './own:/own']}}";
    let (stack, _) = load_in(&dir.path().join("out"), text, Target::default()).expect("it is valid");
    let sent = stack.sent_directories.iter().flat_map(|it| it.files.keys()).map(|path| path.display().to_string());
    assert_eq!(Vec::from_iter(sent), ["code", "a"]);
}

#[test]
fn the_first_writer_of_an_existing_volume_is_told_that_an_ignored_directory_does_not_fill_it() {
    let dir = project_with(&[(".gitignore", b"/media\n"), ("media/a", b"a")]);
    assert!(std::process::Command::new("git").args(["init", "-q"]).current_dir(&dir).status().expect("git").success());
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./media:/m:ro']}, b: {image: 'a:1', volumes: ['./media:/m']}}";
    let mut target = running(&load_in(dir.path(), text, Target::default()).expect("it is valid").0);
    let warnings = |target: &Target| load_in(dir.path(), text, target.clone()).expect("it is valid").1.concat();
    assert!(!warnings(&target).contains("volume import"));
    target.current.truncate(1);
    assert!(warnings(&target).contains("`goatctl volume import s__copy.media media`"));
    target.current.clear();
    assert!(!warnings(&target).contains("volume import"), "a removed stack has left its data");
}

#[test]
fn the_unused_one_of_two_volumes_of_a_directory_is_named() {
    let dir = project_with(&[]);
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./up:/up']}}";
    for (other, is_named) in [("s__copy.up", true), ("s__copy.other", false)] {
        let target = Target { data: ["s__data.up", other].map(String::from).into(), ..Target::default() };
        let warnings = load_in(dir.path(), text, target).expect("it is valid").1.concat();
        assert_eq!(warnings.contains("uses the volume s__data.up, not s__copy.up"), is_named, "{warnings}");
    }
}

#[test]
fn a_stack_keeps_its_volume_when_a_restore_brings_the_other_name() {
    let dir = project_with(&[("up/picture", b"a")]);
    let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./up:/up']}}";
    let mut target = running(&load_in(dir.path(), text, Target::default()).expect("it is valid").0);
    target.data.insert("s__data.up".into());
    let (stack, warnings) = load_in(dir.path(), text, target).expect("it is valid");
    assert_eq!(stack.services[0].spec.mounts[0].source, "s__copy.up");
    assert!(warnings.concat().contains("uses the volume s__copy.up, not s__data.up"), "{warnings:?}");
}

#[test]
fn a_new_volume_of_an_inner_directory_names_the_outer_one_that_may_have_its_data() {
    let dir = project_with(&[]);
    let text =
        "name: s\nservices: {a: {image: 'a:1', volumes: ['./d:/d']}, b: {image: 'a:1', volumes: ['./d/db:/db']}}";
    let warns = |data: &[&str], has_subpaths| {
        let data = data.iter().map(|name| (*name).to_owned()).collect();
        let target = Target { data, has_subpaths, ..Target::default() };
        load_in(dir.path(), text, target).expect("it is valid").1.concat().contains("its data may be in s__data.d;")
    };
    assert!(warns(&["s__data.d"], false));
    assert!(!warns(&["s__data.d"], true));
    assert!(!warns(&["s__data.d", "s__data.d.db"], false));
    assert!(!warns(&[], false));
}

#[test]
fn an_inner_volume_that_may_hide_data_is_named() {
    let dir = project_with(&[]);
    let text =
        "name: s\nservices: {a: {image: 'a:1', volumes: ['./d:/d']}, b: {image: 'a:1', volumes: ['./d/db:/db']}}";
    let data = ["s__data.d", "s__data.d.db"].into_iter().map(String::from).collect();
    let (_, warnings) =
        load_in(dir.path(), text, Target { data, has_subpaths: true, ..Target::default() }).expect("it is valid");
    assert!(warnings.concat().contains("hides db of s__data.d;"), "{warnings:?}");
}

/// Returns the stack and the warnings of `after`, where `before` has created the volumes and `running` still exist.
fn applied_after(before: &str, running: &[&str], after: &str) -> (Stack, String) {
    let dir = project_with(&[("d/conf", b"a"), ("d/up/logo", b"b"), ("www/index", b"c")]);
    let load = |services: &str, target| {
        let text = format!("name: s\nservices: {{{}}}", services.replace("volumes", "image: 'a:1', volumes"));
        load_in(dir.path(), &text, Target { has_subpaths: true, ..target }).expect("it is valid")
    };
    let (first, _) = load(before, Target::default());
    let current = first.services.into_iter().map(|it| it.spec).filter(|spec| running.contains(&&*spec.name)).collect();
    let (stack, warnings) =
        load(after, Target { current, data: first.directories.into_keys().collect(), ..Target::default() });
    (stack, warnings.concat())
}

#[test]
fn an_unrelated_service_does_not_part_an_inner_directory_from_its_data() {
    let before = "docs: {volumes: ['./www:/www:ro']}, tool: {volumes: ['./d:/all']}";
    for mount in ["./d/up:/up", "./d/up:/www:ro"] {
        let (stack, _) = applied_after(before, &["s-docs"], &format!("{before}, web: {{volumes: ['{mount}']}}"));
        let mounts = Vec::from_iter(stack.services[2].spec.mounts.iter().map(|it| (&*it.source, &*it.subpath)));
        assert_eq!(mounts, [("s__copy.d", "up")], "{mount}");
    }
}

#[test]
fn a_new_service_is_warned_if_the_data_of_its_directory_is_elsewhere() {
    let tool = "tool: {volumes: ['./d:/all']}";
    for (before, running, after, expected) in [
        (tool, &["s-tool"][..], "db: {volumes: ['./d/db:/db']}", "stays in s__copy.d;"),
        (
            tool,
            &["s-tool"],
            "tool: {volumes: ['./d:/all', /all/up]}, db: {volumes: ['./d/up:/up']}",
            "stays in s__copy.d;",
        ),
        (tool, &["s-tool"], "save: {volumes: ['./d:/d:ro']}", "not what s-tool writes"),
        ("a: {volumes: ['.:/a']}", &[], "a: {volumes: ['.:/a']}, b: {volumes: ['./pics:/p']}", "stays in s__copy."),
    ] {
        let (_, warnings) = applied_after(before, running, after);
        assert!(warnings.contains(expected), "{after}: {warnings}");
    }
    assert_eq!(applied_after(tool, &[], tool).1, "");
}

#[test]
fn local_files_do_not_reach_the_directory_of_a_service_that_is_not_selected() {
    let dir = project_with(&[("d/conf", b"a")]);
    let outer = "name: s\nservices:\n  a: {image: 'a:1', volumes: ['./d:/all']}\n";
    let both = format!("{outer}  db: {{image: 'a:1', volumes: ['./d/db:/db']}}\n");
    let (first, _) = load_in(dir.path(), &both, Target { has_subpaths: true, ..Target::default() }).expect("valid");
    fs::create_dir(dir.path().join("d/db")).and_then(|()| fs::write(dir.path().join("d/db/wal"), "b")).expect("a file");
    let current = first.services.into_iter().map(|it| it.spec).collect();
    let data = first.directories.into_keys().collect();
    let (stack, warnings) =
        load_in(dir.path(), outer, Target { current, data, has_subpaths: true, ..Target::default() }).expect("valid");
    assert!(warnings.concat().contains("the files in d/db are not sent"), "{warnings:?}");
    assert_eq!(Vec::from_iter(stack.sent_directories[0].files.keys()), [Path::new("conf"), Path::new("db")]);
}

/// Returns the paths that reach volumes, each after the target of its mount.
fn sent_paths(files: &[(&str, &[u8])], services: &str) -> String {
    let dir = project_with(files);
    assert!(std::process::Command::new("git").args(["init", "-q"]).current_dir(&dir).status().expect("git").success());
    let text = format!("name: s\nservices: {{{}}}", services.replace("volumes", "image: 'a:1', volumes"));
    let (stack, _) =
        load_in(dir.path(), &text, Target { has_subpaths: true, ..Target::default() }).expect("it is valid");
    let paths =
        stack.sent_directories.iter().flat_map(|it| it.files.keys().map(|path| Path::new(&it.target).join(path)));
    Vec::from_iter(paths.map(|path| path.display().to_string())).join(" ")
}

#[test]
fn what_a_writer_covers_is_sent_if_another_mount_shows_it() {
    let files: [(&str, &[u8]); 2] = [("app/main", b"a"), ("app/conf/c", b"b")];
    let all = "/app/conf /app/conf/c /app/main";
    for (services, expected) in [
        ("w: {volumes: ['./app:/app', '/app/conf']}", "/app/main"),
        ("w: {volumes: ['./app:/app', './app/conf:/app/conf:ro']}", all),
        ("w: {volumes: ['./app:/app', '/app/conf']}, r: {volumes: ['./app/conf:/c:ro']}", all),
        ("w: {volumes: ['./app:/app', '/app/conf']}, r: {volumes: ['./app:/r:ro']}", all),
        ("w: {volumes: ['./app:/app', '/app/conf']}, r: {volumes: ['./app:/r:ro', '/r/conf']}", "/app/main"),
    ] {
        assert_eq!(sent_paths(&files, services), expected, "{services}");
    }
    let whole = mounted(&files, &["'.:/src', ./app/conf:/src/app/conf:ro"], &[]);
    assert!(whole[0].ends_with(":/src, archive /src, archive /src/app/conf"), "{whole:?}");
}

#[test]
fn a_service_does_not_get_the_data_that_it_covers() {
    let mounts = |app: &str| mounted(&[("app/main", b"a")], &[app, "./data/pg:/pg"], &[]).remove(0);
    assert!(mounts("'.:/app'").contains("s__data.data.pg:/app/data/pg"));
    assert!(!mounts("'.:/app', /app/data").contains("s__data.data.pg"));
}

#[test]
fn an_inner_directory_keeps_its_empty_directories() {
    let files: [(&str, &[u8]); 3] =
        [("app/main", b"a"), ("app/tmp/views/.gitignore", b"*"), ("app/tmp/views/local", b"b")];
    for (services, expected) in [
        ("w: {volumes: ['./app:/app', './app/tmp:/app/tmp']}", "/app/tmp/views"),
        ("w: {volumes: ['./app:/app']}, t: {volumes: ['./app/tmp:/tmp']}", "/app/tmp/views"),
        ("w: {volumes: ['.:/all']}, r: {volumes: ['./app/tmp:/r:ro']}", "/all/app/tmp/views"),
    ] {
        let sent = sent_paths(&files, services);
        assert!(sent.contains(expected) && !sent.contains("local"), "{services}: {sent}");
    }
}

#[test]
fn an_ignored_directory_of_a_mounted_project_fills_the_volume_of_its_reader() {
    let files: [(&str, &[u8]); 2] = [(".gitignore", b"dist/"), ("dist/index", b"a")];
    let sent = sent_paths(&files, "w: {volumes: ['.:/app']}, r: {volumes: ['./dist:/usr/share/www:ro']}");
    assert!(sent.contains("/app/dist/index"), "{sent}");
}

#[test]
fn a_removed_stack_is_warned_of_the_volumes_that_it_no_longer_mounts() {
    let web = "web: {volumes: ['.:/app']}";
    let both = format!("{web}, save: {{volumes: ['./uploads:/u:ro']}}");
    assert!(applied_after(&both, &[], web).1.contains("does not show the volume s__data.uploads,"));
    assert_eq!(applied_after(&both, &[], &both).1, "");
    let (_, warnings) = applied_after("a: {volumes: ['./www:/www']}", &[], "a: {volumes: ['./www:/www:ro']}");
    assert!(warnings.contains("not the data in s__copy.www;"), "{warnings}");
}

#[test]
fn an_inner_volume_that_nobody_can_write_any_more_becomes_sent_files() {
    let files: [(&str, &[u8]); 1] = [("public/index", b"a")];
    for volume in ["s__copy.public", "s__data.public"] {
        let mounts = mounted(&files, &["'.:/app', ./public:/app/public:ro", "./public:/pub:ro"], &[volume]);
        assert_eq!(mounts[1], "archive /pub", "{volume}");
    }
}

#[test]
fn a_reader_is_told_that_a_later_build_is_not_sent() {
    let dir = project_with(&[(".gitignore", b"dist/"), ("dist/index", b"a")]);
    assert!(std::process::Command::new("git").args(["init", "-q"]).current_dir(&dir).status().expect("git").success());
    let text =
        "name: s\nservices: {w: {image: 'a:1', volumes: ['.:/app']}, r: {image: 'a:1', volumes: ['./dist:/www:ro']}}";
    let target = Target { data: ["s__data.dist".to_owned()].into(), ..Target::default() };
    let warnings = load_in(dir.path(), text, target).expect("it is valid").1.concat();
    assert!(warnings.contains("`goatctl volume import s__data.dist dist`"), "{warnings}");
}

#[test]
fn an_inner_directory_follows_the_subpath_that_a_hint_has_advised() {
    let dir = project_with(&[("html/theme/style", b"a")]);
    let kept = "{type: volume, source: kept, target: /html/theme, volume: {subpath: theme}}";
    let text = format!(
        "name: s\nvolumes: {{kept: {{name: s__copy.html}}}}\nservices: {{sass: {{image: 'a:1', volumes: ['./html/theme:/theme']}}, \
         web: {{image: 'a:1', volumes: ['./html:/html', {kept}]}}}}"
    );
    let (stack, _) =
        load_in(dir.path(), &text, Target { has_subpaths: true, ..Target::default() }).expect("it is valid");
    let mounts = Vec::from_iter(stack.services[0].spec.mounts.iter().map(|it| (&*it.source, &*it.subpath)));
    assert_eq!(mounts, [("s__copy.html", "theme")]);
}

#[test]
fn the_rules_of_git_hold_through_a_link_and_in_an_inner_repository() {
    for (rules, repositories, entered) in [
        ("repo/.gitignore", &["repo"][..], "link"),
        ("repo/deploy/d/.gitignore", &[".", "repo/deploy/d"], "repo/deploy"),
    ] {
        let files: [(&str, &[u8]); 4] =
            [(".gitignore", b"*"), (rules, b"*.log"), ("repo/deploy/d/code", b"a"), ("repo/deploy/d/a.log", b"b")];
        let dir = project_with(&files);
        std::os::unix::fs::symlink("repo/deploy", dir.path().join("link")).expect("a link");
        for path in repositories {
            let git = std::process::Command::new("git").args(["init", "-q", path]).current_dir(&dir).status();
            assert!(git.expect("git").success());
        }
        let text = "name: s\nservices: {a: {image: 'a:1', volumes: ['./d:/d']}}\n";
        let (stack, _) = load_in(&dir.path().join(entered), text, Target::default()).expect("it is valid");
        assert_eq!(Vec::from_iter(stack.sent_directories[0].files.keys()), [Path::new("code")], "{entered}");
    }
}
