//! Steps of planning that the protocols share.

use dunlin_cql::{Meter, Operation};
use dunlin_query::{ClientServices, QueryError, RequestBudget};
use dunlin_types::runtime::blocking;
use std::sync::Arc;
use uuid::Uuid;

/// Plans a request of `bytes` on another thread, so that the worker's other connections go on (invariant E1). `plan`
/// is given `text`, for whose syntax tree memory is reserved first.
pub(crate) async fn plan_large(
    services: &Arc<ClientServices>,
    text: &str,
    bytes: usize,
    plan: impl FnOnce(&str, &Meter<'_>) -> Result<Operation, QueryError> + Send + 'static,
) -> Result<(Box<Operation>, RequestBudget), QueryError> {
    let mut budget = RequestBudget::of_large(services, bytes)?;
    let text = text.to_owned();
    let runtime = services.runtime();
    let services = Arc::clone(services);

    let work = move || {
        let operation = budget.plan_large(&services, [text.as_str()], |meter| plan(&text, meter))?;
        budget.release_tree(&services, &operation);
        Ok((Box::new(operation), budget))
    };
    blocking(&**runtime, work).await.ok_or_else(QueryError::stopping)?
}

/// Derives a request id from a hash.
pub(crate) fn hashed_id(hash: blake3::Hash) -> Uuid {
    let bytes = hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes");
    uuid::Builder::from_custom_bytes(*bytes).into_uuid()
}
