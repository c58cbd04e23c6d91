"""The classic: one lock on the ZooKeeper that you run, taken in the way that keeps it a lock.

python examples/zookeeper_lock.py                                    # localhost:2181
python examples/zookeeper_lock.py zookeeper://10.0.0.7:2181/app 5    # and a ttl in seconds
python examples/zookeeper_lock.py --kazoo 127.0.0.1:2181             # as many tutorials do it

Both ways also work on a cluster of Quorate, at the address of its option --zookeeper.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time

import quorate
from quorate.recipes import HeldLock

NAME = "my_lock"
WORK_SECONDS = 1.0


async def work(held: HeldLock) -> None:
    """Do in steps what must not be done twice, and say under which token."""
    for step in range(1, 4):
        held.check()
        print(f"step {step} under token {held.token}", flush=True)
        await asyncio.sleep(WORK_SECONDS / 3)


async def main(url: str, ttl: float) -> None:
    """Wait for the lock, work, give it back; begin anew when the session was lost."""
    async with quorate.AsyncClient(url) as client:
        while True:
            try:
                print(f"waiting for /{NAME}", flush=True)
                async with client.lock(NAME, ttl=ttl) as held:
                    await work(held)
            except quorate.LockLost:
                # The body was stopped at once: somebody else may have the lock by now.
                print("the session was lost, and the lock with it: once more", flush=True)
            else:
                print("done, and released", flush=True)
                return


def classic(hosts: str, ttl: float) -> None:
    """Hold the lock as an ephemeral node, by kazoo. Nothing stops the work if the session ends."""
    from kazoo.client import KazooClient  # only this way needs it
    from kazoo.exceptions import NodeExistsError

    client, changed = KazooClient(hosts, timeout=ttl), threading.Event()
    client.start()
    try:
        while True:
            try:
                client.create(f"/{NAME}", ephemeral=True, makepath=True)
                break
            except NodeExistsError:
                print(f"waiting for /{NAME}", flush=True)
                changed.clear()
                if client.exists(f"/{NAME}", watch=lambda _: changed.set()):
                    changed.wait()
        print("working", flush=True)
        time.sleep(WORK_SECONDS)
        client.delete(f"/{NAME}")
        print("done, and released", flush=True)
    finally:
        client.stop()
        client.close()


if __name__ == "__main__":
    given = dict(enumerate(each for each in sys.argv if each != "--kazoo"))
    seconds = float(given.get(2, "10"))
    if "--kazoo" in sys.argv:
        classic(given.get(1, "localhost:2181"), seconds)
    else:
        asyncio.run(main(given.get(1, "zookeeper://localhost:2181"), seconds))
