//! Tests of secrets and configs.

use goat_core::codec::FORMAT;
use goat_core::model::{
    FailureAction, FileKind, Job, KeyRing, MAX_FILE_BYTES, MAX_FILE_LABELS_BYTES, MAX_FILES_BYTES, RestartCondition,
    Secret, ServiceSpec, StoredFile, UpdateState,
};
use goat_core::state::command::{Action, FileChange, Refusal, Step};

use crate::support::{Leader, WEB, in_utc, reloaded, secret_file, stored_file};

pub fn create(name: &str, size_bytes: u64) -> Action {
    add(StoredFile { size_bytes, ..stored_file(FileKind::Secret, name) })
}

pub fn add(file: StoredFile) -> Action {
    Action::ChangeFiles(FileChange::Create { file: Box::new(file) })
}

fn remove(name: &str, force: bool) -> Action {
    Action::ChangeFiles(FileChange::Remove { kind: FileKind::Secret, name: name.into(), force })
}

fn with_secret(image: &str, name: Option<&str>) -> Box<ServiceSpec> {
    let files = name.map(secret_file).into_iter().collect();
    Box::new(ServiceSpec { name: "web".into(), image: image.into(), files, ..ServiceSpec::default() })
}

fn problem(leader: &mut Leader, action: Action) -> String {
    leader.refused(action).to_string()
}

fn finish_update(leader: &mut Leader) {
    leader.nodes(1);
    leader.run_workers();
    leader.run_workers_after(10_000);
    assert_eq!(leader.state.revisions(WEB).last().map(|last| last.state), Some(UpdateState::Completed));
}

#[test]
fn a_secret_stays_as_long_as_a_service_or_its_revisions_use_it() {
    let mut leader = Leader::new();
    let missing = problem(&mut leader, Action::create_service(WEB, with_secret("a:1", Some("db"))));
    assert!(missing.contains("no secret named db") && missing.contains("goatctl secret create"), "{missing}");
    leader.done(create("db", 9));
    leader.done(Action::create_service(WEB, with_secret("a:1", Some("db"))));
    assert!(problem(&mut leader, remove("db", true)).contains("used by service web"));

    leader.done(Action::update_service(WEB, None, with_secret("a:2", None)));
    assert!(problem(&mut leader, remove("db", true)).contains("still needed by service web"));
    finish_update(&mut leader);
    assert!(problem(&mut leader, remove("db", false)).contains("earlier revision of service web (revision 1)"));
    leader.done(remove("db", true));
    let gone = problem(&mut leader, Action::RollBackService { id: WEB, to: Some(1), note: Default::default() });
    assert!(gone.contains("no secret named db"), "{gone}");
    assert!(problem(&mut leader, remove("db", false)).contains("there is no secret named db"));
}

#[test]
fn force_does_not_remove_the_secret_of_a_rollback_target_without_tasks() {
    let mut leader = Leader::with_nodes(1);
    leader.done(create("db", 9));
    leader.done(Action::create_service(WEB, with_secret("a:1", Some("db"))));
    leader.run_workers();
    leader.done(Action::update_service(WEB, None, with_secret("a:2", None)));
    leader.run_workers();
    let mut live = leader.state.tasks().filter(|task| !task.state.is_terminal());
    assert!(live.all(|task| leader.state.spec_of(task).is_some_and(|spec| spec.files.is_empty())));
    drop(live);
    assert!(problem(&mut leader, remove("db", true)).contains("still needed by service web"));
}

#[test]
fn force_does_not_remove_the_secret_of_a_run_in_progress() {
    let mut leader = Leader::new();
    leader.done(create("db", 9));
    let schedule = Some(in_utc("0 3 1 1 *"));
    let mut spec = ServiceSpec { job: Some(Job { schedule, ..Job::default() }), ..*with_secret("a:1", Some("db")) };
    spec.restart.condition = RestartCondition::No;
    leader.service(1, spec);
    leader.done(Action::StartRun { id: WEB, note: Default::default() });
    leader.update(WEB, |spec| spec.files.clear());
    assert!(problem(&mut leader, remove("db", true)).contains("still needed by service web"));
}

