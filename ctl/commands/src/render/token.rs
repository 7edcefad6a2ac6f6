//! Join tokens as text.

use muster_view::token::{NewToken, TokenList};

use crate::output::{Screen, Table, View};
use crate::time_format;

impl View for NewToken {
    fn table(&self, _screen: &Screen) -> String {
        format!("{}\n", self.token)
    }

    fn names(&self) -> Vec<String> {
        vec![self.token.clone()]
    }
}

impl View for TokenList {
    fn table(&self, screen: &Screen) -> String {
        if self.tokens.is_empty() {
            return "no join tokens; create one with: musterctl token create\n".to_owned();
        }
        let mut table = Table::new().fixed("TOKEN").fixed("ROLE").fixed("EXPIRES").right("USES LEFT");
        for token in &self.tokens {
            table.row([
                token.id.as_str().into(),
                token.role.into(),
                time_format::relative(token.expires_ms, screen.now_ms).into(),
                token.uses.to_string().into(),
            ]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.tokens.iter().map(|token| token.id.clone()).collect()
    }
}
