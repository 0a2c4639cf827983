//! `goat-manager check`: reports the contents and any damage, and changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::{Cluster, assert_exit, exit_and_stderr, output, request_id};

fn check(dir: &Path) -> (Option<i32>, String, String) {
    let output = output(&["check", "--data-dir", &dir.display().to_string()]);
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("the output is UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Checks that a directory is refused with this error.
#[track_caller]
fn assert_refused(dir: &Path, error: &str) {
    assert_exit(exit_and_stderr(&["check", "--data-dir", &dir.display().to_string()]), 1, &[error]);
}

/// The contents of all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("the path exists") {
        let path = entry.expect("the path exists").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).expect("the path exists"));
        }
    }
    found
}

/// Starts and stops managers until the first one has run twice and taken a snapshot. Returns its data directory.
async fn stopped_manager_with_data(cluster: &mut Cluster) -> PathBuf {
    for number in 0..250 {
        cluster.create_anywhere(&format!("s{number}"), &request_id(number)).await;
    }
    cluster.kill_all();
    cluster.managers[0].start();
    // After a restart, the data of the first run is in table files, and its log file is gone.
    cluster.managers[1].start();
    cluster.create_anywhere("again", &request_id(900)).await;
    cluster.kill_all();
    cluster.managers[0].data_dir.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn check_reports_a_healthy_store_and_refuses_a_running_manager() {
    let mut cluster = Cluster::start_with(20, &["--snapshot-entries", "100"]).await;
    assert_refused(&cluster.managers[1].data_dir, "is in use by another process: stop that process first");

    let dir = stopped_manager_with_data(&mut cluster).await;
    let before = files(&dir);
    let (code, text, error) = check(&dir);
    assert_eq!(code, Some(0), "{text}{error}");
    for line in
        ["manager    1\n", "services   251\n", "member     3 m3 at 127.84.20.3", ": complete, ", "nothing is damaged"]
    {
        assert!(text.contains(line), "{line}: {text}");
    }
    assert_eq!(before, files(&dir), "check only reads");
    let json = output(&["check", "--json", "--data-dir", &dir.display().to_string()]);
    let json: serde_json::Value = serde_json::from_slice(&json.stdout).expect("the output is JSON");
    assert_eq!((&json["manager_id"], &json["store"]["services"]), (&1.into(), &251.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn check_finds_a_changed_byte_in_any_file_and_changes_nothing() {
    let mut cluster = Cluster::start_with(21, &["--snapshot-entries", "100"]).await;
    let dir = stopped_manager_with_data(&mut cluster).await;
    let whole = files(&dir);
    let mut tried = BTreeMap::<String, u32>::new();
    for (path, bytes) in &whole {
        let name = path.file_name().expect("a file has a name").to_string_lossy().into_owned();
        let kind = path.extension().map_or_else(|| name.clone(), |kind| kind.to_string_lossy().into_owned());
        // RocksDB has its own IDENTITY file, whose contents do not matter.
        let is_ours = name == "IDENTITY" && path.parent() == Some(&dir);
        let is_guarded = kind == "sst" || name.starts_with("snapshot-") || is_ours || name.starts_with("MANIFEST");
        if !is_guarded || bytes.is_empty() {
            continue;
        }
        for part in 1..4 {
            let mut changed = bytes.clone();
            changed[bytes.len() * part / 5] ^= 0x10;
            fs::write(path, &changed).expect("the directory is writable");
            let (code, text, error) = check(&dir);
            assert_eq!(code, Some(1), "{}, part {part}: {text}", path.display());
            let output_text = format!("{text}{error}");
            assert!(
                output_text.contains("damaged") || output_text.contains("snapshot"),
                "{}: {output_text}",
                path.display()
            );
        }
        fs::write(path, bytes).expect("the directory is writable");
        *tried.entry(kind).or_default() += 1;
    }
    assert!(tried.contains_key("sst") && tried.len() >= 4, "{tried:?}");
    assert_eq!(whole, files(&dir));
    assert_eq!(check(&dir).0, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn check_finds_a_damaged_write_ahead_log_and_a_truncated_snapshot() {
    let mut cluster = Cluster::start_with(22, &["--snapshot-entries", "100"]).await;
    let dir = stopped_manager_with_data(&mut cluster).await;
    let whole = files(&dir);
    let is_snapshot = |path: &&PathBuf| path.parent().is_some_and(|parent| parent.ends_with("snapshots"));
    let snapshot = whole.keys().find(is_snapshot).expect("a snapshot exists");
    fs::write(snapshot, &whole[snapshot][..whole[snapshot].len() - 9]).expect("the directory is writable");
    let (code, text, error) = check(&dir);
    assert_eq!(code, Some(1), "{text}{error}");
    assert!(text.contains("DAMAGED") && text.contains("is not a complete snapshot"), "{text}");
    assert!(text.contains("No data is lost"), "{text}");
    fs::write(snapshot, &whole[snapshot]).expect("the directory is writable");

    let is_log = |path: &&PathBuf| path.extension().is_some_and(|kind| kind == "log");
    let log = whole.keys().filter(is_log).max_by_key(|path| whole[*path].len()).expect("a log file exists");
    let mut changed = whole[log].clone();
    changed[20] ^= 0x10;
    fs::write(log, changed).expect("the directory is writable");
    let (code, text, error) = check(&dir);
    assert_eq!(code, Some(1), "{text}{error}");
    assert!(text.contains("is damaged"), "{text}{error}");
}

#[test]
fn check_refuses_a_directory_that_is_not_a_data_directory() {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let missing = dir.path().join("missing");
    for wrong in [missing.as_path(), dir.path()] {
        assert_refused(wrong, "is not a manager's data directory");
    }
    assert_eq!(fs::read_dir(dir.path()).expect("the path exists").count(), 0);

    let data_dir = dir.path().join("m1");
    let place = data_dir.display().to_string();
    let outcome = exit_and_stderr(&["init", "--name", "m1", "--advertise", "127.0.0.1:7700", "--data-dir", &place]);
    assert_exit(outcome, 0, &[]);
    assert_eq!(check(&data_dir).0, Some(0));
    let identity = data_dir.join("IDENTITY");
    let newer = fs::read_to_string(&identity).expect("the path exists").replace("format 1", "format 9");
    fs::write(&identity, newer).expect("the directory is writable");
    assert_refused(&data_dir, "has format 9, and this build reads formats up to 1");
}
