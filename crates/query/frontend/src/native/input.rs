//! The input buffer of a native connection: unwraps segments, splits frames, and charges large ones to the memory
//! budget for partly received requests.

use crate::codec::InputRoom;
use crate::receive_budget::{ReceiveBudget, ReceiveShare};
use bytes::{Buf, BytesMut};
use dunlin_native::frame::{self, HEADER_BYTES};
use dunlin_native::segment::{PAYLOAD_BYTES_MAX, SegmentFormat};
use dunlin_native::{FrameFormat, NativeFrame, NativeFrameError};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Initial read size. It doubles, up to `READ_BYTES_MAX`, while reads fill the buffer.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
/// Upper bound on the size of a segment.
const SEGMENT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + 64;

/// Input buffer of a native connection, split into frames. Memory is allocated only for bytes received, never
/// for the length that a header declares.
pub(super) struct NativeInput {
    /// Frames, of which the last may be incomplete.
    buffer: BytesMut,
    /// The format of the connection's segments, and those that are not unwrapped yet; `None` without segments.
    segments: Option<(SegmentFormat, BytesMut)>,
    read_bytes: usize,
    /// This connection's share of the memory budget for partly received requests.
    share: ReceiveShare,
    /// The share of the frame that was taken last, until that is planned.
    taken: Option<ReceiveShare>,
    /// Whether unwrapping has stopped for lack of memory.
    is_paused: bool,
    /// Stream id of a frame that has just been rejected.
    rejected: Option<i16>,
    /// Remaining bytes of a rejected frame, to be discarded as they arrive.
    skipping: usize,
}

/// The next item in a native connection's input.
pub(super) enum NativeInputItem {
    Frame(NativeFrame),
    /// A large frame was skipped because the memory for receiving requests is exhausted; holds its stream id.
    OutOfMemory(i16),
}

impl NativeInput {
    pub fn new(receiving: Arc<ReceiveBudget>) -> NativeInput {
        NativeInput {
            buffer: BytesMut::new(),
            segments: None,
            read_bytes: READ_BYTES_MIN,
            share: ReceiveShare::new(receiving),
            taken: None,
            is_paused: false,
            rejected: None,
            skipping: 0,
        }
    }

    /// Returns whether the input consists of segments.
    pub fn has_segments(&self) -> bool {
        self.segments.is_some()
    }

    /// Treats all further input as segments, including what is already buffered.
    pub fn use_segments(&mut self, format: SegmentFormat) {
        self.segments = Some((format, std::mem::take(&mut self.buffer)));
    }

    /// Returns whether no partial frame or segment is buffered or being skipped.
    pub fn is_empty(&self) -> bool {
        let is_between_segments = self.segments.as_ref().is_none_or(|(_, bytes)| bytes.is_empty());
        self.buffer.is_empty() && self.skipping == 0 && is_between_segments
    }

    /// Returns the buffer that receives the bytes of the stream.
    fn received(&mut self) -> &mut BytesMut {
        self.segments.as_mut().map_or(&mut self.buffer, |(_, bytes)| bytes)
    }

    /// Returns the buffer with spare capacity to read into. After reading, call [`NativeInput::on_read`].
    pub fn read_buffer(&mut self) -> &mut BytesMut {
        let read_bytes = self.read_bytes;
        let buffer = self.received();
        if buffer.capacity() - buffer.len() < read_bytes / 2 {
            buffer.reserve(read_bytes);
        }
        buffer
    }

    /// Updates the input state after the caller has read bytes into the buffer.
    pub fn on_read(&mut self) {
        let buffer = self.received();
        if buffer.len() == buffer.capacity() {
            self.read_bytes = READ_BYTES_MAX.min(self.share.budget.free_bytes / 2).min(self.read_bytes * 2);
        }
        self.share.keep();
    }

    fn held(&self) -> usize {
        self.buffer.len() + self.segments.as_ref().map_or(0, |(_, bytes)| bytes.len())
    }

