//! Tasks that report their own readiness.

use libtest_mimic::Trial;
use muster_guard::protocol::{Binding, Event, ExitHow, Reply, Request, TaskSpec};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, descendants, eventually, runs, shell, signal, slot, task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("task_readiness_is_reported", false, task_readiness_is_reported),
        trial("lingering_socket_does_not_block_the_init", false, lingering_socket_does_not_block_the_init),
    ]
}

fn task_readiness_is_reported() -> TestResult {
    let mut host = Host::start()?;
    let go_on = host.path("go-on");
    // Equivalent to systemd-notify, which is not installed everywhere.
    let script = format!(
        "while [ ! -e {} ]; do sleep 0.01; done; exec python3 -c 'import os, socket, time; \
         s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); \
         s.sendto(b\"READY=1\", \"\\0\" + os.environ[\"NOTIFY_SOCKET\"][1:]); time.sleep(1000)'",
        go_on.display()
    );
    let order = host.order("web", 3, Binding::Free, TaskSpec { notify: true, ..shell(&script) });
    host.start_task(order)?;
    let ask = Request::IsReady { slot: slot("web"), task: task_name() };
    assert_eq!(host.call(ask.clone())?, Reply::Ready(false));
    // The listener may be killed, for example by a task that kills every process that it can see.
    let listening = descendants(host.pid(), "muster-check")[0];
    signal(listening, Signal::SIGKILL);
    eventually("another process listens", || {
        descendants(host.pid(), "muster-check").into_iter().find(|pid| *pid != listening && runs(*pid))
    })?;
    std::fs::write(go_on, "")?;
    eventually("it is ready", || (host.call(ask.clone()).ok()? == Reply::Ready(true)).then_some(()))
}

/// Closing the last descriptor of a lingering connection blocks until its data is delivered or the linger time expires.
const SENDS_LINGERING_SOCKET: &str = r#"
import array, fcntl, os, signal, socket, struct, termios, time
signal.signal(signal.SIGUSR1, lambda *_: os._exit(7))
listener = socket.create_server(("127.0.0.1", 0))
lingering = socket.create_connection(listener.getsockname())
other_end, _ = listener.accept()
lingering.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 1000))
lingering.setblocking(False)
try:
    while True: lingering.send(bytes(65536))
except BlockingIOError: pass
while not os.path.exists("go-on"): time.sleep(0.001)
notify = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notify.connect("\0" + os.environ["NOTIFY_SOCKET"][1:])
rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [lingering.fileno()]))
notify.sendmsg([b"STATUS=here it is"], [rights])
lingering.close()
open("sent", "w").close()
while fcntl.ioctl(notify, termios.TIOCOUTQ, bytes(4)) != bytes(4): time.sleep(0.001)
open("received", "w").close()
while True: time.sleep(1)
"#;

fn lingering_socket_does_not_block_the_init() -> TestResult {
    let mut host = Host::start()?;
    let argv = ["/usr/bin/env", "python3", "-c", SENDS_LINGERING_SOCKET].map(str::to_owned).to_vec();
    let directory = Some(host.path("").display().to_string());
    let spec = TaskSpec { argv, directory, notify: true, ..TaskSpec::default() };
    host.start_task(host.order("web", 3, Binding::Free, spec))?;
    // The descriptor must not be received before its sender has closed it.
    let family = ["muster-init", "muster-check"].map(|name| descendants(host.pid(), name)).concat();
    family.iter().for_each(|pid| signal(*pid, Signal::SIGSTOP));
    std::fs::write(host.path("go-on"), "")?;
    let exists = |name: &str| host.path(name).exists().then_some(());
    eventually("the descriptor is sent", || exists("sent"))?;
    family.iter().for_each(|pid| signal(*pid, Signal::SIGCONT));
    eventually("the descriptor is received", || exists("received"))?;
    host.call(Request::Signal { slot: slot("web"), task: task_name(), signal: Signal::SIGUSR1 as i32 })?;
    let event = host.wait_for_event(|event| matches!(event, Event::TaskExited { .. }))?;
    assert!(matches!(event, Event::TaskExited { how: ExitHow::Code(7), .. }), "{event:?}");
    Ok(())
}
