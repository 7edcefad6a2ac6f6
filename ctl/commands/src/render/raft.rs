//! Raft status as text.

use muster_view::raft::Raft;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table, View};

impl View for Raft {
    fn table(&self, screen: &Screen) -> String {
        let leader = self.leader.as_deref().unwrap_or("none");
        let joint = if self.joint { ", membership change in progress" } else { "" };
        let head = format!(
            "view of {} ({}): leader {leader}, term {}\nlog {}, committed {}, applied {}, snapshot {}, \
             membership {}{joint}\n\n",
            self.node,
            self.state,
            self.term,
            self.last_log_index,
            self.committed_index,
            self.applied_index,
            self.snapshot_index,
            self.membership_id,
        );
        let mut table = Table::new()
            .shrinks("MEMBER")
            .right("ID")
            .fixed("ROLE")
            .right("LOG")
            .right("BEHIND")
            .wraps("ADDRESSES");
        for member in &self.members {
            let behind = member.matched_index.map(|at| self.last_log_index.saturating_sub(at));
            let role = match (member.voter, Some(&member.name) == self.leader.as_ref()) {
                (true, true) => "voter, leader",
                (true, false) => "voter",
                (false, _) => "standby",
            };
            table.row([
                member.name.as_str().into(),
                member.id.to_string().into(),
                role.into(),
                member.matched_index.map(|at| at.to_string()).unwrap_or_default().into(),
                Cell::painted(behind.map(|n| n.to_string()).unwrap_or_default(), Paint::Plain),
                member.addresses.join(", ").into(),
            ]);
        }
        head + &table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.members.iter().map(|member| member.name.clone()).collect()
    }
}
