//! The names of files and logical volumes: `muster_CLUSTER_NUMBER_MINOR_KIND.SERVICE`. They identify a copy (V9).

use std::fmt;

use muster_core::id::{Revision, ServiceName};

use crate::volume::protocol::CopyName;

/// The start of every name. Other entries of a pool are ignored.
pub(super) const PREFIX: &str = "muster_";
/// The longest service name that is used unchanged. The device mapper allows 127 bytes in all, and LVM doubles each hyphen.
const MAX_LABEL_BYTES: usize = 32;
/// The number of hexadecimal digits that distinguish shortened service names.
const DIGEST_DIGITS: usize = 16;

/// The purpose of a file or logical volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::volume) enum Kind {
    /// The data of a volume.
    Data,
    /// DRBD's metadata.
    Meta,
    /// The mark of V11. Only the first volume has one.
    Mark,
    /// An operator's snapshot, with the revision of the request.
    Snapshot(Revision),
    /// A snapshot for one run of a job.
    Job {
        /// See [`job_id`].
        job: u32,
        /// A random number.
        run: u32,
    },
}

/// One file or logical volume of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::volume) struct Part {
    cluster: String,
    number: Revision,
    label: String,
    /// The DRBD minor of its volume.
    pub minor: u32,
    /// Its purpose.
    pub kind: Kind,
    /// Whether it is still being created. It is renamed when it is complete.
    pub is_temporary: bool,
}

impl Part {
    pub(in crate::volume) fn new(copy: &CopyName, minor: u32, kind: Kind) -> Self {
        let cluster = copy.cluster.clone();
        let label = label(&copy.service);
        Self { cluster, number: copy.number, label, minor, kind, is_temporary: false }
    }

    /// Returns another part of the same volume.
    pub(in crate::volume) fn sibling(&self, kind: Kind) -> Self {
        Self { kind, is_temporary: false, ..self.clone() }
    }

    /// Returns its name while it is being created.
    pub(super) fn temporary(&self) -> Self {
        Self { is_temporary: true, ..self.clone() }
    }

    pub(in crate::volume) fn is_of(&self, copy: &CopyName) -> bool {
        self.cluster == copy.cluster && self.number == copy.number && self.label == label(&copy.service)
    }

    pub(in crate::volume) fn is_snapshot(&self) -> bool {
        matches!(self.kind, Kind::Snapshot(_) | Kind::Job { .. })
    }

    /// Returns the part behind a device-mapper device. LVM names it `GROUP-VOLUME`, and doubles the hyphens in both.
    pub(in crate::volume) fn of_device(device: &str) -> Option<Self> {
        let in_group =
            || Self::parse(&device.get(device.rfind(&format!("-{PREFIX}"))? + 1..)?.replace("--", "-"));
        Self::parse(device).or_else(in_group)
    }

    /// Accepts only the exact text that `Display` writes.
    pub(in crate::volume) fn parse(name: &str) -> Option<Self> {
        let (fields, label) = name.strip_prefix(PREFIX)?.split_once('.')?;
        let [cluster, number, minor, kind] = fields.split('_').collect::<Vec<_>>()[..] else { return None };
        let (is_temporary, kind) = kind.strip_prefix("new").map_or((false, kind), |kind| (true, kind));
        let kind = match kind {
            "data" => Kind::Data,
            "meta" => Kind::Meta,
            "mark" => Kind::Mark,
            _ if kind.starts_with("snap") => Kind::Snapshot(Revision(kind.get(4..)?.parse().ok()?)),
            _ => {
                let (job, run) = kind.strip_prefix("job")?.split_at_checked(8)?;
                Kind::Job { job: u32::from_str_radix(job, 16).ok()?, run: u32::from_str_radix(run, 16).ok()? }
            }
        };
        let number = Revision(number.parse().ok()?);
        let minor = minor.parse().ok()?;
        let part =
            Self { cluster: cluster.to_owned(), number, label: label.to_owned(), minor, kind, is_temporary };
        (part.to_string() == name).then_some(part)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let new = if self.is_temporary { "new" } else { "" };
        write!(f, "{PREFIX}{}_{}_{}_{new}", self.cluster, self.number, self.minor)?;
        match self.kind {
            Kind::Data => f.write_str("data"),
            Kind::Meta => f.write_str("meta"),
            Kind::Mark => f.write_str("mark"),
            Kind::Snapshot(request) => write!(f, "snap{request}"),
            Kind::Job { job, run } => write!(f, "job{job:08x}{run:08x}"),
        }?;
        write!(f, ".{}", self.label)
    }
}

/// Returns the number that stands for a job in the names of its snapshots.
pub(in crate::volume) fn job_id(job: &ServiceName) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(job.as_str().as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// Returns the service's name, or its start and a digest. LVM reserves names that contain words such as `_tdata`.
fn label(service: &ServiceName) -> String {
    let name = service.as_str();
    if name.len() + name.matches('-').count() <= MAX_LABEL_BYTES && !name.contains('_') {
        return name.to_owned();
    }
    let start = name.replace(['-', '_'], ".");
    let digest = blake3::hash(name.as_bytes()).to_hex();
    format!("{start:.kept$}+{:.DIGEST_DIGITS$}", digest.as_str(), kept = MAX_LABEL_BYTES - DIGEST_DIGITS - 1)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn copy(service: &str, number: u64) -> CopyName {
        CopyName {
            cluster: "0123abcd".to_owned(),
            service: ServiceName::new(service).unwrap(),
            number: Revision(number),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_name_identifies_its_copy_and_fits_into_lvm(service in "[a-z0-9][a-z0-9._-]{0,61}", number in 0..1_u64 << 40, run: u32) {
            let [own, other] = ["a", "b"].map(|end| copy(&format!("{service}{end}"), number));
            for kind in [Kind::Data, Kind::Meta, Kind::Mark, Kind::Snapshot(Revision(number)), Kind::Job { job: !run, run }] {
                for part in [Part::new(&own, 3047, kind), Part::new(&own, 3047, kind).temporary()] {
                    let name = part.to_string();
                    prop_assert!(name.len() + name.matches('-').count() <= 96 && name.matches('_').count() == 4);
                    prop_assert!(part.is_of(&own) && !part.is_of(&other));
                    prop_assert_eq!(&Part::of_device(&format!("my--vg-{}", name.replace('-', "--"))).unwrap(), &part);
                    prop_assert_eq!(Part::parse(&name), Some(part));
                }
            }
        }

        #[test]
        fn other_spellings_are_not_parts(name in "muster_[a-f]_[+0]?[0-9]_[0-9]_(new)?(data|snap|job)[0-9é]{0,17}\\.[a-z]") {
            prop_assert!(Part::parse(&name).is_none_or(|part| part.to_string() == name));
        }
    }
}
