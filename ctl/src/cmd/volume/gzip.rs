//! Reads the members of a gzip file. The crate's reader for several members rejects the zeros with which bsdtar pads the last one.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::GzDecoder;

pub(super) const MAGIC: &[u8] = &[0x1f, 0x8b];

/// Has the decoder of the present member, or `None` at the end.
pub(super) struct Members<R>(Option<GzDecoder<BufReader<R>>>);

impl<R: Read> Members<R> {
    pub fn new(input: R) -> Self {
        Self(Some(GzDecoder::new(BufReader::new(input))))
    }
}

impl<R: Read> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.0 {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let rest = member.get_mut();
            while rest.fill_buf()?.first() == Some(&0) {
                rest.consume(1);
            }
            let has_more = !rest.fill_buf()?.is_empty();
            self.0 = self.0.take().filter(|_| has_more).map(|ended| GzDecoder::new(ended.into_inner()));
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_members_and_zeros_may_follow_a_member() {
        let mut member = Vec::new();
        flate2::read::GzEncoder::new(&b"ab"[..], flate2::Compression::fast())
            .read_to_end(&mut member)
            .expect("compressed");
        let read = |rest: &[u8]| io::read_to_string(Members::new(member.as_slice().chain(rest))).ok();
        assert_eq!(read(&[0; 10_000]).as_deref(), Some("ab"));
        assert_eq!(read(&member).as_deref(), Some("abab"));
        assert_eq!(read(b"\0other data"), None);
        assert_eq!(read(&member[..member.len() - 1]), None);
    }
}
