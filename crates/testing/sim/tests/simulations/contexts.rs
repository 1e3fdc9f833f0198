//! Scripted tests of `IF CONTEXT`.

use crate::script::{Script, options, run};
use futures::future::join_all;

async fn read_context(script: &Script) -> String {
    let reply = script.execute(0, "SELECT CONTEXT(v) FROM ks.t WHERE k = 'a'").await;
    let (_, rest) = reply.split_once("ROW\t").or(reply.split_once("context=")).expect("a context");
    rest.lines().next().expect("a token").to_owned()
}

/// Writes with the same condition through all nodes at once, and returns how many writes were applied.
async fn race(script: &Script, context: &str) -> usize {
    let insert = format!("INSERT INTO ks.t (k, v) VALUES ('a', 'same') IF CONTEXT = '{context}'");
    let replies = join_all([0, 1, 2].map(|machine| script.execute(machine, &insert))).await;
    replies.iter().filter(|reply| reply.contains("ROW\ttrue")).count()
}

#[test]
fn context_admits_one_write_across_restarts_and_purges() {
    for conflicts in ["last_write_wins", "siblings"] {
        run(options(3), "'dc1': 3", move |script| async move {
            script.recreate_table(conflicts).await;
            assert_eq!(race(&script, &read_context(&script).await).await, 1);

            let before_restart = read_context(&script).await;
            script.restart_all().await;
            assert_eq!(race(&script, &before_restart).await, 1);

            let live = read_context(&script).await;
            script.execute(0, "DELETE FROM ks.t USING CONSISTENCY ALL WHERE k = 'a'").await;
            let deleted = read_context(&script).await;
            assert!(script.is_purged_within(script.at().table, 120).await);
            assert_eq!(race(&script, &live).await, 0);
            assert_eq!(race(&script, &deleted).await, 1);
        });
    }
}
