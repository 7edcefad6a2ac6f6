//! Crontabs.

use serde_json::{Value, json};

use crate::{Imported, Sources, names};

fn import(path: &str, text: impl AsRef<[u8]>, options: &[&str]) -> Imported {
    Sources::new(&[(path, text)]).import(&[options, &[path]].concat())
}

fn exec(imported: &Imported, index: usize) -> &Value {
    &imported.file["service"][index]["task"][0]["exec"]
}

#[test]
fn an_entry_becomes_a_job_with_the_defaults_of_cron() {
    let imported = import("crontab", "0 3 * * * root /usr/local/bin/backup\n", &["--zone", "Europe/Berlin"]);
    let job = &imported.file["service"][0];
    assert!(job["name"].as_str().unwrap().starts_with("crontab-backup-"));
    let settings = ["mode", "schedule", "zone", "missed"].map(|key| job[key].as_str().unwrap());
    assert_eq!(settings, ["job", "0 3 * * *", "Europe/Berlin", "skip"]);
    assert_eq!(exec(&imported, 0)["command"], json!(["/bin/sh", "-c", "cd || exit; /usr/local/bin/backup"]));
    assert_eq!(exec(&imported, 0)["env"], json!({"PATH": "/usr/bin:/bin", "SHELL": "/bin/sh"}));
    imported.assert_comments(&[
        "assumed: each entry names a user",
        "runs on one node",
        "overlap = \"queue\"",
    ]);
}

#[test]
fn the_user_comes_from_the_location_the_content_or_the_options() {
    let user = |path, text, options| exec(&import(path, text, options), 0)["user"].clone();
    assert_eq!(user("cron.d/shop", "@daily deploy-x report\n", &[]), "deploy-x");
    assert_eq!(user("var/spool/cron/crontabs/alice", "@daily root report\n", &[]), "alice");
    assert_eq!(user("jobs.txt", "@daily deploy-x report\n", &["--crontab", "system"]), "deploy-x");
    assert_eq!(user("jobs.cron", "@daily root report\n", &["--run-as", "bob"]), "bob");
    import("jobs.cron", "@daily sync -f /srv\n", &[])
        .assert_comments(&["name no user", "the commands run as"]);
    let sources = Sources::new(&[("jobs.cron", "@daily true\n"), ("Procfile", "web: true\n")]);
    assert!(sources.try_import(&["--zone", "Berlin", "jobs.cron"]).err().unwrap().contains("Europe/Berlin"));
    assert!(sources.try_import(&["--zone", "UTC", "Procfile"]).err().unwrap().contains("only to crontabs"));
}

#[test]
fn the_user_column_of_a_system_crontab_never_becomes_a_command() {
    let sources = Sources::new(&[("cron.d/shop", "@daily root report\n")]);
    assert!(
        sources.try_import(&["--run-as", "bob", "cron.d/shop"]).err().unwrap().contains("system crontab")
    );
}

#[test]
fn lock_files_and_double_backslashes_are_noted() {
    import("cron.d/shop", "@daily root flock /run/a.lock echo 'a\\\\b'\n", &[])
        .assert_comments(&["flock locks a file on one host", "cronie passes both"]);
}

#[test]
fn variables_apply_to_the_following_entries() {
    let text = b"# caf\xc3\xa9\r\nA = ' x '\r\n@hourly root one\r\nSHELL=/bin/bash\r\nA=\"$HOME\" # y\r\nCRON_TZ=Asia/Tokyo\r\n\
                 TZ=Asia/Seoul\r\nMAILTO=ops\r\n5\t4  * * sun\troot  B=1 two";
    let imported = import("cron.d/x", text, &["--zone", "UTC"]);
    assert_eq!([0, 1].map(|job| exec(&imported, job)["env"]["A"].clone()), [" x ", "\"$HOME\" # y"]);
    assert_eq!([0, 1].map(|job| imported.file["service"][job]["zone"].as_str()), [None, Some("Asia/Tokyo")]);
    assert_eq!(exec(&imported, 1)["command"], json!(["/bin/bash", "-c", "cd || exit; B=1 two"]));
    imported.assert_comments(&["x:8: MAILTO=ops: Muster sends no mail", "TZ applies to the commands"]);
}

#[test]
fn a_percent_sign_starts_the_input() {
    let imported = import("cron.d/x", "@daily root date +\\%F\n@daily root cat%a%%b\\%\n", &[]);
    assert_eq!(exec(&imported, 0)["command"][2], "cd || exit; date +%F");
    assert_eq!(exec(&imported, 1)["command"][2], "cd || exit; printf %s 'a\n\nb%\n' | /bin/sh -c cat");
}

#[test]
fn names_are_unique_and_survive_edits_of_other_lines_and_of_the_schedule() {
    let entry = "root cd /srv && flock -n /run/lock/shop php bin/report.php >/dev/null";
    let first = import("cron.d/shop", format!("@daily {entry}\n"), &[]);
    let second =
        import("cron.d/shop", format!("@daily root report\n@hourly {entry}\n@weekly {entry}\n"), &[]);
    let name = names(&first.file["service"])[0];
    assert!(name.starts_with("shop-report-"), "{name}");
    assert_eq!(names(&second.file["service"])[1..], [name, &format!("{name}-2")]);
}

#[test]
fn everything_else_is_listed() {
    let text = "@daily root pkill -HUP x\n@reboot root mount-all\n61 * * * * root a\n0 0 31 2 * root b\nnonsense\n\
                @daily root\n17 * * * * root run-parts /etc/cron.hourly\n@daily root systemctl restart x\n@daily root c &\n";
    let imported = import("cron.d/x", text, &[]);
    assert_eq!(names(&imported.file["service"]).len(), 1, "{}", imported.text);
    imported.assert_comments(&[
        "which pkill may need",
        "x:2: @reboot root mount-all",
        "is not a valid minute",
        "never fires",
        "x:5: nonsense",
        "x:6: root: a user and a command",
        "/etc/cron.hourly maintains each host",
        "fenced_by_operator",
        "remove the final &",
    ]);
    assert!(Sources::new(&[("crontab", "# empty\n")]).error("crontab").contains("no entry"));
    assert!(
        Sources::new(&[("crontab", "@daily root a\n".repeat(1001))]).error("crontab").contains("in parts")
    );
}

#[test]
fn passwords_are_omitted() {
    let text = "DB_PASSWORD=hunter2\n@daily root mkdir -p /b && mysqldump -p$DB_PASSWORD a\nDB_PASSWORD=hunter3\n\
                @daily root dump\n@daily root mysqldump -phunter4 a\n";
    let imported = import("cron.d/x", text, &[]);
    assert!(!imported.text.contains("hunter"), "{}", imported.text);
    let secrets = [0, 1].map(|job| exec(&imported, job)["env"]["DB_PASSWORD"]["secret"].clone());
    assert_eq!(secrets, ["x-db_password", "x-db_password-2"]);
    imported.assert_comments(&["musterctl secret create x-db_password", "copy it from cron.d/x:5"]);
}
