//! Pushes topology, status and schema events to registered connections. Drivers rely on them to discover new
//! nodes.

use dunlin_native::response::{NativeEvent, SchemaChangeNotice, SchemaChangeTarget, SchemaChangeType};
use dunlin_planner::schema::describe::types_of_keyspace;
use dunlin_query::ClientServices;
use dunlin_replication::view::View;
use dunlin_types::HostId;
use dunlin_types::TableDef;
use dunlin_types::schema::Schema;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Maximum number of events queued for a connection; further events are dropped for it.
const WAITING_MAX: usize = 1024;

/// Event channels of the connections that sent `REGISTER`.
#[derive(Default)]
pub(super) struct EventListeners(Mutex<Vec<mpsc::Sender<NativeEvent>>>);

impl EventListeners {
    /// Subscribes to all future events.
    pub fn listen(&self) -> mpsc::Receiver<NativeEvent> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let mut listeners = self.0.lock();
        // Prune here too: months may pass without an event, while every connecting client registers.
        listeners.retain(|listener| !listener.is_closed());
        listeners.push(sender);
        receiver
    }

    fn broadcast(&self, events: &[NativeEvent]) {
        let mut listeners = self.0.lock();
        listeners.retain(|listener| !listener.is_closed());
        for event in events {
            for listener in &*listeners {
                let _ = listener.try_send(event.clone());
            }
        }
    }
}

/// Publishes a driver event for each change of the cluster's members, their liveness or the schema. Never
/// returns.
pub(super) async fn publish(listeners: &EventListeners, services: &ClientServices) {
    let views = &services.coordinator.core().views;
    let mut nodes = AnnouncedNodes::default();
    let mut before = views.load();
    nodes.update(&before, services);
    loop {
        let view = views.wait_until(|view| !std::ptr::eq(view, &*before)).await;
        let mut events = nodes.update(&view, services);
        if !Arc::ptr_eq(&before.schema, &view.schema) {
            events.extend(schema_changes(&before.schema, &view.schema).into_iter().map(NativeEvent::Schema));
        }
        if !events.is_empty() {
            listeners.broadcast(&events);
        }
        before = view;
    }
}

/// A node's state as last announced to clients.
struct AnnouncedNode {
    address: SocketAddr,
    is_up: bool,
    generation: u64,
}

/// The nodes that have been announced to clients.
#[derive(Default)]
struct AnnouncedNodes(BTreeMap<HostId, AnnouncedNode>);

impl AnnouncedNodes {
    /// Updates the announced state from `view` and returns the events for what changed.
    fn update(&mut self, view: &View, services: &ClientServices) -> Vec<NativeEvent> {
        let mut events = Vec::new();
        let Some(layout) = view.newest_layout() else { return events };
        let gone = self.0.extract_if(.., |host, _| !layout.contains(*host));
        events.extend(gone.map(|(_, announced)| NativeEvent::RemovedNode(announced.address)));
        for host in layout.members.iter().map(|member| member.host) {
            if !view.is_alive(host) {
                self.mark_down(host, &mut events);
            } else if !view.not_serving.contains_key(&host) {
                let address = services.backend.native_address(host);
                self.mark_serving(host, address, services.backend.generation(host), &mut events);
            }
            // No event for a node that is up but not serving: it reports that itself, and its connections
            // still work.
        }
        events
    }

    fn mark_down(&mut self, host: HostId, events: &mut Vec<NativeEvent>) {
        if let Some(announced) = self.0.get_mut(&host).filter(|announced| announced.is_up) {
            announced.is_up = false;
            events.push(NativeEvent::Down(announced.address));
        }
    }

