//! Applies random sequences of ordinary edits to a project. After each one, every mount and every link leads to the data that it
//! had, or the edit was refused (`docs/internals/DATA.md`).

mod cluster;
mod project;

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use self::cluster::Cluster;
use self::project::{Edit, Project, Use};

/// A project in a cluster, with the data that each of its parts has reached.
struct Site {
    cluster: Cluster,
    project: Project,
    data: BTreeMap<Use, String>,
    /// The data of each named volume that a container has ever mounted.
    volumes: BTreeMap<String, String>,
}

impl Site {
    fn new() -> Self {
        let project = Project::first();
        let mut cluster = Cluster::new();
        cluster.apply(&project.text()).unwrap();
        let mut site = Self { cluster, project, data: BTreeMap::new(), volumes: BTreeMap::new() };
        site.check();
        site
    }

    /// Returns the reason if the edit was refused, after which the operator undoes it.
    fn perform(&mut self, edit: Edit) -> Result<(), String> {
        let edited = self.project.with(edit);
        match edit {
            Edit::Drain(node) => self.cluster.drain(node),
            Edit::RemoveAndApply => self.cluster.remove_all(),
            _ => {}
        }
        self.cluster.apply(&edited.text())?;
        self.project = edited;
        self.check();
        Ok(())
    }

    fn check(&mut self) {
        let text = self.project.text();
        let now = self.project.data_in(&self.cluster);
        for (used, data) in &now {
            let before = self.data.get(used).unwrap_or(data);
            assert_eq!(before, data, "{used:?} leads to other data in\n{text}");
        }

        for (name, used) in self.project.named_mounts() {
            let data = &now[&used];
            let first = self.volumes.entry(name.clone()).or_insert_with(|| data.clone());
            assert_eq!(first, data, "the volume {name} has other data in\n{text}");
            let owners = self.volumes.values().filter(|other| *other == data);
            assert_eq!(owners.count(), 1, "the volume {name} has the data of another one in\n{text}");
        }
        self.data = now;
    }
}

fn edits() -> impl Strategy<Value = Edit> {
    let small = || 0..12_usize;
    prop_oneof![
        (small(), small()).prop_map(|(name, kind)| Edit::AddContainer { name, kind }),
        small().prop_map(Edit::RemoveContainer),
        (small(), small()).prop_map(|(container, name)| Edit::RenameContainer { container, name }),
        (small(), small(), small()).prop_map(|(container, source, path)| Edit::AddMount {
            container,
            source,
            path
        }),
        (small(), small()).prop_map(|(container, mount)| Edit::RemoveMount { container, mount }),
        (small(), small()).prop_map(|(container, source)| Edit::ChangeSource { container, source }),
        (small(), any::<bool>()).prop_map(|(name, has_volume)| Edit::AddDatabase { name, has_volume }),
        small().prop_map(Edit::RemoveDatabase),
        (small(), small()).prop_map(|(database, name)| Edit::RenameDatabase { database, name }),
        small().prop_map(Edit::ChangeUser),
        small().prop_map(Edit::ToggleManaged),
        Just(Edit::Reorder),
        Just(Edit::RemoveAndApply),
        small().prop_map(Edit::Drain),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_edit_separates_a_container_from_its_data(edits in prop::collection::vec(edits(), 1..10)) {
        let mut site = Site::new();
        for edit in edits {
            let result = site.perform(edit);
            if matches!(edit, Edit::Reorder | Edit::RemoveAndApply | Edit::Drain(_)) {
                prop_assert_eq!(result, Ok(()), "{:?} changes no storage", edit);
            }
        }
    }
}

#[test]
fn an_edit_that_keeps_the_data_needs_no_confirmation() {
    let mut site = Site::new();
    for edit in [
        Edit::AddMount { container: 1, source: 2, path: 1 },
        Edit::RenameDatabase { database: 0, name: 1 },
        Edit::RenameContainer { container: 0, name: 3 },
        Edit::AddDatabase { name: 0, has_volume: true },
        Edit::RemoveAndApply,
        Edit::ChangeSource { container: 1, source: 3 },
        Edit::RemoveDatabase(0),
    ] {
        assert_eq!(site.perform(edit), Ok(()), "{edit:?}");
    }
}

#[test]
fn a_renamed_database_does_not_get_the_data_of_a_removed_one() {
    let mut site = Site::new();
    site.perform(Edit::AddDatabase { name: 2, has_volume: false }).unwrap();
    site.perform(Edit::RemoveDatabase(0)).unwrap();
    let refusal = site.perform(Edit::RenameDatabase { database: 0, name: 0 }).unwrap_err();
    assert!(refusal.contains("shop-db would return") && refusal.contains("shop-store"), "{refusal}");
}

#[test]
fn a_refusal_names_the_present_storage_and_the_new_one() {
    for (edit, present, new) in [
        (Edit::ChangeUser(0), "the database shop-db/site", "the database shop-db/other"),
        (Edit::ToggleManaged(0), "the database shop-db", "the volume shop/rows0"),
        (Edit::ChangeSource { container: 0, source: 1 }, "the volume shop/data", "the volume shop/files"),
        (
            Edit::RenameContainer { container: 2, name: 3 },
            "the VOLUME /uploads of task images",
            "the VOLUME /uploads of task cron",
        ),
    ] {
        let refusal = Site::new().perform(edit).unwrap_err();
        assert!(refusal.contains(present) && refusal.contains(new), "{edit:?}: {refusal}");
    }
}
