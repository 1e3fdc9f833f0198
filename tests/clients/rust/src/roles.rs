//! Authentication and authorisation tests. A Rust port of `../../roles.py`.

use crate::runner::step;
use anyhow::{Result, ensure};

const PASSWORD: &str = "a long 'one'";

/// A logged-in driver session.
pub trait DriverLogin: Sized {
    /// Error text that the driver reports for a wrong password.
    const REJECTED: &str = "Provided username and/or password are incorrect";

    fn log_in(node: &str, user: &str, password: &str) -> impl Future<Output = Result<Self>>;
    fn run(&self, statement: &str) -> impl Future<Output = Result<()>>;
}

/// Awaits an operation that is expected to fail.
///
/// # Errors
///
/// Fails unless the operation's error contains the given text.
pub async fn expect_error<T>(doing: impl Future<Output = Result<T>>, expected: &str) -> Result<()> {
    let error = doing.await.err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(error.contains(expected), "expected {expected:?}, found {error:?}");
    Ok(())
}

async fn read<L: DriverLogin>(node: &str, role: &str, password: &str) -> Result<()> {
    L::log_in(node, role, password).await?.run("SELECT * FROM dunlin.kv").await
}

/// Runs the authentication test steps with a role named `role`.
///
/// # Errors
///
/// Fails if the superuser cannot log in.
pub async fn steps<L: DriverLogin>(nodes: &[String], superuser: &str, role: &str) -> Result<()> {
    let admin = L::log_in(&nodes[1], "admin", superuser).await?;
    step("the superuser makes a role", async {
        admin.run(&format!("CREATE ROLE {role} WITH PASSWORD = 'a long ''one''' AND LOGIN = true")).await?;
        admin.run("LIST ROLES").await?;
        Ok(String::new())
    })
    .await;
    step("wrong credentials are refused", async {
        expect_error(read::<L>(&nodes[0], role, "wrong"), L::REJECTED).await?;
        Ok(String::new())
    })
    .await;
    step("a role does what it may, and nothing else", async {
        let denied = format!("User {role} has no SELECT permission on <table dunlin.kv>");
        expect_error(read::<L>(&nodes[0], role, PASSWORD), &denied).await?;
        admin.run(&format!("GRANT SELECT ON dunlin.kv TO {role}")).await?;
        admin.run(&format!("LIST ALL PERMISSIONS OF {role}")).await?;
        read::<L>(&nodes[0], role, PASSWORD).await?;
        Ok(String::new())
    })
    .await;
    Ok(())
}
