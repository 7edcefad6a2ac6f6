//! Values of unit files: times, sizes, specifiers.

use std::collections::BTreeMap;
use std::time::Duration;

/// The units of times (systemd.time(7)) in microseconds.
const UNITS: [(&[&str], u64); 9] = [
    (&["usec", "us", "µs", "μs"], 1),
    (&["msec", "ms"], 1_000),
    (&["seconds", "second", "sec", "s", ""], 1_000_000),
    (&["minutes", "minute", "min", "m"], 60_000_000),
    (&["hours", "hour", "hr", "h"], 3_600_000_000),
    (&["days", "day", "d"], 86_400_000_000),
    (&["weeks", "week", "w"], 604_800_000_000),
    (&["months", "month", "M"], 2_629_800_000_000),
    (&["years", "year", "y"], 31_557_600_000_000),
];

/// Parses a time such as `5min 20s`; a bare number is in seconds. `None` if it is infinite or invalid.
#[must_use]
pub fn time(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut all = 0_u64;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, behind) = rest.split_at(digits);
        let behind = behind.trim_start();
        let letters = behind.find(|c: char| c.is_ascii_digit() || c.is_whitespace()).unwrap_or(behind.len());
        let (unit, next) = behind.split_at(letters);
        let (_, micros) = UNITS.iter().find(|(names, _)| names.contains(&unit))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        all = all.checked_add(whole.parse::<u64>().ok()?.checked_mul(*micros)?)?;
        let mut weight = *micros;
        for digit in fraction.chars() {
            weight /= 10;
            all = all.checked_add(u64::from(digit.to_digit(10)?) * weight)?;
        }
        rest = next.trim_start();
    }
    Some(Duration::from_micros(all))
}

