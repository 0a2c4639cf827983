//! The receiver of a volume's copy. An input is a script: each of its bytes chooses the next change of a tree, or the next field
//! of a message.

mod hostile;
mod sandbox;
mod script;

use std::io;

use goat_core::scheduler::mix;
use goat_proto::v1::file_part::Part;
use goat_proto::v1::{Extent, FileBlock};
use goat_tree_copy::{Receiver, Writers, scan, send_range};

use sandbox::Sandbox;
use script::Script;

const SAMPLES: u64 = 32;
const SAMPLE_BYTES: u64 = 400;
const MAX_PASSES: usize = 4;
const MAX_CHANGES: usize = 8;

/// Any bytes are a valid script.
pub(super) fn samples() -> Vec<Vec<u8>> {
    (0..SAMPLES).map(|sample| (0..SAMPLE_BYTES).map(|at| mix(sample * SAMPLE_BYTES + at) as u8).collect()).collect()
}

/// The last pass makes the trees equal, however the source has changed during earlier passes, wherever those were interrupted,
/// and however the data of blocks is split.
pub(super) fn honest_sender(bytes: &[u8]) {
    let mut script = Script::new(bytes);
    let mut sandbox = Sandbox::new();
    let mut receiver = sandbox.receiver();
    for _ in 0..script.up_to(MAX_PASSES) {
        change_source(&mut sandbox, &mut script);
        match pass(&mut sandbox, &mut receiver, Writers::Running, &mut script) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => receiver = sandbox.receiver(),
            Err(error) => panic!("a pass next to writers has failed: {error}"),
        }
    }
    change_source(&mut sandbox, &mut script);
    pass(&mut sandbox, &mut receiver, Writers::Stopped, &mut script).expect("the last pass succeeds");
    sandbox.assert_copied();
    sandbox.assert_outside_is_untouched();
}

/// No messages change anything outside of the target, or leave something in it that keeps an honest sender from making it equal.
pub(super) fn hostile_sender(bytes: &[u8]) {
    let mut script = Script::new(bytes);
    let mut sandbox = Sandbox::new();
    let mut receiver = sandbox.receiver();
    for _ in 0..=script.up_to(MAX_PASSES) {
        if hostile::pass(&sandbox, &mut receiver, &mut script).is_err() {
            receiver = sandbox.receiver();
        }
        sandbox.assert_outside_is_untouched();
    }
    change_source(&mut sandbox, &mut script);
    // The old receiver would believe the stamps of the other sender.
    let mut receiver = sandbox.receiver();
    pass(&mut sandbox, &mut receiver, Writers::Stopped, &mut script).expect("the honest pass succeeds");
    sandbox.assert_copied();
    sandbox.assert_outside_is_untouched();
}

fn change_source(sandbox: &mut Sandbox, script: &mut Script<'_>) {
    for _ in 0..script.up_to(MAX_CHANGES) {
        sandbox.change_source(script);
    }
}

/// Copies the source. Next to writers, the source may change before each range, and the pass may end with `Interrupted`.
fn pass(sandbox: &mut Sandbox, receiver: &mut Receiver, writers: Writers, script: &mut Script<'_>) -> io::Result<()> {
    let source = sandbox.source();
    let mut entries = Vec::new();
    scan(&source, writers, |mut entry| {
        // Real stamps need files that are seconds old.
        entry.stamp = sandbox.version;
        entries.push(entry);
        Ok(())
    })?;
    let mut pass = receiver.prepare(entries, writers)?;
    let has_writers = writers == Writers::Running;
    for range in pass.ranges().cloned().collect::<Vec<_>>() {
        if has_writers && script.one_in(3) {
            sandbox.change_source(script);
        }
        send_range(&source, &range, |part| match part {
            _ if has_writers && script.one_in(16) => Err(io::ErrorKind::Interrupted.into()),
            Some(Part::Block(block)) => pass.write(Part::Block(split(block, script.pick(&[usize::MAX, 4_096, 1_000])))),
            Some(end) => pass.write(end),
            None => Ok(()),
        })?;
    }
    pass.finish()
}

/// Returns the same block with extents of at most this size.
fn split(block: FileBlock, max_bytes: usize) -> FileBlock {
    let mut extents = Vec::new();
    for Extent { mut offset, mut data } in block.extents {
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(max_bytes));
            let length = piece.len() as u32;
            extents.push(Extent { offset, data: piece });
            offset += length;
        }
    }
    FileBlock { number: block.number, extents }
}
