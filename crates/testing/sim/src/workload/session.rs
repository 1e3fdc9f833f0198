//! Statements of the text protocol that need session state: a login or a page size.

use crate::bug::Bug;
use crate::native::PASSWORD;
use crate::planted::edge;
use crate::replies::join_pages;
use dunlin_cql::CqlReply;
use dunlin_node::Worker;
use dunlin_types::schema::role::SUPERUSER;

/// Executes a statement in a new session, as the superuser if `logs_in`. With `page_rows`, the statement must
/// end in a `USING` clause, and the reply has the rows of all pages.
pub(super) async fn execute_in_session(
    worker: &Worker,
    logs_in: bool,
    text: &str,
    page_rows: Option<u16>,
    planted: Option<Bug>,
) -> CqlReply {
    let mut session = worker.session();
    let login = logs_in.then(|| format!("LOGIN '{SUPERUSER}' '{PASSWORD}'"));
    for setting in [login, page_rows.map(|rows| format!("PAGING {rows}"))].iter().flatten() {
        let reply = session.execute(setting).await;
        if reply.code().is_some() {
            return reply;
        }
    }
    let (mut statement, mut earlier) = (text.to_owned(), Vec::new());
    loop {
        let mut reply = session.execute(&statement).await;
        edge::alter_page(planted, earlier.last(), &mut reply);
        let Some(page) = reply.field("page").filter(|_| page_rows.is_some()) else {
            return join_pages(earlier, reply);
        };
        statement = format!("{} AND PAGE '{page}';", text.trim_end_matches(';'));
        earlier.push(reply);
    }
}
