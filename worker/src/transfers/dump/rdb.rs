//! Reads when Redis has saved a dump. A command such as `cat /data/dump.rdb` succeeds with a file of any age.

use goat_core::model::text::rough_duration;

/// An auxiliary field with its name, and the mark of a number of four bytes.
const TIME_FIELD: &[u8] = b"\xfa\x05ctime\xc2";
/// That field is the third one.
const HEADER_BYTES: usize = 128;

/// Returns a warning if a dump with this beginning was saved before its command began.
pub(super) fn age_warning(first: &[u8], began_ms: u64) -> Option<String> {
    let age_s = (began_ms / 1_000).checked_sub(saved_at_s(first)?).filter(|age_s| *age_s > 0)?;
    Some(format!(
        "Redis has saved this dump {} before the backup, so it lacks any later write; `redis-cli --rdb -` prints a new one",
        rough_duration(age_s * 1_000)
    ))
}

fn saved_at_s(first: &[u8]) -> Option<u64> {
    if !first.starts_with(b"REDIS") && !first.starts_with(b"VALKEY") {
        return None;
    }
    let at = first.windows(TIME_FIELD.len()).take(HEADER_BYTES).position(|bytes| bytes == TIME_FIELD)?;
    Some(u32::from_le_bytes(*first[at + TIME_FIELD.len()..].first_chunk()?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_from_before_the_command_gets_a_warning() {
        let dump = [b"REDIS0010\xfa\x09redis-ver\x067.0.15", TIME_FIELD, &1_000_u32.to_le_bytes()].concat();
        assert!(age_warning(&dump, 8_200_000).is_some_and(|text| text.contains(&rough_duration(7_200_000))));
        assert_eq!([1_000_999, 900_000].map(|began_ms| age_warning(&dump, began_ms)), [None, None]);
        assert_eq!(age_warning(&dump[..dump.len() - 1], 8_200_000), None);
        assert_eq!(age_warning(&dump[1..], 8_200_000), None);
    }
}
