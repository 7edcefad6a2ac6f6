//! The checks of a copy's history (P7, P8, P12, P13), with a real data directory and a scripted database.

mod database;

use std::fs;

use muster_core::promotion::Fork;

use self::database::{Host, POSITION, Run};
use super::*;

fn directive(order: Order) -> Directive {
    Directive { timeline: 3, order, incarnation: 1, next_member: 3, ..Directive::default() }
}

fn respond() -> Directive {
    directive(Order::Respond)
}

fn lead() -> Directive {
    directive(Order::Lead { barrier: 1, is_switching: false, is_first: false })
}

/// Follows a primary whose timeline began at this offset of the copy's timeline.
fn follow_from(offset: u64) -> Directive {
    let forks = vec![Fork { timeline: 3, parent: Position { offset, ..POSITION } }];
    directive(Order::Follow { primary: 0, forks, is_source: true, barrier: None })
}

fn follow() -> Directive {
    follow_from(POSITION.offset)
}

/// The same directive after a disaster recovery.
fn recovered(directive: Directive, awaits_first_primary: bool) -> Directive {
    Directive { incarnation: 2, awaits_first_primary, ..directive }
}

/// A host whose standby has responded to an election.
async fn standby() -> (Host, Run) {
    let host = Host::new();
    let mut run = host.run().await;
    assert_eq!(
        run.obey(directive(Order::Seed { adopt: false })).await.unwrap(),
        ["create", "start", "detach"]
    );
    assert!(!run.report().is_unverified);
    (host, run)
}

#[tokio::test]
async fn a_copy_on_the_recorded_history_follows_and_keeps_its_number() {
    let (host, before) = standby().await;
    let mut run = host.run().await;
    assert_eq!(run.obey(follow()).await.unwrap(), ["start", "detach", "follow"]);
    assert_eq!((run.report().copy, run.report().is_unverified), (before.report().copy, false));
}

#[tokio::test]
async fn a_disk_with_a_lower_counter_than_the_state_holds_a_new_copy() {
    for (found, is_new) in [(6, true), (7, false), (8, false)] {
        let (host, before) = standby().await;
        let copy = before.report().copy;
        fs::write(disk::counter_file(&host.data()), format!("{found:020}")).unwrap();
        let mut run = host.run().await;
        let directive = Directive { disk_mark: Some(DiskMark { copy, count: 7 }), ..follow() };
        assert_eq!(run.obey(directive).await.unwrap(), ["start", "detach", "follow"]);
        assert_eq!(run.report().copy != copy, is_new, "{found}");
        assert_eq!(host.run().await.report().copy, run.report().copy, "the number is durable");
    }
}

#[tokio::test]
async fn a_restored_copy_does_not_claim_to_have_been_the_primary() {
    let (host, mut run) = standby().await;
    run.obey(Directive { timeline: POSITION.timeline, ..lead() }).await.unwrap();
    let disk_mark = Some(DiskMark { copy: run.report().copy, count: 7 });
    let mut run = host.run().await;
    run.obey(Directive { disk_mark, ..respond() }).await.unwrap();
    assert_eq!((run.report().activity, run.report().message), (Activity::Detached, None));
}

