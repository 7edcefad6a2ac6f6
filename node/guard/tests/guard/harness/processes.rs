//! Inspects processes through `/proc`.

use libtest_mimic::Failed;

pub fn signal(pid: i32, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal).expect("the process can be signalled");
}

/// Whether the process is running; a zombie is not.
pub fn runs(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

/// Fields of `/proc/PID/stat` by their numbers in proc(5).
fn stat<const N: usize>(pid: i32, numbers: [usize; N]) -> Result<[String; N], Failed> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields: Vec<_> =
        stat.rsplit_once(") ").map(|(_, rest)| rest.split(' ').collect()).unwrap_or_default();
    // Fields are numbered from one, and the first field after the name is number three.
    Ok(numbers.map(|number| fields[number - 3].to_owned()))
}

/// Process id of the parent.
pub fn parent_of(pid: i32) -> Result<i32, Failed> {
    let [parent] = stat(pid, [4])?;
    Ok(parent.parse()?)
}

/// The init of the task that has this command. The command's parent is the task's reaper.
pub fn init_of(command: i32) -> Result<i32, Failed> {
    parent_of(parent_of(command)?)
}

/// The page faults of all children that the process has reaped. Each reaped child adds some.
pub fn faults_of_reaped(pid: i32) -> Result<u64, Failed> {
    let [faults] = stat(pid, [11])?;
    Ok(faults.parse()?)
}

/// Nice value, real-time priority and policy.
pub fn scheduling(pid: i32) -> Result<[String; 3], Failed> {
    stat(pid, [19, 40, 41])
}

/// The CPU time of the process, in hundredths of a second.
pub fn processor_time(pid: i32) -> Result<u32, Failed> {
    let [user, system] = stat(pid, [14, 15])?;
    Ok(user.parse::<u32>()? + system.parse::<u32>()?)
}

/// Process IDs below `parent` whose name is `name`.
///
/// A forked process has its parent's name until it sets its own or executes a program. Such a process is not counted as
/// a shim or an init, and a search for an init's helper waits until the helpers have their names.
pub fn descendants(parent: i32, name: &str) -> Vec<i32> {
    let all = if matches!(name, "muster-log" | "muster-check" | "muster-reap") {
        let named = || Some(below(parent)).filter(|all| all.iter().all(|(_, name)| name.is_some()));
        super::eventually("the helpers have their names", named).expect("no fork keeps the name of its init")
    } else {
        below(parent)
    };
    all.into_iter().filter(|(_, own)| own.as_deref() == Some(name)).map(|(pid, _)| pid).collect()
}

/// `root` and all processes below it, with their names; `None` for a fork of a shim, init or reaper that has no name of its own yet.
fn below(root: i32) -> Vec<(i32, Option<String>)> {
    let mut found = Vec::new();
    let mut waiting = vec![(root, String::new())];
    while let Some((pid, parent_name)) = waiting.pop() {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim().to_owned();
        let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        for task in tasks {
            let children = std::fs::read_to_string(task.path().join("children")).unwrap_or_default();
            let children = children.split_ascii_whitespace().filter_map(|pid| pid.parse::<i32>().ok());
            waiting.extend(children.map(|child| (child, name.clone())));
        }
        let is_inherited =
            name == parent_name && matches!(name.as_str(), "muster-shim" | "muster-init" | "muster-reap");
        found.push((pid, (!is_inherited).then_some(name)));
    }
    found
}
