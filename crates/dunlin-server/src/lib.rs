//! A node: configuration, identity, start and stop order, client listener, admin HTTP, metrics, workers.
//!
//! [`run`] is a process; [`node`] is what it runs, and the simulator too. Start with [`node`], then
//! [`membership`] (how nodes become a cluster), [`store`] (how a write becomes durable) and [`client`] (how a
//! statement becomes a request).

pub mod admin;
mod archive;
pub mod certificates;
pub mod client;
pub mod clocks;
pub mod config;
mod damage;
pub mod door;
pub mod handler;
pub mod identity;
pub mod kept;
mod leftovers;
mod listener;
pub mod membership;
pub mod metrics;
pub mod native;
pub mod node;
mod origin;
mod process;
mod purge;
mod requests;
mod resync;
pub mod run;
pub mod runtime;
pub mod schema;
mod settings;
mod show;
mod siblings;
pub mod store;
mod system_file;
mod tables;
mod tuning;
mod way;

pub use node::{Node, NodeParts, StartError};
pub use show::AdminDoor;
pub use store::StoreMode;
