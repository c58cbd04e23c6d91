"""Resolves service names to instances for aiohttp clients."""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Mapping

from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.resolver import DefaultResolver

from quorate.discovery import Provider
from quorate.errors import NoInstance
from quorate.recipes.registry import Instance


class ViewResolver(AbstractResolver):
    """Resolves the names of services. All other names go to `fallback`.

        aiohttp.TCPConnector(resolver=ViewResolver({"api.quorate": view}), use_dns_cache=False)

    Then `http://api.quorate/` goes to the instances in round-robin order, each at its own port, and
    skips those that refuse the connection. Switch off the connector's cache, or it keeps each
    answer for 10 seconds. Each new connection goes to the next instance, but open connections are
    reused. If the service has no instance, the request raises
    `aiohttp.ClientConnectorDNSError`. The default of `fallback` is aiohttp's usual resolver.
    """

    def __init__(
        self, services: Mapping[str, Provider], fallback: AbstractResolver | None = None
    ) -> None:
        self._services = services
        self._fallback: AbstractResolver = fallback or DefaultResolver()
        self._owns_fallback = fallback is None

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return the addresses of a service's instances. They are rotated in round-robin order.

        Raises OSError if there is none, as aiohttp expects.
        """
        service = self._services.get(host)
        if service is None:
            return await self._fallback.resolve(host, port, family)
        try:
            first = service.pick()
        except NoInstance as error:
            raise OSError(str(error)) from error
        others = [each for each in service.instances if each.weight and each.id != first.id]
        found = []
        for instance in [first, *others]:
            found += await self._addresses(host, instance, family)
        return found

    async def close(self) -> None:
        """Close the default resolver. A resolver passed as `fallback` stays open."""
        if self._owns_fallback:
            await self._fallback.close()

    async def _addresses(
        self, service: str, instance: Instance, family: socket.AddressFamily
    ) -> list[ResolveResult]:
        try:
            version = ipaddress.ip_address(instance.host).version
        except ValueError:
            return await self._fallback.resolve(instance.host, instance.port, family)
        own = socket.AF_INET if version == 4 else socket.AF_INET6
        if family not in (socket.AF_UNSPEC, own):
            return []
        return [
            ResolveResult(
                hostname=service,
                host=instance.host,
                port=instance.port,
                family=own,
                proto=0,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
        ]
