//! Finds the end of a request's head, and whether it has a `Content-Length`, in bytes that arrive in any pieces. Stores none of them.

const CONTENT_LENGTH: &[u8] = b"content-length:";

/// The state after the bytes of one head so far.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct HeadScanner {
    pub has_begun: bool,
    pub has_ended: bool,
    pub has_content_length: bool,
    /// The number of bytes in the current line.
    column: usize,
    /// The number of those that match [`CONTENT_LENGTH`].
    matched: usize,
}

impl HeadScanner {
    /// Returns a scanner that ignores its input.
    pub(crate) fn ended() -> Self {
        Self { has_ended: true, ..Self::default() }
    }

    /// Examines the next bytes. Ignores those after the head.
    pub fn scan(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                _ if self.has_ended => return,
                b'\r' => {}
                b'\n' => {
                    // Empty lines may precede a request.
                    self.has_ended = self.has_begun && self.column == 0;
                    (self.column, self.matched) = (0, 0);
                }
                _ => {
                    if self.matched == self.column
                        && CONTENT_LENGTH.get(self.column) == Some(&byte.to_ascii_lowercase())
                    {
                        self.matched += 1;
                        self.has_content_length |= self.matched == CONTENT_LENGTH.len();
                    }
                    self.has_begun = true;
                    self.column += 1;
                }
            }
        }
    }
}
