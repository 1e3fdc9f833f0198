//! Responses, whose bodies are charged to the node's budget for unsent responses.

use crate::output::{ALLOWANCE_BYTES, UNSENT_BUDGET_EXHAUSTED};
use bytes::Bytes;
use dunlin_query::limits::budget::BudgetReservation;
use dunlin_query::{ClientServices, QueryError};
use dunlin_types::ErrorCode;
use futures::stream::BoxStream;
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Response, StatusCode};
use std::convert::Infallible;
use std::time::Duration;

pub(super) const CONTEXT: HeaderName = HeaderName::from_static("dunlin-context");
pub(super) const TTL: HeaderName = HeaderName::from_static("dunlin-ttl");
pub(super) const FALLBACKS: HeaderName = HeaderName::from_static("dunlin-fallbacks");
pub(super) const WARNING: HeaderName = HeaderName::from_static("dunlin-warning");

pub(super) const JSON: &str = "application/json";
pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// A response with a complete body, or with a stream of events.
pub(super) type HttpResponse =
    Response<Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>>;

/// Returns a response without a body.
pub(super) fn empty(status: StatusCode) -> HttpResponse {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = status;
    response
}

/// Returns a response with a complete body.
pub(super) fn full(status: StatusCode, media_type: &'static str, body: Bytes) -> HttpResponse {
    let mut response = empty(status).map(|_| Either::Left(Full::new(body)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Adds a header, and escapes its text if that has control characters.
pub(super) fn add_header(response: &mut HttpResponse, name: HeaderName, text: &str) {
    let value = HeaderValue::from_str(text).or_else(|_| text.escape_default().to_string().try_into());
    response.headers_mut().append(name, value.expect("escaped text is printable ASCII"));
}

/// The body of a response to a read. Its memory stays reserved until it has been sent.
pub(super) struct BodyBuffer {
    bytes: Vec<u8>,
    bytes_max: usize,
    reservation: BudgetReservation,
}

impl BodyBuffer {
    pub fn new(services: &ClientServices) -> BodyBuffer {
        BodyBuffer {
            bytes: Vec::new(),
            // As JSON, a blob takes twice its size.
            bytes_max: services.settings.unsent_bytes.min(2 * services.settings.unpaged_bytes),
            reservation: BudgetReservation::empty(&services.unsent_budget),
        }
    }

    /// Appends bytes. Fails if the response becomes too large, or the node has no memory for it.
    pub fn push(&mut self, bytes: impl AsRef<[u8]>) -> Result<(), QueryError> {
        let total = self.bytes.len() + bytes.as_ref().len();
        if total > self.bytes_max {
            let message = format!("the response exceeds {} bytes: read fewer keys at once", self.bytes_max);
            return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
        }
        if total > ALLOWANCE_BYTES && !self.reservation.resize(total - ALLOWANCE_BYTES) {
            return Err(QueryError::overloaded(UNSENT_BUDGET_EXHAUSTED, Duration::from_secs(1)));
        }
        self.bytes.extend_from_slice(bytes.as_ref());
        Ok(())
    }

    /// Appends what `write` makes of each item, with commas between them.
    pub fn push_list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut BodyBuffer, T) -> Result<(), QueryError>,
    ) -> Result<(), QueryError> {
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.push(",")?;
            }
            write(self, item)?;
        }
        Ok(())
    }

    pub fn finish(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
