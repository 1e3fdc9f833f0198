//! The response to a connection beyond the limit: 503, or none at all for a watch that resumes. `EventSource` connects
//! again after a closed connection, but gives up after a 503.

use super::events::LAST_EVENT_ID;
use super::problem::too_many_connections;
use super::timed_stream::BUFFER_BYTES;
use crate::stream::{ClientStream, LINGER, close_gracefully};
use dunlin_types::runtime::{SharedRuntime, TaskHandle, timeout};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

/// Maximum number of refusals in progress. Each has a file descriptor that is not meant for clients.
const REFUSALS_MAX: usize = 8;

/// The tasks that refuse the connections of a port, oldest first.
#[derive(Default)]
pub(crate) struct HttpRefusals(Mutex<VecDeque<TaskHandle>>);

impl HttpRefusals {
    /// Starts to refuse a connection. If too many are still waiting for their request, the oldest is closed.
    pub async fn start(&self, runtime: &SharedRuntime, stream: impl ClientStream + 'static) {
        let timers = Arc::clone(runtime);
        let refusal = async move { drop(timeout(&*timers, LINGER, Box::pin(refuse(stream))).await) };
        self.add(runtime.spawn("client-connection", Box::pin(refusal)));
        // A burst of connections would otherwise displace those whose requests have arrived.
        runtime.yield_now().await;
    }

    fn add(&self, task: TaskHandle) {
        let mut tasks = self.0.lock();
        tasks.retain(|task| !task.is_finished());
        if tasks.len() >= REFUSALS_MAX
            && let Some(oldest) = tasks.pop_front()
        {
            oldest.abort();
        }
        tasks.push_back(task);
    }
}

async fn refuse(mut stream: impl ClientStream) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(BUFFER_BYTES as u64)).split(b'\n');
    while let Some(line) = lines.next_segment().await? {
        let name = line.split(|byte| *byte == b':').next().unwrap_or_default();
        if name.eq_ignore_ascii_case(LAST_EVENT_ID.as_str().as_bytes()) {
            break;
        }
        if line.trim_ascii().is_empty() {
            stream.write_all(&too_many_connections()).await?;
            break;
        }
    }
    close_gracefully(&mut stream, true).await
}
