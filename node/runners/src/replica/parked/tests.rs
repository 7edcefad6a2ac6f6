use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;

const ANCHOR: &str = "control";
const TABLE: &str = "pg_tblspc/1/PG_15_1/rows";

/// A host whose database has a WAL directory and a tablespace. Every file holds the name of its data.
struct Host {
    root: TempDir,
    data: PathBuf,
    external: External,
}

fn directive(set: &str, kept: Option<&str>, discarded: &[&str], adopts_restored: bool) -> Directive {
    let discarded = discarded.iter().map(|set| (*set).to_owned()).collect();
    let order = DirectoryOrder { kept: kept.map(str::to_owned), discarded, adopts_restored };
    Directive { set: set.to_owned(), directories: Some(order), ..Directive::default() }
}

fn switch() -> Directive {
    directive("new", Some("old"), &[], true)
}

fn rollback() -> Directive {
    directive("old", Some("new"), &[], false)
}

fn fill(data: &Path, tablespace: &Path, name: &str) {
    for directory in [data.join("pg_tblspc"), data.join("pg_wal"), tablespace.join("PG_15_1")] {
        fs::create_dir_all(directory).unwrap();
    }
    symlink(tablespace, data.join("pg_tblspc/1")).unwrap();
    // A restored database has the identity of the original.
    let files =
        [("PG_VERSION", "15"), (ANCHOR, "system"), ("rows", name), ("pg_wal/rows", name), (TABLE, name)];
    files.into_iter().for_each(|(file, text)| fs::write(data.join(file), text).unwrap());
}

fn contents(data: &Path) -> [String; 3] {
    ["rows", "pg_wal/rows", TABLE].map(|file| fs::read_to_string(data.join(file)).unwrap())
}

impl Host {
    /// It has data of the set `old`.
    fn new() -> Self {
        // Hundreds of durable renames would take minutes on a busy disk.
        let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let [data, wal, space] = ["db", "wal", "space"].map(|name| root.path().join(name));
        fs::create_dir(&data).unwrap();
        fs::create_dir_all(wal.join("PG_15_wal")).unwrap();
        symlink(wal.join("PG_15_wal"), data.join("pg_wal")).unwrap();
        fill(&data, &space, "old");
        let this = Self { root, data, external: External { wal: Some(wal), tablespaces: vec![space] } };
        this.open("old").claim(this.identity(), false).unwrap();
        this
    }

    fn identity(&self) -> Option<String> {
        fs::read_to_string(self.data.join(ANCHOR)).ok()
    }

    fn open(&self, set: &str) -> DataDir {
        DataDir::open(&self.data, ANCHOR, set, self.identity().as_deref(), None).unwrap()
    }

    async fn stage(&self, set: &str) -> Staging {
        let staging = Staging::begin(&self.data, set, self.external.clone()).await.unwrap();
        fill(&staging.data(), &staging.tablespace(&self.external.tablespaces[0]), set);
        staging
    }

    async fn restored() -> Self {
        let this = Self::new();
        this.stage("new").await.complete(Timestamp(7)).await.unwrap();
        this
    }

