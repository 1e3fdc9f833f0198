//! Rollback and full restart faults: a disk or a part of it is silently replaced with an older copy, or the whole
//! cluster restarts.

use super::SimCluster;
use dunlin_storage::fs::parent;
use dunlin_storage::{Engine, EngineOptions};
use dunlin_testkit::fs::MemFs;
use dunlin_types::time::{MILLISECOND, Nanos};
use std::ops::Range;
use std::sync::Arc;

/// Event of a node that is ready although it has not detected its rollback. Paxos does not tolerate that.
pub(crate) const SERVED_ROLLED_BACK: &str = "ready on a rolled-back disk";
/// Interval for polling whether a node has detected its rollback.
const CHECK_EVERY: Nanos = 20 * MILLISECOND;
/// Time allowed for a clean stop before the disk is copied or replaced.
const STOP_TIME: Nanos = 700 * MILLISECOND;
/// Time from a flush until a part of the disk is put back, in which the commit log releases its segments.
const FLUSH_BEFORE: Nanos = 500 * MILLISECOND;
/// Delay before a partial rollback is tried again on a machine whose node was down.
const RETRY_AFTER: Nanos = 500 * MILLISECOND;

/// Point-in-time copy of a machine's disk.
struct DiskImage {
    machine: u32,
    /// The machine's wipe count when the copy was taken. After a further wipe, the copied node is no longer a
    /// member.
    wipes: u32,
    disk: MemFs,
}

impl SimCluster {
    /// Stops every node cleanly and restarts the nodes in an order derived from `seed`.
    pub(super) fn restart_all(self: &Arc<Self>, seed: u64, lasts: Nanos) {
        for machine in self.active_machines() {
            let slot = seed >> (machine * 4) & 15;
            self.restart_cleanly(machine, lasts + slot * 100 * MILLISECOND);
        }
    }

    /// Copies the disks of the machines in the bit mask `machines`, and restores the copies `times[0]` later;
    /// the nodes then stay down for `times[1]`. With `stopped`, the nodes are stopped for the copy. With
    /// `everyone`, all nodes are stopped for the restore, and the rolled-back ones start first.
    pub(super) fn roll_back(
        self: &Arc<Self>,
        machines: u32,
        stopped: bool,
        everyone: bool,
        times: [Nanos; 2],
    ) {
        let [after, lasts] = times;
        let chosen = (0..self.len()).filter(|machine| machines >> machine & 1 == 1);
        let running = chosen.filter(|machine| self.running(*machine).is_some());
        let chosen: Vec<(u32, u32)> =
            running.map(|machine| (machine, *self.machine(machine).wipes.lock())).collect();
        if stopped {
            for (machine, _) in &chosen {
                self.restart_cleanly(*machine, 2 * STOP_TIME);
            }
        }
        self.schedule_unless_healed(if stopped { STOP_TIME } else { 0 }, move |cluster| {
            let copy =
                |(machine, wipes)| DiskImage { machine, wipes, disk: cluster.disk(machine).fs().fork() };
            let images: Vec<DiskImage> =
                chosen.into_iter().filter(|(machine, _)| cluster.can_roll_back(*machine)).map(copy).collect();
            cluster.schedule_unless_healed(after, move |cluster| {
                cluster.stop_and_restore_images(images, everyone, lasts)
            });
        });
    }

    fn stop_and_restore_images(self: &Arc<Self>, mut images: Vec<DiskImage>, everyone: bool, lasts: Nanos) {
        images.retain(|image| self.running(image.machine).is_some());
        if everyone {
            for machine in self.active_machines() {
                self.restart_cleanly(machine, 2 * STOP_TIME + 2 * lasts);
            }
        }
        self.schedule_unless_healed(if everyone { STOP_TIME } else { 0 }, move |cluster| {
            let is_current = |image: &DiskImage| *cluster.machine(image.machine).wipes.lock() == image.wipes;
            for image in
                images.into_iter().filter(|image| is_current(image) && cluster.can_roll_back(image.machine))
            {
                cluster.restore_image(&image, lasts);
            }
        });
    }

    /// Copies a machine's disk, and puts the part that `number` selects back `times[0]` later. The node then stays down
    /// for `times[1]`. It must notice that before it serves, so no read is exempt from the checks.
    pub(super) fn roll_back_part(self: &Arc<Self>, machine: u32, number: u64, [after, lasts]: [Nanos; 2]) {
        if self.running(machine).is_none() || !self.can_roll_back(machine) {
            return self.schedule_unless_healed(RETRY_AFTER, move |cluster| {
                cluster.roll_back_part(
                    machine,
                    number,
                    [after.saturating_sub(RETRY_AFTER).max(2 * FLUSH_BEFORE), lasts],
                )
            });
        }
        // A table has files only after a flush.
        self.compact(machine, None);
        let (disk, wipes) = (self.disk(machine).fs().fork(), *self.machine(machine).wipes.lock());
        let Some(path) = choose_part(&disk, number) else { return };
        // Without a second flush, the files may not have changed, and the commit log still has the later writes.
        self.schedule_unless_healed(after.saturating_sub(FLUSH_BEFORE), move |cluster| {
            cluster.compact(machine, None)
        });
        let image = DiskImage { machine, wipes, disk };
        self.schedule_unless_healed(after, move |cluster| cluster.restore_part(image, path, lasts));
    }

