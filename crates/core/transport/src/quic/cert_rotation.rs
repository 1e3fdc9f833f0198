//! Certificate checks on established connections, which may outlive their original certificates by months.
//!
//! Each side closes the connection once it would no longer accept the peer's certificate. The dialling side
//! opens a replacement before that, so new certificates take effect without interrupting calls.

use super::dial::{Cause, ConnectionFailure, chain};
use super::endpoint::jittered;
use super::state::TransportShared;
use crate::tls::{PeerRole, TlsIdentity};
use quinn::{Connection, VarInt};
use rustls_pki_types::UnixTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Maximum interval between certificate checks. Jitter shortens it by up to half, so that peers do not all
/// redial at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Period before a peer's certificate expires during which the peer is redialled to pick up a renewed one:
/// every `RENEW_EVERY`, and more often as expiry approaches.
const LAST_DAY: Duration = Duration::from_secs(24 * 3600);
const RENEW_EVERY: Duration = Duration::from_secs(600);
/// QUIC close code for a connection whose peer's certificate is no longer accepted.
const REJECTED: u32 = 3;

/// Closes the connection once the peer's certificate has expired or its CA is no longer in the identity
/// returned by `trusted`.
pub(super) async fn close_when_untrusted(
    connection: &Connection,
    peer: PeerRole,
    trusted: impl Fn() -> Arc<TlsIdentity>,
) -> ConnectionFailure {
    let chain = chain(connection);
    let mut last_verified_with: Option<Arc<TlsIdentity>> = None;
    loop {
        let tls = trusted();
        let now = UnixTime::now();
        let remaining = TlsIdentity::remaining_validity(&chain, now);
        // Signature verification is expensive, so repeat it only if the certificate has expired or the
        // trusted CAs were reloaded.
        let already_verified =
            last_verified_with.replace(tls.clone()).is_some_and(|last| Arc::ptr_eq(&last, &tls));
        if (remaining.is_zero() || !already_verified)
            && let Err(reason) = tls.verify_peer(peer, &chain, now)
        {
            close_untrusted(connection, &reason);
            return ConnectionFailure { cause: Cause::TheirCertificate, reason };
        }

        // A certificate is still valid during its last second, so wake up one second later.
        sleep_until(Instant::now() + remaining.saturating_add(Duration::from_secs(1)).min(CHECK_INTERVAL))
            .await;
    }
}

/// Closes a connection whose peer is no longer trusted.
pub(super) fn close_untrusted(connection: &Connection, reason: &str) {
    connection.close(VarInt::from_u32(REJECTED), reason.as_bytes());
}

/// Waits until a connection that was dialled with `tls` should be replaced, because this node's identity was
/// reloaded or the peer's certificate is about to expire.
pub(super) async fn wait_until_outdated(
    shared: &TransportShared,
    connection: &Connection,
    tls: &Arc<TlsIdentity>,
) {
    let chain = chain(connection);
    let since = Instant::now();
    loop {
        sleep_until(Instant::now() + jittered(CHECK_INTERVAL)).await;
        if !Arc::ptr_eq(&shared.tls.lock(), tls) {
            return;
        }
        let remaining = TlsIdentity::remaining_validity(&chain, UnixTime::now());
        if remaining < LAST_DAY && since.elapsed() >= RENEW_EVERY.min(remaining / 2) {
            return;
        }
    }
}
