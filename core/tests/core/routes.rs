//! Routes: their admission, the site table during updates and rollbacks, and the orders of their certificates.

use goat_core::codec::{SAFETY_FORMAT, Versioned};
use goat_core::endpoints::{Entry, table_of};
use goat_core::model::certificate::{
    CertificateChange, Challenge, IssuedCertificate, Order, OrderFailure, certificate_key, order_key,
};
use goat_core::model::docker_names::STACK_LABEL;
use goat_core::model::node::FORMAT_LABEL;
use goat_core::model::route::{DEFAULT_ACME_DIRECTORY, RouteSettingsChange};
use goat_core::model::{FileKind, NodeId, ServiceFile, ServiceId, ServiceSpec, StoredFile, TaskId, Version};
use goat_core::routes::certificate_orders::{FailureKind, next_failure, plan_orders};
use goat_core::routes::sites::{CertificateIndex, routes_by_host};
use goat_core::state::SettingsChange;
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, WEB, plain_spec, secret_file, stored_file, tcp};

const HOST: &str = "a.example";
const DAY_MS: u64 = 24 * 3_600_000;

fn routed(name: &str, routes: &[&str]) -> ServiceSpec {
    let mut spec = plain_spec(name, 2);
    set_routes(&mut spec, routes);
    spec
}

fn set_routes(spec: &mut ServiceSpec, routes: &[&str]) {
    spec.routing.routes = routes.iter().map(|text| text.parse().expect("a route")).collect();
}

fn in_stack(stack: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.labels.insert(STACK_LABEL.into(), stack.into());
    spec
}

fn cluster(spec: ServiceSpec) -> Leader {
    let mut leader = Leader::new();
    leader.register(crate::networks::worker(1).labelled(FORMAT_LABEL, &SAFETY_FORMAT.to_string()));
    leader.start(1, spec);
    leader
}

pub fn settings(change: RouteSettingsChange) -> Action {
    Action::ChangeSettings(SettingsChange { routes: Some(Box::new(change)), ..SettingsChange::default() })
}

pub fn with_acme() -> Leader {
    let mut leader = cluster(routed("web", &["a.example=80", "http://plain.example=80"]));
    leader.done(settings(RouteSettingsChange { acme_email: Some("ops@example.org".into()), ..Default::default() }));
    leader
}

fn refusal(leader: &mut Leader, spec: ServiceSpec) -> String {
    leader.refused(Action::create_service(ServiceId::from_bits(9), spec)).to_string()
}

/// Returns each route with the ports of its ready tasks, as a node finds them.
fn served(leader: &Leader) -> Vec<String> {
    let table = table_of(&leader.state, NodeId::from_bits(1));
    let mut lines = Vec::new();
    for (host, routes) in routes_by_host(&leader.state) {
        for route in routes {
            let port = |entry: &Entry| match entry {
                Entry::Endpoint(found) if found.is_ready && found.service == route.service => {
                    route.ports.iter().find(|(version, _)| *version == found.routed_version).map(|(_, port)| *port)
                }
                _ => None,
            };
            lines.push(format!(
                "{host}{} {} {:?}",
                route.path,
                route.service,
                Vec::from_iter(table.values().filter_map(port))
            ));
        }
    }
    lines
}

fn tasks(leader: &Leader) -> Vec<TaskId> {
    (1..=2).map(|slot| leader.newest(WEB, slot).id).collect()
}

#[test]
fn invalid_routes_are_refused_with_a_remedy() {
    let mut leader = cluster(routed("web", &["HTTPS.Example./api/=80"]));
    assert_eq!(served(&leader), ["https.example/api web [80, 80]"]);
    assert_eq!(leader.state.service(WEB).map(|service| service.spec.format()), Some(SAFETY_FORMAT));
    for (route, expected) in [
        ("*.example=80", "without a wildcard"),
        ("a.example:443=80", "write the port of the tasks after ="),
        ("bücher.example=80", "xn--"),
        ("192.0.2.1=80", "is not a host"),
        ("a..example=80", "is not a host"),
        ("a.example/a/../b=80", "is not a path prefix"),
        ("a.example/api/*=80", "is not a path prefix"),
        ("a.example=0", "is 0"),
    ] {
        let text = refusal(&mut leader, routed("x", &[route]));
        assert!(text.contains(expected), "{route}: {text}");
    }
    assert!(refusal(&mut leader, routed("x", &["b.example=1", "http://b.example/=2"])).contains("named twice"));
}

