//! Names of jobs. A name depends only on its own entry, so that importing an edited crontab again updates the same jobs.

/// Commands that only prepare or guard the one that does the work.
const PREAMBLES: [&str; 11] =
    ["cd", "test", "[", ".", "source", "sleep", "export", "umask", "command", "if", "mkdir"];
/// Programs that run another one.
const WRAPPERS: [&str; 17] = [
    "then", "exec", "env", "nice", "ionice", "flock", "timeout", "chronic", "sudo", "sh", "bash", "php",
    "perl", "python", "python3", "ruby", "node",
];
/// The length to which the stem and the program are cut, so that the digest always fits.
const PART_CHARS: usize = 24;
const DIGEST_CHARS: usize = 6;

/// Returns `STEM-PROGRAM-DIGEST`, where the digest is that of `identity`.
pub fn of(stem: &str, script: &str, identity: &str) -> String {
    let digest = blake3::hash(identity.as_bytes()).to_hex();
    let cut = |text: &str| text.chars().take(PART_CHARS).collect::<String>();
    format!("{}-{}-{}", cut(stem), cut(program(script).unwrap_or("job")), &digest[..DIGEST_CHARS])
}

/// The words of each simple command in a script, without regard to quoting.
pub fn commands(script: &str) -> impl Iterator<Item = Vec<&str>> {
    script.split([';', '&', '|', '(', ')', '{', '}']).map(|command| command.split_whitespace().collect())
}

/// The last component of a path.
pub fn base_name(word: &str) -> &str {
    word.trim_matches(['"', '\'']).rsplit('/').next().unwrap_or_default()
}

/// The program that most likely does the work, without its extension.
fn program(script: &str) -> Option<&str> {
    let is_program =
        |name: &&str| name.starts_with(|c: char| c.is_ascii_alphabetic()) && !WRAPPERS.contains(name);
    let name = commands(script)
        .filter(|words| words.first().is_some_and(|first| !PREAMBLES.contains(first)))
        .find_map(|mut words| {
            // The first path after `flock` is its lock file.
            let mut after_flock =
                words.iter().enumerate().skip_while(|(_, word)| base_name(word) != "flock").skip(1);
            if let Some((index, _)) = after_flock.find(|(_, word)| word.contains(['/', '.'])) {
                words.remove(index);
            }
            words.into_iter().filter(|word| !word.contains(['=', '>'])).map(base_name).find(is_program)
        })?;
    name.split('.').next()
}
