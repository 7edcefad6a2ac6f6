//! The control plane's membership: it follows the settings and replaces lost voters, in steps that every guard can adopt.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::command::{Command, DrainOptions, NodeChange};
use muster_core::control_plane::{
    Facts, MembershipChange, is_safe_step, next_change, redundancy, removal_step,
};
use muster_core::id::{BootId, NodeId, Revision, SecretKeyId};
use muster_core::lease::membership::majority_of;
use muster_core::state::State;
use muster_core::state::pause::LeaseCommand;
use muster_core::state::voting::{Pin, VoterCount, VotingCommand};
use proptest::prelude::*;

use super::world::World;

/// All members respond and are up to date.
fn facts(world: &World) -> Facts {
    let members: BTreeSet<NodeId> =
        world.state.membership.voters().into_iter().chain(world.state.standbys.iter().copied()).collect();
    let alive = |id: &NodeId| world.state.nodes[id].session.is_some();
    let reachable: BTreeSet<NodeId> = members.into_iter().filter(alive).collect();
    Facts {
        caught_up: reachable.clone(),
        reachable,
        outdated: BTreeSet::new(),
        sessions_in_time: true,
        guards_adopted: true,
        leader: None,
        commit_time: None,
        now: world.now,
    }
}

fn ids(world: &World) -> Vec<NodeId> {
    world.state.nodes.keys().copied().collect()
}

fn carry_out(world: &mut World, change: &MembershipChange) {
    match change {
        MembershipChange::AddStandby(id) => {
            let (voters, mut standbys) =
                (world.state.membership.configs.clone(), world.state.standbys.clone());
            standbys.insert(*id);
            let at = world.next();
            world.state.apply_membership(at, voters, standbys.into_iter().collect());
            // Each standby sends this once it runs.
            let replaces = world.state.nodes[id].boot;
            world.must(Command::VoterUp { voter: *id, boot: BootId(world.next().0 + 5000), replaces });
        }
        MembershipChange::RemoveStandby(id) => {
            let (voters, standbys) =
                (world.state.membership.configs.clone(), world.state.standbys.without(id));
            let at = world.next();
            world.state.apply_membership(at, voters, standbys.into_iter().collect());
        }
        MembershipChange::SetVoters(voters) => {
            let old = world.state.membership.voters();
            let up = facts(world).reachable;
            for set in [&old, voters] {
                assert!(
                    set.intersection(&up).count() >= majority_of(set.len()),
                    "{old:?} -> {voters:?} with {up:?} up"
                );
            }
            assert!(
                old.symmetric_difference(voters).count() <= 2,
                "{old:?} -> {voters:?} is more than one step"
            );
            let members = old.iter().chain(&world.state.standbys);
            let (at, standbys) = (world.next(), members.filter(|id| !voters.contains(id)).copied().collect());
            world.state.apply_membership(at, vec![voters.clone()], standbys);
        }
        MembershipChange::UpdatePeer(_) => {}
    }
}

fn settle(world: &mut World) -> Vec<MembershipChange> {
    let mut changes = Vec::new();
    for _ in 0..40 {
        let Some(change) = next_change(&world.state, &facts(world)) else { return changes };
        carry_out(world, &change);
        changes.push(change);
    }
    panic!("it never comes to rest: {changes:?}");
}

fn lose(world: &mut World, id: NodeId) {
    let session = world.state.nodes[&id].session.unwrap();
    world.close(session);
}

#[test]
fn one_voter_becomes_three_at_once() {
    let mut world = World::new(1, 1);
    assert_eq!(settle(&mut world), []);
    let second = world.add_node();
    assert_eq!(settle(&mut world), [], "it has no session yet");
    world.open(second, Vec::new());
    assert_eq!(settle(&mut world), [MembershipChange::AddStandby(second)], "two voters are worse than one");
    let third = world.add_node();
    world.open(third, Vec::new());
    let all: BTreeSet<_> = ids(&world).into_iter().collect();
    assert_eq!(settle(&mut world), [MembershipChange::AddStandby(third), MembershipChange::SetVoters(all)]);
    let fourth = world.add_node();
    world.open(fourth, Vec::new());
    assert_eq!(settle(&mut world), [], "beyond three nodes are workers");
}

