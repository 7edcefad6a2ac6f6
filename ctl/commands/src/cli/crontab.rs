//! The options of `service import` for crontabs.

use clap::{Args, ValueEnum};

/// The facts that a crontab does not state.
#[derive(Debug, Default, Args)]
pub struct CrontabOptions {
    /// Read every source as a crontab of this format [default: detected]
    #[arg(long, value_name = "FORMAT")]
    pub crontab: Option<CrontabFormat>,
    /// User of the commands in a user's crontab [default: the name of a spool file, or the current user]
    #[arg(long, value_name = "USER")]
    pub run_as: Option<String>,
    /// Time zone of a crontab, such as Europe/Berlin [default: the zone of this host]
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,
}

/// The two formats of crontabs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum CrontabFormat {
    /// Each entry names a user, as in /etc/crontab and /etc/cron.d
    System,
    /// The entries name no user, as in the output of 'crontab -l'
    User,
}
