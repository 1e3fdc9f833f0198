use super::*;
use dunlin_testkit::InstantRuntime;
use dunlin_testkit::executor::{SimRuntime, SimWorld};
use dunlin_testkit::fs::MemFs;

fn open(fs: &MemFs) -> Result<Identity, IdentityError> {
    Identity::open(Arc::new(fs.clone()), Path::new("/data"), "c", &InstantRuntime::default())
}

#[test]
fn every_start_opens_a_new_incarnation() {
    let fs = MemFs::new();
    let first = open(&fs).unwrap();
    assert_eq!((first.cluster(), first.clean_predecessor()), (None, None));
    let (host, generation) = (first.host(), first.generation());
    assert_eq!(first.actor(), Actor { host, generation });
    drop(first);

    let second = open(&fs).unwrap();
    assert_eq!((second.host(), second.clean_predecessor()), (host, None));
    assert!(second.generation() > generation);
    let actor = second.actor();
    second.record_clean_shutdown().unwrap();
    drop(second);

    let third = open(&fs).unwrap();
    assert_eq!(third.clean_predecessor(), Some(actor.generation));
    assert!(third.actor() > actor);
}

#[test]
fn a_restored_directory_does_not_count_as_cleanly_stopped() {
    let fs = MemFs::new();
    open(&fs).unwrap().record_clean_shutdown().unwrap();
    replace_file(&fs, RESTORED, b"").unwrap();
    // Holds for as long as the marker exists: a crash before the lost ranges are recorded must not hide the
    // restore.
    for _ in 0..2 {
        let next = open(&fs).unwrap();
        assert!(next.was_rolled_back());
        assert_eq!(next.clean_predecessor(), None);
        next.record_clean_shutdown().unwrap();
    }
    fs.remove(RESTORED).unwrap();
    assert!(!open(&fs).unwrap().was_rolled_back());
}

#[test]
fn restored_directory_skips_generations_of_later_quick_restarts() {
    let fs = MemFs::new();
    drop(open(&fs).unwrap());
    let copy = fs.fork();
    let missed = (0..3).map(|_| open(&fs).unwrap().generation()).max().unwrap();
    replace_file(&copy, RESTORED, b"").unwrap();
    assert!(open(&copy).unwrap().generation() > missed);
}

#[test]
fn rolled_back_directory_reuses_no_generation_that_is_ahead_of_the_clock() {
    let (fs, world) = (MemFs::new(), SimWorld::new(1));
    let runtime = SimRuntime::start(&world);
    let start =
        |fs: &MemFs| Identity::open(Arc::new(fs.clone()), Path::new("/data"), "c", &*runtime).unwrap();
    let first = start(&fs);
    first.skip_generations(Generation(first.generation().0 + 86_400)).unwrap();
    drop(first);
    let (copy, restored) = (fs.fork(), fs.fork());
    let forgotten = [(); 3].map(|()| start(&fs).generation());
    assert!(!forgotten.contains(&start(&copy).generation()));
    replace_file(&restored, RESTORED, b"").unwrap();
    assert!(start(&restored).generation() > forgotten[2]);
}

#[test]
fn generations_seen_by_peers_are_skipped() {
    let fs = MemFs::new();
    let first = open(&fs).unwrap();
    let known = Generation(first.generation().0 + 3600);
    first.skip_generations(known).unwrap();
    drop(first);
    assert!(open(&fs).unwrap().generation() > known);
}

#[test]
fn locked_directory_cannot_be_opened_twice() {
    let fs = MemFs::new();
    let _first = open(&fs).unwrap();
    let error = open(&fs).err().unwrap();
    assert!(matches!(error, IdentityError::InUse(_)), "{error}");
}

#[test]
fn cluster_id_persists_across_restarts() {
    let fs = MemFs::new();
    let cluster = ClusterId::from_words(1, 2);
    let first = open(&fs).unwrap();
    assert_eq!(first.cluster(), None);
    first.set_cluster(cluster).unwrap();
    drop(first);
    assert_eq!(open(&fs).unwrap().cluster(), Some(cluster));
}

fn check_rejected(content: &str, expected: &str) {
    let fs = MemFs::new();
    replace_file(&fs, FILE, content.as_bytes()).unwrap();
    let error = open(&fs).err().unwrap().to_string();
    assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
}

#[test]
fn foreign_and_corrupt_directories_are_rejected_with_the_path() {
    check_rejected("format_version = 999\n", "/data/node.toml has format 999");
    check_rejected("", "/data/node.toml is corrupt (no format)");
    check_rejected("format_version = [", "is corrupt");
    check_rejected(&format!("format_version = {FORMAT}\nhost_id = 'x'\n"), "is corrupt");
    let other = "host_id = '00000000-0000-0000-0000-000000000001'\ncluster_name = 'other'\n\
                 cluster_id = '00000000-0000-0000-0000-000000000001'\ngeneration = 1\nwritten_by = ''\nclean = true\n";
    check_rejected(
        &format!("format_version = {FORMAT}\n{other}"),
        "belongs to cluster \"other\", this node is configured for \"c\"",
    );
}

#[test]
fn directories_of_development_builds_are_rejected_whatever_their_number() {
    for (key, number) in [("format", 1), ("format", 6), ("data_format", 1), ("data_format", 5)] {
        let content = format!("{key} = {number}\nhost_id = '00000000-0000-0000-0000-000000000001'\n");
        check_rejected(&content, "/data/node.toml is from a development build");
        check_rejected(&content, "start a new cluster on empty directories");
    }
}

#[test]
fn data_without_an_identity_is_rejected() {
    let fs = MemFs::new();
    fs.create_dir("commitlog").unwrap();
    let error = open(&fs).err().unwrap().to_string();
    assert!(error.contains("it is missing, but the directory contains commitlog/"), "{error}");
}

#[test]
fn directory_of_a_local_cluster_is_rejected() {
    let fs = MemFs::new();
    dunlin_storage::fs::create_dirs(&fs, "n2/data").unwrap();
    replace_file(&fs, "n2/data/node.toml", b"").unwrap();
    let error = open(&fs).err().unwrap().to_string();
    assert!(error.contains("/data holds a cluster of `dunlin local`"), "{error}");
    assert!(!exists(&fs, FILE).unwrap());
}
