//! The participants, in a map with consecutive integer keys. Lookups must be fast, because every event needs several.

use std::ops::{Index, IndexMut};

use muster_core::id::NodeId;

/// The participants of one kind, with consecutive ids.
#[derive(Debug)]
pub struct Roster<T> {
    first: u64,
    members: Vec<T>,
}

impl<T> Roster<T> {
    /// An empty roster whose first member will have this id.
    #[must_use]
    pub fn from(first: NodeId) -> Self {
        Self { first: first.0, members: Vec::new() }
    }

    /// Adds a member with the next id.
    pub fn push(&mut self, member: T) {
        self.members.push(member);
    }

    /// All ids in ascending order. The iterator does not borrow the roster.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + Clone + use<T> {
        let count = u64::try_from(self.members.len()).unwrap_or(0);
        (self.first..self.first + count).map(NodeId)
    }

    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.get(&id).is_some()
    }

    #[must_use]
    pub fn get(&self, id: &NodeId) -> Option<&T> {
        self.members.get(self.place(*id))
    }

    pub fn get_mut(&mut self, id: &NodeId) -> Option<&mut T> {
        let place = self.place(*id);
        self.members.get_mut(place)
    }

    /// All members, by ascending id.
    pub fn values(&self) -> std::slice::Iter<'_, T> {
        self.members.iter()
    }

    /// All members, by ascending id.
    pub fn values_mut(&mut self) -> std::slice::IterMut<'_, T> {
        self.members.iter_mut()
    }

    fn place(&self, id: NodeId) -> usize {
        usize::try_from(id.0.wrapping_sub(self.first)).unwrap_or(usize::MAX)
    }
}

impl<T> Index<NodeId> for Roster<T> {
    type Output = T;

    fn index(&self, id: NodeId) -> &T {
        &self.members[self.place(id)]
    }
}

impl<T> IndexMut<NodeId> for Roster<T> {
    fn index_mut(&mut self, id: NodeId) -> &mut T {
        let place = self.place(id);
        &mut self.members[place]
    }
}
