//! Tests of counters, serial levels and their errors in the native protocol.

use super::payload::query_with_payload;
use super::{BATCH, NativeTestClient, TestParameters, cells, failure};
use crate::native::plan::{NativePlan, bind};
use crate::native::prepared::CompiledStatement;
use crate::text::tests::{TestNode, run};
use dunlin_native::NativeResponse;
use dunlin_native::request::Parameters;
use dunlin_native::response::{FailureReasons, NativeErrorKind, WriteType};
use dunlin_native::wire::put_bytes;
use dunlin_planner::{Meter, SessionState};
use dunlin_query::QueryError;
use dunlin_query::error::{ErrorDetail, ReplicaFailure};
use dunlin_types::{Consistency, ErrorCode};
use std::sync::Arc;

const INCREMENT: &str = "UPDATE c SET n += 1 WHERE k = 1";
const INCREMENT_TWO: &str = "UPDATE c SET n += 1 WHERE k IN (1, 2)";
const DELETE: &str = "DELETE FROM lww WHERE k = 1";
const DELETE_IF: &str = "DELETE FROM lww WHERE k = 1 IF EXISTS";

async fn start() -> (TestNode, NativeTestClient) {
    let node = TestNode::start().await;
    let mut client = NativeTestClient::new(&node, &Arc::default()).await;
    client.query("CREATE TABLE c (k int PRIMARY KEY, n counter)", TestParameters::default()).await;
    (node, client)
}

#[test]
fn request_id_identifies_an_increment_but_a_timestamp_does_not() {
    run(async {
        let (_node, mut client) = start().await;
        for _ in 0..2 {
            client.query(INCREMENT, TestParameters { timestamp: Some(7), ..TestParameters::default() }).await;
            query_with_payload(&mut client, INCREMENT_TWO, "dunlin.request", &[1; 16]).await;
        }
        let rows = client.rows("SELECT n FROM c WHERE k = 1", TestParameters::default()).await;
        assert_eq!(cells(&rows)[0].as_deref(), Some(&3i64.to_be_bytes()[..]));
    });
}

#[test]
fn available_counter_takes_a_request_id_but_neither_a_timestamp_nor_a_context() {
    run(async {
        let node = TestNode::start().await;
        let mut client = NativeTestClient::new(&node, &Arc::default()).await;
        let create = "CREATE TABLE c (k int PRIMARY KEY, n counter) WITH conflicts = 'siblings'";
        client.query(create, TestParameters::default()).await;
        for _ in 0..2 {
            client.query(INCREMENT, TestParameters { timestamp: Some(7), ..TestParameters::default() }).await;
            query_with_payload(&mut client, INCREMENT_TWO, "dunlin.request", &[1; 16]).await;
        }
        let with_context = query_with_payload(&mut client, INCREMENT, "dunlin.context", &[]).await;
        assert_eq!(failure(with_context).0, NativeErrorKind::Invalid);
        let rows = client.rows("SELECT n FROM c WHERE k = 1", TestParameters::default()).await;
        assert_eq!(cells(&rows)[0].as_deref(), Some(&3i64.to_be_bytes()[..]));
    });
}

#[test]
fn batch_type_and_serial_level_must_fit_the_statements() {
    run(async {
        let (_node, mut client) = start().await;
        let (logged, counter) = (0, 2);
        for (kind, text, is_valid) in [
            (counter, INCREMENT, true),
            (logged, INCREMENT, false),
            (counter, DELETE, false),
            (logged, DELETE, true),
            (logged, DELETE_IF, false),
        ] {
            let mut body = vec![kind, 0, 1, 0];
            put_bytes(&mut body, Some(text.as_bytes()));
            // No values, QUORUM, and ONE as the serial level.
            body.extend([0, 0, 0, 4, 0x10, 0, 1]);
            let response = client.request(BATCH, body).await;
            if is_valid {
                assert_eq!(response.message, NativeResponse::Void, "{text}");
            } else {
                assert_eq!(failure(response).0, NativeErrorKind::Invalid, "{text}");
            }
        }
    });
}

#[test]
fn timeout_of_a_paxos_round_has_a_write_type_that_drivers_do_not_retry() {
    run(async {
        let (schema, state) = (start().await.0.services.view().schema.clone(), SessionState::default());
        let round = ReplicaFailure {
            consistency: Some(Consistency::Serial),
            counts: None,
            outcomes: Vec::new(),
            context: None,
            request: None,
        };
        let error = QueryError::new(ErrorCode::WriteTimeout, "").with_detail(ErrorDetail::Replicas(round));
        for (text, expected) in [
            (DELETE_IF, (WriteType::Cas, Consistency::Serial)),
            (INCREMENT, (WriteType::Counter, Consistency::Quorum)),
            (INCREMENT_TWO, (WriteType::Counter, Consistency::Quorum)),
        ] {
            let compiled = CompiledStatement::new(text, &state, &schema).unwrap();
            let Ok(NativePlan::Run(_, format)) =
                bind(&compiled, &[], &Parameters::default(), &state, &schema, &Meter::unlimited())
            else {
                panic!("{text}")
            };
            let (kind, _) = failure(format.to_response(Err(error.clone()), FailureReasons::new()));
            let NativeErrorKind::WriteTimeout(counts) = kind else { panic!("{kind:?}") };
            assert_eq!((counts.write_type, counts.consistency), expected);
        }
    });
}
