//! Merges and lists, without a daemon.

use std::io::Write;
use std::path::Path;

use flate2::{Compression, GzBuilder};
use goat_core::model::file::ARCHIVE_WITH_MODES;
use goat_core::model::{FileKind, ServiceFile, ServiceSpec};
use goat_proto::images::Hash;
use tar::EntryType;

use super::list::{Access, List, Outcome, Prepared, Seed};
use super::merge::{Found, Merge, Plan};
use crate::task::archive::{self, Entry};
use crate::task::samples::request;

/// Reads words such as `dir/`, `file=content`, `program=content*` and `link>target`.
fn entries(text: &str) -> Vec<Entry> {
    let entry = |word: &str| {
        let access = Access { mode: if word.ends_with(['*', '/']) { 0o755 } else { 0o644 }, ..Access::DEFAULT };
        match (word.trim_end_matches('*').split_once('='), word.split_once('>')) {
            (Some((path, content)), _) => access.entry(path, EntryType::Regular, content.into()),
            (_, Some((path, target))) => access.entry(path, EntryType::Symlink, target.into()),
            _ => access.entry(word.trim_end_matches('/'), EntryType::Directory, Vec::new()),
        }
    };
    text.split_whitespace().map(entry).collect()
}

fn seed_with(text: &str, slot: u32, comment: &str) -> Seed {
    let undated = entries(text).into_iter().map(|mut entry| {
        entry.header.set_mtime(0);
        entry
    });
    let mut encoder = GzBuilder::new().comment(comment).write(Vec::new(), Compression::fast());
    encoder.write_all(&archive::write(undated).expect("an archive")).expect("written");
    let file = ServiceFile {
        kind: FileKind::Secret,
        name: "files".into(),
        target: "/app".into(),
        user_id: 0,
        group_id: 0,
        mode: 0o755,
        is_variable: false,
        is_template: false,
        is_archive: true,
    };
    let mut request = request(1, ServiceSpec::default());
    request.meta.slot = slot;
    Seed::read(&encoder.finish().expect("compressed"), &file, &request).expect("a seed")
}

fn seed(text: &str) -> Seed {
    seed_with(text, 1, ARCHIVE_WITH_MODES)
}

fn filled(text: &str) -> List {
    List::default().after(&seed(text), &Outcome::default())
}

fn found(present: &str) -> Found {
    let entries = entries(&format!("/ {present}")).into_iter().map(|entry| (entry.path.clone(), entry)).collect();
    Found { entries, ..Found::default() }
}

fn plan(list: &List, seed: &Seed, found: &Found) -> Plan {
    Merge::of_seed(Some(list), seed, false, "kept".into()).plan(found)
}

