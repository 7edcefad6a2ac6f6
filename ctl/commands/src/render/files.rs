//! The files of tasks as text.

use muster_view::files::FileList;

use crate::output::table::Cell;
use crate::output::{Screen, Table, View};
use crate::time_format;

impl View for FileList {
    fn table(&self, screen: &Screen) -> String {
        if self.files.is_empty() {
            let text = if self.unreachable.is_empty() { "no running instance has files\n" } else { "" };
            return text.to_owned();
        }
        let table = Table::new().shrinks("INSTANCE").shrinks("NODE").shrinks("TASK").shrinks("FILE");
        let mut table = table.wide("HOST PATH").fixed("STATE").fixed("WRITTEN").spare().wraps("MESSAGE");
        for file in &self.files {
            let written =
                file.written.as_ref().map(|_| time_format::relative(file.written_ms, screen.now_ms));
            table.row([
                file.instance.as_str().into(),
                file.node.as_str().into(),
                file.task.as_str().into(),
                file.path.as_str().into(),
                file.host_path.clone().unwrap_or_default().into(),
                Cell::state(&file.state),
                written.unwrap_or_default().into(),
                file.message.clone().unwrap_or_default().into(),
            ]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.files.iter().map(|file| file.path.clone()).collect()
    }
}
