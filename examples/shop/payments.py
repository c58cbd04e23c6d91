"""The task that charges for an order. `quorate worker payments` runs it."""

import os
import time

import bank
from database import client, engine
from sqlalchemy import text

import quorate
from quorate.tasks import Retry

UNPAID = text("SELECT customer, item, price FROM orders WHERE id = :id AND state = 'placed'")
MARK_PAID = text("UPDATE orders SET state = 'paid' WHERE id = :id")
PRINTING_SECONDS = 0.2
"""An invoice takes a while, so that a crash can come between the charge and the commit."""


@quorate.task(retry=Retry(tries=10, pause=1), timeout=60)
def pay(number: int) -> None:
    """Charge, write the invoice, and mark the order as paid: all three, or none."""
    with engine.connect() as connection:
        order = connection.execute(UNPAID, {"id": number}).first()
    if order is None:
        return  # an earlier try has committed
    try:
        with client().transaction(f"payment/{number}") as tx:
            tx.run(bank.charge, order.price, undo=bank.refund)
            print(f"process {os.getpid()} charged order {number}", flush=True)
            time.sleep(PRINTING_SECONDS)
            tx.put(f"invoices/{number}", f"{order.customer}: {order.item}, {order.price}")
            tx.enlist(engine).execute(MARK_PAID, {"id": number})
    except quorate.TransactionExists:
        raise quorate.RetryLater(1) from None  # an earlier try is still being completed or undone
