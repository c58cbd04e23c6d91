"""`Client`: the blocking client. It runs an `AsyncClient` in a separate thread."""

from __future__ import annotations

from types import TracebackType
from typing import Self

from quorate.client.async_client import AsyncClient, resolve_url
from quorate.client.blocks import guard, guarded
from quorate.client.event_stream import TIMEOUT_SECONDS
from quorate.client.generated.sync_base import KV, ClientBase, SyncAccounts
from quorate.client.portal import Portal
from quorate.client.sync_mixins import Events
from quorate.runtime.transport.tls import TlsConfig
from quorate.store.credentials import Credentials

__all__ = ["KV", "Client", "Events", "SyncAccounts"]


class Client(ClientBase):
    """A blocking client for the store at `url`. It is thread-safe.

    `kv` has the keys, and `tasks` the background tasks. Methods such as `lock`, `queue`, `map`,
    `database` and `topic` open the others by their names.

    `url` defaults to QUORATE_URL, or else to the cluster of `quorate dev`. `credentials` default to
    QUORATE_USER and QUORATE_PASSWORD, or QUORATE_TOKEN. `timeout` (10 seconds) limits each request,
    including retries and failovers, but not the wait for a lock or a job.

    Close the client when you are done, or use it in a `with`. Closing revokes its leases.

    You can keep some data in other systems: topics with `streams="kafka://host:9092"`; file
    contents with `files="s3://bucket/x"`, `hdfs://host/path` or `file:/shared/directory`; and maps
    with `maps="cassandra://host/keyspace"` or `mongodb://host/database`. These default to
    QUORATE_STREAMS, QUORATE_FILES and QUORATE_MAPS, and an empty string selects the store's own
    nodes.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        tls: TlsConfig | None = None,
        credentials: Credentials | None = None,
        timeout: float = TIMEOUT_SECONDS,
        streams: str | None = None,
        files: str | None = None,
        maps: str | None = None,
    ) -> None:
        engine, _, name = resolve_url(url).partition(":")
        portal = Portal(shares_data=engine == "memory" and bool(name))
        try:
            client = portal.open(
                lambda: AsyncClient(
                    url,
                    tls=tls,
                    credentials=credentials,
                    timeout=timeout,
                    streams=streams,
                    files=files,
                    maps=maps,
                )
            )
            super().__init__(portal, client)
        except BaseException:
            portal.close()
            raise

    def close(self) -> None:
        """Revoke leases, end watches, close connections. Calls in other threads get an error."""
        self._portal.close()

    def __enter__(self) -> Self:
        guard(self, self._portal.close_later)
        return self

    @guarded()
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
