//! Movement of whole ranges: a new owner pulls them ([`transfer`]), a former owner pushes them ([`handover`]), and a
//! replica that lost data fetches them again ([`resync`]).

mod ballot_floors;
pub mod handover;
pub mod lost;
mod ownership_change;
mod purged;
pub mod resync;
pub mod transfer;
