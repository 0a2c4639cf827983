//! Turns the bytes that a worker returns into the messages of an operation's response.

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use prost::Message;
use serde_json::Value;
use tonic::Status;

use super::exchange::Output;
use crate::v1;

/// Largest output that becomes one message. Clients decode 4 MiB by default.
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// The response of an operation.
pub type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// A message of an operation's response.
pub trait Answer: Sized + Send + 'static {
    fn read(output: Output) -> Answers<Self>;
}

/// Returns the whole output. Fails if it is larger than `max_bytes`.
pub async fn collect(mut output: Output, max_bytes: usize) -> Result<Vec<u8>, Status> {
    let mut all = Vec::new();
    while let Some(part) = output.try_next().await? {
        if all.len() + part.len() > max_bytes {
            return Err(Status::out_of_range(format!("the worker's answer is over the limit of {max_bytes} bytes")));
        }
        all.extend_from_slice(&part);
    }
    Ok(all)
}

/// Returns one message for the whole output.
fn whole<T: Send + 'static>(output: Output, parse: fn(&[u8]) -> Result<T, String>) -> Answers<T> {
    let answer = async move {
        let bytes = collect(output, MAX_ANSWER_BYTES).await?;
        parse(&bytes).map_err(|error| Status::internal(format!("the worker's answer is invalid: {error}")))
    };
    stream::once(answer).boxed()
}

/// Returns a message for each part of the output.
fn parts<T: Send + 'static>(output: Output, message: fn(Bytes) -> T) -> Answers<T> {
    output.map_ok(message).boxed()
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, String> {
    T::decode(bytes).map_err(|error| error.to_string())
}

/// The output has a name in each line.
fn parse_names(bytes: &[u8]) -> Result<v1::VolumeNames, String> {
    let text = str::from_utf8(bytes).map_err(|error| error.to_string())?;
    Ok(v1::VolumeNames { volumes: text.lines().map(str::to_owned).collect() })
}

/// The output is JSON with the fields `Titles` and `Processes`, as in Docker's API.
fn parse_processes(bytes: &[u8]) -> Result<v1::ProcessList, String> {
    let list: Value = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    let texts = |list: &Value| -> Vec<String> {
        list.as_array().into_iter().flatten().map(|text| text.as_str().unwrap_or_default().to_owned()).collect()
    };
    let rows = list["Processes"].as_array().into_iter().flatten();
    let processes = rows.map(|row| v1::ProcessRow { values: texts(row) }).collect();
    Ok(v1::ProcessList { titles: texts(&list["Titles"]), processes })
}

macro_rules! answers {
    ($($message:ident: $read:ident($convert:expr);)+) => {$(
        impl Answer for v1::$message {
            fn read(output: Output) -> Answers<Self> {
                $read(output, $convert)
            }
        }
    )+};
}

answers! {
    TaskUsage: whole(decode);
    NetworkTrace: whole(decode);
    LogServerCheck: whole(decode);
    BackupList: whole(decode);
    VolumeSizes: whole(decode);
    OperationDone: whole(decode);
    VolumeNames: whole(parse_names);
    ProcessList: whole(parse_processes);
    ArchivePart: parts(|data| v1::ArchivePart { data });
    NetworkStatePart: parts(|text| v1::NetworkStatePart { text });
    MissingChunks: parts(|hashes| v1::MissingChunks { hashes });
}
