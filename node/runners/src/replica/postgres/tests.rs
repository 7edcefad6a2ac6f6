//! The driver's checks of a database's history (P2, P8, P12): `live` with a real server, and `scripted` with the output of
//! PostgreSQL's programs for states that would need several servers.

mod live;
mod scripted;

use std::fs;
use std::os::unix::fs::symlink;

use muster_core::id::SecretName;
use muster_core::promotion::{Fork, Order, Settings};
use muster_core::spec::driver::postgres::{Directories, Programs};
use tempfile::TempDir;

use super::*;

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/replica/postgres/tests/program");

fn at(timeline: u64, offset: u64) -> Position {
    Position { timeline, offset }
}

/// The driver with its directories. Its programs are shell scripts.
struct Fixture {
    postgres: Postgres,
    root: TempDir,
}

impl Fixture {
    fn new(user: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        let [bin, data, state] = ["bin", "db", "db.muster"].map(|name| root.path().join(name));
        for directory in [&bin, &data, &state] {
            fs::create_dir(directory).unwrap();
        }
        let spec = PostgresSpec {
            programs: Programs::new(None, bin.display().to_string()),
            data: data.display().to_string(),
            directories: Directories::default(),
            port: 5432,
            user: None,
            password: SecretName::new("replication").unwrap(),
            superuser_password: None,
            databases: Default::default(),
            alternate_passwords: Default::default(),
            adopt: None,
            settings: Settings::default(),
            tls: None,
            tls_authority: None,
            archive: None,
            keep_old_data: None,
        };
        let layout = Layout {
            spec,
            data,
            external: External::default(),
            socket_dir: config::socket_dir(&state),
            state,
            user: user.to_owned(),
            password: "password".to_owned(),
            superuser_password: None,
        };
        Self { postgres: Postgres::with_layout(layout, Duration::from_secs(60)), root }
    }

    /// Defines or replaces a program.
    fn script(&self, name: &str, commands: &str) {
        let program = self.root.path().join("bin").join(name);
        fs::write(program.with_extension("sh"), commands).unwrap();
        if !program.exists() {
            symlink(PROGRAM, program).unwrap();
        }
    }

    /// Makes the primary answer [`tools::inspect_primary`] with this row, and other queries with none.
    fn set_primary(&self, row: &str) {
        self.script("psql", &format!("case \"$*\" in *system_identifier*) echo '{row}';; esac"));
    }

    fn wal(&self, name: &str) -> PathBuf {
        self.postgres.layout.wal().join(name)
    }

    /// The server has no TCP socket, and the primary's address is a directory without a socket.
    fn directive(&self, timeline: u64, order: Order) -> Directive {
        let parameters = [
            ("listen_addresses", ""),
            ("unix_socket_directories", ""),
            ("fsync", "off"),
            ("log_min_messages", "panic"),
        ];
        let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Directive {
            member: 1,
            timeline,
            order,
            peers: [(0, self.root.path().display().to_string())].into(),
            settings: Settings { parameters, ..Settings::default() },
            ..Directive::default()
        }
    }

    /// Follows the last of these timelines, each with the position at which it began.
    fn follow(&self, forks: &[(u64, Position)]) -> Directive {
        let forks: Vec<_> = forks.iter().map(|&(timeline, parent)| Fork { timeline, parent }).collect();
        let timeline = forks.last().unwrap().timeline;
        self.directive(timeline, Order::Follow { primary: 0, forks, is_source: true, barrier: None })
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.postgres.server.signal(nix::sys::signal::Signal::SIGQUIT);
    }
}
