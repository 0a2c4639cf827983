//! Finds a sent config file that turns on the append-only file of a running Redis. The next task would start empty, and overwrite the dump.

use std::io::Read;
use std::path::Path;

use flate2::read::GzDecoder;
use goat_core::model::{ServiceSpec, redis, volume};
use goat_core::service_restore::CurrentService;

use super::findings::Findings;
use super::sent_files::fetch_archive;
use crate::client::Client;
use crate::cmd::data_directory::Setting;
use crate::cmd::file::version;
use crate::compose::Stack;
use crate::compose::plan::current_spec;

pub(super) async fn check(client: &Client, stack: &Stack, current: &[CurrentService], findings: &mut Findings) {
    for spec in stack.services.iter().map(|it| &it.spec).filter(|spec| redis::reads_log(spec).is_none()) {
        let Some(path) = redis::config_file(spec) else { continue };
        let Some(before) = current_spec(current, &spec.name).filter(|it| volume::has_exclusive_data(it)) else {
            continue;
        };
        if sent_text(stack, spec, path).is_some_and(|text| turns_on_log(&text))
            && has_log(client, before).await == Some(false)
        {
            findings.refuse(
                format!(
                    "{path} of {} gets `appendonly yes`, with which Redis ignores its dump.rdb, and starts empty",
                    spec.name
                ),
                Setting::RedisLog.remedy().into(),
            );
        }
    }
}

/// `None` if no running task shows its config file.
async fn has_log(client: &Client, spec: &ServiceSpec) -> Option<bool> {
    let (None, Some(path)) = (redis::reads_log(spec), redis::config_file(spec)) else {
        return Some(redis::has_log(spec));
    };
    let archive = fetch_archive(client, &spec.name, path).await?;
    Some(turns_on_log(&entry_text(&archive[..], |_| true)?))
}

/// Returns the content that the stack gives a path of a service.
fn sent_text(stack: &Stack, spec: &ServiceSpec, path: &str) -> Option<String> {
    let above = spec.files.iter().filter_map(|file| Some((file, Path::new(path).strip_prefix(&file.target).ok()?)));
    let (used, rest) = above.min_by_key(|(_, rest)| rest.as_os_str().len())?;
    let data =
        &stack.files.iter().find(|file| file.kind == used.kind && version(&used.name, &file.name).is_some())?.data;
    if !used.is_archive {
        return Some(String::from_utf8_lossy(data).into_owned());
    }
    entry_text(GzDecoder::new(&data[..]), |entry| {
        rest.as_os_str().is_empty() || entry.strip_prefix(".").unwrap_or(entry) == rest
    })
}

/// Returns the first wanted file of a tar archive.
fn entry_text(archive: impl Read, is_wanted: impl Fn(&Path) -> bool) -> Option<String> {
    let mut archive = tar::Archive::new(archive);
    let mut files = archive.entries().ok()?.flatten().filter(|entry| entry.header().entry_type().is_file());
    let mut content = Vec::new();
    files.find(|entry| entry.path().is_ok_and(|path| is_wanted(&path)))?.read_to_end(&mut content).ok()?;
    Some(String::from_utf8_lossy(&content).into_owned())
}

/// The last line with the setting counts.
fn turns_on_log(config: &str) -> bool {
    let mut settings = config.lines().rev().filter_map(|line| line.trim().split_once(char::is_whitespace));
    let value = settings.find(|(key, _)| key.eq_ignore_ascii_case("appendonly")).map(|(_, value)| value);
    value.is_some_and(|value| value.trim().trim_matches(['"', '\'']).eq_ignore_ascii_case("yes"))
}
