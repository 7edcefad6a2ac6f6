//! The primary and the standbys of a promotable service as text.

use muster_view::replication::{MajorUpgrade, Replica, Replication};
use muster_view::state::{ReplicaState, ReplicationState};

use crate::output::plain::one_line;
use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table};
use crate::time_format;

/// Adds the summary to the head of `service show`. `database` is the service's only declared one.
pub fn add_summary(head: &mut Table, replication: &Replication, database: Option<&str>) {
    let Replication { timeline, confirmed_by, declared_confirmed_by: declared, .. } = replication;
    let primary = match (&replication.primary, &replication.switchover_to) {
        (Some(node), Some(to)) => {
            Cell::painted(format!("{node}, timeline {timeline}, switching over to {to}"), Paint::Warn)
        }
        (Some(node), None) if replication.state == ReplicationState::Serving => {
            format!("{node}, timeline {timeline}").into()
        }
        (Some(node), None) => {
            Cell::painted(format!("{node}, timeline {timeline}, not ready for clients"), Paint::Warn)
        }
        (None, _) => Cell::painted("none", Paint::Bad),
    };
    head.row(["primary".into(), primary]);
    add_uris(head, replication, database);
    if replication.state == ReplicationState::Serving {
        let rule = match confirmed_by {
            0 => "not confirmed by a standby".to_owned(),
            1 => "confirmed by 1 standby".to_owned(),
            more => format!("confirmed by {more} standbys"),
        };
        let commits = if replication.commits_blocked {
            Cell::painted("blocked: too few standbys replicate", Paint::Bad)
        } else if confirmed_by < declared {
            Cell::painted(format!("{rule} (confirmed_by = {declared} is not in effect)"), Paint::Warn)
        } else {
            rule.into()
        };
        head.row(["commits".into(), commits]);
    }
    if let Some(text) = replication.failover_text() {
        let cell =
            if replication.is_failover_ready() { text.into() } else { Cell::painted(text, Paint::Warn) };
        head.row(["failover".into(), cell]);
    }
    if let Some(text) = replication.failback_text() {
        head.row(["failback".into(), text.into()]);
    }
    if let Some(text) = replication.upgrade.as_ref().and_then(MajorUpgrade::text) {
        head.row(["upgrade".into(), text.into()]);
    }
}

/// The table of the copies, and the connection strings.
pub fn details(replication: &Replication, screen: &Screen) -> String {
    let mut table = Table::new()
        .shrinks("INSTANCE")
        .shrinks("NODE")
        .fixed("ROLE")
        .fixed("STATE")
        .right("TIMELINE")
        .right(if replication.connection_string.is_some() { "LSN" } else { "POSITION" })
        .right("LAG")
        .fixed("IN SYNC");
    let mut remarks = Table::new().fixed("").wraps("");
    for replica in &replication.instances {
        let position = replica.position.as_ref();
        let is_bytes = position.is_some_and(|at| at.lsn.is_some());
        let lag = replica.lag.map(|lag| if is_bytes { size(lag) } else { lag.to_string() });
        table.row([
            replica.instance.as_str().into(),
            replica.node.clone().unwrap_or_default().into(),
            replica.role_text().into(),
            Cell::painted(replica.state.as_str(), paint(replica)),
            position.map(|at| at.timeline.to_string()).unwrap_or_default().into(),
            position
                .map(|at| at.lsn.clone().unwrap_or_else(|| at.offset.to_string()))
                .unwrap_or_default()
                .into(),
            replica.lag_text(lag).unwrap_or_default().into(),
            replica.in_sync_text().into(),
        ]);
        for remark in remarks_of(replica, screen.now_ms) {
            remarks.row([replica.instance.as_str().into(), remark]);
        }
    }
    let mut text = table.draw(screen);
    if !remarks.is_empty() {
        text.push('\n');
        text.push_str(&remarks.draw(screen));
    }
    text + &connection_strings(replication, screen)
}