#[test]
fn a_host_belongs_to_one_stack_and_the_ports_to_the_proxy() {
    let mut leader = cluster(in_stack("shop", routed("web", &["a.example=80"])));
    for spec in [routed("x", &["a.example/x=80"]), in_stack("other", routed("x", &["a.example/x=80"]))] {
        assert!(refusal(&mut leader, spec).contains("belongs to the service web of the stack shop"));
    }
    leader.service(2, routed("alone", &["b.example=80"]));
    assert!(refusal(&mut leader, routed("x", &["b.example=81"])).contains("leads to the service alone"));
    leader.service(3, routed("api", &["b.example/api=80"]));
    let publishing = ServiceSpec { ports: vec![tcp(443)], ..plain_spec("x", 1) };
    assert!(refusal(&mut leader, publishing.clone()).contains("uses port 443"));
    let https_port = |port| settings(RouteSettingsChange { https_port: Some(port), ..Default::default() });
    leader.done(https_port(8_443));
    leader.service(4, publishing.clone());
    assert!(leader.refused(https_port(443)).to_string().contains("the service x uses port 443"));
    assert!(refusal(&mut cluster(publishing), routed("y", &["a.example=80"])).contains("the service x uses port 443"));
}

#[test]
fn a_host_stays_with_its_stack_until_the_tasks_of_a_removed_service_have_ended() {
    let mut leader = cluster(in_stack("shop", routed("web", &["a.example=80"])));
    let rival = in_stack("other", routed("x", &["a.example=80"]));
    leader.done(Action::RemoveService { id: WEB });
    assert!(refusal(&mut leader, rival.clone()).contains("wait until its removal or update has finished"));
    leader.run_workers();
    leader.start(2, rival);
    assert_eq!(served(&leader), ["a.example x [80, 80]"]);
}

#[test]
fn a_route_moves_within_its_stack_to_the_newer_service() {
    let mut leader = cluster(in_stack("shop", routed("web", &["a.example=80"])));
    leader.advance_clock(1);
    leader.service(2, in_stack("shop", routed("next", &["a.example=81", "a.example/api=82"])));
    assert_eq!(served(&leader), ["a.example/api next []", "a.example next []", "a.example web [80, 80]"]);
}

#[test]
fn only_the_first_and_the_last_route_replace_tasks() {
    let mut leader = cluster(plain_spec("web", 2));
    for (routes, keeps_tasks) in
        [(&["a.example=80"][..], false), (&["a.example=80", "b.example=81"], true), (&[], false)]
    {
        let before = tasks(&leader);
        leader.update(WEB, |spec| set_routes(spec, routes));
        for _ in 0..4 {
            leader.run_workers();
            leader.advance_clock(10_000);
        }
        assert_eq!(tasks(&leader) == before, keeps_tasks, "{routes:?}");
        assert_eq!(served(&leader).iter().filter(|line| line.contains(", ")).count(), routes.len());
    }
}

#[test]
fn old_tasks_keep_their_port_and_a_rollback_restores_it() {
    let mut leader = cluster(routed("web", &["a.example=80"]));
    leader.update(WEB, |spec| {
        spec.image = "next:1".into();
        set_routes(spec, &["a.example=81"]);
    });
    assert_eq!(served(&leader), ["a.example web [80, 80]"]);
    leader.update(WEB, |spec| set_routes(spec, &["a.example=81", "b.example=81"]));
    leader.done(Action::RollBackService { id: WEB, to: None, note: Default::default() });
    leader.run_workers();
    assert_eq!(served(&leader), ["a.example web [80, 80]"]);
}

#[test]
fn a_rollback_keeps_a_host_that_was_added_on_its_own() {
    let mut leader = cluster(routed("web", &["a.example=80"]));
    leader.update(WEB, |spec| spec.image = "next:1".into());
    leader.update(WEB, |spec| set_routes(spec, &["a.example=80", "b.example=80"]));
    leader.done(Action::RollBackService { id: WEB, to: None, note: Default::default() });
    leader.run_workers();
    assert_eq!(served(&leader), ["a.example web [80, 80]", "b.example web [80, 80]"]);
}

pub fn key(name: String) -> Box<StoredFile> {
    Box::new(stored_file(FileKind::TlsKey, &name))
}

pub fn issued(host: &str, now_ms: u64, directory: Option<&str>) -> Box<IssuedCertificate> {
    Box::new(IssuedCertificate {
        chain: "chain".into(),
        hosts: vec![host.into()],
        issuer: "issuer".into(),
        not_before_ms: now_ms,
        not_after_ms: now_ms + 90 * DAY_MS,
        directory: directory.map(Into::into),
    })
}

fn version(leader: &Leader) -> Version {
    leader.state.certificate(HOST).map_or(Version(0), |row| row.version)
}

pub fn begin(seen_version: Version) -> Action {
    let challenge = Some(Challenge { token: "token".into(), answer: "answer".into() });
    let order = Order { directory: DEFAULT_ACME_DIRECTORY.into(), url: "url".into(), challenge };
    Action::ChangeCertificates(CertificateChange::BeginOrder {
        host: HOST.into(),
        seen_version,
        order,
        key: key(order_key(HOST)),
    })
}

fn due_after(leader: &Leader, ms: u64) -> Vec<String> {
    plan_orders(&leader.state, leader.state.clock_ms() + ms).due
}

