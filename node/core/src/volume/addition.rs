//! V17: the conditions under which a volume is added to a set that has copies.

use super::report::CopyReport;
use super::{SIZE_STEP, Volume, VolumeSet};
use crate::id::VolumeName;
use crate::spec::ServiceSpec;
use crate::spec::file::Size;
use crate::spec::volume::{MAX_VOLUMES, VolumeSpec};
use crate::state::State;
use crate::state::rules::Rules;

fn declares(spec: &ServiceSpec, name: &VolumeName) -> bool {
    spec.volumes.iter().any(|declared| declared.name == *name)
}

impl VolumeSet {
    /// The volumes that are not yet part of the DRBD resource.
    pub fn pending_volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.iter().filter(|volume| volume.pending_since.is_some())
    }

    /// The first of them that a spec needs.
    pub(crate) fn pending_volume_of(&self, spec: &ServiceSpec) -> Option<&Volume> {
        self.pending_volumes().find(|volume| declares(spec, &volume.name))
    }

    /// Whether a host lacks the files of a volume that is part of the DRBD resource.
    pub(crate) fn has_lost_files(&self, report: &CopyReport) -> bool {
        let mut in_use = self.volumes.iter().filter(|volume| volume.pending_since.is_none());
        in_use.any(|volume| report.volume(&volume.name).is_none())
    }
}

impl State {
    /// Checks that the further volumes of a spec can be added to its set now.
    pub(crate) fn check_added_volumes(&self, spec: &ServiceSpec, set: &VolumeSet) -> Result<(), String> {
        let added: Vec<&VolumeSpec> =
            spec.volumes.iter().filter(|declared| set.volume(&declared.name).is_none()).collect();
        let Some(name) = added.first().map(|first| &first.name) else { return Ok(()) };
        let service = &spec.name;

        // A changed name would otherwise start the service on an empty volume. DATA.md D3 covers that if it has the previous spec.
        let has_general_check = self.has_rules(Rules::V0_7) && self.last_spec(service).is_some();
        let present = self.services.get(service).map(|declared| &declared.spec);
        let is_in_use = |volume: &&Volume| present.is_none_or(|present| declares(present, &volume.name));
        let mut in_use = set.volumes.iter().filter(is_in_use);
        if let Some(dropped) = in_use.find(|volume| volume.is_formatted && !declares(spec, &volume.name))
            && !has_general_check
        {
            return Err(format!(
                "volume {name} would be empty, and the file lacks volume {}; keep that name, or add one and drop the other in \
                 separate steps",
                dropped.name
            ));
        }

        if set.volumes.len() + added.len() > MAX_VOLUMES {
            return Err(format!(
                "volume {name} cannot be added, because the service has already had {} volumes; use a directory on one of those",
                set.volumes.len()
            ));
        }
        if self.volumes.parked.contains_key(service) {
            return Err(format!(
                "volume {name} cannot be added during a restore; first run 'musterctl service restore {service} --finish'"
            ));
        }
        if set.is_converting() {
            return Err(format!(
                "volume {name} cannot be added while the others are being replicated; try again later"
            ));
        }
        if let Some(cause) = self.unsynchronized_copy(set) {
            return Err(format!(
                "volume {name} cannot be added while {cause}; see 'musterctl volume show {service}'"
            ));
        }

        if set.is_local {
            return Ok(());
        }

        let needed: u64 = added.iter().map(|volume| volume.size.next_multiple_of(SIZE_STEP)).sum();
        for copy in &set.copies {
            let free = self.volumes.pools.get(&copy.id.node).map_or(0, |pool| pool.free_bytes);
            if free < needed {
                return Err(format!(
                    "the further volumes need {}, but the pool on {} has {} free; add space, or use a smaller size",
                    Size(needed),
                    self.name_of(copy.id.node),
                    Size(free >> 20 << 20)
                ));
            }
        }
        Ok(())
    }

    /// Why the pending volumes of a spec cannot become part of the DRBD resource yet.
    pub(crate) fn addition_obstacle(&self, spec: &ServiceSpec, set: &VolumeSet) -> Option<String> {
        if let Some(cause) = self.unsynchronized_copy(set) {
            return Some(cause);
        }

        for volume in set.pending_volumes().filter(|volume| declares(spec, &volume.name)) {
            for copy in &set.copies {
                let report = self.fresh_report(copy);
                let allocated = report.and_then(|report| report.volume(&volume.name));
                if allocated.is_some_and(|allocated| allocated.allocated_bytes >= volume.agreed_bytes) {
                    continue;
                }

                let node = self.name_of(copy.id.node);
                return Some(match report.and_then(|report| report.error.as_ref()) {
                    Some(error) => format!("{node} cannot create it: {error}"),
                    None => format!("{node} is creating it"),
                });
            }
        }
        None
    }

    /// Both hosts attach their copies again for an addition, and must then reach each other (V5).
    fn unsynchronized_copy(&self, set: &VolumeSet) -> Option<String> {
        if let Some((_, cause)) = self.missing_redundancy(set) {
            return Some(cause);
        }
        let stale = set.copies.iter().find(|copy| !copy.is_current())?;
        Some(format!("the copy on {} is not current", self.name_of(stale.id.node)))
    }
}
