//! Password hashing and verification, off the node's event-loop thread and with limited concurrency.
//!
//! Uses Argon2id with 19 MiB and two passes, the minimum that OWASP's Password Storage Cheat Sheet
//! recommends. A hash takes tens of milliseconds, which slows offline attacks on stolen hashes, while online
//! guessing costs a node at most 38 MiB and two threads. A driver may reopen thousands of connections at once
//! with one password, so a verified password is cached as a fast hash under a per-process key, as in MySQL's
//! `caching_sha2_password`.
//!
//! Hashes from Cassandra are bcrypt. They are verified, but never created.

use crate::error::QueryError;
use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use dunlin_cql::limits::PASSWORD_BYTES_MAX;
use dunlin_types::ErrorCode;
use dunlin_types::runtime::{Runtime, blocking, timeout};
use dunlin_types::schema::role::{RoleDef, Secret};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of concurrent Argon2 computations.
const CONCURRENT_HASHES_MAX: usize = 2;
/// Maximum wait for a hashing permit.
const WAIT: Duration = Duration::from_secs(5);
/// Maximum number of roles in the cache of verified passwords.
const CACHED_ROLES_MAX: usize = 10_000;

/// Maximum cost of a bcrypt hash. Cassandra's default is 10, and each step doubles the work of every login attempt.
const BCRYPT_COST_MAX: u32 = 12;
/// Start of the hashes that [`Passwords::hash`] creates: the algorithm and its parameters.
const ARGON2_PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";

/// Password hasher and verifier with a cache of verified passwords.
pub struct Passwords {
    permits: Arc<Semaphore>,
    /// Random per-process key for the fast hashes in the cache of verified passwords.
    key: [u8; 32],
    /// Keyed hash of the last verified password, by role id.
    verified: Mutex<BTreeMap<u64, blake3::Hash>>,
}

impl Passwords {
    pub fn new(runtime: &dyn Runtime) -> Passwords {
        let random = [(); 4].map(|()| runtime.random().to_le_bytes()).concat();
        let key = random.try_into().expect("four u64 values are 32 bytes");
        Passwords {
            permits: Arc::new(Semaphore::new(CONCURRENT_HASHES_MAX)),
            key,
            verified: Mutex::default(),
        }
    }

    /// Hashes a new password with a random salt, for storage.
    ///
    /// # Errors
    ///
    /// Returns an error if no hashing permit is free in time or the node is stopping.
    pub async fn hash(&self, runtime: &dyn Runtime, password: Secret) -> Result<Secret, QueryError> {
        let salt = [runtime.random(), runtime.random()].map(u64::to_le_bytes).concat();
        self.work(runtime, move || hash(&password, &salt)).await
    }

    /// Checks `password` against the role's stored hash. Rejection takes equally long if the role does not
    /// exist or has no password.
    ///
    /// # Errors
    ///
    /// Returns an error if no hashing permit is free in time or the node is stopping.
    pub async fn verify(
        &self,
        runtime: &dyn Runtime,
        role: Option<&RoleDef>,
        password: Secret,
    ) -> Result<bool, QueryError> {
        // Checked before hashing, so that an unauthenticated client cannot make the node hash large inputs. Cassandra
        // stores the hash of an empty password, but lets nobody log in with it, and such a hash can be copied.
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.0.len()) {
            return Ok(false);
        }
        let Some((id, stored)) = role.and_then(|role| Some((role.id, role.password.clone()?))) else {
            // Hash anyway, so that timing does not reveal whether the role exists.
            return self.work(runtime, move || drop(hash(&password, &[0; 16]))).await.map(|()| false);
        };

        // Include the stored hash, so that changing the password invalidates the cache entry.
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        let fingerprint =
            hasher.update(stored.0.as_bytes()).update(&[0]).update(password.0.as_bytes()).finalize();
        let is_cached = || self.verified.lock().get(&id) == Some(&fingerprint);
        if is_cached() {
            return Ok(true);
        }

        let permit = self.acquire_permit(runtime).await?;
        // Check again: after a restart, many waiting connections present the same password.
        if is_cached() {
            return Ok(true);
        }
        let verify = move || matches_hash(&password, stored);
        let is_valid = compute(runtime, permit, verify).await?;

        // Only successes are cached, so that every new guess costs a full Argon2 computation.
        if is_valid {
            let mut known = self.verified.lock();
            if known.len() >= CACHED_ROLES_MAX {
                // No eviction order is needed: a lost entry costs only one more Argon2 computation.
                known.clear();
            }
            known.insert(id, fingerprint);
        }
        Ok(is_valid)
    }

    async fn work<T: Send + 'static>(
        &self,
        runtime: &dyn Runtime,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, QueryError> {
        let permit = self.acquire_permit(runtime).await?;
        compute(runtime, permit, work).await
    }

    async fn acquire_permit(&self, runtime: &dyn Runtime) -> Result<OwnedSemaphorePermit, QueryError> {
        match timeout(runtime, WAIT, Arc::clone(&self.permits).acquire_owned()).await {
            Some(Ok(permit)) => Ok(permit),
            _ => {
                let message = "too many concurrent password checks; retry later";
                Err(QueryError::overloaded(message, Duration::from_secs(1)))
            }
        }
    }
}

/// Runs `work` on a blocking thread. That thread holds the permit, because the work continues if the client disconnects.
async fn compute<T: Send + 'static>(
    runtime: &dyn Runtime,
    permit: OwnedSemaphorePermit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, QueryError> {
    let work = move || (work(), permit);
    blocking(runtime, work).await.map(|(result, _permit)| result).ok_or_else(QueryError::stopping)
}

/// Returns a hash that a client has supplied, if it can be verified with a bounded amount of work.
pub(crate) fn supported_hash(hash: Secret) -> Result<Secret, QueryError> {
    let is_supported = match hash.0.parse::<bcrypt::HashParts>() {
        Ok(parts) => (4..=BCRYPT_COST_MAX).contains(&parts.get_cost()),
        Err(_) => {
            hash.0.starts_with(ARGON2_PREFIX)
                && PasswordHash::new(&hash.0).is_ok_and(|parts| parts.hash.is_some())
        }
    };
    if is_supported {
        return Ok(hash);
    }
    let message = format!(
        "HASHED PASSWORD must be a bcrypt hash with a cost of 4 to {BCRYPT_COST_MAX}, such as '$2a$10$...', or a hash \
         from Dunlin's system_auth.roles"
    );
    Err(QueryError::not_applied(ErrorCode::Invalid, message))
}

/// Returns whether `stored` is a hash of `password`. Its cost is checked again, because it may be from a backup.
fn matches_hash(password: &Secret, stored: Secret) -> bool {
    supported_hash(stored).is_ok_and(|Secret(stored)| {
        if stored.starts_with(ARGON2_PREFIX) {
            Argon2::default().verify_password(password.0.as_bytes(), stored.as_str()).is_ok()
        } else {
            bcrypt::verify(&password.0, &stored).unwrap_or(false)
        }
    })
}

fn hash(password: &Secret, salt: &[u8]) -> Secret {
    let hash = Argon2::default().hash_password_with_salt(password.0.as_bytes(), salt);
    Secret(hash.expect("16 bytes of salt and a bounded password are within argon2's limits").to_string())
}