/// Adds the URIs that have one address, and that every driver therefore accepts.
fn add_uris(head: &mut Table, replication: &Replication, database: Option<&str>) {
    let uris = [(&replication.local_uri, "on a node"), (&replication.vip_uri, "virtual IP; set timeouts")];
    let mut label = "connect";
    for (uri, path) in uris {
        if let Some(uri) = uri {
            let uri = match database.zip(uri.rsplit_once('/')) {
                Some((database, (server, _placeholder))) => format!("{server}/{database}"),
                None => uri.clone(),
            };
            head.row([std::mem::take(&mut label).into(), format!("{uri} (any driver, {path})").into()]);
        }
    }
}

/// The strings that only some drivers accept. Without `wide`, libpq has only that for the recommended port.
fn connection_strings(replication: &Replication, screen: &Screen) -> String {
    let published = replication.published_connection_string.as_ref();
    let shows_direct = screen.wide || published.is_none();
    let direct = if shows_direct { replication.connection_string.as_ref() } else { None };
    let shows_vip = screen.wide || replication.vip_uri.is_none();
    let vip = if shows_vip { replication.vip_connection_string.as_ref() } else { None };

    let strings = [
        (
            "URI for other machines (not for node-postgres; set timeouts in the driver)",
            replication.published_uri.as_ref(),
        ),
        ("connection string for the published port (libpq only, as in psql and psycopg)", published),
        ("connection string for the servers' own port (libpq only)", direct),
        ("connection string for the virtual IP (libpq only)", vip),
        (
            "JDBC URL (add socketTimeout to detect a crash; it also limits statements)",
            replication.jdbc_url.as_ref(),
        ),
    ];

    // Not in a table: a wrapped line could not be copied.
    let lines = strings
        .into_iter()
        .filter_map(|(title, string)| Some(format!("{title}:\n  {}\n", one_line(string?))));
    let text: String = lines.collect();
    if text.is_empty() { text } else { format!("\n{text}") }
}

fn paint(replica: &Replica) -> Paint {
    match replica.state {
        ReplicaState::Down => Paint::Bad,
        _ if replica.stale => Paint::Warn,
        ReplicaState::Primary | ReplicaState::Streaming | ReplicaState::Replaying => Paint::Good,
        ReplicaState::Starting
        | ReplicaState::Detached
        | ReplicaState::Copying
        | ReplicaState::Connecting
        | ReplicaState::Promoting
        | ReplicaState::Unknown(_) => Paint::Warn,
    }
}

fn remarks_of(replica: &Replica, now_ms: u64) -> impl Iterator<Item = Cell> {
    let warn = |text: String| Cell::painted(text, Paint::Warn);
    let pending = &replica.pending_restart;
    let is_down = replica.state == ReplicaState::Down;
    let reported = if is_down && replica.position.is_some() {
        replica.reported.as_deref().and_then(time_format::parse_iso)
    } else {
        None
    };
    let reinit = if is_down { "will be copied again when it returns" } else { "reinit in progress" };

    [
        reported.map(|at| {
            warn(format!(
                "last reported {}; its data may be newer than this position",
                time_format::relative(at, now_ms)
            ))
        }),
        replica
            .stale
            .then(|| warn("its agent is not responding, so this report may be out of date".to_owned())),
        replica.problem.as_ref().map(|problem| Cell::painted(format!("problem: {problem}"), Paint::Bad)),
        replica.delay_text().map(Cell::from),
        replica.promotion_text().map(warn),
        replica.retiring.then(|| "being removed".into()),
        replica.reinit_pending.then(|| reinit.into()),
        (!pending.is_empty()).then(|| warn(format!("pending restart: {}", pending.join(", ")))),
        replica.message.clone().map(Cell::from),
    ]
    .into_iter()
    .flatten()
}

/// Formats bytes in the largest unit that leaves two digits.
fn size(bytes: u64) -> String {
    let (count, unit) = muster_view::size::whole(bytes);
    format!("{count} {unit}")
}