#[test]
fn a_certificate_is_ordered_once_renewed_in_time_and_removed_after_its_end() {
    let mut leader = with_acme();
    assert_eq!(due_after(&leader, 0), [HOST]);
    leader.done(begin(Version(0)));
    assert!(
        matches!(leader.refused(begin(Version(0))), Refusal::Stale { .. }),
        "a second leader begins no second order"
    );
    let seen_version = version(&leader);
    let issued = issued(HOST, leader.state.clock_ms(), Some(DEFAULT_ACME_DIRECTORY));
    let complete =
        CertificateChange::CompleteOrder { host: HOST.into(), seen_version, issued, key: key(certificate_key(HOST)) };
    leader.done(Action::ChangeCertificates(complete));
    assert_eq!(leader.state.files(FileKind::TlsKey).count(), 1, "the order's key is gone");
    assert_eq!(leader.reload().hash(), leader.state.hash());
    assert_eq!((due_after(&leader, 59 * DAY_MS).len(), due_after(&leader, 60 * DAY_MS).len()), (0, 1));
    leader.done(settings(RouteSettingsChange { acme_directory: Some("https://other".into()), ..Default::default() }));
    assert_eq!(due_after(&leader, 0), [HOST], "a certificate of a staging authority is replaced");
    leader.update(WEB, |spec| set_routes(spec, &["http://a.example=80"]));
    let removals = |days| plan_orders(&leader.state, leader.state.clock_ms() + days * DAY_MS).removals;
    assert_eq!(removals(89), []);
    let removal = removals(91).pop().expect("it has expired");
    leader.done(Action::ChangeCertificates(removal));
    assert_eq!(leader.state.certificates().count() + leader.state.all_files().count(), 0);
}

#[test]
fn an_order_that_ends_late_does_not_replace_an_uploaded_certificate() {
    let mut leader = with_acme();
    leader.done(begin(Version(0)));
    let seen_version = version(&leader);
    let upload =
        CertificateChange::Upload { name: HOST.into(), issued: issued(HOST, 0, None), key: key(certificate_key(HOST)) };
    leader.done(Action::ChangeCertificates(upload));
    let issued = issued(HOST, 0, Some(DEFAULT_ACME_DIRECTORY));
    let complete =
        CertificateChange::CompleteOrder { host: HOST.into(), seen_version, issued, key: key(certificate_key(HOST)) };
    assert!(matches!(leader.refused(Action::ChangeCertificates(complete)), Refusal::Stale { .. }));
    assert!(leader.state.certificate(HOST).is_some_and(|row| row.is_uploaded()));
}

#[test]
fn failures_delay_an_order_until_a_retry_or_new_settings() {
    let retry = Action::ChangeCertificates(CertificateChange::Retry { host: HOST.into() });
    let other_email = settings(RouteSettingsChange { acme_email: Some("b@example.org".into()), ..Default::default() });
    for remedy in [retry, other_email] {
        let mut leader = with_acme();
        let failure =
            next_failure(None, FailureKind::Refused { retry_after_ms: DAY_MS }, "why", leader.state.clock_ms());
        let fail =
            CertificateChange::Fail { host: HOST.into(), seen_version: Version(0), failure, is_order_void: true };
        leader.done(Action::ChangeCertificates(fail));
        assert_eq!((due_after(&leader, DAY_MS - 1).len(), due_after(&leader, DAY_MS).len()), (0, 1));
        leader.done(remedy);
        assert_eq!(due_after(&leader, 0), [HOST]);
    }
    let kind = FailureKind::Refused { retry_after_ms: 0 };
    let next = |last: &OrderFailure| Some(next_failure(Some(last), kind, "", last.retry_at_ms));
    let failures = std::iter::successors(Some(next_failure(None, kind, "", 0)), next);
    assert_eq!(
        1 + failures.take_while(|failure| failure.retry_at_ms < 3_600_000).count(),
        5,
        "attempts in the first hour"
    );
    assert_eq!(next_failure(None, kind, &"é".repeat(5_000), 0).error.len(), 1_024);
}

#[test]
fn an_uploaded_wildcard_covers_one_label_and_no_task_gets_its_key() {
    let mut leader = with_acme();
    let name = "*.example".to_owned();
    let issued = issued("*.example", 0, None);
    leader.done(Action::ChangeCertificates(CertificateChange::Upload {
        key: key(certificate_key(&name)),
        name,
        issued,
    }));
    assert!(due_after(&leader, 0).is_empty());
    let index = CertificateIndex::new(&leader.state);
    assert_eq!([HOST, "b.a.example", "example"].map(|host| index.of(host).is_some()), [true, false, false]);
    let file = ServiceFile { kind: FileKind::TlsKey, target: "/key".into(), ..secret_file("account") };
    leader.done(Action::ChangeCertificates(CertificateChange::SetAccountKey { key: key("account".into()) }));
    assert!(refusal(&mut leader, ServiceSpec { files: vec![file], ..plain_spec("x", 1) }).starts_with("files"));
}
