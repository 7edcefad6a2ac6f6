//! The recovery kit: it reads back in every encoding, may be edited, and no error quotes it.

#![expect(clippy::unwrap_used, reason = "a broken fixture fails the test that uses it")]

use muster_backup::Kit;
use muster_core::repository::{Location, Redacted};
use proptest::prelude::*;
use proptest::sample::Index;

const SECRET: &str = "wJalrXUtnFEMI/K7#MDENG=";

fn generate(secret: &str, ca: Option<String>) -> Result<Kit, String> {
    let location = Location { url: "https://s3.example.com/site".into(), region: "eu-1".into(), ca };
    Kit::generate(&"c1".repeat(16), location, Redacted("AKIAEXAMPLE".into()), Redacted(secret.into()))
}

fn text() -> String {
    generate(SECRET, None).unwrap().print().to_string()
}

fn read(bytes: impl AsRef<[u8]>) -> Result<Kit, String> {
    Kit::read_from(bytes.as_ref(), "site.kit").map_err(|error| error.to_string())
}

#[test]
fn the_store_may_be_edited_and_mistakes_are_named() {
    let text = text();
    let moved = read(text.replace("https://s3.example.com", "/mnt").replace(SECRET, "")).unwrap();
    assert_eq!(moved.state_access().location.url, "/mnt/site");
    assert_eq!(moved.recipient(), read(&text).unwrap().recipient());
    for (old, new, expected) in [
        ("muster_kit = 1", "muster_kit = 2\nnew = 1", "format is unknown"),
        ("muster_kit = 1", "", "not a kit"),
        ("region =", "url =", "sets url again"),
        ("secret_key =", "", "line 10 is not a known setting"),
        ("cluster =", "#", "lacks the setting cluster"),
        ("cluster = c1", "cluster = ..", "cluster is incomplete"),
        ("https:", "http:", "scheme"),
        (SECRET, "", "secret_key is empty"),
        (SECRET, "\"key\"", "quotes"),
    ] {
        let error = read(text.replace(old, new)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(Kit::read_from(std::io::repeat(b'#'), "endless").unwrap_err().cause.contains("limit"));
    assert!(generate("key\nca = injected", None).is_err());
}

proptest! {
    #[test]
    fn a_kit_reads_back_in_every_encoding(
        secret in "[#-&(-~][!-~]{0,60}",
        ca in proptest::option::of("([!-~]{1,64}\n){1,4}"),
        ending in "\n|\r\n|\r| \n",
    ) {
        let kit = generate(&secret, ca.clone()).unwrap();
        prop_assert_eq!((&kit.secret_key.0, &kit.location.ca), (&secret, &ca));
        let plain = kit.print().replace('\n', &ending);
        let marked = format!("\u{feff}{plain}");
        let utf16 = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
        for bytes in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.into_bytes(), plain.into_bytes()] {
            prop_assert_eq!(read(bytes), Ok(kit.clone()));
        }
    }

    #[test]
    fn a_truncated_kit_is_refused_and_a_damaged_one_is_never_quoted(at: Index, damage in "[\n=# ]|.{0,4}") {
        let mut text = text();
        let password = read(&text).unwrap().state_password.0;
        let (at, private) = (at.index(text.len() - 1), text[text.len() - 20..].to_owned());
        prop_assert!(read(&text[..at]).is_err());
        text.replace_range(at..=at, &damage);
        let error = read(&text).err().unwrap_or_default();
        prop_assert!([SECRET, &password, &private].iter().all(|secret| !error.contains(&secret[..8])), "{}", error);
    }
}
