//! Texts for users that rows and messages contain.

/// Truncates a text to `max_bytes` (at least 3) at a character boundary and ends it with an ellipsis.
pub fn truncated(mut text: String, max_bytes: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() > max_bytes {
        let end = (0..=max_bytes - ELLIPSIS.len()).rev().find(|end| text.is_char_boundary(*end));
        text.truncate(end.unwrap_or(0));
        text.push_str(ELLIPSIS);
    }
    text
}

/// Joins the first ten names, and counts the others.
pub fn list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    const MAX_NAMED: usize = 10;
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(MAX_NAMED).map(|name| name.as_ref().to_owned())).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Formats a duration in one unit, rounded down, as in `5 min`.
pub fn rough_duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats a number of bytes in the largest binary unit in which it is at least 1.
pub fn size(amount: u64) -> String {
    let units = [(1_u64 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let unit = units.into_iter().find(|(size, _)| amount >= *size);
    unit.map_or_else(
        || format!("{amount} B"),
        |(size, name)| format!("{}.{} {name}", amount / size, amount % size * 10 / size),
    )
}
