//! `status` and `check` in bad states, on a terminal with 80 columns.

use crate::bad_states::{self, NOW_MS};
use crate::fake::Fake;
use crate::run::{Ended, command};

#[expect(clippy::disallowed_methods, reason = "the command compares with the real clock")]
fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    u64::try_from(now.as_millis()).unwrap()
}

#[test]
fn status_and_check_show_the_same_problems() {
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    for (name, mut status) in bad_states::all() {
        for instance in status.services.iter_mut().flat_map(|service| &mut service.instances) {
            instance.since_ms += now_ms() - NOW_MS;
        }
        let exits = if status.margin < 0 { [106, 106] } else { [0, 2] };
        fake.scene().status = status;
        let mut screens = String::new();
        for (subcommand, exit) in ["status", "check"].into_iter().zip(exits) {
            let mut command = command(&["--endpoint", &endpoint, subcommand]);
            let ended = Ended::from(command.env("COLUMNS", "80").output().unwrap()).expect(exit);
            screens.push_str(&format!("$ musterctl {subcommand}\n{}{}\n", ended.stdout, ended.stderr));
        }
        insta::assert_snapshot!(name, screens);
        let json = |subcommand| fake.ctl(&[subcommand, "-o", "json"]).json();
        assert_eq!(json("status")["cluster"]["health"], json("check")["health"], "{name}");
    }
}

#[test]
fn check_lists_the_problems_of_an_agent_without_a_quorum() {
    let fake = Fake::start();
    fake.scene().status.margin = -1;
    let refusal = crate::fake::refusal(tonic::Code::Unavailable, "no quorum", "MU2002", "106");
    fake.scene().refusals.push_back(refusal);
    let ended = fake.ctl(&["check"]).expect(106);
    assert!(ended.stdout.contains("docs/runbooks/lost-quorum.md"), "{}", ended.stdout);
}

#[test]
fn without_a_quorum_the_local_lease_decides_the_message_about_services() {
    let fake = Fake::start();
    fake.scene().status.margin = -1;
    for (lease, effect) in [
        ("valid", "services keep running because the voter processes still renew leases"),
        ("suspended", "the exclusive tasks on n1 have been suspended for 2.5 s"),
        ("ended", "the lease of n1 has ended, so its exclusive tasks are stopped"),
        ("", "it is unknown whether exclusive services still run"),
    ] {
        fake.scene().status.local_lease = lease.into();
        fake.scene().status.nodes[0].suspended_ms = (lease == "suspended").then_some(2500);
        let check = fake.ctl(&["check", "-o", "json"]).expect(106).json();
        let message = check["health"][0]["message"].as_str().unwrap();
        assert!(message.ends_with(&format!("; nothing can fail over; {effect}")), "{message}");
    }
}

#[test]
fn status_shows_a_suspension_only_while_it_is_recent() {
    let fake = Fake::start();
    for (age_ms, is_recent) in [(60_000, true), (3_600_000, false)] {
        let last = muster_proto::v1::SuspensionStatus { ended_ms: now_ms() - age_ms, duration_ms: 2500 };
        fake.scene().status.nodes[0].last_suspension = Some(last);
        let status = fake.ctl(&["status"]).expect(0).stdout;
        assert_eq!(status.contains("suspended"), is_recent, "{status}");
        let node = fake.ctl(&["node", "show", "n1"]).expect(0).stdout;
        assert!(node.contains("last suspension") && node.contains("for 2.5 s"), "{node}");
    }
}
