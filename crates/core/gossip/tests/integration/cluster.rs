//! Tests of groups of gossip state machines: cluster formation, propagation, failures, restarts and
//! partitions.

use crate::support::*;
use dunlin_gossip::{GossipEvent, GossipRejection, key};
use dunlin_types::runtime::Rng;
use dunlin_types::{ClusterId, Generation};
use std::time::Duration;

fn log2_ceil(n: usize) -> usize {
    n.next_power_of_two().trailing_zeros() as usize
}

#[test]
fn three_nodes_form_in_a_few_rounds() {
    for seed in 0..50 {
        let mut cluster = GossipCluster::new(3, seed);
        let rounds = cluster.until(10, |c| c.all_see(&[0, 1, 2]));
        assert!(rounds <= 4, "{rounds} rounds with seed {seed}");
    }
}

#[test]
fn formation_and_propagation_take_logarithmic_time() {
    for (count, seed) in [(2, 1), (5, 2), (10, 3), (20, 4), (35, 5), (50, 6), (50, 7)] {
        let mut cluster = GossipCluster::new(count, seed);
        let everyone: Vec<usize> = (0..count).collect();
        let forming = cluster.until(60, |c| c.all_see(&everyone));
        assert!(forming <= 4 + 2 * log2_ceil(count), "{count} nodes formed in {forming} rounds");
        cluster.rounds(20);
        for round in 0..10 {
            let from = round % count;
            assert!(cluster.nodes[from].set(key::LOAD, round.to_string()));
            let spread = cluster.until(60, |c| {
                c.nodes.iter().all(|n| n.text(host(from), key::LOAD) == Some(round.to_string()))
            });
            assert!(spread <= 1 + log2_ceil(count), "update reached {count} nodes after {spread} rounds");
        }
        assert!((0..count).all(|i| cluster.downs(i) == 0), "false alarms among {count} nodes");
    }
}

#[test]
fn few_exchanges_cross_between_data_centers() {
    let mut cluster = GossipCluster::new(6, 1);
    for (i, node) in cluster.nodes.iter_mut().enumerate() {
        node.set(key::DATA_CENTER, format!("dc{}", i / 3));
    }
    cluster.rounds(20);

    let mut crossing = 0;
    for _ in 0..500 {
        cluster.now = cluster.now.after(Duration::from_millis(200));
        for i in 0..6 {
            let chosen = cluster.nodes[i].tick(cluster.now, &cluster.rng);
            assert!(!chosen.is_empty() && cluster.nodes[i].unreachable_peers(host(i)).is_empty());
            for j in (0..6).filter(|j| chosen.contains(&address(*j))) {
                crossing += usize::from(i / 3 != j / 3);
                cluster.exchange(i, j);
            }
        }
    }
    // A uniform choice of peers gives 5,400.
    assert!(crossing < 2000, "{crossing} exchanges in 100 s");
}

#[test]
fn suspect_is_probed_repeatedly_before_it_is_marked_down() {
    let mut cluster = GossipCluster::new(40, 1);
    cluster.rounds(40);
    cluster.running[0] = false;
    cluster.running[39] = false;
    let mut asked = Vec::new();
    while cluster.nodes[0].is_up(host(39)) {
        cluster.round();
        asked.push(cluster.nodes[0].tick(cluster.now, &cluster.rng).contains(&address(39)));
        // Node 0 is ticked manually here and keeps receiving the other nodes' heartbeats.
        cluster.running[0] = true;
        cluster.exchange(0, 1);
        cluster.running[0] = false;
    }
    asked.pop();
    assert!(asked.ends_with(&[true; 6]), "{asked:?}");
}

#[test]
fn partial_digests_detect_failures_without_false_positives() {
    check_partial_digests(1);
}

#[test]
#[ignore = "slow: run by `cargo xtask nightly`"]
fn partial_digests_detect_failures_with_several_seeds() {
    check_partial_digests(5);
}

