//! Restricts which receivers webhooks may call, against server-side request forgery. A URL is checked when it is set and before every
//! call. The addresses of its host are checked before every connection.
use axum::http::Uri;
use corduroy_log::NodeAddress;
use std::net::{IpAddr, SocketAddr};

/// Maximum length of a URL in bytes.
const MAX_URL: usize = 2000;

/// Why a receiver may not be called.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TargetError {
    #[error("the URL is longer than {max} bytes", max = MAX_URL)]
    TooLong,
    #[error("invalid URL {url:?}: {reason}")]
    InvalidUrl { url: String, reason: String },
    #[error("the URL has no host")]
    NoHost,
    #[error("the URL contains a user name or password, which everybody who can list webhooks would see")]
    HasCredentials,
    #[error(
        "host {host} is not in webhook.targets, nor is {with_port}: add one of them to the configuration of the nodes"
    )]
    HostNotAllowed { host: String, with_port: String },
    #[error("{0} is a port of this cluster, which webhooks cannot call")]
    ClusterPort(SocketAddr),
    #[error("{host} has the private address {ip}: if it may be called, add the address to webhook.targets, too")]
    PrivateAddress { host: String, ip: IpAddr },
}

/// Parses the URL of a receiver. `allowed` has hosts such as `hooks.example.com`, `*.example.com` or `10.0.0.7:8080`.
/// `loopback` also allows this machine.
///
/// # Errors
/// If the URL is invalid, contains a password, or has a host that is not allowed.
pub(crate) fn check(url: &str, allowed: &[String], loopback: bool) -> Result<Uri, TargetError> {
    if url.len() > MAX_URL {
        return Err(TargetError::TooLong);
    }

    let invalid = |reason: String| TargetError::InvalidUrl { url: url.to_owned(), reason };
    let uri = url.parse::<Uri>().map_err(|error| invalid(error.to_string()))?;
    let default_port = match uri.scheme_str() {
        Some("http") => 80,
        Some("https") => 443,
        _ => return Err(invalid("expected a URL such as https://hooks.example.com/orders".into())),
    };
    let authority = uri.authority().ok_or(TargetError::NoHost)?;
    if authority.as_str().contains('@') {
        return Err(TargetError::HasCredentials);
    }

    let host = authority.host().to_ascii_lowercase();
    let with_port = format!("{host}:{}", authority.port_u16().unwrap_or(default_port));
    let is_allowed = allowed.iter().any(|pattern| fits(pattern, &host) || fits(pattern, &with_port));
    if is_allowed || (loopback && is_loopback(&host)) {
        return Ok(uri);
    }
    Err(TargetError::HostNotAllowed { host, with_port })
}

/// Whether a name fits a pattern, in which a leading `*` stands for one or more characters.
fn fits(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => name.len() > suffix.len() && name.ends_with(suffix),
        None => pattern == name,
    }
}

/// Checks an address that the host of a valid URL resolves to. The owner of a host name can point it at this machine or its private
/// network, where services trust their neighbours. So such an address must itself be in `allowed`. The host names of `nodes` are compared
/// as text and not resolved, so a node is not recognized under another name.
///
/// # Errors
/// If the address is not allowed, or is a port of one of the `nodes` of this cluster: each call could then append an event that causes
/// another call.
pub(crate) fn check_address(
    host: &str,
    address: SocketAddr,
    allowed: &[String],
    nodes: &[NodeAddress],
) -> Result<(), TargetError> {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    let ip = address.ip();
    let with_port = address.to_string();
    let port = format!(":{}", address.port());

    let mut own = nodes.iter().flat_map(|node| [&node.peer, &node.grpc, &node.http, &node.admin]);
    let is_local = ip.is_loopback() || ip.is_unspecified();
    let by_name = format!("{host}{port}");
    let is_node = |own: &str| own == with_port || own.eq_ignore_ascii_case(&by_name);
    if own.any(|own| is_node(own) || (is_local && own.ends_with(&port))) {
        return Err(TargetError::ClusterPort(address));
    }

    let is_listed = allowed.iter().any(|allowed| *allowed == with_port || format!("{allowed}{port}") == with_port);
    if is_public(ip) || is_listed || (ip.is_loopback() && is_loopback(host)) {
        return Ok(());
    }
    Err(TargetError::PrivateAddress { host: host.to_owned(), ip })
}

/// Whether an address is neither of this machine nor of its network.
fn is_public(ip: IpAddr) -> bool {
    !match ip {
        IpAddr::V4(ip) => {
            let is_carrier_grade_nat = ip.octets()[0] == 100 && ip.octets()[1] & 0xc0 == 64;
            ip.is_loopback() || ip.is_private() || ip.is_link_local() || ip.is_unspecified() || is_carrier_grade_nat
        }
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local() || ip.is_unspecified(),
    }
}

