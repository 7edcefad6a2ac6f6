//! The differences between the databases: their service files and their clients.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use muster_harness::tool::{Finished, run_inside};
use muster_harness::{Cluster, HarnessError};

use crate::stage::TestResult;

/// Contains the characters that the scripts must quote.
pub const PASSWORD: &str = r#"horse 'battery' "staple" \n $HOME"#;
/// The only row of the data that is adopted. Writers never use it.
pub const EXISTING_ROW: u64 = 0;
pub const MARIADB_SERVER: &str = "/usr/sbin/mariadbd";
/// A writing client is killed after this many seconds, because a crashed host does not close its connections.
const WRITE_SECONDS: u32 = 2;
/// The same for a client that reads all rows.
const READ_SECONDS: u32 = 30;

pub fn redis_server() -> String {
    std::env::var("MUSTER_TEST_REDIS_SERVER").unwrap_or_else(|_| "/usr/bin/redis-server".to_owned())
}

fn redis_client() -> String {
    format!("{}-cli", redis_server().trim_end_matches("-server"))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Redis,
    MariaDb,
}

/// A service file, and the parts of it that a case replaces or depends on.
pub struct Example {
    pub file: &'static str,
    pub script: &'static str,
    pub service: &'static str,
    pub secret: &'static str,
    pub user: &'static str,
    pub data: &'static str,
    pub port: &'static str,
}

impl Engine {
    pub fn example(self) -> Example {
        match self {
            Self::Redis => Example {
                file: include_str!("redis.toml"),
                script: "redis",
                service: "sessions",
                secret: "redis-password",
                user: "redis",
                data: "/var/lib/redis/sessions",
                port: "6379",
            },
            Self::MariaDb => Example {
                file: include_str!("mariadb.toml"),
                script: "mariadb",
                service: "shop-db",
                secret: "mariadb-replication",
                user: "mysql",
                data: "/var/lib/mariadb/shop",
                port: "3306",
            },
        }
    }

    /// Adapts the example to small servers on hosts that share a file system.
    pub fn adapt(self, file: &str) -> String {
        match self {
            Self::Redis => file.replace("env = {", &format!("env = {{ REDIS_SERVER = {:?},", redis_server())),
            Self::MariaDb => {
                let options = r#""server", "--no-defaults", "--tmpdir=..", "--skip-name-resolve",
                    "--innodb-buffer-pool-size=16M", "--innodb-log-file-size=4M", "--aria-pagecache-buffer-size=4M","#;
                file.replace(r#""server","#, options)
            }
        }
    }

    /// Sends commands to a server from the test network.
    fn client(
        self,
        namespace: &str,
        address: &str,
        input: &str,
        seconds: u32,
    ) -> Result<Finished, HarnessError> {
        let client = match self {
            Self::Redis => format!("{} --raw", redis_client()),
            Self::MariaDb => {
                "mariadb --no-defaults --batch --skip-column-names --unbuffered -u app".to_owned()
            }
        };
        let script = format!(
            r#"printf %s "$1" | REDISCLI_AUTH=$2 MYSQL_PWD=app timeout -k 1 {seconds} {client} -h {address}"#
        );
        run_inside(namespace, Path::new("sh"), &["-c", &script, "sh", input, PASSWORD])
    }

    /// Inserts rows one by one, and returns those whose write is protected.
    pub fn write(self, namespace: &str, address: &str, rows: Range<u64>) -> Vec<u64> {
        let statement = |row| match self {
            Self::Redis => format!("SADD rows {row}\nWAIT 1 500\nECHO row{row}\n"),
            Self::MariaDb => format!("INSERT INTO shop.item VALUES ({row}); SELECT 'row{row}';\n"),
        };
        let input: String = rows.map(statement).collect();
        let output = self
            .client(namespace, address, &input, WRITE_SECONDS)
            .map(|done| done.stdout)
            .unwrap_or_default();
        let lines: Vec<&str> =
            output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).collect();
        let row = |line: &str| line.strip_prefix("row")?.parse().ok();
        match self {
            // Each row begins after the previous row's ECHO, or at the start.
            Self::Redis => {
                let replies = lines.split_inclusive(|line| line.starts_with("row"));
                replies
                    .filter_map(|reply| if let ["1", "1" | "2", last] = reply { row(last) } else { None })
                    .collect()
            }
            // The client stops at the first error.
            Self::MariaDb => lines.into_iter().filter_map(row).collect(),
        }
    }

