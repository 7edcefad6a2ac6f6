//! Disaster recovery: from a surviving member, from a backup, and as a rehearsal.

mod site;

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::wait::{Moment, millis};
use muster_harness::{Cluster, HarnessError, Metronome, processes, wait};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;

use self::site::{Site, ensure};
use crate::expect::{check_captured, check_output, ensure_safe};
use crate::members::make_leader;
use crate::stage::{Stage, TestResult};

/// From the first command until the services run on three hosts.
const RECOVERY_LIMIT: Duration = Duration::from_secs(15);
/// The exit status of a superseded agent.
const SUPERSEDED: i32 = 109;

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("recover::a_survivor_continues_and_the_old_majority_is_superseded", 3, from_survivor),
        stage.own("recover::a_backup_is_restored_repeatedly_and_rehearsed", 3, from_backup),
    ]
}

fn from_survivor(cluster: &mut Cluster) -> TestResult {
    let mut site = Site::open(cluster, "n1")?;
    check_output(&site.recover("n1", &[])?, 107, &["an agent is using", "systemctl stop muster"])?;
    make_leader(site.cluster, "n2")?;
    site.cluster.until_voter_processes_run()?;
    site.cluster.host("n1")?.stop_agent()?;
    check_output(&site.recover("n1", &[])?, 107, &["still has a leader"])?;
    lose_majority(&mut site)?;

    let before = site.membership_files("n1")?;
    check_output(
        &site.recover("n1", &["--dry-run"])?,
        0,
        &["the log of n1", "no answer    n2, n3", "nothing was changed"],
    )?;
    check_output(
        &site.cluster.host("n1")?.muster_with_stdin("recover", &[], "other")?,
        64,
        &["--confirm test"],
    )?;
    ensure(site.membership_files("n1")? == before, "a refused recovery changed the directory")?;
    let next_step = "stop the agent and run (it prompts for the token):\n  muster recover --follow ";
    check_output(
        &site.cluster.host("n1")?.muster_with_stdin("recover", &[], "test")?,
        0,
        &["retired", next_step],
    )?;
    // The first token may have been lost with the terminal.
    let token = site.recover_and_start("n1", &[])?;

    site.ctl("n1", &["recover", "status"]).eventually_prints(&["held", "can still form"])?;
    site.ctl("n1", &["-o", "json", "status"]).prints(&["restore_pending"])?;
    ensure(
        !site.ctl("n1", &["check"]).response()?.text().contains("muster join"),
        "check advises old hosts to join",
    )?;
    site.ctl("n1", &["recover", "finish"]).exits(107, &["n2, n3", "--confirm-off"])?;
    site.ctl("n1", &["--yes", "recover", "finish", "--confirm-off", "n2"])
        .exits(107, &["n3", "again in 62 minutes"])?;
    site.exclusive_is_down()?;
    site.ctl("n1", &["--yes", "recover", "finish", "--confirm-off", "n3"])
        .prints(&["recovery is finished", "Keep them off"])?;
    site.check_recovered("n1")?;
    site.cluster.stamps().untouched("web", &site.web)?;

    old_majority_returns(&mut site)?;
    let wrong = format!("muster1.00000000{}", &token["muster1.00000000".len()..]);
    let before = site.membership_files("n2")?;
    check_output(&site.follow("n2", "n1", &wrong)?, 77, &["MU1008"])?;
    ensure(site.membership_files("n2")? == before, "a refused follow changed the directory")?;
    interrupt_follow(&mut site, "n2", &token)?;
    for host in ["n2", "n3"] {
        check_output(&site.follow(host, "n1", &token)?, 0, &["follows the recovered cluster"])?;
        site.cluster.host(host)?.start()?;
    }
    site.cluster.wait_until_healthy()?;
    site.ctl("n2", &["recover", "status"]).eventually_prints(&["finished", "can no longer form a quorum"])?;
    site.check_failover_from("n1")
}

/// n2 and n3 lose their agents, and then their power. Only a majority of voter processes prevents the recovery.
fn lose_majority(site: &mut Site<'_>) -> TestResult {
    for host in ["n2", "n3"] {
        site.cluster.host(host)?.kill_agent()?;
    }
    check_output(&site.recover("n1", &[])?, 107, &["voter processes on n2, n3", "muster-guard"])?;
    site.crash(&["n3"])?;
    check_output(
        &site.recover("n1", &["--dry-run"])?,
        0,
        &["answered     n2", "no answer    n3", "not off: n2."],
    )?;
    site.crash(&["n2"])
}

