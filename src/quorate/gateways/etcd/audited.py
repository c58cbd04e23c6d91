"""Writes the logins, denials and changes of etcd's clients to the audit log."""

from __future__ import annotations

from typing import Any, Final

from quorate.codecs.etcd import error_codes
from quorate.errors import PermissionDenied, Unauthenticated
from quorate.gateways.grpc.methods import Call, RpcError
from quorate.runtime.monitoring.audit import Origin

_LOG_IN: Final = "auth.authenticate"
_ACTIONS: Final = {
    "auth.enable": "enable accounts",
    "auth.disable": "disable accounts",
    "auth.user_add": "add user",
    "auth.user_delete": "delete user",
    "auth.user_change_password": "change password",
    "auth.user_grant_role": "grant role",
    "auth.user_revoke_role": "revoke role",
    "auth.role_add": "add role",
    "auth.role_delete": "delete role",
    "auth.role_grant_permission": "grant permission",
    "auth.role_revoke_permission": "revoke permission",
    "cluster.add": "add member",
    "cluster.remove": "remove member",
    "cluster.update": "move member",
    "cluster.promote": "promote member",
    "maintenance.move_leader": "transfer leadership",
}


def record_answer(call: Call, user: str, method: str, request: Any) -> None:
    """Write what there is to say about a call that has succeeded."""
    if method == _LOG_IN:
        Origin("etcd", call.peer.address).record_visit(request.name, by="password")
    elif user:
        Origin("etcd", call.peer.address).record_visit(user)
    if (action := _ACTIONS.get(method)) is not None:
        member = getattr(request, "ID", getattr(request, "targetID", 0))
        name = getattr(request, "name", getattr(request, "user", f"{member:x}" if member else ""))
        role = getattr(request, "role", "")
        Origin("etcd", call.peer.address, user).record(
            "change", action=action, name=name, role=role
        )


def record_refusal(call: Call, user: str, method: str, request: Any, error: Exception) -> None:
    """Write a call that has failed, if that was for its login or its permissions."""
    origin = Origin("etcd", call.peer.address, user)
    if isinstance(error, PermissionDenied):
        origin.record("denied", request=method, reason=str(error))
    elif isinstance(error, Unauthenticated):
        origin.record("login failed", request=method, reason=str(error))
    elif isinstance(error, RpcError) and error.message == error_codes.AUTH_FAILED.text:
        reason = "the user doesn't exist, or the password is wrong"
        origin.record("login failed", user=request.name, reason=reason)
