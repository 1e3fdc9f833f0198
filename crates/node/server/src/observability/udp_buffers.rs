//! The warning about UDP socket buffers that the operating system has limited.
//!
//! Linux limits them by default, and only root can change that. A cluster on loopback addresses is for development, so
//! there the default limit is reported only once it has caused losses.

use dunlin_node::Node;
use dunlin_transport::Transport;
use dunlin_transport::quic::{QuicTransport, SOCKET_BUFFER_BYTES};
use std::sync::Arc;
use std::time::Duration;

/// The usual default of `net.core.rmem_max` and `net.core.wmem_max`.
const LINUX_DEFAULT_BYTES: usize = 208 << 10;
/// Total size of lost packets from which a node on a loopback address warns.
const LOST_BYTES_MIN: u64 = 1 << 20;
/// Interval at which losses are checked for the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the warning, with its remedy, if it applies to a node with these transports.
pub(crate) fn warning(node: &Node, transports: &[Arc<QuicTransport>]) -> Option<String> {
    let main = transports.first()?;
    let lost_to =
        |name: &str| transports.iter().map(|transport| transport.traffic(name).lost_bytes).sum::<u64>();
    let view = node.view();
    let peers = view.peers.values().filter(|peer| peer.host != node.host());
    let lost_bytes = peers.map(|peer| lost_to(&peer.name)).sum();
    describe(main.buffer_bytes(), main.local_addr().ip().is_loopback(), lost_bytes)
}

/// Starts a task that logs the warning once, as soon as it applies.
pub(crate) fn start_logging(node: &Arc<Node>, transports: Vec<Arc<QuicTransport>>) {
    if transports.iter().all(|transport| transport.buffer_bytes() >= SOCKET_BUFFER_BYTES) {
        return;
    }

    let (weak, runtime) = (Arc::downgrade(node), node.runtime.clone());
    node.spawn_background("udp-buffers", async move {
        loop {
            if let Some(line) = weak.upgrade().and_then(|node| warning(&node, &transports)) {
                tracing::warn!("{line}");
                return;
            }
            runtime.sleep(CHECK_INTERVAL).await;
        }
    });
}

fn describe(buffer_bytes: usize, is_loopback: bool, lost_bytes: u64) -> Option<String> {
    let enough =
        if is_loopback && lost_bytes < LOST_BYTES_MIN { LINUX_DEFAULT_BYTES } else { SOCKET_BUFFER_BYTES };
    if buffer_bytes >= enough {
        return None;
    }

    let settings = if cfg!(target_os = "linux") {
        format!("net.core.rmem_max={SOCKET_BUFFER_BYTES} net.core.wmem_max={SOCKET_BUFFER_BYTES}")
    } else {
        // This limit includes the kernel's bookkeeping.
        format!("kern.ipc.maxsockbuf={}", 2 * SOCKET_BUFFER_BYTES)
    };
    Some(format!(
        "this node's UDP buffers are limited to {} KiB, so large transfers lose packets and slow down: run \
         `sysctl -w {settings}` as root on its host, and restart the node",
        buffer_bytes >> 10
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limit_is_reported_on_loopback_only_after_losses() {
        assert_eq!(describe(LINUX_DEFAULT_BYTES, true, 0), None);
        assert_eq!(describe(SOCKET_BUFFER_BYTES, false, u64::MAX), None);
        for (kib, is_loopback, lost_bytes) in [(208, false, 0), (208, true, 4 << 20), (32, true, 0)] {
            let line = describe(kib << 10, is_loopback, lost_bytes).unwrap();
            assert!(line.contains(&format!("{kib} KiB")) && line.contains("sysctl -w"), "{line}");
        }
    }
}
