//! The exit statuses of `dunlin lock` itself, which are those of `timeout` in GNU coreutils.

/// Exit status if another holder kept the lock for the whole wait.
pub(super) const STILL_HELD: u8 = 124;
/// Exit status if the lock was lost, or `dunlin lock` itself failed.
pub const FAILED: u8 = 125;
/// Exit status if the command exists, but cannot be started.
pub(super) const NOT_STARTED: u8 = 126;
/// Exit status if the command does not exist.
pub(super) const NOT_FOUND: u8 = 127;
