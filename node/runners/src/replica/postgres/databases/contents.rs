//! Creates the extensions of a declared database, and finds tables that its owner cannot use.

use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::Role;
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::postgres::sql::{CHECKPOINT_TIME, Session};

/// `session` is connected to the role's database.
pub(super) async fn create_extensions(session: &mut Session, role: &Role) -> Result<(), Error> {
    if role.extensions.is_empty() {
        return Ok(());
    }

    let present = session.rows("SELECT extname FROM pg_extension").await?;
    for name in &role.extensions {
        if present.iter().any(|row| row.text("extname") == name) {
            continue;
        }
        // With the session's own search path, the objects would be created in pg_catalog.
        let statement = format!(
            "SET LOCAL search_path = public; SET LOCAL lock_timeout = '5s'; CREATE EXTENSION IF NOT EXISTS {} CASCADE",
            escape_identifier(name)
        );
        session.rows_within(&statement, CHECKPOINT_TIME).await?;
        log_line(format_args!("created the extension {name} in the database {}", role.database));
    }
    Ok(())
}

/// Describes the tables on which the role has no privilege at all, with the remedy.
///
/// A schema that the role cannot enter is taken to be private, unless the role can use no table anywhere.
pub(super) async fn find_unusable_tables(
    session: &mut Session,
    role: &Role,
) -> Result<Option<String>, Error> {
    let name = escape_literal(&role.name);
    let query = format!(
        "WITH tables AS (SELECT format('%I.%I', nspname, relname) AS name, pg_get_userbyid(relowner) AS owner, \
         has_schema_privilege({name}, n.oid, 'USAGE') AS may_enter, \
         has_any_column_privilege({name}, c.oid, 'SELECT, INSERT, UPDATE') AS may_use \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         WHERE relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^pg_' AND nspname <> 'information_schema' \
         AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')) \
         SELECT name, owner, may_enter FROM tables WHERE NOT (may_enter AND may_use) \
         AND (may_enter OR NOT EXISTS (SELECT FROM tables WHERE may_enter AND may_use)) ORDER BY name LIMIT 2"
    );
    let rows = session.rows(&query).await?;
    let Some(first) = rows.first() else { return Ok(None) };

    let table = first.text("name").replace(char::is_control, "?");
    let others = if rows.len() > 1 { " and others" } else { "" };
    let objects = if first.is_true("may_enter") { "each table" } else { "each table and its schema" };
    Ok(Some(format!(
        "the role {} cannot use the table {table}{others}, which the role {} owns; in that database, change the owner of \
         {objects}, as with ALTER TABLE {table} OWNER TO {}, or move a private one to another schema",
        role.name,
        first.text("owner").escape_debug(),
        escape_identifier(&role.name)
    )))
}
