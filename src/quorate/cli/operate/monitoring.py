"""Write alert rules and a dashboard for monitoring a cluster with Prometheus and Grafana.

prometheus.yml   the scrape configuration: fill in your nodes' addresses
alerts.yml       alert rules, each with advice on what to do
grafana.json     a dashboard to import into Grafana

Run it again after an upgrade. Files that you have changed are not overwritten.
"""

from __future__ import annotations

import argparse
import json
from hashlib import sha256
from importlib.resources import files
from pathlib import Path
from typing import Final

from quorate.cli.options import add_json, new_parser

NAMES: Final = ("prometheus.yml", "alerts.yml", "grafana.json")
RECORD: Final = ".quorate-monitoring"
"""Has the checksum of each file as it was written, in the format of sha256sum."""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "monitoring", __doc__ or "", example="quorate monitoring /etc/prometheus/quorate"
    )
    parser.add_argument("directory", metavar="DIR", help="the directory to write the files to")
    parser.add_argument(
        "--force", action="store_true", help="also overwrite files that you have changed"
    )
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Write the files, and say which ones had to stay as they were."""
    parsed = build_parser().parse_args(arguments)
    written, kept = write_files(Path(parsed.directory), force=parsed.force)
    if parsed.json:
        print(json.dumps({"written": written, "kept": kept}))
    else:
        for name in written:
            print(f"wrote {Path(parsed.directory) / name}")
        for name in kept:
            print(f"kept {Path(parsed.directory) / name}, which was changed: --force replaces it")
    return 0


def write_files(directory: Path, *, force: bool) -> tuple[list[str], list[str]]:
    """Write all files, and return the names of those that were written, and of those that stay.

    A file stays if somebody has changed it, unless `force` is set. Raises OSError.
    """
    directory.mkdir(parents=True, exist_ok=True)
    record = directory / RECORD
    known = record.read_text().splitlines() if record.exists() else []
    written, kept, lines = [], [], []
    for name in NAMES:
        content = files("quorate").joinpath("monitoring", name).read_bytes()
        path = directory / name
        line = _line(name, content)
        current = _line(name, path.read_bytes()) if path.exists() else ""
        if force or current in ("", line, *known):
            path.write_bytes(content)
            written.append(name)
        else:
            kept.append(name)
            line = next((each for each in known if each.endswith(f" {name}")), "")
        lines += [line] if line else []
    record.write_text("".join(f"{line}\n" for line in lines))
    return written, kept


def _line(name: str, content: bytes) -> str:
    return f"{sha256(content).hexdigest()}  {name}"
