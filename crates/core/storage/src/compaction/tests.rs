use super::leveled::targets;
use super::*;
use dunlin_types::Token;
use dunlin_types::schema::TimeWindow;

fn options() -> CompactionOptions {
    CompactionOptions {
        level0_min: 4,
        level0_percent: 25,
        level_base_bytes: 100,
        level_factor: 10,
        file_bytes: 100,
        inputs_min: 4,
        inputs_max: 6,
        small_bytes: 50,
        purge_percent: 20,
        ..CompactionOptions::default()
    }
}

/// Returns a candidate with the given level, size and token range.
fn sst(sequence: u64, level: u8, bytes: u64, first: u64, last: u64) -> CompactionCandidate {
    CompactionCandidate {
        sequence,
        level,
        bytes,
        first: Token(first),
        last: Token(last),
        entries: 100,
        purgeable: 0,
        window: 0,
        expiry: SstExpiry::Live,
        corrupt: false,
        busy: false,
    }
}

/// Returns `count` level 0 candidates that all overlap each other.
fn flushed(count: u64, bytes: u64) -> Vec<CompactionCandidate> {
    (0..count).map(|i| sst(i, 0, bytes, i, 1_000 - i)).collect()
}

fn busy(candidate: CompactionCandidate) -> CompactionCandidate {
    CompactionCandidate { busy: true, ..candidate }
}

fn check(
    what: &str,
    strategy: Compaction,
    candidates: &[CompactionCandidate],
    expected: Option<(&[u64], u8, CompactionReason, bool)>,
) {
    let expected = expected.map(|(inputs, output_level, why, moves)| CompactionPlan {
        inputs: inputs.to_vec(),
        output_level,
        reason: why,
        trivial_move: moves,
    });
    assert_eq!(choose(candidates, strategy, &options()), expected, "{what}");
    // The order in which SSTables are listed does not matter.
    let mut reversed = candidates.to_vec();
    reversed.reverse();
    assert_eq!(choose(&reversed, strategy, &options()), expected, "{what}, in reverse order");
}

#[test]
fn level_0_is_first_compacted_into_bottommost_level() {
    let check = |what, candidates: &[CompactionCandidate], expected| {
        check(what, Compaction::Leveled, candidates, expected)
    };
    check("no SSTables", &[], None);
    check("too few SSTables", &flushed(3, 60), None);
    check("trigger reached", &flushed(4, 60), Some((&[0, 1, 2, 3], 6, CompactionReason::Level0, false)));
    let disjoint: Vec<_> = (0..4).map(|i| sst(i, 0, 60, i * 10, i * 10 + 9)).collect();
    check("disjoint inputs", &disjoint, Some((&[0, 1, 2, 3], 6, CompactionReason::Level0, true)));
    let mut some_busy = flushed(5, 60);
    some_busy[0].busy = true;
    check("busy SSTables are skipped", &some_busy, Some((&[1, 2, 3, 4], 6, CompactionReason::Level0, false)));
    some_busy[1].corrupt = true;
    check("too few SSTables are neither busy nor corrupt", &some_busy, None);
}

#[test]
fn level_0_is_compacted_within_itself_while_the_base_level_stays_busy() {
    let with_flushes = |count| [flushed(count, 60), vec![busy(sst(100, 6, 90, 0, 1_000))]].concat();
    check("a short wait", Compaction::Leveled, &with_flushes(11), None);
    let expected = (&[0, 1, 2, 3, 4, 5][..], 0, CompactionReason::IntraLevel0, false);
    check("a quarter of the limit", Compaction::Leveled, &with_flushes(12), Some(expected));
}

