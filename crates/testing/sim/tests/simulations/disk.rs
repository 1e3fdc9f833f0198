//! Tests of the simulated disk.

use dunlin_sim::disk::SimDisk;
use dunlin_storage::fs::{Fs, OpenMode, read_file};
use dunlin_testkit::executor::SimWorld;
use dunlin_types::time::Nanos;

#[test]
fn power_loss_at_a_file_operation_kills_the_process() {
    let world = SimWorld::new(1);
    let host = world.add_host();
    let process = world.start_process(host);
    let disk = SimDisk::new(&world, host);
    disk.schedule_power_loss(5);
    let file = disk.fs().open("a", OpenMode::CreateNew);
    let writes = file.map(|file| (0..5).map(|i| file.write_at(i, b"x").is_ok()).collect::<Vec<_>>());
    assert!(writes.is_err() || writes.is_ok_and(|all| all.contains(&false)));
    assert!(!world.is_running(host, process));
    disk.lose_power();
    assert!(disk.fs().list("").is_ok());
}

#[test]
fn only_a_worker_that_waits_for_the_disk_is_reported() {
    let world = SimWorld::new(1);
    let host = world.add_host();
    world.start_process(host);
    let disk = SimDisk::new(&world, host);
    let create = |name: &'static str| {
        let fs = disk.fs().clone();
        move || drop(fs.open(name, OpenMode::CreateNew).expect("create"))
    };
    let (inner, driver) = (world.clone(), create("driver"));
    let [exempt, blocking, first, second] = ["exempt", "blocking", "log1", "log2"].map(create);
    let task = async move {
        inner.exempt(exempt);
        inner.run_blocking(host, Box::new(blocking)).await;
        first();
        second();
    };
    world.spawn_on_worker(host, 1, "careless", Box::pin(task));
    world.spawn_on_driver("operator", async move { driver() });
    world.run(Nanos::MAX, || false);
    assert_eq!(disk.fs().files().len(), 5);
    let [wait] = &disk.waits_on_workers()[..] else { panic!("{:?}", disk.waits_on_workers()) };
    assert!(wait.message.starts_with(r#"task "careless" waited for Create of "log1""#), "{wait}");
}

#[test]
fn injected_fsync_failure_affects_only_one_call() {
    let world = SimWorld::new(1);
    let host = world.add_host();
    let disk = SimDisk::new(&world, host);
    let file = disk.fs().open("a", OpenMode::CreateNew).expect("create");
    file.write_at(0, b"x").expect("write");
    disk.fail_syncs(1);
    assert!(file.sync().is_err());
    assert!(file.sync().is_ok());
    assert_eq!(read_file(disk.fs(), "a").expect("read"), b"x", "the page cache must still return the data");
}
