"""Checks that stock, orders, invoices and the bank agree."""

import sys

from database import PRICES, STOCK, engine
from sqlalchemy import text

import quorate


def total(query: str) -> int:
    """Return the number that a query selects."""
    with engine.connect() as connection:
        return int(connection.scalar(text(query)) or 0)


def audit(client: quorate.Client) -> bool:
    """Print the books, and return whether they balance."""
    orders, left = total("SELECT count(*) FROM orders"), total("SELECT sum(units) FROM stock")
    paid = total("SELECT sum(price) FROM orders WHERE state = 'paid'")
    charges = [int(each.value) for each in client.kv.items(prefix="bank/")]
    invoices = [int(each.value.split()[-1]) for each in client.kv.items(prefix="invoices/")]
    print(f"stock: {STOCK * len(PRICES)} = {orders} ordered + {left} left")
    print(f"money: {paid} paid = {sum(charges)} charged = {sum(invoices)} invoiced")
    print(f"refunds: {charges.count(0)}, unpaid orders: {orders - len(invoices)}")
    return orders + left == STOCK * len(PRICES) and paid == sum(charges) == sum(invoices)


if __name__ == "__main__":
    with quorate.Client() as connected:
        sys.exit(0 if audit(connected) else "the books don't balance")
