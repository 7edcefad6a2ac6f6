//! A seed for the commands of promotable services.

use muster_core::command::Command;
use muster_core::id::{Generation, ServiceName, SlotId};
use muster_core::plan::{Action, ActionKind, Plan, Target};
use muster_core::promotion::{Activity, Data, Position, Report};
use muster_core::spec::{Mode, Replication, RoleSpec};
use muster_core::state::State;
use muster_core::state::replica_sets::PromotionCommand;

use crate::scene;

/// Creates two instances, promotes the first, and loses it during a switchover.
pub(super) fn commands(state: &State) -> Vec<Command> {
    let service = ServiceName::new("pair").expect("a legal name");
    let mut spec = scene::spec("pair", Mode::Promotable(Replication::new(2)));
    let script = vec!["/opt/role".to_owned()];
    spec.tasks[0].role = Some(Box::new(RoleSpec {
        data: "/var/lib/pair".to_owned(),
        status: script.clone(),
        position: script.clone(),
        promote: script.clone(),
        follow: script,
        ..RoleSpec::default()
    }));
    let hosts: Vec<_> = state.sessions.values().take(2).collect();
    let assign = |(session, index): (&&muster_core::state::session::Session, u64)| Action {
        slot: SlotId { service: service.clone(), index },
        kind: ActionKind::Assign(Target { node: session.node, session: Some(session.id) }),
        reason: String::new(),
    };
    let base = muster_core::id::Revision(state.revision.0 + 1);
    let plan = Plan { base, actions: hosts.iter().zip(0..).map(assign).collect() };
    let report = |host: usize, data, activity, timeline| {
        let at = Position { timeline, offset: 9 };
        let report = Report {
            run: 1,
            copy: 1,
            data,
            activity,
            timeline,
            position: Some(at),
            barrier: Some((1, at)),
            ..Report::default()
        };
        PromotionCommand::Report {
            node: hosts[host].node,
            member: host as u64,
            generation: Generation(base.0 + 1),
            report: Box::new(report),
        }
    };
    let steps = [
        report(0, Data::Empty, Activity::Starting, 0),
        report(1, Data::Empty, Activity::Starting, 0),
        report(0, Data::Present, Activity::Detached, 1),
        report(0, Data::Present, Activity::Primary, 2),
        report(1, Data::Present, Activity::Streaming, 2),
        PromotionCommand::Reinit { node: hosts[1].node },
        PromotionCommand::PauseFailover(true),
        PromotionCommand::Switchover { to: None },
        PromotionCommand::PrimaryExited { node: hosts[0].node, timeline: 2, guard_boot: hosts[0].guard_boot },
        report(1, Data::Present, Activity::Detached, 3),
        PromotionCommand::Promote { node: hosts[1].node, accept_loss: true },
        PromotionCommand::Advance,
    ];
    let steps = steps.map(|command| Command::Promotion { service: service.clone(), command });
    [Command::PutServices { services: vec![spec], if_revision: None }, Command::ApplyPlan(plan)]
        .into_iter()
        .chain(steps)
        .collect()
}
