use super::*;
use dunlin_storage::fs::create_dirs;
use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
use dunlin_types::Micros;
use dunlin_types::schema::{KeyspaceDef, Replication};
use proptest::prelude::*;
use std::collections::BTreeMap;

const NODES: usize = 3;

fn host(node: usize) -> HostId {
    HostId::from_words(0, node as u64 + 1)
}

fn with_keyspace(schema: &Schema, name: &str, by: HostId) -> Schema {
    let keyspace = KeyspaceDef {
        name: name.to_owned(),
        replication: Replication::NetworkTopology([("dc1".to_owned(), 3)].into()),
        sloppy_quorum: false,
        was_sloppy: false,
        durable_writes: true,
        id: 0,
    };
    let mut next = schema.clone();
    next.set_keyspace(name, (Micros(schema.stamp_max().0 + 1), by), Some(keyspace));
    next
}

fn open(fs: &MemFs) -> SchemaAcceptor {
    create_dirs(fs, "system").unwrap();
    SchemaAcceptor::open(Arc::new(fs.clone())).unwrap()
}

/// State of one proposer's current attempt.
#[derive(Clone, Default)]
struct ProposerAttempt {
    ballot: Option<Ballot>,
    base: Arc<Schema>,
    latest: Option<(Ballot, SchemaStamp, Schema)>,
    next: Option<Schema>,
    votes: BTreeMap<usize, bool>,
}

struct PaxosCluster {
    disks: Vec<MemFs>,
    nodes: Vec<SchemaAcceptor>,
    attempts: Vec<ProposerAttempt>,
    rounds: [u64; NODES],
    /// Committed schemas by ballot.
    chosen: BTreeMap<Ballot, Schema>,
    changes: u64,
}

impl PaxosCluster {
    fn new() -> PaxosCluster {
        let disks: Vec<MemFs> = (0..NODES).map(|_| MemFs::new()).collect();
        let nodes = disks.iter().map(open).collect();
        let tries = vec![ProposerAttempt::default(); NODES];
        PaxosCluster {
            disks,
            nodes,
            attempts: tries,
            rounds: [0; NODES],
            chosen: BTreeMap::new(),
            changes: 0,
        }
    }

    fn crash(&mut self, node: usize, seed: u64) {
        self.disks[node].crash(seed);
        self.nodes[node] = open(&self.disks[node]);
        self.attempts[node] = ProposerAttempt::default();
        self.rounds[node] = self.nodes[node].promised().round;
    }

    /// Applies the most recently committed schema on `node`.
    fn learn(&mut self, node: usize) {
        if let Some((ballot, schema)) = self.chosen.last_key_value() {
            let news = schema.since(self.nodes[node].schema().version());
            self.nodes[node].commit(*ballot, &news).unwrap();
        }
    }

