//! Authentication and authorisation for all client protocols.
//!
//! Clients must log in if the schema says so, which a node that lacks `client.superuser_file` therefore cannot bypass.
//! A node that has the file does not wait for the schema.
//!
//! Permissions are looked up in the committed schema for every statement, so changes also apply to open connections. A
//! login is valid only while the password that it used is current, or until its certificate expires.

use crate::auth::secret::FileSecret;
use crate::error::QueryError;
use crate::services::ClientServices;
use crate::tracked::begin_login;
use crate::tracking::connected::ConnectedClient;
use dunlin_planner::operation::authorization::{AuthRequirement, check_requirements};
use dunlin_transport::tls::ClientSubject;
use dunlin_types::ErrorCode;
use dunlin_types::schema::Schema;
use dunlin_types::schema::role::{RoleDef, SUPERUSER, Secret};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Time from the start of a password check until its failure is reported. The check is part of this time, so that the
/// response does not reveal the kind or the cost of the stored hash.
const FAILED_LOGIN_DELAY: Duration = Duration::from_secs(1);

/// The authenticated user of a session.
pub struct AuthenticatedUser {
    /// User or role name.
    pub name: String,
    credential: Credential,
}

/// The credential on which a login depends.
enum Credential {
    /// The fingerprint of the secret in `client.superuser_file`.
    Superuser(blake3::Hash),
    /// A role's id and password hash. The hash is salted, so every `ALTER ROLE ... PASSWORD` changes it.
    Role { id: u64, password: Secret },
    /// A client certificate that names the role, and its last valid second in Unix time.
    Certificate { until_s: i64 },
}

impl Credential {
    /// Returns the hash against which a password is checked.
    fn stored_hash(&self) -> &[u8] {
        match self {
            Credential::Superuser(fingerprint) => fingerprint.as_bytes(),
            Credential::Role { password, .. } => password.0.as_bytes(),
            Credential::Certificate { .. } => &[],
        }
    }
}

impl AuthenticatedUser {
    /// Returns the login of a client whose certificate the TLS handshake has verified. It grants nothing unless the
    /// role exists and may log in.
    pub fn of_subject(ClientSubject { role, until_s }: ClientSubject) -> Arc<AuthenticatedUser> {
        Arc::new(AuthenticatedUser { name: role, credential: Credential::Certificate { until_s } })
    }

    /// Returns whether the user is a role rather than the superuser from the configuration.
    pub(crate) fn is_role(&self) -> bool {
        !matches!(self.credential, Credential::Superuser(_))
    }

    /// Returns the hash of the role's password at the time of the login, if the login used a password.
    pub(crate) fn password_hash(&self) -> Option<&Secret> {
        match &self.credential {
            Credential::Superuser(_) | Credential::Certificate { .. } => None,
            Credential::Role { password, .. } => Some(password),
        }
    }
}

impl ClientServices {
    /// Returns whether clients must log in.
    pub fn requires_login(&self) -> bool {
        self.requires_login_under(&self.coordinator.core().views.peek().schema)
    }

    /// Returns whether clients must log in while the node has this schema.
    #[inline]
    pub fn requires_login_under(&self, schema: &Schema) -> bool {
        self.superuser.get().is_some() || schema.requires_logins()
    }

    /// Returns whether a statement that was authorised comes from a known user. The roles outlast a period without logins,
    /// so no other statement may change them or read their password hashes, even if logins were turned on since it began.
    pub(crate) fn is_authenticated(&self, login: Option<&AuthenticatedUser>) -> bool {
        login.is_some() && self.requires_login()
    }

    /// Authenticates a user by name and password. The audit log records the attempt, also if the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if the credentials are wrong, the node is not serving, too many logins have failed, or too many
    /// password checks are queued.
    pub async fn login(
        &self,
        client: &ConnectedClient,
        name: String,
        password: Secret,
    ) -> Result<Arc<AuthenticatedUser>, QueryError> {
        let pending = begin_login(self, client, &name, "LOGIN");
        let outcome = self.check_password(client, name, password).await;
        if let Some(pending) = pending {
            pending.finish(outcome.as_ref().err());
        }
        outcome.inspect(|login| client.details.lock().user.clone_from(&login.name))
    }

    /// Records that a client is logged in by its certificate. Returns false instead if that login is not valid.
    pub fn login_by_certificate(&self, client: &ConnectedClient, login: &AuthenticatedUser) -> bool {
        if self.is_revoked(login) {
            return false;
        }
        client.details.lock().user.clone_from(&login.name);
        if let Some(pending) = begin_login(self, client, &login.name, "LOGIN (certificate)") {
            pending.finish(None);
        }
        true
    }