#[test]
fn a_standby_is_promoted_only_when_it_is_up_and_up_to_date() {
    let mut world = World::new(3, 1);
    let at = world.next();
    let standbys: BTreeSet<_> = ids(&world)[1..].iter().copied().collect();
    let voters = world.state.membership.configs.clone();
    world.state.apply_membership(at, voters, standbys);
    assert_eq!(next_change(&world.state, &facts(&world)), None, "no VoterUp yet");
    for id in ids(&world)[1..].to_vec() {
        world.must(Command::VoterUp { voter: id, boot: BootId(9), replaces: None });
    }
    let behind = Facts { caught_up: BTreeSet::new(), ..facts(&world) };
    assert_eq!(next_change(&world.state, &behind), None);
    let overdue = Facts { sessions_in_time: false, ..facts(&world) };
    assert_eq!(next_change(&world.state, &overdue), None);
    assert!(matches!(next_change(&world.state, &facts(&world)), Some(MembershipChange::SetVoters(_))));
}

#[test]
fn a_lost_voter_is_replaced_after_a_while() {
    let mut world = World::new(4, 3);
    let (lost, spare) = (ids(&world)[1], ids(&world)[3]);
    lose(&mut world, lost);
    assert_eq!(settle(&mut world), [], "it may come back");
    world.wait(Duration::from_secs(30));
    let changes = settle(&mut world);
    assert_eq!(changes[0], MembershipChange::AddStandby(spare));
    let voters = world.state.membership.voters();
    assert!(voters.contains(&spare) && !voters.contains(&lost) && voters.len() == 3, "{changes:?}");
    world.open(lost, Vec::new());
    assert_eq!(settle(&mut world), [], "it is a worker now");
}

/// Adds a node with a session in this zone.
fn add_in_zone(world: &mut World, zone: &str) -> NodeId {
    let node = world.add_node();
    begin_in_zone(world, node, zone);
    node
}

fn begin_in_zone(world: &mut World, node: NodeId, zone: &str) {
    let change = NodeChange::Label { key: "zone".to_owned(), value: Some(zone.to_owned()) };
    world.must(Command::ChangeNode { node, change });
    world.open(node, Vec::new());
}

#[test]
fn voters_are_chosen_in_different_zones() {
    let mut world = World::new(1, 1);
    let zone_of_founder = world.state.nodes[&ids(&world)[0]].all_labels()["zone"].clone();
    let mut voters = BTreeSet::from([ids(&world)[0]]);
    add_in_zone(&mut world, &zone_of_founder);
    // The second votes, and its vote counts when the third is chosen.
    voters.insert(add_in_zone(&mut world, "east"));
    add_in_zone(&mut world, "east");
    voters.insert(add_in_zone(&mut world, "west"));
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), voters);
}

#[test]
fn a_lost_voter_s_zone_gets_its_vote_back() {
    let mut world = World::new(1, 1);
    let east = add_in_zone(&mut world, "east");
    let lost = add_in_zone(&mut world, "west");
    settle(&mut world);
    add_in_zone(&mut world, "east");
    let spare = add_in_zone(&mut world, "west");
    lose(&mut world, lost);
    world.wait(Duration::from_secs(30));
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), BTreeSet::from([ids(&world)[0], east, spare]));
}

#[test]
fn a_witness_votes_before_others_of_its_zone() {
    let mut world = World::new(1, 1);
    add_in_zone(&mut world, "east");
    let west = add_in_zone(&mut world, "west");
    let witness = world.add_witness();
    begin_in_zone(&mut world, witness, "east");
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), BTreeSet::from([ids(&world)[0], witness, west]));
}

#[test]
fn without_a_spare_a_lost_voter_stays() {
    let mut world = World::new(3, 3);
    let lost = ids(&world)[2];
    lose(&mut world, lost);
    world.wait(Duration::from_secs(3600));
    assert_eq!(settle(&mut world), []);
}

#[test]
fn a_removed_voter_is_replaced_or_two_voters_remain() {
    let mut world = World::new(3, 3);
    let gone = ids(&world)[2];
    lose(&mut world, gone);
    let step = removal_step(&world.state, &facts(&world), gone).unwrap();
    assert_eq!(step, MembershipChange::SetVoters(ids(&world)[..2].iter().copied().collect()));
    carry_out(&mut world, &step);
    let step = removal_step(&world.state, &facts(&world), gone).unwrap();
    assert_eq!(step, MembershipChange::RemoveStandby(gone));
    carry_out(&mut world, &step);
    assert_eq!(removal_step(&world.state, &facts(&world), gone), None);
    world.must(Command::RemoveNode { node: gone, host_is_off: true });
    let next = world.add_node();
    world.open(next, Vec::new());
    settle(&mut world);
    assert_eq!(world.state.membership.voters().len(), 3, "the next node takes the vote");
}