    /// Returns whether the exchange has ended within that many steps.
    async fn exchange(&self, directive: &Directive, steps: usize) -> Result<bool, Error> {
        let exchange = Exchange { data: &self.data, anchor: ANCHOR, external: &self.external, directive };
        for _ in 0..steps {
            if !exchange.advance(self.identity().as_deref()).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn start(&self, directive: &Directive) {
        assert!(self.exchange(directive, 100).await.unwrap());
    }

    async fn sweep(&self, directive: &Directive, data: Data) {
        let own = Report { data, activity: Activity::Streaming, ..Report::default() };
        assert!(delete_all(&self.data, &self.external, &disposable(directive, &own)).await.is_empty());
    }

    fn has(&self, set: &str) -> bool {
        let parked = Parked::of(&self.data, set);
        parked.0.exists() || self.external.directories().any(|it| external::aside(it, &parked.0).exists())
    }

    fn assert_uses(&self, used: &str, kept: &str) {
        assert_eq!(contents(&self.data), [used; 3]);
        assert_eq!(fs::read_link(self.data.join("pg_tblspc/1")).unwrap(), self.external.tablespaces[0]);
        assert_eq!(contents(&Parked::of(&self.data, kept).data()), [kept; 3]);
        assert!(!self.has(used));
    }
}

#[tokio::test]
async fn a_switch_is_completed_or_rolled_back_after_a_crash_at_any_step() {
    for steps in 0.. {
        let host = Host::restored().await;
        let has_ended = host.exchange(&switch(), steps).await.unwrap();
        host.start(&switch()).await;
        host.assert_uses("new", "old");
        assert!(is_restored(&host.data) && host.open("new").state().1 == Data::Foreign);

        let host = Host::restored().await;
        let before = host.open("old").state();
        host.exchange(&switch(), steps).await.unwrap();
        host.start(&rollback()).await;
        host.assert_uses("old", "new");
        assert_eq!(host.open("old").state(), before, "after {steps} steps");
        if has_ended {
            break;
        }
    }
}

#[tokio::test]
async fn a_rollback_finds_its_copy_after_a_crash_at_any_step() {
    for steps in 0.. {
        let host = Host::restored().await;
        let before = host.open("old").state();
        host.start(&switch()).await;
        host.open("new").claim(host.identity(), false).unwrap();
        let has_ended = host.exchange(&rollback(), steps).await.unwrap();
        host.start(&rollback()).await;
        host.assert_uses("old", "new");
        assert_eq!((host.open("old").state(), is_restored(&host.data)), (before, false));
        if has_ended {
            break;
        }
    }
}

#[tokio::test]
async fn an_unfinished_restore_replaces_nothing() {
    let host = Host::new();
    drop(host.stage("new").await);
    assert_eq!(restored_point(&host.data, "new"), None);
    assert!(matches!(host.exchange(&switch(), 1).await, Err(Error::Failed(_))));
    host.assert_uses("old", "new");
    host.stage("new").await.complete(Timestamp(7)).await.unwrap();
    assert_eq!(restored_point(&host.data, "new"), Some(Timestamp(7)));
    assert!(Staging::begin(&host.data, "old", host.external.clone()).await.is_err());
}

#[tokio::test]
async fn unknown_data_is_set_aside_only_for_restored_data_and_never_deleted() {
    let host = Host::restored().await;
    fs::write(host.data.join(ANCHOR), "another system").unwrap();
    host.start(&directive("new", None, &["old"], false)).await;
    host.assert_uses("old", "new");

    let finished = directive("new", None, &["old"], true);
    host.start(&finished).await;
    host.sweep(&finished, Data::Present).await;
    assert_eq!(contents(&host.data), ["new"; 3]);
    let mut paths = fs::read_dir(host.root.path()).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(
        contents(&paths.find(|path| path.to_string_lossy().contains(".foreign-")).unwrap()),
        ["old"; 3]
    );
}

#[tokio::test]
async fn a_host_that_missed_the_restore_keeps_its_data_until_it_has_a_new_copy() {
    let host = Host::new();
    drop(host.stage("failed").await);
    let finished = directive("new", None, &["failed", "old"], false);
    host.start(&finished).await;
    assert_eq!(host.open("new").state().1, Data::Empty);
    assert!(!host.external.is_used_by(15).unwrap());
    host.sweep(&finished, Data::Partial).await;
    host.sweep(&switch(), Data::Present).await;
    assert!(host.has("old") && host.has("failed"));

    fill(&host.data, &host.external.tablespaces[0], "copied");
    host.open("new").claim(host.identity(), false).unwrap();
    host.sweep(&finished, Data::Present).await;
    assert!(!host.has("old") && !host.has("failed"));
    assert_eq!(contents(&host.data), ["copied"; 3]);
}

#[tokio::test]
async fn the_files_of_a_test_are_deleted_only_after_its_job_has_ended() {
    let host = Host::restored().await;
    let staging = host.stage(TEST).await;
    assert!(staging.lack_of_space(u64::MAX).is_some());
    host.sweep(&Directive::default(), Data::Present).await;
    assert!(host.has(TEST));
    drop(staging);
    // A child of a concurrent test can share the lock for a moment.
    let deadline = crate::task_clock::now() + muster_test_support::PATIENCE;
    while host.has(TEST) && crate::task_clock::now() < deadline {
        host.sweep(&Directive::default(), Data::Present).await;
    }
    assert!(!host.has(TEST) && host.has("new"));
}
