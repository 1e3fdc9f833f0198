//! Options, events and errors of [`super::FailoverConnection::execute`].

use crate::error::ClientError;
use crate::reply::ErrorReply;
use std::time::Duration;

/// Action to take if the connection breaks after a statement was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLostReply {
    /// Send the statement to the next node. Use it only for statements that are safe to run twice.
    Resend,
    /// Send the statement to the next node, but not later than this after the call began.
    ResendWithin(Duration),
    /// Return the error, because the statement may have been applied.
    Fail,
}

/// A step of a failover, for display or logging.
#[derive(Debug, Clone, Copy)]
pub enum FailoverEvent<'e> {
    /// The node closed the idle connection.
    Closed {
        /// The node's address.
        node: &'e str,
    },
    /// A connection replaced a lost one, or was opened to another node than the first choice.
    Connected {
        /// The node's address.
        node: &'e str,
    },
    /// The node is not ready, so the statement goes to the next node.
    NotReady {
        /// The node's address.
        node: &'e str,
        /// The node's reply.
        error: &'e ErrorReply,
    },
    /// The connection broke before the reply, and the statement goes to the next node.
    Resending {
        /// The connection's error.
        error: &'e ClientError,
    },
    /// A node rejected a recorded session statement. The pending statement fails, and the session continues without
    /// that setting.
    SettingRejected {
        /// Name of the setting.
        name: &'static str,
        /// The node's reply.
        error: &'e ErrorReply,
    },
}

/// Reason why a statement has no successful reply.
#[derive(Debug, thiserror::Error)]
pub enum FailoverError {
    /// The node replied with an error.
    #[error(transparent)]
    Rejected(ErrorReply),
    /// No node could be connected to with the session's settings. Holds the error of the last one tried.
    #[error(transparent)]
    Unreachable(ClientError),
    /// The connection failed before the reply arrived. The statement may have been applied.
    #[error(transparent)]
    Connection(ClientError),
    /// The timeout expired. The statement may have been applied if [`super::FailoverConnection::was_sent`].
    #[error("timed out waiting for a response")]
    TimedOut,
}