#[test]
fn level_0_compaction_includes_overlapping_sstables() {
    let check = |what, more: &[CompactionCandidate], expected| {
        let level0 = (0..4).map(|i| sst(i, 0, 60, 100, 500));
        let candidates: Vec<_> = level0.chain(more.iter().copied()).collect();
        check(what, Compaction::Leveled, &candidates, expected)
    };
    let below =
        [sst(10, 6, 90, 0, 99), sst(11, 6, 90, 100, 300), sst(12, 6, 90, 500, 600), sst(13, 6, 90, 601, 700)];
    check("overlapping SSTables", &below, Some((&[0, 1, 2, 3, 11, 12], 6, CompactionReason::Level0, false)));
    let waiting = [below[0], below[1], busy(below[2]), below[3]];
    check("an overlapping SSTable is busy", &waiting, None);
    let elsewhere = [below[0], below[1], below[2], busy(below[3])];
    check(
        "a non-overlapping SSTable is busy",
        &elsewhere,
        Some((&[0, 1, 2, 3, 11, 12], 6, CompactionReason::Level0, false)),
    );
    // 240 bytes are less than a quarter of 990.
    let much: Vec<_> = (0..11).map(|i| sst(10 + i, 6, 90, 100 + i * 20, 110 + i * 20)).collect();
    check(
        "small level 0 over a large base level",
        &much,
        Some((&[0, 1, 2, 3], 0, CompactionReason::IntraLevel0, false)),
    );
}

#[test]
fn small_level_0_of_mixed_sizes_waits_until_twice_the_trigger() {
    let options = CompactionOptions { level_base_bytes: 1_000_000, ..options() };
    let sizes = [60, 150, 400, 900, 2_000, 4_500, 9_500];
    let mut candidates: Vec<_> = (0..7).map(|i| sst(i, 0, sizes[i as usize], 0, 1_000)).collect();
    candidates.extend((0..1_000).map(|i| sst(100 + i, 6, 900, i, i)));
    assert_eq!(
        choose(&candidates, Compaction::Leveled, &options),
        None,
        "no two SSTables have a similar size"
    );
    candidates.push(sst(7, 0, 21_000, 0, 1_000));
    let choice = choose(&candidates, Compaction::Leveled, &options).expect("a compaction is due");
    assert_eq!(
        (choice.inputs.len(), choice.output_level, choice.reason),
        (1_008, 6, CompactionReason::Level0)
    );
}

#[test]
fn idle_table_compacts_level_0_early() {
    let choose = |candidates: &[CompactionCandidate]| {
        assert_eq!(choose(candidates, Compaction::Leveled, &options()), None, "no regular compaction is due");
        let choice = choose_idle(candidates, Compaction::Leveled, &options());
        choice.map(|choice| (choice.inputs, choice.output_level, choice.reason))
    };
    assert_eq!(choose(&flushed(1, 60)), None, "a single SSTable costs the same to read in any level");
    assert_eq!(choose(&flushed(2, 60)), Some((vec![0, 1], 6, CompactionReason::Level0)));
    let below = |bytes| sst(9, 6, bytes, 0, 1_000);
    let with =
        |sizes: [u64; 2], deep| vec![sst(0, 0, sizes[0], 0, 9), sst(1, 0, sizes[1], 0, 9), below(deep)];
    assert_eq!(
        choose(&with([60, 60], 480)),
        Some((vec![0, 1, 9], 6, CompactionReason::Level0)),
        "level 0 is a quarter of the overlap"
    );
    assert_eq!(
        choose(&with([60, 60], 481)),
        Some((vec![0, 1], 0, CompactionReason::IntraLevel0)),
        "below a quarter: compacted within level 0"
    );
    assert_eq!(choose(&with([60, 121], 900)), None, "sizes are not similar");
    assert_eq!(choose_idle(&flushed(3, 60), Compaction::Tiered, &options()), None);
}

#[test]
fn levels_grow_with_the_data() {
    let check = |deepest, base, expected: &[u64]| {
        let targets = targets(&[7, 0, 0, 0, 0, 0, deepest], &options());
        assert_eq!(targets.base, base, "{deepest}");
        let sizes: Vec<u64> = targets.bytes[usize::from(base)..6].to_vec();
        assert_eq!(sizes, expected, "{deepest}");
        assert!(targets.bytes[..usize::from(base)].iter().all(|&t| t == 0));
    };
    check(0, 6, &[]);
    check(1_000, 6, &[]);
    check(1_600, 5, &[400]);
    check(10_000, 5, &[1_000]);
    check(12_500, 4, &[500, 2_500]);
    check(u64::MAX, 1, &targets(&[0, 0, 0, 0, 0, 0, u64::MAX], &options()).bytes[1..6]);
}

