//! The hint for each error: one sentence with the remedy. `docs/errors/README.md` describes each code.

use muster_core::refusal::Refusal;

/// Code and remedy, ascending by code.
pub const REMEDIES: &[(&str, &str)] = &[
    (
        "MU1001",
        "this host already belongs to a cluster; to start over, stop the agent and use an empty data_dir",
    ),
    ("MU1002", "retry the command in a moment"),
    ("MU1003", "'musterctl node list' shows the nodes; use the name in its first column"),
    ("MU1004", "'musterctl service list' shows the services"),
    ("MU1005", "'musterctl service show NAME' lists the instances of a service as NAME/INDEX"),
    ("MU1006", "'musterctl token list' shows the tokens; expired tokens are removed automatically"),
    (
        "MU1007",
        "set a different [node] name on the joining host, or, if the old host is permanently gone, \
         remove it first with 'musterctl node remove NAME'",
    ),
    ("MU1008", "create a new token on this cluster with 'musterctl token create' and join with it"),
    ("MU1009", "create a new token with 'musterctl token create --ttl 1h' and join with it"),
    ("MU1010", "create a new token with 'musterctl token create --uses N' and join with it"),
    ("MU1011", "retry the command: token ids are random"),
    (
        "MU1012",
        "drain the node, then run 'muster leave' on it; or stop its agent and guard and retry once the node is lost",
    ),
    ("MU1013", "retry the command in a moment: the node is being removed from the control plane first"),
    (
        "MU1014",
        "join another host first ('musterctl token create'), wait until it is a voter, then retry the command",
    ),
    (
        "MU1015",
        "no action needed: a late duplicate of a voter's start was ignored; if this recurs, check that agent's log",
    ),
    (
        "MU1016",
        "no action needed: the new session opens as soon as the old one is closed, about one lease period later",
    ),
    ("MU1017", "no action needed: the session is already closed"),
    (
        "MU1018",
        "no action needed: closing the session is retried; if this recurs, check 'musterctl events' and the leader's log",
    ),
    ("MU1019", "retry the command: the cluster changed in the meantime"),
    ("MU1020", "no action needed: the report was for an instance that has since been rescheduled"),
    ("MU1021", "review the current state with 'service plan' or --dry-run, then retry with the new revision"),
    ("MU1022", "define each service once; search for the name in all files given with -f"),
    ("MU1023", "set mode = \"replicated\" and count in the service's file and apply it"),
    (
        "MU1024",
        "'musterctl service history NAME' lists the previous versions, and --to REVISION restores one; \
         apply any other version from its file",
    ),
    ("MU1025", "wait until the service is removed ('musterctl service list'), then apply it again"),
    ("MU1026", "shorten the annotation or remove others: the limits are 4096 bytes each and 64 per service"),
    (
        "MU1027",
        "'musterctl service explain NAME' shows why each node is or is not eligible; choose an eligible \
         node or change the constraint",
    ),
    (
        "MU1028",
        "use a profile (fastest, fast, lan, cloud, sites, wan) or values that satisfy 2 x election_max + 60 ms <= lease_ttl - kill_budget - heartbeat",
    ),
    ("MU1029", "remove objects that are no longer needed, or split the workload across several clusters"),
    ("MU1030", "no action needed: a later write from the same client has been applied"),
    ("MU1031", "'musterctl service validate -f FILE' shows the file, line and key"),
    ("MU1032", "no action needed: the node's session changed in the meantime"),
    (
        "MU1033",
        "stop the service and wait until all its instances have stopped, then apply the new mode and start it",
    ),
    ("MU1034", "power off its host, then remove the node with --host-is-off"),
    ("MU1035", "install the newer version on that node, or remove the node if it is permanently gone"),
    ("MU1040", "'musterctl user list' shows the users"),
    (
        "MU1041",
        "'musterctl cert show' lists the certificates that are not renewed yet; finish the rotation with \
         'musterctl cert rotate-ca --finish' first",
    ),
    ("MU1042", "'musterctl cert rotate-ca' starts a CA rotation"),
    (
        "MU1043",
        "bring the nodes back and have users run 'musterctl cert renew'; --force locks out the remaining nodes and users",
    ),
    ("MU1060", "'musterctl secret list' shows the secrets"),
    (
        "MU1061",
        "create it first with 'musterctl secret create NAME', or correct its name in the service file",
    ),
    ("MU1062", "change its value with 'musterctl secret set NAME'"),
    (
        "MU1063",
        "remove it from these services first; --force removes it anyway, after which they cannot restart",
    ),
    ("MU1064", "retry the command"),
    ("MU1065", "wait until 'musterctl secret list' shows one key, then retry the command"),
    ("MU1066", "no action needed: the node requests the secrets again when the instance is assigned to it"),
    ("MU1070", "try again in a few seconds"),
    (
        "MU1071",
        "'musterctl cluster show' shows the number of voters, and 'musterctl node list' the pinned nodes",
    ),
    ("MU1072", "'musterctl check' lists the nodes that need attention"),
    ("MU1073", "'musterctl fence list' shows the devices, and 'musterctl fence history' the fences"),
    ("MU1074", "'musterctl fence list' shows the devices"),
    ("MU1075", "'musterctl recover status' shows the hosts that the recovery waits for"),
    ("MU1076", "'musterctl check' lists what needs attention; --dry-run shows the effect of a drill"),
    ("MU1077", "correct the value and retry the command"),
    ("MU1078", "'musterctl service show SERVICE' lists the role and state of each instance"),
    ("MU1080", "'musterctl user token list' shows the tokens"),
    ("MU1081", "get a new link with 'musterctl ui --link', or log in again"),
    ("MU1082", "'musterctl hook list' shows the hooks"),
    ("MU1083", "use a new Idempotency-Key for each operation, and the same one only to retry it"),
    ("MU1089", "'musterctl backup status' shows the backups and restores"),
    (
        "MU1090",
        "undo that change to keep the data in use, or confirm it with --yes; the present data is not deleted",
    ),
    ("MU1091", "'musterctl check' lists the data of removed services"),
    ("MU1084", "'musterctl job history JOB' lists the runs of a job"),
    ("MU1085", "'musterctl volume show SERVICE' shows the state of each copy"),
    ("MU1086", "'musterctl volume list' shows the volumes"),
    (
        "MU1087",
        "GET /v1/whoami shows the scope of the token; other operations need another token or an operator",
    ),
    ("MU2001", "try again in a second; 'musterctl raft status --stale' shows this agent's local view"),
    (
        "MU2002",
        "nothing can fail over, but services may still be running; bring the other voters back; to read this agent's local state, use --stale",
    ),
    ("MU2003", "check the names and values in the request"),
    (
        "MU2004",
        "the data directory or the address belongs to another cluster; join that host again with an empty data_dir",
    ),
    ("MU2005", "send the request to the leader, or to any agent without --stale"),
    ("MU2006", "specify SERVICE/INDEX; 'musterctl service show NAME' lists the instances"),
    (
        "MU2007",
        "bring more voters back, join another host, or run 'musterctl cluster set voters=1' first; 'musterctl raft status' shows which voters are up",
    ),
    ("MU2008", "'musterctl raft status' shows the voters; another one must be up and not drained"),
    ("MU2009", "stop some 'events --follow' or 'logs -f' commands, or use another agent"),
    ("MU2010", "try again with a longer --timeout; the operation may still be in progress"),
    ("MU2011", "check that the agent on that host is running and reachable"),
    ("MU2012", "check the agent's log on that host; after a fatal error the agent exits and is restarted"),
    (
        "MU2013",
        "use 'musterctl failover SERVICE', which also works when the source node is down; start a \
         stopped service with 'musterctl service start'",
    ),
    ("MU2014", "run the command on that host itself"),
    (
        "MU2015",
        "'musterctl service explain SERVICE' shows why each node is not eligible; free a node or change \
         the service's placement",
    ),
    ("MU2016", "'musterctl node list -o wide' shows the labels of the nodes"),
    ("MU2017", "try again in a few seconds, or use another agent"),
    ("MU2030", "use a context with that role, or run this as root on an agent's host without --endpoint"),
    (
        "MU2031",
        "ask an admin for a new certificate ('musterctl user create NAME --role ROLE'); a host must join \
         again as a new node",
    ),
    ("MU2032", "try again in a moment, or use another agent"),
    ("MU2033", "investigate that host; 'musterctl cert revoke node/NAME' revokes its access"),
    ("MU2034", "use an agent that is not a worker: --endpoint HOST:PORT, with a context"),
    ("MU2035", "users are served on the addresses of [admin] listen, agents on those of [node] listen"),
    ("MU2036", "try again in a few seconds"),
    ("MU2037", "wait for some requests to finish, or use another agent"),
    (
        "MU2038",
        "remove the node ('musterctl node remove NAME'), move the data directory away and join as a new node",
    ),
    ("MU2039", "retry the command in a moment"),
    ("MU2040", "'musterctl service show NAME' shows which instances are running, where, and since when"),
    ("MU2041", "try again in a moment, or use another agent"),
    (
        "MU2042",
        "send 'Authorization: Bearer TOKEN' or a user's client certificate; an admin creates a token with \
         'musterctl user token create NAME'",
    ),
    ("MU2043", "correct the token, or wait 10 seconds; valid tokens are still accepted"),
    (
        "MU2044",
        "send no Origin header, and declare the body's type, such as 'Content-Type: application/json' \
         (curl --json); in a browser, use 'musterctl ui'",
    ),
    ("MU2045", "close idle connections, or use another agent"),
    ("MU2050", "run 'musterctl ui' without --link, or set ui.listen on an agent"),
    (
        "MU2060",
        "try again in a moment: the agent fetches the key from another member; 'musterctl status' warns \
         while the key is missing",
    ),
];

