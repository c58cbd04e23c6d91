"""Sort files of any size into one, with a fixed amount of memory.

The format is detected from the names and first bytes of the files. Files with columns need a --key,
such as --key amount:desc. Lines are sorted bytewise, or according to the options of GNU sort.

Equal rows keep their order, across all files in the order in which you name them. With the options
of GNU sort, that needs -s. OUT appears only once it is complete, synced to disk and verified
against the inputs, and OUT.manifest.json describes it. The sort needs twice the input size in free
space on the output disk, plus the uncompressed size of any compressed inputs. For files with
columns, that size is an estimate. An interrupted sort leaves nothing behind, unless you pass
--resume.
"""

from __future__ import annotations

import argparse
import json
import logging
import os
import select
import shutil
import signal
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NoReturn, TextIO

import msgspec

from quorate.cli.exit_codes import EXIT_UNREAD, SHORT_HELP
from quorate.cli.options import add_json, add_tls, client_tls_of, new_parser, size
from quorate.errors import ConfigurationError
from quorate.sorting import (
    MEMORY_BYTES,
    Arrow,
    Auto,
    Csv,
    JsonLines,
    Key,
    Kind,
    LineKey,
    Lines,
    OrderedLines,
    Parquet,
    Records,
    check_sorted,
    sort,
)
from quorate.sorting.engine import LOCAL, Cluster, Engine, parse_engine
from quorate.sorting.files.open_files import is_standard_output
from quorate.sorting.formats import Format
from quorate.sorting.report import OnProgress, SortReport
from quorate.sorting.rows.line_keys import parse_line_key