#[test]
fn a_membership_left_joint_is_finished() {
    let mut world = World::new(3, 1);
    let all: BTreeSet<_> = ids(&world).into_iter().collect();
    let at = world.next();
    let old = world.state.membership.voters();
    world.state.apply_membership(at, vec![old, all.clone()], BTreeSet::new());
    assert_eq!(next_change(&world.state, &facts(&world)), Some(MembershipChange::SetVoters(all)));
}

#[test]
fn a_membership_entry_before_bootstrap_emits_no_event() {
    let founder = BTreeSet::from([NodeId(1)]);
    let mut state = State::default();
    assert_eq!(state.apply_membership(Revision(1), vec![founder.clone()], BTreeSet::new()), []);
    assert_eq!(state.membership.voters(), founder);
    let mut world = World::new(1, 1);
    let (at, voters) = (world.next(), world.state.membership.configs.clone());
    assert_eq!(world.state.apply_membership(at, voters, BTreeSet::new()).len(), 1);
}

#[test]
fn changed_addresses_reach_raft() {
    let world = World::new(3, 3);
    let outdated: BTreeSet<_> = [ids(&world)[1], NodeId(999)].into();
    let facts = Facts { outdated, ..facts(&world) };
    assert_eq!(next_change(&world.state, &facts), Some(MembershipChange::UpdatePeer(ids(&world)[1])));
}

fn set_count(world: &mut World, count: &str) {
    world.must(Command::Voting(VotingCommand::SetCount(VoterCount::parse(count).unwrap())));
}

fn pin(world: &mut World, node: NodeId, pin: Option<Pin>) -> Result<(), String> {
    world
        .apply(Command::Voting(VotingCommand::Pin { node, pin }))
        .reply
        .map(drop)
        .map_err(|refusal| refusal.to_string())
}

/// The successive numbers of voters until the membership settles.
fn sizes(world: &mut World) -> Vec<usize> {
    let size =
        |change| if let MembershipChange::SetVoters(voters) = change { Some(voters.len()) } else { None };
    settle(world).into_iter().filter_map(size).collect()
}

#[test]
fn the_number_of_voters_changes_by_two_in_each_step() {
    let mut world = World::new(8, 3);
    assert!(sizes(&mut world).is_empty(), "an existing cluster keeps three");
    set_count(&mut world, "7");
    assert_eq!(sizes(&mut world), [5, 7]);
    set_count(&mut world, "1");
    assert_eq!(sizes(&mut world), [5, 3, 1]);
    assert!(world.state.standbys.is_empty());
    assert_eq!(["0", "2", "4", "9", "five", ""].map(VoterCount::parse), [None; 6]);
    assert!(world.apply(Command::Voting(VotingCommand::SetCount(VoterCount::Fixed(4)))).reply.is_err());
}

#[test]
fn auto_chooses_five_from_seven_nodes_on_and_a_loss_does_not_lower_it() {
    let mut world = World::new(6, 3);
    set_count(&mut world, "auto");
    assert_eq!(sizes(&mut world), [3], "n1 and n4 share a zone, so one of them is replaced");
    let seventh = add_in_zone(&mut world, "east");
    assert_eq!(sizes(&mut world), [5]);
    lose(&mut world, seventh);
    world.wait(Duration::from_secs(60));
    settle(&mut world);
    world.must(Command::RemoveNode { node: seventh, host_is_off: true });
    assert_eq!((sizes(&mut world), world.state.membership.voters().len()), (vec![], 5));
}

#[test]
fn outgoing_voters_vouch_for_the_remaining_ones() {
    let mut world = World::new(5, 5);
    let all = ids(&world);
    lose(&mut world, all[2]);
    assert!(is_safe_step(&world.state, &facts(&world), &all[..3].iter().copied().collect()));
}

#[test]
fn a_step_waits_for_guards_and_for_the_end_of_a_pause() {
    let mut world = World::new(5, 5);
    set_count(&mut world, "3");
    let step = next_change(&world.state, &facts(&world)).unwrap();
    carry_out(&mut world, &step);
    let behind = Facts { guards_adopted: false, ..facts(&world) };
    let outgoing = *world.state.standbys.get_min().unwrap();
    assert_eq!(
        (next_change(&world.state, &behind), removal_step(&world.state, &behind, outgoing)),
        (None, None)
    );
    assert!(matches!(next_change(&world.state, &facts(&world)), Some(MembershipChange::RemoveStandby(_))));
    world.must(Command::Lease(LeaseCommand::Pause { length_ms: 60_000, reason: String::new() }));
    assert_eq!(settle(&mut world), []);
    world.must(Command::Lease(LeaseCommand::Resume { expired: None }));
    assert_eq!(settle(&mut world), [], "no guard has confirmed its shorter lease");
}

