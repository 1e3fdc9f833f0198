//! Disk of a simulated machine: a [`MemFs`] with injectable faults.

use crate::disk_waits::DiskWaits;
use crate::random::RandomPurpose;
use dunlin_check::oracle::Violation;
use dunlin_storage::fs::{Fs, parent};
use dunlin_testkit::executor::{MachineId, SimWorld};
use dunlin_testkit::fs::{FsFault, FsOperation, FsOperationKind, MemFs};
use dunlin_types::random::SeededRng;
use dunlin_types::time::Nanos;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

/// Percentages of reads that miss the page cache, of which each disk draws one.
const PAGE_CACHE_MISS_PERCENT: [u64; 4] = [0, 50, 100, 100];

/// Simulated disk of a machine. It outlives the processes on that machine.
#[derive(Clone)]
pub struct SimDisk {
    fs: MemFs,
    faults: Arc<Mutex<DiskFaults>>,
}

struct DiskFaults {
    rng: SeededRng,
    /// Number of upcoming fsyncs that will fail.
    failing_syncs: u32,
    /// Number of mutating operations left before a power loss, if one is scheduled.
    stop_after: Option<u64>,
    /// Simulated time that each fsync takes in addition to the store's own fsync latency. No task of the
    /// machine runs meanwhile.
    sync_cost: Nanos,
    waits: DiskWaits,
}

impl SimDisk {
    /// Creates an empty disk for a machine.
    pub fn new(world: &Arc<SimWorld>, host: MachineId) -> SimDisk {
        let faults = Arc::new(Mutex::new(DiskFaults {
            rng: SeededRng::new(world.seed(), RandomPurpose::Disk(host.0)),
            failing_syncs: 0,
            stop_after: None,
            sync_cost: 0,
            waits: DiskWaits::default(),
        }));
        let fs = MemFs::new();
        let mut page_cache = SeededRng::new(world.seed(), RandomPurpose::PageCache(host.0));
        fs.set_page_cache_misses(page_cache.pick(&PAGE_CACHE_MISS_PERCENT), page_cache.random());
        let (plan, world) = (faults.clone(), Arc::downgrade(world));
        fs.set_hook(Some(Box::new(move |operation| {
            let world = world.upgrade()?;
            plan.lock().on_operation(&world, host, operation)
        })));
        SimDisk { fs, faults }
    }

    /// Returns the disk's in-memory file system.
    pub fn fs(&self) -> &MemFs {
        &self.fs
    }

    /// Returns a violation for each distinct operation on this disk that a worker of its machine waited for.
    pub fn waits_on_workers(&self) -> Vec<Violation> {
        self.faults.lock().waits.violations()
    }

    /// Makes the next `syncs` fsyncs fail.
    pub fn fail_syncs(&self, syncs: u32) {
        self.faults.lock().failing_syncs = syncs;
    }

    /// Schedules a power loss at a random one of the next `operations_max` mutating file operations.
    pub fn schedule_power_loss(&self, operations_max: u64) {
        let mut faults = self.faults.lock();
        let after = faults.rng.below(operations_max);
        faults.stop_after = Some(after);
    }

    /// Makes every fsync block the machine for `cost`.
    pub fn set_sync_cost(&self, cost: Nanos) {
        self.faults.lock().sync_cost = cost;
    }

    /// Limits the free space to `bytes`; `None` removes the limit.
    pub fn set_free_space(&self, bytes: Option<u64>) {
        let used: u64 = self.fs.files().iter().map(|(_, length)| length).sum();
        self.fs.set_capacity(bytes.map(|free| used + free));
    }

    /// Flips a random bit on disk in a file selected by `wanted`. Returns `false` if no selected file has
    /// content.
    pub fn flip_bit(&self, wanted: impl Fn(&str) -> bool) -> bool {
        let files: Vec<(String, u64)> =
            self.fs.files().into_iter().filter(|(path, length)| *length > 0 && wanted(path)).collect();
        if files.is_empty() {
            return false;
        }
        let mut faults = self.faults.lock();
        let (path, length) = &files[faults.rng.below(files.len() as u64) as usize];
        let (offset, bit) = (faults.rng.below(*length), faults.rng.below(8) as u8);
        drop(faults);
        self.fs.flip_bit(path, offset, bit)
    }

    /// With the given probability, permanently removes a random file selected by `wanted`. Returns whether a
    /// file was removed.
    pub fn lose_file(&self, probability: f64, wanted: impl Fn(&str) -> bool) -> bool {
        let files: Vec<_> = self.fs.files().into_iter().filter(|(path, _)| wanted(path)).collect();
        let mut faults = self.faults.lock();
        if files.is_empty() || !faults.rng.chance(probability) {
            return false;
        }
        let (path, _) = &files[faults.rng.below(files.len() as u64) as usize];
        drop(faults);
        let removed = self.fs.remove(path).is_ok();
        // If this fails, a power loss may bring the file back.
        let _ = self.fs.sync_dir(parent(path));
        removed
    }

    /// Ends all faults of this disk.
    pub fn heal(&self) {
        let mut faults = self.faults.lock();
        faults.failing_syncs = 0;
        faults.stop_after = None;
        faults.sync_cost = 0;
        drop(faults);
        self.fs.set_capacity(None);
    }

    /// Simulates a power loss: data that was not fsynced may be lost.
    pub fn lose_power(&self) {
        let mut faults = self.faults.lock();
        faults.stop_after = None;
        let seed = faults.rng.random();
        drop(faults);
        self.fs.crash(seed);
    }

    /// Simulates a process crash while the operating system keeps running. Half of the time the page cache is
    /// dropped too, which exposes data lost by a failed fsync.
    pub fn lose_process(&self) {
        let mut faults = self.faults.lock();
        let stopped = self.fs.is_stopped();
        let drop_caches = faults.rng.chance(0.5);
        drop(faults);
        assert!(!stopped, "a disk that lost power must be reset with lose_power, not lose_process");
        self.fs.kill();
        if drop_caches {
            self.fs.drop_caches();
        }
    }
}

impl DiskFaults {
    fn on_operation(
        &mut self,
        world: &SimWorld,
        host: MachineId,
        operation: &FsOperation<'_>,
    ) -> Option<FsFault> {
        if let Some(task) = world.task_on_worker(host) {
            self.waits.record(task, operation);
        }
        if operation.kind.is_mutating()
            && let Some(left) = self.stop_after
        {
            self.stop_after = left.checked_sub(1);
            if left == 0 {
                world.trace_event("power lost at a file operation", &[u64::from(host.0), operation.number]);
                world.request_exit(host, "power lost");
                return Some(FsFault::Stop);
            }
        }
        if operation.kind != FsOperationKind::Sync {
            return None;
        }
        if self.sync_cost > 0 {
            world.charge(host, self.sync_cost);
        }
        if self.failing_syncs > 0 {
            self.failing_syncs -= 1;
            world.trace_event("sync failed", &[u64::from(host.0), operation.number]);
            return Some(FsFault::Error(io::ErrorKind::Other));
        }
        None
    }
}
