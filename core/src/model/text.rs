//! Texts for users that rows and messages contain.

/// Truncates a text to `max_bytes` (at least 3) at a character boundary and ends it with an ellipsis.
pub fn truncated(mut text: String, max_bytes: usize) -> String {
    const ELLIPSIS: &str = "…";
    if text.len() > max_bytes {
        text.truncate(text.floor_char_boundary(max_bytes - ELLIPSIS.len()));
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

/// Returns a text as one word of a shell.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns a path as one word of a shell, with quotes only if it needs them.
pub fn shell_path(path: &str) -> String {
    let is_plain = path.chars().all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it));
    if is_plain { path.to_owned() } else { quoted(path) }
}

/// Returns the command that fetches a task's version of a sent file. Under its own name, it could replace the project's.
pub fn fetch_command(task: &str, path: &str) -> String {
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    format!("goatctl cp {task}:{} {}", shell_path(path), shell_path(&format!("./from-task.{name}")))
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
