//! What happens in the cluster, for the connections that asked to be told. Without it no driver sees a new node.

use crate::client::ClientServices;
use dunlin_native::answer::{Changed, Event, SchemaChange};
use dunlin_replication::view::View;
use dunlin_types::HostId;
use dunlin_types::schema::Schema;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Events that wait for a connection that takes none; further ones are lost to it.
const WAITING_MAX: usize = 1024;

/// The connections that asked.
#[derive(Default)]
pub(super) struct Listeners(Mutex<Vec<mpsc::Sender<Event>>>);

impl Listeners {
    /// Events from now on.
    pub fn listen(&self) -> mpsc::Receiver<Event> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let mut listeners = self.0.lock();
        // Months may pass without an event, and every client that connects listens.
        listeners.retain(|listener| !listener.is_closed());
        listeners.push(sender);
        receiver
    }

    fn tell(&self, events: &[Event]) {
        let mut listeners = self.0.lock();
        listeners.retain(|listener| !listener.is_closed());
        for event in events {
            for listener in &*listeners {
                let _ = listener.try_send(event.clone());
            }
        }
    }
}

/// Tells of each change of the cluster. Runs for ever.
pub(super) async fn tell(listeners: &Listeners, services: &ClientServices) {
    let views = &services.coordinator.core().views;
    let mut nodes = Nodes::default();
    let mut before = views.load();
    nodes.look(&before, services);
    loop {
        let view = views.wait_until(|view| !std::ptr::eq(view, &*before)).await;
        let mut events = nodes.look(&view, services);
        if !Arc::ptr_eq(&before.schema, &view.schema) {
            events.extend(schema_changes(&before.schema, &view.schema).into_iter().map(Event::Schema));
        }
        if !events.is_empty() {
            listeners.tell(&events);
        }
        before = view;
    }
}

/// A node that clients were told of.
struct Told {
    address: SocketAddr,
    is_up: bool,
    generation: u64,
}

/// The nodes that clients were told of.
#[derive(Default)]
struct Nodes(BTreeMap<HostId, Told>);

impl Nodes {
    /// What has changed since the last look.
    fn look(&mut self, view: &View, services: &ClientServices) -> Vec<Event> {
        let mut events = Vec::new();
        let Some(layout) = view.newest_layout() else { return events };
        let gone = self.0.extract_if(.., |host, _| !layout.contains(*host));
        events.extend(gone.map(|(_, told)| Event::RemovedNode(told.address)));
        for host in layout.members.iter().map(|member| member.host) {
            if !view.is_alive(host) {
                self.is_down(host, &mut events);
            } else if !view.not_serving.contains_key(&host) {
                let address = services.backend.native_address(host);
                self.serves(host, address, services.backend.generation(host), &mut events);
            }
            // One that is up and does not serve says so itself; its connections are good.
        }
        events
    }

    fn is_down(&mut self, host: HostId, events: &mut Vec<Event>) {
        if let Some(told) = self.0.get_mut(&host).filter(|told| told.is_up) {
            told.is_up = false;
            events.push(Event::Down(told.address));
        }
    }

    fn serves(
        &mut self,
        host: HostId,
        address: Option<SocketAddr>,
        generation: u64,
        events: &mut Vec<Event>,
    ) {
        let before = self.0.get(&host);
        let Some(address) = address.or(before.map(|told| told.address)) else { return };
        match before {
            None => events.extend([Event::NewNode(address), Event::Up(address)]),
            // It has moved, and was back before anybody missed it.
            Some(told) if told.is_up && told.address != address => {
                events.extend([Event::Down(told.address), Event::Up(address)]);
            }
            // Started anew, perhaps before anybody missed it: some drivers lost their connections to it, and try again
            // when they are told, or after a minute.
            Some(told) if !told.is_up || told.generation != generation => events.push(Event::Up(address)),
            Some(_) => return,
        }
        self.0.insert(host, Told { address, is_up: true, generation });
    }
}

fn schema_changes(before: &Schema, now: &Schema) -> Vec<SchemaChange> {
    let mut changes = Vec::new();
    let mut note = |changed, keyspace: &str, table: Option<&str>| {
        let table = table.map(str::to_owned);
        changes.push(SchemaChange { changed, keyspace: keyspace.to_owned(), table });
    };
    for def in now.keyspaces() {
        match before.keyspace(&def.name) {
            None => note(Changed::Created, &def.name, None),
            Some(old) if old != def => note(Changed::Updated, &def.name, None),
            Some(_) => {}
        }
    }
    for def in now.tables() {
        match before.table(&def.keyspace, &def.name) {
            None => note(Changed::Created, &def.keyspace, Some(&def.name)),
            Some(old) if old != def => note(Changed::Updated, &def.keyspace, Some(&def.name)),
            Some(_) => {}
        }
    }
    for def in before.tables().filter(|def| now.table(&def.keyspace, &def.name).is_none()) {
        note(Changed::Dropped, &def.keyspace, Some(&def.name));
    }
    for def in before.keyspaces().filter(|def| now.keyspace(&def.name).is_none()) {
        note(Changed::Dropped, &def.name, None);
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_that_have_ended_are_forgotten_without_an_event() {
        let listeners = Listeners::default();
        for _ in 0..10 {
            drop(listeners.listen());
        }
        let _open = listeners.listen();
        assert_eq!(listeners.0.lock().len(), 1);
    }

    #[test]
    fn a_node_that_was_started_anew_is_up_again_though_nobody_missed_it() {
        let (mut nodes, mut events) = (Nodes::default(), Vec::new());
        let (host, address) = (HostId([1; 16]), "127.0.0.1:9042".parse().unwrap());
        for generation in [7, 7, 8, 8] {
            nodes.serves(host, Some(address), generation, &mut events);
        }
        assert_eq!(events, [Event::NewNode(address), Event::Up(address), Event::Up(address)]);
        nodes.is_down(host, &mut events);
        nodes.serves(host, None, 8, &mut events);
        assert_eq!(events[3..], [Event::Down(address), Event::Up(address)]);
    }
}
