//! Writes the numbers of an instance's automatic ports into its spec, so that its host can treat them like fixed ports.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::automatic::{AUTOMATIC_PORTS, AssignedPorts};
use crate::spec::driver::container::{HostAddress, Protocol, PublishedPort};
use crate::spec::{Check, Driver, ServiceSpec, TaskSpec};

/// The variable with the number of a service's only automatic port.
pub(super) const VARIABLE: &str = "PORT";
/// The prefix of the variable with the number of each automatic port.
const PREFIX: &str = "MUSTER_PORT_";

type Variables = BTreeMap<String, String>;

impl ServiceSpec {
    /// The spec of an instance with these automatic ports. It is for running the instance, and must not be stored.
    #[must_use]
    pub fn with_ports(&self, assigned: &AssignedPorts) -> Self {
        let mut spec = self.clone();
        let mut variables = Variables::new();
        for port in spec.named_ports.iter_mut().filter(|port| port.automatic.is_some()) {
            let Some(number) = port.number(assigned) else { continue };
            port.port = number;
            spec.ports.insert(number);
            let name = port.name.to_ascii_uppercase().replace('-', "_");
            variables.insert(format!("{PREFIX}{name}"), number.to_string());
        }
        // Network checks run on the host, where the number is valid even if it is forwarded to a container.
        let mut of_host = variables.clone();
        let is_single = self.automatic_ports().count() == 1;
        for (name, automatic) in self.automatic_ports() {
            let Some(&outside) = assigned.get(name) else { continue };
            let single = is_single.then(|| (VARIABLE.to_owned(), outside.to_string()));
            of_host.extend(single.clone());
            let Some(inside) = automatic.container_port else {
                variables.extend(single);
                continue;
            };
            let owner = automatic.owners(&self.tasks).next().map(|task| &task.name);
            let task = spec.tasks.iter_mut().find(|task| Some(&task.name) == owner);
            if let Some(Driver::Container(container)) = task.map(|task| &mut task.driver) {
                let address = Some(HostAddress::Service);
                container.ports.push(PublishedPort { address, outside, inside, protocol: Protocol::Tcp });
            }
        }
        for task in &mut spec.tasks {
            bind(task, variables.clone(), &of_host);
        }
        spec
    }

    /// The numbers that its release command gets for its automatic ports. The command serves nobody, but reads the same
    /// configuration as the task. They lie just below [`AUTOMATIC_PORTS`], so that no instance has them.
    #[must_use]
    pub fn release_ports(&self) -> AssignedPorts {
        let numbers = (1..*AUTOMATIC_PORTS.start()).rev();
        self.automatic_ports().map(|(name, _)| name.to_owned()).zip(numbers).collect()
    }

    /// The spec with arbitrary numbers for its automatic ports, for checks of the settings that refer to them.
    #[must_use]
    pub fn with_example_ports(&self) -> Cow<'_, Self> {
        let assigned: AssignedPorts =
            self.automatic_ports().map(|(name, _)| name.to_owned()).zip(AUTOMATIC_PORTS).collect();
        if assigned.is_empty() { Cow::Borrowed(self) } else { Cow::Owned(self.with_ports(&assigned)) }
    }
}

/// Gives a task its variables, and expands the references to them. A variable that the task sets itself keeps its value.
fn bind(task: &mut TaskSpec, mut variables: Variables, of_host: &Variables) {
    let settings = match &mut task.driver {
        Driver::Exec(exec) => Some((&mut exec.command, &mut exec.env, &exec.secrets)),
        Driver::Container(container) => {
            let container = &mut **container;
            Some((&mut container.command, &mut container.env, &container.secret_env))
        }
        Driver::Claim(_)
        | Driver::Mount(_)
        | Driver::Ocf(_)
        | Driver::Postgres(_)
        | Driver::Unit(_)
        | Driver::Vip(_) => None,
    };
    if let Some((command, env, secrets)) = settings {
        variables.retain(|name, _| !env.contains_key(name) && !secrets.contains_key(name));
        command.iter_mut().chain(env.values_mut()).for_each(|text| expand(text, &variables));
        env.extend(variables.clone());
    }
    task.release.iter_mut().flatten().for_each(|word| expand(word, &variables));
    match task.health.as_mut().map(|health| &mut health.check) {
        Some(Check::Tcp(text) | Check::Http(text)) => expand(text, of_host),
        Some(Check::Exec(command)) => command.iter_mut().for_each(|word| expand(word, &variables)),
        Some(Check::Path(_) | Check::Notify) | None => {}
    }
}

fn expand(text: &mut String, variables: &Variables) {
    for (name, number) in variables {
        *text = text.replace(&format!("${{{name}}}"), number);
    }
}
