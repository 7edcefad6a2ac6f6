//! Operator requests for running tasks: signalling all their processes, and running a command inside them.

use super::Guard;
use super::spec::check_signal;
use crate::link::ToInit;
use crate::protocol::{Call, Refusal, TaskCall};

impl Guard {
    /// Forwards a call to the task's init, which executes it.
    pub(super) fn call(&mut self, call: TaskCall) -> Result<(), Refusal> {
        let TaskCall { slot, task, call } = call;
        let message = match call {
            Call::SignalAll { signal } => {
                check_signal("signal", Some(signal))?;
                ToInit::SignalAll { signal }
            }
            Call::Run { socket } => ToInit::Run { socket },
        };
        let task = self.tasks.find(&slot, &task)?;
        if !task.is_running() {
            return Err(Refusal::NoSuchTask);
        }
        if task.suspended.is_some() {
            return Err(Refusal::NoValidLease);
        }
        task.send(&message).map_err(|_| Refusal::NoSuchTask)
    }
}