    /// Delivers proposer `from`'s next request to acceptor `to` and processes the vote.
    fn step(&mut self, from: usize, to: usize) {
        let me = host(from);
        if self.attempts[from].ballot.is_none() {
            self.rounds[from] += 1;
            let ballot = Some(Ballot { round: self.rounds[from], host: me });
            self.attempts[from] = ProposerAttempt {
                ballot,
                base: self.nodes[from].schema().clone(),
                ..ProposerAttempt::default()
            };
        }
        let present = self.attempts[from].clone();
        let ballot = present.ballot.expect("just set");
        if present.votes.contains_key(&to) {
            return;
        }
        let mut base = present.base.version();
        let vote = loop {
            let proposal = present.next.as_ref().map(|next| SchemaProposal {
                delta: next.since(base),
                chain: None,
                next: ballot.next(me),
            });
            let request = VoteRequest { from: me, cluster: None, ballot, base, proposal };
            match self.nodes[to].vote(&request).unwrap() {
                Vote::Behind(older) => base = older,
                vote => break vote,
            }
        };
        let mine = &mut self.attempts[from];
        match vote {
            Vote::Promised { latest, version, delta: news, .. } => {
                mine.votes.insert(to, true);
                if mine.latest.as_ref().is_none_or(|(b, v, _)| (*b, *v) < (latest, version)) {
                    mine.latest = Some((latest, version, news));
                }
            }
            Vote::Accepted => drop(mine.votes.insert(to, true)),
            Vote::Preempted(promised) => {
                mine.votes.insert(to, false);
                self.rounds[from] = self.rounds[from].max(promised.round);
            }
            other => panic!("{other:?}"),
        }
        let yes = mine.votes.values().filter(|yes| **yes).count();
        if yes <= NODES / 2 || mine.votes.get(&from) != Some(&true) {
            return;
        }
        match mine.next.take() {
            None => {
                let mut schema = (*mine.base).clone();
                schema.merge(&mine.latest.take().expect("a quorum has promised").2);
                self.changes += 1;
                mine.next = Some(with_keyspace(&schema, &format!("k{}", self.changes % 7), me));
                mine.votes.clear();
            }
            Some(next) => {
                self.chosen.insert(ballot, next.clone());
                // The accept also promised the next ballot, so the next attempt skips the prepare phase.
                self.changes += 1;
                let name = format!("k{}", self.changes % 7);
                self.rounds[from] = self.rounds[from].max(ballot.round + 1);
                *mine = ProposerAttempt {
                    ballot: Some(ballot.next(me)),
                    base: self.nodes[from].schema().clone(),
                    next: Some(with_keyspace(&next, &name, me)),
                    ..ProposerAttempt::default()
                };
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn each_committed_schema_includes_all_earlier_ones(
        moves in proptest::collection::vec((0..NODES, 0..NODES, 0..24u8), 20..250),
    ) {
        let mut cluster = PaxosCluster::new();
        for (number, (from, to, what)) in moves.into_iter().enumerate() {
            match what {
                0 => cluster.attempts[from] = ProposerAttempt::default(),
                1 => cluster.crash(to, number as u64),
                2 => cluster.learn(to),
                _ => cluster.step(from, to),
            }
        }
        let chosen: Vec<&Schema> = cluster.chosen.values().collect();
        for pair in chosen.windows(2) {
            let mut both = pair[1].clone();
            both.merge(pair[0]);
            prop_assert_eq!(&both, pair[1]);
            prop_assert!(pair[0].version() < pair[1].version());
        }
    }
}

#[test]
fn uncontested_proposer_commits_every_round() {
    let mut cluster = PaxosCluster::new();
    for _ in 0..20 {
        for to in 0..NODES {
            cluster.step(0, to);
        }
    }
    assert!(cluster.chosen.len() >= 10, "{} of 20 rounds", cluster.chosen.len());
}

#[test]
fn acknowledged_entries_survive_a_crash_and_corruption_is_reported() {
    let fs = MemFs::new();
    let mut acceptor = open(&fs);
    let mut schema = Schema::default();
    for number in 0..2000u64 {
        let next = with_keyspace(&schema, &format!("k{}", number % 50), host(0));
        let ballot = Ballot { round: number + 1, host: host(0) };
        acceptor.commit(ballot, &next.since(schema.version())).unwrap();
        schema = next;
        if number % 97 == 0 {
            fs.crash(number);
            acceptor = open(&fs);
            assert_eq!((&**acceptor.schema(), acceptor.ballot()), (&schema, ballot));
        }
    }
    let length = read_file(&fs, FILE).unwrap().len();
    assert!(length < 600_000, "the file should be rewritten periodically, but has {length} bytes");
    let torn = fs.fork();
    torn.open(FILE, OpenMode::Write).unwrap().set_length(length as u64 - 1).unwrap();
    let kept = open(&torn);
    assert!(kept.schema().version() < schema.version(), "the torn last entry should be ignored");
    fs.open(FILE, OpenMode::Write).unwrap().write_at(60, b"!").unwrap();
    let error = SchemaAcceptor::open(Arc::new(fs)).err().unwrap().to_string();
    assert!(error.contains("system/schema is corrupt: line 2"), "{error}");
}

/// Regression test from the simulator: after a failed fsync, even the next process reads data that is not on
/// disk.
#[test]
fn file_is_rewritten_after_failed_fsync_in_previous_process() {
    let step = |number: u64| {
        let ballot = Ballot { round: number, host: host(0) };
        (ballot, with_keyspace(&Schema::default(), &format!("k{number}"), host(0)))
    };
    for before in 1..60 {
        let fs = MemFs::new();
        let mut acceptor = open(&fs);
        let write = |acceptor: &mut SchemaAcceptor, number| {
            let (ballot, news) = step(number);
            acceptor.commit(ballot, &news)
        };
        for number in 1..=before {
            write(&mut acceptor, number).unwrap();
        }
        fs.set_hook(Some(Box::new(|operation| {
            (operation.kind == FsOperationKind::Sync).then_some(FsFault::Error(io::ErrorKind::Other))
        })));
        assert!(write(&mut acceptor, before + 1).is_err());
        fs.set_hook(None);
        fs.kill();
        let mut acceptor = open(&fs);
        for number in 2..5 {
            write(&mut acceptor, before + number).unwrap();
        }
        fs.crash(before);
        assert_eq!(open(&fs).ballot(), step(before + 4).0);
    }
}

#[test]
fn proposal_that_would_lower_the_promise_is_an_error() {
    let ballot = Ballot { round: 5, host: host(0) };
    let request = |proposal| VoteRequest {
        from: host(0),
        cluster: None,
        ballot,
        base: Schema::default().version(),
        proposal,
    };
    let mut acceptor = open(&MemFs::new());
    acceptor.vote(&request(None)).unwrap();

    let proposal =
        SchemaProposal { delta: Schema::default(), chain: None, next: Ballot { round: 4, ..ballot } };
    assert_eq!(acceptor.vote(&request(Some(proposal))).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    assert_eq!(acceptor.promised(), ballot);
}

#[test]
fn proposal_is_void_in_a_later_epoch() {
    let base = Schema::default().version();
    let request = |epoch, round: u64, proposal| {
        let ballot = Ballot { round: first_round(epoch) + round, host: host(0) };
        VoteRequest { from: host(0), cluster: None, ballot, base, proposal }
    };
    let delta = with_keyspace(&Schema::default(), "k", host(0));
    let proposal = SchemaProposal { delta: delta.clone(), chain: None, next: request(3, 1, None).ballot };
    let mut acceptor = open(&MemFs::new());
    acceptor.vote(&request(3, 0, Some(proposal))).unwrap();
    assert!(acceptor.undecided_vote(3).is_some() && acceptor.undecided_vote(4).is_none());

    for (epoch, expected) in [(3, delta.version()), (4, base)] {
        let vote = acceptor.vote(&request(epoch, 5, None)).unwrap();
        assert!(matches!(vote, Vote::Promised { version, .. } if version == expected), "{vote:?}");
    }
    assert!(matches!(acceptor.vote(&request(3, 9, None)).unwrap(), Vote::Preempted(_)));
}
