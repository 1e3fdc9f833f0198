//! Access control for the admin port. Each request has an [`Access`] level, which says whether the caller must be
//! an operator. Third-party web pages in an operator's browser get no access at any level.

use axum::http::{HeaderMap, Method, StatusCode, header};
use dunlin_admin::endpoint::{self, Access};
use dunlin_frontend::http::OriginPolicy;
use dunlin_frontend::http::basic_credentials;
use dunlin_node::config::Config;
use dunlin_query::FileSecret;

/// Access control for admin requests: checks `Host`, `Origin` and the admin token.
pub struct AdminGuard {
    policy: OriginPolicy,
    /// Admin token read from `admin.token_file`.
    token: Option<FileSecret>,
    /// Whether every caller is an operator when no token is configured.
    allow_open: bool,
    /// Whether other machines may use the client ports while logins are off.
    allow_anonymous: bool,
}

/// The remote end of an admin connection.
#[derive(Clone, Copy, Debug)]
pub struct AdminCaller {
    /// Whether the connection comes from the local machine.
    pub is_local: bool,
}

/// HTTP status and reason with which an admin request is rejected.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AccessDenied {
    pub(super) status: StatusCode,
    pub(super) reason: String,
}

impl AdminGuard {
    /// Creates the guard from the configuration, reading `admin.token_file`.
    ///
    /// # Errors
    ///
    /// Fails if the token file is unreadable or does not contain a valid token.
    pub fn new(config: &Config) -> anyhow::Result<AdminGuard> {
        let token = FileSecret::read("admin.token_file", &config.admin.token_file)?;
        let policy = OriginPolicy { names: host_names(config), origins: Vec::new() };
        let (allow_open, allow_anonymous) = (config.admin.allow_open, config.client.allow_anonymous);
        Ok(AdminGuard { policy, token, allow_open, allow_anonymous })
    }

    /// Reloads the admin token from its file.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid; the previous token stays in effect.
    pub fn reload(&self) -> anyhow::Result<()> {
        self.token.as_ref().map_or(Ok(()), FileSecret::reload)
    }

    /// Checks whether a request of the level `access` is allowed. `requires_login` says whether clients must log in.
    ///
    /// # Errors
    ///
    /// Returns 421 for an unknown `Host`, 403 for a foreign `Origin` or a caller who cannot be an operator,
    /// and 401 for a missing or wrong token.
    pub(super) fn check(
        &self,
        access: Access,
        headers: &HeaderMap,
        caller: AdminCaller,
        requires_login: bool,
    ) -> Result<(), AccessDenied> {
        let reject = |status, why: String| Err(AccessDenied { status, reason: why });
        let text = |name| headers.get_all(name).iter().map(|value| value.to_str().unwrap_or("?"));

        self.policy.check(headers).map_err(|(status, reason)| AccessDenied { status, reason })?;
        // Such a caller could read all rows on the client ports.
        let may_read = !requires_login && (caller.is_local || self.allow_anonymous);
        if access == Access::Public || (access == Access::Sensitive && may_read) {
            return Ok(());
        }
        // The cluster can require logins although this node has no `client.superuser_file`.
        if self.token.is_none() && !self.allow_open && requires_login {
            let why = "clients must log in, so this request needs an admin token: add admin.token_file to this node's \
                 configuration, and restart it";
            return reject(StatusCode::FORBIDDEN, why.to_owned());
        }
        if self.token.is_none() && !self.allow_open && !caller.is_local {
            let why = "the admin port does not accept this request from remote machines: set admin.token_file, or \
                 set admin.allow_open = true to allow any client";
            return reject(StatusCode::FORBIDDEN, why.to_owned());
        }

        if let Some(token) = &self.token {
            let presented =
                text(header::AUTHORIZATION).next().and_then(|value| presented_token(access, value));
            if presented.as_ref().is_none_or(|presented| !token.matches(presented)) {
                let what = if presented.is_some() { "invalid admin token" } else { "missing admin token" };
                let why = format!(
                    "{what}: this request requires the token in admin.token_file (nodetool --token-file FILE)"
                );
                return reject(StatusCode::UNAUTHORIZED, why);
            }
        }
        Ok(())
    }
}

/// Returns the access level of a request.
pub(super) fn access_level(method: &Method, path: &str) -> Access {
    if ![Method::GET, Method::HEAD].contains(method) {
        Access::Change
    } else if path == "/metrics" || endpoint::is_public(path) {
        Access::Public
    } else {
        Access::Sensitive
    }
}

/// Returns the token in an `Authorization` header: a bearer token, or the password of basic authentication (RFC 7617),
/// for which a browser prompts. A browser repeats that password by itself, so it is not accepted for changes.
fn presented_token(access: Access, authorization: &str) -> Option<String> {
    match authorization.split_once(' ')? {
        ("Bearer", token) => Some(token.to_owned()),
        _ if access != Access::Change => basic_credentials(authorization).map(|(_, password)| password.0),
        _ => None,
    }
}

