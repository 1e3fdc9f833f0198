//! Applies `node.huge_pages` to the process.
//!
//! mimalloc requests transparent huge pages, of which a partly used one is resident in full. Its `no_thp`
//! feature only omits that request, so it has no effect where the system's setting is `always`.

/// Allows or disables transparent huge pages for all threads of the process. Logs a warning if the kernel
/// rejects the request.
#[cfg(target_os = "linux")]
pub(super) fn allow(allowed: bool) {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(!allowed) {
        tracing::warn!(%error, "cannot apply node.huge_pages; the system's setting applies");
    }
}

/// Does nothing: only Linux has transparent huge pages.
#[cfg(not(target_os = "linux"))]
pub(super) fn allow(_allowed: bool) {}
