//! A driver session with either cluster: login, retries, and values as bytes.

use crate::args::{ClusterAccess, MigrationConsistency};
use crate::members::MemberCheck;
use crate::tls;
use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use dunlin_terminal::errln;
use dunlin_types::{Backoff, TableDef};
use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::deserialize::row::DeserializeRow;
use scylla::errors::{
    ConnectionError, ConnectionPoolError, DbError, ExecutionError, MetadataError, NewSessionError,
    PrepareError, RequestAttemptError,
};
use scylla::frame::response::result::ColumnType;
use scylla::serialize::SerializationError;
use scylla::serialize::row::SerializeRow;
use scylla::serialize::value::SerializeValue;
use scylla::serialize::writers::{CellWriter, WrittenCellProof};
use scylla::statement::Consistency;
use scylla::statement::prepared::PreparedStatement;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use uuid::Uuid;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which a request is retried. It must stay below the 2 minutes for which request ids are remembered.
const RETRY_PERIOD: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A bound value. The driver's own types cannot represent every value, such as an empty `int` in a set.
#[derive(Clone)]
pub(crate) enum RawParameter {
    Unset,
    Null,
    Value(Bytes),
    /// The TTL that remains until this expiry when the request is sent, so that delays do not extend it.
    Ttl(Option<Instant>),
}

impl From<i64> for RawParameter {
    fn from(number: i64) -> RawParameter {
        RawParameter::Value(Bytes::copy_from_slice(&number.to_be_bytes()))
    }
}

impl RawParameter {
    /// Returns a new id for `USING REQUEST`, with which a write counts once however often it is retried.
    pub fn request_id() -> RawParameter {
        RawParameter::Value(Bytes::copy_from_slice(Uuid::new_v4().as_bytes()))
    }
}

impl SerializeValue for RawParameter {
    fn serialize<'b>(
        &self,
        _: &ColumnType<'_>,
        writer: CellWriter<'b>,
    ) -> Result<WrittenCellProof<'b>, SerializationError> {
        match self {
            RawParameter::Unset => Ok(writer.set_unset()),
            RawParameter::Null => Ok(writer.set_null()),
            RawParameter::Value(bytes) => writer.set_value(bytes),
            RawParameter::Ttl(expiry) => writer.set_value(&remaining_ttl_s(*expiry).to_be_bytes()),
        }
        .map_err(SerializationError::new)
    }
}

/// Returns the TTL of a write that is sent now, in seconds; 0 without an expiry.
pub(crate) fn remaining_ttl_s(expiry: Option<Instant>) -> i32 {
    let Some(expiry) = expiry else { return 0 };
    let seconds = (expiry.saturating_duration_since(Instant::now()).as_millis() + 500) / 1000;
    i32::try_from(seconds.max(1)).unwrap_or(i32::MAX)
}

/// The reason why a statement or its values are invalid, usually as a server gave it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidRequest(pub String);

/// Connections to all nodes of one cluster.
pub(crate) struct DriverSession {
    pub session: Session,
    /// `source` or `target`.
    pub side: &'static str,
    /// The `release_version` of a node.
    pub version: String,
    pub is_dunlin: bool,
    last_warning: Cell<Option<Instant>>,
}

