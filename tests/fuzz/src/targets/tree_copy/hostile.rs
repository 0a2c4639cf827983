//! A sender whose messages describe no real tree: paths that leave the target, links to the outside, and impossible numbers.
//!
//! Paths come from lists instead of the input's bytes: a receiver with a bug must not reach the machine's own files.

use std::io;

use bytes::Bytes;
use goat_proto::v1::file_part::Part;
use goat_proto::v1::{ExtendedAttribute, Extent, FileBlock, RangeEnd, TreeEntry};
use goat_tree_copy::{BLOCK_BYTES, Receiver, Writers};

use super::sandbox::Sandbox;
use super::script::Script;

const DIRECTORY: u32 = 0o040_000;
const FILE: u32 = 0o100_000;
const SYMLINK: u32 = 0o120_000;
const PIPE: u32 = 0o010_000;
const MAX_ENTRIES: usize = 5;
const MAX_BLOCKS: usize = 2;

/// Stands for the absolute path of the directory next to the target.
const OUTSIDE: &str = "OUTSIDE";
const VALID_PATHS: [&str; 3] = ["a", "b", "d"];
/// `a` may be a link.
const HOSTILE_PATHS: [&str; 16] = [
    "",
    ".",
    "..",
    "./a",
    "a/",
    "a\0",
    "a/file",
    "a/new",
    "d//a",
    "d/../b",
    "../new",
    "../outside/file",
    "../outside/new",
    "d/../../outside/file",
    "OUTSIDE/file",
    "OUTSIDE/new",
];
const LINK_TARGETS: [&str; 6] = ["../outside", "../outside/file", "OUTSIDE", "OUTSIDE/file", "..", "b"];
const NUMBERS: [u64; 8] = [0, 0, 1, 2, 1 << 40, i64::MAX as u64 / BLOCK_BYTES, i64::MAX as u64, u64::MAX];

/// Sends entries and parts until the receiver refuses one.
pub(super) fn pass(sandbox: &Sandbox, receiver: &mut Receiver, script: &mut Script<'_>) -> io::Result<()> {
    let mut entries = vec![TreeEntry { mode: DIRECTORY | 0o700, ..TreeEntry::default() }];
    entries.extend((0..script.up_to(MAX_ENTRIES)).map(|_| entry(sandbox, script)));
    let writers = script.pick(&[Writers::Running, Writers::Running, Writers::Stopped]);
    let mut pass = receiver.prepare(entries, writers)?;
    let surplus = usize::from(script.one_in(16));
    let ranges = pass.ranges().len() + surplus;
    for _ in 0..ranges {
        for _ in 0..script.up_to(MAX_BLOCKS) {
            pass.write(Part::Block(block(script)))?;
        }
        // An empty digest says that the file is gone. The other one is wrong.
        let digest = if script.one_in(8) { Bytes::from_static(&[1; 16]) } else { Bytes::new() };
        pass.write(Part::End(RangeEnd { digest, size_bytes: script.pick(&NUMBERS), stamp: 1 }))?;
    }
    pass.finish()
}

fn expand(sandbox: &Sandbox, path: &str) -> Bytes {
    path.replace(OUTSIDE, &sandbox.outside().to_string_lossy()).into()
}

/// Most paths are valid, since the first refused one ends the pass.
fn path(sandbox: &Sandbox, script: &mut Script<'_>) -> Bytes {
    let paths: &[&str] = if script.one_in(4) { &HOSTILE_PATHS } else { &VALID_PATHS };
    expand(sandbox, script.pick(paths))
}

fn entry(sandbox: &Sandbox, script: &mut Script<'_>) -> TreeEntry {
    let kind = script.pick(&[FILE, FILE, FILE, DIRECTORY, DIRECTORY, SYMLINK, SYMLINK, SYMLINK, PIPE, 0]);
    let mut entry = TreeEntry {
        path: path(sandbox, script),
        mode: kind | script.pick(&[0o700, 0o777, 0o7777]),
        user_id: script.pick(&[0, 0, 0, 7, 7, 7, 7, u32::MAX]),
        modified_s: script.pick(&[0, -1, i64::MAX, i64::MIN]),
        modified_ns: if script.one_in(16) { u32::MAX } else { 0 },
        size_bytes: script.pick(&NUMBERS),
        allocated_bytes: script.pick(&NUMBERS),
        stamp: script.pick(&[0, 1]),
        ..TreeEntry::default()
    };
    if kind == SYMLINK || script.one_in(16) {
        entry.link_target = expand(sandbox, script.pick(&LINK_TARGETS));
    }
    if script.one_in(6) {
        entry.same_as = path(sandbox, script);
    }
    if script.one_in(8) {
        let name = script.pick(&["user.a", "trusted.a", ""]);
        entry.attributes.push(ExtendedAttribute { name: name.into(), value: "value".into() });
    }
    entry
}

fn block(script: &mut Script<'_>) -> FileBlock {
    let number = script.pick(&NUMBERS);
    let extent = |_| Extent {
        offset: script.pick(&[0, 0, 1, 4_096, BLOCK_BYTES as u32 - 4, BLOCK_BYTES as u32 - 3, u32::MAX]),
        data: script.pick(&["data", "data", ""]).into(),
    };
    FileBlock { number, extents: (0..2).map(extent).collect() }
}
