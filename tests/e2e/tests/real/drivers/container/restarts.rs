//! The state that a container keeps across its own and its engine's restarts, and the error reported when it cannot start.

use std::fs;
use std::path::Path;

use libtest_mimic::Trial;
use muster_harness::engines::{self, Brand, IMAGE, Installed};
use muster_harness::{Cluster, HarnessError, Host, wait};
use muster_test_support::PATIENCE;

use crate::stage::{Stage, TestResult};

const PERL: &str = "/usr/bin/perl";
const SERVICE: &str = "keeper";
const WITH_VOLUME: &str = "localhost/muster-volume:1";
/// Counts its runs in the image's volume, and answers every datagram with the number.
const SERVER: &str = "open $f, '>>', '/data/runs' or die; print $f 'x'; close $f; $runs = -s '/data/runs'; \
                      $s = IO::Socket::INET->new(LocalPort => 53, Proto => 'udp') or die; \
                      $s->send(qq(run $runs)) while defined $s->recv($b, 9)";
/// The source port is fixed, so the kernel treats all its requests as one flow.
const CLIENT: &str = "$s = IO::Socket::INET->new(PeerAddr => shift, LocalPort => 40053, Proto => 'udp') or die; \
                      alarm 1; $s->send('x'); $s->recv($b, 9); print $b";

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let perl = stage.needing(&[PERL]);
    vec![
        // In this order, Podman's container encounters a flow that Docker's proxy has created.
        perl.shared("drivers::container_docker_restarts", |c| with_engine(c, Brand::Docker, restarts)),
        perl.shared("drivers::container_podman_restarts", |c| with_engine(c, Brand::Podman, restarts)),
        stage.shared("drivers::container_podman_error_is_sanitized", |c| {
            with_engine(c, Brand::Podman, reason)
        }),
        stage.shared("drivers::container_docker_error_is_sanitized", |c| {
            with_engine(c, Brand::Docker, reason)
        }),
    ]
}

/// Runs a case with an engine on the first host.
fn with_engine(
    cluster: &Cluster,
    brand: Brand,
    case: fn(&Cluster, Brand, &mut Installed) -> TestResult,
) -> TestResult {
    if let Some(skip_reason) = brand.skip_reason() {
        return muster_test_support::skip(&skip_reason).map_err(HarnessError::broken);
    }
    let mut engine = Installed::on(&cluster.hosts()[0], brand, &cluster.binaries().muster, true)?;
    case(cluster, brand, &mut engine)?;
    engine.kill()?;
    engines::remove_groups();
    Ok(())
}

fn service(host: &Host, brand: Brand, image: &str, keys: &str) -> String {
    format!(
        "[[service]]\nname = {SERVICE:?}\nstop_timeout = \"5s\"\n[service.restart]\nattempts = 0\n\
         [service.placement]\nrequire = [\"zone == {}\"]\n\
         [[service.task]]\nname = \"main\"\n[service.task.container]\nimage = {image:?}\nengine = {:?}\npull = \"never\"\n{keys}",
        host.name(),
        brand.name()
    )
}

/// One client sees the count in the volume grow with a restart and an update, and not with a restart of Docker.
fn restarts(cluster: &Cluster, brand: Brand, engine: &mut Installed) -> TestResult {
    let (host, client) = (&cluster.hosts()[0], &cluster.hosts()[1]);
    engines::import(host, brand, WITH_VOLUME, "VOLUME /data")?;
    // Docker rejects a limit above the host's number of cores.
    let has_cpu = brand == Brand::Docker && engines::controllers(host)?.contains(&"cpu");
    let file = |version: u32| {
        let keys = format!(
            "command = [{PERL:?}, \"-MIO::Socket::INET\", \"-e\", {SERVER:?}]\nvolumes = [\"/usr:/usr:ro\"]\n\
             ports = [\"5353:53/udp\"]\nenv = {{ VERSION = \"{version}\" }}\n{}",
            if has_cpu { "cpu_max = \"90000%\"\n" } else { "" }
        );
        service(host, brand, WITH_VOLUME, &keys)
    };
    let address = format!("{}:5353", host.address());
    let answers = |expected: &str| {
        wait::until_with_backoff(PATIENCE, &format!("the answer '{expected}'"), || {
            let reply =
                client.machine().run(Path::new(PERL), &["-MIO::Socket::INET", "-e", CLIENT, &address]);
            let reply = reply.map_err(|error| error.to_string())?;
            if reply.stdout == expected { Ok(()) } else { Err(reply.text()) }
        })
    };
    if brand == Brand::Podman {
        engines::half_remove(host, &format!("muster-{SERVICE}-0-main"), &format!("{SERVICE}/0/main"))?;
    }
    cluster.api().apply(&file(1))?;
    answers("run 1")?;
    if brand == Brand::Docker {
        engine.restart_with_live_restore(host)?;
        answers("run 1")?;
    }
    cluster.ctl(&["service", "restart", SERVICE, "--detach"]).succeeds()?;
    answers("run 2")?;
    cluster.api().apply(&file(2))?;
    answers("run 3")?;
    // Data on existing hosts is found by this name.
    let volume = "muster-keeper-0-main-data-f71d4d78";
    cluster.ctl(&["service", "logs", SERVICE]).eventually_prints(&[volume])?;
    cluster.api().remove_service(SERVICE)?;
    wait::until_with_backoff(PATIENCE, "the container to be removed", || {
        let all = engines::ask(host, brand, &["http://engine/containers/json?all=1"]);
        let all = all.map_err(|error| error.to_string())?;
        if all.contains(SERVICE) { Err(all) } else { Ok(()) }
    })?;
    // The volume outlives its service until the operator removes it.
    engines::ask(host, brand, &["-X", "DELETE", &format!("http://engine/volumes/{volume}")]).map(drop)
}

/// The engine repeats the program's name, which here contains the value of a secret and an escape sequence.
fn reason(cluster: &Cluster, brand: Brand, _: &mut Installed) -> TestResult {
    let write = |name: &str, text: &str| {
        let path = cluster.dir().join(name);
        fs::write(&path, text).map_err(HarnessError::io(name)).map(|()| path.display().to_string())
    };
    let word = write("keeper-word", "s3cret")?;
    cluster.ctl(&["secret", "create", "keeper-word", "--from-file", &word]).succeeds()?;
    let keys = "entrypoint = [\"/missing/s3cret\\u001b[2J\"]\nsecrets = { word = \"keeper-word\" }\n";
    let file = write("keeper.toml", &service(&cluster.hosts()[0], brand, IMAGE, keys))?;
    let expected = ["/missing/***", "no such file"];
    // JSON output is not wrapped.
    let apply = ["-o", "json", "--timeout", "60s", "service", "apply", "-f", &file];
    cluster.ctl(&apply).exits(1, &expected)?;
    // The instance is retried after a backoff. During a retry, the general remedy of `status` mentions the logs.
    let status = (&["-o", "json", "status"][..], [&expected[..], &["service_unplaced"]].concat());
    let explain = (&["-o", "json", "service", "explain", SERVICE][..], expected.to_vec());
    for (command, words) in [status, explain] {
        let text = cluster.ctl(command).eventually_exits(0, &words)?.text();
        if ["s3cret", "\\u001b", "service logs"].iter().any(|unwanted| text.contains(unwanted)) {
            return Err(HarnessError::broken(text));
        }
    }
    cluster.api().remove_service(SERVICE)?;
    cluster.ctl(&["secret", "remove", "keeper-word"]).succeeds()
}
