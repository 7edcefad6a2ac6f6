//! Service files. The first byte selects TOML, JSON or YAML, and the rest is the file's content.
//!
//! An accepted file must survive a round trip through every syntax and through the wire format.

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceFile;
use muster_core::spec::validate::check;
use muster_core::spec::{delegate, lint};
use muster_text::Syntax;

pub(super) fn body(bytes: &[u8]) {
    let Some((syntax, bytes)) = bytes.split_first() else { return };
    let syntax = match syntax {
        b'j' => Syntax::Json,
        b'y' => Syntax::Yaml,
        _ => Syntax::Toml,
    };
    let Some(specs) = muster_text::decode(bytes).ok().and_then(|text| read(&text, syntax)) else { return };
    for spec in &specs {
        assert!(check(spec).is_ok(), "accepted, and not right: {spec:?}");
        let wire = muster_wire::spec_to_proto(spec);
        assert_eq!(muster_wire::spec_from_proto(wire).ok().as_ref(), Some(spec));
        let _judged = (delegate::check(spec), lint::errors(spec), lint::warnings(spec));
    }
    let file: ServiceFile = specs.iter().collect();
    for (syntax, printed) in [
        (Syntax::Toml, toml::to_string(&file).ok()),
        (Syntax::Json, serde_json::to_string_pretty(&file).ok()),
        (Syntax::Yaml, serde_yaml_ng::to_string(&file).ok()),
    ] {
        let printed = printed.expect("what was declared can be printed");
        assert_eq!(read(&printed, syntax).as_ref(), Some(&specs), "printed as\n{printed}");
    }
}

fn read(text: &str, syntax: Syntax) -> Option<Vec<ServiceSpec>> {
    let mut specs = Vec::new();
    for document in muster_text::parse(text, syntax).ok()? {
        specs.extend(Vec::<ServiceSpec>::try_from(document.read::<ServiceFile>().ok()?).ok()?);
    }
    Some(specs)
}

pub(super) fn seeds() -> Vec<(String, Vec<u8>)> {
    let examples = [
        ("nginx", include_str!("../../../deploy/examples/nginx.toml")),
        ("redis", include_str!("../../../deploy/examples/redis.toml")),
        ("script", include_str!("../../../deploy/examples/script.toml")),
        ("everywhere", include_str!("../../../deploy/examples/everywhere.toml")),
    ];
    let mut seeds = Vec::new();
    for (name, text) in examples {
        let value: toml::Value = toml::from_str(text).expect("an example is right");
        let json = serde_json::to_string(&value).expect("it has a JSON form");
        let yaml = serde_yaml_ng::to_string(&value).expect("it has a YAML form");
        for (syntax, text) in [('t', text), ('j', json.as_str()), ('y', yaml.as_str())] {
            seeds.push((format!("{name}-{syntax}"), format!("{syntax}{text}").into_bytes()));
        }
    }
    let anchors =
        "yx: &a [1]\nservice:\n- &s {name: a, task: [{name: t, exec: {command: [\"/bin/true\"]}}]}\n- *s\n";
    seeds.push(("anchors-y".to_owned(), anchors.as_bytes().to_vec()));
    let merged = "y---\nservice:\n- &s {name: a, task: [{name: t, exec: {command: [/bin/sleep, 60, ~]}}]}\n- {<<: *s, name: b}\n\
                  ---\nservice: !!seq\n- {<<: [*s], rto: null}\n";
    seeds.push(("merged-y".to_owned(), merged.as_bytes().to_vec()));
    let mounted = "t[[service]]\nname = 'a'\n[[service.task]]\nname = 't'\non_failure = 'move'\nmounts = [{ device = '/dev/sdb1', path = \
                   '/srv/a', type = 'ext4', options = 'ro', local = true }, { path = '/srv/b', type = 'tmpfs' }]\n\
                   [service.task.exec]\ncommand = ['/bin/a']\n";
    seeds.push(("mounts-t".to_owned(), mounted.as_bytes().to_vec()));
    let volume = "t[[service]]\nname = 'a'\nvolume = [{ name = 'v', size = '1GiB', type = 'xfs', when_alone = 'wait' }]\n\
                  [[service.task]]\nname = 't'\nmounts = [{ volume = 'v', path = '/v' }]\nexec = { command = ['/bin/a'] }\n\
                  [[service]]\nname = 'b'\nmode = 'job'\n\
                  [[service.task]]\nname = 't'\nmounts = [{ snapshot = 'a/v', path = '/v' }]\nexec = { command = ['/bin/a'] }\n";
    seeds.push(("volumes-t".to_owned(), volume.as_bytes().to_vec()));
    let route = "t[[service]]\nname = 'a'\n[[service.port]]\nname = 'p'\nport = 81\nhost = ['a.b', '*.b']\npath = '/a'\n\
                 certificate = { secret = 's' }\n[[service.task]]\nname = 't'\nexec = { command = ['/bin/a'] }\n";
    seeds.push(("routes-t".to_owned(), route.as_bytes().to_vec()));
    let utf16 = include_str!("../../../deploy/examples/redis.toml").replace('\n', "\r\n");
    let utf16 = format!("\u{feff}{utf16}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
    seeds.push(("utf16-t".to_owned(), [b"t".to_vec(), utf16].concat()));
    seeds
}
