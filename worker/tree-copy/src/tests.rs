//! Copies between two directories. GNU tar judges whether they are equal.

use std::io;
use std::path::Path;
use std::process::Command;

use goat_proto::v1::file_part::Part;
use goat_proto::v1::{FileRange, TreeEntry};

use super::*;

fn sh(dir: &Path, script: &str) -> String {
    let output =
        Command::new("bash").args(["-euo", "pipefail", "-c", script]).current_dir(dir).output().expect("bash starts");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

struct Trees {
    dir: tempfile::TempDir,
    source: Tree,
    receiver: Receiver,
}

impl Trees {
    fn new(script: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        sh(dir.path(), &format!("mkdir from to outside; echo secret >outside/file; cd from; {script}"));
        let open = |name| Tree::open(&dir.path().join(name)).expect("it exists");
        Self { source: open("from"), receiver: Receiver::new(open("to")), dir }
    }

    fn change(&self, script: &str) -> String {
        sh(&self.dir.path().join("from"), script)
    }

    fn entries(&self, writers: Writers) -> Vec<TreeEntry> {
        let mut entries = Vec::new();
        let add = |entry| {
            entries.push(entry);
            Ok(())
        };
        scan(&self.source, writers, add).expect("it can be read");
        entries
    }

    /// Returns the written bytes. `alter` may change each part on its way.
    fn pass_with(&mut self, entries: Vec<TreeEntry>, writers: Writers, alter: fn(&mut Part)) -> io::Result<u64> {
        let mut pass = self.receiver.prepare(entries, writers)?;
        for range in pass.ranges().cloned().collect::<Vec<_>>() {
            send_range(&self.source, &range, |mut part| {
                part.iter_mut().for_each(alter);
                part.map_or(Ok(()), |part| pass.write(part))
            })?;
        }
        let bytes = pass.written_bytes;
        pass.finish().map(|()| bytes)
    }

    fn pass(&mut self, writers: Writers) -> u64 {
        self.pass_with(self.entries(writers), writers, |_| {}).expect("the pass succeeds")
    }

    fn assert_equal(&self) {
        let archive = "tar --sort=name --format=posix --xattrs --xattrs-include='*' --numeric-owner --sparse --sparse-version=0.0 \
                       --pax-option=exthdr.name=x,delete=atime,delete=ctime -c . | sha256sum";
        let list = "find . -printf '%p %y %m %U %G %T@ %n %l\n' | sort";
        for script in [list, archive] {
            assert_eq!(self.change(script), sh(&self.dir.path().join("to"), script));
        }
    }
}

const SAMPLE: &str = r#"
    mkdir -p a/b empty; echo one >a/b/file; ln a/b/file a-link; ln a/b/file z; ln -s ../outside/file soft; ln -s nowhere dangling
    mkfifo pipe; : >none; echo x >$'new\nline\xff'; head -c 1000000 /dev/urandom >large; head -c 300000 /dev/zero >zeros
    truncate -s 1T sparse; echo middle | dd of=sparse bs=1 seek=5000000000 conv=notrunc status=none
    python3 -c 'import os; os.setxattr("large", "user.note", b"\0v"); os.setxattr("a", "user.empty", b"")'
    chmod 4751 large; chmod 1777 empty; chmod 750 .; touch -d 2001-02-03T04:05:06.789 a/b none
    if [ "$(id -u)" = 0 ]; then chown -h 999:70 soft a/b . none; mknod null c 1 3; fi"#;

#[test]
fn owners_modes_links_attributes_and_holes_are_kept() {
    let mut trees = Trees::new(SAMPLE);
    assert!(trees.pass(Writers::Stopped) < 1_400_000);
    trees.assert_equal();
}

#[test]
fn the_last_pass_sends_only_changes_and_follows_every_kind_of_them() {
    let mut trees = Trees::new(SAMPLE);
    trees.pass(Writers::Running);
    trees.change(
        r#"touch -r large ../time; echo new | dd of=large bs=1 seek=500000 conv=notrunc status=none; touch -r ../time large
           fallocate -p -o 131072 -l 140000 large; truncate -s 200001 zeros; truncate -s 6G sparse
           rm -r a/b; echo file >a/b; rm soft; mkdir soft; echo inside >soft/file; rm z; echo own >z; ln none a/none
           python3 -c 'import os; os.removexattr("a", "user.empty")'"#,
    );
    assert!(trees.pass(Writers::Stopped) <= 3 * BLOCK_BYTES);
    trees.assert_equal();
    assert_eq!(trees.change("cat ../outside/file"), "secret\n");
}

#[test]
fn a_new_receiver_continues_with_the_files_on_its_disk() {
    let mut trees = Trees::new(SAMPLE);
    trees.pass(Writers::Running);
    trees
        .change("echo damage | dd of=../to/large conv=notrunc status=none; echo more >>../to/large; touch ../to/stray");
    trees.receiver = Receiver::new(Tree::open(&trees.dir.path().join("to")).expect("it exists"));
    assert!(trees.pass(Writers::Stopped) <= 2 * BLOCK_BYTES);
    trees.assert_equal();
}

#[test]
fn a_receiver_that_dies_after_any_part_is_continued_by_a_new_one() {
    const CHANGE: &str =
        "echo new | dd of=large bs=1 seek=200000 conv=notrunc status=none; fallocate -p -l 140000 large
                          truncate -s 300001 large; rm -r a; echo file >a; ln large link";
    for max_parts in 0.. {
        let mut trees = Trees::new("mkdir a; echo one >a/file; head -c 500000 /dev/urandom >large");
        trees.pass(Writers::Running);
        trees.change(CHANGE);
        let entries = trees.entries(Writers::Stopped);
        let mut pass = trees.receiver.prepare(entries, Writers::Stopped).expect("prepared");
        let mut parts = Vec::new();
        for range in pass.ranges() {
            let add = |part| {
                parts.extend(part);
                Ok(())
            };
            send_range(&trees.source, range, add).expect("it can be read");
        }
        let is_complete = max_parts == parts.len();
        parts.into_iter().take(max_parts).try_for_each(|part| pass.write(part)).expect("written");
        trees.receiver = Receiver::new(Tree::open(&trees.dir.path().join("to")).expect("it exists"));
        trees.pass(Writers::Stopped);
        trees.assert_equal();
        if is_complete {
            break;
        }
    }
}

#[test]
fn files_may_change_between_the_scan_and_the_reading_unless_their_writers_have_stopped() {
    let mut trees = Trees::new(SAMPLE);
    let entries = trees.entries(Writers::Running);
    trees.change("rm -r a; ln -s ../outside a; rm none; mkfifo none; truncate -s 150000 large; echo more >>zeros");
    let error = trees.pass_with(entries.clone(), Writers::Stopped, |_| {}).expect_err("it is noticed");
    assert!(error.to_string().contains("has changed"), "{error}");
    trees.pass_with(entries, Writers::Running, |_| {}).expect("it is expected");
    trees.pass(Writers::Stopped);
    trees.assert_equal();
}

#[test]
fn a_file_that_has_just_changed_gets_no_stamp_next_to_writers() {
    let trees = Trees::new("echo one >file");
    assert_eq!(trees.entries(Writers::Running)[1].stamp, 0);
    let before = trees.entries(Writers::Stopped)[1].stamp;
    trees.change("cp -p file new; mv new file");
    assert_ne!(trees.entries(Writers::Stopped)[1].stamp, before);
}

#[test]
fn a_damaged_block_is_noticed() {
    let mut trees = Trees::new("echo one >file");
    let damage = |part: &mut Part| {
        if let Part::Block(block) = part {
            block.extents[0].data = b"two\n".to_vec().into();
        }
    };
    let error = trees.pass_with(trees.entries(Writers::Stopped), Writers::Stopped, damage).expect_err("it is noticed");
    assert_eq!(error.to_string(), "\"/file\": the copy differs from what the sender has read");
}

#[test]
fn no_peer_reads_or_writes_outside_of_the_tree() {
    let mut trees = Trees::new("ln -s ../outside link; echo one >file");
    let entries = trees.entries(Writers::Stopped);
    let outside = format!("{}/outside/file", trees.dir.path().display());
    for path in ["../outside/file", "link/file", "link/new", &outside, "..", "file/../../outside/file"] {
        let written = TreeEntry { path: path.to_owned().into(), ..entries[1].clone() };
        let linked = TreeEntry { path: "copy".into(), same_as: path.to_owned().into(), ..entries[1].clone() };
        for hostile in [written, linked] {
            let all = [entries.clone(), vec![hostile]].concat();
            assert!(trees.pass_with(all, Writers::Running, |_| {}).is_err(), "{path}");
        }
        let range = FileRange { path: path.to_owned().into(), end: u64::MAX, ..FileRange::default() };
        let _refusal = send_range(&trees.source, &range, |part| {
            assert!(!matches!(part, Some(Part::Block(_))), "{path}");
            Ok(())
        });
    }
    assert_eq!(trees.change("cd ../outside; ls; cat file; stat -c %h file"), "file\nsecret\n1\n");
}

#[test]
fn a_file_that_was_read_in_place_of_another_is_compared_again() {
    const EXCHANGE: &str = "mv live third; mv old live; mv third old";
    let mut trees = Trees::new("mkdir live old; echo 200 >live/balance; echo 100 >old/balance");
    // These have stamps, however young the files are.
    let entries = trees.entries(Writers::Stopped);
    trees.change(EXCHANGE);
    trees.pass_with(entries, Writers::Running, |_| {}).expect("the pass succeeds");
    trees.change(EXCHANGE);
    trees.pass(Writers::Stopped);
    trees.assert_equal();
}

#[test]
fn the_second_name_of_an_acl_on_xfs_is_not_copied() {
    let mut trees = Trees::new("touch file");
    let mut entries = trees.entries(Writers::Stopped);
    entries[1]
        .attributes
        .push(goat_proto::v1::ExtendedAttribute { name: "trusted.SGI_ACL_FILE".into(), value: "acl".into() });
    trees.pass_with(entries, Writers::Stopped, |_| {}).expect("the pass succeeds");
    trees.assert_equal();
}