/// The remedy for a code; empty for a code that this version doesn't know.
#[must_use]
pub fn of_code(code: &str) -> &'static str {
    REMEDIES.iter().find(|(known, _)| *known == code).map_or("", |(_, remedy)| remedy)
}

/// The remedy for a refusal, with its names filled in where that saves a lookup.
pub(super) fn of_refusal(refusal: &Refusal) -> String {
    match refusal {
        Refusal::NodeAlive(name) => format!(
            "drain it ('musterctl drain {name}'), then run 'muster leave' on it; or stop its agent and guard and retry"
        ),
        Refusal::AwaitsFence { node, .. } => format!(
            "fence the node; or power off its host, and have an admin run 'musterctl node fence {node} --confirm'"
        ),
        Refusal::NotEligible { slot, .. } => {
            format!("'musterctl service explain {}' shows why each node is or is not eligible", slot.service)
        }
        Refusal::Promotion { service, .. } => {
            format!("'musterctl service show {service}' lists the role and state of each instance")
        }
        other => of_code(other.code()).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    /// Every code that a source file names.
    fn codes_in(text: &str) -> BTreeSet<String> {
        let starts = text.match_indices("\"MU").map(|(at, _)| &text[at + 1..]);
        let codes = starts.filter_map(|rest| rest.get(..6));
        codes.filter(|code| code[2..].chars().all(|c| c.is_ascii_digit())).map(str::to_owned).collect()
    }

    #[test]
    fn every_code_has_a_remedy_and_is_documented() {
        let mut codes = codes_in(include_str!("../../../core/src/refusal.rs"));
        codes.extend(codes_in(include_str!("../api_error.rs")));
        let known: BTreeSet<String> = REMEDIES.iter().map(|(code, _)| (*code).to_owned()).collect();
        assert_eq!(codes, known, "the codes and their remedies differ");
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/errors/README.md");
        let page = std::fs::read_to_string(path).unwrap();
        for code in codes {
            assert!(page.contains(&format!("\n## {code}\n")), "docs/errors/README.md lacks {code}");
        }
    }

    #[test]
    fn remedies_are_valid_grpc_metadata() {
        for (code, remedy) in REMEDIES {
            assert!(remedy.is_ascii() && !remedy.is_empty() && remedy.len() < 300, "{code}");
        }
    }
}
