//! The schedules of jobs: cron expressions and time zones.