fn is_loopback(host: &str) -> bool {
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    host.eq_ignore_ascii_case("localhost") || address.is_some_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_must_have_allowed_host() {
        let allowed = ["hooks.example.com", "*.mall.example", "10.0.0.7:8080", "secure.example:443"].map(str::to_owned);
        for url in [
            "http://hooks.example.com/a?b=c",
            "http://HOOKS.example.com:81/",
            "http://eu.mall.example",
            "http://10.0.0.7:8080/x",
            "https://hooks.example.com/",
            "https://secure.example/",
        ] {
            assert!(check(url, &allowed, false).is_ok(), "{url}");
        }
        for url in [
            "http://example.com/",
            "http://mall.example/",
            "http://evilmall.example/",
            "http://hooks.example.com.evil.example/",
            "http://10.0.0.7/",
            "http://169.254.169.254/latest",
            "http://secure.example/",
            "https://10.0.0.7/",
            "ftp://hooks.example.com/",
            "http://me:secret@hooks.example.com/",
            "hooks.example.com",
            "/orders",
            "",
        ] {
            assert!(check(url, &allowed, true).is_err(), "{url}");
        }
    }

    #[test]
    fn address_must_be_public_or_allowed_itself() {
        let allowed = ["hooks.example.com", "10.0.0.7", "[fd00::7]:8080"].map(str::to_owned);
        let check = |host, address: &str| check_address(host, address.parse().expect("valid"), &allowed, &[]);
        for (host, address) in [
            ("hooks.example.com", "93.184.215.14:443"),
            ("hooks.example.com", "[2606:2800:21f::1]:80"),
            ("hooks.example.com", "10.0.0.7:9"),
            ("hooks.example.com", "[fd00::7]:8080"),
            ("10.0.0.7", "10.0.0.7:80"),
            ("LocalHost", "127.0.0.1:9"),
            ("::1", "[::1]:9"),
        ] {
            assert_eq!(check(host, address), Ok(()), "{address}");
        }
        for address in [
            "127.0.0.1:80",
            "0.0.0.0:80",
            "10.0.0.8:80",
            "172.16.0.1:80",
            "192.168.1.1:80",
            "169.254.169.254:80",
            "100.100.100.200:80",
            "[::1]:80",
            "[::]:80",
            "[::ffff:127.0.0.1]:80",
            "[fd00::7]:80",
            "[fe80::1]:80",
        ] {
            assert!(check("hooks.example.com", address).is_err(), "{address}");
        }
    }

    #[test]
    fn port_of_the_cluster_is_refused_even_if_allowed() {
        let node = NodeAddress { http: "127.0.0.1:8001".into(), ..NodeAddress::new(1, "localhost:7101") };
        let allowed = ["127.0.0.1:8001".to_owned()];
        let nodes = [node];
        let check = |address: &str| check_address("localhost", address.parse().expect("valid"), &allowed, &nodes);
        for own in ["127.0.0.1:8001", "[::1]:8001", "0.0.0.0:8001", "127.0.0.1:7101"] {
            assert!(check(own).is_err_and(|why| why.to_string().contains("a port of this cluster")), "{own}");
        }
        assert_eq!(check("127.0.0.1:18001"), Ok(()));
    }

    #[test]
    fn node_on_another_machine_is_refused_even_if_allowed() {
        let node = NodeAddress { http: "10.0.0.7:8000".into(), ..NodeAddress::new(1, "node-1:7100") };
        let allowed = ["10.0.0.7".to_owned()];
        let nodes = [node];
        let check = |host, address: &str| check_address(host, address.parse().expect("valid"), &allowed, &nodes);
        for (host, address) in [("hooks.example.com", "10.0.0.7:8000"), ("Node-1", "10.0.0.7:7100")] {
            assert!(
                check(host, address).is_err_and(|why| why.to_string().contains("a port of this cluster")),
                "{host}"
            );
        }
        assert_eq!(check("10.0.0.7", "10.0.0.7:9000"), Ok(()));
    }

    #[test]
    fn loopback_url_is_accepted_only_if_enabled() {
        for url in ["http://127.0.0.1:9/", "http://localhost/", "http://[::1]:8080/x", "http://127.1.2.3/"] {
            assert!(check(url, &[], true).is_ok(), "{url}");
            assert!(check(url, &[], false).is_err(), "{url}");
        }
        assert!(check("http://localhost.example/", &[], true).is_err());
    }
}
