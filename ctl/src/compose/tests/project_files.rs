//! Bind mounts of a project's own files.

use std::fs;

use super::*;

/// Returns the mounts and the files of each service, or the errors.
fn mounted(files: &[(&str, &[u8])], volumes: &[&str], data: &[&str]) -> Vec<String> {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().expect("it is in a directory"))
            .and_then(|()| fs::write(path, content))
            .expect("a file");
    }
    let services: String =
        (0..).zip(volumes).map(|(at, list)| format!("  s{at}: {{image: 'a:1', volumes: [{list}]}}\n")).collect();
    let target = Target { data: data.iter().map(|name| (*name).to_owned()).collect(), ..Target::default() };
    let describe = |StackService { spec, .. }: &StackService| {
        let mounts = spec
            .mounts
            .iter()
            .map(|it| format!("{}:{}{}", it.source, it.target, if it.read_only { ":ro" } else { "" }));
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
