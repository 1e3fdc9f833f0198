//! Integration tests of clients that pass each write the context of their previous one (invariant V20).

use crate::hub::{Hub, run};
use crate::support::{config, ok, start_cluster, stop_all, three_disks};
use dunlin_node::Node;
use dunlin_types::ErrorCode;
use std::sync::Arc;

/// More writes than a context has room for, even if each node had its own room.
const WRITES: usize = 240;

/// A client that never reads, and uses the nodes in turn.
struct Chain<'a> {
    nodes: &'a [Arc<Node>],
    context: String,
    writes: usize,
}

impl Chain<'_> {
    /// Executes a statement, in which `$USING` stands for the context. Returns whether it was applied.
    async fn write(&mut self, statement: &str) -> bool {
        let using = format!("USING CONSISTENCY ALL AND CONTEXT '{}'", self.context);
        self.writes += 1;
        let node = &self.nodes[self.writes % self.nodes.len()];
        let reply = node.session().execute(&statement.replace("$USING", &using)).await;
        let text = String::from_utf8_lossy(&reply.to_bytes()).into_owned();
        if let Some(code) = reply.code() {
            assert_eq!(code, ErrorCode::BadContext, "{text}");
            assert!(text.contains("applied=no") && text.contains("read the key again"), "{text}");
            return false;
        }
        let context = text.split_whitespace().find_map(|field| field.strip_prefix("context="));
        self.context = context.expect("a context").to_owned();
        assert!(self.context.len() < 3000, "{text}");
        true
    }

    /// Executes another client's write on the node of the last one, so that their dots alternate.
    async fn interleave(&self, statement: &str) {
        ok(&self.nodes[self.writes % self.nodes.len()], statement).await;
    }
}

async fn rows(node: &Node, select: &str) -> Vec<String> {
    let reply = ok(node, &format!("{select} USING CONSISTENCY ALL")).await;
    reply.lines().filter_map(|line| Some(line.strip_prefix("ROW\t")?.to_owned())).collect()
}

/// Creates a map, to which the chain adds the keys from 0 and another client those from 1000.
async fn fill_map(nodes: &[Arc<Node>]) -> Chain<'_> {
    ok(&nodes[0], "CREATE TABLE t (k int PRIMARY KEY, m map<int, int>) WITH conflicts = 'siblings'").await;
    let mut chain = Chain { nodes, context: String::new(), writes: 0 };
    for key in 0..WRITES {
        assert!(chain.write(&format!("UPDATE t $USING SET m[{key}] = 1 WHERE k = 0")).await);
        chain.interleave(&format!("UPDATE t SET m[{}] = 1 WHERE k = 0", 1000 + key)).await;
    }
    chain
}

#[test]
fn change_of_an_own_element_takes_effect_or_is_refused() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &three_disks(), |i| config(i, 3)).await;
        let mut chain = fill_map(&nodes).await;

        let mut applied = Vec::new();
        for key in (0..WRITES).rev() {
            let (value, shown) = if key % 2 == 0 { ("null", "\\N") } else { ("2", "2") };
            let is_applied =
                chain.write(&format!("UPDATE t $USING SET m[{key}] = {value} WHERE k = 0")).await;
            let found = rows(&nodes[0], &format!("SELECT m[{key}] FROM t WHERE k = 0")).await;
            assert_eq!(found, [if is_applied { shown } else { "1" }], "{key}");
            applied.push(is_applied);
        }
        assert!(applied[..60].iter().all(|is_applied| *is_applied) && applied.contains(&false));

        for statement in ["UPDATE t $USING SET m = {}", "DELETE m FROM t $USING", "DELETE FROM t $USING"] {
            assert!(!chain.write(&format!("{statement} WHERE k = 0")).await, "{statement}");
        }
        let context = rows(&nodes[0], "SELECT CONTEXT(m) FROM t WHERE k = 0").await.remove(0);
        assert!(Chain { context, ..chain }.write("DELETE FROM t $USING WHERE k = 0").await);
        assert!(rows(&nodes[0], "SELECT m FROM t WHERE k = 0").await.is_empty());
        stop_all(&nodes).await;
    });
}

#[test]
fn long_chain_removes_no_write_of_another_client() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &three_disks(), |i| config(i, 3)).await;
        let mut chain = fill_map(&nodes).await;
        for key in (1000..1000 + WRITES).step_by(7) {
            chain.write(&format!("DELETE m[{key}] FROM t $USING WHERE k = 0")).await;
            assert_eq!(rows(&nodes[1], &format!("SELECT m[{key}] FROM t WHERE k = 0")).await, ["1"]);
        }

        // No replica has the note of the forgotten writes, so a read must not wait for it.
        ok(&nodes[2], &format!("SELECT m[0] FROM t WHERE k = 0 USING AFTER '{}'", chain.context)).await;
        stop_all(&nodes).await;
    });
}

#[test]
fn long_chain_goes_on_patching_a_document_but_leaves_no_member_that_it_removes() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &three_disks(), |i| config(i, 3)).await;
        let patch =
            |using: &str, json: &str| format!("UPDATE docs {using} SET document += '{json}' WHERE key = 'd'");
        // Its objects stay unseen beside those of the chain.
        ok(&nodes[0], &patch("", r#"{"mine": {"first": 0}}"#)).await;
        let mut chain = Chain { nodes: &nodes, context: String::new(), writes: 0 };
        for n in 0..WRITES {
            assert!(chain.write(&patch("$USING", &format!(r#"{{"mine": {{"m{n}": 1}}}}"#))).await, "{n}");
            chain.interleave(&patch("", &format!(r#"{{"t{n}": 1}}"#))).await;
        }

        assert!(!chain.write(&patch("$USING", r#"{"mine": {"m30": null}}"#)).await);
        assert!(!chain.write(&patch("$USING", r#"{"mine": {"m30": 2}}"#)).await);
        assert!(chain.write(&patch("$USING", r#"{"mine": {"m239": null}}"#)).await);
        let found = rows(&nodes[0], "SELECT document FROM docs WHERE key = 'd'").await;
        assert!(found.len() == 1 && found[0].contains("m238") && !found[0].contains("m239"), "{found:?}");
        stop_all(&nodes).await;
    });
}

#[test]
fn context_of_a_retried_upsert_does_not_pretend_to_remove_older_elements() {
    run(async {
        let nodes = start_cluster(&Arc::new(Hub::default()), &three_disks(), |i| config(i, 3)).await;
        ok(&nodes[0], "CREATE TABLE t (k int PRIMARY KEY, m map<int, int>)").await;
        ok(&nodes[0], "UPDATE t USING CONSISTENCY ALL SET m[1] = 1 WHERE k = 0").await;
        let upsert = "UPDATE t USING CONSISTENCY ALL AND \
                      REQUEST '6f1c1d0e-5a53-4d0b-9d57-0c6a1f2b3c4d' SET m[2] = 2 WHERE k = 0";
        ok(&nodes[0], upsert).await;

        let mut chain = Chain { nodes: &nodes, context: String::new(), writes: 0 };
        assert!(chain.write(upsert).await);
        assert!(chain.write("UPDATE t $USING SET m[3] = 3 WHERE k = 0").await);
        assert!(chain.write("DELETE m[2] FROM t $USING WHERE k = 0").await);
        assert!(!chain.write("DELETE m[1] FROM t $USING WHERE k = 0").await);
        assert_eq!(rows(&nodes[0], "SELECT m FROM t WHERE k = 0").await, ["{1: 1, 3: 3}"]);
        stop_all(&nodes).await;
    });
}
