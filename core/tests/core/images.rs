//! Pushed images: which nodes keep them, and when they go.

use goat_core::image_copies::{must_keep, plan_keepers, plan_report};
use goat_core::model::pushed_image::{UNUSED_FOR_MS, spec_digest};
use goat_core::model::{ImageChange, NodeId, PushedImage, ServiceId, ServiceSpec};
use goat_core::state::command::Action;

use crate::support::{Leader, Registration, plain_spec, roomy};

fn digest(digit: char) -> String {
    digit.to_string().repeat(64)
}

pub fn image(digit: char, tags: &[&str]) -> PushedImage {
    let (tags, source_id) = (tags.iter().map(|tag| (*tag).to_owned()).collect(), format!("sha256:{}", digest(digit)));
    PushedImage { digest: digest(digit), name: "app:1".into(), tags, source_id, ..Default::default() }
}

/// Returns a cluster whose agents have this version.
pub fn with_current_nodes(count: u64) -> Leader {
    let mut leader = Leader::new();
    for number in 1..=count {
        leader.register(Registration::current(number));
    }
    leader
}

fn change(leader: &mut Leader, change: Option<ImageChange>) {
    if let Some(change) = change {
        leader.done(Action::ChangeImages(change));
    }
}

fn row(leader: &Leader) -> PushedImage {
    leader.state.pushed_image(&digest('a')).expect("it exists").clone()
}

fn choose_keepers(leader: &mut Leader) {
    let planned = plan_keepers(&leader.state, &row(leader));
    change(leader, planned);
}

fn copy(leader: &mut Leader) {
    for node in row(leader).keepers {
        let planned = plan_report(&leader.state, node, &[digest('a')].into());
        change(leader, planned);
    }
}

/// Returns a cluster in which the keepers have the image `a`.
pub fn with_image(nodes: u64) -> Leader {
    let mut leader = with_current_nodes(nodes);
    change(&mut leader, Some(ImageChange::Add { image: Box::new(image('a', &["app:1"])) }));
    choose_keepers(&mut leader);
    copy(&mut leader);
    leader
}

fn running(digit: char) -> ServiceSpec {
    ServiceSpec { image: "app:1".into(), image_digest: Some(spec_digest(&digest(digit))), ..plain_spec("web", 1) }
}

#[test]
fn a_lost_copy_is_replaced_and_the_others_stay_meanwhile() {
    let mut leader = with_image(5);
    let before = row(&leader).holders;
    assert_eq!((before.len(), plan_keepers(&leader.state, &row(&leader))), (3, None));
    let lost = *before.first().expect("there are three");
    leader.lose(lost);
    choose_keepers(&mut leader);
    assert!(before.iter().all(|node| must_keep(&row(&leader), *node)));
    copy(&mut leader);
    let after = row(&leader);
    assert_eq!((after.keepers.len(), after.keepers.intersection(&before).count()), (3, 2));
    assert!(!must_keep(&after, lost));
    assert_eq!(leader.reload().pushed_image(&digest('a')), Some(&after));
}

#[test]
fn an_image_stays_as_long_as_a_tag_or_a_revision_has_it() {
    let mut leader = with_image(1);
    let refusal = leader.refused(Action::create_service(ServiceId::from_bits(1), running('b')));
    assert!(refusal.to_string().contains("goatctl image push app:1"), "{refusal}");
    let web = leader.start(1, running('a'));
    let refusal = leader.refused(Action::ChangeImages(ImageChange::Remove { reference: "app:1".into() }));
    assert!(refusal.to_string().contains("service web runs the image"), "{refusal}");
    for image in [image('b', &["app:1"]), image('c', &[])] {
        change(&mut leader, Some(ImageChange::Add { image: Box::new(image) }));
    }
    leader.update(web, |spec| spec.image_digest = running('b').image_digest);
    leader.run_workers();
    leader.advance_clock(UNUSED_FOR_MS);
    for digit in ['a', 'b', 'c'] {
        change(&mut leader, Some(ImageChange::Collect { digest: digest(digit) }));
    }
    assert_eq!(
        leader.state.pushed_images().map(|image| image.digest.clone()).collect::<Vec<_>>(),
        [digest('a'), digest('b')]
    );
}

#[test]
fn an_older_agent_gets_no_task_with_a_pushed_image() {
    let mut leader = with_image(1);
    leader.node(2, roomy());
    let web = leader.start(1, ServiceSpec { mode: goat_core::model::Mode::Replicated { replicas: 4 }, ..running('a') });
    assert_eq!((leader.nodes_of(web), leader.state.running(web)), ([NodeId::from_bits(1)].into(), 4));
}
