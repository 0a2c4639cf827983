//! Reads text files in the encodings in which editors save them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a Compose file, and of a file with variables.
pub const MAX_FILE_BYTES: usize = 1 << 20;

pub fn read_file(path: &Path) -> io::Result<String> {
    read(File::open(path)?)
}

pub fn read(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        let problem = format!("it is larger than {} KiB; split it", MAX_FILE_BYTES >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, problem));
    }
    Ok(decode(&bytes))
}

/// Decodes UTF-16 after its byte order mark, and else UTF-8. Bytes that are invalid there are taken as Latin-1.
pub fn decode(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    let text: String = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => rest
            .utf8_chunks()
            .flat_map(|chunk| chunk.valid().chars().chain(chunk.invalid().iter().copied().map(char::from)))
            .collect(),
    };
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}