#[test]
fn a_majority_of_the_new_voters_holds_the_keys_of_the_secrets() {
    let mut world = World::new(5, 5);
    let (all, key) = (ids(&world), SecretKeyId([7; 16]));
    world.must(Command::OfferSecretKey { key });
    for node in &all[2..] {
        world.must(Command::HoldSecretKey { node: *node, key });
    }
    let step =
        |voters: &[NodeId]| is_safe_step(&world.state, &facts(&world), &voters.iter().copied().collect());
    assert_eq!((step(&all[..3]), step(&all[1..4])), (false, true));
}

#[test]
fn unreachable_voters_are_the_first_to_go() {
    let mut world = World::new(5, 5);
    let all = ids(&world);
    lose(&mut world, all[0]);
    lose(&mut world, all[1]);
    set_count(&mut world, "3");
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), all[2..].iter().copied().collect());
}

#[test]
fn pins_move_votes_and_impossible_ones_are_refused() {
    let mut world = World::new(4, 3);
    let (all, worker) = (ids(&world), world.add_worker());
    assert!(pin(&mut world, worker, Some(Pin::Voter)).unwrap_err().contains("joined as a worker"));
    pin(&mut world, all[0], Some(Pin::NonVoter)).unwrap();
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), all[1..].iter().copied().collect());
    assert!(
        pin(&mut world, all[1], Some(Pin::NonVoter)).unwrap_err().contains("no other node can take the vote")
    );
    for node in &all[..3] {
        pin(&mut world, *node, Some(Pin::Voter)).unwrap();
    }
    assert!(pin(&mut world, all[3], Some(Pin::Voter)).unwrap_err().contains("4 nodes would be pinned"));
    assert!(world.apply(Command::Voting(VotingCommand::SetCount(VoterCount::Fixed(1)))).reply.is_err());
    settle(&mut world);
    assert_eq!(world.state.membership.voters(), all[..3].iter().copied().collect());
}

#[test]
fn setting_the_number_spreads_the_voters_over_zones() {
    let mut world = World::new(1, 1);
    add_in_zone(&mut world, "east");
    add_in_zone(&mut world, "east");
    settle(&mut world);
    add_in_zone(&mut world, "west");
    assert_eq!(settle(&mut world), [], "votes do not move until an operator asks");
    assert_eq!(redundancy(&world.state, |_| true).critical_zones, ["east".to_owned()].into());
    set_count(&mut world, "3");
    assert_eq!(sizes(&mut world), [3]);
    assert!(redundancy(&world.state, |_| true).survives_any_zone);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever is set, pinned, lost and returns: each step is safe, and the voters end up as configured.
    #[test]
    fn the_voters_converge_on_any_settings(script in proptest::collection::vec((0..7_u8, 0..9_usize), 0..40)) {
        let mut world = World::new(9, 3);
        for (operation, pick) in script {
            let id = ids(&world)[pick];
            match operation {
                0 if world.state.nodes[&id].session.is_some() => lose(&mut world, id),
                0 | 1 => { world.open(id, Vec::new()); }
                2 => world.wait(Duration::from_secs(31)),
                3 => { world.apply(Command::Voting(VotingCommand::SetCount(VoterCount::Fixed([1, 3, 5, 7][pick % 4])))); }
                _ => drop(pin(&mut world, id, [None, Some(Pin::Voter), Some(Pin::NonVoter)][usize::from(operation) % 3])),
            }
            if let Some(step) = next_change(&world.state, &facts(&world)) {
                carry_out(&mut world, &step);
            }
        }
        for id in ids(&world) {
            world.open(id, Vec::new());
        }
        settle(&mut world);
        let (state, voters) = (&world.state, world.state.membership.voters());
        if state.nodes.values().filter(|node| state.is_eligible_voter(node)).count() >= state.target_voters() {
            prop_assert_eq!(voters.len(), state.target_voters());
            prop_assert!(state.voting.pins.iter().all(|(id, pin)| voters.contains(id) == (*pin == Pin::Voter)), "{voters:?}");
        }
    }

    /// Whatever is lost, drained and returns: each step keeps a majority, and it comes to rest.
    #[test]
    fn every_step_keeps_a_majority(nodes in 1..7_u64, script in proptest::collection::vec((0..5_u8, 0..8_usize), 0..30)) {
        let mut world = World::new(nodes, 1);
        settle(&mut world);
        for (operation, pick) in script {
            let id = ids(&world)[pick % ids(&world).len()];
            match operation {
                0 if world.state.nodes[&id].session.is_some() => lose(&mut world, id),
                0 | 1 => { world.open(id, Vec::new()); }
                2 => world.wait(Duration::from_secs(31)),
                3 => {
                    let options = DrainOptions { deadline: None, max_parallel: 0, force: false };
                    world.must(Command::ChangeNode { node: id, change: NodeChange::Drain(options) });
                }
                _ => { world.must(Command::ChangeNode { node: id, change: NodeChange::Undrain }); }
            }
            if let Some(step) = next_change(&world.state, &facts(&world)) {
                carry_out(&mut world, &step);
            }
        }
        for id in ids(&world) {
            world.must(Command::ChangeNode { node: id, change: NodeChange::Undrain });
            world.open(id, Vec::new());
        }
        settle(&mut world);
        let voters = world.state.membership.voters().len();
        prop_assert!(voters == 3 || (nodes < 3 && voters <= 2), "{voters} voters of {nodes} nodes");
    }
}

