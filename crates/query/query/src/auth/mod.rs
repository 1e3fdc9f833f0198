//! The means of authentication: password hashes, secrets in files, and limits on failed logins.
//! [`logins`](crate::logins) applies them to a client.

pub(crate) mod login_throttle;
pub(crate) mod passwords;
pub(crate) mod secret;
