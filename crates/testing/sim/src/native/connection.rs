//! In-memory client connections. Concurrent statements to a worker share one connection, and the last of
//! them closes it.

use super::response::DriverResponse;
use bytes::{Buf, BytesMut};
use dunlin_cql::CqlReply;
use dunlin_cql::text::reply::ReplyReader;
use dunlin_frontend::native::NativeServices;
use dunlin_frontend::receive_budget::ReceiveBudget;
use dunlin_frontend::{native, text};
use dunlin_native::FrameCompression;
use dunlin_native::frame::{self, FrameFormat, HEADER_BYTES, ProtocolVersion};
use dunlin_native::request::opcode;
use dunlin_native::segment::{SegmentEncoder, SegmentFormat};
use dunlin_native::wire::{put_bytes, put_string};
use dunlin_node::{Node, Worker};
use dunlin_query::ClientServices;
use dunlin_testkit::executor::{MachineId, SimWorld};
use dunlin_types::ErrorCode;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{OnceCell, mpsc, oneshot};

/// Role that simulated drivers log in as when authentication is enabled.
pub const ROLE: &str = "app";
/// Password of the driver role and of the superuser.
pub const PASSWORD: &str = "simulated-password";
/// Pipe capacities in bytes, chosen at random so that frames arrive both fragmented and coalesced.
const PIPE_BYTES: [usize; 3] = [61, 1400, 64 << 10];

/// Flags, opcode and body of a native protocol request frame.
type DriverFrame = (u8, u8, Vec<u8>);
type DriverCall = (DriverFrame, oneshot::Sender<DriverResponse>);

/// In-memory client ports of one worker of a node.
pub struct SimClientPort {
    /// Index of the worker.
    pub worker: usize,
    services: Arc<ClientServices>,
    native: Arc<NativeServices>,
    receiving: Arc<ReceiveBudget>,
    open: Mutex<Weak<DriverConnection>>,
}

/// Driver side of a native protocol connection.
pub(super) struct DriverConnection {
    requests: mpsc::Sender<DriverCall>,
    pub version: ProtocolVersion,
    compresses: bool,
    handshake: OnceCell<Result<(), CqlReply>>,
}

impl SimClientPort {
    /// Creates the client ports of each worker of a newly started node.
    pub fn for_workers(node: &Node) -> Arc<[Arc<SimClientPort>]> {
        let (main, native) = (&node.main().clients, Arc::<NativeServices>::default());
        let receiving = ReceiveBudget::of_port(main);
        let create = |(worker, Worker { clients, .. }): (usize, &Worker)| {
            let (services, native, receiving) = (clients.clone(), native.clone(), receiving.clone());
            Arc::new(SimClientPort { worker, services, native, receiving, open: Mutex::default() })
        };
        node.workers.iter().enumerate().map(create).collect()
    }

    /// Returns the shared connection, opening it and logging in if necessary. Fails with the error reply if
    /// the node currently rejects logins.
    pub(super) async fn connect(
        &self,
        world: &SimWorld,
        host: MachineId,
    ) -> Result<Arc<DriverConnection>, CqlReply> {
        let open = self.open.lock().upgrade();
        let link = open
            .inspect(|_| world.trace_event("native: connection shared", &[]))
            .unwrap_or_else(|| self.open(world, host));
        let logs_in = self.services.superuser.get().is_some();
        link.handshake.get_or_init(|| link.perform_handshake(world, logs_in)).await.clone()?;
        Ok(link)
    }

    /// Sends statements in a single write on a new text protocol connection, and returns their replies.
    pub async fn pipeline_text(&self, statements: &[String]) -> Vec<CqlReply> {
        let (mut ours, theirs) = tokio::io::duplex(64 << 10);
        let client = async {
            ours.write_all(statements.concat().as_bytes()).await?;
            ours.shutdown().await?;
            let mut reader = ReplyReader::new(usize::MAX);
            while ours.read_buf(reader.buffer_mut()).await? > 0 {}
            let replies =
                std::iter::from_fn(|| reader.take_reply().expect("the node must send well-formed replies"));
            Ok::<_, std::io::Error>(replies.collect())
        };
        let server = text::connection::serve_in_memory(theirs, self.services.clone(), self.receiving.clone());
        futures::future::try_join(client, server)
            .await
            .expect("the in-memory text connection must not fail")
            .0
    }

