//! Parsers for option values. They only check the syntax; the managers validate the values, for all clients alike.
//!
//! Each error describes the expected format with an example. clap adds the name of the option.

use std::time::Duration;

use goat_core::model::image::architecture;
use goat_core::model::{Comparison, Constraint};
use goat_core::model::{OPERATOR_LABEL_PREFIX, RestartCondition};
use goat_proto::convert::{WireEnum, parse_enum};
use goat_proto::v1;

pub use goat_system::size::parse_bytes as bytes;

/// Parses KEY=VALUE. The value may be empty and may contain `=`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("expected KEY=VALUE, as in LOG=debug".into()),
    }
}

/// Parses KEY=VALUE, or KEY for a label without a value.
pub fn label(text: &str) -> Result<(String, String), String> {
    if text.contains('=') || text.is_empty() { key_value(text) } else { Ok((text.to_owned(), String::new())) }
}

/// The words of a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Words(pub Vec<String>);

/// Splits a command line like a shell, without its operators.
pub fn words(text: &str) -> Result<Words, String> {
    // shlex makes an empty word of a backslash that continues a line between two blanks.
    let words = shlex::split(text).and_then(|words| match words.contains(&String::new()) {
        true => shlex::split(&text.replace(" \\\n", " ")),
        false => Some(words),
    });
    words.map(Words).ok_or_else(|| "a closing quote is missing".into())
}

/// Parses a decimal number of CPUs. Returns thousandths.
pub fn cpu_millis(text: &str) -> Result<u64, String> {
    let wrong = || "expected a number of CPUs with at most three decimals, as in 0.5 or 2".to_owned();
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let part_fits = is_number(part) && part.trim_end_matches('0').len() <= 3;
    let is_bare_fraction = whole.is_empty() && text.starts_with('.');
    if !part_fits || !(is_number(whole) || is_bare_fraction) {
        return Err(wrong());
    }
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| wrong())? };
    let thousandths: u64 = format!("{part:0<3}")[..3].parse().map_err(|_| wrong())?;
    whole.checked_mul(1_000).and_then(|millis| millis.checked_add(thousandths)).ok_or_else(wrong)
}

/// Parses a relative time (`10m` ago, by this machine's clock) or an RFC 3339 time. Returns Unix milliseconds.
pub fn since(text: &str) -> Result<u64, String> {
    let now = jiff::Timestamp::now().as_millisecond();
    let at_ms = match (humantime::parse_duration(text), text.parse::<jiff::Timestamp>()) {
        (Ok(ago), _) => now.saturating_sub(i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)),
        (_, Ok(at)) => at.as_millisecond(),
        _ => return Err("expected a duration or an RFC 3339 time, as in 10m or 2026-01-31T12:00:00Z".into()),
    };
    Ok(u64::try_from(at_ms).unwrap_or(0))
}

/// Like [`since`], for a command that also has `--since-index`.
pub fn events_since(text: &str) -> Result<u64, String> {
    since(text).map_err(|error| format!("{error}; for a log index, use --since-index"))
}

/// Parses a duration with a unit.
pub fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|_| "expected a duration with a unit, as in 500ms, 10s or 5m".into())
}

/// Like [`duration`], but 0 needs no unit.
pub fn duration_or_zero(text: &str) -> Result<Duration, String> {
    if text == "0" { Ok(Duration::ZERO) } else { duration(text) }
}

/// Like [`duration`], but must be greater than zero.
pub fn timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("expected a duration greater than zero, as in 10s".into()),
        timeout => Ok(timeout),
    }
}

/// Parses a share from 0 to 1 with at most three decimals, and returns it in thousandths.
pub fn permille(text: &str) -> Result<u32, String> {
    let share: f64 = text.parse().unwrap_or(f64::NAN);
    let permille = (share * 1_000.0).round();
    let is_valid = (0.0..=1_000.0).contains(&permille) && (permille / 1_000.0 - share).abs() < 1e-9;
    if is_valid { Ok(permille as u32) } else { Err("expected a share from 0 to 1, as in 0.25".into()) }
}

