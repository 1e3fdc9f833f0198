//! Responses, whose bodies are charged to the node's budget for unsent responses.

use crate::output::UNSENT_BUDGET_EXHAUSTED;
use bytes::Bytes;
use dunlin_planner::expression::{JsonOutput, JsonString};
use dunlin_query::limits::budget::BudgetReservation;
use dunlin_query::{ClientServices, QueryError};
use dunlin_types::ErrorCode;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

pub(super) const CONTEXT: HeaderName = HeaderName::from_static("dunlin-context");
pub(super) const TTL: HeaderName = HeaderName::from_static("dunlin-ttl");
pub(super) const FENCING_TOKEN: HeaderName = HeaderName::from_static("dunlin-fencing-token");
pub(super) const FALLBACKS: HeaderName = HeaderName::from_static("dunlin-fallbacks");
pub(super) const WARNING: HeaderName = HeaderName::from_static("dunlin-warning");

pub(super) const JSON: &str = "application/json";
pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const TEXT: &str = "text/plain; charset=utf-8";
pub(super) const EVENT_STREAM: &str = "text/event-stream";

/// Number of headers of the response to a read.
const USUAL_HEADERS: usize = 10;
/// Memory for the parts of long strings that wait in hyper's buffer.
const PARTS_BYTES: usize = 16 * JsonString::PART_BYTES;

/// A response with a complete body, or with one that is produced as it is sent.
pub(super) type HttpResponse =
    Response<Either<Full<Bytes>, StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>>>;

/// Returns a response without a body.
pub(super) fn empty(status: StatusCode) -> HttpResponse {
    let mut response = Response::new(Either::Left(Full::default()));
    *response.status_mut() = status;
    *response.headers_mut() = HeaderMap::with_capacity(USUAL_HEADERS);
    response
}

