//! Closed-loop load generator for etcd: each client has its own connection and sends its next request after
//! the previous response. Implements gRPC (HTTP/2 and protobuf) directly, to minimise the client's CPU use.
//! Prints the fields of `dunlin bench --format json` that `cargo xtask bench compare` reads.

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use clap::{Parser, ValueEnum};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use std::future::poll_fn;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mix {
    Put,
    Get,
    /// Write each key once, and print the delays until a watcher has it, for `cargo xtask bench watch`.
    Watch,
}

#[derive(Parser)]
struct Args {
    /// Comma-separated client addresses of the etcd nodes.
    #[arg(long, value_delimiter = ',')]
    host: Vec<String>,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    #[arg(long, default_value_t = 20_000)]
    keys: u64,
    #[arg(long, value_enum)]
    mix: Mix,
    /// Index of the host to which the watcher connects.
    #[arg(long, default_value_t = 0)]
    watcher: usize,
}

const VALUE: [u8; 100] = [b'v'; 100];
/// Pause before each write whose delay is measured.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

fn main() -> Result<()> {
    let args = Args::parse();
    ensure!(
        !args.host.is_empty() && args.clients > 0 && args.keys > 0,
        "--host is required, and --clients and --keys must be above 0"
    );
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(run(args))
}

async fn run(args: Args) -> Result<()> {
    if args.mix == Mix::Watch {
        println!("{:?}", watch_delays(&args).await?);
        return Ok(());
    }
    let mut clients = JoinSet::new();
    for number in 0..args.clients {
        let host = args.host[number % args.host.len()].clone();
        let connection = connect(&host).await.with_context(|| format!("connecting to {host}"))?;
        clients.spawn(client(connection, host, number as u64, args.mix, args.keys, args.seconds));
    }
    let (started, mut done) = (Instant::now(), 0);
    while let Some(ended) = clients.join_next().await {
        done += ended??;
    }
    let seconds = started.elapsed().as_secs_f64();
    println!("{{\"operations_per_second\": {:.1}, \"seconds\": {seconds:.3}}}", done as f64 / seconds);
    Ok(())
}

async fn connect(host: &str) -> Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(host).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Runs one client for `seconds` and returns the number of completed requests.
async fn client(
    mut connection: SendRequest<Bytes>,
    host: String,
    number: u64,
    mix: Mix,
    keys: u64,
    seconds: u64,
) -> Result<u64> {
    let end = Instant::now() + Duration::from_secs(seconds);
    let (mut random, mut done) = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1, 0);
    while Instant::now() < end {
        // xorshift64.
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let key = format!("key{:08}", random % keys);
        let mut message = BytesMut::new();
        put_field(&mut message, 1, key.as_bytes());
        if mix == Mix::Put {
            put_field(&mut message, 2, &VALUE);
        }
        let method = if mix == Mix::Put { "KV/Put" } else { "KV/Range" };
        call(&mut connection, &host, method, &message).await?;
        done += 1;
    }
    Ok(done)
}

/// Writes through each node in turn. Returns the milliseconds until the watcher has each key, from the write's
/// acknowledgement (0 if the event came first) and from its request.
async fn watch_delays(args: &Args) -> Result<Vec<[f64; 2]>> {
    let host = args.host.get(args.watcher).context("--watcher is not the index of a host")?;
    let (mut range, mut create) = (BytesMut::new(), BytesMut::new());
    put_field(&mut range, 1, b"w");
    put_field(&mut range, 2, b"x");
    put_field(&mut create, 1, &range);
    let mut watcher = connect(host).await?;
    let (_requests, mut events) = send(&mut watcher, host, "Watch/Watch", &create, false).await?;
    events.data().await.context("etcd did not confirm the watch")??;
    let (mut writers, mut delays) = (Vec::new(), Vec::new());
    for host in &args.host {
        writers.push((connect(host).await?, host));
    }
    for number in 0..args.keys {
        let (key, mut message) = (format!("w{number:08}"), BytesMut::new());
        put_field(&mut message, 1, key.as_bytes());
        put_field(&mut message, 2, &VALUE);
        writers.rotate_left(1);
        let (writer, host) = &mut writers[0];
        tokio::time::sleep(WRITE_PAUSE).await;
        let requested = Instant::now();
        let put = async { call(writer, host, "KV/Put", &message).await.map(|()| Instant::now()) };
        let (acknowledged, arrived) = tokio::try_join!(put, arrival(&mut events, key.as_bytes()))?;
        delays.push(
            [acknowledged, requested]
                .map(|start| arrived.saturating_duration_since(start).as_secs_f64() * 1000.0),
        );
    }
    Ok(delays)
}

/// Reads events until one has the key, and returns that time.
async fn arrival(events: &mut RecvStream, key: &[u8]) -> Result<Instant> {
    let mut received = Vec::new();
    while !received.windows(key.len()).any(|window| window == key) {
        let data = events.data().await.context("etcd ended the watch")??;
        events.flow_control().release_capacity(data.len())?;
        received.extend_from_slice(&data);
    }
    Ok(Instant::now())
}

/// Appends a length-delimited protobuf field, which must be shorter than 128 bytes.
fn put_field(message: &mut BytesMut, number: u8, bytes: &[u8]) {
    message.put_u8(number << 3 | 2);
    message.put_u8(u8::try_from(bytes.len()).expect("keys and values here are short"));
    message.put_slice(bytes);
}

/// Starts a gRPC call with its first message.
async fn send(
    connection: &mut SendRequest<Bytes>,
    host: &str,
    method: &str,
    message: &[u8],
    is_last: bool,
) -> Result<(SendStream<Bytes>, RecvStream)> {
    let request = http::Request::post(format!("http://{host}/etcdserverpb.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let mut body = BytesMut::with_capacity(message.len() + 5);
    body.put_u8(0);
    body.put_u32(u32::try_from(message.len())?);
    body.put_slice(message);
    poll_fn(|context| connection.poll_ready(context)).await?;
    let (response, mut stream) = connection.send_request(request, false)?;
    stream.send_data(body.freeze(), is_last)?;
    Ok((stream, response.await?.into_body()))
}

async fn call(connection: &mut SendRequest<Bytes>, host: &str, method: &str, message: &[u8]) -> Result<()> {
    let (_request, mut response) = send(connection, host, method, message, true).await?;
    while let Some(data) = response.data().await {
        let length = data?.len();
        response.flow_control().release_capacity(length)?;
    }
    let trailers = response.trailers().await?.context("the gRPC response has no trailers")?;
    ensure!(
        trailers.get("grpc-status").is_some_and(|status| status == "0"),
        "etcd rejected the request: {trailers:?}"
    );
    Ok(())
}
