//! Adapts object storage (S3) to the subset of `Fs` that backups need: write-once sequential files and range
//! reads.
//!
//! Objects appear atomically, so a file written under a temporary name is uploaded to its final name and
//! becomes visible on `sync`; renaming is a no-op. Directories are common name prefixes. No conditional
//! requests are used, because several stores ignore the conditions.

#![allow(clippy::disallowed_methods, reason = "I/O boundary: the CLI uses real threads and sockets")]

use crate::object_storage::ObjectStorage;
use crate::s3_settings;
use anyhow::Context;
use dunlin_storage::fs::{DirEntry, Fs, FsFile, OpenMode, unsupported};
use futures::{StreamExt, TryStreamExt, future, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, ObjectMeta, ObjectStore, ObjectStoreExt, WriteMultipart};
use parking_lot::Mutex;
use std::io::{self, ErrorKind};
use std::sync::{Arc, mpsc};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Read-ahead size in bytes; amortises the high fixed cost of a request.
const READ_AHEAD_BYTES: u64 = 1 << 20;
/// Size of a multipart upload part. With S3's limit of 10,000 parts this allows 312 GiB, more than any
/// SSTable.
const PART_BYTES: usize = 32 << 20;
/// Minimum object size for a multipart upload; smaller objects are written with a single request.
const MULTIPART_BYTES_MIN: usize = 8 << 20;
/// Maximum number of parts of one object being uploaded concurrently.
const PARTS_MAX: usize = 3;
/// Maximum number of concurrent requests that test whether objects can be read.
const PROBES_MAX: usize = 32;
/// Request timeout without `AWS_TIMEOUT`; long enough to upload one part at 1 MB/s.
const TIMEOUT: &str = "2 minutes";
const TEMPORARY: &str = ".tmp";

/// A file system view of the objects under one bucket prefix. Its operations block while their requests run on a
/// dedicated runtime thread.
#[derive(Clone)]
pub struct ObjectFs {
    store: Arc<dyn ObjectStore>,
    runtime: Handle,
    prefix: String,
    /// Ends the runtime thread when the last clone is dropped.
    _running: Arc<oneshot::Sender<()>>,
}

impl ObjectFs {
    /// Opens `s3://BUCKET/PREFIX`, taking credentials, region and endpoint from the standard AWS environment
    /// variables.
    ///
    /// # Errors
    ///
    /// Fails if the URL or the AWS settings are invalid, or the runtime thread cannot be started.
    pub fn open(url: &str) -> anyhow::Result<ObjectFs> {
        let (_, location) = url.split_once("://").context("the URL has no scheme")?;
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        s3_settings::check(bucket, environment).with_context(|| format!("cannot open {url}"))?;
        let timeout = AmazonS3ConfigKey::Client(ClientConfigKey::Timeout);
        let limit = std::env::var("AWS_TIMEOUT").unwrap_or_else(|_| TIMEOUT.to_owned());
        let store = AmazonS3Builder::from_env().with_config(timeout, limit).with_url(url);
        // Objects are deleted one at a time, and not every store supports bulk deletion.
        let store = store.with_disable_bulk_delete(true).build().with_context(|| url.to_owned())?;
        Ok(ObjectFs::with_store(Arc::new(store), prefix.trim_matches('/'))?)
    }

    fn with_store(store: Arc<dyn ObjectStore>, prefix: &str) -> io::Result<ObjectFs> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        // Use a dedicated thread: callers block, and may be tasks of another runtime.
        let (running, dropped) = oneshot::channel::<()>();
        let run = move || _ = runtime.block_on(dropped);
        std::thread::Builder::new().name("objects".to_owned()).spawn(run)?;
        Ok(ObjectFs { store, runtime: handle, prefix: prefix.to_owned(), _running: Arc::new(running) })
    }

    fn name(&self, path: &str) -> io::Result<Path> {
        let parts = [self.prefix.as_str(), path].into_iter().filter(|part| !part.is_empty());
        Path::parse(parts.collect::<Vec<_>>().join("/")).map_err(io::Error::other)
    }

    /// Runs a request on the runtime thread and blocks until it completes.
    fn wait<T, F>(&self, work: impl FnOnce(Arc<dyn ObjectStore>) -> F) -> io::Result<T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::sync_channel(1);
        let work = work(self.store.clone());
        self.runtime.spawn(async move {
            let _ = sender.send(work.await);
        });
        Ok(receiver.recv().map_err(io::Error::other)??)
    }
}

