//! Carries the tables and the positions of subscriptions over from versions below 17, for which `pg_upgrade` drops them. A
//! subscription without its tables confirms the publisher's rows and discards them.

use crate::replica::backend::Error;
use crate::replica::postgres::Layout;

const DATABASES: &str = "SELECT DISTINCT datname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
    WHERE current_setting('server_version_num')::int < 170000";
/// The statements that restore the state of the current database's subscriptions. `pg_upgrade` keeps the OIDs of tables, but not
/// those of subscriptions. `unfinished` names a table that is still being copied.
const STATEMENTS: &str = "WITH own AS (SELECT s.oid, subname, format('FROM pg_subscription s WHERE subname = %L \
    AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())', subname) AS source \
    FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()) \
    SELECT subname, CASE WHEN srsubstate NOT IN ('r', 's') THEN srrelid::regclass::text END AS unfinished, \
    format('INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn) SELECT s.oid, %1$s, %2$L, %3$L %4$s \
    AND NOT EXISTS (SELECT FROM pg_subscription_rel WHERE srsubid = s.oid AND srrelid = %1$s)', srrelid, srsubstate, srsublsn, source) \
    AS statement FROM own JOIN pg_subscription_rel ON srsubid = own.oid \
    UNION ALL SELECT subname, NULL, format('SELECT pg_replication_origin_advance(''pg_'' || s.oid, %L) %s', remote_lsn, source) \
    FROM own JOIN pg_replication_origin_status ON external_id = 'pg_' || own.oid WHERE remote_lsn <> '0/0'";

/// The statements for each database. The subscriptions must be disabled, so that their state no longer changes.
#[derive(Default)]
pub(super) struct Subscriptions(Vec<(String, Vec<String>)>);

impl Subscriptions {
    /// Asks the running server of the old version.
    pub async fn read(old: &Layout) -> Result<Self, Error> {
        let mut all = Self::default();
        for row in old.session().rows(DATABASES).await? {
            let database = row.text("datname");
            let rows = old.session().in_database(database).rows(STATEMENTS).await?;
            if let Some(row) = rows.iter().find(|row| !row.text("unfinished").is_empty()) {
                return Err(Error::Failed(format!(
                    "the subscription {:?} has not finished copying the table {}; enable it until it has, and disable it again",
                    row.text("subname"),
                    row.text("unfinished")
                )));
            }
            all.0.push((
                database.to_owned(),
                rows.iter().map(|row| row.text("statement").to_owned()).collect(),
            ));
        }
        Ok(all)
    }

    /// Writes the state to the running server of the new version.
    pub async fn restore(&self, new: &Layout) -> Result<(), Error> {
        for (database, statements) in &self.0 {
            let mut session = new.session().in_database(database);
            for statement in statements {
                session.rows(statement).await?;
            }
        }
        Ok(())
    }

    pub fn warning(&self) -> Option<String> {
        let advice = "after the upgrade, run ALTER SUBSCRIPTION ... ENABLE; each subscription continues where it has stopped";
        (!self.0.is_empty()).then(|| advice.to_owned())
    }
}
