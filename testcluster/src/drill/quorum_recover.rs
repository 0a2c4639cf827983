//! Permanently loses a majority of the managers, recovers the remaining one as a single-member cluster, and joins new
//! managers.

use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;

/// Additional replicas with which the recovered cluster is tested.
const EXTRA_REPLICAS: u32 = 2;

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let (survivor, lost) = lose_quorum(ctx).await?;
    let killed = ctx.timeline.started_at();
    ctx.control().kill(&survivor, false).await?;
    let began = Instant::now();
    ctx.control().recover(&survivor).await?;
    ctx.timeline.record(format!("{survivor} was recovered"));
    let recovered_ms = began.elapsed().as_secs_f64() * 1e3;
    ctx.control().start(&survivor).await?;
    let accepted = ctx.wait_for_accepted_write(began).await?;
    ctx.timeline.record(format!("{survivor} is the leader of a single-member cluster"));
    let outage_ms = killed.elapsed().as_secs_f64() * 1e3;
    for name in &lost {
        ctx.control().join(name).await?;
        ctx.timeline.record(format!("{name} joins again"));
    }
    check_scaling(ctx).await?;
    ctx.wait_until_healthy().await?;
    ctx.term = ctx.client().status().await?.term;
    let whole_ms = began.elapsed().as_secs_f64() * 1e3;
    Ok(vec![
        ("recovery command", recovered_ms),
        ("recovery start to next accepted write", accepted),
        ("loss to next accepted write", outage_ms),
        ("recovery start to healthy, three managers", whole_ms),
    ])
}

/// Kills the leader, so that both remaining managers have all writes acknowledged from then on, and then one of those.
/// Returns the remaining manager and the lost ones.
async fn lose_quorum(ctx: &mut DrillContext) -> Result<(String, Vec<String>), Error> {
    let before = ctx.client().status().await?;
    let killed = Instant::now();
    ctx.control().kill(&before.leader, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {}, permanently", before.leader));
    ctx.wait_for_accepted_write(killed).await?;
    let mut others = ctx.managers();
    others.retain(|name| *name != before.leader);
    let [survivor, second] = <[String; 2]>::try_from(others)
        .map_err(|others| Error::usage(format!("this drill requires three managers, but {} are left", others.len())))?;
    ctx.exemptions.may_fail_requests = true;
    ctx.exemptions.may_stop.push(OnDisconnect::Stop);
    let killed = ctx.restart_clock();
    ctx.control().kill(&second, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {second}, permanently: no quorum"));
    Ok((survivor, vec![before.leader, second]))
}

/// Scales a service up and down again.
async fn check_scaling(ctx: &mut DrillContext) -> Result<(), Error> {
    let name = ctx.service(OnDisconnect::Keep).to_owned();
    let services = ctx.client().services().await?;
    let service = services.iter().find(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name));
    let replicas = service.map_or(0, |service| service.replicas_desired);
    let began_ms = goat_system::clock::now_ms();
    for wanted in [replicas + EXTRA_REPLICAS, replicas] {
        ctx.client().scale_service(&name, wanted).await?;
        ctx.wait_until_healthy().await?;
        ctx.timeline.record(format!("{name} has {wanted} tasks"));
    }
    ctx.exemptions.added_replicas = Some((EXTRA_REPLICAS as usize, began_ms..goat_system::clock::now_ms()));
    Ok(())
}
