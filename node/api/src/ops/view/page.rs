//! Splits long lists into pages that fit in a message between agents.

use prost::Message;

/// About how many bytes the services of a page have; one more may be any size.
const PAGE_BYTES: usize = 4 << 20;

/// Which part is asked for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// Behind this one; empty: from the beginning.
    pub after: String,
    /// How many bytes; `None`: all that there is.
    bytes: Option<usize>,
}

impl Page {
    /// Whoever does not know of pages gets everything.
    pub fn of(is_paged: bool, after: &str) -> Self {
        Self { after: after.to_owned(), bytes: is_paged.then_some(PAGE_BYTES) }
    }

    #[cfg(test)]
    pub fn small(after: &str, bytes: usize) -> Self {
        Self { after: after.to_owned(), bytes: Some(bytes) }
    }

    /// Takes from a list, each with its name, until the page is full; the name behind which it goes on, if it does.
    pub(super) fn fill<N: ToString, M: Message>(
        &self,
        all: impl Iterator<Item = N>,
        show: impl Fn(&N) -> M,
    ) -> (Vec<M>, String) {
        let (mut page, mut bytes) = (Vec::new(), 0);
        let mut last = String::new();
        for name in all {
            if self.bytes.is_some_and(|most| bytes >= most) {
                return (page, last);
            }
            let shown = show(&name);
            bytes += shown.encoded_len();
            page.push(shown);
            last = name.to_string();
        }
        (page, String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_asks_for_pages_gets_them() {
        assert_eq!([true, false].map(|is_paged| Page::of(is_paged, "db").bytes), [Some(PAGE_BYTES), None]);
    }
}
