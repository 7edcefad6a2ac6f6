use std::fs;

use super::*;

struct Log {
    directory: tempfile::TempDir,
    file: RotatedFile,
}

impl Log {
    fn new(max_bytes: u64, times: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("logs/main.log").display().to_string();
        let lines = LogLines { times, ..LogLines::default() };
        let file = RotatedFile::new(&LogSpec { path, max_bytes, keep: 2 }, &lines).unwrap();
        Self { directory, file }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("logs").join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }
}

#[test]
fn each_line_is_timestamped_across_partial_writes() {
    let mut log = Log::new(1 << 20, true);
    for output in ["one\ntw", "o", "\n", "\nunfinished"] {
        assert_eq!(log.file.write(output.as_bytes()), 0);
    }
    let text = log.read("main.log");
    let lines: Vec<_> = text.lines().map(|line| line.split_at(TIME_BYTES)).collect();
    assert_eq!(lines.iter().map(|(_, line)| *line).collect::<Vec<_>>(), ["one", "two", "", "unfinished"]);
    for (time, _) in lines {
        assert!(time.starts_with("20") && time.ends_with("Z "), "{time}");
    }
}

#[test]
fn rotation_happens_at_line_boundaries() {
    let mut log = Log::new(20, false);
    for output in ["first line\nsec", "ond line that is long\n", "third\n"] {
        log.file.write(output.as_bytes());
    }
    assert_eq!(log.read("main.log.2"), "first line\n");
    assert_eq!(log.read("main.log.1"), "second line that is long\n");
    assert_eq!(log.read("main.log"), "third\n");
}

#[test]
fn overlong_line_is_terminated() {
    let mut log = Log::new(1, false);
    for _ in 0..2 * LINE_BYTES_MAX / 1000 {
        log.file.write(&[b'x'; 1000]);
    }
    assert_eq!(log.read("main.log.1").len(), LINE_BYTES_MAX.div_ceil(1000) * 1000 + 1);
}

#[test]
fn renamed_removed_or_truncated_file_is_reopened() {
    let mut log = Log::new(20, false);
    log.file.write(b"before\n");
    fs::rename(log.path("main.log"), log.path("kept")).unwrap();
    log.file.write(b"renamed\n");
    assert_eq!([log.read("kept"), log.read("main.log")], ["before\n", "renamed\n"]);
    fs::remove_dir_all(log.path("")).unwrap();
    log.file.write(b"removed, 18 bytes\n");
    assert_eq!(log.read("main.log"), "removed, 18 bytes\n");
    fs::File::create(log.path("main.log")).unwrap();
    log.file.write(b"emptied\n");
    assert_eq!(log.read("main.log"), "emptied\n", "nothing had to be rotated away");
}

#[test]
fn existing_partial_line_is_terminated_before_appending() {
    let mut log = Log::new(1 << 20, false);
    fs::create_dir_all(log.path("")).unwrap();
    fs::write(log.path("main.log"), "cut o").unwrap();
    log.file.write(b"next\n");
    assert_eq!(log.read("main.log"), "cut o\nnext\n");
}

#[test]
fn bytes_lost_to_a_full_disk_are_counted() {
    let spec = LogSpec { path: "/dev/full".to_owned(), max_bytes: 1, keep: 0 };
    let mut file = RotatedFile::new(&spec, &LogLines::default()).unwrap();
    assert_eq!([file.write(b"one\n"), file.write(b"two\nthree\n")], [4, 10]);
}

#[test]
fn a_file_is_filled_to_its_limit_and_an_empty_one_takes_any_line() {
    for (max_bytes, is_rotated) in [(40, false), (39, true), (1, true)] {
        let mut log = Log::new(max_bytes, false);
        log.file.write(b"12345");
        log.file.write(b"6789\n1234\n");
        assert_eq!(["main.log.1", "main.log.2"].map(|name| log.path(name).exists()), [is_rotated, false]);
    }
}

#[test]
fn file_is_truncated_if_no_rotated_files_are_kept() {
    let mut log = Log::new(1, false);
    log.file.names.truncate(1);
    log.file.write(b"one\ntwo\n");
    assert_eq!(log.read("main.log"), "two\n");
}

/// Replaces the file as logrotate does.
#[test]
fn a_file_that_is_replaced_gets_the_rest_of_its_line() {
    let mut log = Log::new(1 << 20, false);
    log.file.write(b"be");
    fs::rename(log.path("main.log"), log.path("kept")).unwrap();
    fs::write(log.path("main.log"), "new\n").unwrap();
    log.file.write(b"gun\n");
    log.file.write(b"next\n");
    assert_eq!([log.read("kept"), log.read("main.log")], ["begun\n", "new\nnext\n"]);
}

#[test]
fn a_file_that_could_not_be_written_is_tried_again_at_once() {
    let mut log = Log::new(1 << 20, false);
    fs::create_dir_all(log.path("main.log")).unwrap();
    assert_eq!(log.file.write(b"lost"), 4);
    fs::remove_dir(log.path("main.log")).unwrap();
    assert_eq!((log.file.write(b"next\n"), log.read("main.log").as_str()), (0, "next\n"));
}
