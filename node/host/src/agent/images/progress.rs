//! Parses the progress of an image pull. Engines report one object per line, most of them for a single layer.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Progress is reported in steps of this many percent.
const STEP: u64 = 10;
/// The maximum length of a line; further bytes are discarded.
const LINE_BYTES_MAX: usize = 64 << 10;

/// The progress that the engine has reported so far.
#[derive(Default)]
pub(super) struct Progress {
    line: Vec<u8>,
    /// The downloaded and the total bytes of each layer.
    layers: BTreeMap<String, (u64, u64)>,
    /// The layers that were announced and are not downloaded yet.
    pending: BTreeSet<String>,
    has_layer: bool,
}

impl Progress {
    /// Parses the next bytes. Returns the engine's error message if the pull has failed.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), String> {
        for byte in bytes {
            if *byte == b'\n' {
                let line = std::mem::take(&mut self.line);
                self.parse_line(&line)?;
            } else if self.line.len() < LINE_BYTES_MAX {
                self.line.push(*byte);
            }
        }
        // The last line may lack a newline.
        let line = self.line.clone();
        self.parse_line(&line)
    }

    fn parse_line(&mut self, line: &[u8]) -> Result<(), String> {
        let Ok(message) = serde_json::from_slice::<Value>(line) else { return Ok(()) };
        if let Some(error) = message["errorDetail"]["message"].as_str().or(message["error"].as_str()) {
            return Err(error.to_owned());
        }

        match (message["id"].as_str(), message["status"].as_str()) {
            (Some(layer), Some("Pulling fs layer" | "Waiting" | "Downloading")) => {
                self.pending.insert(layer.to_owned());
            }
            (Some(layer), Some("Download complete" | "Already exists" | "Pull complete")) => {
                self.pending.remove(layer);
                self.has_layer = true;
            }
            _ => {}
        }

        let detail = &message["progressDetail"];
        if let Some(layer) = message["id"].as_str()
            && let Some(received) = detail["current"].as_u64()
            && let Some(total) = detail["total"].as_u64()
        {
            self.layers.insert(layer.to_owned(), (received.min(total), total));
        }
        Ok(())
    }

    /// Whether all layers that were announced have arrived, so that the engine is unpacking them.
    pub fn is_downloaded(&self) -> bool {
        self.has_layer && self.pending.is_empty()
    }

    /// The percentage, rounded down to a step. It stays below 100, because the pull is complete only when the engine has
    /// finished.
    pub fn percent(&self) -> u64 {
        let sum = |part: fn(&(u64, u64)) -> u64| self.layers.values().map(part).fold(0, u64::saturating_add);
        let come = sum(|layer| layer.0);
        let all = sum(|layer| layer.1);
        let percent = come.saturating_mul(100).checked_div(all).unwrap_or_default();
        (percent / STEP * STEP).min(100 - STEP)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PULL_OUTPUT: &str = r#"{"status":"Pulling from library/redis","id":"7"}
{"status":"Downloading","progressDetail":{"current":50,"total":100},"id":"a"}
{"status":"Downloading","progressDetail":{"current":10,"total":100},"id":"b"}
{"status":"Downloading","progressDetail":{"current":99,"total":100},"id":"a"}
"#;

    #[test]
    fn layers_are_counted_wherever_lines_are_cut() {
        for cut in [1, 7, 999] {
            let mut progress = Progress::default();
            PULL_OUTPUT.as_bytes().chunks(cut).for_each(|part| progress.take(part).unwrap());
            assert_eq!(progress.percent(), 50);
        }
        let refused = Progress::default().take(br#"{"errorDetail":{},"error":"manifest unknown"}"#);
        assert_eq!(refused, Err("manifest unknown".to_owned()));
    }

    #[test]
    fn an_error_is_read_from_its_detail() {
        let refused = Progress::default().take(br#"{"errorDetail":{"message":"no space left on device"}}"#);
        assert_eq!(refused, Err("no space left on device".to_owned()));
    }

    #[test]
    fn the_download_is_over_when_every_layer_is_complete() {
        let mut progress = Progress::default();
        assert!(!progress.is_downloaded());
        progress.take(PULL_OUTPUT.as_bytes()).unwrap();
        for (layer, is_downloaded) in [("a", false), ("b", true)] {
            progress
                .take(format!("{{\"status\":\"Download complete\",\"id\":\"{layer}\"}}\n").as_bytes())
                .unwrap();
            assert_eq!(progress.is_downloaded(), is_downloaded);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_pull_output_does_not_panic(output in r#"[{}\[\]":,0-9a-d\n]{0,80}"#) {
            let mut progress = Progress::default();
            let _refused = progress.take(output.as_bytes());
            prop_assert!(progress.percent() < 100);
        }
    }
}
