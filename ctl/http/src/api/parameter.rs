//! The parameters of a route. Types and descriptions of flags come from the command-line parser.

use std::any::TypeId;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Arg, ArgAction, Command, CommandFactory};
use muster_commands::cli::Cli;
use serde_json::{Value, json};

use super::route::{DryRun, Input, Operand, Output, Route, Waiting};

/// The most items in a list or an object. It exceeds the number of nodes in the largest cluster.
const MAX_ITEMS: usize = 2048;

/// The definition of the command line. It is built on first use, so that an agent without HTTP clients does not hold it.
static COMMAND_LINE: LazyLock<Command> = LazyLock::new(Cli::command);

/// The type of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Duration,
    /// A number from 0 to this maximum.
    Integer(u64),
    Boolean,
    /// A Boolean that is passed as `on` or `off`.
    Switch,
    /// Strings; in a query, the parameter is repeated.
    List,
    /// An index, or `SERVICE/INDEX`.
    Instance,
    /// An object that is passed as `KEY=VALUE`, or `KEY-` for null.
    Changes,
    /// An object of strings and numbers that is passed as `KEY=VALUE`.
    Settings,
}

/// The part of the request that carries a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Query,
    Body,
}

/// A parameter in the query or the JSON body.
pub(super) struct Parameter {
    pub name: String,
    pub place: Place,
    pub kind: Kind,
    pub required: bool,
    pub description: String,
    /// The accepted values, if there are only a few.
    pub choices: Vec<String>,
}

impl Kind {
    /// A 32-bit number.
    pub const COUNT: Self = Self::Integer(0xffff_ffff);

    /// Converts text from the query to the JSON value that it stands for. Invalid text stays a string.
    pub fn parse(self, text: &str) -> Value {
        let value = match self {
            Self::Integer(_) => text.parse::<u64>().ok().map(Value::from),
            Self::Boolean | Self::Switch => text.parse::<bool>().ok().map(Value::from),
            _ => None,
        };
        value.unwrap_or_else(|| text.into())
    }

    /// Converts a value to command-line words; `None` if it is not of this type.
    pub fn words(self, value: &Value) -> Option<Vec<String>> {
        let words = match (self, value) {
            (Self::Text | Self::Duration | Self::Instance, Value::String(text)) => vec![text.clone()],
            (Self::Instance, Value::Number(_)) => return Self::COUNT.words(value),
            (Self::Integer(max), _) => vec![value.as_u64().filter(|number| *number <= max)?.to_string()],
            (Self::Boolean, Value::Bool(set)) => vec![set.to_string()],
            (Self::Switch, Value::Bool(on)) => vec![if *on { "on" } else { "off" }.to_owned()],
            (Self::List, Value::Array(items)) => {
                items.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<_>>()?
            }
            (Self::Changes | Self::Settings, Value::Object(members)) if !members.is_empty() => {
                members.iter().map(|(key, value)| self.assignment(key, value)).collect::<Option<_>>()?
            }
            _ => return None,
        };
        (words.len() <= MAX_ITEMS).then_some(words)
    }

    fn assignment(self, key: &str, value: &Value) -> Option<String> {
        // The command splits at the first '='.
        if key.is_empty() || key.contains('=') {
            return None;
        }
        match (self, value) {
            (_, Value::String(text)) => Some(format!("{key}={text}")),
            (Self::Changes, Value::Null) => Some(format!("{key}-")),
            (Self::Settings, Value::Number(number)) => Some(format!("{key}={}", number.as_u64()?)),
            (Self::Settings, Value::Bool(flag)) => Some(format!("{key}={flag}")),
            _ => None,
        }
    }

    /// Describes the accepted values, for errors.
    pub fn expected(self) -> String {
        let object = |values| {
            format!("an object of 1 to {MAX_ITEMS} {values}, whose keys are not empty and contain no '='")
        };
        match self {
            Self::Text => "a string".to_owned(),
            Self::Duration => "a duration, such as \"30s\" or \"1h30m\"".to_owned(),
            Self::Integer(max) => format!("an integer from 0 to {max}"),
            Self::Boolean | Self::Switch => "true or false".to_owned(),
            Self::List => format!("an array of at most {MAX_ITEMS} strings"),
            Self::Instance => "an index of the service in the path, such as 2 or \"web/2\"".to_owned(),
            Self::Changes => object("strings or nulls"),
            Self::Settings => object("strings, integers or Booleans"),
        }
    }

