//! Parses a list of members, as the URL and `ETCDCTL_ENDPOINTS` give it.

use leasehold_core::Result;
use leasehold_core::url::{format_address, host_and_port};

use super::{EXAMPLE, refuse};

const PORT_DEFAULT: u16 = 2379;

pub(super) struct Members {
    /// As `HOST:PORT`.
    pub(super) addresses: Vec<String>,
    /// `Some(true)` for `https://` members, `Some(false)` for `http://`, and `None` if no member has a scheme.
    pub(super) encrypted: Option<bool>,
}

impl Members {
    /// Parses `[http://|https://]HOST[:PORT][/],…`.
    pub(super) fn parse(list: &str) -> Result<Self> {
        let mut members = Self { addresses: Vec::new(), encrypted: None };
        for member in list.split(',').map(str::trim) {
            let (scheme, member) = member.split_once("://").unwrap_or(("", member));
            let encrypted = match scheme.to_ascii_lowercase().as_str() {
                "" => None,
                "http" => Some(false),
                "https" => Some(true),
                _ => {
                    return Err(refuse(format!(
                        "a member may begin only with `http://` or `https://`, and Unix sockets are not supported; \
                         write `{EXAMPLE}`"
                    )));
                }
            };
            if encrypted.zip(members.encrypted).is_some_and(|(this, earlier)| this != earlier) {
                return Err(refuse("the members mix `http://` and `https://`; use one of them for all"));
            }
            members.encrypted = members.encrypted.or(encrypted);
            let (address, path) = member.split_once('/').unwrap_or((member, ""));
            let (host, port) = host_and_port(address, PORT_DEFAULT, EXAMPLE)?;
            let path = path.trim_end_matches('/');
            if !path.is_empty() {
                return Err(refuse(format!(
                    "an etcd URL has no path; to keep the locks under a key prefix, write `?prefix={path}/` after the hosts"
                )));
            }
            members.addresses.push(format_address(&host, port));
        }
        Ok(members)
    }

    /// Whether both lists have a member in common, and so name the same cluster.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let normal = |address: &String| {
            let address = address.to_ascii_lowercase();
            let port = ["localhost:", "[::1]:"].iter().find_map(|host| address.strip_prefix(host));
            port.map_or_else(|| address.clone(), |port| format!("127.0.0.1:{port}"))
        };
        self.addresses.iter().any(|one| other.addresses.iter().any(|two| normal(one) == normal(two)))
    }
}
