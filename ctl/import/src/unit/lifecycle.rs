//! Imports a unit's readiness, restart, reload and stop settings.

use std::collections::BTreeMap;

use muster_core::spec::duration::{Time, TimeRange};
use muster_core::spec::file::{Choice, HealthEntry, RestartEntry};
use muster_core::spec::reload::RELOAD_SIGNALS;
use muster_core::spec::validate::{MAX_DURATION, STOP_SIGNALS};
use muster_core::spec::{KillMode, Reload, Restart, RestartPolicy};
use muster_unit_ocf::unit::syntax::Word;

use super::{Reader, values};

/// The numbers of common reload signals, as in `kill -l`.
const RELOAD_NUMBERS: [(&str, &str); 4] = [("1", "HUP"), ("10", "USR1"), ("12", "USR2"), ("28", "WINCH")];

impl Reader {
    /// The readiness check of the program, and its start timeout.
    pub(super) fn readiness(&mut self, kind: Option<&str>) -> Option<HealthEntry> {
        let text = self.one("TimeoutStartSec");
        let time = text.as_deref().and_then(values::time).filter(is_legal);
        if matches!(kind, Some("notify" | "notify-reload")) {
            if let Some(text) = text
                && time.is_none()
            {
                self.note("TimeoutStartSec", &text, "start_timeout is at most 7d");
            }
            let start_timeout = time.map(whole);
            return Some(HealthEntry { notify: true, start_timeout, ..HealthEntry::default() });
        }

        if let Some(text) = text {
            let why =
                "the start timeout requires a health check; add [service.task.health] with start_timeout";
            self.note("TimeoutStartSec", &text, why);
        }

        let why = match kind? {
            "simple" | "exec" | "idle" => return None,
            "forking" => {
                "the program must stay in the foreground; add its option for that (-D, --foreground, --no-daemon), or \
                 run the unit unchanged with [service.task.unit]"
            }
            "oneshot" => {
                "the program runs to completion on one host, and again if that host is lost; if it prepares \
                 another service, add it to that service as a task with once = true"
            }
            _ => "readiness requires a health check; add [service.task.health]",
        };
        self.note("Type", kind?, why);
        None
    }

    /// The condition under which the program is restarted after it exits.
    pub(super) fn restart_when(&mut self, kind: Option<&str>) -> Option<Choice<Restart>> {
        let declared = self.one("Restart");
        if kind == Some("forking") {
            // This makes the immediate exit with status 0 of a forking program a reported failure, and not a normal exit.
            if let Some(other) = declared.filter(|text| text != "always") {
                let why = "set restart once the program stays in the foreground";
                self.note("Restart", &other, why);
            }
            return None;
        }
        let restart = match declared.as_deref() {
            Some("always") => return None,
            Some("no") => Restart::Never,
            Some("on-failure") => Restart::OnFailure,
            Some(other @ "on-success") => {
                self.note("Restart", other, "restart = \"always\" is the closest equivalent");
                return None;
            }
            Some(other) => {
                self.note("Restart", other, "restart = \"on-failure\" is the closest equivalent");
                Restart::OnFailure
            }
            None if kind == Some("oneshot") => Restart::Never,
            None => {
                let why = "Restart is not set: Muster restarts the program when it exits; set restart = \"never\" \
                     for systemd's behavior";
                self.notes.push(why.to_owned());
                return None;
            }
        };
        Some(Choice(restart))
    }

    /// The restart limit and delay. The first restart is immediate, regardless of `RestartSec`.
    pub(super) fn restarts(&mut self) -> RestartEntry {
        let base = RestartPolicy::default();
        let pause = self.one("RestartSec").and_then(|text| values::time(&text));
        let pause = pause.filter(|pause| *pause > base.backoff_min && *pause <= MAX_DURATION);
        let window = self.settings.one("Unit", "StartLimitIntervalSec").and_then(|text| values::time(&text));
        let burst = self.settings.one("Unit", "StartLimitBurst").and_then(|text| text.parse::<u32>().ok());
        RestartEntry {
            attempts: burst.filter(|burst| *burst > 0),
            window: window.filter(is_legal).map(whole),
            backoff: pause.map(|min| TimeRange { min: whole(min), max: whole(min.max(base.backoff_max)) }),
        }
    }

