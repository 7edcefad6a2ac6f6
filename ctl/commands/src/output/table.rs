//! Draws tables. On a terminal, optional columns are dropped and text wraps at spaces; no text is ever cut. In a pipe, each row
//! is one line.

use super::plain::one_line;
use super::{Painted, Screen};

/// The meaning of a cell, which determines its colour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Paint {
    /// Nothing special.
    #[default]
    Plain,
    /// In the desired state.
    Good,
    /// In transition, or in need of attention.
    Warn,
    /// Not in the desired state.
    Bad,
    /// Of little interest.
    Dim,
    /// A heading.
    Bold,
}

impl Paint {
    /// The text in this colour, if colours are enabled.
    pub fn on(self, text: &str, screen: &Screen) -> String {
        let text = one_line(text);
        let code = match self {
            Self::Plain => "",
            Self::Good => "32",
            Self::Warn => "33",
            Self::Bad => "1;31",
            Self::Dim => "2",
            Self::Bold => "1",
        };
        if code.is_empty() || text.is_empty() || !screen.colour {
            text.into_owned()
        } else {
            format!("\x1b[{code}m{text}\x1b[0m")
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Cell {
    text: String,
    paint: Paint,
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::painted(text, Paint::Plain)
    }
}

impl Cell {
    /// A cell whose colour follows from the state that it names.
    pub fn state(state: &impl Painted) -> Self {
        Self::painted(state.to_string(), state.paint())
    }

    /// A cell of that colour.
    pub fn painted(text: impl Into<String>, paint: Paint) -> Self {
        Self { text: one_line(&text.into()).into_owned(), paint }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Keeps its width.
    Fixed,
    /// Right-aligned numbers.
    Right,
    /// Wraps at spaces if the table is still too wide after the last column has wrapped.
    Shrinks,
    /// Text that wraps onto further lines. Only for the last column.
    Wraps,
}

struct Column {
    title: &'static str,
    kind: Kind,
    only_wide: bool,
    /// Whether it is dropped if the table is too wide.
    spare: bool,
}

/// A table under construction.
#[derive(Default)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<Cell>>,
    indent: usize,
}

const GAP: usize = 2;
/// The minimum width of the last column. With less space, its text goes below the row.
const NARROWEST: usize = 20;
/// Optional columns are dropped until the last column has this width.
const LEGIBLE: usize = 32;
/// The indentation of text below its row.
const BELOW: usize = 4;

impl Table {
    /// A table without columns.
    pub fn new() -> Self {
        Self::default()
    }

    /// Indents the table by `indent` characters.
    #[must_use]
    pub fn indented(mut self, indent: usize) -> Self {
        self.indent = indent;
        self
    }

    fn column(mut self, title: &'static str, kind: Kind) -> Self {
        self.columns.push(Column { title, kind, only_wide: false, spare: false });
        self
    }

    /// A column that keeps its width.
    #[must_use]
    pub fn fixed(self, title: &'static str) -> Self {
        self.column(title, Kind::Fixed)
    }

    /// A column of numbers.
    #[must_use]
    pub fn right(self, title: &'static str) -> Self {
        self.column(title, Kind::Right)
    }

    /// A column that wraps at spaces if the table is too wide; later ones wrap first.
    #[must_use]
    pub fn shrinks(self, title: &'static str) -> Self {
        self.column(title, Kind::Shrinks)
    }

    /// The last column, whose text wraps.
    #[must_use]
    pub fn wraps(self, title: &'static str) -> Self {
        self.column(title, Kind::Wraps)
    }

    /// A column that only wide tables have.
    #[must_use]
    pub fn wide(mut self, title: &'static str) -> Self {
        self.columns.push(Column { title, kind: Kind::Fixed, only_wide: true, spare: false });
        self
    }

    /// Marks the previously added column as optional: it is dropped if the table is too wide.
    #[must_use]
    pub fn spare(mut self) -> Self {
        if let Some(column) = self.columns.last_mut() {
            column.spare = true;
        }
        self
    }

    /// Adds a row with a cell for each column.
    pub fn row<const N: usize>(&mut self, cells: [Cell; N]) {
        debug_assert_eq!(N, self.columns.len(), "a cell for each column");
        self.rows.push(cells.into());
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn draw(&self, screen: &Screen) -> String {
        let mut shown: Vec<usize> = (0..self.columns.len())
            .filter(|i| screen.wide || !self.columns[*i].only_wide)
            .filter(|i| self.columns[*i].title.is_empty() || !self.is_blank(*i))
            .collect();
        let width = screen.width.unwrap_or(usize::MAX);
        while self.needed(&shown) > width {
            let Some(first) = shown.iter().position(|i| self.columns[*i].spare) else { break };
            shown.remove(first);
        }
        let mut widths = self.widths(&shown, width);
        let is_too_wide = self.indent + span(&widths) > width;
        let below = shown.pop_if(|i| is_too_wide && self.columns[*i].kind == Kind::Wraps);
        if below.is_some() {
            widths = self.widths(&shown, width);
        }
        let mut out = String::new();
        if self.columns.iter().any(|column| !column.title.is_empty()) {
            let titles: Vec<Cell> =
                self.columns.iter().map(|it| Cell::painted(it.title, Paint::Bold)).collect();
            self.draw_row(&titles, &shown, &widths, screen, &mut out);
        }
        for row in &self.rows {
            self.draw_row(row, &shown, &widths, screen, &mut out);
            if let Some(cell) = below.map(|i| &row[i]).filter(|cell| !cell.text.is_empty()) {
                let indent = " ".repeat(self.indent + BELOW);
                for line in wrap(&cell.text, width.saturating_sub(indent.len())) {
                    out.push_str(&format!("{indent}{}\n", cell.paint.on(&line, screen)));
                }
            }
        }
        out
    }

    /// The width at which only the last column wraps.
    fn needed(&self, shown: &[usize]) -> usize {
        let width = |i: &usize| {
            let width = self.natural(*i);
            if self.columns[*i].kind == Kind::Wraps { width.min(LEGIBLE) } else { width }
        };
        self.indent + GAP * shown.len().saturating_sub(1) + shown.iter().map(width).sum::<usize>()
    }

    fn natural(&self, column: usize) -> usize {
        let cells = self.rows.iter().map(|row| length(&row[column].text)).max().unwrap_or(0);
        cells.max(length(self.columns[column].title))
    }

    /// Whether a column is empty in every row. Such a column is omitted.
    fn is_blank(&self, column: usize) -> bool {
        !self.rows.is_empty() && self.rows.iter().all(|row| row[column].text.is_empty())
    }

    /// The width of a column's title or of its longest word.
    fn unbreakable(&self, column: usize) -> usize {
        let words = self.rows.iter().flat_map(|row| row[column].text.split_whitespace());
        words.chain([self.columns[column].title]).map(length).max().unwrap_or(0)
    }

    fn widths(&self, shown: &[usize], width: usize) -> Vec<usize> {
        let mut widths: Vec<usize> = shown.iter().map(|i| self.natural(*i)).collect();
        let mut over = (self.indent + span(&widths)).saturating_sub(width);
        for (kind, least) in [(Kind::Wraps, LEGIBLE), (Kind::Shrinks, NARROWEST), (Kind::Wraps, NARROWEST)] {
            for (place, column) in
                shown.iter().enumerate().rev().filter(|(_, i)| self.columns[**i].kind == kind)
            {
                let taken = widths[place].saturating_sub(least.max(self.unbreakable(*column))).min(over);
                widths[place] -= taken;
                over -= taken;
            }
        }
        widths
    }

    fn draw_row(&self, row: &[Cell], shown: &[usize], widths: &[usize], screen: &Screen, out: &mut String) {
        let lines = |(i, width): (&usize, &usize)| match &row[*i].text {
            text if length(text) <= *width => vec![text.clone()],
            text => wrap(text, *width),
        };
        let cells: Vec<Vec<String>> = shown.iter().zip(widths).map(lines).collect();
        for line in 0..cells.iter().map(Vec::len).max().unwrap_or(0) {
            let mut text = " ".repeat(self.indent);
            for (place, column) in shown.iter().enumerate() {
                let content = cells[place].get(line).map_or("", String::as_str);
                let pad = " ".repeat(widths[place].saturating_sub(length(content)));
                let painted = row[*column].paint.on(content, screen);
                let gap = " ".repeat(if place == 0 { 0 } else { GAP });
                let is_right = self.columns[*column].kind == Kind::Right;
                text.extend(if is_right { [gap, pad, painted] } else { [gap, painted, pad] });
            }
            out.push_str(text.trim_end());
            out.push('\n');
        }
    }
}

/// The width of columns with the gaps between them.
fn span(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1)
}

fn length(text: &str) -> usize {
    text.chars().count()
}

/// Breaks text at spaces; a word longer than the width gets its own line. Control characters are escaped.
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    let mut used = 0;
    for word in text.split_whitespace().map(one_line) {
        if used > 0 && used + 1 + length(&word) > width {
            lines.push(std::mem::take(&mut line));
            used = 0;
        }
        if used > 0 {
            line.push(' ');
            used += 1;
        }
        line.push_str(&word);
        used += length(&word);
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Screen = Screen { wide: false, width: Some(80), colour: false, now_ms: 0 };

    #[test]
    fn every_word_survives_at_every_width() {
        let mut table = Table::new().shrinks("NAME").shrinks("HOSTS").right("N").wraps("WHY");
        let (name, why) =
            ("a".repeat(30), "n1 has 24102 MiB of memory free, but the service needs 900000 MiB");
        table.row([name.as_str().into(), "host-one, host-two, host-three".into(), "7".into(), why.into()]);
        let words = |width| {
            let drawn = table.draw(&Screen { width, ..PLAIN });
            assert!(drawn.lines().all(|line| width.is_none_or(|it| length(line) <= it.max(60))), "{drawn}");
            let mut words: Vec<String> = drawn.split_whitespace().map(str::to_owned).collect();
            words.retain(|word| word != "WHY");
            words.sort();
            words
        };
        for width in 0..150 {
            assert_eq!(words(Some(width)), words(None), "{width}");
        }
    }

    #[test]
    fn the_last_column_goes_below_its_row_if_it_has_no_room() {
        let mut table = Table::new().shrinks("NAME").wraps("WHY");
        table.row(["a".repeat(63).into(), "word ".repeat(6).into()]);
        assert_eq!(
            table.draw(&PLAIN),
            format!("NAME\n{}\n    word word word word word word\n", "a".repeat(63))
        );
    }

    #[test]
    fn optional_columns_are_dropped_on_a_terminal_and_kept_in_a_pipe() {
        let mut table = Table::new()
            .shrinks("NAME")
            .fixed("MODE")
            .spare()
            .fixed("SINCE")
            .spare()
            .wide("MORE")
            .wraps("WHY");
        table.row([
            "a".repeat(30).into(),
            "exclusive".into(),
            "3 h ago".into(),
            "x".into(),
            "word ".repeat(9).into(),
        ]);
        let drawn = table.draw(&PLAIN);
        assert!(!drawn.contains("MODE") && drawn.contains("SINCE"), "{drawn}");
        let piped = table.draw(&Screen { width: None, ..PLAIN });
        assert!(piped.contains("MODE") && !piped.contains("MORE") && piped.lines().count() == 2, "{piped}");
        assert!(table.draw(&Screen { wide: true, width: None, ..PLAIN }).contains("MORE"));
    }

    #[test]
    fn blank_columns_are_left_out() {
        let mut table = Table::new().fixed("A").fixed("B");
        table.row(["x".into(), "".into()]);
        assert_eq!(table.draw(&PLAIN), "A\nx\n");
    }

    #[test]
    fn colours_do_not_change_the_width() {
        let mut table = Table::new().fixed("A").fixed("B");
        table.row([Cell::painted("lost", Paint::Bad), "x".into()]);
        let drawn = table.draw(&Screen { colour: true, ..PLAIN });
        assert!(drawn.contains("\x1b[1;31mlost\x1b[0m  x"), "{drawn}");
    }

    #[test]
    fn text_breaks_only_at_spaces() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("abcdefghij", 4), ["abcdefghij"]);
        assert_eq!(wrap("", 4), [""]);
    }
}