/// Runs with one message in five lost.
fn check_partial_digests(seeds: u64) {
    for seed in 0..seeds {
        let (count, max) = (60, 8);
        let mut cluster = GossipCluster::configured(count, seed, |config| config.digest_nodes_max = max);
        cluster.loss = 20;
        let everyone: Vec<usize> = (0..count).collect();
        cluster.until(60, |c| c.all_see(&everyone));
        for from in 0..5 {
            cluster.nodes[from].set(key::LOAD, "new");
            cluster.until(12, |c| c.nodes.iter().all(|n| n.text(host(from), key::LOAD).is_some()));
        }
        cluster.rounds(300);
        assert!((0..count).all(|i| cluster.downs(i) == 0), "false alarms with seed {seed}");
        assert!(
            cluster.largest_digest <= max + max.div_ceil(4) + max / 2 + 1,
            "a digest names {} nodes",
            cluster.largest_digest
        );

        let (isolated, dead) = (7, 3);
        cluster.side[isolated] = 1;
        cluster.nodes[9].set(key::LOAD, "told while one node was away");
        cluster.running[dead] = false;
        let others: Vec<usize> = everyone.iter().copied().filter(|i| ![isolated, dead].contains(i)).collect();
        cluster.until(75, |c| c.all_see(&others));
        cluster.rounds(100);
        cluster.side[isolated] = 0;
        let living: Vec<usize> = everyone.into_iter().filter(|i| *i != dead).collect();
        cluster.until(60, |c| c.all_see(&living));
        cluster
            .until(60, |c| c.nodes[isolated].text(host(9), key::LOAD) == c.nodes[9].text(host(9), key::LOAD));
    }
}

#[test]
fn a_killed_node_is_convicted_in_three_to_five_seconds_and_comes_back() {
    for (count, seed) in [(3, 1), (5, 2), (20, 3)] {
        let mut cluster = GossipCluster::new(count, seed);
        cluster.rounds(100);
        cluster.running[2] = false;
        let others: Vec<usize> = (0..count).filter(|&i| i != 2).collect();
        let rounds = cluster.until(40, |c| c.all_see(&others));
        assert!((15..=26).contains(&rounds), "{rounds} rounds of 200 ms among {count}");
        cluster.rounds(50);
        assert!(
            (0..count).all(|i| i == 2 || cluster.downs(i) == 1),
            "must be marked down once and not revived by late gossip"
        );

        cluster.nodes[2] = gossip(2, 11, cluster.now);
        cluster.running[2] = true;
        cluster.until(15, |c| c.all_see(&(0..count).collect::<Vec<_>>()));
        assert!(cluster.events[0].contains(&GossipEvent::Restarted(host(2))));
        assert_eq!(cluster.nodes[0].state(host(2)).unwrap().generation, Generation(11));
    }
}

#[test]
fn scheduling_jitter_causes_no_false_positives() {
    for seed in 0..5 {
        let mut cluster = GossipCluster::new(5, seed);
        let jitter = Seeded::new(seed + 100);
        for _ in 0..500 {
            let ms = if jitter.below(20) == 0 { 200 + jitter.below(1500) } else { 150 + jitter.below(300) };
            cluster.round_after(Duration::from_millis(ms));
        }
        assert!((0..5).all(|i| cluster.downs(i) == 0), "seed {seed}");
    }
}

/// Ticks are up to 20 % late, and one exchange in ten is lost.
#[test]
fn every_interval_detects_failures_without_false_positives() {
    for ms in [10, 50, 200, 500, 1000, 2000, 5000, 10_000] {
        for (count, rounds) in [(3, 500), (10, 150)] {
            let interval = Duration::from_millis(ms);
            let mut cluster = GossipCluster::with_interval(interval, count, ms);
            cluster.loss = 10;
            let everyone: Vec<usize> = (0..count).collect();
            for _ in 0..rounds {
                let late = cluster.rng.below(200) as u32;
                cluster.round_after(interval + interval * late / 1000);
            }
            assert!(cluster.all_see(&everyone), "{count} nodes every {ms} ms");
            assert!((0..count).all(|i| cluster.downs(i) == 0), "{count} nodes every {ms} ms");
            cluster.running[2] = false;
            let others: Vec<usize> = everyone.into_iter().filter(|i| *i != 2).collect();
            let died = cluster.now;
            while !cluster.all_see(&others) {
                cluster.round_after(interval);
                let silence = cluster.now.since(died);
                assert!(silence < Duration::from_secs(6).max(interval * 13), "{count} nodes every {ms} ms");
            }
        }
    }
}

