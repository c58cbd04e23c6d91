"""Records each payment exactly once, and sends one receipt for it, whatever dies meanwhile.

Run `quorate dev`, and this program as often as you like. Then send payments:
`quorate topic send payments 25 --key kim`. QUORATE_URL names another cluster.
"""

import asyncio

import quorate

TABLE = "CREATE TABLE IF NOT EXISTS account(name TEXT PRIMARY KEY, total INTEGER)"
ADD = "INSERT INTO account VALUES (?, ?) ON CONFLICT DO UPDATE SET total = total + excluded.total"


async def record(client: quorate.AsyncClient, ttl: float) -> None:
    """Consume payments. If this process dies, others take over after `ttl` seconds."""
    payments = client.topic("payments", values=int)
    receipts = client.topic("receipts", values=int)
    await client.database("bank").execute(TABLE)
    async for batch in payments.batches(100, group="booking", ttl=ttl):
        try:
            async with client.transaction() as tx:
                tx.consume(batch)
                bank = await tx.enlist(client.database("bank"))
                for payment in batch:
                    await bank.execute(ADD, ((payment.key or b"").decode(), payment.value))
                    tx.send(receipts, payment.value, key=payment.key)
        except quorate.QuorateError as error:
            print("uncommitted payments will be redelivered:", error)
            await asyncio.sleep(0.2)


async def main(ttl: float = 10) -> None:
    """Record payments, and finish the transactions of processes that have died."""
    async with quorate.AsyncClient() as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(client.transactions.work())
        tasks.create_task(record(client, ttl))


if __name__ == "__main__":
    asyncio.run(main())
