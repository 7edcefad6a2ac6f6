//! Reads the state of DRBD 8.4 from `/proc/drbd`. Unlike `drbdsetup`, this needs no privileges and never waits for a handler.

use std::collections::BTreeMap;
use std::io;

use muster_core::volume::report::{Disk, Link, Observation, Progress};

const SECTOR_BYTES: u64 = 512;

/// The state of one DRBD device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Minor {
    pub link: Link,
    pub is_primary: bool,
    pub peer_is_primary: bool,
    pub disk: Disk,
    pub peer_disk: Disk,
    pub is_suspended: bool,
    pub out_of_sync_bytes: u64,
    /// The amount written to the local disk since it was attached. It wraps around.
    pub written_kib: u64,
    pub progress: Option<Progress>,
}

impl Minor {
    /// A secondary without a disk or a connection. The kernel prints no details for it.
    const UNCONFIGURED: Self = Self {
        link: Link::Unconfigured,
        is_primary: false,
        peer_is_primary: false,
        disk: Disk::Diskless,
        peer_disk: Disk::Unknown,
        is_suspended: false,
        out_of_sync_bytes: 0,
        written_kib: 0,
        progress: None,
    };

    /// Parses `cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----`.
    fn parse(line: &str) -> Self {
        let pair = |key| field(line, key).and_then(|value| value.split_once('/'));
        let Some(connection) = field(line, "cs:") else { return Self::UNCONFIGURED };
        let Some(roles) = pair("ro:") else { return Self::UNCONFIGURED };
        let Some(disks) = pair("ds:") else { return Self::UNCONFIGURED };

        let is_verification = connection.starts_with("Verify");
        let is_copying = connection.contains("Sync") || connection.starts_with("WFBitMap");
        Self {
            link: match connection {
                "StandAlone" => Link::StandAlone,
                "Connected" => Link::Connected,
                _ if is_verification || is_copying => Link::Connected,
                _ => Link::Connecting,
            },
            is_primary: roles.0 == "Primary",
            peer_is_primary: roles.1 == "Primary",
            disk: disk(disks.0),
            peer_disk: disk(disks.1),
            is_suspended: line.split_whitespace().last().is_some_and(|flags| flags.starts_with('s')),
            out_of_sync_bytes: 0,
            written_kib: 0,
            progress: (is_verification || is_copying)
                .then_some(Progress { is_verification, ..Progress::default() }),
        }
    }

    /// Parses one of the lines of counters and progress that follow the state.
    fn add_details(&mut self, line: &str) {
        let word_after = |key: &str| line.split_once(key)?.1.split_whitespace().next();
        if let Some(kib) = field(line, "oos:").and_then(|text| text.parse::<u64>().ok()) {
            self.out_of_sync_bytes = kib.saturating_mul(1024);
        }
        self.written_kib = field(line, "dw:").and_then(|text| text.parse().ok()).unwrap_or(self.written_kib);
        let Some(progress) = &mut self.progress else { return };
        if let Some(percent) = word_after("sync'ed:").or_else(|| word_after("verified:")) {
            progress.percent = percent.split('.').next().and_then(|it| it.parse().ok()).unwrap_or(0).min(100);
        }
        if let Some(time) = word_after("finish:") {
            let parts = time.split(':').map(|part| part.parse().unwrap_or(0));
            progress.seconds_left =
                parts.fold(0, |sum: u64, part| sum.saturating_mul(60).saturating_add(part));
        }
    }
}

fn field<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    line.split_whitespace().find_map(|word| word.strip_prefix(key))
}

fn disk(name: &str) -> Disk {
    match name {
        "Diskless" | "Failed" => Disk::Diskless,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => Disk::Unknown,
    }
}

/// The state of all DRBD devices at one moment.
#[derive(Clone, Debug, Default)]
pub struct Kernel(BTreeMap<u32, Minor>);

impl Kernel {
    /// Reads the state. Without the module, there are no devices.
    ///
    /// # Errors
    /// If the file exists and cannot be read.
    pub fn read() -> io::Result<Self> {
        match std::fs::read_to_string("/proc/drbd") {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            text => Ok(Self::parse(&text?)),
        }
    }

    pub(super) fn parse(text: &str) -> Self {
        let mut minors: Vec<(u32, Minor)> = Vec::new();
        for line in text.lines() {
            let start = line.split_once(": cs:").and_then(|(number, _)| number.trim().parse().ok());
            if let Some(number) = start {
                minors.push((number, Minor::parse(line)));
            } else if let Some((_, minor)) = minors.last_mut() {
                minor.add_details(line);
            }
        }
        Self(minors.into_iter().collect())
    }

    pub(super) fn minor(&self, number: u32) -> Minor {
        self.0.get(&number).copied().unwrap_or(Minor::UNCONFIGURED)
    }