/// One exchange in ten is lost. Each node in turn dies after five minutes.
#[test]
fn mixed_intervals_detect_failures_without_false_positives() {
    let intervals = [200, 10_000, 1000, 50, 4000].map(Duration::from_millis);
    for dead in 0..intervals.len() {
        let mut cluster = GossipCluster::with_intervals(&intervals, 30 + dead as u64);
        cluster.loss = 10;
        let mut due = [cluster.now; 5];
        let mut run = |cluster: &mut GossipCluster, time: Duration| {
            let end = cluster.now.after(time);
            while cluster.now < end {
                let i = (0..due.len()).min_by_key(|i| due[*i]).unwrap();
                cluster.now = due[i];
                cluster.tick(i);
                due[i] = due[i].after(intervals[i]);
            }
        };
        run(&mut cluster, Duration::from_secs(300));
        let downs: Vec<usize> = (0..5).map(|i| cluster.downs(i)).collect();
        assert!(cluster.all_see(&[0, 1, 2, 3, 4]), "not every node sees all nodes as up");
        assert_eq!(downs, [0; 5], "healthy nodes were marked down");
        cluster.running[dead] = false;
        let slowest = Duration::from_secs(10);
        run(&mut cluster, slowest * 13);
        let others: Vec<usize> = (0..5).filter(|i| *i != dead).collect();
        assert!(cluster.all_see(&others), "node {dead} was not marked down");
    }
}

#[test]
fn isolating_one_node_marks_no_other_node_down() {
    let mut cluster = GossipCluster::new(6, 7);
    cluster.rounds(50);
    cluster.side[5] = 1;
    cluster.rounds(150);
    assert!(cluster.all_see(&[0, 1, 2, 3, 4]) && cluster.live(5).len() == 1);
    cluster.side[5] = 0;
    // Node 5 considers all others down when it reconnects. That view does not spread, and both sides mark
    // each other up.
    cluster.exchange(5, 3);
    assert!(cluster.nodes[3].is_up(host(5)) && cluster.nodes[5].is_up(host(3)));
    cluster.rounds(50);
    assert!(cluster.all_see(&[0, 1, 2, 3, 4, 5]));
    for events in &cluster.events[..5] {
        let downs: Vec<&GossipEvent> = events.iter().filter(|e| matches!(e, GossipEvent::Down(_))).collect();
        assert_eq!(downs, [&GossipEvent::Down(host(5))]);
    }
}

#[test]
fn reachability_reports_reach_every_node() {
    let mut cluster = GossipCluster::new(5, 11);
    cluster.rounds(600);
    let unreachable = |c: &GossipCluster, by: usize, of: usize| -> Vec<(usize, bool)> {
        let reported = c.nodes[by].unreachable_peers(host(of)).into_iter();
        reported.map(|(u, _)| ((0..5).find(|i| host(*i) == u.host).unwrap(), u.down)).collect()
    };
    let all = |c: &GossipCluster, of: usize, expected: &[(usize, bool)]| {
        (0..5).filter(|i| c.running[*i]).all(|by| unreachable(c, by, of) == expected)
    };
    assert!((0..5).all(|of| all(&cluster, of, &[])), "a healthy cluster must report no unreachable peers");

    cluster.blocked_links.insert((1, 3));
    let blocked = cluster.now;
    cluster.until(60, |c| all(c, 3, &[(1, false)]));
    cluster.rounds(50);
    assert!(
        all(&cluster, 1, &[]) && all(&cluster, 3, &[(1, false)]),
        "only node 3 must report a peer (node 1) as unreachable"
    );
    assert!((0..5).all(|i| cluster.downs(i) == 0), "indirect heartbeats must keep both nodes up");
    let (_, age) = cluster.nodes[0].unreachable_peers(host(3))[0];
    assert!(age.abs_diff(cluster.now.since(blocked)).as_millis() <= 1000, "{age:?}");

    cluster.running[4] = false;
    cluster.until(40, |c| all(c, 3, &[(1, false), (4, true)]) && all(c, 0, &[(4, true)]));
    cluster.blocked_links.clear();
    cluster.nodes[4] = gossip(4, 11, cluster.now);
    cluster.running[4] = true;
    cluster.until(20, |c| (0..5).all(|of| all(c, of, &[])));
}