FORMATS: Final = ("lines", "records", "csv", "jsonl", "parquet", "arrow")
BY_COLUMNS: Final[dict[str, type[JsonLines | Parquet | Arrow]]] = {
    "jsonl": JsonLines,
    "parquet": Parquet,
    "arrow": Arrow,
}
LINE_OPTIONS: Final = (
    ("n", "numeric-sort", "compare by the leading number"),
    ("r", "reverse", "reverse the order"),
    ("f", "ignore-case", "ignore case"),
    (
        "V",
        "version-sort",
        "compare numbers within the text by value, so that file9 sorts before file10",
    ),
    ("b", "ignore-leading-blanks", "ignore leading blanks"),
    ("s", "stable", "keep the order of lines whose fields are equal"),
)
PIPE_SECONDS: Final = 1.0
STDIN: Final = "/dev/stdin"
STDOUT: Final = "/dev/stdout"


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of this command."""
    parser = new_parser(
        "sort", __doc__ or "", example="quorate sort *.log -o sorted.log --memory 2GiB"
    )
    parser.add_argument(
        "inputs",
        nargs="*",
        metavar="FILE",
        help="the files to sort; with - or no file, read standard input",
    )
    parser.add_argument(
        "-o",
        "--output",
        default="-",
        metavar="OUT",
        help="the sorted file (default: standard output)",
    )
    parser.add_argument(
        "-u", "--unique", action="store_true", help="keep only the first row of each key"
    )
    parser.add_argument(
        "-c",
        "--check",
        action="store_true",
        help="only check that FILE is sorted; exit with 1 if not",
    )
    parser.add_argument(
        "-m",
        dest="merge",
        action="store_true",
        help="merge sorted files; accepted for compatibility, and has no effect on the result",
    )
    parser.add_argument(
        "--files",
        type=int,
        default=1,
        metavar="N",
        help="split the sorted output into N consecutive files in the directory OUT",
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="keep partial work if interrupted, and resume from it on the next run",
    )
    parser.add_argument(
        "--memory",
        type=size,
        default=MEMORY_BYTES,
        metavar="SIZE",
        help="memory limit for all processes together, such as 512MiB or 2GiB (default: 1GiB)",
    )
    parser.add_argument(
        "--workers", type=int, metavar="N", help="the number of processes (default: one per CPU)"
    )
    parser.add_argument(
        "--engine",
        default=LOCAL,
        metavar="URL",
        help="where to sort: local, on the nodes of quorate://HOST:PORT (--memory and --workers "
        "then apply to each node), or on dask://HOST:PORT, ray or spark (default: %(default)s)",
    )
    add_tls(parser)
    add_json(parser)
    add_format(parser)
    add_line_order(parser)
    return parser


def run(arguments: list[str]) -> int:
    """Sort, and print a report."""
    parser = build_parser()
    if "-h" in arguments and _has_input():
        parser.error(SHORT_HELP)
    if "--version" in arguments:  # it would be short for --version-sort
        parser.error("use --version-sort, or quorate --version")
    parsed = parser.parse_intermixed_args(arguments)
    if not parsed.inputs and sys.stdin.isatty():
        parser.error("specify a FILE, or - to read standard input")
    inputs = [STDIN if name == "-" else name for name in parsed.inputs or ["-"]]
    # So that SIGTERM cleans up as Ctrl-C does.
    signal.signal(signal.SIGTERM, _interrupt)
    with logging_choices():
        return _check(inputs, parsed) if parsed.check else _sort(inputs, parsed)


def _has_input() -> bool:
    """Return whether standard input is a file or a pipe that has data, or may still get some."""
    mode = os.fstat(0).st_mode
    if not (stat.S_ISFIFO(mode) or stat.S_ISREG(mode)):
        return False
    return not select.select([0], [], [], PIPE_SECONDS)[0] or bool(os.read(0, 1))


def _sort(inputs: list[str], parsed: argparse.Namespace) -> int:
    output = STDOUT if parsed.output == "-" or is_standard_output(parsed.output) else parsed.output
    # Nothing else may stand between the sorted rows.
    printed = sys.stderr if output == STDOUT else sys.stdout
    try:
        with progress_shown(as_json=parsed.json, to=printed) as on_progress:
            report = sort(
                inputs,
                output,
                format=format_of(parsed),
                memory=parsed.memory,
                workers=parsed.workers,
                unique=parsed.unique,
                files=parsed.files,
                resume=parsed.resume,
                engine=_engine(parsed),
                on_progress=on_progress,
            )
    except BrokenPipeError:
        return EXIT_UNREAD
    if parsed.json:
        print(json.dumps(msgspec.structs.asdict(report)), file=printed)
    elif output != STDOUT:
        print(_told(report))
    return 0


def _check(inputs: list[str], parsed: argparse.Namespace) -> int:
    """Report whether a file is sorted, as `sort -c` does."""
    if len(inputs) > 1:
        raise ConfigurationError("-c checks one file at a time")
    if parsed.output != "-" or parsed.files != 1 or parsed.json or parsed.engine != LOCAL:
        raise ConfigurationError("-c writes nothing: leave out -o, --files, --engine and --json")
    with tempfile.NamedTemporaryFile() as copy:
        path = inputs[0]
        if path == STDIN:
            shutil.copyfileobj(sys.stdin.buffer, copy)
            copy.flush()
            path = copy.name
        report = check_sorted(path, format=format_of(parsed))
    if report.first_disorder is not None:
        print(
            f"quorate: {inputs[0]}: row {report.first_disorder + 1} is out of order",
            file=sys.stderr,
        )
        return 1
    if parsed.unique and report.duplicate_keys:
        print(f"quorate: {inputs[0]}: {report.duplicate_keys} keys are repeated", file=sys.stderr)
        return 1
    return 0


@contextmanager
def logging_choices() -> Iterator[None]:
    """Print on standard error what was found out about the files, such as their format."""
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("quorate: %(message)s"))
    log = logging.getLogger("quorate.sorting")
    log.addHandler(handler)
    log.setLevel(logging.INFO)
    log.propagate = False
    try:
        yield
    finally:
        log.removeHandler(handler)


def _engine(parsed: argparse.Namespace) -> Engine:
    engine, tls = parse_engine(parsed.engine), client_tls_of(parsed)
    return msgspec.structs.replace(engine, tls=tls) if isinstance(engine, Cluster) else engine


def add_format(parser: argparse.ArgumentParser) -> None:
    """Add the options that describe the files' format."""
    group = parser.add_argument_group("input format and sort columns")
    group.add_argument(
        "--format",
        choices=FORMATS,
        help="lines compares whole lines bytewise, records sorts fixed-size binary records, and "
        "the others sort rows by columns (default: detected from file names and contents)",
    )
    group.add_argument(
        "--key",
        action="append",
        default=[],
        metavar="KEY",
        help="sort by COLUMN[:TYPE][:desc][:nulls-first]; can be repeated. TYPE says how to parse "
        f"ambiguous text: {', '.join(Kind)}. For records, use OFFSET:LENGTH (default: 0:10 "
        "for records)",
    )
    group.add_argument(
        "-t",
        "--delimiter",
        type=_byte,
        metavar="BYTE",
        help="the field separator, for csv and -k (default: a comma, or detected from the keys; "
        "blanks for -k)",
    )
    group.add_argument(
        "--no-header",
        dest="header",
        action="store_false",
        help="for csv: there is no header line, so columns are numbered from 1",
    )
    group.add_argument(
        "--quotes",
        action=argparse.BooleanOptionalAction,
        help="for csv: whether quotes enclose fields, or are part of the text (default: they "
        "enclose fields, unless a tab-separated file does not parse that way)",
    )
    group.add_argument(
        "--record-size",
        type=int,
        default=Records().size,
        metavar="N",
        help="for records: the record size in bytes (default: %(default)s)",
    )


def add_line_order(parser: argparse.ArgumentParser) -> None:
    """Add the options for lines that coreutils' `sort` has."""
    group = parser.add_argument_group("ordering of lines, as in GNU sort")
    group.add_argument(
        "-k",
        action="append",
        default=[],
        dest="fields",
        metavar="FIELD[,FIELD]",
        help="sort by these fields, optionally followed by the letters below, as in 2,2n; can be "
        "repeated",
    )
    for letter, name, about in LINE_OPTIONS:
        group.add_argument(f"-{letter}", f"--{name}", action="store_true", help=about)