    fn schema(self) -> Value {
        let object = |values: Value| {
            json!({
                "type": "object", "minProperties": 1, "maxProperties": MAX_ITEMS,
                "propertyNames": { "pattern": "^[^=]+$" }, "additionalProperties": { "type": values },
            })
        };
        match self {
            Self::Text => json!({ "type": "string" }),
            Self::Duration => {
                json!({ "type": "string", "minLength": 2, "pattern": format!("^{}$", muster_core::spec::duration::PATTERN) })
            }
            Self::Integer(max) => json!({ "type": "integer", "minimum": 0, "maximum": max }),
            Self::Boolean | Self::Switch => json!({ "type": "boolean" }),
            Self::List => json!({ "type": "array", "items": { "type": "string" }, "maxItems": MAX_ITEMS }),
            Self::Instance => {
                json!({ "type": ["integer", "string"], "minimum": 0, "pattern": "^([^/]+/)?[0-9]+$" })
            }
            Self::Changes => object(json!(["string", "null"])),
            Self::Settings => object(json!(["string", "integer", "boolean"])),
        }
    }

    fn of(argument: &Arg) -> Self {
        let parsed = argument.get_value_parser().type_id();
        match argument.get_action() {
            ArgAction::SetTrue => Self::Boolean,
            ArgAction::Append => Self::List,
            _ if parsed == TypeId::of::<u32>() => Self::COUNT,
            _ if parsed == TypeId::of::<u64>() => Self::Integer(i64::MAX.unsigned_abs()),
            _ if parsed == TypeId::of::<Duration>() => Self::Duration,
            _ => Self::Text,
        }
    }
}

impl Parameter {
    fn new(name: &str, place: Place, kind: Kind, description: &str) -> Self {
        let name = name.to_owned();
        let description = description.to_owned();
        Self { name, place, kind, required: false, description, choices: Vec::new() }
    }

    fn of_flag(long: &str, argument: &Arg, place: Place) -> Self {
        let kind = Kind::of(argument);
        let mut description =
            argument.get_help().map(|help| in_api_terms(&help.to_string())).unwrap_or_default();
        if let Some(default) = argument.get_default_values().first().filter(|default| !default.is_empty()) {
            description.push_str(&format!(" [default: {}]", default.to_string_lossy()));
        }
        let choices = if kind == Kind::Text { argument.get_possible_values() } else { Vec::new() };
        Self {
            required: argument.is_required_set(),
            choices: choices.iter().map(|choice| choice.get_name().to_owned()).collect(),
            ..Self::new(&name_of(long), place, kind, &description)
        }
    }

    /// The JSON Schema of the value.
    pub fn schema(&self) -> Value {
        if self.choices.is_empty() {
            self.kind.schema()
        } else {
            json!({ "type": "string", "enum": self.choices })
        }
    }
}

/// The name of the parameter that sets a flag.
pub(super) fn name_of(long: &str) -> String {
    long.replace('-', "_")
}

