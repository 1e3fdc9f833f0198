//! The stages of a request, and the modules whose functions belong to each.

/// The stage of work that no listed module has called.
pub(crate) const SCHEDULER: &str = "scheduler";
pub(crate) const QUIC: &str = "QUIC";
pub(crate) const COMMIT_LOG: &str = "commit log";

/// Starts of the paths of each stage's functions. The longest match counts. The functions of other modules, such as the
/// allocator and `dunlin_types`, belong to the stage of their caller.
const STAGES: &[(&str, &[&str])] = &[
    ("front end", &["dunlin_frontend::", "dunlin_native::"]),
    ("binding", &["dunlin_planner::plan", "dunlin_cql::syntax"]),
    ("execution", &["dunlin_query::"]),
    (
        "accounting",
        &[
            "dunlin_query::track",
            "dunlin_query::limits",
            "dunlin_query::request_budget",
            "dunlin_query::pacer",
            "dunlin_peers::load",
            "dunlin_node::observability",
        ],
    ),
    ("Paxos", &["dunlin_cas::", "dunlin_paxos::"]),
    (
        "coordinator",
        &[
            "dunlin_replication::batch",
            "dunlin_replication::coordinator",
            "dunlin_peers::levels",
            "dunlin_peers::mask",
            "dunlin_replication::quorum",
            "dunlin_replication::read::",
            "dunlin_replication::write",
        ],
    ),
    ("messages", &["dunlin_peers::message", "dunlin_transport::codec"]),
    ("calls", &["dunlin_transport::"]),
    (
        "replica",
        &[
            "dunlin_replication::replica",
            "dunlin_replication::checks",
            "dunlin_peers::store",
            "dunlin_local_replica::",
            "dunlin_node::handler",
        ],
    ),
    ("storage", &["dunlin_storage::"]),
    (COMMIT_LOG, &["dunlin_storage::commit_log", "dunlin_local_replica::threaded"]),
    (QUIC, &["quinn"]),
];

/// A module that serves several stages, and so belongs to that of its caller whether or not it is inlined.
const SHARED: &str = "dunlin_storage::fs::aligned";

/// Returns all stages, in the order in which a request reaches them.
pub(crate) fn all() -> impl Iterator<Item = &'static str> {
    STAGES.iter().map(|(stage, _)| *stage).chain([SCHEDULER])
}

/// Returns the stage of a function, unless it belongs to that of its caller.
pub(crate) fn of_function(name: &str) -> Option<&'static str> {
    // A method of a trait is named `<Type as Trait>::method`.
    let path = Some(name.trim_start_matches('<')).filter(|path| !path.starts_with(SHARED))?;
    let starts = STAGES.iter().flat_map(|(stage, starts)| starts.iter().map(move |start| (*stage, *start)));
    let longest = starts.filter(|(_, start)| path.starts_with(start)).max_by_key(|(_, start)| start.len());
    longest.map(|(stage, _)| stage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_module_decides() {
        assert_eq!(of_function("dunlin_storage::engine::write::merge"), Some("storage"));
        assert_eq!(of_function("<dunlin_storage::commit_log::Log as Drop>::drop"), Some(COMMIT_LOG));
        assert_eq!(of_function("core::ptr::drop_in_place<dunlin_storage::Engine>"), None);
        assert_eq!(of_function("<dunlin_storage::fs::aligned::AlignedBuffer>::resize"), None);
    }
}
