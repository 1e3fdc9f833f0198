//! Integration tests of the partitioners.

use crate::hub::{Hub, run};
use crate::support::{config, is_converged, ok, start, stop, try_start, until, wait_until_unlocked};
use dunlin_node::config::Config;
use dunlin_ring::Partitioner;
use dunlin_testkit::fs::MemFs;
use std::sync::Arc;

/// Keys whose Cassandra token is 42.
const COLLIDING: [&str; 3] = [
    "0x22d746abd182eefcc1e8675e9baa05c5",
    "0x40eb8e785dea63bc86e772bf9cc1df3b",
    "0x7dd42807172e86b31db1cc5fc4b33589",
];

/// A key of every type, with the token that Cassandra 5.0.9 gives it.
const TOKENS: &[(&str, &str, i64)] = &[
    ("ascii", "'abc'", -5_434_086_359_492_102_041),
    ("bigint", "-2", -1_469_196_152_397_050_732),
    ("blob", "0xff80", 8_915_363_533_249_992_128),
    ("boolean", "true", 8_849_112_093_580_131_862),
    ("date", "'1969-07-20'", 2_295_080_812_247_427_729),
    ("decimal", "-1.50", -4_135_273_755_959_411_562),
    ("double", "-0.5", 2_361_327_360_906_310_202),
    ("float", "1.5", 731_613_433_076_368_549),
    ("inet", "'::1'", 2_589_554_819_249_504_804),
    ("int", "-3", -3_728_575_298_071_870_435),
    ("smallint", "-4", -7_803_028_321_814_985_321),
    ("text", "'naïve'", -8_781_071_836_231_099_793),
    ("time", "'12:34:56.789'", 1_776_994_216_341_156_591),
    ("timestamp", "-5", -3_990_791_270_766_580_267),
    ("timeuuid", "50554d6e-29bb-11e5-b345-feff819cdc9f", 5_656_618_555_219_578_417),
    ("tinyint", "-6", -3_532_541_654_160_927_043),
    ("uuid", "f47ac10b-58cc-4372-a567-0e02b2c3d479", 3_078_397_264_688_283_949),
    ("varint", "-129", 7_965_412_786_603_682_042),
    ("frozen<list<bigint>>", "[2, -1]", 2_938_085_233_248_146_040),
    ("frozen<set<bigint>>", "{2, -1}", -8_279_859_459_091_770_061),
    ("frozen<map<text, int>>", "{'b': 1, 'a': 2}", -8_749_636_574_806_197_912),
    ("tuple<bigint, text>", "(-1, null)", -3_132_339_846_578_849_282),
    ("frozen<pair>", "{a: -1}", -3_132_339_846_578_849_282),
    ("vector<float, 2>", "[1.5, -2]", 5_570_652_396_474_242_094),
];

fn siphash(i: u16) -> Config {
    let mut config = config(i, 1);
    config.cluster.partitioner = Partitioner::SipHash;
    config
}

fn murmur3(i: u16) -> Config {
    let mut config = config(i, 1);
    config.cluster.default_replication_factor = 2;
    config
}

#[test]
fn node_with_another_partitioner_can_neither_join_nor_start() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let advice = "set cluster.partitioner = \"murmur3\"";
        let first = start(&hub, &disks[0], murmur3(1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        let second = start(&hub, &disks[1], siphash(2), 2);
        until("the node reports why it cannot join", || {
            second.readiness.summary().is_some_and(|why| why.contains(advice))
        })
        .await;
        assert_eq!(first.view().newest_layout().unwrap().members.len(), 1);
        stop(second).await;
        stop(first).await;
        wait_until_unlocked(&disks).await;
        let error = try_start(&hub, &disks[0], siphash(1), 1).err().unwrap().to_string();
        assert!(error.contains(advice), "{error}");
    });
}

#[test]
fn keys_with_the_same_token_stay_distinct_across_restart_join_and_paging() {
    run(async {
        let (hub, disks) = (Arc::new(Hub::default()), [MemFs::new(), MemFs::new()]);
        let first = start(&hub, &disks[0], murmur3(1), 1);
        until("ready", || first.readiness.not_ready_reason().is_none()).await;
        ok(&first, "CREATE TABLE numbers (k bigint PRIMARY KEY, v text)").await;
        let route = ok(&first, "EXPLAIN SELECT * FROM numbers WHERE k = -1").await;
        assert!(
            route.contains("\t7071048584287372947\t"),
            "should show the token that a driver computes: {route}"
        );
        ok(&first, "CREATE TABLE t (k blob PRIMARY KEY, v blob)").await;
        for key in COLLIDING {
            ok(&first, &format!("INSERT INTO t (k, v) VALUES ({key}, {key}) USING CONSISTENCY ONE")).await;
        }
        stop(first).await;
        wait_until_unlocked(&disks).await;
        let nodes = [1, 2].map(|i| start(&hub, &disks[usize::from(i) - 1], murmur3(i), i));
        until("two nodes in one layout", || is_converged(&nodes, 2)).await;
        let [first, second] = nodes;
        stop(first).await;
        let (mut session, mut page) = (second.session(), String::new());
        session.execute("PAGING 1").await;
        for key in COLLIDING {
            let reply =
                session.execute(&format!("SELECT k, v, TOKEN(k) FROM t USING CONSISTENCY ONE{page}")).await;
            let shown = String::from_utf8(reply.to_bytes()).unwrap();
            assert!(shown.contains(&format!("{key}\t{key}\t42\n")), "{shown}");
            page = format!(" AND PAGE '{}'", reply.field("page").unwrap_or_default());
        }
        second.stop().await;
    });
}

#[test]
fn keys_of_every_type_have_the_tokens_of_cassandra_by_default() {
    run(async {
        let (hub, disk) = (Arc::new(Hub::default()), MemFs::new());
        let node = start(&hub, &disk, config(1, 1), 1);
        until("ready", || node.readiness.not_ready_reason().is_none()).await;
        ok(&node, "CREATE TYPE pair (a bigint, b text)").await;
        let simple = TOKENS.iter().map(|&(ty, key, token)| {
            (format!("k {ty} PRIMARY KEY"), "k", format!("(k) VALUES ({key})"), token)
        });
        let composite = (
            "a bigint, b text, c int, PRIMARY KEY ((a, b), c)".to_owned(),
            "a, b",
            "(a, b, c) VALUES (-2, '', 1)".to_owned(),
            2_881_526_754_909_606_708,
        );
        for (n, (columns, key, values, token)) in simple.chain([composite]).enumerate() {
            ok(&node, &format!("CREATE TABLE t{n} ({columns})")).await;
            ok(&node, &format!("INSERT INTO t{n} {values} USING CONSISTENCY ONE")).await;
            let shown = ok(&node, &format!("SELECT TOKEN({key}) FROM t{n} USING CONSISTENCY ONE")).await;
            assert!(shown.contains(&format!("\t{token}\n")), "{columns}: {shown}");
        }
        stop(node).await;
    });
}