impl ObjectStorage for ObjectFs {
    fn put_multipart(&self, path: &str, bytes: &'static [u8]) -> io::Result<()> {
        let name = self.name(path)?;
        self.wait(|store| async move {
            let mut upload = WriteMultipart::new(store.put_multipart(&name).await?);
            upload.write(bytes);
            upload.finish().await.map(drop)
        })
    }

    fn unreadable(&self, paths: Vec<String>) -> io::Result<Vec<String>> {
        let named = paths.into_iter().map(|path| Ok((self.name(&path)?, path)));
        let named = named.collect::<io::Result<Vec<_>>>()?;
        self.wait(|store| {
            let probes = stream::iter(named).map(move |(name, path)| {
                let store = Arc::clone(&store);
                async move {
                    match store.get_range(&name, 0..1).await {
                        Err(Error::PermissionDenied { .. } | Error::NotFound { .. }) => Ok(Some(path)),
                        read => read.map(|_| None),
                    }
                }
            });
            probes.buffer_unordered(PROBES_MAX).try_filter_map(future::ok).try_collect()
        })
    }
}

impl Fs for ObjectFs {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn FsFile>> {
        let name = self.name(path.strip_suffix(TEMPORARY).unwrap_or(path))?;
        match mode {
            OpenMode::Read => {
                let at = name.clone();
                let bytes = self.wait(|store| async move { store.head(&at).await })?.size;
                Ok(Arc::new(ObjectReader { fs: self.clone(), name, bytes, window: Mutex::default() }))
            }
            OpenMode::Truncate => {
                let state = Arc::new(tokio::sync::Mutex::new(UploadState::Buffering(Vec::new())));
                Ok(Arc::new(Upload { fs: self.clone(), name, state }))
            }
            _ => unsupported(),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if from.strip_suffix(TEMPORARY) == Some(to) { Ok(()) } else { unsupported() }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let name = self.name(path)?;
        self.wait(|store| async move { store.delete(&name).await })
    }

    fn remove_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn create_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        let name = self.name(path)?;
        let listed = name.clone();
        let mut found = self.wait(|store| async move { store.list_with_delimiter(Some(&listed)).await })?;
        // Consoles and copying tools mark a folder with an empty object: `FOLDER/`, `FOLDER` or `FOLDER_$folder$`.
        found.objects.retain(|ObjectMeta { location, size, .. }| {
            let is_folder =
                || found.common_prefixes.contains(location) || location.as_ref().ends_with("_$folder$");
            *location != name && !(*size == 0 && is_folder())
        });
        let entry = |name: &Path, is_dir, bytes| {
            name.filename().map(|name| DirEntry { name: name.to_owned(), is_dir, bytes })
        };
        let directories = found.common_prefixes.iter().filter_map(|name| entry(name, true, 0));
        let files = found.objects.iter().filter_map(|object| entry(&object.location, false, object.size));
        let mut entries: Vec<DirEntry> = directories.chain(files).collect();
        entries.sort_unstable();
        Ok(entries)
    }