def format_of(parsed: argparse.Namespace) -> Format | Auto:
    """Return the format that the options name."""
    order = _line_order(parsed)
    keys = _column_keys(parsed.key, order)
    _check_format(parsed, order)
    match parsed.format:
        case "records":
            return Records(parsed.record_size, *_place(keys or ["0:10"]))
        case "csv":
            return Csv.by(
                *keys,
                delimiter=parsed.delimiter or ",",
                header=parsed.header,
                quotes=parsed.quotes,
            )
        case "jsonl" | "parquet" | "arrow":
            return BY_COLUMNS[parsed.format].by(*keys)
        case "lines":
            if keys:
                raise ConfigurationError(
                    "--key needs a --format with columns or records: lines are sorted as a whole, "
                    "or by their fields with -k"
                )
            return order or Lines()
        case _:
            delimiter = parsed.delimiter or ""
            lines = None if keys else order
            return Auto(tuple(keys), delimiter, parsed.header, parsed.quotes, lines)


def _check_format(parsed: argparse.Namespace, order: OrderedLines | None) -> None:
    """Raise ConfigurationError for an option that the format would ignore."""
    if parsed.record_size != Records().size and parsed.format != "records":
        raise ConfigurationError("--record-size needs --format records")
    if parsed.format == "records" and order and (order.keys or order.reverse):
        raise ConfigurationError("records are sorted by the bytes of their --key, ascending")
    is_csv = parsed.delimiter or not parsed.header or parsed.quotes is not None
    if is_csv and parsed.format in ("records", *BY_COLUMNS):
        raise ConfigurationError(f"-t, --no-header and --quotes are for csv, not {parsed.format}")
    if parsed.quotes and not parsed.key:
        raise ConfigurationError("--quotes needs a --key: in lines, quotes are part of the text")


def _column_keys(keys: list[str], order: OrderedLines | None) -> list[str]:
    """Return the keys for columns as -r and -n change them."""
    if not keys or order is None:
        return keys
    if order.keys not in ((), (LineKey(numeric=True, reverse=order.reverse),)):
        raise ConfigurationError("-k, -f, -V and -b are for lines, and --key is for columns")
    changed = []
    for key in map(Key.parse, keys):
        kind = key.kind or (Kind.NUMBER if order.keys else None)
        descending = "desc" if key.descending != order.reverse else ""
        words = (key.column, kind, descending, "nulls-first" if key.nulls_first else "")
        changed.append(":".join(filter(None, words)))
    return changed


def _line_order(parsed: argparse.Namespace) -> OrderedLines | None:
    """Return the order of lines that the options ask for, or None for that of their bytes."""
    given = vars(parsed)
    chosen = [letter for letter, name, _ in LINE_OPTIONS if given.get(name.replace("-", "_"))]
    fields: list[str] = given.get("fields", [])
    if not chosen and not fields:
        return None
    flags = "".join(letter for letter in chosen if letter != "s")
    keys = [parse_line_key(text, flags) for text in fields]
    if not keys and set(flags) - {"r"}:
        keys = [parse_line_key("1", flags)]
    whole = not (parsed.unique or "s" in chosen)
    return OrderedLines(tuple(keys), parsed.delimiter or "", "r" in flags, whole or not keys)


def _byte(text: str) -> str:
    """Return the separator that a text names: shells make it hard to type a tab."""
    return {r"\t": "\t", "tab": "\t"}.get(text, text)


@contextmanager
def progress_shown(*, as_json: bool, to: TextIO | None = None) -> Iterator[OnProgress]:
    """Show the progress of each phase as a bar, or as lines of JSON."""
    if as_json:
        yield lambda phase, done, total: print(
            json.dumps({"phase": phase, "done": done, "total": total}), flush=True, file=to
        )
        return
    if to is sys.stderr or not sys.stderr.isatty():
        yield lambda _phase, _done, _total: None
        return
    # Its library takes longer to load than a small sort.
    from quorate.cli.progress_bars import progress_bars

    with progress_bars() as on_progress:
        yield on_progress


def _place(keys: list[str]) -> tuple[int, int]:
    """Return where the key lies in a record."""
    offset, _, length = keys[0].partition(":")
    if len(keys) > 1 or not (offset.isdecimal() and length.isdecimal()):
        raise ConfigurationError(
            f"invalid key {' '.join(keys)!r} for records: expected one OFFSET:LENGTH, such as 0:10"
        )
    return int(offset), int(length)


def _told(report: SortReport) -> str:
    rate = report.size / report.seconds / 1e6
    counted = "the same before and after"
    if report.left_out:
        counted = f"without {report.left_out:,} rows whose key another has"
    return (
        f"{report.rows:,} rows, {report.size:,} bytes in {report.seconds:.1f} s: {rate:,.0f} MB/s "
        f"with {report.peak_memory / 2**20:,.0f} MiB of memory in {report.workers} workers\n"
        f"checksum {report.checksum}, {counted}"
    )


def _interrupt(_number: int, _frame: object) -> NoReturn:
    raise KeyboardInterrupt