    fn mark_serving(
        &mut self,
        host: HostId,
        address: Option<SocketAddr>,
        generation: u64,
        events: &mut Vec<NativeEvent>,
    ) {
        let before = self.0.get(&host);
        let Some(address) = address.or(before.map(|announced| announced.address)) else { return };
        match before {
            None => events.extend([NativeEvent::NewNode(address), NativeEvent::Up(address)]),
            // The node changed its address without ever being seen as down.
            Some(announced) if announced.is_up && announced.address != address => {
                events.extend([NativeEvent::Down(announced.address), NativeEvent::Up(address)]);
            }
            // The node is back or restarted, perhaps without being seen as down. Some drivers lost their
            // connections to it and reconnect only on this event, or after a minute.
            Some(announced) if !announced.is_up || announced.generation != generation => {
                events.push(NativeEvent::Up(address))
            }
            Some(_) => return,
        }
        self.0.insert(host, AnnouncedNode { address, is_up: true, generation });
    }
}

/// Lists the differences between two schemas. An object is created after those that it uses.
fn schema_changes(before: &Schema, now: &Schema) -> Vec<SchemaChangeNotice> {
    use SchemaChangeTarget::{Keyspace, Table, Type};
    let mut changes = Vec::new();
    let mut note = |change: Option<SchemaChangeType>, keyspace: &str, target| {
        changes.extend(change.map(|change_type| SchemaChangeNotice {
            change_type,
            keyspace: keyspace.to_owned(),
            target,
        }));
    };

    for def in now.keyspaces() {
        note(change_of(before.keyspace(&def.name), def), &def.name, Keyspace);
    }
    for def in now.keyspaces().flat_map(|keyspace| types_of_keyspace(now, &keyspace.name)) {
        let old = before.user_type(&def.keyspace, &def.name).map(Arc::as_ref);
        note(change_of(old, def), &def.keyspace, Type(def.name.clone()));
    }
    for def in now.tables() {
        // Clients do not see Paxos tables.
        let old = before.table(&def.keyspace, &def.name);
        let gained = old
            .filter(|old| old.has_paxos_table != def.has_paxos_table)
            .map(|old| TableDef { has_paxos_table: true, ..old.clone() });
        note(change_of(gained.as_ref().or(old), def), &def.keyspace, Table(def.name.clone()));
    }

    // Drops come in the opposite order: tables, then types, then keyspaces.
    let dropped = Some(SchemaChangeType::Dropped);
    for def in before.tables().filter(|def| now.table(&def.keyspace, &def.name).is_none()) {
        note(dropped, &def.keyspace, Table(def.name.clone()));
    }
    for def in before.user_types().filter(|def| now.user_type(&def.keyspace, &def.name).is_none()) {
        note(dropped, &def.keyspace, Type(def.name.clone()));
    }
    for def in before.keyspaces().filter(|def| now.keyspace(&def.name).is_none()) {
        note(dropped, &def.name, Keyspace);
    }
    changes
}

fn change_of<T: PartialEq>(before: Option<&T>, now: &T) -> Option<SchemaChangeType> {
    match before {
        None => Some(SchemaChangeType::Created),
        Some(before) => (before != now).then_some(SchemaChangeType::Updated),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_listeners_are_pruned_without_an_event() {
        let listeners = EventListeners::default();
        for _ in 0..10 {
            drop(listeners.listen());
        }
        let _open = listeners.listen();
        assert_eq!(listeners.0.lock().len(), 1);
    }

    #[test]
    fn restarted_node_is_announced_up_even_if_never_seen_down() {
        let (mut nodes, mut events) = (AnnouncedNodes::default(), Vec::new());
        let (host, address) = (HostId([1; 16]), "127.0.0.1:9042".parse().unwrap());
        for generation in [7, 7, 8, 8] {
            nodes.mark_serving(host, Some(address), generation, &mut events);
        }
        assert_eq!(
            events,
            [NativeEvent::NewNode(address), NativeEvent::Up(address), NativeEvent::Up(address)]
        );
        nodes.mark_down(host, &mut events);
        nodes.mark_serving(host, None, 8, &mut events);
        assert_eq!(events[3..], [NativeEvent::Down(address), NativeEvent::Up(address)]);
    }
}
