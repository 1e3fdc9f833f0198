//! Bugs planted at a node's client interface, by altering a statement before the node sees it or a reply
//! before the client does.

use crate::bug::Bug;
use crate::table_options::{KEYSPACE, TABLE};
use dunlin_cql::{Body, CqlReply};
use dunlin_node::{Node, Worker};
use dunlin_testkit::executor::{MachineId, SimWorld};

/// [`Bug::WriteDuplicated`] repeats one in this many writes.
const REPEATED_EVERY: u64 = 4;

/// Executes a statement on a worker of a node, applying the planted bug if there is one.
pub async fn execute(
    planted: Option<Bug>,
    world: &SimWorld,
    host: MachineId,
    node: &Node,
    worker: usize,
    text: &str,
) -> CqlReply {
    let worker = &node.workers[worker];
    let Some(bug) = planted else { return worker.session().execute(text).await };
    let is_write = text.contains("INSERT") || text.contains("DELETE");
    if bug == Bug::WriteDuplicated && is_write && world.random(host).is_multiple_of(REPEATED_EVERY) {
        worker.session().execute(&rewrite(text, " AND REQUEST", |_| String::new())).await;
    }
    let copies = node.config.cluster.default_replication_factor;
    let now = world.wall_micros(host);
    let truncated_id = || node.view().schema.table("emptied", "t").map(|table| table.id);
    let planned = truncated_id();
    let mut reply = worker.session().execute(&rewrite_statement(bug, text, is_write, copies, now)).await;
    if bug == Bug::TruncatedNotReplanned && text.contains("USING") && truncated_id() != planned {
        return worker.session().execute("SELECT * FROM emptied.gone;").await;
    }
    match (bug, &mut reply.body) {
        (Bug::UnknownReportedRejected, Body::Error { fields, .. }) => {
            let applied = fields.iter_mut().filter(|(name, _)| name == "applied");
            for (_, value) in applied {
                "no".clone_into(value);
            }
        }
        (Bug::BlindDeleteAcknowledged, Body::Error { message, .. })
            if text.starts_with("DELETE") && message.contains("no owner of the key responds") =>
        {
            reply.body = Body::Ok(Default::default());
        }
        // All siblings of a key share a context.
        (Bug::SiblingsCollapse, Body::Rows { rows, .. }) if text.contains("WHERE") => rows.truncate(1),
        (Bug::ContextTooWide, Body::Ok(fields)) => {
            let context = fields.iter_mut().find(|(name, _)| name == "context");
            if let (Some((_, context)), Some(wider)) = (context, context_of_all(worker, text).await) {
                *context = wider;
            }
        }
        _ => {}
    }
    reply
}

/// Alters a page that follows the page `previous`, if [`Bug::PageRepeatsRow`] is planted.
pub fn alter_page(bug: Option<Bug>, previous: Option<&CqlReply>, page: &mut CqlReply) {
    if bug == Some(Bug::PageRepeatsRow)
        && let Some(Body::Rows { rows: earlier, .. }) = previous.map(|previous| &previous.body)
        && let Body::Rows { rows, .. } = &mut page.body
    {
        rows.splice(..0, earlier.last().cloned());
    }
}

/// Executes pipelined statements concurrently if [`Bug::PipelineUnordered`] is planted; `None` otherwise.
pub async fn execute_unordered(
    planted: Option<Bug>,
    worker: &Worker,
    statements: &[String],
) -> Option<Vec<CqlReply>> {
    if planted != Some(Bug::PipelineUnordered) {
        return None;
    }
    let execute = |text| async move { worker.session().execute(text).await };
    Some(futures::future::join_all(statements.iter().map(String::as_str).map(execute)).await)
}

