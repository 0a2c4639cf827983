//! Snapshots are read back unchanged, and damaged or foreign files are refused.

use goat_core::archive::{Error, Reader, Row, SnapshotHeader, Writer};

fn head() -> SnapshotHeader {
    SnapshotHeader {
        cluster_id: "c".into(),
        term: 3,
        index: 9,
        rows: 3,
        program_version: "0.1.0".into(),
        ..SnapshotHeader::default()
    }
}

fn file() -> Vec<u8> {
    let mut writer = Writer::begin(&head());
    for (key, value) in rows() {
        writer.row(&key, &value);
    }
    writer.end();
    writer.buffer
}

fn rows() -> Vec<Row> {
    vec![(vec![1], b"meta".to_vec()), (vec![2, 0], Vec::new()), (vec![4, 9], vec![7; 300])]
}

fn read(bytes: &[u8]) -> Result<(SnapshotHeader, Vec<Row>), Error> {
    let mut reader = Reader::begin(bytes)?;
    let mut rows = Vec::new();
    while let Some(row) = reader.next_row()? {
        rows.push(row);
    }
    Ok((reader.header().clone(), rows))
}

#[test]
fn what_was_written_is_read() {
    let (found, rows_found) = read(&file()).expect("it is whole");
    assert_eq!((found, rows_found), (head(), rows()));
}

#[test]
fn a_snapshot_truncated_anywhere_is_refused() {
    let whole = file();
    for length in 0..whole.len() {
        let error = read(&whole[..length]).expect_err("it is not whole");
        assert!(matches!(error, Error::Empty | Error::Truncated | Error::NotASnapshot), "{length}: {error}");
    }
}

#[test]
fn every_flipped_bit_and_trailing_data_are_detected() {
    let whole = file();
    for at in 0..whole.len() {
        for bit in 0..8 {
            let mut changed = whole.clone();
            changed[at] ^= 1 << bit;
            assert!(read(&changed).is_err(), "bit {bit} of byte {at}");
        }
    }
    let longer = [&whole[..], b"x"].concat();
    assert!(matches!(read(&longer), Err(Error::Damaged(_))));
}

#[test]
fn newer_snapshots_and_other_files_have_different_errors() {
    let mut newer = file();
    newer[8] = 9;
    assert!(matches!(read(&newer), Err(Error::Damaged(_))), "the checksum also covers the version");
    newer.extend(crc32fast::hash(&newer).to_le_bytes());
    assert!(matches!(read(&newer), Err(Error::Newer { found: 9 })));
    assert!(matches!(read(b"PK\x03\x04 and something more"), Err(Error::NotASnapshot)));
    assert!(matches!(read(b""), Err(Error::Empty)));
}

/// The reader must not wait for more input or allocate memory for such a length.
#[test]
fn a_length_over_the_limit_is_reported_as_damage() {
    let (whole, head_at) = (file(), 12);
    let head_length = u32::from_le_bytes(whole[head_at..head_at + 4].try_into().expect("four bytes"));
    let key_at = head_at + 4 + head_length as usize;
    for at in [head_at, key_at, key_at + 4] {
        for length in [(64 << 20) + 1, 1 << 31, u32::MAX - 1] {
            let mut changed = whole.clone();
            changed[at..at + 4].copy_from_slice(&u32::to_le_bytes(length));
            let error = read(&changed).expect_err("no piece is so long");
            assert!(matches!(&error, Error::Damaged(why) if why.contains("a part of")), "{length} at {at}: {error}");
        }
    }
}
