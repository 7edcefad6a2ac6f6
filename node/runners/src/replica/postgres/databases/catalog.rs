//! Reads the real state of the declared databases and roles.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_literal;

use super::Role;
use crate::replica::backend::Error;
use crate::replica::postgres::REPLICATION_ROLE;
use crate::replica::postgres::sql::{Row, Session};

/// The number of hexadecimal digits that stand for a database in the name of its record. An identifier has at most 63 bytes.
const HASH_DIGITS: usize = 32;

/// Muster's record of a database. It is a setting of the replication role, so that it outlasts the database and its owner.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Record {
    /// The database has never existed, and is about to be created.
    Pending,
    /// The database has existed.
    Created,
}

impl Record {
    fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Created => "created",
        }
    }

    /// The statement that stores it.
    pub fn statement(self, database: &str) -> String {
        format!("ALTER ROLE {REPLICATION_ROLE} SET {} = '{}'", setting(database), self.as_str())
    }
}

fn setting(database: &str) -> String {
    format!("muster.database_{}", &blake3::hash(database.as_bytes()).to_hex()[..HASH_DIGITS])
}

/// An existing role.
#[derive(Clone, Default, PartialEq)]
#[expect(clippy::struct_excessive_bools, reason = "these are independent attributes of a role")]
pub(super) struct Attributes {
    pub is_superuser: bool,
    pub can_log_in: bool,
    pub is_expired: bool,
    /// Whether it is a member of the owner, and its sessions begin with `SET ROLE` to the owner.
    pub acts_as_owner: bool,
    pub verifier: String,
    pub comment: String,
}

/// A declared role and its database.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Found {
    /// `None` if the role does not exist.
    pub role: Option<Attributes>,
    /// The owner of the database; `None` if the database does not exist.
    pub owner: Option<String>,
    pub record: Option<Record>,
    /// Whether the database refuses even the superuser.
    pub is_closed: bool,
    /// Whether the role lacks `CONNECT`, or a connection limit of 0 applies to it.
    pub is_locked_out: bool,
}

impl From<&Row> for Found {
    fn from(row: &Row) -> Self {
        let role = row.is_true("has_role").then(|| Attributes {
            is_superuser: row.is_true("rolsuper"),
            can_log_in: row.is_true("rolcanlogin"),
            is_expired: row.is_true("is_expired"),
            acts_as_owner: row.is_true("acts_as_owner"),
            verifier: row.text("rolpassword").to_owned(),
            comment: row.text("comment").to_owned(),
        });
        Self {
            role,
            is_closed: row.is_true("is_closed"),
            is_locked_out: row.is_true("is_locked_out"),
            owner: Some(row.text("owner").to_owned()).filter(|owner| !owner.is_empty()),
            record: [Record::Pending, Record::Created]
                .into_iter()
                .find(|it| it.as_str() == row.text("record")),
        }
    }
}

/// The state of each declared role, by its name.
#[derive(Default, PartialEq)]
pub(super) struct Catalog(pub BTreeMap<String, Found>);

impl Catalog {
    pub async fn read(session: &mut Session, declared: &[Role]) -> Result<Self, Error> {
        if declared.is_empty() {
            return Ok(Self::default());
        }
        let value = |Role { name, database, .. }: &Role| {
            format!("({}, {}, '{}')", escape_literal(name), escape_literal(database), setting(database))
        };
        let query = format!(
            "SELECT name, r.oid IS NOT NULL AS has_role, rolsuper, rolcanlogin, rolvaliduntil < now() AS is_expired, rolpassword, \
             shobj_description(r.oid, 'pg_authid') AS comment, pg_get_userbyid(datdba) AS owner, \
             NOT datallowconn OR datconnlimit = -2 AS is_closed, \
             rolconnlimit = 0 OR datconnlimit = 0 OR NOT has_database_privilege(r.oid, d.oid, 'CONNECT') AS is_locked_out, \
             EXISTS (SELECT FROM pg_auth_members WHERE member = r.oid AND pg_get_userbyid(roleid) = db) \
             AND EXISTS (SELECT FROM pg_db_role_setting WHERE setrole = r.oid AND setdatabase = 0 \
             AND ('role=' || db) = ANY (setconfig)) AS acts_as_owner, \
             (SELECT min(split_part(entry, '=', 2)) FROM pg_db_role_setting, unnest(setconfig) entry \
             WHERE setrole = to_regrole('{REPLICATION_ROLE}') AND split_part(entry, '=', 1) = setting) AS record \
             FROM (VALUES {}) AS declared (name, db, setting) \
             LEFT JOIN pg_authid r ON rolname = name LEFT JOIN pg_database d ON datname = db",
            declared.iter().map(value).collect::<Vec<_>>().join(", ")
        );
        let rows = session.rows(&query).await?;
        Ok(Self(rows.iter().map(|row| (row.text("name").to_owned(), row.into())).collect()))
    }
}