#[test]
fn full_level_compacts_sstable_with_least_overlap() {
    // The bottommost level holds 2000 bytes, so the target of the level above is 447.
    let deep: Vec<_> = (0..20).map(|i| sst(100 + i, 6, 100, i * 50, i * 50 + 49)).collect();
    let check = |what, above: &[CompactionCandidate], expected| {
        let candidates: Vec<_> = deep.iter().chain(above).copied().collect();
        check(what, Compaction::Leveled, &candidates, expected)
    };
    check("within the target size", &[sst(1, 5, 400, 0, 999)], None);
    let two = [sst(1, 5, 300, 0, 199), sst(2, 5, 300, 200, 299)];
    check("least overlap", &two, Some((&[2, 104, 105], 6, CompactionReason::LevelFull(5), false)));
    let blocked = [two[0], busy(two[1])];
    check(
        "the cheapest SSTable is busy",
        &blocked,
        Some((&[1, 100, 101, 102, 103], 6, CompactionReason::LevelFull(5), false)),
    );
    let beyond = [sst(1, 5, 300, 0, 199), sst(2, 5, 300, 1_000, 1_099)];
    check("no overlap", &beyond, Some((&[2], 6, CompactionReason::LevelFull(5), true)));
    let nested = [sst(1, 5, 340, 10, 20), sst(2, 5, 50, 25, 30), sst(3, 5, 100, 45, 60)];
    check("with a neighbour", &nested, Some((&[1, 2, 100], 6, CompactionReason::LevelFull(5), false)));
    let stale_level = [sst(1, 3, 10, 0, 49)];
    check(
        "a level that should be empty",
        &stale_level,
        Some((&[1], 5, CompactionReason::LevelFull(3), true)),
    );
}

/// The future output of a running compaction blocks other compactions that would overlap it.
#[test]
fn pending_outputs_are_not_overlapped() {
    let coming = busy(sst(u64::MAX, 6, 0, 400, 2_000));
    let mut candidates = flushed(4, 60);
    candidates.push(coming);
    check("level 0", Compaction::Leveled, &candidates, None);
    let beyond = busy(sst(u64::MAX, 6, 0, 2_000, 3_000));
    candidates[4] = beyond;
    check(
        "no overlap with the pending output",
        Compaction::Leveled,
        &candidates,
        Some((&[0, 1, 2, 3], 6, CompactionReason::Level0, false)),
    );
}

#[test]
fn corrupt_sstables_move_to_level_0() {
    let corrupt = |sequence, level| CompactionCandidate { corrupt: true, ..sst(sequence, level, 90, 0, 999) };
    let mut candidates = flushed(4, 60);
    candidates.extend([corrupt(9, 6)]);
    check(
        "moved to level 0",
        Compaction::Leveled,
        &candidates,
        Some((&[9], 0, CompactionReason::Corrupt, true)),
    );
    candidates[4] = corrupt(9, 0);
    check(
        "excluded from compaction",
        Compaction::Leveled,
        &candidates,
        Some((&[0, 1, 2, 3], 6, CompactionReason::Level0, false)),
    );
}

#[test]
fn purgeable_entries_trigger_compaction() {
    let old = |sequence, level, purgeable, first, last| CompactionCandidate {
        purgeable,
        ..sst(sequence, level, 90, first, last)
    };
    let check_both = |what, candidates: &[CompactionCandidate], leveled, tiered| {
        check(what, Compaction::Leveled, candidates, leveled);
        check(what, Compaction::Tiered, candidates, tiered);
    };
    let alone = |sequence: &'static [u64], level| Some((sequence, level, CompactionReason::Purge, false));
    check_both("too few purgeable entries", &[old(1, 6, 19, 0, 9)], None, None);
    check_both("in the deepest level", &[old(1, 6, 20, 0, 9)], alone(&[1], 6), alone(&[1], 0));
    check_both(
        "largest share first",
        &[old(1, 6, 20, 0, 9), old(2, 6, 90, 10, 19)],
        alone(&[2], 6),
        alone(&[2], 0),
    );
    // Enough data for two levels.
    let two = [old(1, 5, 50, 0, 9), sst(2, 6, 90, 5, 20), sst(3, 6, 2_000, 100, 200)];
    check_both("includes overlapping SSTables", &two, alone(&[1, 2], 6), alone(&[1], 0));
    check_both("an overlapping SSTable is busy", &[two[0], busy(two[1]), two[2]], None, alone(&[1], 0));
    check_both("busy", &[busy(old(1, 6, 100, 0, 9))], None, None);
}