    fn open(&self, world: &SimWorld, host: MachineId) -> Arc<DriverConnection> {
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES[world.random(host) as usize % PIPE_BYTES.len()]);
        let choice = world.random(host);
        let compresses = choice.is_multiple_of(2);
        let version = if (choice / 2).is_multiple_of(2) { ProtocolVersion::V5 } else { ProtocolVersion::V4 };
        let compression = compresses.then_some(FrameCompression::Lz4);
        let format = FrameFormat { negotiated: Some(version), compression };
        let (requests, receiver) = mpsc::channel(64);
        let connection = native::connection::serve_in_memory(
            theirs,
            self.services.clone(),
            self.native.clone(),
            self.receiving.clone(),
        );
        let served = async move { connection.await.expect("the in-memory native connection must not fail") };
        let runtime = self.services.runtime();
        drop(runtime.spawn("native connection", Box::pin(served)));
        drop(runtime.spawn("native driver", Box::pin(multiplex(ours, receiver, format))));
        let link = Arc::new(DriverConnection { requests, version, compresses, handshake: OnceCell::new() });
        *self.open.lock() = Arc::downgrade(&link);
        link
    }
}

impl DriverConnection {
    pub async fn request(&self, message: DriverFrame) -> DriverResponse {
        let (sender, receiver) = oneshot::channel();
        _ = self.requests.send((message, sender)).await;
        // The sender is dropped only when the process is ending, which cancels this task too.
        match receiver.await {
            Ok(response) => response,
            Err(_) => std::future::pending().await,
        }
    }

    async fn perform_handshake(&self, world: &SimWorld, logs_in: bool) -> Result<(), CqlReply> {
        let mut options = vec![0, self.compresses.into()];
        if self.compresses {
            put_string(&mut options, "COMPRESSION");
            put_string(&mut options, "lz4");
        }
        let response = match self.request((0, opcode::STARTUP, options)).await {
            DriverResponse::Reply(rejected) if logs_in => return Err(rejected),
            response => response,
        };
        assert_eq!(response, if logs_in { DriverResponse::Authenticate } else { DriverResponse::Ready });
        if logs_in {
            let mut token = Vec::new();
            put_bytes(&mut token, Some(format!("\0{ROLE}\0{PASSWORD}").as_bytes()));
            match self.request((0, opcode::AUTH_RESPONSE, token)).await {
                DriverResponse::Ready => world.trace_event("native: authenticated", &[]),
                rejected => return Err(rejected.into_reply()),
            }
        }
        Ok(())
    }
}

/// Sends each request on the lowest free stream id and routes each response to its caller.
async fn multiplex(pipe: DuplexStream, mut receiver: mpsc::Receiver<DriverCall>, format: FrameFormat) {
    let (mut reader, mut writer) = tokio::io::split(pipe);
    let streams = Mutex::new(std::collections::BTreeMap::new());
    let send = async {
        while let Some(((flags, opcode, body), response)) = receiver.recv().await {
            let stream =
                (0..).find(|stream| !streams.lock().contains_key(stream)).expect("a stream id must be free");
            streams.lock().insert(stream, (opcode, response));
            let mut out = Vec::new();
            frame::put(&mut out, (stream, opcode, flags), format, |out| out.extend(body));
            out[0] = format.version().number();
            if let Some(segments) = SegmentFormat::of(format).filter(|_| opcode != opcode::STARTUP) {
                let (mut encoder, frame) = (SegmentEncoder::new(segments), std::mem::take(&mut out));
                encoder.put(&mut out, false, |out| out.extend(frame));
                encoder.finish(&mut out);
            }
            writer.write_all(&out).await.expect("the node must keep the connection open");
        }
        _ = writer.shutdown().await;
    };
    let receive = async {
        let (mut input, mut frames, mut segments) = (BytesMut::new(), BytesMut::new(), None::<SegmentFormat>);
        while reader.read_buf(&mut input).await.is_ok_and(|bytes| bytes > 0) {
            match segments {
                Some(segments) => {
                    while segments.take(&mut input, &mut frames).expect("the node must send valid segments") {
                    }
                }
                None => frames.unsplit(input.split()),
            }
            while let Some(&[_, flags, high, low, opcode, length @ ..]) = frames.first_chunk::<HEADER_BYTES>()
                && frames.len() >= HEADER_BYTES + u32::from_be_bytes(length) as usize
            {
                frames.advance(HEADER_BYTES);
                let body = frames.split_to(u32::from_be_bytes(length) as usize).freeze();
                // The first response is that to STARTUP, and no other request is sent before it arrives.
                segments = SegmentFormat::of(format);
                let caller = streams.lock().remove(&i16::from_be_bytes([high, low]));
                let response = DriverResponse::decode(flags, opcode, body)
                    .expect("the node must send well-formed responses");
                _ = caller.expect("every response must match a pending request").1.send(response);
            }
        }
        assert!(input.is_empty() && frames.is_empty(), "the node must send complete frames");
        for (request, caller) in std::mem::take(&mut *streams.lock()).into_values() {
            assert_eq!(request, opcode::AUTH_RESPONSE, "the connection closed with requests still pending");
            let closed = CqlReply::error(ErrorCode::NotReady, "the node could not check the login");
            _ = caller.send(DriverResponse::Reply(closed.with("applied", "no")));
        }
    };
    futures::future::join(send, receive).await;
}
