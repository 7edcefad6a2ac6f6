//! A replicated PostgreSQL database under write load while hosts, processes and disks fail.
//!
//! After every step, the primary must have all acknowledged rows, and two servers must never have been writable at once.

mod blackout;
mod copies;
mod failover;
mod incidents;
mod large;
mod pair;
mod planned;
mod routing;
mod scene;
pub(crate) mod support;

use libtest_mimic::Trial;
use muster_test_support::length;

use crate::stage::Stage;

pub fn trials(stage: &Stage) -> Vec<Trial> {
    let stage = support::stage(stage);
    let with_haproxy = stage.needing(&[routing::HAPROXY]);
    let mut trials = vec![
        stage.own("postgres::the_primary_fails_and_its_address_follows", 3, failover::primary_fails),
        // The primary is killed unless it freezes within 200 ms, which the CPU and disk load of other cases can prevent.
        stage.own_serial(
            "postgres::a_blackout_keeps_the_primary_and_its_connections",
            3,
            blackout::keeps_the_primary,
        ),
        stage.own("postgres::several_hosts_fail", 3, failover::several_hosts_fail),
        stage.own(
            "postgres::a_lagging_standby_loses_and_a_diverged_primary_is_rewound",
            3,
            copies::lagging_and_diverged,
        ),
        stage.own("postgres::a_disk_is_full_and_a_standby_is_wiped", 3, copies::full_and_wiped),
        stage.own("postgres::two_instances_wait_or_continue_alone", 3, pair::when_alone),
        stage.own("postgres::maintenance_loses_no_rows", 4, planned::maintenance),
        stage.own(
            "postgres::a_promotion_by_hand_and_a_power_cut_lose_nothing",
            3,
            incidents::promoted_by_hand_and_power_cut,
        ),
        stage.needing(&[incidents::PYTHON]).own(
            "postgres::other_clients_block_nothing",
            3,
            incidents::replication_clients_and_full_connections,
        ),
        stage.own("postgres::a_primary_whose_disk_hangs_is_replaced", 3, incidents::hung_disk),
        with_haproxy.own("postgres::haproxy_finds_the_primary_and_current_standbys", 3, routing::haproxy),
    ];
    if length::is_long() {
        trials.push(stage.own("postgres::a_large_database_fails_over", 3, large::two_gigabytes));
    }
    trials
}