    fn sync_dir(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

/// An existing object opened for reading.
struct ObjectReader {
    fs: ObjectFs,
    name: Path,
    bytes: u64,
    window: Mutex<ObjectWindow>,
}

/// Read-ahead buffer of an object.
#[derive(Default)]
struct ObjectWindow {
    offset: u64,
    bytes: bytes::Bytes,
    /// Whether the last request was for a range after the buffer, and did not replace it.
    has_looked_ahead: bool,
}

impl FsFile for ObjectReader {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.bytes.min(offset.saturating_add(buffer.len() as u64));
        if end <= offset {
            return Ok(0);
        }
        let mut window = self.window.lock();
        let window_end = window.offset + window.bytes.len() as u64;
        let length = usize::try_from(end - offset).map_err(io::Error::other)?;
        let fetch = |range| {
            let name = self.name.clone();
            self.fs.wait(|store| async move { store.get_range(&name, range).await })
        };

        let read = if offset > window_end && !window.has_looked_ahead {
            // A scan of an SSTable reads each index partition before the blocks that precede it.
            window.has_looked_ahead = true;
            fetch(offset..end)?
        } else {
            if offset < window.offset || end > window_end {
                let bytes = fetch(offset..self.bytes.min(end.max(offset + READ_AHEAD_BYTES)))?;
                *window = ObjectWindow { offset, bytes, has_looked_ahead: false };
            }
            let from = usize::try_from(offset - window.offset).map_err(io::Error::other)?;
            window.bytes.slice(from.min(window.bytes.len())..)
        };
        let found = read.get(..length).ok_or(ErrorKind::UnexpectedEof)?;
        buffer[..length].copy_from_slice(found);
        Ok(length)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        unsupported()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.bytes)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// An object being written sequentially; `sync` completes the upload.
struct Upload {
    fs: ObjectFs,
    name: Path,
    state: Arc<tokio::sync::Mutex<UploadState>>,
}

enum UploadState {
    /// Nothing has been sent yet, because the object may stay small enough for a single request.
    Buffering(Vec<u8>),
    Multipart(WriteMultipart),
    Finished,
}

impl FsFile for Upload {
    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        unsupported()
    }

    // The offset is ignored: callers write sequentially.
    fn write_at(&self, _: u64, bytes: &[u8]) -> io::Result<()> {
        let state = self.state.clone();
        let name = self.name.clone();
        let bytes = bytes.to_vec();

        self.fs.wait(|store| async move {
            let mut state = state.lock().await;
            match &mut *state {
                UploadState::Buffering(buffer) => {
                    buffer.extend(bytes);
                    if buffer.len() >= MULTIPART_BYTES_MIN {
                        let begun = store.put_multipart(&name).await?;
                        let mut upload = WriteMultipart::new_with_chunk_size(begun, PART_BYTES);
                        upload.put(std::mem::take(buffer).into());
                        *state = UploadState::Multipart(upload);
                    }
                }
                UploadState::Multipart(upload) => {
                    upload.wait_for_capacity(PARTS_MAX).await?;
                    upload.put(bytes.into());
                }
                UploadState::Finished => {
                    let source = format!("the upload of {name} is already complete").into();
                    return Err(Error::NotSupported { source });
                }
            }
            Ok(())
        })
    }

    fn length(&self) -> io::Result<u64> {
        unsupported()
    }

    fn sync(&self) -> io::Result<()> {
        let state = self.state.clone();
        let name = self.name.clone();
        self.fs.wait(|store| async move {
            let state = std::mem::replace(&mut *state.lock().await, UploadState::Finished);
            match state {
                UploadState::Buffering(buffer) => store.put(&name, buffer.into()).await.map(drop),
                UploadState::Multipart(upload) => upload.finish().await.map(drop),
                UploadState::Finished => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sstables::Inventory;
    use crate::store::BackupStore;
    use crate::testkit::{part, store_on};
    use dunlin_storage::fs::{read_file, remove_tree, replace_file};
    use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
    use object_store::memory::InMemory;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    #[test]
    fn an_upload_whose_last_response_is_lost_succeeds_if_the_object_exists() {
        for (lost_at, succeeds) in [(FsOperationKind::Rename, false), (FsOperationKind::SyncDir, true)] {
            let (node, bucket) = (MemFs::new(), MemFs::new());
            replace_file(&node, "source", b"rows").unwrap();
            let lost = FsFault::Error(ErrorKind::TimedOut);
            bucket.set_hook(Some(Box::new(move |operation| (operation.kind == lost_at).then_some(lost))));
            let mut store = store_on(bucket);
            store.objects = Some(Arc::new(ObjectFs::with_store(Arc::new(InMemory::new()), "").unwrap()));
            assert_eq!(store.upload(&node, "source", "copy", &mut |_| {}).is_ok(), succeeds);
        }
    }

    /// Starts a server whose bucket has folder objects and two SSTables, of which `archived.sst` cannot be read.
    fn bucket_with_archive() -> ObjectFs {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let objects = [("", 0), ("archived.sst", 1), ("readable.sst", 1), ("sub", 0), ("sub_$folder$", 0)];
        let objects = objects.map(|(name, size)| {
            let time = "<LastModified>2027-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>dir/{name}</Key><Size>{size}</Size>{time}</Contents>")
        });
        let folders = "<CommonPrefixes><Prefix>dir/sub/</Prefix></CommonPrefixes>";
        let listing = format!("<ListBucketResult>{}{folders}</ListBucketResult>", objects.concat());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = match head {
                    _ if head.contains("archived") => ("403 Forbidden", "InvalidObjectState"),
                    _ if head.contains("readable") => {
                        ("206 Partial Content\r\nContent-Range: bytes 0-0/1", "x")
                    }
                    _ => ("200 OK", &*listing),
                };
                let length = body.len();
                write!(
                    stream,
                    "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        let store = AmazonS3Builder::new().with_endpoint(endpoint).with_bucket_name("bucket");
        let store = store.with_allow_http(true).with_skip_signature(true).build().unwrap();
        ObjectFs::with_store(Arc::new(store), "").unwrap()
    }

    #[test]
    fn folder_objects_are_not_files() {
        let names = store_on(bucket_with_archive()).names("dir").unwrap();
        assert_eq!(names, ["archived.sst", "readable.sst", "sub"]);
    }

    #[test]
    fn archived_sstable_counts_as_missing() {
        let bucket = bucket_with_archive();
        let store = BackupStore { objects: Some(Arc::new(bucket.clone())), ..store_on(bucket) };
        let mut part = part("n1", &["n1"], 1, &[1, 2]);
        for (file, name) in part.files.iter_mut().zip(["archived", "readable"]) {
            (file.path, file.bytes) = (format!("dir/{name}.sst"), 1);
        }
        Inventory::new(&store).locate(&mut part).unwrap();
        assert_eq!([part.files[0].is_missing, part.files[1].is_missing], [true, false]);
    }

    #[test]
    fn object_store_supports_the_file_operations_backups_need() {
        let store = Arc::new(InMemory::new());
        let fs = ObjectFs::with_store(store.clone(), "dunlin/prod").unwrap();
        let bytes: Vec<u8> = (0..3 << 20).map(|n: u32| n.to_le_bytes()[1]).collect();
        replace_file(&fs, "a/b/one", &bytes).unwrap();
        replace_file(&fs, "a/two", b"2").unwrap();
        replace_file(&fs, "a/two", b"3").unwrap();
        assert_eq!(
            (read_file(&fs, "a/b/one").unwrap(), read_file(&fs, "a/two").unwrap()),
            (bytes, b"3".to_vec())
        );
        let entry = |name: &str, is_dir, bytes| DirEntry { name: name.to_owned(), is_dir, bytes };
        assert_eq!(fs.list("a").unwrap(), [entry("b", true, 0), entry("two", false, 1)]);
        assert_eq!(fs.open("a/none", OpenMode::Read).map(drop).unwrap_err().kind(), ErrorKind::NotFound);
        // Pieces before and after the switch to a multipart upload.
        let (file, pieces) =
            (fs.open("a/large", OpenMode::Truncate).unwrap(), [1, 2, 3, 4].map(|n| vec![n; 3 << 20]));
        for piece in &pieces {
            file.write_at(0, piece).unwrap();
        }
        file.sync().unwrap();
        assert!(file.write_at(0, b"late").is_err());
        assert!(read_file(&fs, "a/large").unwrap() == pieces.concat());
        remove_tree(&fs, "a").unwrap();
        assert_eq!(fs.list("").unwrap(), []);
    }
}
