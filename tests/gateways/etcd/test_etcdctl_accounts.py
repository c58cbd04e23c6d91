"""etcdctl says the same of users, roles and who may do what, whichever server it asks."""

from __future__ import annotations

import pytest

from .programs import Ctl, agree

pytestmark = [pytest.mark.system, pytest.mark.slow]
ROOT = "--user=root:secret"
ANN = "--user=ann:hers"


def test_users_come_and_go(pair: tuple[Ctl, Ctl]) -> None:
    agree(
        pair,
        "user list",
        "user add ann --new-user-password=hers",
        "user add ann --new-user-password=hers",
        "user add ann:hers",
        "user add eve --no-password",
        "user add  --new-user-password=x",
        "user list",
        "user list -w json",
        "user get ann",
        "user get nobody",
        "user delete eve",
        "user delete eve",
        "user list",
    )
    agree(
        pair,
        "user add bob --interactive=false",
        "user passwd bob --interactive=false",
        "user passwd nobody --interactive=false",
        stdin="his\n",
    )


@pytest.mark.soak
def test_roles_allow_what_they_are_given(pair: tuple[Ctl, Ctl]) -> None:
    agree(
        pair,
        "role list",
        "role add some",
        "role add some",
        "role add other",
        "role list",
        "role list -w json",
        "role get some",
        "role get nothing",
        "role grant-permission some read a/ --prefix=true",
        "role grant-permission some write a/x",
        "role grant-permission some readwrite b c",
        "role grant-permission some readwrite d --from-key=true",
        "role grant-permission some write a/x",
        "role grant-permission some read a/x",
        "role grant-permission some fly a/x",
        "role grant-permission nothing read a/x",
        "role get some",
        "role get some -w json",
        "role revoke-permission some a/x",
        "role revoke-permission some a/x",
        "role revoke-permission some a/ --prefix=true",
        "role revoke-permission some d --from-key=true",
        "role revoke-permission nothing a/x",
        "role get some",
        "user add ann --new-user-password=hers",
        "user grant-role ann some",
        "user grant-role ann some",
        "user grant-role ann nothing",
        "user grant-role nobody some",
        "user get ann",
        "user get ann --detail",
        "user revoke-role ann other",
        "user revoke-role nobody some",
        "role delete some",
        "role delete some",
        "user get ann",
    )


@pytest.mark.soak
def test_everybody_does_what_they_may(pair: tuple[Ctl, Ctl]) -> None:
    agree(
        pair,
        "auth disable",
        "auth enable",
        "user add root --new-user-password=secret",
        "user add ann --new-user-password=hers",
        "role add some",
        "role grant-permission some readwrite a/ --prefix=true",
        "user grant-role ann some",
        "put b/1 hidden",
        # It makes the role root by itself.
        "auth enable",
    )
    agree(
        pair,
        "get a/1",
        "put a/1 x",
        "user list",
        "--user=ann:his get a/1",
        "--user=nobody:x get a/1",
        f"{ANN} put a/1 x",
        f"{ANN} get a/ --prefix",
        f"{ANN} get a b",
        f"{ANN} get b/1",
        f"{ANN} put b/1 x",
        f"{ANN} del b/1",
        f"{ANN} user get ann",
        f"{ANN} user get root",
        f"{ANN} user list",
        f"{ANN} role get some",
        f"{ANN} role list",
        f"{ANN} user add eve --new-user-password=x",
        f"{ANN} role grant-permission some read b/1",
        f"{ANN} auth disable",
        f"{ROOT} get b/1",
        f"{ROOT} user list",
        f"{ROOT} user delete root",
        f"{ROOT} user revoke-role root root",
        f"{ROOT} role delete root",
        f"{ROOT} user revoke-role ann some",
        f"{ANN} get a/1",
        f"{ROOT} auth disable",
        "get b/1",
    )
