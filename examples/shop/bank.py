"""Stands for a payment provider: it commits at once, whatever the shop's transaction does."""

import functools

import quorate
from quorate import SyncDatabase
from quorate.transactions import current_call, step

TABLE = "CREATE TABLE IF NOT EXISTS charges (id TEXT PRIMARY KEY, customer, amount, refunded)"


@functools.cache
def ledger() -> SyncDatabase:
    """Return the bank's own database."""
    database = quorate.Client().database("bank")
    database.execute(TABLE)
    return database


def payment_id() -> str:
    """Return an id that a charge shares with its retries, and with its refund."""
    return f"{current_call().transaction}/{current_call().part}"


@step("bank.charge")
def charge(customer: str, amount: int) -> None:
    """Take the money, unless this payment was charged or refunded before."""
    ledger().execute(
        "INSERT OR IGNORE INTO charges VALUES (?, ?, ?, 0)", (payment_id(), customer, amount)
    )


@step("bank.refund")
def refund(customer: str, amount: int) -> None:
    """Give the money back. If the charge has not arrived, this row will stop it."""
    ledger().execute("REPLACE INTO charges VALUES (?, ?, ?, 1)", (payment_id(), customer, amount))
