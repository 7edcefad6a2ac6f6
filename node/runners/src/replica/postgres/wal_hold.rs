//! Makes the primary keep the WAL that a new copy needs, from the start of the copy until the standby has caught up.
//!
//! The slot is temporary and belongs to a `psql` session, so the primary drops it when the runner or its host dies. The session
//! waits inside a transaction, whose idle timeout also covers a runner that hangs.

use std::process::Stdio;
use std::time::Duration;

use muster_base::subprocess::Process;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::sql::parse_lsn;
use super::{Layout, tools};
use crate::replica::backend::Error;
use crate::replica::process;
use crate::replica::{data_dir, log_line};
use crate::task_clock::{sleep, timeout};

/// The most WAL that is kept for one copy if the primary has no `max_slot_wal_keep_size`.
const MAX_KEPT_BYTES: u64 = 8 << 30;
/// The pause between two advances of the slot.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Either side ends the session after the other has been silent for this long.
const SILENCE: Duration = Duration::from_secs(60);
/// The slot stays this many segments behind, because streaming begins at the start of the last incomplete record.
const MARGIN_SEGMENTS: u64 = 2;

/// A slot on the primary. Dropping it releases the slot.
pub(super) struct Hold {
    /// The `application_name` of a `pg_basebackup` whose progress advances the slot.
    pub application: String,
    received: watch::Sender<Option<u64>>,
    _task: AbortOnDropHandle<()>,
}

impl Hold {
    pub async fn begin(layout: &Layout, host: &str, member: u64) -> Result<Self, Error> {
        let slot = format!("muster_copy_{member}_{:x}", data_dir::random()?);
        let application = slot.replace('_', "-");
        let mut session = Session::open(layout, host)?;

        let created = session
            .numbers(&format!(
                "SET idle_in_transaction_session_timeout = {}; \
                 SELECT lsn, pg_size_bytes(current_setting('wal_segment_size')) \
                 FROM pg_create_physical_replication_slot('{slot}', true, true)",
                SILENCE.as_millis()
            ))
            .await;
        let [_, segment_bytes] = created.map_err(|error| {
            Error::Failed(format!(
                "cannot reserve WAL on the primary: {error}; each copy needs 2 of max_replication_slots and 3 of max_wal_senders"
            ))
        })?;

        let (received, progress) = watch::channel(None);
        let margin = segment_bytes.unwrap_or(0).saturating_mul(MARGIN_SEGMENTS);
        let keeper = Keeper { session, slot, application: application.clone(), margin, received: progress };
        let task = tokio::spawn(async move {
            if let Err(error) = keeper.run().await {
                log_line(format_args!("the primary no longer keeps WAL for this copy: {error}"));
            }
        });
        Ok(Self { application, received, _task: AbortOnDropHandle::new(task) })
    }

    /// Records the position up to which the standby has streamed.
    pub fn note_received(&self, offset: Option<u64>) {
        self.received.send_replace(offset);
    }
}

struct Keeper {
    session: Session,
    slot: String,
    application: String,
    margin: u64,
    received: watch::Receiver<Option<u64>>,
}

impl Keeper {
    /// Returns when the standby has caught up.
    async fn run(mut self) -> Result<(), Error> {
        let query = format!(
            "COMMIT; SELECT (SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = '{}'), pg_current_wal_flush_lsn(), \
             (SELECT min(restart_lsn) FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid \
             WHERE application_name = '{}'), pg_size_bytes(current_setting('max_slot_wal_keep_size'))",
            self.slot, self.application
        );
        let exceeded = || Error::Failed("it has reached its limit; raise max_slot_wal_keep_size".to_owned());

        loop {
            let [kept, end, copied, limit] = self.session.numbers(&query).await?;
            let kept = kept.ok_or_else(exceeded)?;
            let end = end.ok_or_else(exceeded)?;

            // The WAL is stored first by `pg_basebackup`, and then by the standby's receiver.
            let stored = copied.max(*self.received.borrow()).unwrap_or(0);
            let needed = kept.max(stored.saturating_sub(self.margin));
            if end.saturating_sub(needed) > limit.unwrap_or(MAX_KEPT_BYTES) {
                return Err(exceeded());
            }
            if needed > kept {
                self.advance_slot(needed).await?;
            }

            sleep(ADVANCE_INTERVAL).await;
            if *self.received.borrow() >= Some(end) {
                return Ok(());
            }
        }
    }

    async fn advance_slot(&mut self, offset: u64) -> Result<(), Error> {
        let slot = &self.slot;
        let high = offset >> 32;
        let low = offset & 0xffff_ffff;
        let query =
            format!("COMMIT; SELECT end_lsn FROM pg_replication_slot_advance('{slot}', '{high:X}/{low:X}')");
        self.session.numbers::<1>(&query).await.map(drop)
    }
}

/// A `psql` process that is connected to the primary.
struct Session {
    job: Process,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Session {
    fn open(layout: &Layout, host: &str) -> Result<Self, Error> {
        let mut command = tools::client(layout, "psql", "--dbname", host);
        command.args(["-XAtqw", "--set=ON_ERROR_STOP=1"]).stdin(Stdio::piped());
        let mut job = process::spawn(&mut command)?;

        let no_pipes = || Error::Failed("psql has no pipes".to_owned());
        let input = job.0.stdin.take().ok_or_else(no_pipes)?;
        let output = job.0.stdout.take().ok_or_else(no_pipes)?;
        Ok(Self { job, input, output: BufReader::new(output).lines() })
    }

    /// Runs statements that return one row of WAL locations and numbers, and begins a transaction. Null and -1 are `None`.
    async fn numbers<const N: usize>(&mut self, sql: &str) -> Result<[Option<u64>; N], Error> {
        let exchange = async {
            let sent = self.input.write_all(format!("{sql}; BEGIN;\n").as_bytes()).await;
            let response = self.output.next_line().await;
            if sent.is_ok()
                && let Ok(Some(line)) = response
            {
                return Ok(line);
            }

            // With ON_ERROR_STOP, `psql` exits after it has printed an error.
            let mut text = String::new();
            if let Some(mut stderr) = self.job.0.stderr.take() {
                let _is_complete = stderr.read_to_string(&mut text).await;
            }
            Err(Error::Failed(text.lines().next().unwrap_or("psql has exited").to_owned()))
        };
        let late = |_| Error::Failed(format!("no response for {} s", SILENCE.as_secs()));
        let line = timeout(SILENCE, exchange).await.map_err(late)??;

        let mut fields = line.split('|').map(|field| parse_lsn(field).or_else(|| field.parse().ok()));
        Ok(std::array::from_fn(|_| fields.next().flatten()))
    }
}