    pub(super) fn stop_timeout(&mut self) -> Option<Time> {
        let text = self.one("TimeoutStopSec")?;
        let time = values::time(&text).filter(is_legal);
        if time.is_none() {
            self.note("TimeoutStopSec", &text, "stop_timeout is at most 7d");
        }
        time.map(whole)
    }

    pub(super) fn kill_mode(&mut self) -> Option<Choice<KillMode>> {
        let mode = self.one("KillMode")?;
        if matches!(mode.as_str(), "process" | "none") {
            self.note("KillMode", &mode, "any remaining processes are killed at the end of a stop");
        }
        (mode != "control-group").then_some(Choice(KillMode::Main))
    }

    pub(super) fn stop_signal(&mut self) -> Option<String> {
        let signal = self.one("KillSignal")?;
        let bare = signal.trim_start_matches("SIG");
        if STOP_SIGNALS.contains(&bare) {
            return Some(bare.to_owned()).filter(|name| name != "TERM");
        }
        self.note("KillSignal", &signal, &format!("stop_signal must be one of {}", STOP_SIGNALS.join(", ")));
        None
    }

    /// The action of `service reload`. Of several commands the last is used, because the earlier ones are usually checks.
    pub(super) fn reload(
        &mut self,
        kind: Option<&str>,
        env: &BTreeMap<String, String>,
    ) -> Result<Option<Reload>, String> {
        let signal = self.one("ReloadSignal").unwrap_or_else(|| "HUP".to_owned());
        let mut commands = self.commands("ExecReload")?;
        let Some(last) = commands.pop() else {
            let signal = if kind == Some("notify-reload") { reload_signal(&signal) } else { None };
            return Ok(signal.map(Reload::Signal));
        };

        for other in commands {
            self.note("ExecReload", &typed(&other), "reload supports one command; the last one is used");
        }
        if let Some(signal) = sent_by_kill(&last) {
            return Ok(Some(Reload::Signal(signal)));
        }
        if last.iter().any(|word| word.text.contains("MAINPID")) {
            let why = "reload must be a signal, or a command that does not need $MAINPID";
            self.note("ExecReload", &typed(&last), why);
            return Ok(None);
        }
        Ok(Some(Reload::Command(self.line("ExecReload", &last, env))))
    }
}

/// A command approximately as it is written in the unit.
pub(super) fn typed(words: &[Word]) -> String {
    words.iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ")
}

/// The signal of `kill -HUP $MAINPID` and similar commands.
fn sent_by_kill(words: &[Word]) -> Option<String> {
    let words: Vec<&str> = words.iter().map(|word| word.text.as_str()).collect();
    let (program, arguments) = words.split_first()?;
    if program.rsplit('/').next()?.trim_start_matches('-') != "kill" {
        return None;
    }
    let signal = match arguments {
        ["-s" | "--signal", signal, "$MAINPID" | "${MAINPID}"] => *signal,
        [signal, "$MAINPID" | "${MAINPID}"] => signal.strip_prefix('-')?,
        _ => return None,
    };
    reload_signal(signal)
}

fn reload_signal(text: &str) -> Option<String> {
    let by_number = RELOAD_NUMBERS.iter().find(|(number, _)| *number == text).map(|(_, name)| *name);
    let name = by_number.unwrap_or(text.trim_start_matches("SIG"));
    RELOAD_SIGNALS.contains(&name).then(|| name.to_owned())
}

fn is_legal(time: &std::time::Duration) -> bool {
    !time.is_zero() && *time <= MAX_DURATION
}

/// Service files have millisecond resolution.
fn whole(time: std::time::Duration) -> Time {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    Time(std::time::Duration::from_millis(ms.max(1)))
}
