//! Writing of frames to streams, on the dialling and the accepting side. Frames for another data centre are
//! compressed in the batches in which they are sent anyway, so none waits for compression.

use super::compression::{PIECE_PLAIN_MAX, is_compressible};
use super::frame::{self, FrameBatch, ResponseStatus};
use super::stats::TransportCounters;
use super::traffic::PeerTraffic;
use crate::batch::Lane;
use bytes::Bytes;
use quinn::{SendStream, WriteError};

/// Maximum capacity that a write buffer retains between writes.
const BUFFER_KEPT_BYTES: usize = 1 << 20;
/// Minimum size of a batch that is compressed, in bytes. The headers of a piece would make a smaller one grow.
const COMPRESSED_BATCH_MIN: usize = 128;
/// Maximum size of a large message that is compressed, in bytes. The receiver decompresses it without yielding.
const COMPRESSED_BODY_MAX: usize = 8 << 20;

/// Sends the frames of `batch` on a lane's stream, and empties it.
pub(super) async fn write_batch(
    stream: &mut SendStream,
    traffic: &PeerTraffic,
    batch: &mut FrameBatch,
    counters: &TransportCounters,
) -> Result<(), WriteError> {
    TransportCounters::add(&counters.frames, std::mem::take(&mut batch.frames));
    TransportCounters::add(&counters.writes, 1);
    if traffic.is_remote() && batch.bytes.len() >= COMPRESSED_BATCH_MIN {
        write_compressed(stream, &batch.bytes).await?;
    } else {
        stream.write_all(&batch.bytes).await?;
    }
    batch.bytes.clear();
    // One burst must not hold its memory for the life of the connection.
    batch.bytes.shrink_to(BUFFER_KEPT_BYTES);
    Ok(())
}

/// Sends a response on a dedicated stream.
pub(super) async fn send_response(
    mut stream: SendStream,
    traffic: &PeerTraffic,
    lane: Lane,
    id: u64,
    status: ResponseStatus,
    body: Bytes,
) -> Result<(), WriteError> {
    let _ = stream.set_priority(traffic.next_priority(lane));
    let head = frame::response_head(id, status, body.len());
    write_only_frame(&mut stream, traffic, &head, body).await
}

/// Sends the only frame of a dedicated stream, and finishes the stream.
pub(super) async fn write_only_frame(
    stream: &mut SendStream,
    traffic: &PeerTraffic,
    head: &[u8],
    body: Bytes,
) -> Result<(), WriteError> {
    if traffic.is_remote() && body.len() <= COMPRESSED_BODY_MAX && is_compressible(&body) {
        write_compressed(stream, head).await?;
        write_compressed(stream, &body).await?;
    } else {
        stream.write_all(head).await?;
        stream.write_chunk(body).await?;
    }
    stream.finish().map_err(WriteError::from)
}

async fn write_compressed(stream: &mut SendStream, plain: &[u8]) -> Result<(), WriteError> {
    for (index, part) in plain.chunks(PIECE_PLAIN_MAX).enumerate() {
        if index > 0 {
            tokio::task::yield_now().await;
        }
        stream.write_all(&frame::piece(part)).await?;
    }
    Ok(())
}
