//! The options of jobs, and the mode of a service.

use std::time::Duration;

use clap::Args;
use goat_core::model::Overlap;
use goat_proto::v1;

use super::{is_global_mode, set};
use crate::values::{self, duration_ms};

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Job options")]
pub struct JobFlags {
    /// Maximum number of tasks of a job that run at the same time; 0 for all [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub max_concurrent: Option<u32>,
    /// Start a run at these times: minute, hour, day of month, month and day of week, as in "0 3 * * *". An empty value
    /// removes the schedule
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,
    /// Time zone of the schedule, as in Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// If the last run is in progress at a scheduled time, skip the new one (forbid), stop the last one (replace) or
    /// run both (allow) [default: forbid]
    #[arg(long, value_name = "POLICY", value_parser = values::enum_value::<Overlap>)]
    pub overlap: Option<String>,
    /// Maximum delay of a scheduled run, for instance after an outage [default: 1h]
    #[arg(long, value_name = "DURATION", visible_alias = "deadline", value_parser = values::duration_or_zero)]
    pub start_deadline: Option<Duration>,
    /// A run that has not ended after this time fails, and its tasks are stopped; 0 for no limit [default: 0]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub time_limit: Option<Duration>,
}

impl JobFlags {
    /// Applies the given options to a spec; others keep their value.
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        if self == Self::default() {
            return;
        }
        let job = spec.job.get_or_insert_default();
        job.max_concurrent = self.max_concurrent.unwrap_or(job.max_concurrent);
        job.time_limit_ms = self.time_limit.map_or(job.time_limit_ms, duration_ms);
        match self.schedule {
            Some(cron) if cron.is_empty() => job.schedule = None,
            Some(cron) => job.schedule.get_or_insert_default().cron = cron,
            None => {}
        }
        if self.time_zone.is_none() && self.overlap.is_none() && self.start_deadline.is_none() {
            return;
        }
        let schedule = job.schedule.get_or_insert_default();
        schedule.time_zone = self.time_zone.unwrap_or_else(|| std::mem::take(&mut schedule.time_zone));
        schedule.overlap = self.overlap.unwrap_or_else(|| std::mem::take(&mut schedule.overlap));
        schedule.start_deadline_ms = self.start_deadline.map(duration_ms).or(schedule.start_deadline_ms);
    }
}

pub(super) fn set_mode(spec: &mut v1::ServiceSpec, mode: Option<String>, replicas: Option<u32>) {
    if mode.as_deref().is_some_and(is_global_mode) {
        spec.replicas = 0;
    }
    set(&mut spec.mode, mode);
    set(&mut spec.replicas, replicas);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_change_only_what_they_name() {
        let mut spec = v1::ServiceSpec::default();
        JobFlags::default().apply(&mut spec);
        assert_eq!(spec.job, None);
        JobFlags { schedule: Some("0 3 * * *".into()), time_zone: Some("Europe/Berlin".into()), ..JobFlags::default() }
            .apply(&mut spec);
        JobFlags { schedule: Some("0 4 * * *".into()), max_concurrent: Some(2), ..JobFlags::default() }
            .apply(&mut spec);
        let job = spec.job.clone().expect("it has settings");
        let schedule = job.schedule.expect("it has a schedule");
        assert_eq!((job.max_concurrent, schedule.cron.as_str()), (2, "0 4 * * *"));
        assert_eq!(schedule.time_zone, "Europe/Berlin");
        JobFlags { schedule: Some(String::new()), ..JobFlags::default() }.apply(&mut spec);
        assert_eq!(spec.job.and_then(|job| job.schedule), None);
    }
}
