//! A Compose project whose parts keep their identities through edits.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::cluster::{Cluster, IMAGE_VOLUME, IMAGE_WITH_VOLUME};

const CONTAINERS: [&str; 5] = ["app", "worker", "images", "cron", "admin"];
const DATABASES: [&str; 3] = ["db", "postgres", "store"];
const SOURCES: [&str; 4] = ["data", "files", "./data", "./files"];
const PATHS: [&str; 3] = ["/data", "/cache", IMAGE_VOLUME];
const DATABASE_PATH: &str = "/var/lib/postgresql/data";

/// One step of an operator. Its numbers choose among the candidates, modulo their count.
#[derive(Clone, Copy, Debug)]
pub enum Edit {
    AddContainer { name: usize, kind: usize },
    RemoveContainer(usize),
    RenameContainer { container: usize, name: usize },
    AddMount { container: usize, source: usize, path: usize },
    RemoveMount { container: usize, mount: usize },
    ChangeSource { container: usize, source: usize },
    AddDatabase { name: usize, has_volume: bool },
    RemoveDatabase(usize),
    RenameDatabase { database: usize, name: usize },
    ChangeUser(usize),
    ToggleManaged(usize),
    Reorder,
    RemoveAndApply,
    Drain(usize),
}

/// A use of data by the container with this identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Use {
    Path { container: u32, path: &'static str },
    Link { container: u32, database: u32 },
}

#[derive(Clone)]
struct Container {
    id: u32,
    name: &'static str,
    image: &'static str,
    has_route: bool,
    /// Each source, with its path.
    mounts: Vec<(&'static str, &'static str)>,
}

#[derive(Clone)]
struct Database {
    id: u32,
    name: &'static str,
    user: &'static str,
    has_volume: bool,
    is_managed: bool,
}

#[derive(Clone)]
pub struct Project {
    containers: Vec<Container>,
    databases: Vec<Database>,
    next_id: u32,
}

fn choose<T: Copy>(all: &[T], number: usize) -> T {
    all[number % all.len()]
}

fn choose_mut<T>(all: &mut [T], number: usize) -> Option<&mut T> {
    let count = all.len();
    all.get_mut(number.checked_rem(count)?)
}

fn remove<T>(all: &mut Vec<T>, number: usize) {
    if let Some(index) = number.checked_rem(all.len()) {
        all.remove(index);
    }
}

impl Container {
    fn new(id: u32, name: &'static str, kind: usize) -> Self {
        let image = choose(&["plain:1", IMAGE_WITH_VOLUME], kind);
        Self { id, name, image, has_route: kind % 4 >= 2, mounts: Vec::new() }
    }

    fn edit_mounts(&mut self, edit: Edit) {
        match edit {
            Edit::AddMount { source, path, .. }
                if self.mounts.iter().all(|it| it.1 != choose(&PATHS, path)) =>
            {
                self.mounts.push((choose(&SOURCES, source), choose(&PATHS, path)));
            }
            Edit::RemoveMount { mount, .. } => remove(&mut self.mounts, mount),
            Edit::ChangeSource { source, .. } if !self.mounts.is_empty() => {
                self.mounts[0].0 = choose(&SOURCES, source)
            }
            _ => {}
        }
    }
}

impl Project {
    pub fn first() -> Self {
        let app = Container { mounts: vec![("data", "/data")], ..Container::new(1, "app", 0) };
        Self {
            containers: vec![app, Container::new(2, "worker", 0), Container::new(3, "images", 3)],
            databases: vec![Database { id: 0, name: "db", user: "site", has_volume: true, is_managed: true }],
            next_id: 4,
        }
    }

    /// The project after an edit. One that would make the file invalid changes nothing.
    pub fn with(&self, edit: Edit) -> Self {
        let mut edited = self.clone();
        edited.next_id += 1;
        edited.edit_containers(edit);
        edited.edit_databases(edit);

        let mut names: Vec<&str> = edited.containers.iter().map(|it| it.name).collect();
        names.extend(edited.databases.iter().map(|it| it.name));
        let is_valid =
            !edited.containers.is_empty() && (1..names.len()).all(|at| !names[..at].contains(&names[at]));
        if is_valid { edited } else { self.clone() }
    }

