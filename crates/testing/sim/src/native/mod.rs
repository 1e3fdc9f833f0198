//! Simulated native protocol driver. It sends the workload's statements as frames through the node's real
//! connection code, and converts the responses to replies that the history checkers understand. A response
//! that violates the protocol causes a panic, which counts as a violation.

mod connection;
mod request;
mod response;

pub use connection::{PASSWORD, ROLE, SimClientPort};

use crate::replies::{join_pages, used_fallbacks};
use bytes::Bytes;
use connection::DriverConnection;
use dunlin_check::oracle::TableMode;
use dunlin_cql::CqlReply;
use dunlin_native::ProtocolVersion;
use dunlin_native::request::opcode;
use dunlin_native::wire::{put_bytes, put_int};
use dunlin_testkit::executor::{MachineId, SimWorld};
use parking_lot::Mutex;
use request::DriverRequest;
use response::DriverResponse;
use std::collections::BTreeMap;

/// Simulated native protocol driver. Its prepared statement cache is shared across nodes and survives their
/// restarts.
#[derive(Default)]
pub struct Driver {
    /// Prepared statement ids, by statement text.
    ids: Mutex<BTreeMap<String, Bytes>>,
}

impl Driver {
    /// Executes a statement and fetches all its pages, of `page_rows` rows or a default. Must run inside the
    /// node's process.
    pub async fn execute(
        &self,
        world: &SimWorld,
        host: MachineId,
        port: &SimClientPort,
        mode: TableMode,
        text: &str,
        page_rows: Option<u16>,
    ) -> CqlReply {
        let link = match port.connect(world, host).await {
            Ok(link) => link,
            Err(rejected) => return rejected,
        };
        let mut request = DriverRequest::from_text(text, mode);
        request.page_rows = page_rows;
        // Prepare three in four data statements, to exercise both EXECUTE and QUERY.
        let prepares = request.is_data && !world.random(host).is_multiple_of(4);
        let mut earlier = Vec::new();
        loop {
            let mut ids = Vec::new();
            for statement in request.statements.iter().filter(|_| prepares) {
                let known = self.ids.lock().get(&statement.text).cloned();
                match known {
                    Some(id) => ids.push(id),
                    None => match self.prepare(&link, &statement.text).await {
                        Ok(id) => ids.push(id),
                        Err(rejected) => return rejected,
                    },
                }
            }
            match link.request(request.frame(&ids, link.version)).await {
                DriverResponse::Unprepared(id) => {
                    world.trace_event("native: statement re-prepared", &[]);
                    let at = ids
                        .iter()
                        .position(|sent| *sent == id)
                        .expect("UNPREPARED must name an id that was sent");
                    if let Err(rejected) = self.prepare(&link, &request.statements[at].text).await {
                        return rejected;
                    }
                }
                // A watch has no last page.
                DriverResponse::Page(page, _) if text.starts_with("WATCH") => {
                    world.trace_event("watch page received by a native driver", &[]);
                    return page;
                }
                DriverResponse::Page(page, state) => {
                    world.trace_event("native: next page fetched", &[]);
                    earlier.push(page);
                    request.page = Some(state);
                }
                response => {
                    world.trace_event("native: response received", &[]);
                    let reply = join_pages(earlier, response.into_reply());
                    if used_fallbacks(&reply) {
                        world.trace_event("native: fallbacks answered", &[]);
                    }
                    return reply;
                }
            }
        }
    }

    /// Sends statements as pipelined queries on one connection and returns their replies in the same order.
    /// Must run inside the node's process.
    pub async fn pipeline(
        &self,
        world: &SimWorld,
        host: MachineId,
        port: &SimClientPort,
        mode: TableMode,
        statements: &[String],
    ) -> Vec<CqlReply> {
        let link = match port.connect(world, host).await {
            Ok(link) => link,
            Err(rejected) => return vec![rejected],
        };
        let frames =
            statements.iter().map(|text| DriverRequest::from_text(text, mode).frame(&[], link.version));
        let responses = futures::future::join_all(frames.map(|frame| link.request(frame))).await;
        responses.into_iter().map(DriverResponse::into_reply).collect()
    }

    async fn prepare(&self, link: &DriverConnection, text: &str) -> Result<Bytes, CqlReply> {
        let mut body = Vec::new();
        put_bytes(&mut body, Some(text.as_bytes()));
        if link.version >= ProtocolVersion::V5 {
            put_int(&mut body, 0);
        }
        match link.request((0, opcode::PREPARE, body)).await {
            DriverResponse::Prepared(id) => {
                let before = self.ids.lock().insert(text.to_owned(), id.clone());
                assert!(
                    before.is_none_or(|before| before == id),
                    "preparing {text} again returned a different id"
                );
                Ok(id)
            }
            rejected => Err(rejected.into_reply()),
        }
    }
}
