"""Stands for a payment provider: it commits at once, whatever the shop's transaction does."""

from database import client

import quorate
from quorate.transactions import current_call, step


def payment_key() -> str:
    """Return a key that a charge shares with its retries, and with its refund."""
    return f"bank/{current_call().transaction}/{current_call().part}"


@step("bank.charge")
def charge(amount: int) -> None:
    """Take the money, unless this payment was charged or refunded before."""
    key = payment_key()
    client().kv.commit(when=[quorate.version(key) == 0], then=[quorate.put(key, str(amount))])


@step("bank.refund")
def refund(_amount: int) -> None:
    """Give the money back. If the charge has not arrived, this key will stop it."""
    client().kv.put(payment_key(), "0")
