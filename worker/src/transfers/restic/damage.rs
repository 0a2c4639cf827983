//! The lines of restic's error output that report a damaged store. Its exit codes do not tell them from other failures, and a stack
//! trace can follow them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::transfers) enum DamageKind {
    /// The index is damaged, or lists data that is gone. A new backup may refer to that.
    Index,
    /// A file has other contents than were written.
    Contents,
    /// The backup with which a new one is compared cannot be read, or lacks data.
    Parent,
    /// A backup could not be deleted. restic 0.17 and 0.18 end with 0 then.
    Undeleted,
}

/// The beginning of a line, and a further part.
const PATTERNS: [(&str, &str, DamageKind); 10] = [
    ("Pack ID does not match", "", DamageKind::Contents),
    ("pack ", " errors: [", DamageKind::Contents),
    ("pack ", ": does not exist", DamageKind::Index),
    ("pack ", ": unexpected file size", DamageKind::Index),
    ("error: error loading index", "invalid data", DamageKind::Index),
    ("", "storing the file again", DamageKind::Parent),
    ("", "the repository could be damaged", DamageKind::Parent),
    // Before 0.17.1, the JSON lacks the text of both.
    ("{", r#""error":{},"during":"archival""#, DamageKind::Parent),
    ("", "Error loading snapshot", DamageKind::Parent),
    ("unable to remove ", "snapshot/", DamageKind::Undeleted),
];
/// The beginning of a line that is searched. It may name a long path first.
const MAX_LINE_BYTES: usize = 8_192;

/// The first such line of a process.
#[derive(Debug, Default)]
pub(super) struct DamageReport {
    line: Vec<u8>,
    kind: Option<DamageKind>,
}

impl DamageReport {
    pub fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            if self.kind.is_some() {
                return;
            }
            if *byte == b'\n' {
                self.end_line();
            } else if self.line.len() < MAX_LINE_BYTES {
                self.line.push(*byte);
            }
        }
    }

    fn end_line(&mut self) {
        let line = String::from_utf8_lossy(&self.line);
        self.kind = PATTERNS
            .iter()
            .find(|(start, part, _)| line.starts_with(start) && line.contains(part))
            .map(|(.., kind)| *kind);
        if self.kind.is_none() {
            self.line.clear();
        }
    }

    /// Returns the beginning of the line if it is of this kind.
    pub fn of(&self, kind: DamageKind) -> Option<String> {
        (self.kind == Some(kind)).then(|| format!("{:.200}", String::from_utf8_lossy(&self.line)))
    }

    /// Returns the id in a line of the kind [`DamageKind::Contents`], or its beginning.
    pub fn damaged_pack(&self) -> Option<String> {
        let is_id = |word: &&str| word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        self.of(DamageKind::Contents)?.split([' ', ',']).find(is_id).map(str::to_owned)
    }
}

/// Returns the beginning of the id in a report of a backup that cannot be loaded.
pub(super) fn unreadable_backup(errors: &str) -> Option<String> {
    let (_, rest) = errors.split_once(" load snapshot ")?;
    Some(rest.chars().take_while(char::is_ascii_hexdigit).take(8).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_backup_is_named_by_old_and_new_versions() {
        for line in [
            "could not load snapshot ec927fa2: load <snapshot/ec927fa286>: invalid data returned",
            "Ignoring \"ec927fa28676\": failed to load snapshot ec927fa2: LoadRaw(<snapshot/ec927fa286>): invalid data returned",
        ] {
            assert_eq!(unreadable_backup(line).as_deref(), Some("ec927fa2"));
        }
        assert_eq!(unreadable_backup("Load(<snapshot/ec927fa286>, 0, 0) returned error, retrying after 1s"), None);
    }

    #[test]
    fn damaged_contents_are_named_by_old_and_new_versions() {
        for line in [
            "Pack ID does not match, want b2a5313c0216, got 24cd542c2854\n",
            "pack b2a5313c0216 contains 2 errors: [blob 9e629b8f75da: ciphertext verification failed]\n",
        ] {
            let mut report = DamageReport::default();
            report.add(line.as_bytes());
            assert_eq!(report.damaged_pack().as_deref(), Some("b2a5313c0216"));
        }
    }

    #[test]
    fn a_report_is_found_in_any_pieces_and_before_any_output() {
        let line = "unable to remove snapshot/ad464f3c from the repository";
        let mut report = DamageReport::default();
        let output = format!("pack 12: not referenced in any index\n{line}\n{}", "later\n".repeat(2_000));
        output.as_bytes().chunks(7).for_each(|piece| report.add(piece));
        assert_eq!(report.of(DamageKind::Undeleted).as_deref(), Some(line));
        assert_eq!(report.of(DamageKind::Index), None);
    }
}
