//! The dependencies between the tasks of an instance.

use crate::spec::{Driver, ServiceSpec, TaskSpec};

/// Which task waits for which, directly or indirectly. A task depends only on earlier ones, so there are no cycles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// For each task, one flag for each earlier task.
    depends: Vec<Vec<bool>>,
}

impl Order {
    /// The dependencies of a spec that includes the holders of its mounts.
    #[must_use]
    pub fn of(spec: &ServiceSpec) -> Self {
        let mut depends: Vec<Vec<bool>> = Vec::with_capacity(spec.tasks.len());

        for task in 0..spec.tasks.len() {
            let mut row = vec![false; task];
            for (earlier, earlier_row) in depends.iter().enumerate() {
                if !depends_directly(&spec.tasks, task, earlier) {
                    continue;
                }
                row[earlier] = true;

                // The earlier row is already complete, so one pass finds all indirect dependencies.
                for (indirect, &is_dependency) in earlier_row.iter().enumerate() {
                    if is_dependency {
                        row[indirect] = true;
                    }
                }
            }
            depends.push(row);
        }
        Self { depends }
    }

    /// Whether `task` waits for `other`.
    #[must_use]
    pub fn depends(&self, task: usize, other: usize) -> bool {
        self.depends.get(task).and_then(|row| row.get(other)).is_some_and(|depends| *depends)
    }

    /// The tasks that `task` waits for.
    pub fn dependencies(&self, task: usize) -> impl Iterator<Item = usize> {
        (0..task).filter(move |other| self.depends(task, *other))
    }

    /// Whether they are the same task, or one of them waits for the other.
    pub(super) fn are_related(&self, one: usize, other: usize) -> bool {
        one == other || self.depends(one, other) || self.depends(other, one)
    }
}

/// Whether it is the implicit task that holds a mount for the others.
#[must_use]
pub fn is_holder(task: &TaskSpec) -> bool {
    matches!(task.driver, Driver::Mount(_))
}

fn depends_directly(tasks: &[TaskSpec], task: usize, earlier: usize) -> bool {
    let own = &tasks[task];
    let other = &tasks[earlier];

    // A holder waits for the same tasks as the first user of its mount, which follows it.
    let user = tasks[task..].iter().find(|task| !is_holder(task)).unwrap_or(own);
    let is_named = user.after.as_ref().is_none_or(|names| names.contains(&other.name));

    let needs_its_mount = if let Driver::Mount(held) = &other.driver {
        // Each holder mounts in the namespace of the previous one.
        is_holder(own) || own.mounts.iter().any(|mount| mount.is_held_as(&held.mount))
    } else {
        false
    };

    // A standby is complete when only the tasks of the primary are left to start.
    let follows_standby_task = own.only_primary && !other.only_primary;

    is_named || needs_its_mount || follows_standby_task
}
