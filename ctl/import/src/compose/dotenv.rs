//! `.env` and `env_file` in the syntax of Docker Compose.

use std::collections::BTreeMap;

use super::interpolate::Variables;

/// Parses a file. Values can refer to `variables` and to earlier lines.
///
/// # Errors
/// The line and the cause. A message never contains a value.
pub fn parse(text: &str, variables: &mut Variables) -> Result<BTreeMap<String, String>, String> {
    let known = variables.file.clone();
    let mut all = BTreeMap::new();
    let mut rest = text.trim_start();
    let result = loop {
        if rest.is_empty() {
            break Ok(all);
        }
        match statement(rest, variables) {
            Ok((assignment, after)) => {
                if let Some((name, value)) = assignment {
                    if !known.contains_key(&name) {
                        variables.file.insert(name.clone(), value.clone());
                    }
                    all.insert(name, value);
                }
                rest = after.trim_start();
            }
            Err(problem) => {
                break Err(format!(
                    "line {}: {problem}",
                    text[..text.len() - rest.len()].matches('\n').count() + 1
                ));
            }
        }
    };
    variables.file = known;
    result
}

type Statement<'a> = (Option<(String, String)>, &'a str);

fn statement<'a>(text: &'a str, variables: &mut Variables) -> Result<Statement<'a>, String> {
    let line_and_rest = |text: &'a str| text.split_once('\n').unwrap_or((text, ""));
    if text.starts_with('#') {
        return Ok((None, line_and_rest(text).1));
    }
    let text = text.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t'])).unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim();
    if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        return Err("expected NAME=VALUE".to_owned());
    }
    let Some(rest) = rest.strip_prefix(['=', ':']) else {
        return Ok((variables.get(name).map(|value| (name.to_owned(), value)), rest));
    };
    let rest = rest.trim_start_matches([' ', '\t']);
    let (value, after) = if let Some(rest) = rest.strip_prefix('\'') {
        quoted(rest, '\'')?
    } else if let Some(rest) = rest.strip_prefix('"') {
        let (value, after) = quoted(rest, '"')?;
        (variables.expand(&value)?, after)
    } else {
        let (line, after) = line_and_rest(rest);
        (variables.expand(line.split(" #").next().unwrap_or_default().trim_end())?, after)
    };

    Ok((Some((name.to_owned(), value)), after))
}

/// Returns the value up to the closing quote, and the text after it.
fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut value = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c == quote {
            return Ok((value, chars.as_str()));
        }
        if c != '\\' {
            value.push(c);
            continue;
        }
        match (chars.next(), quote) {
            (Some(next), _) if next == quote => value.push(quote),
            (Some('n'), '"') => value.push('\n'),
            (Some('r'), '"') => value.push('\r'),
            (Some('t'), '"') => value.push('\t'),
            (Some('\\'), '"') => value.push('\\'),
            (Some('$'), '"') => value.push_str("$$"),
            (next, _) => value.extend(std::iter::once('\\').chain(next)),
        }
    }
    Err("a quoted value is not closed".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_file_that_doubles_a_value_on_each_line_is_refused() {
        let error =
            parse(&format!("A=x\n{}", "A=$A$A\n".repeat(100)), &mut Variables::default()).unwrap_err();
        assert!(error.contains("16 MiB"), "{error}");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_text_gives_variables_or_names_a_line(text in "[aé1 =:#$'\"\\\\{}\r\n-]{0,40}") {
            let result = parse(&text, &mut Variables::default());
            prop_assert!(result.as_ref().err().is_none_or(|error| error.starts_with("line ")));
        }

        #[test]
        fn an_escaped_value_is_read_unchanged(value in "[aé #$'\"\\\\{}\n]{0,20}") {
            let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
            let read = parse(&format!("A=\"{escaped}\" # comment\n"), &mut Variables::default()).unwrap();
            prop_assert_eq!(&read["A"], &value);
        }
    }
}