/// A guard that does not respond makes the command fail after the old membership is retired.
fn interrupt_follow(site: &mut Site<'_>, host: &str, token: &str) -> TestResult {
    let guard =
        site.cluster.host(host)?.guard_pid().ok_or_else(|| HarnessError::broken("there is no guard"))?;
    processes::signal(guard, Signal::SIGSTOP);
    let failed = site.follow(host, "n1", token);
    processes::signal(guard, Signal::SIGCONT);
    check_output(&failed?, 1, &["retired", "cannot end the old session"])?;
    check_output(&site.cluster.host(host)?.muster("agent", &[])?, 78, &["'muster recover --follow' again"])
}

/// The two old voters start where the recovered cluster cannot reach them, and stop once it can.
fn old_majority_returns(site: &mut Site<'_>) -> TestResult {
    for host in ["n2", "n3"] {
        site.cluster.network().separate("n1", host)?;
    }
    for host in ["n2", "n3"] {
        site.cluster.host(host)?.start()?;
    }
    let back = Moment::now();
    let stale = wait::until(PATIENCE, "the old majority to run the service", || {
        let runs = site.cluster.stamps().runs("db").map_err(|error| error.to_string())?;
        runs.into_iter()
            .find(|run| run.node != "n1" && run.first_ns > back.0)
            .ok_or_else(|| "no run".to_owned())
    })?;
    ensure_safe(
        stale.generation < site.generation,
        "the old cluster issued a token above the recovered one's",
    )?;

    let healed = Moment::now();
    for host in ["n1", "n2", "n3"] {
        site.cluster.network().heal(host)?;
    }
    for host in ["n2", "n3"] {
        let (status, log) = site.cluster.host(host)?.agent_ends(PATIENCE)?;
        check_captured("muster agent", status, &log, SUPERSEDED, &["muster recover --follow"])?;
    }
    let stopped = Moment::now();
    let runs = site.cluster.stamps().runs("db")?;
    let last = runs.iter().filter(|run| run.node != "n1").map(|run| run.last_ns).max().unwrap_or_default();
    println!(
        "    the old copy stopped {:.0} ms after the network healed",
        millis(Moment(last).since(healed))
    );

    check_output(&site.cluster.host("n2")?.muster("agent", &[])?, SUPERSEDED, &["muster recover --follow"])?;
    check_output(&site.recover("n2", &[])?, 107, &["already recovered", "--follow"])?;
    // Without the marker file, a starting agent learns from its peers that it is superseded, before it listens. A loaded machine
    // can miss the time limit.
    wait::until_with_backoff(PATIENCE, "a starting agent to ask its peers", || {
        let host = site.cluster.host("n3").map_err(|error| error.to_string())?;
        std::fs::remove_file(host.data_dir().join("superseded.json")).map_err(|error| error.to_string())?;
        let ended = host.muster("agent", &[]).map_err(|error| error.to_string())?;
        (ended.status == SUPERSEDED && !ended.text().contains("is listening"))
            .then_some(())
            .ok_or(ended.text())
    })?;
    let runs = site.cluster.stamps().runs("db")?;
    ensure_safe(runs.iter().all(|run| run.node == "n1" || run.last_ns < stopped.0), "the old copy still runs")
}

