"""etcd's clients on our gateway and on etcd 3.5, three nodes each, on the same two cores.

The same calls come from aetcd and, where it is installed, from h2load, which is too fast to be
what is measured.
"""

from __future__ import annotations

import asyncio
import logging
import shutil
import signal
import sys
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import uvloop

from benchmarks import report, tail, warm_up
from benchmarks.etcd_gateway.metrics import PUTS, metrics
from benchmarks.etcd_gateway.peers import PEERS
from benchmarks.etcd_gateway.workloads import Bench, client_of, prepare, puts_of, workloads

METHOD: Final = (
    "The same calls on three Quorate nodes and on three members of etcd 3.5. They come from aetcd, "
    "a Python client that takes most of the time in some rows, and from h2load, a load generator "
    "in C. CPU time is the sum of all three nodes."
)
TURN_SECONDS: Final = 0.5
"""Short, so that a machine whose speed drifts is as fast for the one as for the other."""


def main() -> int:
    """Parse the command line and run."""
    parser = report.new_parser("etcd_gateway", __doc__)
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--quick", action="store_true", help="one short round")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)
    if options.quick:
        warm_up.make_quick()
    rounds = 1 if options.quick else options.rounds
    native = shutil.which("h2load") is not None
    with tempfile.TemporaryDirectory(prefix="gateway-", ignore_cleanup_errors=True) as directory:
        samples = uvloop.run(measure(Path(directory), rounds, native=native))
    table = report.table("etcd's API", METHOD, samples, metrics(native=native))
    return report.publish([table], options.output)


async def measure(directory: Path, rounds: int, *, native: bool) -> report.Samples:
    """Start both clusters, put every load on each in turn, and end them."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    samples: report.Samples = {}
    async with AsyncExitStack() as stack:
        benches = []
        for kind in PEERS:
            peer = kind(directory / kind.name)
            stack.callback(peer.stop)
            peer.start()
            endpoint = peer.endpoints[await peer.ready()]
            client = await stack.enter_async_context(client_of(endpoint))
            benches.append(Bench(peer, endpoint, client, directory, TURN_SECONDS))
            samples[peer.name] = {}
        for bench in benches:
            await prepare(bench)
        for number in range(rounds):
            turn = number % len(benches)
            for load in workloads(native=native):
                for bench in benches[turn:] + benches[:turn]:
                    await warm_up.until_idle()
                    for name, value in (await load(bench)).items():
                        samples[bench.peer.name].setdefault(name, []).append(value)
        puts = {bench.peer.name: puts_of(bench) for bench in benches}
        ours = directory / report.OURS
        report.merge(samples, await tail.measure(PUTS, puts, 256, ours, tail.STORE))
    return samples


if __name__ == "__main__":
    sys.exit(main())