fn text(plan: &Plan) -> String {
    let shown = |entry: &Entry| {
        format!("{}={}:{:o}", entry.path.display(), String::from_utf8_lossy(&entry.data), Access::of(entry).mode)
    };
    let deleted = plan.outcome.deleted.iter().map(|path| format!("-{}", path.display()));
    plan.set_aside.iter().chain(&plan.written).map(shown).chain(deleted).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_merge_writes_the_changes_of_the_project_and_loses_none_of_the_program() {
    for (before, present, after, expected) in [
        ("a=1 b=1", "a=own b=1", "a=1 b=2", "b=2:644"),
        ("a=1", "a=own", "a=2", "kept/a=own:644 a=2:644"),
        ("a=1", "a=1 b=own", "a=1 b=2", "kept/b=own:644 b=2:644"),
        ("a=1", "a=own", "a=1* d/", "a=own:755 d=:755"),
        ("a=1", "a=1*", "a=2", "a=2:755"),
        ("a=1 b=1", "b=1", "a=1", ""),
        ("d>gone", "d>gone", "d/ d/a=1", "d=:755 d/a=1:644"),
        ("d/ d/a=1", "d/ d/a=1", "d=2", "d=2:644"),
        ("d/ d/a=1", "d/ d/a=1 d/b=own", "d=2", "kept/d=:755 kept/d/a=1:644 kept/d/b=own:644 d=2:644"),
        ("d/ d/a=1", "d>own", "d/ d/a=2", "kept/d=own:777 d=:755 d/a=2:644"),
        ("d/ d/a=1", "d>own", "d/ d/a=1*", ""),
        ("d/ d/a=1 d/b=1", "d>own", "d/ d/a=2 d/b=1", "kept/d=own:777 d=:755 d/a=2:644 d/b=1:644"),
        ("d/ d/a=1 d/e/ d/e/b=1", "", "d/ d/a=2 d/e/ d/e/b=1", "d=:755 d/a=2:644 d/e=:755 d/e/b=1:644"),
        ("d/ d/a=1 d/b=1", "d/ d/a=1", "d/ d/a=2 d/b=1", "d/a=2:644"),
    ] {
        assert_eq!(
            text(&plan(&filled(before), &seed(after), &found(present))),
            expected,
            "{before} | {present} | {after}"
        );
    }
}

#[test]
fn what_cannot_be_set_aside_is_not_replaced() {
    let (list, next, mut found) = (filled("d/"), seed("d=1"), found("d/"));
    found.incomplete.insert("d".into());
    let plan = plan(&list, &next, &found);
    assert_eq!((text(&plan).as_str(), plan.conflicts.len()), ("", 1));
    assert_eq!(list.after(&next, &plan.outcome).sent[Path::new("d")].hash, None, "the next merge tries again");
}

#[test]
fn an_update_replaces_an_open_file_only_if_no_program_has_changed_it() {
    let (list, next) = (filled("a=1 b=1 c=1"), seed("a=2 b=2 c=1*"));
    let mut found = found("a=1 b=own c=1");
    found.being_written.extend(["a".into(), "b".into(), "c".into()]);
    Merge::of_seed(Some(&list), &next, true, "kept".into()).release_outdated(&mut found);
    assert_eq!(Vec::from_iter(found.being_written), [Path::new("b"), Path::new("c")]);
}

#[test]
fn an_open_file_that_outlasts_its_undoing_is_no_conflict_of_the_next_update() {
    let (borrowed, earlier) = (filled("a=2 b=2 c=2"), seed("a=1 b=1 c=1"));
    let mut present = found("a=2 b=own c=2");
    present.being_written.extend(["a".into(), "b".into()]);
    let undoing = Merge::of_seed(Some(&borrowed), &earlier, true, "kept".into());
    let mut list = filled("a=1 b=1 c=1");
    list.sent.extend(undoing.left_as_sent(&undoing.plan(&present), &present));
    assert_eq!(plan(&list, &seed("a=3 b=3 c=3"), &found("a=2 b=own c=1")).conflicts, [Path::new("b")]);
}

#[test]
fn a_file_that_is_open_for_writing_only_gets_another_mode() {
    let mut found = found("d/ d/a=1");
    found.being_written.insert("d/a".into());
    for (files, expected) in [("d/ d/a=2", ""), ("d=2", ""), ("d/ d/a=1*", "d/a=1:755")] {
        let plan = plan(&filled("d/ d/a=1"), &seed(files), &found);
        assert_eq!(text(&plan), expected, "{files}");
        assert_eq!(plan.outcome.skipped.len(), usize::from(expected.is_empty()), "{files}");
    }
}

#[test]
fn only_a_rollback_deletes_and_only_what_was_added() {
    let second = seed("a=2 b=1 c=1");
    let first = filled("a=1");
    let list = first.after(&second, &plan(&first, &second, &found("a=1")).outcome);
    let present = found("a=2 b=1 c=own data=own");
    assert_eq!(text(&plan(&list, &seed("a=1"), &present)), "kept/c=own:644 a=1:644 -b -c");
    assert_eq!(text(&plan(&list, &seed("a=3"), &present)), "a=3:644");
}

#[test]
fn the_mode_that_a_step_has_set_returns_only_with_the_same_file() {
    let mut list = filled("a=1");
    let sent = filled("b=1").sent[Path::new("b")].clone();
    list.prepared.insert("b".into(), Prepared { sent, access: Access { mode: 0o600, ..Access::DEFAULT } });
    for (files, expected) in [("a=1 b=1", "b=1:600"), ("a=1 b=2", "b=2:644"), ("a=1 b=1*", "b=1:755")] {
        let next = seed(files);
        let mut merge = plan(&list, &next, &found("a=1"));
        list.after(&next, &merge.outcome).prepare(&mut merge.written);
        assert_eq!(text(&merge), expected);
    }
}

#[test]
fn a_slot_that_an_update_has_not_reached_merges_nothing() {
    let other_slot = seed_with("a=1", 2, ARCHIVE_WITH_MODES);
    let list = filled("a=1").after(&other_slot, &Outcome::default()).after(&seed("a=2"), &Outcome::default());
    assert!(list.is_restart(&other_slot) && list.is_restart(&seed("a=2")));
    assert!(!list.is_restart(&seed("a=1")), "this is a rollback");
}

#[test]
fn a_further_replica_of_an_earlier_revision_merges_nothing() {
    let other_service = Seed { service: "other".into(), slot: "other.1".into(), ..seed("a=2") };
    let list = filled("a=1").after(&other_service, &Outcome::default());
    assert!(list.is_restart(&seed_with("a=1", 2, ARCHIVE_WITH_MODES)));
    assert!(!list.is_restart(&seed_with("a=3", 2, ARCHIVE_WITH_MODES)));
}

#[test]
fn after_a_restore_only_a_rollback_brings_earlier_files() {
    let of = |service: &str, files: &str, spec_version: u64| {
        let mut seed = Seed { service: service.into(), slot: format!("{service}.1"), ..seed(files) };
        seed.origin.spec_version = spec_version;
        seed
    };
    let merged = [of("web", "a=1", 10), of("admin", "a=1", 11), of("web", "a=3", 30)];
    let list = merged.iter().fold(List::default(), |list, seed| list.after(seed, &Outcome::default()));
    assert!(list.supersedes(&of("admin", "a=2", 21)));
    assert!(!list.supersedes(&of("web", "a=2", 20)), "a rollback");
    assert!(!list.supersedes(&of("admin", "a=4", 40)), "an update at 0 replicas");
    assert!(!list.supersedes(&of("admin", "a=3 b=1", 29)), "another part");
    let mut staging = of("admin", "a=2", 21);
    staging.origin.volume = "staging".into();
    assert!(!list.supersedes(&staging), "a restore into another volume");
    assert!(list.with_slot(&of("admin", "a=2", 21)).is_restart(&of("admin", "a=2", 50)));
}

#[test]
fn an_earlier_revision_still_brings_the_files_that_the_volume_has_never_had() {
    let earlier = Seed { service: "admin".into(), slot: "admin.1".into(), ..seed("a=2 b=1") };
    let mut later = seed("a=3");
    later.origin.spec_version = earlier.origin.spec_version + 1;
    let list = List::default().after(&later, &Outcome::default());
    let part = earlier.meant_for(Some(&list));
    let plan = plan(&list, &part, &found("a=3"));
    assert_eq!(text(&plan), "b=1:644");
    let next = list.after(&part, &plan.outcome);
    assert_eq!(next.revision, later.revision);
    assert!(next.is_restart(&earlier) && next.sent.contains_key(Path::new("b")));
}

#[test]
fn a_list_of_format_13_is_read_and_stays_readable() {
    let hashes = serde_json::json!({ "d/a": Hash::of(b"1").to_string() });
    let list = List::parse(hashes.to_string().as_bytes()).expect("a list");
    let released = seed_with("d/ d/a=1", 1, "");
    assert!(list.is_restart(&released));

    let next = seed("d/ d/a=1* b=1");
    let merge = plan(&list, &next, &found("d/ d/a=1"));
    assert_eq!(text(&merge), "b=1:644 d/a=1:755");
    let bytes = list.after(&next, &merge.outcome).to_bytes().expect("JSON");
    let as_released: std::collections::BTreeMap<String, String> = serde_json::from_slice(&bytes).expect("only texts");
    assert_eq!(as_released["d/a"], hashes["d/a"]);

    let list = List::parse(&bytes).expect("a list");
    assert_eq!(text(&plan(&list, &released, &found("d/ d/a=1* b=1"))), "d/a=1:644 -b");
}

#[test]
fn an_empty_directory_gets_its_first_owner_and_keeps_a_later_one() {
    let of = |user| Access { owner: (user, user), ..Access::DEFAULT };
    let mut empty = Seed { entries: vec![of(1000).entry("", EntryType::Directory, Vec::new())], ..seed("") };
    assert!(empty.replaces_access(of(0)));
    assert!(!empty.replaces_access(of(472)));
    empty.task_user = Some(1000);
    assert!(empty.replaces_access(of(472)));
    assert!(!empty.replaces_access(Access { mode: 0o777, ..of(1000) }));
}

#[test]
fn a_file_that_the_project_has_taken_from_the_program_is_set_aside_once() {
    let merged =
        |list: List, files, present| list.after(&seed(files), &plan(&list, &seed(files), &found(present)).outcome);
    let list = merged(filled("a=1"), "a=1 db=seed", "a=1");
    let list = merged(list, "a=1 db=rows", "a=1 db=rows");
    for (files, effect) in [("a=1 db=seed", "db=seed:644"), ("a=1", "-db"), ("a=1 db=edited", "db=edited:644")] {
        let plan = plan(&list, &seed(files), &found("a=1 db=rows"));
        assert_eq!((text(&plan), plan.conflicts.len()), (format!("kept/db=rows:644 {effect}"), 0));
    }

    let list = merged(list, "a=1 db=edited", "a=1 db=rows");
    assert_eq!(text(&plan(&list, &seed("a=1 db=again"), &found("a=1 db=edited"))), "db=again:644");
}

#[test]
fn the_revision_after_an_undoing_names_what_that_has_set_aside() {
    let mut undone = filled("code=1");
    undone.record_kept(&Outcome { kept: [("users".into(), "kept/users".into())].into(), ..Outcome::default() });
    let kept = |list: &List| serde_json::to_value(list).expect("JSON")["kept"].to_string();
    let repeated = undone.after(&seed("code=2 users=none"), &Outcome::default());
    assert_eq!(kept(&repeated), r#"{"users":"kept/users"}"#);
    assert_eq!(kept(&repeated.after(&seed("code=3 users=none"), &Outcome::default())), "{}");
}

#[test]
fn a_copy_that_returns_from_another_stack_gets_its_own_files_again() {
    let of_stack = |stack: &str| {
        let mut own = Seed {
            slot: format!("{stack}.1"),
            service: stack.into(),
            service_id: stack.into(),
            ..seed(&format!("db={stack}"))
        };
        own.origin.volume = stack.into();
        own
    };
    let (production, staging) = (of_stack("production"), of_stack("staging"));
    let original = List::default().after(&production, &Outcome::default());
    assert!(original.is_restart(&production));
    let returned = original.after(&staging, &Outcome::default());
    assert!(!returned.is_restart(&production));
    assert_eq!(text(&plan(&returned, &production, &found("db=staging"))), "db=production:644");
    assert!(!returned.after(&production, &Outcome::default()).is_restart(&staging));
}
