//! Tests of the time at which elections are due.

use super::*;

const TIMING: ElectionTiming = ElectionTiming { shortest_ms: 300, lease_ms: 700, spread_ms: 200 };
const FIRST: Turn = Turn { position: 0, candidates: 2, election_ms: 20 };
const SECOND: Turn = Turn { position: 1, ..FIRST };

fn contact() -> LeaderContact {
    LeaderContact::new(TIMING)
}

fn vote(term: u64) -> LeaderVote {
    LeaderVote::new_committed(term, 1)
}

fn receives(contact: &LeaderContact, term: u64, from_ms: u64, every_ms: u64, count: u64) -> u64 {
    for message in 0..count {
        contact.record(vote(term), from_ms + message * every_ms);
    }
    from_ms + count.saturating_sub(1) * every_ms
}

fn patience(contact: &LeaderContact, random: f64) -> u64 {
    patience_ms(&contact.inner.lock(), TIMING, random)
}

#[test]
fn a_new_leader_may_be_silent_for_its_whole_lease() {
    let contact = contact();
    receives(&contact, 1, 1_000, 100, 50);
    assert_eq!([patience(&contact, 0.0), patience(&contact, 1.0)], [720, 920]);
}

#[test]
fn a_leader_with_regular_messages_is_replaced_sooner() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 400);
    assert_eq!([patience(&contact, 0.0), patience(&contact, 1.0)], [320, 405]);
    let at_ms = receives(&contact, 1, at_ms + 160, 100, 5);
    assert_eq!(patience(&contact, 0.0), 520, "3 x 160 ms, rounded up");
    receives(&contact, 2, at_ms + 100, 100, 5);
    assert_eq!(patience(&contact, 0.0), 720, "the next leader's messages are not known yet");
}

#[test]
fn recent_gaps_between_messages_delay_the_election() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 5);
    let at_ms = receives(&contact, 1, at_ms + 850, 100, 5);
    assert_eq!(patience(&contact, 0.0), 1_720);
    let at_ms = receives(&contact, 1, at_ms + 5_000, 100, 5);
    assert_eq!(patience(&contact, 0.0), 3_020, "and never longer than that");
    receives(&contact, 1, at_ms + 100, 100, 700);
    assert_eq!(patience(&contact, 0.0), 320);
}

#[test]
fn the_silence_before_an_election_is_not_recorded_as_a_gap() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 5);
    contact.begin_attempt();
    let at_ms = receives(&contact, 1, at_ms + 2_000, 100, 5);
    receives(&contact, 2, at_ms + 2_000, 100, 5);
    assert_eq!(patience(&contact, 0.0), 720);
}

#[test]
fn failed_election_attempts_back_off() {
    let contact = contact();
    let mut waits = Vec::new();
    for _ in 0..5 {
        contact.begin_attempt();
        waits.push(patience(&contact, 0.5));
    }
    assert_eq!(waits, [525, 875, 1_575, 2_175, 2_175]);
    // Candidates that have collided often must not retry at the same time again.
    assert_eq!([0.0, 1.0].map(|random| patience(&contact, random)), [350, 4_000]);
    contact.record(vote(1), 10_000);
    assert_eq!(patience(&contact, 0.0), 720);
}

#[test]
fn a_manager_with_a_shorter_log_lets_others_start_the_next_election() {
    let contact = contact();
    contact.begin_attempt();
    contact.record_longer_log();
    assert_eq!(patience(&contact, 0.0), 350 + 1_400);
    contact.begin_attempt();
    assert_eq!(patience(&contact, 0.0), 350);
}

/// A frozen leader answers a request for its vote when it continues, long after that election.
#[test]
fn a_message_of_a_leader_ends_the_wait_for_a_longer_log() {
    let contact = contact();
    contact.record_longer_log();
    receives(&contact, 2, 1_000, 100, 1);
    assert_eq!(patience(&contact, 0.0), 700 + HANDLING_MARGIN_MS);
}

#[test]
fn candidates_take_turns_after_the_leaders_process_has_ended() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 5);
    contact.record_process_end(vote(1), at_ms + 3);
    let due_ms = |turn| contact.election_due_ms(0, turn, 0.0) - at_ms - 3;
    assert_eq!([due_ms(FIRST), due_ms(SECOND)], [0, 20]);
    contact.begin_attempt();
    assert_eq!([due_ms(FIRST), due_ms(SECOND)], [40, 60]);
    contact.begin_attempt();
    contact.begin_attempt();
    assert!(due_ms(FIRST) >= 340, "without success, the silence decides");
}

#[test]
fn a_candidate_waits_for_its_first_turn_although_the_silence_runs_out_earlier() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 200);
    let distant = Turn { election_ms: 1_500, ..SECOND };
    assert_eq!(contact.election_due_ms(0, distant, 0.0), at_ms + 320);
    contact.record_process_end(vote(1), at_ms + 300);
    assert_eq!(contact.election_due_ms(0, distant, 0.0), at_ms + 1_800);
}

#[test]
fn the_second_of_two_candidates_does_not_wait_for_one_that_it_has_refused() {
    let contact = contact();
    let at_ms = receives(&contact, 1, 1_000, 100, 5);
    contact.record_shorter_candidate();
    contact.record_process_end(vote(1), at_ms);
    let due_ms = |turn| contact.election_due_ms(0, turn, 0.0) - at_ms;
    assert_eq!(due_ms(SECOND), 20, "a refusal under the living leader does not count");
    let turns = contact.turns();
    contact.record_shorter_candidate();
    assert!(turns.has_changed().expect("the sender exists"));
    assert_eq!(due_ms(SECOND), 0);
    assert_eq!(due_ms(Turn { candidates: 4, ..SECOND }), 20, "the first may win with the votes of others");
}

#[test]
fn a_late_message_of_an_ended_process_does_not_revive_it_but_another_leader_does() {
    let contact = contact();
    receives(&contact, 1, 1_000, 100, 5);
    contact.record_process_end(vote(1), 1_403);
    contact.record(vote(1), 1_405);
    assert!(!contact.is_leader_alive(1_405));
    contact.record(vote(2), 1_450);
    assert!(contact.is_leader_alive(1_450));
    contact.record_process_end(vote(1), 1_451);
    assert!(contact.is_leader_alive(1_452), "the end of an earlier leader is no news");
    assert!(contact.election_due_ms(0, FIRST, 0.0) >= 2_150);
}

#[test]
fn other_candidates_get_no_vote_while_the_leader_is_alive() {
    let contact = contact();
    assert!(!contact.is_leader_alive(1_000), "there was no leader yet");
    receives(&contact, 1, 1_000, 100, 1);
    assert!(contact.is_leader_alive(1_699));
    assert!(!contact.is_leader_alive(1_700));
    contact.record(vote(1), 2_000);
    contact.record_vote(2_001);
    assert!(!contact.is_leader_alive(2_002), "this manager has voted for another candidate");
}