/// Parses a size such as `512M`, or a plain number of bytes. `None` if it is unlimited or invalid.
#[must_use]
pub fn size(text: &str) -> Option<u64> {
    let text = text.trim();
    let (number, factor) = match text.chars().last()? {
        'K' => (text.trim_end_matches('K'), 1 << 10),
        'M' => (text.trim_end_matches('M'), 1 << 20),
        'G' => (text.trim_end_matches('G'), 1 << 30),
        'T' => (text.trim_end_matches('T'), 1 << 40),
        _ => (text, 1_u64),
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// The values of a unit's specifiers (systemd.unit(5)).
#[derive(Clone, Debug, Default)]
pub struct Specifiers {
    /// The unit's name with its suffix.
    pub name: String,
    /// The host-specific specifiers, as far as they are known.
    pub host: BTreeMap<char, String>,
}

/// The values of the host-specific specifiers on this host.
#[must_use]
pub fn of_this_host() -> BTreeMap<char, String> {
    let read = |path: &str| Some(std::fs::read_to_string(path).ok()?.trim().to_owned());
    let name = read("/proc/sys/kernel/hostname");
    let short = name.as_deref().map(|name| name.split('.').next().unwrap_or_default().to_owned());
    let boot = read("/proc/sys/kernel/random/boot_id").map(|id| id.replace('-', ""));
    let all = [
        ('H', name),
        ('l', short),
        ('m', read("/etc/machine-id")),
        ('b', boot),
        ('v', read("/proc/sys/kernel/osrelease")),
    ];
    all.into_iter().filter_map(|(kind, value)| Some((kind, value?))).collect()
}

impl Specifiers {
    /// The name without its suffix, split at its `@`.
    fn parts(&self) -> (&str, &str, &str) {
        let bare = self.name.rsplit_once('.').map_or(self.name.as_str(), |(bare, _)| bare);
        let (prefix, instance) = bare.split_once('@').unwrap_or((bare, ""));
        (bare, prefix, instance)
    }

    /// Returns the text with its specifiers expanded, and the unknown specifiers, which are kept in the text.
    #[must_use]
    pub fn expand(&self, text: &str) -> (String, Vec<String>) {
        let mut out = String::new();
        let mut left = Vec::new();
        let mut letters = text.chars();
        while let Some(c) = letters.next() {
            if c != '%' {
                out.push(c);
                continue;
            }
            let Some(kind) = letters.next() else {
                out.push('%');
                break;
            };
            if let Some(value) = self.value(kind) {
                out.push_str(&value);
            } else if !kind.is_ascii_alphanumeric() {
                out.extend(['%', kind]);
            } else {
                let specifier = format!("%{kind}");
                out.push_str(&specifier);
                left.push(specifier);
            }
        }
        (out, left)
    }

    fn value(&self, kind: char) -> Option<String> {
        let (bare, prefix, instance) = self.parts();
        let last = |text: &str| text.rsplit('-').next().unwrap_or_default().to_owned();
        Some(match kind {
            '%' => "%".to_owned(),
            'n' => self.name.clone(),
            'N' => bare.to_owned(),
            'p' => prefix.to_owned(),
            'P' => unescaped(prefix),
            'i' => instance.to_owned(),
            'I' => unescaped(instance),
            'j' => last(prefix),
            'J' => unescaped(&last(prefix)),
            'f' => format!("/{}", unescaped(if instance.is_empty() { prefix } else { instance })),
            't' => "/run".to_owned(),
            'S' => "/var/lib".to_owned(),
            'C' => "/var/cache".to_owned(),
            'L' => "/var/log".to_owned(),
            'E' => "/etc".to_owned(),
            'T' => "/tmp".to_owned(),
            'V' => "/var/tmp".to_owned(),
            // These refer to the user of the service manager, which is root.
            'h' => "/root".to_owned(),
            'u' | 'g' => "root".to_owned(),
            'U' | 'G' => "0".to_owned(),
            's' => "/bin/sh".to_owned(),
            other => return self.host.get(&other).cloned(),
        })
    }
}

/// Whether systemd reads the text as true.
#[must_use]
pub fn truth(text: &str) -> bool {
    matches!(text.to_ascii_lowercase().as_str(), "1" | "yes" | "y" | "true" | "t" | "on")
}

/// Whether systemd reads the text as false.
#[must_use]
pub fn is_false(text: &str) -> bool {
    matches!(text.to_ascii_lowercase().as_str(), "0" | "no" | "n" | "false" | "f" | "off")
}

/// An exit status as a number, or by its name in sysexits.h or the LSB.
#[must_use]
pub fn exit_status(word: &str) -> Option<i32> {
    const LSB: &str =
        "SUCCESS FAILURE INVALIDARGUMENT NOTIMPLEMENTED NOPERMISSION NOTINSTALLED NOTCONFIGURED NOTRUNNING";
    const SYSEXITS: &str = "USAGE DATAERR NOINPUT NOUSER NOHOST UNAVAILABLE SOFTWARE OSERR OSFILE CANTCREAT IOERR TEMPFAIL PROTOCOL NOPERM CONFIG";
    let mut named = LSB.split(' ').zip(0..).chain(SYSEXITS.split(' ').zip(64..));
    word.parse().ok().or_else(|| named.find(|(name, _)| *name == word).map(|(_, status)| status))
}

/// As `systemd-escape --unescape`: `-` is a slash, `\xNN` a byte.
fn unescaped(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let [first, behind @ ..] = rest {
        let code = behind.strip_prefix(b"x").and_then(|code| code.get(..2));
        let code = code.and_then(|code| u8::from_str_radix(std::str::from_utf8(code).ok()?, 16).ok());
        match (first, code) {
            (b'\\', Some(byte)) => {
                bytes.push(byte);
                rest = behind.get(3..).unwrap_or_default();
            }
            (b'-', _) => {
                bytes.push(b'/');
                rest = behind;
            }
            (other, _) => {
                bytes.push(*other);
                rest = behind;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spans_are_parsed_as_in_systemd() {
        for (text, ms) in [
            ("90", 90_000),
            ("1min 30s", 90_000),
            ("5min20s", 320_000),
            ("500ms", 500),
            ("1.5min", 90_000),
            ("2 h", 7_200_000),
            ("1w", 604_800_000),
        ] {
            assert_eq!(time(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for none in ["infinity", "", "x", "5 parsecs", "-1"] {
            assert_eq!(time(none), None, "{none}");
        }
    }

    #[test]
    fn sizes_have_binary_units() {
        assert_eq!(
            [size("65536"), size("2G"), size("infinity"), size("")],
            [Some(65536), Some(2 << 30), None, None]
        );
    }

    #[test]
    fn specifiers_of_the_unit_are_replaced_and_those_of_a_host_stay() {
        let host = BTreeMap::from([('v', "6.1".to_owned())]);
        let of =
            |name: &str, text: &str| Specifiers { name: name.to_owned(), host: host.clone() }.expand(text);
        assert_eq!(
            of("a-b@c-d\\x2de.service", "%n %N %p %i %I %j 5%%").0,
            "a-b@c-d\\x2de.service a-b@c-d\\x2de a-b c-d\\x2de c/d-e b 5%"
        );
        assert_eq!(of("app.service", "%t/app-%H"), ("/run/app-%H".to_owned(), vec!["%H".to_owned()]));
        assert_eq!(of("app.service", "%v"), ("6.1".to_owned(), Vec::new()));
    }
}