#[test]
fn a_login_in_use_needs_force_and_stays_during_an_update() {
    let mut leader = Leader::new();
    leader.done(add(StoredFile { size_bytes: 9, ..stored_file(FileKind::Registry, "docker.io") }));
    let logout =
        |force| Action::ChangeFiles(FileChange::Remove { kind: FileKind::Registry, name: "docker.io".into(), force });
    leader.done(Action::create_service(WEB, with_secret("a:1", None)));
    leader.done(Action::update_service(WEB, None, with_secret("other.example/a:2", None)));
    assert!(problem(&mut leader, logout(true)).contains("unfinished update of service web"));
    leader.done(Action::update_service(WEB, None, with_secret("a:3", None)));
    finish_update(&mut leader);
    assert!(problem(&mut leader, logout(false)).contains("used by service web"));
    leader.done(logout(true));
}

#[test]
fn no_automatic_rollback_restores_a_secret_that_an_earlier_format_has_removed() {
    let mut leader = Leader::of_the_second_release();
    leader.done(create("db", 9));
    leader.done(Action::create_service(WEB, with_secret("a:1", Some("db"))));
    let mut spec = with_secret("a:2", None);
    spec.update.failure_action = FailureAction::Rollback;
    leader.done(Action::update_service(WEB, None, spec));
    leader.done(remove("db", true));
    leader.done(Action::SetFormat { format: FORMAT });
    leader.done(Action::Plan { steps: vec![Step::FailUpdate { service: WEB, revision: 2, error: "failed".into() }] });
    let last = leader.last_revision(WEB);
    assert_eq!((last.number, last.state), (2, UpdateState::Paused));
}

#[test]
fn limits_and_names_are_checked() {
    let mut leader = Leader::new();
    leader.done(create("db", 9));
    assert!(problem(&mut leader, create("db", 9)).contains("exists already"));
    for name in ["", "-a", "a b", "a/b", &"a".repeat(65)] {
        assert!(problem(&mut leader, create(name, 9)).starts_with("name: "), "{name}");
    }
    assert!(problem(&mut leader, create("big", MAX_FILE_BYTES as u64 + 1)).starts_with("data: "));
    let most = MAX_FILES_BYTES / MAX_FILE_BYTES as u64;
    for number in 0..most {
        leader.done(create(&format!("s{number}"), MAX_FILE_BYTES as u64));
    }
    assert!(problem(&mut leader, create("last", MAX_FILE_BYTES as u64)).contains("remove unused ones"));
    let labels = [("a".into(), "b".repeat(MAX_FILE_LABELS_BYTES))].into();
    let labelled = add(StoredFile { labels, ..stored_file(FileKind::Secret, "labelled") });
    assert!(problem(&mut leader, labelled).starts_with("labels: "));
}

#[test]
fn the_encryption_key_is_set_once_and_all_rows_are_loaded_again() {
    let mut leader = Leader::new();
    let key = |text: &str| Action::ChangeFiles(FileChange::SetKey { key: Secret::new(text.into()) });
    leader.done(key("first"));
    assert!(matches!(leader.refused(key("second")), Refusal::Impossible { .. }));
    leader.done(create("db", 9));
    let loaded = reloaded(&leader.state);
    assert_eq!(loaded.key_ring().map(|keys| keys.key.expose()), Some("first"));
    assert_eq!(loaded.files(FileKind::Secret).map(|file| file.name.as_str()).collect::<Vec<_>>(), ["db"]);
    assert_eq!(loaded.files(FileKind::Config).count(), 0);
}

#[test]
fn a_rotation_keeps_each_key_until_no_file_needs_it() {
    let (mut leader, secret) = (Leader::new(), |text: &str| Secret::new(text.into()));
    let rotate = |previous| {
        Action::ChangeFiles(FileChange::RotateKey {
            keys: KeyRing { key: secret("new"), generation: 1, previous, autolock: false },
        })
    };
    leader.done(Action::ChangeFiles(FileChange::SetKey { key: secret("old") }));
    leader.done(create("a", 1));
    leader.done(create("b", 1));
    leader.refused(rotate(Vec::new()));
    leader.done(rotate(vec![(0, secret("old"))]));
    leader.refused(rotate(vec![(0, secret("old"))]));
    leader.refused(create("late", 1));

    let files: Vec<_> =
        leader.state.all_files().map(|file| StoredFile { key_generation: 1, ..(**file).clone() }).collect();
    leader.done(remove("a", false));
    for file in files {
        assert!(leader.state.key_ring().and_then(|keys| keys.get(0)).is_some());
        leader.done(Action::ChangeFiles(FileChange::Reencrypt { file: Box::new(file) }));
    }
    assert_eq!(leader.state.key_ring().and_then(|keys| keys.get(0)), None);
    assert_eq!(leader.state.all_files().count(), 1, "a removed file does not return");
}
