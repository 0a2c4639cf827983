//! The retention of backups, and the choice of one for a restore.

use goat_core::model::LifeId;
use goat_core::model::backup::{Retention, shrunk_text};
use goat_core::volumes::catalogue::{Catalogue, StoredBackup, Wanted};

const FIRST: LifeId = LifeId::from_bits(1);
const SECOND: LifeId = LifeId::from_bits(2);

/// Returns a backup of files, whose id is its time.
fn backup(time: &str, size_bytes: u64) -> StoredBackup {
    StoredBackup {
        id: time.into(),
        time: format!("{time}:00:00.5+02:00"),
        cluster: "own".into(),
        life: FIRST,
        is_dump: false,
        size_bytes: Some(size_bytes),
        is_confirmed: false,
        is_extra: false,
        is_doubtful: false,
        has_other_command: false,
        command_checksum: None,
    }
}

/// Returns the ids that stay after the last backup.
fn kept(backups: &[StoredBackup], retention: Retention) -> Vec<&str> {
    let catalogue = Catalogue(backups.to_vec());
    let expired = catalogue.expired(backups.last().expect("there is a new one"), retention);
    backups.iter().filter(|backup| !expired.contains(backup)).map(|backup| backup.id.as_str()).collect()
}

fn last(count: u32) -> Retention {
    Retention { last: count, ..Retention::default() }
}

fn chosen(backups: &[StoredBackup], id: &str, life: LifeId) -> Result<String, String> {
    let wanted = Wanted { volume: "data", id, cluster: "own", life: Some(life), is_dump: false };
    Catalogue(backups.to_vec()).choose(wanted).map(|backup| backup.id.clone())
}

#[test]
fn each_rule_keeps_the_newest_backup_of_its_periods() {
    // 2027-01-03 is the Sunday of the last week of 2026.
    let times = ["2026-11-30T03", "2026-12-27T03", "2026-12-31T03", "2027-01-03T03", "2027-01-04T03", "2027-01-04T15"];
    let backups = times.map(|time| backup(time, 100));
    let none = Retention::default();
    assert_eq!(kept(&backups, none), times);
    assert_eq!(kept(&backups, last(2)), times[4..]);
    assert_eq!(kept(&backups, Retention { daily: 2, ..none }), [times[3], times[5]]);
    assert_eq!(kept(&backups, Retention { weekly: 3, ..none }), [times[1], times[3], times[5]]);
    assert_eq!(kept(&backups, Retention { last: 2, monthly: 3, ..none }), [times[0], times[2], times[4], times[5]]);
}

#[test]
fn a_backup_displaces_none_of_another_life_or_cluster() {
    let of_first = backup("2027-01-01T01", 100);
    let foreign = StoredBackup { life: SECOND, cluster: "other".into(), ..backup("2027-01-01T02", 100) };
    let new = StoredBackup { life: SECOND, ..backup("2027-01-01T03", 100) };
    assert!(Catalogue(vec![of_first.clone()]).check_life("data", SECOND).is_err());
    let backups = [of_first, foreign, new];
    assert_eq!(kept(&backups, last(1)).len(), 3);
    assert_eq!(chosen(&backups, "", FIRST).as_deref(), Ok("2027-01-01T01"));
}

#[test]
fn a_life_that_returns_displaces_none_of_its_backups_from_before_another_one() {
    let between = StoredBackup { life: SECOND, ..backup("2027-01-01T02", 100) };
    let [before, returned, newest] = ["2027-01-01T01", "2027-01-01T03", "2027-01-01T04"].map(|time| backup(time, 100));
    assert_eq!(
        kept(&[before, between, returned, newest], last(1)),
        ["2027-01-01T01", "2027-01-01T02", "2027-01-01T04"]
    );
}

#[test]
fn small_backups_displace_none_and_are_restored_only_by_their_id() {
    let mut backups = vec![backup("2027-01-01T01", 100), backup("2027-01-01T02", 24), backup("2027-01-01T03", 24)];
    assert_eq!(kept(&backups, last(1)).len(), 3);
    assert!(chosen(&backups, "", FIRST).is_err_and(|text| text.ends_with("has 100 B; choose one with --backup")));
    assert_eq!(chosen(&backups, "2027-01-01T03", FIRST).as_deref(), Ok("2027-01-01T03"));
    backups.push(StoredBackup { is_confirmed: true, ..backup("2027-01-01T04", 24) });
    assert_eq!(kept(&backups, last(2)).len(), 4, "small ones take no place, and go with the good one before them");
    backups.push(backup("2027-01-01T05", 24));
    assert_eq!(kept(&backups, last(2)), ["2027-01-01T04", "2027-01-01T05"]);
}

