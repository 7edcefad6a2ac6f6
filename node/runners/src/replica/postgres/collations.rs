//! Compares the versions of collations. An index that was built with another sort order returns wrong results.

use std::collections::{BTreeMap, BTreeSet};

use super::sql::Session;
use super::{Layout, tools};
use crate::replica::backend::Error;

/// PostgreSQL records the version of a database's collation from this major version on.
const FIRST_VERSION: u32 = 15;
/// The first database whose recorded version differs from that of this host's library.
const MISMATCH: &str = "SELECT datname, datcollversion, pg_database_collation_actual_version(oid) AS actual FROM pg_database \
    WHERE CASE WHEN datallowconn AND datcollversion IS NOT NULL THEN datcollversion <> pg_database_collation_actual_version(oid) END LIMIT 1";
/// The versions of the collations that indexes of the current database name.
const INDEXED: &str = "SELECT collname::text AS name, pg_collation_actual_version(oid) AS version FROM pg_collation \
    WHERE collprovider <> 'd' AND oid IN (SELECT unnest(indcollation::oid[]) FROM pg_index)";
/// The same for its default collation.
const DEFAULT: &str = "SELECT 'default' AS name, pg_database_collation_actual_version(oid) AS version FROM pg_database \
    WHERE datname = current_database()";
/// The number of collations that a warning names.
const MAX_NAMED: usize = 5;

/// Reports a database whose indexes were built with another library than this host's. All copies have the same recorded
/// version, so this also compares the hosts.
pub(super) async fn find_mismatch(session: &mut Session, version: u32) -> Option<String> {
    if version < FIRST_VERSION {
        return None;
    }
    // An error must not count as a server that does not respond: this host may lack the locale.
    let row = match session.rows(MISMATCH).await {
        Ok(mut rows) => rows.pop()?,
        Err(Error::Failed(cause)) => {
            return Some(format!("cannot check the collations of the databases: {cause}"));
        }
        Err(_) => return None,
    };
    Some(format!(
        "database {:?} has collation version {}, but this host has {}, so its indexes can return wrong results; give all hosts \
         the same C library and ICU, then run REINDEX DATABASE and ALTER DATABASE ... REFRESH COLLATION VERSION",
        row.text("datname"),
        row.text("datcollversion"),
        row.text("actual")
    ))
}

/// Warns of the collations for which two running servers with the same schema have different versions.
pub(super) async fn compare(old: &Layout, new: &Layout) -> Result<Option<String>, Error> {
    let has_default = tools::program_version(old).await? >= FIRST_VERSION;
    let query = if has_default { format!("{DEFAULT} UNION {INDEXED}") } else { INDEXED.to_owned() };
    let mut changed = BTreeSet::new();
    for row in old.session().rows("SELECT datname FROM pg_database WHERE datallowconn").await? {
        let database = row.text("datname");
        let before = versions(old.session().in_database(database), &query).await?;
        let after = versions(new.session().in_database(database), &query).await?;
        let differing =
            before.iter().filter(|(name, version)| !version.is_empty() && after.get(*name) != Some(version));
        changed.extend(differing.map(|(name, _)| format!("{name:?} in database {database:?}")));
    }
    let mut names: Vec<String> = changed.iter().take(MAX_NAMED).cloned().collect();
    names.extend((changed.len() > MAX_NAMED).then(|| format!("and {} more", changed.len() - MAX_NAMED)));
    Ok((!names.is_empty()).then(|| {
        format!(
            "the new version has another version of these collations, so run REINDEX in their databases right after the upgrade: {}",
            names.join(", ")
        )
    }))
}

async fn versions(mut session: Session, query: &str) -> Result<BTreeMap<String, String>, Error> {
    let rows = session.rows(query).await?;
    Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.text("version").to_owned())).collect())
}
