//! Splits long lists into pages that fit in a message between agents.

use prost::Message;

/// The approximate size of the services in a page, in bytes. The last service may exceed it by any amount.
const PAGE_BYTES: usize = 4 << 20;

/// The requested page.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// The page starts after this name; empty: at the beginning.
    pub after: String,
    /// The size limit in bytes; `None`: unlimited.
    bytes: Option<usize>,
}

impl Page {
    /// A client that does not support pagination gets everything.
    pub fn of(is_paged: bool, after: &str) -> Self {
        Self { after: after.to_owned(), bytes: is_paged.then_some(PAGE_BYTES) }
    }

    #[cfg(test)]
    pub fn small(after: &str, bytes: usize) -> Self {
        Self { after: after.to_owned(), bytes: Some(bytes) }
    }

    /// Takes named items from a list until the page is full. Also returns the name after which the next page starts, if there is
    /// one.
    pub(super) fn fill<N: ToString, M: Message>(
        &self,
        all: impl Iterator<Item = N>,
        show: impl Fn(&N) -> M,
    ) -> (Vec<M>, String) {
        let mut page = Vec::new();
        let mut bytes = 0;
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
    fn response_is_paged_only_on_request() {
        assert_eq!([true, false].map(|is_paged| Page::of(is_paged, "db").bytes), [Some(PAGE_BYTES), None]);
    }
}
