"""Generate test records to sort, like the sort benchmark's gensort or with harder keys.

Each record is 100 bytes long, and the first 10 are its key. With --keys uniform, the file is
exactly what gensort writes. With zipf, a few keys are very frequent. With two or equal, there are
only two keys or one. With ascending or descending, the file is already sorted.
"""

from __future__ import annotations

import argparse
import json

from quorate.cli.options import add_json, new_parser
from quorate.cli.sorting.sort import progress_shown
from quorate.sorting import KEYS, generate_records


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "sort-generate", __doc__ or "", example="quorate sort-generate 10000000 unsorted.dat"
    )
    parser.add_argument("count", type=int, metavar="COUNT", help="the number of records")
    parser.add_argument("file", help="the file to write")
    parser.add_argument(
        "--first", type=int, default=0, metavar="N", help="number of the first record (default: 0)"
    )
    parser.add_argument(
        "--keys", choices=KEYS, default=KEYS[0], help="the key distribution (default: %(default)s)"
    )
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Write the records."""
    parsed = build_parser().parse_args(arguments)
    with progress_shown(as_json=parsed.json) as on_progress:
        size = generate_records(
            parsed.file, parsed.count, first=parsed.first, keys=parsed.keys, on_progress=on_progress
        )
    if parsed.json:
        print(json.dumps({"records": parsed.count, "size": size}))
    return 0
