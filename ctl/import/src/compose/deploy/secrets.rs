//! Moves the passwords of a project to secrets whose names begin with the project's.

use std::collections::BTreeMap;
use std::path::Path;

use muster_core::id::SecretName;
use muster_core::spec::file::{EnvEntry, SecretEntry};

use super::super::load::{self, Project};
use super::super::member::Member;
use super::super::storage::secret_name;
use super::super::values::{flag, text};

/// A variable is secret if its name has one of these words, or ends with one.
const SECRET_WORDS: [&str; 9] =
    ["PASSWORD", "PASSWD", "PASS", "PWD", "SECRET", "TOKEN", "KEY", "SALT", "PASSPHRASE"];
/// The last words of variables that only say where a secret is.
const LOCATION_WORDS: [&str; 3] = ["FILE", "PATH", "DIR"];
/// A shorter password may occur in other values by chance.
const MIN_SEARCHED_BYTES: usize = 8;
/// The length to which a name is cut before a hash is appended.
const NAME_STEM_BYTES: usize = 54;

pub struct Secrets {
    project: String,
    /// The top-level secrets, with their values unless they are external.
    declared: BTreeMap<SecretName, Option<String>>,
    values: Vec<(SecretName, String)>,
}

impl Secrets {
    /// Takes the top-level `secrets` out of the project.
    pub fn of_project(project: &mut Project) -> Result<Self, String> {
        let mut declared = BTreeMap::new();
        for (name, source) in project.model.table("secrets").0 {
            let value =
                match (source.get("file").and_then(text), source.get("environment").and_then(text)) {
                    (Some(file), _) => {
                        let value = load::read(Path::new(&file));
                        Some(value.map_err(|why| {
                            format!("secrets.{name}: {why}; encode binary data with base64")
                        })?)
                    }
                    (None, Some(variable)) => Some(
                        project
                            .variables
                            .get(&variable)
                            .ok_or(format!("secrets.{name}: {variable} is not set"))?,
                    ),
                    (None, None) => None,
                };

            declared.extend(secret_name(&name).map(|name| (name, value)));
        }
        Ok(Self { project: project.name.clone(), declared, values: Vec::new() })
    }

    /// The value of the first of these variables that a container has, itself or in the file that `NAME_FILE` names.
    pub fn variable(&self, member: &Member, names: &[&str]) -> Result<Option<String>, String> {
        for name in names {
            if let Some(value) = member.variable(name).filter(|value| !value.is_empty()) {
                return Ok(Some(value.to_owned()));
            }
            let Some(path) = member.variable(&format!("{name}_FILE")) else { continue };
            let secret =
                path.strip_prefix("/run/secrets/").and_then(|file| member.container().secrets.get(file));
            let value = secret.and_then(|secret| self.declared.get(secret)?.as_ref());
            let value = value
                .ok_or(format!("{name}_FILE names no secret of the project that has a file or a variable"))?;
            return Ok(Some(value.trim_end_matches(['\r', '\n']).to_owned()));
        }
        Ok(None)
    }

    /// Stores a value under exactly this name.
    fn add(&mut self, name: SecretName, value: String) -> SecretEntry {
        if self.values.iter().all(|(known, _)| *known != name) {
            self.values.push((name.clone(), value));
        }
        SecretEntry { secret: Some(name) }
    }

    /// Stores a value before all others, because the cluster may refuse to change it.
    pub fn add_first(&mut self, name: SecretName, value: String) -> SecretEntry {
        self.values.insert(0, (name.clone(), value));
        SecretEntry { secret: Some(name) }
    }

