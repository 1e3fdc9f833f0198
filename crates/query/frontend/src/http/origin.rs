//! Protection of an HTTP port from third-party pages in the browser of someone who can reach it.
//!
//! A browser sends the origin of the requesting page (`Origin`) and the name under which it reached the node
//! (`Host`). A page from another site has a different origin, and a page that pointed its own name at this
//! node (DNS rebinding) sends a host that is not one of the node's names. IP addresses are always accepted as
//! hosts, because they cannot be rebound.

use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode, Version, header};
use std::net::{IpAddr, Ipv4Addr};

/// The host names and origins that an HTTP port accepts. Both are compared without regard to case.
#[derive(Debug, Default)]
pub struct OriginPolicy {
    /// Host names besides IP addresses and `localhost`.
    pub names: Vec<String>,
    /// Origins (RFC 6454) besides the port's own, such as `https://shop.example`.
    pub origins: Vec<String>,
}

impl OriginPolicy {
    /// Checks every `Host` and `Origin` header of a request.
    ///
    /// # Errors
    ///
    /// Returns a status and the reason: 421 for an unknown host, and 403 for a foreign origin.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), (StatusCode, String)> {
        let text = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or("?"));

        text(header::HOST).try_for_each(|host| self.check_host(host))?;

        for origin in text(header::ORIGIN) {
            let site = origin.split_once("://").map_or("", |(_, site)| site);
            let is_own = text(header::HOST).any(|host| host.eq_ignore_ascii_case(site));
            if !is_own && !self.origins.iter().any(|allowed| allowed.eq_ignore_ascii_case(origin)) {
                let why = format!("cross-origin requests from {origin} are not allowed");
                return Err((StatusCode::FORBIDDEN, why));
            }
        }
        Ok(())
    }

    /// Like [`Self::check`], and checks that a request names its host as RFC 9112 requires in section 3.2.
    pub(super) fn check_request(&self, head: &Parts) -> Result<(), (StatusCode, String)> {
        let hosts = head.headers.get_all(header::HOST).iter().count();
        if hosts > 1 || (hosts == 0 && head.version >= Version::HTTP_11) {
            return Err((StatusCode::BAD_REQUEST, "a request needs exactly one Host header".to_owned()));
        }
        head.uri.authority().map_or(Ok(()), |target| self.check_host(target.as_str()))?;
        self.check(&head.headers)
    }

    fn check_host(&self, host: &str) -> Result<(), (StatusCode, String)> {
        let is_known =
            || host.parse::<Authority>().is_ok_and(|authority| self.is_known_host(authority.host()));
        // The usual forms need no parser of URLs.
        let name = host
            .rsplit_once(':')
            .filter(|(_, port)| port.parse::<u16>().is_ok())
            .map_or(host, |parts| parts.0);
        if name == "localhost" || name.parse::<Ipv4Addr>().is_ok() || is_known() {
            return Ok(());
        }
        let why = format!(
            "unknown host name {host:?}: connect to the node by IP address, or add the name to admin.names. \
             If it is not the name that the client used, let the proxy pass that on; in nginx, add \
             `proxy_set_header Host $http_host;`"
        );
        Err((StatusCode::MISDIRECTED_REQUEST, why))
    }

    fn is_known_host(&self, host: &str) -> bool {
        let bare = host.trim_start_matches('[').trim_end_matches([']', '.']).to_ascii_lowercase();
        bare.parse::<IpAddr>().is_ok()
            || bare == "localhost"
            || bare.ends_with(".localhost")
            || self.names.iter().any(|name| name.eq_ignore_ascii_case(&bare))
    }
}