    fn restore_part(self: &Arc<Self>, image: DiskImage, path: String, lasts: Nanos) {
        let machine = image.machine;
        if *self.machine(machine).wipes.lock() != image.wipes {
            return;
        }
        if !self.can_roll_back(machine) || !self.crash(machine, true) {
            return self.schedule_unless_healed(RETRY_AFTER, move |cluster| {
                cluster.restore_part(image, path, lasts)
            });
        }
        self.mark_data_lost(machine);
        let fs = self.disk(machine).fs();
        fs.restore_path(&image.disk, &path).expect("a copy of a disk has no faults");
        self.world.trace_event("part of a disk rolled back", &[u64::from(machine)]);
        // The operator scrubs the directory if the node's error asks for that.
        let trial = fs.fork();
        trial.set_capacity(None);
        if Engine::open(Arc::new(trial), EngineOptions::small()).is_err() {
            *self.machine(machine).needs_offline_scrub.lock() = true;
        }
        // An older or rebuilt manifest may list a corrupt SSTable that a scrub replaced but whose deletion was not yet
        // durable.
        if *self.machine(machine).had_corrupt_sstable.lock() {
            self.scrub_tables_later(machine, lasts);
        }
        self.start_later(machine, lasts);
    }

    /// Returns whether a machine can be rolled back without undoing an operator action in progress.
    fn can_roll_back(&self, number: u32) -> bool {
        let machine = self.machine(number);
        let flags = [&machine.retired, &machine.leaving, &machine.needs_offline_scrub, &machine.needs_scrub];
        flags.iter().all(|flag| !*flag.lock()) && !machine.disk.fs().is_stopped()
    }

    fn restore_image(self: &Arc<Self>, image: &DiskImage, lasts: Nanos) {
        let machine = image.machine;
        self.crash(machine, true);
        self.mark_data_lost(machine);
        self.disk(machine).fs().restore(&image.disk);
        // A volume snapshot contains only what would survive a power loss.
        self.disk(machine).lose_power();
        self.world.trace_event("disk rolled back", &[u64::from(machine)]);
        self.start_later(machine, lasts);
        let index = {
            let mut windows = self.undetected_rollbacks.lock();
            windows.push(self.world.now()..Nanos::MAX);
            windows.len() - 1
        };
        let cluster = self.clone();
        self.world.spawn_on_driver("rollback watcher", async move {
            let is_detected = || cluster.running(machine).is_some_and(|r| r.node.identity.was_rolled_back());
            let mut has_served = false;
            while !is_detected() {
                if cluster.is_ready(machine) && !std::mem::replace(&mut has_served, true) {
                    cluster.world.trace_event(SERVED_ROLLED_BACK, &[u64::from(machine)]);
                }
                cluster.world.sleep(CHECK_EVERY).await;
            }
            cluster.undetected_rollbacks.lock()[index].end = cluster.world.now();
            cluster.world.trace_event("rollback detection confirmed", &[u64::from(machine)]);
        });
    }

    /// Returns the periods during which a node ran on a rolled-back disk without having detected it. It may
    /// then serve stale reads to peers that are also unaware. The final state of the run, after all faults
    /// have ended, gets no such exemption.
    pub fn undetected_rollbacks(&self) -> Vec<Range<Nanos>> {
        self.undetected_rollbacks.lock().clone()
    }
}

/// Returns the path of a part of a data directory; in half of the cases, the directory of a table or of all tables.
fn choose_part(fs: &MemFs, number: u64) -> Option<String> {
    let is_manifest = |path: &str| path.starts_with("tables/") && path.ends_with(".manifest");
    let is_state = |path: &str| {
        ["catalog", "system/repaired", "system/lost", "system/held", "system/layouts"].contains(&path)
    };
    let part = |(path, _): (String, u64)| match number % 4 {
        0 => is_manifest(&path).then(|| "tables".to_owned()),
        1 => is_manifest(&path).then(|| parent(&path).to_owned()),
        2 => is_state(&path).then_some(path),
        _ => is_manifest(&path).then_some(path),
    };
    let parts: Vec<String> = fs.files().into_iter().filter_map(part).collect();
    parts.get((number / 4).checked_rem(parts.len() as u64)? as usize).cloned()
}