impl DriverSession {
    /// Connects to the cluster of `host`.
    pub async fn connect(
        host: &str,
        access: ClusterAccess,
        consistency: MigrationConsistency,
        data_center: Option<&str>,
    ) -> Result<DriverSession> {
        let profile = ExecutionProfile::builder().consistency(match consistency {
            MigrationConsistency::One => Consistency::One,
            MigrationConsistency::LocalQuorum => Consistency::LocalQuorum,
            MigrationConsistency::Quorum => Consistency::Quorum,
            MigrationConsistency::All => Consistency::All,
        });
        let mut builder = SessionBuilder::new()
            .fetch_schema_metadata(false)
            .auto_await_schema_agreement(false)
            .tls_context(tls::client_config(&access)?)
            .default_execution_profile_handle(profile.build().into_handle());
        if let Some((user, path)) = &access.login {
            let text = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read the password file {}", path.display()))?;
            builder = builder.user(user, text.lines().next().unwrap_or_default());
        }

        let side = access.side;
        let session =
            open_session(builder, host, data_center).await.map_err(|error| match error.downcast_ref() {
                Some(cause) => anyhow!(explain_connect_error(cause, &access)),
                None => error,
            });
        let session = session.with_context(|| format!("cannot connect to the {side} at {host}"))?;
        let mut cluster = DriverSession {
            session,
            side,
            version: String::new(),
            is_dunlin: false,
            last_warning: Cell::new(None),
        };

        if let Some(name) = data_center {
            let known = cluster.data_centers();
            ensure!(known.contains(name), "the {side} has no data centre {name:?}, only {known:?}");
        }

        let mut local = cluster
            .query::<(String, String)>("SELECT release_version, partitioner FROM system.local")
            .await?;
        let (version, partitioner) = local.pop().context("system.local is empty")?;
        // A scan computes no token. It only needs them to be 64-bit integers.
        ensure!(
            ["Murmur3Partitioner", "SipHashPartitioner"].iter().any(|name| partitioner.ends_with(name)),
            "the {side} uses {partitioner}, but only Murmur3Partitioner can be scanned"
        );
        cluster.version = version;

        // Dunlin reports a release of Cassandra, but only it has this table.
        let own = "SELECT table_name FROM system_schema.tables WHERE keyspace_name = 'system' AND table_name = 'tables'";
        cluster.is_dunlin = !cluster.query::<(String,)>(own).await?.is_empty();
        Ok(cluster)
    }

    /// Returns whether the cluster has one of Dunlin's functions of a whole row. Release 0.1.0 lacks some.
    pub async fn has_row_function(&self, name: &str) -> Result<bool> {
        if !self.is_dunlin {
            return Ok(false);
        }
        match self.prepare(&format!("SELECT {name}(key) FROM system.local")).await {
            Err(error) if error.is::<InvalidRequest>() => Ok(false),
            result => result.map(|_| true),
        }
    }

    pub fn data_centers(&self) -> BTreeSet<String> {
        self.session
            .get_cluster_state()
            .get_nodes_info()
            .iter()
            .filter_map(|node| node.datacenter.clone())
            .collect()
    }

    pub fn host_ids(&self) -> BTreeSet<Uuid> {
        self.session.get_cluster_state().get_nodes_info().iter().map(|node| node.host_id).collect()
    }

    /// Returns an id that changes when the table is created again, and in Dunlin also when it is truncated.
    pub async fn table_id(&self, table: &TableDef) -> Result<Uuid> {
        let TableDef { keyspace, name, .. } = table;
        let condition = format!("keyspace_name = '{keyspace}' AND table_name = '{name}'");
        let ids: Vec<(Uuid,)> =
            self.query(&format!("SELECT id FROM system_schema.tables WHERE {condition}")).await?;
        Ok(ids.first().with_context(|| format!("the {} has no table {keyspace}.{name}", self.side))?.0)
    }

