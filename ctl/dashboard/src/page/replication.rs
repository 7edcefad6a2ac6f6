//! The roles and the replication lag of a promotable service.

use maud::{Markup, html};
use muster_view::replication::{MajorUpgrade, Replica, Replication};
use muster_view::state::{ReplicaRole, ReplicaState, ReplicationState};

use crate::route::{Page, Tab};
use crate::state::Tone;
use crate::text::{self, number};
use crate::widget::{self, pill, property};

pub fn card(replication: &Replication) -> Markup {
    let head = html! {
        th { "Instance" } th { "Role" } th { "Node" } th { "State" } th.r { "Lag" } th.r.wide { "Position" }
        th.wide { "In sync" } th.wide { "Details" }
    };
    let rows = html! { @for replica in &replication.instances { (row(replica)) } };
    let copy = |value: &str| html! { code { (value) } button.more type="button" data-copy { "Copy" } };
    let strings = [
        ("URI on a node", &replication.local_uri),
        ("URI of the virtual IP", &replication.vip_uri),
        ("URI for other machines (not node-postgres)", &replication.published_uri),
        ("Published port (libpq only)", &replication.published_connection_string),
        ("Servers' own port (libpq only)", &replication.connection_string),
        ("Virtual IP (libpq only)", &replication.vip_connection_string),
        ("JDBC URL (add socketTimeout)", &replication.jdbc_url),
    ];
    let content = html! {
        (widget::table("Replication", &head, &rows))
        dl.properties {
            @if let Some(obstacle) = &replication.obstacle { (property("Not serving", &pill((Tone::Bad, obstacle)))) }
            @if let Some(to) = &replication.switchover_to {
                (property("Switchover", &pill((Tone::Info, &format!("in progress, to {to}")))))
            }
            @if replication.state == ReplicationState::Serving { (property("Commits", &commits(replication))) }
            @if let Some(text) = replication.failover_text() {
                @let tone = if replication.is_failover_ready() { Tone::Ok } else { Tone::Warn };
                (property("Automatic failover", &pill((tone, &text))))
            }
            @if let Some(text) = replication.failback_text() { (property("Failback", &html! { (text) })) }
            @if let Some(text) = replication.upgrade.as_ref().and_then(MajorUpgrade::text) {
                (property("Major upgrade", &html! { (text) }))
            }
            @for (title, string) in strings {
                @if let Some(value) = string { (property(title, &copy(value))) }
            }
        }
    };
    let subtitle = format!("{}, timeline {}", replication.state, replication.timeline);
    widget::card("replication", "Replication", &subtitle, &html! {}, &content)
}

fn commits(replication: &Replication) -> Markup {
    let Replication { confirmed_by, declared_confirmed_by: declared, .. } = replication;
    let rule = match confirmed_by {
        0 => "not confirmed by a standby".to_owned(),
        1 => "confirmed by 1 standby".to_owned(),
        more => format!("confirmed by {more} standbys"),
    };
    if replication.commits_blocked {
        pill((Tone::Bad, "blocked: too few standbys replicate"))
    } else if confirmed_by < declared {
        pill((Tone::Warn, &format!("{rule}; confirmed_by = {declared} is not in effect")))
    } else {
        html! { (rule) }
    }
}

fn row(replica: &Replica) -> Markup {
    let tone = match replica.state {
        ReplicaState::Down => Tone::Bad,
        _ if replica.stale || replica.problem.is_some() => Tone::Warn,
        ReplicaState::Primary | ReplicaState::Streaming | ReplicaState::Replaying => Tone::Ok,
        ReplicaState::Starting
        | ReplicaState::Detached
        | ReplicaState::Copying
        | ReplicaState::Connecting
        | ReplicaState::Promoting
        | ReplicaState::Unknown(_) => Tone::Info,
    };
    let position = replica.position.as_ref();
    let lsn = position.and_then(|position| position.lsn.clone());
    let lag =
        replica.lag_text(replica.lag.map(|lag| if lsn.is_some() { text::bytes(lag) } else { number(lag) }));
    let service = replica.instance.split('/').next().unwrap_or_default();
    let selection = Page::Service(service.to_owned(), Tab::Summary).with("instance", &replica.instance);
    let pending = &replica.pending_restart;
    let details = [
        replica.stale.then(|| "its agent is not responding, so this report may be out of date".to_owned()),
        replica.problem.clone(),
        replica.delay_text(),
        replica.promotion_text(),
        replica.retiring.then(|| "being removed".to_owned()),
        replica.reinit_pending.then(|| "reinit in progress".to_owned()),
        (!pending.is_empty()).then(|| format!("pending restart: {}", pending.join(", "))),
        replica.message.clone(),
    ];
    html! {
        tr data-key=(replica.instance) data-replica=(replica.instance) data-role=(replica.role) {
            td { b { a href=(selection.href()) { (replica.instance) } } }
            td { @if replica.role == ReplicaRole::Primary { b { "primary" } } @else { (replica.role_text()) } }
            td { (widget::path(replica.node.as_deref(), None)) }
            td { (pill((tone, replica.state.as_str()))) }
            td.r { (lag.as_deref().unwrap_or("–")) }
            td.r.wide { code { (lsn.or(position.map(|position| number(position.offset))).unwrap_or_default()) } }
            td.wide { (replica.in_sync_text()) }
            td.dim.wrap.wide { (details.into_iter().flatten().collect::<Vec<_>>().join("; ")) }
        }
    }
}
