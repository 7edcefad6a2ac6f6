//! The required versions of pgBackRest and restic.

use std::time::Duration;

use tokio::process::Command;

use super::{pgbackrest, restic};
use crate::replica::backend::Error;
use crate::replica::process;

type Version = [u32; 3];

const OLDEST_RESTIC: Version = [0, 14, 0];
/// The time limit of a program that prints its version.
const VERSION_TIME: Duration = Duration::from_secs(40);

/// Checks that this host's pgBackRest supports a major version of PostgreSQL. For versions after 18, only a backup shows that.
///
/// # Errors
/// If it is missing or too old.
pub async fn check_supports(major: u32) -> Result<(), Error> {
    let (oldest, purpose) = match major {
        ..=15 => ([2, 41, 0], "Muster".to_owned()),
        16 => ([2, 46, 0], format!("PostgreSQL {major}")),
        17 => ([2, 53, 1], format!("PostgreSQL {major}")),
        18.. => ([2, 55, 0], format!("PostgreSQL {major}")),
    };
    check(pgbackrest::PROGRAM, oldest, &purpose).await
}

pub(super) async fn check_restic() -> Result<(), Error> {
    check(restic::PROGRAM, OLDEST_RESTIC, "Muster").await
}

async fn check(program: &str, oldest: Version, purpose: &str) -> Result<(), Error> {
    let found =
        read(process::command(program).arg("version")).await.map_err(|error| missing(program, &error))?;
    if found >= oldest {
        return Ok(());
    }
    let [found, oldest] = [found, oldest].map(|[major, minor, patch]| format!("{major}.{minor}.{patch}"));
    Err(Error::Failed(format!(
        "{program} {found} is too old for {purpose}; install version {oldest} or later"
    )))
}

/// Adds the remedy to the error of a program that cannot run.
pub(super) fn missing(program: &str, error: &Error) -> Error {
    Error::Failed(format!("{error}; install {program}, for example with 'musterctl setup --with backup'"))
}

/// Runs a command that prints a version.
pub(super) async fn read(command: &mut Command) -> Result<Version, Error> {
    let text = process::run(command, VERSION_TIME).await?.success("reading the version")?;
    parse(&text).ok_or_else(|| Error::Failed(format!("{:?} is not a version", text.trim())))
}

fn parse(text: &str) -> Option<Version> {
    let word = text.split(|c: char| !c.is_ascii_digit() && c != '.').find(|word| !word.is_empty())?;
    let mut numbers = word.split('.').map_while(|number| number.parse().ok());
    Some([numbers.next()?, numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)])
}

#[cfg(test)]
mod tests {
    proptest::proptest! {
        #[test]
        fn the_first_version_in_a_text_is_read(a: u32, b: u32, c: u32, rest in "[ a-z].*") {
            assert_eq!(super::parse(&format!("restic {a}.{b}.{c}{rest}")), Some([a, b, c]));
            assert_eq!(super::parse(&format!("pgBackRest {a}.{b}{rest}")), Some([a, b, 0]));
            assert_eq!(super::parse(&format!("postgres (PostgreSQL) {a}{rest}")), Some([a, 0, 0]));
            super::parse(&rest);
        }
    }
}