    /// Returns all rows of a query on the schema or a system table.
    pub async fn query<R: for<'f> DeserializeRow<'f, 'f>>(&self, text: &str) -> Result<Vec<R>> {
        let result = self.retry(|| self.session.query_unpaged(text, ())).await?.into_rows_result()?;
        Ok(result.rows()?.collect::<Result<_, _>>()?)
    }

    /// Prepares an idempotent statement.
    pub async fn prepare(&self, text: &str) -> Result<PreparedStatement> {
        let mut statement = self.retry(|| async { Ok(self.session.prepare(text).await?) }).await?;
        statement.set_is_idempotent(true);
        Ok(statement)
    }

    /// Repeats an idempotent request until it succeeds, fails permanently, or [`RETRY_PERIOD`] has passed.
    pub async fn retry<T, F>(&self, request: impl FnMut() -> F) -> Result<T>
    where
        F: Future<Output = Result<T, ExecutionError>>,
    {
        self.retry_if(|_| true, request).await
    }

    /// Executes a statement that could take effect twice. It is repeated only after an error that says it was not applied.
    pub async fn execute_at_most_once(
        &self,
        statement: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<()> {
        let mut statement = statement.clone();
        statement.set_is_idempotent(false);
        let is_not_applied = |error: &ExecutionError| {
            matches!(server_error(error), Some((DbError::Unavailable { .. } | DbError::Overloaded, _)))
        };
        self.retry_if(is_not_applied, || self.session.execute_unpaged(&statement, &values)).await.map(drop)
    }

    async fn retry_if<T, F>(
        &self,
        may_repeat: impl Fn(&ExecutionError) -> bool,
        mut request: impl FnMut() -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T, ExecutionError>>,
    {
        let started = Instant::now();
        let mut retries = 0;
        let side = self.side;
        loop {
            let error = match request().await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };

            let message = match server_error(&error) {
                Some((DbError::Invalid | DbError::SyntaxError | DbError::ConfigError, message)) => {
                    return Err(
                        anyhow!(InvalidRequest(message.clone())).context(format!("rejected by the {side}"))
                    );
                }
                Some((DbError::Unauthorized | DbError::AlreadyExists { .. }, message)) => {
                    return Err(anyhow!("rejected by the {side}: {message}"));
                }
                Some((_, message)) => message.clone(),
                None => error.to_string(),
            };
            ensure!(
                may_repeat(&error),
                "a write to the {side} may have been applied: {message}; when all its nodes are up, run `dunlin migrate verify --repair`"
            );
            ensure!(started.elapsed() < RETRY_PERIOD, "requests to the {side} keep failing: {message}");

            if self.last_warning.get().is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
                self.last_warning.set(Some(Instant::now()));
                errln!("retrying a request to the {side}: {message}");
            }
            tokio::time::sleep(BACKOFF.delay(retries)).await;
            retries += 1;
        }
    }
}

/// Opens a session that uses only the cluster of `host`. `builder` has the login and TLS settings.
async fn open_session(mut builder: SessionBuilder, host: &str, data_center: Option<&str>) -> Result<Session> {
    let members = MemberCheck::new(builder.clone(), host).await?;
    builder = builder.known_node_addr(members.contact).address_translator(Arc::new(members));
    if let Some(name) = data_center {
        builder = builder.prefer_datacenter(name.to_owned());
    }
    Ok(tokio::time::timeout(CONNECT_TIMEOUT, builder.build()).await.context("its nodes do not respond")??)
}

fn server_error(error: &ExecutionError) -> Option<(&DbError, &String)> {
    match error {
        ExecutionError::LastAttemptError(RequestAttemptError::DbError(kind, message))
        | ExecutionError::PrepareError(PrepareError::AllAttemptsFailed {
            first_attempt: RequestAttemptError::DbError(kind, message),
        }) => Some((kind, message)),
        _ => None,
    }
}

/// Describes why a connection failed, and names the options that may help.
fn explain_connect_error(error: &NewSessionError, access: &ClusterAccess) -> String {
    use scylla::errors::ConnectionSetupRequestErrorKind as Setup;

    let NewSessionError::MetadataError(MetadataError::ConnectionPoolError(ConnectionPoolError::Broken {
        last_connection_error: cause,
    })) = error
    else {
        return error.to_string();
    };
    let prefix = access.prefix;
    match cause {
        ConnectionError::ConnectionSetupRequestError(setup) => match &setup.error {
            Setup::MissingAuthentication => {
                format!("it requires a login: give --{prefix}-user and --{prefix}-password-file")
            }
            Setup::DbError(_, message) => message.replace("--tls-ca", &format!("--{prefix}-tls-ca")),
            other if access.tls_ca.is_some() => {
                format!("{other}; check the port, and whether it requires --{prefix}-tls-cert")
            }
            _ => format!(
                "no valid response; give the port for drivers (usually 9042), and --{prefix}-tls-ca if it uses TLS"
            ),
        },
        ConnectionError::IoError(io) => match io.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(failure) => format!("{io}; {}", tls::handshake_hint(failure, prefix)),
            None => io.to_string(),
        },
        other => other.to_string(),
    }
}
