//! Points the client programs in a task with role commands to that task's server. The default port may belong to another service.

use std::path::Path;

use super::TaskSpec;

/// These programs read no port from the environment. A later `-p` overrides an earlier one.
const REDIS_CLIENTS: [&str; 2] = ["redis-cli", "valkey-cli"];
/// The default port of MariaDB's clients.
const MARIADB_PORT_VARIABLE: &str = "MYSQL_TCP_PORT";

/// The index of the word in a server's command that ends with its port, and that port.
pub(crate) fn port_option(command: &[String]) -> Option<(usize, u16)> {
    (1..command.len()).rev().find_map(|at| {
        let word = command[at].as_str();
        let value = if command[at - 1] == "--port" { word } else { word.strip_prefix("--port=")? };
        Some((at, value.parse().ok()?))
    })
}

fn is_program(word: &str, name: &str) -> bool {
    Path::new(word).file_name().is_some_and(|file| file == name)
}

impl TaskSpec {
    fn server_command(&self) -> Option<&[String]> {
        self.role.as_ref()?;
        Some(&self.driver.as_exec()?.command)
    }

    /// The port of the database in this task, if its settings show it.
    #[must_use]
    pub fn server_port(&self) -> Option<u16> {
        let of_role = || Some(port_option(self.server_command()?)?.1);
        self.driver.as_postgres().map(|postgres| postgres.port).or_else(of_role)
    }

    /// The variable that gives the clients in this task the port of its server.
    #[must_use]
    pub fn client_variable(&self) -> Option<(&'static str, u16)> {
        let command = self.server_command()?;
        let (_, port) = port_option(command)?;
        command.iter().any(|word| is_program(word, "mariadb")).then_some((MARIADB_PORT_VARIABLE, port))
    }

    /// Adds the port of this task's server to the command of a client that reads no such variable.
    pub fn direct_client(&self, command: &mut Vec<String>) {
        let Some((_, port)) = self.server_command().and_then(port_option) else { return };
        let Some(program) = command.first() else { return };
        if REDIS_CLIENTS.iter().any(|client| is_program(program, client)) {
            command.splice(1..1, ["-p".to_owned(), port.to_string()]);
        }
    }
}
