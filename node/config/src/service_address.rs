//! Validates `node.service_address`.

use std::net::IpAddr;

use super::ConfigError;

pub(super) fn validate(addresses: &[IpAddr]) -> Result<(), ConfigError> {
    for (index, address) in addresses.iter().enumerate() {
        let is_repeated = addresses[..index].iter().any(|other| other.is_ipv4() == address.is_ipv4());
        let repeated = is_repeated.then_some("specify at most one IPv4 and one IPv6 address");
        if let Some(problem) = objection(*address).or(repeated) {
            let value = address.to_string();
            let problem = problem.to_owned();
            return Err(ConfigError::Value { key: "node.service_address", value, problem });
        }
    }
    Ok(())
}

fn objection(address: IpAddr) -> Option<&'static str> {
    match address {
        _ if address.is_unspecified() => {
            Some("clients cannot connect to a wildcard address; specify an address of this host")
        }
        _ if address.is_multicast() => {
            Some("clients cannot connect to a multicast address; specify an address of this host")
        }
        IpAddr::V4(v4) if v4.is_broadcast() => {
            Some("clients cannot connect to the broadcast address; specify an address of this host")
        }
        IpAddr::V6(v6) if v6.is_unicast_link_local() => {
            Some("a link-local address is ambiguous without its interface; specify a routable address")
        }
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => Some("write an IPv4 address without '::ffff:'"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn check(value: &str) -> Result<usize, String> {
        let text = format!("[node]\nname = \"n1\"\nservice_address = {value}\n");
        let config = crate::read(Path::new("agent.toml"), &text, &[]).map_err(|error| error.to_string())?;
        config.check().map_err(|error| error.to_string())?;
        Ok(config.node.service_address.len())
    }

    #[test]
    fn one_address_of_each_family_is_accepted() {
        assert_eq!(check("[]"), Ok(0));
        assert_eq!(check("\"10.0.0.1\""), Ok(1));
        assert_eq!(check("[\"fd00::1\", \"10.0.0.1\"]"), Ok(2));
    }

    #[test]
    fn an_unusable_address_is_refused_with_its_line() {
        for (value, cause) in [
            ("\"0.0.0.0\"", "wildcard"),
            ("\"::\"", "wildcard"),
            ("\"224.0.0.1\"", "multicast"),
            ("\"255.255.255.255\"", "broadcast"),
            ("\"fe80::1\"", "link-local"),
            ("\"::ffff:10.0.0.1\"", "::ffff:"),
            ("[\"10.0.0.1\", \"fd00::1\", \"10.0.0.2\"]", "at most one IPv4"),
            ("\"10.0.0.1:80\"", "without a port"),
        ] {
            let error = check(value).unwrap_err();
            assert!(error.starts_with("agent.toml:3: ") && error.contains(cause), "{error}");
        }
    }
}