/// Converts a duration to milliseconds.
pub fn duration_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a restart condition; `on-failure` may have a maximum number of consecutive restarts.
pub fn restart(text: &str) -> Result<(String, Option<u32>), String> {
    let (condition, attempts) = text.split_once(':').map_or((text, None), |(name, count)| (name, Some(count)));
    let condition = match condition {
        // The names of `docker service create`.
        "none" => "no",
        "any" => "always",
        other => other,
    };
    let known = parse_enum::<RestartCondition>("restart", condition);
    let wrong = || "expected no, on-failure[:N], always or unless-stopped, as in on-failure:5".to_owned();
    match (known, attempts) {
        (Ok(_), None) => Ok((condition.into(), None)),
        (Ok(RestartCondition::OnFailure), Some(count)) => {
            Ok((condition.into(), Some(count.parse().map_err(|_| wrong())?)))
        }
        _ => Err(wrong()),
    }
}

/// Parses LABEL==VALUE, or the same with another operator. Accepts the labels of `docker service create --constraint`.
pub fn constraint(text: &str) -> Result<v1::Constraint, String> {
    let found = Comparison::OPERATORS.into_iter().filter_map(|operator| Some((text.find(operator.0)?, operator)));
    match found.min_by_key(|(at, _)| *at) {
        Some((at, (operator, comparison, equal))) if at > 0 => {
            let label = node_label(text[..at].trim())?;
            let value = match (label.as_str(), text[at + operator.len()..].trim()) {
                // Docker accepts both names of an architecture.
                ("node.platform.arch", value) => architecture(value),
                (_, value) => value,
            };
            Ok((&Constraint { value: value.into(), label, equal, comparison }).into())
        }
        _ => {
            Err("expected LABEL==VALUE or LABEL!=VALUE, as in zone==a or node.name!=w1; also <, <=, >, >=, ~=, !~"
                .into())
        }
    }
}

/// Parses `[http://]HOST[/PATH]=PORT`.
pub fn route(text: &str) -> Result<v1::Route, String> {
    text.parse::<goat_core::model::Route>().map(Into::into)
}

/// Parses `spread=LABEL` and returns the label.
pub fn placement_pref(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some(("spread", label)) if !label.is_empty() => node_label(label),
        _ => Err("expected spread=LABEL, as in spread=node.labels.zone".into()),
    }
}

/// Returns GOAT's name of a label that docker names differently.
fn node_label(label: &str) -> Result<String, String> {
    if let Some(set_by_operators) = label.strip_prefix("node.labels.") {
        return Ok(format!("{OPERATOR_LABEL_PREFIX}{set_by_operators}"));
    }
    match label {
        "node.name" | "node.hostname" => Ok("node.name".into()),
        "node.id" | "node.role" | "node.platform.os" | "node.platform.arch" => Ok(label.into()),

        _ if label.starts_with("node.") => Err(format!(
            "{label} is not supported; use node.id, node.name, node.platform.os, node.platform.arch, \
                 node.labels.LABEL, or a label of the workers"
        )),
        _ => Ok(label.strip_prefix("engine.labels.").unwrap_or(label).into()),
    }
}

/// Checks that the text is a value of an enum, and returns it unchanged, as requests contain it.
pub fn enum_value<W: WireEnum>(text: &str) -> Result<String, String> {
    parse_enum::<W>("", text).map(|found| found.wire_name().to_owned()).map_err(|error| error.problem)
}

/// Parses KEY=VALUE, or KEY for a variable that has a value here.
pub fn variable(text: &str) -> Result<(String, String), String> {
    if text.contains('=') || text.is_empty() {
        return key_value(text);
    }
    match std::env::var(text) {
        Ok(value) => Ok((text.to_owned(), value)),
        Err(_) => Err(format!("expected KEY=VALUE, as in LOG=debug; {text} has no value here that could be used")),
    }
}

/// The variables of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnvFile(pub Vec<(String, String)>);