#[test]
fn a_rehearsal_with_less_data_lowers_no_measure_of_the_first_cluster() {
    let full = backup("2027-01-01T01", 100);
    let rehearsed = StoredBackup { cluster: "other".into(), is_confirmed: true, ..backup("2027-01-01T02", 10) };
    let emptied = backup("2027-01-01T03", 10);
    assert_eq!(kept(&[full.clone(), rehearsed.clone(), emptied.clone()], last(1)).len(), 3);
    // A cluster that takes over begins with the last word of the one before it.
    let successor = StoredBackup { cluster: "third".into(), ..emptied };
    assert_eq!(Catalogue(vec![full, rehearsed, successor.clone()]).larger_before(&successor), None);
}

#[test]
fn the_warning_about_a_small_backup_has_only_sizes_that_explain_it() {
    assert!(shrunk_text("data", 10, 100).contains("has 10 B, and an earlier one 100 B"));
    assert!(shrunk_text("data", 500, 100).contains("follows one that is far smaller"));
}

#[test]
fn a_dump_is_not_compared_with_files() {
    let backups = [backup("2027-01-01T01", 1_000), StoredBackup { is_dump: true, ..backup("2027-01-01T02", 1) }];
    assert_eq!(Catalogue(backups.to_vec()).larger_before(&backups[1]), None);
}

#[test]
fn the_new_backup_stays_although_its_clock_is_behind() {
    let new = backup("2020-01-01T01", 100);
    let catalogue = Catalogue(vec![new.clone(), backup("2027-01-01T01", 100)]);
    assert_eq!(catalogue.expired(&new, last(1)), Vec::<&StoredBackup>::new());
}

#[test]
fn a_doubtful_dump_displaces_only_doubtful_ones() {
    for is_extra in [false, true] {
        let dump = |time, is_doubtful| StoredBackup { is_dump: true, is_extra, is_doubtful, ..backup(time, 100) };
        let mut backups = vec![dump("2027-01-01T03", false), dump("2027-01-02T03", true), dump("2027-01-03T03", true)];
        assert_eq!(kept(&backups, last(1)), ["2027-01-01T03", "2027-01-03T03"]);
        backups.push(dump("2027-01-04T03", false));
        assert_eq!(kept(&backups, last(1)), ["2027-01-04T03"]);
        assert_eq!(kept(&backups, last(2)), ["2027-01-01T03", "2027-01-03T03", "2027-01-04T03"]);
    }
}

#[test]
fn the_restore_of_a_doubtful_dump_names_the_last_sound_one() {
    let dump =
        |id: &str, size_bytes, is_doubtful| StoredBackup { is_dump: true, is_doubtful, ..backup(id, size_bytes) };
    let catalogue = Catalogue(vec![dump("sound", 100, false), dump("small", 1, false), dump("doubted", 100, true)]);
    assert_eq!(catalogue.doubt_about(&catalogue.0[0]), None);
    let warning = catalogue.doubt_about(&catalogue.0[2]).expect("it is doubtful");
    assert!(warning.starts_with("the dump doubted ") && warning.contains("`--backup sound`"), "{warning}");
}

#[test]
fn a_backup_by_hand_displaces_none_of_the_schedule() {
    let extra = |time| StoredBackup { is_extra: true, ..backup(time, 100) };
    let mut backups = vec![backup("2027-01-01T03", 100), extra("2027-01-01T10"), extra("2027-01-01T11")];
    let two_days = Retention { daily: 2, ..Retention::default() };
    assert_eq!(kept(&backups, two_days), ["2027-01-01T03", "2027-01-01T11"]);
    backups.push(backup("2027-01-02T03", 100));
    assert_eq!(kept(&backups, two_days), ["2027-01-01T03", "2027-01-01T11", "2027-01-02T03"]);
    backups.push(backup("2027-01-03T03", 100));
    assert_eq!(kept(&backups, two_days), ["2027-01-02T03", "2027-01-03T03"]);
}

