//! The `~SEQ`, `~SEQx` and `~LST` blocks, which repeat the rest of a line.

/// A block. Its rounds are generated on demand, so the caller's limits apply to a long sequence.
pub struct Block {
    /// The parameters that it sets.
    pub names: Vec<String>,
    /// Their values in each round.
    pub rounds: Box<dyn Iterator<Item = Vec<String>>>,
}

/// Parses a block up to, but not including, its closing parenthesis.
pub fn parse(head: &str) -> Option<Block> {
    let (kind, arguments) = head.split_once('(')?;
    let mut rows: Vec<Vec<String>> = if arguments.trim_start().starts_with('{') {
        let groups = arguments.split('}').filter_map(|group| group.split_once('{'));
        groups.map(|(_, group)| items(group)).collect()
    } else {
        items(arguments).into_iter().map(|item| vec![item]).collect()
    };
    if rows.len() < 2 {
        return None;
    }
    let names = rows.remove(0);
    match kind.trim() {
        "~LST" => Some(Block { names, rounds: Box::new(rows.into_iter()) }),
        kind @ ("~SEQ" | "~SEQx") => {
            let numbers: Vec<i32> = rows.iter().flatten().map(|text| number(text)).collect::<Option<_>>()?;
            let is_hexadecimal = kind == "~SEQx";
            let text = move |value| if is_hexadecimal { format!("{value:x}") } else { format!("{value}") };
            Some(Block {
                names,
                rounds: Box::new(sequence(&numbers)?.map(move |value: i32| vec![text(value)])),
            })
        }
        _ => None,
    }
}

fn items(text: &str) -> Vec<String> {
    text.split(',').map(|item| item.trim().to_owned()).collect()
}

fn number(text: &str) -> Option<i32> {
    text.strip_prefix("0x").map_or_else(|| text.parse(), |digits| i32::from_str_radix(digits, 16)).ok()
}

fn sequence(numbers: &[i32]) -> Option<impl Iterator<Item = i32> + use<>> {
    let direction = |start, end| if end < start { -1 } else { 1 };
    let (start, step, end) = match *numbers {
        [end] => (direction(0, end), direction(0, end), end),
        [start, end] => (start, direction(start, end), end),
        [start, step, end] if step != 0 => (start, step, end),
        _ => return None,
    };
    let values = std::iter::successors(Some(start), move |value| value.checked_add(step));
    Some(values.take_while(move |value| if step > 0 { *value <= end } else { *value >= end }))
}