/// Returns the node's host names: its node name, the machine's host name, the hosts in its configured
/// addresses, and `admin.names`.
pub(crate) fn host_names(config: &Config) -> Vec<String> {
    let (internode, client) = (&config.internode, &config.client);
    let addresses =
        [&internode.address, &internode.advertise, &client.address, &client.advertise, &config.admin.address];
    let hosts = addresses.into_iter().filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()));
    let computer = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let own = [config.node.name.clone(), computer];
    config.admin.names.iter().cloned().chain(hosts).chain(own).filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(text: &str) -> AdminGuard {
        AdminGuard::new(&crate::config::parse("f", text, &[]).unwrap()).unwrap()
    }

    fn status(guard: &AdminGuard, method: Method, headers: &[(&'static str, &str)]) -> u16 {
        let headers: HeaderMap =
            headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        guard
            .check(access_level(&method, "/"), &headers, AdminCaller { is_local: true }, false)
            .map_or_else(|rejected| rejected.status.as_u16(), |()| 200)
    }

    #[test]
    fn host_must_be_an_ip_address_or_a_name_of_the_node() {
        let guard = guard(
            "[node]\nname = 'N7'\n[internode]\nadvertise = 'db7.example:7000'\n[admin]\nnames = ['metrics.example']\n",
        );
        let get = |host: &str| status(&guard, Method::GET, &[("host", host)]);
        for host in [
            "127.0.0.1:7199",
            "10.0.0.5",
            "[::1]:7199",
            "localhost:9999",
            "node.localhost",
            "n7:7199",
            "DB7.example",
            "metrics.example.:7199",
        ] {
            assert_eq!(get(host), 200, "{host}");
        }
        for host in ["other.example", "n7.other.example:7199", "n70", "127.0.0.1.other.example", "", "a b"] {
            assert_eq!(get(host), 421, "{host}");
        }
        assert_eq!(status(&guard, Method::GET, &[]), 200, "an HTTP/1.0 probe sends no Host header");
        assert_eq!(status(&guard, Method::GET, &[("host", "n7"), ("host", "other.example")]), 421);
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let guard = guard("");
        let post =
            |host: &str, origin: &str| status(&guard, Method::POST, &[("host", host), ("origin", origin)]);
        assert_eq!(post("127.0.0.1:7199", "http://127.0.0.1:7199"), 200);
        assert_eq!(post("localhost:9999", "http://localhost:9999"), 200, "through a forwarded port");
        assert_eq!(post("n1", "https://n1"), 200, "behind a TLS-terminating proxy");
        for origin in ["http://other.example", "http://127.0.0.1:8080", "null", "http://127.0.0.1", ""] {
            assert_eq!(post("127.0.0.1:7199", origin), 403, "{origin}");
        }
    }

    #[test]
    fn mutating_requests_require_the_token() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("token");
        let text = format!("[admin]\ntoken_file = '{}'\n", file.display());
        let config = crate::config::parse("f", &text, &[]).unwrap();
        let wrong = |content: Option<&str>| {
            if let Some(content) = content {
                std::fs::write(&file, content).unwrap();
            }
            format!("{:#}", AdminGuard::new(&config).err().expect("an error"))
        };
        assert!(wrong(None).contains("admin.token_file"));
        assert!(wrong(Some("short\n")).contains("16 or more"));
        assert!(wrong(Some("two tokens of some length\n")).contains("single token"));
        std::fs::write(&file, "0123456789abcdef\n").unwrap();
        let guard = AdminGuard::new(&config).unwrap();
        let ask = |method, said: &str| status(&guard, method, &[("host", "n1"), ("authorization", said)]);
        assert_eq!(ask(Method::POST, "Bearer 0123456789abcdef"), 200);
        assert_eq!(ask(Method::POST, "Bearer 0123456789abcdeg"), 401);
        assert_eq!(ask(Method::POST, "0123456789abcdef"), 401);
        assert_eq!(ask(Method::DELETE, "Bearer "), 401);
        assert_eq!(status(&guard, Method::POST, &[]), 401);
        assert_eq!(status(&guard, Method::GET, &[]), 200);
    }

    #[test]
    fn basic_authentication_is_accepted_only_for_reading() {
        let header = format!("Basic {}", data_encoding::BASE64.encode(b"anyone:a:token"));
        assert_eq!(presented_token(Access::Sensitive, &header).as_deref(), Some("a:token"));
        assert_eq!(presented_token(Access::Change, &header), None);
        assert_eq!(presented_token(Access::Sensitive, "Basic ?"), None);
    }

    #[test]
    fn unknown_paths_and_other_spellings_are_sensitive() {
        assert_eq!(access_level(&Method::GET, "/api/v1/ring"), Access::Public);
        for path in ["/", "/api/v1/%74oppartitions", "/api/v1/ring/../status", "/api/v1/flush", "/other"] {
            assert_eq!(access_level(&Method::HEAD, path), Access::Sensitive, "{path}");
        }
    }

    #[test]
    fn without_a_token_only_local_clients_may_see_keys_or_make_changes() {
        let (closed, open) = (guard(""), guard("[admin]\nallow_open = true\n"));
        let status = |guard: &AdminGuard, method: Method, is_local: bool| {
            let checked =
                guard.check(access_level(&method, "/"), &HeaderMap::new(), AdminCaller { is_local }, false);
            checked.map_or_else(|rejected| rejected.status.as_u16(), |()| 200)
        };
        for (method, is_local, expected) in
            [(Method::GET, false, 403), (Method::POST, false, 403), (Method::POST, true, 200)]
        {
            assert_eq!(status(&closed, method.clone(), is_local), expected, "{method} {is_local}");
            assert_eq!(status(&open, method, is_local), 200);
        }
        let anonymous = guard("[client]\nallow_anonymous = true\n");
        assert_eq!([Method::GET, Method::POST].map(|method| status(&anonymous, method, false)), [200, 403]);
    }
}