#[test]
fn silence_and_phi_of_a_dead_peer_count_from_its_last_heartbeat() {
    let mut cluster = GossipCluster::new(3, 11);
    cluster.rounds(100);
    cluster.running[2] = false;
    let stopped = cluster.now;
    cluster.until(40, |c| !c.nodes[0].is_up(host(2)));

    let (_, silence) = cluster.nodes[0].unreachable_peers(host(0))[0];
    assert!(silence.abs_diff(cluster.now.since(stopped)).as_millis() <= 400, "{silence:?}");

    let phi = |c: &GossipCluster, of: usize| c.nodes[0].phi(host(of), c.now);
    assert!(phi(&cluster, 2).is_some_and(|phi| (8.0..100.0).contains(&phi)));
    cluster.rounds(300);
    assert_eq!([0, 2].map(|of| phi(&cluster, of)), [None, Some(1000.0)]);
}

#[test]
fn peers_cannot_overwrite_a_nodes_own_state() {
    let now = dunlin_types::MonoTime(0);
    let (mut a, b) = (gossip(0, 10, now), gossip(1, 10, now));
    a.set(key::LOAD, "mine");
    let mut former = gossip(0, 10, now);
    for load in 0..9 {
        former.set(key::LOAD, load.to_string());
    }
    let mut nodes = former.announce_shutdown().delta.nodes;
    for node in &mut nodes {
        node.heartbeat += 1000;
    }
    let ack = dunlin_gossip::Ack { header: b.header(), delta: dunlin_gossip::Delta { nodes } };
    let before = a.state(host(0)).cloned();
    a.handle_ack(ack, now).unwrap();
    // The node's state is unchanged; a heartbeat ahead of its own only signals that it was rolled back.
    assert_eq!(
        (a.state(host(0)).cloned(), a.take_events()),
        (before, vec![GossipEvent::Superseded(Generation(10))])
    );
}

#[test]
fn full_peer_table_evicts_the_longest_silent_down_node() {
    let mut now = dunlin_types::MonoTime(0);
    let mut observer = gossip(0, 1, now);
    let mut meet = |i: usize, now| {
        let farewell = gossip(i, 1, now).announce_shutdown();
        observer.handle_ack(farewell, now).unwrap();
        observer.peers().len()
    };
    for i in 1..=key::NODES_MAX {
        now = now.after(Duration::from_millis(1));
        assert_eq!(meet(i, now), i);
    }
    assert_eq!(meet(key::NODES_MAX + 1, now), key::NODES_MAX);
    assert!(observer.state(host(key::NODES_MAX + 1)).is_some());
    assert!(observer.state(host(1)).is_none(), "the node that was silent longest must be evicted");
}

#[test]
fn clean_shutdown_marks_the_node_down_until_it_restarts() {
    let mut cluster = GossipCluster::new(4, 9);
    cluster.rounds(20);
    let farewell = cluster.nodes[3].announce_shutdown();
    cluster.running[3] = false;
    let now = cluster.now;
    cluster.nodes[0].handle_ack(farewell.clone(), now).unwrap();
    assert!(!cluster.nodes[0].is_up(host(3)));
    let rounds = cluster.until(10, |c| c.all_see(&[0, 1, 2]));
    assert!(rounds <= 3, "the other nodes took {rounds} rounds to see the shutdown");
    cluster.nodes[0].handle_ack(farewell, now).unwrap();
    cluster.rounds(20);
    assert!(cluster.all_see(&[0, 1, 2]));

    cluster.nodes[3] = gossip(3, 11, cluster.now);
    cluster.running[3] = true;
    cluster.until(10, |c| c.all_see(&[0, 1, 2, 3]));
}

