//! Tests of the limits on the work of one request.

use super::{NativeServices, NativeTestClient, TestParameters, failure};
use crate::text::tests::{TestNode, run};
use std::sync::Arc;

#[test]
fn read_of_a_system_table_is_limited_as_a_whole() {
    run(async {
        let (node, native) = (TestNode::start().await, Arc::<NativeServices>::default());
        let mut client = NativeTestClient::new(&node, &native).await;
        let select = format!("SELECT column_name + '{}' FROM system_schema.columns", "x".repeat(1 << 20));
        let (_, message) = failure(client.query(&select, TestParameters::default()).await);
        assert!(message.contains("too much computation"), "{message}");
        assert_eq!(client.rows(&format!("{select} LIMIT 2"), TestParameters::default()).await.count, 2);
        assert!(
            client.rows("SELECT JSON * FROM system_schema.columns", TestParameters::default()).await.count
                > 50
        );
        assert_eq!(node.services.work_budget.available(), node.services.settings.work_bytes);
    });
}
