"""Check that a file is sorted, and print its number of rows and their checksum.

Exits with 1 if the file is not sorted, or differs from its manifest. The checksum does not depend
on the order of rows, so the inputs of a sort have the same one. For records it also prints the
checksum of the sort benchmark's valsort.
"""

from __future__ import annotations

import argparse
import json

import msgspec

from quorate.cli.options import add_json, new_parser
from quorate.cli.sorting.sort import add_format, format_of, logging_choices, progress_shown
from quorate.sorting import check_sorted
from quorate.sorting.report import CheckReport


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser("sort-check", __doc__ or "", example="quorate sort-check sorted.log")
    parser.add_argument("file", help="the file to check")
    add_format(parser)
    add_json(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Check a file, and print a summary in the words of valsort."""
    parsed = build_parser().parse_args(arguments)
    with logging_choices(), progress_shown(as_json=parsed.json) as on_progress:
        report = check_sorted(parsed.file, format=format_of(parsed), on_progress=on_progress)
    if parsed.json:
        print(json.dumps({**msgspec.structs.asdict(report), "fine": report.fine}))
    else:
        print(_told(report))
    return 0 if report.fine else 1


def _told(report: CheckReport) -> str:
    lines: list[str] = []
    if report.first_disorder is not None:
        lines.append(f"First unordered record is record {report.first_disorder}")
    lines.append(f"Records: {report.rows}")
    if report.crc_sum is not None:
        lines.append(f"Checksum: {report.crc_sum}")
    lines.append(f"Duplicate keys: {report.duplicate_keys}")
    lines.append(f"Checksum of quorate: {report.checksum}")
    if report.as_manifest is not None:
        lines.append(f"As its manifest says: {'yes' if report.as_manifest else 'NO'}")
    if report.first_disorder is None:
        lines.append("SUCCESS - all records are in order")
    else:
        lines.append("ERROR - there are unordered records")
    return "\n".join(lines)