    /// Stores a value as `PROJECT.OWNER.KEY`. A project's name has no dot, so projects share no secret.
    pub fn add_for(&mut self, owner: &str, key: &str, value: String) -> Result<SecretEntry, String> {
        let full = format!("{}.{owner}.{key}", self.project);
        let is_taken =
            |name: &SecretName| self.values.iter().any(|(known, other)| known == name && *other != value);
        let name = match SecretName::new(&full.to_ascii_lowercase()) {
            Ok(name) if !is_taken(&name) => name,
            _ => {
                let legal = full
                    .to_ascii_lowercase()
                    .replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
                let stem: String = legal.chars().take(NAME_STEM_BYTES).collect();
                let hash = blake3::hash(full.as_bytes()).to_hex();
                SecretName::new(&format!("{stem}-{:.8}", hash.as_str())).map_err(|error| error.to_string())?
            }
        };
        Ok(self.add(name, value))
    }

    /// Replaces the secret variables of the containers, and renames their secret files.
    pub fn extract(&mut self, members: &mut [Member], warnings: &mut Vec<String>) -> Result<(), String> {
        let variables = members.iter().flat_map(Member::variables);
        let named =
            variables.filter(|(name, value)| is_secret(name, value)).map(|(_, value)| value.to_owned());
        let mut passwords: Vec<String> =
            self.values.iter().map(|(_, value)| value.clone()).chain(named).collect();
        let in_urls = members.iter().flat_map(Member::texts).flat_map(passwords_in_urls);
        passwords.extend(in_urls.map(str::to_owned));
        passwords.retain(|password| password.len() >= MIN_SEARCHED_BYTES);
        let has_password = |text: &str| passwords.iter().any(|password| text.contains(password));

        for member in members {
            let owner = member.task_name();
            for (name, entry) in &mut member.container_mut().env {
                if let EnvEntry::Text(value) = entry
                    && (is_secret(name, value) || has_password(value))
                {
                    *entry = EnvEntry::Secret(self.add_for(&owner, name, value.clone())?);
                }
            }
            for secret in member.container_mut().secrets.values_mut() {
                if let Some(Some(value)) = self.declared.get(secret).cloned() {
                    *secret =
                        self.add_for("secret", secret.as_str(), value)?.secret.unwrap_or(secret.clone());
                }
            }
            if member.texts().any(|text| has_password(text) || reveals_secret(text)) {
                warnings.push(format!(
                    "{}: a command, a health check or a file contains a password or a key, which every user of the cluster \
                     can read; pass it in a variable or in secrets",
                    member.name
                ));
            }
        }
        Ok(())
    }

    pub fn into_values(self) -> Vec<(SecretName, String)> {
        self.values
    }
}

fn is_secret(name: &str, value: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<&str> = name.split(['_', '.', '-']).collect();
    let is_named = words.iter().any(|word| SECRET_WORDS.iter().any(|secret| word.ends_with(secret)))
        && !words.contains(&"PUBLIC")
        && words.last().is_some_and(|last| !LOCATION_WORDS.contains(last));
    let is_setting = value.is_empty() || flag(&value.into()).is_some();
    (is_named && !is_setting) || has_login(value)
}

/// Whether a value has a URL with a password, or a parameter for one.
fn has_login(value: &str) -> bool {
    passwords_in_urls(value).next().is_some() || value.to_ascii_lowercase().contains("password=")
}

fn passwords_in_urls(text: &str) -> impl Iterator<Item = &str> {
    let logins = text.split("://").skip(1).filter_map(|rest| rest.lines().next()?.rsplit_once('@'));
    logins.filter_map(|(login, _)| Some(login.split_once(':')?.1)).filter(|password| !password.is_empty())
}

/// Whether a word of a command or a file has a key, the password option of Redis, or an assignment to a secret variable.
fn reveals_secret(text: &str) -> bool {
    let is_assigned = |(name, value): (&str, &str)| {
        name.chars().all(|c| c.is_ascii_uppercase() || c == '_')
            && !value.contains('$')
            && is_secret(name, value)
    };
    text.contains("PRIVATE KEY-----")
        || text == "--requirepass"
        || text.lines().filter_map(|line| line.split_once('=')).any(is_assigned)
}