    /// The worst of the states of a resource's devices, without the fields that the kernel does not know.
    pub(super) fn observe(&self, numbers: &[u32]) -> Observation {
        let minors = || numbers.iter().map(|number| self.minor(*number));
        if minors().all(|minor| minor.link == Link::Unconfigured) {
            return Observation::default();
        }
        Observation {
            link: minors().map(|minor| minor.link.max(Link::StandAlone)).min().unwrap_or_default(),
            is_primary: minors().any(|minor| minor.is_primary),
            peer_is_primary: minors().any(|minor| minor.peer_is_primary),
            disk: minors().map(|minor| minor.disk).min().unwrap_or_default(),
            peer_disk: minors().map(|minor| minor.peer_disk).min().unwrap_or_default(),
            is_suspended: minors().any(|minor| minor.is_suspended),
            ..Observation::default()
        }
    }

    /// The progress of the device that will finish last.
    #[must_use]
    pub fn progress(&self, numbers: &[u32]) -> Option<Progress> {
        let running = numbers.iter().filter_map(|number| self.minor(*number).progress);
        running.max_by_key(|progress| (progress.seconds_left, 100 - progress.percent))
    }

    /// A value that changes with every write to the disks of these devices.
    #[must_use]
    pub fn write_count(&self, numbers: &[u32]) -> u64 {
        numbers.iter().map(|number| self.minor(*number).written_kib).fold(0, u64::wrapping_add)
    }

    /// The amount of data that is known to differ between the copies.
    #[must_use]
    pub fn out_of_sync_bytes(&self, numbers: &[u32]) -> u64 {
        numbers.iter().map(|number| self.minor(*number).out_of_sync_bytes).fold(0, u64::saturating_add)
    }
}

/// The size of a DRBD device; 0 if there is none.
#[must_use]
pub fn device_bytes(minor: u32) -> u64 {
    let sectors = std::fs::read_to_string(format!("/sys/block/drbd{minor}/size")).unwrap_or_default();
    sectors.trim().parse().map_or(0, |sectors: u64| sectors.saturating_mul(SECTOR_BYTES))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const SAMPLE: &str = "version: 8.4.11 (api:1/proto:86-101)
srcversion: 96ED19D4C144624490A9AB1

1000: cs:Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----
    ns:8 nr:0 dw:8 dr:0 al:1 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:0
1001: cs:SyncSource ro:Primary/Secondary ds:UpToDate/Inconsistent C r-----
    ns:8 nr:0 dw:8 dr:0 al:1 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:f oos:2048
\t[====>...............] sync'ed: 25.4% (2048/4096)K
\tfinish: 1:02:03 speed: 1,024 (1,024) K/sec

1008: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s---F-
    ns:8 nr:0 dw:8 dr:0 al:1 bm:0 lo:0 pe:0 ua:0 ap:1 ep:1 wo:f oos:4
1016: cs:WFConnection ro:Secondary/Unknown ds:Consistent/DUnknown C r-----
1017: cs:Unconfigured
1024: cs:VerifyT ro:Secondary/Primary ds:UpToDate/UpToDate C r-----
\t[>...................] verified:  0.4% (2048/4096)K
";

    #[test]
    fn a_resource_has_the_worst_state_of_its_devices() {
        let kernel = Kernel::parse(SAMPLE);
        assert!(kernel.observe(&[1000]).is_in_sync() && kernel.observe(&[1024]).is_in_sync());
        let both = kernel.observe(&[1000, 1001]);
        assert_eq!((both.link, both.peer_disk, both.is_primary), (Link::Connected, Disk::Inconsistent, true));
        let alone = kernel.observe(&[1008]);
        assert_eq!((alone.link, alone.is_suspended, both.is_suspended), (Link::StandAlone, true, false));
        assert_eq!(kernel.observe(&[1016]).link, Link::Connecting);
        assert_eq!(kernel.observe(&[1016, 1017]).disk, Disk::Diskless);
        assert_eq!(kernel.observe(&[1017, 2000]), Observation::default());
    }

    #[test]
    fn progress_is_that_of_the_slowest_device() {
        let kernel = Kernel::parse(SAMPLE);
        let copying = Progress { is_verification: false, percent: 25, seconds_left: 3723 };
        assert_eq!(kernel.progress(&[1000, 1001]), Some(copying));
        assert_eq!(kernel.progress(&[1024]), Some(Progress { is_verification: true, ..Progress::default() }));
        assert_eq!((kernel.progress(&[1000]), kernel.out_of_sync_bytes(&[1000, 1001])), (None, 2 << 20));
        assert_eq!(kernel.write_count(&[1000, 1001, 1016]), 16);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

        #[test]
        fn damaged_output_never_makes_a_stale_copy_in_sync(at in 0..SAMPLE.len(), cut in 0..12_usize, text in "[ -~\n]{0,8}") {
            let rest = SAMPLE.get(at + cut..).unwrap_or_default();
            let kernel = Kernel::parse(&format!("{}{text}{rest}", &SAMPLE[..at]));
            prop_assert!(!kernel.observe(&[1000, 1001, 1008]).is_in_sync());
            prop_assert!(kernel.progress(&[1001, 1024]).is_none_or(|progress| progress.percent <= 100));
        }
    }
}