#[test]
fn partition_is_detected_on_both_sides_and_heals() {
    let mut cluster = GossipCluster::new(6, 4);
    cluster.rounds(50);
    cluster.side = vec![0, 0, 0, 0, 1, 1];
    cluster.until(40, |c| c.all_see(&[0, 1, 2, 3]) && c.all_see(&[4, 5]));
    cluster.nodes[5].set(key::LOAD, "7");
    cluster.rounds(100);
    cluster.side = vec![0; 6];
    cluster.until(15, |c| c.all_see(&[0, 1, 2, 3, 4, 5]));
    assert_eq!(cluster.nodes[0].text(host(5), key::LOAD).as_deref(), Some("7"));
}

#[test]
fn local_pause_marks_no_peer_down() {
    let mut cluster = GossipCluster::new(3, 5);
    cluster.rounds(50);
    // Node 0 is paused for a minute, and the others mark it down.
    cluster.running[0] = false;
    cluster.rounds(300);
    cluster.running[0] = true;
    cluster.rounds(5);
    assert_eq!(cluster.downs(0), 0, "{:?}", cluster.events[0]);
    assert!(cluster.all_see(&[0, 1, 2]));
    // A peer that died during the pause is still detected.
    cluster.running[0] = false;
    cluster.running[1] = false;
    cluster.rounds(100);
    cluster.running[0] = true;
    let rounds = cluster.until(40, |c| c.all_see(&[0, 2]));
    assert!(rounds <= 26, "{rounds}");
}

#[test]
fn stalled_or_jumping_clock_marks_no_peer_down() {
    let mut cluster = GossipCluster::new(3, 6);
    cluster.rounds(50);
    for _ in 0..50 {
        cluster.round_after(Duration::ZERO);
    }
    cluster.round_after(Duration::from_secs(30));
    cluster.rounds(30);
    assert!((0..3).all(|i| cluster.downs(i) == 0));
}

#[test]
fn indirect_heartbeats_keep_nodes_up() {
    // 0 and 2 exchange with 1 only.
    let mut cluster = GossipCluster::new(3, 8);
    for _ in 0..100 {
        cluster.now = cluster.now.after(Duration::from_millis(200));
        for i in 0..3 {
            let now = cluster.now;
            cluster.nodes[i].tick(now, &cluster.rng);
        }
        cluster.exchange(0, 1);
        cluster.exchange(2, 1);
    }
    assert!(cluster.all_see(&[0, 1, 2]));
    assert!((0..3).all(|i| cluster.downs(i) == 0));
}

#[test]
fn dead_node_learned_indirectly_is_not_marked_up() {
    let mut cluster = GossipCluster::new(3, 8);
    cluster.running[2] = false;
    cluster.rounds(20);
    cluster.running[2] = true;
    cluster.exchange(2, 1);
    cluster.running[2] = false;
    cluster.exchange(0, 1);
    assert!(cluster.nodes[1].is_up(host(2)) && !cluster.nodes[0].is_up(host(2)));
    cluster.rounds(30);
    assert!(!cluster.events[0].contains(&GossipEvent::Up(host(2))));
}

#[test]
fn late_gossip_from_an_earlier_generation_is_ignored() {
    let mut cluster = GossipCluster::new(2, 1);
    cluster.rounds(5);
    let now = cluster.now;
    cluster.nodes[1].set(key::LOAD, "old");
    let old = cluster.nodes[1].announce_shutdown();
    cluster.nodes[1] = gossip(1, 11, now);
    cluster.nodes[1].set(key::LOAD, "new");
    cluster.rounds(3);
    cluster.nodes[0].handle_ack(old, now).unwrap();
    assert!(cluster.nodes[0].is_up(host(1)));
    assert_eq!(cluster.nodes[0].text(host(1), key::LOAD).as_deref(), Some("new"));
}

