//! The baselines of containers: `docker run`, and direct use of Docker's API.

use std::collections::HashMap;
use std::process::Stdio;
use std::time::Duration;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters as query;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::Error;
use crate::client::request_id;
use crate::cluster::runtime::{docker, remove_container};
use crate::cluster::{echo, programs};

const RUN_TIMEOUT: Duration = Duration::from_secs(60);
/// Label of the containers created here, which distinguishes them from tasks.
const LABEL: &str = "io.goat.testcluster.bench";

/// Returns the duration of `docker run -d` of echo in seconds. The container is removed.
pub(super) async fn docker_run() -> Result<f64, Error> {
    let name = format!("goat-bench-{}", request_id());
    let started = Instant::now();
    let run = tokio::process::Command::from(programs::command("docker"))
        .args(["run", "-d", "--name", &name, "--label", LABEL, echo::image()])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(RUN_TIMEOUT, run).await;
    let took = started.elapsed().as_secs_f64();
    let removed = remove_container(&docker()?, &name).await;
    let output = output
        .map_err(|_| Error::failed(format!("docker run did not complete within {} s", RUN_TIMEOUT.as_secs())))?
        .map_err(|error| Error::failed(format!("cannot run docker for the baseline: {error}")))?;
    programs::stdout_of("docker run", &output)?;
    removed.map_err(Error::docker("remove a container"))?;
    Ok(took)
}

/// Measures the rate at which `count` containers of echo are created and started through the API, `concurrency` at a
/// time. The containers are removed.
pub(super) async fn containers_per_second(count: usize, concurrency: usize) -> Result<f64, Error> {
    let client = docker()?;
    let run = request_id();
    let started = Instant::now();
    let made: Result<Vec<()>, Error> = stream::iter(0..count)
        .map(|number| start_container(&client, format!("goat-bench-{run}-{number}")))
        .buffer_unordered(concurrency)
        .try_collect()
        .await;
    let took = started.elapsed().as_secs_f64();
    let names = (0..count).map(|number| format!("goat-bench-{run}-{number}"));
    // A container may not have been created.
    let remove = async |name: String| drop(remove_container(&client, &name).await);
    stream::iter(names).for_each_concurrent(concurrency, &remove).await;
    made?;
    Ok(count as f64 / took)
}

async fn start_container(client: &bollard::Docker, name: String) -> Result<(), Error> {
    let body = ContainerCreateBody {
        image: Some(echo::image().to_owned()),
        labels: Some(HashMap::from([(LABEL.to_owned(), String::new())])),
        ..ContainerCreateBody::default()
    };
    let options = query::CreateContainerOptionsBuilder::default().name(&name).build();
    let created = client.create_container(Some(options), body).await.map_err(Error::docker("create a container"))?;
    client
        .start_container(&created.id, None::<query::StartContainerOptions>)
        .await
        .map(drop)
        .map_err(Error::docker("start a container"))
}

/// Returns the seconds from killing a container through the API until a replacement is running, which is created as
/// soon as Docker reports the exit of the first. This is the fastest possible restart without an orchestrator.
pub(super) async fn restart_through_api(settle: Duration) -> Result<f64, Error> {
    let client = docker()?;
    let names = [format!("goat-bench-{}", request_id()), format!("goat-bench-{}", request_id())];
    let result = async {
        start_container(&client, names[0].clone()).await?;
        tokio::time::sleep(settle).await;
        let filters = HashMap::from([("event", vec!["die".to_owned()]), ("container", vec![names[0].clone()])]);
        let options = query::EventsOptionsBuilder::default().filters(&filters).build();
        let mut events = Box::pin(client.events(Some(options)));
        let kill = query::KillContainerOptionsBuilder::default().signal("SIGKILL").build();
        let started = Instant::now();
        let killed = client.kill_container(&names[0], Some(kill));
        let again = async {
            match tokio::time::timeout(RUN_TIMEOUT, events.next()).await {
                Ok(Some(Ok(_))) => start_container(&client, names[1].clone()).await,
                _ => Err(Error::failed("Docker did not report the exit of a container")),
            }
        };
        // The kill request returns late. GOAT does not wait for it either.
        let (killed, again) = tokio::join!(killed, async { again.await.map(|()| started.elapsed().as_secs_f64()) });
        killed.map_err(Error::docker("kill a container"))?;
        again
    };
    let result = result.await;
    for name in &names {
        // The container may not have been created.
        let _ = remove_container(&client, name).await;
    }
    result
}