#[test]
fn a_host_can_be_replaced_only_if_each_of_its_exclusive_services_can_run_elsewhere() {
    use muster_core::scheduler::{Budget, can_replace};
    use muster_core::spec::Mode;

    let (mut world, node) = (World::new(3, 3), NodeId(1));
    let mut is_replaceable_with = |name, mode, requirement: &str| {
        let mut spec = super::world::spec(name, mode);
        spec.placement.require = vec![requirement.parse().unwrap()];
        spec.placement.prefer =
            vec![muster_core::spec::Preference { label: "node == n1".parse().unwrap(), weight: 100 }];
        world.put(spec).reply.unwrap();
        world.come_to_rest();
        assert!(
            !can_replace(&world.state, node, world.now, &Budget::new(&|| false)),
            "an unfinished simulation proves nothing"
        );
        can_replace(&world.state, node, world.now, &Budget::new(&|| true))
    };
    assert!(is_replaceable_with("anywhere", Mode::Exclusive, "node != n3"));
    assert!(is_replaceable_with("keeps-running", Mode::Replicated { count: 1 }, "node == n1"));
    assert!(!is_replaceable_with("only-here", Mode::Exclusive, "node == n1"));
}

#[test]
fn a_host_can_be_replaced_although_all_targets_fail_a_probe() {
    use muster_core::probe::{Outcome, Probe, kind};
    use muster_core::scheduler::{Budget, ItemAction, can_replace, simulate};

    use super::world::{name, slot, spec};

    let mut world = World::new(3, 3);
    world.put(spec("db", muster_core::spec::Mode::Exclusive)).reply.unwrap();
    world.come_to_rest();
    let active = world.state.slots[&slot("db", 0)].current().unwrap().node;
    let others: Vec<NodeId> = world.state.nodes.keys().copied().filter(|node| *node != active).collect();
    for node in others {
        let probes = [(Probe::of(kind::START, &name("db")), Outcome::failed("broken".to_owned()))].into();
        let report = muster_core::problem::HostReport { probes, ..Default::default() }.into();
        world.must(muster_core::command::Command::ReportHost { node, report });
    }
    let budget = Budget::untimed();
    assert_eq!(simulate(&world.state, &[active], world.now, &budget)[0].action, ItemAction::Unplaced);
    assert!(can_replace(&world.state, active, world.now, &budget));
}

#[test]
fn slow_commits_delay_a_change_only_while_a_service_depends_on_a_lease() {
    let mut world = World::new(3, 1);
    let changes = |world: &World, ms| {
        next_change(
            &world.state,
            &Facts { commit_time: Some(std::time::Duration::from_millis(ms)), ..facts(world) },
        )
        .is_some()
    };
    assert!(changes(&world, 2000));
    world.put(super::world::spec("db", muster_core::spec::Mode::Exclusive)).reply.unwrap();
    world.come_to_rest();
    assert_eq!([249, 250].map(|ms| changes(&world, ms)), [true, false]);
}