/// Reads a file of variables as docker does: a line is KEY=VALUE without quotes, KEY, or a comment that begins with #.
pub fn env_file(path: &str) -> Result<EnvFile, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    let lines =
        text.lines().map(str::trim_start).enumerate().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let read = |(at, line): (usize, &str)| variable(line).map_err(|problem| format!("line {}: {problem}", at + 1));
    lines.map(read).collect::<Result<_, _>>().map(EnvFile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use goat_core::model::Strategy;

    #[test]
    fn a_continued_line_adds_no_word() {
        assert_eq!(
            words("pg_dump \\\n  -U '' app\n"),
            Ok(Words(["pg_dump", "-U", "", "app"].map(String::from).into()))
        );
    }

    #[test]
    fn a_share_is_parsed_with_three_decimals() {
        for (text, permille) in [("0", 0), ("1", 1_000), ("0.25", 250), (".001", 1), ("0.333", 333)] {
            assert_eq!(super::permille(text), Ok(permille), "{text}");
        }
        for text in ["", "-0.1", "1.1", "25%", "0.0001", "NaN", "inf"] {
            assert!(super::permille(text).is_err(), "{text}");
        }
    }

    #[test]
    fn cpus_are_parsed_with_three_decimals() {
        for (text, millis) in [("0.5", 500), ("2", 2_000), (".25", 250), ("1.125", 1_125), ("0.1000", 100), ("0", 0)] {
            assert_eq!(cpu_millis(text), Ok(millis), "{text}");
        }
        for text in ["", ".", "-1", "0.0001", "1e3", "NaN", "inf", "0.5 ", "99999999999999999999", "é", "0.é"] {
            assert!(cpu_millis(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_relative_or_rfc_3339() {
        assert_eq!(since("2023-11-14T22:13:20Z"), Ok(1_700_000_000_000));
        assert_eq!(since("2023-11-14T23:13:20+01:00"), Ok(1_700_000_000_000));
        let now = u64::try_from(jiff::Timestamp::now().as_millisecond()).expect("a time after 1970");
        let ago = now - since("1h30m").expect("a duration");
        assert!((5_390_000..5_410_000).contains(&ago), "{ago}");
        for text in ["", "5", "yesterday", "2023-11-14"] {
            assert!(since(text).is_err(), "{text}");
        }
    }

    #[test]
    fn restart_conditions_and_constraints_are_parsed() {
        assert_eq!(restart("on-failure:3"), Ok(("on-failure".into(), Some(3))));
        assert_eq!(restart("always"), Ok(("always".into(), None)));
        assert_eq!(restart("any"), Ok(("always".into(), None)), "docker's name");
        assert!(restart("always:3").is_err() && restart("on-failure:x").is_err() && restart("never").is_err());

        let read = |text: &str| constraint(text).map(|it| (it.label, it.equal, it.value));
        assert_eq!(read("zone==a"), Ok(("zone".into(), true, "a".into())));
        assert_eq!(read("zone!=a==b"), Ok(("zone".into(), false, "a==b".into())));
        assert!(read("zone=a").is_err() && read("==a").is_err());
        let docker = ["node.hostname==w1", "node.labels.zone == a", "engine.labels.disk!=hdd"];
        let labels = docker.map(|text| read(text).expect("docker accepts it").0);
        assert_eq!(labels, ["node.name", "operator/zone", "disk"]);
        assert_eq!(read("node.role==manager"), Ok(("node.role".into(), true, "manager".into())));
        assert!(read("node.ip==1.2.3.4").is_err_and(|text| text.contains("node.labels.LABEL")));
        let arch = read("node.platform.arch==x86_64").expect("docker's own name");
        assert_eq!((arch.0.as_str(), arch.2.as_str()), ("node.platform.arch", "amd64"));
        assert_eq!(placement_pref("spread=node.labels.zone"), Ok("operator/zone".into()));
        assert!(placement_pref("zone").is_err() && placement_pref("spread=").is_err());
    }

    #[test]
    fn durations_pairs_and_enum_values_are_parsed() {
        assert_eq!(duration_or_zero("0"), Ok(Duration::ZERO));
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert!(duration("5").is_err() && timeout("0s").is_err());
        assert_eq!(key_value("A=b=c"), Ok(("A".into(), "b=c".into())));
        assert!(key_value("A").is_err() && key_value("=b").is_err());
        assert_eq!(enum_value::<Strategy>("tight"), Err("\"tight\" is not one of spread, binpack, epvm".into()));
    }

    #[test]
    fn a_file_of_variables_is_read_as_docker_reads_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("env");
        let read = |text: &str| {
            std::fs::write(&path, text).expect("written");
            env_file(path.to_str().expect("text")).map(|file| file.0)
        };
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let expected = vec![pair("A", "\"b c\""), pair("EMPTY", ""), pair("EQUALS", "a=b")];
        assert_eq!(read("# comment\nA=\"b c\"\n\n  EMPTY=\nEQUALS=a=b\n"), Ok(expected));
        let path_here = std::env::var("PATH").expect("it is set");
        assert_eq!(read("PATH"), Ok(vec![pair("PATH", &path_here)]));
        let problem = read("A=1\nGOAT_NOT_SET_HERE\n").expect_err("it has no value");
        assert!(problem.starts_with("line 2: ") && problem.contains("GOAT_NOT_SET_HERE"), "{problem}");
        assert!(env_file("/does/not/exist").is_err());
    }
}
