//! Users, certificates, and the CA.

use std::os::unix::fs::PermissionsExt;

use crate::fake::Fake;
use crate::run::{command, ctl};

#[test]
fn context_of_a_new_user_is_private_and_usable() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("alice.toml");
    let out = out.to_str().unwrap();
    let json = fake
        .ctl(&["user", "create", "alice", "--role", "operator", "--out", out, "-o", "json"])
        .expect(0)
        .json();
    assert_eq!((json["name"].as_str(), json["role"].as_str()), (Some("alice"), Some("operator")));
    assert_eq!(std::fs::metadata(out).unwrap().permissions().mode() & 0o777, 0o600);
    ctl(&["--context", out, "--endpoint", &fake.address.to_string(), "status"]).expect(0);
    // An existing file is not overwritten without confirmation.
    fake.ctl(&["user", "create", "alice", "--role", "admin", "--out", out]).expect(107);
    let text = fake.ctl(&["user", "create", "bob", "--role", "viewer", "--out", "-"]).expect(0).stdout;
    assert!(text.contains("endpoints = ") && text.contains("PRIVATE KEY"));
    assert!(fake.ctl(&["user", "list"]).expect(0).stdout.contains("user/alice"));
    fake.ctl(&["user", "remove", "alice"]).expect(0);
}

#[test]
fn context_is_written_to_the_target_of_its_path() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let (link, file) = (directory.path().join("link"), directory.path().join("file"));
    std::os::unix::fs::symlink(&file, &link).unwrap();
    let create =
        |out: &str| fake.ctl(&["user", "create", "alice", "--role", "viewer", "--out", out]).expect(0);
    create(link.to_str().unwrap());
    assert!(link.is_symlink() && std::fs::read_to_string(&file).unwrap().contains("PRIVATE KEY"));
    // No file is replaced, so there is no prompt.
    let printed = create("/dev/stdout").stdout;
    assert!(printed.starts_with("endpoints = ") && printed.contains("PRIVATE KEY"), "{printed}");
    assert_eq!(create("/dev/null").stdout, "/dev/null\n");
}

#[test]
fn without_a_certificate_no_other_host_is_asked() {
    let fake = Fake::start();
    let endpoint = fake.address.to_string();
    let output =
        command(&["--endpoint", &endpoint, "status", "-o", "json"]).env_remove("MUSTER_CONTEXT").output();
    let ended = crate::run::Ended::from(output.unwrap()).expect(77);
    assert_eq!(ended.error()["code"], "MU9013");
    assert_eq!(fake.scene().looks, 0);
}

#[test]
fn expired_certificate_is_reported_as_the_cause_of_rejection() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let late = directory.path().join("late.toml");
    std::fs::write(&late, crate::trust::context_of(&fake.address.to_string(), -120, -60)).unwrap();
    for verb in [&["status"][..], &["events", "--follow"], &["service", "list"]] {
        let arguments = [&["--context", late.to_str().unwrap(), "-o", "json"], verb].concat();
        let error = ctl(&arguments).expect(77).error();
        assert_eq!(error["code"], "MU9014", "{error}");
        let message = error["message"].as_str().unwrap();
        assert!(message.contains("your certificate expired 60 min ago"), "{message}");
    }
}

#[test]
fn a_context_of_another_ca_is_rejected_with_the_reason() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("foreign.toml");
    for (trusts_agent, reason) in [
        (true, "your certificate belongs to another cluster"),
        (false, "this agent belongs to another cluster"),
    ] {
        std::fs::write(&file, crate::trust::foreign_context(&fake.address.to_string(), trusts_agent))
            .unwrap();
        let error = ctl(&["--context", file.to_str().unwrap(), "-o", "json", "status"]).expect(77).error();
        assert_eq!(error["code"], "MU9014", "{error}");
        assert!(error["message"].as_str().unwrap().contains(reason), "{error}");
    }
}

#[test]
fn certificate_in_its_last_quarter_causes_a_warning() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let own = directory.path().join("own.toml");
    for (began, ends, expects_warning) in [(-70_000, 30_000, false), (-80_000, 20_000, true)] {
        std::fs::write(&own, crate::trust::context_of(&fake.address.to_string(), began, ends)).unwrap();
        let stderr = ctl(&["--context", own.to_str().unwrap(), "node", "list"]).expect(0).stderr;
        assert_eq!(stderr.contains("renew it with 'musterctl cert renew'"), expects_warning, "{stderr}");
    }
}

#[test]
fn closed_port_is_reported_instead_of_a_missing_certificate() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    drop(listener);
    let output =
        command(&["--endpoint", &endpoint, "status", "-o", "json"]).env_remove("MUSTER_CONTEXT").output();
    let ended = crate::run::Ended::from(output.unwrap()).expect(69);
    assert_eq!(ended.error()["code"], "MU9002");
}

#[test]
fn a_certificate_is_renewed_in_its_file() {
    let fake = Fake::start();
    let directory = tempfile::tempdir().unwrap();
    let own = directory.path().join("me.toml");
    std::fs::copy(crate::trust::context(), &own).unwrap();
    let before = std::fs::read_to_string(&own).unwrap();
    let endpoint = fake.address.to_string();
    ctl(&["--context", own.to_str().unwrap(), "--endpoint", &endpoint, "cert", "renew"]).expect(0);
    assert_ne!(std::fs::read_to_string(&own).unwrap(), before);
    ctl(&["--context", own.to_str().unwrap(), "--endpoint", &endpoint, "status"]).expect(0);
}

#[test]
fn ca_rotation_finishes_when_no_old_certificate_remains() {
    let fake = Fake::start();
    fake.ctl(&["cert", "rotate-ca"]).expect(0);
    let done =
        |fake: &Fake| fake.scene().writes.drain(..).map(|(operation, _)| operation).collect::<Vec<_>>();
    assert_eq!(done(&fake), ["rotate", "finish"]);
    fake.scene().old_certificates = vec!["user alice".into()];
    let ended = fake.ctl(&["cert", "rotate-ca"]).expect(0);
    assert!(ended.stderr.contains("user alice") && ended.stderr.contains("cert renew"), "{}", ended.stderr);
    assert_eq!(done(&fake), ["rotate"]);
    fake.scene().old_certificates = vec!["node n3".into()];
    let ended = fake.ctl(&["cert", "rotate-ca", "--timeout", "1s"]).expect(124);
    assert!(ended.stderr.contains("node n3"), "{}", ended.stderr);
    fake.ctl(&["cert", "rotate-ca", "--finish", "--force"]).expect(107);
    fake.ctl(&["cert", "rotate-ca", "--finish", "--force", "--yes"]).expect(0);
}

#[test]
fn revoking_asks_and_names_its_holder() {
    let fake = Fake::start();
    fake.ctl(&["cert", "revoke", "user/alice"]).expect(107);
    fake.ctl(&["cert", "revoke", "user/alice", "--yes"]).expect(0);
    fake.ctl(&["cert", "revoke", "alice", "--yes"]).expect(64);
    let shown = fake.ctl(&["cert", "show"]).expect(0).stdout;
    assert!(shown.contains("node/n1") && shown.contains("PIN"), "{shown}");
}