    fn edit_containers(&mut self, edit: Edit) {
        let all = &mut self.containers;
        match edit {
            Edit::AddContainer { name, kind } => {
                all.push(Container::new(self.next_id, choose(&CONTAINERS, name), kind))
            }
            Edit::RemoveContainer(container) => remove(all, container),
            Edit::RenameContainer { container, name } => {
                choose_mut(all, container).unwrap().name = choose(&CONTAINERS, name)
            }
            Edit::AddMount { container, .. }
            | Edit::RemoveMount { container, .. }
            | Edit::ChangeSource { container, .. } => {
                choose_mut(all, container).unwrap().edit_mounts(edit);
            }
            Edit::Reorder => {
                all.reverse();
                all.iter_mut().for_each(|container| container.mounts.reverse());
            }
            _ => {}
        }
    }

    fn edit_databases(&mut self, edit: Edit) {
        let all = &mut self.databases;
        match edit {
            Edit::AddDatabase { name, has_volume } => {
                let name = choose(&DATABASES, name);
                all.push(Database { id: self.next_id, name, user: "site", has_volume, is_managed: true });
            }
            Edit::RemoveDatabase(database) => remove(all, database),
            Edit::Reorder => all.reverse(),
            Edit::RenameDatabase { database, .. }
            | Edit::ChangeUser(database)
            | Edit::ToggleManaged(database) => {
                let Some(database) = choose_mut(all, database) else { return };
                match edit {
                    Edit::RenameDatabase { name, .. } => database.name = choose(&DATABASES, name),
                    Edit::ChangeUser(_) => {
                        database.user = if database.user == "site" { "other" } else { "site" }
                    }
                    _ => database.is_managed = !database.is_managed,
                }
            }
            _ => {}
        }
    }

    /// The Compose file. It is written line by line, so that it has the containers in their order.
    pub fn text(&self) -> String {
        let mut text = "name: shop\nservices:\n".to_owned();
        let mut volumes = json!({ "data": null, "files": null });
        for container in &self.containers {
            text += &format!("  {}: {}\n", container.name, self.container_entry(container));
        }
        for database in &self.databases {
            let mut entry = json!({
                "image": "postgres:15",
                "command": format!("-c port={}", database.port()),
                "environment": { "POSTGRES_USER": database.user, "POSTGRES_PASSWORD": "long-password" },
                "x-muster": { "managed": database.is_managed },
            });
            if database.has_volume {
                entry["volumes"] = json!([format!("rows{}:{DATABASE_PATH}", database.id)]);
                volumes[format!("rows{}", database.id)] = Value::Null;
            }
            text += &format!("  {}: {entry}\n", database.name);
        }
        format!("{text}volumes: {volumes}\n")
    }

    fn container_entry(&self, container: &Container) -> Value {
        let mounts: Vec<String> =
            container.mounts.iter().map(|(source, path)| format!("{source}:{path}")).collect();
        let mut entry = json!({ "image": container.image, "volumes": mounts, "environment": {} });
        for database in &self.databases {
            entry["environment"][format!("DATABASE_{}", database.id)] =
                json!(format!("{}:{}", database.name, database.port()));
        }
        if container.has_route {
            entry["x-muster"] = json!({ "host": format!("c{}.test", container.id), "port": 8000 + container.id, "certificate": "none" });
        }
        entry
    }

    /// The data to which each mount, each `VOLUME` and each link leads.
    pub fn data_in(&self, cluster: &Cluster) -> BTreeMap<Use, String> {
        let mut found = BTreeMap::new();
        for container in &self.containers {
            let of_image = (container.image == IMAGE_WITH_VOLUME).then_some(IMAGE_VOLUME);
            for path in container.mounts.iter().map(|(_, path)| *path).chain(of_image) {
                found.insert(
                    Use::Path { container: container.id, path },
                    cluster.data_at(container.name, path),
                );
            }
            for database in &self.databases {
                let data = if database.is_managed {
                    cluster.database_behind(container.name, database.name)
                } else {
                    cluster.data_at(database.name, DATABASE_PATH)
                };
                found.insert(Use::Link { container: container.id, database: database.id }, data);
            }
        }
        found
    }

    /// Each mount of a named volume, with that name.
    pub fn named_mounts(&self) -> Vec<(String, Use)> {
        let mut found = Vec::new();
        for container in &self.containers {
            for (source, path) in container.mounts.iter().filter(|(source, _)| !source.starts_with('.')) {
                found.push(((*source).to_owned(), Use::Path { container: container.id, path }));
            }
        }
        found
    }
}

impl Database {
    fn port(&self) -> u32 {
        6000 + self.id
    }
}
