//! The input buffer of a native connection: unwraps segments, splits frames, and charges large ones to the memory
//! budget for partly received requests.

use crate::receive_budget::{ReceiveBudget, ReceiveShare};
use bytes::{Buf, BytesMut};
use dunlin_native::frame::{self, HEADER_BYTES};
use dunlin_native::segment::SegmentFormat;
use dunlin_native::{FrameFormat, NativeFrame, NativeFrameError};
use std::sync::Arc;
use std::task::Context;

/// Initial read size. It doubles, up to `READ_BYTES_MAX`, while reads fill the buffer.
const READ_BYTES_MIN: usize = 1 << 10;
const READ_BYTES_MAX: usize = 32 << 10;
/// Bytes of a frame that a connection may buffer without drawing on its port's memory budget for partly
/// received requests. An incomplete segment, of at most 128 KiB, is not charged either: until its checksum has
/// arrived, its requests are unknown and could not be rejected one by one.
const FREE_BYTES: usize = 64 << 10;

/// Input buffer of a native connection, split into frames. Memory is allocated only for bytes received, never
/// for the length that a header declares.
pub(super) struct NativeInput {
    /// Frames, of which the last may be incomplete.
    buffer: BytesMut,
    /// The format of the connection's segments, and those that are not unwrapped yet; `None` without segments.
    segments: Option<(SegmentFormat, BytesMut)>,
    read_bytes: usize,
    receiving: Arc<ReceiveBudget>,
    /// This connection's share of the memory budget for partly received requests; present while a large frame
    /// is buffered.
    share: Option<ReceiveShare>,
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
            receiving,
            share: None,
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
            self.read_bytes = READ_BYTES_MAX.min(self.read_bytes * 2);
        }
        if let Some(share) = &self.share {
            share.mark_active();
        }
    }

    /// Returns whether the memory of a partly received frame was reclaimed; see [`ReceiveShare::poll_evicted`].
    pub fn poll_evicted(&self, context: &Context<'_>) -> bool {
        self.share.as_ref().is_some_and(|share| share.poll_evicted(context))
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
            if !segments.take(bytes, &mut self.buffer)? {
                return Ok(None);
            }
        }
    }

    fn take_frame(
        &mut self,
        format: &mut FrameFormat,
        bytes_max: usize,
    ) -> Result<Option<NativeInputItem>, NativeFrameError> {
        let skipped = self.skipping.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skipping -= skipped;

        if let Some(frame) = frame::take(&mut self.buffer, format, bytes_max)? {
            if self.share.take().is_some() {
                // Copy the remaining bytes, so that they do not keep the large frame's allocation alive.
                self.buffer = BytesMut::from(&self.buffer[..]);
            }
            return Ok(Some(NativeInputItem::Frame(frame)));
        }

        let held = self.buffer.len();
        let Some(&[_, _, high, low, _, length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        if held <= FREE_BYTES || self.share.get_or_insert_with(|| self.receiving.share()).grow(held) {
            return Ok(None);
        }

        debug_assert_eq!(self.skipping, 0, "a header is read only after the rejected frame has been skipped");
        // The header gives the frame's length, so the rest can be skipped and the connection stays usable.
        self.skipping = HEADER_BYTES + u32::from_be_bytes(length) as usize - held;
        (self.buffer, self.share) = (BytesMut::new(), None);
        Ok(Some(NativeInputItem::OutOfMemory(i16::from_be_bytes([high, low]))))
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
        while let Some(item) = input.take(&mut format, bytes_max).transpose() {
            match item {
                Ok(NativeInputItem::Frame(frame)) => frames.push(frame),
                Ok(NativeInputItem::OutOfMemory(_)) => {}
                Err(error) => return (frames, Some(error)),
            }
        }
        input.shrink();
    }
    (frames, None)
}
