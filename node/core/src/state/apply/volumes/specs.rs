//! Creates and grows the records of volumes from service specs.

use std::sync::Arc;

use super::refusal;
use crate::id::VolumeName;
use crate::refusal::Refusal;
use crate::spec::ServiceSpec;
use crate::spec::file::Size;
use crate::spec::volume::{MAX_VOLUMES, VolumeSpec};
use crate::state::State;
use crate::state::rules::Rules;
use crate::volume::{MAX_SETS, SIZE_STEP, Volume, VolumeSet};

fn rounded(volume: &VolumeSpec) -> u64 {
    volume.size.div_ceil(SIZE_STEP).saturating_mul(SIZE_STEP)
}

impl State {
    /// Checks that the volumes of these specs match those that exist.
    pub(in crate::state::apply) fn check_volumes(&self, specs: &[ServiceSpec]) -> Result<(), Refusal> {
        if specs.iter().any(ServiceSpec::uses_volumes) {
            self.require_rules(Rules::V0_3)?;
        }

        let is_new =
            |spec: &&ServiceSpec| !spec.volumes.is_empty() && !self.volumes.sets.contains_key(&spec.name);
        if self.volumes.sets.len() + specs.iter().filter(is_new).count() > MAX_SETS {
            return Err(Refusal::Limit { resource: "services with volumes", limit: MAX_SETS });
        }

        for spec in specs.iter().filter(|spec| !spec.volumes.is_empty()) {
            self.check_declared_volumes(spec).map_err(|why| refusal(&spec.name, why))?;
        }
        Ok(())
    }

    /// Checks the volumes of one spec against its pending imports and its set.
    fn check_declared_volumes(&self, spec: &ServiceSpec) -> Result<(), String> {
        let declares = |name: &VolumeName| spec.volumes.iter().any(|volume| volume.name == *name);
        // V18: a conversion also imports the volumes that the service has dropped.
        let is_converting = self.volumes.sets.get(&spec.name).is_some_and(|set| set.is_converting());
        if let Some(id) =
            self.volumes.imports.keys().find(|id| id.service == spec.name && !declares(&id.volume))
            && !is_converting
        {
            return Err(format!(
                "an import into {id} is pending, but the service has no such volume; declare it, or cancel the import with \
                 'musterctl volume remove {id} --yes'"
            ));
        }

        // A set without copies has no data, and is created again from the spec.
        let Some(set) = self.volumes.sets.get(&spec.name).filter(|set| !set.copies.is_empty()) else {
            return Ok(());
        };
        if spec.waits_for_both_copies() && set.single_copy().is_some() {
            let why = "its volumes have only one copy; add a host before you set when_alone = \"wait\"";
            return Err(why.to_owned());
        }

        let may_add = self.has_rules(Rules::V0_6);
        if let Some(why) = spec.volumes.iter().find_map(|volume| mismatch(set, volume, may_add)) {
            return Err(why);
        }
        self.check_added_volumes(spec, set)
    }

    /// Follows a spec. That of a rollback is not checked, and never shrinks a volume.
    pub(in crate::state::apply) fn declare_volumes(&mut self, spec: &ServiceSpec) {
        if spec.volumes.is_empty() {
            return;
        }

        let set = match self.volumes.sets.get(&spec.name) {
            Some(known) if !known.copies.is_empty() => {
                let mut set = VolumeSet::clone(known);
                for volume in &mut set.volumes {
                    let declared = spec.volumes.iter().find(|declared| declared.name == volume.name);
                    volume.wanted_bytes = declared.map_or(0, rounded).max(volume.agreed_bytes);
                    volume.source = declared.and_then(|it| it.source.clone()).or(volume.source.take());
                }
                // V18: a conversion may have failed for lack of space.
                if set.bytes() > known.bytes() && !set.is_converting() {
                    set.conversion = None;
                }
                self.add_volumes(&mut set, spec);
                set
            }
            // It has no data yet, so it is created again with the same port and minors.
            Some(known) => new_set(known.index, spec),
            None => {
                let is_free = |index: &u8| self.volumes.sets.values().all(|set| set.index != *index);
                let Some(index) = (0..=u8::MAX).find(is_free) else { return };
                new_set(index, spec)
            }
        };

        self.volumes.sets.insert(spec.name.clone(), Arc::new(set));
    }

    /// V17.
    fn add_volumes(&self, set: &mut VolumeSet, spec: &ServiceSpec) {
        if !self.has_rules(Rules::V0_6) {
            return;
        }

        for declared in &spec.volumes {
            if set.volume(&declared.name).is_none() && set.volumes.len() < MAX_VOLUMES {
                set.volumes.push(Volume { pending_since: Some(self.now), ..new_volume(declared) });
            }
        }
    }
}

fn new_set(index: u8, spec: &ServiceSpec) -> VolumeSet {
    VolumeSet::new(index, spec.volumes.iter().map(new_volume).collect())
}

pub(super) fn new_volume(spec: &VolumeSpec) -> Volume {
    Volume {
        name: spec.name.clone(),
        file_system: spec.file_system,
        wanted_bytes: rounded(spec),
        agreed_bytes: rounded(spec),
        is_formatted: false,
        snapshot: None,
        pending_since: None,
        source: spec.source.clone(),
    }
}

/// Why a set that has copies cannot follow the declaration of a volume.
fn mismatch(set: &VolumeSet, declared: &VolumeSpec, may_add: bool) -> Option<String> {
    let name = &declared.name;
    let Some(volume) = set.volume(name) else {
        if may_add {
            return None;
        }
        let names: Vec<&str> = set.volumes.iter().map(|volume| volume.name.as_str()).collect();
        return Some(format!(
            "volume {name} cannot be added to the existing ones ({}); use a directory on one of those",
            names.join(", ")
        ));
    };

    if volume.file_system != declared.file_system {
        Some(format!("volume {name} has the type {}, which cannot be changed", volume.file_system.as_str()))
    } else if rounded(declared) < volume.agreed_bytes {
        Some(format!("volume {name} cannot shrink; use size = \"{}\" or more", Size(volume.agreed_bytes)))
    } else {
        None
    }
}