/// Returns a response with a complete body.
pub(super) fn full(status: StatusCode, media_type: &'static str, body: Bytes) -> HttpResponse {
    let mut response = empty(status).map(|_| Either::Left(Full::new(body)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Returns a response whose body is produced as it is sent.
pub(super) fn streamed(
    status: StatusCode,
    media_type: &'static str,
    body: BoxStream<'static, Bytes>,
) -> HttpResponse {
    let frames = body.map(Frame::data).map(Ok).boxed();
    full(status, media_type, Bytes::new()).map(|_| Either::Right(StreamBody::new(frames)))
}

/// Adds a header, and escapes its text if that has control characters.
pub(super) fn add_header(response: &mut HttpResponse, name: HeaderName, text: &str) {
    let value = HeaderValue::from_str(text).or_else(|_| text.escape_default().to_string().try_into());
    response.headers_mut().append(name, value.expect("escaped text is printable ASCII"));
}

/// The body of a response to a read. Its memory stays reserved until it has been sent. Long texts and blobs become JSON
/// only then, so that a value needs no more memory than its own size.
pub(super) struct BodyBuffer {
    bytes: Vec<u8>,
    /// The long strings, each with its position in `bytes`.
    strings: Vec<(usize, JsonString)>,
    /// Memory of both.
    held: usize,
    free_bytes: usize,
    bytes_max: usize,
    reservation: BudgetReservation,
}

impl BodyBuffer {
    pub fn new(services: &ClientServices) -> BodyBuffer {
        BodyBuffer {
            bytes: Vec::new(),
            strings: Vec::new(),
            held: 0,
            free_bytes: services.settings.connection_bytes,
            // As JSON, a short blob takes twice its size.
            bytes_max: services.settings.unsent_bytes.min(2 * services.settings.unpaged_bytes),
            reservation: BudgetReservation::empty(&services.unsent_budget),
        }
    }

    /// Appends bytes. Fails if the response becomes too large, or the node has no memory for it.
    pub fn push(&mut self, bytes: impl AsRef<[u8]>) -> Result<(), QueryError> {
        self.hold(bytes.as_ref().len())?;
        self.bytes.extend_from_slice(bytes.as_ref());
        Ok(())
    }

    /// Appends another body, and fails like [`BodyBuffer::push`].
    pub fn append(&mut self, other: BodyBuffer) -> Result<(), QueryError> {
        let BodyBuffer { bytes, strings, reservation, .. } = other;
        drop(reservation);
        for (at, string) in strings {
            self.insert_string(self.bytes.len() + at, string)?;
        }
        self.push(bytes)
    }

    fn insert_string(&mut self, at: usize, string: JsonString) -> Result<(), QueryError> {
        self.hold(string.value_bytes() + if self.strings.is_empty() { parts_bytes(&string) } else { 0 })?;
        self.strings.push((at, string));
        Ok(())
    }

    fn hold(&mut self, bytes: usize) -> Result<(), QueryError> {
        let total = self.held + bytes;
        if total > self.bytes_max {
            let message = format!(
                "the response needs more than {} bytes of memory: read fewer keys at once",
                self.bytes_max
            );
            return Err(QueryError::not_applied(ErrorCode::TooLarge, message));
        }
        if total > self.free_bytes && !self.reservation.resize(total - self.free_bytes) {
            return Err(QueryError::overloaded(UNSENT_BUDGET_EXHAUSTED, Duration::from_secs(1)));
        }
        self.held = total;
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

    pub fn into_response(self, status: StatusCode, media_type: &'static str) -> HttpResponse {
        if self.strings.is_empty() {
            return full(status, media_type, Bytes::from_owner(self));
        }
        streamed(status, media_type, self.into_stream())
    }

    /// Returns a response whose body is `value`, without copying it. Fails like [`BodyBuffer::push`].
    pub fn respond_with(
        mut self,
        status: StatusCode,
        media_type: &'static str,
        value: Bytes,
    ) -> Result<HttpResponse, QueryError> {
        self.hold(value.len())?;
        let is_reserved = self.held > self.free_bytes;
        let body = if is_reserved { Bytes::from_owner(ReservedValue { value, _body: self }) } else { value };
        Ok(full(status, media_type, body))
    }

    fn into_stream(mut self) -> BoxStream<'static, Bytes> {
        let strings = std::mem::take(&mut self.strings);
        parts_of(Bytes::from_owner(self), strings)
    }

    /// Returns a body that is sent to several clients in parts. The body has the memory for the parts of one client, so
    /// each further one brings an empty buffer, `own`. Fails like [`BodyBuffer::push`].
    pub fn share(
        self: &Arc<Self>,
        mut own: Option<BodyBuffer>,
    ) -> Result<BoxStream<'static, Bytes>, QueryError> {
        if let (Some(own), Some((_, first))) = (&mut own, self.strings.first()) {
            own.hold(parts_bytes(first))?;
        }
        let body = SharedBody { body: Arc::clone(self), _own: own };
        Ok(parts_of(Bytes::from_owner(body), self.strings.clone()))
    }
}

/// Returns the memory for the parts of a body whose first long string is this.
fn parts_bytes(first: &JsonString) -> usize {
    PARTS_BYTES.min(6 * first.value_bytes())
}

/// Returns `bytes` with `strings` at their positions, in parts of which none is empty.
fn parts_of(bytes: Bytes, strings: Vec<(usize, JsonString)>) -> BoxStream<'static, Bytes> {
    let last = bytes.slice(strings.last().map_or(0, |(at, _)| *at)..);
    let mut start = 0;
    let parts = strings.into_iter().flat_map(move |(at, string)| {
        let before = bytes.slice(std::mem::replace(&mut start, at)..at);
        std::iter::once(before).chain(string.map(Bytes::from))
    });
    stream::iter(parts.chain([last]).filter(|part| !part.is_empty())).boxed()
}

/// A value that is being sent, and the buffer that has reserved its memory.
struct ReservedValue {
    value: Bytes,
    _body: BodyBuffer,
}

impl AsRef<[u8]> for ReservedValue {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// One client's hold on a shared body, and on the memory of its own parts.
struct SharedBody {
    body: Arc<BodyBuffer>,
    _own: Option<BodyBuffer>,
}

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body.bytes
    }
}

impl JsonOutput for BodyBuffer {
    type Error = QueryError;

    fn put(&mut self, json: &str) -> Result<(), QueryError> {
        self.push(json)
    }

    fn put_string(&mut self, string: JsonString) -> Result<(), QueryError> {
        self.insert_string(self.bytes.len(), string)
    }
}

impl AsRef<[u8]> for BodyBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
