//! Compares Muster's package with the installation on a host. The host reads the package, because this machine may lack dpkg.

use std::io::Read;
use std::path::{Path, PathBuf};

use super::facts::{Facts, Host};
use super::obstacles::numbers;
use super::plan::Request;
use super::remote::Remote;

/// A package begins with its description and the checksums of its files, which take less than a tenth of this.
const HEAD_BYTES: u64 = 512 << 10;
const PROGRAM: &str = "/usr/bin/muster";

/// The package, relative to the installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    Newer,
    /// It has the same version number, other files, and no lower feature level.
    OtherBuild,
    /// Its version or its feature level is lower.
    Older,
}

/// The result of `compare_package`.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    installed: &'a str,
    offered: &'a str,
    relation: Relation,
}

impl<'a> Comparison<'a> {
    pub fn of(facts: &'a Facts) -> Option<Self> {
        let level = |key| facts.one(key).and_then(|it| it.parse::<u32>().ok());
        let relation = match facts.one("package_order")? {
            "lt" => Relation::Older,
            _ if level("package_level") < level("host_level") => Relation::Older,
            "gt" => Relation::Newer,
            _ if facts.has("package_files", "same") => Relation::Same,
            _ => Relation::OtherBuild,
        };
        Some(Self { installed: facts.one("host_version")?, offered: facts.one("package_version")?, relation })
    }

    /// The description of the upgrade.
    pub fn step(&self) -> String {
        let Self { installed, offered, relation } = self;
        match relation {
            Relation::Same => format!("complete the installation of Muster {offered}"),
            Relation::OtherBuild => format!("upgrade Muster {installed} to another build of that version"),
            Relation::Newer | Relation::Older => format!("upgrade Muster from {installed} to {offered}"),
        }
    }

    /// The warning of a command without `--upgrade`.
    pub fn difference(&self) -> Option<String> {
        let remedy = match self.relation {
            Relation::Same => return None,
            Relation::Older => "",
            Relation::Newer | Relation::OtherBuild => "; add --upgrade to install it",
        };
        Some(format!("{}{remedy}", self.versions()))
    }

    fn versions(&self) -> String {
        let package = match (self.relation, self.installed == self.offered) {
            (Relation::Older, true) => "an older build of that version".to_owned(),
            (Relation::Older, false) => format!("the older {}", self.offered),
            (_, true) => "another build of that version".to_owned(),
            (_, false) => self.offered.to_owned(),
        };
        format!("it has Muster {}, and the package has {package}", self.installed)
    }

    /// Only consecutive versions can share a cluster. The last version before a major one is not known.
    fn skipped_version(&self) -> Option<String> {
        match (numbers(self.installed).as_slice(), numbers(self.offered).as_slice()) {
            ([major, minor, ..], [new_major, new_minor, ..])
                if major == new_major && new_minor.saturating_sub(*minor) > 1 =>
            {
                Some(format!("{major}.{}", minor + 1))
            }
            _ => None,
        }
    }
}

/// Returns the facts for a [`Comparison`].
pub async fn compare(remote: Remote, host: &Host, path: &Path) -> Result<Facts, String> {
    let mut head = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head))
        .map_err(|error| error.to_string())?;
    remote.call_with(host, &["compare_package"], &head).await
}

/// The remedy for a host without a package for its architecture.
pub fn remedy(host: &Host) -> String {
    format!("add --package with the .deb for {}", host.facts.one("architecture").unwrap_or_default())
}

/// Returns the package with which a host may be upgraded, or the obstacle.
pub fn for_upgrade<'a>(request: &'a Request, host: &Host) -> Result<(&'a PathBuf, Relation), String> {
    let path =
        request.package(host).ok_or_else(|| format!("no package has its architecture; {}", remedy(host)))?;
    let comparison = match Comparison::of(&host.facts) {
        Some(comparison) if host.facts.has("package_name", "muster") => comparison,
        _ => return Err(format!("{} is not a package of Muster; correct --package", path.display())),
    };

    if let Some(other) = host.facts.one("muster_path").filter(|it| *it != PROGRAM) {
        return Err(format!(
            "it has {other}, which the package would not replace; upgrade it from source, as docs/how-to/upgrade.md describes"
        ));
    }
    if comparison.relation == Relation::Older {
        return Err(format!(
            "{}; 'setup' does not downgrade, so name a newer package, or see \"Downgrade\" in docs/how-to/upgrade.md",
            comparison.versions()
        ));
    }
    if let Some(next) = comparison.skipped_version() {
        return Err(format!(
            "{}; only consecutive versions can share a cluster, so upgrade to {next} first",
            comparison.versions()
        ));
    }
    Ok((path, comparison.relation))
}