/// Rewrites the flags that a help text mentions as parameters.
fn in_api_terms(help: &str) -> String {
    let word = |word: &str| match word.strip_prefix("--") {
        Some(flag) => {
            let end = flag.find(|c: char| !c.is_ascii_lowercase() && c != '-').unwrap_or(flag.len());
            let (long, rest) = flag.split_at(end);
            format!("`{}`{rest}", name_of(long))
        }
        None => word.to_owned(),
    };
    help.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

impl Route {
    fn subcommand(&self) -> Option<&'static Command> {
        self.command.split(' ').try_fold(&*COMMAND_LINE, |command, name| command.find_subcommand(name))
    }

    fn flag(&self, long: &str) -> Option<&'static Arg> {
        let mut arguments = self.subcommand()?.get_arguments().chain(COMMAND_LINE.get_arguments());
        arguments.find(|argument| argument.get_long() == Some(long))
    }

    /// Whether the route accepts `dry_run`.
    pub fn has_dry_run(&self) -> bool {
        matches!(self.dry_run, DryRun::Command(..)) || self.flag("dry-run").is_some()
    }

    /// Whether the route accepts `if_revision`.
    pub fn is_conditional(&self) -> bool {
        self.flag("if-revision").is_some()
    }

    /// A one-line description of the route.
    pub fn describe(&self) -> String {
        let about = || Some(self.subcommand()?.get_about()?.to_string());
        self.summary.map(str::to_owned).or_else(about).unwrap_or_default()
    }

    /// All parameters except the name in the path.
    pub fn parameters(&self) -> Vec<Parameter> {
        let place = if self.has_json_body() { Place::Body } else { Place::Query };
        let required = |parameter| Parameter { required: true, ..parameter };
        let operands = self.operands.iter().filter_map(|operand| match *operand {
            Operand::Required(name, kind, about) => Some(required(Parameter::new(name, place, kind, about))),
            Operand::Optional(name, kind, about) => Some(Parameter::new(name, place, kind, about)),
            Operand::Instance(_) => {
                Some(Parameter::new("instance", place, Kind::Instance, "Select one instance by its index"))
            }
            Operand::Volume => Some(required(Parameter::new("volume", place, Kind::Text, "Volume name"))),
            Operand::Program(about) => Some(Parameter::new("command", place, Kind::List, about)),
            Operand::Name(_) | Operand::Word(_) => None,
        });
        // A flag that the command lacks is left out; `tests/reference.rs` detects that.
        let flags = self.flags.iter().filter_map(|long| {
            let parameter = Parameter::of_flag(long, self.flag(long)?, place);
            Some(match self.flag_help.iter().find(|(flag, _)| flag == long) {
                Some((_, help)) => Parameter { description: (*help).to_owned(), ..parameter },
                None => parameter,
            })
        });
        let text = |name, about| Parameter::new(name, place, Kind::Text, about);
        let input = match self.input {
            Input::Secret => {
                Some(required(text("value", "The value: at most 32 KiB. One trailing newline is removed")))
            }
            Input::CaFile => Some(text("ca_pem", "Further CA certificates to trust for `url`, as PEM text")),
            Input::None | Input::ServiceFile | Input::Service => None,
        };
        operands.chain(input).chain(flags).chain(self.controls()).collect()
    }

    /// The parameters that have the same meaning on every route, and are always in the query.
    fn controls(&self) -> impl Iterator<Item = Parameter> {
        let wait = match self.waiting {
            Waiting::Never => "Time limit for the request",
            Waiting::Always => "Time limit for the result, for which this route always waits",
            Waiting::WithFlag => {
                "Wait up to this long until the run has finished [default: return once it is queued]"
            }
            Waiting::OnRequest | Waiting::OnRequestIf(..) => {
                "Wait up to this long until the change has taken effect [default: return once it is committed]"
            }
        };
        let controls = [
            (self.has_dry_run(), "dry_run", Kind::Boolean, "Return the plan and change nothing"),
            (
                self.is_conditional(),
                "if_revision",
                Kind::Integer(i64::MAX.unsigned_abs()),
                "Fail with status 412 if there was a change after this revision",
            ),
            (self.is_write() || self.waiting == Waiting::Always, "wait", Kind::Duration, wait),
            (self.confirms, "confirm", Kind::Boolean, "Confirm a dangerous operation"),
            (
                matches!(self.output, Output::Watch),
                "ticks",
                Kind::Text,
                "With `only`, send only `tick` events",
            ),
        ];
        let supported = controls.into_iter().filter(|(is_supported, ..)| *is_supported);
        supported.map(|(_, name, kind, about)| Parameter::new(name, Place::Query, kind, about))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_parameters_in_place_of_flags() {
        assert_eq!(in_api_terms("all with --all-hosts; else 10"), "all with `all_hosts`; else 10");
    }

    #[test]
    fn a_key_cannot_change_the_meaning_of_an_assignment() {
        let words = |value| Kind::Changes.words(&value);
        assert_eq!(words(json!({ "a": "b=c", "d": null })).unwrap(), ["a=b=c", "d-"]);
        for wrong in
            [json!({ "a=b": null }), json!({ "": "x" }), json!({}), json!({ "a": 1 }), json!(["a=b"])]
        {
            assert_eq!(words(wrong), None);
        }
    }
}