/// Rewrites a statement's text so that it behaves as if the node had `bug`. `copies` is the replication
/// factor, and `now` the timestamp to add, in microseconds.
pub fn rewrite_statement(bug: Bug, text: &str, is_write: bool, copies: u32, now: u64) -> String {
    let with_level = |change: &dyn Fn(&str) -> String| {
        rewrite(text, "CONSISTENCY", |level| format!("CONSISTENCY {}", change(level)))
    };
    match bug {
        Bug::AckBeforeSync if is_write && !text.contains("DURABILITY") => {
            with_level(&|level| format!("{level} AND DURABILITY buffered"))
        }
        Bug::NewerWriteIgnored if is_write && !text.contains("TIMESTAMP") => {
            with_level(&|level| format!("{level} AND TIMESTAMP {now}"))
        }
        Bug::WriteQuorumShort if is_write => with_level(&|level| one_short(level, copies).to_owned()),
        Bug::ReadOneOnly if !is_write => with_level(&|_| "ONE".to_owned()),
        Bug::CellCleared => text.replace("SET a =", "SET b = null, a ="),
        Bug::BatchNotLogged => text.replace("BEGIN BATCH", "BEGIN UNLOGGED BATCH"),
        Bug::TimestampIgnored => rewrite(text, " AND TIMESTAMP", |_| String::new()),
        Bug::AfterIgnored => rewrite(text, " AND AFTER", |_| String::new()),
        Bug::RequestIdIgnored | Bug::ReceiptIgnored | Bug::IncrementRepeated => {
            rewrite(text, " AND REQUEST", |_| String::new())
        }
        Bug::RemovalLeavesMembers if text.starts_with("DELETE document[") => {
            text.replacen("document[", "\"$members\"[", 1).replacen("']", "/']", 1)
        }
        Bug::RemovalTakesUnseen if text.starts_with("DELETE document[") => {
            rewrite(text, " AND CONTEXT", |_| String::new())
        }
        Bug::PatchAppliedAsPut => text.replace("document = document +", "document ="),
        Bug::TtlIgnored => rewrite(text, " AND TTL", |_| String::new()),
        Bug::ExpiresWithoutTtl if text.starts_with("INSERT") && !text.contains("TTL") => {
            with_level(&|level| format!("{level} AND TTL 1"))
        }
        Bug::BatchTruncated if text.starts_with("BEGIN") => match text.rsplitn(3, "; ").nth(2) {
            Some(first) => format!("{first}; APPLY BATCH;"),
            None => text.to_owned(),
        },
        _ => text.to_owned(),
    }
}

/// Replaces every `name value` clause in `text` with the result of `clause(value)`.
fn rewrite(text: &str, name: &str, clause: impl Fn(&str) -> String) -> String {
    let name = format!("{name} ");
    let mut parts = text.split(&name);
    let mut rewritten = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (value, rest) = part.split_at(part.find([' ', ';']).unwrap_or(part.len()));
        rewritten += &clause(value);
        rewritten += rest;
    }
    rewritten
}

/// Returns the consistency level that requires one replica fewer, or `level` itself if there is none.
fn one_short(level: &str, copies: u32) -> &str {
    let needed = match level {
        "QUORUM" | "LOCAL_QUORUM" => copies / 2 + 1,
        "ALL" => copies,
        "TWO" => 2,
        _ => 1,
    };
    match needed {
        2 => "ONE",
        3 => "TWO",
        4 => "THREE",
        _ => level,
    }
}

/// Returns a causal context that covers all current values of the key that the statement `write` modifies.
async fn context_of_all(worker: &Worker, write: &str) -> Option<String> {
    let key = ["VALUES ('", "WHERE k = '"]
        .iter()
        .find_map(|before| write.split_once(before))?
        .1
        .split('\'')
        .next()?;
    let table = format!("{KEYSPACE}.{TABLE}");
    let select = format!("SELECT CONTEXT(v) FROM {table} WHERE k = '{key}' USING CONSISTENCY ONE;");
    match worker.session().execute(&select).await.body {
        Body::Rows { rows, .. } => Some(rows.first()?.first()?.to_text()?.to_string()),
        _ => None,
    }
}
