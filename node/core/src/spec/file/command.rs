//! A command in a service file: a list of arguments, because no shell splits it.

use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};

/// Program and arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandEntry(pub Vec<String>);

impl Serialize for CommandEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CommandEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Words;
        impl<'de> de::Visitor<'de> for Words {
            type Value = CommandEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list: [\"/path/program\", \"argument\"]")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<CommandEntry, E> {
                Err(E::custom(format!("'{text}' is a string, expected a list: write {}", as_list(text))))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, words: A) -> Result<CommandEntry, A::Error> {
                Vec::deserialize(SeqAccessDeserializer::new(words)).map(CommandEntry)
            }
        }
        deserializer.deserialize_any(Words)
    }
}

/// Converts a command line to a list of arguments. A line with shell syntax is run by a shell.
fn as_list(text: &str) -> String {
    let needs_shell =
        text.contains(['"', '\'', '\\', '$', '`', '|', '&', ';', '<', '>', '(', '*', '~', '\n']);
    let words = if needs_shell { vec!["/bin/sh", "-c", text] } else { text.split_whitespace().collect() };
    format!("{words:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_string_is_rejected_with_the_equivalent_list() {
        for (text, list) in [
            ("/bin/sleep 60", "[\"/bin/sleep\", \"60\"]"),
            ("echo $HOME", "[\"/bin/sh\", \"-c\", \"echo $HOME\"]"),
            ("/bin/true", "[\"/bin/true\"]"),
        ] {
            assert_eq!(as_list(text), list);
        }
        let error = serde_json::from_str::<CommandEntry>("\"/bin/true\"").unwrap_err().to_string();
        assert!(
            error.starts_with("'/bin/true' is a string, expected a list: write [\"/bin/true\"]"),
            "{error}"
        );
    }
}
