//! Kills or restarts agents and re-executes guards under a running service, which must not be affected. Its stamps are a
//! millisecond apart, and the largest gap between two of them is compared with that of an undisturbed run.

use std::path::Path;
use std::time::Duration;

use super::report::{Report, Timing};
use super::statistics::Samples;
use super::{Interrupt, Scene, print_progress};
use muster_harness::wait::{self, Moment, millis};
use muster_harness::{HarnessError, stamps};

/// An operation on the hosts.
type Act = fn(&mut Scene, &str) -> Result<(), HarnessError>;

/// If the operation has prevented the renewal of a lease, the service is suspended within this time.
const AFTERWARDS: Duration = Duration::from_millis(1300);

/// Measures all cases.
///
/// # Errors
/// If a run fails.
pub fn measure(runs: usize, stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let mut scene = Scene::start("")?;
    let cases: [(&str, Act); 5] = [
        ("nothing happens (for comparison)", |_, _| Ok(())),
        ("agent killed and started again", kill_agent),
        ("Raft leader's agent killed, service there", kill_leading_agent),
        ("every agent restarted, one by one", restart_all),
        ("guard executed anew", reload_guard),
    ];
    for (case, act) in cases {
        let (mut holes, mut touched) = (Samples::default(), 0);
        for run in 1..=runs {
            stop.check()?;
            let (hole_ms, untouched) = once(&mut scene, act)?;
            holes.add(hole_ms);
            touched += usize::from(!untouched);
            print_progress(&format!(
                "  {case} {run}/{runs}: largest hole {hole_ms:.1} ms, touched: {}",
                !untouched
            ));
        }
        let mut row = Timing::untargeted("untouched", case).with(&holes);
        row.touched = Some(touched);
        row.overlap_ms = scene.overlap_ms()?;
        report.timings.push(row);
    }
    Ok(())
}

/// Returns the largest gap around one operation, in milliseconds, and whether the original instance has run throughout.
fn once(scene: &mut Scene, act: Act) -> Result<(f64, bool), HarnessError> {
    scene.rest()?;
    let before = scene.running()?;
    let begin = Moment::now();
    act(scene, &before.node)?;
    wait::pass(AFTERWARDS);
    scene.cluster.wait_until_healthy()?;
    let after = scene.running()?;
    let untouched = after.path == before.path && scene.cluster.host(&before.node)?.resumes_since(begin) == 0;
    Ok((largest_hole_ms(&before.path, begin)?, untouched))
}

fn largest_hole_ms(path: &Path, begin: Moment) -> Result<f64, HarnessError> {
    let all = stamps::read(path)?;
    let since: Vec<Moment> = all.into_iter().filter(|stamp| *stamp >= begin).collect();
    let holes = since.windows(2).map(|pair| pair[1].since(pair[0]));
    Ok(millis(holes.max().unwrap_or_default()))
}

fn kill_agent(scene: &mut Scene, node: &str) -> Result<(), HarnessError> {
    let host = scene.cluster.host(node)?;
    host.kill_agent()?;
    host.start()
}

fn kill_leading_agent(scene: &mut Scene, node: &str) -> Result<(), HarnessError> {
    scene.place_leader(node, true)?;
    kill_agent(scene, node)
}

fn restart_all(scene: &mut Scene, _node: &str) -> Result<(), HarnessError> {
    for node in scene.cluster.others(&[]) {
        let host = scene.cluster.host(&node)?;
        host.stop_agent()?;
        host.start()?;
        scene.cluster.wait_until_healthy()?;
    }
    Ok(())
}

fn reload_guard(scene: &mut Scene, node: &str) -> Result<(), HarnessError> {
    scene.cluster.host(node)?.reload_guard()
}
