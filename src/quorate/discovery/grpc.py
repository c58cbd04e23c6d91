"""Builds the target of a gRPC channel from the instances of a service.

grpcio does not support custom resolvers in Python, so a channel keeps its first addresses: it uses
those that respond, but does not learn of new instances. Create a new channel when the view has
changed.
"""

from __future__ import annotations

import ipaddress
from typing import Final

from quorate.discovery import Provider
from quorate.errors import InvalidRequest, NoInstance

ROUND_ROBIN: Final = (("grpc.service_config", '{"loadBalancingConfig": [{"round_robin": {}}]}'),)
"""Options for a channel that uses all of its addresses in turn, not only the first that
responds."""


def grpc_target(service: Provider) -> str:
    """Return a target like "ipv4:10.0.0.7:8080,10.0.0.8:8080" with all available instances.

        grpc.aio.insecure_channel(grpc_target(view), options=ROUND_ROBIN)

    Raises NoInstance, and InvalidRequest unless all instances have IP addresses of one family,
    since a target can't have others. Weights are ignored, but instances with weight 0 are left out.
    """
    willing = [instance for instance in service.instances if instance.weight]
    if not willing:
        raise NoInstance("the service has no instances: wait for one with view.wait()")
    try:
        versions = {ipaddress.ip_address(instance.host).version for instance in willing}
    except ValueError as error:
        raise InvalidRequest(
            f"a gRPC target needs IP addresses ({error}): register the instances by IP address"
        ) from error
    if len(versions) > 1:
        raise InvalidRequest(
            "a gRPC target can't mix IPv4 and IPv6: register all instances with one of them"
        )
    addresses = ",".join(instance.address for instance in willing)
    return f"ipv{versions.pop()}:{addresses}"
