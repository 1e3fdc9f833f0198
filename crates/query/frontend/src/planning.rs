//! Steps of planning that the protocols share.

use dunlin_planner::{Meter, Operation};
use dunlin_query::{ClientServices, QueryError, RequestBudget};
use std::sync::Arc;
use uuid::Uuid;

/// Plans a large request of `bytes` as [`RequestBudget::of_large`] does. `plan` is given `text`, for whose syntax tree
/// memory is reserved first.
pub(crate) async fn plan_large(
    services: &Arc<ClientServices>,
    text: &str,
    bytes: usize,
    plan: impl Fn(&str, &Meter<'_>) -> Result<Operation, QueryError> + Send + Sync + 'static,
) -> Result<(Box<Operation>, RequestBudget), QueryError> {
    let text = text.to_owned();
    RequestBudget::of_large(services, bytes, move |services, budget| {
        let operation = budget.plan_large(services, [text.as_str()], |meter| plan(&text, meter))?;
        budget.release_tree(services, &operation)?;
        Ok(Box::new(operation))
    })
    .await
}

/// Derives a request id from a hash.
pub(crate) fn hashed_id(hash: blake3::Hash) -> Uuid {
    let bytes = hash.as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes");
    uuid::Builder::from_custom_bytes(*bytes).into_uuid()
}