#[test]
fn full_tiers_are_merged_smallest_first() {
    let check = |sizes: &[u64], expected: Option<&[u64]>| {
        let candidates: Vec<_> = (0..).zip(sizes).map(|(i, &bytes)| sst(i, 0, bytes, 0, 9)).collect();
        let expected = expected.map(|inputs| (inputs, 0, CompactionReason::Tier, false));
        check(&format!("{sizes:?}"), Compaction::Tiered, &candidates, expected);
    };
    check(&[], None);
    check(&[10, 20, 30], None);
    check(&[10, 20, 30, 50], Some(&[0, 1, 2, 3]));
    check(&[10, 20, 30, 51], None);
    check(&[1000, 10, 1100, 1200, 30, 2000], Some(&[0, 2, 3, 5]));
    check(&[1000, 10, 1100, 1200, 30, 2001], None);
    check(&[9000, 9000, 9000, 9000, 5, 5, 5, 5], Some(&[4, 5, 6, 7]));
    check(&[7, 6, 5, 4, 3, 2, 1], Some(&[1, 2, 3, 4, 5, 6]));
    check(&[1000, 2100, 4500, 9300, 20_000], None);
}

#[test]
fn deeper_levels_join_the_tiers_once_level_0_is_as_large() {
    let mut candidates: Vec<_> = (0..4).map(|i| sst(i, 6, 100, i * 10, i * 10 + 9)).collect();
    candidates.push(sst(4, 0, 399, 0, 99));
    check("level 0 is smaller", Compaction::Tiered, &candidates, None);
    candidates[4].bytes = 400;
    check(
        "level 0 is as large",
        Compaction::Tiered,
        &candidates,
        Some((&[0, 1, 2, 3], 0, CompactionReason::Tier, false)),
    );
    candidates.extend((5..8).map(|i| sst(i, 0, 400, 0, 99)));
    let level0: &[u64] = &[4, 5, 6, 7];
    check(
        "level 0 comes first",
        Compaction::Tiered,
        &candidates,
        Some((level0, 0, CompactionReason::Tier, false)),
    );
}

#[test]
fn tiers_are_compacted_before_writes_stall() {
    let options = CompactionOptions { level0_max: 8, ..options() };
    let mut candidates: Vec<_> = (0..5).map(|i| sst(i, 0, 100 << (2 * i), 0, 9)).collect();
    assert_eq!(choose(&candidates, Compaction::Tiered, &options), None);
    candidates.push(sst(5, 0, 1_000_000, 0, 9));
    let inputs = choose(&candidates, Compaction::Tiered, &options).map(|choice| choice.inputs);
    assert_eq!(inputs, Some(vec![0, 1, 2, 3]));
}

