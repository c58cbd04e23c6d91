"""Connections to the brokers of a Kafka, and who leads which partition."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias

from aiokafka import errors
from aiokafka.conn import create_conn

from quorate.errors import CLIENT_CLOSED, Unauthenticated, Unavailable, UnsupportedByEngine
from quorate.runtime.concurrency.backoff import backoffs
from quorate.runtime.concurrency.tasks import shielded
from quorate.streams.kafka import codes
from quorate.streams.kafka.address import KafkaAddress
from quorate.streams.kafka.requests import Metadata, TopicState
from quorate.streams.requests import WAIT_SECONDS_MAX

Host: TypeAlias = tuple[str, int]
IDLE_MAX: Final = 8
"""How many unused connections to one broker stay open."""
CONNECT_SECONDS: Final = 3.0
PAUSE_SECONDS: Final = 0.05
PAUSE_SECONDS_MAX: Final = 0.5
_REFUSED: Final = (
    errors.AuthenticationFailedError,
    errors.SaslAuthenticationFailed,
    errors.UnsupportedSaslMechanismError,
    errors.IllegalSaslStateError,
)


class RetryError(Exception):
    """A request has failed, and may succeed later. `was_sent`: it may have taken effect."""

    def __init__(self, reason: str, *, was_sent: bool = False) -> None:
        super().__init__(reason)
        self.was_sent = was_sent


class Connections:
    """A connection carries one request at a time, since a waiting fetch holds up all behind it."""

    def __init__(self, address: KafkaAddress, timeout: float) -> None:
        self.brokers: dict[int, Host] = {}
        self.controller = -1
        self.topics: dict[str, TopicState] = {}
        """Those that existed when they were last asked for."""
        self.timeout = timeout
        self.patience = max(CONNECT_SECONDS, timeout / 4)
        """How long one broker may take to connect, or for an answer that others can give too."""
        self._address = address
        self._tls = ssl.create_default_context() if address.tls else None
        self._idle: dict[Host, list[Any]] = {}
        self._busy: set[Any] = set()
        self._ending: set[asyncio.Future[None]] = set()
        """Of connections that were closed. With TLS, that takes an answer of the broker."""
        self._informant = address.hosts[0]
        """It gets all that any broker can answer, since another one may know less than it."""
        self._pauses: dict[tuple[Host, type], float] = {}
        """Until when a broker wants no further request of a kind, because of a quota."""
        self._failures: dict[Host, str] = {}
        """Why a broker last failed, other than by silence. An answer clears it."""
        self._closed = asyncio.Event()

    async def tries(self, seconds: float | None = None) -> AsyncIterator[float]:
        """Yield the deadline again and again until it has passed, with growing pauses."""
        loop, pauses = asyncio.get_running_loop(), backoffs(PAUSE_SECONDS, PAUSE_SECONDS_MAX)
        begin = max([loop.time(), *self._pauses.values()])
        deadline = begin + (self.timeout if seconds is None else seconds)
        while loop.time() < deadline:
            yield deadline
            await asyncio.sleep(min(next(pauses), deadline - loop.time()))

    def unavailable(self, reason: object) -> Unavailable:
        """Return the error for a request whose time is over."""
        return Unavailable(f"{self._address.shown} does not answer: {reason}")

    def ask_another(self) -> None:
        """Let the next broker answer what any can."""
        hosts = sorted({*self.brokers.values(), *self._address.hosts})
        self._informant = next((each for each in hosts if each > self._informant), hosts[0])

    async def ask(self, broker: int | None, request: Any, deadline: float) -> Any:
        """Return the response of one broker, or of any. Raises RetryError."""
        host = self._informant if broker is None else self.brokers.get(broker)
        if host is None:
            raise RetryError("there is no leader")
        loop = asyncio.get_running_loop()
        seconds = deadline - loop.time()
        seconds = min(seconds, self.patience) if broker is None else seconds
        # A broker that throttles is alive, so its pause does not count against the deadline.
        if (until := self._pauses.get((host, type(request)), 0.0)) > loop.time():
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    await self._closed.wait()
        connection = None
        try:
            async with asyncio.timeout(seconds):
                connection = await self._take(host)
                response = await connection.send(request)
        except BaseException as error:
            self._busy.discard(connection)
            if connection is not None:
                connection.close()
            if isinstance(error, _REFUSED):
                raise Unauthenticated(f"{self._address.shown} refused the login: {error}") from None
            if isinstance(error, errors.IncompatibleBrokerVersion | NotImplementedError):
                raise UnsupportedByEngine(f"{self._address.shown}: {error}") from error
            if not isinstance(error, errors.KafkaError | OSError | EOFError):
                raise
            self._avoid(host)
            raise RetryError(self._explain(host, error), was_sent=connection is not None) from error
        self._failures.pop(host, None)
        if pause := getattr(response, "throttle_time_ms", 0) / 1000:
            # The broker reads nothing from this connection meanwhile.
            kind = host, type(request)
            self._pauses[kind] = max(self._pauses.get(kind, 0.0), loop.time() + pause)
            loop.call_later(pause, self._give_back, host, connection)
        else:
            self._give_back(host, connection)
        return response

    def _explain(self, host: Host, error: BaseException) -> str:
        """Say why a request has failed, and remember it."""
        cause = str(error) or type(error).__name__
        if not isinstance(error, TimeoutError):
            self._failures[host] = cause
        elif earlier := self._failures.get(host):
            # The last try may have had only a moment, so its timeout alone would mislead.
            cause += f", and before that: {earlier}"
        return f"{host[0]}:{host[1]}: {cause}"

    def _give_back(self, host: Host, connection: Any) -> None:
        self._busy.discard(connection)
        if self._closed.is_set() or len(self._idle.setdefault(host, [])) >= IDLE_MAX:
            connection.close()
        else:
            self._idle[host].append(connection)

    def _avoid(self, host: Host) -> None:
        """Note that a broker has failed."""
        if host == self._informant:
            self.ask_another()
        # If its machine is gone, each of these would be another wait for nothing.
        for each in self._idle.pop(host, ()):
            each.close()

    async def _take(self, host: Host) -> Any:
        if self._closed.is_set():
            raise Unavailable(CLIENT_CLOSED)
        idle, address = self._idle.get(host, []), self._address
        while idle and not idle[-1].connected():
            idle.pop().close()
        if idle:
            connection = idle.pop()
        else:
            transport = "SSL" if address.tls else "PLAINTEXT"
            async with asyncio.timeout(self.patience):
                connection = await create_conn(
                    *host,
                    client_id="quorate",
                    request_timeout_ms=int(1000 * (self.timeout / 2 + WAIT_SECONDS_MAX)),
                    on_close=self._note_closed,
                    ssl_context=self._tls,
                    security_protocol=f"SASL_{transport}" if address.user else transport,
                    sasl_mechanism=address.mechanism,
                    sasl_plain_username=address.user,
                    sasl_plain_password=address.password,
                )
        self._busy.add(connection)
        return connection

    def _note_closed(self, connection: Any, _reason: object) -> None:
        ended = connection.close()  # it is closed, so this only returns the future
        self._ending.add(ended)
        ended.add_done_callback(self._ending.discard)

    async def refresh(self, names: Sequence[str] | None, deadline: float) -> dict[str, TopicState]:
        """Learn the leaders of topics, and return the state of each. Raises RetryError."""
        request, informant, known = Metadata(names), self._informant, self._known(names)
        response = await self.ask(None, request, deadline)
        found = request.topics_of(response)
        for name in found.keys() & known.keys():
            if await self._is_outdated(name, found[name], known[name], informant, deadline):
                self._avoid(informant)
                raise RetryError(f"{informant[0]}:{informant[1]} is behind on the topic {name!r}")
        self.brokers = {number: (host, port) for number, host, port, *_ in response.brokers}
        self.controller = response.controller_id
        if self.brokers and self._informant not in self.brokers.values():
            # The address in the URL may be that of a load balancer.
            self._informant = next(iter(self.brokers.values()))
        for name, state in found.items():
            if state.code:
                self.topics.pop(name, None)
            elif not state.is_behind(self.topics.get(name, state)):  # answers may overtake
                self.topics[name] = state
        return found

    def _known(self, names: Sequence[str] | None) -> dict[str, TopicState]:
        wanted = self.topics if names is None else names
        return {name: self.topics[name] for name in wanted if name in self.topics}

    async def _is_outdated(
        self, name: str, state: TopicState, known: TopicState, informant: Host, deadline: float
    ) -> bool:
        """Return whether a broker knows less than we do, as one does that was frozen or cut off."""
        if state.code != codes.NO_TOPIC and (state.code or state.id == known.id):
            return state.is_behind(known)
        # Ids have no order, so another broker has to confirm that the topic was deleted.
        others = [number for number, host in self.brokers.items() if host != informant]
        for broker in others:
            with suppress(RetryError):
                if (await self.state_at(broker, name, deadline))[:2] == state[:2]:
                    return False
        return bool(others)

    async def state_at(self, broker: int, name: str, deadline: float) -> TopicState:
        """Return what one broker knows of a topic. Raises RetryError."""
        request = Metadata([name])
        deadline = min(deadline, asyncio.get_running_loop().time() + self.patience)
        return request.topics_of(await self.ask(broker, request, deadline))[name]

    async def close(self) -> None:
        """Close all connections."""
        self._closed.set()
        for each in (*self._busy, *(each for idle in self._idle.values() for each in idle)):
            each.close()
        self._idle.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(CONNECT_SECONDS):
                await asyncio.gather(*map(shielded, self._ending))
