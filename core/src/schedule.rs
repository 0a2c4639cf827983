//! Computing when a schedule is due.
//!
//! Only the leader computes due times, by its wall clock. Commands carry them, so managers with different time zone data still apply the same
//! changes. Clock changes for daylight saving time:
//!
//! | schedule | repeated hour | missing hour |
//! | --- | --- | --- |
//! | fixed minutes and hours, as in `30 2 * * *` | once | at its end |
//! | others, as in `*/10 * * * *` | in both passes | left out |

use std::sync::LazyLock;

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::ZonedDateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::model::Schedule;

/// The time zones that belong to this build. The machine's files are not read.
static TIME_ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// Why a schedule cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "{cron:?} is not a schedule: {problem}; use five fields (minute hour day month weekday), as in \"0 3 * * *\""
    )]
    Cron { cron: String, problem: String },
    #[error("{0:?} never occurs")]
    Never(String),
    #[error("{0:?} is not a time zone; use an IANA name, as in Europe/Berlin")]
    TimeZone(String),
}

/// Due times are computed from 2020 on: it does not depend on a clock whether a schedule ever occurs.
const FIRST_YEAR_MS: u64 = 1_577_836_800_000;

/// Checks that a schedule can be computed and has due times.
///
/// # Errors
/// [`Error`]
pub fn check(schedule: &Schedule) -> Result<(), Error> {
    let next_ms = Timetable::new(schedule)?.next_after(FIRST_YEAR_MS);
    next_ms.map(drop).ok_or_else(|| Error::Never(schedule.cron.clone()))
}

/// A schedule that can be computed.
#[derive(Debug, Clone)]
pub struct Timetable {
    cron: Cron,
    time_zone: TimeZone,
}

impl Timetable {
    /// # Errors
    /// [`Error::Cron`] and [`Error::TimeZone`]. Whether the schedule ever occurs is only known to [`check`].
    pub fn new(schedule: &Schedule) -> Result<Self, Error> {
        let time_zone = TIME_ZONES.get(&schedule.time_zone);
        let time_zone = time_zone.map_err(|_| Error::TimeZone(schedule.time_zone.clone()))?;
        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .fixed_time_rule(FixedTimeRule::NoWildcard)
            .build();
        let cron = parser
            .parse(&schedule.cron)
            .map_err(|error| Error::Cron { cron: schedule.cron.clone(), problem: describe(error) })?;
        Ok(Self { cron, time_zone })
    }

    /// Returns the first due time after `after_ms` (both Unix ms).
    pub fn next_after(&self, after_ms: u64) -> Option<u64> {
        let next = self.cron.find_next_occurrence(&self.zoned(after_ms)?, false).ok()?;
        to_ms(&next)
    }

    /// Returns the last due time after `after_ms` and not after `until_ms` (all Unix ms).
    pub fn last_between(&self, after_ms: u64, until_ms: u64) -> Option<u64> {
        let last = self.cron.find_previous_occurrence(&self.zoned(until_ms)?, true).ok()?;
        to_ms(&last).filter(|at_ms| *at_ms > after_ms)
    }

    fn zoned(&self, at_ms: u64) -> Option<ZonedDateTime> {
        let timestamp = jiff::Timestamp::from_millisecond(i64::try_from(at_ms).ok()?).ok()?;
        Some(timestamp.to_zoned_datetime(self.time_zone.clone()))
    }
}

fn to_ms(time: &ZonedDateTime) -> Option<u64> {
    u64::try_from(time.timestamp().as_millisecond()).ok()
}

fn describe(error: CronError) -> String {
    match error {
        CronError::EmptyPattern => "it is empty".into(),
        CronError::InvalidPattern(problem)
        | CronError::IllegalCharacters(problem)
        | CronError::ComponentError(problem) => problem.trim_end_matches('.').to_owned(),
        CronError::InvalidDate | CronError::InvalidTime | CronError::TimeSearchLimitExceeded => {
            "it never occurs".into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timetable(cron: &str, time_zone: &str) -> Timetable {
        let schedule = Schedule { cron: cron.into(), time_zone: time_zone.into(), ..Schedule::default() };
        Timetable::new(&schedule).expect("a valid schedule")
    }

    /// Returns the due times after `from`, up to and including `until`.
    fn due(cron: &str, from: &str, until: &str) -> Vec<String> {
        let ms = |text: &str| text.parse::<jiff::Timestamp>().expect("a time").as_millisecond() as u64;
        let timetable = timetable(cron, "Europe/Berlin");
        let (mut at_ms, mut found) = (ms(from), Vec::new());
        while let Some(next_ms) = timetable.next_after(at_ms).filter(|next_ms| *next_ms <= ms(until)) {
            assert_eq!(timetable.last_between(at_ms, next_ms), Some(next_ms), "both directions agree");
            assert_eq!(timetable.last_between(next_ms, next_ms), None);
            found.push(jiff::Timestamp::from_millisecond(next_ms as i64).expect("a time").to_string());
            at_ms = next_ms;
        }
        found
    }

    #[test]
    fn a_fixed_time_occurs_once_on_each_day_even_when_the_clock_changes() {
        let spring = due("30 2 * * *", "2026-03-28T00:00:00Z", "2026-03-30T12:00:00Z");
        assert_eq!(spring, ["2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"]);
        let autumn = due("30 2 * * *", "2026-10-24T12:00:00Z", "2026-10-26T12:00:00Z");
        assert_eq!(autumn, ["2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"]);
        let twice_a_day = due("30 2,14 * * *", "2026-10-24T20:00:00Z", "2026-10-25T20:00:00Z");
        assert_eq!(twice_a_day, ["2026-10-25T00:30:00Z", "2026-10-25T13:30:00Z"]);
    }

    #[test]
    fn an_interval_continues_through_a_repeated_hour() {
        let autumn = due("*/30 * * * *", "2026-10-25T00:00:00Z", "2026-10-25T02:00:00Z");
        assert_eq!(autumn.len(), 4, "{autumn:?}");
        let spring = due("*/30 * * * *", "2026-03-29T00:00:00Z", "2026-03-29T02:00:00Z");
        assert_eq!(spring.len(), 4, "{spring:?}");
    }

    #[test]
    fn errors_name_the_value_and_a_valid_one() {
        let error = |cron: &str, time_zone: &str| {
            let schedule = Schedule { cron: cron.into(), time_zone: time_zone.into(), ..Schedule::default() };
            check(&schedule).expect_err("refused").to_string()
        };
        assert_eq!(
            error("0 3 * * *", "Berlin"),
            "\"Berlin\" is not a time zone; use an IANA name, as in Europe/Berlin"
        );
        assert_eq!(error("0 3 30 2 *", "UTC"), "\"0 3 30 2 *\" never occurs");
        for cron in ["", "0 3 * *", "0 0 3 * * *", "61 3 * * *", "x"] {
            let text = error(cron, "UTC");
            assert!(
                text.starts_with(&format!("{cron:?} is not a schedule: ")) && text.contains("five fields"),
                "{text}"
            );
        }
    }
}