#[test]
fn a_new_cluster_does_not_choose_between_two_that_have_saved_a_volume_in_turns() {
    let of = |cluster: &str, time| StoredBackup { cluster: cluster.into(), ..backup(time, 100) };
    let mut backups = vec![of("first", "2027-01-01T03"), of("second", "2027-01-02T03")];
    assert_eq!(chosen(&backups, "", SECOND).as_deref(), Ok("2027-01-02T03"));
    let wanted = Wanted { volume: "data", id: "", cluster: "own", life: None, is_dump: false };
    let remark = Catalogue(backups.clone()).remark_on(&backups[1], wanted);
    assert!(remark.is_some_and(|text| text.ends_with("of 2027-01-01T03:00")));

    backups.extend([of("first", "2027-01-03T03"), of("second", "2027-01-04T03")]);
    assert!(chosen(&backups, "", SECOND).is_err_and(|text| text.contains("one may be a rehearsal")));
    assert_eq!(chosen(&backups, "2027-01-03", SECOND).as_deref(), Ok("2027-01-03T03"));
}

#[test]
fn the_hint_at_another_cluster_names_no_small_backup() {
    let of = |cluster: &str, time, bytes| StoredBackup { cluster: cluster.into(), ..backup(time, bytes) };
    let backups = [
        of("first", "2027-01-01T03", 1 << 30),
        of("first", "2027-01-02T03", 100),
        of("second", "2027-01-03T03", 1 << 30),
    ];
    let wanted = Wanted { volume: "data", id: "", cluster: "own", life: None, is_dump: false };
    let remark = Catalogue(backups.to_vec()).remark_on(&backups[2], wanted).expect("there are two clusters");
    assert!(remark.ends_with("of 2027-01-01T03:00"), "{remark}");
}

#[test]
fn an_earlier_life_does_not_replace_one_with_a_later_backup_unasked() {
    let old = backup("2027-01-01T03", 100);
    let catalogue = Catalogue(vec![old.clone(), StoredBackup { life: SECOND, ..backup("2027-01-02T03", 100) }]);
    let wanted = Wanted { volume: "data", id: "", cluster: "own", life: Some(FIRST), is_dump: false };
    assert!(catalogue.check_is_not_superseded(&old, SECOND, wanted).is_err_and(|text| text.ends_with("--confirm`")));
    assert_eq!(catalogue.check_is_not_superseded(&old, SECOND, Wanted { id: "2027-01-01", ..wanted }), Ok(()));
    assert_eq!(catalogue.check_is_not_superseded(&old, FIRST, wanted), Ok(()));
}

#[test]
fn a_restore_skips_no_later_life_unless_a_rehearsal_has_saved_it() {
    let old = backup("2027-01-01T03", 100);
    let wanted = Wanted { volume: "data", id: "", cluster: "new", life: Some(FIRST), is_dump: false };
    for (cluster, life, is_refused) in [
        (&*old.cluster, SECOND, true),
        ("new", SECOND, true),
        ("rehearsal", SECOND, false),
        (&*old.cluster, LifeId::ADOPTED, false),
    ] {
        let later = StoredBackup { life, cluster: cluster.into(), ..backup("2027-01-02T03", 100) };
        let catalogue = Catalogue(vec![old.clone(), later]);
        assert_eq!(catalogue.check_skips_no_later_life(&old, wanted).is_err(), is_refused, "{cluster} {life}");
        assert_eq!(catalogue.check_skips_no_later_life(&old, Wanted { id: "2027-01-01", ..wanted }), Ok(()));
    }
}

#[test]
fn another_method_does_not_get_emptied_data_past_the_comparison() {
    let dump = |time, size_bytes| StoredBackup { is_dump: true, ..backup(time, size_bytes) };
    let files = ["2027-01-01T03", "2027-01-01T04"].map(|time| backup(time, 500));
    assert_eq!(
        kept(&[dump("2027-01-01T01", 100), files[0].clone(), files[1].clone()], last(1)),
        ["2027-01-01T01", "2027-01-01T04"]
    );
    let mut backups = [[dump("2027-01-01T01", 100), dump("2027-01-01T02", 1)], files].concat();
    assert_eq!(kept(&backups, last(1)).len(), 4);
    assert!(chosen(&backups, "", FIRST).is_err_and(|text| text.contains("follows one that is far smaller than")));
    backups.push(dump("2027-01-01T05", 100));
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T05"]);
}