    /// All rows of one server.
    pub fn rows(self, cluster: &Cluster, node: &str) -> Result<BTreeSet<u64>, HarnessError> {
        let query = match self {
            Self::Redis => "SMEMBERS rows\n",
            Self::MariaDb => "SELECT id FROM shop.item",
        };
        let done = self
            .client(&cluster.network().switch(), &cluster.network().address(node)?, query, READ_SECONDS)?
            .success()?;
        let rows = done.stdout.split_whitespace().map(str::parse).collect::<Result<_, _>>();
        rows.map_err(|_| HarnessError::broken(format!("{node} replied: {}", done.text())))
    }

    /// Runs a shell script in a data directory, as the user of the server.
    fn as_owner(self, cluster: &Cluster, data: &Path, script: &str) -> TestResult {
        let (user, data) = (self.example().user, data.display());
        let script = format!("set -e; mkdir -p {data}; cd {data}; {script}");
        let args = [
            "--reuid",
            user,
            "--regid",
            user,
            "--clear-groups",
            "timeout",
            "-k",
            "1",
            "60",
            "sh",
            "-c",
            &script,
        ];
        run_inside(&cluster.network().switch(), Path::new("setpriv"), &args)?.success().map(drop)
    }

    /// Creates the table and the account of the writers on the primary, whose data directory is `data`.
    pub fn create_schema(self, cluster: &Cluster, data: &Path) -> TestResult {
        let script = r#"mariadb --no-defaults -u mysql -S ./muster.sock -e "CREATE DATABASE IF NOT EXISTS shop;
            CREATE TABLE IF NOT EXISTS shop.item (id BIGINT PRIMARY KEY);
            GRANT SELECT, INSERT ON shop.* TO app IDENTIFIED BY 'app'""#;
        if self == Self::Redis { Ok(()) } else { self.as_owner(cluster, data, script) }
    }

    /// Runs a statement as the administrator of the server whose data directory is `data`.
    pub fn administer(self, cluster: &Cluster, data: &Path, statement: &str) -> TestResult {
        let script = match self {
            Self::Redis => format!(
                "REDISCLI_AUTH='{}' {} -s muster.sock {statement}",
                PASSWORD.replace('\'', r"'\''"),
                redis_client()
            ),
            Self::MariaDb => format!("mariadb --no-defaults -u mysql -S ./muster.sock -e '{statement}'"),
        };
        self.as_owner(cluster, data, &script)
    }

    /// Leaves a MariaDB client that holds a read lock until it is disconnected, or for two minutes.
    pub fn lock_tables(self, cluster: &Cluster, data: &Path) -> TestResult {
        let script = "setsid mariadb --no-defaults -u mysql -S ./muster.sock --unbuffered \
            -e 'LOCK TABLES shop.item READ; SELECT 1; DO SLEEP(120)' >../locked 2>&1 </dev/null &
            until [ -s ../locked ]; do sleep 0.05; done; grep -qx 1 ../locked; rm ../locked";
        self.as_owner(cluster, data, script)
    }

    /// Leaves the data of a stopped stand-alone server with [`EXISTING_ROW`] in `data`.
    pub fn create_existing_data(self, cluster: &Cluster, data: &Path) -> TestResult {
        let script = match self {
            Self::Redis => format!(
                r#"{server} --port 0 --unixsocket old.sock &
                until {client} -s old.sock SADD rows {EXISTING_ROW}; do sleep 0.05; done
                {client} -s old.sock SHUTDOWN SAVE; wait"#,
                server = redis_server(),
                client = redis_client()
            ),
            Self::MariaDb => format!(
                r#"options="--no-defaults --datadir=$PWD --tmpdir=$PWD/.. --innodb-log-file-size=4M"
                mariadb-install-db $options --skip-test-db --auth-root-socket-user=mysql
                printf '%s;\n' 'CREATE DATABASE shop' 'CREATE TABLE shop.item (id BIGINT PRIMARY KEY)' \
                    'INSERT INTO shop.item VALUES ({EXISTING_ROW})' | {MARIADB_SERVER} $options --bootstrap"#
            ),
        };
        self.as_owner(cluster, data, &script)
    }
}
