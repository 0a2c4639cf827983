//! `stats` and `top` of the containers of tasks, which their workers answer.

use futures::{StreamExt, stream};
use goat_core::model::Task;
use goat_proto::operations::WorkerOperation;
use goat_proto::released::{collect, input_channel};
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::{ExecInput, ExecStart, GetUsageRequest, ListProcessesRequest, TaskUsage};
use goat_system::clock;
use http::StatusCode;
use prost::Message;
use serde_json::{Value, json};
use tonic::Status;

use super::request::Call;
use super::response::{self, JSON, NS_PER_MS, Reply, time};
use super::{Backend, WAIT_TIMEOUT, exec, tasks};
use crate::api::MAX_REFERENCE_BYTES;
use crate::api::exec::admission;
use crate::rpc::check_size;

/// Largest result of a worker. It fits the 4,096 processes that a container may have by default.
const MAX_RESULT_BYTES: usize = 2 << 20;

/// Returns the output of an operation on a task's worker.
async fn operate(backend: &Backend, start: ExecStart) -> Result<Vec<u8>, Status> {
    let (sender, rest) = input_channel();
    let inputs = stream::iter([ExecInput { input: Some(Input::Start(start)) }]).chain(rest);
    let result = async {
        let outputs = exec::open_stream(backend, inputs).await?;
        collect(sender.exchange(stream::empty(), outputs), MAX_RESULT_BYTES).await
    };
    let late = |_| Status::deadline_exceeded(format!("the task's worker did not answer within {WAIT_TIMEOUT:?}"));
    tokio::time::timeout(WAIT_TIMEOUT, result).await.map_err(late)?
}

pub(super) async fn top(call: Call) -> Reply {
    let arguments = call.text("ps_args");
    check_size("ps_args", arguments.len(), MAX_REFERENCE_BYTES)?;
    let (_permit, task) = (call.backend.reserve_stream(call.client())?, exec::running_task(&call).await?);
    let request = ListProcessesRequest { task: task.id.to_string(), ps_arguments: arguments.into() };
    let mut start = ExecStart::from(WorkerOperation::from(request));
    admission::admit(&call.backend.local_group()?, &mut start).await?;
    let list = operate(&call.backend, start).await?;
    Ok(response::bytes(StatusCode::OK, JSON, list))
}

/// Takes a second, over which the worker averages the use of CPUs.
async fn measure(backend: &Backend, task: &Task) -> Result<Value, Status> {
    let operation = WorkerOperation::from(GetUsageRequest { task: task.id.to_string() });
    let usage = TaskUsage::decode(&operate(backend, operation.into()).await?[..]);
    let usage = usage.map_err(|error| Status::internal(format!("the worker's answer is invalid: {error}")))?;
    let group = backend.local_group()?;
    let state = group.view().read();
    let node = task.node.and_then(|id| state.node(id)).map(|node| node.inventory.total).unwrap_or_default();
    let limit = state.spec_of(task).map(|spec| spec.limits.memory_bytes).filter(|bytes| *bytes > 0);
    let (now_ms, cpus) = (clock::now_ms(), node.cpu_millis.div_ceil(1_000).max(1));
    let age_ms = now_ms.saturating_sub(task.created_at_ms).max(1_000);
    let mut sample = describe(&usage, cpus, age_ms, limit.unwrap_or(node.memory_bytes));
    sample["id"] = json!(task.container_id);
    sample["name"] = json!(state.service(task.service).map(|row| format!("/{}", tasks::name_of(&state, row, task))));
    (sample["preread"], sample["read"]) = (json!(time(now_ms.saturating_sub(1_000))), json!(time(now_ms)));
    Ok(sample)
}

/// Clients divide the differences of the task's and the system's CPU time between two readings. The earlier reading is derived from
/// the worker's average, and the system's time counts from the task's creation.
fn describe(usage: &TaskUsage, cpus: u64, age_ms: u64, memory_limit: u64) -> Value {
    let reading = |used_ns: u64, at_ms: u64| {
        let system_ns = at_ms.saturating_mul(NS_PER_MS).saturating_mul(cpus);
        json!({ "cpu_usage": { "total_usage": used_ns }, "system_cpu_usage": system_ns, "online_cpus": cpus })
    };
    let earlier_ns = usage.cpu_ns.saturating_sub(usage.cpu_millis.saturating_mul(NS_PER_MS));
    let disks = [("read", usage.read_bytes), ("write", usage.written_bytes)];
    json!({
        "cpu_stats": reading(usage.cpu_ns, age_ms),
        "precpu_stats": reading(earlier_ns, age_ms - 1_000),
        "memory_stats": { "usage": usage.memory_bytes, "limit": memory_limit, "stats": {} },
        "pids_stats": { "current": usage.threads },
        "blkio_stats": { "io_service_bytes_recursive": disks.map(|(op, bytes)| json!({ "op": op, "value": bytes })) },
        "networks": { "eth0": { "rx_bytes": usage.received_bytes, "tx_bytes": usage.sent_bytes } },
    })
}

/// A stream ends with its task. It skips the samples that fail, such as those during an election.
pub(super) async fn stats(call: Call) -> Reply {
    let (permit, task) = (call.backend.reserve_stream(call.client())?, exec::running_task(&call).await?);
    let first = measure(&call.backend, &task).await?;
    if !call.text("stream").is_empty() && !call.flag("stream") {
        return response::ok(&first);
    }
    let group = call.backend.local_group()?;
    response::streamed(JSON, |body| async move {
        let (_permit, mut turns) = (permit, tokio::time::interval(std::time::Duration::from_secs(1)));
        turns.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        body.send(format!("{first}\n")).await;
        while group.view().read().task(task.id).is_some_and(|task| !task.state.is_terminal()) {
            turns.tick().await;
            if let Ok(sample) = measure(&call.backend, &task).await {
                body.send(format!("{sample}\n")).await;
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_formula_of_docker_gives_the_measured_share_of_a_cpu() {
        let usage = TaskUsage { cpu_ns: 9_000_000_000, cpu_millis: 1_500, ..Default::default() };
        let sample = describe(&usage, 64, 365 * 86_400_000, 0);
        let growth = |path| {
            let [before, after] = ["precpu_stats", "cpu_stats"].map(|key| sample[key].pointer(path)?.as_u64());
            after.expect(path) - before.expect(path)
        };
        assert_eq!(growth("/cpu_usage/total_usage") * 64 * 100 / growth("/system_cpu_usage"), 150);
    }
}
