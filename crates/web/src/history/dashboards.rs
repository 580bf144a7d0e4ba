//! Where each node's dashboard is, so that a page can link to the others when its own node is down.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// A node that serves HTTP. Its JSON goes to the page and to other nodes, so fields can only be added.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Dashboard {
    name: String,
    /// Null if a link would lead to the browser's machine instead of the node's.
    url: Option<String>,
}

impl Dashboard {
    /// `peer_address` is the advertised `host:port`, and `bound` has the addresses of the HTTP listeners.
    pub(crate) fn new(name: &str, peer_address: &str, bound: &[SocketAddr], tls: bool) -> Self {
        let host = peer_address.rsplit_once(':').unwrap_or_default().0;
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_one_machine = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
        let scheme = if tls { "https" } else { "http" };
        let url = (bound.iter())
            .find(|address| is_one_machine || !address.ip().is_loopback())
            .map(|address| match address.ip().is_unspecified() {
                true => format!("{scheme}://{host}:{}", address.port()),
                false => format!("{scheme}://{address}"),
            });
        Dashboard {
            name: name.to_owned(),
            url,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_is_one_that_another_machine_can_open() {
        let url = |peer, bound: &str, tls| {
            let bound = Vec::from_iter(bound.split(' ').map(|it| it.parse().unwrap()));
            Dashboard::new("n", peer, &bound, tls).url
        };
        assert_eq!(url("db1:7", "0.0.0.0:8", true).unwrap(), "https://db1:8");
        assert_eq!(url("[::1]:7", "[::1]:8", false).unwrap(), "http://[::1]:8");
        let second = url("db1:7", "127.0.0.1:8 10.0.0.1:8", false);
        assert_eq!(second.unwrap(), "http://10.0.0.1:8");
        assert_eq!(url("db1:7", "127.0.0.1:8 [::1]:8", false), None);
    }
}