fn from_backup(cluster: &mut Cluster) -> TestResult {
    let mut site = Site::open(cluster, "n3")?;
    let (file, key) = site.save_backup()?;
    let from = ["--from", file.as_str(), "--key", key.as_str()];
    // The backup misses this change, and the fencing token that it causes.
    site.ctl("n1", &["--yes", "service", "restart", "db"]).succeeds()?;
    site.generation = site.cluster.stamps().running("db", PATIENCE)?.generation;
    rehearse(&mut site, &from)?;
    site.cluster.until_voter_processes_run()?;

    for host in ["n1", "n2"] {
        site.cluster.host(host)?.stop_agent()?;
    }
    wait::until_with_backoff(PATIENCE, "n3 to have lost its leader", || {
        let refused =
            site.recover("n1", &[&from[..], &["--dry-run"]].concat()).map_err(|error| error.to_string())?;
        check_output(&refused, 107, &["n3 has a newer log"]).map_err(|error| error.to_string())
    })?;
    site.cluster.host("n3")?.stop_agent()?;
    refuses_damage(&mut site, &file, &key)?;

    let (metronome, start) = (Metronome::start(), Moment::now());
    let token = site.recover_and_start("n1", &from)?;
    site.ctl("n1", &["recover", "status"]).eventually_prints(&["held"])?;
    site.ctl("n1", &["--yes", "recover", "finish", "--confirm-off", "n2", "n3"])
        .exits(107, &["not off: n2, n3", "--follow"])?;
    for host in ["n2", "n3"] {
        site.follow_when_ready(host, "n1", &token)?;
        site.cluster.host(host)?.start()?;
    }
    site.ctl("n1", &["recover", "finish"]).prints(&["recovery is finished"])?;
    let (took, late) = (start.elapsed(), metronome.late(start, Moment::now()));
    println!("    services run {:.0} ms after the first command", millis(took));
    ensure(took <= RECOVERY_LIMIT + late, "the recovery took too long")?;
    site.check_recovered("n1")?;
    site.cluster.wait_until_healthy()?;
    site.cluster.stamps().untouched("web", &site.web)?;
    site.cluster.stamps().only("web", &[&site.web])?;

    for _ in 0..muster_test_support::length::number("MUSTER_RESTORES", 1, 10) {
        restore_on_blank_hosts(&mut site, &from)?;
    }
    Ok(())
}

/// All disks are lost. The hosts are installed again under their old names.
fn restore_on_blank_hosts(site: &mut Site<'_>, from: &[&str]) -> TestResult {
    site.crash(&["n1", "n2", "n3"])?;
    site.cluster.hosts().iter().try_for_each(muster_harness::Host::forget)?;
    let token = site.recover_and_start("n1", from)?;
    check_output(&site.follow("n2", "n1", &token)?, 78, &["nothing to retire", "muster join"])?;
    let finish = ["--yes", "recover", "finish", "--detach", "--confirm-off", "n1", "n2", "n3"];
    site.ctl("n1", &finish).prints(&["finished"])?;
    let first = site.cluster.host("n1")?.endpoint();
    for host in ["n2", "n3"] {
        site.cluster.host(host)?.join(&token, &first)?;
        site.cluster.host(host)?.start()?;
    }
    site.check_recovered("n1")?;
    site.cluster.wait_until_healthy()
}

fn refuses_damage(site: &mut Site<'_>, file: &str, key: &str) -> TestResult {
    let before = site.membership_files("n1")?;
    let intact = std::fs::read(file).map_err(HarnessError::io("reading the backup"))?;
    let mut flipped = intact.clone();
    flipped[intact.len() - 20] ^= 1;
    let damaged = format!("{file}.damaged");
    for bytes in [&flipped[..], &intact[..intact.len() - 1], &[]] {
        std::fs::write(&damaged, bytes).map_err(HarnessError::io("writing a file"))?;
        check_output(
            &site.recover("n1", &["--from", &damaged, "--key", key])?,
            78,
            &["cannot use the backup"],
        )?;
    }
    check_output(
        &site.recover("n1", &["--from", file, "--key", key, "--as-copy"])?,
        108,
        &["never replaces a member"],
    )?;
    ensure(site.membership_files("n1")? == before, "a refused backup changed the directory")
}

/// A copy runs next to the original, can decrypt the secrets, and does not disturb it.
fn rehearse(site: &mut Site<'_>, from: &[&str]) -> TestResult {
    let db = site.cluster.stamps().running("db", PATIENCE)?;
    let name = site.cluster.outsider()?;
    let host = site.cluster.outside(&name)?;
    check_output(
        &host.muster("recover", &[from, &["--as-copy", "--confirm", "test"]].concat())?,
        0,
        &["copy"],
    )?;
    site.cluster.outside_mut(&name)?.start()?;
    let host = site.cluster.outside(&name)?;
    host.ctl(&["recover", "status"]).eventually_prints(&["rehearsal copy"])?;
    host.ctl(&["service", "list"]).prints(&["db", "web", "stopped"])?;
    let id = site.cluster.api().wait_for_status()?.id;
    ensure(
        !host.ctl(&["-o", "json", "status"]).output()?.stdout.contains(&id),
        "the copy has the original's ID",
    )?;
    host.ctl(&["service", "start", "vault"]).succeeds()?;
    site.secret_is_seen(Some(&name))?;
    site.cluster.outside_mut(&name)?.end()?;
    site.cluster.wait_until_healthy()?;
    site.cluster.uninterrupted("db", &db)
}
