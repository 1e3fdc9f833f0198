//! File descriptors that any thread may drop without waiting for the disk.
//!
//! The file system frees a deleted file's blocks when its last descriptor is closed, which takes long for a
//! large file. That descriptor may belong to a read that outlived a compaction, so a background thread closes it
//! (invariant E2).

use std::fs::File;
use std::ops::Deref;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::Builder;

/// Maximum number of deleted files that wait to be closed. Further ones are closed by the thread that drops them.
const QUEUED_MAX: usize = 1024;

/// Queue of the thread that closes deleted files, which starts with the first of them.
static CLOSER: LazyLock<SyncSender<File>> = LazyLock::new(|| {
    let (sender, files) = sync_channel::<File>(QUEUED_MAX);
    if let Err(error) = Builder::new().name("dunlin-close".into()).spawn(move || files.iter().for_each(drop))
    {
        tracing::warn!(%error, "cannot start the thread that closes deleted files; requests may wait for that");
    }
    sender
});

/// Open file that is closed in the background if it has been deleted.
pub(super) struct Descriptor(Option<File>);

impl From<File> for Descriptor {
    fn from(file: File) -> Descriptor {
        Descriptor(Some(file))
    }
}

impl Deref for Descriptor {
    type Target = File;

    fn deref(&self) -> &File {
        self.0.as_ref().expect("the file is taken only when the descriptor is dropped")
    }
}

impl AsFd for Descriptor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        File::as_fd(self)
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        let is_deleted = |file: &File| file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
        if let Some(file) = self.0.take().filter(is_deleted) {
            // On an error the file comes back and is closed here.
            drop(CLOSER.try_send(file));
        }
    }
}