/// For any SSTable sizes, repeatedly applying the picked compaction terminates and leaves levels that are
/// disjoint and not too large.
#[test]
fn compaction_picking_terminates() {
    let mut seed = 7u64;
    let mut below = |bound: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % bound
    };
    for strategy in [Compaction::Leveled, Compaction::Tiered] {
        let (mut tables, mut sequence, mut merges) = (Vec::<CompactionCandidate>::new(), 0, 0u32);
        for _ in 0..300 {
            sequence += 1;
            let first = below(500);
            tables.push(sst(sequence, 0, 20 + below(200), first, first + 1 + below(500)));
            while let Some(choice) = choose(&tables, strategy, &options()) {
                merges += 1;
                assert!(merges < 10_000, "compaction does not terminate");
                assert!(!choice.inputs.is_empty());
                let (inputs, rest): (Vec<_>, Vec<_>) =
                    tables.into_iter().partition(|c| choice.inputs.contains(&c.sequence));
                assert_eq!(inputs.len(), choice.inputs.len());
                tables = rest;
                if choice.trivial_move {
                    tables.extend(
                        inputs.iter().map(|c| CompactionCandidate { level: choice.output_level, ..*c }),
                    );
                } else {
                    sequence += 1;
                    let first = inputs.iter().map(|c| c.first).min().expect("at least one input");
                    let last = inputs.iter().map(|c| c.last).max().expect("at least one input");
                    // Model overwrites: the output size is capped by the number of distinct keys in its
                    // range.
                    let bytes: u64 = inputs.iter().map(|c| c.bytes).sum();
                    let output = sst(
                        sequence,
                        choice.output_level,
                        bytes.min((last.0 - first.0) * 8),
                        first.0,
                        last.0,
                    );
                    tables.push(output);
                }
                for level in 1..=LEVEL_MAX {
                    let mut here: Vec<_> = tables.iter().filter(|c| c.level == level).collect();
                    here.sort_by_key(|c| c.first);
                    assert!(here.windows(2).all(|p| p[0].last < p[1].first), "level {level} overlaps");
                }
            }
            assert!(tables.len() < 40);
        }
        assert_eq!(pending_bytes(&tables, strategy, &options()), 0);
        assert!(merges > 30);
    }
}

#[test]
fn pending_bytes_counts_compaction_inputs() {
    let mut candidates = flushed(4, 60);
    candidates.push(sst(10, 6, 90, 0, 500));
    assert_eq!(pending_bytes(&candidates, Compaction::Leveled, &options()), 330);
    assert_eq!(pending_bytes(&candidates[1..], Compaction::Leveled, &options()), 0);
    // Level 0 is merged first, which leaves the other SSTable alone in its tier.
    assert_eq!(pending_bytes(&candidates, Compaction::Tiered, &options()), 240);
}

#[test]
fn time_windows_are_merged_separately_and_expire_first() {
    use CompactionReason::{Expired, SplitByWindow, Tier};
    let of = |sequence, window, bytes| CompactionCandidate { window, ..sst(sequence, 0, bytes, 0, 999) };
    let old = |sequence, expiry| CompactionCandidate { expiry, ..of(sequence, 0, 100) };
    let expect = |what, candidates: &[CompactionCandidate], expected: Option<(&[u64], CompactionReason)>| {
        let expected = expected.map(|(inputs, reason)| (inputs, 0, reason, false));
        check(what, Compaction::TimeWindow(TimeWindow::DAY), candidates, expected);
    };
    let newest = [of(1, 9, 100), of(2, 9, 100), of(3, 9, 100)];
    let with = |others: &[CompactionCandidate]| [&newest[..], others].concat();
    expect("different windows", &with(&[of(4, 8, 100)]), None);
    expect("a full tier", &with(&[of(4, 9, 100)]), Some((&[1, 2, 3, 4], Tier)));
    expect("a past window", &with(&[of(4, 8, 100), of(5, 8, 60)]), Some((&[4, 5], Tier)));
    expect("a few late rows", &with(&[of(4, 8, 100), of(5, 8, 10)]), None);
    expect("ingested", &with(&[sst(4, 6, 100, 0, 999)]), Some((&[4], SplitByWindow)));
    let (expired, retained) = (old(5, SstExpiry::Expired), old(6, SstExpiry::Retained));
    expect("expired", &with(&[of(4, 9, 100), expired, retained]), Some((&[5, 6], Expired)));
    expect("retained", &with(&[retained]), None);
    expect("retained for each other", &[retained, old(7, SstExpiry::Retained)], Some((&[6, 7], Expired)));
}

#[test]
fn one_split_by_window_runs_at_a_time() {
    let strategy = Compaction::TimeWindow(TimeWindow::DAY);
    let file = |n: u64| CompactionCandidate { purgeable: 50, ..sst(n, 6, 100, n, n) };
    let mut ingested: Vec<_> = (0..20).map(file).collect();
    assert_eq!(pending_bytes(&ingested, strategy, &options()), 2_000);
    ingested[0].busy = true;
    check("a split is running", strategy, &ingested, None);
}
