//! Supervision of reads that filter or aggregate, and so may run for any length of time.

use crate::admission::AdmissionPermit;
use crate::connected::ConnectedClient;
use crate::error::QueryError;
use crate::services::ClientServices;
use dunlin_types::ErrorCode;
use std::convert::Infallible;
use std::time::Duration;

/// Time after which a read counts as long, and the interval at which it then checks whether to stop.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `read` until it ends, its client disconnects or the node stops serving.
///
/// A long read exchanges its admission permit for one of a separate pool. The adaptive limit may be low, and long
/// reads would otherwise take all of it from short statements.
pub(crate) async fn supervise<T>(
    services: &ClientServices,
    client: &ConnectedClient,
    permit: AdmissionPermit,
    read: impl Future<Output = Result<T, QueryError>> + Send,
) -> Result<T, QueryError> {
    tokio::select! {
        biased;
        Err(error) = hold_permit(services, client, permit) => Err(error),
        outcome = read => outcome,
    }
}

/// Holds the read's permit, and fails when the read must stop.
async fn hold_permit(
    services: &ClientServices,
    client: &ConnectedClient,
    permit: AdmissionPermit,
) -> Result<Infallible, QueryError> {
    let runtime = services.runtime();
    runtime.sleep(CHECK_INTERVAL).await;
    let _permit = services.long_reads.try_acquire().map_err(|_| {
        let message = "too many long-running filters and aggregates on this node; retry later";
        QueryError::overloaded(message, Duration::from_secs(1))
    })?;
    drop(permit);
    while !client.is_gone(runtime.mono()) {
        runtime.sleep(CHECK_INTERVAL).await;
        services.check_serving()?;
    }
    let message = "the read was cancelled, because the client closed its side of the connection: keep it open until the \
                   reply arrives";
    Err(QueryError::not_applied(ErrorCode::ReadTimeout, message))
}