    /// Reserves the memory of the buffered input. If there is none, skips the partly received frame.
    pub fn room(&mut self, context: &mut Context<'_>) -> InputRoom {
        let header = self.buffer.first_chunk::<HEADER_BYTES>().map(|&[_, _, high, low, _, length @ ..]| {
            (i16::from_be_bytes([high, low]), HEADER_BYTES + u32::from_be_bytes(length) as usize)
        });
        let total =
            header.map_or(0, |(_, bytes)| bytes) + if self.has_segments() { SEGMENT_BYTES_MAX } else { 0 };
        let held = self.held();
        match (self.share.poll_room(context, held, Some(total)), header) {
            (Poll::Pending, _) => InputRoom::Awaited,
            (Poll::Ready(true), _) if std::mem::take(&mut self.is_paused) => {
                self.share.keep();
                InputRoom::Changed
            }
            (Poll::Ready(true), _) => InputRoom::Free,
            (Poll::Ready(false), Some((stream, bytes))) => {
                debug_assert_eq!(
                    self.skipping, 0,
                    "a header is read only after the rejected frame has been skipped"
                );
                // The header gives the frame's length, so the rest can be skipped and the connection stays usable.
                self.skipping = bytes - self.buffer.len();
                (self.buffer, self.rejected) = (BytesMut::new(), Some(stream));
                InputRoom::Changed
            }
            // Until the checksum of a segment has arrived, its requests are unknown and cannot be rejected one by one.
            (Poll::Ready(false), None) => InputRoom::Exhausted,
        }
    }

    /// Releases the memory of the frame that was taken last.
    pub fn release_taken(&mut self) {
        self.taken = None;
    }

    /// Returns the next frame, or `None` if it is incomplete. A segment is unwrapped only when the frames before it
    /// have been taken, so compressed input never expands by more than one segment at a time.
    ///
    /// # Errors
    ///
    /// Fails if a segment is corrupt, or the frame header is invalid or declares a body longer than `bytes_max`.
    pub fn take(
        &mut self,
        format: &mut FrameFormat,
        bytes_max: usize,
    ) -> Result<Option<NativeInputItem>, NativeFrameError> {
        loop {
            if let Some(item) = self.take_frame(format, bytes_max)? {
                return Ok(Some(item));
            }
            let Some((segments, bytes)) = &mut self.segments else { return Ok(None) };
            self.is_paused = !self.share.covers(self.buffer.len());
            if self.is_paused || !segments.take(bytes, &mut self.buffer)? {
                return Ok(None);
            }
        }
    }

    fn take_frame(
        &mut self,
        format: &mut FrameFormat,
        bytes_max: usize,
    ) -> Result<Option<NativeInputItem>, NativeFrameError> {
        if let Some(stream) = self.rejected.take() {
            return Ok(Some(NativeInputItem::OutOfMemory(stream)));
        }
        let skipped = self.skipping.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipping -= skipped;

        let frame = frame::take(&mut self.buffer, format, bytes_max)?;
        if self.share.is_used() && self.held() <= self.share.budget.free_bytes {
            // Copy the remaining bytes, so that they do not keep the large allocations alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
            if let Some((_, bytes)) = &mut self.segments {
                *bytes = BytesMut::from(&bytes[..]);
            }
            let next = ReceiveShare::new(Arc::clone(&self.share.budget));
            self.taken = Some(std::mem::replace(&mut self.share, next));
        }
        Ok(frame.map(NativeInputItem::Frame))
    }

    /// Frees memory that an idle connection does not need.
    pub fn shrink(&mut self) {
        if self.is_empty() {
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
            *self.received() = BytesMut::new();
        }
    }
}

/// Fuzzing entry point: returns the frames of a connection whose segments arrive in these reads, and the error that ends
/// it. Frames for which the budget has no memory are left out.
#[cfg(feature = "testing")]
pub fn frames_in_segments<'a>(
    receiving: Arc<ReceiveBudget>,
    segments: SegmentFormat,
    reads: impl Iterator<Item = &'a [u8]>,
    bytes_max: usize,
) -> (Vec<NativeFrame>, Option<NativeFrameError>) {
    let mut input = NativeInput::new(receiving);
    let mut format = FrameFormat::default();
    let mut frames = Vec::new();
    input.use_segments(segments);
    for bytes in reads {
        input.read_buffer().extend_from_slice(bytes);
        input.on_read();
        loop {
            match input.take(&mut format, bytes_max) {
                Ok(Some(NativeInputItem::Frame(frame))) => frames.push(frame),
                Ok(Some(NativeInputItem::OutOfMemory(_))) => {}
                Ok(None)
                    if input.room(&mut Context::from_waker(std::task::Waker::noop()))
                        == InputRoom::Changed => {}
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
        input.shrink();
    }
    (frames, None)
}
