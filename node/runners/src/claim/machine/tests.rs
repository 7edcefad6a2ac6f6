//! The machine against a model of an API. Each of the rules C3 to C5 has a test that fails without it.

use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// An API with one address. Hosts are numbered.
struct Api {
    is_conditional: bool,
    owner: u8,
    version: u32,
}

impl Api {
    fn new(is_conditional: bool, owner: u8) -> Self {
        Self { is_conditional, owner, version: 0 }
    }

    fn call(&mut self, host: u8, call: &Call) -> Outcome {
        match call {
            Call::Read => Outcome::Read { is_mine: self.owner == host, version: self.version.to_string() },
            Call::Take(version) if self.is_conditional && *version != self.version.to_string() => {
                Outcome::Conflict
            }
            Call::Take(_) => {
                (self.owner, self.version) = (host, self.version + 1);
                Outcome::Written
            }
        }
    }
}

/// One run of a task, whose calls take no time.
struct Run {
    host: u8,
    machine: Machine,
    call: Call,
    now: Duration,
}

impl Run {
    fn on(host: u8) -> Self {
        Self { host, machine: Machine::default(), call: Call::Read, now: Duration::ZERO }
    }

    /// Ends the current call with this outcome, and returns the pause before the next one.
    fn take(&mut self, outcome: Outcome) -> Duration {
        let Next(pause, call) = self.machine.step(&self.call, outcome, self.now, self.now);
        (self.call, self.now) = (call, self.now + pause);
        pause
    }

    fn step(&mut self, api: &mut Api) -> Duration {
        self.take(api.call(self.host, &self.call))
    }

    fn confirmed(host: u8, api: &mut Api) -> Self {
        let mut run = Self::on(host);
        for _ in 0..3 {
            assert!(!run.machine.is_confirmed());
            run.step(api);
        }
        assert!(run.machine.is_confirmed());
        run
    }
}

fn failure(reason: &str, retry_after: Duration) -> Outcome {
    Outcome::Failed { reason: reason.to_owned(), retry_after }
}

/// The run on host 1 is killed while its `take` is in flight. That call arrives after `arrival` calls of the next run.
/// Returns that run, and how long the address pointed elsewhere after it had been confirmed.
fn late_take(api: &mut Api, next_host: u8, arrival: u32) -> (Run, Duration) {
    let mut old = Run::on(1);
    old.step(api);
    let (mut new, mut lost) = (Run::on(next_host), Duration::ZERO);
    let mut pause = Duration::ZERO;
    for calls in 0..arrival + 8 {
        if calls == arrival {
            old.step(api);
        }
        if new.machine.was_confirmed() && api.owner != next_host {
            lost += pause;
        }
        pause = new.step(api);
    }
    assert_eq!(api.owner, next_host);
    assert!(new.machine.is_confirmed() && new.machine.failure().is_none());
    (new, lost)
}

/// C3, and C4 where the address is already on the next host.
#[test]
fn a_late_take_never_moves_a_confirmed_address_of_a_conditional_api() {
    for (first_owner, next_host) in [(0, 2), (2, 2), (1, 2), (0, 1), (1, 1)] {
        for arrival in 0..6 {
            let (new, lost) = late_take(&mut Api::new(true, first_owner), next_host, arrival);
            assert_eq!(
                (lost, new.machine.repairs()),
                (Duration::ZERO, 0),
                "{first_owner} {next_host} {arrival}"
            );
        }
    }
}

/// C5.
#[test]
fn a_late_take_of_an_unconditional_api_is_repaired_within_two_seconds() {
    for first_owner in [0, 2] {
        for arrival in 0..60 {
            let (new, lost) = late_take(&mut Api::new(false, first_owner), 2, arrival);
            let expected = if arrival < 3 { (Duration::ZERO, 0) } else { (2 * SECOND, 1) };
            assert_eq!((lost, new.machine.repairs()), expected, "{first_owner} {arrival}");
        }
    }
}

#[test]
fn reads_slow_down_after_two_minutes_and_nothing_is_written_again() {
    let mut api = Api::new(true, 1);
    let mut run = Run::confirmed(1, &mut api);
    let pauses: Vec<u64> = (0..62).map(|_| run.step(&mut api).as_secs()).collect();
    assert_eq!(pauses, [vec![2; 59], vec![30; 3]].concat());
    assert_eq!(api.version, 1);
}