#[tokio::test]
async fn a_finished_copy_is_replaced_only_after_three_failed_starts() {
    let (reinit, (host, mut run)) = (Directive { reinit: 1, ..follow() }, standby().await);
    assert_eq!(run.obey(reinit.clone()).await.unwrap(), ["copy", "follow"]);
    for expected in [&["follow"][..], &["follow"], &["copy", "follow"]] {
        assert_eq!(host.run().await.obey(reinit.clone()).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_finished_copy_is_not_used_for_another_history() {
    for later in [Directive { timeline: 4, ..follow() }, recovered(follow(), false)] {
        let (host, mut run) = standby().await;
        run.obey(Directive { reinit: 1, ..follow() }).await.unwrap();
        assert_eq!(host.run().await.obey(later).await.unwrap(), ["copy", "follow"]);
    }
}

#[tokio::test]
async fn replaced_data_is_a_new_copy_and_partial_until_it_streams() {
    let reinit = Directive { reinit: 1, ..follow() };
    for (directive, operation) in [(follow_from(POSITION.offset - 1), "rewind"), (reinit, "copy")] {
        let (host, mut run) = standby().await;
        let before = run.report().copy;
        assert_eq!(run.obey(directive).await.unwrap(), [operation, "follow"]);
        run.measure().await.unwrap();
        let stored = host.run().await.report();
        assert!(stored.copy != before && stored.data == Data::Partial, "{operation}: {stored:?}");
        assert_eq!(stored.next_member, 3);
        run.database().is_streaming = true;
        run.measure().await.unwrap();
        assert_eq!(host.run().await.report().data, Data::Present);
    }
}

#[tokio::test]
async fn an_interrupted_rewind_is_copied_again() {
    let (host, mut run) = standby().await;
    run.database().crashes_in = Some("rewind");
    run.obey(follow_from(POSITION.offset - 1)).await.unwrap_err();
    assert_eq!(host.run().await.obey(follow()).await.unwrap(), ["copy", "follow"]);
}

#[tokio::test]
async fn a_standby_that_was_promoted_between_two_runs_is_copied_again() {
    let (host, _) = standby().await;
    host.promote_by_hand();
    // The start removes the evidence, so the mark must be stored before it.
    let mut run = host.run().await;
    run.database().crashes_in = Some("start");
    run.obey(respond()).await.unwrap_err();

    let mut run = host.run().await;
    assert_eq!(run.obey(respond()).await.unwrap(), ["start", "detach"]);
    assert!(run.report().is_unverified && run.report().problem.unwrap().contains("outside Muster"));
    assert_eq!(run.obey(follow()).await.unwrap(), ["copy", "follow"]);
    assert!(!run.report().is_unverified);

    // New data is started by `follow`.
    run.database().is_streaming = true;
    run.measure().await.unwrap();
    host.promote_by_hand();
    assert_eq!(host.run().await.obey(follow()).await.unwrap(), ["start", "copy", "follow"]);
}

#[tokio::test]
async fn a_standby_that_is_promoted_during_a_run_ends_the_run() {
    for directive in [Directive { timeline: 4, ..respond() }, follow(), lead()] {
        let (host, mut run) = standby().await;
        host.promote_by_hand();
        assert!(matches!(run.obey(directive).await, Err(Error::Fatal(_))));
        assert!(run.database().operations.is_empty());
        assert!(host.run().await.report().is_unverified);
    }
}

#[tokio::test]
async fn a_standby_that_has_received_records_past_the_fork_on_the_old_timeline_is_copied_again() {
    let past = Position { offset: POSITION.offset + 1, ..POSITION };
    for (position, is_foreign) in [(POSITION, false), (Position { timeline: 3, ..past }, false), (past, true)]
    {
        let (host, mut run) = standby().await;
        assert_eq!(run.obey(follow()).await.unwrap(), ["follow"]);
        let mut run = host.run().await;
        run.database().position = Some(position);
        assert_eq!(run.obey(Directive { timeline: 4, ..respond() }).await.unwrap(), ["start", "detach"]);
        assert_eq!(run.report().is_unverified, is_foreign, "{position}");
    }
}

#[tokio::test]
async fn a_promotion_by_the_runner_is_no_evidence_even_if_it_is_interrupted() {
    let (host, mut run) = standby().await;
    run.database().crashes_in = Some("promote");
    run.obey(Directive { timeline: POSITION.timeline, ..lead() }).await.unwrap_err();
    let mut run = host.run().await;
    run.obey(respond()).await.unwrap();
    assert!(!run.report().is_unverified);
    assert_eq!(run.report().message.unwrap(), "it was the primary of timeline 2");
}

#[tokio::test]
async fn first_reason_to_distrust_the_data_is_stored() {
    let (host, mut run) = standby().await;
    run.database().doubt = Some("first");
    run.obey(Directive { timeline: 4, ..respond() }).await.unwrap();
    run.database().doubt = Some("second");
    run.measure().await.unwrap();
    assert!(host.run().await.report().problem.unwrap().starts_with("first; "));

    let (host, mut run) = standby().await;
    run.database().doubt = Some("measured");
    run.measure().await.unwrap();
    assert!(run.report().is_unverified);
    assert_eq!(host.run().await.obey(follow_from(1)).await.unwrap(), ["copy", "follow"]);
}

#[tokio::test]
async fn a_forced_promotion_removes_the_mark() {
    let (host, _) = standby().await;
    host.promote_by_hand();
    assert_eq!(host.run().await.obey(lead()).await.unwrap(), ["start", "promote", "barrier"]);
    assert!(!host.run().await.report().is_unverified);
}

#[tokio::test]
async fn moving_the_data_changes_its_number_and_keeps_the_mark() {
    for (doubt, operations) in
        [(None, &["start", "detach", "follow"][..]), (Some("own records"), &["copy", "follow"])]
    {
        let (host, mut before) = standby().await;
        before.database().doubt = doubt;
        before.measure().await.unwrap();
        host.move_data();
        let mut run = host.run().await;
        assert_ne!(run.report().copy, before.report().copy);
        assert_eq!(run.report().next_member, 3);
        assert_eq!(run.obey(follow()).await.unwrap(), operations);
    }
}

#[tokio::test]
async fn data_that_is_replaced_during_a_run_is_not_measured_reported_or_rewound() {
    let (host, mut run) = standby().await;
    host.move_data();
    assert!(matches!(run.measure().await, Err(Error::Fatal(_))));
    for directive in [Directive { timeline: 4, ..respond() }, follow_from(1)] {
        let (host, mut run) = standby().await;
        host.move_data();
        assert!(matches!(run.obey(directive).await, Err(Error::Fatal(_))));
    }
}

#[tokio::test]
async fn a_copy_that_missed_the_election_after_a_recovery_is_copied_again() {
    for offset in [POSITION.offset, POSITION.offset - 1] {
        let directive = recovered(follow_from(offset), false);
        let (host, _) = standby().await;
        assert_eq!(host.run().await.obey(directive.clone()).await.unwrap(), ["start", "copy", "follow"]);
        // This run has a position already, from which it would choose to follow or to rewind.
        let (_host, mut run) = standby().await;
        assert_eq!(run.obey(directive).await.unwrap(), ["copy", "follow"]);
    }
}

#[tokio::test]
async fn moved_data_is_still_known_to_have_missed_that_election() {
    let (host, _) = standby().await;
    host.move_data();
    assert_eq!(host.run().await.obey(recovered(follow(), false)).await.unwrap(), ["start", "copy", "follow"]);
}

#[tokio::test]
async fn a_copy_that_took_part_in_that_election_follows() {
    let (host, _) = standby().await;
    host.run().await.obey(recovered(respond(), true)).await.unwrap();
    // An agent that has not learned of the recovery does not undo this.
    host.run().await.obey(respond()).await.unwrap();
    assert_eq!(
        host.run().await.obey(recovered(follow(), false)).await.unwrap(),
        ["start", "detach", "follow"]
    );
}

#[tokio::test]
async fn the_highest_member_number_is_stored_before_a_step() {
    let (host, mut run) = standby().await;
    run.database().crashes_in = Some("follow");
    run.obey(Directive { next_member: 9, ..follow() }).await.unwrap_err();
    let mut run = host.run().await;
    run.obey(respond()).await.unwrap();
    assert_eq!(run.report().next_member, 9);
}

#[tokio::test]
async fn stored_notes_of_earlier_releases_are_read() {
    let (host, _) = standby().await;
    let path = data_dir::state_dir(&host.data()).join("instance.json");
    let mut record: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let notes = serde_json::json!({
        "is_standby": true, "led": null, "doubt": null, "delay": null, "next_member": 3, "incarnation": 1,
    });
    // Release 0.3.0 stored the others.
    for added in ["copied", "followed"] {
        record["notes"].as_object_mut().unwrap().remove(added).unwrap();
    }
    assert_eq!(record["notes"], notes);
    serde_json::from_value::<Notes>(notes).unwrap();
    // Release 0.2.0 stored no notes, so the incarnation of its copies is unknown.
    record.as_object_mut().unwrap().remove("notes");
    fs::write(path, record.to_string()).unwrap();
    assert_eq!(
        host.run().await.obey(recovered(follow(), false)).await.unwrap(),
        ["start", "detach", "follow"]
    );
}
