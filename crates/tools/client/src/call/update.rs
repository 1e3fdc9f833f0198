//! The read, merge and write by which a client changes a key that may have siblings.

use super::get::{GetCall, GetResult};
use super::write::{KeyChange, WriteKeyCall, WriteReceipt};
use crate::dispatch::Dispatch;
use crate::error::ClientError;
use crate::row::CqlKey;
use crate::value::CqlValue;
use dunlin_cql::syntax::name::TableName;
use dunlin_types::Consistency;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// A call that replaces the values of a key with a function of them, created by [`crate::Client::update`].
#[derive(Debug, Clone)]
#[must_use = "an update does nothing until it is awaited"]
pub struct UpdateCall<'a, F> {
    read: GetCall<'a>,
    /// A deletion, until the merge has given a value.
    write: WriteKeyCall<'a>,
    merge: F,
}

impl<'a, F> UpdateCall<'a, F> {
    pub(crate) fn new(
        dispatch: &'a Arc<Dispatch>,
        table: &'a TableName,
        key: CqlKey,
        merge: F,
    ) -> UpdateCall<'a, F> {
        let read = GetCall::new(dispatch, table, key.clone());
        UpdateCall { read, write: WriteKeyCall::new(dispatch, table, key, KeyChange::Delete), merge }
    }

    /// Overrides the client's consistency level for both the read and the write.
    pub fn consistency(self, level: Consistency) -> UpdateCall<'a, F> {
        UpdateCall { read: self.read.consistency(level), write: self.write.consistency(level), ..self }
    }

    /// Counts only replicas for the consistency level, even in a keyspace with sloppy quorums.
    pub fn strict(self) -> UpdateCall<'a, F> {
        UpdateCall { read: self.read.strict(), write: self.write.strict(), ..self }
    }

    /// Sets the new value's time to live, as [`WriteKeyCall::ttl`] does. That of the old values is not kept.
    pub fn ttl(self, ttl: Duration) -> UpdateCall<'a, F> {
        UpdateCall { write: self.write.ttl(ttl), ..self }
    }

    /// Overrides the client's timeout. It applies to the read and to the write separately.
    pub fn timeout(self, timeout: Duration) -> UpdateCall<'a, F> {
        UpdateCall { read: self.read.timeout(timeout), write: self.write.timeout(timeout), ..self }
    }
}

impl<'a, F, V> IntoFuture for UpdateCall<'a, F>
where
    F: FnOnce(&GetResult) -> V + Send + 'a,
    V: Into<CqlValue>,
{
    type Output = Result<WriteReceipt, ClientError>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let UpdateCall { read, mut write, merge } = self;
        Box::pin(async move {
            let found = read.await?;
            let Some(context) = &found.context else {
                return Err(ClientError::NoSiblings { table: write.table.to_string() });
            };

            match merge(&found).into() {
                // A deletion accepts no TTL.
                CqlValue::Null => write.using.ttl_s = None,
                value => write.change = KeyChange::Value(value),
            }
            write.context(context).await
        })
    }
}
