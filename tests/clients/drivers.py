"""The Python drivers behind one small interface, so that all run the same tests (steps.py).

A connection has `hosts()` and `up()` (the addresses that the driver knows, and considers up), `tables(keyspace)` (from
the driver's schema metadata), `prepare(text)`, `run(statement, values, ...)` and `batch(statements)`.
"""

import asyncio
import datetime
import ipaddress
import uuid


class ResultSet:
    """Rows as tuples, with their column names and the number of pages."""

    def __init__(self, names, rows, pages=1):
        self.names, self.rows, self.pages = list(names or []), rows, pages


def plain(value):
    """Converts a driver's value to a built-in type: times become naive UTC, addresses and UUIDs become text."""
    if type(value).__module__ == "cassandra.util" and type(value).__name__ in ("Date", "Time"):
        return value.date() if type(value).__name__ == "Date" else value.time()
    if isinstance(value, (ipaddress.IPv4Address, ipaddress.IPv6Address, uuid.UUID)):
        return str(value)
    if isinstance(value, datetime.datetime) and value.tzinfo:
        return value.astimezone(datetime.UTC).replace(tzinfo=None)
    return value


class Cassandra:
    """cassandra-driver, and scylla-driver, which has the same modules."""

    def __init__(self, cluster, session):
        self.cluster, self.session = cluster, session

    @classmethod
    async def connect(cls, contact, login=None, **options):
        from cassandra.auth import PlainTextAuthProvider
        from cassandra.cluster import Cluster

        auth = PlainTextAuthProvider(*login) if login else None
        cluster = Cluster([contact], connect_timeout=20, auth_provider=auth, **options)
        return cls(cluster, await asyncio.to_thread(cluster.connect, wait_for_all_pools=True))

    def hosts(self):
        return {host.endpoint.address for host in self.cluster.metadata.all_hosts()}

    def up(self):
        return {host.endpoint.address for host in self.cluster.metadata.all_hosts() if host.is_up}

    def tables(self, keyspace):
        found = self.cluster.metadata.keyspaces.get(keyspace)
        return set(found.tables) if found else set()

    async def prepare(self, text):
        return await asyncio.to_thread(self.session.prepare, text)

    async def run(self, statement, values=None, level="QUORUM", page=5000):
        from cassandra import ConsistencyLevel
        from cassandra.query import SimpleStatement

        if isinstance(statement, str):
            # Simple statements use Python's % placeholders: the driver inserts the values into the text.
            statement = SimpleStatement(statement.replace("?", "%s") if values else statement)
        else:
            statement, values = statement.bind(values or []), None
        statement.consistency_level, statement.fetch_size = ConsistencyLevel.name_to_value[level], page
        loop = asyncio.get_running_loop()
        finished = loop.create_future()

        def complete(setter, outcome):
            loop.call_soon_threadsafe(lambda: finished.done() or setter(outcome))

        future = self.session.execute_async(statement, values)
        rows, pages = [], 0

        def on_page(more):
            nonlocal pages
            pages += 1
            rows.extend(more or [])
            if future.has_more_pages:
                future.start_fetching_next_page()
            else:
                complete(finished.set_result, None)

        future.add_callbacks(on_page, lambda error: complete(finished.set_exception, error))
        await finished
        if getattr(future, "is_schema_agreed", True) is False:
            raise AssertionError("the driver saw no schema agreement")
        return ResultSet(future._col_names, [tuple(map(plain, row)) for row in rows], pages)

    async def batch(self, statements):
        from cassandra.query import BatchStatement, BatchType

        batch = BatchStatement(batch_type=BatchType.UNLOGGED)
        for statement, values in statements:
            batch.add(statement, values)
        await asyncio.to_thread(self.session.execute, batch)

    async def close(self):
        await asyncio.to_thread(self.cluster.shutdown)


class Acsylla:
    """acsylla: the C/C++ driver in Python."""

    def __init__(self):
        self.session, self.known, self.alive = None, set(), set()

    @classmethod
    async def connect(cls, contact, login=(None, None)):
        import acsylla

        new = cls()
        options = {"username": login[0], "password": login[1], "log_level": "critical"}
        cluster = acsylla.create_cluster([contact], host_listener_callback=new.on_host, **options)
        new.session = await cluster.create_session()
        return new

    async def on_host(self, event, address):
        {"ADD": self.known.add, "REMOVE": self.known.discard, "UP": self.alive.add, "DOWN": self.alive.discard}[
            event.name
        ](str(address))

    def hosts(self):
        return set(self.known)

    def up(self):
        return set(self.alive)

    def tables(self, keyspace):
        metadata = self.session.get_metadata()
        if keyspace not in metadata.get_keyspaces():
            return set()
        return set(metadata.get_tables(keyspace))

    async def prepare(self, text):
        return await self.session.create_prepared(text)

    async def run(self, statement, values=None, level="QUORUM", page=5000):
        import acsylla

        options = {"page_size": page, "consistency": acsylla.Consistency[level]}
        state, rows, pages = None, [], 0
        while True:
            if isinstance(statement, str):
                request = acsylla.create_statement(statement, parameters=values or 0, page_state=state, **options)
            else:
                request = statement.bind(values, page_state=state, **options)
            result = await self.session.execute(request)
            pages += 1
            rows.extend(tuple(map(plain, row.as_tuple())) for row in result)
            if not result.has_more_pages():
                return ResultSet(result.columns_names(), rows, pages)
            state = result.page_state()

    async def batch(self, statements):
        import acsylla

        batch = acsylla.create_batch_unlogged()
        for statement, values in statements:
            batch.add_statement(
                acsylla.create_statement(statement, parameters=values)
                if isinstance(statement, str)
                else statement.bind(values)
            )
        await self.session.execute_batch(batch)

    async def close(self):
        await self.session.close()
