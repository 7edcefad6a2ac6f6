use std::os::fd::IntoRawFd;

use super::*;
use crate::fixture::{apart, is_closed_by_exec, write_program};

#[test]
fn agent_files_are_private_and_the_guard_gets_the_original_umask() {
    apart(|| {
        let folder = tempfile::tempdir().unwrap();
        let [exe, own, data] = ["exe", "own", "data"].map(|name| folder.path().join(name));
        write_program(&exe, "#!/bin/sh\necho $1 $(umask) $(pwd)\n", 0o755);
        nix::sys::stat::umask(Mode::S_IWOTH);
        crate::keep_files_private();
        assert_eq!(File::create(own).unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        crate::spawn_detached(&exe, &data, &data).unwrap();
        nix::sys::wait::wait().unwrap();
        assert_eq!(fs::read_to_string(data.join("logs/guard.log")).unwrap(), "guard 0002 /\n");
    });
}

#[test]
fn separate_process_writes_the_guard_log() {
    apart(|| {
        let data = tempfile::tempdir().unwrap();
        let writer = start_log_writer(data.path()).unwrap();
        nix::unistd::write(io::stderr(), b"said\n").unwrap();
        kernel::close_from(1, false);
        assert_eq!(nix::sys::wait::wait().unwrap().pid().map(i32::from), writer);
        assert_eq!(fs::read_to_string(data.path().join("logs/guard.log")).unwrap(), "said\n");
    });
}

#[test]
fn unreadable_handover_state_is_rejected() {
    assert_eq!(check_handover(tempfile::tempfile().unwrap().into_raw_fd()), ExitCode::FAILURE);
}

#[test]
fn listener_is_close_on_exec_and_a_blocked_path_is_an_error() {
    let run = tempfile::tempdir().unwrap();
    assert!(is_closed_by_exec(listen(&run.path().join("guard.sock")).unwrap()));
    assert_eq!(listen(run.path()).unwrap_err().kind(), io::ErrorKind::IsADirectory);
}

#[test]
fn oom_score_adj_is_read_for_tasks() {
    apart(|| {
        fs::write(OOM_SCORE_ADJ_PATH, "1000").unwrap();
        assert_eq!(oom_score_adj(), 1000);
    });
}