    async fn check_password(
        &self,
        client: &ConnectedClient,
        name: String,
        password: Secret,
    ) -> Result<Arc<AuthenticatedUser>, QueryError> {
        // A node that is not serving may have stale role definitions.
        self.check_serving()?;

        // A role that may not log in is treated as missing, so that neither the error nor the timing tells them apart.
        let schema = Arc::clone(&self.view().schema);
        let role = schema.role(&name).filter(|role| role.login);
        let expected = match self.superuser.get().filter(|_| name == SUPERUSER) {
            Some(secret) => Some(Credential::Superuser(secret.fingerprint())),
            None => {
                role.and_then(|role| Some(Credential::Role { id: role.id, password: role.password.clone()? }))
            }
        };

        let runtime = &**self.runtime();
        let address = client.peer.get().map_or(Ipv4Addr::UNSPECIFIED.into(), SocketAddr::ip);
        let stored = expected.as_ref().map_or_default(Credential::stored_hash);
        let admitted = self.throttle.admit_attempt(runtime, address, &name, &password, stored).await;
        let attempt = admitted.inspect_err(|error| self.backend.record_rejection(error.code))?;

        let started = runtime.mono();
        let is_valid = match &expected {
            _ if attempt.is_known_to_fail() => false,
            Some(Credential::Superuser(secret)) => FileSecret::fingerprint_of(&password.0) == *secret,
            _ => self.passwords.verify(runtime, role, password).await?,
        };
        if let Some(credential) = expected.filter(|_| is_valid) {
            self.throttle.record_success(attempt);
            return Ok(Arc::new(AuthenticatedUser { name, credential }));
        }

        self.throttle.record_failure(attempt);
        self.backend.record_rejection(ErrorCode::Unauthenticated);
        runtime.sleep(FAILED_LOGIN_DELAY.saturating_sub(runtime.mono().since(started))).await;
        Err(QueryError::not_applied(
            ErrorCode::Unauthenticated,
            "Provided username and/or password are incorrect",
        ))
    }

    /// Returns the current definition of a login's role, or `None` for the superuser from the configuration.
    ///
    /// Fails if the login was revoked: the password changed, or the role was dropped or may no longer log in.
    fn current_role<'s>(
        &self,
        login: &AuthenticatedUser,
        schema: &'s Schema,
    ) -> Result<Option<&'s RoleDef>, QueryError> {
        let (role, is_current) = match &login.credential {
            Credential::Superuser(fingerprint) => {
                (None, self.superuser.get().is_some_and(|secret| secret.fingerprint() == *fingerprint))
            }
            Credential::Certificate { until_s } => {
                return self.certified_role(&login.name, *until_s, schema).map(Some);
            }
            Credential::Role { id, password } => {
                // The id is compared because a role that was dropped and created again has the same name.
                let Some(role) = schema.role(&login.name).filter(|role| role.id == *id && role.login) else {
                    let message =
                        format!("role {} was dropped or is no longer allowed to log in", login.name);
                    return Err(QueryError::not_applied(ErrorCode::Unauthorized, message));
                };
                (Some(role), role.password.as_ref() == Some(password))
            }
        };

        if !is_current {
            let message =
                format!("the password of {} has changed since this login: log in again", login.name);
            return Err(QueryError::not_applied(ErrorCode::Unauthenticated, message));
        }
        Ok(role)
    }

    /// Returns the role that a client certificate names. Fails if the certificate has expired or the role may not log in.
    fn certified_role<'s>(
        &self,
        name: &str,
        until_s: i64,
        schema: &'s Schema,
    ) -> Result<&'s RoleDef, QueryError> {
        let is_expired = (self.runtime().wall().0 / 1_000_000).cast_signed() > until_s;
        let message = match schema.role(name).filter(|role| role.login) {
            _ if is_expired => {
                format!("the client certificate of {name} has expired: connect again with a new one")
            }
            Some(role) => return Ok(role),
            None => format!("the client certificate is for {name}, which is not a role that may log in"),
        };
        // A node that is not serving may not know the role yet.
        self.check_serving()?;
        Err(QueryError::not_applied(ErrorCode::Unauthenticated, message))
    }

    /// Returns whether a login was revoked by a password change or by dropping or disabling its role.
    pub fn is_revoked(&self, login: &AuthenticatedUser) -> bool {
        self.requires_login()
            && self.current_role(login, &self.coordinator.core().views.peek().schema).is_err()
    }

    /// Checks that the user has all permissions that `needs` returns. Always succeeds if authentication is
    /// disabled.
    ///
    /// # Errors
    ///
    /// Returns an error if the client is not logged in, its login was revoked, or a permission is
    /// missing.
    pub fn authorize(
        &self,
        login: Option<&AuthenticatedUser>,
        needs: impl FnOnce() -> Vec<AuthRequirement>,
    ) -> Result<(), QueryError> {
        self.authorize_under(&self.coordinator.core().views.peek().schema, login, needs)
    }

    /// Like [`ClientServices::authorize`], under a schema that the node had after the request arrived.
    ///
    /// # Errors
    ///
    /// As for [`ClientServices::authorize`].
    #[inline]
    pub fn authorize_under(
        &self,
        schema: &Schema,
        login: Option<&AuthenticatedUser>,
        needs: impl FnOnce() -> Vec<AuthRequirement>,
    ) -> Result<(), QueryError> {
        if !self.requires_login_under(schema) {
            return Ok(());
        }
        self.check_permissions(schema, login, &needs())
    }

    fn check_permissions(
        &self,
        schema: &Schema,
        login: Option<&AuthenticatedUser>,
        needs: &[AuthRequirement],
    ) -> Result<(), QueryError> {
        if needs.is_empty() {
            return Ok(());
        }
        let Some(login) = login else {
            let message = "log in first: LOGIN 'user' 'password'";
            return Err(QueryError::not_applied(ErrorCode::Unauthenticated, message));
        };
        // Only the superuser from the configuration has no role, and it has every permission.
        let Some(role) = self.current_role(login, schema)? else { return Ok(()) };
        check_requirements(schema, role, needs)
            .map_err(|message| QueryError::not_applied(ErrorCode::Unauthorized, message))
    }
}