#[test]
fn failures_back_off_are_reported_after_three_seconds_and_keep_the_confirmation() {
    let mut api = Api::new(true, 0);
    let mut run = Run::confirmed(1, &mut api);
    let mut fail = |attempt: u32| {
        let pause = run.take(failure(&format!("request {attempt}"), Duration::ZERO));
        (pause.as_millis(), run.machine.failure().map(str::to_owned))
    };
    let (pauses, reasons): (Vec<_>, Vec<_>) = (0..20).map(&mut fail).unzip();
    assert_eq!(pauses[..9], [250, 500, 1000, 2000, 4000, 8000, 16000, 30000, 30000]);
    let mut reasons: Vec<_> = reasons.iter().map(Option::as_deref).collect();
    reasons.dedup();
    assert_eq!(reasons, [None, Some("request 3"), Some("request 16")]);
    assert!(run.machine.is_confirmed());
    run.step(&mut api);
    assert_eq!((run.machine.failure(), run.machine.repairs()), (None, 0));
}

#[test]
fn a_requested_pause_is_honoured_up_to_an_hour_and_reported_at_once() {
    let mut run = Run::on(1);
    assert_eq!(run.take(failure("429", 90 * SECOND)), 90 * SECOND);
    assert_eq!(run.machine.failure(), Some("429"));
    assert_eq!(run.take(failure("429", Duration::MAX)), MAX_RETRY_AFTER);
}

#[test]
fn a_hung_call_is_reported_at_once() {
    let mut machine = Machine::default();
    machine.step(&Call::Read, failure("no result", Duration::ZERO), Duration::ZERO, 30 * SECOND);
    assert_eq!(machine.failure(), Some("no result"));
}

#[test]
fn a_take_with_an_unknown_result_is_repeated_after_a_read() {
    let (mut api, mut run) = (Api::new(true, 1), Run::on(1));
    run.step(&mut api);
    run.take(failure("timeout", Duration::ZERO));
    assert_eq!(run.call, Call::Read);
    run.step(&mut api);
    assert_eq!((&run.call, run.machine.is_confirmed()), (&Call::Take("0".to_owned()), false));
}

#[test]
fn a_stale_read_causes_neither_a_confirmation_nor_a_repair() {
    let stale = |is_mine| Outcome::Read { is_mine, version: "0".to_owned() };
    let (mut api, mut run) = (Api::new(true, 0), Run::on(1));
    run.take(stale(true));
    assert!(!run.machine.is_confirmed());
    run.step(&mut api);
    run.take(stale(false));
    assert_eq!((&run.call, run.machine.is_confirmed()), (&Call::Read, false));
    run.step(&mut api);
    run.take(stale(false));
    run.step(&mut api);
    run.step(&mut api);
    assert_eq!((run.machine.is_confirmed(), run.machine.repairs(), api.version), (true, 0, 1));
}

fn outcome_of(call: &Call, choice: u8) -> Outcome {
    match (call, choice) {
        (_, 0) => failure("500", Duration::ZERO),
        (Call::Read, _) => Outcome::Read { is_mine: choice == 1, version: String::new() },
        (Call::Take(_), 1) => Outcome::Conflict,
        (Call::Take(_), _) => Outcome::Written,
    }
}

proptest! {
    #[test]
    fn api_errors_cause_no_busy_loop_and_recovery_confirms_the_claim(
        choices in proptest::collection::vec(0_u8..3, 0..60), is_conditional: bool
    ) {
        let (mut run, mut unpaused) = (Run::on(1), 0);
        for choice in choices {
            let pause = run.take(outcome_of(&run.call, choice));
            unpaused = if pause.is_zero() { unpaused + 1 } else { 0 };
            prop_assert!(unpaused <= 2);
        }
        let mut api = Api::new(is_conditional, 0);
        for _ in 0..4 {
            run.step(&mut api);
        }
        prop_assert!(api.owner == 1 && run.machine.is_confirmed() && run.machine.failure().is_none());
    }
}