#[test]
fn the_retention_makes_no_good_backup_small() {
    let confirmed = StoredBackup { is_confirmed: true, ..backup("2027-02-01T03", 10) };
    for link in [confirmed, backup("2027-02-01T03", 30)] {
        let backups = [backup("2027-01-31T03", 100), link, backup("2027-02-02T03", 10), backup("2027-02-03T03", 10)];
        let two_months = Retention { monthly: 2, ..Retention::default() };
        assert_eq!(kept(&backups, two_months), ["2027-01-31T03", "2027-02-01T03", "2027-02-03T03"]);
        assert_eq!(kept(&backups, last(1)), ["2027-02-03T03"]);
    }
}

#[test]
fn a_confirmed_dump_leaves_the_measure_of_files() {
    let dump = StoredBackup { is_dump: true, is_confirmed: true, ..backup("2027-01-02T03", 100) };
    let backups = [backup("2027-01-01T03", 1_000), dump, backup("2027-01-03T03", 10)];
    assert!(chosen(&backups, "", FIRST).is_err_and(|text| text.ends_with("choose one with --backup")));
}

#[test]
fn dumps_with_another_command_are_a_series_of_their_own() {
    let dump = |time, size_bytes| StoredBackup { is_dump: true, ..backup(time, size_bytes) };
    let other = |time| StoredBackup { has_other_command: true, ..dump(time, 1_000) };
    let mut backups = vec![dump("2027-01-01T01", 100), other("2027-01-01T02"), other("2027-01-01T03")];
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T01", "2027-01-01T03"]);
    assert!(chosen(&backups, "", FIRST).is_err_and(|text| text.ends_with("the last regular one")));
    backups.push(dump("2027-01-01T04", 100));
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T02", "2027-01-01T03", "2027-01-01T04"]);
    backups.extend([dump("2027-01-01T05", 1), other("2027-01-01T06")]);
    assert_eq!(Catalogue(backups.clone()).larger_to_report(&backups[5]), Some(&backups[3]));
}

#[test]
fn a_load_takes_the_dump_by_hand_once_the_schedule_saves_files() {
    let dump = |time| StoredBackup { is_dump: true, ..backup(time, 100) };
    let by_hand = StoredBackup { has_other_command: true, ..dump("2027-01-01T03") };
    let catalogue = Catalogue(vec![dump("2027-01-01T01"), backup("2027-01-01T02", 100), by_hand.clone()]);
    let wanted = Wanted { volume: "data", id: "", cluster: "own", life: Some(FIRST), is_dump: true };
    assert_eq!(catalogue.choose(wanted), Ok(&by_hand));
}

#[test]
fn a_dump_by_hand_displaces_none_of_another_command() {
    let dump =
        |time, sum| StoredBackup { is_dump: true, is_extra: true, command_checksum: Some(sum), ..backup(time, 100) };
    let backups = [dump("2027-01-01T01", 1), dump("2027-01-01T02", 2), dump("2027-01-01T03", 1)];
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T02", "2027-01-01T03"]);
    let wanted = Wanted { volume: "data", id: "", cluster: "own", life: Some(FIRST), is_dump: true };
    let remark = Catalogue(backups.to_vec()).remark_on(&backups[2], wanted);
    assert!(remark.is_some_and(|text| text.contains("another command")));

    let large = |time, sum| StoredBackup { size_bytes: Some(100 << 20), ..dump(time, sum) };
    let backups = [large("2027-01-01T01", 1), dump("2027-01-01T02", 2), large("2027-01-01T03", 1)];
    assert_eq!(Catalogue(backups.to_vec()).remark_on(&backups[2], wanted), None, "a small dump is no advice");
}

#[test]
fn the_last_scheduled_dump_of_another_command_stays_until_it_is_confirmed_and_each_one_by_hand() {
    let dump = |time, sum, is_extra| StoredBackup {
        is_dump: true,
        is_extra,
        command_checksum: Some(sum),
        ..backup(time, 100)
    };
    let mut backups = vec![
        dump("2027-01-01T01", 1, true),
        dump("2027-01-01T02", 2, false),
        dump("2027-01-01T03", 2, false),
        dump("2027-01-01T04", 3, false),
    ];
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T01", "2027-01-01T03", "2027-01-01T04"]);
    backups[3].is_confirmed = true;
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T01", "2027-01-01T04"]);
}

#[test]
fn a_little_growth_after_a_small_backup_displaces_no_good_one() {
    let mut backups = vec![backup("2027-01-01T01", 100), backup("2027-01-01T02", 20), backup("2027-01-01T03", 74)];
    assert_eq!(kept(&backups, last(1)).len(), 3);
    backups.push(backup("2027-01-01T04", 75));
    assert_eq!(kept(&backups, last(1)), ["2027-01-01T04"]);
}