#[test]
fn messages_from_other_clusters_and_from_self_are_rejected() {
    let now = dunlin_types::MonoTime(0);
    let mut a = gossip(0, 1, now);
    let mut b = gossip(1, 1, now);
    let mut other_name = config(2);
    other_name.cluster_name = "else".to_owned();
    let mut other = dunlin_gossip::Gossip::new(other_name, host(2), Generation(1), now);
    assert!(matches!(a.handle_syn(other.syn(), now), Err(GossipRejection::OtherName { .. })));

    a.set_cluster(ClusterId([1; 16]));
    assert!(a.handle_syn(b.syn(), now).is_ok(), "a node without a cluster id must be accepted");
    b.set_cluster(ClusterId([2; 16]));
    assert!(matches!(a.handle_syn(b.syn(), now), Err(GossipRejection::OtherCluster { .. })));
    assert!(matches!(b.handle_syn(a.syn(), now), Err(GossipRejection::OtherCluster { .. })));

    let own = a.syn();
    assert_eq!(a.handle_syn(own, now), Err(GossipRejection::OwnHostId));
    assert_eq!(a.take_events(), vec![]);
    let mut copy = gossip(0, 2, now);
    assert_eq!(a.handle_syn(copy.syn(), now), Err(GossipRejection::OwnHostId));
    assert_eq!(a.take_events(), vec![GossipEvent::Superseded(Generation(2))]);
}

#[test]
fn node_resumed_from_an_earlier_heartbeat_detects_the_rollback() {
    let now = dunlin_types::MonoTime(0);
    for (beats, expected) in [(3, vec![]), (2, vec![GossipEvent::Superseded(Generation(9))])] {
        let after = |beats: u32| {
            let mut node = gossip(0, 9, now);
            for _ in 0..beats {
                drop(node.announce_shutdown());
            }
            node
        };
        let (mut original, mut peer) = (after(3), gossip(1, 1, now));
        let response = peer.handle_syn(original.syn(), now).unwrap();
        peer.handle_ack(original.handle_syn_ack(response, now).unwrap(), now).unwrap();
        let mut resumed = after(beats);
        resumed.handle_syn(peer.syn(), now).unwrap();
        let mut events = resumed.take_events();
        events.retain(|event| matches!(event, GossipEvent::Superseded(_)));
        assert_eq!(events, expected, "resumed after {beats} of 3 heartbeats");
    }
}

#[test]
fn joining_node_does_not_leak_peers_between_clusters() {
    let now = dunlin_types::MonoTime(0);
    let (id_a, id_b) = (ClusterId([1; 16]), ClusterId([2; 16]));
    let mut a = gossip(0, 1, now);
    let mut b = gossip(1, 1, now);
    let mut new = gossip(2, 1, now);
    a.set_cluster(id_a);
    b.set_cluster(id_b);
    let response = b.handle_syn(new.syn(), now).unwrap();
    new.handle_syn_ack(response, now).unwrap();
    let response = a.handle_syn(new.syn(), now).unwrap();
    let ack = new.handle_syn_ack(response, now).unwrap();
    a.handle_ack(ack, now).unwrap();
    assert!(a.state(host(1)).is_none() && a.is_up(host(2)));
    new.set_cluster(id_a);
    assert!(new.state(host(1)).is_none() && new.is_up(host(0)));
}

#[test]
fn removed_node_stays_removed_until_it_restarts() {
    let mut cluster = GossipCluster::new(3, 3);
    cluster.rounds(10);
    cluster.running[2] = false;
    cluster.nodes[0].remove_peer(host(2));
    cluster.rounds(10);
    assert!(cluster.nodes[0].state(host(2)).is_none());
    cluster.nodes[2] = gossip(2, 11, cluster.now);
    cluster.running[2] = true;
    cluster.until(10, |c| c.all_see(&[0, 1, 2]));
}
