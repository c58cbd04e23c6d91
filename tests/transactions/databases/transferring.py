"""A program that moves money between two databases until it is killed: `URL DATABASE DATABASE`."""

from __future__ import annotations

import logging
import random
import sys
import threading
import time
from contextlib import suppress

from sqlalchemy import create_engine, text

from quorate import Client

ACCOUNTS = 20
ADD = text("UPDATE purse SET money = money + :amount WHERE id = :id")


def main(seed: str, url: str, *databases: str) -> None:
    """Move money in both ways of taking part, and end the transfers of killed programs."""
    logging.disable(logging.CRITICAL)
    random.seed(seed)
    engines = [create_engine(each, pool_pre_ping=True) for each in databases]
    with Client(url) as client:
        # Without a worker, the accounts that killed programs have locked would stay locked.
        for engine in engines:
            client.transactions.add(engine)
        threading.Thread(target=client.transactions.work, daemon=True).start()
        moved = client.counter("moved")
        while True:
            amount, undo = random.randint(-9, 9), random.random() < 0.3
            # The two ways don't see each other's locks, so each has its own accounts.
            account = random.randrange(0 if undo else 1, ACCOUNTS, 2)
            # The databases, the store and other transfers may all refuse it.
            with suppress(Exception), client.transaction() as tx:
                for engine, sign in zip(engines, (1, -1), strict=True):
                    connection = tx.enlist(engine, undo=undo)
                    connection.execute(ADD, {"id": account, "amount": sign * amount})
                tx.add(moved)
                continue
            time.sleep(0.05)


if __name__ == "__main__":
    main(*sys.argv[1:])
